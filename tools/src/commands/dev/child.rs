//! Runs the command behind `tidelog dev --`. A script must be able to treat both as one program.
//!
//! - The command shares the terminal, the input and the output of `tidelog dev`, and decides its exit code.
//! - A signal for `tidelog dev` asks the command to end. The nodes run on meanwhile, because its clean-up may need them.
//! - An interrupted run never exits with 0, because a cancelled test has not passed.
//! - A shell ends without its children. So the processes that the command leaves behind are asked next.
//! - After a second signal or [`GRACE`], all of them are killed.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::ExitStatus;
use std::time::Duration;

use procfs::process::{Process, all_processes};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::error::{CliError, Result};
use crate::local::{has_ended, send_signal};
use crate::signals::{SIGNAL_DELAY, interrupted};

/// Time for the command to end after a signal.
const GRACE: Duration = Duration::from_secs(10);
/// Time for the command to act on a Ctrl-C that the terminal has sent to it as well.
const AFTER_CTRL_C: Duration = Duration::from_secs(5);
/// Time between two checks whether a process has ended.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Shells report the end by a signal as this number plus that of the signal.
const SIGNALLED: i32 = 128;

/// Runs the command with these `variables` in its environment, until it has ended.
///
/// # Errors
/// [`CliError::CommandFailed`] with its exit code, or [`CliError::NoCommand`]. If the command exits with 0 after a signal, the
/// code is 128 plus the number of the signal.
pub(super) async fn run(
    program: &OsStr,
    arguments: &[OsString],
    variables: &[(&str, OsString)],
    signalled: impl Future<Output = io::Result<i32>>,
) -> Result<()> {
    let name = || program.to_string_lossy().into_owned();
    let spawned = Command::new(program).args(arguments).envs(variables.iter().cloned()).spawn();
    let mut child = spawned.map_err(|source| CliError::NoCommand { program: name(), source })?;

    let mut signalled = pin!(signalled);
    let (ended, signal) = tokio::select! {
        ended = child.wait() => (ended, timeout(SIGNAL_DELAY, &mut signalled).await.ok()),
        signal = &mut signalled => (end(&mut child).await, Some(signal)),
    };

    let failed = |source| CliError::Runtime { source };
    let (how, code) = match (exit_code(ended.map_err(failed)?), signal.transpose().map_err(failed)?) {
        (0, None) => return Ok(()),
        (0, Some(signal)) => (
            format!("was interrupted by signal {signal}, so its exit code 0 does not count"),
            u8::try_from(SIGNALLED + signal).unwrap_or(u8::MAX),
        ),
        (code, _) => (format!("has ended with exit code {code}"), code),
    };
    Err(CliError::CommandFailed { program: name(), how, code })
}

async fn end(child: &mut Child) -> io::Result<ExitStatus> {
    let descendants = child.id().map(descendants_of).unwrap_or_default();
    let patient = async {
        terminate(child).await?;
        signal_and_await(&descendants, Signal::TERM).await;
        io::Result::Ok(())
    };
    tokio::select! {
        ended = patient => ended?,
        _ = interrupted() => {}
        () = sleep(GRACE) => {}
    }

    // An error means that the command has ended already.
    drop(child.start_kill());
    drop(timeout(GRACE, signal_and_await(&descendants, Signal::KILL)).await);
    child.wait().await
}

/// The children of the process `root`, their children, and so on.
fn descendants_of(root: u32) -> Vec<Process> {
    let with_parent = |process: Process| Some((process.stat().ok()?.ppid, process.pid));
    let relations: Vec<_> = all_processes().into_iter().flatten().flatten().filter_map(with_parent).collect();

    let mut descendants = Vec::new();
    let mut parents = vec![root.cast_signed()];
    while let Some(parent) = parents.pop() {
        for &(_, child) in relations.iter().filter(|(of, _)| *of == parent) {
            descendants.extend(Process::new(child));
            parents.push(child);
        }
    }
    descendants
}

async fn signal_and_await(processes: &[Process], signal: Signal) {
    for process in processes {
        send_signal(process, signal);
    }
    while processes.iter().any(|process| process.stat().is_ok_and(|stat| !has_ended(&stat))) {
        sleep(LOOK_EVERY).await;
    }
}

async fn terminate(child: &mut Child) -> io::Result<ExitStatus> {
    if is_in_foreground()
        && let Ok(ended) = timeout(AFTER_CTRL_C, child.wait()).await
    {
        return ended;
    }
    // The id stays that of the child until `wait` has returned.
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
        kill_process(pid, Signal::TERM)?;
    }
    child.wait().await
}

/// Whether a Ctrl-C in the terminal reaches this process, and so also its child.
fn is_in_foreground() -> bool {
    Process::myself().and_then(|process| process.stat()).is_ok_and(|stat| stat.tpgid == stat.pgrp)
}

fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| SIGNALLED + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}
