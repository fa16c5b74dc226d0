//! Runs steps, such as those of the gate, and prints a table of results.
//!
//! Most steps run one after the other. They leave processors idle: a build waits for its largest
//! crate, and tests of clusters mostly wait. So steps that only compute run beside them, at the lowest
//! priority. Consecutive steps of this kind share one thread, which starts when the gate reaches them.
//!
//! The gate continues after a failed step, so that one run reports every failure. The table shows
//! the command that repeats each step alone. The panics of failed tests follow it, because some CI systems
//! show only the last lines.

use std::panic::resume_unwind;
use std::thread;
use std::time::Duration;

use crate::debian::{self, Package};
use crate::programs::{Failure, Result, Workspace, timed};

/// Most failed tests whose panics follow the table.
const PANICS_MAX: usize = 5;

/// Runs a task: its name and arguments, separated by spaces.
pub(crate) type Runner = fn(&Workspace, &str) -> Result<()>;

pub(crate) struct Step {
    /// Name in the table and on the command line.
    pub(crate) name: &'static str,
    /// Tasks with their arguments. The first failure ends the step.
    pub(crate) commands: Vec<String>,
    /// The step fails if the system lacks one of them.
    pub(crate) packages: Vec<Package>,
    /// Whether the step runs beside the steps after it. Its output is printed when it has ended.
    beside: bool,
}

impl Step {
    pub(crate) fn new(name: &'static str, command: impl Into<String>) -> Self {
        Self { name, commands: vec![command.into()], packages: Vec::new(), beside: false }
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

    /// The same step, which runs beside those after it.
    pub(crate) const fn beside(mut self) -> Self {
        self.beside = true;
        self
    }

    /// The shell command that runs only this step.
    pub(crate) fn command_line(&self) -> String {
        format!("cargo xtask {}", self.commands.join(" && cargo xtask "))
    }

    fn run(&self, workspace: &Workspace, runner: Runner) -> Row {
        let (result, took) = timed(|| {
            debian::require(workspace, &self.packages)?;
            self.commands.iter().try_for_each(|command| runner(workspace, command))
        });
        Row { name: self.name, repeat: self.command_line(), took, failure: result.err() }
    }
}

struct Row {
    name: &'static str,
    repeat: String,
    took: Duration,
    failure: Option<Failure>,
}

/// Runs all `steps` and prints the table. Fails if any step failed.
pub(crate) fn run(workspace: &Workspace, steps: &[Step], runner: Runner) -> Result<()> {
    let (rows, took) = timed(|| run_all(workspace, steps, runner));
    print!("{}", table(&rows, took));
    for line in rows.iter().filter_map(|row| row.failure.as_ref()).flat_map(Failure::panics).take(PANICS_MAX)
    {
        println!("{line}");
    }
    match rows.iter().filter(|row| row.failure.is_some()).count() {
        0 => Ok(()),
        count => Err(Failure::Gate { count, total: rows.len() }),
    }
}

fn run_all(workspace: &Workspace, steps: &[Step], runner: Runner) -> Vec<Row> {
    let numbered: Vec<(usize, &Step)> = (1..).zip(steps).collect();
    thread::scope(|scope| {
        let (mut rows, mut threads) = (Vec::new(), Vec::new());
        for chunk in numbered.chunk_by(|(_, one), (_, next)| one.beside && next.beside) {
            match chunk {
                [(number, step)] if !step.beside => {
                    println!("\n== {number}/{} {}: {}", steps.len(), step.name, step.command_line());
                    let row = step.run(workspace, runner);
                    println!("{}", row.summary());
                    rows.push(row);
                }
                _ => threads.push(scope.spawn(move || {
                    chunk
                        .iter()
                        .map(|(number, step)| run_beside(workspace, *number, step, runner))
                        .collect::<Vec<_>>()
                })),
            }
        }
        for thread in threads {
            // Without their rows, the gate would pass although these steps did not end.
            rows.extend(thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        rows
    })
}

/// Runs a step at the lowest priority, then prints its whole output.
fn run_beside(workspace: &Workspace, number: usize, step: &Step, runner: Runner) -> Row {
    let background = match workspace.in_background(step.name) {
        Ok(background) => background,
        Err(failure) => {
            let took = Duration::ZERO;
            return Row { name: step.name, repeat: step.command_line(), took, failure: Some(failure) };
        }
    };
    let row = step.run(&background, runner);
    let output = background.background_output();
    println!(
        "\n== {number} {}, beside other steps: {}\n{output}{}",
        step.name,
        step.command_line(),
        row.summary()
    );
    row
}

impl Row {
    fn summary(&self) -> String {
        match &self.failure {
            None => format!("== {} passed in {}", self.name, format_duration(self.took)),
            Some(failure) => {
                format!("== {} FAILED in {}: {failure}", self.name, format_duration(self.took))
            }
        }
    }
}

/// `took`: the time of the whole gate. It is less than the sum, because some steps run at the same time.
fn table(rows: &[Row], took: Duration) -> String {
    let mut table = format!("\n{:<22} {:>8}  {:<7} {}\n", "step", "time", "result", "repeat with");
    for row in rows {
        let result = if row.failure.is_none() { "passed" } else { "FAILED" };
        table.push_str(&format!(
            "{:<22} {:>8}  {result:<7} {}\n",
            row.name,
            format_duration(row.took),
            row.repeat
        ));
    }
    table.push_str(&format!("{:<22} {:>8}\n", "all", format_duration(took)));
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

    fn workspace() -> Workspace {
        Workspace { root: "..".into(), target: "../target".into(), background_log: None }
    }

    fn runner(_: &Workspace, command: &str) -> Result<()> {
        match command {
            "good" => Ok(()),
            "bad" => Err(Failure::Findings { count: 3 }),
            _ => panic!("a bug in the step"),
        }
    }

    /// Without the row of a step that panicked, the gate would pass.
    #[test]
    fn a_step_beside_others_fails_the_gate_even_if_it_panics() {
        let good = || Step::task("good");
        let bad = || Step::task("bad").beside();
        let steps = [bad(), good().beside(), good(), bad()];
        assert!(matches!(run(&workspace(), &steps, runner), Err(Failure::Gate { count: 2, total: 4 })));
        let broken = Step::task("broken").beside();
        assert!(std::panic::catch_unwind(|| run(&workspace(), &[broken, good()], runner)).is_err());
    }

    /// One failed step fails the gate, and the table shows the command that repeats it.
    #[test]
    fn a_failed_step_fails_the_gate_and_appears_in_the_table() {
        let good = Step::task("good");
        let bad = Step::task("bad");
        assert!(matches!(run(&workspace(), &[bad, good], runner), Err(Failure::Gate { count: 1, total: 2 })));

        let rows = [
            Row {
                name: "good",
                repeat: "cargo xtask good".to_owned(),
                took: Duration::from_millis(1_250),
                failure: None,
            },
            Row {
                name: "bad",
                repeat: "cargo xtask bad".to_owned(),
                took: Duration::from_secs(61),
                failure: Some(Failure::Findings { count: 3 }),
            },
        ];
        let table = table(&rows, Duration::from_secs(62));
        assert!(table.contains("good                      1.2 s  passed"), "{table}");
        assert!(table.contains("bad                      1m 01s  FAILED  cargo xtask bad"), "{table}");
    }
}
