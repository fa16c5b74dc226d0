mod echoes;
mod limits;
mod packets;
mod quotas;
mod stops;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quinn::{Connection, ConnectionError, Endpoint, RecvStream, SendStream};
use tidelog_messages::protocol::{
    Answer, AnswerFrame, ChannelOptions, ErrorCode, FetchRequest, Frame, FrameLimits, Hello, HelloAnswer,
    LoginProof, NewChannel, OffsetSpec, Request, Retry, Token, encode_request,
};
use tidelog_server::session::{ConnectionLimits, RequestMemory};
use tidelog_testkit::eventually_async;
use tidelog_tls::{Authority, Credentials, PemFile, Protocol};
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, Partition};

use super::*;
use tidelog_broker::Limits;
use tidelog_broker::test_node::batch_of;
use tidelog_broker::test_node::{CLUSTER, TestNode};

/// Limits that no test reaches by accident.
const LIMITS: ConnectionLimits = ConnectionLimits {
    connections: 8,
    requests: 16,
    bytes: 32 << 20,
    all_answer_bytes: 1 << 30,
    stall: Duration::from_secs(60),
    hello: Duration::from_secs(60),
    answer_bytes_per_second_min: 1 << 10,
};

struct TestServer {
    front_end: NativeFrontEnd,
    address: SocketAddr,
    authority: Authority,
    broker: Arc<Broker>,
    _node: TestNode,
}

fn credentials(authority: &Authority, pair: &tidelog_tls::PemPair) -> Credentials {
    let file = |text| PemFile { path: "test.pem".as_ref(), text };
    Credentials::parse(&file(authority.cert_pem()), &file(&pair.cert), &file(&pair.key)).unwrap()
}

async fn serve() -> TestServer {
    serve_with(LIMITS).await
}

async fn serve_with(limits: ConnectionLimits) -> TestServer {
    let broker_limits = Limits {
        memory: tidelog_broker::MemoryLimit::FULL,
        batch_bytes: 64 << 10,
        fetch_bytes: 1 << 20,
        fetch_wait: Duration::from_secs(30),
        request: Duration::from_secs(60),
        segment_bytes: 1 << 20,
        groups: tidelog_broker::GroupSettings::DEFAULT,
        transaction_timeout: Duration::from_secs(3600),
        delayed_cached: tidelog_broker::DELAYED_CACHED,
        unfinished_records: tidelog_broker::UNFINISHED_MAX,
        admins_when_cut_off: true,
    };

    let node = TestNode::start().await;
    let broker = node.broker(broker_limits);
    let authority = Authority::create(CLUSTER).unwrap();
    let own = credentials(&authority, &authority.issue_node(NodeId(0)).unwrap());
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let clients = Clients::new(&broker, Native::NAME, limits, RequestMemory::new(&broker, limits.bytes));
    let address = socket.local_addr().unwrap();
    let front_end = NativeFrontEnd::start(clients, socket, &own).unwrap();
    TestServer { front_end, address, authority, broker, _node: node }
}

/// A minimal client that only knows the frames of the protocol.
struct Client {
    connection: Connection,
    endpoint: Endpoint,
}

impl Client {
    async fn connect(served: &TestServer) -> Self {
        let own = credentials(&served.authority, &served.authority.issue_client("test").unwrap());
        let config = tidelog_tls::client_config(&own, Protocol::Native).unwrap();
        Self::connect_with(served.address, config).await.unwrap()
    }

    async fn connect_with(address: SocketAddr, config: quinn::ClientConfig) -> Result<Self, ConnectionError> {
        let endpoint = Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
        let name = tidelog_tls::node_name(NodeId(0), CLUSTER);
        let connection = endpoint.connect_with(config, address, &name).unwrap().await?;
        Ok(Self { connection, endpoint })
    }

    /// Sends raw bytes on a new stream.
    async fn send_raw(&self, bytes: &[u8]) -> (SendStream, RecvStream) {
        let (mut send, receive) = self.connection.open_bi().await.unwrap();
        send.write_all(bytes).await.unwrap();
        (send, receive)
    }

