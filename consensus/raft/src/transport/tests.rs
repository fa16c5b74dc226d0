//! Nodes on the loopback interface, with real certificates.

mod addresses;
mod bulk_transfers;
mod full_links;
mod guests;
mod hostile;
mod killed;
mod rules;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tidelog_testkit::eventually_async;
use tidelog_tls::{Authority, Credentials, PemFile};
use tidelog_wire::ids::{BootEpoch, ClusterId, GroupId, Incarnation, NodeId, RaftIndex};
use tidelog_wire::limits::MESSAGE_BYTES_MAX;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::bulk::BulkReader;
use super::*;
use crate::core::Lane;

const CLUSTER: ClusterId = ClusterId(0xabcd);
const GROUP: GroupId = GroupId(3);
/// Much longer than any step takes. A test that waits so long has failed.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Event {
    Up(Identity),
    Message(NodeId, Lane, GroupId, Bytes),
    DiskFull(NodeId, Fullness),
    Down(NodeId, String),
}

struct Recorder(mpsc::UnboundedSender<Event>);

impl Recorder {
    fn tell(&self, event: Event) {
        // No receiver exists after the end of a test.
        drop(self.0.send(event));
    }
}

impl PeerEvents for Recorder {
    fn up(&self, peer: &Identity) {
        self.tell(Event::Up(*peer));
    }

    fn message(&self, from: NodeId, lane: Lane, group: GroupId, bytes: Bytes) {
        self.tell(Event::Message(from, lane, group, bytes));
    }

    fn disk_full(&self, from: NodeId, fullness: Fullness) {
        self.tell(Event::DiskFull(from, fullness));
    }

    fn down(&self, node: NodeId, cause: &TransportError) {
        self.tell(Event::Down(node, cause.to_string()));
    }
}

/// Returns the content of each request.
struct Echo;

impl AskSource for Echo {
    fn ask(&self, _: Asker, request: Bytes) -> AnswerFuture {
        Box::pin(std::future::ready(Ok(request)))
    }
}

/// Refuses all bulk transfers.
struct NoBulk;

impl BulkSource for NoBulk {
    fn open(&self, _: NodeId, _: Bytes) -> Result<Box<dyn BulkObject>, ServeError> {
        Err(TransportError::Stopped.into())
    }
}

struct TestNode {
    transport: Transport,
    events: mpsc::UnboundedReceiver<Event>,
}

impl TestNode {
    async fn next(&mut self) -> Event {
        timeout(TIMEOUT, self.events.recv()).await.expect("an event in time").expect("a transport")
    }

    async fn up(&mut self) -> Identity {
        match self.next().await {
            Event::Up(peer) => peer,
            other @ (Event::Message(..) | Event::DiskFull(..) | Event::Down(..)) => {
                panic!("expected Up, got {other:?}")
            }
        }
    }

    /// Skips events until the peer is connected with the given boot epoch.
    async fn up_with(&mut self, epoch: u64) {
        while !matches!(self.next().await, Event::Up(peer) if peer.boot_epoch == BootEpoch(epoch)) {}
    }

    async fn message(&mut self) -> (NodeId, Lane, Bytes) {
        loop {
            if let Event::Message(from, lane, _, bytes) = self.next().await {
                return (from, lane, bytes);
            }
        }
    }
}

fn hello(node: u64, epoch: u64) -> Identity {
    Identity {
        cluster: CLUSTER,
        node: NodeId(node),
        incarnation: Incarnation(u128::from(node) + 100),
        boot_epoch: BootEpoch(epoch),
    }
}

fn credentials(authority: &Authority, node: u64) -> Credentials {
    let pair = authority.issue_node(NodeId(node)).unwrap();
    let file = |text| PemFile { path: Path::new("test.pem"), text };
    Credentials::parse(&file(authority.cert_pem()), &file(&pair.cert), &file(&pair.key)).unwrap()
}

/// Free addresses on an IP address of this test's own, so that no other test takes them.
fn free_addresses<const N: usize>() -> [SocketAddr; N] {
    static TESTS: AtomicU16 = AtomicU16::new(1);
    let [high, low] = TESTS.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    let [.., process] = std::process::id().to_be_bytes();
    let ip = Ipv4Addr::new(127, process.max(1), high, low);
    let sockets = [(); N].map(|()| UdpSocket::bind((ip, 0)).unwrap());
    sockets.map(|socket| socket.local_addr().unwrap())
}

/// Configuration of a transport without peers.
fn config(credentials: Credentials, hello: Identity, listen: SocketAddr) -> TransportConfig {
    TransportConfig {
        listen,
        hello,
        session: hello.node.get() + 1000 * hello.boot_epoch.get(),
        credentials,
        peers: BTreeMap::new(),
        resolver: Arc::new(SystemResolver),
        directory: Directory::default(),
        tuning: long_timeouts(),
    }
}

fn start_config(config: TransportConfig, bulk: Arc<dyn BulkSource>) -> TestNode {
    let (sender, events) = mpsc::unbounded_channel();
    let transport =
        Transport::start(config, Arc::new(Recorder(sender)), bulk, Arc::new(Echo), &Handle::current())
            .unwrap();
    TestNode { transport, events }
}

