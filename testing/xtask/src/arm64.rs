//! Cross-compiles the programs of the demo for arm64, and runs the demo under `qemu-user`.
//!
//! The demo starts its nodes through a script that calls the emulator. So the kernel needs no `binfmt_misc`.
//!
//! The emulator keeps the page size and the memory ordering of this machine, and the demo has no jemalloc. Only the
//! workflow `release` tests the packages on real arm64.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::programs::{Failure, Program, Result, Workspace};
use crate::steps;

const TARGET: &str = "aarch64-unknown-linux-gnu";
/// A common server processor, and the folder of the C library that Debian's cross compiler links.
const EMULATOR: &str = "qemu-aarch64 -cpu neoverse-n1 -L /usr/aarch64-linux-gnu";

/// Passes `arguments` to `tidelog demo`.
pub(crate) fn run(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    ensure_standard_library(workspace)?;
    // Without optimization, emulated nodes are so slow that their connections time out.
    let build =
        steps::demo_build().arguments(["--target", TARGET]).variable("CARGO_PROFILE_DEV_OPT_LEVEL", "1");
    workspace
        .run(&build.variable("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc"))?;
    let programs = workspace.target.join(TARGET).join("debug");
    let demo = emulated(workspace, &programs.join("tidelog"))?;
    let server = emulated(workspace, &programs.join("tidelogd"))?;
    workspace
        .run(&Program::new(demo).arguments(["demo", "--tidelogd"]).arguments([server]).arguments(arguments))
}

/// Installs Rust's standard library for arm64 if it is missing.
fn ensure_standard_library(workspace: &Workspace) -> Result<()> {
    let folder =
        workspace.read(&Program::new("rustc").arguments(["--print=target-libdir", "--target", TARGET]))?;
    if Path::new(folder.trim_end()).is_dir() {
        return Ok(());
    }
    workspace.run(&Program::new("rustup").arguments(["target", "add", TARGET]))
}

/// Writes a script beside `program` that runs it in the emulator, and returns the path of the script.
#[expect(clippy::disallowed_methods, reason = "a script below the target directory")]
fn emulated(workspace: &Workspace, program: &Path) -> Result<PathBuf> {
    let path = program.with_extension("sh");
    // With `exec`, the SIGKILL of the demo reaches the node.
    let script = format!("#!/bin/sh\nexec {EMULATOR} \"${{0%.sh}}\" \"$@\"\n");
    std::fs::write(&path, script).map_err(|source| Failure::Write { path: path.clone(), source })?;
    workspace.run(&Program::new("chmod").arguments(["+x"]).arguments([&path]))?;
    Ok(path)
}