    async fn greet(&self) -> Pipeline {
        let mut hello = BytesMut::new();
        Hello::new("test").encode(&mut hello).unwrap();
        let (send, receive) = self.send_raw(&hello).await;
        let mut pipeline = Pipeline { send, receive, received: BytesMut::new() };
        let HelloAnswer::Welcome(welcome) = HelloAnswer::decode(&pipeline.frame().await.unwrap()).unwrap()
        else {
            panic!("refused")
        };

        assert_eq!(
            (welcome.cluster, welcome.node, welcome.limits.batch_bytes_max),
            (CLUSTER, NodeId(0), 64 << 10)
        );
        pipeline
    }

    async fn stream(&self) -> Pipeline {
        let (send, receive) = self.connection.open_bi().await.unwrap();
        Pipeline { send, receive, received: BytesMut::new() }
    }

    /// Waits until the node closes the connection, and returns code and text.
    async fn closed(&self) -> (u64, String) {
        let ended = self.connection.closed().await;
        let ConnectionError::ApplicationClosed(close) = ended else {
            panic!("closed in another way: {ended}")
        };
        (close.error_code.into_inner(), String::from_utf8(close.reason.to_vec()).unwrap())
    }
}

struct Pipeline {
    send: SendStream,
    receive: RecvStream,
    received: BytesMut,
}

impl Pipeline {
    async fn send(&mut self, correlation: u64, request: &Request, payload: &[u8]) {
        let mut bytes = BytesMut::new();
        encode_request(correlation, request, payload.len(), &mut bytes).unwrap();
        bytes.extend_from_slice(payload);
        self.send.write_all(&bytes).await.unwrap();
    }

    async fn frame(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = Frame::take(&mut self.received, FrameLimits::ANSWERS).unwrap() {
                return Some(frame);
            }

            let chunk = self.receive.read_chunk(usize::MAX, true).await.ok().flatten()?;
            self.received.extend_from_slice(&chunk.bytes);
        }
    }

    async fn answer(&mut self) -> AnswerFrame {
        AnswerFrame::decode(self.frame().await.unwrap()).unwrap()
    }

    async fn ask(&mut self, request: Request, payload: &[u8]) -> AnswerFrame {
        self.send(1, &request, payload).await;
        self.answer().await
    }

    async fn create(&mut self, name: &str) -> LogId {
        let new = NewChannel { name: name.to_owned(), partitions: 1, replicas: None, segment_bytes: None };
        let request = Request::CreateChannels { channels: vec![new], options: ChannelOptions::default() };
        match self.ask(request, &[]).await.answer {
            Ok(Answer::ChannelsCreated(mut created)) => {
                LogId { generation: created.remove(0).unwrap().generation, partition: Partition(0) }
            }
            other => panic!("{other:?}"),
        }
    }
}

fn fetch(log: LogId, max_wait_ms: u32) -> Request {
    Request::Fetch(FetchRequest {
        log,
        offset: Offset(0),
        max_bytes: 1 << 20,
        min_bytes: 1,
        max_wait_ms,
        any_replica: false,
        isolation: tidelog_broker::Isolation::Uncommitted,
    })
}

fn error_of(frame: &AnswerFrame) -> (ErrorCode, Retry) {
    let error = frame.answer.as_ref().unwrap_err();
    assert!(error.message.starts_with('E'), "every message begins with its code: {}", error.message);
    (error.code.clone(), error.retry)
}

#[tokio::test]
async fn a_batch_travels_in_and_out_as_it_is() {
    let served = serve().await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let log = pipeline.create("orders").await;
    let batch = batch_of(&["paid", "shipped"]);
    let produced = pipeline.ask(Request::Produce { log }, &batch).await.answer.unwrap();
    assert!(matches!(produced, Answer::Produced { base_offset: Offset(0), last_offset: Offset(1), .. }));

    // Another stream of the same connection needs no hello.
    let mut other = client.stream().await;
    let fetched = other.ask(fetch(log, 0), &[]).await;
    // The log writes base offset and leader epoch into the head of the batch.
    assert_eq!(fetched.payload.slice(16..), batch.slice(16..));
    assert!(matches!(fetched.answer, Ok(Answer::Fetched { next_offset: Offset(2), .. })));

    let latest =
        other.ask(Request::OffsetAt { log, at: OffsetSpec::Latest, any_replica: false }, &[]).await.answer;
    assert_eq!(latest, Ok(Answer::Offset { offset: Offset(2) }));
}

