//! The simulator must run the same code as a server, but deterministically. So a node runs all its tasks and
//! threads through an executor that its caller provides.
//!
//! Each operation of the runtime with several steps is one asynchronous function. An executor runs it:
//! - A server uses [`TokioExecutor`]: a tokio runtime, and threads of the operating system.
//! - The simulator runs the same code in one thread and with virtual time.
//!
//! So the rest of the runtime spawns, sleeps and waits for deadlines only through [`Executor`]. The channels,
//! watches and mutexes of `tokio::sync` need no tokio runtime.
//!
//! Not here: what time it is (the `Clock` of the configuration).

pub(super) mod watchdog;

use std::convert::Infallible;
use std::fmt;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;

use crossbeam_channel::{Receiver, Select};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::fatal::{self, FatalHook};

/// A future without output, as an executor runs it.
pub type Job = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs tasks and threads, and lets them sleep.
pub trait Executor: fmt::Debug + Send + Sync + 'static {
    /// Runs `task` concurrently. The task must not block its thread.
    fn spawn(&self, task: Job);

    /// Runs `work` concurrently. It may block its thread with file operations.
    fn spawn_blocking(&self, work: Job);

    /// Runs `thread` until it ends. Then the returned future ends, too. A panic calls `fatal`.
    ///
    /// # Errors
    /// The operating system cannot start a thread. Nothing runs.
    fn spawn_thread(
        &self,
        name: &'static str,
        thread: Box<dyn NodeThread>,
        fatal: &FatalHook,
    ) -> io::Result<Job>;

    /// Returns after `time`.
    fn sleep(&self, time: Duration) -> Job;

    /// Whether the caller should spawn a task for work that may wait until all ready tasks have run.
    /// Otherwise the caller does the work itself.
    fn defers_work(&self) -> bool;
}

/// The deadline of [`Executor`]'s `timeout` has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedOut;

impl dyn Executor {
    /// Runs `work` as a task. Dropping the receiver cancels the task. The receiver gets an error if
    /// the task panicked or the executor has ended.
    pub fn start<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (mut done, result) = oneshot::channel();
        self.spawn(Box::pin(async move {
            let output = tokio::select! {
                biased;
                () = done.closed() => return,
                output = work => output,
            };
            // The caller may have dropped the receiver meanwhile.
            drop(done.send(output));
        }));
        result
    }

    /// Runs `work`, which may block its thread. It continues if the receiver is dropped. The
    /// receiver gets an error if `work` panicked or the executor has ended.
    pub fn start_blocking<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (done, result) = oneshot::channel();
        self.spawn_blocking(Box::pin(async move { drop(done.send(work.await)) }));
        result
    }

    /// The output of `work`, unless that takes longer than `limit`. `work` is dropped then.
    ///
    /// # Errors
    /// The time is over.
    pub async fn timeout<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Result<T, TimedOut> {
        let work = pin!(work);
        tokio::select! {
            biased;
            output = work => Ok(output),
            () = self.sleep(limit) => Err(TimedOut),
        }
    }
}

/// Whether the task has not ended yet. If it has, its output is dropped.
pub(super) fn is_running(task: &mut oneshot::Receiver<()>) -> bool {
    task.try_recv() == Err(oneshot::error::TryRecvError::Empty)
}

/// One of the node's threads, as a loop over [`NodeThread::step`].
pub trait NodeThread: Send + 'static {
    /// Does the available work without waiting for more.
    fn step(&mut self) -> NextStep;

    /// Returns when there is new work, or after `limit`. Returns whether there is new work. With a
    /// limit of zero it only checks, and may overlook that the thread should end.
    fn wait(&mut self, limit: Duration) -> bool;
}

/// Tells a thread that the node ends: the channel gets disconnected. Nothing is ever sent.
pub(super) type ShutdownSignal = Receiver<Infallible>;

/// When a thread makes its next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// At once, because there may be more work.
    Now,
    /// When there is new work, or after this time.
    Within(Duration),
    /// Never. The thread has ended.
    Never,
}

/// Runs a thread until it ends.
pub(super) fn run(thread: &mut dyn NodeThread) {
    loop {
        match thread.step() {
            NextStep::Now => {}
            NextStep::Within(limit) => {
                thread.wait(limit);
            }
            NextStep::Never => return,
        }
    }
}

/// For [`NodeThread::wait`]: `inputs` has work if it has an input or no senders.
pub(super) fn wait_for_input<T>(inputs: &Receiver<T>, limit: Duration) -> bool {
    if limit.is_zero() {
        return !inputs.is_empty();
    }

    let mut select = Select::new();
    select.recv(inputs);
    select.ready_timeout(limit).is_ok()
}

/// The executor of a server: a tokio runtime, and threads of the operating system.
#[derive(Clone, Debug)]
pub struct TokioExecutor {
    runtime: Handle,
}

impl TokioExecutor {
    /// Uses the tokio runtime of the caller.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn current() -> Self {
        Self { runtime: Handle::current() }
    }

    /// The runtime of the calling task, or that of the node for a thread. A new task then runs on the
    /// caller's thread if possible, which costs a tenth of waking another one.
    fn runtime(&self) -> Handle {
        Handle::try_current().unwrap_or_else(|_| self.runtime.clone())
    }
}

impl Executor for TokioExecutor {
    fn spawn(&self, task: Job) {
        self.runtime().spawn(task);
    }

    fn spawn_blocking(&self, work: Job) {
        let runtime = self.runtime();
        runtime.clone().spawn_blocking(move || runtime.block_on(work));
    }

    fn spawn_thread(
        &self,
        name: &'static str,
        mut thread: Box<dyn NodeThread>,
        fatal: &FatalHook,
    ) -> io::Result<Job> {
        let (running, ended) = oneshot::channel::<()>();
        fatal::spawn(name, fatal, running, move || {
            run(thread.as_mut());
            // The node's files must be closed before the future ends.
            drop(thread);
        })?;
        // There is no message: the sender is dropped when the thread ends.
        Ok(Box::pin(async move { ended.await.unwrap_or_default() }))
    }

    fn sleep(&self, time: Duration) -> Job {
        Box::pin(tokio::time::sleep(time))
    }

    fn defers_work(&self) -> bool {
        Handle::try_current().is_ok()
    }
}
