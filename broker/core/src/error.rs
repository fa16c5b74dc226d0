//! [`BrokerError`]: why a request was not carried out. The one error type of all front-ends.
//!
//! An error of a proposal ([`ProposeError`]) arrives here unchanged from the raft core. The other
//! variants come from the checks of the broker, from committed commands that the state machine has refused
//! ([`Refusal`]) and from reads ([`ReadError`]).
//!
//! [`BrokerError::reply`] turns an error into what a client program needs: a code, and whether and where to
//! retry.
//!
//! A message prints a log with `{log:#}`, which has no channel name. The front-end adds the names that its client
//! may see, with [`Context::with_channel_names`](crate::Context::with_channel_names).

use tidelog_consensus::core::ProposeError;
use tidelog_engine::encryption::KeyError;
use tidelog_engine::log::ReadError;
use tidelog_messages::access::{Operation, Principal, ResourceKind};
use tidelog_messages::protocol::{ErrorCode, ErrorReply, Retry, UnexpectedAnswer};
use tidelog_node::keys::KeysError;
use tidelog_state::keys::KeyRefusal;
use tidelog_state::mirrors::MirrorRefusal;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_state::transactions::TransactionRefusal;
use tidelog_wire::codes::{Coded, ErrorText};
use tidelog_wire::ids::{
    CertificateId, ClusterId, Generation, GroupId, LogId, NodeId, Offset, Partition, ProducerId, TimestampMs,
};
use tidelog_wire::keys::KeyId;

/// Pauses that clients are asked to make, in milliseconds.
const ELECTION_MS: u32 = 50;
const NOT_READY_MS: u32 = 50;
const DISK_FULL_MS: u32 = 1_000;
const KEYS_FULL_MS: u32 = 60_000;

