//! The *catalogue*: the metadata of the cluster. It is the state of the *meta group*, raft group 0.
//!
//! All nodes must agree on which channels, nodes and raft groups exist, and on where the replicas should be.
//! The catalogue stores these facts, and the counters from which new ids come.
//!
//! No entry can change two raft groups. So the catalogue stores only the *intent*, for example that a channel
//! should exist. The raft groups with the logs carry the intent out, and their leaders report back. The
//! catalogue lists the missing reports, so a leader finds the remaining work without a look at finished work.
//!
//! The catalogue is a pure state machine: the outcome of [`Catalogue::apply`] depends only on the command and
//! on the catalogue. Readers share the catalogue as an immutable value behind an `Arc`. A change copies it,
//! but channels and claims (which say where each consumer group is stored) are in persistent maps, so the
//! copy shares all unchanged items. The cost of the copy therefore does not depend on the number of channels
//! or claims.
//!
//! This file has the fields, and passes each command to the folder of its feature.
//!
//! Not here: carrying out the intent ([`crate::channels::reconcile()`]), and choosing it
//! (`tidelog_node::placement`).

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rpds::RedBlackTreeMapSync as PersistentMap;
use tidelog_consensus::invariants::{Contradiction, GroupInvariant, at_most, check};
use tidelog_messages::access::UserKeys;
use tidelog_messages::quotas::Quotas;
use tidelog_wire::certificates::Revocations;
use tidelog_wire::cluster_name::ClusterName;
use tidelog_wire::ids::{
    ChannelUuid, Generation, GroupId, Incarnation, LeaderEpoch, LogId, NodeId, ProducerId, ReplicaId,
};

use crate::access::{self, Acls};
use crate::audit::{self, is_audit_log};
use crate::channels::settings::Settings;
use crate::channels::{Channel, EndedGeneration, RecentEnds};
use crate::cluster::events::{self, FailedDrill};
use crate::cluster::scheduled_backups::ScheduledBackups;
use crate::cluster::settings::ClusterSettings;
use crate::cluster::{
    BalanceState, GroupPlacement, Node, NodeState, Replica, Replication, UNBOUND, WantedRole,
};
use crate::command::{AuditedCommand, MetaCommand};
use crate::groups::Claim;
use crate::keys::Keys;
use crate::mirrors::Mirrors;
use crate::outcome::{Outcome, Refusal};
use crate::queues::ShareGroups;
use crate::splits::Lineage;
use crate::versions::GENESIS_VERSION;

