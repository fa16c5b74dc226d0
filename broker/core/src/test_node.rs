//! Tests of the broker and of the front-ends need a real node, but no cluster. This module starts a single
//! node, with its files in a temporary directory.
#![expect(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failure ends the test")]

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tempfile::TempDir;
use tidelog_consensus::core::{EntryId, GroupStatus, Members, Role, SnapshotPhase};
use tidelog_consensus::raft_log::open_engine_log;
use tidelog_engine::storage::os::OsStorage;
use tidelog_messages::access::{Acl, Operation};
use tidelog_messages::protocol::{AccessRequest, Answer};
use tidelog_messages::quotas::{Entity, QuotaChange, Rates};
use tidelog_node::Node;
use tidelog_node::metrics::NodeMetrics;
use tidelog_node::runtime::{
    Addresses, FatalHook, NodeConfig, NodeHandle, NodeTuning, Start, SystemClock, TokioExecutor,
};
use tidelog_state::machine::Catalogue;
use tidelog_testkit::eventually_async;
use tidelog_tls::{Authority, Credentials, PemFile};
use tidelog_wire::batch::{Codec, ProducerStamp};
use tidelog_wire::ids::{
    ClusterId, GroupId, Incarnation, NodeId, ProducerEpoch, RaftIndex, ReplicaId, Term, TimestampMs,
};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use crate::{Broker, BrokerError, Effects, GroupSettings, Limits, Principal};

/// The only data group of a [`TestNode`].
pub const GROUP: GroupId = GroupId(1);
/// Its cluster.
pub const CLUSTER: ClusterId = ClusterId(7);
/// Longest wait for a condition before a test fails.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Limits that no test reaches by accident.
pub const LIMITS: Limits = Limits {
    memory: crate::MemoryLimit::FULL,
    batch_bytes: 1 << 20,
    fetch_bytes: 1 << 20,
    fetch_wait: Duration::from_secs(30),
    request: Duration::from_secs(30),
    segment_bytes: 1 << 20,
    groups: GroupSettings { initial_delay: Duration::ZERO, ..GroupSettings::DEFAULT },
    transaction_timeout: Duration::from_secs(3600),
    delayed_cached: crate::DELAYED_CACHED,
    unfinished_records: crate::UNFINISHED_MAX,
    admins_when_cut_off: true,
};

/// A running node. When it is dropped it ends as if it had been killed.
pub struct TestNode {
    /// Both are there until the node restarts or is dropped.
    running: Option<(NodeHandle, TempDir)>,
    config: NodeConfig,
}

impl TestNode {
    /// Starts a node, and waits until it leads both of its groups.
    pub async fn start() -> Self {
        Self::start_as_one_of(1).await
    }

    /// As [`TestNode::start`], with a broker that has the usual [`LIMITS`].
    pub async fn start_with_broker() -> (Self, Arc<Broker>) {
        let node = Self::start().await;
        let broker = node.broker(LIMITS);
        (node, broker)
    }

    /// Starts the first of three nodes. The others never come, so no group has a leader.
    pub async fn start_without_quorum() -> Self {
        Self::start_as_one_of(3).await
    }

    async fn start_as_one_of(nodes: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path(), (0..nodes).map(NodeId).collect());
        let handle = Node::start(config.clone()).await.unwrap();
        let node = Self { running: Some((handle, dir)), config };
        if nodes == 1 {
            node.ready().await;
        }
        node
    }

    /// Waits until the node is registered and leads both of its groups.
    async fn ready(&self) {
        let handle = self.handle();
        let mut statuses = handle.watch_statuses();
        let mut catalogue = handle.watch_catalogue();
        let ready = async {
            statuses.wait_for(|now| now.iter().all(|status| status.serves)).await.unwrap();
            let started = handle.identity().boot_epoch;
            let is_registered = |catalogue: &Arc<Catalogue>| {
                catalogue.node(NodeId(0)).is_some_and(|record| record.boot_epoch == started)
            };
            catalogue.wait_for(is_registered).await.unwrap();
        };
        tokio::time::timeout(TIMEOUT, ready).await.expect("the node serves");
    }

    /// A new broker that is attached to the node. The client `test` and clients without a name may do
    /// everything.
    #[must_use]
    pub fn broker(&self, limits: Limits) -> Arc<Broker> {
        let admins = [Principal::Anonymous, Principal::Client("test".to_owned())].into();
        let broker =
            Arc::new(Broker::new(NodeId(0), limits, admins, self.handle().metrics(), Effects::system()));
        broker.attach(self.handle());
        broker
    }

    /// The running node.
    #[must_use]
    pub fn handle(&self) -> NodeHandle {
        self.running.as_ref().unwrap().0.clone()
    }

    /// Stops the node, changes its data directory, and starts it again. Nobody else may have a
    /// handle or a broker of it.
    pub async fn restart_after(&mut self, change: impl FnOnce(&Path)) {
        self.restart(change).await;
        self.ready().await;
    }

    /// Restarts the node, which then elects no leader. So it learns nothing that is newer than its last
    /// checkpoint. Nobody else may have a handle or a broker of it.
    pub async fn restart_without_leader(&mut self) {
        self.config.tuning.tick = Duration::from_secs(3_600);
        self.restart(|_| {}).await;
    }

    async fn restart(&mut self, change: impl FnOnce(&Path)) {
        let (handle, dir) = self.running.take().unwrap();
        handle.stop().await;
        drop(handle);
        change(&self.config.data_dir);
        self.running = Some((Node::start(self.config.clone()).await.unwrap(), dir));
    }
}

