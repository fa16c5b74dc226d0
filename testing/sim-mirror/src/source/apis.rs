//! The requests of a mirror about topics and the cluster, and those with which `copy-tail` writes.

#![expect(clippy::wildcard_enum_match_arm, reason = "a source serves few APIs, and most errors are retried")]

use std::time::Duration;

use tidelog_broker::{BrokerError, ChannelRef, PartitionBatch, Principal, SettingSource};
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::{self, ApiKey, ErrorCode, Request, Response, bindings};
use tidelog_messages::protocol::{ChannelInfo, ChannelStart, ChannelState, NewChannel, PartitionInfo};
use tidelog_wire::ids::LeaderEpoch;

use super::{Listener, Product, READER};

/// The APIs that a source offers.
pub(super) const SERVED: &[ApiKey] = &[
    ApiKey::CreatePartitions,
    ApiKey::CreateTopics,
    ApiKey::DescribeAcls,
    ApiKey::DescribeConfigs,
    ApiKey::DescribeGroups,
    ApiKey::DescribeLogDirs,
    ApiKey::DescribeShareGroupOffsets,
    ApiKey::Fetch,
    ApiKey::FindCoordinator,
    ApiKey::InitProducerId,
    ApiKey::ListGroups,
    ApiKey::ListOffsets,
    ApiKey::Metadata,
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::OffsetForLeaderEpoch,
    ApiKey::Produce,
];

/// Types of resources with settings.
const TOPIC: i8 = 2;
const GROUP: i8 = 32;
/// Origins of a setting.
const OF_TOPIC: i8 = 1;
const DEFAULT: i8 = 5;
const OF_GROUP: i8 = 8;

/// Kafka's code for an error.
#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(super) fn code(error: BrokerError) -> ErrorCode {
    match error {
        BrokerError::UnknownChannel { .. }
        | BrokerError::UnknownLog { .. }
        | BrokerError::GenerationMismatch { .. } => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        BrokerError::OffsetOutOfRange { .. } => ErrorCode::OFFSET_OUT_OF_RANGE,
        BrokerError::Denied { .. } => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        BrokerError::ChannelExists { .. } => ErrorCode::TOPIC_ALREADY_EXISTS,
        BrokerError::OutOfOrderSequence { .. } => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
        BrokerError::InvalidRequest { .. } | BrokerError::InvalidBatch { .. } => ErrorCode::INVALID_REQUEST,
        _ => ErrorCode::NOT_LEADER_OR_FOLLOWER,
    }
}

fn code_of<T>(result: Result<T, BrokerError>) -> ErrorCode {
    result.map_or_else(code, |_| ErrorCode::NONE)
}

impl Listener {
    pub(super) fn is_kafka(&self) -> bool {
        self.cluster.shape.product != Product::Tidelog
    }

    /// `None` ends the connection.
    pub(super) async fn answer(&self, version: i16, request: Request) -> Option<Response> {
        Some(match request {
            Request::CreatePartitions(request) => {
                Response::CreatePartitions(Box::pin(self.grow(request)).await)
            }
            Request::CreateTopics(request) => Response::CreateTopics(Box::pin(self.create(request)).await?),
            Request::DescribeAcls(_) => Response::DescribeAcls(self.acls().await?),
            Request::DescribeConfigs(request) => Response::DescribeConfigs(self.configs(request).await),
            Request::DescribeGroups(request) => Response::DescribeGroups(self.describe_groups(request).await),
            Request::DescribeLogDirs(_) => Response::DescribeLogDirs(Default::default()),
            Request::DescribeShareGroupOffsets(request) => {
                Response::DescribeShareGroupOffsets(self.queue_starts(request).await?)
            }
            Request::Fetch(request) => {
                Response::Fetch(Box::pin(self.fetch_in_session(version, request)).await)
            }
            Request::FindCoordinator(request) => Response::FindCoordinator(self.coordinators(request)),
            Request::InitProducerId(_) => Response::InitProducerId(kafka::InitProducerIdResponse {
                producer_id: self.broker.channels().init_producer().await.ok()?.get(),
                producer_epoch: 0,
                ..Default::default()
            }),
            Request::ListGroups(_) => Response::ListGroups(self.list_groups()),
            Request::ListOffsets(request) => Response::ListOffsets(self.list_offsets(request).await),
            Request::Metadata(request) => Response::Metadata(self.metadata(request).await?),
            Request::OffsetCommit(request) => {
                Response::OffsetCommit(self.broker.consumer_groups().commit_offsets(request).await)
            }
            Request::OffsetFetch(request) => Response::OffsetFetch(self.offsets(request).await),
            Request::OffsetForLeaderEpoch(request) => {
                Response::OffsetForLeaderEpoch(self.epoch_ends(request).await?)
            }
            Request::Produce(request) => Response::Produce(Box::pin(self.produce(request)).await),
            _ => return None,
        })
    }

