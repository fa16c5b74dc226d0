//! Frames of the native protocol: two lengths, a header and a payload.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidelog_wire::lengths::narrow;
use tidelog_wire::limits;

use super::error::ProtocolError;

/// Bytes of a frame before its header.
pub const LENGTHS_BYTES: usize = 8;
/// Bytes of each length.
const LENGTH_BYTES: usize = 4;

/// Size limits of a reader. It rejects larger frames as soon as it has read their lengths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameLimits {
    /// Largest header.
    pub header_bytes_max: usize,
    /// Largest payload.
    pub payload_bytes_max: usize,
}

impl FrameLimits {
    /// For reading requests: a small header, and at most one batch as payload.
    pub const REQUESTS: Self =
        Self { header_bytes_max: 64 * limits::KIB, payload_bytes_max: limits::PROTOCOL_PAYLOAD_BYTES_MAX };
    /// For reading answers.
    pub const ANSWERS: Self = Self {
        header_bytes_max: limits::PROTOCOL_HEADER_BYTES_MAX,
        payload_bytes_max: limits::PROTOCOL_PAYLOAD_BYTES_MAX,
    };
}

/// One frame. Header and payload share the received bytes.
///
/// | at | size | field           | meaning                                              |
/// |---:|-----:|-----------------|------------------------------------------------------|
/// |  0 |    4 | `rest_bytes`    | little-endian: bytes of the frame after this field   |
/// |  4 |    4 | `header_bytes`  | little-endian: bytes of the header                   |
/// |  8 |    . | header          | see [`super::Request`] and [`super::Answer`]         |
/// |  . |    . | payload         | the rest: record batches, or nothing                 |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The correlation id and the bincode part.
    pub header: Bytes,
    /// Record batches, or empty.
    pub payload: Bytes,
}

impl Frame {
    /// Removes the first frame from `received` without copying it. Returns `None` until the frame
    /// is complete.
    ///
    /// Reserves no memory. To read exactly the missing bytes, use [`Frame::missing_bytes`].
    ///
    /// # Errors
    /// [`ProtocolError::FrameTooLarge`], [`ProtocolError::FrameLengths`]: the start of the next
    /// frame is unknown, so the caller must close the stream. `received` is unchanged.
    pub fn take(received: &mut BytesMut, limits: FrameLimits) -> Result<Option<Self>, ProtocolError> {
        let Some((header_bytes, total)) = lengths(received, limits)? else { return Ok(None) };
        if received.len() < total {
            return Ok(None);
        }

        let mut rest = received.split_to(total).freeze();
        rest.advance(LENGTHS_BYTES);
        let header = rest.split_to(header_bytes);
        Ok(Some(Self { header, payload: rest }))
    }

    /// Smallest number of bytes that `received` still lacks for [`Frame::take`]; 0 if a whole frame
    /// is there.
    ///
    /// The number never exceeds the limits, so a reader may reserve it.
    ///
    /// # Errors
    /// As [`Frame::take`].
    pub fn missing_bytes(received: &[u8], limits: FrameLimits) -> Result<usize, ProtocolError> {
        Ok(match lengths(received, limits)? {
            Some((_, total)) => total.saturating_sub(received.len()),
            None => LENGTHS_BYTES.saturating_sub(received.len()),
        })
    }

    /// Size of the payload of the first frame in `received`. `None` until its lengths have arrived.
    ///
    /// # Errors
    /// As [`Frame::take`].
    pub fn payload_bytes(received: &[u8], limits: FrameLimits) -> Result<Option<usize>, ProtocolError> {
        Ok(lengths(received, limits)?.map(|(header, total)| total.saturating_sub(LENGTHS_BYTES + header)))
    }

    /// Checks that the stream did not end inside a frame. Call it at the end of the stream.
    ///
    /// # Errors
    /// [`ProtocolError::CutShort`].
    pub const fn check_end(received: &[u8]) -> Result<(), ProtocolError> {
        if received.is_empty() { Ok(()) } else { Err(ProtocolError::CutShort { found: received.len() }) }
    }

    /// Appends a frame to `out` without its payload. The caller must send `payload_bytes` bytes of
    /// payload directly after it.
    ///
    /// # Errors
    /// [`ProtocolError::HeaderTooLarge`], [`ProtocolError::PayloadTooLarge`]. `out` is unchanged.
    pub fn put_head(header: &[u8], payload_bytes: usize, out: &mut BytesMut) -> Result<(), ProtocolError> {
        let (header_len, rest) = lengths_of(header.len(), payload_bytes)?;
        out.reserve(LENGTHS_BYTES + header.len());
        out.put_u32_le(rest);
        out.put_u32_le(header_len);
        out.put_slice(header);
        Ok(())
    }
}

/// Returns the size of the header and of the whole frame, both checked. `None` if the lengths are
/// incomplete.
fn lengths(received: &[u8], limits: FrameLimits) -> Result<Option<(usize, usize)>, ProtocolError> {
    let mut at = received;
    if at.remaining() < LENGTH_BYTES {
        return Ok(None);
    }

    let rest = narrow(at.get_u32_le().into());
    let rest_max = LENGTH_BYTES + limits.header_bytes_max + limits.payload_bytes_max;
    if rest > rest_max {
        return Err(ProtocolError::FrameTooLarge { part: "frame", found: rest, max: rest_max });
    }
    if rest < LENGTH_BYTES {
        return Err(ProtocolError::FrameLengths { rest, header: 0 });
    }
    if at.remaining() < LENGTH_BYTES {
        return Ok(None);
    }

    let header = narrow(at.get_u32_le().into());
    let Some(payload) = (rest - LENGTH_BYTES).checked_sub(header) else {
        return Err(ProtocolError::FrameLengths { rest, header });
    };
    if header > limits.header_bytes_max {
        return Err(ProtocolError::FrameTooLarge {
            part: "header",
            found: header,
            max: limits.header_bytes_max,
        });
    }

    if payload > limits.payload_bytes_max {
        return Err(ProtocolError::FrameTooLarge {
            part: "payload",
            found: payload,
            max: limits.payload_bytes_max,
        });
    }
    Ok(Some((header, LENGTH_BYTES + rest)))
}

fn lengths_of(header: usize, payload: usize) -> Result<(u32, u32), ProtocolError> {
    if payload > limits::PROTOCOL_PAYLOAD_BYTES_MAX {
        let max = limits::PROTOCOL_PAYLOAD_BYTES_MAX;
        return Err(ProtocolError::PayloadTooLarge { found: payload, max });
    }

    let too_large = ProtocolError::HeaderTooLarge { found: header, max: limits::PROTOCOL_HEADER_BYTES_MAX };
    if header > limits::PROTOCOL_HEADER_BYTES_MAX {
        return Err(too_large);
    }

    match (u32::try_from(header), u32::try_from(LENGTH_BYTES + header + payload)) {
        (Ok(header), Ok(rest)) => Ok((header, rest)),
        _ => Err(too_large),
    }
}
