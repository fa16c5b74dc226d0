//! Stricter retention limits may remove *jobs*, the records of a work queue, that no worker has finished, so
//! an operator wants their number before the change. This module counts the jobs and the delayed records
//! (jobs with a delivery time) that the new limits would remove from a log.
//!
//! The state of a queue shows its unfinished jobs, but not the delayed records. The queue stores nothing for
//! a single delayed record, and does not know the records that it has not reached. So in a channel with
//! delays, the leader reads the delivery times, from the first record that a queue needs. A record that is
//! young now also counts as lost if it reaches the new age limit before its delivery time.
//!
//! The reads, including reads from the archive in the object store, have a deadline. The records that were
//! not read in time count as unexamined, never as safe.

use std::collections::BTreeMap;
use std::ops::Range;

use tidelog_archive::{ArchiveError, ArchiveReader};
use tidelog_engine::log::LogReader;
use tidelog_messages::protocol::{Isolation, Losses};
use tidelog_node::runtime::NodeHandle;
use tidelog_node::{LimitsInArchive, StricterLimits};
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::{DueRecord, Queue, QueueKey, Span};
use tidelog_wire::ids::{GroupId, LogId, Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use super::WorkQueues;
use super::delays::span_of;
use super::pages::Access;
use crate::effects::Deadline;

/// A log at one moment, and where new limits cut it.
#[derive(Debug)]
pub(crate) struct LogCut {
    pub(crate) log: LogId,
    pub(crate) group: GroupId,
    pub(crate) reader: LogReader,
    pub(crate) limits: StricterLimits,
    /// Set while the archive has yet to say whether `first_kept` is higher.
    pub(crate) in_archive: Option<LimitsInArchive>,
    /// The log start.
    pub(crate) start: Offset,
    /// The limits keep the records from here on.
    pub(crate) first_kept: Offset,
    /// Only the archive has the records below this offset.
    pub(crate) local_start: Offset,
    pub(crate) end: Offset,
}

/// What one queue has yet to finish.
struct Backlog {
    start: Offset,
    /// Its jobs below the cut, without the delayed records that it has passed.
    jobs: u64,
    spans: BTreeMap<Offset, Span>,
    mark: DueRecord,
}

impl Backlog {
    fn of(queue: &Queue, cut: &LogCut) -> Self {
        let removed = cut.start..cut.first_kept;
        let holes = queue.records().range(removed.clone()).filter(|(_, record)| record.copy.is_none());
        let dead = queue.dead_letters.range(removed).filter(|(_, dead)| dead.copy().is_none());
        let unreached = length(queue.progress.next.max(cut.start)..cut.first_kept);
        Self {
            start: queue.start(),
            jobs: unreached.saturating_add(wide(holes.count() + dead.count())),
            spans: queue.spans.clone(),
            mark: queue.progress.mark,
        }
    }

    /// Whether it has passed this delayed record, and has not taken it yet.
    fn waits_for(&self, due: DueRecord) -> bool {
        due > self.mark && span_of(&self.spans, due.1).is_some()
    }
}

impl WorkQueues<'_> {
    /// The log of a cut, and what it loses. `None` if it is no longer open here.
    pub(crate) async fn losses(
        self,
        handle: &NodeHandle,
        catalogue: &Catalogue,
        mut cut: LogCut,
        deadline: Deadline,
    ) -> Option<(LogId, Losses)> {
        Box::pin(self.cut_in_archive(&mut cut, deadline)).await;
        let backlogs = backlogs(handle, catalogue, &cut)?;
        let mut losses = Losses {
            stored: length(cut.start..cut.end),
            records: length(cut.start..cut.first_kept),
            jobs: backlogs.iter().map(|backlog| backlog.jobs).fold(0, u64::saturating_add),
            ..Losses::default()
        };

        let mut on_nodes = Range::default();
        let mut archived = Range::default();
        if catalogue.channel_of(cut.log.generation)?.settings.delays() {
            let needed =
                backlogs.iter().map(|backlog| backlog.start).min().unwrap_or_default().max(cut.start);
            let end = if cut.limits.age_ms.is_some() { cut.end } else { cut.first_kept };
            on_nodes = needed.max(cut.local_start)..end;
            archived = needed..end.min(cut.local_start);
        }

        for unread in [&mut on_nodes, &mut archived] {
            // Each page has at least one offset.
            while unread.start < unread.end {
                let page = Box::pin(self.losses_of_page(handle, &cut, &backlogs, unread.clone(), deadline));
                let Some((found, next)) = self.context.effects().by(deadline, page).await.flatten() else {
                    break;
                };
                losses = losses.plus(found);
                unread.start = next;
            }
        }

        if cut.in_archive.is_some() {
            let start = if archived.is_empty() { cut.first_kept } else { archived.start.min(cut.first_kept) };
            archived = start..cut.local_start;
        }
        losses.unexamined = length(on_nodes).saturating_add(length(archived));
        Some((cut.log, losses))
    }

    /// Moves the cut beyond the archived records that the limits no longer keep. Changes nothing if the archive does not answer.
    async fn cut_in_archive(self, cut: &mut LogCut, deadline: Deadline) {
        let Some(limits) = cut.in_archive else { return };
        let log = cut.log;
        let offsets = cut.first_kept..cut.local_start;
        let question =
            move |archive: ArchiveReader| async move { limits.first_kept(&archive, log, offsets).await };
        if let Ok(first_kept) = self.records().ask_archive(&cut.reader, deadline, question).await {
            cut.first_kept = first_kept;
            cut.in_archive = None;
        }
    }

    /// The losses among the first of these `offsets`, and the next offset. `None` if they cannot be read now.
    async fn losses_of_page(
        self,
        handle: &NodeHandle,
        cut: &LogCut,
        backlogs: &[Backlog],
        offsets: Range<Offset>,
        deadline: Deadline,
    ) -> Option<(Losses, Offset)> {
        let page = self.read_page(cut.log, Isolation::Uncommitted, offsets.start, Access::Sequential).await;
        let page = page.ok().filter(|page| page.next > offsets.start)?;
        let now = handle.append_time();
        let mut losses = Losses::default();
        let mut kept = Vec::new();

        for (record, _) in page.records.iter().filter(|(record, _)| offsets.contains(&record.offset)) {
            let Some(time) = record.deliver_at else { continue };
            let due = (time, record.offset);
            if record.offset < cut.first_kept {
                losses.jobs += wide(backlogs.iter().filter(|backlog| backlog.waits_for(due)).count());
                losses.delayed += u64::from(time > now);
            } else if time > now {
                kept.push(due);
            }
        }

        if let Some((age_ms, &(_, first))) = cut.limits.age_ms.zip(kept.first()) {
            let log = cut.log;
            let reader = cut.reader.clone();
            losses.delayed += if first < cut.local_start {
                let question = move |archive| segment_ended(archive, log, first);
                let ended = self.records().ask_archive(&cut.reader, deadline, question).await.ok()??;
                let expiry = TimestampMs(ended.get().saturating_add_unsigned(age_ms));
                wide(kept.iter().filter(|(due, _)| expiry < *due).count())
            } else {
                self.context
                    .effects()
                    .blocking(async move { expiring_early(&reader, &kept, age_ms) })
                    .await
                    .ok()??
            };
        }
        Some((losses, page.next))
    }
}

