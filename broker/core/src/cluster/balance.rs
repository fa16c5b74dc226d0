//! Operators want to know whether the load is spread evenly, and which moves are planned. This module
//! describes the plan, and changes the settings of the balancer.
//!
//! The leader of the meta group answers, because it makes the plan and only it knows the loads.
//!
//! An empty plan does not prove a balance: the loads may be unknown, or no move may be possible. So [`state`]
//! says "balanced" only after it has ruled out both cases.
//!
//! Not here: which moves are made (`tidelog_node::placement`), and finding stuck moves, which needs observation
//! over time (`monitoring`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_consensus::core::ProposeError;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::EventKind;
use tidelog_messages::protocol::{
    Answer, BalancePlan, BalanceSettings, BalanceState, FindingKind, Health, NodeLoad, PlannedMove,
};
use tidelog_node::placement::{self, Move, MoveKind};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::cluster::{BalanceChange, NodeState};
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, NodeId};
use tidelog_wire::lengths::wide;

use super::ClusterAdmin;
use crate::error::{BrokerError, invalid_request};

/// The rate of copies for an estimate, if they have no limit. A link of 1 Gbit/s carries about that.
const ASSUMED_BYTES_PER_SECOND: u64 = 100 << 20;
/// Most moves in a plan, so that it fits into an answer. The sums cover all.
const MOVES_MAX: usize = 10_000;

impl<'a> ClusterAdmin<'a> {
    /// Lists the steps of repairs and removals, and the changes of leaders, as text. The command line waits
    /// until these lists are empty, so they leave out the moves of replicas that a paused balancer would hold
    /// back. Unless `dry_run`, this node also hands over the raft groups that it should not lead. Other leaders
    /// hand over without a request. Returns [`Answer::Balance`].
    ///
    /// # Errors
    /// [`BrokerError`] of the first hand-over that failed. The ones before it are done.
    pub async fn rebalance(self, dry_run: bool) -> Result<Answer, BrokerError> {
        let handle = self.meta_leader(if dry_run { Operation::Describe } else { Operation::Alter })?;
        let coming = handle.coming_moves().await.ok_or(ProposeError::Stopping)?;
        let replicas =
            coming.iter().filter(|step| !step.for_balance).take(MOVES_MAX).map(Move::to_string).collect();
        let (steps, _) = hand_overs(handle);
        let mut leaders = Vec::new();

        for step in steps {
            if !dry_run && handle.leader(step.group) == Some(self.context.node()) {
                handle.transfer(step.group, step.to, self.context.limits().request).await?;
                self.context.record_move(EventKind::Leader, format!("rebalanced: {}", step.text)).await;
            }
            leaders.push(step.text);
        }
        Ok(Answer::Balance { replicas, leaders })
    }

