//! `AlterPartitionReassignments`: changes the number of replicas of a topic.
//!
//! Kafka has no other request for that, and Terraform's provider deletes and creates a topic if a broker lacks this one. The
//! request names nodes, but the cluster chooses them itself. So only the length of each list counts:
//!
//! | the list of a partition | the result |
//! |---|---|
//! | has its present nodes, in any order | it keeps them |
//! | only adds nodes, or only removes some | the topic gets that number of replicas, rounded and raised as in `CreateTopics` |
//! | the same, but not for all partitions of the topic | refused: a topic has one number |
//! | replaces a node by another one | refused |
//! | is null, to cancel a reassignment | refused: the earlier number of replicas is a new request |

use std::collections::BTreeSet;

use tidelog_broker::{AUTO_COPIES, Broker};
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ErrorCode,
    ListPartitionReassignmentsRequest, OngoingTopicReassignment, ReassignablePartition,
    ReassignablePartitionResponse, ReassignableTopic, ReassignableTopicResponse,
};
use tidelog_messages::protocol::{BalanceRequest, ChannelInfo, ChannelState, Request};

use super::changes::Changes;
use super::list_partition_reassignments;
use crate::KafkaSettings;
use crate::apis::create_topics;
use crate::brokers::number_of;
use crate::errors::{self, Refusal};

pub(in crate::apis) async fn answer(
    broker: &Broker,
    settings: &KafkaSettings,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let AlterPartitionReassignmentsRequest { allow_replication_factor_change, topics, .. } = request;
    let mut begun = Reassignment::begin(broker, settings, allow_replication_factor_change).await;
    let mut responses = Vec::with_capacity(topics.len());
    for topic in topics {
        let results = match &mut begun {
            Ok(reassignment) => reassignment.change(&topic).await,
            // The Java client waits for the result of each partition, also after an error of the whole request.
            Err(refused) => vec![Err(refused.clone()); topic.partitions.len()],
        };
        responses.push(response(topic, results));
    }

    let (error_code, error_message) = errors::fields(begun.map(drop));
    AlterPartitionReassignmentsResponse {
        allow_replication_factor_change,
        error_code,
        error_message,
        responses,
        ..Default::default()
    }
}

fn response(topic: ReassignableTopic, results: Vec<Result<(), Refusal>>) -> ReassignableTopicResponse {
    let partitions = topic.partitions.iter().zip(results).map(|(asked, result)| {
        let (error_code, error_message) = errors::fields(result);
        ReassignablePartitionResponse { partition_index: asked.partition_index, error_code, error_message }
    });
    ReassignableTopicResponse { partitions: partitions.collect(), name: topic.name }
}

/// One request.
struct Reassignment<'a> {
    broker: &'a Broker,
    changes: Changes<'a>,
    rules: Rules<'a>,
}

/// Decides about the partitions of a request.
struct Rules<'a> {
    settings: &'a KafkaSettings,
    nodes: BTreeSet<i32>,
    moving: Vec<OngoingTopicReassignment>,
    /// Whether the client allows another number of replicas.
    may_change: bool,
}

impl<'a> Reassignment<'a> {
    /// Fails without the permission, or unless the catalogue of this node is current.
    async fn begin(
        broker: &'a Broker,
        settings: &'a KafkaSettings,
        may_change: bool,
    ) -> Result<Self, Refusal> {
        let changes = Changes::begin(broker, Operation::Alter)?;
        let moving =
            list_partition_reassignments::list(broker, ListPartitionReassignmentsRequest::default()).await?;
        let rules = Rules { settings, nodes: create_topics::nodes(broker), moving, may_change };
        Ok(Self { broker, changes, rules })
    }

    /// Returns a result for each partition in `asked`, once a new number of replicas is committed.
    async fn change(&mut self, asked: &ReassignableTopic) -> Vec<Result<(), Refusal>> {
        let topic = match self.find(&asked.name) {
            Ok(topic) => topic,
            Err(refused) => return vec![Err(refused); asked.partitions.len()],
        };
        let counts: Vec<_> =
            asked.partitions.iter().map(|partition| self.rules.count(&topic, partition)).collect();
        let changed = match common_count(&topic, asked, &counts) {
            Some(count) if count == topic.replicas => Ok(()),
            Some(count) => self.set_replicas(&topic, count).await,
            None => Err(refusal(
                "all partitions of a topic have the same number of replicas: ask for it for each of them",
            )),
        };
        let result = |count| if count? == topic.replicas { Ok(()) } else { changed.clone() };
        counts.into_iter().map(result).collect()
    }

