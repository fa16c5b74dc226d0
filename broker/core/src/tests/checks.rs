//! All ways into a log and out of it pass the same checks, and a restore grants nothing that was removed.

use std::time::Duration;

use futures_util::FutureExt as _;
use tidelog_messages::protocol::{
    AccessRequest, Answer, ArchivedAccess, RecordFilter, Request, Scan, SearchRequest,
};
use tidelog_messages::quotas::{Entity, Rates};
use tidelog_tls::scram::user_keys;
use tidelog_wire::certificates::Revocation;
use tidelog_wire::ids::{CertificateId, Chain, LogId, TimestampMs};

use super::*;
use crate::test_node::{CLUSTER, acl, change_access, set_quota};

async fn writer(own: &Arc<Broker>) -> Arc<Broker> {
    change_access(own, AccessRequest::Allow(acl("user:shop", "read,write", "channel:*"))).await;
    own.serve_as(Principal::User("shop".to_owned()))
}

/// An empty log with one setting, and its chain.
async fn log_with(own: &Broker, setting: &str, value: &str) -> (LogId, Chain) {
    let log = channel(own, setting).await;
    let changes = [(setting.to_owned(), SettingChange::Set(value.to_owned()))].into();
    own.channels().change_settings(setting, &changes, false).await.unwrap();
    (log, own.records().chain_at(log, Offset(0)).await.unwrap())
}

/// Regression: an import needed only `write`, and ignored all settings of the channel.
#[tokio::test]
async fn only_the_restore_of_an_administrator_passes_the_limits_of_a_channel() {
    let (_node, own) = TestNode::start_with_broker().await;
    let shop = writer(&own).await;
    let batch = batch_of(&[&"x".repeat(2000)]);
    for (setting, value) in [
        ("max.message.bytes", "1024"),
        ("cleanup.policy", "compact"),
        ("message.timestamp.before.max.ms", "1000"),
    ] {
        let (log, chain) = log_with(&own, setting, value).await;
        let import =
            |after| Request::Copy { log, base: Offset(0), chain, after, purpose: CopyPurpose::Import };
        let restore =
            Request::Copy { log, base: Offset(0), chain, after: None, purpose: CopyPurpose::Restore };
        let expected = shop.records().produce(log, batch.clone()).await.unwrap_err();

        for (client, request) in [
            (&shop, import(None)),
            (&shop, restore.clone()),
            (&own, import(None)),
            (&own, import(Some(chain))),
        ] {
            let found = client.records().append(&request, batch.clone()).await.await.unwrap_err();
            assert_eq!(std::mem::discriminant(&found), std::mem::discriminant(&expected), "{found}");
        }
        own.records().append(&restore, batch.clone()).await.await.unwrap();
    }
}

#[tokio::test]
async fn a_writer_imports_no_append_times_of_its_own() {
    let (_node, own) = TestNode::start_with_broker().await;
    let shop = writer(&own).await;
    let (log, chain) = log_with(&own, "message.timestamp.type", "LogAppendTime").await;
    let request = Request::Copy { log, base: Offset(0), chain, after: None, purpose: CopyPurpose::Import };
    let denied = shop.records().append(&request, batch_of(&["x"])).await.await;
    assert!(matches!(denied, Err(BrokerError::Denied { .. })), "{denied:?}");
    change_access(&own, AccessRequest::Allow(acl("user:shop", "alter-configs", "channel:*"))).await;
    shop.records().append(&request, batch_of(&["x"])).await.await.unwrap();
}

/// Regression: a holder of `alter-configs` could give its own batch the chain of another one. The restore of that one
/// then counted as a duplicate, and the chains seemed to prove it.
#[tokio::test]
async fn only_an_administrator_names_the_chain_behind_a_batch() {
    let (_node, own) = TestNode::start_with_broker().await;
    let shop = writer(&own).await;
    change_access(&own, AccessRequest::Allow(acl("user:shop", "alter-configs", "channel:*"))).await;

    let (log, chain) = log_with(&own, "retention.ms", "-1").await;
    let base = Offset(0);
    let after = Some(Chain(1));
    let forged = shop
        .records()
        .append(
            &Request::Copy { log, base, chain, after, purpose: CopyPurpose::Import },
            batch_of(&["forged"]),
        )
        .await
        .await;

    let restored = own
        .records()
        .append(
            &Request::Copy { log, base, chain, after, purpose: CopyPurpose::Restore },
            batch_of(&["paid"]),
        )
        .await
        .await;
    assert!(!restored.unwrap().duplicate);
    assert!(matches!(forged, Err(BrokerError::Denied { .. })), "{forged:?}");
}

