//! Reads whole batches from a log, as they are stored on disk.
//!
//! A disk can return wrong bytes, and no consumer may get them. So a [`LogReader`] verifies each batch that
//! it reads from a file. If bytes do not verify, it marks their offsets as damaged, and a read of these
//! offsets returns an error with the range. A read error of the disk also fails the read, but marks nothing,
//! because it may be temporary.
//!
//! A reader locks the state that it shares with the writer only briefly. The batches that it returns are
//! usually slices of one read, not copies.

use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use tidelog_wire::batch::{self, AnyBatch, BatchLimits};
use tidelog_wire::ids::{Chain, LeaderEpoch, LogId, Offset, TimestampMs};
use tidelog_wire::lengths::narrow;
use tidelog_wire::records::Records;

use super::hints::Hint;
use super::locate::{OffsetLocation, read_failed};
use super::verify::VerifiedPiece;
use super::watch::{Subscription, Visibility};
use crate::encryption::{Cipher, KeyError, NoKeys};
use crate::locks::Arc;
use crate::log::ReadBatches;
use crate::log::damage::Hole;
use crate::log::error::ReadError;
use crate::log::segments::Segment;
use crate::log::shared::{SharedLog, View};
use crate::segment;
use crate::segment::batches::{Span, VerifiedBatches, read_batches};
use crate::segment::state::SegmentState;
use crate::segment::stored::BatchFacts;
use crate::storage::io_errors::is_refusal;
use crate::storage::open_files::OpenSegment;
use crate::storage::{File, Position, WHOLE_FILE};
use crate::transactions::{LogTransactions, Outcomes};

/// Limit of bytes returned by one read, unless a single batch is larger.
const READ_BYTES_MAX: usize = 32 << 20;

/// A handle for reading a log. Clones are cheap, and any thread may use them.
#[derive(Clone, Debug)]
pub struct LogReader {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) visible: Visibility,
    pub(crate) cipher: Option<Arc<dyn Cipher>>,
}

impl LogReader {
    /// The log.
    #[must_use]
    pub fn log(&self) -> LogId {
        self.shared.id
    }

    /// Returns a reader of the same log with another visible end.
    #[must_use]
    pub fn seeing(&self, visible: Visibility) -> Self {
        Self { visible, ..self.clone() }
    }

    /// The same reader with the keys of its channel. Searches by time and compaction need them for encrypted batches. Reads
    /// still return stored bytes.
    #[must_use]
    pub fn with_cipher(self, cipher: Arc<dyn Cipher>) -> Self {
        Self { cipher: Some(cipher), ..self }
    }

    /// The keys from [`LogReader::with_cipher`], or none.
    #[must_use]
    pub fn cipher(&self) -> &dyn Cipher {
        match &self.cipher {
            Some(cipher) => &**cipher,
            None => &NoKeys,
        }
    }

    pub(crate) fn decrypt(&self, stored: batch::StoredBatch) -> Result<AnyBatch, ReadError> {
        let offset = stored.base_offset().unwrap_or_default();
        self.cipher().decrypt(stored).map_err(|source| ReadError::Key { log: self.log(), offset, source })
    }

