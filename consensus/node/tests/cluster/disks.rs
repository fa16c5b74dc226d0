//! Disks that fail for a while: the node continues as well as possible, the others take over, and
//! everything recovers when the disk works again. Nobody restarts a node.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tidelog_consensus::core::ProposeError;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{DirEntry, DirectoryLock, File, FileFacts, OpenMode, Position, Storage};
use tidelog_state::command::Command;
use tidelog_state::logs::LogCommand;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{GroupId, LogId, Offset, TimestampMs};
use tokio::time::timeout;

use super::nodes::{Cluster, TIMEOUT, batch};

/// The operating system's files, with disk errors that a test can switch on.
#[derive(Debug, Default)]
pub(crate) struct FaultyDisk {
    /// Reports that no byte is free.
    pub(crate) full: AtomicBool,
    /// Writes to segments fail.
    refuses_writes: Arc<AtomicBool>,
    /// Renames of segments fail.
    refuses_renames: AtomicBool,
    /// Inode number of a segment that cannot be read. 0: none.
    unreadable: Arc<AtomicU64>,
}

/// The operating system's number for a read error of the disk.
const EIO: i32 = 5;

fn refused() -> io::Error {
    io::Error::other("refused by the test")
}

fn is_in_a_log(path: &Path) -> bool {
    path.components().any(|part| part.as_os_str() == "logs")
}

impl FaultyDisk {
    fn for_each_of(count: usize) -> Vec<Arc<Self>> {
        (0..count).map(|_| Arc::default()).collect()
    }
}

