//! The trouble of a run with a focus ([`Focus`]), as far as it is not one of the usual faults.
//!
//! Not here: a second machine with the id of a node ([`super::second_machine`]), and a cluster of one node
//! that loses a part of its data ([`super::single_node`]).

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, Recurrence};
use tidelog_node::placement::refuse_removal;
use tidelog_state::cluster::{GroupPlacement, WantedRole};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LogId, NodeId, RaftIndex, ReplicaId};

use super::FaultEnd;
use super::second_machine::SecondMachine;
use super::zones::Outage;
use crate::coverage::CoverageEvent;
use crate::node::{DATA, SimNode};
use crate::oracle::Violation;
use crate::schedule::Micros;
use crate::settings::{FaultKind, Focus};
use crate::world::{Event, World};

/// Time after a request for a channel with one replica in which its group may still be chosen.
const CHOICE_MICROS: u64 = 2_600_000;

/// What a run with a focus remembers.
#[derive(Debug, Default)]
pub(crate) struct FocusState {
    /// Another machine that runs with the id of a node.
    pub(super) second_machine: Option<SecondMachine>,
    /// Files that must stay on the disks of their nodes, because a group has no majority.
    pub(super) kept_files: BTreeSet<(NodeId, PathBuf)>,
    /// The replicas of that group that must not give themselves up.
    pub(super) needed: Vec<(GroupId, ReplicaId)>,
    /// The damaged entries after the checkpoint of each replica, until it runs again. Meanwhile it may halt.
    pub(crate) damaged: BTreeMap<(GroupId, ReplicaId), Vec<RaftIndex>>,
    /// Time of the last request for a channel with one replica.
    pub(crate) one_replica_asked: Micros,
    /// The zone that is down.
    pub(super) outage: Option<Outage>,
}

impl World {
    /// The next trouble of a run with a focus.
    pub(crate) fn trouble(&mut self) -> Result<(), Violation> {
        let Some(focus) = self.settings.focus.filter(|_| !self.calm) else { return Ok(()) };
        let pause = match focus {
            Focus::SecondMachine => {
                self.start_second_machine();
                self.chance.between(5_000_000, 7_000_000)
            }
            Focus::SingleNode => return self.lose_part_of_single_node(),
            Focus::LostMajority => return self.damage_majority(),
            Focus::DamagedEntries => match self.damage_uncovered_entries() {
                true => self.chance.between(2_000_000, 5_000_000),
                false => 200_000,
            },
            Focus::Zones | Focus::SlowMachines => {
                self.lose_zones_in_turn()?;
                100_000
            }
            Focus::CutOff => {
                let kind = self.chance.pick(&[FaultKind::Isolate, FaultKind::Isolate, FaultKind::CutLink]);
                let node = self.chance.pick(&self.node_ids());
                let is_cut = kind.zip(node).is_some_and(|(kind, node)| self.cut_links(kind, node));
                self.coverage.add(CoverageEvent::LongCut, u64::from(is_cut));
                return Ok(());
            }
            Focus::LateMessages => {
                self.refuse_write();
                self.chance.between(200_000, 900_000)
            }
            Focus::LateApply => {
                self.hang_apply(300_000);
                self.chance.between(100_000, 600_000)
            }
            Focus::Installations => {
                self.interrupt_installations()?;
                100_000
            }
            Focus::Transactions if self.settings.transactions.clocks_race => {
                self.advance_clocks();
                300_000
            }
            Focus::Queues if self.settings.queues.apply_hangs => {
                // Longer than a leader waits for its entry.
                self.hang_apply(2_100_000);
                self.chance.between(2_000_000, 4_000_000)
            }
            Focus::RefusedOperations
            | Focus::Queues
            | Focus::Backups
            | Focus::Transactions
            | Focus::NewGroups
            | Focus::OnlyReplicas
            | Focus::LostRaftLogs
            | Focus::LostAnswers
            | Focus::DisksInTurn
            | Focus::Snapshots
            | Focus::Groups
            | Focus::FullDisks
            | Focus::Recreation
            | Focus::Repairs => return Ok(()),
        };
        self.schedule.after(pause, Event::Trouble);
        Ok(())
    }

    /// Makes the disk of a random node refuse one write to a log. This halts one replica for a moment.
    fn refuse_write(&mut self) {
        let nodes = self.node_ids();
        let Some(state) = self.chance.pick(&nodes).and_then(|node| self.nodes.get_mut(&node)) else { return };
        state.refuses = true;
        state.disk.inject(Fault::next(Operation::Write, Failure::Io).on_path("logs/"));
        self.coverage.note(CoverageEvent::RefuseDisk);
    }

