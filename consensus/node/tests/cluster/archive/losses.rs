//! The store loses objects that the node had verified, or fails for one channel.

use tidelog_archive::{ArchivedSegment, CheckDepth};
use tidelog_state::channels::settings::COMPACT;
use tidelog_state::logs::LogCommand;
use tidelog_wire::batch::Codec;
use tidelog_wire::ids::TimestampMs;
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use super::*;

impl ArchivedCluster {
    /// A node that keeps all of its records, which are archived, too.
    async fn with_two_copies() -> Self {
        let archived = Self::start(|_| {}).await;
        archived.configure(archived.log, Setting::LocalRetentionBytes, -1).await;
        archived.append(archived.log).await;
        archived.back_up().await;
        archived
    }

    /// Deletes each object whose name has this part.
    pub(super) async fn lose(&self, part: &str) {
        for object in
            self.store.objects.list("").await.unwrap().iter().filter(|object| object.name.contains(part))
        {
            self.store.objects.delete(&object.name).await.unwrap();
        }
    }

    /// Reads all archived segments back. Returns the offset up to which they are whole, without a gap.
    async fn whole_until(&self, log: LogId) -> Offset {
        let archive = self.archive();
        let mut end = Offset(0);
        for segment in archive.all_segments(log).await.unwrap() {
            if segment.base == end && archive.verify(&segment, CheckDepth::Contents).await.is_ok() {
                end = segment.end;
            }
        }
        end
    }

    /// Archives a segment each with a key, its tombstone and another key. Then the node compacts the first two.
    async fn compact_a_key_away(&self) -> [ArchivedSegment; 3] {
        let cluster = &self.cluster;
        let log = self.log;
        self.configure(log, Setting::LocalRetentionBytes, -1).await;
        // The newest segment is never compacted.
        for (key, value) in [(b"key", Some(&b"secret"[..])), (b"key", None), (b"end", Some(b"newest"))] {
            let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
            assert_eq!(builder.push(TimestampMs(1), Some(key), value, &[]), Ok(PushOutcome::Taken));
            let batch = builder.build(None).unwrap().bytes().clone();
            let append_time = cluster.node(0).append_time();
            cluster
                .propose(cluster.group_of(log), || Command::Append { log, append_time, batch: batch.clone() })
                .await;
            self.back_up().await;
        }

        let segments = self.archive().all_segments(log).await.unwrap().try_into().unwrap();
        self.configure(log, Setting::DeleteRetentionMs, 0).await;
        self.configure(log, Setting::CleanupPolicy, COMPACT).await;

        let compacted = async {
            while cluster.node(0).reader(log).unwrap().compacted().tombstones < Offset(2) {
                cluster.propose(cluster.group_of(log), || Command::Checkpoint).await;
            }
        };
        timeout(TIMEOUT, compacted).await.expect("compaction removes the key and its tombstone");
        segments
    }

    async fn until_removed(&self, end: Offset) {
        let start = || self.cluster.node(0).reader(self.log).unwrap().start();
        self.cluster.until("the node removes its copies", || start() >= end).await;
    }
}

/// Regression: the node remembered its uploads. A backup succeeded although a lifecycle rule had deleted them.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_uploads_what_the_store_has_lost_or_changed() {
    let archived = ArchivedCluster::with_two_copies().await;
    archived.lose("/logs/").await;
    archived.back_up().await;
    assert_eq!(archived.whole_until(archived.log).await, Offset(20));
    archived.damage("/pieces/").await;
    archived.back_up().await;
    assert_eq!(archived.whole_until(archived.log).await, Offset(20));
}

/// Regression: a node that had never seen the directory of the archive took an empty mount point for a new one.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_learns_from_the_catalogue_that_its_directory_must_have_an_archive() {
    let mut archived = ArchivedCluster::start(|config| "file:///archive/".clone_into(&mut config.url)).await;
    archived.cluster.knows(0, "the directory", |catalogue| catalogue.has_archive("file:///archive")).await;
    archived.cluster.stop(0).await;
    let empty = Arc::new(Store { is_mount_point: true, ..Store::default() });
    archived.cluster.config_mut(0).archive.as_mut().unwrap().objects = Arc::<Store>::clone(&empty);
    archived.cluster.start(0).await;
    archived.cluster.until("archiving fails", || archived.report().failing.is_some()).await;
    assert!(empty.objects.list("").await.unwrap().is_empty());
}

/// Regression: the local limits trusted an upload of long ago, and removed the only whole copy.
#[tokio::test(flavor = "multi_thread")]
async fn the_node_reads_the_archived_copy_back_before_it_removes_its_own() {
    let archived = ArchivedCluster::with_two_copies().await;
    archived.damage("/pieces/").await;
    archived.configure(archived.log, Setting::LocalRetentionBytes, SEGMENT_BYTES.into()).await;
    archived.until_removed(Offset(10)).await;
    let start = archived.cluster.node(0).reader(archived.log).unwrap().start();
    assert!(archived.whole_until(archived.log).await >= start);
}

