//! Throughput in bytes: appends without a sync beside the same writes, and warm reads beside the
//! same reads.
//!
//! - Appends 1,000 records of 1 KiB as one batch, as 1,000 batches in one call, and as 1,000
//!   batches one by one. Beside each, the bytes of the batches are written to a file with as many
//!   system calls. Both files grow and are not synced. No segment ends meanwhile, which would sync
//!   it.
//! - Reads a log from start to end in chunks, warm, and verifies each batch. Beside it, plain reads
//!   of the same size read the same file into one buffer, a third of the file away, so that neither
//!   profits from the other's processor cache. Another third away, the same with a CRC32C of all
//!   bytes: the least work of a reader that verifies.

#![expect(clippy::disallowed_methods, reason = "owns the files that writing and reading are measured with")]

use std::fs::File;
use std::hint::black_box;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use crc_fast::crc32_iscsi;
use tidelog_engine::embedded::LogConfig;
use tidelog_engine::log::LogReader;
use tidelog_engine::storage::os::OsStorage;
use tidelog_tools::measure::figures::{float, median, ratio};
use tidelog_tools::measure::payload::Payload;
use tidelog_tools::measure::report::Report;
use tidelog_wire::batch::Batch;
use tidelog_wire::ids::Offset;
use tidelog_wire::limits::{KIB, MIB};

use super::ours;
use crate::clock;
use crate::rounds::{Operation, Plan, Series, measure};

/// Records in one operation.
const RECORDS: usize = 1000;
/// More than the benchmark appends.
const SEGMENT_BYTES: u64 = 1 << 30;
const READ_BYTES: u64 = 192 << 20;
/// Parts that the engine writes with one system call, two for each batch.
const BATCHES_A_CALL: usize = 512;

/// Measures appends, then reads. Its data is in `folder`. Returns a row and a target for each case.
pub(super) fn measure_all(folder: &Path, rounds: u64) -> Result<Vec<(Report, Report)>> {
    let plan = Plan { samples: rounds, time_max: Duration::from_secs(120), pause: false };
    let one = Payload::new(RECORDS, KIB)?.batch;
    let small = Payload::new(1, KIB)?.batch;
    let mut rates = Vec::new();
    let shapes = [
        ("append: 1 batch of 1000 x 1 KiB", vec![one.clone()], RECORDS),
        ("append: 1000 batches of 1 KiB, together", vec![small.clone(); RECORDS], BATCHES_A_CALL),
        ("append: 1000 batches of 1 KiB, one by one", vec![small.clone(); RECORDS], 1),
    ];

    for (at, (name, batches, batches_a_call)) in shapes.into_iter().enumerate() {
        let operations = vec![
            (name, appends(&folder.join(format!("bulk-{at}")), &batches, batches_a_call == 1)?),
            ("raw", raw_writes(&folder.join(format!("raw-{at}")), &batches, batches_a_call)?),
        ];
        let bytes = batches.iter().map(|batch| float(batch.bytes().len())).sum();
        rates.push(rate(&measure(operations, &plan)?, bytes, bytes)?);
    }

    let chunks = [
        ("read: batches of 1000 KiB, 1 MiB at once", &one, MIB),
        ("read: batches of 1 KiB, 1 MiB at once", &small, MIB),
        ("read: batches of 1 KiB, 64 KiB at once", &small, 64 * KIB),
    ];

    for (at, (name, batch, chunk)) in chunks.into_iter().enumerate() {
        let dir = folder.join(format!("read-{at}"));
        let reader = filled(&dir, batch)?;
        let segment = dir.join("logs/1/0").join(format!("{:020}.seg", 0));
        // The bytes of all batches and the number of reads include the warm-up.
        let mut next = Offset::ZERO;
        let mut bytes = 0;
        let mut reads = 0;
        let read: Operation<'_> = Box::new(|| {
            let from = if next < reader.end() { next } else { Offset::ZERO };
            let (read, took) = clock::timed(|| reader.read(from, chunk));
            let read = read.context("read")?;
            next = read.next;
            bytes += read.batches.iter().map(Bytes::len).sum::<usize>();
            reads += 1;
            Ok(took)
        });

        let raw = raw_reads(&segment, chunk, 1, |_| 0)?;
        let checked = raw_reads(&segment, chunk, 2, crc32_iscsi)?;
        let plan = Plan { samples: rounds * u64::try_from(MIB / chunk)?, ..plan };
        let series = measure(vec![(name, read), ("raw", raw), ("checked", checked)], &plan)?;
        rates.push(rate(&series, float(bytes) / float(reads), float(chunk))?);
    }
    Ok(rates)
}

