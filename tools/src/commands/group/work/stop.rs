//! The stop of a worker: its phases, and the events that begin them.
//!
//! A signal ends the takes. After the grace time the jobs get SIGTERM, and [`KILL_AFTER`] later SIGKILL. A second signal
//! kills them at once. An error or a closed output only ends the takes.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::error::CliError;
use crate::output::warn;
use crate::signals::interrupted;

/// Time between SIGTERM and SIGKILL for jobs.
const KILL_AFTER: Duration = Duration::from_secs(5);
/// Signals within this time count as one. `timeout` signals its child, and then its whole process group.
const SAME_SIGNAL: Duration = Duration::from_secs(1);

/// How far the worker is from its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    #[default]
    Working,
    /// Running jobs finish, and their failures do not count. The worker no longer waits for a cluster that is away.
    Finishing,
    /// Running jobs get SIGTERM.
    Terminating,
    /// Running jobs are killed.
    Killing,
}

/// The phase, and the first error that has ended the worker. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Stop {
    phase: watch::Sender<Phase>,
    error: Arc<Mutex<Option<CliError>>>,
}

impl Stop {
    /// Handles signals from now on, and watches the readers of the output.
    pub(super) fn follow(grace: Duration) -> Self {
        let stop = Self::default();
        let first = interrupted();
        let for_signals = stop.clone();
        let for_readers = stop.clone();
        tokio::spawn(async move {
            if let Err(source) = for_signals.follow_signals(first, grace).await {
                for_signals.fail(Phase::Killing, CliError::Runtime { source });
            }
        });
        tokio::spawn(async move {
            tokio::select! {
                () = reader_gone(io::stdout()) => {}
                () = reader_gone(io::stderr()) => {}
            }
            for_readers.fail(Phase::Finishing, CliError::ReaderGone);
        });
        stop
    }

    async fn follow_signals(
        &self,
        first: impl Future<Output = io::Result<()>>,
        grace: Duration,
    ) -> io::Result<()> {
        first.await?;
        self.advance(Phase::Finishing);
        // A full standard error must not hold the stop up.
        spawn_blocking(move || {
            warn(&format!(
                "stopping: running jobs have {} s to finish; a second signal kills them",
                grace.as_secs()
            ));
        });

        let second = async {
            sleep(SAME_SIGNAL).await;
            interrupted().await
        };
        let waiting = async {
            sleep(grace).await;
            self.advance(Phase::Terminating);
            sleep(KILL_AFTER).await;
        };

        tokio::select! {
            result = second => result.map(|()| self.fail(Phase::Killing, CliError::Interrupted))?,
            () = waiting => self.advance(Phase::Killing),
        }
        Ok(())
    }

    fn advance(&self, next: Phase) {
        self.phase.send_modify(|phase| *phase = next.max(*phase));
    }

    /// Goes on to `phase`. The worker ends with the first such error.
    pub(super) fn fail(&self, phase: Phase, error: CliError) {
        self.error.lock().get_or_insert(error);
        self.advance(phase);
    }

    pub(super) fn take_error(&self) -> Option<CliError> {
        self.error.lock().take()
    }

    pub(super) fn has_begun(&self) -> bool {
        *self.phase.borrow() != Phase::Working
    }

    /// Completes in this phase and in all later ones.
    pub(super) async fn reached(&self, wanted: Phase) {
        drop(self.phase.subscribe().wait_for(|phase| *phase >= wanted).await);
    }
}

/// Completes once a standard `stream` is a pipe or socket that nothing reads. Every job that writes would then fail.
#[expect(deprecated, reason = "standard streams stay open, and the successor needs `unsafe`")]
async fn reader_gone(stream: impl AsRawFd) {
    let interest = Interest::WRITABLE | Interest::ERROR;
    // A file cannot be watched, and has no reader.
    if let Ok(stream) = AsyncFd::with_interest(stream, interest) {
        while let Ok(mut event) = stream.ready(interest).await {
            if event.ready().is_write_closed() || event.ready().is_error() {
                return;
            }
            event.clear_ready();
        }
    }
    std::future::pending::<()>().await;
}
