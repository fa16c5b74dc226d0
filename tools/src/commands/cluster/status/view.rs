//! The result of `tidelog cluster status`, as JSON and as text.

use serde::Serialize;
use tidelog_messages::protocol::{GroupInfo, NodeState, ReplicaRole};
use tidelog_wire::ids::{ClusterId, GroupId, NodeId, RaftIndex, ReplicaId, Term};

use crate::commands::health::Verdict;
use crate::commands::status::view::{GROUP_LEGEND, group_name, silent_nodes};
use crate::output::{Answer, json_name, or_dash, row, table};

#[derive(Debug, Serialize)]
pub(super) struct Status {
    pub(super) health: Verdict,
    #[serde(flatten)]
    pub(super) view: View,
}

impl Answer for Status {
    fn text(&self) -> String {
        format!("{}\n\n{}", self.health.summary(), self.view.text())
    }
}

#[derive(Debug, Serialize)]
pub(super) struct View {
    /// `null` if no node returned the catalogue.
    pub(super) cluster_id: Option<ClusterId>,
    pub(super) nodes: Vec<NodeView>,
    pub(super) groups: Vec<GroupView>,
    /// Groups that accept no records, because no node that answers leads them.
    pub(super) without_leader: Vec<GroupId>,
    /// Changes that are not complete and nodes that are not ready. If it is empty, the next step of
    /// an operator's procedure is safe.
    pub(super) in_progress: Vec<String>,
}

/// A node. Fields of the catalogue are `null` without one, and reported fields if the node does not
/// answer.
#[derive(Debug, Serialize)]
pub(super) struct NodeView {
    pub(super) id: NodeId,
    /// `draining` is a removal.
    pub(super) state: Option<NodeState>,
    /// Whether an operator keeps leaders off it; `null` without a verdict.
    pub(super) drained: Option<bool>,
    pub(super) ready: bool,
    pub(super) version: Option<String>,
    /// The newest apply version that its release supports.
    pub(super) apply_version: Option<u16>,
    /// Number of groups that it leads.
    pub(super) leads: Option<usize>,
    /// Number of replicas that it should have.
    pub(super) replicas: Option<usize>,
    /// A time, or `never`.
    pub(super) certificate_expires: Option<String>,
    pub(super) native: Option<String>,
    pub(super) peer: Option<String>,
    /// Why it did not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct GroupView {
    pub(super) id: GroupId,
    pub(super) leader: Option<NodeId>,
    pub(super) members: Vec<MemberView>,
    /// Whether it has its intended members; `null` without a catalogue.
    pub(super) settled: Option<bool>,
}

/// A replica of a group.
#[derive(Debug, Serialize)]
pub(super) struct MemberView {
    pub(super) node: NodeId,
    pub(super) replica: ReplicaId,
    /// Its current role among the members: `voter`, `learner` or `none`; `null` without a
    /// catalogue.
    pub(super) is: Option<&'static str>,
    /// Its intended role.
    pub(super) want: Option<&'static str>,
    /// Missing if its node does not answer.
    #[serde(flatten)]
    pub(super) reported: Option<ReplicaReport>,
}

/// What a node reports about its replica.
#[derive(Debug, Serialize)]
pub(super) struct ReplicaReport {
    role: ReplicaRole,
    term: Term,
    /// The last entry on its disk.
    last: RaftIndex,
    last_term: Term,
    committed: RaftIndex,
}

impl ReplicaReport {
    pub(super) fn of(group: &GroupInfo) -> Self {
        Self {
            role: group.role,
            term: group.term,
            last: group.last,
            last_term: group.last_term,
            committed: group.committed,
        }
    }
}

/// The columns of [`NodeView::row`].
const NODE_HEAD: [&str; 9] =
    ["node", "state", "ready", "version", "apply", "leads", "replicas", "certificate expires", "native"];

impl Answer for View {
    fn text(&self) -> String {
        let cluster = self.cluster_id.map(|cluster| format!("cluster {cluster}\n")).unwrap_or_default();
        let nodes = table(&NODE_HEAD, self.nodes.iter().map(NodeView::row));
        // Without a leader of the meta group an operator needs the log of each replica.
        let groups = if self.without_leader.contains(&GroupId::META) {
            let rows = self.groups.iter().flat_map(GroupView::replica_rows);
            table(&["group", "leader", "node", "role", "term", "last entry", "committed"], rows)
        } else {
            let head = ["group", "leader", "members (node: role)", "as intended"];
            table(&head, self.groups.iter().map(GroupView::row))
        };

        let silent = silent_nodes(self.nodes.iter().map(|node| (node.id, &node.error)));
        let in_progress = match self.in_progress.is_empty() {
            true => "no change is in progress".to_owned(),
            false => format!("in progress:\n  {}", self.in_progress.join("\n  ")),
        };
        format!("{cluster}{nodes}{silent}\n\n{groups}\n{GROUP_LEGEND}\n\n{in_progress}")
    }
}

impl NodeView {
    fn row(&self) -> Vec<String> {
        let ready = match (&self.error, self.ready) {
            (Some(_), _) => "no answer",
            (None, true) => "yes",
            (None, false) => "no",
        };
        let state = match (self.state, self.drained) {
            (Some(NodeState::Draining), _) => "leaving".to_owned(),
            (Some(NodeState::Active), Some(true)) => "drained".to_owned(),
            (state, _) => or_dash(state.map(json_name)),
        };
        let apply = or_dash(self.apply_version);
        let replicas = or_dash(self.replicas);
        let [version, expires, native] =
            [&self.version, &self.certificate_expires, &self.native].map(|text| or_dash(text.as_ref()));
        row(&[&self.id, &state, &ready, &version, &apply, &or_dash(self.leads), &replicas, &expires, &native])
    }
}

impl GroupView {
    fn row(&self) -> Vec<String> {
        let members = self.members.iter().map(|member| format!("{}: {}", member.node, or_dash(member.is)));
        let settled = self.settled.map(|settled| if settled { "yes" } else { "no" });
        let members = members.collect::<Vec<_>>().join("; ");
        vec![group_name(self.id), or_dash(self.leader), members, or_dash(settled)]
    }

    fn replica_rows(&self) -> impl Iterator<Item = Vec<String>> {
        self.members.iter().map(move |member| {
            let reported = member.reported.as_ref();
            let last = reported.map(|report| format!("{} (term {})", report.last, report.last_term));
            vec![
                group_name(self.id),
                or_dash(self.leader),
                member.node.to_string(),
                or_dash(reported.map(|report| json_name(report.role))),
                or_dash(reported.map(|report| report.term)),
                or_dash(last),
                or_dash(reported.map(|report| report.committed)),
            ]
        })
    }
}
