//! Applies appends, and writes consecutive batches of one log with one call.
//!
//! For a small batch, a write call costs more than all other work of apply. So consecutive entries for the
//! same log share one call.
//!
//! Replicas receive entries in different portions, so they combine different batches. No outcome may depend
//! on that. So each batch is checked as if all earlier batches were in the log already:
//! - If its producer has an earlier batch in the same write, the batch joins the write only if it continues
//!   that sequence. Then it is certainly new.
//! - If the log or its raft group is near its limit of producers, an append may evict a producer or take the
//!   last free place. A batch that this could affect joins no other batches.
//! - A batch that is not new, or that cannot join, is checked again after the earlier batches are written.
//!
//! For example, the sequences 0, 1, 1 of one producer arrive together. The first two batches share a write.
//! The third batch is checked after that write, and is confirmed as a duplicate.

use std::collections::BTreeSet;

use bytes::Bytes;
use tidelog_consensus::invariants::{Contradiction, GroupInvariant, at_most, check};
use tidelog_engine::log::{AppendManyError, AppendStamp, AppendedBatch};
use tidelog_engine::replica::{
    BatchLocation, EntryId, LogConfig, LogState, ProducerStamp, RecordedBatch, SequenceCheck,
};
use tidelog_engine::seeded;
use tidelog_engine::segment::frame::chain_after;
use tidelog_engine::transactions::{LogTransactions, OPEN_TRANSACTIONS_MAX, TransactionStep};
use tidelog_wire::batch::{Batch, BatchError, BatchHeader, BatchLimits, StoredBatch};
use tidelog_wire::ids::{Chain, GroupId, LeaderEpoch, LogId, Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use super::group_producers::GroupProducers;
use crate::command::{Command, Owner};
use crate::machine::data::{DataMachine, OpenedLog, leader_epoch};
use crate::machine::error::ApplyError;
use crate::mirrors::LogMode;
use crate::outcome::{Outcome, Refusal};
use crate::transactions::TransactionRefusal;
use crate::versions::MIRRORS_VERSION;

/// Most batches in one write.
const TOGETHER_MAX: usize = 128;

/// A committed append to a log.
#[derive(Debug)]
pub(crate) struct Append {
    /// Its entry.
    pub(crate) at: EntryId,
    /// When the leader received the batch.
    pub(crate) append_time: TimestampMs,
    /// Who has sent it, if the entry says so.
    pub(crate) owner: Option<Owner>,
    /// The batch as the client sent it, or encrypted.
    pub(crate) batch: Bytes,
}

impl Append {
    /// The append of the entry `at`, if it may be written together with others.
    #[expect(clippy::wildcard_enum_match_arm, reason = "every other command is applied by itself")]
    pub(crate) fn of(at: EntryId, command: Command) -> Option<Self> {
        match command {
            Command::Append { append_time, batch, .. } => Some(Self { at, append_time, owner: None, batch }),
            Command::AppendAs { append_time, owner, resumes: None, batch, .. } => {
                Some(Self { at, append_time, owner: Some(owner), batch })
            }
            _ => None,
        }
    }
}

/// The owner and the producer of a batch.
pub(super) type Sender = (Option<Owner>, Option<ProducerStamp>);

/// A valid batch on its way into the log.
pub(crate) struct Candidate {
    pub(crate) batch: Batch,
    pub(crate) stamp: AppendStamp,
    pub(crate) owner: Option<Owner>,
    pub(crate) producer: Option<ProducerStamp>,
    /// Its producer may begin at any sequence.
    pub(crate) resumes: bool,
}

impl Candidate {
    pub(super) const fn sender(&self) -> Sender {
        (self.owner, self.producer)
    }
}

/// Where a batch comes from.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Producer,
    Transaction,
    /// Another log. With the chain behind it there, if that log has compacted it.
    Copy(Option<Chain>),
}

/// Whether a batch is valid by itself, without a look at its producer.
pub(crate) enum BatchVerdict {
    Valid(Candidate),
    Refused(Refusal),
}

