//! A stricter retention limit removes records for good. So before the change, this module shows which records
//! the new limits would no longer keep. It proposes nothing.
//!
//! Only the limits that get stricter count. The result is not rounded to whole segments, because retention
//! ends segments until it can remove all such records. There are two estimates: a size limit assumes equally
//! long records within a segment, and an archived segment counts as too old if its first record is. Open
//! transactions and running backups only delay a removal, so they save no record here.
//!
//! 1. [`StricterLimits::first_kept`] examines the records on the nodes.
//! 2. If the limits keep all of these records, [`LimitsInArchive::first_kept`] examines the older segments
//!    that only the archive has. It reads only their manifests, which have their sizes and times.

use std::ops::Range;

use futures_util::future::try_join_all;
use tidelog_archive::{ArchiveError, ArchiveReader, ArchivedSegment};
use tidelog_engine::log::{Limit, LogReader, OldSegments, ReadError};
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{LogId, Offset, TimestampMs};

use super::limits::Limits;
use crate::runtime::{NodeHandle, Remover};

/// Manifests that are read at the same time.
const MANIFESTS_AT_ONCE: usize = 16;

/// The limits of a channel that a change makes stricter, with their new values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StricterLimits {
    /// `retention.ms`.
    pub age_ms: Option<u64>,
    bytes: Option<u64>,
    records: Option<u64>,
    finished: bool,
}

/// What the limits of age and size leave for the records that only the archive has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitsInArchive {
    since: Option<TimestampMs>,
    bytes: Option<u64>,
}

impl StricterLimits {
    /// Compares a channel in its catalogue before and after a change.
    #[must_use]
    pub fn between(before: (&Catalogue, &Channel), after: (&Catalogue, &Channel)) -> Self {
        let old = Limits::of(before.0, before.1);
        let new = Limits::of(after.0, after.1);
        let lower = |old: Option<u64>, new: Option<u64>| new.filter(|new| old.is_none_or(|old| *new < old));
        Self {
            age_ms: lower(old.age_ms, new.age_ms),
            bytes: lower(old.bytes, new.bytes),
            records: lower(old.records, new.records),
            finished: new.finished && !old.finished,
        }
    }

    /// The first offset that the limits keep now, in a log that `node` leads. It may be below the log start. The second result
    /// may find a higher one in the archive. May block on files.
    ///
    /// # Errors
    /// As [`LogReader::append_time_from`].
    pub fn first_kept(
        &self,
        node: &NodeHandle,
        reader: &LogReader,
    ) -> Result<(Offset, Option<LimitsInArchive>), ReadError> {
        let holds = node.holds(reader);
        let end = reader.end();
        let since = self.age_ms.map(|ms| TimestampMs(node.append_time().get().saturating_sub_unsigned(ms)));
        let by_age = since.map(|since| first_since(reader, since)).transpose()?.flatten();
        let mut segments = OldSegments::default();
        let by_size = self.bytes.and_then(|bytes| first_within(reader, &mut segments, bytes));
        let offsets = self.records.map(|records| holds.gaps.offsets_with(records, end));
        let by_number = offsets.map(|offsets| Offset(end.get().saturating_sub(offsets)));
        let finished = self.finished.then(|| holds.removable(Remover::Finished, Offset::ZERO..end).end);
        let first = [by_age, by_size, by_number, finished].into_iter().flatten().max().unwrap_or_default();
        let bytes = self.bytes.map(|bytes| bytes.saturating_sub(segments.bytes_below(reader, end)));
        Ok((first.min(end), (since.is_some() || bytes.is_some()).then_some(LimitsInArchive { since, bytes })))
    }
}

