//! Share groups in the API and in the console.

use tidelog_broker::test_node::batch_of;
use tidelog_broker::{ResponseBudget, Worker};
use tidelog_messages::protocol::{AcknowledgeType, Acknowledgement, FailureReport, TakeRequest};
use tidelog_testkit::eventually_async;
use tidelog_wire::ids::{LogId, Offset};

use super::console::{HOSTILE, create, submit};
use super::*;

#[tokio::test]
async fn a_caller_sees_the_queues_and_settings_that_its_permissions_allow() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    let jobs = create(&served, "jobs", 2).await[1];
    let salaries = create(&served, "salaries", 1).await[0];
    served.broker.records().produce(jobs, batch_of(&["a", "b", "c"])).await.unwrap();

    for (group, channel, log) in
        [("mailer", "jobs", jobs), ("mailer", "salaries", salaries), ("payroll", "jobs", jobs)]
    {
        served.broker.queues().subscribe(group, channel, vec![(log, Offset(1))]).await.unwrap();
    }

    served.set_user("alice", "secret", &[("describe", "channel:jobs"), ("describe", "group:mailer")]).await;
    served.set_user("ops", "secret", &[("all", "channel:*"), ("all", "group:*")]).await;
    let alice = served.client().logged_in("alice", "secret").await;
    let ops = served.client().logged_in("ops", "secret").await;

    let list = alice.read("/v1/share-groups").await;
    let [only] = &list["subscriptions"].as_array().unwrap()[..] else { panic!("{list}") };
    assert_eq!((&only["group"], &only["totals"]["ready"]), (&json!("mailer"), &json!(2)));

    let group = alice.read("/v1/share-groups/mailer").await;
    let queues: Vec<_> =
        group["queues"].as_array().unwrap().iter().map(|queue| &queue["state"]["ready"]).collect();
    assert_eq!((queues, &group["settings"]), (vec![&json!(0), &json!(2)], &Value::Null));
    assert_eq!(alice.get("/v1/share-groups/payroll").await.status, 403);
    assert_eq!(ops.get("/v1/share-groups/nobody").await.status, 404);
    assert!(ops.read("/v1/share-groups/mailer").await["settings"].is_array());

    for (page, secrets) in
        [("groups", ["payroll", "salaries"]), ("share-group?name=mailer", ["share.order", "salaries"])]
    {
        let page = format!("/console/{page}");
        let hers = alice.get(&page).await.body;
        let all = ops.get(&page).await.body;
        assert!(hers.contains("jobs</a>") && hers.contains("<td class=\"number\">2</td>"), "{hers}");
        assert!(secrets.iter().all(|secret| all.contains(secret) && !hers.contains(secret)), "{hers}");
    }
}

#[tokio::test]
async fn a_reader_of_a_share_group_and_of_its_channel_resets_it() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    let jobs = create(&served, "jobs", 1).await[0];
    served.broker.records().produce(jobs, batch_of(&["a", "b", "c"])).await.unwrap();
    served.broker.queues().subscribe("mailer", "jobs", vec![(jobs, Offset(1))]).await.unwrap();
    served.set_user("alice", "secret", &[("read", "channel:jobs"), ("read", "group:mailer")]).await;
    served.set_user("bob", "secret", &[("describe", "channel:jobs"), ("read", "group:mailer")]).await;
    served.set_user("eve", "secret", &[("read", "channel:jobs"), ("describe", "group:mailer")]).await;

    let alice = served.client().logged_in("alice", "secret").await;
    let reset = "/v1/groups/mailer/reset";
    let start = async || served.broker.queues().describe("mailer").await.unwrap().unwrap().queues[0].start;

    let preview = alice.read(&format!("{reset}?to=latest")).await;
    let step = &preview["partitions"][0];
    assert_eq!((&step["channel"], &step["committed"], &step["to"]), (&json!("jobs"), &json!(1), &json!(3)));
    assert_eq!(served.client().json("POST", reset, preview.clone()).await.refusal(), "401 E2250");
    for user in ["bob", "eve"] {
        let client = served.client().logged_in(user, "secret").await;
        assert_eq!(client.json("POST", reset, preview.clone()).await.refusal(), "403 E2270", "{user}");
    }
    assert_eq!(start().await, Offset(1));

    alice.ok("POST", reset, preview).await;
    assert_eq!(start().await, Offset(3));
    assert_eq!(alice.get("/v1/groups/mailer").await.refusal(), "404 E2258", "it is no consumer group");
}

