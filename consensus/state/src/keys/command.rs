//! The commands that change the keys in the catalogue (the cluster's metadata), and their refusals.
//!
//! A command may be late or repeated. So an item that is out of date changes nothing.

use tidelog_messages::access::UserKeys;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{Generation, LogId, Offset};
use tidelog_wire::keys::{KeyId, MasterKeyId, WrappedKey};
use tidelog_wire::{encode_enum, encode_struct};

use crate::outcome::Refusal;

encode_enum! {
    /// A change of the keys. An item of a list that is out of date changes nothing.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the changes explain the fields")]
    pub enum KeyChange {
        /// Enables encryption or begins a rotation, if the keys still have this revision.
        1 = Use { master: MasterKeyId, revision: u64 },
        /// Gives channels their fresh key of this revision, unless they have one.
        2 = Add { revision: u64, keys: Vec<(Generation, WrappedKey)> },
        /// Stores keys that the current master key has wrapped. One that is new to its channel serves only reads.
        3 = Wrap(keys: Vec<(Generation, WrappedKey)>),
        /// Logs that have applied the current key of their channel.
        4 = Report(logs: Vec<(LogId, LogKey)>),
        /// Replaces those password keys of these users that are still plain.
        5 = Seal(users: Vec<(String, UserKeys)>),
        /// Notes that a master key will be destroyed. It is never used again.
        6 = Retire { master: MasterKeyId },
    }
}

/// What a log has reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogKey {
    /// The key of its new batches.
    pub key: KeyId,
    /// Only records below this offset may be plain.
    pub plain_end: Offset,
}

encode_struct!(LogKey { key, plain_end });

encode_enum! {
    /// Why the keys have not changed.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Coded)]
    #[expect(missing_docs, reason = "the messages explain the refusals")]
    pub enum KeyRefusal {
        #[error("E1920 this cluster does not encrypt; nothing was changed: run `tidelog keys enable` first")]
        1 = NotEnabled,
        #[error(
            "E1921 this cluster encrypts with master key {current}, not with {asked}; nothing was changed: run \
             `tidelog keys rotate --to {asked}`"
        )]
        2 = OtherMaster { asked: MasterKeyId, current: MasterKeyId },
        #[error("E1922 master key {master} is retired; nothing was changed: use a new master key")]
        3 = Retired { master: MasterKeyId },
        #[error(
            "E1923 master key {master} is in use, by {channels} channels or by the passwords; nothing was changed: \
             complete `tidelog keys rotate` to another key first"
        )]
        4 = InUse { master: MasterKeyId, channels: u32 },
        #[error(
            "E1924 this cluster has never used master key {master}; nothing was changed: take the id from \
             `tidelog keys status`"
        )]
        5 = UnknownMaster { master: MasterKeyId },
        #[error(
            "E1925 a channel or the cluster has reached its limit of {max} keys; nothing was changed: copy the oldest \
             channels into new ones, and delete them"
        )]
        6 = Full { max: u32 },
        #[error("E1926 the cluster has begun to encrypt its password keys; nothing was changed: retry shortly")]
        7 = PlainPassword,
    }
}

impl From<KeyRefusal> for Refusal {
    fn from(reason: KeyRefusal) -> Self {
        Self::Keys { reason }
    }
}
