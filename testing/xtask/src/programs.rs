//! Starts the programs that the tasks need, and finds the workspace.
//!
//! A task prints each command to standard error before it runs it, so that you can repeat it. It
//! also passes the output of the command through.
//!
//! `cargo run` sets environment variables that some build scripts watch. Child processes do not
//! inherit them; otherwise each task would rebuild `ring`.
//!
//! Not here: programs with a time limit, whose processor time counts ([`crate::supervisor`]).

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Beginnings of the variables that `cargo run` sets and that build scripts of dependencies watch.
const CARGO_RUN_VARIABLES: [&str; 2] = ["CARGO_MANIFEST_", "CARGO_PKG_"];

/// The result of a step of a task.
pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

/// Why a task failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command line is invalid. Nothing was started.
    Usage { problem: String },
    /// This program was not started by cargo.
    NotByCargo,
    /// A program could not be started.
    Start { command: String, source: io::Error },
    /// A program exited with a failure.
    Exit { command: String, status: ExitStatus },
    /// Cargo printed a message about a build that this program cannot read. No test has run.
    CargoMessage { line: String },
    /// Tests have failed. Their names were printed before.
    Tests { failed: usize },
    /// The system lacks these packages. Nothing was started.
    Missing { packages: String },
    /// These toolchains are missing or too old. Nothing was started.
    Toolchains { names: String },
    /// A file of the repository could not be read.
    Read { path: PathBuf, source: io::Error },
    /// A file or folder could not be written.
    Write { path: PathBuf, source: io::Error },
    /// A tag does not name the version of the crates. Nothing was published.
    Tag { found: String, expected: &'static str },
    /// The named fuzz target does not exist.
    NoTarget { known: String },
    /// A fuzz target reported success without executing an input.
    NothingExecuted,
    /// The tree breaks rules. The findings were printed before.
    Findings { count: usize },
    /// Steps of the gate, or fuzz targets, failed. The table shows which.
    Gate { count: usize, total: usize },
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Usage { problem } => write!(out, "{problem}; `cargo xtask --help` lists all tasks"),
            Self::NotByCargo => {
                write!(out, "cannot find the workspace; start this program with `cargo xtask`")
            }
            Self::Start { command, source } => {
                write!(out, "cannot start `{command}`: {source}; check that it is installed and on the PATH")
            }
            Self::Exit { command, status } => write!(out, "`{command}` failed ({status})"),
            Self::CargoMessage { line } => {
                write!(
                    out,
                    "cannot read this message of cargo; `cargo test --workspace` runs the tests too: {line}"
                )
            }
            Self::Tests { failed } => {
                write!(out, "{failed} tests failed; `cargo xtask test NAME` repeats one")
            }
            Self::Missing { packages } => {
                write!(
                    out,
                    "these packages of Debian are missing: {packages}; as root, `--install` installs them"
                )
            }
            Self::Toolchains { names } => {
                write!(out, "these toolchains are missing or too old: {names}; install them on the PATH")
            }
            Self::Read { path, source } => write!(out, "cannot read {}: {source}", path.display()),
            Self::Write { path, source } => write!(out, "cannot write {}: {source}", path.display()),
            Self::Tag { found, expected } => {
                write!(out, "the tag is `{found}`, and Cargo.toml needs `{expected}`; correct one of them")
            }
            Self::NoTarget { known } => write!(out, "unknown fuzz target; the targets are {known}"),
            Self::NothingExecuted => write!(out, "no input was executed; see the messages above"),
            Self::Findings { count } => write!(out, "{count} findings; see the list above"),
            Self::Gate { count, total } => {
                write!(
                    out,
                    "{count} of {total} steps failed; the table above names the command to repeat each"
                )
            }
        }
    }
}

impl From<pico_args::Error> for Failure {
    fn from(error: pico_args::Error) -> Self {
        Self::Usage { problem: error.to_string() }
    }
}

impl Failure {
    /// The exit code of the program that failed, or 1.
    pub(crate) fn exit_code(&self) -> u8 {
        let code = if let Self::Exit { status, .. } = self { status.code() } else { None };
        code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
    }
}

/// The folders of the workspace and of its build products.
pub(crate) struct Workspace {
    /// The folder of the root `Cargo.toml`.
    pub(crate) root: PathBuf,
    pub(crate) target: PathBuf,
}

