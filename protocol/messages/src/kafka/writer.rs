//! Writes the parts of a frame.

use bytes::{BufMut, Bytes, BytesMut};

/// Shorter bytes are copied, because a part of their own would cost more.
const SHARED_BYTES_MIN: usize = 4096;
/// The same limit for the pieces of a long field. Their copy would need a large buffer, and push them out of the caches.
const SHARED_PIECE_BYTES_MIN: usize = 1024;
/// A field with so many bytes is long.
const LONG_FIELD_BYTES: usize = 64 << 10;

/// A frame under construction.
pub(super) struct Writer {
    buffer: BytesMut,
    /// Bytes that the frame refers to instead of copying them, each with its position in `buffer`.
    shared: Vec<(usize, Bytes)>,
    shares: bool,
    /// Whether the message has a flexible version: compact lengths, and tagged fields.
    pub(super) flexible: bool,
}

impl Writer {
    /// An empty frame. If it `shares`, it refers to long bytes instead of copying them.
    pub(super) fn new(shares: bool) -> Self {
        Self { buffer: BytesMut::with_capacity(256), shared: Vec::new(), shares, flexible: false }
    }

    pub(super) fn put(&mut self, bytes: &[u8]) {
        self.buffer.put_slice(bytes);
    }

    /// Writes an unsigned number in groups of 7 bits, lowest first.
    pub(super) fn put_varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            let [low, ..] = value.to_le_bytes();
            self.buffer.put_u8(low | 0x80);
            value >>= 7;
        }

        let [low, ..] = value.to_le_bytes();
        self.buffer.put_u8(low);
    }

    /// Writes the length of bytes, or the number of elements of an array. `None` means null.
    pub(super) fn put_length(&mut self, length: Option<usize>) {
        let length = length.map_or(-1, |length| i32::try_from(length).unwrap_or(i32::MAX));
        assert!(length < i32::MAX, "a message has less than 2 GiB");
        if self.flexible {
            self.put_varint((length + 1).cast_unsigned());
        } else {
            self.buffer.put_i32(length);
        }
    }

    /// Writes a string. Cuts it off if it exceeds the 32,767 bytes that the protocol allows.
    pub(super) fn put_string(&mut self, text: Option<&str>) {
        let text = text.map(|text| {
            let max = text.floor_char_boundary(usize::from(i16::MAX.unsigned_abs()));
            text.get(..max).unwrap_or_default()
        });
        if self.flexible {
            self.put_length(text.map(str::len));
        } else {
            self.buffer.put_i16(text.map_or(-1, |text| i16::try_from(text.len()).unwrap_or(i16::MAX)));
        }
        self.put(text.unwrap_or_default().as_bytes());
    }

    pub(super) fn put_bytes(&mut self, bytes: Option<&Bytes>) {
        match bytes {
            Some(bytes) => self.put_pieces(std::slice::from_ref(bytes)),
            None => self.put_length(None),
        }
    }

    /// Writes bytes that are in several pieces.
    pub(super) fn put_pieces(&mut self, pieces: &[Bytes]) {
        let bytes = pieces.iter().map(Bytes::len).sum();
        self.put_length(Some(bytes));

        let shares = self.shares;
        let shared_min = if bytes < LONG_FIELD_BYTES { SHARED_BYTES_MIN } else { SHARED_PIECE_BYTES_MIN };
        let is_shared = |piece: &&Bytes| shares && piece.len() >= shared_min;
        self.buffer.reserve(pieces.iter().filter(|piece| !is_shared(piece)).map(Bytes::len).sum());
        for piece in pieces {
            if is_shared(&piece) {
                self.shared.push((self.buffer.len(), piece.clone()));
            } else {
                self.put(piece);
            }
        }
    }

    /// Writes the tagged fields of a struct: each is a tag with the encoded value. `None` leaves a
    /// field out.
    pub(super) fn put_tags(&mut self, fields: &[Option<(u32, Self)>]) {
        if !self.flexible {
            return;
        }
        self.put_varint(fields.iter().flatten().map(|_| 1).sum());
        for (tag, value) in fields.iter().flatten() {
            self.put_varint(*tag);
            self.put_varint(u32::try_from(value.buffer.len()).unwrap_or(u32::MAX));
            self.put(&value.buffer);
        }
    }

    /// Ends the frame: sets its length prefix, the first four bytes. Returns all bytes that were not
    /// shared, and the shared ones with their positions.
    pub(super) fn finish(mut self) -> (BytesMut, Vec<(usize, Bytes)>) {
        let shared: usize = self.shared.iter().map(|(_, bytes)| bytes.len()).sum();
        let bytes = (self.buffer.len() + shared).saturating_sub(4);
        let bytes = i32::try_from(bytes).unwrap_or(i32::MAX);
        assert!(bytes < i32::MAX, "a message has less than 2 GiB");
        if let Some(prefix) = self.buffer.first_chunk_mut() {
            *prefix = bytes.to_be_bytes();
        }
        (self.buffer, self.shared)
    }

    /// As [`Writer::finish`], as consecutive parts of the frame.
    pub(super) fn parts(self) -> Vec<Bytes> {
        let (buffer, shared) = self.finish();
        let mut rest = buffer.freeze();
        let mut parts = Vec::with_capacity(2 * shared.len() + 1);
        let mut taken = 0;
        for (at, bytes) in shared {
            if at > taken {
                parts.push(rest.split_to(at - taken));
            }
            parts.push(bytes);
            taken = at;
        }

        if !rest.is_empty() {
            parts.push(rest);
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_of_small_batches_is_not_copied() {
        let batches: Vec<Bytes> = (0..100).map(|number| vec![number; 1_100].into()).collect();
        let [shared, copied] = [true, false].map(|shares| {
            let mut writer = Writer::new(shares);
            writer.put(&[0; 4]);
            writer.put_pieces(&batches);
            writer.parts()
        });

        assert_eq!(shared.concat(), copied.concat());
        let places = |parts: &[Bytes]| parts.iter().map(|part| part.as_ptr()).collect::<Vec<_>>();
        assert_eq!(places(&shared[1..]), places(&batches));
    }
}
