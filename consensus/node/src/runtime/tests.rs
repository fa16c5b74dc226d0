//! Three raft threads with their log writers, connected in memory. Their raft logs can block.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::{Sender, bounded, unbounded};
use protobuf::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};
use tidelog_consensus::core::{
    CheckpointFacts, CoreConfig, CoreLimits, ExportRequest, GroupStatus, Input, Lane, Members, NodeCore,
    ReplicaStart, Role, SnapshotFetch, Ticks,
};
use tidelog_consensus::raft_log::{GroupLog, GroupWrite, RaftLog, RaftLogError, SimLog, SimLogOptions};
use tidelog_consensus::votes::Votes;
use tidelog_engine::directory::{Clock, SystemClock};
use tidelog_engine::replica::EntryId;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_state::command::routed_log;
use tidelog_state::machine::Catalogue;
use tidelog_state::machine::LogReaders;
use tidelog_wire::ids::{BootEpoch, GroupId, NodeId, RaftIndex, ReplicaId, Term, TimestampMs};

use super::executor::run;
use super::fatal::FatalHook;
use super::one_node::executor;
use super::threads::apply_queue::{ApplyInput, ApplyQueue};
use super::threads::bundler::Bundler;
use super::threads::deferred::Peers;
use super::threads::inbox::Inbox;
use super::threads::log_reader::LogReader;
use super::threads::published::PublishedState;
use super::threads::raft_thread::{RaftLoop, RaftThread};
use super::threads::waiters::Waiters;
use super::threads::writer::Writer;
use super::threads::writer_queue::WriterSender;
use crate::metrics::NodeMetrics;

const GROUP: GroupId = GroupId(1);
const TIMEOUT: Duration = Duration::from_secs(120);
const TICK: Duration = Duration::from_millis(10);

/// The time of all nodes. No node is more than two ticks ahead of the slowest one, so a thread that
/// waits for a processor causes no election.
#[derive(Debug, Default)]
struct SharedTime {
    system: SystemClock,
    nodes: Mutex<[Duration; 3]>,
}

#[derive(Debug)]
struct NodeClock {
    time: Arc<SharedTime>,
    node: usize,
}

impl Clock for NodeClock {
    fn now(&self) -> Duration {
        let mut nodes = self.time.nodes.lock().unwrap();
        let slowest = nodes.iter().min().copied().unwrap_or_default();
        let now = self.time.system.now().min(slowest + 2 * TICK).max(nodes[self.node]);
        nodes[self.node] = now;
        now
    }

    fn wall(&self) -> TimestampMs {
        self.time.system.wall()
    }
}

/// A raft log whose writes can block or fail.
#[derive(Debug)]
struct SlowLog {
    log: SimLog,
    held: Mutex<bool>,
    changed: Condvar,
    fails: Mutex<bool>,
    full: Mutex<bool>,
}

impl SlowLog {
    fn hold(&self, held: bool) {
        *self.held.lock().unwrap() = held;
        self.changed.notify_all();
    }
}

impl RaftLog for SlowLog {
    fn write(&self, writes: &[GroupWrite], sync: bool) -> Result<(), RaftLogError> {
        drop(self.changed.wait_while(self.held.lock().unwrap(), |held| *held).unwrap());
        if *self.fails.lock().unwrap() {
            let source = std::io::Error::other("gone");
            return Err(RaftLogError::Io { path: "raft".into(), action: "write a batch", source });
        }
        if *self.full.lock().unwrap() {
            let source = std::io::ErrorKind::StorageFull.into();
            return Err(RaftLogError::Full { path: "raft".into(), source });
        }
        self.log.write(writes, sync)
    }

    fn load(&self, group: GroupId) -> Result<GroupLog, RaftLogError> {
        self.log.load(group)
    }

    fn entries(
        &self,
        group: GroupId,
        low: RaftIndex,
        high: RaftIndex,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, RaftLogError> {
        self.log.entries(group, low, high, bytes_max)
    }

    fn compact(&self, group: GroupId, first_kept: RaftIndex) -> Result<(), RaftLogError> {
        self.log.compact(group, first_kept)
    }

    fn purge(&self) -> Result<Vec<GroupId>, RaftLogError> {
        self.log.purge()
    }

    fn groups(&self) -> Vec<GroupId> {
        self.log.groups()
    }

    fn disk_bytes(&self) -> u64 {
        self.log.disk_bytes()
    }
}

/// The network: puts each message into the inbox of its receiver.
#[derive(Default)]
struct Wires {
    inboxes: OnceLock<Vec<Arc<Inbox>>>,
    heartbeats: AtomicU64,
}

struct Wire {
    from: NodeId,
    wires: Arc<Wires>,
}

impl Peers for Wire {
    fn send(&self, to: NodeId, _lane: Lane, group: GroupId, message: tidelog_consensus::transport::Pieces) {
        let message = Message::parse_from_carllerche_bytes(&message.joined()).unwrap();
        if message.msg_type == MessageType::MsgHeartbeat {
            self.wires.heartbeats.fetch_add(1, Ordering::Relaxed);
        }

        let Some(inboxes) = self.wires.inboxes.get() else { return };
        let inbox = &inboxes[usize::try_from(to.get()).unwrap()];
        let input = Input::Message { from: self.from, group, message: Box::new(message) };
        inbox.push_input(input);
    }