fn start_with(
    credentials: Credentials,
    hello: Identity,
    addresses: &[SocketAddr],
    bulk: Arc<dyn BulkSource>,
    tuning: TransportTuning,
) -> TestNode {
    let listen = addresses[usize::try_from(hello.node.get()).unwrap()];
    let peers = (0..).map(NodeId).zip(addresses.iter().map(|address| (*address).into())).collect();
    start_config(TransportConfig { peers, tuning, ..config(credentials, hello, listen) }, bulk)
}

fn start(authority: &Authority, hello: Identity, addresses: &[SocketAddr]) -> TestNode {
    let credentials = credentials(authority, hello.node.get());
    start_with(credentials, hello, addresses, Arc::new(NoBulk), long_timeouts())
}

/// On a busy machine a test may pause for many seconds. Only tests about silent peers use a server's
/// timeouts.
fn long_timeouts() -> TransportTuning {
    TransportTuning { idle: TIMEOUT, handshake: TIMEOUT, bulk_stall: TIMEOUT, ..TransportTuning::default() }
}

/// Two connected nodes. Only node 0 knows the other's address, so there is never a second
/// connection.
async fn pair(authority: &Authority) -> (TestNode, TestNode) {
    let addresses = free_addresses::<2>();
    let [nowhere] = free_addresses::<1>();
    let mut zero = start(authority, hello(0, 1), &addresses);
    let mut one = start(authority, hello(1, 1), &[nowhere, addresses[1]]);
    assert_eq!(zero.up().await, hello(1, 1));
    assert_eq!(one.up().await, hello(0, 1));
    (zero, one)
}

fn numbered(number: u32) -> Bytes {
    Bytes::copy_from_slice(&number.to_le_bytes())
}

