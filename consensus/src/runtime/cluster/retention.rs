//! Retention: removes the old records of each channel, within the limits of its settings.
//!
//! | setting | keeps |
//! |---|---|
//! | `retention.ms` | the records that were appended within this time |
//! | `retention.bytes` | the newest segment files of a partition that have this many bytes |
//! | `retention.records` | this many of the newest records of a partition |
//!
//! | `local.retention.ms`, `local.retention.bytes` | the same on the nodes; the archive keeps the others |
//!
//! If several are set, a record is removed as soon as one of them no longer keeps it. In each pass, a
//! task does this for the logs of the groups that this node leads:
//! 1. It reads the sizes and times of the segment files, on a thread that may block.
//! 2. It proposes the new log start. So every replica removes the same segments, in the same order with
//!    all other entries.
//! 3. It proposes the end of a segment that is not full, but has an eighth of the time or of the records
//!    to keep, or has reached `segment.ms`. So records expire even if nobody appends more.
//!
//! A proposal names offsets, not ages. If it is late or repeated, it removes nothing more. The task
//! keeps no state that a new leader would need.
//!
//! Before it proposes anything, it reads the settings again. So a limit that was removed removes no more
//! records a moment later.
//!
//! With an archive, every segment ends at some age, and the local limits remove a segment only after its copy
//! is verified (`crate::runtime::archiving`, which also removes old records that only the archive has).
//! The exception is [`WhenDiskFull::Remove`], after full disks have stopped the group for three passes. This task
//! also measures the lag of the archive, because the one that archives may wait for the store for hours.
//!
//! Not here: which segments a limit keeps ([`OldSegments`]), and whose clock counts
//! (`super::cluster_time`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tidelog_engine::log::{Limit, LogReader, OldSegments};
use tidelog_wire::ids::{Generation, GroupId, LogId, NodeId, Offset, Partition, TimestampMs};
use tokio::sync::oneshot;

use super::full_groups::FullGroups;
use super::meta_requests::Question;
use super::unused::Leading;
use crate::apply::catalogue::channel::{Channel, ChannelState};
use crate::apply::versions::refuse_new;
use crate::apply::{Catalogue, LogReaders};
use crate::core::{ProposeError, Role};
#[cfg(feature = "defects")]
use crate::defects::{Defect, plays};
use crate::entry::settings::{COMPACT, DELETE};
use crate::entry::{Command, Setting};
use crate::outcome::Outcome;
use crate::runtime::archiving::{ArchiveConfig, ArchivedLogs, WhenDiskFull};
use crate::runtime::handle::NodeHandle;

/// How long the node waits for the time of another one, for the newest settings, and for the outcome of a
/// proposal.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Time between two questions for the time, until half of the nodes have answered.
const TIME_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of proposals in one pass. The next pass makes the others.
const PROPOSALS_MAX: usize = 256;
/// A segment ends after this part of the time, or of the records, that the log keeps.
const SEGMENTS_KEPT: u64 = 8;

const FIRST_LOG: LogId = LogId { generation: Generation(0), partition: Partition(0) };

/// The task and its memory.
pub(in crate::runtime) struct Retention {
    pub(super) node: NodeHandle,
    /// Time between two passes.
    pause: Duration,
    /// The segment files of the logs with limits that this node leads.
    segments: BTreeMap<LogId, OldSegments>,
    /// The last log with a proposal. The next pass begins after it.
    served: LogId,
    /// With an archive, every segment ends at this age.
    archive_ms: Option<u64>,
    when_disk_full: WhenDiskFull,
    full: FullGroups,
    /// Set while this node leads the meta group.
    pub(super) leading: Option<Leading>,
}

/// The limits of one channel. `None`: there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::runtime) struct Limits {
    pub(in crate::runtime) age_ms: Option<u64>,
    pub(in crate::runtime) bytes: Option<u64>,
    pub(in crate::runtime) records: Option<u64>,
    segment_ms: Option<u64>,
    /// For the records on the nodes.
    local_age_ms: Option<u64>,
    local_bytes: Option<u64>,
}

/// A log with limits.
struct Limited {
    group: GroupId,
    log: LogId,
    limits: Limits,
    /// Whether the local limits no longer wait for the archive.
    skips_archive: bool,
}

