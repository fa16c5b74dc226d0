//! A consumer must continue where it, or the previous owner of its partition, has stopped. So consumer groups
//! store offsets. This module commits and fetches them.
//!
//! Not here: offsets in transactions (`staged`), and deleting offsets (`super::administration`).

mod staged;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_engine::seeded;
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    ErrorCode, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic, OffsetFetchRequestGroup,
    OffsetFetchRequestTopic, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponseTopic,
};
use tidelog_messages::protocol::EventKind;
use tidelog_state::cluster::events::quoted;
use tidelog_state::command::LOGS_PER_ENTRY_MAX;
use tidelog_state::groups::{
    CommittedOffset, ConsumerCommand, ConsumerGroup, ConsumerOffset, METADATA_BYTES_MAX,
};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{LeaderEpoch, LogId};

use super::coordinator::{LocatedGroup, MissingGroupPolicy};
use super::group::Group;
use super::messages::Sender;
use super::{ConsumerGroups, positions};
use crate::effects::Deadline;

/// Offsets to commit.
type Offsets = Vec<(LogId, ConsumerOffset)>;
/// Offsets by topic and partition.
type OffsetsByTopic = BTreeMap<String, BTreeMap<i32, ConsumerOffset>>;
/// Partitions by topic.
type Partitions = BTreeMap<String, BTreeSet<i32>>;

/// A request for stable offsets looks this often whether a transaction has ended.
const STAGED_POLL: Duration = Duration::from_millis(10);

/// The offsets of a consumer group.
#[derive(Default)]
struct StoredOffsets {
    committed: OffsetsByTopic,
    /// Empty unless the client asks for stable offsets.
    staged: OffsetsByTopic,
}

