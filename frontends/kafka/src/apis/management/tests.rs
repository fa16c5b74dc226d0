//! The APIs for Kafka's tools, against the broker of one node.

use std::num::NonZeroU32;

use tidelog_broker::test_node::{LIMITS, TestNode, acl, change_access, set_quota};
use tidelog_broker::{Broker, NewSettings, Principal};
use tidelog_messages::kafka::*;
use tidelog_messages::protocol::{AccessRequest, MemberGroup, NewChannel, WantedReplica, WantedRole};
use tidelog_messages::quotas::Rates;
use tidelog_tls::scram::{ScramHash, ScramKeys};
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::bindings::{ALL, ALLOW, ANY, CLUSTER, GROUP, LITERAL, MATCH, PREFIXED, TOPIC, TRANSACTIONAL_ID};
use super::{acls, credentials, describe_quorum, elect_leaders, list_partition_reassignments, quotas};
use crate::apis::{create_partitions, create_topics};

const READ: i8 = 3;
const WRITE: i8 = 4;
const DENY: i8 = 2;

fn binding(operation: i8, resource_type: i8, resource_pattern_type: i8, name: &str) -> AclCreation {
    AclCreation {
        resource_type,
        resource_name: name.to_owned(),
        resource_pattern_type,
        principal: "User:alice".to_owned(),
        host: "*".to_owned(),
        operation,
        permission_type: ALLOW,
    }
}

fn filter(pattern_type_filter: i8, name: Option<&str>, operation: i8) -> DeleteAclsFilter {
    DeleteAclsFilter {
        resource_type_filter: ANY,
        resource_name_filter: name.map(str::to_owned),
        pattern_type_filter,
        operation,
        permission_type: ANY,
        ..Default::default()
    }
}

async fn create(broker: &Broker, creations: Vec<AclCreation>) -> Vec<AclCreationResult> {
    acls::create(broker, CreateAclsRequest { creations }).await.results
}

async fn delete(broker: &Broker, filters: Vec<DeleteAclsFilter>) -> Vec<DeleteAclsFilterResult> {
    acls::delete(broker, DeleteAclsRequest { filters }).await.filter_results
}

async fn describe(broker: &Broker, filter: DeleteAclsFilter) -> DescribeAclsResponse {
    let request = DescribeAclsRequest {
        resource_type_filter: filter.resource_type_filter,
        resource_name_filter: filter.resource_name_filter,
        pattern_type_filter: filter.pattern_type_filter,
        principal_filter: filter.principal_filter,
        host_filter: filter.host_filter,
        operation: filter.operation,
        permission_type: filter.permission_type,
    };
    acls::describe(broker, request).await
}

#[tokio::test]
async fn a_binding_becomes_the_same_rule_or_is_refused() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let good = || binding(READ, TOPIC, LITERAL, "orders");
    let of = |principal: &str| AclCreation { principal: principal.to_owned(), ..good() };
    let refused = [
        (AclCreation { permission_type: ANY, ..good() }, "ALLOW or DENY"),
        (AclCreation { host: "example.com".to_owned(), ..good() }, "host"),
        (of("User:ops-*"), "principal"),
        (of("Group:ops"), "principal"),
        (binding(READ, TOPIC, LITERAL, "orders-*"), "PREFIXED"),
        (binding(READ, TOPIC, PREFIXED, ""), "empty"),
        (binding(READ, TOPIC, MATCH, "orders"), "filters"),
        (binding(ALL, CLUSTER, LITERAL, "other"), "kafka-cluster"),
        (binding(WRITE, 6, LITERAL, "a token"), "resource"),
        (binding(12, CLUSTER, LITERAL, "kafka-cluster"), "idempotent"),
        (binding(ANY, TOPIC, LITERAL, "orders"), "operation"),
    ];

    let kept = [
        (of("User:ANONYMOUS"), acl("anonymous", "read", "channel:orders")),
        (binding(11, CLUSTER, LITERAL, "kafka-cluster"), acl("user:alice", "alter-configs", "cluster")),
        (binding(ALL, TOPIC, PREFIXED, "orders-"), acl("user:alice", "all", "channel:orders-*")),
        (binding(READ, GROUP, LITERAL, "*"), acl("user:alice", "read", "group:*")),
        (binding(READ, GROUP, PREFIXED, "*"), acl("user:alice", "read", "group:**")),
        (
            binding(WRITE, TRANSACTIONAL_ID, PREFIXED, "shop-"),
            acl("user:alice", "write", "transaction:shop-*"),
        ),
    ];

    // Waits until the new cluster takes changes.
    change_access(&broker, AccessRequest::Allow(kept[0].1.clone())).await;
    let creations = refused.iter().map(|(binding, _)| binding).chain(kept.iter().map(|(binding, _)| binding));
    let results = create(&broker, creations.cloned().collect()).await;
    for ((_, word), result) in refused.iter().zip(&results) {
        let message = result.error_message.as_deref().unwrap_or_default();
        assert!(
            result.error_code == ErrorCode::INVALID_REQUEST && message.contains(word),
            "{word}: {result:?}"
        );
    }

    assert_eq!(results[refused.len()..], vec![AclCreationResult::default(); kept.len()]);
    assert_eq!(broker.access().rules().await.unwrap(), kept.clone().map(|(_, rule)| rule));
    let shown = describe(&broker, filter(ANY, None, ANY)).await.resources;
    assert_eq!(shown.len(), kept.len());
    for DescribeAclsResource { resource_type, resource_name, pattern_type, acls } in shown {
        let principal = acls[0].principal.clone();
        let found = AclCreation {
            principal,
            ..binding(acls[0].operation, resource_type, pattern_type, &resource_name)
        };
        assert!(acls.len() == 1 && kept.iter().any(|(binding, _)| *binding == found), "{found:?}");
    }
}

