//! The broker: the API of a node that all front-ends share. It answers in channels, offsets and
//! errors.
//!
//! The broker calls consensus through the node's own handle ([`NodeHandle`]). It checks limits,
//! validates a batch once, finds the group that carries a log, and waits for what a client waits
//! for. The documentation of `tidelog-frontends` says what a front-end calls for what.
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
//! | `access` | permissions of clients; users, rules, quotas and revoked certificates |
//! | `shares` | the part of a common budget that one principal may use |
//! | `records` | appends, reads, lookups of offsets |
//! | `channels` | create, change, delete and trim channels; settings, cursors, producer ids |
//! | `groups` | consumer groups: members, assignments and offsets |
//! | `transactions` | transactional producers: their homes, commits and timeouts |
//! | `queues` | work queues and share groups: locks, retries, dead letters, delays |
//! | `cluster` | nodes, distribution of replicas and leaders, readiness |
//! | `health` | the health verdict |
//! | `requests` | requests of the native protocol, on this node or on the one that must answer |
//! | `events` | the list of events; acknowledging losses |
//! | `usage`, `metrics_page` | sizes, rates and lags; the page for Prometheus |
//! | `place` | which group carries a log; the read barrier of a group |
//! | `effects` | time, threads and random numbers |
//! | `error` | [`BrokerError`] |
//!
//! Not here: protocols (`tidelog-frontends`).
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "an outcome that does not belong to the command is a bug, and is reported as one"
)]
#![expect(
    clippy::missing_errors_doc,
    reason = "every call fails with a `BrokerError`, which says what was done"
)]

mod access;
mod channels;
mod cluster;
mod counts;
mod effects;
mod error;
mod events;
mod groups;
mod health;
mod metrics_page;
mod place;
mod queues;
mod records;
mod requests;
mod shares;
#[cfg(any(test, feature = "test-node"))]
pub mod test_node;
#[cfg(test)]
mod tests;
mod transactions;
mod usage;

use std::collections::BTreeSet;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub use tidelog_consensus::core::ProposeError;
pub use tidelog_consensus::transport::ECHO_BYTES_MAX;
use tidelog_engine::directory::identity::Identity;
use tidelog_node::metrics::NodeMetrics;
use tidelog_node::runtime::{NodeHandle, Pace};
pub use tidelog_state::channels::settings::{Setting, ValueType};
pub use tidelog_state::channels::{AUTO_COPIES, CHANNELS_MAX, PARTITIONS_MAX};
use tidelog_state::command::Owner;
pub use tidelog_state::queues::UNFINISHED_MAX;
pub use tidelog_state::transactions::TransactionRefusal;
use tidelog_tls::{Credentials, HostCredentials};
pub use tidelog_wire::access::Principal;
use tidelog_wire::ids::{CertificateId, GroupId, Incarnation, LogId, NodeId, TimestampMs};
use tokio::sync::{Semaphore, watch};

pub use access::quotas::{Admitted, Meter};
use access::rules::Caller;
use access::throttle::Throttle;
pub use channels::lookup::{ChannelRef, FoundChannel};
pub use channels::settings::{DescribedSetting, NewSettings, SettingChange, SettingSource};
pub use cluster::leaders::Election;
pub use cluster::members::Balance;
pub use cluster::readiness::{Readiness, Recovery, Stage};
pub use cluster::views::ClusterView;
pub use counts::FrontEndCounts;
use effects::Deadline;
pub use effects::{Effects, Random, SystemRandom};
pub use error::BrokerError;
pub use groups::{ClientInfo, ConsumerGroups, GroupSettings, JoinOptions, compile_pattern};
use place::read_barrier;
pub use queues::{Parcel, PendingAcknowledgements, TakeLimits, TakenRecords, WorkQueues, Worker};
pub use records::batches::Checked;
pub use records::committed::Isolation;
pub use records::fetch::{FetchLimits, Fetched, LogFetch, RESPONSE_BYTES_OWN, ResponseBudget};
pub use records::offsets::{FoundOffset, OffsetQuery};
pub use records::pipeline::{InTransaction, PartitionBatch, ProducePipeline, Produced};
pub use records::produce::Acknowledged;
pub use records::sizes::LogSize;
#[cfg(feature = "traces")]
pub use records::traces::AppendTrace;
pub use records::watch::LogWatch;
pub use records::zone_reads::{ReadFrom, Source, ZoneReads};
use shares::Turns;
pub use shares::{Budget, InUse, Share};
use transactions::coordinator::TransactionCoordinator;
pub use transactions::{ProducerInfo, Protocol, TransactionSession, Transactions};

/// Lookups by time that run at once. Each may decompress a batch, which takes up to
/// [`tidelog_wire::limits::DECOMPRESSED_BYTES_MAX`] of memory.
const TIME_LOOKUPS_MAX: usize = 4;

