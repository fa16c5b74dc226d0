//! The lag of a consumer group needs facts from several nodes: its coordinator knows its positions, and the
//! leaders of the logs know how many records follow these positions. This module combines both, and finds the
//! trend of the lag.
//!
//! 1. Each coordinator lists its consumer groups with their positions.
//! 2. The node that wants the lag asks the leaders of these logs what follows the positions
//!    ([`super::unread`]). The positions are older than the answers, so a commit in between makes the lag too
//!    high rather than too low.
//! 3. Each coordinator also computes the lags of its own consumer groups, for the metrics and for the trends. A
//!    *trend* is the last 60 lags of a consumer group. It is kept in memory, so it starts anew with a new
//!    coordinator.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidelog_messages::protocol::{
    CoordinatedGroups, GroupLag, GroupLagDetail, GroupLags, PartitionLag, ReadPosition, UnreadRecords, typed,
};
use tidelog_node::runtime::NodeHandle;
use tidelog_wire::ids::{Generation, GroupId, NodeId};
use tidelog_wire::limits::MIB;

use super::cache::{ANSWER_WITHIN, Cache};
use crate::error::BrokerError;
use crate::monitoring::Monitoring;

/// Values of a trend.
const TREND_MAX: usize = 60;
/// Most bytes of a list in one answer. The protocol allows 4 MiB.
pub(super) const LIST_BYTES_MAX: usize = 3 * MIB;
/// Most bytes of an encoded position.
const POSITION_BYTES: usize = 24;
/// Most consumer groups whose details are cached.
const DETAILS_MAX: usize = 64;

/// `Ok(None)` if there is no such consumer group.
type Detail = Result<Option<GroupLagDetail>, BrokerError>;

/// The consumer groups that one node coordinates.
#[derive(Debug, Default)]
pub(crate) struct OwnLags {
    pub(crate) groups: Vec<GroupLag>,
    /// The consumer groups without any commit. Their members may hang, or keep their positions themselves.
    pub(crate) without_commits: BTreeSet<String>,
}

#[derive(Debug, Default)]
pub(super) struct Lags {
    of_node: Cache<OwnLags>,
    of_cluster: Cache<GroupLags>,
    /// The positions of all consumer groups, for the readers of channels.
    positions: Cache<CoordinatedGroups>,
    details: Mutex<BTreeMap<String, Arc<Cache<Detail>>>>,
    trends: Mutex<BTreeMap<String, VecDeque<Option<u64>>>>,
}

