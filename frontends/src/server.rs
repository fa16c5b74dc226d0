//! Starts and stops the whole node.

mod access;
mod admin;
mod credentials;
mod directory;
mod error;
mod kafka;
mod limits;
mod logs;
mod notices;
mod ports;
mod profile;
mod renewal;
mod run;
mod signals;
mod systemd;
#[cfg(feature = "otlp")]
mod traces;

use tidelog_broker::{Random as _, SystemRandom};

pub(crate) use error::ServerError;
pub(crate) use run::run;

/// Returns a random number for ids that must be unique.
fn random() -> Result<u128, ServerError> {
    SystemRandom.number().map_err(|source| ServerError::System { action: "draw a random number", source })
}