impl ConsumerGroups<'_> {
    /// Stores the offsets of a consumer group. They are durable on a majority when the answer comes.
    pub async fn commit_offsets(self, request: OffsetCommitRequest) -> OffsetCommitResponse {
        let sender = Sender { member_id: request.member_id, instance_id: request.group_instance_id };
        let epoch = request.generation_id_or_member_epoch;
        let missing = if epoch < 0 { MissingGroupPolicy::Create } else { MissingGroupPolicy::Leave };
        let located = self.locate(Operation::Read, &request.group_id, missing);
        let located = async { located.await?.with_current_topics().await }.await;
        let (set, mut topics) = self.check_offsets(located, request.topics);

        if !set.is_empty()
            && let Ok(located) = located
            && let Err(error_code) = self.commit(located, &sender, epoch, set).await
        {
            self.log_group_limit("commit", located.name, error_code);
            fail_accepted(&mut topics, error_code);
        }
        OffsetCommitResponse { topics, ..OffsetCommitResponse::default() }
    }

    /// Returns the valid offsets of a request, and the result of the check for each partition.
    fn check_offsets(
        self,
        located: Result<LocatedGroup<'_>, ErrorCode>,
        asked: Vec<OffsetCommitRequestTopic>,
    ) -> (Offsets, Vec<OffsetCommitResponseTopic>) {
        let known = located.map(LocatedGroup::catalogue);
        // If a partition appears twice, its last offset counts.
        let mut set = BTreeMap::new();
        let mut topics = Vec::with_capacity(asked.len());
        for topic in asked {
            let catalogue = known
                .as_ref()
                .map_err(|error_code| *error_code)
                .and_then(|catalogue| self.check_topic(Operation::Read, &topic.name).map(|()| catalogue));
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
        (set.into_iter().collect(), topics)
    }

    /// Returns the committed offsets of a consumer group. Includes every commit that was acknowledged before
    /// the call. An error of the group is also that of each partition.
    pub async fn fetch_offsets(self, request: OffsetFetchRequestGroup) -> OffsetFetchResponseGroup {
        self.offsets(request, None).await
    }

    /// `stable_by`: the client asks for stable offsets, and waits for them until this time.
    async fn offsets(
        self,
        request: OffsetFetchRequestGroup,
        stable_by: Option<Deadline>,
    ) -> OffsetFetchResponseGroup {
        let OffsetFetchRequestGroup { group_id, member_id, member_epoch, topics } = request;
        let member = member_id.map(|member_id| (Sender { member_id, instance_id: None }, member_epoch));
        let asked = topics.map(partitions_of);
        let stored = self.stored(&group_id, member, asked.as_ref(), stable_by).await;
        let StoredOffsets { committed, staged } = match stored {
            Ok(stored) => stored,
            Err(error_code) => {
                let failed = |(topic, partitions)| answer(topic, partitions, |_| Err(error_code));
                let topics = asked.into_iter().flatten().map(failed).collect();
                return OffsetFetchResponseGroup { group_id, topics, error_code };
            }
        };

        let may_see = |topic: &String| self.check_topic(Operation::Describe, topic);
        let all = || {
            let mut all = Partitions::new();
            for (topic, offsets) in
                committed.iter().chain(&staged).filter(|(topic, _)| may_see(topic).is_ok())
            {
                all.entry(topic.clone()).or_default().extend(offsets.keys());
            }
            all
        };

        let found = |(topic, partitions): (String, BTreeSet<i32>)| {
            let offsets = may_see(&topic).map(|()| committed.get(&topic));
            let staged = staged.get(&topic);
            answer(topic, partitions, |partition| {
                let offsets = offsets?;
                // librdkafka would use an offset beside this code, and stops after an error of the whole request.
                if staged.is_some_and(|staged| staged.contains_key(&partition)) {
                    return Err(ErrorCode::UNSTABLE_OFFSET_COMMIT);
                }
                Ok(offsets.and_then(|offsets| offsets.get(&partition)))
            })
        };
        let topics = asked.unwrap_or_else(all).into_iter().map(found).collect();
        OffsetFetchResponseGroup { group_id, topics, error_code: ErrorCode::NONE }
    }

    /// The offsets of a consumer group, once none of the `asked` ones is staged, or else at `stable_by`. If a
    /// `member` of a consumer protocol group asks, it must know its epoch. Otherwise it could begin to read
    /// partitions that another member has.
    async fn stored(
        self,
        name: &str,
        member: Option<(Sender, i32)>,
        asked: Option<&Partitions>,
        stable_by: Option<Deadline>,
    ) -> Result<StoredOffsets, ErrorCode> {
        let located = self.locate(Operation::Describe, name, MissingGroupPolicy::Leave).await?;
        let effects = self.context.effects();
        loop {
            if let Some((sender, epoch)) = member.as_ref().filter(|(_, epoch)| *epoch >= 0) {
                located.check(|group, _| match group {
                    Group::Classic(_) => Ok(()),
                    Group::Consumer(group) => group.check(sender, *epoch, &BTreeSet::new()),
                })?;
            }

            let stored = self.read_stored(located, stable_by.is_some()).await?;
            let Some(deadline) =
                stable_by.filter(|by| !effects.has_passed(*by) && has_any(&stored.staged, asked))
            else {
                return Ok(stored);
            };

            // These polls need no quorum, because the answer comes from the next read.
            let is_unstable = |group: &ConsumerGroup| {
                has_any(&positions::by_topic(&located.catalogue(), &staged_of(group)), asked)
            };
            loop {
                effects.sleep_until(effects.after(STAGED_POLL).min(deadline)).await;
                let group = located
                    .coordinator
                    .read_applied(located.group, |state| state.group(name).map(is_unstable))?;
                if group != Some(true) || effects.has_passed(deadline) {
                    break;
                }
            }
        }
    }

    async fn read_stored(
        self,
        located: LocatedGroup<'_>,
        with_staged: bool,
    ) -> Result<StoredOffsets, ErrorCode> {
        let Some(stored) = located.read(|stored| stored.map(ConsumerGroup::without_members)).await? else {
            return Ok(StoredOffsets::default());
        };
        let stored = if seeded!(ShowStagedOffsets) && !stored.staged.is_empty() {
            ConsumerGroup { offsets: staged_of(&stored).offsets, ..stored }
        } else {
            stored
        };
        let staged = if with_staged { staged_of(&stored) } else { ConsumerGroup::default() };
        let mut catalogue = located.catalogue();

        // Without its topic, an offset would read as "none", and the consumer could skip records.
        if [&stored, &staged]
            .iter()
            .any(|group| positions::current(&catalogue, group).len() < group.offsets.len())
        {
            if !self.context.catch_up_catalogue().await {
                return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
            }
            catalogue = located.catalogue();
        }

        let committed = positions::by_topic(&catalogue, &stored);
        let staged = positions::by_topic(&catalogue, &staged);
        Ok(StoredOffsets { committed, staged })
    }

    /// Commits all of `set`: with one raft entry, unless it exceeds the limit of an entry.
    async fn commit(
        self,
        located: LocatedGroup<'_>,
        sender: &Sender,
        epoch: i32,
        set: Offsets,
    ) -> Result<(), ErrorCode> {
        // Kafka's tools reset a consumer group with the same request with which a consumer without membership
        // commits. Only an offset that moves back tells them apart.
        let mut rewound = Vec::new();
        for part in set.chunks(LOGS_PER_ENTRY_MAX) {
            let logs: BTreeSet<LogId> = part.iter().map(|(log, _)| *log).collect();
            let check = |group: &mut Group, now| group.check_commit(now, sender, epoch, &logs);
            let change = |stored: Option<&ConsumerGroup>, is_settled, claim| {
                if let Some(stored) = stored.filter(|_| epoch < 0) {
                    let moves_back = |(log, new): &&(LogId, ConsumerOffset)| {
                        stored.offsets.get(log).is_some_and(|old| new.offset.0 < old.offset.0)
                    };
                    rewound.extend(part.iter().filter(moves_back).map(|(log, _)| *log));
                }
                command(located, stored, is_settled, claim, part.to_vec())
            };
            located.commit(check, change).await?;
        }

        let context = self.context;
        if !rewound.is_empty()
            && self.shared.rewinds.admit(context.effects().now(), &context.principal, located.name).is_some()
        {
            let name = quoted(located.name);
            let of = located.catalogue().affected(rewound);
            context.note_event(EventKind::Group, format!("moved consumer group {name} back in {of}"));
        }
        Ok(())
    }
}

