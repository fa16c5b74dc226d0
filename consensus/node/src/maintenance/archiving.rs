//! Archiving: copies sealed segments and checkpoints to an object store, so that a cluster can be restored
//! after the loss of all of its nodes.
//!
//! Replicas do not help if all nodes are lost. So in each pass, the leader of each raft group takes these
//! steps for its logs:
//! 1. It lists what the archive has: once in each term, and later again for a few logs in each pass, to find
//!    lost objects.
//! 2. It records the log start in the archive. If only the archive has the oldest records, it raises the log
//!    start, within the settings of the channel ([`expiry`]).
//! 3. It copies the sealed segments that are missing, the oldest first ([`uploading`]).
//! 4. It reads back the segments that the local limits (`local.retention.ms`, `local.retention.bytes`) no
//!    longer keep, and removes them from the nodes ([`removal`]).
//! 5. It copies the newest checkpoint of the group. A restore takes settings, cursors and offsets of consumer
//!    groups from it. If a split has given some logs to a new raft group, the archive first gets a checkpoint
//!    of that child group.
//! 6. It deletes the archived segments below the log start that no backup keeps ([`sweeping`]).
//!
//! At regular intervals the leader also restores a segment, to prove that a restore works ([`drill`]). On
//! request, it takes part in a backup ([`backups`]). The archive gets each key file before any object that
//! needs the key ([`keys`]). Another task tells a later restore how current the archive is ([`coverage`]).
//!
//! Every step can be repeated, and two leaders at the same time write the same objects. So the task keeps no
//! state that a new leader would need. Its memory ([`ArchivedLogs`]) only says what to do next: neither a
//! removal nor a backup relies on that memory.
//!
//! If the store is unavailable, the archive falls behind, and nothing else happens. If the disks of the nodes
//! become full, [`DiskFullPolicy`](crate::runtime::DiskFullPolicy) decides. Any other failure delays only its
//! own step of one log ([`failures`]).
//!
//! Not here: the objects (`tidelog-archive`), the age at which a segment ends, and the lag
//! (`super::retention`).

pub(super) mod archived_logs;
mod backups;
mod coverage;
mod drill;
mod expiry;
mod failures;
mod kept_backups;
mod keys;
mod mount_point;
mod overtaking;
mod removal;
mod saving;
mod starting;
mod sweeping;
mod uploading;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_archive::{
    Archive, ArchiveError, ArchivedSegment, CheckDepth, complete_from, history_without_overlap,
};
use tidelog_engine::log::LogReader;
use tidelog_engine::replica::{Checkpoint, EntryId};
use tidelog_messages::protocol::EVENT_TEXT_BYTES_MAX;
use tidelog_state::cluster::events::one_line;
use tidelog_state::splits::splits_in;
use tidelog_wire::ids::{GroupId, LogId, Offset, Term};

use super::scheduler::{LedLog, Scheduler};
use crate::runtime::{ArchiveConfig, NodeHandle, ReplicaError, note_attempt};
use archived_logs::{ArchivedLogs, SegmentDetails};
use coverage::CopiedCheckpoint;
use failures::{ArchiveStep, Failures, PAUSE_MAX};
pub(super) use starting::{Archives, RunningArchive};
use uploading::{UPLOADS_MAX, Uploader};

/// Minimum time between two checkpoints of a group in the archive.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(30);
/// Minimum time until a node checks again that the store still has a checkpoint or the segments of a log.
const CHECK_EVERY: Duration = Duration::from_secs(60);
/// Logs that one pass lists again. Each costs two requests.
const LISTINGS_MAX: usize = 2;
/// Segments that one pass copies at most. Then it looks again at all logs.
const SEGMENTS_MAX: usize = 48;
/// Segments of one log among them.
const SEGMENTS_OF_LOG_MAX: usize = 12;

