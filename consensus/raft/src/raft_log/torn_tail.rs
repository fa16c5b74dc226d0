//! Decides whether raft-engine may truncate a file while it opens. raft-engine stores the raft log as a series
//! of atomic writes, its *batches*.
//!
//! A crash can leave unsynced bytes that do not verify: a **torn tail**, which is safe to cut off.
//! raft-engine treats the first bad bytes in its newest file as a torn tail, and truncates the file there. So
//! a flipped bit in the middle of the file would silently remove acknowledged entries. Three facts
//! distinguish a torn tail from damage to synced data:
//! - Batches with entries are written one at a time, and each is synced before the next is written
//!   (`super::engine_log` holds a lock). If **two** batches with entries follow the bad bytes, the first
//!   batch was synced before the second was written, together with everything before it. A crash destroys
//!   only unsynced data, so the bad bytes are damage.
//! - A summary, the batch that repeats the values of all raft groups, is written right after a sync
//!   (`super::engine_log`). So bad bytes before a summary are damage.
//! - raft-engine syncs a file before it creates the next file. So only the newest file can have a torn tail.
//!
//! One batch with entries after the bad bytes proves nothing. Batches without entries before it may not be
//! synced, and pages reach the disk in any order.
//!
//! Old batches after the end of a reused file do not count, because each batch is signed with the number of its
//! file. Only a first file whose creation was interrupted has unsigned batches, and such a file is never
//! reused. The *rewrite queue*, the files into which raft-engine copies old entries, is not checked: lost data
//! there shows as a gap in the entries.
//!
//! Not detected: damage in the last batch with entries, or between the last two, unless a checkpoint has
//! written a summary since.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;

use crc_fast::CrcAlgorithm;
use tidelog_engine::storage::{OpenMode, Storage, replace_file};
use tidelog_wire::limits::MIB;

use super::bad_blocks::SalvagedFile;

/// Length of a batch header: length and compression, then the position of the items. Big-endian.
const HEAD: usize = 16;
/// The header begins with the length of its batch, in so many bytes.
const LENGTH: usize = 7;
/// Length of the checksum at the end of a batch.
const CHECKSUM: usize = 4;
/// Longest tail that is checked: several files of the usual size.
pub(super) const TAIL_BYTES_MAX: usize = 256 * MIB;
/// Zeros are skipped in blocks of this size.
const ZEROS: [u8; 4096] = [0; 4096];
/// The highest kind of compression in a batch header.
const LZ4: u8 = 1;
/// The first bytes of a file. Version and alignment follow.
const MAGIC: &[u8] = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5";
/// Length of a file header with both of them.
const FILE_HEADER_MAX: usize = MAGIC.len() + 16;
/// Number of batches with entries that must follow bad bytes to prove that those were synced.
const PROOF: usize = 2;

/// One of raft-engine's two sequences of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Queue {
    /// Files with new batches.
    Append,
    /// Files with entries that a purge has moved, so that older files could be deleted.
    Rewrite,
}

impl Queue {
    pub(super) const BOTH: [Self; 2] = [Self::Append, Self::Rewrite];

    const fn suffix(self) -> &'static str {
        match self {
            Self::Append => ".raftlog",
            Self::Rewrite => ".rewrite",
        }
    }
}

/// The number in a file name of raft-engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileNumber(pub(super) u64);

impl FileNumber {
    /// `None` if the file does not belong to `queue`.
    pub(super) fn of(name: &str, queue: Queue) -> Option<Self> {
        let number = name.strip_suffix(queue.suffix())?;
        number.parse().ok().map(Self)
    }

    pub(super) fn follows(self, other: Self) -> bool {
        other.0.checked_add(1) == Some(self.0)
    }

    /// The number that signs all batches of this file.
    fn signature(self) -> u32 {
        let [a, b, c, d, ..] = self.0.to_le_bytes();
        u32::from_le_bytes([a, b, c, d])
    }
}

