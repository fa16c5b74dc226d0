//! One job of `tidelog work`: its lock, its result and its acknowledgement.
//!
//! A lock begins at the leader after the worker has sent the take or the renewal. So it lasts at least [`Job::lock`] from
//! the sending of the last confirmed request. The worker kills the job before that time ends, and its guard does so a little
//! later. So no job runs when another worker can get its record.
//!
//! A service manager may signal a job before its worker. So a failure counts only if no stop follows at once.

use std::convert::Infallible;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::ExitStatus;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tidelog_client::{AcknowledgeType, ClientError, FailureReport, Job, Worker};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::guard::Guard;
use super::process::{Launcher, Process, signal_group};
use super::stop::{Phase, Stop};
use crate::error::CliError;
use crate::output::warn;

/// The exit code that rejects a record: `EX_DATAERR` of `sysexits.h`.
const REJECT: i32 = 65;
const RELEASE: AcknowledgeType = AcknowledgeType::Release { delay_ms: None };
/// Pause before the next attempt to reach the leader.
const PAUSE: Duration = Duration::from_millis(100);
/// The worker renews a lock after this part of its duration.
const RENEW_PERCENT: u32 = 25;
/// Without a renewal, the worker kills the job after this part, and the guard after the next one.
const KILL_PERCENT: u32 = 85;
const GUARD_PERCENT: u32 = 90;
/// How long a failure waits for a stop, if a signal of a stop has ended the job.
const SIGNAL_DOUBT: Duration = Duration::from_secs(1);
/// The same after other failures. The job may have trapped the signal.
const FAILURE_DOUBT: Duration = Duration::from_millis(250);

/// What has become of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JobOutcome {
    Accepted,
    Released,
    Rejected,
    /// The job has not finished, for a reason outside it. That is no failure of the record.
    Returned,
    /// The worker no longer has the lock.
    Lost,
    /// The worker has ended before the leader confirmed the result.
    Unconfirmed,
}

/// A job that is over.
pub(super) struct EndedJob {
    pub(super) job: Job,
    /// `None` if the job has succeeded, and the loop must accept it: see [`Supervisor::offers_accept`].
    pub(super) verdict: Option<JobOutcome>,
    /// The cause of the verdict, for people.
    pub(super) reason: String,
}

/// Why the processes of a job have ended.
enum Cause {
    Exit(io::Result<ExitStatus>),
    Timeout,
    Stop,
    /// No leader has renewed the lock in time.
    Unrenewed,
    Lost(ClientError),
}

/// What the tasks of all jobs share.
pub(super) struct Supervisor {
    pub(super) worker: Worker,
    pub(super) launcher: Launcher,
    pub(super) guard: Guard,
    pub(super) stop: Stop,
    pub(super) timeout: Duration,
    /// Set while the loop waits for a slot. One job that has succeeded may clear it, and then leaves its accept to the loop.
    pub(super) offers_accept: AtomicBool,
}

impl Supervisor {
    /// Runs a job and acknowledges its record. Its take began at `asked`.
    pub(super) async fn run(self: Arc<Self>, job: Job, asked: Instant) -> EndedJob {
        let (mut process, asked) = match Box::pin(self.start(&job, asked)).await {
            Ok(started) => started,
            Err(reason) => return self.acknowledge(job, AcknowledgeType::Return, report(reason)).await,
        };
        let cause = Box::pin(self.supervise(&job, &mut process, asked)).await;
        let has_succeeded = matches!(&cause, Cause::Exit(Ok(status)) if status.success());
        let mut errors = process.end(has_succeeded, &self.guard).await;
        if has_succeeded && errors.is_done && self.offers_accept.swap(false, Ordering::SeqCst) {
            return EndedJob { job, verdict: None, reason: String::new() };
        }

        let exit_code = if let Cause::Exit(Ok(status)) = &cause { status.code() } else { None };
        let (kind, message) = self.judge(cause);
        let acknowledging =
            self.acknowledge(job, kind, FailureReport { message, exit_code, output: errors.tail() });
        tokio::join!(acknowledging, errors.flush()).0
    }

