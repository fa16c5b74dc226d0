//! **Channels continue**: if a channel is created again, its logs begin where the logs of the
//! previous generation ended.
//!
//! Consumers continue by name, at the offset that they had reached (docs/design/generations.md). If the
//! new log began below this offset, they would skip records. The checker gets every appended batch
//! and every channel that a client sees. From these it computes the first offset of each log.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::ids::{Generation, LogId, NodeId, Offset};

use super::{Result, holds};

/// The ends of logs, and the generations of each name.
#[derive(Debug, Default)]
pub(crate) struct Continuation {
    ends: BTreeMap<LogId, Offset>,
    /// Each end that a batch has given to a log.
    former_ends: BTreeSet<(LogId, Offset)>,
    names: BTreeMap<String, BTreeSet<Generation>>,
    name_of: BTreeMap<Generation, String>,
}

impl Continuation {
    /// Records that a log got a batch and now ends at `end`.
    pub(crate) fn appended(&mut self, log: LogId, end: Offset) {
        let known = self.ends.entry(log).or_insert(end);
        *known = end.max(*known);
        self.former_ends.insert((log, end));
    }

    /// Whether a log may have ended at this offset: behind one of its batches, or while it was empty.
    pub(crate) fn had_end(&self, log: LogId, end: Offset) -> bool {
        self.former_ends.contains(&(log, end)) || self.first(log).is_none_or(|first| first == end)
    }

    /// The offset after the last batch that a log has got, or 0.
    pub(crate) fn end(&self, log: LogId) -> Offset {
        self.ends.get(&log).copied().unwrap_or_default()
    }

    /// Records a generation of a channel.
    pub(crate) fn seen(&mut self, name: &str, generation: Generation) {
        if self.names.entry(name.to_owned()).or_default().insert(generation) {
            self.name_of.insert(generation, name.to_owned());
        }
    }

    /// The generations of a name before this one.
    pub(crate) fn earlier(
        &self,
        name: &str,
        generation: Generation,
    ) -> impl Iterator<Item = Generation> + use<'_> {
        self.names.get(name).into_iter().flat_map(move |known| known.range(..generation)).copied()
    }

    /// The newest generation of a channel that any node has shown.
    pub(crate) fn newest(&self, name: &str) -> Option<Generation> {
        self.names.get(name)?.last().copied()
    }

    /// The first offset that a log must have. `None` if nothing is known about it.
    pub(crate) fn first(&self, log: LogId) -> Option<Offset> {
        let earlier = self.names.get(self.name_of.get(&log.generation)?)?.range(..log.generation);
        for generation in earlier.rev() {
            if let Some(end) = self.ends.get(&LogId { generation: *generation, ..log }) {
                return Some(*end);
            }
        }
        Some(Offset(0))
    }

    /// Checks the start of a log on `node`. A trim may have raised it.
    ///
    /// # Errors
    /// The log starts below the end of its predecessor.
    pub(crate) fn starts(&self, node: NodeId, log: LogId, start: Offset) -> Result<()> {
        let first = self.first(log).unwrap_or(start);
        holds("a channel that is created again continues its offsets", start >= first, || {
            format!("log {log} on node {node} starts at {start}, but its predecessor ended at {first}")
        })
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::Partition;

    use super::*;

    const fn log(generation: u64) -> LogId {
        LogId { generation: Generation(generation), partition: Partition(0) }
    }

    #[test]
    fn a_log_that_starts_below_the_end_of_its_predecessor_is_a_violation() {
        let mut checker = Continuation::default();
        checker.seen("a", Generation(1));
        checker.appended(log(1), Offset(100));
        checker.seen("b", Generation(2));
        checker.seen("a", Generation(3));
        checker.seen("a", Generation(4));
        assert_eq!(checker.first(log(4)), Some(Offset(100)));
        assert_eq!(checker.starts(NodeId(0), log(4), Offset(100)), Ok(()));
        assert!(checker.starts(NodeId(0), log(4), Offset(0)).is_err());
        assert_eq!(checker.starts(NodeId(0), log(2), Offset(0)), Ok(()), "another channel");
    }
}
