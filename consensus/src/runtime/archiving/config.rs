//! The settings of a node's archive.

use std::sync::Arc;
use std::time::Duration;

use tidelog_archive::Objects;

/// Where and how to archive.
#[derive(Clone, Debug)]
pub struct ArchiveConfig {
    /// The URL of the store, for tools.
    pub url: String,
    /// The store.
    pub objects: Arc<dyn Objects>,
    /// A segment ends at this age, so that its records get into the archive.
    pub segment_age: Duration,
    /// Limit of this node in bytes per second. `None`: there is none.
    pub bytes_per_second: Option<u64>,
    /// Time between two passes.
    pub pause: Duration,
    /// Limit of the disk space for pieces of segments that clients read from the archive.
    pub cache_bytes: u64,
    /// Time between two restore drills. `None`: there are none.
    pub drill_every: Option<Duration>,
    /// What happens if records that are not archived fill the disks.
    pub when_disk_full: WhenDiskFull,
}

/// What a leader does if the disks of its group are full, and the local limits of a log wait for the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenDiskFull {
    /// It refuses appends until the archive has the records. Nothing is lost.
    Refuse,
    /// It removes the records beyond the local limits, and reports the gap in the archive. They are lost.
    Remove,
}
