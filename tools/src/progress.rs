//! Long operations: their progress on standard error, and their interruption by a signal.
//!
//! Bars and spinners appear only on a terminal. A [`notice`] is a line of text elsewhere.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use tidelog_operations::Progress;

use crate::error::{CliError, Result};
use crate::signals::interrupted;

/// Shows a bar with a template of indicatif.
pub(crate) fn styled(bar: ProgressBar, template: &str) -> ProgressBar {
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

pub(crate) fn steps(count: usize, what: &'static str) -> ProgressBar {
    let bar = ProgressBar::new(u64::try_from(count).unwrap_or(u64::MAX)).with_message(what);
    styled(bar, "{msg} {bar:30} {pos} of {len}, {eta}")
}

pub(crate) fn bytes(count: u64, what: &'static str) -> ProgressBar {
    styled(
        ProgressBar::new(count).with_message(what),
        "{msg} {bar:30} {bytes} of {total_bytes}, {bytes_per_sec}, {eta}",
    )
}

/// The bar of an operation, which sets its length.
pub(crate) struct Bar(pub(crate) ProgressBar);

impl Progress for Bar {
    fn start(&self, total: u64) {
        self.0.set_length(total);
        self.0.reset();
    }

    fn advance(&self, units: u64) {
        self.0.inc(units);
    }

    fn finish(&self) {
        self.0.finish_and_clear();
    }
}

/// A spinner with the elapsed time, for a wait of unknown length.
pub(crate) fn waiting(message: impl Into<String>) -> ProgressBar {
    let bar = styled(ProgressBar::new_spinner().with_message(message.into()), "{spinner} {msg} {elapsed}");
    bar.enable_steady_tick(Duration::from_millis(100));
    bar
}

/// Shows a spinner until `work` ends.
pub(crate) async fn during<T>(message: &'static str, work: impl Future<Output = T>) -> T {
    let bar = waiting(message);
    let done = Box::pin(work).await;
    bar.finish_and_clear();
    done
}

/// As [`waiting`]. Without a terminal it prints `message` once.
pub(crate) fn notice(message: &str) -> ProgressBar {
    if !io::stderr().is_terminal() {
        // The wait goes on even if nothing reads standard error.
        drop(writeln!(io::stderr(), "{message}"));
    }
    waiting(message)
}

/// Returns the result of `work`, or an error if a signal arrives first.
pub(crate) async fn interrupted_or<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::select! {
        done = Box::pin(work) => done,
        interrupted = interrupted() => Err(interruption(interrupted)),
    }
}

/// As [`interrupted_or`], for steps that share one `signal` from [`interrupted`]. So no signal gets lost between them. After a
/// signal, `work` does not begin.
pub(crate) async fn signal_or<T>(
    signal: impl Future<Output = io::Result<()>>,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::select! {
        biased;
        interrupted = signal => Err(interruption(interrupted)),
        done = Box::pin(work) => done,
    }
}

fn interruption(signal: io::Result<()>) -> CliError {
    signal.map_or_else(|source| CliError::Runtime { source }, |()| CliError::Interrupted)
}
