//! Asks a *source*, the cluster that a mirror copies, about many partitions at once. There are two questions:
//!
//! - Which batch does a partition have at an offset? That shows whether a copy is complete before it becomes
//!   writable, and whether a new mirror can continue an existing channel.
//! - Is a partition itself a mirrored copy? Then its new records do not come from a forgotten producer.
//!
//! A request for each partition would take too long. So each function sends one request to each leader.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use tidelog_messages::kafka::{
    ApiKey, ErrorCode, FetchPartition, FetchRequest, FetchTopic, OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition, OffsetForLeaderTopic, PartitionData,
};
use tidelog_wire::ids::ChannelUuid;

use super::questions::{ResultsByKey, subject};
use super::{Client, Metadata, SourceError, TopicPartition};

/// The parts of the requests, by leader and topic.
type RequestsByLeader<'a, T> = BTreeMap<&'a str, BTreeMap<&'a str, Vec<T>>>;

impl Client {
    /// Fetches at an offset of each partition, without waiting. Each leader returns only the first batch that it finds.
    pub async fn peek(
        &self,
        metadata: &Metadata,
        offsets: &[(TopicPartition, u64)],
    ) -> ResultsByKey<TopicPartition, PartitionData> {
        let wanted: Vec<_> = offsets.iter().map(|(key, offset)| (key.clone(), *offset, 1)).collect();
        self.peek_bytes(metadata, &wanted, 1).await
    }

    /// As [`Self::peek`], but also returns the batches that fit in a number of bytes for each partition, and in `max_bytes`.
    pub async fn peek_bytes(
        &self,
        metadata: &Metadata,
        offsets: &[(TopicPartition, u64, i32)],
        max_bytes: i32,
    ) -> ResultsByKey<TopicPartition, PartitionData> {
        let mut by_leader = RequestsByLeader::new();
        for ((topic, partition), offset, bytes) in offsets {
            let Ok(leader) = metadata.leader(topic, *partition) else { continue };
            by_leader.entry(leader).or_default().entry(topic).or_default().push(FetchPartition {
                partition: *partition,
                current_leader_epoch: metadata
                    .partition(topic, *partition)
                    .map_or(-1, |one| one.leader_epoch),
                fetch_offset: offset.cast_signed(),
                partition_max_bytes: *bytes,
                ..Default::default()
            });
        }

        let mut asked = Vec::new();
        for (leader, topics) in by_leader {
            asked.push(async move { (leader, self.peek_at(metadata, leader, topics, max_bytes).await) });
        }

        let mut answers: BTreeMap<_, _> = join_all(asked).await.into_iter().collect();
        let mut result = |key: &TopicPartition| {
            let leader = metadata
                .leader(&key.0, key.1)
                .map_err(|code| self.refused(ApiKey::Metadata, &subject(key), code))?;
            let answer =
                answers.get_mut(leader).map(Result::as_mut).transpose().map_err(|error| error.clone())?;
            let data = answer
                .and_then(|answer| answer.remove(key))
                .ok_or_else(|| self.unanswered(ApiKey::Fetch, &subject(key)))?;
            self.check(ApiKey::Fetch, &subject(key), data.error_code).map(|()| data)
        };
        offsets.iter().map(|(key, ..)| (key.clone(), result(key))).collect()
    }

    async fn peek_at(
        &self,
        metadata: &Metadata,
        leader: &str,
        topics: BTreeMap<&str, Vec<FetchPartition>>,
        max_bytes: i32,
    ) -> Result<BTreeMap<TopicPartition, PartitionData>, SourceError> {
        let mut request = FetchRequest { max_bytes, ..Default::default() };
        let mut names = BTreeMap::new();
        for (topic, partitions) in topics {
            let topic_id = metadata.topics.get(topic).map_or(ChannelUuid(0), |known| known.topic_id);
            names.insert(topic_id, topic);
            request.topics.push(FetchTopic { topic: topic.to_owned(), topic_id, partitions });
        }

        let response = self.ask(Some(leader), request).await?;
        let mut found = BTreeMap::new();
        self.check(ApiKey::Fetch, leader, response.error_code)?;
        for topic in response.responses {
            let name = names
                .get(&topic.topic_id)
                .filter(|_| topic.topic.is_empty())
                .copied()
                .unwrap_or(&topic.topic);
            found.extend(
                topic.partitions.into_iter().map(|one| ((name.to_owned(), one.partition_index), one)),
            );
        }
        Ok(found)
    }

    /// Whether each partition is a mirrored log of a tidelog. Only such a log says that an earlier epoch has no end yet. The result
    /// lacks a partition if its leader may tell later.
    pub async fn are_mirrored(
        &self,
        metadata: &Metadata,
        partitions: &[TopicPartition],
    ) -> BTreeMap<TopicPartition, bool> {
        let mut by_leader = RequestsByLeader::new();
        let mut found = BTreeMap::new();
        for (topic, partition) in partitions {
            let Ok(leader) = metadata.leader(topic, *partition) else { continue };
            let current = metadata.partition(topic, *partition).map_or(0, |one| one.leader_epoch);
            let asked = OffsetForLeaderPartition {
                partition: *partition,
                current_leader_epoch: -1,
                leader_epoch: current.max(1) - 1,
            };
            by_leader.entry(leader).or_default().entry(topic).or_default().push(asked);
        }

        for (leader, topics) in by_leader {
            let mut request = OffsetForLeaderEpochRequest::default();
            let mut keys = Vec::new();
            for (topic, partitions) in topics {
                keys.extend(partitions.iter().map(|one| ((topic.to_owned(), one.partition), false)));
                request.topics.push(OffsetForLeaderTopic { topic: topic.to_owned(), partitions });
            }

            match self.ask(Some(leader), request).await {
                Ok(response) => {
                    for topic in response.topics {
                        let told = topic.partitions.iter().filter(|one| {
                            one.error_code == ErrorCode::NONE || !one.error_code.is_transient()
                        });
                        found.extend(
                            told.map(|one| {
                                ((topic.topic.clone(), one.partition), one.end_offset == i64::MAX)
                            }),
                        );
                    }
                }
                Err(SourceError::Unsupported { .. }) => found.extend(keys),
                Err(error) => {
                    tracing::debug!(%error, "a source has not said whether it mirrors its partitions");
                }
            }
        }
        found
    }
}