/// Fifty batches, sent without waiting for a response, are in the log in the order in which they
/// were sent.
#[tokio::test]
async fn pipelined_batches_of_one_stream_keep_their_order() {
    let served = serve().await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let log = pipeline.create("orders").await;
    let batches: Vec<Bytes> = (0..50).map(|number| batch_of(&[&number.to_string()])).collect();
    for (number, batch) in (0..).zip(&batches) {
        pipeline.send(number, &Request::Produce { log }, batch).await;
    }

    let mut offsets = vec![None; batches.len()];
    for _ in &batches {
        let answer = pipeline.answer().await;
        let Ok(Answer::Produced { base_offset, .. }) = answer.answer else { panic!("{answer:?}") };
        offsets[usize::try_from(answer.correlation).unwrap()] = Some(base_offset);
    }

    let expected: Vec<_> = (0..50).map(|offset| Some(Offset(offset))).collect();
    assert_eq!(offsets, expected);
    // Answers may overtake each other, so the log itself has to show the order.
    let mut fetched = pipeline.ask(fetch(log, 0), &[]).await.payload;
    for batch in &batches {
        assert_eq!(fetched.split_to(batch.len()).slice(16..), batch.slice(16..));
    }
    assert!(fetched.is_empty());
}

#[tokio::test]
async fn a_waiting_fetch_holds_up_nobody_and_is_answered_when_its_batch_comes() {
    let served = serve().await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let log = pipeline.create("orders").await;
    pipeline.send(70, &fetch(log, 20_000), &[]).await;
    pipeline.send(71, &Request::Metadata { channels: None }, &[]).await;
    assert_eq!(pipeline.answer().await.correlation, 71);

    pipeline.send(72, &Request::Produce { log }, &batch_of(&["x"])).await;
    let mut answered = [pipeline.answer().await.correlation, pipeline.answer().await.correlation];
    answered.sort_unstable();
    assert_eq!(answered, [70, 72]);
}

#[tokio::test]
async fn errors_say_what_is_wrong_and_whether_to_repeat() {
    let served = serve().await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let log = pipeline.create("orders").await;
    let batch = batch_of(&["x"]);

    let unknown = LogId { partition: Partition(7), ..log };
    let answer = pipeline.ask(Request::Produce { log: unknown }, &batch).await;
    assert_eq!(error_of(&answer), (ErrorCode::UnknownChannel, Retry::Never));

    let large = batch_of(&["x".repeat(65 << 10).as_str()]);
    let answer = pipeline.ask(Request::Produce { log }, &large).await;
    let bytes = u64::try_from(large.len()).unwrap();
    assert_eq!(error_of(&answer), (ErrorCode::BatchTooLarge { bytes, max: 64 << 10 }, Retry::Never));

    let answer = pipeline.ask(Request::Produce { log }, b"what is this").await;
    assert_eq!(error_of(&answer), (ErrorCode::InvalidBatch, Retry::Never));

    let mut damaged = batch.to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    let answer = pipeline.ask(Request::Produce { log }, &damaged).await;
    assert_eq!(error_of(&answer).0, ErrorCode::CorruptBatch);

    let answer = pipeline.ask(Request::TransferLeader { group: GroupId(9), to: NodeId(1) }, &[]).await;
    assert_eq!(error_of(&answer), (ErrorCode::InvalidRequest, Retry::Never));

    served.broker.begin_stop();
    let answer = pipeline.ask(Request::Produce { log }, &batch).await;
    assert_eq!(error_of(&answer), (ErrorCode::ShuttingDown, Retry::Leader));
}

