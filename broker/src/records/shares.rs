//! A principal's share of the appends that wait for their outcome on this node, and of their bytes.
//!
//! The node refuses everyone once its queue is full. A principal is refused earlier, so that the others still find space.
//! The node holds the shares and frees them at the outcome. So a client that does not read its answers keeps none, and
//! one that gives up early frees none.
//!
//! A wide request may have more batches than the share. Their number refuses none of them: each waits for
//! space. So a request is never too wide, and the queue stays short for other principals.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tidelog_consensus::apply::OWNED_PRODUCERS_MAX;
use tidelog_consensus::core::{CoreLimits, ProposeError};
use tidelog_consensus::runtime::{APPENDS_ASSURED, Admission, NodeHandle, Reservation};
use tidelog_wire::access::Principal;
use tidelog_wire::ids::GroupId;
use tidelog_wire::lengths::wide;

use crate::Broker;
use crate::effects::Deadline;
use crate::health::Monitor;
use crate::shares::{Budget, Turns};

/// How often a waiting request looks for space. The share also grows without any outcome, with the speed of the node.
const SPACE_INTERVAL: Duration = Duration::from_millis(1);
/// So many of these intervals count like one refusal for the health verdict. A short wait on an idle node is normal.
const INTERVALS_NOTED: u32 = 250;

#[derive(Debug)]
pub(crate) struct AppendShares {
    appends: Arc<Budget>,
    bytes: Arc<Budget>,
    /// Only for the verdict. Each log checks this share itself.
    pub(super) producers: Arc<Budget>,
    /// One request of each principal looks for space. Its others wait in line.
    line: Turns,
    /// The intervals for which each principal has waited since that was last noted.
    waited: Mutex<BTreeMap<Principal, u32>>,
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
            producers: health.budget(
                "active producers in one partition",
                wide(OWNED_PRODUCERS_MAX),
                "Find the application of this principal that creates ever new producers, and let it keep them.",
            ),
            line: Turns::with_share(tokio::sync::Semaphore::MAX_PERMITS, 1),
            waited: Mutex::default(),
        }
    }

    /// Counts an interval in which `client` waits for a queue with `space`.
    fn count_wait(&self, client: &Principal, space: u64) {
        let mut waited = self.waited.lock().unwrap_or_else(PoisonError::into_inner);
        match waited.remove(client).unwrap_or(0) + 1 {
            INTERVALS_NOTED => {
                let (own, share) = self.appends.queued(client, space);
                self.appends.note_full(share.saturating_sub(own) + 1, space);
            }
            intervals => drop(waited.insert(client.clone(), intervals)),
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
    pace: Pace,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pace {
    /// They are few, and are admitted or refused at once.
    Together,
    /// Each waits for space.
    Waiting,
    /// One has waited in vain. None of the rest is proposed.
    Late,
}

impl Progress {
    /// For a request with so many `batches`. If its client `cannot_retry`, even a narrow one waits.
    pub(super) const fn new(batches: usize, cannot_retry: bool) -> Self {
        match batches > APPENDS_ASSURED || cannot_retry {
            true => Self { admission: Admission::Admitted, pace: Pace::Waiting },
            false => Self { admission: Admission::Open, pace: Pace::Together },
        }
    }
}

impl Broker {
    /// Waits until the client may propose the next batch of its request. False if the `deadline` comes first.
    pub(super) async fn wait_for_space(&self, progress: &mut Progress, deadline: Deadline) -> bool {
        if let (Ok(node), Pace::Waiting) = (self.attached(), progress.pace)
            && !self.has_space(node)
            && self.shared.effects.by(deadline, Box::pin(self.space(node))).await.is_none()
        {
            progress.pace = Pace::Late;
        }
        progress.pace != Pace::Late
    }

    async fn space(&self, node: &NodeHandle) {
        let (shares, effects) = (&self.shared.append_shares, &self.shared.effects);
        let _turn = shares.line.take(&self.limited_client().cloned()).await;
        while !self.has_space(node) {
            if let Some(client) = self.limited_client() {
                shares.count_wait(client, node.appends_max());
            }
            effects.sleep(SPACE_INTERVAL).await;
        }
    }

    /// Wide requests leave a quarter of the share to the narrow ones of their principal, which do not wait.
    fn has_space(&self, node: &NodeHandle) -> bool {
        let (appends, space) = (&self.shared.append_shares.appends, node.appends_max());
        let (own, share) = self.limited_client().map_or_else(
            || {
                let of_users = appends.used();
                (wide(node.waiting()).saturating_sub(of_users), space.saturating_sub(of_users))
            },
            |client| appends.queued(client, space),
        );
        own < (share - share / 4).max(wide(APPENDS_ASSURED))
    }
}