/// The secret bytes with which the items of a summary end. A search after bad bytes also passes through records,
/// and their producers must be unable to forge a summary. Without a mark, no batch counts as one.
#[derive(Clone, Copy, Debug)]
pub(super) struct SummaryMark(pub(super) Option<[u8; 8]>);

impl SummaryMark {
    /// Reads the mark of the log in `dir`. If it has no readable one, `secret` becomes its mark, durably.
    pub(super) fn of(storage: &dyn Storage, dir: &Path, secret: Option<u64>) -> io::Result<Self> {
        let path = dir.join("summary-mark");
        let read = storage.open(&path, OpenMode::Read).and_then(|file| SalvagedFile::read(&file, &path, 8));
        let intact = |salvaged: SalvagedFile| <[u8; 8]>::try_from(salvaged.whole().ok()?).ok();
        match read.map(intact) {
            Ok(Some(mark)) => return Ok(Self(Some(mark))),
            Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::FileTooLarge) => {
                return Err(error);
            }
            // A new mark only makes the older summaries useless.
            Ok(None) | Err(_) => {}
        }

        // Small numbers are common at the end of other batches.
        let mark = secret.map(|secret| (secret ^ u64::from_le_bytes(*b"summary.")).to_le_bytes());
        mark.map_or(Ok(()), |mark| replace_file(storage, &path, &mark))?;
        Ok(Self(mark))
    }

    fn ends(self, batch: &Batch<'_>) -> bool {
        !batch.has_entries && self.0.is_some_and(|mark| batch.items.ends_with(&mark))
    }
}

/// Whether a file lost synced data. `tail` is its end, and starts with bytes that do not verify.
pub(super) fn was_synced(tail: &[u8], file: FileNumber, mark: SummaryMark) -> bool {
    let mut with_entries = 0..PROOF.saturating_sub(1);
    Batches::of(tail, file)
        .any(|batch| mark.ends(&batch) || (batch.has_entries && with_entries.next().is_none()))
}

/// The part of the newest file whose sync may have failed: everything behind the last but one batch with entries, or
/// from its header on. It ends at the first `bytes` that do not verify, because the rest is cut or is damage.
pub(super) fn unproven(bytes: &[u8], file: FileNumber) -> Range<usize> {
    let mut batches = Batches::of(bytes, file);
    let mut next = batches.next();
    let mut unproven = 0..bytes.len().min(FILE_HEADER_MAX);
    let mut end_of_entries = 0;
    while let Some(batch) = next {
        unproven.end = bytes.len().saturating_sub(batches.rest.len());
        if batch.has_entries {
            unproven.start = end_of_entries;
            end_of_entries = unproven.end;
        }
        next = batches.first().and_then(|_| batches.next());
    }
    unproven
}

/// The end of a file that has no damage.
pub(super) struct IntactEnd {
    /// If the file has damage: the header of a file that has only the batches after it.
    pub(super) new_header: Option<Vec<u8>>,
    /// The batches after all damage, with the torn tail of the newest file.
    pub(super) batches: Range<usize>,
    /// Whether one of them is a summary.
    pub(super) has_summary: bool,
}

/// Finds the last damage in the `bytes` of a file. `is_newest`: it may have a torn tail.
pub(super) fn intact_end(bytes: &[u8], file: FileNumber, mark: SummaryMark, is_newest: bool) -> IntactEnd {
    let signature = Batches::of(bytes, file).next().map(|batch| batch.signature);
    let header = match signature {
        Some(0) => [MAGIC, &1_u64.to_be_bytes()].concat(),
        Some(_) | None => [MAGIC, &2_u64.to_be_bytes(), &0_u64.to_be_bytes()].concat(),
    };

    // A header that does not verify is a gap before the first batch.
    let mut end = if bytes.starts_with(&header) { header.len() } else { 0 };
    let is_torn = |from| is_newest && !was_synced(bytes.get(from..).unwrap_or_default(), file, mark);
    let mut after_damage = None;
    let mut has_summary = false;
    let mut batches = Batches::of(bytes, file);

    while let Some(batch) = batches.next() {
        let batch_end = bytes.len().saturating_sub(batches.rest.len());
        let start = batch_end.saturating_sub(batch.length);
        if start != end {
            if is_torn(end) {
                break;
            }
            after_damage = Some(start);
            has_summary = false;
        }

        end = batch_end;
        has_summary = has_summary || mark.ends(&batch);
    }

    if end < bytes.len() && !is_newest {
        after_damage = Some(bytes.len());
        has_summary = false;
    }

    let batches = after_damage.unwrap_or(header.len())..bytes.len();
    IntactEnd { new_header: after_damage.map(|_| header), batches, has_summary }
}

