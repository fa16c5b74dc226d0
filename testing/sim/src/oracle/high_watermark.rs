//! **Linearizable high watermark**: a linearizable read returns at least everything that was
//! acknowledged, or returned by another linearizable read, before it began.
//!
//! This is linearizability (M. Herlihy and J. Wing, 1990) of a single value: the end of the
//! committed part of a log. The read-index protocol guarantees it (Ongaro's thesis, 2014, section
//! 6.4). The checker gets all acknowledgements, and the start and the result of each linearizable
//! read.
//!
//! It also checks the entry that the node waits for before it reads. The node may have applied later
//! entries already, so that a wrong index does no harm this time.

use std::collections::BTreeMap;

use tidelog_consensus::core::Token;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, RaftIndex};

use super::{Result, holds};

/// The end of the part of each log that clients know to be committed.
#[derive(Debug, Default)]
pub(crate) struct HighWatermark {
    known: BTreeMap<LogId, Offset>,
    /// The last entry of each group that some replica has applied.
    applied: BTreeMap<GroupId, RaftIndex>,
    /// The unanswered reads of each core: their group, and its last applied entry when they began.
    reads: BTreeMap<(NodeId, Token), (GroupId, RaftIndex)>,
}

impl HighWatermark {
    /// The lowest end that a linearizable read may return if it starts now.
    pub(crate) fn asked(&self, log: LogId) -> Offset {
        self.known.get(&log).copied().unwrap_or(Offset(0))
    }

    /// Records that a client knows all offsets below `end` to be committed.
    pub(crate) fn told(&mut self, log: LogId, end: Offset) {
        let known = self.known.entry(log).or_insert(end);
        *known = end.max(*known);
    }

    /// Records that the core of a node begins a linearizable read.
    pub(crate) fn begins(&mut self, node: NodeId, token: Token, group: GroupId) {
        self.reads.insert((node, token), (group, self.applied.get(&group).copied().unwrap_or_default()));
    }

    /// Records that a replica of the group is the first one that has applied this entry.
    pub(crate) fn applied(&mut self, group: GroupId, index: RaftIndex) {
        let last = self.applied.entry(group).or_default();
        *last = index.max(*last);
    }

    /// Checks the entry that a node waits for before a linearizable read.
    ///
    /// # Errors
    /// A replica had applied a later entry when the read began.
    pub(crate) fn read_index(&mut self, node: NodeId, token: Token, found: RaftIndex) -> Result<()> {
        let Some((group, least)) = self.reads.remove(&(node, token)) else { return Ok(()) };
        holds("linearizable high watermark", found >= least, || {
            format!(
                "group {group}: a linearizable read on node {node} waited only for entry {found}, but entry \
                 {least} was applied before it began"
            )
        })
    }

    /// Checks the result of a linearizable read. `least` is the value of [`Self::asked`] at its
    /// start, and `end` the end of the log that it returned.
    ///
    /// # Errors
    /// `end` is below `least`.
    pub(crate) fn answered(&mut self, node: NodeId, log: LogId, least: Offset, end: Offset) -> Result<()> {
        self.told(log, end);
        holds("linearizable high watermark", end >= least, || {
            format!(
                "log {log}: a linearizable read on node {node} returned end {end}, but clients already \
                 knew end {least}"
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
    fn a_linearizable_read_that_returns_less_than_was_known_is_a_violation() {
        let mut checker = HighWatermark::default();
        assert_eq!(checker.answered(NodeId(0), LOG, checker.asked(LOG), Offset(3)), Ok(()));
        checker.told(LOG, Offset(5));

        let least = checker.asked(LOG);
        assert_eq!(least, Offset(5));
        assert!(checker.answered(NodeId(1), LOG, least, Offset(4)).is_err(), "offset 4 was acknowledged");
        assert_eq!(checker.answered(NodeId(1), LOG, least, Offset(7)), Ok(()));
        assert!(
            checker.answered(NodeId(0), LOG, checker.asked(LOG), Offset(6)).is_err(),
            "offset 6 was read"
        );
    }
}
