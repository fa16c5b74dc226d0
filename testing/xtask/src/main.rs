//! `cargo xtask`: runs the gate and the other tasks of the project.
//!
//! `verify` runs the [`checks`]; `.ci/run` and the workflows call it. Each check is also a task, so
//! that you can repeat a failed one alone. A tool that a task needs is installed below the target
//! directory, never into the user's home.
//!
//! This program compiles before anything else can, so it has few and small dependencies. No crate of the
//! product depends on it.

mod arm64;
mod checks;
mod debian;
mod fuzzing;
mod gate;
mod programs;
mod queue;
mod release;
mod steps;
mod supervisor;
mod system;
mod tidy;
mod tree;
mod workflows;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use crate::programs::{Failure, Result, Workspace};
use crate::steps::{Simulator, TestSize};

/// Every task with its options and its purpose, as `--help` prints them. [`system::TASKS`] has further ones.
const TASKS: &[(&str, &str)] = &[
    ("demo [ARGS]", "build the programs, then kill the leader of a cluster while a client writes to it"),
    ("build", "build the programs and the tests"),
    (
        "test [--full] [--seed N] [TEXT...]",
        "run all tests, or those with a TEXT in their name; --full tries more cases, --seed others",
    ),
    (
        "verify [--long] [NAME...]",
        "run the gate, the longer checks or the named ones: --list [--json], --shard K/N, --seed N, --install",
    ),
    ("format", "check that rustfmt would change nothing"),
    ("tidy", "check rules of the tree that no compiler checks"),
    ("deny", "check licences, banned crates and sources of all dependencies"),
    ("advisories", "check all dependencies against today's security advisories"),
    (
        "features",
        "check that a server gets no feature for tests, and that demo and tests share their dependencies",
    ),
    ("lock-files", "check that the other workspaces with our crates have current lock files"),
    ("workflows", "check the workflows for GitHub Actions with actionlint"),
    ("ruff", "lint the Python of testing/system and packaging, and check its formatting"),
    ("clippy", "lint every target; a warning is an error"),
    ("clippy-variants", "lint a server without seeded defects, that of the demo, one with traces, and more"),
    ("docs", "build the documentation of every crate; a broken link is an error"),
    ("book", "render docs/ with a search, to TARGET/book/index.html"),
    (
        "simulation [--seeds A..B]",
        "simulate a cluster with injected faults, once for each seed; --optimized for many",
    ),
    (
        "mirror-simulation [ARGS]",
        "simulate two clusters with a mirror, promotion and failover; --optimized for many seeds",
    ),
    (
        "crash-states [--quick] [ARGS]",
        "recover from the disk states that a crash can leave; see docs/testing/crash-states.md",
    ),
    ("defects", "switch on each seeded bug; the simulation must detect it"),
    ("fuzz [--seconds N] [--target T]", "run each fuzz target, or one, for N seconds"),
    (
        "interleavings [ARGS]",
        "run the engine's threads in many orders: --iterations N, --scenario NAME, --schedule S",
    ),
    ("soak-engine [ARGS]", "load the embedded engine on real files for 30 minutes: --minutes N, --short"),
    ("chaos [ARGS]", "inject faults into real processes under load; see docs/testing/chaos.md"),
    (
        "disaster [ARGS]",
        "lose and restore whole clusters: --seeds A..B, --jobs N; see docs/testing/disaster.md",
    ),
    ("package [--programs DIR]", "make the tar file, the Debian package and the SBOM in TARGET/packages"),
    ("release-tag TAG", "check that TAG names the version of the crates"),
    (
        "publish TAG|--dry-run [--install]",
        "make a release and its image from the packages in TARGET/downloads",
    ),
    ("arm64 [ARGS]", "cross-compile the programs of the demo for arm64, and run the demo under qemu-user"),
    ("crates", "pack the public crates, and compile each from its archive"),
    ("examples", "copy the examples of the server out of the workspace, and compile them there"),
    (
        "slow-readers [--programs DIR]",
        "measure the memory of a node with 200 slow readers of each of four front-ends",
    ),
    ("catch-up [ARGS]", "measure how a node catches up with 1 GiB: --mib N, --channels N, --json"),
    ("after-kill [ARGS]", "measure how a killed node with 10 GiB restarts: --mib N, --rounds N, --json"),
];

