//! Recognizes an encrypted [`Log`](crate::Log), also in a build without the cargo feature `encryption`.
//!
//! A program without the keys cannot read such a log. It must refuse to open the log, and change no file.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use bytes::Bytes;
use tidelog_wire::batch::{self, Batch};
use tidelog_wire::ids::LogId;

use super::error::Error;
use crate::directory::error::OpenError;
use crate::embedded::key_copies;
use crate::embedded::removal::removed_dir;
use crate::encryption::key_file::KeyFiles;
use crate::encryption::{KeyError, NoKeys};
use crate::storage::Storage;

/// Turns the groups of a log into their stored form, and back.
pub(super) trait LogKeys: fmt::Debug + Send + Sync {
    fn stored(&self, group: Batch) -> Result<Batch, KeyError>;
    fn plain(&self, stored: Bytes) -> Result<Bytes, KeyError>;
}

impl LogKeys for NoKeys {
    fn stored(&self, group: Batch) -> Result<Batch, KeyError> {
        Ok(group)
    }

    fn plain(&self, stored: Bytes) -> Result<Bytes, KeyError> {
        batch::key_id(&stored).map_or(Ok(stored), |key| Err(KeyError::UnknownKey { key }))
    }
}

/// The key files of a log. Those of an unfinished removal do not count.
pub(super) fn files(storage: &dyn Storage, dir: &Path, log: LogId) -> Result<KeyFiles, Error> {
    let files = key_copies::read(storage, &key_copies::copies(dir, log)).map_err(|source| OpenError::Io {
        path: key_copies::dir(dir, log),
        action: "read the keys",
        source,
    })?;
    Ok(if storage.facts(&removed_dir(dir, log)).is_ok() { KeyFiles::default() } else { files })
}

/// Fails if the log has keys. Changes nothing.
pub(super) fn check_plain(storage: &dyn Storage, dir: &Path, log: LogId) -> Result<(), Error> {
    let KeyFiles { keys, damaged } = files(storage, dir, log)?;
    let needed: BTreeSet<_> =
        keys.iter().map(|key| key.master).chain(damaged.iter().map(|(_, master)| *master)).collect();
    if needed.is_empty() {
        return Ok(());
    }
    Err(KeyError::MasterKeyMissing { needed: needed.into_iter().collect(), given: Vec::new() }.into())
}
