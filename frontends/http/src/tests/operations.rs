//! What the API does.

use tidelog_archive::{Archive, ArchiveId, Backup, BackupLog, remote};
use tidelog_broker::test_node::{CLUSTER, LIMITS};
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::replace_file;
use tidelog_messages::protocol::{MirrorRequest, MirrorSpec, Request};
use tidelog_wire::ids::{Chain, LogId, Offset, TimestampMs};
use tidelog_wire::murmur2::partition_of;

use super::*;
use tidelog_server::SourceFiles;

const NONE: Value = Value::Null;
const ORDERS: &str = "/v1/channels/orders";

async fn create(client: &Client, partitions: u32) -> Value {
    client.ok("POST", "/v1/channels", json!({ "name": "orders", "partitions": partitions })).await["generation"].clone()
}

async fn produce(client: &Client, generation: &Value, value: &str) {
    let record = json!({ "generation": generation, "partition": 0, "value": value });
    client.ok("POST", &format!("{ORDERS}/records"), record).await;
}

async fn channels_and_records(client: &Client) {
    let generation = create(client, 2).await;
    let change =
        json!({ "generation": generation, "partitions": 3, "settings": { "retention.ms": "86400000" } });
    client.ok("PATCH", ORDERS, change).await;

    let channel = client.read(ORDERS).await;
    let retention =
        channel["settings"].as_array().unwrap().iter().find(|setting| setting["name"] == "retention.ms");
    assert_eq!(retention.unwrap()["value"], "86400000");
    assert_eq!(client.read("/v1/channels").await["channels"][0]["partitions"], 3);

    let headers = json!([{ "name": "trace", "value": "/w==" }]);
    let record = json!({ "generation": generation, "encoding": "base64", "key": "aWQ=", "value": null, "headers": headers });
    let partition = client.ok("POST", &format!("{ORDERS}/records"), record).await["partition"].clone();
    assert_eq!(partition, partition_of(b"id", 3).get(), "as Kafka's clients choose it");

    let records = format!("{ORDERS}/partitions/{partition}/records");
    let found = &client.read(&format!("{records}?search=id&time=0")).await["records"][0];
    assert_eq!((&found["key"]["text"], &found["value"]), (&json!("id"), &NONE));
    assert_eq!(
        found["headers"][0]["value"],
        json!({ "base64": "/w==", "text": null, "length": 1, "whole": true })
    );

    let compared = client.read(&format!("{ORDERS}/replicas?first={partition}&count=1")).await;
    let compared = &compared["partitions"][0];
    assert_eq!(
        (&compared["chains"], &compared["offset"]),
        (&json!("unknown"), &json!(1)),
        "one replica proves nothing"
    );
    assert!(compared["replicas"][0]["chain"].is_string(), "{compared}");

    client
        .ok(
            "POST",
            &format!("{ORDERS}/partitions/{partition}/trim"),
            json!({ "generation": generation, "to": 1 }),
        )
        .await;
    assert_eq!(client.read(&records).await["records"], json!([]));
    client.ok("DELETE", &format!("{ORDERS}?generation={generation}"), NONE).await;
    assert_eq!(client.get(ORDERS).await.refusal(), "404 E2103");
}

async fn name_and_connections(client: &Client) {
    assert_eq!(client.read("/v1/cluster/name").await["name"], NONE);
    assert_eq!(client.json("PUT", "/v1/cluster/name", json!({ "name": "<b>" })).await.status, 400);
    client.ok("PUT", "/v1/cluster/name", json!({ "name": "prod" })).await;
    assert_eq!(client.read("/v1/cluster/name").await["name"], "prod");
    let found = client.with("User-Agent: Probe/1").read("/v1/connections?contains=probe&node=0").await;
    assert_eq!((&found["total"], &found["connections"][0]["protocol"]), (&json!(1), &json!("http")));
    assert_eq!(client.get("/v1/connections?node=9").await.status, 400);
}

