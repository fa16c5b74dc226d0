//! Reads the downloaded segments of one log, and turns them into the batches and gaps that a restore appends.
//!
//! Segments may be lost or damaged, but all later records must keep their offsets. So lost records become a
//! gap: offsets without records, as after a compaction. After such a gap, the copy's chain (the running hash of
//! its history) differs from the source's chain. So nobody takes it for a complete copy, not even a repeated
//! restore. A loss at the end leaves no gap: the log just ends earlier.
//!
//! The first offsets of a gap get the control batches that end all open transactions
//! ([`super::transactions`]). If the gap has too few offsets for them, the next batches count as lost, too.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::path::Path;

use tidelog_archive::Manifest;
use tidelog_engine::offline::{self, DumpItem, Durability, LogFiles, SegmentPath};
use tidelog_engine::storage::Storage;
use tidelog_wire::batch::{BatchLimits, StoredBatch};
use tidelog_wire::ids::{Chain, ClusterId, Offset, TimestampMs};

use super::RestoreLimit;
use super::plan::SavedLog;
use super::transactions::Tracker;
use crate::copy::{History, Step, pipe};
use crate::error::{OperationError, Result};

/// Most offsets in one gap frame.
const GAP_MAX: u64 = 1 << 30;

/// How far a log is read.
#[derive(Debug)]
pub(super) struct ReadProgress {
    /// The end of the copy.
    pub(super) history: History,
    /// The offsets that the archive has delivered, in order.
    pub(super) present: Vec<Range<Offset>>,
    /// The append time of the last batch in each of these ranges, by its first offset.
    appended: BTreeMap<Offset, TimestampMs>,
    /// The copy has all that it should have below this offset. `None` until it reaches such a point.
    pub(super) stopped_at: Option<Offset>,
    /// Wanted offsets in a batch that `--until` divides.
    pub(super) split: Option<Range<Offset>>,
    /// Whether the segments contradict the backup or the newest checkpoint.
    pub(super) is_other_history: bool,
    pub(super) transactions: Tracker,
    /// Number of transactions that are aborted because of a gap.
    pub(super) aborted_at_gaps: usize,
    /// The offset of the next batch behind the copy, once that has stopped.
    ahead: Offset,
    /// The segments before the current one had the records below this offset. Segments may overlap.
    read_before: Offset,
    /// Whether records before the next batch are lost.
    is_broken: bool,
    known: Option<(Offset, Chain)>,
    ends_at_known: bool,
    until: Option<RestoreLimit>,
}

type Flow = Result<ControlFlow<()>, String>;

impl ReadProgress {
    pub(super) fn new(saved: &SavedLog, until: Option<RestoreLimit>) -> Self {
        let (end, chain) = saved.begin();
        let &SavedLog { known, ends_at_known, .. } = saved;
        let history = History { end, chain };
        let present = Vec::new();
        let is_other_history = known.is_some_and(|known| known.0 == end && known.1 != chain);
        Self {
            history,
            present,
            appended: BTreeMap::new(),
            stopped_at: None,
            split: None,
            is_other_history,
            transactions: Tracker::new(saved.recorded.clone(), until),
            aborted_at_gaps: 0,
            ahead: end,
            read_before: end,
            is_broken: false,
            known,
            ends_at_known,
            until,
        }
    }

    /// Passes over the next segment, which the copy has already. Returns `false` if it must be read.
    pub(super) fn skip(&mut self, manifest: &Manifest) -> bool {
        let segment = manifest.segment;
        let has_known = self.known.is_some_and(|(end, _)| segment.base < end && end <= segment.end);
        if self.is_broken || self.until.is_some() || has_known || segment.base != self.history.end {
            return false;
        }
        if !self.transactions.skip_to(segment.end) {
            return false;
        }

        self.history = History { end: segment.end, chain: segment.chain_end };
        self.note_present(segment.base..segment.end);
        self.note_appended(segment.end, manifest.appended.last);
        true
    }

    /// Whether the next segment may change the copy.
    pub(super) fn wants_more(&self) -> bool {
        let is_stuck = self.is_broken && self.needs_skipped();
        !is_stuck && (self.stopped_at.is_none() || self.transactions.looks_ahead())
    }

