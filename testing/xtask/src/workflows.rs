//! Checks the workflows for GitHub Actions with actionlint.
//!
//! Their steps only call `cargo xtask`, so everything that they do also runs on your machine. A test below checks that,
//! and their version of Rust.

use crate::programs::{Program, Result, Workspace};

/// The checker, and the one that it uses for shell commands, from conda-forge.
const PACKAGES: [&str; 2] = ["actionlint=1.7.12", "shellcheck=0.11.0"];

/// Installs the checkers below the target directory if they are missing there, and runs them.
pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    let prefix = workspace.target.join("installed").join(PACKAGES.join("-").replace('=', "-"));
    let actionlint = prefix.join("bin/actionlint");
    let shellcheck = prefix.join("bin/shellcheck");
    // actionlint would silently do without shellcheck.
    if !actionlint.is_file() || !shellcheck.is_file() {
        let create = ["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"];
        workspace
            .run(&Program::new("micromamba").arguments(create).arguments([&prefix]).arguments(PACKAGES))?;
    }
    workspace.run(&Program::new(actionlint).arguments(["-shellcheck"]).arguments([shellcheck]))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::tree::Tree;

    #[test]
    fn workflows_only_call_xtask_with_the_oldest_rust_that_the_crates_allow() {
        let tree = Tree::read(Path::new("../..")).unwrap();
        let workflows = tree.texts("yml").filter(|(path, _)| path.starts_with(".github/workflows/"));
        let lines =
            workflows.flat_map(|(_, text)| text.lines()).map(|line| line.trim_start_matches([' ', '-']));
        let lines: Vec<&str> = lines.collect();
        let values = |key| lines.iter().filter_map(|line| line.strip_prefix(key)).collect::<Vec<_>>();

        let image = concat!("rust:", env!("CARGO_PKG_RUST_VERSION"), "-bookworm");
        assert_eq!(values("image: "), vec![image; values("runs-on: ").len()]);
        let commands = values("run: ");
        assert!(!commands.is_empty());
        for command in commands {
            assert!(command.trim_start_matches("echo \"names=$(").starts_with("cargo xtask "), "{command}");
        }
    }
}
