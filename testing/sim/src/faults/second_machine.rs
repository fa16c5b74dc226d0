//! A second machine with the id of a node: somebody has copied the configuration and the certificate of
//! a node, and starts the copy while the node is down for a moment.
//!
//! The cluster must refuse the second machine, because the first one still has its data. Once it is
//! gone, the first one must be a member as before.

use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_node::runtime::{NodeHandle, Start};
use tidelog_wire::ids::{Incarnation, NodeId};

use super::FaultEnd;
use crate::coverage::CoverageEvent;
use crate::node::SimNode;
use crate::oracle::Violation;
use crate::world::{Event, World};

/// The second machine is gone this long after the node went down. The cluster lets another machine take
/// over an id after 5 s.
const GONE_MICROS: u64 = 4_000_000;

/// A second machine, which is running.
#[derive(Debug)]
pub(crate) struct SecondMachine {
    machine: SimNode,
    /// The data directory of the node that is down.
    incarnation: Incarnation,
}

impl World {
    /// Kills a random node, and starts a machine with its id and an empty disk.
    pub(super) fn start_second_machine(&mut self) {
        let nodes = self.node_ids();
        let Some(node) = self.chance.pick(&nodes) else { return };
        let catalogue = self.best_catalogue();
        let is_member = catalogue.is_some_and(|(_, catalogue)| self.is_whole(&catalogue, node));
        let known = self.handle(node).map(NodeHandle::identity).filter(|_| is_member);
        let Some(known) = known.filter(|_| self.focused.second_machine.is_none()) else { return };
        self.trace.note(self.schedule.now(), "second_machine", &[("node", node.get())]);
        self.coverage.note(CoverageEvent::SecondMachine);
        self.kill(node, Crash::ProcessOnly);

        let start = self.start_of(node, Start::Join);
        let mut machine = SimNode::new(node, SimDisk::new(self.chance.draw()), start);
        // It has a correct clock.
        self.oracles.log_start.clock(node, 0);

        let Some(state) = self.nodes.get_mut(&node) else { return };
        machine.sessions = state.sessions;
        machine.start(&self.settings, &self.processes, &self.links, &self.store);
        state.sessions = machine.sessions;
        self.focused.second_machine = Some(SecondMachine { machine, incarnation: known.incarnation });
        let length = self.chance.between(300_000, GONE_MICROS);
        self.schedule.after(length, Event::FaultEnd(FaultEnd::SecondMachineGone));
    }

    /// Whether a second machine runs with the id of this node, so that the node cannot start.
    pub(crate) fn is_taken(&self, node: NodeId) -> bool {
        self.focused.second_machine.as_ref().is_some_and(|second| second.machine.id == node)
    }

    /// Ends the second machine, and starts the node again.
    ///
    /// # Errors
    /// The cluster has given the id of the node to the second machine.
    pub(crate) fn end_second_machine(&mut self) -> Result<(), Violation> {
        let Some(SecondMachine { machine, incarnation }) = self.focused.second_machine.take() else {
            return Ok(());
        };
        let node = machine.id;
        self.links.leave(node);

        let remains = machine.running.as_ref().map(|running| self.processes.kill(running.process.number));
        machine.disk.crash(Crash::LoseUnsynced);
        drop(remains);

        let known = self.newest_catalogue();
        let known =
            known.as_ref().and_then(|catalogue| catalogue.member(node)).map(|known| known.incarnation);
        if known.is_some_and(|known| known != incarnation) {
            let seen = format!("a second machine has taken over the id of node {node} within seconds");
            return Err(Violation::of("a node id belongs to one machine", seen));
        }

        self.restart(node);
        Ok(())
    }
}
