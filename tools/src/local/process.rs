//! The process of a node, identified by more than its process id.
//!
//! `process.toml` records the process id, the start time from the kernel, and the id of the
//! machine's boot. To send a signal, this module opens a pidfd, compares the start time, and
//! signals through the pidfd. So it never signals a process that got the same id later.
//!
//! A copy of the node's folder has the same record. So the process counts only if this folder is its
//! working directory. That stays true if somebody renames the folder.
//!
//! The record does not show whether the node runs: someone may have started it in another container
//! or by hand. The lock of the data directory does, because a node holds it as long as it runs.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use procfs::process::{Process, Stat, all_processes};
use procfs::sys::kernel::random::boot_id;
use procfs::{ProcError, ProcResult};
use rustix::process::{Pid, PidfdFlags, Signal, getpgid, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

use crate::error::{CliError, Result};
use crate::files;

/// Name of the data directory in a node's folder.
pub(super) const DATA: &str = "data";
/// The first arguments of each node.
pub(super) const NODE_ARGUMENTS: [&str; 2] = ["--config", "config.toml"];
/// Time between two checks of a process.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Most checks whether a new process has entered its folder.
const ENTERING_LOOKS_MAX: u32 = 200;

/// Identifies one process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Identity {
    pub(crate) pid: u32,
    /// Clock ticks between the machine's boot and the process's start.
    started: u64,
    boot: String,
}

/// How to stop a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopMethod {
    /// SIGTERM: the node transfers leadership, syncs and writes checkpoints.
    Graceful,
    /// SIGKILL: the process ends at once, as in a crash.
    Kill,
}

/// The process of one node, which may be down.
#[derive(Clone, Debug)]
pub struct NodeProcess {
    node: u64,
    folder: PathBuf,
}

/// Beginnings of the environment variables that the client of an object store reads, in upper case.
const OF_STORES: [&str; 10] = [
    "AWS_",
    "AZURE_",
    "GOOGLE_",
    "SSL_CERT_",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "IDENTITY_",
    "SERVICE_ACCOUNT",
];

/// Ends of those that name files.
const OF_FILES: [&str; 5] = ["_FILE", "_DIR", "_PATH", "GOOGLE_APPLICATION_CREDENTIALS", "SERVICE_ACCOUNT"];

/// The variable as a node gets it, if it belongs to the client of an object store. So the node reaches the store
/// that this command has tested. It runs in its own folder, where a relative path would be wrong.
fn for_node(name: OsString, value: OsString) -> Option<(OsString, OsString)> {
    let known = name.to_str()?.to_ascii_uppercase();
    // Google's tools keep credentials below the home directory.
    if known != "HOME" && !OF_STORES.iter().any(|beginning| known.starts_with(beginning)) {
        return None;
    }

    let is_path = OF_FILES.iter().any(|end| known.ends_with(end));
    let absolute = is_path.then(|| std::path::absolute(&value).ok()).flatten();
    Some((name, absolute.map_or(value, PathBuf::into_os_string)))
}

impl NodeProcess {
    /// The process of the node whose folder is `folder`.
    pub(crate) fn of(node: u64, folder: &Path) -> Self {
        Self { node, folder: folder.to_owned() }
    }

    /// The file with the output of the process.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    /// The recorded process, if it still runs, and runs in this folder.
    pub(crate) fn running(&self) -> Result<Option<Identity>> {
        Ok(self.recorded()?.filter(|process| !process.runs_outside(&self.folder)))
    }

    /// # Errors
    /// [`CliError::CopyOfRunning`] if the recorded process runs in another folder.
    pub(crate) fn check_original(&self) -> Result<()> {
        match self.recorded()?.filter(|process| process.runs_outside(&self.folder)) {
            Some(Identity { pid, .. }) => Err(CliError::CopyOfRunning { folder: self.folder.clone(), pid }),
            None => Ok(()),
        }
    }

    /// The recorded process, if it still runs anywhere.
    fn recorded(&self) -> Result<Option<Identity>> {
        let path = self.record();
        let Some(text) = files::read_if_there(&path)? else { return Ok(None) };
        let recorded: Identity = toml::from_str(&text).map_err(|error| CliError::Layout {
            path,
            what: format!("not a process record: {}", error.message()),
        })?;
        Ok((Identity::of(recorded.pid)? == Some(recorded.clone())).then_some(recorded))
    }