impl DataMachine {
    /// Applies appends to one log, which are consecutive entries. Adds one outcome for each.
    ///
    /// # Errors
    /// This replica cannot write. Exactly the appends with an outcome were applied.
    pub(crate) fn append_all(
        &mut self,
        log: LogId,
        appends: impl IntoIterator<Item = Append, IntoIter: ExactSizeIterator>,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), ApplyError> {
        let appends = appends.into_iter();
        let log = if seeded!(IgnoreGeneration) { self.any_generation(log) } else { log };
        let group = self.group;
        let Some(opened) = self.logs.get_mut(&log) else {
            outcomes.extend(appends.map(|_| self.not_open(log)));
            return Ok(());
        };
        let mut together = Vec::with_capacity(appends.len().min(TOGETHER_MAX));

        for append in appends {
            match judge(append, group, log, opened.writer.config(), Source::Producer) {
                Ok(BatchVerdict::Valid(next))
                    if opened.joins(
                        together.iter().map(Candidate::sender),
                        &next,
                        &self.producers,
                        together.len(),
                    ) =>
                {
                    together.push(next);
                }
                judged => {
                    opened.write(
                        group,
                        log,
                        &mut together,
                        &mut self.to_sync,
                        &mut self.producers,
                        outcomes,
                    )?;
                    match judged? {
                        BatchVerdict::Refused(refusal) => outcomes.push(Outcome::Refused(refusal)),
                        BatchVerdict::Valid(next) => {
                            match opened
                                .inside_transaction(&next)
                                .or_else(|| opened.known(log, &self.producers, &next, None))
                            {
                                Some(known) => outcomes.push(known),
                                None => together.push(next),
                            }
                        }
                    }
                }
            }
        }

        opened.write(group, log, &mut together, &mut self.to_sync, &mut self.producers, outcomes)?;
        if seeded!(LoseOutcome) {
            outcomes.pop();
        }
        self.watch_producers(log);
        Ok(())
    }

    /// Applies one append. With `resumes`, it has the oldest batch that a producer still waits for. If the log has
    /// certainly never had the producer, that batch must begin at sequence 0 all the same.
    ///
    /// With `expected_end`, a new batch is stored only if the log ends there. That test comes last, because the first attempt
    /// of a duplicate has moved the end. A refused batch uses no sequence number, so no later batch can confirm it.
    pub(crate) fn append(
        &mut self,
        log: LogId,
        resumes: Option<bool>,
        expected_end: Option<Offset>,
        append: Append,
    ) -> Result<Outcome, ApplyError> {
        let group = self.group;
        let not_open = self.not_open(log);
        let Some(opened) = self.logs.get(&log) else { return Ok(not_open) };
        let next = match judge(append, group, log, opened.writer.config(), Source::Producer)? {
            BatchVerdict::Valid(next) => Candidate { resumes: resumes.is_some(), ..next },
            BatchVerdict::Refused(refusal) => return Ok(Outcome::Refused(refusal)),
        };
        let conflict = expected_end.and_then(|expected| opened.refuse_other_end(expected));
        let known =
            opened.inside_transaction(&next).or_else(|| opened.known(log, &self.producers, &next, resumes));
        let is_duplicate = matches!(known, Some(Outcome::Appended { .. }));
        let decided = if seeded!(ConditionBeforeDuplicate) { conflict.or(known) } else { known.or(conflict) };

        debug_assert!(
            !is_duplicate || matches!(decided, Some(Outcome::Appended { .. })),
            "a retry is confirmed, whatever its condition says"
        );
        if let Some(outcome) = decided {
            return Ok(outcome);
        }

        let outcome = self.append_one(log, next)?;
        debug_assert!(
            expected_end.is_none_or(
                |end| matches!(outcome, Outcome::Appended { base_offset, .. } if base_offset == end)
            ),
            "a conditional append begins at the expected offset"
        );
        Ok(outcome)
    }

