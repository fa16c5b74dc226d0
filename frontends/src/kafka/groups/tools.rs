//! Requests of `tidelog group`: list, describe, reset and delete consumer groups.
//!
//! They come from the native protocol, through the broker. Its errors name the next step, so each
//! [`ErrorCode`] becomes a [`BrokerError`] here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_consensus::apply::{Catalogue, ConsumerGroup, ConsumerState};
use tidelog_consensus::core::ProposeError;
use tidelog_consensus::entry::{CommittedOffset, ConsumerCommand, ConsumerOffset, TEXT_BYTES_MAX};
use tidelog_wire::access::Operation;
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset};
use tidelog_wire::kafka::{DescribedGroupMember, ErrorCode};
use tidelog_wire::protocol::{
    Answer, Commit, ConsumerGroupInfo, ConsumerGroupSummary, ConsumerMemberInfo, ConsumerPartitionInfo,
    ConsumerRequest,
};

use super::access::check_group;
use super::administration::members;
use super::coordinator::GroupCoordinator;
use super::group::Group;
use super::offsets::changes;
use super::state::GroupState;
use super::{consumer_protocol, positions};
use tidelog_broker::{BrokerError, ConsumerCoordinator, ConsumerHome, Later};

impl ConsumerCoordinator for GroupCoordinator {
    fn answer(
        self: Arc<Self>,
        home: ConsumerHome,
        request: ConsumerRequest,
    ) -> Later<Result<Answer, BrokerError>> {
        Box::pin(async move {
            match request {
                ConsumerRequest::List { .. } => Ok(Answer::ConsumerGroups(self.summaries(home))),
                ConsumerRequest::Describe { name } => {
                    self.info(home, &name).await.map(|info| Answer::ConsumerGroup(info.map(Box::new)))
                }
                ConsumerRequest::SetOffsets { name, offsets } => {
                    let set = self.set_offsets(home, &name, offsets).await;
                    set.map(|()| Answer::Done).map_err(|error| of_group(error, home, name))
                }
                ConsumerRequest::AddCommits { name, commits } => {
                    self.add_commits(home, name, commits).await.map(|()| Answer::Done)
                }
                ConsumerRequest::Delete { name } => {
                    let deleted = match check_group(&self.broker, Operation::Delete, &name) {
                        Ok(()) => self.remove(home, &name).await,
                        Err(error) => Err(error),
                    };
                    deleted.map(|()| Answer::Done).map_err(|error| of_group(error, home, name))
                }
            }
        })
    }
}

impl GroupCoordinator {
    fn summaries(&self, home: ConsumerHome) -> Vec<ConsumerGroupSummary> {
        let summary = |(name, group): (String, super::administration::GroupInList)| ConsumerGroupSummary {
            name,
            state: group.state.to_owned(),
            members: u32::try_from(group.members).unwrap_or(u32::MAX),
        };
        self.groups_of(home).into_iter().map(summary).collect()
    }