/// If `tail` is one batch with entries whose items verify: its length, and an empty batch that may follow it.
pub(super) fn empty_batch_behind(tail: &[u8], file: FileNumber) -> Option<(usize, Vec<u8>)> {
    /// The number of items.
    const ITEMS: [u8; 1] = [0];
    let last =
        Batches::of(tail, file).first().filter(|batch| batch.has_entries && batch.length == tail.len())?;
    let length = u64::try_from(HEAD + ITEMS.len() + CHECKSUM).ok()?;
    let checksum =
        u32::try_from(crc_fast::checksum(CrcAlgorithm::Crc32IsoHdlc, &ITEMS)).ok()? ^ last.signature;
    let head = [length << 8, u64::try_from(HEAD).ok()?].map(u64::to_be_bytes);
    Some((last.length, [head.as_flattened(), &ITEMS, &checksum.to_le_bytes()].concat()))
}

/// Whether a file with this content may have a batch of its own.
pub(super) fn is_begun(bytes: &[u8], file: FileNumber) -> bool {
    let mut batches = Batches::of(bytes, file);
    batches.next().is_some() || batches.gave_up
}

/// Distance to the next position where a batch may start. The length of a batch starts with a zero byte, but is not zero.
/// So a batch starts among the last zeros before another byte.
fn to_next(rest: &[u8]) -> usize {
    let Some(first_zero) = rest.iter().skip(1).position(|byte| *byte == 0) else { return rest.len() };
    let zeros_at = first_zero.saturating_add(1);
    let zeros = leading_zeros(rest.get(zeros_at..).unwrap_or_default());
    zeros_at.saturating_add(zeros.saturating_sub(LENGTH - 1))
}

/// Number of zeros with which `bytes` begin.
fn leading_zeros(bytes: &[u8]) -> usize {
    let (blocks, _) = bytes.as_chunks();
    let in_blocks = blocks.iter().take_while(|block| **block == ZEROS).count().saturating_mul(ZEROS.len());
    let behind_blocks = bytes.iter().skip(in_blocks).take_while(|byte| **byte == 0).count();
    in_blocks.saturating_add(behind_blocks)
}

/// If `bytes` begin with the header of a batch: where it has its items and their checksum, with which it ends.
fn items_of(bytes: &[u8]) -> Option<Range<usize>> {
    let (head, rest) = bytes.split_first_chunk::<8>()?;
    let (items_at, _) = rest.split_first_chunk::<8>()?;
    let length = usize::try_from(u64::from_be_bytes(*head) >> 8).ok()?;
    let items_at = usize::try_from(u64::from_be_bytes(*items_at)).ok()?;
    let [.., compression] = *head;
    (compression <= LZ4 && items_at >= HEAD && length > items_at.checked_add(CHECKSUM)?)
        .then_some(items_at..length)
}

/// How many of the first bytes of `tail` must be readable to show that it is torn. Behind a clean end of the log, that is
/// one header. But if a batch was begun, any later byte may prove that it was synced.
pub(super) fn deciding_bytes(tail: &[u8], file: Option<FileNumber>) -> usize {
    let has_header = items_of(tail).is_some_and(|items| items.end <= tail.len());
    let has_later_batch = || file.is_some_and(|file| is_begun(tail, file));
    if has_header || has_later_batch() { tail.len() } else { HEAD }
}

