//! Process 1 of a container: starts the worker as its child, passes stop signals on, and reaps orphans.
//!
//! The worker cannot reap orphans itself, because a wait for any child would take the exit codes of its jobs. Process 1 ends
//! with the worker's exit code. The kernel then kills all other processes of the container.

use std::convert::Infallible;
use std::process::{Command, exit};
use std::{env, io};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};
use tokio::signal::unix::{SignalKind, signal};

use crate::error::{CliError, Result};
use crate::signals::interrupted;

pub(crate) fn is_process_1() -> bool {
    getpid().is_init()
}

/// Repeats the command of this process in a child, and exits when that ends.
pub(crate) async fn run() -> Result<()> {
    let Err(source) = reap().await;
    Err(CliError::Runtime { source })
}

async fn reap() -> io::Result<Infallible> {
    let mut stop = Box::pin(interrupted());
    let mut children = signal(SignalKind::child())?;
    let worker = Pid::from_child(&Command::new(env::current_exe()?).args(env::args_os().skip(1)).spawn()?);
    loop {
        while let Some((pid, status)) = wait(WaitOptions::NOHANG)? {
            if pid == worker {
                exit(
                    status
                        .exit_status()
                        .or(status.terminating_signal().map(|signal| 128 + signal))
                        .unwrap_or(1),
                );
            }
        }
        tokio::select! {
            _ = children.recv() => {}
            result = &mut stop => {
                result?;
                stop = Box::pin(interrupted());
                kill_process(worker, Signal::TERM)?;
            }
        }
    }
}
