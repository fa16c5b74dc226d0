//! **A restored backup has everything that was acknowledged before the backup began** (docs/operations/archive.md).
//!
//! The checker gets each committed entry with its time, and later the logs of a cluster that a backup was restored to. A
//! backup may also have what changed while it ran.
//!
//! | what | the new cluster has |
//! |---|---|
//! | channels | each one with records, under its name, unless it was deleted before the backup ended |
//! | records | each one, unchanged and at its offset, unless it was removed before the backup ended; no other one |
//! | transactions | all records and offsets of one, or none; only committed ones, and all that were committed before |
//! | cursors, committed offsets | a value that they had during the backup, at most the log end |
//! | jobs of queues | a state that they had during the backup. So none is skipped or repeated, and no letter is lost |

mod history;

use std::collections::BTreeMap;

use tidelog_state::queues::Queue;
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::lengths::wide;
use tidelog_wire::records::{Record, TransactionEnd};

pub(crate) use self::history::{Backups, Period};
use self::history::{Job, Log, Timeline};
use super::queues::records::due;
use super::transactions::Key;
use super::{Oracles, Result, holds};
use crate::backups::{RestoredCluster, RestoredLog};
use crate::coverage::{Coverage, CoverageEvent};

pub(crate) const COMPLETE: &str = "a complete backup can be restored";
const RECORDS: &str = "a backup has the acknowledged records, and no others";
const ATOMIC: &str = "a backup has each transaction completely or not at all";
const POSITIONS: &str = "a backup has the positions of its readers";
const JOBS: &str = "a restored queue skips and repeats no job";

/// The writes of each transaction that a restore shows, and those that it hides or lacks.
type Writes = BTreeMap<Key, (Vec<String>, Vec<String>)>;

/// One log of the old cluster, and its copy.
#[derive(Clone, Copy)]
struct LogComparison<'a> {
    oracles: &'a Oracles,
    period: Period,
    id: LogId,
    old: &'a Log,
    new: &'a RestoredLog,
}

impl Oracles {
    /// Checks the cluster that a backup was restored to.
    ///
    /// # Errors
    /// It breaks a promise of backups.
    pub(crate) fn check_restored(
        &self,
        period: Period,
        RestoredCluster { logs, may_be_torn }: &RestoredCluster,
        seen: &mut Coverage,
    ) -> Result<()> {
        for id in self.backups.needed(period) {
            holds(RECORDS, logs.contains_key(&id), || format!("log {id} is missing"))?;
        }

        let mut writes = Writes::new();
        let empty = Log::default();
        for (&id, new) in logs {
            let log = LogComparison {
                oracles: self,
                period,
                id,
                old: self.backups.logs.get(&id).unwrap_or(&empty),
                new,
            };

            log.check_records(&mut writes)?;
            log.check_staged(&mut writes)?;
            log.check_positions()?;
            log.check_queues(logs, seen)?;
            seen.add(CoverageEvent::BackupRestored, u64::from(!new.records.is_empty()));
            seen.add(CoverageEvent::OffsetRestored, wide(new.commits.len()));

            let is_aborted_here = |offset: &&Offset| {
                !new.committed.contains(offset) && log.outcome(**offset) == Some(TransactionEnd::Committed)
            };
            seen.add(
                CoverageEvent::TransactionEndedByRestore,
                wide(new.records.keys().filter(is_aborted_here).count()),
            );
        }

        for (key, (shown, hidden)) in &writes {
            let outcome = self.transactions.ledger.outcome(*key);
            let is_committed = outcome == Some(TransactionEnd::Committed);
            let is_needed = is_committed && self.backups.was_finished(*key, period);
            let is_right = hidden.is_empty() && is_committed || shown.is_empty() && !is_needed;
            holds(ATOMIC, is_right, || {
                format!("transaction {key:?} is {outcome:?}; visible: {shown:?}, not visible: {hidden:?}")
            })?;
            seen.add(CoverageEvent::TransactionRestored, u64::from(!shown.is_empty()));
        }
        holds(ATOMIC, may_be_torn.is_none(), || format!("the restore cannot promise that: {may_be_torn:?}"))
    }
}