/// Regression: the console went to the page of a consumer group with that name, which does not exist.
#[tokio::test]
async fn the_console_shows_a_share_group_after_its_reset() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let jobs = create(&served, "jobs", 1).await[0];
    let client = served.client();
    served.broker.records().produce(jobs, batch_of(&["a", "b", "c"])).await.unwrap();
    served.broker.queues().subscribe("mailer", "jobs", vec![(jobs, Offset(1))]).await.unwrap();

    let answer = submit(&client, "/console/reset-group?name=mailer&to=latest", &[]).await;
    let next = "/console/share-group?name=mailer&done=reset";
    assert_eq!(answer.header("location"), Some(next), "{answer:?}");
    let page = client.get(next).await;
    assert!(page.status == 200 && page.body.contains("The offsets are set."), "{page:?}");
}

const LETTERS: &str = "/v1/share-groups/mailer/dead-letters";

struct UnlimitedBudget;

impl ResponseBudget for UnlimitedBudget {
    async fn grow(&mut self, _: usize) {}
    fn shrink(&mut self, _: usize) {}
}

/// Gives the group `mailer` two dead letters in each of the two partitions of `jobs`. Their output is [`HOSTILE`].
async fn with_dead_letters(served: &TestServer) -> Vec<LogId> {
    create(served, "failed", 1).await;
    let target = [("errors.deadletterqueue.topic.name".to_owned(), Some("failed".to_owned()))];
    served.broker.queues().configure("mailer", target.into(), false).await.unwrap();
    add_dead_letters(served, "jobs").await
}

/// The same for one more channel.
async fn add_dead_letters(served: &TestServer, channel: &str) -> Vec<LogId> {
    let logs = create(served, channel, 2).await;
    let queues = served.broker.queues();
    queues.subscribe("mailer", channel, vec![(logs[0], Offset::ZERO)]).await.unwrap();
    for &log in &logs {
        served.broker.records().produce(log, batch_of(&["a", "b"])).await.unwrap();
        let request = TakeRequest {
            group: "mailer".to_owned(),
            generation: log.generation,
            records_max: 2,
            bytes_max: 1_000,
            wait_ms: 10_000,
            acknowledgements: Vec::new(),
        };

        let worker =
            Worker::with_token(queues.take_native(&request, &mut UnlimitedBudget).await.unwrap().0.holder);
        let reject = Acknowledgement { first: Offset::ZERO, last: Offset(1), kind: AcknowledgeType::Reject };
        let report = FailureReport {
            message: "no address".to_owned(),
            exit_code: Some(65),
            output: HOSTILE.to_owned(),
        };
        queues.acknowledge("mailer", &worker, log, vec![reject], Some(report)).await.unwrap();
    }

    eventually_async("the letters are written", async || {
        let group = queues.describe("mailer").await.unwrap().unwrap();
        group.queues.iter().all(|queue| queue.dead_letters >= 2)
    })
    .await;
    logs
}

