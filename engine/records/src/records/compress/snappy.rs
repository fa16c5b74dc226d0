//! The snappy codec.
//!
//! Clients use snappy in two forms: in the framing of Kafka's Java client, or as a raw block. This module
//! reads both forms, and writes the framing of the Java client.

use bytes::{Buf, Bytes};

use crate::batch::Codec;
use crate::records::error::{BuildError, RecordsError};

/// Start of a snappy stream in the framing of Kafka's Java client. Two version numbers of four
/// bytes follow, and then blocks, each after its length.
const XERIAL_MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
const XERIAL_HEADER_BYTES: usize = 16;
/// Both version numbers of the framing are 1.
const XERIAL_VERSIONS: [u8; 8] = [0, 0, 0, 1, 0, 0, 0, 1];
/// Uncompressed size of a block that we write, as in Kafka's Java client.
const XERIAL_BLOCK_BYTES: usize = 32 * 1024;
/// A snappy element expands one byte to at most 64. A block that declares more is malformed.
const SNAPPY_RATIO_MAX: usize = 64;

/// Decompresses `body` into at most `bytes_max` bytes.
pub(super) fn decompress(body: &Bytes, bytes_max: usize) -> Result<Bytes, RecordsError> {
    let mut out = Vec::new();
    if !body.starts_with(&XERIAL_MAGIC) {
        decompress_block(body, bytes_max, &mut out)?;
        return Ok(out.into());
    }

    let cut_short = || failed("a block is cut short");
    let mut rest = body.get(XERIAL_HEADER_BYTES..).ok_or_else(cut_short)?;
    while !rest.is_empty() {
        if rest.len() < 4 {
            return Err(cut_short());
        }

        let length = usize::try_from(rest.get_u32()).map_err(|_| cut_short())?;
        let (block, behind) = rest.split_at_checked(length).ok_or_else(cut_short)?;
        decompress_block(block, bytes_max, &mut out)?;
        rest = behind;
    }
    Ok(out.into())
}

/// Appends the decompressed `block` to `out`, which stays within `bytes_max`.
fn decompress_block(block: &[u8], bytes_max: usize, out: &mut Vec<u8>) -> Result<(), RecordsError> {
    let length = snap::raw::decompress_len(block).map_err(|error| failed(&error.to_string()))?;
    let have = out.len();
    if length > bytes_max.saturating_sub(have) {
        return Err(RecordsError::TooLarge { codec: Codec::Snappy, max: bytes_max });
    }
    if length > block.len().saturating_mul(SNAPPY_RATIO_MAX) {
        return Err(failed("a block declares more bytes than it can hold"));
    }

    out.resize(have + length, 0);
    let target = out.get_mut(have..).unwrap_or_default();
    snap::raw::Decoder::new().decompress(block, target).map_err(|error| failed(&error.to_string()))?;
    Ok(())
}

fn failed(reason: &str) -> RecordsError {
    RecordsError::Decompress { codec: Codec::Snappy, reason: reason.to_owned() }
}

/// Compresses `body` in the framing of Kafka's Java client.
pub(super) fn compress(body: &[u8]) -> Result<Vec<u8>, BuildError> {
    let failed = |reason: String| BuildError::Compress { codec: Codec::Snappy, reason };
    let mut out = Vec::with_capacity(XERIAL_HEADER_BYTES + body.len() / 2);
    out.extend_from_slice(&XERIAL_MAGIC);
    out.extend_from_slice(&XERIAL_VERSIONS);

    let mut encoder = snap::raw::Encoder::new();
    for block in body.chunks(XERIAL_BLOCK_BYTES) {
        let compressed = encoder.compress_vec(block).map_err(|error| failed(error.to_string()))?;
        let length = u32::try_from(compressed.len()).map_err(|error| failed(error.to_string()))?;
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&compressed);
    }
    Ok(out)
}
