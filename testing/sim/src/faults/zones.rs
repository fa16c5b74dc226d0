//! The loss of a whole zone.
//!
//! Among other faults, a zone is lost at any moment, and the usual checks apply. A run with the focus on zones also
//! demands progress:
//! 1. It waits until all nodes run and the cluster plans no more moves. The voters must be spread then.
//! 2. It cuts the power of one zone.
//! 3. Every raft group must have a leader, and producers must get acknowledgements. Only then the zone returns.
//!
//! In a run with slow machines, these become slow when the first zone is lost, and stay so.

use std::collections::BTreeSet;

use tidelog_engine::storage::sim_disk::Crash;
use tidelog_node::placement::{is_settled, plan};
use tidelog_state::cluster::WantedRole;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, NodeId};

use crate::coverage::CoverageEvent;
use crate::environment::processes::Slowness;
use crate::oracle::{Violation, zone_spread};
use crate::schedule::Micros;
use crate::world::World;

/// After this time, no answer from before the loss is on its way, and the others have noticed the loss.
const NOTICED_MICROS: u64 = 2_000_000;
/// The cluster must work again within this time.
const PROGRESS_MICROS: u64 = 12_000_000;
/// The same on slow machines.
const SLOW_PROGRESS_MICROS: u64 = 25_000_000;

/// A zone that is down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outage {
    zone: Option<char>,
    since: Micros,
    /// The number of acknowledged batches when the loss was noticed.
    acknowledged: u64,
}

impl World {
    /// Cuts the power of all machines in the zone of `node`. Returns whether one of them was running.
    pub(super) fn lose_zone(&mut self, node: NodeId) -> bool {
        let nodes = self.nodes_in(self.settings.zone_of(node));
        let was_running = nodes.iter().any(|node| self.handle(*node).is_some());
        for node in nodes {
            let seed = self.chance.draw();
            self.crash(node, Crash::PowerCut { seed });
        }
        was_running
    }

    /// Takes the next step of a run with the focus on zones.
    pub(super) fn lose_zones_in_turn(&mut self) -> Result<(), Violation> {
        let now = self.schedule.now();
        let acknowledged = self.oracles.acknowledged_durability.count();
        let Some(outage) = self.focused.outage else { return self.begin_outage() };
        if now < outage.since.after(NOTICED_MICROS) {
            self.focused.outage = Some(Outage { acknowledged, ..outage });
            return Ok(());
        }

        let catalogue = self.newest_catalogue();
        let mut groups = catalogue.iter().flat_map(|catalogue| catalogue.groups()).map(|(group, _)| group);
        let unled = groups.find(|group| !self.leader(*group).is_some_and(|(_, status)| status.serves));
        let (survived, limit) = match self.settings.slowness {
            None => (CoverageEvent::ZoneSurvived, PROGRESS_MICROS),
            Some(Slowness::Disks { .. }) => (CoverageEvent::SlowDisksSurvived, SLOW_PROGRESS_MICROS),
            Some(Slowness::Processors { .. }) => {
                (CoverageEvent::SlowProcessorsSurvived, SLOW_PROGRESS_MICROS)
            }
        };

        if unled.is_none() && acknowledged > outage.acknowledged {
            self.coverage.note(survived);
            self.focused.outage = None;
            self.nodes_in(outage.zone).into_iter().for_each(|node| self.restart(node));
        } else if now > outage.since.after(limit) {
            let seen =
                format!("zone {:?} is down: no acknowledgement, or no leader of {unled:?}", outage.zone);
            return Err(Violation::of("writes go on without a zone", seen));
        }
        Ok(())
    }

    fn begin_outage(&mut self) -> Result<(), Violation> {
        let (Some(nodes), Some((_, catalogue))) = (self.stable_members(), self.best_catalogue()) else {
            return Ok(());
        };
        let alive: BTreeSet<NodeId> = nodes.iter().copied().collect();
        let is_at_rest = nodes.iter().all(|node| catalogue.node(*node).is_some())
            && catalogue.groups().all(|(_, placement)| is_settled(placement))
            && plan(&catalogue, &alive).is_empty();
        let Some(node) = self.chance.pick(&nodes).filter(|_| is_at_rest) else { return Ok(()) };

        self.check_spread_of(|group| !catalogue.is_splitting(group))?;
        let zone = self.settings.zone_of(node);
        let since = self.schedule.now();
        if self.split_needs_zone(&catalogue, zone) {
            return Ok(());
        }

        self.trace.words(since, "lose_zone", &format!("{zone:?}"));
        self.coverage.note(CoverageEvent::LoseZone);
        if let Some(slowness) = self.settings.slowness {
            self.processes.slow_down(slowness);
        }

        for node in self.nodes_in(zone) {
            let seed = self.chance.draw();
            self.kill(node, Crash::PowerCut { seed });
        }
        self.focused.outage = Some(Outage { zone, since, acknowledged: 0 });
        Ok(())
    }

    /// Whether a group that splits has no majority without `zone`. A child inherits the voters of a parent that was still being
    /// spread over the zones. Its plan is empty, because it may change only after its first election.
    fn split_needs_zone(&self, catalogue: &Catalogue, zone: Option<char>) -> bool {
        catalogue.groups().filter(|(group, _)| catalogue.is_splitting(*group)).any(|(_, placement)| {
            let voters = placement.wanted().filter(|(_, replica)| replica.want == WantedRole::Voter);
            let in_zone = voters.filter(|(_, replica)| self.settings.zone_of(replica.node) == zone);
            in_zone.count() * 2 >= placement.voters()
        })
    }

    /// Checks the voters that the leaders have. It takes the zones from the settings, not from the catalogue.
    pub(crate) fn check_spread(&self) -> Result<(), Violation> {
        self.check_spread_of(|_| true)
    }

    /// The same for some groups. The voters of a group that splits may not move yet, so the end of the run checks them.
    fn check_spread_of(&self, is_checked: impl Fn(GroupId) -> bool) -> Result<(), Violation> {
        let Some(catalogue) = self.newest_catalogue() else { return Ok(()) };
        let active = catalogue.members().filter(|(_, member)| member.takes_part());
        let nodes: Vec<_> = active.map(|(node, _)| self.settings.zone_of(node)).collect();
        let groups = catalogue.groups().map(|(group, _)| group).filter(|group| is_checked(*group));
        for (_, status) in groups.filter_map(|group| self.leader(group)) {
            let voters = status.members.voters.iter().filter_map(|voter| status.members.node_of(*voter));
            let voters: Vec<_> = voters.map(|node| self.settings.zone_of(node)).collect();
            zone_spread::check(status.group, &voters, &nodes)?;
        }
        Ok(())
    }

    fn nodes_in(&self, zone: Option<char>) -> Vec<NodeId> {
        self.node_ids().into_iter().filter(|node| self.settings.zone_of(*node) == zone).collect()
    }
}
