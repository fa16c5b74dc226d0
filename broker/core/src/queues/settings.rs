//! Share groups differ in how long locks last, how often a record is tried, and more. This module defines
//! their settings. Names and values are Kafka's, except for `share.order`, [`FILTER`] and [`PRINCIPAL`].
//!
//! The catalogue (the cluster's replicated metadata) stores the values that were set, as text. One table
//! checks them, describes them and gives them their effect. The last five settings of the table are accepted
//! for Kafka's tools, and have no effect.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use tidelog_messages::access::Principal;
use tidelog_messages::protocol::{Isolation, SettingInfo};
use tidelog_state::channels::check_name;
use tidelog_state::queues::Filter;
pub(crate) use tidelog_state::queues::{COPIES, DEAD_LETTERS};
use tidelog_wire::fields::TEXT_BYTES_MAX;

use crate::error::{BrokerError, invalid_request};

/// The setting that names the principal for whom the nodes write the letters.
pub(super) const PRINCIPAL: &str = "errors.deadletterqueue.principal";
/// The setting that chooses records by a header.
pub(super) const FILTER: &str = "share.filter";
/// The largest batch after one failure. Each further failure leaves a quarter.
const RETRY_BATCH_MAX: u16 = 64;
/// Longest back-off, and longest delay of a release: 7 days.
pub(super) const BACKOFF_MS_MAX: u64 = 7 * 24 * 3_600_000;

/// The settings of one share group, with their defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ShareSettings {
    pub(super) start: Start,
    pub(super) lock: Duration,
    /// A record is given up at this number of failures.
    pub(super) failures_max: u16,
    pub(super) locks_max: usize,
    pub(super) isolation: Isolation,
    backoff: Backoff,
    backoff_ms: u64,
    backoff_ms_max: u64,
    pub(super) dead_letters: Option<String>,
    /// Whether a dead letter has the key, the value and the headers of its record.
    pub(super) copies_records: bool,
    /// `None` if the nodes themselves have chosen the channel.
    pub(super) letters_for: Option<Principal>,
    pub(super) orders_by_key: bool,
    pub(super) filter: Option<Filter>,
}

