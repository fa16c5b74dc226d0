//! A durable log for your own program: no server, no background threads, no configuration file.
//!
//! ```no_run
//! //! Keeps the orders of a shop in a durable log.
//!
//! use tidelog_engine::{Error, Log, Retention};
//!
//! fn main() -> Result<(), Error> {
//!     // Creates the log, or recovers it after a crash. Keeps the newest 10 MB.
//!     let log = Log::open("orders", Retention::Bytes(10_000_000))?;
//!     let first = log.append(["paid", "sent"])?; // on the disk when this returns: both records or none
//!     for record in log.read(first) {
//!         let record = record?;
//!         println!("{} {}", record.offset, String::from_utf8_lossy(&record.value));
//!     }
//!     log.close()
//! }
//! ```
//!
//! | for | use |
//! |---|---|
//! | one log in one directory | [`Log`] |
//! | several logs in one directory, batches of your own, tests on a simulated disk | [`embedded`] |
//! | inspection and repair of the files | [`offline`], or the command line `tidelog segment` |
//! | a node whose raft log is the durable copy | [`replica`] |
//!
//! # Cargo features
//! `gzip`, `snappy`, `lz4` and `zstd` compile the codecs for [`Log::with_codec`]. `stream` adds
//! `Records::into_stream` for async programs. `encryption` adds `Log::open_encrypted`. None is on by default.
//!
//! # What the engine never does
//! It knows no network and no raft library, and it never aborts the process: after an error or a bug that
//! leaves a log in doubt, it refuses appends to that log. All files go through [`storage::Storage`] and all
//! times through [`directory::Clock`], so that a simulator can make them fail. The exception is the loading
//! of master keys, which uses the operating system directly.

mod checkpoint;
mod classifier;
mod clock;
mod core;
mod data_directory;
#[doc(hidden)]
pub mod defects;
pub mod directory;
pub mod embedded;
pub mod encryption;

#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod invariants;
mod locks;
pub mod log;
pub mod offline;
mod producers;
mod record_log;
pub mod replica;
mod report;
pub mod segment;
pub mod storage;
pub mod transactions;

pub use record_log::error::Error;
#[cfg(feature = "stream")]
pub use record_log::reading::RecordStream;
pub use record_log::reading::{Record, Records};
pub use record_log::retention::Retention;
pub use record_log::{Log, NewRecord};
pub use report::RecoveryReport;
pub use tidelog_wire::batch::Codec;
pub use tidelog_wire::codes::{Code, Coded};

/// The examples of the README compile.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
mod readme {}
