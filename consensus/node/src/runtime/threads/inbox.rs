//! The queue of the raft core's inputs. The core should see a burst of inputs at once, without a wake-up of
//! another thread. So the sender of an input decides who processes the queue.
//!
//! A thread of the node that adds an input processes the queue at once. A task adds its input and schedules
//! another task, which waits for the rest of a burst and then processes everything together.
//!
//! Not here: the limits and races of such a queue (`super::combining_queue`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tidelog_consensus::core::{Input, Token};
use tidelog_state::outcome::Outcome;

use super::combining_queue::{CombiningQueue, OfferRefusal, WorkOutcome, Worker};
use super::deferred::{DeferredWork, after};
use super::waiters::Waiters;
use crate::runtime::executor::Executor;

/// Maximum number of messages and proposals that wait for the core.
const INPUTS_MAX: usize = 16_384;
/// Rounds that a thread processes the queue before it wakes the raft thread.
const ROUNDS_MAX: u32 = 8;

/// Inputs that arrive together are a burst from this number on.
pub(super) const BURST_MIN: usize = 9;
/// Maximum number of times that the network may read more of a burst before it is processed.
const BURST_PAUSES_MAX: u32 = 3;

/// The inputs of the core, and the core that processes them.
#[derive(Debug)]
pub(in crate::runtime) struct Inbox {
    pub(super) queue: CombiningQueue<Input, Box<dyn Worker<Input, Remainder = DeferredWork> + Send>>,
    executor: Arc<dyn Executor>,
    /// Whether a task that processes the queue is scheduled.
    scheduled: AtomicBool,
}

impl Inbox {
    #[cfg(test)]
    pub(in crate::runtime) fn new(executor: Arc<dyn Executor>) -> Self {
        Self::with_limit(executor, crate::runtime::NodeTuning::default().input_bytes_max)
    }

    /// An inbox in which messages and proposals of `bytes_max` may wait.
    pub(in crate::runtime) fn with_limit(executor: Arc<dyn Executor>, bytes_max: usize) -> Self {
        let queue = CombiningQueue::new(INPUTS_MAX, bytes_max);
        Self { queue, executor, scheduled: AtomicBool::new(false) }
    }

    /// Adds an input from outside: a message or a proposal of this size.
    pub(in crate::runtime) fn offer_input(
        self: &Arc<Self>,
        input: Input,
        bytes: usize,
    ) -> Result<(), OfferRefusal> {
        self.queue.offer(input, bytes)?;
        self.work_soon();
        Ok(())
    }

    /// Adds an input from a thread of the node: the result of an effect.
    pub(in crate::runtime) fn push_input(self: &Arc<Self>, input: Input) {
        self.queue.put(input);
        self.work_soon();
    }

    /// Answers the proposers of these outcomes. A thread of the node lets one task wake all of them, so
    /// that their responses leave together. If it woke them itself, the first response would leave
    /// alone, and the next request of that client would take a sync of its own.
    pub(super) fn answer(&self, waiters: &Arc<Waiters>, outcomes: Vec<(Token, Outcome)>) {
        let answers = Answers { waiters: Arc::clone(waiters), outcomes };
        if answers.outcomes.len() > 1 && !self.executor.defers_work() {
            self.executor.spawn(Box::pin(async move { drop(answers) }));
        }
    }

    /// Processes the queue now. In a task, schedules another task that does so after all tasks that
    /// are ready now.
    fn work_soon(self: &Arc<Self>) {
        if !self.executor.defers_work() {
            self.work();
        } else if !self.scheduled.swap(true, Ordering::AcqRel) {
            let scheduled = ScheduledWork(Arc::clone(self));
            self.executor.spawn(Box::pin(async move {
                scheduled.0.rest_of_burst().await;
                scheduled.work();
            }));
        }
    }

    /// Waits until the network has read the rest of a burst. The requests of many clients need several
    /// packets. If the last of them came too late, they would take a sync of their own, and so would the
    /// next requests of these clients.
    pub(super) async fn rest_of_burst(&self) {
        let mut known = 0;
        for _ in 0..BURST_PAUSES_MAX {
            let queued = self.queue.len();
            if queued < BURST_MIN || queued == known {
                return;
            }
            known = queued;
            tokio::task::yield_now().await;
        }
    }

    fn work(&self) {
        // If the core has panicked, the raft thread notices it at the next tick.
        if self.process() == WorkOutcome::Left {
            self.queue.call();
        }
    }

    pub(super) fn process(&self) -> WorkOutcome {
        self.queue.work(ROUNDS_MAX, |rest| after(self.executor.as_ref(), rest))
    }

    pub(in crate::runtime) fn close(&self) {
        self.queue.close();
    }

    /// Takes all queued inputs.
    #[cfg(test)]
    pub(in crate::runtime) fn taken(&self) -> Vec<Input> {
        self.queue.taken()
    }
}

/// Outcomes for their proposers. They are sent on drop, so even if the task that owns them never runs.
struct Answers {
    waiters: Arc<Waiters>,
    outcomes: Vec<(Token, Outcome)>,
}

impl Drop for Answers {
    fn drop(&mut self) {
        self.waiters.complete_outcomes(std::mem::take(&mut self.outcomes));
    }
}

/// The scheduled task. If its runtime ends before the task runs, another one can be scheduled.
struct ScheduledWork(Arc<Inbox>);

impl ScheduledWork {
    fn work(self) {
        self.0.scheduled.store(false, Ordering::Release);
        self.0.work();
    }
}

impl Drop for ScheduledWork {
    fn drop(&mut self) {
        self.0.scheduled.store(false, Ordering::Release);
    }
}
