//! Prometheus scrapes a page of metrics from each node. This module writes that page, in the text format
//! 0.0.4.
//!
//! Each request builds a new registry. The registry gets the declared metrics of broker, consensus and
//! transport, and further values that are read at that moment. An unknown value has no sample.
//!
//! | file | contents |
//! |---|---|
//! | `verdict` | the health of the cluster |
//! | `balance` | splits of raft groups, moves of replicas, and the load of each node |
//! | `names` | channels and consumer groups, with a bounded number of series |
//! | `queues` | work queues, by share group and channel |
//! | `transactions` | open transactions, and counts of ended transactions by cause |
//! | `mirrors` | the lag of each mirror |
//! | `process` | processor time, memory and files |
//! | `samples` | a helper type for metrics whose values are read when Prometheus asks |

mod balance;
mod mirrors;
mod names;
mod process;
mod queues;
mod samples;
mod transactions;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use tidelog_consensus::core::{GroupStatus, Role};
use tidelog_consensus::metrics::{Registry, register};
use tidelog_engine::directory::RecoveryCounts;
use tidelog_messages::protocol::LinkReport;
use tidelog_wire::ids::{NodeId, TimestampMs};
use tidelog_wire::lengths::wide;

use super::Monitoring;
use samples::{Samples, label};

/// Longest wait for a part of the page. Prometheus gets the rest without it.
const PART_WITHIN: Duration = Duration::from_secs(2);

