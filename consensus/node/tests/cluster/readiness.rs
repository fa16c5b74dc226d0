//! When a node reports itself as ready: with one, two and three nodes, at the first start, after a
//! stop of all, and with one node missing.

use tidelog_node::placement::UnreadyReason;
use tidelog_node::runtime::Start;
use tidelog_wire::ids::{GroupId, NodeId};
use tokio::time::timeout;

use super::nodes::records::read_all;
use super::nodes::waits::something_changes_at;
use super::nodes::{Cluster, TIMEOUT};

/// Nodes do not wait for each other in a circle. In every order of starts, each node that can have
/// a leader becomes ready.
#[tokio::test(flavor = "multi_thread")]
async fn clusters_of_one_two_and_three_become_ready_after_every_kind_of_start() {
    for count in 1..=3 {
        let mut cluster = Cluster::bootstrap(count).await;
        cluster.ready().await;
        let voters = cluster.status(0, GroupId(1)).await.members.voters.len();
        assert_eq!(voters, if count == 3 { 3 } else { 1 }, "{count} nodes, once they are ready");
        for node in 0..count {
            cluster.kill(node).await;
        }

        for node in 0..count {
            cluster.start(node).await;
        }

        cluster.ready().await;
        if count == 3 {
            cluster.kill(2).await;
            cluster.ready().await;
        }
    }
}

/// One of two nodes is the voter. The learner cannot be ready without it, but the voter can be
/// ready without the learner.
#[tokio::test(flavor = "multi_thread")]
async fn of_two_nodes_the_voter_is_ready_without_the_learner() {
    let mut cluster = Cluster::bootstrap(2).await;
    cluster.ready().await;
    let members = cluster.status(0, GroupId(1)).await.members.clone();
    let voter = members.node_of(members.voters[0]).unwrap();
    let learner = usize::from(voter == NodeId(0));
    cluster.kill(learner).await;
    cluster.ready().await;
}

/// Regression: a node with an empty disk reported itself as ready as soon as it knew its leaders.
/// An operator then replaced the next disk, and acknowledged records existed on no disk.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lost_its_disk_is_ready_only_when_it_votes_and_holds_everything() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append_numbered(log, 20).await;
    for lost in [1, 2, 0] {
        cluster.kill(lost).await;
        cluster.lose_disk(lost);
        cluster.start_as(lost, Start::Join).await;

        let node = cluster.node(lost);
        let ready = async {
            loop {
                let found = node.readiness().await;
                assert!(
                    found.replicas.iter().all(|one| one.missing != Some(UnreadyReason::Halted)),
                    "{found:?}"
                );
                if found.ready {
                    break;
                }
                something_changes_at(node).await;
            }
        };

        assert!(timeout(TIMEOUT, ready).await.is_ok(), "{:?}", node.readiness().await);
        // From the first moment at which it is ready.
        assert_eq!(read_all(node, log).len(), 20);
        for status in node.group_status().iter() {
            assert!(status.members.voters.contains(&status.replica), "{status:?}");
        }

        // The others may lose their disks next.
        cluster.ready().await;
    }
}
