//! A backup keeps its segments in the archive, and not on the node.

use tidelog_messages::protocol::{HOLD_MAX, Holder, LogStarts};
use tidelog_state::logs::LogCommand;
use tidelog_wire::ids::RaftIndex;

use super::*;

const TOKEN: u64 = 7;
/// A backup that expires sooner could be deleted before it has read its own manifest back.
const MOMENT_MS: u64 = 20_000;
const DAY: Duration = Duration::from_secs(86_400);

impl ArchivedCluster {
    /// Takes a whole backup. Returns the last entry that it has of the log's group.
    async fn complete_backup(&self, name: &str, keep_ms: Option<u64>) -> RaftIndex {
        let name = name.to_owned();
        let group = self.cluster.group_of(self.log);
        let token = TOKEN + self.backups.fetch_add(1, Ordering::Relaxed);
        let step =
            BackupStep { name, token, channels: Vec::new(), reads_back: true, group, saved: Vec::new() };
        let saved = self.take_step(step.clone(), None).await;
        let Ok(BackupProgress::Saved { term, index }) = saved else { panic!("{saved:?}") };
        let last = BackupStep { group: GroupId::META, saved: vec![(group, term, index)], ..step };
        self.take_step(last, keep_ms).await.unwrap();
        index
    }

    /// Appends one record, and takes a backup, which ends its segment.
    async fn back_up_one_more(&self, name: &str, keep_ms: Option<u64>) {
        self.cluster.append(self.log, name).await;
        self.complete_backup(name, keep_ms).await;
    }

    async fn trim(&self, to: u64) {
        let command =
            || Command::Log { log: self.log, command: LogCommand::SetLogStart { start: Offset(to) } };
        self.cluster.propose(self.cluster.group_of(self.log), command).await;
    }

    async fn delete_backup(&self, name: &str) {
        self.archive().remove_backup(&name.parse().unwrap()).await.unwrap();
    }

    async fn starts(&self) -> LogStarts {
        self.cluster.node(0).log_starts(self.log.generation).await.pop().unwrap()
    }

    /// The first offsets of the archived segments, once the one at `gone` is not among them. A pass deletes in order.
    async fn segments_without(&self, gone: u64) -> Vec<u64> {
        let deleted = async {
            loop {
                let segments = self.archive().all_segments(self.log).await.unwrap();
                let bases: Vec<u64> = segments.iter().map(|segment| segment.base.get()).collect();
                if !bases.contains(&gone) {
                    return bases;
                }
                self.cluster.something_changes().await;
            }
        };
        timeout(TIMEOUT, deleted).await.expect("the node deletes the segment")
    }
}

/// Regression: retention and trims deleted the segments of backups within seconds.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_keeps_its_segments_until_it_is_deleted_or_expires() {
    let archived = ArchivedCluster::start(|_| {}).await;
    archived.back_up_one_more("always", None).await;
    archived.trim(1).await;
    archived.back_up_one_more("hour", Some(3_600_000)).await;
    archived.back_up_one_more("moment", Some(MOMENT_MS)).await;
    archived.cluster.clock.jump(Duration::from_millis(MOMENT_MS));
    archived.configure(archived.log, Setting::RetentionMs, 1).await;
    assert_eq!(archived.segments_without(2).await, [0, 1]);

    archived.cluster.has_event("backup `moment` has expired").await;
    let LogStarts { log, nodes, archive, .. } = archived.starts().await;
    assert_eq!((nodes.unwrap().offset, log.to_string().as_str()), (Offset(3), "retention: retention.ms"));
    assert_eq!(archive.unwrap().to_string(), "backup: always");

    archived.delete_backup("hour").await;
    assert_eq!(archived.segments_without(1).await, [0]);
}

