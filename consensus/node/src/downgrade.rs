//! Keeps an older release from damaging a data directory that a newer release has written.
//!
//! The older release may not understand the newer files. So the node refuses such a directory before anything
//! writes to it.
//!
//! A release can run on a directory if all of these are true:
//! 1. The release knows the format of the identity file. That format is also the format of the directory: a
//!    release raises it before it writes a newer format of any other file. The engine checks that before its
//!    first write (E0205).
//! 2. The release knows the format of the checkpoints of each raft group.
//! 3. The release supports the apply version (the version of the rules for applying entries) in each of these
//!    checkpoints. A replica writes a checkpoint right after it has applied a new version.
//!
//! This module checks 2 and 3, and only reads. A damaged checkpoint proves nothing, so recovery handles it.
//!
//! Not here: a node that stopped before it had a checkpoint of the new version. Its replicas halt (stop
//! taking part in their raft groups) at the first entry that needs the new version (E1266), and continue with
//! the newer release.

use std::path::{Path, PathBuf};

use tidelog_engine::replica::{CHECKPOINT_FORMAT, CheckpointFault, Engine};
use tidelog_engine::storage::Storage;
use tidelog_wire::codes::Coded;

/// The data directory needs a newer release. Nothing was changed.
#[derive(Debug, thiserror::Error, Coded)]
#[error(
    "E1134 {path}: has {what} {found}, this release supports {known}, so a downgrade is no longer possible; nothing \
     was changed: start the newer release again, without a lower `raft.apply_version_max`"
)]
pub struct DowngradeRefused {
    path: PathBuf,
    what: &'static str,
    found: u16,
    known: u16,
}

/// Checks that a node that supports apply versions up to `apply_version_max` can run on `dir`. An empty or missing
/// directory passes.
///
/// # Errors
/// [`DowngradeRefused`].
pub fn check(storage: &dyn Storage, dir: &Path, apply_version_max: u16) -> Result<(), DowngradeRefused> {
    for (path, checkpoint) in Engine::peek_checkpoints(storage, dir) {
        let (what, found, known) = match checkpoint {
            Ok(checkpoint) => ("apply version", checkpoint.apply_version, apply_version_max),
            Err(CheckpointFault::UnknownFormat { found }) => ("format", found, CHECKPOINT_FORMAT),
            Err(_) => continue,
        };
        if found > known {
            return Err(DowngradeRefused { path, what, found, known });
        }
    }
    Ok(())
}
