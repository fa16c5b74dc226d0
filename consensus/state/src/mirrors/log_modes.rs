//! Changes the *mode* of logs: writable, read-only, or mirrored from another cluster, the *source*. Also
//! stores how far each copy has got, and why it has stopped.
//!
//! When a copy becomes writable, copied transactions may still be open, and no source will end them. A
//! *failover* makes a copy writable without waiting for the source. After it, consumers may also have seen
//! offsets at the source that the copy lacks. New records must not get these offsets. So a copy becomes
//! writable in three steps:
//! 1. The log stores its [`Cutover`]: where the copy ends, and the offset of the first new record.
//! 2. The log appends a *gap* (batches without records) up to that offset. The last offsets before it get the
//!    abort markers of the open copied transactions. So the aborts of a failover take no offset that the
//!    source is known to have used.
//! 3. The log becomes writable, and stores the number of this change, so that it ignores a repetition.
//!
//! For example, the copy ends at 2, the source had reached 10, and the failover asks for a gap of 1,000. Then
//! the first new record gets offset 1,010.
//!
//! If a full disk stops step 2, the entry is applied again, and continues towards the stored offset.

use std::ops::Range;

use tidelog_engine::replica::{Checkpoint, EntryId, LogState};
use tidelog_engine::transactions::LogTransactions;
use tidelog_messages::protocol::PromotedLog;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{GroupId, LeaderEpoch, LogId, Offset, ProducerEpoch};
use tidelog_wire::lengths::wide;

use super::frames::{Frames, furthest};
use super::log_command::{CopyNote, GAP_MAX, LogsCommand, ModeChange, ModeRefusal};
use super::log_state::{Cutover, Halt, LogMode, MirrorMarks, OWN_TRANSACTION};
use crate::checkpoint::data::DataState;
use crate::command::items;
use crate::machine::catalogue::Catalogue;
use crate::machine::data::{DataMachine, OpenedLog, leader_epoch};
use crate::machine::error::ApplyError;
use crate::outcome::Outcome;

/// The reasons to stop a copy that the log finds by itself, without asking the source.
#[derive(Debug, thiserror::Error, Coded)]
enum LocalHalt {
    /// A transaction of this cluster is open. Its control batch would take an offset that belongs to the
    /// source.
    #[error(
        "E1801 {0:#}: a transaction of this cluster was still open when the mirror adopted the channel; nothing was copied: run \
         `tidelog mirror recopy`"
    )]
    OwnTransaction(LogId),
    /// The log start of the source must not remove records of this cluster.
    #[error(
        "E1802 {0:#}: it is newer than the recovered catalogue, which may have lost its promotion; nothing was copied or removed: \
         if the channel was writable, run `tidelog mirror failover`"
    )]
    OwnRecords(LogId),
    /// The copy was halted before a recovery. The source may no longer show the reason, so the halt must
    /// stay.
    #[error(
        "E1803 {0:#}: its channel was halted before an unsafe recovery, which may have lost the reason; nothing was copied or \
         removed: run `tidelog mirror recopy` or `tidelog mirror failover`"
    )]
    Earlier(LogId),
}

impl From<LocalHalt> for Halt {
    fn from(reason: LocalHalt) -> Self {
        Self::of(&reason)
    }
}

impl DataMachine {
    /// The marks of an open log.
    pub(crate) fn mirror_marks(&self, log: LogId) -> Option<MirrorMarks> {
        Some(self.logs.get(&log)?.marks.read(|marks| marks.mirror.clone()))
    }

    pub(crate) fn apply_to_mirrors(
        &mut self,
        at: EntryId,
        command: LogsCommand,
    ) -> Result<Outcome, ApplyError> {
        match command {
            LogsCommand::SetModes { open, changes } => {
                let opened = self.open_logs(&open)?;
                for change in changes.iter().filter(|_| opened == Outcome::LogsOpened) {
                    self.set_mode(at, change)?;
                }
                Ok(opened)
            }
            LogsCommand::Note { notes } => {
                for (log, note) in notes {
                    if let Some(opened) =
                        self.logs.get(&log).filter(|opened| opened.mode() == LogMode::Mirrored)
                    {
                        let end = opened.writer.reader().end();
                        opened.marks.write().mirror.note(note, end);
                    }
                }
                Ok(Outcome::Recorded)
            }
        }
    }

