//! Lists which offsets of each log the archive has, from the names of the objects alone.
//!
//! If records are missing, a restore must know whether retention or a trim (a request to remove the records
//! below an offset) removed them on purpose, or whether the store lost them. So before a node removes
//! segments, it records the new start of the log in an object. Missing records below this start count as
//! removed, and all other missing records as lost. For a backup, every missing record counts as lost, because
//! a backup keeps its segments.
//!
//! If the store loses the object with the start too, the removed records count as lost. That mistake is on
//! the safe side.
//!
//! Not here: whether the objects are whole ([`Archive::verify`]).

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use tidelog_wire::ids::{Chain, LogId, Offset};

use crate::archive::Archive;
use crate::error::ArchiveError;
use crate::names::ArchivedSegment;

/// Content of the object that records a start.
const START: &[u8] = b"Retention or a trim has removed the records below this offset.\n";

/// The objects of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredLog {
    /// The segments with a manifest, of every history, sorted by base offset.
    pub segments: Vec<ArchivedSegment>,
    /// The recorded starts, sorted. There are several only if their replacement was interrupted.
    pub starts: Vec<Offset>,
}

/// Offsets without archived records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissingOffsets {
    /// Retention or a trim removed these.
    pub removed: Vec<Range<Offset>>,
    /// These should be there.
    pub lost: Vec<Range<Offset>>,
}

/// The bytes of the pieces of segments, by log, first offset and last chain.
pub type PieceBytes = BTreeMap<(LogId, Offset, Chain), u64>;

impl StoredLog {
    /// Retention or a trim has removed the records below this offset.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.starts.last().copied().unwrap_or_default()
    }

    /// The log as a backup sees it. A backup keeps its segments, so no start explains an absent record.
    #[must_use]
    pub fn for_backup(self) -> Self {
        Self { starts: Vec::new(), ..self }
    }

    /// Explains the offsets of `wanted` that are in none of the ranges `present`, which are in order.
    #[must_use]
    pub fn absent(
        &self,
        wanted: Range<Offset>,
        present: impl IntoIterator<Item = Range<Offset>>,
    ) -> MissingOffsets {
        let mut absent = MissingOffsets::default();
        let mut at = wanted.start;
        for range in present.into_iter().chain(std::iter::once(wanted.end..wanted.end)) {
            let end = range.start.min(wanted.end);
            if at < end {
                let kept = self.start().clamp(at, end);
                absent.removed.extend(Some(at..kept).filter(|range| !range.is_empty()));
                absent.lost.extend(Some(kept..end).filter(|range| !range.is_empty()));
            }
            at = at.max(range.end);
        }
        absent
    }
}

impl Archive {
    /// The objects of every log that has some.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn stored_logs(&self) -> Result<BTreeMap<LogId, StoredLog>, ArchiveError> {
        self.logs_in(&self.names.logs()).await
    }

    /// The objects of one log.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn stored_log(&self, log: LogId) -> Result<StoredLog, ArchiveError> {
        Ok(self.logs_in(&self.names.log(log)).await?.remove(&log).unwrap_or_default())
    }

    async fn logs_in(&self, folder: &str) -> Result<BTreeMap<LogId, StoredLog>, ArchiveError> {
        let mut logs: BTreeMap<LogId, StoredLog> = BTreeMap::new();
        for object in self.objects.list(folder).await? {
            if let Some(segment) = self.names.parse_manifest(&object.name) {
                logs.entry(segment.log).or_default().segments.push(segment);
            } else if let Some((log, start)) = self.names.parse_start(&object.name) {
                logs.entry(log).or_default().starts.push(start);
            }
        }
        Ok(logs)
    }

    /// The bytes of the pieces of one log, or of all. Also lists pieces without a manifest.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn piece_bytes(&self, log: Option<LogId>) -> Result<PieceBytes, ArchiveError> {
        let folder = log.map_or_else(|| self.names.all_pieces(), |log| self.names.log_pieces(log));
        let mut sums = PieceBytes::new();
        for object in self.objects.list(&folder).await? {
            if let Some(segment) = self.names.parse_piece(&object.name) {
                let sum = sums.entry(segment).or_default();
                *sum = sum.saturating_add(object.len);
            }
        }
        Ok(sums)
    }

    /// Records that the records of a log below `start` were removed on purpose. Then deletes the other
    /// starts of `replaced`. They may be higher, after an unsafe recovery.
    ///
    /// # Errors
    /// [`ArchiveError::Object`], [`ArchiveError::Damaged`]: repeat the call before you remove segments.
    pub async fn record_start(
        &self,
        log: LogId,
        start: Offset,
        replaced: &[Offset],
    ) -> Result<(), ArchiveError> {
        if start > Offset::ZERO {
            self.store(&self.names.start(log, start), &Bytes::from_static(START)).await?;
        }
        for other in replaced.iter().filter(|other| **other != start) {
            self.objects.delete(&self.names.start(log, *other)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_offsets_below_the_recorded_start_count_as_removed() {
        let range = |start, end| Offset(start)..Offset(end);
        let stored = StoredLog { segments: Vec::new(), starts: vec![Offset(3), Offset(15)] };
        let absent = stored.absent(range(5, 60), [range(0, 2), range(20, 30), range(40, 50), range(70, 80)]);
        assert_eq!(absent.removed, [range(5, 15)]);
        assert_eq!(absent.lost, [range(15, 20), range(30, 40), range(50, 60)]);
        assert_eq!(stored.absent(range(5, 60), [range(0, 99)]), MissingOffsets::default());
    }
}
