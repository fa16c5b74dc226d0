//! All front-ends must describe nodes, raft groups and channels alike. So this module builds one *view* of
//! each for all of them.
//!
//! The views are types of [`tidelog_messages::protocol`]. The native protocol sends them as they are, and the
//! admin API sends them as JSON. The *catalogue* is this node's copy of the replicated metadata of the cluster.
//!
//! | about | view | made from |
//! |---|---|---|
//! | a node | [`NodeInfo`] | its record in the catalogue |
//! | a channel | [`ChannelInfo`] | the catalogue, and the leaders that this node knows |
//! | a replica of this node | [`GroupInfo`] | the status of the raft core |
//! | a log of this node | [`LogInfo`] | the reader of the log |
//!
//! [`ClusterAdmin::members`] also shows the members of each raft group, and the members that the raft group is
//! to have.
//!
//! Not here: changing the members (`super::members`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use tidelog_consensus::core::{GroupStatus, Role};
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{
    ChannelInfo, ChannelState, ClusterInfo, DamagedRange, DiskInfo, GroupInfo, LogInfo, MemberGroup,
    MemberNode, MetadataInfo, NodeInfo, NodeState, NodeStatus, PartitionInfo, PeerInfo, RecoveryProgress,
    RemovedInfo, ReplicaRole, WantedReplica, WantedRole,
};
use tidelog_node::metrics::NodeMetrics;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::settings::{RETENTION, Setting};
use tidelog_state::channels::{self, Channel};
use tidelog_state::cluster::{self, GroupPlacement, Node, NodeRecord};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{BootEpoch, ClusterId, GroupId, LogId, NodeId};

use super::ClusterAdmin;
use crate::context::CURRENT_MAX;
use crate::error::{BrokerError, not_ready};
use crate::place::{self, read_barrier};

/// How long a status waits for the sizes of logs. Without an answer, they are unknown.
const SIZES_MAX: Duration = Duration::from_secs(1);

/// The cluster as one node knows it, for operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ClusterView {
    /// The id in the certificates.
    pub cluster_id: ClusterId,
    /// The node that answers.
    pub node: NodeId,
    /// All registered nodes.
    pub nodes: Vec<NodeInfo>,
    /// All channels, by name.
    pub channels: Vec<ChannelInfo>,
    /// The replicas of this node.
    pub groups: Vec<GroupInfo>,
    /// The logs of this node.
    pub logs: Vec<LogInfo>,
}

