//! The actions of recovery: report, mark as damaged, copy to quarantine, cut and sync.
//!
//! The recovery of embedded logs (without raft), the recovery of replicas, and the check of an old segment at
//! its first use share these actions. No action destroys data: bytes other than zeros are cut only after the
//! quarantine (a directory that keeps such data for the operator) has a durable copy.

use std::io;
use std::path::{Path, PathBuf};

use tidelog_wire::ids::{Chain, LeaderEpoch, LogId, Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use super::report::{LogRecovery, Phase, Stopwatch};
use crate::classifier::scan::{Gap, Piece, Scan};
use crate::classifier::table::{MarkSide, Observation, RecoveryAction, Row, decide};
use crate::core::Core;
use crate::locks::Arc;
use crate::log::damage::Damage;
use crate::log::error::LogError;
use crate::log::segments::Segments;
use crate::log::writing::replay::Replay;
use crate::log::writing::writer::ActiveSegment;
use crate::seeded;
use crate::segment::LogTag;
use crate::segment::footer::{FOOTER_BYTES, Footer, FooterFault, IndexEntry};
use crate::segment::frame::FrameFault;
use crate::segment::header::{FIRST_FRAME, SegmentHeader};
use crate::segment::sealed::load_sealed;
use crate::segment::walk::VerifiedFrame;
use crate::storage::io_errors::is_full;
use crate::storage::salvage::Salvage;
use crate::storage::{File, Position, is_zeros, sync_parents, write_again_with};

/// A recovered log.
#[derive(Debug)]
pub(crate) struct RecoveredLog {
    pub(crate) standing: RecoveredState,
    pub(crate) segments: Segments,
    pub(crate) active: Option<ActiveSegment>,
    pub(crate) replay: Replay,
    pub(crate) damage: Damage,
    pub(crate) report: LogRecovery,
    /// Files below the log start, with base and end offset.
    pub(crate) trimmed: Vec<(Offset, Offset)>,
}

/// The state of a recovered log.
#[derive(Clone, Debug)]
pub(crate) struct RecoveredState {
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    pub(crate) chain: Chain,
    pub(crate) append_time: TimestampMs,
    pub(crate) epochs: Vec<(LeaderEpoch, Offset)>,
}

/// A segment file that belongs to this log by its name, and by its header if that is valid.
#[derive(Clone, Debug)]
pub(crate) struct OwnSegment {
    pub(crate) base: Offset,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<Salvage>,
    pub(crate) len: u64,
    /// `None`: the header does not verify, or the header of another segment overwrote it.
    pub(crate) header: Option<SegmentHeader>,
    /// Position of the first frame after an overwritten header, otherwise zero. Everything before
    /// that frame was durable once.
    pub(crate) overwritten_to: Position,
}

/// The recovery of one log.
///
/// Also used for a single segment that is checked on first use. Its report is then passed to
/// `Reporter::found_late`.
pub(crate) struct Recovery<'a> {
    pub(crate) core: &'a Arc<Core>,
    pub(crate) id: LogId,
    pub(crate) tag: LogTag,
    pub(crate) segments: Segments,
    pub(crate) damage: Damage,
    /// Ranges that are unreadable now. They are not marked as damaged, so each read tries again.
    pub(crate) unread: Damage,
    pub(crate) report: LogRecovery,
    pub(crate) trimmed: Vec<(Offset, Offset)>,
    pub(crate) replay: Replay,
    pub(crate) stopwatch: Stopwatch,
}

impl<'a> Recovery<'a> {
    pub(crate) fn new(core: &'a Arc<Core>, id: LogId) -> Self {
        Self {
            core,
            id,
            tag: LogTag::of(core.identity.cluster, id),
            segments: Segments::new(core.log_dir(id)),
            damage: Damage::default(),
            unread: Damage::default(),
            report: LogRecovery::new(id),
            trimmed: Vec::new(),
            replay: Replay::default(),
            stopwatch: Stopwatch::new(core.clock.clone()),
        }
    }

    /// Looks up the verdict. Reports everything that is not simply intact.
    pub(crate) fn judge(
        &mut self,
        path: &Path,
        position: Position,
        place: MarkSide,
        seen: Observation,
    ) -> RecoveryAction {
        self.judge_with(path, position, place, seen, None)
    }

    /// Like [`Recovery::judge`], with the operating system's error.
    pub(crate) fn judge_with(
        &mut self,
        path: &Path,
        position: Position,
        place: MarkSide,
        seen: Observation,
        error: Option<String>,
    ) -> RecoveryAction {
        self.decided(decide(self.core.mode, place, seen), path, position, place, error)
    }

