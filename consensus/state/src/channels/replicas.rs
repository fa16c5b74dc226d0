//! The number of replicas of a channel, and how it changes while the channel is in use.
//!
//! Replicas belong to raft groups, and a raft group may store several channels. Changing its number of
//! replicas would change all these channels. So a change takes three steps:
//! 1. The catalogue (the cluster's metadata) stores the new number. Until the last step, the raft groups of
//!    the channel may differ from this number, and from each other.
//! 2. A raft group may also store consumer groups, or channels that need another number. The *planner*, which
//!    runs on the leader of the catalogue's raft group, then moves the logs of this channel to a new raft
//!    group (a *split*).
//! 3. The planner gives each raft group the new number. For a lower number, the same entry names the voters
//!    that stay.
//!
//! Apply checks the content of the raft group again in step 3. So a late plan never takes replicas from
//! another channel, or from consumer groups.

use std::collections::BTreeSet;

use tidelog_wire::ids::{Generation, GroupId, ReplicaId};

use super::{Channel, REPLICAS_MAX};
use crate::cluster::{GROUPS_MAX, Replication, WantedRole};
use crate::command::items;
use crate::machine::catalogue::{Catalogue, count};
use crate::outcome::{Outcome, Refusal};

/// Changes of replicas leave so many raft groups for new nodes and channels.
const GROUPS_RESERVED: u32 = 64;

impl Catalogue {
    /// The replication that a channel should have. After a change, its raft groups follow one by one.
    #[must_use]
    pub fn replication(&self, channel: &Channel) -> Replication {
        let changed = self.balance.replicas.get(&channel.generation).copied().map(Replication::Fixed);
        changed.unwrap_or_else(|| self.first_replication(channel))
    }

    /// The replication of the raft group with the first partition.
    pub(super) fn first_replication(&self, channel: &Channel) -> Replication {
        let first = channel.groups.first().and_then(|group| self.groups.get(group));
        first.map_or(Replication::Auto, |placement| placement.replication)
    }

    /// The raft groups that cannot change to `copies` replicas: they may store consumer groups, or a channel
    /// that needs another number.
    #[must_use]
    pub fn groups_unfit_for(&self, copies: u32) -> BTreeSet<GroupId> {
        let others = self
            .channels()
            .filter(|one| one.is_live() && self.replication(one) != Replication::Fixed(copies));
        let automatic = self.groups().filter(|(_, placement)| placement.replication == Replication::Auto);
        let coordinators =
            automatic.map(|(group, _)| group).chain(self.claims.values().map(|claim| claim.group));
        others.flat_map(|channel| channel.groups.iter().copied()).chain(coordinators).collect()
    }

    /// The raft groups that a change of replicas has given a number of voters that they do not have yet. They
    /// take no other channel, because its first records would have fewer copies than it has asked for.
    pub(crate) fn groups_short_of_voters(&self) -> BTreeSet<GroupId> {
        let short = self.groups().filter(|(_, placement)| {
            placement
                .reported
                .as_ref()
                .is_some_and(|members| count(members.voters.len()) < placement.replication.number())
        });
        let changed = || self.balance.replicas.keys().filter_map(|generation| self.channel_of(*generation));
        short
            .map(|(group, _)| group)
            .filter(|group| changed().any(|channel| channel.groups.contains(group)))
            .collect()
    }

    /// The splits that all channels with a change to `copies` replicas still need.
    fn splits_for(&self, copies: u32) -> usize {
        let changed = self.balance.replicas.iter().filter(|(_, asked)| **asked == copies);
        let channels = changed.filter_map(|(generation, _)| self.channel_of(*generation));
        let mut groups: BTreeSet<GroupId> =
            channels.flat_map(|channel| channel.groups.iter().copied()).collect();
        groups.retain(|group| {
            self.group(*group).is_some_and(|known| known.replication != Replication::Fixed(copies))
        });
        groups.intersection(&self.groups_unfit_for(copies)).count()
    }

    pub(super) fn change_replicas(&mut self, generation: Generation, asked: u32) -> Result<(), Refusal> {
        if asked.is_multiple_of(2) || asked > REPLICAS_MAX {
            return Err(Refusal::ReplicasOutOfRange { asked, max: REPLICAS_MAX });
        }

        let nodes = count(self.zone_layout().nodes());
        if nodes < asked {
            return Err(Refusal::TooFewNodesForReplicas { asked, needed: asked, nodes });
        }

        let before = self.balance.replicas.clone();
        self.balance.replicas.insert(generation, asked);
        let splits: usize = (1..=REPLICAS_MAX).step_by(2).map(|copies| self.splits_for(copies)).sum();
        if count(splits) > self.groups_left().saturating_sub(GROUPS_RESERVED) {
            self.balance.replicas = before;
            return Err(Refusal::TooManyGroups { max: GROUPS_MAX });
        }
        Ok(())
    }

    /// Whether `group` can change to `copies` replicas now, with these `staying` voters. This ignores its content.
    ///
    /// Another number supersedes an unfinished change, if a replica stays that votes already. The last report may be old. That
    /// is safe: while a replica that stays is incomplete, the leader removes a voter only for one that it promotes.
    #[must_use]
    pub fn may_set_replication(&self, group: GroupId, copies: u32, staying: &BTreeSet<ReplicaId>) -> bool {
        let Some(placement) = self.group(group) else { return false };
        let Some(reported) = &placement.reported else { return false };
        // Voters that are to leave will do so. Until then, a higher number would count them.
        let supersedes = placement.replication != Replication::Fixed(copies)
            && self.moving_replica(group).is_none()
            && (items(copies) <= placement.voters()
                || reported.voters.iter().all(|id| placement.is_voter(*id)));
        group != GroupId::META
            && !self.is_splitting(group)
            && (placement.is_settled() || supersedes)
            && staying.len() == placement.voters().min(items(copies))
            && staying.iter().all(|id| placement.is_voter(*id))
            && staying.iter().any(|id| reported.voters.contains(id))
    }

    pub(crate) fn set_replication(
        &mut self,
        group: GroupId,
        copies: u32,
        staying: &BTreeSet<ReplicaId>,
    ) -> Result<Outcome, Refusal> {
        let is_current = self.may_set_replication(group, copies, staying);
        if !is_current || copies.is_multiple_of(2) || self.groups_unfit_for(copies).contains(&group) {
            return Err(Refusal::StalePlan { group });
        }
        if let Some(placement) = self.groups.get_mut(&group) {
            placement.replication = Replication::Fixed(copies);
            let leaving = placement
                .replicas
                .iter_mut()
                .filter(|(id, one)| one.want == WantedRole::Voter && !staying.contains(id));
            leaving.for_each(|(_, replica)| replica.want = WantedRole::Gone);
            debug_assert!(
                (1..=items(copies)).contains(&placement.voters()),
                "a raft group keeps a voter, and no more voters than it was asked for"
            );
        }
        Ok(Outcome::Noted)
    }
}
