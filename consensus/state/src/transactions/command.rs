//! Commands of transactions. `docs/design/transactions.md` describes how they work together.
//!
//! Clients and leaders repeat a command if they get no answer. So a repeated command has no further effect.
//! There are two exceptions. An `Init` that does not name the current producer id and epoch raises the epoch
//! again. And a `Join` that arrives after the end of its transaction opens a new transaction, if the epoch is
//! still the same.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::access::Principal;
use tidelog_wire::ids::{GroupId, LogId, ProducerEpoch, ProducerId, RaftIndex, TimestampMs};
use tidelog_wire::records::TransactionEnd;
use tidelog_wire::{encode_enum, encode_struct};

/// Most logs and consumer groups of one transaction, together.
pub const TRANSACTION_LOGS_MAX: usize = 4096;

encode_enum! {
    /// Changes the transactions of a data group.
    ///
    /// `id` is a transactional id of 1 to 255 bytes. `spare` is a producer id that was never used. The coordinator
    /// takes it for a new transactional id, and if the epochs are used up. `time` is the clock of the leader, and
    /// decides nothing.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the commands explain the fields")]
    pub enum TransactionCommand {
        /// Begins a new run of the producer of `id`: aborts its open transaction, and raises the epoch. `named` must be
        /// the current or the previous run, also of a removed id. Without it, the previous run can no longer learn the new
        /// epoch. The id then counts for the share of `owner`, which is `None` for an administrator.
        1 = Init {
            id: String,
            owner: Option<Principal>,
            named: Option<ProducerEpoch>,
            timeout_ms: u32,
            spare: Option<ProducerId>,
            time: TimestampMs,
        } since 2,
        /// Adds logs and consumer groups to the open transaction of `id`. Opens one if there is none.
        2 = Join { id: String, producer: ProducerEpoch, joined: TransactionScope, time: TimestampMs } since 2,
        /// The decision of the producer. The coordinator finishes its own part in the same entry.
        3 = End {
            id: String,
            producer: ProducerEpoch,
            end: TransactionEnd,
            rule: EndRule,
            spare: Option<ProducerId>,
            time: TimestampMs,
        } since 2,
        /// Aborts the transaction `number` of `id` if it is still open, and raises the epoch.
        4 = Abort { id: String, number: u64, spare: Option<ProducerId>, time: TimestampMs } since 2,
        /// All participants have finished the transaction `number` of `id`.
        5 = Done { id: String, number: u64 } since 2,
        /// Carries out a decision in the logs and offsets of this raft group. Never refused.
        6 = Finish(decision: Decision) since 2,
        /// Ends a transaction that a restore has copied into `log`. It has no coordinator here.
        7 = EndCopied { log: LogId, producer: ProducerId, end: TransactionEnd, time: TimestampMs } since 2,
        /// Counts hours, and removes the ids that were idle for `hours_kept`. The number `hour` never decreases.
        8 = Age { hour: u64, hours_kept: u32 } since 2,
        /// Refuses commits until the `Release` with the same token. A backup copies the state of all raft
        /// groups meanwhile.
        9 = Hold { token: u64 } since 2,
        /// Ends a `Hold`. Refused if that has ended before.
        10 = Release { token: u64 } since 2,
    }
}

encode_enum! {
    /// How the coordinator knows which transaction an `End` means.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum EndRule {
        /// The old protocol. The number is the one that the client's connection has seen last.
        1 = ByNumber(number: Option<u64>),
        /// The protocol of KIP-890. Each end raises the epoch.
        2 = ByEpoch,
    }
}

/// Logs and consumer groups of a transaction, each with the raft group that stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionScope {
    /// The logs. A split may have given one to a child of its raft group, before or after it joined.
    pub logs: BTreeMap<LogId, GroupId>,
    /// The consumer groups, by name.
    pub consumers: BTreeMap<String, GroupId>,
}

/// One transaction, as its participants know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The transactional id.
    pub id: String,
    /// The producer that has opened it.
    pub producer: ProducerEpoch,
    /// The raft group that decides it.
    pub coordinator: GroupId,
    /// The index of the coordinator's entry that has opened it. So a later transaction of the coordinator has a higher
    /// number.
    pub number: u64,
    /// It is aborted after this time.
    pub timeout_ms: u32,
    /// When it was opened. Only for people and tools.
    pub opened: TimestampMs,
}

/// The answer of a coordinator that a transaction is open, and includes a log or a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permit {
    /// The transaction.
    pub transaction: Transaction,
    /// Whether an earlier transaction of the same epoch was aborted in this log. Its batches may still arrive.
    pub follows_abort: bool,
    /// The participant had applied this entry before it asked, and the coordinator has answered after a read barrier.
    /// Otherwise 0.
    pub confirmed_at: RaftIndex,
}

/// The outcome of a transaction, for its participants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The coordinator of the transaction.
    pub coordinator: GroupId,
    /// Its number.
    pub number: u64,
    /// Its producer.
    pub producer: ProducerId,
    /// The outcome.
    pub end: TransactionEnd,
    /// When the coordinator decided. It becomes the timestamp of the control batches.
    pub time: TimestampMs,
}

encode_struct! {
    TransactionScope { logs: map TRANSACTION_LOGS_MAX, consumers: map TRANSACTION_LOGS_MAX }
    Transaction { id, producer, coordinator, number, timeout_ms, opened }
    Permit { transaction, follows_abort, confirmed_at }
    Decision { coordinator, number, producer, end, time }
}

impl TransactionScope {
    /// The number of logs and consumer groups.
    #[must_use]
    pub fn count(&self) -> usize {
        self.logs.len() + self.consumers.len()
    }

    /// The raft groups that take part.
    #[must_use]
    pub fn participants(&self) -> BTreeSet<GroupId> {
        self.logs.values().chain(self.consumers.values()).copied().collect()
    }
}

impl Transaction {
    /// The decision that ends this transaction at `time`.
    #[must_use]
    pub const fn decision(&self, end: TransactionEnd, time: TimestampMs) -> Decision {
        Decision { coordinator: self.coordinator, number: self.number, producer: self.producer.id, end, time }
    }
}

impl TransactionCommand {
    /// The same command with a spare producer id, if it takes one.
    #[must_use]
    pub fn with_spare(mut self, producer: ProducerId) -> Self {
        if let Self::Init { spare, .. } | Self::End { spare, .. } | Self::Abort { spare, .. } = &mut self {
            *spare = Some(producer);
        }
        self
    }
}
