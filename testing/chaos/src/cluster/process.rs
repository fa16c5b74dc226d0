//! The process of one node.

#![expect(clippy::disallowed_methods, reason = "opens the log file of a node's process")]

use std::fs;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use super::StartMode;
use crate::error::{ChaosError, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessSignal {
    /// SIGKILL: the process ends at once.
    Kill,
    /// SIGKILL after its disk has stopped. The process may have exited before.
    PowerCut,
    /// SIGTERM: the process transfers its leaderships, syncs and exits.
    Terminate,
    /// SIGSTOP: the process stops running, but keeps its connections.
    Pause,
    Continue,
}

/// The process of a node. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Node {
    node: u64,
    child: Child,
}

impl Node {
    /// Starts `server` in `folder`, which contains the configuration.
    pub(super) fn start(node: u64, server: &Path, folder: &Path, mode: StartMode) -> Result<Self> {
        let path = folder.join("log");
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(&path)
            .map_err(|source| ChaosError::File { path, action: "opened", source })?;
        let failed = |source| ChaosError::Start { path: server.to_owned(), source };
        let more: &[&str] = match mode {
            StartMode::Bootstrap => &["--bootstrap"],
            StartMode::Join => &["--join"],
            StartMode::Resume => &[],
        };
        let child = Command::new(server)
            .args(["--config", "config.toml"])
            .args(more)
            .env_clear()
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(failed)?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        Ok(Self { node, child })
    }

    /// Process id, if the process is running.
    pub(super) fn number(&self) -> Option<u32> {
        self.child.id()
    }

    /// Exit status. `None` if the process is running.
    pub(super) fn status(&mut self) -> Result<Option<ExitStatus>> {
        self.child.try_wait().map_err(|source| ChaosError::Signal { node: self.node, source })
    }

    pub(super) fn signal(&mut self, how: ProcessSignal) -> Result<()> {
        // The id remains valid until this process has waited for the child, so it cannot belong to
        // another process.
        let number = self.child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        let Some(number) = number else { return Ok(()) };
        let signal = match how {
            ProcessSignal::Kill | ProcessSignal::PowerCut => Signal::KILL,
            ProcessSignal::Terminate => Signal::TERM,
            ProcessSignal::Pause => Signal::STOP,
            ProcessSignal::Continue => Signal::CONT,
        };
        kill_process(number, signal)
            .map_err(|errno| ChaosError::Signal { node: self.node, source: errno.into() })
    }

    /// Exit status. `None` if the process is still running after `limit`.
    pub(super) async fn ended_within(&mut self, limit: Duration) -> Result<Option<ExitStatus>> {
        let ended = tokio::time::timeout(limit, self.child.wait()).await.ok().transpose();
        ended.map_err(|source| ChaosError::Signal { node: self.node, source })
    }
}
