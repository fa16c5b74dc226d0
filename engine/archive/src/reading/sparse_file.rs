//! Lets the engine read an archived segment file of which only some ranges were downloaded.
//!
//! The engine reads files synchronously and cannot wait for a download. So it reads this sparse file like a
//! local file. The ranges come from the cache, or were downloaded for this read. If the engine needs other
//! bytes, the read fails, and [`missing_range`] says which bytes it needs. The caller downloads these bytes,
//! adds them and repeats the call.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tidelog_engine::storage::{File, Position};
use tidelog_wire::lengths::{narrow, wide};

use super::cache::Cache;
use super::fetching::{Download, covered_until};
use crate::manifest::Manifest;

/// A read needs these positions. The first one is not here.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the bytes {0:?} are not here")]
struct MissingBytes(Range<u64>);

/// The positions that a failed read needs.
pub(super) fn missing_range(error: &io::Error) -> Option<Range<u64>> {
    error.get_ref()?.downcast_ref::<MissingBytes>().map(|missing| missing.0.clone())
}

/// A segment file with some of its bytes.
#[derive(Debug)]
pub(super) struct SparseFile {
    manifest: Arc<Manifest>,
    /// `None` if the file may have only whole pieces from the store.
    cache: Option<Arc<Cache>>,
    downloads: Vec<Download>,
    has_read_parts: AtomicBool,
}

impl SparseFile {
    pub(super) fn new(manifest: Arc<Manifest>, cache: Arc<Cache>) -> Self {
        Self { manifest, cache: Some(cache), downloads: Vec::new(), has_read_parts: AtomicBool::new(false) }
    }

    pub(super) fn add(&mut self, download: Download) {
        self.downloads.push(download);
    }

    pub(super) fn downloaded_bytes(&self) -> u64 {
        self.downloads.iter().map(|download| wide(download.bytes.len())).sum()
    }

    /// The first of `positions` that is not here, or a later one if all are.
    pub(super) fn present_until(&self, positions: &Range<u64>) -> u64 {
        let cached = self.cache.iter().flat_map(|cache| cache.ranges(&self.manifest.segment, positions));
        covered_until(positions.start, cached.chain(self.downloads.iter().map(Download::range)).collect())
    }

    /// Whether a read has used a part of a piece. No digest has verified such a part.
    pub(super) fn has_read_parts(&self) -> bool {
        self.has_read_parts.load(Ordering::Relaxed)
    }

    /// Drops all bytes, and ignores the cache from now on. The caller adds only whole pieces.
    pub(super) fn require_digests(&mut self) {
        self.cache = None;
        self.downloads.clear();
        self.has_read_parts = AtomicBool::new(false);
    }

    pub(super) const fn requires_digests(&self) -> bool {
        self.cache.is_none()
    }

    /// Fills `buf` from `position` on, at most up to the end of the range there. Returns that range.
    fn read_range(&self, position: u64, buf: &mut [u8]) -> Option<Range<u64>> {
        let Some(download) = self.downloads.iter().find(|download| download.range().contains(&position))
        else {
            return self.cache.as_ref()?.read(&self.manifest.segment, position, buf);
        };
        let bytes = download.bytes.get(narrow(position - download.start)..)?;
        let len = bytes.len().min(buf.len());
        buf.get_mut(..len)?.copy_from_slice(bytes.get(..len)?);
        Some(download.range())
    }
}

impl File for SparseFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.manifest.len)
    }

    fn read_at(&self, position: Position, buf: &mut [u8]) -> io::Result<()> {
        let end = position.get().saturating_add(wide(buf.len()));
        if end > self.manifest.len {
            return Err(ErrorKind::UnexpectedEof.into());
        }

        let mut at = position.get();
        while at < end {
            let rest = buf.get_mut(narrow(at - position.get())..).unwrap_or_default();
            let range = self.read_range(at, rest).ok_or_else(|| io::Error::other(MissingBytes(at..end)))?;
            self.has_read_parts.fetch_or(range != self.manifest.piece_around(at), Ordering::Relaxed);
            at = range.end;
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
        Ok(())
    }
}
