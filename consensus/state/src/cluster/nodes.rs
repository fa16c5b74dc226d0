//! Nodes: their identity, and how they join and leave.
//!
//! A node that comes back with a new disk has forgotten its votes and entries. If it took part under its old
//! replica ids, raft could lose committed entries.
//!
//! So each data directory has a random id, its *incarnation*, and a node runs only replicas that belong to
//! its current directory. If the node comes with another directory, the catalogue (the cluster's metadata)
//! gives up the old replicas, and creates new replicas on the node. The old incarnation can never rejoin.
//!
//! There are two exceptions. A node that is being drained gets no new replicas. And a raft group whose data
//! was only in the old directory is marked as lost, because a new replica would have nothing to copy from.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::seeded;
use tidelog_messages::access::UserKeys;
use tidelog_wire::ids::{GroupId, Incarnation, NodeId, ReplicaId};

use super::command::{NodeRecord, WantedRole};
use super::group_placement::{Replica, UNBOUND};
use super::node_state::{Node, NodeEvent, NodeState};
use super::zones::check_zone;
use crate::access::AccessChange;
use crate::machine::catalogue::{Catalogue, count};
use crate::outcome::{Outcome, Refusal};

/// Maximum number of nodes in the catalogue, including removed ones.
pub const NODES_MAX: u32 = 1024;
/// Maximum number of current nodes. Each has a replica of the meta group, and briefly two while
/// that replica is replaced.
pub(super) const NODES_AT_A_TIME_MAX: u32 = 63;
/// Maximum number of retired incarnations during the lifetime of a cluster.
pub const INCARNATIONS_RETIRED_MAX: u32 = 65_536;

impl Catalogue {
    /// The catalogue of a new cluster of these directories. Unlike that of a bootstrap, it names them from
    /// the beginning, so no other directory is a member. Its origin is that of the lowest node.
    ///
    /// # Errors
    /// One of the `users` is not valid.
    pub fn founded(
        data_groups: &[GroupId],
        founders: &BTreeMap<NodeId, Incarnation>,
        users: &BTreeMap<String, UserKeys>,
    ) -> Result<Self, Refusal> {
        let mut catalogue = Self::genesis(data_groups, &founders.keys().copied().collect::<Vec<_>>());
        for (node, incarnation) in founders {
            catalogue.bind_origin(*incarnation);
            if let Some(known) = catalogue.nodes.get_mut(node) {
                known.incarnation = *incarnation;
            }

            let replicas =
                catalogue.groups.values_mut().flat_map(|placement| placement.replicas.values_mut());
            for replica in replicas.filter(|replica| replica.node == *node) {
                replica.incarnation = *incarnation;
            }
        }

        for (name, keys) in users {
            catalogue.change_access(AccessChange::SetUser { name: name.clone(), keys: keys.clone() })?;
        }
        Ok(catalogue)
    }

    /// The record of a node. It exists from registration to removal.
    #[must_use]
    pub fn node(&self, node: NodeId) -> Option<&NodeRecord> {
        self.nodes.get(&node)?.record.as_ref()
    }

