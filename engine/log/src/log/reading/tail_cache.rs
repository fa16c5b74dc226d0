//! The tail cache: readers that keep up with a log share its newest batches.
//!
//! A read from a file costs a system call and a checksum, and needs a thread that may wait for the disk. With
//! 100 consumers of a log, each new batch would cost all that 100 times.
//!
//! 1. A reader that reaches the end of a log marks the log as [followed](TailBudget). That lasts for a
//!    limited number of appended bytes, so a log without readers soon stops filling the cache.
//! 2. The writer of a followed log copies each new batch into the cache, before readers can see that batch.
//!    It skips very large batches, and batches without records.
//! 3. All logs share one limit of bytes. The oldest batches leave first.
//!
//! The checksum of a cached batch was verified before its append. A cached batch belongs to one session of
//! its log, which lasts until the log is removed or opened again (`crate::log::sessions`), and within a
//! session the log only grows. So no cached batch ever becomes wrong.
//!
//! Not here: which offsets a reader may see (`super::reader`).

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use tidelog_wire::ids::Offset;
use tidelog_wire::lengths::wide;

use crate::locks::atomic::{AtomicU64, AtomicUsize, Ordering};
use crate::locks::{Mutex, locked};
use crate::log::ReadBatches;
use crate::log::writing::plan::PlannedFrame;
use crate::segment::batches::Span;
use crate::segment::frame::FRAME_HEADER_BYTES;

/// The memory of a cached batch besides its bytes: its key twice, and its counter of references.
const OVERHEAD_BYTES: usize = 160;
/// The cache has space for at least so many batches. A larger batch stays out.
const BATCHES_MIN: usize = 16;

/// The session of a log, and the offset after a batch.
type Key = (u64, Offset);

/// The newest batches of all followed logs of an engine.
#[derive(Debug)]
pub(crate) struct TailCache {
    bytes_max: usize,
    contents: Mutex<Contents>,
    /// Bytes of all batches that readers have got.
    served_bytes: AtomicU64,
}

#[derive(Debug, Default)]
struct Contents {
    batches: BTreeMap<Key, CachedBatch>,
    /// The keys of `batches`, the oldest first.
    order: VecDeque<Key>,
    bytes: usize,
}

#[derive(Debug)]
struct CachedBatch {
    base_offset: Offset,
    bytes: Bytes,
}

/// The bytes that a log may still add to the cache. Readers renew them, so a log without readers soon stops copying.
#[derive(Debug, Default)]
pub(crate) struct TailBudget(AtomicUsize);

impl TailBudget {
    /// Whether the log is followed. If so, counts `bytes`.
    fn spend(&self, bytes: usize) -> bool {
        let rest = |left: usize| (left > 0).then(|| left.saturating_sub(bytes));
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, rest).is_ok()
    }
}

impl TailCache {
    /// An empty cache of at most `bytes_max`. With 0, it takes no batch.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, contents: Mutex::default(), served_bytes: AtomicU64::new(0) }
    }

    pub(crate) fn served_bytes(&self) -> u64 {
        self.served_bytes.load(Ordering::Relaxed)
    }

    /// Notes that a reader is at the end of a log. A quarter of the cache may then get the next batches of this log.
    pub(crate) fn follow(&self, log: &TailBudget) {
        log.0.store(self.bytes_max / 4, Ordering::Relaxed);
    }

    /// Copies the batches of new `frames`, if their log is followed.
    pub(crate) fn add(&self, session: u64, log: &TailBudget, frames: &[PlannedFrame]) {
        for frame in frames {
            let (_, stamped) = frame.head.split_at(FRAME_HEADER_BYTES);
            let memory = stamped.len() + frame.rest.len() + OVERHEAD_BYTES;
            if !log.spend(memory) {
                return;
            }

            // Readers never get a batch without records.
            if memory > self.bytes_max / BATCHES_MIN || frame.batch.record_count == 0 {
                continue;
            }

            let bytes = Bytes::from([stamped, &frame.rest].concat());
            let batch = CachedBatch { base_offset: frame.batch.base_offset, bytes };
            locked(&self.contents).insert((session, frame.batch.end()), batch, self.bytes_max);
        }
    }

    /// The consecutive batches in `span`, from the one that contains its first offset. `None` if that one is not cached.
    pub(crate) fn read(&self, session: u64, span: Span) -> Option<ReadBatches> {
        let mut read = ReadBatches { batches: Vec::new(), next: span.from };
        let mut bytes = 0;
        let contents = locked(&self.contents);
        let visible = contents.batches.range((session, span.from.plus(1))..=(session, span.limit));
        for ((_, end), batch) in visible {
            let fits = read.batches.is_empty() || bytes + batch.bytes.len() <= span.max_bytes;
            if batch.base_offset > read.next || !fits {
                break;
            }
            bytes += batch.bytes.len();
            read.batches.push(batch.bytes.clone());
            read.next = *end;
        }
        drop(contents);

        self.served_bytes.fetch_add(wide(bytes), Ordering::Relaxed);
        (!read.batches.is_empty()).then_some(read)
    }
}

impl Contents {
    fn insert(&mut self, key: Key, batch: CachedBatch, bytes_max: usize) {
        self.bytes += batch.memory();
        self.order.push_back(key);
        let replaced = self.batches.insert(key, batch);
        debug_assert!(replaced.is_none(), "a session appends each offset once");

        while self.bytes > bytes_max
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.batches.remove(&oldest).map_or(0, |batch| batch.memory());
        }
        debug_assert!(self.bytes <= bytes_max, "the tail cache stays within its limit");
        debug_assert_eq!(self.order.len(), self.batches.len(), "the order of eviction has each batch once");
    }
}

impl CachedBatch {
    fn memory(&self) -> usize {
        self.bytes.len() + OVERHEAD_BYTES
    }
}
