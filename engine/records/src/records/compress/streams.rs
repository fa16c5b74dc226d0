//! Codecs whose libraries offer a reader and a writer: gzip, lz4 and zstd.

use std::io::Write as _;
use std::io::{self, Read};

use bytes::Bytes;

use crate::batch::Codec;
use crate::records::error::{BuildError, RecordsError};

/// Largest zstd window, as a power of two. A stream of level 22 declares it, however small it is.
/// The decoder touches only as much of it as it decompresses.
#[cfg(feature = "zstd")]
const ZSTD_WINDOW_LOG_MAX: u32 = 27;
#[cfg(feature = "zstd")]
const ZSTD_LEVEL: i32 = 3;

#[cfg(feature = "gzip")]
pub(super) fn gunzip(body: &Bytes, bytes_max: usize) -> Result<Bytes, RecordsError> {
    read_limited(Codec::Gzip, flate2::read::MultiGzDecoder::new(body.as_ref()), bytes_max)
}

/// As [`gunzip`], but refuses bytes after the first member.
#[cfg(feature = "gzip")]
pub(super) fn gunzip_member(body: &Bytes, bytes_max: usize) -> Result<Bytes, RecordsError> {
    let mut rest: &[u8] = body;
    let records = read_limited(Codec::Gzip, flate2::bufread::GzDecoder::new(&mut rest), bytes_max)?;
    if rest.is_empty() {
        return Ok(records);
    }

    let reason = "the body continues after its first member".to_owned();
    Err(RecordsError::Decompress { codec: Codec::Gzip, reason })
}

#[cfg(feature = "gzip")]
pub(super) fn gzip(body: &[u8]) -> Result<Vec<u8>, BuildError> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(body).and_then(|()| encoder.finish()).map_err(not_compressed(Codec::Gzip))
}

#[cfg(feature = "lz4")]
pub(super) fn decompress_lz4(body: &Bytes, bytes_max: usize) -> Result<Bytes, RecordsError> {
    read_limited(Codec::Lz4, lz4_flex::frame::FrameDecoder::new(body.as_ref()), bytes_max)
}

#[cfg(feature = "lz4")]
pub(super) fn compress_lz4(body: &[u8]) -> Result<Vec<u8>, BuildError> {
    use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
    let failed = not_compressed(Codec::Lz4);
    // Clients in other languages read independent blocks only.
    let info = FrameInfo::new().block_mode(BlockMode::Independent).block_size(BlockSize::Max64KB);
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(body).map_err(&failed)?;
    encoder.finish().map_err(|error| failed(error.into()))
}

#[cfg(feature = "zstd")]
pub(super) fn decompress_zstd(body: &Bytes, bytes_max: usize) -> Result<Bytes, RecordsError> {
    let failed = |error: io::Error| not_decompressed(Codec::Zstd, &error);
    let mut decoder = zstd::stream::read::Decoder::new(body.as_ref()).map_err(failed)?;
    decoder.window_log_max(ZSTD_WINDOW_LOG_MAX).map_err(failed)?;
    read_limited(Codec::Zstd, decoder, bytes_max)
}

#[cfg(feature = "zstd")]
pub(super) fn compress_zstd(body: &[u8]) -> Result<Vec<u8>, BuildError> {
    let failed = not_compressed(Codec::Zstd);
    // `encode_all` tells the encoder the length of a short body. That gives other bytes than compaction has written so far.
    let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), ZSTD_LEVEL).map_err(&failed)?;
    encoder.write_all(body).and_then(|()| encoder.finish()).map_err(failed)
}

fn read_limited(codec: Codec, decoder: impl Read, bytes_max: usize) -> Result<Bytes, RecordsError> {
    let one_more = u64::try_from(bytes_max).unwrap_or(u64::MAX).saturating_add(1);
    let mut out = Vec::new();
    decoder.take(one_more).read_to_end(&mut out).map_err(|error| not_decompressed(codec, &error))?;
    if out.len() > bytes_max {
        return Err(RecordsError::TooLarge { codec, max: bytes_max });
    }
    Ok(out.into())
}

fn not_decompressed(codec: Codec, error: &io::Error) -> RecordsError {
    RecordsError::Decompress { codec, reason: error.to_string() }
}

fn not_compressed(codec: Codec) -> impl Fn(io::Error) -> BuildError {
    move |error| BuildError::Compress { codec, reason: error.to_string() }
}
