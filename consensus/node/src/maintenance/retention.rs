//! Retention: logs must not grow forever. This task removes the old records of each channel, within the
//! limits of the channel's settings.
//!
//! | setting | keeps |
//! |---|---|
//! | `retention.ms` | the records that were appended within this time |
//! | `retention.bytes` | the newest segment files of a partition that have this many bytes |
//! | `retention.records` | this many of the newest records of a partition |
//! | `retention.finished` | the records that a work queue has not finished, and all later records |
//! | `local.retention.ms`, `local.retention.bytes` | on the nodes, only the records within this time or size; the archive keeps the older records |
//!
//! If several limits are set, a record is removed as soon as one of them no longer keeps it. In each pass,
//! the task takes these steps for the logs of the raft groups that this node leads:
//! 1. It reads the sizes and times of the segment files, on a thread that may block.
//! 2. It proposes the new log start. So every replica removes the same segments, in the same order with all
//!    other entries.
//! 3. It proposes the end of a segment that is not full, but has an eighth of the time or of the records to
//!    keep, or has reached `segment.ms`. So records expire even if nobody appends more.
//!
//! [`NodeHandle::holds`] says which records a limit must leave, such as the records of an open transaction.
//!
//! A proposal names offsets, not ages. So a late or repeated proposal removes nothing more. The task keeps no
//! state that a new leader would need.
//!
//! Before the task proposes a removal or the end of a segment, it reads the settings again. So a moment after
//! an operator has lifted a limit, that limit removes no more records.
//!
//! With an archive, every segment ends at a configured age, so that it can be copied. This task only finds
//! the records that the two local limits no longer keep. `super::archiving` reads those copies back and
//! proposes the removal, because that waits for the store. The exception is [`DiskFullPolicy::Remove`]: after
//! full disks have stopped the group for three passes, this task removes such records itself, even if the
//! archive lacks them. This task also measures the lag of the archive.
//!
//! Not here: which segments a limit keeps (`super::limits`), and which time decides the age of a record
//! ([`NodeHandle::expired_before`]).

use std::sync::Arc;
use std::time::Duration;

use tidelog_engine::log::{LogReader, OldSegments};
use tidelog_engine::seeded;
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{GroupId, LogId, Offset, TimestampMs};

use super::archiving::archived_logs::ArchivedLogs;
use super::archiving::{Archives, RunningArchive};
use super::full_groups::FullGroups;
use super::limits::{Limits, RetentionAction};
use super::removals::{Place, ProposedRemoval};
use super::scheduler::{LedLog, Rotation, Scheduler, Selection, Task};
use crate::runtime::{DiskFullPolicy, NodeHandle};

/// A new leader has this long to list the archive. Then the records that it has not found there count as missing.
const LISTING_TIME: Duration = Duration::from_secs(30);

/// The task and its memory.
pub(super) struct Retention {
    scheduler: Scheduler,
    archives: Arc<Archives>,
    archive: Option<RunningArchive>,
    limited: Selection<Limits>,
    rotation: Rotation,
    /// With an archive, every segment ends at this age.
    archive_ms: Option<u64>,
    when_disk_full: DiskFullPolicy,
    full: FullGroups,
    /// Since when some logs wait for their first listing.
    unlisted_since: Option<Duration>,
}

/// A log with limits.
struct LimitedLog {
    group: GroupId,
    log: LogId,
    limits: Limits,
    /// Whether the local limits no longer wait for the archive.
    skips_archive: bool,
}

impl Task for Retention {
    async fn run_pass(&mut self) {
        self.scheduler.removals.report_late(&self.scheduler.node);
        self.follow_archive();
        let logs = self.limited();
        let node = self.scheduler.node.clone();
        if logs.is_empty() {
            node.metrics().archive_lag_s.set(self.archive.as_ref().map(|_| 0));
            return;
        }

        let now = node.cluster_time();
        let scheduler = self.scheduler.clone();
        let archived = self.archive.as_ref().map(|archive| Arc::clone(&archive.archived));
        let scanned = node.with_files(move |_, _| scan(logs, &scheduler, archived.as_deref(), now));
        let Ok(scanned) = scanned.await else { return };
        node.metrics().archive_lag_s.set(self.archive_lag_seconds(&scanned, now));

        let due = scanned.due;
        if due.is_empty() {
            return;
        }

        let Some(catalogue) = self.scheduler.current_catalogue().await else { return };
        let selected = self.selected(&catalogue, due).into_iter();
        let proposed: Vec<_> =
            selected.map(|(limited, due)| (limited.log, due, self.propose(&limited, due))).collect();
        for (log, due, outcome) in proposed {
            let outcome = outcome.await;
            report(&self.scheduler, log, due, outcome.as_ref());
        }
    }
}

