//! Who may do what, and how sessions end.

use tidelog_broker::test_node::{LIMITS, acl, change_access};
use tidelog_messages::protocol::AccessRequest;

use super::super::api::routes::{RequiredAccess, Route};
use super::super::logins::LOGINS_PER_USER_MAX;
use super::*;

fn orders() -> Value {
    json!({ "name": "orders", "partitions": 1 })
}

/// A path of the route.
fn path(route: &Route) -> String {
    route
        .path
        .split('/')
        .map(|part| if part.starts_with('{') { "1" } else { part })
        .collect::<Vec<_>>()
        .join("/")
}

#[tokio::test]
async fn beyond_loopback_everything_but_the_health_check_needs_tls_and_a_login() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let settings = AdminSettings::default();
    let without_tls = AdminFrontEnd::serve(
        clients(&broker),
        client::bound("0.0.0.0").0,
        settings,
        Purpose::Everything,
        Router::new(),
    );

    assert!(without_tls.is_err());
    let served = TestServer::open(&node);
    served.set_user("alice", "secret", &[("describe", "cluster")]).await;

    let caller = served.client();
    for route in ROUTES.iter().filter(|route| !matches!(route.operation, "alive" | "log_in")) {
        let answer = caller.json(route.method, &path(route), json!({})).await;
        assert_eq!(answer.refusal(), "401 E2250", "{}", route.operation);
        assert!(answer.header("www-authenticate").is_some());
    }

    caller.read("/healthz").await;
    caller.basic("alice", "secret").read("/metrics").await;
    let login = caller.json("POST", "/v1/session", json!({ "user": "alice", "password": "secret" })).await;
    let cookie = login.cookie.unwrap();
    assert!(cookie.starts_with(&format!("__Host-tidelog-0-{}=", served.address.port())), "{cookie}");
    assert!(cookie.ends_with("; HttpOnly; SameSite=Strict; Secure"), "{cookie}");

    for path in ["/", "/metrics", "/v1/cluster"] {
        assert_eq!(ask(served.address, "GET", path).await.refusal(), "400 E2261", "{path} without TLS");
    }
    assert_eq!(ask(served.address, "GET", "/readyz").await.status, 200, "a probe from this machine");
}

#[tokio::test]
async fn on_loopback_only_records_changes_and_users_need_a_login() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    for route in ROUTES.iter().filter(|route| !route.path.ends_with("session")) {
        let is_private = [
            "/records",
            "/users",
            "/permissions",
            "/quotas",
            "/connections",
            "/dead-letters",
            "{channel}/events",
            "/offsets/{channel}",
        ]
        .iter()
        .any(|end| route.path.ends_with(end));

        let needs_login = route.method != "GET" || is_private;
        assert_eq!(route.needs == RequiredAccess::Acting, needs_login, "{}", route.operation);
        let answer = served.client().json(route.method, &path(route), json!({})).await;
        assert_eq!(answer.status == 401, needs_login, "{}: {answer:?}", route.operation);
    }
}

#[tokio::test]
async fn an_anonymous_caller_has_the_permissions_of_an_anonymous_kafka_client() {
    let node = TestNode::start().await;
    // Without any administrator.
    let effects = tidelog_broker::Effects::system();
    let broker = Arc::new(Broker::new(NodeId(0), LIMITS, BTreeSet::new(), Arc::default(), effects));
    broker.attach(node.handle());

    let served = TestServer::start(
        broker,
        "127.0.0.1",
        AdminSettings { has_anonymous_clients: true, ..AdminSettings::default() },
    );
    change_access(&served.broker, AccessRequest::Allow(acl("anonymous", "create", "channel:orders"))).await;

    let client = served.client();
    client.ok("POST", "/v1/channels", orders()).await;
    client.read("/v1/channels/orders").await;
    assert_eq!(client.get("/v1/channels/orders/partitions/0/records").await.refusal(), "403 E2270");
}

#[tokio::test]
async fn a_wrong_password_is_answered_like_an_unknown_user_and_changes_nothing() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    served.set_user("alice", "secret", &[("all", "cluster")]).await;

    let client = served.client();
    client.basic("alice", "secret").read("/v1/users").await;
    let wrong = client.basic("alice", "guess").json("POST", "/v1/channels", orders()).await;
    assert_eq!(wrong.refusal(), "401 E2251", "and not the permissions of an anonymous caller");

    let unknown = client.json("POST", "/v1/session", json!({ "user": "bob", "password": "secret" })).await;
    assert_eq!((&unknown.body, unknown.cookie), (&wrong.body, None));
    assert_eq!(client.with("Authorization: Basic !").get("/v1/users").await.refusal(), "401 E2250");
    assert!(served.channel_names().is_empty());
}

