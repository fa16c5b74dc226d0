//! Parsers of values on the command line, and flags that several commands have.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueHint};
use tidelog_client::Start;
use tidelog_operations::restore::RestoreLimit;
use tidelog_state::channels::settings::without_unit;
use tidelog_wire::ids::{Offset, TimestampMs};
use tidelog_wire::limits::{CHANNEL_NAME_BYTES_MAX, MEMORY_BYTES_MAX, MEMORY_BYTES_MIN};

use crate::times;

/// The server program, and how long to wait for it.
#[derive(Clone, Debug, Args)]
pub(crate) struct Server {
    /// Server program. Default: the program that this cluster used last, otherwise the tidelogd
    /// next to this program.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::ExecutablePath)]
    pub(crate) tidelogd: Option<PathBuf>,
    /// Gives up if the starting nodes make no progress for this many seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) wait_seconds: u64,
}

/// The name of a client in its certificate and file names. The files of the certificate authority
/// and the nodes are in the same directory, so their names are reserved.
pub(crate) fn client_name(text: &str) -> Result<String, &'static str> {
    let letters = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let of_node =
        text.strip_prefix("node-").is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_digit()));
    if letters && !text.is_empty() && !["ca", "ca-next", "ca-before"].contains(&text) && !of_node {
        return Ok(text.to_owned());
    }
    Err(
        "a client name has only a-z, 0-9 and inner hyphens; `ca`, `ca-next`, `ca-before` and `node-I` are reserved for the files of the authority and nodes",
    )
}

/// A channel name. Nodes check names too; this check finds typing errors without a request.
pub(crate) fn channel_name(text: &str) -> Result<String, String> {
    let length = (1..=CHANNEL_NAME_BYTES_MAX).contains(&text.len());
    let letters = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if length && letters && text != "." && text != ".." {
        return Ok(text.to_owned());
    }
    Err(format!(
        "a name is 1 to {CHANNEL_NAME_BYTES_MAX} letters, digits, `.`, `_` or `-`, and neither `.` nor `..`"
    ))
}

/// A channel name, or a prefix of channel names and `*`.
pub(crate) fn channel_pattern(text: &str) -> Result<String, String> {
    match text.strip_suffix('*') {
        // A name may begin with a dot, and every name begins with nothing.
        Some(beginning) => channel_name(&format!("{beginning}x")).map(|_| text.to_owned()),
        None => channel_name(text),
    }
}

/// Which old records a channel removes, as the settings of Kafka have it.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Retention {
    /// Removes records this long after their append: 90s, 15m, 6h, 7d, 2w, or `none` for no limit.
    #[arg(long, value_name = "AGE", value_parser = age, allow_hyphen_values = true)]
    retention_age: Option<i64>,
    /// Removes the oldest records of a partition above this size: a number of bytes, or with KiB, MiB or
    /// GiB, or `none` for no limit.
    #[arg(long, value_name = "B", value_parser = size_limit, allow_hyphen_values = true)]
    retention_bytes: Option<i64>,
    /// Removes the oldest records of a partition above this number, or `none` for no limit.
    #[arg(long, value_name = "N", value_parser = count_limit, allow_hyphen_values = true)]
    retention_records: Option<i64>,
    /// Removes records from the nodes this long after their append. The archive keeps them.
    #[arg(long, value_name = "AGE", value_parser = age, allow_hyphen_values = true)]
    local_retention_age: Option<i64>,
    /// Removes the oldest records of a partition from the nodes above this size. The archive keeps them.
    #[arg(long, value_name = "B", value_parser = size_limit, allow_hyphen_values = true)]
    local_retention_bytes: Option<i64>,
    /// Keeps only the last record of each key.
    #[arg(long)]
    compact: bool,
    /// How long consumers can read that a key was deleted, once its older records are gone. One day if not set.
    #[arg(long, value_name = "AGE", value_parser = duration, allow_hyphen_values = true)]
    tombstone_retention: Option<i64>,
    /// Deletes the channel after this time without an append or a fetch: at least 5m, or `none` to keep
    /// it.
    #[arg(long, value_name = "AGE", value_parser = age, allow_hyphen_values = true)]
    delete_unused_after: Option<i64>,
}

