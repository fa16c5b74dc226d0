//! Adds, removes and replaces nodes.
//!
//! Each command first does its own part: a certificate, a process, a change in the meta group. Then
//! it waits until the nodes have copied or moved the replicas.

use std::path::{Path, PathBuf};

use serde_json::json;
use tidelog_client::{Client, ClusterInfo, NodeState};
use tidelog_wire::ids::NodeId;

use super::arguments::{AddNode, RemoveNode, ReplaceNode};
use super::copies::{self, Change};
use super::settle;
use crate::commands::local::server_program;
use crate::error::{CliError, Result};
use crate::files;
use crate::local::{self, Layout, NewNode};
use crate::online::{self, Timeouts};
use crate::output::{Output, with};
use crate::progress;

/// Time limit for the question whether an earlier replacement still runs.
const ASK_MAX_SECONDS: u64 = 15;

/// Prints the outcome of a change.
fn print(node: NodeId, outcome: &str, warning: Option<&str>, output: &Output) {
    output.show_with_warning(&format!("node {node} {outcome}"), json!({ "node": node }), warning);
}

/// Returns a client of the cluster in `dir`, or else of the cluster that `profile` names.
///
/// # Errors
/// [`CliError::ClusterStopped`] if no node of the cluster in `dir` runs; as [`online::reach`]
/// otherwise.
async fn client(profile: Option<&Path>, dir: Option<&Path>) -> Result<Client> {
    let layout = dir.map(Layout::existing).transpose()?;
    layout.as_ref().map_or(Ok(()), Layout::check_runs)?;
    let own = layout.map(|layout| layout.profile());
    online::reach(own.as_deref().or(profile), Timeouts::Work).await
}

pub(super) async fn add(add: AddNode, profile: Option<&Path>, output: &Output) -> Result<()> {
    let server = server_program(&add.server, add.dir.as_deref())?;
    let client = client(profile, add.dir.as_deref()).await?;
    let existed = match &add.dir {
        Some(dir) => Layout::existing(dir)?.begun_node().is_some(),
        None => false,
    };
    let warning = add.ca.as_deref().and_then(only_authority);
    let seconds = add.server.wait_seconds;
    let info =
        settle::members(&client, "asking for the members of the cluster", seconds, no_addresses).await?;
    let adding = async {
        match (&add.dir, add.node_dir, add.ca) {
            (Some(dir), _, _) => local::add_node(dir, free_number(&info), &server, seconds).await,
            (None, Some(folder), Some(ca)) => {
                let new = new_node(&info, folder, ca, add.base_port)?;
                local::make_node(&new, &server, seconds).await.map(|_| new.node)
            }
            // The command line requires --dir, or --node-dir with --ca.
            (None, _, _) => Err(CliError::NoProfile),
        }
    };

    let node = progress::during("waiting until the new node is ready", adding).await?;
    settle::all(&client, "copying data to the new node", add.waiting.change_seconds, node).await?;
    if let Some(dir) = &add.dir {
        Layout::existing(dir)?.set_joined(node.get())?;
    }

    let outcome = match existed {
        false => "is a member; `tidelog cluster rebalance --wait` waits until it has its share",
        true => "is a member; an earlier call created it, so repeat the command to add another node",
    };
    print(node, outcome, warning.as_deref(), output);
    Ok(())
}

/// The reason to wait before a node can join: members that have just started have not reported
/// their addresses yet.
fn no_addresses(info: &ClusterInfo) -> Option<String> {
    let unknown = info.nodes.iter().all(|member| member.peer.is_empty());
    unknown.then(|| "no member has reported its address yet".to_owned())
}

/// A warning if the certificate authority is only in a node's data directory. The authority is lost
/// with that node's disk. A node without a configuration would then create a second cluster on an
/// empty disk.
fn only_authority(ca: &Path) -> Option<String> {
    let data_dir = files::absolute(ca).ok()?.parent()?.to_owned();
    files::exists(&data_dir.join("identity")).then(|| {
        format!(
            "the key of the certificate authority is only in the data directory {}: copy it, and give that node a configuration of its own \
             before its disk is lost, see docs/operations/grow.md",
            data_dir.display()
        )
    })
}

/// The lowest node id above all ids that members have or had.
fn free_number(info: &ClusterInfo) -> NodeId {
    let last = info.nodes.iter().map(|member| member.info.node.get()).max();
    NodeId(last.map_or(0, |last| last.saturating_add(1)))
}

