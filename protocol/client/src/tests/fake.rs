//! A cluster of three fake nodes: they speak the protocol over QUIC, share a log, and can fail.
//!
//! The log follows the rules of a real one: no gaps, producer sequences, five batches remembered.
//! Each node is behind a small UDP forwarder. A test can cut it to make the node look dead.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::forwarder::forwarder;
use crate::{Profile, ProfileNode};
use bytes::{Bytes, BytesMut};
use tidelog_messages::protocol::*;
use tidelog_tls::{Authority, Credentials, PemFile, PemPair, Protocol, server_config};
use tidelog_wire::batch::{AnyBatch, Batch, BatchLimits};
use tidelog_wire::codes::{Code, ErrorText};
use tidelog_wire::ids::*;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

pub(crate) const CLUSTER: ClusterId = ClusterId(0x7ea);
pub(crate) const CHANNEL: &str = "flights";
pub(crate) const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

/// Fault for the next produce request.
pub(crate) enum Fault {
    /// Appends the batch, but closes the connection before the answer.
    LoseAnswer,
    /// Closes the connection without appending.
    LoseRequest,
    /// Neither appends nor answers.
    Ignore,
    /// Answers twice.
    AnswerTwice,
    /// Rejects the batch.
    Refuse(ErrorReply),
    /// Appends the batch, but answers that the outcome is unknown.
    DoneButUncertain,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) leader: u64,
    pub(crate) batches: Vec<Bytes>,
    pub(crate) end: u64,
    pub(crate) faults: VecDeque<Fault>,
    /// Answer to every produce request after the faults are used up.
    pub(crate) always: Option<ErrorReply>,
    /// Flip a bit in the next fetch answer.
    pub(crate) corrupt_fetch: bool,
    /// Node 0 always claims to lead.
    pub(crate) stubborn: bool,
    /// Node 0 rejects fetches because of damaged records.
    pub(crate) damaged: bool,
    /// Node 1 becomes the leader when the log has this many records.
    pub(crate) move_at: Option<u64>,
    pub(crate) produced: u64,
    /// The channel's own limit for batches.
    pub(crate) batch_bytes_max: Option<u64>,
    /// Number of received fetches.
    pub(crate) fetched: u64,
    /// Number of received metadata requests.
    pub(crate) looked: u64,
    /// While this is set, nodes do not answer produce and fetch requests.
    pub(crate) withheld: watch::Sender<bool>,
    /// Node 0 is stopping: it finishes its streams after the outstanding answers.
    pub(crate) finishing: watch::Sender<bool>,
    /// Nodes send fetch answers in this many pieces, with this delay between them.
    pub(crate) pieces: Option<(usize, Duration)>,
    /// The channel has a second partition without a leader.
    pub(crate) orphan: bool,
    /// The nodes speak only version 1 of the protocol.
    pub(crate) is_outdated: bool,
    /// Most requests in progress per connection, or 0 for 256. At the limit the node stops reading.
    pub(crate) requests_max: u32,
    pub(crate) producers: BTreeMap<ProducerId, VecDeque<(i32, i32, u64)>>,
    next_producer: i64,
}

pub(crate) struct FakeCluster {
    pub(crate) state: Arc<Mutex<State>>,
    pub(crate) profile: Profile,
    cut: Vec<Arc<AtomicBool>>,
}

fn credentials(authority: &Authority, pair: &PemPair) -> Credentials {
    let file = |text| PemFile { path: Path::new("test.pem"), text };
    Credentials::parse(&file(authority.cert_pem()), &file(&pair.cert), &file(&pair.key)).unwrap()
}

impl FakeCluster {
    pub(crate) async fn start() -> Self {
        let authority = Authority::create(CLUSTER).unwrap();
        let state = Arc::new(Mutex::new(State::default()));
        let grown = Arc::new(watch::Sender::new(0));
        let mut addresses = Vec::new();
        let mut cut = Vec::new();

        for id in 0..3 {
            let pair = authority.issue_node(NodeId(id)).unwrap();
            let config = server_config(&credentials(&authority, &pair), Protocol::Native).unwrap();
            let endpoint = quinn::Endpoint::server(config, (Ipv4Addr::LOCALHOST, 0).into()).unwrap();
            let (address, silent) = forwarder(endpoint.local_addr().unwrap()).await;
            addresses.push(address);
            cut.push(silent);
            tokio::spawn(serve(endpoint, Node { id, grown: grown.clone(), state: state.clone() }));
        }

        let nodes = addresses.iter().zip(0..).map(|(address, id)| ProfileNode {
            id: NodeId(id),
            native: address.to_string(),
            admin: String::new(),
        });
        let client = credentials(&authority, &authority.issue_client("test").unwrap());
        let profile = Profile { cluster: CLUSTER, nodes: nodes.collect(), credentials: client };
        Self { state, profile, cut }
    }

