//! The directory of a cluster: its files and how they are created.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tidelog_tls::Authority;
use tidelog_wire::ids::NodeId;

use super::kafka;
use super::ports::{self, NodeAddresses};
use super::process::{DATA, NodeProcess};
use crate::commands::certs;
use crate::error::{CliError, Result};
use crate::files::{self, Access};
use crate::master_keys;

const NODES_DEFAULT: u64 = 3;
/// Default number of data groups.
const GROUPS_DEFAULT: u64 = 4;
const VERSION: u32 = 1;

/// Requested settings of a cluster. `None` keeps the existing value, or uses the default for a new
/// cluster.
#[derive(Clone, Debug, Default)]
pub struct Shape {
    /// Number of nodes.
    pub nodes: Option<u64>,
    /// 0 selects free ports.
    pub base_port: Option<u16>,
    /// Node i serves Kafka clients on this port plus i, and not on a port of its block.
    pub kafka_port: Option<u16>,
    /// Number of data groups.
    pub groups: Option<u64>,
    /// Time between two checkpoints of a raft group; `None` uses the node's default.
    pub checkpoint_seconds: Option<u64>,
    /// Whether Kafka clients must use TLS and log in. `false` keeps what an existing cluster has.
    pub kafka_tls: bool,
    /// Whether all records are encrypted at rest. `false` keeps what an existing cluster has.
    pub encrypt: bool,
    /// URL of the archive.
    pub archive: Option<String>,
    /// URL of the schema registry.
    pub schema_registry: Option<String>,
    /// Bytes of memory of each node; `None` uses the node's default.
    pub memory: Option<u64>,
    /// Whether node i has an address of its own, `127.0.1.(i + 1)`. A proxy between the nodes needs that.
    pub has_own_hosts: bool,
    /// Whether the nodes write as little as possible in advance. By default they write more than 100 MiB, for fast syncs and
    /// for a full disk.
    pub has_small_files: bool,
}

/// A cluster and its directory.
#[derive(Clone, Debug)]
pub struct Layout {
    dir: PathBuf,
    facts: Facts,
}

/// `cluster.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Facts {
    version: u32,
    cluster_id: String,
    /// Ids of the nodes. An id is never reused.
    nodes: Vec<u64>,
    next_node: u64,
    /// New nodes that do not have all of their replicas yet. They may start with an empty directory.
    joining: Vec<u64>,
    /// Nodes in `joining` that were members before, with another data directory.
    replacing: Vec<u64>,
    groups: u64,
    base_port: u16,
    /// The port for Kafka clients of node 0, unless it is in the node's block.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kafka_port: Option<u16>,
    /// Time between two checkpoints of a group, unless it is the node's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checkpoint_seconds: Option<u64>,
    /// Whether Kafka clients must use TLS and log in.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    kafka_tls: bool,
    /// Whether it has encrypted from its first record on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    encrypt: bool,
    /// URL of the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    archive: Option<String>,
    /// URL of the schema registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    schema_registry: Option<String>,
    /// Bytes of memory of each node, unless it is the node's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    memory: Option<u64>,
    /// Whether each node has an address of its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_own_hosts: bool,
    /// Whether the nodes write as little as possible in advance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_small_files: bool,
    /// Whether all nodes were ready once. After that no data directory may be formatted again.
    formed: bool,
    /// The server program that the nodes used last, if the operator named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tidelogd: Option<PathBuf>,
}

/// The part of a node's `config.toml` that every node needs. `tls` is the folder with its certificate,
/// seen from its own folder.
pub(super) fn node_config(
    node: u64,
    base_port: u16,
    peers: impl Iterator<Item = (u64, String)>,
    tls: &str,
) -> String {
    let peer = |(node, address)| format!("\n[[peers]]\nnode = {node}\naddress = \"{address}\"\n");
    let peers: String = peers.map(peer).collect();
    format!(
        "node = {node}\ndata_dir = \"{DATA}\"\nbase_port = {base_port}\n{peers}\n[tls]\nca = \"{tls}/ca.pem\"\n\
         cert = \"{tls}/node-{node}.pem\"\nkey = \"{tls}/node-{node}.key\"\n"
    )
}

/// An empty folder of this name exists while a cluster is created.
const MAKING: &str = "making";
/// How the configuration of each node begins.
const CONFIG_HEAD: &str = "# Written by `tidelog up`.";

