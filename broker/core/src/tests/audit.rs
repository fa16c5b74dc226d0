//! The audit log: what it records, and who may use it.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tidelog_messages::kafka::ErrorCode;
use tidelog_messages::protocol::{AccessRequest, EventKind};
use tidelog_state::audit::{ACTIVITY, AUDIT_CHANNEL, AuditCommand, CHANGES};
use tidelog_state::command::MetaCommand;
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::ChannelUuid;

use super::*;
use crate::test_node::{acl, change_access, once_ready};

/// A node with an open audit log, its own broker, and the log of changes.
async fn audited() -> (TestNode, Arc<Broker>, LogId) {
    let (node, own) = TestNode::start_with_broker().await;
    own.start_audit_log(true);
    let generation = eventually_async("the audit log is open", async || {
        let catalogue = node.handle().catalogue();
        catalogue
            .audit_log()
            .filter(|channel| channel.pending_reports.is_empty())
            .map(|channel| channel.generation)
    })
    .await;
    (node, own, LogId { generation, partition: CHANGES })
}

fn client(own: &Broker, principal: &str) -> Arc<Broker> {
    own.serve_from(principal.parse().unwrap(), Some("10.0.0.7:4711".parse().unwrap()))
}

/// Waits until `log` has at least so many records, and returns these `fields` of each.
async fn recorded(own: &Broker, log: LogId, count: usize, fields: &[&str]) -> Vec<Value> {
    eventually_async("the records of the audit log", async || {
        let mut found = Vec::new();
        for batch in fetched(own, fetch(log, 0)).await.ok()?.batches {
            let batch = AnyBatch::parse(batch, BatchLimits::CAP).unwrap();
            for record in tidelog_wire::records::Records::of(&batch).unwrap() {
                let record: Value = serde_json::from_slice(&record.unwrap().value.unwrap()).unwrap();
                found.push(fields.iter().map(|field| record[field].clone()).collect());
            }
        }
        (found.len() >= count).then_some(found)
    })
    .await
}

#[tokio::test]
async fn each_change_has_a_record_with_principal_and_address_and_then_leaves_the_outbox() {
    let (node, own, changes) = audited().await;
    change_access(&client(&own, "client:test"), AccessRequest::Allow(acl("user:ann", "all", "channel:pay*")))
        .await;

    let ann = client(&own, "user:ann");
    let log = channel(&ann, "payroll").await;
    assert_eq!(log.generation, Generation(1));
    ann.records().produce(log, batch_of(&["a", "b"])).await.unwrap();
    ann.channels().trim(log, Offset(1)).await.unwrap();

    let (events, _) = node.handle().catalogue().events(Some(0), 100);
    assert!(
        events.iter().any(|event| event.text.starts_with("deleted the offsets")),
        "before its confirmation"
    );
    ann.channels().set_cursor(log, "reader".to_owned(), None).await.unwrap();
    ann.channels().delete_channel("payroll", None).await.unwrap();

    let found = recorded(&own, changes, 5, &["sequence", "principal", "address", "kind"]).await;
    let expected = [
        json!([1, "client:test", "10.0.0.7", "access"]),
        json!([2, "user:ann", "10.0.0.7", "channel"]),
        json!([3, "user:ann", "10.0.0.7", "trim"]),
        json!([4, "user:ann", "10.0.0.7", "group"]),
        json!([5, "user:ann", "10.0.0.7", "channel"]),
    ];
    assert_eq!(found, expected);
    eventually_async("an empty outbox", async || node.handle().catalogue().waiting_change_count() == 0).await;
}

/// Regression: any reader could write "deleted cursor" for any name, the node's own cursors had records, and Kafka's
/// repetition of a deletion had none.
#[tokio::test]
async fn a_deletion_that_finds_nothing_is_recorded_as_a_request() {
    let (_node, own, changes) = audited().await;
    let log = channel(&own, "orders").await;
    let admin = client(&own, "client:test");
    for (broker, name) in [(&own, "internal"), (&admin, "reader")] {
        broker.channels().set_cursor(log, name.to_owned(), Some(Offset(0))).await.unwrap();
        broker.channels().set_cursor(log, name.to_owned(), None).await.unwrap();
    }

    admin.channels().set_cursor(log, "other".to_owned(), None).await.unwrap();
    eventually_async("the coordinator", async || {
        admin.consumer_groups().delete("billing").await == Err(ErrorCode::GROUP_ID_NOT_FOUND)
    })
    .await;

    let expected = [
        json!(["deleted cursor `reader` in partition 0 of channel `orders`"]),
        json!(["asked to delete cursor `other` in partition 0 of channel `orders`, which was gone"]),
        json!(["asked to delete consumer group `billing`, which was gone"]),
    ];
    assert_eq!(recorded(&own, changes, 4, &["text"]).await[1..], expected);
}

