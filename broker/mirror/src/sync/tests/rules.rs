//! ACLs never widen access, and a mirror removes only its own rules.

use tidelog_broker::test_node::{CLUSTER, TIMEOUT, acl, change_access};
use tidelog_messages::access::{Acl, Effect, Operation};
use tidelog_messages::kafka::bindings::{self, ALL, ALLOW, LITERAL, PREFIXED, TOPIC};
use tidelog_messages::protocol::{
    AccessRequest, JobOutcome, JobProgress, MirrorCheck, MirrorJob, MirrorWork,
};
use tidelog_state::access::{AccessChange, Acls};
use tidelog_state::command::{Command, MetaCommand};

use super::*;
use crate::sync::rules::Scope;

fn texts(rules: &Acls) -> Vec<String> {
    rules.iter().map(|(key, operations)| key.with(operations.clone()).to_string()).collect()
}

fn translated(scope: &Scope, acls: &str) -> Acls {
    scope.translate(&parsed(acls)).rules
}

/// ACLs such as `allow bob read m-*; deny bob all m-a at 192.0.2.7; allow bob read group:job`.
fn parsed(acls: &str) -> Vec<kafka::DescribeAclsResource> {
    let parse = |text: &str| {
        let (text, host) = text.split_once(" at ").unwrap_or((text, "*"));
        let [effect, user, operation, name] = text.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{text}")
        };
        let (resource_type, name) =
            name.strip_prefix("group:").map_or((TOPIC, name), |name| (bindings::GROUP, name));
        let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
        let (name, pattern_type) = prefix.map_or((name, LITERAL), |prefix| (prefix, PREFIXED));
        let permission_type = if effect == "allow" { ALLOW } else { bindings::DENY };
        let operation =
            Operation::ALL.into_iter().find(|one| one.name() == operation).map_or(ALL, bindings::number);
        let acl = kafka::AclDescription {
            principal: if user.contains(':') { user.to_owned() } else { format!("User:{user}") },
            host: host.to_owned(),
            operation,
            permission_type,
        };

        kafka::DescribeAclsResource {
            resource_type,
            resource_name: name.to_owned(),
            pattern_type,
            acls: vec![acl],
        }
    };
    acls.split("; ").map(parse).collect()
}

#[test]
fn an_acl_keeps_its_meaning_or_gets_stricter_with_a_warning() {
    let scope = Scope { spec: spec("m-*"), ..Scope::default() };
    for (acls, expected, warnings) in [
        ("deny * read *", "user:* read channel:m-* --deny", 0),
        ("deny bob all m-a at 192.0.2.7", "user:bob all channel:m-a --deny --from 192.0.2.7", 0),
        ("allow bob read m-a at 0:0:0:0:0:0:0:1", "user:bob read channel:m-a --from ::1", 0),
        ("allow bob read *; deny bob read secret", "user:bob read channel:m-*", 0),
        ("deny CN=bob,O=Example read m-a", "user:bob read channel:m-a --deny", 1),
        ("deny Group:interns read m-a", "user:* read channel:m-a --deny", 1),
        ("allow bob read m-a at 10.0.0.0/8; allow bob read m-a at example.com", "", 2),
        ("allow bo* read m-a; deny bo* read m-a; allow Role:ops read m-a", "", 3),
    ] {
        let found = scope.translate(&parsed(acls));
        assert_eq!(
            (texts(&found.rules).concat().as_str(), found.inexact.len()),
            (expected, warnings),
            "{acls}"
        );
    }
}

#[test]
fn a_denial_closes_no_other_channel_but_all_that_a_copied_prefix_opens() {
    let scope = Scope { spec: spec("m-*"), others: ["m-own".to_owned()].into(), ..Scope::default() };
    let rules = translated(&scope, "allow * read m-a*; deny bob read *");
    assert_eq!(texts(&rules), ["user:* read channel:m-a*", "user:bob read channel:m-a* --deny"]);
}

