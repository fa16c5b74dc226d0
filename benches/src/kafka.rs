//! `kafka`: one node and its Kafka clients, beside the native client and the hardware.
//!
//! - [`produce`]: four producers with large batches.
//! - [`consume`]: one consumer, with the data in the page cache.
//! - [`single`]: 64 single records in flight.
//! - [`crowd`]: a busy client beside 1,000 connections that do little.
//!
//! The node is a process of its own. Clients and node share this machine's processors. The native
//! client uses QUIC with encryption, the Kafka client plain TCP, both over loopback. Both encode and
//! check every record during the measurement, with the same batches. They take turns: see
//! [`slices`].
//!
//! Not here: a comparison with other releases of the node. `--programs` chooses the measured one.

mod connection;
mod consume;
mod crowd;
mod node;
mod produce;
mod single;
mod slices;

use std::fmt;
use std::path::Path;

use serde::Serialize;
use tidelog_tools::payload::Payload;

use crate::error::{Doing as _, Result};
use crate::nodes::{Nodes, Programs};
use crate::options::{KafkaPart, Options};
use crate::report::Target;
use crate::rounds::Stop;
use consume::{KafkaConsumer, Loopback, NativeConsumer};
use crowd::Crowd;
use node::Node;
use produce::{DiskBatches, KafkaProducers, NativeProducers, PRODUCERS, RECORDS};
use single::{IN_FLIGHT, KafkaSingles, NativeSingles};
use slices::{Comparison, Line, Load, Slices};
use tidelog_wire::limits::KIB;

/// Name of the disk alone in reports.
const DISK: &str = "write + fdatasync of each batch";
/// Records that the consumers read, and with `--quick`.
const READ_RECORDS: u64 = 256_000;
const READ_RECORDS_QUICK: u64 = 32_000;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct KafkaReport {
    comparisons: Vec<Comparison>,
    /// Latency and memory with many connections.
    crowd: Option<Crowd>,
}

/// Starts a node, measures all loads, and stops it, also after an error.
pub(crate) fn run(options: &Options, folder: &Path) -> Result<KafkaReport> {
    let programs = match &options.programs {
        Some(programs) => Programs::in_folder(programs),
        None => Programs::build(folder.parent().unwrap_or(folder)),
    }?;
    let node = Node::of(Nodes::start(&programs, folder, 1)?)?;
    let stop = Stop::at_signals(node.runtime());
    let files =
        tempfile::Builder::new().prefix("bench-baselines-").tempdir_in(folder).doing("make a folder")?;
    let measuring = Measuring { node, slices: Slices::of(options), stop, files: files.path() };
    let value = Payload::new(1, KIB)?.value;
    let is_selected = |part| options.part.is_none_or(|only| only == part);
    let mut comparisons = Vec::new();
    if is_selected(KafkaPart::Produce) {
        comparisons.push(measuring.produce(&value)?);
    }
    if is_selected(KafkaPart::Consume) {
        comparisons
            .push(measuring.consume(&value, if options.quick { READ_RECORDS_QUICK } else { READ_RECORDS })?);
    }
    if is_selected(KafkaPart::Single) {
        comparisons.push(measuring.single(&value)?);
    }
    let crowd = is_selected(KafkaPart::Crowd).then(|| measuring.crowd(&value, options.quick));
    Ok(KafkaReport { comparisons, crowd: crowd.transpose()? })
}

struct Measuring<'a> {
    node: Node,
    slices: Slices,
    stop: Stop,
    files: &'a Path,
}

