//! The tasks of the workflow `release`: they check its tag, and publish its packages.
//!
//! Not here: the steps of publishing, and why a repeated run is safe (`packaging/publish.py`).

use crate::debian;
use crate::programs::{Failure, Program, Result, Workspace};

/// The only tag that may release this tree. All crates have the version of the workspace.
const TAG: &str = concat!("v", env!("CARGO_PKG_VERSION"));
/// Below the target directory. It has a folder with the packages of each architecture.
const DOWNLOADS: &str = "downloads";

/// Fails unless `tag` names the version of the crates.
pub(crate) fn check_tag(tag: &str) -> Result<()> {
    if tag == TAG { Ok(()) } else { Err(Failure::Tag { found: tag.to_owned(), expected: TAG }) }
}

/// Runs `cargo xtask publish`.
pub(crate) fn publish(workspace: &Workspace, mut options: pico_args::Arguments) -> Result<()> {
    let installs = options.contains("--install");
    let is_dry_run = options.contains("--dry-run");
    if !is_dry_run {
        check_tag(&options.free_from_str::<String>()?)?;
    }

    crate::reject_remaining(options)?;
    if installs {
        debian::install(workspace, debian::PUBLISHERS)?;
    }

    debian::require(workspace, debian::PUBLISHERS)?;
    let script = Program::new("python3").arguments(["-B", "packaging/publish.py"]);
    let downloads = workspace.target.join(DOWNLOADS);
    workspace.run(&script.arguments([downloads]).arguments(is_dry_run.then_some("--dry-run")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_version_of_the_crates_is_a_valid_tag() {
        assert!(check_tag(TAG).is_ok());
        for tag in ["v0.1.0", "main", env!("CARGO_PKG_VERSION"), &format!("{TAG}-rc.1")] {
            assert!(matches!(check_tag(tag), Err(Failure::Tag { .. })), "{tag}");
        }
    }

    #[test]
    fn publishing_needs_that_tag() {
        let workspace = Workspace { root: ".".into(), target: "target".into() };
        let publish = |arguments: &[&str]| {
            publish(&workspace, pico_args::Arguments::from_vec(arguments.iter().map(Into::into).collect()))
        };
        assert!(matches!(publish(&[]), Err(Failure::Usage { .. })));
        assert!(matches!(publish(&["v0.1.0"]), Err(Failure::Tag { .. })));
        assert!(matches!(publish(&[TAG, "--dry-rnu"]), Err(Failure::Usage { .. })));
    }
}
