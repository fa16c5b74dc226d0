//! The commands that change a mirror in the catalogue (the cluster's metadata), and their refusals. A
//! *mirror* copies the topics of another cluster.
//!
//! A command may be repeated, or may arrive after its mirror or channel was created again under the same
//! name. So a repeated change has no further effect. A change names its mirror and its channels by unique
//! numbers (id and generation), so a late change reaches nothing newer. The exception is `Create`, which
//! finds an existing mirror by its name alone.

use tidelog_messages::access::Acl;
use tidelog_messages::protocol::{MIRROR_PATTERNS_MAX, MirrorSpec, Promotion};
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{ChannelUuid, Generation, LogId, Offset};
use tidelog_wire::{encode_enum, encode_struct};

use super::Cutover;
use super::catalogue::{LEFT_BEHIND_MAX, MIRRORS_MAX, RELEASED_MAX};
use crate::access::ACLS_MAX;
use crate::channels::settings::Settings;
use crate::channels::{CHANNELS_MAX, ChannelChange, NewChannel, PARTITIONS_MAX};
use crate::command::items;
use crate::outcome::Refusal;

encode_enum! {
    /// A change of one mirror.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the changes explain the fields")]
    pub enum MirrorChange {
        /// Creates the mirror, or gives it another specification, whatever its id is. It continues the `adopted` channels.
        1 = Create {
            spec: Box<MirrorSpec>,
            cluster_id: String,
            paused: bool,
            adopted: Vec<AdoptedChannel> as list items(CHANNELS_MAX),
        },
        /// Stops copying, or continues and forgets which channels are halted.
        2 = Pause { paused: bool },
        /// Removes the mirror. The channels that are not promoted become read-only.
        3 = Delete,
        /// Creates mirrored channels, with one outcome for each. Their logs begin at offset 0, without cursors.
        4 = AddChannels { channels: Vec<MirroredChannel>, epoch_base: i32 },
        /// Changes a mirrored channel as the source has changed its topic.
        5 = ChangeChannel { generation: Generation, change: ChannelChange },
        /// Raises the epoch base of mirrored channels, so that they take copies up to this epoch.
        6 = RaiseEpochs(bases: Vec<(Generation, i32)>),
        /// Notes that these channels have a halted log.
        7 = NoteHalted(generations: Vec<Generation> as list items(CHANNELS_MAX)),
        /// Deletes mirrored channels, and read-only ones whose names the mirror needs. The cluster id may change only if
        /// no mirrored channel is left.
        8 = Recopy { generations: Vec<Generation> as list items(CHANNELS_MAX), cluster_id: String },
        /// Decides that channels become writable. With `is_last`, no other one may be left, and the mirror stops following.
        9 = Promote { channels: Vec<PromotedChannel> as list items(CHANNELS_MAX), is_last: bool },
        /// Notes ends of the source above the promotion points, and `topics` with records in partitions without a copy.
        10 = NoteWritten {
            ends: Vec<(LogId, Offset)> as list items(PARTITIONS_MAX),
            topics: Vec<String> as list LEFT_BEHIND_MAX,
        },
        /// Tells a restored mirror which names it had promoted, and which of the existing permissions it had granted.
        11 = Remember { released: Vec<String> as list RELEASED_MAX, rules: Vec<Acl> as list items(ACLS_MAX) },
    }
}

/// A channel to create for a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirroredChannel {
    /// The channel.
    pub new: NewChannel,
    /// The id of the topic, or 0.
    pub topic: ChannelUuid,
    /// The settings of the topic.
    pub settings: Settings,
}

/// A read-only channel that a mirror continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdoptedChannel {
    /// The channel.
    pub generation: Generation,
    /// The revision of its mode when it was compared with the source. With another one, it may have new records.
    pub revision: u64,
    /// The id of the topic, or 0.
    pub topic: ChannelUuid,
    /// Its epoch base rises to this one.
    pub epoch_base: i32,
}

/// A mirrored channel that becomes writable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PromotedChannel {
    /// The channel.
    pub generation: Generation,
    /// Its epoch base rises to this one.
    pub epoch_base: i32,
    /// What is known before its logs report. It must list all partitions.
    pub promotion: Promotion,
}

/// A log that has applied a change of its mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModeReport {
    /// The log.
    pub log: LogId,
    /// The revision of its mode.
    pub revision: u64,
    /// Where its copied records end, if it has become writable since.
    pub cutover: Option<Cutover>,
}

encode_struct! {
    MirroredChannel { new, topic, settings }
    AdoptedChannel { generation, revision, topic, epoch_base }
    PromotedChannel { generation, epoch_base, promotion }
    ModeReport { log, revision, cutover }
}

encode_enum! {
    /// Why the mirrors of a cluster do not allow a change.
    #[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
    #[expect(missing_docs, reason = "the messages explain the refusals")]
    pub enum MirrorRefusal {
        #[error("E1820 there is no mirror `{name}`; nothing was changed: `tidelog mirror status` lists all mirrors")]
        1 = Unknown { name: String },
        #[error(
            "E1821 mirror `{name}` has channels from another cluster than its source is now, or with names that the new patterns \
             do not match; nothing was changed: check its file and `tidelog mirror status`, or delete the mirror first"
        )]
        2 = Exists { name: String },
        #[error(
            "E1822 a mirror needs 1 to {MIRROR_PATTERNS_MAX} patterns of topics from A-Z a-z 0-9 . _ - *, at most as many patterns of \
             groups with 1 to 255 bytes, and a rate above 0; nothing was changed: correct the arguments"
        )]
        3 = Invalid,
        #[error(
            "E1823 a topic could also match the pattern `{pattern}` of mirror `{other}`; nothing was changed: choose other patterns, \
             or promote or delete that mirror"
        )]
        4 = Overlap { other: String, pattern: String },
        #[error(
            "E1824 a cluster may have {MIRRORS_MAX} mirrors, and each may promote {RELEASED_MAX} names; nothing was changed: delete a \
             mirror that has done its work"
        )]
        5 = TooMany,
        #[error(
            "E1825 a pattern of mirror `{mirror}` matches the name `{channel}`; nothing was created: create the topic at the source, \
             or choose another name"
        )]
        6 = Reserved { channel: String, mirror: String },
        #[error(
            "E1826 channel `{channel}` follows the source of mirror `{mirror}`; nothing was changed: change the topic at the source, \
             or promote the channel first"
        )]
        7 = Mirrored { channel: String, mirror: String },
        #[error("E1827 mirror `{name}` or its channels have changed during the request; nothing was changed: repeat the command")]
        8 = Stale { name: String },
        #[error(
            "E1828 the promotion of channel `{channel}` is not finished; nothing was changed: repeat the command once `tidelog mirror \
             status` shows it as promoted"
        )]
        9 = Promoting { channel: String },
        #[error("E1829 mirror `{name}` is promoted, and copies nothing any more; nothing was changed: delete it, and create a new one")]
        10 = Promoted { name: String },
    }
}

impl From<MirrorRefusal> for Refusal {
    fn from(reason: MirrorRefusal) -> Self {
        Self::Mirror { reason: Box::new(reason) }
    }
}