/// Why a request was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the errors")]
pub enum BrokerError {
    /// A raft group did not carry out a command. Only [`ProposeError::MayHaveCommitted`] leaves open
    /// whether it still will.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("E2103 there is no channel `{name}`; nothing was done: create it, or list the existing channels")]
    UnknownChannel { name: String },
    #[error(
        "E2104 there is no {log:#}: {reason}; nothing was done: refresh the channel's metadata, then retry with its log ids"
    )]
    UnknownLog {
        log: LogId,
        /// What exists instead.
        reason: String,
    },
    #[error(
        "E2105 the request names generation {asked} of the channel, which has generation {current}; it may have been \
         deleted and created again; nothing was done: refresh the metadata, then continue with the current generation"
    )]
    GenerationMismatch { asked: Generation, current: Generation },
    #[error("E2106 {log:#}: offset {asked} is outside of {start}..={end}: use an offset in this range")]
    OffsetOutOfRange { log: LogId, asked: Offset, start: Offset, end: Offset },
    #[error(
        "E2107 the batch has {bytes} bytes, the limit is {max}; nothing was appended: send smaller batches, or raise \
         `max.message.bytes` of the channel (16 MiB at most)"
    )]
    BatchTooLarge { bytes: u64, max: u64 },
    #[error("E2108 the batch was damaged in transit: {reason}; nothing was appended: send it again")]
    CorruptBatch { reason: String },
    #[error("E2109 the batch is not valid: {reason}; nothing was appended: correct the client's encoder")]
    InvalidBatch { reason: String },
    #[error(
        "E2140 the channel is compacted by key, but records of the batch have no key: number {} first, counted from 0; \
         nothing was appended: give each record a key, or set `cleanup.policy` of the channel to `delete`",
        .records.first().copied().unwrap_or_default()
    )]
    KeyMissing {
        /// The numbers of these records within the batch, not necessarily all.
        records: Vec<u32>,
    },
    #[error(
        "E2141 a record has the time {time}, the leader has {now}, and `{setting}` allows a difference of {max_ms} ms; \
         nothing was appended: correct the times or the clock of the producer, or raise the setting"
    )]
    InvalidTimestamp { time: TimestampMs, now: TimestampMs, setting: &'static str, max_ms: u64 },
    #[error(
        "E2110 producer {producer}: sequence {found} does not follow its last batch; nothing was appended: an earlier batch \
         is missing, resend from there"
    )]
    OutOfOrderSequence { producer: ProducerId, found: i32 },
    #[error(
        "E2150 producer {producer}: the log has no batch of it before sequence {found}; nothing was appended: resend from \
         the oldest batch without an acknowledgement"
    )]
    UnknownProducer { producer: ProducerId, found: i32 },
    #[error(
        "E2760 {log:#}: an earlier batch of this producer had the same epoch and sequence numbers, but other records; \
         nothing was appended: send the records again with a new epoch or producer id"
    )]
    // The message omits the offset, because a producer that may not read could guess the stored records one by one.
    OtherRecords { log: LogId, offset: Offset },
    #[error(
        "E2761 {log:#}: the batch has the sequence numbers of a stored one, which the node could not compare with it; cause: \
         {cause}; its records may or may not be stored: send the same batch again"
    )]
    RetryUnverified { log: LogId, cause: String },
    #[error(
        "E2155 {log:#}: this principal has {active} active producers, its share in this log or its raft group; nothing \
         was appended: retry later, and use each producer for many records"
    )]
    TooManyProducers { log: LogId, active: u64 },
    #[error(
        "E2180 an earlier request of this principal to this channel had the same idempotency key, but other records; this \
         request appended nothing: use a new key for new records"
    )]
    KeyReused {
        /// The hash that the log has for the earlier request.
        content: u64,
    },
    #[error(
        "E2181 {log:#}: this principal has {kept} idempotency keys, its share in this raft group; nothing was appended: \
         retry when older keys have expired, and send more records in each request"
    )]
    TooManyKeys { log: LogId, kept: u64 },
    #[error(
        "E2182 the records for partitions [{open}] may or may not be stored, and any others are stored; cause: {cause}: {}",
        if *has_key { "repeat the request with the same idempotency key" } else {
            "a repetition can store records twice, because the request had no idempotency key"
        }
    )]
    PartlyAppended { open: String, cause: String, has_key: bool },
    #[error(
        "E2184 partition {partition} ends at offset {end}, but the append expects {expected}; nothing was appended: read the \
         partition up to its end, and decide again"
    )]
    Conflict { partition: Partition, expected: Offset, end: Offset },
    #[error("E2185 the condition of the append is not valid: {reason}; nothing was appended: {next}")]
    InvalidCondition { reason: String, next: &'static str },
    #[error(
        "E2111 producer {producer}: a newer producer has fenced epoch {found}; nothing was appended: stop this producer"
    )]
    ProducerFenced { producer: ProducerId, found: i16 },
    /// The state of a transaction does not allow the request. Each refusal has its own code.
    #[error(transparent)]
    Transaction(#[from] TransactionRefusal),
    /// The transaction that an operator wants to abort is not open.
    #[error(
        "E2420 transaction {number} of {id} is no longer open, and may have committed; nothing was done: see `tidelog \
         transaction describe`"
    )]
    NotAborted { id: String, number: u64 },
    /// The transaction that an operator wants to abort in one log is not a copied one.
    #[error(
        "E2421 {log:#}: the transaction of producer {producer} has a transactional id, and an abort in one log would \
         tear it; nothing was done: find the id with `tidelog channel describe`, and abort that"
    )]
    HasCoordinator { log: LogId, producer: ProducerId },
    #[error(
        "E2430 {log:#}: this worker does not hold the lock of offset {offset}; nothing was acknowledged, and the records may be \
         delivered again: renew locks in time, or raise `share.record.lock.duration.ms` of the share group"
    )]
    LockLost { log: LogId, offset: Offset },
    #[error(
        "E2431 share group `{group}` has no queues for channel `{channel}`, or no longer; nothing was done: start the worker again"
    )]
    NotSubscribed { group: String, channel: String },
    #[error(
        "E2432 the header `tidelog-deliver-at` needs a time in ms since 1970, but {reason}; nothing was appended: correct the \
         time, or raise `retention.ms` of the channel"
    )]
    InvalidDeliveryTime { reason: String },
    #[error(
        "E3402 a record has the delivery time {time} in the header `tidelog-deliver-at`, but its channel has \
         `delivery.delay.enable=false`, so workers would get it at once; nothing was appended: create a channel with \
         `--set delivery.delay.enable=true`, or remove the header"
    )]
    NoDelays { time: TimestampMs },
    #[error(
        "E2433 `{name}` is a consumer group, and a share group cannot have its name; nothing was done: choose another name, or \
         delete the consumer group"
    )]
    ConsumerGroupExists { name: String },
    #[error(
        "E2434 share group `{group}` has members, locked records or unwritten dead letters; nothing was changed: stop its workers, \
         and repeat the request once `tidelog group describe` shows none of these"
    )]
    QueuesInUse { group: String },
    #[error(
        "E2435 share group `{group}` has its most members, or the client has its share of their memory; the member was not \
         added: stop other members"
    )]
    TooManyMembers { group: String },
    #[error(
        "E2436 the reset of share group `{group}` is incomplete, so some queues may be reset and others not: keep its workers \
         stopped, remove the cause, and repeat the reset; cause: {cause}"
    )]
    PartlyReset { group: String, cause: String },
    /// Another node has not done its part of the request. The reply has its own code.
    #[error(transparent)]
    Forwarded(ErrorReply),
    /// A mirror does not allow the request, or could not carry it out. The reply has its own code.
    #[error(transparent)]
    Mirror(ErrorReply),
    /// Something that the request needs is not ready yet, or is busy.
    #[error("E2114 {what} is not ready yet; nothing was done: retry shortly")]
    NotReady { what: String },
    #[error(
        "E2115 {log:#}: offsets {start}..{end} are damaged on this node; nothing was read: read them from another replica, \
         and check this node's disk"
    )]
    DamagedRange {
        log: LogId,
        start: Offset,
        /// First offset after the range.
        end: Offset,
    },
    #[error(
        "E2122 {log:#}: the disk of this node cannot read offsets {start}..{end} now: {said}; nothing was read: read them \
         from another replica, and check this node's disk"
    )]
    UnreadableRange {
        log: LogId,
        start: Offset,
        /// First offset after it.
        end: Offset,
        /// File and error of the operating system.
        said: String,
    },
    #[error(
        "E2580 channel `{channel}` is a copy of mirror `{mirror}`; nothing was changed: use the source, or wait for `tidelog \
         mirror promote {mirror}`"
    )]
    Mirrored { channel: String, mirror: String },
    #[error(
        "E2581 channel `{channel}` is read-only; nothing was appended: write to the cluster that has taken it over. If there is \
         none, run `tidelog channel configure {channel} --writable`"
    )]
    ReadOnly { channel: String },
    #[error("E2116 channel `{name}` exists already; nothing was done: use it, or delete it first")]
    ChannelExists { name: String },
    #[error(
        "E2160 the name `{name}` is reserved for an internal topic of Kafka, which tidelog does not have; nothing was \
         created: choose another name, and read committed offsets with OffsetFetch or `tidelog group describe`"
    )]
    ReservedName { name: String },
    #[error("E2119 the request cannot be carried out: {reason}; nothing was done")]
    InvalidRequest { reason: String },
    #[error("E2123 node {node} cannot be removed: {reason}; nothing was changed")]
    Unsafe {
        node: NodeId,
        /// What the removal would cost.
        reason: String,
    },
    #[error(
        "E2134 consumer group `{name}` has members; nothing was changed: stop its consumers, then repeat the request; \
         a consumer that was killed counts until its session times out"
    )]
    ConsumersActive { name: String },
    #[error(
        "E2170 user `{name}` exists with another password; nothing was changed: to get the restored one, remove the user \
         and repeat the restore with `--undo-removals`"
    )]
    UserExists { name: String },
    #[error(
        "E2176 the request has waited {seconds} s for the quota of its user on node {node}; nothing was done: send it again, \
         or raise the rate that `tidelog quota list` shows"
    )]
    OverQuota { node: NodeId, seconds: u64 },
    #[error(
        "E2870 `__tidelog_audit` is the audit log, which no client may create, write, trim, grow or delete; nothing was done: \
         administrators can set its `retention.ms` to one day or more"
    )]
    AuditLogProtected,
    #[error(
        "E2871 {principal} has made too many changes on node {node}, expected at most 10 a second after the first 1,000; nothing \
         was changed: repeat the request in {after_ms} ms"
    )]
    TooManyChanges { principal: Principal, node: NodeId, after_ms: u32 },
    #[error(
        "E2872 {waiting} changes wait for the audit log, so it takes no more of this client; nothing was changed: repeat the \
         request later, and let an operator run `tidelog health`"
    )]
    AuditLogBehind { waiting: u64 },
    #[error(
        "E2171 the password of user `{name}` was set in cluster {found}, and those of the users here in cluster {expected}, so \
         a login would reveal that the user exists; nothing was changed: set a new password, or remove all users here and \
         repeat the restore"
    )]
    OtherSalt { name: String, found: ClusterId, expected: ClusterId },
    #[error(
        "E2190 the certificate {id} of this client is revoked; nothing was done: connect with a new one from `tidelog certs`"
    )]
    Revoked { id: CertificateId },
    #[error(
        "E2191 {id} is the certificate of node {node}, without which raft group {group} and {others} more have no majority; nothing \
         was changed: give the node a new certificate first, start the nodes that are down, or add --force"
    )]
    TakesMajority { id: CertificateId, node: NodeId, group: GroupId, others: usize },
    #[error(
        "E2192 {id} is the certificate of this client; nothing was changed: issue a new one and revoke this one with it, or \
         add --force"
    )]
    OwnCertificate { id: CertificateId },
    #[error(
        "E2193 {id} is {what}, so a revocation has no effect; nothing was changed: replace the authority with `tidelog certs \
         authority begin`"
    )]
    NotRevocable { id: CertificateId, what: &'static str },
    #[error(
        "E2270 {principal} has no permission to {} {resource}; nothing was done: an administrator can give it with `tidelog acl add`",
        operation.name()
    )]
    Denied {
        principal: Principal,
        operation: Operation,
        kind: ResourceKind,
        /// The same with its name, if the client may know it.
        resource: String,
    },
    #[error(
        "E2120 {log:#}: the read failed: {reason}; read from another replica, and check this node's disk"
    )]
    ReadFailed { log: LogId, reason: String },
    #[error(
        "E2601 {log:#}: the batch at offset {offset} is encrypted with key {key}, which this node does not have; nothing was \
         read: give the node the master key or the key file; if no copy is left, see `tidelog explain E2601`"
    )]
    UnknownKey { log: LogId, offset: Offset, key: KeyId },
    #[error(
        "E2602 {log:#}: the batch at offset {offset} has a correct checksum, but key {key} does not authenticate it; nothing \
         was read or changed: compare the replicas with `tidelog cluster compare`, and find out who can write to their files"
    )]
    WrongTag { log: LogId, offset: Offset, key: KeyId },
    /// The archive lacks the records. All replicas share it, so no other one has them. `reason` has its own code.
    #[error(transparent)]
    NotArchived { reason: ErrorText },
    #[error(
        "E2165 node {node} got {what}, but its answer did not arrive; the request may have taken effect: \
         look at the result before you repeat it"
    )]
    NoAnswer { node: NodeId, what: &'static str },
    #[error(
        "E2121 the outcome `{outcome}` does not belong to the request: this is a bug, report it with the node's log"
    )]
    Unexpected { outcome: String },
}

