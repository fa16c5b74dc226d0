//! Sends the requests that configure channels and share groups for an import or a restore.
//!
//! A lost answer must not end a long copy. These changes have no further effect the second time, so they are
//! retried.

use std::time::Duration;

use tidelog_messages::protocol::{QueueRequest, Request, RequestError};

use crate::client::AdminClient;

/// Attempts to create or change a channel, and the pause between two of them.
pub(super) const TRIES_MAX: u32 = 40;
pub(super) const PAUSE: Duration = Duration::from_millis(250);

/// Sets and resets settings.
pub(crate) async fn configure(
    client: &AdminClient,
    name: &str,
    set: &[(String, String)],
    reset: &[String],
) -> Result<(), RequestError> {
    let channel = name.to_owned();
    let set = set.to_vec();
    let reset = reset.to_vec();
    let request = Request::ConfigureChannel { channel, partitions: None, set, reset };
    repeated(client, || client.change(request.clone())).await
}

/// Changes a share group.
pub(super) async fn change_group(client: &AdminClient, request: QueueRequest) -> Result<(), RequestError> {
    repeated(client, || client.change(Request::Queues(request.clone()))).await
}

/// Makes a `change` that has no further effect the second time. Repeats it if its answer is lost.
pub(super) async fn repeated<T, F>(client: &AdminClient, change: impl Fn() -> F) -> Result<T, RequestError>
where
    F: Future<Output = Result<T, RequestError>>,
{
    let mut tries = 0;
    loop {
        tries += 1;
        match change().await {
            Err(error) if tries < TRIES_MAX && error.may_have_committed() => client.sleep(PAUSE).await,
            done => return done,
        }
    }
}