/// The task and its memory.
struct Archiver {
    node: NodeHandle,
    scheduler: Scheduler,
    uploader: Uploader,
    archive: Archive,
    archived: Arc<ArchivedLogs>,
    config: Arc<ArchiveConfig>,
    failures: Failures,
    /// The newest archived checkpoint of each group, and when the store had it.
    checkpoints: BTreeMap<GroupId, (EntryId, Duration)>,
    keys: Option<keys::CopiedKeys>,
    /// The children of splits of which the store has had a checkpoint.
    children: BTreeSet<GroupId>,
    /// Sizes and times of archived segments.
    details: BTreeMap<ArchivedSegment, SegmentDetails>,
    /// The logs that need no new search for deletable segments, because backups keep all their old segments.
    /// Each has the term and the log start of the last search.
    swept: BTreeMap<LogId, (Term, Offset)>,
    /// When the next listing of the backups is due.
    backups_at: Duration,
    /// When the next restore drill is due.
    drill_at: Option<Duration>,
    /// The earliest time at which a client's failed read may cause another drill.
    doubt_at: Duration,
    /// The last log of the previous pass. The next pass begins after it.
    served: Option<LogId>,
    /// The last log whose records a pass has removed from the nodes. The next removal begins after it.
    removed: Option<LogId>,
    /// Whether the store has worked since the start, and since the last failed pass.
    is_checked: bool,
}

impl Archiver {
    fn new(scheduler: Scheduler, uploader: Uploader) -> Self {
        Self {
            node: uploader.node.clone(),
            archive: uploader.archive.clone(),
            archived: Arc::clone(&uploader.archived),
            config: Arc::clone(&uploader.config),
            failures: Failures::new(uploader.config.pause),
            uploader,
            scheduler,
            checkpoints: BTreeMap::new(),
            keys: None,
            children: BTreeSet::new(),
            details: BTreeMap::new(),
            swept: BTreeMap::new(),
            backups_at: Duration::ZERO,
            drill_at: None,
            doubt_at: Duration::ZERO,
            served: None,
            removed: None,
            is_checked: false,
        }
    }

    async fn run(mut self) {
        let executor = self.node.executor();
        let mut pause = self.config.pause;
        loop {
            match Box::pin(self.run_pass()).await {
                Ok(()) => {
                    pause = self.config.pause;
                    if !self.failures.has_upload() {
                        self.node.archive_state(|state| state.failing = None);
                    }
                    tokio::select! {
                        biased;
                        () = self.archived.asked() => {}
                        () = executor.sleep(pause) => {}
                    }
                }
                Err(error) => {
                    self.is_checked = false;
                    self.show_failure(&error);
                    self.node.metrics().archive_failures.inc();
                    pause = pause.saturating_mul(2).min(PAUSE_MAX);
                    tracing::warn!(%error, ?pause, "cannot archive now; retrying after a pause");
                    executor.sleep(pause).await;
                }
            }
        }
    }

    /// Copies what is missing. Only a failure of the whole store ends the pass.
    async fn run_pass(&mut self) -> Result<(), ReplicaError> {
        let listed = self.scheduler.led_logs();
        self.details.retain(|segment, _| listed.contains(segment.log));
        self.archived.retain(|log| listed.contains(log));

        let led = starting_after(self.served, &listed.logs);
        self.failures.forget_old(self.node.clock().now());
        if !self.is_checked {
            self.archive.check().await?;
            self.is_checked = true;
        }

        mount_point::tell_cluster(&self.node, &self.config).await;
        self.list_again().await?;
        let mut due = Vec::new();
        for led in &led {
            self.served = Some(led.log);
            due.extend(self.inspect(*led).await?.into_iter().map(|base| (led.log, base)));
            if due.len() >= SEGMENTS_MAX {
                break;
            }
        }

        self.upload(&due).await?;
        self.remove_some(&listed.logs).await?;
        // The uploads may have taken long, so other nodes may lead by now.
        let groups: Vec<GroupId> = self.scheduler.led_logs().groups.keys().copied().collect();
        for group in groups {
            if self.may_try(ArchiveStep::Checkpoint(group)) {
                let copied = self.copy_checkpoint(group).await;
                if self.note(ArchiveStep::Checkpoint(group), copied).await?.is_some() {
                    self.failures.clear(ArchiveStep::Checkpoint(group));
                }
            }
        }

        Box::pin(self.sweep(&listed)).await?;
        if self.may_try(ArchiveStep::Drill) {
            let drilled = self.drill_if_due(&led).await;
            note_attempt("restore drills", "the archive", drilled.as_ref().err());
            self.note(ArchiveStep::Drill, drilled).await?;
            let drilled = self.drill_if_doubted().await;
            self.note(ArchiveStep::Drill, drilled).await?;
        }
        Ok(())
    }

    fn show_failure(&self, error: &ReplicaError) {
        let now = self.node.moment();
        let error = one_line(&error.to_string(), EVENT_TEXT_BYTES_MAX);
        self.node.archive_state(|state| {
            state.failing = Some((state.failing.as_ref().map_or(now, |(since, _)| *since), error));
        });
    }

