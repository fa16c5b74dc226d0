//! Before people delete a channel, they want to know who still reads it. This module lists the readers:
//!
//! 1. The coordinators list the consumer groups with a commit or a member in a partition of the channel.
//! 2. The catalogue (the replicated metadata of the cluster) has the share groups that subscribe to the
//!    channel.
//! 3. Each node adds the cursors (named offsets) of the logs that it leads, and its connections that have
//!    fetched from the channel in the last 5 minutes. A Kafka fetch names no consumer group, so these
//!    connections include members of the consumer groups of step 1.
//!
//! An incomplete list must not look like a channel without readers. So the answer gives a reason for each
//! missing part.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{
    CLIENTS_LISTED_MAX, ChannelReaders, NodeReaders, QueueTotals, Reader, ReaderKind, typed,
};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::Channel;
use tidelog_wire::ids::{Generation, NodeId};

use super::cache::ANSWER_WITHIN;
use super::connections::{listed, merged};
use crate::channels::settings::existing;
use crate::error::{BrokerError, not_ready};
use crate::monitoring::Monitoring;

type Parts = Vec<(NodeId, NodeReaders)>;

impl Monitoring<'_> {
    /// Collects the readers from all nodes. Leaves out what the client may not see.
    pub(super) async fn readers(self, name: &str) -> Result<ChannelReaders, BrokerError> {
        let own = self.shared.own();
        let handle = self.context.open()?;
        let is_current = !self.context.is_cut_off() && self.context.catch_up_catalogue().await;
        let catalogue = handle.catalogue();
        let channel = existing(&catalogue, name).map_err(|error| error.unless_outdated(is_current))?;
        let (groups, queues, parts) = tokio::join!(
            Box::pin(own.channel_lags(handle, channel.generation)),
            Box::pin(own.queue_usage(handle)),
            Box::pin(own.parts_of_readers(channel.generation)),
        );
        let mut readers = Vec::from_iter(groups.groups.into_iter().map(|group| Reader {
            kind: ReaderKind::ConsumerGroup,
            name: group.name,
            members: Some(group.members),
            lag: group.records,
        }));

        let subscribed =
            catalogue.share_groups().iter().filter(|(_, group)| group.channels.contains_key(name));
        readers.extend(subscribed.take(CLIENTS_LISTED_MAX + 1).map(|(group, _)| {
            let counted = parts.iter().flat_map(|(_, part)| &part.members).find(|(found, _)| found == group);
            let place = queues.binary_search_by_key(&(group, name), |one| (&one.group, &one.channel));
            Reader {
                kind: ReaderKind::ShareGroup,
                name: group.to_owned(),
                members: counted.map(|(_, count)| *count),
                lag: place.ok().and_then(|place| queues.get(place)?.totals.as_ref()).map(unfinished),
            }
        }));

        let all_groups = readers.len();
        readers.retain(|reader| self.consumer_groups().may_see(&reader.name));
        let has_hidden = readers.len() < all_groups;
        let is_led = has_one_leader_each(channel, &parts);
        readers.extend(cursors(&parts, is_led));

        let gaps = [
            (!is_current, "no majority has confirmed the list of share groups"),
            (!groups.complete, "a coordinator of consumer groups has not answered"),
            (!is_led, "the leader of a partition has not listed its cursors"),
            (
                parts.iter().any(|(_, part)| part.has_untracked),
                "a client fetches from too many channels to track",
            ),
            (has_hidden, "you lack the permission to describe some groups"),
            (readers.len() > CLIENTS_LISTED_MAX, "there are too many to list"),
        ];

        readers.truncate(CLIENTS_LISTED_MAX);
        let fetching =
            merged(&catalogue, parts.into_iter().map(|(node, part)| (node, part.fetching)).collect());
        let silent = fetching.unanswered.iter().map(|node| format!("node {node} has not answered"));
        let reasons = gaps.into_iter().filter(|(applies, _)| *applies).map(|(_, reason)| reason.to_owned());
        let may_list = self.context.may(Operation::Describe, ResourceKind::Cluster, "");
        Ok(ChannelReaders {
            readers,
            fetching: fetching.total,
            unknown: silent.chain(reasons).collect(),
            clients: if may_list { fetching.connections } else { Vec::new() },
        })
    }

    async fn parts_of_readers(self, generation: Generation) -> Parts {
        self.forwarder().ask_all(typed::node_readers(generation), ANSWER_WITHIN).await.into_iter().collect()
    }

    /// The part of this node. It reads only applied state, so it wakes no raft group.
    pub(super) async fn readers_here(self, generation: Generation) -> Result<NodeReaders, BrokerError> {
        let shared = Arc::clone(self.shared);
        let handle = self.context.open()?.clone();
        let listing = async move { shared.own().list_readers(&handle, generation) };
        self.context.effects().blocking(listing).await.map_err(|_| not_ready!("the list of readers"))
    }

    fn list_readers(self, handle: &NodeHandle, generation: Generation) -> NodeReaders {
        let catalogue = handle.catalogue();
        let served = self.served_groups(handle);
        let Some(channel) = catalogue.channel_of(generation) else { return NodeReaders::default() };
        let mut led = Vec::new();
        let mut lags = BTreeMap::new();

        for (log, _) in channel.logs().filter(|(_, group)| served.contains(group)) {
            let Some((cursors, reader)) = handle.readers().cursors(log).zip(handle.reader(log)) else {
                continue;
            };
            led.push(log.partition);
            for (name, offset) in cursors {
                add(&mut lags, name, reader.end().get().saturating_sub(offset.get()));
            }
        }

        let subscribed =
            catalogue.share_groups().iter().filter(|(_, group)| group.channels.contains_key(&channel.name));
        let members =
            subscribed.filter_map(|(name, _)| Some((name.to_owned(), self.queues().member_count(name)?)));
        let open = self.context.open_connections();
        let now = self.context.effects().now();
        let fetching = open.iter().filter(|one| one.has_fetched(generation, now) == Some(true));
        NodeReaders {
            led,
            cursors: lags.into_iter().collect(),
            members: members.take(CLIENTS_LISTED_MAX).collect(),
            fetching: listed(fetching.map(|one| one.describe(self.context.node()))),
            has_untracked: open.iter().any(|one| one.has_fetched(generation, now).is_none()),
        }
    }
}