/// Questions to the archive that run at once. Each keeps a thread and its answer, also while the store is silent.
/// So one principal gets only a quarter of them.
const ARCHIVE_READS_MAX: usize = 64;

/// So many cached times of delayed records need 16 MiB during a search.
pub const DELAYED_CACHED: usize = 400_000;

/// A result that comes later.
pub type Later<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The limits of requests on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest batch in bytes, for channels without `max.message.bytes`.
    pub batch_bytes: usize,
    /// Most bytes in the response to a fetch. A single larger batch is still served.
    pub fetch_bytes: usize,
    /// Longest wait of a fetch for new records.
    pub fetch_wait: Duration,
    /// Longest wait for a quorum.
    pub request: Duration,
    /// Segment size of channels that are created without one.
    pub segment_bytes: u64,
    /// The limits of consumer groups.
    pub groups: GroupSettings,
    /// Longest timeout that a transactional producer may ask for.
    pub transaction_timeout: Duration,
    /// Most delayed records whose times the work queues of this node keep in memory. A server has [`DELAYED_CACHED`].
    pub delayed_cached: usize,
    /// A work queue with this many unfinished records delivers only retries. A server has the most, [`UNFINISHED_MAX`].
    pub unfinished_records: usize,
    /// Whether a node that is cut off serves records to administrators, whose certificates may be revoked by now.
    pub admins_when_cut_off: bool,
}

/// The API of a node for its front-ends.
pub struct Broker {
    shared: Arc<Shared>,
    caller: Caller,
    /// Who the client is, also if it is an administrator. `None` for the node itself.
    principal: Option<Principal>,
    /// The same, as logs know the client.
    owner: Owner,
    /// Where the client connects from, for the log.
    address: Option<SocketAddr>,
    /// The certificate with which the client has connected.
    certificate: Option<CertificateId>,
}

/// What all brokers of a node share.
struct Shared {
    node: NodeId,
    limits: Limits,
    effects: Effects,
    /// Principals that may do everything.
    admins: BTreeSet<Principal>,
    counts: FrontEndCounts,
    metrics: Arc<NodeMetrics>,
    handle: OnceLock<NodeHandle>,
    credentials: OnceLock<(Credentials, Option<HostCredentials>)>,
    certificates: access::certificates::Certificates,
    buckets: access::buckets::Buckets,
    coordinator: OnceLock<Arc<groups::coordinator::Coordinator>>,
    transactions: OnceLock<TransactionCoordinator>,
    queues: queues::table::QueueTable,
    share_members: queues::members::Members,
    searches: records::committed::Searches,
    copied_since: transactions::held::FirstSeen,
    time_lookups: Turns,
    browsing: Turns,
    batch_checks: Turns,
    verifying: Turns,
    archive_reads: Turns,
    append_shares: records::shares::AppendShares,
    /// Only for the verdict. Each home checks this share itself.
    transactional_ids: Arc<Budget>,
    channel_shares: channels::shares::ChannelShares,
    group_shares: groups::coordinator::shares::GroupShares,
    transaction_shares: transactions::shares::TransactionShares,
    /// Turns for requests to other nodes.
    forwarding: Semaphore,
    health: health::Monitor,
    usage: usage::Usage,
    #[cfg(feature = "traces")]
    tracer: OnceLock<records::traces::Tracer>,
    refusals: Throttle,
    /// For the events of Kafka clients that move offsets back.
    rewinds: Throttle,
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
    pub fn new(
        node: NodeId,
        limits: Limits,
        admins: BTreeSet<Principal>,
        metrics: Arc<NodeMetrics>,
        effects: Effects,
    ) -> Self {
        let health = health::Monitor::new(&effects);
        let shared = Shared {
            node,
            limits,
            admins,
            counts: FrontEndCounts::default(),
            metrics,
            handle: OnceLock::new(),
            credentials: OnceLock::new(),
            certificates: access::certificates::Certificates::default(),
            buckets: access::buckets::Buckets::default(),
            coordinator: OnceLock::new(),
            transactions: OnceLock::new(),
            queues: queues::table::QueueTable::new(&health),
            share_members: queues::members::Members::new(&health),
            searches: records::committed::Searches::default(),
            copied_since: transactions::held::FirstSeen::default(),
            time_lookups: Turns::new(TIME_LOOKUPS_MAX),
            browsing: Turns::new(records::browse::BROWSING_MAX),
            batch_checks: Turns::new(records::batches::threads(effects.processors)),
            verifying: Turns::new(1),
            archive_reads: Turns::with_share(ARCHIVE_READS_MAX, ARCHIVE_READS_MAX / 4),
            append_shares: records::shares::AppendShares::new(&health),
            transactional_ids: health.budget(
                "further transactional ids in one raft group",
                0,
                "Find the applications with ever new ids with `tidelog transaction list --all`, and give them stable ids.",
            ),
            channel_shares: channels::shares::ChannelShares::new(&health),
            group_shares: groups::coordinator::shares::GroupShares::new(&health),
            transaction_shares: transactions::shares::TransactionShares::new(&health),
            forwarding: Semaphore::new(requests::forwarding::OPEN_MAX),
            health,
            refusals: Throttle::default(),
            rewinds: Throttle::default(),
            usage: usage::Usage::new(&effects),
            #[cfg(feature = "traces")]
            tracer: OnceLock::new(),
            stopping: watch::Sender::new(false),
            effects,
        };
        Self::of(Arc::new(shared))
    }

