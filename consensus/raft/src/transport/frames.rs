//! The frames in which raft messages and echoes travel between nodes.
//!
//! A QUIC stream has no boundaries between messages. So each message gets a header with its length, its kind
//! and its raft group.
//!
//! Each unidirectional stream starts with 4 bytes that name its lane (`super::lanes`).
//! Then follow frames of 13 bytes and a message each. All integers are little-endian.
//!
//! | at | size | field     | meaning                                             |
//! |---:|-----:|-----------|-----------------------------------------------------|
//! |  0 |    4 | `length`  | of the message; checked before memory is allocated  |
//! |  4 |    1 | `kind`    | of the message, see below                           |
//! |  5 |    8 | `group`   | the raft group; 0 for other kinds                   |
//! | 13 |   .. | `message` |                                                     |
//!
//! | kind | message                                              |
//! |-----:|------------------------------------------------------|
//! |    1 | a raft message in its own encoding                   |
//! |    2 | an echo that the receiver sends back (`super::echo`) |
//! |    3 | an echo that came back                               |
//! |    4 | the disk of the sender is full: a [`Fullness`]       |
//!
//! There is no checksum, because QUIC authenticates every packet.

use bytes::{BufMut as _, Bytes, BytesMut};
use tidelog_wire::ids::{GroupId, NodeId};
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::{KIB, MESSAGE_BYTES_MAX, PEER_FRAME_BYTES_MAX};

use super::error::{RemoteEnd, TransportError};
use crate::core::Lane;

pub(super) const FRAME_HEAD: usize = 13;
const _: () =
    assert!(FRAME_HEAD + MESSAGE_BYTES_MAX <= PEER_FRAME_BYTES_MAX, "head and message make a frame");

/// Largest single read while a frame arrives.
const READ_STEP: usize = 64 * KIB;

/// First bytes of a lane's stream: lane, version, two reserved zeros.
pub(super) const fn lane_head(lane: Lane) -> [u8; 4] {
    match lane {
        Lane::Control => [1, 1, 0, 0],
        Lane::Append => [2, 1, 0, 0],
    }
}

pub(super) fn lane_of(head: [u8; 4]) -> Option<Lane> {
    [Lane::Control, Lane::Append].into_iter().find(|lane| lane_head(*lane) == head)
}

/// What a frame contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A message between two replicas of this group.
    Raft(GroupId),
    /// An echo to send back.
    EchoRequest,
    /// An echo that came back.
    EchoResponse,
    /// The disk of the sender is full.
    DiskFull,
}

impl Kind {
    /// The group in the head of a frame.
    pub(super) const fn group(self) -> GroupId {
        self.encode().1
    }

    /// Kind and group in the head of a frame.
    const fn encode(self) -> (u8, GroupId) {
        match self {
            Self::Raft(group) => (1, group),
            Self::EchoRequest => (2, GroupId::META),
            Self::EchoResponse => (3, GroupId::META),
            Self::DiskFull => (4, GroupId::META),
        }
    }

    fn decode(kind: u8, group: GroupId) -> Option<Self> {
        let all = [Self::Raft(group), Self::EchoRequest, Self::EchoResponse, Self::DiskFull];
        all.into_iter().find(|known| known.encode() == (kind, group))
    }
}

/// How full a full disk is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fullness {
    /// It takes no appends. The message is the byte 0, and then the number in 8 bytes. A shorter one stands for 0.
    Full {
        /// It still has space for so many bytes of dead letters.
        letter_bytes: u64,
    },
    /// Three quarters of its reserve are used up, too. The message is the byte 1.
    Exhausted,
}

impl Fullness {
    /// Whether the disk is [`Fullness::Exhausted`].
    #[must_use]
    pub const fn is_exhausted(self) -> bool {
        matches!(self, Self::Exhausted)
    }

    /// The bytes of dead letters for which the disk has space.
    #[must_use]
    pub const fn letter_bytes(self) -> u64 {
        match self {
            Self::Full { letter_bytes } => letter_bytes,
            Self::Exhausted => 0,
        }
    }

