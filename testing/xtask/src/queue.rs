//! Runs the tests of all test programs from one queue.
//!
//! `cargo test` runs one program after the other, and each waits for its slowest test while the
//! processors idle. Here each test is a process of its own, and starts as soon as another has
//! ended. A failed test is never repeated.
//!
//! cargo-nextest works the same way. But README's test command would have to compile it first,
//! and it does not count the processor time of a test.
//!
//! Not here: time limits, and the processes that a test leaves behind ([`crate::supervisor`]).

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use tinyjson::JsonValue;

use crate::programs::{Failure, Program, Result, cores};
use crate::supervisor::{self, Output, Usage};

/// Tests that run at a time for each processor. Many tests mostly wait for timers and disks.
const TESTS_PER_CORE: usize = 3;
/// The harness has ports for only so many clusters at a time.
const TESTS_AT_A_TIME_MAX: usize = 32;
/// Rows of the table of the slowest tests.
const SLOWEST_LISTED: usize = 20;
/// Most characters of the line that says why a test has failed.
const REASON_CHARS_MAX: usize = 400;

/// A program with tests that cargo has built.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TestProgram {
    /// The package without `tidelog-`, then the target unless it is the library: `node/cluster`.
    name: String,
    path: PathBuf,
    /// The folder of its package.
    folder: PathBuf,
    kind: Kind,
}

/// In the order of the queue. The slow tests start first, so that none of them runs alone at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// Integration tests, and the tests of a program, such as the enumeration of crash states.
    Program,
    Library,
}

/// One entry of the queue.
pub(crate) struct Test {
    pub(crate) name: String,
    pub(crate) program: Program,
    pub(crate) folder: PathBuf,
    /// A text in the output of a passed test. A test program also succeeds if it has run no test.
    pub(crate) proof: &'static str,
}

/// A test that has ended.
struct Outcome {
    name: String,
    usage: Usage,
    /// The output of a failed test.
    failure: Option<String>,
}

/// The test programs that the `messages` of `cargo build --message-format=json` name, in the order of the queue.
pub(crate) fn test_programs(messages: &str) -> Result<Vec<TestProgram>> {
    let mut programs = Vec::new();
    for line in messages.lines() {
        let unreadable = || Failure::CargoMessage { line: line.to_owned() };
        let message: JsonValue = line.parse().map_err(|_| unreadable())?;
        if field(&message, &["profile", "test"]) == Some(&JsonValue::Boolean(true)) {
            programs.push(TestProgram::from_message(&message).ok_or_else(unreadable)?);
        }
    }

    programs.sort_by_key(|program| (program.kind, program.name.clone()));
    Ok(programs)
}

fn field<'a>(object: &'a JsonValue, path: &[&str]) -> Option<&'a JsonValue> {
    path.iter().try_fold(object, |value, key| {
        let JsonValue::Object(fields) = value else { return None };
        fields.get(*key)
    })
}

/// The name of a package without `tidelog-`. Its id ends in `FOLDER#NAME@VERSION`, or in `NAME#VERSION` if the folder has that name.
fn short_name(package_id: &str) -> Option<&str> {
    let (folder, rest) = package_id.rsplit_once('#')?;
    let name = rest.split_once('@').map(|(name, _)| name).or_else(|| folder.rsplit('/').next())?;
    Some(name.strip_prefix("tidelog-").unwrap_or(name))
}

impl TestProgram {
    fn from_message(message: &JsonValue) -> Option<Self> {
        let text = |path| field(message, path)?.get::<String>();
        let folder = Path::new(text(&["manifest_path"])?).parent()?;
        let package = short_name(text(&["package_id"])?)?;
        let target = text(&["target", "name"])?;
        let kinds: &Vec<JsonValue> = field(message, &["target", "kind"])?.get()?;
        let (name, kind) = match kinds.first()?.get::<String>()?.as_str() {
            "lib" => (package.to_owned(), Kind::Library),
            _ => (format!("{package}/{target}"), Kind::Program),
        };
        Some(Self { name, path: text(&["executable"])?.into(), folder: folder.to_owned(), kind })
    }

    /// Asks the program for its tests.
    pub(crate) fn tests(&self) -> Result<Vec<Test>> {
        let list =
            Program::new(&self.path).arguments(["--list", "--format=terse"]).output(Some(&self.folder))?;
        let list = String::from_utf8_lossy(&list);
        Ok(list.lines().filter_map(|line| line.strip_suffix(": test")).map(|name| self.test(name)).collect())
    }

    fn test(&self, name: &str) -> Test {
        // Without capture, a test that is killed at its time limit still shows what it has printed.
        let program = Program::new(&self.path).arguments(["--exact", name, "--no-capture"]);
        Test {
            name: format!("{} {name}", self.name),
            program: program.variable("CARGO_MANIFEST_DIR", &self.folder),
            folder: self.folder.clone(),
            proof: "test result: ok. 1 passed",
        }
    }
}

