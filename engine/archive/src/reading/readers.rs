//! Chooses the length of each download, and remembers where the readers continue.
//!
//! Long ranges need fewer requests. But if the cache evicts a range before its reader has read it, the range
//! is downloaded twice.
//!
//! A reader is sequential if each of its reads begins where the previous read ended. The sequential readers
//! share the cache evenly. A reader has at most three ranges that it has not finished reading, and finished
//! ranges keep a quarter of the cache. So a range has at most a quarter of the reader's share. For example,
//! with 8 readers and 64 MiB of cache, a range has at most 2 MiB.
//!
//! When a consumer begins to replay a channel, most of its readers are still unknown, and any reader may
//! stop. So ranges begin short, and grow with the bytes that a reader has got.

use std::num::NonZeroUsize;

use lru::LruCache;
use tidelog_engine::segment::digest::Digest as FramesDigest;
use tidelog_engine::storage::Position;
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::lengths::wide;

use crate::names::{ArchivedSegment, PIECE_BYTES};

/// Shortest range that is worth a request.
pub const RANGE_BYTES_MIN: u64 = 16 << 10;

/// The range of a new reader is at most this multiple of the shortest one.
const FIRST_RANGE_FACTOR: u64 = 8;

/// A longer range needs a reader that has got this multiple of it.
const READ_PER_RANGE: u64 = 8;

/// If a reader has not continued within this number of later reads, it has gone.
const READS_UNTIL_GONE: u64 = 10_000;

/// Places that are remembered, apart from those of the sequential readers.
const OTHERS_MAX: NonZeroUsize = NonZeroUsize::new(4_096).unwrap();

/// Where a read begins.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    /// The segment of `position`. The offset may be its end.
    pub(super) segment: ArchivedSegment,
    /// The frames of its copy. A compacted copy has other positions.
    pub(super) frames: Option<FramesDigest>,
    pub(super) position: Position,
    /// Bytes that the reader has got in order before this place.
    pub(super) read_bytes: u64,
}

/// The readers of all logs.
#[derive(Debug)]
pub(super) struct Readers {
    /// The next place of each sequential reader, with the number of its last read.
    sequential: LruCache<(LogId, Offset), (Place, u64)>,
    /// Where a client may repeat a read, or continue after a single one.
    others: LruCache<(LogId, Offset), Place>,
    reads: u64,
    pub(super) range_bytes_min: u64,
}

impl Default for Readers {
    fn default() -> Self {
        Self {
            sequential: LruCache::unbounded(),
            others: LruCache::new(OTHERS_MAX),
            reads: 0,
            range_bytes_min: RANGE_BYTES_MIN,
        }
    }
}

impl Readers {
    /// The place of `offset`, if a read has begun or ended there.
    pub(super) fn place(&self, log: LogId, offset: Offset) -> Option<Place> {
        let sequential = self.sequential.peek(&(log, offset)).map(|(place, _)| place);
        sequential.or_else(|| self.others.peek(&(log, offset))).copied()
    }

    /// The length of a download for a reader that has got `read_bytes`. `None` if a cache of `capacity` bytes has no space
    /// to read ahead.
    pub(super) fn range_bytes(&self, capacity: u64, read_bytes: u64) -> Option<u64> {
        let fitting = capacity / wide(self.sequential.len().max(1)) / 4;
        let earned =
            (read_bytes / READ_PER_RANGE).clamp(self.range_bytes_min * FIRST_RANGE_FACTOR, PIECE_BYTES);
        (fitting >= self.range_bytes_min).then_some(fitting.min(earned))
    }

    /// Notes where a read began and ended. If its reader `continues`, that gets a share of the cache.
    pub(super) fn note_read(&mut self, began: (Offset, Place), ended: (Offset, Place), continues: bool) {
        let log = began.1.segment.log;
        self.reads += 1;
        self.sequential.pop(&(log, began.0));
        self.others.put((log, began.0), began.1);
        if continues {
            self.sequential.put((log, ended.0), (ended.1, self.reads));
        } else {
            self.others.put((log, ended.0), ended.1);
        }

        while self.sequential.peek_lru().is_some_and(|(_, (_, read))| self.reads - read >= READS_UNTIL_GONE) {
            self.sequential.pop_lru();
        }
    }
}
