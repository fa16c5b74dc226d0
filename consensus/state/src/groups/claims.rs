//! Chooses the raft group that stores a consumer group: its *coordinator group*.
//!
//! A hash of the name alone would select another raft group as soon as the cluster grows, and the consumer
//! group would lose its offsets. So the hash only spreads new names over the raft groups of that moment. The
//! catalogue (the cluster's metadata) then stores the choice as a *claim*.
//!
//! Raft groups that are added later get new consumer groups, and take no existing consumer group away. If all
//! replicas of a raft group are lost, only its own consumer groups get another coordinator group.

use std::collections::BTreeSet;

use tidelog_wire::encode_struct;
use tidelog_wire::ids::{GroupId, LogId};

use crate::cluster::Replication;
use crate::command::items;
use crate::machine::catalogue::Catalogue;
use crate::outcome::{Outcome, Refusal};
use crate::versions::TRANSACTIONS_VERSION;

/// Maximum number of consumer groups in a cluster, including those that were deleted in the last hour.
pub const CLAIMS_MAX: u32 = 65_536;

/// Number of the names over which transactional ids are spread.
const COORDINATOR_NAMES: u64 = 64;
const COORDINATOR_NAME_PREFIX: &str = "__transaction_state-";

/// The name whose [`Claim`] says which raft group is the coordinator of a transactional id. Many ids share one name, so
/// an id costs the catalogue nothing. Such a claim is never forgotten.
#[must_use]
pub fn coordinator_name(transactional_id: &str) -> String {
    format!(
        "{COORDINATOR_NAME_PREFIX}{}",
        xxhash_rust::xxh3::xxh3_64(transactional_id.as_bytes()) % COORDINATOR_NAMES
    )
}

/// Whether [`coordinator_name`] returns this name for some id.
#[must_use]
pub fn is_coordinator_name(name: &str) -> bool {
    let number = name.strip_prefix(COORDINATOR_NAME_PREFIX).filter(|digits| digits.len() <= 2);
    number.and_then(|digits| digits.parse::<u64>().ok()).is_some_and(|number| number < COORDINATOR_NAMES)
}

/// The right of a raft group to store a consumer group.
///
/// No entry changes two raft groups, and still a consumer group is only ever stored where the catalogue says:
/// 1. A raft group creates a consumer group only with a claim that has not expired there.
/// 2. It lets its claims expire once an hour. That does not affect the consumer groups that it stores.
/// 3. The catalogue forgets a claim only if it has expired and its consumer group is not stored. That claim
///    can never create the consumer group, and a renewed claim has another number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The coordinator group.
    pub group: GroupId,
    /// Above the numbers of all earlier claims.
    pub number: u64,
}

encode_struct!(Claim { group, number });

/// What became of a log for which a consumer group has committed an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommittedLog {
    /// Its channel exists.
    Current,
    /// Its channel was created again. The consumer group continues with this log.
    Continued(LogId),
    /// Its channel was deleted. It may be created again.
    Deleted,
    /// Its channel was deleted so long ago that the catalogue does not know its name any more, or a copy has the name.
    Forgotten,
}

impl Catalogue {
    /// The raft groups that are the coordinator of transactional ids.
    #[must_use]
    pub fn transaction_coordinators(&self) -> BTreeSet<GroupId> {
        let claims = (0..COORDINATOR_NAMES)
            .filter_map(|number| self.claim(&format!("{COORDINATOR_NAME_PREFIX}{number}")));
        claims.map(|claim| claim.group).collect()
    }

    /// The raft group that stores the consumer group `name`, or that would store a new one. Its leader is the
    /// coordinator. `None` only while all raft groups that could do that are lost.
    #[must_use]
    pub fn coordinator_group(&self, name: &str) -> Option<GroupId> {
        let candidates = self.data_groups().filter(|group| self.takes_consumer_groups(*group));
        let new = || candidates.max_by_key(|group| (weight(name, *group), *group));
        self.claim(name).map(|claim| claim.group).or_else(new)
    }

