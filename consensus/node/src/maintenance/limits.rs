//! A channel limits its records by age, size and number. This module computes what these limits demand of one
//! log: a higher log start, or the end of the active segment.
//!
//! Not here: other reasons to keep records, such as an open transaction ([`Holds`]), and proposing a removal
//! (`super::retention`, `super::archiving`).

use tidelog_engine::log::{Limit, LogReader, OldSegments};
use tidelog_engine::seeded;
use tidelog_messages::protocol::Holder;
use tidelog_state::channels::Channel;
use tidelog_state::channels::settings::Setting;
use tidelog_state::logs::LogCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{LogId, Offset, TimestampMs};

use crate::runtime::{Holds, NodeHandle, RemovalBound, Remover};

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
    /// Whether nothing holds the records now. A share group or a backup may be newer than this plan.
    pub(super) fn is_allowed(self, node: &NodeHandle, log: LogId) -> bool {
        node.reader(log)
            .is_some_and(|reader| node.holds(&reader).allow(remover(self.setting), self.from..self.to))
    }

    /// Reports the removed records in the log of the node and in its metrics.
    pub(super) fn report(self, node: &NodeHandle, log: LogId, place: &str) {
        let Self { from, to, setting, bytes } = self;
        let channel = node.channel_name(log);
        let records = to.get().saturating_sub(from.get());
        let name = setting.name();
        tracing::info!(%log, channel, setting = name, %from, %to, records, bytes, "removed old records {place}");
        if let Some(removed) = node.metrics().removed_by(setting) {
            removed.records.inc_by(records);
            removed.bytes.inc_by(bytes);
        }
    }
}

/// What one setting wants to remove from a log, and may.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decision<'a> {
    pub(super) setting: Setting,
    /// The first offset that it keeps.
    wanted: Offset,
    /// In whole segments.
    pub(super) removable: RemovalBound<'a>,
}

impl Decision<'_> {
    pub(super) fn is_local(&self) -> bool {
        remover(self.setting) == Remover::LocalLimit
    }
}

/// What a log needs now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetentionAction {
    /// A higher start.
    Start(Removal),
    /// A higher start on the nodes. The archive keeps the records.
    LocalStart(Removal),
    /// A higher start, although the archive lacks the records `from..to`.
    Gap { from: Offset, to: Offset },
    /// The end of its active segment.
    SegmentEnd { base: Offset },
}

impl RetentionAction {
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

        let local_age_ms = value(Setting::LocalRetentionMs);
        let local_bytes = value(Setting::LocalRetentionBytes);
        // A mirror follows the log start of its source.
        if catalogue.mirrored_by(channel.generation).is_some() {
            // Files are removed as a whole, so they still have to end.
            let of_age = value(Setting::RetentionMs).map(|ms| ms / SEGMENTS_KEPT);
            return Self { segment_ms, local_age_ms, local_bytes, ..Self::default() }
                .with_segment_age(of_age);
        }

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