/// The state of the meta group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Catalogue {
    /// All groups, including the meta group.
    pub(crate) groups: BTreeMap<GroupId, GroupPlacement>,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    /// The incarnation of the first node that the catalogue registered. It identifies the cluster.
    pub(crate) origin: Option<Incarnation>,
    /// Incarnations that may never rejoin.
    pub(crate) retired: BTreeSet<Incarnation>,
    /// The zones that nodes may be in.
    pub(crate) zones: BTreeSet<String>,
    pub(crate) channels: PersistentMap<Generation, Channel>,
    /// Channels by name. Derived from `channels`.
    pub(crate) names: PersistentMap<String, Generation>,
    /// Channels by UUID. Derived from `channels`.
    pub(crate) uuids: PersistentMap<ChannelUuid, Generation>,
    /// Channels whose report from a group is missing, by group. Derived from `channels`.
    pub(crate) pending_reports: BTreeMap<GroupId, BTreeSet<Generation>>,
    /// Number of logs on each data group. Derived from `channels`.
    pub(crate) load: BTreeMap<GroupId, u32>,
    pub(crate) next_generation: Generation,
    pub(crate) next_producer: ProducerId,
    pub(crate) next_group: GroupId,
    pub(crate) next_replica: ReplicaId,
    /// Deleted channels.
    pub(crate) ended: PersistentMap<Generation, EndedGeneration>,
    /// Where the next generations of deleted names begin.
    pub(crate) ends: RecentEnds<String>,
    /// The newest generation of each name in `ended`. Derived from `ended`.
    pub(crate) last_generations: PersistentMap<String, Generation>,
    /// Highest last epoch of the generations that were dropped from `ended`.
    pub(crate) epoch_floor: LeaderEpoch,
    pub(crate) users: Arc<BTreeMap<String, UserKeys>>,
    pub(crate) acls: Arc<Acls>,
    pub(crate) revoked: Arc<Revocations>,
    pub(crate) quotas: Arc<Quotas>,
    /// `None` until the first restore of access.
    pub(crate) tombstones: Option<access::Tombstones>,
    /// Default settings, by name prefix.
    pub(crate) defaults: Arc<BTreeMap<String, Settings>>,
    /// The coordinator group of each consumer group.
    pub(crate) claims: PersistentMap<String, Claim>,
    /// The number of the newest claim.
    pub(crate) last_claim: u64,
    pub(crate) share_groups: ShareGroups,
    pub(crate) events: events::Events,
    pub(crate) losses: events::Losses,
    /// The failed restore drills whose records nobody has verified since.
    pub(crate) failed_drills: PersistentMap<LogId, FailedDrill>,
    /// The URLs of the directories in which the cluster has archived.
    pub(crate) archives: BTreeSet<String>,
    pub(crate) lineage: Lineage,
    pub(crate) balance: BalanceState,
    pub(crate) name: Option<ClusterName>,
    pub(crate) mirrors: Mirrors,
    /// `None` if the cluster does not encrypt.
    pub(crate) keys: Option<Keys>,
    pub(crate) cluster_settings: Arc<ClusterSettings>,
    /// `None` until the cluster has an audit log.
    pub(crate) audit: Option<audit::Outbox>,
    pub(crate) scheduled_backups: Option<ScheduledBackups>,
}

impl Catalogue {
    /// The catalogue of a new cluster of `nodes`, with no channels. Its logs are spread over
    /// `data_groups`. Each group, including the meta group, has a voter on each node. A voter's
    /// replica id is the node's number plus one, because raft does not allow 0.
    #[must_use]
    pub fn genesis(data_groups: &[GroupId], nodes: &[NodeId]) -> Self {
        let nodes: BTreeSet<NodeId> = nodes.iter().copied().collect();
        let genesis = genesis_members(nodes.iter().copied());
        let replica = |node| Replica { node, incarnation: UNBOUND, want: WantedRole::Voter };
        let placement = GroupPlacement {
            replication: Replication::Auto,
            replicas: genesis.iter().map(|(id, node)| (*id, replica(*node))).collect(),
            genesis,
            genesis_version: GENESIS_VERSION,
            reported: None,
        };

        let groups: BTreeMap<GroupId, GroupPlacement> =
            data_groups.iter().chain([&GroupId::META]).map(|group| (*group, placement.clone())).collect();
        let above = |last: Option<u64>| last.unwrap_or(0).saturating_add(1);
        let node = Node { state: NodeState::Active, incarnation: UNBOUND, record: None };
        Self {
            load: groups.keys().filter(|group| **group != GroupId::META).map(|group| (*group, 0)).collect(),
            next_group: GroupId(above(groups.keys().next_back().map(|group| group.get()))),
            next_replica: ReplicaId(above(placement.replicas.keys().next_back().map(|id| id.get()))),
            groups,
            nodes: nodes.into_iter().map(|id| (id, node.clone())).collect(),
            origin: None,
            retired: BTreeSet::new(),
            zones: BTreeSet::new(),
            channels: PersistentMap::default(),
            names: PersistentMap::default(),
            uuids: PersistentMap::default(),
            pending_reports: BTreeMap::new(),
            next_generation: Generation(1),
            next_producer: ProducerId(1),
            ended: PersistentMap::default(),
            ends: RecentEnds::default(),
            last_generations: PersistentMap::default(),
            epoch_floor: LeaderEpoch(0),
            users: Arc::default(),
            acls: Arc::default(),
            revoked: Arc::default(),
            quotas: Arc::default(),
            tombstones: None,
            defaults: Arc::default(),
            claims: PersistentMap::default(),
            last_claim: 0,
            share_groups: ShareGroups::default(),
            events: events::Events::default(),
            losses: events::Losses::default(),
            failed_drills: PersistentMap::default(),
            archives: BTreeSet::new(),
            lineage: Lineage::default(),
            balance: BalanceState::default(),
            name: None,
            mirrors: Mirrors::default(),
            keys: None,
            cluster_settings: Arc::default(),
            audit: None,
            scheduled_backups: None,
        }
    }

