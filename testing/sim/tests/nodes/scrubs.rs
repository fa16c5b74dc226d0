//! Regular scrubs: nodes find damage in data that nobody reads, and repair it from the other nodes.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use tidelog_engine::replica::Checkpoint;
use tidelog_engine::storage::{Position, read_whole};
use tidelog_sim::node::DATA;
use tidelog_state::logs::LogCommand;

use super::*;

const DAMAGED: u64 = 1;
/// A byte of the first batch of a segment.
const IN_FIRST_BATCH: Position = Position(150);

/// Three nodes that verify all of their data within 10 s. Nothing else reads their segments, and an idle group takes no checkpoint.
fn scrubbing() -> Cluster {
    let mut cluster = Cluster::new(1);
    let settings = &mut cluster.settings;
    settings.scrub_micros = 10_000_000;
    settings.checkpoint_bytes = 2_000;
    settings.checkpoint_micros = 3_600_000_000;
    settings.archived_beyond = None;
    settings.write_ahead_bytes = None;
    cluster
}

fn disk(cluster: &Cluster) -> &SimDisk {
    &cluster.nodes[usize::try_from(DAMAGED).unwrap()].disk
}

fn content(cluster: &Cluster, path: &Path) -> Vec<u8> {
    read_whole(disk(cluster).storage().as_ref(), path, 1 << 20).unwrap_or_default()
}

fn damage_found(cluster: &Cluster) -> u64 {
    cluster.node(DAMAGED).metrics().scrub_damage.get()
}

/// Ends the first segment after its three records, and appends enough for some checkpoints. Returns the path of the segment.
async fn seal_first_segment(cluster: &Cluster, group: GroupId, log: LogId) -> PathBuf {
    let end = Command::Log { log, command: LogCommand::EndSegment { base: Offset::ZERO } };
    cluster.done(group, end, |outcome| *outcome == Outcome::SegmentEnded).await;
    for value in 3..60 {
        cluster.append(group, log, value).await;
    }
    cluster.wait_for_records(log, 60).await;
    cluster.node(DAMAGED).reader(log).unwrap().segment_path(Offset::ZERO)
}

/// Before there were scrubs, such damage was found only when somebody read it. Until then, the other
/// copies could be lost too.
#[test]
fn damage_in_an_old_segment_that_nobody_reads_is_repaired() {
    scrubbing().play(async |cluster| {
        let (group, log) = cluster.begin().await;
        let segment = seal_first_segment(cluster, group, log).await;
        let whole = content(cluster, &segment);
        assert_eq!(damage_found(cluster), 0);
        disk(cluster).flip_bit(&segment, IN_FIRST_BATCH, 0).unwrap();

        cluster.wait("the segment is as before", |cluster| content(cluster, &segment) == whole).await;
        // A scrub rests before it counts what it has found, so the repair may be faster.
        cluster.wait("the damage is counted", |cluster| damage_found(cluster) > 0).await;

        let scrubbed = || cluster.node(DAMAGED).metrics().scrubbed_bytes.get();
        let one_more_pass = scrubbed() + u64::try_from(whole.len()).unwrap();
        cluster.wait("the scrubs continue", |_| scrubbed() > one_more_pass).await;
        assert_eq!(cluster.read_values(DAMAGED, log).await, Vec::from_iter(0..60));

        let event = || {
            let (events, _) = cluster.node(0).catalogue().events(None, 1000);
            let mut texts = events.into_iter().map(|event| event.text);
            texts.find(|text| text.contains(&format!("node {DAMAGED} repaired the offsets")))
        };
        cluster.wait("an event names the repair", |_| event().is_some()).await;
        assert!(event().unwrap().contains("in partition 0 of channel `orders` from node"), "{:?}", event());
        assert_eq!(cluster.node(DAMAGED).transfers(), []);
    });
}

/// Nobody found or repaired damage before the log start. But the segment still had later records, and a damaged
/// segment can be neither archived, nor compacted, nor sent to a follower.
#[test]
fn damage_before_the_log_start_is_repaired_while_its_segment_is_kept() {
    scrubbing().play(async |cluster| {
        let (group, log) = cluster.begin().await;
        let segment = seal_first_segment(cluster, group, log).await;
        let trim = Command::Log { log, command: LogCommand::SetLogStart { start: Offset(2) } };
        cluster.done(group, trim, |outcome| matches!(outcome, Outcome::LogStartSet { .. })).await;

        let start = || cluster.node(DAMAGED).reader(log).map(|reader| reader.start());
        cluster.wait("the log is trimmed", |_| start() == Some(Offset(2))).await;
        let whole = content(cluster, &segment);
        disk(cluster).flip_bit(&segment, IN_FIRST_BATCH, 0).unwrap();

        cluster.wait("the segment is as before", |cluster| content(cluster, &segment) == whole).await;
    });
}

/// An idle group takes no checkpoints. So both of its kept ones could be damaged until the next start, and
/// the replica would be lost.
#[test]
fn a_damaged_checkpoint_of_an_idle_group_is_written_again() {
    scrubbing().play(async |cluster| {
        let (group, _) = cluster.begin().await;
        cluster.settle(group).await;
        cluster.done(group, Command::Checkpoint, |_| true).await;
        cluster.settle(group).await;

        let dir = Path::new(DATA).join("checkpoints").join(group.to_string());
        let is_checkpoint = |path: &PathBuf| {
            path.starts_with(&dir) && path.extension().is_some_and(|ending| ending == "ckpt")
        };
        let newest = || disk(cluster).files().into_iter().filter(is_checkpoint).max().unwrap();
        let valid = || Checkpoint::decode(&Bytes::from(content(cluster, &newest()))).ok();
        let has_log =
            |checkpoint: &Checkpoint| checkpoint.logs.iter().any(|held| held.state.end == Offset(3));

        cluster.wait("a checkpoint has the records", |_| valid().as_ref().is_some_and(has_log)).await;
        disk(cluster).flip_bit(&newest(), Position(40), 0).unwrap();
        assert_eq!(valid(), None);

        cluster.wait("the newest checkpoint is valid", |_| valid().as_ref().is_some_and(has_log)).await;
        assert!(damage_found(cluster) > 0);
    });
}

/// A node that restarts more often than a scrub of all data takes must not begin again each time.
#[test]
fn a_restarted_node_knows_when_its_data_was_verified() {
    const DAY_SECONDS: u64 = 86_400;
    let age = |cluster: &Cluster| cluster.node(DAMAGED).metrics().unverified_seconds.get();
    let mut cluster = scrubbing();
    cluster.settings.scrub_micros = 30_000_000;
    cluster.play(async |cluster| {
        cluster.begin().await;
        let progress = Path::new(DATA).join("scrubs");
        cluster.wait("the progress is stored", |cluster| !content(cluster, &progress).is_empty()).await;
        assert!(age(cluster) < DAY_SECONDS);
        cluster.kill(DAMAGED);
        for node in &cluster.nodes {
            node.ahead_ms.store(DAY_SECONDS.cast_signed() * 1_000, Ordering::Relaxed);
        }

        cluster.start(DAMAGED).await;
        cluster.wait("its data is a day older", |cluster| age(cluster) >= DAY_SECONDS).await;
        cluster.wait("it has verified all of it again", |cluster| age(cluster) < DAY_SECONDS).await;
    });
}
