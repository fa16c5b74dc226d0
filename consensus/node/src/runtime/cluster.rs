//! The node as a part of its cluster: how it becomes a member, what it tells the others, and which
//! replicas it gets.
//!
//! | file | content |
//! |---|---|
//! | `register`, `registration_step` | joins the cluster and keeps the node registered |
//! | `founding_rounds` | lets an empty node found a cluster, or finds that it must join one |
//! | `replacement` | whether a new directory may replace the old one of its node by itself |
//! | `retirement` | stops a directory that the cluster has retired |
//! | `membership` | brings replicas and members of groups closer to the catalogue's intent |
//! | `balancing`, `load_meter` | collects the loads of all nodes and plans with them; measures those of this node |
//! | `lost_replicas` | shows what replicas that have lost state still have, and requests their replacement |
//! | `entry_repairs` | asks other nodes for the damaged raft entries of replicas |
//! | `question` | the format of requests to other nodes |
//! | `meta_requests` | requests to the leader of the meta group, and its answers |
//! | `confirmation` | confirms that the catalogue is current, or finds that the node is cut off |
//! | `peer_views` | which nodes serve clients and which lead, also beyond a dead link |
//! | `link_quality` | loss and round trip of the links, and which replicas should not lead because of them |
//! | `cluster_time`, `time_sync` | the time for stamping, delivering and removing |
//! | `readiness` | whether other nodes may be stopped |
//! | `peers` | passes messages between the raft thread and the transport |
//! | `recent_peers` | prevents two machines from using one node id |
//! | `recent_starts` | the nodes whose new address clients may not know yet |
//! | `member_state` | what the node remembers of confirmations, views and readiness |
//!
//! Not here: connections (`tidelog_consensus::transport`), and where replicas belong (`crate::placement`).

mod balancing;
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
