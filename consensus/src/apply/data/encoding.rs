//! The encoding of a data group's state in a checkpoint. The checkpoint stores the logs itself.

use std::collections::BTreeMap;

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{Generation, LogId, Offset};

use super::closed::ClosedGenerations;
use super::consumers::ConsumerState;
use super::cursors::{CursorsByLog, read_cursors, write_cursors};
use crate::apply::catalogue::encoding::{STATE_VERSION, STATE_VERSION_ENDS};
use crate::apply::recent_ends::RecentEnds;
use crate::entry::items;

/// Maximum number of logs in a group.
pub const LOGS_PER_GROUP_MAX: u32 = 50_000;

/// Format version of a state with consumer groups.
const STATE_VERSION_CONSUMERS: u16 = 3;
/// Format version of a state with logs whose oldest records are only in the archive.
const STATE_VERSION_ARCHIVED: u16 = 4;
/// Format version of a state with compacted logs.
const STATE_VERSION_COMPACTED: u16 = 5;
/// Format version of a state with logs whose archive has a gap.
const STATE_VERSION_GAP: u16 = 6;
/// Marks the state in a checkpoint as that of a data machine.
const KIND_DATA: u8 = 2;

/// The named positions in a checkpoint of a data group, for a restore from the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Positions {
    /// The cursors of each log.
    pub cursors: CursorsByLog,
    /// The consumer groups whose offsets the group stores.
    pub consumers: ConsumerState,
    /// The start of each log whose oldest records are only in the archive.
    pub archived_from: BTreeMap<LogId, Offset>,
    /// The first offset that the archive keeps before a gap, of each log that has one.
    pub before_gap: BTreeMap<LogId, Offset>,
    /// The ends of the logs of recently deleted channels.
    pub closed_ends: BTreeMap<LogId, Offset>,
}

impl Positions {
    /// Decodes them from the state of a checkpoint.
    ///
    /// # Errors
    /// The invalid field.
    pub fn decode(state: &[u8]) -> Result<Self, MalformedField> {
        DataState::decode(state).map(|state| {
            let DataState { cursors, consumers, archived_from, before_gap, ends, .. } = state;
            let closed_ends = ends.iter().flat_map(|(&generation, ends)| {
                ends.iter().map(move |(&partition, end)| (LogId { generation, partition }, end.offset))
            });
            Self { cursors, consumers, archived_from, before_gap, closed_ends: closed_ends.collect() }
        })
    }
}

/// The state of a data group without its logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::apply) struct DataState {
    pub(super) closed: ClosedGenerations,
    pub(in crate::apply) cursors: CursorsByLog,
    /// The ends of closed logs, by generation.
    pub(super) ends: RecentEnds<Generation>,
    pub(super) consumers: ConsumerState,
    /// The start of each log whose oldest records are only in the archive.
    pub(in crate::apply) archived_from: BTreeMap<LogId, Offset>,
    /// Up to where each compacted log is to be compacted.
    pub(super) goals: BTreeMap<LogId, CompactionGoal>,
    /// The first offset that the archive keeps before a gap, of each log that has one.
    pub(super) before_gap: BTreeMap<LogId, Offset>,
}

impl DataState {
    /// The state of a new machine.
    pub(in crate::apply) fn genesis() -> Self {
        Self {
            closed: ClosedGenerations::new(),
            cursors: CursorsByLog::new(),
            ends: RecentEnds::new(),
            consumers: ConsumerState::default(),
            archived_from: BTreeMap::new(),
            goals: BTreeMap::new(),
            before_gap: BTreeMap::new(),
        }
    }

    /// Removes the positions in all logs for which `kept` is false.
    pub(in crate::apply) fn retain(&mut self, kept: impl Fn(LogId) -> bool) {
        let Self { cursors, archived_from, goals, before_gap, closed: _, ends: _, consumers: _ } = self;
        cursors.retain(|log, _| kept(*log));
        archived_from.retain(|log, _| kept(*log));
        goals.retain(|log, _| kept(*log));
        before_gap.retain(|log, _| kept(*log));
    }