    /// Oldest offset that is kept.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.shared.view().start
    }

    /// End of the log for this reader: the first offset that is not visible.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.shared.view().end_for(self.visible)
    }

    /// First offset of the oldest segment, or the log start if that is lower.
    #[must_use]
    pub fn first_kept(&self) -> Offset {
        self.shared.view().first_kept()
    }

    /// The last stable offset: the first offset of the oldest open transaction, at least the log start. Without
    /// one, the log end.
    #[must_use]
    pub fn stable_end(&self) -> Offset {
        self.shared.view().end_for(Visibility::Stable)
    }

    /// Returns what `read` returns for the transactions of the log. Appends wait meanwhile.
    pub fn transactions<T>(&self, read: impl FnOnce(&LogTransactions) -> T) -> T {
        read(&self.shared.view().transactions)
    }

    /// The outcomes that are known without a read. In most logs, those of all transactions that have ended.
    #[must_use]
    pub fn outcomes(&self) -> Outcomes {
        let view = self.shared.view();
        view.transactions.outcomes(view.end)
    }

    /// Continues a search for outcomes with about `bytes_max` bytes of the segments, also before the log start.
    ///
    /// # Errors
    /// As [`LogReader::read`]. The search has not changed.
    pub fn search_outcomes(&self, search: &mut Outcomes, bytes_max: usize) -> Result<(), ReadError> {
        if !search.join(&self.outcomes()) {
            let read = self.seeing(Visibility::Appended).read_kept(search.next(), bytes_max)?;
            search.read(&read.batches, read.next);
        }
        Ok(())
    }

    /// All records below this offset are durable in the segment files of this node.
    #[must_use]
    pub fn durable_end(&self) -> Offset {
        self.shared.view().durable_end
    }

    /// Returns the size of the log's segment files in bytes. It reads the metadata of each file, so
    /// it may block. A file that was just deleted, or that the disk cannot find, does not count.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.segment_files().iter().fold(0, |sum, file| sum.saturating_add(file.bytes))
    }

    /// The bytes of all frames that were appended since the log was opened. Reads no file.
    #[must_use]
    pub fn appended_bytes(&self) -> u64 {
        self.shared.view().appended_bytes
    }

    /// The size at which the writer seals segments now.
    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.shared.view().segment_bytes
    }

    /// The log end and the chain at that offset, read atomically.
    #[must_use]
    pub fn end_and_chain(&self) -> (Offset, Chain) {
        let view = self.shared.view();
        (view.end, view.chain)
    }

    /// The leader epoch of the record at `offset`, also below the log start. `None` at or above the log end, and
    /// if this replica does not know the epoch.
    #[must_use]
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let view = self.shared.view();
        let place = view.epochs.partition_point(|(_, from)| *from <= offset).checked_sub(1)?;
        view.epochs.get(place).filter(|_| offset < view.end).map(|(epoch, _)| *epoch)
    }

    /// The largest leader epoch up to `epoch` that has had records, and the first offset of the next one, or else the
    /// end of the log. If there is none, or if it has ended before the log start: `epoch` and the log start. Reads no
    /// file.
    #[must_use]
    pub fn epoch_end(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        let view = self.shared.view();
        let (older, newer) = view.epochs.split_at(view.epochs.partition_point(|(known, _)| *known <= epoch));
        let end = newer.first().map_or(view.end, |(_, from)| *from);
        let found = older.last().filter(|_| end > view.start).map_or(epoch, |(found, _)| *found);
        (found, end.max(view.start))
    }

    /// The ranges known to be damaged on this node, in rising order.
    #[must_use]
    pub fn damage(&self) -> Vec<std::ops::Range<Offset>> {
        self.shared.damage()
    }

    /// As [`LogReader::damage`], with the ranges before the log start that the oldest segment still has. Nobody
    /// reads their records. But snapshots, the archive and compaction take only whole segments. For the same reason
    /// it has the first offset of each segment whose damaged header this replica cannot rewrite.
    #[must_use]
    pub fn file_damage(&self) -> Vec<std::ops::Range<Offset>> {
        self.shared.file_damage()
    }

    /// Up to 16 ranges that the disk has refused to read, and that nobody has read since. They may be intact.
    #[must_use]
    pub fn refusals(&self) -> Vec<std::ops::Range<Offset>> {
        self.shared.refusals()
    }

    /// Reads whole batches, starting with the one that contains `from`. Returns up to about
    /// `max_bytes` (at most 32 MiB), but at least one batch if any is visible.
    ///
    /// The frame and the checksum of each batch are verified. The first batch may begin below
    /// `from`; the caller skips the records that it did not request. It begins above `from` if compaction
    /// has removed the records in between.
    ///
    /// # Errors
    /// - [`ReadError::OutOfRange`]: `from` is below the log start or above the visible end.
    /// - [`ReadError::Damaged`]: the batch that contains `from` is damaged on this node. Contains
    ///   the exact range.
    /// - [`ReadError::Unreadable`]: the disk returns a read error for the range. A later read may
    ///   succeed.
    /// - [`ReadError::Removed`]: the log was removed.
    /// - [`ReadError::Io`]: another file operation failed.
    pub fn read(&self, from: Offset, max_bytes: usize) -> Result<ReadBatches, ReadError> {
        self.read_mut(from, max_bytes).map(ReadBatches::freeze)
    }

    /// As [`LogReader::read`], for a caller that decrypts the batches in place.
    ///
    /// # Errors
    /// As [`LogReader::read`].
    pub fn read_mut(&self, from: Offset, max_bytes: usize) -> Result<ReadBatches<BytesMut>, ReadError> {
        let read = self.noted(from, self.read_above(|view| view.start, from, max_bytes))?;
        if read.next >= self.end() {
            self.shared.follow();
        }
        Ok(read)
    }

    /// As [`LogReader::read`], for a thread that must not wait for the disk. It touches no file, and copies no batch.
    ///
    /// It serves a reader that keeps up with the active segment, if the engine has a
    /// [tail cache](crate::directory::Options::tail_cache_bytes). In all other cases, and after any problem, it returns `None`.
    /// Call [`LogReader::read`] then.
    #[must_use]
    pub fn read_cached(&self, from: Offset, max_bytes: usize) -> Option<ReadBatches> {
        let mut view = self.shared.view();
        self.shared.not_ended(&view).ok()?;
        let limit = view.end_for(self.visible);
        if !(view.start..=limit).contains(&from) {
            return None;
        }
        if from == limit {
            self.shared.follow();
            return Some(ReadBatches { batches: Vec::new(), next: from });
        }

        let segment = view.segment_for(from)?;
        drop(view);

        // Compaction may have removed records from a sealed segment.
        let is_active = segment.facts().state == SegmentState::Active;
        if !is_active || self.shared.damage_at(from).is_some() {
            return None;
        }

        let span = Span { from, limit, max_bytes: max_bytes.min(READ_BYTES_MAX) };
        let read = self.shared.core.tail_cache.read(self.shared.session, span)?;
        self.shared.follow();
        Some(read)
    }

    /// As [`LogReader::read`], also before the log start if a segment still has `from`.
    pub(super) fn read_kept(&self, from: Offset, max_bytes: usize) -> Result<ReadBatches, ReadError> {
        self.noted(from, self.read_above(View::first_kept, from, max_bytes)).map(ReadBatches::freeze)
    }

    /// Keeps [`LogReader::refusals`] current after a read at `from`.
    fn noted(
        &self,
        from: Offset,
        read: Result<ReadBatches<BytesMut>, ReadError>,
    ) -> Result<ReadBatches<BytesMut>, ReadError> {
        match &read {
            Ok(read) => self.shared.end_refusals(&(from..read.next)),
            Err(ReadError::Unreadable { range, .. }) => self.shared.note_refusal(range.clone()),
            Err(_) => {}
        }
        read
    }

    fn read_above(
        &self,
        first: impl Fn(&View) -> Offset,
        from: Offset,
        max_bytes: usize,
    ) -> Result<ReadBatches<BytesMut>, ReadError> {
        let mut at = from;
        let max_bytes = max_bytes.min(READ_BYTES_MAX);
        loop {
            let (segment, limit, next_base) = {
                let mut view = self.shared.view();
                self.shared.not_ended(&view)?;
                let limit = view.end_for(self.visible);
                if at < first(&view) || at > limit {
                    return Err(self.out_of_range(from, view.start, limit));
                }
                if at == limit {
                    return Ok(ReadBatches { batches: Vec::new(), next: at });
                }
                (view.segment_for(at), limit, view.next_base(at))
            };

            match segment.as_ref().map_or(Ok(()), |segment| self.inspect(segment, at)) {
                Err(ReadError::OutOfRange { .. }) => continue,
                looked => looked?,
            }

            if let Some(range) = self.shared.damage_at(at) {
                return Err(ReadError::Damaged { log: self.shared.id, range });
            }

            let Some(segment) = segment.filter(|segment| segment.facts().end > at) else {
                return Err(self.damaged(at, next_base));
            };
            let within = limit.min(segment.facts().end);
            let read = match self.read_segment(&segment, at, within, max_bytes) {
                // Trimmed meanwhile. The next iteration uses the new log start.
                Err(ReadError::OutOfRange { .. }) => continue,
                Err(error) => return Err(self.named_unread(&segment, at, error)),
                Ok(read) => read,
            };

            if !read.batches.is_empty() {
                return Ok(read);
            }
            if read.next <= at {
                // The next segment begins inside a batch of this one, so it is unknown which batch
                // owns the offsets.
                if within < limit {
                    return Err(self.damaged(at, within));
                }
                return Ok(read);
            }
            at = read.next;
        }
    }

    /// The chain of the history below `offset`. The offset must be the end of a batch, or the start
    /// of the log or of a segment.
    ///
    /// # Errors
    /// - [`ReadError::InsideBatch`]: the offset lies inside a batch, or between records that compaction has
    ///   removed. Contains the range.
    /// - As [`LogReader::read`].
    pub fn chain_at(&self, offset: Offset) -> Result<Chain, ReadError> {
        let (segment, begins) = {
            let mut view = self.shared.view();
            self.shared.not_ended(&view)?;
            if offset == view.end {
                return Ok(view.chain);
            }
            if offset > view.end {
                return Err(self.out_of_range(offset, view.start, view.end));
            }
            if offset == Offset::ZERO {
                return Ok(Chain::ZERO);
            }

            let before = Offset(offset.get().saturating_sub(1));
            (view.segment_for(before), view.segment_at(offset))
        };

        if let Some(chain) = begins.map(|segment| self.chain_before(&segment)).transpose()?.flatten() {
            return Ok(chain);
        }

        let before = Offset(offset.get().saturating_sub(1));
        if let Some(segment) = &segment {
            self.shared.inspect(segment)?;
        }

        let Some(segment) = segment.filter(|segment| segment.facts().end >= offset) else {
            let start = self.start();
            let end = self.end();
            return Err(self.out_of_range(offset, start, end));
        };
        let open = self.shared.open_segment(&segment)?;

        match self.shared.locate(&segment, &open, before)? {
            OffsetLocation::Frame(walked) => match walked.batch {
                Some(batch) if batch.end() == offset => Ok(walked.header.chain),
                Some(batch) => Err(ReadError::InsideBatch {
                    log: self.shared.id,
                    asked: offset,
                    batch: batch.base_offset..batch.end(),
                }),
                None => Err(self.damaged(before, offset)),
            },
            OffsetLocation::Removed(gap) if gap.ends() == offset => Ok(gap.header.chain),
            OffsetLocation::Removed(gap) => Err(ReadError::InsideBatch {
                log: self.shared.id,
                asked: offset,
                batch: gap.begins()..gap.ends(),
            }),
            OffsetLocation::Damaged(hole) => Err(self.damaged_in(&segment, &open, hole)),
        }
    }

    /// Checks every segment that was not used since the log was opened, as its first read would.
    /// The findings are then part of
    /// [`DataDirectory::report`](crate::directory::DataDirectory::report), and damage was repaired
    /// or marked.
    ///
    /// # Errors
    /// The error of the first segment that cannot be used now. All others were checked too.
    pub fn inspect_all(&self) -> Result<(), ReadError> {
        self.shared.inspect_all()
    }

    /// Runs `callback` once, when a record at or above `offset` becomes visible to this reader, or
    /// when the log is removed or opened again. If this is already the case, runs it immediately on
    /// this thread.
    ///
    /// Otherwise it runs on the thread that made the record visible, without any engine lock. That
    /// thread continues only after the callback returns, so the callback should only wake another
    /// thread. Dropping the subscription cancels it.
    pub fn on_advance(&self, offset: Offset, callback: Box<dyn FnOnce() + Send>) -> Subscription {
        self.shared.follow();
        let subscription = self.shared.watch.register(self.visible, offset, callback);
        self.shared.watch.advanced(self.visible, self.end());
        subscription
    }

    /// The chain of the history before a segment, if its header contains it.
    fn chain_before(&self, segment: &Segment) -> Result<Option<Chain>, ReadError> {
        self.shared.inspect(segment)?;
        if segment.facts().end <= segment.base {
            return Ok(None);
        }

        let open = self.shared.open_segment(segment)?;
        let header = segment::read_header(open.file.as_ref())
            .map_err(|source| read_failed(segment, "read the segment header", source))?;
        Ok(header.map(|header| header.chain_start))
    }

    fn read_segment(
        &self,
        segment: &Segment,
        from: Offset,
        limit: Offset,
        max_bytes: usize,
    ) -> Result<ReadBatches<BytesMut>, ReadError> {
        let open = self.shared.open_segment(segment)?;
        let file = open.file.as_ref();
        let span = Span { from, limit, max_bytes };
        // A sequential reader continues at a known position. The data there is verified as usual.
        // If it does not verify, the offset is searched for like any other.
        if let Some(position) = self.shared.hints.take(from, segment.base) {
            let taken = self.take(segment, file, position, 0, span)?;
            if let (false, Some(next)) = (taken.batches.is_empty(), taken.next) {
                return Ok(self.taken(segment, taken, next));
            }
        }

        let walked = match self.shared.locate(segment, &open, from)? {
            OffsetLocation::Frame(walked) => walked,
            OffsetLocation::Removed(gap) => return Ok(ReadBatches { batches: Vec::new(), next: gap.ends() }),
            OffsetLocation::Damaged(hole) => return Err(self.damaged_in(segment, &open, hole)),
        };
        let base = walked.batch.map_or(from, |batch| batch.base_offset);

        // The next segment begins inside this batch, so one of the two is damaged.
        if walked.batch.is_some_and(|batch| batch.end() > limit) {
            return Err(self.damaged(base, limit));
        }

        let first_len = narrow(u64::from(walked.header.frame_len));
        let taken = self.take(segment, file, walked.position, first_len, Span { from: base, ..span })?;
        if taken.batches.is_empty() && taken.faulty {
            let to = self.shared.damage_end(segment, file, taken.position)?;
            let hole = Hole::between((base, taken.position), to);
            return Err(self.damaged_in(segment, &open, hole));
        }

        let next = taken.next.unwrap_or(from);
        Ok(self.taken(segment, taken, next))
    }

    /// Reads and verifies the batches in `span` from `position` on. Reads at least `first_len`
    /// bytes.
    fn take(
        &self,
        segment: &Segment,
        file: &dyn File,
        position: Position,
        first_len: usize,
        span: Span,
    ) -> Result<VerifiedBatches, ReadError> {
        let end = segment.facts().end_position;
        read_batches(file, self.shared.tag, position..end, first_len, span)
            .map_err(|source| read_failed(segment, "read batches", source))
    }

    fn taken(&self, segment: &Segment, taken: VerifiedBatches, next: Offset) -> ReadBatches<BytesMut> {
        self.shared.hints.put(Hint { offset: next, base: segment.base, position: taken.position });
        ReadBatches { batches: taken.batches, next }
    }

    /// Checks a segment before its first read. `at` is the first offset to be read.
    fn inspect(&self, segment: &Segment, at: Offset) -> Result<(), ReadError> {
        self.shared.inspect(segment).map_err(|error| self.named_unread(segment, at, error))
    }

    /// Turns a disk read error into [`ReadError::Unreadable`]. The range is not marked as damaged,
    /// so the next read tries again.
    fn named_unread(&self, segment: &Segment, at: Offset, error: ReadError) -> ReadError {
        let (ReadError::Io { source, .. }, log) = (&error, self.shared.id) else { return error };
        if !is_refusal(source) {
            return error;
        }

        let range = at..segment.facts().end;
        let path = segment.path();
        ReadError::Unreadable { log, range, path, said: source.to_string() }
    }

    /// The error for a hole: damaged, unless some of its bytes were unreadable.
    fn damaged_in(&self, segment: &Segment, open: &OpenSegment, hole: Hole) -> ReadError {
        let said = open.file.refused(hole.bytes.clone());
        self.shared.mark_hole(&hole, said.as_deref());
        let log = self.shared.id;
        let range = hole.offsets;
        match said {
            None => ReadError::Damaged { log, range },
            Some(said) => ReadError::Unreadable { log, range, path: segment.path(), said },
        }
    }

    fn damaged(&self, from: Offset, to: Offset) -> ReadError {
        let range = from..to;
        self.shared.mark_damaged(range.clone());
        ReadError::Damaged { log: self.shared.id, range }
    }

    fn out_of_range(&self, asked: Offset, start: Offset, end: Offset) -> ReadError {
        ReadError::OutOfRange { log: self.shared.id, asked, start, end }
    }
}

