//! The commands for encryption at rest: enable, rotate, status and retire.
//!
//! The operator gives each node *master keys*, which encrypt the keys of the channels. Enabling encryption or
//! rotating the master key concerns all logs, all nodes and the archive. It must complete even if the command
//! dies halfway:
//!
//! 1. One request begins the change, if all nodes of the cluster have the new master key.
//! 2. The nodes carry the change out by themselves. The command only polls until the logs, the nodes and the
//!    archive have completed it.
//!
//! So the command has no state, and a repeated command continues after any failure.

use std::collections::BTreeSet;
use std::time::Duration;

pub use tidelog_messages::protocol::KeyStatus;
use tidelog_messages::protocol::typed::KeyProgress;
use tidelog_messages::protocol::{KeyRequest, Request, TypedRequest, as_cause, typed};
use tidelog_wire::keys::MasterKeyId;

use crate::Progress;
use crate::client::AdminClient;
use crate::error::{OperationError, Result};

/// Time between two requests.
const PAUSE: Duration = Duration::from_millis(200);
/// Longest time without progress of a change.
const STALLED_MAX: Duration = Duration::from_secs(60);
/// Longest time in which a node reads the archive.
const INVENTORY_MAX: Duration = Duration::from_secs(3600);

/// Lets all channels encrypt with `master`, or with the first key of a node. On return, no log takes plain records. The
/// result does not cover the archive. `progress` counts channels.
///
/// # Errors
/// After [`OperationError::KeysUnfinished`] the nodes go on. A refused request has changed nothing.
pub async fn enable(
    client: &AdminClient,
    master: Option<MasterKeyId>,
    progress: &dyn Progress,
) -> Result<KeyStatus> {
    let master = client.call(typed::enable_encryption(master)).await?;
    finish(client, master, progress).await
}

/// Moves all live channels `to` another master key, and gives each a fresh key. On return, they need no other master
/// key, on any member or in the archive. Otherwise as [`enable`].
///
/// # Errors
/// As [`enable`].
pub async fn rotate(client: &AdminClient, to: MasterKeyId, progress: &dyn Progress) -> Result<KeyStatus> {
    client.call(typed::rotate_keys(to)).await?;
    finish(client, to, progress).await
}

/// What needs which master key, and what is still plain.
///
/// # Errors
/// The meta group has no majority. A node or an archive that does not answer is in [`KeyStatus::unknown`].
pub async fn status(client: &AdminClient) -> Result<KeyStatus> {
    read(client, true).await
}

/// Whether a member that has answered for `status` has an archive. Otherwise the cluster may still have had one earlier.
///
/// # Errors
/// A member does not answer.
pub async fn sees_archive(client: &AdminClient, status: &KeyStatus) -> Result<bool> {
    let members: BTreeSet<_> = status.keys.iter().flat_map(|key| &key.nodes).copied().collect();
    for node in members {
        if client.call_node(node, typed::archive()).await?.url.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Retires a master key. On return, no live channel and no member needs it. The result does not cover the archive.
///
/// # Errors
/// Something needs the key, or may need it.
pub async fn retire(client: &AdminClient, master: MasterKeyId) -> Result<KeyStatus> {
    repeat(client, typed::retire_key(master), STALLED_MAX, &()).await?;
    read(client, false).await.map_err(|error| unfinished(master, error))
}

/// Waits until the committed change to `master` is complete.
async fn finish(client: &AdminClient, master: MasterKeyId, progress: &dyn Progress) -> Result<KeyStatus> {
    let finished = repeat(client, typed::finish_key_change(master), STALLED_MAX, progress).await;
    progress.finish();
    finished.map_err(|error| unfinished(master, error))?;
    read(client, false).await.map_err(|error| unfinished(master, error))
}

/// The error of a step behind a committed change.
fn unfinished(master: MasterKeyId, error: OperationError) -> OperationError {
    let why = if let OperationError::KeysUnchecked { why } = error { why } else { error.to_string() };
    OperationError::KeysUnfinished { master, why: as_cause(&why) }
}

async fn read(client: &AdminClient, with_archive: bool) -> Result<KeyStatus> {
    repeat(client, typed::key_status(with_archive), INVENTORY_MAX, &()).await
}

/// Repeats a request while a node works on it, for at most `stalled_max` without progress. `Finish` also outlasts the
/// failure of that node.
async fn repeat<T: Clone>(
    client: &AdminClient,
    request: TypedRequest<KeyProgress<T>>,
    stalled_max: Duration,
    progress: &dyn Progress,
) -> Result<T> {
    let outlasts_failures = matches!(request.request(), Request::Keys(KeyRequest::Finish { .. }));
    let mut asked = None;
    let mut fewest = None::<u64>;
    let mut advanced = client.now();
    loop {
        let answer = match asked.take() {
            Some(node) => client.call_node(node, request.clone()).await,
            None => client.call(request.clone()).await,
        };
        let why = match answer {
            Ok(KeyProgress::Working { node, left, waits_for }) => {
                if fewest.is_none_or(|fewest| left < fewest) {
                    match fewest.replace(left) {
                        Some(before) => progress.advance(before - left),
                        None => progress.start(left),
                    }
                    advanced = client.now();
                }
                asked = Some(node);
                waits_for
            }
            Ok(KeyProgress::Done(result)) => return Ok(result),
            Err(error) if error.refusal().is_none() && outlasts_failures => error.message,
            Err(error) => return Err(error.into()),
        };

        if client.now().saturating_sub(advanced) >= stalled_max {
            return Err(OperationError::KeysUnchecked { why });
        }
        client.sleep(PAUSE).await;
    }
}