    /// One decision for each limit of the channel. `before` returns the time before which records have an age. If it
    /// returns none, no record is too old.
    pub(super) fn decide<'a>(
        &self,
        reader: &LogReader,
        segments: &mut OldSegments,
        holds: &'a Holds,
        before: impl Fn(u64) -> Option<TimestampMs>,
    ) -> Vec<Decision<'a>> {
        let since = |ms| before(ms).map(Limit::AppendedSince);
        let has_archive = holds.first(Holder::Archive).is_some();
        let (local_age_ms, local_bytes) =
            if has_archive { (self.local_age_ms, self.local_bytes) } else { (None, None) };
        let offsets = self.records.map(|records| holds.gaps.offsets_with(records, reader.end()));
        let limits = [
            self.age_ms.map(|ms| (Setting::RetentionMs, since(ms))),
            self.bytes.map(|bytes| (Setting::RetentionBytes, Some(Limit::Bytes(bytes)))),
            offsets.map(|offsets| (Setting::RetentionRecords, Some(Limit::Records(offsets)))),
            local_age_ms.map(|ms| (Setting::LocalRetentionMs, since(ms))),
            local_bytes.map(|bytes| (Setting::LocalRetentionBytes, Some(Limit::Bytes(bytes)))),
        ];

        let targets = limits.into_iter().flatten().map(|(setting, limit)| {
            if seeded!(RemoveYoungSegment) && limit.is_some() && remover(setting) == Remover::Limit {
                return (setting, reader.end());
            }
            (setting, limit.and_then(|limit| segments.first_kept(reader, limit)).unwrap_or_default())
        });

        // This setting wants everything, and the queues hold their records.
        let finished = self.finished.then_some((Setting::RetentionFinished, Offset(u64::MAX)));
        let decide = |(setting, wanted)| Decision {
            setting,
            wanted,
            removable: whole_segments(reader, holds, remover(setting), wanted),
        };
        targets.chain(finished).map(decide).collect()
    }

    /// The removal that the log needs. The records on the nodes must not begin below `tombstones`. With
    /// `skips_archive`, the local limits do not wait for the archive.
    pub(super) fn removal(
        &self,
        reader: &LogReader,
        segments: &mut OldSegments,
        holds: &Holds,
        before: impl Fn(u64) -> Option<TimestampMs>,
        tombstones: Offset,
        skips_archive: bool,
    ) -> Option<RetentionAction> {
        let decisions = self.decide(reader, segments, holds, before);
        let from = reader.start();
        let furthest = |is_local| {
            let of_kind = decisions.iter().filter(|one| one.is_local() == is_local);
            of_kind.max_by_key(|one| (one.removable.end, one.wanted)).copied()
        };
        let mut removal =
            |Decision { setting, removable: RemovalBound { end: to, .. }, .. }: Decision<'_>| {
                (to > from).then(|| Removal { from, to, setting, bytes: segments.bytes_below(reader, to) })
            };

        if let Some(removal) = furthest(false).and_then(&mut removal) {
            return Some(RetentionAction::Start(removal));
        }

        let local = furthest(true)?;
        // Otherwise clients would read a deleted key from the archive, although its tombstone is gone.
        if let Some(removal) = removal(local).filter(|removal| removal.to >= tombstones) {
            return Some(RetentionAction::LocalStart(removal));
        }

        let archived = holds.first(Holder::Archive).filter(|_| skips_archive)?.max(from);
        // No archive could have the active segment yet.
        let wanted = segments.active(reader).map_or(local.wanted, |(base, _)| base.min(local.wanted));
        let to = whole_segments(reader, holds, Remover::FullDisk, wanted).end;
        (to > archived).then_some(RetentionAction::Gap { from: archived, to })
    }

    /// The end of the active segment, if it is due at the time `now`.
    pub(super) fn segment_end(
        &self,
        reader: &LogReader,
        segments: &mut OldSegments,
        now: Option<TimestampMs>,
    ) -> Option<RetentionAction> {
        let before = |ms| earlier(now, ms);
        let (base, begun) = segments.active(reader)?;
        let records = reader.end().get().saturating_sub(base.get());
        let part = |age: Option<u64>| age.map(|ms| ms / SEGMENTS_KEPT);
        let ages = [part(self.age_ms), part(self.local_age_ms), self.segment_ms];
        let is_old = ages.into_iter().flatten().filter_map(before).any(|time| begun < time);
        let is_long = self.records.is_some_and(|kept| records > kept / SEGMENTS_KEPT);
        (is_old || is_long).then_some(RetentionAction::SegmentEnd { base })
    }
}

/// The row of the table of holds that applies to a removal by `setting`.
pub(super) fn remover(setting: Setting) -> Remover {
    if setting == Setting::RetentionFinished {
        Remover::Finished
    } else if matches!(setting, Setting::LocalRetentionMs | Setting::LocalRetentionBytes) {
        Remover::LocalLimit
    } else {
        Remover::Limit
    }
}

/// The segments on the nodes below `wanted` that `remover` may remove.
fn whole_segments<'a>(
    reader: &LogReader,
    holds: &'a Holds,
    remover: Remover,
    wanted: Offset,
) -> RemovalBound<'a> {
    let RemovalBound { end, hold } = holds.removable(remover, reader.start()..wanted);
    RemovalBound { end: if end < wanted { reader.complete_end(end) } else { wanted }, hold }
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
            let holds = Holds::of(&writer.reader(), Some(Offset(archived_to)));
            limits
                .removal(
                    &writer.reader(),
                    &mut OldSegments::default(),
                    &holds,
                    |_| None,
                    Offset::ZERO,
                    skips_archive,
                )
                .map(|due| due.command())
        };

        let all = Limits { records: Some(1), ..Limits::default() };
        let start = Offset(4);
        let local = Limits { local_bytes: Some(1), ..Limits::default() };
        assert_eq!(due(all, 10, false), Some(LogCommand::SetLogStart { start }));
        assert_eq!(due(local, 10, false), Some(LogCommand::SetLocalStart { start }));
        assert_eq!(due(local, 0, true), Some(LogCommand::SkipArchive { start }));
    }
}
