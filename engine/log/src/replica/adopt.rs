//! Moves a segment file that was fetched from another replica into the directory of its log.
//!
//! A replica that is far behind or damaged gets whole files instead of raft entries. A segment contains
//! nothing that is specific to one node, so the copy is as good as a local file. If the copy replaces a file
//! with other content, that file goes to quarantine (a directory that keeps such data for the operator). A
//! file that is only a prefix of the copy is simply replaced.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::lengths::{narrow, wide};

use super::engine::Engine;
use crate::core::Core;
use crate::directory::quarantine::QuarantineError;
use crate::segment;
use crate::storage::moving::move_to;
use crate::storage::{File, OpenMode, Position, create_dir_durably, parent};

/// Bytes compared at once.
const STEP: u64 = 64 << 10;

/// A file was not adopted.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum AdoptError {
    /// A file operation failed, possibly in the quarantine. Either no file was moved, or all moves
    /// are durable.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A sync failed. The state of the directory on disk is unknown, and a second sync could
    /// succeed although data was lost.
    #[error("cannot sync {dir}: {source}")]
    Unsynced { dir: PathBuf, source: io::Error },
}

impl Engine {
    /// Moves the file `from` to the position of segment `base` of `log`. An existing file there is
    /// moved to quarantine, unless `from` begins with the same bytes. Durable on return. The call
    /// can be repeated as long as `from` exists.
    ///
    /// The file must be complete, verified and synced. The log must not be open for appends.
    /// Readers see the file when the log is opened again.
    ///
    /// # Errors
    /// [`AdoptError`]. The file is complete at one of the two paths.
    pub fn adopt_segment(&self, log: LogId, base: Offset, from: &Path) -> Result<(), AdoptError> {
        let core = &self.core;
        let dir = core.log_dir(log);
        create_dir_durably(core.storage.as_ref(), &core.data_dir, &dir)?;
        core.retention.spare(&[(log, base)]);

        let to = dir.join(segment::file_name(base));
        core.make_way(from, &to).map_err(|error| io::Error::new(error.source.kind(), error))?;
        move_to(core.storage.as_ref(), from, &to)?;
        core.open_files.close((log, base));
        for dir in [dir.as_path(), parent(from)] {
            let unsynced = |source| AdoptError::Unsynced { dir: dir.to_path_buf(), source };
            core.storage.sync_dir(dir).map_err(unsynced)?;
        }
        Ok(())
    }
}

impl Core {
    /// Prepares the path `to` for the file `from`. Moves an existing file to quarantine, unless all
    /// its bytes are at the beginning of `from`, as after a replica fell behind.
    pub(crate) fn make_way(&self, from: &Path, to: &Path) -> Result<(), QuarantineError> {
        let old = match self.storage.open(to, OpenMode::Read) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            opened => opened,
        };

        // If the files cannot be compared, the old one is kept in quarantine.
        let compared = old.and_then(|old| {
            let new = self.storage.open(from, OpenMode::Read)?;
            begins_with(new.as_ref(), old.as_ref())
        });
        if !compared.unwrap_or(false) {
            self.quarantine_file(to, "a snapshot file with other content replaces it")?;
        }
        Ok(())
    }
}

/// Whether `whole` begins with all bytes of `part`.
fn begins_with(whole: &dyn File, part: &dyn File) -> io::Result<bool> {
    let len = part.len()?;
    if len > whole.len()? {
        return Ok(false);
    }

    let mut at = 0;
    while at < len {
        let step = narrow((len - at).min(STEP));
        if whole.read(Position(at), step)? != part.read(Position(at), step)? {
            return Ok(false);
        }
        at += wide(step);
    }
    Ok(true)
}
