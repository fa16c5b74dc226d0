//! Records that borrow the bytes of their batch.
//!
//! A node that searches or filters a log examines many records and keeps few. A borrowed record needs no
//! allocation.

use super::verify::take_sized;
use super::{Records, RecordsError, varint};
use crate::ids::{Offset, TimestampMs};

/// A record that needs no allocation.
#[derive(Clone, Copy, Debug)]
pub struct BorrowedRecord<'a> {
    /// Offset in the log.
    pub offset: Offset,
    /// Its timestamp.
    pub timestamp: TimestampMs,
    /// Its key, if it has one.
    pub key: Option<&'a [u8]>,
    /// Its value, if it has one.
    pub value: Option<&'a [u8]>,
    /// Checked already.
    headers: &'a [u8],
}

impl<'a> BorrowedRecord<'a> {
    /// The names and values of its headers, in order.
    pub fn headers(self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> {
        let mut rest = self.headers;
        std::iter::from_fn(move || Some((take_sized(&mut rest)??, take_sized(&mut rest)?)))
    }
}

impl Records {
    /// The decompressed bytes of the remaining records. Each key, value and header is a part of them.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// The remaining records. Stop at the first error.
    pub fn borrowed(&self) -> impl Iterator<Item = Result<BorrowedRecord<'_>, RecordsError>> {
        let mut rest = self.body();
        let mut delta = self.delta_before;
        (self.next..self.count).map(move |record| {
            let at = self.body_bytes - rest.len();
            self.take_borrowed(&mut rest, &mut delta).ok_or(RecordsError::Malformed {
                record,
                at,
                what: "fields",
            })
        })
    }

    fn take_borrowed<'a>(&self, rest: &mut &'a [u8], delta: &mut i64) -> Option<BorrowedRecord<'a>> {
        let mut fields = take_sized(rest)??.get(1..)?;
        let time = TimestampMs(self.base_timestamp.checked_add(varint::take(&mut fields)?)?);
        *delta = varint::take(&mut fields).filter(|next| (*delta + 1..=self.delta_last).contains(next))?;

        let offset = Offset(self.base_offset.checked_add_signed(*delta)?);
        let key = take_sized(&mut fields)?;
        let value = take_sized(&mut fields)?;
        let count = varint::take(&mut fields)?;
        let headers = fields;
        for _ in 0..count {
            take_sized(&mut fields)??;
            take_sized(&mut fields)?;
        }

        let timestamp = self.append_time.unwrap_or(time);
        fields.is_empty().then_some(BorrowedRecord { offset, timestamp, key, value, headers })
    }
}