    /// The records of all nodes that are registered and not removed.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values().filter_map(|node| node.record.as_ref())
    }

    /// All nodes, including removed ones.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.nodes.iter().map(|(id, node)| (*id, node))
    }

    /// A node, even if it is removed.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&Node> {
        self.nodes.get(&node)
    }

    /// The state of a node.
    #[must_use]
    pub fn node_state(&self, node: NodeId) -> Option<NodeState> {
        self.nodes.get(&node).map(|node| node.state)
    }

    /// The incarnation of the first node that the catalogue registered. It distinguishes this
    /// cluster from another one with the same authority.
    #[must_use]
    pub fn origin(&self) -> Option<Incarnation> {
        self.origin
    }

    /// Whether the incarnation is retired.
    #[must_use]
    pub fn is_retired(&self, incarnation: Incarnation) -> bool {
        self.retired.contains(&incarnation)
    }

    /// Registers a node. The record replaces one of an earlier start with the same data directory.
    /// The first record of a genesis node binds its replicas to its incarnation.
    pub(crate) fn register(&mut self, record: NodeRecord) -> Result<Outcome, Refusal> {
        let node = record.node;
        let found = record.incarnation;
        self.refuse_retired(&record)?;

        let known = self.nodes.get_mut(&node).ok_or(Refusal::UnknownNode { node })?;
        if known.state == NodeState::Removed {
            return Err(Refusal::NodeState { node, state: known.state });
        }
        if known.incarnation != found && known.incarnation != UNBOUND {
            return Err(Refusal::OtherIncarnation { node, found, known: known.incarnation });
        }

        // One start is one process. Another process that reports the same start runs on a copy of
        // the directory.
        let newer = |known: &&NodeRecord| {
            known.boot_epoch > record.boot_epoch
                || known.boot_epoch == record.boot_epoch && known.session != record.session
        };
        if let Some(newer) = known.record.as_ref().filter(newer) {
            return Err(Refusal::StaleNode { node, found: record.boot_epoch, known: newer.boot_epoch });
        }

        let binds = known.incarnation == UNBOUND;
        // Only now, because an old copy of a directory must learn that it is one, whatever its zone.
        let declares = known.record.is_none() && self.zones.is_empty();
        check_zone(&record, if declares { &record.zones } else { &self.zones })?;
        if declares {
            self.zones.clone_from(&record.zones);
        }

        known.incarnation = found;
        known.record = Some(record);
        self.bind_origin(found);
        if binds {
            for placement in self.groups.values_mut() {
                for replica in placement.replicas.values_mut().filter(|replica| replica.node == node) {
                    replica.incarnation = found;
                }
            }
        }
        Ok(Outcome::NodeRegistered)
    }

    fn refuse_retired(&self, record: &NodeRecord) -> Result<(), Refusal> {
        let node = record.node;
        let incarnation = record.incarnation;
        if self.is_retired(incarnation) || incarnation == UNBOUND {
            return Err(Refusal::IncarnationRetired { node, incarnation });
        }
        Ok(())
    }

    /// Adds a node, or a known node with a new data directory. If the directory is the known one,
    /// only the record changes.
    pub(crate) fn join(&mut self, record: NodeRecord) -> Result<Outcome, Refusal> {
        self.refuse_retired(&record)?;
        let node = record.node;
        let incarnation = record.incarnation;
        let known = self.nodes.get(&node).map(|known| (known.incarnation, known.state));
        if let Some((before, state)) = known
            && before == incarnation
            && state != NodeState::Removed
        {
            return self.register(record);
        }

        check_zone(&record, &self.zones)?;
        if known.is_none() && count(self.nodes.len()) >= NODES_MAX {
            return Err(Refusal::TooManyNodes { max: NODES_MAX });
        }

        let here = |(_, known): &(NodeId, &Node)| known.state != NodeState::Removed;
        let comes = known.is_none_or(|(_, state)| state == NodeState::Removed);
        if comes && count(self.members().filter(here).count()) >= NODES_AT_A_TIME_MAX {
            return Err(Refusal::TooManyNodes { max: NODES_AT_A_TIME_MAX });
        }
        if count(self.retired.len()) >= INCARNATIONS_RETIRED_MAX {
            return Err(Refusal::Exhausted { counter: "retired data directories".to_owned() });
        }

        let state = known.map_or(NodeState::Removed, |(_, state)| state);
        let state = state.after(NodeEvent::Joined).ok_or(Refusal::NodeState { node, state })?;
        if let Some((before, _)) = known.filter(|(before, _)| *before != UNBOUND) {
            self.retired.insert(before);
        }

        self.bind_origin(incarnation);
        self.nodes.insert(node, Node { state, incarnation, record: Some(record) });
        self.replace_replicas(node, incarnation, state)?;
        debug_assert!(
            self.replicas_of(node)
                .all(|(_, _, replica)| replica.want == WantedRole::Gone || replica.incarnation == incarnation),
            "a node keeps only replicas of its current data directory"
        );
        debug_assert!(
            self.data_groups().filter_map(|group| self.group(group)).all(|placement| {
                placement.replicas.is_empty() || placement.replicas.values().any(|one| one.node != node)
            }),
            "a new replica of a data group has another node to copy from"
        );
        Ok(Outcome::NodeRegistered)
    }

    /// Gives up all replicas of the node's earlier incarnation and creates a new replica for each.
    /// The meta group gets one on every node. A group without data on other nodes is lost, because no
    /// replica has the data for a new one.
    fn replace_replicas(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        state: NodeState,
    ) -> Result<(), Refusal> {
        let mut wanted: Vec<(GroupId, WantedRole)> = Vec::new();
        let without_data: BTreeSet<GroupId> =
            self.data_groups().filter(|group| self.is_without_data(*group)).collect();
        for (group, placement) in &mut self.groups {
            let is_lost = *group != GroupId::META
                && (without_data.contains(group)
                    || placement.replicas.values().all(|replica| replica.node == node))
                && !seeded!(WaitForLostGroup);
            if is_lost {
                placement.abandon();
                continue;
            }

            let mut want = (*group == GroupId::META).then_some(WantedRole::Learner);
            for replica in placement.replicas.values_mut().filter(|replica| replica.node == node) {
                if replica.want != WantedRole::Gone {
                    want = Some(replica.want);
                }
                replica.want = WantedRole::Gone;
            }
            wanted.extend(want.map(|want| (*group, want)));
        }

        if state == NodeState::Draining {
            return Ok(());
        }

        for (group, want) in wanted {
            let id = self.mint_replica()?;
            if let Some(placement) = self.groups.get_mut(&group) {
                placement.replicas.insert(id, Replica { node, incarnation, want });
            }
        }
        Ok(())
    }

    /// Whether a group has no logs, and the disks of all its members are gone. Its other replicas were only
    /// placed, and would wait for a leader forever. A member that lost a part of its state may still have
    /// committed offsets of consumers.
    fn is_without_data(&self, group: GroupId) -> bool {
        let Some(placement) = self.groups.get(&group) else { return false };
        let is_gone = |replica: &ReplicaId| {
            placement.replicas.get(replica).is_some_and(|known| self.is_retired(known.incarnation))
        };
        let are_members_gone = match &placement.reported {
            Some(members) => {
                [&members.voters, &members.outgoing, &members.learners].into_iter().flatten().all(is_gone)
            }
            // Only the first members can have begun the group. A group from before a recovery may have
            // had other members since.
            None => {
                let is_first = |replica: &ReplicaId| self.assigned_since_recovery(*replica);
                placement.genesis.iter().all(|(replica, _)| is_first(replica) && is_gone(replica))
            }
        };
        are_members_gone && self.load.get(&group).is_none_or(|logs| *logs == 0)
    }

    /// Drains a node. The caller checked before that this is safe, but since then channels may have been
    /// created, or the other nodes may have been drained.
    pub(crate) fn drain(&mut self, node: NodeId) -> Result<Outcome, Refusal> {
        let active = |(id, known): &(NodeId, &Node)| *id != node && known.state == NodeState::Active;
        let left = self.members().filter(active).count();
        let takes_part = self.node_state(node) == Some(NodeState::Active);
        let needed = self.asks_for_more(left).map_or(1, |(_, copies)| copies);
        if takes_part && count(left) < needed {
            return Err(Refusal::TooFewNodes { nodes: count(left), needed });
        }
        self.move_node(node, NodeEvent::DrainAsked)
    }

    /// Cancels a drain. Replicas that are already leaving still leave, and new ones are placed
    /// later. The replica of the meta group leaves last. Without it the node no longer receives the
    /// catalogue, so from then on the drain cannot be cancelled.
    pub(crate) fn keep(&mut self, node: NodeId) -> Result<Outcome, Refusal> {
        let meta = self.groups.get(&GroupId::META);
        let replica = meta.and_then(|placement| placement.on(node).map(|(id, _)| id));
        if self.node_state(node) == Some(NodeState::Draining) && replica.is_none() {
            return Err(Refusal::NodeLeaves { node });
        }

        let reported = meta.and_then(|placement| placement.reported.as_ref());
        let is_member = replica.zip(reported).is_some_and(|(replica, reported)| reported.names(replica));
        self.move_node(node, NodeEvent::KeepAsked)?;
        if is_member { self.move_node(node, NodeEvent::Admitted) } else { Ok(Outcome::Noted) }
    }

    pub(crate) fn forget(&mut self, node: NodeId) -> Result<Outcome, Refusal> {
        let replicas = self.replicas_of(node).count();
        if replicas > 0 {
            return Err(Refusal::NodeNotEmpty { node, replicas: count(replicas) });
        }
        if count(self.retired.len()) >= INCARNATIONS_RETIRED_MAX {
            return Err(Refusal::Exhausted { counter: "retired data directories".to_owned() });
        }

        let outcome = self.move_node(node, NodeEvent::Forgotten)?;
        self.balance.settings.without_leaders.remove(&node);
        if let Some(known) = self.nodes.get_mut(&node) {
            known.record = None;
            if known.incarnation != UNBOUND {
                self.retired.insert(known.incarnation);
            }
        }
        Ok(outcome)
    }

    pub(super) fn move_node(&mut self, node: NodeId, event: NodeEvent) -> Result<Outcome, Refusal> {
        let known = self.nodes.get_mut(&node).ok_or(Refusal::UnknownNode { node })?;
        let state = known.state;
        known.state = state.after(event).ok_or(Refusal::NodeState { node, state })?;
        Ok(Outcome::Noted)
    }

    /// All replicas on a node, including intended ones and those that are to leave.
    pub fn replicas_of(&self, node: NodeId) -> impl Iterator<Item = (GroupId, ReplicaId, &Replica)> {
        self.groups.iter().flat_map(move |(group, placement)| {
            let of_node = placement.replicas.iter().filter(move |(_, replica)| replica.node == node);
            of_node.map(|(id, replica)| (*group, *id, replica))
        })
    }
}
