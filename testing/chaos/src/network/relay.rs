//! A relay between native clients and one node. It can make the link slow for new clients.
//!
//! Each client gets a socket of its own towards the node, and keeps the delay of its first datagram. So one command can
//! have a slow link while all other clients continue at full speed.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::proxy::{DATAGRAM_BYTES, LATE_MAX, NodeAddresses, bind};

/// The relay forgets a client after this time without a datagram.
const IDLE_MAX: Duration = Duration::from_secs(15);

/// A datagram, and when it arrived.
type TimedDatagram = (Instant, Vec<u8>);

/// A running relay. Dropping it stops it.
#[derive(Debug)]
pub(crate) struct Relay {
    delay: watch::Sender<Duration>,
    task: JoinSet<()>,
}

impl Relay {
    /// Listens on the advertised address. Must be called inside a tokio runtime.
    pub(crate) fn start(NodeAddresses { advertised, own }: NodeAddresses) -> io::Result<Self> {
        let (delay, delays) = watch::channel(Duration::ZERO);
        let mut task = JoinSet::new();
        task.spawn(listen(Arc::new(bind(advertised)?), own, delays));
        Ok(Self { delay, task })
    }

    /// Delays the requests of the clients that come from now on.
    pub(crate) fn delay_new_clients(&self, delay: Duration) {
        self.delay.send_replace(delay);
    }

    /// Frees the advertised address.
    pub(crate) async fn stop(mut self) {
        self.task.shutdown().await;
    }
}

async fn listen(front: Arc<UdpSocket>, node: SocketAddr, delay: watch::Receiver<Duration>) {
    let mut buffer = vec![0; DATAGRAM_BYTES];
    let mut clients = BTreeMap::<_, mpsc::Sender<TimedDatagram>>::new();
    loop {
        let Ok((len, client)) = front.recv_from(&mut buffer).await else { continue };
        clients.retain(|_, queue| !queue.is_closed());
        let queue = clients.entry(client).or_insert_with(|| {
            let (queue, requests) = mpsc::channel(LATE_MAX);
            tokio::spawn(carry(Arc::downgrade(&front), client, node, *delay.borrow(), requests));
            queue
        });
        // A full queue loses the datagram, as that of a router does.
        drop(queue.try_send((Instant::now(), buffer.get(..len).unwrap_or_default().to_vec())));
    }
}

/// Carries the datagrams of one client in both directions. QUIC repeats those that cannot be sent.
async fn carry(
    front: Weak<UdpSocket>,
    client: SocketAddr,
    node: SocketAddr,
    delay: Duration,
    mut requests: mpsc::Receiver<TimedDatagram>,
) {
    let Ok(back) = bind(SocketAddr::new(node.ip(), 0)) else { return };
    let forward = async {
        while let Ok(Some((arrived, datagram))) = timeout(IDLE_MAX, requests.recv()).await {
            if !delay.is_zero() {
                sleep_until(arrived + delay).await;
            }
            drop(back.send_to(&datagram, node).await);
        }
    };

    let answer = async {
        let mut buffer = vec![0; DATAGRAM_BYTES];
        while let (Ok((len, _)), Some(front)) = (back.recv_from(&mut buffer).await, front.upgrade()) {
            drop(front.send_to(buffer.get(..len).unwrap_or_default(), client).await);
        }
    };

    tokio::select! {
        () = forward => {}
        () = answer => {}
    }
}
