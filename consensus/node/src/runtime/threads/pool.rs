//! Apply needs several threads for a moment, but must not wait for a thread that gets no processor. So it
//! uses this fork-join pool, whose threads and whose caller take jobs from one queue.
//!
//! The caller waits only for jobs that another thread has begun, and runs all other jobs itself. So a busy
//! machine delays the caller little. In the simulator no other thread runs meanwhile, so the caller runs all
//! jobs, in order.
//!
//! The threads end when the pool is dropped. They hold nothing between two jobs, so a stop need not wait for
//! them.
//!
//! Not here: which work is worth a wake-up (`super::apply_thread`).

use std::io;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TryRecvError, bounded, unbounded};

use crate::runtime::executor::watchdog::note_progress;
use crate::runtime::executor::{Executor, NextStep, NodeThread};
use crate::runtime::fatal::FatalHook;

/// The name of the threads.
pub(in crate::runtime) const POOL_THREAD: &str = "apply-pool";
/// A waiting caller gives the watchdog a sign this often. If a job hangs, its thread is the stall.
const SIGN_INTERVAL: Duration = Duration::from_secs(1);

type PoolJob = Box<dyn FnOnce() + Send>;

/// The queue of the jobs. It has those of one call of [`Pool::run`].
pub(in crate::runtime) struct Pool {
    jobs: Sender<PoolJob>,
    queue: Receiver<PoolJob>,
}

impl Pool {
    /// Starts all `threads` but that of the caller. `None` if that leaves none.
    pub(in crate::runtime) fn start(
        threads: usize,
        executor: &dyn Executor,
        fatal: &FatalHook,
    ) -> io::Result<Option<Self>> {
        let (jobs, queue) = unbounded::<PoolJob>();
        for _ in 1..threads {
            let thread = PoolThread { queue: queue.clone(), next: None };
            drop(executor.spawn_thread(POOL_THREAD, Box::new(thread), fatal)?);
        }
        Ok((threads > 1).then_some(Self { jobs, queue }))
    }

    /// Begins `jobs`. The caller must take all results, which come in any order. A job that panics has none, and ends the
    /// process.
    pub(super) fn run<T, F>(&self, jobs: Vec<F>) -> impl Iterator<Item = T> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let count = jobs.len();
        let queue = self.queue.clone();
        let mut jobs = jobs.into_iter();
        // No thread is woken for the first job.
        let first = jobs.next();
        let (done, results) = bounded::<T>(count);

        for job in jobs {
            let done = done.clone();
            // This pool has a receiver itself, so the queue is open.
            self.jobs.send(Box::new(move || drop(done.send(run_job(job))))).unwrap_or_default();
        }

        let others = std::iter::from_fn(move || next_result(&results, &queue));
        first.into_iter().map(run_job).chain(others).take(count)
    }
}

/// `cargo xtask serial-share` finds the jobs in a profile by this frame. `black_box` prevents a tail call.
#[inline(never)]
fn run_job<T>(job: impl FnOnce() -> T) -> T {
    std::hint::black_box(job())
}

fn next_result<T>(results: &Receiver<T>, queue: &Receiver<PoolJob>) -> Option<T> {
    if results.is_empty()
        && let Ok(job) = queue.try_recv()
    {
        job();
    }
    loop {
        match results.recv_timeout(SIGN_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => note_progress(),
            result => return result.ok(),
        }
    }
}

struct PoolThread {
    queue: Receiver<PoolJob>,
    /// The job that has woken it. If it only watched the queue, each job would wake all threads.
    next: Option<PoolJob>,
}

impl NodeThread for PoolThread {
    fn step(&mut self) -> NextStep {
        match self.next.take().map_or_else(|| self.queue.try_recv(), Ok) {
            Ok(job) => job(),
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => return NextStep::Never,
        }
        NextStep::Within(Duration::MAX)
    }

    fn wait(&mut self, limit: Duration) -> bool {
        if self.next.is_none() && !limit.is_zero() {
            self.next = self.queue.recv_timeout(limit).ok();
        }
        self.next.is_some() || !self.queue.is_empty()
    }
}