/// The settings of a new node with a folder of its own.
fn new_node(info: &ClusterInfo, folder: PathBuf, ca: PathBuf, base_port: Option<u16>) -> Result<NewNode> {
    let node = local::begun_node(&folder)?.unwrap_or(free_number(info));
    let able = |state| matches!(state, NodeState::Active | NodeState::Joining);
    let members = info
        .nodes
        .iter()
        .filter(|member| able(member.state) && member.info.node != node && !member.peer.is_empty())
        .map(|member| (member.info.node, member.peer.clone()));
    let members: Vec<_> = members.collect();

    if let Some((node, peer)) = members.iter().find(|(_, peer)| local::is_remote(peer)) {
        return Err(CliError::RemoteMember { node: node.get(), peer: peer.clone() });
    }
    Ok(NewNode { node, folder, ca, base_port, members })
}

/// Cancels a removal, and waits until the node has its replicas again.
async fn keep(client: &Client, node: NodeId, seconds: u64, output: &Output) -> Result<()> {
    client.admin().keep_node(node).await?;
    settle::all(client, "moving replicas back to the node", seconds, node).await?;
    print(node, "stays; `tidelog cluster rebalance --wait` waits until it has its share", None, output);
    Ok(())
}

/// Removes a node: moves its replicas away, ends its membership and stops its process.
pub(super) async fn remove(remove: RemoveNode, profile: Option<&Path>, output: &Output) -> Result<()> {
    let node = NodeId(remove.node);
    let client = client(profile, remove.dir.as_deref()).await?;
    let state = |info: &ClusterInfo| settle::state(info, node);
    let stays = |info: &ClusterInfo| state(info) == Some(NodeState::Active);
    let info = client.admin().cluster().await?;

    match state(&info) {
        // `add-node` created this node, but it never became a member.
        None if !remove.cancel && info.current && is_created(remove.dir.as_deref(), node)? => {}
        None => {
            let have: Vec<String> = info.nodes.iter().map(|member| member.info.node.to_string()).collect();
            return Err(CliError::NoNode { node: node.get(), have: have.join(", ") });
        }
        Some(NodeState::Joining | NodeState::Active | NodeState::Draining) if remove.cancel => {
            return keep(&client, node, remove.waiting.change_seconds, output).await;
        }
        Some(NodeState::Removed) if remove.cancel => {
            return Err(CliError::AlreadyRemoved { node: node.get() });
        }
        Some(NodeState::Removed) => {}
        Some(NodeState::Joining | NodeState::Active | NodeState::Draining) => {
            if state(&info) != Some(NodeState::Draining) {
                let layout = remove.dir.as_deref().map(Layout::existing).transpose()?;
                copies::suffice(&client, layout.as_ref(), node, Change::Restart).await?;
                // A node that is being removed may leave at any moment, and the cluster would then refuse this.
                client.admin().drain_node(node, remove.force).await?;
            }

            let what = "moving replicas off the node";
            let gone = |info: &ClusterInfo| settle::held(info, node).filter(|_| !stays(info));
            let info = settle::until(&client, what, remove.waiting.change_seconds, gone).await?;
            if stays(&info) {
                return Err(CliError::RemovalCancelled { node: node.get() });
            }
            client.admin().forget_node(node).await?;
        }
    }

    if let Some(dir) = &remove.dir
        && Layout::existing(dir)?.check_node(node.get()).is_ok()
    {
        let ending = local::end_node(dir, node.get());
        progress::during("waiting until the process has stopped", ending).await?;
    }

    let outcome = match remove.dir {
        Some(_) => "left the cluster",
        None => "left the cluster; stop its process",
    };
    print(node, outcome, None, output);
    Ok(())
}

/// Whether `add-node` created the node in this directory and it is not a member yet.
fn is_created(dir: Option<&Path>, node: NodeId) -> Result<bool> {
    let Some(dir) = dir else { return Ok(false) };
    Ok(Layout::existing(dir)?.begun_node() == Some(node.get()))
}

