//! Remembers which segments the archive has, for the logs that this node leads. So a pass need not list the
//! whole store.
//!
//! A copy consists of pieces and a manifest that describes them. It counts if its manifest is valid, all
//! pieces exist, and it has the same chains as the local segment. A *chain* is a running hash of a log's
//! history. So after an unsafe recovery, the copy of another history does not count.
//!
//! A store may lose objects at any time. So this memory only says what to do next. A removal from the nodes
//! and a backup ask the store again. Another leader may remove segments, too. So the node forgets what it
//! knows about a log when its term as the leader ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_archive::{ArchivedSegment, PieceBytes, StoredLog};
use tidelog_engine::log::{LogReader, OldSegments};
use tidelog_wire::ids::{GroupId, LogId, Offset, Term, TimestampMs};
use tokio::sync::Notify;

use super::coverage::CopiedCheckpoint;
use super::kept_backups::KeptBackups;
use crate::maintenance::limits::{Limits, Removal};
use crate::runtime::{ArchiveContents, InBackup};

/// The archived segments of each log. Shared by the task that archives and the one that removes old
/// records.
#[derive(Debug, Default)]
pub(in crate::maintenance) struct ArchivedLogs {
    logs: Mutex<BTreeMap<LogId, LogCopies>>,
    /// `None` before the first listing.
    backups: Mutex<Option<Arc<KeptBackups>>>,
    /// For each group that this node has led.
    checkpoints: Mutex<BTreeMap<GroupId, CopiedCheckpoint>>,
    asked: Notify,
}

/// A verified copy of a segment of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct VerifiedCopy {
    pub(super) segment: ArchivedSegment,
    pub(super) bytes: u64,
    /// It has no record that a compaction up to this offset removes.
    pub(super) compacted_to: Offset,
}

/// What a manifest says of an archived segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentDetails {
    pub(super) bytes: u64,
    /// Append time of the last record. `None` if the manifest is lost: then the segment expires with the next.
    pub(super) appended: Option<TimestampMs>,
}

#[derive(Debug, Default)]
struct LogCopies {
    /// The term in which the archive was listed, and the time of the last listing. `None`: not yet.
    listed: Option<(Term, Duration)>,
    /// By first offset.
    copied: BTreeMap<Offset, VerifiedCopy>,
    /// Found in the archive, and not compared yet.
    found: BTreeSet<ArchivedSegment>,
    /// The log starts that the archive has recorded.
    starts: Vec<Offset>,
    /// What these local limits no longer keep.
    removal: Option<(Limits, Removal)>,
}

impl ArchivedLogs {
    /// Makes the next pass begin now.
    pub(super) fn ask(&self) {
        self.asked.notify_one();
    }

    /// Completes when somebody wants the next pass to begin.
    pub(super) async fn asked(&self) {
        self.asked.notified().await;
    }

    /// Has records removed from the nodes soon, after their copies were read back.
    pub(in crate::maintenance) fn ask_removal(&self, log: LogId, limits: Limits, removal: Removal) {
        if self.logs.lock().entry(log).or_default().removal.replace((limits, removal)).is_none() {
            self.ask();
        }
    }

    pub(super) fn take_removal(&self, log: LogId) -> Option<(Limits, Removal)> {
        self.logs.lock().get_mut(&log)?.removal.take()
    }

    /// Whether the archive was asked for this log in this term.
    pub(super) fn knows(&self, log: LogId, term: Term) -> bool {
        self.logs.lock().get(&log).and_then(|known| known.listed).is_some_and(|(listed, _)| listed == term)
    }

    /// Records what the archive lists for a log in a term and at a time, and forgets everything older.
    pub(super) fn learn(
        &self,
        log: LogId,
        listed: (Term, Duration),
        StoredLog { segments, starts }: StoredLog,
    ) {
        let found = segments.into_iter().collect();
        self.logs
            .lock()
            .insert(log, LogCopies { listed: Some(listed), found, starts, ..LogCopies::default() });
    }

    /// Up to `count` logs whose listings are the oldest, and at least `age` old. They count as listed `now`.
    pub(super) fn next_to_list(&self, now: Duration, age: Duration, count: usize) -> Vec<LogId> {
        let mut logs = self.logs.lock();
        let listed = logs.iter_mut().filter_map(|(log, known)| Some((&mut known.listed.as_mut()?.1, *log)));
        let mut due: Vec<_> = listed.filter(|(at, _)| now.saturating_sub(**at) >= age).collect();
        due.sort_unstable();
        let take = |(at, log): (&mut Duration, LogId)| {
            *at = now;
            log
        };
        due.into_iter().take(count).map(take).collect()
    }

