//! The settings of a channel that can change. Names and values are those of Kafka's topic settings.
//!
//! The table of [`Setting`] is the complete list. Every value is a number, so the settings of a
//! channel are small and bounded. The catalogue stores only the values that somebody has set. The
//! others have the defaults of the nodes, also after an upgrade that changes a default.
//!
//! Not here: settings that are fixed when a channel is created, such as its segment size.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use tidelog_wire::encode_enum;
use tidelog_wire::limits::BATCH_BYTES_CAP;

/// The settings that a channel has instead of the defaults.
pub type Settings = BTreeMap<Setting, i64>;

/// A setting of a channel. The numbers and the meaning of the stored values never change.
///
/// | number | name                     | values                        | stored value               |
/// |-------:|--------------------------|-------------------------------|----------------------------|
/// |      1 | `cleanup.policy`         | `delete`, `compact`, or both  | 1, 2 or 3                  |
/// |      2 | `max.message.bytes`      | largest batch in bytes        | the same                   |
/// |      3 | `message.timestamp.type` | `CreateTime`, `LogAppendTime` | 0 or 1                     |
/// |      4 | `retention.bytes`        | bytes of a partition          | the same; -1 is no limit   |
/// |      5 | `retention.ms`           | age of records                | the same; -1 is no limit   |
/// |      6 | `retention.records`      | records of a partition        | the same; -1 is no limit   |
/// |      7 | `segment.ms`             | age of a segment              | the same; -1 is no limit   |
/// |      8 | `delete.unused.ms`       | time without use              | the same; -1 is no limit   |
/// |      9 | `last.used.ms`           | set by the nodes              | ms since 1970              |
/// |     10 | `local.retention.bytes`  | bytes of a partition on nodes | the same; -1 or -2: no limit |
/// |     11 | `local.retention.ms`     | age of records on nodes       | the same; -1 or -2: no limit |
/// |     12 | `delete.retention.ms`    | time for which tombstones stay | the same                    |
/// |     13 | `min.cleanable.dirty.ratio` | part of a log, 0 to 1      | in thousandths               |
/// |     14 | `min.compaction.lag.ms`  | age of records                | the same                     |
/// |     15 | `max.compaction.lag.ms`  | age of records                | the same; the largest value is no limit |
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    /// Which old records are removed.
    CleanupPolicy,
    /// The largest batch that the channel accepts.
    MaxMessageBytes,
    /// Whether records keep their time or get the time of their append.
    TimestampType,
    /// The size above which old records are removed.
    RetentionBytes,
    /// The age above which records are removed.
    RetentionMs,
    /// The number of records above which old ones are removed.
    RetentionRecords,
    /// The age at which a segment ends, although it is not full.
    SegmentMs,
    /// The time after which a channel without appends and fetches is deleted.
    DeleteUnusedMs,
    /// The size above which the nodes remove old records that the archive has.
    LocalRetentionBytes,
    /// The age above which the nodes remove records that the archive has.
    LocalRetentionMs,
    /// How long readers can read a tombstone after the older records of its key are gone.
    DeleteRetentionMs,
    /// The part of a log that was not compacted yet, from which on it is compacted again.
    DirtyRatio,
    /// Younger records are not compacted.
    MinCompactionLagMs,
    /// Older records are compacted, however few they are.
    MaxCompactionLagMs,
    /// When the nodes last noticed an append or a fetch. Only channels with a value of
    /// `DeleteUnusedMs` have it, and nobody else can set it.
    LastUsedMs,
}

encode_enum!(Setting {
    1 = CleanupPolicy,
    2 = MaxMessageBytes,
    3 = TimestampType,
    4 = RetentionBytes,
    5 = RetentionMs,
    6 = RetentionRecords,
    7 = SegmentMs,
    8 = DeleteUnusedMs,
    9 = LastUsedMs,
    10 = LocalRetentionBytes,
    11 = LocalRetentionMs,
    12 = DeleteRetentionMs,
    13 = DirtyRatio,
    14 = MinCompactionLagMs,
    15 = MaxCompactionLagMs,
});

