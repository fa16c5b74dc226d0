//! A principal's share of the appends that wait for their outcome on this node, and of their bytes.
//!
//! The node refuses everyone once its queue is full. A principal is refused earlier, so that the others still find space.
//! The node holds the shares and frees them at the outcome. So a client that does not read its answers keeps none, and
//! one that gives up early frees none.

use std::sync::Arc;

use tidelog_consensus::core::{CoreLimits, ProposeError};
use tidelog_consensus::runtime::{APPENDS_ASSURED, Admission, NodeHandle, Reservation};
use tidelog_wire::ids::GroupId;
use tidelog_wire::lengths::wide;

use crate::Broker;
use crate::health::Monitor;
use crate::shares::Budget;

#[derive(Debug)]
pub(crate) struct AppendShares {
    appends: Arc<Budget>,
    bytes: Arc<Budget>,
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
