//! The console over HTTP, as a browser without JavaScript uses it. `cargo xtask console` tests it in Chromium.

use tidelog_broker::test_node::{batch_of, begin_transaction};
use tidelog_messages::protocol::ConsumerRequest;
use tidelog_wire::ids::{LogId, Offset};

use super::super::stall::Socket;
use super::*;

pub(super) const HOSTILE: &str = "\"><img src=x onerror=alert(1)>\u{202e}";

fn encoded(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02x}")).collect()
}

fn between<'a>(text: &'a str, before: &str, after: &str) -> &'a str {
    let (_, rest) = text.split_once(before).unwrap_or_else(|| panic!("no {before} in {text}"));
    rest.split_once(after).unwrap().0
}

struct FilledForm {
    address: String,
    body: String,
}

/// What a browser sends for the form in `main`: what is typed, and the hidden fields.
fn filled(page: &Answer, typed: &[(&str, &str)]) -> FilledForm {
    let form = between(between(&page.body, "<main", "</main>"), "method=\"post\" action=\"", "</form>");
    let hidden = form.split("type=\"hidden\" name=\"").skip(1);
    let hidden = hidden.map(|rest| (rest.split('"').next().unwrap(), between(rest, "value=\"", "\"")));
    let fields =
        typed.iter().copied().chain(hidden).map(|(name, value)| format!("{name}={}", encoded(value)));
    let address = form.split('"').next().unwrap().to_owned();
    FilledForm { address, body: fields.collect::<Vec<_>>().join("&") }
}

async fn post(client: &Client, form: &FilledForm) -> Answer {
    client
        .with("Content-Type: application/x-www-form-urlencoded")
        .send("POST", &form.address, form.body.as_bytes())
        .await
}

/// Loads a page, and sends its form.
pub(super) async fn submit(client: &Client, page: &str, typed: &[(&str, &str)]) -> Answer {
    post(client, &filled(&client.get(page).await, typed)).await
}

pub(super) async fn create(served: &TestServer, name: &str, partitions: u32) -> Vec<LogId> {
    let new = NewChannel { name: name.to_owned(), partitions, replicas: None, segment_bytes: None };
    served.broker.channels().create_channel(new).await.unwrap();
    let channel = served.broker.cluster().metadata(Some(&[name.to_owned()])).unwrap().channels.remove(0);
    channel.partitions.iter().map(|partition| partition.log).collect()
}

async fn commit(served: &TestServer, group: &str, log: LogId, offset: u64) {
    let request =
        ConsumerRequest::SetOffsets { name: group.to_owned(), offsets: vec![(log, Offset(offset))] };
    served.broker.consumer_groups().answer(request).await.unwrap();
}

/// What a stream sends up to the event that contains `wanted`.
async fn events_until(stream: &mut Box<dyn Socket>, wanted: &str) -> String {
    let mut bytes = Vec::new();
    let read = async {
        while !String::from_utf8_lossy(&bytes)
            .split_once(wanted)
            .is_some_and(|(_, rest)| rest.contains("\n\n"))
        {
            assert!(stream.read_buf(&mut bytes).await.unwrap() > 0, "the stream has ended");
        }
    };

    let found = tokio::time::timeout(Duration::from_secs(30), read).await;
    let text = String::from_utf8(bytes).unwrap();
    assert!(found.is_ok(), "no {wanted} in {text}");
    text
}

