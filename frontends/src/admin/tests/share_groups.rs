//! Share groups in the API and in the console.

use tidelog_broker::test_node::batch_of;
use tidelog_wire::ids::Offset;

use super::console::create;
use super::*;

#[tokio::test]
async fn a_visitor_sees_the_queues_and_settings_that_its_permissions_allow() {
    let node = TestNode::start().await;
    let served = Served::local(&node);
    let (jobs, salaries) = (create(&served, "jobs", 2).await[1], create(&served, "salaries", 1).await[0]);
    served.broker.produce(jobs, batch_of(&["a", "b", "c"])).await.unwrap();
    for (group, channel, log) in
        [("mailer", "jobs", jobs), ("mailer", "salaries", salaries), ("payroll", "jobs", jobs)]
    {
        served.broker.queues().subscribe(group, channel, vec![(log, Offset(1))]).await.unwrap();
    }
    served.set_user("alice", "secret", &[("describe", "channel:jobs"), ("describe", "group:mailer")]).await;
    served.set_user("ops", "secret", &[("all", "channel:*"), ("all", "group:*")]).await;
    let (alice, ops) = (
        served.client().logged_in("alice", "secret").await,
        served.client().logged_in("ops", "secret").await,
    );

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
        let (hers, all) = (alice.get(&page).await.body, ops.get(&page).await.body);
        assert!(hers.contains("jobs</a>") && hers.contains("<td class=\"number\">2</td>"), "{hers}");
        assert!(secrets.iter().all(|secret| all.contains(secret) && !hers.contains(secret)), "{hers}");
    }
}
