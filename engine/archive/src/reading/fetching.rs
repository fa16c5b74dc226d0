//! Downloads ranges of segments into the cache.
//!
//! Each request to a store costs time and money, and many readers may need the same range. Each range lies
//! within one piece of a segment (an object with up to 8 MiB of the segment file). The rules are:
//!
//! - **Readers that need the same range at the same time share one download.** They wait for one future. The
//!   future stays in a list until it ends, so a reader that gives up wastes nothing.
//! - **A sequential reader does not wait.** While it reads a range, the next range is already downloading.
//!   Nothing here spawns a task: a download is polled once when it begins, and again by each later read. The
//!   stores of `crate::remote` continue by themselves in between.
//! - **Requests and memory have limits.** Downloads for which no reader waits yet get only a part of these
//!   limits, and wait in a queue.
//!
//! Not here: the length of a range (`super::readers`).

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, select_all};
use lru::LruCache;
use parking_lot::Mutex;
use tidelog_wire::lengths::wide;

use super::cache::Cache;
use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::manifest::Manifest;
use crate::names::{ArchivedSegment, PIECE_BYTES};

/// Most downloads that run at the same time.
const RUNNING_MAX: Load = Load { requests: 64, bytes: 96 << 20 };

/// A download ahead begins only within this load. A directory runs 32 operations, and a download that nobody polls may
/// keep its turn there. So these must leave turns for uploads.
const AHEAD_MAX: Load = Load { requests: 24, bytes: 32 << 20 };

/// Downloads ahead that wait. Further ones begin when a reader needs them.
const QUEUED_MAX: usize = 1_024;

/// Polls of a download in a row. It waits for at most three requests: manifest, range and piece.
const POLLS_MAX: usize = 4;

/// Manifests in memory. Most have a few KiB.
const MANIFESTS_MAX: NonZeroUsize = NonZeroUsize::new(1_024).unwrap();

#[derive(Clone, Copy)]
struct Load {
    requests: usize,
    bytes: u64,
}

/// Bytes of a segment file. If they are a whole piece, they have its digest.
#[derive(Clone, Debug)]
pub(super) struct Download {
    pub(super) start: u64,
    pub(super) bytes: Bytes,
}

impl Download {
    pub(super) fn range(&self) -> Range<u64> {
        self.start..self.start + wide(self.bytes.len())
    }
}

/// The first position from `start` on that none of `ranges` contains.
pub(super) fn covered_until(start: u64, mut ranges: Vec<Range<u64>>) -> u64 {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.iter().fold(start, |at, range| if range.contains(&at) { range.end } else { at })
}

type Fetch = Shared<BoxFuture<'static, Result<Download, ArchiveError>>>;

/// Downloads for all readers.
#[derive(Debug)]
pub(super) struct Fetcher {
    source: Source,
    downloads: Mutex<Downloads>,
}

/// What a running download needs. It must not own the list of running downloads.
#[derive(Clone, Debug)]
struct Source {
    archive: Archive,
    cache: Arc<Cache>,
    manifests: Arc<Mutex<LruCache<ArchivedSegment, Arc<Manifest>>>>,
}

/// Positions in a segment.
#[derive(Clone, Debug)]
struct Part {
    segment: ArchivedSegment,
    /// `None` if no reader has opened the segment yet. Then the range begins at 0, and may reach beyond its end.
    manifest: Option<Arc<Manifest>>,
    range: Range<u64>,
}

impl Part {
    fn of(manifest: &Arc<Manifest>, range: Range<u64>) -> Self {
        let range = range.start..range.end.min(manifest.len);
        Self { segment: manifest.segment, manifest: Some(Arc::clone(manifest)), range }
    }
}

#[derive(Debug, Default)]
struct Downloads {
    running: Vec<(Part, Fetch)>,
    /// The parts that readers will need soon.
    queued: VecDeque<Part>,
}

impl Downloads {
    fn drop_finished(&mut self) {
        self.running.retain(|(_, fetch)| fetch.peek().is_none());
    }

