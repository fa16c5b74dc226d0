//! Each protocol needs the same operations, limits and permission checks. The broker provides them once: it
//! is the API of a node that all front-ends share. It answers in channels, offsets and errors.
//!
//! The broker calls consensus through the node's own handle ([`NodeHandle`]). It checks limits, validates a
//! batch once, finds the raft group that stores a log, and waits for the result that the client wants. A
//! front-end gets a broker only from a session of `tidelog-server`.
//!
//! The broker exists before consensus has started, so that operators can watch a recovery. Until
//! [`Broker::attach`] it answers [`BrokerError::NotReady`]. After [`Context::begin_stop`] it takes
//! no new work, and waiting fetches end at once.
//!
//! Each connection calls its own [`Broker`] ([`Broker::serve_as`]). A broker has only a [`Context`], which
//! says who calls, and a reference to the features of the node. A feature with state has two types:
//!
//! - A type such as `RecordsState` exists once in a node. It has the state of the feature, and the features
//!   that it uses.
//! - A type such as [`Records`] has the methods. It is two references: to that state, and to the caller's
//!   context.
//!
//! A module uses only the modules in the rows below it. `cargo xtask tidy` checks that.
//!
//! | module | contents |
//! |---|---|
//! | `requests` | passes each request of the native protocol to its feature |
//! | `monitoring` | the health of the cluster, usage, events, the audit log, the page for Prometheus |
//! | `settings` | settings for all nodes: lets the running nodes check a new value, and applies it on this node |
//! | `keys` | enables encryption at rest; rotates, shows and retires its master keys |
//! | `mirrors` | passes requests to the service that copies other clusters |
//! | `cluster` | nodes, distribution of replicas and leaders, readiness |
//! | `queues` | work queues and share groups: locks, retries, dead letters, delays |
//! | `groups` | consumer groups: members, assignments and offsets |
//! | `records` | appends, reads, lookups of offsets |
//! | `transactions` | transactional producers: their coordinators, commits and timeouts |
//! | `channels` | create, change, delete and trim channels; settings, cursors, producer ids |
//! | `access` | passwords, users, rules, quotas and revoked certificates |
//! | `forwarding` | takes a request to the node that must answer it |
//! | `context` | the node, its clock and limits, the caller and its permissions |
//! | `fairness` | the part of a common budget that one principal may use |
//! | `place` | which raft group stores a log; waits until a replica has all committed entries |
//! | `counts`, `limits`, `error` | counters; [`Limits`]; [`BrokerError`] |
//! | `effects` | time, threads and random numbers |
//!
//! Not here: protocols (the crates in `frontends/`).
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
mod context;
mod counts;
mod effects;
mod error;
mod fairness;
mod forwarding;
mod groups;
mod keys;
mod limits;
mod mirrors;
mod monitoring;
mod place;
mod queues;
mod records;
mod requests;
mod settings;
#[cfg(any(test, feature = "test-node"))]
pub mod test_node;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::sync::{Arc, Weak};

pub use tidelog_consensus::core::ProposeError;
pub use tidelog_consensus::transport::ECHO_BYTES_MAX;
use tidelog_engine::encryption::MasterKeys;
#[doc(hidden)]
pub use tidelog_engine::{defects, seeded};
pub use tidelog_messages::access::{Principal, Roles};
use tidelog_node::metrics::NodeMetrics;
use tidelog_node::runtime::NodeHandle;
pub use tidelog_state::channels::settings::{Setting, ValueType, with_unit, without_unit};
pub use tidelog_state::channels::{AUTO_COPIES, CHANNELS_MAX, PARTITIONS_MAX};
pub use tidelog_state::queues::UNFINISHED_MAX;
pub use tidelog_state::transactions::TransactionRefusal;
use tidelog_wire::ids::{CertificateId, NodeId};

