//! Runs the raft core and executes its effects. The core does no I/O: it only returns what must be written,
//! sent and applied.
//!
//! A thread that adds an input to the [`Inbox`] also processes the queue, unless another thread is doing so.
//! That thread feeds all inputs to the core, collects the effects once, and executes them: it passes writes
//! of entries and votes to the log writer, messages to the transport, committed entries to apply, and replies
//! to the callers. None of this blocks, so a slow disk or peer never delays a heartbeat. The lock of the
//! [queue](super::combining_queue) protects the core. No thread writes or syncs a file while it holds this
//! lock.
//!
//! - A **thread of the node** (log writer, log reader, apply, checkpointer) processes the queue at once.
//! - A **task** (of a client or a peer) adds its input and schedules another task, which processes the queue
//!   after all tasks that are ready now. So inputs that arrive together are processed together, and no other
//!   thread has to wake up.
//! - The **raft thread** sleeps until the next tick, or until another thread has reached its limit of rounds
//!   and wakes it.
//!
//! The installation of a snapshot waits here until the raft log durably has its install mark. With that mark,
//! a start after a crash finishes the installation.
//!
//! Not here: what the effects mean (`tidelog_consensus::core`), and the work of the other threads.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;
use raft::eraftpb::MessageType;
use tidelog_consensus::core::{
    Answer, Delay, Effects, Input, LogRead, NodeCore, OutgoingMessage, Role, SnapshotInstallation,
};
use tidelog_engine::directory::Clock;
use tidelog_wire::ids::GroupId;

use super::apply_queue::{ApplyInput, ApplyQueue};
use super::bundler::Bundler;
use super::checkpointer::CheckpointerInput;
use super::combining_queue::{WorkOutcome, Worker};
use super::deferred::{DeferredWork, FinalWork, Peers, send};
use super::inbox::Inbox;
use super::published::PublishedState;
use super::waiters::{Reply, Waiters};
use super::writer_queue::{WriterInput, WriterSender};
use crate::metrics::NodeMetrics;
use crate::runtime::executor::{NextStep, NodeThread};
use crate::runtime::observer::Observer;

/// Inputs that are fed to the core before its effects are collected.
const FEED_MAX: usize = 1024;
/// Maximum number of missed ticks that a delayed thread makes up for. More would only cause
/// elections.
const TICKS_MADE_UP_MAX: u32 = 4;

/// The core and its connections.
pub(in crate::runtime) struct RaftThread {
    pub(in crate::runtime) core: NodeCore,
    pub(in crate::runtime) inbox: Arc<Inbox>,
    pub(in crate::runtime) bundler: Bundler,
    pub(in crate::runtime) writer: WriterSender,
    pub(in crate::runtime) apply: Arc<ApplyQueue>,
    pub(in crate::runtime) checkpointer: Sender<CheckpointerInput>,
    pub(in crate::runtime) log_reader: Sender<LogRead>,
    pub(in crate::runtime) peers: Arc<dyn Peers>,
    pub(in crate::runtime) waiters: Arc<Waiters>,
    pub(in crate::runtime) published: Arc<PublishedState>,
    pub(in crate::runtime) metrics: Arc<NodeMetrics>,
    pub(in crate::runtime) clock: Arc<dyn Clock>,
    pub(in crate::runtime) tick: Duration,
    pub(in crate::runtime) observer: Option<Arc<dyn Observer>>,
    /// Installations whose mark is not durable yet, with the number of the persist that has the
    /// mark.
    pub(in crate::runtime) installs: VecDeque<(u64, SnapshotInstallation)>,
    /// Groups that this node leads but does not serve yet. While there are any, each step publishes
    /// the statuses.
    pub(in crate::runtime) settling: BTreeSet<GroupId>,
}

/// Feeds the core and executes its effects.
struct EffectExecutor {
    thread: RaftThread,
    effects: Effects,
    /// Numbers of persists: the last one that the log writer got, the last durable one, and the
    /// last one that was durable at the previous tick.
    persists: (u64, u64, u64),
    /// Whether apply got inputs since it last ran.
    handed: bool,
    /// Whether the log writer got inputs and has not been woken.
    unwoken: bool,
    /// Commit notices, to be sent last.
    notices: Vec<OutgoingMessage>,
    /// When the core got the last tick.
    ticked_at: Duration,
}

impl Worker<Input> for EffectExecutor {
    type Remainder = DeferredWork;

