//! `tidelogd`: a node with the native, Kafka and HTTP front-ends, as a process of its own.
//!
//! The node is the library `tidelog-server`. This program adds what belongs to a process: flags, the log, the allocator,
//! signals, systemd and exit codes.

mod log_lines;
mod logs;
mod maintenance;
mod refusal;
mod run;
mod signals;
mod systemd;

use std::path::Path;
use std::process::ExitCode;

use tidelog_broker::defects::{self, Defect};
use tidelog_server::config::{self, ConfigError, Invocation};

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Exit code for a wrong configuration. Nothing was started.
const EXIT_CONFIGURATION: u8 = 2;

/// Reads the configuration, then runs a node until it is told to stop.
#[expect(
    clippy::disallowed_methods,
    reason = "only this function reads the environment and the configuration file"
)]
fn main() -> ExitCode {
    let loaded =
        config::load(std::env::args_os().skip(1), std::env::vars_os(), |path| std::fs::read_to_string(path));
    let arguments: Vec<String> =
        std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let advice = |data_dir: Option<&Path>| {
        refusal::advice(&arguments, std::env::var_os("TIDELOG_CONFIG").map(Into::into), data_dir)
    };

    match loaded {
        Ok(Invocation::Print(text)) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Ok(Invocation::Check(configuration)) => {
            print!("{}\n{}", configuration.effective(), run::limits_as_comments(&configuration));
            ExitCode::SUCCESS
        }
        Ok(Invocation::Maintenance(configuration)) => run::without_node(&configuration, &advice(None)).into(),
        Ok(Invocation::Run { configuration, mode }) => {
            // Only a build for tests has seeded defects.
            let named = defects::ENABLED.then(|| std::env::var("SEEDED_DEFECT").ok()).flatten();
            let defect =
                named.and_then(|name| Defect::ALL.iter().copied().find(|one| format!("{one:?}") == name));
            run::run(&configuration, mode, defect, &advice(Some(&configuration.settings.data_dir))).into()
        }
        Err(ConfigError::Usage(error)) if !error.use_stderr() => error.exit(),
        Err(error) => {
            // The text for a wrong flag has several lines.
            let separator = if matches!(error, ConfigError::Usage(_)) { "" } else { "; " };
            eprintln!("{error}{separator}{}", advice(None));
            ExitCode::from(EXIT_CONFIGURATION)
        }
    }
}
