//! A node that is cut off refuses connections, as a dead one does.
//!
//! Clients handle that best. kafka-go stays with the first address that accepts, and franz-go takes a connection that ends before
//! its first answer for missing TLS. Only the operating system can refuse a connection, so the node stops listening. A socket
//! that is bound, but does not listen, keeps the port meanwhile.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket};
use tokio::time::sleep;

use super::FrontEndState;

/// Pause between two looks at the confirmation. It is short, because the node calls itself ready once it is confirmed.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// Pause after a failed attempt to listen.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Most connections that wait to be accepted.
const BACKLOG: u32 = 1024;

/// Closes `socket`, which listens at `address`. Returns a new one once the node is no longer cut off.
pub(super) async fn while_cut_off(
    socket: TcpListener,
    address: SocketAddr,
    shared: &FrontEndState,
) -> TcpListener {
    drop(socket);
    loop {
        let mut reserved = reserve(address);
        while shared.observer.is_cut_off() {
            sleep(LOOK_EVERY).await;
            reserved = reserved.or_else(|_| reserve(address));
        }

        match reserved.and_then(listen) {
            Ok(socket) => return socket,
            Err(error) => {
                if let Some(hidden) = shared.lines.next() {
                    tracing::error!(
                        hidden,
                        "E2762 this node is no longer cut off, but cannot listen for Kafka clients at {address} again: {error}; it \
                         keeps trying: check whether another process has the port"
                    );
                }
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Binds `address`, although earlier connections may still have it. No other socket can bind it afterwards.
fn reserve(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.set_reuseaddr(false)?;
    Ok(socket)
}

fn listen(reserved: TcpSocket) -> io::Result<TcpListener> {
    reserved.set_reuseaddr(true)?;
    reserved.listen(BACKLOG)
}