async fn balance(client: &Client) {
    client.ok("PUT", "/v1/balance/pause", NONE).await;
    client.ok("PUT", "/v1/balance/bandwidth", json!({ "bytes_per_second": 1_000_000 })).await;
    client.ok("PUT", "/v1/balance/rebuild", json!({ "after_ms": 60_000 })).await;
    let expected = json!({ "paused": true, "copy_bytes_per_second": 1_000_000, "rebuild_after_ms": 60_000 });
    assert_eq!(client.read("/v1/balance").await["settings"], expected);
    client.ok("DELETE", "/v1/balance/pause", NONE).await;

    // The only node cannot be drained, so this route can only refuse.
    assert_eq!(client.json("PUT", "/v1/nodes/0/drain", NONE).await.status, 400);
    client.succeeded.lock().unwrap().insert("drain_node");
    client.ok("DELETE", "/v1/nodes/0/drain", NONE).await;

    let created = client.ok("POST", "/v1/channels", json!({ "name": "scratch", "partitions": 2 })).await;
    let path = "/v1/channels/scratch/replication";
    let change = |replicas: u32| json!({ "generation": created["generation"], "replicas": replicas });
    for replicas in [2, 3] {
        assert_eq!(client.json("PUT", path, change(replicas)).await.status, 400, "{replicas} replicas");
    }

    client.ok("PUT", path, change(1)).await;
    assert_eq!(client.read(path).await["replicas"], 1);
}

async fn consumer_groups(client: &Client) {
    let generation = create(client, 1).await;
    produce(client, &generation, "first").await;
    let preview = client.read("/v1/groups/billing/reset?to=latest&channel=orders").await;
    assert_eq!(client.get("/v1/groups/billing").await.refusal(), "404 E2258", "a preview changes nothing");
    produce(client, &generation, "after the preview").await;
    client.ok("POST", "/v1/groups/billing/reset", preview.clone()).await;

    let committed = client.read("/v1/groups/billing").await["partitions"][0]["committed"].as_u64().unwrap();
    assert_eq!(preview["partitions"][0]["to"], committed);
    let mut beyond = preview.clone();
    beyond["partitions"][0]["to"] = json!(99_999);
    assert_eq!(client.json("POST", "/v1/groups/billing/reset", beyond).await.refusal(), "400 E2256");

    for (to, offset) in
        [("earliest", committed - 1), ("time&at=0", committed - 1), ("offset&at=99", committed + 1)]
    {
        assert_eq!(
            client.read(&format!("/v1/groups/billing/reset?to={to}")).await["partitions"][0]["to"],
            offset,
            "{to}"
        );
    }

    assert_eq!(client.read("/v1/groups").await["groups"][0]["name"], "billing");
    assert_eq!(client.read(&format!("{ORDERS}/readers")).await["readers"][0]["lag"], 1);
    client.ok("DELETE", "/v1/groups/billing", NONE).await;
    assert_eq!(client.send("DELETE", "/v1/groups/billing", b"").await.refusal(), "404 E2258");
}

async fn users_and_permissions(client: &Client) {
    client.ok("PUT", "/v1/users/alice", json!({ "password": "secret" })).await;
    assert_eq!(client.read("/v1/users").await["users"], json!(["alice"]));
    let rule =
        |operations| json!({ "principal": "user:alice", "operations": operations, "resource": "channel:a*" });
    client.ok("POST", "/v1/permissions/allow", rule(json!(["read", "write"]))).await;
    client.ok("POST", "/v1/permissions/withdraw", rule(json!(["write"]))).await;
    assert_eq!(client.read("/v1/permissions").await["permissions"], json!([rule(json!(["read"]))]));

    client.ok("POST", "/v1/permissions/deny", rule(json!(["read", "delete"]))).await;
    client.ok("POST", "/v1/permissions/lift", rule(json!(["read"]))).await;
    let both = json!({ "permissions": [rule(json!(["read"]))], "denials": [rule(json!(["delete"]))] });
    assert_eq!(client.read("/v1/permissions").await, both);

    let alice = client.logged_in("alice", "secret").await;
    assert_eq!(alice.read("/v1/session").await["user"], "alice");
    let events = client.read("/v1/events").await;
    assert!(
        events["events"].as_array().unwrap().iter().any(|event| event["actor"] == "anonymous"),
        "{events}"
    );
    assert!(!events.to_string().contains("secret"));

    alice.ok("DELETE", "/v1/session", NONE).await;
    assert_eq!(alice.read("/v1/session").await["user"], NONE);
    client.ok("DELETE", "/v1/users/alice", NONE).await;
    assert_eq!(
        client.json("POST", "/v1/permissions/withdraw", rule(json!(["all"]))).await.refusal(),
        "404 E2258"
    );
}

