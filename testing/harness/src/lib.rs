//! Starts real processes for tests.
//!
//! Tests run side by side, as threads of one process or each in its own process, and the machine
//! may be busy. So each test has a [`Sandbox`] with its own folder and ports, which ends all its
//! processes. Its nodes get a [`Tuning`] that keeps them cheap, and it waits only for conditions.
//!
//! | module | starts nodes | for |
//! |---|---|---|
//! | [`commands`] | with `tidelog up`, as a user does | the tests of the command line |
//! | [`nodes`] | as child processes, whose exit status a test learns | the tests of `tidelogd` |
//!
//! Both use the directory of `tidelog_tools::local`. The chaos test has its own flags and reports,
//! and uses only [`Process`].
//!
//! Not here: clients that send malformed or pipelined frames (`frontends/tidelogd/tests`).

#![expect(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failure ends the test")]
#![expect(clippy::disallowed_methods, reason = "the files of real processes")]
#![expect(clippy::must_use_candidate, reason = "a test may call a function only for its assertions")]

pub mod commands;
mod kafka;
pub mod nodes;
mod ports;
mod process;
mod sandbox;
mod tuning;

pub use kafka::Kafka;
pub use ports::Ports;
pub use process::{Process, program};
pub use sandbox::Sandbox;
pub use tuning::Tuning;
