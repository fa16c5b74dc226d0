//! Operators need to know whether the cluster is healthy, how it is used, and what has happened. This feature
//! tells them. It reads all other features, and no other feature knows it.
//!
//! | file | contents |
//! |---|---|
//! | `health` | the *verdict*: the health of the cluster in one word, with the problems that cause it |
//! | `audit` | writes the audit log |
//! | `usage` | sizes, rates and lags |
//! | `events` | lists what has happened in the cluster; lets an operator acknowledge a loss of records |
//! | `metrics_page` | the page for Prometheus |

pub(crate) mod audit;
mod events;
mod health;
mod metrics_page;
mod usage;

use std::sync::Arc;

use crate::access::{self, Access};
use crate::channels::{self, Channels};
use crate::cluster::ClusterAdmin;
use crate::context::Context;
use crate::forwarding::{self, Forwarder};
use crate::groups::{self, ConsumerGroups};
use crate::queues::{self, WorkQueues};
use crate::records::{self, Records};
use crate::settings;
use crate::transactions::{self, Transactions};
pub(crate) use health::Monitor;
pub(crate) use usage::Usage;

/// Health, usage, events and metrics, for one client.
#[derive(Clone, Copy, Debug)]
pub struct Monitoring<'a> {
    context: &'a Arc<Context>,
    shared: &'a Arc<MonitoringState>,
}

/// The state of monitoring on this node, which all callers share.
#[derive(Debug)]
pub(crate) struct MonitoringState {
    pub(crate) forwarding: Arc<forwarding::ForwardingState>,
    pub(crate) access: Arc<access::AccessState>,
    pub(crate) channels: Arc<channels::ChannelsState>,
    pub(crate) transactions: Arc<transactions::TransactionsState>,
    pub(crate) records: Arc<records::RecordsState>,
    pub(crate) groups: Arc<groups::ConsumerGroupsState>,
    pub(crate) queues: Arc<queues::WorkQueuesState>,
    pub(crate) settings: Arc<settings::SettingsState>,
    /// The context of the node itself, for results that all clients share.
    pub(crate) own: Arc<Context>,
    pub(crate) health: Monitor,
    pub(crate) usage: Usage,
}

impl MonitoringState {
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

    fn channels(self) -> Channels<'a> {
        self.shared.channels.serve(self.context)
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
        let forwarder = self.forwarder();
        let access = self.access();
        let records = self.records();
        ClusterAdmin { context: self.context, forwarder, access, records }
    }
}
