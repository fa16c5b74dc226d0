//! Recovery: turns the files that a crash left into a log that accepts appends.
//!
//! A crash can leave half-written frames (stored batches) at the end of a log, and a disk can damage older
//! frames. Recovery must cut the torn writes, but never cut a record that was acknowledged. The **durable
//! mark** separates the two cases: all data below it was synced. In a replica of a raft group ("under
//! consensus"), the mark is the log end in the checkpoint. An embedded log has no raft, and its frames state
//! the mark themselves.
//!
//! 1. List the segments. Files that do not belong here are moved to quarantine (a directory that keeps such
//!    data for the operator).
//! 2. A segment below the durable mark that has a successor was synced, and sealed with an index and a
//!    footer. It is not opened now but checked on its first use (`super::first_use`), with the same decision
//!    table. A missing footer is rewritten from the frames. Damage affects only its range. There is one
//!    exception: no checkpoint has the current chain (the running hash of the log's history) of an embedded
//!    log. So the second-last segment is opened too, to verify that the last segment continues its history.
//! 3. Above the durable mark every frame is verified: checksums, position, offsets, chain. Under consensus
//!    the valid frames are kept and compared when their entries are applied again. In an embedded log, the
//!    valid frames are part of the log at once.
//! 4. The classifier (`crate::classifier`) decides what the bytes without a valid frame are. This module then
//!    cuts these bytes off, or marks their offsets as damaged.
//! 5. All kept data is synced, files and directory, before it is used. After a killed process the cache may
//!    contain data that is not on the disk.
//!
//! Recovering twice gives the same bytes as recovering once.
//!
//! Not here: repair of damaged ranges from another replica.

pub(crate) mod actions;
pub(crate) mod consensus;
pub(crate) mod embedded;
pub(crate) mod files;
pub mod report;

pub use crate::classifier::table::{self, Mode};
