//! Removes the old records of a [`Log`](crate::Log), so that it stays within its [`Retention`].
//!
//! The log has no background thread. So it removes whole segment files, oldest first, when it is opened,
//! before an append, and when the program calls `Log::expire`.

use std::time::Duration;

use tidelog_wire::ids::{Offset, TimestampMs};

use crate::checkpoint::LogConfig;
use crate::directory::quarantine;
use crate::embedded::{BatchLog, EmbeddedError};
use crate::locks::atomic::{AtomicI64, AtomicUsize, Ordering};
use crate::locks::{Mutex, TryLockError};
use crate::log::{Limit, OldSegments};

/// Segments that the kept bytes or records are divided into.
const SEGMENTS_KEPT: u64 = 8;
/// A log checks the age of its records, and begins a new segment, this often within
/// [`Retention::Age`].
const CHECKS_OF_AGE: i64 = 16;
const SEGMENT_BYTES_MIN: u64 = 64 << 10;
const SEGMENT_BYTES_MAX: u64 = 64 << 20;
/// Enough for the checkpoints and headers that a trim writes on a full disk.
const RESERVE_BYTES_MAX: u64 = 1 << 20;

/// Which records a [`Log`](crate::Log) keeps.
///
/// A log stores its records in segment files and removes whole files, oldest first. It does so when
/// it is opened and before an append. It has no thread of its own: for a log that may get no appends
/// for long, call [`Log::expire`](crate::Log::expire) now and then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retention {
    /// All records, until [`Log::trim`](crate::Log::trim).
    All,
    /// At least the newest records whose files have this many bytes.
    ///
    /// Each file has an eighth of that (64 KiB to 64 MiB). Up to three more files exist: the newest,
    /// which is being filled, the oldest, which is partly needed, and one that the next removal
    /// deletes. So a log that keeps 10 MB occupies up to 15 MB, plus a disk reserve of up to 1 MiB.
    /// A group larger than a file has a file of its own, so large groups occupy more.
    Bytes(u64),
    /// At least this many of the newest records.
    ///
    /// A quarter more may remain, and the last group that was appended.
    Records(u64),
    /// At least the records that were appended within this time.
    ///
    /// Older records are removed before they are older than 1¼ of it, as long as the log is
    /// appended to. The clock of the system decides: if it is wrongly set ahead, records are removed
    /// too early.
    Age(Duration),
    /// Several of these limits. Records are removed as soon as one of them no longer keeps them.
    Several {
        /// As [`Retention::Age`].
        age: Option<Duration>,
        /// As [`Retention::Bytes`].
        bytes: Option<u64>,
        /// As [`Retention::Records`].
        records: Option<u64>,
    },
}

/// A [`Retention`] as one value for each kind of limit.
#[derive(Clone, Copy, Debug, Default)]
struct Limits {
    age: Option<Duration>,
    bytes: Option<u64>,
    records: Option<u64>,
}

impl Retention {
    fn limits(self) -> Limits {
        match self {
            Self::All => Limits::default(),
            Self::Bytes(bytes) => Limits { bytes: Some(bytes), ..Limits::default() },
            Self::Records(records) => Limits { records: Some(records), ..Limits::default() },
            Self::Age(age) => Limits { age: Some(age), ..Limits::default() },
            Self::Several { age, bytes, records } => Limits { age, bytes, records },
        }
    }

    /// The configuration of the log's segment files.
    pub(super) fn config(self) -> LogConfig {
        let part = self.limits().bytes.map_or(SEGMENT_BYTES_MAX, |bytes| bytes / SEGMENTS_KEPT);
        LogConfig { segment_bytes: part.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX), epoch_base: 0 }
    }

    /// The disk reserve of a directory with this log alone.
    pub(super) fn reserve_bytes(self) -> u64 {
        self.config().segment_bytes.min(RESERVE_BYTES_MAX)
    }

    /// The limits on quarantined files of a directory with this log alone: never more than the log
    /// itself may occupy.
    pub(super) fn quarantine(self) -> quarantine::Limits {
        let limits = quarantine::Limits::default();
        let occupied = self.limits().bytes.map_or(u64::MAX, |bytes| bytes.max(SEGMENT_BYTES_MIN));
        quarantine::Limits { bytes_max: limits.bytes_max.min(occupied), ..limits }
    }
}

