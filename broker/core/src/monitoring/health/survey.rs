//! Each node reports only its own view, but the rules of the health check need a view of the whole cluster. A
//! survey combines the reports with the catalogue (the replicated metadata of the cluster), and finds the state
//! of each node and each raft group.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::protocol::{
    AffectedPartitions, BalanceConcerns, GroupHealth, GroupState, KeyProblems, NodeHealth, NodeReport,
    NodeSettings, OpenRecords, Presence, ReplicaReport, ReplicaRole,
};
use tidelog_node::runtime::{OtherDirectory, TimeDoubt};
use tidelog_state::channels::{AUTO_COPIES, Channel};
use tidelog_state::cluster::events::Note;
use tidelog_state::cluster::{GroupPlacement, LOST_STATE, NodeState, Replication, WantedRole, odd};
use tidelog_state::command::items;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LogId, NodeId, TimestampMs};

use super::mirrors::KnownMirrors;
use crate::cluster::views::member_node;
use crate::monitoring::usage::queues::NodeQueues;

/// Everything that the rules for findings may look at.
pub(super) struct Survey<'a> {
    pub(super) catalogue: &'a Catalogue,
    /// The node that has collected the reports.
    pub(super) node: NodeId,
    /// Its time.
    pub(super) time: TimestampMs,
    /// The same moment by the time of the cluster.
    pub(super) stamp: TimestampMs,
    /// Why that node removes nothing by age.
    pub(super) time_doubt: Option<TimeDoubt>,
    pub(super) reports: &'a BTreeMap<NodeId, NodeReport>,
    pub(super) nodes: Vec<NodeHealth>,
    /// The meta group, and the raft groups that are in use.
    pub(super) groups: Vec<GroupHealth>,
    /// The oldest open transaction of each partition.
    pub(super) held: Vec<OpenRecords>,
    /// The work queues that are stuck, have dead letters or have lost records.
    pub(super) queues: NodeQueues,
    pub(super) mirrors: KnownMirrors,
    pub(super) keys: Vec<(NodeId, KeyProblems)>,
    pub(super) settings: Vec<(NodeId, NodeSettings)>,
    /// The most replicas that a channel of each group has asked for, as far as the cluster has nodes for them.
    pub(super) promised: BTreeMap<GroupId, usize>,
    /// What the leader of the meta group knows about the balance.
    pub(super) concerns: BalanceConcerns,
    /// The members that run with another data directory than the catalogue lists.
    pub(super) directories: BTreeMap<NodeId, OtherDirectory>,
    /// The losses of unsafe recoveries on the collecting node. The catalogue may not have them yet.
    pub(super) recoveries: Vec<Note>,
}

impl<'a> Survey<'a> {
    pub(super) fn new(
        catalogue: &'a Catalogue,
        node: NodeId,
        time: TimestampMs,
        reports: &'a BTreeMap<NodeId, NodeReport>,
    ) -> Self {
        let nodes = Default::default();
        let groups = Default::default();
        let held = Default::default();
        let queues = Default::default();
        let directories = Default::default();
        let mut survey = Self {
            catalogue,
            node,
            time,
            stamp: time,
            time_doubt: None,
            reports,
            nodes,
            groups,
            held,
            queues,
            mirrors: KnownMirrors::default(),
            keys: Vec::new(),
            settings: Vec::new(),
            promised: promised_voters(catalogue),
            concerns: BalanceConcerns::default(),
            directories,
            recoveries: Vec::new(),
        };

        let members = catalogue.members().filter(|(_, member)| member.state != NodeState::Removed);
        survey.nodes = members
            .map(|(node, member)| {
                let member = member_node(node, member);
                let presence = survey.presence(node);
                let report = reports.get(&node).cloned();
                NodeHealth { info: member.info, membership: member.state, presence, report }
            })
            .collect();

        let mut needed = catalogue.groups_in_use();
        needed.insert(GroupId::META);
        survey.groups = needed.into_iter().map(|group| survey.group_health(group)).collect();
        survey
    }

