//! Archiving: copies sealed segments and checkpoints to an object store, so that a cluster can be
//! restored after the loss of all of its nodes.
//!
//! The leader of each group copies the segments of its logs, in each pass:
//! 1. It lists what the archive has, once for each log.
//! 2. It copies the sealed segments that are missing, the oldest first ([`uploading`]).
//! 3. It copies the newest checkpoint of the group. A restore takes settings, cursors and offsets of
//!    consumer groups from it.
//! 4. It removes archived segments below the log start. If only the archive has the oldest records, it raises
//!    the log start, within the settings of the channel ([`expiry`]).
//!
//! At regular intervals it also restores a segment, to prove that this works ([`drill`]).
//!
//! Every step can be repeated, and two leaders at the same time write the same objects. So the task keeps
//! no state that a new leader would need.
//!
//! If the store is unavailable, the archive falls behind, and nothing else happens. The nodes keep their
//! segments until they are archived ([`ArchivedLogs`]). If their disks become full, [`WhenDiskFull`] decides.
//!
//! A damaged segment or object delays only its own log or group. A damaged segment of this node is archived
//! after its repair.
//!
//! Not here: the objects (`tidelog-archive`), the age at which a segment ends, and the lag
//! (`super::cluster::retention`).

mod archived_logs;
mod drill;
mod expiry;
mod failures;
mod uploading;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_archive::{Archive, ArchiveError, ArchiveReader, ArchivedSegment, Objects, history_up_to};
use tidelog_engine::log::{LogReader, OldSegments, Verified};
use tidelog_engine::replica::{EntryId, LogConfig};
use tidelog_wire::ids::{GroupId, LogId, Offset, Term};

use super::handle::NodeHandle;
use super::replicas::error::ReplicaError;
use super::snapshots::SnapshotManager;
use super::threads::apply_thread::ApplyInput;
use crate::apply::catalogue::channel::{Channel, ChannelState};
use crate::core::{ProposeError, Role};
use crate::entry::Command;
pub(super) use archived_logs::ArchivedLogs;
use expiry::Details;
use failures::Failures;

/// Minimum time between two checkpoints of a group in the archive.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(30);
/// Longest pause after a failure.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Segments that one node copies at the same time. Each needs about 32 MiB of memory.
const UPLOADS_MAX: usize = 3;
/// Segments that one pass copies at most. Then it looks again at all logs.
const SEGMENTS_MAX: usize = 48;

/// Where and how to archive.
#[derive(Clone, Debug)]
pub struct ArchiveConfig {
    /// The store.
    pub objects: Arc<dyn Objects>,
    /// A segment ends at this age, so that its records get into the archive.
    pub segment_age: Duration,
    /// Limit of this node in bytes per second. `None`: there is none.
    pub bytes_per_second: Option<u64>,
    /// Time between two passes.
    pub pause: Duration,
    /// Limit of the disk space for pieces of segments that clients read from the archive.
    pub cache_bytes: u64,
    /// Time between two restore drills. `None`: there are none.
    pub drill_every: Option<Duration>,
    /// What happens if records that are not archived fill the disks.
    pub when_disk_full: WhenDiskFull,
}

/// What a leader does if the disks of its group are full, and the local limits of a log wait for the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenDiskFull {
    /// It refuses appends until the archive has the records. Nothing is lost.
    Refuse,
    /// It removes the records beyond the local limits, and reports the gap in the archive. They are lost.
    Remove,
}

/// The task and its memory.
pub(super) struct Archiving {
    node: NodeHandle,
    snapshots: Arc<SnapshotManager>,
    archive: Archive,
    archived: Arc<ArchivedLogs>,
    config: ArchiveConfig,
    /// The segment files of the logs that this node leads.
    segments: BTreeMap<LogId, OldSegments>,
    /// The newest archived checkpoint of each group, and when it was copied.
    checkpoints: BTreeMap<GroupId, (EntryId, Duration)>,
    /// Sizes and times of archived segments.
    details: BTreeMap<ArchivedSegment, Details>,
    /// When the next restore drill is due.
    drill_at: Option<Duration>,
    /// The last log of the previous pass. The next pass begins after it.
    served: Option<LogId>,
}

/// A log that this node leads.
#[derive(Clone, Copy, Debug)]
struct Led {
    group: GroupId,
    term: Term,
    log: LogId,
}

impl Archiving {
    pub(super) fn new(
        node: NodeHandle,
        snapshots: Arc<SnapshotManager>,
        config: ArchiveConfig,
        archived: Arc<ArchivedLogs>,
    ) -> Self {
        let archive = Archive::new(Arc::clone(&config.objects), node.identity().cluster);
        let (segments, checkpoints) = (BTreeMap::new(), BTreeMap::new());
        Self {
            node,
            snapshots,
            archive,
            archived,
            config,
            segments,
            checkpoints,
            details: BTreeMap::new(),
            drill_at: None,
            served: None,
        }
    }

