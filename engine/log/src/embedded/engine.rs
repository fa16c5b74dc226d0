//! The engine of embedded logs: one data directory with any number of logs.
//!
//! It is for programs without a raft log. The segment files are the only durable copy of their records.

use std::ops::Deref;
use std::path::Path;

use tidelog_wire::ids::LogId;

use super::removal;
use super::starts::LogStarts;
use crate::classifier::table::Mode;
use crate::data_directory::{self, DataDirectory, NewIdentity, Options};
use crate::directory::error::OpenError;
use crate::directory::identity::{Identity, IdentityError};
use crate::locks::Arc;
#[cfg(feature = "encryption")]
use crate::locks::{Mutex, locked};
use crate::log::LogError;
use crate::storage::Storage;

/// Entries that only the data directory of a node has.
const OF_NODES: [&str; 2] = ["raft", "votes"];

/// An open data directory with embedded logs.
#[derive(Debug)]
pub struct Engine {
    data: DataDirectory,
    /// Where the logs start.
    pub(super) starts: LogStarts,
    /// Whether [`Engine::allow_encryption`] has succeeded.
    #[cfg(feature = "encryption")]
    allows_encryption: Mutex<bool>,
}

impl Deref for Engine {
    type Target = DataDirectory;

    fn deref(&self) -> &DataDirectory {
        &self.data
    }
}

impl Engine {
    /// Opens a data directory that was formatted before, and locks it until the last handle of the
    /// engine and its logs is dropped.
    ///
    /// # Errors
    /// [`OpenError`]: the directory is not open. That of a node is refused unchanged:
    /// [`OpenError::OfNode`].
    pub fn open(storage: Arc<dyn Storage>, dir: &Path, options: Options) -> Result<Arc<Self>, OpenError> {
        if let Some(name) = OF_NODES.into_iter().find(|name| storage.facts(&dir.join(name)).is_ok()) {
            return Err(OpenError::OfNode { dir: dir.to_path_buf(), name });
        }

        let (data, mut laps) = DataDirectory::open(storage, dir, options, Mode::Embedded)?;
        let starts = LogStarts::new(&data.core);
        removal::finish_all(&data.core, &starts)?;
        starts.look();

        let engine = Self {
            data,
            starts,
            #[cfg(feature = "encryption")]
            allows_encryption: Mutex::new(false),
        };

        laps.lap("starts");
        engine.opened(laps);
        Ok(Arc::new(engine))
    }

    /// Opens `dir` as [`Engine::open`] does. Formats it first with the identity `new` if it has
    /// none yet.
    ///
    /// # Errors
    /// [`OpenError`]: the directory is not open. One that has no identity and is not empty is
    /// refused unchanged: [`OpenError::NotEmpty`].
    pub fn open_or_format(
        storage: Arc<dyn Storage>,
        dir: &Path,
        new: NewIdentity,
        options: Options,
    ) -> Result<Arc<Self>, OpenError> {
        if matches!(Identity::read(storage.as_ref(), dir), Err(IdentityError::Missing { .. })) {
            data_directory::format(&storage, dir, new)?;
        }
        Self::open(storage, dir, options)
    }

    /// Closes the directory to releases that know no encryption.
    #[cfg(feature = "encryption")]
    pub(crate) fn allow_encryption(&self) -> Result<(), OpenError> {
        let core = &self.core;
        let mut is_done = locked(&self.allows_encryption);
        if !*is_done {
            let raise = || core.identity.raise_format(core.storage.as_ref(), &core.data_dir);
            core.reserve.with_reserve(raise, IdentityError::is_full)?;
            *is_done = true;
        }
        drop(is_done);
        Ok(())
    }

    /// Permanently removes a log, also on a full disk, and invalidates all of its handles.
    ///
    /// Readers get [`ReadError::Removed`](crate::log::ReadError::Removed), including those that
    /// wait for new records. Appends get
    /// [`AppendError::Removed`](crate::log::AppendError::Removed). Dropping the last handle frees
    /// the disk space, and only then the log can be opened again. Give a new log a new generation,
    /// so that it never shares handles or files with the old one.
    ///
    /// # Errors
    /// Either the log is unchanged, or it is removed but not all of its disk space is free. Its
    /// handles are invalid in both cases. Repeat the call.
    /// - [`LogError::AlreadyOpen`]: another thread is opening the log. Nothing was changed.
    /// - [`LogError::Io`], [`LogError::Starts`], [`LogError::Quarantine`].
    pub fn remove_log(&self, log: LogId) -> Result<(), LogError> {
        let removal = self.begin_removal(log)?;
        removal::remove(&self.core, &self.starts, log)?;
        drop(removal);
        Ok(())
    }
}
