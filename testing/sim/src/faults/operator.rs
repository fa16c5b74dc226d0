//! The operator: changes of the cluster by people, and permanent losses. Nodes join and leave, raft groups
//! are created, disks and raft logs are lost, and old copies of disks are restored ([`super::copies`]).
//!
//! The operator follows the documentation and relies on the "ready" state. Before a disk is removed, it
//! asks all nodes whether they are ready, as `/readyz` answers it, and removes the disk as soon as all of
//! them have said so twice. It does not check which data the nodes really have. So if a node reports too early that
//! it is ready, records are lost, or a group loses its majority.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidelog_engine::storage::OpenMode;
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_node::placement::refuse_removal;
use tidelog_node::runtime::{DiscardedState, Executor, NodeHandle, Readiness, Reformat, Start};
use tidelog_state::cluster::{GroupPlacement, NodeState, Replication, UNBOUND};
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::machine::Catalogue;
use tidelog_state::versions::TEST_APPLY_VERSION;
use tidelog_wire::ids::{GroupId, NodeId};

use super::scaling::moves_only_replica;
use crate::coverage::CoverageEvent;
use crate::evidence::RAFT_LOG;
use crate::node::Report;
use crate::oracle::Violation;
use crate::schedule::Micros;
use crate::settings::{Focus, OperatorKind};
use crate::world::{Event, World};

/// Maximum number of nodes of a simulated cluster.
pub(crate) const NODES_MAX: u64 = 7;
/// Maximum number of groups of a simulated cluster.
const GROUPS_MAX: u64 = 20;
/// Maximum time until a requested group or the state of a drained node is in the catalogue.
const CHANGE_MICROS: u64 = 1_500_000;
/// The operator acts only if all nodes answer within this time.
const ANSWERS_MICROS: u64 = 100_000;
/// Maximum number of losses that wait until all nodes are ready.
const LOSSES_MAX: usize = 6;
/// Time between two questions whether all nodes are ready.
const READY_MICROS: u64 = 50_000;
/// The operator ignores answers after this time.
const ANSWER_MICROS: u64 = 3_000_000;
/// Code of the error with which a node says that the cluster has retired its data directory.
pub(super) const RETIRED: &str = "E1127";

/// What happens as soon as all nodes are ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// Replaces a disk with an empty one.
    Disk,
    /// The same, as soon as all nodes are ready after the loss of another disk.
    DiskInTurn,
    /// Deletes a raft log.
    RaftLog,
    /// Damages the raft log of one replica.
    RaftLogOfGroup,
    /// Damages a segment.
    Segment,
    /// Removes a failed machine for good.
    Node,
    /// Replaces a disk with an old copy.
    OldCopy,
}

/// The question whether all nodes are ready.
#[derive(Clone, Debug)]
pub(crate) struct Survey {
    loss: Loss,
    /// The process of each node, until it has answered.
    open: BTreeMap<NodeId, u64>,
    /// The process of each node that is ready.
    ready: BTreeMap<NodeId, u64>,
    /// Whether all nodes were ready in the previous round.
    is_second: bool,
    since: Micros,
}

impl World {
    /// Takes a random action and schedules the next one.
    pub(crate) fn operate(&mut self) -> Result<(), Violation> {
        if self.calm {
            return Ok(());
        }

        let delay = self.chance.duration(self.settings.operator_micros);
        self.schedule.after(delay, Event::Operate);
        let kinds = self.settings.operator.clone();
        let Some(kind) = self.chance.pick(&kinds) else { return Ok(()) };
        self.switch_off_removed();

        match kind {
            OperatorKind::AddNode => self.add_node(),
            OperatorKind::RemoveNode => self.remove_node(),
            OperatorKind::Wipe => self.plan_losses(&[Loss::Disk]),
            OperatorKind::ReplaceInTurn => {
                self.plan_losses(&[Loss::Disk, Loss::DiskInTurn, Loss::DiskInTurn]);
            }
            OperatorKind::LoseRaftLog => self.plan_losses(&[Loss::RaftLog]),
            OperatorKind::DamageRaftLog => self.plan_losses(&[Loss::RaftLogOfGroup]),
            OperatorKind::DamageSegment => self.plan_losses(&[Loss::Segment]),
            OperatorKind::RemoveFailed => self.plan_losses(&[Loss::Node]),
            OperatorKind::PutBack => self.plan_losses(&[Loss::OldCopy]),
            OperatorKind::AddGroup => self.add_group(),
        }
        Ok(())
    }