impl Measuring<'_> {
    fn compare(&self, name: &'static str, loads: &mut [Load<'_>]) -> Result<Comparison> {
        Comparison::measure(name, loads, &self.node, self.slices, &self.stop)
    }

    fn disk(&self, name: &str, records: u32) -> Result<DiskBatches> {
        let prefix = format!("{name}-");
        let folder =
            tempfile::Builder::new().prefix(&prefix).tempdir_in(self.files).doing("make a folder")?;
        DiskBatches::prepare(&folder.keep(), records, KIB)
    }

    fn produce(&self, value: &bytes::Bytes) -> Result<Comparison> {
        let topic = "bench-produce";
        self.node.create(topic, PRODUCERS)?;
        let mut disk = self.disk("batches", RECORDS)?;
        let mut both = [self.disk("raft-log", RECORDS)?, self.disk("segment", RECORDS)?];
        let mut native = NativeProducers::open(&self.node, topic, value)?;
        let mut kafka = KafkaProducers::open(&self.node, topic, value, PRODUCERS)?;
        let mut loads: [Load<'_>; 4] = [
            (DISK, &mut |length| disk.run(length)),
            ("the same to two files at once", &mut |length| produce::run_both(&mut both, length)),
            ("native clients", &mut |length| native.run(length)),
            ("Kafka clients", &mut |length| kafka.run(length)),
        ];
        let name = "four producers, batches of 1,000 records of 1 KiB, durable";
        let mut measured = self.compare(name, &mut loads)?;
        let rate = |line: &Line| line.records_per_second;
        measured.targets = vec![
            // The node stores each record twice.
            Target::at_least("records/s, x the disk with two copies", measured.ratio(3, 1, rate), 0.5),
            Target::at_least("records/s, x native clients", measured.ratio(3, 2, rate), 1.0),
        ];
        Ok(measured)
    }

    fn consume(&self, value: &bytes::Bytes, records: u64) -> Result<Comparison> {
        let topic = "bench-consume";
        self.node.create(topic, 1)?;
        produce::fill(&self.node, topic, value, records)?;
        let mut network = Loopback::open(u64::try_from(KIB).unwrap_or(1))?;
        let mut native = NativeConsumer::open(&self.node, topic)?;
        let mut kafka = KafkaConsumer::open(&self.node, topic)?;
        let mut loads: [Load<'_>; 3] = [
            ("the same bytes over TCP, from memory", &mut |length| network.run(length)),
            ("native client", &mut |length| native.run(length)),
            ("Kafka client", &mut |length| kafka.run(length)),
        ];
        let mut measured = self.compare("one consumer, data in the page cache", &mut loads)?;
        let ratio = measured.ratio(2, 1, |line| line.records_per_second);
        measured.targets = vec![Target::at_least("records/s, x the native client", ratio, 2.5)];
        Ok(measured)
    }

    fn single(&self, value: &bytes::Bytes) -> Result<Comparison> {
        let topic = "bench-single";
        self.node.create(topic, 1)?;
        let mut disk = self.disk("singles", u32::try_from(IN_FLIGHT).unwrap_or(1))?;
        let mut native = NativeSingles::open(&self.node, topic, value)?;
        let mut kafka = KafkaSingles::open(&self.node, topic, value, IN_FLIGHT)?;
        let mut loads: [Load<'_>; 3] = [
            (DISK, &mut |length| disk.run(length)),
            ("native client", &mut |length| native.run(length)),
            ("Kafka clients", &mut |length| kafka.run(length)),
        ];
        let mut measured = self.compare("64 single records of 1 KiB in flight", &mut loads)?;
        let (rate, cpu) = (
            measured.ratio(2, 1, |line| line.records_per_second),
            measured.ratio(2, 1, |line| line.node_us_per_record),
        );
        measured.targets = vec![
            Target::at_least("records/s, x the native client", rate, 1.5),
            Target::at_most("the node's processor time, x the native client", cpu, 0.6),
        ];
        Ok(measured)
    }

    fn crowd(&self, value: &bytes::Bytes, quick: bool) -> Result<Crowd> {
        let topic = "bench-crowd";
        self.node.create(topic, 2)?;
        crowd::measure(&self.node, topic, value, quick, &self.stop)
    }
}

impl fmt::Display for KafkaReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.comparisons.iter().try_for_each(|comparison| writeln!(out, "{comparison}"))?;
        self.crowd.iter().try_for_each(|crowd| write!(out, "{crowd}"))
    }
}