/// Value of [`Setting::CleanupPolicy`]: remove old records.
pub const DELETE: i64 = 1;
/// Value of [`Setting::CleanupPolicy`]: keep the last record of each key.
pub const COMPACT: i64 = 2;
/// Value of [`Setting::TimestampType`]: records keep the time that their producer set.
pub const CREATE_TIME: i64 = 0;
/// Value of [`Setting::TimestampType`]: records get the time of their append.
pub const LOG_APPEND_TIME: i64 = 1;
/// Value of a retention without a limit.
pub const UNLIMITED: i64 = -1;
/// Default of [`Setting::DeleteRetentionMs`]: one day.
pub const DELETE_RETENTION_MS: i64 = 86_400_000;
/// Default of [`Setting::DirtyRatio`]: one half.
pub const DIRTY_RATIO: i64 = 500;
/// The ratio 1 of [`Setting::DirtyRatio`].
pub const RATIO_MAX: i64 = 1_000;
/// Smallest limit of [`Setting::DeleteUnusedMs`]: five minutes.
pub const UNUSED_MS_MIN: i64 = 300_000;
/// The settings that remove old records.
pub const RETENTION: [Setting; 5] = [
    Setting::RetentionMs,
    Setting::RetentionBytes,
    Setting::RetentionRecords,
    Setting::LocalRetentionMs,
    Setting::LocalRetentionBytes,
];

impl Setting {
    /// All settings, by name.
    pub const ALL: [Self; 15] = [
        Self::CleanupPolicy,
        Self::DeleteRetentionMs,
        Self::DeleteUnusedMs,
        Self::LastUsedMs,
        Self::LocalRetentionBytes,
        Self::LocalRetentionMs,
        Self::MaxCompactionLagMs,
        Self::MaxMessageBytes,
        Self::TimestampType,
        Self::DirtyRatio,
        Self::MinCompactionLagMs,
        Self::RetentionBytes,
        Self::RetentionMs,
        Self::RetentionRecords,
        Self::SegmentMs,
    ];

    /// Its name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::CleanupPolicy => "cleanup.policy",
            Self::MaxMessageBytes => "max.message.bytes",
            Self::TimestampType => "message.timestamp.type",
            Self::RetentionBytes => "retention.bytes",
            Self::RetentionMs => "retention.ms",
            Self::RetentionRecords => "retention.records",
            Self::SegmentMs => "segment.ms",
            Self::DeleteUnusedMs => "delete.unused.ms",
            Self::LastUsedMs => "last.used.ms",
            Self::LocalRetentionBytes => "local.retention.bytes",
            Self::LocalRetentionMs => "local.retention.ms",
            Self::DeleteRetentionMs => "delete.retention.ms",
            Self::DirtyRatio => "min.cleanable.dirty.ratio",
            Self::MinCompactionLagMs => "min.compaction.lag.ms",
            Self::MaxCompactionLagMs => "max.compaction.lag.ms",
        }
    }

    /// The setting with this name, if users can change it.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|setting| setting.name() == name && setting.can_change())
    }

    /// Whether users can change it. The others show what the nodes have noticed.
    #[must_use]
    pub const fn can_change(self) -> bool {
        !matches!(self, Self::LastUsedMs)
    }

    /// The values that can be stored.
    #[must_use]
    pub const fn range(self) -> RangeInclusive<i64> {
        match self {
            Self::CleanupPolicy => DELETE..=DELETE | COMPACT,
            #[expect(clippy::as_conversions, reason = "a constant of 16 MiB")]
            Self::MaxMessageBytes => 1..=BATCH_BYTES_CAP as i64,
            Self::TimestampType => CREATE_TIME..=LOG_APPEND_TIME,
            Self::DirtyRatio => 0..=RATIO_MAX,
            Self::DeleteRetentionMs | Self::MinCompactionLagMs | Self::MaxCompactionLagMs => 0..=i64::MAX,
            // -2 is Kafka's value for the limit that the whole log has.
            Self::LocalRetentionBytes | Self::LocalRetentionMs => -2..=i64::MAX,
            Self::RetentionBytes
            | Self::RetentionMs
            | Self::RetentionRecords
            | Self::SegmentMs
            | Self::DeleteUnusedMs
            | Self::LastUsedMs => UNLIMITED..=i64::MAX,
        }
    }

    /// Reads a value as Kafka writes it. `None` if it is not allowed.
    #[must_use]
    pub fn parse(self, text: &str) -> Option<i64> {
        let policy = |policy: i64, part: &str| match part.trim() {
            "delete" => Some(policy | DELETE),
            "compact" => Some(policy | COMPACT),
            _ => None,
        };
        let value = match (self, text) {
            (Self::CleanupPolicy, _) => text.split(',').try_fold(0, policy),
            (Self::TimestampType, "CreateTime") => Some(CREATE_TIME),
            (Self::TimestampType, "LogAppendTime") => Some(LOG_APPEND_TIME),
            (Self::TimestampType, _) => None,
            (Self::DirtyRatio, _) => thousandths(text.trim()),
            _ => text.trim().parse().ok(),
        };
        let is_too_short = |value: &i64| self == Self::DeleteUnusedMs && (0..UNUSED_MS_MIN).contains(value);
        value.filter(|value| self.range().contains(value) && !is_too_short(value))
    }

    /// A stored value as Kafka writes it.
    #[must_use]
    pub fn text(self, value: i64) -> String {
        match (self, value) {
            (Self::CleanupPolicy, DELETE) => "delete".to_owned(),
            (Self::CleanupPolicy, COMPACT) => "compact".to_owned(),
            (Self::CleanupPolicy, _) => "compact,delete".to_owned(),
            (Self::TimestampType, LOG_APPEND_TIME) => "LogAppendTime".to_owned(),
            (Self::TimestampType, _) => "CreateTime".to_owned(),
            (Self::DirtyRatio, _) => ratio_text(value),
            _ => value.to_string(),
        }
    }
}