    /// Whether the recorded process is down, but another process holds the data directory.
    pub(crate) fn is_unrecorded(&self) -> Result<bool> {
        // Check in this order: a process that has ended holds no lock.
        Ok(self.running()?.is_none() && files::is_locked(&self.folder.join(DATA))?)
    }

    /// # Errors
    /// [`CliError::UnrecordedProcess`] if [`Self::is_unrecorded`].
    pub(crate) fn check_unrecorded(&self) -> Result<()> {
        match self.is_unrecorded()? {
            true => Err(self.unrecorded()),
            false => Ok(()),
        }
    }

    /// The error for an unrecorded process that holds the data directory.
    pub(crate) fn unrecorded(&self) -> CliError {
        CliError::UnrecordedProcess { node: self.node, lock: self.folder.join(DATA).join(files::LOCK) }
    }

    /// The command that runs `program` in the folder of this node, with its output in the log.
    ///
    /// Its environment has only the variables for object stores: all other settings are in the node's
    /// configuration.
    pub fn command(&self, program: &Path) -> Result<Command> {
        let mut command = Command::new(program);
        command
            .env_clear()
            .envs(std::env::vars_os().filter_map(|(name, value)| for_node(name, value)))
            .current_dir(&self.folder)
            .stdin(Stdio::null())
            .stdout(files::open_log(&self.log())?)
            .stderr(files::open_log(&self.log())?);
        Ok(command)
    }

    /// Starts `program` for a node that is down, detached from this command and its terminal, and records it.
    ///
    /// # Errors
    /// [`CliError::UnrecordedProcess`] if the node runs anyway; others if the program cannot be
    /// started.
    pub(crate) fn start(&self, program: &Path, arguments: &[&str]) -> Result<Identity> {
        self.check_unrecorded()?;
        let child = self.command(program)?.args(arguments).process_group(0).spawn();
        let child = child.map_err(|source| CliError::Spawn { program: program.to_owned(), source })?;
        let identity = Identity::of(child.id())?.ok_or_else(|| self.ended())?;
        self.wait_until_inside(&identity);
        files::write_toml(&self.record(), "", &identity)?;
        Ok(identity)
    }