/// The row and the target of a case, from the series of one measurement with samples of about `bytes` and
/// `raw_bytes`: the operation, the plain calls, and optionally the plain calls with a checksum.
fn rate(series: &[Series], bytes: f64, raw_bytes: f64) -> Result<(Report, Report)> {
    let [ours, raw, checked @ ..] = series else { bail!("a rate needs two series") };
    let mib_per_s = |series: &Series, bytes: f64| {
        bytes / float(MIB) * float(series.samples.len())
            / series.samples.iter().sum::<Duration>().as_secs_f64()
    };
    let found = mib_per_s(ours, bytes);
    let baseline = mib_per_s(raw, raw_bytes);
    let typical = |series: &Series, bytes: f64| bytes / median(&series.samples).as_secs_f64();
    let of_medians = |baseline: &Series| ratio(typical(ours, bytes), typical(baseline, raw_bytes));
    let row = Report::of("operation", ours.name)
        .with("mib_per_s", found.round())
        .with("raw_mib_per_s", baseline.round())
        .with("ratio", ratio(found, baseline))
        .with("p50_ratio", of_medians(raw))
        .with("p50_ratio_to_checked", checked.first().map(of_medians))
        .with("samples", ours.samples.len());
    Ok((row, Report::at_least(&format!("{}, over raw", ours.name), ratio(found, baseline), 0.7)))
}

/// Appends without a sync.
fn appends<'a>(dir: &Path, batches: &'a [Batch], is_one_by_one: bool) -> Result<Operation<'a>> {
    let config = LogConfig { segment_bytes: SEGMENT_BYTES, ..LogConfig::default() };
    let log = ours::one_log(dir, Arc::new(OsStorage), config)?;
    Ok(Box::new(move || {
        let now = clock::wall();
        clock::time_of(|| match is_one_by_one {
            true => batches.iter().try_for_each(|batch| log.append(batch, now).map(drop)).context("append"),
            false => log.append_many(batches, now).map(drop).context("append"),
        })
    }))
}

/// Writes the same bytes with as many system calls.
fn raw_writes(path: &Path, batches: &[Batch], a_call: usize) -> Result<Operation<'static>> {
    let file = File::create_new(path).context("make a file")?;
    let joined = |batches: &[Batch]| batches.iter().flat_map(|batch| batch.bytes().iter().copied()).collect();
    let calls: Vec<Bytes> = batches.chunks(a_call).map(joined).collect();
    let mut position: u64 = 0;
    Ok(Box::new(move || {
        clock::time_of(|| {
            for bytes in &calls {
                file.write_all_at(bytes, position).context("write")?;
                position += u64::try_from(bytes.len())?;
            }
            Ok(())
        })
    }))
}

/// Fills a new log with `batch`.
fn filled(dir: &Path, batch: &Batch) -> Result<LogReader> {
    let log = ours::one_log(dir, Arc::new(OsStorage), LogConfig::default())?;
    let some = vec![batch.clone(); (MIB / batch.bytes().len()).max(1)];
    for _ in 0..READ_BYTES.div_ceil(u64::try_from(some.len() * batch.bytes().len())?) {
        log.append_many(&some, clock::wall()).context("append")?;
    }
    log.sync().context("sync")?;
    Ok(log.reader())
}

/// Reads the log's file with plain system calls, and passes the bytes to `check`. Starts `thirds` thirds
/// into the file.
fn raw_reads(path: &Path, chunk: usize, thirds: u64, check: fn(&[u8]) -> u32) -> Result<Operation<'static>> {
    let file = File::open(path).context("open a segment")?;
    let mut buffer = vec![0; chunk];
    let len = u64::try_from(chunk)?;
    let mut next = READ_BYTES / 3 * thirds;
    Ok(Box::new(move || {
        let position = if next + len > READ_BYTES { 0 } else { next };
        next = position + len;
        // So that the compiler keeps the checksum.
        let read = || file.read_exact_at(&mut buffer, position).map(|()| black_box(check(&buffer)));
        clock::time_of(read).context("read a segment")
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_set_against_that_of_the_plain_calls_of_the_same_rounds() {
        let series = |name, ms| Series { name, samples: vec![Duration::from_millis(ms); 2] };
        let rate = rate(&[series("ours", 2), series("raw", 1)], 1e6, 1e6).unwrap();
        let rate = serde_json::to_value(rate).unwrap();
        assert!(rate[0]["ratio"] == 0.5 && rate[0]["p50_ratio"] == 0.5 && rate[1]["met"] == false, "{rate}");
    }
}
