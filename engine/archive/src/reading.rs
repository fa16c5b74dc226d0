//! Reads old records directly from the archive.
//!
//! Consumers may ask for records that retention has removed from the nodes. The archive stores a segment in
//! pieces of 8 MiB. Downloading whole pieces for a read would be wasteful: many partitions share one cache,
//! which may not have space for a piece of each partition. So a read downloads only ranges of pieces:
//!
//! 1. Find the segment that contains the offset, in a cached listing of the log.
//! 2. Let the engine read the batches from the bytes that were downloaded already (`sparse_file`). If it
//!    needs other bytes, download them and repeat the call. Downloads stay in a cache on the local disk.
//! 3. A reader that continues where its last read ended needs no index, and its next range is downloaded
//!    ahead. `readers` chooses the length of the ranges.
//!
//! **Nothing unverified is returned.** The manifest of a segment has only the digests of whole pieces. So
//! each read verifies its batches in another way:
//! - The checksums of frame and batch prove that a batch is intact, and was written at this position of this
//!   log.
//! - After an unsafe recovery, which discards the end of a log, the archive may have two versions of the same
//!   offsets (`crate::history`). The leader epoch of a batch proves that it is of the right version, because
//!   one leader writes all records of an epoch, and an unsafe recovery raises the epoch. The chain (the
//!   running hash of the log's history) would show a wrong version only at the end of the segment.
//!
//! If a checksum is wrong, or if the epoch proves nothing, the read downloads whole pieces and verifies their
//! digests. These pieces replace the cached ranges.
//!
//! Not here: which offsets are still on the node's own disk (`tidelog-node`).

mod cache;
mod fetching;
mod listings;
mod no_store;
mod readers;
mod sparse_file;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use lru::LruCache;
use parking_lot::Mutex;
use tidelog_engine::encryption::{Cipher, NoKeys};
use tidelog_engine::log::{LogReader, ReadError};
use tidelog_engine::replica::{FramePlace, SealedBatches, SealedFault, SealedIndex, SealedReader};
use tidelog_engine::segment::digest::Digest as FramesDigest;
use tidelog_engine::storage::{Position, Storage};
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::manifest::Manifest;
use crate::names::ArchivedSegment;
use crate::objects::ObjectError;
use cache::Cache;
use fetching::Fetcher;
use listings::{Listing, Listings, LocalLog};
use no_store::NoStore;
pub use readers::RANGE_BYTES_MIN;
use readers::{Place, Readers};
use sparse_file::{SparseFile, missing_range};

/// Limit of bytes that one read returns, unless a single batch is longer.
const READ_BYTES_MAX: usize = 32 << 20;

/// Indexes of segments in memory. One has about 100 KiB per 256 MiB of records.
const INDEXES_MAX: NonZeroUsize = NonZeroUsize::new(64).unwrap();

/// Manifests that are read at the same time.
const MANIFESTS_AT_ONCE: usize = 16;

/// Reads old records from the archive. A node has one for all logs. Clones share the same cache.
///
/// After an unsafe recovery, the archive may have two histories of a log. So a node reads with
/// [`ArchiveReader::before`]. Without it, the newest history counts ([`Archive::segments`]).
#[derive(Clone, Debug)]
pub struct ArchiveReader {
    shared: Arc<ReaderState>,
    before: Option<LocalLog>,
}

#[derive(Debug)]
struct ReaderState {
    archive: Archive,
    cache: Arc<Cache>,
    fetcher: Fetcher,
    listings: Arc<Listings>,
    indexes: Arc<Mutex<LruCache<ArchivedSegment, KnownIndex>>>,
    readers: Arc<Mutex<Readers>>,
}

/// The index of a segment. It does not fit a compacted copy, which has other `frames`.
#[derive(Clone, Debug)]
struct KnownIndex {
    frames: Option<FramesDigest>,
    index: Arc<SealedIndex>,
}

/// Batches from the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedRead {
    /// Whole batches as they are stored, in order. The first one contains the requested offset, so it may
    /// begin below it, or it is the next one that compaction has left.
    pub batches: Vec<Bytes>,
    /// The offset after the last batch.
    pub next: Offset,
}

/// A segment that is being read.
struct OpenSegment {
    manifest: Arc<Manifest>,
    reader: SealedReader,
    file: SparseFile,
    /// Length of a download, unless the engine needs more.
    range_bytes: u64,
    range_bytes_min: u64,
}