/// A [`BrokerError::NotReady`]. The arguments say what is not ready, as for `format!`.
macro_rules! not_ready {
    ($($what:tt)+) => { $crate::error::BrokerError::NotReady { what: format!($($what)+) } };
}

/// A [`BrokerError::InvalidRequest`]. The arguments give the reason, as for `format!`.
macro_rules! invalid_request {
    ($($reason:tt)+) => { $crate::error::BrokerError::InvalidRequest { reason: format!($($reason)+) } };
}

pub(crate) use {invalid_request, not_ready};

impl BrokerError {
    /// The error for programs: what is wrong, and whether and where to retry.
    #[must_use]
    pub fn reply(&self) -> ErrorReply {
        let (code, retry) = self.summary();
        ErrorReply::new(code, self, retry)
    }

    /// Keeps the claim that a channel or its generation does not exist only if the catalogue `is_current`, as
    /// `catch_up_catalogue` has reported before the lookup. An outdated catalogue may lack a channel that has records,
    /// so the client gets [`BrokerError::NotReady`] instead.
    #[must_use]
    pub fn unless_outdated(self, is_current: bool) -> Self {
        match self {
            Self::UnknownChannel { .. } | Self::GenerationMismatch { .. } if !is_current => {
                not_ready!("the list of channels")
            }
            error => error,
        }
    }

