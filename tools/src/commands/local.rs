//! The commands `up`, `down` and `restart-node`.

use std::path::{Path, PathBuf};

use serde_json::json;
use tidelog_archive::remote;
use tidelog_client::ClientError;
use tidelog_wire::ids::NodeId;

use crate::arguments::{Down, RestartNode, Up};
use crate::commands::cluster::copies;
use crate::commands::cluster::copies::Change;
use crate::error::{CliError, Result};
use crate::files;
use crate::local::{self, Layout, RestartGoal, Shape, StopMethod, StopOutcome};
use crate::online::{self, Timeouts};
use crate::output::{Output, or_dash, row, table, with};
use crate::progress;
use crate::values::Server;

/// The warning for a cluster of two nodes.
pub(crate) const TWO_NODES: &str = "only one of two nodes votes: if its disk is lost, acknowledged records may be lost. \
                                    Add a third node with `tidelog cluster add-node`";

pub(crate) async fn up(up: Up, output: &Output) -> Result<()> {
    let server = server_program(&up.local.server, Some(&up.local.dir))?;
    // An existing cluster starts without its store, because an outage of the store must not stop it.
    if let Some(url) = &up.archive
        && Layout::load(&up.local.dir)?.is_none()
    {
        let probed = progress::during("testing the archive", remote::probe(url, fastrand::u64(..))).await;
        probed.map_err(|source| CliError::StoreUnusable { source })?;
    }

    let Up { encrypt, nodes, base_port, groups, kafka_tls, archive, schema_registry, memory, .. } = up;
    let shape = Shape {
        encrypt,
        nodes,
        base_port,
        groups,
        kafka_tls,
        archive,
        schema_registry,
        memory,
        ..Shape::default()
    };

    let starting = local::start(&up.local.dir, shape, &server, up.local.server.wait_seconds);
    let brought = progress::during("waiting until all nodes are ready", starting).await?;
    if encrypt {
        // The nodes enable it by themselves. This waits for them.
        let client = online::admin(&online::connect(Some(&brought.layout.profile()), Timeouts::Work)?);
        progress::during("waiting for the keys", tidelog_operations::keys::enable(&client, None, &()))
            .await?;
    }
    if let Some(name) = up.name {
        let client = online::connect(Some(&brought.layout.profile()), Timeouts::Work)?;
        client.admin().rename_cluster(&name.to_string()).await.map_err(|cause| CliError::Incomplete {
            state: format!("the cluster runs, but may lack the name {name}"),
            cause: cause.to_string(),
        })?;
    }
    show_nodes(&brought.layout, &brought.started, output)
}

/// Prints the nodes of a running cluster. This command has started some of them.
fn show_nodes(layout: &Layout, started: &[u64], output: &Output) -> Result<()> {
    let mut rows = Vec::new();
    let mut nodes = Vec::new();
    let mut servers = Vec::new();
    let mut console = None;
    for id in layout.nodes() {
        let process = layout.process(id);
        let pid = process.running()?.ok_or_else(|| process.ended())?.pid;
        let addresses = layout.addresses(id)?;
        let log = process.log().display().to_string();
        let [native, admin] = [addresses.native, addresses.admin].map(|address| address.to_string());
        let is_started = started.contains(&id);
        let state = if is_started { "started" } else { "was running" };
        let kafka = addresses.kafka.to_string();

        rows.push(row(&[&id, &pid, &state, &kafka, &native, &admin, &log]));
        servers.push(kafka.clone());
        console.get_or_insert_with(|| format!("http://{admin}/"));
        nodes.push(json!({
            "id": id, "pid": pid, "started": is_started, "kafka": kafka, "native": native, "admin": admin, "log": log
        }));
    }

    let warning = (nodes.len() == 2).then_some(TWO_NODES);
    let cluster = layout.cluster_id();
    let profile = layout.profile().display().to_string();
    let servers = servers.join(",");
    let text = format!(
        "cluster {cluster} is ready\n{}\nconsole: {}\nKafka clients: bootstrap.servers={servers}\n{}next: export TIDELOG_PROFILE={profile}",
        table(&["node", "pid", "state", "kafka", "native", "admin", "log"], rows),
        or_dash(console.as_ref()),
        warning.map(|warning| format!("warning: {warning}\n")).unwrap_or_default(),
    );

    let dir = layout.dir().display().to_string();
    let json = json!({
        "dir": dir, "profile": profile, "cluster_id": cluster, "nodes": nodes,
        "console": console, "bootstrap_servers": servers
    });
    output.show(&text, &with(json, "warning", warning));
    Ok(())
}

