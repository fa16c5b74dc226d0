//! The broker: the API of a node that all front-ends share. It answers in channels, offsets and
//! errors.
//!
//! The broker calls consensus through the node's own handle ([`NodeHandle`]). It checks limits,
//! validates a batch once, finds the group that carries a log, and waits for what a client waits
//! for. The crate's documentation says what a front-end calls for what ([`crate`]).
//!
//! The broker exists before consensus has started, so that operators can watch a recovery. Until
//! [`Broker::attach`] it answers [`BrokerError::NotReady`]. After [`Broker::begin_stop`] it takes
//! no new work, and waiting fetches end at once.
//!
//! A node has one broker. Each connection calls a broker of its own, which shares everything with the
//! first one and checks the permissions of its client ([`Broker::serve_as`]).
//!
//! | file | contents |
//! |---|---|
//! | `access` | permissions of clients; users and rules |
//! | `records` | appends, reads, lookups of offsets |
//! | `channels` | create, change, delete and trim channels; settings, cursors, producer ids |
//! | `consumers` | coordinators and offsets of consumer groups |
//! | `cluster` | nodes, distribution of replicas and leaders, readiness |
//! | `place` | which group carries a log |
//! | `error` | [`BrokerError`] |
//!
//! Not here: protocols (`crate::native`, `crate::admin`).
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "an outcome that does not belong to the command is a bug, and is reported as one"
)]

mod access;
mod channels;
mod cluster;
mod consumers;
mod error;
mod place;
mod records;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tidelog_consensus::core::ProposeError;
use tidelog_consensus::metrics::NodeMetrics;
use tidelog_consensus::runtime::NodeHandle;
use tidelog_engine::directory::identity::Identity;
use tidelog_tls::{Credentials, HostCredentials};
pub(crate) use tidelog_wire::access::Principal;
use tidelog_wire::ids::{GroupId, Incarnation, LogId, NodeId, TimestampMs};
use tokio::sync::{Semaphore, watch};

use access::rules::Caller;
pub(crate) use access::rules::OwnRules;
pub(crate) use channels::lookup::ChannelRef;
pub(crate) use channels::settings::{NewSettings, SettingChange};
pub(crate) use cluster::members::Balance;
pub(crate) use cluster::readiness::{Readiness, Stage};
pub(crate) use cluster::views::ClusterView;
pub(crate) use consumers::ConsumerCoordinator;
pub(crate) use consumers::ConsumerHome;
pub(crate) use error::BrokerError;
pub(crate) use records::batches::Checked;
#[cfg(test)]
pub(crate) use records::batches::batch_of;
pub(crate) use records::fetch::{FetchLimits, Fetched, LogFetch, ResponseBudget};
pub(crate) use records::produce::Acknowledged;

use crate::measure::FrontEndCounts;

/// Lookups by time that run at once. Each may decompress a batch, which takes up to
/// [`tidelog_wire::limits::DECOMPRESSED_BYTES_MAX`] of memory.
const TIME_LOOKUPS_MAX: usize = 4;

/// A result that comes later.
pub(crate) type Later<T> = Pin<Box<dyn Future<Output = T> + Send>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// Largest batch in bytes.
    pub(crate) batch_bytes: usize,
    /// Most bytes in the response to a fetch. A single larger batch is still served.
    pub(crate) fetch_bytes: usize,
    /// Longest wait of a fetch for new records.
    pub(crate) fetch_wait: Duration,
    /// Longest wait for a quorum.
    pub(crate) request: Duration,
    /// Segment size of channels that are created without one.
    pub(crate) segment_bytes: u64,
}

/// The API of a node for its front-ends.
pub(crate) struct Broker {
    shared: Arc<Shared>,
    caller: Caller,
}

/// What all brokers of a node share.
struct Shared {
    node: NodeId,
    limits: Limits,
    /// Principals that may do everything.
    admins: BTreeSet<Principal>,
    counts: FrontEndCounts,
    metrics: Arc<NodeMetrics>,
    handle: OnceLock<NodeHandle>,
    credentials: OnceLock<(Credentials, Option<HostCredentials>)>,
    coordinator: OnceLock<Weak<dyn ConsumerCoordinator>>,
    time_lookups: Arc<Semaphore>,
    batch_checks: Arc<Semaphore>,
    verifying: Arc<Semaphore>,
    stopping: watch::Sender<bool>,
}

impl std::fmt::Debug for Broker {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Broker")
            .field("node", &self.shared.node)
            .field("limits", &self.shared.limits)
            .field("caller", &self.caller)
            .finish_non_exhaustive()
    }
}

