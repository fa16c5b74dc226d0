//! What applications do over HTTP: wait, follow, commit offsets, and work on jobs.

use tidelog_broker::test_node::{TIMEOUT, acl, batch_of, begin_transaction, change_access, set_quota};
use tidelog_messages::protocol::AccessRequest;
use tidelog_messages::quotas::Rates;
use tidelog_wire::ids::{LogId, Offset, Partition};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::time::timeout;

use super::super::stall::Socket;
use super::console::create;
use super::*;

const RECORDS: &str = "/v1/channels/orders/records";
const EVENTS: &str = "/v1/channels/orders/events";
const OFFSETS: &str = "/v1/groups/billing/offsets/orders";
const QUEUE: &str = "/v1/share-groups/mailer/channels/orders";

/// A channel with two partitions, and a user who may only read it and two groups.
struct Shop {
    served: TestServer,
    client: Client,
    logs: Vec<LogId>,
    _node: TestNode,
}

impl Shop {
    async fn start() -> Self {
        let node = TestNode::start().await;
        let served = TestServer::local(&node);
        let rules = [("read", "channel:orders"), ("read", "group:billing"), ("read", "group:mailer")];
        served.set_user("shop", "secret", &rules).await;
        let client = served.client().logged_in("shop", "secret").await;
        let logs = create(&served, "orders", 2).await;
        Self { served, client, logs, _node: node }
    }

    async fn append(&self, partition: u32, values: &[&str]) {
        let log = LogId { partition: Partition(partition), ..self.logs[0] };
        self.served.broker.records().produce(log, batch_of(values)).await.unwrap();
    }

    async fn add_partition(&self) {
        self.served.broker.channels().configure_channel("orders", None, Some(3), &[].into()).await.unwrap();
    }

    async fn recreate(&mut self) {
        self.served.broker.channels().delete_channel("orders", None).await.unwrap();
        self.logs = create(&self.served, "orders", 2).await;
    }

    async fn take(&self, query: &str) -> Vec<Value> {
        let taken = self.client.ok("POST", &format!("{QUEUE}/take?{query}"), Value::Null).await;
        taken["jobs"].as_array().unwrap().clone()
    }

    async fn acknowledge(&self, action: &str, jobs: &[&Value]) -> String {
        let receipts: Vec<_> = jobs.iter().map(|job| &job["receipt"]).collect();
        let body =
            json!({ "receipts": receipts, "action": action, "delay_ms": (action == "release").then_some(0) });
        self.client.json("POST", &format!("{QUEUE}/acknowledge"), body).await.refusal().trim().to_owned()
    }
}

fn values(page: &Value) -> Vec<&str> {
    page["records"]
        .as_array()
        .unwrap()
        .iter()
        .map(|record| record["value"]["text"].as_str().unwrap())
        .collect()
}

struct Events(Lines<BufReader<Box<dyn Socket>>>);

impl Events {
    async fn open(client: &Client, path: &str) -> Self {
        let mut events = Self(BufReader::new(client.begin_events(path).await).lines());
        assert_eq!(events.line("HTTP/1.0 ").await.unwrap(), "200 OK");
        events
    }

    /// The rest of the next line that begins so. `None` at the end of the stream.
    async fn line(&mut self, prefix: &str) -> Option<String> {
        let found = async {
            loop {
                if let Some(rest) = self.0.next_line().await.unwrap()?.strip_prefix(prefix) {
                    return Some(rest.to_owned());
                }
            }
        };
        timeout(TIMEOUT, found).await.unwrap()
    }

    /// The data of the next event that is no `position`. It must have this name.
    async fn expect(&mut self, name: &str) -> Value {
        let mut found = "position".to_owned();
        while found == "position" {
            found = self.line("event: ").await.unwrap();
        }

        let data = self.line("data: ").await.unwrap();
        assert_eq!(found, name, "{data}");
        serde_json::from_str(&data).unwrap()
    }

