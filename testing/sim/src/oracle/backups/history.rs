//! What a cluster had at each time, from its committed entries.

#![expect(clippy::wildcard_enum_match_arm, reason = "a backup has the results of only some commands")]

use std::collections::BTreeMap;

use tidelog_state::audit::is_audit_log;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::groups::ConsumerCommand;
use tidelog_state::logs::LogCommand;
use tidelog_state::outcome::Outcome;
use tidelog_state::queues::{Letter, QueueCommand};
use tidelog_state::transactions::TransactionCommand;
use tidelog_wire::ids::{Generation, LogId, Offset, QueueId};
use tidelog_wire::records::Record;

use crate::oracle::compaction::records;
use crate::oracle::transactions::Key;
use crate::schedule::Micros;

/// The time in which a backup has run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Period {
    pub(crate) began: Micros,
    pub(crate) ended: Micros,
}

/// The changes of a value, oldest first.
#[derive(Debug)]
pub(super) struct Timeline<T>(Vec<(Micros, T)>);

impl<T> Default for Timeline<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Timeline<T> {
    /// The value when the period began, if there was one.
    pub(super) fn before(&self, period: Period) -> Option<&T> {
        self.0.iter().rfind(|(at, _)| *at < period.began).map(|(_, value)| value)
    }

    /// That value, and all later ones up to the end of the period.
    pub(super) fn during(&self, period: Period) -> impl Iterator<Item = &T> {
        let within = self.0.iter().filter(move |(at, _)| (period.began..=period.ended).contains(at));
        self.before(period).into_iter().chain(within.map(|(_, value)| value))
    }
}

impl Timeline<Offset> {
    /// The highest value at the end of the period.
    pub(super) fn at_end(&self, period: Period) -> Offset {
        self.0
            .iter()
            .filter(|(at, _)| *at <= period.ended)
            .map(|(_, offset)| *offset)
            .max()
            .unwrap_or_default()
    }
}

/// The state of a record in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Job {
    Unfinished,
    Finished,
    GivenUp(Option<Letter>),
}

/// One queue of a log.
#[derive(Debug)]
pub(super) struct Queue {
    pub(super) opened: Micros,
    /// The records before this offset are no jobs.
    pub(super) first: Offset,
    /// The records that it has taken.
    pub(super) jobs: BTreeMap<Offset, Timeline<Job>>,
}

/// One log.
#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) records: BTreeMap<Offset, (Micros, Record)>,
    pub(super) starts: Timeline<Offset>,
    /// The goals of compaction.
    pub(super) compacted: Timeline<Offset>,
    pub(super) cursors: BTreeMap<String, Timeline<Option<Offset>>>,
    /// By consumer group: the offsets with their metadata, and the metadata of the offsets in transactions.
    pub(super) commits: BTreeMap<String, Timeline<(i64, String)>>,
    pub(super) staged: BTreeMap<String, Vec<(Key, String)>>,
    pub(super) queues: BTreeMap<QueueId, Queue>,
}

impl Log {
    fn had_records(&self, period: Period) -> bool {
        self.records.values().next().is_some_and(|(at, _)| *at < period.began)
    }

    fn changed(&mut self, command: &LogCommand, outcome: &Outcome, now: Micros) {
        match (command, outcome) {
            (LogCommand::SetLogStart { .. }, Outcome::LogStartSet { start }) => {
                self.starts.0.push((now, *start));
            }
            (_, Outcome::CompactionGoalSet(goal)) => self.compacted.0.push((now, goal.keys)),
            (LogCommand::SetCursor { name, .. }, Outcome::CursorSet { offset }) => {
                self.cursors.entry(name.clone()).or_default().0.push((now, Some(*offset)));
            }
            (LogCommand::DeleteCursor { name }, Outcome::CursorDeleted) => {
                self.cursors.entry(name.clone()).or_default().0.push((now, None));
            }
            _ => {}
        }
    }
}

/// The history of a run with backups.
#[derive(Debug, Default)]
pub(crate) struct Backups {
    names: BTreeMap<Generation, String>,
    deleted: BTreeMap<Generation, Micros>,
    pub(super) logs: BTreeMap<LogId, Log>,
    /// When the first participant has finished each transaction. No client learns of a commit earlier.
    finished: BTreeMap<Key, Micros>,
}

