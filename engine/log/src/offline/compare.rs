//! Finds the first difference between two copies of a log.
//!
//! An operator needs to know where two replicas diverge, and reading both logs completely would take too
//! long.
//!
//! Each frame (stored batch) has a chain: a hash of the whole history of the log up to that frame. Two copies
//! are equal up to a frame if it has the same chain in both. From the first difference on all chains differ,
//! so the difference is found by bisection over offsets. A frame is found with the sparse index. A segment
//! without an index is searched by bisection over bytes: the checksum of a frame covers its position, so the
//! next frame can be recognized from any byte. The number of reads grows with the logarithm of the log
//! length.
//!
//! Damaged frames are skipped, because they are not a different history. `verify` reports them.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_wire::ids::{Chain, Offset};
use tidelog_wire::lengths::wide;

use super::error::{OfflineError, failed};
use super::target::LogFiles;
use crate::locks::atomic::{AtomicU64, Ordering};
use crate::segment::header::FIRST_FRAME;
use crate::segment::sealed::load_sealed;
use crate::segment::walk::{Depth, Step, VerifiedFrame, Walk};
use crate::segment::{LogTag, header_of};
use crate::storage::{File, OpenMode, Position, Storage};

/// Closer frames are found by walking.
const WALK_BYTES: u64 = 128 << 10;

/// Limit of holes skipped in one lookup.
const STEPS_MAX: usize = 64;

/// A frame of one copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameLocation {
    /// The file.
    pub path: PathBuf,
    /// Position of the frame.
    pub position: Position,
    /// Offsets of its records.
    pub records: Range<Offset>,
    /// Chain up to and including it.
    pub chain: Chain,
}

/// Result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// Offsets in each copy.
    pub ranges: [Range<Offset>; 2],
    /// The histories are equal up to this offset. `None` if the first common frame already differs.
    pub equal_to: Option<Offset>,
    /// The first frames that differ. `None` if everything that both copies contain is equal.
    pub difference: Option<[FrameLocation; 2]>,
    /// Number of reads.
    pub reads: u64,
    /// Number of bytes read.
    pub read_bytes: u64,
}

/// Finds the first difference of two copies of a log.
///
/// # Errors
/// [`OfflineError::Io`], [`OfflineError::NothingHere`] if the log of a copy cannot be determined.
pub fn compare(storage: &dyn Storage, one: &LogFiles, other: &LogFiles) -> Result<Comparison, OfflineError> {
    let counter = Arc::new(Counter::default());
    let mut pair =
        Pair { one: LogCopy::open(storage, one, &counter)?, other: LogCopy::open(storage, other, &counter)? };
    let ranges = [pair.one.range()?, pair.other.range()?];
    let [a, b] = &ranges;
    let start = a.start.max(b.start);
    let end = a.end.min(b.end);
    let mut equal_to = None;
    let mut difference = None;

    if start < end {
        (equal_to, difference) = pair.bisect(start, end)?;
    }

    Ok(Comparison {
        ranges,
        equal_to,
        difference,
        reads: counter.reads.load(Ordering::Relaxed),
        read_bytes: counter.bytes.load(Ordering::Relaxed),
    })
}

struct Pair<'a> {
    one: LogCopy<'a>,
    other: LogCopy<'a>,
}

enum Probe {
    /// Both copies have the same chain at the frame that contains the offset. The value is the end
    /// offset of the frame.
    Same(Offset),
    Differs([FrameLocation; 2]),
    /// One copy has no valid frame at or after the offset.
    Unknown,
}

