//! The catalogue (the cluster's replicated metadata) does not say how busy a log is. So the leader of the
//! meta group (the raft group that replicates the catalogue) collects the loads of all nodes in rounds, and
//! plans the balance with them.
//!
//! 1. Ask every node for its report. That needs no raft entry, and wakes no idle raft group that has stopped
//!    its timers.
//! 2. Add the reports to the loads, and plan. Both steps look at each partition, so they run on a thread that
//!    may block.
//! 3. Propose the commands, unless the nodes or the settings have changed meanwhile.
//!
//! A node that does not answer neither gets nor loses a replica here. A new leader begins without loads, and
//! does not balance before it knows the loads.
//!
//! Not here: the plans (`crate::placement`), and repairs and removals, which wait for no round
//! (`super::membership`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::GroupStatus;
use tidelog_state::cluster::NodeState;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::machine::{Catalogue, LogReaders};
use tidelog_wire::ids::{GroupId, NodeId};

use super::question::Question;
use super::replacement::damaged_groups;
use crate::placement::{self, BalancePace, Disk, LoadReport, Loads, Move};
use crate::runtime::handle::NodeHandle;
use crate::runtime::replicas::repair::group_of;

/// How long the leader waits for the reports.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Time limit until a placement proposal is applied.
const PLAN_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of each node, whether it is connected, and since when all that holds.
type Members = (Vec<(NodeId, NodeState, bool)>, Duration);

impl NodeHandle {
    /// The loads of the cluster. They are empty unless this node leads the meta group, and has had a round since its election.
    #[must_use]
    pub fn loads(&self) -> Arc<Loads> {
        Arc::clone(&self.shared.load.known.lock())
    }

    /// The moves that are under way or will follow, also if the balancing is paused. Only the leader of the meta group has the
    /// loads for that. `None` if the node stops.
    pub async fn coming_moves(&self) -> Option<Vec<Move>> {
        let turn = Arc::clone(&self.shared.load.dry_run).lock_owned().await;
        let catalogue = self.catalogue();
        let alive = self.connected();
        let loads = self.loads();
        let dry_run = async move {
            let _turn = turn;
            placement::coming_moves(&catalogue, &alive, &loads)
        };
        self.shared.executor.start_blocking(dry_run).await.ok()
    }

    /// The answer to [`Question::Load`]. `None` while an earlier measurement waits for the disk.
    pub(super) async fn load_report(&self) -> Option<LoadReport> {
        let mut meter = Arc::clone(&self.shared.load.meter).try_lock_owned().ok()?;
        let catalogue = self.catalogue();
        let statuses = self.group_status();
        let readers = self.readers().clone();
        let now = self.clock().now();
        let free_bytes = self.shared.metrics.free_bytes.get();
        let free_bytes_min = self.shared.load.free_bytes_min;
        let is_full = self.shared.full_disks.is_full(self.identity().node);
        let report = async move {
            let mut logs = meter.measure(&readers, now);
            let stored_bytes = logs.iter().map(|log| log.bytes).fold(0, u64::saturating_add);
            let led: BTreeSet<GroupId> =
                statuses.iter().filter(|status| status.serves).map(|status| status.group).collect();
            logs.retain(|report| {
                group_of(report.log, &catalogue, &readers).is_some_and(|group| led.contains(&group))
            });

            let mut damaged = damaged_groups(&readers, &catalogue);
            damaged
                .extend(statuses.iter().filter(|status| status.halted.is_some()).map(|status| status.group));
            damaged.extend(unstarted_children(&catalogue, &readers, &statuses));
            LoadReport {
                disk: Disk { stored_bytes, free_bytes, free_bytes_min, is_full },
                led,
                damaged,
                logs,
            }
        };
        self.shared.executor.start_blocking(report).await.ok()
    }

    /// Runs the rounds whenever this node leads the meta group, for ever.
    pub(in crate::runtime) async fn balance_regularly(self, pace: BalancePace) {
        let leads = || self.status(GroupId::META).is_some_and(|meta| meta.serves);
        loop {
            *self.shared.load.known.lock() = Arc::new(Loads::new(pace));
            let mut members = Members::default();
            while leads() {
                let nodes_change = self.unchanged_for(&mut members) < pace.settle;
                self.run_round(nodes_change).await;
                self.shared.executor.sleep(self.loads().interval()).await;
            }
            self.shared.executor.sleep(pace.interval / 4).await;
        }
    }