    /// The plan. `health` gives the progress of copies, and the findings that block moves.
    pub(crate) async fn balance_plan(self, health: &Health) -> Result<BalancePlan, BrokerError> {
        let handle = self.meta_leader(Operation::Describe)?;
        // Read the loads first. Loads that arrive during the dry run must not make its plan look measured.
        let catalogue = handle.catalogue();
        let loads = handle.loads();
        let nodes = node_loads(handle);
        let is_measured = loads.covers(&catalogue)
            && !loads.awaits_rates()
            && nodes.iter().all(|node| node.stored_bytes.is_some())
            && catalogue.groups_in_use().into_iter().all(|group| loads.leader(group).is_some());
        let coming = handle.coming_moves().await.ok_or(ProposeError::Stopping)?;
        let set = catalogue.balance();
        let mut reasons = failures(&catalogue, &handle.connected(), health);
        let (mut moves, held_back) = hand_overs(handle);

        // With a failure, a preferred leader that lags may never take over.
        moves.retain(|step| {
            reasons.is_empty()
                || health
                    .group(step.group)
                    .zip(step.to)
                    .is_some_and(|(group, to)| group.in_sync.contains(&to))
        });
        moves.extend(coming.iter().map(planned));
        moves.iter_mut().for_each(|step| step.bytes_done = bytes_done(step, health).unwrap_or(0));

        let has_duties = coming.iter().any(|step| !step.for_balance);
        // Duties are repairs and removals. Moves for the balance come after them, so a planned move for the
        // balance does not prove that the duties can proceed.
        if !coming.iter().any(|step| step.under_way || (step.for_balance && !has_duties)) {
            reasons.extend(self.obstacles().await?);
        }

        self.context.check_leads(handle, GroupId::META)?;
        let facts = BalanceFacts {
            is_stuck: health.findings.iter().any(|finding| finding.kind == FindingKind::MoveStuck),
            is_moving: moves.iter().any(|step| step.under_way) || (has_duties && reasons.is_empty()),
            is_hindered: !reasons.is_empty(),
            // The dry run assumes that the duties end. If they are hindered, the later moves may never begin.
            has_moves: !has_duties && coming.iter().any(|step| step.for_balance),
            is_paused: set.paused,
            is_measured,
        };

        // The leader with the better links is the right one for now. So these reasons do not change the state.
        reasons.extend(held_back);

        let leaders = nodes.iter().filter(|node| node.partitions_led > 0).count();
        let left = estimate(&moves, leaders, set.copy_bytes_per_second, |group| loads.leader(group))
            .filter(|_| is_measured || !coming.is_empty());
        moves.truncate(MOVES_MAX);
        Ok(BalancePlan {
            state: state(facts),
            reasons,
            settings: BalanceSettings {
                paused: set.paused,
                copy_bytes_per_second: set.copy_bytes_per_second,
                rebuild_after_ms: set.rebuild_after_ms,
            },
            moves,
            bytes_left: left.map(|(all, _)| all),
            seconds_left: left.map(|(_, seconds)| seconds),
            assumed_bytes_per_second: set.copy_bytes_per_second.unwrap_or(ASSUMED_BYTES_PER_SECOND),
            nodes,
        })
    }

    /// What prevents further moves, one line each.
    pub(crate) async fn obstacles(self) -> Result<Vec<String>, BrokerError> {
        let handle = self.meta_leader(Operation::Describe)?;
        let catalogue = handle.catalogue();
        let alive = handle.connected();
        let loads = handle.loads();
        let found = self
            .context
            .effects()
            .blocking(async move { placement::obstacles(&catalogue, &alive, &loads) })
            .await;
        Ok(found.map_err(|_| ProposeError::Stopping)?.iter().map(ToString::to_string).collect())
    }

    /// Changes a setting of the balance, or drains a node. Returns once that is committed.
    pub(crate) async fn change_balance(self, change: BalanceChange) -> Result<(), BrokerError> {
        let handle = self.meta_leader(Operation::Alter)?;
        if let BalanceChange::KeepLeadersOff { node, off: true } = change
            && let Some(reason) = placement::refuse_drain(&handle.catalogue(), node, &handle.connected())
        {
            return Err(invalid_request!("node {node} cannot be drained: {reason}"));
        }
        self.context.commit_meta(MetaCommand::ChangeBalance(change)).await
    }

    /// This node, if it leads the meta group and the client has the permission `operation` for the cluster.
    pub(crate) fn meta_leader(self, operation: Operation) -> Result<&'a NodeHandle, BrokerError> {
        self.context.check_cluster(operation)?;
        let handle = self.context.open()?;
        self.context.check_leads(handle, GroupId::META)?;
        Ok(handle)
    }
}

/// What decides the state of the balance.
#[derive(Clone, Copy, Debug, Default)]
struct BalanceFacts {
    is_stuck: bool,
    is_moving: bool,
    is_hindered: bool,
    /// Moves for the balance are possible.
    has_moves: bool,
    is_paused: bool,
    is_measured: bool,
}

const fn state(facts: BalanceFacts) -> BalanceState {
    match facts {
        BalanceFacts { is_moving: true, is_stuck: false, .. } => BalanceState::Moving,
        BalanceFacts { is_hindered: true, has_moves: false, .. } | BalanceFacts { is_stuck: true, .. } => {
            BalanceState::Blocked
        }
        BalanceFacts { has_moves: true, is_paused: true, .. } => BalanceState::Paused,
        BalanceFacts { is_measured: false, .. } => BalanceState::Measuring,
        BalanceFacts { has_moves: true, .. } => BalanceState::Settling,
        BalanceFacts { .. } => BalanceState::Balanced,
    }
}