#[tokio::test]
async fn filters_select_what_they_select_in_kafka() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    for resource in ["channel:*", "channel:ord*", "channel:orders", "channel:orders*", "channel:orders-*"] {
        change_access(&broker, AccessRequest::Allow(acl("user:alice", "read", resource))).await;
    }

    let all = || filter(ANY, None, ANY);
    let orders = Some("orders");
    for (filter, expected) in [
        (all(), "* ord.. orders orders.. orders-.."),
        (filter(ANY, orders, READ), "orders orders.."),
        (filter(MATCH, orders, ANY), "* ord.. orders orders.."),
        (filter(LITERAL, orders, ANY), "orders"),
        (filter(LITERAL, None, ANY), "* orders"),
        (filter(PREFIXED, orders, ANY), "orders.."),
        (filter(ANY, None, WRITE), ""),
        (filter(ANY, None, ALL), ""),
        (DeleteAclsFilter { resource_type_filter: GROUP, ..all() }, ""),
        (DeleteAclsFilter { permission_type: DENY, ..all() }, ""),
        (DeleteAclsFilter { principal_filter: Some("User:*".to_owned()), ..all() }, ""),
        (DeleteAclsFilter { host_filter: Some("10.0.0.1".to_owned()), ..all() }, ""),
    ] {
        let found = describe(&broker, filter.clone()).await.resources.into_iter();
        let names = found.map(|one| one.resource_name + if one.pattern_type == PREFIXED { ".." } else { "" });
        assert_eq!(names.collect::<Vec<_>>().join(" "), expected, "{filter:?}");
    }
    assert_eq!(describe(&broker, filter(0, None, ANY)).await.error_code, ErrorCode::INVALID_REQUEST);
}

#[tokio::test]
async fn a_deletion_names_what_it_removed_and_what_still_allows_the_operation() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let everything = acl("user:bob", "all", "channel:orders");
    for rule in [acl("user:alice", "read,write", "channel:orders"), everything.clone()] {
        change_access(&broker, AccessRequest::Allow(rule)).await;
    }

    let results = async |filters| -> Vec<Vec<(i8, ErrorCode)>> {
        let results = delete(&broker, filters).await.into_iter();
        results
            .map(|result| result.matching_acls.iter().map(|one| (one.operation, one.error_code)).collect())
            .collect()
    };

    let done = ErrorCode::NONE;
    let kept = ErrorCode::INVALID_REQUEST;
    let found = results(vec![filter(ANY, None, READ); 2]).await;
    assert_eq!(found, [vec![(READ, done), (ALL, kept)], vec![]]);
    assert_eq!(
        broker.access().rules().await.unwrap(),
        [acl("user:alice", "write", "channel:orders"), everything]
    );

    let found = results(vec![filter(ANY, None, WRITE), filter(ANY, None, ALL)]).await;
    assert_eq!(found, [[(WRITE, done)], [(ALL, done)]]);
    assert_eq!(broker.access().rules().await.unwrap(), []);
}

fn password(mechanism: i8, iterations: i32, salt: &'static str, bytes: usize) -> ScramCredentialUpsertion {
    let name = "alice".to_owned();
    let salted_password = Secret(vec![1; bytes].into());
    ScramCredentialUpsertion { name, mechanism, iterations, salt: salt.into(), salted_password }
}