#[tokio::test]
async fn a_missing_permission_is_named_and_changes_nothing() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let generation = served.client().ok("POST", "/v1/channels", orders()).await["generation"].clone();
    served.set_user("eve", "secret", &[("describe", "channel:orders")]).await;

    let eve = served.client().basic("eve", "secret");
    assert_eq!(eve.read("/v1/channels/orders").await["settings"], Value::Null);
    let rule = json!({ "principal": "user:eve", "operations": ["all"], "resource": "cluster" });
    let step = json!({ "channel": "orders", "generation": generation, "partition": 0, "to": 0 });
    let delete = format!("/v1/channels/orders?generation={generation}");

    for (method, path, body) in [
        ("POST", "/v1/channels", json!({ "name": "other", "partitions": 1 })),
        ("PATCH", "/v1/channels/orders", json!({ "generation": generation, "partitions": 2 })),
        ("POST", "/v1/channels/orders/records", json!({ "generation": generation, "value": "x" })),
        ("POST", "/v1/channels/orders/partitions/0/trim", json!({ "generation": generation, "to": 0 })),
        ("POST", "/v1/groups/billing/reset", json!({ "partitions": [step] })),
        ("PUT", "/v1/users/eve", json!({ "password": "mine" })),
        ("POST", "/v1/permissions/allow", rule),
        ("PUT", "/v1/losses/1/acknowledgement", Value::Null),
        ("DELETE", &delete, Value::Null),
    ] {
        assert_eq!(eve.json(method, path, body).await.refusal(), "403 E2270", "{method} {path}");
    }

    for path in [
        "channels/orders/partitions/0/records",
        "channels/orders/replicas",
        "channels/unknown",
        "users",
        "cluster",
        "backups",
        "mirrors",
    ] {
        assert_eq!(eve.get(&format!("/v1/{path}")).await.refusal(), "403 E2270", "{path}");
    }

    assert!(eve.get("/metrics").await.body.contains("user:eve has no permission to describe cluster"));
    let logs = served.client().read("/v1/cluster").await["logs"].clone();
    assert_eq!((logs.as_array().unwrap().len(), &logs[0]["end"]), (1, &json!(0)));
}

/// Regression: on a loopback address, the list of users needed a login. But the events named users and their
/// permissions to every caller.
#[tokio::test]
async fn events_name_users_and_permissions_only_after_a_login() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    served.set_user("alice", "secret", &[("describe", "cluster"), ("create", "channel:orders")]).await;
    let alice = served.client().basic("alice", "secret");
    alice.ok("POST", "/v1/channels", orders()).await;

    let whole = alice.read("/v1/events").await.to_string();
    assert!(whole.contains(r#""user:alice""#) && whole.contains("granted create"), "{whole}");
    let redacted = served.client().read("/v1/events").await.to_string();
    assert!(!redacted.contains("alice") && !redacted.contains("granted"), "{redacted}");
    assert!(redacted.contains("created channel `orders`"), "{redacted}");
}

/// Regression: a caller who could not read a channel got its chains. A chain confirms a guess of the records.
#[tokio::test]
async fn only_a_reader_of_a_channel_sees_its_chains() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    served.set_user("alice", "secret", &[("describe", "cluster"), ("all", "channel:orders")]).await;
    let alice = served.client().basic("alice", "secret");
    let generation = alice.ok("POST", "/v1/channels", orders()).await["generation"].clone();
    alice.ok("POST", "/v1/channels/orders/records", json!({ "generation": generation, "value": "x" })).await;

    for (client, sees_chain) in [(alice, true), (served.client(), false)] {
        let compared = client.read("/v1/channels/orders/replicas").await;
        let replica = &compared["partitions"][0]["replicas"][0];
        assert_eq!((replica["chain"].is_string(), &replica["end"]), (sees_chain, &json!(1)), "{compared}");
    }
}

#[tokio::test]
async fn a_new_password_and_a_removal_end_sessions_and_their_streams() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    served.set_user("alice", "old", &[("describe", "cluster")]).await;

    let browser = served.client().logged_in("alice", "old").await;
    let program = served.client().basic("alice", "old");
    browser.read("/v1/users").await;
    program.read("/v1/users").await;
    let mut stream = browser.begin("GET", "/test/stream").await;
    stream.read_exact(&mut [0; 1000]).await.unwrap();

    served.set_user("alice", "new", &[]).await;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.unwrap();
    assert_eq!(browser.get("/v1/users").await.refusal(), "401 E2250");
    assert_eq!(program.get("/v1/users").await.refusal(), "401 E2251");
    let browser = served.client().logged_in("alice", "new").await;
    change_access(&served.broker, AccessRequest::RemoveUser { name: "alice".to_owned() }).await;
    assert_eq!(browser.get("/v1/users").await.refusal(), "401 E2250");
}

#[tokio::test]
async fn many_logins_of_one_user_end_only_the_oldest_of_this_user() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    let mut first = Vec::new();
    for user in ["alice", "bob"] {
        served.set_user(user, "secret", &[]).await;
        first.push(served.client().logged_in(user, "secret").await);
    }

    for _ in 0..LOGINS_PER_USER_MAX {
        served.client().logged_in("bob", "secret").await;
    }
    assert_eq!(first[0].read("/v1/session").await["user"], "alice");
    assert_eq!(first[1].read("/v1/session").await["user"], Value::Null);
}

#[tokio::test]
async fn a_session_expires() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    served.set_user("alice", "secret", &[]).await;

    let logins = Logins::lasting(clients(&served.broker), Duration::from_millis(1)).unwrap();
    let from = served.address.ip();
    let user = "alice".to_owned();
    let password = "secret".to_owned();
    let secret = logins.log_in(from, user, password).await.unwrap();
    if let Some(session) = logins.of_browser(&secret) {
        session.ended().await;
    }
    assert!(logins.of_browser(&secret).is_none());
}

#[tokio::test]
async fn the_readers_of_a_channel_name_users_only_after_a_login() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    served.set_user("ops", "secret", &[("describe", "cluster"), ("describe", "channel:*")]).await;

    let generation = console::create(&served, "orders", 1).await[0].generation;
    let http = tidelog_messages::protocol::ClientProtocol::Http;
    let reader = served.broker.list_connection(http, ([10, 0, 0, 7], 1).into());
    reader.note_fetch(generation);
    for (client, listed) in [(served.client(), 0), (served.client().logged_in("ops", "secret").await, 1)] {
        let found = client.read("/v1/channels/orders/readers").await;
        assert_eq!((&found["fetching"], found["clients"].as_array().unwrap().len()), (&json!(1), listed));
        assert_eq!(client.get("/console/connections").await.status == 200, listed == 1);
    }
}
