//! Nodes that join and leave, and guests: what each may do.

use super::*;

/// A directory that lists all `members` with the incarnations of [`start`], at entry `index`.
fn directory(index: u64, members: &[(u64, SocketAddr)], named: bool) -> Directory {
    let known = |node: u64, address: SocketAddr| {
        let Identity { incarnation, boot_epoch, .. } = hello(node, 1);
        let seen = NodeStart { incarnation, boot_epoch, session: node + 1000 };
        KnownNode { address: Some(address.into()), registration: KnownIncarnation::Bound(seen) }
    };
    Directory {
        origin: None,
        index: RaftIndex(index),
        named_at: RaftIndex(if named { index } else { 0 }),
        nodes: members.iter().map(|(node, address)| (NodeId(*node), known(*node, *address))).collect(),
        ..Directory::default()
    }
}

/// Waits until `node` is connected to `peer` as a member, or as a guest.
async fn stands(node: &TestNode, peer: u64, member: bool) {
    let reached = || node.transport.reachable();
    eventually_async("the standing that was asked for", async || {
        reached().iter().any(|(hello, is)| hello.node == NodeId(peer) && *is == member)
    })
    .await;
}

/// An unknown node connects. It may send RPCs, but messages are dropped in both directions, and it
/// cannot fetch data. After the catalogue lists it, the same connection carries messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_may_send_rpcs_and_becomes_a_member_once_registered() {
    let authority = Authority::create(CLUSTER).unwrap();
    let [zero_at, nine_at] = free_addresses::<2>();
    let mut zero = start(&authority, hello(0, 1), &[zero_at]);
    zero.transport.know(directory(10, &[(0, zero_at)], true));

    let nine = {
        let peers = BTreeMap::from([(NodeId(0), zero_at.into()), (NodeId(9), nine_at.into())]);
        let config = TransportConfig { peers, ..config(credentials(&authority, 9), hello(9, 1), nine_at) };
        start_config(config, Arc::new(NoBulk))
    };
    stands(&zero, 9, false).await;

    // Each node records the connection by itself.
    eventually_async("the guest is connected", async || !nine.transport.reachable().is_empty()).await;
    assert_eq!(nine.transport.ask(NodeId(0), Bytes::from_static(b"who leads?")).await.unwrap(), "who leads?");

    let fetched =
        nine.transport.shared.fetch(NodeId(0), Bytes::from_static(b"1"), 0).await.unwrap_err().to_string();
    assert!(fetched.contains("E1323"), "{fetched}");
    assert_eq!(
        zero.transport.send(NodeId(9), Lane::Control, GROUP, Bytes::new().into()),
        Err(DropReason::Guest)
    );

    nine.transport.send(NodeId(0), Lane::Control, GROUP, Bytes::from_static(b"vote for me").into()).unwrap();
    eventually_async("both messages are dropped", async || {
        zero.transport.metrics().dropped_guest().get() >= 2
    })
    .await;
    assert!(zero.events.try_recv().is_err(), "nothing of a guest is told");

    zero.transport.know(directory(11, &[(0, zero_at), (9, nine_at)], true));
    assert_eq!(zero.up().await, hello(9, 1));
    nine.transport.send(NodeId(0), Lane::Control, GROUP, Bytes::from_static(b"now").into()).unwrap();
    assert_eq!(zero.message().await.2, "now");
}

/// A member that the catalogue removes is reported as down, and is a guest from then on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_removed_becomes_a_guest() {
    let authority = Authority::create(CLUSTER).unwrap();
    let (mut zero, one) = pair(&authority).await;
    let addresses = [&zero, &one].map(|node| node.transport.shared.endpoint.local_addr().unwrap());
    let mut known = directory(10, &[(0, addresses[0]), (1, addresses[1])], true);
    known.nodes.get_mut(&NodeId(1)).unwrap().registration =
        KnownIncarnation::Removed(hello(1, 1).incarnation);
    zero.transport.know(known);
    assert!(matches!(zero.next().await, Event::Down(NodeId(1), cause) if cause.starts_with("E1320")));
    stands(&zero, 1, false).await;
}

/// The catalogue has a new address for a node, and the node is dialled there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_moved_is_dialled_at_its_new_address() {
    let authority = Authority::create(CLUSTER).unwrap();
    let [zero_at, before, after, nowhere] = free_addresses::<4>();
    let mut zero = start(&authority, hello(0, 1), &[zero_at, before]);
    let _one = start(&authority, hello(1, 1), &[nowhere, after]);
    zero.transport.know(directory(10, &[(0, zero_at), (1, after)], true));
    assert_eq!(zero.up().await, hello(1, 1));
}

/// Regression: two of three nodes were wiped and bootstrapped again with the same authority, and
/// the third one returned. That made two clusters with one cluster id. They must not connect, and
/// each error must name both.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_different_cluster_origins_do_not_connect_and_report_both() {
    let authority = Authority::create(CLUSTER).unwrap();
    let (mut zero, one) = pair(&authority).await;
    let ours = Incarnation(0xaa);
    let theirs = Incarnation(0xbb);
    let founded = |origin| Directory { origin: Some(origin), index: RaftIndex(5), ..Directory::default() };
    one.transport.know(founded(theirs));
    zero.transport.know(founded(ours));
    one.transport.introduce_anew();
    while !matches!(zero.next().await, Event::Down(NodeId(1), _)) {}

    let address = one.transport.shared.endpoint.local_addr().unwrap();
    let text = eventually_async("a refusal because of the origin", async || {
        let target = Arc::new(resolve::DialTarget::new(address.into()));
        let dialled = handshake::dial(&zero.transport.shared, NodeId(1), &[target]).await;
        let text = dialled.err().map(|error| error.to_string()).unwrap_or_default();
        if text.contains("E1321") { Ok(text) } else { Err(text) }
    })
    .await;
    assert!(text.contains(&ours.to_string()) && text.contains(&theirs.to_string()), "{text}");
    assert_eq!(zero.transport.connected(), []);
}
