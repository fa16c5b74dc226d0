//! Lets a cluster answer as Kafka would.
//!
//! 1. The handlers get each request, but without leader epochs: those of a [`KafkaLog`](super::KafkaLog) are not theirs.
//! 2. They check permissions, topics, leadership and the fetch session, and wait for records.
//! 3. Unless they refuse a partition, its epoch, offsets and batches then come from the `KafkaLog`.

use std::collections::BTreeMap;

use tidelog_broker::Isolation;
use tidelog_messages::kafka::{
    ApiKey, ApiVersion, DescribeConfigsResponse, ErrorCode, FetchPartition, FetchRequest, FetchResponse,
    FetchableTopicResponse, ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest,
    MetadataResponse, PartitionData, Request, Response,
};
use tidelog_wire::ids::{ChannelUuid, LogId};

use super::Product;
use super::listener::{Listener, NO_SESSION};
use crate::contents::fetch_from;

/// The last versions that [`Product::OldKafka`] has.
const OLD_VERSIONS: [(ApiKey, i16); 4] =
    [(ApiKey::Fetch, 11), (ApiKey::Metadata, 9), (ApiKey::OffsetFetch, 7), (ApiKey::FindCoordinator, 3)];
/// The APIs of a mirror that it lacks.
const NEW_APIS: [ApiKey; 5] = [
    ApiKey::AlterShareGroupOffsets,
    ApiKey::ConsumerGroupDescribe,
    ApiKey::DescribeCluster,
    ApiKey::DescribeUserScramCredentials,
    ApiKey::ShareGroupDescribe,
];

/// The leader epoch of a client that knows none.
const NO_EPOCH: i32 = -1;
/// The time that stands for the end of a log. Any other one gets the start.
const LATEST: i64 = -1;
/// The type of a resource with settings.
const TOPIC: i8 = 2;
/// The replica id of a consumer. Any other one gets the end of the log in place of the high watermark.
const CONSUMER: i32 = -1;
/// The wait of a fetch while a log has another end than the real one.
const OWN_END_WAIT_MS: u64 = 200;

/// The partitions of a fetch by the name and the id of their topic, also those that only its session names. A log of Kafka
/// may have news for them while the handlers have none.
#[derive(Debug, Default)]
pub(super) struct FetchedPartitions(BTreeMap<(String, ChannelUuid), BTreeMap<i32, FetchedPartition>>);

#[derive(Debug, Default)]
struct FetchedPartition {
    asked: FetchPartition,
    /// The answer that would tell the client nothing new.
    known: Option<PartitionData>,
}

impl FetchedPartitions {
    /// Takes the changes of a request.
    fn update(&mut self, request: &FetchRequest) {
        for topic in &request.forgotten_topics_data {
            let partitions = self.0.entry((topic.topic.clone(), topic.topic_id)).or_default();
            partitions.retain(|partition, _| !topic.partitions.contains(partition));
        }
        for topic in &request.topics {
            let partitions = self.0.entry((topic.topic.clone(), topic.topic_id)).or_default();
            for asked in &topic.partitions {
                partitions.entry(asked.partition).or_default().asked = asked.clone();
            }
        }
    }
}

impl FetchedPartition {
    /// Notes an answer. Returns whether it has news, because a session leaves the others out.
    fn note(&mut self, data: &PartitionData) -> bool {
        let idle = PartitionData {
            partition_index: data.partition_index,
            log_start_offset: data.log_start_offset,
            last_stable_offset: data.last_stable_offset,
            high_watermark: data.high_watermark,
            ..PartitionData::default()
        };
        self.known.replace(idle).as_ref() != Some(data)
    }
}

impl Listener {
    /// `None` ends the connection.
    pub(super) async fn answer_as_kafka(&self, version: i16, request: Request) -> Option<Response> {
        if let Request::Fetch(request) = request {
            return Box::pin(self.fetch(version, request)).await.map(Response::Fetch);
        }
        if let Request::ListOffsets(request) = request {
            return Box::pin(self.list_offsets(version, request)).await;
        }

        let mut response = self.ask_handlers(version, &request).await?;
        if let Response::Metadata(metadata) = &mut response {
            self.replace_epochs(metadata);
        }
        if let Response::DescribeConfigs(settings) = &mut response {
            self.replace_settings(settings);
        }
        if let Response::ListGroups(listed) = &mut response
            && self.cluster.behaviour().has_members
        {
            listed.groups.iter_mut().for_each(|group| group.group_state = "Stable".to_owned());
        }

        if let Response::ApiVersions(offered) = &mut response
            && self.cluster.shape.product == Product::OldKafka
        {
            keep_old_versions(&mut offered.api_keys);
        }
        Some(response)
    }

