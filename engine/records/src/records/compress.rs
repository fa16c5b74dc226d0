//! Compresses and decompresses the body of a batch.
//!
//! A small hostile body can expand to gigabytes. So the output never exceeds the limit, whatever size the
//! input declares.
//!
//! Each codec is a cargo feature. If the feature of a codec is off, its functions fail with `CodecMissing`.
//! The batch stays unchanged, and only its records cannot be read.

use bytes::Bytes;

#[cfg(not(all(feature = "gzip", feature = "snappy", feature = "lz4", feature = "zstd")))]
use super::error::CodecMissing;
use super::error::{BuildError, RecordsError};
use crate::batch::Codec;

#[cfg(feature = "snappy")]
mod snappy;
#[cfg(any(feature = "gzip", feature = "lz4", feature = "zstd"))]
mod streams;

/// Decompresses `body` into at most `bytes_max` bytes.
pub(super) fn decompress(codec: Codec, body: &Bytes, bytes_max: usize) -> Result<Bytes, RecordsError> {
    match codec {
        Codec::None if body.len() > bytes_max => Err(RecordsError::TooLarge { codec, max: bytes_max }),
        Codec::None => Ok(body.clone()),
        #[cfg(feature = "gzip")]
        Codec::Gzip => streams::gunzip(body, bytes_max),
        #[cfg(feature = "snappy")]
        Codec::Snappy => snappy::decompress(body, bytes_max),
        #[cfg(feature = "lz4")]
        Codec::Lz4 => streams::decompress_lz4(body, bytes_max),
        #[cfg(feature = "zstd")]
        Codec::Zstd => streams::decompress_zstd(body, bytes_max),
        #[cfg(not(feature = "gzip"))]
        Codec::Gzip => Err(CodecMissing { codec }.into()),
        #[cfg(not(feature = "snappy"))]
        Codec::Snappy => Err(CodecMissing { codec }.into()),
        #[cfg(not(feature = "lz4"))]
        Codec::Lz4 => Err(CodecMissing { codec }.into()),
        #[cfg(not(feature = "zstd"))]
        Codec::Zstd => Err(CodecMissing { codec }.into()),
    }
}

/// As [`decompress`], but refuses gzip with several members: librdkafka reads only the first one.
pub(super) fn decompress_strictly(
    codec: Codec,
    body: &Bytes,
    bytes_max: usize,
) -> Result<Bytes, RecordsError> {
    #[cfg(feature = "gzip")]
    if codec == Codec::Gzip {
        return streams::gunzip_member(body, bytes_max);
    }
    decompress(codec, body, bytes_max)
}

/// Compresses `body`.
pub(super) fn compress(codec: Codec, body: &[u8]) -> Result<Vec<u8>, BuildError> {
    match codec {
        Codec::None => Ok(body.to_vec()),
        #[cfg(feature = "gzip")]
        Codec::Gzip => streams::gzip(body),
        #[cfg(feature = "snappy")]
        Codec::Snappy => snappy::compress(body),
        #[cfg(feature = "lz4")]
        Codec::Lz4 => streams::compress_lz4(body),
        #[cfg(feature = "zstd")]
        Codec::Zstd => streams::compress_zstd(body),
        #[cfg(not(feature = "gzip"))]
        Codec::Gzip => Err(CodecMissing { codec }.into()),
        #[cfg(not(feature = "snappy"))]
        Codec::Snappy => Err(CodecMissing { codec }.into()),
        #[cfg(not(feature = "lz4"))]
        Codec::Lz4 => Err(CodecMissing { codec }.into()),
        #[cfg(not(feature = "zstd"))]
        Codec::Zstd => Err(CodecMissing { codec }.into()),
    }
}

#[cfg(test)]
pub(super) fn raw_snappy(body: &[u8]) -> Vec<u8> {
    snap::raw::Encoder::new().compress_vec(body).unwrap()
}
