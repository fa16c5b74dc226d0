//! `tidelog doctor`: says what is wrong, which data is at risk, and what to run next.
//!
//! - `cluster` examines a running cluster: the verdict of its nodes, and what only a client can know.
//! - `queues` adds the work queues that lack workers, which the verdict leaves out.
//! - `local` turns findings about a cluster of `tidelog up` into commands, because it knows how its nodes start.
//! - `supervisor` does the same for the nodes of systemd and Kubernetes.
//! - `addresses` tries the addresses that the nodes advertise.
//! - `node` examines a stopped node: `configuration`, `certificates`, `machine`, `permissions` and `directory`.
//! - `own_node` reaches the cluster with the certificate of the node on this machine.
//! - `bundle` packs the result with what a maintainer needs, after `redaction`.
//!
//! The doctor changes nothing, neither in a cluster nor in a data directory. It lists what it has checked and what
//! it has not, so that "nothing found" claims no more than that.
//!
//! Not here: the rules of the verdict (`tidelog_broker`).

mod addresses;
mod bundle;
mod certificates;
mod cluster;
mod configuration;
mod directory;
mod local;
mod machine;
mod master_keys;
mod node;
pub(crate) mod own_node;
mod permissions;
mod queues;
mod redaction;
mod report;
mod shell;
mod supervisor;
mod tokens;

use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use tidelog_messages::protocol::Level;

use crate::error::{CliError, Result};
use crate::files;
use crate::local::Layout;
use crate::online::Timeouts;
use crate::output::Output;
use configuration::Start;
pub(crate) use directory::uncovered;
use node::{Depth, NodeExamination};
use report::{Diagnosis, Report};

#[derive(Debug, Args)]
pub(crate) struct Doctor {
    /// Examines the cluster that `tidelog up` created in this directory, instead of that of the profile.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, conflicts_with_all = ["data_dir", "config", "flags"])]
    pub(crate) dir: Option<PathBuf>,
    /// Examines the data directory of a stopped node, and reads all of its records.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    data_dir: Option<PathBuf>,
    /// Examines the node with this configuration, and its cluster if it runs. Without a profile, the default is
    /// TIDELOG_CONFIG or /etc/tidelog/config.toml.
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
    let is_named = dir.is_some() || data_dir.is_some() || config.is_some() || !flags.is_empty();
    let config = if is_named { config } else { own_node::default_config(profile)? };
    let has_settings = config.is_some() || !flags.is_empty();
    let mut report = if has_settings || data_dir.is_some() {
        let start = Start::of(config.map(absolute), data_dir.map(absolute), flags);
        let seen = if has_settings { Box::pin(running_node(&start)).await } else { None };
        if let (Some(seen), Some(_)) = (&seen, &bundle) {
            contents.add_cluster(seen).await;
        }

        let report = match seen {
            Some(seen) => seen.report,
            None => {
                let mut report =
                    stopped_node(&start, if quick { Depth::Quick } else { Depth::Records }).await;
                node::add_start(&start, is_named, &mut report);
                report
            }
        };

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

/// Examines the cluster of a node, and what would prevent its next start. `None` unless the node answers.
async fn running_node(start: &Start) -> Option<cluster::ClusterExamination> {
    let settings = start.settings().ok()?;
    let dir = start.data_dir(Some(&settings)).filter(|dir| matches!(files::is_locked(dir), Ok(true)))?;
    let profile = own_node::profile_of(&settings).ok()?;
    let own = profile.nodes.first()?;
    let status = addresses::status(&profile, own.id, &own.native, Timeouts::Copy).await.ok()?;
    let mut report = Report::of(format!("cluster of node {} in {}", own.id, dir.display()));
    report.notes.push(format!("node {} runs as process {}, so no second one can start", own.id, status.pid));

    let mut of_files = node::examine_running(&dir, start, &settings);
    for found in of_files.diagnoses().filter(|found| found.kind.prevents_start()) {
        let summary = format!("the next start may fail: {}", found.summary);
        report.add(Diagnosis { level: Level::Degraded, summary, ..found.clone() });
    }

    report.checked.append(&mut of_files.checked);
    report.skip("raft log, checkpoints and segments of this node, because it runs");
    let layout = start.local.as_ref().map(|(layout, _)| layout.clone());
    Some(Box::pin(cluster::examine_with(&profile, None, layout, report)).await)
}

/// Examines a stopped node. If it has lost its disk, the next step depends on the other nodes of its cluster.
async fn stopped_node(start: &Start, depth: Depth) -> Report {
    let NodeExamination { mut report, .. } = node::examine(start, depth);
    if let Some((layout, node)) = &start.local
        && let Some(lost) = report.diagnoses_mut().find(|found| found.kind.loses_disk())
        && let Some(next) = cluster::examine(&layout.profile()).await.report.step_for_down(*node)
    {
        lost.next = next;
    }
    report
}
