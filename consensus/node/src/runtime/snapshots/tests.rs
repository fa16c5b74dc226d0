//! The snapshot manager: errors of the disk, exports that wait for a checkpoint or expire, and the
//! cleanup of staged files.

use std::io::Error;
use std::path::{Path, PathBuf};

use tidelog_consensus::core::EntryId;
use tidelog_consensus::raft_log::{GroupWrite, InstallChange, InstallMark, SimLog, SimLogOptions};
use tidelog_consensus::snapshot::{Fetcher, Manifest, staged_groups};
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_state::machine::Machines;

use tidelog_engine::directory::SystemClock;
use tidelog_wire::ids::{ClusterId, RaftIndex, Term};

use super::super::one_log::{GROUP, machines_with_a_batch};
use super::super::one_node::executor;
use super::*;
use crate::runtime::threads::apply_queue::ApplyInput;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The snapshot manager of a node that has applied entry 3. The only checkpoint is the group's
/// first one.
struct Fixture {
    disk: SimDisk,
    machines: Machines,
    raft_log: Arc<dyn RaftLog>,
    inbox: Arc<Inbox>,
    apply: Arc<ApplyQueue>,
    snapshots: Arc<SnapshotManager>,
}

/// Snapshot metadata from another node.
fn offered() -> SnapshotFetch {
    let snapshot = EntryId { index: RaftIndex(90), term: Term(4) };
    SnapshotFetch { group: GROUP, from: NodeId(1), snapshot, digest: 7, manifest_bytes: 100 }
}

impl Fixture {
    fn new(prepare: impl FnOnce(&SimDisk)) -> Self {
        let disk = SimDisk::new(1);
        let (engine, machines) = machines_with_a_batch(&disk);
        prepare(&disk);

        let options = SimLogOptions::default();
        let raft_log: Arc<dyn RaftLog> =
            Arc::new(SimLog::open(disk.storage(), Path::new("/data/raft"), options).unwrap());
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
        let snapshots = SnapshotManager::new(engine, Arc::clone(&raft_log), wiring);
        Self { disk, machines, raft_log, inbox, apply, snapshots }
    }

    /// With files in staging that were fetched before the node started.
    fn with_staged() -> Self {
        Self::new(|disk| {
            let dir = Path::new("/data");
            drop(Fetcher::new(disk.storage(), dir, ClusterId(1), offered()).unwrap());
        })
    }

    fn has_staged(&self) -> bool {
        staged_groups(self.disk.storage().as_ref(), Path::new("/data")) == [GROUP]
    }

    /// Sets the time, and waits for the tasks that this starts.
    async fn at(&self, seconds: u64) {
        self.snapshots.expire(Duration::from_secs(seconds));
        self.settled().await;
    }

    async fn settled(&self) {
        let tasks = std::mem::take(&mut *self.snapshots.tasks.lock());
        for task in tasks {
            tokio::time::timeout(TIMEOUT, task).await.expect("the task ends").unwrap();
        }
    }

    /// Writes a checkpoint of all applied entries, as the checkpointer does.
    async fn checkpoint(&self) {
        let job =
            self.machines.checkpoint_job(GROUP, EntryId { index: RaftIndex(3), term: Term(2) }).unwrap();
        job.run().unwrap();
        self.snapshots.checkpointed(GROUP);
        self.settled().await;
    }

    /// The last entries of the snapshots that were exported since the last call.
    fn offers(&self) -> Vec<RaftIndex> {
        let offer = |input| {
            if let Input::SnapshotExported { offer, .. } = input { Some(offer.snapshot.index) } else { None }
        };
        self.inbox.taken().into_iter().filter_map(offer).collect()
    }

    /// Whether a checkpoint was requested since the last call.
    fn wants_checkpoint(&self) -> bool {
        let soon =
            |input: &ApplyInput| matches!(input, ApplyInput::CheckpointSoon(groups) if *groups == [GROUP]);
        self.apply.taken().iter().any(soon)
    }
}

/// A follower needs a newer checkpoint if it became a member after the newest one.
#[tokio::test]
async fn an_export_waits_for_a_checkpoint_that_is_new_enough() {
    let fixture = Fixture::new(|_| {});
    fixture.snapshots.export(ExportRequest { group: GROUP, at_least: RaftIndex(3) });
    assert!(fixture.offers().is_empty() && fixture.wants_checkpoint());
    fixture.at(1).await;
    assert!(fixture.wants_checkpoint(), "the request is repeated");
    fixture.checkpoint().await;
    assert_eq!(fixture.offers(), [RaftIndex(3)]);
    fixture.at(2).await;
    assert!(!fixture.wants_checkpoint(), "no export waits for a checkpoint");
}

#[tokio::test]
async fn an_export_that_waits_too_long_is_dropped() {
    let fixture = Fixture::new(|_| {});
    fixture.snapshots.export(ExportRequest { group: GROUP, at_least: RaftIndex(3) });
    fixture.at(1).await;
    assert!(fixture.wants_checkpoint());
    fixture.at(31).await;
    assert!(!fixture.wants_checkpoint());
    fixture.checkpoint().await;
    assert_eq!(fixture.offers(), []);
}

