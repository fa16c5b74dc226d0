//! Commands that an operator can paste into a shell, in any working directory.

use std::path::Path;

use tidelog_messages::protocol::NextStep;

/// A word that a shell passes on unchanged.
pub(super) fn quoted(word: &str) -> String {
    // Only a zero byte cannot be quoted, and no path has one.
    shlex::try_quote(word).unwrap_or_default().into_owned()
}

pub(super) fn path(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

/// This program as the operator has called it, which need not be on `PATH`.
pub(super) fn tidelog() -> String {
    let called = std::env::args_os().next().unwrap_or_default();
    let called = Path::new(&called);
    match std::path::absolute(called) {
        Ok(absolute) if called.components().count() > 1 => path(&absolute),
        Ok(_) => path(called),
        Err(_) => "tidelog".to_owned(),
    }
}

/// A command of the verdict, whose nodes know neither this program nor the profile.
pub(super) fn with_profile(command: &str, profile: Option<&Path>) -> String {
    let Some(profile) = profile else { return command.to_owned() };
    let complete = |part: &str| match part.strip_prefix("tidelog ") {
        Some(rest) => format!("{} --profile {} {rest}", tidelog(), path(profile)),
        None => part.to_owned(),
    };
    command.split(" && ").map(complete).collect::<Vec<_>>().join(" && ")
}

pub(super) fn run(command: String, effect: impl Into<String>) -> NextStep {
    NextStep::Run { command, effect: effect.into() }
}

pub(super) fn person(task: impl Into<String>) -> NextStep {
    NextStep::Person { task: task.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_of_a_command_gets_the_quoted_profile() {
        let command = with_profile("tidelog backup && tidelog health", Some(Path::new("/a b/$(x).toml")));
        let program = tidelog();
        let profile = "--profile '/a b/$(x).toml'";
        assert_eq!(command, format!("{program} {profile} backup && {program} {profile} health"));
    }
}
