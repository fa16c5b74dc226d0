//! The native protocol: encodes and decodes frames on QUIC streams. Does no I/O.
//!
//! 1. The first stream of a connection begins with a [`Hello`]. The node answers with a
//!    [`Welcome`], or with a refusal that names the versions it speaks. The layout of these frames
//!    never changes, so any two releases can at least refuse each other.
//! 2. After that, each bidirectional stream is a pipeline: the client sends [`RequestFrame`]s, the
//!    node sends [`AnswerFrame`]s. A frame has a small header and a raw payload of record batches,
//!    byte for byte. The correlation id matches an answer to its request. Answers may arrive in any
//!    order.
//! 3. [`Frame::take`] splits frames off the received bytes. It checks lengths before it allocates
//!    anything, and returns the payload as a slice of the received bytes, without a copy.
//! 4. Headers are bincode, decoded with a memory limit. Extra bytes after a header are an error,
//!    and so is an unexpected payload.
//!
//! A broken header fails only its request: the correlation id is at a fixed place before it, so the
//! node can answer. A broken length fails the stream, because the start of the next frame is
//! unknown.
//!
//! Not here: streams, deadlines and flow control. The code that owns the sockets handles them.

mod access;
mod answer;
mod appends;
mod backup;
mod balance;
mod calls;
mod clients;
mod cluster;
mod codec;
mod consumers;
mod error;
mod events;
mod excerpts;
mod failure;
mod frame;
mod health;
mod hello;
mod keys;
mod login;
mod mirror_jobs;
mod mirror_plans;
mod mirrors;
mod outcome;
mod preview;
mod queues;
mod request;
mod search;
mod settings;
#[cfg(test)]
mod tests;
mod tokens;
mod transactions;
pub mod typed;
mod usage;

