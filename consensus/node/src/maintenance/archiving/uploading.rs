//! A store can lose or damage an object. This module makes sure that the archive has a segment of this node:
//! it checks the copy, and uploads the segment if the copy is missing or damaged.
//!
//! The segment is pinned (protected from deletion) while it is read, so a trim of the log cannot remove it.
//! The bytes are verified while they are read, so damage of this disk does not reach the archive
//! (`tidelog_archive::Archive::upload`).
//!
//! **A compacted segment may lack tombstones**, the records that delete a key. If an older segment in the
//! archive still had their keys, a restore would bring the deleted keys back. So the older copies are
//! replaced by their compacted form first. That happens only if a copy was lost, or the archive was switched
//! off for a while: usually a segment is copied before its compaction. The replaced copies stay readable for
//! older backups.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_archive::{Archive, ArchiveError, ArchiveReader, ArchivedSegment, CheckDepth, Manifest};
use tidelog_engine::log::{LogReader, OldSegments, VerifiedPiece};
use tidelog_engine::replica::{Checkpoint, LogConfig, SegmentFile};
use tidelog_engine::storage::{File, Position, Storage};
use tidelog_wire::ids::{GroupId, LogId, Offset};
use tokio::sync::watch;

use super::archived_logs::{ArchivedLogs, VerifiedCopy};
use super::keys;
use crate::runtime::{ArchiveConfig, ArchiveLink, NodeHandle, ReplicaError};

/// Segments that one node copies or reads back at the same time. Each needs about 32 MiB of memory.
pub(super) const UPLOADS_MAX: usize = 3;

/// The segments that this node works on. Limits their number, and keeps a backup and a pass from doing the
/// same work.
#[derive(Clone, Debug, Default)]
struct SegmentLocks(watch::Sender<BTreeSet<(LogId, Offset)>>);

struct SegmentLock(SegmentLocks, (LogId, Offset));

impl SegmentLocks {
    async fn wait(&self, segment: (LogId, Offset)) -> SegmentLock {
        let mut changes = self.0.subscribe();
        while !self.0.send_if_modified(|busy| busy.len() < UPLOADS_MAX && busy.insert(segment)) {
            // The sender is in `self`, so this does not fail.
            drop(changes.changed().await);
        }
        SegmentLock(self.clone(), segment)
    }
}

impl Drop for SegmentLock {
    fn drop(&mut self) {
        let Self(SegmentLocks(busy), segment) = self;
        busy.send_if_modified(|busy| busy.remove(segment));
    }
}

/// The result of inspecting a segment.
enum SegmentInspection {
    Archived(VerifiedCopy),
    /// The node has no such sealed segment, or is compacting it.
    NotNow,
    /// The older copies must be compacted up to this offset first.
    OlderFirst(Offset),
}

/// Works on the archive for a pass or a backup.
#[derive(Clone)]
pub(super) struct Uploader {
    pub(super) node: NodeHandle,
    pub(super) link: Arc<ArchiveLink>,
    pub(super) config: Arc<ArchiveConfig>,
    pub(super) archive: Archive,
    pub(super) archived: Arc<ArchivedLogs>,
    locks: SegmentLocks,
}

impl Uploader {
    /// `None` until the node knows the origin of its cluster.
    pub(super) fn new(node: NodeHandle, link: Arc<ArchiveLink>, archived: Arc<ArchivedLogs>) -> Option<Self> {
        let config = Arc::new(link.config.clone());
        let archive = Archive::new(Arc::clone(&config.objects), node.archive_id()?);
        Some(Self { node, link, config, archive, archived, locks: SegmentLocks::default() })
    }

