//! Waits for a cluster. A cluster that takes too long is a finding.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::Instant;

use crate::error::{ChaosError, Result};

/// Repeats `attempt`, with a `pause` in between, until it succeeds.
///
/// # Errors
/// [`ChaosError::Late`] with `what` and the last error, if an attempt fails after `timeout`.
pub(crate) async fn until<T, E: Display>(
    what: &str,
    timeout: Duration,
    pause: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) if Instant::now() > deadline => {
                let what = format!("{what}; last answer: {error}");
                return Err(ChaosError::Late { what, seconds: timeout.as_secs() });
            }
            Err(_) => tokio::time::sleep(pause).await,
        }
    }
}
