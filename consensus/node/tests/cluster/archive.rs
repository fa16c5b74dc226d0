//! A node whose archive is slow, unavailable or damaged.

mod backups;
mod copies;
mod losses;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use tidelog_archive::{Archive, MemoryObjects, ObjectError, ObjectFuture, ObjectInfo, Objects};
use tidelog_consensus::core::ProposeError;
use tidelog_messages::protocol::{ArchiveReport, BackupProgress, BackupStep};
use tidelog_node::metrics::NodeMetrics;
use tidelog_node::runtime::{ArchiveConfig, Clock as _, DiskFullPolicy};
use tidelog_state::channels::settings::Setting;
use tidelog_state::channels::{ChannelChange, NewChannel};
use tidelog_state::command::{Command, MetaCommand};
use tidelog_testkit::eventually_async;
use tidelog_wire::ids::{ChannelUuid, GroupId, LogId, Offset, Partition};
use tokio::time::timeout;

use super::disks::FaultyDisk;
use super::nodes::{Cluster, TIMEOUT};

const SEGMENT_BYTES: u16 = 4096;

type HangingRequest = (String, Weak<()>);

/// An object store that a test can make refuse uploads.
#[derive(Debug, Default)]
struct Store {
    objects: MemoryObjects,
    refuses: AtomicBool,
    /// Whether it refuses uploads once the node expects an archive.
    is_mount_point: bool,
    /// Every operation on a name with this part fails, as if the store were unavailable.
    failing: Mutex<Option<String>>,
    /// If set, no operation ends. Has the name of each one, and a reference that is valid while its caller waits.
    hanging: Mutex<Option<Vec<HangingRequest>>>,
}

impl Store {
    fn unless_failing<'a, T: Send + 'a>(
        &self,
        name: &str,
        answer: impl FnOnce() -> ObjectFuture<'a, T>,
    ) -> ObjectFuture<'a, T> {
        if self.failing.lock().unwrap().as_ref().is_some_and(|part| name.contains(part)) {
            return unavailable(name);
        }
        if let Some(hanging) = self.hanging.lock().unwrap().as_mut() {
            let waiting = Arc::new(());
            hanging.push((name.to_owned(), Arc::downgrade(&waiting)));
            return Box::pin(async move {
                let _waiting = waiting;
                std::future::pending().await
            });
        }
        answer()
    }

    /// Whether a caller waits for an operation on a name with this part.
    fn is_awaited(&self, part: &str) -> bool {
        let hanging = self.hanging.lock().unwrap();
        hanging.iter().flatten().any(|(name, waiting)| name.contains(part) && waiting.strong_count() > 0)
    }
}

fn unavailable<'a, T: Send + 'a>(name: &str) -> ObjectFuture<'a, T> {
    let error = ObjectError::Unavailable { object: name.to_owned(), said: "a test".to_owned() };
    Box::pin(std::future::ready(Err(error)))
}

impl Objects for Store {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        if self.refuses.load(Ordering::Relaxed) {
            return unavailable(name);
        }
        self.unless_failing(name, || self.objects.put(name, content))
    }

    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> ObjectFuture<'a, Bytes> {
        self.unless_failing(name, || self.objects.get(name, bytes_max))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        self.unless_failing(prefix, || self.objects.list(prefix))
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.unless_failing(name, || self.objects.delete(name))
    }

    fn expect_archive(&self) {
        self.refuses.fetch_or(self.is_mount_point, Ordering::Relaxed);
    }
}

fn archive_config(store: &Arc<Store>) -> ArchiveConfig {
    ArchiveConfig {
        url: "memory".to_owned(),
        objects: Arc::<Store>::clone(store),
        segment_age: Duration::MAX,
        bytes_per_second: None,
        pause: Duration::from_millis(20),
        cache_bytes: 1 << 20,
        range_bytes_min: tidelog_archive::RANGE_BYTES_MIN,
        drill_every: None,
        when_disk_full: DiskFullPolicy::Refuse,
        backup_schedule: None,
    }
}

/// One node with an archive, and a log of which it keeps about one segment.
struct ArchivedCluster {
    cluster: Cluster,
    store: Arc<Store>,
    disk: Arc<FaultyDisk>,
    log: LogId,
    backups: AtomicU64,
}

