//! The format of the data in raft's snapshot message.
//!
//! The files of a replica are too large for one message. So the message has only the hash and the length of a
//! **manifest**, which lists the files. The follower fetches the manifest and the files separately.
//! `Snapshot.data` has this format:
//!
//! | at | size | field            | meaning                                             |
//! |---:|-----:|------------------|-----------------------------------------------------|
//! |  0 |    2 | `format`         | 1; every other value is refused                     |
//! |  2 |    2 | `count`          | number of members, at most 64                       |
//! |  4 |    4 | reserved         | zero, enforced                                      |
//! |  8 |    8 | `digest`         | xxh3-64 of the manifest's bytes; also its name      |
//! | 16 |    8 | `manifest_bytes` | length of the manifest, checked before it is fetched |
//! | 24 |   16 | members          | replica id, node id; `count` times, ascending by replica |
//!
//! All numbers are little-endian. raft's own snapshot metadata has the index, the term and the ids
//! of the members.
//!
//! Not here: when a follower gets a snapshot (`super::replica::exports`).

use std::collections::BTreeMap;

use bytes::Bytes;
use tidelog_wire::ids::{NodeId, ReplicaId};

use super::members::{decode_nodes, encode_nodes};

/// Hash and length of a manifest, and the nodes of the snapshot's members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SnapshotData {
    pub(super) digest: u64,
    pub(super) manifest_bytes: u64,
    pub(super) nodes: BTreeMap<ReplicaId, NodeId>,
}

impl SnapshotData {
    pub(super) fn encode(&self) -> Bytes {
        encode_nodes(&self.nodes, &[self.digest, self.manifest_bytes])
    }

    /// `None` unless the bytes have a known format.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (nodes, [digest, manifest_bytes]) = decode_nodes(bytes).ok()?;
        Some(Self { digest, manifest_bytes, nodes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format_1() -> SnapshotData {
        let nodes = [(1, 0), (5, 2)].map(|(replica, node)| (ReplicaId(replica), NodeId(node))).into();
        SnapshotData { digest: 0x0102_0304_0506_0708, manifest_bytes: 4096, nodes }
    }

    #[test]
    fn format_1_snapshot_data_bytes_never_change() {
        let bytes = include_bytes!("../../testdata/format-1/snapshot/offer.bin");
        assert_eq!(&format_1().encode()[..], bytes);
        assert_eq!(SnapshotData::decode(bytes), Some(format_1()));
    }

    #[test]
    fn other_formats_and_lengths_are_refused() {
        let good = format_1().encode();
        for length in 0..good.len() {
            assert_eq!(SnapshotData::decode(&good[..length]), None);
        }

        for byte in 0..8 {
            let mut bad = good.to_vec();
            bad[byte] ^= 0x80;
            assert_eq!(SnapshotData::decode(&bad), None, "byte {byte} is checked");
        }
        assert_eq!(SnapshotData::decode(&[good.as_ref(), &[0]].concat()), None);
    }
}
