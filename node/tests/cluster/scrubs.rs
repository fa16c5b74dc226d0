//! Regular scrubs: nodes find damage in data that nobody reads, and repair it from the other nodes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use tidelog_engine::replica::Checkpoint;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{OpenMode, Position, Storage, read_whole};
use tidelog_state::command::Command;
use tidelog_state::logs::LogCommand;
use tidelog_wire::ids::{LogId, Offset};

use super::nodes::Cluster;

const DAMAGED: usize = 1;
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Three nodes that verify all of their data within this time.
async fn scrubbed_within(interval: Duration) -> Cluster {
    Cluster::bootstrap_with(3, |config| {
        config.tuning.scrub_interval = interval;
        config.tuning.checkpoints.bytes = 2_000;
    })
    .await
}

/// The files with this ending in a directory, oldest first.
fn files(dir: &Path, ending: &str) -> Vec<PathBuf> {
    let entries = OsStorage.list(dir).unwrap();
    entries.iter().filter(|entry| entry.name.ends_with(ending)).map(|entry| dir.join(&entry.name)).collect()
}

fn content(path: &Path) -> Vec<u8> {
    read_whole(&OsStorage, path, FILE_BYTES_MAX).unwrap_or_default()
}

/// Overwrites bytes of a file, behind the back of the node that uses it.
fn overwrite(path: &Path, position: usize) {
    let file = OsStorage.open(path, OpenMode::ReadWrite).unwrap();
    file.write_at(Position(position.try_into().unwrap()), &[&[0xa5; 16]]).unwrap();
    file.sync().unwrap();
}

impl Cluster {
    fn segment_paths(&self, node: usize, log: LogId) -> Vec<PathBuf> {
        let logs = self.data_dir(node).join("logs").join(log.generation.to_string());
        files(&logs.join(log.partition.to_string()), ".seg")
    }

    fn damage_found(&self, node: usize) -> u64 {
        self.node(node).metrics().scrub_damage.get()
    }
}

/// Before there were scrubs, such damage was found only when somebody read it. Until then, the other
/// copies could be lost too.
#[tokio::test(flavor = "multi_thread")]
async fn damage_in_an_old_segment_that_nobody_reads_is_repaired() {
    let cluster = scrubbed_within(Duration::from_secs(10)).await;
    let log = cluster.create_channel("flights", 1).await;
    let large = "x".repeat(300_000);
    for number in 0..12 {
        cluster.append(log, &format!("record {number} {large}")).await;
    }
    for node in 0..3 {
        cluster.caught_up(node, log, Offset(12)).await;
    }
    let segments = cluster.segment_paths(DAMAGED, log);
    assert!(segments.len() > 3, "{segments:?}");
    let whole = content(&segments[1]);
    let before = cluster.damage_found(DAMAGED);
    overwrite(&segments[1], 100_000);

    cluster.until("the segment is as before", || content(&segments[1]) == whole).await;
    // A scrub rests before it counts what it has found, so the repair may be faster.
    cluster.until("the damage is counted", || cluster.damage_found(DAMAGED) > before).await;
    let scrubbed = || cluster.node(DAMAGED).metrics().scrubbed_bytes.get();
    cluster.until("all segments are verified", || scrubbed() > 3_000_000).await;
    cluster.records(log, &[0, DAMAGED]).await;
    let event = cluster.has_event(&format!("node {DAMAGED} repaired the offsets")).await;
    assert!(event.contains("in partition 0 of channel `flights` from node"), "{event}");
    assert_eq!(cluster.node(DAMAGED).transfers(), []);
}

