//! The tasks of `testing/system`, which test built programs with real processes and the programs of others.
//!
//! A new task is one row in [`TASKS`]. `cargo xtask NAME [--programs DIR] [ARGS]` then does this:
//!
//! 1. Without `--programs`, it builds the programs: as the tests do, or as a release for a task that measures.
//! 2. It installs the packages that `pyproject.toml` pins, into a virtual environment below the target directory.
//! 3. It runs the command of the row in the root of the workspace, with the programs and `ARGS`.
//!
//! Not here: the options, and all other programs that a test installs (`conftest.py`, `harness/install.py`).

use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};

use crate::programs::{Failure, Program, Result, Workspace};
use crate::steps;

const PROJECT: &str = "testing/system/pyproject.toml";
const PROJECT_TEXT: &str = include_str!("../../system/pyproject.toml");
/// The folders that ruff checks.
const SOURCES: [&str; 3] = ["testing/system", "packaging", "examples"];

/// How a task gets its programs, and starts its command.
#[derive(Clone, Copy)]
enum Kind {
    /// Tests that run one after the other, with their output.
    Serial,
    /// So many tests run at a time, because they mostly wait.
    Parallel(u8),
    /// The same, in namespaces that no process survives. Needs root.
    Isolated(u8),
    /// Tests whose limits hold only for a release build.
    Measurement,
    /// A measurement for readers, with the build that they get in our packages.
    Comparison,
    /// Tests of the files of `cargo xtask package`, or of their release. They need no build.
    Packages,
    /// A module of Python that is no test.
    Module,
}

pub(crate) struct Task {
    pub(crate) name: &'static str,
    kind: Kind,
    /// Below `testing/system`, separated by spaces.
    paths: &'static str,
    /// Its line in the help.
    pub(crate) about: &'static str,
}

const fn task(name: &'static str, kind: Kind, paths: &'static str, about: &'static str) -> Task {
    Task { name, kind, paths, about }
}

