//! Tests of the command line: exit codes, and the printed command that rebuilds a state.

#![expect(clippy::unwrap_used, reason = "tests may panic, also in shared functions")]

use std::process::{Command, Output};

fn called(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_tidelog-crash-states")).args(arguments).output().unwrap()
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

const FIRST: [&str; 3] = ["--quick", "--workload", "first"];

#[test]
fn a_run_without_violations_exits_with_0() {
    let output = called(&FIRST);
    assert_eq!(output.status.code(), Some(0), "{}", said(&output));
    assert!(said(&output).contains("violations 0,"), "{}", said(&output));
}

/// Regression test. The printed command rebuilt the state without the defect, and so found no
/// violation.
#[test]
fn the_printed_command_repeats_a_violation() {
    for defect in ["no-file-syncs", "no-directory-syncs"] {
        let output = called(&[FIRST.as_slice(), &["--defect", defect]].concat());
        assert_eq!(output.status.code(), Some(1), "{}", said(&output));
        let said = said(&output);
        let again = said.lines().find_map(|line| line.split_once("crash-states "));
        let again: Vec<&str> = again.unwrap().1.split(' ').map(|word| word.trim_matches('\'')).collect();
        let output = called(&again);
        assert_eq!(output.status.code(), Some(1), "{again:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("BROKEN: "), "{again:?}");
    }
}

#[test]
fn wrong_usage_exits_with_2() {
    assert_eq!(called(&["--workload", "none-of-that-name"]).status.code(), Some(2));
    assert_eq!(called(&["--replay", "first/no-number/lose"]).status.code(), Some(2));
}

/// The program finds a seeded defect of the build.
#[test]
fn unsynced_recovery_is_found_and_exits_with_1() {
    let defect = ["--defect", "skip-recovered-tail-sync"];
    assert_eq!(called(&[FIRST.as_slice(), &defect].concat()).status.code(), Some(1));
}
