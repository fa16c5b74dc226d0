//! Connects the raft thread with the transport, and passes messages in both directions.
//!
//! A slow peer must not delay the raft thread, so nothing here blocks. If a message cannot be sent, or if the
//! raft thread's queue is full, the message is dropped. For raft that is the same as a loss in the network:
//! raft sends the message again.
//!
//! Not here: raft's messages (`tidelog_consensus::core`), connections (`tidelog_consensus::transport`),
//! requests of peers (`super::meta_requests`).

use std::sync::Arc;

use bytes::Bytes;
use protobuf::{Message as _, ProtobufError};
use raft::eraftpb::Message;
use tidelog_consensus::core::{ENTRIES_MAX, ExportRequest, Input, Lane, SnapshotFetch};
use tidelog_consensus::transport::{Fullness, Identity, Network, PeerEvents, Pieces, TransportError};
use tidelog_wire::ids::{GroupId, NodeId};

use super::cluster_time::ClusterTime;
use super::recent_peers::RecentPeers;
use crate::metrics::NodeMetrics;
use crate::runtime::full_disks::FullDisks;
use crate::runtime::snapshots::SnapshotManager;
use crate::runtime::threads::deferred::Peers;
use crate::runtime::threads::inbox::Inbox;

/// Smaller messages are decoded without a check of their fields.
const SMALL_BYTES: usize = 256 << 10;
/// The number of the field `entries` in a raft message.
const ENTRY_FIELD: u64 = 7;

/// Passes messages from peers to the raft thread.
pub(in crate::runtime) struct PeerReceiver {
    pub(in crate::runtime) inbox: Arc<Inbox>,
    pub(in crate::runtime) metrics: Arc<NodeMetrics>,
    pub(in crate::runtime) recent_peers: Arc<RecentPeers>,
    pub(in crate::runtime) full_disks: Arc<FullDisks>,
    pub(in crate::runtime) time: Arc<ClusterTime>,
}

impl PeerEvents for PeerReceiver {
    fn up(&self, peer: &Identity) {
        self.recent_peers.came(peer.node);
        tracing::info!(node = %peer.node, boot_epoch = %peer.boot_epoch, "connected");
    }

    fn message(&self, from: NodeId, _lane: Lane, group: GroupId, bytes: Bytes) {
        match decode(&bytes) {
            Ok(message) => {
                self.time.check_stamps(&message);
                let message = Box::new(message);
                if self.inbox.offer_input(Input::Message { from, group, message }, bytes.len()).is_err() {
                    self.metrics.inputs_dropped.inc();
                }
            }
            Err(error) => {
                self.metrics.messages_refused.inc();
                tracing::warn!(
                    %from, %group,
                    "E1131 cannot decode a message of this peer: {error}: compare the versions of both nodes"
                );
            }
        }
    }

    fn disk_full(&self, from: NodeId, fullness: Fullness) {
        self.full_disks.peer_is_full(from, fullness);
    }

    fn down(&self, node: NodeId, cause: &TransportError) {
        tracing::info!(%node, "disconnected: {cause}");
        self.recent_peers.left(node);
        let has_ended = matches!(cause, TransportError::ProcessEnded { .. });
        self.inbox.push_input(if has_ended { Input::PeerEnded { node } } else { Input::PeerDown { node } });
    }
}

/// Sends messages for the raft thread.
pub(in crate::runtime) struct PeerSender {
    /// `None` for a node without peers.
    pub(in crate::runtime) transport: Option<Arc<dyn Network>>,
    pub(in crate::runtime) snapshots: Arc<SnapshotManager>,
}

impl Peers for PeerSender {
    fn send(&self, to: NodeId, lane: Lane, group: GroupId, message: Pieces) {
        if let Some(transport) = &self.transport
            && let Err(dropped) = transport.send(to, lane, group, message)
        {
            tracing::trace!(%to, ?dropped, "a message was dropped");
        }
    }

    fn fetch(&self, fetch: SnapshotFetch) {
        self.snapshots.begin_fetch(fetch);
    }

    fn abandon(&self, group: GroupId) {
        self.snapshots.abandon(group);
    }

    fn export(&self, request: ExportRequest) {
        self.snapshots.begin_export(request);
    }
}

/// Decodes a message. An entry may take two bytes on the wire and a hundred in memory. So the
/// entries of a large message are counted first.
fn decode(bytes: &Bytes) -> Result<Message, ProtobufError> {
    if bytes.len() > SMALL_BYTES
        && let Err(why) = count_entries(bytes)
    {
        return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, why).into());
    }
    Message::parse_from_carllerche_bytes(bytes)
}

/// Why a message is rejected before it is decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum ImplausibleMessage {
    /// A raft message has no such fields.
    #[error("unknown fields for a raft message")]
    Fields,
    /// It has too many entries.
    #[error("{0} entries, the limit is {max}", max = ENTRIES_MAX)]
    Entries(usize),
}

/// Reads the fields of a message. Refuses too many entries, and fields that a raft message cannot
/// have.
fn count_entries(mut bytes: &[u8]) -> Result<(), ImplausibleMessage> {
    let mut entries = 0_usize;
    while !bytes.is_empty() {
        let field = varint(bytes).and_then(|(tag, rest)| Some((tag, skip_value(tag, rest)?)));
        let (tag, rest) = field.ok_or(ImplausibleMessage::Fields)?;
        // The decoder uses only the lower 32 bits of a tag.
        entries = entries.saturating_add(usize::from((tag & u64::from(u32::MAX)) >> 3 == ENTRY_FIELD));
        bytes = rest;
    }
    if entries <= ENTRIES_MAX { Ok(()) } else { Err(ImplausibleMessage::Entries(entries)) }
}

/// Returns the bytes after the value of a field.
fn skip_value(tag: u64, value: &[u8]) -> Option<&[u8]> {
    match tag & 0b111 {
        0 => varint(value).map(|(_, rest)| rest),
        1 => value.get(8..),
        2 => varint(value).and_then(|(length, rest)| rest.get(usize::try_from(length).ok()?..)),
        5 => value.get(4..),
        _ => None,
    }
}

/// Decodes a protobuf varint: seven bits per byte, lowest first. All bytes but the last one have
/// the eighth bit set.
fn varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut number = 0_u64;
    for (place, byte) in bytes.iter().enumerate().take(10) {
        let shift = u32::try_from(place).ok()?.checked_mul(7)?;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte & 0x80 == 0 {
            return Some((number, bytes.get(place.checked_add(1)?..)?));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    #[test]
    fn a_message_with_too_many_entries_is_refused_before_it_is_decoded() {
        let of = |entries: usize| {
            let mut message = Message::default();
            message.set_entries(vec![Entry::default(); entries].into());
            Bytes::from(message.write_to_bytes().unwrap())
        };
        assert_eq!(decode(&of(ENTRIES_MAX)).unwrap().entries.len(), ENTRIES_MAX);

        let many = of(3 * ENTRIES_MAX);
        assert!(many.len() > SMALL_BYTES && many.len() < 512 << 10, "{}", many.len());
        let refused = decode(&many).unwrap_err();
        assert!(refused.to_string().contains("the limit is 65536"), "{refused}");

        // No raft message has a protobuf group. If one were accepted, the entries after it would
        // not be counted.
        let hidden = Bytes::from([&[0x53, 0x54][..], &many].concat());
        assert!(decode(&hidden).is_err());
    }
}
