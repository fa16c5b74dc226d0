//! The programs under test, and child processes that end with their owner.

use std::io;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tidelog_testkit::{eventually, eventually_async, within};

/// Longest wait for the end of a killed process. It may be stuck in a file system.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// The path of a program of this workspace, from the same build as the running test.
pub fn program(name: &str) -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let found = test.ancestors().map(|folder| folder.join(name)).find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("no folder above {} has `{name}`: test with --workspace", test.display()))
}

/// A child process. Dropping it kills the process.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// After that, another process may have the id.
    is_reaped: bool,
}

impl Process {
    /// Starts `command`.
    ///
    /// # Errors
    /// If the program cannot be started.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        Ok(Self { child: command.spawn()?, is_reaped: false })
    }

    /// The process id as a number.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The process id for system calls.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Sends a signal without waiting for its effect. A process that has exited gets none.
    ///
    /// # Errors
    /// If the system refuses the signal.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        if !self.is_reaped {
            kill_process(self.pid(), signal)?;
        }
        Ok(())
    }

    /// The exit status, or `None` while the process runs.
    ///
    /// # Errors
    /// If the system cannot tell.
    pub fn status(&mut self) -> io::Result<Option<ExitStatus>> {
        let status = self.child.try_wait()?;
        self.is_reaped = status.is_some();
        Ok(status)
    }

    /// Blocks until the process has exited.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        eventually("the process exits", || self.status().unwrap())
    }

    /// Waits until the process has exited.
    pub async fn ended(&mut self) -> ExitStatus {
        eventually_async("the process exits", async || self.status().unwrap()).await
    }

    pub(crate) fn take_stdout(&mut self) -> ChildStdout {
        self.child.stdout.take().expect("the command has a pipe")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.signal(Signal::KILL));
        drop(within(KILL_TIMEOUT, || !matches!(self.status(), Ok(None))));
    }
}

/// Whether a process holds no files any more. A killed process is a zombie as soon as its first
/// thread has ended, but its other threads may still run.
pub(crate) fn has_ended(process: &procfs::process::Process) -> bool {
    !process.stat().is_ok_and(|stat| stat.state != 'Z' || stat.num_threads > 1)
}
