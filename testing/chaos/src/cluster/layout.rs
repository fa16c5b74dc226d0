//! Files and addresses of a test cluster.

#![expect(clippy::disallowed_methods, reason = "writes and reads the files of test clusters")]

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::path::{Path, PathBuf};

use fastrand::Rng;
use tidelog_tls::{Authority, PemPair};
use tidelog_wire::ids::{ClusterId, NodeId};

use crate::error::{ChaosError, Result};
use crate::network::NodeAddresses;

/// Port range to search. It is below the ports that the operating system assigns automatically.
const PORTS: Range<u16> = 20_000..32_000;
/// Distance between the base ports of two nodes, as the nodes compute them.
const PER_NODE: u16 = 10;
/// Ports that a node uses, from its base port on.
const USED_PER_NODE: u16 = 5;
/// Log lines to show in an error.
const LINES_SHOWN: usize = 8;

/// Settings of every node: small files and frequent checkpoints.
const SMALL: &str = "segment_bytes = \"256KiB\"\n[checkpoint]\nbytes = \"2MiB\"\nseconds = 4\n";

/// Files and addresses of a test cluster.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    dir: PathBuf,
    base_port: u16,
    /// Numbers of all nodes, including those that may join later.
    nodes: Vec<u64>,
    /// Settings in the configuration of every node.
    settings: String,
    /// Whether nodes reach each other through the proxy.
    proxied: bool,
    /// Whether nodes serve Kafka clients.
    has_kafka: bool,
}

impl Layout {
    /// Creates certificates and configurations in a new folder `dir`, for `founders` nodes and
    /// `spare` more that may join later. With `settings`, these are in every configuration, and the
    /// nodes reach each other without the proxy.
    pub(crate) fn make(
        dir: &Path,
        founders: u64,
        spare: u64,
        settings: Option<&'static str>,
        rng: &mut Rng,
    ) -> Result<Self> {
        let nodes: Vec<u64> = (0..founders + spare).collect();
        let (base_port, proxied) = (free_block(&nodes, PORTS, rng)?, settings.is_none());
        let settings = settings.unwrap_or(SMALL).to_owned();
        let layout = Self { dir: dir.to_owned(), base_port, nodes, settings, proxied, has_kafka: false };
        layout.write_files(founders, &new_authority(rng)?)
    }

    /// As [`Layout::make`], for `nodes` nodes that serve Kafka clients, use no proxy, and have
    /// certificates of `authority`.
    pub(crate) fn make_with_kafka(
        dir: &Path,
        nodes: u64,
        settings: String,
        ports: Range<u16>,
        authority: &Authority,
    ) -> Result<Self> {
        let (founders, nodes): (u64, Vec<u64>) = (nodes, (0..nodes).collect());
        let base_port = free_block(&nodes, ports, &mut Rng::new())?;
        let layout =
            Self { dir: dir.to_owned(), base_port, nodes, settings, proxied: false, has_kafka: true };
        layout.write_files(founders, authority)
    }

    fn write_files(self, founders: u64, authority: &Authority) -> Result<Self> {
        let dir = &self.dir;
        let write_pair = |name: &str, pair: &PemPair| {
            write(&dir.join("tls").join(format!("{name}.pem")), &pair.cert)?;
            write(&dir.join("tls").join(format!("{name}.key")), &pair.key)
        };
        make_folder(&dir.join("tls"))?;
        write(&dir.join("tls/ca.pem"), authority.cert_pem())?;
        write(&dir.join("tls/ca.key"), &authority.key_pem())?;
        write_pair("client", &authority.issue_client("chaos")?)?;
        let founders: Vec<u64> = (0..founders).collect();
        for node in &self.nodes {
            write_pair(&format!("node-{node}"), &authority.issue_node(NodeId(*node))?)?;
            make_folder(&self.folder(*node))?;
            self.write_config(*node, &founders)?;
        }
        write(&self.profile(), &self.profile_text(authority.cluster(), &founders))?;
        Ok(self)
    }

    /// Writes the configuration of a node. `members` are the nodes that it may contact to join.
    pub(crate) fn write_config(&self, node: u64, members: &[u64]) -> Result<()> {
        write(&self.folder(node).join("config.toml"), &self.config(node, members))
    }

    /// Numbers of all nodes, including those that may join later.
    pub(crate) fn nodes(&self) -> &[u64] {
        &self.nodes
    }

