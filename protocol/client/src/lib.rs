//! Rust client for tidelog: produces and consumes records over QUIC with mutual TLS.
//!
//! ```no_run
//! # async fn example() -> Result<(), tidelog_client::ClientError> {
//! use tidelog_client::{Client, ClientOptions, ConsumerOptions, NewRecord, ProducerOptions, Profile, Start};
//!
//! let profile = Profile::load("cluster/client.toml".as_ref())?;
//! let client = Client::new(profile, ClientOptions::default())?;
//! let producer = client.producer("flights", ProducerOptions::default()).await?;
//! let delivery = producer.send(NewRecord::value("AA11,JFK,LAX")).await?;
//! println!("durable at offset {}", delivery.delivered().await?.offset);
//!
//! let mut consumer = client.consumer("flights", 0, Start::Earliest, ConsumerOptions::default()).await?;
//! for record in consumer.poll().await?.records {
//!     println!("{}: {:?}", record.offset, record.value);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! 1. [`Profile`] describes a cluster: the addresses of its nodes, its certificate authority, and
//!    the client's certificate.
//! 2. [`Client`] connects to any node that answers and learns the other nodes and the leaders from
//!    it. It refreshes this knowledge after errors. If a node does not answer a request and sends
//!    no packet for 150 ms, the client treats it as dead and asks the others.
//! 3. [`Producer`] sends batches to the leaders, several in flight and in order. It retries
//!    unanswered batches until their deadline. A retry never creates a duplicate, because nodes
//!    recognise it by producer id and sequence number.
//! 4. [`Consumer`] reads one partition. It checks the checksum of every batch, and that no offset
//!    is missing. By default it returns no records of open or aborted transactions.
//! 5. [`Worker`] treats a channel as a work queue. It locks single records, and acknowledges each.
//!
//! Every wait has a deadline and every queue has a limit. [`ClientError::outcome`] says whether a
//! failed request took effect.
//!
//! The client uses the clock of tokio, and the wall clock only for timestamps and delays of records (see
//! `clock`). It uses no random numbers: pauses between retries are fixed, and a busy node chooses
//! the pause itself.
//!
//! Not here: members of consumer groups. They are Kafka clients. This client only shows and changes
//! their groups ([`Client::consumer_groups`]). A cursor ([`Client::set_cursor`]) stores the position of
//! one reader.

mod admin;
mod balance;
mod certificates;
mod client;
mod clock;
mod cluster;
mod consumer;
mod dial;
mod error;
mod link;
mod mirrors;
mod monitoring;
mod options;
mod producer;
mod profile;
mod queues;
mod quotas;
mod requests;
mod search;
#[cfg(test)]
mod tests;
mod tokens;
mod transactions;
mod worker;

pub use admin::{Appended, Balance, channel_portions};
pub use certificates::RevokedCertificates;
pub use client::Client;
pub use consumer::{Consumer, Fetched, Start};
pub use error::{ClientError, Outcome};
pub use options::{ClientOptions, ConsumerOptions, ProducerOptions, WorkerOptions};
pub use producer::{Delivered, Delivery, NewRecord, PartitionSummary, Producer, ProducerSummary};
pub use profile::{Profile, ProfileNode};
pub use queues::DEAD_LETTER_CHANNEL;
pub use tidelog_messages::protocol::{
    AcknowledgeType, DeadLetterAction, DeadLetterInfo, FailureReport, QueueInfo, Settled, ShareGroupInfo,
    ShareGroupSummary,
};
pub use tidelog_messages::protocol::{
    ArchiveInfo, BackupProgress, BackupStep, BadRange, ChannelInfo, ChannelOptions, ChannelStart,
    ChannelState, ClusterInfo, ConsumerGroupInfo, ConsumerGroupSummary, ConsumerMemberInfo,
    ConsumerPartitionInfo, CreatedChannel, CursorInfo, ErrorCode, ErrorReply, MemberGroup, MemberNode,
    MetadataInfo, NewChannel, NodeInfo, NodeState, NodeStatus, PartitionInfo, Retry, SettingInfo,
    VerifiedPart, Want, WantedReplica,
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
pub use tidelog_messages::protocol::{Decoded, FoundRecord, RecordFilter, Search, SearchPage, SearchStart};
pub use tidelog_wire::batch::Codec;
pub use tidelog_wire::codes::{Code, Coded, ErrorText};
pub use tidelog_wire::records::{DELIVER_AT, Record, RecordHeader};
pub use worker::{Job, Worker};
