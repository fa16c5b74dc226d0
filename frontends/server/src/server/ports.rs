//! Opens the sockets of a node before anything else starts.
//!
//! So an address that is in use is reported at once. The sockets for native clients and admin HTTP
//! stay open. The socket for peers is only tested, because the transport opens its own.
//!
//! With `base_port = 0` the node searches for a free block of ports, so that the order native,
//! peers, Kafka, admin holds for these ports, too. It tries several blocks, because other
//! processes take ports at the same time.
//!
//! A node may have to rejoin its cluster within the same process. Then it needs the old addresses
//! again, and waits until the old sockets are closed.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use tokio::time::Instant;

use super::admin::HttpSockets;
use super::error::ServerError;
use crate::config::Endpoints;
use crate::listeners::ByListener;

/// Blocks that are tried.
const ATTEMPTS: usize = 100;
/// Longest wait for old sockets to close. QUIC keeps a closed connection for three probe timeouts,
/// which are 3 s during its handshake.
const CLOSED_WITHIN: Duration = Duration::from_secs(15);
/// Pause between two attempts.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The open sockets of a node.
#[derive(Debug)]
pub(crate) struct Claimed {
    pub(crate) endpoints: Endpoints,
    /// The socket at `endpoints.native`.
    pub(crate) native: UdpSocket,
    /// The sockets at `endpoints.kafka`.
    pub(crate) kafka: ByListener<TcpListener>,
    /// The sockets at `endpoints.admin` and `endpoints.metrics`.
    pub(crate) http: HttpSockets,
}

/// Opens the sockets for the wanted addresses. If all ports are 0, it chooses them from one block.
pub(crate) fn claim(wanted: &Endpoints) -> Result<Claimed, ServerError> {
    let kafka = wanted.kafka.values().copied();
    if [wanted.native, wanted.peers, wanted.admin].into_iter().chain(kafka).all(|address| address.port() == 0)
    {
        return claim_block(wanted);
    }
    claim_exactly(wanted)
}

/// As [`claim`], for a restart within the same process: waits until the old sockets are closed.
pub(crate) async fn claim_again(wanted: &Endpoints) -> Result<Claimed, ServerError> {
    let deadline = Instant::now() + CLOSED_WITHIN;
    loop {
        match claim(wanted) {
            Err(ServerError::Address { source, .. })
                if source.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline =>
            {
                tokio::time::sleep(LOOK_EVERY).await;
            }
            outcome => return outcome,
        }
    }
}

fn claim_block(wanted: &Endpoints) -> Result<Claimed, ServerError> {
    let mut last = None;
    for _ in 0..ATTEMPTS {
        let first = free_port(wanted.native.ip()).map_err(failed("listen.native", wanted.native))?;
        let Some(block) = block_at(wanted, first) else { continue };
        match claim_exactly(&block) {
            Ok(claimed) => return Ok(claimed),
            Err(error) => last = Some(error),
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

fn claim_exactly(wanted: &Endpoints) -> Result<Claimed, ServerError> {
    let native = tidelog_tls::udp_socket(wanted.native).map_err(failed("listen.native", wanted.native))?;
    let tried = UdpSocket::bind(wanted.peers).map_err(failed("listen.peers", wanted.peers))?;
    let open = |key, address| {
        let opened = TcpListener::bind(address).and_then(|socket| Ok((socket.local_addr()?, socket)));
        opened.map_err(failed(key, address))
    };
    let kafka = wanted.kafka.try_map(|address| open("kafka.listen", *address))?;
    let metrics = wanted.metrics.map(|address| open("listen.metrics", address)).transpose()?;
    let admin = TcpListener::bind(wanted.admin).map_err(failed("listen.admin", wanted.admin))?;
    let endpoints = Endpoints {
        native: native.local_addr().map_err(failed("listen.native", wanted.native))?,
        peers: tried.local_addr().map_err(failed("listen.peers", wanted.peers))?,
        kafka: kafka.map(|_, (address, _)| *address),
        admin: admin.local_addr().map_err(failed("listen.admin", wanted.admin))?,
        metrics: metrics.as_ref().map(|(address, _)| *address),
    };
    let kafka = ByListener(kafka.0.into_iter().map(|(name, (_, socket))| (name, socket)).collect());
    let http = HttpSockets { admin, metrics: metrics.map(|(_, socket)| socket) };
    Ok(Claimed { endpoints, native, kafka, http })
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let claimed = claim(&any(0)).unwrap();
        let first = claimed.endpoints.native.port();
        assert_ne!(first, 0);
        assert_eq!(claimed.endpoints.peers.port(), first + 1);
        assert_eq!(claimed.endpoints.kafka.to_string(), format!("127.0.0.1:{}", first + 2));
        assert_eq!(claimed.endpoints.admin.port(), first + 3);
        assert_eq!(claimed.native.local_addr().unwrap(), claimed.endpoints.native);
    }

    #[test]
    fn a_taken_address_is_named_with_its_key() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut wanted = any(0);
        wanted.admin = taken.local_addr().unwrap();
        let refused = claim(&wanted).err();
        assert!(is_about(refused.as_ref(), wanted.admin), "{refused:?}");
    }

    /// Story: a node had to rejoin during the handshake of a client. The closed connection kept the
    /// socket for 3 s, the restart found its address in use, and the process exited.
    #[tokio::test(start_paused = true)]
    async fn a_restart_within_the_process_waits_for_the_old_sockets() {
        let Claimed { endpoints, native, kafka, http } = claim(&any(0)).unwrap();
        let closing = async move {
            tokio::time::sleep(Duration::from_secs(3)).await;
            drop((native, kafka, http));
        };
        let (again, ()) = tokio::join!(claim_again(&endpoints), closing);
        assert_eq!(again.unwrap().endpoints, endpoints);
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_another_process_uses_is_reported_in_the_end() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut wanted = any(0);
        wanted.admin = taken.local_addr().unwrap();
        let refused = claim_again(&wanted).await.err();
        assert!(is_about(refused.as_ref(), wanted.admin), "{refused:?}");
    }
}
