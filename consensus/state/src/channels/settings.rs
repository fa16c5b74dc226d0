//! The settings of a channel.
//!
//! Kafka's tools must be able to configure a channel, so names and values are those of Kafka's topic
//! settings. `table` lists every [`Setting`], and `values` reads and writes their values.
//!
//! The catalogue (the cluster's metadata) stores only the values that somebody has set. The other settings
//! have their defaults, also after an upgrade that changes a default.
//!
//! Not here: defaults by name prefix (`super::defaults`), and the checks that need to know the cluster (the
//! broker).

mod table;
#[cfg(test)]
mod tests;
mod units;
mod values;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Deref;

use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};

use crate::versions::GENESIS_VERSION;
pub use table::{Setting, Support, UNUSED_MS_MIN};
pub use units::{with_unit, without_unit};
pub use values::{RATIO_MAX, Value, ValueType};

/// Bit of [`Setting::CleanupPolicy`]: remove old records.
pub const DELETE: i64 = 1;
/// Bit of [`Setting::CleanupPolicy`]: keep the last record of each key.
pub const COMPACT: i64 = 2;
/// Value of [`Setting::TimestampType`]: records get the time of their append.
pub const LOG_APPEND_TIME: i64 = 1;
/// The settings that remove old records.
pub const RETENTION: [Setting; 6] = [
    Setting::RetentionMs,
    Setting::RetentionBytes,
    Setting::RetentionRecords,
    Setting::RetentionFinished,
    Setting::LocalRetentionMs,
    Setting::LocalRetentionBytes,
];

/// A segment has at most this part of the bytes that its log keeps, unless somebody has set its size.
const SEGMENTS_KEPT: u64 = 8;
/// A size limit alone never makes segments smaller than this.
const FITTED_SEGMENT_BYTES_MIN: u64 = 64 << 10;

/// The settings that a channel has instead of the defaults.
///
/// Encoded as a list, ascending by setting: its number (1), then a text for a ratio or a list of
/// replicas, and a number (8) for every other value.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Settings(BTreeMap<Setting, Value>);

impl Settings {
    /// No values: every setting has its default.
    #[must_use]
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Whether every setting has its default.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The values that were set.
    pub fn iter(&self) -> impl Iterator<Item = (Setting, &Value)> {
        self.0.iter().map(|(setting, value)| (*setting, value))
    }

    /// The value of `setting`, if it was set.
    #[must_use]
    pub fn get(&self, setting: Setting) -> Option<&Value> {
        self.0.get(&setting)
    }

    /// Sets one value.
    pub fn set(&mut self, setting: Setting, value: Value) {
        self.0.insert(setting, value);
    }

    /// Returns the settings `reset` to their defaults, and then sets the values `set`.
    pub fn change(&mut self, set: Self, reset: &[Setting]) {
        self.0.retain(|setting, _| !reset.contains(setting));
        self.0.extend(set.0);
    }

    /// The first apply version that knows these settings, and those in `reset`.
    pub(crate) fn since(&self, reset: &[Setting]) -> u16 {
        self.0.keys().chain(reset).map(|setting| setting.since()).max().unwrap_or(GENESIS_VERSION)
    }

    /// Takes from `defaults` each value that was not set here.
    pub fn inherit(&mut self, defaults: &Self) {
        for (setting, value) in defaults.iter() {
            self.0.entry(setting).or_insert_with(|| value.clone());
        }
    }

    /// The value of `setting` as a number, or its default. A ratio counts in parts of [`RATIO_MAX`]. -1 if
    /// it is no number, or if only a node knows the default.
    #[must_use]
    pub fn number(&self, setting: Setting) -> i64 {
        self.get(setting).map_or_else(|| setting.default_number(), Value::number).unwrap_or(-1)
    }

    /// Whether work queues wait for the delivery times of records. No prefix can have this setting.
    #[must_use]
    pub fn delays(&self) -> bool {
        self.get(Setting::DeliveryDelay) == Some(&Value::Number(1))
    }

    /// Whether the header `tidelog-expected-offset` of a Kafka client is a condition.
    #[must_use]
    pub fn tests_conditions(&self) -> bool {
        self.get(Setting::ConditionalAppend) == Some(&Value::Number(1))
    }

    /// Whether somebody has stopped the appends. No prefix can have this setting.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.get(Setting::ReadOnly) == Some(&Value::Number(1))
    }
}

/// The settings that count for a channel: its own, and the defaults of its prefixes. Only the catalogue makes them,
/// and only they answer what a channel keeps. So no decision overlooks a default.
#[derive(Clone, Debug, Default)]
pub struct EffectiveSettings<'a>(pub(crate) Cow<'a, Settings>);

impl Deref for EffectiveSettings<'_> {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.0
    }
}

impl EffectiveSettings<'_> {
    /// The value of `setting` as a limit. `None`: there is none, which Kafka writes as a negative number
    /// or as the largest one.
    #[must_use]
    pub fn limit(&self, setting: Setting) -> Option<u64> {
        u64::try_from(self.number(setting)).ok().filter(|limit| *limit != i64::MAX.unsigned_abs())
    }

    /// Whether the retention limits remove old records.
    #[must_use]
    pub fn deletes(&self) -> bool {
        self.number(Setting::CleanupPolicy) & DELETE != 0
    }

    /// Whether the nodes keep only the last record of each key.
    #[must_use]
    pub fn compacts(&self) -> bool {
        self.number(Setting::CleanupPolicy) & COMPACT != 0
    }

    /// Whether retention removes what all work queues have finished.
    #[must_use]
    pub fn removes_finished(&self) -> bool {
        self.number(Setting::RetentionFinished) == 1
    }

    /// Whether records get the time of their append.
    #[must_use]
    pub fn stamps_append_time(&self) -> bool {
        self.number(Setting::TimestampType) == LOG_APPEND_TIME
    }

    /// The size at which segments are sealed. Without `segment.bytes` it is `default`, or less in a log
    /// that keeps few bytes, because retention removes whole segments.
    #[must_use]
    pub fn segment_bytes(&self, default: u64) -> u64 {
        let limits = [Setting::RetentionBytes, Setting::LocalRetentionBytes];
        let kept = limits.into_iter().filter_map(|limit| self.limit(limit)).min().filter(|_| self.deletes());
        let fitted = kept.map_or(default, |kept| (kept / SEGMENTS_KEPT).max(FITTED_SEGMENT_BYTES_MIN));
        self.limit(Setting::SegmentBytes).unwrap_or(fitted.min(default))
    }
}

impl<V: Into<Value>> FromIterator<(Setting, V)> for Settings {
    fn from_iter<I: IntoIterator<Item = (Setting, V)>>(values: I) -> Self {
        Self(values.into_iter().map(|(setting, value)| (setting, value.into())).collect())
    }
}

impl<const N: usize> From<[(Setting, i64); N]> for Settings {
    fn from(numbers: [(Setting, i64); N]) -> Self {
        numbers.into_iter().collect()
    }
}

impl Field for Settings {
    fn write(&self, out: &mut FieldWriter) {
        out.each(self.0.iter(), Setting::ALL.len(), |out, (setting, value)| value.write(out.put(setting)));
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let mut settings = BTreeMap::new();
        // The order ends the loop after one round for each setting.
        for _ in 0..from.get::<u32>(field)? {
            let setting: Setting = from.get(field)?;
            if settings.last_key_value().is_some_and(|(last, _)| *last >= setting) {
                return Err(MalformedField { field, problem: "not in ascending order" });
            }
            settings.insert(setting, setting.values().read(from, field)?);
        }
        Ok(Self(settings))
    }
}
