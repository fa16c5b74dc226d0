//! The marks of a log: its replicated positions besides its start and end.
//!
//! They are one value, which a checkpoint stores by log, and which is deleted with the log. So a new mark is
//! one more field here.
//!
//! **Cursors** are marks with names. A purge does not move them: if the log start is above a cursor, readers
//! get the log start. The name's next generation gets only their names, at the first offset of the new log.
//!
//! **Why cursors are not stored as the offsets of a consumer group.** Those need no hand-over when a channel is
//! created again, because the old offset stays in its raft group and the reader translates it. That works for
//! readers that come by name, to the one group that has the name. Cursors are listed by log:
//! - In the raft group of its name, a cursor could not be compared with the log end, and a list would need an
//!   answer from every group.
//! - In the raft group of its log, the old offset would be out of reach, because the next generation may be on
//!   another group. So the hand-over would stay. The shared store would also need an index by log, and exceptions
//!   from expiry, claims and limits. That is more code than the one field here.

use std::collections::BTreeMap;

use tidelog_engine::log::LogReader;
use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::Offset;

use crate::command::items;
use crate::keys::KeyMark;
use crate::mirrors::MirrorMarks;
use crate::shared::Shared;

/// Maximum number of cursors in one log.
pub const CURSORS_PER_LOG_MAX: u32 = 1024;
/// Maximum number of cursors in one group.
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
pub type SharedMarks = Shared<Marks>;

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