    fn fetch(&self, _fetch: SnapshotFetch) {}

    fn abandon(&self, _group: GroupId) {}

    fn export(&self, _request: ExportRequest) {}
}

struct TestNode {
    log: Arc<SlowLog>,
    inbox: Arc<Inbox>,
    apply: Arc<ApplyQueue>,
    ending: Sender<Infallible>,
    published: Arc<PublishedState>,
    ended: Arc<Mutex<Vec<String>>>,
    threads: Vec<JoinHandle<()>>,
}

impl TestNode {
    fn start(number: u64, wires: &Arc<Wires>, time: &Arc<SharedTime>) -> Self {
        let disk = SimDisk::new(number);
        let storage = disk.storage();
        storage.create_dir("/data".as_ref()).unwrap();

        let log =
            SimLog::open(Arc::clone(&storage), "/data/raft".as_ref(), SimLogOptions::default()).unwrap();
        let log = Arc::new(SlowLog {
            log,
            held: Mutex::default(),
            changed: Condvar::new(),
            fails: Mutex::default(),
            full: Mutex::default(),
        });

        let (votes, _) = Votes::open(storage.as_ref(), "/data".as_ref()).unwrap();
        let catalogue = Arc::new(Catalogue::genesis(&[GROUP], &[0, 1, 2].map(NodeId)));
        let published = Arc::new(PublishedState::new(catalogue, Vec::new()));
        let inbox = Arc::new(Inbox::new(executor()));
        let (writer, inputs) = WriterSender::new();
        let apply = Arc::new(ApplyQueue::new());
        let (log_reader, reads) = unbounded();
        let (end, ending) = bounded(0);
        let metrics = Arc::new(NodeMetrics::default());
        let ended: Arc<Mutex<Vec<String>>> = Arc::default();
        let says = Arc::clone(&ended);
        let raft_log: Arc<dyn RaftLog> = Arc::<SlowLog>::clone(&log);
        let mut writing = Writer {
            inputs,
            ending: ending.clone(),
            raft_log: Arc::clone(&raft_log),
            votes,
            raft: Arc::clone(&inbox),
            metrics: Arc::clone(&metrics),
            fatal: FatalHook::new(move |message| says.lock().unwrap().push(message.to_owned())),
            refused: None,
            segments: None,
            delayed: None,
        };

        let mut reading =
            LogReader { reads, ending, raft_log: Arc::clone(&raft_log), raft: Arc::clone(&inbox) };
        let raft = RaftThread {
            core: core(number, &raft_log),
            bundler: Bundler::new(LogReaders::default(), Arc::default(), &CoreLimits::default()),
            inbox: Arc::clone(&inbox),
            writer,
            apply: Arc::clone(&apply),
            checkpointer: unbounded().0,
            log_reader,
            peers: Arc::new(Wire { from: NodeId(number), wires: Arc::clone(wires) }),
            waiters: Arc::new(Waiters::default()),
            published: Arc::clone(&published),
            metrics,
            clock: Arc::new(NodeClock { time: Arc::clone(time), node: usize::try_from(number).unwrap() }),
            tick: TICK,
            observer: None,
            installs: VecDeque::new(),
            settling: BTreeSet::new(),
        };

        let applied = (Arc::clone(&apply), Arc::clone(&inbox));
        let threads = vec![
            std::thread::spawn(move || run(&mut writing)),
            std::thread::spawn(move || run(&mut reading)),
            std::thread::spawn(move || run(&mut RaftLoop::new(raft))),
            std::thread::spawn(move || apply_nothing(&applied.0, &applied.1)),
        ];
        Self { log, inbox, apply, ending: end, published, ended, threads }
    }

    fn status(&self) -> Option<GroupStatus> {
        self.published.status(GROUP).map(|status| status.as_ref().clone())
    }