    /// Drops all datagrams from and to the node from now on.
    pub(crate) fn kill(&self, node: usize) {
        self.cut[node].store(true, Ordering::SeqCst);
    }

    pub(crate) fn revive(&self, node: usize) {
        self.cut[node].store(false, Ordering::SeqCst);
    }

    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        change(&mut self.state.lock().unwrap())
    }

    /// Values in the log, in order.
    pub(crate) fn values(&self) -> Vec<String> {
        self.with(|state| {
            let batches =
                state.batches.iter().map(|bytes| Batch::parse(bytes.clone(), BatchLimits::CAP).unwrap());
            let records = batches.flat_map(|batch| tidelog_wire::records::Records::of(&batch).unwrap());
            records
                .map(|record| String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap())
                .collect()
        })
    }
}

#[derive(Clone)]
struct Node {
    id: u64,
    /// End of the log, for waiting fetches.
    grown: Arc<watch::Sender<u64>>,
    state: Arc<Mutex<State>>,
}

async fn serve(endpoint: quinn::Endpoint, node: Node) {
    while let Some(incoming) = endpoint.accept().await {
        let node = node.clone();
        tokio::spawn(async move {
            let Ok(connection) = incoming.await else { return };
            let slots = Arc::new(Semaphore::new(usize::try_from(node.requests_max()).unwrap()));
            let shared = ConnectionState { node, connection: connection.clone(), slots };
            let mut first = true;
            while let Ok((send, receive)) = connection.accept_bi().await {
                tokio::spawn(stream(shared.clone(), send, receive, first));
                first = false;
            }
        });
    }
}

/// State that the streams of a connection share: slots for requests in progress.
#[derive(Clone)]
struct ConnectionState {
    node: Node,
    connection: quinn::Connection,
    slots: Arc<Semaphore>,
}

/// Like a real node, starts a request only when a slot is free, and does not read from the stream
/// until then. Only fetches are answered out of order here.
async fn stream(
    shared: ConnectionState,
    send: quinn::SendStream,
    mut receive: quinn::RecvStream,
    mut greet: bool,
) {
    let mut received = BytesMut::new();
    let send = Arc::new(tokio::sync::Mutex::new(send));
    loop {
        while let Some(frame) = Frame::take(&mut received, FrameLimits::REQUESTS).unwrap() {
            if std::mem::take(&mut greet) {
                let version = Hello::decode(&frame).unwrap().choose_version().unwrap();
                let greeting = if shared.node.state.lock().unwrap().is_outdated {
                    HelloAnswer::Refused(HelloRefusal { version_lowest: 1, version_highest: 1 })
                } else {
                    HelloAnswer::Welcome(shared.node.welcome(version))
                };
                let mut out = BytesMut::new();
                greeting.encode(&mut out).unwrap();
                send.lock().await.write_all(&out).await.unwrap();
                continue;
            }

            let slot = shared.slots.clone().acquire_owned().await.unwrap();
            let request = RequestFrame::decode(frame).unwrap();
            let is_fetch = matches!(request.request, Request::Fetch(_));
            let answering = answer(shared.clone(), send.clone(), request, slot);
            if is_fetch {
                tokio::spawn(answering);
            } else if !answering.await {
                return;
            }
        }

        let chunk = tokio::select! {
            chunk = receive.read_chunk(1 << 20, true) => chunk,
            () = shared.node.finishes() => return,
        };
        match chunk {
            Ok(Some(chunk)) => received.extend_from_slice(&chunk.bytes),
            Ok(None) | Err(_) => return,
        }
    }
}

