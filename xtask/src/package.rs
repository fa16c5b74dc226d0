//! Makes what users install, and tests it. The gate runs none of this.
//!
//! `xtask/package/build.py` turns built programs into the files in `TARGET/packages`. It uses cargo-deb and
//! cargo-cyclonedx, which this module installs. `xtask/package/check.py` installs and runs these files.
//!
//! Not here: the unit, the scripts of the Debian package and the Containerfile (`packaging/`).

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::programs::{Program, Result, Workspace};
use crate::scripts;
use crate::steps::{self, Tool, cargo};

const CARGO_DEB: Tool = Tool { package: "cargo-deb", program: "cargo-deb", version: "3.8.0" };
const CARGO_CYCLONEDX: Tool =
    Tool { package: "cargo-cyclonedx", program: "cargo-cyclonedx", version: "0.5.10" };
/// The crates that users put into their programs, and those that these need.
const EMBEDDABLE: [&str; 4] = ["tidelog-wire", "tidelog-engine", "tidelog-tls", "tidelog-client"];
/// The folder of the results, below the target directory.
const FOLDER: &str = "packages";

/// Packages the programs in the folder `programs`. Without one, it builds them with link-time optimization.
pub(crate) fn build(workspace: &Workspace, programs: Option<PathBuf>) -> Result<()> {
    let tools = [CARGO_DEB.install(workspace)?, CARGO_CYCLONEDX.install(workspace)?];
    let programs = programs.map_or_else(|| steps::optimized(workspace, "dist"), Ok)?;
    let script = Program::new("python3").arguments(["-B", "xtask/package/build.py"]);
    workspace.run(&script.arguments([programs, workspace.folder(Path::new(FOLDER))?]).arguments(tools))
}

/// Installs and runs the files of the last [`build`].
pub(crate) fn check(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    let script = scripts::python(workspace, "xtask/package/check.py", &workspace.target.join(FOLDER))?;
    workspace.run(&script.arguments(arguments))
}

/// Packs the embeddable crates as crates.io would get them, and compiles each from its archive.
pub(crate) fn crates(workspace: &Workspace) -> Result<()> {
    let packages = EMBEDDABLE.into_iter().flat_map(|name| ["--package", name]);
    workspace.run(&cargo(["package", "--locked", "--allow-dirty"]).arguments(packages))
}
