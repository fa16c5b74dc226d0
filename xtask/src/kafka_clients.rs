//! Runs real Kafka clients against a local cluster.
//!
//! This module installs the clients from PyPI. `xtask/kafka/clients.py`
//! installs the others, runs the scenarios and prints a table. Everything but kcat gets into a folder
//! below the target directory. A missing client fails the run.
//! `xtask/kafka/install.py` lists where the versions are pinned.
//!
//! Apart from that, `xtask/kafka/librdkafka.py` runs the test suite of librdkafka. It takes 20 minutes.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::programs::{Program, Result, Workspace};
use crate::steps;

/// The folder of the installed clients, below the target directory.
const FOLDER: &str = "kafka-clients";
/// The folder for the clusters and the output of librdkafka's tests, below the target directory.
const SUITE_FOLDER: &str = "kafka-suite";
/// The npm package that contains the source tree of librdkafka 2.16.0, with its tests.
const SUITE_PACKAGE: &str = "@confluentinc/kafka-javascript@1.11.1";
const REQUIREMENTS: &str = "xtask/kafka/requirements.txt";

/// Builds the programs, installs the clients that are missing, and runs them. The arguments select
/// clients and scenarios.
pub(crate) fn run(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    steps::build(workspace)?;
    let folder = workspace.folder(Path::new(FOLDER))?;
    let python = install_python(workspace, &folder)?;
    let scenarios = Program::new(python).arguments(["xtask/kafka/clients.py"]);
    let tidelog = workspace.target.join("debug/tidelog");
    workspace.run(&scenarios.arguments([&tidelog, &folder]).arguments(arguments))
}

/// Builds the programs, and runs a script that disturbs a cluster under real clients.
pub(crate) fn disturb(workspace: &Workspace, script: &str, arguments: &[OsString]) -> Result<()> {
    steps::build(workspace)?;
    let folder = workspace.folder(Path::new(FOLDER))?;
    let run = Program::new(install_python(workspace, &folder)?).arguments([format!("xtask/kafka/{script}")]);
    let tidelog = workspace.target.join("debug/tidelog");
    workspace.run(&run.arguments([&tidelog, &folder]).arguments(arguments))
}

/// Builds the programs, and runs librdkafka's own tests. `source` is its source tree, already built. Without one, it
/// builds the pinned release. `numbers` selects tests.
pub(crate) fn suite(workspace: &Workspace, source: Option<PathBuf>, numbers: &[OsString]) -> Result<()> {
    steps::build(workspace)?;
    let folder = workspace.folder(Path::new(SUITE_FOLDER))?;
    let source = source.map_or_else(|| build_suite(workspace), Ok)?;
    let tidelog = workspace.target.join("debug/tidelog");
    let tests = Program::new("python3").arguments(["xtask/kafka/librdkafka.py"]);
    workspace.run(&tests.arguments([&tidelog, &folder, &source]).arguments(numbers))
}

/// Returns the source tree of librdkafka. Fetches and builds it, unless its test runner is there.
fn build_suite(workspace: &Workspace) -> Result<PathBuf> {
    let name = SUITE_PACKAGE.trim_start_matches('@').replace(['/', '@'], "-");
    let folder = workspace.folder(&Path::new(SUITE_FOLDER).join(&name))?;
    let source = folder.join("package/deps/librdkafka");
    if !source.join("tests/test-runner").is_file() {
        let run_in = |folder: &Path, line: &[&str]| {
            workspace.run(&Program::new("env").arguments(["--chdir"]).arguments([folder]).arguments(line))
        };
        let jobs = format!("--jobs={}", steps::cores());
        run_in(&folder, &["npm", "pack", "--silent", SUITE_PACKAGE])?;
        run_in(&folder, &["tar", "--extract", "--file", &format!("{name}.tgz")])?;
        run_in(&source, &["./configure", "--disable-gssapi"])?;
        run_in(&source, &["make", &jobs, "libs"])?;
        run_in(&source.join("tests"), &["make", &jobs, "test-runner"])?;
    }
    Ok(source)
}

/// Returns a Python that has the pinned Kafka clients, for the scripts of other tasks.
pub(crate) fn python(workspace: &Workspace) -> Result<PathBuf> {
    install_python(workspace, &workspace.folder(Path::new(FOLDER))?)
}

/// Returns the Python of a virtual environment that has the pinned packages.
fn install_python(workspace: &Workspace, folder: &Path) -> Result<PathBuf> {
    install_packages(workspace, folder, REQUIREMENTS)
}

/// As [`install_python`], for the packages in the file `requirements`.
pub(crate) fn install_packages(workspace: &Workspace, folder: &Path, requirements: &str) -> Result<PathBuf> {
    let environment = folder.join("python");
    let python = environment.join("bin/python");
    let pip = |command: &[&str]| {
        Program::new(&python).arguments(["-m", "pip", "--disable-pip-version-check"]).arguments(command)
    };
    // Without the network, this succeeds if all versions are there.
    let offline = pip(&["install", "--no-index", "--requirement", requirements]);
    if !workspace.succeeds(&offline) {
        workspace.run(&Program::new("python3").arguments(["-m", "venv"]).arguments([&environment]))?;
        workspace.run(&pip(&["install", "--requirement", requirements]))?;
    }
    Ok(python)
}
