//! Times on the command line. Every option that takes a time uses [`parse`].

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use tidelog_wire::ids::TimestampMs;

/// Units of an age, with their length in milliseconds.
const UNITS: [(char, i64); 5] =
    [('s', 1_000), ('m', 60_000), ('h', 3_600_000), ('d', 86_400_000), ('w', 604_800_000)];
/// Bytes of a date such as `2026-12-14`.
const DATE_BYTES: usize = 10;

pub(crate) fn now() -> TimestampMs {
    TimestampMs(Timestamp::now().as_millisecond())
}

/// Parses a time; an age counts back from `now`.
///
/// | text | meaning |
/// |---|---|
/// | `90s`, `15m`, `6h`, `7d`, `2w` | that long ago |
/// | `2026-12-14` | the start of that day in UTC |
/// | `2026-12-14T10:00`, `2026-12-14 10:00:30` | that time in UTC |
/// | `2026-12-14T10:00:00Z`, `2026-12-14T10:00+01:00` | that time, with an offset as in RFC 3339 |
pub(crate) fn parse(text: &str, now: TimestampMs) -> Option<TimestampMs> {
    if let Some(age_ms) = parse_age_ms(text) {
        return Some(TimestampMs(now.get().saturating_sub(age_ms).max(0)));
    }

    // A date contains hyphens, so only the text after it shows whether there is an offset.
    let has_offset = text.get(DATE_BYTES..).is_some_and(|time| time.contains(['Z', 'z', '+', '-', '[']));
    let time: Timestamp = if has_offset {
        text.parse().ok()?
    } else {
        TimeZone::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok()?
    };
    Some(TimestampMs(time.as_millisecond()))
}

/// Parses an age, such as `7d`, into milliseconds.
pub(crate) fn parse_age_ms(text: &str) -> Option<i64> {
    let (count, unit_ms) = UNITS.iter().find_map(|(unit, ms)| Some((text.strip_suffix(*unit)?, *ms)))?;
    let has_only_digits = count.bytes().all(|byte| byte.is_ascii_digit());
    let count: u32 = count.parse().ok().filter(|_| has_only_digits)?;
    i64::from(count).checked_mul(unit_ms)
}

/// Formats a number of seconds in the largest unit up to days that it fills, such as `2 d`.
pub(crate) fn rough_duration(seconds: u64) -> String {
    let units = [("d", 86_400), ("h", 3_600), ("min", 60)];
    let filled = units.into_iter().find(|(_, size)| seconds >= *size);
    filled.map_or_else(|| format!("{seconds} s"), |(unit, size)| format!("{} {unit}", seconds / size))
}

/// Formats a time as in RFC 3339, or as milliseconds if it is outside of the calendar.
pub(crate) fn rfc3339(time: TimestampMs) -> String {
    Timestamp::from_millisecond(time.get())
        .map_or_else(|_| format!("{} ms", time.get()), |time| time.to_string())
}

/// Reads what [`rfc3339`] has written.
pub(crate) fn from_rfc3339(text: &str) -> Option<TimestampMs> {
    let ms = match text.strip_suffix(" ms") {
        Some(number) => number.parse().ok()?,
        None => text.parse::<Timestamp>().ok()?.as_millisecond(),
    };
    Some(TimestampMs(ms))
}

/// As [`rfc3339`], without a fraction of a second.
pub(crate) fn to_the_second(time: TimestampMs) -> String {
    rfc3339(TimestampMs(time.get().saturating_sub(time.get().rem_euclid(1000))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Option<String> {
        let now = "2026-12-21T12:00:00Z".parse::<Timestamp>().unwrap();
        parse(text, TimestampMs(now.as_millisecond())).map(rfc3339)
    }

    /// A user tried `--from 7d` and `--from 2026-12-14`. Only offsets and RFC 3339 were accepted.
    #[test]
    fn ages_dates_and_times_are_accepted() {
        for (text, expected) in [
            ("90s", "2026-12-21T11:58:30Z"),
            ("15m", "2026-12-21T11:45:00Z"),
            ("6h", "2026-12-21T06:00:00Z"),
            ("7d", "2026-12-14T12:00:00Z"),
            ("2w", "2026-12-07T12:00:00Z"),
            ("4000000000w", "1970-01-01T00:00:00Z"),
            ("2026-12-14", "2026-12-14T00:00:00Z"),
            ("2026-12-14T10:00", "2026-12-14T10:00:00Z"),
            ("2026-12-14 10:00:30", "2026-12-14T10:00:30Z"),
            ("2026-12-14T10:00:00Z", "2026-12-14T10:00:00Z"),
            ("2026-12-14T10:00+01:00", "2026-12-14T09:00:00Z"),
            ("2026-12-14T10:00:00-05:00", "2026-12-14T15:00:00Z"),
        ] {
            assert_eq!(parsed(text).as_deref(), Some(expected), "{text}");
        }
    }

    /// A time zone name without an offset would be ignored, so it is refused.
    #[test]
    fn other_texts_are_refused() {
        let refused =
            ["", "d", "-7d", "+7d", "7 d", "7y", "noon", "2026-13-01", "2026-12-14T10:00[Europe/Paris]"];
        for text in refused {
            assert_eq!(parsed(text), None, "{text}");
        }
    }
}
