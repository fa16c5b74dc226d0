//! `tidelog group` lists, describes, resets and deletes consumer groups over the native protocol. This module
//! answers its requests.
//!
//! Errors of the native protocol name the next step, which Kafka's codes do not. So each [`ErrorCode`]
//! becomes a [`BrokerError`] here.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use tidelog_consensus::core::ProposeError;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::{DescribedGroupMember, ErrorCode, ListedGroup};
use tidelog_messages::protocol::{
    Answer, Commit, ConsumerGroupInfo, ConsumerGroupSummary, ConsumerMemberInfo, ConsumerPartitionInfo,
    ConsumerRequest, DELETIONS_PER_REQUEST_MAX, EVENT_TEXT_BYTES_MAX, EventKind, MirrorAnswer,
    OFFSETS_PER_REQUEST_MAX,
};
use tidelog_state::cluster::events::{listed, quoted};
use tidelog_state::groups::{CommittedOffset, ConsumerGroup, ConsumerOffset, METADATA_BYTES_MAX};
use tidelog_state::machine::Catalogue;
use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::ids::{GroupId, LeaderEpoch, LogId, Offset};

use super::administration::members;
use super::coordinator::MissingGroupPolicy;
use super::group::Group;
use super::state::GroupState;
use super::{ConsumerGroups, offsets, positions, subscriptions};
use crate::error::{BrokerError, invalid_request, not_ready};
use crate::place;

