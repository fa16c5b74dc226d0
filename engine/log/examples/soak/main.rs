//! Soak test: uses an embedded engine on real files for as long as requested, and checks its
//! guarantees.
//!
//! 1. Eight writers append to six logs, with tiny and normal segments, durably and not. Readers
//!    follow and verify every record. Maintenance threads trim, delete a log and create its next
//!    generation, and read complete logs. See [`work`].
//! 2. Every few seconds a round ends: by a clean close, by dropping the engine, or by SIGKILL. A
//!    round that is killed runs in its own process, which reports what was acknowledged: see
//!    [`child`]. After the last two, the test sometimes writes random bytes after the last frame of
//!    a log. See [`rounds`].
//! 3. The directory is opened again and every log is read from its start. It must begin and end
//!    where the acknowledgements say. Then the next round begins.
//!
//! The content of a record depends only on its generation, its writer and its number: see
//! [`model`]. Between rounds, with nothing open, the test measures file descriptors, memory,
//! threads and disk usage. It prints them with the rule for growth: see [`samples`].
//!
//! `cargo xtask soak-engine` builds and runs this. Exit codes: 0 if nothing was found, 1 for a
//! violation, for growth, or for too few rounds to judge growth (unless `--short` is given), 2 for
//! invalid arguments.

mod child;
mod clock;
mod model;
mod rounds;
mod samples;
mod work;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

/// Uses an embedded engine for minutes and checks its guarantees.
#[derive(Clone, Debug, Parser)]
#[command(name = "cargo xtask soak-engine")]
struct Arguments {
    /// Duration in minutes.
    #[arg(long, default_value_t = 30)]
    minutes: u64,
    /// Duration in seconds, instead of minutes.
    #[arg(long)]
    seconds: Option<u64>,
    /// Seconds per round. After each, everything is closed or dropped and opened again.
    #[arg(long, default_value_t = 10)]
    round_seconds: u64,
    /// Seed for the choices of all threads.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Parent of the scratch directory, which is removed at the end, or kept if something was
    /// found.
    #[arg(long, default_value = "target/soak")]
    dir: PathBuf,
    /// Succeeds even if there were too few rounds to judge growth.
    #[arg(long)]
    short: bool,
    /// Prints the result as JSON.
    #[arg(long)]
    json: bool,
    /// Data directory of a child process. Set by the soak itself.
    #[arg(long, hide = true)]
    child: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(data) = &arguments.child {
        if let Err(problem) = child::work(data, arguments.seed) {
            eprintln!("soak-engine: a child: {problem}");
        }
        return ExitCode::FAILURE;
    }

    let length = arguments.seconds.map_or(Duration::from_secs(arguments.minutes * 60), Duration::from_secs);
    let outcome = match rounds::run(&arguments, length) {
        Ok(outcome) => outcome,
        Err(problem) => {
            eprintln!("soak-engine: {problem}");
            return ExitCode::FAILURE;
        }
    };

    if arguments.json {
        println!("{}", outcome.json());
    } else {
        print!("{}", outcome.table());
    }
    if outcome.is_good() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