/// Where the queues of a new subscription begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Earliest,
    Latest,
    /// At the first record that is at most so many milliseconds old.
    Ago(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Backoff {
    Off,
    Fixed,
    Exponential,
}

struct Row {
    name: &'static str,
    default: &'static str,
    allowed: &'static str,
    /// Takes a value. `None` if it is not allowed.
    take: fn(&mut ShareSettings, &str) -> Option<()>,
}

macro_rules! rows {
    ($($name:expr, $default:literal, $allowed:literal, $($field:ident =)? |$text:ident| $value:expr;)+) => {
        [$(Row {
            name: $name,
            default: $default,
            allowed: $allowed,
            take: |_settings, $text| $value.map(|_value| { $(_settings.$field = _value;)? }),
        }),+]
    };
}

/// The number of rows that have an effect. The others follow them.
const HONOURED: usize = 13;
const ROWS: [Row; 18] = rows! {
    "share.auto.offset.reset", "latest", "`earliest`, `latest`, or a duration such as `by_duration:PT1H`",
        start = |text| start(text);
    "share.record.lock.duration.ms", "30000", "1000 to 43200000",
        lock = |text| number(text, 1_000..=43_200_000).map(Duration::from_millis);
    "share.delivery.count.limit", "5", "1 to 1000", failures_max = |text| number(text, 1..=1_000);
    "share.partition.max.record.locks", "2000", "1 to 65536", locks_max = |text| number(text, 1..=65_536);
    "share.isolation.level", "read_uncommitted", "`read_uncommitted` or `read_committed`",
        isolation = |text| word(text, [("read_uncommitted", Isolation::Uncommitted), ("read_committed", Isolation::Committed)]);
    "share.release.backoff.mode", "off", "`off`, `fixed` or `exponential`",
        backoff = |text| word(text, [("off", Backoff::Off), ("fixed", Backoff::Fixed), ("exponential", Backoff::Exponential)]);
    "share.release.backoff.ms", "2000", "0 to 604800000", backoff_ms = |text| number(text, 0..=BACKOFF_MS_MAX);
    "share.release.backoff.max.ms", "60000", "0 to 604800000", backoff_ms_max = |text| number(text, 0..=BACKOFF_MS_MAX);
    DEAD_LETTERS, "", "the name of a channel, or nothing", dead_letters = |text| channel(text);
    COPIES, "false", "`true` or `false`", copies_records = |text| boolean(text);
    PRINCIPAL, "", "a principal, such as `user:alice`", letters_for = |text| principal(text);
    "share.order", "none", "`none` or `key`", orders_by_key = |text| word(text, [("none", false), ("key", true)]);
    FILTER, "", "a header and its values in up to 255 bytes, such as `type=resize,crop`, or nothing",
        filter = |text| filter(text);
    "share.session.timeout.ms", "45000", "a number from 1", |text| number(text, 1..=i32::MAX);
    "share.heartbeat.interval.ms", "1000", "a number from 1", |text| number(text, 1..=i32::MAX);
    "share.assignment.interval.ms", "0", "a number from -1", |text| number(text, -1..=i32::MAX);
    "share.assignor.offload.enable", "false", "`true` or `false`", |text| boolean(text);
    "share.renew.acknowledge.enable", "true", "`true` or `false`", |text| boolean(text);
};

impl ShareSettings {
    /// The defaults in the table.
    const DEFAULT: Self = Self {
        start: Start::Latest,
        lock: Duration::from_secs(30),
        failures_max: 5,
        locks_max: 2_000,
        isolation: Isolation::Uncommitted,
        backoff: Backoff::Off,
        backoff_ms: 2_000,
        backoff_ms_max: 60_000,
        dead_letters: None,
        copies_records: false,
        letters_for: None,
        orders_by_key: false,
        filter: None,
    };

    /// The settings of a share group that stores these values.
    pub(super) fn of(stored: &BTreeMap<String, String>) -> Self {
        let mut settings = Self::DEFAULT;
        for (name, value) in stored {
            // Only a newer release stores a value that this one does not know.
            row(name).and_then(|row| (row.take)(&mut settings, value)).unwrap_or_default();
        }
        settings
    }

    /// The most records of a delivery with a record that has failed so often. Its last attempt is alone.
    pub(super) fn batch_max(&self, failures: u16) -> Option<u16> {
        let later_attempts = self.failures_max.saturating_sub(failures).saturating_sub(1);
        let Some(earlier) = failures.checked_sub(1) else { return (later_attempts == 0).then_some(1) };
        let shrunk = RETRY_BATCH_MAX / 4_u16.saturating_pow(earlier.into());
        Some(shrunk.clamp(1, 4_u16.saturating_pow(later_attempts.into())))
    }

    /// The time in milliseconds that a record waits after this number of `failures`, which is at least 1.
    pub(super) fn backoff_ms(&self, failures: u16) -> u64 {
        let factor = 2_u64.saturating_pow(failures.saturating_sub(1).into());
        match self.backoff {
            Backoff::Off => 0,
            Backoff::Fixed => self.backoff_ms,
            Backoff::Exponential => {
                self.backoff_ms.saturating_mul(factor).min(self.backoff_ms_max.max(self.backoff_ms))
            }
        }
    }
}

/// Checks the name of a setting, and its new value if there is one.
pub(super) fn check(name: &str, value: Option<&str>) -> Result<(), BrokerError> {
    let short = |text: &str| text.chars().take(TEXT_BYTES_MAX).collect::<String>();
    let Some(row) = row(name) else {
        let reason =
            format!("a share group has no setting `{}`: see `tidelog group configure --help`", short(name));
        return Err(BrokerError::InvalidRequest { reason });
    };
    let is_allowed = |text: &str| {
        text.len() <= TEXT_BYTES_MAX && (row.take)(&mut ShareSettings::of(&BTreeMap::new()), text).is_some()
    };

    match value.filter(|text| !is_allowed(text)) {
        Some(text) => {
            Err(invalid_request!("setting `{name}` cannot be `{}`; allowed: {}", short(text), row.allowed))
        }
        None => Ok(()),
    }
}

/// All settings of a share group that stores these values, by name.
pub(super) fn describe(stored: &BTreeMap<String, String>) -> Vec<SettingInfo> {
    let info = |(place, row): (usize, &Row)| SettingInfo {
        name: row.name.to_owned(),
        value: stored.get(row.name).map_or(row.default, String::as_str).to_owned(),
        is_set: stored.contains_key(row.name),
        can_change: true,
        is_enforced: place < HONOURED,
    };

    let mut all: Vec<_> = ROWS.iter().enumerate().map(info).collect();
    all.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    all
}

fn row(name: &str) -> Option<&'static Row> {
    ROWS.iter().find(|row| row.name == name)
}

