//! The client's side of `verify`, `copy-tail` and `failback`: it starts a job on the leader of each log, and
//! collects the results.
//!
//! `verify` compares a mirror's copies with the cluster from which it copies, its *source*. `copy-tail` sends
//! the *tail* of each log, the records written since the copy became writable, to another cluster. `failback`
//! makes the channels read-only, and sends their tails and offsets back to the source.
//!
//! These commands read whole logs, so nodes may fail meanwhile. A job stays on the node that has started it. If
//! that node fails, the job begins again on the next leader. If a job fails five times, or a node refuses it
//! for good, the report lists its partition as failed, and the other jobs go on.
//!
//! Not here: what a job does (`tidelog-mirror`).

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;
use tidelog_messages::protocol::{
    JobOutcome, JobProgress, LogResult, MirrorCheck, MirrorJob, MirrorWork, RequestError, Retry,
    TailDestination, as_cause, typed,
};
use tidelog_state::channels::settings::Setting;
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::lengths::wide;

use crate::Progress;
use crate::client::AdminClient;
use crate::concurrently::each;
use crate::copy::configure;
use crate::error::{OperationError, Result};

/// Jobs at the same time. A node runs no more.
const WIDTH: usize = 4;
/// How often a job begins before it counts as failed.
const ATTEMPTS: u64 = 5;
/// Pause before a failback looks at an unfinished tail again.
const PASS_PAUSE: Duration = Duration::from_secs(1);

/// The names of channels, each with its logs.
type Channels = BTreeSet<(String, Vec<LogId>)>;

/// The result of [`verify`], [`copy_tail`] or [`failback`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct JobReport {
    /// The channels that the command has covered, by name.
    pub topics: Vec<String>,
    /// Their partitions, in order.
    pub partitions: Vec<PartitionResult>,
    /// What `verify` or `failback` has checked besides records.
    pub checks: Vec<MirrorCheck>,
}

/// The result for one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[expect(missing_docs, reason = "the names explain the fields")]
pub struct PartitionResult {
    pub channel: String,
    pub partition: u32,
    pub result: LogResult,
}

impl JobReport {
    /// The worst outcome.
    #[must_use]
    pub fn outcome(&self) -> JobOutcome {
        let of_logs = self.partitions.iter().map(|partition| partition.result.outcome);
        of_logs.chain(self.checks.iter().map(|check| check.outcome)).max().unwrap_or(JobOutcome::Ok)
    }
}

/// Compares a mirror with its source. `run` is a random number. `progress` counts partitions.
///
/// # Errors
/// The mirror does not exist, or its source or the cluster does not answer. Differences are in the report.
pub async fn verify(
    client: &AdminClient,
    name: &str,
    run: u64,
    progress: &dyn Progress,
) -> Result<JobReport> {
    let command = Command { client, name, run, progress };
    // This fails early if the source is unusable.
    command.finish(MirrorWork::Channels, None).await?;
    let checks = command.checks(MirrorWork::VerifyRest).await?;
    // A new list, because the checks may have waited for further channels.
    let command = Command { run: !run, ..command };
    let channels = command.list(MirrorWork::Channels).await?;
    Ok(JobReport { checks, ..command.for_each_log(&channels, &MirrorWork::VerifyLog).await? })
}

/// Produces the records that only this cluster has to another one. A repetition continues, and writes no record twice.
/// `run` is a random number. `progress` counts partitions.
///
/// # Errors
/// No record was written: the mirror has no tail, or the destination does not provide its topics.
pub async fn copy_tail(
    client: &AdminClient,
    name: &str,
    to: &TailDestination,
    run: u64,
    progress: &dyn Progress,
) -> Result<JobReport> {
    let command = Command { client, name, run, progress };
    let channels = command.list(MirrorWork::PrepareTail(to.clone())).await?;
    command.for_each_log(&channels, &|log| MirrorWork::CopyTail(log, to.clone())).await
}

