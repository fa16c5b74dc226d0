//! Applies the commands of transactions, as their *coordinator* (the raft group that decides them) and as a
//! *participant* (a raft group with their records or offsets).
//!
//! A `Finish` carries out the decision. It writes a control batch (the commit or abort marker) to each log of
//! a transaction, and the disk may be full after some of these writes. The entry is then applied again,
//! perhaps from a checkpoint that was taken in between.
//!
//! That is safe for two reasons. A log that has its control batch has no open transaction of the producer, so
//! it gets no second control batch. And all other state changes only after the last write.
//!
//! Not here: the rules of the coordinator ([`super::coordinator`]) and of participants
//! ([`super::participant`]).

use tidelog_engine::log::AppendStamp;
use tidelog_engine::replica::EntryId;
use tidelog_engine::seeded;
use tidelog_engine::transactions::OPEN_TRANSACTIONS_MAX;
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset, ProducerId, TimestampMs};
use tidelog_wire::records::TransactionEnd;

use super::command::{Decision, EndRule, Permit, TRANSACTION_LOGS_MAX, TransactionCommand};
use super::coordinator::{NextIdState, Phase, opening};
use super::refusal::TransactionRefusal;
use crate::groups::ConsumerOffset;
use crate::logs::{Append, BatchVerdict, Candidate, GroupProducers, Source, judge, records_checksum};
use crate::machine::data::{DataMachine, OpenedLog, leader_epoch};
use crate::machine::error::ApplyError;
use crate::outcome::{Outcome, Refusal};

impl DataMachine {
    pub(crate) fn apply_transactions(
        &mut self,
        at: EntryId,
        command: TransactionCommand,
    ) -> Result<Outcome, ApplyError> {
        let shared = self.transactions.clone();
        let known = |id: &str| {
            shared.read(|state| state.coordinator.get(id).cloned()).ok_or(TransactionRefusal::UnknownProducer)
        };
        let changed =
            |result: Result<(), _>| result.map_or_else(Outcome::from, |()| Outcome::TransactionsChanged);
        let (next, id) = match command {
            TransactionCommand::Init { id, owner, named, timeout_ms, spare, time } => {
                let next = match known(&id) {
                    Ok(known) => known.init(named, timeout_ms, spare, time),
                    Err(_) => shared.change(|state| {
                        state.coordinator.create(&id, owner.as_ref(), named, spare, timeout_ms)
                    }),
                };
                debug_assert!(
                    next.iter().all(|next| next.previous == named),
                    "only the run that has asked for the new epoch may learn it"
                );
                (next.map(|next| next.owned_by(owner)), id)
            }
            TransactionCommand::Join { id, producer, joined, time } => {
                let opening = opening(self.group, at.index, &id, producer, time);
                (known(&id).and_then(|known| known.join(opening, joined)), id)
            }
            TransactionCommand::End { id, producer, end, rule, spare, time } => {
                let repeated =
                    shared.read(|state| state.coordinator.former.repeated_commit(&id, producer, rule));
                if let Some(producer) = repeated.filter(|_| end == TransactionEnd::Committed) {
                    return Ok(Outcome::Transactional { producer, open: None });
                }

                let next = known(&id).and_then(|known| known.end(producer, end, rule, spare, time));
                debug_assert!(
                    next.iter().all(|next| next.last == Some(end)),
                    "a producer gets a confirmation only for the end that was decided"
                );
                debug_assert!(
                    next.is_err()
                        || rule == EndRule::ByEpoch
                        || known(&id)
                            .ok()
                            .and_then(|known| known.phase.open())
                            .is_none_or(|open| rule == EndRule::ByNumber(Some(open))),
                    "an end by number decides only the transaction that it names"
                );
                (next, id)
            }
            TransactionCommand::Abort { id, number, spare, time } => {
                (known(&id).and_then(|known| known.abort(number, spare, time)), id)
            }
            TransactionCommand::Done { id, number } => (known(&id).map(|known| known.done(number)), id),
            TransactionCommand::Finish(decision) => {
                if seeded!(RefuseFinish) && self.has_closed_log(decision.producer) {
                    return Ok(TransactionRefusal::Full.into());
                }
                return self.finish(at, decision).map(|()| Outcome::TransactionsChanged);
            }
            TransactionCommand::EndCopied { log, producer, end, time } => {
                return self.end_copied(at, log, producer, end, time);
            }
            TransactionCommand::Age { hour, hours_kept } => {
                shared.change(|state| state.coordinator.age(hour, hours_kept));
                return Ok(Outcome::TransactionsChanged);
            }
            TransactionCommand::Hold { token } => {
                return Ok(changed(shared.change(|state| state.coordinator.hold(token))));
            }
            TransactionCommand::Release { token } => {
                return Ok(changed(shared.change(|state| state.coordinator.release(token))));
            }
        };
        self.change_id(at, id, next)
    }