/// Regression: a backup that could not be read was only an event, and the verdict stayed healthy.
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_manifest_keeps_everything_and_a_lost_one_what_the_checkpoints_have() {
    let mut archived = ArchivedCluster::start(|_| {}).await;
    archived.back_up_one_more("first", None).await;
    archived.back_up_one_more("second", None).await;
    archived.delete_backup("second").await;
    archived.damage("/first/manifest").await;
    archived.cluster.stop(0).await;
    archived.cluster.start(0).await;
    archived.cluster.ready().await;
    archived.trim(2).await;
    archived.cluster.has_event("backup `first` cannot be read").await;

    let error = || archived.report().drill.and_then(|drill| drill.error).unwrap_or_default();
    archived.cluster.until("the report names the backup", || error().contains("`first`")).await;
    // A pass deletes this one, and then whatever it takes for free.
    archived.complete_backup("moment", Some(MOMENT_MS)).await;
    archived.cluster.clock.jump(Duration::from_millis(MOMENT_MS));
    archived.cluster.has_event("backup `moment` has expired").await;
    assert_eq!(archived.starts().await.archive.unwrap().held_by, Holder::UnknownBackup);
    assert_eq!(archived.segments_without(2).await, [0, 1]);

    archived.lose("/first/manifest").await;
    assert_eq!(archived.segments_without(1).await, [0]);
    assert_eq!(error(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unfinished_backup_keeps_its_segments_for_a_week() {
    let archived = ArchivedCluster::start(|_| {}).await;
    archived.cluster.append(archived.log, "first").await;
    archived.back_up().await;
    archived.back_up_one_more("moment", Some(MOMENT_MS)).await;
    archived.cluster.clock.jump(Duration::from_millis(MOMENT_MS));
    archived.trim(2).await;
    assert_eq!(archived.segments_without(1).await, [0]);
    archived.cluster.clock.jump(7 * DAY);
    assert!(archived.segments_without(0).await.is_empty());
}

/// Regression: retention removed records between the barrier and their upload, and the backup succeeded without them.
#[tokio::test(flavor = "multi_thread")]
async fn retention_waits_until_a_running_backup_has_uploaded_its_records() {
    let archived = ArchivedCluster::start(|_| {}).await;
    let cluster = &archived.cluster;
    let log = archived.log;
    cluster.append(log, "job").await;

    let noted = cluster.node(0).note_for_backup(TOKEN, cluster.group_of(log)).await.unwrap();
    archived.configure(log, Setting::RetentionMs, 1).await;
    let is_decided = async {
        while archived.starts().await.log.held_by != Holder::RunningBackup
            && archived.start_and_end(log).0 == Offset(0)
        {
            cluster.something_changes().await;
        }
    };

    timeout(TIMEOUT, is_decided).await.expect("the record is too old");
    assert_eq!(archived.complete_backup("night", None).await, noted.index);
    cluster.until("retention continues", || archived.start_and_end(log).0 == Offset(1)).await;
    assert_eq!(archived.oldest_archived().await, Some(Offset(0)));
}

/// Regression: the backup had the positions of its barrier, but not the records that a trim had removed since.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_gives_up_its_cut_only_if_a_trim_has_removed_records_that_the_archive_lacks() {
    let archived = ArchivedCluster::start(|_| {}).await;
    let node = archived.cluster.node(0);
    let group = archived.cluster.group_of(archived.log);
    archived.back_up_one_more("first", None).await;

    let noted = node.note_for_backup(TOKEN + 1, group).await.unwrap();
    archived.delete_backup("first").await;
    archived.trim(1).await;
    assert_eq!(archived.complete_backup("second", None).await, noted.index);

    archived.cluster.append(archived.log, "only on the node").await;
    let noted = node.note_for_backup(TOKEN + 2, group).await.unwrap();
    archived.trim(2).await;
    assert!(archived.complete_backup("third", None).await > noted.index);
}

/// Regression: a trim of records that only the archive had did not wait. So it could pass between the two copies of a
/// barrier.
#[tokio::test(flavor = "multi_thread")]
async fn a_trim_waits_for_the_cut_of_a_backup() {
    let archived = ArchivedCluster::start(|_| {}).await;
    let cluster = &archived.cluster;
    let node = archived.cluster.node(0);
    let log = archived.log;
    archived.back_up_one_more("first", None).await;
    archived.configure(log, Setting::LocalRetentionMs, 1).await;
    cluster.until("only the archive has the record", || node.reader(log).unwrap().start() == Offset(1)).await;

    let begun = cluster.clock.now();
    node.note_for_backup(TOKEN + 1, cluster.group_of(log)).await.unwrap();
    let waited = async {
        node.wait_for_trim(log, Offset(1)).await;
        cluster.clock.now() - begun
    };
    let (waited, ()) = tokio::join!(waited, async { cluster.clock.jump(Duration::from_secs(4)) });
    assert!(waited >= HOLD_MAX, "{waited:?}");
}
