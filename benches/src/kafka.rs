//! `kafka`: one node and its Kafka clients, beside the native client and the hardware.
//!
//! - [`produce`]: four producers with large batches, and 64 single records in flight.
//! - [`consume`]: one consumer, with the data in the page cache.
//! - [`crowd`]: a busy client beside 1,000 connections that do little.
//!
//! The node is a process of its own. Clients and node share this machine's processors. The native
//! client uses QUIC with encryption, the Kafka client plain TCP, both over loopback. Both encode and
//! check every record during the measurement, with the same batches. They take turns: see
//! [`crate::slices`]. Before each slice the system writes everything to the disk, so that no load pays for the
//! one before it.
//!
//! Not here: a comparison with other releases of the node. `--programs` chooses the measured one.

mod connection;
mod consume;
mod crowd;
mod node;
mod produce;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use tidelog_tools::measure::figures::{float, ratio};
use tidelog_tools::measure::payload::Payload;
use tidelog_tools::measure::report::Report;
use tidelog_tools::measure::usage;
use tidelog_wire::limits::KIB;

use crate::new_folder;
use crate::options::{KafkaPart, Options};
use crate::slices::{Load, Slices, Total};
use node::Node;
use produce::{PRODUCERS, RECORDS, SINGLES, disk};

/// Name of the disk alone in reports.
const DISK: &str = "write + fdatasync of each batch";
/// Records that the consumers read, and with `--quick`.
const READ_RECORDS: u64 = 256_000;
const READ_RECORDS_QUICK: u64 = 32_000;

/// Starts a node, measures all loads, and stops it, also after an error.
pub(crate) fn run(options: &Options, folder: &Path) -> Result<Report> {
    let server = match &options.programs {
        Some(programs) => std::path::absolute(programs.join("tidelogd"))?,
        None => node::build(folder.parent().unwrap_or(folder))?,
    };
    let node = Node::start(&server, folder)?;
    let files = new_folder(folder)?;
    let (turns, seconds) = if options.quick { (1, 1) } else { (4, 3) };
    let slices = Slices { turns, length: Duration::from_secs(seconds) };
    let measuring = Measuring { node, slices, files: files.path(), value: Payload::new(1, KIB)?.value };
    let parts = [KafkaPart::Produce, KafkaPart::Consume, KafkaPart::Single, KafkaPart::Crowd];
    let selected = parts.into_iter().filter(|part| options.part.is_none_or(|only| only == *part));
    let reports = selected.map(|part| match part {
        KafkaPart::Produce => measuring.produce(),
        KafkaPart::Consume => {
            measuring.consume(if options.quick { READ_RECORDS_QUICK } else { READ_RECORDS })
        }
        KafkaPart::Single => measuring.single(),
        KafkaPart::Crowd => crowd::measure(&measuring.node, &measuring.value, options.quick),
    });
    Ok(Report::of("bench", "kafka").parts(reports.collect::<Result<_>>()?))
}

struct Measuring<'a> {
    node: Node,
    slices: Slices,
    /// The folder of the baselines.
    files: &'a Path,
    /// The value of every record.
    value: Bytes,
}

/// The figures of one load that targets compare.
#[derive(Clone, Copy, Debug, Default)]
struct Figures {
    records_per_s: f64,
    /// Processor time of the node.
    node_us_per_record: f64,
}

impl Measuring<'_> {
    /// Measures loads that do the same `work`.
    fn compare<const N: usize>(
        &self,
        work: &str,
        loads: [(&str, Load<'_>); N],
    ) -> Result<(Report, [Figures; N])> {
        eprintln!("measuring: {work}");
        let (names, loads): (Vec<_>, Vec<_>) = loads.into_iter().unzip();
        let pid = self.node.pid;
        let used = || Ok([usage::cpu_time(pid)?.as_micros().try_into()?, usage::written_bytes(pid)?]);
        let totals = self.slices.measure(loads, || self.node.settle(), used)?;
        let mut rows = Vec::new();
        let mut all = [Figures::default(); N];

        for ((name, total), figures) in names.into_iter().zip(totals).zip(&mut all) {
            let Total { records, counted: [cpu_us, written_bytes], .. } = total;
            let each = |sum| ratio(float(sum), float(records.max(1)));
            *figures = Figures { records_per_s: total.per_second(), node_us_per_record: each(cpu_us) };
            rows.push(
                Report::of("load", name)
                    .with("records_per_s", figures.records_per_s)
                    .with("node_us_per_record", figures.node_us_per_record)
                    .with("node_written_kib_per_record", each(written_bytes / 1024)),
            );
        }
        Ok((Report::of("work", work).table("loads", rows), all))
    }

    fn produce(&self) -> Result<Report> {
        let topic = "bench-produce";
        let Self { node, value, files, .. } = self;
        node.create(topic, PRODUCERS)?;

        let loads = [
            (DISK, disk(files, &["batches"], RECORDS)?),
            // The node stores each record twice.
            ("the same to two files at once", disk(files, &["raft-log", "segment"], RECORDS)?),
            ("native clients", produce::native(node, topic, value)?),
            ("Kafka clients", produce::kafka(node, topic, value)?),
        ];

        let (report, all) =
            self.compare("four producers, batches of 1,000 records of 1 KiB, durable", loads)?;
        let [_, both, native, kafka] = all.map(|figures| figures.records_per_s);
        let targets = [
            Report::at_least("records/s, x the disk with two copies", ratio(kafka, both), 0.5),
            Report::at_least("records/s, x native clients", ratio(kafka, native), 1.0),
        ];
        Ok(report.table("targets", targets))
    }

    fn consume(&self, records: u64) -> Result<Report> {
        let topic = "bench-consume";
        let Self { node, value, .. } = self;
        node.create(topic, 1)?;
        produce::fill(node, topic, value, records)?;

        let loads = [
            ("the same bytes over TCP, from memory", consume::loopback()?),
            ("native client", consume::native(node, topic)?),
            ("Kafka client", consume::kafka(node, topic)?),
        ];
        let (report, [_, native, kafka]) = self.compare("one consumer, data in the page cache", loads)?;
        let rate = ratio(kafka.records_per_s, native.records_per_s);
        Ok(report.table("targets", [Report::at_least("records/s, x the native client", rate, 2.5)]))
    }

    fn single(&self) -> Result<Report> {
        let topic = "bench-single";
        let Self { node, value, files, .. } = self;
        node.create(topic, 1)?;

        let loads = [
            (DISK, disk(files, &["singles"], SINGLES.producers.try_into()?)?),
            ("native client", produce::native_singles(node, topic, value)?),
            ("Kafka clients", produce::kafka_singles(node, topic, value)?),
        ];
        let (report, [_, native, kafka]) = self.compare("64 single records of 1 KiB in flight", loads)?;
        let cpu = ratio(kafka.node_us_per_record, native.node_us_per_record);
        let targets = [
            Report::at_least(
                "records/s, x the native client",
                ratio(kafka.records_per_s, native.records_per_s),
                1.5,
            ),
            Report::at_most("the node's processor time, x the native client", cpu, 0.6),
        ];
        Ok(report.table("targets", targets))
    }
}
