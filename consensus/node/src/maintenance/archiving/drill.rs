//! Restore drills. A broken archive must not stay unnoticed until somebody needs it. So at regular intervals,
//! a node restores an archived segment and compares it with the log.
//!
//! 1. The node chooses an archived segment of a log that this node leads, even a segment that the nodes no
//!    longer have.
//! 2. It downloads the segment into a folder of its own. That verifies every byte, and the *chain* (the
//!    running hash of the log's history) at both ends. It decrypts each encrypted batch with the key files of
//!    the archive.
//! 3. It compares the chain at the end with the chain that the running log has at that offset. If only the
//!    archive has the segment, the chains of its successors lead to the running log.
//! 4. It deletes the copy, and shows how long a restore of the archived records of its logs would take at
//!    this speed.
//!
//! A drill also fails if the archived segments do not reach back to the log start. A segment that a client
//! could not read gets a drill of its own, without waiting for the interval.
//!
//! Each result is an event in the cluster's list of events. If a regular drill fails and the node still has
//! the segment, the node uploads the segment again. The catalogue (the cluster's replicated metadata) keeps
//! the failure until a later drill or a backup has read these records back. So each drill begins with the
//! records that failed before. If the store is only unavailable, the drill is repeated.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidelog_archive::{ArchiveError, ArchivedSegment, CheckDepth, download};
use tidelog_engine::log::LogError;
use tidelog_engine::storage::OpenMode;
use tidelog_messages::protocol::{Drill, EventKind};
use tidelog_state::cluster::events::{FailedDrill, Topic};
use tidelog_wire::ids::{Chain, LogId, Offset};

use super::{Archiver, keys};
use crate::maintenance::scheduler::LedLog;
use crate::runtime::ReplicaError;

/// Folder of the data directory for the restored segment.
const FOLDER: &str = "drill";
/// Time between the start of a node and its first drill.
const FIRST_AFTER: Duration = Duration::from_secs(600);
/// Least time between two drills that failed reads cause.
const DOUBT_PAUSE: Duration = Duration::from_secs(10);

impl Archiver {
    /// Restores the segment that a client could not read. Only that drill decides whether the archive is damaged.
    pub(super) async fn drill_if_doubted(&mut self) -> Result<(), ReplicaError> {
        let doubted = self.node.archive_state(|state| state.doubted).flatten();
        let Some((log, offset)) = doubted.filter(|_| self.node.clock().now() >= self.doubt_at) else {
            return Ok(());
        };
        let led = self.scheduler.led_logs().logs.iter().find(|led| led.log == log).copied();

        if let Some(LedLog { term, .. }) = led {
            if !self.archived.knows(log, term) {
                return Ok(());
            }

            let drilled = self.drill_offset(log, offset).await;
            self.doubt_at = self.node.clock().now().saturating_add(DOUBT_PAUSE);
            drilled?;
        }

        self.node.archive_state(|state| state.doubted.take_if(|doubted| *doubted == (log, offset)));
        Ok(())
    }

    /// Restores the segment with `offset`, unless retention has removed it.
    async fn drill_offset(&self, log: LogId, offset: Offset) -> Result<(), ReplicaError> {
        let segments = self.restorable(log).await?.unwrap_or_else(|lost| {
            self.fail_lost(log, lost);
            Vec::new()
        });
        if let Some(segment) =
            segments.into_iter().find(|segment| (segment.base..segment.end).contains(&offset))
            && let Err(error) = self.verdict(segment).await?
        {
            self.fail(log, segment.base..segment.end, &error);
        }
        Ok(())
    }