    /// A mirror asks this only to learn whether a log is mirrored.
    async fn epoch_ends(
        &self,
        request: kafka::OffsetForLeaderEpochRequest,
    ) -> Option<kafka::OffsetForLeaderEpochResponse> {
        let mut topics = Vec::new();
        for kafka::OffsetForLeaderTopic { topic, partitions: asked } in request.topics {
            let mut partitions = Vec::new();
            for one in asked {
                let log = self.broker.channels().find_log(
                    ChannelRef::Name(&topic),
                    one.partition,
                    Operation::Describe,
                );
                let (epoch, end) =
                    self.broker.records().epoch_end(log.ok()?, LeaderEpoch(one.leader_epoch)).await.ok()?;
                partitions.push(kafka::OffsetForLeaderPartitionResult {
                    error_code: ErrorCode::NONE,
                    partition: one.partition,
                    leader_epoch: epoch.get(),
                    end_offset: i64::try_from(end.get()).unwrap_or(i64::MAX),
                });
            }
            topics.push(kafka::OffsetForLeaderTopicResult { topic, partitions });
        }
        Some(kafka::OffsetForLeaderEpochResponse { topics, ..Default::default() })
    }

    async fn metadata(&self, request: kafka::MetadataRequest) -> Option<kafka::MetadataResponse> {
        let broker = &self.broker;
        let names: Option<Vec<_>> =
            request.topics.map(|topics| topics.into_iter().filter_map(|topic| topic.name).collect());
        let is_shown = |name: &String| broker.channels().shows_channel(ChannelRef::Name(name));
        let is_certain = names.iter().flatten().all(is_shown) || broker.catch_up_catalogue().await;
        let mut found = broker.cluster().metadata(None).ok()?;
        broker.cluster().add_expected_leaders(&mut found);
        found.channels.retain(|channel| channel.state == ChannelState::Active);
        let named = |name: String| match found.channels.iter().find(|channel| channel.name == name) {
            Some(channel) => self.topic(channel),
            None => {
                let error_code = match broker.check(Operation::Describe, ResourceKind::Channel, &name) {
                    _ if !is_certain => ErrorCode::LEADER_NOT_AVAILABLE,
                    Ok(()) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                    Err(error) => code(error),
                };
                kafka::MetadataResponseTopic { error_code, name: Some(name), ..Default::default() }
            }
        };
        let names =
            names.unwrap_or_else(|| found.channels.iter().map(|channel| channel.name.clone()).collect());
        let gone = broker.cluster().gone_nodes();
        let nodes = found
            .nodes
            .iter()
            .filter(|info| !gone.contains(&info.node))
            .flat_map(|info| i32::try_from(info.node.get()));
        let host = self.cluster.name;
        Some(kafka::MetadataResponse {
            cluster_id: Some(found.cluster.to_string()),
            controller_id: broker.meta_leader().and_then(|node| node.get().try_into().ok()).unwrap_or(-1),
            brokers: nodes
                .map(|node_id| kafka::MetadataResponseBroker {
                    node_id,
                    host: host.to_owned(),
                    port: node_id + 1,
                    rack: None,
                })
                .collect(),
            topics: names.into_iter().map(named).collect(),
            ..Default::default()
        })
    }

    fn topic(&self, channel: &ChannelInfo) -> kafka::MetadataResponseTopic {
        let partition = |info: &PartitionInfo| kafka::MetadataResponsePartition {
            error_code: if info.leader.is_some() { ErrorCode::NONE } else { ErrorCode::LEADER_NOT_AVAILABLE },
            partition_index: info.log.partition.get().cast_signed(),
            leader_id: info.leader.and_then(|node| node.get().try_into().ok()).unwrap_or(-1),
            leader_epoch: info.leader.and_then(|_| self.epoch(info.log)).unwrap_or(-1),
            ..Default::default()
        };
        kafka::MetadataResponseTopic {
            name: Some(channel.name.clone()),
            topic_id: channel.uuid,
            partitions: channel.partitions.iter().map(partition).collect(),
            ..Default::default()
        }
    }

    async fn configs(&self, request: kafka::DescribeConfigsRequest) -> kafka::DescribeConfigsResponse {
        self.broker.catch_up_catalogue().await;
        let describe = |kafka::DescribeConfigsResource { resource_type, resource_name, .. }| {
            let found = self.settings(resource_type, &resource_name);
            let configs = found.iter().flatten().cloned().map(|(name, value, config_source)| {
                kafka::DescribeConfigsResourceResult {
                    name,
                    value: Some(value),
                    config_source,
                    ..Default::default()
                }
            });
            let (configs, error_code) = (configs.collect(), code_of(found));
            kafka::DescribeConfigsResult {
                error_code,
                error_message: None,
                resource_type,
                resource_name,
                configs,
            }
        };
        kafka::DescribeConfigsResponse {
            results: request.resources.into_iter().map(describe).collect(),
            ..Default::default()
        }
    }

