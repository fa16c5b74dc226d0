//! Fetches pieces from the archive.
//!
//! - **Each piece is fetched once**, however many readers wait for it. They share one future. If a reader
//!   is cancelled, the others continue. If all are, the fetch ends.
//! - **A sequential reader does not wait.** While it reads a piece, the next one is already on its way.
//!   Nothing here spawns a task: the future is polled once when it begins, and again by later reads. The
//!   stores of `crate::remote` continue by themselves in between.
//! - **Memory has a limit.** Only some pieces are fetched at the same time. Readers of others wait.
//!
//! A fetched piece is verified with its digest, and then cached.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use lru::LruCache;
use tokio::sync::Semaphore;

use super::cache::{Cache, PieceId};
use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::locked;
use crate::manifest::Manifest;
use crate::names::ArchivedSegment;

/// Pieces that are fetched at the same time because a reader waits for them.
const FETCHES_MAX: usize = 8;

/// Pieces that are fetched ahead at the same time.
const AHEAD_MAX: usize = 4;

/// If nobody asked for a piece within this number of later reads, its reader has gone.
const READS_UNTIL_ABANDONED: u64 = 1_000;

/// Manifests in memory. Most have a few KiB.
const MANIFESTS_MAX: NonZeroUsize = NonZeroUsize::new(256).unwrap();

type Fetch = BoxFuture<'static, Result<Bytes, ArchiveError>>;

/// Fetches pieces for all readers.
#[derive(Debug)]
pub(super) struct Fetcher {
    source: Source,
    running: Mutex<Running>,
}

/// What a running fetch needs. It must not own the list of running fetches.
#[derive(Clone, Debug)]
struct Source {
    archive: Archive,
    cache: Arc<Cache>,
    manifests: Arc<Mutex<LruCache<ArchivedSegment, Arc<Manifest>>>>,
    permits: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct Running {
    /// Fetches that somebody waits for, or that are in `ahead`.
    fetches: BTreeMap<PieceId, WeakShared<Fetch>>,
    /// Fetches that a reader will need soon.
    ahead: VecDeque<Ahead>,
    reads: u64,
}

#[derive(Debug)]
struct Ahead {
    piece: PieceId,
    fetch: Shared<Fetch>,
    /// Value of [`Running::reads`] when it began.
    begun: u64,
}

impl Fetcher {
    pub(super) fn new(archive: Archive, cache: Arc<Cache>) -> Self {
        let manifests = Arc::new(Mutex::new(LruCache::new(MANIFESTS_MAX)));
        let source = Source { archive, cache, manifests, permits: Arc::new(Semaphore::new(FETCHES_MAX)) };
        Self { source, running: Mutex::default() }
    }

    /// A fetcher for another store. It shares the cache and the manifests, but waits for no fetch of this one.
    pub(super) fn with_archive(&self, archive: Archive) -> Self {
        let permits = Arc::new(Semaphore::new(FETCHES_MAX));
        Self { source: Source { archive, permits, ..self.source.clone() }, running: Mutex::default() }
    }

    /// The manifest of a segment.
    pub(super) async fn manifest(&self, segment: &ArchivedSegment) -> Result<Arc<Manifest>, ArchiveError> {
        self.source.manifest(segment).await
    }

    /// Forgets the manifest of a segment that was removed.
    pub(super) fn forget(&self, segment: &ArchivedSegment) {
        locked(&self.source.manifests).pop(segment);
    }

    /// A verified piece from the archive.
    pub(super) async fn piece(&self, piece: PieceId) -> Result<Bytes, ArchiveError> {
        let fetch = {
            let mut running = locked(&self.running);
            running.fetches.retain(|_, fetch| fetch.upgrade().is_some());
            let known = running.fetches.get(&piece).and_then(WeakShared::upgrade);
            // An earlier failure of a fetch ahead says nothing about now.
            match known.filter(|fetch| !matches!(fetch.peek(), Some(Err(_)))) {
                Some(fetch) => fetch,
                None => {
                    running.ahead.retain(|ahead| ahead.piece != piece);
                    running.begin(piece, self.source.clone().fetch(piece, true))
                }
            }
        };
        fetch.await
    }

    /// Begins to fetch a piece that a reader will need soon, unless it is cached or too many others are
    /// being fetched.
    pub(super) fn ahead(&self, piece: PieceId) {
        let fetch = {
            let mut running = locked(&self.running);
            let is_known = running.fetches.get(&piece).and_then(WeakShared::upgrade).is_some();
            if is_known || self.source.cache.has(&piece) || running.ahead.len() >= AHEAD_MAX {
                return;
            }
            let fetch = running.begin(piece, self.source.clone().fetch(piece, false));
            let begun = running.reads;
            running.ahead.push_back(Ahead { piece, fetch: fetch.clone(), begun });
            fetch
        };
        // Begins the request. Its end is noticed by a later read.
        fetch.now_or_never();
    }

    /// Lets the fetches ahead continue, and forgets the finished and the abandoned ones. Each read calls
    /// this.
    pub(super) fn advance(&self) {
        let fetches: Vec<Shared<Fetch>> = {
            let mut running = locked(&self.running);
            running.reads += 1;
            running.ahead.iter().map(|ahead| ahead.fetch.clone()).collect()
        };
        // Without the lock, because a finished fetch writes its piece to the cache.
        for fetch in fetches {
            fetch.now_or_never();
        }
        let mut running = locked(&self.running);
        let now = running.reads;
        let is_needed = |ahead: &Ahead| now.saturating_sub(ahead.begun) < READS_UNTIL_ABANDONED;
        running.ahead.retain(|ahead| ahead.fetch.peek().is_none() && is_needed(ahead));
    }
}

impl Running {
    fn begin(&mut self, piece: PieceId, fetch: Fetch) -> Shared<Fetch> {
        let fetch = fetch.shared();
        if let Some(weak) = fetch.downgrade() {
            self.fetches.insert(piece, weak);
        }
        fetch
    }
}

impl Source {
    async fn manifest(&self, segment: &ArchivedSegment) -> Result<Arc<Manifest>, ArchiveError> {
        let known = locked(&self.manifests).get(segment).cloned();
        if let Some(manifest) = known {
            return Ok(manifest);
        }
        let manifest = Arc::new(self.archive.manifest(segment).await?);
        locked(&self.manifests).put(*segment, Arc::clone(&manifest));
        Ok(manifest)
    }

    /// Fetches a piece. Only a fetch that somebody waits for takes a permit: nobody polls the others all
    /// the time, so they could keep it too long.
    fn fetch(self, piece: PieceId, is_awaited: bool) -> Fetch {
        Box::pin(async move {
            let permit = if is_awaited { self.permits.acquire().await.ok() } else { None };
            let manifest = self.manifest(&piece.segment).await?;
            let bytes = self.archive.piece(&manifest, piece.number).await?;
            self.cache.put(piece, &bytes);
            drop(permit);
            Ok(bytes)
        })
    }
}
