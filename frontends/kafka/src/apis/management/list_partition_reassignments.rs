//! `ListPartitionReassignments`: the replicas that the cluster moves, for example from a node that drains.
//!
//! A replica moves while the catalogue wants other members than the leader of its raft group has reported.
//! Every node has both, so it can answer for groups without a replica on it.
//!
//! Tools take an empty list for the end of a change of the number of replicas. So a partition is listed from that change on,
//! also before the cluster has chosen its nodes.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_broker::Broker;
use tidelog_messages::kafka::{
    ErrorCode, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use tidelog_messages::protocol::{MemberGroup, WantedRole};

use crate::brokers::number_of;
use crate::errors::{self, Refusal};

pub(super) async fn answer(
    broker: &Broker,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    match list(broker, request).await {
        Ok(topics) => ListPartitionReassignmentsResponse { topics, ..Default::default() },
        Err(refused) => errors::refusal!(ListPartitionReassignmentsResponse, refused),
    }
}

pub(super) async fn list(
    broker: &Broker,
    request: ListPartitionReassignmentsRequest,
) -> Result<Vec<OngoingTopicReassignment>, Refusal> {
    let topics = broker.cluster().partition_groups().await.map_err(|error| errors::of_cluster(&error))?;
    let members = broker.cluster().members().await.map_err(|error| errors::of_cluster(&error))?;
    if !members.current {
        return Err((ErrorCode::NOT_CONTROLLER, "the meta group has no leader with a majority".to_owned()));
    }

    let moves: BTreeMap<_, _> =
        members.groups.iter().filter_map(|group| Some((group.group, moving(group)?))).collect();
    let staying: BTreeMap<_, _> = members.groups.iter().map(|group| (group.group, staying(group))).collect();
    let asked: Option<BTreeSet<(&str, i32)>> = request.topics.as_ref().map(|topics| {
        let topics = topics.iter();
        topics
            .flat_map(|topic| topic.partition_indexes.iter().map(move |index| (topic.name.as_str(), *index)))
            .collect()
    });

    let topics = topics.iter().filter_map(|(name, groups)| {
        let is_asked = |index| asked.as_ref().is_none_or(|asked| asked.contains(&(name.as_str(), index)));
        let partitions = (0..).zip(groups).filter_map(|(partition_index, partition)| {
            let waiting = || staying.get(&partition.group).filter(|_| partition.awaits_plan);
            let found = moves.get(&partition.group).or_else(waiting).filter(|_| is_asked(partition_index))?;
            Some(OngoingPartitionReassignment { partition_index, ..found.clone() })
        });
        let partitions: Vec<_> = partitions.collect();
        (!partitions.is_empty()).then(|| OngoingTopicReassignment { name: name.clone(), partitions })
    });
    Ok(topics.collect())
}

/// A partition of `group` to which no replica is added yet, and from which none is removed.
fn staying(group: &MemberGroup) -> OngoingPartitionReassignment {
    let replicas = group.wanted.iter().map(|wanted| number_of(wanted.node)).collect();
    OngoingPartitionReassignment { replicas, ..Default::default() }
}

/// The move of each partition of `group`, if it has one. A node whose replica is replaced counts as added.
pub(super) fn moving(group: &MemberGroup) -> Option<OngoingPartitionReassignment> {
    let mut staying = BTreeSet::new();
    let mut adding = BTreeSet::new();
    let mut removing = BTreeSet::new();
    for wanted in &group.wanted {
        let votes = group.voters.contains(&wanted.replica);
        let learns = group.learners.contains(&wanted.replica);
        let nodes = match wanted.want {
            WantedRole::Gone => &mut removing,
            WantedRole::Voter if votes => &mut staying,
            WantedRole::Learner if votes || learns => &mut staying,
            WantedRole::Voter | WantedRole::Learner => &mut adding,
        };
        nodes.insert(number_of(wanted.node));
    }

    let target: BTreeSet<i32> = staying.union(&adding).copied().collect();
    let removing_replicas: Vec<i32> = removing.difference(&target).copied().collect();
    (!adding.is_empty() || !removing_replicas.is_empty()).then(|| OngoingPartitionReassignment {
        partition_index: 0,
        replicas: target.iter().chain(&removing_replicas).copied().collect(),
        adding_replicas: adding.into_iter().collect(),
        removing_replicas,
    })
}
