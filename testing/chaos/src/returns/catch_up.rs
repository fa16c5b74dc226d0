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

use fastrand::Rng;
use indicatif::ProgressBar;
use serde::Serialize;
use tidelog_client::Client;
use tidelog_tools::admin::Page;
use tidelog_wire::ids::{LogId, NodeId, Offset};
use tokio::time::Instant;

use super::{create, fill, lacking, mib, resident, segments};
use crate::check::Checked;
use crate::cluster::{Cluster, Layout, ProcessSignal, StartMode};
use crate::error::{ChaosError, Result};
use crate::run::Place;

const NODES: [u64; 3] = [0, 1, 2];
const AWAY: u64 = 2;
/// The log that gets most of the data.
const LARGE: &str = "large";
/// Size of this log before the node is killed.
const BEFORE_BYTES: u64 = 160 << 20;
/// Bytes written to each recreated channel, before and after.
const SMALL_BYTES: u64 = 1 << 20;
/// Frequent checkpoints, so that the raft log soon drops the entries that the follower misses.
const SETTINGS: &str = "segment_bytes = \"128MiB\"\n[checkpoint]\nbytes = \"32MiB\"\nseconds = 5\n";
/// Timeout for catching up.
const CATCH_UP: Duration = Duration::from_secs(600);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Results of the measurement.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct CaughtUp {
    /// Bytes of segments that the follower missed at its restart.
    pub(crate) lacked_bytes: u64,
    pub(crate) fetched_bytes: u64,
    /// Bytes of snapshots that it had already.
    pub(crate) reused_bytes: u64,
    /// Number of installed snapshots.
    pub(crate) snapshots: u64,
    /// Time from its restart until it had all records.
    pub(crate) seconds: f64,
    /// Time from its restart until it reported that it was ready.
    pub(crate) ready_seconds: f64,
    /// Hardware baseline: time to copy the missing number of bytes to another folder on the same
    /// disk, with syncs.
    pub(crate) copy_seconds: f64,
    /// Resident memory of each node before the restart. 0 for the stopped node.
    pub(crate) resident_before: Vec<u64>,
    /// Highest resident memory of each node until the follower had all records.
    pub(crate) resident_most: Vec<u64>,
    /// Number of segment files compared with another replica.
    pub(crate) files: u64,
    /// Differences between the segments.
    pub(crate) violations: Vec<String>,
}

impl CaughtUp {
    pub(crate) fn text(&self) -> String {
        let nodes =
            |bytes: &[u64]| bytes.iter().map(|bytes| mib(*bytes).to_string()).collect::<Vec<_>>().join(", ");
        let (before, most) = (nodes(&self.resident_before), nodes(&self.resident_most));
        format!(
            "ready after {:.1} s; copying the same amount takes {:.1} s\nidentical again after {:.1} s: {} segments compared, {} differ\nmissed {} MiB, fetched {} MiB in {} snapshots, \
             {} MiB of them reused\nresident memory of nodes 0, 1, 2 in MiB: {before} before, at most {most}",
            self.ready_seconds,
            self.copy_seconds,
            self.seconds,
            self.files,
            self.violations.len(),
            mib(self.lacked_bytes),
            mib(self.fetched_bytes),
            self.snapshots,
            mib(self.reused_bytes),
        )
    }

    /// Whether the run passed: it contains no differences to inspect.
    pub(crate) fn is_good(&self) -> bool {
        self.violations.is_empty() && self.files > 0 && self.snapshots > 0
    }
}

/// Measures a follower that misses `bytes` bytes, and `channels` channels that are created again.
pub(crate) async fn run(place: &Place, bytes: u64, channels: u64, bar: &ProgressBar) -> Result<CaughtUp> {
    let layout = Layout::make(&place.dir, 3, 0, Some(SETTINGS), &mut Rng::with_seed(place.seed))?;
    let mut cluster = Cluster::new(layout, &place.server);
    bar.set_message("starting three nodes");
    cluster.start_all(&NODES, StartMode::Bootstrap).await?;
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
        client.delete_channel(name, None).await?;
        logs.push((create(&client, name).await?, fill(&client, name, SMALL_BYTES, 3).await?));
    }
    let end = fill(&client, LARGE, bytes, 4).await?;
    logs.push((super::log_of(client.channel(LARGE).await?.generation), end));

    bar.set_message("restarted: catching up");
    let logs_on = |node| cluster.layout.data(node).join("logs");
    let mut caught = CaughtUp {
        lacked_bytes: lacking(&segments(&logs_on(AWAY))?, &segments(&logs_on(0))?),
        ..CaughtUp::default()
    };
    caught.resident_before = watch(&cluster);
    caught.resident_most = caught.resident_before.clone();
    let began = Instant::now();
    cluster.start(AWAY, StartMode::Resume)?;
    let whole = async {
        have(&cluster, &client, AWAY, &logs, &mut caught.resident_most).await?;
        Ok::<_, ChaosError>(began.elapsed().as_secs_f64())
    };
    let ready = async {
        let said = tokio::time::timeout(CATCH_UP, cluster.reports_ready(AWAY)).await;
        let late =
            |_| ChaosError::Late { what: format!("node {AWAY} is ready"), seconds: CATCH_UP.as_secs() };
        said.map(|()| began.elapsed().as_secs_f64()).map_err(late)
    };
    (caught.seconds, caught.ready_seconds) = tokio::try_join!(whole, ready)?;
    counts(&cluster, &mut caught).await;

    bar.set_message("comparing every segment");
    let mut checked = Checked::default();
    let kept = Checked::existing_logs(&client).await?;
    cluster.stop_all().await?;
    let layout = &cluster.layout;
    caught.copy_seconds = copy(&layout.data(0).join("logs"), &place.dir.join("copied"), caught.lacked_bytes)?;
    checked.files(&kept, |node| layout.data(node))?;
    caught.files = checked.files;
    caught.violations = [checked.violations, cluster.ended().to_vec()].concat();
    Ok(caught)
}

/// Copies and syncs segments from `logs` until `bytes` are copied. Returns the duration in seconds.
fn copy(logs: &Path, to: &Path, bytes: u64) -> Result<f64> {
    let failed = |source| ChaosError::File { path: to.to_owned(), action: "copied", source };
    std::fs::create_dir_all(to).map_err(failed)?;
    let (began, mut copied) = (Instant::now(), 0);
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
    NODES.iter().map(|node| resident(cluster.process(*node))).collect()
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
    let deadline = Instant::now() + CATCH_UP;
    for (log, end) in logs {
        loop {
            for (most, now) in most.iter_mut().zip(watch(cluster)) {
                *most = now.max(*most);
            }
            let theirs = client.chain_at(NodeId(0), *log, *end).await.ok();
            let ours = client.chain_at(NodeId(node), *log, *end).await.ok();
            if ours.is_some() && ours == theirs {
                break;
            }
            if Instant::now() > deadline {
                let what = format!("node {node} has log {log} up to {end}");
                return Err(ChaosError::Late { what, seconds: CATCH_UP.as_secs() });
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
    Ok(())
}

async fn counts(cluster: &Cluster, caught: &mut CaughtUp) {
    let Ok(page) = Page::get(cluster.layout.admin(AWAY), "/metrics").await else { return };
    let count = |name: &str| page.metric(name).unwrap_or(0);
    caught.fetched_bytes = count("tidelog_snapshot_fetched_bytes_total");
    caught.reused_bytes = count("tidelog_snapshot_reused_bytes_total");
    caught.snapshots = count("tidelog_snapshots_installed_total");
}
