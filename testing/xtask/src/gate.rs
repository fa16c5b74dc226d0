//! Runs steps, such as those of the gate, and prints a table of results.
//!
//! Tests of real clusters mostly wait, and would leave the processors idle. So the steps of one
//! [`Stage`] run in up to three [`Lane`]s side by side. A stage starts when the one before has ended.
//!
//! The gate continues after a failed step, so that one run reports every failure. The table shows
//! the times of each step, and the command that repeats it alone. The last lines of each failed
//! step follow it, because some CI systems show only the end of a log.

use std::panic::resume_unwind;
use std::thread;
use std::time::Duration;

use crate::debian::{self, Package};
use crate::programs::{Failure, Program, Result, Workspace, timed};
use crate::supervisor::{self, Output, Usage};

/// Lines of each failed step that follow the table.
const LAST_LINES: usize = 10;
/// A task that takes longer hangs.
const TASK_TIME_MAX: Duration = Duration::from_hours(12);

/// A part of the checks that needs no other part. The workflow `gate` has a job for each stage of the gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Lints,
    Tests,
    System,
    Long,
}

impl Stage {
    /// The name on the command line.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Lints => "lints",
            Self::Tests => "tests",
            Self::System => "system",
            Self::Long => "long",
        }
    }
}

/// Steps of a stage that run one after the other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Its output appears at once. That of another lane appears when a step has ended.
    First,
    Second,
    /// Gets only the processor time that the other lanes leave.
    Idle,
}

pub(crate) struct Step {
    /// Name in the table and on the command line.
    pub(crate) name: &'static str,
    /// Tasks with their arguments, separated by spaces. The first failure ends the step.
    pub(crate) commands: Vec<String>,
    /// The step fails if the system lacks one of them.
    pub(crate) packages: Vec<Package>,
    pub(crate) stage: Stage,
    lane: Lane,
}

impl Step {
    pub(crate) fn new(name: &'static str, command: impl Into<String>) -> Self {
        let commands = vec![command.into()];
        Self { name, commands, packages: Vec::new(), stage: Stage::Long, lane: Lane::First }
    }

    /// A step that runs the task `name` without arguments.
    pub(crate) fn task(name: &'static str) -> Self {
        Self::new(name, name)
    }

    /// The same step, with a further task.
    pub(crate) fn then(mut self, command: &str) -> Self {
        self.commands.push(command.to_owned());
        self
    }

    /// The same step, which also needs these packages.
    pub(crate) fn needs(mut self, packages: &[Package]) -> Self {
        self.packages.extend(packages);
        self
    }

    /// The same step, in a stage of the gate.
    pub(crate) const fn at(mut self, stage: Stage, lane: Lane) -> Self {
        self.stage = stage;
        self.lane = lane;
        self
    }

    /// The shell command that runs only this step.
    pub(crate) fn command_line(&self) -> String {
        format!("cargo xtask {}", self.commands.join(" && cargo xtask "))
    }

    fn run(&self, workspace: &Workspace) -> Row {
        let heading = format!("\n== {}: {}", self.name, self.command_line());
        if self.lane == Lane::First {
            println!("{heading}");
        }

        let mut row = Row::new(self.name, self.command_line());
        row.failure = self.run_commands(workspace, &mut row).err();
        match self.lane {
            Lane::First => println!("{}", row.summary()),
            Lane::Second | Lane::Idle => println!("{heading}\n{}{}", row.output, row.summary()),
        }
        row
    }

    /// Adds the times and the output of the tasks to `row`.
    fn run_commands(&self, workspace: &Workspace, row: &mut Row) -> Result<()> {
        debian::require(workspace, &self.packages)?;
        for command in &self.commands {
            let task = workspace.task(command);
            let (task, output) = match self.lane {
                Lane::First => (task, Output::Printed),
                Lane::Second => (task, Output::Kept),
                Lane::Idle => (Program::new("nice").arguments(["-n", "19"]).running(&task), Output::Kept),
            };
            let ended = supervisor::run(&task, &workspace.root, TASK_TIME_MAX, output)?;
            row.usage.elapsed += ended.usage.elapsed;
            row.usage.processor += ended.usage.processor;
            row.output.push_str(&ended.output);

            if !ended.status.success() {
                return Err(Failure::Exit {
                    command: format!("cargo xtask {command}"),
                    status: ended.status,
                });
            }
        }
        Ok(())
    }
}

struct Row {
    name: &'static str,
    repeat: String,
    usage: Usage,
    output: String,
    failure: Option<Failure>,
}

/// Runs all `steps` and prints the table. Fails if any step failed.
pub(crate) fn run(workspace: &Workspace, steps: &[Step]) -> Result<()> {
    run_with(steps, &|step| step.run(workspace))
}

