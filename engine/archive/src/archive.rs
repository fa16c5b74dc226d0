//! The archive of one cluster: reads, verifies and removes the segments that it has in an object store.
//!
//! An archived segment consists of several objects: its pieces of up to 8 MiB, and a manifest that lists the
//! pieces. A store cannot delete them atomically, and another process may upload the same segment during a
//! removal. Even then, no manifest may stay without its pieces.
//!
//! So a removal deletes the manifest, then the pieces, and then the manifest again. If the uploader stored
//! its manifest before the second deletion, that deletion removes it. Otherwise the uploader looks for the
//! pieces afterwards, and finds them missing ([`Archive::upload`]).
//!
//! Not here: listings (`crate::inventory`), checkpoints (`crate::checkpoints`) and backups (`crate::backup`).

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_engine::replica::{CopyCheck, SegmentFile};
use tidelog_wire::ids::{Chain, ClusterId, LogId, Offset};
use tidelog_wire::lengths::{narrow, wide};

use crate::digest::Digest;
use crate::error::ArchiveError;
use crate::history::{histories, history_up_to};
use crate::manifest::{MANIFEST_BYTES_MAX, Manifest};
use crate::names::{ArchiveId, ArchivedSegment, Names, PIECE_BYTES, parse_archive};
use crate::objects::{ObjectError, Objects};

/// Content of the marker of a cluster.
const MARKER: &[u8] = b"This cluster has an archive here. See docs/formats/archive.md of tidelog.\n";

/// How thoroughly [`Archive::verify`] checks a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckDepth {
    /// The manifest is valid, and the store lists each piece with its length.
    Lengths,
    /// Each piece is read, and has its digest.
    Contents,
}

/// The archive of one cluster in an object store. It remembers nothing: each answer comes from the store.
#[derive(Clone, Debug)]
pub struct Archive {
    pub(crate) objects: Arc<dyn Objects>,
    pub(crate) names: Names,
}

impl Archive {
    /// The archive `id`. Does not access the store: see [`Archive::check`].
    #[must_use]
    pub fn new(objects: Arc<dyn Objects>, id: ArchiveId) -> Self {
        Self { objects, names: Names { id } }
    }

    /// The name of this archive in the store.
    #[must_use]
    pub const fn id(&self) -> ArchiveId {
        self.names.id
    }