async fn quotas(client: &Client) {
    let both = json!({ "user": "*", "producer_byte_rate": 1000, "consumer_byte_rate": 2000 });
    client.ok("PUT", "/v1/quotas", both).await;
    let one =
        json!({ "user": "*", "client_id": null, "producer_byte_rate": null, "consumer_byte_rate": 3000 });
    client.ok("PUT", "/v1/quotas", one.clone()).await;
    assert_eq!(client.read("/v1/quotas").await["quotas"], json!([one]));
    assert_eq!(client.json("PUT", "/v1/quotas", json!({ "producer_byte_rate": 1 })).await.status, 400);
    client.ok("DELETE", "/v1/quotas?user=*", NONE).await;
    assert_eq!(client.send("DELETE", "/v1/quotas?user=*", b"").await.refusal(), "404 E2258");
}

async fn losses(client: &Client, node: &TestNode) {
    node.handle().note_loss("test".to_owned(), "a disk burnt".to_owned(), Vec::new());
    let mut catalogue = node.handle().watch_catalogue();
    let loss =
        catalogue.wait_for(|now| now.losses().count() == 1).await.unwrap().losses().next().unwrap().number;
    assert_eq!(client.read("/v1/health").await["level"], "data_lost");
    client.ok("PUT", &format!("/v1/losses/{loss}/acknowledgement"), NONE).await;
    assert!(node.handle().catalogue().losses().all(|loss| loss.acknowledged));
}

async fn mirrors(served: &TestServer, node: &TestNode, client: &Client) {
    let sources = Arc::new(SourceFiles::new("no-sources".into()));
    tidelog_mirror::start(Arc::clone(&served.broker), node.handle(), sources);
    assert_eq!(client.get("/v1/mirrors/east").await.status, 404);

    // Only a restore creates a mirror without its source.
    let spec = MirrorSpec { topics: vec!["copied".to_owned()], ..MirrorSpec::default() };
    let name = "east".to_owned();
    let cluster_id = "other".to_owned();
    let channels = Default::default();
    let released = Default::default();
    let rules = Default::default();
    let restore = Box::new(MirrorRequest::Restore { name, spec, cluster_id, channels, released, rules });

    Box::pin(served.broker.call(Request::Mirror(restore), bytes::Bytes::new())).await.unwrap();
    client.ok("DELETE", "/v1/mirrors/east/pause", NONE).await;
    client.ok("PUT", "/v1/mirrors/east/pause", NONE).await;
    assert_eq!(client.read("/v1/mirrors/east").await["state"], "paused");
    client.ok("DELETE", "/v1/mirrors/east/pause", NONE).await;
    assert_eq!(client.read("/v1/mirrors").await["mirrors"][0]["state"], "following");
}

/// The client checks each answer against its schema. So a new route needs a step here.
#[tokio::test]
async fn every_route_does_what_it_says_and_answers_as_the_document_says() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let client = served.client();
    losses(&client, &node).await;
    channels_and_records(&client).await;
    name_and_connections(&client).await;
    balance(&client).await;
    consumer_groups(&client).await;
    served.broker.queues().subscribe("mailer", "jobs", Vec::new()).await.unwrap();
    assert_eq!(client.read("/v1/share-groups").await["subscriptions"][0]["channel"], "jobs");
    assert_eq!(client.read("/v1/share-groups/mailer").await["queues"], json!([]));
    assert_eq!(client.read("/v1/share-groups/mailer/dead-letters").await["dead_letters"], json!([]));

    for action in ["retry", "discard"] {
        let path = format!("/v1/share-groups/mailer/dead-letters/{action}");
        assert_eq!(
            client.ok("POST", &path, json!({ "record": null })).await,
            json!({ "done": 0, "gone": 0 })
        );
    }

    applications::use_each_route(&served, &client).await;
    users_and_permissions(&client).await;
    quotas(&client).await;
    appends::raw_and_batch(&client).await;
    mirrors(&served, &node, &client).await;

    for path in
        ["/healthz", "/readyz", "/metrics", "/openapi.json", "/v1/cluster", "/v1/history", "/v1/backups"]
    {
        client.read(path).await;
    }

    let all: BTreeSet<_> = ROUTES.iter().map(|route| route.operation).collect();
    assert_eq!(*client.succeeded.lock().unwrap(), all);
}

