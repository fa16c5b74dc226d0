//! A consumer group gives each partition to one consumer, so one slow job blocks all jobs behind it. In a
//! work queue, any number of workers lock single records, and acknowledge each record. Kafka calls this share
//! groups ([KIP-932]). `docs/applications/queues.md` has the design and the guarantees.
//!
//! ```text
//! WorkQueues --> takes --> leader of one queue --> pending state    one round of decisions, in memory
//!  (requests)                 |        '--> letters                 dead letters, as an idempotent producer
//!                             '--> raft group of the log           one entry for each round
//! ```
//!
//! 1. A *share group* subscribes to channel names. It has one *queue* for each log of these channels, which
//!    is stored with that log.
//! 2. The log's leader runs one task for each queue in use. In each *round*, the task takes all waiting
//!    requests, decides them on its copy of the queue, and proposes the difference as one raft entry.
//! 3. The task answers only after that entry is applied. The replicas refuse an entry that was decided for
//!    another state of the queue. So a confirmed acknowledgement is durable, and a deposed leader delivers
//!    nothing.
//!
//! The state of each queue and the settings of each share group are replicated. Timers, caches, the sessions
//! of Kafka clients, the list of members, and the agreements in `workers::reservations` exist only in memory.
//!
//! A *take* is a request that locks records. A *dead letter* is the notice of a record that the queue has
//! given up, such as after too many failures.
//!
//! | file | contents |
//! |---|---|
//! | `requests` | checks permissions, and finds the queue of a request |
//! | `takes`, `workers` | a request for records from many logs; who holds their locks |
//! | `gateway` | takes and acknowledgements through any node, for clients without a session |
//! | `workers::reservations` | how the nodes agree that a client with sessions on several nodes gets the last attempt of a record alone |
//! | `groups`, `members`, `settings` | the requests of operators about share groups; the heartbeats of Kafka clients; the settings of a share group |
//! | `subscriptions` | opens a queue in each log of a channel, through the leaders of these logs |
//! | `states` | what operators see of a queue |
//! | `losses` | counts the unfinished records that stricter retention limits would remove |
//! | `leader`, `jobs`, `table` | the task of one queue; the messages to that task; all tasks of a node |
//! | `leader::background` | the long reads and the dead letters of that task, which run beside its rounds |
//! | `leader::skipped` | checks whether retention may remove the records that the filter of a share group has skipped |
//! | `pending_state`, `delays`, `keys` | the decisions of the task, without I/O: locks and failures; delayed records; order per key |
//! | `pending_state::deliveries` | which record a worker gets next |
//! | `pages`, `ahead`, `packing` | how the task reads records, reads delayed records early, and packs records for a worker |
//! | `space` | how much a queue may store beside the queues of other principals |
//! | `letters` | dead letters |
//! | `timers` | starts the tasks that have work without a client, and deletes the queues of deleted share groups |
//!
//! Not here: the replicated state (`tidelog_state::queues`), and Kafka's share sessions (`tidelog-kafka`).
//!
//! [KIP-932]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-932%3A+Queues+for+Kafka

mod ahead;
mod delays;
mod gateway;
mod groups;
mod jobs;
mod keys;
mod leader;
mod letters;
mod losses;
pub(crate) mod members;
mod packing;
mod pages;
mod pending_state;
mod requests;
mod settings;
mod space;
mod states;
mod subscriptions;
pub(crate) mod table;
mod takes;
pub(crate) mod timers;
mod workers;

use std::sync::Arc;

use tidelog_messages::protocol::{Cluster, ErrorReply, TypedRequest};
use tidelog_node::runtime::{NodeHandle, Pace};
use tidelog_state::queues::QueueKey;
use tidelog_wire::ids::GroupId;

use crate::channels::{self, Channels};
use crate::context::Context;
use crate::error::BrokerError;
use crate::groups::ConsumerGroups;
use crate::records::{self, Records};
pub use gateway::{LockedJob, QueueGateway};
pub(crate) use losses::LogCut;
use members::Members;
pub use packing::AcquiredRecords;
pub use requests::PendingAcknowledgements;
pub(crate) use settings::DEAD_LETTERS;
pub(crate) use states::QueueState;
use table::QueueTable;
pub use takes::{TakeLimits, TakenRecords};
pub use workers::Worker;

/// The work queues and share groups, for one client.
#[derive(Clone, Copy, Debug)]
pub struct WorkQueues<'a> {
    context: &'a Arc<Context>,
    shared: &'a Arc<WorkQueuesState>,
}

/// The state of work queues on this node, which all callers share.
#[derive(Debug)]
pub(crate) struct WorkQueuesState {
    pub(crate) channels: Arc<channels::ChannelsState>,
    pub(crate) records: Arc<records::RecordsState>,
    pub(crate) groups: Arc<crate::groups::ConsumerGroupsState>,
    /// The context of the node itself, for tasks and timers.
    pub(crate) own: Arc<Context>,
    /// Takes requests to the leaders of other logs, with the permissions of the node itself.
    pub(crate) cluster: Arc<dyn Cluster<Error = ErrorReply>>,
    pub(crate) table: QueueTable,
    pub(crate) members: Members,
}

impl WorkQueuesState {
    /// Starts the timers.
    pub(crate) fn attach(self: &Arc<Self>, handle: &NodeHandle) {
        let effects = self.own.effects();
        let timers = timers::run(Arc::downgrade(self), effects.clone());
        effects.executor.spawn(handle.watchdog().watch("queue timers", Pace::Regular, timers));
    }

    pub(crate) const fn serve<'a>(self: &'a Arc<Self>, context: &'a Arc<Context>) -> WorkQueues<'a> {
        WorkQueues { context, shared: self }
    }

    /// For the node itself, which may do everything.
    fn own(self: &Arc<Self>) -> WorkQueues<'_> {
        self.serve(&self.own)
    }

    /// Sends a request of the node itself to the leader that must answer it.
    async fn ask<T>(&self, request: TypedRequest<T>) -> Result<T, BrokerError> {
        let answer = request.call(|request, payload| self.cluster.call(request, payload)).await;
        answer.map_err(BrokerError::Forwarded)
    }
}

impl<'a> WorkQueues<'a> {
    fn channels(self) -> Channels<'a> {
        self.shared.channels.serve(self.context)
    }

    fn records(self) -> Records<'a> {
        self.shared.records.serve(self.context)
    }

    fn consumer_groups(self) -> ConsumerGroups<'a> {
        self.shared.groups.serve(self.context)
    }

    /// The turns for searches of delayed records.
    #[cfg(test)]
    pub(crate) fn searches(self) -> &'a tokio::sync::Semaphore {
        &self.shared.table.searches
    }
}

/// A queue, and the raft group that stores it.
#[derive(Clone, Copy, Debug)]
struct QueueLocation {
    key: QueueKey,
    group: GroupId,
}
