//! Notices in about 100 ms that the process of a peer has ended, so that a failover need not wait for a
//! timeout.
//!
//! A killed process closes none of its connections, and QUIC ends a silent one only after
//! [`TransportTuning::idle`](super::TransportTuning::idle). But the operating system answers every
//! datagram to a port that no process uses, with an ICMP message. So if a peer sends nothing for
//! [`CHECK_EVERY`], this node sends an empty datagram to its port. QUIC ignores empty datagrams.
//!
//! An ICMP answer means that the process has ended. A paused or slow process still has its port, and a
//! machine or network that is down answers nothing. In these cases only the timeouts count.
//!
//! Some firewalls refuse datagrams from unknown ports with the same ICMP message. So the first
//! datagram is sent while the peer is known to run. If it is refused, answers have no meaning on this
//! path, and this connection is not watched.
//!
//! A forged message could at worst close a connection, which is dialled again at once.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

/// Time without a datagram after which the port is checked. Nodes with work send more often, idle
/// ones every [`TransportTuning::keep_alive`](super::TransportTuning::keep_alive).
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Completes when the process at the other end of `connection` has ended. Otherwise, and if nothing
/// on the path reports that, it never completes.
pub(super) async fn process_ended(connection: &quinn::Connection) {
    let peer = connection.remote_address();
    let Some(port) = Port::new(peer).await else { return std::future::pending().await };
    if port.is_refused().await {
        tracing::debug!(%peer, "this network refuses the datagrams that check whether the peer runs");
        return std::future::pending().await;
    }

    let received = || connection.stats().udp_rx.datagrams;
    let mut before = received();
    // A peer behind address translation may get another port.
    while connection.remote_address() == peer {
        sleep(CHECK_EVERY).await;
        let now = received();
        let is_silent = now == std::mem::replace(&mut before, now);
        if is_silent && port.is_refused().await && received() == now {
            return;
        }
    }
    std::future::pending::<()>().await;
}

/// The port of a peer, as seen by a socket that gets the ICMP messages about it.
struct Port(UdpSocket);

impl Port {
    async fn new(peer: SocketAddr) -> Option<Self> {
        let any: SocketAddr = match peer {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let socket = UdpSocket::bind(any).await.ok()?;
        socket.connect(peer).await.ok()?;
        Some(Self(socket))
    }

    /// Sends an empty datagram. Returns whether it is refused within [`CHECK_EVERY`].
    async fn is_refused(&self) -> bool {
        let answer = async {
            self.0.send(&[]).await?;
            self.0.recv(&mut [0]).await
        };
        // Any other error says nothing about the process.
        matches!(timeout(CHECK_EVERY, answer).await, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    /// A paused process reads no datagram, but it keeps its port.
    #[tokio::test]
    async fn only_the_port_of_an_ended_process_is_refused() {
        let paused = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = Port::new(paused.local_addr().unwrap()).await.unwrap();
        assert!(!port.is_refused().await);
        drop(paused);
        assert!(port.is_refused().await);
    }
}
