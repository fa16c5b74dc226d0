//! Connects commands to the cluster that a profile names.
//!
//! A stopped cluster is noticed once, in [`wait_for_answer`]: every command that needs a running
//! cluster calls it before its first request. If `tidelog up` created the cluster, its directory
//! shows that no node runs, and the command fails at once. Otherwise it reports within a second
//! which nodes it waits for.
//!
//! After a change, the command line names the cluster. It asks for the name while the command works.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_client::{Client, ClientError, ClientOptions, Profile};
use tidelog_messages::protocol::NodeStatus;
use tidelog_node::runtime::{SystemClock, TokioExecutor};
use tidelog_operations::AdminClient;
use tidelog_wire::cluster_name::ClusterName;
use tidelog_wire::ids::{ClusterId, NodeId};
use tokio::task::JoinHandle;

use crate::error::{CliError, Result};
use crate::local::Layout;
use crate::progress;

/// Time without an answer after which the command reports that it waits.
const NOTICE_AFTER: Duration = Duration::from_millis(500);
/// Longest wait for the name of the cluster. Its id stands in for it then.
const NAME_WITHIN: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// The cluster that the command changes, and the request for its name.
    static CHANGED: Cell<Option<(ClusterId, JoinHandle<Option<String>>)>>;
}

/// The report of each node, or why it did not answer.
pub(crate) type Answers = BTreeMap<NodeId, Result<NodeStatus, ClientError>>;

/// Asks nodes for their reports, all at once, so that several timeouts do not add up.
pub(crate) async fn ask(client: &Client, nodes: Vec<NodeId>, logs: bool) -> Answers {
    let ask = |node| async move { (node, client.admin().node_status(node, logs).await) };
    join_all(nodes.into_iter().map(ask)).await.into_iter().collect()
}

/// How long a command waits for nodes that do not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timeouts {
    /// Long enough for an election or the start of a node.
    Work,
    /// Short, because the command shows the current state, including nodes that do not answer. It still allows
    /// round trips of 400 ms: two to connect, and one for each request.
    Look,
    /// Long enough for nodes that read a few MiB from a slow disk.
    Read,
    /// Long enough for all nodes to try cluster settings.
    Trial,
    /// Long enough for nodes that the command itself keeps busy. It notices a dead node later.
    Copy,
}

/// Returns a client of the cluster that `profile` names. It connects on its first request.
pub(crate) fn connect(profile: Option<&Path>, timeouts: Timeouts) -> Result<Client> {
    client_of(Profile::load(profile.ok_or(CliError::NoProfile)?)?, timeouts)
}

/// As [`connect`], for a profile in memory.
pub(crate) fn client_of(profile: Profile, timeouts: Timeouts) -> Result<Client> {
    let name = concat!("tidelog ", env!("CARGO_PKG_VERSION")).to_owned();
    let usual = ClientOptions { name, ..ClientOptions::default() };
    let options = match timeouts {
        Timeouts::Work => usual,
        Timeouts::Read => ClientOptions { request_timeout: Duration::from_secs(60), ..usual },
        Timeouts::Trial => ClientOptions { request_timeout: Duration::from_secs(330), ..usual },
        Timeouts::Copy => ClientOptions {
            silence: Duration::from_secs(2),
            connect_timeout: Duration::from_secs(3),
            request_timeout: Duration::from_secs(30),
            idle: Duration::from_secs(10),
            ..usual
        },
        Timeouts::Look => ClientOptions { request_timeout: Duration::from_secs(3), ..usual },
    };
    Ok(Client::new(profile, options)?)
}

/// What people call the cluster: its name, or else the first digits of its id.
pub(crate) async fn cluster_name(client: &Client) -> String {
    let answered = tokio::time::timeout(NAME_WITHIN, Box::pin(client.admin().cluster_name())).await;
    ClusterName::or_id(answered.ok().and_then(|name| name.ok()?), client.cluster_id())
}

/// Runs a command. After a success, prints the name of the cluster that it has reached to standard error.
pub(crate) async fn tell_name_after(command: impl Future<Output = Result<()>>) -> Result<()> {
    let reached = CHANGED.scope(Cell::new(None), async { command.await.map(|()| CHANGED.with(Cell::take)) });
    if let Some((id, asked)) = reached.await? {
        let name = tokio::time::timeout(NAME_WITHIN, asked).await.ok().and_then(|name| name.ok()?);
        drop(writeln!(std::io::stderr(), "cluster: {}", ClusterName::or_id(name, id)));
    }
    Ok(())
}

/// Begins to ask for the name, if the command runs in [`tell_name_after`].
fn note_reached(client: &Client) {
    let id = client.cluster_id();
    let client = client.clone();
    let asked = async move { Box::pin(client.admin().cluster_name()).await.ok()? };
    CHANGED.try_with(|changed| changed.set(Some((id, tokio::spawn(asked))))).unwrap_or_default();
}

/// Returns `client` for operations, with the time and the threads of this process.
pub(crate) fn admin(client: &Client) -> AdminClient {
    AdminClient::new(
        Arc::new(client.clone()),
        Arc::new(TokioExecutor::current()),
        Arc::new(SystemClock::default()),
    )
}

/// Returns a client of the cluster that `profile` names, once one of its nodes answers.
///
/// # Errors
/// As [`connect`] and [`wait_for_answer`].
pub(crate) async fn reach(profile: Option<&Path>, timeouts: Timeouts) -> Result<Client> {
    let client = connect(profile, timeouts)?;
    wait_for_answer(&client, profile).await?;
    Ok(client)
}

/// Waits until a node of the cluster answers. `profile` is the one that `client` was made from.
///
/// # Errors
/// [`CliError::ClusterStopped`], or the client's error that names every address it tried (E3104).
/// Nothing was changed.
pub(crate) async fn wait_for_answer(client: &Client, profile: Option<&Path>) -> Result<()> {
    // The answer to a request for no channels is small.
    let mut answer = Box::pin(client.metadata(Some(Vec::new())));
    if let Ok(answered) = tokio::time::timeout(NOTICE_AFTER, &mut answer).await {
        return answered.map(|_| note_reached(client)).map_err(CliError::from);
    }

    let dir = profile.and_then(Path::parent);
    if let Some(Ok(Some(layout))) = dir.map(Layout::load) {
        layout.check_runs()?;
    }

    let notice = progress::notice(&format!("waiting for an answer from {}", nodes(profile)?));
    let answered = answer.await;
    notice.finish_and_clear();
    answered.map(|_| note_reached(client)).map_err(CliError::from)
}

/// The nodes of a profile with their addresses.
fn nodes(profile: Option<&Path>) -> Result<String> {
    let profile = Profile::load(profile.ok_or(CliError::NoProfile)?)?;
    let nodes = profile.nodes.iter().map(|node| format!("node {} at {}", node.id, node.native));
    Ok(nodes.collect::<Vec<_>>().join(", "))
}