    /// Carries out a drill if one is due.
    pub(super) async fn drill_if_due(&mut self, led: &[LedLog]) -> Result<(), ReplicaError> {
        if self.node.archive_state(|state| std::mem::take(&mut state.repeats_drills)) == Some(true) {
            self.repeat_failed_drills().await?;
        }

        let Some(every) = self.config.drill_every else { return Ok(()) };
        let now = self.node.clock().now();
        let due = *self.drill_at.get_or_insert(now.saturating_add(FIRST_AFTER.min(every)));
        if now < due {
            return Ok(());
        }

        self.repeat_failed_drills().await?;
        let choice = u64::try_from(now.as_millis()).unwrap_or(0) ^ self.node.identity().node.get();
        let mut segments = Vec::new();
        let mut all = 0_u64;
        for LedLog { log, term, .. } in led.iter().copied() {
            let of_log = match self.restorable(log).await? {
                Ok(of_log) => of_log,
                // The listing of this log has failed.
                Err(_) if !self.archived.knows(log, term) => continue,
                Err(lost) => {
                    self.fail_lost(log, lost);
                    self.drill_at = Some(now.saturating_add(every));
                    continue;
                }
            };
            if !of_log.is_empty() {
                all = all.saturating_add(self.archive.bytes(log).await?);
            }
            segments.extend(of_log);
        }

        let place = usize::try_from(choice).ok().and_then(|choice| choice.checked_rem(segments.len()));
        let Some(segment) = place.and_then(|place| segments.get(place)).copied() else { return Ok(()) };
        let now = self.node.clock().now();
        let ArchivedSegment { log, base, end, .. } = segment;
        match self.verdict(segment).await? {
            Ok(bytes) => {
                let took = self.node.clock().now().saturating_sub(now);
                let metrics = self.node.metrics();
                let micros = u128::from(all).saturating_mul(took.as_micros()) / u128::from(bytes.max(1));
                let seconds = micros.div_ceil(1_000_000);
                metrics.restore_s.set(u64::try_from(seconds).unwrap_or(u64::MAX));
                metrics.drills.inc();
                let channel = self.node.channel_name(log);
                tracing::info!(%log, channel, %base, bytes, ?took, "a restore drill has succeeded");

                let passed = Drill { time: self.node.append_time(), error: None, log: Some(log) };
                self.node.archive_state(|state| state.passed = Some(passed));
                let text =
                    format!("a drill restored the offsets {base}..{end} in {}", self.node.describe_log(log));
                self.node.note_event(EventKind::Drill, None, text);
            }
            Err(error) => {
                self.fail(log, base..end, &error);
                self.drill_at = Some(now.saturating_add(every));
                keys::store_of_channel(&self.node, &self.archive, log.generation).await?;
                self.uploader.secure(log, base, CheckDepth::Contents).await?;
            }
        }

        self.drill_at = Some(now.saturating_add(every));
        Ok(())
    }

    async fn repeat_failed_drills(&self) -> Result<(), ReplicaError> {
        for (log, failed) in self.node.failed_drills() {
            self.drill_again(log, &failed).await?;
        }
        Ok(())
    }

    fn fail_lost(&self, log: LogId, lost: Range<Offset>) {
        let end = self.node.reader(log).map_or(lost.end, |reader| reader.start());
        let error = ArchiveError::NotArchived { log, asked: lost.start, start: lost.end, end };
        self.fail(log, lost, &error.into());
    }

    fn fail(&self, log: LogId, records: Range<Offset>, error: &ReplicaError) {
        let start = records.start;
        let end = records.end;
        let of = self.node.describe_log(log);
        self.node.metrics().drills_failed.inc();
        let channel = self.node.channel_name(log);
        tracing::error!(%log, channel, %start, %end, %error, "a restore drill has failed: the archive cannot restore these records");
        let text = format!("a drill could not restore the offsets {start}..{end} in {of}: {error}");
        self.node.note(Topic::DrillFailed { log, records }, &text);
    }

