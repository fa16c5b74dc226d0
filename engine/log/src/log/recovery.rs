//! Recovery: turns the files that a crash left into a log that accepts appends.
//!
//! 1. List the segments. Files that do not belong here are moved to quarantine.
//! 2. A segment below the durable mark that has a successor was synced and sealed. It is not opened
//!    now but checked on its first use (`super::first_use`), with the same decision table. A
//!    missing footer is rewritten from the frames. Damage affects only its range. There is one
//!    exception: the chain of an embedded log is in no checkpoint. So the segment before the last
//!    one is opened too, to verify that the last one continues its history.
//! 3. Above the durable mark every frame is verified: checksums, position, offsets, chain. Under
//!    consensus the valid frames are kept and compared when their entries are applied again.
//!    Embedded, they are the log.
//! 4. The classifier (`crate::classifier`) decides what the bytes without a valid frame are. This
//!    module acts on its verdicts.
//! 5. All kept data is synced, files and directory, before it is used. After a killed process the
//!    cache may contain data that is not on the disk.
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