impl Monitoring<'_> {
    /// The lags of the consumer groups that this node coordinates, by name.
    pub(crate) async fn own_lags(self, handle: &NodeHandle) -> Arc<OwnLags> {
        let measure = async {
            let listed = self.coordinated(String::new(), false).await.groups;
            let without_commits = listed
                .iter()
                .filter(|(_, positions)| positions.iter().all(|position| position.committed.is_none()))
                .map(|(lag, _)| lag.name.clone())
                .collect();
            let (groups, items) = self.lags(handle, listed).await;
            (OwnLags { groups, without_commits }, items)
        };
        self.shared.usage.lags.of_node.get(self.context.effects(), |_| true, measure).await
    }

    /// The lags of all consumer groups.
    pub(super) async fn group_lags(self, handle: &NodeHandle) -> Arc<GroupLags> {
        let measure = async {
            let CoordinatedGroups { stored_by, groups, .. } = self.collect_groups("", false).await;
            let complete = is_complete(handle, &stored_by);
            let (groups, items) = self.lags(handle, groups).await;
            (GroupLags { groups, complete }, items)
        };
        self.shared.usage.lags.of_cluster.get(self.context.effects(), |_| true, measure).await
    }

    /// The consumer groups that read a channel, with their lags in only that one.
    pub(super) async fn channel_lags(self, handle: &NodeHandle, generation: Generation) -> GroupLags {
        let collect = async {
            let all = self.collect_groups("", false).await;
            let items = all.groups.iter().map(|(_, positions)| 4 + positions.len()).sum();
            (all, items)
        };
        let all = self.shared.usage.lags.positions.get(self.context.effects(), |_| true, collect).await;
        let mut reading = Vec::new();
        for (lag, positions) in &all.groups {
            let own = Vec::from_iter(positions.iter().copied().filter(|at| at.log.generation == generation));
            reading.extend((!own.is_empty()).then(|| (lag.clone(), own)));
        }

        let complete = is_complete(handle, &all.stored_by);
        GroupLags { groups: self.lags(handle, reading).await.0, complete }
    }

    /// The lag of one consumer group in each partition.
    pub(super) async fn group_lag(self, handle: &NodeHandle, name: String) -> Detail {
        let cache = {
            let mut details = self.shared.usage.lags.details.lock();
            if details.len() >= DETAILS_MAX {
                details.clear();
            }
            Arc::clone(details.entry(name.clone()).or_default())
        };
        let measure = async {
            let detail = self.detail(handle, &name).await;
            let items = detail.iter().flatten().map(|detail| detail.partitions.len()).sum();
            (detail, items)
        };
        Detail::clone(&*cache.get(self.context.effects(), |_| true, measure).await)
    }

    /// The consumer groups that this node coordinates, with their trends, from the name `from` on.
    pub(super) async fn coordinated(self, from: String, only: bool) -> CoordinatedGroups {
        let shared = Arc::clone(self.shared);
        // A node may have a million commits, which is too much work for a network thread.
        let listed = self.context.effects().blocking(async move {
            let is_wanted = |name: &str| if only { name == from } else { *name >= *from };
            shared.own().consumer_groups().read_positions(is_wanted)
        });
        let mut listed = listed.await.unwrap_or_default();
        let trends = self.shared.usage.lags.trends.lock();

        for (lag, _) in &mut listed.groups {
            lag.trend = trends.get(&lag.name).into_iter().flatten().copied().collect();
        }
        listed
    }

    /// Adds the current lags to the trends, and forgets the consumer groups that this node no longer has.
    pub(crate) async fn extend_trends(self) {
        let Ok(handle) = self.context.attached() else { return };
        let lags = self.own_lags(handle).await;
        let mut trends = self.shared.usage.lags.trends.lock();
        let mut before = std::mem::take(&mut *trends);
        for lag in &lags.groups {
            let mut trend = before.remove(&lag.name).unwrap_or_default();
            if trend.len() >= TREND_MAX {
                trend.pop_front();
            }
            trend.push_back(lag.records);
            trends.insert(lag.name.clone(), trend);
        }
    }

    async fn detail(self, handle: &NodeHandle, name: &str) -> Detail {
        let mut listed = self.collect_groups(name, true).await;
        let catalogue = handle.catalogue();
        let Some((lag, positions)) = listed.groups.pop() else {
            let has_answered =
                catalogue.coordinator_group(name).is_some_and(|at| listed.stored_by.contains(&at));
            let what = format!("the coordinator of consumer group `{name}`");
            return if has_answered { Ok(None) } else { Err(BrokerError::NotReady { what }) };
        };

        let unread = self.unread(handle, positions.clone()).await;
        let partitions = positions.iter().filter_map(|position| {
            let behind = unread.get(position);
            Some(PartitionLag {
                channel: catalogue.name_of(position.log.generation)?.to_owned(),
                partition: position.log.partition.get(),
                committed: position.committed,
                end: behind.map(|behind| behind.end),
                records: behind.map(|behind| behind.records),
                seconds: behind.and_then(|behind| behind.seconds),
            })
        });

        let mut partitions: Vec<_> = partitions.collect();
        partitions.sort_unstable_by(|one, other| {
            (&one.channel, one.partition).cmp(&(&other.channel, other.partition))
        });
        Ok(Some(GroupLagDetail { lag: summed(lag, &positions, &unread), partitions }))
    }

    /// Completes the lags. Also returns the number of items that this took.
    async fn lags(
        self,
        handle: &NodeHandle,
        groups: Vec<(GroupLag, Vec<ReadPosition>)>,
    ) -> (Vec<GroupLag>, usize) {
        let all: Vec<ReadPosition> = groups.iter().flat_map(|(_, positions)| positions).copied().collect();
        // A consumer group costs about as much as four positions.
        let items = all.len() + 4 * groups.len();
        let unread = self.unread(handle, all).await;
        (groups.into_iter().map(|(lag, positions)| summed(lag, &positions, &unread)).collect(), items)
    }

    /// The lists of all coordinators that answer, as one.
    async fn collect_groups(self, from: &str, only: bool) -> CoordinatedGroups {
        let request = typed::node_groups(from.to_owned(), only);
        let firsts = self.forwarder().ask_all(request, ANSWER_WITHIN).await;
        let lists = join_all(firsts.into_iter().map(|(node, first)| self.all_pages(node, first))).await;
        let mut all = CoordinatedGroups::default();
        for list in lists.into_iter().flatten() {
            all.stored_by.extend(list.stored_by);
            all.groups.extend(list.groups);
        }

        // During a change of the leader, two nodes may list a consumer group.
        all.groups.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
        all.groups.dedup_by(|(one, _), (other, _)| one.name == other.name);
        all
    }

    /// Adds the further pages of `node` to its `first` one. `None` if one of them does not come in time.
    async fn all_pages(self, node: NodeId, first: CoordinatedGroups) -> Option<CoordinatedGroups> {
        let mut list = first;
        let deadline = self.context.effects().after(ANSWER_WITHIN);
        while let Some(from) = list.next.take() {
            let asked = self.forwarder().ask_node(node, typed::node_groups(from, false));
            let page = self.context.effects().by(deadline, asked).await?.ok()?;
            let still: BTreeSet<GroupId> = page.stored_by.into_iter().collect();
            list.stored_by.retain(|group| still.contains(group));
            list.groups.extend(page.groups);
            list.next = page.next;
        }
        Some(list)
    }
}

