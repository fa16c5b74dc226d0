//! Decides which archived segments belong together, and so form one history of a log.
//!
//! The archive may have different records for the same offsets: an unsafe recovery (an operator's restart of
//! a raft group that has lost committed entries) discards the end of a log, and the log then gets other
//! records. A reader must not mix the two versions.
//!
//! A segment continues another segment if it begins at the offset and with the chain at which the other
//! segment ends. (The chain is a running hash of all records of the log.) After an unsafe recovery, two
//! segments may continue the same segment:
//!
//! ```text
//! 0..100 --- 100..200 --- 200..300      recovery discarded the records from 150 on
//!        '-- 100..220                   then the log got other records
//! ```
//! Each segment that nothing continues is the end of one history. The history reaches back as far as its
//! segments continue each other, so it has no gaps.
//!
//! A running node knows where its own records begin, and with which chain. So for a node, the right history
//! is the history that leads to this point ([`history_up_to`]). Without a node, see
//! [`crate::Archive::segments`].
//!
//! Chains prove nothing across a lost segment. [`Archive::history`] continues before such a gap, and lets its
//! caller judge the segments there by their leader epochs. A leader epoch is a number in each batch that
//! rises with each new leader and each unsafe recovery.
//!
//! Chains also prove nothing where two segments overlap. A replica that cannot read its newest segment begins
//! a new segment, so replicas may divide the same records differently. Then the next leader continues inside
//! the last segment of the previous leader:
//!
//! ```text
//! 0..100                                the nodes removed these records
//!     40..140 --- 140..240              the next leader had 0..40 and 40..140
//! ```
//! An overlapping segment counts only if the leader epochs prove that it belongs to the history. And it is
//! used only if the caller needs older records than the later segments have, because it may be less compacted
//! than those segments. From one segment of a history to the next, both the first offset and the end offset
//! rise.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tidelog_engine::log::LogReader;
use tidelog_wire::ids::{Chain, LeaderEpoch, Offset};

use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::manifest::Manifest;
use crate::names::ArchivedSegment;

/// Whether a segment belongs to a history, if no chain shows that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inclusion {
    /// The leader epochs prove that the history has this segment.
    Proven,
    /// Nothing contradicts that the history has this segment. That is enough before a gap. It is not enough
    /// for an overlapping segment, which would replace records of later segments.
    Take,
    /// The history lacks this segment, but may have older ones.
    Skip,
    /// The history begins behind this segment.
    Stop,
}

impl Archive {
    /// The `segments` of one log that lead to the offset and chain `end`, or else to the newest record. They are in
    /// order, and may have gaps and overlaps. `known` is a further offset and chain of the log.
    /// The caller needs no record below `start`.
    ///
    /// Chains link the segments between two gaps, so `judge` decides for all of them by the manifest of the last one.
    /// It gets `None` for a lost manifest, and then also judges the segment before. If `end` is set and there is no
    /// gap, this needs no request.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn history(
        &self,
        mut segments: Vec<ArchivedSegment>,
        start: Offset,
        end: Option<(Offset, Chain)>,
        known: Option<(Offset, Chain)>,
        judge: impl Fn(Option<&Manifest>) -> Inclusion + Send,
    ) -> Result<Vec<ArchivedSegment>, ArchiveError> {
        // Each round removes a segment.
        'rounds: loop {
            let last = if end.is_some() { end } else { self.newest_end(&segments).await? };
            let mut history =
                last.map(|last| history_with_gaps(segments.clone(), start, last)).unwrap_or_default();
            let mut proven = end.or(known);
            for (place, segment) in history.clone().into_iter().enumerate().rev() {
                if proven != Some((segment.end, segment.chain_end)) {
                    let manifest = match self.manifest(&segment).await {
                        Err(error) if error.is_loss() => None,
                        manifest => Some(manifest?),
                    };
                    let overlaps = history.get(place + 1).is_some_and(|later| later.base < segment.end);
                    match judge(manifest.as_ref()) {
                        Inclusion::Proven => {}
                        Inclusion::Take if !overlaps && manifest.is_none() => continue,
                        Inclusion::Take if !overlaps => {}
                        Inclusion::Take | Inclusion::Skip => {
                            segments.retain(|other| *other != segment);
                            continue 'rounds;
                        }
                        Inclusion::Stop => {
                            history.drain(..=place);
                            break;
                        }
                    }
                }
                proven = Some((segment.base, segment.chain_start));
            }

            history.dedup_by(|later, earlier| later.end <= earlier.end);
            return Ok(history);
        }
    }

    /// The [history](Archive::history) that leads to the records of `log` on a node. These begin at the offset and chain `end`.
    ///
    /// **Where chains link nothing, a node needs another proof.** One leader writes all records of a leader epoch, and an unsafe
    /// recovery raises the epoch. So a segment belongs to the log if both have the same epoch at its last offset.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn history_before(
        &self,
        segments: Vec<ArchivedSegment>,
        start: Offset,
        log: &LogReader,
        end: (Offset, Chain),
    ) -> Result<Vec<ArchivedSegment>, ArchiveError> {
        self.history(segments, start, Some(end), None, |manifest| judge_by_epoch(log, manifest)).await
    }
}