impl Backups {
    /// The first replica has applied an entry.
    pub(crate) fn applied(&mut self, command: &Command, outcome: &Outcome, now: Micros) {
        match (command, outcome) {
            (
                Command::Append { log, batch, .. }
                | Command::Resume { log, batch, .. }
                | Command::AppendAs { log, batch, .. }
                | Command::AppendOnce { log, batch, .. }
                | Command::AppendIf { log, batch, .. }
                | Command::AppendInTransaction { log, batch, .. },
                Outcome::Appended { base_offset, duplicate: false, .. },
            ) => {
                for record in records(batch) {
                    let offset = base_offset.plus(record.offset.get());
                    self.log(*log).records.insert(offset, (now, Record { offset, ..record }));
                }
            }
            (Command::Log { log, command }, _) => self.log(*log).changed(command, outcome, now),
            (Command::Consumers { command, .. }, Outcome::ConsumersChanged) => self.committed(command, now),
            (Command::Queues(command), Outcome::QueuesChanged { .. }) => self.queues_changed(command, now),
            (Command::Transactions(TransactionCommand::Finish(decision)), _) => {
                self.finished.entry((decision.coordinator, decision.number)).or_insert(now);
            }
            (Command::Meta(command), _) => match (command.plain(), outcome) {
                (MetaCommand::CreateChannels { channels, .. }, Outcome::ChannelsCreated(created)) => {
                    for (new, generation) in channels.iter().zip(created) {
                        self.names
                            .extend(generation.iter().map(|generation| (*generation, new.name.clone())));
                    }
                }
                (MetaCommand::DeleteChannels(generations), Outcome::ChannelsDeleted(results)) => {
                    for (generation, _) in
                        generations.iter().zip(results).filter(|(_, result)| result.is_ok())
                    {
                        self.deleted.entry(*generation).or_insert(now);
                    }
                }
                _ => {}
            },
            _ => {}
        }
    }

    fn log(&mut self, log: LogId) -> &mut Log {
        self.logs.entry(log).or_default()
    }

    fn committed(&mut self, command: &ConsumerCommand, now: Micros) {
        match command {
            ConsumerCommand::Commit { name, set, .. } => {
                for (log, commit) in set {
                    let commit = (commit.offset.0, commit.metadata.clone());
                    self.log(*log).commits.entry(name.clone()).or_default().0.push((now, commit));
                }
            }
            ConsumerCommand::Stage { name, permit, set, .. } => {
                let key = (permit.transaction.coordinator, permit.transaction.number);
                for (log, commit) in set {
                    self.log(*log)
                        .staged
                        .entry(name.clone())
                        .or_default()
                        .push((key, commit.metadata.clone()));
                }
            }
            _ => {}
        }
    }

    fn queues_changed(&mut self, command: &QueueCommand, now: Micros) {
        let new = |first| Queue { opened: now, first, jobs: BTreeMap::new() };
        match command {
            QueueCommand::Open { queue, starts, .. } => {
                for (log, opening) in starts {
                    self.log(*log).queues.entry(*queue).or_insert_with(|| new(opening.unseen.end));
                }
            }
            QueueCommand::Change { key, change } => {
                let mut jobs = BTreeMap::new();
                for (range, record) in &change.records {
                    let job = if record.is_some() { Job::Unfinished } else { Job::Finished };
                    jobs.extend((range.start.get()..range.end.get()).map(|offset| (Offset(offset), job)));
                }

                for (offset, dead) in &change.dead_letters {
                    // A retry also makes it an unfinished record.
                    let job = jobs.entry(*offset).or_insert(Job::Finished);
                    *job = dead.map_or(*job, |dead| Job::GivenUp(dead.letter));
                }

                let queue = self.log(key.log).queues.entry(key.queue).or_insert_with(|| new(Offset::ZERO));
                jobs.into_iter()
                    .for_each(|(offset, job)| queue.jobs.entry(offset).or_default().0.push((now, job)));
            }
            _ => {}
        }
    }

    /// Whether a channel was deleted at this time or later.
    pub(crate) fn has_deleted_since(&self, time: Micros) -> bool {
        self.deleted.values().any(|at| *at >= time)
    }

    pub(super) fn name_of(&self, generation: Generation) -> Option<&String> {
        self.names.get(&generation)
    }

    /// The logs that had records when the period began, and still existed at its end. A restore leaves the audit log out.
    pub(super) fn needed(&self, period: Period) -> impl Iterator<Item = LogId> {
        let existed = move |id: &LogId| self.deleted.get(&id.generation).is_none_or(|at| *at > period.ended);
        let used = self.logs.iter().filter(move |(_, log)| log.had_records(period));
        used.map(|(id, _)| *id).filter(existed).filter(|id| !is_audit_log(id.generation))
    }

    /// Whether a transaction had ended anywhere when the period began.
    pub(super) fn was_finished(&self, key: Key, period: Period) -> bool {
        self.finished.get(&key).is_some_and(|at| *at < period.began)
    }

    /// The consumer groups that had read an earlier generation of a log, if that was in use when the period began.
    pub(super) fn inherited_groups(&self, id: LogId, period: Period) -> impl Iterator<Item = &String> {
        let is_used = self.logs.get(&id).is_some_and(|log| log.had_records(period));
        let earlier = self.logs.range(..id).filter(move |(other, _)| {
            is_used
                && other.partition == id.partition
                && self.name_of(other.generation) == self.name_of(id.generation)
        });
        earlier
            .flat_map(|(_, log)| &log.commits)
            .filter(move |(_, commits)| commits.before(period).is_some())
            .map(|(group, _)| group)
    }
}