impl Layout {
    /// Loads the cluster in `dir`, if there is one.
    pub(crate) fn load(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join("cluster.toml");
        let Some(text) = files::read_if_there(&path)? else { return Ok(None) };
        let wrong = |what: String| CliError::Layout { path: path.clone(), what };
        let facts: Facts = toml::from_str(&text).map_err(|error| wrong(error.message().to_owned()))?;
        if facts.version != VERSION {
            return Err(wrong(format!("version {}, and this command knows {VERSION}", facts.version)));
        }

        let last = facts.nodes.iter().copied().max();
        let fits = |last: u64| {
            last < facts.next_node && ports::addresses(Ipv4Addr::LOCALHOST, facts.base_port, last).is_some()
        };
        if !last.is_some_and(fits) {
            return Err(wrong(format!("nodes {:?} from port {}", facts.nodes, facts.base_port)));
        }
        Ok(Some(Self { dir: files::absolute(dir)?, facts }))
    }

    /// Loads the cluster in `dir`, which must exist.
    pub(crate) fn existing(dir: &Path) -> Result<Self> {
        Self::load(dir)?.ok_or_else(|| match Self::check_unused(dir, NODES_DEFAULT) {
            Ok(()) => CliError::NoCluster { dir: dir.to_owned() },
            Err(_) => CliError::NotLocal { dir: dir.to_owned() },
        })
    }

    /// Fails if a new cluster would replace a file that no interrupted [`Layout::make`] has left.
    fn check_unused(dir: &Path, nodes: u64) -> Result<()> {
        if files::is_empty_folder(&dir.join(MAKING)) {
            return Ok(());
        }

        let ca = dir.join("tls/ca.pem");
        if files::exists(&ca) {
            return Err(CliError::AuthorityExists { path: ca });
        }

        let shared =
            ["client.toml", "kafka.properties", "tls", "kafka-tls", MAKING].map(|name| dir.join(name));
        let of_nodes = (0..nodes).map(|node| dir.join(format!("node-{node}/config.toml")));
        files::check_absent(shared.into_iter().chain(of_nodes).filter(|path| !files::is_empty_folder(path)))
    }

    /// Creates the files of a new cluster in `dir`, which must exist. Starts no process.
    ///
    /// An interrupted call can be repeated: no node starts before `cluster.toml` exists. An
    /// existing certificate authority that no such call created belongs to another cluster and is
    /// kept. If a port of a node is in use, it creates nothing.
    pub(crate) fn make(dir: &Path, shape: Shape) -> Result<Self> {
        let nodes = shape.nodes.unwrap_or(NODES_DEFAULT);
        let base_port = shape.base_port.filter(|port| *port != 0);
        if let Some(base_port) = base_port {
            (0..nodes).try_for_each(|node| ports::check(base_port, node))?;
        }
        if let Some(first) = shape.kafka_port {
            base_port.map_or(Ok(()), |base_port| ports::check_apart(base_port, first, nodes))?;
            (0..nodes).try_for_each(|node| ports::check_kafka(first, node))?;
        }
        Self::make_with(dir, shape, &certs::new_authority()?)
    }

    /// Creates the files of a new cluster whose certificates `authority` issues.
    pub fn make_with(dir: &Path, shape: Shape, authority: &Authority) -> Result<Self> {
        let dir = files::absolute(dir)?;
        let making = dir.join(MAKING);
        let nodes = shape.nodes.unwrap_or(NODES_DEFAULT);
        Self::check_unused(&dir, nodes)?;
        files::create_folder(&making)?;

        let base_port = match shape.base_port {
            None | Some(0) => ports::free_block_in(ports::PORTS, nodes, std::process::id().wrapping_mul(7))?,
            Some(base_port) => base_port,
        };
        certs::make_cluster(&dir.join("tls"), authority, nodes)?;
        if shape.kafka_tls {
            kafka::make_certificates(&dir)?;
        }
        if shape.encrypt {
            master_keys::provide(&dir)?;
        }

        let groups = shape.groups.unwrap_or(GROUPS_DEFAULT);
        let facts = Facts {
            version: VERSION,
            cluster_id: authority.cluster().to_string(),
            nodes: (0..nodes).collect(),
            next_node: nodes,
            joining: Vec::new(),
            replacing: Vec::new(),
            groups,
            base_port,
            kafka_port: shape.kafka_port,
            checkpoint_seconds: shape.checkpoint_seconds,
            kafka_tls: shape.kafka_tls,
            encrypt: shape.encrypt,
            archive: shape.archive,
            schema_registry: shape.schema_registry,
            memory: shape.memory,
            has_own_hosts: shape.has_own_hosts,
            has_small_files: shape.has_small_files,
            formed: false,
            tidelogd: None,
        };

        let layout = Self { dir, facts };
        for node in layout.nodes() {
            layout.write_config(node)?;
        }

        layout.write_profile()?;
        layout.save()?;
        files::remove_folder(&making)?;
        Ok(layout)
    }