/// Runs each test once, for at most `limit`, and prints the results. Fails if a test has failed, or if there is none.
pub(crate) fn run(tests: &[Test], limit: Duration) -> Result<()> {
    if tests.is_empty() {
        return Err(Failure::Usage { problem: "no test has such a name".to_owned() });
    }

    let outcomes = run_all(tests, limit);
    print!("{}", slowest(&outcomes));
    let mut failed = 0;
    for Outcome { name, failure, .. } in &outcomes {
        if let Some(output) = failure {
            println!("FAILED {name}: {}", reason(output));
            failed += 1;
        }
    }

    println!("{} passed, {failed} failed", outcomes.len() - failed);
    if failed == 0 { Ok(()) } else { Err(Failure::Tests { failed }) }
}

fn run_all(tests: &[Test], limit: Duration) -> Vec<Outcome> {
    let queue = Mutex::new(tests.iter());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let (sender, ended) = sync_channel(1);
    let outcomes = thread::scope(|scope| {
        for _ in 0..TESTS_AT_A_TIME_MAX.min(TESTS_PER_CORE * cores()) {
            let sender = sender.clone();
            scope.spawn(move || std::iter::from_fn(next).try_for_each(|test| sender.send(test.run(limit))));
        }

        drop(sender);
        let numbered = (1..).zip(ended);
        numbered
            .inspect(|(number, outcome)| outcome.print(*number, tests.len()))
            .map(|(_, outcome)| outcome)
            .collect::<Vec<_>>()
    });
    assert_eq!(outcomes.len(), tests.len(), "each test has one outcome");
    outcomes
}

impl Test {
    fn run(&self, limit: Duration) -> Outcome {
        let name = self.name.clone();
        match supervisor::run(&self.program, &self.folder, limit, Output::Kept) {
            Ok(ended) => {
                let has_passed = ended.status.success() && ended.output.contains(self.proof);
                Outcome { name, usage: ended.usage, failure: (!has_passed).then_some(ended.output) }
            }
            Err(failure) => Outcome { name, usage: Usage::default(), failure: Some(failure.to_string()) },
        }
    }
}

impl Outcome {
    /// Prints a line for the test that has ended as number `number` of `total`.
    fn print(&self, number: usize, total: usize) {
        let result = if self.failure.is_none() { "ok" } else { "FAILED" };
        println!("[{number:>4}/{total}] {result:<6} {}", self.row());
        if let Some(output) = &self.failure {
            println!("{output}");
        }
    }

    fn row(&self) -> String {
        let Usage { elapsed, processor } = self.usage;
        format!("{:>7.1} s {:>7.1} s  {}", elapsed.as_secs_f64(), processor.as_secs_f64(), self.name)
    }
}

/// The table of the tests with the longest elapsed time.
fn slowest(outcomes: &[Outcome]) -> String {
    let mut sorted: Vec<&Outcome> = outcomes.iter().collect();
    sorted.sort_by_key(|outcome| Reverse(outcome.usage.elapsed));
    let mut table = format!("\n{:>9} {:>9}  slowest tests\n", "elapsed", "processor");
    for outcome in sorted.into_iter().take(SLOWEST_LISTED) {
        table.push_str(&format!("{}\n", outcome.row()));
    }
    table
}

/// The place and the message of the last panic in the `output` of a failed test. Without a panic, its last line.
fn reason(output: &str) -> String {
    let lines: Vec<&str> = match output.rsplit_once("panicked at ") {
        Some((_, panic)) => panic.lines().take(2).collect(),
        None => output.trim_end().lines().last().into_iter().collect(),
    };
    lines.join(" ").chars().take(REASON_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_test_programs_are_taken_from_the_messages_of_cargo() {
        let artifact = |kind: &str, name: &str, is_test: bool| {
            format!(
                r#"{{"package_id":"path+file:///src/a/node#tidelog-node@0.3.0","manifest_path":"/src/a \"b\"/node/Cargo.toml","target":{{"kind":["{kind}"],"name":"{name}"}},"profile":{{"test":{is_test}}},"executable":"/out/{name}"}}"#
            )
        };
        let messages = [
            artifact("lib", "tidelog_node", true),
            artifact("bin", "server", false),
            artifact("test", "cluster", true),
            r#"{"reason":"build-finished","success":true}"#.to_owned(),
        ];

        let programs = test_programs(&messages.join("\n")).unwrap();
        let names: Vec<&str> = programs.iter().map(|program| program.name.as_str()).collect();
        assert_eq!(names, ["node/cluster", "node"]);
        assert_eq!(programs[0].folder, Path::new("/src/a \"b\"/node"));
        assert_eq!(short_name("path+file:///src/testing/xtask#0.3.0"), Some("xtask"));
    }

    /// Otherwise a new version of cargo could make the queue skip a whole program.
    #[test]
    fn an_unknown_message_about_a_test_program_is_an_error() {
        for message in [r#"{"profile":{"test":true}}"#, "Compiling"] {
            assert!(matches!(test_programs(message), Err(Failure::CargoMessage { .. })), "{message}");
        }
    }

    /// Regression: CI showed only the last lines of the gate. They did not say why a test had failed.
    #[test]
    fn the_reason_of_a_failure_has_the_place_and_the_message() {
        let output = "thread 'one' panicked at src/a.rs:1:5:\ncaught\n\n\
                      thread 'one' (4711) panicked at src/a.rs:7:9:\nno leader\n--- node 0 ---\n";
        assert_eq!(reason(output), "src/a.rs:7:9: no leader");
        assert_eq!(reason("running 1 test\nno end within 9 s\n\n"), "no end within 9 s");
    }
}
