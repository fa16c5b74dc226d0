//! A minimal client that only knows the frames of the native protocol, and clusters that it reaches.

use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::Path;

use bytes::{Bytes, BytesMut};
use reqwest::redirect::Policy;
use tidelog_harness::nodes;
pub(crate) use tidelog_harness::nodes::{Node, run};
pub(crate) use tidelog_harness::{Ports, Process, Tuning, program};
use tidelog_messages::protocol::{
    Answer, AnswerFrame, ChannelOptions, ChannelState, ErrorReply, FetchRequest, Frame, FrameLimits, Hello,
    HelloAnswer, MetadataInfo, NewChannel, NodeStatus, OffsetSpec, Request, Retry, encode_request,
};
pub(crate) use tidelog_testkit::{TIMEOUT, eventually_async};
use tidelog_tls::{Credentials, PemFile, Protocol};
use tidelog_wire::batch::{Batch, BatchLimits, Codec, ProducerStamp};
use tidelog_wire::ids::{Chain, LogId, NodeId, Offset, Partition, ProducerId, TimestampMs};
use tidelog_wire::limits::BATCH_BYTES_CAP;
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome, Records};

/// A client for plain HTTP.
pub(crate) fn http() -> reqwest::Client {
    tidelog_tls::install_provider();
    reqwest::Client::builder().tls_certs_only([]).no_proxy().redirect(Policy::none()).build().unwrap()
}

/// Status and body of a `GET` request, or `None` without a response.
pub(crate) async fn get(address: SocketAddr, path: &str) -> Option<(u16, String)> {
    let answer = http().get(format!("http://{address}{path}")).send().await.ok()?;
    Some((answer.status().as_u16(), answer.text().await.ok()?))
}

/// The nodes of the harness, with requests of the native protocol.
pub(crate) struct Cluster(nodes::Cluster);

impl Deref for Cluster {
    type Target = nodes::Cluster;

    fn deref(&self) -> &nodes::Cluster {
        &self.0
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut nodes::Cluster {
        &mut self.0
    }
}

impl Cluster {
    /// Starts `count` nodes with the same flags.
    pub(crate) async fn start(count: u64, tuning: Tuning, flags: &[&str]) -> Self {
        Self(nodes::Cluster::start(count, tuning, |_| flags.to_vec()).await)
    }

    /// Starts three nodes, one in each of the `zones`. Their leaders may fail.
    pub(crate) async fn in_zones(zones: [&str; 3]) -> Self {
        let all = zones.join(",");
        let flags = |node: usize| vec!["--zones", all.as_str(), "--zone", zones[node]];
        Self(nodes::Cluster::start(3, Tuning::Failovers, flags).await)
    }

    /// Creates a channel on the node that leads the meta group. After an election the outcome may be
    /// unknown, so the channel may exist already.
    pub(crate) async fn create(&self, name: &str) -> LogId {
        eventually_async("a new channel", || async {
            for node in self.nodes.keys() {
                let mut client = self.client(*node).await;
                if let Ok(log) = client.create(name).await {
                    return Some(log);
                }

                let channels = client.metadata().await.channels;
                let found = channels.into_iter().find(|channel| channel.name == name);
                if let Some(channel) = found.filter(|channel| channel.state == ChannelState::Active) {
                    return Some(channel.partitions[0].log);
                }
            }
            None
        })
        .await
    }

    /// The node that leads a log, according to all running nodes: the others refuse a request and
    /// name it.
    pub(crate) async fn leader_of(&self, log: LogId) -> u64 {
        let request = Request::OffsetAt { log, at: OffsetSpec::Earliest, any_replica: false };
        eventually_async("a leader that all nodes name", || async {
            let mut named = Vec::new();
            for node in self.nodes.keys() {
                named.push(match self.client(*node).await.ask(request.clone(), &[]).await.0 {
                    Ok(_) => *node,
                    Err(error) => error.leader()?.get(),
                });
            }

            // A node may still name a leader that was killed.
            let is_led = self.nodes.contains_key(&named[0]) && named.iter().all(|node| *node == named[0]);
            is_led.then_some(named[0])
        })
        .await
    }