/// Whether these are all raft groups that may store consumer groups.
fn is_complete(handle: &NodeHandle, stored_by: &[GroupId]) -> bool {
    let catalogue = handle.catalogue();
    let mut wanted = catalogue.data_groups().filter(|group| catalogue.may_coordinate(*group));
    !stored_by.is_empty() && wanted.all(|group| stored_by.contains(&group))
}

/// One unknown partition makes the whole unknown.
fn summed(
    lag: GroupLag,
    positions: &[ReadPosition],
    unread: &BTreeMap<ReadPosition, UnreadRecords>,
) -> GroupLag {
    let mut records = Some(0_u64);
    let mut seconds = Some(0);
    for behind in positions.iter().map(|position| unread.get(position)) {
        records = records.zip(behind).map(|(sum, behind)| sum.saturating_add(behind.records));
        seconds = seconds.zip(behind.and_then(|behind| behind.seconds)).map(|(most, own)| own.max(most));
    }
    GroupLag { records, seconds, ..lag }
}

/// Most bytes of an encoded lag.
fn bytes_of(lag: &GroupLag) -> usize {
    64 + lag.name.len() + 10 * lag.trend.len()
}

/// The consumer groups that fit into one answer. The first always does.
pub(super) fn first_page(mut list: CoordinatedGroups) -> CoordinatedGroups {
    let mut bytes = 0;
    let fitting = list.groups.iter().take_while(|(lag, positions)| {
        bytes += bytes_of(lag) + POSITION_BYTES * positions.len();
        bytes <= LIST_BYTES_MAX
    });
    let fitting = fitting.count().max(1);
    list.next = list.groups.get(fitting).map(|(lag, _)| lag.name.clone());
    list.groups.truncate(fitting);
    list
}

/// The consumer groups that a client may see. If they do not fit into one answer, the trends are left out, and
/// then the last consumer groups.
pub(super) fn visible(all: &GroupLags, may_see: impl Fn(&str) -> bool) -> GroupLags {
    let mut groups: Vec<GroupLag> = all.groups.iter().filter(|lag| may_see(&lag.name)).cloned().collect();
    if groups.iter().map(bytes_of).sum::<usize>() > LIST_BYTES_MAX {
        groups.iter_mut().for_each(|lag| lag.trend.clear());
    }

    let mut bytes = 0;
    groups.retain(|lag| {
        bytes += bytes_of(lag);
        bytes <= LIST_BYTES_MAX
    });
    GroupLags { groups, complete: all.complete && bytes <= LIST_BYTES_MAX }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{LogId, Offset};

    use super::*;

    fn at(offset: u64) -> ReadPosition {
        ReadPosition { log: LogId::default(), committed: Some(Offset(offset)) }
    }

    fn named(number: usize, name_bytes: usize) -> GroupLag {
        let name = format!("{number:0name_bytes$}");
        GroupLag { name, trend: vec![None; TREND_MAX], ..GroupLag::default() }
    }

    #[test]
    fn one_partition_without_an_answer_makes_the_lag_unknown() {
        let behind = |records, seconds| UnreadRecords { end: Offset(9), records, seconds };
        let unread =
            [(at(1), behind(8, Some(60))), (at(2), behind(7, Some(5))), (at(3), behind(6, None))].into();
        let lag_of = |positions: &[ReadPosition]| {
            let lag = summed(GroupLag::default(), positions, &unread);
            (lag.records, lag.seconds)
        };
        assert_eq!(lag_of(&[at(1), at(2)]), (Some(15), Some(60)));
        assert_eq!(lag_of(&[at(3), at(1)]), (Some(14), None));
        assert_eq!(lag_of(&[at(4), at(1)]), (None, None));
    }

    #[test]
    fn a_list_that_is_too_long_for_an_answer_says_so() {
        let groups = (0..4).map(|number| (named(number, 1), vec![at(0); 50_000])).collect();
        let page = first_page(CoordinatedGroups { groups, ..CoordinatedGroups::default() });
        assert_eq!((page.groups.len(), page.next.as_deref()), (2, Some("2")));

        let shown = |count, name_bytes| {
            let groups = (0..count).map(|number| named(number, name_bytes)).collect();
            let shown = visible(&GroupLags { groups, complete: true }, |_| true);
            (shown.groups.len() == count, shown.groups[0].trend.len(), shown.complete)
        };
        assert_eq!(shown(1_000, 10), (true, TREND_MAX, true));
        assert_eq!(shown(10_000, 10), (true, 0, true));
        assert_eq!(shown(10_000, 400), (false, 0, false));
    }
}
