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
//! [`tidelog_wire::kafka`]. The differences between their versions belong to the front-end.
//!
//! | file | contents |
//! |---|---|
//! | `requests` | the entry for clients: permissions, and where a group is |
//! | `members`, `heartbeats`, `offsets`, `administration`, `tools` | the requests |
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

use std::time::Duration;

pub use members::JoinOptions;
pub use messages::ClientInfo;
pub use patterns::compile_pattern;
pub use requests::ConsumerGroups;

/// How the node treats consumer groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    /// A new group waits this long for more members before its first rebalance.
    pub initial_delay: Duration,
    /// Members of a group with `group.protocol=consumer` are removed if they are silent for this long.
    pub session: Duration,
    /// Shortest session timeout that other members may choose.
    pub session_min: Duration,
    /// Longest session timeout that they may choose.
    pub session_max: Duration,
    /// Most members of one group.
    pub members_max: usize,
    /// The offsets of a group without members are deleted after this time. Rounded up to hours.
    pub offsets_kept: Duration,
}

impl GroupSettings {
    /// The settings of a server.
    pub const DEFAULT: Self = Self {
        initial_delay: Duration::from_millis(500),
        session: Duration::from_secs(45),
        session_min: Duration::from_secs(6),
        session_max: Duration::from_secs(30 * 60),
        members_max: 1_000,
        offsets_kept: Duration::from_secs(7 * 24 * 3_600),
    };
}
