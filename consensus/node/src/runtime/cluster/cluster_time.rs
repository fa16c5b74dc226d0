//! Estimates the time of the cluster, so that one wrong clock cannot make retention delete records. No other
//! code of a node takes the time of day for a decision about data.
//!
//! | purpose | method of the handle | while the time is in doubt |
//! |---|---|---|
//! | stamping records | `stamp`, `append_time` | continues, with the earliest time that it may be |
//! | delivering records, ending segments | `cluster_time` | continues, with the earliest time that it may be |
//! | removing by age | `expired_before` | pauses |
//!
//! 1. After its start, a node takes the time from a node that knows the time, or else from a majority of the
//!    clocks.
//! 2. From then on, the time runs with the monotonic clock. The time follows the wall clocks only in small
//!    steps (`rule`).
//! 3. If the wall clocks jump away, the time is *in doubt* until they return, or until an operator confirms
//!    them.
//! 4. If the time then proves to have been behind, the records stamped so far are kept longer by that
//!    difference, because their timestamps are too low (`memory`). A follower also learns from the stamps of
//!    its leader that the leader's time is behind.
//!
//! So a minority of the clocks never moves the time ahead, and a time that was behind makes no record look
//! older than it is.
//!
//! Not here: asking the nodes (`super::time_sync`), and what is removed (`crate::maintenance`).

pub(in crate::runtime) mod memory;
pub(in crate::runtime) mod rule;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use raft::eraftpb::{EntryType, Message};
use tidelog_engine::directory::Clock;
use tidelog_state::command::append_time;
use tidelog_wire::ids::TimestampMs;

use memory::TimeMemory;
use rule::{Moment, TimeState};

/// What one node knows about the time, with its clock.
#[derive(Debug)]
pub(in crate::runtime) struct ClusterTime {
    clock: Arc<dyn Clock>,
    state: Mutex<TimeState>,
}

impl ClusterTime {
    pub(in crate::runtime) fn new(clock: Arc<dyn Clock>, memory: TimeMemory) -> Self {
        Self { state: Mutex::new(TimeState::new(memory, moment(clock.as_ref()))), clock }
    }

    /// The state, and the clocks of this node now.
    pub(super) fn lock(&self) -> (MutexGuard<'_, TimeState>, Moment) {
        let now = moment(self.clock.as_ref());
        (self.state.lock(), now)
    }

    /// Checks the stamps of the records that the leader has taken in its term, and has not acknowledged yet. Other ones
    /// may be old for good reasons.
    pub(super) fn check_stamps(&self, message: &Message) {
        let new =
            message.entries.iter().filter(|entry| entry.term == message.term && entry.index > message.commit);
        // The context of a membership change has another format.
        let commands = new.filter(|entry| entry.get_entry_type() == EntryType::EntryNormal);
        if let Some(lowest) = commands.filter_map(|entry| append_time(&entry.context)).min() {
            let (mut state, now) = self.lock();
            state.check_stamp(lowest, now);
        }
    }

    /// The monotonic clock in ms.
    pub(super) fn monotonic(&self) -> i64 {
        monotonic(self.clock.as_ref())
    }
}

fn monotonic(clock: &dyn Clock) -> i64 {
    i64::try_from(clock.now().as_millis()).unwrap_or(i64::MAX)
}

fn moment(clock: &dyn Clock) -> Moment {
    let TimestampMs(wall) = clock.wall();
    Moment { wall, monotonic: monotonic(clock) }
}