    fn allow(&self, range: &Range<u64>, limit: Load) -> bool {
        let ranges = self.running.iter().map(|(part, _)| &part.range).chain([range]);
        self.running.len() < limit.requests
            && ranges.map(|range| range.end - range.start).sum::<u64>() <= limit.bytes
    }

    fn fetches(&self) -> Vec<Fetch> {
        self.running.iter().map(|(_, fetch)| fetch.clone()).collect()
    }

    fn begin(&mut self, source: &Source, part: Part) -> Fetch {
        self.queued
            .retain(|queued| queued.segment != part.segment || !part.range.contains(&queued.range.start));
        let fetch = source.clone().download(part.clone()).boxed().shared();
        self.running.push((part, fetch.clone()));
        fetch
    }

    /// The cached ranges that have some of `positions`, and all ranges of the segment that are on their way.
    fn known(&self, cache: &Cache, segment: &ArchivedSegment, positions: &Range<u64>) -> Vec<Range<u64>> {
        let running = self.running.iter().filter(|(part, _)| part.segment == *segment);
        running.map(|(part, _)| part.range.clone()).chain(cache.ranges(segment, positions)).collect()
    }
}

/// The part of `wanted` around the position `at` that lies in one piece, and between the `known` ranges.
fn narrowed(wanted: &Range<u64>, at: u64, known: &[Range<u64>]) -> Range<u64> {
    let piece_start = at - at % PIECE_BYTES;
    let before = known.iter().map(|range| range.end).filter(|end| *end <= at);
    let behind = known.iter().map(|range| range.start).filter(|start| *start > at);
    let start = before.fold(wanted.start.max(piece_start), u64::max);
    start..behind.fold(wanted.end.min(piece_start + PIECE_BYTES), u64::min)
}

impl Fetcher {
    pub(super) fn new(archive: Archive, cache: Arc<Cache>) -> Self {
        let manifests = Arc::new(Mutex::new(LruCache::new(MANIFESTS_MAX)));
        Self { source: Source { archive, cache, manifests }, downloads: Mutex::default() }
    }

    /// A fetcher for another store. It shares the cache and the manifests, but waits for no download of this one.
    pub(super) fn with_archive(&self, archive: Archive) -> Self {
        Self { source: Source { archive, ..self.source.clone() }, downloads: Mutex::default() }
    }

    /// The manifest of a segment.
    pub(super) async fn manifest(&self, segment: &ArchivedSegment) -> Result<Arc<Manifest>, ArchiveError> {
        self.source.manifest(segment).await
    }

    /// Forgets the manifest of a segment that was removed.
    pub(super) fn forget(&self, segment: &ArchivedSegment) {
        self.source.manifests.lock().pop(segment);
    }

    /// Bytes around the position `at`. A new download gets as much of `wanted` as is neither cached nor on its way.
    pub(super) async fn range(
        &self,
        manifest: &Arc<Manifest>,
        at: u64,
        wanted: Range<u64>,
    ) -> Result<Download, ArchiveError> {
        let known = self.downloads.lock().known(&self.source.cache, &manifest.segment, &wanted);
        let part = Part::of(manifest, narrowed(&wanted, at, &known));
        self.join_or_begin(part, |running| running.contains(&at)).await
    }

    /// The whole piece with the position `at`, verified with its digest.
    pub(super) async fn piece(&self, manifest: &Arc<Manifest>, at: u64) -> Result<Download, ArchiveError> {
        let piece = manifest.piece_around(at);
        let part = Part::of(manifest, piece.clone());
        self.join_or_begin(part, |running| *running == piece).await
    }

    /// Waits for a running download of the segment that `suffices`, or else downloads `part`.
    async fn join_or_begin(
        &self,
        part: Part,
        suffices: impl Fn(&Range<u64>) -> bool + Send,
    ) -> Result<Download, ArchiveError> {
        // Each round waits for the end of a download.
        let fetch = loop {
            let others = {
                let mut downloads = self.downloads.lock();
                downloads.drop_finished();
                let mut running = downloads.running.iter();
                if let Some((_, fetch)) =
                    running.find(|(other, _)| other.segment == part.segment && suffices(&other.range))
                {
                    break fetch.clone();
                }
                if downloads.allow(&part.range, RUNNING_MAX) {
                    break downloads.begin(&self.source, part);
                }
                downloads.fetches()
            };
            drop(select_all(others).await);
        };

        let download = fetch.await;
        self.downloads.lock().drop_finished();
        download
    }