/// Adds to the lag of a cursor. Keeps the first names, and one more to show that there are too many.
fn add(lags: &mut BTreeMap<String, u64>, name: String, lag: u64) {
    let sum = lags.entry(name).or_default();
    *sum = sum.saturating_add(lag);
    if lags.len() > CLIENTS_LISTED_MAX + 1 {
        lags.pop_last();
    }
}

/// During a change of the leader, no node or two nodes may answer for a partition.
fn has_one_leader_each(channel: &Channel, parts: &Parts) -> bool {
    let mut led: Vec<u32> =
        parts.iter().flat_map(|(_, part)| &part.led).map(|partition| partition.get()).collect();
    led.sort_unstable();
    led.into_iter().eq(0..channel.partitions())
}

fn cursors(parts: &Parts, is_exact: bool) -> impl Iterator<Item = Reader> {
    let mut lags = BTreeMap::new();
    for (name, lag) in parts.iter().flat_map(|(_, part)| &part.cursors) {
        add(&mut lags, name.clone(), *lag);
    }

    let kind = ReaderKind::Cursor;
    lags.into_iter().map(move |(name, lag)| Reader {
        kind,
        name,
        members: None,
        lag: is_exact.then_some(lag),
    })
}

fn unfinished(all: &QueueTotals) -> u64 {
    [all.ready, all.locked, all.waiting, all.delayed, all.dead].into_iter().fold(0, u64::saturating_add)
}
