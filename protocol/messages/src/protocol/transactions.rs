//! Transactions as operators see them: transactional ids, and the records that hold partitions back.
//!
//! Not here: the requests of transactional producers, which use Kafka's protocol ([`crate::kafka`]).

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::ids::{Generation, GroupId, LogId, Offset, ProducerEpoch, ProducerId, TimestampMs};

use crate::enum_table::enum_table;

/// Most items in one page of a list. A shorter page is the last one.
pub const TRANSACTIONS_PER_ANSWER_MAX: usize = 1000;

enum_table! {
    /// A request about transactions. Add new variants at the end only, because their order is the encoding.
    #[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
    #[expect(missing_docs, reason = "the comments of the requests explain the fields")]
    pub enum TransactionRequest {
        /// Returns a page of the transactional ids of one coordinator, by name. Its leader answers. Without `with_idle`,
        /// the page has only ids whose transaction is open or ending.
        List { coordinator: GroupId, with_idle: bool, after: Option<String> } => "ListTransactions",
        /// Describes one transactional id. The leader of its coordinator answers.
        Describe { id: String } => "DescribeTransaction",
        /// Aborts the transaction with this [number](TransactionSummary::number) if it is open, and fences its producer. The
        /// leader of the coordinator answers when all partitions have the outcome. Fails if the transaction may have committed.
        Abort { id: String, number: u64 } => "AbortTransaction",
        /// Returns a page of the open transactions in the logs of one raft group, by log and first offset. Its leader answers.
        Open { group: GroupId, selection: OpenSelection, after: Option<(LogId, Offset)> } => "ListOpenRecords",
        /// Aborts the [copied](Owner::Copied) transaction of `producer` in one log. Its leader answers. A missing one is not
        /// an error.
        AbortCopied { log: LogId, producer: ProducerId } => "AbortCopiedTransaction",
        /// Returns the oldest open transaction of the logs that the answering node leads: one page, the oldest first.
        Held => "ListHeldPartitions",
    }

    /// Name of the request in errors and logs.
    pub const fn name(&self);
}

/// Which open transactions [`TransactionRequest::Open`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OpenSelection {
    /// The oldest one in each log of this generation.
    OldestOf(Generation),
    /// All that are [copied](Owner::Copied).
    Copied,
}

/// The answer to a [`TransactionRequest`]. Add new variants at the end only, because their order is the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum TransactionAnswer {
    /// To `List`.
    Listed(Vec<TransactionSummary>),
    /// To `Describe`. `None` if there is no such transactional id.
    Described(Option<Box<TransactionInfo>>),
    /// To `Open` and `Held`.
    Open(Vec<OpenRecords>),
}

enum_table! {
    /// Where the transaction of a transactional id is.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
    #[serde(rename_all = "snake_case")]
    pub enum TransactionStatus {
        /// The producer has begun none since it was initialized.
        Empty => "empty",
        /// It is not decided.
        Open => "open",
        /// It is committed, and some partitions may lack the outcome.
        Committing => "committing",
        /// It is aborted, and some partitions may lack the outcome.
        Aborting => "aborting",
        /// The last one was committed.
        Committed => "committed",
        /// The last one was aborted.
        Aborted => "aborted",
    }

    /// The name for people, and in JSON.
    pub const fn name(self);

    /// All states.
    pub const ALL: [Self; 6];
}

/// A transactional id in a list.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TransactionSummary {
    /// The transactional id.
    pub id: String,
    /// The current run of its producer.
    pub producer: ProducerEpoch,
    /// The raft group that decides its transactions.
    pub coordinator: GroupId,
    /// The timeout of its transactions.
    pub timeout_ms: u32,
    /// Where its transaction is.
    pub status: TransactionStatus,
    /// The number of the transaction that is open or ending. A later one has a higher number.
    pub number: Option<u64>,
    /// When that transaction was opened, by the clock of the coordinator's leader.
    pub opened: Option<TimestampMs>,
}

/// One transactional id, with the parts of its open or ending transaction that the client may see.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TransactionInfo {
    /// Its state.
    pub summary: TransactionSummary,
    /// The logs, in ascending order. Those of deleted channels are missing.
    pub logs: Vec<LogId>,
    /// The consumer groups, by name.
    pub consumer_groups: Vec<String>,
}

/// The records of an open transaction in one log. Readers of committed records stop before the oldest such records.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OpenRecords {
    /// The log.
    pub log: LogId,
    /// Offset of the first record. A trim may have removed it.
    pub first: Offset,
    /// The last stable offset of the log.
    pub last_stable_offset: Offset,
    /// The high watermark of the log.
    pub high_watermark: Offset,
    /// The producer of the records.
    pub producer: ProducerEpoch,
    /// Who ends the transaction.
    pub owner: Owner,
    /// Since when it is open, at the latest.
    pub since: TimestampMs,
}

/// Who ends an open transaction.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the owners explain the fields")]
pub enum Owner {
    /// The producer of a transactional id, or its timeout. `id` is `None` if the client may not see it, or if a recovery
    /// has lost it.
    Producer { id: Option<String>, timeout_ms: u32 },
    /// The restore that has copied it. It has no coordinator and no timeout.
    Copied,
}

impl OpenRecords {
    /// The transactional id, if it is known.
    #[must_use]
    pub fn id(&self) -> Option<&str> {
        match &self.owner {
            Owner::Producer { id, .. } => id.as_deref(),
            Owner::Copied => None,
        }
    }

    /// For how long it is open at the time `now`, in milliseconds.
    #[must_use]
    pub fn age_ms(&self, now: TimestampMs) -> u64 {
        u64::try_from(now.get().saturating_sub(self.since.get())).unwrap_or(0)
    }
}

impl TransactionRequest {
    /// Whether the request changes a transaction.
    #[must_use]
    pub const fn has_side_effects(&self) -> bool {
        matches!(self, Self::Abort { .. } | Self::AbortCopied { .. })
    }
}