impl Workspace {
    /// Derives the root from `CARGO_MANIFEST_DIR`, and the target directory from the path of this
    /// program, `TARGET/debug/xtask`.
    #[expect(clippy::disallowed_methods, reason = "cargo passes the folder of this crate in a variable")]
    pub(crate) fn find() -> Result<Self> {
        let package = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from).ok_or(Failure::NotByCargo)?;
        let root = package.ancestors().nth(2).ok_or(Failure::NotByCargo)?;
        let program = std::env::current_exe().map_err(|_| Failure::NotByCargo)?;
        let target = program.ancestors().nth(2).ok_or(Failure::NotByCargo)?;
        Ok(Self { root: root.to_owned(), target: target.to_owned() })
    }

    /// The program that runs a task of this workspace. Spaces separate its name and its arguments.
    pub(crate) fn task(&self, line: &str) -> Program {
        Program::xtask()
            .arguments(line.split(' '))
            .variable("CARGO_MANIFEST_DIR", self.root.join("testing/xtask"))
    }

    /// Runs `program` in the root of the workspace and passes its output through.
    pub(crate) fn run(&self, program: &Program) -> Result<()> {
        eprintln!("$ {}", program.command_line());
        let status =
            program.command(Some(&self.root)).status().map_err(|source| program.not_started(source))?;
        if status.success() { Ok(()) } else { Err(program.failed(status)) }
    }

    /// Like [`Self::run`], but returns the program's standard output instead of printing it.
    pub(crate) fn read(&self, program: &Program) -> Result<String> {
        eprintln!("$ {}", program.command_line());
        let ended = program.command(Some(&self.root)).stderr(Stdio::inherit()).output();
        let ended = ended.map_err(|source| program.not_started(source))?;
        if !ended.status.success() {
            return Err(program.failed(ended.status));
        }
        Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
    }

    /// Like [`Self::run`], but also returns the program's standard error, even if the program
    /// fails. Prints it when the program has ended, so that several can run at the same time.
    pub(crate) fn run_and_capture(&self, program: &Program) -> Result<(String, Option<Failure>)> {
        eprintln!("$ {}", program.command_line());
        let ended = program.command(Some(&self.root)).stdout(Stdio::inherit()).output();
        let ended = ended.map_err(|source| program.not_started(source))?;
        let errors = String::from_utf8_lossy(&ended.stderr).into_owned();
        eprint!("{errors}");
        Ok((errors, (!ended.status.success()).then(|| program.failed(ended.status))))
    }

    /// Creates the folder `path` below the target directory and returns its full path.
    #[expect(
        clippy::disallowed_methods,
        reason = "creates a folder for the data of a task, below the target directory"
    )]
    pub(crate) fn folder(&self, path: &Path) -> Result<PathBuf> {
        let path = self.target.join(path);
        match std::fs::create_dir_all(&path) {
            Ok(()) => Ok(path),
            Err(source) => Err(Failure::Write { path, source }),
        }
    }

    /// Whether `program` runs and succeeds. Discards its output.
    pub(crate) fn succeeds(&self, program: &Program) -> bool {
        program.output(Some(&self.root)).is_ok()
    }
}

/// A command line and its environment variables.
pub(crate) struct Program {
    name: OsString,
    arguments: Vec<OsString>,
    variables: Vec<(&'static str, OsString)>,
}

impl Program {
    pub(crate) fn new(name: impl AsRef<OsStr>) -> Self {
        Self { name: name.as_ref().to_owned(), arguments: Vec::new(), variables: Vec::new() }
    }

    /// The running `xtask`. A build may have replaced its file meanwhile.
    pub(crate) fn xtask() -> Self {
        Self::new(format!("/proc/{}/exe", std::process::id()))
    }

    pub(crate) fn arguments<I: IntoIterator<Item: AsRef<OsStr>>>(mut self, arguments: I) -> Self {
        self.arguments.extend(arguments.into_iter().map(|argument| argument.as_ref().to_owned()));
        self
    }

    pub(crate) fn variable(mut self, name: &'static str, value: impl AsRef<OsStr>) -> Self {
        self.variables.push((name, value.as_ref().to_owned()));
        self
    }

    /// This program with `inner` as its last arguments, as `nice` takes a program.
    pub(crate) fn running(mut self, inner: &Self) -> Self {
        self.variables.extend(inner.variables.iter().cloned());
        self.arguments([&inner.name]).arguments(&inner.arguments)
    }

    /// Runs the program and returns its standard output.
    pub(crate) fn output(&self, folder: Option<&Path>) -> Result<Vec<u8>> {
        let output = self
            .command(folder)
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .output()
            .map_err(|source| self.not_started(source))?;
        if output.status.success() { Ok(output.stdout) } else { Err(self.failed(output.status)) }
    }

    pub(crate) fn command(&self, folder: Option<&Path>) -> Command {
        let mut command = Command::new(&self.name);
        command.args(&self.arguments);
        for (name, _) in std::env::vars_os() {
            let is_named = |start| name.to_string_lossy().starts_with(start);
            if name == "CARGO" || CARGO_RUN_VARIABLES.into_iter().any(is_named) {
                command.env_remove(name);
            }
        }

        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        if let Some(folder) = folder {
            command.current_dir(folder);
        }
        command
    }

    fn command_line(&self) -> String {
        let mut line = String::new();
        for (name, value) in &self.variables {
            let value = value.to_string_lossy();
            let quote = if value.contains(' ') { "'" } else { "" };
            line.push_str(&format!("{name}={quote}{value}{quote} "));
        }

        line.push_str(&self.name.to_string_lossy());
        for argument in &self.arguments {
            line.push(' ');
            line.push_str(&argument.to_string_lossy());
        }
        line
    }

    pub(crate) fn not_started(&self, source: io::Error) -> Failure {
        Failure::Start { command: self.command_line(), source }
    }

    fn failed(&self, status: ExitStatus) -> Failure {
        Failure::Exit { command: self.command_line(), status }
    }
}

/// The processors that this process may use.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs `work` and returns its result and duration.
#[expect(clippy::disallowed_methods, reason = "the tables show the duration of each step")]
pub(crate) fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let started = Instant::now();
    let result = work();
    (result, started.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `cargo xtask chaos` once exited with 1 for every failure. A caller could not distinguish
    /// lost data from a machine on which the test cannot run.
    #[test]
    fn a_task_exits_with_the_code_of_its_program() {
        let workspace = Workspace { root: ".".into(), target: "target".into() };
        let exit_code = |script: &str| {
            workspace.run(&Program::new("sh").arguments(["-c", script])).unwrap_err().exit_code()
        };
        assert_eq!((exit_code("exit 3"), exit_code("kill -9 $$")), (3, 1));
        assert_eq!(Failure::NothingExecuted.exit_code(), 1);
    }
}
