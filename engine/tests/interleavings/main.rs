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
#[cfg(feature = "interleave")]
mod appends;
#[cfg(test)]
#[cfg(feature = "interleave")]
mod opening;
#[cfg(test)]
#[cfg(feature = "interleave")]
mod reading;
#[cfg(test)]
#[cfg(feature = "interleave")]
mod record_log;
#[cfg(test)]
#[cfg(feature = "interleave")]
mod run;
#[cfg(test)]
#[cfg(feature = "interleave")]
mod sessions;
#[cfg(test)]
#[cfg(feature = "interleave")]
mod stage;
#[cfg(test)]
#[cfg(feature = "interleave")]
#[path = "../scenarios/world.rs"]
#[expect(dead_code, reason = "the scenarios use more of it")]
mod world;

#[cfg(test)]
#[cfg(feature = "interleave")]
fn main() -> std::process::ExitCode {
    run::all(std::env::args().skip(1))
}

/// Other tests do not work with shuttle's locks, so one build cannot run both.
#[cfg(not(feature = "interleave"))]
fn main() {
    eprintln!("ignored: the interleavings need another build of the engine; run `cargo xtask interleavings`");
}
