//! Kafka consumers share the partitions of topics, and must continue where they stopped after a restart. A
//! *consumer group* provides both: it assigns partitions to its members, and stores the offsets that they
//! commit.
//!
//! ```text
//! ConsumerGroups --> Coordinator --> Shard --> Group        members and their sessions, in memory
//!   (requests)            |
//!                         '--> coordinator group            offsets, members and assignments, replicated
//! ```
//!
//! 1. The catalogue (the cluster's replicated metadata) names one raft group for each consumer group: its
//!    *coordinator group*. The leader of that raft group coordinates the members.
//! 2. A rebalance replicates its result. A heartbeat that changes nothing replicates nothing. A member gets
//!    an answer only when everything in the answer is durable. So the next leader continues with the same
//!    members and assignments, and a failover causes no rebalance.
//! 3. A commit is one raft entry for all its partitions, unless they exceed the limit of an entry. A commit
//!    that changes nothing costs no entry, which matters because most clients repeat their commit every 5 s.
//!    Each commit first makes sure that this node's catalogue is current, so that it stores no offset for a
//!    deleted topic.
//!
//! Offsets belong to a *generation* of the topic, a number that changes when the topic is deleted and created
//! again. If the topic is created again, a commit for the earlier generation reads as the first offset of the
//! new log. So the consumer group skips no record.
//!
//! Both group protocols are Kafka's: the classic protocol, and the consumer protocol of [KIP-848]. So
//! requests, answers and error codes are the types of [`tidelog_messages::kafka`]. The front-end handles the
//! differences between their versions.
//!
//! | file | contents |
//! |---|---|
//! | `requests` | checks permissions, and finds the coordinator of a consumer group |
//! | `members`, `heartbeats` | the requests of members, in the classic protocol and in the consumer protocol |
//! | `offsets`, `administration`, `tools` | commits and fetches offsets; the requests of Kafka's admin tools and of `tidelog group` |
//! | `copies` | the offsets that a mirror copies |
//! | `coordinator` | runs the timers, proposes changes, delivers answers, and limits what one principal may store |
//! | `shard` | the consumer groups of one raft group, and when their changes are replicated |
//! | `group` | one consumer group: a state machine without clock, sockets and tasks |
//! | `classic`, `state`, `member` | a group whose members assign the partitions |
//! | `consumer` | a group whose coordinator assigns the partitions |
//! | `stored` | how both types of consumer group replicate their members |
//! | `patterns` | which topics a regular expression selects |
//! | `positions` | which log a committed offset belongs to |
//! | `progress` | how far each group has read, for its lag |
//! | `messages`, `subscriptions` | what members send |
//!
//! [KIP-848]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-848%3A+The+Next+Generation+of+the+Consumer+Rebalance+Protocol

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
/// Only the [coordinator](ConsumerGroups::coordinator_of) of a consumer group answers its requests. Other
/// nodes answer `NOT_COORDINATOR`. Joins and syncs wait for other members, up to the longest rebalance
/// timeout. The caller may drop these futures. All of them end at once after [`Context::begin_stop`].
#[derive(Clone, Copy, Debug)]
pub struct ConsumerGroups<'a> {
    context: &'a Arc<Context>,
    shared: &'a ConsumerGroupsState,
}

/// The state of consumer groups on this node, which all callers share.
#[derive(Debug)]
pub(crate) struct ConsumerGroupsState {
    transactions: Arc<transactions::TransactionsState>,
    coordinator: OnceLock<Arc<Coordinator>>,
    budgets: GroupBudgets,
    /// For the events of Kafka clients that move offsets back.
    rewinds: Throttle,
}

impl ConsumerGroupsState {
    pub(crate) fn new(budgets: GroupBudgets, transactions: &Arc<transactions::TransactionsState>) -> Self {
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