impl OpenSegment {
    /// The positions to download if the engine needs those in `missing`.
    fn widened(&self, missing: &Range<u64>) -> Range<u64> {
        // A search repeats its walk after each download. Growing downloads keep a long one to few rounds.
        let bytes = self.range_bytes.max(self.file.downloaded_bytes() / 2);
        // So one request gets a small segment, or the footer together with a short index.
        let tail = self.manifest.len.saturating_sub(self.range_bytes_min);
        missing.start.min(tail)..missing.end.max(missing.start.saturating_add(bytes))
    }
}

/// Whether a batch has the leader epoch that the log has at its offset, or that of the last record of its segment.
fn has_epoch_of_log(batch: &[u8], manifest: &Manifest, before: Option<&LocalLog>) -> bool {
    let Ok(header) = BatchHeader::parse(batch) else { return false };
    let epoch = LeaderEpoch(header.leader_epoch);
    let offset = Offset(header.base_offset.cast_unsigned());
    epoch == manifest.last_epoch || before.is_some_and(|before| before.log.epoch_at(offset) == Some(epoch))
}

impl ArchiveReader {
    /// Reads from `archive`, and keeps up to `cache_bytes_max` in the directory `cache_dir`. Creates the
    /// directory, and removes what an earlier run left there. Nothing else may use it.
    ///
    /// Logs that are read in order share the cache. The more there are, the shorter are the downloads. Below 64 KiB for
    /// each of them, nothing is downloaded ahead, and bytes may be downloaded again.
    ///
    /// # Errors
    /// [`ArchiveError::Disk`]: the directory cannot be created or emptied.
    pub fn new(
        archive: Archive,
        storage: Arc<dyn Storage>,
        cache_dir: PathBuf,
        cache_bytes_max: u64,
    ) -> Result<Self, ArchiveError> {
        Self::after(0, archive, storage, cache_dir, cache_bytes_max)
    }

    /// As [`ArchiveReader::new`], after `predecessors` other readers of this process have used the directory. Their last
    /// reads may still run. They get no file of this reader, which may have other bytes.
    ///
    /// # Errors
    /// [`ArchiveError::Disk`]: the directory cannot be created or emptied.
    pub fn after(
        predecessors: u32,
        archive: Archive,
        storage: Arc<dyn Storage>,
        cache_dir: PathBuf,
        cache_bytes_max: u64,
    ) -> Result<Self, ArchiveError> {
        let cache = Arc::new(Cache::open(storage, cache_dir, cache_bytes_max, predecessors)?);
        let fetcher = Fetcher::new(archive.clone(), Arc::clone(&cache));
        let indexes = Arc::new(Mutex::new(LruCache::new(INDEXES_MAX)));
        let listings = Arc::default();
        let readers = Arc::default();
        let shared = Arc::new(ReaderState { archive, cache, fetcher, listings, indexes, readers });
        Ok(Self { shared, before: None })
    }

    /// Replaces [`RANGE_BYTES_MIN`], also for all clones. With less, a test reads its small segments in several ranges.
    #[must_use]
    pub fn with_range_bytes_min(self, bytes: u64) -> Self {
        self.shared.readers.lock().range_bytes_min = bytes.clamp(1, RANGE_BYTES_MIN);
        self
    }

    /// A reader of only those archived records that lead to the first record of `log`, which is on this
    /// node. It also reads before a lost segment, if the leader epochs show that those records belong to `log`.
    /// Use it for this log. May block on local files.
    ///
    /// # Errors
    /// [`ReadError`]: the start of the log is damaged, or moved during the call.
    pub fn before(&self, log: &LogReader) -> Result<Self, ReadError> {
        let start = log.start();
        let before = Some(LocalLog { start: (start, log.chain_at(start)?), log: log.clone() });
        Ok(Self { shared: Arc::clone(&self.shared), before })
    }

    /// The same reader without the store. A call that needs the store fails at once with [`ObjectError::Unavailable`].
    #[must_use]
    pub fn cache_only(&self) -> Self {
        let ReaderState { archive, cache, fetcher, listings, indexes, readers } = &*self.shared;
        let archive = Archive::new(Arc::new(NoStore), archive.id());
        let shared = ReaderState {
            fetcher: fetcher.with_archive(archive.clone()),
            archive,
            cache: Arc::clone(cache),
            listings: Arc::clone(listings),
            indexes: Arc::clone(indexes),
            readers: Arc::clone(readers),
        };
        Self { shared: Arc::new(shared), before: self.before.clone() }
    }

