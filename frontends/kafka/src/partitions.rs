//! How requests name topics and partitions, and how responses encode offsets.

use tidelog_broker::{ChannelRef, Isolation};
use tidelog_messages::kafka::ErrorCode;
use tidelog_wire::ids::{ChannelUuid, LeaderEpoch};

/// The channel that a request names: by id in new versions, by name in old ones.
pub(super) const fn topic_ref(name: &str, id: ChannelUuid, by_id: bool) -> ChannelRef<'_> {
    if by_id { ChannelRef::Uuid(id) } else { ChannelRef::Name(name) }
}

/// Compares the leader epoch that a client knows with the one of this node. -1 stands for unknown.
pub(super) fn check_epoch(own: Option<LeaderEpoch>, known: i32) -> Result<(), ErrorCode> {
    match own {
        Some(own) if known >= 0 && known < own.get() => Err(ErrorCode::FENCED_LEADER_EPOCH),
        Some(own) if known > own.get() => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
        Some(_) | None => Ok(()),
    }
}

/// An offset as Kafka encodes it. No log reaches the limit.
pub(super) fn offset(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// The records that a request with this `isolation_level` sees. Kafka has 0 and 1. Any other level gets the safe one.
pub(super) const fn isolation(level: i8) -> Isolation {
    if level == 0 { Isolation::Uncommitted } else { Isolation::Committed }
}
