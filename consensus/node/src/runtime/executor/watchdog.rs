//! The watchdog. A thread or background task that hangs causes no error, so nobody would notice it. The
//! watchdog finds the threads and tasks of a node that make no progress.
//!
//! Each thread and task has a deadline for its next sign of progress. The node's [executor](tasks) and
//! [storage](files) give these signs, so a task only has to report its failures.
//!
//! | state | next sign | within |
//! |---|---|---|
//! | in a file operation | the operation ends | 30 s |
//! | a thread in a step | a file operation, or the step ends | 30 s |
//! | a thread between two steps | the next step begins | 30 s after it is due |
//! | a task that runs | a file operation, or the task yields | 10 min |
//! | a [regular](Pace::Regular) task that waits | it wakes, or work that it has started gives a sign | 10 min after its sleeps |
//! | a step that [fails](failures) and is repeated | a success | 2 min |
//! | a task that has panicked | none: it is reported at once | |
//!
//! No limit applies to a whole pass. So a checkpoint or a compaction may take hours, as long as it advances.
//! The watchdog has no task of its own that could hang: its caller compares the deadlines with the monotonic
//! clock.
//!
//! Not here: the node that stops serving clients because it applies nothing
//! (`crate::runtime::cluster::confirmation`).

pub(in crate::runtime) mod failures;
mod files;
mod tasks;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_engine::directory::Clock;
use tidelog_wire::codes::Coded;

/// Time limit of one file operation. Linux gives a request to a disk the same time.
const DISK_MAX: Duration = Duration::from_secs(30);
/// Time limit for a task that may wait for peers, a store or another task. Their own limits are all shorter.
const SILENCE_MAX: Duration = Duration::from_secs(600);

thread_local! {
    /// What runs on this thread now.
    static CURRENT: RefCell<Option<Arc<WatchedTask>>> = const { RefCell::new(None) };
}

/// Whether a task may wait without a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// It wakes regularly.
    Regular,
    /// It waits for something that may not come for long.
    OnDemand,
}

/// A thread or task that makes no progress.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error("E1277 the task `{task}` {cause}")]
pub struct Stall {
    /// Its name.
    pub task: &'static str,
    /// What it does instead.
    pub cause: StallCause,
}

/// What a stalled task does, and for how long.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum StallCause {
    /// Each attempt fails. The text has the last error.
    #[error("has failed at each attempt for {} s: {}", .0.as_secs(), .1)]
    Failing(Duration, String),
    /// It is in no operation of the node's storage. It may be in one of the raft log.
    #[error("has made no progress for {} s: check the disks, then restart the node", .0.as_secs())]
    Silent(Duration),
    /// A file operation has not ended.
    #[error("has waited {} s for the disk to {}: check the disk, and the log of the kernel", .0.as_secs(), .1)]
    Disk(Duration, &'static str),
    /// A bug has ended it.
    #[error("has panicked: report the log of the node, and restart it")]
    Panicked,
}

/// The threads and tasks of one node.
#[derive(Debug)]
pub struct Watchdog {
    clock: Arc<dyn Clock>,
    known: Mutex<WatchedTasks>,
}

#[derive(Debug, Default)]
struct WatchedTasks {
    last_number: u64,
    running: BTreeMap<u64, Arc<Mutex<Progress>>>,
    panicked: BTreeSet<&'static str>,
    failures: failures::Failures,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Thread,
    Task(Pace),
    /// Work whose result, or panic, goes to the task that has started it.
    Work,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TaskState {
    Runs,
    Waits,
    InFile(&'static str),
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    name: &'static str,
    kind: Kind,
    state: TaskState,
    last_sign: Duration,
    sleeps_until: Duration,
}

impl Progress {
    fn stall(&self, now: Duration) -> Option<StallCause> {
        let due = self.last_sign.max(self.sleeps_until);
        let (since, limit) = match (self.state, self.kind) {
            (TaskState::InFile(_), _) | (TaskState::Runs, Kind::Thread) => (self.last_sign, DISK_MAX),
            (TaskState::Runs, Kind::Task(_) | Kind::Work) => (self.last_sign, SILENCE_MAX),
            (TaskState::Waits, Kind::Thread) => (due, DISK_MAX),
            (TaskState::Waits, Kind::Task(Pace::Regular)) => (due, SILENCE_MAX),
            (TaskState::Waits, Kind::Task(Pace::OnDemand) | Kind::Work) => return None,
        };

        let time = now.saturating_sub(since);
        (time >= limit).then_some(match self.state {
            TaskState::InFile(action) => StallCause::Disk(time, action),
            TaskState::Runs | TaskState::Waits => StallCause::Silent(time),
        })
    }
}

impl Watchdog {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { clock, known: Mutex::default() })
    }

