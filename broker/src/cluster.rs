//! The cluster as operators see it and change it.
//!
//! | file | content |
//! |---|---|
//! | `views` | nodes, groups and channels |
//! | `members` | removal of nodes, distribution of replicas and leaders |
//! | `leaders` | elections of preferred leaders |
//! | `readiness` | whether other nodes may be stopped |
//! | `echo` | round-trip times |

mod echo;
pub(crate) mod leaders;
pub(crate) mod members;
pub(crate) mod readiness;
pub(crate) mod views;

use std::sync::Arc;

use crate::access::{self, Access};
use crate::context::Context;
use crate::forwarding::{self, Forwarder};
use crate::records::{self, Records};

/// The nodes and raft groups of the cluster, for one client.
#[derive(Clone, Copy, Debug)]
pub struct ClusterAdmin<'a> {
    context: &'a Arc<Context>,
    shared: &'a Shared,
}

/// The features that it uses. Its state is the catalogue.
#[derive(Debug)]
pub(crate) struct Shared {
    forwarding: Arc<forwarding::Shared>,
    access: Arc<access::Shared>,
    records: Arc<records::Shared>,
}

impl Shared {
    pub(crate) fn new(
        forwarding: &Arc<forwarding::Shared>,
        access: &Arc<access::Shared>,
        records: &Arc<records::Shared>,
    ) -> Self {
        Self { forwarding: Arc::clone(forwarding), access: Arc::clone(access), records: Arc::clone(records) }
    }

    pub(crate) const fn serve<'a>(&'a self, context: &'a Arc<Context>) -> ClusterAdmin<'a> {
        ClusterAdmin { context, shared: self }
    }
}

impl<'a> ClusterAdmin<'a> {
    fn forwarder(self) -> Forwarder<'a> {
        self.shared.forwarding.serve(self.context)
    }

    fn access(self) -> Access<'a> {
        self.shared.access.serve(self.context)
    }

    fn records(self) -> Records<'a> {
        self.shared.records.serve(self.context)
    }
}