    /// Starts the process under the guard. Also returns the earliest start of its lock. An error is the reason for people.
    async fn start(self: &Arc<Self>, job: &Job, mut asked: Instant) -> Result<(Process, Instant), String> {
        // After a slow take, or a pause of the worker, the lock may have expired.
        while asked.elapsed() > job.lock / 2 {
            asked = tokio::select! {
                renewed = self.renew(job) => renewed.map_err(|error| format!("not started: {error}"))?,
                () = self.stop.reached(Phase::Finishing) => return Err("not started before the stop".to_owned()),
            };
        }

        let mark = fastrand::u64(..);
        let supervisor = self.clone();
        let copy = job.clone();
        let starting = async {
            self.guard.watch(mark, None, after(GUARD_PERCENT, job, asked)).await?;
            spawn_blocking(move || supervisor.launcher.start(&copy, mark)).await?
        };

        match starting.await {
            Ok(process) => Ok((process, asked)),
            Err(source) => {
                let reason = format!("not started: {source}");
                let program = self.launcher.command.first().cloned().unwrap_or_default().into();
                self.stop.fail(Phase::Finishing, CliError::JobNotStarted { program, source });
                self.guard.forget(mark).await;
                Err(reason)
            }
        }
    }

    /// Keeps the lock until the job has ended, or must be killed.
    async fn supervise(&self, job: &Job, process: &mut Process, asked: Instant) -> Cause {
        let group = process.group;
        let mut locking = pin!(self.keep_lock(job, process.mark, group, asked));
        let terminating = async {
            self.stop.reached(Phase::Terminating).await;
            signal_group(group, Signal::TERM);
            std::future::pending::<Infallible>().await
        };
        let status = tokio::select! {
            biased;
            status = process.wait() => status,
            cause = &mut locking => return cause,
            () = sleep(self.timeout) => return Cause::Timeout,
            () = self.stop.reached(Phase::Killing) => return Cause::Stop,
            never = terminating => match never {},
        };

        let doubt = status.as_ref().ok().and_then(|status| doubt_after(*status));
        let settling = async {
            process.linger().await;
            if let Some(doubt) = doubt {
                timeout(doubt, self.stop.reached(Phase::Finishing)).await.unwrap_or_default();
            }
        };

        tokio::select! {
            biased;
            // The guard may have killed the job while the worker was paused.
            cause = locking => if doubt.is_some() { cause } else { Cause::Exit(status) },
            () = settling => Cause::Exit(status),
        }
    }

    /// Renews the lock, and moves the guard's deadline. Ends only if the job must be killed.
    async fn keep_lock(&self, job: &Job, mark: u64, group: Pid, mut asked: Instant) -> Cause {
        loop {
            let renewing = async move {
                // The worker notices the end of its guard by itself.
                drop(self.guard.watch(mark, Some(group), after(GUARD_PERCENT, job, asked)).await);
                sleep_until(after(RENEW_PERCENT, job, asked)).await;
                self.renew(job).await
            };
            asked = tokio::select! {
                biased;
                () = sleep_until(after(KILL_PERCENT, job, asked)) => return Cause::Unrenewed,
                renewed = renewing => match renewed {
                    Ok(asked) => asked,
                    Err(error) => return Cause::Lost(error),
                },
            };
        }
    }

    /// Repeats a renewal until a leader answers. Returns when the confirmed attempt began.
    async fn renew(&self, job: &Job) -> Result<Instant, ClientError> {
        loop {
            let asked = Instant::now();
            match Box::pin(self.worker.renew(slice::from_ref(job))).await {
                Err(error) if is_unanswered(&error) => sleep(PAUSE).await,
                result => return result.map(|()| asked),
            }
        }
    }