/// The queues of the active subscriptions to the log.
fn backlogs(handle: &NodeHandle, catalogue: &Catalogue, cut: &LogCut) -> Option<Vec<Backlog>> {
    let name = &catalogue.channel_of(cut.log.generation)?.name;
    let groups = catalogue.share_groups();
    let is_active = |queue| Some(groups.owner(queue)?.1.channels.get(name)?.is_active);
    let active = groups.of_channel(name).filter(|queue| is_active(*queue) == Some(true));
    let backlog = |queue| {
        handle.readers().read_queues(cut.group, cut.log, |queues| {
            match queues.all().get(&QueueKey { log: cut.log, queue }) {
                Some(stored) => Backlog::of(stored, cut),
                None => Backlog::of(&Queue::at(cut.start, TimestampMs::ZERO), cut),
            }
        })
    };
    active.map(backlog).collect()
}

/// The last append time of the archived segment with `offset`. Retention counts the age of all its records from then.
async fn segment_ended(
    archive: ArchiveReader,
    log: LogId,
    offset: Offset,
) -> Result<Option<TimestampMs>, ArchiveError> {
    let Some(segment) = archive.segments(log, offset..offset.plus(1)).await?.pop() else { return Ok(None) };
    Ok(Some(archive.manifest(&segment).await?.appended.last))
}

/// How many of the `records`, in the order of their offsets, reach `age_ms` before their delivery time. May block on files.
fn expiring_early(reader: &LogReader, records: &[DueRecord], age_ms: u64) -> Option<u64> {
    let expiry = |offset: Offset| {
        let appended = reader.append_time_from(offset).ok()??;
        Some(TimestampMs(appended.get().saturating_add_unsigned(age_ms)))
    };

    // Append times never fall, so these two decide most records without a read.
    let mut earliest = expiry(records.first()?.1)?;
    let latest = expiry(records.last()?.1)?;
    let mut count = 0;
    for &(due, offset) in records {
        if earliest < due && due <= latest {
            earliest = expiry(offset)?;
        }
        count += u64::from(earliest < due);
    }
    Some(count)
}

const fn length(offsets: Range<Offset>) -> u64 {
    offsets.end.get().saturating_sub(offsets.start.get())
}
