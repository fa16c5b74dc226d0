//! Finds the topics that the source hides from the mirror's user, and makes sure that it hides no consumer
//! group or share group. Otherwise a mirror would look complete without them.
//!
//! Kafka leaves the topics, consumer groups and share groups that a user may not see out of its lists,
//! without an error. So the mirror's user needs the permission to describe the cluster. Such a user gets the
//! names of all groups. Such a user also gets the sizes of all partitions, which reveal the names of hidden
//! topics.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::kafka::bindings::{ANY, CLUSTER};
use tidelog_messages::kafka::{ApiKey, DescribeAclsRequest, DescribeLogDirsRequest, ErrorCode};
use tidelog_messages::protocol::{MirrorProblem, MirrorSpec};
use tidelog_state::mirrors::Mirror;

use super::problem::Problem;
use crate::source::{Client, Metadata, SourceError};

/// The bytes of the largest replica of each partition, by topic.
pub(crate) type Sizes = BTreeMap<String, BTreeMap<i32, u64>>;

/// Fails unless the user may describe the cluster. Returns `false` if the source cannot tell.
pub(crate) async fn check_cluster(client: &Client) -> Result<bool, MirrorProblem> {
    let request = DescribeAclsRequest {
        resource_type_filter: CLUSTER,
        pattern_type_filter: ANY,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    };
    match client.ask(None, request).await.map(|answer| answer.error_code) {
        Ok(ErrorCode::NONE | ErrorCode::SECURITY_DISABLED) => Ok(true),
        Ok(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => Err(MirrorProblem::of(Problem::NoDescribe)),
        Ok(code) => Err(MirrorProblem::of(client.refused(ApiKey::DescribeAcls, "the cluster", code))),
        Err(SourceError::Unsupported { .. }) => Ok(false),
        Err(error) => Err(MirrorProblem::of(error)),
    }
}

/// The sizes on the disks of all brokers.
pub(crate) async fn sizes(client: &Client, metadata: &Metadata) -> Result<Sizes, SourceError> {
    let mut sizes = Sizes::new();
    for address in metadata.brokers.values() {
        let answer = client.ask(Some(address), DescribeLogDirsRequest { topics: None }).await?;
        client.check(ApiKey::DescribeLogDirs, address, answer.error_code)?;
        for topic in answer.results.into_iter().flat_map(|directory| directory.topics) {
            let known = sizes.entry(topic.name).or_default();
            for partition in topic.partitions {
                let bytes = known.entry(partition.partition_index).or_default();
                *bytes = u64::try_from(partition.partition_size).unwrap_or(0).max(*bytes);
            }
        }
    }
    Ok(sizes)
}

/// The hidden topics that a mirror should copy. Some hosted services never tell sizes.
pub(crate) async fn search(
    client: &Client,
    metadata: &Metadata,
    mirror: &Mirror,
) -> Result<Vec<String>, SourceError> {
    let sizes = match sizes(client, metadata).await {
        Err(error) if error.is_transient() => return Err(error),
        sizes => sizes.unwrap_or_default(),
    };
    let mut found = hidden(client, metadata, &mirror.spec, &sizes).await?;
    found.retain(|topic| mirror.follows(topic));
    Ok(found)
}

/// The hidden topics that have a size, or that a pattern names in full.
pub(crate) async fn hidden(
    client: &Client,
    metadata: &Metadata,
    spec: &MirrorSpec,
    sizes: &Sizes,
) -> Result<Vec<String>, SourceError> {
    let mut names: BTreeSet<String> = sizes.keys().chain(&spec.topics).cloned().collect();
    names.retain(|name| !name.contains('*') && spec.has_topic(name) && !metadata.topics.contains_key(name));
    if names.is_empty() {
        return Ok(Vec::new());
    }
    // Only a question by name tells a hidden topic from a deleted one.
    let mut found = client.metadata(Some(&Vec::from_iter(names))).await?.topics;
    found.retain(|_, topic| topic.error_code == ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    Ok(found.into_keys().collect())
}