/// Adds gauges with their current values. The comment of a gauge is its help text. A gauge whose value is
/// `None` is left out.
macro_rules! gauges {
    ($page:expr, $( $(#[doc = $help:literal])+ $name:literal $value:expr; )+) => {
        $( gauge($page, $name, concat!($($help),+), $value.into()); )+
    };
}

fn gauge(page: &mut Registry, name: &str, help: &str, value: Option<u64>) {
    if let Some(value) = value {
        register(page, name, help, ConstGauge::new(value));
    }
}

impl Monitoring<'_> {
    /// All metrics of this node, for Prometheus. `log_lines_lost` comes from the program that writes the log.
    pub async fn metrics_page(self, log_lines_lost: u64) -> String {
        let own = self.shared.own();
        let effects = self.context.effects();
        let deadline = effects.after(PART_WITHIN);
        let handle = self.context.attached().ok();
        let (readiness, health, sizes, lags, queues) = tokio::join!(
            Box::pin(self.cluster().readiness()),
            Box::pin(async { effects.by(deadline, own.health()).await?.ok() }),
            Box::pin(async { effects.by(deadline, own.replica_sizes(handle?)).await }),
            Box::pin(async {
                effects.by(deadline, own.own_lags(handle?)).await.filter(|_| !own.context.is_cut_off())
            }),
            Box::pin(async {
                let queues = effects.by(deadline, Box::pin(own.own_queues(handle?, true))).await;
                queues.filter(|_| !own.context.is_cut_off())
            }),
        );

        let process =
            effects.by(effects.after(PART_WITHIN), effects.blocking(async { process::read() })).await;
        let metrics = self.context.metrics();
        let mut page = Registry::default();
        verdict::publish(&mut page, health.as_deref());
        mirrors::publish(&mut page, &own.surveyed_mirrors().filter(|_| health.is_some()).unwrap_or_default());
        process.into_iter().flatten().flatten().for_each(|process| process.publish(&mut page));
        self.context.counts().register(&mut page);

        let help = "Log lines dropped because standard error was not read in time.";
        register(&mut page, "tidelog_log_lines_lost_total", help, ConstCounter::new(log_lines_lost));
        let seconds = |time: TimestampMs| u64::try_from(time.get() / 1000).unwrap_or(0);
        gauges! { &mut page,
            /// 1 if the node is ready: all its replicas count.
            "tidelog_ready" u64::from(readiness.ready);
            /// Expiry of the node's certificate, in seconds since 1970. Missing if it never expires.
            "tidelog_certificate_expiry_timestamp_seconds" self.access().certificate_expires().map(seconds);
            /// Expiry of the certificate for Kafka clients, in seconds since 1970. Missing if it never expires.
            "tidelog_kafka_certificate_expiry_timestamp_seconds" self.access().kafka_certificate_expires().map(seconds);
            /// 1 if the cluster encrypts new records.
            "tidelog_encryption_enabled" handle.map(|handle| u64::from(handle.catalogue().master_key().is_some()));
            /// Size of raft log and segments on disk in bytes.
            "tidelog_disk_used_bytes" metrics.raft_log_bytes.get().saturating_add(metrics.segment_bytes.get());
            /// Groups whose leader this node knows.
            "tidelog_recovery_groups_with_leader" wide(readiness.groups_with_leader);
            /// Committed entries that this node has not applied yet.
            "tidelog_recovery_entries_to_apply" readiness.entries_to_apply;
        }

        if let Some(handle) = handle {
            let names_max = self.shared.usage.names_max();
            let traffic = self.records().traffic();
            let sizes = sizes.as_ref().map(|sizes| sizes.1.as_slice()).unwrap_or_default();
            names::channels(&mut page, names_max, traffic, &handle.catalogue(), sizes, health.as_deref());
            names::consumer_groups(&mut page, names_max, lags.as_deref());

            let queues = queues.as_deref().and_then(Option::as_ref);
            queues::publish(&mut page, names_max, &handle.catalogue(), queues);
            balance::publish(&mut page, handle);
            links(&mut page, &handle.links());
            transactions::publish(&mut page, own, handle);
            raft(&mut page, self.context.node(), &handle.group_status());
            if let Some(transport) = handle.transport() {
                transport.metrics().publish(&mut page);
            }
        }

        recovered(&mut page, metrics.recovered());
        metrics.publish(&mut page);
        text(&page)
    }
}

fn text(page: &Registry) -> String {
    let mut text = String::new();
    let encoded = prometheus_text::encode(&mut text, page);
    debug_assert!(encoded.is_ok(), "writing to a String cannot fail");
    text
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

fn raft(page: &mut Registry, here: NodeId, groups: &[Arc<GroupStatus>]) {
    for (name, help, read) in GROUP_GAUGES {
        let samples = groups.iter().map(|status| (vec![label("group", status.group.get())], read(status)));
        register(page, name, help, Samples::gauges(samples));
    }

    let mut lags = Vec::new();
    for status in groups {
        // While a replica is replaced, the node has two members of the group. The lag of the lost
        // replica only grows.
        let mut peers: Vec<_> = status.peers.iter().filter(|peer| peer.node != here).collect();
        peers.sort_unstable_by_key(|peer| peer.replica);
        let newest: BTreeMap<_, _> = peers.into_iter().map(|peer| (peer.node, peer.matched)).collect();
        for (node, matched) in newest {
            let labels = vec![label("group", status.group.get()), label("node", node.get())];
            lags.push((labels, status.last.get().saturating_sub(matched.get())));
        }
    }

    let help = "Entries that the newest replica on `node` lacks, as reported by its leader.";
    register(page, "tidelog_replication_lag_entries", help, Samples::gauges(lags));
}

fn links(page: &mut Registry, links: &[LinkReport]) {
    let each = |millionths: fn(&LinkReport) -> u64| {
        Samples::millionths(links.iter().map(|link| (vec![label("node", link.node.get())], millionths(link))))
    };
    let help = "Lowest round trip to each `node` in about the last 20 s.";
    register(page, "tidelog_peer_round_trip_seconds", help, each(|link| link.round_trip_us));
    let help = "Share of the packets to each `node` that were lost in about the last 20 s, without the worst quarter of that time.";
    register(page, "tidelog_peer_packet_loss_ratio", help, each(|link| link.loss_ppm));
}

/// What the engine kept, cut and quarantined at this start, and the damage that it found later.
fn recovered(page: &mut Registry, counts: RecoveryCounts) {
    gauges! { page,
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
    }

    let took = ConstGauge::new(Duration::from_micros(counts.took_us).as_secs_f64());
    register(page, "tidelog_recovery_seconds", "Total duration of the recovery of all logs.", took);
}

#[cfg(test)]
mod tests {
    use tidelog_consensus::core::PeerStatus;
    use tidelog_wire::ids::{RaftIndex, ReplicaId};

    use super::*;
    use crate::test_node::{GROUP, status};

    /// Story: while a node was replaced, the lag of its lost replica and that of the new one were one
    /// sample with two values.
    #[test]
    fn the_lag_of_a_node_is_that_of_its_newest_replica() {
        let peer = |replica, matched| PeerStatus {
            replica: ReplicaId(replica),
            node: NodeId(8),
            matched: RaftIndex(matched),
            active: true,
            learner: false,
            caught_up: false,
        };

        let led = GroupStatus { peers: vec![peer(9, 10), peer(8, 3)], ..status(GROUP) };
        let mut page = Registry::default();
        raft(&mut page, NodeId(0), &[Arc::new(led)]);
        let page = text(&page);
        let lags: Vec<_> = page.lines().filter(|line| line.starts_with("tidelog_replication_lag")).collect();
        assert_eq!(lags, ["tidelog_replication_lag_entries{group=\"1\",node=\"8\"} 2"]);
    }
}
