//! A file with patches that exist only in memory.
//!
//! A repair uses it to verify a change before anything is written to disk.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;

use tidelog_wire::lengths::{narrow, wide};

use crate::storage::{File, Position};

/// Source of the bytes of a patch.
#[derive(Clone, Debug)]
pub(super) enum Source {
    /// New bytes.
    Bytes(Vec<u8>),
    /// The same range of another copy.
    Copy(Arc<dyn File>),
}

/// A file with patches.
#[derive(Clone, Debug)]
pub(super) struct PatchedFile {
    file: Arc<dyn File>,
    len: u64,
    /// Patches by their first byte. They do not overlap.
    patches: BTreeMap<u64, (u64, Source)>,
}

impl PatchedFile {
    pub(super) fn new(file: Arc<dyn File>, len: u64) -> Self {
        Self { file, len, patches: BTreeMap::new() }
    }

    /// Patches a range. It must not overlap another patch. Extends the file if needed.
    pub(super) fn put(&mut self, bytes: &Range<u64>, source: Source) {
        if bytes.start < bytes.end {
            self.len = self.len.max(bytes.end);
            self.patches.insert(bytes.start, (bytes.end, source));
        }
    }

    pub(super) fn cut(&mut self, len: u64) {
        self.len = len;
    }
}

impl File for PatchedFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn read_at(&self, position: Position, buf: &mut [u8]) -> io::Result<()> {
        let from = position.get();
        let until = position.get().saturating_add(wide(buf.len()));
        if until > self.len {
            return Err(ErrorKind::UnexpectedEof.into());
        }

        let own_end = self.file.len()?.clamp(from, until);
        let own = narrow(own_end - from);
        if let Some(own) = buf.get_mut(..own) {
            self.file.read_at(position, own)?;
        }

        for (start, (end, source)) in self.patches.range(..until) {
            let overlap = from.max(*start)..until.min(*end);
            if overlap.start >= overlap.end {
                continue;
            }

            let place = narrow(overlap.start - from)..narrow(overlap.end - from);
            let Some(part) = buf.get_mut(place) else { continue };
            match source {
                Source::Copy(copy) => copy.read_at(Position(overlap.start), part)?,
                Source::Bytes(bytes) => {
                    let within = narrow(overlap.start - *start)..narrow(overlap.end - *start);
                    part.copy_from_slice(bytes.get(within).ok_or(ErrorKind::UnexpectedEof)?);
                }
            }
        }
        Ok(())
    }

    fn write_at(&self, _: Position, _: &[&[u8]]) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync(&self) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn refused(&self, range: Range<u64>) -> Option<String> {
        let mut at = range.start;
        for (start, (end, _)) in self.patches.range(..range.end) {
            let refused = if at < *start { self.file.refused(at..*start) } else { None };
            if refused.is_some() {
                return refused;
            }
            at = at.max(*end);
        }
        if at < range.end { self.file.refused(at..range.end) } else { None }
    }
}
