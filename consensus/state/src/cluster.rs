//! The cluster: its nodes, zones and raft groups, and where their replicas should be. The catalogue (the
//! cluster's metadata) stores them.
//!
//! Only a raft group itself can change its members, but the placement needs a view of all raft groups. So the
//! catalogue has the intended members, each raft group has its actual members, and its leader reports them.
//!
//! | file | content |
//! |---|---|
//! | `command` | the parts of the commands |
//! | `node_state`, `group_placement` | the state of one node, and of one raft group |
//! | `nodes` | joining, registering, draining, removing |
//! | `zones`, `archives` | the zones of the nodes; the directories in which they archive |
//! | `name` | the name of the cluster |
//! | [`settings`] | keys of the configuration that must be equal on all nodes |
//! | [`scheduled_backups`] | the newest scheduled backup, and the backup that is due |
//! | `stakes` | what the cluster would lose with the data directory of a node |
//! | `raft_groups` | groups, their replicas, and reports about their members |
//! | `balance` | settings of the balancing, chosen leaders, moves |
//! | `recovery` | id counters, nodes and replicas after a loss |
//! | [`events`] | what happened in the cluster |
//!
//! Not here: choosing the intended members (`tidelog_node::placement`).

mod archives;
mod balance;
mod command;
pub mod events;
mod group_placement;
mod name;
mod node_state;
mod nodes;
mod raft_groups;
mod recovery;
pub mod scheduled_backups;
pub mod settings;
mod stakes;
#[cfg(test)]
mod tests;
mod zones;

pub(crate) use balance::BalanceState;
pub use balance::{Balance, BalanceChange};
pub use command::{MEMBERS_MAX, NodeRecord, Replication, WantedRole};
pub use group_placement::{GroupPlacement, INDEXES_JUMPED, LOST_STATE, Replica, ReportedMembers, UNBOUND};
pub use node_state::{Node, NodeEvent, NodeState};
pub use nodes::{INCARNATIONS_RETIRED_MAX, NODES_MAX};
pub use raft_groups::{GROUPS_MAX, odd};
pub(crate) use recovery::JUMP;
pub use zones::ZoneLayout;