    /// The leader of the meta group, and its catalogue. `None` if there is no leader.
    pub(crate) fn best_catalogue(&self) -> Option<(NodeId, Arc<Catalogue>)> {
        self.nodes.iter().find_map(|(id, state)| {
            let handle = state.handle()?;
            handle.status(GroupId::META)?.serves.then(|| (*id, handle.catalogue()))
        })
    }

    /// Adds a new machine, which asks to join.
    pub(super) fn add_node(&mut self) {
        let count = u64::try_from(self.nodes.len()).unwrap_or(u64::MAX);
        let number = self.nodes.keys().next_back().map_or(0, |last| last.get().saturating_add(1));
        let number = number.max(self.next_node);
        if count >= NODES_MAX || self.best_catalogue().is_none() {
            return;
        }

        self.next_node = number.saturating_add(1);
        self.coverage.note(CoverageEvent::NodeAdded);
        self.trace.note(self.schedule.now(), "add_node", &[("node", number)]);
        self.join_with_new_disk(NodeId(number));
        self.hamper_installations(NodeId(number));
    }

    /// Gives a node an empty disk, and starts it so that it asks to join.
    pub(crate) fn join_with_new_disk(&mut self, node: NodeId) {
        let disk = SimDisk::new(self.chance.draw());
        self.add(node, disk, Start::Join, 0, TEST_APPLY_VERSION);
    }

    /// Drains a random node, unless the cluster refuses to remove it.
    fn remove_node(&mut self) {
        let Some((leader, catalogue)) = self.best_catalogue() else { return };
        let active: Vec<NodeId> = catalogue
            .members()
            .filter(|(_, node)| node.state == NodeState::Active)
            .map(|(id, _)| id)
            .collect();
        let Some(node) = self.chance.pick(&active) else { return };
        if refuse_removal(&catalogue, node, &self.links.members_of(leader)).is_some() {
            self.coverage.note(CoverageEvent::RemovalRefused);
            return;
        }

        // The leader may not have noticed yet that another node is down.
        if self.stable_members().is_none() || !self.is_whole_without(node) {
            return;
        }

        self.coverage.note(CoverageEvent::NodeDrained);
        self.trace.note(self.schedule.now(), "drain", &[("node", node.get())]);
        self.change_asked = self.schedule.now();
        self.ask(leader, MetaCommand::DrainNode { node });
    }

    /// Has a node apply a command of the meta group. The operator looks at the catalogue to see whether it has.
    pub(super) fn ask(&mut self, node: NodeId, command: MetaCommand) {
        let Some(running) = self.running(node) else { return };
        let Some(handle) = running.handle.clone() else { return };
        running.process.spawn(Box::pin(async move {
            let _outcome = handle.submit(GroupId::META, Command::Meta(command), Duration::from_secs(2)).await;
        }));
    }

    /// Whether the node runs with the data directory that the catalogue lists, and has lost no replica.
    pub(super) fn is_whole(&self, catalogue: &Catalogue, node: NodeId) -> bool {
        let known = catalogue.member(node).map(|known| known.incarnation);
        self.handle(node).is_some_and(|handle| {
            let halted = handle.group_status().iter().any(|status| status.halted.is_some());
            !halted && known == Some(handle.identity().incarnation)
        })
    }