pub use access::Access;
pub use access::authentication::{LoginKeys, PasswordHasher, Users};
pub use access::quotas::{Meter, QuotaPermit};
pub use access::tokens::Tokens;
pub use channels::lookup::{ChannelRef, FoundChannel};
pub use channels::settings::{DescribedSetting, NewSettings, SettingChange, SettingSource};
pub use channels::{Channels, epoch_base_at};
pub use cluster::ClusterAdmin;
pub use cluster::leaders::{Election, PartitionGroup};
pub use cluster::readiness::{Readiness, Recovery, Stage};
pub use cluster::views::ClusterView;
pub use context::Context;
pub use context::connections::ListedConnection;
pub use counts::FrontEndCounts;
pub use effects::{BoxedFuture, Effects, NoResult, Random, SystemRandom};
pub use error::BrokerError;
pub use fairness::{Budget, LimitUsage, Share};
pub use groups::{ClientInfo, ConsumerGroups, JoinOptions, compile_pattern};
pub use limits::memory::MemoryLimit;
pub use limits::{DELAYED_CACHED, GroupSettings, Limits};
pub use mirrors::MirrorService;
pub use monitoring::Monitoring;
pub use place::{current_group, log_barrier, read_barrier};
pub use queues::{
    AcquiredRecords, LockedJob, PendingAcknowledgements, QueueGateway, TakeLimits, TakenRecords, WorkQueues,
    Worker,
};
pub use records::Records;
pub use records::batches::CheckedBatch;
pub use records::channel_appends::{
    APPENDED_RECORDS_MAX, AppendedRecords, ChannelAppend, NewHeader, NewRecord,
};
pub use records::fetch::{FetchLimits, FetchedBatches, LogFetch, NoBudget, ResponseBudget};
pub use records::offsets::{FoundOffset, OffsetQuery};
pub use records::pipeline::{PartitionBatch, ProduceOutcome, ProducePipeline, TransactionContext};
pub use records::produce::AcknowledgedBatch;
pub use records::schemas::{DecodedPart, Decoder, RecordPart, Schemas};
pub use records::sizes::LogSize;
#[cfg(feature = "traces")]
pub use records::traces::AppendTrace;
pub use records::watch::LogWatch;
pub use records::zone_reads::{FetchPosition, Source, ZoneReads};
pub use settings::{LocalSettings, Section};
pub use tidelog_messages::protocol::{Condition, Isolation};
pub use transactions::{ProducerInfo, Protocol, TransactionSession, Transactions};

/// The API of a node for one client of a front-end. It has the methods of that client's [`Context`], too.
pub struct Broker {
    context: Arc<Context>,
    features: Arc<Features>,
}

/// The state of each feature. All brokers of a node share it, and no feature gets it.
struct Features {
    /// The context of the node itself.
    own: Arc<Context>,
    forwarding: Arc<forwarding::ForwardingState>,
    access: Arc<access::AccessState>,
    channels: Arc<channels::ChannelsState>,
    transactions: Arc<transactions::TransactionsState>,
    records: Arc<records::RecordsState>,
    audit: Arc<monitoring::audit::Writer>,
    groups: Arc<groups::ConsumerGroupsState>,
    queues: Arc<queues::WorkQueuesState>,
    mirrors: Arc<mirrors::MirrorsState>,
    keys: keys::KeysState,
    settings: Arc<settings::SettingsState>,
    monitoring: Arc<monitoring::MonitoringState>,
}

