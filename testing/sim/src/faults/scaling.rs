//! Splits and moves at random times, and faults at each step of a split.
//!
//! The planner splits only a calm cluster. But a fault may come just after its decision, so the simulation plans splits in any
//! state that the catalogue accepts. The operator also loses disks meanwhile ([`super::operator`]).
//!
//! Not here: the checks (`crate::evidence`).

use std::collections::BTreeSet;

use tidelog_engine::storage::sim_disk::Crash;
use tidelog_node::placement::is_settled;
use tidelog_state::channels::ChannelChange;
use tidelog_state::cluster::{BalanceChange, GroupPlacement, Replication};
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_state::splits::SplitPlan;
use tidelog_wire::ids::{GroupId, NodeId};

use super::FaultEnd;
use crate::chance::Chance;
use crate::coverage::CoverageEvent;
use crate::settings::{FaultKind, ScalingKind, Settings};
use crate::world::{Event, World};

/// Each group makes a run slower.
const FORCED_SPLITS_MAX: usize = 6;
/// The shortest time that the cluster accepts.
const REBUILD_MS: u64 = 10_000;
/// The cluster notices an outage, waits, and has some seconds for its copies.
const OUTAGE_MICROS: u64 = 14_000_000;

/// What a run remembers of these changes.
#[derive(Debug)]
pub(crate) struct ScalingState {
    chance: Chance,
    /// The children of the splits that the simulation has asked for.
    pub(crate) forced: BTreeSet<GroupId>,
    /// The machine that is switched off.
    pub(crate) dead: Option<NodeId>,
}

impl ScalingState {
    pub(crate) const fn of(settings: &Settings) -> Self {
        Self { chance: Chance::new(settings.seed).fork(591), forced: BTreeSet::new(), dead: None }
    }
}

impl World {
    /// Makes a random change, and schedules the next one.
    pub(crate) fn scale(&mut self) {
        let chance = &mut self.scaling.chance;
        let settings = &self.settings.scaling;
        let Some(kind) = chance.pick(&settings.kinds).filter(|_| !self.calm) else { return };
        self.schedule.after(chance.below(settings.change_micros), Event::Scale);
        self.make_change(kind);
    }

    /// The operator is about to take a disk or its data away. Sometimes a split begins just before.
    pub(super) fn split_before_loss(&mut self) {
        if self.settings.scaling.has_splits() && !self.calm && self.scaling.chance.one_in(3) {
            self.make_change(ScalingKind::Split);
        }
    }

    fn make_change(&mut self, kind: ScalingKind) -> Option<()> {
        let (leader, catalogue) = self.best_catalogue()?;
        let nodes = self.node_ids();
        let node = self.scaling.chance.pick(&nodes)?;
        let balance = catalogue.balance();
        let command = match kind {
            ScalingKind::Split => self.any_split(&catalogue)?,
            ScalingKind::Replicas => self.any_replicas(&catalogue)?,
            ScalingKind::Drain => {
                let off = !balance.without_leaders.contains(&node);
                MetaCommand::ChangeBalance(BalanceChange::KeepLeadersOff { node, off })
            }
            ScalingKind::Pause => {
                MetaCommand::ChangeBalance(BalanceChange::Pause { paused: !balance.paused })
            }
            ScalingKind::LimitCopies => {
                let bytes_per_second = self.scaling.chance.sometimes(2, 200_000..=1_000_000);
                MetaCommand::ChangeBalance(BalanceChange::LimitCopies { bytes_per_second })
            }
            ScalingKind::Outage if balance.rebuild_after_ms.is_none() => {
                MetaCommand::ChangeBalance(BalanceChange::RebuildAfter { ms: Some(REBUILD_MS) })
            }
            ScalingKind::Outage => return self.scaling.dead.is_none().then(|| self.begin_long_outage(node)),
            ScalingKind::Grow => return (nodes.len() < 5).then(|| self.add_node()),
        };

        self.trace.words(self.schedule.now(), "scale", &format!("{command:?}"));
        self.ask(leader, command);
        Some(())
    }

    fn any_split(&mut self, catalogue: &Catalogue) -> Option<MetaCommand> {
        let ScalingState { chance, forced, .. } = &mut self.scaling;
        let all: Vec<_> = catalogue.channels().flat_map(|channel| channel.logs()).collect();
        let (first, group) = chance.pick(&all).filter(|_| forced.len() < FORCED_SPLITS_MAX)?;
        let chosen = all.into_iter().filter(|(log, of)| *of == group && (*log == first || chance.one_in(2)));
        let child = catalogue.next_group();
        let replication = catalogue.group(group)?.replication;
        forced.insert(child);
        let plan = SplitPlan { child, replication, logs: chosen.map(|(log, _)| log).collect() };
        Some(MetaCommand::PlanSplit { group, plan })
    }