pub use access::{AccessRequest, ArchivedAccess};
pub use answer::{
    Answer, BadRange, ChannelInfo, ChannelState, CreatedChannel, CursorInfo, DamagedRange, DiskInfo,
    GroupInfo, LogInfo, MetadataInfo, NodeInfo, NodeStatus, PartitionInfo, PeerInfo, RecoveryProgress,
    RemovedInfo, ReplicaRole, SettingInfo, VerifiedPart,
};
pub use appends::{AppendRequest, AppendedPart, Condition, IdempotencyKey};
pub use backup::{ArchiveInfo, BackupProgress, BackupStep, BarrierStep, CopyKeysRequest, HOLD_MAX};
pub use balance::{
    BalanceAnswer, BalanceConcerns, BalancePlan, BalanceRequest, BalanceSettings, BalanceState, HotPartition,
    NodeLoad, PlannedMove, ReplicaProgress,
};
pub use calls::{Cluster, PendingAnswer, RequestError, RequestErrorKind, UnexpectedAnswer, as_cause};
pub use clients::{
    CLIENTS_LISTED_MAX, ChannelReaders, ClientConnection, ClientProtocol, ConnectionFilter, ConnectionList,
    NodeReaders, Reader, ReaderKind,
};
pub use cluster::{ClusterInfo, MemberGroup, MemberNode, NodeState, WantedReplica, WantedRole};
pub use codec::{AnswerFrame, ForwardedRequest, RequestFrame, encode_answer, encode_request};
pub use consumers::{
    Commit, ConsumerGroupInfo, ConsumerGroupSummary, ConsumerMemberInfo, ConsumerPartitionInfo,
    ConsumerRequest, DELETIONS_PER_REQUEST_MAX, OFFSETS_PER_REQUEST_MAX,
};
pub use error::ProtocolError;
pub use events::{
    AFFECTED_LISTED_MAX, EVENT_TEXT_BYTES_MAX, EVENTS_PER_ANSWER_MAX, Event, EventKind, EventPage,
    EventsRequest,
};
pub use excerpts::{BrowsedRecord, Excerpt};
pub use failure::{ErrorCode, ErrorReply, Retry};
pub use frame::{Frame, FrameLimits, LENGTHS_BYTES};
pub use health::{
    AffectedChannel, AffectedPartitions, ArchiveReport, CertificateReport, DamagedLog, DiskReport, Drill,
    Finding, FindingKind, GroupHealth, GroupState, Health, HealthRequest, Level, LimitScope, LimitUse,
    LinkReport, LossBudget, MissedBackup, NextStep, NodeHealth, NodeReport, Presence, ReplicaReport,
    StaleKeys, StalledTask, Transfer,
};
pub use hello::{Hello, HelloAnswer, HelloRefusal, ServerLimits, Welcome};
pub use keys::{
    DeletedChannel, KeyAnswer, KeyProblems, KeyRequest, KeyStatus, MasterKeyUse, PlainChannel, PlainRange,
};
pub use login::LoginProof;
pub use mirror_jobs::{
    JobOutcome, JobProgress, LogResult, MirrorCheck, MirrorJob, MirrorWork, TailDestination,
};
pub use mirror_plans::{
    ENCRYPTION_SETTING, PROTECTION_KEY, PlanOmission, PlanOutcome, PlanSubject, PlanVerdict,
    REVOKED_SETTING_PREFIX,
};
pub use mirrors::{
    CopyInfo, CopyState, FAILOVER_GAP, MIRROR_PATTERNS_MAX, MIRROR_PROBLEMS_MAX, MirrorAnswer, MirrorConcern,
    MirrorConcernKind, MirrorCreation, MirrorLag, MirrorPlan, MirrorProblem, MirrorRequest, MirrorSpec,
    MirrorState, MirrorStatus, MirroredChannelStatus, NodeCopies, PlannedTopic, PromotedLog, Promotion,
    PromotionKind, RestoredCopy, SyncInfo, TailInfo, matches_pattern,
};
pub use outcome::Outcome;
pub use preview::{ChangePreview, ChannelPreview, Losses, ProposedChange};
pub use queues::{
    AcknowledgeType, Acknowledgement, Acknowledgements, AcquiredRange, DEAD_LETTERS_PER_REQUEST_MAX,
    DeadLetterAction, DeadLetterInfo, FAILURE_MESSAGE_BYTES_MAX, FAILURE_OUTPUT_BYTES_MAX, FailureReport,
    LetterGaps, QUEUE_RECORDS_PER_REQUEST_MAX, QueueAnswer, QueueInfo, QueueRequest, QueueStart, QueueStep,
    Reservation, SettleResult, ShareGroupInfo, ShareGroupSummary, TakeRequest, TakeResult, TakenLog,
    WORKER_SETTINGS,
};
pub use request::{
    CHANNELS_PER_REQUEST_MAX, ChannelOptions, ChannelStart, CopyPurpose, FetchRequest, Isolation, NewChannel,
    OffsetSpec, Request,
};
pub use search::{
    DecodedPart, FOUND_RECORDS_MAX, FoundRecord, LogBounds, NextTime, RecordFilter, Remainder, Scan,
    ScanItem, ScanResult, Search, SearchAnswer, SearchGap, SearchPage, SearchPosition, SearchRequest,
    SearchStart, SearchTokenError, UnavailablePartitions,
};
pub use settings::{
    ClusterConfig, ConfigAnswer, ConfigRequest, NodeSettings, PassedTrial, RevertedSetting, SettingOfNodes,
    UnusableSection, UsedSetting, ValueSource,
};
pub use tokens::{Token, TokenError, TokenLogin};
pub use transactions::{
    OpenRecords, OpenSelection, Owner, TRANSACTIONS_PER_ANSWER_MAX, TransactionAnswer, TransactionInfo,
    TransactionRequest, TransactionStatus, TransactionSummary,
};
pub use typed::TypedRequest;
pub use usage::{
    ChannelUsage, CoordinatedGroups, GroupLag, GroupLagDetail, GroupLags, HeldStart, Holder, LogStarts,
    POSITIONS_PER_REQUEST_MAX, PartitionLag, QueueTotals, QueueUsage, ReadPosition, ReplicaSize,
    SAMPLE_SECONDS, Sample, StuckCause, StuckQueues, SubscriptionUsage, TREND_SECONDS, Traffic,
    UnreadRecords, UsageAnswer, UsageRequest,
};

/// The QUIC code with which a node closes a connection because it no longer accepts the client's certificate.
pub const CLOSE_CODE_CERTIFICATE: u32 = 5;
/// The code with which a node closes a connection whose password or token is wrong. The text beside it is the error.
pub const CLOSE_CODE_LOGIN: u32 = 7;

/// Oldest protocol version that this build speaks. Releases 0.1 and 0.2 speak only version 1.
pub const VERSION_LOWEST: u16 = 2;
/// Newest protocol version that this build speaks.
pub const VERSION_HIGHEST: u16 = 2;
