//! The transactional ids whose coordinator is this raft group. The coordinator decides their transactions.
//!
//! All *participants* of a transaction (the raft groups with its records or offsets) must get the same
//! decision, also after retries, timeouts and failovers. So each id goes through these phases, as in
//! [KIP-98](https://cwiki.apache.org/confluence/display/KAFKA/KIP-98+-+Exactly+Once+Delivery+and+Transactional+Messaging):
//!
//! ```text
//!        Join            End, Abort, Init              Done
//! Idle --------> Open ----------------------> Ending --------> Idle
//! ```
//! The entry that leaves `Open` is the decision. The decision never changes, and the next transaction opens
//! only after every participant has finished this transaction. Transactions have rising numbers. So if a
//! participant still has records of an older number than the current one, no commit is waiting for them, and
//! it may abort them.
//!
//! A command first computes the next state of its id. The machine then writes control batches, and stores
//! that state last. If a write fails, the coordinator has not changed, and the entry can be applied again.
//!
//! **Ids are cheap.** Clients may invent ever new ids, so the table is bounded. An idle id expires after some
//! hours, which the leader counts with entries, because apply has no clock. The ids of a *principal* (a user
//! or a certificate) get three quarters of the space that the other principals leave. Beyond that share, each
//! new id evicts older ids: the ids of a principal with more ids, if they have been idle for an hour, or else
//! idle ids of its own principal. If there are none, the new id is refused. So no principal evicts an id that
//! another principal uses.
//!
//! **Open transactions cannot be evicted, and evict nothing.** They have a limit of their own, which the
//! principals share in the same way. A transaction that does not fit is refused.
//!
//! **A fenced producer stays fenced** when its id is removed: see [`super::former_ids`].
//!
//! Not here: what participants do ([`super::participant`]), and timers (the broker).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::seeded;
use tidelog_messages::access::Principal;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{GroupId, LogId, ProducerEpoch, ProducerId, RaftIndex, TimestampMs};
use tidelog_wire::records::TransactionEnd;
use tidelog_wire::{encode_enum, encode_struct};

use super::command::{Decision, EndRule, TRANSACTION_LOGS_MAX, Transaction, TransactionScope};
use super::former_ids::{FormerIds, LastRun};
use super::refusal::TransactionRefusal;
use crate::machine::table_sizes::{COORDINATOR_BYTES_MAX, TableSizes, share};

/// The size that an id counts besides its name. It covers the name of its owner.
const ID_BYTES: usize = 256;
/// The size that a log or a consumer group of a transaction counts besides its name.
const LOG_BYTES: usize = 48;
/// The highest epoch that a producer gets. Kafka's clients expect that one more exists.
const EPOCH_MAX: i16 = i16::MAX - 1;
/// Most backups that hold commits back at a time.
const HOLDS_MAX: usize = 16;

/// The state of one transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionalIdState {
    /// The principal that has begun the current run. `None` for administrators, which count as one.
    pub owner: Option<Principal>,
    /// The current run of its producer.
    pub producer: ProducerEpoch,
    /// The run before, if it may still learn the current one: its request may have had no answer.
    pub previous: Option<ProducerEpoch>,
    /// The timeout of its transactions.
    pub timeout_ms: u32,
    /// Its transaction.
    pub phase: Phase,
    /// How the last transaction ended. `None` after an `Init`.
    pub last: Option<TransactionEnd>,
    /// The logs in which a transaction of this epoch was aborted, and none committed since. `None` stands for all logs.
    aborted_in: Option<BTreeSet<LogId>>,
    /// The hour and the entry of its last change.
    active: (u64, RaftIndex),
}

encode_enum! {
    /// Where the transaction of an id is.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the phases explain the fields")]
    pub enum Phase {
        /// There is none.
        1 = Idle,
        /// It is not decided.
        2 = Open { transaction: Box<Transaction>, joined: TransactionScope },
        /// It is decided, and some participants may not have finished it.
        3 = Ending { transaction: Box<Transaction>, joined: TransactionScope, decision: Decision },
    }
}

encode_struct!(TransactionalIdState {
    owner,
    producer,
    previous,
    timeout_ms,
    phase,
    last,
    aborted_in,
    active
});

/// The next state of an id, or the reason why it keeps its state.
pub(super) type NextIdState = Result<TransactionalIdState, TransactionRefusal>;