    /// Whether the copy cannot end here, because the skipped segments may have begun a transaction that is open.
    pub(super) fn needs_skipped(&self) -> bool {
        !self.transactions.knows_all(self.history.end)
    }

    /// The steps that end the open transactions, as far as they fit below `limit`.
    pub(super) fn end_transactions(&mut self, limit: Offset) -> Vec<Step> {
        let mut steps = Vec::new();
        while self.history.end < limit
            && let Some(control) = self.transactions.end_oldest(self.history.end)
        {
            steps.push(self.history.batch(&control.into(), None));
        }
        steps
    }

    /// Sends the valid batches of the next segment, which is in the file `path`. Blocks its thread.
    pub(super) fn read(
        &mut self,
        storage: &dyn Storage,
        cluster: ClusterId,
        manifest: &Manifest,
        path: &Path,
        steps: &pipe::Sender,
    ) -> Result<()> {
        let file = SegmentPath {
            base: manifest.segment.base,
            path: path.to_path_buf(),
            len: manifest.len,
            is_misplaced: false,
        };

        let files = LogFiles {
            dir: path.parent().unwrap_or(path).to_path_buf(),
            log: Some(manifest.segment.log),
            cluster: Some(cluster),
            is_identified: true,
            known: Durability::Nothing,
            consensus: true,
            unproven_from: None,
            segments: vec![file],
            foreign: Vec::new(),
            only: None,
        };

        self.read_before = if self.stopped_at.is_some() { self.ahead } else { self.history.end };
        let mut failed = None;
        let mut take = |dumped: DumpItem<'_>| {
            self.take(dumped, steps).unwrap_or_else(|why| {
                failed = Some(why);
                ControlFlow::Break(())
            })
        };
        offline::dump(storage, &files, &(Offset::ZERO..Offset(u64::MAX)), &mut |_| {}, &mut take)?;
        failed.map_or(Ok(()), |why| Err(OperationError::BadSource { path: path.to_path_buf(), why }))
    }

    fn take(&mut self, dumped: DumpItem<'_>, steps: &pipe::Sender) -> Flow {
        match dumped {
            DumpItem::Batch { appended, bytes, chain, .. } => {
                let batch = StoredBatch::parse(bytes, BatchLimits::CAP).map_err(|error| error.to_string())?;
                let offsets =
                    batch.base_offset().zip(batch.last_offset()).map(|(base, last)| base..last.plus(1));
                let offsets = offsets.ok_or("a batch has a negative offset")?;
                if offsets.end <= self.read_before {
                    return Ok(self.pass_repeated(offsets.end, chain));
                }
                if self.stopped_at.is_some() {
                    return Ok(self.look_ahead(offsets, Some(&batch)));
                }

                self.is_other_history |=
                    self.known.is_some_and(|(end, _)| offsets.start < end && end < offsets.end);
                let is_late = matches!(self.until, Some(RestoreLimit::Time(time)) if appended >= time);
                if is_late || self.limit().is_some_and(|limit| offsets.end > limit) {
                    self.split = self
                        .limit()
                        .map(|limit| offsets.start..limit)
                        .filter(|split| !is_late && !split.is_empty());
                    return Ok(self.stop(offsets, Some(&batch)));
                }

                let end = offsets.end;
                let flow = self.send(offsets, Some(&batch), chain, steps);
                self.note_appended(end, appended);
                flow
            }
            DumpItem::Removed { offsets, chain } => {
                let offsets = offsets.start.max(self.read_before)..offsets.end;
                if offsets.is_empty() {
                    return Ok(self.pass_repeated(offsets.end, chain));
                }
                if self.stopped_at.is_some() {
                    return Ok(self.look_ahead(offsets, None));
                }

                // Compaction joins its gaps, also across the end of a backup.
                let end = self
                    .known
                    .filter(|(end, _)| self.ends_at_known && offsets.start < *end && *end < offsets.end);
                let (end, chain) = end.unwrap_or((offsets.end, chain));
                if self.limit().is_some_and(|limit| end > limit) {
                    return Ok(self.stop(offsets, None));
                }
                self.send(offsets.start..end, None, chain, steps)
            }
            // The next batch shows which offsets are lost.
            DumpItem::Damage(_) => Ok(ControlFlow::Continue(())),
        }
    }

    /// Passes over records that an earlier segment had too. Equal chains at the last of them prove that both have one history.
    fn pass_repeated(&mut self, end: Offset, chain: Chain) -> ControlFlow<()> {
        let is_comparable = end == self.history.end && !self.is_broken;
        self.is_other_history |= is_comparable && chain != self.history.chain;
        ControlFlow::Continue(())
    }

    /// The offset at which the copy ends at the latest.
    fn limit(&self) -> Option<Offset> {
        let until = if let Some(RestoreLimit::Offset(offset)) = self.until { Some(offset) } else { None };
        until.into_iter().chain(self.known.filter(|_| self.ends_at_known).map(|(end, _)| end)).min()
    }

    /// Ends the copy before `offsets`.
    fn stop(&mut self, offsets: Range<Offset>, batch: Option<&StoredBatch>) -> ControlFlow<()> {
        self.stopped_at = Some(self.limit().map_or(offsets.start, |limit| limit.min(offsets.start)));
        self.ahead = self.history.end;
        self.transactions.stop();
        self.look_ahead(offsets, batch)
    }

    /// Passes a batch behind the end of the copy to the tracker, because that batch may commit an open
    /// transaction.
    fn look_ahead(&mut self, offsets: Range<Offset>, batch: Option<&StoredBatch>) -> ControlFlow<()> {
        let is_newer = self.ends_at_known && self.known.is_some_and(|(end, _)| offsets.end > end);
        if is_newer || offsets.start != self.ahead {
            self.transactions.stop_looking();
        } else if let Some(batch) = batch {
            self.transactions.look_at(batch);
        }
        self.ahead = offsets.end;
        if self.transactions.looks_ahead() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    /// Sends the step for `offsets`, behind which the source has `chain`. Without a `batch`, compaction has removed
    /// their records. Fills the gap before them first.
    fn send(
        &mut self,
        offsets: Range<Offset>,
        batch: Option<&StoredBatch>,
        chain: Chain,
        steps: &pipe::Sender,
    ) -> Flow {
        if offsets.start < self.history.end {
            return Err(format!(
                "a batch begins at offset {}, and the one before ends at {}",
                offsets.start, self.history.end
            ));
        }

        let mut due = Vec::new();
        let has_gap = self.history.end < offsets.start;
        if has_gap {
            self.is_broken = true;
            if self.needs_skipped() {
                return Ok(ControlFlow::Break(()));
            }
            due = self.end_transactions(offsets.start);
            self.aborted_at_gaps = self.transactions.ended.aborted;
        }

        while self.history.end < offsets.start {
            due.extend(self.history.gap(offsets.start.min(self.history.end.plus(GAP_MAX)), None)?);
        }

        self.is_other_history |= self.known.is_some_and(|known| known.0 == offsets.end && known.1 != chain);
        if !(has_gap && self.transactions.has_open()) {
            let chain = (!self.is_broken).then_some(chain);
            match batch {
                Some(batch) => {
                    self.transactions.note(offsets.start, batch);
                    due.push(self.history.batch(batch, chain));
                }
                None => due.extend(self.history.gap(offsets.end, chain)?),
            }
            self.note_present(offsets);
        }

        let is_sent = due.into_iter().all(|step| steps.send(step));
        Ok(if is_sent { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    }

    fn note_present(&mut self, offsets: Range<Offset>) {
        match self.present.last_mut() {
            Some(last) if last.end == offsets.start => last.end = offsets.end,
            Some(_) | None => self.present.push(offsets),
        }
    }

    /// Notes the time of the batch that ends at `end`, if the copy has got it.
    fn note_appended(&mut self, end: Offset, time: TimestampMs) {
        if let Some(last) = self.present.last().filter(|last| last.end == end) {
            self.appended.insert(last.start, time);
        }
    }

    /// The append time of the last batch below `offset`, which is the end of the copy or the start of a gap.
    pub(super) fn appended_below(&self, offset: Offset) -> Option<TimestampMs> {
        self.appended.range(..offset).next_back().map(|(_, time)| *time)
    }

    /// The offset below which the copy should have all records of `saved`.
    pub(super) fn wanted_end(&self, saved: &SavedLog) -> Offset {
        self.stopped_at.into_iter().chain(self.limit()).fold(saved.end(), Offset::min)
    }
}
