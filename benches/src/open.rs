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

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use tidelog_engine::log::recovery::Mode;
use tidelog_engine::replica::LogConfig;
use tidelog_tools::measure::figures::{median, milliseconds};
use tidelog_tools::measure::report::Report;

use crate::new_folder;
use crate::options::Options;
use build::{CONFIG_SMALL, Directory};
use child::OpenCost;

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

/// Measures everything. Its data is in new folders below `folder`, which it removes again.
pub(crate) fn run(options: &Options, folder: &Path) -> Result<Report> {
    let quick = options.quick;
    let part = if quick { QUICK_PART } else { 1 };
    let mut open = Open { runs: if quick { RUNS_QUICK } else { RUNS }, folder, rows: Vec::new() };
    let segment_bytes = if quick { SEGMENT_BYTES_QUICK } else { SEGMENT_BYTES };
    let bytes = options.gib.saturating_mul(GIB) / part;
    open.large(segment_bytes, bytes.div_ceil(segment_bytes))?;
    open.many(Mode::Consensus, LOGS / part, "logs, consensus", Directory::grow_logs)?;
    open.many(Mode::Embedded, LOGS / part, "logs, embedded", Directory::grow_shared_logs)?;
    open.many(Mode::Consensus, SEGMENTS / part, "segments, consensus", Directory::grow_segments)?;
    Ok(Report::of("bench", "open: medians, each opening in a process of its own")
        .with("runs", open.runs)
        .table("rows", open.rows))
}

struct Open<'a> {
    runs: usize,
    folder: &'a Path,
    rows: Vec<Report>,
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
            let read = |_| build::forget(&dir.root).and_then(|()| build::read_through(&last));
            let baseline = median(&(0..self.runs).map(read).collect::<Result<Vec<_>>>()?);
            let name = format!("{segments} x {} MiB, unclean stop", segment_bytes >> 20);
            self.measure(&dir, config, &name, || dir.tear(&last), Some(baseline))?;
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
            self.measure(&dir, CONFIG_SMALL, &format!("{to} {what}"), || Ok(()), None)?;
        }
        Ok(())
    }

    fn directory(&self, mode: Mode) -> Result<(tempfile::TempDir, Directory)> {
        let folder = new_folder(self.folder)?;
        let dir = Directory::format(folder.path().join("data"), mode)?;
        Ok((folder, dir))
    }

    fn measure(
        &mut self,
        dir: &Directory,
        config: LogConfig,
        name: &str,
        prepare: impl Fn() -> Result<()>,
        baseline: Option<Duration>,
    ) -> Result<()> {
        let mut cold = Vec::new();
        let mut warm = Vec::new();
        build::settle(&dir.root)?;
        for _ in 0..self.runs {
            prepare()?;
            build::settle(&dir.root)?;
            build::forget(&dir.root)?;
            cold.push(child::open_in_a_process(dir, config)?);
            prepare()?;
            warm.push(child::open_in_a_process(dir, config)?);
        }

        let median_ms =
            |all: &[OpenCost]| milliseconds(median(&Vec::from_iter(all.iter().map(|one| one.took))));
        let one = warm.last().cloned().unwrap_or_default();
        let each = if one.logs > 1 { one.logs } else { one.segments };
        let row = Report::of("opened", name)
            .with("logs", one.logs)
            .with("segments", one.segments)
            .with("cold_ms", median_ms(&cold))
            .with("warm_ms", median_ms(&warm))
            // The bytes that recovery verified, and a plain, cold read of the last segment.
            .with("walked_mib", one.walked_bytes >> 20)
            .with("baseline_ms", baseline.map(milliseconds))
            // The memory after a warm opening, also for each log, or for each segment of a single log.
            .with("resident_kib", one.resident_kib)
            .with("heap_kib", one.heap_bytes >> 10)
            .with("heap_bytes_each", one.heap_bytes / each.max(1))
            .with("all_headers_ms", one.all_headers.map(milliseconds));

        // A run takes minutes, so it shows its progress.
        eprintln!("{name}: cold {} ms, warm {} ms", median_ms(&cold), median_ms(&warm));
        self.rows.push(row);
        Ok(())
    }
}
