//! Admin HTTP over real connections. Each answer of the API is checked against the schema of its route.

mod appends;
mod applications;
mod bad_input;
mod client;
mod console;
mod limits;
mod logins;
mod operations;
mod share_groups;

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tidelog_broker::test_node::TestNode;
use tidelog_messages::protocol::NewChannel;
use tidelog_wire::ids::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::api::routes::{PROMETHEUS, ROUTES};
use super::listener::HEADERS_MAX;
use super::*;
use client::{Answer, CONNECTIONS_MAX, Client, PLACES_MAX, TestServer, ask, ask_as, clients, parsed, serve};

#[tokio::test]
async fn a_node_is_alive_before_it_is_ready_and_ready_once_every_group_has_a_leader() {
    let served = serve();
    assert_eq!(ask(served.address, "GET", "/healthz").await.status, 200);
    let answer = ask(served.address, "GET", "/readyz").await;
    assert_eq!(answer.status, 503);
    assert_eq!(parsed(&answer)["stage"], "recovering");
    assert_eq!(ask(served.address, "GET", "/v1/cluster").await.status, 503);

    let node = TestNode::start().await;
    served.broker.attach(node.handle());
    let answer = ask(served.address, "GET", "/readyz").await;
    assert_eq!((answer.status, parsed(&answer)["ready"].as_bool()), (200, Some(true)));

    let alone = serve();
    let node = TestNode::start_without_quorum().await;
    alone.broker.attach(node.handle());
    let answer = ask(alone.address, "GET", "/readyz").await;
    assert_eq!(answer.status, 503);
    assert_eq!(parsed(&answer)["waiting_for_leader"], json!([0, 1]));
}

#[tokio::test]
async fn the_cluster_view_names_nodes_groups_and_their_members() {
    let served = serve();
    let node = TestNode::start().await;
    served.broker.attach(node.handle());

    let new = NewChannel { name: "orders".to_owned(), partitions: 1, replicas: None, segment_bytes: None };
    served.broker.channels().create_channel(new).await.unwrap();
    let view = parsed(&ask(served.address, "GET", "/v1/cluster").await);
    assert_eq!(view["cluster_id"].as_str().unwrap().len(), 32);
    assert_eq!(view["nodes"][0]["native"], "127.0.0.1:7400");
    assert_eq!((&view["groups"][1]["role"], &view["groups"][1]["leader"]), (&json!("leader"), &json!(0)));
    assert!(view["groups"][1]["peers"][0]["match_index"].is_u64(), "{view}");
    assert_eq!(view["channels"][0]["state"], "active");
    assert_eq!(view["channels"][0]["partitions"][0]["leader"], 0);
    assert_eq!(view["logs"][0]["end"], 0);
}

/// Each sample occurs once and belongs to a family. Each family has one line with its type.
#[tokio::test]
async fn the_metrics_page_keeps_the_text_format() {
    let served = serve();
    let node = TestNode::start().await;
    served.broker.attach(node.handle());

    let answer = ask(served.address, "GET", "/metrics").await;
    assert!(answer.head.contains(&PROMETHEUS.to_ascii_lowercase()), "{}", answer.head);
    let mut families = BTreeSet::new();
    let mut samples = BTreeSet::new();
    for line in answer.body.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let name = rest.split(' ').next().unwrap();
            assert!(families.insert(name.to_owned()), "{name} is announced twice");
        } else if !line.starts_with('#') {
            let name = line.split(['{', ' ']).next().unwrap();
            let family = ["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end));
            let known = families.contains(name) || family.is_some_and(|family| families.contains(family));
            assert!(known, "{line} belongs to no family");
            let (sample, value) = line.rsplit_once(' ').unwrap();
            assert!(value.parse::<f64>().is_ok(), "{line}");
            assert!(samples.insert(sample), "{sample} is there twice");
        }
    }

    for family in [
        "tidelog_appends_total",
        "tidelog_append_bytes_total",
        "tidelog_append_seconds",
        "tidelog_fsync_seconds",
        "tidelog_raft_term",
        "tidelog_raft_committed_index",
        "tidelog_raft_applied_index",
        "tidelog_replication_lag_entries",
        "tidelog_open_files",
        "tidelog_disk_used_bytes",
        "tidelog_recovery_groups_done",
    ] {
        assert!(families.contains(family), "{family} is missing");
    }
}

#[tokio::test]
async fn the_openapi_document_has_each_route_with_its_parameters_and_all_schemas() {
    let served = serve();
    let answer = ask(served.address, "GET", "/openapi.json").await;
    let document = parsed(&answer);
    let described =
        document["paths"].as_object().unwrap().values().map(|path| path.as_object().unwrap().len());
    assert_eq!(described.sum::<usize>(), ROUTES.len());

    for route in ROUTES {
        let parameters =
            document["paths"][route.path][route.method.to_lowercase()]["parameters"].as_array().unwrap();
        let in_path = parameters.iter().filter(|parameter| parameter["in"] == "path").count();
        assert_eq!(in_path, route.path.matches('{').count(), "{}", route.path);
    }

    for rest in answer.body.split(r##""$ref":"#"##).skip(1) {
        let pointer = rest.split('"').next().unwrap();
        assert!(document.pointer(pointer).is_some(), "{pointer} does not exist");
    }
}