    /// Stores the next state of a transactional id. Finishes this raft group's own part of a decided
    /// transaction first.
    fn change_id(&mut self, at: EntryId, id: String, next: NextIdState) -> Result<Outcome, ApplyError> {
        let mut next =
            match next.and_then(|next| self.transactions.read(|state| state.coordinator.admit(&id, next))) {
                Ok(next) => next,
                Err(refusal) => return Ok(refusal.into()),
            };

        if let Phase::Ending { joined, decision, .. } = &next.phase {
            let mut participants = joined.participants();
            let decision = *decision;
            if participants.remove(&self.group) {
                self.finish(at, decision)?;
            }

            let has_moved = joined.logs.keys().any(|log| self.moved(*log).is_some());
            if participants.is_empty() && !has_moved {
                next = next.done(decision.number);
            }
        }

        let outcome = Outcome::Transactional { producer: next.producer, open: next.phase.open() };
        self.transactions.change(|state| state.coordinator.put(at.index, id, next));
        Ok(outcome)
    }

    /// Ends this raft group's part of a transaction. A part of an older one is aborted, and one of a newer
    /// one stays.
    fn finish(&mut self, at: EntryId, decision: Decision) -> Result<(), ApplyError> {
        let Decision { number, producer, time, .. } = decision;
        let part = self.transactions.read(|state| state.participant.parts().get(&producer).cloned());
        let number = match &part {
            Some(part) if seeded!(FinishAnyNumber) => part.transaction.number,
            Some(_) | None => number,
        };

        if let Some(part) = part.filter(|part| part.transaction.number <= number) {
            let end = if part.transaction.number == number { decision.end } else { TransactionEnd::Aborted };
            debug_assert!(
                part.transaction.number == decision.number
                    || part.transaction.number < decision.number && end == TransactionEnd::Aborted,
                "a decision commits only its own transaction, and ends no newer transaction"
            );
            for log in part.logs.into_keys() {
                self.write_control(at, log, producer, end, time)?;
            }
            self.consumers.finish(&part.consumers, producer, end);
        }

        self.transactions.change(|state| state.participant.finish(at.index, decision));
        Ok(())
    }

    /// Whether the open transaction of the producer includes a closed log. Only for a seeded defect.
    fn has_closed_log(&self, producer: ProducerId) -> bool {
        let part = self.transactions.read(|state| state.participant.parts().get(&producer).cloned());
        part.is_some_and(|part| part.logs.keys().any(|log| !self.is_open(*log)))
    }

    fn end_copied(
        &mut self,
        at: EntryId,
        log: LogId,
        producer: ProducerId,
        end: TransactionEnd,
        time: TimestampMs,
    ) -> Result<Outcome, ApplyError> {
        let Some(opened) = self.logs.get(&log) else { return Ok(self.not_open(log)) };
        if let Some(refusal) = opened.refuse_if_mirrored(log) {
            return Ok(refusal);
        }
        if self.first_checksum(log, producer).is_some() {
            return Ok(TransactionRefusal::NotCopied.into());
        }
        self.write_control(at, log, producer, end, time).map(|()| Outcome::TransactionsChanged)
    }

    /// The checksum of the first batch that the open transaction of `producer` has in `log`. `Some(None)` if
    /// no checksum was needed. `None` if no transaction of this cluster is open there for the producer.
    pub(crate) fn first_checksum(&self, log: LogId, producer: ProducerId) -> Option<Option<u32>> {
        self.transactions.read(|state| state.participant.parts().get(&producer)?.logs.get(&log).copied())
    }

    /// Appends the control batch that ends the transaction of `producer` in `log`, if that is open and has one. The next
    /// offset of a running copy belongs to its source.
    fn write_control(
        &mut self,
        at: EntryId,
        log: LogId,
        producer: ProducerId,
        end: TransactionEnd,
        time: TimestampMs,
    ) -> Result<(), ApplyError> {
        let Some(opened) = self.logs.get_mut(&log).filter(|opened| !opened.awaits_copies()) else {
            return Ok(());
        };
        let offset = opened.writer.reader().end();
        let Some(record) = opened.writer.transactions(|known| known.ending(producer, end, offset)) else {
            return Ok(());
        };
        let leader_epoch = leader_epoch(opened.writer.config(), at).unwrap_or(LeaderEpoch(i32::MAX));
        let stamp = AppendStamp { raft_index: at.index, append_time: time, leader_epoch, chain: None };
        let control =
            Candidate { batch: record.to_batch(time), stamp, owner: None, producer: None, resumes: false };

        opened.write(
            self.group,
            log,
            &mut vec![control],
            &mut self.to_sync,
            &mut self.producers,
            &mut Vec::new(),
        )?;
        debug_assert!(
            opened.writer.transactions(|known| !known.open().contains_key(&producer)),
            "a control batch ends the transaction of its producer"
        );
        Ok(())
    }

    /// Checks a permit. Aborts an older transaction of its producer, so that the two never merge.
    fn admit_permit(
        &mut self,
        at: EntryId,
        permit: &Permit,
    ) -> Result<Option<TransactionRefusal>, ApplyError> {
        match self.transactions.read(|state| state.participant.admit(permit)) {
            Ok(Some(older)) => self
                .finish(at, older.decision(TransactionEnd::Aborted, permit.transaction.opened))
                .map(|()| None),
            Ok(None) => Ok(None),
            Err(refusal) => Ok(Some(refusal)),
        }
    }

