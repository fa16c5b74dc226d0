//! Checks what operators connect to a cluster: Prometheus with the rules and the dashboard of `monitoring/`, and a
//! receiver of traces. Also measures what that costs a large cluster.
//!
//! The scripts are in `xtask/monitoring/`. They need Debian's package `prometheus`, and the server is compiled once
//! more with the feature `otlp`. So only `verify --long` runs them.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::kafka_clients;
use crate::programs::{Program, Result, Workspace};
use crate::steps::{self, cargo};

const REQUIREMENTS: &str = "xtask/monitoring/requirements.txt";
const TRACED: [&str; 5] = ["--locked", "--package", "tidelog-frontends", "--features", "otlp"];

/// Runs both checks.
pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    steps::build(workspace)?;
    workspace.run(&script(workspace, "queries.py", &workspace.target.join("debug/tidelog"))?)?;
    // In a directory of its own, so that it does not replace the server of the other steps.
    let target = workspace.folder(Path::new("otlp"))?;
    let traced =
        |command| cargo([command]).arguments(TRACED).arguments(["--target-dir"]).arguments([&target]);
    workspace.run(&traced("clippy").arguments(["--", "-D", "warnings"]))?;
    workspace.run(&traced("build"))?;
    workspace.run(&script(workspace, "traces.py", &target.join("debug/tidelogd"))?)
}

/// Measures the programs in the folder `programs`. Without one, it makes a release build.
pub(crate) fn cost(workspace: &Workspace, programs: Option<PathBuf>, arguments: &[OsString]) -> Result<()> {
    let programs = programs.map_or_else(|| steps::optimized(workspace, "release"), Ok)?;
    workspace.run(&script(workspace, "cost.py", &programs)?.arguments(arguments))
}

/// The command that runs a script on `tested`. Installs the packages that are missing.
fn script(workspace: &Workspace, name: &str, tested: &Path) -> Result<Program> {
    let folder = workspace.folder(Path::new("monitoring"))?;
    let python = Program::new(kafka_clients::install_packages(workspace, &folder, REQUIREMENTS)?);
    Ok(python.arguments(["-B", &format!("xtask/monitoring/{name}")]).arguments([tested, &folder]))
}
