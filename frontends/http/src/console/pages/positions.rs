//! Positions in logs, as an operator types them and as an address remembers them.

use std::collections::BTreeMap;
use std::fmt;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp};
use tidelog_operations::reset_offsets::ResetPosition;
use tidelog_wire::ids::{Generation, Offset, Partition, TimestampMs};

use crate::console::visit::number;
use crate::problem::Problem;

/// What [`position`] accepts.
pub(super) const POSITIONS: &str =
    "`earliest`, `latest`, an offset, an age such as `15m`, or a time in UTC such as `2026-12-14 10:00`";

/// Parses a position. An age counts back from `now`.
pub(super) fn position(text: &str, now: TimestampMs) -> Result<ResetPosition, Problem> {
    let text = text.trim();
    let word = [("earliest", ResetPosition::Earliest), ("latest", ResetPosition::Latest)]
        .into_iter()
        .find(|(word, _)| *word == text);
    let offset = || text.parse().ok().map(|offset| ResetPosition::Offset(Offset(offset)));
    let age = || {
        let age = text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
        Some(now.get().saturating_sub(i64::try_from(age.abs().as_millis()).ok()?).max(0))
    };
    let time = || {
        let in_utc = || TimeZone::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok();
        Some(text.parse::<Timestamp>().ok().or_else(in_utc)?.as_millisecond())
    };
    let time = || age().or_else(time).map(|time| ResetPosition::Time(TimestampMs(time)));
    let found = word.map(|(_, position)| position).or_else(offset).or_else(time);
    found.ok_or_else(|| Problem::malformed(format!("a position must be {POSITIONS}")))
}

/// An offset in each of some partitions of one channel. As text: `GENERATION/PARTITION:OFFSET,…`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) generation: Generation,
    pub(super) offsets: BTreeMap<Partition, Offset>,
}

impl Cursor {
    /// Parses `text`, which is a part of the field `name`.
    pub(super) fn parse(name: &str, text: &str) -> Result<Self, Problem> {
        let (generation, offsets) = text.split_once('/').unwrap_or((text, ""));
        let offsets = offsets.split_terminator(',').map(|pair| {
            let (partition, offset) = pair.split_once(':').unwrap_or_default();
            Ok((Partition(number(name, partition)?), Offset(number(name, offset)?)))
        });
        Ok(Self {
            generation: Generation(number(name, generation)?),
            offsets: offsets.collect::<Result<_, Problem>>()?,
        })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/", self.generation)?;
        self.offsets.iter().try_for_each(|(partition, offset)| write!(out, "{partition}:{offset},"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_a_word_an_offset_an_age_or_a_time() {
        let at = |text| position(text, TimestampMs(100_000_000)).ok();
        let time = |ms| Some(ResetPosition::Time(TimestampMs(ms)));
        assert_eq!(
            [at("earliest"), at(" 2026 ")],
            [Some(ResetPosition::Earliest), Some(ResetPosition::Offset(Offset(2026)))]
        );
        assert_eq!([at("15m"), at("1d"), at("2w")], [time(99_100_000), time(13_600_000), time(0)]);
        assert_eq!([at("1970-01-01 01:00"), at("1970-01-01T02:00+01:00")], [time(3_600_000); 2]);
        assert_eq!([at(""), at("-1"), at("soon")], [None; 3]);
    }

    #[test]
    fn a_cursor_is_read_as_it_is_written() {
        let offsets = BTreeMap::from([(Partition(0), Offset(7)), (Partition(3), Offset(u64::MAX))]);
        let cursor = Cursor { generation: Generation(5), offsets };
        assert_eq!(Cursor::parse("at", &cursor.to_string()), Ok(cursor));
        assert!(["", "5/0", "5/0:x", "5/,"].iter().all(|text| Cursor::parse("at", text).is_err()));
    }
}