impl LogComparison<'_> {
    fn transaction(self, offset: Offset) -> Option<Key> {
        Some(self.oracles.transactions.logs.batch_at(self.id, offset)?.transaction)
    }

    /// How the transaction of a record has ended in the old cluster.
    fn outcome(self, offset: Offset) -> Option<TransactionEnd> {
        self.oracles.transactions.ledger.outcome(self.transaction(offset)?)
    }

    /// Whether retention, a trim or compaction may have removed a record before the backup ended. Only a record that the
    /// backup has can replace another one.
    fn may_lack(self, record: &Record) -> bool {
        let offset = record.offset;
        let at_end = |offsets: &Timeline<Offset>| offsets.at_end(self.period);
        let is_replaced = || {
            let mut later = self
                .old
                .records
                .range(offset.plus(1)..)
                .take_while(|(later, _)| **later < self.new.offsets.end);
            later.any(|(_, (_, later))| later.key == record.key)
        };

        let is_obsolete = || {
            record.value.is_none() || self.outcome(offset) == Some(TransactionEnd::Aborted) || is_replaced()
        };
        offset < at_end(&self.old.starts) || offset < at_end(&self.old.compacted) && is_obsolete()
    }

    fn check_records(self, writes: &mut Writes) -> Result<()> {
        let Self { id, old, new, .. } = self;
        let name = self.oracles.backups.name_of(id.generation);
        holds(RECORDS, name == Some(&new.channel), || {
            format!("log {id} of {name:?} is in channel {}", new.channel)
        })?;

        for (offset, found) in &new.records {
            let appended = old.records.get(offset).map(|(_, record)| record);
            holds(RECORDS, appended == Some(found), || {
                format!("log {id} has {found:?}, but {appended:?} was appended")
            })?;
        }

        for (offset, (at, record)) in &old.records {
            let is_there = new.records.contains_key(offset);
            let is_visible = new.committed.contains(offset);
            if !is_there && self.may_lack(record) {
                continue;
            }

            // A backup has no gap, whenever its records were appended.
            let is_needed = *at < self.period.began || new.records.range(offset..).next().is_some();
            holds(RECORDS, is_there || !is_needed, || {
                format!("log {id}, {:?}, lacks {record:?} of {at}", new.offsets)
            })?;

            if let Some(key) = self.transaction(*offset) {
                let (shown, hidden) = writes.entry(key).or_default();
                (if is_visible { shown } else { hidden }).push(format!("offset {offset} of log {id}"));
            } else {
                holds(ATOMIC, is_visible == is_there, || {
                    format!("log {id}: no committed read gets offset {offset}")
                })?;
            }
        }
        Ok(())
    }

    /// The offset of a transaction counts as visible if the group has it, or that of a later commit.
    fn check_staged(self, writes: &mut Writes) -> Result<()> {
        for (group, staged) in &self.old.staged {
            let is_committed =
                |key: Key| self.oracles.transactions.ledger.outcome(key) == Some(TransactionEnd::Committed);
            let found = self.new.commits.get(group).map(|(_, metadata)| metadata);
            let place =
                staged.iter().rposition(|(key, metadata)| is_committed(*key) && Some(metadata) == found);
            holds(ATOMIC, found.is_none() || place.is_some(), || {
                format!("group {group} has the offset of {found:?}, which is not committed")
            })?;

            for (number, (key, metadata)) in
                staged.iter().enumerate().filter(|(_, (key, _))| is_committed(*key))
            {
                let (shown, hidden) = writes.entry(*key).or_default();
                (if Some(number) <= place { shown } else { hidden })
                    .push(format!("the offset of {metadata}"));
            }
        }
        Ok(())
    }

    fn check_positions(self) -> Result<()> {
        let Self { id, old, new, period, .. } = self;
        for (name, history) in old.cursors.iter().filter(|(_, history)| history.before(period).is_some()) {
            let found = new.cursors.get(name);
            let possible = Vec::from_iter(history.during(period));
            let shown =
                |place: &Option<Offset>| place.map(|offset| offset.clamp(new.offsets.start, new.offsets.end));
            holds(POSITIONS, possible.iter().any(|place| shown(place).as_ref() == found), || {
                format!("log {id}, {:?}: cursor {name} is at {found:?}, expected {possible:?}", new.offsets)
            })?;
        }

        for (group, history) in old.commits.iter().filter(|(_, history)| history.before(period).is_some()) {
            let found = new.commits.get(group);
            let possible = Vec::from_iter(history.during(period));
            let shown = |(offset, metadata): &(i64, String)| {
                ((*offset).min(new.offsets.end.get().cast_signed()), metadata.clone())
            };
            holds(POSITIONS, possible.iter().any(|commit| Some(&shown(commit)) == found), || {
                format!("log {id}, {:?}: group {group} has {found:?}, expected {possible:?}", new.offsets)
            })?;
        }

        // The commits of a deleted channel continue in its successor.
        for group in self.oracles.backups.inherited_groups(id, period) {
            holds(POSITIONS, new.commits.contains_key(group), || {
                format!("log {id} has inherited no offset of {group}")
            })?;
        }
        Ok(())
    }

    fn check_queues(self, all: &BTreeMap<LogId, RestoredLog>, seen: &mut Coverage) -> Result<()> {
        let Self { id, old, new, period, .. } = self;
        for (queue, history) in &old.queues {
            let group = self.oracles.queues.owner(*queue).unwrap_or_default();
            let Some(queue) = new.queues.get(group) else {
                holds(JOBS, history.opened >= period.began, || format!("log {id} has no queue of {group}"))?;
                continue;
            };
            let jobs = new
                .records
                .range(history.first..)
                .filter(|(offset, record)| new.committed.contains(offset) && !self.may_lack(record));

            for (offset, record) in jobs {
                if self.oracles.queues.skips(group, record) {
                    let is_held = *offset >= queue.filters.start().unwrap_or(queue.progress.next);
                    let is_taken = old.queues.values().any(|other| other.jobs.contains_key(offset));
                    holds(JOBS, is_held || is_taken || self.oracles.queues.is_trimmed(id, *offset), || {
                        format!("log {id}, {group} no longer holds the skipped offset {offset}")
                    })?;
                    continue;
                }

                let found = job_in(queue, record);
                let states = history.jobs.get(offset);
                let is_new = states.is_none_or(|states| states.before(period).is_none());
                let mut possible =
                    Vec::from_iter(states.into_iter().flat_map(|states| states.during(period)).copied());
                possible.extend(is_new.then_some(Job::Unfinished));

                let is_found = |job: &Job| match (*job, found) {
                    // The copy of a letter is in another log, and that of a deleted channel in none.
                    (Job::GivenUp(Some((log, at))), Job::GivenUp(letter)) => {
                        letter.map(|(_, at)| at) == all.contains_key(&log).then_some(at)
                    }
                    (job, found) => job == found,
                };

                holds(JOBS, possible.iter().any(is_found), || {
                    format!(
                        "log {id}, {group}, offset {offset}: {found:?}, expected {possible:?}; {:?}",
                        queue.progress
                    )
                })?;
                seen.add(CoverageEvent::JobRestored, u64::from(found == Job::Unfinished));
                seen.add(CoverageEvent::DeadLetterRestored, u64::from(matches!(found, Job::GivenUp(_))));
            }
        }
        Ok(())
    }
}

/// The state of a record in a queue.
fn job_in(queue: &Queue, record: &Record) -> Job {
    let offset = record.offset;
    let is_delayed = due(record).is_some_and(|time| (time, offset) > queue.progress.mark)
        && queue.spans.range(..=offset).next_back().is_some_and(|(_, span)| offset < span.end);
    if let Some(dead) = queue.dead_letters.get(&offset) {
        Job::GivenUp(dead.letter)
    } else if offset >= queue.progress.next || queue.records().contains_key(&offset) || is_delayed {
        Job::Unfinished
    } else {
        Job::Finished
    }
}