async fn alter(broker: &Broker, removed: &[i8], upsertions: Vec<ScramCredentialUpsertion>) -> ErrorCode {
    let deletion =
        |mechanism: &i8| ScramCredentialDeletion { name: "alice".to_owned(), mechanism: *mechanism };
    let request =
        AlterUserScramCredentialsRequest { deletions: removed.iter().map(deletion).collect(), upsertions };
    let results = credentials::alter(broker, request).await.results;
    assert_eq!(results.len(), 1);
    results[0].error_code
}

#[tokio::test]
async fn each_mechanism_has_its_own_password_within_the_limits_of_kafka() {
    const SALT: &str = "a random salt";
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    change_access(&broker, AccessRequest::Allow(acl("user:alice", "read", "channel:orders"))).await;

    let described = async || {
        let users = Some(vec![ScramUserName { name: "alice".to_owned() }]);
        let found = credentials::describe(&broker, DescribeUserScramCredentialsRequest { users })
            .await
            .results
            .remove(0);
        let infos = found.credential_infos.iter().map(|info| (info.mechanism, info.iterations));
        (found.error_code, infos.collect::<Vec<_>>())
    };

    let good = || password(1, 4096, SALT, 32);
    for (second, expected) in [
        (password(2, 4095, SALT, 64), ErrorCode::UNACCEPTABLE_CREDENTIAL),
        (password(2, 16_385, SALT, 64), ErrorCode::UNACCEPTABLE_CREDENTIAL),
        (password(2, 4096, "", 64), ErrorCode::UNACCEPTABLE_CREDENTIAL),
        (password(2, 4096, SALT, 32), ErrorCode::UNACCEPTABLE_CREDENTIAL),
        (password(3, 4096, SALT, 64), ErrorCode::UNSUPPORTED_SASL_MECHANISM),
        (good(), ErrorCode::DUPLICATE_RESOURCE),
    ] {
        assert_eq!(alter(&broker, &[], vec![good(), second]).await, expected);
    }
    assert_eq!(described().await, (ErrorCode::RESOURCE_NOT_FOUND, vec![]));

    assert_eq!(alter(&broker, &[], vec![good()]).await, ErrorCode::NONE);
    let keys =
        ScramKeys::of_salted(ScramHash::Sha256, &[1; 32], SALT.as_bytes(), NonZeroU32::new(4096).unwrap());
    assert_eq!(
        ScramHash::PREFERRED.map(|hash| broker.access().scram_keys("alice", hash)),
        [None, Some(keys)]
    );
    assert_eq!(alter(&broker, &[2], vec![]).await, ErrorCode::RESOURCE_NOT_FOUND);
    assert_eq!(alter(&broker, &[], vec![password(2, 16_384, SALT, 64)]).await, ErrorCode::NONE);
    assert_eq!(described().await, (ErrorCode::NONE, vec![(1, 4096), (2, 16_384)]));
    assert_eq!(alter(&broker, &[1, 2], vec![]).await, ErrorCode::NONE);
    assert_eq!(described().await, (ErrorCode::RESOURCE_NOT_FOUND, vec![]));
}

const PRODUCE: &str = "producer_byte_rate";

/// An operation without a value removes the rate.
async fn alter_quota(
    broker: &Broker,
    entity: &[(&str, Option<&str>)],
    ops: &[(&str, Option<f64>)],
    validate_only: bool,
) -> ErrorCode {
    let entity = entity.iter().map(|(kind, name)| QuotaEntity {
        entity_type: (*kind).to_owned(),
        entity_name: name.map(str::to_owned),
    });
    let ops = ops.iter().map(|(key, value)| QuotaOperation {
        key: (*key).to_owned(),
        value: FloatBits(value.unwrap_or(0.0).to_bits()),
        remove: value.is_none(),
    });
    let entries = vec![QuotaAlteration { entity: entity.collect(), ops: ops.collect() }];
    quotas::alter(broker, AlterClientQuotasRequest { entries, validate_only }).await.entries[0].error_code
}

/// The first rate of each entity that the filter selects.
async fn rates(broker: &Broker, filter: &[(&str, i8, Option<&str>)], strict: bool) -> Vec<f64> {
    let components = filter.iter().map(|(kind, match_type, name)| QuotaComponent {
        entity_type: (*kind).to_owned(),
        match_type: *match_type,
        _match: name.map(str::to_owned),
    });
    let request = DescribeClientQuotasRequest { components: components.collect(), strict };
    let entries = quotas::describe(broker, &request).await.entries.unwrap();
    entries.iter().map(|entry| f64::from_bits(entry.values[0].value.0)).collect()
}

