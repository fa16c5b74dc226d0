//! The logs of a channel are spread over nodes and have several replicas, but an operator wants one size and
//! one rate for the channel. This module computes them.
//!
//! 1. Each node adds up the sizes of its logs, for each channel and raft group. It asks the file system once
//!    for a sealed segment, and never for an active segment.
//! 2. Only one replica of a raft group counts: the leader, or without a leader the replica with the most
//!    records.
//! 3. A rate is the sum over all nodes. It is unknown unless every leader of the channel has answered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_engine::log::OldSegments;
use tidelog_messages::protocol::{ChannelUsage, ReplicaSize, Traffic, typed};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{Generation, GroupId, LogId, Offset};
use tokio::sync::Mutex;

use super::cache::{ANSWER_WITHIN, Cache};
use crate::monitoring::Monitoring;

/// Items, and the catalogue whose channels they are about.
type ChannelItems<T> = (Arc<Catalogue>, Vec<T>);
/// The replica that counts, for each channel and raft group.
type ChosenReplicas = BTreeMap<(Generation, GroupId), ReplicaSize>;

#[derive(Debug, Default)]
pub(super) struct Sizes {
    /// The thread that measures holds the lock. So a disk that hangs blocks only one thread.
    segments: Arc<Mutex<BTreeMap<LogId, OldSegments>>>,
    of_node: Cache<ChannelItems<ReplicaSize>>,
    of_cluster: Cache<ChannelItems<ChannelUsage>>,
}

/// The visible channels that take no records of clients, each with its mirror.
pub(super) fn unwritable(
    catalogue: &Catalogue,
    may_see: impl Fn(&str) -> bool,
) -> Vec<(String, Option<String>)> {
    let all = catalogue
        .channels()
        .filter(|one| one.is_live() && !catalogue.is_writable(one.generation) && may_see(&one.name));
    all.map(|one| (one.name.clone(), catalogue.mirrored_by(one.generation).map(str::to_owned))).collect()
}

impl Monitoring<'_> {
    /// Size and rates of all channels, by name.
    pub(super) async fn channel_usage(self, handle: &NodeHandle) -> Arc<ChannelItems<ChannelUsage>> {
        let catalogue = handle.catalogue();
        let collect = async {
            let answers = self.forwarder().ask_all(typed::node_channels(), ANSWER_WITHIN).await;
            let parts = answers.into_iter().map(|(_, part)| part);
            ((Arc::clone(&catalogue), merge(&catalogue, parts)), partitions(&catalogue))
        };
        let is_valid = |(of, _): &ChannelItems<_>| of.shares_channels(&catalogue);
        self.shared.usage.channels.of_cluster.get(self.context.effects(), is_valid, collect).await
    }

    /// The sizes of this node's replicas, by generation.
    pub(crate) async fn replica_sizes(self, handle: &NodeHandle) -> Arc<ChannelItems<ReplicaSize>> {
        let sizes = &self.shared.usage.channels;
        let effects = self.context.effects();
        let catalogue = handle.catalogue();
        let measured = async {
            let mut segments = Arc::clone(&sizes.segments).lock_owned().await;
            let node = handle.clone();
            let of = Arc::clone(&catalogue);
            let led = self.served_groups(handle);
            let found = effects.blocking(async move { measure(&node, &of, &led, &mut segments) }).await;
            ((Arc::clone(&catalogue), found.unwrap_or_default()), partitions(&catalogue))
        };
        sizes.of_node.get(effects, |(of, _)| of.shares_channels(&catalogue), measured).await
    }

    /// The raft groups of which this node has every acknowledged record, because it leads them. A node that is
    /// cut off may not know that another one has taken over.
    pub(super) fn served_groups(self, handle: &NodeHandle) -> BTreeSet<GroupId> {
        let statuses = handle.group_status();
        let is_current = !self.context.is_cut_off();
        let led =
            statuses.iter().filter(|status| status.serves && status.leader == Some(self.context.node()));
        led.filter(|_| is_current).map(|status| status.group).collect()
    }
}

fn partitions(catalogue: &Catalogue) -> usize {
    catalogue.channels().map(|channel| channel.groups.len()).sum()
}

/// May block on files.
fn measure(
    node: &NodeHandle,
    catalogue: &Catalogue,
    led: &BTreeSet<GroupId>,
    segments: &mut BTreeMap<LogId, OldSegments>,
) -> Vec<ReplicaSize> {
    let mut sizes = ChosenReplicas::new();
    let mut open = 0;
    for (log, group) in catalogue.channels().flat_map(Channel::logs) {
        let Some((reader, marks)) = node.readers().reader_with_marks(log) else { continue };
        let generation = log.generation;
        let leads = led.contains(&group);
        let empty = ReplicaSize { generation, group, leads, ..ReplicaSize::default() };
        let size = sizes.entry((generation, group)).or_insert(empty);
        let bytes = segments.entry(log).or_default().bytes_below(&reader, Offset(u64::MAX));
        let records = reader.end().get().saturating_sub(marks.log_start(&reader).get());
        size.bytes = size.bytes.saturating_add(bytes);
        size.records = size.records.saturating_add(records);
        size.partitions += 1;
        open += 1;
    }

    if segments.len() > open {
        segments.retain(|log, _| node.reader(*log).is_some());
    }
    sizes.into_values().collect()
}

