//! A node can judge its own clock only by the clocks of the other nodes. This module asks them regularly,
//! saves the result, and gives the time of the cluster to all other code.
//!
//! Not here: which clocks the node believes, and why that is safe (`super::cluster_time`).

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_consensus::core::ProposeError;
use tidelog_messages::protocol::EventKind;
use tidelog_wire::ids::{GroupId, NodeId, TimestampMs};

use super::cluster_time::memory::TimeMemory;
use super::cluster_time::rule::{OtherTime, Reading, Round, TimeDoubt, TimeReport};
use super::question::Question;
use crate::runtime::executor::watchdog::failures::note_attempt;
use crate::runtime::handle::NodeHandle;

/// How long the node waits for the time of another one.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Time between two questions in the first seconds, until enough nodes have answered.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// Time between two looks at the own clock. While the time is not steady, each look asks the other nodes.
const LOOK_PAUSE: Duration = Duration::from_millis(400);
/// Time between two questions while the time is steady.
const STEADY_PAUSE: Duration = Duration::from_secs(2);
/// When a memory without news is saved: after the start or a failure, and then regularly.
const SAVE_PAUSE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(600));

impl NodeHandle {
    /// The append time for records that this node proposes to `group` now.
    ///
    /// # Errors
    /// [`ProposeError::NotReady`] for a moment after the start, until the node has compared its clock with the others.
    /// The time of a log never falls, so one stamp from a clock that is ahead would last.
    pub fn stamp(&self, group: GroupId) -> Result<TimestampMs, ProposeError> {
        let (mut state, now) = self.shared.time.lock();
        if !state.is_unknown() {
            return Ok(state.stamp(now));
        }

        drop(state);
        // The proposal would be refused, and its stamp must not keep other records longer.
        if self.may_be_retired() {
            return Err(ProposeError::NotReady { group });
        }

        let voters = self.status(group).map_or(0, |status| status.members.voters.len());
        let connected = self.connected_peers();
        let (mut state, now) = self.shared.time.lock();
        state.has_heard(&connected, voters).then(|| state.stamp(now)).ok_or(ProposeError::NotReady { group })
    }

    /// As [`Self::stamp`], for everything that does not become the time of a log: events, ages, and the start of a
    /// pause. It is at most 1 s after [`Self::cluster_time`].
    #[must_use]
    pub fn append_time(&self) -> TimestampMs {
        let (state, now) = self.shared.time.lock();
        state.for_stamping(now)
    }

    /// A time that has certainly come. It makes records due and ends segments, but removes nothing. `None` until enough
    /// nodes have told their time.
    #[must_use]
    pub fn cluster_time(&self) -> Option<TimestampMs> {
        let (state, now) = self.shared.time.lock();
        state.for_delivering(now)
    }

    /// Everything with a stamp below the result is older than `age_ms`. `None` while removal by age pauses.
    #[must_use]
    pub fn expired_before(&self, age_ms: u64) -> Option<TimestampMs> {
        let (state, now) = self.shared.time.lock();
        let before = state.for_removing(age_ms, now);
        debug_assert!(
            before.is_none() || state.doubt(now).is_none(),
            "removal by age pauses while the time is in doubt"
        );
        before
    }

    /// Why removal by age pauses, unless the node has only just started.
    #[must_use]
    pub fn time_doubt(&self) -> Option<TimeDoubt> {
        let (state, now) = self.shared.time.lock();
        state.doubt(now)
    }

    /// An operator says that it is about `time`. If the time is in doubt, this node takes it from the clocks, and the
    /// others follow within a second. Returns whether it was in doubt.
    ///
    /// # Errors
    /// [`OtherTime`]: nothing was changed.
    pub async fn confirm_time(&self, time: TimestampMs) -> Result<bool, OtherTime> {
        let round = self.ask_time().await;
        let (mut state, now) = self.shared.time.lock();
        state.confirm(time, &round, now)
    }