impl Retention {
    pub(super) fn new(scheduler: Scheduler, archives: Arc<Archives>) -> Self {
        Self {
            scheduler,
            archives,
            archive: None,
            limited: Selection::new(),
            rotation: Rotation::default(),
            archive_ms: None,
            when_disk_full: DiskFullPolicy::Refuse,
            full: FullGroups::default(),
            unlisted_since: None,
        }
    }

    /// Takes the archive that the node uses now, for one pass.
    fn follow_archive(&mut self) {
        self.archive = self.archives.current();
        let config = self.archive.as_ref().map(|archive| &archive.link.config);
        let archive_ms = config.and_then(|config| u64::try_from(config.segment_age.as_millis()).ok());
        if archive_ms != self.archive_ms {
            self.limited = Selection::new();
        }
        self.archive_ms = archive_ms;
        self.when_disk_full = config.map_or(DiskFullPolicy::Refuse, |config| config.when_disk_full);
    }

    /// Begins a pass: has the groups with a full disk take checkpoints, and returns the led logs with limits.
    fn limited(&mut self) -> Vec<LimitedLog> {
        let led = self.scheduler.led_logs();
        self.full.count(&self.scheduler.node, led.groups.keys().copied());
        self.full.checkpoints_due().for_each(|group| self.scheduler.propose_checkpoint(group));
        let logs = self.limited.of(&led, |catalogue, channel| limits(catalogue, channel, self.archive_ms));
        let limited = |&(LedLog { group, log, .. }, limits): &(LedLog, Limits)| {
            let skips_archive = self.when_disk_full == DiskFullPolicy::Remove && self.full.is_stopped(group);
            LimitedLog { group, log, limits, skips_archive }
        };
        logs.iter().map(limited).collect()
    }

    /// `None` without an archive, and while the lag is unknown.
    fn archive_lag_seconds(&mut self, scanned: &ScanResult, now: Option<TimestampMs>) -> Option<u64> {
        let node = &self.scheduler.node;
        let is_failing = node.archive_state(|state| state.failing.is_some())?;
        let at = node.clock().now();
        self.unlisted_since = scanned.has_unlisted.then(|| self.unlisted_since.unwrap_or(at));
        if !is_failing && self.unlisted_since.is_some_and(|since| at.saturating_sub(since) < LISTING_TIME) {
            return None;
        }

        let now = now?.get();
        let lag_ms = scanned.unarchived_since.map_or(0, |since| now.saturating_sub(since.get()));
        Some(u64::try_from(lag_ms / 1000).unwrap_or(0))
    }

    /// Selects what to propose in this pass, removals first. Leaves out what other limits had made due.
    fn selected(
        &mut self,
        catalogue: &Catalogue,
        mut due: Vec<(LimitedLog, RetentionAction)>,
    ) -> Vec<(LimitedLog, RetentionAction)> {
        let ends_segment = |due: &RetentionAction| matches!(due, RetentionAction::SegmentEnd { .. });
        let may_rely_on_archive = self
            .archive
            .as_ref()
            .is_some_and(|archive| self.scheduler.node.may_rely_on(&archive.link, catalogue));
        due.retain(|(_, due)| {
            may_rely_on_archive
                || !matches!(due, RetentionAction::LocalStart(_) | RetentionAction::Gap { .. })
        });
        due.retain(|(limited, due)| {
            let channel = catalogue.channel_of(limited.log.generation);
            let current = channel.and_then(|channel| limits(catalogue, channel, self.archive_ms));
            // The end of a segment needs disk space, and the removals behind it would wait.
            let must_wait = ends_segment(due) && self.scheduler.node.is_out_of_space(limited.group);
            let is_needed =
                matches!(due, RetentionAction::Start(removal) if !removal.is_allowed(&self.scheduler.node, limited.log));
            let has_moved = self.scheduler.node.group_of(limited.log) != Some(limited.group);
            current == Some(limited.limits) && !has_moved && !must_wait && !is_needed
        });
        self.rotation.limit(&mut due, |(limited, due)| (ends_segment(due), limited.log));
        due
    }

