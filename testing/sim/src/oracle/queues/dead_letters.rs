//! **A queue remembers each record that it has given up, until an operator retries or discards it.**
//!
//! Only such a record is retried, so an accepted one never is. If its letter has a copy, the record survives its log.
//!
//! Not here: the contents of letters ([`super::letters`]).

use tidelog_messages::protocol::{DeadLetterAction, DeadLetterInfo, SettleResult};
use tidelog_state::queues::{DeadLetter, Failure, Letter, RecordState, UnfinishedRecord};
use tidelog_wire::ids::{Generation, LogId, Offset, TimestampMs};

use super::ledger::{Entry, Ledger, RecordHistory};
use super::{LETTERS, NEVER_AGAIN, NONE_LOST, OtherOracles, Queues};
use crate::coverage::CoverageEvent;
use crate::oracle::{Result, Violation, holds};
use crate::settings::Letters;

pub(super) const STAYS_USED: &str = "a channel with jobs or dead letters is in use";

impl RecordHistory {
    /// Whether `copy` is a letter with the whole record, in a channel that still exists.
    pub(super) fn survives_in(&self, copy: Option<Letter>, entry: &Entry<'_>) -> bool {
        copy.is_some_and(|copy| {
            self.letters.get(&copy) == Some(&true) && !entry.deleted.contains(&copy.0.generation)
        })
    }
}

impl Ledger {
    /// An entry stores or removes the dead letter of a record, and leaves the record as `after`. One round may reject a
    /// record or finish its letter, and then retry or discard it.
    pub(super) fn changes_letter(
        &mut self,
        offset: Offset,
        letter: Option<DeadLetter>,
        after: Option<UnfinishedRecord>,
        entry: &mut Entry<'_>,
    ) -> Result<()> {
        let record = self.unfinished.remove(&offset);
        let stored = self.dead_letters.remove(&offset);
        let seen = || format!("{record:?} with {stored:?} becomes {after:?} with {letter:?}");
        let is_dead = record.map_or(stored.is_some() && letter.is_none(), |record| match record.state {
            RecordState::Locked(_) => letter.is_none(),
            RecordState::Waiting(_) => false,
            RecordState::Dead(_) => true,
        });

        entry.holds(NEVER_AGAIN, is_dead, offset, seen)?;
        let history = self.histories.entry(offset).or_default();
        if let Some(locked @ UnfinishedRecord { state: RecordState::Locked(_), failures, .. }) = record {
            let mut dies = |failure| {
                let dead =
                    UnfinishedRecord { state: RecordState::Dead(failure), failures: failures + 1, ..locked };
                history.ends_lock(offset, locked, Some(dead), &mut self.counts, entry)
            };
            dies(Failure::Rejected).or_else(|_| dies(Failure::Released))?;
        }

        self.given_up += u64::from(record.is_some());
        entry.seen.add(CoverageEvent::RecordGivenUp, u64::from(record.is_some()));
        let copy =
            record.map_or(stored.and_then(|dead| dead.letter.filter(|_| dead.has_copy)), |dead| dead.copy);
        let Some(letter) = letter else {
            return self.settles(offset, copy, record.is_some(), after, entry);
        };
        let is_written = match letter.letter {
            None => entry.group.letters == Letters::None,
            Some(place) => {
                history.letters.contains_key(&place)
                    && history.deaths.last().is_some_and(|death| !death.channels.is_empty())
            }
        };

        let needs_copy = entry.group.letters == Letters::Copies && !entry.log.may_lack(offset)
            || history.survives_in(copy, entry);
        self.dead_letters.insert(offset, letter);
        entry.holds(
            LETTERS,
            after.is_none() && is_written && (letter.has_copy || !needs_copy),
            offset,
            || format!("its letters are {:?}, and {}", history.letters, seen()),
        )
    }

