//! `tidelog work`: runs a command for each record of a work queue.
//!
//! 1. The loop takes as many records as it has free slots, so it locks only what it runs.
//! 2. Each record gets a process (`process`) and a task (`job`), which renews the lock and acknowledges the result. If the
//!    loop is waiting for a slot, it accepts a job itself, in one request with its next take.
//! 3. A *suspect* may have killed a worker, so [`Job::jobs_max`] limits the slots while it runs. If too many jobs run when it
//!    arrives, the loop returns it, and keeps to its limit for a while (`awaited`). If the loop kept the lock, a crash of
//!    those jobs would count against it.
//! 4. A signal or an error ends the takes, and the running jobs get time to finish (`stop`).
//!
//! A slow reader of the output blocks the loop. So the loop prints only while each of its records has a task.
//!
//! The loop never cancels a take, because that could leave records locked. Two other processes help: `guard` kills the jobs
//! if the worker cannot, and `init` is process 1 of a container.

mod awaited;
pub(crate) mod guard;
pub(crate) mod init;
mod job;
mod process;
mod stop;

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{Args, ValueHint};
use serde::Serialize;
use serde_json::json;
use tidelog_client::{AcknowledgeType, Client, ClientError, ErrorCode, Job, WorkerOptions};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::error::{CliError, Result};
use crate::output::{Failure, Output, warn, with};
use crate::values::{channel_name, positive_duration};
use awaited::AwaitedSuspect;
use guard::Guard;
use job::{EndedJob, JobOutcome, Supervisor};
use process::Launcher;
use stop::{Phase, Stop};

/// Longest wait for records or for a slot. Then the loop looks at signals, finished jobs and its limits.
const TURN_WAIT: Duration = Duration::from_millis(250);
/// Pause after a failed take.
const PAUSE: Duration = Duration::from_millis(100);
/// The same warning appears at most once in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// Longest wait for the end of the guard.
const GUARD_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct Work {
    /// Name of the channel.
    #[arg(value_parser = channel_name)]
    channel: String,
    /// Name of the share group. Its workers share the records. Default: the name of the channel.
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Number of jobs that run at the same time.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    jobs: u32,
    /// Kills a job after this time, such as 90s or 15m, and releases its record. Default: no limit.
    #[arg(long, value_name = "D", value_parser = positive_duration)]
    timeout: Option<Duration>,
    /// After Ctrl-C or SIGTERM, jobs have this time to finish. Then they get SIGTERM, and 5 s later SIGKILL.
    #[arg(long, value_name = "D", default_value = "20s", value_parser = positive_duration)]
    grace: Duration,
    /// Ends after this many jobs, whatever their results are.
    #[arg(long, value_name = "N")]
    max: Option<u64>,
    /// Ends when the share group has finished all records of the channel, including retries and delayed ones.
    #[arg(long)]
    until_empty: bool,
    /// The program and its arguments. They are run directly, without a shell.
    #[arg(last = true, required = true, value_name = "COMMAND", value_hint = ValueHint::Other)]
    command: Vec<OsString>,
}

/// The numbers of jobs, by result.
#[derive(Debug, Default, Serialize)]
struct Summary {
    accepted: u64,
    released: u64,
    rejected: u64,
    returned: u64,
    lost: u64,
    unconfirmed: u64,
    #[serde(flatten)]
    failure: Option<Failure>,
}

/// The state of the loop.
struct Shift<'a> {
    work: &'a Work,
    client: &'a Client,
    output: &'a Output,
    supervisor: Arc<Supervisor>,
    running: JoinSet<EndedJob>,
    started: u64,
    /// The limits of the suspects that run.
    limits: Vec<u32>,
    awaited: Option<AwaitedSuspect>,
    /// The jobs that have ended since the last report. `None` for a task that has panicked.
    unreported: Vec<Option<EndedJob>>,
    warned: Option<(String, Instant)>,
    summary: Summary,
}

