//! Declares the metrics with which operators watch the layers below the broker: raft, the disk, maintenance
//! and recovery.
//!
//! Not here: the metrics of the transport and the way to declare metrics
//! ([`mod@tidelog_consensus::metrics`]), values that are read when the page is requested, such as raft's, and
//! the metrics page itself (the broker).

use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_consensus::metrics;
use tidelog_consensus::metrics::{Counter, Counters, Gauge, Histogram, OptionalGauge, Registry, Seconds};
use tidelog_engine::directory::{OpenProgress, Progress, RecoveryCounts};
use tidelog_state::channels::settings::{RETENTION, Setting};

metrics! {
    /// The metrics of consensus and of the engine.
    pub struct NodeMetrics {
        /// Time from a proposal to its outcome.
        append_time: Histogram = "tidelog_proposal_seconds",
        /// Duration of raft log syncs.
        raft_log_sync_time: Histogram = "tidelog_fsync_seconds",
        /// Duration of checkpoints, including the syncs of their segments.
        checkpoint_time: Histogram = "tidelog_checkpoint_seconds",
        /// Proposals without an outcome.
        proposals_failed: Counter = "tidelog_proposals_failed_total",
        /// Writes to the raft log. One write may have entries of many groups.
        raft_log_writes: Counter = "tidelog_raft_log_writes_total",
        /// Bytes of batches that were written only into a segment, and not into the raft log.
        written_once_bytes: Counter = "tidelog_written_once_bytes_total",
        /// Bytes of frames that waited in a write buffer, so that they shared a write call with others.
        buffered_bytes: Counter = "tidelog_buffered_bytes_total",
        /// Bytes of batches that readers got from the tail cache, without a read of a file.
        tail_cache_served_bytes: Counter = "tidelog_tail_cache_served_bytes_total",
        /// Damaged raft entries that this node replaced by copies from other nodes.
        repaired_entries: Counter = "tidelog_raft_entries_repaired_total",
        /// Repairs of records or raft entries that the disk of this node refused to read.
        unreadable_repairs: Counter = "tidelog_unreadable_repairs_total",
        /// Uncommitted raft entries that this node discarded, because the first of them was damaged.
        discarded_entries: Counter = "tidelog_raft_entries_discarded_total",
        /// Bytes written to the disk, by `kind`: `raft_log`, its `rewrites`, appends to `segments`, and `checkpoints`.
        written_bytes: Counters = "tidelog_disk_written_bytes_total",
        /// Rejected messages from other nodes.
        messages_refused: Counter = "tidelog_peer_messages_refused_total",
        /// Messages and proposals dropped because the node's queue was full.
        inputs_dropped: Counter = "tidelog_inputs_dropped_total",
        /// Raft ticks that the node has processed. If the value stands still, the node hangs.
        ticks: Counter = "tidelog_raft_ticks_total",
        /// Minimum election timeout now, with the wait for slow disks. Above the configured one, this node or a peer is slow.
        election_timeout: Seconds = "tidelog_election_timeout_seconds",
        /// Time since this node last confirmed its catalogue, in seconds. From 10 on it is cut off.
        catalogue_age_s: Gauge = "tidelog_catalogue_age_seconds",
        /// Snapshots exported for followers.
        snapshots_offered: Counter = "tidelog_snapshots_offered_total",
        /// Snapshots that this node installed.
        snapshots_installed: Counter = "tidelog_snapshots_installed_total",
        /// Snapshot bytes received over the network.
        snapshot_bytes_fetched: Counter = "tidelog_snapshot_fetched_bytes_total",
        /// Snapshot bytes that this node had already.
        snapshot_bytes_reused: Counter = "tidelog_snapshot_reused_bytes_total",

        /// Old records that this node removed as a leader, by `setting`.
        removed_records: Counters = "tidelog_retention_removed_records_total",
        /// Bytes of their segments on one replica, by `setting`.
        removed_bytes: Counters = "tidelog_retention_removed_bytes_total",
        /// Channels that this node deleted as a leader, because nobody had used them.
        unused_channels_deleted: Counter = "tidelog_unused_channels_deleted_total",
        /// Bytes of segments that this node copied into the archive.
        archived_bytes: Counter = "tidelog_archive_bytes_total",
        /// Downloads from the archive for the reads and lookups of clients.
        archive_downloads: Counter = "tidelog_archive_downloads_total",
        /// Bytes of those downloads.
        archive_downloaded_bytes: Counter = "tidelog_archive_downloaded_bytes_total",
        /// Attempts to archive that failed. They are repeated.
        archive_failures: Counter = "tidelog_archive_failures_total",
        /// Records that this node removed before they were archived, because disks were full.
        archive_skipped_records: Counter = "tidelog_archive_skipped_records_total",
        /// Age of the oldest record that is not archived, of the logs that this node leads, in seconds. Missing while it is unknown.
        archive_lag_s: OptionalGauge = "tidelog_archive_lag_seconds",
        /// Restore drills that succeeded.
        drills: Counter = "tidelog_archive_drills_total",
        /// Restore drills that failed: the archive could not restore a segment.
        drills_failed: Counter = "tidelog_archive_drills_failed_total",
        /// Time to restore the logs that this node leads at the speed of the last drill, in seconds.
        restore_s: Gauge = "tidelog_archive_restore_seconds",
        /// Bytes that compaction has read.
        compaction_bytes: Counter = "tidelog_compaction_read_bytes_total",
        /// Runs over a log that compaction has completed.
        compactions: Counter = "tidelog_compactions_total",
        /// Bytes that scrubs have read from the disk and verified.
        scrubbed_bytes: Counter = "tidelog_scrub_verified_bytes_total",
        /// Damaged ranges and files that scrubs have found.
        scrub_damage: Counter = "tidelog_scrub_damage_total",
        /// Time since the last verification of the data that was not verified for the longest time. 0 if `scrub.days` is 0.
        unverified_seconds: Gauge = "tidelog_scrub_oldest_seconds",

        /// Checkpoints in progress.
        checkpoints_running: Gauge = "tidelog_checkpoints_running",
        /// Open segment files.
        open_files: Gauge = "tidelog_open_files",
        /// Size of the raft log on disk in bytes, including files kept for reuse.
        raft_log_bytes: Gauge = "tidelog_raft_log_bytes",
        /// Size of all segments on disk in bytes.
        segment_bytes: Gauge = "tidelog_segment_bytes",
        /// Free bytes on the file system of the data directory.
        free_bytes: Gauge = "tidelog_disk_free_bytes",
        /// Free bytes on the file system of the raft log. Without `raft.dir`, that of the data directory.
        raft_log_free_bytes: Gauge = "tidelog_raft_log_free_bytes",
        /// Seconds until the disk is full, if its steady growth continues. 0 if it does not grow.
        disk_full_s: Gauge = "tidelog_disk_full_seconds",

        /// Groups to recover at this start.
        groups: Gauge = "tidelog_recovery_groups",
        /// Groups that are recovered.
        recovered_groups: Gauge = "tidelog_recovery_groups_done",
        /// Logs to open in the groups whose recovery has begun.
        logs_to_open: Gauge = "tidelog_recovery_logs",
        /// Logs that are opened, or failed to open.
        logs_opened: Gauge = "tidelog_recovery_logs_done",
        /// Segments of the opened logs.
        segments_found: Gauge = "tidelog_recovery_segments",
        /// Bytes of log tails that recovery has verified.
        bytes_walked: Gauge = "tidelog_recovery_walked_bytes",
    }
    private {
        /// What the engine kept, truncated and quarantined at this start, and what it found later.
        recovered: Mutex<RecoveryCounts>,
    }
}