/// Regression: Strimzi names all of Kafka's quotas in each request, and removes those that a user lacks. No rate was set.
#[tokio::test]
async fn the_removal_of_a_quota_that_no_node_enforces_succeeds() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    set_quota(&broker, "ann", Rates { produce: Some(3), consume: None }).await;
    let ops = [("request_percentage", None), ("controller_mutation_rate", None), (PRODUCE, Some(9.0))];
    for (ops, rate) in [(&ops[..2], 3.0), (&ops[..], 9.0)] {
        assert_eq!(alter_quota(&broker, &[("user", Some("ann"))], ops, false).await, ErrorCode::NONE);
        assert_eq!(rates(&broker, &[], false).await, [rate]);
    }
}

#[tokio::test]
async fn quotas_are_set_filtered_and_removed_and_a_refused_change_sets_nothing() {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    set_quota(&broker, "ann", Rates { produce: Some(3), consume: None }).await;

    let ann = ("user", Some("ann"));
    let anybody = ("user", None);
    let shop = ("client-id", Some("shop"));
    for (entity, rate) in [(vec![shop], 1.0), (vec![anybody], 2.0), (vec![shop, ann], 4.0)] {
        assert_eq!(alter_quota(&broker, &entity, &[(PRODUCE, Some(rate))], false).await, ErrorCode::NONE);
    }

    let set = (PRODUCE, Some(9.0));
    assert_eq!(alter_quota(&broker, &[ann], &[set], true).await, ErrorCode::NONE);
    for (entity, ops) in [
        (vec![], vec![set]),
        (vec![("ip", None)], vec![set]),
        (vec![ann, anybody], vec![set]),
        (vec![("client-id", Some("*"))], vec![set]),
        (vec![ann], vec![set, set]),
        (vec![ann], vec![set, ("request_percentage", Some(50.0))]),
        (vec![ann], vec![(PRODUCE, Some(0.0))]),
        (vec![ann], vec![(PRODUCE, Some(1.5))]),
        (vec![ann], vec![(PRODUCE, Some(f64::NAN))]),
    ] {
        for validate_only in [true, false] {
            let code = alter_quota(&broker, &entity, &ops, validate_only).await;
            assert_eq!(code, ErrorCode::INVALID_REQUEST, "{entity:?} {ops:?}");
        }
    }

    assert_eq!(rates(&broker, &[], false).await, [1.0, 2.0, 3.0, 4.0]);
    assert_eq!(rates(&broker, &[("user", 0, Some("ann"))], false).await, [3.0, 4.0]);
    assert_eq!(rates(&broker, &[("user", 1, None)], false).await, [2.0]);
    assert_eq!(rates(&broker, &[("user", 2, None)], true).await, [2.0, 3.0]);
    assert!(rates(&broker, &[("ip", 2, None)], false).await.is_empty());
    assert_eq!(alter_quota(&broker, &[ann], &[(PRODUCE, None)], false).await, ErrorCode::NONE);
    assert_eq!(rates(&broker, &[], false).await, [1.0, 2.0, 4.0]);
}

