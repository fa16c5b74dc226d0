//! The sockets of the proxy.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::UdpSocket;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::rules::Rules;

/// Most delayed datagrams. The proxy drops further ones, like a router with a full queue.
pub(super) const LATE_MAX: usize = 8192;
/// Size of the receive buffer: the longest datagram.
pub(super) const DATAGRAM_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeAddresses {
    /// The advertised address, on which the proxy listens.
    pub(crate) advertised: SocketAddr,
    /// The real address of the node.
    pub(crate) own: SocketAddr,
}

/// A running proxy. Dropping it stops it.
#[derive(Debug)]
pub(crate) struct Proxy {
    shared: Arc<ProxyState>,
    _tasks: JoinSet<()>,
}

#[derive(Debug)]
struct ProxyState {
    nodes: BTreeMap<u64, NodeAddresses>,
    sockets: BTreeMap<u64, UdpSocket>,
    rules: Mutex<Rules>,
    delayed: Arc<Semaphore>,
    sent_on: AtomicU64,
    lost: AtomicU64,
}

impl Proxy {
    /// Starts a proxy for `nodes`. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// The error of the operating system if it cannot bind an address.
    pub(crate) async fn start(nodes: BTreeMap<u64, NodeAddresses>, mut rng: Rng) -> io::Result<Self> {
        let mut sockets = BTreeMap::new();
        for (node, addresses) in &nodes {
            sockets.insert(*node, bind(addresses.advertised)?);
        }

        let shared = Arc::new(ProxyState {
            nodes,
            sockets,
            rules: Mutex::default(),
            delayed: Arc::new(Semaphore::new(LATE_MAX)),
            sent_on: AtomicU64::new(0),
            lost: AtomicU64::new(0),
        });

        let mut tasks = JoinSet::new();
        for node in shared.nodes.keys() {
            tasks.spawn(Arc::clone(&shared).receive(*node, rng.fork()));
        }
        Ok(Self { shared, _tasks: tasks })
    }

    /// The rules of the network. Changes apply from the next datagram on.
    pub(crate) fn rules(&self) -> MutexGuard<'_, Rules> {
        self.shared.rules.lock()
    }

    /// Number of forwarded and of dropped datagrams so far.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.shared.sent_on.load(Ordering::Relaxed), self.shared.lost.load(Ordering::Relaxed))
    }
}

/// A socket with large buffers, so that only the datagrams are lost that the test drops deliberately.
pub(super) fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = tidelog_tls::udp_socket(address)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

impl ProxyState {
    /// Receives the datagrams for node `to`.
    async fn receive(self: Arc<Self>, to: u64, mut rng: Rng) {
        let Some(socket) = self.sockets.get(&to) else { return };
        let mut buffer = vec![0; DATAGRAM_BYTES];
        loop {
            // The error belongs to an earlier datagram, whose receiver has exited.
            let Ok((len, source)) = socket.recv_from(&mut buffer).await else { continue };
            let sender = self.nodes.iter().find(|(_, addresses)| addresses.own == source);
            let (Some((from, _)), Some(datagram)) = (sender, buffer.get(..len)) else { continue };
            let delay = self.rules.lock().delay(*from, to, &mut rng);

            match delay {
                None => self.count_lost(),
                Some(Duration::ZERO) => self.send(*from, to, datagram).await,
                Some(delay) => self.send_late(*from, to, Bytes::copy_from_slice(datagram), delay),
            }
        }
    }

    fn count_lost(&self) {
        self.lost.fetch_add(1, Ordering::Relaxed);
    }

    async fn send(&self, from: u64, to: u64, datagram: &[u8]) {
        let (Some(socket), Some(addresses)) = (self.sockets.get(&from), self.nodes.get(&to)) else { return };
        match socket.send_to(datagram, addresses.own).await {
            Ok(_) => {
                self.sent_on.fetch_add(1, Ordering::Relaxed);
            }
            Err(_) => self.count_lost(),
        }
    }

    fn send_late(self: &Arc<Self>, from: u64, to: u64, datagram: Bytes, delay: Duration) {
        let Ok(permit) = Arc::clone(&self.delayed).try_acquire_owned() else { return self.count_lost() };
        let shared = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            shared.send(from, to, &datagram).await;
            drop(permit);
        });
    }
}

#[cfg(test)]
mod tests {
    use tidelog_testkit::eventually_async;

    use super::super::rules::Rule;
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// Two sockets as nodes, and the proxy between them. Another program may take a free port before
    /// the proxy does. Then other ports are tried.
    async fn two() -> (Proxy, [UdpSocket; 2], [NodeAddresses; 2]) {
        for _ in 0..100 {
            let mut addresses = Vec::new();
            let mut nodes = Vec::new();
            for _ in 0..2 {
                let node = UdpSocket::bind("127.0.0.1:0").await.unwrap();
                let free = UdpSocket::bind("127.0.1.9:0").await.unwrap().local_addr().unwrap();
                addresses.push(NodeAddresses { advertised: free, own: node.local_addr().unwrap() });
                nodes.push(node);
            }

            let addresses: [NodeAddresses; 2] = addresses.try_into().unwrap();
            if let Ok(proxy) = Proxy::start((0..).zip(addresses).collect(), Rng::with_seed(1)).await {
                return (proxy, nodes.try_into().unwrap(), addresses);
            }
        }
        panic!("every free port was taken again")
    }

    async fn receive(node: &UdpSocket) -> (Vec<u8>, SocketAddr) {
        let mut buffer = [0; 100];
        let (len, source) =
            tokio::time::timeout(TIMEOUT, node.recv_from(&mut buffer)).await.expect("a datagram").unwrap();
        (buffer[..len].to_vec(), source)
    }

    #[tokio::test]
    async fn nodes_see_each_other_at_their_advertised_addresses() {
        let (_proxy, [first, second], [first_addresses, second_addresses]) = two().await;
        first.send_to(b"hello", second_addresses.advertised).await.unwrap();
        let (bytes, source) = receive(&second).await;
        assert_eq!((bytes.as_slice(), source), (&b"hello"[..], first_addresses.advertised));
        second.send_to(b"and back", source).await.unwrap();
        let (bytes, source) = receive(&first).await;
        assert_eq!((bytes.as_slice(), source), (&b"and back"[..], second_addresses.advertised));
    }

    #[tokio::test]
    async fn the_proxy_drops_delays_and_ignores_unknown_senders() {
        let (proxy, [first, second], [_, second_addresses]) = two().await;
        let unknown = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        unknown.send_to(b"let me in", second_addresses.advertised).await.unwrap();
        proxy.rules().set(0, 1, Rule::CUT);
        first.send_to(b"lost", second_addresses.advertised).await.unwrap();

        // The proxy handles datagrams in order, so when the count is reached, it has handled both.
        eventually_async("the dropped datagram", async || proxy.counts() == (0, 1)).await;
        proxy.rules().set(0, 1, Rule { delay: Duration::from_millis(5), ..Rule::default() });
        first.send_to(b"late", second_addresses.advertised).await.unwrap();
        assert_eq!(receive(&second).await.0, b"late");
        assert_eq!(proxy.counts(), (1, 1));
    }
}