    /// A single replica survives no loss. So the operator asks for it only while no disk has lost anything.
    fn any_replicas(&mut self, catalogue: &Catalogue) -> Option<MetaCommand> {
        let is_intact = self.stable_members().is_some()
            && self.untold.is_empty()
            && self
                .nodes
                .values()
                .all(|state| state.damaged_files.is_empty() && self.is_whole(catalogue, state.id));

        let generations: Vec<_> = catalogue.channels_of_clients().map(|channel| channel.generation).collect();
        let generation = self.scaling.chance.pick(&generations)?;
        let count = self.scaling.chance.pick(&[1, 3, 5]).filter(|count| *count > 1 || is_intact)?;
        if count == 1 {
            self.change_asked = self.schedule.now();
        }
        Some(MetaCommand::ChangeChannel { generation, change: ChannelChange::Replicas { count } })
    }

    fn begin_long_outage(&mut self, node: NodeId) {
        self.trace.note(self.schedule.now(), "long_outage", &[("node", node.get())]);
        self.kill(node, Crash::LoseUnsynced);
        self.scaling.dead = Some(node);
        self.schedule.after(OUTAGE_MICROS, Event::FaultEnd(FaultEnd::OutageOver));
    }

    pub(super) fn end_long_outage(&mut self) {
        self.coverage.note(CoverageEvent::LongOutage);
        if let Some(node) = self.scaling.dead.take() {
            self.restart(node);
        }
    }

    /// `node` has taken a step of a split. In some runs a fault follows before the next one.
    pub(crate) fn disturb_split(&mut self, node: NodeId) {
        let chance = &mut self.scaling.chance;
        let settings = &self.settings;
        if settings.scaling.disturb_one_in.is_some_and(|count| chance.one_in(count)) {
            let delay = chance.sometimes(2, 0..=2 * (settings.disk_micros + settings.network.delay_micros));
            self.schedule.after(delay.unwrap_or(0), Event::FaultEnd(FaultEnd::DuringSplit { node }));
        }
    }

    /// A run with a focus gets only its own kinds of faults, and checkpoints that hang.
    pub(super) fn strike_split(&mut self, node: NodeId) {
        use FaultKind::{CutAllPower, CutPower, DieInOperation, Isolate, KillProcess};
        let Some(process) = self.running(node).map(|running| running.process.number) else { return };
        let mut kinds: Vec<_> = self.settings.faults.iter().map(|(kind, _)| *kind).collect();
        if self.settings.focus.is_none() {
            kinds.extend([
                CutAllPower,
                CutPower,
                DieInOperation,
                DieInOperation,
                Isolate,
                Isolate,
                KillProcess,
            ]);
        }

        let kind = self.scaling.chance.pick(&kinds).filter(|_| !self.scaling.chance.one_in(5));
        self.trace.words(self.schedule.now(), "during_split", &format!("node {node}: {kind:?}"));
        self.coverage.note(CoverageEvent::SplitDisturbed);
        if let Some(kind) = kind {
            let struck = self.strike(kind, node);
            self.coverage.add(kind.seen(), u64::from(struck));
        } else {
            self.processes.hang(process, "checkpointer", self.scaling.chance.between(100_000, 2_000_000));
        }
    }

    /// A random one of the first groups from `lowest` on, or a group that was split from it.
    pub(super) fn any_group(&mut self, lowest: u64) -> GroupId {
        let first = GroupId(self.chance.between(lowest, self.settings.data_groups));
        self.scaling.chance.pick(&self.oracles.splits.family(first)).unwrap_or(first)
    }
}

/// Whether it is still open which node will have the only replica of some log.
pub(super) fn moves_only_replica(catalogue: &Catalogue) -> bool {
    let is_placed = |placement: &GroupPlacement| placement.replicas.len() == 1 && is_settled(placement);
    let single =
        catalogue.channels().filter(|channel| catalogue.replication(channel) == Replication::Fixed(1));
    single.flat_map(|channel| channel.logs()).any(|(_, group)| !catalogue.group(group).is_some_and(is_placed))
}
