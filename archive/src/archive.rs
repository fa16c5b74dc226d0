//! The archive of one cluster: what it contains, and how segments are read and removed.
//!
//! **Removing a segment** deletes its manifest first, then its pieces, then its manifest again. Another
//! process may be uploading the same segment. It either stored its manifest before the second deletion,
//! or it looks for the pieces after that and finds them missing (`crate::upload`). So no manifest stays
//! without its pieces.
//!
//! Not here: uploads (`crate::upload`) and checkpoints (`crate::checkpoints`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tidelog_wire::ids::{ClusterId, LogId};

use crate::digest::Digest;
use crate::error::ArchiveError;
use crate::history::histories;
use crate::lengths::wide;
use crate::manifest::{MANIFEST_BYTES_MAX, Manifest};
use crate::names::{ArchivedSegment, CLUSTERS, Names, parse_marker};
use crate::objects::Objects;

/// Content of the marker of a cluster.
const MARKER: &[u8] = b"This cluster has an archive here. See docs/formats/archive.md of tidelog.\n";

/// The archive of one cluster in an object store. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Archive {
    pub(crate) objects: Arc<dyn Objects>,
    pub(crate) names: Names,
    /// Whether this process has stored the marker of the cluster.
    marked: Arc<AtomicBool>,
}

impl Archive {
    /// The archive of `cluster`. Does not access the store: see [`Archive::check`].
    #[must_use]
    pub fn new(objects: Arc<dyn Objects>, cluster: ClusterId) -> Self {
        Self { objects, names: Names { cluster }, marked: Arc::default() }
    }

