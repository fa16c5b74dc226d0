//! Zones: which zones are declared, and how the nodes are spread over them.
//!
//! The machines of a zone can fail together, so one zone should not have a majority of a raft group's voters.
//! A misspelled name would look like a zone of its own, in which a second voter seems safe. So zones must be
//! declared:
//!
//! 1. The first *founder* (one of the nodes with which the cluster began) that registers with a list of zones
//!    declares them. Later zones need a command.
//! 2. A node names its zone in each registration. The catalogue (the cluster's metadata) refuses a zone that
//!    is not declared.
//! 3. [`ZoneLayout`] says how many voters of a raft group one zone may have.
//!
//! The first checkpoint has no zones, because each founder writes it alone, and their configurations may
//! differ.
//!
//! Not here: the moves that follow from a layout (`tidelog_node::placement`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::ids::NodeId;
use tidelog_wire::zones::{ZONES_MAX, is_zone_name};

use super::command::NodeRecord;
use crate::machine::catalogue::Catalogue;
use crate::outcome::{Outcome, Refusal};

impl Catalogue {
    /// The declared zones.
    #[must_use]
    pub fn zones(&self) -> &BTreeSet<String> {
        &self.zones
    }

    /// The zone of a node, if it has registered with one.
    #[must_use]
    pub fn zone_of(&self, node: NodeId) -> Option<&str> {
        self.node(node)?.zone.as_deref()
    }

    /// The zones of the active nodes, including those that are down.
    #[must_use]
    pub fn zone_layout(&self) -> ZoneLayout<'_> {
        let active = self.members().filter(|(_, node)| node.takes_part());
        ZoneLayout::new(active.map(|(node, _)| (node, self.zone_of(node))).collect())
    }

    pub(crate) fn add_zone(&mut self, zone: String) -> Result<Outcome, Refusal> {
        if !is_zone_name(&zone) || self.zones.len() >= ZONES_MAX && !self.zones.contains(&zone) {
            return Err(Refusal::InvalidZone);
        }
        self.zones.insert(zone);
        Ok(Outcome::Noted)
    }

    pub(crate) fn remove_zone(&mut self, zone: String) -> Result<Outcome, Refusal> {
        if let Some(record) = self.nodes().find(|record| record.zone.as_ref() == Some(&zone)) {
            return Err(Refusal::ZoneInUse { zone, node: record.node });
        }
        self.zones.remove(&zone);
        Ok(Outcome::Noted)
    }
}

/// Refuses a node whose zone is not among the `declared` ones.
pub(super) fn check_zone(record: &NodeRecord, declared: &BTreeSet<String>) -> Result<(), Refusal> {
    if declared.len() > ZONES_MAX || !declared.iter().all(|zone| is_zone_name(zone)) {
        return Err(Refusal::InvalidZone);
    }
    match record.zone.clone().filter(|zone| !declared.contains(zone)) {
        Some(zone) => Err(Refusal::UndeclaredZone { node: record.node, zone, declared: declared.clone() }),
        None => Ok(()),
    }
}

/// The zones of some nodes. The nodes without a zone count as one more zone. So in a cluster without zones, every
/// choice of nodes is as good as any other.
#[derive(Clone, Debug)]
pub struct ZoneLayout<'a> {
    zones: BTreeMap<NodeId, Option<&'a str>>,
    /// Number of nodes in each zone.
    sizes: BTreeMap<Option<&'a str>, usize>,
}

impl<'a> ZoneLayout<'a> {
    fn new(zones: BTreeMap<NodeId, Option<&'a str>>) -> Self {
        let mut sizes = BTreeMap::new();
        for zone in zones.values() {
            *sizes.entry(*zone).or_default() += 1;
        }
        Self { zones, sizes }
    }

    /// The layout after the removal of `node`.
    #[must_use]
    pub fn without(&self, node: NodeId) -> Self {
        let mut zones = self.zones.clone();
        zones.remove(&node);
        Self::new(zones)
    }

    /// Number of nodes.
    #[must_use]
    pub fn nodes(&self) -> usize {
        self.zones.len()
    }

    /// Whether the nodes are in more than one zone.
    #[must_use]
    pub fn has_several_zones(&self) -> bool {
        self.sizes.len() > 1
    }

    /// The most voters in one zone, if a group with so many `voters` is spread as evenly as the nodes allow.
    #[must_use]
    pub fn share(&self, voters: usize) -> usize {
        let places = |share: usize| self.sizes.values().map(|size| share.min(*size)).sum::<usize>();
        (1..voters).find(|share| places(*share) >= voters).unwrap_or(voters)
    }

    /// Whether a group with so many `voters` can be placed so that it keeps a majority without any one zone.
    #[must_use]
    pub fn can_spread(&self, voters: usize) -> bool {
        self.share(voters) * 2 < voters
    }

    /// How many of `nodes` are in the zone of `node`.
    #[must_use]
    pub fn in_zone_of(&self, node: NodeId, nodes: &[NodeId]) -> usize {
        let zone = self.zones.get(&node);
        nodes.iter().filter(|other| self.zones.get(other) == zone).count()
    }

    /// The first `count` of the `candidates` that leave no zone with more than its share. Fewer if the candidates
    /// lack a zone.
    #[must_use]
    pub fn choose(&self, candidates: impl IntoIterator<Item = NodeId>, count: usize) -> Vec<NodeId> {
        let share = self.share(count);
        let mut chosen = Vec::new();
        for node in candidates {
            if chosen.len() < count && self.in_zone_of(node, &chosen) < share {
                chosen.push(node);
            }
        }
        chosen
    }
}