    /// Appends a batch that is new.
    pub(crate) fn append_one(&mut self, log: LogId, next: Candidate) -> Result<Outcome, ApplyError> {
        let group = self.group;
        let not_open = self.not_open(log);
        let Some(opened) = self.logs.get_mut(&log) else { return Ok(not_open) };
        let mut outcomes = Vec::with_capacity(1);
        opened.write(group, log, &mut vec![next], &mut self.to_sync, &mut self.producers, &mut outcomes)?;
        self.watch_producers(log);
        Ok(outcomes.pop().unwrap_or(not_open))
    }

    /// Appends a batch of the log's source, if the log ends at `base` with the chain `before`. Answers a
    /// repetition of the last copy like that copy.
    pub(crate) fn copy(
        &mut self,
        log: LogId,
        base: Offset,
        before: Chain,
        after: Option<Chain>,
        append: Append,
    ) -> Result<Outcome, ApplyError> {
        let group = self.group;
        let not_open = self.not_open(log);
        let Some(opened) = self.logs.get_mut(&log) else { return Ok(not_open) };
        if let Some(refusal) = opened.refuse_if_mirrored(log) {
            return Ok(refusal);
        }

        let next = match judge(append, group, log, opened.writer.config(), Source::Copy(after))? {
            BatchVerdict::Valid(next) => {
                let stamp = AppendStamp { leader_epoch: LeaderEpoch::ZERO, ..next.stamp };
                Candidate { producer: None, stamp, ..next }
            }
            BatchVerdict::Refused(refusal) => return Ok(Outcome::Refused(refusal)),
        };

        let state = opened.writer.state();
        let last_delta = next.batch.header().last_offset_delta;
        let end = base.plus(u64::from(last_delta.unsigned_abs())).plus(1);
        if (state.end, state.chain) == (base, before) {
            if let Some(refusal) = opened.refuse_copied_transaction(&next.batch, &state) {
                return Ok(refusal.into());
            }
            // A copy keeps the key that it has in its source.
            if let Some(refusal) =
                opened.refuse_stale_key(log, &next.batch).filter(|_| !next.batch.header().is_encrypted())
            {
                return Ok(refusal);
            }

            let is_gap = next.batch.count() == 0 && self.readers.apply_version(group) >= MIRRORS_VERSION;
            let outcome = self.append_one(log, next)?;
            if let Some(opened) = self.logs.get(&log).filter(|_| is_gap) {
                opened.note_gap(base..end);
            }
            return Ok(outcome);
        }

        let chain = after.unwrap_or_else(|| chain_after(before, base, &[next.batch.chain_input()]));
        if (state.end, state.chain) != (end, chain) {
            let end = state.end;
            let chain = state.chain;
            return Ok(Outcome::Refused(Refusal::OtherHistory { log, asked: base, end, chain }));
        }

        let last_offset = Offset(end.get().saturating_sub(1));
        let append_time = state.append_time;
        Ok(Outcome::Appended { base_offset: base, last_offset, chain, append_time, duplicate: true })
    }

    /// The newest log of the same partition, if this log is closed. Only for a seeded defect.
    fn any_generation(&self, log: LogId) -> LogId {
        if self.is_open(log) {
            return log;
        }

        let newest = self.logs.keys().rev().find(|open| open.partition == log.partition);
        newest.copied().unwrap_or(log)
    }
}