    /// Appends each number in its own batch. Retries as the errors say, and follows the leader,
    /// beginning at `node`. A repeated batch has the same sequence number, so it is appended once.
    pub(crate) async fn append(&self, node: u64, log: LogId, numbers: std::ops::Range<u32>) {
        let mut client = self.client(node).await;
        for number in numbers {
            let first_sequence = i32::try_from(number).unwrap();
            let stamp = ProducerStamp { id: ProducerId(1), epoch: 0, first_sequence };
            let batch = stamped_batch_of(&numbered(number..number + 1), Some(stamp));
            eventually_async("the cluster accepts the record", async || {
                let Err(error) = client.ask(Request::Produce { log }, &batch).await.0 else { return Ok(()) };
                assert_ne!(error.retry, Retry::Never, "{error}");
                let leader = error.leader().map(NodeId::get);
                if let Some(leader) = leader.filter(|leader| self.nodes.contains_key(leader)) {
                    client = self.client(leader).await;
                }
                Err(error)
            })
            .await;
        }
    }

    /// Connects to a node.
    pub(crate) async fn client(&self, node: u64) -> Client {
        Client::connect(self.nodes[&node].native, NodeId(node), self.dir()).await
    }
}

/// One connection and one stream of the native protocol.
pub(crate) struct Client {
    connection: quinn::Connection,
    endpoint: quinn::Endpoint,
    send: quinn::SendStream,
    pub(crate) receive: quinn::RecvStream,
    received: BytesMut,
}

impl Client {
    /// Connects with `ca.pem`, `client.pem` and `client.key` in the folder `tls` of `dir`.
    pub(crate) async fn connect(address: SocketAddr, node: NodeId, dir: &Path) -> Self {
        let read = |name: &str| std::fs::read_to_string(dir.join("tls").join(name)).unwrap();
        let ca = read("ca.pem");
        let cert = read("client.pem");
        let key = read("client.key");
        let file = |text| PemFile { path: dir, text };
        let credentials = Credentials::parse(&file(&ca), &file(&cert), &file(&key)).unwrap();
        Self::connect_as(address, node, &credentials, None).await.expect("the node takes the connection")
    }

    /// Connects with a certificate, and perhaps with another receive window for each stream. `None` if the node refuses.
    pub(crate) async fn connect_as(
        address: SocketAddr,
        node: NodeId,
        credentials: &Credentials,
        window_bytes: Option<u32>,
    ) -> Option<Self> {
        let mut config = tidelog_tls::client_config(credentials, Protocol::Native).unwrap();
        if let Some(bytes) = window_bytes {
            let mut transport = tidelog_tls::transport_config();
            transport.stream_receive_window(bytes.into());
            config.transport_config(transport.into());
        }

        let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
        let name = tidelog_tls::node_name(node, credentials.cluster());
        let connection = endpoint.connect_with(config, address, &name).unwrap().await.ok()?;
        let (mut send, receive) = connection.open_bi().await.ok()?;
        let mut hello = BytesMut::new();
        Hello::new("test").encode(&mut hello).unwrap();
        send.write_all(&hello).await.ok()?;

        let mut client = Self { connection, endpoint, send, receive, received: BytesMut::new() };
        let greeted = HelloAnswer::decode(&client.frame().await?).unwrap();
        assert!(matches!(greeted, HelloAnswer::Welcome(_)));
        Some(client)
    }

