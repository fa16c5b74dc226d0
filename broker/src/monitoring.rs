//! Monitoring: what operators learn about the cluster. It reads all other features, and none of them knows it.
//!
//! | file | contents |
//! |---|---|
//! | `health` | the health verdict |
//! | `usage` | sizes, rates and lags |
//! | `events` | the list of events; acknowledging losses |
//! | `metrics_page` | the page for Prometheus |

mod events;
mod health;
mod metrics_page;
mod usage;

use std::sync::Arc;

use crate::access::{self, Access};
use crate::cluster::{self, ClusterAdmin};
use crate::context::Context;
use crate::forwarding::{self, Forwarder};
use crate::groups::{self, ConsumerGroups};
use crate::queues::{self, WorkQueues};
use crate::records::{self, Records};
use crate::transactions::{self, Transactions};

/// Health, usage, events and metrics, for one client.
#[derive(Clone, Copy, Debug)]
pub struct Monitoring<'a> {
    context: &'a Arc<Context>,
    shared: &'a Arc<Shared>,
}

/// What all callers share.
#[derive(Debug)]
pub(crate) struct Shared {
    forwarding: Arc<forwarding::Shared>,
    access: Arc<access::Shared>,
    transactions: Arc<transactions::Shared>,
    records: Arc<records::Shared>,
    groups: Arc<groups::Shared>,
    queues: Arc<queues::Shared>,
    cluster: Arc<cluster::Shared>,
    /// The context of the node itself, for results that all clients share.
    own: Arc<Context>,
    health: health::Monitor,
    usage: usage::Usage,
}

impl Shared {
    #[expect(clippy::too_many_arguments, reason = "monitoring reads all other features")]
    pub(crate) fn new(
        own: &Arc<Context>,
        forwarding: &Arc<forwarding::Shared>,
        access: &Arc<access::Shared>,
        transactions: &Arc<transactions::Shared>,
        records: &Arc<records::Shared>,
        groups: &Arc<groups::Shared>,
        queues: &Arc<queues::Shared>,
        cluster: &Arc<cluster::Shared>,
    ) -> Self {
        Self {
            forwarding: Arc::clone(forwarding),
            access: Arc::clone(access),
            transactions: Arc::clone(transactions),
            records: Arc::clone(records),
            groups: Arc::clone(groups),
            queues: Arc::clone(queues),
            cluster: Arc::clone(cluster),
            own: Arc::clone(own),
            health: health::Monitor::new(own.effects()),
            usage: usage::Usage::new(own.effects()),
        }
    }

    pub(crate) const fn serve<'a>(self: &'a Arc<Self>, context: &'a Arc<Context>) -> Monitoring<'a> {
        Monitoring { context, shared: self }
    }

    /// For the node itself, which may do everything.
    fn own(self: &Arc<Self>) -> Monitoring<'_> {
        self.serve(&self.own)
    }
}

impl<'a> Monitoring<'a> {
    fn forwarder(self) -> Forwarder<'a> {
        self.shared.forwarding.serve(self.context)
    }

    fn access(self) -> Access<'a> {
        self.shared.access.serve(self.context)
    }

    fn transactions(self) -> Transactions<'a> {
        self.shared.transactions.serve(self.context)
    }

    fn records(self) -> Records<'a> {
        self.shared.records.serve(self.context)
    }

    fn consumer_groups(self) -> ConsumerGroups<'a> {
        self.shared.groups.serve(self.context)
    }

    fn queues(self) -> WorkQueues<'a> {
        self.shared.queues.serve(self.context)
    }

    fn cluster(self) -> ClusterAdmin<'a> {
        self.shared.cluster.serve(self.context)
    }
}
