use std::sync::Mutex;

use raft::eraftpb::Message;
use tidelog_consensus::core::{ExportRequest, Lane, SnapshotFetch};
use tidelog_state::outcome::Outcome;
use tidelog_testkit::eventually_async;
use tidelog_wire::ids::NodeId;

use super::super::deferred::after;
use super::super::inbox::BURST_MIN;
use super::*;
use crate::runtime::TokioExecutor;

/// Records the order of events.
#[derive(Default)]
struct Order(Mutex<Vec<&'static str>>);

impl Order {
    fn note(&self, what: &'static str) {
        self.0.lock().unwrap().push(what);
    }
}

impl Peers for Order {
    fn send(
        &self,
        _to: NodeId,
        _lane: Lane,
        _group: GroupId,
        _message: tidelog_consensus::transport::Pieces,
    ) {
        self.note("notice");
    }

    fn fetch(&self, _fetch: SnapshotFetch) {}

    fn abandon(&self, _group: GroupId) {}

    fn export(&self, _request: ExportRequest) {}
}

/// Regression: the leader sent commit notices to its followers before it answered the proposer. On
/// two processors, the followers then took the leader's processor, and the answer waited until both
/// had applied the entry.
#[tokio::test]
async fn answers_leave_before_commit_notices() {
    let order = Arc::new(Order::default());
    // An answer passes through several tasks, and each wakes the next: the client's, its
    // connection's.
    let answering = Arc::clone(&order);
    let answered = tokio::spawn(async move {
        let next = async move { tokio::spawn(async move { answering.note("answer") }).await };
        tokio::spawn(next).await.unwrap().unwrap();
    });
    let message = Message { msg_type: MessageType::MsgAppend, ..Message::default() };
    let notice = OutgoingMessage { to: NodeId(1), lane: Lane::Append, group: GroupId(1), message };

    assert!(is_notice(&notice));
    let peers: Arc<dyn Peers> = Arc::<Order>::clone(&order);
    after(
        &TokioExecutor::current(),
        DeferredWork { apply: None, last: Some(FinalWork { writer: None, notices: vec![notice], peers }) },
    );
    answered.await.unwrap();
    eventually_async("the answer and the notice", async || order.0.lock().unwrap().len() >= 2).await;
    assert_eq!(*order.0.lock().unwrap(), ["answer", "notice"]);
}

/// Regression: the log writer woke 64 callers one by one. The first response left before the second
/// caller was awake, and every second sync had one record.
#[tokio::test]
async fn the_callers_of_one_write_wake_together() {
    let inbox = Inbox::new(Arc::new(TokioExecutor::current()));
    let waiters = Arc::new(Waiters::default());
    let (first, mut first_reply) = waiters.enter(1, None);
    let (second, mut second_reply) = waiters.enter(1, None);
    let outcomes = [first, second].map(|token| (token, Outcome::ProducersExpired)).to_vec();
    std::thread::scope(|scope| scope.spawn(|| inbox.answer(&waiters, outcomes)).join()).unwrap();
    assert!(first_reply.try_recv().is_err(), "the thread leaves it to a task");
    first_reply.await.unwrap();
    assert!(second_reply.try_recv().is_ok());
}

/// Regression: 64 requests of 1 KiB need two packets. The last seven requests always took a sync of their
/// own.
#[tokio::test]
async fn requests_that_the_network_reads_a_moment_later_join_their_burst() {
    for (queued, together) in [(BURST_MIN, BURST_MIN + 1), (1, 1)] {
        let inbox = Arc::new(Inbox::new(Arc::new(TokioExecutor::current())));
        (0..queued).for_each(|_| inbox.queue.put(Input::Tick));
        let late = Arc::clone(&inbox);
        tokio::spawn(async move { late.queue.put(Input::Tick) });
        inbox.rest_of_burst().await;
        assert_eq!(inbox.taken().len(), together, "a single request does not wait");
    }
}

/// The log writer is woken even if the task for that never runs. Otherwise its inputs would wait
/// forever.
#[test]
fn the_log_writer_is_woken_although_the_runtime_ends() {
    let (writer, inputs) = WriterSender::new();
    writer.put(WriterInput::Persist(tidelog_consensus::core::PersistTask {
        ahead: Vec::new(),
        number: 1,
        writes: Vec::new(),
        votes: Vec::new(),
        sync: true,
    }));

    let peers: Arc<dyn Peers> = Arc::new(Order::default());
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let entered = runtime.enter();
    after(
        &TokioExecutor::current(),
        DeferredWork {
            apply: None,
            last: Some(FinalWork { writer: Some(writer), notices: Vec::new(), peers }),
        },
    );
    drop(entered);
    assert!(!inputs.is_woken(), "no task has run");
    drop(runtime);
    assert!(inputs.is_woken());
}