    fn summary(&self) -> (ErrorCode, Retry) {
        match self {
            Self::Propose(error) => of_proposal(*error),
            Self::UnknownChannel { .. } | Self::UnknownLog { .. } => {
                (ErrorCode::UnknownChannel, Retry::Never)
            }
            Self::GenerationMismatch { asked, current } => {
                (ErrorCode::GenerationMismatch { asked: *asked, current: *current }, Retry::Never)
            }
            Self::OffsetOutOfRange { asked, start, end, .. } => {
                (ErrorCode::OffsetOutOfRange { asked: *asked, start: *start, end: *end }, Retry::Never)
            }
            Self::BatchTooLarge { bytes, max } => {
                (ErrorCode::BatchTooLarge { bytes: *bytes, max: *max }, Retry::Never)
            }
            Self::CorruptBatch { .. } => (ErrorCode::CorruptBatch, Retry::Here { after_ms: 0 }),
            Self::InvalidBatch { .. }
            | Self::KeyMissing { .. }
            | Self::InvalidTimestamp { .. }
            | Self::InvalidDeliveryTime { .. }
            | Self::OtherRecords { .. }
            | Self::NoDelays { .. } => (ErrorCode::InvalidBatch, Retry::Never),
            Self::OutOfOrderSequence { .. } => (ErrorCode::OutOfOrderSequence, Retry::Never),
            Self::UnknownProducer { .. } => (ErrorCode::UnknownProducer, Retry::Never),
            Self::ProducerFenced { .. } => (ErrorCode::ProducerFenced, Retry::Never),
            Self::Transaction(TransactionRefusal::Ending | TransactionRefusal::Held) => {
                (ErrorCode::NotReady, Retry::Here { after_ms: NOT_READY_MS })
            }
            Self::Transaction(_) | Self::NotAborted { .. } | Self::HasCoordinator { .. } => {
                (ErrorCode::InvalidRequest, Retry::Never)
            }
            Self::KeyReused { .. } => (ErrorCode::KeyReused, Retry::Never),
            Self::Conflict { expected, end, .. } => {
                (ErrorCode::Conflict { expected: *expected, end: *end }, Retry::Never)
            }
            Self::InvalidCondition { .. } => (ErrorCode::InvalidRequest, Retry::Never),
            // Only an operator ends this state. The request itself is valid, so HTTP clients get 503 and keep their records.
            Self::Mirrored { .. } | Self::ReadOnly { .. } => (ErrorCode::NotReady, Retry::Never),
            Self::TooManyKeys { .. } => (ErrorCode::NotReady, Retry::Here { after_ms: KEYS_FULL_MS }),
            Self::LockLost { .. } => (ErrorCode::LockLost, Retry::Never),
            Self::NotSubscribed { .. } => (ErrorCode::NotSubscribed, Retry::Never),
            Self::ConsumerGroupExists { .. } | Self::QueuesInUse { .. } | Self::TooManyMembers { .. } => {
                (ErrorCode::InvalidRequest, Retry::Never)
            }
            // The leader that the reply names is not the one that the client needs.
            Self::NotReady { .. }
            | Self::TooManyProducers { .. }
            | Self::Forwarded(ErrorReply { retry: Retry::Leader | Retry::Here { .. }, .. }) => {
                (ErrorCode::NotReady, Retry::Here { after_ms: NOT_READY_MS })
            }
            Self::Forwarded(reply) | Self::Mirror(reply) => (reply.code.clone(), reply.retry),
            Self::DamagedRange { start, end, .. } | Self::UnreadableRange { start, end, .. } => {
                (ErrorCode::DamagedRange { start: *start, end: *end }, Retry::Never)
            }
            Self::ChannelExists { .. } => (ErrorCode::ChannelExists, Retry::Never),
            Self::OverQuota { .. } => (ErrorCode::Busy { retry_after_ms: 0 }, Retry::Here { after_ms: 0 }),
            Self::AuditLogProtected => (ErrorCode::Unauthorized, Retry::Never),
            Self::TooManyChanges { after_ms, .. } => {
                (ErrorCode::Busy { retry_after_ms: *after_ms }, Retry::Here { after_ms: *after_ms })
            }
            Self::AuditLogBehind { .. } => (ErrorCode::NotReady, Retry::Here { after_ms: 1_000 }),
            Self::UserExists { .. } | Self::OtherSalt { .. } => (ErrorCode::InvalidRequest, Retry::Never),
            Self::InvalidRequest { .. }
            | Self::ReservedName { .. }
            | Self::Unsafe { .. }
            | Self::ConsumersActive { .. } => (ErrorCode::InvalidRequest, Retry::Never),
            Self::TakesMajority { .. } | Self::OwnCertificate { .. } | Self::NotRevocable { .. } => {
                (ErrorCode::InvalidRequest, Retry::Never)
            }
            Self::Denied { .. } | Self::Revoked { .. } => (ErrorCode::Unauthorized, Retry::Never),
            // Never `DamagedRange`, which readers may skip.
            Self::UnknownKey { .. }
            | Self::WrongTag { .. }
            | Self::ReadFailed { .. }
            | Self::NotArchived { .. } => (ErrorCode::Internal, Retry::Never),
            Self::NoAnswer { .. }
            | Self::PartlyReset { .. }
            | Self::PartlyAppended { .. }
            | Self::RetryUnverified { .. } => (ErrorCode::TimedOutMayHaveCommitted, Retry::MayHaveCommitted),
            // Something was done, but not what was asked for.
            Self::Unexpected { .. } => (ErrorCode::Internal, Retry::MayHaveCommitted),
        }
    }