impl ConsumerGroups<'_> {
    /// Carries out a request of a tool about consumer groups.
    ///
    /// # Errors
    /// [`BrokerError`]: only the coordinator of a consumer group answers;
    /// [`BrokerError::ConsumersActive`]: its offsets cannot be changed now.
    pub async fn answer(self, request: ConsumerRequest) -> Result<Answer, BrokerError> {
        let (group, name) = self.check_request(&request)?;
        if !self.context.open()?.catalogue().may_coordinate(group) {
            return Ok(Answer::ConsumerGroups(Vec::new()));
        }
        self.context.check_leads(self.context.open()?, group)?;

        let answer = match request {
            ConsumerRequest::List { .. } => self.stored_by(group).map(|found| {
                Answer::ConsumerGroups(
                    found.into_iter().map(|(group, members)| summary(group, members)).collect(),
                )
            }),
            ConsumerRequest::Describe { .. } => {
                self.info(&name).await.map(|info| Answer::ConsumerGroup(info.map(Box::new)))
            }
            ConsumerRequest::SetOffsets { offsets, .. } => {
                self.reset_offsets(&name, offsets).await.map(|()| Answer::Done)
            }
            ConsumerRequest::CommitOffsets { offsets, .. } => {
                self.set_offsets(&name, offsets).await.map(|()| Answer::Done)
            }
            ConsumerRequest::DeleteEmpty { names, .. } => return self.delete_empty(group, names).await,
            ConsumerRequest::AddCommits { commits, .. } => {
                self.add_commits(&name, commits).await.map(|()| Answer::Done)
            }
            ConsumerRequest::CopyCommits { commits, remove, .. } => {
                self.copy_commits(&name, commits, remove).await.map(|()| Answer::Done)
            }
            ConsumerRequest::YieldCommits { logs, .. } => {
                self.yield_commits(&name, logs).await.map(|()| Answer::Done)
            }
            ConsumerRequest::Commits { .. } => {
                self.stored_commits(&name).await.map(|commits| Answer::Mirror(Box::new(commits)))
            }
            ConsumerRequest::Delete { .. } => match self.delete(&name).await {
                Err(ErrorCode::GROUP_ID_NOT_FOUND) => Ok(Answer::Done),
                deleted => deleted.map(|()| Answer::Done),
            },
        };

        answer
            .inspect_err(|error| self.log_group_limit("commit", &name, *error))
            .map_err(|error| of_group(error, group, name))
    }

    /// Deletes those of these consumer groups that `stored_by` stores and that have no members. Returns the
    /// ones that no longer exist. All deletions are proposed at once, so they share their syncs.
    async fn delete_empty(self, stored_by: GroupId, mut names: Vec<String>) -> Result<Answer, BrokerError> {
        let catalogue = self.context.open()?.catalogue();
        // A name without a claim stays in the list: an earlier attempt may have deleted its consumer group.
        names.retain(|name| catalogue.claim(name).is_none_or(|claim| claim.group == stored_by));

        self.context.admit_changes(1).await?;
        let results = join_all(names.iter().map(|name| self.delete_without_event(name))).await;
        let mut gone = Vec::new();
        let mut deleted = Vec::new();
        let mut is_complete = true;

        for (name, result) in names.iter().zip(results) {
            deleted.extend(result.is_ok().then_some(name.as_str()));
            match result {
                Ok(()) | Err(ErrorCode::GROUP_ID_NOT_FOUND) => gone.push(name),
                Err(ErrorCode::NON_EMPTY_GROUP) => {}
                Err(_) if catalogue.coordinator_group(name) != Some(stored_by) => {}
                Err(_) => is_complete = false,
            }
        }

        let missing = gone.iter().map(|name| name.as_str()).filter(|name| !deleted.contains(name));
        let is_recorded = self.record_deletions(&deleted, &Vec::from_iter(missing)).await;
        if !is_complete || !is_recorded {
            return Err(ProposeError::MayHaveCommitted { group: stored_by }.into());
        }

        let dead =
            |name: &String| ConsumerGroupSummary { name: name.clone(), state: "Dead".to_owned(), members: 0 };
        Ok(Answer::ConsumerGroups(gone.into_iter().map(dead).collect()))
    }

    /// Records each of the `deleted` consumer groups, and those that were `missing` before. Returns whether
    /// that has succeeded.
    async fn record_deletions(self, deleted: &[&str], missing: &[&str]) -> bool {
        let deletions = lists_of_all(deleted).into_iter().map(|names| {
            self.context
                .record_event(EventKind::Group, format!("deleted consumer groups without members: {names}"))
        });
        let repetitions = lists_of_all(missing).into_iter().map(|names| {
            let text = format!("asked to delete consumer groups that were gone: {names}");
            self.context.record_repetition(EventKind::Group, text)
        });
        let deletions = join_all(deletions).await;
        let repetitions = join_all(repetitions).await;
        deletions.iter().chain(&repetitions).all(Result::is_ok)
    }

    fn check_deletions(self, names: &[String]) -> Result<(), BrokerError> {
        self.context.check_lists()?;
        if names.len() > DELETIONS_PER_REQUEST_MAX {
            let reason =
                format!("{} consumer groups, at most {DELETIONS_PER_REQUEST_MAX} are allowed", names.len());
            return Err(BrokerError::InvalidRequest { reason });
        }

        let check = |name: &String| self.context.check(Operation::Delete, ResourceKind::ConsumerGroup, name);
        names.iter().try_for_each(check)
    }

    /// Checks permissions and limits. Returns the raft group that the request is for, and the name of its consumer group.
    fn check_request(self, request: &ConsumerRequest) -> Result<(GroupId, String), BrokerError> {
        let (operation, name, logs) = match request {
            // The list leaves out the consumer groups that the client may not see.
            ConsumerRequest::List { stored_by } => {
                return self.context.check_lists().map(|()| (*stored_by, String::new()));
            }
            ConsumerRequest::Describe { name } => (Operation::Describe, name, Vec::new()),
            ConsumerRequest::Delete { name } => (Operation::Delete, name, Vec::new()),
            ConsumerRequest::DeleteEmpty { stored_by, names } => {
                return self.check_deletions(names).map(|()| (*stored_by, String::new()));
            }
            ConsumerRequest::SetOffsets { name, offsets }
            | ConsumerRequest::CommitOffsets { name, offsets } => {
                (Operation::Read, name, offsets.iter().map(|(log, _)| *log).collect())
            }
            ConsumerRequest::AddCommits { commits, .. } | ConsumerRequest::CopyCommits { commits, .. }
                if commits.iter().any(|commit| commit.metadata.len() > METADATA_BYTES_MAX) =>
            {
                let reason = format!("the metadata of a commit has more than {METADATA_BYTES_MAX} bytes");
                return Err(BrokerError::InvalidRequest { reason });
            }
            ConsumerRequest::AddCommits { name, commits } => {
                (Operation::Read, name, commits.iter().map(|commit| commit.log).collect())
            }
            ConsumerRequest::CopyCommits { name, commits, remove } => {
                self.context.check_cluster(Operation::Alter)?;
                (
                    Operation::Read,
                    name,
                    commits.iter().map(|commit| &commit.log).chain(remove).copied().collect(),
                )
            }
            ConsumerRequest::Commits { name } => {
                self.context.check_cluster(Operation::Alter)?;
                (Operation::Describe, name, Vec::new())
            }
            ConsumerRequest::YieldCommits { name, logs } => {
                self.context.check_cluster(Operation::Alter)?;
                (Operation::Read, name, logs.clone())
            }
        };

        self.context.check(operation, ResourceKind::ConsumerGroup, name)?;
        if logs.len() > OFFSETS_PER_REQUEST_MAX {
            let reason = format!("{} offsets, at most {OFFSETS_PER_REQUEST_MAX} are allowed", logs.len());
            return Err(BrokerError::InvalidRequest { reason });
        }

        let catalogue = self.context.open()?.catalogue();
        for log in logs {
            self.context.check_log(Operation::Read, log)?;
            place::group_of(&catalogue, log)?;
        }

        let lost = || not_ready!("a raft group for consumer group `{name}`");
        Ok((catalogue.coordinator_group(name).ok_or_else(lost)?, name.clone()))
    }

    async fn info(self, name: &str) -> Result<Option<ConsumerGroupInfo>, ErrorCode> {
        let located = self.locate(Operation::Describe, name, MissingGroupPolicy::Leave).await?;
        let stored = located.read(|stored| stored.map(ConsumerGroup::without_members)).await?;
        let catalogue = located.with_current_topics().await?.catalogue();
        let active = located.check(|group, _| {
            Ok((group.members() > 0)
                .then(|| (group.state(), group.assignor().to_owned(), members(&catalogue, group))))
        })?;
        if stored.is_none() && active.is_none() {
            return Ok(None);
        }

        let committed = stored.map(|stored| positions::current(&catalogue, &stored)).unwrap_or_default();
        let committed = committed.into_iter().map(|(log, offset)| {
            (log, ConsumerPartitionInfo { log, committed: offset.offset.position(), member: None })
        });
        let mut partitions: BTreeMap<LogId, ConsumerPartitionInfo> = committed.collect();
        let none = || (GroupState::Empty.name(), String::new(), Vec::new());
        let (state, assignor, members) = active.unwrap_or_else(none);

        for (place, member) in (0..).zip(&members) {
            for log in assigned(&catalogue, member) {
                let unread = ConsumerPartitionInfo { log, committed: None, member: None };
                partitions.entry(log).or_insert(unread).member = Some(place);
            }
        }

        Ok(Some(ConsumerGroupInfo {
            state: state.to_owned(),
            assignor,
            members: members.into_iter().map(info).collect(),
            partitions: partitions.into_values().collect(),
        }))
    }

    async fn stored_commits(self, name: &str) -> Result<MirrorAnswer, ErrorCode> {
        let located = self.locate(Operation::Describe, name, MissingGroupPolicy::Leave).await?;
        let stored = located.read(|stored| stored.map(ConsumerGroup::without_members)).await?;
        let catalogue = located.with_current_topics().await?.catalogue();
        let current = stored.map(|stored| positions::current(&catalogue, &stored)).unwrap_or_default();
        let commit = |(log, stored): (LogId, ConsumerOffset)| {
            let is_copied = stored.is_copied();
            (Commit { log, offset: stored.offset.0, metadata: stored.metadata }, is_copied)
        };
        Ok(MirrorAnswer::Commits(current.into_iter().map(commit).collect()))
    }

    /// Sets offsets, and notes the event of a reset.
    async fn reset_offsets(self, name: &str, offsets: Vec<(LogId, Offset)>) -> Result<(), ErrorCode> {
        let catalogue = self.coordinator()?.node.catalogue();
        let moves = listed(offsets.iter().map(|(log, offset)| {
            format!("{}/{} to {offset}", catalogue.name_of(log.generation).unwrap_or_default(), log.partition)
        }));
        self.admit_change().await?;
        self.set_offsets(name, offsets).await?;
        if !moves.is_empty() {
            self.record_event(format!("reset consumer group {}: {moves}", quoted(name))).await?;
        }
        Ok(())
    }

    async fn set_offsets(self, name: &str, offsets: Vec<(LogId, Offset)>) -> Result<(), ErrorCode> {
        let located = self.locate(Operation::Read, name, MissingGroupPolicy::Create).await?;
        // No client has read a record there, so the leader epoch is unknown.
        let offset = |at: Offset| ConsumerOffset {
            offset: at.into(),
            leader_epoch: LeaderEpoch(-1),
            metadata: String::new(),
        };
        let set = offsets.into_iter().map(|(log, at)| (log, offset(at))).collect();
        let command =
            |stored: Option<&_>, is_settled, claim| offsets::command(located, stored, is_settled, claim, set);
        located.commit(|group, _| group.check_empty(), command).await
    }

    /// Adds the commits for logs that have none. A commit for an earlier generation of the channel does not
    /// count, because it only means "from the first record".
    async fn add_commits(self, name: &str, mut commits: Vec<Commit>) -> Result<(), ErrorCode> {
        let located = self.locate(Operation::Read, name, MissingGroupPolicy::Create).await?;
        let is_missing = |stored: Option<&ConsumerGroup>, log: LogId| {
            stored.is_none_or(|stored| !stored.offsets.contains_key(&log))
        };
        located.read(|stored| commits.retain(|commit| is_missing(stored, commit.log))).await?;
        if commits.is_empty() {
            return Ok(());
        }

        let catalogue = located.catalogue();
        let logs: BTreeSet<LogId> = commits.iter().map(|commit| commit.log).collect();
        // A member that reads such a log has chosen another position, and would overwrite the commit.
        let check = |group: &mut Group, _| {
            let is_read = members(&catalogue, group)
                .iter()
                .flat_map(|member| assigned(&catalogue, member))
                .any(|log| logs.contains(&log));
            if is_read { Err(ErrorCode::NON_EMPTY_GROUP) } else { Ok(()) }
        };

        let command = |stored: Option<&ConsumerGroup>, is_settled, claim| {
            let missing = commits.into_iter().filter(|commit| is_missing(stored, commit.log));
            let set = missing.map(|Commit { log, offset, metadata }| {
                let offset = CommittedOffset(offset);
                (log, ConsumerOffset { offset, leader_epoch: LeaderEpoch(-1), metadata })
            });
            offsets::command(located, stored, is_settled, claim, set.collect())
        };
        located.commit(check, command).await
    }
}

