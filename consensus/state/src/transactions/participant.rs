//! The *parts* of open transactions that this raft group stores: records in its logs, and offsets of consumer
//! groups that count only after the commit.
//!
//! A late batch must not open a transaction that has already ended, because its coordinator (the raft group
//! that decides it) would not end it again. Before the leader proposes the first batch for a log, it asks the
//! coordinator for a [`Permit`], the answer that the transaction is open. But the `Finish` entry that ends
//! the transaction here may overtake that answer. So apply checks the permit again, against the last finished
//! transaction of the producer.
//!
//! The list of finished transactions is bounded. If this raft group may have dropped the transaction from the
//! list, the permit must be *confirmed*. That means that the coordinator gave it after a read barrier (so
//! from its current state), and after this raft group had applied all `Finish` entries that it has dropped.
//! The transaction was still open then, so none of these entries has ended it.
//!
//! Not here: the decision ([`super::coordinator`]), and the open transactions of each log (the engine).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::seeded;
use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{GroupId, LogId, ProducerId, RaftIndex};

use super::command::{Decision, Permit, TRANSACTION_LOGS_MAX, Transaction};
use super::refusal::TransactionRefusal;
use crate::machine::table_sizes::{FINISHED_KEPT, TableSizes};

/// Most open transactions in which one raft group takes part.
pub const PARTS_MAX: usize = 16_384;
/// More coordinators than a cluster can have.
const COORDINATORS_MAX: usize = 1 << 20;

/// What a raft group stores of one open transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The transaction.
    pub transaction: Transaction,
    /// The logs with its records. Each has the checksum of its first batch if [`Permit::follows_abort`].
    pub logs: BTreeMap<LogId, Option<u32>>,
    /// The consumer groups with its offsets.
    pub consumers: BTreeSet<String>,
}

/// The last transaction of a producer that this raft group has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FinishedTransaction {
    coordinator: GroupId,
    number: u64,
    /// The entry that has finished it here.
    at: RaftIndex,
}

encode_struct! {
    Part { transaction, logs: map TRANSACTION_LOGS_MAX, consumers: set TRANSACTION_LOGS_MAX }
    FinishedTransaction { coordinator, number, at }
}

/// The transactions in which one raft group takes part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Participant {
    parts: BTreeMap<ProducerId, Part>,
    finished: BTreeMap<ProducerId, FinishedTransaction>,
    /// `finished`, oldest first.
    order: BTreeSet<(RaftIndex, ProducerId)>,
    /// The highest number of each coordinator that was dropped from `finished`.
    dropped: BTreeMap<GroupId, u64>,
    /// The newest entry that was dropped from it.
    dropped_at: RaftIndex,
}

impl Participant {
    /// The open transactions, by producer.
    #[must_use]
    pub const fn parts(&self) -> &BTreeMap<ProducerId, Part> {
        &self.parts
    }

    /// Whether this raft group may have finished and forgotten the transaction. Then its permit must be
    /// confirmed.
    #[must_use]
    pub fn may_have_forgotten(&self, transaction: &Transaction) -> bool {
        self.part(transaction).is_none()
            && Some(&transaction.number) <= self.dropped.get(&transaction.coordinator)
    }

    /// The number of the last transaction of `producer` that this raft group has finished, if it remembers
    /// one.
    #[must_use]
    pub fn last_finished(&self, producer: ProducerId) -> Option<u64> {
        self.finished.get(&producer).map(|finished| finished.number)
    }

    /// The part of a transaction, if it is open here.
    #[must_use]
    pub fn part(&self, transaction: &Transaction) -> Option<&Part> {
        self.parts.get(&transaction.producer.id).filter(|part| part.transaction.number == transaction.number)
    }

    /// Checks that the transaction of `permit` may add records or offsets. Returns an older transaction of its producer
    /// that is still open here, and must be aborted first.
    pub(super) fn admit(&self, permit: &Permit) -> Result<Option<Transaction>, TransactionRefusal> {
        let transaction = &permit.transaction;
        if self.part(transaction).is_some() {
            return Ok(None);
        }

        let other = self.parts.get(&transaction.producer.id).map(|part| &part.transaction);
        let finished = self.finished.get(&transaction.producer.id).map(|finished| finished.number);
        let finished = finished.filter(|_| !seeded!(AppendAfterFinish));
        let is_unconfirmed = self.may_have_forgotten(transaction) && permit.confirmed_at < self.dropped_at;

        // What a recovery has salvaged may belong to this very transaction. Its timer has the coordinator abort that.
        let is_salvaged = other.is_some_and(|other| other.coordinator == GroupId::META);
        let newest = finished.max(other.map(|other| other.number));
        if newest >= Some(transaction.number) || is_unconfirmed || is_salvaged {
            return Err(TransactionRefusal::Finished);
        }
        if other.is_none() && self.parts.len() >= PARTS_MAX {
            return Err(TransactionRefusal::Full);
        }
        Ok(other.cloned())
    }

