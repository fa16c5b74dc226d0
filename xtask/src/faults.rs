//! Provokes faults on real nodes, and runs the commands of the doctor.
//!
//! `xtask/faults/faults.py` does that and prints a table. It needs Prometheus and takes minutes, so only
//! `verify --long` runs it.

use std::ffi::OsString;
use std::path::Path;

use crate::programs::{Program, Result, Workspace};
use crate::steps;

/// Builds the programs and provokes the faults. The arguments select some.
pub(crate) fn run(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    steps::build(workspace)?;
    let folder = workspace.folder(Path::new("faults"))?;
    let tidelog = workspace.target.join("debug/tidelog");
    let faults = Program::new("python3").arguments(["-B", "xtask/faults/faults.py"]);
    workspace.run(&faults.arguments([&tidelog, &folder]).arguments(arguments))
}
