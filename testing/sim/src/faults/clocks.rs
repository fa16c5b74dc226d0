//! Wrong clocks. In most runs they excuse nothing, so the checkers judge by the true time.
//!
//! Not here: what may be removed or delivered at a time (`crate::oracle`).

use std::sync::atomic::Ordering;

use tidelog_node::runtime::{Executor, NodeHandle};
use tidelog_state::logs::EXPIRY_MS;
use tidelog_wire::ids::{LogId, NodeId, TimestampMs};
use tidelog_wire::lengths::narrow;

use crate::chance::Chance;
use crate::coverage::CoverageEvent;
use crate::node::SimNode;
use crate::oracle::{Result, holds};
use crate::settings::{OperatorKind, Settings};
use crate::world::{Event, World};

const HOUR_MS: u64 = 3_600_000;
/// A stamp may be ahead of the time of the cluster by this much.
const STAMP_AHEAD_MS_MAX: i64 = 1_000;
/// After the faults, the time of a node may lag by the delay of an answer.
const LAG_MS_MAX: i64 = 2_100;

/// Which clocks of a run are wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plan {
    /// All, from the start. The checkers accept each time that half of the clocks have reached.
    All,
    /// That of one node among three or more, also when it boots.
    Minority(NodeId),
    /// All jump at once, and return.
    Jumps,
    /// None.
    Right,
}

/// The clocks of a run.
#[derive(Debug)]
pub(crate) struct Clocks {
    plan: Plan,
    chance: Chance,
    /// The cluster may have only one or two nodes.
    is_small: bool,
    /// The error of the wrong clocks now. With [`Plan::All`], each clock has its own.
    ahead_ms: i64,
}

impl Clocks {
    pub(crate) fn of(settings: &Settings) -> Self {
        let mut chance = Chance::new(settings.seed).fork(201);
        let leaves = [OperatorKind::RemoveNode, OperatorKind::RemoveFailed];
        let is_small = settings.nodes < 3 || leaves.iter().any(|kind| settings.operator.contains(kind));
        let plan = match chance.below(8) {
            _ if settings.transactions.clocks_race => Plan::All,
            0 => Plan::All,
            1 => Plan::Right,
            4.. if !is_small => Plan::Minority(NodeId(chance.below(settings.nodes))),
            _ => Plan::Jumps,
        };
        let is_wrong = matches!(plan, Plan::Minority(_)) && chance.one_in(2);
        Self { plan, is_small, ahead_ms: if is_wrong { far_error(&mut chance) } else { 0 }, chance }
    }

    /// The highest number of clocks that is less than half of them throughout a run that begins with these `nodes`.
    pub(crate) fn minority(&self, nodes: u64) -> usize {
        if self.is_small { 0 } else { narrow((nodes - 1) / 2) }
    }
}

/// An error from an hour to 30 days, in either direction.
fn far_error(chance: &mut Chance) -> i64 {
    chance.between(HOUR_MS, 30 * 24 * HOUR_MS).cast_signed() * if chance.one_in(2) { 1 } else { -1 }
}

fn is_certain(handle: &NodeHandle) -> bool {
    handle.cluster_time().is_some() && handle.time_doubt().is_none()
}

/// Whether a node would notice a jump, and tell the others.
fn knows_time(state: &SimNode) -> bool {
    state.handle().is_some_and(is_certain)
}

impl World {
    /// Sets the clock of a node. `wanted_ms` is its error if all clocks of the run are wrong.
    pub(crate) fn set_clock(&mut self, node: NodeId, wanted_ms: i64) {
        let (ahead_ms, excused_ms) = match self.clocks.plan {
            Plan::All => (wanted_ms, wanted_ms),
            Plan::Minority(wrong) if wrong != node => (0, 0),
            Plan::Minority(_) | Plan::Jumps | Plan::Right => (self.clocks.ahead_ms, 0),
        };
        if let Some(state) = self.nodes.get(&node) {
            state.ahead_ms.store(ahead_ms, Ordering::Relaxed);
            self.oracles.log_start.clock(node, excused_ms);
        }
    }

    /// Whether each clock of the run has an error of its own.
    pub(crate) fn are_all_clocks_wrong(&self) -> bool {
        self.clocks.plan == Plan::All
    }

    fn set_wrong_clocks(&mut self, ahead_ms: i64) {
        self.trace.words(self.schedule.now(), "clocks", &format!("{:?}: {ahead_ms} ms", self.clocks.plan));
        self.clocks.ahead_ms = ahead_ms;
        self.node_ids().into_iter().for_each(|node| self.set_clock(node, ahead_ms));
    }

    /// The next change of the clocks. They are independent of the other faults.
    pub(crate) fn change_clocks(&mut self) {
        let error = far_error(&mut self.clocks.chance);
        let is_wrong = self.clocks.ahead_ms != 0;
        let pause = self.clocks.chance.between(500_000, 3_000_000);
        let all_know = self.nodes.values().filter(|state| state.running.is_some()).all(knows_time);
        match self.clocks.plan {
            Plan::All if self.calm => self.confirm_clocks(self.clocks.ahead_ms),
            _ if self.calm => return,
            // Only a confirmed jump lets producers expire within a run.
            Plan::All if !self.settings.transactions.clocks_race => self.advance_clocks(),
            Plan::Minority(_) | Plan::Jumps if is_wrong && self.clocks.chance.one_in(2) => {
                self.set_wrong_clocks(0);
            }
            Plan::Minority(_) => {
                self.coverage.note(if error > 0 {
                    CoverageEvent::ClockAhead
                } else {
                    CoverageEvent::ClockBehind
                });
                self.set_wrong_clocks(error);
            }
            Plan::Jumps if !is_wrong && all_know => {
                self.coverage.note(CoverageEvent::AllClocksJump);
                self.set_wrong_clocks(error);
            }
            Plan::All | Plan::Jumps | Plan::Right => {}
        }
        self.schedule.after(pause, Event::ChangeClocks);
    }

