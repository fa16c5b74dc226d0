//! Compares the throughput of loads: they take turns in slices of time.
//!
//! Disks have fast and slow phases, so each load gets several slices, in an order that alternates. A
//! short first slice warms it up, and does not count.

use std::time::Duration;

use anyhow::Result;
use tidelog_tools::measure::figures::float;

use crate::clock::{self, Limit};
use crate::rounds::in_order;

/// A load generator, or a baseline. It works for about the given time, and returns the number of records
/// that are done. Nothing is under way on return.
pub(crate) type Load<'a> = Box<dyn FnMut(Duration) -> Result<u64> + 'a>;

/// How long to measure each load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slices {
    pub(crate) turns: u64,
    pub(crate) length: Duration,
}

/// What one load has done in all of its slices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Total<const N: usize> {
    pub(crate) records: u64,
    pub(crate) took: Duration,
    /// How much each counter has grown meanwhile.
    pub(crate) counted: [u64; N],
}

impl<const N: usize> Total<N> {
    pub(crate) fn per_second(&self) -> f64 {
        (float(self.records) / self.took.as_secs_f64()).round()
    }
}

impl Slices {
    /// Measures all loads. Calls `prepare` before each slice, outside of the measured time.
    pub(crate) fn measure<const N: usize>(
        self,
        mut loads: Vec<Load<'_>>,
        prepare: impl Fn() -> Result<()>,
        counters: impl Fn() -> Result<[u64; N]>,
    ) -> Result<Vec<Total<N>>> {
        let mut totals = vec![Total { records: 0, took: Duration::ZERO, counted: [0; N] }; loads.len()];
        for turn in 0..=self.turns {
            for (load, total) in in_order(turn, loads.iter_mut().zip(&mut totals)) {
                prepare()?;
                if turn == 0 {
                    load(self.length / 4)?;
                    continue;
                }

                let before = counters()?;
                let (records, took) = clock::timed(|| load(self.length));
                total.records += records?;
                total.took += took;
                for ((sum, now), before) in total.counted.iter_mut().zip(counters()?).zip(before) {
                    *sum += now.saturating_sub(before);
                }
            }
        }
        Ok(totals)
    }
}

/// Repeats `step` for `length`, and adds up its records.
pub(crate) fn repeat(length: Duration, mut step: impl FnMut() -> Result<u64>) -> Result<u64> {
    let limit = Limit::of(length);
    std::iter::from_fn(|| (!limit.is_over()).then(&mut step)).sum()
}

/// Runs `work` for each of `items` on a thread of its own. Returns the records of each.
pub(crate) fn in_parallel<T: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<u64> + Sync,
) -> Result<Vec<u64>> {
    let work = &work;
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(move || work(item))).collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        joined.map(|ended| ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn all_slices_of_a_load_count_except_the_first() {
        let syncs = Cell::new(0);
        let load = |records: u64| -> Load<'_> {
            let syncs = &syncs;
            Box::new(move |_| {
                syncs.set(syncs.get() + records / 10);
                Ok(records)
            })
        };

        let slices = Slices { turns: 3, length: Duration::ZERO };
        let totals = slices.measure(vec![load(10), load(200)], || Ok(()), || Ok([syncs.get()])).unwrap();
        let found: Vec<_> = totals.iter().map(|total| (total.records, total.counted)).collect();
        assert_eq!(found, [(30, [3]), (600, [60])]);
    }
}