#[tokio::test]
async fn a_channel_is_created_used_and_deleted_over_the_wire() {
    let served = serve().await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let log = pipeline.create("orders").await;
    pipeline.ask(Request::Produce { log }, &batch_of(&["a", "b"])).await.answer.unwrap();

    let named = Request::Metadata { channels: Some(vec!["orders".to_owned(), "nothing".to_owned()]) };
    let Ok(Answer::Metadata(metadata)) = pipeline.ask(named, &[]).await.answer else { panic!("no metadata") };
    assert_eq!(metadata.channels.len(), 1);
    assert_eq!(metadata.channels[0].partitions[0].leader, Some(NodeId(0)));

    let answer = pipeline.ask(Request::Verify { log, from: Offset(0) }, &[]).await.answer;
    let Ok(Answer::Verified(piece)) = answer else { panic!("{answer:?}") };
    assert_eq!((piece.next, piece.high_watermark, piece.bad), (Offset(2), Offset(2), Vec::new()));

    let trimmed = pipeline.ask(Request::Trim { log, to: Offset(2) }, &[]).await.answer;
    assert_eq!(trimmed, Ok(Answer::Trimmed { log_start: Offset(2) }));
    let answer = pipeline.ask(Request::NodeStatus { with_logs: true }, &[]).await.answer;
    let Ok(Answer::NodeStatus(status)) = answer else { panic!("{answer:?}") };
    assert!(status.ready);
    assert_eq!((status.logs[0].log_start, status.logs[0].end), (Offset(2), Offset(2)));

    let deletion = Request::DeleteChannel { name: "orders".to_owned(), generation: Some(log.generation) };
    let deleted = pipeline.ask(deletion, &[]).await.answer;
    assert_eq!(deleted, Ok(Answer::ChannelDeleted { generation: log.generation }));
    let answer = pipeline.ask(fetch(log, 0), &[]).await;
    assert_eq!(error_of(&answer).0, ErrorCode::UnknownChannel);
}

#[tokio::test]
async fn bytes_that_are_no_greeting_close_the_connection_with_the_reason() {
    let served = serve().await;
    for garbage in
        [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0xff; 64], &[8, 0, 0, 0, 4, 0, 0, 0, b'x', b'y', b'z', b'!']]
    {
        let client = Client::connect(&served).await;
        let streams = client.send_raw(garbage).await;
        let (code, reason) = client.closed().await;
        assert_eq!(code, 1);
        assert!(reason.starts_with("E15"), "{reason}");
        drop(streams);
    }

    Client::connect(&served).await.greet().await;
    assert_eq!(served.broker.counts().connections_broken.get(), 3);
}

#[tokio::test]
async fn a_client_of_another_version_is_told_which_are_spoken() {
    let served = serve().await;
    for (version_lowest, version_highest, advice) in [
        (1, 1, "versions 1 to 1, the node 2 to 2: upgrade the client"),
        (40, 41, "versions 40 to 41, the node 2 to 2: upgrade the nodes"),
    ] {
        let client = Client::connect(&served).await;
        let mut hello = BytesMut::new();
        Hello { version_lowest, version_highest, client: "other".to_owned() }.encode(&mut hello).unwrap();

        let (send, receive) = client.send_raw(&hello).await;
        let mut pipeline = Pipeline { send, receive, received: BytesMut::new() };
        let answer = HelloAnswer::decode(&pipeline.frame().await.unwrap()).unwrap();
        let HelloAnswer::Refused(refusal) = answer else { panic!("{answer:?}") };
        assert_eq!((refusal.version_lowest, refusal.version_highest), (2, 2));

        drop(pipeline);
        let (_, reason) = client.closed().await;
        assert!(reason.starts_with("E1528") && reason.contains(advice), "{reason}");
    }
}

