//! Changes the catalogue (the cluster's metadata) for an unsafe recovery.
//!
//! An *unsafe recovery* restarts raft groups that have lost their majority or their raft log, from the
//! checkpoints of one node.
//!
//! The entries after these checkpoints are lost, and they may have assigned ids that clients and other nodes
//! still use. So the recovery raises the counters of channels, producers, raft groups, replicas, mirrors and
//! audit records by 2^30, far above the values that can have been used.
//!
//! Only raft groups without other surviving voters get this node as their only voter. Raft groups on other
//! nodes continue, and report their members again. The recovered catalogue may not know all their replicas,
//! so no node deletes such a replica before that report ([`Catalogue::has_left`]).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::ids::{Generation, GroupId, Incarnation, LogId, NodeId, ProducerId, ReplicaId};

use super::command::WantedRole;
use super::group_placement::{LOST_STATE, Replica, UNBOUND};
use super::node_state::NodeState;
use super::nodes::INCARNATIONS_RETIRED_MAX;
use crate::audit::is_audit_log;
use crate::channels::{Channel, ChannelState};
use crate::command::items;
use crate::machine::catalogue::Catalogue;

/// How far the counters are raised: more than is assigned between two checkpoints, and during the
/// lifetime of most clusters.
pub(crate) const JUMP: u32 = 1 << 30;

impl Catalogue {
    /// Removes nodes whose disks are lost permanently. Their data directories can never rejoin, so
    /// a disk that is found later gets no vote.
    pub fn remove_lost_nodes(&mut self, lost: &BTreeSet<NodeId>) {
        self.balance.settings.without_leaders.retain(|node| !lost.contains(node));
        for (_, known) in self.nodes.iter_mut().filter(|(node, _)| lost.contains(node)) {
            let may_retire = self.retired.len() < items(INCARNATIONS_RETIRED_MAX);
            if known.incarnation != UNBOUND && may_retire {
                self.retired.insert(known.incarnation);
            }
            known.state = NodeState::Removed;
            known.record = None;
        }

        for replica in self.groups.values_mut().flat_map(|placement| placement.replicas.values_mut()) {
            if lost.contains(&replica.node) {
                replica.want = WantedRole::Gone;
                replica.incarnation = LOST_STATE;
            }
        }

        for placement in self.groups.values_mut() {
            if placement.replicas.values().all(|replica| lost.contains(&replica.node)) {
                placement.abandon();
            }
        }
    }

    /// Gives each group in `alone` one replica, a voter on `node` with a new id, and raises all id
    /// counters. Returns the new replicas.
    ///
    /// The generation counter is also raised above `newest`, the newest generation found on disk.
    /// `alone` has the open logs of each group. Logs that are missing there are opened again,
    /// empty.
    pub fn recover_on(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        newest: Option<Generation>,
        alone: &BTreeMap<GroupId, BTreeSet<LogId>>,
    ) -> BTreeMap<GroupId, ReplicaId> {
        self.open_again(alone);
        let jumped = |number: u64| number.saturating_add(JUMP.into());
        let generation =
            self.next_generation.max(newest.filter(|newest| !is_audit_log(*newest)).unwrap_or_default());
        self.next_generation = Generation(jumped(generation.get()));
        self.next_producer = ProducerId(self.next_producer.get().saturating_add(JUMP.into()));
        self.next_group = GroupId(jumped(self.next_group.get()));
        self.audit.iter_mut().for_each(|outbox| outbox.skip(JUMP.into()));

        let mut next = jumped(self.next_replica.get());
        let mut replicas = BTreeMap::new();
        let died: BTreeSet<GroupId> =
            self.groups.keys().copied().filter(|group| self.is_group_lost(*group)).collect();
        let children: Vec<GroupId> =
            self.data_groups().filter(|group| self.parent(*group).is_some()).collect();

        for (group, placement) in &mut self.groups {
            // The leader of a group reports its members again, unless the group is lost.
            placement.reported = placement.reported.take().filter(|_| died.contains(group));
            if alone.contains_key(group) {
                let id = ReplicaId(next);
                next = next.saturating_add(1);
                placement.replicas =
                    BTreeMap::from([(id, Replica { node, incarnation, want: WantedRole::Voter })]);
                if placement.genesis.is_empty() && children.contains(group) {
                    // It counted as lost, because this node had its logs only as a member of its parent.
                    placement.genesis.push((id, node));
                }
                replicas.insert(*group, id);
            }
        }

        self.next_replica = ReplicaId(next);
        self.recover_mirrors();
        replicas
    }

