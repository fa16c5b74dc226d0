//! Tests of the engine through its public API: compares its guarantees with the results.

#[cfg(test)]
mod append_and_read;
#[cfg(test)]
mod checkpoints;
#[cfg(test)]
mod compaction;
#[cfg(test)]
mod concurrency;
#[cfg(test)]
mod crash_enumeration;
#[cfg(test)]
mod deployments;
#[cfg(test)]
mod embedded;
#[cfg(test)]
mod faults;
#[cfg(test)]
mod generations;
#[cfg(test)]
mod golden_files;
#[cfg(test)]
mod model;
#[cfg(test)]
mod offline;
#[cfg(test)]
mod opening;
#[cfg(test)]
mod passing_errors;
#[cfg(test)]
mod power_cuts;
#[cfg(test)]
mod record_log;
#[cfg(test)]
mod recovery_report;
#[cfg(test)]
mod recovery_rows;
#[cfg(test)]
mod recovery_under_consensus;
#[cfg(test)]
mod seals;
#[cfg(test)]
mod snapshots;
#[cfg(test)]
mod stress;
#[cfg(test)]
mod tail_cache;
#[cfg(test)]
mod verifying;
#[cfg(test)]
mod world;
