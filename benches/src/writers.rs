//! Many writers: each waits for each of its own appends. The cases take turns in [slices](crate::slices).

use std::time::Duration;

use anyhow::Result;
use tidelog_tools::measure::figures::{float, ratio};
use tidelog_tools::measure::report::Report;

use crate::slices::{Load, Slices, Total, in_parallel, repeat};

/// Turns of each case.
const TURNS: u32 = 6;

/// Appends once for the writer of this number, and returns once the append is durable.
pub(crate) type Append<'a> = dyn Fn(usize) -> Result<()> + Sync + 'a;

/// A store, and the number of threads that append to it.
#[derive(Clone, Copy)]
pub(crate) struct Case<'a> {
    pub(crate) name: &'static str,
    pub(crate) writers: usize,
    pub(crate) append: &'a Append<'a>,
}

/// Measures each case for about `length`. `syncs` counts those of our engine.
pub(crate) fn measure(
    cases: &[Case<'_>],
    length: Duration,
    prepare: impl Fn() -> Result<()>,
    syncs: impl Fn() -> u64,
) -> Result<Vec<Total<1>>> {
    let loads = cases.iter().map(|&Case { writers, append, .. }| -> Load<'_> {
        Box::new(move |length| {
            let appends = in_parallel(0..writers, |writer| repeat(length, || append(writer).map(|()| 1)))?;
            Ok(appends.iter().sum())
        })
    });
    Slices { turns: TURNS.into(), length: length / TURNS }.measure(loads.collect(), prepare, || Ok([syncs()]))
}

/// Compares each case with one writer of the same store, or of the first store if it has none.
pub(crate) fn rows(cases: &[Case<'_>], totals: &[Total<1>]) -> Vec<Report> {
    let mut rows = Vec::new();
    for (case, total) in cases.iter().zip(totals) {
        let mut ones = cases.iter().zip(totals).filter(|(one, _)| one.writers == 1);
        let one = ones.clone().find(|(one, _)| one.name == case.name).or(ones.next());
        let syncs = total.counted.into_iter().find(|syncs| *syncs > 0);
        rows.push(
            Report::of("store", case.name)
                .with("writers", case.writers)
                .with("appends_per_s", total.per_second())
                .with("ratio_to_one", one.map(|(_, one)| ratio(total.per_second(), one.per_second())))
                .with("syncs", syncs)
                .with("appends_per_sync", syncs.map(|syncs| ratio(float(total.records), float(syncs)))),
        );
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_case_is_compared_with_one_writer() {
        let case = |name, writers| Case { name, writers, append: &|_| Ok(()) };
        let cases = [case("log", 1), case("log", 64), case("64 logs", 64)];
        let total = |records| Total { records, took: Duration::from_secs(1), counted: [1000] };
        let rows = serde_json::to_value(rows(&cases, &[2000, 64_000, 32_000].map(total))).unwrap();
        assert!(rows[1]["appends_per_s"] == 64_000.0 && rows[1]["appends_per_sync"] == 64.0, "{rows}");
        assert!(rows[0]["ratio_to_one"] == 1.0 && rows[1]["ratio_to_one"] == 32.0, "{rows}");
        assert_eq!(rows[2]["ratio_to_one"], 16.0, "a store without one writer is compared with the first");
    }
}