    /// Replaces the replica of `group` on `node`, which lost persisted state. The other replicas
    /// continue and send their state to the new one.
    pub fn replace_lost_replica(&mut self, group: GroupId, node: NodeId) {
        let next = self.next_replica;
        let Some(placement) = self.groups.get_mut(&group) else { return };
        let Some((lost, replica)) = placement.on(node).map(|(id, replica)| (id, *replica)) else { return };
        let forgotten = Replica { want: WantedRole::Gone, incarnation: LOST_STATE, ..replica };
        placement.replicas.insert(lost, forgotten);
        placement.replicas.insert(next, replica);
        self.next_replica = ReplicaId(next.get().saturating_add(1));
    }

    /// Whether the group was created after this state of the catalogue.
    #[must_use]
    pub fn predates_group(&self, group: GroupId) -> bool {
        group >= self.next_group
    }

    /// Whether the channel or the partition of the log was created after this state of the catalogue.
    #[must_use]
    pub fn predates_log(&self, log: LogId) -> bool {
        log.generation > Generation::ZERO && !self.was_minted(log.generation)
            || self.channel_of(log.generation).is_some_and(|channel| channel.group(log.partition).is_none())
    }

    /// Whether the id was assigned after the counters were last raised, if they ever were. If so,
    /// the catalogue knows what became of the replica.
    #[must_use]
    pub fn assigned_since_recovery(&self, replica: ReplicaId) -> bool {
        let jumps = |id: ReplicaId| id.get().checked_div(JUMP.into());
        jumps(replica) == jumps(self.next_replica)
    }

