//! Decides when a leader proposes to remove expired producers, idle producers of logs with too many
//! producers, and idempotency keys (by which a log recognises a repeated HTTP request).
//!
//! Producers expire by the time of their log, which is the append time of its newest batch. That time may
//! jump, by weeks if the clock of a new leader is wrong. Then every producer seems to be idle for long, even
//! a producer that is about to retry a batch. If that producer were removed, its batch would be appended
//! twice.
//!
//! So a leader first waits for an hour, by a clock that cannot jump ([`Expiries`]). It then removes only
//! producers that were already due when the wait began, and that have not appended since. A log with too many
//! producers needs its space sooner, so there the leader waits for ten minutes.
//!
//! For idempotency keys, each replica notes how far it has applied. Ten minutes later, the leader removes the
//! keys that no later entry has used. So a change of the leader does not prolong this wait, but a restart
//! does.
//!
//! Not here: which producers have expired (`super::expiry`) or are evicted (`super::producers`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tidelog_engine::seeded;
use tidelog_wire::ids::{GroupId, LogId, RaftIndex};

use super::command::LogCommand;
use crate::command::Command;
use crate::machine::Machines;

/// Time that a leader waits before it proposes the removal. Clients retry for at most ten minutes.
pub const PRODUCER_EXPIRY_DELAY: Duration = Duration::from_secs(3_600);
/// A log keeps an idempotency key at least this long after its last use.
pub const IDEMPOTENCY_WINDOW: Duration = Duration::from_secs(600);
/// Number of checks during that time.
const CHECKS: u32 = 60;
/// Longest time that a leader waits before it proposes an eviction.
const EVICTION_DELAY: Duration = Duration::from_secs(600);
/// Maximum number of logs whose producers are removed after one check.
const EXPIRIES_MAX: usize = 256;

/// The pending producer expiries of the groups that this node leads.
#[derive(Debug)]
pub struct Expiries {
    delay: Duration,
    check_at: Duration,
    /// By log, and by whether it is an eviction: when this node first saw the need, and the command of that moment.
    waiting: BTreeMap<(LogId, bool), (Duration, LogCommand)>,
    /// For each group with idempotency keys: its applied index at each check of the last window.
    progress: BTreeMap<GroupId, VecDeque<(Duration, RaftIndex)>>,
}

impl Default for Expiries {
    fn default() -> Self {
        Self::after(PRODUCER_EXPIRY_DELAY)
    }
}

impl Expiries {
    /// Starts empty. An expiry waits for `delay`, which must be longer than any client retries a
    /// batch.
    #[must_use]
    pub const fn after(delay: Duration) -> Self {
        Self { delay, check_at: Duration::ZERO, waiting: BTreeMap::new(), progress: BTreeMap::new() }
    }

    /// Returns the commands that this node should propose at `now` for the groups `leading`. `now`
    /// is from a clock that never jumps. May be called at any time: it checks rarely, and only logs
    /// with expired producers.
    ///
    /// A proposed expiry starts to wait again if the producers are still there at the next check.
    /// So a proposal in flight is not repeated, and a lost one is repeated later.
    pub fn due(
        &mut self,
        machines: &Machines,
        leading: &BTreeSet<GroupId>,
        now: Duration,
    ) -> Vec<(GroupId, Command)> {
        if seeded!(ExpireProducersEarly) {
            self.delay = Duration::ZERO;
        }
        if now < self.check_at {
            return Vec::new();
        }

        self.check_at = now.saturating_add(self.delay / CHECKS);
        let mut known = std::mem::take(&mut self.waiting);
        let mut due = Vec::new();
        for (group, log, command) in machines.expiring(leading) {
            let evicts = matches!(command, LogCommand::EvictProducers { .. });
            let delay = if evicts { self.delay.min(EVICTION_DELAY) } else { self.delay };
            let (since, command) = known.remove(&(log, evicts)).unwrap_or((now, command));
            if now.saturating_sub(since) >= delay && due.len() < EXPIRIES_MAX {
                due.push((group, Command::Log { log, command }));
            } else {
                self.waiting.insert((log, evicts), (since, command));
            }
        }

        due.extend(self.of_keys(machines, now).into_iter().filter(|(group, _)| leading.contains(group)));
        due
    }

    /// The expiries of idempotency keys in all groups. Each includes the earlier ones, so one may get lost.
    fn of_keys(&mut self, machines: &Machines, now: Duration) -> Vec<(GroupId, Command)> {
        let mut known = std::mem::take(&mut self.progress);
        let mut due = Vec::new();
        let window = self.delay.min(IDEMPOTENCY_WINDOW);
        for (group, applied) in machines.all_applied() {
            if machines.logs_of(group).is_none_or(|logs| logs.keys.is_empty()) {
                continue;
            }

            let mut checks = known.remove(&group).unwrap_or_default();
            // A replica may have started again from an older checkpoint.
            checks.retain(|(_, index)| *index <= applied.index);

            let old = checks.partition_point(|(time, _)| now.saturating_sub(*time) >= window);
            due.extend(
                checks.drain(..old).next_back().map(|(_, last)| (group, Command::ExpireKeys { last })),
            );
            checks.push_back((now, applied.index));
            self.progress.insert(group, checks);
        }
        due
    }
}
