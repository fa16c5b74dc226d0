//! Counters and measurements of a node below its front-ends.
//!
//! All values are plain atomics, so counting never blocks. Histograms have fixed buckets, the same
//! on every node, so histograms of several nodes can be added.
//!
//! Not here: raft's own values, which are in the status of each group, and the metrics page.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tidelog_engine::directory::{OpenProgress, Progress, RecoveryCounts};

use crate::entry::settings::{RETENTION, Setting};

/// Upper bounds of the histogram buckets, in microseconds.
pub const BOUNDS_US: [u64; 22] = [
    50, 75, 100, 150, 200, 300, 500, 750, 1_000, 1_500, 2_000, 3_000, 5_000, 7_500, 10_000, 20_000, 50_000,
    100_000, 250_000, 500_000, 1_000_000, 5_000_000,
];

/// A value that only increases.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn add_len(&self, len: usize) {
        self.add(u64::try_from(len).unwrap_or(u64::MAX));
    }

    /// The current value.
    #[must_use]
    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A value that increases and decreases.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Sets the value.
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    pub(crate) fn change(&self, by: i64) {
        self.0.fetch_add(by.cast_unsigned(), Ordering::Relaxed);
    }

    /// Raises the value to `value`, if it is lower.
    pub fn raise(&self, value: u64) {
        self.0.fetch_max(value, Ordering::Relaxed);
    }

    /// The current value.
    #[must_use]
    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A histogram of durations with fixed buckets.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; BOUNDS_US.len()],
    above: AtomicU64,
    sum_us: AtomicU64,
}

/// The content of a histogram at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Distribution {
    /// Upper bound in microseconds, and the number of observations at or below it. The bounds are
    /// [`BOUNDS_US`].
    pub cumulative: Vec<(u64, u64)>,
    /// Number of observations.
    pub count: u64,
    /// Sum of all observations, in microseconds.
    pub sum_us: u64,
}

impl Histogram {
    /// Adds one observation.
    pub fn observe(&self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_US.iter().zip(&self.buckets).find(|(bound, _)| us <= **bound);
        bucket.map_or(&self.above, |(_, bucket)| bucket).fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// The current content.
    #[must_use]
    pub fn read(&self) -> Distribution {
        let mut count: u64 = 0;
        let mut cumulative = Vec::with_capacity(BOUNDS_US.len());
        for (bound, bucket) in BOUNDS_US.iter().zip(&self.buckets) {
            count = count.saturating_add(bucket.load(Ordering::Relaxed));
            cumulative.push((*bound, count));
        }
        count = count.saturating_add(self.above.load(Ordering::Relaxed));
        Distribution { cumulative, count, sum_us: self.sum_us.load(Ordering::Relaxed) }
    }
}

/// Progress of recovery at the start of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryProgress {
    /// Groups whose log and state are recovered.
    pub groups_done: u64,
    /// All groups of this node.
    pub groups: u64,
    /// Progress of opening their logs.
    pub opening: OpenProgress,
}

/// All metrics of a node.
#[derive(Debug, Default)]
pub struct NodeMetrics {
    /// Batches that this node appended and acknowledged.
    pub appends: Counter,
    /// Bytes of these batches.
    pub append_bytes: Counter,
    /// Time from the proposal to the outcome.
    pub append_time: Histogram,
    /// Time since this node last confirmed that its catalogue is current, in seconds.
    pub catalogue_age_s: Gauge,
    /// Proposals without an outcome.
    pub proposals_failed: Counter,
    /// Duration of raft log syncs.
    pub raft_log_sync_time: Histogram,
    /// Writes to the raft log. One write may have entries of many groups.
    pub raft_log_writes: Counter,
    /// Size of the raft log on disk, in bytes.
    pub raft_log_bytes: Gauge,
    /// Duration of checkpoints, including the syncs of their segments.
    pub checkpoint_time: Histogram,
    /// Checkpoints in progress.
    pub checkpoints_running: Gauge,
    /// Rejected messages from peers.
    pub messages_refused: Counter,
    /// Messages and proposals that were dropped because the node's queue was full.
    pub inputs_dropped: Counter,
    /// Old records that this node has removed, as the leader of their log.
    removed: [Removed; RETENTION.len()],
    /// Bytes of segments that this node has copied into the archive.
    pub archived_bytes: Counter,
    /// Passes that ended because the archive could not be used.
    pub archive_failures: Counter,
    /// Records that this node has removed before they were archived, because disks were full.
    pub archive_skipped_records: Counter,
    /// Age of the oldest record that is not in the archive, in seconds, of the logs that this node leads.
    pub archive_lag_s: Gauge,
    /// Restore drills that succeeded.
    pub drills: Counter,
    /// Restore drills that failed: the archive could not restore a segment.
    pub drills_failed: Counter,
    /// Time to restore the logs that this node leads at the speed of the last drill, in seconds.
    pub restore_s: Gauge,
    /// Channels that this node deleted as the leader of the meta group, because nobody had used them.
    pub unused_channels_deleted: Counter,
    /// Bytes that compaction has read.
    pub compaction_bytes: Counter,
    /// Runs over a log that compaction has completed.
    pub compactions: Counter,
    /// Bytes that scrubs have verified.
    pub scrubbed_bytes: Counter,
    /// Damaged ranges and files that scrubs have found.
    pub scrub_damage: Counter,
    /// Time since the last verification of the oldest unverified data, in seconds.
    pub unverified_seconds: Gauge,
    /// Snapshots that this node offered to followers.
    pub snapshots_offered: Counter,
    /// Snapshots that this node installed.
    pub snapshots_installed: Counter,
    /// Snapshot bytes that arrived over the network.
    pub snapshot_bytes_fetched: Counter,
    /// Snapshot bytes that were not transferred, because this node had them already.
    pub snapshot_bytes_reused: Counter,
    /// Files that the engine has open.
    pub open_files: Gauge,
    /// Size of all segments on disk, in bytes.
    pub segment_bytes: Gauge,
    /// Free bytes on the file system of the data directory.
    pub free_bytes: Gauge,
    /// Seconds until the disk is full, plus 1. 0: there is no forecast.
    disk_full_in: Gauge,
    /// Groups recovered since this start.
    pub recovered_groups: Gauge,
    /// Groups to recover at this start.
    pub groups: Gauge,
    /// What the engine kept, truncated and quarantined at this start, and what it found later.
    recovered: Mutex<RecoveryCounts>,
    /// Logs to open since this start.
    pub logs_to_open: Gauge,
    /// Logs opened since this start.
    pub logs_opened: Gauge,
    /// Segments of the opened logs.
    pub segments_found: Gauge,
    /// Bytes of log tails that were verified while the logs were opened.
    pub bytes_walked: Gauge,
}