    /// The broker of the node itself.
    fn of(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            caller: Caller::Unlimited,
            principal: None,
            owner: Owner::NODES,
            address: None,
            certificate: None,
        }
    }

    /// Starts to serve requests through the running node. A second call changes nothing.
    pub fn attach(&self, handle: NodeHandle) {
        let Shared { effects, limits, stopping, coordinator, .. } = &*self.shared;
        let settings = (limits.groups, limits.request);
        coordinator.get_or_init(|| {
            groups::coordinator::Coordinator::start(
                handle.clone(),
                effects.clone(),
                settings,
                stopping.subscribe(),
            )
        });
        self.shared.transactions.get_or_init(|| {
            let timers = transactions::timers::run(Arc::downgrade(&self.shared), effects.clone());
            effects.executor.spawn(handle.watchdog().watch("transaction timers", Pace::Regular, timers));
            let timers = queues::timers::run(Arc::downgrade(&self.shared), effects.clone());
            effects.executor.spawn(handle.watchdog().watch("queue timers", Pace::Regular, timers));
            TransactionCoordinator::new(handle.clone(), effects.clone())
        });
        handle.serve_brokers(requests::forwarding::service(Arc::downgrade(&self.shared)));
        if self.shared.handle.set(handle).is_err() {
            tracing::warn!("a broker was attached twice");
        }
    }

    /// Spawns a task that wakes regularly. Once the node runs, the verdict shows if the task stalls.
    fn spawn_watched(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.effects.executor.spawn(match self.attached() {
            Ok(handle) => handle.watchdog().watch(name, Pace::Regular, task),
            Err(_) => Box::pin(task),
        });
    }

    /// Sets the certificates whose expiry is a metric: that of the node, and the one for Kafka clients. A
    /// second call changes nothing.
    pub fn attach_credentials(&self, own: Credentials, kafka: Option<HostCredentials>) {
        if self.shared.credentials.set((own, kafka)).is_err() {
            tracing::warn!("a broker was given credentials twice");
        }
    }

    /// Returns when the node's current certificate expires, or `None` if it never does.
    pub fn certificate_expires(&self) -> Option<TimestampMs> {
        self.shared.credentials.get()?.0.expires()
    }

    /// Returns when the certificate for Kafka clients expires. `None` if it never does, or if there is
    /// none.
    pub fn kafka_certificate_expires(&self) -> Option<TimestampMs> {
        self.shared.credentials.get()?.1.as_ref()?.expires()
    }

    /// Refuses new work from now on. Waiting fetches return what they have read so far.
    pub fn begin_stop(&self) {
        self.shared.stopping.send_replace(true);
    }

    /// Whether [`Broker::begin_stop`] was called.
    pub fn is_stopping(&self) -> bool {
        *self.shared.stopping.borrow()
    }

    /// Completes once [`Broker::begin_stop`] is called, or if it was called before.
    pub fn stopped(&self) -> Later<()> {
        let mut stopping = self.shared.stopping.subscribe();
        Box::pin(async move {
            // An error means that the broker was dropped, which is a reason to stop, too.
            drop(stopping.wait_for(|stopping| *stopping).await);
        })
    }

    /// The id of this node.
    pub fn node(&self) -> NodeId {
        self.shared.node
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

    /// The identity of this node, or `None` before [`Broker::attach`].
    pub fn identity(&self) -> Option<Identity> {
        self.shared.handle.get().map(NodeHandle::identity)
    }

    /// The origin of the cluster, or `None` until this node has joined it.
    pub fn origin(&self) -> Option<Incarnation> {
        self.shared.handle.get()?.catalogue().origin()
    }

    /// The end of the time for a request that begins now.
    fn deadline(&self) -> Deadline {
        self.shared.effects.after(self.shared.limits.request)
    }

    /// Waits for one of the `turns` of this client. `None` after the deadline.
    async fn turn(&self, turns: &Turns, deadline: Deadline) -> Option<shares::Turn> {
        self.shared.effects.by(deadline, turns.take(&self.principal)).await.flatten()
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