impl Features {
    fn new(own: Arc<Context>, local: Weak<Self>) -> Self {
        // The report of a node lists its budgets in this order.
        let budgets = own.budgets();
        let memory = own.limits().memory;
        let table = queues::table::QueueTable::new(budgets, memory.copies_bytes());
        let members = queues::members::Members::new(budgets);
        let of_appends = records::budget::AppendBudgets::new(budgets, memory.append_bytes());
        let of_ids = transactions::budget::of_ids(budgets);
        let channels = Arc::new(channels::ChannelsState::new(budgets));
        let of_groups = groups::coordinator::budget::GroupBudgets::new(budgets);
        let transactions = Arc::new(transactions::TransactionsState::new(of_ids, budgets));

        let forwarding = Arc::new(forwarding::ForwardingState::new(&own, local));
        let access = Arc::new(access::AccessState::new(&forwarding));
        let records =
            Arc::new(records::RecordsState::new(&own, of_appends, &forwarding, &channels, &transactions));
        let audit = Arc::new(monitoring::audit::Writer::new(&own, &records));
        let groups = Arc::new(groups::ConsumerGroupsState::new(of_groups, &transactions));
        let queues = Arc::new(queues::WorkQueuesState {
            channels: Arc::clone(&channels),
            records: Arc::clone(&records),
            groups: Arc::clone(&groups),
            own: Arc::clone(&own),
            cluster: Arc::<forwarding::ForwardingState>::clone(&forwarding),
            table,
            members,
        });

        let mirrors = Arc::new(mirrors::MirrorsState::default());
        let keys = keys::KeysState::new(&forwarding, &records);
        let settings = Arc::new(settings::SettingsState::new(&own, &forwarding));
        let monitoring = Arc::new(monitoring::MonitoringState {
            settings: Arc::clone(&settings),
            forwarding: Arc::clone(&forwarding),
            access: Arc::clone(&access),
            channels: Arc::clone(&channels),
            transactions: Arc::clone(&transactions),
            records: Arc::clone(&records),
            groups: Arc::clone(&groups),
            queues: Arc::clone(&queues),
            own: Arc::clone(&own),
            health: monitoring::Monitor::new(own.effects()),
            usage: monitoring::Usage::new(own.effects()),
        });

        Self {
            own,
            forwarding,
            access,
            channels,
            transactions,
            records,
            audit,
            groups,
            queues,
            mirrors,
            keys,
            settings,
            monitoring,
        }
    }
}

impl std::fmt::Debug for Broker {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Broker").field("context", &self.context).finish_non_exhaustive()
    }
}