    pub(super) fn encode(self) -> Bytes {
        match self {
            Self::Full { letter_bytes } => std::iter::once(0).chain(letter_bytes.to_le_bytes()).collect(),
            Self::Exhausted => Bytes::from_static(&[1]),
        }
    }

    pub(super) fn decode(message: &[u8]) -> Self {
        match message {
            [1, ..] => Self::Exhausted,
            [_, rest @ ..] => {
                Self::Full { letter_bytes: rest.first_chunk().copied().map_or(0, u64::from_le_bytes) }
            }
            [] => Self::Full { letter_bytes: 0 },
        }
    }
}

pub(super) fn encode_head(kind: Kind, length: usize) -> Option<Bytes> {
    if length > MESSAGE_BYTES_MAX {
        return None;
    }

    let mut head = BytesMut::with_capacity(FRAME_HEAD);
    head.put_u32_le(u32::try_from(length).ok()?);
    let (kind, group) = kind.encode();
    head.put_u8(kind);
    head.put_u64_le(group.get());
    Some(head.freeze())
}

/// Decodes the length of the message and its kind.
pub(super) fn decode_head(head: [u8; FRAME_HEAD], node: NodeId) -> Result<(usize, Kind), TransportError> {
    let [l0, l1, l2, l3, kind, group @ ..] = head;
    let length = u32::from_le_bytes([l0, l1, l2, l3]);
    let group = GroupId(u64::from_le_bytes(group));
    let bytes = u64::from(length);
    let max = wide(MESSAGE_BYTES_MAX);

    match usize::try_from(length) {
        Ok(length) if length <= MESSAGE_BYTES_MAX => match Kind::decode(kind, group) {
            Some(kind) => Ok((length, kind)),
            None => Err(TransportError::Malformed { node, what: "frame: unknown kind" }),
        },
        Ok(_) | Err(_) => Err(TransportError::TooLarge { node, what: "message", bytes, max }),
    }
}

/// Reads the head of a frame: the length of its message, and its kind.
pub(super) async fn read_head(
    stream: &mut quinn::RecvStream,
    node: NodeId,
) -> Result<(usize, Kind), TransportError> {
    let mut head = [0; FRAME_HEAD];
    stream.read_exact(&mut head).await.map_err(|error| broken_off(error, node))?;
    decode_head(head, node)
}

/// Reads exactly `length` bytes. The caller has checked the length. Allocates memory as bytes arrive.
pub(super) async fn read_bytes(
    stream: &mut quinn::RecvStream,
    length: usize,
    node: NodeId,
) -> Result<Bytes, TransportError> {
    let ended = TransportError::Malformed { node, what: "frame: the stream ended within it" };
    read_unless_ended(stream, length, node).await?.ok_or(ended)
}

/// As [`read_bytes`], but returns `None` if the peer ends the stream before the last byte.
pub(super) async fn read_unless_ended(
    stream: &mut quinn::RecvStream,
    length: usize,
    node: NodeId,
) -> Result<Option<Bytes>, TransportError> {
    let mut gathered = BytesMut::new();
    while gathered.len() < length {
        let left = length.saturating_sub(gathered.len());
        let chunk = match stream.read_chunk(left.min(READ_STEP), true).await {
            Ok(Some(chunk)) => chunk.bytes,
            Ok(None) => return Ok(None),
            Err(error) => return Err(broken_off(quinn::ReadExactError::ReadError(error), node)),
        };

        if gathered.is_empty() && chunk.len() == length {
            return Ok(Some(chunk));
        }
        if gathered.is_empty() {
            gathered.reserve(length.min(1024 * KIB));
        }
        gathered.extend_from_slice(&chunk);
    }
    Ok(Some(gathered.freeze()))
}

/// Converts the error of a read that ended early: the connection was lost, or the peer ended the
/// stream.
pub(super) fn broken_off(error: quinn::ReadExactError, node: NodeId) -> TransportError {
    match error {
        quinn::ReadExactError::ReadError(quinn::ReadError::ConnectionLost(source)) => {
            TransportError::from_closed(RemoteEnd::Node(node), source)
        }
        quinn::ReadExactError::ReadError(_) | quinn::ReadExactError::FinishedEarly(_) => {
            TransportError::Malformed { node, what: "stream: it ended early" }
        }
    }
}