/// Checks a batch by itself.
///
/// If a batch with a valid checksum breaks a rule, it is refused, because every replica sees the same
/// bytes. A damaged batch may be damaged **only on this node**. Refusing it would make this replica
/// diverge, so apply of the group stops here. Proposers check batches before they propose them.
pub(crate) fn judge(
    append: Append,
    group: GroupId,
    log: LogId,
    config: LogConfig,
    source: Source,
) -> Result<BatchVerdict, ApplyError> {
    let Append { at, append_time, owner, batch } = append;
    let after = if let Source::Copy(after) = source { after } else { None };
    let is_transactional = || BatchHeader::parse(&batch).is_ok_and(|header| header.is_transactional());
    let parsed = match source {
        Source::Copy(after) if after.is_some() || is_transactional() => {
            StoredBatch::parse(batch, BatchLimits::CAP).map(Batch::copied)
        }
        Source::Producer | Source::Copy(_) => Batch::parse_stored(batch, BatchLimits::CAP, false),
        Source::Transaction => Batch::parse_stored(batch, BatchLimits::CAP, true),
    };

    let batch = match parsed {
        Ok(batch) => batch,
        Err(source) if is_damage(&source) => {
            return Err(ApplyError::DamagedBatch { group, log, index: at.index, source });
        }
        Err(error) => return Ok(BatchVerdict::Refused(Refusal::InvalidBatch { reason: error.to_string() })),
    };

    let Some(leader_epoch) = leader_epoch(config, at) else {
        return Ok(BatchVerdict::Refused(Refusal::EpochExhausted { log }));
    };
    let stamp = AppendStamp { raft_index: at.index, append_time, leader_epoch, chain: after };
    Ok(BatchVerdict::Valid(Candidate {
        owner,
        producer: ProducerStamp::of(&batch),
        batch,
        stamp,
        resumes: false,
    }))
}

/// Whether the bytes of a batch may differ from those of other replicas, because no checksum has confirmed them.
pub(crate) const fn is_damage(error: &BatchError) -> bool {
    match error {
        BatchError::Codec { .. }
        | BatchError::Attributes { .. }
        | BatchError::Count { .. }
        | BatchError::Producer { .. } => false,
        BatchError::Truncated { .. }
        | BatchError::Trailing { .. }
        | BatchError::Length { .. }
        | BatchError::TooLarge { .. }
        | BatchError::Magic { .. }
        | BatchError::Crc { .. } => true,
    }
}

impl OpenedLog {
    /// Whether `next` can be written together with earlier batches, because it is new for certain.
    /// `earlier` has their senders. At most `pending` batches of all logs are applied before `next`.
    pub(super) fn joins(
        &self,
        earlier: impl DoubleEndedIterator<Item = Sender> + ExactSizeIterator + Clone,
        next: &Candidate,
        in_group: &GroupProducers,
        pending: usize,
    ) -> bool {
        let together = earlier.len();
        if together == 0 && self.mode() != LogMode::Writable || self.has_stale_key(&next.batch) {
            return false;
        }

        let Some(producer) = next.producer else { return together < TOGETHER_MAX };
        if seeded!(AppendUnchecked) {
            return true;
        }

        let mut earlier = earlier.filter_map(|(owner, before)| Some((owner, before?)));
        let is_new = match earlier.clone().rfind(|(_, before)| before.id == producer.id) {
            Some((owner, before)) => owner == next.owner && producer.follows(&before),
            None => {
                self.verdict(next.owner, &producer) == SequenceCheck::Append
                    && self.inside_transaction(next).is_none()
            }
        };

        let producers = self.producers.view();
        let removes_none = !producers.may_evict_unowned(together)
            || earlier
                .clone()
                .all(|(owner, before)| owner.is_some() || producers.unowned.contains(before.id));
        let is_certain = match next.owner {
            Some(owner) => {
                producers.at_share(in_group, owner, producer.id, pending).is_none()
                    && (removes_none || earlier.all(|(owner, _)| owner.is_some()))
            }
            None => removes_none && !producers.has_owner(producer.id),
        };
        is_new && is_certain && together < TOGETHER_MAX
    }

    fn verdict(&self, owner: Option<Owner>, producer: &ProducerStamp) -> SequenceCheck {
        let verdict = self.producers.view().check(owner, producer);
        if seeded!(AcceptAnyFirstSequence) && verdict == SequenceCheck::Unknown {
            return SequenceCheck::Append;
        }
        verdict
    }

    /// The refusal of a conditional append, unless the log ends at `expected`.
    fn refuse_other_end(&self, expected: Offset) -> Option<Outcome> {
        let end = self.writer.state().end;
        (end != expected).then_some(Outcome::Refused(Refusal::Conflict { expected, end }))
    }

