//! Requests to a *source*, the cluster that a mirror copies, that several parts of the mirror need: offsets,
//! coordinators, consumer groups and share groups, commits, settings and ACLs.
//!
//! The results stay in Kafka's terms, and this module does not translate them to channels or rules. A caller
//! must not take a missing answer for "there is none". So a request that names partitions or topics returns an
//! entry for each of them, and the entry for a missing answer is an error.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use tidelog_messages::kafka::{
    ApiKey, DescribeAclsRequest, DescribeAclsResource, DescribeConfigsRequest, DescribeConfigsResource,
    DescribeConfigsResourceResult, ErrorCode, FindCoordinatorRequest, ListGroupsRequest,
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic, ListedGroup, OffsetFetchRequest,
    OffsetFetchRequestGroup, OffsetFetchResponsePartition,
};

use super::client::address_of;
use super::{Client, Metadata, SourceError};

/// Most resources in one request for settings. Each has about 40 settings.
const RESOURCES_PER_REQUEST: usize = 500;
/// In a filter of ACLs.
const ANY: i8 = 1;
/// The replica id of a consumer, and that of a tool. Kafka tells only a tool the end of its log.
const CONSUMER: i32 = -1;
const DEBUGGING_TOOL: i32 = -2;

/// The name of a topic and the number of a partition.
pub type TopicPartition = (String, i32);

/// The commits of a consumer group. A partition may have an error code instead of an offset.
pub type GroupOffsets = BTreeMap<TopicPartition, OffsetFetchResponsePartition>;

pub(super) type ResultsByKey<K, V> = BTreeMap<K, Result<V, SourceError>>;

/// A bound of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// The log start.
    Start,
    /// The last stable offset.
    Stable,
    /// The high watermark.
    End,
    /// The end of the leader's log. Kafka acknowledges `acks=1` up to there, but consumers read only up to [`Self::End`].
    LogEnd,
}

impl Client {
    /// Kafka's number for a topic in [`Self::settings`].
    pub const TOPIC: i8 = 2;
    /// Kafka's number for a consumer group or share group in [`Self::settings`].
    pub const GROUP: i8 = 32;

    /// A bound of each partition, from its leader. Kafka finds the topics by name, whatever their ids are.
    pub async fn offsets(
        &self,
        metadata: &Metadata,
        partitions: &[TopicPartition],
        bound: Bound,
    ) -> ResultsByKey<TopicPartition, u64> {
        let mut found = BTreeMap::new();
        let mut by_leader: BTreeMap<&str, Vec<&TopicPartition>> = BTreeMap::new();
        for key in partitions {
            match metadata.leader(&key.0, key.1) {
                Ok(leader) => by_leader.entry(leader).or_default().push(key),
                Err(code) => {
                    found.insert(key.clone(), Err(self.refused(ApiKey::Metadata, &subject(key), code)));
                }
            }
        }

        let mut asked = Vec::new();
        for (leader, keys) in &by_leader {
            asked.push(self.ask(Some(leader), offsets_request(metadata, keys, bound)));
        }

        let responses = join_all(asked).await;
        for (keys, response) in by_leader.values().zip(responses) {
            let mut answers = BTreeMap::new();
            for topic in response.iter().flat_map(|response| &response.topics) {
                answers.extend(
                    topic.partitions.iter().map(|one| ((topic.name.as_str(), one.partition_index), one)),
                );
            }
            for &key in keys {
                let refused = |code| self.refused(ApiKey::ListOffsets, &subject(key), code);
                let offset = match (&response, answers.get(&(key.0.as_str(), key.1))) {
                    (Err(error), _) => Err(error.clone()),
                    (Ok(_), None) => Err(self.unanswered(ApiKey::ListOffsets, &subject(key))),
                    (Ok(_), Some(one)) if one.error_code != ErrorCode::NONE => Err(refused(one.error_code)),
                    (Ok(_), Some(one)) => {
                        u64::try_from(one.offset).map_err(|_| refused(ErrorCode::OFFSET_NOT_AVAILABLE))
                    }
                };
                found.insert(key.clone(), offset);
            }
        }
        found
    }

    /// As [`Self::offsets`], for one partition.
    ///
    /// # Errors
    /// Its leader does not tell.
    pub async fn offset(
        &self,
        metadata: &Metadata,
        partition: &TopicPartition,
        bound: Bound,
    ) -> Result<u64, SourceError> {
        let found = self.offsets(metadata, std::slice::from_ref(partition), bound).await.remove(partition);
        found.unwrap_or_else(|| Err(self.unanswered(ApiKey::ListOffsets, &subject(partition))))
    }

    /// The address of the coordinator of a consumer group or share group.
    ///
    /// # Errors
    /// The source does not tell.
    pub async fn coordinator(&self, group: &str) -> Result<String, SourceError> {
        let request = FindCoordinatorRequest {
            key: group.to_owned(),
            key_type: 0,
            coordinator_keys: vec![group.to_owned()],
        };
        let found = self.ask(None, request).await?;
        let (code, host, port) = match found.coordinators.first() {
            Some(one) => (one.error_code, &one.host, one.port),
            None => (found.error_code, &found.host, found.port),
        };
        self.check(ApiKey::FindCoordinator, &format!("consumer group or share group `{group}`"), code)?;
        Ok(address_of(host, port))
    }

