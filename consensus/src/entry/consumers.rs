//! Commands that change the offsets of consumer groups.

use tidelog_wire::ids::{LeaderEpoch, LogId, Offset};
use tidelog_wire::{encode_enum, encode_newtype, encode_struct};

use super::{LOGS_PER_ENTRY_MAX, TEXT_BYTES_MAX};

/// Maximum length of the metadata of one committed offset, in bytes.
pub const METADATA_BYTES_MAX: usize = 4096;

/// Changes the consumer groups whose offsets a data group stores.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comments of the commands explain the fields")]
pub enum ConsumerCommand {
    /// Stores offsets of one consumer group, and removes others, at most [`LOGS_PER_ENTRY_MAX`]
    /// each. A missing offset is not an error. `group_epoch` is the consumer group's own counter,
    /// which each rebalance increases; -1 for a consumer that is not a member. The name has 1 to
    /// [`TEXT_BYTES_MAX`] bytes.
    Commit { name: String, group_epoch: i32, set: Vec<(LogId, ConsumerOffset)>, remove: Vec<LogId> },
    /// Deletes consumer groups with all their offsets, at most [`LOGS_PER_ENTRY_MAX`]. A missing
    /// one is not an error.
    Delete { names: Vec<String> },
    /// Counts one more hour, and deletes the consumer groups that were inactive for `hours_kept`.
    /// The number `hour` never decreases. `active` names those that were active since the last
    /// hour, at most [`LOGS_PER_ENTRY_MAX`].
    Age { hour: u64, hours_kept: u32, active: Vec<String> },
}

/// The number that a client has committed. A negative one is no position in the log, and only clients
/// give it a meaning: kafkajs commits -2 for "earliest" and -1 for "latest".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommittedOffset(pub i64);

impl CommittedOffset {
    /// The position in the log, unless the number is negative.
    #[must_use]
    pub fn position(self) -> Option<Offset> {
        u64::try_from(self.0).ok().map(Offset)
    }
}

impl From<Offset> for CommittedOffset {
    /// No log reaches the largest number.
    fn from(offset: Offset) -> Self {
        Self(i64::try_from(offset.get()).unwrap_or(i64::MAX))
    }
}

/// A committed offset of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerOffset {
    /// The next offset that the consumer group reads.
    pub offset: CommittedOffset,
    /// The leader epoch of the last consumed record; -1 if the client did not send one.
    pub leader_epoch: LeaderEpoch,
    /// Text of the client, at most [`METADATA_BYTES_MAX`] bytes.
    pub metadata: String,
}

encode_enum!(ConsumerCommand {
    1 = Commit {
        name: text TEXT_BYTES_MAX,
        group_epoch,
        set: list LOGS_PER_ENTRY_MAX,
        remove: list LOGS_PER_ENTRY_MAX,
    },
    2 = Delete { names: list LOGS_PER_ENTRY_MAX },
    3 = Age { hour, hours_kept, active: list LOGS_PER_ENTRY_MAX },
});
encode_newtype!(CommittedOffset);
encode_struct!(ConsumerOffset { offset, leader_epoch, metadata: text METADATA_BYTES_MAX });
