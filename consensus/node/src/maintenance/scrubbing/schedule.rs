//! The regular scrubs must verify all data once per interval, without a burst of reads. This module decides
//! their order and their pace.
//!
//! The data of a node has parts: each segment, and for each raft group its checkpoints with its raft log. The
//! next part is the part with the oldest verification. A part that could not be read is left out for a while.
//! The pauses between two parts are such that all parts together take three quarters of the interval. So a
//! node that was down for some days is still in time, and a start does not verify everything at once. If
//! parts are late nevertheless, the pauses are a quarter as long.
//!
//! A part that is listed for the first time counts as just written, so its turn comes after all known parts.
//! After that, only a complete read renews its time.
//!
//! Not here: reading the parts (`super::reading`), and the file with the schedule (`super::progress`).

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_wire::ids::{GroupId, LogId, Offset};

use crate::runtime::ScrubPace;

/// A part counts as this many bytes at least, because reading it also takes a seek.
const PART_BYTES_MIN: u64 = 64 << 10;
/// Pause before another attempt to read a part whose log is closed, for example by a restart.
const CLOSED_PAUSE: Duration = Duration::from_secs(60);
/// Pause before another attempt to read what the disk could not read. Most errors pass sooner.
const REFUSED_PAUSE: Duration = Duration::from_secs(3600);

/// A part of the data that is verified at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    /// The segment of a log that begins at this offset.
    Segment(LogId, Offset),
    /// The checkpoints of a group, and its entries in the raft log.
    Group(GroupId),
}

/// The result of reading a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// All of its bytes were verified. Damage was marked or reported.
    Verified,
    /// It cannot be read now, because its log or the node is closed.
    Closed,
    /// The disk refused to read some bytes, or they do not verify and nothing marks them.
    Refused,
}

/// What is known about a part. Times are milliseconds of the node's clock, and negative before it began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PartSchedule {
    verified_at: i64,
    again_at: i64,
    bytes: u64,
    /// The last attempt was [`Outcome::Refused`].
    was_refused: bool,
}

/// All parts of this node.
#[derive(Debug)]
pub(super) struct Schedule {
    interval: Duration,
    parts: BTreeMap<Part, PartSchedule>,
}

impl Schedule {
    /// An empty schedule that verifies each part once in `interval`.
    pub(super) const fn new(interval: Duration) -> Self {
        Self { interval, parts: BTreeMap::new() }
    }

    /// Adds a part of an earlier run, which was verified `age` ago.
    pub(super) fn restore(&mut self, part: Part, age: Duration, now: Duration) {
        let verified_at = millis(now).saturating_sub(millis(age));
        self.parts.insert(part, PartSchedule { verified_at, again_at: 0, bytes: 0, was_refused: false });
    }

    /// The parts, and how long ago each was verified.
    pub(super) fn ages(&self, now: Duration) -> impl ExactSizeIterator<Item = (Part, Duration)> {
        self.parts.iter().map(move |(part, known)| (*part, known.age(now)))
    }

    /// Adds the parts that exist now, with their sizes. Removes the others, except for those that `stay`.
    pub(super) fn update(
        &mut self,
        found: &BTreeMap<Part, u64>,
        now: Duration,
        stays: impl Fn(Part) -> bool,
    ) {
        self.parts.retain(|part, _| found.contains_key(part) || stays(*part));
        for (part, bytes) in found {
            let new = PartSchedule { verified_at: millis(now), again_at: 0, bytes: 0, was_refused: false };
            let known = self.parts.entry(*part).or_insert(new);
            known.bytes = known.bytes.max(*bytes);
        }
    }

    /// The part to verify next.
    pub(super) fn next(&self, now: Duration) -> Option<Part> {
        let due = self.parts.iter().filter(|(_, known)| known.again_at <= millis(now));
        due.min_by_key(|(_, known)| known.verified_at).map(|(part, _)| *part)
    }

    /// Whether the disk already refused this part in the last attempt.
    pub(super) fn was_refused(&self, part: Part) -> bool {
        self.parts.get(&part).is_some_and(|known| known.was_refused)
    }