/// Regression: only the backup named the loss, and the cluster stayed healthy.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_names_records_that_only_the_archive_had_until_an_operator_accepts_the_loss() {
    let archived = ArchivedCluster::start(|_| {}).await;
    let log = archived.log;
    archived.append(log).await;
    archived.back_up().await;
    archived.until_removed(Offset(10)).await;

    let first = archived.archive().all_segments(log).await.unwrap()[0];
    archived.damage(&format!("/pieces/{log}/{:020}-", 0)).await;
    let refused = archived.try_backup().await.unwrap_err();
    assert!(refused.contains("E1256") && refused.contains(&format!("records 0..{}", first.end)), "{refused}");
    archived.cluster.until("a drill fails", || archived.metrics().drills_failed.get() > 0).await;

    let group = archived.cluster.group_of(log);
    archived
        .cluster
        .propose(group, || Command::Log { log, command: LogCommand::SetLogStart { start: first.end } })
        .await;
    archived.back_up().await;
}

/// Regression: an error that looked like an outage ended each pass at the same log. Azure answered so to the
/// removal of one segment, and the node archived nothing of any channel again.
#[tokio::test(flavor = "multi_thread")]
async fn one_failing_channel_does_not_stop_the_archiving_of_others() {
    let archived = ArchivedCluster::start(|_| {}).await;
    *archived.store.failing.lock().unwrap() = Some(format!("/logs/{}/", archived.log));
    archived.append(archived.log).await;
    archived.cluster.until("its uploads fail", || archived.metrics().archive_failures.get() > 0).await;

    let name = "clock".to_owned();
    let uuid = ChannelUuid(2);
    let segment_bytes = SEGMENT_BYTES.into();
    let new = NewChannel { name, uuid, partitions: 1, replicas: None, segment_bytes };
    let other = LogId { generation: archived.cluster.create(new).await, partition: Partition(0) };
    archived.append(other).await;

    let copied = async {
        while archived.whole_until(other).await < Offset(10) {
            archived.cluster.something_changes().await;
        }
    };
    timeout(TIMEOUT, copied).await.expect("the other channel is archived");
}

/// The archive has a key, and loses the segment with its tombstone. The node has only the compacted form of that
/// segment, without the tombstone. With this one alone, a restore would bring the key back.
#[tokio::test(flavor = "multi_thread")]
async fn a_compacted_segment_is_uploaded_only_after_the_older_ones_are_compacted_too() {
    let archived = ArchivedCluster::start(|_| {}).await;
    let archive = archived.archive();
    let [with_key, with_tombstone, _] = archived.compact_a_key_away().await;
    assert_eq!(archive.manifest(&with_key).await.unwrap().frames, None, "the archive has the original");

    archive.remove(&with_tombstone).await.unwrap();
    archived.back_up().await;
    for segment in [with_key, with_tombstone] {
        assert_eq!(archive.manifest(&segment).await.unwrap().compacted_to, Offset(2));
    }

    // Regression: that also took the key out of the first backup, of which the store had lost nothing.
    let of_first_backup = archive.manifest_as_of(&with_key, Offset(1)).await.unwrap();
    assert!(archive.piece(&of_first_backup, 0).await.unwrap().windows(6).any(|bytes| bytes == b"secret"));
    assert_eq!(archive.manifest_as_of(&with_key, Offset(3)).await.unwrap().compacted_to, Offset(2));
}

/// Regression: a read passed two segments without records and failed in the third. The drill restored the first two, and
/// found nothing wrong.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_read_leads_to_a_drill_of_the_segment_in_which_it_failed() {
    let archived = ArchivedCluster::start(|_| {}).await;
    let node = archived.cluster.node(0);
    let log = archived.log;
    let [_, with_tombstone, newest] = archived.compact_a_key_away().await;
    archived.archive().remove(&with_tombstone).await.unwrap();
    archived.back_up().await;
    archived.lose(&format!("/pieces/{log}/{:020}-", newest.base.0)).await;

    let mut place = Offset(0);
    node.archive_reader().unwrap().read_at(log, &mut place, 1).await.unwrap_err();
    node.doubt_archive(log, place);
    archived.cluster.has_event("a drill could not restore the offsets 2..3").await;
}

/// Regression: the report, and so the verdict, knew only of failed segments. It stayed healthy while the archive got
/// no checkpoint, although a restore takes cursors and offsets from there.
#[tokio::test(flavor = "multi_thread")]
async fn the_report_shows_a_refused_checkpoint_until_the_store_takes_it() {
    let store = Arc::new(Store { failing: Mutex::new(Some(".checkpoint".to_owned())), ..Store::default() });
    let archived = ArchivedCluster::start(|config| config.objects = Arc::<Store>::clone(&store)).await;
    archived.append(archived.log).await;
    let fails = || archived.report().failing.is_some_and(|(_, error)| error.contains(".checkpoint"));
    archived.cluster.until("the report names the checkpoint", fails).await;

    // The verdict waits until a failure has lasted. So passes without an attempt must not end it.
    let since = || archived.report().failing.map(|(since, _)| since);
    let first = since();
    let failures = archived.metrics().archive_failures.get();
    archived.cluster.until("it fails again", || archived.metrics().archive_failures.get() > failures).await;
    assert!(first.is_some() && since() == first);

    *store.failing.lock().unwrap() = None;
    archived.cluster.until("archiving works", || since().is_none()).await;
}