#[tokio::test]
async fn every_page_has_the_verdict_and_escapes_what_clients_chose() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    served
        .set_user(
            "ops",
            "secret",
            &[("all", "cluster"), ("all", "channel:*"), ("all", "group:*"), ("all", "transaction:*")],
        )
        .await;
    served.set_user("<img>", "secret", &[("read", &format!("group:{HOSTILE}"))]).await;

    let log = create(&served, "orders", 2).await[0];
    served.broker.records().produce(log, batch_of(&[HOSTILE])).await.unwrap();
    commit(&served, HOSTILE, log, 0).await;
    served.broker.queues().subscribe(&format!("{HOSTILE}2"), "orders", Vec::new()).await.unwrap();
    begin_transaction(&served.broker, HOSTILE, "orders", "open").await;

    let client = served.client().logged_in("ops", "secret").await;
    let hostile = encoded(HOSTILE);
    let quota = [("new_client_id", HOSTILE), ("producer_byte_rate", "1000")];
    assert_eq!(submit(&client, "/console/set-quota", &quota).await.status, 303);

    let plain =
        "overview events channels create-channel set-user allow set-quota repairs backups login logout";
    let of_channel = ["channel", "configure-channel", "delete-channel", "produce"];
    let harmless =
        plain.split(' ').map(str::to_owned).chain(of_channel.map(|page| format!("{page}?name=orders")));
    let with_hostile = [
        "records?name=orders".to_owned(),
        "record?name=orders&partition=0&offset=0".to_owned(),
        "groups".to_owned(),
        "connections".to_owned(),
        "access".to_owned(),
        "transactions".to_owned(),
        format!("transaction?name={hostile}"),
        format!("group?name={hostile}"),
        format!("share-group?name={hostile}2"),
        format!("reset-group?name={hostile}&to=latest"),
        format!("delete-group?name={hostile}"),
        format!("remove-user?name={hostile}"),
        "quotas".to_owned(),
        format!("set-quota?client_id={hostile}"),
        format!("remove-quota?client_id={hostile}"),
        format!("withdraw?principal=user:%3cimg%3e&resource=group:{hostile}"),
    ];

    for (page, has_hostile) in harmless.map(|page| (page, false)).chain(with_hostile.map(|page| (page, true)))
    {
        let answer = client.with(&format!("User-Agent: {HOSTILE}")).get(&format!("/console/{page}")).await;
        assert_eq!(answer.status, 200, "{page}: {}", answer.body);
        assert!(answer.body.contains("data-level=\"healthy\""), "{page}: {}", answer.body);

        let policy = answer.header("content-security-policy").unwrap();
        assert!(policy.contains("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
        let main = between(&answer.body, "<main", "</main>");
        for forbidden in ["<img", "<script", " style=", "\u{202e}<"] {
            assert!(!main.contains(forbidden), "{page} has {forbidden}: {main}");
        }

        let marked = "onerror=alert(1)&gt;<span class=\"mark\">U+202E</span>";
        assert!(!has_hostile || main.contains(marked), "{page}: {main}");
    }

    for page in
        ["nothing", "channel?name=gone", "acknowledge?loss=7", "record?name=orders&partition=0&offset=9"]
    {
        let answer = client.get(&format!("/console/{page}")).await;
        assert_eq!((answer.status, answer.body.contains("data-level=")), (404, true), "{page}");
    }
}

#[tokio::test]
async fn the_overview_says_what_is_known_during_recovery_and_without_a_majority() {
    let served = serve();
    let page = served.client().get("/").await;
    assert_eq!(page.status, 200);
    assert!(
        page.body.contains("data-level=\"unknown\"") && page.body.contains("recovering"),
        "{}",
        page.body
    );

    let node = TestNode::start_without_quorum().await;
    served.broker.attach(node.handle());
    let page = served.client().get("/").await;
    assert_eq!(page.status, 200);
    assert!(!page.body.contains("data-level=\"healthy\""), "{}", page.body);
}

#[tokio::test]
async fn a_form_works_once_and_keeps_what_was_typed_after_an_error() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    served.set_user("ops", "secret", &[("all", "channel:*")]).await;
    let client = served.client().logged_in("ops", "secret").await;
    let refused =
        submit(&client, "/console/create-channel", &[("name", "or ders"), ("partitions", "3")]).await;
    assert_eq!((refused.status, refused.body.contains("value=\"or ders\"")), (400, true), "{}", refused.body);

    let form = filled(&refused, &[("name", "orders"), ("partitions", "3")]);
    assert_eq!(
        post(&client, &form).await.header("location"),
        Some("/console/channel?name=orders&done=created")
    );

    let unconfirmed =
        submit(&client, "/console/delete-channel?name=orders", &[("confirmation", "order")]).await;
    assert_eq!((unconfirmed.status, served.channel_names().len()), (400, 1));
    let deletion = filled(&unconfirmed, &[("confirmation", "orders")]);
    served.broker.channels().delete_channel("orders", None).await.unwrap();

    let forged =
        FilledForm { address: form.address.clone(), body: "name=orders&partitions=1&token=1".to_owned() };
    for form in [form, forged] {
        let answer = post(&client, &form).await;
        assert_eq!((answer.status, answer.body.contains("E2255")), (403, true), "{}", answer.body);
    }

    create(&served, "orders", 1).await;
    assert_eq!(post(&client, &deletion).await.status, 409, "an old form hit the new channel");
}