impl Pair<'_> {
    fn bisect(
        &mut self,
        start: Offset,
        end: Offset,
    ) -> Result<(Option<Offset>, Option<[FrameLocation; 2]>), OfflineError> {
        let mut low = start;
        let mut high = end;
        let mut equal_to = None;
        let mut difference = None;

        // Starts with the last offset: if it is equal, everything is equal.
        let mut at = Offset(end.get().saturating_sub(1));
        while low < high {
            match self.look(at)? {
                Probe::Same(end) => {
                    low = end.max(at.plus(1));
                    equal_to = equal_to.max(Some(end));
                }
                Probe::Differs(frames) => {
                    let [one, other] = &frames;
                    high = at.min(one.records.start.max(other.records.start));
                    difference = Some(frames);
                }
                Probe::Unknown => high = at,
            }
            at = Offset(low.get().midpoint(high.get().max(low.get())));
        }
        Ok((equal_to, difference))
    }

    fn look(&mut self, offset: Offset) -> Result<Probe, OfflineError> {
        let mut at = offset;
        for _ in 0..STEPS_MAX {
            let Some(one) = self.one.frame_at(at)? else { return Ok(Probe::Unknown) };
            let Some(other) = self.other.frame_at(one.records.start)? else { return Ok(Probe::Unknown) };
            if other.records.start >= one.records.end {
                // The other copy has a hole here.
                at = other.records.start;
                continue;
            }

            let same = one.records == other.records && one.chain == other.chain;
            return Ok(if same { Probe::Same(one.records.end) } else { Probe::Differs([one, other]) });
        }
        Ok(Probe::Unknown)
    }
}

/// The segments of a copy, opened on first use.
struct LazySegment {
    base: Offset,
    path: PathBuf,
    opened: Option<OpenSegment>,
}

struct OpenSegment {
    file: Arc<dyn File>,
    /// Upper bound for the end of the frames.
    limit: u64,
    /// Positions of known frames, by offset.
    known: BTreeMap<Offset, u64>,
}

struct LogCopy<'a> {
    storage: &'a dyn Storage,
    counter: Arc<Counter>,
    tag: LogTag,
    segments: Vec<LazySegment>,
}

impl<'a> LogCopy<'a> {
    fn open(
        storage: &'a dyn Storage,
        files: &LogFiles,
        counter: &Arc<Counter>,
    ) -> Result<Self, OfflineError> {
        let asked = files.segments.iter().filter(|segment| files.is_asked(segment.base));
        let segments: Vec<LazySegment> = asked
            .map(|segment| LazySegment { base: segment.base, path: segment.path.clone(), opened: None })
            .collect();
        let nothing = || OfflineError::NothingHere { path: files.dir.clone() };

        // Another cluster gives the log another tag, but its history may be the same.
        let tag = match files.tag() {
            Some(tag) => Some(tag),
            None => segments.first().map(|first| owner(storage, &first.path)).transpose()?.flatten(),
        };
        let tag = tag.filter(|_| !segments.is_empty()).ok_or_else(nothing)?;
        Ok(Self { storage, counter: Arc::clone(counter), tag, segments })
    }

    /// From the base of the first segment to the end of the last valid frame.
    fn range(&mut self) -> Result<Range<Offset>, OfflineError> {
        let start = self.segments.first().map_or(Offset::ZERO, |first| first.base);
        for at in (0..self.segments.len()).rev() {
            if let Some(last) = self.last_frame(at)? {
                return Ok(start..last);
            }
        }
        Ok(start..start)
    }

    fn opened(&mut self, at: usize) -> Result<Option<(&mut OpenSegment, &Path)>, OfflineError> {
        let storage = self.storage;
        let tag = self.tag;
        let Some(rungs) = self.segments.get_mut(at) else { return Ok(None) };
        if rungs.opened.is_none() {
            let path = &rungs.path;
            let inner = storage.open(path, OpenMode::Read).map_err(failed(path, "open"))?;
            let file: Arc<dyn File> = Arc::new(CountingFile { inner, counter: Arc::clone(&self.counter) });
            let len = file.len().map_err(failed(path, "size"))?;
            let sealed =
                load_sealed(file.as_ref(), tag).map_err(failed(path, "read index and footer of"))?.ok();
            let limit = sealed.as_ref().map_or(len, |(footer, _)| footer.index_position.get());
            let index = sealed.map(|(_, index)| index).unwrap_or_default();
            let known = index.into_iter().map(|entry| (entry.offset, entry.position.get())).collect();
            rungs.opened = Some(OpenSegment { file, limit, known });
        }

        let path = rungs.path.as_path();
        Ok(rungs.opened.as_mut().map(|opened| (opened, path)))
    }

