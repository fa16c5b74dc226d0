//! Removes from the nodes the records that the local limits (`local.retention.ms`, `local.retention.bytes`)
//! no longer keep. Afterwards the archive has the only copy, so that copy must be intact:
//!
//! 1. Retention finds the records, and asks for their removal.
//! 2. This step reads each of their segments back from the store, and verifies every byte. If a copy is
//!    missing or damaged, the step uploads the segment again.
//! 3. The step reads the settings again, and at once proposes the new first offset of the records on the
//!    nodes.
//!
//! So no removal relies on an upload that was verified long ago.

use tidelog_archive::CheckDepth;
use tidelog_state::logs::LogCommand;
use tidelog_state::outcome::Outcome;

use super::failures::ArchiveStep;
use super::uploading::UPLOADS_MAX;
use super::{Archiver, SEGMENTS_OF_LOG_MAX, starting_after};
use crate::maintenance::limits::{Limits, Removal};
use crate::maintenance::removals::{Place, ProposedRemoval};
use crate::maintenance::scheduler::LedLog;
use crate::runtime::{ReplicaError, note_attempt};

/// Logs from which one pass removes records.
const REMOVALS_MAX: usize = 16;

impl Archiver {
    /// Carries out the removals of a few logs, in turn. So uploads and checkpoints do not wait for all of them.
    pub(super) async fn remove_some(&mut self, led: &[LedLog]) -> Result<(), ReplicaError> {
        let mut left = REMOVALS_MAX;
        for led in starting_after(self.removed, led) {
            let part = ArchiveStep::Removal(led.log);
            let Some((limits, wanted)) =
                self.may_try(part).then(|| self.archived.take_removal(led.log)).flatten()
            else {
                continue;
            };
            let removed = self.remove_from_nodes(led, limits, wanted).await;
            note_attempt("local retention", format_args!("{:#}", led.log), removed.as_ref().err());
            self.removed = Some(led.log);
            self.note(part, removed).await?;
            left -= 1;
            if left == 0 {
                self.archived.ask();
                break;
            }
        }
        Ok(())
    }

    /// Carries out the removal that retention has asked for, or its first part.
    async fn remove_from_nodes(
        &self,
        LedLog { group, log, .. }: LedLog,
        limits: Limits,
        wanted: Removal,
    ) -> Result<(), ReplicaError> {
        let Some(from) = self.node.reader(log).map(|reader| reader.start()) else { return Ok(()) };
        // Below this offset, clients would read a deleted key from the archive, although its tombstone is gone.
        let least = || self.node.compaction_goal(log).unwrap_or_default().tombstones;
        let sealed = self.uploader.sealed(log).await?;
        let due: Vec<_> =
            sealed.into_iter().filter(|base| *base < wanted.to).map(|base| (log, base)).collect();
        let mut removal = Removal { from, to: from, bytes: 0, ..wanted };

        'segments: for (done, some) in (0..).step_by(UPLOADS_MAX).zip(due.chunks(UPLOADS_MAX)) {
            if done >= SEGMENTS_OF_LOG_MAX && removal.to >= least() {
                break;
            }
            for copied in self.uploader.secure_all(some, CheckDepth::Contents).await {
                let Some(copy) = copied?.filter(|copy| copy.segment.base <= removal.to) else {
                    break 'segments;
                };
                removal.to = removal.to.max(copy.segment.end);
                removal.bytes = removal.bytes.saturating_add(copy.bytes);
            }
        }

        if removal.to <= from {
            return Ok(());
        }

        let Some(catalogue) = self.scheduler.current_catalogue().await else { return Ok(()) };
        let command = LogCommand::SetLocalStart { start: removal.to };
        let channel = catalogue.channel_of(log.generation);
        if channel.is_some_and(|channel| Limits::of(&catalogue, channel).is_locally_like(&limits))
            && removal.to >= least()
            && removal.is_allowed(&self.node, log)
            && self.node.may_rely_on(&self.uploader.link, &catalogue)
        {
            let outcome = self.scheduler.propose(group, log, command).await;
            let proposed = ProposedRemoval { log, place: Place::Nodes, removal };
            self.scheduler.removals.note(&self.node, proposed, outcome.as_ref());
            if matches!(outcome, Some(Outcome::LogStartSet { .. })) && removal.to < wanted.to {
                self.archived.ask_removal(log, limits, wanted);
            }
        }
        Ok(())
    }
}
