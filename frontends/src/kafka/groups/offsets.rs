//! Committed offsets: commit, fetch, delete.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_consensus::apply::{Catalogue, ConsumerGroup};
use tidelog_consensus::core::ProposeError;
use tidelog_consensus::entry::{
    CommittedOffset, ConsumerCommand, ConsumerOffset, LOGS_PER_ENTRY_MAX, METADATA_BYTES_MAX,
};
use tidelog_consensus::outcome::Refusal;
use tidelog_wire::access::Operation;
use tidelog_wire::ids::{LeaderEpoch, LogId};
use tidelog_wire::kafka::{
    ErrorCode, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic, OffsetFetchRequest, OffsetFetchRequestGroup,
    OffsetFetchRequestTopic, OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponseTopic,
};

use super::access::check_topic;
use super::coordinator::{GroupCoordinator, of_broker};
use super::group::Group;
use super::messages::Sender;
use super::positions;
use tidelog_broker::{Broker, BrokerError, ConsumerHome};

/// Since this version, one request asks for several groups.
const FETCH_MANY: i16 = 8;

/// Offsets to commit.
type Offsets = Vec<(LogId, ConsumerOffset)>;

impl GroupCoordinator {
    /// Stores the offsets of a group. They are durable on a majority when the answer comes.
    pub(in crate::kafka) async fn commit_offsets(
        &self,
        client: &Broker,
        request: OffsetCommitRequest,
    ) -> OffsetCommitResponse {
        let name = request.group_id.as_str();
        let sender = Sender { member_id: request.member_id, instance_id: request.group_instance_id };
        let epoch = request.generation_id_or_member_epoch;
        let known = self.home(client, Operation::Read, name).and_then(|home| Ok((home, self.catalogue()?)));
        // If a partition appears twice, its last offset counts.
        let mut set = BTreeMap::new();
        let mut topics = Vec::with_capacity(request.topics.len());
        for topic in request.topics {
            let catalogue = known.as_ref().map_err(|error_code| *error_code).and_then(|(_, catalogue)| {
                check_topic(client, Operation::Read, &topic.name).map(|()| catalogue)
            });
            let checked = topic.partitions.into_iter().map(|partition| {
                let partition_index = partition.partition_index;
                let found = catalogue.and_then(|catalogue| check_offset(catalogue, &topic.name, partition));
                let error_code = found.map(|(log, offset)| set.insert(log, offset)).err();
                let error_code = error_code.unwrap_or(ErrorCode::NONE);
                OffsetCommitResponsePartition { partition_index, error_code }
            });
            let partitions = checked.collect();
            topics.push(OffsetCommitResponseTopic { name: topic.name, partitions });
        }
        if !set.is_empty()
            && let Ok((home, catalogue)) = known
            && let Err(error_code) =
                self.commit(&catalogue, (home, name), (&sender, epoch), set.into_iter().collect()).await
        {
            for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                if partition.error_code == ErrorCode::NONE {
                    partition.error_code = error_code;
                }
            }
        }
        OffsetCommitResponse { topics, ..OffsetCommitResponse::default() }
    }

    /// Commits all of `set`: with one raft entry, unless it exceeds the limit of an entry.
    async fn commit(
        &self,
        catalogue: &Catalogue,
        (home, name): (ConsumerHome, &str),
        (sender, epoch): (&Sender, i32),
        mut set: Offsets,
    ) -> Result<(), ErrorCode> {
        loop {
            let rest = set.split_off(set.len().min(LOGS_PER_ENTRY_MAX));
            let part = std::mem::replace(&mut set, rest);
            let logs: BTreeSet<LogId> = part.iter().map(|(log, _)| *log).collect();
            let check = |group: &mut Group, now: Duration| group.check_commit(now, sender, epoch, &logs);
            self.propose(home, name, check, |group_epoch, stored, is_settled| {
                changes(catalogue, stored, part, is_settled).map(|(set, remove)| ConsumerCommand::Commit {
                    name: name.to_owned(),
                    group_epoch,
                    set,
                    remove,
                })
            })
            .await?;
            if set.is_empty() {
                return Ok(());
            }
        }
    }

    /// Changes the stored part of a group, unless `check` refuses it or `command` finds nothing to
    /// change. The arguments of `command` are the result of `check`, the applied state of the group, and
    /// whether no other change is under way.
    pub(super) async fn propose<T>(
        &self,
        home: ConsumerHome,
        name: &str,
        check: impl FnOnce(&mut Group, Duration) -> Result<T, ErrorCode>,
        command: impl FnOnce(T, Option<&ConsumerGroup>, bool) -> Option<ConsumerCommand>,
    ) -> Result<(), ErrorCode> {
        let epoch = self.committed_epoch(home, name)?;
        let (number, command) = self.change(|state, now, out| {
            let (mut found, checked) = (Ok(None), Cell::new(None));
            let registry = &mut state.registry;
            let group = (home, name, epoch);
            let number = registry.commit(
                now,
                group,
                out,
                |group| check(group, now).map(|result| checked.set(Some(result))),
                |is_settled| {
                    let read = |state: &tidelog_consensus::apply::ConsumerState| {
                        command(checked.take()?, state.group(name), is_settled)
                    };
                    found = self.broker.read_applied_consumers(home, read).map_err(|error| of_broker(&error));
                    matches!(found, Ok(Some(_)))
                },
            )?;
            let command = found?;
            if command.is_none() && epoch.is_some() {
                state.registry.note_repeated(now, home, name);
            }
            Ok::<_, ErrorCode>((number, command))
        })?;
        let (Some(number), Some(command)) = (number, command) else { return Ok(()) };
        let mut proposed = Proposed { coordinator: self, home, name, number, is_decided: false };
        let changed = self.broker.change_consumers(home, command).await;
        let is_unknown = matches!(changed, Err(BrokerError::Propose(ProposeError::MayHaveCommitted { .. })));
        proposed.is_decided = !is_unknown;
        match changed {
            Ok(Ok(())) => Ok(()),
            Ok(Err(Refusal::ConsumerFenced { .. })) => Err(ErrorCode::ILLEGAL_GENERATION),
            Ok(Err(refusal)) => {
                tracing::debug!(group = name, %refusal, "the offsets of a consumer group are refused");
                Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE)
            }
            Err(error) => Err(of_broker(&error)),
        }
    }

    /// Returns the committed offsets of one or several groups.
    pub(in crate::kafka) async fn fetch_offsets(
        &self,
        client: &Broker,
        request: OffsetFetchRequest,
        version: i16,
    ) -> OffsetFetchResponse {
        if version < FETCH_MANY {
            let (topics, error_code) =
                self.fetch_group(client, &request.group_id, None, request.topics).await;
            return OffsetFetchResponse { topics, error_code, ..OffsetFetchResponse::default() };
        }
        // Each group once. Otherwise a small request could have an answer of any size.
        let asked = request.groups.into_iter().map(|group| (group.group_id.clone(), group));
        let asked: BTreeMap<String, OffsetFetchRequestGroup> = asked.collect();
        let mut groups = Vec::with_capacity(asked.len());
        for (group_id, group) in asked {
            let sender = group.member_id.map(|member_id| Sender { member_id, instance_id: None });
            let member = sender.map(|sender| (sender, group.member_epoch));
            let (topics, error_code) = self.fetch_group(client, &group_id, member, group.topics).await;
            groups.push(OffsetFetchResponseGroup { group_id, topics, error_code });
        }
        OffsetFetchResponse { groups, ..OffsetFetchResponse::default() }
    }

    async fn fetch_group(
        &self,
        client: &Broker,
        name: &str,
        member: Option<(Sender, i32)>,
        topics: Option<Vec<OffsetFetchRequestTopic>>,
    ) -> (Vec<OffsetFetchResponseTopic>, ErrorCode) {
        let asked = topics.map(partitions_of);
        let committed = match self.committed(client, name, member).await {
            Ok(committed) => committed,
            Err(error_code) => {
                // Version 1 has only the code of each partition.
                let failed = |(topic, partitions)| answer(topic, partitions, |_| Err(error_code));
                return (asked.into_iter().flatten().map(failed).collect(), error_code);
            }
        };
        let may_see = |topic: &String| check_topic(client, Operation::Describe, topic);
        let all = || {
            let topics = committed.iter().filter(|(topic, _)| may_see(topic).is_ok());
            topics.map(|(topic, offsets)| (topic.clone(), offsets.keys().copied().collect())).collect()
        };
        let found = |(topic, partitions): (String, BTreeSet<i32>)| {
            let offsets = may_see(&topic).map(|()| committed.get(&topic));
            answer(topic, partitions, |partition| Ok(offsets?.and_then(|offsets| offsets.get(&partition))))
        };
        (asked.unwrap_or_else(all).into_iter().map(found).collect(), ErrorCode::NONE)
    }

    /// All committed offsets of a group, by topic and partition. If a `member` of a balanced group asks, it
    /// must know its epoch. Otherwise it could begin to read partitions that another member has.
    async fn committed(
        &self,
        client: &Broker,
        name: &str,
        member: Option<(Sender, i32)>,
    ) -> Result<BTreeMap<String, BTreeMap<i32, ConsumerOffset>>, ErrorCode> {
        let home = self.home(client, Operation::Describe, name)?;
        if let Some((sender, epoch)) = member.filter(|(_, epoch)| *epoch >= 0) {
            let check = |group: &mut Group, now| match group {
                Group::Classic(_) => Ok(()),
                Group::Balanced(group) => group.check(now, &sender, epoch, &BTreeSet::new()),
            };
            let checked =
                self.change(|state, now, _| state.registry.hear(home, name, |group| check(group, now)));
            checked.unwrap_or(Ok(()))?;
        }
        let stored = self.broker.read_consumers(home, |state| state.group(name).cloned()).await;
        let stored = stored.map_err(|error| of_broker(&error))?;
        let Some(stored) = stored else { return Ok(BTreeMap::new()) };
        let mut catalogue = self.catalogue()?;
        // Without its topic, an offset would read as "none", and the consumer could skip records.
        if positions::current(&catalogue, &stored).len() < stored.offsets.len() {
            if !self.broker.catch_up_catalogue().await {
                return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
            }
            catalogue = self.catalogue()?;
        }
        Ok(positions::by_topic(&catalogue, &stored))
    }
}