    /// Name, value and origin of each setting.
    fn settings(&self, kind: i8, name: &str) -> Result<Vec<(String, String, i8)>, BrokerError> {
        if kind != TOPIC {
            let all = if kind == GROUP { self.broker.queues().settings(name)? } else { Vec::new() };
            return Ok(all
                .into_iter()
                .map(|one| (one.name, one.value, if one.is_set { OF_GROUP } else { DEFAULT }))
                .collect());
        }
        let compacted = self.cluster.behaviour().compacted.get(name).copied();
        let all = self.broker.channels().settings(name)?.into_iter().filter_map(|one| {
            let value = match (one.setting.name(), compacted) {
                ("read.only", _) if self.is_kafka() => return None,
                ("cleanup.policy", Some(_)) => "compact".to_owned(),
                ("delete.retention.ms", Some(ms)) => ms.to_string(),
                _ => one.value,
            };
            Some((
                one.setting.name().to_owned(),
                value,
                if one.source == SettingSource::Own { OF_TOPIC } else { DEFAULT },
            ))
        });
        Ok(all.collect())
    }

    /// The rules of [`READER`], each of which is for one channel.
    async fn acls(&self) -> Option<kafka::DescribeAclsResponse> {
        let mut rules = self.broker.access().rules().await.ok()?;
        rules.retain(|rule| rule.principal == Principal::User(READER.to_owned()));
        let binding = |operation, effect, from| kafka::AclDescription {
            principal: format!("User:{READER}"),
            host: bindings::host(from),
            operation: bindings::number(operation),
            permission_type: bindings::permission_type(effect),
        };
        let resources = rules.into_iter().map(|rule| kafka::DescribeAclsResource {
            resource_type: bindings::TOPIC,
            resource_name: rule.resource.name,
            pattern_type: bindings::LITERAL,
            acls: rule.operations.into_iter().map(|one| binding(one, rule.effect, rule.from)).collect(),
        });
        Some(kafka::DescribeAclsResponse { resources: resources.collect(), ..Default::default() })
    }

    async fn create(&self, request: kafka::CreateTopicsRequest) -> Option<kafka::CreateTopicsResponse> {
        let (channels, mut topics) = (self.broker.channels(), Vec::new());
        for kafka::CreatableTopic { name, num_partitions, configs, .. } in request.topics {
            let wanted: Vec<_> =
                configs.iter().filter_map(|one| Some((one.name.as_str(), one.value.as_deref()?))).collect();
            let settings = channels.new_settings(wanted, None).ok()?;
            let partitions = num_partitions.unsigned_abs();
            let new = NewChannel { name: name.clone(), partitions, replicas: None, segment_bytes: None };
            let created = channels.create_channels(vec![new], ChannelStart::Continue, &settings).await;
            let error_code = code_of(created.and_then(|mut results| results.pop().transpose()));
            topics.push(kafka::CreatableTopicResult { name, error_code, ..Default::default() });
        }
        Some(kafka::CreateTopicsResponse { topics, ..Default::default() })
    }

    async fn grow(&self, request: kafka::CreatePartitionsRequest) -> kafka::CreatePartitionsResponse {
        let mut results = Vec::new();
        for kafka::CreatePartitionsTopic { name, count, .. } in request.topics {
            let error_code =
                code_of(self.broker.channels().set_partitions(&name, count.unsigned_abs()).await);
            results.push(kafka::CreatePartitionsTopicResult { name, error_code, error_message: None });
        }
        kafka::CreatePartitionsResponse { results, ..Default::default() }
    }

    async fn produce(&self, request: kafka::ProduceRequest) -> kafka::ProduceResponse {
        let mut responses = Vec::new();
        for kafka::TopicProduceData { name, topic_id, partition_data } in request.topic_data {
            let mut partition_responses = Vec::new();
            for kafka::PartitionProduceData { index, records } in partition_data {
                let (channel, records) = (ChannelRef::Name(&name), records.unwrap_or_default());
                let batch = PartitionBatch { channel, partition: index, records, refusal: None };
                let produced = self.pipeline.produce(None, vec![batch], Duration::MAX).await.await.pop();
                let (error_code, base_offset) = match produced.and_then(|produced| produced.result) {
                    Some(Ok(stored)) => (ErrorCode::NONE, stored.base_offset.get().cast_signed()),
                    Some(Err(BrokerError::Propose(_))) | None => (ErrorCode::REQUEST_TIMED_OUT, -1),
                    Some(Err(error)) => (code(error), -1),
                };
                partition_responses.push(kafka::PartitionProduceResponse {
                    index,
                    error_code,
                    base_offset,
                    ..Default::default()
                });
            }
            responses.push(kafka::TopicProduceResponse { name, topic_id, partition_responses });
        }
        kafka::ProduceResponse { responses, ..Default::default() }
    }
}
