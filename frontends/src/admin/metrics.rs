//! The metrics page for Prometheus: metrics of the front-ends, of consensus and of the engine.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_broker::FrontEndCounts;
use tidelog_consensus::core::{GroupStatus, Role};
use tidelog_consensus::entry::settings::RETENTION;
use tidelog_consensus::metrics::{NodeMetrics, RecoveryProgress};
use tidelog_consensus::transport::TransportMetrics;
use tidelog_engine::directory::RecoveryCounts;
use tidelog_wire::ids::NodeId;

use crate::log_lines::LOG_LINES;
use crate::measure::{Family, Page};
use tidelog_broker::Broker;

/// Adds families with one sample each. The comment of a family is its help text.
macro_rules! singles {
    ($page:ident, $kind:ident, $( $(#[doc = $help:literal])+ $name:literal $value:expr; )+) => {
        $( $page.single($name, Family::$kind, concat!($($help),+).trim_start(), $value); )+
    };
}

pub(super) async fn page(broker: &Broker) -> String {
    let mut page = Page::default();
    front_ends(&mut page, broker.counts());
    let readiness = broker.readiness().await;
    singles! { page, Gauge,
        /// 1 if the node is ready: all its replicas count.
        "tidelog_ready" u64::from(readiness.ready);
    }
    for (name, help, expires) in [
        (
            "tidelog_certificate_expiry_timestamp_seconds",
            "Expiry of the node's certificate, in seconds since 1970. Missing if it never expires.",
            broker.certificate_expires(),
        ),
        (
            "tidelog_kafka_certificate_expiry_timestamp_seconds",
            "Expiry of the certificate for Kafka clients, in seconds since 1970. Missing if it never expires.",
            broker.kafka_certificate_expires(),
        ),
    ] {
        if let Some(end) = expires {
            page.single(name, Family::Gauge, help, u64::try_from(end.get() / 1000).unwrap_or(0));
        }
    }
    let groups = broker.groups();
    if !groups.is_empty() {
        raft(&mut page, broker.node(), &groups);
    }
    if let Some(transport) = broker.transport() {
        peers(&mut page, &transport);
    }
    recovery(&mut page, broker.metrics().recovery(), &groups, readiness.groups_with_leader);
    recovered(&mut page, broker.metrics().recovered());
    below(&mut page, broker.metrics());
    page.finish()
}

fn front_ends(page: &mut Page, counts: &FrontEndCounts) {
    for (name, help, value) in counts.counters() {
        page.single(name, Family::Counter, help, value);
    }
    singles! { page, Counter,
        /// Log lines dropped because standard error was not read in time.
        "tidelog_log_lines_lost_total" LOG_LINES.lost();
    }
    page.histogram(
        "tidelog_append_seconds",
        "Time from receiving a batch to its acknowledgement.",
        &counts.append_latency.read(),
    );
}

/// A gauge with one sample per group: name, help and value.
type GroupGauge = (&'static str, &'static str, fn(&GroupStatus) -> u64);

const GROUP_GAUGES: [GroupGauge; 7] = [
    ("tidelog_raft_term", "Term of the group.", |status| status.term.get()),
    ("tidelog_raft_committed_index", "Last entry that this node knows to be committed.", |status| {
        status.committed.get()
    }),
    ("tidelog_raft_applied_index", "Last entry that this node has applied.", |status| status.applied.get()),
    ("tidelog_raft_last_index", "Last entry in the raft log of this node.", |status| status.last.get()),
    ("tidelog_raft_leader", "1 if this node leads the group.", |status| {
        u64::from(status.role == Role::Leader)
    }),
    ("tidelog_raft_has_leader", "1 if this node knows the leader of the group.", |status| {
        u64::from(status.leader.is_some())
    }),
    ("tidelog_raft_halted", "1 if the replica of this node is halted.", |status| {
        u64::from(status.halted.is_some())
    }),
];

pub(super) fn raft(page: &mut Page, here: NodeId, groups: &[Arc<GroupStatus>]) {
    for (name, help, read) in GROUP_GAUGES {
        page.family(name, Family::Gauge, help);
        for status in groups {
            page.sample(name, &[("group", &status.group.to_string())], read(status));
        }
    }
    let name = "tidelog_replication_lag_entries";
    page.family(
        name,
        Family::Gauge,
        "Entries that the newest replica on `node` lacks, as reported by its leader.",
    );
    for status in groups {
        // While a replica is replaced, the node has two members of the group. The lag of the lost
        // replica only grows.
        let mut peers: Vec<_> = status.peers.iter().filter(|peer| peer.node != here).collect();
        peers.sort_unstable_by_key(|peer| peer.replica);
        let newest: BTreeMap<_, _> = peers.into_iter().map(|peer| (peer.node, peer.matched)).collect();
        for (node, matched) in newest {
            let labels = [("group", status.group.to_string()), ("node", node.to_string())];
            let labels = labels.each_ref().map(|(label, value)| (*label, value.as_str()));
            page.sample(name, &labels, status.last.get().saturating_sub(matched.get()));
        }
    }
}

/// The traffic with other nodes.
fn peers(page: &mut Page, metrics: &TransportMetrics) {
    singles! { page, Gauge,
        /// Other nodes that this node is connected to.
        "tidelog_peers_connected" metrics.connected.value();
    }
    singles! { page, Counter,
        /// Failed connection attempts from and to other nodes, for example because of an expired certificate.
        "tidelog_peer_handshakes_failed_total" metrics.handshakes_failed.value();
        /// Connections closed because another node violated the protocol.
        "tidelog_peer_violations_total" metrics.violations.value();
        /// Connections to other nodes that a newer connection replaced.
        "tidelog_peer_connections_replaced_total" metrics.replaced.value();
        /// Messages sent to other nodes.
        "tidelog_peer_frames_sent_total" metrics.frames_sent.value();
        /// Bytes of messages sent to other nodes.
        "tidelog_peer_sent_bytes_total" metrics.bytes_sent.value();
        /// Messages received from other nodes.
        "tidelog_peer_frames_received_total" metrics.frames_received.value();
        /// Bytes of messages received from other nodes.
        "tidelog_peer_received_bytes_total" metrics.bytes_received.value();
        /// Bytes of files sent to other nodes.
        "tidelog_peer_bulk_sent_bytes_total" metrics.bulk_bytes_sent.value();
        /// Bytes of files received from other nodes.
        "tidelog_peer_bulk_received_bytes_total" metrics.bulk_bytes_received.value();
    }
    let name = "tidelog_peer_frames_dropped_total";
    page.family(name, Family::Counter, "Dropped messages to and from other nodes, by `reason`.");
    for (reason, counter) in [
        ("queue_full", &metrics.dropped_full),
        ("not_connected", &metrics.dropped_down),
        ("guest", &metrics.dropped_guest),
    ] {
        page.sample(name, &[("reason", reason)], counter.value());
    }
}

fn recovery(page: &mut Page, progress: RecoveryProgress, groups: &[Arc<GroupStatus>], with_leader: usize) {
    let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
    let lag = groups.iter().map(|status| status.committed.get().saturating_sub(status.applied.get())).sum();
    singles! { page, Gauge,
        /// Groups to recover at this start.
        "tidelog_recovery_groups" progress.groups;
        /// Groups that are recovered.
        "tidelog_recovery_groups_done" progress.groups_done;
        /// Logs to open in the groups whose recovery has begun.
        "tidelog_recovery_logs" progress.opening.logs;
        /// Logs that are opened, or failed to open.
        "tidelog_recovery_logs_done" progress.opening.logs_done;
        /// Segments of the opened logs.
        "tidelog_recovery_segments" progress.opening.segments;
        /// Bytes of log tails that recovery has verified.
        "tidelog_recovery_walked_bytes" progress.opening.bytes_walked;
        /// Groups whose leader this node knows.
        "tidelog_recovery_groups_with_leader" count(with_leader);
        /// Committed entries that this node has not applied yet.
        "tidelog_recovery_entries_to_apply" lag;
    }
}

/// What the engine kept, cut and quarantined at this start, and the damage that it found later.
fn recovered(page: &mut Page, counts: RecoveryCounts) {
    singles! { page, Gauge,
        /// Logs with findings.
        "tidelog_recovery_logs_unclean" counts.logs_unclean;
        /// Logs that are read-only because their end cannot be read.
        "tidelog_recovery_logs_read_only" counts.logs_read_only;
        /// Findings of recovery; the recovery report lists them.
        "tidelog_recovery_findings" counts.findings;
        /// Verified frames after the checkpoint that were kept.
        "tidelog_recovery_kept_frames" counts.kept_frames;
        /// Kept frames that match the entries applied again.
        "tidelog_recovery_replayed_frames" counts.replayed_frames;
        /// Kept frames that do not match.
        "tidelog_recovery_differing_frames" counts.differing_frames;
        /// Bytes cut from segments.
        "tidelog_recovery_cut_bytes" counts.cut_bytes;
        /// Bytes moved to quarantine.
        "tidelog_recovery_quarantined_bytes" counts.quarantined_bytes;
        /// Segments whose index and footer were written again.
        "tidelog_recovery_sealed_again" counts.sealed_again;
        /// Damaged offsets.
        "tidelog_recovery_damaged_offsets" counts.damaged_offsets;
        /// Offsets that cannot be read because of disk errors.
        "tidelog_recovery_unread_offsets" counts.unread_offsets;
        /// Total duration of the recovery of all logs, in microseconds.
        "tidelog_recovery_microseconds" counts.took_us;
    }
}

/// Old records that the settings of their channel no longer kept.
fn removed(page: &mut Page, metrics: &NodeMetrics) {
    let (records, bytes) =
        ("tidelog_retention_removed_records_total", "tidelog_retention_removed_bytes_total");
    let counters: Vec<_> =
        RETENTION.into_iter().filter_map(|rule| Some((rule.name(), metrics.removed_by(rule)?))).collect();
    page.family(records, Family::Counter, "Old records that this node removed as a leader, by `setting`.");
    for (setting, removed) in &counters {
        page.sample(records, &[("setting", setting)], removed.records.value());
    }
    page.family(bytes, Family::Counter, "Bytes of their segments on one replica, by `setting`.");
    for (setting, removed) in &counters {
        page.sample(bytes, &[("setting", setting)], removed.bytes.value());
    }
}

/// The copy of logs in an object store.
fn archive(page: &mut Page, metrics: &NodeMetrics) {
    singles! { page, Counter,
        /// Channels that this node deleted as a leader, because nobody had used them.
        "tidelog_unused_channels_deleted_total" metrics.unused_channels_deleted.value();
        /// Bytes of segments that this node copied into the archive.
        "tidelog_archive_bytes_total" metrics.archived_bytes.value();
        /// Attempts to archive that failed. They are repeated.
        "tidelog_archive_failures_total" metrics.archive_failures.value();
        /// Records that this node removed before they were archived, because disks were full.
        "tidelog_archive_skipped_records_total" metrics.archive_skipped_records.value();
        /// Restore drills that succeeded.
        "tidelog_archive_drills_total" metrics.drills.value();
        /// Restore drills that failed: the archive could not restore a segment.
        "tidelog_archive_drills_failed_total" metrics.drills_failed.value();
    }
    singles! { page, Gauge,
        /// Time since this node last confirmed its catalogue, in seconds. From 10 on it is cut off.
        "tidelog_catalogue_age_seconds" metrics.catalogue_age_s.value();
        /// Age of the oldest record that is not archived, of the logs that this node leads, in seconds.
        "tidelog_archive_lag_seconds" metrics.archive_lag_s.value();
        /// Time to restore the logs that this node leads at the speed of the last drill, in seconds.
        "tidelog_archive_restore_seconds" metrics.restore_s.value();
    }
}

/// Compaction, and the regular verification of all data.
fn scrubs(page: &mut Page, metrics: &NodeMetrics) {
    singles! { page, Counter,
        /// Bytes that compaction has read.
        "tidelog_compaction_read_bytes_total" metrics.compaction_bytes.value();
        /// Runs over a log that compaction has completed.
        "tidelog_compactions_total" metrics.compactions.value();
        /// Bytes that scrubs have read from the disk and verified.
        "tidelog_scrub_verified_bytes_total" metrics.scrubbed_bytes.value();
        /// Damaged ranges and files that scrubs have found.
        "tidelog_scrub_damage_total" metrics.scrub_damage.value();
    }
    singles! { page, Gauge,
        /// Time since the last verification of the data that was not verified for the longest time. 0 if `scrub.days` is 0.
        "tidelog_scrub_oldest_seconds" metrics.unverified_seconds.value();
    }
}

/// Files and their size on disk.
fn on_disk(page: &mut Page, metrics: &NodeMetrics) {
    singles! { page, Gauge,
        /// Checkpoints in progress.
        "tidelog_checkpoints_running" metrics.checkpoints_running.value();
        /// Open segment files.
        "tidelog_open_files" metrics.open_files.value();
        /// Size of the raft log on disk in bytes, including files kept for reuse.
        "tidelog_raft_log_bytes" metrics.raft_log_bytes.value();
        /// Size of all segments on disk in bytes.
        "tidelog_segment_bytes" metrics.segment_bytes.value();
        /// Size of raft log and segments on disk in bytes.
        "tidelog_disk_used_bytes" metrics.raft_log_bytes.value().saturating_add(metrics.segment_bytes.value());
        /// Free bytes on the file system of the data directory.
        "tidelog_disk_free_bytes" metrics.free_bytes.value();
        /// Seconds until the disk is full, if usage grows as during the last day. 0 if it does not grow.
        "tidelog_disk_full_seconds" metrics.disk_full_in().map_or(0, |time| time.as_secs().max(1));
    }
}

/// The metrics of consensus and engine.
fn below(page: &mut Page, metrics: &NodeMetrics) {
    singles! { page, Counter,
        /// Proposals without an outcome.
        "tidelog_proposals_failed_total" metrics.proposals_failed.value();
        /// Writes to the raft log. One write may have entries of many groups.
        "tidelog_raft_log_writes_total" metrics.raft_log_writes.value();
        /// Rejected messages from other nodes.
        "tidelog_peer_messages_refused_total" metrics.messages_refused.value();
        /// Messages and proposals dropped because the node's queue was full.
        "tidelog_inputs_dropped_total" metrics.inputs_dropped.value();
        /// Snapshots exported for followers.
        "tidelog_snapshots_offered_total" metrics.snapshots_offered.value();
        /// Snapshots that this node installed.
        "tidelog_snapshots_installed_total" metrics.snapshots_installed.value();
        /// Snapshot bytes received over the network.
        "tidelog_snapshot_fetched_bytes_total" metrics.snapshot_bytes_fetched.value();
        /// Snapshot bytes that this node had already.
        "tidelog_snapshot_reused_bytes_total" metrics.snapshot_bytes_reused.value();
    }
    removed(page, metrics);
    archive(page, metrics);
    scrubs(page, metrics);
    on_disk(page, metrics);
    page.histogram(
        "tidelog_fsync_seconds",
        "Duration of raft log syncs.",
        &metrics.raft_log_sync_time.read(),
    );
    page.histogram(
        "tidelog_proposal_seconds",
        "Time from a proposal to its outcome.",
        &metrics.append_time.read(),
    );
    page.histogram(
        "tidelog_checkpoint_seconds",
        "Duration of checkpoints, including the syncs of their segments.",
        &metrics.checkpoint_time.read(),
    );
}
