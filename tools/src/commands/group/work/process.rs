//! The processes of one job: their input, their error output and their end.
//!
//! The record is in sealed files in memory before the job starts. So a job never reads a part of it, whatever happens to the
//! worker.
//!
//! The first process leads a process group of its own. So Ctrl-C reaches only the worker, and a kill reaches the children,
//! too. The worker kills the group right after it has reaped that process, or [`LINGER`] later. The kernel assigns ids in a
//! cycle, so another group would get this one only after all others were used in that time.
//!
//! Not here: locks and results (`job`).

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use rustix::io::{Errno, FdFlags, fcntl_dupfd_cloexec, fcntl_setfd, ioctl_fionread};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process_group, setrlimit};
use tidelog_client::{Job, Record};
use tidelog_messages::protocol::FAILURE_OUTPUT_BYTES_MAX;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Stderr};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;

use super::guard::{Guard, MARK};
use crate::commands::consume::format::RecordLine;
use crate::output::warn;

/// Longest key or header in the environment. Linux refuses to start a program with a variable of 128 KiB.
const VARIABLE_BYTES_MAX: usize = 16 << 10;
/// Most bytes of all headers in the environment, and their largest number.
const HEADERS_BYTES_MAX: usize = 32 << 10;
const HEADERS_MAX: usize = 256;
const HEADER: &str = "TIDELOG_HEADER_";
/// How long children may keep the error output open after the first process has ended. A `tee` needs a moment.
const LINGER: Duration = Duration::from_secs(1);
/// Most bytes of one read of the error output.
const READ_BYTES: u64 = 16 << 10;

/// Held while a job starts. Another job that started then would inherit its record.
static STARTING: Mutex<()> = Mutex::new(());

/// What the processes of all jobs have in common.
pub(super) struct Launcher {
    pub(super) channel: String,
    pub(super) group: String,
    pub(super) command: Vec<OsString>,
    /// Whether the worker needs standard output for itself. Jobs then write to standard error.
    pub(super) keeps_stdout: bool,
}

/// Raises the limit of open files, if it is too low for so many `jobs`. Each needs two.
pub(super) fn allow_files_for(jobs: u32) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let needed = 2 * u64::from(jobs) + 256;
    if current.is_some_and(|current| current < needed) {
        let current = Some(needed.min(maximum.unwrap_or(needed)));
        // If this fails, a job cannot start, and its error names the limit.
        setrlimit(Resource::Nofile, Rlimit { current, maximum }).unwrap_or_default();
    }
}

impl Launcher {
    /// Starts the first process of `job`. Blocks until its program is loaded.
    pub(super) fn start(&self, job: &Job, mark: u64) -> io::Result<Process> {
        let starting = STARTING.lock();
        let (mut command, record) = self.command(job)?;
        fcntl_setfd(&record, FdFlags::empty())?;

        let child = command.env(MARK, mark.to_string()).spawn();
        drop((record, starting));
        let mut child = child?;
        let group =
            child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).ok_or(io::ErrorKind::NotFound)?;
        let pipe = child.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let errors = ErrorOutput {
            pipe,
            ours: tokio::io::stderr(),
            unsent: Vec::new(),
            tail: Vec::new(),
            is_done: false,
        };
        Ok(Process { child, group, mark, errors })
    }

    /// The command, and the file that `TIDELOG_RECORD` names.
    fn command(&self, job: &Job) -> io::Result<(Command, OwnedFd)> {
        let (program, arguments) = self.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let partition = job.log.partition;
        let record = &job.record;
        let mut line = serde_json::to_vec(&RecordLine { partition, record })?;
        line.push(b'\n');

        // Shell scripts use the numbers below 10.
        let file = fcntl_dupfd_cloexec(sealed(&line)?, 10)?;
        let mut command = Command::new(program);
        command.args(arguments).process_group(0).kill_on_drop(true);
        command.stdin(sealed(record.value.as_deref().unwrap_or_default())?).stderr(Stdio::piped());
        if self.keeps_stdout {
            command.stdout(io::stderr());
        }

        command.env("TIDELOG_CHANNEL", &self.channel).env("TIDELOG_GROUP", &self.group);
        command.env("TIDELOG_PARTITION", partition.to_string());
        command.env("TIDELOG_OFFSET", record.offset.to_string());
        command.env("TIDELOG_TIMESTAMP", record.timestamp.0.to_string());
        command.env("TIDELOG_DELIVERY_COUNT", job.deliveries.to_string());
        command.env("TIDELOG_RECORD", format!("/proc/self/fd/{}", file.as_raw_fd()));

        for (name, value) in variables(record) {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        Ok((command, file))
    }
}

