//! What a change of channels would destroy. A preview changes nothing.

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::ids::Generation;

/// A change as in `Request::ConfigureChannel`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ProposedChange {
    /// A channel, or a prefix with `*`.
    pub channel: String,
    /// The new number of partitions.
    pub partitions: Option<u32>,
    /// Settings with their new values.
    pub set: Vec<(String, String)>,
    /// Settings that return to their defaults.
    pub reset: Vec<String>,
}

/// The channels in which a change destroys something, or may.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct ChangePreview {
    /// The worst losses come first.
    pub channels: Vec<ChannelPreview>,
    /// So many further ones do not fit into the answer, or the client may not describe them.
    pub unlisted: u64,
    /// Partitions of all these channels whose leaders have not answered. Their losses are unknown.
    pub unknown_partitions: u64,
}

/// What a change does to one channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct ChannelPreview {
    /// Its name.
    pub name: String,
    /// The generation that was examined.
    pub generation: Generation,
    /// Its partitions before the change.
    pub partitions: u32,
    /// So many of them are missing in `losses`, because their leaders have not answered.
    pub unknown_partitions: u32,
    /// The sums of the others.
    #[serde(flatten)]
    pub losses: Losses,
    /// Its partitions after the change, if it gets more.
    pub more_partitions: Option<u32>,
    /// Whether it is compacted before the change.
    pub was_compacted: bool,
    /// Whether it is compacted after the change.
    pub is_compacted: bool,
    /// Its new `delete.unused.ms`, if that is shorter.
    pub unused_ms: Option<u64>,
    /// Its new `min.compaction.lag.ms`, if that is shorter and the channel stays compacted.
    pub compaction_lag_ms: Option<u64>,
    /// Its new `delete.retention.ms`, if that is shorter and the channel stays compacted.
    pub tombstones_ms: Option<u64>,
}

/// What stricter limits remove from some logs. The numbers count offsets, and some offsets have no record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct Losses {
    /// All records that the logs have now.
    pub stored: u64,
    /// Those that are beyond the new limits already.
    pub records: u64,
    /// The unfinished jobs among these, once for each share group. A dead letter without a copy counts too.
    pub jobs: u64,
    /// Records that the new limits remove before their delivery time, now or later.
    pub delayed: u64,
    /// Records that may add to these numbers: they could not be read in time, from the archive or from the disk.
    pub unexamined: u64,
}

impl Losses {
    /// The sums of both.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            stored: self.stored.saturating_add(other.stored),
            records: self.records.saturating_add(other.records),
            jobs: self.jobs.saturating_add(other.jobs),
            delayed: self.delayed.saturating_add(other.delayed),
            unexamined: self.unexamined.saturating_add(other.unexamined),
        }
    }
}

impl ChannelPreview {
    /// Whether the change may harm any record of the channel: by compaction, or by more partitions.
    #[must_use]
    pub const fn affects_any_record(&self) -> bool {
        let shortens = self.compaction_lag_ms.is_some() || self.tombstones_ms.is_some();
        shortens || self.begins_compaction() || self.more_partitions.is_some()
    }

    /// Whether compaction begins.
    #[must_use]
    pub const fn begins_compaction(&self) -> bool {
        self.is_compacted && !self.was_compacted
    }

    /// Whether the change destroys something in the channel, or may.
    #[must_use]
    pub const fn is_at_risk(&self) -> bool {
        let Losses { records, delayed, unexamined, .. } = self.losses;
        let removes = records > 0 || delayed > 0 || unexamined > 0 || self.unknown_partitions > 0;
        removes || self.affects_any_record() && self.may_have_records() || self.unused_ms.is_some()
    }

    /// Whether the channel has records, or that is unknown.
    #[must_use]
    pub const fn may_have_records(&self) -> bool {
        self.losses.stored > 0 || self.unknown_partitions > 0
    }
}
