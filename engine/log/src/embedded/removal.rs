//! Removes an embedded log (a log in a user's own program, without raft) atomically: after a crash, the log
//! is either whole or gone.
//!
//! An embedded log consists only of its files. If a crash left some of them, the next start would take them
//! for a damaged log. So a removal has these steps:
//! 1. The directory of the log is renamed to `DATA/removed-<generation>-<partition>`, durably. From then on
//!    the log is gone. A rename needs no disk space, so it also works on a full disk.
//! 2. The files in that directory are unlinked, which frees space. So are the keys of the log.
//! 3. The checkpoints, which record where each log starts, are written again without this log, so the next
//!    log of that name begins at offset 0.
//! 4. The renamed directory is removed. Until then it shows that the removal is unfinished.
//!
//! If the logs lie on another file system than the data directory, the rename is not possible. Instead an
//! empty directory of that name is created, durably. While it exists, the files in the log's own directory
//! are to be removed.
//!
//! If the removal is interrupted after step 1, the next start finishes it. So does a repeated removal, or the
//! next opening of a log with that name.
//!
//! Not here: the logs of replicas. Their files are released to `crate::directory::retention`, since a kept
//! checkpoint may still name them.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidelog_wire::ids::{Generation, LogId, Partition};

use super::key_copies;
use super::starts::LogStarts;
use crate::core::Core;
use crate::directory::error::OpenError;
use crate::log::LogError;
use crate::segment;
use crate::storage::io_errors::if_there;
use crate::storage::{DirEntry, EntryKind, create_dir_durably};

const PREFIX: &str = "removed-";

/// Directory of an embedded log while it is being removed.
pub(crate) fn removed_dir(data_dir: &Path, log: LogId) -> PathBuf {
    data_dir.join(format!("{PREFIX}{}-{}", log.generation, log.partition))
}

/// The log whose removal an entry of the data directory records.
fn removed_log(entry: &DirEntry) -> Option<LogId> {
    let (generation, partition) = entry.name.strip_prefix(PREFIX)?.split_once('-')?;
    let log = LogId {
        generation: Generation(generation.parse().ok()?),
        partition: Partition(partition.parse().ok()?),
    };
    (entry.kind == EntryKind::Directory && removed_dir(Path::new(""), log) == Path::new(&entry.name))
        .then_some(log)
}

/// Removes a log whose handles have ended. The log cannot be opened meanwhile.
pub(super) fn remove(core: &Core, starts: &LogStarts, log: LogId) -> Result<(), LogError> {
    let from = core.log_dir(log);
    let to = removed_dir(&core.data_dir, log);
    match core.storage.rename(&from, &to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            create_dir_durably(core.storage.as_ref(), &core.data_dir, &to).map_err(failed(&to, "make"))?;
        }
        renamed => drop(if_there(renamed).map_err(failed(&from, "remove"))?),
    }
    finish(core, starts, log)
}

/// Continues after the rename. The log cannot be opened meanwhile.
pub(super) fn finish(core: &Core, starts: &LogStarts, log: LogId) -> Result<(), LogError> {
    let dir = removed_dir(&core.data_dir, log);
    starts.set_leaving(log, true);
    let entries = if_there(core.storage.list(&dir)).map_err(failed(&dir, "list"))?;
    if let Some(entries) = &entries {
        // Without this sync, a power cut could undo the rename after some files were unlinked.
        for holder in [&core.generation_dir(log), &core.data_dir] {
            if_there(core.storage.sync_dir(holder)).map_err(failed(holder, "sync"))?;
        }

        let_go(core, &dir, entries)?;
        let own = core.log_dir(log);
        if let Some(entries) = if_there(core.storage.list(&own)).map_err(failed(&own, "list"))? {
            let_go(core, &own, &entries)?;
            // The record of the removal is deleted later. Without this sync, a power cut could
            // restore files after that.
            core.storage.sync_dir(&own).map_err(failed(&own, "sync"))?;
        }
    }

    let keys = key_copies::dir(&core.data_dir, log);
    key_copies::remove(core.storage.as_ref(), &core.data_dir, log).map_err(failed(&keys, "remove"))?;
    starts.forget(log).map_err(Box::new)?;
    if entries.is_some() {
        if_there(core.storage.remove_dir(&dir)).map_err(failed(&dir, "remove"))?;
        core.storage.sync_dir(&core.data_dir).map_err(failed(&core.data_dir, "sync"))?;
    }

    starts.set_leaving(log, false);
    core.remove_empty_dirs(log);
    Ok(())
}

/// Finishes removals that were interrupted before this start.
pub(super) fn finish_all(core: &Core, starts: &LogStarts) -> Result<(), OpenError> {
    let entries = core.storage.list(&core.data_dir).map_err(|source| OpenError::Io {
        path: core.data_dir.clone(),
        action: "list",
        source,
    })?;
    for log in entries.iter().filter_map(removed_log) {
        match finish(core, starts, log) {
            Ok(()) => tracing::info!(%log, "finished the removal of a log"),
            Err(error) => tracing::warn!(%log, %error, "cannot finish the removal of a log yet"),
        }
    }
    Ok(())
}

/// Unlinks the segments among the entries of a removed log. Moves all others to quarantine.
fn let_go(core: &Core, dir: &Path, entries: &[DirEntry]) -> Result<(), LogError> {
    for entry in entries {
        let path = dir.join(&entry.name);
        if entry.kind == EntryKind::File && segment::parse_file_name(&entry.name).is_some() {
            if_there(core.storage.remove(&path)).map_err(failed(&path, "remove"))?;
        } else {
            core.quarantine_file(&path, "it was in the directory of a removed log")?;
        }
    }
    Ok(())
}

fn failed(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> LogError {
    move |source| LogError::Io { path: path.to_path_buf(), action, source }
}
