//! Reads consecutive batches of a segment file with one call, and verifies each batch.
//!
//! Returning slices of the read avoids a copy. But a small slice would keep a large buffer alive, and callers
//! budget their memory by the lengths of the batches. So the batches are copied if they are only a small part
//! of the read. Either way they keep at most twice their size in memory, or 4 KiB if that is more.
//!
//! Not here: where the frame of an offset begins.

use std::io;
use std::ops::Range;

use bytes::{Buf as _, Bytes, BytesMut};
use tidelog_wire::ids::Offset;
use tidelog_wire::lengths::narrow;

use super::LogTag;
use super::frame::{FRAME_BYTES_MAX, FRAME_HEADER_BYTES, FrameHeader, PREFIX_BYTES};
use super::stored::BatchFacts;
use crate::storage::{File, Position};

/// Limit of batches for which a read reserves memory in advance.
const BATCHES_FORESEEN: usize = 1024;

/// Smallest read. Reading the neighbors of a searched frame costs nothing extra.
const READ_BYTES_MIN: usize = 4 << 10;

/// The batches to read, starting with the one at `from`.
#[derive(Clone, Copy)]
pub(crate) struct Span {
    /// Base offset of the first batch.
    pub(crate) from: Offset,
    /// No batch may end beyond this offset.
    pub(crate) limit: Offset,
    /// Limit of the batches together, unless the first one is longer.
    pub(crate) max_bytes: usize,
}

/// Verified batches, without those that compaction has emptied.
pub(crate) struct VerifiedBatches {
    pub(crate) batches: Vec<BytesMut>,
    /// Offset after the last batch or gap.
    pub(crate) next: Option<Offset>,
    /// Position of the first frame that was not taken.
    pub(crate) position: Position,
    /// That frame does not verify.
    pub(crate) faulty: bool,
    /// That frame is longer than the data read. According to its unverified header, it needs this
    /// many bytes.
    longer: Option<usize>,
}

/// Reads and verifies the batches in `span`, whose first frame begins at the start of `positions`. Reads
/// at least `first_len` bytes, and nothing beyond the end of `positions`.
pub(crate) fn read_batches(
    file: &dyn File,
    tag: LogTag,
    positions: Range<Position>,
    first_len: usize,
    span: Span,
) -> io::Result<VerifiedBatches> {
    let left = narrow(positions.end.get().saturating_sub(positions.start.get()));
    let mut wanted = span.max_bytes.max(READ_BYTES_MIN).max(first_len);
    loop {
        let len = left.min(wanted);
        let mut taken = take_batches(file.read(positions.start, len)?, positions.start, tag, span);
        match taken.longer {
            Some(longer) if taken.batches.is_empty() && longer > wanted => wanted = longer,
            Some(_) | None => {
                copy_if_sparse(&mut taken.batches, len);
                return Ok(taken);
            }
        }
    }
}

/// Replaces slices of a read of `read_bytes` by copies, if they have less than half of it. That happens if a large batch
/// that does not fit follows small ones.
fn copy_if_sparse(batches: &mut [BytesMut], read_bytes: usize) {
    if read_bytes > READ_BYTES_MIN && batches.iter().map(BytesMut::len).sum::<usize>() < read_bytes / 2 {
        for batch in batches {
            *batch = BytesMut::from(&**batch);
        }
    }
}

/// Takes verified batches from `bytes`, which were read at `position`, until the limit, the budget
/// or the bytes end.
fn take_batches(bytes: Vec<u8>, position: Position, tag: LogTag, span: Span) -> VerifiedBatches {
    let Span { from, limit, max_bytes } = span;
    let mut taken =
        VerifiedBatches { batches: Vec::new(), next: None, position, faulty: false, longer: None };
    let mut rest = BytesMut::from(Bytes::from(bytes));
    let mut sum = 0_usize;
    while rest.len() >= FRAME_HEADER_BYTES {
        let Ok(header) = FrameHeader::decode(&rest) else { break };
        let len = u64::from(header.frame_len);
        if header.check_length().is_err() || len > FRAME_BYTES_MAX {
            taken.faulty = true;
            break;
        }

        let Some(frame) = rest.get(..narrow(len)) else {
            taken.longer = Some(narrow(len));
            break;
        };
        let batch_bytes = frame.get(FRAME_HEADER_BYTES..).unwrap_or_default();
        let prefix = batch_bytes.get(..PREFIX_BYTES).unwrap_or_default();
        if header.verify(taken.position, prefix, tag).is_err() {
            taken.faulty = true;
            break;
        }

        let expected = taken.next.unwrap_or(from);
        let mut has_records = false;
        if let Some(gap) = header.gap() {
            taken.faulty = gap.start != expected;
            if taken.faulty || gap.end > limit {
                break;
            }
            taken.next = Some(gap.end);
        } else if !header.is_marker() {
            let batch = BatchFacts::decode(batch_bytes);
            let batch =
                batch.filter(|batch| batch.base_offset == expected && batch.matches(batch_bytes).is_ok());
            let Some(batch) = batch else {
                taken.faulty = true;
                break;
            };
            sum += batch_bytes.len();
            if batch.end() > limit || (!taken.batches.is_empty() && sum > max_bytes) {
                break;
            }

            has_records = batch.record_count > 0;
            taken.next = Some(batch.end());
        }

        let mut frame = rest.split_to(narrow(len));
        // Some clients repeat a fetch for ever that returns a batch without records.
        if has_records {
            if taken.batches.is_empty() {
                // Estimates the number of batches from the length of this one.
                taken.batches.reserve((1 + rest.len() / frame.len()).min(BATCHES_FORESEEN));
            }
            frame.advance(FRAME_HEADER_BYTES);
            taken.batches.push(frame);
        }
        taken.position = Position(taken.position.get().saturating_add(len));
    }
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a batch of 100 bytes kept a read of 1 MiB in memory, for each partition of a fetch.
    #[test]
    fn a_small_part_of_a_read_does_not_keep_the_rest() {
        for (batch_bytes, is_freed) in [(100, true), (600 << 10, false)] {
            let mut read = BytesMut::zeroed(1 << 20);
            let mut batches = [read.split_to(batch_bytes)];
            copy_if_sparse(&mut batches, 1 << 20);
            assert_eq!((read.freeze().is_unique(), batches[0].len()), (is_freed, batch_bytes));
        }
    }
}