    /// Encodes the state, little-endian. Texts and lists are as in [`crate::entry::encode`].
    ///
    /// | field             | size | meaning                                                    |
    /// |-------------------|-----:|------------------------------------------------------------|
    /// | `version`         |    2 | 6 if there is `before_gap`, otherwise 5 if there are `goals`, 4 if there is `archived_from`, 3 if there are consumer groups, 2 if there are only `ends`, otherwise 1; a reader refuses every value it does not know |
    /// | `kind`            |    1 | 2, a data machine                                          |
    /// | reserved          |    1 | zero, enforced                                             |
    /// | `forgotten_to`    |    8 | all generations up to this one are closed, unless their logs are open |
    /// | `forgotten_epoch` |    4 | highest last leader epoch of these generations             |
    /// | `closed`          | list | generation (8), last leader epoch (4), ascending           |
    /// | `cursors`         | list | log: generation (8), partition (4); text name, offset (8); ascending by log and name |
    /// | `ends`            | list | since version 2: order (8), generation (8), list of: partition (4), end as in entries; ascending by order |
    /// | `hour`            |    8 | since version 3: number of hours that leaders have counted |
    /// | `consumers`       | list | since version 3: text name, group epoch (4), hour of the last activity (8), list of: log, signed offset (8), leader epoch (4), text metadata; ascending by name and log |
    /// | `archived_from`   | list | since version 4: log, offset (8); ascending                |
    /// | `goals`           | list | since version 5, of compacted logs: log, keys (8), tombstones (8); ascending |
    /// | `before_gap`      | list | since version 6: log, offset (8); ascending                |
    pub(in crate::apply) fn encode(&self) -> Vec<u8> {
        let mut out = FieldWriter::new();
        let version = if !self.before_gap.is_empty() {
            STATE_VERSION_GAP
        } else if !self.goals.is_empty() {
            STATE_VERSION_COMPACTED
        } else if !self.archived_from.is_empty() {
            STATE_VERSION_ARCHIVED
        } else if self.consumers != ConsumerState::default() {
            STATE_VERSION_CONSUMERS
        } else if self.ends.is_empty() {
            STATE_VERSION
        } else {
            STATE_VERSION_ENDS
        };
        out.put(&version).put(&[KIND_DATA, 0]).put(&self.closed);
        write_cursors(&mut out, &self.cursors);
        if version >= STATE_VERSION_ENDS {
            out.put(&self.ends);
        }
        if version >= STATE_VERSION_CONSUMERS {
            out.put(&self.consumers);
        }
        if version >= STATE_VERSION_ARCHIVED {
            out.map(&self.archived_from, items(LOGS_PER_GROUP_MAX));
        }
        if version >= STATE_VERSION_COMPACTED {
            out.map(&self.goals, items(LOGS_PER_GROUP_MAX));
        }
        if version >= STATE_VERSION_GAP {
            out.map(&self.before_gap, items(LOGS_PER_GROUP_MAX));
        }
        out.into_bytes()
    }