    /// The first offset of a log that can be read from the archive without a gap up to `until`, the start
    /// of the log on this node. `None` if there is no such record.
    ///
    /// Usually needs no request. It may take some calls until a change of the archive is noticed.
    ///
    /// # Errors
    /// [`ArchiveError::Object`], [`ArchiveError::Manifest`]: the segments cannot be listed.
    pub async fn start(&self, log: LogId, until: Offset) -> Result<Option<Offset>, ArchiveError> {
        let listing =
            self.shared.listings.get(&self.shared.archive, log, self.before.as_ref(), until).await?;
        Ok(listing.start_before(until))
    }

    /// Reads whole batches, starting with the one that contains `from`. Returns up to about `bytes_max`
    /// (at most 32 MiB), but at least one batch. May return less at the end of a download or a segment. At
    /// the end of the archived records it returns none. May block on local files.
    ///
    /// # Errors
    /// - [`ArchiveError::NotArchived`]: `from` is not in the archive.
    /// - [`ArchiveError::Lost`]: `from` is in a gap.
    /// - [`ArchiveError::Object`], [`ArchiveError::Manifest`], [`ArchiveError::Damaged`]: an object cannot
    ///   be read, or is damaged.
    /// - [`ArchiveError::Unsound`]: a batch is damaged, although all objects are unchanged.
    pub async fn read(
        &self,
        log: LogId,
        mut from: Offset,
        bytes_max: usize,
    ) -> Result<ArchivedRead, ArchiveError> {
        self.read_at(log, &mut from, bytes_max).await
    }

    /// As [`ArchiveReader::read`]. Moves `place` past the offsets without records, so it tells where a read has failed.
    ///
    /// # Errors
    /// As [`ArchiveReader::read`].
    pub async fn read_at(
        &self,
        log: LogId,
        place: &mut Offset,
        bytes_max: usize,
    ) -> Result<ArchivedRead, ArchiveError> {
        loop {
            let at = *place;
            let read = match self.shared.read(log, self.before.as_ref(), at, bytes_max).await {
                // Retention removed the segment since the last listing.
                Err(ArchiveError::Object(ObjectError::Missing { .. })) => {
                    self.shared.forget(log, at);
                    self.shared.read(log, self.before.as_ref(), at, bytes_max).await?
                }
                read => read?,
            };

            // Compaction may have removed all records up to there.
            if !read.batches.is_empty() || read.next <= at {
                return Ok(read);
            }
            *place = read.next;
        }
    }
}

impl ReaderState {
    async fn read(
        &self,
        log: LogId,
        before: Option<&LocalLog>,
        from: Offset,
        bytes_max: usize,
    ) -> Result<ArchivedRead, ArchiveError> {
        let listing = self.listings.get(&self.archive, log, before, from.plus(1)).await?;
        let Some((segment, after)) = listing.find(from) else {
            let is_lost = before.is_some_and(|before| from < before.start.0);
            if from == listing.end() && !listing.segments.is_empty() && !is_lost {
                return Ok(ArchivedRead { batches: Vec::new(), next: from });
            }
            return Err(listing.lacks(log, before, from));
        };

        let known = self.readers.lock().place(log, from);
        let read_bytes = known.map_or(0, |known| known.read_bytes);
        let share = self.readers.lock().range_bytes(self.cache.capacity(), read_bytes);
        let mut opened = self.open(segment, share).await?;
        let frames = opened.manifest.frames;
        let place = match known.filter(|known| known.segment == *segment && known.frames == frames) {
            Some(known) => FramePlace { offset: from, position: known.position },
            None if from == segment.base => opened.reader.first(),
            None => self.place_of(&mut opened, from).await?,
        };
        let read = self.batches(&mut opened, before, place, bytes_max.min(READ_BYTES_MAX)).await?;

        let is_at_end = read.next.offset >= segment.end;
        let passed = if is_at_end { opened.manifest.len } else { read.next.position.get() };
        self.cache.mark_passed(segment, place.position.get()..passed);

        let is_sequential = known.is_some() || from == segment.base;
        let continues = is_sequential && (!is_at_end || after.is_some());
        let here = Place { segment: *segment, frames, position: place.position, read_bytes };
        let read_bytes = read_bytes.saturating_add(passed.saturating_sub(place.position.get()));
        let next = Place { position: read.next.position, read_bytes, ..here };
        self.readers.lock().note_read((place.offset, here), (read.next.offset, next), continues);
        if let Some(bytes) = share.filter(|_| continues) {
            self.fetcher.read_ahead(&opened.manifest, passed, after, bytes);
        }
        Ok(ArchivedRead { batches: read.batches, next: read.next.offset })
    }

