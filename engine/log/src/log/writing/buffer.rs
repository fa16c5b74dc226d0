//! The write buffer of a log: many small frames (stored batches) share one write call.
//!
//! For a small batch, a write call costs more than all other work of an append. So a log can collect its
//! newest frames in memory:
//!
//! 1. The node [allows](crate::replica::Engine::allow_write_buffers) a number of buffers. By default it
//!    allows no buffer.
//! 2. An append copies its frames into the buffer of its log, if they fit. They are visible at once: readers
//!    see the file followed by the buffer.
//! 3. Every other write to the segment writes the buffer first, so the file never has a hole. The node calls
//!    [`LogWriter::flush_buffer`] before a checkpoint, and at short intervals.
//! 4. Before its process ends, the node [ends](crate::replica::Engine::end_write_buffers) all buffers. The
//!    process may be ending because its raft log has failed, so it should not rely on the raft log for these
//!    frames.
//!
//! **Why no record is lost.** A buffered frame is not durable, just like a frame in the page cache: the raft
//! log is its durable copy until a checkpoint. A sync does not cover buffered frames, and the node takes no
//! checkpoint of a log with a buffer. If a write fails, the buffer stays. So readers keep their records, and
//! the write can be repeated after a full disk.
//!
//! Not here: when buffers are worth their memory (`tidelog-node`).

use std::io::{self, ErrorKind};
use std::ops::Deref;
use std::ops::Range;

use tidelog_wire::ids::Offset;
use tidelog_wire::lengths::{narrow, wide};

use super::plan::PlannedFrame;
use super::writer::{ActiveSegment, LogWriter};
use crate::locks::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use crate::locks::{Arc, PoisonError, RwLock};
use crate::log::error::AppendError;
use crate::storage::{File, Position};

/// The memory of one write buffer.
pub const WRITE_BUFFER_BYTES: usize = 64 << 10;

/// Counts the write buffers of an engine.
#[derive(Debug, Default)]
pub(crate) struct BufferCounts {
    pub(crate) allowed: AtomicUsize,
    pub(crate) used: AtomicUsize,
    /// No buffer takes another frame.
    pub(crate) have_ended: AtomicBool,
    /// Bytes of all frames that were copied into a buffer.
    pub(crate) copied_bytes: AtomicU64,
}

/// The last frames of a log's active segment, which its file does not have yet.
#[derive(Debug)]
struct Frames {
    /// Base offset of the segment.
    base: Offset,
    /// Offset of their first record.
    first: Offset,
    /// Where they belong in the file, which ends there.
    position: Position,
    bytes: Vec<u8>,
    file: Arc<dyn File>,
    counts: Arc<BufferCounts>,
}

impl Frames {
    /// An empty buffer for frames from `next` on, if one more is allowed.
    fn new(counts: &Arc<BufferCounts>, active: &ActiveSegment, next: &PlannedFrame) -> Option<Self> {
        let allowed = counts.allowed.load(Ordering::Relaxed);
        let one_more = |used| (used < allowed).then_some(used + 1);
        counts.used.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).ok()?;
        let bytes = Vec::with_capacity(WRITE_BUFFER_BYTES);
        let counts = Arc::clone(counts);
        let base = active.segment.base;
        let file = Arc::clone(&active.file);
        Some(Self { base, first: next.batch.base_offset, position: next.position, bytes, file, counts })
    }

    fn end(&self) -> Position {
        Position(self.position.get() + wide(self.bytes.len()))
    }
}

impl Drop for Frames {
    fn drop(&mut self) {
        let used = self.counts.used.fetch_sub(1, Ordering::Relaxed);
        debug_assert!(used > 0, "each write buffer was counted");
    }
}

/// What the writer of a log shares with its readers. Only the writer changes it, and never while it waits for the disk.
#[derive(Debug, Default)]
pub(crate) struct WriteBuffer(RwLock<Option<Frames>>);

impl WriteBuffer {
    fn frames(&self) -> impl Deref<Target = Option<Frames>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The first offset that is only in the buffer.
    pub(crate) fn first_offset(&self) -> Option<Offset> {
        self.frames().as_ref().map(|frames| frames.first)
    }

    /// Writes the frames from any thread, and keeps them. The writer may write the same bytes before or afterwards.
    pub(crate) fn write_copy(&self) -> io::Result<()> {
        self.frames()
            .as_ref()
            .map_or(Ok(()), |frames| frames.file.write_at(frames.position, &[&frames.bytes]))
    }

