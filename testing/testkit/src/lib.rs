//! What tests of all crates share: they wait for a condition with [`eventually`], and choose their counts with [`sized`].
//!
//! A test that sleeps for a fixed time fails on a slow machine. A test that spins takes the
//! processor from the nodes that it waits for. So tests call [`eventually`], which pauses for 10 to
//! 200 ms between two attempts. Its deadline only ends a test that has already failed.
//!
//! This crate depends on no other crate of ours, so the tests of every layer can use it.
//!
//! Not here: tests with a paused or simulated clock. They advance that clock.

#![expect(clippy::panic, reason = "a missed deadline fails the test")]

mod size;

use std::fmt::Display;
use std::time::{Duration, Instant};

pub use size::sized;

/// The deadline of each wait in a test. A busy machine needs many times as long as an idle one.
pub const TIMEOUT: Duration = Duration::from_secs(120);

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The result of one attempt: a `bool`, an `Option`, or a `Result` whose error says what the
/// attempt saw.
pub trait Attempt {
    /// The result of the wait.
    type Value;

    /// Returns the result of the wait.
    ///
    /// # Errors
    /// What the attempt saw, if the wait must continue.
    fn found(self) -> Result<Self::Value, String>;
}

impl Attempt for bool {
    type Value = ();

    fn found(self) -> Result<(), String> {
        if self { Ok(()) } else { Err("false".to_owned()) }
    }
}

impl<T> Attempt for Option<T> {
    type Value = T;

    fn found(self) -> Result<T, String> {
        self.ok_or_else(|| "nothing".to_owned())
    }
}

impl<T, E: Display> Attempt for Result<T, E> {
    type Value = T;

    fn found(self) -> Result<T, String> {
        self.map_err(|seen| seen.to_string())
    }
}

/// Repeats `attempt` until it succeeds, and returns its result.
///
/// # Panics
/// After [`TIMEOUT`], with `what` and with what the last attempt saw.
#[track_caller]
pub fn eventually<A: Attempt>(what: &str, attempt: impl FnMut() -> A) -> A::Value {
    match within(TIMEOUT, attempt) {
        Ok(found) => found,
        Err(seen) => fail(what, &seen),
    }
}

/// As [`eventually`], for code that must not panic, such as a destructor.
///
/// # Errors
/// What the last attempt saw, if it failed after `limit`.
#[expect(clippy::disallowed_methods, reason = "this is the one place where a test sleeps")]
pub fn within<A: Attempt>(limit: Duration, mut attempt: impl FnMut() -> A) -> Result<A::Value, String> {
    let wait_start = Instant::now();
    loop {
        let attempt_start = Instant::now();
        match attempt().found() {
            Err(_) if wait_start.elapsed() < limit => {}
            ended => return ended,
        }
        std::thread::sleep(pause(wait_start.elapsed(), attempt_start.elapsed()));
    }
}

/// As [`eventually`], on tokio. The deadline also ends an attempt that hangs.
#[cfg(feature = "async")]
pub async fn eventually_async<A: Attempt>(what: &str, mut attempt: impl AsyncFnMut() -> A) -> A::Value {
    use tokio::time::{Instant, sleep, timeout_at};

    let wait_start = Instant::now();
    let deadline = wait_start + TIMEOUT;
    let mut seen = "no attempt has ended".to_owned();
    while Instant::now() < deadline {
        let attempt_start = Instant::now();
        match timeout_at(deadline, attempt()).await.map(Attempt::found) {
            Ok(Ok(found)) => return found,
            Ok(Err(last)) => seen = last,
            Err(_) => break,
        }
        sleep(pause(wait_start.elapsed(), attempt_start.elapsed())).await;
    }
    fail(what, &seen)
}

/// The pause after a failed attempt. It prolongs a wait by about an eighth. An expensive attempt,
/// such as the start of a program, gets a longer pause.
fn pause(waited: Duration, attempt_time: Duration) -> Duration {
    (waited / 8).max(attempt_time * 2).clamp(PAUSE_MIN, PAUSE_MAX)
}

#[track_caller]
fn fail(what: &str, seen: &str) -> ! {
    panic!("waited {} s for: {what}\nlast seen: {seen}", TIMEOUT.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_returns_the_first_success() {
        let mut attempts = [None, None, Some(7), Some(8)].into_iter();
        assert_eq!(eventually("a number", || attempts.next().unwrap()), 7);
    }

    #[test]
    fn a_wait_pauses_between_its_attempts_and_returns_what_the_last_one_saw() {
        let mut attempts = 0;
        let ended = within(10 * PAUSE_MIN, || {
            attempts += 1;
            Err::<(), _>(attempts)
        });
        assert!(attempts <= 11, "{attempts} attempts");
        assert_eq!(ended, Err(attempts.to_string()));
    }

    #[cfg(feature = "async")]
    #[tokio::test(start_paused = true)]
    #[should_panic(expected = "waited 120 s for: a leader\nlast seen: node 2 campaigns")]
    async fn the_deadline_ends_an_attempt_that_hangs_and_names_the_last_answer() {
        let mut answers = ["node 1 campaigns", "node 2 campaigns"].into_iter();
        eventually_async("a leader", async || match answers.next() {
            Some(answer) => Err::<(), _>(answer),
            None => std::future::pending().await,
        })
        .await;
    }
}
