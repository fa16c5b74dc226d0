#![doc = include_str!("../README.md")]

mod admin;
mod appender;
mod client;
mod clock;
mod cluster;
mod consumer;
mod dial;
mod error;
mod link;
mod login;
mod options;
mod positions;
mod producer;
mod profile;
mod requests;
mod search;
mod stream;
#[cfg(test)]
mod tests;
mod url;
mod worker;

pub use admin::{Admin, Balance, DEAD_LETTER_CHANNEL, RevokedCertificates, channel_portions};
pub use appender::{AppendedRange, Appender};
pub use bytes::Bytes;
pub use client::Client;
pub use consumer::{Consumer, PollResult, Start};
pub use error::{ClientError, Outcome};
pub use login::Login;
pub use options::{ClientOptions, ConsumerOptions, ProducerOptions, StreamOptions, WorkerOptions};
pub use producer::{Delivery, NewRecord, PartitionSummary, Producer, ProducerSummary, RecordMetadata};
pub use profile::{Profile, ProfileNode};
pub use stream::{ChannelRecord, ChannelStream};
pub use tidelog_messages::access::{Acl, UserKeys};
pub use tidelog_messages::protocol::{
    AcknowledgeType, DeadLetterAction, DeadLetterInfo, FailureReport, QueueInfo, SettleResult,
    ShareGroupInfo, ShareGroupSummary,
};
pub use tidelog_messages::protocol::{
    ArchiveInfo, BackupProgress, BackupStep, BadRange, ChannelInfo, ChannelOptions, ChannelStart,
    ChannelState, ClusterInfo, ConsumerGroupInfo, ConsumerGroupSummary, ConsumerMemberInfo,
    ConsumerPartitionInfo, CreatedChannel, CursorInfo, ErrorCode, ErrorReply, MemberGroup, MemberNode,
    MetadataInfo, NewChannel, NodeInfo, NodeState, NodeStatus, PartitionInfo, Retry, SettingInfo,
    VerifiedPart, WantedReplica, WantedRole,
};
pub use tidelog_messages::protocol::{
    BalancePlan, BalanceRequest, BalanceSettings, BalanceState, NodeLoad, PlannedMove, ReplicaProgress,
};
pub use tidelog_messages::protocol::{ChangePreview, ChannelPreview, Losses, ProposedChange};
pub use tidelog_messages::protocol::{
    ChannelReaders, ClientConnection, ClientProtocol, ConnectionFilter, ConnectionList, Reader, ReaderKind,
};
pub use tidelog_messages::protocol::{
    ChannelUsage, Event, EventKind, EventPage, EventsRequest, Finding, GroupLag, GroupLagDetail, GroupLags,
    Health, HeldStart, Holder, Level, LogStarts, OpenRecords, Owner, PartitionLag, TransactionInfo,
    TransactionStatus, TransactionSummary,
};
pub use tidelog_messages::protocol::{
    ClusterConfig, RevertedSetting, SettingOfNodes, UnusableSection, UsedSetting, ValueSource,
};
pub use tidelog_messages::protocol::{
    Commit, MirrorCreation, MirrorPlan, MirrorProblem, MirrorRequest, MirrorSpec, MirrorStatus, OffsetSpec,
    ProtocolError, QueueUsage, TokenError, TokenLogin, UnexpectedAnswer,
};
pub use tidelog_messages::protocol::{
    DecodedPart, FoundRecord, RecordFilter, Search, SearchPage, SearchStart,
};
pub use tidelog_messages::quotas::{Entity, QuotaChange, Rates};
/// All types of the native protocol, also those that occur only inside of others.
pub use tidelog_messages::{access, protocol, quotas};
pub use tidelog_tls::{Credentials, TlsError};
pub use tidelog_wire::batch::{BatchError, Codec};
pub use tidelog_wire::certificates::{CertificateStatus, Revocation};
pub use tidelog_wire::codes::{Code, Coded, ErrorText};
pub use tidelog_wire::ids::{
    CertificateId, Chain, ChannelUuid, ClusterId, Generation, GroupId, Incarnation, LogId, NodeId, Offset,
    Partition, ProducerId, TimestampMs,
};
pub use tidelog_wire::records::{BuildError, DELIVER_AT, Record, RecordHeader, RecordsError};
/// All ids and the descriptions of certificates, also those that occur only inside of other types.
pub use tidelog_wire::{certificates, ids};
pub use worker::{Job, Worker};