    /// Without a `share` of the cache, the downloads are as short as possible.
    async fn open(&self, segment: &ArchivedSegment, share: Option<u64>) -> Result<OpenSegment, ArchiveError> {
        self.fetcher.advance();
        let manifest = self.fetcher.manifest(segment).await?;
        let reader = SealedReader::new(self.archive.cluster(), &manifest.file());
        let file = SparseFile::new(Arc::clone(&manifest), Arc::clone(&self.cache));
        let range_bytes_min = self.readers.lock().range_bytes_min;
        Ok(OpenSegment {
            manifest,
            reader,
            file,
            range_bytes: share.unwrap_or(range_bytes_min),
            range_bytes_min,
        })
    }

    async fn index(&self, opened: &mut OpenSegment) -> Result<Arc<SealedIndex>, ArchiveError> {
        let segment = opened.manifest.segment;
        let frames = opened.manifest.frames;
        let known = self.indexes.lock().get(&segment).cloned();
        if let Some(known) = known.filter(|known| known.frames == frames) {
            return Ok(known.index);
        }

        let index = Arc::new(self.complete(opened, |reader, file| reader.index(file)).await?);
        self.indexes.lock().put(segment, KnownIndex { frames, index: Arc::clone(&index) });
        Ok(index)
    }

    async fn place_of(&self, opened: &mut OpenSegment, offset: Offset) -> Result<FramePlace, ArchiveError> {
        let index = self.index(opened).await?;
        self.complete(opened, |reader, file| reader.place_of(file, &index, offset)).await
    }

    /// Reads batches from `place` on, and proves their history. Downloads only if the first batch is not here.
    async fn batches(
        &self,
        opened: &mut OpenSegment,
        before: Option<&LocalLog>,
        place: FramePlace,
        bytes_max: usize,
    ) -> Result<SealedBatches, ArchiveError> {
        let wanted = place.position.get()..place.position.get().saturating_add(wide(bytes_max));
        let read = |reader: &SealedReader, file: &SparseFile| {
            reader.read(file, place, bytes_max, Position(file.present_until(&wanted)))
        };
        let found = self.complete(opened, &read).await?;
        let is_proven = |batch: &Bytes| has_epoch_of_log(batch, &opened.manifest, before);
        if !opened.file.has_read_parts() || found.batches.iter().all(is_proven) {
            return Ok(found);
        }

        opened.file.require_digests();
        self.complete(opened, &read).await
    }

    /// Calls the engine until it has all bytes that it needs. Each round adds bytes that the file keeps, so its length
    /// limits the rounds.
    async fn complete<T>(
        &self,
        opened: &mut OpenSegment,
        read: impl Fn(&SealedReader, &SparseFile) -> std::io::Result<Result<T, SealedFault>> + Send,
    ) -> Result<T, ArchiveError> {
        let segment = opened.manifest.segment;
        loop {
            let missing = match read(&opened.reader, &opened.file) {
                Ok(Ok(read)) => return Ok(read),
                Ok(Err(fault)) if opened.file.requires_digests() => {
                    let object = self.archive.names.manifest(&segment);
                    return Err(ArchiveError::Unsound { object, fault });
                }
                Ok(Err(fault)) => {
                    tracing::warn!(log = %segment.log, base = %segment.base, %fault, "archived bytes are damaged; downloading whole pieces");
                    opened.file.require_digests();
                    continue;
                }
                Err(error) => missing_range(&error).ok_or_else(|| ArchiveError::Disk {
                    path: self.cache.dir().to_path_buf(),
                    action: "read",
                    source: Arc::new(error),
                })?,
            };
            let download = if opened.file.requires_digests() {
                self.fetcher.piece(&opened.manifest, missing.start).await?
            } else {
                self.fetcher.range(&opened.manifest, missing.start, opened.widened(&missing)).await?
            };
            opened.file.add(download);
        }
    }

