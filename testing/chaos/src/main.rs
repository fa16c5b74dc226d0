//! Chaos test: injects faults into a cluster of real `tidelogd` processes under load, and then
//! checks every acknowledged record on every node.
//!
//! The simulation (`testing/sim`) injects far more faults into the same consensus core, and much faster.
//! This test covers the parts that the simulation replaces: processes, threads, sockets,
//! certificates, files, real time and the client. It also simulates power failures below the file
//! system.
//!
//! - [`cluster`] starts and stops processes. [`network`] is the proxy between them, [`disk`] the
//!   file system below them.
//! - [`load`] writes records, and stores their outcomes in the [ledger](tidelog_tools::ledger).
//! - [`run`] selects the faults with a seed. [`faults`], `members` and `power` inject them.
//! - [`keys`] has the master keys of an encrypted run, and searches its files for plain records.
//! - [`returns`] measures how nodes recover: the time after a kill, and the cost of catching up
//!   after a long time offline.
//! - [`check`] reads all replicas, the [checker](tidelog_tools::checker) finds the violations, and
//!   [`report`] prints them.
//! - [`disaster`] is a test of its own: it loses whole clusters, and restores them from the archive.
//! - [`counter`] is a writer for the check `linearizability`.
//!
//! Exit codes: 0 no violation, and within the limits; 1 a violation, an omitted kind of fault, or a limit
//! exceeded; 2 wrong usage; 3 this machine cannot run the test.

mod check;
mod cluster;
mod counter;
mod disaster;
mod disk;
mod error;
mod faults;
mod keys;
mod load;
mod members;
mod network;
mod power;
mod report;
mod returns;
mod run;
mod test_cluster;
mod wait;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use indicatif::ProgressBar;
use serde::Serialize;
use tidelog_tools::files::remove_folder;
use tidelog_tools::signals::interrupted;

use error::ChaosError;
use returns::{after_kill, catch_up};
use run::{Plan, RunFlags};

/// Message after an interrupt.
const INTERRUPTED: &str = "interrupted; killed the nodes and unmounted the disks";
/// Exit code if this machine cannot run the test.
const NOT_DONE: u8 = 3;

/// Injects faults into a cluster of real processes under load, and checks every acknowledged
/// record.
#[derive(Debug, Parser)]
#[command(name = "tidelog-chaos", version)]
struct Arguments {
    /// Runs another test or a measurement instead.
    #[command(subcommand)]
    task: Option<Task>,
    #[command(flatten)]
    plan: Plan,
    /// Parent folder for the files of the run. The run deletes its files if it passes.
    #[arg(long, global = true, default_value = ".")]
    dir: PathBuf,
    /// Path of the server program. Default: `tidelogd` next to this program.
    #[arg(long, global = true)]
    tidelogd: Option<PathBuf>,
    /// Print the report as JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Task {
    /// Lose all nodes after a random history, restore the cluster from its archive, and check it.
    Disaster(disaster::Options),
    /// Read and raise a counter in a running cluster, by the commands on the standard input.
    Counter(counter::Options),
    /// Measure how a follower catches up after a long time offline: the fetched and the missing
    /// bytes, and the memory of all nodes.
    CatchUp {
        /// MiB to write while the follower is offline.
        #[arg(long, default_value_t = 1024)]
        mib: u64,
        /// Number of channels to delete and create again meanwhile.
        #[arg(long, default_value_t = 20)]
        channels: u64,
    },
    /// Measure the time until a killed node with much data is ready again.
    AfterKill {
        /// Size of the node's data in MiB.
        #[arg(long, default_value_t = 10_240)]
        mib: u64,
        /// Number of kills.
        #[arg(long, default_value_t = 5)]
        rounds: u64,
    },
}

fn main() -> ExitCode {
    match begin(&Arguments::parse()) {
        Ok((text, is_good)) => {
            println!("{text}");
            if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(NOT_DONE)
        }
    }
}

/// Runs the test or a measurement. Returns its report, and whether it passed.
fn begin(arguments: &Arguments) -> Result<(String, bool), Box<dyn std::error::Error>> {
    let seed = arguments.plan.seed.unwrap_or_else(|| fastrand::u32(..).into());
    let beside = std::env::current_exe()?.with_file_name("tidelogd");
    let server = std::path::absolute(arguments.tidelogd.as_ref().unwrap_or(&beside))?;
    let (name, is_quiet) = match &arguments.task {
        Some(Task::Disaster(_) | Task::Counter(_)) => ("run".to_owned(), true),
        Some(Task::CatchUp { .. } | Task::AfterKill { .. }) | None => (format!("seed-{seed}"), false),
    };
    let dir = std::path::absolute(&arguments.dir)?.join(format!("{name}-{}", std::process::id()));

    if !is_quiet {
        eprintln!("seed {seed}, below {}", dir.display());
    }

    let place = RunFlags { seed, server, dir };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let progress =
        if arguments.json || is_quiet { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
    progress.enable_steady_tick(Duration::from_millis(200));

    let outcome: Result<_, Box<dyn std::error::Error>> = runtime.block_on(async {
        tokio::select! {
            outcome = Box::pin(execute(arguments, &place, &progress)) => outcome.map_err(Into::into),
            ended = interrupted() => Err(ended.map_or_else(Into::into, |()| INTERRUPTED.into())),
        }
    });

    progress.finish_and_clear();
    let (text, is_good) = outcome?;
    if is_good && place.dir.exists() {
        remove_folder(&place.dir)?;
    }
    Ok((text, is_good))
}

async fn execute(
    arguments: &Arguments,
    place: &RunFlags,
    progress: &ProgressBar,
) -> Result<(String, bool), ChaosError> {
    let json = arguments.json;
    match &arguments.task {
        None => {
            let report = run::run(&arguments.plan, place, progress, json).await?;
            Ok((shown(&report, json, report.text()), report.is_good()))
        }
        Some(Task::Disaster(options)) => {
            let summary = disaster::run(options, place).await?;
            Ok((shown(&summary, json, summary.text()), summary.is_good()))
        }
        Some(Task::Counter(options)) => counter::serve(options).await.map(|()| (String::new(), true)),
        Some(Task::CatchUp { mib, channels }) => {
            let (report, is_good) = catch_up::run(place, mib << 20, *channels, progress).await?;
            Ok((shown(&report, json, report.to_string()), is_good))
        }
        Some(Task::AfterKill { mib, rounds }) => {
            let (report, is_good) = after_kill::run(place, mib << 20, *rounds, progress).await?;
            Ok((shown(&report, json, report.to_string()), is_good))
        }
    }
}

fn shown(report: &impl Serialize, json: bool, text: String) -> String {
    if json { serde_json::to_string(report).unwrap_or_default() } else { text }
}
