//! A process that gets SIGKILL cannot stop its nodes. So `tidelog dev` has a guard: a process of its own that does it then.
//!
//! The guard reads a pipe into which `tidelog dev` never writes. The pipe ends when that command dies, whatever the cause is. The
//! guard has a process group of its own, so a signal for the group of the command does not reach it.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use clap::Args;
use rustix::process::{WaitOptions, wait};
use tokio::time::Instant;

use crate::error::{CliError, Result};
use crate::local::{self, Layout};
use crate::signals::interrupted;
use crate::{files, profiles};

/// Longest wait for the end of killed nodes.
const KILL_SECONDS: u64 = 10;
/// Time between two checks whether they have ended.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// What must not outlive `tidelog dev`: the nodes in a directory, and perhaps the directory.
#[derive(Debug, Args)]
pub(crate) struct Leftovers {
    /// Directory of the cluster.
    #[arg(long, value_name = "DIR")]
    pub(super) dir: PathBuf,
    /// Removes the directory too.
    #[arg(long = "temporary")]
    pub(super) is_temporary: bool,
}

impl Leftovers {
    /// Nodes whose data stays get the time for a clean stop.
    pub(super) async fn stop_and_remove(&self) -> Result<()> {
        let is_kept = !self.is_temporary && Layout::load(&self.dir).is_ok_and(|layout| layout.is_some());
        let stopped = if is_kept { local::clear(&self.dir).await } else { Ok(()) };
        self.kill_and_remove().await.and(stopped)
    }

    async fn kill_and_remove(&self) -> Result<()> {
        profiles::dev::withdraw(&self.dir);
        let killed = local::kill_all(&self.dir)?;
        let deadline = Instant::now() + Duration::from_secs(KILL_SECONDS);
        for process in killed {
            while process.is_running()? {
                if Instant::now() >= deadline {
                    let nodes = format!("process {}", process.pid);
                    return Err(CliError::StillRunning { seconds: KILL_SECONDS, nodes });
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
        if self.is_temporary { files::remove_folder(&self.dir) } else { Ok(()) }
    }
}

/// The guard, as `tidelog dev` sees it.
pub(super) struct Guard(Child);

impl Guard {
    pub(super) fn start(leftovers: &Leftovers) -> Result<Self> {
        // This path also works after a build has replaced the program.
        let program = PathBuf::from("/proc/self/exe");
        let mut command = Command::new(&program);
        command.arg0("tidelog").args(["dev-guard", "--dir"]).arg(&leftovers.dir);
        command.args(leftovers.is_temporary.then_some("--temporary")).env_remove("TIDELOG_PROFILE");
        // A pipeline that reads the output of `tidelog dev` must not wait for the guard.
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        command.process_group(0).spawn().map(Self).map_err(|source| CliError::Spawn { program, source })
    }

    /// Ends the guard after the command has cleaned up by itself.
    pub(super) fn dismiss(mut self) {
        // An error means that the guard has ended already.
        drop(self.0.kill());
        drop(self.0.wait());
        // The first process of a container may not collect the nodes that have ended.
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
    }
}

/// The guard process.
pub(crate) async fn run(leftovers: Leftovers) -> Result<()> {
    // The handlers stay until the process ends, so it ignores these signals.
    drop(interrupted());
    // An error ends the pipe too.
    drop(tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await);
    leftovers.kill_and_remove().await
}