/// Reports the end of a change, also if the client is gone before.
struct Proposed<'a> {
    coordinator: &'a GroupCoordinator,
    home: ConsumerHome,
    name: &'a str,
    number: u64,
    is_decided: bool,
}

impl Drop for Proposed<'_> {
    fn drop(&mut self) {
        let Self { coordinator, home, name, number, is_decided } = self;
        coordinator.change(|state, _, _| state.registry.settle(*home, name, *number, *is_decided));
    }
}

fn check_offset(
    catalogue: &Catalogue,
    topic: &str,
    partition: OffsetCommitRequestPartition,
) -> Result<(LogId, ConsumerOffset), ErrorCode> {
    let log = positions::log_of(catalogue, topic, partition.partition_index);
    let log = log.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let metadata = partition.committed_metadata.unwrap_or_default();
    if metadata.len() > METADATA_BYTES_MAX {
        return Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
    }
    let offset = CommittedOffset(partition.committed_offset);
    let leader_epoch = LeaderEpoch(partition.committed_leader_epoch);
    Ok((log, ConsumerOffset { offset, leader_epoch, metadata }))
}

/// The offsets that a commit sets and removes, or `None` if it changes nothing.
pub(super) fn changes(
    catalogue: &Catalogue,
    stored: Option<&ConsumerGroup>,
    mut set: Offsets,
    is_settled: bool,
) -> Option<(Offsets, Vec<LogId>)> {
    let logs: BTreeSet<LogId> = set.iter().map(|(log, _)| *log).collect();
    let remove = stored.map(|stored| positions::outdated(catalogue, stored, &logs)).unwrap_or_default();
    if let Some(stored) = stored.filter(|_| is_settled) {
        set.retain(|(log, offset)| stored.offsets.get(log) != Some(offset));
    }
    (!set.is_empty() || !remove.is_empty()).then_some((set, remove))
}

