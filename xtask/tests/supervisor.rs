//! The supervisor of tests and steps, as a real process.
#![cfg(test)]

use std::path::Path;
use std::process::Command;

/// Runs a shell script below the supervisor. Returns its exit code and its standard output.
fn supervised(limit_seconds: &str, script: &str) -> (Option<i32>, String) {
    let arguments = ["supervise", limit_seconds, "sh", "-c", script];
    let ended = Command::new(env!("CARGO_BIN_EXE_xtask")).args(arguments).output().unwrap();
    (ended.status.code(), String::from_utf8(ended.stdout).unwrap())
}

#[test]
fn the_supervisor_exits_as_its_program_and_fails_after_a_signal() {
    assert_eq!(supervised("600", "exit 0").0, Some(0));
    assert_eq!(supervised("600", "exit 3").0, Some(3));
    assert_eq!(supervised("600", "kill -9 $$").0, Some(1));
}

#[test]
fn no_process_survives_the_program() {
    let (code, output) = supervised("600", "sleep 300 >/dev/null 2>&1 & echo $!");
    let orphan = output.lines().next().unwrap();
    assert_eq!(code, Some(0));
    assert!(!Path::new("/proc").join(orphan).exists(), "process {orphan} still runs");
}

#[test]
fn a_program_that_hangs_is_killed_and_fails() {
    let (code, output) = supervised("1", "sleep 300");
    assert_eq!(code, Some(1));
    assert!(output.contains("no end within 1 s"), "{output}");
}

/// The orphan spins until the kernel ends it after one second of processor time. That closes the pipe.
#[test]
fn the_processor_time_of_an_orphan_counts() {
    let (_, output) = supervised("600", "( (ulimit -c 0; ulimit -t 1; while :; do :; done) & ) | cat");
    let millis: u64 = output.trim_end().rsplit(' ').next().unwrap().parse().unwrap();
    assert!(millis >= 900, "{output}");
}
