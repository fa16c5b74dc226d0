//! Measures a follower that catches up after a long time offline.
//!
//! 1. Three nodes start. One log and several small channels get some records, and all nodes receive
//!    them.
//! 2. One node is killed. 1 GiB is written, and every small channel is deleted, created again and
//!    written to.
//! 3. The node starts again. The measurement records the memory of all nodes until it has all
//!    records, and the time when it reports that it is ready.
//! 4. All nodes stop, and all segments are compared byte by byte.

use std::path::Path;
use std::time::Duration;

use indicatif::ProgressBar;
use tidelog_client::Client;
use tidelog_tools::files::failed;
use tidelog_tools::measure::figures::rounded;
use tidelog_tools::measure::report::Report;
use tidelog_wire::ids::{LogId, NodeId, Offset};
use tokio::time::Instant;

use super::{create, fill, lacking, mib, resident_mib, segments, start};
use crate::check::{CheckReport, logs_of};
use crate::cluster::{Cluster, ProcessSignal, StartMode};
use crate::error::Result;
use crate::run::RunFlags;
use crate::wait;

const NODES: [u64; 3] = [0, 1, 2];
const AWAY: u64 = 2;
/// The log that gets most of the data.
const LARGE: &str = "large";
/// Size of this log before the node is killed.
const BEFORE_BYTES: u64 = 160 << 20;
/// Bytes written to each recreated channel, before and after.
const SMALL_BYTES: u64 = 1 << 20;
/// Frequent checkpoints, so that the raft log soon drops the entries that the follower misses.
const SETTINGS: [&str; 2] = ["--checkpoint-bytes=32MiB", "--checkpoint-seconds=5"];
/// Timeout for catching up.
const CATCH_UP: Duration = Duration::from_secs(600);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Measures a follower that misses `bytes` bytes, and `channels` channels that are created again. Also
/// returns whether the run passed: the follower needed a snapshot, and no segments differ.
pub(crate) async fn run(
    place: &RunFlags,
    bytes: u64,
    channels: u64,
    bar: &ProgressBar,
) -> Result<(Report, bool)> {
    bar.set_message("starting three nodes");
    let mut cluster = start(place, &NODES, &SETTINGS).await?;
    let client = cluster.client()?;
    let names: Vec<String> = (0..channels).map(|number| format!("reborn-{number}")).collect();

    bar.set_message("before: replicating");
    let mut logs = vec![(create(&client, LARGE).await?, fill(&client, LARGE, BEFORE_BYTES, 1).await?)];
    for name in &names {
        logs.push((create(&client, name).await?, fill(&client, name, SMALL_BYTES, 2).await?));
    }
    have(&cluster, &client, AWAY, &logs, &mut []).await?;

    bar.set_message("offline: writing, deleting, creating again");
    cluster.end(&[AWAY], ProcessSignal::Kill).await?;
    logs.clear();
    for name in &names {
        client.admin().delete_channel(name, None).await?;
        logs.push((create(&client, name).await?, fill(&client, name, SMALL_BYTES, 3).await?));
    }

    let end = fill(&client, LARGE, bytes, 4).await?;
    logs.push((client.log(LARGE, 0).await?, end));

    bar.set_message("restarted: catching up");
    let [ours, theirs] = [AWAY, 0].map(|node| cluster.layout.data_dir(node).join("logs"));
    let lacked = lacking(&segments(&ours)?, &segments(&theirs)?);
    let resident_before = watch(&cluster);
    let began = Instant::now();
    let mut resident_most = resident_before.clone();
    cluster.start(AWAY, StartMode::Resume)?;

    let since_start = |()| rounded(began.elapsed().as_secs_f64(), 1);
    let whole = async { have(&cluster, &client, AWAY, &logs, &mut resident_most).await.map(since_start) };
    let ready = wait::until("the follower is ready", CATCH_UP, LOOK_EVERY, async || {
        cluster.ask_ready(AWAY).await.map(since_start)
    });
    let (seconds, ready_seconds) = tokio::try_join!(whole, ready)?;
    let metrics = cluster.page(AWAY, "/metrics").await.ok();
    let count = |name| metrics.as_ref().and_then(|page| page.metric(name)).unwrap_or(0);
    let snapshots = count("tidelog_snapshots_installed_total");

    bar.set_message("comparing every segment");
    let mut checked = CheckReport::default();
    let kept = logs_of(&client.metadata(None).await?.channels);
    cluster.stop_all().await?;

    let copy_seconds = copy(&theirs, &place.dir.join("copied"), lacked)?;
    checked.files(&kept, |node| cluster.layout.data_dir(node))?;
    let violations = [checked.violations, cluster.ended().to_vec()].concat();
    let is_good = violations.is_empty() && checked.files > 0 && snapshots > 0;
    let report = Report::of("lacked_mib", mib(lacked))
        .with("fetched_mib", mib(count("tidelog_snapshot_fetched_bytes_total")))
        // The parts of snapshots that the follower had already.
        .with("reused_mib", mib(count("tidelog_snapshot_reused_bytes_total")))
        .with("snapshots", snapshots)
        // From its restart until it had all records, and until it reported that it was ready.
        .with("identical_seconds", seconds)
        .with("ready_seconds", ready_seconds)
        // Hardware baseline: a copy of as many bytes on the same disk, with syncs.
        .with("copy_seconds", rounded(copy_seconds, 1))
        // For each node: before the restart, and the highest value until the follower had all records.
        .with("resident_before_mib", resident_before)
        .with("resident_most_mib", resident_most)
        .with("segments_compared", checked.files)
        .with("violations", violations);
    Ok((report, is_good))
}

/// Copies and syncs segments from `logs` until `bytes` are copied. Returns the duration in seconds.
#[expect(clippy::disallowed_methods, reason = "a baseline does by itself what a node does")]
fn copy(logs: &Path, to: &Path, bytes: u64) -> Result<f64> {
    let failed = |source| failed(to, "copy segments into it")(source);
    std::fs::create_dir_all(to).map_err(failed)?;
    let began = Instant::now();
    let mut copied = 0;
    for (number, place) in segments(logs)?.into_keys().enumerate() {
        if copied >= bytes {
            break;
        }

        let copy = to.join(number.to_string());
        copied += std::fs::copy(logs.join(place), &copy).map_err(failed)?;
        std::fs::File::open(&copy).and_then(|file| file.sync_all()).map_err(failed)?;
    }
    Ok(began.elapsed().as_secs_f64())
}

fn watch(cluster: &Cluster) -> Vec<u64> {
    NODES.iter().map(|node| resident_mib(cluster.process(*node))).collect()
}

/// Waits until `node` has all of `logs` with the same chains as another node. Records the highest
/// memory of each node.
async fn have(
    cluster: &Cluster,
    client: &Client,
    node: u64,
    logs: &[(LogId, Offset)],
    most: &mut [u64],
) -> Result<()> {
    let mut waiting = logs.iter().peekable();
    wait::until(&format!("node {node} has all records"), CATCH_UP, LOOK_EVERY, async || {
        while let Some(&&(log, end)) = waiting.peek() {
            for (most, now) in most.iter_mut().zip(watch(cluster)) {
                *most = now.max(*most);
            }

            let theirs = client.admin().chain_at(NodeId(0), log, end).await.ok();
            let ours = client.admin().chain_at(NodeId(node), log, end).await.ok();
            if ours.is_none() || ours != theirs {
                return Err(format!("it lacks log {log} up to {end}"));
            }
            waiting.next();
        }
        Ok(())
    })
    .await
}
