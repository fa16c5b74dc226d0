//! Finds out what invalid bytes in a segment once were.
//!
//! A failed checksum does not show its cause. The bytes may be intact, but written to the wrong file or
//! position. So this module looks for the log that the bytes belong to, and for the position at which they
//! would verify. The offline tools use the result to name the cause, and to recognize a frame in another copy
//! of the log.

use std::collections::BTreeSet;
use std::io;

use tidelog_wire::ids::Offset;
use tidelog_wire::lengths::wide;

use super::label::{DamageCause, Label, Part};
use crate::segment::LogTag;
use crate::segment::frame::{FRAME_HEADER_BYTES, FrameHeader, PREFIX_BYTES};
use crate::segment::header::FIRST_FRAME;
use crate::segment::stored::{BATCH_HEADER_BYTES, BatchFacts};
use crate::storage::{File, Position};

/// Limit of holes in one file that are compared with each other.
const HOLES_MAX: usize = 256;

/// A frame header and the fixed header of its batch.
const HEAD_BYTES: usize = FRAME_HEADER_BYTES + BATCH_HEADER_BYTES;

/// Frame header and batch header at a position, if the file is long enough.
fn head_at(
    file: &dyn File,
    at: u64,
    limit: u64,
) -> io::Result<Option<(FrameHeader, [u8; BATCH_HEADER_BYTES])>> {
    if at.saturating_add(wide(HEAD_BYTES)) > limit {
        return Ok(None);
    }

    let mut head = [0; FRAME_HEADER_BYTES];
    let mut batch = [0; BATCH_HEADER_BYTES];
    file.read_at(Position(at), &mut head)?;
    file.read_at(Position(at.saturating_add(wide(FRAME_HEADER_BYTES))), &mut batch)?;
    Ok(FrameHeader::decode(&head)
        .ok()
        .filter(|header| header.check_length().is_ok())
        .map(|header| (header, batch)))
}

/// Tag and base offset of the first frame of a file, if it is valid at its position.
pub(super) fn first_frame(file: &dyn File, len: u64) -> io::Result<Option<(LogTag, Offset)>> {
    let Some((header, batch)) = head_at(file, FIRST_FRAME.get(), len)? else { return Ok(None) };
    let prefix = batch.get(..PREFIX_BYTES).unwrap_or_default();
    let verified = header.verify(FIRST_FRAME, prefix, header.log_tag).is_ok();
    let stored = BatchFacts::decode(&batch).filter(|_| verified);
    Ok(stored.map(|stored| (header.log_tag, stored.base_offset)))
}

/// The header of the frame at `at`, if it is valid there, whatever the state of its batch.
pub(crate) fn frame_header(file: &dyn File, at: u64, tag: LogTag) -> io::Result<Option<FrameHeader>> {
    let Some((header, batch)) = head_at(file, at, file.len()?)? else { return Ok(None) };
    let prefix = batch.get(..PREFIX_BYTES).unwrap_or_default();
    Ok(Some(header).filter(|header| !header.is_marker() && header.verify(Position(at), prefix, tag).is_ok()))
}

/// The unverified frame header at `at` and the batch bytes that its checksum covers, if the file has them all.
fn covered_at(file: &dyn File, at: u64) -> io::Result<Option<(FrameHeader, [u8; PREFIX_BYTES])>> {
    if at.saturating_add(wide(FRAME_HEADER_BYTES + PREFIX_BYTES)) > file.len()? {
        return Ok(None);
    }

    let mut head = [0; FRAME_HEADER_BYTES];
    let mut prefix = [0; PREFIX_BYTES];
    file.read_at(Position(at), &mut head)?;
    file.read_at(Position(at.saturating_add(wide(FRAME_HEADER_BYTES))), &mut prefix)?;
    Ok(FrameHeader::decode(&head).ok().map(|header| (header, prefix)))
}

/// Whether the header of the frame at `at` is complete and does not verify. Its length then proves nothing.
pub(crate) fn has_damaged_header(file: &dyn File, at: u64, tag: Option<LogTag>) -> io::Result<bool> {
    let Some((header, prefix)) = covered_at(file, at)? else { return Ok(false) };
    Ok(tag.is_none_or(|tag| header.verify(Position(at), &prefix, tag).is_err()))
}

/// Whether the damaged frame header at `at` was `intact`: it still has its checksum, or all of its other fields.
pub(crate) fn was_header(file: &dyn File, at: u64, intact: &FrameHeader) -> io::Result<bool> {
    let Some((found, _)) = covered_at(file, at)? else { return Ok(false) };
    let with_checksum = FrameHeader { crc32c: intact.crc32c, ..found };
    Ok(found.crc32c == intact.crc32c || with_checksum == *intact)
}

/// Finds frames of this log in the wrong position, such as two swapped frames. Tries each hole at
/// the positions of all others.
pub(super) fn name_displaced(file: &dyn File, tag: LogTag, parts: &mut [Part]) -> io::Result<()> {
    let mut holes = Vec::new();
    for (at, part) in parts.iter().enumerate().filter(|(_, part)| is_hole(part)).take(HOLES_MAX) {
        if let Some((header, batch)) = head_at(file, part.bytes.start, part.bytes.end)? {
            holes.push((at, part.bytes.clone(), header, batch));
        }
    }

    let mut places: BTreeSet<u64> = BTreeSet::new();
    for (_, bytes, header, _) in &holes {
        let len = u64::from(header.frame_len);
        places.extend([bytes.start, bytes.start.saturating_add(len), bytes.end.saturating_sub(len)]);
    }

    for (at, bytes, header, batch) in &holes {
        let prefix = batch.get(..PREFIX_BYTES).unwrap_or_default();
        let Some(stored) = BatchFacts::decode(batch) else { continue };
        let fits =
            |place: &&u64| **place != bytes.start && header.verify(Position(**place), prefix, tag).is_ok();
        if let Some(place) = places.iter().find(fits)
            && let Some(Part { label: Label::Damage { why, .. }, .. }) = parts.get_mut(*at)
        {
            *why = DamageCause::Displaced { belongs: *place, offsets: stored.base_offset..stored.end() };
        }
    }
    Ok(())
}

fn is_hole(part: &Part) -> bool {
    matches!(part.label, Label::Damage { why: DamageCause::Frame(_), .. })
}
