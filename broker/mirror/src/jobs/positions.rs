//! Reads the offsets of a consumer group or share group, in this cluster or in another cluster.
//!
//! The commands `verify`, `copy-tail` and `failback` compare or move these offsets, and treat consumer groups
//! and share groups alike. A share group commits no offsets, so the offset of its first unfinished record
//! counts as its offset.

use std::collections::BTreeMap;

use tidelog_messages::kafka::{ApiKey, DescribeShareGroupOffsetsRequest, ErrorCode, ShareOffsetsGroup};
use tidelog_messages::protocol::{Commit, typed};
use tidelog_wire::ids::LogId;

use super::sides::not_ready;
use super::{Job, Result};
use crate::Mirrors;
use crate::source::{Client, SourceError, TopicPartition};
use crate::sync::groups::kind_name;

/// An offset with its metadata.
pub(crate) type Position = (i64, String);

/// The positions of a consumer group or share group in another cluster.
pub(crate) async fn positions(
    client: &Client,
    coordinator: &str,
    group: &str,
    is_share: bool,
) -> Result<Vec<(TopicPartition, Position)>, SourceError> {
    let subject = format!("{} `{group}`", kind_name(is_share));
    let mut all = Vec::new();
    if !is_share {
        for (key, commit) in client.committed(coordinator, group, false).await? {
            client.check(ApiKey::OffsetFetch, &subject, commit.error_code)?;
            all.push((key, (commit.committed_offset, commit.metadata.unwrap_or_default())));
        }
        return Ok(all);
    }

    let api = ApiKey::DescribeShareGroupOffsets;
    let groups = vec![ShareOffsetsGroup { group_id: group.to_owned(), topics: None }];
    let found = client.ask(Some(coordinator), DescribeShareGroupOffsetsRequest { groups }).await?.groups;
    let found = found
        .into_iter()
        .find(|one| one.group_id == group)
        .ok_or_else(|| client.unanswered(api, &subject))?;
    if found.error_code != ErrorCode::GROUP_ID_NOT_FOUND {
        client.check(api, &subject, found.error_code)?;
    }

    for topic in found.topics {
        for queue in topic.partitions {
            client.check(api, &subject, queue.error_code)?;
            if queue.start_offset >= 0 {
                all.push((
                    (topic.topic_name.clone(), queue.partition_index),
                    (queue.start_offset, String::new()),
                ));
            }
        }
    }
    Ok(all)
}

/// The names of this cluster's consumer groups.
pub(crate) async fn own_consumer_groups(job: Job<'_>) -> Result<Vec<String>> {
    let raft_groups = Vec::from_iter(job.mirrors.catalogue().data_groups());
    let mut names = Vec::new();
    for stored_by in raft_groups {
        let listed = job.mirrors.broker.ask(typed::consumer_groups(stored_by)).await?;
        names.extend(listed.into_iter().map(|group| group.name));
    }
    Ok(names)
}

/// The positions of a consumer group or share group in this cluster, and whether each is the mirror's.
pub(crate) async fn own_positions(
    job: Job<'_>,
    group: &str,
    is_share: bool,
) -> Result<BTreeMap<LogId, (Position, bool)>> {
    if !is_share {
        let commits = commits(job.mirrors, group).await?.into_iter();
        return Ok(commits
            .map(|(commit, is_copied)| (commit.log, ((commit.offset, commit.metadata), is_copied)))
            .collect());
    }

    let Some(info) = job.mirrors.broker.ask(typed::share_group(group)).await? else {
        return Ok(BTreeMap::new());
    };
    if !info.unknown.is_empty() {
        return Err(not_ready("a queue of a share group"));
    }

    Ok(info
        .queues
        .iter()
        .map(|queue| (queue.log, ((queue.start.get().cast_signed(), String::new()), true)))
        .collect())
}

/// The commits of a consumer group of this cluster, and whether a mirror has copied each.
async fn commits(mirrors: &Mirrors, group: &str) -> Result<Vec<(Commit, bool)>> {
    Ok(mirrors.broker.ask(typed::commits(group)).await?)
}
