//! For tests: a single node without a port, on the operating system's files. It has the meta group
//! and one data group.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use tidelog_consensus::raft_log::open_engine_log;
use tidelog_engine::storage::os::OsStorage;
use tidelog_wire::ids::{ClusterId, Incarnation, NodeId};

use super::{
    Addresses, Executor, FatalHook, NodeConfig, NodeHandle, NodeTuning, Start, SystemClock, TokioExecutor,
};
use crate::metrics::NodeMetrics;

/// How long a condition may take before a test fails.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// The configuration of this node, with its data below `dir`.
pub(super) fn config(dir: &TempDir) -> NodeConfig {
    let voters = vec![NodeId(0)];
    let mut tuning = NodeTuning::default();
    tuning.raft_log.prefill_bytes = 0;
    tuning.reserve_bytes = 1 << 20;
    NodeConfig {
        data_dir: dir.path().join("data"),
        raft_dir: None,
        storage: Arc::new(OsStorage),
        cluster: ClusterId(1),
        node: NodeId(0),
        start: Start::Bootstrap { voters },
        incarnation: Incarnation(1),
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        peers: BTreeMap::new(),
        credentials: None,
        data_groups: 1,
        addresses: Addresses::default(),
        tuning,
        session: 7,
        seed: 7,
        clock: Arc::new(SystemClock::default()),
        executor: executor(),
        open_raft_log: open_engine_log,
        observer: None,
        connector: None,
        metrics: Arc::new(NodeMetrics::default()),
        archive: None,
        encryption: crate::keys::Encryption::default(),
        fatal: FatalHook::new(|message| panic!("fatal: {message}")),
    }
}

/// Returns once the node leads both of its groups.
pub(super) async fn serves(node: &NodeHandle) {
    let mut statuses = node.watch_statuses();
    let both = statuses.wait_for(|statuses| statuses.iter().all(|status| status.serves));
    tokio::time::timeout(TIMEOUT, both).await.expect("the node leads its groups").unwrap();
}

/// The executor of the test's tokio runtime. In a test without one, it drops all tasks.
pub(super) fn executor() -> Arc<dyn Executor> {
    let ended = || tokio::runtime::Builder::new_current_thread().build().unwrap();
    let entered = tokio::runtime::Handle::try_current().is_err().then(ended);
    let _guard = entered.as_ref().map(tokio::runtime::Runtime::enter);
    Arc::new(TokioExecutor::current())
}
