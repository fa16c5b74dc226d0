//! Hostile and broken requests get a clear answer, change nothing, and do not delay a health check.

use futures_util::future::join_all;
use tokio::time::timeout;

use super::super::guard::BODY_BYTES_MAX;
use super::client::read;
use super::*;

const ORDERS: &str = r#"{"name":"orders","partitions":1}"#;
/// Far below the time after which the node gives up on the hostile clients.
const PROMPTLY: Duration = Duration::from_secs(4);

async fn is_alive(served: &TestServer) {
    assert_eq!(timeout(PROMPTLY, served.client().get("/healthz")).await.unwrap().status, 200);
}

#[tokio::test]
async fn a_page_of_another_site_can_only_link_to_the_node() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let client = served.client().with("Content-Type: application/json");
    for header in [
        "Origin: https://evil.example",
        "Origin: null",
        "Origin: http://127.0.0.1:1",
        "Sec-Fetch-Site: cross-site",
        "Sec-Fetch-Site: same-site\r\nSec-Fetch-Dest: document",
    ] {
        let answer = client.with(header).send("POST", "/v1/channels", ORDERS.as_bytes()).await;
        assert_eq!(answer.refusal(), "403 E2254", "{header}");
    }

    let form = served.client().with("Content-Type: text/plain");
    assert_eq!(form.send("POST", "/v1/channels", ORDERS.as_bytes()).await.refusal(), "415 E2256");
    let preflight = client.with("Origin: https://evil.example").send("OPTIONS", "/v1/channels", b"").await;
    assert!(preflight.status == 403 && !preflight.head.contains("access-control"), "{preflight:?}");
    assert!(served.channel_names().is_empty());

    let foreign = client.with("Sec-Fetch-Site: cross-site");
    assert_eq!(foreign.with("Sec-Fetch-Dest: script").get("/v1/channels").await.status, 403);
    let link = foreign.with("Sec-Fetch-Dest: document").get("/v1/channels").await;
    let policy = link.header("content-security-policy").unwrap();
    assert!(
        link.status == 200 && policy.starts_with("default-src 'none'") && !policy.contains("unsafe"),
        "{link:?}"
    );

    let own = client.with(&format!("Origin: http://{}", served.address));
    assert_eq!(own.send("POST", "/v1/channels", ORDERS.as_bytes()).await.status, 201);
}

#[tokio::test]
async fn a_form_works_once_and_only_for_the_login_that_has_loaded_it() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    served.set_user("alice", "secret", &[]).await;

    let anonymous = served.client();
    let alice = anonymous.logged_in("alice", "secret").await;
    for (owner, other) in [(&alice, &anonymous), (&anonymous, &alice)] {
        let token = owner.get("/test/form").await.body;
        let send =
            async |client: &Client, token: &str| client.send("POST", "/test/form", token.as_bytes()).await;
        for (client, token) in [(other, token.as_str()), (owner, ""), (owner, "0.forged")] {
            assert_eq!(send(client, token).await.refusal(), "403 E2255", "{token}");
        }

        let mut statuses: Vec<_> = join_all([send(owner, &token), send(owner, &token)]).await;
        statuses.sort_by_key(|answer| answer.status);
        assert_eq!((statuses[0].status, statuses[1].status), (200, 403), "a double click");
    }
}

