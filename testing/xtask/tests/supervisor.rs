//! The supervisor of tests and steps, as a real process.
#![cfg(test)]

use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Starts a shell script below the supervisor.
fn start(limit_seconds: &str, script: &str) -> Child {
    let mut supervisor = Command::new(env!("CARGO_BIN_EXE_xtask"));
    supervisor.args(["supervise", limit_seconds, "sh", "-c", script]);
    supervisor.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
}

/// Returns the exit code and the standard output of the supervisor.
fn supervised(limit_seconds: &str, script: &str) -> (Option<i32>, String) {
    let mut supervisor = start(limit_seconds, script);
    let _open_input = supervisor.stdin.take();
    let ended = supervisor.wait_with_output().unwrap();
    (ended.status.code(), String::from_utf8(ended.stdout).unwrap())
}

/// After Ctrl-C, the nodes of the running tests would stay.
#[test]
fn the_program_is_killed_when_the_parent_of_the_supervisor_is_gone() {
    // Waiting closes the input, as the end of the parent does.
    let ended = start("600", "sleep 300").wait_with_output().unwrap();
    assert_eq!(ended.status.code(), Some(1));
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

/// The orphan spins until its own `stat` shows half a second of processor time. Its end closes the pipe.
///
/// Regression: `ulimit -t` ended the orphan, and this test failed on a busy machine. That limit counts the timer interrupts
/// that hit a process, and these can exceed the time that it has run.
#[test]
fn the_processor_time_of_an_orphan_counts() {
    let ticks = rustix::param::clock_ticks_per_second() / 2;
    let spin = format!(
        "while read stat </proc/self/stat; set -- $stat; [ $((${{14}} + ${{15}})) -lt {ticks} ]; do :; done"
    );
    let (_, output) = supervised("600", &format!("( ({spin}) & ) | cat"));
    let millis: u64 = output.trim_end().rsplit(' ').next().unwrap().parse().unwrap();
    assert!(millis >= 500, "{millis} ms");
}
