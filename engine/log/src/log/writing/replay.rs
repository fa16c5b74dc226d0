//! Compares the frames (stored batches) that a restart has found above the checkpoint with the raft entries
//! that are applied again.
//!
//! After a restart, a replica applies all entries since its checkpoint again, although most of their frames
//! are still in the segments. The writer does not write such a frame again. It compares the old frame with
//! the new frame, and keeps it if both are equal. From the first difference on, the old frames are copied to
//! quarantine (a directory that keeps such data for the operator) and cut.
//!
//! Comparing the frame headers is enough. Recovery has verified the checksums, offsets and chain of each
//! frame, and the chain is a running hash of the whole history of the log. So if the headers, including the
//! raft index, are equal byte for byte, the batches are equal too.

use std::collections::{BTreeSet, VecDeque};
use std::io::ErrorKind;

use tidelog_wire::ids::{LeaderEpoch, Offset, RaftIndex};
use tidelog_wire::lengths::wide;

use super::plan::PlannedFrame;
use crate::locks::Arc;
use crate::log::error::{AppendError, OutOfHandles};
use crate::log::recovery::report::LogRecovery;
use crate::log::segments::Segment;
use crate::log::shared::SharedLog;
use crate::segment;
use crate::segment::frame::FRAME_HEADER_BYTES;
use crate::storage::io_errors::is_out_of_handles;
use crate::storage::{File, Position};

/// A verified frame whose entry was not applied again yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeptFrame {
    pub(crate) base: Offset,
    pub(crate) position: Position,
    pub(crate) raft_index: RaftIndex,
    /// `None` for a copied batch, which does not name its leader.
    pub(crate) leader_epoch: Option<LeaderEpoch>,
    pub(crate) header: [u8; FRAME_HEADER_BYTES],
}

/// The frames that recovery kept above the checkpoint.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replay {
    frames: VecDeque<KeptFrame>,
    files: BTreeSet<Offset>,
    /// Number of equal frames since the last report.
    same: u64,
}

impl Replay {
    pub(crate) fn keep(&mut self, kept: KeptFrame) {
        debug_assert!(
            self.frames.back().is_none_or(|last| (last.base, last.position) < (kept.base, kept.position)),
            "recovery keeps the frames in the order of the log"
        );
        self.files.insert(kept.base);
        self.frames.push_back(kept);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.frames.len()
    }

    pub(crate) fn has_file(&self, base: Offset) -> bool {
        self.files.contains(&base)
    }

    pub(crate) fn last_index(&self) -> Option<RaftIndex> {
        self.frames.back().map(|kept| kept.raft_index)
    }

    /// Whether the next kept frame is in the segment `base`, and of a leader before the one with this `epoch`. Epochs up to
    /// `epoch_base` are those of copies.
    pub(crate) fn is_outdated(&self, base: Offset, epoch_base: i32, epoch: LeaderEpoch) -> bool {
        let is_earlier = |kept: &KeptFrame| {
            kept.leader_epoch.is_some_and(|written| written.get() > epoch_base && written < epoch)
        };
        self.frames.front().is_some_and(|kept| kept.base == base && is_earlier(kept))
    }

    /// Whether the next kept frame equals `planned`. If so, it is removed from the list.
    pub(crate) fn matches(&mut self, base: Offset, planned: &PlannedFrame) -> bool {
        let same = self.frames.front().is_some_and(|kept| {
            kept.base == base && kept.position == planned.position && kept.header == planned.header.encode()
        });
        if same {
            self.frames.pop_front();
            self.same += 1;
        }
        same
    }

    /// Reports the compared frames once none is left.
    pub(crate) fn settle(&mut self, log: &SharedLog) {
        if self.frames.is_empty() && self.same > 0 {
            let mut late = LogRecovery::new(log.id);
            late.replayed_frames = std::mem::take(&mut self.same);
            log.core.reporter.found_late(late);
        }
    }

    /// Moves all remaining frames to quarantine and cuts them, because the entries applied now
    /// differ from them.
    pub(crate) fn cut(
        &mut self,
        log: &SharedLog,
        active: Option<(Arc<Segment>, Arc<dyn File>)>,
        position: Position,
    ) -> Result<(), AppendError> {
        let core = &log.core;
        let mut late = LogRecovery::new(log.id);
        late.differing_frames = wide(self.frames.len());

        let why = "frames of an earlier run differ from the entries that are applied now";
        tracing::warn!(log = %log.id, frames = self.frames.len(), "{why}; moving them to quarantine");
        let active_base = active.as_ref().map(|(segment, _)| segment.base);
        if let Some((segment, file)) = active
            && self.files.contains(&segment.base)
        {
            let io = |action| {
                let path = segment.path();
                move |source| AppendError::Io { path, action, source }
            };
            let quarantined = core.quarantine_range(&segment.path(), position, Position(u64::MAX), why)?;
            late.cut_bytes = quarantined.bytes;
            late.add_quarantined(quarantined);
            file.truncate(position.get()).map_err(io("cut frames of an earlier run"))?;
            file.sync().map_err(io("sync after the cut"))?;
            core.open_files.close((log.id, segment.base));
        }

        let later: Vec<Offset> = self
            .files
            .iter()
            .copied()
            .filter(|base| active_base.is_none_or(|active| *base > active))
            .collect();

        for base in later {
            let path = log.path.join(segment::file_name(base));
            match core.storage.open(&path, crate::storage::OpenMode::Read) {
                Ok(_) => late.add_quarantined(core.quarantine_file(&path, why)?),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(source) if is_out_of_handles(&source) => return Err(OutOfHandles { path, source }.into()),
                Err(source) => return Err(AppendError::Io { path, action: "open a later segment", source }),
            }
        }

        self.frames.clear();
        self.files.clear();
        core.reporter.found_late(late);
        Ok(())
    }
}
