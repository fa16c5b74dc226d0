//! The number and id types of the system, with one type for each meaning.
//!
//! Many numbers are a `u64`, and mixing them up would damage logs. For example, an [`Offset`] counts the
//! records of one log, and a [`RaftIndex`] counts the entries of one raft group. So each number has its own
//! type, and no type converts to another implicitly.
//!
//! Not here: a byte position in a file, which only the engine uses.

use std::fmt;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::{encode_newtype, encode_struct};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode,
            Serialize, Deserialize,
        )]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl $name {
            /// Zero.
            pub const ZERO: Self = Self(0);

            /// The inner number.
            #[must_use]
            pub const fn get(self) -> $inner {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(out)
            }
        }
    };
}

number!(
    /// Number of a record in its partition log. It has no gaps and is never reused within a
    /// generation. The next generation of a channel continues where the previous one ended.
    Offset(u64)
);
number!(
    /// Distinguishes channels that had the same name one after the other. The meta group assigns it
    /// from a counter that never goes back.
    Generation(u64)
);
number!(
    /// Number of a partition within its channel, from 0.
    Partition(u32)
);
number!(
    /// A raft group. Group 0 is the meta group, all others are data groups. Ids are never reused.
    GroupId(u64)
);
number!(
    /// The subscription of a share group to a channel name, and so its queue in each log. Never reused.
    QueueId(u64)
);
number!(
    /// A node of the cluster, from 0.
    NodeId(u64)
);
number!(
    /// A member of a group on one node. Never reused, not even on the same node. Never 0, which
    /// raft reserves.
    ReplicaId(u64)
);
number!(
    /// Number of an entry in a group's raft log.
    RaftIndex(u64)
);
number!(
    /// Raft term: the number of an election.
    Term(u64)
);
number!(
    /// Counts the starts of a node. Each start raises it durably.
    BootEpoch(u64)
);
number!(
    /// Leader epoch of a log: the log's `epoch_base` plus the raft term of the append.
    LeaderEpoch(i32)
);
number!(
    /// Milliseconds since 1970-01-01 UTC.
    TimestampMs(i64)
);
number!(
    /// Id of an idempotent producer, assigned by the meta group.
    ProducerId(i64)
);
number!(
    /// Running hash of a log's history up to some offset. Proves integrity, not authenticity.
    Chain(u64)
);

impl GroupId {
    /// The meta group, which manages channels, generations, placement and nodes.
    pub const META: Self = Self(0);
}

impl Offset {
    /// The offset `count` records after this one.
    ///
    /// # Panics
    /// If the sum exceeds `u64::MAX`, which no real log reaches.
    #[must_use]
    pub const fn plus(self, count: u64) -> Self {
        let (sum, overflow) = self.0.overflowing_add(count);
        assert!(!overflow, "offset overflow");
        Self(sum)
    }
}

/// Identifies a partition log: one partition of one generation of a channel. The id stays the same
/// if a split moves the log to another raft group.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LogId {
    /// Generation of the channel.
    pub generation: Generation,
    /// Partition within the channel.
    pub partition: Partition,
}

encode_newtype!(Offset Generation Partition GroupId NodeId ReplicaId RaftIndex Term BootEpoch);
encode_newtype!(QueueId LeaderEpoch TimestampMs ProducerId Chain ClusterId Incarnation ChannelUuid);
encode_struct!(LogId { generation, partition });

/// One run of a producer. A later run with the same transactional id has a higher epoch, or another id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct ProducerEpoch {
    /// The id of the producer.
    pub id: ProducerId,
    /// Its epoch, from 0.
    pub epoch: i16,
}

encode_struct!(ProducerEpoch { id, epoch });

/// How a message refers to a channel whose name it does not know. The generation follows.
const UNNAMED_CHANNEL: &str = "channel generation ";

