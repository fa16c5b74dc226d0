//! Sets the offsets of this cluster's consumer groups and share groups in another cluster, so that their
//! clients can continue there. Before that, `mirror copy-tail` has sent that cluster the records that only this
//! cluster has.
//!
//! The copied records (the tail) have other offsets at the destination, because transaction markers, aborted
//! records and gaps take no offsets there. So a group's new offset is the offset at which the tail begins
//! there, plus the number of the tail's records that the group has read. For example, if the tail begins at
//! 100 there, and a group has read 7 records and 2 markers of it, the group gets 107.
//!
//! Compaction in this cluster can only make the result too low. The group then reads records again, but skips
//! none. To skip none, a group is also never moved past records that other producers have written at the
//! destination.

use std::collections::BTreeMap;

use tidelog_messages::kafka::{
    AlterShareGroupOffsetsRequest, AlterShareOffsetsPartition, AlterShareOffsetsTopic, ApiKey,
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use tidelog_messages::protocol::LogResult;
use tidelog_wire::ids::LogId;

use super::records::Tail;
use super::writer::{Progress, Writer};
use crate::jobs::positions::{own_consumer_groups, own_positions, positions};
use crate::jobs::sides::{RemotePartition, Side, retried};
use crate::jobs::{Job, JobError, Result};
use crate::source::{Bound, SourceError};
use crate::sync::groups::kind_name;

/// The commits of each log, by offset.
pub(crate) type Commits = BTreeMap<LogId, Vec<GroupCommit>>;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupCommit {
    offset: i64,
    pub(super) group: String,
    is_share: bool,
    metadata: String,
}

/// The tail begins at `first`. If the destination is the old source, it has the same offsets below `common_end`.
pub(super) async fn translate(
    job: Job<'_>,
    writer: &Writer<'_>,
    common_end: Option<u64>,
    first: u64,
    result: &mut LogResult,
) -> Result<()> {
    let Progress { next, records, first_there, next_there, .. } = writer.progress;
    let own_from = common_end.unwrap_or(first_there).min(first_there);
    let has_other_records = records > 0 && next_there.saturating_sub(own_from) > records;
    if has_other_records {
        result.messages.push(format!(
            "the destination has records of other producers between the offsets {own_from} and {next_there}: groups \
             are not moved past them, and so read the tail again"
        ));
    }

    let commits = job.run.commits.get_or_try_init(|| all_commits(job)).await?;
    let tail =
        Tail { kind: super::Kind::Promoted, local: Side::Local(job.mirrors, writer.log), unless_in: None };
    let mut reader = tail.read(first..next).await?;
    let mut read = 0;

    for commit in commits.get(&writer.log).map(Vec::as_slice).unwrap_or_default() {
        let mut offset = commit.offset;
        // A negative number is no position, and means the same everywhere.
        if let Ok(position) = u64::try_from(offset) {
            read = if position >= next { records } else { read + reader.skip_to(position).await? };
            let before_tail = common_end.filter(|_| read == 0).map(|end| position.min(end).min(first_there));
            let in_tail = if has_other_records { own_from } else { first_there.saturating_add(read) };
            offset = before_tail.unwrap_or(in_tail).cast_signed();
        }

        let tail_there = if records > 0 { Some(first_there) } else { common_end };
        match retried!(writer.destination.remote, set(writer.destination, commit, offset, tail_there)) {
            Ok(()) => result.groups += 1,
            Err(SourceError::Unsupported { .. }) if commit.is_share => result
                .messages
                .push(format!("the destination cannot set share group `{}` to {offset}", commit.group)),
            Err(error) => {
                let why = error
                    .refusal()
                    .map_or_else(|| error.to_string(), |code| format!("the destination answers {code}"));
                JobError::GroupNotMoved {
                    kind: kind_name(commit.is_share),
                    group: commit.group.clone(),
                    offset,
                    why,
                }
                .add_to(&mut result.outcome, &mut result.messages);
            }
        }
    }
    Ok(())
}

/// Whether `log` has consumer groups and share groups, and each has committed `offset` or a later one.
pub(super) async fn are_beyond(job: Job<'_>, log: LogId, offset: u64) -> Result<bool> {
    let commits = job.run.commits.get_or_try_init(|| all_commits(job)).await?;
    // The first unfinished record of a queue rises with the log start, so it does not show what was read.
    let is_beyond = |commit: &GroupCommit| !commit.is_share && commit.offset >= offset.cast_signed();
    Ok(commits.get(&log).is_some_and(|of_log| of_log.iter().all(is_beyond)))
}

pub(super) async fn all_commits(job: Job<'_>) -> Result<Commits> {
    let catalogue = job.mirrors.catalogue();
    let mut commits = Commits::new();
    let mut groups = Vec::from_iter(catalogue.share_groups().iter().map(|(name, _)| (name.to_owned(), true)));
    groups.extend(own_consumer_groups(job).await?.into_iter().map(|name| (name, false)));
    for (group, is_share) in groups {
        for (log, ((offset, metadata), _)) in own_positions(job, &group, is_share).await? {
            let channel = catalogue.channel_of(log.generation);
            if channel.is_some_and(|channel| super::kind(&catalogue, &job.run.name, channel, "").is_some()) {
                let commit = GroupCommit { offset, group: group.clone(), is_share, metadata };
                commits.entry(log).or_default().push(commit);
            }
        }
    }

    commits.values_mut().for_each(|of_log| of_log.sort());
    Ok(commits)
}

/// Leaves a group alone that has moved over already, and has read on behind the offset `tail_there`.
///
/// That offset is `None` if the destination has no record of the log. Then `offset` is only its current end, so each offset
/// that the group has there stays.
async fn set(
    destination: &RemotePartition<'_>,
    commit: &GroupCommit,
    offset: i64,
    tail_there: Option<u64>,
) -> Result<(), SourceError> {
    let client = &destination.remote.client;
    let key = &destination.key;
    let group_id = commit.group.clone();
    let coordinator = client.coordinator(&group_id).await?;
    let subject = format!("{} `{group_id}`", kind_name(commit.is_share));
    let there = positions(client, &coordinator, &group_id, commit.is_share).await?;
    let there = there.into_iter().find(|(of, _)| of == key);

    if let Some((_, (at, _))) = there {
        let is_further = tail_there.is_none_or(|first| at > offset.max(first.cast_signed()));
        if at == offset || is_further && at <= destination.bound(Bound::End).await?.cast_signed() {
            return Ok(());
        }
    }

    let (api, code) = if commit.is_share {
        let partitions = vec![AlterShareOffsetsPartition { partition_index: key.1, start_offset: offset }];
        let topics = vec![AlterShareOffsetsTopic { topic_name: key.0.clone(), partitions }];
        let request = AlterShareGroupOffsetsRequest { group_id, topics };
        let api = ApiKey::AlterShareGroupOffsets;
        let response = client.ask(Some(&coordinator), request).await?;
        client.check(api, &subject, response.error_code)?;
        (api, response.responses.first().and_then(|topic| Some(topic.partitions.first()?.error_code)))
    } else {
        let partitions = vec![OffsetCommitRequestPartition {
            partition_index: key.1,
            committed_offset: offset,
            committed_leader_epoch: -1,
            committed_metadata: Some(commit.metadata.clone()),
        }];

        let topics = vec![OffsetCommitRequestTopic { name: key.0.clone(), partitions }];
        let request = OffsetCommitRequest { group_id, topics, ..Default::default() };
        let topics = client.ask(Some(&coordinator), request).await?.topics;
        (ApiKey::OffsetCommit, topics.first().and_then(|topic| Some(topic.partitions.first()?.error_code)))
    };
    client.check(api, &subject, code.ok_or_else(|| client.unanswered(api, &subject))?)
}
