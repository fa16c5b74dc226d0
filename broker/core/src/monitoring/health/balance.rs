//! A *split* gives logs of a raft group to a new raft group, and a *move* puts a replica on another node.
//! Either is stuck only if it makes no progress for some time, but the replicated metadata stores no times for
//! them. So this module observes splits and moves over time. It also answers the requests about the balance.
//!
//! Each node remembers which raft groups are new, so that the health check does not report them as leaderless
//! while they start. The leader of the meta group remembers since when a change has made no progress. A new
//! leader begins to count again, which only delays the report of a stuck change.
//!
//! Not here: the plan (`cluster`), and the words of the findings (`findings`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{
    Answer, BalanceAnswer, BalanceConcerns, BalanceRequest, Health, HotPartition, typed,
};
use tidelog_node::placement;
use tidelog_node::runtime::{Confirmation, NodeHandle};
use tidelog_state::cluster::BalanceChange;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::{AGE_MAX, REPORTS_MAX};
use crate::channels::Channels;
use crate::cluster::ClusterAdmin;
use crate::cluster::balance::node_loads;
use crate::error::BrokerError;
use crate::monitoring::Monitoring;

/// How long the replicas of a child may take to start and to elect a leader.
const CHILD_STARTS: Duration = Duration::from_secs(10);
/// A split copies nothing, so it is stuck after this time.
const SPLIT_MAX: Duration = Duration::from_secs(60);
/// A move without progress is stuck after this time, and a hindered cluster stays unbalanced.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// Time between two checks whether the cluster is hindered.
const PLAN_INTERVAL: Duration = Duration::from_secs(60);

/// When this node first saw each group. `None` for those from before it began to look.
#[derive(Debug, Default)]
pub(super) struct GroupAges {
    seen: BTreeMap<GroupId, Option<Duration>>,
}

impl GroupAges {
    /// The children of the splits of the last moments.
    pub(super) fn new_children(&mut self, catalogue: &Catalogue, now: Duration) -> BTreeSet<GroupId> {
        let has_looked = !self.seen.is_empty();
        let is_new = |group: &GroupId| {
            let first = || (has_looked || catalogue.awaits_first_leader(*group)).then_some(now);
            let seen = *self.seen.entry(*group).or_insert_with(first);
            catalogue.parent(*group).is_some()
                && seen.is_some_and(|seen| now.saturating_sub(seen) < CHILD_STARTS)
        };
        catalogue.groups().map(|(group, _)| group).filter(is_new).collect()
    }
}

/// Where an unfinished change of a group stands.
#[derive(Debug, PartialEq, Eq)]
enum Stage {
    Split { child: GroupId },
    Move { voters: Vec<ReplicaId> },
}

fn stage(catalogue: &Catalogue, group: GroupId) -> Option<Stage> {
    let known = catalogue.group(group).filter(|_| !catalogue.is_group_lost(group))?;
    let planned = catalogue.planned_split(group).map(|plan| plan.child);
    match planned.or_else(|| catalogue.awaits_first_leader(group).then_some(group)) {
        Some(child) => Some(Stage::Split { child }),
        None if placement::is_settled(known) => None,
        None => Some(Stage::Move { voters: known.reported.as_ref()?.voters.clone() }),
    }
}

/// What the leader of the meta group remembers between two verdicts.
#[derive(Debug, Default)]
pub(super) struct MoveWatch {
    /// Each unfinished change, and when it last made progress.
    changes: BTreeMap<GroupId, (Stage, Duration)>,
    /// The most bytes that each copy has had. So one that always begins again makes no progress.
    copied: BTreeMap<(GroupId, NodeId), u64>,
    /// When the next dry run is due.
    plan_at: Duration,
    was_paused: bool,
    /// Since when each dry run has found the cluster unbalanced, and why.
    unbalanced: Option<(Duration, Vec<String>)>,
}

impl MoveWatch {
    /// The groups without progress, and for how many seconds. Copies wait for each other, so a move counts the progress of
    /// every copy to or from one of its nodes.
    pub(super) fn stuck(
        &mut self,
        catalogue: &Catalogue,
        health: &Health,
        now: Duration,
    ) -> Vec<(GroupId, u64)> {
        let mut busy = BTreeSet::new();
        let mut copying = BTreeSet::new();
        for report in health.nodes.iter().filter_map(|node| node.report.as_ref()) {
            for copy in report.transfers.iter().filter(|transfer| transfer.repaired.is_none()) {
                copying.insert(copy.group);
                let most = self.copied.entry((copy.group, report.node)).or_default();
                if copy.bytes_done > *most {
                    *most = copy.bytes_done;
                    busy.extend(copy.source.into_iter().chain([report.node]));
                }
            }
        }

        let before = std::mem::take(&mut self.changes);
        let mut stuck = Vec::new();
        for group in health.groups.iter().map(|group| group.group) {
            let Some(stage) = stage(catalogue, group) else { continue };
            let is_move = matches!(stage, Stage::Move { .. });
            let mut replicas = catalogue.group(group).into_iter().flat_map(|known| known.replicas.values());
            let advances = is_move && replicas.any(|replica| busy.contains(&replica.node));
            let same = before.get(&group).filter(|(earlier, _)| *earlier == stage && !advances);
            let since = same.map_or(now, |(_, since)| *since);
            let idle = now.saturating_sub(since);
            let max = if is_move { IDLE_MAX } else { SPLIT_MAX };
            stuck.extend((idle >= max).then_some((group, idle.as_secs())));
            self.changes.insert(group, (stage, since));
        }

        self.copied.retain(|(group, _), _| self.changes.contains_key(group) || copying.contains(group));
        stuck
    }