    fn propose(
        &self,
        limited: &LimitedLog,
        due: RetentionAction,
    ) -> impl Future<Output = Option<Outcome>> + use<> {
        if let RetentionAction::Gap { from, to } = due {
            // Before the proposal, because its outcome may get lost.
            let log = limited.log;
            let node = &self.scheduler.node;
            let catalogue = node.catalogue();
            let of = node.describe_log(log);
            tracing::error!(
                %log, channel = catalogue.name_of(log.generation), %from, %to,
                "E1254 {of}: removing the records {from}..{to}, although they may not be archived: the disks \
                 are full, and `archive.when_disk_full` is `remove`; make the archive available or add disk space"
            );

            let key = format!("archive-gap:{log}:{from}:{to}");
            let text = format!(
                "full disks force the removal of the offsets {from}..{to} in {of}, which may not be archived"
            );
            node.note_loss(key, text, vec![log]);
        }
        self.scheduler.propose(limited.group, limited.log, due.command())
    }
}

/// The limits of a channel, if it has any. With an archive, every segment ends after `archive_ms`.
fn limits(catalogue: &Catalogue, channel: &Channel, archive_ms: Option<u64>) -> Option<Limits> {
    Some(Limits::of(catalogue, channel).with_segment_age(archive_ms))
        .filter(|limits| *limits != Limits::default())
}

/// Reports what a proposal with this `outcome` has removed.
fn report(scheduler: &Scheduler, log: LogId, due: RetentionAction, outcome: Option<&Outcome>) {
    let node = &scheduler.node;
    let note =
        |place, removal| scheduler.removals.note(node, ProposedRemoval { log, place, removal }, outcome);
    match due {
        RetentionAction::Start(removal) => note(Place::Log, removal),
        RetentionAction::LocalStart(removal) => note(Place::Nodes, removal),
        RetentionAction::Gap { from, to } if matches!(outcome, Some(Outcome::LogStartSet { .. })) => {
            node.metrics().archive_skipped_records.inc_by(to.get().saturating_sub(from.get()));
        }
        RetentionAction::Gap { .. } | RetentionAction::SegmentEnd { .. } => {}
    }
}

/// What the segment files of the logs show.
#[derive(Default)]
struct ScanResult {
    due: Vec<(LimitedLog, RetentionAction)>,
    /// The append time of the oldest record that waits for the archive.
    unarchived_since: Option<TimestampMs>,
    /// Whether some sealed segments may only seem to wait, because the archive was not asked for them yet.
    has_unlisted: bool,
}

/// Scans the segment files of `logs`. May block on them.
fn scan(
    logs: Vec<LimitedLog>,
    scheduler: &Scheduler,
    archived: Option<&ArchivedLogs>,
    now: Option<TimestampMs>,
) -> ScanResult {
    let mut scanned = ScanResult::default();
    for limited in logs {
        let Some(reader) = scheduler.node.reader(limited.log) else { continue };
        let (since, due) = scheduler.with_segments(limited.log, |segments| {
            now.into_iter().for_each(|now| segments.note_time(&reader, now));
            scanned.has_unlisted |= archived.is_some_and(|known| {
                !known.has_listed(limited.log) && !segments.sealed(&reader, Offset::ZERO).is_empty()
            });
            let since = archived.and_then(|known| known.waits_since(&reader, segments));
            (since, limited.due(&scheduler.node, &reader, segments, archived, now))
        });
        scanned.unarchived_since = scanned.unarchived_since.into_iter().chain(since).min();
        scanned.due.extend(due.map(|due| (limited, due)));
    }
    scanned
}

impl LimitedLog {
    /// What this task must propose for the log. Passes on to archiving what has to be read back first.
    fn due(
        &self,
        node: &NodeHandle,
        reader: &LogReader,
        segments: &mut OldSegments,
        archived: Option<&ArchivedLogs>,
        now: Option<TimestampMs>,
    ) -> Option<RetentionAction> {
        let Self { log, limits, skips_archive, .. } = *self;
        let tombstones = node.compaction_goal(log).unwrap_or_default().tombstones;
        let removal = limits.removal(
            reader,
            segments,
            &node.holds(reader),
            |ms| node.expired_before(ms),
            tombstones,
            skips_archive,
        );

        let reads_back = !skips_archive && !seeded!(RemoveUnarchived);
        let due = match (removal, archived) {
            (Some(RetentionAction::LocalStart(removal)), Some(archived)) if reads_back => {
                archived.ask_removal(log, limits, removal);
                None
            }
            (due, _) => due,
        };
        due.or_else(|| limits.segment_end(reader, segments, now))
    }
}