    fn set_mode(&mut self, at: EntryId, change: &ModeChange) -> Result<(), ApplyError> {
        let ModeChange { log, revision, mode, epoch_base, gap, .. } = *change;
        let before = self.mirror_marks(log).filter(|before| before.revision < revision);
        let (Some(before), Some(opened)) = (before, self.logs.get_mut(&log)) else { return Ok(()) };
        opened.writer.raise_epoch_base(epoch_base);

        let marks = opened.marks.clone();
        let producers = opened.producers.clone();
        let reader = opened.writer.reader();
        let open = reader.transactions(|known| known.open().clone());
        let open = open.into_iter().map(|(id, open)| ProducerEpoch { id, epoch: open.epoch });
        let (own, copied): (Vec<_>, Vec<_>) =
            open.partition(|producer| self.first_checksum(log, producer.id).is_some());
        if mode == LogMode::Writable && (before.is_copy || gap.is_some()) {
            self.cut_over(at, change, &before, &copied)?;
        }

        let end = reader.end();
        let last_epoch = reader.epoch_at(Offset(end.get().saturating_sub(1)));
        let mirror = &mut marks.write().mirror;
        mirror.enter(mode, revision, end);
        producers.write().copied_to = mirror.copied_to;

        if mode == LogMode::Mirrored && before.mode != mode && !own.is_empty() {
            mirror.halt = Some(LocalHalt::OwnTransaction(log).into());
        } else if mode == LogMode::Mirrored && last_epoch > Some(LeaderEpoch(epoch_base)) {
            mirror.note(CopyNote::Halt(LocalHalt::OwnRecords(log).into()), end);
        }
        Ok(())
    }

    /// Ends the copy, unless the log has passed its cutover. `open` are the producers of its open copied transactions.
    fn cut_over(
        &mut self,
        at: EntryId,
        change: &ModeChange,
        before: &MirrorMarks,
        open: &[ProducerEpoch],
    ) -> Result<(), ApplyError> {
        let Some(opened) = self.logs.get(&change.log) else { return Ok(()) };
        let (end, chain) = opened.writer.reader().end_and_chain();
        let aborts = wide(open.len());
        let cutover = before.cutover.unwrap_or_else(|| {
            let source_end = before.source_end.max(change.source_end).clamp(end, furthest(end));
            let next =
                change.gap.map_or(end.plus(aborts), |gap| source_end.plus(gap.min(GAP_MAX).max(aborts)));
            let aborted = u32::try_from(aborts).unwrap_or(u32::MAX);
            Cutover { end, chain, source_end, next, aborted, complete_at: before.complete_at }
        });

        opened.marks.write().mirror.cutover = Some(cutover);
        if end >= cutover.next {
            return Ok(());
        }

        let epoch = leader_epoch(opened.writer.config(), at).unwrap_or(LeaderEpoch(i32::MAX));
        let mut frames = Frames::behind(end, epoch, opened.writer.transactions(LogTransactions::clone));
        if aborts > 0 {
            frames.gap(Offset(cutover.next.get().saturating_sub(aborts)));
            open.iter().for_each(|producer| frames.abort(*producer));
        }

        frames.last_gap(cutover.next);
        let append_time = opened.append_time;
        self.write_frames(change.log, at, append_time, &frames.take(), Offset::ZERO)?;
        debug_assert!(
            self.logs.get(&change.log).is_some_and(|opened| opened.writer.reader().end() >= cutover.next),
            "no new record gets an offset below the cutover"
        );
        Ok(())
    }
}

impl OpenedLog {
    pub(crate) fn mode(&self) -> LogMode {
        self.marks.read(|marks| marks.mirror.mode)
    }

    /// Whether the log is mirrored, and not halted so that its own transactions can end.
    pub(crate) fn awaits_copies(&self) -> bool {
        let mirror = &self.marks.view().mirror;
        mirror.mode == LogMode::Mirrored
            && mirror.halt.as_ref().is_none_or(|halt| halt.code != OWN_TRANSACTION)
    }

    /// The refusal of a client's batch, unless the log is writable.
    pub(crate) fn refuse_client(&self, log: LogId) -> Option<Outcome> {
        match self.mode() {
            LogMode::Writable => None,
            LogMode::ReadOnly => Some(ModeRefusal::ReadOnly.of(log)),
            LogMode::Mirrored => Some(ModeRefusal::Mirrored.of(log)),
        }
    }