/// Restored records have no leader epoch. Their segments end the search, so that it does not read all manifests of the log in vain.
fn judge_by_epoch(log: &LogReader, manifest: Option<&Manifest>) -> Inclusion {
    let Some(Manifest { segment, last_epoch, .. }) = manifest else { return Inclusion::Skip };
    let last_offset = segment.end.get().checked_sub(1).map(Offset);
    match last_offset.and_then(|last| log.epoch_at(last)) {
        None => Inclusion::Stop,
        Some(_) if *last_epoch == LeaderEpoch::ZERO => Inclusion::Stop,
        Some(epoch) if epoch == *last_epoch => Inclusion::Proven,
        Some(_) => Inclusion::Skip,
    }
}

/// As [`history_up_to`], if that history cannot continue above `start` with a segment that overlaps. It needs no request.
#[must_use]
pub fn history_without_overlap(
    segments: &[ArchivedSegment],
    start: Offset,
    end: (Offset, Chain),
) -> Option<Vec<ArchivedSegment>> {
    let reaching = reached(segments.to_vec());
    let linked = back_from(&reaching, end);
    let first = linked.first().map_or(end.0, |first| first.base);
    (first <= start || overlapping(&reaching, first..end.0).is_none()).then_some(linked)
}

/// The first offset from which `history` has all records up to `until`. That is `until` if it lacks the record before.
#[must_use]
pub fn complete_from(history: &[ArchivedSegment], until: Offset) -> Offset {
    let mut start = until;
    for segment in history.iter().rev().skip_while(|segment| segment.base >= until) {
        if segment.end < start {
            break;
        }
        start = segment.base;
    }
    start
}

/// The segment that ends at some offset and chain, and the start of the longest history up to there.
#[derive(Clone, Copy)]
struct HistoryEnd {
    start: Offset,
    segment: ArchivedSegment,
}

type HistoryEnds = BTreeMap<(Offset, Chain), HistoryEnd>;

/// The histories of one log. Each has at least one segment.
pub(crate) fn histories(segments: Vec<ArchivedSegment>) -> Vec<Vec<ArchivedSegment>> {
    let continued: BTreeSet<_> = segments.iter().map(|segment| (segment.base, segment.chain_start)).collect();
    let reaching = reached(segments);
    let ends = reaching.keys().filter(|end| !continued.contains(end));
    ends.map(|end| back_from(&reaching, *end)).collect()
}

/// The segments that lead to `end` without a gap, in order. `end` is an offset and the chain there. Empty if
/// no segment ends there.
#[must_use]
pub fn history_up_to(segments: Vec<ArchivedSegment>, end: (Offset, Chain)) -> Vec<ArchivedSegment> {
    back_from(&reached(segments), end)
}

/// As [`history_up_to`], and continues where no chain does: above `start` with a segment that overlaps, or else with the one that
/// ends last before the gap. A segment that ends where the gap ends has another chain there, so it belongs to another history.
fn history_with_gaps(
    segments: Vec<ArchivedSegment>,
    start: Offset,
    last: (Offset, Chain),
) -> Vec<ArchivedSegment> {
    let reaching = reached(segments);
    let mut parts = Vec::new();
    let mut next = Some(last);
    // The end of the gap falls with each step, so this ends.
    while let Some(end) = next {
        let part = back_from(&reaching, end);
        let gap_end = part.first().map_or(end.0, |first| first.base);
        let overlap = overlapping(&reaching, gap_end..last.0).filter(|_| gap_end > start);
        let before_gap = reaching.range(..(gap_end, Chain::ZERO)).next_back().map(|(end, _)| *end);
        next = overlap.or(before_gap);
        parts.push(part);
    }
    parts.into_iter().rev().flatten().collect()
}

/// The end of a segment that begins before `offsets`, and ends inside them.
fn overlapping(reaching: &HistoryEnds, offsets: Range<Offset>) -> Option<(Offset, Chain)> {
    let ending_later = reaching.range((offsets.start.plus(1), Chain::ZERO)..);
    let mut ending_inside = ending_later.take_while(|((end, _), _)| *end < offsets.end);
    ending_inside.find(|(_, found)| found.segment.base < offsets.start).map(|(end, _)| *end)
}

