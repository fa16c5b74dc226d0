//! Links that stay connected, but lose packets.

use tidelog_messages::protocol::{BalanceState, FindingKind};

use super::*;

/// Regression: a node lost 10 % of its packets and kept leading. Small appends took 5.9 s, although the two other
/// nodes were a sound majority. Later, the plan said only "balanced" while such a node led less than its share.
#[test]
fn leaders_leave_a_node_with_lossy_links_and_return_once_these_are_repaired() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        cluster.begin_settled().await;
        let (group, _) = cluster.create_channel().await;
        cluster.pause(Duration::from_secs(30)).await;
        let leader = |cluster: &Cluster| cluster.node(0).leader(group);
        let preferred = leader(cluster).unwrap();

        cluster.links.make_lossy(Some(preferred.get()));
        cluster
            .wait("another node leads", |cluster| leader(cluster).is_some_and(|node| node != preferred))
            .await;
        assert_eq!(cluster.verdict(0, &[FindingKind::BadLink]).await.findings[0].nodes, [preferred]);

        let term = |cluster: &Cluster| cluster.node(0).status(group).unwrap().term;
        let settled = term(cluster);
        cluster.pause(Duration::from_secs(60)).await;
        assert_eq!(term(cluster), settled, "the group must not go back and forth");
        let plan = rebalancing::plan(cluster).await;
        assert!(plan.moves.is_empty(), "the plan must not wait for the group to return: {plan:?}");
        assert_eq!(plan.state, BalanceState::Balanced);
        let [reason] = plan.reasons.as_slice() else { panic!("{plan:?}") };
        assert!(reason.starts_with(&format!("node {preferred} leads less than its share")), "{reason}");

        cluster.links.make_lossy(None);
        cluster.pause(Duration::from_secs(240)).await;
        assert_eq!(term(cluster), settled, "the load of a leader may have made the links bad");
        cluster.pause(Duration::from_secs(60)).await;
        cluster.wait("the preferred node leads", |cluster| leader(cluster) == Some(preferred)).await;
        cluster.verdict(0, &[]).await;
    });
}
