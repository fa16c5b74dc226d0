//! Runs one program, counts the processor time of all processes that it starts, and ends them.
//!
//! `tidelog up` leaves its nodes to `init`. So the parent of a test would miss their processor
//! time, and the nodes of a killed test would slow down all later ones. Therefore each test and
//! each step of the gate runs below a supervisor, which is a second process of `xtask`:
//!
//! 1. It becomes a subreaper (`PR_SET_CHILD_SUBREAPER`), so it adopts every orphan below it.
//! 2. It reaps processes until the program has ended. It kills the program at the time limit, or when
//!    its own parent is gone. It has a process group of its own, so Ctrl-C ends only that parent.
//! 3. It kills and reaps the processes that remain.
//! 4. It prints their processor time as its last line, and exits as the program did.

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, set_child_subreaper, wait,
};

use crate::programs::{Failure, Program, Result, timed};

/// The first argument of a supervisor. The limit in seconds and the program follow.
pub(crate) const COMMAND: &str = "supervise";
/// The start of the supervisor's last line. A number of milliseconds follows.
const PROCESSOR_TIME: &str = "processor milliseconds: ";
/// The fields of `/proc/PID/stat`, counted from the one after the name.
const STAT_PARENT: usize = 1;
const STAT_CHILDREN_USER_TICKS: usize = 13;
const STAT_CHILDREN_SYSTEM_TICKS: usize = 14;

/// The time that a program has taken.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) elapsed: Duration,
    /// In user and kernel mode, of the program and of all processes below it.
    pub(crate) processor: Duration,
}

/// A program that has ended.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) status: ExitStatus,
    /// Standard output and standard error, in the order of writing.
    pub(crate) output: String,
    pub(crate) usage: Usage,
}

/// Whether the output of a program appears while it runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Output {
    Printed,
    Kept,
}

/// Runs `program` in `folder` below a supervisor, which kills it after `limit`.
pub(crate) fn run(program: &Program, folder: &Path, limit: Duration, output: Output) -> Result<Ended> {
    let supervisor = Program::xtask().arguments([COMMAND]).arguments([limit.as_secs().to_string()]);
    let (ended, elapsed) = timed(|| collect(&supervisor.running(program), folder, output));
    let (status, output, processor) = ended.map_err(|source| program.not_started(source))?;
    Ok(Ended { status, output, usage: Usage { elapsed, processor } })
}

/// Returns the status, the output and the processor time that `supervisor` reports.
fn collect(supervisor: &Program, folder: &Path, shown: Output) -> io::Result<(ExitStatus, String, Duration)> {
    let (reader, writer) = io::pipe()?;
    let mut command = supervisor.command(Some(folder));
    // The supervisor takes the end of its input for the end of this process.
    command.process_group(0).stdin(Stdio::piped());
    let mut child = command.stdout(writer.try_clone()?).stderr(writer).spawn()?;
    // The command holds the pipe open.
    drop(command);

    let mut output = String::new();
    let mut processor = Duration::ZERO;
    for line in BufReader::new(reader).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        if let Some(millis) = line.strip_prefix(PROCESSOR_TIME).and_then(|number| number.parse().ok()) {
            processor = Duration::from_millis(millis);
            continue;
        }
        if shown == Output::Printed {
            println!("{line}");
        }

        output.push_str(&line);
        output.push('\n');
    }
    Ok((child.wait()?, output, processor))
}

/// The supervisor itself. `arguments` are those after [`COMMAND`].
pub(crate) fn supervise(arguments: &[OsString]) -> Result<ExitCode> {
    let usage = || Failure::Usage { problem: format!("expected `{COMMAND} SECONDS PROGRAM [ARGS]`") };
    let [seconds, name, arguments @ ..] = arguments else { return Err(usage()) };
    let seconds = seconds.to_str().and_then(|seconds| seconds.parse().ok()).ok_or_else(usage)?;
    let mut command = std::process::Command::new(name);
    command.args(arguments).stdin(Stdio::null());
    let status = run_to_end(&mut command, Duration::from_secs(seconds));
    let status = status.map_err(|source| Program::new(name).not_started(source))?;

    if let Some(signal) = status.terminating_signal() {
        print!("\n{} was ended by signal {signal}", name.display());
    }
    println!("\n{PROCESSOR_TIME}{}", processor_time_of_children().unwrap_or_default().as_millis());
    let code = status.exit_status().and_then(|code| u8::try_from(code).ok());
    Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Returns the status of `command`. By then, no process below this one is left.
fn run_to_end(command: &mut std::process::Command, limit: Duration) -> io::Result<WaitStatus> {
    set_child_subreaper(Some(getpid()))?;
    let program = Pid::from_child(&command.spawn()?);
    std::thread::spawn(move || kill_after(limit));
    std::thread::spawn(kill_at_end_of_input);

    let status = loop {
        if let Some((ended, status)) = wait(WaitOptions::empty())?
            && ended == program
        {
            break status;
        }
    };

    // The children of a killed process become ours. `wait` fails at once if there is no child, which saves the search.
    while wait(WaitOptions::NOHANG).is_ok() && kill_children() > 0 {
        wait(WaitOptions::empty())?;
    }
    Ok(status)
}

#[expect(clippy::disallowed_methods, reason = "the time limit of a real process")]
fn kill_after(limit: Duration) {
    std::thread::sleep(limit);
    // Without a reader, `println!` would panic, and the program would stay.
    writeln!(io::stdout(), "\nno end within {} s", limit.as_secs()).unwrap_or_default();
    kill_children();
}

fn kill_at_end_of_input() {
    io::copy(&mut io::stdin(), &mut io::sink()).unwrap_or_default();
    kill_children();
}

/// Sends SIGKILL to each child of this process, and returns their number.
#[expect(clippy::disallowed_methods, reason = "only /proc lists the children of a process")]
fn kill_children() -> usize {
    let own = u64::from(std::process::id());
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    let children = processes.filter(|&process| stat_field(process, STAT_PARENT) == Some(own));
    children.filter(|&child| kill_process(child, Signal::KILL).is_ok()).count()
}

/// The processor time of all reaped children, and of the children that they have reaped.
fn processor_time_of_children() -> Option<Duration> {
    let user = stat_field(getpid(), STAT_CHILDREN_USER_TICKS)?;
    let system = stat_field(getpid(), STAT_CHILDREN_SYSTEM_TICKS)?;
    Some(Duration::from_millis((user + system) * 1_000 / rustix::param::clock_ticks_per_second()))
}

/// `None` if the process is gone.
#[expect(clippy::disallowed_methods, reason = "reads the state of a real process")]
fn stat_field(process: Pid, field: usize) -> Option<u64> {
    let stat = std::fs::read(format!("/proc/{}/stat", process.as_raw_nonzero())).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The name is in parentheses, and may contain any character.
    let (_, fields) = stat.rsplit_once(')')?;
    fields.split_whitespace().nth(field)?.parse().ok()
}