/// A proposal, and its outcome.
type Proposed = (LogId, Due, oneshot::Receiver<Result<Outcome, ProposeError>>);

/// The records `from..to`, which `setting` no longer keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) struct Removal {
    pub(in crate::runtime) from: Offset,
    pub(in crate::runtime) to: Offset,
    pub(in crate::runtime) setting: Setting,
    /// Bytes of their segments.
    pub(in crate::runtime) bytes: u64,
}

/// What a log needs now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    /// A higher start.
    Start(Removal),
    /// A higher start on the nodes. The archive keeps the records.
    LocalStart(Removal),
    /// A higher start, although the archive lacks the records `from..to`.
    Gap { from: Offset, to: Offset },
    /// The end of its active segment.
    SegmentEnd { base: Offset },
}

impl Retention {
    pub(in crate::runtime) fn new(
        node: NodeHandle,
        pause: Duration,
        archive: Option<&ArchiveConfig>,
    ) -> Self {
        let segment_ms = |archive: &ArchiveConfig| u64::try_from(archive.segment_age.as_millis()).ok();
        Self {
            node,
            pause,
            segments: BTreeMap::new(),
            served: FIRST_LOG,
            archive_ms: archive.and_then(segment_ms),
            when_disk_full: archive.map_or(WhenDiskFull::Refuse, |archive| archive.when_disk_full),
            full: FullGroups::default(),
            leading: None,
        }
    }