impl Phase {
    /// The transaction and what has joined it, unless the id is idle.
    #[must_use]
    pub fn transaction(&self) -> Option<(&Transaction, &TransactionScope)> {
        match self {
            Self::Idle => None,
            Self::Open { transaction, joined } | Self::Ending { transaction, joined, .. } => {
                Some((transaction, joined))
            }
        }
    }

    /// The number of the open transaction.
    #[must_use]
    pub fn open(&self) -> Option<u64> {
        match self {
            Self::Open { transaction, .. } => Some(transaction.number),
            Self::Idle | Self::Ending { .. } => None,
        }
    }
}

impl TransactionalIdState {
    /// Checks that `producer` is the current run.
    ///
    /// # Errors
    /// [`TransactionRefusal::Fenced`] for an older run; [`TransactionRefusal::UnknownProducer`] for another producer.
    pub fn check(&self, producer: ProducerEpoch) -> Result<(), TransactionRefusal> {
        if producer == self.producer {
            Ok(())
        } else if producer.id == self.producer.id || self.previous.is_some_and(|run| run.id == producer.id) {
            Err(TransactionRefusal::Fenced)
        } else {
            Err(TransactionRefusal::UnknownProducer)
        }
    }

    /// Whether a late batch of an aborted transaction may arrive in `log` with the current epoch.
    #[must_use]
    pub fn follows_abort(&self, log: LogId) -> bool {
        self.aborted_in.as_ref().is_none_or(|logs| logs.contains(&log))
    }

    /// A new id. If its producer has named a `previous` run, it may repeat that request.
    fn new(spare: Option<ProducerId>, previous: Option<ProducerEpoch>, timeout_ms: u32) -> NextIdState {
        let producer = ProducerEpoch { id: spare.ok_or(TransactionRefusal::NeedsProducerId)?, epoch: 0 };
        let aborted_in = Some(BTreeSet::new());
        let active = (0, RaftIndex::ZERO);
        let phase = Phase::Idle;
        Ok(Self { owner: None, producer, previous, timeout_ms, phase, last: None, aborted_in, active })
    }

    pub(super) fn owned_by(self, owner: Option<Principal>) -> Self {
        Self { owner, ..self }
    }

    pub(super) fn init(
        mut self,
        named: Option<ProducerEpoch>,
        timeout_ms: u32,
        spare: Option<ProducerId>,
        time: TimestampMs,
    ) -> NextIdState {
        if named.is_some() && named == self.previous {
            return Ok(self);
        }
        if named.is_some_and(|named| named != self.producer) {
            return Err(TransactionRefusal::Fenced);
        }
        if matches!(self.phase, Phase::Ending { .. }) {
            return Err(TransactionRefusal::Ending);
        }

        self.decide(TransactionEnd::Aborted, time);
        if seeded!(TellZombieEpoch) {
            return Ok(Self {
                timeout_ms,
                last: Some(TransactionEnd::Aborted),
                ..self.with_next_epoch(spare)?
            });
        }
        Ok(Self { previous: named, timeout_ms, last: None, ..self.with_next_epoch(spare)? })
    }

    /// `opening` is the transaction if this entry opens one.
    pub(super) fn join(mut self, opening: Transaction, more: TransactionScope) -> NextIdState {
        self.check(opening.producer)?;
        let (transaction, mut joined) = match self.phase {
            Phase::Idle => (
                Box::new(Transaction { timeout_ms: self.timeout_ms, ..opening }),
                TransactionScope::default(),
            ),
            Phase::Open { transaction, joined } => (transaction, joined),
            Phase::Ending { .. } => return Err(TransactionRefusal::Ending),
        };

        // A consumer group that has moved was lost, and its staged offsets with it. The commit must still find that out.
        if more.consumers.iter().any(|(name, now)| joined.consumers.get(name).is_some_and(|was| was != now)) {
            return Err(TransactionRefusal::Fenced);
        }

        joined.logs.extend(more.logs);
        joined.consumers.extend(more.consumers);
        if joined.count() > TRANSACTION_LOGS_MAX {
            return Err(TransactionRefusal::TooLarge);
        }
        self.phase = Phase::Open { transaction, joined };
        Ok(self)
    }

