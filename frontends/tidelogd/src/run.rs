//! Runs the node until a signal stops it.
//!
//! The first SIGTERM or SIGINT begins a clean stop, and a second one interrupts it. No acknowledged record is lost either way.

use std::time::Duration;

use rustix::process::{Resource, getrlimit, setrlimit};
use tidelog_broker::defects::{self, Defect};
use tidelog_server::config::{Configuration, StartMode};
use tidelog_server::{Builder, Phase, Server, ServerError};

use crate::log_lines::LOG_LINES;
use crate::signals::{Signal, Signals};
use crate::{logs, maintenance, systemd};

// The exit codes. `docs/reference/configuration.md` lists all of them; 2 means a wrong configuration.
/// The node stopped as requested.
const EXIT_STOPPED: u8 = 0;
/// The node could not start or continue.
const EXIT_FAILED: u8 = 1;
/// A sync or a write of the raft log failed.
const EXIT_DISK_FAILED: u8 = 3;
/// The stop took too long, or a second signal came.
const EXIT_CUT_SHORT: u8 = 4;
/// The node could not start, because an address or a resource was not available. A later start may succeed.
const EXIT_UNAVAILABLE: u8 = 5;

/// Runs a node until it is told to stop, and returns the exit code. `mode` says how to treat its
/// data directory. The threads of the front-ends play the seeded `defect`. `advice` ends the error of a refused start.
pub(crate) fn run(
    configuration: &Configuration,
    mode: StartMode,
    defect: Option<Defect>,
    advice: &str,
) -> u8 {
    with_log(configuration, advice, || run_logged(configuration, mode, defect))
}

/// The same for a node in maintenance.
pub(crate) fn without_node(configuration: &Configuration, advice: &str) -> u8 {
    with_log(configuration, advice, || {
        let built = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = built.map_err(|source| ServerError::System { action: "start threads", source })?;
        runtime.block_on(maintenance::wait(&configuration.settings)).map(|()| EXIT_STOPPED)
    })
}

/// Starts the log, and returns the exit code of `work`.
fn with_log(
    configuration: &Configuration,
    advice: &str,
    work: impl FnOnce() -> Result<u8, ServerError>,
) -> u8 {
    if let Err(source) = logs::start(configuration.settings.log_format, configuration.settings.log_level) {
        eprintln!(
            "{}; {advice}",
            ServerError::System { action: "start the thread that writes the log", source }
        );
        return EXIT_UNAVAILABLE;
    }

    let code = work().unwrap_or_else(|error| {
        tracing::error!("{error}; {advice}");
        if error.may_pass() { EXIT_UNAVAILABLE } else { EXIT_FAILED }
    });
    LOG_LINES.flush();
    code
}

/// The limits that a node would have in the place of this process, and the warnings about them, as comments of TOML.
/// `tidelog doctor` shows these lines.
pub(crate) fn limits_as_comments(configuration: &Configuration) -> String {
    let lines = builder(configuration).limits().unwrap_or_default();
    lines.iter().map(|line| format!("# limits: {line}\n")).collect()
}

fn builder(configuration: &Configuration) -> Builder {
    raise_file_limit();
    let mut builder = Builder::configured(configuration.clone()).front_end(tidelog_native::Native);
    if !configuration.settings.kafka_listen.is_empty() {
        builder = builder.front_end(tidelog_kafka::Kafka);
    }
    builder
        .front_end(tidelog_http::Http::default().with_lost_log_lines(|| LOG_LINES.lost()))
        .on_failure(end_process)
}

/// Raises the limit of open files to the hard limit, because many shells set 1024.
fn raise_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    let before = std::mem::replace(&mut limit.current, limit.maximum);
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(?before, %error, "the limit of open files could not be raised");
    }
}

fn run_logged(
    configuration: &Configuration,
    mode: StartMode,
    defect: Option<Defect>,
) -> Result<u8, ServerError> {
    let built = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .worker_threads(workers())
        .thread_name("front-ends")
        .on_thread_start(move || defects::play(defect))
        .build();

    let runtime = built.map_err(|source| ServerError::System { action: "start threads", source })?;
    let code = runtime.block_on(async {
        // First of all, because the recovery may take long and SIGHUP must not end the process.
        let signals = Signals::listen()?;
        let server = builder(configuration).mode(mode).spawn()?;
        systemd::report(server.watch_phase())?;
        serve(server, signals, configuration.settings.stop_seconds).await
    });

    // A read that hangs on a broken disk must not delay the exit.
    runtime.shutdown_timeout(Duration::from_secs(1));
    code
}

/// Threads for the network: half of the processors, because disk threads, apply and other processes
/// need the rest. Waking a task on the same thread costs a tenth of waking another thread.
fn workers() -> usize {
    std::thread::available_parallelism().map_or(1, |processors| processors.get().div_ceil(2))
}

async fn serve(mut server: Server, mut signals: Signals, stop_seconds: u64) -> Result<u8, ServerError> {
    let phase = server.watch_phase();
    let mut is_stopping = false;
    let ended = loop {
        let signal = tokio::select! {
            ended = server.ended() => break ended,
            signal = signals.next() => signal,
        };
        match signal {
            Signal::Reload => server.reload(),
            Signal::End(signal) if is_stopping => {
                tracing::warn!(signal, "the stop is interrupted; no acknowledged record is lost");
                return Ok(EXIT_CUT_SHORT);
            }
            Signal::End(signal) if matches!(*phase.borrow(), Phase::Starting | Phase::Recovering(_)) => {
                // The node has acknowledged nothing yet, and recovery can be interrupted anywhere.
                tracing::info!(signal, "stopped while starting");
                return Ok(EXIT_STOPPED);
            }
            Signal::End(signal) => {
                tracing::info!(
                    signal,
                    seconds = stop_seconds,
                    "stopping; a second signal interrupts the stop"
                );
                is_stopping = true;
                server.begin_stop();
            }
        }
    };

    match ended {
        Ok(()) => {
            tracing::info!("stopped");
            Ok(EXIT_STOPPED)
        }
        Err(error @ ServerError::StopCutShort { .. }) => {
            tracing::warn!("{error}");
            Ok(EXIT_CUT_SHORT)
        }
        Err(error) => Err(error),
    }
}

/// Ends the process at once. Nobody knows any more what is durable, so the node must not
/// acknowledge anything.
fn end_process(message: &str) {
    tracing::error!("{message}");
    // The only writer of the raft log waits in this function, so the node acknowledges nothing
    // meanwhile.
    LOG_LINES.flush();
    std::process::exit(i32::from(EXIT_DISK_FAILED));
}
