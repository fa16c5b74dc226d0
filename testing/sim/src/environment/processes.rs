//! Runs the tasks and threads of all nodes in one thread, with virtual time.
//!
//! 1. Ready tasks run first, in the order of their numbers.
//! 2. Then each thread of a node makes a step if it has work, or if its pause is over. After new work
//!    it waits for a random time, as if for a processor or a disk.
//! 3. If nothing is left to do, the time jumps to the next timer or step.
//!
//! So a seed determines the order of everything. After each task and step, [`Processes::run`] returns
//! what the nodes have reported.
//!
//! A process can be paused, and it can be killed at any time. Then its tasks and threads end where
//! they are, and its last reports are dropped. All machines can be slow at once ([`Slowness`]).

mod process;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_node::runtime::{Job, NextStep, NodeThread};
use tidelog_wire::ids::TimestampMs;

use crate::chance::Chance;
use crate::schedule::Micros;
pub use process::Process;

/// The time of day when a run begins.
const BEGINNING_MS: i64 = 1_700_000_000_000;

/// Usual delay of a thread that waits for a processor.
const PROCESSOR_MICROS: u64 = 100;
/// A thread makes a step at least this often, so that it notices when it should end.
const WAKE_UP: Duration = Duration::from_secs(1);
/// A slow disk takes this many times as long.
const SLOW: u64 = 60;

/// What is slow on all machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slowness {
    /// Each operation of a thread that uses the disk takes about this long, with all its syncs.
    Disks {
        /// The time, give or take a tenth.
        micros: u64,
    },
    /// Each node is paused again and again. In between, it runs for about half as long.
    Processors {
        /// The longest pause. The shortest is half of it.
        micros: u64,
    },
}

/// Everything that runs, and the time. `R` is what the nodes report.
pub struct Processes<R> {
    state: Mutex<State>,
    ready: Arc<Mutex<BTreeSet<u64>>>,
    reports: Mutex<Vec<(u64, R)>>,
}

struct State {
    now: Duration,
    chance: Chance,
    last_number: u64,
    /// Whether a task runs now, not a thread.
    in_task: bool,
    processes: BTreeMap<u64, LiveProcess>,
    /// Processes whose threads may have new work.
    stirred: BTreeSet<u64>,
    tasks: BTreeMap<u64, Task>,
    /// By process and number. A running thread is absent.
    threads: BTreeMap<(u64, u64), Thread>,
    /// The next step of each thread: its time, process and number.
    steps: BTreeSet<(Duration, u64, u64)>,
    timers: BTreeMap<(Duration, u64), Waker>,
    /// Usual duration of a sync.
    disk_micros: u64,
    slowness: Option<Slowness>,
}

/// A process that was not killed.
#[derive(Debug, Default)]
struct LiveProcess {
    paused_until: Duration,
    slow_until: Duration,
    /// With slow processors, when its last pause ends, and when the next one begins. Its connections stay.
    starved_until: Duration,
    runs_until: Duration,
}

impl LiveProcess {
    fn continues_at(&self) -> Duration {
        self.paused_until.max(self.starved_until)
    }
}

struct Task {
    process: u64,
    /// `None` while the task runs.
    job: Option<Job>,
    waker: Waker,
}

struct Thread {
    body: Box<dyn NodeThread>,
    name: &'static str,
    waits_for: Resource,
    hangs_until: Duration,
    /// When it makes its next step.
    due: Duration,
    /// Whether `due` is the reaction to new work.
    has_work: bool,
    end: Arc<Mutex<End>>,
}

/// What a thread waits for before it does new work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resource {
    Processor,
    Disk,
}

#[derive(Default)]
struct End {
    is_over: bool,
    waker: Option<Waker>,
}

/// What a killed process leaves. Drop it after its disk has crashed, so that nothing more is written.
pub struct Remains {
    _tasks: Vec<Task>,
    _threads: Vec<Thread>,
}

impl fmt::Debug for Remains {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Remains")
    }
}

impl<R> fmt::Debug for Processes<R> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Processes").finish_non_exhaustive()
    }
}

impl State {
    fn number(&mut self) -> u64 {
        self.last_number = self.last_number.saturating_add(1);
        self.last_number
    }

    fn paused_until(&self, process: u64) -> Duration {
        self.processes.get(&process).map_or(Duration::ZERO, LiveProcess::continues_at)
    }

    /// A random time that a thread or a blocking task of this process waits.
    fn delay(&mut self, process: u64, waits_for: Resource) -> Duration {
        let slow = self.processes.get(&process).is_some_and(|running| running.slow_until > self.now);
        let usual = match waits_for {
            Resource::Processor => PROCESSOR_MICROS,
            Resource::Disk if slow => self.disk_micros.saturating_mul(SLOW),
            Resource::Disk => self.disk_micros,
        };
        Duration::from_micros(self.chance.duration(usual))
    }

