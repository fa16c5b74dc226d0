//! The retention limits of a channel, and what they make due in one of its logs.
//!
//! Not here: proposing it (`super::retention`, `super::archiving`).

use std::ops::Range;

use tidelog_engine::log::{Limit, LogReader, OldSegments};
use tidelog_engine::transactions::LogTransactions;
use tidelog_wire::ids::{LogId, Offset, TimestampMs};

use crate::apply::catalogue::channel::Channel;
use crate::apply::{Catalogue, Queue};
#[cfg(feature = "defects")]
use crate::defects::{Defect, plays};
use crate::entry::queues::QueueKey;
use crate::entry::{LogCommand, Setting};
use crate::runtime::NodeHandle;

/// A segment ends after this part of the time, or of the records, that the log keeps.
const SEGMENTS_KEPT: u64 = 8;

/// The limits of one channel. `None`: there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Limits {
    pub(super) age_ms: Option<u64>,
    pub(super) bytes: Option<u64>,
    pub(super) records: Option<u64>,
    /// Whether the records that all work queues have finished are removed.
    pub(super) finished: bool,
    segment_ms: Option<u64>,
    /// For the records on the nodes.
    local_age_ms: Option<u64>,
    local_bytes: Option<u64>,
}

/// The records `from..to`, which `setting` no longer keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Removal {
    pub(super) from: Offset,
    pub(super) to: Offset,
    pub(super) setting: Setting,
    /// Bytes of their segments.
    pub(super) bytes: u64,
}

impl Removal {
    /// Reports the removed records in the log of the node and in its metrics.
    pub(super) fn report(self, node: &NodeHandle, log: LogId, place: &str) {
        let (Self { from, to, setting, bytes }, catalogue) = (self, node.catalogue());
        let (channel, records) = (catalogue.name_of(log.generation), to.get().saturating_sub(from.get()));
        let name = setting.name();
        tracing::info!(%log, channel, setting = name, %from, %to, records, bytes, "removed old records {place}");
        if let Some(removed) = node.metrics().removed_by(setting) {
            removed.records.inc_by(records);
            removed.bytes.inc_by(bytes);
        }
    }
}

/// What a log needs now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    /// A higher start.
    Start(Removal),
    /// A higher start on the nodes. The archive keeps the records.
    LocalStart(Removal),
    /// A higher start, although the archive lacks the records `from..to`.
    Gap { from: Offset, to: Offset },
    /// The end of its active segment.
    SegmentEnd { base: Offset },
}

impl Due {
    pub(super) const fn command(&self) -> LogCommand {
        match *self {
            Self::Start(Removal { to, .. }) => LogCommand::SetLogStart { start: to },
            Self::LocalStart(Removal { to, .. }) => LogCommand::SetLocalStart { start: to },
            Self::Gap { to, .. } => LogCommand::SkipArchive { start: to },
            Self::SegmentEnd { base } => LogCommand::EndSegment { base },
        }
    }
}

impl Limits {
    pub(super) fn of(catalogue: &Catalogue, channel: &Channel) -> Self {
        let settings = catalogue.settings(channel);
        let value = |setting| settings.limit(setting);
        // The newest segment is never compacted, so it has to end in time.
        let lag_ms = value(Setting::MaxCompactionLagMs).filter(|_| settings.compacts());
        let segment_ms = value(Setting::SegmentMs).into_iter().chain(lag_ms).min();
        if !settings.deletes() {
            return Self { segment_ms, ..Self::default() };
        }
        let (local_age_ms, local_bytes) =
            (value(Setting::LocalRetentionMs), value(Setting::LocalRetentionBytes));
        Self {
            age_ms: value(Setting::RetentionMs),
            bytes: value(Setting::RetentionBytes),
            // After a compaction, a log has fewer records than offsets.
            records: value(Setting::RetentionRecords).filter(|_| !settings.compacts()),
            finished: settings.removes_finished(),
            segment_ms,
            local_age_ms,
            local_bytes,
        }
    }

    /// The same limits, but a segment ends after `ms` at the latest.
    pub(super) fn with_segment_age(self, ms: Option<u64>) -> Self {
        Self { segment_ms: self.segment_ms.into_iter().chain(ms).min(), ..self }
    }

    /// Whether both keep the same records on the nodes.
    pub(super) fn is_locally_like(&self, other: &Self) -> bool {
        (self.local_age_ms, self.local_bytes) == (other.local_age_ms, other.local_bytes)
    }

