//! ACLs never widen access, and a mirror removes only its own rules.

use tidelog_broker::test_node::{CLUSTER, TIMEOUT, acl, change_access};
use tidelog_state::access::{AccessChange, Acls};
use tidelog_state::command::{Command, MetaCommand};
use tidelog_wire::access::Operation;
use tidelog_wire::kafka::bindings::{self, ALL, ALLOW, LITERAL, PREFIXED, TOPIC};
use tidelog_wire::protocol::{AccessRequest, JobOutcome, JobProgress, MirrorJob, MirrorWork};

use super::*;
use crate::sync::rules::Scope;

fn texts(rules: &Acls) -> Vec<String> {
    rules
        .iter()
        .map(|((who, what), operations)| format!("{who} {} {what}", Operation::list_text(operations)))
        .collect()
}

fn translated(scope: &Scope, acls: &str) -> Acls {
    scope.translate(&parsed(acls)).rules
}

/// ACLs on topics such as `allow bob read m-*; deny bob all m-a`. Each denial names a host.
fn parsed(acls: &str) -> Vec<kafka::DescribeAclsResource> {
    let parse = |text: &str| {
        let [effect, user, operation, name] = text.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{text}")
        };
        let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
        let (name, pattern_type) = prefix.map_or((name, LITERAL), |prefix| (prefix, PREFIXED));
        let (permission_type, host) = if effect == "allow" { (ALLOW, "*") } else { (2, "192.0.2.7") };
        let operation =
            Operation::ALL.into_iter().find(|one| one.name() == operation).map_or(ALL, bindings::number);
        let acl = kafka::AclDescription {
            principal: format!("User:{user}"),
            host: host.to_owned(),
            operation,
            permission_type,
        };
        kafka::DescribeAclsResource {
            resource_type: TOPIC,
            resource_name: name.to_owned(),
            pattern_type,
            acls: vec![acl],
        }
    };
    acls.split("; ").map(parse).collect()
}

#[test]
fn a_denial_takes_all_that_it_overlaps() {
    let scope = Scope { spec: spec("m-*"), ..Scope::default() };
    for (acls, expected) in [
        ("allow bob read m-*; deny bob read m-a", ""),
        ("allow bob read m-a; deny * read m*", ""),
        ("allow * read m-a*; deny bob all *", ""),
        ("allow bob read m-a; deny bob describe m-a", ""),
        ("allow bob alter-configs m-a; deny bob describe-configs m-a", ""),
        ("allow bob read m-a; deny CN=bob,O=Example read m-a", ""),
        ("allow ANONYMOUS read m-a; deny * read m-a", ""),
        ("allow bo* read m-a", ""),
        (
            "allow bob all m-a; deny bob describe m-a",
            "user:bob create,alter-configs,describe-configs channel:m-a",
        ),
        (
            "allow bob read m-a; deny bob write m-a; deny eve read m-a; deny bob read m-ab*",
            "user:bob read channel:m-a",
        ),
        ("allow bob read *; deny bob read secret", "user:bob read channel:m-*"),
    ] {
        assert_eq!(texts(&translated(&scope, acls)).concat(), expected, "{acls}");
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
    assert_eq!(
        translated(&scope, "allow bob write m-*; allow joe write m-*; deny * write m-b"),
        scope.copied
    );
}

#[tokio::test]
async fn the_recorded_acls_become_rules_and_those_of_operators_stay() {
    let fixture = Fixture::with_everything().await;
    let (broker, rules) = (&fixture.mirrors.broker, || texts(fixture.mirrors.catalogue().acls()));
    change_access(broker, AccessRequest::Allow(acl("user:billing", "read", "channel:m-orders"))).await;
    fixture.always(recorded("describe-acls"));
    // Two overlap a denial or name a host. One has a distinguished name, and one is about the cluster.
    assert_eq!(fixture.round().await.warnings.len(), 4);
    let expected = [
        "user:* describe channel:m-orders",
        "user:billing read channel:m-orders",
        "user:billing read group:m-billing",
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
    /// Runs a round in which the source has these ACLs. Returns the rules here.
    async fn rules_after(&self, acls: &str) -> Vec<String> {
        self.always(Response::DescribeAcls(kafka::DescribeAclsResponse {
            resources: parsed(acls),
            ..Default::default()
        }));
        self.round().await;
        texts(self.mirrors.catalogue().acls())
    }
}

/// Regression: a denial that only stopped the producers at the source locked them out here, and `promote` succeeded.
#[tokio::test]
async fn a_fence_prevents_a_promotion_until_an_operator_lets_the_producers_in() {
    let fixture = Fixture::with_pipeline().await;
    assert_eq!(fixture.rules_after("allow bob write m-in").await.len(), 1);
    assert_eq!(fixture.rules_after("allow bob write m-in; deny * write m-*").await, NONE);
    assert_eq!(codes(&fixture.finished("m-in").await.unwrap_err()), ["E2556"]);
    fixture.finished("m-out").await.unwrap();
    change_access(&fixture.mirrors.broker, AccessRequest::Allow(acl("user:bob", "write", "channel:m-in")))
        .await;
    fixture.finished("m-in").await.unwrap();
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
    let check = loop {
        let job = MirrorJob { run: 1, work: MirrorWork::VerifyRest };
        if let JobProgress::Checks(all) =
            Box::pin(crate::jobs::answer(&fixture.mirrors, NAME.to_owned(), job)).await.unwrap()
        {
            break all.into_iter().find(|check| check.subject == "acls").unwrap();
        }
    };
    assert!(check.outcome == JobOutcome::Ok && check.messages.concat().contains("withdrawn"), "{check:?}");
}

#[tokio::test]
async fn a_rule_of_two_mirrors_ends_once_neither_has_it() {
    let fixture = Fixture::with_everything().await;
    let (spec, cluster_id) = (Box::new(spec("x-*")), "second".to_owned());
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
