use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};

use tidelog_testkit::eventually_async;

use super::*;

const PACKET: usize = 1_452;

/// A kernel that cuts each call into packets, as segmentation offload does.
#[derive(Debug, Default)]
struct Kernel {
    /// The port and the packets of each call.
    calls: Mutex<Vec<(u16, Vec<Vec<u8>>)>>,
    is_full: AtomicBool,
    is_polled: AtomicBool,
}

#[derive(Debug)]
struct Poller(Arc<Kernel>);

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.0.is_full.load(Ordering::Relaxed) {
            self.0.is_polled.store(true, Ordering::Relaxed);
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncUdpSocket for Kernel {
    fn try_send(&self, call: &Transmit<'_>) -> io::Result<()> {
        std::thread::yield_now();
        if self.is_full.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        assert!(call.contents.len() <= CALL_BYTES_MAX.into());
        let packets = call.contents.chunks(call.segment_size.unwrap_or(usize::MAX)).map(<[u8]>::to_vec);
        self.calls.lock().push((call.destination.port(), packets.collect()));
        Ok(())
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller(self))
    }

    fn poll_recv(
        &self,
        _: &mut Context<'_>,
        _: &mut [IoSliceMut<'_>],
        _: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        Poll::Pending
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv4Addr::LOCALHOST, 0).into())
    }

    fn max_transmit_segments(&self) -> usize {
        64
    }
}

/// Calls the socket as quinn does, and remembers the packets that it has taken.
struct Sender {
    kernel: Arc<Kernel>,
    socket: OffloadSocket,
    taken: Vec<(u16, Vec<u8>)>,
}

impl Sender {
    fn new() -> Self {
        let kernel = Arc::new(Kernel::default());
        Self {
            socket: OffloadSocket::new(Arc::<Kernel>::clone(&kernel), Handle::current()),
            kernel,
            taken: Vec::new(),
        }
    }

    /// Returns whether the socket has taken the bytes.
    fn send(&mut self, port: u16, packet_bytes: usize, bytes: usize) -> bool {
        let contents: Vec<u8> = (self.taken.len()..).take(bytes).map(|at| at.to_le_bytes()[0]).collect();
        let call = Transmit {
            destination: (Ipv4Addr::LOCALHOST, port).into(),
            ecn: None,
            contents: &contents,
            segment_size: (bytes > packet_bytes).then_some(packet_bytes),
            src_ip: None,
        };

        let is_taken = self.socket.try_send(&call).is_ok();
        if is_taken {
            self.taken.extend(contents.chunks(packet_bytes).map(|packet| (port, packet.to_vec())));
        }
        is_taken
    }

    fn packets_per_call(&self) -> Vec<usize> {
        self.kernel.calls.lock().iter().map(|(_, packets)| packets.len()).collect()
    }

    /// Each peer gets exactly the packets that the socket has taken for it, in their order.
    async fn assert_delivered(&self) {
        eventually_async("all trains have left", async || self.socket.trains.lock().is_empty()).await;

        let calls = self.kernel.calls.lock().clone();
        let with_port = |(port, packets): (u16, Vec<_>)| packets.into_iter().map(move |one| (port, one));
        let mut delivered: Vec<_> = calls.into_iter().flat_map(with_port).collect();
        let mut taken = self.taken.clone();
        delivered.sort_by_key(|(port, _)| *port);
        taken.sort_by_key(|(port, _)| *port);
        assert!(delivered == taken, "{} of {} packets, or other ones", delivered.len(), taken.len());
    }
}

#[tokio::test]
async fn a_large_message_needs_a_quarter_of_the_calls_and_its_end_does_not_wait() {
    let mut sender = Sender::new();
    for _ in 0..9 {
        sender.send(1, PACKET, 10 * PACKET);
    }
    sender.send(1, PACKET, 2 * PACKET + 100);
    sender.send(1, PACKET, 50);

    assert_eq!(sender.packets_per_call(), [40, 40, 13, 1]);
    sender.assert_delivered().await;
}

#[tokio::test]
async fn trains_leave_although_no_further_call_comes() {
    let mut sender = Sender::new();
    for _ in 0..2 {
        sender.send(1, PACKET, 10 * PACKET);
        sender.send(2, PACKET, 10 * PACKET);
        sender.assert_delivered().await;
    }
}

#[tokio::test]
async fn packets_of_another_size_keep_their_boundaries() {
    let mut sender = Sender::new();
    sender.send(1, PACKET, 10 * PACKET);
    sender.send(1, 1_200, 12_000);
    // A probe for a larger MTU.
    sender.send(1, 3_000, 3_000);
    // On loopback, ten packets fill a call.
    sender.send(1, 6_500, 65_000);

    assert_eq!(sender.packets_per_call(), [10, 10, 1, 10]);
    sender.assert_delivered().await;
}

#[tokio::test]
async fn a_full_buffer_of_the_kernel_stops_the_sender_and_loses_nothing() {
    let mut sender = Sender::new();
    sender.kernel.is_full.store(true, Ordering::Relaxed);
    assert!(sender.send(1, PACKET, 10 * PACKET));
    assert!(sender.send(1, PACKET, 100));
    assert!(!sender.send(1, PACKET, 100), "the train ends with a short packet");

    let calls = (0..100).take_while(|_| sender.send(2, PACKET, 10 * PACKET)).count();
    assert_eq!(calls, 4, "the train is full");
    let is_waited_for = async || sender.kernel.is_polled.load(Ordering::Relaxed);
    eventually_async("the task of a train waits for the kernel", is_waited_for).await;

    sender.kernel.is_full.store(false, Ordering::Relaxed);
    sender.assert_delivered().await;
}

/// QUIC takes a packet for lost if later ones overtake it, and slows down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_call_overtakes_a_train_that_another_thread_sends() {
    let mut sender = Sender::new();
    for _ in 0..500 {
        sender.send(1, PACKET, 10 * PACKET);
        sender.send(1, PACKET, 100);
    }
    sender.assert_delivered().await;
}
