//! Changes of channels and groups that a copy repeats if their answer is lost.

use std::time::Duration;

use tidelog_client::{Client, ClientError};

/// Attempts to create or change a channel, and the pause between two of them.
pub(super) const TRIES_MAX: u32 = 40;
pub(super) const PAUSE: Duration = Duration::from_millis(250);

/// Sets and resets settings.
pub(in crate::commands) async fn configure(
    client: &Client,
    name: &str,
    set: &[(String, String)],
    reset: &[String],
) -> Result<(), ClientError> {
    repeated(|| client.configure_channel(name, None, set.to_vec(), reset.to_vec())).await
}

/// Makes a `change` that has no further effect the second time. Repeats it if its answer is lost.
pub(super) async fn repeated<T, F>(change: impl Fn() -> F) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let mut tries = 0;
    loop {
        tries += 1;
        match change().await {
            Err(error) if tries < TRIES_MAX && error.may_have_committed() => tokio::time::sleep(PAUSE).await,
            done => return done,
        }
    }
}