    /// Creates the files of a new node, or returns the node that an interrupted call created. The
    /// entry in `cluster.toml` comes last. Starts no process. Members outside of this directory may
    /// have ids below `free`.
    pub(crate) fn begin_node(&mut self, free: NodeId) -> Result<u64> {
        if let Some(node) = self.begun_node() {
            return Ok(node);
        }

        let node = self.facts.next_node.max(free.get());
        self.addresses(node)?;
        ports::check(self.facts.base_port, node)?;
        files::check_own(&self.node_folder(node).join("config.toml"), |text| text.starts_with(CONFIG_HEAD))?;

        let tls = self.dir.join("tls");
        certs::issue_node(&tls, &tls, NodeId(node))?;
        self.facts.nodes.push(node);
        self.facts.joining.push(node);
        self.facts.next_node = node.saturating_add(1);
        self.write_config(node)?;
        self.write_profile()?;
        self.save()?;
        Ok(node)
    }

    /// A new node that has not joined yet, as far as commands know.
    pub(crate) fn begun_node(&self) -> Option<u64> {
        // A node that is being replaced keeps an id that other members already know.
        self.facts.joining.iter().copied().find(|node| !self.is_replacing(*node))
    }

    /// Records that the node has an empty data directory. Until [`Self::set_joined`] it may start with
    /// one.
    pub(crate) fn set_replacing(&mut self, node: u64) -> Result<()> {
        for marked in [&mut self.facts.joining, &mut self.facts.replacing] {
            if !marked.contains(&node) {
                marked.push(node);
            }
        }
        self.save()
    }

    /// Whether the node got an empty data directory, and no command has seen it filled.
    pub(crate) fn is_replacing(&self, node: u64) -> bool {
        self.facts.replacing.contains(&node)
    }

    /// Records that the node has its replicas.
    pub(crate) fn set_joined(&mut self, node: u64) -> Result<()> {
        self.facts.joining.retain(|joining| *joining != node);
        self.facts.replacing.retain(|replacing| *replacing != node);
        self.save()
    }

    /// Removes the node from the cluster's files. Its folder remains.
    pub fn forget_node(&mut self, node: u64) -> Result<()> {
        self.facts.nodes.retain(|known| *known != node);
        self.facts.joining.retain(|joining| *joining != node);
        self.facts.replacing.retain(|replacing| *replacing != node);
        self.write_profile()?;
        self.save()
    }

    /// Whether the node may start with an empty directory.
    pub(crate) fn is_joining(&self, node: u64) -> bool {
        self.facts.joining.contains(&node)
    }

    /// The data directory of a node.
    #[must_use]
    pub fn data_dir(&self, node: u64) -> PathBuf {
        self.node_folder(node).join(DATA)
    }