    pub(super) fn presence(&self, node: NodeId) -> Presence {
        match self.reports.get(&node) {
            Some(report) if report.cut_off => Presence::CutOff,
            Some(_) => Presence::Up,
            None if self.reports.values().any(|other| other.connected.contains(&node)) => Presence::Silent,
            None => {
                let absences = self.reports.values().flat_map(|other| &other.absent_ms);
                let longest = absences.filter(|(absent, _)| *absent == node).map(|(_, ms)| *ms).max();
                let since = longest.and_then(|ms| self.time.get().checked_sub_unsigned(ms));
                Presence::Down { since: since.map(TimestampMs) }
            }
        }
    }

    /// The state of a raft group. `None` if it is not in use.
    pub(super) fn group(&self, group: GroupId) -> Option<&GroupHealth> {
        self.groups.iter().find(|found| found.group == group)
    }

    pub(super) fn is_served(&self, group: GroupId) -> bool {
        self.group(group).is_some_and(|group| group.state.is_served())
    }

    /// Whether the meta group is served, or only the report of its leader is late.
    pub(super) fn may_have_majority(&self) -> bool {
        self.group(GroupId::META).is_some_and(|meta| !meta.state.is_unavailable())
    }

    /// Whether a group looks as during a change of its leader: a majority runs and has no leader, or the leader does not
    /// count a voter that runs.
    pub(super) fn may_change_leader(&self) -> bool {
        self.groups.iter().filter(|group| group.state != GroupState::Replicated).any(|group| {
            let runs = |(node, replica): &(NodeId, &ReplicaReport)| {
                group.voters.contains(node)
                    && replica.halted.is_none()
                    && self.presence(*node) == Presence::Up
            };
            let running = self.replicas(group.group).filter(runs).count();
            running * 2 > group.voters.len() && running > group.in_sync.len()
        })
    }

