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
//! With an archive, every segment ends at some age. This task only finds what the local limits no longer keep.
//! `crate::runtime::archiving` reads those copies back and proposes the removal, because that waits for the store.
//! The exception is [`WhenDiskFull::Remove`], after full disks have stopped the group for three passes. This task
//! also measures the lag of the archive.
//!
//! Not here: which segments a limit keeps (`super::limits`), and whose clock counts
//! (`super::cluster_time`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_engine::log::OldSegments;
use tidelog_wire::ids::{Generation, GroupId, LogId, NodeId, Partition, TimestampMs};
use tokio::sync::oneshot;

use super::full_groups::FullGroups;
use super::limits::{Due, Limits, Removal};
use super::meta_requests::Question;
use super::unused::Leading;
use crate::apply::catalogue::channel::{Channel, ChannelState};
use crate::apply::{Catalogue, LogReaders};
use crate::core::{ProposeError, Role};
#[cfg(feature = "defects")]
use crate::defects::{Defect, plays};
use crate::entry::Command;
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
        self.request_checkpoints();
        let led: BTreeSet<GroupId> = leads().map(|status| status.group).collect();
        self.resize_segments(&catalogue, &led);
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
        let archived = self.node.archived_logs();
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
    fn request_checkpoints(&self) {
        for group in self.full.checkpoints_due() {
            let submitted = self.node.submit(group, Command::Checkpoint, ANSWER_MAX);
            self.node.shared.executor.spawn(Box::pin(async move { drop(submitted.await) }));
        }
    }

    /// Proposes the segment size of their channel for the led logs that have another one. It is an entry of
    /// the log's own group, so every replica changes it between the same two appends.
    fn resize_segments(&self, catalogue: &Catalogue, led: &BTreeSet<GroupId>) {
        let sizes = catalogue.channels().flat_map(|channel| {
            let bytes = catalogue.segment_bytes(channel);
            channel
                .logs()
                .filter(|(_, group)| led.contains(group))
                .map(move |(log, group)| (log, group, bytes))
        });
        let differs =
            |log, bytes| self.node.reader(log).is_some_and(|reader| reader.segment_bytes() != bytes);
        for (log, group, bytes) in sizes.filter(|(log, _, bytes)| differs(*log, *bytes)).take(PROPOSALS_MAX) {
            let command = Command::Log { log, command: crate::entry::LogCommand::SetSegmentBytes { bytes } };
            let submitted = self.node.submit(group, command, ANSWER_MAX);
            self.node.shared.executor.spawn(Box::pin(async move { drop(submitted.await) }));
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
            is_current && !(matches!(due, Due::SegmentEnd { .. }) && is_full())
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
        Limits::of(catalogue, channel).with_segment_age(self.archive_ms)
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
        let until = archived.as_ref().map(|known| known.safe_until(limited.log, reader.start()));
        let tombstones = readers.compaction_goal(limited.log).unwrap_or_default().tombstones;
        let (limits, kept) = (limited.limits, (until.map(|until| tombstones..until), limited.skips_archive));
        let reads_back = !limited.skips_archive;
        #[cfg(feature = "defects")]
        let reads_back = reads_back && !plays(Defect::RemoveUnarchived);
        let due = match (limits.removal(&reader, &mut segments, now, kept), &archived) {
            (Some(Due::LocalStart(removal)), Some(archived)) if reads_back => {
                archived.ask_removal(limited.log, limits, removal);
                None
            }
            (due, _) => due,
        };
        let due = due.or_else(|| limits.segment_end(&reader, &mut segments, now));
        looked.segments.insert(limited.log, segments);
        looked.due.extend(due.map(|due| (limited, due)));
    }
    looked
}