    fn decided(
        &mut self,
        row: &'static Row,
        path: &Path,
        position: Position,
        place: MarkSide,
        error: Option<String>,
    ) -> RecoveryAction {
        if !matches!(row.verdict, RecoveryAction::Intact | RecoveryAction::Unlink) {
            tracing::warn!(log = %self.id, path = %path.display(), %position, row = row.name, ?place, seen = ?row.seen, verdict = ?row.verdict, error, "recovery");
        }
        self.report.decided(row, path, position, place, error);
        row.verdict
    }

    /// Reads the frames of a segment and passes each to `take`. Reports the gaps between them, and
    /// marks them as damaged or unreadable. Returns the gaps after the last frame.
    pub(crate) fn read_frames(
        &mut self,
        found: &OwnSegment,
        scan: &mut Scan<'_>,
        mut take: impl FnMut(&mut Self, &VerifiedFrame),
    ) -> Result<Vec<Gap>, LogError> {
        let mut last = Vec::new();
        while let Some(piece) = scan.next_piece().map_err(|source| failed(&found.path, "walk", source))? {
            let gap = match piece {
                Piece::Frame(walked) => {
                    take(self, &walked);
                    last.clear();
                    continue;
                }
                Piece::Gap(gap) => gap,
            };

            let position = Position(gap.bytes.start);
            let verdict = self.decided(gap.row, &found.path, position, gap.place, gap.error.clone());
            match (verdict, &gap.offsets, gap.fault) {
                (_, _, Some(FrameFault::UnknownFormat { found: format })) => {
                    return Err(LogError::UnknownFormat {
                        path: found.path.clone(),
                        position,
                        found: format,
                    });
                }
                (RecoveryAction::Corrupt, Some(lost), _) => self.mark(lost.start, lost.end),
                (RecoveryAction::Unread, Some(lost), _) => self.mark_unread(lost.start, lost.end),
                (_, _, _) => {}
            }
            last.push(gap);
        }
        Ok(last)
    }

    /// Counts a frame above the durable mark.
    pub(crate) fn keep_frame(&mut self, walked: &VerifiedFrame) {
        let bytes = u64::from(walked.header.frame_len);
        self.core.tally.walked(bytes);
        self.report.keep_frame(bytes);
    }

    /// Reads the footer and the index of a segment. `None`: the segment is not sealed. A newer
    /// format is an error.
    pub(crate) fn sealed(
        &mut self,
        found: &OwnSegment,
        place: MarkSide,
    ) -> Result<Option<(Footer, Vec<IndexEntry>)>, LogError> {
        let path = &found.path;
        let sealed = load_sealed(found.file.as_ref(), self.tag);
        match sealed.map_err(|source| failed(path, "read the footer of", source))? {
            Ok(sealed) => Ok(Some(sealed)),
            Err(FooterFault::UnknownFormat { found: format }) => {
                let position = Position(found.len.saturating_sub(wide(FOOTER_BYTES)));
                self.judge(path, position, place, Observation::NewerFormat);
                Err(LogError::UnknownFormat { path: path.clone(), position, found: format })
            }
            Err(FooterFault::Absent | FooterFault::Bad) => {
                self.judge(path, Position(found.len), place, Observation::NoFooter);
                Ok(None)
            }
        }
    }

    /// Marks a range as damaged, except for its obsolete part.
    pub(crate) fn mark(&mut self, from: Offset, to: Offset) {
        let from = self.core.retention.without_obsolete(self.id, from..to).start;
        if self.damage.mark(from..to) {
            tracing::error!(log = %self.id, start = %from, end = %to, "offsets are damaged on this node");
        }
    }

    /// Records an unreadable range.
    pub(crate) fn mark_unread(&mut self, from: Offset, to: Offset) {
        if self.unread.mark(from..to) {
            tracing::error!(log = %self.id, start = %from, end = %to, "the disk cannot read these offsets");
        }
    }

    /// Reports a missing segment and marks its range as damaged, unless it is obsolete.
    pub(crate) fn lost(&mut self, path: &Path, from: Offset, to: Offset) {
        let needed = self.core.retention.without_obsolete(self.id, from..to);
        if from < to && needed.is_empty() {
            return;
        }
        if self.judge(path, Position::ZERO, MarkSide::BelowMark, Observation::Missing)
            == RecoveryAction::Corrupt
        {
            self.mark(from, to);
        }
    }

    /// Copies everything from `position` on to quarantine and cuts it, durably. Zeros are cut
    /// without a copy.
    pub(crate) fn cut(&mut self, found: &OwnSegment, position: Position) -> Result<(), LogError> {
        let path = &found.path;
        let before = self.stopwatch.enter(Phase::Quarantine);
        let len = found.file.len().map_err(|source| failed(path, "size", source))?;
        let bytes = len.saturating_sub(position.get());
        if bytes > 0 {
            let why = "torn tail: bytes that do not verify and were never acknowledged";
            if self.keep_copy(found, position, len, why)? {
                self.report.cut_bytes = self.report.cut_bytes.saturating_add(bytes);
            }

            let io = |action| move |source| failed(path, action, source);
            found.file.truncate(position.get()).map_err(io("cut the torn tail of"))?;
            found.file.sync().map_err(io("sync after cutting"))?;
        }

        self.stopwatch.enter(before);
        Ok(())
    }

