//! Checks that a segment file is the file that the manifest of a snapshot (its list of files) describes.
//!
//! A peer may send a damaged file, and a local file with the right name may have other content. There are two
//! checks:
//! - The complete check uses the engine's verification: it checks every stored batch, the chain (the running
//!   hash of the batches), and that index and footer match the batches. Every file from the network passes this
//!   check before it is used.
//! - The quick check reads only the header, the footer and the index. It is for the node's own files.

use std::io;
use std::path::Path;

use bytes::Bytes;
use tidelog_engine::replica;
use tidelog_engine::segment::LogTag;
use tidelog_engine::segment::footer::{FOOTER_BYTES, Footer, FooterFault};
use tidelog_engine::segment::header::{HeaderFault, SEGMENT_HEADER_BYTES, SegmentHeader};
use tidelog_engine::storage::{File, Position};
use tidelog_wire::ids::{ClusterId, LogId, Offset};
use tidelog_wire::lengths::wide;

use super::error::SnapshotError;
use super::manifest::SegmentFile;

/// Largest index that is read at once, in bytes.
const INDEX_BYTES_MAX: u64 = 256 << 20;

/// The cluster and log to which a file must belong.
#[derive(Clone, Copy, Debug)]
pub(super) struct Owner {
    pub(super) cluster: ClusterId,
    pub(super) log: LogId,
}

/// Why a file does not match the segment in a manifest.
#[derive(Debug, thiserror::Error)]
pub(super) enum Mismatch {
    /// Bytes cannot be read.
    #[error("cannot read {length} bytes at position {at}: {source}")]
    Read { at: u64, length: usize, source: io::Error },
    /// The header is invalid.
    #[error(transparent)]
    Header(#[from] HeaderFault),
    /// The header is valid, but belongs to another segment.
    #[error(
        "the header belongs to another segment or history: it states the offset {} of {:#} in cluster {}, with the chain {}",
        .0.base, .0.log, .0.cluster, .0.chain_start
    )]
    OtherSegment(Box<SegmentHeader>),
    /// Footer or index are invalid.
    #[error(transparent)]
    Footer(#[from] FooterFault),
    /// The footer is valid, but belongs to another history.
    #[error("the footer belongs to another history")]
    OtherHistory,
}

/// Verifies that `file` at `path` is exactly this segment.
pub(super) fn verify(
    file: &dyn File,
    path: &Path,
    owner: Owner,
    expected: &SegmentFile,
) -> Result<(), SnapshotError> {
    let SegmentFile { base, length, .. } = *expected;
    let unverified = |found: String| SnapshotError::Unverified { log: owner.log, base, found };
    let held = file.len().map_err(|error| unverified(error.to_string()))?;
    if held != length {
        return Err(unverified(format!("{held} bytes long, expected {length}")));
    }
    replica::verify_file(file, path, owner.cluster, &named(owner, expected))
        .map_err(|error| unverified(error.to_string()))
}

/// The engine's description of the file.
fn named(owner: Owner, file: &SegmentFile) -> replica::SegmentFile {
    let SegmentFile { base, end, length, chain_start, chain_end, sealed, digest } = *file;
    replica::SegmentFile { log: owner.log, base, end, len: length, chain_start, chain_end, sealed, digest }
}

/// Number of bytes from the start of `file` that are valid for this segment.
pub(super) fn verified_prefix(
    file: &dyn File,
    path: &Path,
    owner: Owner,
    expected: &SegmentFile,
) -> io::Result<u64> {
    replica::verified_prefix(file, path, owner.cluster, &named(owner, expected))
}

/// Whether `file` is the sealed segment `expected`, according to its length, header and footer.
/// This is enough for the node's own files, because their frames were verified when they were
/// written.
pub(super) fn is_same_sealed(file: &dyn File, owner: Owner, expected: &SegmentFile) -> bool {
    expected.sealed
        && file.len().is_ok_and(|length| length == expected.length)
        && check_header(file, owner, expected).is_ok()
        && check_footer(file, owner, expected).is_ok()
}

/// Whether the header of `file` is that of the segment `expected`.
pub(super) fn begins_as(file: &dyn File, owner: Owner, expected: &SegmentFile) -> bool {
    check_header(file, owner, expected).is_ok()
}

/// Checks the header and, if the segment is sealed, the footer. An exporting node uses this.
pub(super) fn check_ends(file: &dyn File, owner: Owner, expected: &SegmentFile) -> Result<(), Mismatch> {
    check_header(file, owner, expected)?;
    if expected.sealed { check_footer(file, owner, expected) } else { Ok(()) }
}

/// The header of a segment, if it is valid.
pub(super) fn header(file: &dyn File) -> Option<SegmentHeader> {
    let bytes = read(file, 0, SEGMENT_HEADER_BYTES).ok()?;
    SegmentHeader::decode(&bytes).ok()
}

/// What header and footer of a segment say. Without a valid footer it is not `sealed`, and only its beginning is described.
pub(super) fn describe(file: &dyn File, log: LogId) -> Option<SegmentFile> {
    let header = header(file).filter(|header| header.log == log)?;
    let length = file.len().ok()?;
    let beginning = SegmentFile {
        base: header.base,
        end: header.base,
        length,
        chain_start: header.chain_start,
        chain_end: header.chain_start,
        sealed: false,
        digest: header.digest,
    };

    let Ok(footer) = footer(file, Owner { cluster: header.cluster, log }, length) else {
        return Some(beginning);
    };
    let end = Offset(footer.last_offset.get().checked_add(1)?);
    Some(SegmentFile { end, chain_end: footer.chain_end, sealed: true, ..beginning })
}

fn footer(file: &dyn File, owner: Owner, length: u64) -> Result<Footer, Mismatch> {
    let at = length.saturating_sub(wide(FOOTER_BYTES));
    let tag = LogTag::of(owner.cluster, owner.log);
    Ok(Footer::decode(&read(file, at, FOOTER_BYTES)?, length, tag)?)
}

fn check_header(file: &dyn File, owner: Owner, expected: &SegmentFile) -> Result<(), Mismatch> {
    let header = SegmentHeader::decode(&read(file, 0, SEGMENT_HEADER_BYTES)?)?;
    let fits = header.cluster == owner.cluster
        && header.log == owner.log
        && header.base == expected.base
        && header.chain_start == expected.chain_start
        && header.digest == expected.digest;
    if fits { Ok(()) } else { Err(Mismatch::OtherSegment(Box::new(header))) }
}

/// Checks footer and index.
fn check_footer(file: &dyn File, owner: Owner, expected: &SegmentFile) -> Result<(), Mismatch> {
    let footer = footer(file, owner, expected.length)?;
    let index_at = footer.index_position.get();
    let index_bytes = expected.length.saturating_sub(index_at);
    let index_bytes = usize::try_from(index_bytes.min(INDEX_BYTES_MAX)).unwrap_or(0);
    footer.decode_index(&read(file, index_at, index_bytes)?)?;
    let fits = footer.last_offset.get().checked_add(1) == Some(expected.end.get())
        && footer.chain_end == expected.chain_end;
    if fits { Ok(()) } else { Err(Mismatch::OtherHistory) }
}

fn read(file: &dyn File, at: u64, length: usize) -> Result<Bytes, Mismatch> {
    let mut bytes = vec![0; length];
    file.read_at(Position(at), &mut bytes).map_err(|source| Mismatch::Read { at, length, source })?;
    Ok(bytes.into())
}
