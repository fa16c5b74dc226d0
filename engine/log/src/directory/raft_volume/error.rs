//! Errors that say why a data directory and a raft volume (a separate disk for the raft log) do not belong
//! together.

use std::io;
use std::path::{Path, PathBuf};

use tidelog_wire::codes::Coded;
use tidelog_wire::fields::MalformedField;
use tidelog_wire::ids::BootEpoch;

use crate::directory::error::OpenError;

/// The raft log is not where it must be. Nothing was changed, and the raft log does not count as lost.
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum VolumeError {
    /// The setting differs from what the data directory has recorded.
    #[error(
        "E0230 {data_dir}: needs {}, but the configuration has {}; nothing was changed: correct `raft.dir`, or move \
         the raft log with `tidelog cluster move-raft-log`",
        setting(.recorded.as_deref()),
        setting(.configured.as_deref())
    )]
    OtherSetting { data_dir: PathBuf, recorded: Option<PathBuf>, configured: Option<PathBuf> },
    /// The volume is missing, empty or not mounted.
    #[error(
        "E0231 {dir}: has no file `owner`, expected the raft volume of {data_dir}; nothing was changed: mount the \
         volume; if it is lost for good, see `tidelog cluster move-raft-log --help`"
    )]
    Missing { dir: PathBuf, data_dir: PathBuf },
    /// A binding is not that of this data directory.
    #[error(
        "E0232 {path}: is the binding of {found}, expected that of {expected}; nothing was changed: mount \
         the right volume; each data directory needs a `raft.dir` of its own, and a new one needs an empty one"
    )]
    Foreign { path: PathBuf, found: String, expected: String },
    /// A binding does not verify.
    #[error(
        "E0233 {path}: is not a valid binding of a raft volume ({fault}); nothing was changed: `raft` in the data \
         directory and `owner` on the volume are copies of each other, so copy the intact one"
    )]
    Damaged { path: PathBuf, fault: MalformedField },
    /// A directory cannot become a volume, or a move is not possible.
    #[error("E0234 the place of the raft log was not changed, because {path} {problem}")]
    Unusable { path: PathBuf, problem: &'static str },
    /// The volume or the data directory has missed an opening of the other.
    #[error(
        "E0235 {old}: is an old copy: it is from boot epoch {found}, expected {expected} as in {new}; nothing was \
         changed: mount the disk that the node used last; if that is lost for good, see `tidelog explain E0235`"
    )]
    OldCopy { old: PathBuf, found: BootEpoch, new: PathBuf, expected: BootEpoch },
}

fn setting(dir: Option<&Path>) -> String {
    dir.map_or_else(|| "no `raft.dir`".to_owned(), |dir| format!("`raft.dir` = {}", dir.display()))
}

pub(super) fn unusable(path: &Path, problem: &'static str) -> OpenError {
    VolumeError::Unusable { path: path.to_path_buf(), problem }.into()
}

pub(super) fn failed(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Io { path: path.to_path_buf(), action, source }
}
