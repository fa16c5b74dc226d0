//! The parts of a data directory that belong to no single log.
//!
//! These are its identity (cluster and node), its lock, its quarantine (for the bytes that recovery cuts
//! off), its disk reserve (space that is freed when the disk is full), the rules for deleting segment files,
//! and the location of its raft log.

pub(crate) mod disk_reserve;
pub(crate) mod error;
pub mod identity;
pub mod lock;
pub mod quarantine;
pub mod raft_volume;
pub(crate) mod retention;
pub(crate) mod start_check;
pub(crate) mod unlinking;

pub use crate::clock::{Clock, SystemClock};
pub use crate::data_directory::{
    DataDirectory, NewIdentity, OPEN_FILES_DEFAULT, Options, RESERVE_BYTES_DEFAULT, segment_handles_max,
};
pub use crate::report::progress::{OpenProgress, Progress};
pub use crate::report::{DirectoryFinding, RecoveryCounts, file as report_file};
pub use crate::storage::parallel::{OPEN_THREADS_DEFAULT, OPEN_THREADS_MAX};
pub use disk_reserve::DiskSpace;
pub use error::OpenError;
