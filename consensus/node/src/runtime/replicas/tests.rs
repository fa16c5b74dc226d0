//! Requests that come from an outdated catalogue.

use std::path::Path;

use tidelog_consensus::core::{HaltReason, Remedy};
use tidelog_consensus::raft_log::{SimLog, SimLogOptions};
use tidelog_engine::directory::SystemClock;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_state::machine::Catalogue;

use super::super::fatal::FatalHook;
use super::super::one_log::{GROUP, machines_with_a_batch};
use super::super::one_node::executor;
use super::super::snapshots::SnapshotWiring;
use super::*;

/// Regression: a replica of the meta group had lost its votes, and its replacement was just
/// starting on this node. Another task had an older list of replicas, without either of them. It
/// started the old replica again, which then voted without its earlier votes.
#[tokio::test]
async fn a_replaced_replica_never_starts_again() {
    let disk = SimDisk::new(1);
    let (engine, _) = machines_with_a_batch(&disk);
    let raft_log: Arc<dyn RaftLog> =
        Arc::new(SimLog::open(disk.storage(), Path::new("/data/raft"), SimLogOptions::default()).unwrap());
    let named = GroupWrite { clear: true, replica: Some(ReplicaId(5)), ..GroupWrite::new(GROUP) };
    raft_log.write(&[named], true).unwrap();

    let inbox = Arc::new(Inbox::new(executor()));
    let apply = Arc::new(ApplyQueue::new());
    let wiring = SnapshotWiring {
        inbox: Arc::clone(&inbox),
        apply: Arc::clone(&apply),
        metrics: Arc::default(),
        executor: executor(),
        clock: Arc::new(SystemClock::default()),
        fatal: FatalHook::new(|message| panic!("fatal: {message}")),
    };

    let reason =
        HaltReason::Outside { group: GROUP, remedy: Remedy::Restart, message: "it runs, or did".to_owned() };
    let successor = GroupStatus::halted(GROUP, ReplicaId(5), reason);
    let replicas = Replicas {
        executor: executor(),
        snapshots: SnapshotManager::new(Arc::clone(&engine), Arc::clone(&raft_log), wiring),
        engine,
        raft_log,
        votes: BTreeMap::new(),
        published: Arc::new(PublishedState::new(
            Arc::new(Catalogue::genesis(&[GROUP], &[])),
            vec![successor],
        )),
        inbox: Arc::clone(&inbox),
        writer: WriterSender::new().0,
        apply,
        checkpointer: crossbeam_channel::unbounded().0,
        scan_turn: Arc::default(),
    };

    let refused = replicas.begin(GROUP, ReplicaId(3), None).await.unwrap_err();
    assert!(matches!(refused, ReplicaError::Replaced { successor: ReplicaId(5), .. }), "{refused}");
    replicas.resume(GROUP, ReplicaId(3)).await;
    assert!(inbox.taken().is_empty(), "the newer replica was not stopped");
    assert_eq!(replicas.raft_log.replica(GROUP).unwrap(), Some(ReplicaId(5)));
}
