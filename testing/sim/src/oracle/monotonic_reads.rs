//! **Monotonic reads**: a repeated read returns the same batches, and the readable part of a log on
//! a node does not shrink until the node restarts.
//!
//! This is a session guarantee (D. Terry and others, "Session Guarantees for Weakly Consistent
//! Replicated Data", 1994). Nodes serve only committed data, so the batches must be the same for
//! all clients and on all nodes. After a restart a node applies the entries after its checkpoint
//! again, so its logs may end earlier for a while. The checker gets the results of all reads.

use std::collections::BTreeMap;

use tidelog_wire::ids::{LogId, NodeId, Offset};

use super::history::{History, ReadBatch};
use super::{Result, holds};

const PROPERTY: &str = "monotonic reads";

/// The readable end of each log on each node, and the session of the node that showed it.
#[derive(Debug, Default)]
pub(crate) struct MonotonicReads {
    ends: BTreeMap<(NodeId, LogId), (u64, Offset)>,
}

impl MonotonicReads {
    /// Records that a replica on `node` restarts without its node. It applies the entries after its
    /// checkpoint again, so its logs may end earlier for a while.
    pub(crate) fn begins(&mut self, node: NodeId) {
        self.ends.retain(|(of, _), _| *of != node);
    }

    /// Checks the readable end of a log on `node`. `session` counts the starts of the node's
    /// process.
    ///
    /// # Errors
    /// The log ended later before, in the same session.
    pub(crate) fn readable(&mut self, node: NodeId, session: u64, log: LogId, end: Offset) -> Result<()> {
        let before = self.ends.insert((node, log), (session, end)).filter(|before| before.0 == session);
        let before = before.map_or(Offset::ZERO, |(_, before)| before);
        holds(PROPERTY, before <= end, || {
            format!(
                "log {log} on node {node}, session {session}: readable up to {before} before, but up to {end} now"
            )
        })
    }

    /// Checks a batch that was read.
    ///
    /// # Errors
    /// An earlier read returned another batch at this offset.
    pub(crate) fn read(&self, node: NodeId, log: LogId, read: &ReadBatch, history: &History) -> Result<()> {
        let before = history.at(log, read.first).unwrap_or(*read);
        holds(PROPERTY, before == *read, || {
            let first = read.first;
            format!(
                "log {log}, offset {first}: an earlier read returned {before:?}, but node {node} returned {read:?}"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::super::history::example;
    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    #[test]
    fn a_log_that_shrinks_within_a_session_is_a_violation() {
        let mut checker = MonotonicReads::default();
        assert_eq!(checker.readable(NodeId(0), 1, LOG, Offset(5)), Ok(()));
        assert_eq!(checker.readable(NodeId(0), 2, LOG, Offset(3)), Ok(()), "another session");
        assert!(checker.readable(NodeId(0), 2, LOG, Offset(2)).is_err());
    }

    #[test]
    fn a_different_batch_at_the_same_offset_is_a_violation() {
        let checker = MonotonicReads::default();
        let mut history = History::default();
        let read = example(1, 0, 0, 3);
        assert_eq!(checker.read(NodeId(0), LOG, &read, &history), Ok(()));
        history.note(LOG, read);
        assert_eq!(checker.read(NodeId(1), LOG, &read, &history), Ok(()));
        assert!(checker.read(NodeId(1), LOG, &example(2, 0, 0, 3), &history).is_err());
    }
}
