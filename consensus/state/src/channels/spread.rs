//! Spreads the new partitions of one channel over nodes and raft groups.
//!
//! Release 0.1 puts each partition on the raft group with the fewest logs of all channels. That spreads a
//! channel well only while all raft groups have about equally many logs. Otherwise one raft group can get
//! most of its partitions. The rule here first counts only the partitions of the channel itself. It prefers
//! the raft group whose leader leads the fewest of them, then the raft group whose nodes store the fewest,
//! then the raft group that has the fewest.
//!
//! Every replica and every replay of an entry must choose alike. So the new rule takes effect at a fixed
//! place in the raft log: with the first `PreferLeaders` command, which release 0.1 never proposes.

use std::collections::BTreeMap;

use tidelog_wire::ids::{Generation, GroupId, NodeId};

use crate::machine::catalogue::Catalogue;

/// A group that may get a partition. Its numbers of partitions are only those of the channel.
struct Candidate {
    group: GroupId,
    leader: Option<NodeId>,
    /// One bit for each node with a replica. A cluster has at most 63 nodes.
    nodes: u64,
    /// Partitions that its leader leads.
    led: u32,
    /// Partitions that its nodes store, summed over these nodes.
    stored: u32,
    /// Its own partitions.
    own: u32,
    /// Its logs of all channels.
    logs: u32,
}

impl Catalogue {
    /// Whether new partitions are spread for each channel.
    #[must_use]
    pub const fn spreads_channels(&self) -> bool {
        self.balance.leaders.is_some()
    }

    /// The groups of so many more partitions. `groups` are those to choose from, with their numbers of logs.
    pub(super) fn spread(
        &self,
        generation: Generation,
        partitions: u32,
        groups: &[(u32, GroupId)],
    ) -> Vec<GroupId> {
        let bits: BTreeMap<NodeId, u64> =
            self.nodes().zip(0..u64::BITS).map(|(record, bit)| (record.node, 1 << bit)).collect();
        let candidate = |&(logs, group): &(u32, GroupId)| {
            let replicas = self.group(group).into_iter().flat_map(|placement| placement.wanted());
            let nodes =
                replicas.filter_map(|(_, replica)| bits.get(&replica.node)).fold(0, |all, bit| all | bit);
            Candidate { group, leader: self.chosen_leader(group), nodes, led: 0, stored: 0, own: 0, logs }
        };

        let mut candidates: Vec<Candidate> = groups.iter().map(candidate).collect();
        for group in self.channel_of(generation).into_iter().flat_map(|channel| &channel.groups) {
            count_partition(&mut candidates, *group);
        }

        let next = |_| {
            // `min_by_key` returns the first minimum.
            let group = candidates.iter().min_by_key(|one| (one.led, one.stored, one.own, one.logs))?.group;
            count_partition(&mut candidates, group);
            Some(group)
        };
        (0..partitions).map_while(next).collect()
    }
}

fn count_partition(candidates: &mut [Candidate], group: GroupId) {
    let Some(&Candidate { leader, nodes, .. }) = candidates.iter().find(|one| one.group == group) else {
        return;
    };
    for one in candidates {
        one.led += u32::from(one.group == group || leader.is_some() && one.leader == leader);
        one.stored += (one.nodes & nodes).count_ones();
        one.own += u32::from(one.group == group);
    }
}
