//! Runs each fuzz target for a fixed time and prints a table of results.
//!
//! A target starts with its committed corpus and the golden files of every format. It stores new
//! inputs below the target directory, and the next run continues with them. An allocation above the
//! limit is a finding, and so is an input that takes too long. The remaining targets run even if
//! one target has a finding. As many targets run at the same time as the machine has cores.
//!
//! Sanitizers are a nightly feature of the compiler. `RUSTC_BOOTSTRAP` enables it on stable.

use std::path::Path;
use std::sync::{Mutex, PoisonError};

use crate::programs::{Failure, Program, Result, Workspace, timed};
use crate::tree::Tree;

/// Limit of a single allocation. It is above the longest frame and the longest read.
const ALLOCATION_MIB_MAX: u32 = 64;
/// The targets that decompress records, and their limit. A valid zstd stream may declare a window of 128 MiB, which the decoder
/// allocates without touching it.
const DECOMPRESSING: [&str; 3] = ["mirror_answer", "record_batch", "records"];
const DECOMPRESSING_ALLOCATION_MIB_MAX: u32 = 129;
/// Limit of a target's memory, including its corpus and the sanitizer.
const MEMORY_MIB_MAX: u32 = 2048;
/// Time limit of one input.
const INPUT_SECONDS_MAX: u32 = 20;
/// Longest input that the fuzzer generates.
const INPUT_BYTES_MAX: u32 = 4096;
/// Folder of the fuzz targets.
const TARGETS: &str = "fuzz/fuzz_targets";
/// Folder of the committed corpora, one folder for each target.
const CORPUS: &str = "fuzz/corpus";

/// Counts every branch and comparison, so that the fuzzer sees what an input reaches, and checks every
/// memory access.
const INSTRUMENTATION: [&str; 7] = [
    "--cfg=fuzzing",
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
    "-Zsanitizer=address",
];

struct Row {
    target: String,
    seconds: u64,
    executions: u64,
    inputs: u64,
    failure: Option<Failure>,
}

/// Runs the target `only`, or all targets if it is `None`, for `seconds` each.
pub(crate) fn run(workspace: &Workspace, seconds: u32, only: Option<&str>) -> Result<()> {
    let tree = Tree::read(&workspace.root)?;
    let targets = tree.stems_in(TARGETS);
    let chosen: Vec<String> =
        targets.iter().filter(|target| only.is_none_or(|only| only == target.as_str())).cloned().collect();
    if chosen.is_empty() {
        return Err(Failure::NoTarget { known: targets.join(", ") });
    }

    let machine = machine()?;
    build(workspace, &machine, only)?;
    let waiting = Mutex::new(chosen.into_iter());
    let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).next();
    let rows = Mutex::new(Vec::new());
    let work = || {
        while let Some(target) = next() {
            let row = run_target(workspace, &tree, &machine, target, seconds);
            rows.lock().unwrap_or_else(PoisonError::into_inner).push(row);
        }
    };

    std::thread::scope(|scope| {
        for _ in 0..crate::programs::cores() {
            scope.spawn(work);
        }
    });

    let mut rows = rows.into_inner().unwrap_or_else(PoisonError::into_inner);
    rows.sort_by(|one, other| one.target.cmp(&other.target));
    print!("{}", table(&rows));
    match rows.iter().filter(|row| row.failure.is_some()).count() {
        0 => Ok(()),
        count => Err(Failure::Gate { count, total: rows.len() }),
    }
}

fn run_target(workspace: &Workspace, tree: &Tree, machine: &str, target: String, seconds: u32) -> Row {
    let (result, took) =
        timed(|| workspace.run_and_capture(&program(workspace, tree, machine, &target, seconds)?));
    let (output, failure) = result.unwrap_or_else(|failure| (String::new(), Some(failure)));
    row(target, took.as_secs(), &output, failure)
}

/// Builds the target `only`, or all targets.
///
/// The flags are those of `cargo fuzz`, which takes longer to compile than it saves here. Build scripts
/// and procedural macros do not get them, because the build names the machine that it is for.
fn build(workspace: &Workspace, machine: &str, only: Option<&str>) -> Result<()> {
    let selection = only.map_or_else(|| vec!["--bins"], |target| vec!["--bin", target]);
    workspace.run(
        &Program::new("cargo")
            .arguments(["build", "--locked", "--manifest-path", "fuzz/Cargo.toml", "--target", machine])
            .arguments(selection)
            .variable("CARGO_TARGET_DIR", workspace.target.join("fuzz"))
            .variable("RUSTC_BOOTSTRAP", "1")
            .variable("RUSTFLAGS", INSTRUMENTATION.join(" ")),
    )
}

