//! The cluster as operators see it and change it.
//!
//! | file | content |
//! |---|---|
//! | `views` | nodes, groups and channels |
//! | `members` | removal of nodes, zones |
//! | `balance` | the plan of moves, its settings, drains |
//! | `leaders` | elections of preferred leaders |
//! | `readiness` | whether other nodes may be stopped |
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

/// The nodes and raft groups of the cluster, for one client. Its state is the catalogue, so it has no `Shared`.
#[derive(Clone, Copy, Debug)]
pub struct ClusterAdmin<'a> {
    pub(crate) context: &'a Context,
    pub(crate) forwarder: Forwarder<'a>,
    pub(crate) access: Access<'a>,
    pub(crate) records: Records<'a>,
}