    /// For how long no node has joined, left, failed or returned.
    fn unchanged_for(&self, known: &mut Members) -> Duration {
        let catalogue = self.catalogue();
        let connected = self.connected();
        let now = self.clock().now();
        let members: Vec<_> =
            catalogue.members().map(|(node, one)| (node, one.state, connected.contains(&node))).collect();
        if known.0 != members {
            *known = (members, now);
        }
        now.saturating_sub(known.1)
    }

    async fn run_round(&self, nodes_change: bool) {
        let asked_with = self.catalogue();
        let reports = self.collect_reports().await;
        let catalogue = self.catalogue();
        let known = self.loads();
        let now = self.clock().now();
        let planned_with = Arc::clone(&catalogue);
        let connected = self.connected();
        let dead = self.dead_nodes(&catalogue);
        let planning = async move {
            let mut loads = Loads::clone(&known);
            loads.dead = dead;
            loads.nodes_change = nodes_change;
            loads.add_round(&catalogue, reports, now);
            (placement::plan_round(&asked_with, &catalogue, &connected, &loads), loads)
        };

        let Ok((commands, loads)) = self.shared.executor.start_blocking(planning).await else { return };
        *self.shared.load.known.lock() = Arc::new(loads);
        let current = self.catalogue();
        if current.balance() == planned_with.balance() && current.members().eq(planned_with.members()) {
            self.propose_placement(commands).await;
        }
    }

    async fn collect_reports(&self) -> BTreeMap<NodeId, LoadReport> {
        let executor = &self.shared.executor;
        let mut reports = BTreeMap::new();
        let own = executor.timeout(ANSWER_MAX, self.load_report()).await;
        reports.extend(own.ok().flatten().map(|report| (self.identity().node, report)));

        let asked = self.ask_peers(Question::Load, |peer, report: LoadReport| {
            reports.insert(peer, report);
            None::<()>
        });
        executor.timeout(ANSWER_MAX, asked).await.unwrap_or_default();
        reports
    }

    /// The nodes that neither this one nor a peer has reached for the time after which replicas are rebuilt.
    fn dead_nodes(&self, catalogue: &Catalogue) -> BTreeSet<NodeId> {
        let Some(limit) = catalogue.balance().rebuild_after_ms.map(Duration::from_millis) else {
            return BTreeSet::new();
        };
        let gone = self.gone_nodes();
        let connected = self.connected();
        let overdue = self.absences().into_iter().filter(|(_, time)| *time >= limit).map(|(node, _)| node);
        overdue.filter(|node| gone.contains(node) && !connected.contains(node)).collect()
    }

    /// Proposes the commands in their order, and waits for the outcomes. A later plan repeats what has failed.
    pub(super) async fn propose_placement(&self, commands: Vec<MetaCommand>) {
        let mut proposed = Vec::new();
        for command in commands {
            if let MetaCommand::PlanSplit { group, plan } = &command {
                tracing::info!(%group, child = %plan.child, logs = plan.logs.len(), "proposing a split to the meta group");
            } else {
                tracing::info!(?command, "proposing a placement to the meta group");
            }

            let command = command.caused_by(self.cause(None));
            proposed.push(self.shared.executor.start(self.submit(
                GroupId::META,
                Command::Meta(command),
                PLAN_TIMEOUT,
            )));
        }
        for outcome in proposed {
            let outcome = outcome.await;
            tracing::debug!(?outcome, "the meta group answered the placement proposal");
        }
    }
}

/// The children of splits whose voter on this node has not opened its logs. Nobody knows whether these are intact.
fn unstarted_children(
    catalogue: &Catalogue,
    readers: &LogReaders,
    statuses: &[Arc<GroupStatus>],
) -> Vec<GroupId> {
    let mut children = Vec::new();
    for parent in statuses {
        let Some(splits) = readers.splits(parent.group) else { continue };
        let is_voter = |child: &GroupId| {
            catalogue.group(*child).is_none_or(|known| known.replicas.contains_key(&parent.replica))
        };
        children.extend(splits.all().iter().map(|split| split.plan.child).filter(is_voter));
    }

    children.retain(|child| readers.queues(*child).is_none());
    children
}