impl ClusterAdmin<'_> {
    /// Returns all nodes, and the channels named `wanted` or all channels, with the leader of each
    /// partition. Channels that do not exist, or that the client may not see, are missing in the answer.
    /// "All" leaves out the audit log, so that no pattern or mirror takes it by accident.
    pub fn metadata(self, wanted: Option<&[String]>) -> Result<MetadataInfo, BrokerError> {
        self.context.check_lists()?;
        let handle = self.context.open()?;
        let catalogue = handle.catalogue();
        let nodes: Vec<_> = catalogue.nodes().map(node_info).collect();

        // A catalogue without nodes has not arrived yet. To answer "no channels" would be a guess.
        if nodes.is_empty() {
            return Err(not_ready!("the catalogue"));
        }

        let channels = self.channels(handle, &catalogue, wanted);
        Ok(MetadataInfo { cluster: handle.identity().cluster, nodes, channels })
    }

    /// Adds the expected leader of each partition that has no replica on this node. Such a node hears
    /// of elections late. Meanwhile it names a connected node that refers clients to the leader, or is it.
    /// Also adds the leaders that only peers know, because the link to them is dead.
    pub fn add_expected_leaders(self, found: &mut MetadataInfo) {
        let Ok(handle) = self.context.attached() else { return };
        let partitions = found.channels.iter_mut().flat_map(|channel| &mut channel.partitions);
        let mut expected = None;
        for partition in partitions.filter(|partition| partition.leader.is_none()) {
            let group = handle.readers().after_splits(partition.group, partition.log);
            partition.leader = match handle.status(group) {
                Some(_) => handle.reported_leader(group),
                None => expected.get_or_insert_with(|| place::expected_leaders(handle)).get(&group).copied(),
            };
        }
    }

    /// The nodes that clients should not use, because they have been down or cut off for some seconds.
    pub fn gone_nodes(self) -> BTreeSet<NodeId> {
        self.context.attached().map(NodeHandle::gone_nodes).unwrap_or_default()
    }

    /// The nodes whose replica of `group` is new, and does not vote yet. They may lack records.
    #[must_use]
    pub fn copying_nodes(self, group: GroupId) -> Vec<NodeId> {
        let Ok(catalogue) = self.context.attached().map(NodeHandle::catalogue) else { return Vec::new() };
        let Some(placement @ GroupPlacement { reported: Some(members), .. }) = catalogue.group(group) else {
            return Vec::new();
        };
        let new = placement
            .wanted()
            .filter(|(id, one)| one.want == cluster::WantedRole::Voter && !members.voters.contains(id));
        new.map(|(_, replica)| replica.node).collect()
    }

    /// Returns nodes and groups as members, with the target of each group. [`ClusterInfo::current`]
    /// says whether the answer includes everything that was committed before the call.
    pub async fn members(self) -> Result<ClusterInfo, BrokerError> {
        self.context.check_cluster(Operation::Describe)?;
        let handle = self.context.open()?;
        let within = CURRENT_MAX.min(self.context.limits().request);
        let current = read_barrier(handle, GroupId::META, within).await.is_ok();
        let catalogue = handle.catalogue();
        let groups = catalogue.groups();
        Ok(ClusterInfo {
            cluster: handle.identity().cluster,
            current,
            nodes: catalogue.members().map(|(node, member)| member_node(node, member)).collect(),
            groups: groups
                .map(|(group, placement)| member_group(group, placement, handle.leader(group)))
                .collect(),
            zones: catalogue.zones().iter().cloned().collect(),
        })
    }

    /// Returns the state of this node: readiness, replicas and, if asked for, logs.
    pub async fn node_status(self, with_logs: bool) -> Result<NodeStatus, BrokerError> {
        self.context.check_cluster(Operation::Describe)?;
        let handle = self.context.open()?;
        let identity = handle.identity();
        let readiness = self.readiness().await;
        let mut logs = if with_logs { self.logs(handle) } else { Vec::new() };

        if with_logs {
            // They wait for other work on the disk, and the rest of the answer must not.
            let sizes = self.context.effects().timeout(SIZES_MAX, self.records.log_sizes(|_, _| true)).await;
            let sizes = sizes.ok().and_then(Result::ok).unwrap_or_default();
            let sizes: BTreeMap<LogId, u64> = sizes.into_iter().map(|size| (size.log, size.bytes)).collect();
            logs.iter_mut().for_each(|info| info.bytes = sizes.get(&info.log).copied());
        }

        let info = handle.catalogue().node(identity.node).map(node_info);
        Ok(NodeStatus {
            // Before its registration the catalogue has no addresses of the node. The client knows
            // the one that it uses.
            info: info.unwrap_or_else(|| NodeInfo {
                version: env!("CARGO_PKG_VERSION").to_owned(),
                ..unregistered(identity.node)
            }),
            incarnation: identity.incarnation,
            boot_epoch: identity.boot_epoch,
            pid: std::process::id(),
            ready: readiness.ready,
            recovery: RecoveryProgress {
                phase: readiness.stage.name().to_owned(),
                done: readiness.recovery.groups_done,
                total: readiness.recovery.groups,
            },
            groups: handle.group_status().iter().map(|status| group_info(status)).collect(),
            logs,
            certificate_expires: self.access.certificate_expires(),
            disk: disk_info(self.context.metrics()),
            removed: removed_info(self.context.metrics()),
        })
    }

    /// Returns the cluster as this node knows it. `None` before consensus has started, and for clients
    /// without the permission to see it. Answers also while the node stops.
    pub fn view(self) -> Option<ClusterView> {
        self.context.check_cluster(Operation::Describe).ok()?;
        let handle = self.context.attached().ok()?;
        let catalogue = handle.catalogue();
        Some(ClusterView {
            cluster_id: handle.identity().cluster,
            node: self.context.node(),
            nodes: catalogue.nodes().map(node_info).collect(),
            channels: self.channels(handle, &catalogue, None),
            groups: handle.group_status().iter().map(|status| group_info(status)).collect(),
            logs: self.logs(handle),
        })
    }

    /// The channels named `wanted`, or all, by name, as far as the client may see them.
    fn channels(
        self,
        handle: &NodeHandle,
        catalogue: &Catalogue,
        wanted: Option<&[String]>,
    ) -> Vec<ChannelInfo> {
        let mut found: Vec<&Channel> = match wanted {
            Some(names) => names.iter().filter_map(|name| catalogue.channel(name)).collect(),
            None => catalogue.channels_of_clients().collect(),
        };
        found.retain(|channel| self.context.may(Operation::Describe, ResourceKind::Channel, &channel.name));
        found.sort_unstable_by(|left, right| left.name.cmp(&right.name));
        found.dedup_by_key(|channel| channel.generation);
        found.into_iter().map(|channel| channel_info(handle, catalogue, channel)).collect()
    }

    /// The logs of this node that the catalogue still has. Their chains can confirm a guess of the
    /// records, so the client must be allowed to read them.
    fn logs(self, handle: &NodeHandle) -> Vec<LogInfo> {
        let catalogue = handle.catalogue();
        let may_read = |channel: &&Channel| {
            self.context.is_observer()
                || self.context.may(Operation::Read, ResourceKind::Channel, &channel.name)
        };
        let logs = catalogue.channels().filter(may_read).flat_map(Channel::logs);
        let here = logs.filter_map(|(log, group)| {
            let reader = handle.reader(log)?;
            let (end, chain) = reader.end_and_chain();
            let damaged = reader.file_damage().into_iter();
            let damaged = damaged.map(|range| DamagedRange { start: range.start, end: range.end }).collect();
            let log_start = handle.log_start(log).unwrap_or(reader.start());
            Some(LogInfo { log, group, log_start, end, chain, damaged, bytes: None })
        });
        here.collect()
    }
}