/// Returns `false` when the stream has ended.
async fn answer(
    shared: ConnectionState,
    send: Arc<tokio::sync::Mutex<quinn::SendStream>>,
    request: RequestFrame,
    _slot: OwnedSemaphorePermit,
) -> bool {
    if let Request::Fetch(fetch) = &request.request {
        let enough = async {
            let mut grown = shared.node.grown.subscribe();
            grown.wait_for(|end| *end > fetch.offset.get()).await.unwrap();
        };
        drop(tokio::time::timeout(Duration::from_millis(fetch.max_wait_ms.into()), enough).await);
    }

    let (mut withheld, pieces) = {
        let state = shared.node.state.lock().unwrap();
        (state.withheld.subscribe(), state.pieces)
    };
    let is_fetch = matches!(request.request, Request::Fetch(_));
    if is_fetch || matches!(request.request, Request::Produce { .. }) {
        withheld.wait_for(|withheld| !*withheld).await.unwrap();
    }

    let Some(answers) = shared.node.answer(&request) else {
        shared.connection.close(9_u32.into(), b"fault");
        return false;
    };
    let mut out = BytesMut::new();
    for (answer, payload) in answers {
        encode_answer(request.correlation, &answer, payload.len(), &mut out).unwrap();
        out.extend_from_slice(&payload);
    }

    let mut send = send.lock().await;
    if let Some((count, pause)) = pieces.filter(|_| is_fetch) {
        let mut pace = tokio::time::interval(pause);
        for piece in out.chunks(out.len().div_ceil(count)) {
            pace.tick().await;
            drop(send.write_all(piece).await);
        }
        return true;
    }
    send.write_all(&out).await.is_ok()
}

type Answers = Vec<(Result<Answer, ErrorReply>, Bytes)>;

fn plain(answer: Result<Answer, ErrorReply>) -> Option<Answers> {
    Some(vec![(answer, Bytes::new())])
}

pub(crate) fn refusal(code: ErrorCode, retry: Retry) -> ErrorReply {
    let message = ErrorText::with_code(Code::new(2199), &format!("{code:?}"));
    ErrorReply::new(code, &message, retry)
}

impl Node {
    fn requests_max(&self) -> u32 {
        match self.state.lock().unwrap().requests_max {
            0 => 256,
            max => max,
        }
    }

    async fn finishes(&self) {
        let mut finishing = self.state.lock().unwrap().finishing.subscribe();
        finishing.wait_for(|finishing| *finishing && self.id == 0).await.unwrap();
    }

    fn welcome(&self, version: u16) -> Welcome {
        let limits = ServerLimits {
            batch_bytes_max: 1 << 20,
            fetch_bytes_max: 1 << 24,
            requests_max: self.requests_max(),
        };
        let node = NodeId(self.id);
        let incarnation = Incarnation(1);
        let boot_epoch = BootEpoch(1);

        Welcome {
            version,
            cluster: CLUSTER,
            origin: Some(incarnation),
            node,
            incarnation,
            boot_epoch,
            limits,
        }
    }