    fn may_try(&self, part: ArchiveStep) -> bool {
        self.failures.may_try(part, self.node.clock().now())
    }

    /// Notes the result of a step. After a failure, the step rests.
    ///
    /// # Errors
    /// The failure ends the pass: the whole store does not work, or the node is stopping.
    async fn note<T>(
        &mut self,
        part: ArchiveStep,
        result: Result<T, ReplicaError>,
    ) -> Result<Option<T>, ReplicaError> {
        let error = match result {
            Ok(value) => return Ok(Some(value)),
            Err(ReplicaError::Stopping) => return Err(ReplicaError::Stopping),
            Err(error) => error,
        };
        if let ReplicaError::Archive(ArchiveError::Object(_)) = &error {
            self.archive.check().await?;
        }
        if matches!(part, ArchiveStep::Upload(_) | ArchiveStep::Checkpoint(_)) {
            self.show_failure(&error);
        }

        let pause = self.failures.rest(part, self.node.clock().now());
        self.node.metrics().archive_failures.inc();
        let step = part.describe(&self.node);
        tracing::warn!(%error, ?pause, "cannot {step} now; the other work of the archive continues");
        Ok(None)
    }

    /// Removes what has expired. Returns the next segments that are missing in the archive.
    async fn inspect(&mut self, led: LedLog) -> Result<Vec<Offset>, ReplicaError> {
        let mut missing = None;
        if self.may_try(ArchiveStep::Upload(led.log)) {
            let found = self.missing(led).await;
            missing = self.note(ArchiveStep::Upload(led.log), found).await?;
        }
        if self.may_try(ArchiveStep::Expiry(led.log)) {
            let expired = self.expire(led).await;
            note_attempt("archive retention", format_args!("{:#}", led.log), expired.as_ref().err());
            self.note(ArchiveStep::Expiry(led.log), expired).await?;
        }
        Ok(missing.unwrap_or_default())
    }

    /// Asks the archive for the segments of a log, once in each term.
    async fn learn(&self, LedLog { term, log, .. }: LedLog) -> Result<(), ReplicaError> {
        if !self.archived.knows(log, term) {
            let found = self.archive.stored_log(log).await?;
            self.archived.learn(log, (term, self.node.clock().now()), found);
        }
        Ok(())
    }

    /// Lists the logs with the oldest listings again. So lost objects are copied again.
    async fn list_again(&mut self) -> Result<(), ReplicaError> {
        let now = self.node.clock().now();
        for log in self.archived.next_to_list(now, CHECK_EVERY, LISTINGS_MAX) {
            self.swept.remove(&log);
            let listed = async {
                let stored = self.archive.stored_log(log).await?;
                let pieces = self.archive.piece_bytes(Some(log)).await?;
                self.archived.compare(log, stored, &pieces);
                Ok(())
            };
            let listed = listed.await;
            self.note(ArchiveStep::Upload(log), listed).await?;
        }
        Ok(())
    }

    /// The segments from `log_start` on that only the archive has, and that lead to the records of `reader` without a gap.
    /// `None` if the start of these has just moved, or is damaged.
    async fn before(
        &self,
        reader: &LogReader,
        log_start: Offset,
    ) -> Result<Option<Vec<ArchivedSegment>>, ReplicaError> {
        let local = reader.start();
        let Ok(chain) = reader.chain_at(local) else { return Ok(None) };
        let mut below = self.archived.below(reader.log(), local);
        below.retain(|segment| segment.end > log_start);
        if let Some(linked) = history_without_overlap(&below, log_start, (local, chain)) {
            return Ok(Some(linked));
        }

        let mut history = self.archive.history_before(below, log_start, reader, (local, chain)).await?;
        let first = complete_from(&history, local);
        history.retain(|segment| segment.base >= first);
        Ok(Some(history))
    }