    /// Why the cluster has stayed unbalanced for a while. A dry run is expensive, so it is rare.
    async fn unbalanced(
        &mut self,
        cluster: ClusterAdmin<'_>,
        handle: &NodeHandle,
        now: Duration,
    ) -> Vec<String> {
        let is_paused = handle.catalogue().balance().paused;
        if std::mem::replace(&mut self.was_paused, is_paused) != is_paused || now >= self.plan_at {
            self.plan_at = now.saturating_add(PLAN_INTERVAL);
            let mut reasons = cluster.obstacles().await.unwrap_or_default();
            if is_paused || !reasons.is_empty() {
                let moves = handle.coming_moves().await.unwrap_or_default();
                match moves.iter().filter(|step| step.for_balance && !step.under_way).count() {
                    0 => {}
                    held if is_paused => {
                        reasons = vec![format!("balancing is paused; planned steps: {held}")];
                    }
                    _ => reasons.clear(),
                }
            }

            let since = self.unbalanced.as_ref().map_or(now, |(since, _)| *since);
            self.unbalanced = (!reasons.is_empty()).then_some((since, reasons));
        }

        let lasting = self.unbalanced.as_ref().filter(|(since, _)| now.saturating_sub(*since) >= IDLE_MAX);
        lasting.map(|(_, reasons)| reasons.clone()).unwrap_or_default()
    }

    /// Observes the cluster once.
    pub(super) async fn observe(
        &mut self,
        cluster: ClusterAdmin<'_>,
        handle: &NodeHandle,
        health: &Health,
    ) -> BalanceConcerns {
        let now = cluster.context.effects().now();
        let catalogue = handle.catalogue();
        let hot =
            placement::hot_partitions(&catalogue, &handle.loads()).into_iter().map(|hot| HotPartition {
                log: hot.log,
                bytes_per_second: hot.bytes_per_second,
                mean_bytes_per_second: hot.mean_bytes_per_second,
            });

        let hot = hot.collect();
        let stuck = self.stuck(&catalogue, health, now);
        BalanceConcerns { hot, stuck, unbalanced: self.unbalanced(cluster, handle, now).await }
    }
}

impl Monitoring<'_> {
    pub(crate) async fn answer_balance(
        self,
        request: BalanceRequest,
        channels: Channels<'_>,
    ) -> Result<Answer, BrokerError> {
        let cluster = self.cluster();
        let shown = |answer| Ok(Answer::Balancing(answer));
        let change = match request {
            BalanceRequest::Plan => {
                cluster.meta_leader(Operation::Describe)?;
                let health = Box::pin(self.verdict(AGE_MAX)).await?;
                return shown(BalanceAnswer::Plan(Box::new(cluster.balance_plan(&health).await?)));
            }
            BalanceRequest::Loads => {
                return shown(BalanceAnswer::Loads(node_loads(cluster.meta_leader(Operation::Describe)?)));
            }
            BalanceRequest::Concerns => {
                cluster.meta_leader(Operation::Describe)?;
                return shown(BalanceAnswer::Concerns(Box::new(self.shared.health.concerns.lock().clone())));
            }
            BalanceRequest::Replicas { channel } => {
                return shown(BalanceAnswer::Replicas(channels.replica_progress(&channel).await?));
            }
            BalanceRequest::SetReplicas { channel, generation, count } => {
                cluster.meta_leader(Operation::Alter)?;
                return channels.set_replicas(&channel, generation, count).await.map(|()| Answer::Done);
            }
            BalanceRequest::Pause { paused } => BalanceChange::Pause { paused },
            BalanceRequest::LimitCopies { bytes_per_second } => {
                BalanceChange::LimitCopies { bytes_per_second }
            }
            BalanceRequest::RebuildAfter { ms } => BalanceChange::RebuildAfter { ms },
            BalanceRequest::KeepLeadersOff { node, off } => BalanceChange::KeepLeadersOff { node, off },
        };
        cluster.change_balance(change).await.map(|()| Answer::Done)
    }

    /// The children of the splits of the last moments. A node that catches up would take old ones for new.
    pub(super) fn new_children(self, handle: &NodeHandle, catalogue: &Catalogue) -> BTreeSet<GroupId> {
        let mut ages = self.shared.health.ages.lock();
        if handle.confirmation() == Confirmation::Missing {
            *ages = GroupAges::default();
            return BTreeSet::new();
        }
        ages.new_children(catalogue, self.context.effects().now())
    }

    /// Asks the `leader` of the meta group.
    pub(super) async fn balance_concerns(self, leader: Option<NodeId>) -> Option<BalanceConcerns> {
        let asked = self.forwarder().ask_at_once(leader?, typed::balance_concerns());
        self.context.effects().timeout(REPORTS_MAX, asked).await.ok()?.ok()
    }
}