impl ArchivedCluster {
    async fn start(change: impl Fn(&mut ArchiveConfig)) -> Self {
        let store = Arc::<Store>::default();
        let disk = Arc::<FaultyDisk>::default();
        let cluster = Cluster::bootstrap_with(1, |config| {
            config.storage = Arc::<FaultyDisk>::clone(&disk);
            config.tuning.checkpoints.bytes = 2_000;
            config.tuning.retention_pause = Duration::from_millis(20);
            config.archive = Some(archive_config(&store));
            change(config.archive.as_mut().unwrap());
        })
        .await;

        let name = "flights".to_owned();
        let uuid = ChannelUuid(1);
        let segment_bytes = SEGMENT_BYTES.into();
        let new = NewChannel { name, uuid, partitions: 1, replicas: None, segment_bytes };
        let log = LogId { generation: cluster.create(new).await, partition: Partition(0) };
        let this = Self { cluster, store, disk, log, backups: AtomicU64::new(0) };
        this.configure(log, Setting::LocalRetentionBytes, SEGMENT_BYTES.into()).await;
        this
    }

    async fn configure(&self, log: LogId, setting: Setting, value: i64) {
        let change = || ChannelChange::Settings { set: [(setting, value)].into(), reset: Vec::new() };
        let command = || MetaCommand::ChangeChannel { generation: log.generation, change: change() };
        self.cluster.propose(GroupId::META, || Command::Meta(command())).await;
    }

    /// Appends about five segments.
    async fn append(&self, log: LogId) {
        for _ in 0..20 {
            self.cluster.append(log, &"x".repeat(1000)).await;
        }
    }

    /// Archives records `0..20`. Then the store refuses `20..40`, and the disk becomes full.
    async fn fill_the_disk(&self) {
        self.append(self.log).await;
        self.back_up().await;
        self.store.refuses.store(true, Ordering::Relaxed);
        self.append(self.log).await;
        self.disk.full.store(true, Ordering::Relaxed);
        let is_refused = |answer: &Result<_, _>| matches!(answer, Err(ProposeError::DiskFull { .. }));
        self.cluster.appends_until(self.log, is_refused).await;
    }

    /// Does the step of a backup for the group of the log.
    async fn try_backup(&self) -> Result<(), String> {
        let group = self.cluster.group_of(self.log);
        let token = self.backups.fetch_add(1, Ordering::Relaxed);
        let name = token.to_string();
        let channels = vec!["flights".to_owned()];
        let saved = Vec::new();
        let step = BackupStep { name, token, channels, reads_back: true, group, saved };
        self.take_step(step, None).await.map(drop)
    }

    async fn take_step(&self, step: BackupStep, keep_ms: Option<u64>) -> Result<BackupProgress, String> {
        let ended = async {
            loop {
                match self.cluster.node(0).back_up(step.clone(), keep_ms, None).await.unwrap() {
                    BackupProgress::Working { .. } => {}
                    BackupProgress::Failed { reason, .. } => return Err(reason),
                    done @ (BackupProgress::Saved { .. } | BackupProgress::Complete { .. }) => {
                        return Ok(done);
                    }
                }
            }
        };
        timeout(TIMEOUT, ended).await.expect("the backup ends")
    }

    async fn back_up(&self) {
        self.try_backup().await.unwrap();
    }

    /// The first offset of the oldest archived segment.
    async fn oldest_archived(&self) -> Option<Offset> {
        self.archive().all_segments(self.log).await.unwrap().first().map(|segment| segment.base)
    }

    fn archive(&self) -> Archive {
        Archive::new(Arc::<Store>::clone(&self.store), self.cluster.node(0).archive_id().unwrap())
    }

    fn start_and_end(&self, log: LogId) -> (Offset, Offset) {
        let node = self.cluster.node(0);
        (node.log_start(log).unwrap(), node.reader(log).unwrap().end())
    }

    fn report(&self) -> ArchiveReport {
        self.cluster.node(0).archive_report().unwrap()
    }

    fn skipped(&self) -> u64 {
        self.metrics().archive_skipped_records.get()
    }

    fn metrics(&self) -> Arc<NodeMetrics> {
        self.cluster.node(0).metrics()
    }

