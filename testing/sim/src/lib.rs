//! Simulates a whole cluster in one thread, with many kinds of faults.
//!
//! A seed determines a run: sizes, network conditions, faults and their times ([`settings`]). The nodes
//! are those that ship, from `Node::start` on ([`node`]). They run on simulated disks, a simulated
//! network and in virtual time ([`environment`], [`world`]). Checkers verify the properties of the
//! cluster after every step ([`oracle`]). The same seed always produces the same trace, so every failure
//! can be repeated.
//!
//! Not simulated: the byte format of the transport, raft-engine, threads, and the operating system.

pub mod assertions;
pub mod backups;
pub mod chance;
pub mod clients;
pub mod coverage;
pub mod defects;
pub mod environment;
mod evidence;
mod faults;
mod finish;
pub mod keys;
pub mod node;
mod oracle;
mod pairs;
pub mod run;
pub mod schedule;
pub mod settings;
mod trace;
mod world;

pub use clients::serve::UnlimitedBudget;
