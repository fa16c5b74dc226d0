//! Peers with a wrong identity, and peers that break the protocol.

use quinn::ConnectionError;
use tidelog_tls::{Protocol, node_name};

use super::super::hello::{HELLO_LEN, HelloFrame};
use super::*;

/// Session number of all hostile peers, unless a test sets another one.
const SESSION: u64 = 77;

/// The node under test is node 0. Its configured peers 1 and 2 do not run.
fn lonely(authority: &Authority, tuning: TransportTuning) -> (TestNode, SocketAddr) {
    let addresses = free_addresses::<3>();
    let credentials = credentials(authority, 0);
    (start_with(credentials, hello(0, 1), &addresses, Arc::new(NoBulk), tuning), addresses[0])
}

/// A QUIC client with a valid certificate that can send anything.
struct HostilePeer {
    endpoint: quinn::Endpoint,
    connection: quinn::Connection,
}

impl HostilePeer {
    async fn dial(credentials: &Credentials, address: SocketAddr) -> Result<Self, ConnectionError> {
        let endpoint = quinn::Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let config = tidelog_tls::client_config(credentials, Protocol::Peer).unwrap();
        let name = node_name(NodeId(0), CLUSTER);
        let connecting = endpoint.connect_with(config, address, &name).unwrap();
        Ok(Self { connection: connecting.await?, endpoint })
    }

    /// Sends a hello. Returns the response, or the reason for the closed connection.
    async fn say(&self, bytes: &[u8]) -> Result<HelloFrame, ConnectionError> {
        let (mut send, mut receive) = self.connection.open_bi().await?;
        let mut answer = [0; HELLO_LEN];
        if send.write_all(bytes).await.is_err() || receive.read_exact(&mut answer).await.is_err() {
            return Err(timeout(TIMEOUT, self.connection.closed()).await.unwrap());
        }
        Ok(HelloFrame::decode(&answer).unwrap())
    }

    async fn hello(&self, hello: Identity) -> Result<HelloFrame, ConnectionError> {
        self.say(&introduction(hello).encode()).await
    }

    /// Waits until the node has closed the connection.
    async fn closed(&self) -> String {
        timeout(TIMEOUT, self.connection.closed()).await.unwrap().to_string()
    }
}

fn introduction(hello: Identity) -> HelloFrame {
    HelloFrame { versions: VERSIONS, hello, session: SESSION, origin: None, named_at: RaftIndex(0) }
}