    /// The refusal of a plain batch whose producer has an open transaction.
    fn inside_transaction(&self, next: &Candidate) -> Option<Outcome> {
        let producer = next.producer.filter(|_| !next.batch.header().is_transactional())?;
        let is_open = self.writer.transactions(|known| known.open().contains_key(&producer.id));
        (is_open && self.mode() == LogMode::Writable).then(|| TransactionRefusal::InsideTransaction.into())
    }

    /// A copied batch must not end or prolong a transaction of this cluster. Its batches never have leader epoch 0.
    fn refuse_copied_transaction(&self, batch: &Batch, state: &LogState) -> Option<TransactionRefusal> {
        let step = TransactionStep::of(batch.header(), batch.bytes())?;
        if state.epochs.last().is_some_and(|(epoch, _)| *epoch > LeaderEpoch::ZERO) {
            return Some(TransactionRefusal::NotCopied);
        }

        let TransactionStep::Records(producer) = step else { return None };
        let is_full = |known: &LogTransactions| {
            known.open().len() >= OPEN_TRANSACTIONS_MAX && !known.open().contains_key(&producer.id)
        };
        self.writer.transactions(is_full).then_some(TransactionRefusal::Full)
    }

    /// The outcome for a batch that must not be appended: a duplicate, or a refusal. `resumes` is as in
    /// [`Command::AppendAs`]. A log that is not writable still confirms a duplicate, because a refusal says that it lacks the batch.
    pub(crate) fn known(
        &self,
        log: LogId,
        in_group: &GroupProducers,
        next: &Candidate,
        resumes: Option<bool>,
    ) -> Option<Outcome> {
        let known = self.known_of_producer(log, in_group, next, resumes);
        if matches!(known, Some(Outcome::Appended { .. })) {
            known
        } else {
            self.refuse_client(log).or_else(|| self.refuse_stale_key(log, &next.batch)).or(known)
        }
    }

    fn known_of_producer(
        &self,
        log: LogId,
        in_group: &GroupProducers,
        next: &Candidate,
        resumes: Option<bool>,
    ) -> Option<Outcome> {
        let stamp = next.producer?;
        let producer = stamp.id;
        let found = stamp.first_sequence;
        let verdict = self.verdict(next.owner, &stamp);
        let producers = self.producers.view();
        if next.owner.is_none() && producers.has_owner(producer) {
            return Some(Outcome::Refused(Refusal::OwnerMissing { producer }));
        }

        Some(Outcome::Refused(match (verdict, resumes) {
            (SequenceCheck::Duplicate(batch), _)
                if producers.equals_salvaged(producer, batch.base_offset, &next.batch) == Some(false) =>
            {
                Refusal::OutOfOrderSequence {
                    producer,
                    expected: batch.last_sequence.saturating_add(1),
                    found,
                }
            }
            (SequenceCheck::Duplicate(batch), _) => {
                let RecordedBatch { base_offset, last_offset, chain, append_time, .. } = batch;
                return Some(Outcome::Appended {
                    base_offset,
                    last_offset,
                    chain,
                    append_time,
                    duplicate: true,
                });
            }
            (SequenceCheck::OutOfOrder { expected }, _) => {
                Refusal::OutOfOrderSequence { producer, expected, found }
            }
            (SequenceCheck::Fenced { current }, _) => {
                Refusal::ProducerFenced { producer, current, found: stamp.epoch }
            }
            (SequenceCheck::Unknown, None) => Refusal::UnknownProducer { producer, found },
            (SequenceCheck::Unknown, Some(false)) if !producers.may_have_written(producer) => {
                Refusal::OutOfOrderSequence { producer, expected: 0, found }
            }
            (SequenceCheck::Append | SequenceCheck::Unknown, _) => {
                let active = producers.at_share(in_group, next.owner?, producer, 0)?;
                Refusal::TooManyProducers { log, active: wide(active) }
            }
        }))
    }