/// The error of each API, with the permission on the cluster that it needs.
async fn errors(broker: &Broker) -> [(ErrorCode, &'static str); 11] {
    let settings =
        crate::KafkaSettings { auto_create: false, default_partitions: 1, replicas_min: 3, queued_logins: 1 };
    let reassigned =
        super::alter_partition_reassignments::answer(broker, &settings, Default::default()).await;
    let reassignments = list_partition_reassignments::answer(broker, Default::default()).await;
    [
        (describe(broker, filter(ANY, None, ANY)).await.error_code, "describe"),
        (create(broker, vec![binding(READ, TOPIC, LITERAL, "orders")]).await[0].error_code, "alter"),
        (delete(broker, vec![filter(ANY, Some("none"), ANY)]).await[0].error_code, "alter"),
        (credentials::describe(broker, Default::default()).await.error_code, "describe"),
        (alter(broker, &[1], vec![]).await, "alter"),
        (quotas::describe(broker, &Default::default()).await.error_code, "describe-configs"),
        (alter_quota(broker, &[("user", None)], &[(PRODUCE, Some(1.0))], true).await, "alter-configs"),
        (describe_quorum::answer(broker, &Default::default()).await.error_code, "describe"),
        (elect_leaders::answer(broker, Default::default()).await.error_code, "alter"),
        (reassignments.error_code, "describe"),
        (reassigned.error_code, "alter"),
    ]
}

#[tokio::test]
async fn each_api_needs_its_permission_on_the_cluster() {
    let node = TestNode::start().await;
    let own = node.broker(LIMITS);
    for granted in ["create", "describe", "alter", "describe-configs", "alter-configs"] {
        change_access(&own, AccessRequest::Allow(acl(&format!("user:{granted}"), granted, "cluster"))).await;
        let client = own.serve_as(Principal::User(granted.to_owned()));
        for (place, (code, needed)) in Box::pin(errors(&client)).await.into_iter().enumerate() {
            let implied = [("describe", "alter"), ("describe-configs", "alter-configs")];
            let is_allowed = needed == granted || implied.contains(&(needed, granted));
            assert_eq!(
                code != ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
                is_allowed,
                "{place} with {granted}: {code}"
            );
        }
    }
}

/// An empty list would tell a tool that there are no rules, users, quotas or moves.
#[tokio::test]
async fn a_node_without_a_majority_answers_with_errors_instead_of_empty_lists() {
    let node = TestNode::start_without_quorum().await;
    let broker =
        node.broker(tidelog_broker::Limits { request: std::time::Duration::from_millis(20), ..LIMITS });
    for (place, (code, _)) in Box::pin(errors(&broker)).await.into_iter().enumerate() {
        assert_ne!(code, ErrorCode::NONE, "{place}");
    }
}

#[test]
fn a_replica_moves_until_its_group_has_the_wanted_members() {
    let moving = |wanted: &[(u64, WantedRole)], voters: &[u64]| {
        let wanted = (0..).zip(wanted).map(|(id, (node, want))| WantedReplica {
            replica: ReplicaId(id),
            node: NodeId(*node),
            want: *want,
        });
        let voters = voters.iter().copied().map(ReplicaId).collect();
        let learners = vec![ReplicaId(2)];
        let group =
            MemberGroup { group: GroupId(1), leader: None, wanted: wanted.collect(), voters, learners };
        let found = list_partition_reassignments::moving(&group)?;
        Some([found.replicas, found.adding_replicas, found.removing_replicas])
    };

    assert_eq!(
        moving(&[(5, WantedRole::Voter), (6, WantedRole::Voter), (7, WantedRole::Learner)], &[0, 1]),
        None
    );
    let moved = moving(&[(5, WantedRole::Gone), (6, WantedRole::Voter), (7, WantedRole::Voter)], &[0, 1]);
    assert_eq!(moved, Some([vec![6, 7, 5], vec![7], vec![5]]));
    let replaced = moving(&[(5, WantedRole::Gone), (6, WantedRole::Voter), (5, WantedRole::Voter)], &[0, 1]);
    assert_eq!(replaced, Some([vec![5, 6], vec![5], vec![]]));
}

/// Regression: a request that only validates ignored the client's share, and so promised what the real one refused.
#[tokio::test]
async fn a_request_that_only_validates_is_refused_beyond_the_share_of_partitions() {
    let node = TestNode::start().await;
    let own = node.broker(LIMITS);
    change_access(&own, AccessRequest::Allow(acl("user:eve", "create,alter", "channel:*"))).await;

    let eve = own.serve_as(Principal::User("eve".to_owned()));
    let topic = |number, partitions| NewChannel {
        name: format!("topic-{number}"),
        partitions,
        replicas: None,
        segment_bytes: None,
    };

    let check = |count| {
        let topics: Vec<_> =
            (0..count).map(|number| (topic(number, 3_750), NewSettings::default())).collect();
        create_topics::check_all(&eve, &topics.iter().collect::<Vec<_>>()).remove(0)
    };
    check(10).unwrap();
    assert!(check(11).unwrap_err().1.contains("would have 41250 partitions"));

    let mut topics = Vec::new();
    for new in [topic(0, 1), topic(1, 1)] {
        topics.push(CreatePartitionsTopic { name: new.name.clone(), count: 20_000, assignments: None });
        eve.channels().create_channel(new).await.unwrap();
    }

    let request = CreatePartitionsRequest { topics, timeout_ms: 10_000, validate_only: true };
    let refused = create_partitions::answer(&eve, request).await.results.remove(1).error_message;
    assert!(refused.unwrap().contains("its share of the cluster is 37500"));
}
