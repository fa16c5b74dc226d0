//! Consumer groups: members share the partitions of topics, and commit how far they have read.
//!
//! ```text
//! ConsumerGroups --> Coordinator --> Shard --> Group        members and their sessions, in memory
//!   (requests)            |
//!                         '--> coordinator group            offsets, members and assignments, replicated
//! ```
//!
//! 1. The catalogue names one raft group for each consumer group: its *coordinator group*. The leader of
//!    that raft group coordinates the members.
//! 2. A rebalance replicates its result, and a heartbeat that changes nothing replicates nothing. A member gets
//!    an answer only when everything in it is durable. So the next leader continues with the same members
//!    and assignments, and a failover causes no rebalance.
//! 3. A commit is one raft entry, however many partitions it has. A commit that changes nothing costs no
//!    entry: most clients repeat one every 5 s. Each commit first confirms the catalogue with one read of the meta group.
//!
//! Offsets belong to a generation of the topic. If the topic is created again, a commit for the
//! earlier generation reads as the first offset of the new log, so the group skips no record.
//!
//! Both group protocols are Kafka's, so requests, answers and error codes are those of
//! [`tidelog_messages::kafka`]. The differences between their versions belong to the front-end.
//!
//! | file | contents |
//! |---|---|
//! | `requests` | the entry for clients: permissions, and where a group is |
//! | `members`, `heartbeats`, `offsets`, `administration`, `tools` | the requests |
//! | `copies` | the offsets that a mirror copies |
//! | `coordinator` | time, raft, requests that wait, and the share of each principal |
//! | `shard` | the groups of one raft group, and when their changes are replicated |
//! | `group` | one group: a state machine without clock, sockets and tasks |
//! | `classic`, `state`, `member` | a group whose members assign the partitions |
//! | `consumer` | a group whose coordinator assigns the partitions |
//! | `stored` | what both types replicate |
//! | `patterns` | which topics a regular expression selects |
//! | `positions` | which log a committed offset belongs to |
//! | `progress` | how far each group has read, for its lag |
//! | `messages`, `subscriptions` | what members send |

mod administration;
mod classic;
mod consumer;
pub(crate) mod coordinator;
mod copies;
mod group;
mod heartbeats;
mod member;
mod members;
mod messages;
mod offsets;
mod patterns;
mod positions;
mod progress;
mod requests;
mod shard;
mod state;
mod stored;
mod subscriptions;
#[cfg(test)]
mod tests;
mod tools;

use std::sync::{Arc, OnceLock};

use tidelog_node::runtime::NodeHandle;

use crate::context::Context;
use crate::context::throttle::Throttle;
use crate::limits::Limits;
use crate::transactions::{self, Transactions};
use coordinator::Coordinator;
use coordinator::budget::GroupBudgets;
pub use members::JoinOptions;
pub use messages::ClientInfo;
pub use patterns::compile_pattern;

/// The consumer groups, for one client.
///
/// Only the [coordinator](ConsumerGroups::coordinator_of) of a group answers its requests. Other nodes answer
/// `NOT_COORDINATOR`. Joins and syncs wait for other members, up to the longest rebalance timeout. The
/// caller may drop these futures. All of them end at once after [`Context::begin_stop`].
#[derive(Clone, Copy, Debug)]
pub struct ConsumerGroups<'a> {
    context: &'a Arc<Context>,
    shared: &'a Shared,
}

/// What all callers share.
#[derive(Debug)]
pub(crate) struct Shared {
    transactions: Arc<transactions::Shared>,
    coordinator: OnceLock<Arc<Coordinator>>,
    budgets: GroupBudgets,
    /// For the events of Kafka clients that move offsets back.
    rewinds: Throttle,
}

impl Shared {
    pub(crate) fn new(budgets: GroupBudgets, transactions: &Arc<transactions::Shared>) -> Self {
        Self {
            transactions: Arc::clone(transactions),
            coordinator: OnceLock::new(),
            budgets,
            rewinds: Throttle::default(),
        }
    }

    /// Starts the coordinator and its timers.
    pub(crate) fn attach(&self, context: &Context, handle: &NodeHandle) {
        let effects = context.effects().clone();
        let stopping = context.watch_stopping();
        let Limits { groups, request, .. } = *context.limits();
        self.coordinator
            .get_or_init(|| Coordinator::start(handle.clone(), effects, groups, request, stopping));
    }

    pub(crate) const fn serve<'a>(&'a self, context: &'a Arc<Context>) -> ConsumerGroups<'a> {
        ConsumerGroups { context, shared: self }
    }
}

impl<'a> ConsumerGroups<'a> {
    fn transactions(self) -> Transactions<'a> {
        self.shared.transactions.serve(self.context)
    }
}
