//! An operator may stop or replace the next node only after this node is *ready*: its replicas have caught
//! up, and count for the majorities of their raft groups. This module runs that check.
//!
//! 1. The node requests reports about its replicas from the leaders of its groups: one request to each node,
//!    all at the same time.
//! 2. It compares the reports with the catalogue (the cluster's replicated metadata), and with the entries
//!    that are durable and applied on this node ([`replicas_ready`]).
//! 3. If replicas lack only the newest entries, it waits a moment until they have received them.
//!
//! A call never returns a result that is older than the call. Calls that arrive during a check share the next
//! check. So the node runs only one check at a time, regardless of the number of callers.
//!
//! The leaders' reports also say whether a group *needs* a replica, that is, would refuse records without it.
//! A stopping node logs these groups. A broken replica uses the same test before it asks for its replacement.

use std::time::Duration;

use tidelog_engine::seeded;
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::confirmation::Confirmation;
use super::member_state::Readiness;
use super::question::Question;
use crate::placement::{LeaderReport, ReplicaReadiness, UnreadyReason, replicas_ready, reports};
use crate::runtime::handle::NodeHandle;

/// How long the node waits for the answer of another node.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How long replicas may take to receive the newest entries.
const CATCH_UP_MAX: Duration = Duration::from_millis(300);
/// How long a leader waits for a majority to confirm that it leads.
const CONFIRM_MAX: Duration = Duration::from_millis(500);

impl NodeHandle {
    /// Checks with the leaders of this node's groups whether its replicas count. Takes up to 1.3 s
    /// if a leader does not answer.
    pub async fn readiness(&self) -> Readiness {
        let asked = self.clock().now();
        let mut last = self.shared.readiness.lock().await;
        if let Some((begun, found)) = last.as_ref().filter(|(begun, _)| *begun > asked) {
            tracing::trace!(?begun, "another caller has started a newer check");
            return found.clone();
        }

        let begun = self.clock().now();
        let found = self.compare(&self.ask_leaders().await).await;
        *last = Some((begun, found.clone()));
        found
    }

    /// The groups that refuse records while this node is away, according to their leaders.
    pub(in crate::runtime) async fn groups_that_need_it(&self) -> Vec<GroupId> {
        let reports = self.ask_leaders().await;
        reports.into_iter().filter(|report| report.needed).map(|report| report.group).collect()
    }

    /// Whether the group has a majority without this halted replica, according to its leader
    /// ([`lets_replace`]). Only then may the replica give itself up.
    pub(in crate::runtime) async fn may_replace(&self, group: GroupId, replica: ReplicaId) -> bool {
        if seeded!(GiveUpWithoutMajority) || seeded!(ReplaceBeforeAccepted) {
            return true;
        }
        self.leader_without(group, replica).await.is_some()
    }

    /// The leader of the group, if it confirms a majority without this replica.
    pub(super) async fn leader_without(&self, group: GroupId, replica: ReplicaId) -> Option<NodeId> {
        let transport = self.transport()?;
        // A halted replica does not know its leader.
        for (peer, _) in transport.reachable() {
            if self.ask(peer.node, Question::MayReplace((group, replica)), ANSWER_MAX).await == Some(true) {
                return Some(peer.node);
            }
        }
        None
    }

    async fn ask_leaders(&self) -> Vec<LeaderReport> {
        let here = self.identity().node;
        let statuses = self.group_status();
        let mut found = reports(here, &statuses);
        let mut leaders: Vec<NodeId> = statuses.iter().filter_map(|status| status.leader).collect();

        // A halted replica does not know its leader.
        if statuses.iter().any(|status| status.halted.is_some()) {
            leaders.extend(self.connected_peers());
        }

        leaders.sort_unstable();
        leaders.dedup();
        let ask = |leader| {
            let node = self.clone();
            let asked =
                async move { node.ask::<Vec<LeaderReport>>(leader, Question::MyReplicas, ANSWER_MAX).await };
            self.shared.executor.start(asked)
        };

        let asked: Vec<_> = leaders.into_iter().filter(|leader| *leader != here).map(ask).collect();
        for answered in asked {
            found.extend(answered.await.ok().flatten().unwrap_or_default());
        }
        found
    }

