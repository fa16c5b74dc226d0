//! Finds archived records by the timestamps that producers gave to them.
//!
//! A manifest contains the largest timestamp of its segment. So only the segment with the result is read.
//! The manifests of a log are read once, several at a time.
//!
//! That timestamp is only an upper limit: its record may lie before the log start, and the header of a batch
//! may state a time that no record has. So each result comes from the records, as on a node.

use std::collections::BTreeSet;
use std::ops::Range;

use futures_util::future::try_join_all;
use tidelog_wire::ids::{LogId, Offset, TimestampMs};

use super::listings::{Before, Listing};
use super::{ArchiveReader, Shared};
use crate::error::ArchiveError;
use crate::names::ArchivedSegment;
use crate::objects::ObjectError;

/// Manifests that are read at the same time.
const MANIFESTS_AT_ONCE: usize = 16;

/// Offset and timestamp of a record, if there is one.
type Found = Result<Option<(Offset, TimestampMs)>, ArchiveError>;

impl ArchiveReader {
    /// Offset and time of the first record in `offsets` that is at or after `time`. `None` if all of them are
    /// older. If timestamps are out of order, later records may be older again. `offsets` begins at the log start,
    /// and ends with a segment.
    ///
    /// The first call for a log reads all its manifests.
    ///
    /// # Errors
    /// As [`ArchiveReader::read`]. It also fails if the archive lacks one of `offsets` that may be the result.
    pub async fn offset_at_time(&self, log: LogId, offsets: Range<Offset>, time: TimestampMs) -> Found {
        self.search(log, offsets, Some(time)).await
    }

    /// Offset and time of the first record in `offsets` with the largest time. `None` if they have no record.
    ///
    /// # Errors
    /// As [`ArchiveReader::offset_at_time`].
    pub async fn newest_record(&self, log: LogId, offsets: Range<Offset>) -> Found {
        self.search(log, offsets, None).await
    }

    /// Without a `time`, searches for the largest one.
    async fn search(&self, log: LogId, offsets: Range<Offset>, time: Option<TimestampMs>) -> Found {
        match self.shared.search((log, self.before.as_ref()), offsets.clone(), time).await {
            // A segment was removed or replaced since the listing.
            Err(ArchiveError::Object(ObjectError::Missing { .. })) => {
                self.shared.listings.forget(log, Offset::ZERO);
                self.shared.search((log, self.before.as_ref()), offsets, time).await
            }
            found => found,
        }
    }
}

/// The archived records of one log from its start on.
struct Search<'a> {
    shared: &'a Shared,
    listing: &'a Listing,
    segments: &'a [ArchivedSegment],
    start: Offset,
}

impl Shared {
    async fn search(
        &self,
        (log, before): (LogId, Option<&Before>),
        offsets: Range<Offset>,
        time: Option<TimestampMs>,
    ) -> Found {
        let listing = self.listings.get_new(&self.archive, (log, before), Offset::ZERO).await?;
        let missing = listing.first_missing(offsets.clone());
        let first = listing.segments.partition_point(|segment| segment.end <= offsets.start);
        let behind =
            listing.segments.partition_point(|segment| segment.base < missing.unwrap_or(offsets.end));
        let segments = listing.segments.get(first..behind).unwrap_or_default();
        let search = Search { shared: self, listing: &listing, segments, start: offsets.start };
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
    async fn at(&self, time: TimestampMs) -> Found {
        for segments in self.segments.chunks(MANIFESTS_AT_ONCE) {
            for (segment, limit) in segments.iter().zip(self.limits(segments).await?) {
                if limit < time {
                    continue;
                }
                let mut opened = self.shared.open(segment).await?;
                let index = self.shared.index(&mut opened).await?;
                let search = self.shared.complete(&mut opened, |reader, file| {
                    reader.offset_at_time(file, &index, self.start, time)
                });
                if let Some(found) = search.await? {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }

    /// The first record with the largest time. Usually it has the largest limit of all segments. Otherwise its
    /// time lies between two limits, and a binary search finds it.
    async fn newest(&self) -> Found {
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
    async fn newest_between(&self, mut found: (Offset, TimestampMs), mut too_late: TimestampMs) -> Found {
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