    pub(super) fn end(
        mut self,
        producer: ProducerEpoch,
        end: TransactionEnd,
        rule: EndRule,
        spare: Option<ProducerId>,
        time: TimestampMs,
    ) -> NextIdState {
        let repeated =
            |known: Self| if known.last == Some(end) { Ok(known) } else { Err(TransactionRefusal::OtherEnd) };
        let open = self.phase.open();
        if seeded!(RepeatAnyEnd) && open.is_none() && self.previous == Some(producer) {
            return Ok(self);
        }

        let rule =
            if seeded!(EndAnyNumber) && rule != EndRule::ByEpoch { EndRule::ByNumber(open) } else { rule };
        if rule == EndRule::ByEpoch
            && self.previous == Some(producer)
            && open.is_none()
            && self.last.is_some()
        {
            // A commit after the timeout. Kafka Streams recovers if it is fenced, and stops after any other refusal.
            let is_late = (end, self.last) == (TransactionEnd::Committed, Some(TransactionEnd::Aborted));
            return if is_late { Err(TransactionRefusal::Fenced) } else { repeated(self) };
        }

        self.check(producer)?;
        match (rule, open) {
            (EndRule::ByNumber(_), None) => repeated(self),
            (EndRule::ByNumber(seen), Some(open)) if seen != Some(open) => {
                Err(TransactionRefusal::OtherOpen { open })
            }
            (EndRule::ByNumber(_), Some(_)) => {
                self.decide(end, time);
                Ok(self)
            }
            (EndRule::ByEpoch, None) if self.phase != Phase::Idle => Err(TransactionRefusal::Ending),
            (EndRule::ByEpoch, None) if end == TransactionEnd::Committed => Err(TransactionRefusal::OtherEnd),
            (EndRule::ByEpoch, _) => {
                self.decide(end, time);
                Ok(Self { last: Some(end), ..self.with_next_epoch(spare)? })
            }
        }
    }

    pub(super) fn abort(mut self, number: u64, spare: Option<ProducerId>, time: TimestampMs) -> NextIdState {
        if self.phase.open() != Some(number) {
            return Ok(self);
        }
        self.decide(TransactionEnd::Aborted, time);
        self.with_next_epoch(spare)
    }

    pub(super) fn done(mut self, number: u64) -> Self {
        if matches!(self.phase, Phase::Ending { decision, .. } if decision.number == number) {
            self.phase = Phase::Idle;
        }
        self
    }

    /// Decides the open transaction, if there is one.
    fn decide(&mut self, end: TransactionEnd, time: TimestampMs) {
        let Phase::Open { transaction, joined } = &mut self.phase else { return };
        let transaction = transaction.clone();
        let joined = std::mem::take(joined);
        if let Some(logs) = &mut self.aborted_in {
            match end {
                TransactionEnd::Aborted => logs.extend(joined.logs.keys()),
                TransactionEnd::Committed => logs.retain(|log| !joined.logs.contains_key(log)),
            }
        }

        self.aborted_in.take_if(|logs| logs.len() > TRANSACTION_LOGS_MAX);
        let decision = transaction.decision(end, time);
        self.phase = Phase::Ending { transaction, joined, decision };
        self.last = Some(end);
    }

    fn with_next_epoch(self, spare: Option<ProducerId>) -> NextIdState {
        let producer = if self.producer.epoch < EPOCH_MAX {
            ProducerEpoch { epoch: self.producer.epoch + 1, ..self.producer }
        } else {
            ProducerEpoch { id: spare.ok_or(TransactionRefusal::NeedsProducerId)?, epoch: 0 }
        };
        Ok(Self { producer, previous: Some(self.producer), aborted_in: Some(BTreeSet::new()), ..self })
    }

    /// Checks that one entry may lead from the state `before` to this state, in builds with debug assertions.
    fn assert_follows(&self, before: &Self) {
        let was = before.producer;
        let now = self.producer;
        debug_assert!(
            was.epoch >= EPOCH_MAX || now.id == was.id && (was.epoch..=was.epoch + 1).contains(&now.epoch),
            "the epoch of a producer rises in steps of one, until the epochs are used up"
        );

        match &before.phase {
            Phase::Idle => {
                debug_assert!(
                    !matches!(self.phase, Phase::Ending { .. }),
                    "only an open transaction is decided"
                );
            }
            Phase::Open { transaction, joined } => {
                debug_assert!(
                    self.phase.transaction().is_none_or(|(next, all)| {
                        next.number == transaction.number && all.count() >= joined.count()
                    }),
                    "a transaction keeps its number and its participants until it is done"
                );
            }
            Phase::Ending { .. } => {
                debug_assert!(
                    self.phase == before.phase || self.phase == Phase::Idle,
                    "a decision never changes, and the next transaction waits until it is done"
                );
            }
        }
    }