    /// A machine fails for good, and the operator removes it from the cluster.
    fn remove_failed(&mut self, able: &[NodeId]) {
        let Some((leader, catalogue)) = self.best_catalogue() else { return };
        let others: Vec<NodeId> = able.iter().copied().filter(|node| *node != leader).collect();
        let Some(node) = self.chance.pick(&others) else { return };
        if refuse_removal(&catalogue, node, &self.links.members_of(leader)).is_some() {
            return;
        }
        self.give_up_machine(node);
    }

    /// Removes a failed machine from the cluster.
    pub(super) fn give_up_machine(&mut self, node: NodeId) {
        self.trace.note(self.schedule.now(), "remove_failed", &[("node", node.get())]);
        self.coverage.note(CoverageEvent::FailedRemoved);
        self.kill(node, Crash::LoseUnsynced);
        let sessions = self.nodes.remove(&node).map_or(0, |state| state.sessions);
        self.copies.remove(&node);
        self.lost(node);
        self.removed.insert(node, sessions);
    }

    /// Repeats the removal of failed machines until the catalogue shows it.
    ///
    /// The leader notices a failure only after a second, and may have created a group on the machine until
    /// then. If no other node can begin that group, or if too few nodes would be left, the cluster refuses
    /// the removal, and the operator replaces the machine, as the error says.
    pub(crate) fn drain_failed(&mut self) {
        let Some((leader, catalogue)) = self.best_catalogue() else { return };
        let needs = |placement: &GroupPlacement, node: NodeId| {
            let first = &placement.genesis;
            placement.reported.is_none() && !first.is_empty() && first.iter().all(|(_, on)| *on == node)
        };
        for node in self.removed.keys().copied().collect::<Vec<_>>() {
            let others = catalogue.members().filter(|(other, _)| *other != node);
            let left = others.filter(|(_, known)| known.state == NodeState::Active).count();
            let is_needed = left == 0 || catalogue.asks_for_more(left).is_some();
            if is_needed || catalogue.groups().any(|(_, placement)| needs(placement, node)) {
                self.join_with_new_disk(node);
                continue;
            }

            match catalogue.member(node).map(|known| known.state) {
                Some(NodeState::Active | NodeState::Joining) => {
                    self.ask(leader, MetaCommand::DrainNode { node });
                }
                Some(NodeState::Draining) => {}
                Some(NodeState::Removed) | None => drop(self.removed.remove(&node)),
            }
        }
    }

    /// Creates a group on some of the nodes. One of them may have lost its state, but only if
    /// another one is certain to vote. With automatic replication only one of two nodes votes, so a
    /// group with such a node gets a fixed number of replicas.
    fn add_group(&mut self) {
        let Some((leader, catalogue)) = self.best_catalogue() else { return };
        let count = u64::try_from(catalogue.groups().count()).unwrap_or(u64::MAX);
        let mut nodes: Vec<NodeId> = catalogue
            .members()
            .filter(|(_, node)| node.state == NodeState::Active)
            .map(|(id, _)| id)
            .collect();
        let copies = self.chance.between(1, 3);

        while u64::try_from(nodes.len()).is_ok_and(|left| left > copies) {
            let gone = self.chance.pick(&nodes);
            nodes.retain(|node| Some(*node) != gone);
        }

        let lost_state = nodes.iter().filter(|node| !self.is_whole(&catalogue, **node)).count();
        if count >= GROUPS_MAX || nodes.is_empty() || lost_state > 1 || lost_state == nodes.len() {
            return;
        }

        self.change_asked = self.schedule.now();
        let fixed = u32::try_from(nodes.len()).unwrap_or(1);
        let auto = lost_state == 0 && self.chance.one_in(2);
        let replication = if auto { Replication::Auto } else { Replication::Fixed(fixed) };
        let group = catalogue.next_group();
        self.trace.note(self.schedule.now(), "add_group", &[("group", group.get())]);
        self.coverage.note(CoverageEvent::GroupAdded);
        self.ask(leader, MetaCommand::CreateGroup { group, replication, nodes });
    }

