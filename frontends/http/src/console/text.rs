//! Numbers, sizes, durations and times as people read them.
//!
//! All arithmetic is on integers, so a value is never shown as `NaN`. All times are in UTC, as in the
//! log of a node.

use jiff::Timestamp;
use tidelog_wire::ids::TimestampMs;

/// The time of this node's clock.
pub(super) fn now() -> TimestampMs {
    TimestampMs(Timestamp::now().as_millisecond())
}

/// `1,234,567`
pub(super) fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// `1 node`, `2 nodes`
pub(super) fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// `950`, `1.2k`, `34M`
pub(super) fn short_count(number: u64) -> String {
    scaled(number, 1000, &["", "k", "M", "G"])
}

/// `950 B`, `1.2 KiB`
pub(super) fn bytes(number: u64) -> String {
    scaled(number, 1024, &[" B", " KiB", " MiB", " GiB", " TiB", " PiB"])
}

/// `1.2 KiB/s`
pub(super) fn byte_rate(number: u64) -> String {
    bytes(number) + "/s"
}

/// `950 µs`, `1.2 ms`
pub(super) fn microseconds(number: u64) -> String {
    scaled(number, 1000, &[" µs", " ms", " s"])
}

/// A number in the largest unit that it fills, with one decimal below 100.
fn scaled(number: u64, step: u128, units: &[&str]) -> String {
    let number = u128::from(number);
    let mut size = 1;
    let mut name = units.first().unwrap_or(&"");
    for unit in units.iter().skip(1) {
        if number >= size * step {
            size *= step;
            name = unit;
        }
    }

    match (number * 10 + size / 2) / size {
        tenths if tenths >= 1000 || tenths % 10 == 0 => format!("{}{name}", (tenths + 5) / 10),
        tenths => format!("{}.{}{name}", tenths / 10, tenths % 10),
    }
}

/// `45 s`, `12 min`, `3 h`, `2 d`
pub(super) fn seconds(number: u64) -> String {
    let units = [("d", 86_400), ("h", 3_600), ("min", 60)];
    let filled = units.into_iter().find(|(_, size)| number >= 2 * size);
    filled.map_or_else(|| format!("{number} s"), |(unit, size)| format!("{} {unit}", number / size))
}

/// The time from `earlier` to `later`, as [`seconds`].
pub(super) fn between(earlier: TimestampMs, later: TimestampMs) -> String {
    seconds(u64::try_from(later.get().saturating_sub(earlier.get()) / 1000).unwrap_or(0))
}

/// `2026-12-14 10:00:30`
pub(super) fn time(time: TimestampMs) -> String {
    formatted(time, "%Y-%m-%d %H:%M:%S")
}

/// A time in a format of `strftime`. Producers choose the times of records, so any number may occur.
pub(super) fn formatted(time: TimestampMs, format: &str) -> String {
    Timestamp::from_millisecond(time.get())
        .map_or_else(|_| format!("{time} ms"), |time| time.strftime(format).to_string())
}

/// `0, 1, 2`
pub(super) fn listed(items: impl IntoIterator<Item: ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short_and_the_largest_ones_do_not_overflow() {
        assert_eq!([0, 999, 1000, 1_234_567].map(count), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!([1023, 1024, 1280, 200 << 20].map(bytes), ["1023 B", "1 KiB", "1.3 KiB", "200 MiB"]);
        assert_eq!(bytes(u64::MAX), "16384 PiB");
        assert_eq!([950, 1250, 3_000_000].map(microseconds), ["950 µs", "1.3 ms", "3 s"]);
        assert_eq!([119, 120, 172_800].map(seconds), ["119 s", "2 min", "2 d"]);
        assert_eq!(time(TimestampMs(1000)), "1970-01-01 00:00:01");
        assert_eq!(time(TimestampMs(i64::MIN)), "-9223372036854775808 ms");
    }
}