/// A consumer group whose offsets are those that `group` has staged.
fn staged_of(group: &ConsumerGroup) -> ConsumerGroup {
    let offsets = group.staged.iter().map(|((log, _), (_, offset))| (*log, offset.clone())).collect();
    ConsumerGroup { offsets, ..ConsumerGroup::default() }
}

/// Whether one of the `asked` partitions has an offset. `None` asks for all.
fn has_any(offsets: &OffsetsByTopic, asked: Option<&Partitions>) -> bool {
    let is_asked = |topic: &String, partition: &i32| {
        asked.is_none_or(|asked| asked.get(topic).is_some_and(|asked| asked.contains(partition)))
    };
    offsets.iter().any(|(topic, offsets)| offsets.keys().any(|partition| is_asked(topic, partition)))
}

/// Gives `error_code` to the partitions that have passed their check.
fn fail_accepted(topics: &mut [OffsetCommitResponseTopic], error_code: ErrorCode) {
    for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        if partition.error_code == ErrorCode::NONE {
            partition.error_code = error_code;
        }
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
    let leader_epoch = LeaderEpoch(partition.committed_leader_epoch.max(-1));
    Ok((log, ConsumerOffset { offset, leader_epoch, metadata }))
}

/// The command that commits `set`, or `None` if it changes nothing. See [`LocatedGroup::commit`].
pub(super) fn command(
    located: LocatedGroup<'_>,
    stored: Option<&ConsumerGroup>,
    is_settled: bool,
    claim: u64,
    mut set: Offsets,
) -> Option<ConsumerCommand> {
    let logs: BTreeSet<LogId> = set.iter().map(|(log, _)| *log).collect();
    let remove =
        stored.map(|stored| positions::outdated(&located.catalogue(), stored, &logs)).unwrap_or_default();
    if let Some(stored) = stored.filter(|_| is_settled) {
        // The same offset still replaces a staged one.
        set.retain(|(log, offset)| stored.offsets.get(log) != Some(offset) || stored.is_staged(*log));
    }

    let is_needed = !set.is_empty() || !remove.is_empty();
    is_needed.then(|| ConsumerCommand::Commit { name: located.name.to_owned(), claim, set, remove })
}

/// The partitions that a request names, each once. The answer has up to [`METADATA_BYTES_MAX`] bytes for
/// each, so a small request that repeats one could have an answer of any size.
fn partitions_of(topics: Vec<OffsetFetchRequestTopic>) -> Partitions {
    let mut asked = Partitions::new();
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
                committed_leader_epoch: found.leader_epoch.get().max(-1),
                metadata: Some(found.metadata.clone()),
                ..none
            },
            Ok(None) => none,
            Err(error_code) => OffsetFetchResponsePartition { error_code, ..none },
        }
    });
    OffsetFetchResponseTopic { name, partitions: partitions.collect() }
}