/// The outcome in JSON.
fn outcome(stopped: StopOutcome) -> &'static str {
    match stopped {
        StopOutcome::NotRunning => "was_not_running",
        StopOutcome::Gracefully => "stopped",
        StopOutcome::Killed => "killed",
        StopOutcome::StillRunning => "still_running",
        StopOutcome::Unrecorded => "runs_unrecorded",
    }
}

pub(crate) async fn down(down: Down, output: &Output) -> Result<()> {
    let stopping = local::stop(&down.dir, down.wait_seconds, down.force);
    let stopped = progress::during("waiting until all nodes have stopped", stopping).await?;
    let outcomes = stopped.iter().map(|(id, stopped)| (id, outcome(*stopped)));
    let lines = outcomes.clone().map(|(id, outcome)| format!("node {id}: {}", outcome.replace('_', " ")));
    let nodes: Vec<_> = outcomes.map(|(id, outcome)| json!({ "id": id, "outcome": outcome })).collect();
    output.show(&lines.collect::<Vec<_>>().join("\n"), &json!({ "nodes": nodes }));
    local::check_stopped(&stopped, down.wait_seconds)?;
    match stopped.iter().find(|(_, stopped)| *stopped == StopOutcome::Unrecorded) {
        Some((node, _)) => Err(Layout::existing(&down.dir)?.process(*node).unrecorded()),
        None => Ok(()),
    }
}

pub(crate) async fn restart_node(restart: RestartNode, output: &Output) -> Result<()> {
    let server = server_program(&restart.local.server, Some(&restart.local.dir))?;
    let ending = if restart.kill { StopMethod::Kill } else { StopMethod::Graceful };
    let dir = restart.local.dir;
    let node = restart.node;
    if !restart.force {
        check_others_suffice(&dir, node).await?;
    }

    let (until, state) =
        if restart.no_wait { (RestartGoal::Answering, "running") } else { (RestartGoal::Ready, "ready") };
    let restarting =
        local::restart_node(&dir, node, ending, until, &server, restart.local.server.wait_seconds);
    let stopped = progress::during("waiting until the node is ready again", restarting).await?;
    let process = Layout::existing(&dir)?.process(node);
    let running = process.running()?.ok_or_else(|| process.ended())?;

    // The outcome is that of the old process.
    let outcome = outcome(stopped);
    let pid = running.pid;
    let text = format!("node {node}: {}, now {state} as process {pid}", outcome.replace('_', " "));
    output.show(&text, &json!({ "id": node, "outcome": outcome, "pid": pid }));
    Ok(())
}

/// Refuses a restart if some groups would then accept no records until the node is back. If no node
/// answers, a restart changes nothing.
async fn check_others_suffice(dir: &Path, node: u64) -> Result<()> {
    let layout = Layout::existing(dir)?;
    layout.check_node(node)?;
    if layout.process(node).running()?.is_none() {
        // The node is down, so the start takes nothing away from the cluster.
        return Ok(());
    }

    let client = online::connect(Some(&layout.profile()), Timeouts::Look)?;
    match copies::suffice(&client, Some(&layout), NodeId(node), Change::Restart).await {
        Err(CliError::Client(ClientError::Unreachable { .. } | ClientError::Timeout { .. })) => Ok(()),
        answered => answered,
    }
}

/// Returns the server program to start: the one that the command line names, otherwise the one that
/// the cluster in `dir` used last, otherwise the one next to this program.
pub(crate) fn server_program(server: &Server, dir: Option<&Path>) -> Result<PathBuf> {
    let program = match &server.tidelogd {
        // Nodes start in their own directories, where a relative path would be wrong.
        Some(named) => files::absolute_program(named)?,
        None => match dir.map(Layout::load).transpose()?.flatten().as_ref().and_then(Layout::server) {
            Some(known) => known.to_owned(),
            None => local::server_beside()?,
        },
    };
    // Check this before any node is stopped.
    match files::exists(&program) {
        true => Ok(program),
        false => Err(CliError::NoServer { path: program }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: `restart-node` asked whether the cluster can do without a node that was already down, and
    /// could refuse to start it.
    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "a file that the command must not read")]
    async fn a_node_that_is_down_is_started_without_a_request_to_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let shape = Shape { nodes: Some(3), ..Shape::default() };
        let layout = Layout::make(dir.path(), shape).unwrap();
        std::fs::write(layout.profile(), "not a profile").unwrap();
        check_others_suffice(dir.path(), 1).await.unwrap();
    }
}