    /// The acknowledgement, and its reason.
    fn judge(&self, cause: Cause) -> (AcknowledgeType, String) {
        let returned = |reason: String| (AcknowledgeType::Return, reason);
        match cause {
            Cause::Exit(Ok(status)) if status.success() => (AcknowledgeType::Accept, status.to_string()),
            Cause::Exit(Ok(status)) if self.stop.has_begun() => {
                returned(format!("{status}, during the stop"))
            }
            Cause::Exit(Ok(status)) if status.code() == Some(REJECT) => {
                (AcknowledgeType::Reject, status.to_string())
            }
            Cause::Exit(Ok(status)) => (RELEASE, status.to_string()),
            Cause::Exit(Err(error)) => (RELEASE, format!("its exit code is unknown: {error}")),
            Cause::Timeout if self.stop.has_begun() => {
                returned(format!("killed after {} s, during the stop", self.timeout.as_secs()))
            }
            Cause::Timeout => (RELEASE, format!("killed after {} s", self.timeout.as_secs())),
            Cause::Stop => returned("killed by the stop".to_owned()),
            Cause::Unrenewed => returned("killed, because its lock was not renewed in time".to_owned()),
            Cause::Lost(error) => returned(format!("killed, because its lock was not renewed: {error}")),
        }
    }

    /// Accepts a job that the loop has not accepted.
    pub(super) async fn accept(self: Arc<Self>, job: Job) -> EndedJob {
        self.acknowledge(job, AcknowledgeType::Accept, report(ExitStatus::default().to_string())).await
    }

    /// Repeats the acknowledgement until the leader answers, or until the worker ends.
    async fn acknowledge(&self, job: Job, kind: AcknowledgeType, report: FailureReport) -> EndedJob {
        let (verdict, is_failure) = match kind {
            AcknowledgeType::Accept => (JobOutcome::Accepted, false),
            AcknowledgeType::Reject => (JobOutcome::Rejected, true),
            AcknowledgeType::Release { .. } => (JobOutcome::Released, true),
            AcknowledgeType::Return | AcknowledgeType::Renew => (JobOutcome::Returned, false),
        };

        let jobs = slice::from_ref(&job);
        let mut is_repeated = false;
        let (verdict, error) = loop {
            let result = if is_failure {
                Box::pin(self.worker.fail(jobs, kind, report.clone())).await
            } else {
                Box::pin(self.worker.acknowledge(jobs, kind)).await
            };

            match result {
                Ok(()) => break (verdict, None),
                // The earlier attempt may have ended the lock. The record comes back in any case.
                Err(ClientError::LockLost { .. }) if is_repeated && kind == RELEASE => break (verdict, None),
                Err(error) if !is_unanswered(&error) => break (JobOutcome::Lost, Some(error)),
                Err(error) if self.stop.has_begun() => break (JobOutcome::Unconfirmed, Some(error)),
                Err(error) if !is_repeated => {
                    // A full standard error must hold up neither this record, nor the thread that renews other locks.
                    let text = format!("{error}; the worker keeps trying");
                    spawn_blocking(move || warn(&text));
                }
                Err(_) => {}
            }

            is_repeated = true;
            sleep(PAUSE).await;
        };
        let error = error.map(|error| format!("; {error}")).unwrap_or_default();
        EndedJob { job, verdict: Some(verdict), reason: report.message + &error }
    }
}

fn report(message: String) -> FailureReport {
    FailureReport { message, ..FailureReport::default() }
}

/// The time at which so many `percent` of a lock have passed, if it began when the worker `asked`.
fn after(percent: u32, job: &Job, asked: Instant) -> Instant {
    asked + job.lock * percent / 100
}

/// How long to wait for a stop that explains this status. `None` if the job has chosen its result.
fn doubt_after(status: ExitStatus) -> Option<Duration> {
    // A shell reports the signal of its child in the exit code.
    let signal = status.signal().or(status.code().map(|code| code - 128));
    let stops = [Signal::HUP, Signal::INT, Signal::KILL, Signal::TERM].map(|signal| Some(signal.as_raw()));
    let doubt = if stops.contains(&signal) { SIGNAL_DOUBT } else { FAILURE_DOUBT };
    (!matches!(status.code(), Some(0 | REJECT))).then_some(doubt)
}

/// Whether no leader has answered, so that the lock may still exist.
const fn is_unanswered(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::Timeout { .. }
            | ClientError::MayHaveCommitted { .. }
            | ClientError::Unreachable { .. }
            | ClientError::Untrusted { .. }
    )
}
