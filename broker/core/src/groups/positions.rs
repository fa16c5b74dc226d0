//! A topic may be deleted and created again while a consumer group reads it. The group then has no offset in
//! the new log, and `auto.offset.reset=latest` would skip records. This module finds the committed offset of
//! a partition so that this cannot happen.
//!
//! A consumer group stores offsets by log, and a log belongs to one *generation* of a topic: a topic that is
//! created again gets a new generation. Clients ask by topic name. If the stored offset belongs to an earlier
//! generation, the group continues with the first record of the new log.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_state::channels::ChannelState;
use tidelog_state::command::LOGS_PER_ENTRY_MAX;
use tidelog_state::groups::{CommittedLog, ConsumerGroup, ConsumerOffset};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{Generation, LogId, Offset, Partition};

use crate::place;

/// A topic that exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Topic {
    pub(super) generation: Generation,
    pub(super) partitions: u32,
}

/// The log of a topic's partition, if they exist.
pub(super) fn log_of(catalogue: &Catalogue, topic: &str, partition: i32) -> Option<LogId> {
    let channel = place::live(catalogue, topic)?;
    let partition = Partition(u32::try_from(partition).ok()?);
    channel.group(partition)?;
    Some(LogId { generation: channel.generation, partition })
}

/// A topic that clients can read.
pub(super) fn topic(catalogue: &Catalogue, name: &str) -> Option<Topic> {
    let channel = catalogue.channel(name).filter(|channel| channel.state == ChannelState::Active)?;
    let partitions = u32::try_from(channel.groups.len()).ok()?;
    Some(Topic { generation: channel.generation, partitions })
}

/// The committed offsets of partitions that exist now.
pub(super) fn current(catalogue: &Catalogue, group: &ConsumerGroup) -> BTreeMap<LogId, ConsumerOffset> {
    let mut current = BTreeMap::new();
    // The offsets are ordered by generation, so the newest one of a partition wins.
    for (log, offset) in &group.offsets {
        match catalogue.committed_log(*log) {
            CommittedLog::Current => drop(current.insert(*log, offset.clone())),
            CommittedLog::Continued(log) => {
                let first = catalogue.first_offset(log).unwrap_or(Offset::ZERO);
                // A negative number is no position in the old log, so it holds for the new one, too.
                let continued = offset.offset.position().map_or(offset.offset, |_| first.into());
                current.insert(log, ConsumerOffset { offset: continued, ..offset.clone() });
            }
            CommittedLog::Deleted | CommittedLog::Forgotten => {}
        }
    }

    // The new topic may have fewer partitions.
    current.retain(|log, _| {
        let channel = catalogue.channel_of(log.generation).filter(|channel| channel.is_live());
        channel.is_some_and(|channel| channel.group(log.partition).is_some())
    });
    current
}

/// The committed offsets of existing topics, by name.
pub(super) fn by_topic(
    catalogue: &Catalogue,
    group: &ConsumerGroup,
) -> BTreeMap<String, BTreeMap<i32, ConsumerOffset>> {
    let mut topics: BTreeMap<String, BTreeMap<i32, ConsumerOffset>> = BTreeMap::new();
    for (log, offset) in current(catalogue, group) {
        let channel = catalogue.channel_of(log.generation);
        let partition = i32::try_from(log.partition.get());
        let (Some(channel), Ok(partition)) = (channel, partition) else { continue };
        topics.entry(channel.name.clone()).or_default().insert(partition, offset);
    }
    topics
}

/// A consumer group keeps the offsets of this many partitions of deleted topics. Their topics may be created
/// again. Without this limit, a group that reads many short-lived topics would use up the space for offsets.
const DELETED_MAX: usize = 1000;

/// The stored offsets that are not needed any more once `replaced` have new ones.
pub(super) fn outdated(
    catalogue: &Catalogue,
    group: &ConsumerGroup,
    replaced: &BTreeSet<LogId>,
) -> Vec<LogId> {
    let mut deleted = 0;
    let is_outdated = |log: &&LogId| match catalogue.committed_log(**log) {
        CommittedLog::Current => false,
        CommittedLog::Continued(log) => replaced.contains(&log),
        CommittedLog::Deleted => {
            deleted += 1;
            deleted > DELETED_MAX
        }
        CommittedLog::Forgotten => true,
    };
    // The newest topics come first.
    group.offsets.keys().rev().filter(is_outdated).take(LOGS_PER_ENTRY_MAX).copied().collect()
}

/// The stored offsets that stand for `logs`, of any generation.
pub(super) fn standing_for(
    catalogue: &Catalogue,
    group: &ConsumerGroup,
    logs: &BTreeSet<LogId>,
) -> Vec<LogId> {
    let stands = |log: &&LogId| match catalogue.committed_log(**log) {
        CommittedLog::Current => logs.contains(*log),
        CommittedLog::Continued(log) => logs.contains(&log),
        CommittedLog::Deleted | CommittedLog::Forgotten => false,
    };
    group.offsets.keys().filter(stands).take(LOGS_PER_ENTRY_MAX).copied().collect()
}

#[cfg(test)]
mod tests {
    use tidelog_state::channels::{ClosedLogs, Ends, NewChannel};
    use tidelog_state::command::MetaCommand;
    use tidelog_wire::ids::{ChannelUuid, GroupId, LeaderEpoch, NodeId};

    use super::*;

    fn delete(catalogue: &mut Catalogue, generation: Generation) {
        catalogue.apply(MetaCommand::DeleteChannels(vec![generation]));
        let closed = vec![ClosedLogs { generation, last_epoch: LeaderEpoch(1), ends: Ends::new() }];
        catalogue.apply(MetaCommand::ReportLogs { group: GroupId(1), opened: Vec::new(), closed });
    }

    /// Story: a consumer group read a new topic for each run of a job. Its offsets of the deleted topics
    /// filled the space of all groups.
    #[test]
    fn a_group_forgets_the_oldest_deleted_topics() {
        let mut catalogue = Catalogue::genesis(&[GroupId(1)], &[NodeId(0)]);
        let partitions = u32::try_from(DELETED_MAX).unwrap();
        let mut offsets = BTreeMap::new();
        for number in 1..=2 {
            let name = format!("run-{number}");
            let uuid = ChannelUuid(number.into());
            let new = NewChannel { name, uuid, partitions, replicas: None, segment_bytes: 1 << 20 };
            catalogue.apply(MetaCommand::create(vec![new]));

            let log = |partition| LogId { generation: Generation(number), partition: Partition(partition) };
            let offset = ConsumerOffset {
                offset: Offset(7).into(),
                leader_epoch: LeaderEpoch(1),
                metadata: String::new(),
            };
            offsets.extend((0..partitions).map(|partition| (log(partition), offset.clone())));
        }

        let group = ConsumerGroup { offsets, ..ConsumerGroup::default() };
        assert_eq!(outdated(&catalogue, &group, &BTreeSet::new()), []);
        delete(&mut catalogue, Generation(1));
        assert_eq!(outdated(&catalogue, &group, &BTreeSet::new()), [], "the topic may be created again");
        delete(&mut catalogue, Generation(2));

        let outdated = outdated(&catalogue, &group, &BTreeSet::new());
        assert_eq!(outdated.len(), DELETED_MAX);
        assert!(outdated.iter().all(|log| log.generation == Generation(1)));
    }
}
