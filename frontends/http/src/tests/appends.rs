//! Appends: raw bodies, batches, idempotency keys, and the limits of their senders.

use futures_util::future::join_all;
use tidelog_broker::test_node::LIMITS;
use tidelog_broker::{Limits, MemoryLimit};
use tidelog_wire::murmur2::partition_of;

use super::super::guard::BODY_BYTES_MAX;
use super::*;

const CHANNEL: &str = "/v1/channels/sales";
const RAW: &str = "/v1/channels/sales/raw";
const BATCH: &str = "/v1/channels/sales/batch";

/// Creates the channel, and returns its generation.
async fn create(client: &Client, partitions: u32) -> Value {
    client.ok("POST", "/v1/channels", json!({ "name": "sales", "partitions": partitions })).await["generation"].take()
}

async fn stored(client: &Client) -> Vec<Value> {
    client.read(&format!("{CHANNEL}/records?from=earliest")).await["records"].as_array().unwrap().clone()
}

/// A user who may only write to the channel.
async fn writer(served: &TestServer, name: &str) -> Client {
    served.set_user(name, "secret", &[("write", "channel:sales")]).await;
    served.client().basic(name, "secret")
}

/// A raw body keeps its bytes, and a batch copies what a read has returned.
pub(super) async fn raw_and_batch(client: &Client) {
    let generation = create(client, 3).await;
    let curl = client.with("Content-Type: application/x-www-form-urlencoded");
    let answer = curl.send("POST", &format!("{RAW}?key=id&header=a=1&header=a=x=y"), b"\xff\r\n").await;
    assert_eq!(parsed(&answer)["partition"], partition_of(b"id", 3).get(), "{answer:?}");

    let mut record = stored(client).await.remove(0);
    assert_eq!([&record["value"]["base64"], &record["headers"][1]["value"]["text"]], ["/w0K", "x=y"]);
    record["offset"] =
        client.ok("POST", BATCH, json!({ "records": [record] })).await["records"][0]["offset"].take();
    assert_eq!(stored(client).await[1], record);
    client.ok("DELETE", &format!("{CHANNEL}?generation={generation}"), Value::Null).await;
}

#[tokio::test]
async fn a_repetition_gets_the_first_offsets_also_at_the_same_time_and_with_more_partitions() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let admin = served.client();
    let shop = writer(&served, "shop").await.with("Idempotency-Key: sale-1");
    let records =
        [Some("a"), Some("b"), Some("c"), Some("d"), None].map(|key| json!({ "key": key, "value": "\"x\"" }));
    let batch = json!({ "records": records });

    // The second channel of this name does not know the key.
    for partitions in [1, 3] {
        let generation = create(&admin, partitions).await;
        let mut answers = join_all((0..4).map(|_| shop.ok("POST", BATCH, batch.clone()))).await;
        admin.ok("PATCH", CHANNEL, json!({ "generation": generation, "partitions": 7 })).await;
        answers.push(shop.ok("POST", BATCH, batch.clone()).await);
        assert!(answers.iter().all(|answer| answer["records"] == answers[0]["records"]), "{answers:?}");
        assert_eq!(answers[4]["duplicate"], true);
        assert_eq!(shop.send("POST", &format!("{RAW}?partition=6"), b"other").await.refusal(), "422 E2180");
        assert_eq!(stored(&admin).await.len(), 5);

        let of_other = admin.with("Idempotency-Key: sale-1").ok("POST", BATCH, batch.clone()).await;
        assert_eq!(of_other["duplicate"], false);
        admin.ok("DELETE", &format!("{CHANNEL}?generation={generation}"), Value::Null).await;
    }

    assert_eq!(shop.send("POST", RAW, b"x").await.refusal(), "404 E2103");
    assert_eq!(shop.send("POST", "/v1/channels/other/raw", b"x").await.refusal(), "403 E2270");
}

#[tokio::test]
async fn a_mistake_in_one_record_stores_no_other_and_leaves_the_key_unused() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let client = served.client().with("Idempotency-Key: 1");
    let good = json!({ "partition": 0, "value": "x" });
    create(&client, 2).await;

    for (bad, expected) in [
        (json!({ "key": "no value" }), "400 E2256"),
        (json!({ "value": { "text": "an object" } }), "400 E2256"),
        (json!({ "value": { "base64": "eA==", "whole": false } }), "400 E2256"),
        (json!({ "value": "x", "headers": vec![json!({ "name": "" }); 10_001] }), "400 E2256"),
        (json!({ "value": "x", "partition": 2 }), "404 E2104"),
        (json!({ "value": "x".repeat(LIMITS.batch_bytes), "partition": 1 }), "413 E2107"),
    ] {
        assert_eq!(client.json("POST", BATCH, json!({ "records": [good, bad] })).await.refusal(), expected);
    }

    let other = client.send("POST", &format!("{RAW}?generation=99"), b"x").await;
    // Regression: the error said that the channel was deleted, but it never had this generation.
    assert!(other.body.contains("may have been deleted"), "{}", other.body);
    assert_eq!(other.refusal(), "409 E2105");
    for (page, expected) in [("Origin", "403 E2254"), ("Referer", "415 E2256")] {
        let form = client.with(&format!("{page}: https://evil.example\r\nContent-Type: text/plain"));
        assert_eq!(form.send("POST", RAW, b"x").await.refusal(), expected);
    }
    assert!(stored(&client).await.is_empty());
    client.ok("POST", BATCH, json!({ "records": [good] })).await;
}