    /// Works until the node stops.
    pub(super) async fn keep(mut self) {
        let mut stopping = self.node.watch_stopping();
        let executor = Arc::clone(&self.node.shared.executor);
        let mut pause = self.config.pause;
        loop {
            let passed = tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                passed = Box::pin(self.run_pass()) => passed,
            };
            pause = match passed {
                Ok(()) => self.config.pause,
                Err(error) => {
                    self.node.shared.metrics.archive_failures.add(1);
                    tracing::warn!(%error, ?pause, "cannot archive now; retrying after a pause");
                    pause.saturating_mul(2).min(PAUSE_MAX)
                }
            };
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = self.archived.asked() => {}
                () = executor.sleep(pause) => {}
            }
        }
    }

    /// Copies what is missing. A failure that concerns the whole store ends the pass.
    async fn run_pass(&mut self) -> Result<(), ReplicaError> {
        let led = self.led_logs();
        let logs: BTreeSet<LogId> = led.iter().map(|led| led.log).collect();
        self.segments.retain(|log, _| logs.contains(log));
        self.details.retain(|segment, _| logs.contains(&segment.log));
        self.archived.retain(&logs);
        let mut failures = Failures::default();
        let mut due = Vec::new();
        for led in &led {
            self.served = Some(led.log);
            match self.look_at(*led).await {
                Ok(missing) => due.extend(missing.into_iter().map(|base| (led.log, base))),
                Err(error) => {
                    // An unavailable store still has the verified copies, so the local limits continue.
                    if !matches!(&error, ReplicaError::Archive(error) if error.is_worth_a_retry()) {
                        self.archived.forget_log(led.log);
                    }
                    failures.note(&led.log, error)?;
                }
            }
            if due.len() >= SEGMENTS_MAX {
                due.truncate(SEGMENTS_MAX);
                break;
            }
        }
        for some in due.chunks(UPLOADS_MAX) {
            let copies = some.iter().map(|(log, base)| self.upload(*log, *base));
            let copies: Vec<_> = copies.map(|copy| self.node.shared.executor.start(copy)).collect();
            // All of them end before a failure ends the pass, so that the next pass keeps the limit.
            let mut ended = Vec::new();
            for copy in copies {
                ended.push(copy.await.unwrap_or(Err(ReplicaError::Stopping)));
            }
            for (copied, (log, _)) in ended.into_iter().zip(some) {
                copied.or_else(|error| failures.note(log, error))?;
            }
        }
        let groups = self.node.group_status();
        for status in groups.iter().filter(|status| status.role == Role::Leader && status.serves) {
            let copied = self.copy_checkpoint(status.group).await;
            copied.or_else(|error| failures.note(&status.group, error))?;
        }
        self.node.shared.metrics.archive_failures.add(failures.count());
        self.drill_if_due(&led).await
    }

    /// Removes what has expired. Returns the segments that are missing in the archive.
    async fn look_at(&mut self, led: Led) -> Result<Vec<Offset>, ReplicaError> {
        self.expire(led).await?;
        self.missing(led).await
    }

    /// Asks the archive for the segments of a log, once in each term.
    async fn learn(&self, Led { term, log, .. }: Led) -> Result<(), ReplicaError> {
        if !self.archived.knows(log, term) {
            let found = self.archive.all_segments(log).await?;
            self.archived.learn(log, term, found);
        }
        Ok(())
    }

    /// The segments that only the archive has, and that lead to the records of `reader`. `None` if the start
    /// of these has just moved, or is damaged.
    fn before(&self, reader: &LogReader) -> Option<Vec<ArchivedSegment>> {
        let local = reader.start();
        let chain = reader.chain_at(local).ok()?;
        Some(history_up_to(self.archived.below(reader.log(), local), (local, chain)))
    }

    /// The logs of the groups that this node leads, beginning after the last one of the previous pass.
    fn led_logs(&self) -> Vec<Led> {
        let catalogue = self.node.catalogue();
        let term_of = |group: GroupId| {
            let status = self.node.status(group);
            status.filter(|status| status.role == Role::Leader && status.serves).map(|status| status.term)
        };
        let active = catalogue.channels().filter(|channel| channel.state == ChannelState::Active);
        let led = active.flat_map(Channel::logs);
        let led = led.filter_map(|(log, group)| Some(Led { group, term: term_of(group)?, log }));
        let mut led: Vec<_> = led.collect();
        led.sort_by_key(|led| (Some(led.log) <= self.served, led.log));
        led
    }

    /// The sealed segments of a log that are not archived, without damaged ones. Also removes what is below
    /// the log start.
    async fn missing(&mut self, led: Led) -> Result<Vec<Offset>, ReplicaError> {
        let Led { term, log, .. } = led;
        let Some(reader) = self.node.reader(log) else { return Ok(Vec::new()) };
        let segments = self.segments.entry(log).or_default();
        let sealed = segments.sealed(&reader, Offset::ZERO);
        if sealed.is_empty() && !self.archived.knows(log, term) {
            return Ok(Vec::new());
        }
        self.learn(led).await?;
        let archived = &self.archived;
        // A closed log has no start here. The one of `reader` may be above records that only the archive has.
        let Some(start) = self.node.shared.readers.archive_start(log) else { return Ok(Vec::new()) };
        for old in archived.below(log, start) {
            self.archive.remove(&old).await?;
            archived.forget(&old);
        }
        let damage = reader.damage();
        let ends = sealed.iter().skip(1).copied().chain([Offset(u64::MAX)]);
        let is_damaged = |base, end| damage.iter().any(|bad| bad.start < end && bad.end > base);
        // While a replica is being compacted, it has records that others may have no more. The archive must not
        // mix them.
        let goal = self.node.compaction_goal(log).unwrap_or_default();
        let from = if reader.compacted().keys >= goal.keys { Offset::ZERO } else { goal.keys };
        let missing =
            sealed.iter().zip(ends).filter(|(base, end)| **base >= from && !is_damaged(**base, *end));
        Ok(missing.map(|(base, _)| *base).filter(|base| !archived.has(log, *base)).collect())
    }

    fn upload(
        &self,
        log: LogId,
        base: Offset,
    ) -> impl Future<Output = Result<(), ReplicaError>> + Send + 'static {
        let (node, snapshots) = (self.node.clone(), Arc::clone(&self.snapshots));
        let (archive, archived) = (self.archive.clone(), Arc::clone(&self.archived));
        let share = u64::try_from(UPLOADS_MAX).unwrap_or(1);
        let bytes_per_second = self.config.bytes_per_second.and_then(|all| all.checked_div(share));
        async move {
            let (stopping, to) = (node.watch_stopping(), (archive, Arc::clone(&archived)));
            let copied = snapshots.archive_segment(to, (log, base), bytes_per_second, stopping).await;
            if let Err(ReplicaError::Archive(ArchiveError::Unfit { .. } | ArchiveError::Unreadable { .. })) =
                &copied
            {
                mark_damage(&node, log, base).await;
            }
            let copied = copied?;
            if let Some((segment, bytes)) = copied {
                node.shared.metrics.archived_bytes.add(bytes);
                archived.add(segment);
                tracing::debug!(%log, %base, bytes, "archived a segment");
            }
            Ok(())
        }
    }

    /// Copies the newest checkpoint of the group, if it is new and the last copy is old enough.
    async fn copy_checkpoint(&mut self, group: GroupId) -> Result<(), ReplicaError> {
        let now = self.node.clock().now();
        let last = self.checkpoints.get(&group).copied();
        if last.is_some_and(|(_, at)| now.saturating_sub(at) < CHECKPOINT_EVERY) {
            return Ok(());
        }
        let archive = self.archive.clone();
        let newer_than = last.map(|(index, _)| index);
        let copied = self.snapshots.archive_checkpoint(archive, group, newer_than).await?;
        if let Some(index) = copied.or(newer_than) {
            self.checkpoints.insert(group, (index, now));
        }
        Ok(())
    }
}