    fn replace_epochs(&self, metadata: &mut MetadataResponse) {
        for topic in &mut metadata.topics {
            let name = topic.name.as_deref().unwrap_or_default();
            for partition in topic.partitions.iter_mut().filter(|partition| partition.leader_id >= 0) {
                let log = self.log_of(name, topic.topic_id, partition.partition_index);
                partition.leader_epoch =
                    log.map_or(NO_EPOCH, |log| self.cluster.behaviour().log(log).epoch());
            }
        }
    }

    fn replace_settings(&self, settings: &mut DescribeConfigsResponse) {
        for topic in settings.results.iter_mut().filter(|result| result.resource_type == TOPIC) {
            topic.configs.retain(|setting| setting.name != "read.only");
            let compacted = self.cluster.behaviour().compacted.get(topic.resource_name.as_str()).copied();
            let Some(retention_ms) = compacted else { continue };
            for setting in &mut topic.configs {
                match setting.name.as_str() {
                    "cleanup.policy" => setting.value = Some("compact".to_owned()),
                    "delete.retention.ms" => setting.value = Some(retention_ms.to_string()),
                    _ => {}
                }
            }
        }
    }

    async fn fetch(&self, version: i16, mut request: FetchRequest) -> Option<FetchResponse> {
        let has_session = request.session_epoch != NO_SESSION;
        let only_committed = request.isolation_level != 0;
        let mut fetching = match request.session_epoch {
            1.. => std::mem::take(&mut *self.fetching.lock()),
            _ => FetchedPartitions::default(),
        };
        fetching.update(&request);
        self.limit_wait(&fetching, &mut request).await;
        for asked in request.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            asked.current_leader_epoch = NO_EPOCH;
            asked.last_fetched_epoch = NO_EPOCH;
        }

        let Response::Fetch(real) = self.ask_handlers(version, &Request::Fetch(request)).await? else {
            return None;
        };
        if real.error_code != ErrorCode::NONE {
            return Some(real);
        }

        let mut responses = Vec::new();
        for ((topic, topic_id), fetched) in &mut fetching.0 {
            let mut partitions = Vec::new();
            for (index, partition) in fetched {
                let found = match refusal(&real, topic, *topic_id, *index) {
                    Some(error_code) => Err(error_code),
                    None => self.read(topic, *topic_id, &partition.asked, only_committed).await,
                };
                let data =
                    found.unwrap_or_else(|error_code| PartitionData { error_code, ..Default::default() });
                let data = PartitionData { partition_index: *index, ..data };
                if partition.note(&data) {
                    partitions.push(data);
                }
            }
            if !partitions.is_empty() {
                responses.push(FetchableTopicResponse {
                    topic: topic.clone(),
                    topic_id: *topic_id,
                    partitions,
                });
            }
        }

