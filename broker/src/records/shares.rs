//! A principal's share of the appends that wait for their outcome on this node, and of their bytes.
//!
//! The node refuses everyone once its queue is full. A principal is refused earlier, so that the others still find space.
//! The node holds the shares and frees them at the outcome. So a client that does not read its answers keeps none, and
//! one that gives up early frees none.
//!
//! A request may have more batches than the share. Once it is admitted, their number refuses none of them:
//! each waits for space in the share. So a request is never too wide, and the queue stays short for other principals.

use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::{CoreLimits, ProposeError};
use tidelog_consensus::runtime::{APPENDS_ASSURED, Admission, NodeHandle, Reservation};
use tidelog_wire::ids::GroupId;
use tidelog_wire::lengths::wide;

use crate::Broker;
use crate::effects::Deadline;
use crate::health::Monitor;
use crate::shares::{Budget, Turns};

/// How often a waiting request looks for space. The share also grows without any outcome, with the speed of the node.
const SPACE_INTERVAL: Duration = Duration::from_millis(1);
/// A request that still finds no space after this time counts like a refused one for the health verdict.
const WAIT_NOTED: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct AppendShares {
    appends: Arc<Budget>,
    bytes: Arc<Budget>,
    /// One request of each principal looks for space. Its others wait in line.
    waiting: Turns,
}

impl AppendShares {
    pub(crate) fn new(health: &Monitor) -> Self {
        let task = "This principal sends more appends than the node finishes. If the disks and the other nodes are healthy, give \
                    it a quota with `tidelog quota set`, or add nodes.";
        Self {
            appends: health.budget("waiting appends", u32::MAX.into(), task),
            bytes: health.budget(
                "bytes of waiting appends",
                CoreLimits::default().uncommitted_bytes_max,
                task,
            ),
            waiting: Turns::with_share(tokio::sync::Semaphore::MAX_PERMITS, 1),
        }
    }
}

impl Broker {
    /// Checks that the client may add a batch of `bytes` for `group`. The batches of a request share `admission`.
    pub(crate) fn admit_append(
        &self,
        (node, admission): (&NodeHandle, &mut Admission),
        group: GroupId,
        bytes: usize,
    ) -> Result<Option<Reservation>, ProposeError> {
        let Some(client) = self.limited_client() else { return Ok(None) };
        let (shares, busy) = (&self.shared.append_shares, |_| node.refuse_append(group));
        let of_bytes = match shares.bytes.used_by(client) {
            // Small batches of others must not starve one that is larger than the share.
            0 => shares.bytes.overdraw(client, wide(bytes)),
            _ => shares.bytes.enqueue((client, wide(bytes)), u64::MAX).map_err(busy)?,
        };
        if shares.appends.used_by(client) < wide(APPENDS_ASSURED) {
            *admission = Admission::Admitted;
        }
        let of_appends = match admission {
            Admission::Open => shares.appends.enqueue((client, 1), node.appends_max()).map_err(busy)?,
            Admission::Admitted => shares.appends.overdraw(client, 1),
        };
        Ok(Some(Box::new((of_bytes, of_appends))))
    }
}

/// How far the batches of one request have come.
#[derive(Debug)]
pub(super) struct Progress {
    pub(super) admission: Admission,
    /// When the first of them found no space.
    waits_since: Option<Duration>,
}

impl Progress {
    /// For a request with so many `batches`. A wide one is never refused for their number, because it may fill the share
    /// alone. Two such producers would refuse each other all the time.
    pub(super) const fn new(batches: usize) -> Self {
        let admission = if batches > APPENDS_ASSURED { Admission::Admitted } else { Admission::Open };
        Self { admission, waits_since: None }
    }
}

impl Broker {
    /// Waits until the client has space for the next batch of an admitted request. False if the `deadline` comes first.
    pub(super) async fn wait_for_space(&self, progress: &mut Progress, deadline: Deadline) -> bool {
        let (Ok(node), Admission::Admitted) = (self.attached(), progress.admission) else { return true };
        if self.has_space(node) {
            return true;
        }
        let (shares, effects) = (&self.shared.append_shares, &self.shared.effects);
        let since = *progress.waits_since.get_or_insert_with(|| effects.now());
        let space = async {
            let _turn = shares.waiting.take(&self.limited_client().cloned()).await;
            while !self.has_space(node) {
                if self.limited_client().is_some() && effects.now().saturating_sub(since) >= WAIT_NOTED {
                    shares.appends.note_full(1, node.appends_max());
                }
                effects.sleep(SPACE_INTERVAL).await;
            }
        };
        effects.by(deadline, Box::pin(space)).await.is_some()
    }

    fn has_space(&self, node: &NodeHandle) -> bool {
        let Some(client) = self.limited_client() else { return node.has_space_for_append() };
        let (own, share) = self.shared.append_shares.appends.queued(client, node.appends_max());
        own < share.max(wide(APPENDS_ASSURED))
    }
}