    /// Applies `command`, or refuses it.
    ///
    /// A refused command has no effect, with one exception. If the replica ids run out (at `u64::MAX`) in the
    /// middle of a join or of the creation of a raft group, the earlier steps of that command stay. All
    /// replicas still get the same state.
    ///
    /// After every command, also a refused one, splits and deletions stop waiting for raft groups that have
    /// no replica left.
    pub fn apply(&mut self, command: MetaCommand) -> Outcome {
        let outcome = self.try_apply(command).unwrap_or_else(Outcome::Refused);
        self.drop_abandoned_splits();
        self.skip_abandoned_groups();
        self.assert_consistent();
        outcome
    }

    /// Checks the sizes of the derived collections, in builds with debug assertions.
    fn assert_consistent(&self) {
        debug_assert_eq!(self.names.size(), self.channels.size(), "each channel has a name of its own");
        debug_assert_eq!(self.uuids.size(), self.channels.size(), "each channel has a UUID of its own");
        debug_assert_eq!(self.load.len() + 1, self.groups.len(), "the logs of each data group are counted");
        debug_assert!(
            self.last_generations.size() <= self.ended.size(),
            "only stored generations are listed by name"
        );
    }

    fn try_apply(&mut self, command: MetaCommand) -> Result<Outcome, Refusal> {
        match command {
            MetaCommand::RegisterNode(record) => self.register(record),
            MetaCommand::JoinNode(record) => self.join(record),
            MetaCommand::DrainNode { node } => self.drain(node),
            MetaCommand::KeepNode { node } => self.keep(node),
            MetaCommand::ForgetNode { node } => self.forget(node),
            MetaCommand::NameCluster { name, only_first } => Ok(self.name_cluster(name, only_first)),
            MetaCommand::AddZone { zone } => self.add_zone(zone),
            MetaCommand::RemoveZone { zone } => self.remove_zone(zone),
            MetaCommand::CreateGroup { group, replication, nodes } => {
                self.create_group(group, replication, &nodes)
            }
            MetaCommand::PlanSplit { group, plan } => self.plan_split(group, plan),
            MetaCommand::ReportSplit { group, split } => self.report_split(group, &split),
            MetaCommand::ChangeBalance(change) => self.change_balance(change),
            MetaCommand::PreferLeaders(leaders) => Ok(self.prefer_leaders(leaders)),
            MetaCommand::MoveReplica { group, replica, to } => self.move_replica(group, replica, to),
            MetaCommand::SetReplication { group, copies, staying } => {
                self.set_replication(group, copies, &staying)
            }
            MetaCommand::PlaceReplica { group, node, want } => self.place_replica(group, node, want),
            MetaCommand::RetireReplica { group, replica } => self.retire_replica(group, replica),
            MetaCommand::ReplaceReplica { group, lost } => self.replace_replica(group, lost),
            MetaCommand::ReportMembers { group, index, voters, outgoing, learners } => {
                self.report_members(group, index, [voters, outgoing, learners])
            }
            MetaCommand::ReportLogs { group, opened, closed } => self.report_logs(group, &opened, closed),
            MetaCommand::CreateChannels { channels, settings, start } => {
                Ok(self.create_channels(channels, &start, &settings))
            }
            MetaCommand::ChangeChannel { generation, change } => {
                self.check_client_change(generation, &change)?;
                self.change_channel(generation, change)
            }
            MetaCommand::ChangeMirror { name, id, change } => self.change_mirror(&name, id, *change),
            MetaCommand::ReportModes(reports) => Ok(self.report_modes(reports)),
            MetaCommand::ChangeDefaults { prefix, set, reset } => self.change_defaults(prefix, set, &reset),
            MetaCommand::ChangeAccess(change) => self.change_access(change),
            MetaCommand::DeleteChannels(generations) => Ok(self.delete_channels(generations)),
            MetaCommand::ChangeKeys(change) => self.change_keys(change),
            MetaCommand::ChangeSettings(change) => self.change_settings(change),
            MetaCommand::ChangeAudit(command) => self.change_audit(command),
            MetaCommand::ReportBackups(backups) => Ok(self.report_backups(backups)),
            MetaCommand::MintProducer => self.mint_producer(),
            MetaCommand::ClaimConsumerGroups { group, above, names } => {
                self.claim_consumer_groups(group, above, names)
            }
            MetaCommand::ForgetConsumerGroups { claims } => Ok(self.forget_consumer_groups(claims)),
            MetaCommand::ChangeShareGroup { name, change } => self.change_share_group(&name, change),
            MetaCommand::UseArchive { url } => Ok(self.use_archive(url)),
            MetaCommand::Record { sender, first, notes } => self.record(sender, first, notes),
            MetaCommand::AcknowledgeLoss { number } => Ok(self.acknowledge_loss(number)),
            MetaCommand::Audited(AuditedCommand { cause, command }) => {
                let before = self.clone();
                let outcome = self.try_apply(MetaCommand::clone(&command))?;
                self.audit(&before, &command, &outcome, cause);
                Ok(outcome)
            }
        }
    }