impl Storage for FaultyDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let file = OsStorage.open(path, mode)?;
        if !is_in_a_log(path) {
            return Ok(file);
        }

        let inode = OsStorage.facts(path)?.inode;
        let refuses = Arc::clone(&self.refuses_writes);
        let unreadable = Arc::clone(&self.unreadable);
        Ok(Arc::new(Segment { file, refuses, inode, unreadable }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        OsStorage.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        OsStorage.create_dir(dir)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        OsStorage.remove_dir(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if is_in_a_log(to) && self.refuses_renames.load(Ordering::Relaxed) {
            return Err(refused());
        }
        OsStorage.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsStorage.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        OsStorage.sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        if self.full.load(Ordering::Relaxed) { Ok(0) } else { OsStorage.free_bytes(dir) }
    }

    fn facts(&self, path: &Path) -> io::Result<FileFacts> {
        OsStorage.facts(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirectoryLock>> {
        OsStorage.lock(path)
    }
}

#[derive(Debug)]
struct Segment {
    file: Arc<dyn File>,
    refuses: Arc<AtomicBool>,
    inode: u64,
    unreadable: Arc<AtomicU64>,
}

impl File for Segment {
    fn ready(&self) -> io::Result<()> {
        self.file.ready()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, position: Position, buf: &mut [u8]) -> io::Result<()> {
        if self.unreadable.load(Ordering::Relaxed) == self.inode {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        self.file.read_at(position, buf)
    }

    fn write_at(&self, position: Position, parts: &[&[u8]]) -> io::Result<()> {
        if self.refuses.load(Ordering::Relaxed) {
            return Err(refused());
        }
        self.file.write_at(position, parts)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file.truncate(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }
}

/// Three nodes, each on its own disk with switchable errors.
async fn three_on(disks: &[Arc<FaultyDisk>]) -> Cluster {
    let next = Mutex::new(disks.iter());
    Cluster::bootstrap_with(3, |config| {
        config.storage = Arc::<FaultyDisk>::clone(next.lock().unwrap().next().unwrap());
        config.tuning.checkpoints.bytes = 2_000;
    })
    .await
}

impl Cluster {
    /// The leader's current result for an append.
    async fn try_append(&self, log: LogId, value: &str) -> Result<Outcome, ProposeError> {
        let group = self.group_of(log);
        let Some(leader) = self.leads(log) else { return Err(ProposeError::NotReady { group }) };
        let command = Command::Append { log, append_time: TimestampMs(1), batch: batch(value) };
        // Longer than the test waits, so no result can be a timeout.
        self.node(leader).submit(group, command, 2 * TIMEOUT).await
    }

    /// The node that leads the log's group and serves, if there is one.
    fn leads(&self, log: LogId) -> Option<usize> {
        let leader = self.leaders().get(&self.group_of(log))?.leader?;
        usize::try_from(leader.get()).ok()
    }

    /// Repeats an append until its result is `wanted`.
    pub(crate) async fn appends_until(
        &self,
        log: LogId,
        wanted: impl Fn(&Result<Outcome, ProposeError>) -> bool,
    ) {
        let answered = async {
            while !wanted(&self.try_append(log, "try").await) {
                self.something_changes().await;
            }
        };
        timeout(TIMEOUT, answered).await.expect("the answer that was asked for");
    }
}

/// Regression: a leader with a full disk refused appends while two others had free space. When two
/// disks were full, it still proposed entries that could never become durable.
#[tokio::test(flavor = "multi_thread")]
async fn one_full_disk_moves_leadership_and_two_stop_appends_until_space_is_free() {
    let disks = FaultyDisk::for_each_of(3);
    let cluster = three_on(&disks).await;
    let log = cluster.create_channel("flights", 1).await;
    let group = cluster.group_of(log);
    let first = cluster.leader_of(log).await;
    cluster.append(log, "before").await;

    disks[first].full.store(true, Ordering::Relaxed);
    let full = cluster.node(first).identity().node;
    cluster
        .until("other nodes lead all groups", || {
            let statuses = cluster.node(first).group_status();
            statuses.iter().all(|status| status.leader.is_some_and(|leader| leader != full))
        })
        .await;
    cluster.appends_until(log, |answer| matches!(answer, Ok(Outcome::Appended { .. }))).await;

    disks[(first + 1) % 3].full.store(true, Ordering::Relaxed);
    cluster.appends_until(log, |answer| matches!(answer, Err(ProposeError::DiskFull { .. }))).await;
    // Operations that free space still work.
    let trimmed = cluster
        .propose(group, || Command::Log { log, command: LogCommand::SetLogStart { start: Offset(1) } })
        .await;
    assert!(matches!(trimmed, Outcome::LogStartSet { .. }), "{trimmed:?}");

    for disk in &disks {
        disk.full.store(false, Ordering::Relaxed);
    }
    cluster.appends_until(log, |answer| matches!(answer, Ok(Outcome::Appended { .. }))).await;
}

/// Regression: nodes with a full disk report this in messages for a reserved group id. Echoes used
/// the same id. The leader treated the reports as broken echoes, closed the connections, and still
/// proposed entries that could never become durable.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_refuses_appends_while_both_other_disks_are_full() {
    let disks = FaultyDisk::for_each_of(3);
    let cluster = three_on(&disks).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append(log, "before").await;

    let refused = async {
        loop {
            // If another node takes over, its disk has free space, and the other two are full.
            let leader = cluster.leader_of(log).await;
            for (node, disk) in disks.iter().enumerate() {
                disk.full.store(node != leader, Ordering::Relaxed);
            }
            if matches!(cluster.try_append(log, "try").await, Err(ProposeError::DiskFull { .. })) {
                break;
            }
            cluster.something_changes().await;
        }
    };
    timeout(TIMEOUT, refused).await.expect("the leader hears of the others' disks");
}

/// Regression: after a write error a replica stopped until the node was restarted.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_recovers_by_itself_after_a_disk_error_ends() {
    let disks = FaultyDisk::for_each_of(3);
    let cluster = three_on(&disks).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append(log, "before").await;

    let group = cluster.group_of(log);
    let refused = cluster.leader_of(log).await;
    disks[refused].refuses_writes.store(true, Ordering::Relaxed);
    // The first append is committed, but only the other nodes know its outcome. It must still be
    // answered.
    cluster.appends_until(log, |answer| matches!(answer, Ok(Outcome::Appended { .. }))).await;
    stopped_by(&cluster, refused, group, "E1262").await;

    disks[refused].refuses_writes.store(false, Ordering::Relaxed);
    cluster.append(log, "after").await;
    cluster.records(log, &[0, 1, 2]).await;
    cluster.ready().await;
}

/// Regression: a follower could not install a snapshot because of a disk error. An installation
/// cannot be cancelled, and it was not retried while the node ran.
#[tokio::test(flavor = "multi_thread")]
async fn the_installation_of_a_snapshot_is_finished_after_a_disk_error_ends() {
    const AWAY: usize = 2;
    for restarted in [false, true] {
        let disks = FaultyDisk::for_each_of(3);
        let mut cluster = three_on(&disks).await;
        let log = cluster.create_channel("flights", 1).await;
        cluster.append(log, "before").await;
        cluster.caught_up(AWAY, log, Offset(1)).await;

        let group = cluster.group_of(log);
        cluster.kill(AWAY).await;
        cluster.until_compacted(log).await;

        disks[AWAY].refuses_renames.store(true, Ordering::Relaxed);
        cluster.start(AWAY).await;
        stopped_by(&cluster, AWAY, group, "E1238").await;
        if restarted {
            cluster.kill(AWAY).await;
            cluster.start(AWAY).await;
            stopped_by(&cluster, AWAY, group, "E12").await;
        }

        disks[AWAY].refuses_renames.store(false, Ordering::Relaxed);
        cluster.records(log, &[0, AWAY]).await;
    }
}

/// A segment is damaged on one node. Readers get an error that names the damage, and later the
/// data.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_bytes_are_fetched_from_another_replica_while_writes_go_on() {
    const DAMAGED: usize = 1;
    let mut cluster = three_on(&FaultyDisk::for_each_of(3)).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append_numbered(log, 200).await;
    cluster.caught_up(DAMAGED, log, Offset(200)).await;
    cluster.stop(DAMAGED).await;

    let dir = cluster.data_dir(DAMAGED).join("logs").join(log.generation.to_string());
    let path = dir.join(log.partition.to_string()).join("00000000000000000000.seg");
    let file = OsStorage.open(&path, OpenMode::ReadWrite).unwrap();
    file.write_at(Position(file.len().unwrap() / 2), &[&[0xa5; 300]]).unwrap();
    drop(file);
    cluster.start(DAMAGED).await;

    // A read finds the damage.
    cluster.caught_up(DAMAGED, log, Offset(200)).await;
    let reader = cluster.node(DAMAGED).reader(log).unwrap();
    assert!((0..200).any(|offset| reader.read(Offset(offset), 1).is_err()), "nothing is damaged");
    assert!(!reader.damage().is_empty());

    drop(reader);
    let mended = async {
        while cluster.node(DAMAGED).reader(log).is_none_or(|reader| !reader.damage().is_empty()) {
            cluster.append(log, "meanwhile").await;
        }
    };
    assert!(timeout(TIMEOUT, mended).await.is_ok(), "they stay damaged");
    cluster.records(log, &[0, DAMAGED]).await;
}

/// Regression: a damaged range was repaired only after a reader had found it, and each repair
/// restarted the replica. Now the first finding causes a check of the whole log, and one restart
/// repairs everything.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_damage_found_causes_one_repair_of_the_whole_log() {
    const DAMAGED: usize = 1;
    let mut cluster = three_on(&FaultyDisk::for_each_of(3)).await;
    let log = cluster.create_channel("flights", 1).await;
    let large = "x".repeat(300_000);
    for number in 0..12 {
        cluster.append(log, &format!("record {number} {large}")).await;
    }

    cluster.caught_up(DAMAGED, log, Offset(12)).await;
    cluster.stop(DAMAGED).await;
    let dir = cluster.data_dir(DAMAGED).join("logs").join(log.generation.to_string());
    let dir = dir.join(log.partition.to_string());
    let segments = OsStorage.list(&dir).unwrap();
    assert!(segments.len() > 3, "{segments:?}");
    for segment in &segments {
        let file = OsStorage.open(&dir.join(&segment.name), OpenMode::ReadWrite).unwrap();
        file.write_at(Position(100_000), &[&[0xa5; 300]]).unwrap();
    }

    cluster.start(DAMAGED).await;
    cluster.caught_up(DAMAGED, log, Offset(12)).await;

    let reader = cluster.node(DAMAGED).reader(log).unwrap();
    assert!(reader.read(Offset(0), 1).is_err(), "one read, of the first segment");
    drop(reader);

    let installed = || cluster.node(DAMAGED).metrics().snapshots_installed.get();
    // Nothing is appended meanwhile. Otherwise the replica could miss compacted entries during its
    // restart, and install another snapshot.
    let before = installed();
    cluster
        .until("the log is whole again", || {
            let reader = cluster.node(DAMAGED).reader(log);
            installed() > before && reader.is_some_and(|reader| reader.damage().is_empty())
        })
        .await;
    cluster.records(log, &[0, DAMAGED]).await;
    assert_eq!(installed(), before + 1, "one repair for all of them");
}

/// A disk loses a segment to read errors that do not pass. Nobody reads it. The node has to notice that, and
/// to fetch the records from another node, which writes them to a new file.
#[tokio::test(flavor = "multi_thread")]
async fn records_that_the_disk_cannot_read_are_fetched_from_another_replica() {
    const DAMAGED: usize = 1;
    let disks = FaultyDisk::for_each_of(3);
    let next = Mutex::new(disks.iter());
    let cluster = Cluster::bootstrap_with(3, |config| {
        config.storage = Arc::<FaultyDisk>::clone(next.lock().unwrap().next().unwrap());
        config.tuning.scrub_interval = Duration::from_secs(10);
    })
    .await;
    let log = cluster.create_channel("flights", 1).await;
    let large = "x".repeat(300_000);

    for number in 0..8 {
        cluster.append(log, &format!("record {number} {large}")).await;
    }

    cluster.caught_up(DAMAGED, log, Offset(8)).await;
    let path = cluster.node(DAMAGED).reader(log).unwrap().segment_path(Offset(0));
    let inode = || OsStorage.facts(&path).map_or(0, |facts| facts.inode);
    let lost = inode();
    disks[DAMAGED].unreadable.store(lost, Ordering::Relaxed);
    cluster.until("the segment is a new file", || ![0, lost].contains(&inode())).await;
    cluster.records(log, &[0, DAMAGED]).await;
}

/// Regression: a scrub only logged that the disk refuses the only copy of some records. The verdict stayed healthy.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_reports_what_the_disk_refuses_until_it_reads_it_again() {
    let disk = Arc::<FaultyDisk>::default();
    let cluster = Cluster::bootstrap_with(1, |config| {
        config.storage = Arc::<FaultyDisk>::clone(&disk);
        config.tuning.scrub_interval = Duration::from_secs(1);
    })
    .await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append(log, "record").await;

    let node = cluster.node(0);
    let reader = cluster.node(0).reader(log).unwrap();
    disk.unreadable.store(OsStorage.facts(&reader.segment_path(Offset(0))).unwrap().inode, Ordering::Relaxed);
    cluster.until("a scrub is refused", || node.readers().refused_logs() == [log]).await;
    disk.unreadable.store(0, Ordering::Relaxed);
    assert_eq!(reader.read(Offset(0), 1).unwrap().next, Offset(1));
    cluster.until("the refusal has ended", || node.readers().refused_logs().is_empty()).await;
}

/// Waits until a node's replica of the group has stopped with this error code.
async fn stopped_by(cluster: &Cluster, node: usize, group: GroupId, code: &str) {
    let mut statuses = cluster.node(node).watch_statuses();
    let stopped = statuses.wait_for(|statuses| {
        let mut halted = statuses.iter().filter(|status| status.group == group);
        halted.any(|status| status.halted.as_ref().is_some_and(|why| why.to_string().contains(code)))
    });
    let waited = timeout(TIMEOUT, stopped).await.map(drop);
    assert!(waited.is_ok(), "node {node} does not stand still: {}", cluster.seen());
}