    /// Returns the header that continues behind the next record, which must have this value.
    async fn record(&mut self, value: &str) -> String {
        assert_eq!(self.expect("record").await["value"]["text"], value);
        format!("Last-Event-ID: {}", self.line("id: ").await.unwrap())
    }
}

/// The step of the test of all routes.
pub(super) async fn use_each_route(served: &TestServer, client: &Client) {
    let generation = create(served, "tasks", 1).await[0].generation;
    let offsets = "/v1/groups/readers/offsets/tasks";
    let queue = "/v1/share-groups/workers/channels/tasks";
    let committed = json!({ "generation": generation, "offsets": [{ "partition": 0, "offset": 0 }] });
    client.ok("PUT", offsets, committed.clone()).await;
    assert_eq!(client.read(offsets).await, committed);

    client.ok("PUT", queue, Value::Null).await;
    client.ok("POST", &format!("{queue}/take"), Value::Null).await;
    client.ok("POST", &format!("{queue}/acknowledge"), json!({ "receipts": [] })).await;
    Events::open(client, "/v1/channels/tasks/events").await;
    client.succeeded.lock().unwrap().insert("follow_records");
}

#[tokio::test]
async fn a_stream_resumes_and_reports_what_it_cannot_deliver() {
    let mut shop = Shop::start().await;
    shop.append(1, &["before"]).await;
    let latest = format!("{EVENTS}?from=latest");
    let mut events = Events::open(&shop.client, &latest).await;
    begin_transaction(&shop.served.broker, "open", "orders", "uncommitted").await;
    shop.append(1, &["a\n\nevent: forged", "b", "c"]).await;
    let resuming = shop.client.with(&events.record("a\n\nevent: forged").await);

    shop.served.broker.channels().trim(shop.logs[1], Offset(3)).await.unwrap();
    let mut events = Events::open(&resuming, &latest).await;
    shop.append(1, &["d"]).await;

    let gap = events.expect("gap").await;
    assert_eq!([&gap["partition"], &gap["start"], &gap["end"]], [1, 2, 3]);
    events.record("c").await;
    events.record("d").await;
    shop.add_partition().await;
    shop.append(2, &["added"]).await;
    events.record("added").await;

    shop.recreate().await;
    events.expect("failure").await;
    assert_eq!(events.line("event").await, None);
    assert_eq!(resuming.get(&latest).await.refusal(), "409 E2105");
    assert_eq!(shop.client.with("Last-Event-ID: 17").get(EVENTS).await.status, 400);
}

#[tokio::test]
async fn a_stream_ends_with_its_permission_and_with_its_node() {
    let shop = Shop::start().await;
    let mut events = Events::open(&shop.client, EVENTS).await;
    let rule = acl("user:shop", "read", "channel:orders");
    change_access(&shop.served.broker, AccessRequest::Withdraw(rule.clone())).await;
    shop.append(0, &["secret"]).await;
    let failure = events.expect("failure").await;
    assert_eq!((&failure["status"], &failure["code"]), (&json!(403), &json!("E2270")));

    change_access(&shop.served.broker, AccessRequest::Allow(rule)).await;
    let mut events = Events::open(&shop.client, EVENTS).await;
    events.record("secret").await;
    shop.served.broker.begin_stop();
    assert_eq!(events.line("event: record").await, None);
}