impl Retention {
    /// Its settings, and then those in `others`.
    pub(crate) fn with(self, others: Vec<(String, String)>) -> Vec<(String, String)> {
        let own = [
            ("retention.ms", self.retention_age),
            ("retention.bytes", self.retention_bytes),
            ("retention.records", self.retention_records),
            ("local.retention.ms", self.local_retention_age),
            ("local.retention.bytes", self.local_retention_bytes),
            ("delete.unused.ms", self.delete_unused_after),
            ("delete.retention.ms", self.tombstone_retention),
        ];

        let policy = self.compact.then(|| ("cleanup.policy".to_owned(), "compact".to_owned()));
        let own = own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?.to_string())));
        own.chain(policy).chain(others).collect()
    }
}

/// Stands for a setting without a limit.
const NO_LIMIT: i64 = -1;

fn limit(text: &str, parse: impl FnOnce(&str) -> Option<i64>) -> Option<i64> {
    if text == "none" { Some(NO_LIMIT) } else { parse(text).filter(|limit| *limit > 0) }
}

/// An age in milliseconds, or -1 for `none`.
pub(crate) fn age(text: &str) -> Result<i64, &'static str> {
    limit(text, times::parse_age_ms)
        .ok_or("expected an age above 0, such as 90s, 15m, 6h, 7d or 2w, or `none`")
}

fn duration(text: &str) -> Result<i64, &'static str> {
    times::parse_age_ms(text).ok_or("expected a time, such as 90s, 15m, 6h, 7d or 2w")
}

/// A length of time above 0.
pub(crate) fn positive_duration(text: &str) -> Result<Duration, &'static str> {
    let ms = times::parse_age_ms(text).and_then(|ms| u64::try_from(ms).ok()).filter(|ms| *ms > 0);
    ms.map(Duration::from_millis).ok_or("expected a time above 0, such as 90s, 15m, 6h, 7d or 2w")
}

/// A number of bytes, or -1 for `none`.
pub(crate) fn size_limit(text: &str) -> Result<i64, &'static str> {
    let parse = |text: &str| i64::try_from(size(text).ok()?).ok();
    limit(text, parse).ok_or("expected a number of bytes above 0, such as 64MiB or 20GiB, or `none`")
}

fn count_limit(text: &str) -> Result<i64, &'static str> {
    limit(text, |text| text.parse().ok()).ok_or("expected a number of records above 0, or `none`")
}

/// The new number of replicas of a channel.
pub(crate) fn replica_count(text: &str) -> Result<u32, &'static str> {
    text.parse().ok().filter(|count| [1, 3, 5].contains(count)).ok_or("expected 1, 3 or 5")
}

/// Separator of the columns in a line.
pub(crate) fn delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        [byte] => Ok(*byte),
        b"\\t" => Ok(b'\t'),
        _ => Err("expected one byte, or `\\t` for a tab"),
    }
}

/// Reads where a restore ends.
pub(crate) fn until(text: &str) -> Result<RestoreLimit, &'static str> {
    if let Ok(offset) = text.parse() {
        return Ok(RestoreLimit::Offset(Offset(offset)));
    }
    times::parse(text, times::now()).map(RestoreLimit::Time).ok_or(
        "expected an offset, an age (90s, 15m, 6h, 7d, 2w), or a date with or without a time (2026-12-14, \
         2026-12-14T10:00, 2026-12-14T10:00+01:00)",
    )
}

/// Reads a time.
pub(crate) fn time(text: &str) -> Result<TimestampMs, &'static str> {
    times::parse(text, times::now()).ok_or(
        "expected an age (90s, 15m, 6h, 7d, 2w), or a date with or without a time (2026-12-14, 2026-12-14T10:00, \
         2026-12-14T10:00+01:00)",
    )
}

/// Where a consumer starts.
pub(crate) fn start(text: &str) -> Result<Start, &'static str> {
    match text {
        "earliest" => return Ok(Start::Earliest),
        "latest" => return Ok(Start::Latest),
        _ => {}
    }
    if let Ok(offset) = text.parse() {
        return Ok(Start::Offset(Offset(offset)));
    }
    times::parse(text, times::now()).map(Start::Time).ok_or(
        "expected `earliest`, `latest`, an offset, an age (90s, 15m, 6h, 7d, 2w), or a date with or without a time \
         (2026-12-14, 2026-12-14T10:00, 2026-12-14T10:00+01:00)",
    )
}

