//! Crash enumeration: builds the states that a crash may leave on disk, and checks the recovery
//! from each.
//!
//! 1. A [`scenario::Scenario`] runs on a [`recorder::Recorder`]. The recorder logs every file
//!    operation, and between them the guarantees that the workload received (acknowledged,
//!    recorded, removed).
//! 2. [`states`] replays the operations up to each point on a simulated disk, and builds the states
//!    that a crash may leave there. If there are few, it builds all of them. Otherwise it builds
//!    systematic ones (one change lost, or only one change kept) and a seeded sample. The simulated
//!    disk, `tidelog_engine::storage::sim_disk`, defines the possible states. The cluster simulation uses
//!    the same disk model.
//! 3. [`check`] opens each state like a new process and checks the guarantees. It opens the state
//!    again, continues the workload, and simulates another power failure. For some states it also
//!    records the recovery and crashes the recovery itself.
//! 4. [`run`] distributes the points over threads and adds up the results. The results do not
//!    depend on the order of the threads.
//!
//! Not here: faults other than crashes (the tests of the engine inject those), time, and the
//! network (`sim`).

mod check;
#[cfg(test)]
mod raft_contracts;
mod raft_files;
mod recorder;
mod replay;
mod report;
mod run;
mod scenario;
mod states;
mod trace;
mod workloads;

use std::io::{IsTerminal, Write};
use std::num::NonZeroUsize;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use recorder::SkippedSyncs;
use replay::State;
use report::Report;
use run::Plan;
use states::Effort;

/// Builds the states that a crash may leave on disk, and checks the recovery from each.
///
/// Records the file operations of several workloads. Then builds the states that a crash may leave
/// between any two operations: all of them if there are few, otherwise systematic ones and a seeded
/// sample. Opens and checks each state, opens it again, continues the workload, and simulates
/// another power failure. Also crashes some of the recoveries and checks the resulting states. See
/// docs/testing/crash-states.md.
#[derive(Debug, Parser)]
#[command(
    name = "tidelog-crash-states",
    version,
    after_help = "EXIT CODES:\n  0  every guarantee was kept\n  1  one was not; each is printed with the command that repeats it\n  2  wrong usage"
)]
struct Arguments {
    /// Run the smaller set of states that is part of `cargo xtask verify --long`.
    #[arg(long)]
    quick: bool,
    /// Run only this workload. Repeatable.
    #[arg(long, value_name = "NAME", value_parser = workload)]
    workload: Vec<String>,
    /// Build one state again, as printed for a violation, and show its files.
    #[arg(long, value_name = "STATE", conflicts_with_all = ["quick", "workload"])]
    replay: Option<State>,
    /// Run with this seeded defect, which the checks must find.
    #[arg(long, value_enum)]
    defect: Option<Defect>,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    /// Number of threads. Default: number of processors + 1, because raft-engine also uses threads
    /// of its own.
    #[arg(long)]
    threads: Option<NonZeroUsize>,
}

/// A seeded defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Defect {
    /// File syncs do nothing and report success.
    NoFileSyncs,
    /// Directory syncs do nothing and report success.
    NoDirectorySyncs,
    /// Recovery does not sync the tail that it keeps.
    SkipRecoveredTailSync,
}

fn workload(text: &str) -> Result<String, String> {
    if workloads::NAMES.contains(&text) {
        Ok(text.to_owned())
    } else {
        Err(format!("unknown workload: choose from {}", workloads::NAMES.join(", ")))
    }
}

impl Arguments {
    fn plan(&self) -> Plan {
        let skipped_syncs = match self.defect {
            Some(Defect::NoFileSyncs) => SkippedSyncs::FileSyncs,
            Some(Defect::NoDirectorySyncs) => SkippedSyncs::DirectorySyncs,
            None | Some(Defect::SkipRecoveredTailSync) => SkippedSyncs::Nothing,
        };
        let (first, again_one_in, again, again_points) = if self.quick {
            (
                Effort { exhaustive: 32, systematic: 4, seeds: 19 },
                307,
                Effort { exhaustive: 4, systematic: 2, seeds: 2 },
                2,
            )
        } else {
            (
                Effort { exhaustive: 512, systematic: 32, seeds: 345 },
                307,
                Effort { exhaustive: 16, systematic: 4, seeds: 6 },
                6,
            )
        };
        Plan {
            points_one_in: 1,
            first,
            again_one_in,
            again,
            again_points,
            threads: self.threads(),
            skipped_syncs,
        }
    }

    fn threads(&self) -> NonZeroUsize {
        let processors = || std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        self.threads.unwrap_or_else(|| processors().saturating_add(1))
    }

    fn skips_sync(&self) -> bool {
        self.defect == Some(Defect::SkipRecoveredTailSync)
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let done = match &arguments.replay {
        Some(state) => replay(state, &arguments),
        None => enumerate(&arguments),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the duration is for information only")]
fn enumerate(arguments: &Arguments) -> std::io::Result<bool> {
    let began = std::time::Instant::now();
    let plan = arguments.plan();
    let mut outcomes = Vec::new();
    let asked =
        |name: &str| arguments.workload.is_empty() || arguments.workload.iter().any(|one| one == name);

    for name in workloads::NAMES.into_iter().filter(|name| asked(name)) {
        let bar = bar(name);
        let done = |points, of| {
            bar.set_length(u64::try_from(of).unwrap_or(u64::MAX));
            bar.inc(u64::try_from(points).unwrap_or(0));
        };
        let outcome = workloads::run_named(name, &plan, arguments.skips_sync(), &done);
        bar.finish_and_clear();

        match outcome {
            Some(Ok(outcome)) => outcomes.push(outcome),
            Some(Err(broken)) => return Err(std::io::Error::other(format!("workload {name}: {broken}"))),
            None => return Err(std::io::Error::other(format!("workload {name} is missing"))),
        }
    }

    let defect = arguments.defect.and_then(|defect| defect.to_possible_value());
    let defect = defect.map(|defect| defect.get_name().to_owned());
    let report = Report::new(&outcomes, began.elapsed().as_secs_f64(), defect);
    let mut out = std::io::stdout().lock();
    if arguments.json {
        serde_json::to_writer_pretty(&mut out, &report)?;
        writeln!(out)?;
    } else {
        write!(out, "{report}")?;
    }
    Ok(report.all.violations == 0)
}

fn bar(name: &'static str) -> ProgressBar {
    let bar = ProgressBar::no_length().with_message(name);
    if let Ok(style) = ProgressStyle::with_template("{msg:>10} {wide_bar} {pos}/{len} points, {eta}") {
        bar.set_style(style);
    }
    if !std::io::stderr().is_terminal() {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    bar
}

fn replay(state: &State, arguments: &Arguments) -> std::io::Result<bool> {
    let replayed = workloads::replay(state, arguments.plan().skipped_syncs, arguments.skips_sync());
    let replayed = match replayed {
        Some(Ok(replayed)) => replayed,
        Some(Err(broken)) => return Err(std::io::Error::other(broken)),
        None => return Err(std::io::Error::other(format!("unknown workload `{}`", state.workload))),
    };
    let mut out = std::io::stdout().lock();
    writeln!(out, "last operations before the crash:")?;
    for operation in &replayed.operations {
        writeln!(out, "{operation}")?;
    }

    writeln!(out, "files after the crash:")?;
    for file in &replayed.files {
        writeln!(out, "       {file}")?;
    }

    match &replayed.broken {
        None => writeln!(out, "no violation")?,
        Some(broken) => writeln!(out, "BROKEN: {broken}")?,
    }
    Ok(replayed.broken.is_none())
}

#[cfg(test)]
mod tests;