/// The variables for the key and the headers. A later one replaces an earlier one, and `None` removes it.
fn variables(record: &Record) -> Vec<(OsString, Option<OsString>)> {
    let text = |bytes: &[u8]| (!bytes.contains(&0)).then(|| OsStr::from_bytes(bytes).to_owned());
    let key = record.key.as_deref();
    let short = key.filter(|key| key.len() <= VARIABLE_BYTES_MAX);
    let mut variables = vec![
        ("TIDELOG_KEY".into(), short.and_then(text)),
        ("TIDELOG_KEY_BASE64".into(), short.map(|key| STANDARD.encode(key).into())),
        ("TIDELOG_KEY_BYTES".into(), key.map(|key| key.len().to_string().into())),
    ];

    // The worker itself may be a job.
    let inherited = std::env::vars_os().filter(|(name, _)| name.as_bytes().starts_with(HEADER.as_bytes()));
    variables.extend(inherited.map(|(name, _)| (name, None)));

    let mut left = HEADERS_BYTES_MAX;
    for header in record.headers.iter().rev().take(HEADERS_MAX).rev() {
        let letter = |byte: &u8| if byte.is_ascii_alphanumeric() { byte.to_ascii_uppercase() } else { b'_' };
        let name: String = HEADER.chars().chain(header.key.iter().map(letter).map(char::from)).collect();
        let fits = |value: &&[u8]| name.len() + value.len() <= left.min(VARIABLE_BYTES_MAX);
        let value = header.value.as_deref().filter(fits).and_then(text);
        left -= value.as_ref().map_or(0, |value| name.len() + value.len());
        variables.push((name.into(), value));
    }
    variables
}