    /// A record that was given up is forgotten, or begins again as `after`.
    fn settles(
        &mut self,
        offset: Offset,
        copy: Option<Letter>,
        awaited_letter: bool,
        after: Option<UnfinishedRecord>,
        entry: &mut Entry<'_>,
    ) -> Result<()> {
        // The queue gives up its batch, which the target may have.
        for other in self.sending.iter().filter(|_| awaited_letter) {
            let death = self.histories.get_mut(other).and_then(|history| history.deaths.last_mut());
            death.into_iter().for_each(|death| death.repetitions += 1);
        }

        let history = self.histories.entry(offset).or_default();
        let survives = history.survives_in(copy, entry);
        let is_asked = history.retries_asked > 0;
        history.was_settled = true;
        history.unconfirmed_settlements += 1;

        let Some(after) = after else {
            let is_lost = entry.log.may_lack(offset) && !survives;
            // A copy in a deleted channel may come back, so only a retry gives it up.
            let has_letter = history.deaths.last().is_some_and(|death| !death.channels.is_empty());
            let ends_with_record = entry.group.letters == Letters::None || has_letter && copy.is_none();
            let is_removed = is_lost && (is_asked || ends_with_record);
            self.counts.discarded.add(history.is_discard_asked, is_removed);
            entry.seen.add(CoverageEvent::LetterDiscarded, u64::from(history.is_discard_asked));
            return entry.holds(NONE_LOST, history.is_discard_asked || is_removed, offset, || {
                format!("its dead letter is forgotten, with the copy {copy:?}")
            });
        };

        entry.holds(NEVER_AGAIN, is_asked, offset, || "no operator has retried it".to_owned())?;
        let has_copy = after.copy.map_or(!survives, |copy| history.letters.contains_key(&copy));
        entry.holds(NONE_LOST, has_copy, offset, || format!("its copy {copy:?} becomes {:?}", after.copy))?;
        history.retries_asked -= 1;
        history.resumes_ms = None;

        let state = RecordState::Waiting(TimestampMs::ZERO);
        let new = UnfinishedRecord {
            state,
            deliveries: 0,
            failures: 0,
            is_suspect: false,
            batch_max: None,
            ..after
        };
        self.unfinished.insert(offset, new);
        entry.seen.note(CoverageEvent::LetterRetried);
        Ok(())
    }
}

impl Queues {
    /// A node begins a request to retry or discard dead letters. It may take effect at any later time.
    pub(crate) fn asked(&mut self, group: &str, log: LogId, offsets: &[Offset], action: DeadLetterAction) {
        let Some(ledger) = self.ledgers.get_mut(&log).and_then(|all| all.get_mut(group)) else { return };
        for offset in offsets {
            let Some(history) = ledger.histories.get_mut(offset) else { continue };
            match action {
                DeadLetterAction::Retry => history.retries_asked += 1,
                DeadLetterAction::Discard => history.is_discard_asked = true,
            }
        }
    }

    fn history(&self, group: &str, log: LogId, offset: Offset) -> Option<&RecordHistory> {
        self.ledger(group, log)?.histories.get(&offset)
    }

    /// A node confirms such a request.
    ///
    /// # Errors
    /// No committed entry has its effect, or another response has confirmed that entry.
    pub(crate) fn settled(&mut self, group: &str, log: LogId, settled: &SettleResult) -> Result<()> {
        let mut ledger = self.ledgers.get_mut(&log).and_then(|all| all.get_mut(group));
        let mut are_committed = true;
        for offset in settled.done.iter().chain(&settled.gone) {
            match ledger.as_mut().and_then(|ledger| ledger.histories.get_mut(offset)) {
                Some(history) if history.unconfirmed_settlements > 0 => history.unconfirmed_settlements -= 1,
                Some(_) | None => are_committed = false,
            }
        }

        holds("a confirmed retry is committed", are_committed, || {
            format!("group {group}, log {log}: {settled:?}")
        })
    }

    /// A node lists dead letters.
    ///
    /// # Errors
    /// A record was never dead with these deliveries, or its worker has reported something else.
    pub(crate) fn listed(&self, group: &str, log: LogId, listed: &[DeadLetterInfo]) -> Result<()> {
        listed.iter().try_for_each(|info| {
            let deaths = self.history(group, log, info.offset).map_or(&[][..], |history| &history.deaths);
            let is_read = info.report.is_some() || info.written_at.is_some();
            // The letter may be an earlier one, which has the only copy.
            let is_right = deaths.iter().any(|death| death.deliveries == info.deliveries)
                && (!is_read || deaths.iter().any(|death| death.report == info.report));
            holds(LETTERS, is_right, || format!("group {group}, log {log} lists {info:?} for {deaths:?}"))
        })
    }

    /// `delete.unused.ms` deletes a channel.
    ///
    /// # Errors
    /// One of its queues has a job or a dead letter, or it has the letter of another queue.
    pub(crate) fn check_unused(&self, generation: Generation, others: OtherOracles<'_>) -> Result<()> {
        let mut live = self.logs.keys().filter(|log| !self.deleted.contains(&log.generation));
        let needs = |log: &&LogId| {
            let ledgers = self.ledgers.get(log).into_iter().flat_map(|all| all.values());
            let mut dead = ledgers.flat_map(|ledger| ledger.dead_letters.values());
            if log.generation == generation {
                dead.next().is_some() || self.firsts(**log, others).iter().any(|(_, first)| first.is_some())
            } else {
                dead.any(|dead| dead.letter.is_some_and(|(target, _)| target.generation == generation))
            }
        };
        live.find(needs).map_or(Ok(()), |log| {
            Err(Violation::of(
                STAYS_USED,
                format!("generation {generation} is deleted, and a queue of {log} needs it"),
            ))
        })
    }
}