    fn work(&mut self, inputs: &mut Vec<Input>) -> Self::Remainder {
        self.thread.bundler.bundle(inputs);
        let mut changed = false;
        while !inputs.is_empty() {
            let some = inputs.len().min(FEED_MAX);
            for input in inputs.drain(..some) {
                if matches!(input, Input::Tick) {
                    changed = true;
                    self.thread.metrics.ticks.inc();
                    self.watch_disk();
                    self.watch_pauses();
                }
                self.feed(input);
            }
            changed |= self.collect();
        }

        if changed {
            self.publish();
        }

        let apply = std::mem::take(&mut self.handed).then(|| Arc::clone(&self.thread.apply));
        let writer = std::mem::take(&mut self.unwoken).then(|| self.thread.writer.clone());
        let notices = std::mem::take(&mut self.notices);
        let last = (writer.is_some() || !notices.is_empty()).then(|| FinalWork {
            writer,
            notices,
            peers: Arc::clone(&self.thread.peers),
        });
        DeferredWork { apply, last }
    }
}

/// The loop of the raft thread: adds the ticks, and processes the inputs that no other thread
/// processes.
pub(in crate::runtime) struct RaftLoop {
    inbox: Arc<Inbox>,
    clock: Arc<dyn Clock>,
    tick: Duration,
    next_tick: Duration,
}

impl RaftLoop {
    /// Executes the first effects of the core, and makes the core the worker of its queue.
    pub(in crate::runtime) fn new(thread: RaftThread) -> Self {
        let inbox = Arc::clone(&thread.inbox);
        let clock = Arc::clone(&thread.clock);
        let tick = thread.tick;
        if let Some(observer) = &thread.observer {
            observer.begins(&thread.core.statuses());
        }

        let effects = Effects::default();
        let persists = (0, 0, 0);
        let notices = Vec::new();
        let ticked_at = clock.now();
        let mut executor =
            EffectExecutor { thread, effects, persists, handed: false, unwoken: false, notices, ticked_at };
        executor.collect();
        executor.thread.writer.wake();
        executor.publish();
        executor.thread.apply.call();
        inbox.queue.set_worker(Box::new(executor));

        let next_tick = clock.now().saturating_add(tick);
        Self { inbox, clock, tick, next_tick }
    }

    /// Queues the ticks that are due.
    fn queue_ticks(&mut self) {
        let now = self.clock.now();
        let mut ticks = 0;
        while self.next_tick <= now && ticks < TICKS_MADE_UP_MAX {
            self.inbox.queue.put(Input::Tick);
            self.next_tick = self.next_tick.saturating_add(self.tick);
            ticks = ticks.saturating_add(1);
        }

        if self.next_tick <= now {
            self.next_tick = now.saturating_add(self.tick);
        }
    }
}

impl NodeThread for RaftLoop {
    fn step(&mut self) -> NextStep {
        if self.inbox.queue.has_ended() {
            return NextStep::Never;
        }

        self.queue_ticks();
        let worked = self.inbox.process();
        assert!(worked != WorkOutcome::Broken, "a thread panicked while it ran the core");
        if worked == WorkOutcome::Left {
            return NextStep::Now;
        }
        NextStep::Within(self.next_tick.saturating_sub(self.clock.now()))
    }

    fn wait(&mut self, limit: Duration) -> bool {
        self.inbox.queue.wait(limit)
    }
}

/// Removes the core from its queue when the raft thread ends, even if it panicked.
impl Drop for RaftLoop {
    fn drop(&mut self) {
        drop(self.inbox.queue.leave());
    }
}

/// The whole ticks in `time`.
pub(in crate::runtime) fn whole_ticks(time: Duration, tick: Duration) -> u32 {
    let ticks = time.as_nanos().checked_div(tick.as_nanos()).unwrap_or(0);
    u32::try_from(ticks).unwrap_or(u32::MAX)
}

/// Whether the message only tells a follower which entries are committed.
fn is_notice(outgoing: &OutgoingMessage) -> bool {
    outgoing.message.get_msg_type() == MessageType::MsgAppend && outgoing.message.entries.is_empty()
}

impl EffectExecutor {
    /// Called at each tick. If the disk has finished no persist since the previous tick, it counts
    /// as slow.
    fn watch_disk(&mut self) {
        let (asked, durable, before) = &mut self.persists;
        if *durable < *asked && *durable == *before {
            self.thread.apply.mark_slow();
        }
        *before = *durable;
    }

    /// Called at each tick. Tells the core how many ticks it has missed, and publishes the election timeout.
    ///
    /// The raft thread cannot measure that: it also queues ticks while another thread has the core, and does not run.
    fn watch_pauses(&mut self) {
        let now = self.thread.clock.now();
        let since_tick = now.saturating_sub(std::mem::replace(&mut self.ticked_at, now));
        let ticks = whole_ticks(since_tick, self.thread.tick).saturating_sub(1);
        if ticks > 0 {
            self.feed(Input::Delayed(Delay::Pause { ticks }));
        }

        let timeout = self.thread.tick.saturating_mul(self.thread.core.election_ticks());
        self.thread.published.set_election_timeout(timeout);
        self.thread.metrics.election_timeout.set(timeout.as_secs_f64());
    }