#[tokio::test]
async fn a_session_has_one_read_and_one_write_of_a_channel_and_repetitions_are_counted() {
    let (_node, own, changes) = audited().await;
    let log = channel(&own, "orders").await;
    change_access(&own, AccessRequest::Allow(acl("user:shop", "write", "channel:orders"))).await;
    for _ in 0..3 {
        let shop = client(&own, "user:shop");
        let admin = client(&own, "client:test");
        for _ in 0..5 {
            shop.records().produce(log, batch_of(&["a"])).await.unwrap();
            fetched(&shop, fetch(log, 0)).await.unwrap_err();
            fetched(&admin, fetch(log, 0)).await.unwrap();
        }
    }

    let expected = BTreeMap::from([
        (json!(["read", "client:test", "orders"]).to_string(), 3),
        (json!(["refusal", "user:shop", null]).to_string(), 15),
        (json!(["write", "user:shop", "orders"]).to_string(), 3),
    ]);
    let activity = LogId { partition: ACTIVITY, ..changes };
    eventually_async("the counts", async || {
        own.flush_audit_log().await;
        let mut counts = BTreeMap::new();
        for record in recorded(&own, activity, 0, &["type", "principal", "channel", "count"]).await {
            *counts.entry(json!([record[0], record[1], record[2]]).to_string()).or_insert(0) +=
                record[3].as_u64().unwrap();
        }
        if counts == expected { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
}

#[tokio::test]
async fn not_even_an_administrator_writes_trims_or_deletes_the_audit_log() {
    let (_node, own, changes) = audited().await;
    let admin = client(&own, "client:test");
    let channels = admin.channels();
    let set =
        |name: &str, value: &str| BTreeMap::from([(name.to_owned(), SettingChange::Set(value.to_owned()))]);
    let refused = [
        admin.records().produce(changes, batch_of(&["forged"])).await.err(),
        channels.trim(changes, Offset(0)).await.err(),
        channels.delete_channel(AUDIT_CHANNEL, None).await.err(),
        channels.create_channel(new(AUDIT_CHANNEL)).await.err(),
        channels.set_partitions(AUDIT_CHANNEL, 3).await.err(),
        channels.change_settings(AUDIT_CHANNEL, &set("retention.bytes", "1"), false).await.err(),
        channels.change_settings(AUDIT_CHANNEL, &set("retention.ms", "1"), false).await.err(),
        channels.change_settings(AUDIT_CHANNEL, &set("local.retention.ms", "1"), false).await.err(),
        channels.change_settings(AUDIT_CHANNEL, &set("cleanup.policy", "compact"), false).await.err(),
    ];

    assert!(refused.iter().all(|error| *error == Some(BrokerError::AuditLogProtected)), "{refused:?}");
    let forged = [NewRecord::of(b"", b"forged")];
    let error = admin.append_records(ChannelAppend::of(AUDIT_CHANNEL, &forged)).await.unwrap_err();
    assert!(error.message.starts_with("E2870"), "{error}");

    channels.change_settings(AUDIT_CHANNEL, &set("retention.ms", "31536000000"), false).await.unwrap();
    let found = recorded(&admin, changes, 1, &["text"]).await;
    assert_eq!(found, [json!(["configured channel `__tidelog_audit`: retention.ms=31536000000"])]);
}

#[tokio::test]
async fn only_a_rule_with_the_whole_name_opens_the_audit_log_and_no_list_has_it() {
    let (_node, own, changes) = audited().await;
    change_access(&own, AccessRequest::Allow(acl("user:*", "all", "channel:*"))).await;
    change_access(&own, AccessRequest::Allow(acl("user:siem", "all", "channel:__tidelog_audit"))).await;

    let eve = client(&own, "user:eve");
    let siem = client(&own, "user:siem");
    let name = [AUDIT_CHANNEL.to_owned()];
    assert!(matches!(fetched(&eve, fetch(changes, 0)).await, Err(BrokerError::Denied { .. })));
    assert_eq!(eve.cluster().metadata(Some(&name)).unwrap().channels, []);

    fetched(&siem, fetch(changes, 0)).await.unwrap();
    assert_eq!(siem.cluster().metadata(Some(&name)).unwrap().channels.len(), 1);
    assert!(matches!(siem.channels().trim(changes, Offset(0)).await, Err(BrokerError::Denied { .. })));
    assert_eq!(own.cluster().metadata(None).unwrap().channels, []);
}

#[tokio::test]
async fn a_flood_of_changes_stops_only_its_tenant() {
    let (_node, own, _) = audited().await;
    change_access(&own, AccessRequest::Allow(acl("user:*", "all", "channel:*"))).await;
    change_access(&own, AccessRequest::Allow(acl("user:operator", "alter", "cluster"))).await;

    let [shop, ann, operator] = ["user:shop", "user:ann", "user:operator"].map(|name| client(&own, name));
    let log = channel(&shop, "orders").await;
    for flooding in [&shop, &operator] {
        flooding.pace_changes(100_000).await;
    }

    let refused = shop.channels().delete_channel("orders", None).await;
    assert!(matches!(refused, Err(BrokerError::TooManyChanges { .. })), "{refused:?}");
    shop.records().produce(log, batch_of(&["a"])).await.unwrap();
    channel(&ann, "payroll").await;
    channel(&operator, "repairs").await;
}

/// Regression: changes of groups were never refused. So a tenant could fill the events that wait on its node, and the node then
/// confirmed the trims of others without a record.
#[tokio::test]
async fn a_flood_of_changes_of_groups_is_refused_too() {
    let (_node, own, _) = audited().await;
    change_access(&own, AccessRequest::Allow(acl("user:*", "all", "group:*"))).await;
    let [shop, ann] = ["user:shop", "user:ann"].map(|name| client(&own, name));
    shop.pace_changes(100_000).await;
    let reset_to_default = || BTreeMap::from([("share.auto.offset.reset".to_owned(), None)]);

    let refused = shop.queues().configure("jobs", reset_to_default(), false).await;
    assert!(matches!(refused, Err(BrokerError::TooManyChanges { .. })), "{refused:?}");
    let refused = shop.queues().delete("jobs", None).await;
    assert!(matches!(refused, Err(BrokerError::TooManyChanges { .. })), "also for a repetition: {refused:?}");
    ann.queues().configure("jobs", reset_to_default(), false).await.unwrap();
}

#[tokio::test]
async fn while_the_audit_log_takes_nothing_only_the_tenant_with_many_waiting_changes_is_refused() {
    let (node, own) = TestNode::start_with_broker().await;
    // Nothing empties the outbox, because the node has no writer.
    let create = MetaCommand::ChangeAudit(AuditCommand::Create { uuid: ChannelUuid(1) });
    once_ready(async || own.commit_meta(create.clone()).await).await.unwrap();
    change_access(&own, AccessRequest::Allow(acl("user:*", "all", "channel:*"))).await;

    let [shop, ann, admin] = ["user:shop", "user:ann", "client:test"].map(|name| client(&own, name));
    let log = channel(&shop, "orders").await;
    for number in 0..1_023 {
        shop.note_event(EventKind::Trim, format!("change {number}"));
    }

    let refused = shop.channels().delete_channel("orders", None).await;
    assert!(matches!(refused, Err(BrokerError::AuditLogBehind { .. })), "{refused:?}");
    shop.records().produce(log, batch_of(&["a"])).await.unwrap();
    change_access(&own, AccessRequest::Allow(acl("user:shop", "read", "group:jobs"))).await;
    shop.queues().subscribe("jobs", "orders", Vec::new()).await.unwrap();

    let cause = shop.cause(&node.handle());
    for _ in 0..4_096 {
        drop(node.handle().record_change(EventKind::Group, cause.clone(), "a further subscription"));
    }
    channel(&ann, "payroll").await;
    change_access(&admin, AccessRequest::Allow(acl("user:eve", "read", "channel:orders"))).await;
    assert!(node.handle().catalogue().waiting_changes().any(|change| change.event.text.contains("payroll")));
}