/// Sends until a message arrives. The pair may still be choosing one of two connections.
async fn reach(from: &TestNode, to: u64, other: &mut TestNode, text: &'static [u8]) {
    loop {
        let sent = from.transport.send(NodeId(to), Lane::Control, GROUP, Bytes::from_static(text).into());
        assert!(matches!(sent, Ok(()) | Err(DropReason::NotConnected)), "{sent:?}");
        let arrived = timeout(Duration::from_millis(100), other.message()).await;
        if arrived.is_ok_and(|(_, _, bytes)| bytes == text) {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_arrive_in_order_on_each_lane() {
    let authority = Authority::create(CLUSTER).unwrap();
    let (zero, mut one) = pair(&authority).await;
    for number in 0..500 {
        for lane in [Lane::Control, Lane::Append] {
            zero.transport.send(NodeId(1), lane, GROUP, numbered(number).into()).unwrap();
        }
    }

    let mut control = 0;
    let mut append = 0;
    while (control, append) != (500, 500) {
        let (from, lane, bytes) = one.message().await;
        let expected = if lane == Lane::Control { &mut control } else { &mut append };
        assert_eq!((from, bytes), (NodeId(0), numbered(*expected)), "on {lane:?}");
        *expected += 1;
    }

    let metrics = (zero.transport.metrics(), one.transport.metrics());
    eventually_async("1000 frames were sent", async || metrics.0.frames_sent.get() == 1000).await;
    assert_eq!((metrics.0.connected.get(), metrics.1.frames_received.get()), (1, 1000));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_hears_how_full_a_disk_is() {
    let authority = Authority::create(CLUSTER).unwrap();
    let (zero, mut one) = pair(&authority).await;
    for fullness in [Fullness::Exhausted, Fullness::Full { letter_bytes: 5_000_001 }] {
        zero.transport.report_full_disk(fullness);
        assert!(matches!(one.next().await, Event::DiskFull(NodeId(0), heard) if heard == fullness));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_echo_comes_back_and_raft_never_sees_it() {
    let authority = Authority::create(CLUSTER).unwrap();
    let (zero, mut one) = pair(&authority).await;
    zero.transport.echo(NodeId(1), &[7; 1024], TIMEOUT).await.unwrap();
    one.transport.echo(NodeId(0), &[7; ECHO_BYTES_MAX], TIMEOUT).await.unwrap();

    let refused = zero.transport.echo(NodeId(1), &[7; ECHO_BYTES_MAX + 1], TIMEOUT).await;
    assert!(matches!(refused, Err(TransportError::TooLarge { .. })), "{refused:?}");
    let refused = zero.transport.echo(NodeId(5), &[7], TIMEOUT).await;
    assert!(matches!(refused, Err(TransportError::NotConnected { .. })), "{refused:?}");
    zero.transport.send(NodeId(1), Lane::Append, GROUP, numbered(1).into()).unwrap();
    assert!(matches!(one.next().await, Event::Message(_, _, GROUP, bytes) if bytes == numbered(1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_message_arrives_and_a_larger_one_is_not_sent() {
    let authority = Authority::create(CLUSTER).unwrap();
    let (zero, mut one) = pair(&authority).await;
    let largest = Bytes::from(vec![7; MESSAGE_BYTES_MAX]);
    zero.transport.send(NodeId(1), Lane::Append, GROUP, largest.clone().into()).unwrap();
    let (_, _, bytes) = one.message().await;
    assert!(bytes == largest, "{} bytes arrived", bytes.len());
    let larger = Bytes::from(vec![7; MESSAGE_BYTES_MAX + 1]);
    assert_eq!(zero.transport.send(NodeId(1), Lane::Append, GROUP, larger.into()), Err(DropReason::TooLarge));
}

/// Both nodes dial at the same moment, repeatedly. Each time they must choose the same connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_that_dial_each_other_settle_on_one_connection() {
    let authority = Authority::create(CLUSTER).unwrap();
    for _ in 0..10 {
        let addresses = free_addresses::<2>();
        let mut zero = start(&authority, hello(0, 1), &addresses);
        let mut one = start(&authority, hello(1, 1), &addresses);
        reach(&zero, 1, &mut one, b"there").await;
        reach(&one, 0, &mut zero, b"back").await;

        // The other connection may end only now.
        let settled = || {
            (zero.transport.connected(), one.transport.connected()) == (vec![hello(1, 1)], vec![hello(0, 1)])
        };
        eventually_async("both use one connection", async || settled()).await;
        zero.transport.stop().await;
        one.transport.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_peer_is_connected_again_with_its_new_boot_epoch() {
    let authority = Authority::create(CLUSTER).unwrap();
    let addresses = free_addresses::<2>();
    let mut zero = start(&authority, hello(0, 1), &addresses);
    let one = start(&authority, hello(1, 1), &addresses);
    zero.up_with(1).await;
    one.transport.stop().await;
    drop(one);
    while !matches!(zero.next().await, Event::Down(NodeId(1), _)) {}

    // If the nodes had two connections, the second one may end later.
    let send = || zero.transport.send(NodeId(1), Lane::Append, GROUP, Bytes::new().into());
    eventually_async("the peer is gone", async || send() == Err(DropReason::NotConnected)).await;
    eventually_async("the old socket is closed", async || UdpSocket::bind(addresses[1]).map(drop)).await;

    let mut one = start(&authority, hello(1, 2), &addresses);
    zero.up_with(2).await;
    reach(&zero, 1, &mut one, b"welcome back").await;
    assert!(zero.transport.metrics().dropped_down().get() > 0);
}

/// After a process was killed, the next one at its address resets the connection at once. The
/// killed process sent no goodbye, and the idle timeout here is one minute.
///
/// Regression: the QUIC library tagged connection ids with a number of the process and dropped packets with
/// another tag. So the persistent reset key had no effect, and the old connections stayed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_connection_of_a_killed_process_is_reset_by_the_next_process() {
    let authority = Authority::create(CLUSTER).unwrap();
    let addresses = free_addresses::<2>();
    let [nowhere] = free_addresses::<1>();
    let tuning = long_timeouts();
    let mut zero = start_with(credentials(&authority, 0), hello(0, 1), &addresses, Arc::new(NoBulk), tuning);
    let credentials = credentials(&authority, 1);
    let process = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let doomed = {
        let entered = process.enter();
        let addresses = [nowhere, addresses[1]];
        let one = start_with(credentials.clone(), hello(1, 1), &addresses, Arc::new(NoBulk), tuning);
        drop(entered);
        one
    };

    zero.up_with(1).await;
    // From here on no task runs for the process, so dropping its state sends no goodbye.
    let killed = tokio::task::spawn_blocking(move || process.shutdown_timeout(TIMEOUT));
    killed.await.unwrap();
    drop(doomed);

    let socket = eventually_async("the old socket is closed", async || UdpSocket::bind(addresses[1])).await;
    let endpoint = tidelog_tls::endpoint_config(&credentials);
    let _next = quinn::Endpoint::new(endpoint, None, socket, Arc::new(quinn::TokioRuntime)).unwrap();
    match zero.next().await {
        Event::Down(NodeId(1), cause) => assert!(cause.contains("reset"), "{cause}"),
        other @ (Event::Up(_) | Event::Message(..) | Event::DiskFull(..) | Event::Down(..)) => {
            panic!("expected Down, got {other:?}")
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_transport_releases_its_address_and_closes_its_connections() {
    let authority = Authority::create(CLUSTER).unwrap();
    let (zero, mut one) = pair(&authority).await;
    let address = zero.transport.shared.endpoint.local_addr().unwrap();
    drop(zero);
    while !matches!(one.next().await, Event::Down(NodeId(0), _)) {}
    eventually_async("the socket is closed", async || UdpSocket::bind(address).map(drop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_in_use_is_an_error_that_names_it() {
    let authority = Authority::create(CLUSTER).unwrap();
    let taken = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let config = config(credentials(&authority, 0), hello(0, 1), taken.local_addr().unwrap());
    let (sender, _events) = mpsc::unbounded_channel();
    let started = Transport::start(
        config,
        Arc::new(Recorder(sender)),
        Arc::new(NoBulk),
        Arc::new(Echo),
        &Handle::current(),
    );
    let text = started.unwrap_err().to_string();
    assert!(text.starts_with(&format!("E1301 {}", taken.local_addr().unwrap())), "{text}");
}
