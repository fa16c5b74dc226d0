//! Commands that keep running while a test continues.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tidelog_testkit::TIMEOUT;

use crate::Process;

/// A running `tidelog produce --json`.
pub struct Producer {
    child: Child,
}

impl Producer {
    pub(super) fn start(mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self { child: command.spawn().unwrap() }
    }

    /// Writes more input.
    pub fn feed(&mut self, lines: &[u8]) {
        self.child.stdin.as_mut().unwrap().write_all(lines).unwrap();
    }

    /// Closes the input, and returns the summary and the exit code.
    pub fn finish(self) -> (Value, Option<i32>) {
        let output = self.child.wait_with_output().unwrap();
        let answer = String::from_utf8_lossy(&output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        let summary =
            serde_json::from_str(&answer).unwrap_or_else(|error| panic!("{error}: {answer}{errors}"));
        (summary, output.status.code())
    }

    /// Interrupts the command like Ctrl-C, then as [`Self::finish`].
    pub fn interrupt(mut self) -> (Value, Option<i32>) {
        kill_process(Pid::from_child(&self.child), Signal::INT).unwrap();
        // Keep the input open: the command must end without its end.
        let _input = self.child.stdin.take();
        self.finish()
    }
}

/// A running command that keeps printing lines. Dropping it kills the command.
pub struct Follower {
    process: Process,
    lines: Receiver<String>,
}

impl Follower {
    pub(super) fn start(mut command: Command) -> Self {
        let mut process = Process::spawn(command.stdout(Stdio::piped())).unwrap();
        let printed = BufReader::new(process.take_stdout()).lines();
        let (sender, lines) = sync_channel(0);
        std::thread::spawn(move || printed.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { process, lines }
    }

    /// Waits for the next line of its output.
    #[track_caller]
    pub fn line(&self) -> String {
        self.lines.recv_timeout(TIMEOUT).unwrap()
    }

    /// Signals the command.
    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal).unwrap();
    }

    /// Ends the command with SIGTERM, and returns its exit code.
    pub fn terminate(mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        self.process.wait().code()
    }
}
