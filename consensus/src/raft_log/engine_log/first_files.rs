//! The first remaining file of each queue. Older files were deleted by a purge.
//!
//! Their numbers are stored in the log, because a start may find purged files under their old
//! names.

use raft_engine::LogBatch;
use raft_engine::env::FileSystem;
use raft_engine::internals::LogQueue;
use tidelog_wire::ids::RaftIndex;

use super::super::RaftLogError;
use super::super::torn_tail::{FileNumber, Queue};
use super::super::values::{decode_index, encode_index};
use super::{EngineLog, NO_GROUP};

/// The key of the stored number.
const fn first_file_key(queue: Queue) -> &'static [u8] {
    match queue {
        Queue::Append => b"first-raftlog",
        Queue::Rewrite => b"first-rewrite",
    }
}

impl<F: FileSystem + 'static> EngineLog<F> {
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