pub(crate) async fn run(work: Work, client: &Client, output: &Output) -> Result<()> {
    let group = work.group.clone().unwrap_or_else(|| work.channel.clone());
    let worker = Box::pin(client.worker(&work.channel, WorkerOptions::new(&group))).await?;
    process::allow_files_for(work.jobs);

    let (guard, mut guard_process) = Guard::start().await.map_err(|source| CliError::Runtime { source })?;
    let channel = work.channel.clone();
    let command = work.command.clone();
    let stop = Stop::follow(work.grace);
    let supervisor = Arc::new(Supervisor {
        worker,
        launcher: Launcher { channel, group, command, keeps_stdout: output.is_json() },
        guard,
        stop: stop.clone(),
        timeout: work.timeout.unwrap_or(Duration::MAX),
        offers_accept: AtomicBool::new(false),
    });

    let mut shift = Shift {
        work: &work,
        client,
        output,
        supervisor: supervisor.clone(),
        running: JoinSet::new(),
        started: 0,
        limits: Vec::new(),
        awaited: None,
        unreported: Vec::new(),
        warned: None,
        summary: Summary::default(),
    };

    let working = async {
        if let Err(error) = shift.take_jobs().await {
            stop.fail(Phase::Finishing, error);
        }

        shift.report_ended();
        while let Some(ended) = shift.running.join_next().await {
            shift.report(ended.ok());
        }

        tokio::select! {
            () = supervisor.worker.close() => {}
            () = stop.reached(Phase::Killing) => {}
        }
    };

    let guarding = async {
        drop(guard_process.wait().await);
        let source = io::Error::other("the process `tidelog work-guard` has ended, so no job may run");
        stop.fail(Phase::Killing, CliError::Runtime { source });
        std::future::pending::<()>().await;
    };

    tokio::select! {
        () = guarding => {}
        () = Box::pin(working) => {}
    }
    supervisor.guard.close().await;
    drop(timeout(GUARD_WAIT, guard_process.wait()).await);

    let mut summary = shift.summary;
    let result = match (stop.take_error(), summary.unconfirmed) {
        (None | Some(CliError::Interrupted | CliError::ReaderGone), jobs @ 1..) => {
            Err(CliError::JobsUnconfirmed { jobs })
        }
        (error, _) => error.map_or(Ok(()), Err),
    };

    summary.failure = result.as_ref().err().map(|error| Failure::new(error, error.outcome()));
    summary.print(output);
    result
}

