use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tidelog_tls::{Authority, Credentials, HostAuthority, HostCredentials, PemFile};
use tidelog_wire::ids::{ClusterId, NodeId, TimestampMs};
use tidelog_wire::protocol::NewChannel;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::listener::{CONNECTIONS_MAX, HEADERS_MAX};
use super::routes::{PROMETHEUS, ROUTES};
use super::*;
use tidelog_broker::test_node::{LIMITS, TestNode};

struct Served {
    front_end: AdminFrontEnd,
    address: SocketAddr,
    broker: Arc<Broker>,
}

fn serve() -> Served {
    let broker = Arc::new(Broker::new(
        NodeId(0),
        LIMITS,
        BTreeSet::new(),
        Arc::default(),
        tidelog_broker::Effects::system(),
    ));
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let hosts = BTreeSet::from(["tidelog.example.com".to_owned()]);
    let address = listener.local_addr().unwrap();
    let front_end = AdminFrontEnd::start(Arc::clone(&broker), listener, hosts).unwrap();
    Served { front_end, address, broker }
}

struct Answer {
    status: u16,
    head: String,
    body: String,
}

async fn ask(address: SocketAddr, method: &str, path: &str) -> Answer {
    ask_as(&format!("Host: {address}\r\n"), address, method, path).await
}

async fn ask_as(host: &str, address: SocketAddr, method: &str, path: &str) -> Answer {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("{method} {path} HTTP/1.1\r\n{host}Connection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    Answer { status, head: head.to_ascii_lowercase(), body: body.to_owned() }
}

fn parsed(answer: &Answer) -> Value {
    serde_json::from_str(&answer.body).unwrap()
}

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

    let (alone, node) = (serve(), TestNode::start_without_quorum().await);
    alone.broker.attach(node.handle());
    let answer = ask(alone.address, "GET", "/readyz").await;
    assert_eq!(answer.status, 503);
    assert_eq!(parsed(&answer)["waiting_for_leader"], json!([0, 1]));
}

#[tokio::test]
async fn the_cluster_view_names_nodes_groups_and_their_members() {
    let (served, node) = (serve(), TestNode::start().await);
    served.broker.attach(node.handle());
    let new = NewChannel { name: "orders".to_owned(), partitions: 1, replicas: None, segment_bytes: None };
    served.broker.create_channel(new).await.unwrap();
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
    let (served, node) = (serve(), TestNode::start().await);
    served.broker.attach(node.handle());
    let answer = ask(served.address, "GET", "/metrics").await;
    assert!(answer.head.contains(&PROMETHEUS.to_ascii_lowercase()), "{}", answer.head);
    let (mut families, mut samples) = (BTreeSet::new(), BTreeSet::new());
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
async fn the_openapi_document_describes_exactly_the_paths_that_are_served() {
    let served = serve();
    let document = parsed(&ask(served.address, "GET", "/openapi.json").await);
    let described: BTreeSet<&str> =
        document["paths"].as_object().unwrap().keys().map(String::as_str).collect();
    let declared: BTreeSet<&str> = ROUTES.iter().map(|route| route.path).collect();
    assert_eq!(described, declared);
    for route in ROUTES {
        let answer = ask(served.address, "GET", route.path).await;
        let described = &document["paths"][route.path]["get"]["responses"][answer.status.to_string()];
        assert!(described.is_object(), "{} answered {}, which is not described", route.path, answer.status);
        let content = described["content"].as_object().unwrap().keys().next().unwrap();
        assert!(answer.head.contains(&content.to_ascii_lowercase()), "{}: {}", route.path, answer.head);
    }
}

#[tokio::test]
async fn an_unknown_path_returns_json_with_the_known_paths() {
    let served = serve();
    let answer = ask(served.address, "GET", "/v2/cluster").await;
    assert_eq!(answer.status, 404);
    assert!(parsed(&answer)["error"].as_str().unwrap().contains("/v1/cluster"));
    assert_eq!(ask(served.address, "POST", "/readyz").await.status, 405);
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
    for route in ROUTES {
        let answer = ask_as("Host: evil.example:7403\r\n", served.address, "GET", route.path).await;
        assert_eq!(answer.status, 421, "{}", route.path);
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

/// Certificates that expire. Only these have an expiry metric.
fn expiring() -> (Credentials, HostCredentials) {
    let end = TimestampMs(1_900_000_000_000);
    let authority = Authority::create(ClusterId(7)).unwrap().expiring(end);
    let pair = authority.issue_node(NodeId(0)).unwrap();
    fn file(text: &str) -> PemFile<'_> {
        PemFile { path: std::path::Path::new("n.pem"), text }
    }
    let own = Credentials::parse(&file(authority.cert_pem()), &file(&pair.cert), &file(&pair.key)).unwrap();
    let pair = HostAuthority::create().unwrap().expiring(end).issue_server(&["a.example".parse().unwrap()]);
    let pair = pair.unwrap();
    (own, HostCredentials::parse(&file(&pair.cert), &file(&pair.key), None).unwrap())
}

/// The page for operators lists all paths and metrics, with the texts of the code.
#[tokio::test]
async fn the_operators_page_lists_all_paths_and_metrics() {
    let page = include_str!("../../../docs/operations/admin.md");
    let (served, node) = (serve(), TestNode::start().await);
    served.broker.attach(node.handle());
    let (own, kafka) = expiring();
    served.broker.attach_credentials(own, Some(kafka));
    for route in ROUTES {
        let row = format!("| `{}` | {} |\n", route.path, route.summary);
        assert!(page.contains(&row), "docs/operations/admin.md lacks the row: {row}");
    }
    let metrics = ask(served.address, "GET", "/metrics").await.body;
    let mut families = BTreeSet::new();
    for line in metrics.lines().filter_map(|line| line.strip_prefix("# HELP ")) {
        let (name, help) = line.split_once(' ').unwrap();
        families.insert(name.to_owned());
        let row = format!("| `{name}` | {help} |\n");
        assert!(page.contains(&row), "docs/operations/admin.md lacks the row: {row}");
    }
    let listed = page.lines().filter_map(|line| line.strip_prefix("| `tidelog_")?.split('`').next());
    for name in listed {
        assert!(families.contains(&format!("tidelog_{name}")), "the metric tidelog_{name} does not exist");
    }
}