    /// The reported replicas of a group, with their nodes.
    pub(super) fn replicas(
        &self,
        group: GroupId,
    ) -> impl Iterator<Item = (NodeId, &'a ReplicaReport)> + use<'a> {
        self.reports.values().flat_map(move |report| {
            report.replicas.iter().filter(move |one| one.group == group).map(|one| (report.node, one))
        })
    }

    pub(super) fn group_health(&self, group: GroupId) -> GroupHealth {
        let placement = self.catalogue.group(group);
        let leaders = self.replicas(group).filter(|(_, replica)| !replica.voters.is_empty());
        let Some((leader, replica)) = leaders.max_by_key(|(_, replica)| replica.term) else {
            let voters = placement.map(last_voters).unwrap_or_default();
            let state = self.state_without_leader(group, &voters);
            return GroupHealth { group, state, leader: None, voters, in_sync: Vec::new() };
        };

        // The leader learns late that a follower has stopped.
        let runs = |node: &NodeId| self.replicas(group).any(|(at, one)| at == *node && one.halted.is_none());
        let in_sync: Vec<NodeId> = replica.in_sync.iter().copied().filter(runs).collect();
        let state = self.served_state(group, &replica.voters, &in_sync);
        GroupHealth { group, state, leader: Some(leader), voters: replica.voters.clone(), in_sync }
    }

    /// The state of a group of which no node reports that it serves it.
    fn state_without_leader(&self, group: GroupId, voters: &[NodeId]) -> GroupState {
        let silent = voters.iter().filter(|node| self.presence(**node) == Presence::Silent).count();
        let follows = |(node, replica): &(NodeId, &ReplicaReport)| {
            voters.contains(node) && replica.role == ReplicaRole::Follower && replica.halted.is_none()
        };
        let following = self.replicas(group).filter(follows).count();
        let newest = self
            .replicas(group)
            .map(|(_, replica)| (replica.term, replica.role == ReplicaRole::Leader))
            .max();
        let has_leader_reported = newest.is_some_and(|(_, leads)| leads);

        if self.has_no_replica(group) {
            GroupState::Lost
        } else if !has_leader_reported && silent > 0 && (silent + following) * 2 > voters.len() {
            GroupState::Unknown
        } else {
            GroupState::Offline
        }
    }

    /// The further voter that a move adds is not missing while it is being copied.
    fn served_state(&self, group: GroupId, voters: &[NodeId], in_sync: &[NodeId]) -> GroupState {
        let needed = self.catalogue.group(group).map_or(0, |placement| match placement.replication {
            _ if group == GroupId::META => placement.voters(),
            Replication::Auto => placement.voters().min(items(AUTO_COPIES)),
            Replication::Fixed(copies) => placement.voters().min(items(copies)),
        });
        let needed = needed.max(self.promised.get(&group).copied().unwrap_or(0));
        if in_sync.len() < needed.max(voters.len()) {
            GroupState::UnderReplicated
        } else {
            GroupState::Replicated
        }
    }

    /// Lets the replicas of these new `children` of splits start. A voter that is in sync with the parent has the records
    /// of the child. So it counts, unless its replica of the child has halted.
    pub(super) fn excuse_starts(&mut self, children: &BTreeSet<GroupId>) {
        for child in children.iter().copied() {
            let Some((parent, found)) = self.catalogue.parent(child).zip(self.group(child)) else { continue };
            let parent = self.group(parent.group).cloned().unwrap_or_else(|| self.group_health(parent.group));
            let counts = |node: &NodeId| {
                let has_halted = self.replicas(child).any(|(at, one)| at == *node && one.halted.is_some());
                found.in_sync.contains(node) || (parent.in_sync.contains(node) && !has_halted)
            };
            let in_sync: Vec<NodeId> = found.voters.iter().copied().filter(counts).collect();
            let state = self.served_state(child, &found.voters, &in_sync);

            if found.state != GroupState::Lost
                && in_sync.len() * 2 > found.voters.len()
                && let Some(found) = self.groups.iter_mut().find(|found| found.group == child)
            {
                found.state = state;
                found.in_sync = in_sync;
            }
        }
    }

    /// Whether the data directories of all members are gone. A learner, or a replica that has only lost state, still
    /// has files from which `tidelog cluster recover` can continue.
    pub(super) fn has_no_replica(&self, group: GroupId) -> bool {
        // A node that joins has a blank catalogue, whose meta group has no members yet.
        let Some(placement) = self.catalogue.group(group).filter(|_| group != GroupId::META) else {
            return false;
        };
        let is_member = |id| placement.reported.as_ref().is_some_and(|members| members.names(id));
        let mut members = placement.replicas.iter().filter(|(id, _)| is_member(**id));
        self.catalogue.is_group_lost(group)
            && members.all(|(id, one)| one.incarnation != LOST_STATE && self.catalogue.is_lost(group, *id))
    }

    fn channels(&self) -> impl Iterator<Item = &'a Channel> + use<'a> {
        self.catalogue.channels().filter(|channel| channel.is_live())
    }

    /// The logs of these groups.
    pub(super) fn logs_on(&self, groups: &BTreeSet<GroupId>) -> Vec<LogId> {
        let logs = self.channels().flat_map(Channel::logs);
        logs.filter(|(_, group)| groups.contains(group)).map(|(log, _)| log).collect()
    }

    /// The group of a log, unless its channel was deleted.
    pub(super) fn group_of(&self, log: LogId) -> Option<GroupId> {
        self.catalogue.channel_of(log.generation).filter(|channel| channel.is_live())?.group(log.partition)
    }

    /// Counts the logs, and names the first ones.
    pub(super) fn affected(&self, logs: &[LogId]) -> AffectedPartitions {
        self.catalogue.affected(logs.iter().copied())
    }
}

fn promised_voters(catalogue: &Catalogue) -> BTreeMap<GroupId, usize> {
    let possible = odd(catalogue.zone_layout().nodes());
    let mut promised = BTreeMap::new();
    for channel in catalogue.channels().filter(|channel| channel.is_live()) {
        let Replication::Fixed(copies) = catalogue.replication(channel) else { continue };
        for group in &channel.groups {
            let most = promised.entry(*group).or_default();
            *most = items(copies).min(possible).max(*most);
        }
    }
    promised
}

/// The nodes that voted when a leader last reported, or else those that should vote.
fn last_voters(placement: &GroupPlacement) -> Vec<NodeId> {
    let voters = placement.replicas.iter().filter(|(id, replica)| match &placement.reported {
        Some(members) => members.voters.contains(id) || members.outgoing.contains(id),
        None => replica.want == WantedRole::Voter,
    });
    voters.map(|(_, replica)| replica.node).collect::<BTreeSet<_>>().into_iter().collect()
}
