//! With the consumer protocol ([KIP-848]), the coordinator must decide which member of a consumer group reads
//! which partition. An *assignor* makes that decision. The members choose between two:
//!
//! | assignor | result |
//! |---|---|
//! | `uniform` | Members have equal shares, and as few partitions as possible move. The default |
//! | `range` | Each topic is cut into ranges. Partitions with the same number go to the same member, if the topics have the same size and the same members |
//!
//! [KIP-848]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-848%3A+The+Next+Generation+of+the+Consumer+Rebalance+Protocol

use std::collections::BTreeSet;

use tidelog_wire::encode_enum;
use tidelog_wire::ids::{Generation, LogId, Partition};

use crate::groups::positions::Topic;

/// How often `uniform` goes through all members.
const ROUNDS_MAX: usize = 4;
/// `uniform` looks at this many partitions to level the shares. Then it stops, and the shares of members
/// with different subscriptions may be less equal.
const STEPS_MAX: usize = 4_000_000;

/// A rule that divides partitions among members. Kafka has the same two assignors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::groups) enum Assignor {
    #[default]
    Uniform,
    Range,
}

encode_enum!(Assignor { 0 = Uniform, 1 = Range });

/// What is assigned, and to whom.
pub(super) struct Plan<'a> {
    /// Ascending by generation.
    pub(super) topics: Vec<Topic>,
    /// Each has an entry for each topic: whether it includes the topic.
    pub(super) subscriptions: Vec<Vec<bool>>,
    /// The subscription of each member, and its partitions until now.
    pub(super) members: Vec<(usize, &'a BTreeSet<LogId>)>,
}

impl Assignor {
    pub(in crate::groups) fn named(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range].into_iter().find(|assignor| assignor.name() == name)
    }

    pub(in crate::groups) const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Returns the partitions of each member. Every partition that a member wants is assigned.
    pub(super) fn assign(self, plan: &Plan<'_>) -> Vec<BTreeSet<LogId>> {
        debug_assert!(
            plan.topics.is_sorted_by_key(|topic| topic.generation),
            "a plan has its topics in order"
        );

        let shares = match self {
            Self::Uniform => uniform(plan),
            Self::Range => range(plan),
        };
        debug_assert_eq!(
            shares.iter().flatten().collect::<BTreeSet<_>>().len(),
            shares.iter().map(BTreeSet::len).sum::<usize>(),
            "no partition is in the targets of two members"
        );
        debug_assert!(
            shares.iter().zip(&plan.members).all(|(share, (subscription, _))| {
                share.iter().all(|log| plan.includes(*subscription, *log))
            }),
            "a member gets only partitions that exist, and to which it subscribes"
        );
        shares
    }
}

impl Topic {
    fn logs(self) -> impl Iterator<Item = LogId> {
        (0..self.partitions).map(move |number| log(self.generation, number))
    }
}

const fn log(generation: Generation, number: u32) -> LogId {
    LogId { generation, partition: Partition(number) }
}

impl Plan<'_> {
    /// Whether a subscription includes a partition, and the partition exists.
    fn includes(&self, subscription: usize, log: LogId) -> bool {
        let place = self.topics.binary_search_by_key(&log.generation, |topic| topic.generation);
        place.is_ok_and(|place| {
            let exists = self.topics.get(place).is_some_and(|topic| log.partition.get() < topic.partitions);
            exists && self.wants(subscription, place)
        })
    }

    fn wants(&self, subscription: usize, topic: usize) -> bool {
        self.subscriptions.get(subscription).and_then(|topics| topics.get(topic)) == Some(&true)
    }
}

fn range(plan: &Plan<'_>) -> Vec<BTreeSet<LogId>> {
    let mut shares = vec![BTreeSet::new(); plan.members.len()];
    for (place, topic) in plan.topics.iter().enumerate() {
        let wants = |(_, (subscription, _)): &(_, &(usize, _))| plan.wants(*subscription, place);
        let readers = shares.iter_mut().zip(&plan.members).filter(wants);
        let readers: Vec<&mut BTreeSet<LogId>> = readers.map(|(share, _)| share).collect();
        let count = u32::try_from(readers.len()).unwrap_or(u32::MAX);
        let least = topic.partitions.checked_div(count);
        let more = topic.partitions.checked_rem(count);
        let least = least.unwrap_or(0);
        let mut more = more.unwrap_or(0);
        let mut logs = topic.logs();

        for share in readers {
            let length = least.saturating_add(more.min(1));
            more = more.saturating_sub(1);
            share.extend(logs.by_ref().take(usize::try_from(length).unwrap_or(usize::MAX)));
        }
    }
    shares
}

