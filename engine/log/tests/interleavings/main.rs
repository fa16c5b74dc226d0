//! Tests races between the engine's threads in many orders.
//!
//! Every lock of the engine and of its simulated disk is shuttle's here. At each lock a scheduler
//! decides which thread runs next: at random, or with few well-placed preemptions (PCT), which
//! usually finds bugs sooner. A scenario checks its conditions at every step and the final state at
//! the end. The scheduler also detects deadlocks.
//!
//! ```text
//! cargo xtask interleavings --iterations 20000
//! cargo xtask interleavings --scenario readers-and-trims --schedule 9102...
//! ```
//! The second command replays the order that a failure printed.

#[cfg(test)]
mod appends;
#[cfg(test)]
mod opening;
#[cfg(test)]
mod reading;
#[cfg(test)]
mod record_log;
#[cfg(test)]
mod run;
#[cfg(test)]
mod sessions;
#[cfg(test)]
mod stage;
#[cfg(test)]
#[path = "../scenarios/world.rs"]
#[expect(dead_code, reason = "the scenarios use more of it")]
mod world;

#[cfg(test)]
fn main() -> std::process::ExitCode {
    run::all(std::env::args().skip(1))
}