    /// Returns `None` to close the connection instead.
    fn answer(&self, frame: &RequestFrame) -> Option<Answers> {
        match &frame.request {
            Request::Metadata { .. } => plain(Ok(Answer::Metadata(self.metadata()))),
            Request::Cluster => {
                let current = self.leads();
                let nodes = Default::default();
                let groups = Default::default();
                let zones = Default::default();
                let info = ClusterInfo { cluster: CLUSTER, current, nodes, groups, zones };
                plain(Ok(Answer::Cluster(Box::new(info))))
            }
            Request::Health(_) => {
                let node = NodeId(self.id);
                let current = self.leads();
                let loss_budget = LossBudget { before_unavailable: None, before_loss: None, zones: None };
                let level = Level::Degraded;
                let time = TimestampMs(0);
                let findings = vec![];
                let nodes = vec![];
                let groups = vec![];
                let health = Health { level, node, time, current, loss_budget, findings, nodes, groups };
                plain(Ok(Answer::Health(Box::new(health))))
            }
            Request::Events(_) => {
                plain(Ok(Answer::Events(EventPage { events: vec![], dropped: 0, current: self.leads() })))
            }
            Request::InitProducer => {
                let mut state = self.state.lock().unwrap();
                state.next_producer += 1;
                plain(Ok(Answer::Producer { id: ProducerId(state.next_producer), epoch: 0 }))
            }
            // Tests script each conflict as a fault.
            Request::Produce { .. } | Request::ProduceIf { .. } => self.produce(frame.payload.clone()),
            Request::Fetch(fetch) => self.fetch(fetch),
            Request::OffsetAt { at, any_replica, .. } => {
                let state = self.state.lock().unwrap();
                if let Some(refused) = self.not_leader(&state).filter(|_| !*any_replica) {
                    return Some(refused);
                }

                let end = if matches!(at, OffsetSpec::Latest | OffsetSpec::Stable) { state.end } else { 0 };
                plain(Ok(Answer::Offset { offset: Offset(end) }))
            }
            Request::CreateChannels { channels, .. } => plain(Ok(Answer::ChannelsCreated(
                channels.iter().map(|new| Err(not_created(&new.name))).collect(),
            ))),
            Request::DeleteChannel { .. }
            | Request::Trim { .. }
            | Request::NodeStatus { .. }
            | Request::ChainAt { .. }
            | Request::TransferLeader { .. }
            | Request::Copy { .. }
            | Request::Append(_)
            | Request::Archive
            | Request::Backup { .. }
            | Request::CopyKeys(_)
            | Request::Barrier { .. }
            | Request::Queues(_)
            | Request::Settings { .. }
            | Request::ConfigureChannel { .. }
            | Request::DrainNode { .. }
            | Request::ForgetNode { .. }
            | Request::Rebalance { .. }
            | Request::Balance(_)
            | Request::ClusterName { .. }
            | Request::Config(_)
            | Request::SetCursor { .. }
            | Request::Cursors { .. }
            | Request::KeepNode { .. }
            | Request::AddZone { .. }
            | Request::RemoveZone { .. }
            | Request::MoveVotes { .. }
            | Request::Verify { .. }
            | Request::Consumers(_)
            | Request::Access(_)
            | Request::Usage(_)
            | Request::Search(_)
            | Request::Mirror(_)
            | Request::Keys(_)
            | Request::Transactions(_)
            | Request::Echo { .. } => plain(Err(refusal(ErrorCode::Unsupported, Retry::Never))),
        }
    }

    fn leads(&self) -> bool {
        self.state.lock().unwrap().leader == self.id
    }

    fn metadata(&self) -> MetadataInfo {
        let mut state = self.state.lock().unwrap();
        state.looked += 1;
        let leader = NodeId(if state.stubborn && self.id == 0 { 0 } else { state.leader });
        let orphan = state.orphan;
        let batch_bytes_max = state.batch_bytes_max;
        drop(state);

        let replicas = vec![NodeId(0), NodeId(1), NodeId(2)];
        let partition =
            PartitionInfo { log: LOG, group: GroupId(1), leader: Some(leader), replicas: replicas.clone() };
        let log = LogId { partition: Partition(1), ..LOG };
        let second = PartitionInfo { log, group: GroupId(2), leader: None, replicas };
        let channel = ChannelInfo {
            name: CHANNEL.to_owned(),
            generation: Generation(1),
            uuid: ChannelUuid(1),
            state: ChannelState::Active,
            replicas: 3,
            segment_bytes: 1 << 20,
            batch_bytes_max,
            partitions: std::iter::once(partition).chain(orphan.then_some(second)).collect(),
        };
        MetadataInfo { cluster: CLUSTER, nodes: vec![], channels: vec![channel] }
    }

    fn not_leader(&self, state: &State) -> Option<Answers> {
        let stubborn = state.stubborn && self.id == 0;
        (state.leader != self.id && !stubborn).then(|| {
            let leader = Some(NodeId(state.leader));
            vec![(Err(refusal(ErrorCode::NotLeader { leader }, Retry::Leader)), Bytes::new())]
        })
    }

    fn produce(&self, payload: Bytes) -> Option<Answers> {
        let mut state = self.state.lock().unwrap();
        let answers = self.produced(&mut state, payload);
        self.grown.send_replace(state.end);
        answers
    }

