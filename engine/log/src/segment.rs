//! The segment file, which stores a consecutive part of a log.
//!
//! A reader must be able to find an offset in the file, and to detect damaged or misplaced bytes. So each
//! batch is stored in a frame with a checksum. A full segment is sealed: it gets an index and a footer.
//!
//! ```text
//! header | frame | frame | ... | frame | index | footer        sealed
//! header | frame | ... | frame | zeros (embedded: prefill)      active
//! ```
//!
//! The index and the footer depend only on the frames. Sealing can therefore be repeated from any state and
//! always produces the same bytes. The checksum of a frame covers its own position and the tag of its log (a
//! hash of the log's id). So a write that lands at another position or in another log is not accepted as a
//! frame. A frame at the same position of another segment of the same log passes the checksum, and is
//! recognized by its offsets.
//!
//! Not here: which segments make up a log, and what recovery decides about them (`crate::log`).

pub(crate) mod batches;
pub mod digest;
pub mod footer;
pub mod frame;
pub mod header;
pub(crate) mod sealed;
pub mod state;
pub(crate) mod stored;
pub(crate) mod summary;
pub(crate) mod walk;

#[cfg(test)]
mod layout_tests;
#[cfg(test)]
mod tests;

use std::io;

use tidelog_wire::encode_newtype;
use tidelog_wire::ids::{ClusterId, LogId, Offset};
use xxhash_rust::xxh3::xxh3_64;

use crate::storage::{File, Position};

/// The segment format that this version writes, and the only one that it reads.
pub const FORMAT: u16 = 1;

/// File name suffix of a segment.
const SUFFIX: &str = ".seg";

/// Added to the name of a segment that compaction writes.
const TEMPORARY: &str = ".tmp";

/// File name of the segment whose first offset is `base`: the offset in 20 digits.
#[must_use]
pub fn file_name(base: Offset) -> String {
    format!("{:020}{SUFFIX}", base.get())
}

/// Name of the file that compaction writes, until it replaces the segment `base`.
pub(crate) fn temporary_name(base: Offset) -> String {
    format!("{}{TEMPORARY}", file_name(base))
}

/// Whether an interrupted compaction may have left a file with this name.
pub(crate) fn is_temporary(name: &str) -> bool {
    name.strip_suffix(TEMPORARY).and_then(parse_file_name).is_some()
}

/// The base offset in a file name, or `None` if the name is not that of a segment.
#[must_use]
pub fn parse_file_name(name: &str) -> Option<Offset> {
    let base = Offset(name.strip_suffix(SUFFIX)?.parse().ok()?);
    (file_name(base) == name).then_some(base)
}

/// Identifies the frames of one log of one cluster, so that a misdirected write is never accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogTag(pub u32);

encode_newtype!(LogTag);

impl LogTag {
    /// The low half of the xxh3 hash of cluster id, generation and partition, little-endian.
    #[must_use]
    pub fn of(cluster: ClusterId, log: LogId) -> Self {
        let mut bytes = [0; 28];
        let parts = [
            cluster.0.to_le_bytes().as_slice(),
            &log.generation.get().to_le_bytes(),
            &log.partition.get().to_le_bytes(),
        ]
        .concat();

        bytes.copy_from_slice(&parts);
        let hash = xxh3_64(&bytes) & u64::from(u32::MAX);
        Self(u32::try_from(hash).unwrap_or(0))
    }
}

/// Reads the header of an open segment file. Returns `None` if it does not verify.
pub(crate) fn read_header(file: &dyn File) -> io::Result<Option<header::SegmentHeader>> {
    Ok(header_of(file)?.ok())
}

/// Reads the header of an open segment file, or returns what is wrong with it.
pub(crate) fn header_of(file: &dyn File) -> io::Result<Result<header::SegmentHeader, header::HeaderFault>> {
    if file.len()? < tidelog_wire::lengths::wide(header::SEGMENT_HEADER_BYTES) {
        return Ok(header::SegmentHeader::decode(&[]));
    }

    let mut bytes = [0; header::SEGMENT_HEADER_BYTES];
    file.read_at(Position::ZERO, &mut bytes)?;
    Ok(header::SegmentHeader::decode(&bytes))
}
