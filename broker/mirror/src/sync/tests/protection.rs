//! A copy is as protected as its source, or `plan` and `verify` say where it is not.

use tidelog_broker::test_node::{acl, change_access};
use tidelog_messages::access::{Acl, Effect};
use tidelog_messages::protocol::{
    AccessRequest, ConsumerRequest, ENCRYPTION_SETTING, JobOutcome, MirrorAnswer, REVOKED_SETTING_PREFIX,
};
use tidelog_wire::certificates::Revocation;
use tidelog_wire::ids::{CertificateId, ClusterId, Offset};

use super::*;
use crate::lifecycle;

impl Fixture {
    /// The standby of a tidelog that does not encrypt, with a copy of `m-in`.
    async fn standby() -> Self {
        let fixture = Self::start(None).await;
        let cluster_id = ClusterId(99).to_string();
        fixture.change(MirrorChange::Delete).await;
        fixture.until("the deletion", || fixture.mirrors.catalogue().mirror(NAME).is_none()).await;
        fixture.source.with(|script| {
            script.cluster_id.clone_from(&cluster_id);
            script.log("m-in", 0).append(&["a"]);
        });

        let spec = Box::new(spec("m-*"));
        fixture.change(MirrorChange::Create { spec, cluster_id, paused: false, adopted: Vec::new() }).await;
        fixture.serve_protection(&[(ENCRYPTION_SETTING, "false")]);
        fixture.rules_after("allow joe read m-in").await;
        fixture.caught_up().await;
        fixture
    }

    fn serve_protection(&self, values: &[(&str, &str)]) {
        self.describe(vec![configs(2, "m-in", &[]), configs(4, "", values)]);
    }

    /// The codes about protection in the plan, which `verify` must have too.
    async fn unprotected(&self, run: u64) -> Vec<String> {
        let mut planned = codes(&self.planned().await.warnings);
        planned.retain(|code| ["E2592", "E2594", "E2595"].contains(&code.as_str()));
        self.change(MirrorChange::Pause { paused: true }).await;
        let check = self.verified("protection", run).await;
        assert!(planned.iter().all(|code| check.messages.concat().contains(code)), "{check:?}");
        let expected = if planned.is_empty() { JobOutcome::Ok } else { JobOutcome::Different };
        assert_eq!(check.outcome, expected, "{check:?}");
        planned
    }

    async fn commit_in(&self, group: &str, channel: &str) {
        let offsets = vec![(self.log(channel, 0), Offset(0))];
        let request = ConsumerRequest::CommitOffsets { name: group.to_owned(), offsets };
        let commit = async || Box::pin(self.mirrors.broker.consumer_groups().answer(request.clone())).await;
        tidelog_testkit::eventually_async("the commit", commit).await;
    }
}

/// Regression: after a switch back, the old rule of the standby outlived its withdrawal at the new primary.
#[tokio::test]
async fn an_adopting_mirror_takes_over_the_allowances_that_its_source_has_too() {
    let fixture = Fixture::standby().await;
    for rule in [acl("user:bob", "read,write", "channel:m-in"), acl("user:bob", "read", "channel:own")] {
        change_access(&fixture.mirrors.broker, AccessRequest::Allow(rule)).await;
    }

    fixture.serve_acls("allow bob read m-in; allow bob read own");
    let created =
        Box::pin(lifecycle::create(&fixture.mirrors, &fixture.mirrors.broker, NAME, spec("m-*"), true));
    let created = created.await.unwrap();
    assert!(matches!(&created, MirrorAnswer::Created(done) if done.created), "{created:?}");

    let mirrors = &fixture.mirrors;
    let copied = mirrors.catalogue().mirror(NAME).unwrap().rules.clone();
    let has_bob = copied.keys().any(|key| key.principal.to_string() == "user:bob");
    assert!(!has_bob, "without an adopted channel, the rules stay the operator's: {copied:?}");

    Box::pin(crate::sync::rules::adopt(mirrors, &mirrors.broker, NAME)).await.unwrap();
    let rules = fixture.rules_after("allow joe read other").await;
    assert_eq!(rules, ["user:bob write channel:m-in", "user:bob read channel:own"]);
}

/// Regression: `verify` looked only at the copied rules, and called the ACLs equal while the standby allowed more.
#[tokio::test]
async fn a_rule_that_only_the_standby_has_is_a_difference() {
    let fixture = Fixture::standby().await;
    let broker = &fixture.mirrors.broker;
    change_access(broker, AccessRequest::Allow(acl("user:bob", "read", "channel:own"))).await;
    change_access(broker, AccessRequest::Allow(acl("user:joe", "describe", "channel:*"))).await;
    assert_eq!(fixture.unprotected(1).await, NONE, "the source lets joe read, and so describe");

    let rule = acl("user:bob", "read", "channel:*");
    change_access(broker, AccessRequest::Allow(rule.clone())).await;
    assert_eq!(fixture.unprotected(2).await, ["E2592"]);

    change_access(broker, AccessRequest::Allow(Acl { effect: Effect::Deny, ..rule })).await;
    assert_eq!(fixture.unprotected(3).await, NONE);
}

/// Regression: a standby stored the records of an encrypted cluster unencrypted, and no command said so.
#[tokio::test]
async fn missing_encryption_and_a_missing_revocation_are_differences() {
    let fixture = Fixture::standby().await;
    fixture.serve_protection(&[(ENCRYPTION_SETTING, "true")]);
    assert_eq!(fixture.unprotected(1).await, ["E2594"]);

    let id = CertificateId(5);
    fixture.serve_protection(&[
        (ENCRYPTION_SETTING, "false"),
        (&format!("{REVOKED_SETTING_PREFIX}{id}"), "true"),
    ]);
    assert_eq!(fixture.unprotected(2).await, ["E2595"]);

    let revocation = Revocation { time: TimestampMs(1), note: String::new() };
    change_access(&fixture.mirrors.broker, AccessRequest::Revoke { id, revocation, force: true }).await;
    assert_eq!(fixture.unprotected(3).await, NONE);

    fixture.serve_protection(&[]);
    assert!(format!("{:?}", fixture.planned().await.warnings).contains("does not tell its encryption"));
}

/// Regression: a copied rule for `group:*` let a user of the source delete the group of another tenant.
#[tokio::test]
async fn a_copied_rule_opens_no_local_group() {
    let fixture = Fixture::standby().await;
    let acls = "allow bob all group:*";
    fixture.commit_in("billing", "m-in").await;
    let own = NewChannel { name: "payroll".to_owned(), partitions: 1, replicas: None, segment_bytes: None };
    fixture.mirrors.broker.channels().create_channel(own).await.unwrap();
    assert_eq!(fixture.rules_after(acls).await, ["user:bob all group:*"]);

    fixture.commit_in("payroll-run", "payroll").await;
    assert!(format!("{:?}", fixture.planned().await.warnings).contains("local groups `payroll-run`"));
    fixture.change(MirrorChange::Pause { paused: true }).await;
    let check = fixture.verified("acls", 1).await;
    assert!(check.messages.concat().contains("opens the local group `payroll-run`"), "{check:?}");

    fixture.change(MirrorChange::Pause { paused: false }).await;
    assert_eq!(fixture.rules_after(acls).await, ["user:bob all group:billing"]);
    assert_eq!(codes(&fixture.round().await.warnings), ["E2593"]);
    fixture.change(MirrorChange::Pause { paused: true }).await;
    assert_eq!(fixture.verified("acls", 2).await.outcome, JobOutcome::Ok);
}
