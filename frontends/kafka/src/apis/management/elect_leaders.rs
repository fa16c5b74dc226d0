//! `ElectLeaders`: hands partitions over to their preferred leaders, which spread the leaders evenly over the nodes.
//!
//! All partitions of a raft group have one leader, so they move together. An unclean election is refused: it would
//! lose acknowledged records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_broker::{Broker, Election, PartitionGroup};
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::{
    ElectLeadersRequest, ElectLeadersResponse, ElectLeadersTopic, ErrorCode, PartitionElectionResult,
    ReplicaElectionResult,
};

use crate::errors::{self, Refusal};

/// Types of elections.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;
/// Longest time for the hand-overs of one request.
const TIME_MAX: Duration = Duration::from_secs(60);

/// The groups of the partitions of each topic.
type Topics = BTreeMap<String, Vec<PartitionGroup>>;

pub(super) async fn answer(broker: &Broker, request: ElectLeadersRequest) -> ElectLeadersResponse {
    let ElectLeadersRequest { election_type, topic_partitions, timeout_ms } = request;
    let is_all = topic_partitions.is_none();
    let topics = match begin(broker, election_type).await {
        Ok(topics) => topics,
        Err(refused) => return failed(topic_partitions.unwrap_or_default(), &refused),
    };
    let asked = topic_partitions.unwrap_or_else(|| all(&topics));

    if election_type == UNCLEAN {
        let message = "E2232 an unclean election would lose acknowledged records, and was not begun: start the \
                       missing nodes, or see `tidelog doctor`";
        return response(asked, |_, _| Some(Err((ErrorCode::POLICY_VIOLATION, message.to_owned()))));
    }

    let group_of =
        |topic: &str, partition: i32| Some(topics.get(topic)?.get(usize::try_from(partition).ok()?)?.group);
    let mut groups = BTreeSet::new();
    for ElectLeadersTopic { topic, partitions } in &asked {
        groups.extend(partitions.iter().filter_map(|partition| group_of(topic, *partition)));
    }

    let within = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0)).min(TIME_MAX);
    let elections = match broker.cluster().elect_preferred(groups, within).await {
        Ok(elections) => elections,
        Err(error) => return failed(asked, &errors::of_cluster(&error)),
    };
    response(asked, |topic, partition| {
        let (code, message) = match group_of(topic, partition).and_then(|group| elections.get(&group)) {
            Some(Election::Done) => return Some(Ok(())),
            // As in Kafka, the answer for all partitions has only those that needed an election.
            Some(Election::NotNeeded) if is_all => return None,
            Some(Election::NotNeeded) => {
                (ErrorCode::ELECTION_NOT_NEEDED, "the preferred leader leads already")
            }
            Some(Election::Unavailable(reason)) => {
                (ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE, reason.as_str())
            }
            Some(Election::TimedOut) => {
                (ErrorCode::REQUEST_TIMED_OUT, "the preferred leader may still take over")
            }
            None => (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, "there is no such partition"),
        };
        Some(Err((code, message.to_owned())))
    })
}

async fn begin(broker: &Broker, election_type: i8) -> Result<Topics, Refusal> {
    broker.check(Operation::Alter, ResourceKind::Cluster, "").map_err(|error| errors::of_cluster(&error))?;
    if ![PREFERRED, UNCLEAN].contains(&election_type) {
        return Err((ErrorCode::INVALID_REQUEST, format!("{election_type} is no type of election")));
    }
    broker.cluster().partition_groups().await.map_err(|error| errors::of_cluster(&error))
}

fn all(topics: &Topics) -> Vec<ElectLeadersTopic> {
    let topics = topics.iter().map(|(topic, groups)| ElectLeadersTopic {
        topic: topic.clone(),
        partitions: (0..).take(groups.len()).collect(),
    });
    topics.collect()
}

/// Each partition has the error too, because version 0 has no other place for it.
fn failed(asked: Vec<ElectLeadersTopic>, refused: &Refusal) -> ElectLeadersResponse {
    ElectLeadersResponse { error_code: refused.0, ..response(asked, |_, _| Some(Err(refused.clone()))) }
}

/// Leaves out the partitions without a `result`.
fn response(
    asked: Vec<ElectLeadersTopic>,
    result: impl Fn(&str, i32) -> Option<Result<(), Refusal>>,
) -> ElectLeadersResponse {
    let topics = asked.into_iter().filter_map(|ElectLeadersTopic { topic, partitions }| {
        let results = partitions.into_iter().filter_map(|partition_id| {
            let (error_code, error_message) = errors::fields(result(&topic, partition_id)?);
            Some(PartitionElectionResult { partition_id, error_code, error_message })
        });
        let partition_result: Vec<_> = results.collect();
        (!partition_result.is_empty()).then_some(ReplicaElectionResult { topic, partition_result })
    });
    ElectLeadersResponse { replica_election_results: topics.collect(), ..Default::default() }
}