impl LimitsInArchive {
    /// The first of `offsets` that the limits keep, or their end. They must end where the records on the nodes begin. A segment
    /// counts as too old if its first record is.
    ///
    /// # Errors
    /// As [`ArchiveReader::segments`] and [`ArchiveReader::manifest`].
    pub async fn first_kept(
        self,
        archive: &ArchiveReader,
        log: LogId,
        offsets: Range<Offset>,
    ) -> Result<Offset, ArchiveError> {
        let segments = archive.segments(log, offsets.clone()).await?;
        let mut first = offsets.start;
        if let Some(since) = self.since {
            first = first.max(end_of_older(archive, &segments, since).await?);
        }
        if let Some(bytes) = self.bytes {
            first = first.max(first_archived_within(archive, &segments, bytes).await?);
        }
        Ok(first.min(offsets.end))
    }
}

/// The end of the last of these `segments` that was begun before `time`, or 0.
async fn end_of_older(
    archive: &ArchiveReader,
    mut segments: &[ArchivedSegment],
    time: TimestampMs,
) -> Result<Offset, ArchiveError> {
    let mut end = Offset::ZERO;
    // Append times never fall within a log.
    while let (older, [middle, younger @ ..]) = segments.split_at(segments.len() / 2) {
        if archive.manifest(middle).await?.appended.first < time {
            end = middle.end;
            segments = younger;
        } else {
            segments = older;
        }
    }
    Ok(end)
}

/// The first offset of the newest `bytes` in these `segments`. 0 if they have no more.
async fn first_archived_within(
    archive: &ArchiveReader,
    segments: &[ArchivedSegment],
    mut bytes: u64,
) -> Result<Offset, ArchiveError> {
    let mut counted_from = Offset(u64::MAX);
    for some in segments.rchunks(MANIFESTS_AT_ONCE) {
        let reads: Vec<_> = some.iter().map(|segment| archive.manifest(segment)).collect();
        for manifest in try_join_all(reads).await?.into_iter().rev() {
            let ArchivedSegment { base, end, .. } = manifest.segment;
            // As for retention, a segment that overlaps does not count.
            let size = if end <= counted_from { manifest.len } else { 0 };
            if size > bytes {
                return Ok(after_bytes(base..end, size, size - bytes));
            }
            bytes -= size;
            counted_from = base;
        }
    }
    Ok(Offset::ZERO)
}

/// The first offset of the newest `bytes` of a log. `None` if this node has no more.
fn first_within(reader: &LogReader, segments: &mut OldSegments, bytes: u64) -> Option<Offset> {
    let excess =
        segments.bytes_below(reader, reader.end()).checked_sub(bytes).filter(|excess| *excess > 0)?;
    let base = segments.first_kept(reader, Limit::Bytes(bytes)).unwrap_or_else(|| reader.first_kept());
    let end = reader.segment_end(base);
    let older = segments.bytes_below(reader, base);
    let size = segments.bytes_below(reader, end).saturating_sub(older);
    Some(after_bytes(base..end, size, excess.saturating_sub(older)))
}

/// The offset after the first `bytes` of a segment with this `size`, if its records are equally long.
fn after_bytes(segment: Range<Offset>, size: u64, bytes: u64) -> Offset {
    let records = segment.end.get().saturating_sub(segment.start.get());
    let passed = u128::from(records) * u128::from(bytes.min(size)) / u128::from(size.max(1));
    segment.start.plus(u64::try_from(passed).unwrap_or(records))
}

/// The offset after the last record that was appended before `time`. `None` if this node has no such record.
fn first_since(reader: &LogReader, time: TimestampMs) -> Result<Option<Offset>, ReadError> {
    let is_older =
        |offset| reader.append_time_from(offset).map(|found| found.is_some_and(|found| found < time));
    let mut old = reader.start();
    let mut young = reader.end();
    if old >= young || !is_older(old)? {
        return Ok(None);
    }

    // Append times never fall within a log.
    while young.get() - old.get() > 1 {
        let middle = Offset(old.get().midpoint(young.get()));
        if is_older(middle)? {
            old = middle;
        } else {
            young = middle;
        }
    }
    Ok(Some(young))
}