#[tokio::test]
async fn the_api_lists_dead_letters_in_pages_and_settles_them_as_far_as_permissions_allow() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    with_dead_letters(&served).await;
    served.set_user("alice", "secret", &[("read", "channel:jobs"), ("read", "group:mailer")]).await;
    served.set_user("ops", "secret", &[("all", "channel:*"), ("all", "group:*")]).await;

    let alice = served.client().logged_in("alice", "secret").await;
    let ops = served.client().logged_in("ops", "secret").await;
    let retry = format!("{LETTERS}/retry");
    let discard = format!("{LETTERS}/discard");

    let first = ops.read(&format!("{LETTERS}?count=3")).await;
    assert_eq!(
        first["dead_letters"][2]["report"],
        json!({ "message": "no address", "exit_code": 65, "output": HOSTILE })
    );

    let last = ops.read(&format!("{LETTERS}?channel=jobs&partition=1&offset=1")).await;
    assert_eq!((&last["dead_letters"][0]["record"], &last["next"]), (&first["next"], &Value::Null));
    assert_eq!(
        alice.read(LETTERS).await["dead_letters"][3]["report"],
        Value::Null,
        "she may not read the letters"
    );

    let page = served.client().get("/console/share-group?name=mailer").await;
    assert!(
        page.status == 200 && page.body.contains("E2250") && !page.body.contains("no address"),
        "{page:?}"
    );

    let one = json!({ "record": first["next"] });
    let all = json!({ "record": null });
    assert_eq!(alice.json("POST", &discard, all.clone()).await.status, 403);
    assert_eq!(alice.ok("POST", &retry, one.clone()).await, json!({ "done": 1, "gone": 0 }));
    assert_eq!(alice.json("POST", &retry, one).await.refusal(), "404 E2258");
    assert_eq!(
        ops.json("POST", &discard, json!({})).await.status,
        400,
        "a forgotten field does not mean all"
    );
    assert_eq!(ops.ok("POST", &discard, all).await["done"], 3);
    assert_eq!(ops.read(LETTERS).await["dead_letters"], json!([]));
}

#[tokio::test]
async fn the_console_shows_the_output_of_dead_letters_as_text_and_discards_one_and_retries_all() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let generation = with_dead_letters(&served).await[0].generation.get();
    let client = served.client();

    let page = client.get("/console/share-group?name=mailer").await.body;
    assert!(
        page.contains("no address") && page.contains("&lt;img src=x") && !page.contains("<img src=x"),
        "{page}"
    );

    let one =
        format!("/console/discard-dead-letters?name=mailer&channel=jobs&generation={generation}&partition=1");
    assert!(page.contains(&format!("{one}&offset=0").replace('&', "&amp;")), "{page}");
    assert_eq!(client.get(&one).await.status, 400, "a part of a record does not mean all");
    for form in [format!("{one}&offset=0"), "/console/retry-dead-letters?name=mailer".to_owned()] {
        assert_eq!(submit(&client, &form, &[]).await.status, 303);
    }

    let queues = served.broker.queues().describe("mailer").await.unwrap().unwrap().queues;
    let counts: Vec<_> =
        queues.iter().map(|queue| (queue.waiting, queue.discarded, queue.dead_letters)).collect();
    assert_eq!(counts, [(2, 0, 0), (1, 1, 0)]);
}

/// Regression: "retry all" stopped at the first queue that failed. So no repetition reached the dead letters behind it.
#[tokio::test]
async fn a_queue_that_fails_does_not_keep_the_dead_letters_of_others_from_their_retry() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    let jobs = with_dead_letters(&served).await;
    add_dead_letters(&served, "alerts").await;
    let rules = [("describe", "channel:alerts"), ("read", "channel:jobs"), ("read", "group:mailer")];
    served.set_user("alice", "secret", &rules).await;
    let alice = served.client().logged_in("alice", "secret").await;

    let partly = alice.json("POST", &format!("{LETTERS}/retry"), json!({ "record": null })).await;
    assert_eq!(partly.refusal(), "504 E2265");
    for queue in served.broker.queues().describe("mailer").await.unwrap().unwrap().queues {
        assert_eq!(queue.waiting, if jobs.contains(&queue.log) { 2 } else { 0 }, "{queue:?}");
    }
}