/// A raft group whose preferred leader is connected and has space, but does not lead.
struct HandOver {
    group: GroupId,
    from: NodeId,
    to: NodeId,
}

impl HandOver {
    fn all(handle: &NodeHandle) -> Vec<Self> {
        let loads = handle.loads();
        let alive = handle.connected();
        let preferred = placement::preferred_leaders(&handle.catalogue());
        let due = preferred.into_iter().filter_map(|(group, to)| {
            let from = handle.leader(group).or_else(|| loads.leader(group))?;
            let is_able = alive.contains(&to) && !handle.is_disk_full(to);
            (from != to && is_able).then_some(Self { group, from, to })
        });
        due.collect()
    }

    fn waits_for_links(&self, handle: &NodeHandle) -> bool {
        handle.has_worse_links(self.to, self.from, self.group)
    }

    fn planned(self) -> PlannedMove {
        let Self { group, from, to } = self;
        PlannedMove {
            group,
            text: format!("raft group {group}: leader from node {from} to node {to}"),
            is_leader_change: true,
            to: Some(to),
            bytes: Some(0),
            bytes_done: 0,
            under_way: true,
        }
    }
}

/// The hand-overs that will happen, and one line for each node whose links hold back the others.
fn hand_overs(handle: &NodeHandle) -> (Vec<PlannedMove>, Vec<String>) {
    let mut coming = Vec::new();
    let mut waiting = BTreeMap::<NodeId, Vec<String>>::new();
    for hand_over in HandOver::all(handle) {
        if hand_over.waits_for_links(handle) {
            waiting.entry(hand_over.to).or_default().push(hand_over.group.to_string());
        } else {
            coming.push(hand_over.planned());
        }
    }

    let reason = |(node, groups): (NodeId, Vec<String>)| {
        let groups = groups.join(", ");
        format!("node {node} leads less than its share until its links are better (raft groups: {groups})")
    };
    (coming, waiting.into_iter().map(reason).collect())
}

fn planned(step: &Move) -> PlannedMove {
    PlannedMove {
        group: step.group,
        text: step.to_string(),
        is_leader_change: matches!(step.kind, MoveKind::Lead { .. }),
        to: if let MoveKind::Copy { to, .. } | MoveKind::Lead { to } = step.kind { Some(to) } else { None },
        bytes: step.bytes,
        bytes_done: 0,
        under_way: step.under_way,
    }
}

fn bytes_done(step: &PlannedMove, health: &Health) -> Option<u64> {
    let receiver = health.nodes.iter().find(|node| step.under_way && Some(node.info.node) == step.to)?;
    let mut transfers = receiver.report.as_ref()?.transfers.iter();
    let copy = transfers.find(|transfer| transfer.group == step.group && transfer.repaired.is_none())?;
    Some(copy.bytes_done.min(step.bytes.unwrap_or(u64::MAX)))
}

/// The bytes that remain to be copied, and the seconds for that. `None` if the size of a copy is unknown. Only `leaders`
/// nodes send, and the `limit` holds for each of them. Without one, the busiest receiver may be slower.
/// All copies of a group have one `sender`, which is unknown for a future group.
fn estimate(
    moves: &[PlannedMove],
    leaders: usize,
    limit: Option<u64>,
    sender: impl Fn(GroupId) -> Option<NodeId>,
) -> Option<(u64, u64)> {
    let mut by_sender = BTreeMap::<NodeId, u64>::new();
    let mut by_receiver = BTreeMap::<NodeId, u64>::new();
    let mut copies = 0;
    for step in moves {
        let Some(to) = step.to else { continue };
        let left = step.bytes?.saturating_sub(step.bytes_done);
        let sum = by_receiver.entry(to).or_default();
        *sum = sum.saturating_add(left);
        copies += usize::from(left > 0);
        if let Some(from) = sender(step.group) {
            let queued = by_sender.entry(from).or_default();
            *queued = queued.saturating_add(left);
        }
    }

    let all = by_receiver.values().copied().fold(0, u64::saturating_add);
    let sent = by_sender.into_values().fold(all.div_ceil(wide(leaders.min(copies).max(1))), u64::max);
    let seconds = match limit {
        Some(limit) => sent.div_ceil(limit.max(1)),
        None => by_receiver.into_values().fold(sent, u64::max).div_ceil(ASSUMED_BYTES_PER_SECOND),
    };
    Some((all, seconds))
}