    /// Saves the bytes from `position` to `len` before they are cut or overwritten: copies them to
    /// quarantine, or only counts them if they are all zero. Returns whether there is a copy.
    pub(crate) fn keep_copy(
        &mut self,
        found: &OwnSegment,
        position: Position,
        len: u64,
        why: &str,
    ) -> Result<bool, LogError> {
        let zeros = is_zeros(found.file.as_ref(), position, len);
        if zeros.map_err(|source| failed(&found.path, "read the tail of", source))? {
            let bytes = len.saturating_sub(position.get());
            self.report.zero_bytes = self.report.zero_bytes.saturating_add(bytes);
            return Ok(false);
        }

        let quarantined = self.core.quarantine_range(&found.path, position, Position(len), why)?;
        self.report.add_quarantined(quarantined);
        Ok(true)
    }

    /// Moves a file or directory to quarantine.
    pub(crate) fn quarantine(&mut self, path: &Path, why: &str) -> Result<(), LogError> {
        let before = self.stopwatch.enter(Phase::Quarantine);
        let quarantined = self.core.quarantine_file(path, why)?;
        self.report.add_quarantined(quarantined);
        self.stopwatch.enter(before);
        Ok(())
    }

    /// Makes the kept bytes of a file from `from` on durable.
    ///
    /// The bytes are first written again. After a failed sync in an earlier process they may be
    /// only in the cache, in pages that are marked clean. A sync alone would then succeed without
    /// writing them. A file system that copies on write needs space for that, so the writes may use the reserve.
    pub(crate) fn sync_kept(
        &mut self,
        found: &OwnSegment,
        from: Position,
        to: Position,
    ) -> Result<(), LogError> {
        // The header is written with the first frame, so it is no more durable.
        let from = if from <= FIRST_FRAME { Position::ZERO } else { from };
        // An empty range contains nothing new.
        if from >= to || seeded!(SkipKeptDataSync) {
            return Ok(());
        }

        let before = self.stopwatch.enter(Phase::Sync);
        let io = |action| move |source| failed(&found.path, action, source);
        let reserve = &self.core.reserve;
        write_again_with(found.file.as_ref(), from.get()..to.get(), |write| {
            reserve.with_reserve(write, is_full)
        })
        .map_err(io("write again what was recovered of"))?;
        found.file.sync().map_err(io("sync the recovered"))?;
        self.stopwatch.enter(before);
        Ok(())
    }

    /// Makes the names in the log's directory durable.
    pub(crate) fn sync_kept_names(&mut self) -> Result<(), LogError> {
        let dir = self.core.log_dir(self.id);
        if !seeded!(SkipKeptDataSync) {
            let before = self.stopwatch.enter(Phase::Sync);
            self.core.storage.sync_dir(&dir).map_err(|source| failed(&dir, "sync the directory", source))?;
            self.stopwatch.enter(before);
        }
        Ok(())
    }

    /// Makes the name of the log's directory durable.
    pub(crate) fn sync_kept_dir(&mut self) -> Result<(), LogError> {
        let dir = self.core.log_dir(self.id);
        let before = self.stopwatch.enter(Phase::Sync);
        sync_parents(self.core.storage.as_ref(), &self.core.data_dir, &dir)
            .map_err(|source| failed(&dir, "sync the parents of", source))?;
        self.stopwatch.enter(before);
        Ok(())
    }

    /// The report for a single segment that was checked on first use.
    pub(crate) fn report(mut self) -> LogRecovery {
        self.sum_up();
        self.report
    }

    fn sum_up(&mut self) {
        self.report.damage = self.damage.ranges();
        self.report.unread = self.unread.ranges();
        self.report.took = self.stopwatch.stop();
        self.report.kept_to = self.replay.last_index();
    }

    /// Returns the recovered log. If it cannot be opened, its findings are reported all the same.
    pub(crate) fn finish(
        mut self,
        done: Result<(RecoveredState, Option<ActiveSegment>), LogError>,
    ) -> Result<RecoveredLog, LogError> {
        let (standing, active) = match done {
            Ok(done) => done,
            Err(error) => {
                let core = Arc::clone(self.core);
                core.reporter.found_late(self.report());
                return Err(error);
            }
        };

        self.damage.forget_below(standing.start);
        self.unread.forget_below(standing.start);
        self.sum_up();
        let Self { segments, damage, report, trimmed, replay, .. } = self;
        Ok(RecoveredLog { standing, segments, active, replay, damage, report, trimmed })
    }
}

pub(crate) fn failed(path: &Path, action: &'static str, source: io::Error) -> LogError {
    LogError::Io { path: path.to_path_buf(), action, source }
}
