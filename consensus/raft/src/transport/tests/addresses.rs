//! Addresses of nodes: every known address is dialled, and host names are resolved each time.

use std::collections::VecDeque;
use std::io;
use std::sync::Mutex;

use tidelog_wire::address::{Address, HostName};
use tidelog_wire::ids::TimestampMs;
use tokio::sync::watch;

use super::super::resolve::DialTarget;
use super::super::shared::HANDSHAKES_MAX;
use super::*;
use crate::metrics::Counter;

/// Returns these results one after the other. Further lookups never end.
#[derive(Debug, Default)]
struct Script {
    answers: Mutex<VecDeque<io::Result<Vec<SocketAddr>>>>,
    asked: Counter,
}

impl Script {
    fn of(answers: impl IntoIterator<Item = io::Result<Vec<SocketAddr>>>) -> Arc<Self> {
        Arc::new(Self { answers: Mutex::new(answers.into_iter().collect()), asked: Counter::default() })
    }
}

impl Resolver for Script {
    fn lookup(&self, _: &HostName, _: u16) -> Lookup {
        self.asked.inc();
        let answer = self.answers.lock().unwrap().pop_front();
        Box::pin(async move {
            match answer {
                Some(answer) => answer,
                None => std::future::pending().await,
            }
        })
    }
}

/// Lookups wait until the test has set the address.
#[derive(Debug, Default)]
struct BlockedResolver(watch::Sender<Option<SocketAddr>>);

impl Resolver for BlockedResolver {
    fn lookup(&self, _: &HostName, _: u16) -> Lookup {
        let mut address = self.0.subscribe();
        Box::pin(async move {
            let found = *address.wait_for(Option::is_some).await.map_err(io::Error::other)?;
            Ok(found.into_iter().collect())
        })
    }
}

fn unknown_name() -> io::Result<Vec<SocketAddr>> {
    Err(io::ErrorKind::NotFound.into())
}

fn start_at(
    authority: &Authority,
    node: u64,
    listen: SocketAddr,
    peers: BTreeMap<NodeId, Address>,
    resolver: Arc<dyn Resolver>,
) -> TestNode {
    let config =
        TransportConfig { resolver, peers, ..config(credentials(authority, node), hello(node, 1), listen) };
    start_config(config, Arc::new(NoBulk))
}

fn remembers(node: u64, address: Address) -> Directory {
    let known = KnownNode { address: Some(address), registration: KnownIncarnation::Unbound };
    Directory { index: RaftIndex(7), nodes: BTreeMap::from([(NodeId(node), known)]), ..Directory::default() }
}

/// Regression: all machines of a cluster returned with new addresses, and all configurations had
/// them. But the nodes dialled the addresses in the catalogue, and never connected again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_all_moved_connect_at_their_configured_addresses() {
    let authority = Authority::create(CLUSTER).unwrap();
    let [zero_at, one_at, before] = free_addresses::<3>();
    let peers = BTreeMap::from([(NodeId(1), one_at.into())]);
    let mut zero = start_at(&authority, 0, zero_at, peers, Arc::new(SystemResolver));
    zero.transport.know(remembers(1, before.into()));
    let _one = start_at(&authority, 1, one_at, BTreeMap::new(), Arc::new(SystemResolver));
    assert_eq!(zero.up().await, hello(1, 1));
}

