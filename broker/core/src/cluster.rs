//! Operators need to see and change the cluster itself: its nodes, its raft groups, and how the load is
//! spread. This feature answers their requests.
//!
//! | file | content |
//! |---|---|
//! | `views` | descriptions of nodes, raft groups and channels |
//! | `members` | removal of nodes, zones |
//! | `balance` | planned moves of replicas and leaders; settings of the balancer; keeping leaders off a node |
//! | `leaders` | elections of preferred leaders |
//! | `readiness` | whether this node has caught up, so that another node may be stopped |
//! | `name` | the name of the cluster |
//! | `echo` | round-trip times |

pub(crate) mod balance;
mod echo;
pub(crate) mod leaders;
pub(crate) mod members;
mod name;
pub(crate) mod readiness;
pub(crate) mod views;

use crate::access::Access;
use crate::context::Context;
use crate::forwarding::Forwarder;
use crate::records::Records;

/// The nodes and raft groups of the cluster, for one client. Its state is the catalogue, so it needs no type for its own state.
#[derive(Clone, Copy, Debug)]
pub struct ClusterAdmin<'a> {
    pub(crate) context: &'a Context,
    pub(crate) forwarder: Forwarder<'a>,
    pub(crate) access: Access<'a>,
    pub(crate) records: Records<'a>,
}
