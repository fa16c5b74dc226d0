//! Commands that change the offsets and the members of consumer groups.
//!
//! The coordinator of a consumer group proposes them, so that the next leader of its raft group finds the
//! same state.

use bytes::Bytes;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField, TEXT_BYTES_MAX};
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset};
use tidelog_wire::{encode_enum, encode_newtype, encode_struct};

use crate::command::LOGS_PER_ENTRY_MAX;
use crate::transactions::Permit;

/// Maximum length of the metadata of one committed offset, in bytes.
pub const METADATA_BYTES_MAX: usize = 4096;

encode_enum! {
    /// Changes the consumer groups that a data group stores.
    ///
    /// A name has 1 to [`TEXT_BYTES_MAX`] bytes. `claim` is the number of its [`Claim`](crate::groups::Claim). It matters
    /// only if the command creates the consumer group.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the commands explain the fields")]
    pub enum ConsumerCommand {
        /// Stores offsets of one consumer group, and removes others, at most [`LOGS_PER_ENTRY_MAX`]
        /// each. A missing offset is not an error.
        1 = Commit {
            name: String as text TEXT_BYTES_MAX,
            claim: u64,
            set: Vec<(LogId, ConsumerOffset)>,
            remove: Vec<LogId>,
        } since 1,
        /// Changes the members of one consumer group.
        4 = SetMembers { name: String as text TEXT_BYTES_MAX, claim: u64, change: MembershipChange } since 1,
        /// Deletes consumer groups with their offsets and members, at most [`LOGS_PER_ENTRY_MAX`]. A missing
        /// one is not an error.
        2 = Delete { names: Vec<String> as list LOGS_PER_ENTRY_MAX } since 1,
        /// Counts one more hour, and deletes the consumer groups that were inactive for `hours_kept`. The
        /// number `hour` never decreases. `active` names those without members that were active since the
        /// last hour, at most [`LOGS_PER_ENTRY_MAX`]. Claims up to the number `claims_expired` create no
        /// consumer group any more.
        3 = Age { hour: u64, hours_kept: u32, active: Vec<String>, claims_expired: u64 } since 1,
        /// Stores offsets of one consumer group that count only if their transaction commits, at most
        /// [`LOGS_PER_ENTRY_MAX`].
        5 = Stage { name: String, claim: u64, permit: Box<Permit>, set: Vec<(LogId, ConsumerOffset)> } since 2,
        /// As `Commit`, for a mirror. Leaves out each log in which a client has committed or staged an offset.
        6 = Copy { name: String, claim: u64, set: Vec<(LogId, ConsumerOffset)>, remove: Vec<LogId> } since 2,
    }
}

/// A change of a [`Membership`](crate::groups::Membership).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipChange {
    /// The new epoch.
    pub epoch: i32,
    /// The new state.
    pub state: OpaqueBytes,
    /// Whether `members` are all members. Otherwise the others stay as they are.
    pub is_complete: bool,
    /// Members by id, at most [`LOGS_PER_ENTRY_MAX`]. `None` removes one.
    pub members: Vec<(String, Option<OpaqueBytes>)>,
}

/// Bytes that only their receiver decodes, such as the coordinator of consumer groups. Encoded as their length
/// (4) and the bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpaqueBytes(pub Bytes);

impl Field for OpaqueBytes {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&u32::try_from(self.0.len()).unwrap_or(u32::MAX)).bytes(&self.0);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let length = usize::try_from(from.get::<u32>(field)?).unwrap_or(usize::MAX);
        Ok(Self(Bytes::copy_from_slice(from.bytes(field, length)?)))
    }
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
    /// The leader epoch of the last consumed record; -1 if the client did not send one. Or [`ConsumerOffset::COPIED`].
    pub leader_epoch: LeaderEpoch,
    /// Text of the client, at most [`METADATA_BYTES_MAX`] bytes.
    pub metadata: String,
}

impl ConsumerOffset {
    /// In place of a leader epoch: a mirror has copied the offset, and may replace it. Clients read -1.
    pub const COPIED: LeaderEpoch = LeaderEpoch(i32::MIN);

    /// Whether a mirror may replace it.
    #[must_use]
    pub fn is_copied(&self) -> bool {
        self.leader_epoch == Self::COPIED
    }
}

encode_newtype!(CommittedOffset);
encode_struct!(ConsumerOffset { offset, leader_epoch, metadata: text METADATA_BYTES_MAX });
encode_struct!(MembershipChange { epoch, state, is_complete, members: list LOGS_PER_ENTRY_MAX });
