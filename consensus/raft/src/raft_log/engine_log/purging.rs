//! raft-engine purges old files only above a size limit, and keeps purged files for reuse. That is not enough for
//! a full disk or a bad block. So the raft log can also move all entries to new files, and free the old ones.
//!
//! - It first checks that the entries are readable, and fit into half of the free space.
//! - A panic of raft-engine during a purge becomes an error.
//! - The raft log stores the number of the first remaining file of each queue, because a start may find purged
//!   files under their old names.
//!
//! Not here: the removal of files that raft-engine has left behind (`super::left_files`).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;

use parking_lot::FairMutexGuard;
use protobuf::Message;
use raft_engine::LogBatch;
use raft_engine::env::FileSystem;
use raft_engine::internals::LogQueue;
use tidelog_wire::ids::RaftIndex;

use super::left_files::free_reusable;
use super::{EngineLog, NO_GROUP};
use crate::raft_log::engine_error::{disk_error, purging_panic};
use crate::raft_log::torn_tail::{FileNumber, Queue};
use crate::raft_log::values::{decode_index, encode_index};
use crate::raft_log::{RaftLog, RaftLogError, Span};

/// Most bytes of entries that are copied to get rid of a bad block. Writes wait meanwhile.
const RESCUED_BYTES_MAX: u64 = 64 << 20;

/// The key under which the number of the first remaining file is stored.
const fn first_file_key(queue: Queue) -> &'static [u8] {
    match queue {
        Queue::Append => b"first-raftlog",
        Queue::Rewrite => b"first-rewrite",
    }
}

impl<F: FileSystem + 'static> EngineLog<F> {
    /// Runs `work`, in which raft-engine moves entries or deletes files. It panics if a group is cleared meanwhile, and
    /// its forced purges panic at any error. That happens before it deletes a needed file, so no data is lost.
    pub(super) fn purging<T>(
        &self,
        work: impl FnOnce() -> raft_engine::Result<T>,
    ) -> Result<T, RaftLogError> {
        let mut purges = self.purges.lock();
        let done =
            catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| Err(purging_panic(panic.as_ref())));
        *purges = purges.wrapping_add(1);
        done.map_err(|error| self.failed("delete old files", error))
    }

    /// Frees the files that wait for their reuse: prefilled ones, and those before `first_left`. A write could reuse one
    /// meanwhile, so the caller must have the turn.
    pub(super) fn free_files(&self, first_left: Option<FileNumber>) -> Result<(), RaftLogError> {
        // Later reads use none of these files, so they need not wait for the disk.
        drop(self.reads.write());
        free_reusable(self.storage.as_ref(), &self.dir, first_left)
            .map_err(|source| disk_error(&self.dir, "delete unused files", source))
    }

    /// Whether a copy of all entries frees more than its size, and has at most `bytes_max` and half of the free space.
    /// The caller must have the turn, because a write changes both.
    pub(super) fn is_worth_copying(&self, bytes_max: u64) -> Result<bool, RaftLogError> {
        let Some(used) = self.disk_bytes().checked_sub(self.slack_bytes) else { return Ok(false) };
        self.can_copy(bytes_max.min(used / 2))
    }

    /// Whether all entries together have at most `bytes_max` and half of the free space. Fails if one is unreadable.
    fn can_copy(&self, bytes_max: u64) -> Result<bool, RaftLogError> {
        let free = self.storage.free_bytes(&self.dir);
        let free = free.map_err(|source| disk_error(&self.dir, "measure the free space", source))?;
        let mut left = bytes_max.min(free / 2);
        for group in self.groups() {
            let Some(Span { first, last }) = self.span(group) else { continue };
            let entries = self.entries(group, first, RaftIndex(last.get().saturating_add(1)), left)?;
            let bytes: u64 = entries.iter().map(|entry| u64::from(entry.compute_size())).sum();
            if bytes > left || entries.last().is_none_or(|entry| entry.index < last.get()) {
                return Ok(false);
            }
            left -= bytes;
        }
        Ok(true)
    }

    /// Moves all entries to new files, and frees the old ones.
    pub(super) fn move_entries(&self, turn: FairMutexGuard<'_, ()>) -> Result<(), RaftLogError> {
        self.write_marker()?;
        let before = self.first_files();
        let manager = self.engine.purge_manager();
        self.purging(|| {
            manager.must_rewrite_rewrite_queue();
            manager.must_rewrite_append_queue(None, None);
            Ok(())
        })?;

        let freed = self.free_files(Some(FileNumber(self.engine.file_span(LogQueue::Append).0)));
        drop(turn);
        self.note_first_files(before)?;
        // Only a summary reveals a loss at the end of the rewrite queue.
        self.write_summary()?;
        freed
    }

    /// Replaces all files after a read error, once no entry depends on the bad block. Otherwise each start would meet
    /// the block, and raft-engine would reuse its file.
    pub(super) fn leave_bad_blocks(&self) -> Result<(), RaftLogError> {
        if !self.has_bad_block.load(Ordering::Relaxed) || !self.can_copy(RESCUED_BYTES_MAX).unwrap_or(false) {
            return Ok(());
        }

        let turn = self.turn();
        self.free_files(self.first_file_left(Queue::Append))?;
        self.move_entries(turn)?;
        self.has_bad_block.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Number of the first file after the last purge. All files before it were purged.
    pub(super) fn first_file_left(&self, queue: Queue) -> Option<FileNumber> {
        let number = decode_index(&self.engine.get(NO_GROUP, first_file_key(queue))?)?;
        Some(FileNumber(number.get()))
    }

    /// The first file of each queue now.
    pub(super) fn first_files(&self) -> [(Queue, FileNumber); 2] {
        let queues = [(Queue::Append, LogQueue::Append), (Queue::Rewrite, LogQueue::Rewrite)];
        queues.map(|(queue, known)| (queue, FileNumber(self.engine.file_span(known).0)))
    }

    /// Stores the first files if a purge has changed them. Not synced: without the record some
    /// unneeded files remain.
    pub(super) fn note_first_files(&self, before: [(Queue, FileNumber); 2]) -> Result<(), RaftLogError> {
        let mut batch = LogBatch::default();
        let now = self.first_files().into_iter().zip(before);
        for ((queue, first), _) in now.filter(|(now, before)| now != before) {
            let number = encode_index(RaftIndex(first.0));
            batch
                .put(NO_GROUP, first_file_key(queue).to_vec(), number)
                .map_err(|error| self.failed("prepare a batch", error))?;
        }

        let _turn = self.turn();
        if batch.is_empty() { Ok(()) } else { self.commit(&mut batch, false) }
    }

    /// After a kill, purged files may be in use again. Then they count like all others.
    pub(super) fn lower_first_files(&self) -> Result<(), RaftLogError> {
        let noted =
            |(queue, first)| (queue, self.first_file_left(queue).map_or(first, |left| left.max(first)));
        self.note_first_files(self.first_files().map(noted))
    }
}