fn reached(mut segments: Vec<ArchivedSegment>) -> HistoryEnds {
    segments.sort_by_key(|segment| (segment.end, segment.base));
    let mut reaching = HistoryEnds::new();
    for segment in &segments {
        let before = reaching.get(&(segment.base, segment.chain_start));
        let start = before.map_or(segment.base, |before| before.start);
        let end = (segment.end, segment.chain_end);
        // The same records may have been divided into segments in two ways.
        if reaching.get(&end).is_none_or(|known| start < known.start) {
            reaching.insert(end, HistoryEnd { start, segment: *segment });
        }
    }
    reaching
}

fn back_from(reaching: &HistoryEnds, mut end: (Offset, Chain)) -> Vec<ArchivedSegment> {
    let mut history = Vec::new();
    // The offset falls with each step, so this ends.
    while let Some(HistoryEnd { segment, .. }) = reaching.get(&end) {
        history.push(*segment);
        end = (segment.base, segment.chain_start);
    }
    history.reverse();
    history
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, LogId, Partition};

    use super::*;

    /// A segment whose chains have these numbers.
    fn segment(base: u64, end: u64, chain_start: u64, chain_end: u64) -> ArchivedSegment {
        ArchivedSegment {
            log: LogId { generation: Generation(1), partition: Partition(0) },
            base: Offset(base),
            end: Offset(end),
            chain_start: Chain(chain_start),
            chain_end: Chain(chain_end),
        }
    }

    #[test]
    fn segments_in_any_order_are_one_history() {
        let one = segment(0, 10, 0, 1);
        let two = segment(10, 20, 1, 2);
        let three = segment(20, 30, 2, 3);
        assert_eq!(histories(vec![three, one, two]), [[one, two, three]]);
        assert_eq!(histories(Vec::new()), [[one; 0]; 0]);
    }

    #[test]
    fn two_histories_share_their_common_past() {
        let past = segment(0, 10, 0, 1);
        let old = segment(10, 20, 1, 2);
        let older = segment(20, 30, 2, 3);
        let new = segment(10, 22, 1, 9);
        let all = vec![past, old, older, new];
        assert_eq!(histories(all.clone()), [vec![past, new], vec![past, old, older]]);
        assert_eq!(history_up_to(all.clone(), (Offset(22), Chain(9))), [past, new]);
        assert_eq!(history_up_to(all.clone(), (Offset(20), Chain(2))), [past, old]);
        assert_eq!(history_up_to(all, (Offset(20), Chain(9))), [], "no segment ends there");
    }

    #[test]
    fn a_history_has_no_gap_and_no_wrong_link() {
        let one = segment(0, 10, 0, 1);
        let three = segment(20, 30, 2, 3);
        assert_eq!(histories(vec![one, three]), [[one], [three]]);
        let foreign = segment(10, 20, 7, 2);
        assert_eq!(histories(vec![one, foreign]), [[one], [foreign]]);
    }

    #[test]
    fn a_history_continues_with_a_segment_of_a_replica_that_divided_the_records_differently() {
        let ours = [segment(0, 10, 0, 1), segment(10, 20, 1, 2)];
        let theirs = [segment(14, 24, 7, 8), segment(24, 34, 8, 9)];
        let history = history_with_gaps([theirs, ours].concat(), Offset(13), (Offset(34), Chain(9)));
        assert_eq!(history, [ours, theirs].concat());
        assert_eq!(complete_from(&history, Offset(34)), Offset::ZERO);
    }

    /// The earlier segment may have a key whose tombstone the later ones have lost by compaction.
    #[test]
    fn a_history_has_no_overlap_that_the_log_does_not_need() {
        let earlier = segment(10, 20, 1, 2);
        let later = segment(14, 24, 7, 8);
        assert_eq!(history_with_gaps(vec![earlier, later], Offset(14), (Offset(24), Chain(8))), [later]);
    }

    #[test]
    fn an_overlap_may_span_several_segments() {
        let all =
            vec![segment(0, 20, 0, 2), segment(4, 7, 5, 6), segment(7, 18, 6, 7), segment(18, 25, 7, 8)];
        assert_eq!(history_with_gaps(all.clone(), Offset::ZERO, (Offset(25), Chain(8))), all);
    }

    #[test]
    fn a_restore_continues_before_a_gap_but_not_in_another_history() {
        let one = segment(0, 10, 0, 1);
        let three = segment(20, 30, 2, 3);
        let four = segment(30, 40, 3, 4);
        let all = vec![one, segment(10, 20, 1, 9), three, four];
        assert_eq!(history_with_gaps(all.clone(), Offset::ZERO, (Offset(30), Chain(3))), [one, three]);
        assert_eq!(history_with_gaps(all, Offset::ZERO, (Offset(50), Chain(5))), [one, three, four]);
    }

    #[test]
    fn records_divided_in_two_ways_are_one_history_that_begins_first() {
        let first = segment(0, 10, 0, 1);
        let second = segment(10, 20, 1, 2);
        let whole = segment(5, 20, 8, 2);
        assert_eq!(histories(vec![first, second, whole]), [[first, second]]);
    }
}
