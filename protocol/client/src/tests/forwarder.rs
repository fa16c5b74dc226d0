//! A UDP forwarder in front of a fake node. A test can cut it to make the node look dead.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::net::UdpSocket;

/// Forwards datagrams between clients and `server` until a test cuts it.
pub(super) async fn forwarder(server: SocketAddr) -> (SocketAddr, Arc<AtomicBool>) {
    let outer = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap());
    let address = outer.local_addr().unwrap();
    let cut = Arc::new(AtomicBool::new(false));
    let silent = cut.clone();
    tokio::spawn(async move {
        let mut inner: BTreeMap<SocketAddr, Arc<UdpSocket>> = BTreeMap::new();
        let mut datagram = vec![0; 65536];
        loop {
            let Ok((length, client)) = outer.recv_from(&mut datagram).await else { continue };
            if silent.load(Ordering::SeqCst) {
                continue;
            }

            let socket = match inner.get(&client) {
                Some(socket) => socket.clone(),
                None => {
                    let socket = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap());
                    inner.insert(client, socket.clone());
                    tokio::spawn(back(socket.clone(), outer.clone(), client, silent.clone()));
                    socket
                }
            };
            drop(socket.send_to(&datagram[..length], server).await);
        }
    });
    (address, cut)
}

async fn back(inner: Arc<UdpSocket>, outer: Arc<UdpSocket>, client: SocketAddr, silent: Arc<AtomicBool>) {
    let mut datagram = vec![0; 65536];
    while let Ok((length, _)) = inner.recv_from(&mut datagram).await {
        if !silent.load(Ordering::SeqCst) {
            drop(outer.send_to(&datagram[..length], client).await);
        }
    }
}
