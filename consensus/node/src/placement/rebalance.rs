//! An operator wants to see which moves are coming, and how many bytes they copy. This dry run of the
//! placement lists them.
//!
//! The dry run applies the plans to a copy of the catalogue (the cluster's replicated metadata), and assumes
//! that every raft group gets the planned members at once. The actual moves may differ a little, because
//! groups finish in another order and loads change.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use tidelog_engine::replica::EntryId;
use tidelog_state::cluster::{GroupPlacement, WantedRole};
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_state::splits::Split;
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId};

use super::balance::balance;
use super::leaders::preferred_leaders;
use super::loads::{GroupLoad, Loads};
use super::plan::{plan, plan_by_load, waits_for_node};
use super::redundancy::{misplaced_logs, redundancy};

/// Maximum number of simulated rounds.
const ROUNDS_MAX: usize = 1024;

/// One coming change of the placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The group that changes. It may not exist yet.
    pub group: GroupId,
    /// The change.
    pub kind: MoveKind,
    /// The bytes that it copies in all. `None` if they are unknown.
    pub bytes: Option<u64>,
    /// Whether it has begun, and does not wait for another node.
    pub under_way: bool,
    /// Whether it only improves the balance. A pause holds it back, unless it has begun.
    pub for_balance: bool,
}

/// What a [`Move`] changes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comments of the variants explain the fields")]
pub enum MoveKind {
    /// A new replica, which may replace that of another node.
    Copy { to: NodeId, from: Option<NodeId> },
    /// A learner becomes a voter.
    Promote { node: NodeId },
    /// A voter becomes a learner.
    Demote { node: NodeId },
    /// A replica leaves.
    Remove { node: NodeId },
    /// So many logs go to a new group on the same nodes.
    Split { logs: usize },
    /// A new, empty group.
    Create { nodes: Vec<NodeId> },
    /// The group, or a part of it, gets this number of replicas.
    Replicate { copies: u32 },
    /// Another node becomes the preferred leader.
    Lead { to: NodeId },
    /// An empty node leaves the cluster.
    Forget { node: NodeId },
}

impl fmt::Display for Move {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let group = if self.group == GroupId::META {
            "the meta group".to_owned()
        } else {
            format!("raft group {}", self.group)
        };
        match &self.kind {
            MoveKind::Copy { to, from: None } => write!(out, "{group}: add a replica on node {to}"),
            MoveKind::Copy { to, from: Some(from) } => {
                write!(out, "{group}: move a replica from node {from} to node {to}")
            }
            MoveKind::Promote { node } => write!(out, "{group}: promote the learner on node {node} to voter"),
            MoveKind::Demote { node } => write!(out, "{group}: demote the voter on node {node} to learner"),
            MoveKind::Remove { node } => write!(out, "{group}: remove the replica on node {node}"),
            MoveKind::Split { logs } => {
                write!(out, "{group}: give {logs} of its partitions to a new raft group")
            }
            MoveKind::Create { nodes } => {
                let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
                write!(out, "{group}: create it for new channels, on nodes {}", nodes.join(", "))
            }
            MoveKind::Replicate { copies } => {
                write!(out, "{group}: change the number of replicas to {copies}")
            }
            MoveKind::Lead { to } => write!(out, "{group}: prefer node {to} as its leader"),
            MoveKind::Forget { node } => write!(out, "remove the empty node {node} from the cluster"),
        }
    }
}

/// The moves that are under way, and those that follow if nodes and loads stay as they are. It ignores a pause. It may compute
/// for seconds.
pub(crate) fn coming_moves(catalogue: &Catalogue, alive: &BTreeSet<NodeId>, loads: &Loads) -> Vec<Move> {
    let mut loads = loads.clone();
    loads.nodes_change = false;
    loads.leaders.clear();

    let mut run = DryRun { ahead: catalogue.clone(), sizes: loads.of_groups(catalogue), moves: Vec::new() };
    for (group, placement) in catalogue.groups().filter(|(group, _)| !catalogue.is_group_lost(*group)) {
        run.add_running(group, placement, alive);
    }

    let mut led = BTreeSet::new();
    for _ in 0..ROUNDS_MAX {
        if carry_out(&mut run.ahead, catalogue.next_group()) {
            run.sizes = loads.of_groups(&run.ahead);
        }

        let mut commands = plan_by_load(&run.ahead, alive, &loads);
        if commands.is_empty() {
            commands = redundancy(&run.ahead, alive, &loads);
        }

        let for_balance = commands.is_empty();
        if for_balance {
            commands = balance(&run.ahead, alive, &loads);
        }
        if commands.is_empty() {
            break;
        }

        for command in commands {
            if let MetaCommand::PreferLeaders(leaders) = &command {
                led.extend(leaders.keys().copied());
            }
            if let Some((group, kind)) = describe(&run.ahead, &command) {
                run.add(group, kind, for_balance);
            }
            run.ahead.apply(command);
        }
    }

    let before = preferred_leaders(catalogue);
    for (group, to) in preferred_leaders(&run.ahead) {
        if led.contains(&group) && before.get(&group) != Some(&to) {
            run.add(group, MoveKind::Lead { to }, true);
        }
    }

    // These wait for space, a node or a repair. They are not done.
    for command in plan(&run.ahead, alive) {
        if let Some((group, kind)) = describe(&run.ahead, &command) {
            run.add(group, kind, false);
        }
    }

    for (group, copies) in misplaced_logs(&run.ahead).into_keys() {
        run.add(group, MoveKind::Replicate { copies }, false);
    }
    run.moves
}

