//! The admin API of real nodes. The tests in `src/admin` have the details.

use std::net::SocketAddr;

use rustix::process::Signal;
use serde_json::{Value, json};
use tidelog_tls::HostAuthority;
use tidelog_wire::ids::TimestampMs;

use crate::cluster::{Cluster, Node, Tuning, eventually_async, get, http};

/// Returns the status and the JSON of the answer.
async fn send(address: SocketAddr, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let request = http().request(method.parse().unwrap(), format!("http://{address}{path}"));
    let answer =
        request.header("Content-Type", "application/json").body(body.to_string()).send().await.unwrap();
    (answer.status().as_u16(), serde_json::from_slice(&answer.bytes().await.unwrap()).unwrap_or_default())
}

/// Repeats a request while the cluster says that it has done nothing.
async fn done(address: SocketAddr, method: &str, path: &str, body: Value) -> Value {
    let answered =
        || async { Some(send(address, method, path, &body).await).filter(|(status, _)| *status != 503) };
    let (status, answer) = eventually_async(path, answered).await;
    assert!(status < 300, "{method} {path}: {status} {answer}");
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_serves_the_whole_cluster_and_a_dead_replica_is_never_equal() {
    let mut cluster = Cluster::start(3, Tuning::Steady, &[]).await;
    let log = cluster.create("orders").await;
    let addresses: Vec<SocketAddr> = cluster.nodes.values().map(|node| node.admin).collect();
    for (number, address) in addresses.iter().copied().enumerate() {
        let record = json!({ "generation": log.generation, "partition": 0, "value": address.to_string() });
        done(address, "POST", "/v1/channels/orders/records", record).await;
        let page = done(address, "GET", "/v1/channels/orders/partitions/0/records", Value::Null).await;
        assert_eq!(page["records"][number]["value"]["text"], address.to_string(), "{page}");

        let preview =
            done(address, "GET", "/v1/groups/billing/reset?to=latest&channel=orders", Value::Null).await;
        done(address, "POST", "/v1/groups/billing/reset", preview).await;
        let group = done(address, "GET", "/v1/groups/billing", Value::Null).await;
        assert_eq!(group["partitions"][0]["committed"], number + 1);
        done(address, "PUT", &format!("/v1/users/user-{number}"), json!({ "password": "secret" })).await;
    }

    let compared = async || {
        done(addresses[0], "GET", "/v1/channels/orders/replicas", Value::Null).await["partitions"][0].clone()
    };
    let is_equal = |found: &Value| found["chains"] == "equal" && found["offset"] == 3;
    eventually_async("equal chains", || async { Some(compared().await).filter(is_equal) }).await;

    cluster.nodes.remove(&2).unwrap().kill().await;
    let found = compared().await;
    assert_eq!(found["chains"], "unknown");
    assert!(found["reason"].as_str().unwrap().starts_with("node 2: "), "{found}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_tls_registers_an_https_address_renews_its_certificate_and_has_a_listener_for_probes() {
    let folder = tempfile::tempdir().unwrap();
    let [data, cert, key] = ["data", "admin.pem", "admin.key"].map(|name| folder.path().join(name));
    let issue = |host: &str| {
        let authority = HostAuthority::create().unwrap().expiring(TimestampMs(4_000_000_000_000));
        let pair = authority.issue_server(&[host.parse().unwrap()]).unwrap();
        std::fs::write(&cert, pair.cert).unwrap();
        std::fs::write(&key, pair.key).unwrap();
    };

    issue("127.0.0.1");
    let tls = ["--admin-tls-cert", cert.to_str().unwrap(), "--admin-tls-key", key.to_str().unwrap()];
    let ports = ["--base-port", "0", "--listen-metrics", "127.0.0.1:0"];
    let node = Node::start(&data, &[tls, ports].concat()).await;
    assert_eq!(send(node.admin, "GET", "/v1/cluster", &Value::Null).await.1["code"], "E2261");

    let read = |name| std::fs::read_to_string(data.join(name)).unwrap();
    assert!(read("client.toml").contains(&format!("\"https://{}\"", node.admin)));
    let addresses: Value = serde_json::from_str(&read("addresses.json")).unwrap();
    let probes = addresses["metrics"].as_str().unwrap().parse().unwrap();
    assert_eq!(get(probes, "/v1/cluster").await.unwrap().0, 404);

    issue("other.example");
    node.signal(Signal::HUP);
    eventually_async("a warning", || async { node.logged().contains("E2264").then_some(()) }).await;
    let renewed = || async {
        get(probes, "/metrics").await?.1.contains("\ntidelog_certificate_renewals_total 1\n").then_some(())
    };
    eventually_async("a renewal", renewed).await;
}
