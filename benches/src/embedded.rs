//! `embedded`: durable appends of 100 bytes to a `Log`, by 1 and by 16 threads, beside the hardware
//! baseline and other embedded stores.
//!
//! The other stores are compiled with the cargo feature `peers` only: `cargo bench -p
//! tidelog-benches --features peers -- embedded`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tidelog_engine::{Log, Retention};
use tidelog_tools::measure::payload::Payload;
use tidelog_tools::measure::report::Report;

use crate::options::Options;
use crate::rounds::{SYNC, measure, sync_baseline};
use crate::slices::Total;
use crate::writers::{self, Append, Case};
use crate::{clock, new_folder};

/// Rounds by default.
const SAMPLES: u64 = 10_000;
const RECORD_BYTES: usize = 100;
/// Threads that append at once.
const WRITERS: usize = 16;
/// The time for each case of several threads, per sample of a single thread.
const SHARED_MICROSECONDS: u64 = 500;

/// Measures everything. Its data is in a new folder below `folder`, which it removes again.
pub(crate) fn run(options: &Options, folder: &Path) -> Result<Report> {
    let new = new_folder(folder)?;
    let Payload { value, batch } = Payload::new(1, RECORD_BYTES)?;
    let log = Log::open(new.path().join("tidelog"), Retention::All).context("open a log")?;
    let ours: Box<Append<'_>> = Box::new(|_| log.append([&value]).map(drop).context("append to tidelog"));
    let stores = [("tidelog", ours)].into_iter();
    #[cfg(feature = "peers")]
    let stores = stores.chain(crate::peers::all(new.path(), &value)?);
    let stores: Vec<_> = stores.collect();

    let plan = options.plan(SAMPLES);
    let mut operations = vec![(SYNC, sync_baseline(&new.path().join("sync"), batch.bytes().clone())?)];
    for (name, append) in &stores {
        operations.push((name, Box::new(|| clock::time_of(|| append(0)))));
    }

    let measured = measure(operations, &plan)?;
    let ratios = measured.get(1).zip(measured.first()).and_then(|(ours, sync)| ours.over(sync));
    let name = "1 thread, time over that of a plain write and fdatasync (p50)";
    let alone = ratios.map(|[p50, _]| Report::at_most(name, p50, 1.15));

    let cases =
        stores.iter().flat_map(|(name, append)| [1, WRITERS].map(|writers| Case { name, writers, append }));
    let cases: Vec<Case<'_>> = cases.collect();
    let length = Duration::from_micros(SHARED_MICROSECONDS.saturating_mul(plan.samples));
    let totals = writers::measure(&cases, length, || Ok(()), || 0)?;
    Ok(Report::of("bench", "embedded: one record in each batch")
        .with("record_bytes", RECORD_BYTES)
        .with("batch_bytes", batch.bytes().len())
        .table("latencies", measured.iter().map(|series| series.row(measured.first())))
        .table("writers", writers::rows(&cases, &totals))
        .table("targets", alone.into_iter().chain(targets(&cases, &totals))))
}

/// The targets for many threads, if other stores were measured.
fn targets(cases: &[Case<'_>], totals: &[Total<1>]) -> Vec<Report> {
    let shared = cases.iter().zip(totals).filter(|(case, _)| case.writers == WRITERS);
    let rates: Vec<(&str, f64)> = shared.map(|(case, total)| (case.name, total.per_second())).collect();
    let Some(((_, own), others)) = rates.split_first() else { return Vec::new() };
    let best = others.iter().map(|(_, rate)| *rate).reduce(f64::max);
    let redb = others.iter().find(|(name, _)| *name == "redb").map(|(_, rate)| *rate);
    let targets = [
        best.map(|best| {
            Report::at_least("16 threads, appends over those of the best other store", own / best, 1.0)
        }),
        redb.map(|redb| Report::at_least("16 threads, appends over those of redb", own / redb, 2.0)),
    ];
    targets.into_iter().flatten().collect()
}