    /// The removal that the log needs at the time `now`. Without a time, no record is too old. `archived`: the
    /// records on this node may begin there, or anywhere with `skips_archive`.
    pub(super) fn removal(
        &self,
        reader: &LogReader,
        segments: &mut OldSegments,
        now: Option<TimestampMs>,
        (archived, skips_archive): (Option<Range<Offset>>, bool),
    ) -> Option<Due> {
        let before = |ms| earlier(now, ms);
        let limits = [
            (Setting::RetentionMs, self.age_ms.and_then(before).map(Limit::AppendedSince)),
            (Setting::RetentionBytes, self.bytes.map(Limit::Bytes)),
            (Setting::RetentionRecords, self.records.map(Limit::Records)),
        ];
        let from = reader.start();
        let starts = limits.into_iter().filter_map(|(setting, limit)| {
            let to = segments.first_kept(reader, limit?).map(|to| before_transactions(reader, to));
            #[cfg(feature = "defects")]
            let to = if plays(Defect::RemoveYoungSegment) { Some(reader.end()) } else { to };
            to.filter(|to| *to > from).map(|to| (to, setting))
        });
        if let Some((to, setting)) = starts.max() {
            let bytes = segments.bytes_below(reader, to);
            return Some(Due::Start(Removal { from, to, setting, bytes }));
        }
        self.local_due(reader, segments, before, (archived?, skips_archive))
    }

    /// The end of the active segment, if it is due at the time `now`.
    pub(super) fn segment_end(
        &self,
        reader: &LogReader,
        segments: &mut OldSegments,
        now: Option<TimestampMs>,
    ) -> Option<Due> {
        let before = |ms| earlier(now, ms);
        let (base, begun) = segments.active(reader)?;
        let records = reader.end().get().saturating_sub(base.get());
        let part = |age: Option<u64>| age.map(|ms| ms / SEGMENTS_KEPT);
        let ages = [part(self.age_ms), part(self.local_age_ms), self.segment_ms];
        let is_old = ages.into_iter().flatten().filter_map(before).any(|time| begun < time);
        let is_long = self.records.is_some_and(|kept| records > kept / SEGMENTS_KEPT);
        (is_old || is_long).then_some(Due::SegmentEnd { base })
    }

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
        let wanted = before_transactions(reader, wanted);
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

/// The removal of the segments that all work queues of the log have finished. `None` if it has no queue.
pub(super) fn finished(
    node: &NodeHandle,
    catalogue: &Catalogue,
    (reader, segments): (&LogReader, &mut OldSegments),
) -> Option<Due> {
    let (from, unfinished) = (reader.start(), first_unfinished(node, catalogue, reader.log())?);
    let to = before_transactions(reader, reader.complete_end(unfinished));
    let setting = Setting::RetentionFinished;
    (to > from).then(|| Due::Start(Removal { from, to, setting, bytes: segments.bytes_below(reader, to) }))
}

/// The first offset that a work queue of the log has not finished. One that is not stored has finished nothing.
pub(super) fn first_unfinished(node: &NodeHandle, catalogue: &Catalogue, log: LogId) -> Option<Offset> {
    let channel = catalogue.channel_of(log.generation)?;
    node.readers().queues(channel.group(log.partition)?)?.read(|queues| {
        let start = |queue| queues.all().get(&QueueKey { log, queue }).map_or(Offset::ZERO, Queue::start);
        catalogue.share_groups().of_channel(&channel.name).map(start).min()
    })
}

/// Lowers a new start to the segment in which the oldest open transaction begins. No reader of committed records could
/// read that far yet.
fn before_transactions(reader: &LogReader, start: Offset) -> Offset {
    match reader.transactions(LogTransactions::oldest) {
        Some(oldest) if oldest < start => reader.complete_end(oldest),
        Some(_) | None => start,
    }
}

/// The time `ms` before `now`.
fn earlier(now: Option<TimestampMs>, ms: u64) -> Option<TimestampMs> {
    Some(TimestampMs(now?.get().saturating_sub(i64::try_from(ms).ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::maintenance::test_log::held_back;

    #[test]
    fn no_limit_removes_the_segment_of_an_open_transaction() {
        let (_engine, writer) = held_back();
        let due = |limits: Limits, archived_to, skips_archive| {
            let archived = (Some(Offset::ZERO..Offset(archived_to)), skips_archive);
            limits
                .removal(&writer.reader(), &mut OldSegments::default(), None, archived)
                .map(|due| due.command())
        };
        let (all, start) = (Limits { records: Some(1), ..Limits::default() }, Offset(4));
        let local = Limits { local_bytes: Some(1), ..Limits::default() };
        assert_eq!(due(all, 10, false), Some(LogCommand::SetLogStart { start }));
        assert_eq!(due(local, 10, false), Some(LogCommand::SetLocalStart { start }));
        assert_eq!(due(local, 0, true), Some(LogCommand::SkipArchive { start }));
    }
}