    /// Decodes the bytes of [`DataState::encode`].
    pub(in crate::apply) fn decode(state: &[u8]) -> Result<Self, MalformedField> {
        let mut from = FieldReader::new(state);
        let version = from.get("version")?;
        if !(STATE_VERSION..=STATE_VERSION_GAP).contains(&version) {
            return Err(MalformedField { field: "version", problem: "not one that this release reads" });
        }
        from.only("kind", [KIND_DATA, 0])?;
        let (closed, cursors) = (from.get("closed")?, read_cursors(&mut from)?);
        let mut state = Self { closed, cursors, ..Self::genesis() };
        if version >= STATE_VERSION_ENDS {
            state.ends = from.get("ends")?;
        }
        if version >= STATE_VERSION_CONSUMERS {
            state.consumers = from.get("consumers")?;
        }
        if version >= STATE_VERSION_ARCHIVED {
            state.archived_from = from.map("archived_from", items(LOGS_PER_GROUP_MAX))?;
        }
        if version >= STATE_VERSION_COMPACTED {
            state.goals = from.map("goals", items(LOGS_PER_GROUP_MAX))?;
        }
        if version >= STATE_VERSION_GAP {
            state.before_gap = from.map("before_gap", items(LOGS_PER_GROUP_MAX))?;
        }
        from.end()?;
        let is_empty = match version {
            STATE_VERSION => false,
            STATE_VERSION_ENDS => state.ends.is_empty(),
            STATE_VERSION_CONSUMERS => state.consumers == ConsumerState::default(),
            STATE_VERSION_ARCHIVED => state.archived_from.is_empty(),
            STATE_VERSION_COMPACTED => state.goals.is_empty(),
            _ => state.before_gap.is_empty(),
        };
        if is_empty {
            return Err(MalformedField { field: "version", problem: "newer than its fields need" });
        }
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{LeaderEpoch, LogId, Offset, Partition};

    use super::*;
    use crate::apply::data::consumers::ConsumerGroups;
    use crate::entry::{ConsumerCommand, ConsumerOffset, Ends, LogEnd};

    #[test]
    fn format_1_data_machine_bytes_never_change() {
        let golden = include_bytes!("../../../testdata/format-1/data-machine.bin");
        let mut state = DataState::genesis();
        state.closed.close(Generation(3), LeaderEpoch(17));
        state.closed.close(Generation(9), LeaderEpoch(0));
        let log = LogId { generation: Generation(4), partition: Partition(1) };
        let cursors = [("audit".to_owned(), Offset(0)), ("billing".to_owned(), Offset(77))];
        state.cursors.insert(log, cursors.into());
        assert_eq!(state.encode(), golden);
        assert_eq!(DataState::decode(golden), Ok(state));
    }

    #[test]
    fn format_2_data_machine_bytes_never_change() {
        let golden = include_bytes!("../../../testdata/format-1/data-machine-ends.bin");
        let mut state = DataState::genesis();
        state.closed.close(Generation(3), LeaderEpoch(17));
        let end = LogEnd { offset: Offset(100), cursors: ["billing".to_owned()].into() };
        state.ends.insert(Generation(3), Ends::from([(Partition(1), end)]));
        assert_eq!(state.encode(), golden);
        assert_eq!(DataState::decode(golden), Ok(state));
    }

    #[test]
    fn format_3_data_machine_bytes_never_change() {
        let golden = include_bytes!("../../../testdata/format-1/data-machine-consumers.bin");
        let consumers = ConsumerGroups::default();
        consumers.apply(ConsumerCommand::Age { hour: 5, hours_kept: 168, active: Vec::new() });
        let log = LogId { generation: Generation(4), partition: Partition(1) };
        let (offset, leader_epoch) = (Offset(77), LeaderEpoch(3));
        let offset = ConsumerOffset { offset: offset.into(), leader_epoch, metadata: "note".to_owned() };
        let name = "billing".to_owned();
        consumers.apply(ConsumerCommand::Commit {
            name,
            group_epoch: 9,
            set: vec![(log, offset)],
            remove: Vec::new(),
        });
        let state = DataState { consumers: consumers.all(), ..DataState::genesis() };
        assert_eq!(state.encode(), golden);
        assert_eq!(DataState::decode(golden), Ok(state));
    }

    #[test]
    fn format_4_data_machine_bytes_never_change() {
        let golden = include_bytes!("../../../testdata/format-1/data-machine-archived.bin");
        let mut state = DataState::genesis();
        state.archived_from.insert(LogId { generation: Generation(4), partition: Partition(1) }, Offset(77));
        assert_eq!(state.encode(), golden);
        assert_eq!(DataState::decode(golden), Ok(state));
    }

    #[test]
    fn format_5_data_machine_bytes_never_change() {
        let golden = include_bytes!("../../../testdata/format-1/data-machine-compacted.bin");
        let mut state = DataState::genesis();
        let goal = CompactionGoal { keys: Offset(77), tombstones: Offset(70) };
        state.goals.insert(LogId { generation: Generation(4), partition: Partition(1) }, goal);
        assert_eq!(state.encode(), golden);
        assert_eq!(DataState::decode(golden), Ok(state));
    }

    #[test]
    fn format_6_data_machine_bytes_never_change() {
        let golden = include_bytes!("../../../testdata/format-1/data-machine-gap.bin");
        let mut state = DataState::genesis();
        state.before_gap.insert(LogId { generation: Generation(4), partition: Partition(1) }, Offset(77));
        assert_eq!(state.encode(), golden);
        assert_eq!(DataState::decode(golden), Ok(state));
    }

    /// Regression: an unsafe recovery dropped a log but kept its goal of compaction, or its start in the
    /// archive. The node could not load the new checkpoint.
    #[test]
    fn a_dropped_log_leaves_no_position_behind() {
        let goldens: [&[u8]; 3] = [
            include_bytes!("../../../testdata/format-1/data-machine-archived.bin"),
            include_bytes!("../../../testdata/format-1/data-machine-compacted.bin"),
            include_bytes!("../../../testdata/format-1/data-machine-gap.bin"),
        ];
        for golden in goldens {
            let mut state = DataState::decode(golden).unwrap();
            state.retain(|_| true);
            assert_eq!(state.encode(), golden);
            state.retain(|_| false);
            assert_eq!(state, DataState::genesis());
        }
    }

    /// Another version or kind, a reserved byte that is not zero, a missing byte and an additional
    /// byte are all rejected.
    #[test]
    fn data_machine_bytes_that_are_not_ours_are_refused() {
        let golden = DataState::genesis().encode();
        for at in 0..4 {
            let mut bytes = golden.clone();
            if let Some(byte) = bytes.get_mut(at) {
                *byte = 7;
            }
            assert!(DataState::decode(&bytes).is_err(), "byte {at}");
        }
        assert!(DataState::decode(&[golden.as_slice(), &[0]].concat()).is_err());
        assert!(DataState::decode(golden.split_last().map_or(&[], |(_, rest)| rest)).is_err());
    }
}
