//! The file `addresses.json`, which tells other programs the addresses of a running node.
//!
//! Not here: the client profile (`super::profile`).

use std::path::{Path, PathBuf};

use rustix::fs::Mode;
use serde::Serialize;
use tidelog_engine::storage::{Storage, parent, replace_file};
use tidelog_wire::ids::NodeId;

use super::credentials::file;
use super::error::ServerError;
use super::ports::Addresses;
use crate::config::Configuration;

/// The contents of `addresses.json`.
#[derive(Serialize)]
struct AddressesFile<'a> {
    node: NodeId,
    pid: u32,
    #[serde(flatten)]
    endpoints: &'a Addresses,
    /// Whether `admin` demands TLS.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    admin_tls: bool,
}

/// Writes the addresses in use to the configured file, or to `addresses.json` in the data
/// directory.
pub(super) fn write_addresses(
    storage: &dyn Storage,
    configuration: &Configuration,
    endpoints: &Addresses,
) -> Result<PathBuf, ServerError> {
    let settings = &configuration.settings;
    let path = settings.addresses_file.clone().unwrap_or_else(|| settings.data_dir.join("addresses.json"));
    let admin_tls = settings.admin_tls_cert.is_some();
    let addresses =
        AddressesFile { node: NodeId(settings.node), pid: std::process::id(), endpoints, admin_tls };
    let text = serde_json::to_string_pretty(&addresses)
        .map_err(|error| file(&path, "write", std::io::Error::other(error)))?;
    write(storage, &path, &format!("{text}\n"))?;

    if settings.addresses_file.is_some() {
        // The operator chose the path, so other users may need the file. It contains no secret.
        rustix::fs::chmod(&path, Mode::from_raw_mode(0o644))
            .map_err(|errno| file(&path, "make readable for other users", errno.into()))?;
    }
    Ok(path)
}

pub(super) fn write(storage: &dyn Storage, path: &Path, text: &str) -> Result<(), ServerError> {
    let dir = parent(path);
    if !dir.as_os_str().is_empty() {
        storage.create_dir(dir).map_err(|source| file(dir, "create the directory", source))?;
    }
    replace_file(storage, path, text.as_bytes()).map_err(|source| file(path, "write", source))
}
