//! Runs the archive against real object stores: Azurite and `SeaweedFS`, with and without TLS.
//!
//! `xtask/stores/stores.py` installs the pinned servers below the target directory, runs the scenario and prints a
//! table. It needs `npm`, `micromamba` and `openssl`, so it is no part of the gate.

use std::ffi::OsString;
use std::path::Path;

use crate::programs::{Program, Result, Workspace};
use crate::steps;

/// Builds the programs, installs the servers that are missing, and tests them. The arguments select stores.
pub(crate) fn run(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    steps::build(workspace)?;
    let folder = workspace.folder(Path::new("stores"))?;
    let tidelog = workspace.target.join("debug/tidelog");
    let scenario = Program::new("python3").arguments(["-B", "xtask/stores/stores.py"]);
    workspace.run(&scenario.arguments([&tidelog, &folder]).arguments(arguments))
}