#[tokio::test]
async fn an_unknown_path_or_method_names_the_known_ones() {
    let served = serve();
    let answer = ask(served.address, "GET", "/v2/cluster").await;
    assert_eq!(answer.status, 404);
    assert!(parsed(&answer)["error"].as_str().unwrap().contains("/openapi.json"));
    let answer = ask(served.address, "POST", "/readyz").await;
    assert_eq!((answer.status, answer.header("allow")), (405, Some("get,head")));
}

#[tokio::test]
async fn the_listener_for_probes_has_nothing_else_and_needs_no_login() {
    let node = TestNode::start().await;
    let (listener, address) = client::bound("0.0.0.0");
    let broker = node.broker(tidelog_broker::test_node::LIMITS);
    let routes = api::router(Purpose::Probes);
    let _front_end =
        AdminFrontEnd::serve(clients(&broker), listener, AdminSettings::default(), Purpose::Probes, routes)
            .unwrap();
    let headers = "Host: any.example\r\nAuthorization: Bearer of-a-scraper\r\n";

    for path in ["/healthz", "/readyz", "/metrics"] {
        assert_eq!(ask_as(headers, address, "GET", path).await.status, 200, "{path}");
    }
    for path in ["/", "/v1/cluster", "/v1/health", "/v1/channels", "/openapi.json"] {
        assert_eq!(ask_as(headers, address, "GET", path).await.status, 404, "{path}");
    }
}

#[tokio::test]
async fn invalid_http_does_not_affect_other_clients() {
    let served = serve();
    let mut stream = TcpStream::connect(served.address).await.unwrap();
    stream.write_all(&[0xff; 70_000]).await.unwrap_or_default();
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).await.unwrap_or_default();
    assert_eq!(ask(served.address, "GET", "/healthz").await.status, 200);
}

/// Story: 140 connections that sent a header line now and then blocked `/healthz`, and an
/// orchestrator killed a healthy node. The node kept each connection as long as it sent something.
#[tokio::test(start_paused = true)]
async fn a_request_whose_headers_do_not_end_is_given_up() {
    let served = serve();
    let mut stream = TcpStream::connect(served.address).await.unwrap();
    stream.write_all(b"GET /healthz HTTP/1.1\r\n").await.unwrap();

    let mut pace = tokio::time::interval(Duration::from_secs(1));
    let begun = tokio::time::Instant::now();
    let mut answer = Vec::new();
    loop {
        tokio::select! {
            _closed = stream.read_to_end(&mut answer) => break,
            _ = pace.tick() => {}
        }
        assert!(begun.elapsed() < 4 * HEADERS_MAX, "the connection is still open");
        stream.write_all(b"X-A: y\r\n").await.unwrap_or_default();
    }
}

#[tokio::test]
async fn idle_connections_do_not_block_a_health_check() {
    let served = serve();
    let mut silent = Vec::new();
    for _ in 0..CONNECTIONS_MAX + 10 {
        silent.push(TcpStream::connect(served.address).await.unwrap());
    }

    assert_eq!(ask(served.address, "GET", "/healthz").await.status, 200);
    // The newest of them is still served, so the node did not wait for their headers.
    let mut newest = silent.pop().unwrap();
    newest.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    newest.read_to_string(&mut answer).await.unwrap();
    assert!(answer.contains(" 200 "), "{answer}");
}

/// Story: a web page whose host name resolved to 127.0.0.1 could read the members, channels and
/// addresses of the cluster.
#[tokio::test]
async fn a_request_for_another_host_is_told_which_setting_allows_it() {
    let served = serve();
    for path in ["/", "/healthz", "/metrics", "/v1/cluster"] {
        let answer = ask_as("Host: evil.example:7403\r\n", served.address, "GET", path).await;
        assert_eq!(answer.status, 421, "{path}");
        let error = parsed(&answer)["error"].as_str().unwrap().to_owned();
        assert!(error.starts_with("E2243") && error.contains("`admin.hosts`"), "{error}");
    }
    for host in ["Host: localhost:18403\r\n", "Host: tidelog.example.com\r\n", "Host: [::1]:7403\r\n", ""] {
        assert_eq!(ask_as(host, served.address, "GET", "/healthz").await.status, 200, "{host}");
    }
}

#[tokio::test]
async fn a_stopped_front_end_no_longer_answers() {
    let served = serve();
    served.front_end.stop(Duration::from_secs(5)).await;
    assert!(TcpStream::connect(served.address).await.is_err());
}

#[test]
fn the_operators_page_lists_all_routes() {
    let page = include_str!("../../../docs/reference/admin.md");
    for route in ROUTES {
        let row = format!("| `{} {}` | {} |\n", route.method, route.path, route.summary);
        assert!(page.contains(&row), "docs/reference/admin.md lacks the row: {row}");
    }
}