#[tokio::test]
async fn an_unused_export_ends_and_the_core_is_told() {
    let fixture = Fixture::new(|_| {});
    fixture.snapshots.export(ExportRequest { group: GROUP, at_least: RaftIndex(1) });
    assert_eq!(fixture.offers(), [RaftIndex(1)]);

    let withdrawn = || {
        let told = fixture.inbox.taken();
        told.iter().any(|input| matches!(input, Input::SnapshotWithdrawn { group: GROUP, .. }))
    };
    fixture.at(60).await;
    assert!(!withdrawn());
    fixture.at(61).await;
    assert!(withdrawn());
}

/// A replica that has lost segments requests a manifest, although no leader has sent it metadata.
#[tokio::test]
async fn a_peer_can_request_the_newest_manifest() {
    let fixture = Fixture::new(|_| {});
    let ask = |at_least| {
        let request = SnapshotRequest { group: GROUP, digest: at_least, part: SnapshotPart::Newest };
        fixture.snapshots.open(NodeId(1), request.encode())
    };
    let refused = ask(3).err().unwrap().to_string();
    assert!(refused.starts_with("E1243") && fixture.wants_checkpoint(), "{refused}");

    fixture.checkpoint().await;
    let mut served = ask(3).unwrap();
    let length = usize::try_from(served.total()).unwrap();
    let manifest = Manifest::decode(&served.read(0, length).unwrap()).unwrap();
    assert_eq!(manifest.snapshot.index, RaftIndex(3));
    assert!(ask(4).is_err());
}

#[tokio::test]
async fn files_of_a_cancelled_fetch_are_removed_after_ten_minutes() {
    let fixture = Fixture::with_staged();
    fixture.at(5).await;
    fixture.at(604).await;
    assert!(fixture.has_staged(), "the next fetch may reuse the files");
    fixture.at(605).await;
    assert!(!fixture.has_staged());
}

/// An interrupted or imminent installation has the only data of the replica.
///
/// Regression: staged files stayed until the next start if the replica ended during the fetch. After a
/// restart of the replica, two fetches could write the same files.
#[tokio::test]
async fn files_that_an_installation_or_a_fetch_needs_are_kept() {
    let marked = Fixture::with_staged();
    let mark = InstallMark { index: RaftIndex(90), term: Term(4), digest: 7 };
    let write = GroupWrite { install: InstallChange::Set(mark), ..GroupWrite::new(GROUP) };
    marked.raft_log.write(&[write], true).unwrap();

    let wanted = Fixture::with_staged();
    wanted.snapshots.fetches.lock().entry(GROUP).or_default().wanted = Some(offered());
    for fixture in [&marked, &wanted] {
        for minutes in 0..60 {
            fixture.at(minutes * 60).await;
        }
        assert!(fixture.has_staged());
    }

    // Once no fetch needs the files, the ten minutes start.
    wanted.snapshots.release_fetch(GROUP);
    wanted.at(4_000).await;
    assert!(wanted.has_staged());
    wanted.at(4_600).await;
    assert!(!wanted.has_staged());
}

/// After a failed sync of a staged or installed file, the kernel may treat the lost bytes as
/// written. A retry would then install a snapshot that is not on disk. After other errors the
/// installation is retried.
///
/// Regression: if the disk refused to read a raft log entry while a replica restarted, the whole node ended.
#[tokio::test]
async fn only_errors_that_leave_the_disk_unknown_end_the_process() {
    let disk = SimDisk::new(1);
    let (engine, _machines) = machines_with_a_batch(&disk);
    let raft_log: Arc<dyn RaftLog> =
        Arc::new(SimLog::open(disk.storage(), Path::new("/data/raft"), SimLogOptions::default()).unwrap());
    let ended: Arc<Mutex<Vec<String>>> = Arc::default();
    let says = Arc::clone(&ended);
    let fatal = FatalHook::new(move |message| says.lock().push(message.to_owned()));
    let wiring = SnapshotWiring {
        inbox: Arc::new(Inbox::new(executor())),
        apply: Arc::new(ApplyQueue::new()),
        metrics: Arc::default(),
        executor: executor(),
        clock: Arc::new(SystemClock::default()),
        fatal,
    };
    let snapshots = SnapshotManager::new(engine, raft_log, wiring);

    snapshots.end_if_fatal(SnapshotError::DiskFull { group: GROUP, needed: 10, free: 1 });
    let path = PathBuf::from("/data/staging/1");
    let unreadable = SnapshotError::Io { path: path.clone(), action: "read", source: Error::other("gone") };
    snapshots.end_if_fatal(unreadable);

    // If the disk refuses to read an entry while a replica restarts, only that replica is affected.
    let refused = || RaftLogError::Io { path: path.clone(), action: "read", source: Error::other("gone") };
    snapshots.end_if_fatal(SnapshotError::Unread(refused()));
    snapshots.end_if_fatal(SnapshotError::RaftLog(RaftLogError::Full {
        path: path.clone(),
        source: Error::other("full"),
    }));
    assert!(ended.lock().is_empty());

    let unsynced = snapshots
        .end_if_fatal(SnapshotError::SyncFailed { path: path.clone(), source: Error::other("gone") });
    let unwritten = snapshots.end_if_fatal(SnapshotError::RaftLog(refused()));
    assert_eq!(*ended.lock(), [unsynced.to_string(), unwritten.to_string()]);
}