// Scrubs: verifies the segments of a log as the disk has them.
//
// Damage of a disk stays hidden as long as the page cache has the bytes. So before a segment is
// verified, the operating system drops its cached pages. It drops them again afterwards, so that a
// scrub does not displace what clients read. A segment with unsynced writes is read as it is: a
// later scrub finds it synced.
//
// Not here: how a batch is verified (`super::verify`), and when a segment is due (`node`).

/// Where a segment begins and ends, and the size of its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentExtent {
    /// Its first offset.
    pub base: Offset,
    /// First offset of the next segment, or the end of the log.
    pub end: Offset,
    /// Length of the file. 0 if the disk cannot find it.
    pub bytes: u64,
}

impl LogReader {
    /// The segment files of the log, oldest first. Reads the metadata of each file, so it may block.
    #[must_use]
    pub fn segment_files(&self) -> Vec<SegmentExtent> {
        let (bases, end) = {
            let view = self.shared.view();
            (view.segments.bases(), view.end)
        };
        let ends = bases.iter().copied().skip(1).chain([end]);
        let file = |(base, end): (&Offset, Offset)| {
            let facts = self.shared.core.storage.facts(&self.segment_path(*base));
            let bytes = facts.map_or(0, |facts| facts.len);
            SegmentExtent { base: *base, end, bytes }
        };
        bases.iter().zip(ends).map(file).collect()
    }

