//! The embedding examples, run as their own processes.

#![cfg(test)]

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use tidelog_engine::{Log, Retention};

/// The README and the crate's documentation show this program.
const ORDERS: &str = include_str!("../src/bin/orders.rs");

/// The example of the README runs as it stands, and again after that.
#[test]
fn the_example_of_the_readme_runs() {
    let dir = tempfile::tempdir().unwrap();
    for expected in ["0 paid\n1 sent\n", "2 paid\n3 sent\n"] {
        let output = Command::new(env!("CARGO_BIN_EXE_orders")).current_dir(dir.path()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    }
}

#[test]
fn the_readme_and_the_documentation_show_the_example() {
    let readme = include_str!("../../engine/log/README.md");
    assert!(
        readme.contains(&format!("```rust,no_run\n{ORDERS}```\n")),
        "the first example of engine/log/README.md"
    );

    let documentation = include_str!("../../engine/log/src/lib.rs");
    let text: String = documentation
        .lines()
        .filter_map(|line| line.strip_prefix("//!"))
        .map(|line| format!("{}\n", line.strip_prefix(' ').unwrap_or(line)))
        .collect();
    assert!(
        text.contains(&format!("```no_run\n{ORDERS}```\n")),
        "the first example of engine/log/src/lib.rs"
    );
}

/// The first example is short, imports at most three types, and needs one dependency.
#[test]
fn the_first_example_stays_small() {
    let code = ORDERS.lines().filter(|line| !line.trim().is_empty() && !line.trim().starts_with("//"));
    assert!(code.count() <= 12);
    let imports: Vec<_> = ORDERS.lines().filter(|line| line.starts_with("use ")).collect();
    assert_eq!(imports, ["use tidelog_engine::{Error, Log, Retention};"]);
}

/// A program is killed again and again while it appends. Every line that it acknowledged is there,
/// at its offset, and nothing else but the line that it was appending.
#[test]
fn no_acknowledged_line_is_lost_by_kill_9() {
    let dir = tempfile::tempdir().unwrap();
    let mut acknowledged = BTreeMap::new();
    let mut sent = 0_u64;
    for round in 0..10_u64 {
        let mut program = Command::new(env!("CARGO_BIN_EXE_embed"))
            .arg(dir.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();

        let mut lines = program.stdin.take().unwrap();
        let mut offsets = BufReader::new(program.stdout.take().unwrap()).lines();
        for _ in 0..20 + 7 * round {
            writeln!(lines, "line {sent}").unwrap();
            let offset: u64 = offsets.next().unwrap().unwrap().parse().unwrap();
            acknowledged.insert(offset, format!("line {sent}"));
            sent += 1;
        }

        // The program is about to append this line when it is killed.
        writeln!(lines, "line {sent}").unwrap();
        sent += 1;
        program.kill().unwrap();
        program.wait().unwrap();
        check(dir.path(), &acknowledged, round + 1);
    }
}

fn check(dir: &Path, acknowledged: &BTreeMap<u64, String>, kills: u64) {
    let log = Log::open(dir, Retention::All).unwrap();
    let records = log.read(0).map(Result::unwrap);
    let found: BTreeMap<u64, String> =
        records.map(|record| (record.offset, String::from_utf8(record.value.to_vec()).unwrap())).collect();
    for (offset, line) in acknowledged {
        assert_eq!(found.get(offset), Some(line), "offset {offset}");
    }
    assert!(log.end() <= u64::try_from(acknowledged.len()).unwrap() + kills);
}

/// A second process cannot open the directory, and hears that another one has it.
#[test]
fn two_processes_cannot_open_one_directory() {
    let dir = tempfile::tempdir().unwrap();
    let log = Log::open(dir.path(), Retention::All).unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_embed")).arg(dir.path()).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success());
    assert!(error.contains("E0207 ") && error.contains("in use by another process"), "{error}");
    drop(log);
}

/// Story: the program was killed in its first moments, when the directory of the identity existed
/// and was empty. It never started again.
#[test]
#[expect(clippy::disallowed_methods, reason = "leaves what a killed process left")]
fn a_first_run_that_was_killed_early_does_no_harm() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("identity")).unwrap();
    let log = Log::open(dir.path(), Retention::All).unwrap();
    assert_eq!(log.append(["paid"]).unwrap(), 0);
}
