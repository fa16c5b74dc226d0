//! Which raft group stores the offsets of a consumer group.
//!
//! The choice follows from the name, so nothing is stored for it. Only the data groups of the
//! bootstrap take part: groups that are added later would change the result, and offsets do not
//! move. If all replicas of a group are lost, only its own consumer groups get another one. If no replica of
//! any such group is left, the oldest later group stores all offsets.

use tidelog_wire::ids::{GroupId, LogId};

use super::Catalogue;
use crate::entry::Replication;

/// What became of a log for which a consumer group has committed an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommittedLog {
    /// Its channel exists.
    Current,
    /// Its channel was created again. The consumer group continues with this log.
    Continued(LogId),
    /// Its channel was deleted. It may be created again.
    Deleted,
    /// Its channel was deleted so long ago that the catalogue does not know its name any more.
    Forgotten,
}

impl Catalogue {
    /// The raft group that stores the offsets of the consumer group `name`. Its leader coordinates
    /// the consumer group. `None` only while all groups that could do that are lost.
    #[must_use]
    pub fn consumer_home(&self, name: &str) -> Option<GroupId> {
        self.consumer_homes().max_by_key(|group| (weight(name, *group), *group))
    }

    /// All raft groups that may store consumer groups.
    pub fn consumer_homes(&self) -> impl Iterator<Item = GroupId> {
        // All groups of the bootstrap have the same first replicas. Replica ids are never reused, so
        // no later group has them.
        let first = self.groups.get(&GroupId::META).map(|meta| &meta.genesis);
        let of_bootstrap =
            self.data_groups().filter(|group| self.groups.get(group).map(|known| &known.genesis) == first);
        let mut homes: Vec<GroupId> = of_bootstrap.collect();
        if homes.is_empty() {
            let is_auto =
                |group| self.groups.get(&group).is_some_and(|known| known.replication == Replication::Auto);
            homes
                .extend(self.data_groups().find(|group| is_auto(*group) && !self.is_group_abandoned(*group)));
        }
        homes.into_iter().filter(|group| !self.is_group_lost(*group))
    }
}

impl Catalogue {
    /// What became of a log for which a consumer group has committed an offset.
    #[must_use]
    pub fn committed_log(&self, log: LogId) -> CommittedLog {
        let LogId { generation, partition } = log;
        // A generation that this node does not know yet is a new one.
        if self.channels.contains_key(&generation) || !self.was_minted(generation) {
            return CommittedLog::Current;
        }
        let Some(ended) = self.ended.get(&generation) else { return CommittedLog::Forgotten };
        let current = self.names.get(&ended.name);
        current.map_or(CommittedLog::Deleted, |current| {
            CommittedLog::Continued(LogId { generation: *current, partition })
        })
    }
}

/// A number that spreads names evenly over groups. It must never change: it tells where offsets are.
/// FNV-1a over the name, mixed with the group by the finalizer of `SplitMix64`.
fn weight(name: &str, group: GroupId) -> u64 {
    const FNV_START: u64 = 0xcbf2_9ce4_8422_2325;
    const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;
    let name = name.bytes().fold(FNV_START, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME));
    let mixed = name ^ group.get().wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tidelog_wire::ids::NodeId;

    use super::*;
    use crate::entry::MetaCommand;

    fn homes(catalogue: &Catalogue) -> Vec<GroupId> {
        (0..1000).map(|number| catalogue.consumer_home(&format!("group-{number}")).unwrap()).collect()
    }

    /// The home of a name is persisted state in disguise, so these results may never change.
    #[test]
    fn a_consumer_group_keeps_its_home_when_raft_groups_are_added() {
        let mut catalogue = Catalogue::genesis(&[1, 2, 3, 4].map(GroupId), &[0, 1, 2].map(NodeId));
        let before = homes(&catalogue);
        let mut counts = BTreeMap::new();
        for home in &before {
            *counts.entry(*home).or_insert(0) += 1;
        }
        assert_eq!(counts.len(), 4);
        assert!(counts.values().all(|count| (200..300).contains(count)), "{counts:?}");
        catalogue.apply(MetaCommand::CreateGroup {
            group: GroupId(5),
            replication: Replication::Auto,
            nodes: [0, 1, 2].map(NodeId).to_vec(),
        });
        assert!(catalogue.group(GroupId(5)).is_some());
        assert_eq!(homes(&catalogue), before);
        let fixed = ["", "billing", "audit"].map(|name| catalogue.consumer_home(name).unwrap().get());
        assert_eq!(fixed, [4, 1, 4]);
    }
}