    async fn compare(&self, reports: &[LeaderReport]) -> Readiness {
        let mut statuses = self.watch_statuses();
        let compared = || replicas_ready(&self.catalogue(), self.identity(), &self.group_status(), reports);
        let lags = |replicas: &[ReplicaReadiness]| {
            let mut missing = replicas.iter().filter_map(|replica| replica.missing).peekable();
            missing.peek().is_some() && missing.all(|missing| missing == UnreadyReason::Behind)
        };
        let received = async { while lags(&compared()) && statuses.changed().await.is_ok() {} };
        if self.shared.executor.timeout(CATCH_UP_MAX, received).await.is_err() {
            tracing::debug!("replicas on this node are behind their leaders");
        }

        let replicas = compared();
        let registered = self.is_registered(&self.catalogue());
        let statuses = self.group_status();
        let halted = statuses.iter().filter_map(|one| Some((one.group, one.halted.as_ref()?.to_string())));
        let complete = !replicas.is_empty() && replicas.iter().all(|replica| replica.missing.is_none());

        // A client that connects after this answer must not find a node that is cut off.
        let serves = async {
            self.apply_hangs().is_none()
                && !self.keyring().lacks_current_master()
                && (self.confirmation() != Confirmation::Missing
                    || self.confirm_catalogue(CATCH_UP_MAX).await)
        };

        Readiness {
            ready: complete && registered && serves.await && !self.shared.published.is_stopping(),
            registered,
            halted: halted.collect(),
            replicas,
        }
    }
}

/// Whether `node` leads the group, and the group has a majority without the halted replica on `asking`.
pub(in crate::runtime) async fn lets_replace(
    node: &NodeHandle,
    asking: NodeId,
    group: GroupId,
    replica: ReplicaId,
) -> bool {
    let Some(status) = node.status(group).filter(|status| status.serves) else { return false };
    let is_needed = |report: &LeaderReport| report.replica == replica && report.needed;
    // The status may still count replicas that have halted a moment ago. None of them confirms a read.
    !reports(asking, &[status]).iter().any(is_needed) && node.read_index(group, CONFIRM_MAX).await.is_ok()
}

#[cfg(test)]
mod tests {
    use tidelog_wire::fields::Field;
    use tidelog_wire::ids::{RaftIndex, ReplicaId};

    use super::*;
    use crate::test_messages::encode_all;

    fn samples() -> Vec<LeaderReport> {
        let report = |group, voter, settled| LeaderReport {
            group: GroupId(group),
            replica: ReplicaId(7),
            voter,
            settled,
            needed: !voter,
            committed: RaftIndex(1 << 40),
        };

        vec![report(0, true, true), report(1, false, true), report(9, true, false)]
    }

    #[test]
    fn version_2_bytes_of_leader_reports_never_change() {
        let bytes = encode_all(&[samples()]);
        assert_eq!(bytes, include_bytes!("../../../testdata/format-2/peer-leader-reports.bin"));
    }

    #[test]
    fn answers_survive_encoding_and_invalid_ones_are_refused() {
        let all = samples();
        let decode = |bytes: &[u8]| Vec::<LeaderReport>::from_bytes(bytes).ok();
        let bytes = all.to_bytes();
        assert_eq!(decode(&bytes), Some(all));
        assert_eq!(decode(&[0; 4]), Some(Vec::new()));
        assert_eq!(decode(&bytes[1..]), None);

        let mut flags = bytes.to_vec();
        flags[28] = 8;
        assert_eq!(decode(&flags), None, "neither true nor false");
    }
}