    /// First offset after the segment that contains `offset`, or the end of the log.
    #[must_use]
    pub fn segment_end(&self, offset: Offset) -> Offset {
        self.shared.view().next_base(offset)
    }

    /// Path of the segment file that begins at `base`.
    #[must_use]
    pub fn segment_path(&self, base: Offset) -> PathBuf {
        self.shared.path.join(segment::file_name(base))
    }

    /// Verifies about `bytes_max` bytes like [`LogReader::verify`], but never beyond the segment that
    /// contains `from`. If `from` is the beginning of the segment, the bytes come from the disk. Also verifies
    /// the part of the oldest segment before the log start: see [`LogReader::file_damage`].
    ///
    /// # Errors
    /// As [`LogReader::verify`].
    pub fn scrub(&self, from: Offset, bytes_max: u64) -> Result<VerifiedPiece, ReadError> {
        let (segment, at, end) = {
            let mut view = self.shared.view();
            let at = from.max(view.first_kept());
            (view.segment_for(at), at, view.next_base(at))
        };
        if let Some(segment) = segment.as_ref().filter(|segment| at == segment.base) {
            self.drop_cached(segment);
        }

        let piece = self.verify_below(end, at, bytes_max)?;
        if let Some(segment) = segment.as_ref().filter(|_| piece.next >= end) {
            self.drop_cached(segment);
        }
        Ok(piece)
    }

