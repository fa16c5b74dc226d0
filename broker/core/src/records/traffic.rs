//! Operators want to know how much each channel is written and read. So each node counts, for each channel,
//! the records and bytes that it has acknowledged and served.
//!
//! The key of a counter is the channel's generation, a number that is never reused. So a channel that is
//! created again under the same name starts at 0. Counting costs one lookup under a lock. A rate is the
//! difference to a copy of the counter from an earlier sample.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_messages::protocol::Traffic;
use tidelog_wire::ids::Generation;

/// Copies that are kept. The oldest is 10 to 15 s old.
const COPIES_MAX: usize = 3;

type Totals = BTreeMap<Generation, Traffic>;

#[derive(Debug)]
pub(crate) struct Meters {
    /// Only channels that have had traffic.
    totals: Mutex<Totals>,
    /// The totals at earlier times, the oldest first.
    copies: Mutex<VecDeque<(Duration, Totals)>>,
    /// The traffic of the channels without metric series of their own, and the totals of these channels when
    /// that sum was last raised.
    folded: Mutex<(Traffic, Totals)>,
}

impl Meters {
    pub(super) fn new(now: Duration) -> Self {
        let copies = Mutex::new([(now, Totals::new())].into());
        Self { totals: Mutex::default(), copies, folded: Mutex::default() }
    }

    pub(crate) fn count(&self, generation: Generation, more: Traffic) {
        let mut totals = self.totals.lock();
        let total = totals.entry(generation).or_default();
        *total = total.combined(more, u64::saturating_add);
    }

    /// Keeps a copy for the rates, and forgets the channels that are gone.
    pub(crate) fn sample(&self, now: Duration, exists: impl Fn(Generation) -> bool) {
        // Appends wait for this lock, so the lookups happen without it.
        let totals = self.totals.lock().clone();
        for gone in totals.keys().filter(|generation| !exists(**generation)) {
            self.totals.lock().remove(gone);
        }

        let mut copies = self.copies.lock();
        copies.push_back((now, totals));
        if copies.len() > COPIES_MAX {
            copies.pop_front();
        }
    }

    /// The traffic per second since the oldest copy, of the channels that have had any.
    pub(crate) fn rates(&self, now: Duration) -> Vec<(Generation, Traffic)> {
        let copies = self.copies.lock();
        let Some((since, earlier)) = copies.front() else { return Vec::new() };
        let totals = self.totals.lock().clone();
        let rates = totals.into_iter().map(|(generation, total)| {
            let earlier = earlier.get(&generation).copied().unwrap_or_default();
            (generation, per_second(total, earlier, now.saturating_sub(*since)))
        });
        rates.filter(|(_, rate)| *rate != Traffic::default()).collect()
    }

    /// The totals of each of `named`, and the sum for `folded`. That sum never falls, also if a channel leaves
    /// it. Prometheus would take that for a restart, and count the whole sum again.
    pub(crate) fn totals(&self, named: &[Generation], folded: &[Generation]) -> (Vec<Traffic>, Traffic) {
        let (sum, counted) = &mut *self.folded.lock();
        let totals = self.totals.lock().clone();
        let folded = folded.iter().filter_map(|generation| Some((*generation, *totals.get(generation)?)));
        let before = std::mem::replace(counted, folded.collect());
        for (generation, total) in &*counted {
            let more =
                total.combined(before.get(generation).copied().unwrap_or_default(), u64::saturating_sub);
            *sum = sum.combined(more, u64::saturating_add);
        }
        (named.iter().map(|generation| totals.get(generation).copied().unwrap_or_default()).collect(), *sum)
    }
}

/// The rates between two totals, rounded up: little traffic must not look like none.
pub(crate) fn per_second(total: Traffic, earlier: Traffic, between: Duration) -> Traffic {
    let ms = u64::try_from(between.as_millis()).unwrap_or(u64::MAX).max(1);
    total.combined(earlier, |total, earlier| total.saturating_sub(earlier).saturating_mul(1_000).div_ceil(ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDERS: Generation = Generation(1);
    const AUDIT: Generation = Generation(2);

    fn records(records_in: u64) -> Traffic {
        Traffic { records_in, ..Traffic::default() }
    }

    #[test]
    fn a_rate_ends_15_s_after_the_traffic_and_a_deleted_channel_is_forgotten() {
        let meters = Meters::new(Duration::ZERO);
        let at = Duration::from_secs;
        meters.count(ORDERS, records(1_000));
        meters.count(AUDIT, records(1));
        meters.sample(at(5), |_| true);
        assert_eq!(meters.rates(at(10)), [(ORDERS, records(100)), (AUDIT, records(1))]);

        meters.sample(at(10), |generation| generation == ORDERS);
        assert_eq!(meters.rates(at(10)), [(ORDERS, records(100))]);
        meters.sample(at(15), |_| true);
        assert_eq!(meters.rates(at(15)), []);
    }

    #[test]
    fn the_sum_of_folded_channels_does_not_fall_when_one_gets_its_own_series() {
        let meters = Meters::new(Duration::ZERO);
        meters.count(ORDERS, records(10));
        meters.count(AUDIT, records(5));
        assert_eq!(meters.totals(&[], &[ORDERS, AUDIT]), (Vec::new(), records(15)));
        meters.count(AUDIT, records(1));
        assert_eq!(meters.totals(&[ORDERS], &[AUDIT]), (vec![records(10)], records(16)));
    }
}