    /// Works until the node stops.
    pub(in crate::runtime) async fn keep(mut self) {
        let mut stopping = self.node.watch_stopping();
        let executor = Arc::clone(&self.node.shared.executor);
        loop {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = self.run_pass() => {}
            }
            // Until it is known, the node appends records with the time of its own clock.
            let knows_time = self.node.shared.time.now().is_some();
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = executor.sleep(if knows_time { self.pause } else { TIME_PAUSE }) => {}
            }
        }
    }

    async fn run_pass(&mut self) {
        self.ask_time().await;
        if let Some(now) = self.node.shared.time.now() {
            self.delete_unused(now).await;
        }
        let catalogue = self.node.catalogue();
        let statuses = self.node.group_status();
        let leads = || statuses.iter().filter(|status| status.role == Role::Leader && status.serves);
        self.full.count(&self.node.shared.full_disks, leads().map(Arc::as_ref));
        self.request_checkpoints(&catalogue);
        let led: BTreeSet<GroupId> = leads().map(|status| status.group).collect();
        let logs = self.limited(&catalogue, &led);
        if logs.is_empty() {
            self.segments.clear();
            self.node.shared.metrics.archive_lag_s.set(0);
            return;
        }
        let now = self.node.shared.time.now();
        #[cfg(feature = "defects")]
        let now = if plays(Defect::ExpireByOwnClock) { Some(self.node.clock().wall()) } else { now };
        let (known, readers) = (std::mem::take(&mut self.segments), self.node.shared.readers.clone());
        let archived = self.node.shared.archived.clone();
        let looked = self
            .node
            .shared
            .executor
            .start_blocking(async move { look(logs, known, (&readers, archived), now) });
        let Ok(Looked { segments, due, unarchived_since }) = looked.await else { return };
        if let Some(now) = now {
            let lag_ms = unarchived_since.map_or(0, |since| now.get().saturating_sub(since.get()));
            self.node.shared.metrics.archive_lag_s.set(u64::try_from(lag_ms / 1000).unwrap_or(0));
        }
        self.segments = segments;
        if due.is_empty() || !self.node.knows_settings().await {
            return;
        }
        let catalogue = self.node.catalogue();
        let proposed: Vec<_> =
            self.selected(&catalogue, due).into_iter().map(|due| self.propose(due)).collect();
        for (log, due, outcome) in proposed {
            match (due, outcome.await) {
                (Due::Start(removal), Ok(Ok(Outcome::LogStartSet { .. }))) => {
                    self.node.report_removal(log, removal, "from the log");
                }
                (Due::LocalStart(removal), Ok(Ok(Outcome::LogStartSet { .. }))) => {
                    self.node.report_removal(log, removal, "from the nodes; the archive has them");
                }
                (Due::Gap { from, to }, Ok(Ok(Outcome::LogStartSet { .. }))) => {
                    self.node.shared.metrics.archive_skipped_records.add(to.get().saturating_sub(from.get()));
                }
                (due, outcome) => tracing::debug!(%log, ?due, ?outcome, "the group answered"),
            }
        }
    }

    /// Has the groups with a full disk take checkpoints. A later pass makes up for a lost proposal.
    fn request_checkpoints(&self, catalogue: &Catalogue) {
        for group in self.full.checkpoints_due() {
            if refuse_new(catalogue, group, &Command::Checkpoint).is_none() {
                let submitted = self.node.submit(group, Command::Checkpoint, ANSWER_MAX);
                self.node.shared.executor.spawn(Box::pin(async move { drop(submitted.await) }));
            }
        }
    }

    /// Asks the other nodes for their time.
    async fn ask_time(&self) {
        let here = self.node.identity().node;
        let catalogue = self.node.catalogue();
        let members = catalogue.members().filter(|(_, member)| member.takes_part());
        let members: Vec<NodeId> = members.map(|(id, _)| id).collect();
        // A new node does not know the others yet.
        if !members.contains(&here) {
            return;
        }
        let question = |other: NodeId| {
            let node = self.node.clone();
            self.node.shared.executor.start(async move {
                let answer = node.transport()?.ask(other, Question::Time.encode());
                let answer = node.shared.executor.timeout(ANSWER_MAX, answer).await.ok()?.ok()?;
                Some(TimestampMs(i64::from_le_bytes(answer.as_ref().try_into().ok()?)))
            })
        };
        let asked: Vec<_> = members.iter().filter(|id| **id != here).map(|id| question(*id)).collect();
        let mut times = vec![self.node.clock().wall()];
        for answer in asked {
            times.extend(answer.await.ok().flatten());
        }
        self.node.shared.time.update(times, members.len());
    }

    /// Selects what to propose in this pass: removals first, then the logs that have waited longest.
    /// Leaves out what other limits had made due, and what a group cannot apply now.
    fn selected(&mut self, catalogue: &Catalogue, mut due: Vec<(Limited, Due)>) -> Vec<(Limited, Due)> {
        due.retain(|(limited, due)| {
            let channel = catalogue.channel_of(limited.log.generation);
            let is_current = channel.is_some_and(|channel| self.limits(catalogue, channel) == limited.limits);
            // The end of a segment needs disk space, and the removals behind it would wait.
            let is_full = || self.node.shared.full_disks.refuses(self.node.status(limited.group).as_deref());
            is_current
                && refuse_new(catalogue, limited.group, &due.command(limited.log)).is_none()
                && !(matches!(due, Due::SegmentEnd { .. }) && is_full())
        });
        due.sort_by_key(|(limited, due)| {
            (matches!(due, Due::SegmentEnd { .. }), limited.log <= self.served, limited.log)
        });
        due.truncate(PROPOSALS_MAX);
        if let Some((last, _)) = due.last() {
            self.served = last.log;
        }
        due
    }

    /// The logs of the groups `led` that have limits.
    fn limited(&self, catalogue: &Catalogue, led: &BTreeSet<GroupId>) -> Vec<Limited> {
        let active = catalogue.channels().filter(|channel| channel.state == ChannelState::Active);
        let with_limits = active.filter_map(|channel| {
            let limits = self.limits(catalogue, channel);
            (limits != Limits::default()).then_some((channel, limits))
        });
        let skips_archive =
            |group| self.when_disk_full == WhenDiskFull::Remove && self.full.is_stopped(group);
        let of_channel = |(channel, limits): (&Channel, Limits)| {
            let logs = channel.logs().filter(|(_, group)| led.contains(group));
            let limited = |(log, group)| Limited { group, log, limits, skips_archive: skips_archive(group) };
            logs.map(limited).collect::<Vec<_>>()
        };
        with_limits.flat_map(of_channel).collect()
    }

    /// The limits of a channel. With an archive, every segment ends at some age.
    fn limits(&self, catalogue: &Catalogue, channel: &Channel) -> Limits {
        let limits = Limits::of(catalogue, channel);
        let ages = limits.segment_ms.into_iter().chain(self.archive_ms);
        Limits { segment_ms: ages.min(), ..limits }
    }

    fn propose(&self, (limited, due): (Limited, Due)) -> Proposed {
        if let Due::Gap { from, to } = due {
            // Before the proposal, because its outcome may get lost.
            let (log, catalogue) = (limited.log, self.node.catalogue());
            tracing::error!(
                %log, channel = catalogue.name_of(log.generation), %from, %to,
                "E1254 log {log}: removing the records {from}..{to}, although they may not be archived: the disks \
                 are full, and `archive.when_disk_full` is `remove`; make the archive available or add disk space"
            );
        }
        let submitted = self.node.submit(limited.group, due.command(limited.log), ANSWER_MAX);
        (limited.log, due, self.node.shared.executor.start(submitted))
    }
}