/// The load of each member. Rates and sizes are known only on the leader of the meta group.
pub(crate) fn node_loads(handle: &NodeHandle) -> Vec<NodeLoad> {
    let shown = |load: placement::NodeLoad| NodeLoad {
        node: load.node,
        partitions_led: load.partitions_led,
        partitions_stored: load.partitions_stored,
        led_bytes_per_second: load.led_bytes_per_second,
        written_bytes_per_second: load.written_bytes_per_second,
        stored_bytes: load.stored_bytes,
        free_bytes: load.free_bytes,
    };
    placement::node_loads(&handle.catalogue(), &handle.loads()).into_iter().map(shown).collect()
}

/// The failures that keep a cluster from its balance.
fn failures(catalogue: &Catalogue, alive: &BTreeSet<NodeId>, health: &Health) -> Vec<String> {
    use FindingKind::{BrokenLink, DamagedRange, MoveStuck, PartitionsLost, ReplicaHalted};
    let down = catalogue
        .members()
        .filter(|(node, member)| member.state != NodeState::Removed && !alive.contains(node));
    let down = down.map(|(node, _)| format!("node {node} is not connected"));
    let found = health.findings.iter().filter(|one| {
        matches!(one.kind, BrokenLink | DamagedRange | MoveStuck | PartitionsLost | ReplicaHalted)
    });
    let upgrade = (!catalogue.supports_balance())
        .then(|| "not every node runs a release that balances by load".to_owned());
    let full =
        health.nodes.iter().filter(|node| node.report.as_ref().is_some_and(|report| report.disk.is_full));
    let full = full.map(|node| format!("the disk of node {} is full", node.info.node));
    down.chain(full).chain(upgrade).chain(found.map(|finding| finding.summary.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_plan_means_balanced_only_if_all_is_known_and_nothing_hinders() {
        let known = BalanceFacts { is_measured: true, ..BalanceFacts::default() };
        let cases = [
            (known, BalanceState::Balanced),
            (BalanceFacts { is_paused: true, ..known }, BalanceState::Balanced),
            (BalanceFacts { is_measured: false, ..known }, BalanceState::Measuring),
            (BalanceFacts { is_hindered: true, ..known }, BalanceState::Blocked),
            (BalanceFacts { has_moves: true, ..known }, BalanceState::Settling),
            (BalanceFacts { has_moves: true, is_paused: true, ..known }, BalanceState::Paused),
            (
                BalanceFacts { is_moving: true, is_paused: true, is_hindered: true, ..known },
                BalanceState::Moving,
            ),
            (BalanceFacts { is_moving: true, is_stuck: true, ..known }, BalanceState::Blocked),
        ];
        for (facts, expected) in cases {
            assert_eq!(state(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn the_senders_share_the_time_and_one_unknown_size_makes_it_unknown() {
        let copy = |to, bytes, bytes_done| {
            let kind = MoveKind::Copy { to: NodeId(to), from: None };
            PlannedMove {
                bytes_done,
                ..planned(&Move { group: GroupId(1), kind, bytes, under_way: true, for_balance: true })
            }
        };

        let mut moves = vec![copy(3, Some(100), 30), copy(3, Some(20), 0), copy(4, Some(80), 0)];
        assert_eq!(estimate(&moves, 1, Some(10), |_| None), Some((170, 17)));
        assert_eq!(
            estimate(&moves, 9, Some(10), |_| None),
            Some((170, 6)),
            "three copies have three senders"
        );
        moves.push(copy(4, None, 0));
        assert_eq!(estimate(&moves, 1, None, |_| None), None);
    }

    /// Regression: the estimate divided the copies of one group among all leaders.
    #[test]
    fn the_busiest_sender_decides_the_time() {
        let moves = [1, 2, 3, 4].map(|to| {
            let kind = MoveKind::Copy { to: NodeId(to), from: None };
            planned(&Move { group: GroupId(1), kind, bytes: Some(100), under_way: true, for_balance: false })
        });
        assert_eq!(estimate(&moves, 5, Some(10), |_| Some(NodeId(0))), Some((400, 40)));
    }
}
