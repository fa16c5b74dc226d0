//! One principal must not use up the space for consumer groups, their offsets and their members. So each
//! principal (the identity of a client), except an administrator, gets a share.
//!
//! Consumer groups have no owner, so a group counts for each principal that may `read` it. This rule needs no
//! state, and the next coordinator gets the same count.
//!
//! A client that has used up its share gets the same errors as if the whole space were full. It can still
//! send heartbeats, rebalance with the same members, and commit offsets that replace older offsets.

use std::sync::Arc;

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::ErrorCode;
use tidelog_state::groups::{
    ALL_MEMBERSHIP_BYTES_MAX, CLAIMS_MAX, CONSUMER_BYTES_MAX, CONSUMER_GROUPS_MAX, ConsumerCommand,
    ConsumerGroup, ConsumerState, offset_bytes,
};
use tidelog_state::machine::Catalogue;
use tidelog_wire::lengths::wide;

use crate::fairness::{Budget, Budgets, Share};
use crate::groups::ConsumerGroups;
use crate::groups::shard::Shard;

/// Most bytes of subscriptions and assignments on one node.
pub(super) const NODE_MEMBER_BYTES_MAX: usize = 64 << 20;

#[derive(Debug)]
pub(crate) struct GroupBudgets {
    names: Arc<Budget>,
    groups: Arc<Budget>,
    offset_bytes: Arc<Budget>,
    member_bytes: Arc<Budget>,
    node_member_bytes: Arc<Budget>,
}

impl GroupBudgets {
    pub(crate) fn new(budgets: &Budgets) -> Self {
        let task = "Find the program that uses ever new group ids or large subscriptions, and delete its groups: see \
                    `tidelog group list`.";
        let budget = |what, total| budgets.budget(what, total, task);
        Self {
            names: budget("names of consumer groups", CLAIMS_MAX.into()),
            groups: budget("consumer groups in one raft group", CONSUMER_GROUPS_MAX.into()),
            offset_bytes: budget("bytes of offsets in one raft group", CONSUMER_BYTES_MAX),
            member_bytes: budget("bytes of members in one raft group", wide(ALL_MEMBERSHIP_BYTES_MAX)),
            node_member_bytes: budget("bytes of members of consumer groups", wide(NODE_MEMBER_BYTES_MAX)),
        }
    }
}

/// Keep each result until its change is applied.
impl ConsumerGroups<'_> {
    /// Checks that the client may claim one more name.
    pub(crate) fn admit_name(self, catalogue: &Catalogue, name: &str) -> Result<Option<Share>, ErrorCode> {
        let budget = &self.shared.budgets.names;
        let all = wide(catalogue.claim_count());
        let names = catalogue.claimed_names().map(|name| (name, 1));
        self.admit_to(budget, catalogue.claim(name).is_none().into(), all, names)
    }

    /// Checks that the client may use the consumer group `name`, which may be a new one.
    pub(super) fn admit_group(
        self,
        state: &ConsumerState,
        shard: &Shard,
        name: &str,
    ) -> Result<Option<Share>, ErrorCode> {
        let is_stored = |name: &str| state.group(name).is_some_and(|group| !group.is_empty());
        let is_new = !is_stored(name) && shard.group(name).is_none();
        let stored = state.groups().filter(|(_, group)| !group.is_empty()).map(|(name, _)| name);
        let groups = stored.chain(shard.sizes().map(|(name, _)| name).filter(|name| !is_stored(name)));
        let at_most = wide(state.groups().len() + shard.sizes().len());
        self.admit_to(&self.shared.budgets.groups, is_new.into(), at_most, groups.map(|name| (name, 1)))
    }

    /// Checks that the client may store the offsets of `command`, and their consumer group.
    pub(super) fn admit_offsets(
        self,
        state: &ConsumerState,
        shard: &Shard,
        command: &ConsumerCommand,
    ) -> Result<[Option<Share>; 2], ErrorCode> {
        let (name, set, replaced) = match command {
            ConsumerCommand::Commit { name, set, .. } => (name, set, state.group(name)),
            ConsumerCommand::Stage { name, set, .. } => (name, set, None),
            _ => return Ok([None, None]),
        };
        if set.is_empty() || self.context.limited_client().is_none() {
            return Ok([None, None]);
        }

        let freed = offset_bytes(set.iter().filter_map(|(log, _)| replaced?.offsets.get(log)));
        let more = offset_bytes(set.iter().map(|(_, offset)| offset)).saturating_sub(freed);
        let sizes = state.groups().map(|(name, group)| (name, ConsumerGroup::offset_bytes(group)));
        let bytes = self.admit_to(&self.shared.budgets.offset_bytes, more, state.offset_bytes(), sizes);
        let both = bytes.and_then(|bytes| Ok([bytes, self.admit_group(state, shard, name)?]));
        both.map_err(|_| ErrorCode::INVALID_COMMIT_OFFSET_SIZE)
    }

    /// Checks that the members of the client may send `bytes` more to `shard`.
    pub(super) fn admit_members(self, shard: &Shard, bytes: usize) -> Result<Option<Share>, ErrorCode> {
        self.admit_to(&self.shared.budgets.member_bytes, wide(bytes), wide(shard.bytes()), shard.sizes())
    }

    /// Checks that the members of the client may send `bytes` more to a node with these `shards`.
    pub(super) fn admit_members_of_node<'a>(
        self,
        shards: impl Iterator<Item = &'a Shard> + Clone,
        bytes: usize,
    ) -> Result<Option<Share>, ErrorCode> {
        let budget = &self.shared.budgets.node_member_bytes;
        let all = shards.clone().map(Shard::bytes).sum();
        self.admit_to(budget, wide(bytes), wide(all), shards.flat_map(Shard::sizes))
    }

    /// `sizes` has what each consumer group uses of the budget, and their sum is not above `at_most`.
    fn admit_to<'a>(
        self,
        budget: &Arc<Budget>,
        amount: u64,
        at_most: u64,
        sizes: impl Iterator<Item = (&'a str, u64)>,
    ) -> Result<Option<Share>, ErrorCode> {
        self.context
            .admit_stored(budget, Operation::Read, ResourceKind::ConsumerGroup, amount, at_most, sizes)
            .map_err(|_| ErrorCode::GROUP_MAX_SIZE_REACHED)
    }
}
