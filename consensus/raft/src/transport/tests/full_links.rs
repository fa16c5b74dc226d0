//! Links that carry less than a node wants to send.

use tidelog_wire::lengths::wide;
use tidelog_wire::limits::MIB;
use tokio::time::{MissedTickBehavior, interval};

use super::*;

/// Forwards the datagrams between `near` and `far`, at most one in a millisecond towards `far`. The buffer of its socket
/// is the queue of this link.
async fn slow_link(socket: tokio::net::UdpSocket, near: SocketAddr, far: SocketAddr) {
    let mut turns = interval(Duration::from_millis(1));
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut datagram = vec![0; 65_536];
    while let Ok((length, from)) = socket.recv_from(&mut datagram).await {
        let to = if from == far { near } else { far };
        if to == far {
            turns.tick().await;
        }
        drop(socket.send_to(&datagram[..length], to).await);
    }
}

/// Serves a mebibyte of zeros for each request.
struct Zeros;

impl BulkSource for Zeros {
    fn open(&self, _: NodeId, _: Bytes) -> Result<Box<dyn BulkObject>, ServeError> {
        Ok(Box::new(Self))
    }
}

impl BulkObject for Zeros {
    fn total(&self) -> u64 {
        1 << 20
    }

    fn read(&mut self, _: u64, bytes_max: usize) -> std::io::Result<Bytes> {
        Ok(vec![0; bytes_max].into())
    }
}

/// The appends of [`GROUP`] that wait for the link, each of a mebibyte.
const APPENDS: usize = 32;

/// Two nodes whose link from node 0 to node 1 is slow, and full of [`APPENDS`]. They exceed the limit of the queue.
async fn full_pair() -> (TestNode, TestNode) {
    let authority = Authority::create(CLUSTER).unwrap();
    let [near, far, link, nowhere] = free_addresses();
    tokio::spawn(slow_link(tokio::net::UdpSocket::bind(link).await.unwrap(), near, far));

    let tuning = TransportTuning { queue_bytes_max: (APPENDS - 1) * MIB + MIB / 2, ..long_timeouts() };
    let mut zero =
        start_with(credentials(&authority, 0), hello(0, 1), &[near, link], Arc::new(Zeros), tuning);
    let mut one = start(&authority, hello(1, 1), &[nowhere, far]);
    zero.up().await;
    one.up().await;

    let entries = Bytes::from(vec![7; MIB]);
    for _ in 0..APPENDS {
        zero.transport.send(NodeId(1), Lane::Append, GROUP, entries.clone().into()).unwrap();
    }
    (zero, one)
}

fn assert_most_appends_still_wait(receiver: &TestNode) {
    let arrived = receiver.transport.metrics().frames_received.get();
    assert!(arrived < wide(APPENDS / 2), "it has waited for {arrived} of {APPENDS} appends");
}

/// Regression: while one producer filled a link, no transaction committed, and the verdict said "no leader". RPCs had
/// a lower priority than appends, and the priorities of quinn 0.11 are strict.
#[tokio::test]
async fn requests_and_responses_do_not_wait_for_the_appends_that_fill_a_link() {
    let (zero, mut one) = full_pair().await;
    one.message().await;

    let request = Bytes::from_static(b"permit");
    assert_eq!(zero.transport.ask(NodeId(1), request.clone()).await.unwrap(), request);
    assert_eq!(one.transport.ask(NodeId(0), request.clone()).await.unwrap(), request);

    assert_most_appends_still_wait(&one);
}

/// Regression: all groups shared one stream. Beside an import, a small append of another group took 650 ms instead of 4.
#[tokio::test]
async fn a_quiet_group_does_not_wait_for_one_that_fills_the_link_and_the_queue() {
    let (zero, mut one) = full_pair().await;

    let send = |group| zero.transport.send(NodeId(1), Lane::Append, group, numbered(1).into());
    assert_eq!(send(GROUP), Err(DropReason::Full));
    assert_eq!(send(GroupId(4)), Ok(()));
    while one.message().await.2 != numbered(1) {}

    assert_most_appends_still_wait(&one);
}

/// Regression: transfers had the lowest priority, so a replica behind a full link never got its snapshot.
#[tokio::test]
async fn a_transfer_gets_its_share_of_a_full_link() {
    let (_zero, mut one) = full_pair().await;
    one.message().await;

    let mut transfer = one.transport.fetch(NodeId(0), Bytes::new(), 0).await.unwrap();
    while transfer.next().await.unwrap().is_some() {}

    assert_most_appends_still_wait(&one);
}

/// quinn takes all of these messages at once. They would fill the window of the connection if they no longer counted.
#[tokio::test]
async fn a_message_counts_for_the_limit_until_the_peer_has_it() {
    let (zero, mut one) = full_pair().await;
    let send = || zero.transport.send(NodeId(1), Lane::Append, GROUP, Bytes::from(vec![7; MIB]).into());
    one.message().await;

    let accepted = (0..APPENDS).filter(|_| send().is_ok()).count();
    assert!(accepted < APPENDS / 2, "{accepted} more appends were accepted");
    eventually_async("the link has made space", async || send().is_ok()).await;
}