/// Nobody found or repaired damage before the log start. But the segment still had later records, and a damaged
/// segment can be neither archived, nor compacted, nor sent to a follower.
#[tokio::test(flavor = "multi_thread")]
async fn damage_before_the_log_start_is_repaired_while_its_segment_is_kept() {
    let cluster = scrubbed_within(Duration::from_secs(10)).await;
    let log = cluster.create_channel("flights", 1).await;
    let large = "x".repeat(300_000);
    for number in 0..6 {
        cluster.append(log, &format!("record {number} {large}")).await;
    }
    cluster
        .propose(cluster.group_of(log), || Command::Log {
            log,
            command: LogCommand::SetLogStart { start: Offset(2) },
        })
        .await;
    let reader = || cluster.node(DAMAGED).reader(log);
    cluster.until("the log is trimmed", || reader().is_some_and(|reader| reader.start() == Offset(2))).await;
    let oldest = &cluster.segment_paths(DAMAGED, log)[0];
    let whole = content(oldest);
    overwrite(oldest, 100_000);

    cluster.until("the segment is as before", || content(oldest) == whole).await;
}

/// An idle group takes no checkpoints. So both of its kept ones could be damaged until the next start, and
/// the replica would be lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_checkpoint_of_an_idle_group_is_written_again() {
    let cluster = scrubbed_within(Duration::from_secs(10)).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append(log, &"x".repeat(3_000)).await;
    let dir = cluster.data_dir(DAMAGED).join("checkpoints").join(cluster.group_of(log).to_string());
    let newest = || files(&dir, ".ckpt").pop().unwrap();
    let valid = || Checkpoint::decode(&Bytes::from(content(&newest()))).ok();
    let has_log = |checkpoint: &Checkpoint| checkpoint.logs.iter().any(|held| held.state.end == Offset(1));
    cluster.until("a checkpoint has the record", || valid().as_ref().is_some_and(has_log)).await;
    overwrite(&newest(), 40);
    assert_eq!(valid(), None);

    cluster.until("the newest checkpoint is valid", || valid().as_ref().is_some_and(has_log)).await;
    assert!(cluster.damage_found(DAMAGED) > 0);
}

/// A replica was replaced if a scrub found a damaged entry twice, although a checkpoint covered it. In an
/// idle group, no later checkpoint removed the entry.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_entries_are_dropped_on_all_nodes_and_no_replica_is_replaced() {
    const NEEDLE: &str = "the needle in the raft log";
    let mut cluster = scrubbed_within(Duration::from_secs(10)).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append(log, NEEDLE).await;
    cluster.records(log, &[0, 1, 2]).await;
    let (group, before) = (cluster.group_of(log), cluster.voters_are(&[0, 1, 2]).await);
    let damaged = cluster.status(DAMAGED, group).await.applied;
    (0..3).for_each(|node| cluster.damage_entry(node, NEEDLE));

    for node in 0..3 {
        let is_dropped = || cluster.node(node).status(group).is_some_and(|status| status.first > damaged);
        cluster
            .until("the replica does without the entry", || cluster.damage_found(node) > 0 && is_dropped())
            .await;
    }
    cluster.stop(DAMAGED).await;
    cluster.start(DAMAGED).await;
    cluster.append(log, "after").await;
    assert_eq!(cluster.records(log, &[0, 1, 2]).await, [NEEDLE, "after"]);
    assert_eq!(cluster.voters_are(&[0, 1, 2]).await, before);
}

/// A node that restarts more often than a scrub of all data takes must not begin again each time.
#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_knows_when_its_data_was_verified() {
    const DAY: Duration = Duration::from_secs(86_400);
    let mut cluster = scrubbed_within(Duration::from_secs(30)).await;
    let progress = cluster.data_dir(DAMAGED).join("scrubs");
    cluster.until("the progress is stored", || !content(&progress).is_empty()).await;
    let age =
        |cluster: &Cluster| Duration::from_secs(cluster.node(DAMAGED).metrics().unverified_seconds.get());
    assert!(age(&cluster) < DAY);
    cluster.kill(DAMAGED).await;
    cluster.clock.skip(DAY);
    cluster.start(DAMAGED).await;
    cluster.until("its data is a day older", || age(&cluster) >= DAY).await;
    cluster.until("it has verified all of it again", || age(&cluster) < DAY).await;
}