impl Deref for Broker {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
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
        let own = Arc::new(Context::new(node, limits, admins, metrics, effects));
        Self::of(Arc::new_cyclic(|local| Features::new(own, local.clone())))
    }

    /// The broker of the node itself.
    fn of(features: Arc<Features>) -> Self {
        Self { context: Arc::clone(&features.own), features }
    }

    /// Starts to serve requests through the running node. A second call changes nothing.
    pub fn attach(&self, handle: NodeHandle) {
        if self.handle().is_some() {
            return tracing::warn!("a broker was attached twice");
        }
        self.features.groups.attach(self, &handle);
        self.features.transactions.attach(self, &handle);
        self.features.queues.attach(&handle);
        handle.serve_brokers(requests::service(Arc::downgrade(&self.features)));
        self.set_handle(handle);
    }

    /// Starts to write the audit log. Call it once, after [`Broker::attach`]. Unless the node `creates` the audit log, it takes
    /// part only once another node has done that.
    pub fn start_audit_log(&self, creates: bool) {
        self.features.audit.start(creates);
    }

    /// Writes the logins, refusals and accesses that only this node knows, before it stops. Gives up after a second.
    pub async fn flush_audit_log(&self) {
        self.features.audit.flush().await;
    }

    /// From now on, `service` answers the requests about mirrors. A second call changes nothing.
    pub fn attach_mirrors(&self, service: Weak<dyn MirrorService>) {
        self.features.mirrors.attach(service);
    }

    /// Lays the cluster settings over the file that the node has started with, now and after each change. Call it after
    /// [`Broker::attach`]. A second call changes nothing.
    pub fn follow_settings(&self, local: &Arc<dyn LocalSettings>) {
        self.features.settings.follow(local);
    }

    /// Gives the running node the master keys that were `loaded` again, and returns whether it has taken them. After an
    /// error, or if a needed key is missing, it keeps its keys, and the verdict shows the reason.
    #[must_use]
    pub fn reload_master_keys(&self, loaded: Result<MasterKeys, String>) -> bool {
        self.features.keys.serve(&self.features.own).reload(loaded)
    }

    /// Returns a broker that sees states and lists, but reads no record and changes nothing. Each broker that it returns is
    /// an observer too.
    #[must_use]
    pub fn observer(&self) -> Arc<Self> {
        Arc::new(self.serving(self.for_observer()))
    }

    /// Returns the broker for one connection. It shares everything with this one, and allows each call
    /// only if `principal` has the permission.
    #[must_use]
    pub fn serve_as(&self, principal: Principal) -> Arc<Self> {
        self.serve_from(principal, None)
    }

    /// As [`Broker::serve_as`]. Rules with a range hold only with an `address`, so front-ends pass it. Its port is 0 if that is unknown.
    #[must_use]
    pub fn serve_from(&self, principal: Principal, address: Option<SocketAddr>) -> Arc<Self> {
        if self.is_observer() {
            return self.observer();
        }
        Arc::new(self.serving(self.for_caller(Some(principal), address, None)))
    }

    /// Returns a broker for the same client, which refuses every call once `certificate` is revoked.
    #[must_use]
    pub fn with_certificate(&self, certificate: Option<CertificateId>) -> Arc<Self> {
        self.same_client(self.address, certificate)
    }

    /// Returns a broker for the same client at `address`. A session of HTTP may come from any.
    #[must_use]
    pub fn at(self: &Arc<Self>, address: IpAddr) -> Arc<Self> {
        if self.address.is_some_and(|known| known.ip() == address) {
            return Arc::clone(self);
        }
        self.same_client(Some((address, 0).into()), self.certificate)
    }

    fn same_client(&self, address: Option<SocketAddr>, certificate: Option<CertificateId>) -> Arc<Self> {
        if self.is_observer() {
            return self.observer();
        }

        let context = self.for_caller(self.principal.clone(), address, certificate);
        context.set_roles(self.roles());
        Arc::new(self.serving(context))
    }

    fn serving(&self, context: Arc<Context>) -> Self {
        Self { context, features: Arc::clone(&self.features) }
    }

    fn forwarder(&self) -> forwarding::Forwarder<'_> {
        self.features.forwarding.serve(&self.context)
    }

    /// Logins, users, permissions, quotas and certificates, with the permissions of this broker's client.
    #[must_use]
    pub fn access(&self) -> Access<'_> {
        self.features.access.serve(&self.context)
    }

    /// The channels and their settings, with the permissions of this broker's client.
    #[must_use]
    pub fn channels(&self) -> Channels<'_> {
        self.features.channels.serve(&self.context)
    }

    /// The transactions, with the permissions of this broker's client.
    #[must_use]
    pub fn transactions(&self) -> Transactions<'_> {
        self.features.transactions.serve(&self.context)
    }

    /// Appends and reads, with the permissions of this broker's client.
    #[must_use]
    pub fn records(&self) -> Records<'_> {
        self.features.records.serve(&self.context)
    }

    /// The consumer groups, with the permissions of this broker's client.
    #[must_use]
    pub fn consumer_groups(&self) -> ConsumerGroups<'_> {
        self.features.groups.serve(&self.context)
    }

    /// The work queues and share groups, with the permissions of this broker's client.
    #[must_use]
    pub fn queues(&self) -> WorkQueues<'_> {
        self.features.queues.serve(&self.context)
    }

    /// The nodes and raft groups, with the permissions of this broker's client.
    #[must_use]
    pub fn cluster(&self) -> ClusterAdmin<'_> {
        let forwarder = self.forwarder();
        let access = self.access();
        let records = self.records();
        ClusterAdmin { context: &self.context, forwarder, access, records }
    }

    /// Health, usage, events and metrics, with the permissions of this broker's client.
    #[must_use]
    pub fn monitoring(&self) -> Monitoring<'_> {
        self.features.monitoring.serve(&self.context)
    }
}
