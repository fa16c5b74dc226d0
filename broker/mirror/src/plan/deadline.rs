//! The *plan* is the report that an operator gets before creating a mirror of a source cluster. This part
//! estimates whether the first copy of a compacted topic ends in time, and warns if not.
//!
//! A source removes tombstones and transaction markers after `delete.retention.ms`. A slow copy could get a
//! record, and then miss the tombstone that deletes it. So a first copy has only half of that time. If it meets
//! compacted offsets after that, it is marked as possibly wrong, or stops if a transaction's marker may be
//! missing.
//!
//! The estimate assumes that all new partitions begin together, and take equal parts of the rate until they
//! are complete.

use tidelog_messages::protocol::PlanOutcome;
use tidelog_state::channels::settings::{COMPACT, Setting, Settings};
use tidelog_wire::lengths::wide;

use super::Planner;
use crate::sync::problem::Problem;
use crate::sync::visibility::Sizes;

/// The plan measures no network. It relies on so many bytes per second, unless `--rate` is lower.
const ASSUMED_RATE: u64 = 10 << 20;

/// The partitions that share the rate.
pub(super) struct FirstCopy<'a> {
    sizes: &'a Sizes,
    /// The size of each one in ascending order, and the sum of all sizes before it.
    ascending: Vec<(u64, u64)>,
}

impl<'a> FirstCopy<'a> {
    pub(super) fn of(planner: &Planner<'_>, sizes: &'a Sizes) -> Self {
        let new = planner.plan.topics.iter().filter(|topic| planner.catalogue.channel(&topic.name).is_none());
        let mut all: Vec<u64> = new
            .filter_map(|topic| sizes.get(&topic.name))
            .flat_map(|sizes| sizes.values().copied())
            .collect();
        all.sort_unstable();

        let mut sum = 0_u64;
        let with_sum = |bytes: u64| {
            let before = sum;
            sum = sum.saturating_add(bytes);
            (bytes, before)
        };
        Self { sizes, ascending: all.into_iter().map(with_sum).collect() }
    }

    /// The bytes that the mirror fetches from all topics, until `topic` is complete.
    fn bytes_until(&self, topic: &str) -> Option<u64> {
        let largest = self.sizes.get(topic)?.values().copied().max()?;
        let place = self.ascending.partition_point(|(bytes, _)| *bytes < largest);
        let (_, smaller) = self.ascending.get(place)?;
        Some(largest.saturating_mul(wide(self.ascending.len() - place)).saturating_add(*smaller))
    }
}

impl Planner<'_> {
    pub(super) fn check_deadline(&mut self, first_copy: &FirstCopy<'_>, topic: &str, settings: &Settings) {
        let is_compacted = settings.number(Setting::CleanupPolicy) & COMPACT != 0;
        if !is_compacted || self.catalogue.channel(topic).is_some() {
            return;
        }

        let Some(bytes) = first_copy.bytes_until(topic) else {
            let problem = Problem::Unknown {
                what: "the sizes of compacted topics",
                consequence: "check that their first copy takes less than half of `delete.retention.ms`",
            };
            return self.verdicts.topic(topic).warn(PlanOutcome::Unknown, "its size is unknown", problem);
        };

        let rate = self.spec.rate.unwrap_or(u64::MAX).clamp(1, ASSUMED_RATE);
        let copy_ms = bytes.saturating_mul(1000) / rate;
        let deadline_ms = settings.number(Setting::DeleteRetentionMs).unsigned_abs() / 2;
        if copy_ms > deadline_ms {
            // Only a topic with transactions halts, and the plan reads no records.
            let problem = Problem::SlowCopy { topic: topic.to_owned(), copy_ms, rate, deadline_ms };
            self.verdicts.topic(topic).warn(PlanOutcome::Unknown, "its first copy may halt", problem);
        }
    }
}