/// Regression: a restarted pod had a new IP address, but peers could be configured by IP address
/// only.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_name_is_looked_up_again_for_each_attempt() {
    let authority = Authority::create(CLUSTER).unwrap();
    let [zero_at, one_at, other_at] = free_addresses::<3>();
    let _one = start_at(&authority, 1, one_at, BTreeMap::new(), Arc::new(SystemResolver));
    let _other = start_at(&authority, 2, other_at, BTreeMap::new(), Arc::new(SystemResolver));
    let ipv6 = SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, one_at.port()));

    // The name is unknown at first. Then it has the address of another machine, and at last an
    // additional address.
    let names = Script::of([unknown_name(), Ok(vec![other_at]), Ok(vec![ipv6, one_at])]);
    let peers = BTreeMap::from([(NodeId(1), "node-1.tidelog:7411".parse().unwrap())]);
    let mut zero = start_at(&authority, 0, zero_at, peers, names.clone());
    assert_eq!(zero.up().await, hello(1, 1));
    assert_eq!(names.asked.get(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_resolver_does_not_block_a_peers_other_address() {
    let authority = Authority::create(CLUSTER).unwrap();
    let [zero_at, one_at] = free_addresses::<2>();
    let peers = BTreeMap::from([(NodeId(1), one_at.into())]);
    let mut zero = start_at(&authority, 0, zero_at, peers, Script::of([]));
    zero.transport.know(remembers(1, "node-1.tidelog:7411".parse().unwrap()));
    let _one = start_at(&authority, 1, one_at, BTreeMap::new(), Arc::new(SystemResolver));
    assert_eq!(zero.up().await, hello(1, 1));
}

/// Regression: node 0 began to dial a node that was down. That node started and connected. Then the old dial
/// succeeded, replaced the connection, and broke all calls in flight.
// With one thread, the test never sees a task between two of its steps.
#[tokio::test]
async fn a_late_dial_leaves_the_connection_in_use_and_does_not_delay_the_next_dial() {
    let authority = Authority::create(CLUSTER).unwrap();
    let [zero_at, one_at] = free_addresses::<2>();
    let name = Arc::new(BlockedResolver::default());
    let slow = TransportConfig {
        resolver: name.clone(),
        peers: BTreeMap::from([(NodeId(1), "node-1.tidelog:7411".parse().unwrap())]),
        tuning: TransportTuning { redial: (TIMEOUT * 2, TIMEOUT * 2), ..long_timeouts() },
        ..config(credentials(&authority, 0), hello(0, 1), zero_at)
    };

    let mut zero = start_config(slow, Arc::new(NoBulk));
    eventually_async("node 0 dials", async || name.0.receiver_count() > 0).await;
    let mut one = start_at(&authority, 1, one_at, BTreeMap::new(), Arc::new(SystemResolver));
    one.transport.know(remembers(0, zero_at.into()));
    assert_eq!((zero.up().await, one.up().await), (hello(1, 1), hello(0, 1)));

    name.0.send_replace(Some(one_at));
    let acceptor = &one.transport.shared;
    let has_ended = || {
        acceptor.endpoint.stats().accepted_handshakes > 0
            && acceptor.handshake_slots.available_permits() == HANDSHAKES_MAX
    };
    eventually_async("the late dial has ended", async || has_ended()).await;
    for metrics in [zero.transport.metrics(), one.transport.metrics()] {
        assert_eq!((metrics.replaced.get(), metrics.handshakes_failed.get()), (0, 0));
    }
    zero.transport.echo(NodeId(1), &[7], TIMEOUT).await.unwrap();

    // Node 1 forgets the address and disconnects. A pause of node 0 would outlast the test.
    one.transport.know(Directory::default());
    one.transport.introduce_anew();
    assert!(matches!(zero.next().await, Event::Down(NodeId(1), _)));
    assert_eq!(zero.up().await, hello(1, 1));
}

#[tokio::test]
async fn each_name_has_one_lookup_at_a_time_and_a_failed_one_keeps_the_old_addresses() {
    let [at] = free_addresses::<1>();
    let target = DialTarget::new("node-1.tidelog:7411".parse().unwrap());
    let names = Script::of([unknown_name(), Ok(vec![at]), unknown_name()]);
    assert_eq!(target.find(names.as_ref(), TIMEOUT).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    assert_eq!(target.find(names.as_ref(), TIMEOUT).await.unwrap(), [at]);
    assert_eq!(target.find(names.as_ref(), TIMEOUT).await.unwrap(), [at], "the resolver is down");
    for _ in 0..3 {
        assert_eq!(target.find(names.as_ref(), Duration::from_millis(1)).await.unwrap(), [at], "it hangs");
    }
    assert_eq!(names.asked.get(), 4, "attempts wait for the lookup that is under way");
}

/// Regression: a certificate had expired, but the log suggested checking addresses and the network.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_certificate_is_reported_on_both_sides_whichever_node_dials() {
    let authority = Authority::create(CLUSTER).unwrap();
    let addresses = free_addresses::<2>();
    let zero = start(&authority, hello(0, 1), &addresses[..1]);
    let old = authority.expiring(TimestampMs(1_000_000_000_000));
    let one = start(&old, hello(1, 1), &[addresses[0], addresses[1]]);
    let dial = async |from: &TestNode, to: u64, address: SocketAddr| {
        let target = Arc::new(DialTarget::new(address.into()));
        let dialled = handshake::dial(&from.transport.shared, NodeId(to), &[target]).await;
        dialled.err().unwrap().to_string()
    };
    let refused = dial(&one, 0, addresses[0]).await;
    let refuses = dial(&zero, 1, addresses[1]).await;

    assert!(refused.starts_with("E1312 node 0") && refused.contains("refuses this node: E1426"), "{refused}");
    assert!(
        refuses.starts_with(&format!("E1326 this node refuses node 1 at {}: E1426", addresses[1])),
        "{refuses}"
    );
    for text in [refused, refuses] {
        assert!(text.contains("certificate of node 1 expired at 2001-09-09T01:46:40Z"), "{text}");
        assert!(text.contains("clock of node 0 says 20"), "{text}");
    }
}
