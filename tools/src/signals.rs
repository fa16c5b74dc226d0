//! Waits for the signals that end a command: SIGINT, SIGTERM or SIGHUP.
//!
//! By default each of them ends the process at once. The nodes that the command started would keep
//! running, and its disks would stay mounted. SIGHUP arrives when the terminal closes. Nodes do not
//! end on SIGHUP, but check for renewed certificates. Commands started with `nohup` ignore SIGHUP
//! and continue without a terminal.
//!
//! Not here: the signals of a node (`tidelogd`).

use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::Duration;

use procfs::ProcResult;
use procfs::process::Process;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Time for a signal to reach the task that waits for it. Ctrl-C also ends other programs, and a task may see their end first.
pub(crate) const SIGNAL_DELAY: Duration = Duration::from_millis(10);

/// Completes when the process receives one of the signals. Handles the signals from the call on,
/// not only from the first poll. Must be called inside a tokio runtime.
///
/// # Errors
/// The error of the operating system. The signals then still end the process at once.
pub fn interrupted() -> impl Future<Output = io::Result<()>> + Send {
    let next = next_signal();
    async { next.await.map(drop) }
}

/// As [`interrupted`], and returns the number of the signal.
pub(crate) fn next_signal() -> impl Future<Output = io::Result<i32>> + Send {
    let listening = listen();
    async {
        let mut signals = listening?;
        poll_fn(|context| {
            for (kind, signal) in &mut signals {
                if signal.poll_recv(context).is_ready() {
                    return Poll::Ready(Ok(kind.as_raw_value()));
                }
            }
            Poll::Pending
        })
        .await
    }
}

fn listen() -> io::Result<Vec<(SignalKind, Signal)>> {
    let hangup = (!ignores_hangup().map_err(io::Error::other)?).then(SignalKind::hangup);
    let kinds = [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup);
    kinds.map(|kind| signal(kind).map(|listener| (kind, listener))).collect()
}

/// Whether the process ignores SIGHUP, which has number 1. A signal handler would override that.
fn ignores_hangup() -> ProcResult<bool> {
    Ok(Process::myself()?.stat()?.sigignore & 1 == 1)
}

#[cfg(test)]
mod tests {
    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    /// Regression test. Closing the terminal ended `demo`, `bench` and `cargo xtask chaos` at once.
    /// The nodes of their clusters kept running, and disks stayed mounted.
    ///
    /// The signals reach every test of this program. No other test of the library may wait for one.
    #[tokio::test]
    async fn each_signal_that_ends_a_process_ends_the_command_instead() {
        let with_terminal = !ignores_hangup().unwrap();
        let hangup = with_terminal.then_some(Signal::HUP);
        for signal in [Signal::INT, Signal::TERM].into_iter().chain(hangup) {
            let interrupted = interrupted();
            kill_process(getpid(), signal).unwrap();
            interrupted.await.unwrap();
        }
    }
}