/// Returns the promoted channels to the mirror's source: makes them read-only, and copies their tails and the
/// offsets of consumer groups. Waits up to `wait` for open transactions and for consumer groups and share
/// groups with members. A repetition continues. `run` is a random number. `progress` counts partitions.
///
/// It succeeds only after two complete passes over the same logs. The first one shows that all transactions have ended. Then
/// a node checks that the groups have stopped, and compares the permissions. So the second pass has the last offsets. It also
/// finds a channel that a client has created meanwhile.
///
/// # Errors
/// As [`copy_tail`]. No channel becomes read-only before the source has answered, and provided its topic.
pub async fn failback(
    client: &AdminClient,
    name: &str,
    wait: Duration,
    run: u64,
    progress: &dyn Progress,
) -> Result<JobReport> {
    let deadline = client.now().saturating_add(wait);
    let to = TailDestination { to: name.to_owned(), prefix: String::new() };
    let read_only = [(Setting::ReadOnly.name().to_owned(), true.to_string())];
    let mut command = Command { client, name, run, progress };
    let mut fenced = Channels::new();
    let mut checked: Option<(Channels, Vec<MirrorCheck>)> = None;

    loop {
        let channels = command.list(MirrorWork::PrepareTail(to.clone())).await?;
        for (channel, _) in channels.difference(&fenced) {
            configure(client, channel, &read_only, &[]).await?;
        }
        fenced.clone_from(&channels);
        let mut report =
            command.for_each_log(&channels, &|log| MirrorWork::CopyTail(log, to.clone())).await?;

        let before = checked.take();
        if report.outcome() == JobOutcome::Ok {
            report.checks = match before {
                Some((same, checks)) if same == channels => return Ok(JobReport { checks, ..report }),
                Some(_) if client.now() >= deadline => vec![channels_change(&channels)],
                Some(_) | None => command.checks(MirrorWork::CheckFailback).await?,
            };
        }

        match report.outcome() {
            JobOutcome::Ok => checked = Some((channels, report.checks)),
            JobOutcome::Behind if client.now() < deadline => client.sleep(PASS_PAUSE).await,
            JobOutcome::Behind | JobOutcome::Failed | JobOutcome::Different => return Ok(report),
        }
        command.run = command.run.wrapping_add(1);
    }
}

fn channels_change(channels: &Channels) -> MirrorCheck {
    MirrorCheck {
        subject: "channels".to_owned(),
        outcome: JobOutcome::Behind,
        compared: wide(channels.len()),
        messages: vec!["clients still change channels: stop them, and repeat the command".to_owned()],
    }
}

#[derive(Clone, Copy)]
struct Command<'a> {
    client: &'a AdminClient,
    name: &'a str,
    run: u64,
    progress: &'a dyn Progress,
}

impl Command<'_> {
    async fn list(self, work: MirrorWork) -> Result<Channels> {
        let JobProgress::Channels(channels) = self.finish(work, None).await? else {
            return Err(OperationError::NoResult);
        };
        Ok(Channels::from_iter(channels))
    }

    async fn checks(self, work: MirrorWork) -> Result<Vec<MirrorCheck>> {
        let JobProgress::Checks(checks) = self.finish(work, None).await? else {
            return Err(OperationError::NoResult);
        };
        Ok(checks)
    }

    async fn for_each_log(
        self,
        channels: &Channels,
        work: &(dyn Fn(LogId) -> MirrorWork + Sync),
    ) -> Result<JobReport> {
        let mut topics = Vec::new();
        let mut logs = Vec::new();
        for (channel, of_channel) in channels.iter().cloned() {
            logs.extend(of_channel.into_iter().map(|log| (channel.clone(), log)));
            topics.push(channel);
        }

        self.progress.start(wide(logs.len()));
        let partitions = each(logs, WIDTH, |(channel, log)| self.of_log(channel, log, work(log))).await?;
        self.progress.finish();
        Ok(JobReport { topics, partitions, checks: Vec::new() })
    }

    async fn of_log(self, channel: String, log: LogId, work: MirrorWork) -> Result<PartitionResult> {
        let result = match self.finish(work, Some((&channel, log))).await {
            Ok(JobProgress::Log(result)) => result,
            Ok(_) => return Err(OperationError::NoResult),
            Err(error) => LogResult {
                outcome: JobOutcome::Failed,
                start: Offset::ZERO,
                end: Offset::ZERO,
                records: 0,
                groups: 0,
                messages: vec![as_cause(&error.message)],
            },
        };
        self.progress.advance(1);
        Ok(PartitionResult { channel, partition: log.partition.get(), result })
    }

    /// Asks until the job has a result.
    async fn finish(self, work: MirrorWork, log: Option<(&str, LogId)>) -> Result<JobProgress, RequestError> {
        let mut node = None;
        let mut failures = 0;
        loop {
            // A node keeps the error of a job, so each attempt has a number of its own.
            let job =
                MirrorJob { run: self.run.wrapping_mul(ATTEMPTS).wrapping_add(failures), work: work.clone() };
            let request = typed::mirror_job(self.name, job);
            let progress = match (node, log) {
                (Some(node), _) => self.client.call_node(node, request).await,
                (None, Some((channel, log))) => self.client.call_leader(channel, log, request).await,
                (None, None) => self.client.call(request).await,
            };

            match progress {
                Ok(JobProgress::Running(on)) => node = Some(on),
                Err(error)
                    if failures + 1 < ATTEMPTS
                        && error.reply.as_ref().is_none_or(|reply| reply.retry != Retry::Never) =>
                {
                    node = None;
                    failures += 1;
                    self.client.sleep(Duration::from_secs(1)).await;
                }
                done => return done,
            }
        }
    }
}