#[tokio::test]
async fn settings_change_only_after_a_review_and_only_where_they_were_edited() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    served.set_user("ops", "secret", &[("all", "channel:*")]).await;

    let client = served.client().logged_in("ops", "secret").await;
    create(&served, "orders", 1).await;
    let value = |name: &str| {
        served
            .broker
            .channels()
            .settings("orders")
            .unwrap()
            .into_iter()
            .find(|one| one.setting.name() == name)
            .unwrap()
            .value
    };

    let old_form = client.get("/console/configure-channel?name=orders").await;
    let review = submit(&client, "/console/configure-channel?name=orders", &[("segment.ms", "70000")]).await;
    assert_eq!((review.status, value("segment.ms").as_str()), (200, "-1"));
    assert_eq!(post(&client, &filled(&review, &[])).await.status, 303);

    let review = post(&client, &filled(&old_form, &[("segment.ms", ""), ("retention.ms", "90 s")])).await;
    assert_eq!(post(&client, &filled(&review, &[])).await.status, 303);
    assert_eq!([value("segment.ms"), value("retention.ms")], ["70000", "90000"]);
}

#[tokio::test]
async fn records_need_a_login_which_leads_back_and_never_to_another_site() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    served.set_user("ops", "secret", &[("read", "channel:orders")]).await;

    let log = create(&served, "orders", 1).await[0];
    served.broker.records().produce(log, batch_of(&["private"])).await.unwrap();
    let client = served.client();
    let records = "/console/records?name=orders";
    let asked = client.get(records).await;
    assert_eq!((asked.status, asked.body.contains("private")), (401, false));

    let mut tail = client.begin_events("/console/live/records?name=orders&follow=on").await;
    assert!(!events_until(&mut tail, "E2250").await.contains("private"));

    let wrong = post(&client, &filled(&asked, &[("user", "ops"), ("password", "hunter2")])).await;
    assert_eq!((wrong.status, wrong.body.contains("hunter2")), (401, false));
    let right = [("user", "ops"), ("password", "secret")];
    let answer = post(&client, &filled(&wrong, &right)).await;
    assert_eq!(answer.header("location"), Some(records), "{answer:?}");

    let client = client.with(&format!("Cookie: {}", answer.cookie.unwrap().split(';').next().unwrap()));
    assert!(client.get(records).await.body.contains("private"));
    assert_eq!(
        submit(&client, "/console/login?next=//evil.example", &right).await.header("location"),
        Some("/")
    );
}

#[tokio::test]
async fn pages_of_several_partitions_show_each_record_once() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    served.set_user("ops", "secret", &[("read", "channel:orders")]).await;

    let mut expected = BTreeSet::new();
    for log in create(&served, "orders", 3).await {
        let values: Vec<String> = (0..45).map(|number| format!("v{}-{number}", log.partition)).collect();
        served
            .broker
            .records()
            .produce(log, batch_of(&values.iter().map(String::as_str).collect::<Vec<_>>()))
            .await
            .unwrap();
        expected.extend(values);
    }

    let client = served.client().logged_in("ops", "secret").await;
    let mut next = Some("/console/records?name=orders&from=earliest".to_owned());
    let mut shown = Vec::new();
    for _ in 0..3 {
        let page = client.get(&next.unwrap()).await.body;
        shown.extend(
            page.split("<pre dir=\"ltr\">").skip(1).map(|rest| rest.split('<').next().unwrap().to_owned()),
        );
        next = page
            .split_once("\">Later<")
            .map(|(before, _)| before.rsplit('"').next().unwrap().replace("&amp;", "&"));
    }

    shown.sort();
    assert_eq!((shown, next), (expected.into_iter().collect(), None));
}

