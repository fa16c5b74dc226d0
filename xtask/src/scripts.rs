//! Tasks that test built programs with a Python script: with real processes, network namespaces or foreign programs.
//!
//! A new task is one row in [`SCRIPTS`]. `cargo xtask NAME [--programs DIR] [ARGS]` then does this:
//!
//! 1. Without `--programs`, it builds the programs: as the tests do, or as a release for a script that measures.
//! 2. It installs the pinned Kafka clients below the target directory. `xtask/hosts/` uses them.
//! 3. It runs `python -B SCRIPT PROGRAMS ARGS` in the root of the workspace. `PROGRAMS` is the folder with `tidelog`
//!    and `tidelogd`.
//!
//! These tasks need root or programs that the gate does not install, so the gate does not run them.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::kafka_clients;
use crate::programs::{Program, Result, Workspace};
use crate::steps;

/// A task that runs a script.
pub(crate) struct Script {
    /// The name of the task.
    pub(crate) name: &'static str,
    /// The script, from the root of the workspace.
    path: &'static str,
    /// Its line in the help.
    pub(crate) about: &'static str,
    /// Whether its limits hold only for optimized programs.
    needs_release: bool,
}

/// Every such task.
pub(crate) const SCRIPTS: &[Script] = &[
    // One row for each script.
    Script {
        name: "certificates",
        path: "xtask/certificates/run.py",
        about: "revokes certificates and replaces both authorities of a real cluster under load",
        needs_release: false,
    },
    Script {
        name: "three-machines",
        path: "xtask/hosts/three_machines.py",
        about: "follows the page \"Three machines\" in network namespaces; --deb FILE takes the programs from a package",
        needs_release: false,
    },
    Script {
        name: "zones",
        path: "xtask/hosts/zones.py",
        about: "loses each of three zones under load, and checks that consumers read in their zone",
        needs_release: false,
    },
    Script {
        name: "helm",
        path: "xtask/helm/chart.py",
        about: "installs the Helm chart into a real API server, and runs its pods in network namespaces",
        needs_release: false,
    },
    Script {
        name: "upgrade",
        path: "xtask/release/upgrade.py",
        about: "rolls a loaded cluster from an older build to this one: --from COMMIT, or --from-programs DIR",
        needs_release: false,
    },
    Script {
        name: "transaction-speed",
        path: "xtask/kafka/transaction_speed.py",
        about: "compares transactions and committed reads with plain ones; --before DIR adds an older build",
        needs_release: true,
    },
    Script {
        name: "transaction-ids",
        path: "xtask/kafka/transaction_ids.py",
        about: "uses a million transactional ids once each, and checks memory and checkpoints: --ids N",
        needs_release: true,
    },
    Script {
        name: "queue-speed",
        path: "xtask/queues/speed.py",
        about: "compares a work queue with JetStream of nats-server, with 1, 10 and 100 records a fetch; --before DIR adds an older build",
        needs_release: true,
    },
    Script {
        name: "queue-jobs",
        path: "xtask/queues/jobs.py",
        about: "stops and kills workers and nodes under 20,000 jobs; exactly the failing ones must be dead letters",
        needs_release: true,
    },
    Script {
        name: "queue-delays",
        path: "xtask/queues/delays.py",
        about: "checks memory, lateness and a failover with ten million delayed records: --records N, --ascending",
        needs_release: true,
    },
    Script {
        name: "quotas",
        path: "xtask/kafka/quotas.py",
        about: "checks that quotas hold within 10 % for librdkafka and the Java client: --seconds N",
        needs_release: true,
    },
    Script {
        name: "release-sample",
        path: "xtask/release/sample.py",
        about: "records a release: a data directory, an archive, and checksums of the golden files",
        needs_release: false,
    },
];

/// The task `name`, if a script does it.
pub(crate) fn find(name: &str) -> Option<&'static Script> {
    SCRIPTS.iter().find(|script| script.name == name)
}

/// Takes the option `--programs DIR`, as an absolute path.
pub(crate) fn programs_option(options: &mut pico_args::Arguments) -> Result<Option<PathBuf>> {
    Ok(options.opt_value_from_os_str("--programs", |folder| std::path::absolute(folder))?)
}

impl Script {
    /// Runs the script on the programs in the folder `programs`. Without one, it builds them.
    pub(crate) fn run(
        &self,
        workspace: &Workspace,
        programs: Option<PathBuf>,
        arguments: &[OsString],
    ) -> Result<()> {
        let programs = match programs {
            Some(programs) => programs,
            None if self.needs_release => steps::optimized(workspace, "release")?,
            None => steps::build(workspace).map(|()| workspace.target.join("debug"))?,
        };
        workspace.run(&python(workspace, self.path, &programs)?.arguments(arguments))
    }
}

/// The command that runs the script at `path` on the folder `tested`. Installs the Kafka clients if they are missing.
pub(crate) fn python(workspace: &Workspace, path: &str, tested: &Path) -> Result<Program> {
    Ok(Program::new(kafka_clients::python(workspace)?).arguments(["-B", path]).arguments([tested]))
}