impl Broker {
    /// Creates the broker of `node`, which is not ready yet. Consensus fills `metrics`, from
    /// recovery on. `admins` may do everything. They are principals as in a rule: `client:*` stands
    /// for all holders of client certificates.
    pub(crate) fn new(
        node: NodeId,
        limits: Limits,
        admins: BTreeSet<Principal>,
        metrics: Arc<NodeMetrics>,
    ) -> Self {
        let shared = Shared {
            node,
            limits,
            admins,
            counts: FrontEndCounts::default(),
            metrics,
            handle: OnceLock::new(),
            credentials: OnceLock::new(),
            coordinator: OnceLock::new(),
            time_lookups: Arc::new(Semaphore::new(TIME_LOOKUPS_MAX)),
            batch_checks: Arc::new(Semaphore::new(records::batches::threads())),
            verifying: Arc::new(Semaphore::new(1)),
            stopping: watch::Sender::new(false),
        };
        Self { shared: Arc::new(shared), caller: Caller::Unlimited }
    }

    /// Starts to serve requests through the running node. A second call changes nothing.
    pub(crate) fn attach(&self, handle: NodeHandle) {
        if self.shared.handle.set(handle).is_err() {
            tracing::warn!("a broker was attached twice");
        }
    }

    /// Sets the certificates whose expiry is a metric: that of the node, and the one for Kafka clients. A
    /// second call changes nothing.
    pub(crate) fn attach_credentials(&self, own: Credentials, kafka: Option<HostCredentials>) {
        if self.shared.credentials.set((own, kafka)).is_err() {
            tracing::warn!("a broker was given credentials twice");
        }
    }

    /// Returns when the node's current certificate expires, or `None` if it never does.
    pub(crate) fn certificate_expires(&self) -> Option<TimestampMs> {
        self.shared.credentials.get()?.0.expires()
    }

    /// Returns when the certificate for Kafka clients expires. `None` if it never does, or if there is
    /// none.
    pub(crate) fn kafka_certificate_expires(&self) -> Option<TimestampMs> {
        self.shared.credentials.get()?.1.as_ref()?.expires()
    }

    /// Refuses new work from now on. Waiting fetches return what they have read so far.
    pub(crate) fn begin_stop(&self) {
        self.shared.stopping.send_replace(true);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.shared.stopping.borrow()
    }

    /// Completes once [`Broker::begin_stop`] is called, or if it was called before.
    pub(crate) fn stopped(&self) -> Later<()> {
        let mut stopping = self.shared.stopping.subscribe();
        Box::pin(async move {
            // An error means that the broker was dropped, which is a reason to stop, too.
            drop(stopping.wait_for(|stopping| *stopping).await);
        })
    }

    pub(crate) fn node(&self) -> NodeId {
        self.shared.node
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.shared.limits
    }

    /// The counters of the front-ends.
    pub(crate) fn counts(&self) -> &FrontEndCounts {
        &self.shared.counts
    }

    pub(crate) fn metrics(&self) -> &NodeMetrics {
        &self.shared.metrics
    }

    /// The identity of this node, or `None` before [`Broker::attach`].
    pub(crate) fn identity(&self) -> Option<Identity> {
        self.shared.handle.get().map(NodeHandle::identity)
    }

    /// The origin of the cluster, or `None` until this node has joined it.
    pub(crate) fn origin(&self) -> Option<Incarnation> {
        self.shared.handle.get()?.catalogue().origin()
    }

    /// The running node, for new work.
    fn open(&self) -> Result<&NodeHandle, BrokerError> {
        if self.is_stopping() { Err(ProposeError::Stopping.into()) } else { self.attached() }
    }

    /// The running node, also while it stops.
    fn attached(&self) -> Result<&NodeHandle, BrokerError> {
        self.shared
            .handle
            .get()
            .ok_or_else(|| BrokerError::NotReady { what: format!("node {}", self.shared.node) })
    }

    fn check_leads(&self, handle: &NodeHandle, group: GroupId) -> Result<(), BrokerError> {
        let leader = handle.leader(group);
        if leader == Some(self.shared.node) {
            Ok(())
        } else {
            Err(ProposeError::not_leader(group, leader).into())
        }
    }

    /// The group that carries `log`. Fails unless this node leads it.
    fn led_group(&self, handle: &NodeHandle, log: LogId) -> Result<GroupId, BrokerError> {
        let group = place::group_of(&handle.catalogue(), log)?;
        self.check_leads(handle, group)?;
        Ok(group)
    }
}

/// Completes once everything that `group` had acknowledged before the call is applied on this node.
async fn read_barrier(handle: &NodeHandle, group: GroupId, within: Duration) -> Result<(), BrokerError> {
    let applied = async {
        let index = handle.read_index(group, within).await?;
        handle.wait_applied(group, index, within).await
    };
    applied.await.map_err(|error| {
        // A read changes nothing. If its answer got lost, the client may simply repeat it.
        let lost = matches!(error, ProposeError::MayHaveCommitted { .. });
        if lost { ProposeError::NoLeader { group }.into() } else { error.into() }
    })
}
