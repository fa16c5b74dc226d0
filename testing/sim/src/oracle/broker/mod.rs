//! The promises of the broker to Kafka's clients: about delivery, consumer groups and permissions.

pub(crate) mod audit;
pub(crate) mod committed_offsets;
pub(crate) mod conditions;
pub(crate) mod delivery;
pub(crate) mod idempotency;
pub(crate) mod membership;
pub(crate) mod permissions;
pub(crate) mod register;