    /// Records the attempt to verify a part that began at `begun`. Returns when the next part is due.
    pub(super) fn ended(&mut self, part: Part, outcome: Outcome, bytes: u64, begun: Duration) -> Duration {
        let oldest = self.oldest(begun);
        let interval = self.interval;
        let all: u64 = self.parts.values().map(PartSchedule::cost).fold(0, u64::saturating_add);
        let Some(known) = self.parts.get_mut(&part) else { return begun };
        known.bytes = known.bytes.max(bytes);
        known.was_refused = outcome == Outcome::Refused;

        let pause = match outcome {
            Outcome::Verified => {
                known.verified_at = millis(begun);
                return begun.saturating_add(pause(known.cost(), all, oldest, interval));
            }
            Outcome::Closed => CLOSED_PAUSE,
            Outcome::Refused => REFUSED_PAUSE,
        };
        known.again_at = millis(begun.saturating_add(pause.min(interval / 2)));
        begun
    }

    /// How long ago the part was verified whose verification is the longest ago.
    pub(super) fn oldest(&self, now: Duration) -> Duration {
        self.parts.values().map(|known| known.age(now)).max().unwrap_or_default()
    }
}

impl PartSchedule {
    fn age(&self, now: Duration) -> Duration {
        let age = millis(now).saturating_sub(self.verified_at);
        Duration::from_millis(u64::try_from(age).unwrap_or(0))
    }

    fn cost(&self) -> u64 {
        self.bytes.max(PART_BYTES_MIN)
    }
}

/// The time from the beginning of a part with `bytes` of `all` bytes to that of the next one.
fn pause(bytes: u64, all: u64, oldest: Duration, interval: Duration) -> Duration {
    let round = interval / 4 * 3;
    let is_late = oldest > interval / 8 * 7;
    let round = if is_late { round / 4 } else { round };
    let micros = round.as_micros().saturating_mul(bytes.into()) / u128::from(all.max(1));
    Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
}

