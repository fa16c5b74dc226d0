//! `DescribeQuorum`: the meta group, under the name of Kafka's log of metadata.
//!
//! Only the leader knows how far each replica is, so this node asks it. An offset is a raft index, and an epoch is a
//! term. The times of the last fetches are unknown, because followers do not fetch.

use tidelog_broker::Broker;
use tidelog_messages::kafka::{
    DescribeQuorumRequest, DescribeQuorumResponse, ErrorCode, QuorumListener, QuorumNode, QuorumPartition,
    QuorumReplica, QuorumTopic,
};
use tidelog_messages::protocol::{GroupInfo, MemberNode, ReplicaRole, typed};
use tidelog_wire::address::Address;
use tidelog_wire::ids::{ChannelUuid, GroupId, NodeId, RaftIndex};

use crate::brokers::{host_of, number_of};
use crate::errors::{self, Refusal};

const TOPIC: &str = "__cluster_metadata";
/// The name of the addresses at which nodes reach each other.
const LISTENER: &str = "PEER";

pub(super) async fn answer(broker: &Broker, request: &DescribeQuorumRequest) -> DescribeQuorumResponse {
    describe(broker, request)
        .await
        .unwrap_or_else(|refused| errors::refusal!(DescribeQuorumResponse, refused))
}

async fn describe(
    broker: &Broker,
    request: &DescribeQuorumRequest,
) -> Result<DescribeQuorumResponse, Refusal> {
    let members = broker.cluster().members().await.map_err(|error| errors::of_cluster(&error))?;
    let asked = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |partition| (topic.topic_name.as_str(), partition.partition_index))
    });
    if !asked.eq([(TOPIC, 0)]) {
        let message = format!("only partition 0 of `{TOPIC}` has a quorum");
        return Err((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message));
    }

    // Clients retry after this error.
    let no_leader =
        || (ErrorCode::NOT_LEADER_OR_FOLLOWER, "the meta group has no leader with a majority".to_owned());
    let leader = broker.meta_leader().filter(|_| members.current).ok_or_else(no_leader)?;
    let status = broker.ask_node(leader, typed::node_status(false)).await.map_err(|_| no_leader())?;
    let leads = |info: &&GroupInfo| info.group == GroupId::META && info.role == ReplicaRole::Leader;
    let group = status.groups.iter().find(leads).ok_or_else(no_leader)?;
    let has_replica = |node| node == leader || group.peers.iter().any(|peer| peer.node == node);
    let nodes = members.nodes.iter().filter(|member| has_replica(member.info.node));
    let partitions = vec![partition(leader, group, &members.nodes)];

    Ok(DescribeQuorumResponse {
        topics: vec![QuorumTopic { topic_name: TOPIC.to_owned(), partitions }],
        nodes: nodes.filter_map(address).collect(),
        ..Default::default()
    })
}

fn partition(leader: NodeId, group: &GroupInfo, members: &[MemberNode]) -> QuorumPartition {
    let offset = |index: RaftIndex| i64::try_from(index.get()).unwrap_or(i64::MAX);
    let replica = |node, last| {
        let member = members.iter().find(|member| member.info.node == node);
        QuorumReplica {
            replica_id: number_of(node),
            replica_directory_id: ChannelUuid(member.map_or(0, |member| member.incarnation.0)),
            log_end_offset: offset(last),
            ..Default::default()
        }
    };

    let peers = |are_learners| {
        let peers =
            group.peers.iter().filter(|peer| peer.replica != group.replica && peer.learner == are_learners);
        peers.map(|peer| replica(peer.node, peer.match_index)).collect::<Vec<_>>()
    };

    // The leader sends entries while it writes them. So followers may have one that is not yet on its disk.
    let last =
        group.peers.iter().map(|peer| peer.match_index).fold(group.last.max(group.committed), RaftIndex::max);
    let mut current_voters = peers(false);
    current_voters.push(replica(leader, last));
    current_voters.sort_by_key(|voter| voter.replica_id);
    QuorumPartition {
        leader_id: number_of(leader),
        leader_epoch: i32::try_from(group.term.get()).unwrap_or(i32::MAX),
        high_watermark: offset(group.committed),
        current_voters,
        observers: peers(true),
        ..Default::default()
    }
}

/// `None` for a node that has not registered yet.
fn address(member: &MemberNode) -> Option<QuorumNode> {
    let address: Address = member.peer.parse().ok()?;
    let listener =
        QuorumListener { name: LISTENER.to_owned(), host: host_of(&address), port: address.port() };
    Some(QuorumNode { node_id: number_of(member.info.node), listeners: vec![listener] })
}