    fn write_config(&self, node: u64) -> Result<()> {
        files::create_folder(&self.node_folder(node))?;
        // All nodes share the sources of mirrors.
        files::create_folder(&self.dir.join("sources"))?;
        files::link_unless_taken(&self.node_folder(node).join("sources"), Path::new("../sources"))?;

        let path = self.node_folder(node).join("config.toml");
        let peers =
            self.nodes().filter_map(|node| Some((node, self.addresses(node).ok()?.peers.to_string())));
        let needed = node_config(node, self.facts.base_port, peers, "../tls");
        let host = self.host(node);
        let checkpoint = self.facts.checkpoint_seconds;
        let checkpoint = checkpoint.map(|seconds| format!("\n[checkpoint]\nseconds = {seconds}\n"));
        let kafka_port = self.facts.kafka_port.and_then(|first| ports::kafka_port(first, node));
        let kafka = kafka::section(host, kafka_port, self.facts.kafka_tls);
        let archive = self.facts.archive.as_ref().map(|url| format!("\n[archive]\nurl = {url:?}\n"));
        let schemas =
            self.facts.schema_registry.as_ref().map(|url| format!("\n[schemas]\nregistry = {url:?}\n"));
        let memory = self.facts.memory.map(|bytes| format!("\n[limits]\nmemory = {bytes}\n"));
        let reserve = if self.facts.has_small_files { "disk_reserve = \"1MiB\"\n" } else { "" };
        let prefill = if self.facts.has_small_files { "prefill = 0\n" } else { "" };
        let text = format!(
            "{CONFIG_HEAD} Every key: `tidelogd --print-config-reference`.\nhost = \"{host}\"\n{reserve}{needed}{kafka}\n[raft]\ndata_groups = {}\n{prefill}{}{}{}{}",
            self.facts.groups,
            checkpoint.unwrap_or_default(),
            archive.unwrap_or_default(),
            schemas.unwrap_or_default(),
            memory.unwrap_or_default()
        );

        let keys =
            files::exists(&self.dir.join(master_keys::FILE)).then(|| format!("../{}", master_keys::FILE));
        let keys = keys.map(|file| master_keys::config_table("key_file", &file, self.facts.encrypt));
        files::replace(&path, &format!("{text}{}", keys.unwrap_or_default()), Access::Public)
    }

    fn write_profile(&self) -> Result<()> {
        let node = |id| {
            let NodeAddresses { native, admin, .. } = self.addresses(id).ok()?;
            Some(format!("\n[[nodes]]\nid = {id}\nnative = \"{native}\"\nadmin = \"{admin}\"\n"))
        };
        let text = format!(
            "# How clients reach this cluster: give it to --profile or TIDELOG_PROFILE.\ncluster_id = \"{}\"\n\
             ca = \"tls/ca.pem\"\ncert = \"tls/client.pem\"\nkey = \"tls/client.key\"\n{}",
            self.facts.cluster_id,
            self.nodes().filter_map(node).collect::<String>()
        );

        files::replace(&self.profile(), &text, Access::Public)?;
        let addresses = self.nodes().filter_map(|node| self.addresses(node).ok());
        let servers: Vec<String> = addresses.map(|addresses| addresses.kafka.to_string()).collect();
        kafka::write_properties(&self.dir, &servers, self.facts.kafka_tls)
    }

    /// Checks that the ports of all nodes are free.
    pub(crate) fn check_ports(&self) -> Result<()> {
        self.nodes().try_for_each(|node| ports::check(self.facts.base_port, node))?;
        let Some(first) = self.facts.kafka_port else { return Ok(()) };
        self.nodes().try_for_each(|node| ports::check_kafka(first, node))
    }

    /// Checks that the requested settings are those of this cluster.
    pub(crate) fn check(&self, shape: &Shape) -> Result<()> {
        let differs = |key, found: String, asked: String| {
            Err(CliError::ShapeMismatch { dir: self.dir.clone(), key, found, asked })
        };
        let asked = |key, found: u64, asked: Option<u64>| match asked {
            Some(asked) if asked != found => differs(key, found.to_string(), asked.to_string()),
            Some(_) | None => Ok(()),
        };
        if shape.encrypt && !self.facts.encrypt {
            return differs("encrypt", "off".to_owned(), "on".to_owned());
        }

        if shape.kafka_tls && !self.facts.kafka_tls {
            return differs("kafka-tls", "off".to_owned(), "on".to_owned());
        }

        for (key, found, asked) in [
            ("archive", &self.facts.archive, &shape.archive),
            ("schema-registry", &self.facts.schema_registry, &shape.schema_registry),
        ] {
            if let Some(asked) = asked.as_ref().filter(|_| asked != found) {
                return differs(key, found.as_deref().unwrap_or("off").to_owned(), asked.clone());
            }
        }

        if let Some(memory) = shape.memory.filter(|memory| Some(*memory) != self.facts.memory) {
            let found = self.facts.memory.map_or_else(|| "unset".to_owned(), |bytes| bytes.to_string());
            return differs("memory", found, memory.to_string());
        }

        let nodes = u64::try_from(self.facts.nodes.len()).unwrap_or(u64::MAX);
        asked("nodes", nodes, shape.nodes)?;
        let kafka_port = self.addresses(0)?.kafka.port();
        asked("kafka-port", kafka_port.into(), shape.kafka_port.map(u64::from))?;
        asked("groups", self.facts.groups, shape.groups)?;
        let base_port = shape.base_port.filter(|port| *port != 0).map(u64::from);
        asked("base-port", u64::from(self.facts.base_port), base_port)
    }