    /// The next ids to assign. They never decrease.
    pub(super) fn next_ids(&self) -> [u64; 4] {
        let producer = u64::try_from(self.next_producer.get()).unwrap_or_default();
        [self.next_generation.get(), producer, self.next_group.get(), self.next_replica.get()]
    }

    /// Checks that a command has assigned only new ids. `before` are the next ids before it.
    pub(super) fn check_ids(&self, before: [u64; 4]) -> Result<(), Contradiction> {
        let next = self.next_ids();
        for (before, now) in before.into_iter().zip(next) {
            at_most(GroupInvariant::IdsRise, before, now)?;
        }

        let [generation, _, group, _] = next;
        let newest =
            self.channels.keys().rev().find(|one| !is_audit_log(**one)).map_or(0, |newest| newest.get());
        check(newest < generation, GroupInvariant::IdsRise, newest, generation)?;
        let newest = self.groups.last_key_value().map_or(0, |(newest, _)| newest.get());
        check(newest < group, GroupInvariant::IdsRise, newest, group)
    }

    pub(crate) fn mint_replica(&mut self) -> Result<ReplicaId, Refusal> {
        let minted = self.next_replica;
        self.next_replica = ReplicaId(next_id(minted.get(), "replica ids")?);
        Ok(minted)
    }
}

/// The members of each group after a bootstrap: one replica on each node. Its id is the node's
/// number plus one.
pub(crate) fn genesis_members(nodes: impl Iterator<Item = NodeId>) -> Vec<(ReplicaId, NodeId)> {
    nodes.map(|node| (ReplicaId(node.get().saturating_add(1)), node)).collect()
}

/// The id after `last`. `counter` names these ids if there is none.
pub(crate) fn next_id(last: u64, counter: &str) -> Result<u64, Refusal> {
    last.checked_add(1).ok_or_else(|| Refusal::Exhausted { counter: counter.to_owned() })
}

pub(crate) fn count(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}
