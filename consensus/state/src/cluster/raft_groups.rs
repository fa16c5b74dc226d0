//! Creates raft groups, changes their intended replicas, and records the members that their leaders report.
//!
//! A command may be late, and the cluster may have changed since it was planned. So apply checks each command
//! against the current catalogue (the cluster's metadata). For example, it refuses to retire the last voter
//! of a raft group, and ignores a report that is older than the known report.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::ids::{GroupId, Incarnation, NodeId, RaftIndex, ReplicaId};

use super::command::{MEMBERS_MAX, Replication, WantedRole};
use super::group_placement::{GroupPlacement, LOST_STATE, Replica, ReportedMembers};
use super::node_state::{Node, NodeEvent, NodeState};
use crate::command::{MetaCommand, items};
use crate::machine::catalogue::{Catalogue, count};
use crate::outcome::{Outcome, Refusal};
use crate::versions::GENESIS_VERSION;

/// The largest odd number of voters among `nodes`.
#[must_use]
pub const fn odd(nodes: usize) -> usize {
    match nodes {
        0 => 0,
        nodes => nodes.saturating_sub(1) | 1,
    }
}

/// Maximum number of groups in a cluster, including the meta group.
pub const GROUPS_MAX: u32 = 1025;

impl Catalogue {
    /// The placement of a group or of the meta group.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<&GroupPlacement> {
        self.groups.get(&group)
    }

    /// All groups, the meta group first.
    pub fn groups(&self) -> impl Iterator<Item = (GroupId, &GroupPlacement)> {
        self.groups.iter().map(|(group, placement)| (*group, placement))
    }

    /// The groups whose report about the logs of a channel is missing.
    #[must_use]
    pub fn groups_pending(&self) -> BTreeSet<GroupId> {
        self.pending_reports.keys().copied().collect()
    }

    /// Whether the report can still change the catalogue. A report about logs may be late, after
    /// another node has sent the same.
    #[must_use]
    pub fn awaits(&self, report: &MetaCommand) -> bool {
        if let MetaCommand::ReportSplit { split, .. } = report {
            return self.group(split.plan.child).is_none();
        }

        let MetaCommand::ReportLogs { group, .. } = report else { return true };
        self.pending_reports.contains_key(group)
    }

    /// All raft groups but the meta group, ascending.
    pub fn data_groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.keys().copied().filter(|group| *group != GroupId::META)
    }

    /// The data groups that can hold anything that a client may ask for. Records, cursors and queues are stored with the
    /// logs of live channels. Offsets and transactional ids are stored in the groups that may coordinate.
    ///
    /// Nothing must wait for any other group. It may have no leader for good, for example after the loss of its only node.
    #[must_use]
    pub fn groups_in_use(&self) -> BTreeSet<GroupId> {
        let live = self.channels().filter(|channel| channel.is_live());
        let with_logs = live.flat_map(|channel| channel.groups.iter().copied());
        with_logs.chain(self.data_groups().filter(|group| self.may_coordinate(*group))).collect()
    }

    /// Whether this replica id was ever assigned. If it was and no group knows it, the replica has
    /// left.
    #[must_use]
    pub fn was_replica_minted(&self, replica: ReplicaId) -> bool {
        replica < self.next_replica
    }

    /// Whether a replica that is not in the catalogue has left its group. If so, the node may
    /// delete it with all its data.
    ///
    /// After a recovery from a checkpoint ([`Catalogue::recover_on`]), the catalogue may lack
    /// replicas that were placed before. Only the group itself knows them. So for these, the
    /// group's leader must have reported its members since.
    #[must_use]
    pub fn has_left(&self, group: GroupId, replica: ReplicaId) -> bool {
        // The first replicas of a child have ids from before its split, so an older catalogue knows them.
        let Some(placement) = self.groups.get(&group) else { return false };
        let reported = placement.reported.as_ref();
        self.was_replica_minted(replica)
            && (self.assigned_since_recovery(replica)
                || reported.is_some_and(|members| !members.names(replica)))
    }

    /// Whether a replica can never take part again: its incarnation is retired, or it lost
    /// persisted state.
    #[must_use]
    pub fn is_lost(&self, group: GroupId, replica: ReplicaId) -> bool {
        let known = self.groups.get(&group).and_then(|placement| placement.replicas.get(&replica));
        known.is_some_and(|known| known.incarnation == LOST_STATE || self.is_retired(known.incarnation))
    }

    /// Whether no replica of a group is left. Unlike a group that is only [lost](Self::is_group_lost), no recovery
    /// can continue it.
    #[must_use]
    pub fn is_group_abandoned(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|placement| placement.replicas.is_empty())
    }

    /// Whether all voters of a group are lost, and its records with them. Such a group can never
    /// have a leader again.
    #[must_use]
    pub fn is_group_lost(&self, group: GroupId) -> bool {
        let Some(placement) = self.groups.get(&group) else { return false };
        match &placement.reported {
            Some(members) => members.voters.iter().all(|voter| self.is_lost(group, *voter)),
            // `Catalogue::remove_lost_nodes` clears the first members of such a group.
            None => placement.genesis.is_empty(),
        }
    }

    /// The last remaining voter of a group, if all others are lost. If this one is lost too, no
    /// replica has the data for a new one.
    #[must_use]
    pub fn only_voter(&self, group: GroupId) -> Option<ReplicaId> {
        let placement = self.groups.get(&group)?;
        let voters: BTreeSet<ReplicaId> = match &placement.reported {
            Some(reported) => reported.voters.iter().chain(&reported.outgoing).copied().collect(),
            None => placement
                .wanted()
                .filter(|(_, one)| one.want == WantedRole::Voter)
                .map(|(id, _)| id)
                .collect(),
        };
        let mut left = voters.into_iter().filter(|voter| !self.is_lost(group, *voter));
        left.next().filter(|_| left.next().is_none())
    }

    /// The id of the next group.
    #[must_use]
    pub fn next_group(&self) -> GroupId {
        self.next_group
    }

    /// The intended replica of a group on this data directory of a node.
    #[must_use]
    pub fn replica_on(&self, group: GroupId, node: NodeId, incarnation: Incarnation) -> Option<ReplicaId> {
        let (id, replica) = self.groups.get(&group)?.on(node)?;
        (replica.incarnation == incarnation).then_some(id)
    }

    /// The placement of a group that begins empty, if this replica is one of its first members. It can then build the first checkpoint.
    #[must_use]
    pub fn genesis_of(&self, group: GroupId, replica: ReplicaId, node: NodeId) -> Option<&GroupPlacement> {
        self.group(group)
            .filter(|known| known.genesis.contains(&(replica, node)) && self.parent(group).is_none())
    }

    pub(crate) fn create_group(
        &mut self,
        group: GroupId,
        replication: Replication,
        nodes: &[NodeId],
    ) -> Result<Outcome, Refusal> {
        if group != GroupId::META && group < self.next_group {
            return Ok(Outcome::GroupCreated { group });
        }
        if group != self.next_group {
            return Err(Refusal::GroupOutOfTurn { asked: group, next: self.next_group });
        }

        let nodes: BTreeSet<NodeId> = nodes.iter().copied().collect();
        let replication = match replication {
            Replication::Auto => Replication::Auto,
            Replication::Fixed(replicas) => Replication::fixed(replicas),
        };
        let needed = replication.number().max(1);
        if count(nodes.len()) < needed || nodes.len() > MEMBERS_MAX {
            return Err(Refusal::TooFewNodes { nodes: count(nodes.len()), needed });
        }
        self.begin_group(replication, nodes)
    }

    /// Creates the next group, with a replica on each of `nodes`. An odd number of them are voters
    /// and the first members. If the number of nodes is even, the last one gets a learner.
    fn begin_group(&mut self, replication: Replication, nodes: BTreeSet<NodeId>) -> Result<Outcome, Refusal> {
        if self.groups_left() == 0 {
            return Err(Refusal::TooManyGroups { max: GROUPS_MAX });
        }

        let group = self.next_group;
        let next = crate::machine::catalogue::next_id(group.get(), "group ids")?;
        let count = nodes.len();
        let on: Vec<(NodeId, Incarnation)> = nodes
            .into_iter()
            .map(|node| self.active(node).map(|incarnation| (node, incarnation)))
            .collect::<Result<_, _>>()?;
        let voters = odd(count);
        let mut placement = GroupPlacement {
            replication,
            genesis: Vec::new(),
            genesis_version: self.version_known(),
            replicas: BTreeMap::new(),
            reported: None,
        };

        for (turn, (node, incarnation)) in on.into_iter().enumerate() {
            let id = self.mint_replica()?;
            let want = if turn < voters { WantedRole::Voter } else { WantedRole::Learner };
            if want == WantedRole::Voter {
                placement.genesis.push((id, node));
            }
            placement.replicas.insert(id, Replica { node, incarnation, want });
        }

        debug_assert!(
            !placement.genesis.len().is_multiple_of(2),
            "a raft group begins with an odd number of voters"
        );
        self.next_group = GroupId(next);
        self.groups.insert(group, placement);
        self.load.insert(group, 0);
        Ok(Outcome::GroupCreated { group })
    }

    /// Creates the groups for channels with this number of replicas, unless there are some: one for
    /// each active node, so that each node can lead one.
    pub(crate) fn ensure_groups(&mut self, replication: Replication) -> Result<(), Refusal> {
        let copies = replication.number();
        let of_kind = self.groups.iter().filter(|(_, placement)| placement.replication == replication);
        let short = self.groups_short_of_voters();
        if of_kind.into_iter().any(|(group, _)| !self.is_group_lost(*group) && !short.contains(group)) {
            return Ok(());
        }

        let mut load: BTreeMap<NodeId, usize> = BTreeMap::new();
        for (node, _) in self.members().filter(|(_, node)| node.state == NodeState::Active) {
            load.insert(node, self.replicas_of(node).count());
        }

        if count(load.len()) < copies {
            return Err(Refusal::TooFewNodes { nodes: count(load.len()), needed: copies });
        }

        for made in 0..load.len() {
            let mut by_load: Vec<(usize, NodeId)> =
                load.iter().map(|(node, count)| (*count, *node)).collect();
            by_load.sort_unstable();

            let least = self.zone_layout().choose(by_load.into_iter().map(|(_, node)| node), items(copies));
            let nodes: BTreeSet<NodeId> = least.into_iter().collect();
            for node in &nodes {
                load.entry(*node).and_modify(|count| *count = count.saturating_add(1));
            }

            match self.begin_group(replication, nodes) {
                Ok(_) => {}
                Err(_) if made > 0 => return Ok(()),
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(())
    }

    /// The newest apply version that every node supports. For a node that has not registered yet,
    /// only the first version is certain. The version that this release supports must not matter
    /// here, because other releases apply the same entries.
    #[must_use]
    pub fn version_known(&self) -> u16 {
        let here = self.nodes.values().filter(|node| node.state != NodeState::Removed);
        let known = |node: &Node| node.record.as_ref().map_or(GENESIS_VERSION, |said| said.apply_version_max);
        here.map(known).min().unwrap_or(GENESIS_VERSION)
    }

    /// The incarnation of a node that may get replicas.
    fn active(&self, node: NodeId) -> Result<Incarnation, Refusal> {
        let known = self.nodes.get(&node).ok_or(Refusal::UnknownNode { node })?;
        match known.state {
            NodeState::Active => Ok(known.incarnation),
            NodeState::Joining | NodeState::Draining | NodeState::Removed => {
                Err(Refusal::NodeState { node, state: known.state })
            }
        }
    }

    pub(crate) fn place_replica(
        &mut self,
        group: GroupId,
        node: NodeId,
        want: WantedRole,
    ) -> Result<Outcome, Refusal> {
        let incarnation = self.active(node)?;
        let placement = self.groups.get(&group).ok_or(Refusal::UnknownGroup { group })?;
        let present = placement.on(node).map(|(id, _)| id);
        if let Some(replica) = present.filter(|id| want != WantedRole::Voter && placement.is_last_voter(*id))
        {
            return Err(Refusal::LastVoter { group, replica });
        }

        let id = match present {
            Some(id) => id,
            None if want == WantedRole::Gone => return Ok(Outcome::Noted),
            None => self.mint_replica()?,
        };
        if let Some(placement) = self.groups.get_mut(&group) {
            placement.replicas.insert(id, Replica { node, incarnation, want });
        }
        Ok(Outcome::ReplicaPlaced { replica: id })
    }

    pub(crate) fn retire_replica(&mut self, group: GroupId, replica: ReplicaId) -> Result<Outcome, Refusal> {
        let placement = self.groups.get_mut(&group).ok_or(Refusal::UnknownGroup { group })?;
        if placement.is_last_voter(replica) {
            return Err(Refusal::LastVoter { group, replica });
        }

        // The node's drain may have been cancelled after the proposal.
        let node =
            placement.replicas.get(&replica).map(|known| known.node).filter(|_| group == GroupId::META);
        if let Some(node) = node.filter(|node| self.nodes.get(node).is_some_and(Node::takes_part)) {
            return Err(Refusal::NodeState { node, state: NodeState::Active });
        }

        // A missing replica has left already.
        if let Some(known) = placement.replicas.get_mut(&replica) {
            known.want = WantedRole::Gone;
            self.balance.moving.remove(&group);
        }
        Ok(Outcome::Noted)
    }

    /// Replaces a replica that lost persisted state with a new one of the same kind on the same
    /// node.
    pub(crate) fn replace_replica(&mut self, group: GroupId, lost: ReplicaId) -> Result<Outcome, Refusal> {
        let placement = self.groups.get(&group).ok_or(Refusal::UnknownGroup { group })?;
        let unknown = Refusal::UnknownReplica { group, replica: lost };
        let replica = *placement.replicas.get(&lost).ok_or(unknown)?;
        if replica.want == WantedRole::Gone {
            return Ok(Outcome::Noted);
        }

        // Any other voter has the data for the new replica, even if it is to leave the group later.
        if self.only_voter(group) == Some(lost) {
            return Err(Refusal::LastVoter { group, replica: lost });
        }

        let id = self.mint_replica()?;
        if let Some(placement) = self.groups.get_mut(&group) {
            let forgotten = Replica { want: WantedRole::Gone, incarnation: LOST_STATE, ..replica };
            let voters = placement.voters();
            placement.replicas.insert(lost, forgotten);
            placement.replicas.insert(id, replica);
            debug_assert_eq!(placement.voters(), voters, "a replacement keeps the number of voters");
        }
        Ok(Outcome::ReplicaPlaced { replica: id })
    }

    /// Records the members of a group, and removes replicas from the catalogue that have left as
    /// intended. A report older than the known one changes nothing.
    pub(crate) fn report_members(
        &mut self,
        group: GroupId,
        index: RaftIndex,
        members: [Vec<ReplicaId>; 3],
    ) -> Result<Outcome, Refusal> {
        let may_vote_in_child = self.planned_split(group).is_some();
        let placement = self.groups.get_mut(&group).ok_or(Refusal::UnknownGroup { group })?;
        // With equal indexes, the later report wins: a leader knows its members slightly before it
        // has applied the entry.
        if placement.reported.as_ref().is_some_and(|known| known.index > index) {
            return Ok(Outcome::Noted);
        }

        let [voters, outgoing, learners] = members.map(|members| {
            let once: BTreeSet<ReplicaId> = members.into_iter().collect();
            once.into_iter().collect()
        });
        let reported = ReportedMembers { index, voters, outgoing, learners };
        placement.cancel_replacement(&reported);
        placement.replicas.retain(|id, replica| {
            replica.want != WantedRole::Gone || reported.names(*id) || may_vote_in_child
        });

        if group == GroupId::META {
            let admitted: Vec<NodeId> = placement
                .wanted()
                .filter(|(id, _)| reported.names(*id))
                .map(|(_, replica)| replica.node)
                .collect();
            placement.reported = Some(reported);
            for node in admitted {
                self.move_node(node, NodeEvent::Admitted)?;
            }
        } else {
            placement.reported = Some(reported);
        }
        Ok(Outcome::Noted)
    }
}