    /// Downloads `bytes` more for a reader at `position`, unless as many are cached or on their way. Continues in the
    /// segment `after` this one.
    pub(super) fn read_ahead(
        &self,
        manifest: &Arc<Manifest>,
        position: u64,
        after: Option<&ArchivedSegment>,
        bytes: u64,
    ) {
        let soon = position..position.saturating_add(bytes);
        let mut downloads = self.downloads.lock();
        let start = covered_until(position, downloads.known(&self.source.cache, &manifest.segment, &soon));
        let part = match after {
            _ if start >= soon.end => return,
            _ if start < manifest.len => Part::of(manifest, start..start + bytes),
            Some(after) => Part { segment: *after, manifest: None, range: 0..bytes },
            None => return,
        };

        let is_same =
            |queued: &Part| queued.segment == part.segment && queued.range.start == part.range.start;
        if downloads.queued.len() < QUEUED_MAX && !downloads.queued.iter().any(is_same) {
            downloads.queued.push_back(part);
        }
        drop(downloads);
        self.begin_queued();
    }

    /// Lets the running downloads continue, and begins queued ones in the place of those that have ended. Each read calls
    /// this first, so it never gets the failure of an earlier download.
    pub(super) fn advance(&self) {
        let running = self.downloads.lock().fetches();
        poll_without_waiting(running);
        self.begin_queued();
    }

    fn begin_queued(&self) {
        let mut begun = Vec::new();
        let mut downloads = self.downloads.lock();
        downloads.drop_finished();
        while downloads.queued.front().is_some_and(|next| downloads.allow(&next.range, AHEAD_MAX))
            && let Some(Part { segment, manifest, range }) = downloads.queued.pop_front()
        {
            let known = downloads.known(&self.source.cache, &segment, &range);
            if !known.iter().any(|known| known.contains(&range.start)) {
                let part = Part { segment, manifest, range: narrowed(&range, range.start, &known) };
                begun.push(downloads.begin(&self.source, part));
            }
        }

        drop(downloads);
        poll_without_waiting(begun);
    }
}

/// Call it without a lock, because a download that ends writes to the cache.
fn poll_without_waiting(fetches: Vec<Fetch>) {
    for mut fetch in fetches {
        // A reader that wakes during this poll finds the download taken, and sleeps again. So this thread must poll for it.
        for _ in 0..POLLS_MAX {
            let woken = Arc::new(WakeFlag::default());
            let waker = Waker::from(Arc::clone(&woken));
            let is_done = fetch.poll_unpin(&mut Context::from_waker(&waker)).is_ready();
            if is_done || !woken.0.load(Ordering::Acquire) {
                break;
            }
        }
    }
}

/// Whether a download was woken.
#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Release);
    }
}

impl Source {
    async fn manifest(&self, segment: &ArchivedSegment) -> Result<Arc<Manifest>, ArchiveError> {
        let known = self.manifests.lock().get(segment).cloned();
        if let Some(manifest) = known {
            return Ok(manifest);
        }

        let manifest = Arc::new(self.archive.manifest(segment).await?);
        self.manifests.lock().put(*segment, Arc::clone(&manifest));
        Ok(manifest)
    }

    async fn download(self, Part { segment, manifest, range }: Part) -> Result<Download, ArchiveError> {
        let manifest = match manifest {
            Some(manifest) => manifest,
            None => self.manifest(&segment).await?,
        };
        let start = range.start;
        let range = start..range.end.min(manifest.len);
        let bytes = self.archive.range(&manifest, range.clone()).await?;
        if range == manifest.piece_around(start) {
            // The cached parts of this piece may be damaged.
            self.cache.remove(&segment, &range);
        }

        self.cache.put(&segment, start, &bytes);
        Ok(Download { start, bytes })
    }
}