#[tokio::test]
async fn an_oversized_frame_closes_the_connection_and_harms_no_other() {
    let served = serve().await;
    let bad = Client::connect(&served).await;
    let good = Client::connect(&served).await;
    let mut pipeline = good.greet().await;
    let _greeted = bad.greet().await;
    let streams = bad.send_raw(&[0xff, 0xff, 0xff, 0x7f, 0, 0, 0, 0]).await;
    let (code, reason) = bad.closed().await;
    assert_eq!(code, 1);
    assert!(reason.starts_with("E1521"), "{reason}");
    pipeline.create("orders").await;
    drop(streams);
}

#[tokio::test]
async fn a_frame_that_is_cut_short_costs_its_stream_alone() {
    let served = serve().await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let (mut send, mut receive) = client.send_raw(&[100, 0, 0, 0, 50, 0, 0, 0, 1, 2, 3]).await;
    send.finish().unwrap();
    assert_eq!(receive.read_to_end(100).await.unwrap_or_default(), Vec::<u8>::new());
    pipeline.create("orders").await;
}

/// A newer client may send a request that this release does not know. The node answers it, and the
/// stream continues.
#[tokio::test]
async fn an_unknown_request_is_answered_and_the_stream_goes_on() {
    let served = serve().await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let mut bytes = BytesMut::new();
    let header = [&9_u64.to_le_bytes()[..], &[250, 1, 2, 3]].concat();
    Frame::put_head(&header, 0, &mut bytes).unwrap();
    pipeline.send.write_all(&bytes).await.unwrap();

    let answer = pipeline.answer().await;
    assert_eq!((answer.correlation, error_of(&answer).0), (9, ErrorCode::InvalidRequest));
    // A payload where none belongs.
    let answer = pipeline.ask(Request::InitProducer, b"surplus").await;
    assert_eq!(error_of(&answer).0, ErrorCode::InvalidRequest);
    pipeline.create("orders").await;
}

/// The configuration of a client that trusts the cluster's authority, and shows the certificate
/// `own` or none.
fn client_config_with(authority: &Authority, own: Option<&tidelog_tls::PemPair>) -> quinn::ClientConfig {
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};

    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.cert_pem().as_bytes()).unwrap()).unwrap();
    let provider = tidelog_tls::provider();
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots);
    let mut tls = match own {
        None => builder.with_no_client_auth(),
        Some(own) => {
            let cert = CertificateDer::from_pem_slice(own.cert.as_bytes()).unwrap();
            let key = PrivateKeyDer::from_pem_slice(own.key.as_bytes()).unwrap();
            builder.with_client_auth_cert(vec![cert], key).unwrap()
        }
    };
    tls.alpn_protocols = vec![Protocol::Native.alpn().as_bytes().to_vec()];
    quinn::ClientConfig::new(Arc::new(quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap()))
}

/// The TLS handshake fails with a certificate of another authority, or for another protocol.
#[tokio::test]
async fn clients_without_a_valid_certificate_are_refused_before_the_node_reads_a_byte() {
    let served = serve().await;
    let foreign = Authority::create(CLUSTER).unwrap().issue_client("test").unwrap();
    let own = served.authority.issue_client("test").unwrap();
    let other_protocol =
        tidelog_tls::client_config(&credentials(&served.authority, &own), Protocol::Peer).unwrap();
    let configs = [client_config_with(&served.authority, Some(&foreign)), other_protocol];

    for config in configs {
        // The client may seem connected for a moment, until the refusal arrives.
        if let Ok(client) = Client::connect_with(served.address, config).await {
            let ended = client.connection.closed().await;
            assert!(matches!(ended, ConnectionError::ConnectionClosed(_)), "{ended}");
        }
    }

    let believed = client_config_with(&served.authority, Some(&own));
    Client::connect_with(served.address, believed).await.unwrap().greet().await;
    let counts = served.broker.counts();
    assert_eq!(counts.connections_opened.get(), 1);
    // A client learns of the refusal before the node has counted it.
    eventually_async("two refusals", async || counts.connections_refused.get() >= 2).await;
}

