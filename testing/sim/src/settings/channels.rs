//! What the channels of a run keep, and how they get these settings.
//!
//! Each setting is drawn without a look at the others. It is either a value of single channels or a default for
//! their prefix, and in some runs it changes later.
//!
//! Not here: the clients that set them (`crate::clients`).

use std::collections::BTreeSet;

use tidelog_state::channels::settings::{Setting, UNUSED_MS_MIN};

use super::Settings;
use crate::chance::Chance;

/// Compacted channels are compacted again once 20 % of a log is new.
const DIRTY_RATIO: &str = "0.2";

/// What the channels of a run keep. `None`: no limit.
#[derive(Clone, Debug, Default)]
pub struct RetentionSettings {
    /// This many of the newest records.
    records: Option<u64>,
    /// The records that were appended within this time.
    pub(crate) age_ms: Option<u64>,
    /// The newest segments with this many bytes.
    bytes: Option<u64>,
    /// On the nodes, the records of this time. It must have no effect without an archive.
    local_age_ms: Option<u64>,
    /// In a compacted channel, all records of this time.
    uncompacted_ms: Option<u64>,
    /// Whether the policy of compacted channels lacks `delete`. The limits must then have no effect.
    every_key: bool,
    /// Whether the cluster deletes unused channels. Only a run that lingers is long enough for that.
    pub(crate) only_used: bool,
    /// The settings that are defaults for a prefix.
    pub(crate) by_prefix: BTreeSet<Setting>,
    /// Usual time between two changes of settings. `None`: they never change.
    pub(crate) change_micros: Option<u64>,
}

impl Settings {
    /// Draws what the channels keep.
    pub(super) fn with_limits(mut self) -> Self {
        let [mut chance, mut archive, mut compaction] =
            [3, 4, 5].map(|label| Chance::new(self.seed).fork(label));
        let prefix_share = chance.pick(&[0, 500, 500, 1_000]).unwrap_or(0);
        self.kept = RetentionSettings {
            records: chance.sometimes(4, 5..=300),
            age_ms: chance.sometimes(3, 1_000..=8_000),
            bytes: chance.sometimes(4, 1..=4).map(|segments| segments * self.segment_bytes),
            local_age_ms: chance.sometimes(3, 500..=4_000),
            uncompacted_ms: chance.sometimes(3, 500..=5_000),
            every_key: chance.one_in(3),
            only_used: chance.one_in(2),
            change_micros: chance.sometimes(2, 200_000..=1_500_000),
            by_prefix: Setting::ALL.iter().copied().filter(|_| chance.permille(prefix_share)).collect(),
        };
        self.archived_beyond =
            archive.sometimes(4, 1..=3).map(|segments| (segments * self.segment_bytes).cast_signed());
        self.tombstones_ms = compaction.sometimes(4, 500..=3_000).map(u64::cast_signed);
        self
    }

    /// The settings that decide what the channels keep, as an operator writes them.
    pub(crate) fn limits(&self) -> Vec<(Setting, String)> {
        let kept = &self.kept;
        let compacts = self.tombstones_ms.is_some();
        let numbers = [
            (Setting::RetentionRecords, kept.records),
            (Setting::RetentionMs, kept.age_ms),
            (Setting::RetentionBytes, kept.bytes),
            (Setting::LocalRetentionBytes, self.archived_beyond.map(i64::unsigned_abs)),
            (Setting::LocalRetentionMs, kept.local_age_ms),
            (Setting::DeleteRetentionMs, self.tombstones_ms.map(i64::unsigned_abs)),
            (Setting::MinCompactionLagMs, kept.uncompacted_ms.filter(|_| compacts)),
            (Setting::DeleteUnusedMs, kept.only_used.then_some(UNUSED_MS_MIN.unsigned_abs())),
        ];

        let words = [
            (
                Setting::CleanupPolicy,
                compacts.then_some(if kept.every_key { "compact" } else { "compact,delete" }),
            ),
            (Setting::DirtyRatio, compacts.then_some(DIRTY_RATIO)),
            (Setting::RetentionFinished, self.queues.removes_finished.then_some("true")),
        ];

        let numbers = numbers.into_iter().filter_map(|(setting, value)| Some((setting, value?.to_string())));
        numbers
            .chain(words.into_iter().filter_map(|(setting, value)| Some((setting, value?.to_owned()))))
            .collect()
    }

    /// Whether the cluster changes segments without a request.
    pub(crate) fn removes_records(&self) -> bool {
        let RetentionSettings { records, age_ms, bytes, local_age_ms, .. } = self.kept;
        records.or(age_ms).or(bytes).or(local_age_ms).is_some()
            || self.archived_beyond.or(self.tombstones_ms).is_some()
            || self.queues.removes_finished
    }

    /// Whether a client or the cluster may delete a channel.
    pub(crate) const fn deletes_channels(&self) -> bool {
        self.admin_micros > 0 || self.kept.only_used && self.lingers
    }
}