struct Batch<'a> {
    length: usize,
    items: &'a [u8],
    has_entries: bool,
    /// 0 if the batch is not signed.
    signature: u32,
}

/// Iterator over the batches of one file, among any other bytes.
struct Batches<'a> {
    rest: &'a [u8],
    file: FileNumber,
    /// Limit of bytes to checksum. A checksum covers only a batch's items, which are short, so
    /// forged batches cannot cost more than this.
    budget: usize,
    /// Whether the budget ended the search.
    gave_up: bool,
}

impl<'a> Batches<'a> {
    fn of(bytes: &'a [u8], file: FileNumber) -> Self {
        let budget = bytes.len().saturating_mul(4).saturating_add(MIB);
        Self { rest: bytes, file, budget, gave_up: false }
    }

    /// The batch at the start of the remaining bytes, if any.
    fn first(&mut self) -> Option<Batch<'a>> {
        let Range { start: items_at, end: length } = items_of(self.rest)?;
        let items = self.rest.get(items_at..length)?;
        let (items, checksum) = items.split_last_chunk::<CHECKSUM>()?;
        let Some(budget) = self.budget.checked_sub(items.len()) else {
            self.gave_up = true;
            return None;
        };
        self.budget = budget;

        let found = crc_fast::checksum(CrcAlgorithm::Crc32IsoHdlc, items);
        let written = u32::from_le_bytes(*checksum);
        let fits = |signature: &u32| u64::from(written ^ signature) == found;
        let signature = [self.file.signature(), 0].into_iter().find(fits)?;
        Some(Batch { length, items, has_entries: items_at > HEAD, signature })
    }
}

impl<'a> Iterator for Batches<'a> {
    type Item = Batch<'a>;

    fn next(&mut self) -> Option<Batch<'a>> {
        while self.rest.len() > HEAD {
            let batch = self.first();
            let length = batch.as_ref().map_or_else(|| to_next(self.rest), |batch| batch.length);
            self.rest = self.rest.get(length..).unwrap_or_default();
            if batch.is_some() {
                return batch;
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    /// The positions at which a search tries to read a header, if it finds no batch.
    fn tried_positions(bytes: &[u8]) -> Vec<usize> {
        let next = |at: &usize| Some(at + to_next(&bytes[*at..])).filter(|next| *next < bytes.len());
        std::iter::successors(Some(0), next).collect()
    }

    /// Regression: the newest file was a reused one, with 24 MiB of old records behind its last batch. A start tried each
    /// of these bytes as a header, twice. That took 2.5 s in a test build.
    #[test]
    fn a_search_passes_over_most_bytes_of_old_records() {
        let noise: Vec<u8> =
            (0..8192_u64).flat_map(|word| xxh3_64(&word.to_le_bytes()).to_le_bytes()).collect();
        let padded = [[1].as_slice(), &[0; 1023]].concat().repeat(64);
        for records in [noise, padded] {
            let tried = tried_positions(&records).len();
            assert!(tried < records.len() / 100, "{tried} of {} positions", records.len());
        }
    }

    proptest! {
        /// A missed batch could be the proof that the bytes before it were synced.
        #[test]
        fn a_search_passes_over_no_header(
            runs in vec((prop_oneof![0..20_usize, 4080..4110_usize], any::<u8>()), 0..8),
            length in prop_oneof![21..256_u64, 256..1_u64 << 40],
        ) {
            let before: Vec<u8> = runs.into_iter().flat_map(|(zeros, byte)| [vec![0; zeros], vec![byte]].concat()).collect();
            for start in before.len().saturating_sub(2)..=before.len() {
                let bytes = [&before[..start], &(length << 8).to_be_bytes(), &16_u64.to_be_bytes()].concat();
                prop_assert!(items_of(&bytes[start..]).is_some());
                prop_assert!(tried_positions(&bytes).contains(&start));
            }
        }
    }
}
