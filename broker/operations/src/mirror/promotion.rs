//! Promotes mirrored channels or fails over, and waits until they are writable.
//!
//! The nodes check and decide. This module only repeats their steps, so it may die at any time: before the decision
//! nothing has changed, and after it the nodes finish. A repetition returns the stored result.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_messages::protocol::typed::PromotionStep;
use tidelog_messages::protocol::{CopyState, MirrorProblem, MirrorStatus, typed};

use crate::AdminClient;
use crate::error::{OperationError, Result};

/// The source must not change for so long.
const QUIET: Duration = Duration::from_secs(10);
/// Pause before obstacles are checked again.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Longest wait for the logs after the decision, and the pause between two looks at them.
const FINISH_MAX: Duration = Duration::from_secs(60);
const FINISH_PAUSE: Duration = Duration::from_millis(100);

/// The result of [`promote`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Promoted {
    /// The listed channels are writable.
    Done(Box<MirrorStatus>),
    /// No channel has become writable.
    Refused {
        /// What would be left behind.
        problems: Vec<MirrorProblem>,
        /// The number of further problems.
        more: u64,
    },
}

/// A time in which the source has not changed.
#[derive(Clone, Copy)]
struct Quiet {
    hash: u64,
    /// When it has lasted long enough.
    over_at: Duration,
}

impl Quiet {
    /// Continues the `earlier` time if the source has the same hash, and otherwise begins `now`.
    fn after(earlier: Option<Self>, hash: u64, now: Duration) -> Self {
        let new = Self { hash, over_at: now.saturating_add(QUIET) };
        earlier.filter(|earlier| earlier.hash == hash).unwrap_or(new)
    }
}

/// Makes the channels that match `topics` writable, or all of the mirror, if nothing is left behind at two checks that are
/// 10 s apart. Begins again after an obstacle, until `wait` has passed. Groups with members may leave during the 10 s.
///
/// # Errors
/// The promotion is decided after [`OperationError::PromotionUnfinished`], and may be if a request may have committed.
pub async fn promote(
    client: &AdminClient,
    name: &str,
    topics: &[String],
    wait: Duration,
) -> Result<Promoted> {
    let deadline = client.now().saturating_add(wait);
    let mut quiet: Option<Quiet> = None;
    loop {
        let seen = quiet.filter(|quiet| client.now() >= quiet.over_at).map(|quiet| quiet.hash);
        match client.call(typed::promote(name, topics, seen)).await? {
            PromotionStep::Quiet(hash) => {
                let current = Quiet::after(quiet, hash, client.now());
                quiet = Some(current);
                client.sleep(current.over_at.saturating_sub(client.now())).await;
            }
            PromotionStep::Obstacles { problems, more, seen } => {
                if client.now() >= deadline {
                    return Ok(Promoted::Refused { problems, more });
                }
                quiet = seen.map(|hash| Quiet::after(quiet, hash, client.now()));
                client.sleep(CHECK_PAUSE).await;
            }
            PromotionStep::Promoted(status) => {
                return Ok(Promoted::Done(Box::new(finish(client, *status, topics).await?)));
            }
        }
    }
}

/// Returns what a failover loses. With `accept_loss`, makes the channels writable, `gap` offsets above the source's last
/// known ends.
///
/// # Errors
/// As [`promote`].
pub async fn failover(
    client: &AdminClient,
    name: &str,
    topics: &[String],
    gap: u64,
    accept_loss: bool,
) -> Result<MirrorStatus> {
    let status = client.call(typed::failover(name, topics, gap, accept_loss)).await?;
    if accept_loss { finish(client, status, topics).await } else { Ok(status) }
}

/// Waits until each channel of `status` has reported that it is writable.
async fn finish(client: &AdminClient, mut status: MirrorStatus, topics: &[String]) -> Result<MirrorStatus> {
    let decided: BTreeSet<_> = status.channels.iter().map(|channel| channel.generation).collect();
    let deadline = client.now().saturating_add(FINISH_MAX);
    loop {
        let mut left = status.channels.iter().filter(|channel| channel.lag.state != CopyState::Promoted);
        let Some((channel, others)) = left.next().map(|first| (first.name.clone(), left.count())) else {
            return Ok(status);
        };
        if client.now() >= deadline {
            return Err(OperationError::PromotionUnfinished { channel, others });
        }

        client.sleep(FINISH_PAUSE).await;
        let request = typed::mirror_status(Some(status.name.clone()), topics.to_vec(), true);
        // An error would say that nothing was done. A node that lags may not know all the channels.
        if let Ok(mut all) = client.call(request).await
            && let Some(mut newer) = all.pop()
        {
            newer.channels.retain(|channel| decided.contains(&channel.generation));
            if newer.channels.len() == decided.len() {
                status = MirrorStatus { synced_at: status.synced_at, problems: status.problems, ..newer };
            }
        }
    }
}
