//! The node as a part of its cluster: how the node becomes a member, what it tells the other nodes, and which
//! replicas it gets.
//!
//! | file | content |
//! |---|---|
//! | `register`, `registration_step` | joins the cluster and keeps the node registered |
//! | `founding_rounds` | lets an empty node found a cluster, or finds that it must join one |
//! | `replacement` | whether a new directory may replace the old directory of its node without an operator |
//! | `retirement` | stops a data directory that the cluster has removed or replaced |
//! | `membership` | brings replicas and members of raft groups closer to the placement in the catalogue |
//! | `balancing`, `load_meter` | collects the loads of all nodes and plans with them; measures the loads of this node |
//! | `lost_replicas` | for replicas that have lost votes or entries: shows what their files still have, and requests their replacement |
//! | `entry_repairs` | asks other nodes for the damaged raft entries of replicas |
//! | `checkpoint_requests` | asks the leaders of idle raft groups for the entry that a checkpoint needs |
//! | `question` | the format of requests to other nodes |
//! | `meta_requests` | requests to the leader of the meta group, and its answers |
//! | `confirmation` | confirms that the catalogue is current, or finds that the node is cut off |
//! | `peer_views` | which nodes serve clients and which lead, also beyond a dead link |
//! | `link_quality` | loss and round trip of the links, and which replicas should not lead because of them |
//! | `cluster_time`, `time_sync` | the agreed time of the cluster, for the timestamps, the delivery and the removal of records |
//! | `readiness` | whether this node has caught up, so that another node may be stopped |
//! | `peers` | passes messages between the raft thread and the transport |
//! | `recent_peers` | prevents two machines from using one node id |
//! | `recent_starts` | the nodes whose new address clients may not know yet |
//! | `member_state` | what the node remembers of confirmations, views and readiness |
//!
//! Not here: connections (`tidelog_consensus::transport`), and where replicas belong (`crate::placement`).

mod balancing;
mod checkpoint_requests;
pub(super) mod cluster_time;
pub(super) mod confirmation;
mod entry_repairs;
mod founding_rounds;
mod link_quality;
mod load_meter;
pub(super) mod lost_replicas;
pub(super) mod member_state;
pub(super) mod membership;
pub(super) mod meta_requests;
mod peer_views;
pub(super) mod peers;
pub(super) mod question;
pub(super) mod readiness;
pub(super) mod recent_peers;
mod recent_starts;
pub(super) mod register;
pub(super) mod registration_step;
pub(super) mod replacement;
pub(super) mod retirement;
mod time_sync;
