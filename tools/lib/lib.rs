//! Parts that the command line shares with the benchmarks (`benches`) and the chaos test
//! (`testing/chaos`). All of them drive or observe real processes.
//!
//! | module | purpose |
//! |---|---|
//! | [`signals`] | ends a program gracefully, so that it can stop its nodes |
//! | [`admin`], [`usage`] | read the admin HTTP of a node, and what its process uses |
//! | [`payload`], [`load`], [`figures`] | records, a load generator and statistics for measurements |
//! | [`ledger`], [`checker`] | number the sent records, and compare a log with their outcomes |
//!
//! Not here: the commands of `tidelog`. They are in `tools/src`, so that no other program compiles
//! them.

pub mod admin;
pub mod checker;
pub mod figures;
pub mod ledger;
pub mod load;
pub mod payload;
pub mod signals;
pub mod usage;