    /// Notices new work of the threads whose process has done anything. Each begins after a delay.
    fn notice_work(&mut self) {
        let mut woken = Vec::new();
        for process in std::mem::take(&mut self.stirred) {
            for ((_, number), thread) in self.threads.range_mut((process, 0)..=(process, u64::MAX)) {
                if !thread.has_work && thread.body.wait(Duration::ZERO) {
                    thread.has_work = true;
                    woken.push((process, *number, thread.waits_for));
                }
            }
        }
        for (process, number, waits_for) in woken {
            let due = self.now.saturating_add(self.delay(process, waits_for));
            if let (Some(Slowness::Disks { micros }), Resource::Disk) = (self.slowness, waits_for) {
                let write = Duration::from_micros(self.chance.between(micros * 9 / 10, micros * 11 / 10));
                if let Some(thread) = self.threads.get_mut(&(process, number)) {
                    thread.hangs_until = thread.hangs_until.max(self.now.saturating_add(write));
                }
            }
            if let Some(thread) = self.threads.get_mut(&(process, number)).filter(|thread| due < thread.due) {
                self.steps.remove(&(thread.due, process, number));
                thread.due = due;
                self.steps.insert((due, process, number));
            }
        }
    }

    /// With slow processors, pauses each node whose turn is over. Only nodes have threads.
    fn starve(&mut self) {
        let Some(Slowness::Processors { micros }) = self.slowness else { return };
        for (process, running) in &mut self.processes {
            let is_node = self.threads.range((*process, 0)..=(*process, u64::MAX)).next().is_some();
            if is_node && running.runs_until <= self.now {
                let pause = Duration::from_micros(self.chance.between(micros / 2, micros));
                let turn = Duration::from_micros(self.chance.between(micros / 4, micros / 2));
                running.starved_until = self.now.saturating_add(pause);
                running.runs_until = running.starved_until.saturating_add(turn);
            }
        }
    }

    fn put_thread(&mut self, process: u64, number: u64, thread: Thread) {
        self.steps.insert((thread.due, process, number));
        self.threads.insert((process, number), thread);
    }

    /// Removes the thread that is due first, if its time has come. Threads of paused processes wait for
    /// the end of the pause.
    fn take_due(&mut self) -> Option<(u64, u64, Thread)> {
        loop {
            let (due, process, number) = *self.steps.first().filter(|(due, ..)| *due <= self.now)?;
            self.steps.remove(&(due, process, number));
            let Some(mut thread) = self.threads.remove(&(process, number)) else { continue };
            let paused_until = self.paused_until(process).max(thread.hangs_until);
            if paused_until <= self.now {
                return Some((process, number, thread));
            }
            thread.due = paused_until;
            self.put_thread(process, number, thread);
        }
    }

    /// The time of the next step or timer.
    fn next(&self) -> Option<Duration> {
        let step = self.steps.first().map(|(due, ..)| *due);
        let timer = self.timers.first_key_value().map(|((at, _), _)| *at);
        step.into_iter().chain(timer).min()
    }
}