impl Shift<'_> {
    /// Starts jobs until a stop, a limit or a fatal error. Jobs may still run on return.
    async fn take_jobs(&mut self) -> Result<()> {
        loop {
            self.note_ended();
            self.report_ended();
            if self.left() == 0 || self.supervisor.stop.has_begun() {
                return Ok(());
            }

            let free = self.free();
            if free == 0 {
                if let Some(job) = self.wait_for_slot().await {
                    Box::pin(self.accept_and_take(job)).await?;
                }
                continue;
            }

            let asked = Instant::now();
            match self.supervisor.worker.take_within(free, TURN_WAIT).await {
                Ok(jobs) if jobs.is_empty() => {
                    self.awaited = None;
                    if self.work.until_empty && self.running.is_empty() && self.is_empty().await? {
                        return Ok(());
                    }
                }
                Ok(jobs) => self.start(jobs, asked).await,
                Err(error) => self.endure(error).await?,
            }
        }
    }

    /// The number of jobs that `--max` still allows.
    fn left(&self) -> u32 {
        let left = |max: u64| max.saturating_sub(self.started).try_into().ok();
        self.work.max.and_then(left).unwrap_or(u32::MAX)
    }

    /// The number of jobs that may start now.
    fn free(&self) -> u32 {
        let awaited = self.awaited.and_then(|awaited| awaited.limit(Instant::now()));
        let slots = self.limits.iter().copied().chain(awaited).fold(self.work.jobs, u32::min);
        slots.saturating_sub(self.running.len().try_into().unwrap_or(u32::MAX)).min(self.left())
    }

    /// Waits a moment for the end of a job. Returns a job that has succeeded and leaves its accept to the loop.
    async fn wait_for_slot(&mut self) -> Option<Job> {
        self.supervisor.offers_accept.store(true, Ordering::SeqCst);
        loop {
            if let Ok(joined) = timeout(TURN_WAIT, self.running.join_next()).await {
                match joined?.ok() {
                    Some(EndedJob { job, verdict: None, .. }) => return Some(job),
                    ended => self.note(ended),
                }
            }
            // Otherwise another job has used the offer, as the last step of its task.
            if self.supervisor.offers_accept.swap(false, Ordering::SeqCst) {
                return None;
            }
        }
    }

    /// Accepts a job, and fills the free slots with the same request. It does not wait for records.
    async fn accept_and_take(&mut self, mut job: Job) -> Result<()> {
        self.lift_limit(job.jobs_max.take());
        self.note_ended();
        let supervisor = self.supervisor.clone();
        let free = self.free();
        let asked = Instant::now();
        if free == 0 || supervisor.stop.has_begun() {
            self.running.spawn(supervisor.accept(job));
            return Ok(());
        }

        let (accepted, taken) = supervisor.worker.accept_and_take(slice::from_ref(&job), free).await;
        match accepted {
            Ok(()) => {
                self.note(Some(EndedJob { job, verdict: Some(JobOutcome::Accepted), reason: String::new() }));
            }
            Err(_) => drop(self.running.spawn(supervisor.accept(job))),
        }

        match taken {
            Ok(jobs) => self.start(jobs, asked).await,
            Err(error) => self.endure(error).await?,
        }
        Ok(())
    }

    /// Starts the jobs of a take that began at `asked`. Returns those that may not run now to their queue.
    async fn start(&mut self, mut jobs: Vec<Job>, asked: Instant) {
        // Jobs may have ended during the take.
        self.note_ended();
        let limit = jobs.iter().filter_map(|job| job.jobs_max).min();
        let slots = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let fitting =
            if self.supervisor.stop.has_begun() { 0 } else { slots.saturating_sub(self.running.len()) };
        let surplus = jobs.split_off(fitting.min(jobs.len()));
        self.awaited = match limit {
            Some(limit) => {
                (!surplus.is_empty()).then(|| AwaitedSuspect::begin(limit, self.awaited, Instant::now()))
            }
            None => self.awaited.and_then(AwaitedSuspect::after_take),
        };

        for job in jobs {
            self.limits.extend(job.jobs_max);
            self.running.spawn(self.supervisor.clone().run(job, asked));
            self.started += 1;
        }

        // A return is no failure.
        if let Err(error) = self.supervisor.worker.acknowledge(&surplus, AcknowledgeType::Return).await {
            warn(&format!(
                "{} unstarted records come back only when their locks expire: {error}",
                surplus.len()
            ));
        }
    }

    /// Removes the limit of a job that has ended.
    fn lift_limit(&mut self, limit: Option<u32>) {
        if let Some(place) = self.limits.iter().position(|running| Some(*running) == limit) {
            self.limits.swap_remove(place);
        }
        // A task that has panicked does not name its job.
        self.limits.truncate(self.running.len());
    }

    fn note_ended(&mut self) {
        while let Some(ended) = self.running.try_join_next() {
            self.note(ended.ok());
        }
    }

    /// Whether the leaders of all partitions report that the group has finished every record.
    async fn is_empty(&mut self) -> Result<bool> {
        let client = self.client;
        let supervisor = self.supervisor.clone();
        let Launcher { channel, group, .. } = &supervisor.launcher;
        let asking = async { Ok((client.admin().share_group(group).await?, client.channel(channel).await?)) };
        let (group, channel) = tokio::select! {
            found = Box::pin(asking) => match found {
                Ok(found) => found,
                Err(error) => return self.endure(error).await.map(|()| false),
            },
            () = supervisor.stop.reached(Phase::Finishing) => return Ok(false),
        };

        let mut queues = group.map(|group| group.queues).unwrap_or_default();
        queues.retain(|queue| queue.log.generation == channel.generation);
        if let Some((log, trouble)) =
            queues.iter().find_map(|queue| Some((queue.log, queue.trouble.as_ref()?)))
        {
            self.warn(format!("the queue of partition {} does not finish: {trouble}", log.partition));
        }
        Ok(queues.len() == channel.partitions.len() && queues.iter().all(|queue| queue.unfinished() == 0))
    }

    /// Warns of an error that may pass, and pauses. Returns every other error.
    async fn endure(&mut self, error: ClientError) -> Result<()> {
        let may_pass =
            |code: &ErrorCode| matches!(code, ErrorCode::DamagedRange { .. } | ErrorCode::Internal);
        if error.reply().is_some_and(|reply| !may_pass(&reply.code))
            || matches!(error, ClientError::ClusterReplaced { .. } | ClientError::WrongCluster { .. })
        {
            return Err(error.into());
        }

        self.warn(format!("{error}; the worker keeps trying"));
        tokio::time::sleep(PAUSE).await;
        Ok(())
    }

    fn warn(&mut self, text: String) {
        if !self
            .warned
            .as_ref()
            .is_some_and(|(last, time)| *last == text && time.elapsed() < WARNING_INTERVAL)
        {
            warn(&text);
            self.warned = Some((text, Instant::now()));
        }
    }

    /// Notes the end of a job, and prints nothing. `None` if its task has panicked.
    fn note(&mut self, ended: Option<EndedJob>) {
        self.lift_limit(ended.as_ref().and_then(|ended| ended.job.jobs_max));
        self.unreported.push(ended);
    }

    fn report_ended(&mut self) {
        for ended in std::mem::take(&mut self.unreported) {
            self.report(ended);
        }
    }

    /// Counts and prints the end of a job. Blocks while the output is full.
    fn report(&mut self, ended: Option<EndedJob>) {
        let Some(EndedJob { job, verdict: Some(verdict), reason }) = ended else {
            return self.summary.unconfirmed += 1;
        };
        let (count, result) = match verdict {
            JobOutcome::Accepted => (&mut self.summary.accepted, "accepted"),
            JobOutcome::Released => (&mut self.summary.released, "released"),
            JobOutcome::Rejected => (&mut self.summary.rejected, "rejected"),
            JobOutcome::Returned => (&mut self.summary.returned, "returned"),
            JobOutcome::Lost => (&mut self.summary.lost, "lost"),
            JobOutcome::Unconfirmed => (&mut self.summary.unconfirmed, "unconfirmed"),
        };

        *count += 1;
        let partition = job.log.partition;
        let offset = job.record.offset;
        let delivery = job.deliveries;
        let reason = (verdict != JobOutcome::Accepted).then_some(reason);

        if self.output.is_json() {
            let json = json!({ "partition": partition, "offset": offset, "delivery_count": delivery, "result": result });
            self.output.show("", &with(json, "reason", reason));
        } else if let Some(reason) = reason {
            warn(&format!("partition {partition}, offset {offset}, delivery {delivery}: {result}: {reason}"));
        }
    }
}

impl Summary {
    /// As text it goes to standard error, because standard output belongs to the jobs.
    fn print(&self, output: &Output) {
        if output.is_json() {
            return output.show("", &json!(self));
        }

        let Self { accepted, released, rejected, returned, lost, unconfirmed, .. } = self;
        let rare = [("returned", returned), ("lost", lost), ("unconfirmed", unconfirmed)].into_iter();
        let rare: String =
            rare.filter(|(_, count)| **count > 0).map(|(name, count)| format!(", {name} {count}")).collect();
        drop(writeln!(
            io::stderr(),
            "jobs: accepted {accepted}, released {released}, rejected {rejected}{rare}"
        ));
    }
}