fn disk_info(metrics: &NodeMetrics) -> DiskInfo {
    let full_in_seconds = metrics.disk_full_in().map(|time| time.as_secs());
    DiskInfo { free_bytes: metrics.free_bytes.get(), full_in_seconds }
}

/// Leaves out the settings that removed nothing.
fn removed_info(metrics: &NodeMetrics) -> Vec<RemovedInfo> {
    let removed = RETENTION.into_iter().filter_map(|setting| {
        let removed = metrics.removed_by(setting)?;
        let records = removed.records.get();
        let bytes = removed.bytes.get();
        (records > 0).then(|| RemovedInfo { setting: setting.name().to_owned(), records, bytes })
    });
    removed.collect()
}

fn node_info(record: &NodeRecord) -> NodeInfo {
    NodeInfo {
        node: record.node,
        native: record.native.clone(),
        kafka: record.kafka.clone(),
        admin: record.admin.clone(),
        version: record.version.clone(),
        zone: record.zone.clone(),
    }
}

fn unregistered(node: NodeId) -> NodeInfo {
    NodeInfo {
        node,
        native: String::new(),
        kafka: None,
        admin: String::new(),
        version: String::new(),
        zone: None,
    }
}

fn channel_info(handle: &NodeHandle, catalogue: &Catalogue, channel: &Channel) -> ChannelInfo {
    let partition = |(log, group): (LogId, GroupId)| PartitionInfo {
        log,
        group,
        leader: place::known_leader(handle, handle.readers().after_splits(group, log)),
        replicas: replicas(handle, catalogue, group),
    };
    ChannelInfo {
        name: channel.name.clone(),
        generation: channel.generation,
        uuid: channel.uuid,
        state: match channel.state {
            channels::ChannelState::Creating => ChannelState::Creating,
            channels::ChannelState::Active => ChannelState::Active,
            channels::ChannelState::Deleting | channels::ChannelState::Deleted => ChannelState::Deleting,
        },
        replicas: catalogue.copies(channel),
        segment_bytes: catalogue.segment_bytes(channel),
        batch_bytes_max: catalogue.settings(channel).limit(Setting::MaxMessageBytes),
        partitions: channel.logs().map(partition).collect(),
    }
}