    /// Copies the next frames of the `active` segment. Returns false, and copies none, unless there is a buffer with space for all.
    fn add(&self, counts: &Arc<BufferCounts>, active: &ActiveSegment, planned: &[PlannedFrame]) -> bool {
        let (Some(first), Some(last)) = (planned.first(), planned.last()) else { return false };
        let bytes = narrow(last.end().get() - first.position.get());
        let mut frames = self.0.write().unwrap_or_else(PoisonError::into_inner);
        // Under the lock, so that `write_copy` misses no frame.
        if counts.have_ended.load(Ordering::SeqCst) {
            return false;
        }

        // With less than two writes of this size, the copy would save nothing.
        if frames.is_none() && bytes <= WRITE_BUFFER_BYTES / 2 {
            *frames = Frames::new(counts, active, first);
        }

        let fits = |frames: &&mut Frames| frames.bytes.len() + bytes <= WRITE_BUFFER_BYTES;
        let Some(frames) = frames.as_mut().filter(fits) else { return false };
        debug_assert_eq!(
            (frames.base, frames.end()),
            (active.segment.base, first.position),
            "frames have no gaps"
        );
        for frame in planned {
            frames.bytes.extend_from_slice(&frame.head);
            frames.bytes.extend_from_slice(&frame.rest);
        }

        debug_assert_eq!(frames.end(), last.end(), "the buffer has each byte of the frames");
        counts.copied_bytes.fetch_add(wide(bytes), Ordering::Relaxed);
        true
    }
}

impl LogWriter {
    /// Whether some appended frames are only in memory. A checkpoint must not name the [state](LogWriter::state) of such a log.
    #[must_use]
    pub fn has_buffer(&self) -> bool {
        self.shared.buffer.frames().is_some()
    }

    /// Writes the frames that are only in memory. They are **not durable**: see [`LogWriter::sync_target`].
    ///
    /// # Errors
    /// As [`LogWriter::append`]. The buffer stays, and readers still get its records.
    pub fn flush_buffer(&mut self) -> Result<(), AppendError> {
        let Some(end) = self.shared.buffer.frames().as_ref().map(Frames::end) else { return Ok(()) };
        self.shared.takes_writes()?;
        self.put(end, &[])
    }

    /// Copies the next frames into the buffer, if that is allowed. Otherwise returns false.
    pub(super) fn buffer(&self, planned: &[PlannedFrame]) -> bool {
        let core = &self.shared.core;
        // On a full disk, each append must find out whether its frames fit.
        let active = self.active.as_ref().filter(|active| active.header.is_none() && core.reserve.holds());
        active.is_some_and(|active| self.shared.buffer.add(&core.buffers, active, planned))
    }

    /// Writes the buffer, and `parts` behind it, with one call. `at` is the end of the active segment.
    pub(super) fn put(&mut self, at: Position, parts: &[&[u8]]) -> Result<(), AppendError> {
        let buffer = Arc::clone(&self.shared.buffer);
        match &*buffer.frames() {
            None => return self.write_file(at, parts),
            Some(frames) => {
                debug_assert_eq!(frames.end(), at, "the file gets no hole");
                self.write_file(frames.position, &[&[frames.bytes.as_slice()], parts].concat())?;
            }
        }

        *buffer.0.write().unwrap_or_else(PoisonError::into_inner) = None;
        self.note_unsynced();
        Ok(())
    }
}

/// A segment as readers see it: its file, followed by the buffer.
///
/// The writer empties the buffer only after the file has its frames. So a read looks at the buffer first, and misses nothing.
#[derive(Debug)]
pub(crate) struct BufferedFile {
    pub(crate) file: Arc<dyn File>,
    pub(crate) buffer: Arc<WriteBuffer>,
    pub(crate) base: Offset,
}

impl BufferedFile {
    /// The last of the `len` bytes at `position`: those that the file does not have.
    fn tail(&self, position: Position, len: usize) -> io::Result<Vec<u8>> {
        let frames = self.buffer.frames();
        let Some(frames) = frames.as_ref().filter(|frames| frames.base == self.base) else {
            return Ok(Vec::new());
        };
        let within = |position: u64| narrow(position.saturating_sub(frames.position.get()));
        let range = within(position.get())..within(position.get().saturating_add(wide(len)));
        Ok(frames.bytes.get(range).ok_or(ErrorKind::UnexpectedEof)?.to_vec())
    }
}

impl File for BufferedFile {
    fn len(&self) -> io::Result<u64> {
        let end = self.buffer.frames().as_ref().filter(|frames| frames.base == self.base).map(Frames::end);
        end.map_or_else(|| self.file.len(), |end| Ok(end.get()))
    }

    fn read_at(&self, position: Position, buf: &mut [u8]) -> io::Result<()> {
        let tail = self.tail(position, buf.len())?;
        let (written, buffered) = buf.split_at_mut(buf.len() - tail.len());
        buffered.copy_from_slice(&tail);
        if written.is_empty() { Ok(()) } else { self.file.read_at(position, written) }
    }

    fn read(&self, position: Position, len: usize) -> io::Result<Vec<u8>> {
        let tail = self.tail(position, len)?;
        if tail.len() == len {
            return Ok(tail);
        }
        Ok(joined(self.file.read(position, len - tail.len())?, &tail))
    }

    fn write_at(&self, position: Position, parts: &[&[u8]]) -> io::Result<()> {
        self.file.write_at(position, parts)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file.truncate(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn drop_cached(&self, range: Range<u64>) {
        self.file.drop_cached(range);
    }
}

/// Allocates exactly the sum, because the budgets of responses count the length of a read.
fn joined(mut bytes: Vec<u8>, tail: &[u8]) -> Vec<u8> {
    bytes.reserve_exact(tail.len());
    bytes.extend_from_slice(tail);
    bytes
}
