//! Real `tidelogd` processes on loopback addresses, and a minimal client that only knows the frames
//! of the protocol.

#[path = "../../../tools/tests/cluster/ports.rs"]
mod ports;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use reqwest::redirect::Policy;
use rustix::process::{Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tidelog_messages::protocol::{
    Answer, AnswerFrame, ChannelOptions, ChannelState, ErrorReply, FetchRequest, Frame, FrameLimits, Hello,
    HelloAnswer, MetadataInfo, NewChannel, NodeStatus, OffsetSpec, Request, Retry, encode_request,
};
use tidelog_tls::{Authority, Credentials, PemFile, Protocol};
use tidelog_wire::batch::{Batch, BatchLimits, Codec, ProducerStamp};
use tidelog_wire::ids::{Chain, ClusterId, LogId, NodeId, Offset, Partition, ProducerId, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, Pushed, Records};
use tokio::process::{Child, Command};

pub(crate) use ports::Ports;

/// Longest wait for a condition before a test fails.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Calls `ask` until it returns something.
pub(crate) async fn until<T, F: Future<Output = Option<T>>>(what: &str, mut ask: impl FnMut() -> F) -> T {
    let mut pace = tokio::time::interval(Duration::from_millis(20));
    let asked = async {
        loop {
            pace.tick().await;
            if let Some(found) = ask().await {
                return found;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, asked).await.unwrap_or_else(|_| panic!("no success in time: {what}"))
}

/// A process. It is killed when dropped.
pub(crate) struct Node {
    child: Child,
    pub(crate) native: SocketAddr,
    pub(crate) admin: SocketAddr,
    log: PathBuf,
    /// The ports of a node that belongs to no [`Cluster`].
    ports: Option<Ports>,
}

/// Runs `tidelogd` until it exits.
pub(crate) async fn run(arguments: &[&str]) -> std::process::Output {
    let run = Command::new(env!("CARGO_BIN_EXE_tidelogd")).args(arguments).kill_on_drop(true).output();
    tokio::time::timeout(TIMEOUT, run).await.expect("tidelogd ends").unwrap()
}

impl Node {
    /// Starts a process and waits until it has written its addresses. Returns its log if it exits
    /// before.
    pub(crate) async fn start(data: &Path, arguments: &[&str]) -> Result<Self, String> {
        let log = data.with_extension("log");
        let out = std::fs::File::options().create(true).append(true).open(&log).unwrap();
        // The process inherits the ignored signal. So a write above the limit of the file size
        // fails instead of ending the process, see `Node::refuse_writes`.
        let mut child = Command::new("sh")
            .args(["-c", "trap '' XFSZ; exec \"$0\" \"$@\"", env!("CARGO_BIN_EXE_tidelogd"), "--data-dir"])
            .arg(data)
            .args(arguments)
            // So the budgets do not depend on this machine. A flag overrides the variable.
            .env("TIDELOG_LIMITS_MEMORY", "2GiB")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(out)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut pace = tokio::time::interval(Duration::from_millis(20));
        let waited = async {
            loop {
                pace.tick().await;
                if child.try_wait().unwrap().is_some() {
                    return None;
                }
                let text = std::fs::read_to_string(data.join("addresses.json")).unwrap_or_default();
                let Ok(json) = serde_json::from_str::<serde_json::Value>(&text) else { continue };
                if json["pid"].as_u64() == child.id().map(u64::from) {
                    return Some(json);
                }
            }
        };
        let found = tokio::time::timeout(TIMEOUT, waited).await.expect("a start or an end");
        let json = found.ok_or_else(|| std::fs::read_to_string(&log).unwrap())?;
        let address = |name: &str| json[name].as_str().unwrap().parse().unwrap();
        Ok(Self { child, native: address("native"), admin: address("admin"), log, ports: None })
    }

    /// Waits until `/readyz` returns 200.
    pub(crate) async fn ready(&self) {
        until(&format!("readiness; {}", self.log.display()), || async {
            (get(self.admin, "/readyz").await?.0 == 200).then_some(())
        })
        .await;
    }

    /// Sends SIGKILL and waits for the exit.
    pub(crate) async fn kill(mut self) {
        self.child.kill().await.unwrap();
    }

    /// Sends a signal. After SIGSTOP, it waits until all threads have stopped: on a busy machine, some run on.
    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
        if signal == Signal::STOP {
            let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(self.pid()), options).unwrap();
        }
    }

    /// Sends SIGTERM and waits for the exit.
    pub(crate) async fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.ended().await
    }

    /// Lets every further write to a file fail, as on a broken disk.
    pub(crate) fn refuse_writes(&self) {
        let limit = rustix::process::Rlimit { current: Some(1), maximum: Some(1) };
        rustix::process::prlimit(Some(self.pid()), rustix::process::Resource::Fsize, limit).unwrap();
    }

    fn pid(&self) -> rustix::process::Pid {
        rustix::process::Pid::from_raw(i32::try_from(self.child.id().unwrap()).unwrap()).unwrap()
    }

    /// Waits until the process exits.
    pub(crate) async fn ended(&mut self) -> ExitStatus {
        tokio::time::timeout(TIMEOUT, self.child.wait()).await.expect("it ends").unwrap()
    }

    /// The log of the process.
    pub(crate) fn logged(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }
}

