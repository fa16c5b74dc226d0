//! The usual repair copies a whole segment from another replica. That can fail in a compacted log, because
//! the replicas may have compacted up to different offsets. This module then merges the damaged segment with
//! the same segment of other nodes.
//!
//! For each segment that the [`Merge`] selects, the node asks one connected node after the other:
//! 1. It fetches that node's file of the segment.
//! 2. It applies all committed entries. So it knows each compaction goal (the offset up to which the leader
//!    has ordered a compaction) that the other node may have used.
//! 3. It writes the merged file, and replaces its segment. The replica keeps running.
//!
//! The replica that has compacted least can do that merge. That replica then compacts to the goal, and
//! repairs the other replicas.
//!
//! # Limits
//! | resource | limit |
//! |---|---|
//! | disk space | two more segments |
//! | requests | one for each segment and connected node, in each attempt of the compactor; [`FETCH_TRIES`] if transfers break off |
//!
//! Not here: which frames are safe ([`tidelog_engine::log::compaction`]).

use std::ops::Range;
use std::time::Duration;

use tidelog_consensus::core::ProposeError;
use tidelog_consensus::snapshot::{SnapshotPart, SnapshotRequest};
use tidelog_consensus::transport::{Network, TransportError};
use tidelog_engine::log::LogReader;
use tidelog_engine::log::compaction::{CompactionError, CompactionGoal, FetchedCopy, Merge};
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset};

use crate::runtime::{NodeHandle, ReplicaError};

/// Longest wait for the committed entries of the group.
const APPLY_WAIT: Duration = Duration::from_secs(10);
/// How often a merge fetches a file if the transfers break off. Later segments may depend on it, and the next merge is minutes away.
const FETCH_TRIES: u32 = 4;
/// How often a merge tries to replace a segment that is pinned, and the pause in between.
const REPLACE_TRIES: u32 = 25;
const REPLACE_PAUSE: Duration = Duration::from_millis(200);

/// Why a segment was not merged. It is unchanged, or replaced completely.
#[derive(Debug, thiserror::Error)]
enum MergeError {
    #[error(transparent)]
    Files(#[from] CompactionError),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Group(#[from] ProposeError),
    #[error(transparent)]
    Node(#[from] ReplicaError),
}

/// One request for the segment that contains `at`.
#[derive(Clone, Copy)]
struct Attempt {
    group: GroupId,
    log: LogId,
    at: Offset,
    from: NodeId,
}

/// Merges each damaged segment below `goal`, as far as the connected nodes can help.
pub(super) async fn merge_damaged(
    node: &NodeHandle,
    group: GroupId,
    reader: LogReader,
    goal: CompactionGoal,
) {
    let log = reader.log();
    let channel = node.channel_name(log);
    let mut merge = Merge::new(reader);
    'segments: while let Some(at) = merge.next_segment(goal) {
        for peer in node.transport().map(|transport| transport.connected()).unwrap_or_default() {
            let attempt = Attempt { group, log, at, from: peer.node };
            let handle = node.clone();
            let before = merge.clone();
            let merged = node.run_blocking(async move { Ok(attempt.run(&handle, before).await) }).await;
            match merged {
                Ok(Ok(Some(after))) => {
                    merge = after;
                    continue 'segments;
                }
                Ok(Ok(None)) => {
                    tracing::warn!(%log, channel, %at, node = %peer.node, "this node cannot repair the segment");
                }
                Ok(Err(error)) => {
                    tracing::warn!(%log, channel, %at, node = %peer.node, "cannot merge a segment yet: {error}");
                }
                // The node is stopping.
                Err(_) => return,
            }
        }
        merge.skip();
    }
}

#[expect(clippy::result_large_err, reason = "a merge is rare, and waits for files and the network")]
impl Attempt {
    /// Returns the merge behind the segment, or `None` if the segment is unchanged. Blocks on files.
    async fn run(self, node: &NodeHandle, mut merge: Merge) -> Result<Option<Merge>, MergeError> {
        let Self { group, log, .. } = self;
        let Some(transport) = node.transport() else { return Ok(None) };
        let mut fetched = self.fetch(node, transport, &merge).await;
        for _ in 1..FETCH_TRIES {
            if matches!(fetched, Err(MergeError::Transport(TransportError::BulkEnded { .. }))) {
                fetched = self.fetch(node, transport, &merge).await;
            }
        }

        let copy = fetched?;
        node.wait_applied(group, node.read_index(group, APPLY_WAIT).await?, APPLY_WAIT).await?;
        let Some(goal) = node.compaction_goal(log) else { return Ok(None) };
        let Some(mut merged) = merge.write(&copy, goal)? else { return Ok(None) };
        for _ in 0..REPLACE_TRIES {
            node.files()?;
            if let Some(repaired) = merge.replace(&mut merged)? {
                self.report(node, repaired);
                return Ok(Some(merge));
            }
            if !node.withdraw_export(group) {
                node.executor().sleep(REPLACE_PAUSE).await;
            }
        }
        Ok(None)
    }

    /// Always fetches the whole file, because the other node may compact it between two requests.
    async fn fetch(
        self,
        node: &NodeHandle,
        transport: &dyn Network,
        merge: &Merge,
    ) -> Result<FetchedCopy, MergeError> {
        let Self { group, log, at, from } = self;
        node.files()?;
        let request = SnapshotRequest { group, digest: 0, part: SnapshotPart::Copy { log, at } };
        let mut transfer = transport.fetch(from, request.encode(), 0).await?;
        let mut copy = merge.begin_fetch()?;
        while let Some(bytes) = transfer.next().await? {
            node.files()?;
            copy.push(&bytes).map_err(CompactionError::from)?;
        }
        Ok(copy)
    }

    fn report(self, node: &NodeHandle, repaired: Vec<Range<Offset>>) {
        let Self { group, log, at, from } = self;
        let channel = node.channel_name(log);
        tracing::info!(%log, channel, %at, ranges = repaired.len(), node = %from, "merged a segment with that of another node");
        if !repaired.is_empty() {
            node.note_repair(group, repaired.into_iter().map(|range| (log, range)).collect(), from);
            // The checkpoint still lists the damage.
            node.renew_checkpoint(group);
        }
    }
}
