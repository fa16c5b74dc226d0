//! Reads counters of the nodes from their metrics pages.
//!
//! Under load it reads the pages many times a second. A period between two reads counts as `during
//! a checkpoint` if a checkpoint ran or ended on any node. So these periods are never too short,
//! and too long by less than two intervals.

use std::ops::Range;
use std::time::Duration;

use tidelog_client::ProfileNode;
use tokio::time::Instant;

use crate::error::Result;
use crate::local::Page;

/// Time between two reads.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The counters of one page. All are 0 for a node that does not answer.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    syncs: u64,
    checkpoints: u64,
    checkpoints_running: u64,
}

#[derive(Debug, Default)]
pub(super) struct NodeActivity {
    /// Number of raft log syncs on all nodes.
    pub(super) syncs: u64,
    /// Number of checkpoints on all nodes.
    pub(super) checkpoints: u64,
    /// Periods with checkpoints, in order.
    pub(super) during: Vec<Range<Instant>>,
}

/// Reads the pages before and after `work`. With `often` it also reads them many times a second meanwhile.
pub(super) async fn around(
    nodes: &[ProfileNode],
    often: bool,
    work: impl Future<Output = Result<()>>,
) -> Result<NodeActivity> {
    let before = look(nodes).await;
    let mut seen = NodeActivity::default();
    tokio::select! {
        done = work => done?,
        () = watch(nodes, &mut seen.during), if often => {}
    }
    for (now, before) in look(nodes).await.iter().zip(&before) {
        seen.syncs += now.syncs.saturating_sub(before.syncs);
        seen.checkpoints += now.checkpoints.saturating_sub(before.checkpoints);
    }
    Ok(seen)
}

/// Adds the periods with checkpoints to `during`. Never returns.
async fn watch(nodes: &[ProfileNode], during: &mut Vec<Range<Instant>>) {
    let mut since = Instant::now();
    let mut before = look(nodes).await;
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let at = Instant::now();
        let now = look(nodes).await;
        let busy = now.iter().zip(&before).any(|(now, before)| {
            now.checkpoints > before.checkpoints
                || now.checkpoints_running > 0
                || before.checkpoints_running > 0
        });

        if busy {
            match during.last_mut() {
                Some(last) if last.end >= since => last.end = at,
                Some(_) | None => during.push(since..at),
            }
        }

        since = at;
        before = now;
    }
}

/// The current counters of every node.
async fn look(nodes: &[ProfileNode]) -> Vec<Counts> {
    let mut counts = Vec::new();
    for node in nodes {
        let page = Page::get(&node.admin, "/metrics").await.ok();
        let metric = |name| page.as_ref().and_then(|page| page.metric(name)).unwrap_or(0);
        counts.push(Counts {
            syncs: metric("tidelog_fsync_seconds_count"),
            checkpoints: metric("tidelog_checkpoint_seconds_count"),
            checkpoints_running: metric("tidelog_checkpoints_running"),
        });
    }
    counts
}