/// Reads a number such as `0.25` in thousandths. `None` if it has other characters, or more than three digits
/// after the point.
fn thousandths(text: &str) -> Option<i64> {
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number(whole) || !is_number(part) || part.len() > 3 {
        return None;
    }
    whole.parse::<i64>().ok()?.checked_mul(RATIO_MAX)?.checked_add(format!("{part:0<3}").parse().ok()?)
}

fn ratio_text(value: i64) -> String {
    let text = format!("{}.{:03}", value / RATIO_MAX, value % RATIO_MAX);
    let text = text.trim_end_matches('0');
    if text.ends_with('.') { format!("{text}0") } else { text.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_and_written_as_in_kafka() {
        let same = [
            ("cleanup.policy", "compact", COMPACT),
            ("cleanup.policy", "compact,delete", COMPACT | DELETE),
            ("max.message.bytes", "1048588", 1_048_588),
            ("message.timestamp.type", "LogAppendTime", LOG_APPEND_TIME),
            ("retention.bytes", "-1", UNLIMITED),
            ("retention.ms", "604800000", 604_800_000),
            ("min.cleanable.dirty.ratio", "0.5", 500),
            ("min.cleanable.dirty.ratio", "0.05", 50),
            ("min.cleanable.dirty.ratio", "1.0", 1_000),
            ("delete.retention.ms", "86400000", 86_400_000),
        ];
        for (name, text, value) in same {
            let setting = Setting::named(name).unwrap();
            assert_eq!(setting.parse(text), Some(value), "{name}={text}");
            assert_eq!(setting.text(value), text);
        }
        assert_eq!(Setting::CleanupPolicy.parse("delete, compact"), Some(COMPACT | DELETE));
        let refused = [
            ("cleanup.policy", ""),
            ("cleanup.policy", "archive"),
            ("max.message.bytes", "0"),
            ("max.message.bytes", "16777217"),
            ("message.timestamp.type", "logappendtime"),
            ("retention.ms", "-2"),
            ("retention.ms", "7d"),
            ("min.cleanable.dirty.ratio", "1.1"),
            ("min.cleanable.dirty.ratio", ".5"),
            ("min.cleanable.dirty.ratio", "-0.5"),
            ("delete.retention.ms", "-1"),
            ("retention.bytes", "9223372036854775808"),
            ("delete.unused.ms", "299999"),
        ];
        for (name, text) in refused {
            assert_eq!(Setting::named(name).unwrap().parse(text), None, "{name}={text}");
        }
        assert_eq!(Setting::named("retention.minutes"), None);
        assert_eq!(Setting::named("last.used.ms"), None, "only nodes set it");
    }
}