#[tokio::test]
async fn a_stream_sends_only_changes_and_shares_nothing_between_users() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    served.set_user("eve", "secret", &[("describe", "channel:public")]).await;
    create(&served, "orders", 1).await;

    let mut all = served.client().begin_events("/console/live/channels").await;
    events_until(&mut all, "name=orders").await;
    let mut limited =
        served.client().logged_in("eve", "secret").await.begin_events("/console/live/channels").await;
    create(&served, "public", 1).await;
    assert!(!events_until(&mut limited, "name=public").await.contains("orders"));
    events_until(&mut all, "name=public").await;
    events_until(&mut all, "{\"regions\":[],\"time\"").await;
}

#[tokio::test]
async fn a_tail_continues_at_its_cursor_and_says_what_it_skips() {
    let node = TestNode::start().await;
    let served = TestServer::local(&node);
    served.set_user("ops", "secret", &[("read", "channel:orders")]).await;

    let log = create(&served, "orders", 1).await[0];
    served.broker.records().produce(log, batch_of(&["early"])).await.unwrap();
    let client = served.client().logged_in("ops", "secret").await;
    let page = client.get("/console/records?name=orders&follow=on").await.body;
    served.broker.records().produce(log, batch_of(&["missed\n\ndata: forged"])).await.unwrap();

    let address =
        format!("/console/live/records?name=orders&follow=on&at={}", between(&page, "data-cursor=\"", "\""));
    let mut tail = client.begin_events(&address).await;
    let events = events_until(&mut tail, "missed").await;
    assert!(!events.contains("early") && !events.contains("\ndata: forged"), "{events}");
    served.broker.records().produce(log, batch_of(&["flood"; 1000])).await.unwrap();
    events_until(&mut tail, "Skipped 950 offsets").await;
}

/// Regression: by default, the API returned the records of open and aborted transactions like all others.
#[tokio::test]
async fn the_records_of_an_open_transaction_appear_only_on_request() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    create(&served, "orders", 1).await;
    begin_transaction(&served.broker, "billing", "orders", "undecided").await;

    let client = served.client();
    assert!(!client.get("/console/records?name=orders").await.body.contains("undecided"));
    let held = client.get("/console/transactions").await.body;
    let records =
        format!("/console/records{}", between(&held, "href=\"/console/records", "\"").replace("&amp;", "&"));
    assert!(client.get(&records).await.body.contains("undecided"), "{records}");

    let api = "/v1/channels/orders/partitions/0/records?offset=0";
    assert!(!client.get(api).await.body.contains("undecided"));
    assert!(client.get(&format!("{api}&isolation=uncommitted")).await.body.contains("\"high_watermark\":1"));
    assert!(client.get(&format!("{api}&isolation=committed")).await.body.contains("\"high_watermark\":0"));
}

/// Regression: above 16 partitions the console searched only the first one, and said that no record matches.
#[tokio::test]
async fn a_search_reads_all_partitions_and_its_token_fits_no_other_search_or_generation() {
    let node = TestNode::start().await;
    let served = TestServer::anonymous(&node);
    let log = create(&served, "orders", 24).await[21];
    served.broker.records().produce(log, batch_of(&["paid-in-full", "open", "paid-late"])).await.unwrap();
    let client = served.client();
    let api = "/v1/channels/orders/records";
    assert!(client.get("/console/records?name=orders&search=paid").await.body.contains("paid-in-full"));

    let first = client.read(&format!("{api}?text=paid&last=1")).await;
    assert_eq!(json!([first["records"][0]["value"]["text"], first["complete"]]), json!(["paid-late", false]));
    let next = format!("{api}?text=paid&last=9&position={}", first["position"].as_str().unwrap());
    let second = client.read(&next).await;
    assert_eq!(json!([second["records"][0]["offset"], second["complete"]]), json!([0, true]));
    assert_eq!(client.get(&format!("{next}&key=other")).await.status, 400);

    served.broker.channels().delete_channel("orders", None).await.unwrap();
    create(&served, "orders", 1).await;
    assert!(client.get(&next).await.body.contains("E2105"));
}