    pub(crate) fn folder(&self, node: u64) -> PathBuf {
        self.dir.join(format!("node-{node}"))
    }

    pub(crate) fn data(&self, node: u64) -> PathBuf {
        self.folder(node).join("data")
    }

    pub(crate) fn profile(&self) -> PathBuf {
        self.dir.join("client.toml")
    }

    fn port(&self, node: u64, place: u16) -> u16 {
        let node = u16::try_from(node).unwrap_or(u16::MAX);
        self.base_port.saturating_add(node.saturating_mul(PER_NODE)).saturating_add(place)
    }

    /// Address that a node advertises to clients and to other nodes.
    fn advertised_host(node: u64) -> Ipv4Addr {
        Ipv4Addr::new(127, 0, 1, u8::try_from(node).unwrap_or(u8::MAX).saturating_add(1))
    }

    pub(crate) fn admin(&self, node: u64) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port(node, 3)))
    }

    /// Address for Kafka clients that do not log in.
    pub(crate) fn kafka(&self, node: u64) -> SocketAddr {
        SocketAddr::from((Self::advertised_host(node), self.port(node, 2)))
    }

    /// Address for Kafka clients that log in with a password.
    pub(crate) fn kafka_login(&self, node: u64) -> SocketAddr {
        SocketAddr::from((Self::advertised_host(node), self.port(node, 4)))
    }

    /// The advertised address and the real address of each node.
    pub(crate) fn addresses(&self) -> BTreeMap<u64, NodeAddresses> {
        let addresses = |node: &u64| {
            let port = self.port(*node, 1);
            let advertised = SocketAddr::from((Self::advertised_host(*node), port));
            let own = if self.proxied { SocketAddr::from((Ipv4Addr::LOCALHOST, port)) } else { advertised };
            (*node, NodeAddresses { advertised, own })
        };
        self.nodes.iter().map(addresses).collect()
    }

    fn config(&self, node: u64, members: &[u64]) -> String {
        let host = Self::advertised_host(node);
        let (addresses, admin, base_port) = (self.addresses(), self.admin(node), self.base_port);
        let advertised = |node: &u64| Some(format!("\"{node}={}\"", addresses.get(node)?.advertised));
        let mut known = members.to_vec();
        if !known.contains(&node) {
            known.push(node);
        }
        let peers: Vec<String> = known.iter().filter_map(advertised).collect();
        let own = addresses.get(&node).map(|addresses| addresses.own.to_string()).unwrap_or_default();
        let mut settings = self.settings.clone();
        if self.has_kafka {
            let (open, login) = (self.kafka(node), self.kafka_login(node));
            settings.push_str(&format!(
                "[kafka]\nlisten = [\"{open}\", \"login={login}\"]\nsecurity = [\"login=sasl_plaintext\"]\n"
            ));
        }
        format!(
            "node = {node}\ndata_dir = \"data\"\nbase_port = {base_port}\nhost = \"{host}\"\nadvertise_host = \"{host}\"\n\
             peers = [{}]\n{settings}[listen]\npeers = \"{own}\"\nadmin = \"{admin}\"\n[tls]\nca = \"../tls/ca.pem\"\n\
             cert = \"../tls/node-{node}.pem\"\nkey = \"../tls/node-{node}.key\"\n",
            peers.join(", "),
        )
    }

    fn profile_text(&self, cluster: ClusterId, founders: &[u64]) -> String {
        let node = |node: &u64| {
            let native = SocketAddr::from((Self::advertised_host(*node), self.port(*node, 0)));
            format!("{{ id = {node}, native = \"{native}\", admin = \"{}\" }}", self.admin(*node))
        };
        let nodes: Vec<String> = founders.iter().map(node).collect();
        format!(
            "cluster_id = \"{cluster}\"\nca = \"tls/ca.pem\"\ncert = \"tls/client.pem\"\nkey = \"tls/client.key\"\nnodes = [{}]\n",
            nodes.join(", ")
        )
    }

    /// The last lines of a node's log.
    pub(crate) fn last_lines(&self, node: u64) -> String {
        let text = fs::read(self.folder(node).join("log")).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().rev().take(LINES_SHOWN).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join("\n")
    }

    /// Copies the data directory of a node, and replaces an older copy. The node must be stopped.
    pub(crate) fn copy_data(&self, node: u64) -> Result<()> {
        let copy = self.data(node).with_extension("old");
        copy_folder(&self.data(node), &copy).map_err(|source| ChaosError::File {
            path: copy,
            action: "copied",
            source,
        })
    }

    /// Replaces the data directory of a node by the copy. The node must be stopped.
    pub(crate) fn restore_copy(&self, node: u64) -> Result<()> {
        self.wipe(node)?;
        let (path, copy) = (self.data(node), self.data(node).with_extension("old"));
        fs::rename(copy, &path).map_err(|source| ChaosError::File { path, action: "put back", source })
    }

    /// Removes the data directory of a node, like a replaced disk.
    pub(crate) fn wipe(&self, node: u64) -> Result<()> {
        let path = self.data(node);
        fs::remove_dir_all(&path).map_err(|source| ChaosError::File { path, action: "removed", source })
    }
}