#[rustfmt::skip]
pub(crate) const TASKS: &[Task] = &[
    task("kafka-clients", Kind::Parallel(8), "clients", "run real Kafka clients; --quick only those of the gate"),
    task("kafka-leader-changes", Kind::Serial, "kafka/test_leader_changes.py", "change leaders under producers"),
    task("kafka-silent-leader", Kind::Serial, "kafka/test_silent_leader.py", "drop all packets of a leader under five clients"),
    task("kafka-rolling-restart", Kind::Serial, "kafka/test_rolling_restart.py", "restart nodes under consumer groups"),
    task("kafka-differences", Kind::Serial, "differences", "compare answers with Apache Kafka: --seed, --sequences"),
    task("kafka-suite", Kind::Parallel(5), "kafka/test_librdkafka.py", "run librdkafka's own tests"),
    task("accounts", Kind::Serial, "conditions/test_accounts.py", "let the examples in Rust and Python compete under `tidelog dev`"),
    task("first-steps", Kind::Serial, "pages", "run the commands of README and of \"A first cluster\" as they are printed"),
    task("linearizability", Kind::Serial, "conditions/test_counter.py", "raise a counter over all front-ends while leaders are killed"),
    task("mirror", Kind::Parallel(4), "mirror", "move clients between two clusters; --quick only the story of the gate"),
    task("encryption", Kind::Serial, "encryption", "enable, rotate and retire keys, and search all files; --quick for the gate"),
    task("faults", Kind::Parallel(4), "faults", "provoke faults; verdict, alerts and doctor must see and heal them"),
    task("file-systems", Kind::Isolated(3), "disks", "cut the power of ext4, XFS and btrfs, and fail, damage and fill them"),
    task("monitoring", Kind::Serial, "monitoring/test_queries.py monitoring/test_traces.py", "check alerts, dashboard and traces"),
    task("console", Kind::Serial, "console", "test the console in headless Chromium, and save screenshots"),
    task("http-reading", Kind::Serial, "http/test_reading.py", "read and work over HTTP; run schemathesis"),
    task("stores", Kind::Serial, "stores", "archive and restore with real object stores"),
    task("schemas", Kind::Serial, "schemas", "show and search the records of real serializers"),
    task("certificates", Kind::Serial, "certificates", "revoke certificates and replace both authorities under load"),
    task("tokens", Kind::Serial, "logins/test_tokens.py", "send good and bad tokens over SASL and HTTP"),
    task("logins", Kind::Parallel(3), "logins", "log in six clients, a mirror and Chromium at a real OIDC provider"),
    task("scale-out", Kind::Serial, "scaling", "grow a loaded cluster from three nodes to nine, and shrink it to five"),
    task("three-machines", Kind::Serial, "hosts/test_three_machines.py", "follow the page \"Three machines\" with systemd and ssh"),
    task("zones", Kind::Serial, "hosts/test_zones.py", "lose each of three zones under load"),
    task("helm", Kind::Serial, "helm", "run the Helm chart in a real Kubernetes, with mistakes and their corrections"),
    task("upgrade", Kind::Serial, "release", "stop a loaded cluster of an older build, and start it with this one: --from COMMIT"),
    task("links", Kind::Measurement, "links", "run a loaded cluster on full, lossy and reordering links"),
    task("queue-jobs", Kind::Measurement, "queues/test_jobs.py", "kill workers and nodes under 20,000 jobs"),
    task("queue-delays", Kind::Measurement, "queues/test_delays.py", "deliver ten million delayed records"),
    task("queue-speed", Kind::Measurement, "queues/test_speed.py", "compare a work queue with JetStream"),
    task("transaction-ids", Kind::Measurement, "transactions/test_ids.py", "use a million transactional ids"),
    task("transaction-speed", Kind::Measurement, "transactions/test_speed.py", "measure what transactions cost"),
    task("http-retries", Kind::Measurement, "http/test_retries.py", "kill nodes under 10,000 repeated appends over HTTP"),
    task("http-speed", Kind::Measurement, "http/test_speed.py", "compare batches over HTTP with those of Kafka"),
    task("dev-speed", Kind::Measurement, "kafka/test_dev_speed.py", "compare the start of `tidelog dev` with that of Apache Kafka"),
    task("search-speed", Kind::Measurement, "kafka/test_search_speed.py", "compare a search with kcat and grep"),
    task("encryption-speed", Kind::Measurement, "encryption/test_speed.py", "compare an encrypted cluster with a plain one"),
    task("mirror-speed", Kind::Measurement, "mirror/test_speed.py", "measure a mirror: -k large, single, lag or idle"),
    task("request-cost", Kind::Measurement, "kafka/test_request_cost.py", "count instructions, allocations and system calls"),
    task("serial-share", Kind::Measurement, "kafka/test_serial_share.py", "measure the work that more cores cannot share"),
    task("quotas", Kind::Measurement, "kafka/test_quotas.py", "check that quotas hold within 10 %"),
    task("memory", Kind::Measurement, "kafka/test_memory.py", "hold 10,000 connections and 60 consumers in 512 MiB"),
    task("monitoring-cost", Kind::Measurement, "monitoring/test_cost.py", "watch 10,000 partitions"),
    task("compare", Kind::Comparison, "compare", "measure beside Apache Kafka, and draw the chart: --parts, --rounds, --seconds"),
    task("package-check", Kind::Packages, "package/test_debian.py package/test_image.py package/test_systemd.py", "install and run the packages and the image"),
    task("publishing", Kind::Packages, "package/test_publishing.py", "publish stand-ins for the packages, with a local registry"),
    task("release-sample", Kind::Module, "release.sample", "record a release: its data, and checksums of golden files"),
];