/// Connects to the node as `hello.node`, and exchanges hellos.
async fn connected(authority: &Authority, address: SocketAddr, hello: Identity) -> HostilePeer {
    let peer = HostilePeer::dial(&credentials(authority, hello.node.get()), address).await.unwrap();
    let answer = peer.hello(hello).await.unwrap();
    assert_eq!((answer.versions, answer.hello), (VERSIONS, super::hello(0, 1)));
    peer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_cluster_is_refused_with_both_ids_on_either_side() {
    let ours = Authority::create(CLUSTER).unwrap();
    let theirs = Authority::create(ClusterId(0xbad)).unwrap();
    let (node, address) = lonely(&ours, long_timeouts());
    let refusal = HostilePeer::dial(&credentials(&theirs, 1), address).await.err().unwrap().to_string();
    assert!(refusal.contains(&CLUSTER.to_string()), "{refusal}");
    assert!(refusal.contains(&ClusterId(0xbad).to_string()), "{refusal}");

    // The certificate has the right cluster id, the hello another one.
    let peer = HostilePeer::dial(&credentials(&ours, 1), address).await.unwrap();
    let refusal =
        peer.hello(Identity { cluster: ClusterId(0xbad), ..hello(1, 1) }).await.unwrap_err().to_string();
    assert!(refusal.contains("E1302") && refusal.contains(&CLUSTER.to_string()), "{refusal}");
    assert!(refusal.contains(&ClusterId(0xbad).to_string()), "{refusal}");
    assert_eq!(node.transport.connected(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_dials_another_cluster_reports_both_clusters() {
    let ours = Authority::create(CLUSTER).unwrap();
    let theirs = Authority::create(ClusterId(0xbad)).unwrap();
    let addresses = free_addresses::<2>();
    let zero = start(&ours, hello(0, 1), &addresses);
    let _one = start(&theirs, Identity { cluster: ClusterId(0xbad), ..hello(1, 1) }, &addresses);
    let target = Arc::new(resolve::DialTarget::new(addresses[1].into()));
    let dialled = handshake::dial(&zero.transport.shared, NodeId(1), &[target]).await;
    let text = dialled.err().unwrap().to_string();

    assert!(text.contains(&CLUSTER.to_string()), "{text}");
    assert!(text.contains(&ClusterId(0xbad).to_string()), "{text}");
    assert_eq!(zero.transport.connected(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_must_be_who_its_certificate_says() {
    let authority = Authority::create(CLUSTER).unwrap();
    let (node, address) = lonely(&authority, long_timeouts());
    let impostor = HostilePeer::dial(&credentials(&authority, 2), address).await.unwrap();
    let refusal = impostor.hello(hello(1, 1)).await.unwrap_err().to_string();
    assert!(refusal.contains("E1407") && refusal.contains("node 1"), "{refusal}");
    assert!(refusal.contains("node 2"), "{refusal}");

    let twin = HostilePeer::dial(&credentials(&authority, 0), address).await.unwrap();
    let refusal = twin.hello(hello(0, 2)).await.unwrap_err().to_string();
    assert!(refusal.contains("E1322"), "{refusal}");
    assert_eq!(node.transport.connected(), []);
    eventually_async("both are counted", async || node.transport.metrics().handshakes_failed.get() >= 2)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hello_of_no_common_version_or_of_garbage_is_refused() {
    let authority = Authority::create(CLUSTER).unwrap();
    let (_node, address) = lonely(&authority, long_timeouts());
    let newer = HostilePeer::dial(&credentials(&authority, 1), address).await.unwrap();
    let frame = HelloFrame { versions: (7, 9), ..introduction(hello(1, 1)) };
    let refusal = newer.say(&frame.encode()).await.unwrap_err().to_string();
    assert!(
        refusal.contains("E1304") && refusal.contains("7 to 9") && refusal.contains("upgrade node 0"),
        "{refusal}"
    );

    let garbage = HostilePeer::dial(&credentials(&authority, 1), address).await.unwrap();
    let refusal = garbage.say(&[0xff; HELLO_LEN]).await.unwrap_err().to_string();
    assert!(refusal.contains("no hello"), "{refusal}");
}

/// Releases 0.1 and 0.2 log the reason with which a peer has closed the connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_version_1_is_refused_and_told_to_upgrade() {
    let authority = Authority::create(CLUSTER).unwrap();
    let (node, address) = lonely(&authority, long_timeouts());
    let older = HostilePeer::dial(&credentials(&authority, 1), address).await.unwrap();
    let frame = HelloFrame { versions: (1, 1), ..introduction(hello(1, 1)) };
    older.say(&frame.encode()).await.unwrap_err();

    let refusal = older.closed().await;
    let expected =
        "E1304 node 1 supports versions 1 to 1 of the peer protocol, node 0 supports 2 to 2: upgrade node 1";
    assert!(refusal.contains(expected), "{refusal}");
    assert_eq!(node.transport.connected(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newer_boot_epoch_replaces_the_connection_and_an_older_one_is_refused() {
    let authority = Authority::create(CLUSTER).unwrap();
    let (mut node, address) = lonely(&authority, long_timeouts());
    let first = connected(&authority, address, hello(1, 5)).await;
    assert_eq!(node.up().await, hello(1, 5));

    let second = connected(&authority, address, hello(1, 6)).await;
    assert!(matches!(node.next().await, Event::Down(NodeId(1), cause) if cause.starts_with("E1314")));
    assert_eq!(node.up().await, hello(1, 6));
    assert!(first.closed().await.contains("E1314"));

    let older = HostilePeer::dial(&credentials(&authority, 1), address).await.unwrap();
    let refusal = older.hello(hello(1, 5)).await.unwrap_err().to_string();
    assert!(refusal.contains("E1305 node 1"), "{refusal}");

    let copy = HostilePeer::dial(&credentials(&authority, 1), address).await.unwrap();
    let frame = HelloFrame { session: SESSION + 1, ..introduction(hello(1, 6)) };
    let refusal = copy.say(&frame.encode()).await.unwrap_err().to_string();
    assert!(refusal.contains("E1319 node 1"), "{refusal}");

    let formatted = Identity { incarnation: Incarnation(1), ..hello(1, 7) };
    let wiped = HostilePeer::dial(&credentials(&authority, 1), address).await.unwrap();
    let refusal = wiped.hello(formatted).await.unwrap_err().to_string();
    assert!(refusal.contains("E1325 node 1"), "{refusal}");
    assert_eq!(node.transport.connected(), [hello(1, 6)]);
    assert!(second.connection.close_reason().is_none());
    assert_eq!(node.transport.metrics().replaced.get(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_connection_is_closed_after_the_handshake_timeout() {
    let authority = Authority::create(CLUSTER).unwrap();
    let tuning = TransportTuning { handshake: Duration::from_millis(300), ..long_timeouts() };
    let (node, address) = lonely(&authority, tuning);
    // On a busy machine TLS alone may take longer than the timeout.
    let mute = eventually_async("a connection", async || {
        HostilePeer::dial(&credentials(&authority, 1), address).await
    })
    .await;

    mute.closed().await;
    assert_eq!(node.transport.connected(), []);
    eventually_async("it is counted", async || node.transport.metrics().handshakes_failed.get() > 0).await;
}

/// Errors after a valid hello, and the code that the peer gets.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_and_oversized_frames_close_that_connection_and_nothing_else() {
    let authority = Authority::create(CLUSTER).unwrap();
    let (mut node, address) = lonely(&authority, long_timeouts());
    let good = connected(&authority, address, hello(2, 1)).await;
    assert_eq!(node.up().await, hello(2, 1));

    let mut lane = good.connection.open_uni().await.unwrap();
    lane.write_all(&[1, 1, 0, 0]).await.unwrap();
    let huge = [&[1, 1, 0, 0][..], &u32::MAX.to_le_bytes(), &[1], &[0; 8]].concat();
    let cut_short = [&[2, 1, 0, 0][..], &100_u32.to_le_bytes(), &[1], &[0; 20]].concat();
    let unknown = [&[1, 1, 0, 0][..], &0_u32.to_le_bytes(), &[9], &[0; 8]].concat();
    let cases: [(&[u8], &str); 6] = [
        (&[9, 9, 9, 9], "E1309"),
        (&[1, 2, 0, 0], "E1309"),
        (&[1], "E1309"),
        (&huge, "E1308"),
        (&cut_short, "E1309"),
        (&unknown, "E1309"),
    ];

    for (epoch, (bytes, told)) in (1..).zip(cases) {
        let bad = connected(&authority, address, hello(1, epoch)).await;
        assert_eq!(node.up().await, hello(1, epoch));
        let mut stream = bad.connection.open_uni().await.unwrap();
        stream.write_all(bytes).await.unwrap();
        stream.finish().unwrap();

        let closed = bad.closed().await;
        assert!(closed.contains(told), "{bytes:?}: {closed}");
        assert!(matches!(node.next().await, Event::Down(NodeId(1), cause) if cause.starts_with(told)));
        // The other peer is not affected.
        lane.write_all(&[2, 0, 0, 0, 1, 3, 0, 0, 0, 0, 0, 0, 0, b'h', b'i']).await.unwrap();
        let expected = Event::Message(NodeId(2), Lane::Control, GROUP, Bytes::from_static(b"hi"));
        assert_eq!(node.next().await, expected);
    }
    assert_eq!(node.transport.metrics().violations.get(), 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_stream_of_a_lane_and_an_oversized_bulk_request_are_violations() {
    let authority = Authority::create(CLUSTER).unwrap();
    let (mut node, address) = lonely(&authority, long_timeouts());
    let twice = connected(&authority, address, hello(1, 1)).await;
    let mut streams = Vec::new();
    for _ in 0..2 {
        let mut stream = twice.connection.open_uni().await.unwrap();
        stream.write_all(&[1, 1, 0, 0]).await.unwrap();
        streams.push(stream);
    }

    assert!(twice.closed().await.contains("E1309"));
    node.up_with(1).await;
    let greedy = connected(&authority, address, hello(1, 2)).await;
    let (mut send, _receive) = greedy.connection.open_bi().await.unwrap();
    let head = [&[1, 0, 0, 0][..], &[0xff; 12]].concat();
    send.write_all(&head).await.unwrap();
    assert!(greedy.closed().await.contains("E1308"));

    let odd = connected(&authority, address, hello(1, 3)).await;
    let (mut send, _receive) = odd.connection.open_bi().await.unwrap();
    send.write_all(&[9; 16]).await.unwrap();
    assert!(odd.closed().await.contains("E1309"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_does_not_read_costs_a_bounded_queue() {
    let authority = Authority::create(CLUSTER).unwrap();
    let tuning = TransportTuning { queue_frames_max: 8, queue_bytes_max: 4 << 20, ..long_timeouts() };
    let (mut node, address) = lonely(&authority, tuning);
    let deaf = connected(&authority, address, hello(1, 1)).await;
    node.up_with(1).await;

    let message = Bytes::from(vec![0; 1 << 20]);
    let sent = (0..200).map(|_| node.transport.send(NodeId(1), Lane::Append, GROUP, message.clone().into()));
    let full = sent.filter(|sent| *sent == Err(DropReason::Full)).count();
    assert!(full > 100, "{full} of 200 MiB were dropped");
    assert_eq!(node.transport.metrics().dropped_full().get(), u64::try_from(full).unwrap());

    // Control messages have their own queue.
    node.transport.send(NodeId(1), Lane::Control, GROUP, Bytes::from_static(b"beat").into()).unwrap();
    assert_eq!(
        node.transport.send(NodeId(7), Lane::Control, GROUP, Bytes::new().into()),
        Err(DropReason::Unknown)
    );
    drop(deaf.endpoint);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_peer_is_disconnected_after_the_idle_timeout() {
    let authority = Authority::create(CLUSTER).unwrap();
    let short_idle = TransportTuning { idle: TransportTuning::default().idle, ..long_timeouts() };
    let (mut node, address) = lonely(&authority, short_idle);
    let (sender, receiver) = std::sync::mpsc::sync_channel::<()>(0);
    let credentials = credentials(&authority, 1);

    // A separate runtime that stops polling. To the node this looks like a machine without power.
    let silent = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        // On a busy machine the handshake alone may take longer than the timeout.
        let peer = runtime.block_on(eventually_async("a handshake", async || {
            let peer = HostilePeer::dial(&credentials, address).await.ok()?;
            peer.hello(hello(1, 1)).await.is_ok().then_some(peer)
        }));
        receiver.recv().unwrap();
        drop(peer);
    });

    node.up_with(1).await;
    assert!(matches!(node.next().await, Event::Down(NodeId(1), cause) if cause.starts_with("E1310")));
    sender.send(()).unwrap();
    silent.join().unwrap();
}