/// The work of a task without options.
type Task = fn(&Workspace) -> Result<()>;

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let result = match arguments.split_first() {
        Some((first, rest)) if first == supervisor::COMMAND => supervisor::supervise(rest),
        Some(_) | None => start(pico_args::Arguments::from_vec(arguments)).map(|()| ExitCode::SUCCESS),
    };
    result.unwrap_or_else(|failure| {
        eprintln!("error: {failure}");
        ExitCode::from(failure.exit_code())
    })
}

/// Runs the task that the first argument names, or prints the help.
fn start(mut arguments: pico_args::Arguments) -> Result<()> {
    match arguments.subcommand()? {
        Some(task) => run(&Workspace::find()?, &task, arguments),
        None if arguments.contains(["-h", "--help"]) => {
            print!("{}", help());
            Ok(())
        }
        None => Err(Failure::Usage { problem: "the first argument must be a task".to_owned() }),
    }
}

fn help() -> String {
    let mut help = "Usage: cargo xtask TASK [OPTIONS]\n\n".to_owned();
    for (usage, about) in TASKS {
        help.push_str(&format!("  {usage:<34} {about}\n"));
    }

    for system::Task { name, about, .. } in system::TASKS {
        help.push_str(&format!("  {:<34} {about}\n", format!("{name} [ARGS]")));
    }

    help.push_str("\nThe task passes ARGS to the program that it starts. Add --help to list them.\n");
    help.push_str(
        "From `kafka-clients` on, that is pytest: -k selects tests, and --programs DIR replaces the build.\n",
    );
    help
}

/// Runs the task `name`. Rejects unknown arguments before it starts anything.
fn run(workspace: &Workspace, name: &str, mut options: pico_args::Arguments) -> Result<()> {
    if let Some(task) = system::TASKS.iter().find(|task| task.name == name) {
        return task.run(workspace, programs_option(&mut options)?, &options.finish());
    }
    match name {
        "demo" => steps::demo(workspace, &options.finish()),
        "package" => {
            let programs = programs_option(&mut options)?;
            reject_remaining(options)?;
            steps::package(workspace, programs)
        }
        "release-tag" => {
            let tag: String = options.free_from_str()?;
            reject_remaining(options)?;
            release::check_tag(&tag)
        }
        "publish" => release::publish(workspace, options),
        "arm64" => arm64::run(workspace, &options.finish()),
        "slow-readers" => {
            let programs = programs_option(&mut options)?;
            reject_remaining(options)?;
            steps::slow_readers(workspace, programs)
        }
        "interleavings" => steps::interleavings(workspace, &options.finish()),
        "soak-engine" => steps::soak_engine(workspace, &options.finish()),
        "catch-up" | "after-kill" => steps::measure_restart(workspace, name, &options.finish()),
        "mirror-simulation" => {
            steps::mirror_simulation(workspace, simulator_option(&mut options), &options.finish())
        }
        "crash-states" => steps::crash_states(workspace, &options.finish()),
        "chaos" => steps::chaos(workspace, &options.finish()),
        "disaster" => steps::disaster(workspace, &options.finish()),
        "verify" => checks::verify(workspace, options),
        "test" => {
            let seed = options.opt_value_from_str("--seed")?.unwrap_or(steps::GATE_TEST_SEED);
            let size = if options.contains("--full") { TestSize::Full } else { TestSize::Small };
            steps::test(workspace, seed, size, &names(options)?)
        }
        "simulation" => {
            let seeds: Option<String> = options.opt_value_from_str("--seeds")?;
            let simulator = simulator_option(&mut options);
            reject_remaining(options)?;
            steps::simulation(workspace, simulator, seeds.as_deref().unwrap_or(steps::GATE_SEEDS))
        }
        "fuzz" => {
            let seconds = options.opt_value_from_str("--seconds")?;
            let target: Option<String> = options.opt_value_from_str("--target")?;
            reject_remaining(options)?;
            fuzzing::run(workspace, seconds.unwrap_or(steps::FUZZ_SECONDS), target.as_deref())
        }
        _ => {
            let work = task_without_options(name)?;
            reject_remaining(options)?;
            work(workspace)
        }
    }
}