    /// A client on a further stream of the same connection.
    pub(crate) async fn another_stream(&self) -> Self {
        let (send, receive) = self.connection.open_bi().await.unwrap();
        let connection = self.connection.clone();
        Self { connection, endpoint: self.endpoint.clone(), send, receive, received: BytesMut::new() }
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

    /// Sends a request without waiting for the answer. Returns `false` if the connection is closed.
    pub(crate) async fn send(&mut self, correlation: u64, request: &Request, payload: &[u8]) -> bool {
        let mut bytes = BytesMut::new();
        encode_request(correlation, request, payload.len(), &mut bytes).unwrap();
        bytes.extend_from_slice(payload);
        self.send.write_all(&bytes).await.is_ok()
    }

    /// Returns the next answer, or `None` if the connection is closed.
    pub(crate) async fn answer(&mut self) -> Option<AnswerFrame> {
        self.frame().await.map(|frame| AnswerFrame::decode(frame).unwrap())
    }

    /// Sends a request, and returns the answer with its payload.
    pub(crate) async fn ask(
        &mut self,
        request: Request,
        payload: &[u8],
    ) -> (Result<Answer, ErrorReply>, Bytes) {
        assert!(self.send(0, &request, payload).await, "the connection is closed");
        let frame = self.answer().await.expect("the connection is closed");
        (frame.answer, frame.payload)
    }

    pub(crate) async fn metadata(&mut self) -> MetadataInfo {
        match self.ask(Request::Metadata { channels: None }, &[]).await.0 {
            Ok(Answer::Metadata(metadata)) => metadata,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn status(&mut self) -> NodeStatus {
        match self.ask(Request::NodeStatus { with_logs: true }, &[]).await.0 {
            Ok(Answer::NodeStatus(status)) => *status,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn create(&mut self, name: &str) -> Result<LogId, ErrorReply> {
        let new = NewChannel {
            name: name.to_owned(),
            partitions: 1,
            replicas: None,
            segment_bytes: Some(64 << 10),
        };

        let request = Request::CreateChannels { channels: vec![new], options: ChannelOptions::default() };
        let answer = self.ask(request, &[]).await.0?;
        let Answer::ChannelsCreated(mut created) = answer else { panic!("{answer:?}") };
        Ok(LogId { generation: created.remove(0)?.generation, partition: Partition(0) })
    }

    pub(crate) async fn produce(&mut self, log: LogId, values: &[String]) -> Result<Offset, ErrorReply> {
        let answer = self.ask(Request::Produce { log }, &batch_of(values)).await.0?;
        let Answer::Produced { base_offset, .. } = answer else { panic!("{answer:?}") };
        Ok(base_offset)
    }

    /// Returns all values of the log, as this node has them.
    pub(crate) async fn values(&mut self, log: LogId) -> Vec<String> {
        let mut values = Vec::new();
        let mut offset = Offset(0);
        loop {
            let fetch = FetchRequest {
                log,
                offset,
                max_bytes: 1 << 20,
                min_bytes: 1,
                max_wait_ms: 0,
                any_replica: true,
                isolation: tidelog_broker::Isolation::Uncommitted,
            };

            let (answer, mut payload) = self.ask(Request::Fetch(fetch), &[]).await;
            let Ok(Answer::Fetched { next_offset, .. }) = answer else { panic!("{answer:?}") };
            if next_offset == offset {
                return values;
            }

            offset = next_offset;
            while let Some(batch) = Batch::take_first(&mut payload, BatchLimits::CAP).unwrap() {
                assert_eq!(batch.base_offset(), Some(Offset(u64::try_from(values.len()).unwrap())));
                for record in Records::of(&batch).unwrap() {
                    values.push(String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap());
                }
            }
        }
    }

    pub(crate) async fn chain_at(&mut self, log: LogId, offset: Offset) -> Chain {
        match self.ask(Request::ChainAt { log, offset }, &[]).await.0 {
            Ok(Answer::Chain { chain }) => chain,
            other => panic!("{other:?}"),
        }
    }

    /// Whether the connection is open.
    pub(crate) fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }
}

pub(crate) fn batch_of(values: &[String]) -> Bytes {
    stamped_batch_of(values, None)
}

fn stamped_batch_of(values: &[String], stamp: Option<ProducerStamp>) -> Bytes {
    let limits = BuilderLimits { batch_bytes_max: BATCH_BYTES_CAP, ..BuilderLimits::default() };
    let mut builder = BatchBuilder::new(Codec::None, limits);
    for value in values {
        let pushed = builder.push(TimestampMs(1), None, Some(value.as_bytes()), &[]).unwrap();
        assert_eq!(pushed, PushOutcome::Taken);
    }
    builder.build(stamp).unwrap().into_bytes()
}

/// Starts a cluster of one node, waits until it is ready, and connects to it.
pub(crate) async fn alone(data: &Path) -> (Node, Client) {
    let node = Node::alone(data, &[]).await;
    let client = Client::connect(node.native, NodeId(0), data).await;
    (node, client)
}

/// Returns a value for each number.
pub(crate) fn numbered(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| format!("value {number}")).collect()
}