#[tokio::test]
async fn an_old_request_never_hits_a_channel_that_was_created_again() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let client = served.client();
    let old = create(&client, 1).await;
    let preview = client.read("/v1/groups/billing/reset?to=latest&channel=orders").await;
    client.ok("DELETE", &format!("{ORDERS}?generation={old}"), NONE).await;
    produce(&client, &create(&client, 1).await, "new").await;

    let state = async || {
        let channel = client.read(ORDERS).await;
        let records = client.read(&format!("{ORDERS}/partitions/0/records")).await;
        (channel["settings"].clone(), channel["partitions"].clone(), records)
    };
    let before = state().await;

    for (method, path, body) in [
        ("PATCH", ORDERS.to_owned(), json!({ "generation": old, "settings": { "retention.ms": "1" } })),
        ("PATCH", ORDERS.to_owned(), json!({ "generation": old, "partitions": 5 })),
        ("POST", format!("{ORDERS}/records"), json!({ "generation": old, "value": "old" })),
        ("POST", format!("{ORDERS}/partitions/0/trim"), json!({ "generation": old, "to": 1 })),
        ("GET", format!("{ORDERS}/partitions/0/records?generation={old}"), NONE),
        ("POST", "/v1/groups/billing/reset".to_owned(), preview),
        ("DELETE", format!("{ORDERS}?generation={old}"), NONE),
    ] {
        assert_eq!(client.json(method, &path, body).await.refusal(), "409 E2105", "{method} {path}");
    }
    assert_eq!(state().await, before);
}

#[tokio::test]
async fn backups_are_listed_from_the_store_also_if_one_is_damaged() {
    let node = TestNode::start().await;
    let store = tempfile::tempdir().unwrap();
    let broker = node.broker(LIMITS);
    let url = format!("file://{}", store.path().display());
    let archive = Archive::new(
        remote::open(&url).unwrap(),
        ArchiveId { cluster: CLUSTER, origin: broker.origin().unwrap() },
    );

    for (name, created) in [("monday", 1), ("damaged", 2), ("friday", 5)] {
        let start = Offset(3);
        let end = Offset(10);
        let chain = Chain(1);
        let log = BackupLog {
            channel: "orders".to_owned(),
            log: LogId::default(),
            start,
            end,
            chain,
            segment_end: (end, chain),
        };

        let backup = Backup {
            keep_ms: None,
            created: TimestampMs(created),
            token: 1,
            is_partial: false,
            checkpoints: Vec::new(),
            logs: vec![log],
        };
        archive.store_backup(&name.parse().unwrap(), &backup).await.unwrap();
    }

    let objects = remote::open(&url).unwrap();
    let manifest =
        objects.list("").await.unwrap().into_iter().find(|object| object.name.contains("damaged")).unwrap();
    replace_file(&OsStorage, &store.path().join(manifest.name), b"noise").unwrap();

    let served = TestServer::start(
        broker,
        "127.0.0.1",
        AdminSettings { archive_url: LiveValue::new(Some(url)), ..AdminSettings::default() },
    );
    let listed = served.client().read("/v1/backups").await;
    let listed = listed["backups"].as_array().unwrap().iter();
    let listed: Vec<_> = listed
        .map(|backup| json!([backup["name"], backup["state"], backup["contents"]["records"]]))
        .collect();

    assert_eq!(
        json!(listed),
        json!([["damaged", "damaged", null], ["friday", "complete", 7], ["monday", "complete", 7]])
    );
}

#[tokio::test]
async fn the_verdict_needs_no_majority() {
    let node = TestNode::start_without_quorum().await;
    let served = TestServer::local(&node);
    assert_eq!(served.client().read("/v1/health").await["level"], "unavailable");
    assert_eq!(served.client().basic("alice", "secret").get("/v1/health").await.refusal(), "503 E2253");
}
