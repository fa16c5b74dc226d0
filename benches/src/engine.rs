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
mod ours;

use std::path::Path;
use std::time::Duration;

use tidelog_tools::payload::Payload;
use tidelog_wire::limits::KIB;

use crate::baseline::{SYNC, SyncBaseline};
use crate::error::{Doing as _, Result};
use crate::options::Options;
use crate::report::{Report, Section, Target};
use crate::rounds::{Operation, Plan, Stop, measure};

/// Sizes of the record's value.
const SIZES: [usize; 2] = [1 << 10, 64 << 10];
/// Rounds by default: enough for a 99.9th percentile.
const SAMPLES: u64 = 20_000;
/// The time for each number of writers, per sample of a single writer.
const SHARED_MICROSECONDS: u64 = 150;
/// Most rounds of bulk writes and reads.
const BULK_ROUNDS_MAX: u64 = 300;
/// Appends whose system calls are counted.
const COUNTED: u64 = 1000;
/// Names of operations in reports.
const APPEND: &str = "engine append + sync";
const APPLY: &str = "engine append, not synced";
/// Batches larger than 1 KiB get this fraction of the samples.
const LARGE_SAMPLES_PART: u64 = 4;

/// Measures everything. Its data is in a new folder below `folder`, which it removes again.
pub(crate) fn run(options: &Options, folder: &Path) -> Result<Report> {
    let stop = Stop::default();
    let mut report = Report::new("engine");
    for size in SIZES {
        let plan = options.plan(SAMPLES);
        let large = size > KIB;
        let samples = if large { plan.samples.div_ceil(LARGE_SAMPLES_PART) } else { plan.samples };
        let section = appends(&mut report, size, &Plan { samples, ..plan }, folder, &stop)?;
        if large {
            continue;
        }
        let length = Duration::from_micros(SHARED_MICROSECONDS.saturating_mul(samples));
        let new = new_folder(folder)?;
        section.shared = many::measure(new.path(), &Payload::new(1, size)?, length)?;
        let new = new_folder(folder)?;
        section.rates = bulk::measure_all(new.path(), samples.min(BULK_ROUNDS_MAX), &stop)?;
        aim(section);
    }
    Ok(report)
}

/// Single durable appends, one writer.
fn appends<'a>(
    report: &'a mut Report,
    size: usize,
    plan: &Plan,
    folder: &Path,
    stop: &Stop,
) -> Result<&'a mut Section> {
    let payload = Payload::new(1, size)?;
    let new = new_folder(folder)?;
    let at = |name: &str| new.path().join(name);
    let bytes = payload.batch.bytes();
    let mut baseline = SyncBaseline::prepare(new.path(), bytes.clone())?;
    let append = ours::Append::open(&at("embedded"), payload.batch.clone())?;
    let raft_engine = others::RaftEngine::open(&at("raft-engine"), bytes.clone(), 1)?;
    let mut apply = ours::Apply::open(&at("applied"), payload.batch.clone())?;
    let mut operations: [Operation<'_>; 4] = [
        (SYNC, &mut || baseline.once()),
        (APPEND, &mut || append.once()),
        ("raft-engine append + sync", &mut || raft_engine.once()),
        (APPLY, &mut || apply.once()),
    ];
    let measured = measure(&mut operations, plan, stop)?;
    let calls = append.calls_of(COUNTED)?;
    let section = report.add(size, bytes.len(), &measured, &[APPLY])?;
    section.notes.push(format!(
        "{COUNTED} durable appends: {} write calls, {} syncs, zeros ahead {} times, {} allocations",
        calls.writes, calls.syncs, calls.prefills, calls.allocations
    ));
    Ok(section)
}

/// Adds the targets for records of 1 KiB.
fn aim(section: &mut Section) {
    let append = section.rows.iter().find(|row| row.name == APPEND).and_then(|row| row.ratio_to_baseline);
    if let Some(ratio) = append {
        section.targets.push(Target::at_most(
            "durable append of 1 KiB, p50 over the baseline's",
            ratio.p50,
            1.15,
        ));
        section.targets.push(Target::at_most(
            "durable append of 1 KiB, p99 over the baseline's",
            ratio.p99,
            1.5,
        ));
    }
    for rate in &section.rates {
        section.targets.push(Target::at_least(&format!("{}, over raw", rate.name), rate.ratio, 0.7));
    }
}

fn new_folder(folder: &Path) -> Result<tempfile::TempDir> {
    tempfile::Builder::new().prefix("bench-engine-").tempdir_in(folder).doing("make a folder")
}