    /// Whether `permit` is admitted without an abort, and its part can take another log. That also holds after `pending`
    /// writes that end no transaction.
    pub(crate) fn certainly_admits(&self, permit: &Permit, pending: usize) -> bool {
        let logs = self.part(&permit.transaction).map_or(0, |part| part.logs.len());
        self.admit(permit) == Ok(None)
            && self.parts.len() + pending < PARTS_MAX
            && logs + pending < TRANSACTION_LOGS_MAX
    }

    /// The part of a transaction that was admitted. Opens it if necessary.
    pub(super) fn open(&mut self, transaction: &Transaction) -> &mut Part {
        debug_assert!(
            self.part(transaction).is_some() || !self.parts.contains_key(&transaction.producer.id),
            "two transactions of a producer never merge"
        );
        debug_assert!(
            self.part(transaction).is_some()
                || self.last_finished(transaction.producer.id) < Some(transaction.number),
            "a finished transaction never opens again"
        );

        let new =
            || Part { transaction: transaction.clone(), logs: BTreeMap::new(), consumers: BTreeSet::new() };
        self.parts.entry(transaction.producer.id).or_insert_with(new)
    }

    /// Gives the records in `logs`, and the staged offsets of its producer, to `transaction`. Beyond the limits, the
    /// records have no part, like those that a restore has copied.
    pub(crate) fn replace(&mut self, transaction: Transaction, logs: BTreeSet<LogId>) {
        let producer = transaction.producer.id;
        let consumers = self.parts.remove(&producer).map(|part| part.consumers).unwrap_or_default();
        if self.parts.len() < PARTS_MAX {
            let logs = logs.into_iter().take(TRANSACTION_LOGS_MAX).map(|log| (log, None)).collect();
            self.parts.insert(producer, Part { transaction, logs, consumers });
        }
    }

    /// Gives the parts in `logs` to the child of a split. That also knows the finished transactions, and so refuses their late batches.
    pub(crate) fn split_off(&mut self, logs: &BTreeSet<LogId>) -> Self {
        let mut child = self.clone();
        child.parts.retain(|_, part| {
            part.consumers.clear();
            part.logs.retain(|log, _| logs.contains(log));
            !part.logs.is_empty()
        });
        self.parts.retain(|_, part| {
            part.logs.retain(|log, _| !logs.contains(log));
            !part.logs.is_empty() || !part.consumers.is_empty()
        });
        child
    }

    /// Notes that the entry `at` has finished a transaction. Removes its part, and that of an older one.
    pub(super) fn finish(&mut self, at: RaftIndex, Decision { coordinator, number, producer, .. }: Decision) {
        if self.parts.get(&producer).is_some_and(|part| part.transaction.number <= number) {
            self.parts.remove(&producer);
        }
        if self.finished.get(&producer).is_some_and(|known| known.number >= number) {
            return;
        }
        if let Some(known) = self.finished.insert(producer, FinishedTransaction { coordinator, number, at }) {
            self.order.remove(&(known.at, producer));
        }

        self.order.insert((at, producer));
        debug_assert_eq!(
            self.order.len(),
            self.finished.len(),
            "each producer has one place in the order of removal"
        );
        if self.finished.len() > TableSizes::current().finished_kept
            && let Some((_, oldest)) = self.order.pop_first()
            && let Some(oldest) = self.finished.remove(&oldest)
        {
            let highest = self.dropped.entry(oldest.coordinator).or_default();
            *highest = oldest.number.max(*highest);
            self.dropped_at = oldest.at;
        }
    }
}

/// The parts and the finished transactions by producer, then what was dropped.
impl Field for Participant {
    fn write(&self, out: &mut FieldWriter) {
        out.map(&self.parts, PARTS_MAX).map(&self.finished, FINISHED_KEPT);
        out.map(&self.dropped, COORDINATORS_MAX).put(&self.dropped_at);
    }

    fn read(from: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        let parts = from.map("parts", PARTS_MAX)?;
        let finished: BTreeMap<ProducerId, FinishedTransaction> = from.map("finished", FINISHED_KEPT)?;
        let order = finished.iter().map(|(producer, finished)| (finished.at, *producer)).collect();
        Ok(Self {
            parts,
            finished,
            order,
            dropped: from.map("dropped", COORDINATORS_MAX)?,
            dropped_at: from.get("dropped_at")?,
        })
    }
}