    /// Takes a new listing. A copy that it does not show with all its bytes no longer counts as verified.
    pub(super) fn compare(&self, log: LogId, StoredLog { segments, starts }: StoredLog, pieces: &PieceBytes) {
        let mut logs = self.logs.lock();
        let Some(known) = logs.get_mut(&log) else { return };
        known.found = segments.into_iter().collect();
        known.starts = starts;
        known.copied.retain(|base, VerifiedCopy { segment, bytes, .. }| {
            pieces.get(&(log, *base, segment.chain_end)) == Some(bytes) && known.found.remove(segment)
        });
    }

    /// Forgets the logs that this node no longer leads.
    pub(super) fn retain(&self, is_led: impl Fn(LogId) -> bool) {
        self.logs.lock().retain(|log, _| is_led(*log));
    }

    pub(super) fn add(&self, copied: VerifiedCopy) {
        let mut logs = self.logs.lock();
        let known = logs.entry(copied.segment.log).or_default();
        known.found.remove(&copied.segment);
        known.copied.insert(copied.segment.base, copied);
    }

    /// Forgets a segment. Returns whether it was known.
    pub(super) fn discard(&self, segment: &ArchivedSegment) -> bool {
        let mut logs = self.logs.lock();
        let Some(known) = logs.get_mut(&segment.log) else { return false };
        let is_copied = known.copied.get(&segment.base).is_some_and(|copied| copied.segment == *segment);
        known.found.remove(segment) || is_copied && known.copied.remove(&segment.base).is_some()
    }

    /// The verified copy of the segment `base`.
    pub(super) fn copy(&self, log: LogId, base: Offset) -> Option<VerifiedCopy> {
        self.logs.lock().get(&log)?.copied.get(&base).copied()
    }

    /// Whether the archive has a verified copy of the segment `base`.
    pub(super) fn has(&self, log: LogId, base: Offset) -> bool {
        self.copy(log, base).is_some()
    }

    /// Whether the archive lists a segment `base` that is not compared yet.
    pub(super) fn lists(&self, log: LogId, base: Offset) -> bool {
        self.logs.lock().get(&log).is_some_and(|known| known.found.iter().any(|found| found.base == base))
    }

    /// The recorded starts, unless they are just `start`.
    pub(super) fn other_starts(&self, log: LogId, start: Offset) -> Option<Vec<Offset>> {
        let starts = self.logs.lock().get(&log)?.starts.clone();
        (!starts.iter().copied().eq(Some(start).filter(|start| *start > Offset::ZERO))).then_some(starts)
    }

    pub(super) fn set_start(&self, log: LogId, start: Offset) {
        if let Some(known) = self.logs.lock().get_mut(&log) {
            known.starts = Some(start).filter(|start| *start > Offset::ZERO).into_iter().collect();
        }
    }

    /// The verified copies of the segments that have records at or above `start`.
    pub(super) fn above(&self, log: LogId, start: Offset) -> Vec<ArchivedSegment> {
        let logs = self.logs.lock();
        let copied = logs.get(&log).into_iter().flat_map(|known| known.copied.values());
        copied.map(|copied| copied.segment).filter(|segment| segment.end > start).collect()
    }

    /// The archived segments that have no record at or above `start`, in order.
    pub(super) fn below(&self, log: LogId, start: Offset) -> Vec<ArchivedSegment> {
        let logs = self.logs.lock();
        let Some(known) = logs.get(&log) else { return Vec::new() };
        let all = known.copied.values().map(|copied| &copied.segment).chain(&known.found);
        let mut below: Vec<_> = all.filter(|segment| segment.end <= start).copied().collect();
        below.sort_unstable();
        below.dedup();
        below
    }

    /// Whether this node has asked the archive for the segments of a log.
    pub(in crate::maintenance) fn has_listed(&self, log: LogId) -> bool {
        self.logs.lock().get(&log).is_some_and(|known| known.listed.is_some())
    }

    /// The append time of the oldest record of a log that only the nodes have. May block on a file.
    pub(in crate::maintenance) fn waits_since(
        &self,
        reader: &LogReader,
        segments: &mut OldSegments,
    ) -> Option<TimestampMs> {
        segments.appended_at(reader, self.safe_until(reader.log(), reader.start()))
    }