#[tokio::test]
async fn denials_arrive_before_allowances_and_leave_after_them() {
    let fixture = Fixture::with_pipeline().await;
    fixture.rules_after("allow * read m-in; deny bob read m-in").await;
    let acls = "allow * write m-in; deny bob write m-in";
    let wanted = translated(&Scope { spec: spec("m-*"), ..Scope::default() }, acls);
    let steps = fixture.mirrors.catalogue().rules_to_copy(NAME, &wanted);
    let steps: Vec<_> = steps.iter().map(|rule| rule.to_string().replace(" channel:m-in", "")).collect();
    assert_eq!(steps, ["user:* none", "user:bob read,write --deny", "user:bob write --deny", "user:* write"]);
    assert_eq!(fixture.rules_after(acls).await, texts(&wanted));

    fixture.change(MirrorChange::Pause { paused: true }).await;
    for (run, acls, is_ok) in [
        (1, acls, true),
        (2, "allow * write m-in", false),
        (3, "allow * write m-in; deny bob write m-*", false),
    ] {
        fixture.serve_acls(acls);
        let check = fixture.verified("acls", run).await;
        assert_eq!(check.outcome == JobOutcome::Ok, is_ok, "{acls}: {check:?}");
    }
}

#[test]
fn a_rule_opens_no_other_channel_and_outlasts_a_promotion() {
    let names = |name: &str| BTreeSet::from([name.to_owned()]);
    for pattern in ["m-*", "*-a"] {
        let scope = Scope {
            spec: spec(pattern),
            followed: names("m-a"),
            others: names("m-own-a"),
            ..Scope::default()
        };
        let rules = translated(&scope, "allow bob read *; allow eve read m-own-a; allow eve read other");
        assert_eq!(texts(&rules), ["user:bob read channel:m-a"], "{pattern}");
    }

    let mut scope = Scope { spec: spec("m-*"), followed: names("m-a"), ..Scope::default() };
    scope.copied = translated(&scope, "allow bob write m-*; allow eve write m-b");
    scope.promoted = names("m-b");
    let mut rules =
        translated(&scope, "allow bob write m-*; allow joe write m-*; deny * write m-b; deny * read *");
    assert!(scope.copied.iter().all(|(key, operations)| rules.remove(key).as_ref() == Some(operations)));
    assert_eq!(texts(&rules), ["user:* read channel:m-a --deny", "user:joe write channel:m-a"]);
}

#[tokio::test]
async fn the_recorded_acls_become_rules_and_those_of_operators_stay() {
    let fixture = Fixture::with_everything().await;
    let broker = &fixture.mirrors.broker;
    let rules = || texts(fixture.mirrors.catalogue().acls());
    change_access(broker, AccessRequest::Allow(acl("user:billing", "read", "channel:m-orders"))).await;
    fixture.always(recorded("describe-acls"));

    // One has a distinguished name, and one is about the cluster.
    assert_eq!(fixture.round().await.warnings.len(), 2);
    let expected = [
        "user:* describe channel:m-orders",
        "user:billing read channel:m-orders",
        "user:billing read group:m-billing",
        "user:ops all channel:m-plain --from 192.0.2.7",
        "user:reader read channel:m-*",
        "user:reader all channel:m-open --deny",
        "user:reader describe group:m-at-end",
        "user:shop write channel:m-orders*",
        "user:shop write transaction:m-shop-*",
    ];
    assert_eq!(rules(), expected);

    change_access(broker, AccessRequest::Allow(acl("user:billing", "read", "group:m-billing"))).await;
    change_access(broker, AccessRequest::Withdraw(acl("user:*", "describe", "channel:m-orders"))).await;
    let catalogue = fixture.mirrors.catalogue();
    let Response::DescribeAcls(answer) = recorded("describe-acls") else { panic!() };
    let wanted = Scope::of(&catalogue, NAME, &spec("m-*"), "first").translate(&answer.resources).rules;
    assert_eq!(catalogue.rules_to_copy(NAME, &wanted), [], "a round proposes only differences");

    fixture.always(recorded("limited-describe-acls"));
    fixture.round().await;
    assert_eq!(rules(), expected[1..]);
    fixture.always(Response::DescribeAcls(kafka::DescribeAclsResponse::default()));
    fixture.round().await;
    assert_eq!(rules(), expected[1..3]);
}

