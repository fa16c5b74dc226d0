//! `verify` and `copy-tail`: lets the leader of each log do its job, and collects the results.
//!
//! A job stays on the node that has started it. If that node fails, the job begins again on the next leader. A job that
//! finds no node is a failed partition of the report, so the others go on.
//!
//! Not here: what a job does (`tidelog-mirror`).

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;
use tidelog_messages::protocol::{
    JobOutcome, JobProgress, LogResult, MirrorCheck, MirrorJob, MirrorWork, RequestError, Retry,
    TailDestination, as_cause, typed,
};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::lengths::wide;

use crate::Progress;
use crate::client::AdminClient;
use crate::concurrently::each;
use crate::error::{OperationError, Result};

/// Jobs at the same time. A node runs no more.
const WIDTH: usize = 4;
/// How often a job begins before it counts as failed.
const ATTEMPTS: u64 = 5;

/// The result of [`verify`] or [`copy_tail`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct JobReport {
    /// The channels that the command has covered, by name.
    pub topics: Vec<String>,
    /// Their partitions, in order.
    pub partitions: Vec<PartitionResult>,
    /// What `verify` has compared besides records.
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
    let JobProgress::Checks(checks) = command.finish(MirrorWork::VerifyRest, None).await? else {
        return Err(OperationError::NoResult);
    };
    // A new list, because the checks may have waited for further channels.
    let command = Command { run: !run, ..command };
    Ok(JobReport { checks, ..command.for_each_log(MirrorWork::Channels, &MirrorWork::VerifyLog).await? })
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
    let work = |log| MirrorWork::CopyTail(log, to.clone());
    Command { client, name, run, progress }.for_each_log(MirrorWork::PrepareTail(to.clone()), &work).await
}

#[derive(Clone, Copy)]
struct Command<'a> {
    client: &'a AdminClient,
    name: &'a str,
    run: u64,
    progress: &'a dyn Progress,
}

impl Command<'_> {
    async fn for_each_log(
        self,
        list: MirrorWork,
        work: &(dyn Fn(LogId) -> MirrorWork + Sync),
    ) -> Result<JobReport> {
        let JobProgress::Channels(channels) = self.finish(list, None).await? else {
            return Err(OperationError::NoResult);
        };
        let (mut topics, mut logs) = (Vec::new(), Vec::new());
        for (channel, of_channel) in BTreeSet::from_iter(channels) {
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
        let (mut node, mut failures) = (None, 0);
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
                    (node, failures) = (None, failures + 1);
                    self.client.sleep(Duration::from_secs(1)).await;
                }
                done => return done,
            }
        }
    }
}
