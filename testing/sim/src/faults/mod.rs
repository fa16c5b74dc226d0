//! Starts the faults of a run at random times, and ends them.
//!
//! Not here: changes of the cluster by people, and permanent losses ([`operator`]).

pub(crate) mod clocks;
pub(crate) mod cluster_settings;
pub(crate) mod copies;
mod disks;
pub(crate) mod focus;
mod founding;
pub(crate) mod keys;
pub(crate) mod operator;
pub(crate) mod scaling;
mod second_machine;
mod single_node;
mod together;
pub(crate) mod volumes;
pub(crate) mod zones;

use std::sync::Arc;

use tidelog_engine::storage::sim_disk::Crash;
use tidelog_node::runtime::Executor;
use tidelog_wire::ids::NodeId;

use crate::chance::Chance;
use crate::coverage::CoverageEvent;
use crate::evidence::RAFT_LOG;
use crate::node::Report;
use crate::oracle::Violation;
use crate::oracle::broker::permissions::BOUND_MICROS;
use crate::settings::{FaultKind, Focus};
use crate::world::{Event, World};

/// A random error of a clock in milliseconds: up to 20 seconds, or with `far` up to 30 days, as on
/// a board without a battery.
pub(crate) fn clock_error(chance: &mut Chance, far: bool) -> i64 {
    let most = if far { 30 * 24 * 3_600_000 } else { 20_000 };
    let ahead = chance.below(most);
    let behind = chance.below(most);
    i64::try_from(ahead).unwrap_or(0).saturating_sub(i64::try_from(behind).unwrap_or(0))
}

/// The second part of a fault, which occurs later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultEnd {
    /// Restores all links.
    JoinLinks,
    /// The disk of a node refuses nothing any more.
    DiskWorks { node: NodeId },
    /// The disk of a node has free space again.
    DiskHasSpace { node: NodeId },
    /// A machine returns after a long time.
    OutageOver,
    /// A node has just taken a step of a split.
    DuringSplit { node: NodeId },
    /// Kills a process again.
    KillAgain { node: NodeId },
    /// Cuts the power of all machines.
    CutAll,
    /// Decides whether a failed machine is removed for good.
    DecideAboutFailed { node: NodeId },
    /// A second machine with the id of a node ends.
    SecondMachineGone,
    /// Cuts the power of a restarted node while the leader of a group is unreachable.
    CutRevived { node: NodeId, leader: NodeId },
}

impl World {
    /// Starts a random fault and schedules the next one.
    pub(crate) fn fault(&mut self) {
        if self.calm {
            return;
        }

        let delay = self.chance.duration(self.settings.fault_micros);
        self.schedule.after(delay, Event::Fault);
        let all: u64 = self.settings.faults.iter().map(|(_, weight)| *weight).sum();
        let mut at = self.chance.below(all);
        let mut chosen = None;

        for (kind, weight) in &self.settings.faults {
            if at < *weight {
                chosen = Some(*kind);
                break;
            }
            at = at.saturating_sub(*weight);
        }

        let nodes = self.node_ids();
        let (Some(kind), Some(node)) = (chosen, self.chance.pick(&nodes)) else { return };
        self.trace.note(self.schedule.now(), kind.name(), &[("node", node.get())]);
        let struck = self.strike(kind, node);
        self.coverage.add(kind.seen(), u64::from(struck));
    }