    /// Whether every node supports transactions.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        self.version_known() >= TRANSACTIONS_VERSION
    }

    /// The claim for a name, unless its raft group is lost.
    #[must_use]
    pub fn claim(&self, name: &str) -> Option<Claim> {
        self.claims.get(name).copied().filter(|claim| !self.is_group_lost(claim.group))
    }

    /// The names and numbers of the claims of a raft group.
    pub fn claims_of(&self, group: GroupId) -> impl Iterator<Item = (&str, u64)> {
        let claims = self.claims.iter().filter(move |(_, claim)| claim.group == group);
        claims.map(|(name, claim)| (name.as_str(), claim.number))
    }

    /// The names of all claims.
    pub fn claimed_names(&self) -> impl Iterator<Item = &str> {
        self.claims.keys().map(String::as_str)
    }

    /// The number of claims.
    #[must_use]
    pub fn claim_count(&self) -> usize {
        self.claims.size()
    }

    /// Whether `group` may be the coordinator group of any name.
    #[must_use]
    pub fn may_coordinate(&self, group: GroupId) -> bool {
        self.takes_consumer_groups(group)
            || !self.is_group_lost(group) && self.claims_of(group).next().is_some()
    }

    /// Whether `group` may get new consumer groups. A raft group with a fixed number of replicas gets none,
    /// because that number may be 1.
    fn takes_consumer_groups(&self, group: GroupId) -> bool {
        let is_auto = self.groups.get(&group).is_some_and(|known| known.replication == Replication::Auto);
        group != GroupId::META && is_auto && !self.is_group_lost(group) && !self.is_group_abandoned(group)
    }

    pub(crate) fn claim_consumer_groups(
        &mut self,
        group: GroupId,
        above: u64,
        mut names: Vec<String>,
    ) -> Result<Outcome, Refusal> {
        if group == GroupId::META || !self.groups.contains_key(&group) {
            return Err(Refusal::UnknownGroup { group });
        }

        names.retain(|name| self.claim(name).is_none_or(|claim| claim.group == group));
        let new = names.iter().filter(|name| !self.claims.contains_key(*name)).count();
        if self.claims.size() + new > items(CLAIMS_MAX) {
            return Err(Refusal::ClaimsFull { max: CLAIMS_MAX });
        }

        let number = crate::machine::catalogue::next_id(self.last_claim.max(above), "claims")?;
        self.last_claim = number;
        for name in names {
            self.claims.insert_mut(name, Claim { group, number });
        }
        Ok(Outcome::Noted)
    }

    pub(crate) fn forget_consumer_groups(&mut self, claims: Vec<(String, u64)>) -> Outcome {
        for (name, number) in claims {
            if self.claims.get(&name).is_some_and(|claim| claim.number == number) {
                self.claims.remove_mut(&name);
            }
        }
        Outcome::Noted
    }

    /// Whether a mirror sets the offsets of consumer groups in this log.
    #[must_use]
    pub fn takes_copied_offsets(&self, log: LogId) -> bool {
        self.mirrored_by(log.generation).is_some()
    }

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
        // A copy continues no earlier log of this cluster.
        if current.is_some_and(|current| self.mirrors.was_linked(*current)) {
            return CommittedLog::Forgotten;
        }

        current.map_or(CommittedLog::Deleted, |current| {
            CommittedLog::Continued(LogId { generation: *current, partition })
        })
    }
}

/// A number that spreads names evenly over groups.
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
    use tidelog_wire::ids::NodeId;

    use super::*;
    use crate::command::MetaCommand;

    fn claim(catalogue: &mut Catalogue, name: &str, group: u64) -> Claim {
        let group = GroupId(group);
        let names = vec![name.to_owned()];
        catalogue.apply(MetaCommand::ClaimConsumerGroups { group, above: 0, names });
        catalogue.claim(name).unwrap()
    }

    /// Story: only the raft groups of the bootstrap coordinated. A cluster that had grown from one node had one
    /// coordinator.
    #[test]
    fn a_later_raft_group_gets_new_consumer_groups_and_takes_none_away() {
        let nodes = [0, 1, 2].map(NodeId);
        let mut catalogue = Catalogue::genesis(&[GroupId(1)], &nodes);
        let names = |prefix: &'static str| (0..1000).map(move |number| format!("{prefix}-{number}"));
        catalogue.apply(MetaCommand::ClaimConsumerGroups {
            group: GroupId(1),
            above: 0,
            names: names("old").collect(),
        });

        let later = GroupId(2);
        catalogue.apply(MetaCommand::CreateGroup {
            group: later,
            replication: Replication::Auto,
            nodes: nodes.to_vec(),
        });

        let in_later =
            |prefix| names(prefix).filter(|name| catalogue.coordinator_group(name) == Some(later)).count();
        assert_eq!(in_later("old"), 0);
        assert!((400..600).contains(&in_later("new")));
        assert_eq!(Catalogue::decode(&catalogue.encode()), Ok(catalogue));
    }

    #[test]
    fn the_first_claim_wins_and_a_renewed_one_is_not_forgotten() {
        let mut catalogue = Catalogue::genesis(&[1, 2].map(GroupId), &[NodeId(0)]);
        let first = claim(&mut catalogue, "billing", 1);
        assert_eq!(claim(&mut catalogue, "billing", 2), first);

        let renewed = claim(&mut catalogue, "billing", 1);
        let forget = |claim: Claim| MetaCommand::ForgetConsumerGroups {
            claims: vec![("billing".to_owned(), claim.number)],
        };
        catalogue.apply(forget(first));
        assert_eq!(catalogue.claim("billing"), Some(renewed));
        catalogue.apply(forget(renewed));
        assert_eq!(claim(&mut catalogue, "billing", 2).group, GroupId(2));
    }
}
