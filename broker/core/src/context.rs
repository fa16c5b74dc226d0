//! Every feature needs the node, its clock, its limits, and the identity of the caller. A [`Context`]
//! provides them.
//!
//! Each connection has one context. All contexts of a node share everything except the caller. A context
//! knows no feature, and holds no state of a feature.
//!
//! | file | contents |
//! |---|---|
//! | `permissions`, `rules` | whether the caller may do something |
//! | `refusals`, `throttle` | logs refused requests at a limited rate |
//! | `catalogue` | reads and changes the catalogue, which is the replicated metadata of the cluster; notes events |
//! | `auditing`, `activity`, `pace` | collects the caller's actions for the audit log, and limits the rate of its changes |
//! | `connections` | the open connections of all clients, and what each fetches |
//! | `logs` | whether this node leads a log, and may read it |

pub(crate) mod activity;
mod auditing;
mod catalogue;
pub(crate) mod connections;
mod logs;
mod pace;
mod permissions;
mod refusals;
pub(crate) mod rules;
pub(crate) mod throttle;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use tidelog_consensus::core::ProposeError;
use tidelog_engine::directory::identity::Identity;
use tidelog_messages::access::{Attributes, Principal};
use tidelog_node::metrics::NodeMetrics;
use tidelog_node::runtime::{NodeHandle, Pace};
use tidelog_state::command::Owner;
use tidelog_wire::ids::{CertificateId, GroupId, Incarnation, NodeId, TimestampMs};
use tokio::sync::watch;

use crate::counts::FrontEndCounts;
use crate::effects::{BoxedFuture, Deadline, Effects};
use crate::error::{BrokerError, not_ready};
use crate::fairness::{Budget, Budgets, FairPermit, FairSemaphore, Limit, LimitUsage};
use crate::limits::Limits;
pub(crate) use auditing::WAITING_FOR_TENANTS_MAX;
pub(crate) use catalogue::CURRENT_MAX;
pub(crate) use logs::Statuses;
use rules::Caller;
use throttle::Throttle;

/// The node, as one caller sees it.
pub struct Context {
    shared: Arc<NodeContext>,
    caller: Caller,
    /// Who the client is, also if it is an administrator. `None` for the node itself.
    pub(crate) principal: Option<Principal>,
    /// The principal in the form in which logs store it, as the owner of producer ids.
    pub(crate) owner: Owner,
    /// Where the client connects from. The port is 0 if it is unknown.
    pub(crate) address: Option<SocketAddr>,
    /// The certificate with which the client has connected.
    pub(crate) certificate: Option<CertificateId>,
    /// Its connection to this node, if it has one of its own.
    connection: OnceLock<Arc<connections::OpenConnection>>,
    accessed: auditing::AccessedChannels,
}

/// What all contexts of a node share.
struct NodeContext {
    node: NodeId,
    limits: Limits,
    effects: Effects,
    /// Principals that may do everything.
    admins: BTreeSet<Principal>,
    counts: FrontEndCounts,
    metrics: Arc<NodeMetrics>,
    budgets: Budgets,
    handle: OnceLock<NodeHandle>,
    refusals: Throttle,
    auditing: auditing::AuditState,
    connections: connections::Connections,
    stopping: watch::Sender<bool>,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Context")
            .field("node", &self.shared.node)
            .field("limits", &self.shared.limits)
            .field("caller", &self.caller)
            .finish_non_exhaustive()
    }
}

impl Context {
    /// The context of the node itself, which may do everything.
    pub(crate) fn new(
        node: NodeId,
        limits: Limits,
        admins: BTreeSet<Principal>,
        metrics: Arc<NodeMetrics>,
        effects: Effects,
    ) -> Self {
        let shared = Arc::new(NodeContext {
            node,
            limits,
            admins,
            counts: FrontEndCounts::default(),
            metrics,
            budgets: Budgets::new(Arc::clone(&effects.clock)),
            handle: OnceLock::new(),
            refusals: Throttle::default(),
            auditing: auditing::AuditState::default(),
            connections: connections::Connections::default(),
            stopping: watch::Sender::new(false),
            effects,
        });

        let caller = Caller::Unlimited;
        let owner = Owner::NODES;
        let connection = OnceLock::new();
        Self {
            shared,
            caller,
            principal: None,
            owner,
            address: None,
            certificate: None,
            connection,
            accessed: auditing::AccessedChannels::default(),
        }
    }

    /// The context of another caller on this node. Without a `principal`, that is the node itself.
    pub(crate) fn for_caller(
        &self,
        principal: Option<Principal>,
        address: Option<SocketAddr>,
        certificate: Option<CertificateId>,
    ) -> Arc<Self> {
        let shared = Arc::clone(&self.shared);
        let attributes = Attributes {
            address: address.map(|address| address.ip().to_canonical()),
            ..Attributes::default()
        };
        let caller = principal.as_ref().map_or(Caller::Unlimited, |client| {
            Caller::new(client.clone(), attributes, self.is_admin(client))
        });
        let owner = principal.as_ref().map_or(Owner::NODES, Owner::of);

        Arc::new(Self {
            shared,
            caller,
            principal,
            owner,
            address,
            certificate,
            connection: OnceLock::new(),
            accessed: auditing::AccessedChannels::default(),
        })
    }