    fn forget(&self, log: LogId, offset: Offset) {
        if let Some(segment) = self.listings.forget(log, offset) {
            self.fetcher.forget(&segment);
        }
    }
}

// Finds archived records by the timestamps that producers gave to them.
//
// A manifest contains the largest timestamp of its segment. So only the segment with the result is read,
// and of that only the index and the frames behind one of its entries. The manifests of a log are read once,
// several at a time.
//
// That timestamp is only an upper limit: its record may lie before the log start, and the header of a batch
// may state a time that no record has. So each result comes from the records, as on a node.

/// Offset and timestamp of a record, if there is one.
type SearchResult = Result<Option<(Offset, TimestampMs)>, ArchiveError>;

impl ArchiveReader {
    /// Offset and time of the first record in `offsets` that is at or after `time`. `None` if all of them are
    /// older. If timestamps are out of order, later records may be older again. `offsets` begins at the log start,
    /// and ends with a segment.
    ///
    /// The first call for a log reads all its manifests. Encrypted batches need the keys of the reader in [`ArchiveReader::before`].
    ///
    /// # Errors
    /// As [`ArchiveReader::read`]. It also fails if the archive lacks one of `offsets` that may be the result.
    pub async fn offset_at_time(
        &self,
        log: LogId,
        offsets: Range<Offset>,
        time: TimestampMs,
    ) -> SearchResult {
        self.search(log, offsets, Some(time)).await
    }

    /// Offset and time of the first record in `offsets` with the largest time. `None` if they have no record.
    ///
    /// # Errors
    /// As [`ArchiveReader::offset_at_time`].
    pub async fn newest_record(&self, log: LogId, offsets: Range<Offset>) -> SearchResult {
        self.search(log, offsets, None).await
    }

    /// The append time of the first batch in the segment that contains `offset`. Reads only its manifest.
    ///
    /// # Errors
    /// As [`ArchiveReader::read`].
    pub async fn segment_begun(&self, log: LogId, offset: Offset) -> Result<TimestampMs, ArchiveError> {
        let shared = &self.shared;
        let before = self.before.as_ref();
        let listing = shared.listings.get(&shared.archive, log, before, offset.plus(1)).await?;
        let (segment, _) = listing.find(offset).ok_or_else(|| listing.lacks(log, before, offset))?;
        Ok(shared.fetcher.manifest(segment).await?.appended.first)
    }

    /// The segments that have these `offsets`, in order. They may overlap. Usually needs no request.
    ///
    /// # Errors
    /// As [`ArchiveReader::read`]. It also fails if the archive lacks one of the `offsets`.
    pub async fn segments(
        &self,
        log: LogId,
        offsets: Range<Offset>,
    ) -> Result<Vec<ArchivedSegment>, ArchiveError> {
        let shared = &self.shared;
        let before = self.before.as_ref();
        let listing = shared.listings.get(&shared.archive, log, before, offsets.end).await?;
        if let Some(missing) = listing.first_missing(offsets.clone()) {
            return Err(listing.lacks(log, before, missing));
        }

        let has_some = |segment: &ArchivedSegment| segment.end > offsets.start && segment.base < offsets.end;
        Ok(listing.segments.iter().copied().filter(has_some).collect())
    }

    /// The manifest of a segment. The reader remembers the last ones.
    ///
    /// # Errors
    /// [`ArchiveError::Object`], [`ArchiveError::Manifest`]: it cannot be read, or is damaged.
    pub async fn manifest(&self, segment: &ArchivedSegment) -> Result<Arc<Manifest>, ArchiveError> {
        self.shared.fetcher.manifest(segment).await
    }

    /// Without a `time`, searches for the largest one.
    async fn search(&self, log: LogId, offsets: Range<Offset>, time: Option<TimestampMs>) -> SearchResult {
        match self.shared.search(log, self.before.as_ref(), offsets.clone(), time).await {
            // A segment was removed or replaced since the listing.
            Err(ArchiveError::Object(ObjectError::Missing { .. })) => {
                self.shared.listings.forget(log, Offset::ZERO);
                self.shared.search(log, self.before.as_ref(), offsets, time).await
            }
            found => found,
        }
    }
}