    /// Switches off the nodes that have left the cluster.
    pub(crate) fn switch_off_removed(&mut self) {
        let Some((_, catalogue)) = self.best_catalogue() else { return };
        for node in self.node_ids() {
            let left = catalogue.member(node).filter(|known| known.state == NodeState::Removed);
            // A new machine may have asked to join with the id of a node that has left.
            let is_it = |handle: &NodeHandle| {
                let own = handle.identity().incarnation;
                left.is_some_and(|left| [own, UNBOUND].contains(&left.incarnation))
            };
            if self.handle(node).is_some_and(is_it) {
                self.trace.note(self.schedule.now(), "switch_off", &[("node", node.get())]);
                self.coverage.note(CoverageEvent::NodeLeft);
                self.kill(node, Crash::ProcessOnly);
                self.nodes.remove(&node);
                self.copies.remove(&node);
                self.lost(node);
            }
        }
    }

    /// Lets nodes join again whose data directory the cluster has retired.
    pub(crate) fn rejoin_retired(&mut self) {
        for node in self.node_ids() {
            let retired =
                |handle: &NodeHandle| handle.unknown_because().is_some_and(|why| why.starts_with(RETIRED));
            if self.handle(node).is_some_and(retired) {
                self.trace.note(self.schedule.now(), "rejoin", &[("node", node.get())]);
                self.begin_anew(node, DiscardedState::Everything);
            }
        }
    }

    /// A node demands a new incarnation. The server starts it again with one.
    ///
    /// # Errors
    /// The disk of the node has lost nothing.
    pub(crate) fn rejoins(&mut self, node: NodeId, reformat: &Reformat) -> Result<(), Violation> {
        self.trace.words(self.schedule.now(), "begin_anew", &format!("node {node}: {}", reformat.why));
        self.coverage.note(CoverageEvent::BeganAnew);
        self.coverage.add(CoverageEvent::StaleNode, u64::from(reformat.why.starts_with("E1126")));
        if !self.nodes.get(&node).is_some_and(|state| state.has_lost) {
            let seen = format!("node {node} gives up its state: {}", reformat.why);
            return Err(Violation::of("a node gives up only what its disk has lost", seen));
        }
        self.begin_anew(node, reformat.given_up);
        Ok(())
    }

    fn begin_anew(&mut self, node: NodeId, given_up: DiscardedState) {
        self.untold.remove(&node);
        self.kill(node, Crash::ProcessOnly);
        self.lost(node);
        if let Some(state) = self.nodes.get_mut(&node) {
            state.start = Start::Rejoin { given_up };
            state.has_lost = false;
        }
        self.restart(node);
    }

    /// All replicas of a node have lost their state, or have given it up.
    pub(super) fn lost(&mut self, node: NodeId) {
        self.oracles.raft_logs.lost(node);
        self.oracles.amnesia.lost(node);
    }

    /// Asks all nodes whether they are ready. Does nothing if the cluster is changing, or if an earlier
    /// question is still open.
    fn survey(&mut self, loss: Loss, is_second: bool) {
        let now = self.schedule.now();
        let is_open = |survey: &Survey| survey.since.after(ANSWER_MICROS) > now;
        if self.survey.as_ref().is_some_and(is_open) {
            return;
        }

        self.survey = None;
        let Some(members) = self.stable_members() else { return };
        let mut open = BTreeMap::new();
        for id in members {
            let Some(running) = self.nodes.get(&id).and_then(|state| state.running.as_ref()) else { return };
            let (Some(handle), process) = (running.handle.clone(), running.process.clone()) else { return };
            open.insert(id, process.number);
            process.clone().spawn(Box::pin(async move {
                let readiness = handle.readiness().await;
                process.report(Report::IsReady(readiness));
            }));
        }
        self.survey = Some(Survey { loss, open, ready: BTreeMap::new(), is_second, since: now });
    }