/// `{log}` prints `8/3`, for paths, keys and fields that programs read. `{log:#}` prints `partition 3 of channel
/// generation 8`, for messages that people read. [`with_channel_names`] can add the channel's name later.
impl fmt::Display for LogId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if out.alternate() {
            write!(out, "partition {} of {UNNAMED_CHANNEL}{}", self.partition, self.generation)
        } else {
            write!(out, "{}/{}", self.generation, self.partition)
        }
    }
}

/// Returns `message` with the name of each channel that `name_of` knows, in the place of its generation.
///
/// Most errors arise where nobody knows the names of channels, or who will read the message. They print a
/// [`LogId`] as `partition 3 of channel generation 8`. Just before a person gets the message, this function
/// turns that into ``partition 3 of channel `orders` ``. It only rewords the message, and decides nothing.
#[must_use]
pub fn with_channel_names<'a>(message: &str, name_of: impl Fn(Generation) -> Option<&'a str>) -> String {
    let mut pieces = message.split(UNNAMED_CHANNEL);
    let mut named = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let rest = piece.trim_start_matches(|letter: char| letter.is_ascii_digit());
        // A message that was shortened here may have lost digits.
        let digits = piece.strip_suffix(rest).filter(|_| !rest.starts_with("..."));
        let generation = digits.and_then(|digits| digits.parse().ok()).map(Generation);
        match generation.and_then(&name_of) {
            Some(name) => named.extend(["channel `", name, "`", rest]),
            None => named.extend([UNNAMED_CHANNEL, piece]),
        }
    }
    named
}

macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode,
            Serialize, Deserialize,
        )]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        #[serde(into = "String", try_from = "String")]
        pub struct $name(pub u128);

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(out, "{:032x}", self.0)
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> Self {
                id.to_string()
            }
        }

        impl std::str::FromStr for $name {
            type Err = InvalidRandomId;

            fn from_str(text: &str) -> Result<Self, InvalidRandomId> {
                if text.len() != 32 || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
                    return Err(InvalidRandomId { text: text.to_owned() });
                }
                u128::from_str_radix(text, 16)
                    .map(Self)
                    .map_err(|_| InvalidRandomId { text: text.to_owned() })
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidRandomId;

            fn try_from(text: String) -> Result<Self, InvalidRandomId> {
                text.parse()
            }
        }
    };
}

random_id!(
    /// Id of a cluster. Created together with the cluster's certificate authority, and part of
    /// every certificate.
    ClusterId
);
random_id!(
    /// Id of one formatting of a data directory. Formatting a wiped directory creates a new
    /// incarnation.
    Incarnation
);
random_id!(
    /// Random UUID of a channel's generation, for protocols that identify channels by UUID.
    ChannelUuid
);
random_id!(
    /// Identifies a certificate or an authority: the first 16 bytes of the SHA-256 hash of its public key.
    CertificateId
);
encode_newtype!(CertificateId);

/// The text is not 32 hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not an id: 32 hexadecimal digits are expected")]
pub struct InvalidRandomId {
    /// The rejected text.
    pub text: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_gets_the_names_of_known_channels_and_keeps_the_other_generations() {
        let log = |generation| LogId { generation: Generation(generation), partition: Partition(3) };
        let name_of = |generation: Generation| (generation == Generation(8)).then_some("orders");
        assert_eq!(log(8).to_string(), "8/3", "paths have this form");

        let message = format!("{:#}: it differs from {:#}", log(8), log(81));
        assert_eq!(
            with_channel_names(&message, name_of),
            "partition 3 of channel `orders`: it differs from partition 3 of channel generation 81"
        );
        for unchanged in ["", "no channel", "a channel generation is a number", "of channel generation 8..."]
        {
            assert_eq!(with_channel_names(unchanged, name_of), unchanged);
        }
    }

    #[test]
    fn random_ids_survive_text() {
        let id = ClusterId(0x00ab_cdef_0123_4567_89ab_cdef_0123_4567);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert!("xyz".parse::<ClusterId>().is_err());
        assert!("+0abcdef0123456789abcdef01234567".parse::<ClusterId>().is_err());
    }
}