/// Replaces a node's data directory by an empty one, which the other nodes fill.
pub(super) async fn replace(replace: ReplaceNode, profile: Option<&Path>, output: &Output) -> Result<()> {
    let node = NodeId(replace.node);
    let server = server_program(&replace.server, Some(&replace.dir))?;
    let mut layout = Layout::existing(&replace.dir)?;
    layout.check_node(node.get())?;

    let client = client(profile, Some(&replace.dir)).await?;
    let begun = layout.is_replacing(node.get());
    if !begun || !is_being_filled(&client, node).await? {
        if !replace.force {
            copies::move_votes(&client, node).await?;
            copies::suffice(&client, Some(&layout), node, Change::Disk).await?;
        }
        if begun {
            layout.set_joined(node.get())?;
        }
    }

    let seconds = replace.server.wait_seconds;
    // A replica may have fallen behind while the node stopped, so check again before the data
    // directory is moved.
    let still = async || match replace.force {
        true => Ok(()),
        false => copies::suffice(&client, Some(&layout), node, Change::Disk).await,
    };
    let replacing = local::replace_node(&replace.dir, node.get(), &server, seconds, still);
    let moved_to =
        progress::during("waiting until the node is ready with its new directory", replacing).await?;

    settle::all(&client, "copying data to the node", replace.waiting.change_seconds, node).await?;
    Layout::existing(&replace.dir)?.set_joined(node.get())?;
    let moved_to = moved_to.map(|path| path.display().to_string());
    let place = moved_to.as_ref().map(|path| format!("; its old data is in {path}")).unwrap_or_default();
    let text = format!("node {node} is a member again and has its replicas{place}");
    output.show(&text, &with(json!({ "node": node }), "moved_to", moved_to));
    Ok(())
}

/// Whether an earlier replacement still runs. If it is complete, a new call replaces the directory
/// again.
async fn is_being_filled(client: &Client, node: NodeId) -> Result<bool> {
    let what = "asking whether the earlier replacement is complete";
    let info = settle::members(client, what, ASK_MAX_SECONDS, |_| None).await?;
    Ok(settle::unsettled(&info, node).is_some())
}

#[cfg(test)]
mod tests {
    use tidelog_client::{MemberNode, NodeInfo};
    use tidelog_wire::ids::{BootEpoch, ClusterId, Incarnation};

    use super::*;
    use crate::files::Access;

    fn member(node: u64, state: NodeState) -> MemberNode {
        let info = NodeInfo {
            node: NodeId(node),
            native: String::new(),
            kafka: None,
            admin: String::new(),
            version: String::new(),
            zone: None,
        };

        let peer = format!("127.0.0.1:{}", 7401 + 10 * node);
        let incarnation = Incarnation(1);
        let boot_epoch = BootEpoch(1);
        MemberNode { info, peer, incarnation, boot_epoch, state, apply_version: 2 }
    }

    #[test]
    fn a_node_id_is_never_reused_and_only_members_are_asked() {
        let silent = MemberNode { peer: String::new(), ..member(0, NodeState::Active) };
        let starting = ClusterInfo {
            cluster: ClusterId(1),
            current: true,
            nodes: vec![silent],
            groups: Vec::new(),
            zones: Vec::new(),
        };

        assert!(no_addresses(&starting).is_some(), "the new node could not reach a member yet");
        let folder = tempfile::tempdir().unwrap();
        let nodes = vec![member(0, NodeState::Active), member(1, NodeState::Removed)];
        let info = ClusterInfo {
            cluster: ClusterId(1),
            current: true,
            nodes,
            groups: Vec::new(),
            zones: Vec::new(),
        };

        let new = new_node(&info, folder.path().to_owned(), PathBuf::from("ca"), None).unwrap();
        assert_eq!(new.node, NodeId(2), "1 was a member before");
        assert_eq!(new.members, [(NodeId(0), "127.0.0.1:7401".to_owned())]);
        let begun = "node = 7\nbase_port = 100\n";
        files::replace(&folder.path().join("config.toml"), begun, Access::Public).unwrap();
        let again = new_node(&info, folder.path().to_owned(), PathBuf::from("ca"), None).unwrap();
        assert_eq!(again.node, NodeId(7), "the node that was created there continues");
    }

    /// `add-node` created a node on loopback for a cluster of several machines. The other nodes
    /// could not reach it, and the command waited in vain.
    #[test]
    fn no_node_is_created_that_remote_members_cannot_reach() {
        let far = MemberNode { peer: "192.0.2.1:7401".to_owned(), ..member(0, NodeState::Active) };
        let info = ClusterInfo {
            cluster: ClusterId(1),
            current: true,
            nodes: vec![far],
            groups: Vec::new(),
            zones: Vec::new(),
        };
        let refused = new_node(&info, PathBuf::from("folder"), PathBuf::from("ca"), None).unwrap_err();
        assert!(refused.to_string().starts_with("E3244"), "{refused}");
    }
}
