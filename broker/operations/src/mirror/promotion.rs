//! The client's side of a promotion or a failover: it asks for mirrored channels to become writable, and
//! waits until they are.
//!
//! A mirrored channel is a read-only copy of a topic in another cluster, the *source*. A *promotion* first
//! checks that the source has stopped changing, and that nothing is left behind there. A *failover* does
//! without the source, and accepts the loss of records that were not copied.
//!
//! The command may die at any time, and must not leave a promotion half done. So the nodes check and decide,
//! and this module only repeats requests. Before the decision nothing has changed, and after the decision the
//! nodes finish by themselves. A repeated command returns the stored result.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_messages::protocol::typed::PromotionStep;
use tidelog_messages::protocol::{CopyState, MirrorProblem, MirrorStatus, typed};

use crate::AdminClient;
use crate::error::{OperationError, Result};

/// Before a promotion, the source must not change for this long.
const QUIET: Duration = Duration::from_secs(10);
/// Pause before obstacles are checked again.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Longest wait for the logs after the decision, and the pause between two looks at them.
const FINISH_MAX: Duration = Duration::from_secs(60);
const FINISH_PAUSE: Duration = Duration::from_millis(100);

/// The result of [`promote`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PromotionOutcome {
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
struct QuietPeriod {
    hash: u64,
    /// When it has lasted long enough.
    over_at: Duration,
}

impl QuietPeriod {
    /// Continues the `earlier` time if the source has the same hash, and otherwise begins `now`.
    fn after(earlier: Option<Self>, hash: u64, now: Duration) -> Self {
        let new = Self { hash, over_at: now.saturating_add(QUIET) };
        earlier.filter(|earlier| earlier.hash == hash).unwrap_or(new)
    }
}

/// Makes the channels that match `topics` writable, or all of the mirror, if nothing is left behind at two checks that are
/// 10 s apart. Begins again after an obstacle, until `wait` has passed. Consumer groups and share groups with
/// members may leave during the 10 s.
///
/// # Errors
/// The promotion is decided after [`OperationError::PromotionUnfinished`], and may be if a request may have committed.
pub async fn promote(
    client: &AdminClient,
    name: &str,
    topics: &[String],
    wait: Duration,
) -> Result<PromotionOutcome> {
    let deadline = client.now().saturating_add(wait);
    let mut quiet: Option<QuietPeriod> = None;
    loop {
        let seen = quiet.filter(|quiet| client.now() >= quiet.over_at).map(|quiet| quiet.hash);
        match client.call(typed::promote(name, topics, seen)).await? {
            PromotionStep::Quiet(hash) => {
                let current = QuietPeriod::after(quiet, hash, client.now());
                quiet = Some(current);
                client.sleep(current.over_at.saturating_sub(client.now())).await;
            }
            PromotionStep::Obstacles { problems, more, seen } => {
                if client.now() >= deadline {
                    return Ok(PromotionOutcome::Refused { problems, more });
                }
                quiet = seen.map(|hash| QuietPeriod::after(quiet, hash, client.now()));
                client.sleep(CHECK_PAUSE).await;
            }
            PromotionStep::Promoted(status) => {
                return Ok(PromotionOutcome::Done(Box::new(finish(client, *status, topics).await?)));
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
