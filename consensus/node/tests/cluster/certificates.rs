//! Revoked certificates of nodes, and the replacement of the authority.

use std::path::Path;

use tidelog_state::access::AccessChange;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_tls::{Authority, Credentials, PemFile, PemPair};
use tidelog_wire::certificates::Revocation;
use tidelog_wire::ids::{GroupId, NodeId, TimestampMs};

use super::nodes::Cluster;

fn renew(credentials: &Credentials, ca: &str, pair: &PemPair) {
    let pem = |text| PemFile { path: Path::new("test.pem"), text };
    let newer = Credentials::parse(&pem(ca), &pem(&pair.cert), &pem(&pair.key)).unwrap();
    assert!(credentials.renew(&newer, TimestampMs(1_800_000_000_000)).unwrap());
}

fn credentials(cluster: &mut Cluster, number: usize) -> Credentials {
    cluster.config_mut(number).credentials.clone().unwrap()
}

/// Waits until nodes 0 and 1 have no connection to node 2.
async fn node_2_is_out(cluster: &Cluster) {
    let is_out = |number| !cluster.node(number).connected().contains(&NodeId(2));
    cluster.until("the others have closed their connections to node 2", || is_out(0) && is_out(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_node_is_out_until_it_has_a_new_certificate_and_a_thief_cannot_join() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append(log, "before").await;

    let stolen = credentials(&mut cluster, 2);
    let incarnation = cluster.node(2).identity().incarnation;
    let revocation = Revocation { time: TimestampMs(0), note: String::new() };
    let revoke = AccessChange::Revoke { id: stolen.own().id, revocation };
    cluster.propose(GroupId::META, || Command::Meta(MetaCommand::ChangeAccess(revoke.clone()))).await;
    node_2_is_out(&cluster).await;
    cluster.append(log, "meanwhile").await;

    // With a valid certificate, an empty disk would take over the id of the stopped node.
    cluster.kill(2).await;
    let thief = cluster.start_twin_of(2).await;
    let metrics = cluster.node(thief).transport().unwrap().metrics();
    let is_refused = || {
        assert_eq!(cluster.node(0).catalogue().member(NodeId(2)).unwrap().incarnation, incarnation);
        assert_eq!(cluster.node(thief).transport().unwrap().reachable(), []);
        metrics.handshakes_failed.get() >= 8
    };

    cluster.until("the thief is refused again and again", is_refused).await;
    assert_eq!(cluster.node(thief).catalogue().origin(), None, "it has learned nothing");
    cluster.kill(thief).await;

    cluster.start(2).await;
    renew(&stolen, cluster.authority.cert_pem(), &cluster.authority.issue_node(NodeId(2)).unwrap());
    assert_eq!(cluster.records(log, &[0, 1, 2]).await, ["before", "meanwhile"]);
    assert_eq!(cluster.node(2).identity().incarnation, incarnation, "it has kept its data");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_authority_ends_its_connections_and_the_others_go_on() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    let new = Authority::create(cluster.authority.cluster()).unwrap();
    let both = [cluster.authority.cert_pem(), new.cert_pem()].concat();
    let nodes = [0, 1, 2].map(|number| credentials(&mut cluster, number));
    let pairs = [0, 1, 2].map(|node| new.issue_node(NodeId(node)).unwrap());

    // Node 2 trusts both, but keeps a certificate of the old authority.
    renew(&nodes[2], &both, &cluster.authority.issue_node(NodeId(2)).unwrap());
    for ca in [both.as_str(), new.cert_pem()] {
        cluster.append(log, "before").await;
        renew(&nodes[0], ca, &pairs[0]);
        renew(&nodes[1], ca, &pairs[1]);
    }

    node_2_is_out(&cluster).await;
    cluster.append(log, "after").await;
    renew(&nodes[2], new.cert_pem(), &pairs[2]);
    assert_eq!(cluster.records(log, &[0, 1, 2]).await, ["before", "before", "after"]);
}
