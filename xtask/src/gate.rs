//! The gate: runs all steps and prints a table of results.
//!
//! Most steps run one after the other. They leave processors idle: a build waits for its largest
//! crate, and tests of clusters mostly wait. So steps that only compute run beside them, at the lowest
//! priority. Consecutive steps of this kind share one thread, which starts when the gate reaches them.
//!
//! The gate continues after a failed step, so that one run reports every failure. The table shows
//! the command that repeats each step alone.

use std::panic::resume_unwind;
use std::thread;
use std::time::Duration;

use crate::programs::{Failure, Result, Workspace, timed};

pub(crate) struct Step {
    /// Name in the table.
    pub(crate) name: &'static str,
    /// One line about what the step checks.
    pub(crate) about: &'static str,
    /// The command that runs only this step.
    pub(crate) repeat: &'static str,
    /// Whether the step runs beside the steps after it. Its output is printed when it has ended.
    pub(crate) beside: bool,
    pub(crate) work: fn(&Workspace) -> Result<()>,
}

impl Step {
    pub(crate) const fn new(
        name: &'static str,
        about: &'static str,
        repeat: &'static str,
        work: fn(&Workspace) -> Result<()>,
    ) -> Self {
        Self { name, about, repeat, beside: false, work }
    }

    /// The same step, which runs beside those after it.
    pub(crate) const fn beside(mut self) -> Self {
        self.beside = true;
        self
    }
}

struct Row {
    name: &'static str,
    repeat: &'static str,
    took: Duration,
    failure: Option<Failure>,
}

/// Runs all `steps` and prints the table. Fails if any step failed.
pub(crate) fn run(workspace: &Workspace, steps: &[Step]) -> Result<()> {
    let (rows, took) = timed(|| run_all(workspace, steps));
    print!("{}", table(&rows, took));
    match rows.iter().filter(|row| row.failure.is_some()).count() {
        0 => Ok(()),
        count => Err(Failure::Gate { count, total: rows.len() }),
    }
}

fn run_all(workspace: &Workspace, steps: &[Step]) -> Vec<Row> {
    let numbered: Vec<(usize, &Step)> = (1..).zip(steps).collect();
    thread::scope(|scope| {
        let (mut rows, mut threads) = (Vec::new(), Vec::new());
        for chunk in numbered.chunk_by(|(_, one), (_, next)| one.beside && next.beside) {
            match chunk {
                [(number, step)] if !step.beside => {
                    println!("\n== {number}/{} {}: {}", steps.len(), step.name, step.about);
                    let row = row(step, workspace);
                    println!("{}", row.summary());
                    rows.push(row);
                }
                _ => threads.push(scope.spawn(move || {
                    chunk
                        .iter()
                        .map(|(number, step)| run_beside(workspace, *number, step))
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

fn row(step: &Step, workspace: &Workspace) -> Row {
    let (result, took) = timed(|| (step.work)(workspace));
    Row { name: step.name, repeat: step.repeat, took, failure: result.err() }
}

/// Runs a step at the lowest priority, then prints its whole output.
fn run_beside(workspace: &Workspace, number: usize, step: &Step) -> Row {
    let background = match workspace.in_background(step.name) {
        Ok(background) => background,
        Err(failure) => {
            let took = Duration::ZERO;
            return Row { name: step.name, repeat: step.repeat, took, failure: Some(failure) };
        }
    };
    let row = row(step, &background);
    let output = background.background_output();
    println!("\n== {number} {}, beside other steps: {}\n{output}{}", step.name, step.about, row.summary());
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
    let mut table = format!("\n{:<12} {:>8}  {:<7} {}\n", "step", "time", "result", "repeat with");
    for row in rows {
        let result = if row.failure.is_none() { "passed" } else { "FAILED" };
        table.push_str(&format!(
            "{:<12} {:>8}  {result:<7} {}\n",
            row.name,
            format_duration(row.took),
            row.repeat
        ));
    }
    table.push_str(&format!("{:<12} {:>8}\n", "all", format_duration(took)));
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

    fn passes(_: &Workspace) -> Result<()> {
        Ok(())
    }

    fn fails(_: &Workspace) -> Result<()> {
        Err(Failure::Findings { count: 3 })
    }

    fn panics(_: &Workspace) -> Result<()> {
        panic!("a bug in the step")
    }

    /// Without the row of a step that panicked, the gate would pass.
    #[test]
    fn a_step_beside_others_fails_the_gate_even_if_it_panics() {
        let good = || Step::new("good", "", "cargo xtask good", passes);
        let bad = || Step::new("bad", "", "cargo xtask bad", fails).beside();
        let steps = [bad(), good().beside(), good(), bad()];
        assert!(matches!(run(&workspace(), &steps), Err(Failure::Gate { count: 2, total: 4 })));
        let broken = Step::new("broken", "", "cargo xtask broken", panics).beside();
        assert!(std::panic::catch_unwind(|| run(&workspace(), &[broken, good()])).is_err());
    }

    /// One failed step fails the gate, and the table shows the command that repeats it.
    #[test]
    fn a_failed_step_fails_the_gate_and_appears_in_the_table() {
        let good = Step::new("good", "", "cargo xtask good", passes);
        let bad = Step::new("bad", "", "cargo xtask bad", fails);
        assert!(matches!(run(&workspace(), &[bad, good]), Err(Failure::Gate { count: 1, total: 2 })));

        let rows = [
            Row {
                name: "good",
                repeat: "cargo xtask good",
                took: Duration::from_millis(1_250),
                failure: None,
            },
            Row {
                name: "bad",
                repeat: "cargo xtask bad",
                took: Duration::from_secs(61),
                failure: Some(Failure::Findings { count: 3 }),
            },
        ];
        let table = table(&rows, Duration::from_secs(62));
        assert!(table.contains("good            1.2 s  passed"), "{table}");
        assert!(table.contains("bad            1m 01s  FAILED  cargo xtask bad"), "{table}");
    }
}
