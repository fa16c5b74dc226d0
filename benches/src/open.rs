//! `open`: how long an engine takes to open its logs, and how much memory they use then.
//!
//! - One embedded log of several GiB after a crash that tore its last append. Recovery reads only
//!   the last segment, so the baseline reads that file.
//! - Many logs, of a replica and embedded, each with a few batches.
//! - One log with many segments, and the cost of reading all their headers, which opening does not
//!   do.
//!
//! Each is measured at a quarter, half and all of its size, to show how it grows. Several processes
//! open it once each, and the report has the median: see `child`. Before a *cold* opening, the
//! system drops the files from its cache; the *warm* one follows at once. Directories stay in the
//! cache in both.
//!
//! Not here: the cost of writing the data. It is written without syncs and synced once at the end.

pub(crate) mod build;
pub(crate) mod child;

use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tidelog_engine::log::recovery::Mode;
use tidelog_engine::replica::LogConfig;
use tidelog_tools::figures::{median, milliseconds};

use crate::error::{Doing as _, Result};
use crate::options::Options;
use build::{CONFIG_SMALL, Directory};
use child::Opened;

/// Openings of each kind, without `--quick`.
const RUNS: usize = 3;
const RUNS_QUICK: usize = 2;
/// Number of logs, and of segments of one log.
const LOGS: u64 = 10_000;
const SEGMENTS: u64 = 100_000;
/// Divisor of these numbers with `--quick`.
const QUICK_PART: u64 = 20;
const GIB: u64 = 1 << 30;
/// Bytes of a segment of the large log, without and with `--quick`.
const SEGMENT_BYTES: u64 = GIB;
const SEGMENT_BYTES_QUICK: u64 = 64 << 20;

/// The figures of one size.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Row {
    name: String,
    logs: u64,
    segments: u64,
    /// Bytes that recovery verified.
    walked_bytes: u64,
    /// Medians.
    cold_ms: f64,
    warm_ms: f64,
    /// After a warm opening.
    resident_kib: u64,
    heap_bytes: u64,
    /// The same per log, or per segment of a single log.
    heap_bytes_each: u64,
    /// Figures to compare with.
    note: String,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct OpenReport {
    bench: &'static str,
    /// Openings of each kind.
    runs: usize,
    rows: Vec<Row>,
}

/// Measures everything. Its data is in new folders below `folder`, which it removes again.
pub(crate) fn run(options: &Options, folder: &Path) -> Result<OpenReport> {
    let quick = options.quick;
    let part = if quick { QUICK_PART } else { 1 };
    let mut open = Open { runs: if quick { RUNS_QUICK } else { RUNS }, folder, rows: Vec::new() };
    let segment_bytes = if quick { SEGMENT_BYTES_QUICK } else { SEGMENT_BYTES };
    let bytes = options.gib.saturating_mul(GIB) / part;
    open.large(segment_bytes, bytes.div_ceil(segment_bytes))?;
    open.many(Mode::Consensus, LOGS / part, "logs, consensus", Directory::grow_logs)?;
    open.many(Mode::Embedded, LOGS / part, "logs, embedded", Directory::grow_shared_logs)?;
    open.many(Mode::Consensus, SEGMENTS / part, "segments, consensus", Directory::grow_segments)?;
    Ok(OpenReport { bench: "open", runs: open.runs, rows: open.rows })
}

struct Open<'a> {
    runs: usize,
    folder: &'a Path,
    rows: Vec<Row>,
}

/// A quarter, half, and all of `count`.
fn sizes(all: u64) -> [u64; 3] {
    [(all / 4).max(1), (all / 2).max(1), all]
}

