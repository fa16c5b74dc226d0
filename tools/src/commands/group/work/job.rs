//! One job of `tidelog work`: its process, its lock and its acknowledgement.
//!
//! The process leads a process group of its own. So Ctrl-C reaches only the worker, and a kill reaches the children of the
//! process, too. The worker kills the group only before it has reaped the process, so the id cannot belong to another one.
//!
//! While the cluster does not answer, the job goes on: its lock survives a failover and a restart of all nodes. Only a
//! leader's answer shows that the lock is lost.

use std::convert::Infallible;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Stdio;
use std::slice;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustix::process::{Pid, Signal, kill_process_group};
use tidelog_client::{AcknowledgeType, ClientError, Job, Worker};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::output::warn;

/// The exit code that rejects a record: `EX_DATAERR` of `sysexits.h`.
const REJECT: i32 = 65;
const RELEASE: AcknowledgeType = AcknowledgeType::Release { delay_ms: None };
/// Longest key in the environment. Linux refuses to start a program with a variable of 128 KiB.
const KEY_BYTES_MAX: usize = 16 << 10;
/// Pause before the next attempt to reach the leader.
const PAUSE: Duration = Duration::from_millis(100);

/// How far the worker is from its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Working,
    /// Running jobs finish. The worker no longer waits for a cluster that is away.
    Finishing,
    /// Running jobs are killed, and their records returned.
    Killing,
}

/// What has become of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Accepted,
    Released,
    Rejected,
    /// The worker has killed the job at its own end. That is no failure of the record.
    Returned,
    /// The worker no longer has the lock.
    Lost,
    /// The worker has ended before the leader confirmed the result.
    Unconfirmed,
}

/// A job that is over.
pub(super) struct Ended {
    pub(super) job: Job,
    pub(super) verdict: Verdict,
    /// The cause of the verdict, for people.
    pub(super) reason: String,
}

/// What all jobs have in common.
pub(super) struct Launcher {
    pub(super) channel: String,
    pub(super) group: String,
    pub(super) command: Vec<OsString>,
    pub(super) timeout: Option<Duration>,
    /// Whether the worker needs standard output for itself. Jobs then write to standard error.
    pub(super) keeps_stdout: bool,
}

impl Launcher {
    /// Starts the process of `job`. The future supervises it, and acknowledges the record.
    pub(super) fn start(
        &self,
        job: &Job,
        worker: &Worker,
        phase: &watch::Receiver<Phase>,
    ) -> io::Result<impl Future<Output = Ended> + use<>> {
        let child = self.command(job)?.spawn()?;
        let (job, worker, phase, timeout) = (job.clone(), worker.clone(), phase.clone(), self.timeout);
        Ok(Box::pin(async move {
            let (verdict, reason) = match supervise(child, (&worker, &job), timeout, phase.clone()).await {
                Ok((kind, reason)) => acknowledge((&worker, &job), kind, reason, &phase).await,
                Err(error) => (Verdict::Lost, format!("the job was killed: {error}")),
            };
            Ended { job, verdict, reason }
        }))
    }

    fn command(&self, job: &Job) -> io::Result<Command> {
        let (program, arguments) = self.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::piped()).process_group(0).kill_on_drop(true);
        if self.keeps_stdout {
            command.stdout(io::stderr());
        }
        command.env("TIDELOG_CHANNEL", &self.channel).env("TIDELOG_GROUP", &self.group);
        command.env("TIDELOG_PARTITION", job.log.partition.to_string());
        command.env("TIDELOG_OFFSET", job.record.offset.to_string());
        command.env("TIDELOG_DELIVERY_COUNT", job.deliveries.to_string());
        let key = job.record.key.as_deref();
        let short = key.filter(|key| key.len() <= KEY_BYTES_MAX);
        for (name, value) in [
            (
                "TIDELOG_KEY",
                short.filter(|key| !key.contains(&0)).map(|key| OsStr::from_bytes(key).to_owned()),
            ),
            ("TIDELOG_KEY_BASE64", short.map(|key| STANDARD.encode(key).into())),
            ("TIDELOG_KEY_BYTES", key.map(|key| key.len().to_string().into())),
        ] {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        Ok(command)
    }
}