impl<R: Send + 'static> Processes<R> {
    /// Nothing runs yet, and the time is 0.
    #[must_use]
    pub fn new(chance: Chance, disk_micros: u64) -> Arc<Self> {
        let state = State {
            now: Duration::ZERO,
            chance,
            last_number: 0,
            in_task: false,
            processes: BTreeMap::new(),
            stirred: BTreeSet::new(),
            tasks: BTreeMap::new(),
            threads: BTreeMap::new(),
            steps: BTreeSet::new(),
            timers: BTreeMap::new(),
            disk_micros,
            slowness: None,
        };
        Arc::new(Self { state: Mutex::new(state), ready: Arc::default(), reports: Mutex::default() })
    }

    /// The current virtual time.
    #[must_use]
    pub fn now(&self) -> Micros {
        Micros(u64::try_from(self.state.lock().now.as_micros()).unwrap_or(u64::MAX))
    }

    /// The time that a correct clock shows.
    #[must_use]
    pub fn wall(&self) -> TimestampMs {
        let passed = i64::try_from(self.now().0 / 1_000).unwrap_or(i64::MAX);
        TimestampMs(BEGINNING_MS.saturating_add(passed))
    }

    /// Starts a process without tasks and threads. Its clock is ahead by `ahead_ms`, which may change.
    pub fn begin(self: &Arc<Self>, ahead_ms: Arc<AtomicI64>) -> Process<R> {
        let mut state = self.state.lock();
        let number = state.number();
        state.processes.insert(number, LiveProcess::default());
        Process { processes: Arc::clone(self), number, ahead_ms }
    }

    /// Runs everything until something is reported, or until `until`. Returns the reports, each with
    /// the number of its process.
    pub fn run(&self, until: Micros) -> Vec<(u64, R)> {
        let until = Duration::from_micros(until.0);
        loop {
            let reports = std::mem::take(&mut *self.reports.lock());
            if !reports.is_empty() {
                return reports;
            }

            let ready = self.ready.lock().pop_first();
            match ready {
                Some(number) => self.run_task(number),
                None if self.step_thread() => {}
                None if self.pass_time(until) => {}
                None => return Vec::new(),
            }
        }
    }

    fn run_task(&self, number: u64) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let Some(task) = state.tasks.get_mut(&number) else { return };
        let process = task.process;
        let waker = task.waker.clone();
        let paused_until = state.processes.get(&process).map_or(Duration::ZERO, LiveProcess::continues_at);
        if paused_until > state.now {
            state.timers.insert((paused_until, number), waker);
            return;
        }

        let Some(mut job) = task.job.take() else { return };
        state.in_task = true;
        drop(guard);

        let polled = job.as_mut().poll(&mut Context::from_waker(&waker));
        let mut state = self.state.lock();
        state.in_task = false;
        // A process that was killed meanwhile is gone.
        if state.processes.contains_key(&process) {
            state.stirred.insert(process);
            if polled.is_pending() {
                if let Some(task) = state.tasks.get_mut(&number) {
                    task.job = Some(job);
                }
                return;
            }
        }

        let task = state.tasks.remove(&number);
        drop(state);
        drop((job, task));
    }

    /// Lets the thread that is due first make one step. Returns whether there was one.
    fn step_thread(&self) -> bool {
        let mut state = self.state.lock();
        state.notice_work();
        let Some((process, number, mut thread)) = state.take_due() else { return false };
        drop(state);
        thread.has_work = false;

        let next = thread.body.step();
        let mut state = self.state.lock();
        let now = state.now;
        if !state.processes.contains_key(&process) {
            return true;
        }

        state.stirred.insert(process);
        thread.due = match next {
            NextStep::Now => now,
            // As on a real machine, a thread may wake up too early.
            NextStep::Within(limit) => now.saturating_add(limit.min(WAKE_UP)),
            NextStep::Never => {
                drop(state);
                drop(thread.body);
                let mut end = thread.end.lock();
                end.is_over = true;
                end.waker.take().inspect(Waker::wake_by_ref);
                return true;
            }
        };
        state.put_thread(process, number, thread);
        true
    }

    /// Continues at the time of the next timer or step, but not after `until`. Returns whether there
    /// is something to do before that.
    fn pass_time(&self, until: Duration) -> bool {
        let mut state = self.state.lock();
        let next = state.next().filter(|next| *next < until);
        let Some(next) = next else {
            state.now = state.now.max(until);
            return false;
        };
        let now = state.now.max(next);
        state.now = now;
        state.starve();

        let mut due = Vec::new();
        while let Some(timer) = state.timers.first_entry().filter(|timer| timer.key().0 <= now) {
            due.push(timer.remove());
        }
        drop(state);
        due.into_iter().for_each(Waker::wake);
        true
    }

    /// Stops a process for a while. It continues as if no time had passed.
    pub fn pause(&self, process: u64, micros: u64) {
        let mut state = self.state.lock();
        let until = state.now.saturating_add(Duration::from_micros(micros));
        if let Some(running) = state.processes.get_mut(&process) {
            running.paused_until = until;
        }
    }

    /// Lets one thread of a process do nothing for a while, as if it waited for its disk.
    pub fn hang(&self, process: u64, name: &str, micros: u64) {
        let mut state = self.state.lock();
        let until = state.now.saturating_add(Duration::from_micros(micros));
        for (_, thread) in state.threads.range_mut((process, 0)..=(process, u64::MAX)) {
            if thread.name == name {
                thread.hangs_until = until;
            }
        }
    }

    /// Makes the disk of a process slow for a while.
    pub fn slow_disk(&self, process: u64, micros: u64) {
        let mut state = self.state.lock();
        let until = state.now.saturating_add(Duration::from_micros(micros));
        if let Some(running) = state.processes.get_mut(&process) {
            running.slow_until = until;
        }
    }

    /// Makes all machines slow until [`Processes::calm_down`], also those that start later.
    pub fn slow_down(&self, slowness: Slowness) {
        self.state.lock().slowness = Some(slowness);
    }

    /// Ends all pauses. From now on, a sync usually takes `disk_micros` on every disk.
    pub fn calm_down(&self, disk_micros: u64) {
        let mut state = self.state.lock();
        state.disk_micros = disk_micros;
        state.slowness = None;
        for running in state.processes.values_mut() {
            *running = LiveProcess::default();
        }
        for thread in state.threads.values_mut() {
            thread.hangs_until = Duration::ZERO;
        }
    }

    /// Ends a process at once.
    #[must_use = "drop it after the disk of the process has crashed"]
    pub fn kill(&self, process: u64) -> Remains {
        let mut state = self.state.lock();
        state.processes.remove(&process);
        let tasks = state.tasks.extract_if(.., |_, task| task.process == process);
        let tasks = tasks.map(|(_, task)| task).collect();
        let threads = state.threads.extract_if((process, 0)..=(process, u64::MAX), |_, _| true);
        let threads = threads.map(|(_, thread)| thread).collect();
        state.steps.retain(|(_, of, _)| *of != process);
        drop(state);
        self.reports.lock().retain(|(from, _)| *from != process);
        Remains { _tasks: tasks, _threads: threads }
    }
}

/// Makes a task ready.
struct TaskWaker {
    number: u64,
    ready: Arc<Mutex<BTreeSet<u64>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.ready.lock().insert(self.number);
    }
}
