//! Rules that deny, or name roles and addresses, where the broker decides without the client's own connection.

use tidelog_broker::{Broker, BrokerError, ClientInfo, Principal, Roles};
use tidelog_messages::access::{Acl, Effect, Operation};
use tidelog_messages::kafka::{self, ConsumerGroupHeartbeatRequest};
use tidelog_messages::protocol::{AccessRequest, ErrorCode, Request};
use tidelog_wire::ids::Generation;

use super::*;

fn roles(names: &str) -> Roles {
    names.split_whitespace().map(str::to_owned).collect()
}

impl Cluster {
    /// Adds a rule such as `role:ops read channel:orders 10.0.0.0/8`, and waits until all nodes have it.
    async fn add_rule(&mut self, effect: Effect, text: &str) {
        let words: Vec<&str> = text.split(' ').collect();
        let principal = words[0].parse().unwrap();
        let resource = words[2].parse().unwrap();
        let operations = Operation::parse_list(words[1]).unwrap();
        let from = words.get(3).map(|range| range.parse().unwrap());
        let rule = Acl { principal, resource, operations, effect, from };
        self.wait("all nodes have registered", |all| {
            all.handles().iter().all(|node| node.catalogue().knows_denials())
        })
        .await;
        self.broker(0).call(Request::Access(AccessRequest::Allow(rule.clone())), Bytes::new()).await.unwrap();
        self.wait("all nodes know the rule", |all| {
            all.handles().iter().all(|node| node.catalogue().rules().any(|known| known == rule))
        })
        .await;
    }
}

fn ann(node: &Broker, own_roles: &str) -> Arc<Broker> {
    let ann = node.serve_from(Principal::User("ann".to_owned()), "10.0.0.1:1".parse().ok());
    ann.set_roles(roles(own_roles));
    ann
}

#[test]
fn another_node_judges_a_request_by_the_present_roles_and_address_of_its_client() {
    Cluster::new(1).play(async |cluster| {
        let (_, log) = cluster.begin().await;
        cluster.add_rule(Effect::Allow, "role:staff read channel:* 10.0.0.0/8").await;
        cluster.add_rule(Effect::Deny, "role:intern read channel:orders").await;
        cluster.add_rule(Effect::Deny, "user:* read channel:ord* 10.9.0.0/16").await;

        let ann = ann(&cluster.broker(0), "");
        for (own_roles, address, is_allowed) in [
            ("", "10.0.0.1", false),
            ("staff", "10.0.0.1", true),
            ("staff intern", "10.0.0.1", false),
            ("staff", "::ffff:10.0.0.2", true),
            ("staff", "10.9.0.1", false),
            ("staff", "192.0.2.7", false),
        ] {
            ann.set_roles(roles(own_roles));
            for node in [0, 1] {
                let request = Request::ChainAt { log, offset: Offset::ZERO };
                let refusal = ann.at(address.parse().unwrap()).call_node(NodeId(node), request).await.err();
                let expected = (!is_allowed).then_some(ErrorCode::Unauthorized);
                assert_eq!(
                    refusal.map(|reply| reply.code),
                    expected,
                    "{own_roles} at {address} on node {node}"
                );
            }
        }
    });
}

#[test]
fn no_shortcut_passes_a_denial() {
    Cluster::new(1).play(async |cluster| {
        let (_, log) = cluster.begin().await;
        for rule in ["user:ann create cluster", "role:staff write channel:orders", "user:ann all group:*"] {
            cluster.add_rule(Effect::Allow, rule).await;
        }

        cluster.add_rule(Effect::Deny, "role:intern write,create channel:o*").await;
        let ann = ann(&cluster.broker(0), "staff intern");
        assert!(!ann.may_write(), "no channel is left");
        assert_eq!(
            ["offers", "bills"].map(|name| ann.channels().check_creation(name).is_ok()),
            [false, true]
        );

        let next = ann.channels().keeps_every_key(LogId { generation: Generation(99), ..log });
        assert!(matches!(next, Err(BrokerError::NotReady { .. })), "its name may be a denied one: {next:?}");

        ann.set_roles(roles("staff"));
        cluster.add_rule(Effect::Allow, "user:ann write channel:*").await;
        let letters =
            |target: &str| [("errors.deadletterqueue.topic.name".to_owned(), Some(target.to_owned()))].into();
        let refused = ann.queues().configure("jobs", letters("orders"), false).await.unwrap_err();
        assert!(refused.to_string().contains("depends on its roles"), "{refused}");
        ann.queues().configure("jobs", letters("bills"), false).await.unwrap();
    });
}

/// Sends heartbeats until the member is told to read so many topics.
async fn beat_until(member: &Broker, beat: &mut ConsumerGroupHeartbeatRequest, topics: usize) -> bool {
    for _ in 0..20 {
        let heard = member
            .consumer_groups()
            .consumer_heartbeat(beat.clone(), ClientInfo { id: "ann", host: "simulated" })
            .await;
        if heard.error_code == kafka::ErrorCode::NONE {
            beat.member_epoch = heard.member_epoch;
            beat.subscribed_topic_regex = None;
            beat.topic_partitions = None;
        }
        if heard.assignment.is_some_and(|assigned| assigned.topic_partitions.len() == topics) {
            return true;
        }
        member.effects().sleep(Duration::from_millis(200)).await;
    }
    false
}

#[test]
fn a_subscription_by_pattern_follows_the_roles_of_a_new_login() {
    Cluster::new(1).play(async |cluster| {
        cluster.begin().await;
        cluster.add_rule(Effect::Allow, "user:ann read group:billing").await;
        cluster.add_rule(Effect::Allow, "role:staff read channel:orders").await;

        let mut beat = ConsumerGroupHeartbeatRequest {
            group_id: "billing".to_owned(),
            member_id: "ann".to_owned(),
            rebalance_timeout_ms: 60_000,
            subscribed_topic_regex: Some(".*".to_owned()),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };

        for node in 0..3 {
            let ann = ann(&cluster.broker(node), "staff");
            if beat_until(&ann, &mut beat, 1).await {
                ann.set_roles(roles(""));
                return assert!(beat_until(&ann, &mut beat, 0).await, "the topic stays assigned");
            }
        }
        panic!("no node has assigned the topic");
    });
}