fn run_with(steps: &[Step], runner: &(impl Fn(&Step) -> Row + Sync)) -> Result<()> {
    let stages = steps.chunk_by(|one, next| one.stage == next.stage);
    let (rows, elapsed) = timed(|| stages.flat_map(|stage| run_stage(stage, runner)).collect::<Vec<_>>());
    print!("{}", table(&rows, elapsed));
    let failed: Vec<&Row> = rows.iter().filter(|row| row.failure.is_some()).collect();
    for row in &failed {
        println!("\n{}\n{}", row.summary(), row.last_lines());
    }
    if failed.is_empty() { Ok(()) } else { Err(Failure::Gate { count: failed.len(), total: rows.len() }) }
}

fn run_stage(steps: &[Step], runner: &(impl Fn(&Step) -> Row + Sync)) -> Vec<Row> {
    let run_lane = |lane| steps.iter().filter(|step| step.lane == lane).map(runner).collect::<Vec<_>>();
    thread::scope(|scope| {
        let lanes = [Lane::First, Lane::Second, Lane::Idle].map(|lane| scope.spawn(move || run_lane(lane)));
        // Without their rows, the gate would pass although these steps did not end.
        lanes.into_iter().flat_map(|lane| lane.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
    })
}

impl Row {
    fn new(name: &'static str, repeat: String) -> Self {
        Self { name, repeat, usage: Usage::default(), output: String::new(), failure: None }
    }

    fn summary(&self) -> String {
        let elapsed = format_duration(self.usage.elapsed);
        match &self.failure {
            None => format!("== {} passed in {elapsed}", self.name),
            Some(failure) => format!("== {} FAILED in {elapsed}: {failure}", self.name),
        }
    }

    fn last_lines(&self) -> String {
        let lines: Vec<&str> = self.output.trim_end().lines().collect();
        lines.rchunks(LAST_LINES).next().unwrap_or_default().join("\n")
    }
}

/// `elapsed`: the time of the whole gate. It is less than the sum, because some steps run at the same time.
fn table(rows: &[Row], elapsed: Duration) -> String {
    let times = |name: &str, usage: Usage| {
        format!("{name:<22} {:>8} {:>9}", format_duration(usage.elapsed), format_duration(usage.processor))
    };
    let mut table =
        format!("\n{:<22} {:>8} {:>9}  {:<7} repeat with\n", "step", "elapsed", "processor", "result");
    for row in rows {
        let result = if row.failure.is_none() { "passed" } else { "FAILED" };
        table.push_str(&format!("{}  {result:<7} {}\n", times(row.name, row.usage), row.repeat));
    }

    let processor = rows.iter().map(|row| row.usage.processor).sum();
    table.push_str(&format!("{}\n", times("all", Usage { elapsed, processor })));
    table
}

fn format_duration(took: Duration) -> String {
    let seconds = took.as_secs();
    if seconds < 60 {
        format!("{seconds}.{} s", took.subsec_millis() / 100)
    } else {
        format!("{}m {:02}s", seconds / 60, seconds % 60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runner(step: &Step) -> Row {
        let mut row = Row::new(step.name, step.command_line());
        row.usage = Usage { elapsed: Duration::from_millis(1_250), processor: Duration::from_secs(61) };
        row.failure = match step.name {
            "good" => None,
            "bad" => Some(Failure::Findings { count: 3 }),
            _ => panic!("a bug in the step"),
        };
        row
    }

    /// Without the row of a step that panicked, the gate would pass.
    #[test]
    fn a_step_beside_others_fails_the_gate_even_if_it_panics() {
        let step = |name, lane| Step::task(name).at(Stage::System, lane);
        let steps = [
            step("bad", Lane::Idle),
            step("good", Lane::First),
            step("bad", Lane::Second),
            Step::task("good"),
        ];

        assert!(matches!(run_with(&steps, &runner), Err(Failure::Gate { count: 2, total: 4 })));
        let steps = [step("broken", Lane::Idle), step("good", Lane::First)];
        assert!(std::panic::catch_unwind(|| run_with(&steps, &runner)).is_err());
    }

    /// One failed step fails the gate, and the table shows the command that repeats it.
    #[test]
    fn a_failed_step_fails_the_gate_and_appears_in_the_table() {
        let steps = [Step::task("bad"), Step::task("good")];
        assert!(matches!(run_with(&steps, &runner), Err(Failure::Gate { count: 1, total: 2 })));

        let table = table(&steps.each_ref().map(runner), Duration::from_secs(3));
        assert!(table.contains("good                      1.2 s    1m 01s  passed"), "{table}");
        assert!(
            table.contains("bad                       1.2 s    1m 01s  FAILED  cargo xtask bad"),
            "{table}"
        );
        assert!(table.contains("all                       3.0 s    2m 02s"), "{table}");
    }
}
