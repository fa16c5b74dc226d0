//! What operators see of splits and moves, and how they steer them.

use tidelog_broker::Principal;
use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, Recurrence};
use tidelog_messages::protocol::{
    self, Answer, BalanceAnswer, BalancePlan, BalanceRequest, BalanceState, ErrorCode, ErrorReply, Finding,
    FindingKind, Level, Request,
};

use super::*;

async fn ask(cluster: &Cluster, request: BalanceRequest) -> Result<Answer, ErrorReply> {
    cluster.broker(2).call(Request::Balance(request), Bytes::new()).await
}

pub(crate) async fn plan(cluster: &Cluster) -> BalancePlan {
    match ask(cluster, BalanceRequest::Plan).await {
        Ok(Answer::Balancing(BalanceAnswer::Plan(plan))) => *plan,
        other => panic!("{other:?}"),
    }
}

async fn reach(cluster: &Cluster, state: BalanceState) -> BalancePlan {
    let deadline = cluster.now() + 2 * TIMEOUT;
    loop {
        let found = plan(cluster).await;
        if found.state == state {
            return found;
        }
        assert!(cluster.now() < deadline, "never {state:?}: {found:#?}");
        cluster.pause(Duration::from_millis(500)).await;
    }
}

async fn finding(cluster: &Cluster, kind: FindingKind) -> Finding {
    let deadline = cluster.now() + 8 * TIMEOUT;
    loop {
        let health = cluster.broker(2).monitoring().health().await.unwrap();
        if let Some(found) = health.findings.iter().find(|found| found.kind == kind) {
            return found.clone();
        }
        assert!(cluster.now() < deadline, "never {kind:?}: {:#?}", health.findings);
        cluster.pause(Duration::from_secs(5)).await;
    }
}

/// Starts three nodes that watch their health, with the further channel `wide`. Balancing is paused.
async fn begin(cluster: &mut Cluster) -> (GroupId, LogId) {
    let (group, log) = cluster.begin().await;
    cluster.settle(group).await;
    (0..3).for_each(|number| watch(cluster, number));
    let new =
        protocol::NewChannel { name: "wide".to_owned(), partitions: 23, replicas: None, segment_bytes: None };
    cluster.broker(0).channels().create_channel(new).await.unwrap();
    reach(cluster, BalanceState::Balanced).await;
    ask(cluster, BalanceRequest::Pause { paused: true }).await.unwrap();
    (group, log)
}

fn watch(cluster: &Cluster, number: usize) {
    let broker = cluster.broker(number);
    let process = &cluster.nodes[number].running.as_ref().unwrap().process;
    process.spawn(Box::pin(async move { broker.monitoring().watch_health().await }));
}

async fn add_fourth_node(cluster: &mut Cluster) {
    cluster.nodes.push(SimNode::new(NodeId(3), SimDisk::new(3), Start::Join));
    cluster.start(3).await;
    watch(cluster, 3);
    reach(cluster, BalanceState::Paused).await;
}

#[test]
fn a_forgotten_pause_is_named_and_the_moves_after_it_raise_no_alarm() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        begin(cluster).await;
        add_fourth_node(cluster).await;
        let found = finding(cluster, FindingKind::Unbalanced).await;
        assert!(found.level == Level::Healthy && found.evidence[0].contains("paused"), "{found:?}");
        assert_eq!(plan(cluster).await.nodes[3].partitions_stored, 0);

        ask(cluster, BalanceRequest::Pause { paused: false }).await.unwrap();
        let deadline = cluster.now() + 2 * TIMEOUT;
        let groups = cluster.node(0).catalogue().groups().count();
        while plan(cluster).await.state != BalanceState::Balanced {
            for _ in 0..20 {
                let verdict =
                    cluster.broker(1).answer(Request::Health(protocol::HealthRequest::Verdict)).await;
                let Ok(Answer::Health(health)) = verdict else { panic!("{verdict:?}") };
                assert_eq!(health.level, Level::Healthy, "{:#?}", health.findings);
                cluster.pause(Duration::from_millis(50)).await;
            }
            assert!(cluster.now() < deadline, "{:#?}", plan(cluster).await);
        }

        assert!(cluster.node(0).catalogue().groups().count() > groups, "no group has split");
        let nodes = plan(cluster).await.nodes;
        assert!(nodes.iter().all(|node| (4..=8).contains(&node.partitions_led)), "{nodes:?}");
        cluster.verdict(1, &[]).await;

        cluster.kill(3);
        cluster.pause(Duration::from_secs(5)).await;
        assert_eq!(reach(cluster, BalanceState::Blocked).await.reasons, ["node 3 is not connected"]);
    });
}