fn summary(group: ListedGroup, members: usize) -> ConsumerGroupSummary {
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    ConsumerGroupSummary { name: group.group_id, state: group.group_state, members }
}

/// The logs that a member reads.
pub(super) fn assigned(catalogue: &Catalogue, member: &DescribedGroupMember) -> Vec<LogId> {
    let partitions = subscriptions::partitions(&member.member_assignment).into_iter().flatten();
    let log_of = |(topic, partition)| positions::log_of(catalogue, topic, i32::try_from(partition).ok()?);
    partitions.filter_map(log_of).collect()
}

fn info(member: DescribedGroupMember) -> ConsumerMemberInfo {
    ConsumerMemberInfo {
        id: member.member_id,
        instance: member.group_instance_id,
        client: member.client_id,
        host: member.client_host.trim_start_matches('/').to_owned(),
    }
}

/// As many lists as it takes to have all `names`, each for the text of one event.
fn lists_of_all(names: &[&str]) -> Vec<String> {
    let mut lists: Vec<String> = Vec::new();
    for name in names.iter().map(|name| quoted(name)) {
        match lists.last_mut().filter(|last| last.len() + name.len() <= EVENT_TEXT_BYTES_MAX / 2) {
            Some(last) => last.extend([", ", &name]),
            None => lists.push(name),
        }
    }
    lists
}

fn of_group(error: ErrorCode, group: GroupId, name: String) -> BrokerError {
    match error {
        ErrorCode::NON_EMPTY_GROUP => BrokerError::ConsumersActive { name },
        ErrorCode::NOT_COORDINATOR => ProposeError::NoLeader { group }.into(),
        // A permission has ended since its check. The retry gets the denial.
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS | ErrorCode::GROUP_AUTHORIZATION_FAILED => {
            not_ready!("the coordinator of consumer group `{name}`")
        }
        ErrorCode::COORDINATOR_NOT_AVAILABLE => ProposeError::MayHaveCommitted { group }.into(),
        ErrorCode::INCONSISTENT_GROUP_PROTOCOL => {
            invalid_request!("`{name}` is a share group: choose another name")
        }
        ErrorCode::INVALID_GROUP_ID => {
            invalid_request!("the name of a consumer group has 1 to {TEXT_BYTES_MAX} bytes")
        }
        ErrorCode::INVALID_COMMIT_OFFSET_SIZE | ErrorCode::GROUP_MAX_SIZE_REACHED => {
            invalid_request!("the cluster stores no more offsets of consumer groups: delete unused groups")
        }
        _ => BrokerError::Unexpected { outcome: error.to_string() },
    }
}