    fn produced(&self, state: &mut State, payload: Bytes) -> Option<Answers> {
        state.produced += 1;
        if let Some(refused) = self.not_leader(state) {
            return Some(refused);
        }

        let batch = Batch::parse(payload, BatchLimits::CAP).unwrap();
        match state.faults.pop_front() {
            None => {
                if let Some(reply) = state.always.clone() {
                    return plain(Err(reply));
                }

                let answer = state.append(&batch);
                plain(answer)
            }
            Some(Fault::LoseAnswer) => {
                state.append(&batch).unwrap();
                None
            }
            Some(Fault::LoseRequest) => None,
            Some(Fault::Ignore) => Some(Vec::new()),
            Some(Fault::AnswerTwice) => {
                let answer = state.append(&batch);
                Some(vec![(answer.clone(), Bytes::new()), (answer, Bytes::new())])
            }
            Some(Fault::Refuse(reply)) => plain(Err(reply)),
            Some(Fault::DoneButUncertain) => {
                state.append(&batch).unwrap();
                plain(Err(refusal(ErrorCode::TimedOutMayHaveCommitted, Retry::MayHaveCommitted)))
            }
        }
    }

    fn fetch(&self, fetch: &FetchRequest) -> Option<Answers> {
        let mut state = self.state.lock().unwrap();
        state.fetched += 1;
        if !fetch.any_replica
            && let Some(refused) = self.not_leader(&state)
        {
            return Some(refused);
        }
        if state.damaged && self.id == 0 {
            let start = fetch.offset;
            let end = fetch.offset.plus(1);
            return plain(Err(refusal(ErrorCode::DamagedRange { start, end }, Retry::Never)));
        }

        let max_bytes = usize::try_from(fetch.max_bytes).unwrap();
        let mut payload = BytesMut::new();
        let mut next_offset = fetch.offset;
        for bytes in &state.batches {
            let batch = AnyBatch::parse(bytes.clone(), BatchLimits::CAP).unwrap();
            if batch.last_offset().unwrap() >= fetch.offset && payload.len() < max_bytes {
                payload.extend_from_slice(bytes);
                next_offset = batch.last_offset().unwrap().plus(1);
            }
        }

        if std::mem::take(&mut state.corrupt_fetch) {
            let last = payload.len() - 1;
            payload[last] ^= 1;
        }

        let fetched = Answer::Fetched {
            high_watermark: Offset(state.end),
            last_stable_offset: Offset(state.end),
            log_start: Offset(0),
            next_offset,
            compacted_to: Offset(0),
        };
        Some(vec![(Ok(fetched), payload.freeze())])
    }
}

impl State {
    /// Follows the rules for idempotent producers.
    fn append(&mut self, batch: &Batch) -> Result<Answer, ErrorReply> {
        let stamp = batch.producer().unwrap();
        let count = i32::try_from(batch.count()).unwrap();
        let range = (stamp.first_sequence, stamp.first_sequence + count - 1);
        let window = self.producers.entry(stamp.id).or_default();
        if let Some((.., base)) = window.iter().find(|(first, last, _)| (*first, *last) == range) {
            return Ok(produced(*base, batch, true));
        }
        if window.is_empty() && range.0 != 0 {
            return Err(refusal(ErrorCode::UnknownProducer, Retry::Never));
        }

        if window.back().is_some_and(|(_, last, _)| last + 1 != range.0) {
            return Err(refusal(ErrorCode::OutOfOrderSequence, Retry::Never));
        }

        let base = self.end;
        window.push_back((range.0, range.1, base));
        window.drain(..window.len().saturating_sub(5));
        self.end += u64::from(batch.count());
        self.batches.push(batch.stamped_bytes(Offset(base), LeaderEpoch(1)));
        if self.move_at.is_some_and(|at| self.end >= at) {
            self.leader = 1;
            self.move_at = None;
        }
        Ok(produced(base, batch, false))
    }
}

fn produced(base: u64, batch: &Batch, duplicate: bool) -> Answer {
    Answer::Produced {
        base_offset: Offset(base),
        last_offset: Offset(base + u64::from(batch.count()) - 1),
        chain: Chain(0),
        append_time: TimestampMs(1),
        duplicate,
    }
}

/// Why the fake creates no channel of this name.
fn not_created(name: &str) -> ErrorReply {
    match name {
        "being-deleted" => refusal(ErrorCode::NotReady, Retry::Here { after_ms: 1 }),
        "unknown-outcome" => refusal(ErrorCode::TimedOutMayHaveCommitted, Retry::MayHaveCommitted),
        _ => refusal(ErrorCode::ChannelExists, Retry::Never),
    }
}