/// Members keep what they have. The poorest member gets each free partition. Then the richest member
/// gives partitions to the poorest one, as long as that makes their shares more equal.
fn uniform(plan: &Plan<'_>) -> Vec<BTreeSet<LogId>> {
    let mut shares = Shares::new(plan);
    let mut free: BTreeSet<LogId> = plan.topics.iter().flat_map(|topic| topic.logs()).collect();
    for (member, (subscription, kept)) in plan.members.iter().enumerate() {
        for log in kept.iter().filter(|log| plan.includes(*subscription, **log)) {
            if free.remove(log) {
                shares.give(member, *log);
            }
        }
    }

    for log in free {
        if let Some(member) = shares.poorest(log) {
            shares.give(member, log);
        }
    }
    shares.level();
    shares.of_members
}

struct Shares<'a> {
    plan: &'a Plan<'a>,
    of_members: Vec<BTreeSet<LogId>>,
    /// The members of each subscription, ordered by the size of their share.
    by_size: Vec<BTreeSet<(usize, usize)>>,
}

impl<'a> Shares<'a> {
    fn new(plan: &'a Plan<'a>) -> Self {
        let mut by_size = vec![BTreeSet::new(); plan.subscriptions.len()];
        for (member, (subscription, _)) in plan.members.iter().enumerate() {
            by_size.get_mut(*subscription).map(|members| members.insert((0, member)));
        }
        Self { plan, of_members: vec![BTreeSet::new(); plan.members.len()], by_size }
    }

    fn size(&self, member: usize) -> usize {
        self.of_members.get(member).map_or(0, BTreeSet::len)
    }

    fn change(&mut self, member: usize, change: impl FnOnce(&mut BTreeSet<LogId>) -> bool) {
        let before = self.size(member);
        self.of_members.get_mut(member).map(change);
        let after = self.size(member);
        let subscription = self.plan.members.get(member).and_then(|(place, _)| self.by_size.get_mut(*place));
        if let Some(members) = subscription {
            members.remove(&(before, member));
            members.insert((after, member));
        }
    }

    fn give(&mut self, member: usize, log: LogId) {
        self.change(member, |share| share.insert(log));
    }

    /// The member with the smallest share of those that want a partition.
    fn poorest(&self, log: LogId) -> Option<usize> {
        let wanting = self.by_size.iter().enumerate().filter(|(place, _)| self.plan.includes(*place, log));
        wanting.filter_map(|(_, members)| members.first()).min().map(|(_, member)| *member)
    }

    /// A partition of `rich`, and a member that wants it and has at least two partitions less.
    fn better_place(&self, rich: usize, looks: &mut usize) -> Option<(LogId, usize)> {
        let share = self.of_members.get(rich)?;
        let size = self.size(rich);
        let mut best: Option<(usize, LogId, usize)> = None;
        for (subscription, members) in self.by_size.iter().enumerate() {
            let Some((poor_size, poor)) = members.first() else { continue };
            let limit = best.map_or(size.saturating_sub(1), |(size, ..)| size);
            if *poor_size >= limit {
                continue;
            }

            let found =
                share.iter().rev().take(*looks).position(|log| self.plan.includes(subscription, *log));
            *looks = looks.saturating_sub(found.map_or(share.len(), |place| place.saturating_add(1)));
            let log = found.and_then(|place| share.iter().rev().nth(place));
            best = log.map(|log| (*poor_size, *log, *poor)).or(best);
        }
        best.map(|(_, log, poor)| (log, poor))
    }

