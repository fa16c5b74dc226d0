//! Caches which segments of each log are in the archive.
//!
//! A listing needs a request to the store, which is too expensive for each read. But the archive changes
//! while the cluster runs. So the listing is repeated
//! - if a read needs the records up to an offset that no earlier listing was asked for,
//! - if the log on the node now begins at an offset where no segment of the cached listing ends,
//! - if an object was missing, because retention removed it,
//! - for each search by time, because the search must not skip records that were archived since the last
//!   listing,
//! - otherwise only after several reads have asked for something that the listing lacks.
//!
//! The last rule limits the requests that a client can cause by asking for offsets that are not archived.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::Arc;

use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use tidelog_engine::log::LogReader;
use tidelog_wire::ids::{Chain, LogId, Offset, TimestampMs};

use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::history::complete_from;
use crate::names::ArchivedSegment;

/// Logs whose segments are remembered.
const LOGS_MAX: NonZeroUsize = NonZeroUsize::new(1_024).unwrap();

/// Answers from a listing that lacks something, until it is repeated.
const LACKING_MAX: u32 = 64;

/// The log on a node. The archived records must lead to it. Without a node, the newest history counts.
#[derive(Clone, Debug)]
pub(super) struct LocalLog {
    /// Where the records on the node begin, and the chain there.
    pub(super) start: (Offset, Chain),
    pub(super) log: LogReader,
}

/// The archived segments of one log, as of some moment.
#[derive(Debug)]
pub(super) struct Listing {
    /// One history, in order. It has gaps where the store has lost segments. Segments may overlap.
    pub(super) segments: Vec<ArchivedSegment>,
    /// Largest record timestamp of segments. Filled by searches.
    newest: Mutex<BTreeMap<ArchivedSegment, TimestampMs>>,
}

impl Listing {
    pub(super) fn start(&self) -> Offset {
        self.segments.first().map_or(Offset::ZERO, |first| first.base)
    }

    pub(super) fn end(&self) -> Offset {
        self.segments.last().map_or(Offset::ZERO, |last| last.end)
    }

    /// The segment that contains `offset`, and the one after it.
    pub(super) fn find(&self, offset: Offset) -> Option<(&ArchivedSegment, Option<&ArchivedSegment>)> {
        let place = self.segments.partition_point(|segment| segment.end <= offset);
        let found = self.segments.get(place).filter(|segment| segment.base <= offset)?;
        Some((found, self.segments.get(place + 1)))
    }

    /// The first offset from which the segments reach `until` without a gap. `None` if none has the record before it.
    pub(super) fn start_before(&self, until: Offset) -> Option<Offset> {
        let start = complete_from(&self.segments, until);
        (start < until).then_some(start)
    }

    /// The first of `offsets` that no segment contains.
    pub(super) fn first_missing(&self, offsets: Range<Offset>) -> Option<Offset> {
        let mut at = offsets.start;
        while let Some((segment, _)) = self.find(at) {
            at = segment.end;
        }
        (at < offsets.end).then_some(at)
    }

    /// The error for an offset that no segment contains.
    pub(super) fn lacks(&self, log: LogId, before: Option<&LocalLog>, asked: Offset) -> ArchiveError {
        let older = self.segments.iter().rev().find(|segment| segment.end <= asked);
        let newer =
            self.segments.iter().map(|segment| segment.base).chain(before.map(|before| before.start.0));
        match (older, newer.filter(|base| *base > asked).min()) {
            (Some(older), Some(end)) => ArchiveError::Lost { log, start: older.end, end },
            (None, _) | (_, None) => {
                ArchiveError::NotArchived { log, asked, start: self.start(), end: self.end() }
            }
        }
    }

    /// Whether the records of this listing lead to those on the node.
    fn leads_to(&self, before: Option<(Offset, Chain)>) -> bool {
        let Some(end) = before else { return true };
        let place = self.segments.partition_point(|segment| segment.end < end.0);
        self.segments.get(place).is_some_and(|segment| (segment.end, segment.chain_end) == end)
    }

    pub(super) fn newest(&self) -> MutexGuard<'_, BTreeMap<ArchivedSegment, TimestampMs>> {
        self.newest.lock()
    }
}

#[derive(Debug)]
struct CachedListing {
    listing: Arc<Listing>,
    before: Option<(Offset, Chain)>,
    /// The highest offset for which the listing was asked.
    asked: Offset,
    lacking: u32,
}

impl CachedListing {
    /// Whether this is the listing that such a question would get.
    fn answers(&self, before: Option<&LocalLog>) -> bool {
        let before = before.map(|before| before.start);
        self.before == before || self.listing.leads_to(before)
    }
}

/// The listings of all logs.
#[derive(Debug)]
pub(super) struct Listings {
    known: Mutex<LruCache<LogId, CachedListing>>,
}

impl Default for Listings {
    fn default() -> Self {
        Self { known: Mutex::new(LruCache::new(LOGS_MAX)) }
    }
}

impl Listings {
    /// The segments of a log, which should contain the records just below `until`.
    pub(super) async fn get(
        &self,
        archive: &Archive,
        log: LogId,
        before: Option<&LocalLog>,
        until: Offset,
    ) -> Result<Arc<Listing>, ArchiveError> {
        if let Some(known) = self.known.lock().get_mut(&log).filter(|known| known.answers(before)) {
            let last = until.get().checked_sub(1).map(Offset);
            if last.is_some_and(|last| known.listing.find(last).is_some()) {
                return Ok(Arc::clone(&known.listing));
            }
            known.lacking = known.lacking.saturating_add(1);
            if until <= known.asked && known.lacking < LACKING_MAX {
                return Ok(Arc::clone(&known.listing));
            }
        }
        self.get_new(archive, log, before, until).await
    }

    /// The segments of a log as they are now.
    pub(super) async fn get_new(
        &self,
        archive: &Archive,
        log: LogId,
        before: Option<&LocalLog>,
        until: Offset,
    ) -> Result<Arc<Listing>, ArchiveError> {
        let segments = match before {
            Some(before) => {
                let stored = archive.stored_log(log).await?;
                let log_start = stored.start();
                archive.history_before(stored.segments, log_start, &before.log, before.start).await?
            }
            None => archive.segments(log).await?,
        };

        let mut known = self.known.lock();
        let mut newest = known.get(&log).map(|known| known.listing.newest().clone()).unwrap_or_default();
        newest.retain(|segment, _| segments.binary_search(segment).is_ok());

        let listing = Arc::new(Listing { segments, newest: Mutex::new(newest) });
        let before = before.map(|before| before.start);
        let asked = until.max(listing.end());
        known.put(log, CachedListing { listing: Arc::clone(&listing), before, asked, lacking: 0 });
        Ok(listing)
    }

    /// Repeats the listing of a log at its next use. Returns the segment that contained `offset`.
    pub(super) fn forget(&self, log: LogId, offset: Offset) -> Option<ArchivedSegment> {
        let known = self.known.lock().pop(&log)?;
        known.listing.find(offset).map(|(segment, _)| *segment)
    }
}
