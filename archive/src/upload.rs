//! Copies a sealed segment into the archive.
//!
//! 1. Read the file piece by piece. Verify its frames, so that damage on this node's disk does not reach
//!    the archive. Store each piece and read it back. A piece that an earlier upload stored is only read.
//! 2. Store the manifest and read it back.
//! 3. List the pieces once more. If some are missing, another process is removing the segment. Then
//!    delete the manifest.
//!
//! So an upload also repairs a damaged copy. [`Archive::verify`] shows whether one is needed.
//!
//! An upload that ends anywhere leaves pieces without a manifest, and the next one continues with them.
//! Only a crash between steps 2 and 3 during a removal leaves a manifest without pieces. The owner of the
//! log finds that segment in its next listing, and removes it again.
//!
//! Not here: which segments to upload, and at which speed (`tidelog-consensus`).

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_engine::replica::{CopyCheck, SegmentFile};
use tidelog_wire::ids::Offset;
use tidelog_wire::lengths::wide;

use crate::archive::Archive;
use crate::digest::Digest;
use crate::error::ArchiveError;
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
    /// every piece was read back. `compacted_to` goes into the manifest.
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
        compacted_to: Offset,
        read: impl FnMut(Range<u64>) -> F + Send,
    ) -> Result<Manifest, ArchiveError>
    where
        F: Future<Output = io::Result<Bytes>> + Send,
    {
        let manifest = Manifest { compacted_to, ..self.upload_pieces(segment, read).await? };
        let name = self.names.manifest(&manifest.segment);
        self.store(&name, &manifest.encode()).await?;
        match self.check_lengths(&manifest).await {
            Err(error) if error.is_loss() => {
                self.objects.delete(&name).await?;
                Err(ArchiveError::Removed { log: segment.log, base: segment.base })
            }
            checked => checked.map(|()| manifest),
        }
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
}