    pub(crate) fn unexpected(outcome: &Outcome) -> Self {
        Self::Unexpected { outcome: outcome.to_string() }
    }

    /// The error for another outcome than the expected one: its refusal, or else a bug.
    pub(crate) fn of_refusal(outcome: &Outcome) -> Self {
        if let Outcome::Refused(refusal) = outcome { refusal.into() } else { Self::unexpected(outcome) }
    }

    /// The error for an outcome that is not the expected one of a command for `log`.
    #[expect(clippy::wildcard_enum_match_arm, reason = "every other refusal keeps its own text")]
    pub(crate) fn of_outcome(log: LogId, outcome: &Outcome) -> Self {
        let Outcome::Refused(refusal) = outcome else { return Self::unexpected(outcome) };
        match refusal {
            Refusal::TooManyProducers { active, .. } => Self::TooManyProducers { log, active: *active },
            Refusal::KeyReused { content } => Self::KeyReused { content: *content },
            Refusal::Conflict { expected, end } => {
                Self::Conflict { partition: log.partition, expected: *expected, end: *end }
            }
            Refusal::TooManyKeys { kept } => Self::TooManyKeys { log, kept: *kept },
            Refusal::OtherPartitions { .. } => Self::UnknownLog { log, reason: refusal.to_string() },
            Refusal::LogUnknown { .. } | Refusal::OwnerMissing { .. } => {
                not_ready!("{log:#}")
            }
            Refusal::LogClosed { .. } => {
                Self::UnknownLog { log, reason: "its channel was deleted".to_owned() }
            }
            Refusal::InvalidBatch { reason } => Self::InvalidBatch { reason: reason.clone() },
            Refusal::OutOfOrderSequence { producer, found, .. } => {
                Self::OutOfOrderSequence { producer: *producer, found: *found }
            }
            Refusal::UnknownProducer { producer, found } => {
                Self::UnknownProducer { producer: *producer, found: *found }
            }
            Refusal::ProducerFenced { producer, found, .. } => {
                Self::ProducerFenced { producer: *producer, found: *found }
            }
            Refusal::OffsetOutOfRange { asked, start, end, .. } => {
                Self::OffsetOutOfRange { log, asked: *asked, start: *start, end: *end }
            }
            other => other.into(),
        }
    }