    fn find(&self, name: &str) -> Result<ChannelInfo, Refusal> {
        let failed = |error| errors::of_cluster(&error);
        self.broker.check(Operation::Alter, ResourceKind::Channel, name).map_err(failed)?;
        let found = self.broker.cluster().metadata(Some(&[name.to_owned()])).map_err(failed)?;
        let topic = found.channels.into_iter().find(|topic| topic.state != ChannelState::Deleting);
        topic.ok_or_else(unknown)
    }

    async fn set_replicas(&mut self, topic: &ChannelInfo, count: u32) -> Result<(), Refusal> {
        let change = BalanceRequest::SetReplicas {
            channel: topic.name.clone(),
            generation: Some(topic.generation),
            count,
        };
        self.changes.request(Request::Balance(change)).await.map_err(|(code, message)| {
            let is_about_count = code == ErrorCode::INVALID_REQUEST;
            (if is_about_count { ErrorCode::INVALID_REPLICATION_FACTOR } else { code }, message)
        })
    }
}

impl Rules<'_> {
    /// The number of replicas that `topic` must have for the wish of one partition.
    fn count(&self, topic: &ChannelInfo, asked: &ReassignablePartition) -> Result<u32, Refusal> {
        let index = asked.partition_index;
        let partition =
            usize::try_from(index).ok().and_then(|index| topic.partitions.get(index)).ok_or_else(unknown)?;
        let Some(replicas) = &asked.replicas else { return Err(self.refuse_cancellation(topic, index)) };
        let wanted: BTreeSet<i32> = replicas.iter().copied().collect();

        if wanted.is_empty() || wanted.len() != replicas.len() || !wanted.is_subset(&self.nodes) {
            return Err(refusal(
                "a list of replicas must have one or more nodes of the cluster, and each only once",
            ));
        }

        let present: BTreeSet<i32> = partition.replicas.iter().copied().map(number_of).collect();
        if !wanted.is_subset(&present) && !wanted.is_superset(&present) {
            return Err(refusal(&format!(
                "the partition is on the nodes {present:?}, and the cluster chooses them itself: only add or only remove nodes, to \
                 change their number"
            )));
        }

        // While a replica moves, Metadata lists both of its nodes. A tool that sends this list back asks for no change.
        let repeats_move = wanted == present && present.len().is_multiple_of(2);
        if repeats_move || u32::try_from(wanted.len()) == Ok(topic.replicas) {
            return Ok(topic.replicas);
        }
        if !self.may_change {
            let message =
                format!("the topic has {} replicas, and the request allows no other number", topic.replicas);
            return Err((ErrorCode::INVALID_REPLICATION_FACTOR, message));
        }

        let number = i16::try_from(wanted.len()).unwrap_or(i16::MAX);
        let raised = create_topics::check_replicas(number, self.nodes.len(), self.settings)?;
        Ok(raised.map_or(AUTO_COPIES, |count| count | 1))
    }

    fn refuse_cancellation(&self, topic: &ChannelInfo, index: i32) -> Refusal {
        let moving = self.moving.iter().find(|moving| moving.name == topic.name);
        if moving.is_some_and(|moving| moving.partitions.iter().any(|one| one.partition_index == index)) {
            refusal(
                "a move cannot be cancelled: to undo a change of the number of replicas, ask for the earlier number",
            )
        } else {
            (
                ErrorCode::NO_REASSIGNMENT_IN_PROGRESS,
                "the replicas of the partition are not moving".to_owned(),
            )
        }
    }
}

/// The number of replicas, if `asked` has all partitions of `topic` and their `counts` agree.
fn common_count(
    topic: &ChannelInfo,
    asked: &ReassignableTopic,
    counts: &[Result<u32, Refusal>],
) -> Option<u32> {
    let named: BTreeSet<i32> = asked.partitions.iter().map(|partition| partition.partition_index).collect();
    let first = *counts.first()?.as_ref().ok()?;
    (named.len() == topic.partitions.len() && counts.iter().all(|count| *count == Ok(first))).then_some(first)
}

fn refusal(reason: &str) -> Refusal {
    (ErrorCode::INVALID_REPLICA_ASSIGNMENT, format!("E2763 the reassignment was not begun; {reason}"))
}

fn unknown() -> Refusal {
    (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, "there is no such partition".to_owned())
}