    /// All consumer groups and share groups that the user may see, by name, each with the address of the
    /// broker that lists it.
    ///
    /// # Errors
    /// One broker does not tell, so the list would not be complete.
    pub async fn groups(
        &self,
        metadata: &Metadata,
    ) -> Result<BTreeMap<String, (String, ListedGroup)>, SourceError> {
        let mut groups = BTreeMap::new();
        for address in metadata.brokers.values() {
            let listed = self.ask(Some(address), ListGroupsRequest::default()).await?;
            self.check(ApiKey::ListGroups, &format!("the groups of {address}"), listed.error_code)?;
            groups.extend(
                listed.groups.into_iter().map(|group| (group.group_id.clone(), (address.clone(), group))),
            );
        }
        Ok(groups)
    }

    /// All commits of a consumer group, from its coordinator. With `require_stable`, a partition whose offset
    /// is part of an open transaction has an error code.
    ///
    /// # Errors
    /// The coordinator does not tell.
    pub async fn committed(
        &self,
        coordinator: &str,
        group: &str,
        require_stable: bool,
    ) -> Result<GroupOffsets, SourceError> {
        let groups = vec![OffsetFetchRequestGroup { group_id: group.to_owned(), ..Default::default() }];
        let request = OffsetFetchRequest { group_id: group.to_owned(), topics: None, groups, require_stable };
        let found = self.ask(Some(coordinator), request).await?;
        let (code, topics) = match found.groups.into_iter().find(|one| one.group_id == group) {
            Some(one) => (one.error_code, one.topics),
            None => (found.error_code, found.topics),
        };
        if code != ErrorCode::GROUP_ID_NOT_FOUND {
            self.check(ApiKey::OffsetFetch, &format!("consumer group `{group}`"), code)?;
        }

        let mut commits = BTreeMap::new();
        for topic in topics {
            let known = topic
                .partitions
                .into_iter()
                .filter(|one| one.committed_offset >= 0 || one.error_code != ErrorCode::NONE);
            commits.extend(known.map(|one| ((topic.name.clone(), one.partition_index), one)));
        }
        Ok(commits)
    }

    /// The effective settings of topics or groups. `kind` is [`Self::TOPIC`] or [`Self::GROUP`].
    ///
    /// # Errors
    /// There is no response.
    pub async fn settings(
        &self,
        kind: i8,
        names: &[String],
    ) -> Result<ResultsByKey<String, Vec<DescribeConfigsResourceResult>>, SourceError> {
        let mut found = BTreeMap::new();
        for names in names.chunks(RESOURCES_PER_REQUEST) {
            let resource = |name: &String| DescribeConfigsResource {
                resource_type: kind,
                resource_name: name.clone(),
                configuration_keys: None,
            };
            let request = DescribeConfigsRequest {
                resources: names.iter().map(resource).collect(),
                ..Default::default()
            };
            let mut results = self.ask(None, request).await?.results;

            for name in names {
                let subject = format!("the settings of `{name}`");
                let settings = match results
                    .iter_mut()
                    .find(|one| one.resource_type == kind && one.resource_name == *name)
                {
                    Some(one) => self
                        .check(ApiKey::DescribeConfigs, &subject, one.error_code)
                        .map(|()| std::mem::take(&mut one.configs)),
                    None => Err(self.unanswered(ApiKey::DescribeConfigs, &subject)),
                };
                found.insert(name.clone(), settings);
            }
        }
        Ok(found)
    }

    /// All ACLs. `None` if the source has no access control.
    ///
    /// # Errors
    /// The source does not tell.
    pub async fn acls(&self) -> Result<Option<Vec<DescribeAclsResource>>, SourceError> {
        let request = DescribeAclsRequest {
            resource_type_filter: ANY,
            pattern_type_filter: ANY,
            operation: ANY,
            permission_type: ANY,
            ..Default::default()
        };

        let found = self.ask(None, request).await?;
        if found.error_code == ErrorCode::SECURITY_DISABLED {
            return Ok(None);
        }
        self.check(ApiKey::DescribeAcls, "the cluster", found.error_code)?;
        Ok(Some(found.resources))
    }
}

pub(super) fn subject((topic, partition): &TopicPartition) -> String {
    format!("partition {partition} of `{topic}`")
}

fn offsets_request(metadata: &Metadata, partitions: &[&TopicPartition], bound: Bound) -> ListOffsetsRequest {
    let timestamp = if bound == Bound::Start { -2 } else { -1 };
    let mut topics: BTreeMap<&str, Vec<ListOffsetsPartition>> = BTreeMap::new();
    for (topic, partition) in partitions {
        // With the epoch, a former leader does not answer.
        let current_leader_epoch = metadata.partition(topic, *partition).map_or(-1, |one| one.leader_epoch);
        topics.entry(topic).or_default().push(ListOffsetsPartition {
            partition_index: *partition,
            current_leader_epoch,
            timestamp,
        });
    }

    ListOffsetsRequest {
        replica_id: if bound == Bound::LogEnd { DEBUGGING_TOOL } else { CONSUMER },
        isolation_level: i8::from(bound == Bound::Stable),
        topics: topics
            .into_iter()
            .map(|(name, partitions)| ListOffsetsTopic { name: name.to_owned(), partitions })
            .collect(),
        timeout_ms: 10_000,
    }
}