    /// The error for a read of `log` that failed.
    pub(crate) fn of_read(log: LogId, error: ReadError) -> Self {
        match error {
            ReadError::OutOfRange { asked, start, end, .. } => {
                Self::OffsetOutOfRange { log, asked, start, end }
            }
            ReadError::Damaged { range, .. } => {
                Self::DamagedRange { log, start: range.start, end: range.end }
            }
            ReadError::Unreadable { range, path, said, .. } => {
                let said = format!("{}: {said}", path.display());
                Self::UnreadableRange { log, start: range.start, end: range.end, said }
            }
            ReadError::Key { source: KeyError::UnknownKey { key }, offset, .. } => {
                Self::UnknownKey { log, offset, key }
            }
            ReadError::Key { source: KeyError::Forged { key }, offset, .. } => {
                Self::WrongTag { log, offset, key }
            }
            ReadError::Reopened { .. } => {
                not_ready!("{log:#}, which was just opened again,")
            }
            ReadError::InsideBatch { batch, .. } => {
                invalid_request!("the offset lies inside a batch: use {} or {}", batch.start, batch.end)
            }
            // The channel was deleted, or the replica has moved to another node. The catalogue tells
            // which when the client retries.
            ReadError::Removed { .. } => {
                not_ready!("{log:#}, which was just removed from this node,")
            }
            // The engine may add more kinds of errors. Each has its own text.
            error @ (ReadError::Io { .. } | _) => Self::ReadFailed { log, reason: error.to_string() },
        }
    }

