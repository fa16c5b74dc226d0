//! The guard: one process for each worker, which kills the jobs if the worker cannot.
//!
//! 1. The worker writes a line into the guard's standard input before a job starts, after that, at each renewal of its lock,
//!    and at its end. The line has the job's *mark*, its deadline and its process group.
//! 2. The guard kills a job at its deadline. So a worker that is stopped or stuck leaves no job without a lock.
//! 3. The input ends when the worker dies, whatever the cause is. The guard then kills all jobs.
//!
//! The guard has a process group of its own, and ignores the signals of a stop. So it outlives the worker.
//!
//! The mark is a random number in the job's environment. It finds a job whose process group the worker has not reported yet,
//! and children that have left the group, as `timeout` and `setsid` do.
//!
//! Deadlines are times since the machine's start. So a line that arrives late does not extend a deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use procfs::process::{Process, all_processes};
use procfs::{Current as _, Uptime};
use rustix::process::{Pid, Signal, kill_process_group, pidfd_send_signal};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::Mutex;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use crate::signals::interrupted;

/// The variable with the mark of a job.
pub(super) const MARK: &str = "TIDELOG_JOB";
/// Time between two checks of the deadlines.
const TICK: Duration = Duration::from_millis(50);
/// Most passes over all processes in one search. A process may fork during a pass.
const PASSES_MAX: usize = 8;
/// Longest wait for a search. Reading the environment of a process that hangs in the kernel can block.
const SEARCH_WAIT: Duration = Duration::from_secs(2);

/// The worker's side of the guard.
pub(super) struct Guard {
    input: Mutex<Option<ChildStdin>>,
    /// The marks for the next search. Jobs that end together share one.
    doomed: parking_lot::Mutex<BTreeSet<u64>>,
    searching: Mutex<()>,
}

impl Guard {
    /// Starts the guard, and waits until it ignores signals.
    pub(super) async fn start() -> io::Result<(Self, Child)> {
        // This path also works after an upgrade has replaced the program.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("tidelog").arg("work-guard").env_remove(MARK).env_remove("TIDELOG_PROFILE");
        let mut child = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?.read_u8().await?;
        let input = Mutex::new(child.stdin.take());
        Ok((Self { input, doomed: parking_lot::Mutex::default(), searching: Mutex::default() }, child))
    }

    /// Sets the time at which the guard kills a job.
    pub(super) async fn watch(&self, mark: u64, group: Option<Pid>, deadline: Instant) -> io::Result<()> {
        let deadline = uptime()? + deadline.saturating_duration_since(Instant::now());
        self.send(format!("{mark} {} {}\n", deadline.as_millis(), Pid::as_raw(group))).await
    }

    /// Reports that the processes of a job have ended.
    pub(super) async fn forget(&self, mark: u64) {
        // The worker notices the end of its guard by itself.
        drop(self.send(format!("{mark}\n")).await);
    }

    /// Lets the guard end.
    pub(super) async fn close(&self) {
        self.input.lock().await.take();
    }

    /// A pipe takes such a short line completely or not at all, so callers may cancel this.
    async fn send(&self, line: String) -> io::Result<()> {
        self.input.lock().await.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(line.as_bytes()).await
    }

    /// Kills the processes with this mark, in any process group.
    pub(super) async fn kill_marked(&self, mark: u64) {
        let doomed = || self.doomed.lock();
        doomed().insert(mark);
        let _turn = self.searching.lock().await;
        let marks = std::mem::take(&mut *doomed());
        if !marks.is_empty() {
            drop(timeout(SEARCH_WAIT, spawn_blocking(move || kill_marked(&marks))).await);
        }
    }
}

/// A job, as the guard knows it.
struct WatchedJob {
    deadline: Duration,
    group: Option<Pid>,
}

/// The guard process. Ends after its worker and all jobs.
pub(crate) async fn run() -> io::Result<()> {
    // The handlers stay until the process ends.
    drop(interrupted());
    io::Write::write_all(&mut io::stdout(), b"\n")?;

    let mut jobs = BTreeMap::new();
    let mut searches = JoinSet::new();
    let result = follow_worker(&mut jobs, &mut searches).await;
    if !jobs.is_empty() {
        let marks = jobs.keys().copied().collect();
        kill(jobs, &mut searches);
        // A job that is just starting shows its environment only when its program is loaded.
        sleep(TICK).await;
        searches.spawn_blocking(move || kill_marked(&marks));
    }

    searches.join_all().await;
    result
}

/// Reads the worker's lines until they end, and kills jobs at their deadlines.
async fn follow_worker(jobs: &mut BTreeMap<u64, WatchedJob>, searches: &mut JoinSet<()>) -> io::Result<()> {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            line = lines.next_line() => {
                let Some(line) = line? else { return Ok(()) };
                match parse(&line).ok_or(io::ErrorKind::InvalidData)? {
                    (mark, Some(job)) => jobs.insert(mark, job),
                    (mark, None) => jobs.remove(&mark),
                };
            }
            _ = ticks.tick(), if !jobs.is_empty() => {
                let now = uptime()?;
                kill(jobs.extract_if(.., |_, job| job.deadline <= now).collect(), searches);
            }
            Some(_) = searches.join_next() => {}
        }
    }
}

fn parse(line: &str) -> Option<(u64, Option<WatchedJob>)> {
    let Some((mark, rest)) = line.split_once(' ') else { return Some((line.parse().ok()?, None)) };
    let (deadline, group) = rest.split_once(' ')?;
    let group = Pid::from_raw(group.parse::<u32>().ok()?.try_into().ok()?);
    Some((
        mark.parse().ok()?,
        Some(WatchedJob { deadline: Duration::from_millis(deadline.parse().ok()?), group }),
    ))
}

fn kill(jobs: BTreeMap<u64, WatchedJob>, searches: &mut JoinSet<()>) {
    for group in jobs.values().filter_map(|job| job.group) {
        // The group may be empty by now.
        kill_process_group(group, Signal::KILL).unwrap_or_default();
    }
    if !jobs.is_empty() {
        searches.spawn_blocking(move || kill_marked(&jobs.into_keys().collect()));
    }
}

fn kill_marked(marks: &BTreeSet<u64>) {
    for _ in 0..PASSES_MAX {
        let processes = all_processes().into_iter().flatten().flatten();
        if processes.filter_map(|process| kill_if_marked(&process, marks)).count() == 0 {
            return;
        }
    }
}

/// Signals through the open folder, which names one process for ever. Its number may be reused, or be of another namespace.
fn kill_if_marked(process: &Process, marks: &BTreeSet<u64>) -> Option<()> {
    let mark = process.environ().ok()?.remove(OsStr::new(MARK))?;
    marks.get(&mark.to_str()?.parse().ok()?)?;
    pidfd_send_signal(process.open_relative(".").ok()?, Signal::KILL).ok()
}

/// The time since the machine's start, in steps of 10 ms.
fn uptime() -> io::Result<Duration> {
    Ok(Uptime::current().map_err(io::Error::other)?.uptime_duration())
}
