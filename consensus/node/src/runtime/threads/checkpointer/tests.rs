//! The checkpointer with a failing disk.

use std::path::Path;
use std::sync::Mutex;

use tidelog_consensus::core::{ApplyTask, EntryId};
use tidelog_consensus::raft_log::{SimLog, SimLogOptions};
use tidelog_engine::directory::SystemClock;
use tidelog_engine::storage::OpenMode;
use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, SimDisk};
use tidelog_wire::ids::{NodeId, RaftIndex, Term};

use super::super::inbox::Inbox;
use super::*;
use crate::runtime::executor::run;
use crate::runtime::one_log::{GROUP, append, append_of, machines_with_a_batch};
use crate::runtime::one_node::executor;
use crate::runtime::snapshots::SnapshotWiring;

/// Runs a checkpointer with these inputs, on a nearly full disk. Returns the messages with which it ended the process.
fn fatal_messages(disk: &SimDisk, engine: Arc<Engine>, inputs: Vec<CheckpointerInput>) -> Vec<String> {
    let storage = disk.storage();
    let raft_log: Arc<dyn RaftLog> =
        Arc::new(SimLog::open(storage, Path::new("/data/raft"), SimLogOptions::rewriting_at(0)).unwrap());
    let ended: Arc<Mutex<Vec<String>>> = Arc::default();
    let says = Arc::clone(&ended);
    let (asking, asked) = crossbeam_channel::unbounded();
    let fatal = FatalHook::new(move |message| says.lock().unwrap().push(message.to_owned()));
    let apply = Arc::new(ApplyQueue::new());
    let wiring = SnapshotWiring {
        inbox: Arc::new(Inbox::new(executor())),
        apply: Arc::clone(&apply),
        metrics: Arc::default(),
        executor: executor(),
        clock: Arc::new(SystemClock::default()),
        fatal: fatal.clone(),
    };

    let mut checkpointer = Checkpointer {
        inputs: asked,
        apply,
        raft_log: Arc::clone(&raft_log),
        engine: Arc::clone(&engine),
        catalogue: watch::channel(Arc::new(Catalogue::genesis(&[GROUP], &[NodeId(0)]))).1,
        full_disks: Arc::new(FullDisks::new(NodeId(0), Arc::new(SystemClock::default()))),
        free_bytes_min: 0,
        snapshots: SnapshotManager::new(engine, raft_log, wiring),
        metrics: Arc::new(NodeMetrics::default()),
        clock: Arc::new(SystemClock::default()),
        fatal,
        measured: DiskMeasurements { scarce_bytes: Some(1 << 20), ..DiskMeasurements::default() },
    };

    inputs.into_iter().for_each(|input| asking.send(input).unwrap());
    drop(asking);
    std::thread::spawn(move || run(&mut checkpointer)).join().unwrap();
    let ended = ended.lock().unwrap();
    ended.clone()
}

/// Regression: the error of a failed sync had a new variant, and the checkpointer still checked for
/// the old one. So the node continued after a failed sync.
#[tokio::test]
async fn a_failed_sync_of_a_segment_ends_the_process() {
    let disk = SimDisk::new(1);
    let (engine, machines) = machines_with_a_batch(&disk);
    let job = machines.checkpoint_job(GROUP, EntryId { index: RaftIndex(3), term: Term(2) }).unwrap();
    disk.inject(Fault::next(Operation::Sync, Failure::Io).on_path(".seg"));
    let ended = fatal_messages(&disk, engine, vec![CheckpointerInput::Checkpoint(Box::new(job))]);
    assert!(matches!(ended.as_slice(), [message] if message.starts_with("E1270 ")), "{ended:?}");
}

/// Regression: somebody deleted the data directory of a running node. The node continued for half a
/// minute and created directories that prevented the next start from formatting.
#[tokio::test]
async fn a_deleted_data_directory_ends_the_process_before_any_write() {
    let disk = SimDisk::new(1);
    let (engine, machines) = machines_with_a_batch(&disk);
    let job = machines.checkpoint_job(GROUP, EntryId { index: RaftIndex(3), term: Term(2) }).unwrap();
    disk.storage().remove(Path::new("/data/lock")).unwrap();
    disk.note_calls();
    let ended = fatal_messages(&disk, engine, vec![CheckpointerInput::Checkpoint(Box::new(job))]);
    assert!(matches!(ended.as_slice(), [message] if message.starts_with("E1280 /data:")), "{ended:?}");
    let made = disk.calls().into_iter().filter(|call| call.path.starts_with("/data/checkpoints"));
    assert_eq!(made.count(), 0);
}