/// The function of a task without options.
fn task_without_options(name: &str) -> Result<Task> {
    Ok(match name {
        "format" => steps::format,
        "tidy" => steps::tidy,
        "deny" => steps::deny,
        "advisories" => steps::advisories,
        "features" => steps::features,
        "lock-files" => steps::lock_files,
        "workflows" => workflows::run,
        "clippy" => steps::clippy,
        "clippy-variants" => steps::clippy_variants,
        "docs" => steps::docs,
        "book" => steps::book,
        "build" => steps::build,
        "defects" => steps::defects,
        "ruff" => system::ruff,
        "crates" => steps::crates,
        "examples" => steps::examples,
        _ => return Err(Failure::Usage { problem: format!("there is no task `{name}`") }),
    })
}

/// Takes the option `--programs DIR`, as an absolute path.
fn programs_option(options: &mut pico_args::Arguments) -> Result<Option<PathBuf>> {
    Ok(options.opt_value_from_os_str("--programs", |folder| std::path::absolute(folder))?)
}

/// Takes the option `--optimized`.
fn simulator_option(options: &mut pico_args::Arguments) -> Simulator {
    if options.contains("--optimized") { Simulator::Optimized } else { Simulator::Tested }
}

/// The remaining arguments, if none of them is an option.
fn names(options: pico_args::Arguments) -> Result<Vec<String>> {
    let names: Vec<String> =
        options.finish().iter().map(|name| name.to_string_lossy().into_owned()).collect();
    match names.iter().find(|name| name.starts_with('-')) {
        Some(option) => Err(Failure::Usage { problem: format!("unknown argument `{option}`") }),
        None => Ok(names),
    }
}

fn reject_remaining(options: pico_args::Arguments) -> Result<()> {
    match options.finish().first() {
        None => Ok(()),
        Some(first) => {
            Err(Failure::Usage { problem: format!("unknown argument `{}`", first.to_string_lossy()) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_line(workspace: &Workspace, line: &str) -> Result<()> {
        let mut words = line.split(' ');
        let name = words.next().unwrap();
        run(workspace, name, pico_args::Arguments::from_vec(words.map(Into::into).collect()))
    }

    /// A task must not ignore an unknown option, such as `tidy --seeds`.
    #[test]
    fn unknown_tasks_and_arguments_are_rejected() {
        let workspace = Workspace::find().unwrap();
        for line in ["polish", "test --ful", "tidy --seeds 1..2", "fuzz --seconds many", "verify --json"] {
            assert!(matches!(run_line(&workspace, line), Err(Failure::Usage { .. })), "{line}");
        }
    }

    /// `cargo xtask --quiet verify` printed the help and succeeded without a check.
    #[test]
    fn without_a_task_only_the_help_succeeds() {
        let start = |arguments: &[&str]| {
            start(pico_args::Arguments::from_vec(arguments.iter().map(OsString::from).collect()))
        };
        assert!(matches!(start(&["--quiet", "verify"]), Err(Failure::Usage { .. })));
        assert!(matches!(start(&[]), Err(Failure::Usage { .. })));
        assert!(start(&["--help"]).is_ok());
    }

    #[test]
    fn the_help_has_one_line_for_each_task() {
        assert_eq!(help().lines().count(), TASKS.len() + system::TASKS.len() + 5);
    }
}
