//! The simulator must be able to run the broker in one thread, with virtual time. So the broker gets time,
//! threads and random numbers only from this module. No other file of the crate takes them from the operating
//! system or from tokio.

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use tidelog_node::runtime::{Clock, Executor, Job, SystemClock, TimedOut, TokioExecutor};

/// A result that comes later.
pub type BoxedFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A source of numbers that nobody can guess.
pub trait Random: fmt::Debug + Send + Sync {
    /// Returns a number. With 128 bits, it practically never repeats.
    ///
    /// # Errors
    /// The source has failed.
    fn number(&self) -> io::Result<u128>;
}

/// The random numbers of the operating system. Each thread draws them in blocks, because each encrypted batch needs two.
#[derive(Clone, Copy, Debug)]
pub struct SystemRandom;

/// Numbers that one system call returns.
const NUMBERS_DRAWN: usize = 128;

thread_local! {
    /// The numbers that this thread has drawn and not used.
    static DRAWN: RefCell<Vec<u128>> = const { RefCell::new(Vec::new()) };
}

impl Random for SystemRandom {
    fn number(&self) -> io::Result<u128> {
        DRAWN.with_borrow_mut(|drawn| {
            if drawn.is_empty() {
                let mut block = [[0_u8; 16]; NUMBERS_DRAWN];
                // A signal may end the call early, but not within the first 256 bytes.
                let bytes =
                    rustix::rand::getrandom(block.as_flattened_mut(), rustix::rand::GetRandomFlags::empty())?;
                drawn.extend(block.into_iter().take(bytes / 16).map(u128::from_be_bytes));
            }
            drawn.pop().ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
        })
    }
}

/// What a broker needs besides its node.
#[derive(Clone, Debug)]
pub struct Effects {
    /// Runs tasks and blocking work.
    pub executor: Arc<dyn Executor>,
    /// Measures durations.
    pub clock: Arc<dyn Clock>,
    /// Makes UUIDs of channels, ids of members, and salts.
    pub random: Arc<dyn Random>,
    /// Number of processors for blocking work.
    pub processors: usize,
}

/// A time on the clock of [`Effects`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deadline(pub(crate) Duration);

/// Blocking work has panicked, or the executor has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its thread has ended without a result")]
pub struct NoResult;

impl Effects {
    /// The effects of a server: the tokio runtime of the caller, and the operating system.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn system() -> Self {
        Self {
            executor: Arc::new(TokioExecutor::current()),
            clock: Arc::new(SystemClock::default()),
            random: Arc::new(SystemRandom),
            processors: std::thread::available_parallelism().map_or(1, usize::from),
        }
    }

    /// The time of the monotonic clock.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.clock.now()
    }

    pub(crate) fn after(&self, time: Duration) -> Deadline {
        Deadline(self.now().saturating_add(time))
    }

    pub(crate) fn has_passed(&self, deadline: Deadline) -> bool {
        self.now() >= deadline.0
    }

    /// Completes after `time`.
    pub fn sleep(&self, time: Duration) -> Job {
        self.executor.sleep(time)
    }

    /// Sets no timer before the first poll.
    pub(crate) async fn sleep_until(&self, deadline: Deadline) {
        self.sleep(deadline.0.saturating_sub(self.now())).await;
    }

    /// The output of `work`, unless it takes longer than `limit`.
    pub async fn timeout<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Result<T, TimedOut> {
        self.executor.timeout(limit, work).await
    }

    pub(crate) async fn timeout_at<T>(
        &self,
        deadline: Deadline,
        work: impl Future<Output = T>,
    ) -> Result<T, TimedOut> {
        self.timeout(deadline.0.saturating_sub(self.now()), work).await
    }

    /// The output of `work`, or `None` after the deadline. Sets no timer once that has passed, because each takes a
    /// millisecond, and a request may have thousands of parts.
    pub(crate) async fn by<T>(&self, deadline: Deadline, work: impl Future<Output = T>) -> Option<T> {
        let passed = async {
            if !self.has_passed(deadline) {
                self.sleep_until(deadline).await;
            }
        };
        // Otherwise tokio could hide a result that is ready, to give other tasks a turn.
        let work = tokio::task::unconstrained(work);
        tokio::select! {
            biased;
            output = work => Some(output),
            () = passed => None,
        }
    }

    /// Runs `work` where it may block its thread. It continues if the caller stops waiting.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, NoResult> {
        self.executor.start_blocking(work).await.map_err(|_| NoResult)
    }
}

/// The clock of tokio, which a test can pause.
#[cfg(test)]
#[derive(Debug)]
struct TokioClock(tokio::time::Instant);

#[cfg(test)]
impl Clock for TokioClock {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }

    fn wall(&self) -> tidelog_wire::ids::TimestampMs {
        SystemClock::default().wall()
    }
}

#[cfg(test)]
impl Effects {
    /// For a test with paused time.
    pub(crate) fn paused() -> Self {
        Self { clock: Arc::new(TokioClock(tokio::time::Instant::now())), ..Self::system() }
    }
}