    /// The valid frame that contains `offset`, or the next one after it.
    fn frame_at(&mut self, offset: Offset) -> Result<Option<FrameLocation>, OfflineError> {
        let behind = self.segments.partition_point(|segment| segment.base <= offset);
        for at in behind.saturating_sub(1)..self.segments.len() {
            let tag = self.tag;
            let Some((opened, path)) = self.opened(at)? else { break };
            if let Some(walked) = opened.find(tag, offset).map_err(failed(path, "read"))? {
                return Ok(frame(path, &walked));
            }
        }
        Ok(None)
    }

    /// End offset of the last valid frame of a segment.
    fn last_frame(&mut self, at: usize) -> Result<Option<Offset>, OfflineError> {
        let tag = self.tag;
        let Some((opened, path)) = self.opened(at)? else { return Ok(None) };
        opened.find(tag, Offset(u64::MAX)).map_err(failed(path, "read"))?;

        let Some((_, last)) = opened.known.last_key_value() else { return Ok(None) };
        let mut walk = opened.walk(tag, *last);
        let mut end = None;
        while let Step::Frame(walked) = walk.step().map_err(failed(path, "read"))? {
            end = walked.batch.map(|batch| batch.end()).or(end);
        }
        Ok(end)
    }
}

impl OpenSegment {
    fn walk(&self, tag: LogTag, from: u64) -> Walk<'_> {
        Walk::new(self.file.as_ref(), tag, Depth::Headers, Position(from), self.limit, None)
    }

    /// The first valid batch that ends above `offset`.
    fn find(&mut self, tag: LogTag, offset: Offset) -> io::Result<Option<VerifiedFrame>> {
        let mut low = FIRST_FRAME.get();
        let mut high = self.limit;
        loop {
            if let Some((_, position)) = self.known.range(..=offset).next_back() {
                low = low.max(*position);
            }
            if offset < Offset(u64::MAX)
                && let Some((_, position)) = self.known.range(offset.plus(1)..).next()
            {
                high = high.min(*position);
            }
            if high.saturating_sub(low) <= WALK_BYTES {
                break;
            }

            let middle = low.midpoint(high);
            let next = self.walk(tag, middle).resync()?.filter(|walked| walked.position.get() < high);
            match next {
                Some(walked) => {
                    self.known.insert(walked.begins(), walked.position.get());
                    if walked.begins() > offset {
                        high = middle;
                    }
                }
                None => high = middle,
            }
        }

        let mut walk = self.walk(tag, low);
        let mut last = None;
        let found = loop {
            let Some(walked) = walk.next_valid()? else { break None };
            if let Some(batch) = walked.batch {
                if batch.end() > offset {
                    break Some(walked);
                }
                last = Some(walked);
            }
        };

        // The next lookup continues at the last frame seen.
        if let (None, Some(last)) = (&found, last) {
            self.known.insert(last.begins(), last.position.get());
        }
        Ok(found)
    }
}

fn frame(path: &Path, walked: &VerifiedFrame) -> Option<FrameLocation> {
    let batch = walked.batch?;
    let records = batch.base_offset..batch.end();
    Some(FrameLocation {
        path: path.to_path_buf(),
        position: walked.position,
        records,
        chain: walked.header.chain,
    })
}

/// The log tag of a segment, from its header.
fn owner(storage: &dyn Storage, path: &Path) -> Result<Option<LogTag>, OfflineError> {
    let file = storage.open(path, OpenMode::Read).map_err(failed(path, "open"))?;
    let header = header_of(file.as_ref()).map_err(failed(path, "read the header of"))?;
    Ok(header.ok().map(|header| LogTag::of(header.cluster, header.log)))
}

#[derive(Debug, Default)]
struct Counter {
    reads: AtomicU64,
    bytes: AtomicU64,
}

/// A file that counts its reads.
#[derive(Debug)]
struct CountingFile {
    inner: Arc<dyn File>,
    counter: Arc<Counter>,
}

impl File for CountingFile {
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn read_at(&self, position: Position, buf: &mut [u8]) -> io::Result<()> {
        self.counter.reads.fetch_add(1, Ordering::Relaxed);
        self.counter.bytes.fetch_add(wide(buf.len()), Ordering::Relaxed);
        self.inner.read_at(position, buf)
    }

    fn write_at(&self, _: Position, _: &[&[u8]]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync(&self) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}