#[tokio::test]
async fn a_reader_waits_commits_and_continues_at_the_offsets_of_its_group() {
    let mut shop = Shop::start().await;
    let client = shop.client.clone();
    let next = format!("{RECORDS}?group=billing&wait_ms=30000&count=1");
    let later = async {
        assert!(values(&client.read(&format!("{RECORDS}?wait_ms=100")).await).is_empty());
        shop.append(0, &["a", "b"]).await;
    };
    let (page, ()) = tokio::join!(client.read(&next), Box::pin(later));

    assert_eq!(values(&page), ["a"]);
    let commit = |page: &Value| json!({ "position": page["position"] });
    client.ok("PUT", OFFSETS, commit(&page)).await;

    let page = client.read(&next).await;
    assert_eq!(values(&page), ["b"]);
    client.ok("PUT", OFFSETS, commit(&page)).await;
    shop.add_partition().await;
    shop.append(2, &["added"]).await;
    assert_eq!(values(&client.read(&format!("{next}&from=latest")).await), ["added"]);

    let beyond = json!({ "generation": page["generation"], "offsets": [{ "partition": 0, "offset": 3 }] });
    assert_eq!(client.json("PUT", OFFSETS, beyond).await.refusal(), "400 E2256");
    assert_eq!(client.json("PUT", "/v1/groups/other/offsets/orders", commit(&page)).await.status, 403);
    assert_eq!(client.get(&format!("{RECORDS}?group=other")).await.status, 403);
    shop.recreate().await;
    shop.append(0, &["new"]).await;
    assert_eq!(client.json("PUT", OFFSETS, commit(&page)).await.refusal(), "409 E2105");
    assert_eq!(values(&client.read(&next).await), ["new"]);
}

#[tokio::test]
async fn only_the_receipt_of_the_last_delivery_decides_about_a_job() {
    let mut shop = Shop::start().await;
    shop.append(0, &["a"]).await;
    assert_eq!(shop.client.send("POST", &format!("{QUEUE}/take"), b"").await.refusal(), "404 E2258");
    assert_eq!(shop.client.send("PUT", "/v1/share-groups/other/channels/orders", b"").await.status, 403);
    shop.client.ok("PUT", QUEUE, Value::Null).await;

    let first = &shop.take("").await[0];
    assert_eq!(shop.acknowledge("extend", &[first]).await, "204");
    assert_eq!(shop.acknowledge("release", &[first]).await, "204");

    let second = &shop.take("wait_ms=30000").await[0];
    assert_eq!((&second["record"]["value"]["text"], &second["deliveries"]), (&json!("a"), &json!(2)));
    assert_eq!(shop.acknowledge("accept", &[first]).await, "409 E2430");
    assert_eq!(shop.acknowledge("extend", &[first, second]).await, "409 E2272");
    for _repeated in 0..2 {
        assert_eq!(shop.acknowledge("accept", &[second]).await, "204");
    }

    for action in ["release", "reject", "extend"] {
        assert_eq!(shop.acknowledge(action, &[first]).await, "409 E2430", "{action}");
    }

    let later = async {
        assert!(shop.take("wait_ms=100").await.is_empty());
        shop.append(1, &["b"]).await;
    };
    let (jobs, ()) = tokio::join!(shop.take("wait_ms=30000"), Box::pin(later));
    assert_eq!(shop.acknowledge("reject", &[&jobs[0]]).await, "204");
    assert_eq!(shop.acknowledge("accept", &[&jobs[0]]).await, "409 E2430");
    shop.recreate().await;
    assert_eq!(shop.acknowledge("accept", &[second]).await, "409 E2271");
}

/// Regression: only the command line checked for delays. So a job for "in one hour" got the status 201, and ran at once.
#[tokio::test]
async fn a_channel_without_delays_refuses_a_job_for_later() {
    let shop = Shop::start().await;
    shop.served.set_user("mail", "secret", &[("write", "channel:orders")]).await;
    let client = shop.served.client().basic("mail", "secret");
    let append = async |time: u64| {
        let path = format!("/v1/channels/orders/raw?header=tidelog-deliver-at={time}");
        client.send("POST", &path, b"cancel").await
    };

    let refused = append(9_000_000_000_000).await;

    assert_eq!(refused.refusal(), "400 E3402");
    assert_eq!(values(&shop.client.read(RECORDS).await), [""; 0]);
    assert_eq!(append(1).await.status, 201, "this job is due");
}

