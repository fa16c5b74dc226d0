//! Makes sure that a command acts on the cluster that its user has named.
//!
//! `--dir` and `--profile` each name a cluster, and must agree. `TIDELOG_PROFILE` and the selected profile are only
//! defaults, so `--dir` wins over them.
//!
//! Not here: which file a profile is (`crate::profiles`).

use std::path::Path;

use crate::arguments::Command;
use crate::commands::bench::Bench;
use crate::commands::cluster::arguments::Cluster;
use crate::error::{CliError, Result};
use crate::local::Layout;
use crate::{output, profiles};

/// Fails if the command would ignore a `profile` that `is_named` on its command line.
pub(crate) fn check(command: &Command, profile: &Path, is_named: bool) -> Result<()> {
    if !is_named {
        if matches!(command, Command::Bench(Bench::Append(_) | Bench::Latency(_))) {
            output::warn(&format!(
                "loading the cluster of TIDELOG_PROFILE, not a new one: {}",
                profile.display()
            ));
        }
        return Ok(());
    }
    if matches!(
        command,
        Command::Dev(_) | Command::Demo(_) | Command::Bench(Bench::Channels(_) | Bench::Failover(_))
    ) {
        let other = "the new cluster that this command starts".to_owned();
        return Err(CliError::TwoClusters { profile: profile.to_owned(), other });
    }

    if matches!(command, Command::Bench(Bench::Kafka(_))) {
        return Err(CliError::TwoClusters { profile: profile.to_owned(), other: "--servers".to_owned() });
    }
    if matches!(command, Command::Health(flags) if flags.config.is_some()) {
        return Err(CliError::TwoClusters { profile: profile.to_owned(), other: "--config".to_owned() });
    }

    let layout = directory(command).map(Layout::load).transpose()?.flatten();
    layout.map_or(Ok(()), |layout| profiles::check_same(profile, layout.cluster_id(), layout.dir()))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "most commands know only profiles")]
fn directory(command: &Command) -> Option<&Path> {
    match command {
        Command::Up(up) => Some(&up.local.dir),
        Command::Down(down) => Some(&down.dir),
        Command::RestartNode(restart) => Some(&restart.local.dir),
        Command::Doctor(doctor) => doctor.dir.as_deref(),
        Command::Cluster(Cluster::AddNode(add)) => add.dir.as_deref(),
        Command::Cluster(Cluster::RemoveNode(remove)) => remove.dir.as_deref(),
        Command::Cluster(Cluster::ReplaceNode(replace)) => Some(&replace.dir),
        _ => None,
    }
}