/// Regression: appends over HTTP ignored quotas, so a user with 10 KiB/s could fill the disks.
#[tokio::test]
async fn parallel_appends_of_all_routes_share_the_quota_of_their_user() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let admin = served.client();
    let shop = writer(&served, "shop").await;
    create(&admin, 1).await;
    admin.ok("PUT", "/v1/quotas", json!({ "user": "shop", "producer_byte_rate": 4000 })).await;

    let record = json!({ "value": "x".repeat(1000) });
    let requests = [
        (BATCH, json!({ "records": [record] })),
        (RAW, record.clone()),
        ("/v1/channels/sales/records", record),
    ];
    shop.read("/v1/session").await;

    let began = tokio::time::Instant::now();
    join_all(requests.iter().cycle().take(9).map(|(path, body)| shop.ok("POST", path, body.clone()))).await;
    assert!(began.elapsed() >= Duration::from_secs(2), "the last one waits until eight are paid");
}

#[tokio::test]
async fn the_large_bodies_of_one_user_leave_memory_for_those_of_others() {
    let node = TestNode::start().await;
    let broker = node.broker(Limits { memory: MemoryLimit::new(0), ..LIMITS });
    let served = TestServer::start(broker, "127.0.0.1", AdminSettings::default());
    let eve = writer(&served, "eve").await;
    let shop = writer(&served, "shop").await;
    let mut open = Vec::new();

    for (client, bytes, expected) in
        [(&eve, BODY_BYTES_MAX, "100"), (&eve, BODY_BYTES_MAX, "429"), (&shop, 1 << 20, "100")]
    {
        let announced = client.with(&format!("Expect: 100-continue\r\nContent-Length: {bytes}"));
        let mut socket = announced.begin("POST", RAW).await;
        let mut status = [0; 12];
        socket.read_exact(&mut status).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&status), format!("HTTP/1.1 {expected}"));
        open.push(socket);
    }
}

#[tokio::test]
async fn if_match_stores_records_only_at_the_end_that_it_names() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let client = served.client();
    let generation = create(&client, 1).await;
    let first = client.with("If-Match: \"0\"").with("Idempotency-Key: sale-1");
    assert_eq!(parsed(&first.send("POST", RAW, b"first").await)["offset"], 0);

    let late = client.with("If-Match: \"0\"").send("POST", RAW, b"late").await;
    assert_eq!((late.refusal().as_str(), &parsed(&late)["end"]), ("412 E2184", &json!(1)));
    assert_eq!(parsed(&first.send("POST", RAW, b"first").await)["duplicate"], true);

    let two = json!({ "records": [{ "value": "second" }, { "value": "third" }] });
    client.with(&format!("If-Match: {generation}:1")).ok("POST", BATCH, two).await;
    assert_eq!(stored(&client).await.len(), 3);
}

#[tokio::test]
async fn a_condition_that_is_not_clear_stores_nothing() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let client = served.client();
    let deleted = create(&client, 2).await;
    client.ok("DELETE", &format!("{CHANNEL}?generation={deleted}"), Value::Null).await;
    let current = create(&client, 2).await;
    let raw = format!("{RAW}?partition=0");

    for tag in ["", "*", "W/\"0\"", "\"0\", \"1\"", "\"0", "-1", "+0", "0:", "1:0:0", "99999999999999999999"]
    {
        let answer = client.with(&format!("If-Match: {tag}")).send("POST", &raw, b"x").await;
        assert_eq!(answer.refusal(), "400 E2185", "{tag}");
    }

    let at_start = client.with("If-Match: 0");
    assert_eq!(at_start.with("If-Match: 1").send("POST", &raw, b"x").await.refusal(), "400 E2185");
    assert_eq!(at_start.send("POST", &format!("{RAW}?key=id"), b"x").await.refusal(), "400 E2185");
    assert_eq!(client.with("If-None-Match: *").send("POST", &raw, b"x").await.refusal(), "400 E2185");

    let outdated = client.with(&format!("If-Match: \"{deleted}:0\""));
    assert_eq!(outdated.send("POST", &raw, b"x").await.refusal(), "409 E2105");
    assert_eq!(
        outdated.send("POST", &format!("{raw}&generation={current}"), b"x").await.refusal(),
        "400 E2185"
    );
    assert_eq!(stored(&client).await.len(), 0);

    assert_eq!(parsed(&at_start.send("POST", &raw, b"x").await)["offset"], 0);
}
