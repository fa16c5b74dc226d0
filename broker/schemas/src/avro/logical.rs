//! Writes the logical types of Avro as text that people can read.
//!
//! Avro stores decimals and times as bare bytes and numbers. Here decimals become exact digits, and times
//! become ISO 8601.

use apache_avro::{BigDecimal, Decimal};
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};

use super::{array, bytes};
use crate::error::{DecodeError, mismatch};
use crate::framing::zigzag;
use crate::json::{Json, WriteResult};
use crate::limits::DECIMAL_MAX;

pub(super) const MICROSECOND_NS: i64 = 1_000;
pub(super) const MILLISECOND_NS: i64 = 1_000_000;
pub(super) const DAY_NS: i64 = 86_400_000 * MILLISECOND_NS;

#[derive(Clone, Copy, Debug)]
pub(super) enum Time {
    Date,
    OfDay,
    Utc,
    Local,
}

impl Time {
    /// A number outside of the calendar stays a number. Programs use such numbers for "never".
    pub(super) fn write(self, number: i64, unit_ns: i64, json: &mut Json) -> WriteResult {
        match self.text(number, unit_ns) {
            Some(text) => json.value(text),
            None => json.value(number),
        }
    }

    fn text(self, number: i64, unit_ns: i64) -> Option<String> {
        let ns = i128::from(number) * i128::from(unit_ns);
        let second_ns = 1_000_000_000;
        let since = SignedDuration::new((ns / second_ns).try_into().ok()?, (ns % second_ns).try_into().ok()?);
        // A `Timestamp` ends before 9999-12-31, which is a common date.
        let time = Offset::UTC.to_datetime(Timestamp::UNIX_EPOCH).checked_add(since).ok()?;
        let digits = usize::try_from(9_u32.saturating_sub(unit_ns.ilog10())).ok()?;

        match self {
            Self::Date => Some(time.date().to_string()),
            Self::OfDay => (0..i128::from(DAY_NS)).contains(&ns).then(|| format!("{:.digits$}", time.time())),
            Self::Utc => Some(format!("{time:.digits$}Z")),
            Self::Local => Some(format!("{time:.digits$}")),
        }
    }
}

pub(super) fn decimal(unscaled: &[u8], scale: i64) -> Result<String, DecodeError> {
    if unscaled.len().max(scale.unsigned_abs().try_into().unwrap_or(usize::MAX)) > DECIMAL_MAX {
        return Err(DecodeError::Limit(DECIMAL_MAX, "bytes or places of a decimal"));
    }
    Ok(BigDecimal::new(Decimal::new(unscaled).map_err(mismatch)?.into(), scale).to_plain_string())
}

/// A decimal that has its scale in the record.
pub(super) fn big_decimal(mut rest: &[u8]) -> Result<String, DecodeError> {
    let text = decimal(bytes(&mut rest, None)?, zigzag(&mut rest)?)?;
    if rest.is_empty() { Ok(text) } else { Err(mismatch("a decimal has bytes after its scale")) }
}

pub(super) fn duration(rest: &mut &[u8]) -> Result<String, DecodeError> {
    let [months, days, ms] = [array(rest)?, array(rest)?, array(rest)?].map(u32::from_le_bytes);
    Ok(format!("P{months}M{days}DT{}.{:03}S", ms / 1000, ms % 1000))
}