/// Removes the segments of one log that its [`Retention`] does not cover.
#[derive(Debug)]
pub(super) struct Cleaner {
    limits: Limits,
    /// Segment files after the last check. More of them make the next one due.
    files: AtomicUsize,
    /// When the next check of the age is due, in ms since 1970.
    next_time: AtomicI64,
    /// The log end at which the next check of the number of records is due.
    next_end: AtomicI64,
    segments: Mutex<OldSegments>,
}

impl Cleaner {
    /// The first check is due at once.
    pub(super) fn new(retention: Retention) -> Self {
        Self {
            limits: retention.limits(),
            files: AtomicUsize::new(usize::MAX),
            next_time: AtomicI64::new(i64::MIN),
            next_end: AtomicI64::new(i64::MIN),
            segments: Mutex::default(),
        }
    }

    /// Removes old segments, if a check is due and no other thread is removing them.
    ///
    /// # Errors
    /// As [`BatchLog::trim`]: nothing was removed, and the next check is due at once.
    pub(super) fn enforce(&self, log: &BatchLog, now: TimestampMs) -> Result<(), EmbeddedError> {
        if !self.is_due(log, now) {
            return Ok(());
        }

        let mut segments = match self.segments.try_lock() {
            Ok(segments) => segments,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => return Ok(()),
        };
        let reader = log.reader();
        let end = end_of(log);
        let Limits { age, bytes, records } = self.limits;

        // A segment that would outlive its records must end, although it is not full.
        if let Some((base, begun)) = segments.active(&reader) {
            let is_long =
                records.is_some_and(|records| end.saturating_sub(offset(base)) >= records_step(records));
            if is_long || age.is_some_and(|age| begun < before(now, step_of(age))) {
                log.end_segment(base)?;
            }
        }

        let since = age.map(|age| Limit::AppendedSince(before(now, age_ms(age))));
        let limits = [since, bytes.map(Limit::Bytes), records.map(Limit::Records)].into_iter().flatten();
        let start = limits.filter_map(|limit| segments.first_kept(&reader, limit)).max();
        if let Some(start) = start.filter(|start| *start > reader.start()) {
            log.trim(start)?;
        }

        self.files.store(log.segments(), Ordering::Release);
        // A check for another limit must not delay this one, or a segment would get more records.
        if let Some(records) = records.filter(|_| end >= self.next_end.load(Ordering::Acquire)) {
            self.next_end.store(end.saturating_add(records_step(records)), Ordering::Release);
        }
        if let Some(age) = age {
            self.next_time.store(now.get().saturating_add(step_of(age)), Ordering::Release);
        }
        Ok(())
    }

    fn is_due(&self, log: &BatchLog, now: TimestampMs) -> bool {
        // A fenced log does not grow, and its newest records may be unreadable for now.
        if log.is_fenced() {
            return false;
        }

        let Limits { age, bytes, records } = self.limits;
        bytes.is_some() && log.segments() != self.files.load(Ordering::Acquire)
            || records.is_some() && end_of(log) >= self.next_end.load(Ordering::Acquire)
            || age.is_some() && now.get() >= self.next_time.load(Ordering::Acquire)
    }
}

fn end_of(log: &BatchLog) -> i64 {
    offset(log.reader().end())
}

fn offset(offset: Offset) -> i64 {
    i64::try_from(offset.get()).unwrap_or(i64::MAX)
}

/// Records between two checks of their number.
fn records_step(records: u64) -> i64 {
    i64::try_from(records / SEGMENTS_KEPT).unwrap_or(i64::MAX).max(1)
}

fn age_ms(age: Duration) -> i64 {
    i64::try_from(age.as_millis()).unwrap_or(i64::MAX)
}

/// Milliseconds between two checks of the age.
fn step_of(age: Duration) -> i64 {
    (age_ms(age) / CHECKS_OF_AGE).max(1)
}

fn before(now: TimestampMs, ms: i64) -> TimestampMs {
    TimestampMs(now.get().saturating_sub(ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_small_where_little_is_kept() {
        let bytes = |retention: Retention| retention.config().segment_bytes;
        assert_eq!(bytes(Retention::Bytes(10_000_000)), 1_250_000);
        assert_eq!(
            (bytes(Retention::Bytes(1)), bytes(Retention::Bytes(u64::MAX))),
            (SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)
        );
        assert_eq!(Retention::Bytes(1_000_000).reserve_bytes(), 125_000);
        assert_eq!(Retention::Bytes(1_000_000).quarantine().bytes_max, 1_000_000);
    }
}
