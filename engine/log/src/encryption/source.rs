//! Loads master keys from a file, or from the output of a command. Servers and tools use this code.
//!
//! Operators keep their keys in many different key services, and a command can reach any of them. The command
//! runs in a process group of its own, so a timeout also ends the rest of a pipeline. The command's output
//! counts only if it exits with 0.
//!
//! The text of a command and its standard error may have secrets, so no error repeats them. The keys pass
//! through one buffer, which never grows and is overwritten at the end.
#![expect(clippy::disallowed_methods, reason = "the simulator passes keys, and never loads them")]

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::{Pid, Signal, kill_process_group};
use tidelog_wire::codes::Coded;
use tidelog_wire::lengths::wide;
use zeroize::Zeroizing;

use super::{KeyError, MasterKeys};

/// Size limit of the text with the keys.
const BYTES_MAX: usize = 64 << 10;
/// Time between two looks at a command.
const PAUSE: Duration = Duration::from_millis(5);

/// The place of the master keys.
#[derive(Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comments of the variants explain the fields")]
pub enum KeySource {
    /// A file with one key on each line.
    File(PathBuf),
    /// A `command` for `/bin/sh` that prints such lines within the `timeout`.
    Command { command: String, timeout: Duration },
}

/// Why a [`KeySource`] gave no keys.
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the errors")]
pub enum KeySourceError {
    #[error("E2640 {}: cannot read the master keys: {source}; check the path and its permissions", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error(
        "E2641 the key command gave no master keys: {source}; run it as the same user to see its messages, and check the \
         key service"
    )]
    Command { source: io::Error },
    #[error("{source} (from {place})")]
    Text { place: String, source: KeyError },
}

impl fmt::Debug for KeySource {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(out, "{}", path.display()),
            Self::Command { .. } => out.write_str("the key command"),
        }
    }
}

impl KeySource {
    /// Returns at least one key. Blocks the thread meanwhile.
    ///
    /// # Errors
    /// [`KeySourceError`], which contains no part of a key.
    pub fn load(&self) -> Result<MasterKeys, KeySourceError> {
        let mut text = Zeroizing::new(Vec::with_capacity(2 * BYTES_MAX));
        match self {
            Self::File(path) => File::open(path)
                .and_then(|mut file| read_more(&mut file, &mut text))
                .map_err(|source| KeySourceError::File { path: path.clone(), source })?,
            Self::Command { command, timeout } => {
                run(command, *timeout, &mut text).map_err(|source| KeySourceError::Command { source })?;
            }
        }
        MasterKeys::parse(&text).map_err(|source| KeySourceError::Text { place: format!("{self:?}"), source })
    }
}

/// Appends the bytes that are there now.
fn read_more(from: &mut dyn Read, text: &mut Vec<u8>) -> io::Result<()> {
    match from.take(wide(BYTES_MAX + 1 - text.len())).read_to_end(text) {
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        _ if text.len() > BYTES_MAX => {
            Err(io::Error::other(format!("the text has more than {BYTES_MAX} bytes")))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

fn run(command: &str, timeout: Duration, text: &mut Vec<u8>) -> io::Result<()> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let spawned = shell.process_group(0).spawn();
    let mut child = spawned.map_err(|error| io::Error::other(format!("cannot run /bin/sh: {error}")))?;
    let collected = collect(&mut child, timeout, text);

    // Until the wait, no other process can get this id.
    if child.try_wait()?.is_none() && kill_process_group(Pid::from_child(&child), Signal::KILL).is_ok() {
        child.wait()?;
    }
    collected
}

/// Reads until the command exits. The end of its output may never come, if it has started an agent.
fn collect(child: &mut Child, timeout: Duration, text: &mut Vec<u8>) -> io::Result<()> {
    let begun = Instant::now();
    let mut output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    fcntl_setfl(&output, OFlags::NONBLOCK)?;
    while begun.elapsed() < timeout {
        let status = child.try_wait()?;
        read_more(&mut output, text)?;
        match status {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(io::Error::other(format!("it ended with {status}"))),
            None => std::thread::sleep(PAUSE),
        }
    }
    Err(io::Error::other(format!("it did not end within {timeout:?}")))
}