    /// The size that it counts among the ids.
    fn bytes(&self, id: &str) -> usize {
        ID_BYTES + 2 * id.len() + LOG_BYTES * self.aborted_in.as_ref().map_or(0, BTreeSet::len)
    }

    /// The size that it counts among the transactions. No end raises it: until then, each log counts for `aborted_in` too.
    fn busy_bytes(&self, id: &str) -> usize {
        self.phase.transaction().map_or(0, |(_, joined)| {
            let names: usize = joined.consumers.keys().map(String::len).sum();
            let copies = if self.phase.open().is_some() { 2 } else { 1 };
            self.bytes(id) + ID_BYTES + id.len() + names + copies * LOG_BYTES * joined.count()
        })
    }
}

/// The ids of one owner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct IdsOfOwner {
    /// The idle ids, by their last change.
    idle: BTreeMap<(u64, RaftIndex), String>,
    /// The size of all ids. `busy_bytes` is the size of their transactions.
    bytes: usize,
    busy_bytes: usize,
}

/// The transactional ids of one raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coordinator {
    hour: u64,
    holds: BTreeSet<u64>,
    ids: BTreeMap<String, TransactionalIdState>,
    pub(super) former: FormerIds,
    owners: BTreeMap<Option<Principal>, IdsOfOwner>,
    /// The ids that are not idle.
    busy: BTreeSet<String>,
    /// The sums over all owners.
    bytes: usize,
    busy_bytes: usize,
}