impl NodeHandle {
    /// Reports removed records in the log of the node and in its metrics.
    pub(in crate::runtime) fn report_removal(&self, log: LogId, removal: Removal, place: &str) {
        let (Removal { from, to, setting, bytes }, catalogue) = (removal, self.catalogue());
        let (channel, records) = (catalogue.name_of(log.generation), to.get().saturating_sub(from.get()));
        let name = setting.name();
        tracing::info!(%log, channel, setting = name, %from, %to, records, bytes, "removed old records {place}");
        if let Some(removed) = self.shared.metrics.removed_by(setting) {
            removed.records.add(records);
            removed.bytes.add(bytes);
        }
    }

    /// Completes once this node has applied all settings that were committed before the call. Returns
    /// `false` if that takes too long, for example because the meta group has no leader.
    pub(in crate::runtime) async fn knows_settings(&self) -> bool {
        self.confirm_catalogue(ANSWER_MAX).await
    }
}

impl Due {
    const fn command(&self, log: LogId) -> Command {
        match *self {
            Self::Start(Removal { to, .. }) => Command::SetLogStart { log, start: to },
            Self::LocalStart(Removal { to, .. }) => Command::SetLocalStart { log, start: to },
            Self::Gap { to, .. } => Command::SkipArchive { log, start: to },
            Self::SegmentEnd { base } => Command::EndSegment { log, base },
        }
    }
}

impl Limits {
    pub(in crate::runtime) fn of(catalogue: &Catalogue, channel: &Channel) -> Self {
        let settings = catalogue.settings(channel);
        // A negative value is no limit.
        let value = |setting| u64::try_from(*settings.get(&setting)?).ok();
        let policy = settings.get(&Setting::CleanupPolicy).copied().unwrap_or(DELETE);
        // The newest segment is never compacted, so it has to end in time.
        let lag_ms = value(Setting::MaxCompactionLagMs).filter(|_| policy & COMPACT != 0);
        let segment_ms = value(Setting::SegmentMs).into_iter().chain(lag_ms).min();
        if policy & DELETE == 0 {
            return Self { segment_ms, ..Self::default() };
        }
        let (local_age_ms, local_bytes) =
            (value(Setting::LocalRetentionMs), value(Setting::LocalRetentionBytes));
        Self {
            age_ms: value(Setting::RetentionMs),
            bytes: value(Setting::RetentionBytes),
            // After a compaction, a log has fewer records than offsets.
            records: value(Setting::RetentionRecords).filter(|_| policy & COMPACT == 0),
            segment_ms,
            local_age_ms,
            local_bytes,
        }
    }

