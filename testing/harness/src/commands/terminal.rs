//! Runs a command on a pseudo-terminal, as a person does. Python provides the terminal.

use std::io::{Read as _, Write as _};
use std::process::{Child, Command, Stdio};

use super::{Profile, TIMEOUT};

const RELAY: &str = "import os, pty, signal, sys
signal.alarm(int(sys.argv[1]))
sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[2:])))";

pub(crate) struct Terminal {
    relay: Child,
    /// What the command has printed up to its question, or up to its end.
    pub(crate) shown: String,
}

impl Terminal {
    /// Returns when the command asks, or has ended.
    pub(crate) fn run(profile: &Profile, line: &str) -> Self {
        let command = profile.command(&line.split(' ').collect::<Vec<_>>());
        let mut relay = Command::new("python3");
        relay
            .args(["-c", RELAY, &TIMEOUT.as_secs().to_string()])
            .arg(command.get_program())
            .args(command.get_args());
        let mut relay = relay.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (mut shown, mut byte) = (Vec::new(), [0]);
        while !shown.ends_with(b"[y/N] ") && relay.stdout.as_mut().unwrap().read_exact(&mut byte).is_ok() {
            shown.extend(byte);
        }
        Self { relay, shown: String::from_utf8(shown).unwrap() }
    }

    /// Types `keys`, and returns the rest of the output with the exit code.
    pub(crate) fn answer(mut self, keys: &str) -> (String, Option<i32>) {
        let mut keyboard = self.relay.stdin.take().unwrap();
        keyboard.write_all(keys.as_bytes()).unwrap();
        let ended = self.relay.wait_with_output().unwrap();
        (String::from_utf8(ended.stdout).unwrap(), ended.status.code())
    }
}
