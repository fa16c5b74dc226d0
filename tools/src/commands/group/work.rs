//! `tidelog work`: runs a command for each record of a work queue.
//!
//! 1. The loop takes as many records as it has free slots, so it locks only what it runs.
//! 2. Each record gets a process and a task, which renews the lock and acknowledges the result: see `job`.
//! 3. A *suspect* may have killed a worker, so it runs alone. If it arrives while jobs run, the loop returns it, and runs
//!    one job at a time until it comes again. If the loop kept the lock, a crash of those jobs would count against it.
//! 4. The first signal ends the takes, and the running jobs finish. The second one kills them. A closed standard output
//!    acts as the first signal.
//!
//! The loop never cancels a take, because that could leave records locked.

mod job;

use std::convert::Infallible;
use std::ffi::OsString;
use std::io::Write as _;
use std::os::fd::AsRawFd;
use std::time::Duration;

use clap::{Args, ValueHint};
use serde::Serialize;
use serde_json::json;
use tidelog_client::{AcknowledgeType, Client, ClientError, ErrorCode, Job, Worker, WorkerOptions};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::error::{CliError, Result};
use crate::output::{Failure, Output, warn, with};
use crate::signals::interrupted;
use crate::values::{channel_name, positive_duration};
use job::{Ended, Launcher, Phase, Verdict};

/// Longest wait of one take. Then the loop looks at signals and finished jobs.
const TAKE_WAIT: Duration = Duration::from_millis(250);
/// Pause after a failed take.
const PAUSE: Duration = Duration::from_millis(100);
/// The same warning appears at most once in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// Most single jobs while the loop waits for a returned suspect. Another worker may have taken it.
const SINGLE_JOBS_MAX: u32 = 16;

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
    /// Ends after this many jobs, whatever their results are.
    #[arg(long, value_name = "N")]
    max: Option<u64>,
    /// Ends when the group has finished all records of the channel, including retries and delayed ones.
    #[arg(long)]
    until_empty: bool,
    /// The program and its arguments. No shell reads them.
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
    worker: Worker,
    launcher: Launcher,
    phase: watch::Receiver<Phase>,
    running: JoinSet<Ended>,
    started: u64,
    /// Whether the running job is a suspect.
    runs_suspect: bool,
    /// So many more jobs run one at a time, unless a suspect comes earlier.
    single_jobs: u32,
    warned: Option<(String, Instant)>,
    summary: Summary,
}

pub(crate) async fn run(work: Work, client: &Client, output: &Output) -> Result<()> {
    let group = work.group.clone().unwrap_or_else(|| work.channel.clone());
    let worker = Box::pin(client.worker(&work.channel, WorkerOptions::new(&group))).await?;
    let (phases, phase) = watch::channel(Phase::Working);
    let (channel, command) = (work.channel.clone(), work.command.clone());
    let launcher =
        Launcher { channel, group, command, timeout: work.timeout, keeps_stdout: output.is_json() };
    let mut shift = Shift {
        work: &work,
        client,
        output,
        worker,
        launcher,
        phase,
        running: JoinSet::new(),
        started: 0,
        runs_suspect: false,
        single_jobs: 0,
        warned: None,
        summary: Summary::default(),
    };
    let working = async {
        let taken = shift.take_jobs().await;
        if taken.is_err() {
            phases.send_modify(|phase| *phase = (*phase).max(Phase::Finishing));
        }
        while let Some(ended) = shift.running.join_next().await {
            shift.note(ended.ok());
        }
        taken
    };
    let mut has_reader = true;
    let watching = async {
        tokio::select! {
            () = reader_gone(std::io::stdout()) => {}
            () = reader_gone(std::io::stderr()) => {}
        }
        has_reader = false;
        phases.send_modify(|phase| *phase = (*phase).max(Phase::Finishing));
        std::future::pending::<Infallible>().await
    };
    let result = tokio::select! {
        biased;
        source = follow_signals(&phases) => Err(CliError::Runtime { source }),
        never = watching => match never {},
        result = Box::pin(working) => result,
    };
    let mut summary = shift.summary;
    let result = result.and(match (summary.unconfirmed, *phases.borrow()) {
        (0, Phase::Killing) => Err(CliError::Interrupted),
        (0, Phase::Finishing) if !has_reader => Err(CliError::ReaderGone),
        (0, Phase::Working | Phase::Finishing) => Ok(()),
        (jobs, _) => Err(CliError::JobsUnconfirmed { jobs }),
    });
    summary.failure = result.as_ref().err().map(|error| Failure::new(error, error.outcome()));
    summary.print(output);
    result
}

/// Completes once a standard `stream` is a pipe or socket that nothing reads. Every job that writes would then fail.
#[expect(deprecated, reason = "standard streams stay open, and the successor needs `unsafe`")]
async fn reader_gone(stream: impl AsRawFd) {
    let interest = Interest::WRITABLE | Interest::ERROR;
    // A file cannot be watched, and has no reader.
    if let Ok(stream) = AsyncFd::with_interest(stream, interest) {
        while let Ok(mut event) = stream.ready(interest).await {
            if event.ready().is_write_closed() || event.ready().is_error() {
                return;
            }
            event.clear_ready();
        }
    }
    std::future::pending::<()>().await;
}