fn number<T: std::str::FromStr + PartialOrd>(text: &str, allowed: RangeInclusive<T>) -> Option<T> {
    text.trim().parse().ok().filter(|number| allowed.contains(number))
}

fn word<T, const N: usize>(text: &str, words: [(&str, T); N]) -> Option<T> {
    words.into_iter().find(|(word, _)| word.eq_ignore_ascii_case(text.trim())).map(|(_, value)| value)
}

fn boolean(text: &str) -> Option<bool> {
    word(text, [("false", false), ("true", true)])
}

fn channel(text: &str) -> Option<Option<String>> {
    if text.is_empty() { Some(None) } else { check_name(text).ok().map(|()| Some(text.to_owned())) }
}

fn filter(text: &str) -> Option<Option<Filter>> {
    if text.is_empty() { Some(None) } else { Filter::parse(text).map(Some) }
}

fn principal(text: &str) -> Option<Option<Principal>> {
    if text.is_empty() { Some(None) } else { text.parse().ok().filter(|_| !text.contains('*')).map(Some) }
}

fn start(text: &str) -> Option<Start> {
    match text.trim().strip_prefix("by_duration:") {
        Some(duration) => iso_duration_ms(&duration.to_ascii_uppercase()).map(Start::Ago),
        None => word(text, [("earliest", Start::Earliest), ("latest", Start::Latest)]),
    }
}

/// Reads `PnDTnHnMnS` of ISO 8601 with whole numbers. Any unit may be missing, but not all.
fn iso_duration_ms(text: &str) -> Option<i64> {
    let text = text.strip_prefix('P')?;
    let (days, time) = text.split_once('T').unwrap_or((text, ""));
    let sum = |mut rest: &str, units: &[(char, i64)]| {
        let mut ms = 0;
        for (unit, factor) in units {
            if let Some((count, after)) = rest.split_once(*unit) {
                ms += i64::from(count.parse::<u32>().ok()?) * factor;
                rest = after;
            }
        }
        rest.is_empty().then_some(ms)
    };
    let ms = sum(days, &[('D', 86_400_000)])? + sum(time, &[('H', 3_600_000), ('M', 60_000), ('S', 1_000)])?;
    (!days.is_empty() || !time.is_empty()).then_some(ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(values: &[(&str, &str)]) -> ShareSettings {
        values.iter().for_each(|(name, value)| check(name, Some(value)).unwrap());
        ShareSettings::of(
            &values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        )
    }

    #[test]
    fn the_described_defaults_are_those_in_effect() {
        let defaults: Vec<_> = ROWS.iter().map(|row| (row.name, row.default)).collect();
        assert_eq!(with(&defaults), ShareSettings::DEFAULT);
    }

    #[test]
    fn a_back_off_doubles_up_to_its_limit() {
        let settings = with(&[("share.release.backoff.mode", "exponential")]);
        assert_eq!(
            [1, 2, 5, 6, 1000].map(|failures| settings.backoff_ms(failures)),
            [2_000, 4_000, 32_000, 60_000, 60_000]
        );
    }

    #[test]
    fn batches_shrink_with_each_failure_and_the_last_attempt_is_alone() {
        let sizes = |limit| {
            [0, 1, 2, 3, 4, 999].map(|failures| {
                with(&[("share.delivery.count.limit", limit)]).batch_max(failures).unwrap_or(0)
            })
        };
        assert_eq!([sizes("5"), sizes("1000")], [[0, 64, 16, 4, 1, 1]; 2]);
        assert_eq!([sizes("3"), sizes("1")], [[0, 4, 1, 1, 1, 1], [1; 6]]);
    }

    #[test]
    fn a_start_may_be_a_duration() {
        assert_eq!(start("by_duration:P1DT2H3M4S"), Some(Start::Ago(93_784_000)));
        assert_eq!(start("by_duration:PT1H"), Some(Start::Ago(3_600_000)));
        for wrong in [
            "by_duration:P",
            "by_duration:PT",
            "by_duration:1H",
            "by_duration:PT-1H",
            "by_duration:PT1S1H",
            "none",
        ] {
            assert_eq!(start(wrong), None, "{wrong}");
        }
    }
}