#[tokio::test]
async fn a_client_without_a_certificate_gets_no_answer_unless_it_logs_in() {
    let served = serve().await;
    let wrong_password = LoginProof::Password { user: "nobody".to_owned(), password: "guess".to_owned() };
    let wrong_token = LoginProof::Token(Token("guess".to_owned()));
    for (proof, code) in
        [(None, CLOSE_PROTOCOL), (Some(wrong_password), CLOSE_LOGIN), (Some(wrong_token), CLOSE_LOGIN)]
    {
        let client =
            Client::connect_with(served.address, client_config_with(&served.authority, None)).await.unwrap();
        let mut bytes = BytesMut::new();
        Hello::new("test").encode(&mut bytes).unwrap();
        match proof {
            Some(proof) => proof.encode(&mut bytes).unwrap(),
            None => encode_request(9, &Request::InitProducer, 0, &mut bytes).unwrap(),
        }

        let (_send, mut receive) = client.send_raw(&bytes).await;

        assert!(receive.read_chunk(1, true).await.is_err(), "the node has answered");
        assert_eq!(client.closed().await.0, u64::from(code));
    }
    assert_eq!(served.broker.counts().connections_opened.get(), 0);
}

#[tokio::test]
async fn connections_beyond_the_limit_are_refused_and_those_there_go_on() {
    let served = serve_with(ConnectionLimits { connections: 1, ..LIMITS }).await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let own = credentials(&served.authority, &served.authority.issue_client("test").unwrap());
    let config = tidelog_tls::client_config(&own, Protocol::Native).unwrap();
    assert!(Client::connect_with(served.address, config).await.is_err());
    pipeline.create("orders").await;
}

#[tokio::test]
async fn a_stopping_node_answers_what_is_under_way_and_says_goodbye() {
    let served = serve().await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let log = pipeline.create("orders").await;
    pipeline.send(5, &fetch(log, 30_000), &[]).await;

    // Once a later request of the same stream is answered, the fetch is under way.
    pipeline.send(6, &Request::InitProducer, &[]).await;
    assert_eq!(pipeline.answer().await.correlation, 6);
    served.broker.begin_stop();

    let stopping = served.front_end.stop(Duration::from_secs(10));
    let ((), answer) = tokio::join!(stopping, pipeline.answer());
    assert_eq!(answer.correlation, 5);
    assert!(answer.answer.is_ok() && answer.payload.is_empty());
    assert_eq!(client.closed().await.0, u64::from(CLOSE_STOPPING));
}

/// A client that never reads its responses does not block other clients, and delays a stop only up
/// to its limit.
#[tokio::test]
async fn a_client_that_does_not_read_cannot_keep_a_node_from_stopping() {
    let served = serve().await;
    let deaf = Client::connect(&served).await;
    let client = Client::connect(&served).await;
    let mut pipeline = client.greet().await;
    let log = pipeline.create("orders").await;
    let batch = batch_of(&["x".repeat(60 << 10).as_str()]);
    for _ in 0..17 {
        pipeline.ask(Request::Produce { log }, &batch).await.answer.unwrap();
    }

    let mut unread = deaf.greet().await;
    for number in 0..16 {
        unread.send(number, &fetch(log, 0), &[]).await;
    }

    // The client requests 16 MiB, and much less fits into the flow control windows of a client that
    // does not read.
    assert_eq!(pipeline.ask(fetch(log, 0), &[]).await.payload.len(), 17 * batch.len());
    served.broker.begin_stop();
    let stopping = served.front_end.stop(Duration::from_millis(300));
    tokio::time::timeout(Duration::from_secs(10), stopping).await.expect("it stops");
}

#[tokio::test]
async fn a_client_cannot_take_its_connection_to_another_address() {
    let served = serve().await;
    let own = credentials(&served.authority, &served.authority.issue_client("limited").unwrap());
    let config = tidelog_tls::client_config(&own, Protocol::Native).unwrap();
    let client = Client::connect_with(served.address, config).await.unwrap();
    let mut pipeline = client.greet().await;
    client.endpoint.rebind(UdpSocket::bind("127.0.0.2:0").unwrap()).unwrap();
    pipeline.send(1, &Request::InitProducer, &[]).await;
    assert_eq!(client.closed().await.0, CLOSE_MOVED.into_inner());
}