impl Task {
    /// Runs the task on the programs in the folder `programs`. Without one, it builds them.
    pub(crate) fn run(
        &self,
        workspace: &Workspace,
        programs: Option<PathBuf>,
        arguments: &[OsString],
    ) -> Result<()> {
        let &Self { name, kind, paths, .. } = self;
        let programs = match (programs, kind) {
            (Some(programs), _) => programs,
            (None, Kind::Packages) => workspace.target.join(steps::PACKAGES),
            (None, Kind::Measurement) => steps::optimized(workspace, "release")?,
            (None, Kind::Comparison) => steps::optimized(workspace, "dist")?,
            (None, _) => steps::build(workspace).map(|()| workspace.target.join("debug"))?,
        };

        let python = python(workspace, name)?;
        let program = if matches!(kind, Kind::Isolated(_)) {
            let namespaces = ["--net", "--pid", "--mount-proc", "--kill-child"];
            Program::new("unshare").arguments(namespaces).arguments([python])
        } else {
            Program::new(python)
        };

        let pytest = format!(
            "pytest --config-file={PROJECT} testing/system/{}",
            paths.replace(' ', " testing/system/")
        );
        let line = match kind {
            Kind::Serial | Kind::Measurement | Kind::Comparison | Kind::Packages => pytest,
            Kind::Parallel(count) | Kind::Isolated(count) => {
                format!("{pytest} -n{count} --maxschedchunk=1 --capture=fd -raP")
            }
            Kind::Module => format!("system.{paths}"),
        };

        let program = program
            .variable("PYTHONDONTWRITEBYTECODE", "1")
            .variable("PYTHONPATH", "testing")
            .variable("CARGO_TARGET_DIR", &workspace.target);
        let programs = format!("--programs={}", programs.display());
        workspace.run(
            &program.arguments(["-m"]).arguments(line.split(' ')).arguments([programs]).arguments(arguments),
        )
    }
}

/// Lints the Python, and checks its formatting.
pub(crate) fn ruff(workspace: &Workspace) -> Result<()> {
    let python = python(workspace, "ruff")?;
    [["check", "--no-fix"], ["format", "--check"]].into_iter().try_for_each(|command| {
        let ruff = Program::new(&python).arguments(["-m", "ruff"]).arguments(command);
        workspace.run(&ruff.arguments(["--no-cache", "--config", PROJECT]).arguments(SOURCES))
    })
}

/// Returns the Python of the virtual environment, which then has the packages that `task` needs.
fn python(workspace: &Workspace, task: &str) -> Result<PathBuf> {
    let folder = workspace.folder(Path::new("system"))?;
    let _installing = lock(&folder.join("python.lock"))?;
    let environment = folder.join("python");
    let python = environment.join("bin/python");
    let pip = || {
        let pip = Program::new(&python).arguments(["-m", "pip", "--disable-pip-version-check", "install"]);
        pip.arguments(pinned("base").chain(pinned(task)))
    };

    // Without the network, this succeeds if all versions are there.
    if !workspace.succeeds(&pip().arguments(["--no-index"])) {
        workspace.run(&Program::new("python3").arguments(["-m", "venv"]).arguments([&environment]))?;
        workspace.run(&pip())?;
    }
    Ok(python)
}

/// Waits until no other task holds the file `path`. Steps of the gate run side by side, and pip has no lock.
#[expect(clippy::disallowed_methods, reason = "a lock file below the target directory")]
fn lock(path: &Path) -> Result<File> {
    let locked = File::create(path).and_then(|file| file.lock().map(|()| file));
    locked.map_err(|source| Failure::Write { path: path.to_owned(), source })
}

/// The packages of a dependency group. Unlike `pip --group`, this accepts a task without a group.
fn pinned(group: &str) -> impl Iterator<Item = &'static str> + use<> {
    let list = PROJECT_TEXT.split_once(&format!("\n{group} = [")).and_then(|(_, rest)| rest.split_once(']'));
    list.map_or("", |(list, _)| list).split('"').skip(1).step_by(2)
}
