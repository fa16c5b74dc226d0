//! Runs a command on a pseudo-terminal, as a person does.

use std::fs::File;
use std::io::{BufReader, Read as _, Write as _};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};

use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, openpt, ptsname, unlockpt};
use tidelog_testkit::TIMEOUT;

use super::Profile;
use crate::Process;

/// A command on a terminal. Dropping it kills the command.
pub struct Terminal {
    process: Process,
    keyboard: File,
    screen: Receiver<u8>,
    /// What the command has printed up to its question, or up to its end.
    pub shown: String,
}

impl Terminal {
    /// Returns when the command asks, or has ended.
    pub fn run(profile: &Profile, line: &str) -> Self {
        let keyboard =
            File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap());
        unlockpt(&keyboard).unwrap();
        let name = ptsname(&keyboard, Vec::new()).unwrap();
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let device = || rustix::fs::open(name.as_c_str(), flags, Mode::empty()).unwrap();

        let mut command = profile.command(&line.split(' ').collect::<Vec<_>>());
        let process = Process::spawn(command.stdin(device()).stdout(device()).stderr(device())).unwrap();
        // The screen ends when no process has the device open.
        drop(command);

        let (sender, screen) = sync_channel(1024);
        let bytes = BufReader::new(keyboard.try_clone().unwrap()).bytes();
        std::thread::spawn(move || bytes.map_while(Result::ok).try_for_each(|byte| sender.send(byte)));
        let shown = read_until(&screen, |shown| shown.ends_with(b"[y/N] "));
        Self { process, keyboard, screen, shown }
    }

    /// Types `keys`, and returns the rest of the output with the exit code.
    pub fn answer(mut self, keys: &str) -> (String, Option<i32>) {
        self.keyboard.write_all(keys.as_bytes()).unwrap();
        let rest = read_until(&self.screen, |_| false);
        (rest, self.process.wait().code())
    }
}

/// Reads until the text is complete, or the command has ended.
fn read_until(screen: &Receiver<u8>, is_complete: impl Fn(&[u8]) -> bool) -> String {
    let mut shown = Vec::new();
    while !is_complete(&shown) {
        match screen.recv_timeout(TIMEOUT) {
            Ok(byte) => shown.push(byte),
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => panic!("no output after: {}", String::from_utf8_lossy(&shown)),
        }
    }
    String::from_utf8(shown).unwrap()
}