    /// The nodes of the cluster, if all of them run, and no node or group is being added or removed.
    pub(super) fn stable_members(&self) -> Option<Vec<NodeId>> {
        let (_, catalogue) = self.best_catalogue()?;
        // A requested change may not be in the catalogue yet.
        if self.schedule.now() < self.change_asked.after(CHANGE_MICROS) || moves_only_replica(&catalogue) {
            return None;
        }

        let members = catalogue.members().filter(|(_, member)| member.state != NodeState::Removed);
        let runs = |(id, state): (NodeId, NodeState)| {
            (state == NodeState::Active && self.handle(id).is_some()).then_some(id)
        };
        let known: Option<Vec<NodeId>> = members.map(|(id, member)| runs((id, member.state))).collect();
        known.filter(|known| *known == self.node_ids())
    }

    /// A node has said whether it is ready. Once all have said yes, the operator acts.
    pub(crate) fn is_ready(&mut self, node: NodeId, readiness: &Readiness) -> Result<(), Violation> {
        let fields = [
            ("node", node.get()),
            ("ready", u64::from(readiness.ready)),
            ("replicas", u64::try_from(readiness.replicas.len()).unwrap_or(u64::MAX)),
        ];
        self.trace.note(self.schedule.now(), "readiness", &fields);

        let Some(survey) = &mut self.survey else { return Ok(()) };
        let Some(process) = survey.open.remove(&node) else { return Ok(()) };
        if !readiness.ready {
            self.survey = None;
            return Ok(());
        }

        survey.ready.insert(node, process);
        if !survey.open.is_empty() {
            return Ok(());
        }

        let Some(Survey { loss, ready, is_second, since, .. }) = self.survey.take() else { return Ok(()) };
        // A node that is asked early may need another disk by the time of the last answer.
        if !is_second || since.after(ANSWERS_MICROS) < self.schedule.now() {
            self.split_before_loss();
            self.survey(loss, true);
            return Ok(());
        }

        let asked: Vec<NodeId> = ready.keys().copied().collect();
        let is_same = |(node, process): (&NodeId, &u64)| {
            let running = self.nodes.get(node).and_then(|state| state.running.as_ref());
            running.is_some_and(|running| running.process.number == *process)
        };

        // Nobody removes a disk while another node is joining or leaving.
        if self.calm || !ready.iter().all(is_same) || self.stable_members().is_none_or(|now| now != asked) {
            return Ok(());
        }

        self.losses.pop_front();
        let able = self.can_be_lost();
        match loss {
            Loss::Disk => self.wipe(&self.can_be_wiped()),
            Loss::DiskInTurn => {
                self.coverage.note(CoverageEvent::ReplacedInTurn);
                self.wipe(&able);
            }
            Loss::RaftLog => return self.lose_raft_log(&able),
            Loss::RaftLogOfGroup => return self.damage_raft_log(&able),
            Loss::Segment => self.damage_segment(&able),
            Loss::Node => self.remove_failed(&able),
            Loss::OldCopy => {
                if !self.put_back(able) {
                    self.losses.push_back(Loss::OldCopy);
                }
            }
        }
        Ok(())
    }

    /// The nodes that may lose their disk without loss of records, according to the documentation, if
    /// all nodes are ready. The node of a group with a single voter keeps its disk.
    fn can_be_lost(&self) -> Vec<NodeId> {
        self.nodes_without_only_voter(|_, _| true)
    }

    /// The same, if the whole disk is replaced. A group without channels has nothing to lose.
    fn can_be_wiped(&self) -> Vec<NodeId> {
        self.nodes_without_only_voter(|catalogue, group| !self.is_worthless(catalogue, group))
    }

    /// The nodes that are not the only voter of a group that `matters`.
    fn nodes_without_only_voter(&self, matters: impl Fn(&Catalogue, GroupId) -> bool) -> Vec<NodeId> {
        if self.may_place_only_replica() {
            return Vec::new();
        }

        let Some((_, catalogue)) = self.best_catalogue() else { return Vec::new() };
        let has_vote_alone = |node: &NodeId| {
            let alone = |placement: &GroupPlacement| {
                // A channel that gets more replicas depends on its only voter until the new ones vote.
                let actual =
                    placement.reported.as_ref().filter(|_| placement.replication != Replication::Auto);
                placement.on(*node).is_some_and(|(own, _)| {
                    placement.is_last_voter(own) || actual.is_some_and(|members| members.voters == [own])
                })
            };
            catalogue.groups().any(|(group, placement)| alone(placement) && matters(&catalogue, group))
        };

        let mut nodes = self.node_ids();
        nodes.retain(|node| !has_vote_alone(node) && self.is_whole_without(*node));
        nodes
    }

