//! Warns if other users of this machine can read the data directory or the private key, or if the key `development`
//! is set.
//!
//! The engine creates directories and files for the user of the node only. A directory or key with
//! wider permissions is used all the same, and the log shows the `chmod` command that corrects
//! them. An error instead would stop nodes that have worked until now.
//!
//! The volumes and secrets of a container often belong to another user, and the node has access
//! through the group. In that case only permissions for all users cause a warning.

use std::path::{Path, PathBuf};

use rustix::fs::{Mode, Stat, stat};
use rustix::process::geteuid;
use tidelog_wire::codes::Coded;

use crate::config::Settings;

/// A path that other users can read.
#[derive(Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error("E2244 {}: mode {:o} lets other users of this machine read {what}: `chmod {narrower} {}`", path.display(), mode.as_raw_mode(), path.display())]
pub(super) struct ExposedPath {
    path: PathBuf,
    mode: Mode,
    /// What it contains.
    what: &'static str,
    /// The correct mode, as an argument of `chmod`.
    narrower: &'static str,
}

/// The node runs with the key `development`.
#[derive(Debug, thiserror::Error, Coded)]
#[error(
    "E2290 `development` is set, so everyone who reaches a Kafka or HTTP port without TLS may read, write and delete \
     all channels: publish the ports on 127.0.0.1 only"
)]
struct DevelopmentWarning;

/// Logs a warning if other users can read the records or a private key. `key` is that of the node.
pub(super) fn warn_of_others(settings: &Settings, key: &Path) {
    if settings.development {
        tracing::warn!("{DevelopmentWarning}");
    }

    let found =
        [exposed(&settings.data_dir, "the records", "700"), exposed(key, "the node's private key", "600")];
    let keys = [
        (&settings.kafka_tls_key, "the private key for Kafka clients"),
        (&settings.admin_tls_key, "the private key for admin HTTP"),
        (&settings.encryption_key_file, "the master keys"),
    ];
    let keys = keys.map(|(key, what)| exposed(key.as_ref()?, what, "600"));

    for exposed in found.into_iter().chain(keys).flatten() {
        tracing::warn!("{exposed}");
    }
}

/// Returns `None` also if the path cannot be examined. The code that opens it reports the error.
fn exposed(path: &Path, what: &'static str, own: &'static str) -> Option<ExposedPath> {
    let Stat { st_mode, st_uid, .. } = stat(path).ok()?;
    let is_own = st_uid == geteuid().as_raw();
    let (others, narrower) = if is_own { (Mode::RWXG | Mode::RWXO, own) } else { (Mode::RWXO, "o-rwx") };
    let mode = Mode::from_raw_mode(st_mode);
    mode.intersects(others).then(|| ExposedPath { path: path.to_owned(), mode, what, narrower })
}

#[cfg(test)]
mod tests {
    use rustix::fs::chmod;

    use super::*;

    #[test]
    fn a_directory_that_others_can_enter_is_named_with_the_command_that_narrows_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        let asked = |mode| {
            chmod(path, Mode::from_raw_mode(mode)).unwrap();
            exposed(path, "the records", "700").map(|exposed| exposed.to_string())
        };
        assert_eq!(asked(0o700), None);

        let text = asked(0o755).unwrap();
        assert!(text.starts_with(&format!("E2244 {}: mode 755 ", path.display())), "{text}");
        assert!(text.ends_with(&format!("`chmod 700 {}`", path.display())), "{text}");
        assert!(asked(0o710).is_some());
        assert_eq!(exposed(&path.join("gone"), "the records", "700"), None);
    }
}