    /// The cluster.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.names.cluster
    }

    /// Checks that this process can list, store and read objects. Call it at the start, so that an
    /// operator sees a wrong URL or wrong credentials at once. Stores the marker of the cluster.
    ///
    /// # Errors
    /// [`ArchiveError::Object`]: the first operation that failed.
    pub async fn check(&self) -> Result<(), ArchiveError> {
        self.objects.list(&self.names.groups()).await?;
        self.marked.store(false, Ordering::Relaxed);
        self.mark().await?;
        let name = self.names.marker();
        let found = self.objects.get(&name, wide(MARKER.len())).await?;
        same_content(&name, MARKER, &found)
    }

    /// The clusters that have an archive in this store, sorted.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn clusters(objects: &dyn Objects) -> Result<Vec<ClusterId>, ArchiveError> {
        let markers = objects.list(CLUSTERS).await?;
        Ok(markers.iter().filter_map(|marker| parse_marker(&marker.name)).collect())
    }

    /// The logs with at least one archived segment, sorted.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn logs(&self) -> Result<Vec<LogId>, ArchiveError> {
        let segments = self.listed(&self.names.logs()).await?;
        let logs: BTreeSet<LogId> = segments.iter().map(|segment| segment.log).collect();
        Ok(logs.into_iter().collect())
    }

    /// The archived segments of a log as one history without gaps, in order. Empty if there is none.
    ///
    /// After an unsafe recovery of a group, the archive may contain two histories of a log. This returns
    /// the one whose last record was appended latest. The other one stays in the archive, and
    /// [`Archive::all_segments`] lists its segments. The same holds for segments before a gap.
    ///
    /// # Errors
    /// [`ArchiveError::Object`]. [`ArchiveError::Manifest`]: there are several histories, and a manifest
    /// that is needed to choose one is damaged.
    pub async fn segments(&self, log: LogId) -> Result<Vec<ArchivedSegment>, ArchiveError> {
        self.newest_of(histories(self.all_segments(log).await?)).await
    }

    /// As [`Archive::segments`], but prefers the histories whose first segment `is_early`. So a restore up to
    /// an offset or a time finds the records before a gap.
    ///
    /// # Errors
    /// As [`Archive::segments`].
    pub async fn segments_since(
        &self,
        log: LogId,
        is_early: impl Fn(&Manifest) -> bool + Send,
    ) -> Result<Vec<ArchivedSegment>, ArchiveError> {
        let (all, mut early) = (histories(self.all_segments(log).await?), Vec::new());
        for history in &all {
            let Some(first) = history.first() else { continue };
            if is_early(&self.manifest(first).await?) {
                early.push(history.clone());
            }
        }
        self.newest_of(if early.is_empty() { all } else { early }).await
    }

    /// The history whose last record was appended latest.
    async fn newest_of(
        &self,
        mut histories: Vec<Vec<ArchivedSegment>>,
    ) -> Result<Vec<ArchivedSegment>, ArchiveError> {
        if histories.len() < 2 {
            return Ok(histories.pop().unwrap_or_default());
        }
        let mut newest = None;
        for history in histories {
            let Some(last) = history.last() else { continue };
            let appended = self.manifest(last).await?.appended.last;
            let rank = (appended, last.end, last.chain_end);
            if newest.as_ref().is_none_or(|(known, _)| *known < rank) {
                newest = Some((rank, history));
            }
        }
        Ok(newest.map(|(_, history)| history).unwrap_or_default())
    }

    /// All archived segments of a log, of every history, sorted by base offset.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn all_segments(&self, log: LogId) -> Result<Vec<ArchivedSegment>, ArchiveError> {
        self.listed(&self.names.log(log)).await
    }

    /// Bytes of all archived segments of a log.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn bytes(&self, log: LogId) -> Result<u64, ArchiveError> {
        let pieces = self.objects.list(&self.names.log_pieces(log)).await?;
        Ok(pieces.iter().map(|piece| piece.len).fold(0, u64::saturating_add))
    }

    async fn listed(&self, folder: &str) -> Result<Vec<ArchivedSegment>, ArchiveError> {
        let objects = self.objects.list(folder).await?;
        Ok(objects.iter().filter_map(|object| self.names.parse_manifest(&object.name)).collect())
    }

    /// The manifest of a segment.
    ///
    /// # Errors
    /// [`ArchiveError::Object`]. [`ArchiveError::Manifest`]: it is damaged, or of a newer format.
    pub async fn manifest(&self, segment: &ArchivedSegment) -> Result<Manifest, ArchiveError> {
        let object = self.names.manifest(segment);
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
            let (object, found) = (self.names.manifest(&manifest.segment), manifest.pieces.len().to_string());
            let (what, expected) = ("the number of its pieces", format!("more than {number}"));
            return Err(ArchiveError::Damaged { object, what, expected, found });
        };
        let name = self.names.piece(&manifest.segment, number, *digest);
        let len = manifest.piece_len(number);
        let piece = self.objects.get(&name, len).await?;
        same("its length", &name, &len, &wide(piece.len()))?;
        same("its SHA-256", &name, digest, &Digest::of(&piece))?;
        Ok(piece)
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

    /// Removes everything of a log: the segments of all histories, and pieces of uploads that were never
    /// finished. Use it after the channel was deleted.
    ///
    /// # Errors
    /// [`ArchiveError::Object`]: some objects may be left. Repeat the call.
    pub async fn remove_log(&self, log: LogId) -> Result<(), ArchiveError> {
        for folder in [self.names.log(log), self.names.log_pieces(log), self.names.log(log)] {
            self.delete_all(&folder).await?;
        }
        Ok(())
    }

    async fn delete_all(&self, folder: &str) -> Result<(), ArchiveError> {
        for object in self.objects.list(folder).await? {
            self.objects.delete(&object.name).await?;
        }
        Ok(())
    }

    /// Stores the marker of the cluster, unless this process has done it.
    pub(crate) async fn mark(&self) -> Result<(), ArchiveError> {
        if !self.marked.load(Ordering::Relaxed) {
            self.objects.put(&self.names.marker(), Bytes::from_static(MARKER)).await?;
            self.marked.store(true, Ordering::Relaxed);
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

fn same_content(object: &str, expected: &[u8], found: &[u8]) -> Result<(), ArchiveError> {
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
    let (expected, found) = (expected.to_string(), found.to_string());
    Err(ArchiveError::Damaged { object: object.to_owned(), what, expected, found })
}
