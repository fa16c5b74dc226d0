//! A plan says whether each topic, group and user will work, and what the mirror leaves out.

use tidelog_broker::test_node::{acl, change_access};
use tidelog_messages::access::{Acl, Effect};
use tidelog_messages::protocol::AccessRequest;

use super::*;

const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";

/// The outcome for one name, and the codes of its reasons.
fn verdict(plan: &MirrorPlan, name: &str) -> String {
    let found = plan.verdicts.iter().find(|verdict| verdict.name == name).expect(name);
    format!("{:?} {}", found.outcome, codes(&found.reasons).join(" ")).trim().to_owned()
}

/// The examples of one kind of omission. `None` if the plan does not list it.
fn omitted(plan: &MirrorPlan, what: &str) -> Option<(Option<u64>, String)> {
    let found = plan.omitted.iter().find(|one| one.what == what)?;
    Some((found.count, found.examples.join(", ")))
}

impl Fixture {
    /// A Kafka with the topics `m-in` and `m-out`, which `bob` may read. Nothing is copied yet.
    async fn before_a_move() -> Self {
        let fixture = Self::with_everything().await;
        for topic in ["m-in", "m-out"] {
            fixture.source.with(|script| script.log(topic, 0).append(&["a"]));
        }
        fixture.describe_topics(&[], &[]);
        fixture.serve_acls("allow bob read m-*; allow bob read group:*");
        fixture.always(Response::ListGroups(kafka::ListGroupsResponse::default()));
        fixture
    }

    fn describe_topics(&self, of_input: &[(&str, &str)], of_broker: &[(&str, &str)]) {
        self.describe(vec![
            configs(2, "m-in", of_input),
            configs(2, "m-out", &[]),
            configs(4, "0", of_broker),
        ]);
    }

    fn serve_sizes(&self, sizes: [(&str, i64); 2]) {
        let sized = |(name, partition_size): (&str, i64)| kafka::DescribeLogDirsTopic {
            name: name.to_owned(),
            partitions: vec![kafka::DescribeLogDirsPartition { partition_size, ..Default::default() }],
        };
        let results =
            vec![kafka::DescribeLogDirsResult { topics: sizes.map(sized).into(), ..Default::default() }];
        self.always(Response::DescribeLogDirs(kafka::DescribeLogDirsResponse {
            results,
            ..Default::default()
        }));
    }

    /// The source has the group `job` of this type, with an offset in each of the `topics`.
    fn serve_job(&self, group_type: &str, topics: &[&str]) {
        let listed = kafka::ListedGroup {
            group_id: "job".to_owned(),
            group_type: group_type.to_owned(),
            ..Default::default()
        };
        self.always(Response::ListGroups(kafka::ListGroupsResponse {
            groups: vec![listed],
            ..Default::default()
        }));

        let offset = kafka::OffsetFetchResponsePartition { committed_offset: 1, ..Default::default() };
        let topic = |name: &&str| kafka::OffsetFetchResponseTopic {
            name: (*name).to_owned(),
            partitions: vec![offset.clone()],
        };
        let group = kafka::OffsetFetchResponseGroup {
            group_id: "job".to_owned(),
            topics: topics.iter().map(topic).collect(),
            ..Default::default()
        };

        self.always(Response::OffsetFetch(kafka::OffsetFetchResponse {
            groups: vec![group],
            ..Default::default()
        }));
    }

    fn serve_passwords(&self, users: &[&str]) {
        let mut answer = kafka::DescribeUserScramCredentialsResponse::default();
        answer.results.resize_with(users.len(), Default::default);
        for (result, user) in answer.results.iter_mut().zip(users) {
            result.user = (*user).to_owned();
        }
        self.always(Response::DescribeUserScramCredentials(answer));
    }

    async fn planned_as(&self, spec: MirrorSpec) -> MirrorPlan {
        Box::pin(crate::plan::plan(&self.mirrors, NAME, &spec, false)).await.unwrap()
    }
}

/// Regression: the plan had no objection to a group with `group.protocol=streams`, whose application then failed at its start.
#[tokio::test]
async fn a_group_works_if_this_cluster_has_its_protocol_and_its_topics() {
    let fixture = Fixture::before_a_move().await;
    fixture.source.with(|script| script.log("elsewhere", 0).append(&["a"]));
    fixture.describe_topics(&[("vendor.check", "on")], &[]);
    for (group_type, topics, expected) in [
        ("consumer", &["m-out"][..], "Works"),
        ("streams", &["m-out"], "WillNotWork E2555"),
        ("streams", &[], "WillNotWork E2555"),
        ("classic", &["m-out", "elsewhere"], "Unknown E2555"),
        ("classic", &["m-in"], "Unknown E2544"),
    ] {
        fixture.serve_job(group_type, topics);
        let plan = fixture.planned().await;
        assert_eq!(verdict(&plan, "job"), expected, "{group_type} {topics:?}");
        assert_eq!(format!("{:?}", plan.warnings).contains("`job`"), expected.contains("E2555"));
    }
}