fn merge(
    catalogue: &Catalogue,
    parts: impl Iterator<Item = (Vec<ReplicaSize>, Vec<(Generation, Traffic)>)>,
) -> Vec<ChannelUsage> {
    let mut counted = ChosenReplicas::new();
    let mut all_rates = BTreeMap::<Generation, Traffic>::new();
    let rank = |size: &ReplicaSize| (size.partitions, size.leads, size.records);
    let mut listed = BTreeMap::<_, u64>::new();
    for (log, group) in catalogue.channels().flat_map(Channel::logs) {
        *listed.entry((log.generation, group)).or_default() += 1;
    }

    // Around a split, nodes count the same logs for different groups.
    let fits = |size: &ReplicaSize| {
        listed.get(&(size.generation, size.group)).is_some_and(|logs| u64::from(size.partitions) <= *logs)
    };
    for (sizes, rates) in parts {
        for size in sizes.into_iter().filter(fits) {
            let best = counted.entry((size.generation, size.group)).or_insert(size);
            *best = std::cmp::max_by_key(*best, size, rank);
        }
        for (generation, rate) in rates {
            let sum = all_rates.entry(generation).or_default();
            *sum = sum.combined(rate, u64::saturating_add);
        }
    }

    let usage = |channel: &Channel| {
        let generation = channel.generation;
        let sizes = || {
            counted.range((generation, GroupId(0))..=(generation, GroupId(u64::MAX))).map(|(_, size)| size)
        };
        let sum = |part: fn(&ReplicaSize) -> u64| sizes().map(part).fold(0, u64::saturating_add);
        let is_complete = sum(|size| size.partitions.into()) >= u64::from(channel.partitions());
        let is_served = is_complete && sizes().all(|size| size.leads);
        let rate = is_served.then(|| all_rates.get(&generation).copied().unwrap_or_default());

        ChannelUsage {
            name: channel.name.clone(),
            bytes: is_complete.then(|| sum(|size| size.bytes)),
            records: is_complete.then(|| sum(|size| size.records)),
            records_in_per_second: rate.map(|rate| rate.records_in),
            bytes_in_per_second: rate.map(|rate| rate.bytes_in),
            records_out_per_second: rate.map(|rate| rate.records_out),
            bytes_out_per_second: rate.map(|rate| rate.bytes_out),
        }
    };

    let mut channels: Vec<_> = catalogue.channels().filter(|channel| channel.is_live()).map(usage).collect();
    channels.sort_unstable_by(|left, right| left.name.cmp(&right.name));
    channels
}

#[cfg(test)]
mod tests {
    use tidelog_state::channels::NewChannel;
    use tidelog_state::command::MetaCommand;
    use tidelog_wire::ids::{ChannelUuid, NodeId};

    use super::*;

    #[test]
    fn one_replica_of_each_partition_counts_and_a_missing_one_makes_the_size_unknown() {
        let mut catalogue = Catalogue::genesis(&[GroupId(1), GroupId(2)], &[NodeId(0)]);
        let name = "orders".to_owned();
        let uuid = ChannelUuid(1);
        let generation = Generation(1);
        let new = NewChannel { name, uuid, partitions: 2, replicas: None, segment_bytes: 1 << 20 };
        catalogue.apply(MetaCommand::create(vec![new]));

        let node = |group, leads, records| {
            let size =
                ReplicaSize { generation, group: GroupId(group), leads, partitions: 1, bytes: 0, records };
            (vec![size], vec![(generation, Traffic { records_in: 1, ..Traffic::default() })])
        };
        let merged = |parts: Vec<_>| {
            let usage = merge(&catalogue, parts.into_iter()).remove(0);
            (usage.records, usage.records_in_per_second)
        };

        assert_eq!(
            merged(vec![node(1, true, 10), node(1, false, 11), node(2, true, 5)]),
            (Some(15), Some(3))
        );
        assert_eq!(merged(vec![node(1, false, 11), node(1, false, 9), node(2, true, 5)]), (Some(16), None));
        assert_eq!(merged(vec![node(1, true, 10), node(1, false, 10)]), (None, None));

        let (mut before_split, rates) = node(1, false, 15);
        before_split[0].partitions = 2;
        assert_eq!(merged(vec![(before_split, rates), node(1, true, 10), node(2, true, 5)]).0, Some(15));
    }
}