/// The partitions that a request names, each once. The answer has up to [`METADATA_BYTES_MAX`] bytes for
/// each, so a small request that repeats one could have an answer of any size.
fn partitions_of(topics: Vec<OffsetFetchRequestTopic>) -> BTreeMap<String, BTreeSet<i32>> {
    let mut asked: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for topic in topics {
        asked.entry(topic.name).or_default().extend(topic.partition_indexes);
    }
    asked
}

fn answer<'a>(
    name: String,
    partitions: BTreeSet<i32>,
    find: impl Fn(i32) -> Result<Option<&'a ConsumerOffset>, ErrorCode>,
) -> OffsetFetchResponseTopic {
    let partitions = partitions.into_iter().map(|partition_index| {
        let none = OffsetFetchResponsePartition {
            partition_index,
            metadata: Some(String::new()),
            ..OffsetFetchResponsePartition::default()
        };
        match find(partition_index) {
            Ok(Some(found)) => OffsetFetchResponsePartition {
                committed_offset: found.offset.0,
                committed_leader_epoch: found.leader_epoch.get(),
                metadata: Some(found.metadata.clone()),
                ..none
            },
            Ok(None) => none,
            Err(error_code) => OffsetFetchResponsePartition { error_code, ..none },
        }
    });
    OffsetFetchResponseTopic { name, partitions: partitions.collect() }
}
