//! Benchmarks, each with the hardware baseline of the machine in the same run.
//!
//! `cargo bench -p tidelog-benches` runs these programs, thin wrappers of [`run`] except `micro`:
//! - [`engine`]: a durable append to the embedded engine. The baseline writes and syncs the same
//!   bytes.
//! - [`codecs`]: the verification of records before an append, for each codec.
//! - [`embedded`]: durable appends of 100 bytes to a `Log`, by 1 and by 16 threads, beside other
//!   embedded stores.
//! - `micro`: single operations of an embedded log, measured by criterion.
//! - [`open`], only if it is named: opening a large log, many logs and many segments, and the
//!   memory that they use.
//!
//! 1. All operations take turns, the baselines too: see `rounds` and `slices`.
//! 2. The time of an operation is divided by that of its baseline in the same rounds.
//! 3. Each run removes the files that it wrote, also after an error.
//!
//! The data is in cargo's target directory, and so on a disk and not in memory.
//!
//! Not here: acknowledged appends to a cluster, see `tidelog bench append` and `tidelog bench kafka`.

mod clock;
mod codecs;
mod embedded;
mod engine;
mod open;
mod options;
#[cfg(feature = "peers")]
mod peers;
mod rounds;
mod slices;
mod storage;
mod writers;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{Parser as _, ValueEnum as _};
pub use options::{Bench, Options};
use tempfile::TempDir;

/// Runs `bench` with the arguments of the command line and prints its report. Its data is in
/// `folder`, which is created if needed. After an error it prints no figures, because half a run means
/// nothing.
pub fn run(bench: Bench, folder: &str) -> ExitCode {
    match try_run(bench, Path::new(folder)) {
        Ok(text) => {
            text.into_iter().for_each(|text| println!("{text}"));
            ExitCode::SUCCESS
        }
        Err(error) => {
            let name = bench.to_possible_value();
            eprintln!("{}: {error:#}", name.as_ref().map_or("", |name| name.get_name()));
            ExitCode::FAILURE
        }
    }
}

/// Returns the report, or `None` if the arguments name other benchmarks.
fn try_run(bench: Bench, folder: &Path) -> Result<Option<String>> {
    if bench == Bench::Open
        && let Some(answer) = open::child::answer(&std::env::args().skip(1).collect::<Vec<_>>())
    {
        return answer.map(Some);
    }

    let options = Options::parse();
    if !options.selects(bench) {
        return Ok(None);
    }

    tidelog_tools::files::create_folder(folder)?;
    let report = match bench {
        Bench::Engine => engine::run(&options, folder)?,
        Bench::Codecs => codecs::run(&options)?,
        Bench::Embedded => embedded::run(&options, folder)?,
        // criterion drives it: see `benches/micro.rs`.
        Bench::Micro => return Ok(None),
        Bench::Open => open::run(&options, folder)?,
    };
    Ok(Some(if options.json { serde_json::to_string(&report)? } else { report.to_string() }))
}

/// Creates a folder below `parent`. Dropping the result removes it.
fn new_folder(parent: &Path) -> Result<TempDir> {
    TempDir::with_prefix_in("bench-", parent).context("make a folder")
}