    /// The refusal of a backup on a node without an archive.
    pub(crate) fn no_archive() -> Self {
        invalid_request!("this node has no archive: run `tidelog cluster config set archive.url=URL`")
    }
}

/// The error for a request that apply refused, if there is none of its own.
impl From<&Refusal> for BrokerError {
    fn from(refusal: &Refusal) -> Self {
        if let Refusal::ApplyVersionTooLow { group, .. } = refusal {
            return not_ready!("raft group {group}");
        }
        if let Refusal::LogMoved { group, .. } = *refusal {
            return ProposeError::NoLeader { group }.into();
        }
        if let Refusal::StaleKey { log } = refusal {
            return not_ready!("the new key of {log:#}");
        }
        if matches!(refusal, Refusal::Keys { reason: KeyRefusal::PlainPassword }) {
            return not_ready!("the key for passwords");
        }

        if let Refusal::Mirror { reason } = refusal {
            return MirrorRefusal::clone(reason).into();
        }
        if let Refusal::Transaction { reason: refusal } = refusal {
            return Self::Transaction(*refusal);
        }
        Self::InvalidRequest { reason: refusal.to_string() }
    }
}

impl From<KeysError> for BrokerError {
    fn from(error: KeysError) -> Self {
        let (code, retry) = match &error {
            KeysError::NotReady { generation } => {
                return not_ready!("the key of channel generation {generation}");
            }
            KeysError::Propose(error) => return (*error).into(),
            // An operator must learn at once which node is missing.
            KeysError::NoAnswer { .. } | KeysError::Unfinished { .. } => (ErrorCode::NotReady, Retry::Never),
            KeysError::Key(_)
            | KeysError::Refused(Refusal::Keys { .. })
            | KeysError::NoMasterKey
            | KeysError::NodeLacksKey { .. }
            | KeysError::NodeNeedsKey { .. } => (ErrorCode::InvalidRequest, Retry::Never),
            KeysError::Refused(refusal) => return refusal.into(),
        };
        Self::Forwarded(ErrorReply::new(code, &error, retry))
    }
}

impl From<MirrorRefusal> for BrokerError {
    fn from(refusal: MirrorRefusal) -> Self {
        let (code, retry) = match refusal {
            MirrorRefusal::Stale { .. } => (ErrorCode::NotReady, Retry::Here { after_ms: NOT_READY_MS }),
            _ => (ErrorCode::InvalidRequest, Retry::Never),
        };
        Self::Mirror(ErrorReply::new(code, &refusal, retry))
    }
}

/// The error omits the answer, because that may have records.
impl From<UnexpectedAnswer> for BrokerError {
    fn from(_: UnexpectedAnswer) -> Self {
        Self::Unexpected { outcome: "an answer of another kind".to_owned() }
    }
}

impl From<BrokerError> for ErrorReply {
    fn from(error: BrokerError) -> Self {
        error.reply()
    }
}