/// Reads a segment, so that its damage is marked and repaired.
async fn mark_damage(node: &NodeHandle, log: LogId, base: Offset) {
    let Some(reader) = node.reader(log) else { return };
    let bytes = LogConfig::SEGMENT_BYTES_MAX;
    let verified = node.shared.executor.start_blocking(async move { reader.verify(base, bytes) });
    if let Ok(Ok(Verified { bad, .. })) = verified.await {
        tracing::warn!(%log, %base, ?bad, "a damaged segment is archived after its repair");
    }
}

impl NodeHandle {
    /// Reads records that only the archive has. `None` without an archive.
    #[must_use]
    pub fn archive_reader(&self) -> Option<&ArchiveReader> {
        self.shared.archive_reader.as_ref()
    }

    /// Has the records of a log below `end` archived soon, if this node leads the log. For that, it ends their
    /// segment. Returns the offset up to which the archive has the log now. `None` if the node has no
    /// archive.
    ///
    /// # Errors
    /// [`ProposeError`]: repeat the call.
    pub async fn archive_soon(
        &self,
        group: GroupId,
        (log, end): (LogId, Offset),
        within: Duration,
    ) -> Result<Option<Offset>, ProposeError> {
        let Some(archived) = &self.shared.archived else { return Ok(None) };
        let reader = self.reader(log).ok_or(ProposeError::NotReady { group })?;
        let until = archived.safe_until(log, reader.start());
        if until >= end {
            return Ok(Some(until));
        }
        let active = self
            .shared
            .executor
            .start_blocking(async move { OldSegments::default().active(&reader).map(|(base, _)| base) });
        if let Some(base) = active.await.ok().flatten().filter(|base| *base < end) {
            self.submit(group, Command::EndSegment { log, base }, within).await?;
        }
        // A segment is sealed once a checkpoint has synced it.
        self.shared.apply.push(ApplyInput::CheckpointSoon(vec![group]));
        archived.ask();
        Ok(Some(until))
    }
}
