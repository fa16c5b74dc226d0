//! The reasons why a command of a transaction changed nothing. Each message tells the client what to do next.

use tidelog_wire::codes::Coded;
use tidelog_wire::encode_enum;

use super::command::TRANSACTION_LOGS_MAX;
use crate::outcome::{Outcome, Refusal};

encode_enum! {
    /// Why a request of a transaction changed nothing.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Coded)]
    #[expect(missing_docs, reason = "the messages explain the refusals")]
    pub enum TransactionRefusal {
        #[error(
            "E2401 the transactional id does not have this producer id, or has expired; nothing was done: initialize the \
             producer again"
        )]
        1 = UnknownProducer,
        #[error(
            "E2402 a timeout, an operator, a lost partition or a newer producer with the same transactional id has fenced this \
             epoch; nothing was done: initialize the producer again, unless a newer one runs"
        )]
        2 = Fenced,
        #[error(
            "E2403 no open transaction includes this partition or consumer group; nothing was done: abort, and add it to the \
             next transaction before you write"
        )]
        3 = NotJoined,
        #[error(
            "E2404 no transaction is open, and the last one did not end in this way; nothing was done: abort, then begin a new \
             transaction"
        )]
        4 = OtherEnd,
        #[error("E2405 the last transaction is still ending; nothing was done: retry shortly")]
        5 = Ending,
        #[error(
            "E2406 transaction {open} is open, but this connection has not seen it begin; nothing was done: repeat the request \
             on the same connection"
        )]
        6 = OtherOpen { open: u64 },
        #[error("E2407 the transactional id needs a new producer id; nothing was done: retry")]
        7 = NeedsProducerId,
        #[error("E2408 a backup holds commits back for a moment; nothing was done: retry shortly")]
        8 = Held,
        #[error("E2409 the transaction may have ended meanwhile; nothing was done: retry")]
        9 = Finished,
        #[error(
            "E2410 too many transactions are open in this partition or raft group; nothing was done: retry, and look for \
             abandoned ones with `tidelog transaction list`"
        )]
        10 = Full,
        #[error(
            "E2411 a transaction has at most {TRANSACTION_LOGS_MAX} partitions and consumer groups; nothing was done: abort, \
             and use smaller transactions"
        )]
        11 = TooLarge,
        #[error(
            "E2412 the producer has an open transaction in this partition, but the batch is not a part of it; nothing was \
             appended: end the transaction first"
        )]
        12 = InsideTransaction,
        #[error(
            "E2413 the batch may belong to an aborted transaction; nothing was appended: send it again on the same connection"
        )]
        13 = FollowsAbort,
        #[error(
            "E2414 the transaction timeout must be 1 to {max_ms} ms; nothing was done: lower `transaction.timeout.ms` of the \
             producer, or raise `kafka.transaction_timeout_max` of the nodes"
        )]
        14 = Timeout { max_ms: u32 },
        #[error(
            "E2415 the hold of this backup has timed out, so transactions may have committed meanwhile: repeat the backup"
        )]
        15 = NotHeld,
        #[error(
            "E2416 only a log that has nothing but copies takes the batches of a copied transaction; nothing was appended: \
             restore into a new channel"
        )]
        16 = NotCopied,
        #[error(
            "E2425 the raft group has no space for a further transactional id of this principal, because the others are in use; \
             nothing was done: retry, and look for applications with ever new ids with `tidelog transaction list --all`"
        )]
        17 = TooManyIds,
    }
}

impl From<TransactionRefusal> for Refusal {
    fn from(reason: TransactionRefusal) -> Self {
        Self::Transaction { reason }
    }
}

impl From<TransactionRefusal> for Outcome {
    fn from(reason: TransactionRefusal) -> Self {
        Self::Refused(reason.into())
    }
}