/// The machine that this compiler runs on, as cargo names it.
fn machine() -> Result<String> {
    let name = Program::new("rustc").arguments(["--print", "host-tuple"]).output(None)?;
    Ok(String::from_utf8_lossy(&name).trim().to_owned())
}

fn program(workspace: &Workspace, tree: &Tree, machine: &str, target: &str, seconds: u32) -> Result<Program> {
    let new_inputs = workspace.folder(&Path::new("fuzz/corpus").join(target))?;
    let findings = workspace.folder(&Path::new("fuzz/findings").join(target))?;
    let committed = format!("{CORPUS}/{target}");
    let mut program = Program::new(workspace.target.join("fuzz").join(machine).join("debug").join(target))
        .arguments([&new_inputs])
        .arguments(tree.contains(&committed).then_some(&committed))
        .arguments(tree.folders_named("testdata"))
        .arguments(["-verbosity=0", "-print_final_stats=1"])
        .arguments([format!("-artifact_prefix={}/", findings.display())]);

    let allocation_mib_max =
        if DECOMPRESSING.contains(&target) { DECOMPRESSING_ALLOCATION_MIB_MAX } else { ALLOCATION_MIB_MAX };
    for (option, value) in [
        ("max_total_time", seconds),
        ("max_len", INPUT_BYTES_MAX),
        ("malloc_limit_mb", allocation_mib_max),
        ("rss_limit_mb", MEMORY_MIB_MAX),
        ("timeout", INPUT_SECONDS_MAX),
    ] {
        program = program.arguments([format!("-{option}={value}")]);
    }
    Ok(program)
}

/// Evaluates the output of a target. A target that executed no input has failed, whatever its exit
/// code.
fn row(target: String, seconds: u64, output: &str, failure: Option<Failure>) -> Row {
    let executions = stat(output, "stat::number_of_executed_units:");
    let inputs = stat(output, "stat::new_units_added:").unwrap_or(0);
    let failure =
        failure.or_else(|| executions.is_none_or(|count| count == 0).then_some(Failure::NothingExecuted));
    Row { target, seconds, executions: executions.unwrap_or(0), inputs, failure }
}

/// The number after `name` in the statistics that a target prints at its end.
fn stat(output: &str, name: &str) -> Option<u64> {
    let line = output.lines().find_map(|line| line.trim().strip_prefix(name))?;
    line.trim().parse().ok()
}

fn table(rows: &[Row]) -> String {
    let mut table =
        format!("\n{:<18} {:>7} {:>12} {:>10}  {}\n", "target", "time", "executions", "new", "result");
    for row in rows {
        let result = match &row.failure {
            None => "no finding".to_owned(),
            Some(Failure::NothingExecuted) => format!("FAILED: {}", Failure::NothingExecuted),
            Some(found) => format!("FOUND: {found}"),
        };
        let seconds = format!("{} s", row.seconds);
        table.push_str(&format!(
            "{:<18} {seconds:>7} {:>12} {:>10}  {result}\n",
            row.target, row.executions, row.inputs
        ));
    }

    let all: u64 = rows.iter().map(|row| row.executions).sum();
    table.push_str(&format!("{:<18} {:>7} {all:>12}\n", "all", ""));
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table shows each target's executions and its finding.
    #[test]
    fn the_table_shows_executions_and_findings() {
        let output = "Done 7 runs\nstat::number_of_executed_units: 1234\nstat::new_units_added:          5\n";
        assert_eq!(stat(output, "stat::number_of_executed_units:"), Some(1234));
        assert_eq!(stat(output, "stat::peak_rss_mb:"), None);

        let row = |target: &str, failure| Row {
            target: target.to_owned(),
            seconds: 9,
            executions: 1234,
            inputs: 5,
            failure,
        };

        let found = Failure::NoTarget { known: "frame".to_owned() };
        let table = table(&[row("frame", None), row("footer", Some(found))]);
        assert!(table.contains("frame                  9 s         1234          5  no finding"), "{table}");
        assert!(table.contains("footer                 9 s         1234          5  FOUND: "), "{table}");
        assert!(table.contains("2468"), "{table}");
    }

    /// The table once showed "no finding" for a target without executions or with an invalid count.
    #[test]
    fn a_target_that_executed_nothing_is_a_failure() {
        for output in ["", "stat::number_of_executed_units: 0\n", "stat::number_of_executed_units: many\n"] {
            let row = row("frame".to_owned(), 9, output, None);
            assert!(matches!(row.failure, Some(Failure::NothingExecuted)), "{output}");
            assert!(table(&[row]).contains("FAILED: no input was executed"), "{output}");
        }
        assert!(row("frame".to_owned(), 9, "stat::number_of_executed_units: 7\n", None).failure.is_none());
    }
}
