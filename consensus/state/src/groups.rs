//! Consumer groups: their committed offsets and their members.
//!
//! 1. A claim in the catalogue gives a consumer group to one data group.
//! 2. The leader of that group coordinates it, and stores each change with a [`ConsumerCommand`].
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
    CommittedOffset, ConsumerCommand, ConsumerOffset, METADATA_BYTES_MAX, MembershipChange, Opaque,
};
pub(crate) use state::offsets_max;
pub use state::{
    ALL_MEMBERSHIP_BYTES_MAX, CONSUMER_BYTES_MAX, CONSUMER_GROUPS_MAX, ConsumerGroup, ConsumerGroups,
    ConsumerState, MEMBERSHIP_BYTES_MAX, Membership, Staged, offset_bytes,
};
