//! What the cluster would lose with the data directory of a node.
//!
//! Before the cluster gives up a directory, somebody must know which raft groups may need its replicas, and
//! what these raft groups store. This file answers both questions from the catalogue (the cluster's
//! metadata). It only reads, and changes no replicated state.
//!
//! Not here: whether a raft group can do without a replica. Only its leader knows that
//! (`tidelog_node::runtime`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::group_placement::GroupPlacement;
use super::node_state::NodeState;
use crate::channels::Channel;
use crate::machine::catalogue::Catalogue;

impl Catalogue {
    /// The replicas in the listed directory of `node` that their raft groups may need; the oldest one of each
    /// group.
    ///
    /// Two kinds of raft groups need no replica: an unused raft group without a member on another node, and a
    /// lost raft group that never had this replica as a member.
    #[must_use]
    pub fn replicas_at_stake(&self, node: NodeId) -> BTreeMap<GroupId, ReplicaId> {
        let mut found = BTreeMap::new();
        if self.node_state(node) == Some(NodeState::Removed) {
            return found;
        }

        let in_use = self.groups_in_use();
        for (group, placement) in self.groups() {
            let left = || placement.replicas.iter().filter(|(_, one)| !self.is_retired(one.incarnation));
            let Some((own, _)) = left().find(|(_, one)| one.node == node) else { continue };
            let has_content =
                group == GroupId::META || in_use.contains(&group) || self.claims_of(group).next().is_some();
            let matters = match self.is_group_lost(group) {
                true => has_content && is_member(placement, *own),
                false => has_content || left().any(|(id, one)| one.node != node && is_member(placement, *id)),
            };

            if matters {
                found.insert(group, *own);
            }
        }
        found
    }

    /// Names what these raft groups store, such as `records of orders (0, 2)`. The text is short, also for
    /// thousands of partitions.
    #[must_use]
    pub fn content_of(&self, groups: &BTreeSet<GroupId>) -> String {
        let live = self.channels().filter(|channel| channel.is_live());
        let logs = live.flat_map(Channel::logs).filter(|(_, group)| groups.contains(group));
        let affected = self.affected(logs.map(|(log, _)| log));
        let has_claims = groups.iter().any(|group| self.claims_of(*group).next().is_some());
        let parts = [
            groups.contains(&GroupId::META).then(|| "changes of the catalogue".to_owned()),
            (affected.partition_count > 0).then(|| format!("records of {affected}")),
            has_claims.then(|| "the state of consumer groups or transactions".to_owned()),
        ];
        let all = parts.into_iter().flatten().reduce(|all, part| format!("{all}; {part}"));
        all.unwrap_or_else(|| "the majority of a raft group that has no records yet".to_owned())
    }
}

/// Whether the last report names the replica. Before any report, the first members count.
fn is_member(placement: &GroupPlacement, replica: ReplicaId) -> bool {
    let is_first = || placement.genesis.iter().any(|(first, _)| *first == replica);
    placement.reported.as_ref().map_or_else(is_first, |members| members.names(replica))
}
