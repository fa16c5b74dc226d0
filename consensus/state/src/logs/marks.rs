//! The *marks* of a log: its replicated state besides records, producers and transactions. These are its
//! cursors, its start in the archive, its compaction goal, its state as a copy, and its encryption key.
//!
//! Checkpoints must store each mark, a move of the log to another raft group must carry it, and a deletion
//! must remove it. So all marks of a log are one value, and a new mark is only one more field here.
//!
//! **Cursors** are named positions of readers. Removing records does not move a cursor: if the log start is
//! above it, readers get the log start. If the channel is deleted and created again, the new log gets only
//! the names of the cursors, at its first offset.
//!
//! **Why cursors are not stored like the offsets of a consumer group.** Such offsets need no hand-over when a
//! channel is created again: the old offset stays in its raft group, and the reader translates it. That works
//! because the reader comes with a name, and only one raft group has that name. But clients list cursors by
//! log. A store shared with consumer groups could be in two places, and neither would help:
//! - In a raft group chosen by the cursor's name, a cursor could not be compared with the log end. A list
//!   would need an answer from every raft group.
//! - In the raft group of its log, the old offset would be out of reach, because the next channel of that
//!   name may be on another raft group. So the hand-over would stay. The common store would also need an
//!   index by log, and exceptions from the rules for placing, expiring and limiting consumer groups. That is
//!   more code than the one field here.

use std::collections::BTreeMap;

use tidelog_engine::log::LogReader;
use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::Offset;

use crate::command::items;
use crate::keys::KeyMark;
use crate::mirrors::MirrorMarks;
use crate::shared::SharedState;

/// Maximum number of cursors in one log.
pub const CURSORS_PER_LOG_MAX: u32 = 1024;
/// Maximum number of cursors in one raft group.
pub const CURSORS_PER_GROUP_MAX: u32 = 65_536;

/// The marks of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// The cursors, by name.
    pub cursors: BTreeMap<String, Offset>,
    /// The log start, if only the archive has the oldest records.
    pub archived_from: Option<Offset>,
    /// The first offset that the archive keeps before a gap. It is below the log start.
    pub before_gap: Option<Offset>,
    /// Up to where the replicas compact the log.
    pub goal: CompactionGoal,
    /// Who may append, and the state of a copy.
    pub mirror: MirrorMarks,
    /// The key of new batches. `None` while the log takes plain ones.
    pub key: Option<KeyMark>,
}

/// The fields of release 0.1. A checkpoint has the others in lists of their own.
impl Field for Marks {
    fn write(&self, out: &mut FieldWriter) {
        out.map(&self.cursors, items(CURSORS_PER_LOG_MAX));
        out.put(&self.archived_from).put(&self.before_gap).put(&self.goal);
    }

    fn read(from: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        Ok(Self {
            cursors: from.map("cursors", items(CURSORS_PER_LOG_MAX))?,
            archived_from: from.get("archived_from")?,
            before_gap: from.get("before_gap")?,
            goal: from.get("goal")?,
            mirror: MirrorMarks::default(),
            key: None,
        })
    }
}

/// The marks of an open log.
pub type SharedMarks = SharedState<Marks>;

impl SharedMarks {
    /// The oldest offset that can be read, from the log's `reader` or from the archive.
    #[must_use]
    pub fn log_start(&self, reader: &LogReader) -> Offset {
        // In this order, because apply marks the archived records before it removes them from the node.
        let local = reader.start();
        self.read(|marks| marks.archived_from).map_or(local, |from| from.min(local))
    }

    /// Up to where the replicas compact the log.
    #[must_use]
    pub fn goal(&self) -> CompactionGoal {
        self.read(|marks| marks.goal)
    }
}
