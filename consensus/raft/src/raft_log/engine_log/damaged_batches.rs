//! Lets a raft log begin after damage that raft-engine cannot read past.
//!
//! raft-engine stores the raft log as a series of atomic writes, its *batches*. Damage in the header of a file,
//! or in the header or the table of contents of a batch, keeps the whole raft log from opening. All replicas of
//! the node would be lost. But each checkpoint writes a **summary**, a batch that repeats all votes and other
//! values, and says where the log of each raft group ends (`EngineLog::write_summary`). If a summary follows
//! the damage, the raft log can do without everything before the damage:
//!
//! 1. Find the last damage, from the newest file backwards. Give up unless a summary follows the damage.
//! 2. Move all older files to the quarantine directory, the oldest first. Files of raft-engine's rewrite queue,
//!    into which it copies old entries, count as older than all other files. If only the rewrite queue has
//!    damage, only its files are moved.
//! 3. Copy the damaged file to quarantine, and replace the file by its batches after the damage.
//!
//! Nothing shows which entries the damaged batch had, or which older entries it replaced. So all entries before
//! that batch are given up. A replica then does not start if its checkpoint does not cover its missing entries.
//!
//! After each step, the raft log is a suffix of the old log that includes the summary. So a crash leaves
//! either a log that opens, or damage that the next start finds again.

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use tidelog_engine::replica::Engine;
use tidelog_engine::storage::{is_full, read_whole, replace_file};
use tidelog_wire::limits::MIB;

use super::left_files::files;
use crate::raft_log::torn_tail::{Queue, SummaryMark, TAIL_BYTES_MAX, intact_end};

/// Space for the notes in quarantine, and for the opening of the log.
const NOTES_BYTES: usize = MIB;

/// Makes the closed raft log in `dir` begin after its last damage. Returns the pieces in the quarantine of
/// `engine`, whose notes say `why`. Without a summary after the damage there are none, and nothing has changed.
///
/// # Errors
/// The disk refuses a read or a write. Each byte is still in the log or in quarantine. If the disk is too full
/// even without its reserve, nothing has changed.
pub fn begin_after_damage(engine: &Engine, dir: &Path, why: &str) -> io::Result<Vec<PathBuf>> {
    engine.with_raft_reserve(|| shorten(engine, dir, why), is_full)
}

fn shorten(engine: &Engine, dir: &Path, why: &str) -> io::Result<Vec<PathBuf>> {
    let storage = engine.storage().as_ref();
    let mark = SummaryMark::of(storage, dir, None)?;
    let mut needed_bytes = NOTES_BYTES;
    let (mut older, rewritten) = files(storage, dir, Queue::Rewrite)?;
    let (passed_over, mut unread) = files(storage, dir, Queue::Append)?;
    let mut has_summary = false;
    let mut is_newest = true;
    let mut damaged = None;

    while let Some((number, path)) = unread.pop() {
        let bytes = read_whole(storage, &path, u64::try_from(TAIL_BYTES_MAX).unwrap_or(u64::MAX))?;
        let intact = intact_end(&bytes, number, mark, is_newest);
        has_summary = has_summary || intact.has_summary;
        is_newest = false;
        if let Some(mut shorter) = intact.new_header {
            shorter.extend(bytes.get(intact.batches).unwrap_or_default());
            needed_bytes = needed_bytes.saturating_add(bytes.len()).saturating_add(shorter.len());
            damaged = Some((path, shorter));
            break;
        }
    }

    if !has_summary {
        return Ok(Vec::new());
    }
    // Copies that end half way would take the space that the caller needs for an empty log.
    if usize::try_from(storage.free_bytes(dir)?).is_ok_and(|free| free < needed_bytes) {
        return Err(io::ErrorKind::StorageFull.into());
    }

    older.extend(rewritten);
    if damaged.is_some() {
        older.extend(passed_over.into_iter().chain(unread));
    }

    let mut pieces = Vec::new();
    for (_, path) in older {
        pieces.push(engine.quarantine(&path, why).map_err(io::Error::other)?.piece);
    }

    if let Some((path, shorter)) = damaged {
        pieces.push(engine.quarantine_copy(&path, why).map_err(io::Error::other)?.piece);
        replace_file(storage, &path, &shorter)?;
    }
    Ok(pieces)
}
