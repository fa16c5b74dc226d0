//! One write call for each small frame (a batch as it is stored in a segment) is expensive on a busy node.
//! This module decides when logs collect small frames in a write buffer, so that many frames share one call.
//!
//! 1. Every [`INTERVAL`], apply writes all buffers. So a file lacks only the last moments, even after a kill.
//! 2. Logs get new buffers only if the node was busy in the last interval. A node that is not busy would save
//!    nothing.
//! 3. Apply writes the buffers of a raft group before anything else uses its files: a checkpoint, a backup,
//!    or a repair.
//! 4. A stop and a fatal error end all buffers.
//!
//! Not here: the buffer itself, and why it is safe (`tidelog_engine::log`).

use std::time::Duration;

use tidelog_state::machine::ApplyError;
use tidelog_wire::ids::GroupId;

use super::ApplyThread;
use crate::runtime::config::WriteBuffers;
use crate::runtime::executor::watchdog::failures::note_attempt;
use crate::runtime::threads::checkpointer::CheckpointerInput;

/// Time between two writes of all buffers.
pub(super) const INTERVAL: Duration = Duration::from_millis(100);

/// Measures how busy apply is.
#[derive(Debug, Default)]
pub(super) struct ApplyRateMeter {
    limits: WriteBuffers,
    /// When the interval began, and the entries that were applied in it. Each append of a bundle counts as one.
    since: Duration,
    entries: usize,
}

impl ApplyRateMeter {
    pub(super) const fn new(limits: WriteBuffers, now: Duration) -> Self {
        Self { limits, since: now, entries: 0 }
    }

    pub(super) const fn applied(&mut self, entries: usize) {
        self.entries += entries;
    }

    /// If the interval has ended, begins the next one, and returns how many logs may have a buffer in it.
    fn next_interval(&mut self, now: Duration) -> Option<usize> {
        let took = Some(now.saturating_sub(self.since)).filter(|took| *took >= INTERVAL)?;
        let entries = std::mem::replace(self, Self::new(self.limits, now)).entries;
        let is_busy = u32::try_from(entries).unwrap_or(u32::MAX) >= self.limits.entries_in(took);
        Some(if is_busy { self.limits.logs_max } else { 0 })
    }
}

impl ApplyThread {
    /// Writes all buffers, if that is due.
    pub(super) fn flush_due_buffers(&mut self) {
        let Some(logs) = self.state.buffering.next_interval(self.clock.now()) else { return };
        self.machines.allow_write_buffers(logs);
        let mut buffered = Vec::new();
        let mut worst = FlushOutcome::Done;
        for (group, _) in self.machines.all_applied() {
            if self.machines.has_buffers(group) {
                buffered.push((group, ()));
            } else {
                worst = worst.max(self.flushed(group, None));
            }
        }

        self.in_parallel(
            buffered,
            |machines, group, ()| machines.flush_buffers(group).err(),
            |this, group, error| worst = worst.max(this.flushed(group, error)),
        );

        if worst == FlushOutcome::NotYet {
            // Only checkpoints free the space of removed records, and they need these frames.
            self.checkpointer.send(CheckpointerInput::MakeSpace).unwrap_or_default();
        } else {
            self.forget_overcome_failures();
        }
    }

    /// Call it when no applied frame waits in a buffer.
    fn forget_overcome_failures(&self) {
        self.published.retries.forget_overcome(|group| {
            let running = self.published.status(group).filter(|status| status.halted.is_none())?;
            Some((self.machines.applied(group)?.index, running.last))
        });
    }

    /// Writes the buffers of `group`. Halts its replica if the disk fails.
    pub(super) fn flush_buffers(&mut self, group: GroupId) -> FlushOutcome {
        let error = self.machines.flush_buffers(group).err();
        self.flushed(group, error)
    }

    fn flushed(&mut self, group: GroupId, error: Option<ApplyError>) -> FlushOutcome {
        let transient = error.as_ref().filter(|error| error.is_transient());
        note_attempt("write buffers", format_args!("raft group {group}"), transient);
        match error {
            Some(error) if error.is_transient() => return FlushOutcome::NotYet,
            Some(error) => {
                self.halt(group, &error.into());
                self.drop_stalled(group);
            }
            None if self.machines.is_within_bundle(group) => return FlushOutcome::NotYet,
            None => {}
        }
        FlushOutcome::Done
    }
}

/// What became of the buffers of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FlushOutcome {
    /// They are written, or the replica is halted.
    Done,
    /// One of them, or the rest of a bundle, waits for disk space or a file descriptor. The group takes no checkpoint meanwhile.
    NotYet,
}
