//! The client profile `client.toml`, in the data directory of a node that created its own
//! certificates.
//!
//! Such a node starts as a cluster of one, which may grow. The profile lists every member, so that
//! clients reach the cluster also when this node is down. The node rewrites the profile whenever
//! the members or their addresses change.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;
use tidelog_engine::storage::Storage;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{ClusterId, NodeId};
use tokio::sync::watch;

use super::credentials::{PemPaths, file};
use super::error::ServerError;
use super::notices::write;

/// Keeps `client.toml` up to date.
#[derive(Debug)]
pub(super) struct ProfileWriter {
    storage: Arc<dyn Storage>,
    path: PathBuf,
    profile: Profile,
}

#[derive(Debug, Serialize)]
struct Profile {
    cluster_id: ClusterId,
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
    /// This node first.
    nodes: Vec<ProfileNode>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct ProfileNode {
    id: NodeId,
    native: String,
    admin: String,
}

impl ProfileWriter {
    /// Writes the profile into `data_dir`. Its paths are relative to that directory.
    pub(super) fn begin(
        storage: Arc<dyn Storage>,
        data_dir: &Path,
        client: &PemPaths,
        handle: &NodeHandle,
        native: String,
        admin: String,
    ) -> Result<Self, ServerError> {
        let relative = |path: &Path| path.strip_prefix(data_dir).unwrap_or(path).to_owned();
        let identity = handle.identity();
        let profile = Profile {
            cluster_id: identity.cluster,
            ca: relative(&client.ca),
            cert: relative(&client.cert),
            key: relative(&client.key),
            nodes: vec![ProfileNode { id: identity.node, native, admin }],
        };

        let mut writer = Self { storage, path: data_dir.join("client.toml"), profile };
        writer.profile.nodes = writer.members(&handle.catalogue());
        writer.write()?;
        Ok(writer)
    }

    /// The path of the profile.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Updates the profile until the node has stopped.
    pub(super) async fn keep(mut self, mut catalogue: watch::Receiver<Arc<Catalogue>>) {
        loop {
            let nodes = self.members(&catalogue.borrow_and_update());
            if nodes != self.profile.nodes {
                self.profile.nodes = nodes;
                let writing = super::blocking(move || {
                    if let Err(error) = self.write() {
                        tracing::warn!("the client profile does not name every member: {error}");
                    }
                    Ok(self)
                });
                let Ok(writer) = writing.await else { return };
                self = writer;
            }
            if catalogue.changed().await.is_err() {
                return;
            }
        }
    }

    /// This node with its actual addresses, then the others with their registered ones.
    fn members(&self, catalogue: &Catalogue) -> Vec<ProfileNode> {
        let mut nodes: Vec<ProfileNode> = self.profile.nodes.first().cloned().into_iter().collect();
        let own = nodes.first().map(|node| node.id);
        let others = catalogue.nodes().filter(|record| Some(record.node) != own);
        nodes.extend(others.map(|record| ProfileNode {
            id: record.node,
            native: record.native.clone(),
            admin: record.admin.clone(),
        }));
        nodes
    }

    fn write(&self) -> Result<(), ServerError> {
        let text = toml::to_string(&self.profile)
            .map_err(|error| file(&self.path, "write", std::io::Error::other(error)))?;
        let head = "# Written by tidelogd, and updated when members or their addresses change.\n";
        write(self.storage.as_ref(), &self.path, &format!("{head}{text}"))
    }
}
