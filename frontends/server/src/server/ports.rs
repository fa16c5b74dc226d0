//! Opens the sockets of a node before anything else starts.
//!
//! So an address that is in use is reported at once. The sockets of the front-ends
//! stay open. The socket for peers is only tested, because the transport opens its own.
//!
//! With `base_port = 0` the node searches for a free block of ports, so that the order native,
//! peers, Kafka, admin holds for these ports, too. It tries several blocks, because other
//! processes take ports at the same time.
//!
//! A node may have to rejoin its cluster within the same process. Then it needs the old addresses
//! again, and waits until the old sockets are closed.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use tokio::time::Instant;

use super::error::ServerError;
use crate::config::Endpoints;
use crate::front_end::{Binder, BoundFrontEnd};
use crate::listeners::ListenerMap;

/// Blocks that are tried.
const ATTEMPTS: usize = 100;
/// Longest wait for old sockets to close. QUIC keeps a closed connection for three probe timeouts,
/// which are 3 s during its handshake.
const CLOSED_WITHIN: Duration = Duration::from_secs(15);
/// Pause between two attempts.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The addresses that a node listens on.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Addresses {
    /// Native clients, UDP. `None` without that front-end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub native: Option<SocketAddr>,
    /// Other nodes, UDP.
    pub peers: SocketAddr,
    /// Kafka clients, TCP. Empty if the node does not serve them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub kafka: ListenerMap<SocketAddr>,
    /// HTTP, TCP. `None` without that front-end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin: Option<SocketAddr>,
    /// Probes and metrics alone, TCP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metrics: Option<SocketAddr>,
    /// Those of [`Ports::tcp`], by their names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub others: BTreeMap<&'static str, SocketAddr>,
}

/// Opens the sockets of front-ends, and notes their addresses. The cluster tells clients those of the native protocol, of
/// Kafka's and of HTTP, so the configuration has them.
#[derive(Debug)]
pub struct Ports {
    wanted: Endpoints,
    open: Addresses,
}

#[expect(clippy::missing_errors_doc, reason = "each fails with `ServerError::Address`")]
impl Ports {
    /// Opens a TCP port of another protocol. Errors and [`Addresses::others`] call it `name`. Port 0 is any free one.
    pub fn tcp(&mut self, name: &'static str, address: SocketAddr) -> Result<TcpListener, ServerError> {
        let (address, socket) = listen(name, address)?;
        self.open.others.insert(name, address);
        Ok(socket)
    }

    /// Opens the port of `listen.native`.
    pub fn native(&mut self) -> Result<UdpSocket, ServerError> {
        let wanted = self.wanted.native;
        let socket = tidelog_tls::udp_socket(wanted).map_err(failed("listen.native", wanted))?;
        self.open.native = Some(socket.local_addr().map_err(failed("listen.native", wanted))?);
        Ok(socket)
    }

    /// Opens the ports of `kafka.listen`.
    pub fn kafka(&mut self) -> Result<ListenerMap<TcpListener>, ServerError> {
        let opened = self.wanted.kafka.try_map(|address| listen("kafka.listen", *address))?;
        self.open.kafka = opened.map(|_, (address, _)| *address);
        Ok(ListenerMap(opened.0.into_iter().map(|(name, (_, socket))| (name, socket)).collect()))
    }

    /// Opens the port of `listen.admin`.
    pub fn admin(&mut self) -> Result<TcpListener, ServerError> {
        let (address, socket) = listen("listen.admin", self.wanted.admin)?;
        self.open.admin = Some(address);
        Ok(socket)
    }

    /// Opens the port of `listen.metrics`, if that is set.
    pub fn metrics(&mut self) -> Result<Option<TcpListener>, ServerError> {
        let opened = self.wanted.metrics.map(|address| listen("listen.metrics", address)).transpose()?;
        self.open.metrics = opened.as_ref().map(|(address, _)| *address);
        Ok(opened.map(|(_, socket)| socket))
    }
}

fn listen(key: &'static str, address: SocketAddr) -> Result<(SocketAddr, TcpListener), ServerError> {
    let opened = TcpListener::bind(address).and_then(|socket| Ok((socket.local_addr()?, socket)));
    opened.map_err(failed(key, address))
}

/// The addresses of a node, and its front-ends with their sockets.
type ClaimedPorts = (Addresses, Vec<BoundFrontEnd>);

/// Opens the sockets for the wanted addresses. If all ports are 0, it chooses them from one block.
pub(super) fn claim(wanted: &Endpoints, front_ends: &[Binder]) -> Result<ClaimedPorts, ServerError> {
    let kafka = wanted.kafka.values().copied();
    if [wanted.native, wanted.peers, wanted.admin].into_iter().chain(kafka).all(|address| address.port() == 0)
    {
        return claim_block(wanted, front_ends);
    }
    claim_exactly(wanted, front_ends)
}

/// As [`claim`], for a restart within the same process: waits until the old sockets are closed.
pub(super) async fn claim_again(
    wanted: &Endpoints,
    front_ends: &[Binder],
) -> Result<ClaimedPorts, ServerError> {
    let deadline = Instant::now() + CLOSED_WITHIN;
    loop {
        match claim(wanted, front_ends) {
            Err(ServerError::Address { source, .. })
                if source.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline =>
            {
                tokio::time::sleep(LOOK_EVERY).await;
            }
            outcome => return outcome,
        }
    }
}

