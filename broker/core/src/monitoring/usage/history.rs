//! An operator wants to see the rates and latencies of the last hour, even without Prometheus. So each node
//! keeps samples of them in memory.
//!
//! A node takes a sample whenever its clock passes a multiple of 5 s. So the samples of all nodes cover the
//! same intervals, and can be merged: rates are added, and the slowest node gives the latency. A node that does
//! not answer is missing from the sums. A node loses its samples when it restarts.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_consensus::metrics::Buckets;
use tidelog_messages::protocol::{SAMPLE_SECONDS, Sample, Traffic, typed};
use tidelog_node::metrics::NodeMetrics;
use tidelog_wire::ids::TimestampMs;

use super::cache::{ANSWER_WITHIN, Cache};
use crate::counts::FrontEndCounts;
use crate::effects::Effects;
use crate::monitoring::Monitoring;
use crate::records::traffic::per_second;

const INTERVAL_MS: i64 = SAMPLE_SECONDS.cast_signed() * 1_000;
const HOUR_MS: i64 = 3_600_000;

#[derive(Debug, Default)]
pub(super) struct History {
    /// The counters at the last sample, and the samples.
    own: Mutex<(Reading, VecDeque<Sample>)>,
    of_cluster: Cache<Vec<Sample>>,
}

/// The counters of the node at one time.
#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    at: Duration,
    traffic: Traffic,
    appends: Buckets,
    syncs: Buckets,
}

impl History {
    pub(super) fn new(now: Duration) -> Self {
        let own = Mutex::new((Reading { at: now, ..Reading::default() }, VecDeque::new()));
        Self { own, of_cluster: Cache::default() }
    }

    pub(super) fn samples(&self) -> Vec<Sample> {
        self.own.lock().1.iter().copied().collect()
    }

    /// Ends an interval.
    pub(super) fn sample(&self, effects: &Effects, counts: &FrontEndCounts, metrics: &NodeMetrics) {
        let traffic = Traffic {
            records_in: counts.append_records.get(),
            bytes_in: counts.append_bytes.get(),
            records_out: counts.fetch_records.get(),
            bytes_out: counts.fetch_bytes.get(),
        };

        let appends = counts.append_latency.buckets();
        let syncs = metrics.raft_log_sync_time.buckets();
        let now = Reading { at: effects.now(), traffic, appends, syncs };
        let (last, samples) = &mut *self.own.lock();
        let before = std::mem::replace(last, now);
        let rate = per_second(traffic, before.traffic, now.at.saturating_sub(before.at));
        let appends = appends.since(&before.appends);
        let syncs = syncs.since(&before.syncs);
        let time = TimestampMs(rounded(effects.clock.wall().get()));

        // The clock may have been set back.
        samples.retain(|sample| (1..HOUR_MS).contains(&time.get().saturating_sub(sample.time.get())));
        samples.push_back(Sample {
            time,
            records_in_per_second: rate.records_in,
            bytes_in_per_second: rate.bytes_in,
            records_out_per_second: rate.records_out,
            bytes_out_per_second: rate.bytes_out,
            append_us_p50: appends.percentile_us(50),
            append_us_p99: appends.percentile_us(99),
            fsync_us_p50: syncs.percentile_us(50),
            fsync_us_p99: syncs.percentile_us(99),
        });
    }
}

impl Monitoring<'_> {
    /// The last hour of all nodes that answer.
    pub(super) async fn history(self) -> Arc<Vec<Sample>> {
        let collect = async {
            let asked = self.context.effects().clock.wall();
            let answers = self.forwarder().ask_all(typed::node_history(), ANSWER_WITHIN).await;
            let parts: Vec<_> = answers.into_iter().map(|(_, part)| part).collect();
            (merge(asked, &parts), parts.iter().map(|(samples, _)| samples.len()).sum())
        };
        self.shared.usage.history.of_cluster.get(self.context.effects(), |_| true, collect).await
    }
}

/// The time until the clock passes the next multiple of the interval. A timer that fires a little early does not
/// cause a second sample.
pub(super) fn until_next_sample(now: TimestampMs) -> Duration {
    let next = rounded(now.get()).saturating_add(INTERVAL_MS);
    Duration::from_millis(next.abs_diff(now.get()))
}

/// The nearest multiple of the interval.
const fn rounded(ms: i64) -> i64 {
    ms.saturating_add(INTERVAL_MS / 2).div_euclid(INTERVAL_MS).saturating_mul(INTERVAL_MS)
}

/// Merges the samples of nodes, each with the time of its clock when this node's showed `now`.
fn merge(now: TimestampMs, parts: &[(Vec<Sample>, TimestampMs)]) -> Vec<Sample> {
    let mut merged = BTreeMap::<TimestampMs, Sample>::new();
    let mut complete_to = TimestampMs(i64::MAX);
    for (samples, clock) in parts {
        let skew = rounded(now.get().saturating_sub(clock.get()));
        let here = |sample: &Sample| TimestampMs(sample.time.get().saturating_add(skew));
        // A node that takes its newest sample a moment later would look like a drop of the rates.
        complete_to = samples.last().map_or(complete_to, |newest| here(newest).min(complete_to));
        for sample in samples {
            let sum = merged.entry(here(sample)).or_default();
            *sum = Sample {
                time: here(sample),
                records_in_per_second: sum.records_in_per_second.saturating_add(sample.records_in_per_second),
                bytes_in_per_second: sum.bytes_in_per_second.saturating_add(sample.bytes_in_per_second),
                records_out_per_second: sum
                    .records_out_per_second
                    .saturating_add(sample.records_out_per_second),
                bytes_out_per_second: sum.bytes_out_per_second.saturating_add(sample.bytes_out_per_second),
                append_us_p50: sum.append_us_p50.max(sample.append_us_p50),
                append_us_p99: sum.append_us_p99.max(sample.append_us_p99),
                fsync_us_p50: sum.fsync_us_p50.max(sample.fsync_us_p50),
                fsync_us_p99: sum.fsync_us_p99.max(sample.fsync_us_p99),
            };
        }
    }
    merged.into_values().take_while(|sample| sample.time <= complete_to).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(second: i64, records_in_per_second: u64, append_us_p99: Option<u64>) -> Sample {
        Sample {
            time: TimestampMs(second * 1_000),
            records_in_per_second,
            append_us_p99,
            ..Sample::default()
        }
    }

    #[test]
    fn nodes_are_merged_by_interval_although_a_clock_is_wrong_or_a_sample_is_late() {
        let right =
            (vec![sample(5, 1, None), sample(10, 2, Some(300)), sample(15, 4, None)], TimestampMs(15_010));
        let ahead = (vec![sample(70, 10, Some(200))], TimestampMs(74_990));
        let restarted = (Vec::new(), TimestampMs(15_000));
        let merged = merge(TimestampMs(15_000), &[right, ahead, restarted]);
        assert_eq!(merged, [sample(5, 1, None), sample(10, 12, Some(300))]);
    }

    #[test]
    fn a_timer_that_fires_early_or_late_waits_for_the_next_interval() {
        let waits = [9_999, 10_000, 10_300].map(|now| until_next_sample(TimestampMs(now)).as_millis());
        assert_eq!(waits, [5_001, 5_000, 4_700]);
    }
}