        if has_session {
            *self.fetching.lock() = fetching;
        }
        Some(FetchResponse { responses, ..real })
    }

    /// Keeps the handlers from waiting if only a log of Kafka knows how long to wait.
    async fn limit_wait(&self, fetching: &FetchedPartitions, request: &mut FetchRequest) {
        let mut has_own_end = false;
        for ((topic, topic_id), partitions) in &fetching.0 {
            for FetchedPartition { asked, .. } in partitions.values() {
                let Some(log) = self.log_of(topic, *topic_id, asked.partition) else { continue };
                if self.check_epoch(log, asked.current_leader_epoch).is_err() {
                    request.max_wait_ms = 0;
                } else {
                    has_own_end |= self.cluster.behaviour().log(log).has_own_end();
                }
            }
        }
        if has_own_end {
            // The real log has other offsets.
            self.cluster.time.pass(OWN_END_WAIT_MS).await;
            request.max_wait_ms = 0;
        }
    }

    async fn read(
        &self,
        topic: &str,
        topic_id: ChannelUuid,
        asked: &FetchPartition,
        only_committed: bool,
    ) -> Result<PartitionData, ErrorCode> {
        let log = self.log_of(topic, topic_id, asked.partition).ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        self.check_epoch(log, asked.current_leader_epoch)?;
        self.follow(log).await?;
        self.cluster.behaviour().log(log).fetch(asked, only_committed)
    }

    async fn list_offsets(&self, version: i16, request: ListOffsetsRequest) -> Option<Response> {
        let mut without_epochs = request.clone();
        for asked in without_epochs.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            asked.current_leader_epoch = NO_EPOCH;
        }

        let real = self.ask_handlers(version, &Request::ListOffsets(without_epochs)).await?;
        let Response::ListOffsets(mut response) = real else { return None };
        for (topic, answers) in request.topics.iter().zip(&mut response.topics) {
            let partitions = topic.partitions.iter().zip(&mut answers.partitions);
            for (asked, answer) in partitions {
                if answer.error_code != ErrorCode::NONE {
                    continue;
                }

                let found = self.bound(&topic.name, asked, &request).await;
                *answer = ListOffsetsPartitionResponse {
                    partition_index: asked.partition_index,
                    error_code: found.err().unwrap_or(ErrorCode::NONE),
                    offset: found.unwrap_or(-1),
                    ..Default::default()
                };
            }
        }
        Some(Response::ListOffsets(response))
    }

    async fn bound(
        &self,
        topic: &str,
        asked: &ListOffsetsPartition,
        request: &ListOffsetsRequest,
    ) -> Result<i64, ErrorCode> {
        let log = self.log_of(topic, ChannelUuid(0), asked.partition_index);
        let log = log.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        self.check_epoch(log, asked.current_leader_epoch)?;
        self.follow(log).await?;

        let mut behaviour = self.cluster.behaviour();
        let shown = behaviour.log(log);
        Ok(match asked.timestamp {
            LATEST if request.replica_id != CONSUMER => shown.end,
            LATEST if request.isolation_level != 0 => shown.stable(),
            LATEST => shown.high_watermark(),
            _ => shown.log_start(),
        })
    }

    /// Compares the leader epoch that the mirror knows with that of Kafka's log.
    fn check_epoch(&self, log: LogId, known: i32) -> Result<(), ErrorCode> {
        let own = self.cluster.behaviour().log(log).epoch();
        if (0..own).contains(&known) {
            Err(ErrorCode::FENCED_LEADER_EPOCH)
        } else if known > own {
            Err(ErrorCode::UNKNOWN_LEADER_EPOCH)
        } else {
            Ok(())
        }
    }

    /// Gives the log of Kafka the start and the new batches of the real one, unless it has a doomed tail.
    async fn follow(&self, log: LogId) -> Result<(), ErrorCode> {
        if self.cluster.behaviour().log(log).doomed.is_some() {
            return Ok(());
        }

        let end = self.cluster.behaviour().log(log).end.cast_unsigned();
        let fetched = fetch_from(&self.broker, log, end, Isolation::Uncommitted).await;
        let (last, batches) = fetched.map_err(|_| ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        self.cluster.behaviour().log(log).follow(last.log_start.get(), batches);
        Ok(())
    }
}

/// The error of the handlers for a partition, unless it is about the offset. Only the log of Kafka can judge that.
fn refusal(real: &FetchResponse, topic: &str, id: ChannelUuid, partition: i32) -> Option<ErrorCode> {
    let topics = real.responses.iter().filter(|found| found.topic == topic && found.topic_id == id);
    let data = topics.flat_map(|found| &found.partitions).find(|data| data.partition_index == partition)?;
    Some(data.error_code).filter(|code| ![ErrorCode::NONE, ErrorCode::OFFSET_OUT_OF_RANGE].contains(code))
}

fn keep_old_versions(offered: &mut Vec<ApiVersion>) {
    offered.retain(|offer| NEW_APIS.iter().all(|api| api.number() != offer.api_key));
    for offer in offered {
        if let Some((_, last)) = OLD_VERSIONS.iter().find(|(api, _)| api.number() == offer.api_key) {
            offer.max_version = *last;
        }
    }
}