/// A rule, from its texts.
#[must_use]
pub fn acl(principal: &str, operations: &str, resource: &str) -> Acl {
    Acl::allow(
        principal.parse().unwrap(),
        resource.parse().unwrap(),
        Operation::parse_list(operations).unwrap(),
    )
}

/// Changes users or rules. A new cluster adopts the apply version that it needs within moments.
pub async fn change_access(broker: &Broker, request: AccessRequest) {
    assert_eq!(once_ready(async || broker.access().answer(request.clone()).await).await, Ok(Answer::Done));
}

/// Repeats a request while the node is not ready for it, and returns its result.
///
/// # Errors
/// Any other error of the request.
pub async fn once_ready<T>(request: impl AsyncFn() -> Result<T, BrokerError>) -> Result<T, BrokerError> {
    eventually_async("the node is ready for the request", async || match Box::pin(request()).await {
        Err(error @ BrokerError::NotReady { .. }) => Err(error),
        result => Ok(result),
    })
    .await
}

/// Replaces the quota of a user, and waits until the node enforces it.
pub async fn set_quota(broker: &Broker, user: &str, rates: Rates) {
    let entity = Entity::of_texts(Some(user), None);
    let change = Box::new(QuotaChange::replace(entity.clone(), rates));
    change_access(broker, AccessRequest::ChangeQuota { change, dry_run: false }).await;
    let is_set = |now: &Arc<Catalogue>| now.quotas().get(&entity).copied().unwrap_or_default() == rates;
    broker.attached().unwrap().watch_catalogue().wait_for(is_set).await.unwrap();
}

impl Drop for TestNode {
    fn drop(&mut self) {
        let Some((handle, dir)) = self.running.take() else { return };
        // The tasks of the node end with the runtime of the test, so another thread has to wait for
        // them.
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(handle.abandon());
            drop(dir);
        });
    }
}

fn config(dir: &Path, voters: Vec<NodeId>) -> NodeConfig {
    let authority = Authority::create(CLUSTER).unwrap();
    let own = authority.issue_node(NodeId(0)).unwrap();
    let file = |text| PemFile { path: Path::new("test.pem"), text };
    let credentials = Credentials::parse(&file(authority.cert_pem()), &file(&own.cert), &file(&own.key));
    let mut tuning = NodeTuning::default();
    tuning.raft_log.prefill_bytes = 0;
    tuning.reserve_bytes = 1 << 20;

    // Elections of a single node take a fifth of the usual time.
    tuning.tick = Duration::from_millis(5);
    NodeConfig {
        data_dir: PathBuf::from(dir).join("data"),
        raft_dir: None,
        storage: Arc::new(OsStorage),
        cluster: CLUSTER,
        node: NodeId(0),
        start: Start::Bootstrap { voters },
        incarnation: Incarnation(8),
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        peers: BTreeMap::new(),
        credentials: Some(credentials.unwrap()),
        data_groups: 1,
        addresses: Addresses {
            native: "127.0.0.1:7400".to_owned(),
            admin: "127.0.0.1:7403".to_owned(),
            ..Addresses::default()
        },
        tuning,
        session: 7,
        seed: 7,
        clock: Arc::new(SystemClock::default()),
        executor: Arc::new(TokioExecutor::current()),
        open_raft_log: open_engine_log,
        observer: None,
        connector: None,
        metrics: Arc::new(NodeMetrics::default()),
        archive: None,
        encryption: tidelog_node::keys::Encryption::default(),
        fatal: FatalHook::new(|message| panic!("fatal: {message}")),
    }
}

/// The status of a follower that knows no leader, for tests of rules that need no node.
#[must_use]
pub fn status(group: GroupId) -> GroupStatus {
    GroupStatus {
        group,
        replica: ReplicaId(1),
        role: Role::Follower,
        term: Term(3),
        leader: None,
        first: RaftIndex(1),
        last: RaftIndex(12),
        durable: EntryId { index: RaftIndex(12), term: Term(3) },
        committed: RaftIndex(12),
        applied: RaftIndex(11),
        serves: false,
        tail_bytes: 0,
        snapshot: SnapshotPhase::None,
        members: Members::default(),
        members_kept: true,
        peers: Vec::new(),
        hibernated: false,
        halted: None,
    }
}

/// A batch with these values, as a client builds it.
#[must_use]
pub fn batch_of(values: &[&str]) -> Bytes {
    builder_with(values).build(None).unwrap().into_bytes()
}

/// The first batch of `producer` in a transaction, with one record.
#[must_use]
pub fn transactional_batch_of(producer: ProducerEpoch, value: &str) -> Bytes {
    let stamp = ProducerStamp { id: producer.id, epoch: producer.epoch, first_sequence: 0 };
    builder_with(&[value]).build(Some(stamp)).unwrap().in_transaction().into_bytes()
}

fn builder_with(values: &[&str]) -> BatchBuilder {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for value in values {
        assert_eq!(builder.push(TimestampMs(0), None, Some(value.as_bytes()), &[]), Ok(PushOutcome::Taken));
    }
    builder
}

/// Begins a new run of the producer of `id`, and opens a transaction with one record in partition 0 of `channel`.
pub async fn begin_transaction(broker: &Arc<Broker>, id: &str, channel: &str, value: &str) -> ProducerEpoch {
    let producer = once_ready(async || broker.transactions().init(id, 600_000, None).await).await.unwrap();
    let channel = crate::ChannelRef::Name(channel);
    let records = transactional_batch_of(producer, value);
    let batch = crate::PartitionBatch::new(channel, 0, records);
    let pipeline = broker.records().pipeline();
    let produced = pipeline
        .produce(Some(crate::TransactionContext { id, protocol: crate::Protocol::New }), vec![batch], TIMEOUT)
        .await;
    produced.await.remove(0).result.unwrap().unwrap();
    producer
}