    fn end(self) {
        self.log.hold(false);
        self.inbox.close();
        drop(self.ending);
        self.apply.close();
        for thread in self.threads {
            thread.join().unwrap();
        }
    }
}

fn core(number: u64, raft_log: &Arc<dyn RaftLog>) -> NodeCore {
    let first = EntryId { index: RaftIndex(1), term: Term(1) };
    let checkpoint = CheckpointFacts {
        applied: first,
        last_durable: first,
        members: Members::of_voters((0..3).map(|node| (ReplicaId(node + 1), NodeId(node))).collect()),
    };
    let replica = ReplicaId(number + 1);
    let start = ReplicaStart { group: GROUP, replica, checkpoint, log: GroupLog::default(), vote: None };
    let config = CoreConfig {
        boot: BootEpoch(1),
        groups: vec![start],
        // The tests watch what a leader does all the time, so no group may hibernate.
        ticks: Ticks { hibernate_after: u32::MAX, ..Ticks::default() },
        limits: CoreLimits::default(),
        seed: number,
        routed_log,
    };
    NodeCore::new(config, raft_log).unwrap()
}

/// Reports all committed entries as applied, without applying them.
fn apply_nothing(queue: &ApplyQueue, raft: &Arc<Inbox>) {
    while !queue.has_ended() {
        queue.wait(TIMEOUT);
        for input in queue.taken() {
            if let ApplyInput::Apply(task) = input {
                let index = task.entries.last().unwrap().index;
                raft.push_input(Input::Applied { group: task.group, index });
            }
        }
    }
}

fn start_three() -> (Vec<TestNode>, Arc<Wires>) {
    let wires = Arc::new(Wires::default());
    let time = Arc::<SharedTime>::default();
    let nodes: Vec<_> = (0..3).map(|number| TestNode::start(number, &wires, &time)).collect();
    wires.inboxes.set(nodes.iter().map(|node| Arc::clone(&node.inbox)).collect()).unwrap();
    (nodes, wires)
}

/// Waits until `found` returns a value for the published statuses, and returns that value.
async fn until<T>(
    nodes: &[TestNode],
    mut found: impl FnMut(&BTreeMap<usize, GroupStatus>) -> Option<T>,
) -> T {
    let mut shown = nodes[0].published.statuses.subscribe();
    let wait = async {
        loop {
            let statuses =
                nodes.iter().enumerate().filter_map(|(number, node)| Some((number, node.status()?)));
            if let Some(found) = found(&statuses.collect()) {
                return found;
            }
            // The condition may depend on something that changes no status.
            drop(tokio::time::timeout(Duration::from_millis(10), shown.changed()).await);
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.expect("the condition comes true")
}

fn leader(statuses: &BTreeMap<usize, GroupStatus>) -> Option<(usize, Term)> {
    let mut leading = statuses.iter().filter(|(_, status)| status.role == Role::Leader && status.serves);
    leading.next().map(|(number, status)| (*number, status.term))
}

/// The disk of a leader blocks for many election timeouts. Its heartbeats continue, so no other
/// node becomes leader.
#[tokio::test]
async fn a_leader_with_a_blocked_disk_continues_its_heartbeats() {
    let (nodes, wires) = start_three();
    let (number, term) = until(&nodes, leader).await;
    nodes[number].log.hold(true);

    // Two followers, a heartbeat each every 2 ticks: 200 of them are some 8 of the longest timeouts.
    let enough = wires.heartbeats.load(Ordering::Relaxed) + 200;
    until(&nodes, |_| (wires.heartbeats.load(Ordering::Relaxed) >= enough).then_some(())).await;

    let status = nodes[number].status().unwrap();
    assert_eq!((status.role, status.term), (Role::Leader, term));
    for node in nodes {
        node.end();
    }
}

/// A full disk delays acknowledgements of the node, but does not end it. Writes continue once there
/// is free space.
#[tokio::test]
async fn writes_continue_after_a_full_disk() {
    let (nodes, _) = start_three();
    let (number, _) = until(&nodes, leader).await;
    *nodes[number].log.full.lock().unwrap() = true;

    let entry = tidelog_consensus::core::Proposal { context: Bytes::new(), data: Bytes::from_static(b"x") };
    let proposal = Input::Propose { group: GROUP, token: tidelog_consensus::core::Token(1), entry };
    nodes[number].inbox.offer_input(proposal, 1).unwrap();

    // The two others are a quorum: the entry is committed, though it is not durable here.
    let committed = until(&nodes, |statuses| {
        let status = &statuses[&number];
        (status.committed > status.durable.index).then_some(status.committed)
    });
    let committed = committed.await;
    *nodes[number].log.full.lock().unwrap() = false;
    until(&nodes, |statuses| (statuses[&number].durable.index >= committed).then_some(())).await;
    assert!(nodes[number].ended.lock().unwrap().is_empty());
    for node in nodes {
        node.end();
    }
}

/// If the raft log cannot be written, the process ends, because the content on disk is unknown.
#[tokio::test]
async fn a_failed_write_of_the_raft_log_is_fatal() {
    let (nodes, _) = start_three();
    let (number, _) = until(&nodes, leader).await;
    *nodes[number].log.fails.lock().unwrap() = true;

    let entry = tidelog_consensus::core::Proposal { context: Bytes::new(), data: Bytes::from_static(b"x") };
    let proposal = Input::Propose { group: GROUP, token: tidelog_consensus::core::Token(1), entry };
    nodes[number].inbox.offer_input(proposal, 1).unwrap();
    until(&nodes, |_| nodes[number].ended.lock().unwrap().first().cloned())
        .await
        .strip_prefix("E1101 ")
        .expect("the message carries its code");
    for node in nodes {
        node.end();
    }
}
