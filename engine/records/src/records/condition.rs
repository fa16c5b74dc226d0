//! Reads the condition of a conditional append from the headers of records.
//!
//! A conditional append is stored only if the log ends at an expected offset. Kafka's protocol has no field
//! for that offset. So a Kafka client puts a header on a record, which names the offset that this record must
//! get.
//!
//! A client library forms the batches by itself, so a batch may have several such headers. They all must
//! demand the same end of the log. For example, the offsets 7 and 8 in the first two records both demand the
//! end 7.
//!
//! Not here: whether a channel tests these headers (`tidelog-broker`).

use super::verify::take_sized;
use crate::ids::Offset;

/// The header that names the offset which its record must get, as decimal digits.
pub const EXPECTED_OFFSET: &str = "tidelog-expected-offset";

/// What the headers [`EXPECTED_OFFSET`] of a batch demand. Records are counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comments of the variants explain the fields")]
pub enum HeaderCondition {
    /// The log must end at this offset.
    EndsAt(Offset),
    /// The header of this record is no offset.
    Malformed { record: u32 },
    /// This record cannot get its offset in any log, because of the records and headers before it.
    Contradictory { record: u32, offset: Offset },
}

impl HeaderCondition {
    /// Adds the encoded `headers` of one more record to what the `earlier` records demand. The first mistake stays.
    pub(super) fn with_record(earlier: Option<Self>, record: u32, mut headers: &[u8]) -> Option<Self> {
        let mut condition = earlier;
        while let (Some(key), Some(value)) = (take_sized(&mut headers), take_sized(&mut headers)) {
            if key == Some(EXPECTED_OFFSET.as_bytes()) {
                condition = Some(Self::with_header(condition, record, value));
            }
        }
        condition
    }

    fn with_header(earlier: Option<Self>, record: u32, value: Option<&[u8]>) -> Self {
        let earlier_end = match earlier {
            Some(Self::EndsAt(end)) => Some(end),
            Some(mistake @ (Self::Malformed { .. } | Self::Contradictory { .. })) => return mistake,
            None => None,
        };
        let Some(offset) = value.and_then(decimal_offset) else { return Self::Malformed { record } };

        match offset.get().checked_sub(record.into()).map(Offset) {
            Some(end) if earlier_end.is_none_or(|earlier_end| earlier_end == end) => Self::EndsAt(end),
            Some(_) | None => Self::Contradictory { record, offset },
        }
    }
}

/// Reads 1 to 19 digits. Kafka's largest offset has that many.
fn decimal_offset(digits: &[u8]) -> Option<Offset> {
    let is_valid = (1..=19).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit);
    is_valid.then(|| Offset(digits.iter().fold(0, |offset, digit| offset * 10 + u64::from(digit - b'0'))))
}

#[cfg(test)]
mod tests {
    use super::HeaderCondition::{Contradictory, EndsAt, Malformed};
    use super::*;
    use crate::batch::Codec;
    use crate::ids::TimestampMs;
    use crate::records::{BatchBuilder, BuilderLimits, PushOutcome, verify};

    /// The condition of a batch whose records have these values in the header.
    fn condition_of(records: &[&[Option<&str>]]) -> Option<HeaderCondition> {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        for values in records {
            let mut headers = vec![(b"other".as_slice(), Some(b"1".as_slice()))];
            headers.extend(values.iter().map(|value| (EXPECTED_OFFSET.as_bytes(), value.map(str::as_bytes))));
            assert_eq!(builder.push(TimestampMs(0), None, None, &headers), Ok(PushOutcome::Taken));
        }
        verify(builder.build(None).unwrap(), usize::MAX).unwrap().condition
    }

    #[test]
    fn each_header_names_the_offset_of_its_own_record() {
        assert_eq!(condition_of(&[&[], &[]]), None);
        assert_eq!(condition_of(&[&[Some("0")]]), Some(EndsAt(Offset(0))));
        assert_eq!(condition_of(&[&[Some("7")], &[], &[Some("9"), Some("9")]]), Some(EndsAt(Offset(7))));
        assert_eq!(condition_of(&[&[], &[Some("8")]]), Some(EndsAt(Offset(7))));
    }

    #[test]
    fn headers_that_no_log_can_satisfy_are_contradictory() {
        let contradictory = |record, offset| Some(Contradictory { record, offset: Offset(offset) });
        assert_eq!(condition_of(&[&[Some("7")], &[Some("7")], &[Some("9")]]), contradictory(1, 7));
        assert_eq!(condition_of(&[&[Some("7"), Some("8")]]), contradictory(0, 8));
        assert_eq!(condition_of(&[&[], &[Some("0")]]), contradictory(1, 0));
    }

    #[test]
    fn only_digits_are_an_offset() {
        let too_long = "9".repeat(20);
        for value in [None, Some(""), Some("-1"), Some("+1"), Some("1 "), Some("1.0"), Some(&too_long)] {
            assert_eq!(condition_of(&[&[Some("3")], &[value], &[Some("5")]]), Some(Malformed { record: 1 }));
        }
    }
}