    /// Under `qemu-user`, `spawn` can return before the child has entered its folder. Until then, the folder would count as a copy.
    #[expect(clippy::disallowed_methods, reason = "no event shows the change of a working directory")]
    fn wait_until_inside(&self, process: &Identity) {
        for _ in 0..ENTERING_LOOKS_MAX {
            if !process.runs_outside(&self.folder) {
                return;
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// Signals the recorded process if it runs. Returns at once; see [`Self::ended_within`].
    pub(crate) fn signal(&self, ending: StopMethod) -> Result<Option<Identity>> {
        let Some(identity) = self.running()? else { return Ok(None) };
        let Some(handle) = self.handle(&identity)? else { return Ok(None) };
        let signal = match ending {
            StopMethod::Graceful => Signal::TERM,
            StopMethod::Kill => Signal::KILL,
        };
        match pidfd_send_signal(&handle, signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(Some(identity)),
            Err(errno) => Err(self.failed(&identity, "signal it", errno.into())),
        }
    }

    /// Waits up to `limit` and returns whether the process has ended.
    pub(crate) async fn ended_within(&self, limit: Duration) -> Result<bool> {
        let ended = async {
            while self.running()?.is_some() {
                tokio::time::sleep(LOOK_EVERY).await;
            }
            Ok(true)
        };
        tokio::time::timeout(limit, ended).await.unwrap_or(Ok(false))
    }

    /// Waits until the process has ended.
    ///
    /// # Errors
    /// [`CliError::NodeStillRuns`] if it still runs after `seconds`.
    pub(crate) async fn end(&self, seconds: u64) -> Result<()> {
        if self.ended_within(Duration::from_secs(seconds)).await? {
            return Ok(());
        }
        match self.running()? {
            None => Ok(()),
            Some(Identity { pid, .. }) => Err(CliError::NodeStillRuns { node: self.node, pid, seconds }),
        }
    }

    /// The error for a process that exited unexpectedly.
    pub(crate) fn ended(&self) -> CliError {
        let log = self.log();
        let last_lines = files::last_lines(&log, 3);
        CliError::NodeEnded { node: self.node, log, last_lines }
    }

    /// A pidfd of this process, or `None` if it has ended.
    fn handle(&self, identity: &Identity) -> Result<Option<OwnedFd>> {
        let Some(pid) = i32::try_from(identity.pid).ok().and_then(Pid::from_raw) else { return Ok(None) };
        match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(handle) => Ok((Identity::of(identity.pid)?.as_ref() == Some(identity)).then_some(handle)),
            Err(rustix::io::Errno::SRCH) => Ok(None),
            Err(errno) => Err(self.failed(identity, "open it", errno.into())),
        }
    }

    fn failed(&self, identity: &Identity, action: &'static str, source: io::Error) -> CliError {
        CliError::Process { node: self.node, pid: identity.pid, action, source }
    }

    fn record(&self) -> PathBuf {
        self.folder.join("process.toml")
    }
}

/// Sends SIGKILL to each node that runs in one of the absolute `folders`, also to one that is not recorded yet. Returns these
/// processes.
pub(super) fn kill_all_in(folders: &[PathBuf]) -> Result<Vec<Identity>> {
    let is_node = |process: &Process| {
        let has_arguments = |line: Vec<String>| line.windows(2).any(|pair| pair == NODE_ARGUMENTS);
        process.cwd().is_ok_and(|folder| folders.contains(&folder))
            && process.cmdline().is_ok_and(has_arguments)
    };
    let mut killed = Vec::new();
    for process in all_processes().into_iter().flatten().flatten().filter(is_node) {
        killed.extend(Identity::of(process.pid.cast_unsigned())?);
        send_signal(&process, Signal::KILL);
    }
    Ok(killed)
}

/// Signals `process`, unless it has ended. Its open folder in `/proc` never names a later process with the same id.
pub(crate) fn send_signal(process: &Process, signal: Signal) {
    if let Ok(handle) = process.open_relative(".") {
        pidfd_send_signal(handle, signal).unwrap_or_default();
    }
}

impl Identity {
    /// Whether this process has not ended yet.
    pub(crate) fn is_running(&self) -> Result<bool> {
        Ok(Self::of(self.pid)?.as_ref() == Some(self))
    }

    /// Whether the working directory of the process is known to be another one than `folder`. A process that is
    /// ending has none.
    fn runs_outside(&self, folder: &Path) -> bool {
        let file = |path: &Path| rustix::fs::stat(path).map(|found| (found.st_dev, found.st_ino));
        let working = format!("/proc/{}/cwd", self.pid);
        matches!((file(Path::new(&working)), file(folder)), (Ok(working), Ok(own)) if working != own)
    }

    /// Whether a signal or a debugger has stopped the process.
    pub(crate) fn is_paused(&self) -> bool {
        stat(self.pid).is_ok_and(|stat| matches!(stat.state, 'T' | 't'))
    }

    /// Whether `pid` is this process or in its process group. The program may be a script that starts the server.
    pub(crate) fn is_or_started(&self, pid: u32) -> bool {
        let of = |pid: u32| i32::try_from(pid).ok().and_then(Pid::from_raw);
        pid == self.pid
            || of(pid).is_some_and(|pid| getpgid(Some(pid)).is_ok_and(|group| Some(group) == of(self.pid)))
    }

    /// The identity of the process that has the id `pid` now; `None` if there is none or only a
    /// zombie.
    pub(crate) fn of(pid: u32) -> Result<Option<Self>> {
        let failed = |error: ProcError| files::failed(Path::new("/proc"), "read it")(io::Error::other(error));
        match stat(pid) {
            Ok(stat) if !has_ended(&stat) => {
                Ok(Some(Self { pid, started: stat.starttime, boot: boot_id().map_err(failed)? }))
            }
            Ok(_) | Err(ProcError::NotFound(_)) => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }
}

fn stat(pid: u32) -> ProcResult<Stat> {
    Process::new(pid.cast_signed())?.stat()
}

/// A killed process becomes a zombie (`Z`) when its first thread ends, but its other threads may
/// still hold ports and files. So it counts as ended only if no other thread remains.
pub(crate) const fn has_ended(stat: &Stat) -> bool {
    matches!(stat.state, 'Z' | 'X') && stat.num_threads <= 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: `tidelog up` took a process for ended when its first thread had ended. Other threads still
    /// held its ports, so the new process could not open them.
    #[test]
    fn a_process_has_ended_when_its_last_thread_has() {
        let mut stat = stat(std::process::id()).unwrap();
        for (state, threads, expected) in [('S', 9, false), ('Z', 3, false), ('Z', 1, true)] {
            stat.state = state;
            stat.num_threads = threads;
            assert_eq!(has_ended(&stat), expected, "{state} with {threads} threads");
        }
    }
}