/// The nodes that have a replica of `group`: by the group's own log if this node has a replica,
/// otherwise by the catalogue.
fn replicas(handle: &NodeHandle, catalogue: &Catalogue, group: GroupId) -> Vec<NodeId> {
    if let Some(status) = handle.status(group).filter(|status| !status.members.is_empty()) {
        return status.members.replicas.iter().map(|(_, node)| *node).collect();
    }

    let wanted = catalogue.group(group).into_iter().flat_map(GroupPlacement::wanted);
    wanted.map(|(_, replica)| replica.node).collect()
}

pub(crate) fn group_info(status: &GroupStatus) -> GroupInfo {
    let peers = status.peers.iter().map(|peer| PeerInfo {
        node: peer.node,
        replica: peer.replica,
        match_index: peer.matched,
        active: peer.active,
        learner: peer.learner,
        caught_up: peer.caught_up,
    });
    GroupInfo {
        group: status.group,
        replica: status.replica,
        role: match status.role {
            Role::Follower => ReplicaRole::Follower,
            Role::PreCandidate | Role::Candidate => ReplicaRole::Candidate,
            Role::Leader => ReplicaRole::Leader,
            Role::Learner => ReplicaRole::Learner,
            Role::Halted => ReplicaRole::Halted,
            Role::Removed => ReplicaRole::Removed,
        },
        term: status.term,
        committed: status.committed,
        applied: status.applied,
        last: status.durable.index,
        last_term: status.durable.term,
        leader: status.leader,
        peers: peers.collect(),
    }
}

pub(crate) fn member_node(node: NodeId, member: &Node) -> MemberNode {
    let record = member.record.as_ref();
    MemberNode {
        info: record.map_or_else(|| unregistered(node), node_info),
        peer: record.map(|record| record.peer.clone()).unwrap_or_default(),
        incarnation: member.incarnation,
        boot_epoch: record.map_or(BootEpoch::ZERO, |record| record.boot_epoch),
        state: match member.state {
            cluster::NodeState::Joining => NodeState::Joining,
            cluster::NodeState::Active => NodeState::Active,
            cluster::NodeState::Draining => NodeState::Draining,
            cluster::NodeState::Removed => NodeState::Removed,
        },
        apply_version: record.map_or(0, |record| record.apply_version_max),
    }
}

fn member_group(group: GroupId, placement: &GroupPlacement, leader: Option<NodeId>) -> MemberGroup {
    let wanted = placement.replicas.iter().map(|(id, replica)| WantedReplica {
        replica: *id,
        node: replica.node,
        want: match replica.want {
            cluster::WantedRole::Voter => WantedRole::Voter,
            cluster::WantedRole::Learner => WantedRole::Learner,
            cluster::WantedRole::Gone => WantedRole::Gone,
        },
    });

    // Until its leader has reported, a group has its first members.
    let genesis = || placement.genesis.iter().map(|(id, _)| *id).collect();
    let (voters, learners) = match &placement.reported {
        Some(reported) => {
            let outgoing = reported.outgoing.iter().filter(|id| !reported.voters.contains(id));
            (reported.voters.iter().chain(outgoing).copied().collect(), reported.learners.clone())
        }
        None => (genesis(), Vec::new()),
    };
    MemberGroup { group, leader, wanted: wanted.collect(), voters, learners }
}