    fn drop_cached(&self, segment: &Segment) {
        let is_synced = segment.facts().unsynced.is_none();
        // If the file cannot be opened, the next read reports it.
        if let Some(open) = is_synced.then(|| self.shared.open_segment(segment).ok()).flatten() {
            open.file.drop_cached(WHOLE_FILE);
        }
    }

    /// Marks the batch at `offset` and what follows it as damaged if the disk still refuses to read it. Returns
    /// whether it does. Then the range can be fetched from another replica, like any damaged range.
    ///
    /// Call it only if another replica has the range, and if the disk has refused it before: an error may pass,
    /// but the mark stays until the range is repaired or the log is opened again.
    #[must_use]
    pub fn give_up_unreadable(&self, offset: Offset) -> bool {
        let Err(ReadError::Unreadable { range, .. }) = self.read_kept(offset, 1) else { return false };
        self.shared.mark_damaged(range);
        true
    }
}

// Finds offsets by the timestamps that producers gave to their records.
//
// Timestamps may rise and fall within a log and within a batch. Like Kafka, a search therefore
// returns the **first** record that reaches a time, or the record before it:
//
// ```text
// offset      0    1    2    3    4
// time       10   40   20   30   50
// at 25           ^ first at or after it (1); so 0 is the last before which nothing is later
// ```
// Both results follow from the largest timestamp so far, which never falls. The sparse index
// stores it. No sparse index can find the very last record that is not later than a given time,
// because an old timestamp may appear anywhere. That needs a read to the end of the log.
//
// 1. Segments whose largest timestamp is too old are skipped without opening them.
// 2. The index of the next segment gives a frame before which all records are too old.
// 3. From there the frame headers are walked, which contain the largest timestamp of each batch. A
//    batch that may contain the record is read, verified and decoded. The result is a record, as
//    in Kafka, not its batch.
//
// Damaged batches are skipped; reading them returns an error. For a batch that verifies but cannot
// be decoded, the result is its first offset, so that a reader that continues from there misses no
// record. A batch that cannot be decrypted fails the search.
impl LogReader {
    /// Returns the offset and the timestamp of the first record at or after `time`. `None` if every
    /// visible record is older. If timestamps are out of order, later records may be older again.
    ///
    /// # Errors
    /// [`ReadError::Io`], [`ReadError::Key`]; [`ReadError::Removed`] and [`ReadError::Reopened`] as for a read.
    pub fn offset_at_time(&self, time: TimestampMs) -> Result<Option<(Offset, TimestampMs)>, ReadError> {
        let mut at = self.start();
        let end = self.end();
        // Handles one segment at a time: a log may have very many, and its writer waits while the
        // lock is held.
        while at < end {
            let segment = {
                let mut view = self.shared.view();
                self.shared.not_ended(&view)?;
                let segment = view.segment_for(at);
                at = view.next_base(at);
                segment
            };
            let Some(segment) = segment else { continue };
            match self.first_in(&segment, time) {
                Ok(None) | Err(ReadError::OutOfRange { .. }) => {} // Trimmed since the look.
                found => return found,
            }
        }
        Ok(None)
    }