/// A client for plain HTTP.
pub(crate) fn http() -> reqwest::Client {
    rustls::crypto::ring::default_provider().install_default().unwrap_or_default();
    reqwest::Client::builder().tls_certs_only([]).no_proxy().redirect(Policy::none()).build().unwrap()
}

/// Status and body of a `GET` request, or `None` without a response.
pub(crate) async fn get(address: SocketAddr, path: &str) -> Option<(u16, String)> {
    let answer = http().get(format!("http://{address}{path}")).send().await.ok()?;
    Some((answer.status().as_u16(), answer.text().await.ok()?))
}

/// Three nodes with certificates of one authority.
pub(crate) struct Cluster {
    folder: tempfile::TempDir,
    ports: Ports,
    pub(crate) nodes: BTreeMap<u64, Node>,
}

impl Cluster {
    /// Creates certificates and starts three new nodes.
    pub(crate) async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Starts all nodes with `more` flags.
    pub(crate) async fn start_with(more: &[&str]) -> Self {
        Self::start_each(|_| more.to_vec()).await
    }

    /// Starts each node with `more` flags of its own.
    pub(crate) async fn start_each<'a>(more: impl Fn(usize) -> Vec<&'a str>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(ClusterId(0xabc)).unwrap();
        let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
        write("ca.pem", authority.cert_pem());
        for node in 0..3 {
            let pair = authority.issue_node(NodeId(node)).unwrap();
            write(&format!("node-{node}.pem"), &pair.cert);
            write(&format!("node-{node}.key"), &pair.key);
        }
        let pair = authority.issue_client("test").unwrap();
        write("client.pem", &pair.cert);
        write("client.key", &pair.key);
        let mut made = Self { folder, ports: Ports::reserve(), nodes: BTreeMap::new() };
        for node in 0..3 {
            made.start_node(node, &[vec!["--bootstrap"], more(node.try_into().unwrap())].concat()).await;
        }
        made.ready().await;
        made
    }

    pub(crate) async fn ready(&self) {
        for node in self.nodes.values() {
            node.ready().await;
        }
    }

    /// Starts a node that does not run.
    pub(crate) async fn start_node(&mut self, node: u64, more: &[&str]) {
        let path = |name: &str| self.folder.path().join(name).display().to_string();
        let base_port = self.ports.first();
        let peers: Vec<_> =
            (0..3).map(|node| format!("{node}=127.0.0.1:{}", base_port + 10 * node + 1)).collect();
        let mut arguments = vec![
            "--node".to_owned(),
            node.to_string(),
            "--base-port".to_owned(),
            base_port.to_string(),
            "--kafka-listen".to_owned(),
            self.kafka(node).to_string(),
            "--peers".to_owned(),
            peers.join(","),
            "--tls-ca".to_owned(),
            path("ca.pem"),
            "--tls-cert".to_owned(),
            path(&format!("node-{node}.pem")),
            "--tls-key".to_owned(),
            path(&format!("node-{node}.key")),
        ];
        arguments.extend(more.iter().map(|argument| (*argument).to_owned()));
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let data = self.folder.path().join(format!("data-{node}"));
        let started =
            Node::start(&data, &arguments).await.unwrap_or_else(|log| panic!("node {node} ended: {log}"));
        self.nodes.insert(node, started);
    }

    /// Creates a channel on the node that leads the meta group. After an election the outcome may be
    /// unknown, so the channel may exist already.
    pub(crate) async fn create(&self, name: &str) -> LogId {
        until("a new channel", || async {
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
        until("a leader that all nodes name", || async {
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
    pub(crate) async fn append(&self, mut node: u64, log: LogId, numbers: std::ops::Range<u32>) {
        let appended = async {
            let mut client = self.client(node).await;
            let mut pace = tokio::time::interval(Duration::from_millis(20));
            for number in numbers {
                let first_sequence = i32::try_from(number).unwrap();
                let stamp = ProducerStamp { id: ProducerId(1), epoch: 0, first_sequence };
                let batch = stamped_batch_of(&numbered(number..number + 1), Some(stamp));
                while let Err(error) = client.ask(Request::Produce { log }, &batch).await.0 {
                    assert_ne!(error.retry, Retry::Never, "{error}");
                    let leader = error.leader().map(NodeId::get);
                    if let Some(leader) = leader.filter(|leader| self.nodes.contains_key(leader)) {
                        node = leader;
                        client = self.client(node).await;
                    }
                    pace.tick().await;
                }
            }
        };
        tokio::time::timeout(TIMEOUT, appended).await.expect("the cluster accepts every record");
    }

    /// The address of a node for Kafka clients.
    pub(crate) fn kafka(&self, node: u64) -> SocketAddr {
        let port = u64::from(self.ports.first()) + 10 * node + 2;
        SocketAddr::from(([127, 0, 0, 1], u16::try_from(port).unwrap()))
    }

    /// Connects to a node.
    pub(crate) async fn client(&self, node: u64) -> Client {
        Client::connect(self.nodes[&node].native, NodeId(node), self.folder.path(), "").await
    }
}

/// One connection and one stream of the native protocol.
pub(crate) struct Client {
    connection: quinn::Connection,
    _endpoint: quinn::Endpoint,
    send: quinn::SendStream,
    receive: quinn::RecvStream,
    received: BytesMut,
}

impl Client {
    /// Connects with `ca.pem`, `client.pem` and `client.key` of the folder `certificates`, below
    /// `dir`.
    pub(crate) async fn connect(address: SocketAddr, node: NodeId, certificates: &Path, dir: &str) -> Self {
        let read = |name: &str| std::fs::read_to_string(certificates.join(dir).join(name)).unwrap();
        let (ca, cert, key) = (read("ca.pem"), read("client.pem"), read("client.key"));
        let file = |text| PemFile { path: certificates, text };
        let credentials = Credentials::parse(&file(&ca), &file(&cert), &file(&key)).unwrap();
        let config = tidelog_tls::client_config(&credentials, Protocol::Native).unwrap();
        let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
        let name = tidelog_tls::node_name(node, credentials.cluster());
        let connection = endpoint.connect_with(config, address, &name).unwrap().await.unwrap();
        let (mut send, receive) = connection.open_bi().await.unwrap();
        let mut hello = BytesMut::new();
        Hello::new("test").encode(&mut hello).unwrap();
        send.write_all(&hello).await.unwrap();
        let mut client = Self { connection, _endpoint: endpoint, send, receive, received: BytesMut::new() };
        let greeted = HelloAnswer::decode(&client.frame().await.unwrap()).unwrap();
        assert!(matches!(greeted, HelloAnswer::Welcome(_)));
        client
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
        let (mut values, mut offset) = (Vec::new(), Offset(0));
        loop {
            let fetch = FetchRequest {
                log,
                offset,
                max_bytes: 1 << 20,
                min_bytes: 1,
                max_wait_ms: 0,
                any_replica: true,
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
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for value in values {
        let pushed = builder.push(TimestampMs(1), None, Some(value.as_bytes()), &[]).unwrap();
        assert_eq!(pushed, Pushed::Taken);
    }
    builder.build(stamp).unwrap().into_bytes()
}

/// Starts a cluster of one node, waits until it is ready, and connects to it.
pub(crate) async fn alone(data: &Path) -> (Node, Client) {
    let node = alone_with(data, &[]).await;
    let client = Client::connect(node.native, NodeId(0), data, "tls").await;
    (node, client)
}

/// Starts a cluster of one node with `more` flags, and waits until it is ready.
pub(crate) async fn alone_with(data: &Path, more: &[&str]) -> Node {
    let ports = Ports::reserve();
    let first = ports.first().to_string();
    let started = Node::start(data, &[&["--base-port", first.as_str()], more].concat()).await;
    let mut node = started.unwrap_or_else(|log| panic!("{log}"));
    node.ports = Some(ports);
    node.ready().await;
    node
}

/// Returns a value for each number.
pub(crate) fn numbered(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| format!("value {number}")).collect()
}