/// Regression: a subscription over HTTP gave its group Kafka's defaults, so its workers ran the jobs of aborted transactions.
#[tokio::test]
async fn a_new_group_gets_no_job_of_an_open_transaction() {
    let shop = Shop::start().await;
    begin_transaction(&shop.served.broker, "open", "orders", "uncommitted").await;
    shop.append(1, &["committed"]).await;

    shop.client.ok("PUT", QUEUE, Value::Null).await;

    let jobs = shop.take("count=10&wait_ms=30000").await;
    let values: Vec<_> = jobs.iter().map(|job| &job["record"]["value"]["text"]).collect();
    assert_eq!(values, ["committed"]);
    assert!(shop.take("wait_ms=300").await.is_empty());
}

#[tokio::test]
async fn jobs_and_streams_share_the_quota_for_reading() {
    let shop = Shop::start().await;
    let large = "x".repeat(500_000);
    shop.client.ok("PUT", QUEUE, Value::Null).await;
    shop.append(0, &[&large, "small"]).await;
    set_quota(&shop.served.broker, "shop", Rates { produce: None, consume: Some(1024) }).await;
    assert_eq!(shop.take("count=2").await.len(), 1);

    let taking = Box::pin(async { assert_eq!(shop.take("").await.len(), 1) });
    let following = Box::pin(async { drop(Events::open(&shop.client, EVENTS).await.record(&large).await) });
    let mut either = futures_util::future::select(taking, following);
    assert!(timeout(Duration::from_secs(1), &mut either).await.is_err());
    set_quota(&shop.served.broker, "shop", Rates::default()).await;
    drop(either.await);
}

/// Regression: a page waited for the quota that its own first record had used up, and failed. So did each repetition.
#[tokio::test]
async fn a_page_delivers_the_records_that_used_up_its_quota() {
    let shop = Shop::start().await;
    shop.append(0, &[&"x".repeat(500_000), "small"]).await;
    set_quota(&shop.served.broker, "shop", Rates { produce: None, consume: Some(1024) }).await;
    assert_eq!(values(&shop.client.read(&format!("{RECORDS}?wait_ms=30000")).await).len(), 1);
}

/// Regression: a reader with a condition could commit only up to its last match, so it examined the rest again and again.
/// And a key that was not UTF-8 became another one, which the search did not find.
#[tokio::test]
async fn a_reader_with_conditions_commits_what_it_has_passed() {
    let shop = Shop::start().await;
    shop.append(1, &["a", "b"]).await;
    for (partition, offset) in [(0, 0), (1, 2)] {
        let page = shop.client.read(&format!("{RECORDS}?group=billing&text=z&partition={partition}")).await;
        assert_eq!(page["offsets"], json!([{ "partition": partition, "offset": offset }]));
        let commit = json!({ "generation": page["generation"], "offsets": page["offsets"] });
        shop.client.ok("PUT", OFFSETS, commit).await;
    }
    assert_eq!(shop.client.get(&format!("{RECORDS}?key=%ff")).await.refusal(), "400 E2256");
}

/// Regression: a user without any permission took all event streams of a node, and operators got no live page.
#[tokio::test]
async fn one_user_gets_only_a_share_of_the_streams_and_waiting_requests() {
    let shop = Shop::start().await;
    shop.served.set_user("ops", "secret", &[("describe", "cluster")]).await;
    let live = "/console/live/overview";
    let waiting = format!("{RECORDS}?wait_ms=1");
    let mut streams = Vec::new();
    shop.client.read(&waiting).await;
    for _ in 0..PLACES_MAX * 3 / 4 {
        streams.push(Events::open(&shop.client, live).await);
    }

    for path in [&waiting, live, EVENTS] {
        assert_eq!(shop.client.get(path).await.refusal(), "429 E2260", "{path}");
    }
    shop.client.read(RECORDS).await;
    Events::open(&shop.served.client().basic("ops", "secret"), live).await;
}
