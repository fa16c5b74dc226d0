//! A cluster on this machine: `tidelogd` processes on loopback with TLS, in one directory.
//!
//! ```text
//! D/cluster.toml     settings; written last, so if it exists, all files below exist too
//! D/client.toml      profile for the other commands
//! D/lock             held by the running command
//! D/dev/lock         held by a running `tidelog dev`
//! D/tls/             certificate authority and certificates
//! D/kafka-tls/       the same for Kafka clients, after `up --kafka-tls`
//! D/node-0/          config.toml, data/, log, process.toml
//! ```
//! A process is identified by its id and its start time, so that a command never signals another
//! process that got the same id. See `process`.
//!
//! This module does not read the data directories of nodes, and it never deletes them.
//!
//! The chaos test uses the same directory, but runs the nodes as its own child processes, because it
//! checks their exit status.

#![expect(clippy::missing_errors_doc, reason = "each error names the file, port or process that failed")]

mod admin;
mod bring;
mod change;
mod kafka;
mod layout;
mod ports;
mod process;
mod ready;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use crate::error::Result;
use crate::files;

pub use admin::Page;
pub use bring::{ReadyCluster, clear, start};
pub(crate) use bring::{RestartGoal, StopOutcome, check_stopped, kill_all, restart_node, start_with, stop};
pub(crate) use change::{NewNode, add_node, begun_node, end_node, make_node, replace_node};
pub(crate) use kafka::{JAVA_TIMEOUTS, PARTITIONER, TIMEOUTS};
pub use layout::{Layout, Shape};
pub(crate) use ports::{BlockClaim, is_remote};
pub use ports::{NodeAddresses, PORTS, free_block_in};
pub use process::NodeProcess;
pub(crate) use process::{StopMethod, has_ended, send_signal};

/// The server program next to this one.
pub(crate) fn server_beside() -> Result<PathBuf> {
    let this =
        std::env::current_exe().map_err(files::failed(Path::new("tidelog"), "find this program's path"))?;
    Ok(this.parent().unwrap_or(Path::new(".")).join("tidelogd"))
}