    /// Restores the records of a failed drill. If that works now, the catalogue forgets the failure.
    async fn drill_again(&self, log: LogId, failed: &FailedDrill) -> Result<(), ReplicaError> {
        let (Ok(mut segments), Some(start)) = (self.restorable(log).await?, self.node.log_start(log)) else {
            return Ok(());
        };
        let mut reached = start.max(failed.records.start);
        let end = failed.records.end;
        segments.retain(|segment| segment.end > reached && segment.base < end);
        segments.sort_unstable_by_key(|segment| segment.base);

        for segment in segments {
            if segment.base > reached || self.verdict(segment).await?.is_err() {
                return Ok(());
            }
            reached = reached.max(segment.end);
        }

        if reached >= end {
            let text = format!(
                "a drill restored the records in {} that had failed before",
                self.node.describe_log(log)
            );
            self.node.note(Topic::Verified { log, failed: failed.time }, &text);
        }
        Ok(())
    }

    /// The result of a drill.
    ///
    /// # Errors
    /// There is no result, and the drill must be repeated.
    async fn verdict(&self, segment: ArchivedSegment) -> Result<Result<u64, ReplicaError>, ReplicaError> {
        match self.drill(segment).await {
            Err(ReplicaError::Archive(error)) if error.is_worth_a_retry() => Err(error.into()),
            Err(ReplicaError::Stopping) => Err(ReplicaError::Stopping),
            result => Ok(result),
        }
    }

    /// The archived segments with the records of a log, or else the records that neither the nodes nor the archive have.
    ///
    /// # Errors
    /// The store does not answer.
    async fn restorable(
        &self,
        log: LogId,
    ) -> Result<Result<Vec<ArchivedSegment>, Range<Offset>>, ReplicaError> {
        let Some(reader) = self.node.reader(log) else { return Ok(Ok(Vec::new())) };
        let end = reader.start();
        let newer = self.archived.above(log, end);
        let older = self.before(&reader, self.node.log_start(log).unwrap_or(end)).await?;

        // The log start may have risen meanwhile.
        let (Some(mut segments), Some(asked)) = (older, self.node.log_start(log)) else {
            return Ok(Ok(newer));
        };
        let start = segments.first().map_or(end, |first| first.base);
        if asked < start {
            return Ok(Err(asked..start));
        }

        segments.retain(|segment| segment.end > asked);
        // Where segments overlap, clients read the older one.
        segments.extend(newer);
        Ok(Ok(segments))
    }

    /// Restores a segment into a folder of its own, and compares it with the running log. Returns its size.
    async fn drill(&self, segment: ArchivedSegment) -> Result<u64, ReplicaError> {
        let archive = self.archive.clone();
        let reader = self.node.reader(segment.log);
        let node = self.node.clone();
        let work = async move {
            let (engine, _) = node.files()?;
            let storage = Arc::clone(engine.storage());
            let folder = engine.dir().join(FOLDER);
            drop(engine);

            let manifest = archive.manifest(&segment).await?;
            storage.create_dir(&folder).map_err(|source| disk(&folder, "create", source))?;
            let path = folder.join("segment");
            download(&archive, &manifest, storage.as_ref(), &path).await?;

            let file = storage.open(&path, OpenMode::Read).map_err(|source| disk(&path, "open", source))?;
            let readable = keys::check_readable(&node, &archive, &manifest.file(), file.as_ref()).await;
            drop(file);
            storage.remove(&path).map_err(|source| disk(&path, "remove", source))?;
            readable?;

            // The log may start behind the segment, or may have been removed.
            let found = reader.and_then(|reader| reader.chain_at(segment.end).ok());
            match found {
                Some(found) if found != segment.chain_end => Err(differs(&segment, found)),
                Some(_) | None => Ok(manifest.len),
            }
        };
        self.node.run_blocking(Box::pin(work)).await
    }
}

fn disk(path: &Path, action: &'static str, source: io::Error) -> ReplicaError {
    LogError::Io { path: path.to_path_buf(), action, source }.into()
}

fn differs(segment: &ArchivedSegment, found: Chain) -> ReplicaError {
    ReplicaError::OtherArchive { log: segment.log, end: segment.end, expected: segment.chain_end, found }
}