#[test]
fn a_copy_that_never_completes_is_named_and_is_not_in_sync() {
    Cluster::new(2).with_ordered_messages().play(async |cluster| {
        let (group, _) = begin(cluster).await;
        add_fourth_node(cluster).await;
        let fault = Fault::next(Operation::Create, Failure::NoHandles).on_path("staging");
        cluster.nodes[3].disk.inject(Fault { lasting: Recurrence::Always, ..fault });

        let replica = cluster.node(2).status(group).unwrap().replica;
        cluster
            .submit(GroupId::META, Command::Meta(MetaCommand::MoveReplica { group, replica, to: NodeId(3) }))
            .await;
        cluster.pause(Duration::from_secs(30)).await;
        assert_eq!(plan(cluster).await.state, BalanceState::Moving);
        assert_eq!(cluster.broker(0).monitoring().health().await.unwrap().findings, []);
        assert_eq!(cluster.broker(0).cluster().copying_nodes(group), [NodeId(3)]);

        assert_eq!(finding(cluster, FindingKind::MoveStuck).await.nodes, [NodeId(3)]);
        reach(cluster, BalanceState::Blocked).await;
        cluster.nodes[3].disk.clear_faults();
        // Only the pause remains.
        cluster.verdict(1, &[FindingKind::Unbalanced]).await;
    });
}

#[test]
fn a_child_that_cannot_start_is_excused_only_for_seconds() {
    Cluster::new(3).with_ordered_messages().play(async |cluster| {
        let (_, log) = begin(cluster).await;
        for node in &cluster.nodes {
            cluster.processes.hang(node.running.as_ref().unwrap().process.number, "checkpointer", 90_000_000);
        }

        let child = cluster.plan_split_of(&[log]).await;
        cluster
            .wait("the split is reported", |cluster| cluster.node(2).catalogue().awaits_first_leader(child))
            .await;
        let health = cluster.broker(2).monitoring().health().await.unwrap();
        assert_eq!((health.level, health.group(child).unwrap().leader), (Level::Healthy, None));

        cluster.pause(Duration::from_secs(11)).await;
        let health = cluster.broker(2).monitoring().health().await.unwrap();
        assert_eq!(health.level, Level::Unavailable);
        assert!(health.findings[0].evidence[0].contains("since its split"), "{:?}", health.findings);
        assert_eq!(finding(cluster, FindingKind::MoveStuck).await.level, Level::Degraded);
        cluster.verdict(2, &[]).await;
    });
}

#[test]
fn a_partition_with_all_the_load_is_named() {
    let mut cluster = Cluster::new(4).with_ordered_messages();
    let pace = &mut cluster.settings.scaling.pace;
    pace.bytes_per_second_min = 10;
    pace.window = Duration::from_secs(8);
    cluster.play(async |cluster| {
        let (group, log) = begin(cluster).await;
        for value in 0..150 {
            cluster.append(group, log, value).await;
            cluster.pause(Duration::from_millis(200)).await;
        }

        let health = cluster.verdict(2, &[FindingKind::HotPartition]).await;
        assert_eq!(
            (health.level, health.findings[0].affected.to_string().as_str()),
            (Level::Healthy, "orders (0)")
        );
        cluster.verdict(2, &[]).await;
    });
}

#[test]
fn each_request_about_the_balance_needs_a_permission() {
    Cluster::new(5).with_ordered_messages().play(async |cluster| {
        cluster.begin_settled().await;
        let eve = cluster.broker(0).serve_as(Principal::User("eve".to_owned()));
        let channel = || "orders".to_owned();
        for request in [
            BalanceRequest::Plan,
            BalanceRequest::Loads,
            BalanceRequest::Concerns,
            BalanceRequest::Replicas { channel: channel() },
            BalanceRequest::Pause { paused: true },
            BalanceRequest::LimitCopies { bytes_per_second: None },
            BalanceRequest::RebuildAfter { ms: None },
            BalanceRequest::KeepLeadersOff { node: NodeId(1), off: false },
            BalanceRequest::SetReplicas { channel: channel(), generation: None, count: 3 },
        ] {
            let refused = eve.call(Request::Balance(request.clone()), Bytes::new()).await.unwrap_err();
            assert_eq!(refused.code, ErrorCode::Unauthorized, "{request:?}");
            ask(cluster, request).await.unwrap();
        }
    });
}