    /// A node is about to start. Nodes that have not seen a jump must take it for downtime. So the clocks return first,
    /// unless all other nodes can tell it.
    pub(crate) fn prepare_clocks_for(&mut self, node: NodeId) {
        let is_down = self.nodes.get(&node).is_some_and(|state| state.running.is_none());
        if !is_down || self.clocks.ahead_ms == 0 || self.clocks.plan != Plan::Jumps {
            return;
        }

        let can_tell = |state: &SimNode| state.handle().is_some_and(|handle| handle.cluster_time().is_some());
        if !self.clocks.is_small && self.nodes.values().all(|state| state.id == node || can_tell(state)) {
            self.coverage.note(CoverageEvent::StartDuringJump);
        } else {
            self.set_wrong_clocks(0);
        }
    }

    /// An operator confirms the time of a clock with this error.
    fn confirm_clocks(&mut self, ahead_ms: i64) {
        let time = TimestampMs(self.processes.wall().get() + ahead_ms);
        for running in self.nodes.values().filter_map(|state| state.running.as_ref()) {
            let Some(handle) = running.handle.clone().filter(|handle| handle.time_doubt().is_some()) else {
                continue;
            };
            self.coverage.note(CoverageEvent::TimeConfirmed);
            running.process.spawn(Box::pin(async move {
                // The operator tries again later.
                let _confirmed = handle.confirm_time(time).await;
            }));
        }
    }

    /// In turn, all clocks jump ahead by more than a producer may be idle, and an operator confirms that.
    pub(super) fn advance_clocks(&mut self) {
        let shown = TimestampMs(self.processes.wall().get() + self.clocks.ahead_ms - EXPIRY_MS);
        let mut handles = self.nodes.values().filter_map(SimNode::handle);
        if self.clocks.ahead_ms == 0 || handles.any(|handle| handle.append_time() > shown) {
            self.set_wrong_clocks(self.oracles.log_start.highest_error_ms().max(0) + 2 * EXPIRY_MS);
        } else {
            self.confirm_clocks(self.clocks.ahead_ms);
        }
    }

    /// Corrects the clocks after the faults. If all were wrong, they get the latest time that any of them has shown.
    /// Otherwise records could wait for weeks.
    pub(crate) fn align_clocks(&mut self) {
        self.set_wrong_clocks(self.oracles.log_start.highest_error_ms().max(0));
    }

    /// Checks the stamp of an append. The time of a log never falls, so one from the future would stay.
    pub(crate) fn check_stamp(&self, log: LogId, stamp: TimestampMs) -> Result<()> {
        self.check_lag()?;
        // The only voter of the meta group may start while it reaches no other clock.
        let is_excused = self.clocks.plan == Plan::All || !self.alone.is_empty();
        let ahead_ms = stamp.get() - self.processes.wall().get();
        holds("a wrong clock leaves no lasting effect", is_excused || ahead_ms <= STAMP_AHEAD_MS_MAX, || {
            format!(
                "the time of log {log} is {ahead_ms} ms ahead, with the wrong clocks {:?}",
                self.clocks.plan
            )
        })
    }

    /// A stamp that is too low shows only in an idle log. So this checks the stamps that the nodes would give, unless they
    /// know that their time is in doubt.
    fn check_lag(&self) -> Result<()> {
        let Plan::Minority(wrong) = self.clocks.plan else { return Ok(()) };
        let handles = self.nodes.values().filter_map(SimNode::handle);
        handles.filter(|handle| is_certain(handle)).try_for_each(|handle| {
            let lag_ms = self.processes.wall().get() - handle.append_time().get();
            holds("one wrong clock gives no record an age", lag_ms <= 2 * LAG_MS_MAX, || {
                let node = handle.identity().node;
                format!("the stamps of node {node} lag by {lag_ms} ms, and only the clock of node {wrong} is wrong")
            })
        })
    }

    /// At the end of a run: a node that does not remove by the time of the corrected clocks.
    pub(crate) fn node_with_wrong_time(&self) -> Option<String> {
        let now = self.processes.wall().get() + self.clocks.ahead_ms;
        self.nodes.iter().find_map(|(node, state)| {
            let handle = state.handle()?;
            let lag_ms = |age_ms| handle.expired_before(age_ms).map(|time| now - age_ms.cast_signed() - time.get());
            let delay_ms = lag_ms(HOUR_MS);
let lag_ms = lag_ms(0);
            // Right clocks need no correction that keeps older records much longer.
            let is_right = lag_ms.is_some_and(|lag_ms| (-LAG_MS_MAX..=LAG_MS_MAX).contains(&lag_ms))
                && (self.clocks.plan != Plan::Right || delay_ms < Some(HOUR_MS.cast_signed()));
            (!is_right).then(|| format!("the time of node {node}, which lags by {lag_ms:?} ms, and by {delay_ms:?} ms for old records"))
        })
    }
}
