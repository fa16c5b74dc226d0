//! Consumer groups: their committed offsets and their members.
//!
//! The consumers of a consumer group must keep their positions and their partitions when a node fails. So one
//! raft group replicates this state for each consumer group.
//!
//! 1. An item in the catalogue (the cluster's metadata), the *claim*, assigns the consumer group to one raft
//!    group.
//! 2. The leader of that raft group coordinates the consumer group, and stores each change with a
//!    [`ConsumerCommand`].
//!
//! | file | content |
//! |---|---|
//! | `command` | [`ConsumerCommand`] |
//! | `claims` | which raft group stores a consumer group |
//! | `state` | offsets and members, and their encoding |
//!
//! Not here: rebalances and assignments (the broker), and raft groups ([`crate::cluster`]).

mod claims;
mod command;
mod state;
#[cfg(test)]
pub(crate) mod tests;

pub use claims::{CLAIMS_MAX, Claim, CommittedLog, coordinator_name, is_coordinator_name};
pub use command::{
    CommittedOffset, ConsumerCommand, ConsumerOffset, METADATA_BYTES_MAX, MembershipChange, OpaqueBytes,
};
pub(crate) use state::offsets_max;
pub use state::{
    ALL_MEMBERSHIP_BYTES_MAX, CONSUMER_BYTES_MAX, CONSUMER_GROUPS_MAX, ConsumerGroup, ConsumerGroups,
    ConsumerState, MEMBERSHIP_BYTES_MAX, Membership, StagedOffsets, offset_bytes,
};
