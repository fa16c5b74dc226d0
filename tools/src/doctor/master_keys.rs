//! Whether a stopped node has the master keys that its data directory needs.
//!
//! The doctor never runs a key command: it may be root, and has another environment than the node.

use std::io::ErrorKind;
use std::path::Path;

use tidelog_engine::encryption::{KeySource, KeySourceError};
use tidelog_engine::storage::os::OsStorage;
use tidelog_messages::protocol::Level;

use super::configuration::Settings;
use super::report::{Diagnosis, Kind, Report};
use super::shell;

pub(super) fn check(dir: &Path, settings: &Settings, report: &mut Report) {
    if settings.text("encryption.key_command").is_some() {
        return report
            .skip("the master keys, because they come from a command: see the last line of the node's log");
    }

    let error =
        match settings.path("encryption.key_file").map(|path| KeySource::File(path).load()).transpose() {
            Err(KeySourceError::File { source, .. }) if source.kind() == ErrorKind::PermissionDenied => {
                return report.skip("the master keys, because this user cannot read them");
            }
            Err(error) => error.to_string(),
            Ok(keys) => match tidelog_node::keys::check(&OsStorage, dir, &keys.clone().unwrap_or_default()) {
                Ok(()) => return report.checked.extend(keys.map(|_| "master keys")),
                Err(error) => error.to_string(),
            },
        };

    let next = shell::person(
        "Copy the master keys from another node, or from your own copy, to the file of `encryption.key_file`. Keep the \
         data directory: it is not damaged.",
    );
    let found =
        Diagnosis::new(Kind::MasterKeyMissing, Level::Unavailable, "the node lacks a master key", next);
    report.add(found.because([error]).risking("None, while a copy of the key exists."));
}