/// The archived records of one log from its start on.
struct Search<'a> {
    shared: &'a ReaderState,
    listing: &'a Listing,
    segments: &'a [ArchivedSegment],
    start: Offset,
    before: Option<&'a LocalLog>,
}

impl ReaderState {
    async fn search(
        &self,
        log: LogId,
        before: Option<&LocalLog>,
        offsets: Range<Offset>,
        time: Option<TimestampMs>,
    ) -> SearchResult {
        let listing = self.listings.get_new(&self.archive, log, before, Offset::ZERO).await?;
        let missing = listing.first_missing(offsets.clone());
        let first = listing.segments.partition_point(|segment| segment.end <= offsets.start);
        let behind =
            listing.segments.partition_point(|segment| segment.base < missing.unwrap_or(offsets.end));
        let segments = listing.segments.get(first..behind).unwrap_or_default();
        let search = Search { shared: self, listing: &listing, segments, start: offsets.start, before };
        let found = match (time, missing) {
            (Some(time), _) => search.at(time).await?,
            (None, None) => search.newest().await?,
            (None, Some(_)) => None,
        };

        match missing.filter(|_| found.is_none()) {
            Some(asked) => Err(listing.lacks(log, before, asked)),
            None => Ok(found),
        }
    }
}

impl Search<'_> {
    /// The first record at or after `time`.
    async fn at(&self, time: TimestampMs) -> SearchResult {
        for segments in self.segments.chunks(MANIFESTS_AT_ONCE) {
            for (segment, limit) in segments.iter().zip(self.limits(segments).await?) {
                if limit < time {
                    continue;
                }
                if let Some(found) = self.in_segment(segment, time).await? {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }

    async fn in_segment(&self, segment: &ArchivedSegment, time: TimestampMs) -> SearchResult {
        let cipher = self.before.map_or::<&dyn Cipher, _>(&NoKeys, |before| before.log.cipher());
        let mut opened = self.shared.open(segment, None).await?;
        let index = self.shared.index(&mut opened).await?;
        let search = self.shared.complete(&mut opened, |reader, file| {
            reader.offset_at_time(file, &index, self.start, time, cipher)
        });
        let found = search.await?.map_err(|(offset, source)| ArchiveError::Key { offset, source })?;

        if let Some((offset, _)) = found {
            // Proves the history of the record.
            let place = self.shared.place_of(&mut opened, offset).await?;
            self.shared.batches(&mut opened, self.before, place, 1).await?;
        }
        Ok(found)
    }

    /// The first record with the largest time. Usually it has the largest limit of all segments. Otherwise its
    /// time lies between two limits, and a binary search finds it.
    async fn newest(&self) -> SearchResult {
        let mut limits = BTreeSet::from([TimestampMs(i64::MIN)]);
        for segments in self.segments.chunks(MANIFESTS_AT_ONCE) {
            limits.extend(self.limits(segments).await?);
        }

        let mut too_late = None;
        while let Some(limit) = limits.pop_last() {
            match (self.at(limit).await?, too_late) {
                (None, _) => too_late = Some(limit),
                (Some(found), None) => return Ok(Some(found)),
                (Some(found), Some(too_late)) => return self.newest_between(found, too_late).await,
            }
        }
        Ok(None)
    }

    /// The first record with the largest time, which is at least that of `found`, and below `too_late`.
    async fn newest_between(
        &self,
        mut found: (Offset, TimestampMs),
        mut too_late: TimestampMs,
    ) -> SearchResult {
        while found.1.get() < too_late.get().saturating_sub(1) {
            let middle = TimestampMs(found.1.get().midpoint(too_late.get()));
            match self.at(middle).await? {
                Some(later) => found = later,
                None => too_late = middle,
            }
        }
        Ok(Some(found))
    }

    /// The largest timestamp in the manifest of each segment.
    async fn limits(&self, segments: &[ArchivedSegment]) -> Result<Vec<TimestampMs>, ArchiveError> {
        try_join_all(segments.iter().map(|segment| self.limit(segment))).await
    }

    async fn limit(&self, segment: &ArchivedSegment) -> Result<TimestampMs, ArchiveError> {
        let known = self.listing.newest().get(segment).copied();
        if let Some(limit) = known {
            return Ok(limit);
        }

        let limit = self.shared.archive.manifest(segment).await?.max_timestamp;
        self.listing.newest().insert(*segment, limit);
        Ok(limit)
    }
}
