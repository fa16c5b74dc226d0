//! Reads the parts of a frame, and never allocates more than the frame justifies.

use bytes::{Buf, Bytes};
use tidelog_wire::limits::KAFKA_ELEMENTS_BYTES_MAX;

use super::error::DecodeError;

/// The unread rest of a frame.
pub(super) struct Reader {
    rest: Bytes,
    frame_bytes: usize,
    /// Memory that array elements may still take.
    elements_bytes_left: usize,
    /// The current field, for error messages.
    pub(super) field: &'static str,
    /// Whether the message has a flexible version: compact lengths, and tagged fields.
    pub(super) flexible: bool,
}

impl Reader {
    pub(super) fn new(frame: Bytes) -> Self {
        Self {
            frame_bytes: frame.len(),
            rest: frame,
            elements_bytes_left: KAFKA_ELEMENTS_BYTES_MAX,
            field: "RequestHeader",
            flexible: false,
        }
    }

    pub(super) fn malformed(&self, problem: &'static str) -> DecodeError {
        DecodeError::Malformed { at: self.frame_bytes - self.rest.len(), field: self.field, problem }
    }

    /// The next `N` bytes.
    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let bytes = *self.rest.first_chunk().ok_or_else(|| self.malformed("is cut short"))?;
        self.rest.advance(N);
        Ok(bytes)
    }

    /// An unsigned number of at most 32 bits, in groups of 7 bits, lowest first.
    pub(super) fn varint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.array()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(self.malformed("has a varint of more than 5 bytes"))
    }

    /// The length of bytes, or the number of elements of an array, each of at least one byte. `None`
    /// means null. `short` lengths have 16 bits in versions that are not flexible.
    fn length(&mut self, short: bool) -> Result<Option<usize>, DecodeError> {
        let length = if self.flexible {
            i64::from(self.varint()?) - 1
        } else if short {
            i64::from(i16::from_be_bytes(self.array()?))
        } else {
            i64::from(i32::from_be_bytes(self.array()?))
        };
        match usize::try_from(length) {
            Ok(length) if length <= self.rest.len() => Ok(Some(length)),
            Ok(_) => Err(self.malformed("is longer than the rest of the frame")),
            Err(_) if length == -1 => Ok(None),
            Err(_) => Err(self.malformed("has a negative length")),
        }
    }

    /// A slice of the frame, or `None` for null.
    pub(super) fn bytes(&mut self) -> Result<Option<Bytes>, DecodeError> {
        Ok(self.length(false)?.map(|length| self.rest.split_to(length)))
    }

    /// A string, or `None` for null. As in Kafka, it has at most 32,767 bytes, and each invalid part
    /// becomes a replacement character.
    pub(super) fn string(&mut self) -> Result<Option<String>, DecodeError> {
        let Some(length) = self.length(true)? else { return Ok(None) };
        if i16::try_from(length).is_err() {
            return Err(self.malformed("is longer than 32767 bytes"));
        }

        let bytes = self.rest.split_to(length);
        Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// The number of elements of an array, or `None` for null. An array of this size is within the
    /// memory limit of the message.
    pub(super) fn count(&mut self, element_bytes: usize) -> Result<Option<usize>, DecodeError> {
        let Some(count) = self.length(false)? else { return Ok(None) };
        let left = count.checked_mul(element_bytes).and_then(|all| self.elements_bytes_left.checked_sub(all));
        self.elements_bytes_left = left.ok_or_else(|| self.malformed("has too many elements"))?;
        Ok(Some(count))
    }

    /// Reads the tagged fields of a struct, and skips those that `known` does not read.
    pub(super) fn tags(
        &mut self,
        mut known: impl FnMut(u32, &mut Self) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        if !self.flexible {
            return Ok(());
        }
        // Each tagged field takes at least two bytes, so the frame limits the number of rounds.
        for _ in 0..self.varint()? {
            let tag = self.varint()?;
            let bytes = usize::try_from(self.varint()?).unwrap_or(usize::MAX);
            let rest_after = self.rest.len().checked_sub(bytes);
            let rest_after =
                rest_after.ok_or_else(|| self.malformed("precedes a tagged field that is cut short"))?;
            known(tag, self)?;
            let unread = self.rest.len().checked_sub(rest_after);
            let unread = unread.ok_or_else(|| self.malformed("is longer than its tagged field"))?;
            self.rest.advance(unread);
        }
        Ok(())
    }
}