    pub(crate) fn append_in_transaction(
        &mut self,
        log: LogId,
        permit: &Permit,
        resumes: Option<bool>,
        append: Append,
    ) -> Result<Outcome, ApplyError> {
        let at = append.at;
        let time = append.append_time;
        let transaction = &permit.transaction;
        let Some(opened) = self.logs.get(&log) else { return Ok(self.not_open(log)) };
        let next = match judge(append, self.group, log, opened.writer.config(), Source::Transaction)? {
            BatchVerdict::Valid(next) => Candidate { resumes: resumes.is_some(), ..next },
            BatchVerdict::Refused(refusal) => return Ok(Outcome::Refused(refusal)),
        };
        let producer = transaction.producer;

        if next.producer.is_none_or(|own| (own.id, own.epoch) != (producer.id, producer.epoch)) {
            return Ok(TransactionRefusal::UnknownProducer.into());
        }
        // With a part in this log, the batch may be a duplicate.
        if let Some(refusal) =
            opened.refuse_client(log).filter(|_| self.first_checksum(log, producer.id).is_none())
        {
            return Ok(refusal);
        }
        if let Some(refusal) = self.admit_permit(at, permit)? {
            return Ok(refusal.into());
        }

        let first_checksum = self.first_checksum(log, producer.id);
        if first_checksum.is_none() {
            // A restore has copied an open transaction of this producer.
            self.write_control(at, log, producer.id, TransactionEnd::Aborted, time)?;
        }

        let joined =
            self.transactions.read(|state| state.participant.part(transaction).map(|part| part.logs.len()));
        let Some(opened) = self.logs.get_mut(&log) else { return Ok(self.not_open(log)) };
        let open = opened.writer.transactions(|known| known.open().len());
        if first_checksum.is_none() && (open >= OPEN_TRANSACTIONS_MAX || joined >= Some(TRANSACTION_LOGS_MAX))
        {
            return Ok(TransactionRefusal::Full.into());
        }
        if let Some(known) =
            opened.known_in_transaction(log, &self.producers, &next, resumes, first_checksum.flatten())
        {
            if let Outcome::Appended { base_offset, .. } = known {
                debug_assert!(
                    opened.first_open_offset(producer.id).is_some_and(|first| first <= base_offset),
                    "a batch is a duplicate only of a batch in its own transaction"
                );
            }
            return Ok(known);
        }

        let checksum = permit.follows_abort.then(|| records_checksum(&next.batch));
        let outcome = self.append_one(log, next)?;
        debug_assert!(
            self.logs.get(&log).and_then(|opened| opened.first_open_offset(producer.id)).is_some(),
            "the log holds the records of an open transaction back"
        );
        self.transactions.change(|state| {
            state.participant.open(transaction).logs.entry(log).or_insert(checksum);
        });
        Ok(outcome)
    }

    pub(crate) fn stage(
        &mut self,
        at: EntryId,
        name: String,
        claim: u64,
        permit: &Permit,
        set: Vec<(LogId, ConsumerOffset)>,
    ) -> Result<Outcome, ApplyError> {
        if let Some(refusal) = self.admit_permit(at, permit)? {
            return Ok(refusal.into());
        }

        let transaction = &permit.transaction;
        if let Err(refusal) = self.consumers.stage(at.index, &name, claim, transaction.producer.id, set) {
            return Ok(Outcome::Refused(refusal));
        }
        self.transactions.change(|state| state.participant.open(transaction).consumers.insert(name));
        Ok(Outcome::ConsumersChanged)
    }
}

impl OpenedLog {
    /// The first offset of the open transaction of `producer` in this log.
    fn first_open_offset(&self, producer: ProducerId) -> Option<Offset> {
        self.writer.transactions(|known| known.open().get(&producer).map(|open| open.first))
    }

    /// The outcome for a batch of a transaction that must not be appended.
    ///
    /// Some clients use a sequence number again after an abort. So a batch is a duplicate only of one in its own
    /// transaction. After an abort, even the first of those may be a late one, and then its checksum differs.
    fn known_in_transaction(
        &self,
        log: LogId,
        in_group: &GroupProducers,
        next: &Candidate,
        resumes: Option<bool>,
        first_checksum: Option<u32>,
    ) -> Option<Outcome> {
        let producer = next.producer?;
        let known = self.known(log, in_group, next, resumes)?;
        let Outcome::Appended { base_offset, .. } = known else { return Some(known) };
        if seeded!(AckAbortedDuplicate) {
            return Some(known);
        }

        let first = self.first_open_offset(producer.id);
        let is_same = first_checksum.is_none_or(|checksum| checksum == records_checksum(&next.batch));
        if first.is_some_and(|first| first < base_offset || first == base_offset && is_same) {
            return Some(known);
        }

        let expected = producer.last_sequence().saturating_add(1);
        let found = producer.first_sequence;
        Some(Outcome::Refused(Refusal::OutOfOrderSequence { producer: producer.id, expected, found }))
    }
}