    /// Checks a batch that was appended at `append_time`.
    fn check(&self, batch: &Candidate, append_time: TimestampMs) -> Result<(), Contradiction> {
        at_most(GroupInvariant::AppendTimesRise, self.append_time.get(), append_time.get())?;
        let Some(producer) = &batch.producer else { return Ok(()) };
        let (next, is_new) = match self.verdict(batch.owner, producer) {
            SequenceCheck::Unknown => (0, batch.resumes),
            SequenceCheck::Append => (producer.first_sequence, true),
            SequenceCheck::OutOfOrder { expected } => (expected, false),
            SequenceCheck::Duplicate(known) => (known.last_sequence, false),
            SequenceCheck::Fenced { current } => (current.into(), false),
        };
        check(is_new, GroupInvariant::ProducerContinues, producer.first_sequence, next)
    }

    /// Checks that the mode and the key of this log allow `next`, in builds with debug assertions.
    fn assert_admitted(&self, next: &Candidate) {
        let header = next.batch.header();
        let is_of_client = next.owner.is_some() || next.producer.is_some();
        debug_assert!(
            !is_of_client || self.mode() == LogMode::Writable,
            "clients append only to writable logs"
        );
        debug_assert!(
            self.marks.read(|marks| marks.key.is_none())
                || header.is_encrypted()
                || header.is_control()
                || next.batch.count() == 0,
            "a log with a key takes no plain records"
        );
    }

    /// Writes the batches and empties `together`. Adds an outcome for each appended batch.
    pub(crate) fn write(
        &mut self,
        group: GroupId,
        log: LogId,
        together: &mut Vec<Candidate>,
        to_sync: &mut BTreeSet<LogId>,
        in_group: &mut GroupProducers,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), ApplyError> {
        if together.is_empty() {
            return Ok(());
        }

        together.iter().for_each(|next| self.assert_admitted(next));
        let batches: Vec<_> = together.iter().map(|next| (&next.batch, next.stamp)).collect();
        let ahead_to = self.writer.ahead().back().map(|last| last.raft_index);
        let (appended, error) = match self.writer.append_many(&batches) {
            Ok(appended) => (appended, None),
            Err(AppendManyError { done, error }) => (done, Some(error)),
        };
        debug_assert!(
            appended.is_sorted_by(|before, after| before.last_offset.plus(1) == after.base_offset),
            "batches get consecutive offsets"
        );
        debug_assert!(error.is_some() || appended.len() == together.len(), "a write stops only for an error");
        let failed = together.get(appended.len()).map(|next| next.stamp.raft_index);

        for (next, appended) in together.drain(..).zip(appended) {
            let AppendedBatch { base_offset, last_offset, chain, append_time } = appended;
            self.check(&next, append_time).map_err(|found| found.of(group, next.stamp.raft_index))?;
            self.append_time = append_time;
            if Some(next.stamp.raft_index) > ahead_to {
                self.unsynced.wrote(next.batch.bytes().len(), log, to_sync);
            }
            if let Some(producer) = next.producer {
                let is_open = |id| self.writer.transactions(|known| known.open().contains_key(&id));
                let is_transactional = next.batch.header().is_transactional();
                let stored = BatchLocation { base_offset, chain, append_time };
                let mut producers = self.producers.write();
                let before = next.owner.map(|owner| (owner, producers.count_of(owner)));
                producers.record(next.owner, is_transactional, &producer, stored, is_open);
                debug_assert!(
                    matches!(producers.check(next.owner, &producer), SequenceCheck::Duplicate(_)),
                    "the retry of an appended batch is a duplicate"
                );
                if let Some((owner, before)) = before {
                    in_group.change(owner, before, producers.count_of(owner));
                }
            }

            outcomes.push(Outcome::Appended {
                base_offset,
                last_offset,
                chain,
                append_time,
                duplicate: false,
            });
        }

        match (error, failed) {
            (Some(source), Some(index)) => Err(ApplyError::CannotWrite { group, log, index, source }),
            (_, _) => Ok(()),
        }
    }
}
