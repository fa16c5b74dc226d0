//! Copies a sealed segment into the archive.
//!
//! 1. If the manifest is valid, and its pieces exist with their lengths, the segment is already archived.
//! 2. Read the file piece by piece. Verify its frames, so that damage on this node's disk does not reach
//!    the archive. Store each piece and read it back. A piece that an earlier upload stored is only read.
//! 3. Store the manifest and read it back.
//! 4. List the pieces once more. If some are missing, another process is removing the segment. Then
//!    delete the manifest.
//!
//! An upload that ends anywhere leaves pieces without a manifest, and the next one continues with them.
//! Only a crash between steps 3 and 4 during a removal leaves a manifest without pieces. The owner of the
//! log finds that segment in its next listing, and removes it again.
//!
//! Not here: which segments to upload, and at which speed (`tidelog-consensus`).

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_engine::replica::{CopyCheck, SegmentFile};

use crate::archive::Archive;
use crate::digest::Digest;
use crate::error::ArchiveError;
use crate::lengths::wide;
use crate::manifest::Manifest;
use crate::names::{ArchivedSegment, PIECE_BYTES};
use crate::objects::ObjectError;

impl From<&SegmentFile> for ArchivedSegment {
    fn from(file: &SegmentFile) -> Self {
        let SegmentFile { log, base, end, chain_start, chain_end, .. } = *file;
        Self { log, base, end, chain_start, chain_end }
    }
}

impl Archive {
    /// Copies the sealed segment file `segment` into the archive. On return, its manifest exists, and
    /// every piece was read back. Returns quickly if the segment is already archived.
    ///
    /// `read(range)` returns these bytes of the local file. Ranges are in order and have at most
    /// [`PIECE_BYTES`], so the caller can limit the speed there. Needs up to about 40 MiB of memory.
    /// Between two waits, it computes for some milliseconds per piece.
    ///
    /// # Errors
    /// In all cases the segment is not archived, and the stored pieces are kept for the next upload.
    /// - [`ArchiveError::Object`]: an operation on the store failed.
    /// - [`ArchiveError::Damaged`]: the store returned other bytes than it received.
    /// - [`ArchiveError::Unreadable`]: `read` failed.
    /// - [`ArchiveError::Unfit`]: the local file is damaged, or not sealed. Use another replica.
    /// - [`ArchiveError::Removed`]: another process removes the segment from the archive.
    pub async fn upload<F>(
        &self,
        segment: &SegmentFile,
        read: impl FnMut(Range<u64>) -> F + Send,
    ) -> Result<ArchivedSegment, ArchiveError>
    where
        F: Future<Output = io::Result<Bytes>> + Send,
    {
        let archived = ArchivedSegment::from(segment);
        match self.manifest(&archived).await {
            Ok(manifest) if self.has_pieces(&manifest).await? => return Ok(archived),
            // A damaged manifest is replaced, and so is a missing or truncated piece.
            Ok(_)
            | Err(ArchiveError::Object(ObjectError::Missing { .. } | ObjectError::TooLong { .. }))
            | Err(ArchiveError::Manifest { .. }) => {}
            Err(error) => return Err(error),
        }
        self.mark().await?;
        let manifest = self.upload_pieces(segment, read).await?;
        let name = self.names.manifest(&archived);
        self.store(&name, &manifest.encode()).await?;
        if !self.has_pieces(&manifest).await? {
            self.objects.delete(&name).await?;
            return Err(ArchiveError::Removed { log: archived.log, base: archived.base });
        }
        Ok(archived)
    }

    /// Stores all pieces that are missing, and reads all of them back.
    async fn upload_pieces<F>(
        &self,
        segment: &SegmentFile,
        mut read: impl FnMut(Range<u64>) -> F + Send,
    ) -> Result<Manifest, ArchiveError>
    where
        F: Future<Output = io::Result<Bytes>> + Send,
    {
        let archived = ArchivedSegment::from(segment);
        let (log, base) = (segment.log, segment.base);
        let unreadable = |source| ArchiveError::Unreadable { log, base, source: Arc::new(source) };
        let unfit = |fault| ArchiveError::Unfit { log, base, fault };
        let stored = self.objects.list(&self.names.pieces(&archived)).await?;
        let mut check = CopyCheck::new(self.cluster(), *segment);
        let mut pieces = Vec::new();
        let mut at = 0_u64;
        for number in 0.. {
            let end = at.saturating_add(PIECE_BYTES).min(segment.len);
            if at >= end {
                break;
            }
            let piece = read(at..end).await.map_err(unreadable)?;
            if wide(piece.len()) != end.saturating_sub(at) {
                return Err(unreadable(io::ErrorKind::UnexpectedEof.into()));
            }
            check.take(&piece).map_err(unfit)?;
            let digest = Digest::of(&piece);
            let name = self.names.piece(&archived, number, digest);
            let is_stored = stored.binary_search_by(|object| object.name.as_str().cmp(&name)).is_ok();
            if !is_stored || !self.has(&name, &piece).await? {
                self.store(&name, &piece).await?;
            }
            pieces.push(digest);
            at = end;
        }
        let times = check.finish().map_err(unfit)?;
        Ok(Manifest::new(segment, times, pieces))
    }

    /// Whether the object exists and has exactly this content.
    async fn has(&self, name: &str, content: &Bytes) -> Result<bool, ArchiveError> {
        match self.objects.get(name, wide(content.len())).await {
            Ok(found) => Ok(found == *content),
            Err(ObjectError::Missing { .. } | ObjectError::TooLong { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether the store lists every piece of a manifest, with its length.
    async fn has_pieces(&self, manifest: &Manifest) -> Result<bool, ArchiveError> {
        let stored = self.objects.list(&self.names.pieces(&manifest.segment)).await?;
        let mut expected = (0..).zip(&manifest.pieces);
        Ok(expected.all(|(number, digest)| {
            let name = self.names.piece(&manifest.segment, number, *digest);
            let place = stored.binary_search_by(|object| object.name.as_str().cmp(&name)).ok();
            place
                .and_then(|place| stored.get(place))
                .is_some_and(|piece| piece.len == manifest.piece_len(number))
        }))
    }
}
