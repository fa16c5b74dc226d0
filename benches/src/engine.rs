//! `engine`: the embedded engine beside the hardware baseline and other logs.
//!
//! - A durable append by one writer, beside a plain write and sync of the same bytes, and beside
//!   `raft-engine`, which also syncs before it returns.
//! - An append by a replica, which does not sync: the raft log holds the durable copy.
//! - Many writers, on one log and on one log each. Their throughput depends on how many appends
//!   share a sync.
//! - Appends without a sync, and warm reads, beside the same system calls.
//! - The system calls and allocations of one durable append.

mod bulk;
mod many;
mod others;
pub(crate) mod ours;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use tidelog_tools::measure::payload::Payload;
use tidelog_tools::measure::report::Report;
use tidelog_wire::limits::KIB;

use crate::new_folder;
use crate::options::Options;
use crate::rounds::{Plan, SYNC, measure, sync_baseline};

/// Rounds by default: enough for a 99.9th percentile.
const SAMPLES: u64 = 20_000;
/// The time for each number of writers, per sample of a single writer.
const SHARED_MICROSECONDS: u64 = 150;
/// Most rounds of bulk writes and reads.
const BULK_ROUNDS_MAX: u64 = 300;
/// Appends whose system calls are counted.
const COUNTED: u64 = 1000;
/// Name of the operation that has no baseline, because it does not sync.
const APPLY: &str = "engine append, not synced";
/// Batches larger than 1 KiB get this fraction of the samples.
const LARGE_SAMPLES_PART: u64 = 4;

/// Measures everything. Its data is in a new folder below `folder`, which it removes again.
pub(crate) fn run(options: &Options, folder: &Path) -> Result<Report> {
    let plan = options.plan(SAMPLES);
    let (small, ratios) = appends(KIB, &plan, folder)?;
    let length = Duration::from_micros(SHARED_MICROSECONDS.saturating_mul(plan.samples));
    let writers = many::measure(new_folder(folder)?.path(), &Payload::new(1, KIB)?, length)?;
    let rates = bulk::measure_all(new_folder(folder)?.path(), plan.samples.min(BULK_ROUNDS_MAX))?;
    let (rates, of_rates): (Vec<_>, Vec<_>) = rates.into_iter().unzip();
    let of_appends = ratios.into_iter().flat_map(|[p50, p99]| {
        [
            Report::at_most("durable append of 1 KiB, p50 over the baseline's", p50, 1.15),
            Report::at_most("durable append of 1 KiB, p99 over the baseline's", p99, 1.5),
        ]
    });

    let small =
        small.table("writers", writers).table("rates", rates).table("targets", of_appends.chain(of_rates));
    let samples = plan.samples.div_ceil(LARGE_SAMPLES_PART);
    let (large, _) = appends(64 * KIB, &Plan { samples, ..plan }, folder)?;
    Ok(Report::of("bench", "engine: one record in each batch").parts(vec![small, large]))
}

/// Single durable appends, one writer. Also returns the ratios of the engine to the baseline.
fn appends(size: usize, plan: &Plan, folder: &Path) -> Result<(Report, Option<[f64; 2]>)> {
    let batch = Payload::new(1, size)?.batch;
    let new = new_folder(folder)?;
    let at = |name: &str| new.path().join(name);
    let append = ours::Append::open(&at("embedded"), batch.clone())?;
    let raft_engine = others::RaftEngine::open(&at("raft-engine"), batch.bytes().clone(), 1)?;
    let operations = vec![
        (SYNC, sync_baseline(&at("sync"), batch.bytes().clone())?),
        ("engine append + sync", Box::new(|| append.once())),
        ("raft-engine append + sync", Box::new(|| raft_engine.once())),
        (APPLY, ours::apply(&at("applied"), batch.clone())?),
    ];

    let measured = measure(operations, plan)?;
    let sync = measured.first();
    let calls = append.calls_of(COUNTED)?;
    let calls = Report::of("durable_appends", COUNTED)
        .with("writes", calls.writes)
        .with("syncs", calls.syncs)
        .with("prefills", calls.prefills)
        .with("allocations", calls.allocations);
    let report = Report::of("record_bytes", size)
        .with("batch_bytes", batch.bytes().len())
        .table("latencies", measured.iter().map(|series| series.row(sync.filter(|_| series.name != APPLY))))
        .table("calls", [calls]);
    Ok((report, measured.get(1).zip(sync).and_then(|(ours, sync)| ours.over(sync))))
}