    /// The oldest sealed segments of a log that are not archived. Leaves out those that must wait for their
    /// repair, or for a compaction, so that they do not delay the others.
    async fn missing(&mut self, led: LedLog) -> Result<Vec<Offset>, ReplicaError> {
        let log = led.log;
        let Some(reader) = self.node.reader(log) else { return Ok(Vec::new()) };
        let sealed = self.scheduler.with_segments(log, |segments| segments.sealed(&reader, Offset::ZERO));
        if sealed.is_empty() {
            return Ok(Vec::new());
        }

        self.learn(led).await?;
        let damage = reader.file_damage();
        let ends = sealed.iter().skip(1).copied().chain([Offset(u64::MAX)]);
        let from = self.uploader.first_stable(&reader);
        let can_copy =
            |base, end| base >= from && !damage.iter().any(|bad| bad.start < end && bad.end > base);
        let due = sealed.iter().copied().zip(ends).filter(|(base, end)| {
            !self.archived.has(log, *base) && (can_copy(*base, *end) || self.archived.lists(log, *base))
        });
        Ok(due.map(|(base, _)| base).take(SEGMENTS_OF_LOG_MAX).collect())
    }

    /// Copies segments, some at a time. If it has copied one, the next pass begins at once.
    async fn upload(&mut self, due: &[(LogId, Offset)]) -> Result<(), ReplicaError> {
        for some in due.chunks(UPLOADS_MAX) {
            let some: Vec<_> =
                some.iter().copied().filter(|(log, _)| self.may_try(ArchiveStep::Upload(*log))).collect();
            let copies = self.uploader.secure_all(&some, CheckDepth::Lengths).await;
            for (copied, (log, _)) in copies.into_iter().zip(some) {
                if self.note(ArchiveStep::Upload(log), copied).await?.flatten().is_some() {
                    self.failures.clear(ArchiveStep::Upload(log));
                    self.archived.ask();
                }
            }
        }
        Ok(())
    }

    /// Copies the newest checkpoint of the group, if the store lacks it and the last copy is old enough.
    async fn copy_checkpoint(&mut self, group: GroupId) -> Result<(), ReplicaError> {
        if group == GroupId::META {
            self.copy_keys().await?;
        }

        let now = self.node.clock().now();
        let last = self.checkpoints.get(&group).map(|(at, since)| (*at, now.saturating_sub(*since)));
        if last.is_some_and(|(_, age)| age < CHECKPOINT_EVERY) {
            return Ok(());
        }

        let time = self.node.cluster_time();
        let Some(checkpoint) = self.uploader.newest_checkpoint(group).await? else { return Ok(()) };
        let at = checkpoint.applied;
        let archive = self.archive.clone();
        let was_stored = last.is_some_and(|(last, _)| last == at);
        if was_stored && last.is_some_and(|(_, age)| age < CHECK_EVERY) {
            self.archived.set_checkpoint(group, CopiedCheckpoint { at, time });
            return Ok(());
        }
        if group == GroupId::META {
            // The checkpoint may have keys that were added during the first call.
            self.copy_keys().await?;
        }

        self.copy_children(&checkpoint).await?;
        let copy = async move {
            if was_stored
                && archive.newest_checkpoint(group).await?.whole.is_some_and(|(found, _)| found == at)
            {
                return Ok(());
            }
            Ok(archive.store_checkpoint(None, group, at, checkpoint.encode()).await?)
        };

        self.uploader.blocking(copy).await?;
        self.checkpoints.insert(group, (at, now));
        self.archived.set_checkpoint(group, CopiedCheckpoint { at, time });
        Ok(())
    }

    /// Copies this node's checkpoint of each child of which the store has none. A child may have no leader
    /// for long, and `parent` replaces the last archived checkpoint that has the child's cursors and queues.
    async fn copy_children(&mut self, parent: &Checkpoint) -> Result<(), ReplicaError> {
        for split in splits_in(parent) {
            let child = split.plan.child;
            let archive = self.archive.clone();
            if self.children.contains(&child) {
                continue;
            }

            // Without a readable one, a restore takes an older checkpoint of the parent, and says so.
            let own = self.uploader.newest_checkpoint(child).await.ok().flatten();
            let Some(own) = own.filter(|own| own.applied.index >= split.entry.index) else { continue };
            let copy = async move {
                if archive.newest_checkpoint(child).await?.whole.is_none() {
                    archive.store_checkpoint(None, child, own.applied, own.encode()).await?;
                }
                Ok(())
            };
            self.uploader.blocking(copy).await?;
            self.children.insert(child);
        }
        Ok(())
    }
}

/// The sorted logs in the order of their turns, after `last` has had its turn.
fn starting_after(last: Option<LogId>, logs: &[LedLog]) -> Vec<LedLog> {
    let (served, waiting) = logs.split_at(logs.partition_point(|led| Some(led.log) <= last));
    [waiting, served].concat()
}
