//! Flushes the write buffers of logs.
//!
//! A write call for each small frame (a batch as a segment stores it) is expensive, so a busy log collects
//! frames in memory. That changes when a file gets its frames, and never which frames it gets.
//!
//! A checkpoint must not name frames that are only in memory. So no checkpoint can be taken while a log of
//! the raft group has a buffer. A caller that forgets to flush therefore only delays the checkpoint, and the
//! raft log still has the batches.
//!
//! Not here: the buffer itself (`tidelog_engine::log`), and when to flush (`tidelog-node`).

use tidelog_engine::seeded;
use tidelog_wire::ids::{GroupId, LogId, RaftIndex};

use crate::machine::data::{DataMachine, OpenedLog};
use crate::machine::error::{ApplyError, contain};
use crate::machine::{Machine, Machines};

impl Machines {
    /// Lets up to `logs` logs of all groups have a write buffer.
    pub fn allow_write_buffers(&self, logs: usize) {
        self.engine.allow_write_buffers(logs);
    }

    /// Writes all buffers, and allows no further ones.
    pub fn end_write_buffers(&self) {
        self.engine.end_write_buffers();
    }

    /// Whether some frames of `group` are only in memory.
    #[must_use]
    pub fn has_buffers(&self, group: GroupId) -> bool {
        self.logs_of(group).is_some_and(DataMachine::has_buffers)
    }

    /// Writes the frames of `group` that are only in memory, also if its apply has stopped.
    ///
    /// # Errors
    /// [`ApplyError::CannotWrite`], unless apply had stopped before. The buffer of that log stays. The group is stopped, unless
    /// the error [is transient](ApplyError::is_transient).
    pub fn flush_buffers(&mut self, group: GroupId) -> Result<(), ApplyError> {
        let Some(state) = self.groups.get_mut(&group) else { return Ok(()) };
        let Machine::Logs(machine) = &mut state.machine else { return Ok(()) };
        match contain(group, || machine.flush_buffers(state.applied.index)) {
            Err(error) if !state.has_stopped => {
                if !error.is_transient() {
                    self.stop(group, &error);
                }
                Err(error)
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

impl DataMachine {
    /// Whether some frames of this group are only in memory.
    pub(crate) fn has_buffers(&self) -> bool {
        self.engine.write_buffers() > 0
            && self.logs.values().any(|opened| opened.writer.has_buffer())
            && !seeded!(CheckpointOfBuffer)
    }

    /// Tries all logs, and returns the worst error. `index` is the last applied entry.
    pub(crate) fn flush_buffers(&mut self, index: RaftIndex) -> Result<(), ApplyError> {
        if !self.has_buffers() {
            return Ok(());
        }

        let group = self.group;
        let flush = |(log, opened): (&LogId, &mut OpenedLog)| {
            let source = opened.writer.flush_buffer().err()?;
            Some(ApplyError::CannotWrite { group, log: *log, index, source })
        };
        self.logs.iter_mut().filter_map(flush).min_by_key(ApplyError::is_transient).map_or(Ok(()), Err)
    }
}
