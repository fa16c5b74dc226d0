//! One process of a node: what the node uses as its executor and its clock.

use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_node::runtime::{Clock, Executor, FatalHook, Job, NodeThread};
use tidelog_wire::ids::TimestampMs;

use super::{End, Processes, Resource, Task, TaskWaker, Thread};
use crate::schedule::Micros;

/// One process of a node: its executor and its clock.
pub struct Process<R> {
    pub(super) processes: Arc<Processes<R>>,
    /// Number of the process. No other process of the run has it.
    pub number: u64,
    pub(super) ahead_ms: Arc<AtomicI64>,
}

impl<R> Clone for Process<R> {
    fn clone(&self) -> Self {
        let processes = Arc::clone(&self.processes);
        let ahead_ms = Arc::clone(&self.ahead_ms);
        Self { processes, number: self.number, ahead_ms }
    }
}

impl<R> fmt::Debug for Process<R> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "process {}", self.number)
    }
}

impl<R: Send + 'static> Process<R> {
    /// Whether the process was not killed.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.processes.state.lock().processes.contains_key(&self.number)
    }

    /// The current virtual time.
    #[must_use]
    pub fn time(&self) -> Micros {
        self.processes.now()
    }

    /// Whether the process is paused by [`Processes::pause`].
    #[must_use]
    pub fn is_paused(&self) -> bool {
        let state = self.processes.state.lock();
        state.processes.get(&self.number).is_some_and(|running| running.paused_until > state.now)
    }

    /// Reports something to the simulation, unless the process was killed.
    pub fn report(&self, report: R) {
        if self.is_alive() {
            self.processes.reports.lock().push((self.number, report));
        }
    }

    /// Runs `task` after `micros`.
    pub fn spawn_after(&self, micros: u64, task: Job) {
        let mut state = self.processes.state.lock();
        if !state.processes.contains_key(&self.number) {
            drop(state);
            return drop(task);
        }

        let number = state.number();
        let waker = Waker::from(Arc::new(TaskWaker { number, ready: Arc::clone(&self.processes.ready) }));
        if micros == 0 {
            waker.wake_by_ref();
        } else {
            let at = state.now.saturating_add(Duration::from_micros(micros));
            state.timers.insert((at, number), waker.clone());
        }
        state.tasks.insert(number, Task { process: self.number, job: Some(task), waker });
    }
}

impl<R: Send + 'static> Executor for Process<R> {
    fn spawn(&self, task: Job) {
        self.spawn_after(0, task);
    }

    fn spawn_blocking(&self, work: Job) {
        let delay = self.processes.state.lock().delay(self.number, Resource::Disk);
        self.spawn_after(u64::try_from(delay.as_micros()).unwrap_or(u64::MAX), work);
    }

    fn spawn_thread(&self, name: &'static str, body: Box<dyn NodeThread>, _: &FatalHook) -> io::Result<Job> {
        let waits_for = match name {
            "log-writer" | "checkpointer" | "log-reader" => Resource::Disk,
            _ => Resource::Processor,
        };
        let end = Arc::<Mutex<End>>::default();
        let mut state = self.processes.state.lock();
        let number = state.number();
        let due = state.now;
        let end_here = Arc::clone(&end);
        let hangs_until = Duration::ZERO;
        let thread = Thread { body, name, waits_for, hangs_until, due, has_work: false, end: end_here };

        if state.processes.contains_key(&self.number) {
            state.put_thread(self.number, number, thread);
        }

        Ok(Box::pin(std::future::poll_fn(move |context| {
            let mut end = end.lock();
            end.waker = Some(context.waker().clone());
            if end.is_over { Poll::Ready(()) } else { Poll::Pending }
        })))
    }

    fn sleep(&self, time: Duration) -> Job {
        let mut state = self.processes.state.lock();
        let timer = (state.now.saturating_add(time), state.number());
        Box::pin(Sleep { processes: Arc::clone(&self.processes), timer })
    }

    fn defers_work(&self) -> bool {
        let state = self.processes.state.lock();
        // What a killed process still has to do is dropped with the deferred task.
        state.in_task || !state.processes.contains_key(&self.number)
    }
}

impl<R: Send + 'static> Clock for Process<R> {
    fn now(&self) -> Duration {
        self.processes.state.lock().now
    }

    fn wall(&self) -> TimestampMs {
        let ahead = self.ahead_ms.load(Ordering::Relaxed);
        TimestampMs(self.processes.wall().get().saturating_add(ahead))
    }
}

struct Sleep<R> {
    processes: Arc<Processes<R>>,
    timer: (Duration, u64),
}

impl<R: Send + 'static> Future for Sleep<R> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.processes.state.lock();
        if self.timer.0 <= state.now {
            return Poll::Ready(());
        }
        state.timers.insert(self.timer, context.waker().clone());
        Poll::Pending
    }
}

impl<R> Drop for Sleep<R> {
    fn drop(&mut self) {
        let timer = self.processes.state.lock().timers.remove(&self.timer);
        drop(timer);
    }
}