impl Coordinator {
    /// One transactional id.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<&TransactionalIdState> {
        self.ids.get(id)
    }

    /// All transactional ids, by name.
    #[must_use]
    pub const fn ids(&self) -> &BTreeMap<String, TransactionalIdState> {
        &self.ids
    }

    /// The ids whose transaction is open or ending.
    pub fn busy(&self) -> impl Iterator<Item = &TransactionalIdState> {
        self.busy.iter().filter_map(|id| self.ids.get(id))
    }

    /// The number of hours that leaders have counted.
    #[must_use]
    pub const fn hour(&self) -> u64 {
        self.hour
    }

    /// The tokens of the backups that hold commits back.
    #[must_use]
    pub const fn holds(&self) -> &BTreeSet<u64> {
        &self.holds
    }

    /// The size of all ids, as counted for [`COORDINATOR_BYTES_MAX`].
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The size of the ids whose transaction is open or ending. The coordinator cannot evict those.
    #[must_use]
    pub const fn busy_bytes(&self) -> usize {
        self.busy_bytes
    }

    /// The principal with the largest part of [`Coordinator::busy_bytes`], that part, and its share.
    #[must_use]
    pub fn busiest(&self) -> Option<(&Principal, usize, usize)> {
        let used = self.owners.iter().filter_map(|(owner, owned)| Some((owner.as_ref()?, owned.busy_bytes)));
        let (owner, used) = used.max_by_key(|(_, used)| *used)?;
        Some((owner, used, self.share_beside(used)))
    }

    /// The limit for a principal that has `own` of the busy bytes.
    const fn share_beside(&self, own: usize) -> usize {
        share(COORDINATOR_BYTES_MAX, self.busy_bytes - own)
    }

    /// The size of the ids of `owner`.
    fn bytes_of(&self, owner: Option<&Principal>) -> usize {
        self.owners.get(&owner.cloned()).map_or(0, |owned| owned.bytes)
    }

    /// Whether the share of `owner` has space for `more` bytes of ids.
    fn has_space(&self, owner: Option<&Principal>, more: usize) -> bool {
        let own = self.bytes_of(owner);
        own + more <= share(TableSizes::current().id_bytes_max, self.bytes - own)
    }

    /// The first state of an id that the coordinator does not have. Makes space for it.
    pub(super) fn create(
        &mut self,
        id: &str,
        owner: Option<&Principal>,
        named: Option<ProducerEpoch>,
        spare: Option<ProducerId>,
        timeout_ms: u32,
    ) -> NextIdState {
        let may_be_fenced =
            named.is_some_and(|named| !self.former.was_last(id, named)) && !seeded!(ForgetFencing);
        if may_be_fenced {
            return Err(TransactionRefusal::Fenced);
        }

        let new = TransactionalIdState::new(spare, named, timeout_ms)?;
        if !self.has_space(owner, new.bytes(id)) {
            for evicted in self.evictable(owner, new.bytes(id)).ok_or(TransactionRefusal::TooManyIds)? {
                self.forget(&evicted);
            }
        }

        self.former.remove(id);
        Ok(new)
    }

    /// Ids of at least `bytes` that `owner` may evict: the oldest ones of the largest principal that has enough.
    fn evictable(&self, owner: Option<&Principal>, bytes: usize) -> Option<Vec<String>> {
        let own = self.bytes_of(owner);
        let offers = self.owners.iter().filter(|(_, owned)| owned.bytes >= own).filter_map(|(of, owned)| {
            // The current hour may just have begun.
            let is_free = |hour: u64| of.as_ref() == owner || hour.saturating_add(1) < self.hour;
            let mut idle = owned.idle.iter().take_while(|((hour, _), _)| is_free(*hour));
            let mut ids = Vec::new();
            let mut freed = 0;

            while freed < bytes {
                let (_, id) = idle.next()?;
                freed += self.ids.get(id)?.bytes(id);
                ids.push(id.clone());
            }
            Some((owned.bytes, ids))
        });
        offers.max_by_key(|(size, _)| *size).map(|(_, ids)| ids)
    }

    /// Checks that the transaction of `next` fits the coordinator and the share of its owner, and that no backup holds
    /// it back.
    pub(super) fn admit(&self, id: &str, next: TransactionalIdState) -> NextIdState {
        let known = self.ids.get(id);
        let before = known.map_or(0, |known| known.busy_bytes(id));
        let after = next.busy_bytes(id);
        let own = self.owners.get(&next.owner).map_or(0, |owned| owned.busy_bytes);
        let exceeds_share = next.owner.is_some()
            && next.phase.open().is_some()
            && own.saturating_sub(before) + after > self.share_beside(own);
        if after > before && (exceeds_share || self.busy_bytes - before + after > COORDINATOR_BYTES_MAX) {
            return Err(TransactionRefusal::Full);
        }

        let commits =
            matches!(next.phase, Phase::Ending { decision, .. } if decision.end == TransactionEnd::Committed);
        if commits && !self.holds.is_empty() && known.is_some_and(|known| known.phase.open().is_some()) {
            return Err(TransactionRefusal::Held);
        }
        Ok(next)
    }

    /// Stores the state that the entry `at` has given an id.
    pub(super) fn put(&mut self, at: RaftIndex, id: String, mut next: TransactionalIdState) {
        if let Some(before) = self.ids.get(&id) {
            next.assert_follows(before);
            debug_assert!(
                self.holds.is_empty()
                    || before.phase.open().is_none()
                    || next.phase.open().is_some()
                    || next.last != Some(TransactionEnd::Committed),
                "no transaction commits while a backup holds commits back"
            );
        }

        let has_grown = self.remove(&id).is_some_and(|known| next.bytes(&id) > known.bytes(&id));
        if has_grown && !self.has_space(next.owner.as_ref(), next.bytes(&id)) {
            // An abort is never refused. "All logs" needs no space, and only costs retries.
            next.aborted_in = None;
        }
        self.insert(id, TransactionalIdState { active: (self.hour, at), ..next });
        self.assert_consistent();
    }

    /// Removes an idle id, and keeps its last run.
    fn forget(&mut self, id: &str) {
        debug_assert!(!self.busy.contains(id), "an id with an open or ending transaction is never removed");
        if let Some(TransactionalIdState { producer, previous, last, active: (_, at), .. }) = self.remove(id)
        {
            let has_committed = last == Some(TransactionEnd::Committed);
            self.former.insert(id, LastRun { producer, previous, at, has_committed });
        }
    }

    pub(super) fn age(&mut self, hour: u64, hours_kept: u32) {
        self.hour = self.hour.max(hour);
        let kept = (self.hour.saturating_sub(hours_kept.into()), RaftIndex::ZERO);
        let expired = self.owners.values().flat_map(|owned| owned.idle.range(..kept));
        for id in expired.map(|(_, id)| id.clone()).collect::<Vec<_>>() {
            self.forget(&id);
        }
    }

    /// Uses up the epochs of every id, so that its next run gets a new producer id.
    pub(crate) fn fence_all(&mut self) {
        self.former = FormerIds::default();
        for known in self.ids.values_mut() {
            known.producer.epoch = i16::MAX;
            known.previous = None;
        }
    }

    /// Whether a producer can still commit an open transaction.
    pub(crate) fn awaits_decision(&self) -> bool {
        self.busy().any(|known| known.phase.open().is_some() && known.producer.epoch <= EPOCH_MAX)
    }

    /// Whether the last change of an id is in an entry after `index`.
    pub(crate) fn has_changed_after(&self, index: RaftIndex) -> bool {
        self.ids.values().any(|known| known.active.1 > index)
    }

    pub(super) fn hold(&mut self, token: u64) -> Result<(), TransactionRefusal> {
        if self.holds.len() >= HOLDS_MAX && !self.holds.contains(&token) {
            return Err(TransactionRefusal::Held);
        }
        self.holds.insert(token);
        Ok(())
    }

    pub(super) fn release(&mut self, token: u64) -> Result<(), TransactionRefusal> {
        if self.holds.remove(&token) { Ok(()) } else { Err(TransactionRefusal::NotHeld) }
    }

    /// Adds up the numbers of the owners again, in builds with debug assertions and with few owners.
    fn assert_consistent(&self) {
        if self.owners.len() <= 64 {
            debug_assert_eq!(
                self.owners.values().map(|owned| owned.bytes).sum::<usize>(),
                self.bytes,
                "each id counts for one owner"
            );
            debug_assert_eq!(
                self.owners.values().map(|owned| owned.busy_bytes).sum::<usize>(),
                self.busy_bytes,
                "each transaction counts for one owner"
            );
            debug_assert_eq!(self.listed(), self.ids.len(), "each id is either idle or busy");
        }
    }

    /// The number of ids in the lists of idle and busy ids.
    fn listed(&self) -> usize {
        self.owners.values().map(|owned| owned.idle.len()).sum::<usize>() + self.busy.len()
    }

    fn insert(&mut self, id: String, state: TransactionalIdState) {
        let owned = self.owners.entry(state.owner.clone()).or_default();
        let bytes = state.bytes(&id);
        self.bytes += bytes;
        owned.bytes += bytes;
        if state.phase == Phase::Idle {
            owned.idle.insert(state.active, id.clone());
        } else {
            let bytes = state.busy_bytes(&id);
            self.busy_bytes += bytes;
            owned.busy_bytes += bytes;
            self.busy.insert(id.clone());
        }
        self.ids.insert(id, state);
    }

    fn remove(&mut self, id: &str) -> Option<TransactionalIdState> {
        let state = self.ids.remove(id)?;
        let owned = self.owners.get_mut(&state.owner)?;
        let bytes = state.bytes(id);
        self.bytes -= bytes;
        owned.bytes -= bytes;

        if self.busy.remove(id) {
            let bytes = state.busy_bytes(id);
            self.busy_bytes -= bytes;
            owned.busy_bytes -= bytes;
        } else {
            owned.idle.remove(&state.active);
        }
        if owned.bytes == 0 {
            self.owners.remove(&state.owner);
        }
        Some(state)
    }
}

/// The transaction that a `Join` at the entry `at` of `coordinator` would open.
pub(super) fn opening(
    coordinator: GroupId,
    at: RaftIndex,
    id: &str,
    producer: ProducerEpoch,
    opened: TimestampMs,
) -> Transaction {
    Transaction { id: id.to_owned(), producer, coordinator, number: at.get(), timeout_ms: 0, opened }
}

/// The hour, the holds, the ids by name, and the former ids.
impl Field for Coordinator {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.hour).set(&self.holds, HOLDS_MAX).map(&self.ids, COORDINATOR_BYTES_MAX / ID_BYTES);
        out.put(&self.former);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let mut coordinator =
            Self { hour: from.get("hour")?, holds: from.set("holds", HOLDS_MAX)?, ..Self::default() };
        for (id, state) in from.map(field, COORDINATOR_BYTES_MAX / ID_BYTES)? {
            coordinator.insert(id, state);
        }

        // An entry changes at most one id, so no idle id replaces another one in the list of its owner.
        if coordinator.listed() != coordinator.ids.len() {
            return Err(MalformedField { field, problem: "two idle ids with the same last change" });
        }

        coordinator.former = from.get("former")?;
        Ok(coordinator)
    }
}
