//! Starts and stops the whole node.

mod access;
mod admin;
mod capacity;
mod credentials;
mod directory;
mod error;
mod http;
mod kafka;
mod limits;
mod logs;
mod machine;
mod master_keys;
mod notices;
mod oidc;
mod ports;
mod profile;
mod renewal;
mod run;
#[cfg(feature = "schemas")]
mod schemas;
mod signals;
pub(crate) mod sources;
mod systemd;
#[cfg(feature = "otlp")]
mod traces;

use tidelog_broker::{Random as _, SystemRandom};

use crate::config::Configuration;
pub(crate) use error::ServerError;
pub(crate) use run::run;

/// The limits that a node would have in the place of this process, and the warnings about them, as comments of TOML.
/// `tidelog doctor` shows these lines.
pub(crate) fn limits_as_comments(configuration: &Configuration) -> String {
    let capacity = capacity::Capacity::of(configuration, machine::Machine::claim());
    let mut text = format!("# limits: {capacity}\n");
    for excess in capacity.excesses(&configuration.settings) {
        text.push_str(&format!("# limits: {excess}\n"));
    }
    text
}

/// Returns a random number for ids that must be unique.
fn random() -> Result<u128, ServerError> {
    SystemRandom.number().map_err(|source| ServerError::System { action: "draw a random number", source })
}
