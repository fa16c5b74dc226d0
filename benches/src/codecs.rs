//! `codecs`: what it costs a leader to verify the records of a batch, for each codec.
//!
//! The baseline is the check of header and checksum, which every batch needs anyway. Both run on one
//! thread and take turns. The last column is the whole time that a connection waits if another thread
//! does both, as for a compressed batch in a node.
//!
//! The records are events in JSON with random fields. The report has the medians.

use std::hint::black_box;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use tidelog_tools::measure::figures::{float, median, rounded};
use tidelog_tools::measure::report::Report;
use tidelog_wire::batch::{Batch, BatchLimits, Codec};
use tidelog_wire::ids::TimestampMs;
use tidelog_wire::limits::DECOMPRESSED_BYTES_MAX;
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome, verify};
use tokio::runtime::Runtime;

use crate::clock::time_of;
use crate::options::Options;

/// Records of a batch: about 1 KiB, 16 KiB as in a Java producer, and almost 1 MiB. The builder would not
/// compress a single one.
const COUNTS: [u32; 3] = [6, 100, 6_000];
/// Rounds for each batch.
const SAMPLES: u64 = 1_000;

pub(crate) fn run(options: &Options) -> Result<Report> {
    measure(options.plan(SAMPLES).samples)
}

fn measure(samples: u64) -> Result<Report> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().context("start a runtime")?;
    let cases = Codec::ALL.into_iter().flat_map(|codec| COUNTS.map(|count| (codec, count)));
    let lines = cases.map(|(codec, count)| line(&runtime, &events(codec, count)?, samples));
    Ok(Report::of("bench", "codecs").table("batches", lines.collect::<Result<Vec<_>>>()?))
}

fn events(codec: Codec, count: u32) -> Result<Batch> {
    let mut random = fastrand::Rng::with_seed(1);
    let mut builder = BatchBuilder::new(codec, BuilderLimits::default());
    for number in 0..count {
        let key = format!("customer-{}", random.u16(..));
        let time = 1_700_000_000_000 + i64::from(number);
        let order = random.u64(..);
        let cents = random.u16(..);
        let item = random.u8(..);
        let value = format!(
            r#"{{"order":"{order:016x}","time":{time},"state":"paid","cents":{cents},"currency":"EUR","item":"article-{item}","source":"web"}}"#
        );
        let pushed = builder.push(TimestampMs(time), Some(key.as_bytes()), Some(value.as_bytes()), &[]);

        if pushed.context("make a record")? != PushOutcome::Taken {
            break;
        }
    }
    builder.build(None).context("make a batch")
}

fn parsed(bytes: &Bytes) -> Result<Batch> {
    Batch::parse(black_box(bytes.clone()), BatchLimits::CAP).context("check a batch")
}

/// Returns the decompressed size.
fn verified(batch: &Batch) -> Result<usize> {
    Ok(verify(black_box(batch), DECOMPRESSED_BYTES_MAX).context("verify records")?.bytes)
}

fn line(runtime: &Runtime, batch: &Batch, samples: u64) -> Result<Report> {
    let mut checksum = Vec::new();
    let mut records = Vec::new();
    let mut other_thread = Vec::new();
    for _ in 0..samples {
        checksum.push(time_of(|| parsed(batch.bytes()))?);
        records.push(time_of(|| verified(batch))?);
        let bytes = batch.bytes().clone();
        other_thread.push(time_of(|| {
            let both = runtime.spawn_blocking(move || verified(&parsed(&bytes)?));
            runtime.block_on(both).context("wait for a thread")?
        })?);
    }

    let median_us = |times: &[Duration]| median(times).as_secs_f64() * 1e6;
    let decompressed = verified(batch)?;
    Ok(Report::of("codec", batch.codec().name())
        .with("records", batch.count())
        .with("batch_bytes", batch.bytes().len())
        .with("decompressed_bytes", decompressed)
        .with("checksum_us", rounded(median_us(&checksum), 1))
        .with("verify_us", rounded(median_us(&records), 1))
        .with("decompressed_mb_per_s", (float(decompressed) / median_us(&records)).round())
        .with("other_thread_us", median_us(&other_thread).round()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_codec_is_measured_with_the_same_records() {
        let report = serde_json::to_value(measure(1).unwrap()).unwrap();
        let of_codecs: Vec<_> = report["batches"].as_array().unwrap().chunks(COUNTS.len()).collect();
        assert_eq!(of_codecs.len(), Codec::ALL.len());
        for (lines, codec) in of_codecs.iter().zip(Codec::ALL) {
            assert!(lines.iter().all(|line| line["codec"] == codec.name()), "{report}");
            assert_eq!(lines.iter().map(|line| line["records"].clone()).collect::<Vec<_>>(), COUNTS);
            assert_eq!(lines[2]["decompressed_bytes"], of_codecs[0][2]["decompressed_bytes"]);
        }
    }
}
