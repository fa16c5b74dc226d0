//! **Generation isolation**: no generation of a channel contains data that was sent to another one.
//!
//! A channel may be deleted and created again while requests are in flight or a node is offline.
//! Its generations must stay apart even then (docs/design/generations.md). The content of a batch is unique. A request names
//! its log by the id of the channel, or by the name, which stands for the generation that the node knows. The checker
//! gets all sent batches, all read batches, and the directory of each segment file.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::ids::{Generation, LogId, NodeId};

use super::history::ReadBatch;
use super::{Result, holds};

const PROPERTY: &str = "generation isolation";

/// The logs to which each content was sent.
#[derive(Debug, Default)]
pub(crate) struct GenerationIsolation {
    sent: BTreeMap<u64, BTreeSet<LogId>>,
}

impl GenerationIsolation {
    /// Records that a producer sends a batch to `log`. `content` is the hash of the batch.
    pub(crate) fn sent(&mut self, log: LogId, content: u64) {
        self.sent.entry(content).or_default().insert(log);
    }

    /// Checks a batch that was read from `log`.
    ///
    /// # Errors
    /// The batch was sent to another log, or was never sent.
    pub(crate) fn read(&self, node: NodeId, log: LogId, read: &ReadBatch) -> Result<()> {
        let sent = self.sent.get(&read.content);
        holds(PROPERTY, sent.is_some_and(|sent| sent.contains(&log)), || {
            let fate = sent.map_or("never sent".to_owned(), |sent| format!("sent to {sent:?}"));
            let first = read.first;
            let last = read.last;
            format!("log {log} on node {node}, {first}..={last}: this batch was {fate}")
        })
    }

    /// Checks a segment of log `found` in the directory of `generation`.
    ///
    /// # Errors
    /// The log belongs to another generation.
    pub(crate) fn lies(&self, node: NodeId, generation: Generation, found: LogId) -> Result<()> {
        holds(PROPERTY, found.generation == generation, || {
            format!("node {node}: a segment of log {found} is in the directory of generation {generation}")
        })
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::Partition;

    use super::super::history::example;
    use super::*;

    const OLD: LogId = LogId { generation: Generation(1), partition: Partition(0) };
    const NEW: LogId = LogId { generation: Generation(2), partition: Partition(0) };

    #[test]
    fn a_batch_that_was_sent_to_another_generation_is_a_violation() {
        let mut checker = GenerationIsolation::default();
        let read = example(1, 0, 0, 3);
        assert!(checker.read(NodeId(0), OLD, &read).is_err(), "the batch was never sent");
        checker.sent(OLD, read.content);
        assert_eq!(checker.read(NodeId(0), OLD, &read), Ok(()));
        assert!(checker.read(NodeId(0), NEW, &read).is_err());
        assert_eq!(checker.lies(NodeId(0), Generation(1), OLD), Ok(()));
        assert!(checker.lies(NodeId(0), Generation(1), NEW).is_err());
    }
}
