//! `tidelog segment`: inspects, verifies and repairs segment files without a server.
//!
//! `tidelog_engine::offline` reads and judges the files. This module formats the results.

pub(crate) mod arguments;
mod compare;
mod dump;
mod explain;
mod inspect;
mod repair;
mod verify;
pub(crate) mod view;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use tidelog_engine::offline::{self, OfflineError, Target};
use tidelog_engine::storage::os::OsStorage;

use crate::error::{CliError, Result};
use crate::files;
use crate::output::Output;
use crate::progress;
use arguments::Segment;

pub(crate) fn run(segment: Segment, output: &Output) -> Result<()> {
    match segment {
        Segment::Inspect(paths) => inspect::run(&paths, output),
        Segment::Verify(paths) => verify::run(&paths, output),
        Segment::Explain { path, frames } => explain::run(&path, frames, output),
        Segment::Dump(dump) => dump::run(&dump, output),
        Segment::Compare { one, other } => compare::run(&one, &other, output),
        Segment::Repair(repair) => repair::run(&repair, output),
    }
}

/// Finds the logs and segments at a path. Names in the result are absolute.
fn find(path: &Path) -> Result<Target> {
    Ok(offline::find(&OsStorage, &absolute(path)?)?)
}

/// The absolute path. A path that does not exist is wrong usage, not a failure.
fn absolute(path: &Path) -> Result<PathBuf> {
    let found = files::absolute(path);
    if let Err(CliError::File { source, .. }) = &found
        && source.kind() == ErrorKind::NotFound
    {
        return Err(OfflineError::NothingHere { path: path.to_path_buf() }.into());
    }
    found
}

/// A progress bar for bytes. With `--json` it is hidden.
fn progress(output: &Output, bytes: u64, what: &'static str) -> ProgressBar {
    if output.is_json() { ProgressBar::hidden() } else { progress::bytes(bytes, what) }
}