/// The rest after `bytes` were read and verified in the time `took`. A slow read adds at most `slow_max`.
pub(super) fn rest(pace: ScrubPace, bytes: u64, took: Duration, slow_max: Duration) -> Duration {
    let least = Duration::from_micros(bytes.saturating_mul(1_000_000) / pace.bytes_per_second_max.max(1));
    let for_share = (took.saturating_mul(100) / pace.busy_percent_max.max(1)).saturating_sub(took);
    least.saturating_sub(took).max(for_share.min(slow_max))
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };
    const MINUTE: Duration = Duration::from_secs(60);
    const DAY: Duration = Duration::from_secs(86_400);
    const INTERVAL: Duration = Duration::from_secs(14 * 86_400);
    const GIB: u64 = 1 << 30;

    fn segments(count: u64) -> BTreeMap<Part, u64> {
        (0..count).map(|number| (Part::Segment(LOG, Offset(number)), 128 << 20)).collect()
    }

    /// Runs the schedule from `now` on for `time`. Returns the highest age that it had, and the number of parts.
    fn run(schedule: &mut Schedule, now: &mut Duration, time: Duration) -> (Duration, u64) {
        let end = *now + time;
        let mut oldest = Duration::ZERO;
        let mut count = 0;
        while *now < end {
            oldest = oldest.max(schedule.oldest(*now));
            let part = schedule.next(*now).unwrap();
            *now = schedule.ended(part, Outcome::Verified, 0, *now).max(*now + Duration::from_secs(8));
            count += 1;
        }
        (oldest, count)
    }

    #[test]
    fn the_pace_has_an_upper_bound_in_bytes_and_in_time() {
        let pace = ScrubPace::default();
        let fast = Duration::from_millis(1);
        assert_eq!(rest(pace, 1 << 20, fast, MINUTE) + fast, Duration::from_micros(62_500), "16 MiB/s");

        let slow = Duration::from_millis(50);
        assert_eq!(
            rest(pace, 1 << 20, slow, MINUTE) + slow,
            Duration::from_secs(1),
            "one twentieth of the time"
        );
        assert_eq!(rest(pace, 0, Duration::ZERO, MINUTE), Duration::ZERO);

        let pace = ScrubPace { bytes_per_second_max: 100 << 20, busy_percent_max: 50 };
        assert_eq!(rest(pace, 1 << 20, fast, MINUTE) + fast, Duration::from_millis(10));
        assert_eq!(rest(pace, 1 << 20, slow, MINUTE), slow);
    }

    /// Regression: the rest was 19 times as long as the read, without a limit. After the disk had hung once, the node verified
    /// nothing for longer than its interval.
    #[test]
    fn a_disk_that_hung_once_does_not_stop_the_scrubs() {
        assert_eq!(rest(ScrubPace::default(), 1 << 20, DAY, MINUTE), MINUTE);
    }

    #[test]
    fn the_pauses_spread_all_bytes_over_the_interval() {
        let all = 1024 * GIB;
        assert_eq!(pause(all, all, Duration::ZERO, INTERVAL), INTERVAL / 4 * 3);
        assert_eq!(pause(GIB, all, Duration::ZERO, INTERVAL), INTERVAL / 4 * 3 / 1024);
        assert_eq!(pause(GIB, all, 13 * DAY, INTERVAL), INTERVAL / 16 * 3 / 1024, "it is late");
        assert_eq!(pause(0, 0, Duration::ZERO, INTERVAL), Duration::ZERO);
    }

    #[test]
    fn every_part_is_verified_once_in_the_interval() {
        let mut schedule = Schedule::new(INTERVAL);
        let mut now = Duration::ZERO;
        schedule.update(&segments(100), now, |_| false);
        let (oldest, count) = run(&mut schedule, &mut now, 10 * INTERVAL);
        assert!(oldest <= INTERVAL, "{oldest:?}");
        assert!((1_300..1_500).contains(&count), "{count}: evenly, and not more often than necessary");
    }

    /// The schedule of a node that was down for ten days continues with the oldest part, and catches up.
    #[test]
    fn a_node_that_was_down_verifies_faster_until_no_part_is_late() {
        let mut schedule = Schedule::new(INTERVAL);
        let mut now = Duration::ZERO;
        for (part, days) in segments(100).into_keys().zip((10..20).cycle()) {
            schedule.restore(part, days * DAY, now);
        }
        schedule.update(&segments(100), now, |_| false);
        assert_eq!(schedule.next(now), Some(Part::Segment(LOG, Offset(9))), "the first one of 19 days");
        run(&mut schedule, &mut now, 4 * DAY);
        assert!(schedule.oldest(now) <= INTERVAL, "{:?}", schedule.oldest(now));
    }

    #[test]
    fn a_part_that_cannot_be_read_does_not_delay_the_others_and_stays_unverified() {
        let mut schedule = Schedule::new(INTERVAL);
        let now = DAY;
        schedule.update(&segments(2), Duration::ZERO, |_| false);

        let first = schedule.next(now).unwrap();
        assert_eq!(schedule.ended(first, Outcome::Refused, 0, now), now, "the next part follows at once");
        assert!(schedule.was_refused(first));

        let second = schedule.next(now).unwrap();
        assert_ne!(second, first);
        schedule.ended(second, Outcome::Verified, 0, now);
        assert_eq!((schedule.oldest(now), schedule.next(now)), (DAY, Some(second)));
        assert_eq!(schedule.next(now + REFUSED_PAUSE), Some(first), "it is tried again");
    }

    /// While a replica restarts, its logs are closed. They must not count as new afterwards.
    #[test]
    fn parts_that_are_gone_are_forgotten_unless_their_log_is_only_closed() {
        let mut schedule = Schedule::new(INTERVAL);
        schedule.update(&segments(3), Duration::ZERO, |_| false);
        let stays = |part| part == Part::Segment(LOG, Offset(2));
        schedule.update(&segments(1), DAY, stays);
        let ages: Vec<_> = schedule.ages(DAY).collect();
        assert_eq!(ages, [0, 2].map(|base| (Part::Segment(LOG, Offset(base)), DAY)));
    }
}
