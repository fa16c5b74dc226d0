//! Injects faults other than crashes at every call site of the storage trait.
//!
//! No fault may cause wrong data or a panic, or block other logs. After a failed sync the log is
//! fenced and returns errors. After the disk is repaired, all acknowledged data is there that the
//! fault itself did not destroy, and the log takes appends again. `docs/testing/faults.md` lists the
//! results.

mod consensus;
mod embedded;
mod enumeration;
mod outcome;
mod promise;
mod sites;
mod stories;
mod world;