/// A number of bytes.
pub(crate) fn size(text: &str) -> Result<u64, &'static str> {
    let (number, shift) = [("KiB", 10), ("MiB", 20), ("GiB", 30)]
        .iter()
        .find_map(|(unit, shift)| Some((text.strip_suffix(unit)?, *shift)))
        .unwrap_or((text, 0));
    let number: Option<u64> = number.trim_end().parse().ok();
    let bytes = number.and_then(|number| number.checked_mul(1 << shift));
    bytes.ok_or("expected a number of bytes, such as 65536, 64KiB or 16MiB")
}

/// The memory of a node.
pub(crate) fn memory(text: &str) -> Result<u64, String> {
    let allowed = size(text).ok().filter(|bytes| (MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX).contains(bytes));
    allowed.ok_or_else(|| {
        format!(
            "expected {}MiB to {}GiB, such as 512MiB or 4GiB",
            MEMORY_BYTES_MIN >> 20,
            MEMORY_BYTES_MAX >> 30
        )
    })
}

/// A setting and its value, which may have a unit. Nodes check the name and the range.
pub(crate) fn setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = text
        .split_once('=')
        .ok_or("expected the name and the value of a setting, such as retention.ms=7d")?;
    Ok((name.trim().to_owned(), without_unit(name.trim(), value.trim())?))
}

/// A header of a record. Its value may be empty, and may contain `=`.
pub(crate) fn header(text: &str) -> Result<(Bytes, Option<Bytes>), &'static str> {
    let (name, value) =
        text.split_once('=').ok_or("expected the name and the value of a header, such as source=billing")?;
    Ok((name.to_owned().into(), Some(value.to_owned().into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `certs issue --client ca` overwrote the certificate and the key of the authority.
    #[test]
    fn a_client_name_never_matches_a_reserved_file() {
        for name in ["ca", "node-1", "node-", "", "a.b", "../ca"] {
            assert!(client_name(name).is_err(), "{name}");
        }
        for name in ["client", "ca-2", "node-red", "nodes"] {
            assert_eq!(client_name(name).as_deref(), Ok(name));
        }
    }

    #[test]
    fn a_retention_has_units_and_never_keeps_nothing() {
        assert_eq!((age("7d"), age("none")), (Ok(604_800_000), Ok(-1)));
        assert_eq!((size_limit("20GiB"), count_limit("5")), (Ok(20 << 30), Ok(5)));
        assert!(age("0s").is_err() && age("7").is_err() && age("-1").is_err());
        assert!(size_limit("0").is_err() && size_limit("-5").is_err() && count_limit("0").is_err());

        let retention = Retention { retention_age: Some(1_000), ..Retention::default() };
        let others = vec![("cleanup.policy".to_owned(), "delete".to_owned())];
        assert_eq!(
            retention.with(others.clone()),
            [vec![("retention.ms".into(), "1000".into())], others].concat()
        );
    }

    #[test]
    fn a_pattern_ends_with_a_star() {
        for good in ["*", "logs.*", ".*", "orders"] {
            assert_eq!(channel_pattern(good).as_deref(), Ok(good));
        }
        for bad in ["", "a*b", "**", "a/*"] {
            assert!(channel_pattern(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_start_is_a_word_an_offset_or_a_time() {
        assert_eq!(start("earliest"), Ok(Start::Earliest));
        assert_eq!(start("latest"), Ok(Start::Latest));
        assert_eq!(start("17"), Ok(Start::Offset(Offset(17))));
        assert_eq!(start("1970-01-01T00:00:01Z"), Ok(Start::Time(TimestampMs(1_000))));
        assert!(matches!(start("7d"), Ok(Start::Time(_))));
        assert!(start("-1").is_err());
    }

    #[test]
    fn sizes_have_units_and_do_not_overflow() {
        assert_eq!(size("64KiB"), Ok(65_536));
        assert_eq!(size("7"), Ok(7));
        assert!(size("99999999999GiB").is_err());
        assert!(size("1KB").is_err());
    }

    #[test]
    fn too_little_memory_is_refused_before_a_cluster_is_created_with_it() {
        assert_eq!(memory("256MiB"), Ok(256 << 20));
        assert!(memory("255MiB").unwrap_err().contains("256MiB to"));
    }

    #[test]
    fn channel_names_are_limited_to_characters_that_every_client_supports() {
        assert!(channel_name("flights.2013_a-b").is_ok());
        for bad in ["", ".", "..", "a b", "a/b", "ü", &"x".repeat(250)] {
            assert!(channel_name(bad).is_err(), "{bad}");
        }
    }
}