    fn level(&mut self) {
        let mut looks = STEPS_MAX;
        for _ in 0..ROUNDS_MAX {
            let mut has_moved = false;
            let sizes = self.of_members.iter().enumerate().map(|(member, share)| (share.len(), member));
            let mut rich: BTreeSet<(usize, usize)> = sizes.collect();
            // Each round removes a member, or makes two shares more equal.
            while let Some((size, from)) = rich.pop_last() {
                let Some((log, to)) = self.better_place(from, &mut looks) else { continue };
                let poor_size = self.size(to);
                self.change(from, |share| share.remove(&log));
                self.give(to, log);
                has_moved = true;
                rich.insert((size.saturating_sub(1), from));
                if rich.remove(&(poor_size, to)) {
                    rich.insert((poor_size.saturating_add(1), to));
                }
            }

            if !has_moved {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The subscription and the partitions of each.
    type Members = Vec<(usize, BTreeSet<LogId>)>;

    fn plan<'a>(
        sizes: &[u32],
        subscriptions: Vec<Vec<bool>>,
        members: &'a [(usize, BTreeSet<LogId>)],
    ) -> Plan<'a> {
        let topics = (1..)
            .zip(sizes)
            .map(|(number, partitions)| Topic { generation: Generation(number), partitions: *partitions });
        let members = members.iter().map(|(subscription, kept)| (*subscription, kept)).collect();
        Plan { topics: topics.collect(), subscriptions, members }
    }

    fn moved(before: &[(usize, BTreeSet<LogId>)], after: &[BTreeSet<LogId>]) -> usize {
        before.iter().zip(after).map(|((_, before), after)| before.difference(after).count()).sum()
    }

    #[test]
    fn range_gives_equal_partitions_of_two_topics_to_the_same_member() {
        let members = [(0, BTreeSet::new()), (0, BTreeSet::new()), (1, BTreeSet::new())];
        let plan = plan(&[5, 5], vec![vec![true, true], vec![false, false]], &members);
        let shares = Assignor::Range.assign(&plan);
        let numbers =
            |member: usize| shares[member].iter().map(|log| log.partition.get()).collect::<Vec<_>>();
        assert_eq!((numbers(0), numbers(1), numbers(2)), (vec![0, 1, 2, 0, 1, 2], vec![3, 4, 3, 4], vec![]));
    }

    fn any_members(subscriptions: usize) -> impl Strategy<Value = (Vec<u32>, Vec<Vec<bool>>, Members)> {
        let topics = prop::collection::vec(0_u32..12, 1..5);
        topics
            .prop_flat_map(move |topics| {
                let wanted = prop::collection::vec(any::<bool>(), topics.len());
                let owners = prop::collection::vec(0_usize..12, 64);
                let members = prop::collection::vec(0..subscriptions, 1..9);
                (Just(topics), prop::collection::vec(wanted, subscriptions), members, owners)
            })
            .prop_map(|(topics, subscriptions, members, owners)| {
                let mut members: Vec<_> = members.into_iter().map(|kind| (kind, BTreeSet::new())).collect();
                // Some partitions do not exist any more, and some have no owner.
                let logs =
                    (1..=5).flat_map(|topic| (0..12).map(move |number| log(Generation(topic), number)));
                for (log, owner) in logs.zip(owners) {
                    if let Some((_, kept)) = members.get_mut(owner) {
                        kept.insert(log);
                    }
                }
                (topics, subscriptions, members)
            })
    }

    proptest! {
        /// With one subscription for all, nothing moves that does not have to.
        #[test]
        fn equal_members_get_equal_shares_and_move_as_little_as_possible((topics, _, members) in any_members(1)) {
            let plan = plan(&topics, vec![vec![true; topics.len()]], &members);
            let shares = Assignor::Uniform.assign(&plan);
            let all: BTreeSet<LogId> = plan.topics.iter().flat_map(|topic| topic.logs()).collect();
            prop_assert_eq!(shares.iter().map(BTreeSet::len).sum::<usize>(), all.len());
            prop_assert_eq!(&shares.iter().flatten().copied().collect::<BTreeSet<_>>(), &all);
            let least = all.len() / members.len();
            let more = all.len() % members.len();
            // The members with most partitions keep one more, if there is one.
            let existing: Vec<_> = members.iter().map(|(_, kept)| (0, &all & kept)).collect();
            let mut sizes: Vec<usize> = existing.iter().map(|(_, kept)| kept.len()).collect();
            sizes.sort_unstable_by(|one, other| other.cmp(one));
            let must_move = |(place, size): (usize, &usize)| size.saturating_sub(least + usize::from(place < more));
            let expected: usize = sizes.iter().enumerate().map(must_move).sum();
            prop_assert_eq!(moved(&existing, &shares), expected);
            prop_assert!(shares.iter().all(|share| (least..=least + 1).contains(&share.len())));
        }

        /// Each partition goes to a member that wants it. No move of one partition makes it more equal.
        #[test]
        fn members_with_different_subscriptions_share_what_they_have_in_common(
            (topics, subscriptions, members) in any_members(3),
        ) {
            let plan = plan(&topics, subscriptions, &members);
            let shares = Assignor::Uniform.assign(&plan);
            for log in plan.topics.iter().flat_map(|topic| topic.logs()) {
                let wants = |member: &usize| plan.includes(members[*member].0, log);
                let wanting: Vec<usize> = (0..members.len()).filter(wants).collect();
                let owners: Vec<usize> =
                    (0..members.len()).filter(|member| shares[*member].contains(&log)).collect();
                prop_assert_eq!(owners.len(), usize::from(!wanting.is_empty()));
                for owner in owners {
                    prop_assert!(wanting.contains(&owner));
                    let poorest = wanting.iter().map(|member| shares[*member].len()).min().unwrap();
                    prop_assert!(shares[owner].len() <= poorest + 1, "{shares:?}");
                }
            }
        }
    }
}
