//! `cargo bench -p tidelog-benches --features micro -- micro`: single operations of an embedded log, measured by
//! criterion.
//!
//! criterion compares each run with the one before and keeps its figures below `target/criterion`.
//! `--quick` takes fewer samples.

use std::error::Error;
use std::hint::black_box;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser as _;
use criterion::{Criterion, Throughput};
use tidelog_benches::{Bench, Options};
use tidelog_engine::embedded::batch::{Batch, BatchLimits, Codec};
use tidelog_engine::embedded::ids::TimestampMs;
use tidelog_engine::embedded::records::{BatchBuilder, BuilderLimits, Records};
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::sync_baseline::SyncBaseline;
use tidelog_engine::{Log, Retention};

/// Records of a group.
const RECORDS: u64 = 100;
const RECORD: [u8; 100] = [b'x'; 100];

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("micro: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<(), Box<dyn Error>> {
    let options = Options::parse();
    if !options.selects(Bench::Micro) {
        return Ok(());
    }

    let seconds = if options.quick { 1 } else { 5 };
    let mut criterion = Criterion::default().measurement_time(Duration::from_secs(seconds)).sample_size(50);
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    batches(&mut criterion)?;
    appends(&mut criterion, dir.path())?;
    reads(&mut criterion, dir.path())?;
    criterion.final_summary();
    Ok(())
}

fn batch() -> Result<Batch, Box<dyn Error>> {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for _ in 0..RECORDS {
        let _taken = builder.push(TimestampMs(0), None, Some(&RECORD), &[])?;
    }
    Ok(builder.build(None)?)
}

/// What a batch costs the processor: to build it, to verify it, and to take its records out.
fn batches(criterion: &mut Criterion) -> Result<(), Box<dyn Error>> {
    let bytes = batch()?.into_bytes();
    let whole = Batch::parse(bytes.clone(), BatchLimits::CAP)?;
    let mut group = criterion.benchmark_group("batch of 100 records of 100 bytes");
    group.throughput(Throughput::Elements(RECORDS));
    group.bench_function("build", |bencher| bencher.iter(batch));
    group.bench_function("verify", |bencher| bencher.iter(|| Batch::parse(bytes.clone(), BatchLimits::CAP)));
    group.bench_function("decode", |bencher| bencher.iter(|| Records::of(&whole).map(Iterator::count)));
    group.finish();
    Ok(())
}

/// The latency of a durable append by one thread, beside a plain write and `fdatasync`.
fn appends(criterion: &mut Criterion, dir: &Path) -> Result<(), Box<dyn Error>> {
    let log = Log::open(dir.join("appends"), Retention::Bytes(100_000_000))?;
    let mut baseline = SyncBaseline::prepare(&OsStorage, &dir.join("baseline"))?;
    let mut group = criterion.benchmark_group("durable append of 100 bytes");
    group.bench_function("plain write and fdatasync", |bencher| {
        bencher.iter(|| baseline.write_and_sync(&RECORD).is_ok_and(|()| true));
    });
    group.bench_function("Log::append", |bencher| bencher.iter(|| log.append([RECORD]).is_ok()));
    group.finish();
    Ok(())
}

/// Reading records that are in the page cache.
fn reads(criterion: &mut Criterion, dir: &Path) -> Result<(), Box<dyn Error>> {
    let log = Log::open(dir.join("reads"), Retention::All)?;
    for _ in 0..RECORDS {
        log.append(std::iter::repeat_n(RECORD, 100))?;
    }

    let mut group = criterion.benchmark_group("read 10,000 records of 100 bytes");
    group.throughput(Throughput::Elements(log.end()));
    group.bench_function("Log::read", |bencher| bencher.iter(|| black_box(log.read(0).count())));
    group.finish();
    Ok(())
}
