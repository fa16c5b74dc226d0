//! Logging to standard error, as text or as one JSON object per line.
//!
//! All lines go through [`crate::log_lines`]. So if nobody reads standard error, the node loses log
//! lines and nothing else. Panics are logged the same way, because the panic hook of the standard
//! library would block.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal as _};
use std::panic::PanicHookInfo;

use tidelog_server::config::LogFormat;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::log_lines::LOG_LINES;

/// Libraries whose lines below the level `warn` are useful only for debugging.
const LIBRARIES: [&str; 6] = ["quinn", "quinn_proto", "quinn_udp", "rustls", "hyper", "axum"];

/// Starts the logging of this process.
///
/// # Errors
/// The error of the operating system if the thread for the log cannot start. Then nothing is
/// logged.
pub(crate) fn start(format: LogFormat, level: Level) -> io::Result<()> {
    let write = || LOG_LINES.write_to(io::stderr(), tell_lost);
    std::thread::Builder::new().name("log".to_owned()).spawn(write)?;
    std::panic::set_hook(Box::new(log_panic));

    let reduced = level.min(Level::WARN);
    let filter = LIBRARIES
        .iter()
        .fold(Targets::new().with_default(level), |filter, library| filter.with_target(*library, reduced));
    let registry = tracing_subscriber::registry().with(filter);
    let layer = tracing_subscriber::fmt::layer().with_writer(|| QueuedLine);
    let started = match format {
        LogFormat::Text => registry.with(layer.with_ansi(io::stderr().is_terminal())).try_init(),
        LogFormat::Json => registry.with(layer.json().flatten_event(true)).try_init(),
    };

    if let Err(error) = started {
        tracing::debug!(%error, "logging was started before");
    }
    Ok(())
}

fn tell_lost(lost: u64) {
    tracing::warn!(
        lost,
        "log lines were lost since the start, because nobody read standard error or it was closed"
    );
}

fn log_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or("without a name");
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        tracing::error!("thread {thread} {panic}\n{backtrace}");
    } else {
        tracing::error!("thread {thread} {panic} (RUST_BACKTRACE=1 adds a backtrace)");
    }
}

/// Receives the line of one event.
struct QueuedLine;

impl io::Write for QueuedLine {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        LOG_LINES.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