/// A file in memory that nobody can change.
fn sealed(bytes: &[u8]) -> io::Result<File> {
    let mut file = File::from(memfd_create("record", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
    file.write_all(bytes)?;
    file.rewind()?;
    fcntl_add_seals(&file, SealFlags::WRITE | SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
    Ok(file)
}

/// The first process of a job.
pub(super) struct Process {
    child: Child,
    pub(super) group: Pid,
    pub(super) mark: u64,
    errors: ErrorOutput,
}

impl Process {
    /// Passes the error output on until the first process has ended.
    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        tokio::select! {
            status = self.child.wait() => status,
            () = self.errors.forward() => self.child.wait().await,
        }
    }

    /// Passes the error output of the remaining children on, for at most [`LINGER`].
    pub(super) async fn linger(&mut self) {
        timeout(LINGER, self.errors.forward()).await.unwrap_or_default();
    }

    /// Kills all that is left of the job. The search for its mark is slow, so a clean success goes without it.
    pub(super) async fn end(mut self, has_succeeded: bool, guard: &Guard) -> ErrorOutput {
        signal_group(self.group, Signal::KILL);
        if !(has_succeeded && self.errors.is_done) {
            guard.kill_marked(self.mark).await;
            // The process may have left its group and cleared its environment.
            drop(self.child.kill().await);
        }
        guard.forget(self.mark).await;
        self.errors.read_rest().await;
        self.errors
    }
}

/// Signals all processes of a group, which may be empty.
pub(super) fn signal_group(group: Pid, signal: Signal) {
    match kill_process_group(group, signal) {
        Ok(()) | Err(Errno::SRCH) => {}
        Err(error) => warn(&format!("cannot signal the process group {}: {error}", group.as_raw_pid())),
    }
}

/// Copies the standard error of a job to ours, and keeps its end. If our reader is slow, the job waits.
pub(super) struct ErrorOutput {
    pipe: ChildStderr,
    ours: Stderr,
    unsent: Vec<u8>,
    tail: Vec<u8>,
    /// Whether all processes have closed the pipe, and all their output is written.
    pub(super) is_done: bool,
}

impl ErrorOutput {
    /// Copies until the pipe ends. Callers may cancel it.
    async fn forward(&mut self) {
        while !self.is_done {
            self.flush().await;
            self.is_done = self.read(READ_BYTES).await == 0;
        }
    }

    /// Reads what the pipe has now. It does not wait for the end, because a process may have escaped the kill.
    async fn read_rest(&mut self) {
        let mut left = ioctl_fionread(&self.pipe).unwrap_or(0);
        while left > 0 {
            match self.read(left).await {
                0 => return,
                bytes => left -= bytes,
            }
        }
    }

    /// Returns the number of bytes, and 0 at the end.
    async fn read(&mut self, bytes_max: u64) -> u64 {
        let start = self.unsent.len();
        self.unsent.reserve(bytes_max.try_into().unwrap_or(0));
        let bytes = (&mut self.pipe).take(bytes_max).read_buf(&mut self.unsent).await.unwrap_or(0);
        self.tail.extend_from_slice(self.unsent.get(start..).unwrap_or_default());
        self.tail.drain(..self.tail.len().saturating_sub(FAILURE_OUTPUT_BYTES_MAX));
        bytes.try_into().unwrap_or(0)
    }

    /// Writes all that was read. Drops it if our standard error fails.
    pub(super) async fn flush(&mut self) {
        while !self.unsent.is_empty() {
            let written = self.ours.write(&self.unsent).await.ok().filter(|bytes| *bytes > 0);
            self.unsent.drain(..written.unwrap_or(self.unsent.len()));
        }
        // Without any output, a flush would only wake a thread.
        if !self.tail.is_empty() {
            drop(self.ours.flush().await);
        }
    }

    /// The last bytes, as text.
    pub(super) fn tail(&self) -> String {
        String::from_utf8_lossy(&self.tail).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::{Value, json};
    use tidelog_wire::ids::{Generation, LogId, Offset, Partition, TimestampMs};
    use tidelog_wire::records::RecordHeader;

    use super::*;

    fn record(key: Option<Vec<u8>>) -> Record {
        let offset = Offset(0);
        let timestamp = TimestampMs(1_500);
        let key = key.map(Into::into);
        Record { offset, timestamp, key, value: None, headers: Vec::new() }
    }

    /// What a script prints for `record`.
    async fn seen(record: Record, script: &str) -> String {
        let command = ["sh", "-c", script].map(OsString::from).into();
        let launcher =
            Launcher { channel: "c".to_owned(), group: "g".to_owned(), command, keeps_stdout: false };
        let log = LogId { generation: Generation(1), partition: Partition(0) };
        let job = Job { record, log, deliveries: 1, token: 1, jobs_max: None, lock: LINGER };
        let (mut command, file) = launcher.command(&job).unwrap();
        fcntl_setfd(&file, FdFlags::empty()).unwrap();
        String::from_utf8_lossy(&command.output().await.unwrap().stdout).into_owned()
    }

    #[tokio::test]
    async fn no_key_keeps_a_command_from_starting() {
        let script = r#"printf '%s %s %s' "${TIDELOG_KEY-unset}" "${TIDELOG_KEY_BASE64-unset}" "${TIDELOG_KEY_BYTES-unset}""#;
        let seen = |key| seen(record(key), script);
        assert_eq!(seen(None).await, "unset unset unset");
        assert_eq!(seen(Some(b"a\xff".to_vec())).await, "a\u{fffd} Yf8= 2");
        assert_eq!(seen(Some(b"a\0b".to_vec())).await, "unset YQBi 3");
        assert_eq!(seen(Some(vec![b'k'; 200_000])).await, "unset unset 200000");
    }

    #[tokio::test]
    async fn a_job_gets_binary_large_and_repeated_headers() {
        let large = "x".repeat(200_000);
        let headers: [(&str, &[u8]); 4] =
            [("trace-id", b"1"), ("trace-id", b"2"), ("raw", b"\0\xff"), ("large", large.as_bytes())];
        let header = |(key, value): (&'static str, _)| RecordHeader {
            key: key.into(),
            value: Some(Bytes::copy_from_slice(value)),
        };
        let record = Record { headers: headers.map(header).into(), ..record(None) };
        let script = r#"echo $TIDELOG_TIMESTAMP $TIDELOG_HEADER_TRACE_ID ${TIDELOG_HEADER_RAW-unset} \
            ${TIDELOG_HEADER_LARGE-unset}; cat "$TIDELOG_RECORD""#;

        let seen = seen(record, script).await;

        let (variables, file) = seen.split_once('\n').unwrap();
        assert_eq!(variables, "1500 2 unset unset");
        let expected = json!([
            { "key": "trace-id", "value": "1" },
            { "key": "trace-id", "value": "2" },
            { "key": "raw", "value_base64": "AP8=" },
            { "key": "large", "value": large },
        ]);
        assert_eq!(serde_json::from_str::<Value>(file).unwrap()["headers"], expected);
    }
}