/// Regression: the plan knew size, rate and `delete.retention.ms`, and passed a first copy that halted again and again.
#[tokio::test]
async fn a_compacted_topic_must_be_copied_within_half_of_its_delete_retention() {
    let fixture = Fixture::before_a_move().await;
    for (policy, input, output, expected) in [
        ("compact", 4_000, 0, "Works"),
        ("compact", 6_000, 0, "Unknown E2590"),
        ("compact", 4_000, 2_000, "Unknown E2590"),
        ("compact", 2_000, 900_000, "Works"),
        ("delete", 900_000, 0, "Works"),
    ] {
        fixture.describe_topics(&[("cleanup.policy", policy), ("delete.retention.ms", "10000")], &[]);
        fixture.serve_sizes([("m-in", input), ("m-out", output)]);
        let plan = fixture.planned_as(MirrorSpec { rate: Some(1_000), ..spec("m-*") }).await;
        assert_eq!(verdict(&plan, "m-in"), expected, "{policy} {input} {output}");
        assert_eq!(codes(&plan.warnings).contains(&"E2590".to_owned()), expected != "Works");
    }
}

/// Regression: the plan was silent about a topic that `allow.everyone.if.no.acl.found` had opened, and its producers failed here.
#[tokio::test]
async fn a_topic_without_an_acl_is_named_unless_it_is_closed_at_the_source_or_has_a_rule_here() {
    let fixture = Fixture::before_a_move().await;
    fixture.serve_acls("deny eve read m-out");
    assert_eq!(verdict(&fixture.planned().await, "m-in"), "Works", "the broker lacks the setting");

    fixture.describe(vec![configs(2, "m-in", &[]), configs(2, "m-out", &[])]);
    assert_eq!(verdict(&fixture.planned().await, "m-in"), "Unknown E2591", "the broker does not tell");

    fixture.describe_topics(&[], &[(ALLOW_EVERYONE, "true")]);
    let plan = fixture.planned().await;
    assert_eq!([verdict(&plan, "m-in"), verdict(&plan, "m-out")], ["Unknown E2591", "Works"]);
    assert!(format!("{:?}", plan.warnings).contains("no ACL for topic `m-in`;"), "{plan:?}");

    change_access(&fixture.mirrors.broker, AccessRequest::Allow(acl("user:shop", "write", "channel:m-in")))
        .await;
    let plan = fixture.planned().await;
    assert_eq!(verdict(&plan, "m-in"), "Works");
    assert!(!codes(&plan.warnings).contains(&"E2592".to_owned()), "the advised rule is no surplus");
}

#[tokio::test]
async fn a_user_needs_a_login_and_its_permissions() {
    let fixture = Fixture::before_a_move().await;
    fixture.serve_passwords(&["bob", "root"]);
    fixture.serve_acls("allow bob read m-*; allow joe read m-in; allow CN=eve,O=Example read m-in");

    let plan = fixture.planned().await;
    assert_eq!(verdict(&plan, "bob"), "WillNotWork E2552");
    assert_eq!(verdict(&plan, "root"), "WillNotWork E2550 E2552", "it may be a super user");
    assert_eq!(verdict(&plan, "joe"), "Unknown E2552");
    assert_eq!(verdict(&plan, "CN=eve,O=Example"), "WillNotWork E2545");

    let without_acls = || MirrorSpec { acls: false, ..spec("m-*") };
    assert_eq!(verdict(&fixture.planned_as(without_acls()).await, "joe"), "WillNotWork E2545 E2552");
    let rule = acl("user:joe", "read", "channel:m-*");
    change_access(&fixture.mirrors.broker, AccessRequest::Allow(rule.clone())).await;
    assert_eq!(verdict(&fixture.planned_as(without_acls()).await, "joe"), "Unknown E2552");

    change_access(&fixture.mirrors.broker, AccessRequest::Allow(Acl { effect: Effect::Deny, ..rule })).await;
    assert_eq!(verdict(&fixture.planned().await, "joe"), "WillNotWork E2552 E2596");
}

#[tokio::test]
async fn nothing_works_for_sure_while_the_source_may_hide_something() {
    let fixture = Fixture::before_a_move().await;
    assert_eq!(verdict(&fixture.planned().await, "m-in"), "Works");
    fixture.always(recorded("limited-describe-acls"));
    assert_eq!(verdict(&fixture.planned().await, "m-in"), "Unknown E2542");
}

/// Regression: the plan did not mention quotas.
#[tokio::test]
async fn a_plan_names_what_is_not_copied_unless_the_source_has_none() {
    let fixture = Fixture::before_a_move().await;
    let plan = fixture.planned().await;
    let untold = Some((None, String::new()));
    assert_eq!([omitted(&plan, "quotas"), omitted(&plan, "passwords")], [untold.clone(), untold]);

    let entity =
        vec![kafka::QuotaEntity { entity_type: "user".to_owned(), entity_name: Some("bob".to_owned()) }];
    let entries = Some(vec![kafka::QuotaEntry { entity, values: Vec::new() }]);
    fixture.always(Response::DescribeClientQuotas(kafka::DescribeClientQuotasResponse {
        entries,
        ..Default::default()
    }));
    fixture.serve_passwords(&[]);

    let plan = fixture.planned().await;
    assert_eq!(omitted(&plan, "quotas"), Some((Some(1), "user bob".to_owned())));
    assert_eq!([omitted(&plan, "passwords"), omitted(&plan, "super users")], [None, None]);

    assert_eq!(omitted(&plan, "other groups"), None);
    let plan = fixture.planned_as(MirrorSpec { groups: Vec::new(), ..spec("m-*") }).await;
    assert_eq!(omitted(&plan, "other groups"), Some((None, String::new())));
}
