//! Entry points through which fuzz targets reach private code.
//!
//! The walk over the frames of a segment, the index search and the producer table of a checkpoint read
//! untrusted bytes, but they are not public. This module is compiled only for fuzzing and tests, and is not
//! part of the API.
//!
//! Each function returns plain values. The target checks them against properties that hold for any input.

use std::io;

use tidelog_wire::fields::{FieldReader, FieldWriter};
use tidelog_wire::ids::{Offset, TimestampMs};

use crate::producers::ProducerTable;
use crate::segment::LogTag;
use crate::segment::footer::IndexEntry;
use crate::segment::header::FIRST_FRAME;
use crate::segment::sealed::load_sealed;
use crate::segment::summary::{entry_for_offset, entry_for_time};
use crate::segment::walk::{Depth, Walk};
use crate::storage::{File, Position};

/// A frame that the walk returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Position of the frame.
    pub position: Position,
    /// End of the frame.
    pub end: Position,
    /// First offset and next offset of the batch. `None` for a marker.
    pub offsets: Option<(Offset, Offset)>,
}

/// Walks a whole file as recovery does and resumes the search after every fault.
///
/// # Errors
/// I/O errors of the file.
pub fn walk(file: &dyn File, tag: LogTag, deep: bool) -> io::Result<Vec<Span>> {
    let depth = if deep { Depth::Full } else { Depth::Headers };
    let mut spans = Vec::new();
    let mut walk = Walk::new(file, tag, depth, FIRST_FRAME, file.len()?, None);
    while let Some(walked) = walk.next_valid()? {
        let offsets = walked.batch.map(|batch| (batch.base_offset, batch.end()));
        spans.push(Span { position: walked.position, end: walked.end(), offsets });
    }
    Ok(spans)
}

/// The index of a file. `None` if the file does not end in a valid footer.
///
/// # Errors
/// I/O errors of the file.
pub fn index_of(file: &dyn File, tag: LogTag) -> io::Result<Option<Vec<IndexEntry>>> {
    Ok(load_sealed(file, tag)?.ok().map(|(_, index)| index))
}

/// The index entries from which a search by offset and a search by time start.
#[must_use]
pub fn search(
    index: &[IndexEntry],
    offset: Offset,
    time: TimestampMs,
) -> (Option<IndexEntry>, Option<IndexEntry>) {
    (entry_for_offset(index, offset), entry_for_time(index, time))
}

/// Decodes the producers at the beginning of `bytes`. Returns them and their new encoding.
#[must_use]
pub fn producers(bytes: &[u8]) -> Option<(ProducerTable, Vec<u8>)> {
    let table: ProducerTable = FieldReader::new(bytes).get("producers").ok()?;
    let mut out = FieldWriter::new();
    out.put(&table);
    Some((table, out.into_bytes()))
}
