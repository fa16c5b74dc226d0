//! Whether this node is ready: its replicas count, so another node may be stopped or replaced.
//!
//! 1. The node requests reports about its replicas from the leaders of its groups: one request to
//!    each node, all at the same time.
//! 2. It compares the reports with the catalogue, and with the entries that are durable and applied
//!    on this node ([`replicas_ready`]).
//! 3. If replicas lack only the newest entries, it waits a moment until they have received them.
//!
//! A call never returns a result that is older than the call. Calls that arrive during a check
//! share the next one. So the node runs only one check at a time, regardless of the number of
//! callers.
//!
//! The answer of a leader is a list without a header. Each element is little-endian:
//!
//! | at | size | field       | meaning                                                             |
//! |---:|-----:|-------------|---------------------------------------------------------------------|
//! |  0 |    8 | `group`     | a group that the answering node leads                               |
//! |  8 |    8 | `replica`   | a member of the group on the requesting node                        |
//! | 16 |    8 | `committed` | the leader's commit index                                           |
//! | 24 |    1 | `flags`     | sum of 1: is a voter, 2: members are settled, 4: the group needs it |
//!
//! A group needs a replica if it would refuse records without it.

use std::time::Duration;

use bytes::Bytes;
use tidelog_wire::fields::{FieldReader, FieldWriter};
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::confirmation::Confirmation;
use super::member_state::Readiness;
use super::question::Question;
#[cfg(feature = "defects")]
use crate::defects::{Defect, plays};
use crate::placement::{LeaderReport, Missing, ReplicaReadiness, replicas_ready, reports};
use crate::runtime::handle::NodeHandle;

/// How long the node waits for the answer of another node.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How long replicas may take to receive the newest entries.
const CATCH_UP_MAX: Duration = Duration::from_millis(300);
/// How long a leader waits for a majority to confirm that it leads.
const CONFIRM_MAX: Duration = Duration::from_millis(500);
const VOTER: u8 = 1;
const SETTLED: u8 = 2;
const NEEDED: u8 = 4;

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
        #[cfg(feature = "defects")]
        if plays(Defect::GiveUpWithoutMajority) || plays(Defect::ReplaceBeforeAccepted) {
            return true;
        }
        let Some(transport) = self.transport() else { return false };
        // A halted replica does not know its leader.
        for (peer, _) in transport.reachable() {
            let answer = transport.ask(peer.node, Question::MayReplace(group, replica).encode());
            let answer = self.shared.executor.timeout(ANSWER_MAX, answer).await;
            if answer.is_ok_and(|answer| answer.is_ok_and(|bytes| *bytes == [1])) {
                return true;
            }
        }
        false
    }

    async fn ask_leaders(&self) -> Vec<LeaderReport> {
        let (here, statuses) = (self.identity().node, self.group_status());
        let mut found = reports(here, &statuses);
        let mut leaders: Vec<NodeId> = statuses.iter().filter_map(|status| status.leader).collect();
        // A halted replica does not know its leader.
        if statuses.iter().any(|status| status.halted.is_some()) {
            let connected = self.transport().into_iter().flat_map(|transport| transport.connected());
            leaders.extend(connected.map(|hello| hello.node));
        }
        leaders.sort_unstable();
        leaders.dedup();
        let ask = |leader| {
            let node = self.clone();
            self.shared.executor.start(async move {
                let answer = node.transport()?.ask(leader, Question::MyReplicas.encode());
                decode(&node.shared.executor.timeout(ANSWER_MAX, answer).await.ok()?.ok()?)
            })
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
            missing.peek().is_some() && missing.all(|missing| missing == Missing::Behind)
        };
        let received = async { while lags(&compared()) && statuses.changed().await.is_ok() {} };
        if self.shared.executor.timeout(CATCH_UP_MAX, received).await.is_err() {
            tracing::debug!("replicas on this node are behind their leaders");
        }
        let (replicas, registered) = (compared(), self.is_registered(&self.catalogue()));
        let halted = |(group, why): (GroupId, Option<String>)| Some((group, why?));
        let statuses = self.group_status();
        let stopped =
            statuses.iter().map(|status| (status.group, status.halted.as_ref().map(ToString::to_string)));
        let complete = !replicas.is_empty() && replicas.iter().all(|replica| replica.missing.is_none());
        // A client that connects after this answer must not find a node that is cut off.
        let serves = async {
            self.confirmation() != Confirmation::Missing || self.confirm_catalogue(CATCH_UP_MAX).await
        };
        Readiness {
            ready: complete && registered && serves.await && !self.shared.board.is_stopping(),
            registered,
            halted: stopped.filter_map(halted).collect(),
            replicas,
        }
    }
}

/// Whether `node` leads the group, and the group has a majority without the halted replica on `asking`.
pub(in crate::runtime) async fn lets_replace(
    node: &NodeHandle,
    asking: NodeId,
    (group, replica): (GroupId, ReplicaId),
) -> bool {
    let Some(status) = node.status(group).filter(|status| status.serves) else { return false };
    let is_needed = |report: &LeaderReport| report.replica == replica && report.needed;
    // The status may still count replicas that have halted a moment ago. None of them confirms a read.
    !reports(asking, &[status]).iter().any(is_needed) && node.read_index(group, CONFIRM_MAX).await.is_ok()
}

/// Encodes the reports about the replicas on `asking`, for the groups that `node` leads.
pub(in crate::runtime) fn answer(node: &NodeHandle, asking: NodeId) -> Bytes {
    encode(&reports(asking, &node.group_status()))
}

fn encode(reports: &[LeaderReport]) -> Bytes {
    let mut out = FieldWriter::new();
    for LeaderReport { group, replica, voter, settled, needed, committed } in reports {
        let flags = [(*voter, VOTER), (*settled, SETTLED), (*needed, NEEDED)];
        let flags: u8 = flags.into_iter().filter(|(set, _)| *set).map(|(_, flag)| flag).sum();
        out.put(group).put(replica).put(committed).put(&flags);
    }
    out.into_bytes().into()
}

/// `None` if any part of the answer is invalid.
fn decode(bytes: &[u8]) -> Option<Vec<LeaderReport>> {
    let mut from = FieldReader::new(bytes);
    let mut reports = Vec::new();
    while !from.left().is_empty() {
        let ((group, replica), (committed, flags)): (_, (_, u8)) = from.get("report").ok()?;
        if flags > VOTER | SETTLED | NEEDED {
            return None;
        }
        let [voter, settled, needed] = [VOTER, SETTLED, NEEDED].map(|flag| flags & flag != 0);
        reports.push(LeaderReport { group, replica, voter, settled, needed, committed });
    }
    Some(reports)
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{RaftIndex, ReplicaId};

    use super::*;

    #[test]
    fn answers_survive_encoding_and_invalid_ones_are_refused() {
        let report = |group, voter, settled| LeaderReport {
            group: GroupId(group),
            replica: ReplicaId(7),
            voter,
            settled,
            needed: !voter,
            committed: RaftIndex(1 << 40),
        };
        let all = vec![report(0, true, true), report(1, false, true), report(9, true, false)];
        let bytes = encode(&all);
        assert_eq!(decode(&bytes), Some(all));
        assert_eq!(decode(&[]), Some(Vec::new()));
        assert_eq!(decode(&bytes[1..]), None);
        let mut flags = bytes.to_vec();
        flags[24] = 8;
        assert_eq!(decode(&flags), None, "unknown flag");
    }
}