/// Feeds the process and renews the lock until the process has ended. Returns the acknowledgement with its reason, or the
/// error with which the lock was lost.
async fn supervise(
    mut child: Child,
    (worker, job): (&Worker, &Job),
    timeout: Option<Duration>,
    mut phase: watch::Receiver<Phase>,
) -> Result<(AcknowledgeType, String), ClientError> {
    let stdin = child.stdin.take();
    let feeding = async {
        if let Some(mut stdin) = stdin {
            // A job need not read its value.
            drop(stdin.write_all(job.record.value.as_deref().unwrap_or_default()).await);
        }
        std::future::pending::<Infallible>().await
    };
    let timeout = timeout.unwrap_or(Duration::MAX);
    let result = tokio::select! {
        biased;
        status = child.wait() => match status {
            Ok(status) if status.success() => Ok((AcknowledgeType::Accept, status.to_string())),
            Ok(status) if status.code() == Some(REJECT) => Ok((AcknowledgeType::Reject, status.to_string())),
            Ok(status) => Ok((RELEASE, status.to_string())),
            Err(error) => Ok((RELEASE, format!("its exit code is unknown: {error}"))),
        },
        never = feeding => match never {},
        error = keep_lock(worker, job) => Err(error),
        () = sleep(timeout) => Ok((RELEASE, format!("killed after {} s", timeout.as_secs()))),
        _ = phase.wait_for(|phase| *phase == Phase::Killing) => {
            Ok((AcknowledgeType::Return, "killed after a second signal".to_owned()))
        }
    };
    // The process has an id only until it is reaped.
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
        if let Err(error) = kill_process_group(pid, Signal::KILL) {
            warn(&format!("cannot kill the process group {}: {error}", pid.as_raw_pid()));
        }
        // The process may have left its group.
        drop(child.kill().await);
    }
    result
}

/// Renews the lock three times in its duration. Ends only if it is lost.
async fn keep_lock(worker: &Worker, job: &Job) -> ClientError {
    let mut pause = job.lock / 3;
    loop {
        sleep(pause).await;
        pause = match worker.renew(slice::from_ref(job)).await {
            Ok(()) => job.lock / 3,
            Err(error) if is_unanswered(&error) => PAUSE,
            Err(error) => return error,
        };
    }
}

/// Repeats the acknowledgement until the leader answers, or until the worker ends.
async fn acknowledge(
    (worker, job): (&Worker, &Job),
    kind: AcknowledgeType,
    reason: String,
    phase: &watch::Receiver<Phase>,
) -> (Verdict, String) {
    let verdict = match kind {
        AcknowledgeType::Accept => Verdict::Accepted,
        AcknowledgeType::Reject => Verdict::Rejected,
        AcknowledgeType::Release { .. } => Verdict::Released,
        AcknowledgeType::Return | AcknowledgeType::Renew => Verdict::Returned,
    };
    let mut is_repeated = false;
    loop {
        match worker.acknowledge(slice::from_ref(job), kind).await {
            Ok(()) => return (verdict, reason),
            // The earlier attempt may have ended the lock. The record comes back in any case.
            Err(ClientError::LockLost { .. }) if is_repeated && kind == RELEASE => return (verdict, reason),
            Err(error) if !is_unanswered(&error) => return (Verdict::Lost, format!("{reason}; {error}")),
            Err(error) if *phase.borrow() != Phase::Working => {
                return (Verdict::Unconfirmed, format!("{reason}; {error}"));
            }
            Err(error) if !is_repeated => warn(&format!("{error}; the worker keeps trying")),
            Err(_) => {}
        }
        is_repeated = true;
        sleep(PAUSE).await;
    }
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

#[cfg(test)]
mod tests {
    use tidelog_client::Record;
    use tidelog_wire::ids::{Generation, LogId, Offset, Partition, TimestampMs};

    use super::*;

    async fn seen(key: Option<Vec<u8>>) -> String {
        let script = r#"printf '%s %s %s' "${TIDELOG_KEY-unset}" "${TIDELOG_KEY_BASE64-unset}" "${TIDELOG_KEY_BYTES-unset}""#;
        let (channel, group, command) =
            ("c".to_owned(), "g".to_owned(), ["sh", "-c", script].map(OsString::from));
        let launcher =
            Launcher { channel, group, command: command.into(), timeout: None, keeps_stdout: false };
        let (offset, timestamp, key) = (Offset(0), TimestampMs::ZERO, key.map(Into::into));
        let record = Record { offset, timestamp, key, value: None, headers: Vec::new() };
        let log = LogId { generation: Generation(1), partition: Partition(0) };
        let job = Job { record, log, deliveries: 1, token: 1, is_suspect: false, lock: PAUSE };
        String::from_utf8_lossy(&launcher.command(&job).unwrap().output().await.unwrap().stdout).into_owned()
    }

    #[tokio::test]
    async fn no_key_keeps_a_command_from_starting() {
        assert_eq!(seen(None).await, "unset unset unset");
        assert_eq!(seen(Some(b"a\xff".to_vec())).await, "a\u{fffd} Yf8= 2");
        assert_eq!(seen(Some(b"a\0b".to_vec())).await, "unset YQBi 3");
        assert_eq!(seen(Some(vec![b'k'; 200_000])).await, "unset unset 200000");
    }
}