struct DryRun {
    ahead: Catalogue,
    sizes: BTreeMap<GroupId, GroupLoad>,
    moves: Vec<Move>,
}

impl DryRun {
    fn add(&mut self, group: GroupId, kind: MoveKind, for_balance: bool) {
        let copied = self.sizes.get(&group).filter(|_| matches!(kind, MoveKind::Copy { .. }));
        let bytes = copied.map_or(Some(0), |load| load.bytes);
        self.moves.push(Move { group, kind, bytes, under_way: false, for_balance });
    }

    /// Adds the differences between the intended and the actual members of a group.
    fn add_running(&mut self, group: GroupId, placement: &GroupPlacement, alive: &BTreeSet<NodeId>) {
        let Some(reported) = &placement.reported else { return };
        let catalogue = &self.ahead;
        let mut kinds = Vec::new();
        if let Some(plan) = catalogue.planned_split(group) {
            kinds
                .push((MoveKind::Split { logs: plan.logs.len() }, plan.replication == placement.replication));
        }

        let moving = catalogue.moving_replica(group);
        let leaving = placement
            .replicas
            .iter()
            .filter(|(id, one)| one.want == WantedRole::Gone || Some(**id) == moving);
        let mut leaving = leaving.map(|(_, replica)| replica.node);
        let stays = |node: NodeId| {
            alive.contains(&node) && catalogue.member(node).is_some_and(|known| known.takes_part())
        };

        for (id, replica) in placement.wanted() {
            let node = replica.node;
            let votes = reported.voters.contains(&id);
            if !reported.names(id) || replica.want == WantedRole::Voter && !votes {
                let from = leaving.next().filter(|from| *from != node);
                kinds.push((MoveKind::Copy { to: node, from }, from.is_some_and(stays)));
            } else if replica.want == WantedRole::Learner && votes {
                kinds.push((MoveKind::Demote { node }, false));
            }
        }

        kinds.extend(leaving.map(|node| (MoveKind::Remove { node }, false)));
        let first = self.moves.len();
        let advances = !waits_for_node(catalogue, group, alive);
        kinds.into_iter().for_each(|(kind, for_balance)| self.add(group, kind, for_balance));
        self.moves.iter_mut().skip(first).for_each(|running| running.under_way = advances);
    }
}

/// Reports all planned splits, and the intended members as actual ones. That skips each group before `made` that has never
/// reported. Returns whether there was a split.
pub(super) fn carry_out(catalogue: &mut Catalogue, made: GroupId) -> bool {
    let split = |(group, placement): (GroupId, &GroupPlacement)| {
        let plan = catalogue.planned_split(group)?.clone();
        let voters = placement
            .wanted()
            .filter(|(_, one)| one.want == WantedRole::Voter)
            .map(|(id, one)| (id, one.node))
            .collect();
        Some(MetaCommand::ReportSplit { group, split: Split { plan, entry: EntryId::default(), voters } })
    };

    let splits: Vec<MetaCommand> = catalogue.groups().filter_map(split).collect();
    let has_split = !splits.is_empty();
    for report in splits {
        catalogue.apply(report);
    }

    let members = |(group, placement): (GroupId, &GroupPlacement)| {
        let reported = placement.reported.as_ref().map(|reported| reported.index);
        let reported = reported.or_else(|| (group >= made).then_some(RaftIndex::ZERO))?;
        let of_kind = |kind: WantedRole| -> Vec<ReplicaId> {
            placement.wanted().filter(|(_, replica)| replica.want == kind).map(|(id, _)| id).collect()
        };
        let index = RaftIndex(reported.get().saturating_add(1));
        let voters = of_kind(WantedRole::Voter);
        let learners = of_kind(WantedRole::Learner);
        Some(MetaCommand::ReportMembers { group, index, voters, outgoing: Vec::new(), learners })
    };

    let changing =
        catalogue.groups().filter(|(group, one)| !one.is_settled() || catalogue.awaits_first_leader(*group));
    let reports: Vec<MetaCommand> = changing.filter_map(members).collect();
    for report in reports {
        catalogue.apply(report);
    }
    has_split
}

#[expect(clippy::wildcard_enum_match_arm, reason = "a plan has no other commands that move something")]
fn describe(catalogue: &Catalogue, command: &MetaCommand) -> Option<(GroupId, MoveKind)> {
    let node_of =
        |group: GroupId, replica: ReplicaId| Some(catalogue.group(group)?.replicas.get(&replica)?.node);
    Some(match *command {
        MetaCommand::PlaceReplica { group, node, want } => match (catalogue.group(group)?.on(node), want) {
            (None, _) => (group, MoveKind::Copy { to: node, from: None }),
            (Some(_), WantedRole::Voter) => (group, MoveKind::Promote { node }),
            (Some(_), WantedRole::Learner | WantedRole::Gone) => (group, MoveKind::Demote { node }),
        },
        MetaCommand::MoveReplica { group, replica, to } => {
            (group, MoveKind::Copy { to, from: node_of(group, replica) })
        }
        MetaCommand::RetireReplica { group, replica } if catalogue.moving_replica(group) != Some(replica) => {
            (group, MoveKind::Remove { node: node_of(group, replica)? })
        }
        MetaCommand::PlanSplit { group, ref plan } => (group, MoveKind::Split { logs: plan.logs.len() }),
        MetaCommand::SetReplication { group, copies, .. } => (group, MoveKind::Replicate { copies }),
        MetaCommand::CreateGroup { group, ref nodes, .. } => {
            (group, MoveKind::Create { nodes: nodes.clone() })
        }
        MetaCommand::ForgetNode { node } => (GroupId::META, MoveKind::Forget { node }),
        _ => return None,
    })
}
