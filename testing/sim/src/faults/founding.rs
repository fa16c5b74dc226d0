//! Runs whose nodes found their cluster by the founding rule.
//!
//! 1. Until a raft group has its first leader, machines crash, links are cut, and one disk may be wiped.
//! 2. Every later start has the same configuration, also on an empty disk. A node that is added lists
//!    the first hosts and itself.
//! 3. A checker demands that all disks belong to one cluster, and that every host is among its founders.
//!
//! A second wiped disk could take the majority of a cluster that is founded just then. A scenario in
//! `tests/nodes/founding.rs` covers that.

use tidelog_engine::storage::sim_disk::Crash;
use tidelog_node::runtime::{FoundingPlan, NodeHandle, Start};
use tidelog_wire::ids::NodeId;

use crate::coverage::CoverageEvent;
use crate::oracle::Violation;
use crate::settings::FaultKind;
use crate::world::{Event, World};

/// No more troubles begin after this time, so that the rest of the run has a cluster.
const TROUBLE_MICROS: u64 = 2_500_000;
/// What happens during the founding.
const TROUBLES: [FaultKind; 8] = [
    FaultKind::KillProcess,
    FaultKind::LoseUnsynced,
    FaultKind::CutPower,
    FaultKind::DieInOperation,
    FaultKind::DieInOperation,
    FaultKind::CutLink,
    FaultKind::CutOneWay,
    FaultKind::Isolate,
];

impl World {
    /// How `node` starts: by the rule if this run follows it, and `otherwise` as given.
    pub(crate) fn start_of(&self, node: NodeId, otherwise: Start) -> Start {
        if !self.settings.founds_by_rule {
            return otherwise;
        }

        let hosts = (0..self.settings.nodes).map(NodeId).chain([node]).collect();
        Start::ByRule(FoundingPlan { hosts, ..FoundingPlan::default() })
    }

    /// Begins one trouble and schedules the next, until the cluster has a leader.
    pub(crate) fn disturb_founding(&mut self) {
        if self.coverage.of(CoverageEvent::Elected) > 0 || self.schedule.now().0 > TROUBLE_MICROS {
            return;
        }

        let delay = self.chance.duration(350_000);
        self.schedule.after(delay, Event::DisturbFounding);
        let nodes = self.node_ids();
        let (Some(node), Some(kind)) = (self.chance.pick(&nodes), self.chance.pick(&TROUBLES)) else {
            return;
        };
        let has_wiped = self.coverage.of(CoverageEvent::FoundingWiped) > 0;

        if self.settings.focus.is_none() && self.settings.nodes >= 3 && !has_wiped && self.chance.one_in(3) {
            // The decider is the most interesting one.
            let node = if self.chance.one_in(3) { NodeId(0) } else { node };
            if self.prevents_second_cluster(node) {
                return;
            }

            self.trace.note(self.schedule.now(), "wipe_in_founding", &[("node", node.get())]);
            self.coverage.note(CoverageEvent::FoundingWiped);
            self.kill(node, Crash::LoseUnsynced);
            self.oracles.raft_logs.lost(node);
            self.oracles.amnesia.lost(node);
            self.copies.remove(&node);
            return self.join_with_new_disk(node);
        }

        self.trace.note(self.schedule.now(), kind.name(), &[("node", node.get())]);
        let struck = self.strike(kind, node);
        self.coverage.add(CoverageEvent::FoundingDisturbed, u64::from(struck));
    }

    /// Compares the catalogues of the running nodes.
    ///
    /// # Errors
    /// They belong to two clusters, or one was founded without a host.
    pub(crate) fn check_founding(&self) -> Result<(), Violation> {
        const PROPERTY: &str = "all hosts found one cluster";
        let mut first = None;
        for node in self.node_ids().into_iter().filter(|_| self.settings.founds_by_rule) {
            let Some(catalogue) = self.handle(node).map(NodeHandle::catalogue) else { continue };
            let Some(origin) = catalogue.origin() else { continue };
            if let Some(host) =
                (0..self.settings.nodes).find(|host| catalogue.member(NodeId(*host)).is_none())
            {
                return Err(Violation::of(
                    PROPERTY,
                    format!("node {node} has a cluster without node {host}"),
                ));
            }

            let (other, known) = *first.get_or_insert((node, origin));
            if known != origin {
                let seen = format!("node {node} has the origin {origin}, and node {other} has {known}");
                return Err(Violation::of(PROPERTY, seen));
            }
        }
        Ok(())
    }
}