    /// Plans losses, each as soon as all nodes are ready.
    fn plan_losses(&mut self, losses: &[Loss]) {
        let waits = !self.losses.is_empty();
        let free = LOSSES_MAX.saturating_sub(self.losses.len());
        self.losses.extend(losses.iter().take(free));
        if !waits {
            self.lose_next();
        }
    }

    /// Asks whether the next loss can happen.
    pub(crate) fn lose_next(&mut self) {
        if let Some(loss) = self.losses.front().copied().filter(|_| !self.calm) {
            self.survey(loss, false);
            self.schedule.after(READY_MICROS, Event::LoseNext);
        }
    }

    /// Replaces the disk of one of these nodes with an empty one. The node asks to join with its old
    /// id.
    fn wipe(&mut self, able: &[NodeId]) {
        let Some(node) = self.chance.pick(able) else { return };
        self.trace.note(self.schedule.now(), "wipe", &[("node", node.get())]);
        if self.settings.focus == Some(Focus::DisksInTurn) {
            // The power fails, and one disk does not survive it.
            self.cut_all_power();
        }

        self.coverage.note(CoverageEvent::Wiped);
        let old = self.handle(node).map(|handle| handle.identity().incarnation);
        self.kill(node, Crash::LoseUnsynced);
        self.shelve(node, old);
        self.lost(node);
        self.join_with_new_disk(node);
    }

    /// Deletes the raft log of a node, or makes a block of it unreadable for good. Its segments, checkpoints and votes stay.
    fn lose_raft_log(&mut self, able: &[NodeId]) -> Result<(), Violation> {
        let Some(node) = self.chance.pick(able) else { return Ok(()) };
        self.trace.note(self.schedule.now(), "lose_raft_log", &[("node", node.get())]);
        self.coverage.note(CoverageEvent::RaftLogLost);
        self.crash(node, Crash::LoseUnsynced);

        let forgot = self.oracles.raft_logs.replicas_on(node);
        let Some(state) = self.nodes.get_mut(&node) else { return Ok(()) };
        let path = Path::new(RAFT_LOG);
        let storage = state.disk.storage();
        let length = storage.open(path, OpenMode::Read).and_then(|file| file.len()).unwrap_or(0);

        // Otherwise the node would refuse to start.
        let has_others = state
            .checkpoints(false)
            .get(&GroupId::META)
            .is_some_and(|meta| meta.members.replica_on(node).is_some() && !meta.members.count_only_on(node));
        let removed = if length > 0 && has_others && self.chance.one_in(3) {
            self.coverage.note(CoverageEvent::RaftLogUnreadable);
            let position = self.chance.below(length);
            state.disk.spoil(path, position..position + 1)
        } else {
            match storage.remove(path) {
                // The node may have crashed before the raft log existed.
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed.and_then(|()| storage.sync_dir(Path::new("/data/raft"))),
            }
        };

        state.forgot.extend(forgot);
        state.has_lost = true;
        removed.map_err(|error| Violation::of("the simulated disk works", error.to_string()))?;
        // A replica without entries and votes has promised nothing, so it may start again.
        for (group, replica) in self.oracles.raft_logs.replicas_on(node) {
            let held = self.oracles.raft_logs.of(node, group);
            if held.is_some_and(|held| held.last() > 0 || held.durable_vote.1 != 0) {
                self.oracles.amnesia.lost_one(group, replica);
            }
        }

        self.oracles.raft_logs.lost(node);
        self.refuse_checkpoints(node);
        Ok(())
    }
}