    /// Records that all nodes were ready once.
    pub(crate) fn set_formed(&mut self) -> Result<()> {
        if self.facts.formed {
            return Ok(());
        }
        self.facts.formed = true;
        self.save()
    }

    pub(crate) fn is_formed(&self) -> bool {
        self.facts.formed
    }

    /// The server program that the nodes run, if the operator named one.
    pub(crate) fn server(&self) -> Option<&Path> {
        self.facts.tidelogd.as_deref()
    }

    /// Records that the nodes run `program`, so that `up` does not undo an upgrade. The program
    /// next to this command is not recorded, so that both can be moved together.
    pub(crate) fn keep_server(&mut self, program: &Path) -> Result<()> {
        let taken = self.server().map_or_else(super::server_beside, |known| Ok(known.to_owned()))?;
        if taken == program {
            return Ok(());
        }
        self.facts.tidelogd = Some(program.to_owned());
        self.save()
    }

    pub(crate) fn cluster_id(&self) -> &str {
        &self.facts.cluster_id
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = u64> {
        self.facts.nodes.iter().copied()
    }

    /// Checks that the cluster has this node.
    pub(crate) fn check_node(&self, node: u64) -> Result<()> {
        if self.facts.nodes.contains(&node) {
            return Ok(());
        }

        let have: Vec<String> = self.nodes().map(|node| node.to_string()).collect();
        Err(CliError::NoNode { node, have: have.join(", ") })
    }

    /// Checks that the cluster is running.
    ///
    /// # Errors
    /// [`CliError::ClusterStopped`] if no node runs, neither as a recorded process nor as another
    /// one.
    pub(crate) fn check_runs(&self) -> Result<()> {
        for node in self.nodes() {
            let process = self.process(node);
            if process.running()?.is_some() || process.is_unrecorded()? {
                return Ok(());
            }
        }
        Err(CliError::ClusterStopped { dir: self.dir.clone() })
    }

    /// Whether another node than `node` is down, as far as this machine shows it.
    pub(crate) fn is_another_down(&self, node: u64) -> bool {
        self.nodes().filter(|other| *other != node).any(|other| {
            let process = self.process(other);
            matches!((process.running(), process.is_unrecorded()), (Ok(None), Ok(false)))
        })
    }

    /// The profile for clients.
    #[must_use]
    pub fn profile(&self) -> PathBuf {
        self.dir.join("client.toml")
    }

    /// The nodes and their peer addresses, in the format of `--peers`.
    pub(super) fn peers(&self) -> String {
        let peer = |node| Some(format!("{node}={}", self.addresses(node).ok()?.peers));
        self.nodes().filter_map(peer).collect::<Vec<_>>().join(",")
    }

    /// The process of a node, which may be down.
    #[must_use]
    pub fn process(&self, node: u64) -> NodeProcess {
        NodeProcess::of(node, &self.node_folder(node))
    }

    /// The addresses of a node, also of one that is not a member.
    pub fn addresses(&self, node: u64) -> Result<NodeAddresses> {
        let with_kafka_port = |mut addresses: NodeAddresses| {
            if let Some(first) = self.facts.kafka_port {
                addresses.kafka.set_port(ports::kafka_port(first, node)?);
            }
            Some(addresses)
        };
        ports::addresses(self.host(node), self.facts.base_port, node).and_then(with_kafka_port).ok_or_else(
            || CliError::Layout {
                path: self.dir.join("cluster.toml"),
                what: format!("node {node} has no ports from {}", self.facts.base_port),
            },
        )
    }

    fn host(&self, node: u64) -> Ipv4Addr {
        let own = u8::try_from(node.saturating_add(1)).ok().filter(|_| self.facts.has_own_hosts);
        own.map_or(Ipv4Addr::LOCALHOST, |own| Ipv4Addr::new(127, 0, 1, own))
    }

    pub(super) fn node_folder(&self, node: u64) -> PathBuf {
        self.dir.join(format!("node-{node}"))
    }

    fn save(&self) -> Result<()> {
        files::write_toml(&self.dir.join("cluster.toml"), "# Written by `tidelog up`.\n", &self.facts)
    }
}
