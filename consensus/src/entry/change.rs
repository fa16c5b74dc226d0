//! Changes of an existing channel.

use tidelog_wire::encode_enum;

use super::settings::{Setting, Settings};

encode_enum! {
    /// What changes in a channel. A repeated change has no further effect.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the changes explain the fields")]
    pub enum ChannelChange {
        /// New settings. Those in `reset` get their defaults back, unless `set` has them.
        1 = Settings { set: Settings, reset: Vec<Setting> as list Setting::ALL.len() },
        /// More partitions: their new number.
        2 = Partitions { count: u32 },
    }
}
