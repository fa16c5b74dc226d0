//! Encodes a raft message without copying its large entries.
//!
//! A leader sends each entry to all followers, while it holds the lock of the raft core. A copy for each
//! follower would delay all raft groups. So the leader encodes only the fields around a large entry, and the
//! transport sends the entry's own buffer between these fields. The result is valid, because Protobuf allows
//! fields in any order.

use bytes::{BufMut as _, Bytes};
use protobuf::{Message as _, ProtobufResult};
use raft::eraftpb::Message;

/// Smaller data is copied, which costs less than a piece of its own.
const SHARED_BYTES_MIN: usize = 16 << 10;
/// The tags of `Message::entries` and `Entry::data`: the number of the field, and the type for a length and bytes.
const ENTRY_TAG: u8 = 7 << 3 | 2;
const DATA_TAG: u8 = 4 << 3 | 2;

/// The bytes of one message, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pieces(pub Vec<Bytes>);

impl From<Bytes> for Pieces {
    fn from(bytes: Bytes) -> Self {
        Self(vec![bytes])
    }
}

impl Pieces {
    /// Encodes a raft message.
    ///
    /// # Errors
    /// Those of protobuf, which a valid message does not cause.
    pub fn of(mut message: Message) -> ProtobufResult<Self> {
        if message.entries.iter().all(|entry| entry.data.len() < SHARED_BYTES_MIN) {
            return Ok(Bytes::from(message.write_to_bytes()?).into());
        }

        let entries = message.take_entries();
        let mut pieces = Vec::new();
        let mut fields = message.write_to_bytes()?;
        for mut entry in entries {
            begin_field(&mut fields, ENTRY_TAG, entry.compute_size().into());
            let data = (entry.data.len() >= SHARED_BYTES_MIN).then(|| entry.take_data());
            fields.extend(entry.write_to_bytes()?);
            if let Some(data) = data {
                begin_field(&mut fields, DATA_TAG, tidelog_wire::lengths::wide(data.len()));
                pieces.extend([std::mem::take(&mut fields).into(), data]);
            }
        }

        pieces.extend((!fields.is_empty()).then(|| fields.into()));
        Ok(Self(pieces))
    }

    /// The size of the message.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// The message in one buffer.
    #[must_use]
    pub fn joined(&self) -> Bytes {
        match self.0.as_slice() {
            [only] => only.clone(),
            several => several.concat().into(),
        }
    }
}

/// Writes a tag, and a length with seven bits in each byte.
fn begin_field(out: &mut Vec<u8>, tag: u8, mut length: u64) {
    out.put_u8(tag);
    while length >= 0x80 {
        let [low, ..] = length.to_le_bytes();
        out.put_u8(low | 0x80);
        length >>= 7;
    }

    let [low, ..] = length.to_le_bytes();
    out.put_u8(low);
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::{Entry, EntryType, MessageType};

    use super::*;

    #[test]
    fn large_entries_are_not_copied_and_protobuf_reads_the_same_message() {
        let entry = |(index, bytes)| {
            let data = vec![7; bytes].into();
            let context = Bytes::from_static(b"context");
            Entry { index, term: 3, data, context, ..Entry::default() }
        };
        let entries: Vec<_> = (1..).zip([10, SHARED_BYTES_MIN, 0, 3 << 20, 200]).map(entry).collect();
        let message = Message { to: 2, commit: 9, entries: entries.clone().into(), ..Message::default() };
        let pieces = Pieces::of(message.clone()).unwrap();

        assert_eq!(Message::parse_from_carllerche_bytes(&pieces.joined()).unwrap(), message);
        assert_eq!(pieces.bytes(), message.write_to_bytes().unwrap().len());
        let places: Vec<_> = [&pieces.0[1], &pieces.0[3]].map(|piece| piece.as_ptr()).into();
        assert_eq!(places, [entries[1].data.as_ptr(), entries[3].data.as_ptr()]);
    }

    /// The crate `raft` defines these bytes, so an update of that crate could change them.
    #[test]
    fn version_2_bytes_of_raft_messages_never_change() {
        let data = Bytes::from_static(b"data");
        let context = Bytes::from_static(b"context");
        let entry = |(index, kind)| {
            let mut entry =
                Entry { index, term: 3, data: data.clone(), context: context.clone(), ..Entry::default() };
            entry.set_entry_type(kind);
            entry
        };
        let entry_types = [EntryType::EntryNormal, EntryType::EntryConfChange, EntryType::EntryConfChangeV2];
        let entries: Vec<_> = (6..).zip(entry_types).map(entry).collect();

        let mut sample =
            Message { to: 2, from: 1, term: 3, log_term: 4, index: 5, commit: 9, ..Message::default() };
        sample.commit_term = 10;
        sample.request_snapshot = 11;
        sample.reject = true;
        sample.reject_hint = 12;
        sample.context = context;
        sample.set_entries(entries.into());
        sample.mut_snapshot().data = data;

        let metadata = sample.mut_snapshot().mut_metadata();
        metadata.index = 13;
        metadata.term = 14;

        let members = metadata.mut_conf_state();
        members.voters = vec![1, 2];
        members.learners = vec![3];
        members.voters_outgoing = vec![4];
        members.learners_next = vec![5];
        members.auto_leave = true;

        let mut bytes = Vec::new();
        for kind in [
            MessageType::MsgAppend,
            MessageType::MsgAppendResponse,
            MessageType::MsgRequestVote,
            MessageType::MsgRequestVoteResponse,
            MessageType::MsgRequestPreVote,
            MessageType::MsgRequestPreVoteResponse,
            MessageType::MsgSnapshot,
            MessageType::MsgHeartbeat,
            MessageType::MsgHeartbeatResponse,
            MessageType::MsgTimeoutNow,
            MessageType::MsgReadIndex,
            MessageType::MsgReadIndexResp,
        ] {
            sample.set_msg_type(kind);
            let encoded = Pieces::of(sample.clone()).unwrap().joined();
            assert_eq!(Message::parse_from_carllerche_bytes(&encoded).unwrap(), sample);
            bytes.extend_from_slice(&encoded);
        }
        assert_eq!(bytes, include_bytes!("../../testdata/format-2/peer-raft-messages.bin"));
    }
}