impl Fixture {
    pub(super) fn serve_acls(&self, acls: &str) {
        self.always(Response::DescribeAcls(kafka::DescribeAclsResponse {
            resources: parsed(acls),
            ..Default::default()
        }));
    }

    /// Runs a round in which the source has these ACLs. Returns the rules here.
    pub(super) async fn rules_after(&self, acls: &str) -> Vec<String> {
        self.serve_acls(acls);
        self.round().await;
        texts(self.mirrors.catalogue().acls())
    }

    pub(super) async fn verified(&self, subject: &str, run: u64) -> MirrorCheck {
        loop {
            let job = MirrorJob { run, work: MirrorWork::VerifyRest };
            if let JobProgress::Checks(all) = self.job(job).await {
                return all.into_iter().find(|check| check.subject == subject).unwrap();
            }
        }
    }
}

/// Regression: a denial that only stopped the producers at the source locked them out here, and nothing said so.
#[tokio::test]
async fn a_fence_is_a_warning_until_an_operator_lifts_it_and_prevents_no_promotion() {
    let fixture = Fixture::with_pipeline().await;
    fixture.serve_acls("allow bob write m-in; deny * write m-*");
    assert_eq!(codes(&fixture.round().await.warnings), ["E2556"]);
    fixture.finished("m-in").await.unwrap();
    let fence = Acl { effect: Effect::Deny, ..acl("user:*", "write", "channel:m-*") };
    change_access(&fixture.mirrors.broker, AccessRequest::Withdraw(fence)).await;
    assert_eq!(fixture.round().await.warnings, []);
    assert_eq!(texts(fixture.mirrors.catalogue().acls()), ["user:bob write channel:m-in"]);
}

/// Regression: a standby lacked the rules for a prefix of users.
#[tokio::test]
async fn only_a_tidelog_has_prefixes_of_users() {
    let catalogue = Fixture::with_everything().await.mirrors.catalogue();
    let of =
        |id: &str| texts(&translated(&Scope::of(&catalogue, NAME, &spec("m-*"), id), "allow bo* read m-a"));
    assert_eq!(of(&CLUSTER.to_string()), ["user:bo* read channel:m-a"]);
    assert_eq!(of("MkU3OEVBNTcwNTJENDM2Qg"), NONE);
}

/// Regression: a restored mirror granted it again, and `verify` said `behind` for ever.
#[tokio::test]
async fn a_rule_that_an_operator_has_withdrawn_stays_away_and_is_only_a_remark() {
    let fixture = Fixture::with_pipeline().await;
    let rules = vec![acl("user:bob", "read", "channel:m-in")];
    fixture.change(MirrorChange::Remember { released: Vec::new(), rules }).await;
    assert_eq!(fixture.rules_after("allow bob read m-in").await, NONE);
    fixture.change(MirrorChange::Pause { paused: true }).await;
    let check = fixture.verified("acls", 1).await;
    assert!(check.outcome == JobOutcome::Ok && check.messages.concat().contains("withdrawn"), "{check:?}");
}

#[tokio::test]
async fn a_rule_of_two_mirrors_ends_once_neither_has_it() {
    let fixture = Fixture::with_everything().await;
    let spec = Box::new(spec("x-*"));
    let cluster_id = "second".to_owned();
    let create = MirrorChange::Create { spec, cluster_id, paused: true, adopted: Vec::new() };
    Box::pin(fixture.mirrors.broker.change_mirror("other", 0, create)).await.unwrap();

    for (mirror, operations, expected) in [
        (NAME, "read", "read"),
        ("other", "read", "read"),
        (NAME, "delete", "read,delete"),
        ("other", "delete", "delete"),
    ] {
        let change =
            AccessChange::Copy { mirror: mirror.to_owned(), rule: acl("user:bob", operations, "group:g") };
        let command = Command::Meta(MetaCommand::ChangeAccess(change));
        fixture.mirrors.handle.submit(GroupId::META, command, TIMEOUT).await.unwrap();
        assert_eq!(texts(fixture.mirrors.catalogue().acls()), [format!("user:bob {expected} group:g")]);
    }
}
