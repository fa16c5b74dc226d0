//! UDP sockets with large buffers, for QUIC on busy machines.
//!
//! The operating system drops a datagram if the socket's buffer is full. Its default buffer holds a
//! few milliseconds of a busy connection. On a busy machine a process may wait ten times as long
//! for a processor. QUIC treats the dropped datagrams as network congestion and sends more and more
//! slowly.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use socket2::SockRef;
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::MIB;

/// Requested size of each buffer. `net.core.rmem_max` and `net.core.wmem_max` limit the actual
/// size. The system uses memory only for waiting datagrams.
pub const BUFFER_BYTES: usize = 4 * MIB;

/// Binds a socket for a QUIC endpoint.
///
/// # Errors
/// The error of the operating system if it cannot bind the address. A smaller buffer than requested
/// is no error.
pub fn udp_socket(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    let options = SockRef::from(&socket);
    options.set_recv_buffer_size(BUFFER_BYTES)?;
    options.set_send_buffer_size(BUFFER_BYTES)?;
    Ok(socket)
}

/// The smaller one of the two buffers of a socket, in the unit of [`BUFFER_BYTES`].
///
/// # Errors
/// Those of the operating system.
pub fn buffer_bytes(socket: &UdpSocket) -> io::Result<u64> {
    let options = SockRef::from(socket);
    let reported = options.recv_buffer_size()?.min(options.send_buffer_size()?);
    // Linux doubles the granted size for its own records.
    Ok(wide(reported / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test. A node had to wait for a processor on a busy machine and lost datagrams.
    /// Its peers then sent more and more slowly, until a group had no leader for a minute.
    #[test]
    fn the_socket_buffers_a_burst_while_the_process_waits() {
        let here = (std::net::Ipv4Addr::LOCALHOST, 0).into();
        let sender = udp_socket(here).unwrap();
        let receiver = udp_socket(here).unwrap();
        let plain = UdpSocket::bind(here).unwrap();
        let buffer_bytes = |socket| SockRef::from(socket).recv_buffer_size().unwrap();
        let burst = buffer_bytes(&plain) / 1200;
        for _ in 0..burst {
            sender.send_to(&[7; 1200], receiver.local_addr().unwrap()).unwrap();
        }

        // On a busy machine the system may deliver them a moment later.
        receiver.set_read_timeout(Some(std::time::Duration::from_secs(10))).unwrap();
        let waited = (0..burst).take_while(|_| receiver.recv(&mut [0; 1500]).is_ok()).count();
        assert_eq!(waited, burst, "a burst as large as the default buffer, {} bytes", buffer_bytes(&plain));
    }
}
