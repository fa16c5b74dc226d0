//! Starts and stops the whole node.
//!
//! | file | task |
//! |---|---|
//! | `builder`, `handle` | what a program uses |
//! | `run` | the task that owns the node from its start to its end |
//! | `start` | the steps of a start |
//! | `capacity`, `machine`, `limits` | how much the node takes on |
//! | `directory`, `ports`, `credentials`, `host_certificates`, `master_keys`, `access` | what a start checks and opens |
//! | `renewal`, `oidc`, `schemas`, `sources`, `traces`, `http`, `profile`, `notices` | what a running node reads and writes |

mod access;
pub(crate) mod builder;
pub(crate) mod capacity;
pub(crate) mod credentials;
mod directory;
pub(crate) mod error;
pub(crate) mod handle;
mod host_certificates;
mod http;
mod limits;
mod machine;
mod master_keys;
mod notices;
mod oidc;
pub(crate) mod ports;
mod profile;
mod renewal;
mod run;
#[cfg(feature = "schemas")]
mod schemas;
mod services;
pub(crate) mod sources;
mod start;
#[cfg(test)]
mod tests;
#[cfg(feature = "otlp")]
mod traces;

use tidelog_broker::{Random as _, SystemRandom};

use error::ServerError;

/// Returns a random number for ids that must be unique.
fn random() -> Result<u128, ServerError> {
    SystemRandom.number().map_err(|source| ServerError::System { action: "draw a random number", source })
}

/// Runs `work` on a thread that may block. On a thread of the runtime, a file that hangs would stop other tasks too: those
/// that serve clients, and the one that reports to systemd.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ServerError> + Send + 'static,
) -> Result<T, ServerError> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(error) => Err(ServerError::System { action: "use the files of the node", source: error.into() }),
    })
}