/// Moves to the next phase with each signal. Ends only if signals cannot be handled.
async fn follow_signals(phases: &watch::Sender<Phase>) -> std::io::Error {
    let mut next = Phase::Finishing;
    let mut signal = interrupted();
    loop {
        if let Err(error) = signal.await {
            return error;
        }
        signal = interrupted();
        phases.send_replace(next);
        if std::mem::replace(&mut next, Phase::Killing) == Phase::Finishing {
            warn("stopping after the running jobs; a second signal kills them");
        }
    }
}

impl Shift<'_> {
    /// Starts jobs until a signal, a limit or a fatal error. Jobs may still run on return.
    async fn take_jobs(&mut self) -> Result<()> {
        loop {
            while let Some(ended) = self.running.try_join_next() {
                self.note(ended.ok());
            }
            let left = self.work.max.map_or(u64::MAX, |max| max.saturating_sub(self.started));
            if left == 0 || self.is_stopping() {
                return Ok(());
            }
            let slots = if self.runs_suspect || self.single_jobs > 0 { 1 } else { self.work.jobs };
            let free = slots.saturating_sub(u32::try_from(self.running.len()).unwrap_or(u32::MAX));
            if free == 0 {
                let ended = self.running.join_next().await;
                self.note(ended.and_then(Result::ok));
                continue;
            }
            let free = free.min(u32::try_from(left).unwrap_or(u32::MAX));
            match self.worker.take_within(free, TAKE_WAIT).await {
                Ok(jobs) if jobs.is_empty() => {
                    self.single_jobs = 0;
                    if self.work.until_empty && self.running.is_empty() && self.is_empty().await? {
                        return Ok(());
                    }
                }
                Ok(jobs) => self.start(jobs).await?,
                Err(error) => self.endure(error).await?,
            }
        }
    }

    fn is_stopping(&self) -> bool {
        *self.phase.borrow() != Phase::Working
    }

    /// Starts the jobs of one take, or returns them to their queue.
    async fn start(&mut self, jobs: Vec<Job>) -> Result<()> {
        // Jobs may have ended during the take.
        while let Some(ended) = self.running.try_join_next() {
            self.note(ended.ok());
        }
        let is_suspect = jobs.iter().any(|job| job.is_suspect);
        if self.is_stopping() || is_suspect && !self.running.is_empty() {
            self.single_jobs = SINGLE_JOBS_MAX;
            self.give_back(&jobs).await;
            return Ok(());
        }
        self.runs_suspect = is_suspect;
        self.single_jobs = if is_suspect { 0 } else { self.single_jobs.saturating_sub(1) };
        for (place, job) in jobs.iter().enumerate() {
            match self.launcher.start(job, &self.worker, &self.phase) {
                Ok(running) => drop(self.running.spawn(running)),
                Err(source) => {
                    self.give_back(jobs.get(place..).unwrap_or_default()).await;
                    let program = self.work.command.first().cloned().unwrap_or_default().into();
                    return Err(CliError::JobNotStarted { program, source });
                }
            }
            self.started += 1;
        }
        Ok(())
    }

    /// Returns records whose command has not run. That is no failure.
    async fn give_back(&mut self, jobs: &[Job]) {
        if let Err(error) = self.worker.acknowledge(jobs, AcknowledgeType::Return).await {
            warn(&format!(
                "{} unstarted records come back only when their locks expire: {error}",
                jobs.len()
            ));
        }
    }

    /// Whether the leaders of all partitions report that the group has finished every record.
    async fn is_empty(&mut self) -> Result<bool> {
        let (client, Launcher { channel, group, .. }, mut phase) =
            (self.client, &self.launcher, self.phase.clone());
        let asking = async { Ok((client.share_group(group).await?, client.channel(channel).await?)) };
        let (group, channel) = tokio::select! {
            found = Box::pin(asking) => match found {
                Ok(found) => found,
                Err(error) => return self.endure(error).await.map(|()| false),
            },
            _ = phase.changed() => return Ok(false),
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

    /// Counts and reports the end of a job. `None` if its task has panicked.
    fn note(&mut self, ended: Option<Ended>) {
        self.runs_suspect = false;
        let Some(Ended { job, verdict, reason }) = ended else { return self.summary.unconfirmed += 1 };
        let (count, result) = match verdict {
            Verdict::Accepted => (&mut self.summary.accepted, "accepted"),
            Verdict::Released => (&mut self.summary.released, "released"),
            Verdict::Rejected => (&mut self.summary.rejected, "rejected"),
            Verdict::Returned => (&mut self.summary.returned, "returned"),
            Verdict::Lost => (&mut self.summary.lost, "lost"),
            Verdict::Unconfirmed => (&mut self.summary.unconfirmed, "unconfirmed"),
        };
        *count += 1;
        let (partition, offset, delivery) = (job.log.partition, job.record.offset, job.deliveries);
        let reason = (verdict != Verdict::Accepted).then_some(reason);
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
            std::io::stderr(),
            "jobs: accepted {accepted}, released {released}, rejected {rejected}{rare}"
        ));
    }
}
