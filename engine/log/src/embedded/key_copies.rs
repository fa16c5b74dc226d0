//! Keeps the key files of an encrypted embedded log (a log in a user's own program, without raft).
//!
//! If a key file is lost, the records are lost too, and no other node has a copy. So each key file exists
//! twice, in `DATA/keys/<generation>-<partition>/a` and `b`.

use std::io;
use std::path::{Path, PathBuf};

use tidelog_wire::ids::LogId;

use crate::encryption::key_file::{self, KeyFiles};
use crate::storage::io_errors::if_there;
use crate::storage::{Storage, parent};

/// The directory with both copies.
pub(crate) fn dir(data_dir: &Path, log: LogId) -> PathBuf {
    data_dir.join("keys").join(format!("{}-{}", log.generation, log.partition))
}

/// The directories of the two copies.
pub(crate) fn copies(data_dir: &Path, log: LogId) -> [PathBuf; 2] {
    ["a", "b"].map(|copy| dir(data_dir, log).join(copy))
}

/// The files of several directories together. Equal files count once.
pub(crate) fn read(storage: &dyn Storage, dirs: &[PathBuf]) -> io::Result<KeyFiles> {
    let mut all = KeyFiles::default();
    for dir in dirs {
        let files = key_file::read_all(storage, dir)?;
        all.keys.extend(files.keys);
        all.damaged.extend(files.damaged);
    }
    all.keys.sort_by_key(|key| (key.number, *key));
    all.keys.dedup();
    Ok(all)
}

/// Removes the keys of a log whose removal is durable. Other files stay.
pub(super) fn remove(storage: &dyn Storage, data_dir: &Path, log: LogId) -> io::Result<()> {
    for copy in copies(data_dir, log) {
        let Some(entries) = if_there(storage.list(&copy))? else { continue };
        for entry in entries.iter().filter(|entry| key_file::is_name(&entry.name)) {
            storage.remove(&copy.join(&entry.name))?;
        }
        storage.sync_dir(&copy)?;
        // An empty directory that stays does no harm.
        drop(storage.remove_dir(&copy).and_then(|()| storage.remove_dir(parent(&copy))));
    }
    Ok(())
}