    /// The context of an observer on this node.
    pub(crate) fn for_observer(&self) -> Arc<Self> {
        Arc::new(Self {
            shared: Arc::clone(&self.shared),
            caller: Caller::Observer,
            principal: None,
            owner: Owner::NODES,
            address: None,
            certificate: None,
            connection: OnceLock::new(),
            accessed: auditing::AccessedChannels::default(),
        })
    }

    /// From now on, all contexts of the node serve requests through `handle`.
    pub(crate) fn set_handle(&self, handle: NodeHandle) {
        self.shared.handle.get_or_init(|| handle);
    }

    /// The running node, or `None` before its start.
    pub(crate) fn handle(&self) -> Option<&NodeHandle> {
        self.shared.handle.get()
    }

    /// The running node, for new work.
    pub(crate) fn open(&self) -> Result<&NodeHandle, BrokerError> {
        if self.is_stopping() { Err(ProposeError::Stopping.into()) } else { self.attached() }
    }

    /// The running node, also while it stops.
    pub(crate) fn attached(&self) -> Result<&NodeHandle, BrokerError> {
        self.handle().ok_or_else(|| not_ready!("node {}", self.shared.node))
    }

    /// Refuses new work from now on. Waiting fetches return what they have read so far.
    pub fn begin_stop(&self) {
        self.shared.stopping.send_replace(true);
    }

    /// Whether [`Context::begin_stop`] was called.
    pub fn is_stopping(&self) -> bool {
        *self.shared.stopping.borrow()
    }

    /// Completes once [`Context::begin_stop`] is called, or if it was called before.
    pub fn stopped(&self) -> BoxedFuture<()> {
        let mut stopping = self.shared.stopping.subscribe();
        Box::pin(async move {
            // An error means that the broker was dropped, which is a reason to stop, too.
            drop(stopping.wait_for(|stopping| *stopping).await);
        })
    }

    /// Becomes true when the node begins to stop.
    pub(crate) fn watch_stopping(&self) -> watch::Receiver<bool> {
        self.shared.stopping.subscribe()
    }

    /// The id of this node.
    pub fn node(&self) -> NodeId {
        self.shared.node
    }

    /// The identity of this node, or `None` before [`Broker::attach`](crate::Broker::attach).
    pub fn identity(&self) -> Option<Identity> {
        self.shared.handle.get().map(NodeHandle::identity)
    }

    /// The origin of the cluster, or `None` until this node has joined it.
    pub fn origin(&self) -> Option<Incarnation> {
        self.shared.handle.get()?.catalogue().origin()
    }

    /// This node, and the members that are connected to it.
    pub fn connected(&self) -> BTreeSet<NodeId> {
        self.attached().map(NodeHandle::connected).unwrap_or_default()
    }

    /// Returns the leader of the meta group, if this node knows it. Kafka calls it the controller.
    pub fn meta_leader(&self) -> Option<NodeId> {
        self.attached().ok()?.reported_leader(GroupId::META)
    }

    /// The time of the cluster, to compare with stamps. Before the node runs, it is that of its clock.
    pub fn time(&self) -> TimestampMs {
        self.attached().map_or_else(|_| self.shared.effects.clock.wall(), NodeHandle::append_time)
    }

    /// The limits of requests.
    pub fn limits(&self) -> &Limits {
        &self.shared.limits
    }

    /// The counters of the front-ends.
    pub fn counts(&self) -> &FrontEndCounts {
        &self.shared.counts
    }

    /// The metrics of consensus and of the engine.
    pub fn metrics(&self) -> &NodeMetrics {
        &self.shared.metrics
    }

    /// The time, threads and random numbers of the node.
    #[must_use]
    pub fn effects(&self) -> &Effects {
        &self.shared.effects
    }

    /// The end of the time for a request that begins now.
    pub(crate) fn deadline(&self) -> Deadline {
        self.shared.effects.after(self.shared.limits.request)
    }

    /// Waits for one of the `turns` of this client. `None` after the deadline.
    pub(crate) async fn turn(&self, turns: &FairSemaphore, deadline: Deadline) -> Option<FairPermit> {
        self.shared.effects.by(deadline, turns.take(&self.principal)).await.flatten()
    }

    /// Spawns a task that wakes regularly. Once the node runs, the verdict shows if the task stalls.
    pub(crate) fn spawn_watched(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.effects.executor.spawn(match self.attached() {
            Ok(handle) => handle.watchdog().watch(name, Pace::Regular, task),
            Err(_) => Box::pin(task),
        });
    }

    /// The entries of `access.admins`.
    pub(crate) fn admins(&self) -> &BTreeSet<Principal> {
        &self.shared.admins
    }

    pub(crate) fn budgets(&self) -> &Budgets {
        &self.shared.budgets
    }

    /// Lets the verdict warn before a limit of a front-end is reached. `what` is counted, in the plural. `read`
    /// returns how much is in use, if anything is. `task` says how a person frees some of it.
    pub fn report_limit(
        &self,
        what: impl Into<String>,
        read: impl Fn() -> Option<LimitUsage> + Send + Sync + 'static,
        task: &'static str,
    ) {
        self.shared.budgets.limits.lock().push(Limit { what: what.into(), read: Box::new(read), task });
    }

    /// Creates a budget of `total` with a share for each principal. The verdict names a principal whose share is too small.
    /// The texts are as for [`Context::report_limit`].
    pub fn budget(&self, what: impl Into<String>, total: u64, task: &'static str) -> Arc<Budget> {
        self.shared.budgets.budget(what, total, task)
    }
}