/// Records that one setting no longer kept.
#[derive(Debug)]
pub struct RemovalCounters {
    /// Their number.
    pub records: Counter,
    /// Bytes of their segment files, on one replica.
    pub bytes: Counter,
}

impl NodeMetrics {
    /// Adds all metrics to a page.
    pub fn publish(&self, page: &mut Registry) {
        // Prometheus sees the first increase of a counter only if it has seen the zero.
        for setting in RETENTION {
            drop(self.removed_by(setting));
        }
        self.register(page);
    }

    /// The records that this setting no longer kept, if it is one of [`RETENTION`].
    #[must_use]
    pub fn removed_by(&self, setting: Setting) -> Option<RemovalCounters> {
        let of = |counters: &Counters| counters.get_or_create_owned(&[("setting", setting.name())]);
        RETENTION
            .contains(&setting)
            .then(|| RemovalCounters { records: of(&self.removed_records), bytes: of(&self.removed_bytes) })
    }

    /// The time until the disk is full, if its steady growth continues. `None` if it does
    /// not grow, or in the first 20 minutes of a node.
    #[must_use]
    pub fn disk_full_in(&self) -> Option<Duration> {
        Some(Duration::from_secs(self.disk_full_s.get())).filter(|time| !time.is_zero())
    }

    pub(crate) fn set_disk_full_in(&self, time: Option<Duration>) {
        self.disk_full_s.set(time.map_or(0, |time| time.as_secs().max(1)));
    }

    /// Stores the counts of recovery.
    pub fn set_recovered(&self, counts: RecoveryCounts) {
        *self.recovered.lock() = counts;
    }

    /// The counts of recovery, as last stored.
    #[must_use]
    pub fn recovered(&self) -> RecoveryCounts {
        *self.recovered.lock()
    }
}

impl Progress for NodeMetrics {
    fn opening(&self, at: OpenProgress) {
        // Several threads report. A late report must not undo a newer one.
        self.logs_opened.inner().fetch_max(at.logs_done, Ordering::Relaxed);
        self.logs_to_open.inner().fetch_max(at.logs, Ordering::Relaxed);
        self.segments_found.inner().fetch_max(at.segments, Ordering::Relaxed);
        self.bytes_walked.inner().fetch_max(at.bytes_walked, Ordering::Relaxed);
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
        let shown =
            [&metrics.logs_opened, &metrics.logs_to_open, &metrics.segments_found, &metrics.bytes_walked];
        assert_eq!(shown.map(Gauge::get), [9, 9, 9, 0]);
    }

    #[test]
    fn a_page_has_the_declared_names_and_texts_and_counters_that_are_still_zero() {
        let metrics = NodeMetrics::default();
        let mut page = Registry::default();
        let mut text = String::new();
        metrics.drills.inc();
        for us in [40, 60, 900, 7_000_000] {
            metrics.append_time.observe(Duration::from_micros(us));
        }

        metrics.publish(&mut page);
        prometheus_client::encoding::prometheus_text::encode(&mut text, &page).unwrap();
        for line in [
            "# HELP tidelog_archive_drills_total Restore drills that succeeded.",
            "# TYPE tidelog_archive_drills_total counter",
            "tidelog_archive_drills_total 1",
            "tidelog_retention_removed_bytes_total{setting=\"retention.ms\"} 0",
            "tidelog_proposal_seconds_bucket{le=\"5e-05\"} 1",
            "tidelog_proposal_seconds_bucket{le=\"0.001\"} 3",
            "tidelog_proposal_seconds_bucket{le=\"+Inf\"} 4",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in:\n{text}");
        }
    }
}