#[tokio::test]
async fn a_routed_copy_has_the_permissions_of_its_caller() {
    let (_node, own) = TestNode::start_with_broker().await;
    let shop = writer(&own).await;
    let (log, chain) = log_with(&own, "retention.ms", "-1").await;
    let copy = |after| Request::Copy { log, base: Offset(0), chain, after, purpose: CopyPurpose::Restore };
    let denied = shop.call(copy(Some(Chain(1))), batch_of(&["forged"])).await.unwrap_err();
    assert!(denied.message.starts_with("E2270 "), "{denied}");
    own.call(copy(None), batch_of(&["paid"])).await.unwrap();
}

/// Regression: a user with a quota wrote and read at any rate through the admin API.
#[tokio::test]
async fn the_records_of_the_admin_api_wait_for_the_quota() {
    let (_node, own) = TestNode::start_with_broker().await;
    let log = channel(&own, "orders").await;
    let scan = Scan {
        log,
        offsets: Offset(0)..Offset(1),
        filter: RecordFilter::default(),
        backward: false,
        skips_damage: false,
        is_first: false,
        count: 1,
        bytes_max: u32::MAX,
        record_bytes_max: u32::MAX,
    };

    for (user, request, payload) in [
        ("writer", Request::Produce { log }, batch_of(&[&"x".repeat(2000)])),
        ("browser", Request::Search(SearchRequest::Scan(Box::new(scan))), Bytes::new()),
        ("searcher", Request::Search(search::first_step(log)), Bytes::new()),
    ] {
        change_access(&own, AccessRequest::Allow(acl(&format!("user:{user}"), "read,write", "channel:*")))
            .await;
        let shop = own.serve_as(Principal::User(user.to_owned()));
        set_quota(&own, user, Rates { produce: Some(1), consume: Some(1) }).await;
        shop.call(request.clone(), payload.clone()).await.unwrap();

        let timed_out = shop
            .access()
            .within_quota(request.clone(), 1, Duration::ZERO, |_| async { Ok(Answer::Done) }.boxed());
        assert!(timed_out.await.unwrap_err().message.starts_with("E2176"));
        let (waited, ()) = tokio::join!(shop.call(request, payload), set_quota(&own, user, Rates::default()));
        waited.unwrap();
    }
}

/// Regression: a repeated restore brought back a removed user, with the old password and permissions.
#[tokio::test]
async fn a_repeated_restore_completes_an_interrupted_one_and_undoes_no_removal() {
    let (mut node, own) = TestNode::start_with_broker().await;
    let user =
        |name: &str| ArchivedAccess::User { name: name.to_owned(), keys: user_keys(CLUSTER, name, "old") };
    let rule = |user, operations| acl(user, operations, "channel:payroll");
    let id = CertificateId(7);
    let entity = Entity::of_texts(Some("ann"), None);
    let archived = [
        ArchivedAccess::Revocation {
            id,
            revocation: Revocation { time: TimestampMs(5), note: String::new() },
        },
        ArchivedAccess::Quota { entity: entity.clone(), rates: Rates { produce: Some(1), consume: Some(2) } },
        user("leaver"),
        ArchivedAccess::Rule(rule("user:leaver", "read")),
        ArchivedAccess::Rule(rule("user:ann", "read,write")),
        user("ann"),
    ]
    .map(|item| AccessRequest::Restore(Box::new(item)));

    for request in &archived[..3] {
        change_access(&own, request.clone()).await;
    }

    let rates = Rates { produce: None, consume: Some(9) };
    set_quota(&own, "ann", rates).await;
    change_access(&own, AccessRequest::Reinstate { id }).await;
    change_access(&own, AccessRequest::RemoveUser { name: "leaver".to_owned() }).await;
    change_access(&own, AccessRequest::Withdraw(rule("user:ann", "write"))).await;
    drop(own);
    node.restart_after(|_| {}).await;

    let own = node.broker(LIMITS);
    change_access(&own, archived[5].clone()).await;
    for request in &archived[..5] {
        assert_eq!(own.access().answer(request.clone()).await, Ok(Answer::StaysRemoved), "{request:?}");
    }

    assert_eq!(own.access().answer(AccessRequest::Users).await, Ok(Answer::Users(vec!["ann".to_owned()])));
    assert_eq!(own.access().rules().await.unwrap(), [rule("user:ann", "read")]);
    assert_eq!(own.access().quotas().await.unwrap(), [(entity, rates)]);
    assert!(!own.is_revoked(id));
}