#[tokio::test]
async fn a_malformed_request_is_told_what_is_wrong() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let client = served.client().with("Content-Type: application/json");
    let deep = "[".repeat(100_000);
    for (method, path, body, expected) in [
        ("POST", "/v1/channels", "{", "not JSON"),
        ("POST", "/v1/channels", &deep, "not JSON"),
        ("POST", "/v1/channels", "[]", "`body` must be an object"),
        ("POST", "/v1/channels", r#"{"name":"a"}"#, "`body.partitions` is missing"),
        (
            "POST",
            "/v1/channels",
            r#"{"name":"a","partitions":-1}"#,
            "`body.partitions` must be a whole number from 1",
        ),
        ("POST", "/v1/channels", r#"{"name":"a","partitions":1,"replica":3}"#, "`body.replica` is unknown"),
        ("POST", "/v1/channels", r#"{"name":"../a","partitions":1}"#, "name"),
        ("POST", "/v1/channels", r#"{"name":"a","partitions":4000000000}"#, "partitions"),
        ("POST", "/v1/channels", r#"{"name":"a","partitions":4294967296}"#, "from 1 to 4294967295"),
        ("POST", "/v1/channels/a/records", r#"{"generation":1}"#, "`body.value` is missing"),
        ("POST", "/v1/share-groups/a/dead-letters/discard", "{}", "`body.record` is missing"),
        ("GET", "/v1/groups/a/reset?to=secret", "", "`parameters.to` must be one of earliest, latest"),
        ("DELETE", "/v1/channels/a", "", "`parameters.generation` is missing"),
        ("GET", "/v1/events?count=many", "", "`parameters.count` must be"),
        ("GET", "/v1/events?count=1&count=2", "", "twice"),
        ("GET", "/v1/channels/%ff", "", "UTF-8"),
        (
            "PUT",
            "/v1/users/a?password=secret",
            r#"{"password":"secret"}"#,
            "`parameters.password` is unknown",
        ),
        ("PUT", "/v1/users/a", r#"{"password":["secret"]}"#, "`body.password` must be a string"),
    ] {
        let answer = client.send(method, path, body.as_bytes()).await;
        assert!(answer.status == 400 && answer.body.contains(expected), "{method} {path}: {answer:?}");
        assert!(!answer.body.contains("secret"));
    }
    assert!(served.channel_names().is_empty());
}

#[tokio::test]
async fn a_huge_request_is_refused_whether_or_not_it_announces_its_length() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let client = served.client().with("Content-Type: application/json");
    let huge = format!("{ORDERS}{}", " ".repeat(BODY_BYTES_MAX));
    assert_eq!(client.send("POST", "/v1/channels", huge.as_bytes()).await.refusal(), "413 E2257");

    let mut chunked = client.with("Transfer-Encoding: chunked").begin("POST", "/v1/channels").await;
    chunked.write_all(format!("{:x}\r\n{huge}\r\n0\r\n\r\n", huge.len()).as_bytes()).await.unwrap();
    assert_eq!(read(chunked).await.refusal(), "413 E2257");

    let announced = client
        .with("Expect: 100-continue\r\nContent-Length: 99999999999")
        .begin("POST", "/v1/channels")
        .await;
    assert_eq!(read(announced).await.refusal(), "413 E2257");

    let local = TestServer::local(&node);
    assert_eq!(local.client().send("POST", "/test/form", &[0; 100_000]).await.refusal(), "401 E2250");
    assert!(served.channel_names().is_empty());
}

#[tokio::test]
async fn bodies_that_never_end_do_not_block_a_health_check() {
    let served = serve();
    let mut slow = Vec::new();
    for _ in 0..CONNECTIONS_MAX + 10 {
        slow.push(served.client().with("Content-Length: 100").begin("POST", "/v1/session").await);
    }
    is_alive(&served).await;
}

#[tokio::test]
async fn a_flood_of_logins_is_refused_and_spares_sessions_and_health_checks() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    served.set_user("alice", "secret", &[("describe", "cluster")]).await;
    let alice = served.client().logged_in("alice", "secret").await;
    let guesser = served.client().basic("alice", "guess");
    let flood = join_all((0..100).map(|_| guesser.get("/v1/users")));
    let (answers, (), _) = tokio::join!(flood, is_alive(&served), alice.read("/v1/users"));
    let refusals: BTreeSet<String> = answers.iter().map(Answer::refusal).collect();
    assert_eq!(Vec::from_iter(refusals), ["401 E2251", "429 E2252"]);
}

#[tokio::test]
async fn streams_that_nobody_reads_are_limited_and_delay_neither_a_health_check_nor_a_stop() {
    let served = serve();
    let client = served.client();
    let mut streams = Vec::new();
    for _ in 0..PLACES_MAX * 3 / 4 {
        let mut stream = client.begin("GET", "/test/stream").await;
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        streams.push(stream);
    }

    // A stream that is accepted never ends.
    let refused = timeout(PROMPTLY, client.get("/test/stream")).await.unwrap();
    assert_eq!(refused.refusal(), "429 E2260");
    is_alive(&served).await;
    timeout(PROMPTLY, served.front_end.stop(10 * PROMPTLY)).await.unwrap();
}

#[tokio::test]
async fn a_flood_of_connections_does_not_close_an_open_stream() {
    let served = serve();
    let mut stream = served.client().begin("GET", "/test/stream").await;
    stream.read_exact(&mut [0; 12]).await.unwrap();

    let mut silent = Vec::new();
    for _ in 0..CONNECTIONS_MAX + 10 {
        silent.push(TcpStream::connect(served.address).await.unwrap());
    }

    is_alive(&served).await;
    // More than the buffers of the sockets can have.
    let bytes = 64 << 20;
    assert_eq!(tokio::io::copy(&mut stream.take(bytes), &mut tokio::io::sink()).await.unwrap(), bytes);
}

/// Regression: a change ended when its client went away. So it could stay half done, or be done without its event.
#[tokio::test]
async fn a_change_is_completed_after_its_client_has_gone() {
    let (steps, mut done) = tokio::sync::mpsc::channel(2);
    let has_gone = Arc::new(tokio::sync::Notify::new());
    let awaited = Arc::clone(&has_gone);
    let change = move || async move {
        steps.send("begun").await.unwrap();
        awaited.notified().await;
        steps.send("completed").await.unwrap();
    };
    let node = TestNode::start().await;
    let (listener, address) = client::bound("127.0.0.1");
    let broker = node.broker(tidelog_broker::test_node::LIMITS);
    let settings = AdminSettings::default();
    let routes = Router::new().route("/change", axum::routing::post(change));
    let _front_end =
        AdminFrontEnd::serve(clients(&broker), listener, settings, Purpose::Everything, routes).unwrap();
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(b"POST /change HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    assert_eq!(done.recv().await, Some("begun"));

    socket.shutdown().await.unwrap();
    assert_eq!(socket.read(&mut [0]).await.unwrap_or(0), 0, "the node gives the connection up");
    has_gone.notify_one();

    assert_eq!(timeout(5 * PROMPTLY, done.recv()).await, Ok(Some("completed")));
}
