//! Asks the other nodes for their time, so that this node knows the time of the cluster.
//!
//! Not here: whose clock counts (`super::cluster_time`).

use std::time::Duration;

use tidelog_wire::ids::{NodeId, TimestampMs};

use super::question::Question;
use crate::runtime::handle::NodeHandle;

/// How long the node waits for the time of another one.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Time between two questions, until half of the nodes have answered.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

impl NodeHandle {
    /// Updates the time of the cluster after each `pause`, for ever.
    pub(in crate::runtime) async fn sync_time(self, pause: Duration) {
        loop {
            self.ask_time().await;
            // Until it is known, the node appends records with the time of its own clock.
            let is_known = self.cluster_time().is_some();
            self.executor().sleep(if is_known { pause } else { FIRST_PAUSE }).await;
        }
    }

    /// Asks the other nodes for their time.
    async fn ask_time(&self) {
        let here = self.identity().node;
        let catalogue = self.catalogue();
        let members = catalogue.members().filter(|(_, member)| member.takes_part());
        let members: Vec<NodeId> = members.map(|(id, _)| id).collect();
        // A new node does not know the others yet.
        if !members.contains(&here) {
            return;
        }
        let question = |other: NodeId| {
            let node = self.clone();
            self.shared.executor.start(async move {
                let told = node.ask::<TimestampMs>(other, Question::Time, ANSWER_MAX).await;
                told.map(|time| node.shared.time.reading(time))
            })
        };
        let asked: Vec<_> = members.iter().filter(|id| **id != here).map(|id| question(*id)).collect();
        let mut readings = vec![self.shared.time.reading(self.clock().wall())];
        for answer in asked {
            readings.extend(answer.await.ok().flatten());
        }
        self.shared.time.update(readings, members.len());
    }
}