    /// Starts a fault. Returns whether it took effect: the node may be down already, or have no
    /// links. A fault that takes effect later is counted then.
    fn strike(&mut self, kind: FaultKind, node: NodeId) -> bool {
        let seed = self.chance.draw();
        let process = self.running(node).map(|running| running.process.number);
        match kind {
            FaultKind::CutLink | FaultKind::CutOneWay | FaultKind::Isolate => {
                return self.cut_links(kind, node);
            }
            FaultKind::KillProcess if seed.is_multiple_of(3) => self.crash(node, Crash::FailedSyncs),
            FaultKind::KillProcess => self.crash(node, Crash::ProcessOnly),
            FaultKind::LoseUnsynced => self.crash(node, Crash::LoseUnsynced),
            FaultKind::CutPower => self.crash(node, Crash::PowerCut { seed }),
            FaultKind::DieInOperation => {
                self.crash_in_operation(node, seed);
                return false;
            }
            FaultKind::CutAllPower => self.cut_all_power(),
            FaultKind::ReviveThenCut => {
                self.revive();
                return false;
            }
            FaultKind::StopNode => return self.stop(node),
            FaultKind::RefuseDisk => return self.refuse_disk(node),
            FaultKind::FillDisk => return self.fill_disk(node),
            FaultKind::LoseZone => return self.lose_zone(node),
            FaultKind::SlowDisk => {
                let length = self.chance.between(100_000, 2_000_000);
                process.inspect(|process| self.processes.slow_disk(*process, length));
            }
            FaultKind::Pause => {
                let most = (self.settings.expiry_micros / 10).min(3_000_000);
                let length = self.chance.between(100_000, most);
                process.inspect(|process| self.processes.pause(*process, length));
            }
            FaultKind::JumpClock if !self.are_all_clocks_wrong() => return false,
            FaultKind::JumpClock => {
                let far = self.chance.one_in(2);
                let ahead = clock_error(&mut self.chance, far);
                self.set_clock(node, ahead);
            }
            FaultKind::Transfer => return self.transfer(node),
        }
        process.is_some()
    }

    /// In some runs with power failures, one of them comes while the first nodes start a new group.
    fn cut_power_soon(&mut self) {
        let fails = self.settings.faults.iter().any(|(kind, _)| *kind == FaultKind::CutAllPower);
        if fails && self.chance.one_in(3) {
            let delay = self.chance.below(60_000);
            self.schedule.after(delay, Event::FaultEnd(FaultEnd::CutAll));
        }
    }

    pub(crate) fn cut_all_power(&mut self) {
        for node in self.node_ids() {
            let seed = self.chance.draw();
            let crash = if self.chance.one_in(3) { Crash::ProcessOnly } else { Crash::PowerCut { seed } };
            self.crash(node, crash);
        }
    }

    /// Asks the leader of a random group to transfer its leadership to `node`.
    fn transfer(&mut self, node: NodeId) -> bool {
        let group = self.any_group(0);
        let Some((leader, status)) = self.leader(group).filter(|(leader, _)| *leader != node) else {
            return false;
        };
        let Some(running) = self.running(leader) else { return false };
        let (Some(handle), process) = (running.handle.clone(), running.process.clone()) else { return false };
        self.asked_to_lead.insert(group, (node, status.term));
        process.spawn(Box::pin(async move {
            let within = std::time::Duration::from_secs(1);
            // The checkers see whether the transfer succeeds.
            let _transferred = handle.transfer(group, Some(node), within).await;
        }));
        true
    }

    /// Stops a node as a server stops: it transfers its leadership and takes its last checkpoints.
    fn stop(&mut self, node: NodeId) -> bool {
        let Some(running) = self.running(node) else { return false };
        let (Some(handle), process) = (running.handle.clone(), running.process.clone()) else { return false };
        let broker = Arc::clone(&running.broker);
        let mut stopping = handle.watch_stopping();
        process.spawn(Box::pin(async move {
            drop(stopping.wait_for(|stopping| *stopping).await);
            broker.begin_stop();
        }));
        process.clone().spawn(Box::pin(async move {
            handle.stop().await;
            process.report(Report::Stopped);
        }));
        true
    }

    /// A node has stopped. It starts again soon.
    pub(crate) fn stopped(&mut self, node: NodeId) {
        self.crash(node, Crash::ProcessOnly);
    }