    /// The state machines of a random node do nothing for a while, as if their writes waited for the disk.
    fn hang_apply(&mut self, micros_min: u64) {
        let nodes = self.node_ids();
        let node = self.chance.pick(&nodes);
        let length = self.chance.between(micros_min, 3_000_000);
        if let Some(running) = node.and_then(|node| self.running(node)).map(|running| running.process.number)
        {
            self.processes.hang(running, "apply", length);
            self.coverage.note(CoverageEvent::ApplyHangs);
        }
    }

    /// A leader begins to change the members of its group. In some runs its process dies soon afterwards.
    pub(crate) fn disturb_change(&mut self, leader: NodeId) {
        if self.settings.focus == Some(Focus::LateApply) && !self.calm && self.chance.one_in(2) {
            let delay = self.chance.between(2_000, 40_000);
            self.schedule.after(delay, Event::FaultEnd(FaultEnd::KillAgain { node: leader }));
        }
    }

    /// A queue has fixed a batch of dead letters for `target`. In some runs the leader of that log dies soon, before or after
    /// the batch is committed. It may lead the queue, too.
    pub(crate) fn disturb_letters(&mut self, target: LogId) {
        let one_in = self.settings.queues.letters_fail_one_in;
        if self.calm || one_in == 0 || !self.chance.one_in(one_in) {
            return;
        }

        let catalogue = self.newest_catalogue();
        let group = catalogue.and_then(|known| known.channel_of(target.generation)?.group(target.partition));
        let Some((node, _)) = group.and_then(|group| self.leader(group)) else { return };
        let delay = self.chance.below(4 * self.settings.network.delay_micros + 2 * self.settings.disk_micros);
        self.schedule.after(delay, Event::FaultEnd(FaultEnd::KillAgain { node }));
    }

    /// The first node has created a group on these nodes. In some runs the power fails while they start
    /// it, or one of the machines fails.
    pub(crate) fn disturb_new_group(&mut self, nodes: &[NodeId]) {
        if self.settings.focus != Some(Focus::NewGroups) || self.calm {
            return self.cut_power_soon();
        }
        if nodes.len() == 2 && self.chance.one_in(2) {
            let Some(node) = self.chance.pick(nodes) else { return };
            self.trace.note(self.schedule.now(), "machine_off", &[("node", node.get())]);
            self.kill(node, Crash::LoseUnsynced);
            let delay = self.chance.between(1_500_000, 2_500_000);
            return self.schedule.after(delay, Event::FaultEnd(FaultEnd::DecideAboutFailed { node }));
        }

        // Each step of the start takes some milliseconds then.
        let processes = self.nodes.values().filter_map(|state| state.running.as_ref());
        processes.for_each(|running| self.processes.slow_disk(running.process.number, 300_000));
        let delay = self.chance.below(self.settings.disk_micros.saturating_mul(300));
        self.schedule.after(delay, Event::FaultEnd(FaultEnd::CutAll));
    }

    /// A machine is down. The operator removes it for good if the cluster allows that. Otherwise the
    /// operator repairs it.
    pub(super) fn decide_about_failed(&mut self, node: NodeId) {
        let is_down = self.nodes.get(&node).is_some_and(|state| state.running.is_none());
        let Some((leader, catalogue)) = self.best_catalogue().filter(|_| is_down) else {
            return self.restart(node);
        };
        if refuse_removal(&catalogue, node, &self.links.members_of(leader)).is_some() {
            self.coverage.note(CoverageEvent::RemovalRefused);
            return self.restart(node);
        }
        self.give_up_machine(node);
    }

    /// The disk of a node that has lost its raft log also refuses to read a checkpoint once.
    pub(super) fn refuse_checkpoints(&mut self, node: NodeId) {
        if self.settings.focus != Some(Focus::LostRaftLogs) {
            return;
        }

        let (operation, path, after) = match self.chance.below(4) {
            0 => (Operation::List, "/checkpoints", self.chance.below(6)),
            1 => (Operation::Open, "/checkpoints/0/", self.chance.below(10)),
            _ => (Operation::Read, "/checkpoints/0/", self.chance.below(12)),
        };
        let Some(state) = self.nodes.get_mut(&node) else { return };
        state.refuses = true;
        state.may_fail_to_start = true;

        let after = u32::try_from(after).unwrap_or(0);
        state.disk.inject(Fault { after, ..Fault::next(operation, Failure::Io).on_path(path) });
        self.schedule.after(3_000_000, Event::FaultEnd(FaultEnd::DiskWorks { node }));
    }