/// Regression: the ext4 volume of an idle node became read-only. The cluster stayed healthy, and allowed the restart of
/// another node, although this one could not have stored a record.
#[tokio::test]
async fn a_read_only_disk_ends_the_process_before_any_write() {
    let ended_by = |failure| {
        let disk = SimDisk::new(1);
        let (engine, _) = machines_with_a_batch(&disk);
        disk.inject(Fault::next(Operation::Open, failure).on_path("/data/lock"));
        fatal_messages(&disk, engine, vec![CheckpointerInput::Barrier(oneshot::channel().0)])
    };
    for ended in [Failure::ReadOnly, Failure::Io].map(ended_by) {
        assert!(matches!(ended.as_slice(), [message] if message.starts_with("E1293 /data:")), "{ended:?}");
    }
    assert_eq!(ended_by(Failure::NoHandles), Vec::<String>::new(), "another error proves nothing");
}

/// Regression: the disk refused one write, which halts one replica until it is restarted. The next
/// sync of the fenced log was taken for a failed sync and ended the process.
#[tokio::test]
async fn a_sync_after_a_refused_write_does_not_end_the_process() {
    let disk = SimDisk::new(1);
    let (engine, mut machines) = machines_with_a_batch(&disk);
    let checkpoint = machines.checkpoint_job(GROUP, EntryId { index: RaftIndex(3), term: Term(2) }).unwrap();
    let value = vec![b'x'; 400 << 10];
    let entries = (4..=6).map(|index| append_of(index, &value)).collect();
    assert!(machines.apply(ApplyTask { group: GROUP, entries }).stopped.is_none());

    disk.inject(Fault::next(Operation::Write, Failure::Io).on_path(".seg"));
    assert!(machines.apply(ApplyTask { group: GROUP, entries: vec![append(7)] }).stopped.is_some());
    let mut inputs: Vec<_> = machines.early_syncs(GROUP).into_iter().map(CheckpointerInput::Sync).collect();
    assert_eq!(inputs.len(), 1);
    inputs.push(CheckpointerInput::Checkpoint(Box::new(checkpoint)));
    assert_eq!(fatal_messages(&disk, engine, inputs), Vec::<String>::new());
}

/// Regression: before old raft log files are deleted, the remaining entries in them are read and
/// written again. If the disk refuses one entry, only the replica that it belongs to is affected.
/// But the whole node ended each time.
#[tokio::test]
async fn unreadable_old_files_stay_and_do_not_end_the_process() {
    let disk = SimDisk::new(1);
    let (engine, _) = machines_with_a_batch(&disk);
    disk.inject(Fault::next(Operation::Create, Failure::Io).on_path("sim.log.tmp"));

    let compaction = Compaction { group: GROUP, first_kept: RaftIndex(1) };
    assert_eq!(
        fatal_messages(&disk, engine, vec![CheckpointerInput::Compact(compaction)]),
        Vec::<String>::new()
    );
    let again = disk.storage().open(Path::new("/data/raft/sim.log.tmp"), OpenMode::CreateNew);
    assert!(again.is_ok(), "the injected fault has occurred, and occurs once");
}

/// Regression: on a nearly full disk, each compaction copied the raft log while all writes waited. That made space for dead
/// letters, although the cluster had no queue.
#[tokio::test]
async fn a_cluster_without_queues_does_not_shrink_the_raft_log() {
    let disk = SimDisk::new(1);
    let (engine, _) = machines_with_a_batch(&disk);
    disk.note_calls();
    let compaction = Compaction { group: GROUP, first_kept: RaftIndex(1) };
    assert!(fatal_messages(&disk, engine, vec![CheckpointerInput::Compact(compaction)]).is_empty());
    let created = disk.calls().into_iter().filter(|call| call.operation == Operation::Create);
    assert_eq!(created.filter(|call| call.path.ends_with("sim.log.tmp")).count(), 1, "only the purge copies");
}