/// What clients learn from an error of a proposal.
const fn of_proposal(error: ProposeError) -> (ErrorCode, Retry) {
    match error {
        ProposeError::NotLeader { leader, .. } => {
            (ErrorCode::NotLeader { leader: Some(leader) }, Retry::Leader)
        }
        ProposeError::NoLeader { .. } | ProposeError::Superseded { .. } => {
            (ErrorCode::NoQuorum, Retry::Here { after_ms: ELECTION_MS })
        }
        ProposeError::Busy { retry_after_ms, .. } => {
            (ErrorCode::Busy { retry_after_ms }, Retry::Here { after_ms: retry_after_ms })
        }
        ProposeError::NotReady { .. } | ProposeError::Members { .. } => {
            (ErrorCode::NotReady, Retry::Here { after_ms: NOT_READY_MS })
        }
        ProposeError::TooLarge { .. } => (ErrorCode::InvalidRequest, Retry::Never),
        ProposeError::DiskFull { .. } => (ErrorCode::DiskFull, Retry::Here { after_ms: DISK_FULL_MS }),
        ProposeError::Stopping => (ErrorCode::ShuttingDown, Retry::Leader),
        ProposeError::MayHaveCommitted { .. } => {
            (ErrorCode::TimedOutMayHaveCommitted, Retry::MayHaveCommitted)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::path::PathBuf;

    use tidelog_wire::ids::Partition;

    use super::*;

    const GROUP: GroupId = GroupId(1);
    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    /// Only an unknown outcome is reported as unknown: a client may repeat everything else without
    /// a duplicate.
    #[test]
    fn an_error_of_a_proposal_reaches_the_client_without_a_guess() {
        let group = GROUP;
        let leader = NodeId(4);
        let here = |after_ms| Retry::Here { after_ms };
        let cases = [
            (
                ProposeError::NotLeader { group, leader },
                (ErrorCode::NotLeader { leader: Some(leader) }, Retry::Leader),
            ),
            (ProposeError::NoLeader { group }, (ErrorCode::NoQuorum, here(50))),
            (ProposeError::Superseded { group }, (ErrorCode::NoQuorum, here(50))),
            (
                ProposeError::Busy { group, retry_after_ms: 70 },
                (ErrorCode::Busy { retry_after_ms: 70 }, here(70)),
            ),
            (ProposeError::NotReady { group }, (ErrorCode::NotReady, here(50))),
            (ProposeError::TooLarge { group }, (ErrorCode::InvalidRequest, Retry::Never)),
            (ProposeError::DiskFull { group }, (ErrorCode::DiskFull, here(1_000))),
            (ProposeError::Stopping, (ErrorCode::ShuttingDown, Retry::Leader)),
            (
                ProposeError::MayHaveCommitted { group },
                (ErrorCode::TimedOutMayHaveCommitted, Retry::MayHaveCommitted),
            ),
        ];

        for (error, expected) in cases {
            let error = BrokerError::from(error);
            assert_eq!(error.summary(), expected, "{error}");
            assert!(error.to_string().starts_with("E21"), "{error}");
        }
    }

    /// Story: a range that the disk refused, and a log that was opened again, were both "reading
    /// failed" to a client. It asked no other replica for the first, and gave up over the second,
    /// which passes without help.
    #[test]
    fn each_reason_why_a_read_fails_stays_itself() {
        let log = LOG;
        let range = Offset(3)..Offset(7);
        let path = PathBuf::from("/data/logs/1/0/0.seg");
        let damaged = ErrorCode::DamagedRange { start: Offset(3), end: Offset(7) };
        let said = "input/output error".to_owned();
        let cases = [
            (
                ReadError::Unreadable { log, range: range.clone(), path: path.clone(), said },
                "E2122",
                (damaged.clone(), Retry::Never),
            ),
            (ReadError::Damaged { log, range }, "E2115", (damaged, Retry::Never)),
            (ReadError::Reopened { log }, "E2114", (ErrorCode::NotReady, Retry::Here { after_ms: 50 })),
            (ReadError::Removed { log }, "E2114", (ErrorCode::NotReady, Retry::Here { after_ms: 50 })),
            (
                ReadError::Io { path, action: "open", source: ErrorKind::PermissionDenied.into() },
                "E2120",
                (ErrorCode::Internal, Retry::Never),
            ),
        ];

        for (error, code, expected) in cases {
            let error = BrokerError::of_read(LOG, error);
            assert_eq!(error.summary(), expected, "{error}");
            assert!(error.to_string().starts_with(code), "{error}");
        }
    }
}