    /// Overwrites the second half of each object whose name has this part.
    async fn damage(&self, part: &str) {
        let objects = &self.store.objects;
        for object in objects.list("").await.unwrap().into_iter().filter(|object| object.name.contains(part))
        {
            let mut content = objects.get(&object.name, object.len).await.unwrap().to_vec();
            let half = content.len() / 2;
            content[half..].fill(b'!');
            objects.put(&object.name, content.into()).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_a_full_disk_removes_no_record_that_the_archive_lacks() {
    let archived = ArchivedCluster::start(|_| {}).await;
    let name = "clock".to_owned();
    let uuid = ChannelUuid(2);
    let segment_bytes = SEGMENT_BYTES.into();
    let new = NewChannel { name, uuid, partitions: 1, replicas: None, segment_bytes };
    let other = LogId { generation: archived.cluster.create(new).await, partition: Partition(0) };
    archived.append(other).await;
    archived.append(other).await;
    archived.fill_the_disk().await;

    // Each of these limits takes effect in a later pass of retention than the one before.
    for kept in [30, 24, 18, 12, 6] {
        let (before, _) = archived.start_and_end(other);
        archived.configure(other, Setting::RetentionRecords, kept).await;
        archived.cluster.until("retention removes more", || archived.start_and_end(other).0 > before).await;
    }

    assert_eq!((archived.start_and_end(archived.log).0, archived.skipped()), (Offset(0), 0));
    assert!(archived.cluster.node(0).reader(archived.log).unwrap().start() <= Offset(20));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reported_gap_leaves_the_older_records_in_the_archive_until_they_expire() {
    let archived = ArchivedCluster::start(|archive| archive.when_disk_full = DiskFullPolicy::Remove).await;
    let cluster = &archived.cluster;
    let log = archived.log;
    archived.fill_the_disk().await;
    cluster.until("the node reports a gap", || archived.skipped() > 0).await;

    let (start, _) = archived.start_and_end(log);
    assert_eq!(archived.skipped(), start.get() - 20, "the archive has the records below 20");
    let first_file = cluster.node(0).reader(log).unwrap().segment_path(Offset(20));
    cluster.until("the files are deleted, although the disk is full", || !first_file.exists()).await;

    archived.store.refuses.store(false, Ordering::Relaxed);
    archived.disk.full.store(false, Ordering::Relaxed);
    cluster.appends_until(log, Result::is_ok).await;
    let (_, end) = archived.start_and_end(log);
    archived.back_up().await;
    assert_eq!(archived.oldest_archived().await, Some(Offset(0)));

    for name in archived.archive().backups().await.unwrap() {
        archived.archive().remove_backup(&name).await.unwrap();
    }

    // This keeps the records from 15 on, so only some of those before the gap expire.
    let kept = i64::try_from(end.get() - 15).unwrap();
    archived.configure(log, Setting::RetentionRecords, kept).await;

    let expired = async {
        while archived.oldest_archived().await == Some(Offset(0)) {
            cluster.something_changes().await;
        }
    };
    timeout(TIMEOUT, expired).await.expect("retention removes records before the gap");
    assert!(archived.oldest_archived().await.is_some_and(|oldest| oldest <= Offset(15)));
    assert_eq!(archived.start_and_end(log).0, start);

    let metrics = archived.metrics();
    let removed = metrics.removed_by(Setting::RetentionRecords).unwrap();
    assert!(removed.records.get() > 0 && removed.bytes.get() > 0, "{removed:?}");
}

/// Regression: the node measured the lag only after a pass without a failure. So the alert stayed silent while
/// the store was unavailable.
#[tokio::test(flavor = "multi_thread")]
async fn the_lag_grows_while_the_store_is_unavailable() {
    let archived = ArchivedCluster::start(|_| {}).await;
    let cluster = &archived.cluster;
    let metrics = archived.metrics();
    archived.store.refuses.store(true, Ordering::Relaxed);
    archived.append(archived.log).await;
    cluster.until("uploads fail", || metrics.archive_failures.get() > 0).await;

    let lag = metrics.archive_lag_s.get();
    cluster.until("the lag grows", || metrics.archive_lag_s.get() > lag).await;

    archived.store.refuses.store(false, Ordering::Relaxed);
    archived.back_up().await;
    cluster.until("the lag is gone", || metrics.archive_lag_s.get() == Some(0)).await;
}

/// Regression: the lag left out the logs that a new leader had not listed. While the store hung, it stayed 0.
#[tokio::test(flavor = "multi_thread")]
async fn the_lag_is_unknown_and_then_high_while_a_new_leader_cannot_list_the_archive() {
    let mut archived = ArchivedCluster::start(|_| {}).await;
    *archived.store.hanging.lock().unwrap() = Some(Vec::new());
    archived.append(archived.log).await;
    archived.cluster.stop(0).await;
    archived.cluster.start(0).await;
    archived.cluster.ready().await;

    let cluster = &archived.cluster;
    let lag = || archived.report().lag_seconds;
    cluster.until("the lag is unknown", || lag().is_none()).await;

    let is_high = || {
        cluster.clock.jump(Duration::from_secs(1));
        lag() > Some(0)
    };
    cluster.until("the unlisted records count as missing", is_high).await;
}

/// Regression: the node looked for abandoned backups only between two passes. With a slow store, a backup went on
/// for hours after its tool had ended.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_ends_after_its_tool_although_the_store_hangs() {
    let archived = ArchivedCluster::start(|_| {}).await;
    let cluster = &archived.cluster;
    let store = &archived.store;
    *store.hanging.lock().unwrap() = Some(Vec::new());
    archived.append(archived.log).await;
    cluster.until("the pass waits for the store", || store.is_awaited("")).await;

    let name = "gone".to_owned();
    let group = cluster.group_of(archived.log);
    let step =
        BackupStep { name, token: 1, channels: Vec::new(), reads_back: true, group, saved: Vec::new() };
    cluster.node(0).back_up(step, None, None).await.unwrap();
    cluster.until("the backup waits for the store", || store.is_awaited("/backups/gone/")).await;
    cluster.clock.jump(Duration::from_secs(60));
    cluster.until("the backup ends", || !store.is_awaited("/backups/gone/")).await;
}

/// Regression: after a restart, the name of a manifest was enough, and the node removed the only whole copy.
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_manifest_is_replaced_before_the_node_removes_its_segment() {
    let mut archived = ArchivedCluster::start(|_| {}).await;
    let log = archived.log;
    archived.configure(log, Setting::LocalRetentionBytes, -1).await;
    archived.append(log).await;
    archived.back_up().await;
    archived.cluster.stop(0).await;
    archived.damage(".json").await;
    archived.cluster.start(0).await;
    archived.cluster.ready().await;

    archived.configure(log, Setting::LocalRetentionBytes, SEGMENT_BYTES.into()).await;
    let node = archived.cluster.node(0);
    archived
        .cluster
        .until("the node removes records", || node.reader(log).unwrap().start() > Offset(0))
        .await;

    let read = node.archive_reader().unwrap().read(log, Offset(0), 1).await;
    assert_eq!(read.unwrap().next, Offset(1));
}

/// Regression: somebody copied the start of a trimmed log into the folder of another one. The node took it for its own,
/// and removed the only copies of the records below it.
#[tokio::test(flavor = "multi_thread")]
async fn the_start_of_another_log_removes_no_record() {
    let mut archived = ArchivedCluster::start(|_| {}).await;
    let log = archived.log;
    let archive = archived.archive();
    let store = Arc::clone(&archived.store);
    archived.append(log).await;
    archived.back_up().await;

    let local_start = || archived.cluster.node(0).reader(log).unwrap().start();
    archived.cluster.until("only the archive has some records", || local_start() >= Offset(8)).await;
    archived.cluster.stop(0).await;
    archive.record_start(LogId { partition: Partition(9), ..log }, Offset(8), &[]).await.unwrap();

    let other =
        store.list("").await.unwrap().into_iter().find(|object| object.name.ends_with(".start")).unwrap();
    let content = store.get(&other.name, other.len).await.unwrap();
    store.put(&other.name.replace("/9/", "/0/"), content).await.unwrap();

    archived.cluster.start(0).await;
    archived.cluster.ready().await;
    eventually_async("the node looks at the object", async || {
        archived.start_and_end(log).0 > Offset(0) || archive.stored_log(log).await.unwrap().starts.is_empty()
    })
    .await;
    assert_eq!(
        (archived.start_and_end(log).0, archived.oldest_archived().await),
        (Offset(0), Some(Offset(0)))
    );
}

/// Regression: after a restart, drills left out all segments that only the archive had.
#[tokio::test(flavor = "multi_thread")]
async fn drills_succeed_until_an_object_is_modified() {
    let mut archived =
        ArchivedCluster::start(|archive| archive.drill_every = Some(Duration::from_millis(10))).await;
    let log = archived.log;
    archived.append(log).await;
    archived.back_up().await;

    let cluster = &archived.cluster;
    let metrics = archived.metrics();
    cluster
        .until("only the archive has some", || cluster.node(0).reader(log).unwrap().start() > Offset(0))
        .await;
    cluster.until("drills succeed", || metrics.drills.get() > 3).await;
    assert_eq!(metrics.drills_failed.get(), 0);
    assert!(metrics.restore_s.get() > 0);

    archived.cluster.stop(0).await;
    archived.damage(&format!("/pieces/{log}/{:020}-", 0)).await;
    archived.cluster.start(0).await;
    archived.cluster.until("a drill fails", || archived.metrics().drills_failed.get() > 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_drill_stays_over_a_restart_until_a_backup_or_a_drill_has_read_its_records() {
    for drills_again in [false, true] {
        let mut archived =
            ArchivedCluster::start(|archive| archive.drill_every = Some(Duration::from_millis(10))).await;
        let log = archived.log;
        archived.append(log).await;
        archived.back_up().await;

        // While the file exists, a drill that fails repairs the archive from it.
        let first = archived.cluster.node(0).reader(log).unwrap().segment_path(Offset(0));
        archived.cluster.until("only the archive has the first segment", || !first.exists()).await;

        let objects = Arc::clone(&archived.store);
        let part = format!("/pieces/{log}/{:020}-", 0);
        let all = objects.list("").await.unwrap();
        let piece = all.iter().find(|object| object.name.contains(&part)).unwrap();
        let intact = objects.get(&piece.name, piece.len).await.unwrap();
        archived.damage(&part).await;
        archived.cluster.has_event("a drill could not restore the offsets 0..").await;

        archived.cluster.stop(0).await;
        if !drills_again {
            archived.cluster.config_mut(0).archive.as_mut().unwrap().drill_every = None;
        }

        archived.cluster.start(0).await;
        let has_failed = || archived.report().drill.is_some_and(|drill| drill.error.is_some());
        archived.cluster.until("the failure is known again", has_failed).await;
        assert!(archived.try_backup().await.is_err() && has_failed());
        archived.cluster.has_event("failed: E1256").await;

        objects.put(&piece.name, intact).await.unwrap();
        if !drills_again {
            archived.back_up().await;
        }
        archived.cluster.until("the failure is gone", || !has_failed()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_report_names_the_error_of_the_store_until_it_works_again() {
    let archived = ArchivedCluster::start(|_| {}).await;
    archived.store.refuses.store(true, Ordering::Relaxed);
    archived.append(archived.log).await;
    let fails = || archived.report().failing.is_some_and(|(_, error)| error.contains("a test"));
    archived.cluster.until("archiving fails", fails).await;
    archived.store.refuses.store(false, Ordering::Relaxed);
    archived.cluster.until("archiving works", || archived.report().failing.is_none()).await;
}

/// Regression: a change of any setting of the archive made the node forget that its store fails, so the verdict was healthy.
#[tokio::test(flavor = "multi_thread")]
async fn a_store_keeps_its_error_when_another_setting_changes() {
    let archived = ArchivedCluster::start(|_| {}).await;
    archived.store.refuses.store(true, Ordering::Relaxed);
    archived.append(archived.log).await;
    archived.cluster.until("archiving fails", || archived.report().failing.is_some()).await;
    let changed = ArchiveConfig { cache_bytes: 2 << 20, ..archive_config(&archived.store) };
    archived.cluster.node(0).use_archive(Some(changed));
    assert!(archived.report().failing.is_some());
    archived.store.refuses.store(false, Ordering::Relaxed);
    archived.cluster.until("archiving works", || archived.report().failing.is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_fails_if_the_archive_has_lost_a_segment() {
    let mut archived =
        ArchivedCluster::start(|archive| archive.drill_every = Some(Duration::from_millis(10))).await;
    let log = archived.log;
    archived.append(log).await;
    archived.back_up().await;

    let cluster = &archived.cluster;
    cluster
        .until("only the archive has some", || cluster.node(0).reader(log).unwrap().start() > Offset(0))
        .await;
    let archive = archived.archive();

    archived.cluster.stop(0).await;
    archive.remove(&archive.all_segments(log).await.unwrap()[0]).await.unwrap();
    archived.cluster.start(0).await;
    archived.cluster.until("a drill fails", || archived.metrics().drills_failed.get() > 0).await;
}

/// A replica may keep removed files although no entry is on its way, for example after it has lagged.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_with_a_full_disk_takes_two_checkpoints() {
    let archived = ArchivedCluster::start(|_| {}).await;
    let cluster = &archived.cluster;
    let group = archived.cluster.group_of(archived.log);
    cluster.append(archived.log, "the only one").await;
    let last = cluster.node(0).status(group).unwrap().last;
    archived.disk.full.store(true, Ordering::Relaxed);
    // The raft log is compacted up to the older checkpoint.
    cluster.until("both checkpoints are new", || cluster.node(0).status(group).unwrap().first > last).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_keep_to_their_bandwidth() {
    let archived = ArchivedCluster::start(|archive| archive.bytes_per_second = Some(20_000)).await;
    let begun = archived.cluster.clock.now();
    archived.append(archived.log).await;
    archived.back_up().await;
    assert!(archived.metrics().archived_bytes.get() > 20_000);
    assert!(archived.cluster.clock.now() - begun > Duration::from_secs(1));
}
