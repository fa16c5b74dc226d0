//! Links that carry less than a node wants to send.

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

/// Two nodes whose link from node 0 to node 1 is slow.
async fn slow_pair(authority: &Authority) -> (TestNode, TestNode) {
    let [near, far, link, nowhere] = free_addresses();
    tokio::spawn(slow_link(tokio::net::UdpSocket::bind(link).await.unwrap(), near, far));
    let mut zero = start(authority, hello(0, 1), &[near, link]);
    let mut one = start(authority, hello(1, 1), &[nowhere, far]);
    zero.up().await;
    one.up().await;
    (zero, one)
}

/// Regression: while one producer filled a link, no transaction committed, and the verdict said "no leader". RPCs had
/// a lower priority than appends, and the priorities of quinn 0.11 are strict.
#[tokio::test]
async fn requests_and_responses_do_not_wait_for_the_appends_that_fill_a_link() {
    const APPENDS: u64 = 32;
    let (zero, mut one) = slow_pair(&Authority::create(CLUSTER).unwrap()).await;
    let entries = Bytes::from(vec![7; MIB]);
    for _ in 0..APPENDS {
        zero.transport.send(NodeId(1), Lane::Append, GROUP, entries.clone().into()).unwrap();
    }
    one.message().await;

    let request = Bytes::from_static(b"permit");
    assert_eq!(zero.transport.ask(NodeId(1), request.clone()).await.unwrap(), request);
    assert_eq!(one.transport.ask(NodeId(0), request.clone()).await.unwrap(), request);

    let arrived = one.transport.metrics().frames_received.get();
    assert!(arrived < APPENDS / 2, "the RPCs have waited for {arrived} of {APPENDS} appends");
}
