//! Tells the checkers about the generations of a channel: where their logs start and end.

use tidelog_state::audit::{CHANGES, is_audit_log};
use tidelog_state::channels::Channel;
use tidelog_state::command::Command;
use tidelog_state::logs::LogCommand;
use tidelog_state::outcome::Outcome;
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::{LogId, NodeId, Offset, ProducerId};

use super::requests::content;
use crate::coverage::CoverageEvent;
use crate::oracle::Result;
use crate::world::World;

impl World {
    /// Records a channel that the catalogue of a node contains.
    pub(crate) fn record_channel(&mut self, channel: &Channel) {
        self.oracles.continuation.seen(&channel.name, channel.generation);
        // A partition may be added later, and the generation before may have lacked it.
        for (log, _) in channel.logs() {
            for generation in self.oracles.continuation.earlier(&channel.name, channel.generation) {
                self.oracles.cursors.continues(log, LogId { generation, ..log });
            }
        }
    }

    /// The log starts at this offset on a node.
    pub(crate) fn record_log_start(&mut self, node: NodeId, log: LogId, start: Offset) -> Result<()> {
        self.oracles.continuation.starts(node, log, start)?;
        self.oracles.log_start.starts(log, start, self.processes.wall())
    }

    /// An entry was applied: records which log it extended.
    pub(super) fn record_logs(&mut self, command: &Command, outcome: &Outcome) {
        if let Outcome::Appended { last_offset, .. } = outcome
            && let Command::Append { log, .. }
            | Command::Resume { log, .. }
            | Command::AppendAs { log, .. }
            | Command::AppendOnce { log, .. }
            | Command::AppendIf { log, .. }
            | Command::AppendInTransaction { log, .. } = *command
        {
            self.oracles.continuation.appended(log, last_offset.plus(1));
        } else if *outcome == Outcome::SegmentEnded {
            self.coverage.note(CoverageEvent::SegmentEnded);
        }
    }

    /// An entry was applied: records its batch, or up to where a log is compacted.
    pub(super) fn record_compaction(&mut self, command: Option<&Command>, outcome: &Outcome) -> Result<()> {
        match (command, outcome) {
            (
                Some(
                    Command::Append { log, batch, .. }
                    | Command::Resume { log, batch, .. }
                    | Command::AppendAs { log, batch, .. }
                    | Command::AppendOnce { log, batch, .. }
                    | Command::AppendIf { log, batch, .. }
                    | Command::AppendInTransaction { log, batch, .. },
                ),
                Outcome::Appended { base_offset, duplicate, append_time, .. },
            ) => {
                self.check_stamp(*log, *append_time)?;
                if !duplicate {
                    self.coverage.add(
                        CoverageEvent::Resumed,
                        u64::from(matches!(
                            command,
                            Some(
                                Command::Resume { .. }
                                    | Command::AppendAs { resumes: Some(_), .. }
                                    | Command::AppendIf { resumes: Some(_), .. }
                            )
                        )),
                    );

                    let producer = BatchHeader::parse(batch).map_or(-1, |header| header.producer_id);
                    self.oracles.delivery.stored(ProducerId(producer), content(batch));
                    self.oracles.conditions.appended(*log, *base_offset, content(batch))?;
                    self.oracles.idempotency.appended(
                        *log,
                        *base_offset,
                        content(batch),
                        self.schedule.now(),
                    )?;
                    self.oracles.compaction.appended(*log, *base_offset, batch);
                    if is_audit_log(log.generation) && log.partition == CHANGES {
                        self.oracles.audit.appended(batch)?;
                    }
                }
                Ok(())
            }
            (
                Some(Command::Log { log, command: LogCommand::SetLogStart { .. } }),
                Outcome::LogStartSet { start },
            ) => {
                self.oracles.compaction.trimmed(*log, *start);
                Ok(())
            }
            (
                Some(Command::Log { log, command: LogCommand::Compact { .. } }),
                Outcome::CompactionGoalSet(goal),
            ) => {
                self.coverage
                    .add(CoverageEvent::TombstonesRemoved, u64::from(goal.tombstones > Offset::ZERO));
                let words = format!(
                    "log {log}: compacted up to {}, without tombstones up to {}",
                    goal.keys, goal.tombstones
                );
                self.trace.words(self.schedule.now(), "goal", &words);
                self.oracles.compaction.aims(*log, *goal, self.processes.wall())
            }
            (_, _) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use tidelog_state::channels::ChannelState;
    use tidelog_wire::ids::{ChannelUuid, Generation, GroupId, LeaderEpoch, Partition};

    use super::*;
    use crate::settings::Settings;

    fn channel(generation: u64, partitions: usize) -> Channel {
        Channel {
            generation: Generation(generation),
            name: "orders".to_owned(),
            uuid: ChannelUuid(generation.into()),
            state: ChannelState::Active,
            segment_bytes: 1 << 20,
            settings: tidelog_state::channels::settings::Settings::new(),
            epoch_base: 0,
            last_epoch: LeaderEpoch(0),
            inherits_below: ProducerId(0),
            groups: vec![GroupId(1); partitions],
            pending_reports: BTreeSet::new(),
            ends: BTreeMap::new(),
            chains: BTreeMap::new(),
        }
    }

    /// Regression: the checker did not know that an added partition inherits the cursors of an earlier generation.
    #[test]
    fn an_added_partition_may_have_the_cursors_of_the_last_generation_that_had_it() {
        let mut world = World::new(Settings::of(1), false);
        let second_log = |generation| LogId { generation: Generation(generation), partition: Partition(1) };
        let found = BTreeMap::from([("audit".to_owned(), Offset::ZERO)]);
        let check =
            |world: &World| world.oracles.cursors.found(NodeId(0), second_log(3), Offset::ZERO, &found, true);
        world.record_channel(&channel(1, 2));
        world.oracles.cursors.tried(second_log(1), "audit", Some(Offset(7)));
        world.record_channel(&channel(2, 1));
        world.record_channel(&channel(3, 1));
        assert!(check(&world).is_err());

        world.record_channel(&channel(3, 2));
        assert_eq!(check(&world), Ok(()));
        drop(world.into_trace());
    }
}