    /// The refusal of a change that would make a mirrored log differ from its source.
    pub(crate) fn refuse_if_mirrored(&self, log: LogId) -> Option<Outcome> {
        (self.mode() == LogMode::Mirrored).then(|| ModeRefusal::Mirrored.of(log))
    }

    /// Notes offsets without records that were just appended.
    pub(crate) fn note_gap(&self, gap: Range<Offset>) {
        let start = self.marks.log_start(&self.writer.reader());
        self.marks.write().mirror.gaps.add(gap, start);
    }
}

/// For an unsafe recovery: gives the logs of a checkpoint the epoch bases, modes, halts and cutovers of the
/// catalogue, which no frame has. If the segments have continued a copy beyond the checkpoint, the copy
/// becomes unproven (it may have missed a tombstone), because the entries that would tell are lost.
///
/// # Errors
/// [`ApplyError::BadState`]. The checkpoint is unchanged.
pub fn follow_modes(checkpoint: &mut Checkpoint, catalogue: &Catalogue) -> Result<(), ApplyError> {
    let group = checkpoint.group;
    let applied = checkpoint.applied;
    if group == GroupId::META {
        return Ok(());
    }

    let mut state =
        DataState::decode(&checkpoint.state).map_err(|what| ApplyError::BadState { group, applied, what })?;
    for log in checkpoint.logs.iter_mut().filter(|log| !log.closed) {
        let Some(change) = catalogue.mode_change(log.log) else { continue };
        log.config.epoch_base = log.config.epoch_base.max(change.epoch_base);
        let link = catalogue.link(log.log.generation);
        let promoted =
            link.and_then(|link| link.promotion.as_ref()?.logs.get(items(log.log.partition.get())));

        // An entry must do that, because it may have to abort copied transactions.
        if change.mode == LogMode::Writable && promoted.is_none() {
            continue;
        }

        let mirror = &mut state.marks.entry(log.log).or_default().mirror;
        let end = log.state.end;
        let has_grown = mirror.copied_to < end;
        if let Some((link, promoted)) = link.zip(promoted) {
            follow_promotion(mirror, &change, link.since, known_cutover(promoted, &change, &log.state), end);
            continue;
        }
        if mirror.revision < change.revision {
            mirror.enter(change.mode, change.revision, end);
        }

        if mirror.mode == LogMode::Mirrored && has_grown {
            mirror.copied_to = end;
            mirror.unproven = Some(end);
        }
        if link.is_some_and(|link| link.halted) {
            mirror.note(CopyNote::Halt(LocalHalt::Earlier(log.log).into()), end);
        }
    }

    checkpoint.state = state.encode().into();
    Ok(())
}

/// Applies `change` to a promoted log that has passed its cutover. Any other one is mirrored, until an entry has written its gap.
fn follow_promotion(
    mirror: &mut MirrorMarks,
    change: &ModeChange,
    since: u64,
    known: Option<Cutover>,
    end: Offset,
) {
    if mirror.revision < since {
        mirror.enter(LogMode::Mirrored, since, end);
    }

    // A second cutover would count new records as copies.
    mirror.cutover = mirror.cutover.or(known);
    let passed = mirror.cutover.filter(|cutover| cutover.next <= end && mirror.revision < change.revision);
    let Some(cutover) = passed else { return };
    if mirror.mode == LogMode::Mirrored {
        mirror.copied_to = cutover.end;
        mirror.gaps.add(cutover.end..cutover.next, Offset::ZERO);
    }
    mirror.enter(change.mode, change.revision, end);
}

/// The cutover that a log has reported, or else the one that its own leader epochs show. It has no chain.
fn known_cutover(promoted: &PromotedLog, change: &ModeChange, state: &LogState) -> Option<Cutover> {
    let (end, next) = promoted.end.zip(promoted.first_new).or_else(|| {
        let (_, end) = *state.epochs.iter().find(|(epoch, _)| epoch.get() > change.epoch_base)?;
        Some((end, change.gap.map_or(end, |gap| change.source_end.max(end).plus(gap))))
    })?;
    let PromotedLog { aborted, complete_at, .. } = *promoted;
    Some(Cutover {
        end,
        next,
        source_end: change.source_end.max(end),
        aborted,
        complete_at,
        ..Cutover::default()
    })
}
