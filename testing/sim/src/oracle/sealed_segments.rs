//! **Byte-identical sealed segments**: a sealed segment never changes, and all replicas have the
//! same bytes.
//!
//! Replicas can be compared, repaired and copied file by file because of this property. The checker
//! gets the bytes of the segment files on the simulated disks.

use std::collections::BTreeMap;

use tidelog_wire::ids::{LogId, NodeId, Offset};
use xxhash_rust::xxh3::xxh3_64;

use super::{Result, holds};

/// The first copy of each sealed segment, by log and base offset.
#[derive(Debug, Default)]
pub(crate) struct SealedSegments {
    segments: BTreeMap<(LogId, Offset), SegmentDigest>,
}

#[derive(Clone, Copy, Debug)]
struct SegmentDigest {
    hash: u64,
    len: usize,
    node: NodeId,
}

impl SealedSegments {
    /// Checks the bytes of a sealed segment on `node`.
    ///
    /// # Errors
    /// They differ from earlier bytes of this segment, on this node or another one.
    pub(crate) fn lies(&mut self, node: NodeId, log: LogId, base: Offset, bytes: &[u8]) -> Result<()> {
        let seen = SegmentDigest { hash: xxh3_64(bytes), len: bytes.len(), node };
        let first = *self.segments.entry((log, base)).or_insert(seen);
        holds("byte-identical sealed segments", first.hash == seen.hash, || {
            format!(
                "log {log}, segment {base}: {} bytes, hash {:016x} on node {}, but {} bytes, hash {:016x} \
                 on node {node}",
                first.len, first.hash, first.node, seen.len, seen.hash
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    #[test]
    fn a_segment_that_differs_or_changes_is_a_violation() {
        let mut checker = SealedSegments::default();
        assert_eq!(checker.lies(NodeId(0), LOG, Offset(0), b"abc"), Ok(()));
        assert_eq!(checker.lies(NodeId(1), LOG, Offset(0), b"abc"), Ok(()));
        assert_eq!(checker.lies(NodeId(1), LOG, Offset(9), b"xyz"), Ok(()), "another segment");
        assert!(checker.lies(NodeId(2), LOG, Offset(0), b"abd").is_err(), "another node has different bytes");
        assert!(
            checker.lies(NodeId(0), LOG, Offset(0), b"ab").is_err(),
            "the bytes changed on the same node"
        );
    }
}