    /// Prevents that a new node finishes the installation of a snapshot: its process has no free file
    /// descriptor for checkpoints of data groups.
    pub(super) fn hamper_installations(&mut self, node: NodeId) {
        if self.settings.focus != Some(Focus::Installations) {
            return;
        }

        let Some(state) = self.nodes.get_mut(&node) else { return };
        state.refuses = true;
        for digit in 1..=9 {
            let path = format!("/checkpoints/{digit}");
            let fault = Fault::next(Operation::Create, Failure::NoHandles).on_path(&path);
            state.disk.inject(Fault { lasting: Recurrence::Always, ..fault });
        }
    }

    /// Kills a node that cannot finish the installation of its snapshots. Sometimes a staged file is lost
    /// with it. After that, its disk and its process work.
    fn interrupt_installations(&mut self) -> Result<(), Violation> {
        for node in self.node_ids() {
            let Some(state) = self.nodes.get(&node).filter(|state| state.refuses) else { continue };
            let begun = state.installs_begun();
            // Sometimes the node waits for the second installation.
            if begun.is_empty() || self.chance.one_in(3) || (begun.len() == 1 && !self.chance.one_in(8)) {
                continue;
            }

            self.coverage.note(CoverageEvent::InstallationInterrupted);
            self.crash(node, Crash::ProcessOnly);
            self.disk_works(node);
            if let Some(group) = self.chance.pick(&begun).filter(|_| self.chance.one_in(2)) {
                self.lose_staged_files(node, group)?;
            }
            if let Some(state) = self.nodes.get_mut(&node) {
                state.refuses = false;
            }
        }
        Ok(())
    }

    fn lose_staged_files(&mut self, node: NodeId, group: GroupId) -> Result<(), Violation> {
        let replicas = self.oracles.raft_logs.replicas_on(node);
        let replica = replicas.into_iter().find(|(of, _)| *of == group);
        let Some(((_, replica), state)) = replica.zip(self.nodes.get_mut(&node)) else { return Ok(()) };
        let fields = [("node", node.get()), ("group", group.get())];
        self.trace.note(self.schedule.now(), "lose_staged_files", &fields);
        state.forgot.insert((group, replica));
        let dir = PathBuf::from(DATA).join("staging").join(group.to_string());
        remove_files(state, &dir)
    }

    /// Whether a node may lose its disk with the only replica of this group: no channel is in the group,
    /// and none can get there. The catalogue must know whose vote is left, or it could not give the group up.
    pub(super) fn is_worthless(&self, catalogue: &Catalogue, group: GroupId) -> bool {
        let knows_voters = |placement: &GroupPlacement| {
            let votes = |voter| {
                placement.replicas.get(voter).is_some_and(|replica| replica.want == WantedRole::Voter)
            };
            let reported = placement.reported.as_ref();
            reported.is_none_or(|members| members.outgoing.is_empty() && members.voters.iter().all(votes))
        };

        if !catalogue.group(group).is_some_and(knows_voters) {
            return false;
        }

        // The admin adds partitions also while a disk is lost and the cluster does not know it yet.
        let may_grow_into_it = catalogue.channels().any(|channel| {
            u32::try_from(channel.groups.len()).is_ok_and(|count| count < self.settings.partitions)
                && catalogue
                    .group(group)
                    .is_some_and(|known| known.replication == catalogue.replication(channel))
        });

        self.settings.focus == Some(Focus::OnlyReplicas)
            && !may_grow_into_it
            && catalogue.channels().all(|channel| channel.logs_on(group).next().is_none())
    }

    /// Whether a request for a channel with one replica may still be on its way. The cluster could place that channel on any
    /// node, so no node may lose its disk now.
    pub(super) fn may_place_only_replica(&self) -> bool {
        self.settings.focus == Some(Focus::OnlyReplicas)
            && self.schedule.now() <= self.focused.one_replica_asked.after(CHOICE_MICROS)
    }

    /// Whether the admin may request a channel with one replica. Not while a node has lost its disk and
    /// the cluster does not know it yet, because the cluster could place the channel there.
    pub(crate) fn may_request_one_replica(&self) -> bool {
        self.settings.focus == Some(Focus::OnlyReplicas)
            && !self.calm
            && self.best_catalogue().is_some_and(|(_, catalogue)| {
                self.node_ids().into_iter().all(|node| self.is_whole(&catalogue, node))
            })
    }
}

/// Removes all files of a directory on the disk of a node that is down.
pub(super) fn remove_files(state: &SimNode, dir: &std::path::Path) -> Result<(), Violation> {
    let storage = state.disk.storage();
    for path in state.disk.files().into_iter().filter(|path| path.starts_with(dir)) {
        let removed = storage.remove(&path);
        removed.map_err(|error| Violation::of("the simulated disk works", error.to_string()))?;
    }
    // Otherwise the next power failure restores them.
    let synced = storage.sync_dir(dir);
    synced.map_err(|error| Violation::of("the simulated disk works", error.to_string()))
}
