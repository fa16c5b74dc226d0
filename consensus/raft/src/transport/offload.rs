//! Passes many packets of a busy connection to the kernel in one system call.
//!
//! The kernel's work for UDP depends on the number of calls, not on the bytes. With segmentation offload, one
//! call carries up to 64 KB through the network stack. But quinn passes at most ten packets in a call. At an
//! MTU of 1,500, that is 15 KB.
//!
//! So [`OffloadSocket`] joins several calls of quinn into a [`Train`]: packets for one peer that leave in one
//! call.
//!
//! 1. A call with ten whole packets means that more follow. The socket keeps these packets.
//! 2. The train leaves when it is full, or with the first call that has fewer packets. So a small message never waits.
//! 3. If quinn stops after exactly ten packets, a task sends the train after other ready tasks have run. No timer is used.
//!
//! A train is locked while it leaves, so later packets cannot overtake it. While the kernel's buffer is full, the train
//! waits, and quinn waits behind it. So joining loses no packet.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tidelog_tls::{CALL_BYTES_MAX, PACKETS_PER_CALL};
use tokio::runtime::Handle;

/// A socket that joins the calls of quinn.
#[derive(Clone, Debug)]
pub(super) struct OffloadSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    runtime: Handle,
    /// The newest train of each peer, as long as its task runs.
    trains: Arc<Mutex<BTreeMap<SocketAddr, SharedTrain>>>,
}

/// `None` once the train has left.
type SharedTrain = Arc<Mutex<Option<Train>>>;

/// Packets for one peer. All but the last have the same size.
#[derive(Debug)]
struct Train {
    destination: SocketAddr,
    source: Option<IpAddr>,
    ecn: Option<EcnCodepoint>,
    packet_bytes: usize,
    bytes_max: usize,
    contents: Vec<u8>,
}

impl Train {
    /// A train with the packets of `call`. `None` unless more packets will follow, and they would fit.
    fn begin(call: &Transmit<'_>, packets_max: usize) -> Option<Self> {
        let packet_bytes = call.segment_size?;
        let bytes_max = usize::from(CALL_BYTES_MAX).min(packet_bytes * packets_max);
        if !expects_more(call, bytes_max.saturating_sub(call.contents.len())) {
            return None;
        }

        let mut contents = Vec::with_capacity(bytes_max);
        contents.extend_from_slice(call.contents);
        Some(Self {
            destination: call.destination,
            source: call.src_ip,
            ecn: call.ecn,
            packet_bytes,
            bytes_max,
            contents,
        })
    }

    fn free_bytes(&self) -> usize {
        self.bytes_max - self.contents.len()
    }

    /// Whether the kernel would cut the joined bytes into the same packets.
    fn can_take(&self, call: &Transmit<'_>) -> bool {
        let has_equal_packets = match call.segment_size {
            Some(packet_bytes) => packet_bytes == self.packet_bytes,
            None => call.contents.len() <= self.packet_bytes,
        };
        has_equal_packets
            && self.contents.len().is_multiple_of(self.packet_bytes)
            && call.contents.len() <= self.free_bytes()
            && call.ecn == self.ecn
            && call.src_ip == self.source
    }

    fn as_call(&self) -> Transmit<'_> {
        Transmit {
            destination: self.destination,
            ecn: self.ecn,
            contents: &self.contents,
            segment_size: Some(self.packet_bytes),
            src_ip: self.source,
        }
    }
}

/// Whether quinn has ended `call` only because of its limit, and another such call fits into `free_bytes`.
fn expects_more(call: &Transmit<'_>, free_bytes: usize) -> bool {
    let full_bytes = call.segment_size.map(|packet_bytes| packet_bytes * usize::from(PACKETS_PER_CALL));
    full_bytes == Some(call.contents.len()) && call.contents.len() <= free_bytes
}

fn is_blocked(sent: &io::Result<()>) -> bool {
    sent.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

impl OffloadSocket {
    pub(super) fn new(socket: Arc<dyn AsyncUdpSocket>, runtime: Handle) -> Self {
        Self { socket, runtime, trains: Arc::default() }
    }

    /// Sends a train that has not left yet. It stays if the kernel's buffer is full.
    fn send(&self, train: &mut Option<Train>) -> io::Result<()> {
        let sent = train.as_ref().map_or(Ok(()), |train| self.socket.try_send(&train.as_call()));
        if !is_blocked(&sent) {
            *train = None;
        }
        sent
    }

    /// Adds the packets of `call` to the train of its peer, and returns whether that was possible. If not, the train has left.
    fn join(&self, call: &Transmit<'_>) -> io::Result<bool> {
        let Some(shared) = self.trains.lock().get(&call.destination).cloned() else { return Ok(false) };
        let mut waiting = shared.lock();
        let Some(train) = waiting.as_mut().filter(|train| train.can_take(call)) else {
            return self.send(&mut waiting).map(|()| false);
        };

        train.contents.extend_from_slice(call.contents);
        if expects_more(call, train.free_bytes()) {
            return Ok(true);
        }

        let sent = self.send(&mut waiting);
        // The task of a blocked train sends it later.
        if is_blocked(&sent) { Ok(true) } else { sent.map(|()| true) }
    }

    /// Lets a new train wait for more packets.
    fn keep(&self, train: Train) {
        let destination = train.destination;
        let shared = Arc::new(Mutex::new(Some(train)));
        self.trains.lock().insert(destination, Arc::clone(&shared));
        self.runtime.spawn(self.clone().send_later(destination, shared));
    }

    /// The task of a train: sends the train unless a call has done that.
    async fn send_later(self, destination: SocketAddr, train: SharedTrain) {
        tokio::task::yield_now().await;

        // After any other error the packets are lost, as in a network.
        while is_blocked(&self.send(&mut train.lock())) {
            let mut poller = Arc::clone(&self.socket).create_io_poller();
            if poll_fn(|context| poller.as_mut().poll_writable(context)).await.is_err() {
                break;
            }
        }

        let mut trains = self.trains.lock();
        if trains.get(&destination).is_some_and(|newest| Arc::ptr_eq(newest, &train)) {
            trains.remove(&destination);
        }
    }
}

impl AsyncUdpSocket for OffloadSocket {
    fn try_send(&self, call: &Transmit<'_>) -> io::Result<()> {
        if self.join(call)? {
            return Ok(());
        }

        let Some(train) = Train::begin(call, self.socket.max_transmit_segments()) else {
            return self.socket.try_send(call);
        };
        self.keep(train);
        Ok(())
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.socket).create_io_poller()
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        facts: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.socket.poll_recv(context, buffers, facts)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

#[cfg(test)]
mod tests;
