//! Collects the configuration and the front-ends of a node.

use std::path::Path;
use std::sync::Arc;

use tidelog_wire::ids::NodeId;

use super::capacity::Capacity;
use super::credentials::PemPaths;
use super::error::ServerError;
use super::handle::Server;
use super::machine::Machine;
use super::run::{FailureHook, Plan};
use crate::FrontEnd;
use crate::config::{ConfigError, Configuration, StartMode};
use crate::front_end::{Binder, binder};

/// Describes a node. [`Server::builder`] creates it.
#[must_use]
pub struct Builder {
    base: Option<Configuration>,
    keys: Vec<(String, String)>,
    mode: StartMode,
    front_ends: Vec<Binder>,
    on_failure: FailureHook,
}

impl Builder {
    /// A node that is alone, and that takes any free port on 127.0.0.1.
    pub(super) fn new(data_dir: &Path) -> Self {
        Self::with(None).set("data_dir", data_dir.display()).set("base_port", 0)
    }

    /// A node with the configuration that [`config::load`](crate::config::load) has read.
    pub fn configured(configuration: Configuration) -> Self {
        Self::with(Some(configuration))
    }

    fn with(base: Option<Configuration>) -> Self {
        Self {
            base,
            keys: Vec::new(),
            mode: StartMode::Usual,
            front_ends: Vec::new(),
            on_failure: Arc::new(|_| {}),
        }
    }

    /// Sets a key of `docs/reference/configuration.md`, such as `limits.memory` to `512MiB`. The start reports a wrong one.
    pub fn set(mut self, key: &str, value: impl std::fmt::Display) -> Self {
        self.keys.push((key.to_owned(), format!("{value}")));
        self
    }

    /// Makes this node the member `node` of a cluster. The member with the id `i` talks to the others at `peers[i]`, which
    /// is an IP address with a UDP port. `certificates` is the folder of [`create_certificates`](crate::create_certificates).
    ///
    /// Empty nodes found their cluster once all of them run. Later, each starts with the same call.
    pub fn member(self, node: NodeId, peers: &[std::net::SocketAddr], certificates: &Path) -> Self {
        let listed: Vec<String> = peers.iter().enumerate().map(|(id, at)| format!("{id}={at}")).collect();
        let own = usize::try_from(node.get()).ok().and_then(|place| peers.get(place));
        let PemPaths { ca, cert, key } = PemPaths::of_node(certificates, node);
        self.set("node", node)
            .set("peers", listed.join(","))
            .set("listen.peers", own.map(ToString::to_string).unwrap_or_default())
            .set("tls.ca", ca.display())
            .set("tls.cert", cert.display())
            .set("tls.key", key.display())
    }

    /// Says how the start treats the data directory.
    pub const fn mode(mut self, mode: StartMode) -> Self {
        self.mode = mode;
        self
    }

    /// Serves the clients of a protocol. Without a front-end, the node has only the port for other nodes.
    pub fn front_end(mut self, front_end: impl FrontEnd) -> Self {
        self.front_ends.push(binder(front_end));
        self
    }

    /// Calls `hook` with the reason if the node no longer knows what is durable, as after a failed sync. The hook runs on the
    /// thread that has failed, and may end the process. If it returns, the node ends with [`ServerError::Failed`].
    pub fn on_failure(mut self, hook: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.on_failure = Arc::new(hook);
        self
    }

    /// The limits that the node would have in this process, and then the warnings about them.
    ///
    /// # Errors
    /// The configuration is wrong.
    pub fn limits(&self) -> Result<Vec<String>, ConfigError> {
        let configuration = self.configuration()?;
        let capacity = self.capacity(&configuration);
        let warnings =
            capacity.excesses(&configuration.settings).into_iter().map(|excess| excess.to_string());
        Ok([capacity.to_string()].into_iter().chain(warnings).collect())
    }

    /// Starts the node, and returns once it has recovered its data and accepts clients. It may still wait for other nodes:
    /// see [`Server::ready`].
    ///
    /// # Errors
    /// The node does not run, and has acknowledged nothing.
    pub async fn start(self) -> Result<Server, ServerError> {
        let mut server = self.spawn()?;
        if server.running().await.is_none() {
            server.ended().await?;
        }
        Ok(server)
    }

    /// Begins the start, and returns at once. [`Server::ended`] has the error of a start that fails later.
    ///
    /// # Errors
    /// The configuration is wrong.
    ///
    /// # Panics
    /// Outside of a tokio runtime. The runtime needs its drivers for I/O and time.
    pub fn spawn(self) -> Result<Server, ServerError> {
        let configuration = self.configuration()?;
        let capacity = self.capacity(&configuration);
        let Self { mode, front_ends, on_failure, .. } = self;
        Ok(Server::spawn(Plan {
            configuration: Arc::new(configuration),
            capacity,
            mode,
            front_ends,
            on_failure,
        }))
    }

    fn configuration(&self) -> Result<Configuration, ConfigError> {
        Configuration::with_keys(self.base.as_ref(), &self.keys)
    }

    fn capacity(&self, configuration: &Configuration) -> Capacity {
        Capacity::of(configuration, Machine::read(), self.front_ends.len())
    }
}
