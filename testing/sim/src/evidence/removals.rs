//! Tells the checker of removals what clients have sent, which settings are committed, and what the cluster removes.

#![expect(clippy::wildcard_enum_match_arm, reason = "the checker needs only some requests and commands")]

use tidelog_state::channels::ChannelChange;
use tidelog_state::channels::settings::Setting;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::logs::LogCommand;
use tidelog_state::outcome::Outcome;
use tidelog_state::queues::QueueCommand;
use tidelog_wire::ids::LogId;
use tidelog_wire::lengths::wide;

use super::requests::content;
use crate::clients::protocol::{Request, TransactionRequest};
use crate::coverage::CoverageEvent;
use crate::oracle::log_start::Subject;
use crate::oracle::queues::OtherOracles;
use crate::oracle::{Oracles, Result};
use crate::world::World;

impl World {
    /// A node begins a request.
    pub(super) fn record_arrival(&mut self, request: &Request) {
        let checker = &mut self.oracles.log_start;
        let now = self.processes.wall();
        match request {
            Request::Produce { batches, .. } => {
                batches.iter().for_each(|(_, batch)| checker.arrived(content(batch), now));
            }
            Request::Transaction(TransactionRequest::Produce(_, writes)) => {
                writes.iter().for_each(|write| checker.arrived(content(write.batch.bytes()), now));
            }
            Request::AppendIf(attempt) => checker.arrived(attempt.terms.content, now),
            Request::Post(post) => {
                post.batches().iter().for_each(|batch| checker.arrived(content(batch), now));
            }
            Request::Trim { log, start } => checker.asked(*log, *start),
            Request::Delete { generation, .. } => checker.asked_to_delete(*generation),
            _ => {}
        }
    }

    /// The first replica has applied an entry. The checkers of queues do not know it yet.
    pub(super) fn record_removals(
        &mut self,
        command: &Command,
        outcome: &Outcome,
        stored_bytes: usize,
    ) -> Result<()> {
        let checker = &mut self.oracles.log_start;
        let now = self.processes.wall();
        match (command, outcome) {
            (
                Command::Append { log, batch, .. }
                | Command::Resume { log, batch, .. }
                | Command::AppendAs { log, batch, .. }
                | Command::AppendOnce { log, batch, .. }
                | Command::AppendIf { log, batch, .. }
                | Command::AppendInTransaction { log, batch, .. },
                Outcome::Appended { base_offset, last_offset, append_time, duplicate: false, .. },
            ) => {
                let offsets = *base_offset..last_offset.plus(1);
                checker.appended(*log, offsets, content(batch), wide(stored_bytes), *append_time, now);
            }
            (Command::Log { command: LogCommand::SetLocalStart { .. }, .. }, Outcome::LogStartSet { .. }) => {
                self.coverage.note(CoverageEvent::OnlyArchived);
            }
            (Command::Log { log, .. }, Outcome::LogStartSet { start }) => {
                self.trace.explain(self.schedule.now(), || format!("log {log} starts at {start}"));
                self.record_finished(*log);
                self.oracles.log_start.starts(*log, *start, now)?;
            }
            (Command::Log { log, .. }, Outcome::CompactionGoalSet(goal)) => {
                checker.compacts(*log, goal.keys, now)?;
            }
            // Retention may have decided before a retry, which makes a finished record an unfinished one.
            (Command::Queues(QueueCommand::Change { key, change }), _)
                if change.dead_letters.values().any(Option::is_none) =>
            {
                self.record_finished(key.log);
            }
            (Command::Meta(command), _) => self.record_settings(command.plain(), outcome)?,
            _ => {}
        }
        Ok(())
    }

    fn record_settings(&mut self, command: &MetaCommand, outcome: &Outcome) -> Result<()> {
        let checker = &mut self.oracles.log_start;
        let now = self.processes.wall();
        let (subject, set, reset) = match (command, outcome) {
            (MetaCommand::CreateChannels { channels, settings, .. }, Outcome::ChannelsCreated(created)) => {
                self.trace.explain(self.schedule.now(), || format!("{command:?}: {created:?}"));
                for (new, generation) in channels.iter().zip(created) {
                    self.replica_counts.extend(generation.iter().copied().zip(new.replicas));
                    generation
                        .iter()
                        .for_each(|generation| checker.created(*generation, &new.name, settings, now));
                }
                return Ok(());
            }
            (MetaCommand::DeleteChannels(generations), Outcome::ChannelsDeleted(results)) => {
                let mut deleted = generations.iter().zip(results).filter(|(_, result)| result.is_ok());
                let Oracles { queues, transactions, compaction, log_start, .. } = &mut self.oracles;
                return deleted.try_for_each(|(generation, _)| {
                    if !log_start.is_deletable(*generation) {
                        queues.check_unused(*generation, OtherOracles { transactions, compaction })?;
                    }
                    log_start.deleted(*generation, now)
                });
            }
            (
                MetaCommand::ChangeChannel { generation, change: ChannelChange::Settings { set, reset } },
                Outcome::Noted,
            ) => {
                if set.get(Setting::ConditionalAppend).is_some() {
                    self.oracles.conditions.enabled(*generation);
                }
                (Subject::Channel(*generation), set, reset)
            }
            (MetaCommand::ChangeDefaults { prefix, set, reset }, Outcome::Noted) => {
                (Subject::Prefix(prefix.clone()), set, reset)
            }
            _ => return Ok(()),
        };

        self.trace.explain(self.schedule.now(), || format!("{command:?}"));
        checker.logs().into_iter().for_each(|log| self.record_finished(log));
        let is_changed = |setting| set.get(setting).is_some() || reset.contains(&setting);
        if is_changed(Setting::RetentionFinished) || is_changed(Setting::CleanupPolicy) {
            self.oracles.queues.retention_changed();
        }

        self.oracles.log_start.configured(subject, set, reset, now);
        Ok(())
    }

    fn record_finished(&mut self, log: LogId) {
        let Oracles { queues, transactions, compaction, log_start, .. } = &mut self.oracles;
        if let Some(start) = queues.first_unfinished(log, OtherOracles { transactions, compaction }) {
            log_start.finished(log, start);
        }
    }
}
