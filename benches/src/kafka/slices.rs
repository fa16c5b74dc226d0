//! Compares load generators: they take turns in slices of time.
//!
//! Disks have fast and slow phases, so each load gets several slices, in an order that alternates.
//! Before each slice the system writes everything to the disk, so that no load pays for the one
//! before it.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use tidelog_tools::figures::{float, ratio};

use super::node::Node;
use crate::clock;
use crate::error::{BenchError, Result};
use crate::options::Options;
use crate::report::Target;
use crate::rounds::Stop;

/// A load generator, or a baseline, with its name in the report. It works for about the given time, and
/// returns the number of records that are done. Nothing is under way on return.
pub(super) type Load<'a> = (&'static str, &'a mut dyn FnMut(Duration) -> Result<u64>);

/// How long to measure.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slices {
    turns: u32,
    length: Duration,
}

impl Slices {
    pub(super) const fn of(options: &Options) -> Self {
        match options.quick {
            true => Self { turns: 1, length: Duration::from_secs(1) },
            false => Self { turns: 4, length: Duration::from_secs(3) },
        }
    }
}

/// What one load achieved.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Line {
    name: &'static str,
    pub(crate) records_per_second: f64,
    /// Processor time of the node.
    pub(crate) node_us_per_record: f64,
    /// What the node has written to files.
    node_kib_per_record: f64,
    #[serde(skip)]
    records: u64,
    #[serde(skip)]
    took: Duration,
    #[serde(skip)]
    node: NodeUse,
}

/// What the node has used so far.
#[derive(Clone, Copy, Debug, Default)]
struct NodeUse {
    cpu: Duration,
    written_bytes: u64,
}

impl NodeUse {
    fn of(node: &Node) -> Result<Self> {
        Ok(Self { cpu: node.cpu()?, written_bytes: node.written_bytes()? })
    }

    fn add(&mut self, from: Self, to: Self) {
        self.cpu += to.cpu.saturating_sub(from.cpu);
        self.written_bytes += to.written_bytes.saturating_sub(from.written_bytes);
    }
}

impl Line {
    fn new(name: &'static str) -> Self {
        let (records_per_second, node_us_per_record, node_kib_per_record) = (0.0, 0.0, 0.0);
        let (records, took, node) = (0, Duration::ZERO, NodeUse::default());
        Self { name, records_per_second, node_us_per_record, node_kib_per_record, records, took, node }
    }

    fn add(&mut self, records: u64, took: Duration, (from, to): (NodeUse, NodeUse)) {
        self.records += records;
        self.took += took;
        self.node.add(from, to);
        let records = float(self.records.max(1));
        self.records_per_second = (records / self.took.as_secs_f64()).round();
        self.node_us_per_record = ratio(self.node.cpu.as_secs_f64() * 1e6, records);
        self.node_kib_per_record = ratio(float(self.node.written_bytes / 1024), records);
    }
}

impl fmt::Display for Line {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, records_per_second, node_us_per_record, node_kib_per_record, .. } = self;
        write!(out, "{name:40} {records_per_second:>9} records/s; the node uses ")?;
        write!(out, "{node_us_per_record:>6.2} us and writes {node_kib_per_record:>5.2} KiB for each")
    }
}

/// The figures of loads that were measured together.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Comparison {
    /// What the loads did.
    name: &'static str,
    /// One line for each load.
    lines: Vec<Line>,
    pub(crate) targets: Vec<Target>,
}

impl Comparison {
    /// Measures all loads. Each runs once before, to warm up.
    pub(super) fn measure(
        name: &'static str,
        loads: &mut [Load<'_>],
        node: &Node,
        slices: Slices,
        stop: &Stop,
    ) -> Result<Self> {
        eprintln!("measuring: {name}");
        let mut lines: Vec<Line> = loads.iter().map(|(name, _)| Line::new(name)).collect();
        for turn in 0..=slices.turns {
            let slice = |(_, run): &mut Load<'_>, line: &mut Line| {
                stop.check()?;
                rustix::fs::sync();
                let length = if turn == 0 { slices.length / 4 } else { slices.length };
                let from = NodeUse::of(node)?;
                let (done, took) = clock::timed(|| run(length));
                let (done, to) = (done?, NodeUse::of(node)?);
                if turn > 0 {
                    line.add(done, took, (from, to));
                }
                Ok::<_, BenchError>(())
            };
            let mut pairs = loads.iter_mut().zip(&mut lines);
            if turn % 2 == 0 {
                pairs.try_for_each(|(load, line)| slice(load, line))?;
            } else {
                pairs.rev().try_for_each(|(load, line)| slice(load, line))?;
            }
        }
        Ok(Self { name, lines, targets: Vec::new() })
    }

    /// The ratio of two loads.
    pub(super) fn ratio(&self, of: usize, to: usize, figure: fn(&Line) -> f64) -> f64 {
        let of_line = |at: usize| self.lines.get(at).map_or(0.0, figure);
        ratio(of_line(of), of_line(to))
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "kafka: {}", self.name)?;
        self.lines.iter().try_for_each(|line| writeln!(out, "  {line}"))?;
        self.targets.iter().try_for_each(|target| writeln!(out, "  {target}"))
    }
}
