//! The parts of the commands that create and change channels: the new channel, where its logs begin, and what
//! changes.

use tidelog_wire::ids::{ChannelUuid, Offset};
use tidelog_wire::{encode_enum, encode_struct};

use super::ends::LogBeginning;
use super::settings::Settings;
use crate::channels::settings::Setting;

encode_enum! {
    /// Where the logs of a new channel begin.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the variants explain the fields")]
    pub enum ChannelStart {
        /// Where those of the name's previous generation ended, with the names of their cursors.
        1 = Continue,
        /// At this offset. An earlier generation of the name leaves nothing.
        2 = At(offset: Offset),
        /// Where their sources begin, by partition: the records are copied from elsewhere. An earlier generation
        /// of the name leaves nothing. New records get leader epochs above `epoch_base`, which must be above
        /// those of the source.
        3 = Restored { begins: Vec<LogBeginning>, epoch_base: i32 },
    }
}

/// The settings of a channel to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewChannel {
    /// 1 to 249 of `A-Z a-z 0-9 . _ -`, neither `.` nor `..`.
    pub name: String,
    /// Chosen at random by the proposer.
    pub uuid: ChannelUuid,
    /// Number of partitions, at least 1.
    pub partitions: u32,
    /// Number of copies of each log. `None`: the cluster decides.
    pub replicas: Option<u32>,
    /// Size at which a segment is sealed, in bytes.
    pub segment_bytes: u64,
}

encode_struct!(NewChannel { name, uuid, partitions, replicas, segment_bytes });

encode_enum! {
    /// What changes in a channel. A repeated change has no further effect.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the changes explain the fields")]
    pub enum ChannelChange {
        /// New settings. Those in `reset` get their defaults back, unless `set` has them.
        1 = Settings { set: Settings, reset: Vec<Setting> as list Setting::ALL.len() } since set.since(reset),
        /// More partitions: their new number.
        2 = Partitions { count: u32 } since 1,
        /// Another number of replicas: 1, 3 or 5.
        3 = Replicas { count: u32 } since 2,
    }
}