fn claim_block(wanted: &Endpoints, front_ends: &[Binder]) -> Result<ClaimedPorts, ServerError> {
    let mut last = None;
    for _ in 0..ATTEMPTS {
        let first = free_port(wanted.native.ip()).map_err(failed("listen.native", wanted.native))?;
        let Some(block) = block_at(wanted, first) else { continue };
        match claim_exactly(&block, front_ends) {
            Ok(claimed) => return Ok(claimed),
            Err(error @ ServerError::Address { .. }) => last = Some(error),
            Err(error) => return Err(error),
        }
    }
    Err(last.unwrap_or_else(|| failed("base_port", wanted.native)(io::ErrorKind::AddrInUse.into())))
}

fn failed(key: &'static str, address: SocketAddr) -> impl FnOnce(io::Error) -> ServerError {
    move |source| ServerError::Address { key, address, source }
}

fn free_port(host: IpAddr) -> io::Result<u16> {
    Ok(UdpSocket::bind(SocketAddr::new(host, 0))?.local_addr()?.port())
}

fn block_at(wanted: &Endpoints, first: u16) -> Option<Endpoints> {
    let at = |address: SocketAddr, place: u16| {
        first.checked_add(place).map(|port| SocketAddr::new(address.ip(), port))
    };
    Some(Endpoints {
        native: at(wanted.native, 0)?,
        peers: at(wanted.peers, 1)?,
        kafka: wanted.kafka.try_map(|address| at(*address, 2).ok_or(())).ok()?,
        admin: at(wanted.admin, 3)?,
        metrics: wanted.metrics,
    })
}

fn claim_exactly(wanted: &Endpoints, front_ends: &[Binder]) -> Result<ClaimedPorts, ServerError> {
    let open = Addresses {
        native: None,
        peers: wanted.peers,
        kafka: ListenerMap(BTreeMap::new()),
        admin: None,
        metrics: None,
        others: BTreeMap::new(),
    };

    let mut ports = Ports { wanted: wanted.clone(), open };
    let bound = front_ends.iter().map(|bind| bind(&mut ports)).collect::<Result<_, _>>()?;
    let tried = UdpSocket::bind(wanted.peers).and_then(|socket| socket.local_addr());
    let peers = tried.map_err(failed("listen.peers", wanted.peers))?;
    Ok((Addresses { peers, ..ports.open }, bound))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::front_end::binder;
    use crate::{BoxedFuture, FrontEnd, Host};

    /// Opens the ports of all three protocols.
    struct AllPorts;

    impl FrontEnd for AllPorts {
        const NAME: &'static str = "test";
        type Sockets = (UdpSocket, ListenerMap<TcpListener>, TcpListener);

        fn bind(&self, ports: &mut Ports) -> Result<Self::Sockets, ServerError> {
            Ok((ports.native()?, ports.kafka()?, ports.admin()?))
        }

        fn serve(&self, _: Self::Sockets, _: Host) -> io::Result<BoxedFuture<()>> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    fn all_ports() -> [Binder; 1] {
        [binder(AllPorts)]
    }

    fn any(port: u16) -> Endpoints {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let kafka = address.to_string().parse().unwrap();
        Endpoints { native: address, peers: address, kafka, admin: address, metrics: None }
    }

    fn is_about(refused: Option<&ServerError>, admin: SocketAddr) -> bool {
        matches!(refused, Some(ServerError::Address { key: "listen.admin", address, .. }) if *address == admin)
    }

    #[test]
    fn base_port_0_takes_four_ports_in_a_row() {
        let (addresses, _bound) = claim(&any(0), &all_ports()).unwrap();
        let first = addresses.native.unwrap().port();
        assert_ne!(first, 0);
        assert_eq!(addresses.peers.port(), first + 1);
        assert_eq!(addresses.kafka.to_string(), format!("127.0.0.1:{}", first + 2));
        assert_eq!(addresses.admin.unwrap().port(), first + 3);
    }

    #[test]
    fn a_taken_address_is_named_with_its_key() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut wanted = any(0);
        wanted.admin = taken.local_addr().unwrap();
        let refused = claim(&wanted, &all_ports()).err();
        assert!(is_about(refused.as_ref(), wanted.admin), "{refused:?}");
    }

    /// Story: a node had to rejoin during the handshake of a client. The closed connection kept the
    /// socket for 3 s, the restart found its address in use, and the process exited.
    #[tokio::test(start_paused = true)]
    async fn a_restart_within_the_process_waits_for_the_old_sockets() {
        let front_ends = all_ports();
        let (addresses, bound) = claim(&any(0), &front_ends).unwrap();
        let endpoints = block_at(&any(0), addresses.native.unwrap().port()).unwrap();
        let closing = async move {
            tokio::time::sleep(Duration::from_secs(3)).await;
            drop(bound);
        };
        let (again, ()) = tokio::join!(claim_again(&endpoints, &front_ends), closing);
        assert_eq!(again.unwrap().0, addresses);
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_another_process_uses_is_reported_in_the_end() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut wanted = any(0);
        wanted.admin = taken.local_addr().unwrap();
        let refused = claim_again(&wanted, &all_ports()).await.err();
        assert!(is_about(refused.as_ref(), wanted.admin), "{refused:?}");
    }
}