    /// Returns the last record up to which no record is later than `time`. A reader that wants all
    /// records until `time` stops there. If the timestamps in a log never fall, this is the largest
    /// offset at or before `time`. `None` if the oldest visible record is later, or if there is
    /// none.
    ///
    /// # Errors
    /// As [`LogReader::offset_at_time`].
    pub fn offset_until_time(&self, time: TimestampMs) -> Result<Option<Offset>, ReadError> {
        let end = self.end();
        let later = match time.get().checked_add(1) {
            Some(later) => self.offset_at_time(TimestampMs(later))?,
            None => None,
        };
        let behind = later.map_or(end, |(offset, _)| offset);
        Ok(behind.get().checked_sub(1).map(Offset).filter(|last| *last >= self.start()))
    }

    fn first_in(
        &self,
        segment: &Segment,
        time: TimestampMs,
    ) -> Result<Option<(Offset, TimestampMs)>, ReadError> {
        self.shared.inspect(segment)?;
        let newest = {
            let facts = segment.facts();
            facts.summary.as_ref().map(|summary| summary.max_timestamp).or(facts.max_timestamp)
        };
        if newest.is_some_and(|newest| newest < time) {
            return Ok(None);
        }

        let start = self.start();
        let end = self.end();
        let open = self.shared.open_segment(segment)?;
        let mut newer = self.shared.batches_at_time(segment, &open, time)?;
        while let Some(batch) = newer.next()? {
            if batch.base_offset >= end {
                break;
            }
            if batch.end() <= start {
                continue;
            }

            let found = self.first_record(&batch, batch.base_offset.max(start), time)?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// The first record of a batch, from offset `from` on, that is at or after the requested time.
    fn first_record(
        &self,
        stored: &BatchFacts,
        from: Offset,
        time: TimestampMs,
    ) -> Result<Option<(Offset, TimestampMs)>, ReadError> {
        let read = match self.read(from, 1) {
            Err(ReadError::Damaged { .. } | ReadError::OutOfRange { .. }) => return Ok(None),
            read => read?,
        };
        let Some(bytes) = read.batches.into_iter().next() else { return Ok(None) };
        first_at_time(bytes, self.cipher(), from, time, stored.max_timestamp)
            .map_err(|source| ReadError::Key { log: self.log(), offset: stored.base_offset, source })
    }
}

/// The first record of a batch, from offset `from` on, that is at or after `time`. If the batch cannot be
/// decoded: `from`, with the largest timestamp of the batch.
pub(crate) fn first_at_time(
    bytes: Bytes,
    cipher: &dyn Cipher,
    from: Offset,
    time: TimestampMs,
    max_timestamp: TimestampMs,
) -> Result<Option<(Offset, TimestampMs)>, KeyError> {
    let as_a_whole = Ok(Some((from, max_timestamp)));
    let Ok(stored) = batch::StoredBatch::parse(bytes, BatchLimits::CAP) else { return as_a_whole };
    let batch = cipher.decrypt(stored)?;
    let Ok(records) = Records::of(&batch) else { return as_a_whole };
    for record in records {
        match record {
            Ok(record) if record.timestamp >= time && record.offset >= from => {
                return Ok(Some((record.offset, record.timestamp)));
            }
            Ok(_) => {}
            Err(_) => return as_a_whole,
        }
    }
    Ok(None)
}