    /// The cluster id in the frames of its segments.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.names.id.cluster
    }

    /// Checks that this process can list, store and read objects. So a caller can tell an outage from a
    /// failure of one object. Stores the marker of the cluster, a small object which shows that the cluster
    /// uses this store.
    ///
    /// # Errors
    /// [`ArchiveError::Object`]: the first operation that failed.
    pub async fn check(&self) -> Result<(), ArchiveError> {
        self.objects.list(&self.names.groups()).await?;
        self.store(&self.names.marker(), &Bytes::from_static(MARKER)).await
    }

    /// The archives in this store, sorted. Lists all objects, so no lost object hides an archive.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn all_in(objects: &dyn Objects) -> Result<BTreeSet<ArchiveId>, ArchiveError> {
        Ok(objects.list("").await?.iter().filter_map(|object| parse_archive(&object.name)).collect())
    }

    /// The archived segments of a log as one history without gaps, in order. Empty if there is none.
    ///
    /// After an unsafe recovery of a raft group, the archive may contain two histories of a log. This returns
    /// the history that [`Archive::newest_end`] chooses, and only its segments after the last gap.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn segments(&self, log: LogId) -> Result<Vec<ArchivedSegment>, ArchiveError> {
        let all = self.all_segments(log).await?;
        let end = self.newest_end(&all).await?;
        Ok(end.map(|end| history_up_to(all, end)).unwrap_or_default())
    }

    /// The last offset and chain of the history whose last record was appended latest. `segments` belong to
    /// one log, and are sorted. A history whose last manifest is damaged counts as the oldest.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn newest_end(
        &self,
        segments: &[ArchivedSegment],
    ) -> Result<Option<(Offset, Chain)>, ArchiveError> {
        let mut neighbours = segments.iter().zip(segments.iter().skip(1));
        if neighbours.all(|(one, next)| one.end <= next.base) {
            return Ok(segments.last().map(|last| (last.end, last.chain_end)));
        }

        let mut newest = None;
        for last in histories(segments.to_vec()).iter().filter_map(|history| history.last()) {
            let appended = match self.manifest(last).await {
                Ok(manifest) => Some(manifest.appended.last),
                Err(error) if error.is_loss() => None,
                Err(error) => return Err(error),
            };
            newest = newest.max(Some((appended, (last.end, last.chain_end))));
        }
        Ok(newest.map(|(_, end)| end))
    }

    /// All archived segments of a log, of every history, sorted by base offset.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn all_segments(&self, log: LogId) -> Result<Vec<ArchivedSegment>, ArchiveError> {
        Ok(self.stored_log(log).await?.segments)
    }

    /// Bytes of all archived segments of a log.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn bytes(&self, log: LogId) -> Result<u64, ArchiveError> {
        Ok(self.piece_bytes(Some(log)).await?.into_values().fold(0, u64::saturating_add))
    }

    /// The manifest of a segment.
    ///
    /// # Errors
    /// [`ArchiveError::Object`]. [`ArchiveError::Manifest`]: it is damaged, or of a newer format.
    pub async fn manifest(&self, segment: &ArchivedSegment) -> Result<Manifest, ArchiveError> {
        self.manifest_in(self.names.manifest(segment), segment).await
    }

    /// Keeps the archived copy of a segment readable for older backups, before a compacted copy replaces its
    /// manifest. An upload deletes no piece, so storing the old manifest under another name is enough.
    ///
    /// # Errors
    /// [`ArchiveError::Object`], [`ArchiveError::Damaged`]: repeat the call before the upload.
    pub async fn keep_replaced(&self, manifest: &Manifest) -> Result<(), ArchiveError> {
        let compacted_to = manifest.frames.map_or(Offset::ZERO, |_| manifest.compacted_to);
        self.store(&self.names.replaced(&manifest.segment, compacted_to), &manifest.encode()).await
    }

    /// The manifest of a segment for a backup that ends at `end`: the manifest of the newest copy that was
    /// not compacted beyond `end`. A later copy may lack records that the backup needs. If there is no such
    /// copy, the current manifest.
    ///
    /// # Errors
    /// As [`Archive::manifest`].
    pub async fn manifest_as_of(
        &self,
        segment: &ArchivedSegment,
        end: Offset,
    ) -> Result<Manifest, ArchiveError> {
        let current = self.manifest(segment).await?;
        if current.frames.is_none() || current.compacted_to <= end {
            return Ok(current);
        }

        let stored = self.objects.list(&self.names.pieces(segment)).await?;
        let last = self.names.replaced(segment, end);
        let found = stored.into_iter().rfind(|object| object.name.ends_with(".json") && object.name <= last);
        let Some(found) = found else { return Ok(current) };
        match self.manifest_in(found.name, segment).await {
            Err(error) if error.is_loss() => Ok(current),
            replaced => replaced,
        }
    }

    async fn manifest_in(&self, object: String, segment: &ArchivedSegment) -> Result<Manifest, ArchiveError> {
        let bytes = self.objects.get(&object, MANIFEST_BYTES_MAX).await?;
        Manifest::decode(&bytes, segment).map_err(|fault| ArchiveError::Manifest { object, fault })
    }

    /// Piece `number` of a segment file, from 0, verified with its digest.
    ///
    /// # Errors
    /// [`ArchiveError::Object`]. [`ArchiveError::Damaged`]: the object has other content, or the manifest
    /// has no such piece. Nothing is returned.
    pub async fn piece(&self, manifest: &Manifest, number: u32) -> Result<Bytes, ArchiveError> {
        let place = usize::try_from(number).ok();
        let Some(digest) = place.and_then(|place| manifest.pieces.get(place)) else {
            let object = self.names.manifest(&manifest.segment);
            let found = manifest.pieces.len().to_string();
            let what = "the number of its pieces";
            let expected = format!("more than {number}");
            return Err(ArchiveError::Damaged { object, what, expected, found });
        };

        let name = self.names.piece(&manifest.segment, number, *digest);
        let len = manifest.piece_len(number);
        let piece = self.objects.get(&name, len).await?;
        same("its length", &name, &len, &wide(piece.len()))?;
        same("its SHA-256", &name, digest, &Digest::of(&piece))?;
        Ok(piece)
    }

    /// The bytes at these `positions` of a segment file. They lie within one piece, and are not empty. Only a whole
    /// piece is verified with its digest, so the caller must verify a part of one.
    pub(crate) async fn range(
        &self,
        manifest: &Manifest,
        positions: Range<u64>,
    ) -> Result<Bytes, ArchiveError> {
        let piece = manifest.piece_around(positions.start);
        let number = u32::try_from(piece.start / PIECE_BYTES).unwrap_or(u32::MAX);
        let within = positions.start - piece.start..positions.end - piece.start;
        if positions != piece
            && let Some(digest) = manifest.pieces.get(narrow(number.into()))
        {
            let name = self.names.piece(&manifest.segment, number, *digest);
            match self.objects.get_range(&name, within.clone()).await {
                Ok(bytes) if wide(bytes.len()) == within.end - within.start => return Ok(bytes),
                // The object may be too short. The whole piece shows what is wrong.
                Ok(_) | Err(ObjectError::Rejected { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(self.piece(manifest, number).await?.slice(narrow(within.start)..narrow(within.end)))
    }

    /// Checks the copy of a segment against the store. Returns its manifest. Needs the memory of one piece.
    ///
    /// # Errors
    /// If [`ArchiveError::is_loss`], the copy is missing or damaged. After any other error, that is unknown.
    pub async fn verify(
        &self,
        segment: &ArchivedSegment,
        check: CheckDepth,
    ) -> Result<Manifest, ArchiveError> {
        let manifest = self.manifest(segment).await?;
        match check {
            CheckDepth::Lengths => self.check_lengths(&manifest).await?,
            CheckDepth::Contents => {
                for (number, _) in (0..).zip(&manifest.pieces) {
                    self.piece(&manifest, number).await?;
                }
            }
        }
        Ok(manifest)
    }

    /// Checks that the store lists every piece of a manifest, with its length.
    pub(crate) async fn check_lengths(&self, manifest: &Manifest) -> Result<(), ArchiveError> {
        let stored = self.objects.list(&self.names.pieces(&manifest.segment)).await?;
        for (number, digest) in (0..).zip(&manifest.pieces) {
            let object = self.names.piece(&manifest.segment, number, *digest);
            let place = stored.binary_search_by(|piece| piece.name.cmp(&object)).ok();
            let Some(piece) = place.and_then(|place| stored.get(place)) else {
                return Err(ObjectError::Missing { object }.into());
            };
            same("its length", &object, &manifest.piece_len(number), &piece.len)?;
        }
        Ok(())
    }

    /// Removes a segment: first its manifest, then its pieces. Succeeds if it is not in the archive.
    ///
    /// # Errors
    /// [`ArchiveError::Object`]: some objects may be left. Repeat the call. Without its manifest, the
    /// segment does not count as archived.
    pub async fn remove(&self, segment: &ArchivedSegment) -> Result<(), ArchiveError> {
        let manifest = self.names.manifest(segment);
        self.objects.delete(&manifest).await?;
        self.delete_all(&self.names.pieces(segment)).await?;
        // An upload that did not notice the removal may have stored it again.
        Ok(self.objects.delete(&manifest).await?)
    }

    pub(crate) async fn delete_all(&self, folder: &str) -> Result<(), ArchiveError> {
        for object in self.objects.list(folder).await? {
            self.objects.delete(&object.name).await?;
        }
        Ok(())
    }

    /// Stores an object and reads it back.
    pub(crate) async fn store(&self, name: &str, content: &Bytes) -> Result<(), ArchiveError> {
        self.objects.put(name, content.clone()).await?;
        let found = self.objects.get(name, wide(content.len())).await?;
        same_content(name, content, &found)
    }
}

pub(crate) fn same_content(object: &str, expected: &[u8], found: &[u8]) -> Result<(), ArchiveError> {
    if expected == found {
        return Ok(());
    }
    same("its length", object, &expected.len(), &found.len())?;
    same("its SHA-256", object, &Digest::of(expected), &Digest::of(found))
}

/// Checks a property of an object.
pub(crate) fn same<T: PartialEq + ToString>(
    what: &'static str,
    object: &str,
    expected: &T,
    found: &T,
) -> Result<(), ArchiveError> {
    if expected == found {
        return Ok(());
    }

    let expected = expected.to_string();
    let found = found.to_string();
    Err(ArchiveError::Damaged { object: object.to_owned(), what, expected, found })
}

// Copies a sealed segment into the archive.
//
// 1. Read the file piece by piece. Verify its frames, so that damage on this node's disk does not reach
//    the archive. Store each piece and read it back. A piece that an earlier upload stored is only read.
// 2. Store the manifest and read it back.
// 3. List the pieces once more. If some are missing, another process is removing the segment. Then
//    delete the manifest.
//
// So an upload also repairs a damaged copy. `Archive::verify` shows whether one is needed.
//
// An upload that ends anywhere leaves pieces without a manifest, and the next one continues with them. Only a
// crash between steps 2 and 3 during a removal leaves a manifest without pieces. The node that archives the
// log finds that segment in its next listing, and removes it again.
//
// Not here: which segments to upload, and at which speed (`tidelog-node`).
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
        let log = segment.log;
        let base = segment.base;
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