    async fn info(&self, home: ConsumerHome, name: &str) -> Result<Option<ConsumerGroupInfo>, BrokerError> {
        let stored = self.broker.read_consumers(home, |state| state.group(name).cloned()).await?;
        let catalogue = self.broker.consumer_catalogue()?;
        let active = self.change(|state, _, _| {
            let group = state.registry.group(home, name).filter(|group| group.members() > 0);
            group.map(|group| (group.state(), group.assignor().to_owned(), members(&catalogue, group)))
        });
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

    async fn set_offsets(
        &self,
        home: ConsumerHome,
        name: &str,
        offsets: Vec<(LogId, Offset)>,
    ) -> Result<(), ErrorCode> {
        check_group(&self.broker, Operation::Read, name)?;
        let catalogue = self.catalogue()?;
        // No client has read a record there, so the leader epoch is unknown.
        let offset = |at: Offset| ConsumerOffset {
            offset: at.into(),
            leader_epoch: LeaderEpoch(-1),
            metadata: String::new(),
        };
        let set = offsets.into_iter().map(|(log, at)| (log, offset(at))).collect();
        let command = |(), stored: Option<&_>, is_settled| {
            let (set, remove) = changes(&catalogue, stored, set, is_settled)?;
            Some(ConsumerCommand::Commit { name: name.to_owned(), group_epoch: -1, set, remove })
        };
        self.propose(home, name, |group, _| group.check_empty(), command).await
    }

    /// Adds the commits for logs that have none. A commit for an earlier generation of the channel does not
    /// count, because it only means "from the first record".
    async fn add_commits(
        &self,
        home: ConsumerHome,
        name: String,
        mut commits: Vec<Commit>,
    ) -> Result<(), BrokerError> {
        let is_missing = |stored: Option<&ConsumerGroup>, log: LogId| {
            stored.is_none_or(|stored| !stored.offsets.contains_key(&log))
        };
        let keep_missing =
            |state: &ConsumerState| commits.retain(|commit| is_missing(state.group(&name), commit.log));
        self.broker.read_consumers(home, keep_missing).await?;
        if commits.is_empty() {
            return Ok(());
        }
        let catalogue = self.broker.consumer_catalogue()?;
        let logs: BTreeSet<LogId> = commits.iter().map(|commit| commit.log).collect();
        // A member that reads such a log has chosen another position, and would overwrite the commit.
        let check = |group: &mut Group, _| {
            let is_read = members(&catalogue, group)
                .iter()
                .flat_map(|member| assigned(&catalogue, member))
                .any(|log| logs.contains(&log));
            if is_read { Err(ErrorCode::NON_EMPTY_GROUP) } else { Ok(()) }
        };
        let command = |(), stored: Option<&ConsumerGroup>, is_settled| {
            let missing = commits.into_iter().filter(|commit| is_missing(stored, commit.log));
            let set = missing.map(|Commit { log, offset, metadata }| {
                let offset = CommittedOffset(offset);
                (log, ConsumerOffset { offset, leader_epoch: LeaderEpoch(-1), metadata })
            });
            let (set, remove) = changes(&catalogue, stored, set.collect(), is_settled)?;
            Some(ConsumerCommand::Commit { name: name.clone(), group_epoch: -1, set, remove })
        };
        let added = match check_group(&self.broker, Operation::Read, &name) {
            Ok(()) => self.propose(home, &name, check, command).await,
            Err(error) => Err(error),
        };
        added.map_err(|error| of_group(error, home, name))
    }
}

/// The logs that a member reads.
fn assigned(catalogue: &Catalogue, member: &DescribedGroupMember) -> Vec<LogId> {
    let partitions = consumer_protocol::partitions(&member.member_assignment).into_iter().flatten();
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

fn of_group(error: ErrorCode, home: ConsumerHome, name: String) -> BrokerError {
    let group = home.group;
    match error {
        ErrorCode::NON_EMPTY_GROUP => BrokerError::ConsumersActive { name },
        ErrorCode::NOT_COORDINATOR => ProposeError::NoLeader { group }.into(),
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS | ErrorCode::GROUP_MAX_SIZE_REACHED => {
            BrokerError::NotReady { what: format!("the coordinator of consumer group `{name}`") }
        }
        ErrorCode::COORDINATOR_NOT_AVAILABLE => ProposeError::MayHaveCommitted { group }.into(),
        ErrorCode::INVALID_GROUP_ID => BrokerError::InvalidRequest {
            reason: format!("the name of a consumer group has 1 to {TEXT_BYTES_MAX} bytes"),
        },
        ErrorCode::INVALID_COMMIT_OFFSET_SIZE => BrokerError::InvalidRequest {
            reason: "the cluster stores no more offsets of consumer groups: delete unused groups".to_owned(),
        },
        _ => BrokerError::Unexpected { outcome: error.to_string() },
    }
}