    /// What the log needs at the time `now`. Without a time, no record is too old. `archived`: the records on
    /// this node may begin there, or anywhere with `skips_archive`.
    fn due(
        &self,
        reader: &LogReader,
        segments: &mut OldSegments,
        now: Option<TimestampMs>,
        (archived, skips_archive): (Option<Range<Offset>>, bool),
    ) -> Option<Due> {
        let before = |ms: u64| Some(TimestampMs(now?.get().saturating_sub(i64::try_from(ms).ok()?)));
        let limits = [
            (Setting::RetentionMs, self.age_ms.and_then(before).map(Limit::AppendedSince)),
            (Setting::RetentionBytes, self.bytes.map(Limit::Bytes)),
            (Setting::RetentionRecords, self.records.map(Limit::Records)),
        ];
        let from = reader.start();
        let starts = limits.into_iter().filter_map(|(setting, limit)| {
            let to = segments.first_kept(reader, limit?);
            #[cfg(feature = "defects")]
            let to = if plays(Defect::RemoveYoungSegment) { Some(reader.end()) } else { to };
            to.filter(|to| *to > from).map(|to| (to, setting))
        });
        if let Some((to, setting)) = starts.max() {
            let bytes = segments.bytes_below(reader, to);
            return Some(Due::Start(Removal { from, to, setting, bytes }));
        }
        let local = |archived| self.local_due(reader, segments, before, (archived, skips_archive));
        if let Some(due) = archived.and_then(local) {
            return Some(due);
        }
        let (base, begun) = segments.active(reader)?;
        let records = reader.end().get().saturating_sub(base.get());
        let part = |age: Option<u64>| age.map(|ms| ms / SEGMENTS_KEPT);
        let ages = [part(self.age_ms), part(self.local_age_ms), self.segment_ms];
        let is_old = ages.into_iter().flatten().filter_map(before).any(|time| begun < time);
        let is_long = self.records.is_some_and(|kept| records > kept / SEGMENTS_KEPT);
        (is_old || is_long).then_some(Due::SegmentEnd { base })
    }
}

impl Limits {
    /// What the limits for the records on the nodes make due.
    fn local_due(
        &self,
        reader: &LogReader,
        segments: &mut OldSegments,
        before: impl Fn(u64) -> Option<TimestampMs>,
        (archived, skips_archive): (Range<Offset>, bool),
    ) -> Option<Due> {
        let from = reader.start();
        #[cfg(feature = "defects")]
        let archived = if plays(Defect::RemoveUnarchived) { archived.start..reader.end() } else { archived };
        let limits = [
            (Setting::LocalRetentionMs, self.local_age_ms.and_then(before).map(Limit::AppendedSince)),
            (Setting::LocalRetentionBytes, self.local_bytes.map(Limit::Bytes)),
        ];
        let start = |(setting, limit): (Setting, Option<Limit>)| {
            Some((segments.first_kept(reader, limit?)?, setting))
        };
        let (wanted, setting) = limits.into_iter().filter_map(start).max()?;
        let to = wanted.min(archived.end);
        // Otherwise clients would read a deleted key from the archive, although its tombstone is gone.
        if to > from && to >= archived.start {
            return Some(Due::LocalStart(Removal {
                from,
                to,
                setting,
                bytes: segments.bytes_below(reader, to),
            }));
        }
        // No archive could have the active segment yet.
        let wanted = segments.active(reader).map_or(wanted, |(base, _)| base.min(wanted));
        (skips_archive && wanted > archived.end).then_some(Due::Gap { from: archived.end, to: wanted })
    }
}

/// What the segment files of the logs show.
#[derive(Default)]
struct Looked {
    segments: BTreeMap<LogId, OldSegments>,
    due: Vec<(Limited, Due)>,
    /// The append time of the oldest record that waits for the archive.
    unarchived_since: Option<TimestampMs>,
}

/// Looks at the segment files of `logs`.
fn look(
    logs: Vec<Limited>,
    mut known: BTreeMap<LogId, OldSegments>,
    (readers, archived): (&LogReaders, Option<Arc<ArchivedLogs>>),
    now: Option<TimestampMs>,
) -> Looked {
    let mut looked = Looked::default();
    for limited in logs {
        let Some(reader) = readers.reader(limited.log) else { continue };
        let mut segments = known.remove(&limited.log).unwrap_or_default();
        let since = archived.as_ref().and_then(|known| known.waits_since(&reader, &mut segments));
        looked.unarchived_since = looked.unarchived_since.into_iter().chain(since).min();
        let archived = archived.as_ref().map(|known| known.safe_until(limited.log, reader.start()));
        let tombstones = readers.compaction_goal(limited.log).unwrap_or_default().tombstones;
        let archived = archived.map(|until| tombstones..until);
        let due = limited.limits.due(&reader, &mut segments, now, (archived, limited.skips_archive));
        looked.segments.insert(limited.log, segments);
        looked.due.extend(due.map(|due| (limited, due)));
    }
    looked
}
