//! Injects faults other than crashes at every call site of the storage trait.
//!
//! No fault may cause wrong data or a panic, or block other logs. After a failed sync the log is
//! fenced and returns errors. After the disk is repaired, all acknowledged data is there that the
//! fault itself did not destroy, and the log takes appends again. `docs/testing/faults.md` lists the
//! results.

#[cfg(test)]
mod consensus;
#[cfg(test)]
mod embedded;
#[cfg(test)]
mod enumeration;
#[cfg(test)]
mod outcome;
#[cfg(test)]
mod promise;
#[cfg(test)]
mod sites;
#[cfg(test)]
mod stories;
#[cfg(test)]
mod world;
