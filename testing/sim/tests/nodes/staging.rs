//! A node removes the staged files of a snapshot that it will not install.

use tidelog_consensus::core::SnapshotPhase;
use tidelog_consensus::snapshot::staged_groups;
use tidelog_engine::defects::{Defect, play};
use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, Recurrence};
use tidelog_sim::node::DATA;

use super::*;

/// A node keeps unused staged files for ten minutes.
const LONGER_THAN_KEPT: Duration = Duration::from_secs(660);

impl Cluster {
    fn has_staged(&self, group: GroupId) -> bool {
        staged_groups(self.nodes[2].disk.storage().as_ref(), DATA.as_ref()).contains(&group)
    }

    /// Lets node 2 begin to fetch a snapshot. Its disk refuses to complete any staged segment.
    async fn begin_endless_fetch(&mut self) -> GroupId {
        let (group, log) = self.begin().await;
        self.wait_for_records(log, 3).await;
        self.cut(2, 0);
        self.cut(2, 1);
        self.append(group, log, 3).await;
        self.leave_behind(group, log).await;

        let fault = Fault::next(Operation::Rename, Failure::Io).on_path(&format!("staging/{group}/"));
        self.nodes[2].disk.inject(Fault { lasting: Recurrence::Always, ..fault });
        self.links.join();
        self.wait("the fetch begins", |cluster| cluster.has_staged(group)).await;
        group
    }
}

/// Regression: the files of a cancelled fetch stayed pinned, and its directory was never deleted.
#[test]
fn the_files_of_a_failed_fetch_are_removed() {
    for defect in [None, Some(Defect::KeepCancelledFetch)] {
        play(defect);
        Cluster::new(1).with_ordered_messages().play(async |cluster| {
            let group = cluster.begin_endless_fetch().await;
            // No node offers another snapshot.
            cluster.kill(0);
            cluster.kill(1);
            let phase = |cluster: &Cluster| cluster.node(2).status(group).unwrap().snapshot;
            cluster.wait("the fetch has failed", |cluster| phase(cluster) == SnapshotPhase::None).await;
            assert!(cluster.has_staged(group), "the next fetch may reuse the files");
            cluster.pause(LONGER_THAN_KEPT).await;
            assert_eq!(cluster.has_staged(group), defect.is_some(), "{defect:?}");
        });
    }
    play(None);
}

/// Regression: staged files stayed until the next start if the replica ended during the fetch.
#[test]
fn the_files_of_a_replica_that_ends_during_its_fetch_are_removed() {
    for defect in [None, Some(Defect::ForgetFetch)] {
        play(defect);
        Cluster::new(1).with_ordered_messages().play(async |cluster| {
            let group = cluster.begin_endless_fetch().await;
            let drain = Command::Meta(MetaCommand::DrainNode { node: NodeId(2) });
            cluster.done(GroupId::META, drain, |outcome| !matches!(outcome, Outcome::Refused(_))).await;
            cluster.wait("the replica ends", |cluster| cluster.node(2).status(group).is_none()).await;
            cluster.kill(0);
            cluster.kill(1);
            assert!(cluster.has_staged(group), "the next fetch may reuse the files");
            cluster.pause(LONGER_THAN_KEPT).await;
            assert_eq!(cluster.has_staged(group), defect.is_some(), "{defect:?}");
        });
    }
    play(None);
}
