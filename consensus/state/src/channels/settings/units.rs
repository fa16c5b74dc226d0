//! Converts the values of settings to and from units: `7 days` for `604800000`.
//!
//! The catalogue (the cluster's metadata) and all protocols have only plain numbers, which people cannot read
//! well. So the command line and the console convert them here.
//!
//! The end of a name, such as `.ms` or `.bytes`, says what the setting counts, also for share groups. No
//! value is rounded, so entering the shown text gives exactly the stored value.

use super::Setting;

const NO_LIMIT: &str = "no limit";

/// A size, its name for one and for several, and further names that people may write.
type Unit = (i64, &'static str, &'static str, &'static [&'static str]);

/// People count a retention in days, so this unit is never shown.
const WEEK_MS: i64 = 604_800_000;
const TIMES: &[Unit] = &[
    (WEEK_MS, "week", "weeks", &["w"]),
    (86_400_000, "day", "days", &["d"]),
    (3_600_000, "hour", "hours", &["h"]),
    (60_000, "minute", "minutes", &["m", "min"]),
    (1_000, "second", "seconds", &["s"]),
    (1, "ms", "ms", &[]),
];
const SIZES: &[Unit] = &[
    (1 << 40, "TiB", "TiB", &[]),
    (1 << 30, "GiB", "GiB", &[]),
    (1 << 20, "MiB", "MiB", &[]),
    (1 << 10, "KiB", "KiB", &[]),
    (1, "byte", "bytes", &["B"]),
];
const RECORDS: &[Unit] = &[(1, "record", "records", &[])];

/// The units of a setting, the largest first.
fn units(name: &str) -> Option<&'static [Unit]> {
    match name.rsplit_once('.')?.1 {
        "ms" if name != Setting::LastUsedMs.name() => Some(TIMES),
        "bytes" => Some(SIZES),
        "records" => Some(RECORDS),
        _ => None,
    }
}

/// The value that switches the limit of a setting off, if there is one.
fn unlimited(name: &str) -> Option<i64> {
    Setting::named(name)?.default_number().filter(|default| [-1, i64::MAX].contains(default))
}

/// The value of the setting `name` in the largest unit that divides it. A value without a unit stays as it is.
#[must_use]
pub fn with_unit(name: &str, value: &str) -> String {
    let (Some(units), Ok(number)) = (units(name), value.parse::<i64>()) else { return value.to_owned() };
    if unlimited(name).is_some_and(|unlimited| number == unlimited || number == i64::MAX) {
        return NO_LIMIT.to_owned();
    }
    match units.iter().find(|(size, ..)| *size != WEEK_MS && number > 0 && number % size == 0) {
        Some((size, one, several, _)) => {
            format!("{} {}", number / size, if number == *size { one } else { several })
        }
        None => value.to_owned(),
    }
}

/// The value that a person has written for the setting `name`, as Kafka writes it. It does not check the range.
///
/// # Errors
/// A message with the allowed units.
pub fn without_unit(name: &str, text: &str) -> Result<String, String> {
    let Some(units) = units(name).filter(|_| text.trim().parse::<i64>().is_err()) else {
        return Ok(text.to_owned());
    };
    let text = text.trim();
    let unlimited = unlimited(name);
    let number = if ["none", NO_LIMIT].contains(&text) { unlimited } else { multiplied(text, units) };
    number.map(|number| number.to_string()).ok_or_else(|| {
        let short = |text: &str| text.escape_debug().take(64).collect::<String>();
        let names: Vec<&str> = units.iter().map(|(_, _, several, _)| *several).collect();
        let none = if unlimited.is_some() { "; or `none` for no limit" } else { "" };
        format!(
            "setting `{}` cannot be `{}`; allowed: a whole number of {}{none}",
            short(name),
            short(text),
            names.join(", ")
        )
    })
}

fn multiplied(text: &str, units: &[Unit]) -> Option<i64> {
    let (count, unit) = text.split_at_checked(text.find(|character: char| !character.is_ascii_digit())?)?;
    let unit = unit.trim_start();
    let (size, ..) = units
        .iter()
        .find(|(_, one, several, more)| [*one, *several].contains(&unit) || more.contains(&unit))?;
    count.parse::<i64>().ok()?.checked_mul(*size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shown_value_is_exact_and_can_be_entered() {
        for (name, value, shown) in [
            ("retention.ms", "604800000", "7 days"),
            ("retention.ms", "5400000", "90 minutes"),
            ("retention.ms", "86400001", "86400001 ms"),
            ("retention.ms", "0", "0"),
            ("retention.records", "-1", "no limit"),
            ("max.compaction.lag.ms", "9223372036854775807", "no limit"),
            ("local.retention.bytes", "-2", "-2"),
            ("segment.bytes", "1073741824", "1 GiB"),
            ("share.record.lock.duration.ms", "1000", "1 second"),
            ("last.used.ms", "86400000", "86400000"),
            ("share.order", "none", "none"),
        ] {
            assert_eq!(with_unit(name, value), shown);
            assert_eq!(without_unit(name, shown).as_deref(), Ok(value));
        }
        assert_eq!(without_unit("retention.ms", " 2w").as_deref(), Ok("1209600000"));
    }

    /// A wrong guess would remove records: `6M` may mean months.
    #[test]
    fn an_unclear_value_is_refused() {
        for text in ["6M", "1.5h", "1h30m", "1 GiB", "-1d", "d", "", "99999999999999w"] {
            assert!(without_unit("retention.ms", text).is_err(), "{text}");
        }
        assert!(without_unit("retention.bytes", "1GB").is_err());
        assert!(without_unit("min.compaction.lag.ms", "none").is_err());
    }
}