    /// If a group's checkpoint is older than the catalogue, the group does not know the channels
    /// created in between. Without this, those channels would never take records.
    fn open_again(&mut self, alone: &BTreeMap<GroupId, BTreeSet<LogId>>) {
        let channels = self.channels.clone();
        for channel in channels.values().filter(|channel| channel.is_live()) {
            let lacks =
                |(log, group): &(LogId, GroupId)| alone.get(group).is_some_and(|open| !open.contains(log));
            let lacking: BTreeSet<GroupId> = channel.logs().filter(lacks).map(|(_, group)| group).collect();
            if lacking.is_empty() {
                continue;
            }

            for group in &lacking {
                self.pending_reports.entry(*group).or_default().insert(channel.generation);
            }

            let mut channel = Channel { state: ChannelState::Creating, ..channel.clone() };
            channel.pending_reports.extend(lacking);
            self.channels.insert_mut(channel.generation, channel);
        }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{ChannelUuid, RaftIndex};

    use super::*;
    use crate::channels::NewChannel;
    use crate::command::MetaCommand;

    /// Past bug: three of five disks were lost, and with them all replicas of one group. The
    /// remaining nodes got new replicas of it, which waited for a leader forever. No node became
    /// ready, and no node could be replaced.
    #[test]
    fn a_lost_group_does_not_block_others() {
        let here = NodeId(0);
        let there = NodeId(1);
        let ours = GroupId(1);
        let theirs = GroupId(2);
        let mut catalogue = Catalogue::genesis(&[ours, theirs], &[here, there]);
        if let Some(placement) = catalogue.groups.get_mut(&theirs) {
            placement.replicas.retain(|_, replica| replica.node == there);
        }

        catalogue.remove_lost_nodes(&BTreeSet::from([there]));
        assert_eq!(catalogue.node_state(there), Some(NodeState::Removed));
        assert!(catalogue.is_group_lost(theirs) && !catalogue.is_group_lost(ours));
        assert!(catalogue.is_lost(ours, ReplicaId(2)) && !catalogue.is_lost(ours, ReplicaId(1)));
        assert_eq!(catalogue.replicas_of(there).filter(|(group, _, _)| *group == theirs).count(), 0);
        assert_eq!(Catalogue::decode(&catalogue.encode()).unwrap(), catalogue);
    }

    /// Past bug: the disks with all groups of the bootstrap were lost. No consumer group had a coordinator any more.
    #[test]
    fn consumer_groups_continue_in_a_later_group() {
        let here = NodeId(0);
        let there = NodeId(1);
        let first = GroupId(1);
        let later = GroupId(2);
        let mut catalogue = Catalogue::genesis(&[first, later], &[here, there]);
        catalogue.groups.get_mut(&first).unwrap().replicas.retain(|_, replica| replica.node == there);
        catalogue.groups.get_mut(&later).unwrap().genesis.retain(|(_, node)| *node == here);
        catalogue.claim_consumer_groups(first, 0, vec!["billing".to_owned()]).unwrap();
        assert_eq!(catalogue.coordinator_group("billing"), Some(first));
        catalogue.remove_lost_nodes(&BTreeSet::from([there]));
        assert_eq!(catalogue.coordinator_group("billing"), Some(later));
    }

    /// After a recovery, only a new report of a group's leader shows that an older replica has
    /// left.
    #[test]
    fn replicas_from_before_a_recovery_do_not_count_as_removed() {
        let here = NodeId(0);
        let there = NodeId(1);
        let ours = GroupId(1);
        let theirs = GroupId(2);
        let mut catalogue = Catalogue::genesis(&[ours, theirs], &[here, there]);
        let placed = catalogue.group(theirs).cloned();
        let unknown = ReplicaId(3);
        assert!(!catalogue.has_left(theirs, unknown), "the id is not assigned yet");
        assert!(!catalogue.has_left(GroupId(9), ReplicaId(1)), "a later split may have made that group");

        let replicas =
            catalogue.recover_on(here, Incarnation(1), None, &BTreeMap::from([(ours, BTreeSet::new())]));
        assert_eq!(replicas.keys().copied().collect::<Vec<_>>(), [ours]);
        assert_eq!(catalogue.group(theirs).cloned(), placed);
        for group in [ours, theirs, GroupId(9)] {
            assert!(!catalogue.has_left(group, unknown), "a lost entry may have assigned it");
        }

        let mut report = |group, voters| {
            let outgoing = Vec::new();
            let learners = Vec::new();
            let index = RaftIndex(5);
            catalogue.apply(MetaCommand::ReportMembers { group, index, voters, outgoing, learners });
            catalogue.has_left(group, unknown)
        };

        assert!(!report(theirs, vec![unknown]));
        assert!(report(ours, replicas.values().copied().collect()));
        let next = catalogue.next_replica;
        catalogue.replace_lost_replica(theirs, here);
        assert!(catalogue.has_left(theirs, next), "the catalogue knows all later ids");
    }

    /// A replica that has lost state must not run again because a report of it was late.
    #[test]
    fn only_the_report_of_a_recovery_cancels_a_replacement() {
        let here = NodeId(0);
        let group = GroupId(1);
        let lost = ReplicaId(1);
        let wanted_after = |index| {
            let mut catalogue = Catalogue::genesis(&[group], &[here]);
            catalogue.replace_lost_replica(group, here);
            catalogue.report_members(group, RaftIndex(index), [vec![lost], Vec::new(), Vec::new()]).unwrap();
            catalogue.group(group).unwrap().wanted().map(|(id, _)| id).collect::<Vec<_>>()
        };
        assert!(!wanted_after(9).contains(&lost));
        assert_eq!(wanted_after(9 + crate::cluster::group_placement::INDEXES_JUMPED), [lost]);
    }

    /// Past bug: a channel was still being created when all nodes but one were lost. The last
    /// checkpoint of one group did not have its log any more. The channel became active without
    /// that log.
    #[test]
    fn a_channel_in_creation_waits_for_logs_that_a_group_has_lost() {
        let here = NodeId(0);
        let groups = [GroupId(1), GroupId(2)];
        let mut catalogue = Catalogue::genesis(&groups, &[here]);
        let name = "orders".to_owned();
        let uuid = ChannelUuid(1);
        let new = NewChannel { name, uuid, partitions: 2, replicas: None, segment_bytes: 1 << 20 };
        catalogue.apply(MetaCommand::create(vec![new]));

        let opened = vec![(Generation(1), 2)];
        catalogue.apply(MetaCommand::ReportLogs { group: GroupId(1), opened, closed: Vec::new() });
        assert_eq!(catalogue.groups_pending(), [GroupId(2)].into());
        let alone = groups.map(|group| (group, BTreeSet::new())).into();
        catalogue.recover_on(here, Incarnation(1), None, &alone);
        assert_eq!(catalogue.groups_pending(), groups.into());
    }
}
