//! Tells the checkers about the generations of a channel: where their logs start and end.

use tidelog_consensus::apply::catalogue::channel::Channel;
use tidelog_consensus::core::Committed;
use tidelog_consensus::entry::{Command, LogCommand, MetaCommand, Setting, decode};
use tidelog_consensus::outcome::Outcome;
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, ProducerId};

use super::requests::content;
use crate::coverage::Seen;
use crate::oracle::Result;
use crate::world::World;

/// The settings that limit what a channel keeps, whatever its queues do.
const LIMITS: [Setting; 3] = [Setting::RetentionRecords, Setting::RetentionMs, Setting::RetentionBytes];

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
        let first = self.oracles.continuation.first(log).unwrap_or(start);
        let now = self.processes.wall();
        self.oracles.log_start.is(node, log, start, first, now)
    }

    /// An entry was applied: records which log it extended or trimmed, and which channels have limits.
    pub(super) fn record_logs(&mut self, group: GroupId, committed: &Committed, outcome: &Outcome) {
        if let Outcome::Appended { last_offset, append_time, duplicate, .. } = outcome
            && let Ok(Some(
                Command::Append { log, .. }
                | Command::Resume { log, .. }
                | Command::AppendInTransaction { log, .. },
            )) = decode(group, &committed.entry)
        {
            self.oracles.continuation.appended(log, last_offset.plus(1));
            if !duplicate {
                self.oracles.log_start.appended(
                    log,
                    last_offset.plus(1),
                    *append_time,
                    committed.entry.data.len(),
                );
            }
        } else if let Outcome::ChannelsCreated(created) = outcome
            && let Ok(Some(Command::Meta(command))) = decode(group, &committed.entry)
            && let MetaCommand::CreateChannels { settings, .. } = command.plain()
            && LIMITS.iter().any(|limit| settings.get(*limit).is_some())
        {
            created.iter().flatten().for_each(|generation| self.oracles.log_start.limited(*generation));
        } else if *outcome == Outcome::SegmentEnded {
            self.coverage.note(Seen::SegmentEnded);
        } else if let Outcome::LogStartSet { start } = outcome
            && let Ok(Some(Command::Log { log, command: LogCommand::SetLogStart { .. } })) =
                decode(group, &committed.entry)
        {
            let expired = !self.oracles.log_start.is_asked(log, *start);
            self.coverage.add(Seen::RecordsExpired, u64::from(expired));
        }
    }

    /// An entry was applied: records its batch, or up to where a log is compacted.
    pub(super) fn record_compaction(&mut self, command: Option<&Command>, outcome: &Outcome) -> Result<()> {
        match (command, outcome) {
            (
                Some(
                    Command::Append { log, batch, .. }
                    | Command::Resume { log, batch, .. }
                    | Command::AppendInTransaction { log, batch, .. },
                ),
                Outcome::Appended { base_offset, duplicate, .. },
            ) => {
                if !duplicate {
                    self.coverage
                        .add(Seen::Resumed, u64::from(matches!(command, Some(Command::Resume { .. }))));
                    let producer = BatchHeader::parse(batch).map_or(-1, |header| header.producer_id);
                    self.oracles.delivery.stored(ProducerId(producer), content(batch));
                    self.oracles.compaction.appended(*log, *base_offset, batch);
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
                self.coverage.note(Seen::CompactionBegun);
                self.coverage.add(Seen::TombstonesRemoved, u64::from(goal.tombstones > Offset::ZERO));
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
