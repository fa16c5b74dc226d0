//! Ports of a cluster: node i uses base + 10 i to base + 10 i + 3.
//!
//! A new cluster needs a block of free ports. It is found by binding every port of the block. The
//! blocks are below the range that the system uses for outgoing connections, so the ports should
//! still be free after a restart.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _, UdpSocket};
use std::ops::Range;

use crate::error::{CliError, Result};

/// The ports of new clusters. Linux assigns outgoing ports from 32768 on.
pub const PORTS: Range<u16> = 20_000..32_768;
/// Distance between blocks. It is large, so that parallel commands rarely try the same ports.
const STRIDE: usize = 100;
/// Distance between the ports of two nodes.
const PER_NODE: u64 = 10;
/// Ports that a node uses or reserves.
const USED_PER_NODE: u64 = 4;
/// The port of a block that a [`BlockClaim`] binds.
const CLAIMED_PORT: u16 = 9;

/// The addresses of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeAddresses {
    /// Native protocol, UDP.
    pub native: SocketAddr,
    /// Traffic between nodes, UDP.
    pub peers: SocketAddr,
    /// Kafka clients, TCP.
    pub kafka: SocketAddr,
    /// Admin HTTP, TCP.
    pub admin: SocketAddr,
}

/// The addresses of node `node` in a cluster with `base_port`; `None` above port 65535.
pub(crate) fn addresses(host: Ipv4Addr, base_port: u16, node: u64) -> Option<NodeAddresses> {
    let first = u64::from(base_port).checked_add(node.checked_mul(PER_NODE)?)?;
    let at = |place: u64| Some(SocketAddr::from((host, u16::try_from(first.checked_add(place)?).ok()?)));
    Some(NodeAddresses { native: at(0)?, peers: at(1)?, kafka: at(2)?, admin: at(3)? })
}

/// Finds a base port in `ports` whose whole block is free. `seed` selects the first block to try. A
/// small range has three blocks.
pub fn free_block_in(ports: Range<u16>, nodes: u64, seed: u32) -> Result<u16> {
    let starts: Vec<u16> = ports.clone().step_by((ports.len() / 3).clamp(1, STRIDE)).collect();
    let skip = usize::try_from(seed).unwrap_or(0) % starts.len().max(1);
    let count = PER_NODE * nodes;
    let is_free = |base_port: &u16| {
        u64::from(*base_port) + count <= u64::from(ports.end)
            && (0..nodes).all(|node| node_is_free(*base_port, node))
    };
    let found = starts.iter().copied().cycle().skip(skip).take(starts.len()).find(is_free);
    found.ok_or(CliError::NoPorts { count, first: ports.start, last: ports.end.saturating_sub(1) })
}

/// Free ports that no other holder of a claim takes, even while no node listens on them yet.
#[derive(Debug)]
pub(crate) struct BlockClaim {
    pub(crate) base_port: u16,
    /// It is bound to a port of the block that no node uses.
    _lock: UdpSocket,
}

impl BlockClaim {
    /// Claims the ports for so many nodes, which must fit between two blocks.
    pub(crate) fn take(nodes: u64) -> Result<Self> {
        let mut starts: Vec<u16> = PORTS.step_by(STRIDE).collect();
        fastrand::shuffle(&mut starts);
        let claim = |base_port: u16| {
            // The lock comes first. A test of the other ports binds them, and could make the start of their node fail.
            let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, base_port + CLAIMED_PORT)).ok()?;
            let fits = u64::from(base_port) + PER_NODE * nodes <= u64::from(PORTS.end);
            (fits && (0..nodes).all(|node| node_is_free(base_port, node)))
                .then_some(Self { base_port, _lock: lock })
        };
        let none = CliError::NoPorts { count: PER_NODE * nodes, first: PORTS.start, last: PORTS.end - 1 };
        starts.into_iter().find_map(claim).ok_or(none)
    }
}

/// The port for Kafka clients of node `node`, in a cluster whose Kafka ports follow each other from `first` on.
pub(super) fn kafka_port(first: u16, node: u64) -> Option<u16> {
    first.checked_add(u16::try_from(node).ok()?)
}

/// Checks that this port of a new node is free.
pub(super) fn check_kafka(first: u16, node: u64) -> Result<()> {
    let port = kafka_port(first, node).unwrap_or(u16::MAX);
    let is_free = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    // Clients of `localhost` often try IPv6 first, and would reach the other program there.
    let is_shadowed = TcpListener::bind((Ipv6Addr::LOCALHOST, port))
        .is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    if is_free && !is_shadowed { Ok(()) } else { Err(CliError::PortsTaken { node, first: port, last: port }) }
}

/// Checks that no node would serve HTTP on the Kafka port of a node.
pub(super) fn check_apart(base_port: u16, kafka_first: u16, nodes: u64) -> Result<()> {
    let is_for_kafka = |port| (0..nodes).any(|node| kafka_port(kafka_first, node) == Some(port));
    for node in 0..nodes {
        let http_port = addresses(Ipv4Addr::LOCALHOST, base_port, node).map(|all| all.admin.port());
        if let Some(port) = http_port.filter(|port| is_for_kafka(*port)) {
            return Err(CliError::PortsOverlap { port, node });
        }
    }
    Ok(())
}

/// Checks that the ports of a new node are free.
pub(super) fn check(base_port: u16, node: u64) -> Result<()> {
    let first =
        addresses(Ipv4Addr::LOCALHOST, base_port, node).map_or(0, |addresses| addresses.native.port());
    let last = first.saturating_add(3);
    if node_is_free(base_port, node) { Ok(()) } else { Err(CliError::PortsTaken { node, first, last }) }
}

/// Whether the peer address of a member (an IP address or a host name) belongs to another machine.
/// That member could not reach a node that listens on loopback.
pub(crate) fn is_remote(peer: &str) -> bool {
    // A name that this machine cannot resolve is not one of its own.
    let Ok(mut found) = peer.to_socket_addrs() else { return true };
    let is_of_another = |address: SocketAddr| {
        UdpSocket::bind((address.ip(), 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
    };
    found.all(is_of_another)
}

fn node_is_free(base_port: u16, node: u64) -> bool {
    (0..USED_PER_NODE).all(|place| {
        u16::try_from(u64::from(base_port) + PER_NODE * node + place).is_ok_and(|port| {
            let address = (Ipv4Addr::LOCALHOST, port);
            UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok()
        })
    })
}
