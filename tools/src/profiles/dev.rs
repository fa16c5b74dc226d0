//! A developer should not need a profile for the cluster of `tidelog dev`.
//!
//! That command holds a lock in its directory, and puts a link to the directory beside the list of profiles. A command without
//! any other profile follows the link while the lock is held. So a link that stays after a crash does no harm. If several
//! clusters run, the first one keeps the link.

use std::path::{Path, PathBuf};

use super::{Profiles, folder};
use crate::error::{CliError, Result};
use crate::files::{self, FolderLock};

/// The name of the link, and that of the folder with the lock.
const DEV: &str = "dev";

/// Marks `dir` as that of a running `tidelog dev`. Other commands can still lock `dir` itself.
pub(crate) fn lock(dir: &Path) -> Result<FolderLock> {
    files::create_folder(&dir.join(DEV))?;
    files::lock_folder(&dir.join(DEV)).map_err(|error| {
        if matches!(error, CliError::DirectoryBusy { .. }) {
            CliError::AlreadyRuns { dir: dir.to_owned() }
        } else {
            error
        }
    })
}

/// Lets other commands find the cluster in the absolute `dir`. Returns whether they will use it.
pub(crate) fn announce(dir: &Path) -> Result<bool> {
    let folder = folder().ok_or(CliError::NoHome)?;
    if running().is_none() {
        files::create_folder(&folder)?;
        files::remove_link(&folder.join(DEV))?;
        files::link_unless_taken(&folder.join(DEV), dir)?;
    }
    #[expect(clippy::disallowed_methods, reason = "this is the configuration of the command line")]
    let is_overridden = std::env::var_os("TIDELOG_PROFILE").is_some() || Profiles::load()?.selected.is_some();
    Ok(!is_overridden && running().as_deref() == Some(dir))
}

/// Removes the link if it leads to `dir`.
pub(crate) fn withdraw(dir: &Path) {
    let link = folder().map(|folder| folder.join(DEV));
    if let Some(link) = link.filter(|link| files::absolute(link).is_ok_and(|target| target == dir)) {
        // A link without a lock does no harm.
        drop(files::remove_link(&link));
    }
}

/// The profile of the cluster that `tidelog dev` runs now.
pub(super) fn profile() -> Option<PathBuf> {
    running().map(|dir| dir.join("client.toml"))
}

fn running() -> Option<PathBuf> {
    let dir = files::absolute(&folder()?.join(DEV)).ok()?;
    // Another user can create a temporary directory with the name of a removed one.
    (files::is_own(&dir) && files::is_locked(&dir.join(DEV)).ok()?).then_some(dir)
}
