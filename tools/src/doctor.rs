//! `tidelog doctor`: says what is wrong, which data is at risk, and what to run next.
//!
//! - `cluster` examines a running cluster: the verdict of its nodes, and what only a client can know.
//! - `queues` adds the work queues that lack workers, which the verdict leaves out.
//! - `local` turns findings about a cluster of `tidelog up` into commands, because it knows how its nodes start.
//! - `node` examines a stopped node: `configuration`, `certificates`, `machine` and `directory`.
//! - `bundle` packs the result with what a maintainer needs, after `redaction`.
//!
//! The doctor changes nothing, neither in a cluster nor in a data directory. It lists what it has checked and what
//! it has not, so that "nothing found" claims no more than that.
//!
//! Not here: the rules of the verdict (`tidelog_broker`).

mod bundle;
mod certificates;
mod cluster;
mod configuration;
mod directory;
mod local;
mod machine;
mod node;
mod queues;
mod redaction;
mod report;
mod shell;

use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use tidelog_wire::protocol::Level;

use crate::error::{CliError, Result};
use crate::local::Layout;
use crate::output::Output;
use configuration::Start;
pub(crate) use directory::uncovered;
use node::{Depth, Examined};
use report::Report;

#[derive(Debug, Args)]
pub(crate) struct Doctor {
    /// Examines the cluster that `tidelog up` created in this directory, instead of that of the profile.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, conflicts_with_all = ["data_dir", "config", "flags"])]
    pub(crate) dir: Option<PathBuf>,
    /// Examines the data directory of a stopped node, and reads all of its records.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    data_dir: Option<PathBuf>,
    /// Examines the stopped node with this configuration: also its certificates and ports.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    config: Option<PathBuf>,
    /// Does not read the records of a stopped node.
    #[arg(long)]
    quick: bool,
    /// Also writes a new tar.gz file with what a maintainer needs, without records or secrets.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    bundle: Option<PathBuf>,
    /// Further flags with which tidelogd starts the stopped node.
    #[arg(last = true, value_name = "FLAGS OF TIDELOGD")]
    flags: Vec<String>,
}

pub(crate) async fn run(doctor: Doctor, profile: Option<&Path>, output: &Output) -> Result<()> {
    let Doctor { dir, data_dir, config, quick, bundle, flags } = doctor;
    let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
    let mut contents = bundle::Contents::default();
    let mut report = if data_dir.is_some() || config.is_some() || !flags.is_empty() {
        let start = Start::of(config.map(absolute), data_dir.map(absolute), flags);
        let report = stopped_node(&start, if quick { Depth::Quick } else { Depth::Records }).await;
        if bundle.is_some() {
            contents.add_node_files("node", &start);
        }
        report
    } else {
        let own = dir.as_deref().map(Layout::existing).transpose()?.map(|layout| layout.profile());
        let profile = absolute(own.or(profile.map(Path::to_owned)).ok_or(CliError::NoProfile)?);
        let seen = cluster::examine(&profile).await;
        if bundle.is_some() {
            contents.add_cluster(&seen).await;
        }
        seen.report
    };
    if let Some(path) = bundle {
        if let Err(error) = contents.write(&report, &path) {
            output.print(&report);
            return Err(error);
        }
        report.bundle = Some(path.display().to_string());
    }
    output.print(&report);
    match report.level {
        Some(Level::Healthy) => Ok(()),
        Some(level) => Err(CliError::NotHealthy { level }),
        None => Err(CliError::HealthUnknown { why: "no node gives a verdict".to_owned() }),
    }
}

/// Examines a stopped node. If it has lost its disk, the next step depends on the other nodes of its cluster.
async fn stopped_node(start: &Start, depth: Depth) -> Report {
    let Examined { mut report, .. } = node::examine(start, depth);
    if let Some((layout, node)) = &start.local
        && let Some(lost) = report.diagnoses_mut().find(|found| found.kind.loses_disk())
        && let Some(next) = cluster::examine(&layout.profile()).await.report.step_for_down(*node)
    {
        lost.next = next;
    }
    report
}
