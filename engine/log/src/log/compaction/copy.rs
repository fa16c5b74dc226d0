//! The form in which a replica sends a sealed (complete) segment to another replica, for a merge. A merge
//! repairs a compacted segment by combining the intact parts of two files (`super::merging`).
//!
//! The receiver wants every intact frame (stored batch), even of a damaged file. It must also know how far
//! the sender had compacted the log. So the copy has the header and the frames with all their damage, and
//! then this trailer:
//!
//! | at | size | field  | meaning                                                               |
//! |---:|-----:|--------|-----------------------------------------------------------------------|
//! |  0 |    8 | `keys` | the sender had compacted the keys up to here before it opened the file |
//! |  8 |    8 | `end`  | offset after the last record of the segment                           |
//! | 16 |    4 | crc32c | of bytes 0..16                                                        |
//!
//! The numbers are little-endian. The receiver keeps the copy and the trailer in a temporary file of its log.
//! After a crash, recovery removes that file.

use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use tidelog_wire::fields::{Field, FieldReader};
use tidelog_wire::ids::Offset;
use tidelog_wire::lengths::{narrow, wide};

use super::CompactionError;
use super::frames::Frames;
use super::output::create_anew;
use crate::locks::Arc;
use crate::log::error::LogError;
use crate::log::shared::SharedLog;
use crate::segment;
use crate::segment::header::SegmentHeader;
use crate::storage::open_files::OpenSegment;
use crate::storage::{File, Position, Storage};

const TRAILER_BYTES: usize = 20;
/// Longest copy that is accepted, as in the manifest of a snapshot.
const COPY_BYTES_MAX: u64 = 16 << 30;

/// A segment that this replica sends. Its file is open, so a compaction does not change it.
#[derive(Debug)]
pub struct ServedCopy {
    source: Arc<OpenSegment>,
    file_bytes: u64,
    trailer: Bytes,
}

impl ServedCopy {
    /// Opens the sealed segment that contains `at`. `None` if there is none.
    pub(crate) fn open(shared: &SharedLog, at: Offset) -> Result<Option<Self>, CompactionError> {
        let keys = shared.compacted().keys;
        let Some(Frames { segment, source, .. }) = Frames::begin(shared, at)? else { return Ok(None) };
        let (end, Position(file_bytes)) = segment.end();
        // After the end of the session, a repair may have put a file here that is compacted less far.
        let is_open = shared.core.sessions.while_open(shared.id, shared.session, || ()).is_some();
        Ok((is_open && at < end).then(|| Self { source, file_bytes, trailer: trailer(keys, end) }))
    }

    /// Length in bytes, with the trailer.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.file_bytes + wide(TRAILER_BYTES)
    }

    /// Reads up to `bytes_max` bytes at `position`. Blocks that the disk refuses arrive as damage.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn read(&self, position: u64, bytes_max: usize) -> io::Result<Bytes> {
        if let Some(from) = position.checked_sub(self.file_bytes) {
            let rest = self.trailer.slice(narrow(from).min(TRAILER_BYTES)..);
            return Ok(rest.slice(..rest.len().min(bytes_max)));
        }

        let len = narrow(self.file_bytes - position).min(bytes_max);
        Ok(self.source.file.read(Position(position), len)?.into())
    }
}

fn trailer(keys: Offset, end: Offset) -> Bytes {
    ((keys, end), crc32c::crc32c(&(keys, end).to_bytes())).to_bytes()
}

/// What the trailer of a copy says.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trailer {
    pub(super) keys: Offset,
    pub(super) end: Offset,
    /// Where the trailer begins.
    pub(super) file_end: Position,
}

/// A segment that another replica sends. Dropping it removes its file.
#[derive(Debug)]
pub struct FetchedCopy {
    storage: Arc<dyn Storage>,
    path: PathBuf,
    file: Arc<dyn File>,
    bytes: u64,
}

impl FetchedCopy {
    /// Creates an empty file with the temporary name of this offset.
    pub(super) fn create(shared: &SharedLog, name: Offset) -> Result<Self, LogError> {
        let storage = Arc::clone(&shared.core.storage);
        let path = shared.path.join(segment::temporary_name(name));
        match shared.create_dir().and_then(|()| create_anew(storage.as_ref(), &path)) {
            Ok(file) => Ok(Self { storage, path, file, bytes: 0 }),
            Err(source) => Err(LogError::Io { path, action: "create the copy of a segment", source }),
        }
    }

    /// Appends the next bytes of a [`ServedCopy`], without a sync.
    ///
    /// # Errors
    /// [`LogError::Io`], also if no segment is that long. The log is unchanged.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), LogError> {
        let at = Position(self.bytes);
        self.bytes = self.bytes.saturating_add(wide(bytes.len()));
        let written = match self.bytes <= COPY_BYTES_MAX {
            true => self.file.write_at(at, &[bytes]),
            false => Err(io::ErrorKind::FileTooLarge.into()),
        };
        written.map_err(|source| LogError::Io {
            path: self.path.clone(),
            action: "write the copy of a segment",
            source,
        })
    }

    pub(super) fn file(&self) -> &dyn File {
        self.file.as_ref()
    }

    /// The header and the trailer. `None` if one of them is invalid.
    pub(super) fn describe(&self) -> io::Result<Option<(SegmentHeader, Trailer)>> {
        let Some(file_end) = self.bytes.checked_sub(wide(TRAILER_BYTES)).map(Position) else {
            return Ok(None);
        };
        let bytes = self.file.read(file_end, TRAILER_BYTES)?;
        let fields = FieldReader::new(&bytes).get::<(Offset, Offset)>("trailer").ok();
        let Some((keys, end)) = fields.filter(|(keys, end)| trailer(*keys, *end) == bytes) else {
            return Ok(None);
        };
        Ok(segment::read_header(self.file())?.map(|header| (header, Trailer { keys, end, file_end })))
    }
}

impl Drop for FetchedCopy {
    fn drop(&mut self) {
        // If this fails, the next opening of the log removes it.
        if let Err(error) = self.storage.remove(&self.path) {
            tracing::debug!(path = %self.path.display(), %error, "cannot remove the copy of a segment");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_trailer_never_change() {
        let fields = [2, 1, 0, 0, 0, 0, 0, 0, 4, 3, 0, 0, 0, 0, 0, 0];
        let expected = [&fields[..], &crc32c::crc32c(&fields).to_le_bytes()].concat();
        assert_eq!(trailer(Offset(0x0102), Offset(0x0304)), expected);
    }
}