    /// The answer to [`Question::TimeReport`].
    pub(super) fn time_report(&self) -> TimeReport {
        let (state, now) = self.shared.time.lock();
        state.report(now)
    }

    /// Keeps the time of the cluster current, for ever.
    pub(in crate::runtime) async fn sync_time(self) {
        let clock = self.clock();
        let time = &self.shared.time;
        let mut ask_at = Duration::ZERO;
        let mut has_jumped = false;
        loop {
            let is_steady = {
                let (state, now) = time.lock();
                state.is_steady(now)
            };
            if !is_steady || clock.now() >= ask_at {
                let round = self.ask_time().await;
                let (mut state, now) = time.lock();
                state.update(&round, now);
                ask_at = clock.now().saturating_add(STEADY_PAUSE);
            }

            if has_jumped != (self.time_doubt() == Some(TimeDoubt::Jumped)) {
                has_jumped = !has_jumped;
                self.note_jump(has_jumped);
            }

            let is_starting = self.cluster_time().is_none() && self.time_doubt().is_none();
            let pause = if is_starting { FIRST_PAUSE } else { LOOK_PAUSE };
            self.executor().sleep(pause).await;
        }
    }

    fn note_jump(&self, has_jumped: bool) {
        let node = self.identity().node;
        let text = if has_jumped {
            format!("node {node} removes nothing by age, because the clocks have jumped")
        } else {
            format!("node {node} no longer sees a jump of the clocks")
        };
        tracing::warn!("{text}");
        self.note_event(EventKind::Member, None, text);
    }

    /// Saves the memory, for ever. It is a task of its own, so that a disk that hangs does not stop the questions.
    pub(in crate::runtime) async fn remember_time(self, mut saved: TimeMemory) {
        let clock = self.clock();
        let mut save_at = clock.now().saturating_add(SAVE_PAUSE.0);
        loop {
            self.executor().sleep(LOOK_PAUSE).await;
            let (memory, is_known) = {
                let (state, now) = self.shared.time.lock();
                (state.memory(now), state.is_known())
            };
            if memory.has_news(&saved) || is_known && clock.now() >= save_at {
                saved = memory.clone();
                let saving =
                    self.with_files(move |engine, _| memory.save(engine.storage().as_ref(), engine.dir()));
                let failure = saving.await.ok().and_then(Result::err);
                note_attempt("saving the time", "the file `time`", failure.as_ref());
                save_at = clock.now().saturating_add(SAVE_PAUSE.1);

                if let Some(error) = failure {
                    tracing::debug!(%error, "cannot save the time of the cluster; trying again");
                    saved = TimeMemory::default();
                    save_at = Duration::ZERO;
                    self.executor().sleep(SAVE_PAUSE.0).await;
                }
            }
        }
    }

    /// Asks the connected nodes for their time.
    async fn ask_time(&self) -> Round {
        let catalogue = self.catalogue();
        let mut nodes = self.connected_peers();
        let question = |other: &NodeId| (*other, self.shared.executor.start(self.clone().read_time(*other)));
        let asked = nodes.iter().map(question).collect::<Vec<_>>();
        let mut readings = BTreeMap::new();
        for (other, answer) in asked {
            readings.extend(answer.await.ok().flatten().map(|reading| (other, reading)));
        }

        nodes.extend(catalogue.members().filter(|(_, member)| member.takes_part()).map(|(id, _)| id));
        nodes.insert(self.identity().node);
        Round { readings, nodes: nodes.len(), is_current: self.is_registered(&catalogue) }
    }

    async fn read_time(self, other: NodeId) -> Option<Reading> {
        let asked = self.shared.time.monotonic();
        let report = self.ask(other, Question::TimeReport, ANSWER_MAX).await?;
        let answered = self.shared.time.monotonic();
        // This process may have been paused while the answer waited.
        (Duration::from_millis(answered.abs_diff(asked)) <= ANSWER_MAX).then_some(Reading {
            report,
            asked,
            answered,
        })
    }
}