    pub(super) fn checkpoint(&self, group: GroupId) -> Option<CopiedCheckpoint> {
        self.checkpoints.lock().get(&group).copied()
    }

    pub(super) fn set_checkpoint(&self, group: GroupId, copied: CopiedCheckpoint) {
        self.checkpoints.lock().insert(group, copied);
    }

    pub(super) fn backups(&self) -> Option<Arc<KeptBackups>> {
        self.backups.lock().clone()
    }

    pub(super) fn set_backups(&self, backups: Arc<KeptBackups>) {
        *self.backups.lock() = Some(backups);
    }
}

impl ArchiveContents for ArchivedLogs {
    fn backups_of(&self, log: LogId) -> Option<Vec<InBackup>> {
        Some(self.backups()?.of(log))
    }

    fn safe_until(&self, log: LogId, start: Offset) -> Offset {
        let logs = self.logs.lock();
        let Some(known) = logs.get(&log) else { return start };
        let first = known.copied.range(..=start).next_back().map_or(start, |(base, _)| *base);
        let reach = |until: Offset, (base, copied): (&Offset, &VerifiedCopy)| {
            if *base <= until { until.max(copied.segment.end) } else { until }
        };
        known.copied.range(first..).fold(start, reach)
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Chain, Generation, Partition};

    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    fn segment(base: u64, end: u64) -> ArchivedSegment {
        let base = Offset(base);
        let end = Offset(end);
        ArchivedSegment { log: LOG, base, end, chain_start: Chain(base.get()), chain_end: Chain(end.get()) }
    }

    fn copied(base: u64, end: u64) -> VerifiedCopy {
        VerifiedCopy { segment: segment(base, end), bytes: 100, compacted_to: Offset::ZERO }
    }

    fn stored(segments: Vec<ArchivedSegment>) -> StoredLog {
        StoredLog { segments, starts: Vec::new() }
    }

    #[test]
    fn a_later_listing_shows_lost_manifests_and_pieces() {
        let archived = ArchivedLogs::default();
        let at = Duration::from_secs;
        archived.learn(LOG, (Term(1), at(0)), stored(Vec::new()));
        for base in [0, 10, 20] {
            archived.add(copied(base, base + 10));
        }

        assert_eq!(archived.next_to_list(at(59), at(60), 2), []);
        assert_eq!(archived.next_to_list(at(60), at(60), 2), [LOG]);
        let pieces = [(0, 100), (10, 100), (20, 99)]
            .map(|(base, bytes)| ((LOG, Offset(base), Chain(base + 10)), bytes));
        archived.compare(LOG, stored(vec![segment(0, 10), segment(20, 30)]), &pieces.into());
        assert_eq!([0, 10, 20].map(|base| archived.has(LOG, Offset(base))), [true, false, false]);
    }

    /// Regression: a node that led a group again trusted its old list of the archive. Another leader had
    /// removed a segment meanwhile, and the missing object stopped the archiving of all logs.
    #[test]
    fn records_are_safe_only_up_to_the_first_segment_that_is_missing() {
        let archived = ArchivedLogs::default();
        let until = |start| archived.safe_until(LOG, Offset(start)).get();
        assert_eq!(until(3), 3, "nothing is archived");
        archived.add(copied(0, 10));
        archived.add(copied(20, 30));
        assert_eq!((until(0), until(3), until(10)), (10, 10, 10));

        archived.add(copied(10, 20));
        assert_eq!((until(3), until(25), until(30)), (30, 30, 30));
        // Another leader may have removed segments, and the archive may have another history of these offsets.
        archived.learn(LOG, (Term(1), Duration::ZERO), stored(vec![segment(30, 40)]));
        assert_eq!(until(30), 30, "found, but not compared with the local segment");
        assert_eq!(until(3), 3, "not compared in this term");
        assert!(archived.knows(LOG, Term(1)) && !archived.knows(LOG, Term(2)));
    }

    #[test]
    fn segments_below_the_log_start_are_removed_wherever_they_come_from() {
        let archived = ArchivedLogs::default();
        archived.learn(LOG, (Term(1), Duration::ZERO), stored(vec![segment(0, 10), segment(10, 20)]));
        archived.add(copied(10, 20));
        assert_eq!(archived.below(LOG, Offset(19)), [segment(0, 10)]);
        assert_eq!(archived.below(LOG, Offset(20)), [segment(0, 10), segment(10, 20)]);
        archived.discard(&segment(0, 10));
        assert_eq!(archived.below(LOG, Offset(20)), [segment(10, 20)]);
    }
}