/// Records that one setting no longer kept.
#[derive(Debug, Default)]
pub struct Removed {
    /// Their number.
    pub records: Counter,
    /// Bytes of their segment files, on one replica.
    pub bytes: Counter,
}

impl NodeMetrics {
    /// The records that this setting no longer kept, if it is one of [`RETENTION`].
    #[must_use]
    pub fn removed_by(&self, setting: Setting) -> Option<&Removed> {
        let mut counted = RETENTION.into_iter().zip(&self.removed);
        counted.find(|(rule, _)| *rule == setting).map(|(_, removed)| removed)
    }

    /// The time until the disk is full, if usage continues to grow as during the last day. `None` if it does
    /// not grow, or in the first ten minutes of a node.
    #[must_use]
    pub fn disk_full_in(&self) -> Option<Duration> {
        self.disk_full_in.value().checked_sub(1).map(Duration::from_secs)
    }

    pub(crate) fn set_disk_full_in(&self, time: Option<Duration>) {
        self.disk_full_in.set(time.map_or(0, |time| time.as_secs().saturating_add(1)));
    }

    /// Stores the counts of recovery.
    pub fn set_recovered(&self, counts: RecoveryCounts) {
        *self.recovered.lock().unwrap_or_else(PoisonError::into_inner) = counts;
    }

    /// The counts of recovery, as last stored.
    #[must_use]
    pub fn recovered(&self) -> RecoveryCounts {
        *self.recovered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Current progress of recovery.
    #[must_use]
    pub fn recovery(&self) -> RecoveryProgress {
        let opening = OpenProgress {
            logs_done: self.logs_opened.value(),
            logs: self.logs_to_open.value(),
            segments: self.segments_found.value(),
            bytes_walked: self.bytes_walked.value(),
        };
        RecoveryProgress { groups_done: self.recovered_groups.value(), groups: self.groups.value(), opening }
    }
}

impl Progress for NodeMetrics {
    fn opening(&self, at: OpenProgress) {
        // Several threads report. A late report must not undo a newer one.
        self.logs_opened.raise(at.logs_done);
        self.logs_to_open.raise(at.logs);
        self.segments_found.raise(at.segments);
        self.bytes_walked.raise(at.bytes_walked);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_report_undoes_nothing() {
        let metrics = NodeMetrics::default();
        let reported = |logs_done| OpenProgress { logs_done, logs: 9, segments: logs_done, bytes_walked: 0 };
        metrics.opening(reported(9));
        metrics.opening(reported(8));
        assert_eq!(metrics.recovery().opening, reported(9));
    }

    #[test]
    fn a_histogram_counts_each_bucket_with_all_below() {
        let histogram = Histogram::default();
        for us in [40, 60, 900, 7_000_000] {
            histogram.observe(Duration::from_micros(us));
        }
        let read = histogram.read();
        let at = |bound| read.cumulative.iter().find(|(us, _)| *us == bound).unwrap().1;
        assert_eq!((at(50), at(75), at(1_000), at(5_000_000)), (1, 2, 3, 3));
        assert_eq!((read.count, read.sum_us), (4, 7_001_000));
    }
}
