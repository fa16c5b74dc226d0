//! Tests the console in a real browser.
//!
//! `xtask/console/scenarios.mjs` installs its pinned packages below the target directory, starts real clusters, and
//! saves screenshots. It needs Chromium, Node.js and `npm`, so only `verify --long` runs it.

use std::ffi::OsString;
use std::path::Path;

use crate::programs::{Program, Result, Workspace};
use crate::steps;

/// Builds the programs and runs the scenarios. The arguments select some.
pub(crate) fn run(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    steps::build(workspace)?;
    let (programs, folder) = (workspace.target.join("debug"), workspace.folder(Path::new("console"))?);
    let scenarios = Program::new("node").arguments(["xtask/console/scenarios.mjs"]);
    workspace.run(&scenarios.arguments([&programs, &folder]).arguments(arguments))
}
