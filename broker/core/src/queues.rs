//! Work queues: workers lock single records, and acknowledge each. `docs/applications/queues.md` has the design and the guarantees.
//!
//! ```text
//! WorkQueues --> takes --> leader of one queue --> pending state    one round of decisions, in memory
//!  (requests)                 |        '--> letters                 dead letters, as an idempotent producer
//!                             '--> raft group of the log           one entry for each round
//! ```
//!
//! 1. A *share group* subscribes to channel names. It has one *queue* for each of their logs, stored with that log.
//! 2. The log's leader runs one task for each queue in use. The task takes all requests that wait, decides them on its
//!    copy of the queue, and proposes the difference as one entry.
//! 3. It answers only after that entry is applied. Apply refuses an entry that was decided for another state. So an
//!    acknowledgement is durable when it is confirmed, and a deposed leader delivers nothing.
//!
//! Only timers, sessions, reservations, members and caches are in memory.
//!
//! | file | contents |
//! |---|---|
//! | `requests` | the entry for clients: permissions, and where a queue is |
//! | `takes`, `workers` | a request for records from many logs; who holds their locks |
//! | `gateway` | takes and acknowledgements through any node, for clients without a session |
//! | `workers::reservations` | how the nodes keep a last attempt alone at a client of several of them |
//! | `groups`, `members`, `settings` | share groups: what operators change; Kafka's heartbeats; their settings |
//! | `subscriptions` | how queues are opened, and how a coordinator reaches their leaders |
//! | `states` | what operators see of a queue |
//! | `losses` | the jobs and delayed records that stricter limits would remove |
//! | `leader`, `jobs`, `table` | the task of one queue; what it gets; the tasks of a node |
//! | `leader::skipped` | which of the records that a filter has skipped `retention.finished` may remove |
//! | `pending_state`, `delays`, `keys` | its decisions, without I/O: locks and failures; delayed records; order per key |
//! | `pages`, `ahead`, `packing` | how it reads records; how it reads delayed ones early; how it packs them for a worker |
//! | `space` | how much a queue may store beside those of other tenants |
//! | `letters` | dead letters |
//! | `timers` | starts the tasks that no client needs, and deletes the queues of deleted groups |
//!
//! Not here: the replicated state (`tidelog_state::queues`), and Kafka's share sessions (`tidelog-kafka`).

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
pub(crate) use losses::Cut;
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
    shared: &'a Arc<Shared>,
}

/// What all callers share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) channels: Arc<channels::Shared>,
    pub(crate) records: Arc<records::Shared>,
    pub(crate) groups: Arc<crate::groups::Shared>,
    /// The context of the node itself, for tasks and timers.
    pub(crate) own: Arc<Context>,
    /// Takes requests to the leaders of other logs, with the permissions of the node itself.
    pub(crate) cluster: Arc<dyn Cluster<Error = ErrorReply>>,
    pub(crate) table: QueueTable,
    pub(crate) members: Members,
}

impl Shared {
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
