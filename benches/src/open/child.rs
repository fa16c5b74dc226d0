//! One opening in a process of its own, so that the memory of the process belongs to it alone.
//!
//! The process runs this program again with the path of the directory. It opens the engine and all
//! its logs, and prints the figures as one line of JSON.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use stats_alloc::INSTRUMENTED_SYSTEM;
use tidelog_engine::directory::{DataDirectory, Options};
use tidelog_engine::embedded;
use tidelog_engine::log::recovery::Mode;
use tidelog_engine::replica::{Engine, LogConfig, LogToOpen};
use tidelog_engine::storage::os::OsStorage;
use tidelog_tools::measure::usage;

use super::build::{Directory, GROUP};
use crate::clock;

/// The argument that tells this program to open a directory and print the figures.
const OPENED: &str = "--opened";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenCost {
    /// Time to open the engine and all logs.
    pub(crate) took: Duration,
    pub(crate) logs: u64,
    pub(crate) segments: u64,
    pub(crate) walked_bytes: u64,
    pub(crate) resident_kib: u64,
    pub(crate) heap_bytes: u64,
    /// Time to read the headers of every segment afterwards, if there is one log.
    pub(crate) all_headers: Option<Duration>,
}

/// Opens `dir` in another process.
pub(crate) fn open_in_a_process(dir: &Directory, config: LogConfig) -> Result<OpenCost> {
    let program = std::env::current_exe().context("find this program")?;
    let mode = match dir.mode {
        Mode::Consensus => "consensus",
        Mode::Embedded => "embedded",
    };
    let mut command = Command::new(&program);
    command.arg(OPENED).arg(mode).arg(config.segment_bytes.to_string()).arg(&dir.root);

    let output = command.output().context("start a process that opens the logs")?;
    ensure!(output.status.success(), "run {command:?}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).context("read what the opening process says")
}

/// The output of this process, if it was started for one opening.
pub(crate) fn answer(arguments: &[String]) -> Option<Result<String>> {
    let [first, mode, segment_bytes, dir] = arguments else { return None };
    if first != OPENED {
        return None;
    }

    let config = LogConfig { segment_bytes: segment_bytes.parse().ok()?, ..LogConfig::default() };
    let opened = match mode.as_str() {
        "consensus" => consensus(&PathBuf::from(dir)),
        _ => embedded(&PathBuf::from(dir), config),
    };
    Some(opened.and_then(|opened| serde_json::to_string(&opened).context("write JSON")))
}

fn consensus(dir: &Path) -> Result<OpenCost> {
    let before = heap_bytes();
    let (opened, took) = clock::timed(|| {
        let engine =
            Engine::open(Arc::new(OsStorage), dir, Options::new(clock::wall())).context("open the engine")?;
        let loaded = engine.load_checkpoint(GROUP).context("load the checkpoint")?;
        let logs = loaded.map(|loaded| loaded.newest.logs).unwrap_or_default();
        let wanted: Vec<LogToOpen<'_>> = logs
            .iter()
            .map(|log| LogToOpen { log: log.log, config: log.config, state: Some(&log.state) })
            .collect();

        // The recovery reports are dropped here, so that only the logs count.
        let opened: Result<Vec<_>, _> =
            engine.open_logs(&wanted).into_iter().map(|opened| opened.map(|(writer, _)| writer)).collect();
        anyhow::Ok((engine, opened.context("open a log")?))
    });

    let (engine, logs) = opened?;
    let mut told = tell(&engine, took, before)?;
    if let [writer] = logs.as_slice() {
        told.all_headers =
            Some(clock::time_of(|| writer.reader().inspect_all()).context("read all headers")?);
    }
    Ok(told)
}

fn embedded(dir: &Path, config: LogConfig) -> Result<OpenCost> {
    let before = heap_bytes();
    let (opened, took) = clock::timed(|| {
        let engine = embedded::Engine::open(Arc::new(OsStorage), dir, Options::new(clock::wall()))
            .context("open the engine")?;
        let wanted: Vec<_> =
            engine.logs_on_disk().context("list the logs")?.into_iter().map(|log| (log, config)).collect();
        let opened: Result<Vec<_>, _> =
            engine.open_logs(&wanted).into_iter().map(|opened| opened.map(|(log, _)| log)).collect();
        anyhow::Ok((engine, opened.context("open a log")?))
    });
    let (engine, _logs) = opened?;
    tell(&engine, took, before)
}

fn tell(engine: &DataDirectory, took: Duration, before: u64) -> Result<OpenCost> {
    let progress = engine.open_progress();
    Ok(OpenCost {
        took,
        logs: progress.logs_done,
        segments: progress.segments,
        walked_bytes: progress.bytes_walked,
        resident_kib: usage::resident_kib(std::process::id())
            .context("ask for the memory of this process")?,
        heap_bytes: heap_bytes().saturating_sub(before),
        all_headers: None,
    })
}

fn heap_bytes() -> u64 {
    let stats = INSTRUMENTED_SYSTEM.stats();
    u64::try_from(stats.bytes_allocated.saturating_sub(stats.bytes_deallocated)).unwrap_or(u64::MAX)
}