    fn feed(&mut self, input: Input) {
        if let Input::Persisted { number } = &input {
            debug_assert!(self.persists.1 < *number, "the log writer reports persists in order, each once");
            debug_assert!(*number <= self.persists.0, "the log writer reports only persists that it has got");
            self.persists.1 = *number;
            let thread = &mut self.thread;
            while thread.installs.front().is_some_and(|(mark, _)| mark <= number) {
                if let Some((_, install)) = thread.installs.pop_front() {
                    thread.apply.put(ApplyInput::Install(install));
                    self.handed = true;
                }
            }
        }

        if let Input::Stop { group } = &input {
            // The next replica or the next start finishes an installation that has a mark, or
            // clears it.
            self.thread.installs.retain(|(_, install)| install.group != *group);
        }
        if let Some(observer) = &self.thread.observer {
            observer.receives(&input);
        }
        self.thread.core.feed(input, &mut self.effects);
    }

    /// Collects and executes the effects. Returns whether a published status may have changed.
    fn collect(&mut self) -> bool {
        let Self { thread, effects, persists, handed, unwoken, notices, .. } = self;
        thread.core.collect(effects);
        if let Some(observer) = &thread.observer {
            observer.demands(&thread.core, effects);
        }

        let mark = effects.persists.last().map_or(0, |persist| persist.number);
        thread.installs.extend(effects.installs.drain(..).map(|install| (mark, install)));
        let answers = !effects.applies.is_empty();
        for persist in effects.persists.drain(..) {
            debug_assert!(persists.0 < persist.number, "the numbers of persists rise");
            persists.0 = persist.number;
            thread.writer.put(WriterInput::Persist(persist));
            *unwoken = true;
        }

        if *unwoken && (answers || effects.sends.is_empty()) {
            thread.writer.wake();
            *unwoken = false;
        }

        for outgoing in effects.sends.drain(..) {
            if answers && is_notice(&outgoing) {
                notices.push(outgoing);
            } else {
                send(thread.peers.as_ref(), outgoing);
            }
        }

        let changed =
            !effects.leadership.is_empty() || !effects.halts.is_empty() || !thread.settling.is_empty();
        *handed |= !(effects.leadership.is_empty() && effects.applies.is_empty() && effects.halts.is_empty());
        for change in effects.leadership.drain(..) {
            tracing::info!(
                group = %change.group, term = %change.term, leader = ?change.leader, "the leader has changed"
            );
            thread.apply.put(ApplyInput::Leads { group: change.group, here: change.here });
        }

        for task in effects.applies.drain(..) {
            thread.apply.put(ApplyInput::Apply(task));
        }

        for reply in effects.replies.drain(..) {
            let result = match reply.answer {
                Answer::Failed(failure) => Reply::Failed(failure),
                Answer::ReadIndex(index) => Reply::ReadIndex(index),
            };
            thread.waiters.complete(reply.token, result);
        }

        for refusal in effects.refusals.drain(..) {
            thread.metrics.messages_refused.inc();
            tracing::debug!(from = %refusal.from, "{}", refusal.reason);
        }

        for halt in effects.halts.drain(..) {
            tracing::error!("{}", halt.reason);
            thread.apply.put(ApplyInput::Leads { group: halt.group, here: false });
        }

        for read in effects.log_reads.drain(..) {
            // An error means that the thread has ended. The read is no longer needed.
            thread.log_reader.send(read).unwrap_or_default();
        }

        for compaction in effects.compactions.drain(..) {
            thread.checkpointer.send(CheckpointerInput::Compact(compaction)).unwrap_or_default();
        }

        for group in effects.abandoned.drain(..) {
            thread.peers.abandon(group);
        }

        for fetch in effects.fetches.drain(..) {
            thread.peers.fetch(fetch);
        }
        for export in effects.exports.drain(..) {
            thread.peers.export(export);
        }
        changed
    }

    /// Publishes the status of each group that may have changed.
    fn publish(&mut self) {
        let Self { thread, effects, .. } = self;
        let touched = std::mem::take(&mut effects.touched);
        let now: Vec<_> = touched.into_iter().map(|group| (group, thread.core.status(group))).collect();
        for (group, status) in &now {
            match status {
                Some(status) if status.role == Role::Leader && !status.serves => {
                    thread.settling.insert(*group)
                }
                Some(_) | None => thread.settling.remove(group),
            };
        }
        thread.published.change(now.into_iter());
    }
}

#[cfg(test)]
mod tests;