    /// Cuts links of a node. Returns whether there was a link to cut.
    fn cut_links(&mut self, kind: FaultKind, node: NodeId) -> bool {
        let others: Vec<NodeId> = self.node_ids().into_iter().filter(|other| *other != node).collect();
        let cut: Vec<NodeId> =
            if kind == FaultKind::Isolate { others } else { self.chance.pick(&others).into_iter().collect() };
        for other in &cut {
            self.links.cut(node, *other);
            if kind != FaultKind::CutOneWay {
                self.links.cut(*other, node);
            }
        }

        let length = self.chance.between(100_000, 2_500_000);
        // The confirmation of a catalogue is valid for longer.
        let more = if self.settings.focus == Some(Focus::CutOff) { 4 * BOUND_MICROS / 3 } else { 0 };
        self.schedule.after(length + more, Event::FaultEnd(FaultEnd::JoinLinks));
        !cut.is_empty()
    }

    /// Stops the machine during one of its next disk operations, which may belong to its next
    /// start.
    fn crash_in_operation(&mut self, node: NodeId, seed: u64) {
        let after = self.chance.below(40);
        let Some(state) = self.nodes.get(&node) else { return };
        state.disk.stop_at(state.disk.changes().saturating_add(after));
        let crash = match seed % 4 {
            0 => Crash::LoseUnsynced,
            1 => Crash::ProcessOnly,
            _ => Crash::PowerCut { seed },
        };
        self.doomed.insert(node, crash);
    }

    /// Kills the process of a follower that has unsynced writes, and restarts it at once. The
    /// entries that the follower then acknowledges may be in its page cache only. Soon afterwards
    /// its power is cut while the leader is unreachable.
    fn revive(&mut self) {
        let group = self.any_group(1);
        let Some((leader, _)) = self.leader(group) else { return };
        let followers: Vec<NodeId> = self.node_ids().into_iter().filter(|node| *node != leader).collect();
        let has_unsynced = |node: &NodeId| {
            let unsynced = self.nodes.get(node).map(|state| state.disk.unsynced(RAFT_LOG.as_ref()));
            unsynced.is_some_and(|unsynced| unsynced.is_ok_and(|unsynced| unsynced > 0))
        };
        let unsynced = followers.iter().copied().find(has_unsynced);
        let Some(node) = unsynced.or_else(|| self.chance.pick(&followers)) else { return };

        // The leader cannot reach the other followers for a while. Otherwise they would have the
        // entries too.
        for other in self.node_ids() {
            if other != node && other != leader {
                self.links.cut(leader, other);
                self.links.cut(other, leader);
            }
        }

        self.kill(node, Crash::ProcessOnly);
        self.restart(node);
        let delay = self.chance.between(5_000, 250_000);
        self.schedule.after(delay, Event::FaultEnd(FaultEnd::CutRevived { node, leader }));
    }

    /// Executes the second part of a fault.
    ///
    /// # Errors
    /// The cluster has given the id of a node to a second machine.
    pub(crate) fn fault_ends(&mut self, end: FaultEnd) -> Result<(), Violation> {
        if self.calm {
            return Ok(());
        }
        match end {
            FaultEnd::JoinLinks => self.links.join(),
            FaultEnd::DiskWorks { node } => self.disk_works(node),
            FaultEnd::DiskHasSpace { node } => self.free_disk(node),
            FaultEnd::KillAgain { node } => self.crash(node, Crash::ProcessOnly),
            FaultEnd::CutAll => self.cut_all_power(),
            FaultEnd::OutageOver => self.end_long_outage(),
            FaultEnd::DuringSplit { node } => self.strike_split(node),
            FaultEnd::DecideAboutFailed { node } => self.decide_about_failed(node),
            FaultEnd::SecondMachineGone => return self.end_second_machine(),
            FaultEnd::CutRevived { node, leader } => {
                self.links.join();
                for other in self.node_ids() {
                    if other != leader {
                        self.links.cut(leader, other);
                        self.links.cut(other, leader);
                    }
                }

                let is_running = self.running(node).is_some();
                self.coverage.add(CoverageEvent::ReviveThenCut, u64::from(is_running));
                self.kill(node, Crash::LoseUnsynced);
                self.restart(node);
                let length = self.chance.between(500_000, 2_500_000);
                self.schedule.after(length, Event::FaultEnd(FaultEnd::JoinLinks));
            }
        }
        Ok(())
    }
}
