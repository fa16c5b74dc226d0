//! Adds, replaces and removes nodes on this machine: their certificates, files and processes.
//!
//! A new process starts with `--join` and asks the other members to let it in. Every step can be
//! repeated, so an interrupted command can simply run again. A repeated addition has no `--join`,
//! because the node may have got records, and lost its volume since.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use tidelog_wire::ids::NodeId;

use super::bring::start_node;
use super::layout::{Layout, node_config};
use super::ports::{self, NodeAddresses};
use super::process::{NodeProcess, StopMethod};
use super::ready;
use crate::commands::certs;
use crate::error::{CliError, Result};
use crate::files::{self, Access};

/// Time limit for a graceful stop.
const STOP_SECONDS: u64 = 60;

/// Adds a node to the cluster in `dir` and waits until it is ready. Returns its id: `free` or a
/// higher one, or the id of a node that an interrupted call created.
pub(crate) async fn add_node(dir: &Path, free: NodeId, server: &Path, seconds: u64) -> Result<NodeId> {
    let _lock = files::lock_folder(dir)?;
    let mut layout = Layout::existing(dir)?;
    let flags: &[&str] = if layout.begun_node().is_some() { &[] } else { &["--join"] };
    let node = layout.begin_node(free)?;
    bring(&mut layout, node, server, flags, seconds).await?;
    Ok(NodeId(node))
}

/// Replaces the data directory of a node by an empty one. Returns the new path of the old
/// directory, if there was one.
///
/// It calls `still_safe` after the old process has ended. If that refuses, the node starts again
/// with its old directory.
pub(crate) async fn replace_node(
    dir: &Path,
    node: u64,
    server: &Path,
    seconds: u64,
    still_safe: impl AsyncFnOnce() -> Result<()>,
) -> Result<Option<PathBuf>> {
    let _lock = files::lock_folder(dir)?;
    let mut layout = Layout::existing(dir)?;
    layout.check_node(node)?;

    let mut moved_to = None;
    // The mark shows a repeated call that the directory is already the new one. So it is set only
    // after the old directory was moved.
    if !layout.is_replacing(node) {
        let ran = layout.process(node).running()?.is_some();
        end(&layout, node).await?;
        if let Err(refused) = still_safe().await {
            if ran {
                start_node(&layout, node, server, &[])?;
            }
            return Err(refused);
        }

        let data = layout.data_dir(node);
        // An unrecorded process, which someone started by hand, may use the directory.
        let held = match files::lock_folder(&data) {
            Err(busy @ CliError::DirectoryBusy { .. }) => return Err(busy),
            // The directory does not exist, or its disk is the reason for the replacement.
            held => held.ok(),
        };
        moved_to = files::move_away(&data)?;
        drop(held);
        layout.set_replacing(node)?;
    }

    bring(&mut layout, node, server, &["--join"][..], seconds).await?;
    Ok(moved_to)
}

/// Stops a node that is no longer a member, and removes it from `cluster.toml`.
pub(crate) async fn end_node(dir: &Path, node: u64) -> Result<()> {
    let _lock = files::lock_folder(dir)?;
    let mut layout = Layout::existing(dir)?;
    end(&layout, node).await?;
    layout.process(node).check_unrecorded()?;
    layout.forget_node(node)
}

async fn bring(layout: &mut Layout, node: u64, server: &Path, flags: &[&str], seconds: u64) -> Result<()> {
    if layout.process(node).running()?.is_none() {
        start_node(layout, node, server, flags)?;
    }
    ready::wait(layout, &[node], seconds).await?;
    layout.keep_server(server)
}

async fn end(layout: &Layout, node: u64) -> Result<()> {
    let process = layout.process(node);
    process.signal(StopMethod::Graceful)?;
    process.end(STOP_SECONDS).await
}

/// A new node with a folder of its own, for a cluster that `tidelog up` did not create.
#[derive(Clone, Debug)]
pub(crate) struct NewNode {
    pub(crate) node: NodeId,
    pub(crate) folder: PathBuf,
    /// The folder with the key of the certificate authority.
    pub(crate) ca: PathBuf,
    /// First port P: node i uses ports P+10i to P+10i+3. `None` chooses free ports.
    pub(crate) base_port: Option<u16>,
    /// The members that the node asks to let it in, with their peer addresses.
    pub(crate) members: Vec<(NodeId, String)>,
}

/// Creates the files of a new node, starts it, and waits until it is ready. A repeated call
/// continues with the existing files.
pub(crate) async fn make_node(new: &NewNode, server: &Path, seconds: u64) -> Result<NodeAddresses> {
    files::create_folder(&new.folder)?;
    let _lock = files::lock_folder(&new.folder)?;
    let folder = files::absolute(&new.folder)?;
    let number = new.node.get();
    let config = folder.join("config.toml");
    let base_port = match (NodeSettings::read(&config)?, new.base_port) {
        (Some(NodeSettings { base_port, .. }), _) | (None, Some(base_port)) => base_port,
        (None, None) => ports::free_block_in(ports::PORTS, number + 1, std::process::id().wrapping_mul(7))?,
    };
    let wrong = || CliError::NoPorts { count: 4, first: base_port, last: u16::MAX };
    let addresses = ports::addresses(Ipv4Addr::LOCALHOST, base_port, number).ok_or_else(wrong)?;
    let mut arguments = vec!["--config", "config.toml"];

    if !files::exists(&config) {
        arguments.push("--join");
        certs::issue_node(&new.ca, &folder.join("tls"), new.node)?;
        let own = (number, addresses.peers.to_string());
        let peers = new.members.iter().map(|(node, address)| (node.get(), address.clone())).chain([own]);
        let head = "# Written by `tidelog cluster add-node`. Every key: `tidelogd --print-config-reference`.";
        let text = format!("{head}\n{}", node_config(number, base_port, peers, "tls"));
        files::replace(&config, &text, Access::Public)?;
    }

    let process = NodeProcess::of(number, &folder);
    if process.running()?.is_none() {
        process.start(server, &arguments)?;
    }
    ready::wait_one(number, &process, addresses.admin, seconds).await?;
    Ok(addresses)
}

/// The settings of an existing configuration.
#[derive(Clone, Copy, Debug, serde::Deserialize)]
struct NodeSettings {
    node: u64,
    base_port: u16,
}

impl NodeSettings {
    fn read(config: &Path) -> Result<Option<Self>> {
        let Some(text) = files::read_if_there(config)? else { return Ok(None) };
        let wrong = |what: &str| CliError::Layout { path: config.to_owned(), what: what.to_owned() };
        toml::from_str::<Self>(&text).map(Some).map_err(|error| wrong(error.message()))
    }
}

/// The id of the node that was created in a folder, if any.
pub(crate) fn begun_node(folder: &Path) -> Result<Option<NodeId>> {
    Ok(NodeSettings::read(&folder.join("config.toml"))?.map(|known| NodeId(known.node)))
}