/// Creates the certificate authority of a cluster with a new id.
pub(crate) fn new_authority(rng: &mut Rng) -> Result<Authority> {
    Ok(Authority::create(ClusterId(u128::from(rng.u64(..)) | 1 << 100))?)
}

fn copy_folder(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_folder(&entry.path(), &to)?;
        } else {
            fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}

fn make_folder(path: &Path) -> Result<()> {
    let failed = |source| ChaosError::File { path: path.to_owned(), action: "made", source };
    fs::create_dir_all(path).map_err(failed)
}

fn write(path: &Path, text: &str) -> Result<()> {
    let failed = |source| ChaosError::File { path: path.to_owned(), action: "written", source };
    fs::write(path, text).map_err(failed)
}

/// Returns a base port whose ports are all free.
fn free_block(nodes: &[u64], ports: Range<u16>, rng: &mut Rng) -> Result<u16> {
    let beyond = u16::try_from(nodes.len()).unwrap_or(u16::MAX).saturating_mul(PER_NODE);
    let mut starts: Vec<u16> =
        (ports.start..ports.end.saturating_sub(beyond)).step_by(usize::from(beyond).max(1)).collect();
    rng.shuffle(&mut starts);
    let is_free = |host: Ipv4Addr, port: u16| {
        UdpSocket::bind((host, port)).is_ok() && TcpListener::bind((host, port)).is_ok()
    };
    let all_free = |first: &u16| {
        nodes.iter().zip((*first..).step_by(usize::from(PER_NODE))).all(|(node, base)| {
            let hosts = [Ipv4Addr::LOCALHOST, Layout::advertised_host(*node)];
            hosts
                .iter()
                .all(|host| (base..base.saturating_add(USED_PER_NODE)).all(|port| is_free(*host, port)))
        })
    };
    let (first, last) = (ports.start, ports.end);
    starts.iter().find(|first| all_free(first)).copied().ok_or(ChaosError::NoPorts { first, last })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_copy_has_the_same_files() {
        let folder = tempfile::tempdir().unwrap();
        let layout =
            Layout::make(folder.path(), 1, 0, None, &mut Rng::with_seed(std::process::id().into())).unwrap();
        let votes = layout.data(0).join("raft/votes");
        fs::create_dir_all(votes.parent().unwrap()).unwrap();
        fs::write(&votes, "before").unwrap();
        layout.copy_data(0).unwrap();
        fs::write(&votes, "after").unwrap();
        fs::write(layout.data(0).join("newer"), "").unwrap();
        layout.restore_copy(0).unwrap();
        assert_eq!(fs::read_to_string(&votes).unwrap(), "before");
        assert!(!layout.data(0).join("newer").exists());
    }

    /// Nodes advertise an address of the proxy, and listen on another one.
    #[test]
    fn nodes_advertise_the_proxy_and_listen_elsewhere() {
        let folder = tempfile::tempdir().unwrap();
        let layout =
            Layout::make(folder.path(), 3, 1, None, &mut Rng::with_seed(std::process::id().into())).unwrap();
        let addresses = layout.addresses();
        assert_eq!(addresses.len(), 4);
        for (node, NodeAddresses { advertised, own }) in &addresses {
            assert_ne!(advertised.ip(), own.ip());
            assert_eq!(advertised.port(), own.port(), "an advertised host keeps the port");
            let config = fs::read_to_string(layout.folder(*node).join("config.toml")).unwrap();
            assert!(config.contains(&format!("[listen]\npeers = \"{own}\"")), "{config}");
            assert!(config.contains(&format!("\"0={}\"", addresses[&0].advertised)), "{config}");
            assert_eq!(config.contains("\"3="), *node == 3, "initial nodes do not know later nodes");
        }
    }
}