    /// Runs `work` where it may block its thread, until the node stops.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, ReplicaError>> + Send + 'static,
    ) -> Result<T, ReplicaError> {
        let mut stopping = self.node.watch_stopping();
        let work = Box::pin(work);
        let until_stop = async move {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => Err(ReplicaError::Stopping),
                done = work => done,
            }
        };
        self.node.run_blocking(until_stop).await
    }

    /// Lets clients read from the archive. Without its cache the node still serves all other records.
    pub(super) async fn open_reader(&self, storage: Arc<dyn Storage>, cache: PathBuf, predecessors: u32) {
        let metrics = self.node.metrics();
        let archive = self.archive.counting(move |bytes| {
            metrics.archive_downloads.inc();
            metrics.archive_downloaded_bytes.inc_by(bytes);
        });
        let bytes = self.config.cache_bytes;

        match self
            .blocking(async move { Ok(ArchiveReader::after(predecessors, archive, storage, cache, bytes)?) })
            .await
        {
            Ok(reader) => self.link.set_reader(reader.with_range_bytes_min(self.config.range_bytes_min)),
            Err(ReplicaError::Stopping) => {}
            Err(error) => {
                tracing::error!(%error, "this node cannot read records from the archive until its next start");
            }
        }
    }

    pub(super) async fn newest_checkpoint(&self, group: GroupId) -> Result<Option<Checkpoint>, ReplicaError> {
        let loaded = self.node.with_files(move |engine, _| engine.load_checkpoint(group)).await??;
        Ok(loaded.map(|loaded| loaded.newest))
    }

    /// The first offsets of the sealed segments of a log.
    pub(super) async fn sealed(&self, log: LogId) -> Result<Vec<Offset>, ReplicaError> {
        let Some(reader) = self.node.reader(log) else { return Ok(Vec::new()) };
        self.blocking(async move { Ok(OldSegments::default().sealed(&reader, Offset::ZERO)) }).await
    }

    /// The first offset from which segments may be copied. While a replica is being compacted, it has records
    /// that others may have no more. The archive must not mix them.
    pub(super) fn first_stable(&self, reader: &LogReader) -> Offset {
        let goal = self.node.compaction_goal(reader.log()).unwrap_or_default();
        if reader.compacted().keys >= goal.keys { Offset::ZERO } else { goal.keys }
    }

    /// Checks a segment that only the archive has.
    pub(super) async fn verify(
        &self,
        segment: ArchivedSegment,
        check: CheckDepth,
    ) -> Result<Manifest, ReplicaError> {
        let turn = self.locks.wait((segment.log, segment.base)).await;
        let archive = self.archive.clone();
        self.blocking(async move {
            let _turn = turn;
            Ok(archive.verify(&segment, check).await?)
        })
        .await
    }

    /// As [`Uploader::secure`], for several segments at the same time.
    pub(super) async fn secure_all(
        &self,
        segments: &[(LogId, Offset)],
        check: CheckDepth,
    ) -> Vec<Result<Option<VerifiedCopy>, ReplicaError>> {
        let start = |(log, base): (LogId, Offset)| {
            let this = self.clone();
            self.node.executor().start(async move { this.secure(log, base, check).await })
        };
        let mut ended = Vec::new();
        for copy in segments.iter().copied().map(start).collect::<Vec<_>>() {
            ended.push(copy.await.unwrap_or(Err(ReplicaError::Stopping)));
        }
        ended
    }

    /// Checks the copy of a sealed segment against the store, and uploads the segment if the copy is missing or
    /// damaged. Returns `None` if the node no longer has the segment, or must finish a compaction first.
    pub(super) async fn secure(
        &self,
        log: LogId,
        base: Offset,
        check: CheckDepth,
    ) -> Result<Option<VerifiedCopy>, ReplicaError> {
        let compacted_to = match self.inspect(log, base, check, Offset::ZERO).await? {
            SegmentInspection::Archived(copied) => return Ok(Some(copied)),
            SegmentInspection::NotNow => return Ok(None),
            SegmentInspection::OlderFirst(compacted_to) => compacted_to,
        };
        for older in self.sealed(log).await?.into_iter().filter(|older| *older < base) {
            let is_compacted =
                self.archived.copy(log, older).is_some_and(|copy| copy.compacted_to >= compacted_to);
            if !is_compacted
                && !matches!(
                    self.inspect(log, older, check, compacted_to).await?,
                    SegmentInspection::Archived(_)
                )
            {
                return Ok(None);
            }
        }
        Ok(match self.inspect(log, base, check, compacted_to).await? {
            SegmentInspection::Archived(copied) => Some(copied),
            SegmentInspection::NotNow | SegmentInspection::OlderFirst(_) => None,
        })
    }

    /// Makes sure that the archive has the segment, compacted at least up to `compacted_to`, as all older ones are.
    async fn inspect(
        &self,
        log: LogId,
        base: Offset,
        check: CheckDepth,
        compacted_to: Offset,
    ) -> Result<SegmentInspection, ReplicaError> {
        let turn = self.locks.wait((log, base)).await;
        let this = self.clone();
        let inspected = self.blocking(async move {
            let _turn = turn;
            let (engine, _) = this.node.files()?;
            let Some(_pin) = engine.pin_existing(vec![(log, base)]) else {
                return Ok(SegmentInspection::NotNow);
            };
            let sealed = match engine.sealed_segment(log, base)? {
                // Recovery can write a damaged index or footer again.
                None if engine.inspect_again(log, base) => engine.sealed_segment(log, base)?,
                sealed => sealed,
            };

            drop(engine);
            let Some((file, bytes)) = sealed else { return Ok(SegmentInspection::NotNow) };
            this.check_or_upload(file, bytes, check, compacted_to).await
        });

        let inspected = inspected.await;
        match &inspected {
            Ok(SegmentInspection::Archived(copied)) => self.archived.add(*copied),
            Err(ReplicaError::Archive(ArchiveError::Unfit { .. } | ArchiveError::Unreadable { .. })) => {
                self.mark_damage(log, base).await;
            }
            Ok(SegmentInspection::NotNow | SegmentInspection::OlderFirst(_)) | Err(_) => {}
        }
        inspected
    }

    async fn check_or_upload(
        &self,
        file: SegmentFile,
        bytes: Arc<dyn File>,
        check: CheckDepth,
        needed: Offset,
    ) -> Result<SegmentInspection, ReplicaError> {
        let segment = ArchivedSegment::from(&file);
        let SegmentFile { log, base, .. } = file;
        let (Some(reader), Some(goal)) = (self.node.reader(log), self.node.compaction_goal(log)) else {
            return Ok(SegmentInspection::NotNow);
        };
        let is_stable = base >= self.first_stable(&reader);
        let here = if is_stable && base < goal.keys { goal.keys } else { Offset::ZERO };
        let mut replaced = None;

        match self.archive.isolating().verify(&segment, check).await {
            Ok(found) => {
                let like_here = if found.frames == file.digest { here } else { Offset::ZERO };
                let compacted_to = found.compacted_to.max(like_here);
                if compacted_to >= needed {
                    return Ok(SegmentInspection::Archived(VerifiedCopy {
                        segment,
                        bytes: found.len,
                        compacted_to,
                    }));
                }
                replaced = Some(found);
            }
            Err(loss) if loss.is_loss() => {
                if self.archived.discard(&segment) {
                    let channel = self.node.channel_name(log);
                    tracing::warn!(%log, channel, %base, %loss, "the archive has lost a segment; copying it again");
                }
            }
            Err(error) => return Err(error.into()),
        }

        if !is_stable {
            return Ok(SegmentInspection::NotNow);
        }
        if file.digest.is_some() && base < goal.tombstones && needed < goal.tombstones {
            return Ok(SegmentInspection::OlderFirst(goal.tombstones));
        }

        Box::pin(keys::store_of_segment(&self.node, &self.archive, &file, bytes.as_ref())).await?;
        if let Some(replaced) = &replaced {
            self.archive.keep_replaced(replaced).await?;
        }

        let read = |range| self.read(Arc::clone(&bytes), range);
        Box::pin(self.archive.upload(&file, here, read)).await?;
        self.node.metrics().archived_bytes.inc_by(file.len);
        tracing::debug!(%log, %base, bytes = file.len, "archived a segment");
        Ok(SegmentInspection::Archived(VerifiedCopy { segment, bytes: file.len, compacted_to: here }))
    }

    /// Reads a part of a segment file, and takes at least the time that the limit of bandwidth demands.
    async fn read(&self, file: Arc<dyn File>, range: Range<u64>) -> io::Result<Bytes> {
        // After the node has ended, no file may be accessed.
        if self.node.files().is_err() {
            return Err(io::Error::other("the node is stopping"));
        }

        let bytes = range.end.saturating_sub(range.start);
        let len = usize::try_from(bytes).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let read = file.read(Position(range.start), len)?;
        let share = u64::try_from(UPLOADS_MAX).unwrap_or(1);
        let limit = self.config.bytes_per_second.and_then(|all| all.checked_div(share));
        let time = limit.and_then(|limit| bytes.saturating_mul(1_000_000).checked_div(limit));
        self.node.executor().sleep(Duration::from_micros(time.unwrap_or(0))).await;
        Ok(read.into())
    }

    /// Reads a segment, so that its damage is marked and repaired.
    async fn mark_damage(&self, log: LogId, base: Offset) {
        let Some(reader) = self.node.reader(log) else { return };
        let verified = self.blocking(async move { Ok(reader.scrub(base, LogConfig::SEGMENT_BYTES_MAX)) });
        if let Ok(Ok(VerifiedPiece { bad, .. })) = verified.await {
            let channel = self.node.channel_name(log);
            tracing::warn!(%log, channel, %base, ?bad, "a damaged segment is archived after its repair");
        }
    }
}
