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

use procfs::ProcResult;
use procfs::process::Process;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Completes when the process receives one of the signals. Handles the signals from the call on,
/// not only from the first poll. Must be called inside a tokio runtime.
///
/// # Errors
/// The error of the operating system. The signals then still end the process at once.
pub fn interrupted() -> impl Future<Output = io::Result<()>> + Send {
    let listening = listen();
    async {
        let mut signals = listening?;
        poll_fn(|context| {
            let came = signals.iter_mut().any(|signal| signal.poll_recv(context).is_ready());
            if came { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        Ok(())
    }
}

fn listen() -> io::Result<Vec<Signal>> {
    let hangup = (!ignores_hangup().map_err(io::Error::other)?).then(SignalKind::hangup);
    [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup).map(signal).collect()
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