    /// What makes no progress now, once for each name. Reads only memory.
    #[must_use]
    pub fn stalls(&self) -> Vec<Stall> {
        let now = self.clock.now();
        let known = self.known.lock();
        let running = known.running.values().map(|progress| *progress.lock());
        let late = running.filter_map(|progress| Some((progress.name, progress.stall(now)?)));
        let mut worst: BTreeMap<&'static str, StallCause> = BTreeMap::new();
        let panicked = known.panicked.iter().map(|task| (*task, StallCause::Panicked));

        for (task, cause) in late.chain(panicked).chain(known.failures.stalls(now)) {
            if worst.get(task).is_none_or(|other| *other < cause) {
                worst.insert(task, cause);
            }
        }
        worst.into_iter().map(|(task, cause)| Stall { task, cause }).collect()
    }

    fn add(
        self: &Arc<Self>,
        name: &'static str,
        kind: Kind,
        owner: Option<Arc<Mutex<Progress>>>,
    ) -> Arc<WatchedTask> {
        let last_sign = self.clock.now();
        let sleeps_until = Duration::ZERO;
        let progress =
            Arc::new(Mutex::new(Progress { name, kind, state: TaskState::Waits, last_sign, sleeps_until }));
        let mut known = self.known.lock();
        known.last_number += 1;
        let number = known.last_number;
        known.running.insert(number, Arc::clone(&progress));
        Arc::new(WatchedTask { watchdog: Arc::clone(self), number, progress, owner })
    }
}

/// One thread or task. The watchdog forgets it when this is dropped.
struct WatchedTask {
    watchdog: Arc<Watchdog>,
    number: u64,
    progress: Arc<Mutex<Progress>>,
    /// The task that has started this work, and may wait for it.
    owner: Option<Arc<Mutex<Progress>>>,
}

impl WatchedTask {
    fn current() -> Option<Arc<Self>> {
        CURRENT.with_borrow(Clone::clone)
    }

    fn sign(&self, state: TaskState) {
        let now = self.watchdog.clock.now();
        let mut own = self.progress.lock();
        own.state = state;
        own.last_sign = now;
        let owner = self.owner.as_deref().filter(|_| own.kind == Kind::Work);
        drop(own);
        if let Some(mut owner) =
            owner.map(|owner| owner.lock()).filter(|owner| owner.state == TaskState::Waits)
        {
            owner.last_sign = now;
        }
    }

    /// Runs one step or poll. The file operations of this thread count for it meanwhile.
    fn run<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        self.sign(TaskState::Runs);
        let _entered = CurrentTaskGuard { watched: self, before: CURRENT.replace(Some(Arc::clone(self))) };
        let result = work();
        self.sign(TaskState::Waits);
        result
    }
}

impl Drop for WatchedTask {
    fn drop(&mut self) {
        self.watchdog.known.lock().running.remove(&self.number);
    }
}

/// Restores [`CURRENT`], also after a panic.
struct CurrentTaskGuard<'a> {
    watched: &'a WatchedTask,
    before: Option<Arc<WatchedTask>>,
}

impl Drop for CurrentTaskGuard<'_> {
    fn drop(&mut self) {
        CURRENT.set(self.before.take());
        if std::thread::panicking() {
            let Progress { name, kind, .. } = *self.watched.progress.lock();
            self.watched.watchdog.known.lock().panicked.extend((kind != Kind::Work).then_some(name));
        }
    }
}

/// Gives the calling task its own name and pace. Otherwise it counts as work of the task that has started it.
pub(crate) fn name_task(name: &'static str, pace: Pace) {
    if let Some(current) = WatchedTask::current() {
        let mut progress = current.progress.lock();
        progress.name = name;
        progress.kind = Kind::Task(pace);
    }
}

/// Waits without a time limit for something that another watched task holds. If that one hangs, it is the stall.
pub(in crate::runtime) async fn behind_other_task<T>(waiting: impl Future<Output = T>) -> T {
    let sleep_until = |time: Duration| {
        if let Some(current) = WatchedTask::current() {
            current.progress.lock().sleeps_until = time;
        }
    };
    sleep_until(Duration::MAX);
    let output = waiting.await;
    sleep_until(Duration::ZERO);
    output
}

/// A sign of progress, for long work that does not use the node's storage.
pub(crate) fn note_progress() {
    if let Some(current) = WatchedTask::current() {
        current.sign(TaskState::Runs);
    }
}
