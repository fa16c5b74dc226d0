//! Copies one segment or checkpoint of this node into the archive.
//!
//! The segment is pinned while it is read, so that no trim deletes it. The bytes are verified while they are
//! read, so damage of this disk does not reach the archive (`tidelog_archive::Archive::upload`).

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_archive::{Archive, ArchivedSegment};
use tidelog_engine::replica::EntryId;
use tidelog_engine::storage::{File, Position};
use tidelog_wire::ids::{GroupId, LogId, Offset};
use tokio::sync::watch;

use super::ArchivedLogs;
use crate::runtime::replicas::error::ReplicaError;
use crate::runtime::snapshots::SnapshotManager;

impl SnapshotManager {
    /// Copies a sealed segment into the archive, at most at this speed, unless the archive has it. Returns
    /// it with the number of new bytes, or `None` if it was removed meanwhile or has no valid index and
    /// footer.
    pub(super) async fn archive_segment(
        self: &Arc<Self>,
        (archive, archived): (Archive, Arc<ArchivedLogs>),
        (log, base): (LogId, Offset),
        bytes_per_second: Option<u64>,
        mut stopping: watch::Receiver<bool>,
    ) -> Result<Option<(ArchivedSegment, u64)>, ReplicaError> {
        self.run(move |snapshots| async move {
            let engine = snapshots.engine()?;
            let Some(_pin) = engine.pin_existing(vec![(log, base)]) else { return Ok(None) };
            let sealed = match engine.sealed_segment(log, base)? {
                // Recovery can write a damaged index or footer again.
                None if engine.look_again(log, base) => engine.sealed_segment(log, base)?,
                sealed => sealed,
            };
            drop(engine);
            let Some((segment, file)) = sealed else { return Ok(None) };
            // A listed copy may be damaged, so the upload checks it, too.
            let bytes = if archived.lists(&ArchivedSegment::from(&segment)) { 0 } else { segment.len };
            let read = |range| read(Arc::clone(&snapshots), Arc::clone(&file), range, bytes_per_second);
            let copied = tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return Err(ReplicaError::Stopping),
                copied = Box::pin(archive.upload(&segment, read)) => copied?,
            };
            Ok(Some((copied, bytes)))
        })
        .await
    }

    /// Copies the newest checkpoint of a group into the archive, if its last entry is not `last`. Returns its
    /// last entry.
    pub(super) async fn archive_checkpoint(
        self: &Arc<Self>,
        archive: Archive,
        group: GroupId,
        last: Option<EntryId>,
    ) -> Result<Option<EntryId>, ReplicaError> {
        let load = move |snapshots: Arc<Self>| async move {
            let loaded = snapshots.engine()?.load_checkpoint(group)?;
            Ok(loaded.map(|loaded| (loaded.newest.applied, loaded.newest.encode())))
        };
        match self.run(load).await? {
            Some((at, bytes)) if last != Some(at) => {
                archive.store_checkpoint(group, at, bytes).await?;
                Ok(Some(at))
            }
            Some(_) | None => Ok(None),
        }
    }
}

/// Reads a part of a segment file, and takes at least the time that the limit demands.
async fn read(
    snapshots: Arc<SnapshotManager>,
    file: Arc<dyn File>,
    range: Range<u64>,
    bytes_per_second: Option<u64>,
) -> io::Result<Bytes> {
    // After the node has ended, no file may be accessed.
    if snapshots.is_closed() {
        return Err(io::Error::other("the node is stopping"));
    }
    let bytes = range.end.saturating_sub(range.start);
    let len = usize::try_from(bytes).map_err(|_| io::ErrorKind::FileTooLarge)?;
    let read = file.read(Position(range.start), len)?;
    drop(file);
    let time = bytes_per_second.and_then(|limit| bytes.saturating_mul(1_000_000).checked_div(limit));
    snapshots.executor.sleep(Duration::from_micros(time.unwrap_or(0))).await;
    Ok(read.into())
}
