//! **Offset density**: the offsets of a log have no gaps and no overlaps.
//!
//! So a consumer that has read up to an offset knows that no record will appear below it. Kafka
//! consumers rely on this too. The checker gets the batches of each read in order, and the frames
//! of segment files.

use tidelog_wire::ids::{LogId, NodeId, Offset};

use super::history::ReadBatch;
use super::{Result, holds};

/// Checks the offsets of a batch that `node` returned. It must begin at `next`. The first batch of
/// a read has no `next`: it must contain `at`, the requested offset. Below `may_lack`, compaction may have
/// removed records before the batch.
///
/// # Errors
/// There is a gap or an overlap before the batch.
pub(crate) fn follows(
    node: NodeId,
    log: LogId,
    at: Offset,
    next: Option<Offset>,
    may_lack: Offset,
    read: &ReadBatch,
) -> Result<()> {
    let fits = next.map_or(read.first <= at && read.last >= at, |next| read.first == next);
    let fits = fits || (read.first > next.unwrap_or(at) && read.first <= may_lack);
    holds("offset density", fits, || {
        format!(
            "log {log} on node {node}, read at {at}: batch {}..={}, expected {}; records may be missing up to {may_lack}",
            read.first,
            read.last,
            next.unwrap_or(at)
        )
    })
}

/// Checks a read at `at` that returned no batches, although the log ends at `end`.
///
/// # Errors
/// `at` is below `end`.
pub(crate) fn nothing(node: NodeId, log: LogId, at: Offset, end: Offset) -> Result<()> {
    holds("offset density", at >= end, || {
        format!("log {log} on node {node}: no batch at {at}, the log ends at {end}")
    })
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::super::history::example;
    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    #[test]
    fn a_gap_and_an_overlap_are_violations() {
        let follows = |from, next: Option<u64>, first, last| {
            follows(NodeId(0), LOG, Offset(from), next.map(Offset), Offset(0), &example(1, 0, first, last))
        };
        assert_eq!(follows(4, None, 3, 5), Ok(()), "the batch contains the requested offset");
        assert_eq!(follows(4, Some(6), 6, 7), Ok(()));
        assert!(follows(4, None, 5, 6).is_err(), "the requested offset is missing");
        assert!(follows(4, Some(6), 7, 8).is_err(), "a gap");
        assert!(follows(4, Some(6), 5, 8).is_err(), "an overlap");
        assert!(nothing(NodeId(0), LOG, Offset(3), Offset(4)).is_err());
        assert_eq!(nothing(NodeId(0), LOG, Offset(4), Offset(4)), Ok(()));
    }
}