impl Open<'_> {
    fn large(&mut self, segment_bytes: u64, segments: u64) -> Result<()> {
        let (_folder, dir) = self.directory(Mode::Embedded)?;
        let config = LogConfig { segment_bytes, epoch_base: 0 };
        for segments in sizes(segments) {
            dir.grow_large(config, segments)?;
            // The system does not drop unsynced pages from its cache.
            build::settle(&dir.root)?;
            let last = dir.last_segment()?;
            let baseline = self.median(|| {
                build::forget(&dir.root)?;
                build::read_through(&last)
            })?;
            let name = format!("{segments} x {} MiB, unclean stop", segment_bytes >> 20);
            let tear = || dir.tear(&last);
            let note = format!("cold baseline, reading the last segment: {:.1} ms", milliseconds(baseline));
            self.measure(&dir, config, name, tear, note)?;
        }
        Ok(())
    }

    /// Measures a directory with some of `all` things, which `grow` adds.
    fn many(
        &mut self,
        mode: Mode,
        all: u64,
        what: &str,
        grow: impl Fn(&Directory, Range<u64>) -> Result<()>,
    ) -> Result<()> {
        let (_folder, dir) = self.directory(mode)?;
        let mut from = 0;
        for to in sizes(all) {
            grow(&dir, from..to)?;
            from = to;
            self.measure(&dir, CONFIG_SMALL, format!("{to} {what}"), || Ok(()), String::new())?;
        }
        Ok(())
    }

    fn directory(&self, mode: Mode) -> Result<(tempfile::TempDir, Directory)> {
        let folder = tempfile::Builder::new().prefix("bench-open-").tempdir_in(self.folder);
        let folder = folder.doing("make a folder")?;
        let dir = Directory::format(folder.path().join("data"), mode)?;
        Ok((folder, dir))
    }

    fn measure(
        &mut self,
        dir: &Directory,
        config: LogConfig,
        name: String,
        prepare: impl Fn() -> Result<()>,
        note: String,
    ) -> Result<()> {
        let (mut cold, mut warm) = (Vec::new(), Vec::new());
        build::settle(&dir.root)?;
        for _ in 0..self.runs {
            prepare()?;
            build::settle(&dir.root)?;
            build::forget(&dir.root)?;
            cold.push(child::open_in_a_process(dir, config)?);
            prepare()?;
            warm.push(child::open_in_a_process(dir, config)?);
        }
        let median_ms = |all: &[Opened]| {
            let times: Vec<_> = all.iter().map(|opened| Duration::from_micros(opened.open_us)).collect();
            milliseconds(median(&times))
        };
        let one = warm.last().cloned().unwrap_or_default();
        let each = if one.logs > 1 { one.logs } else { one.segments };
        let note = match one.look_us {
            Some(us) => {
                format!("looking at every segment, warm: {:.1} ms", milliseconds(Duration::from_micros(us)))
            }
            None => note,
        };
        let row = Row {
            name,
            logs: one.logs,
            segments: one.segments,
            walked_bytes: one.walked_bytes,
            cold_ms: median_ms(&cold),
            warm_ms: median_ms(&warm),
            resident_kib: one.resident_kib,
            heap_bytes: one.heap_bytes,
            heap_bytes_each: one.heap_bytes / each.max(1),
            note,
        };
        // A run takes minutes, so it shows its progress.
        eprintln!("{row}");
        self.rows.push(row);
        Ok(())
    }

    fn median(&self, mut once: impl FnMut() -> Result<Duration>) -> Result<Duration> {
        let mut all = Vec::new();
        for _ in 0..self.runs {
            all.push(once()?);
        }
        Ok(median(&all))
    }
}

impl fmt::Display for Row {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (walked_mib, heap_kib) = (self.walked_bytes >> 20, self.heap_bytes >> 10);
        write!(out, "  {:32} {:>9.1} {:>9.1} {:>9}", self.name, self.cold_ms, self.warm_ms, self.segments)?;
        write!(
            out,
            " {walked_mib:>12} {:>12} {heap_kib:>12} {:>7}",
            self.resident_kib, self.heap_bytes_each
        )?;
        write!(out, "  {}", self.note)
    }
}

impl fmt::Display for OpenReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "open: median of {} openings, each by a process of its own", self.runs)?;
        writeln!(
            out,
            "  {:32} {:>9} {:>9} {:>9} {:>12} {:>12} {:>12} {:>7}",
            "milliseconds, KiB", "cold", "warm", "segments", "walked MiB", "resident", "heap", "B each"
        )?;
        for row in &self.rows {
            writeln!(out, "{row}")?;
        }
        Ok(())
    }
}
