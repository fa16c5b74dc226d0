//! A restore of the newest state says how far each partition is covered, and notices one that nobody was archiving.

use std::path::PathBuf;

use tidelog_archive::{Archive, GroupCoverage, Objects};
use tidelog_operations::restore::{self, ChannelSelection, Options, RestoreLimit, RestoreReport, Scratch};

use super::*;

/// Time in which the nodes notice that nobody archives a group.
const LONG: Duration = Duration::from_secs(100);

impl Cluster {
    fn with_idle_archive() -> Self {
        let mut cluster = Self::new(1).with_ordered_messages().with_archive();
        cluster.settings.drill_micros = 86_400_000_000;
        cluster
    }

    /// Restores the newest state of `orders` under another name.
    async fn restore_as(&self, name: &str, until: Option<RestoreLimit>) -> RestoreReport {
        self.restore_from(self.store.clone().unwrap(), name, Options { until, ..Options::default() }).await
    }

    async fn restore_from(&self, store: Arc<dyn Objects>, name: &str, options: Options) -> RestoreReport {
        let archive = Archive::new(store, self.node(0).archive_id().unwrap());
        let wanted = ChannelSelection {
            channels: vec!["orders".to_owned()],
            generation: None,
            new_name: Some(name.to_owned()),
        };
        let options = Options { wanted, ..options };
        let scratch =
            Scratch { storage: SimDisk::new(0).storage(), dir: PathBuf::from("/"), next_number: 0.into() };
        let client = self.admin();
        Box::pin(restore::run(&client, &archive, archive.id(), options, scratch, Arc::new(()))).await.unwrap()
    }

    /// Restarts the leader of `group`, with or without an archive.
    async fn restart_leader(&mut self, group: GroupId, archives: bool) {
        self.kill(1);
        self.settings.archived_beyond = archives.then_some(0);
        self.start(1).await;
        self.settle(group).await;
    }
}

/// Regression: an added node had no archive, and became the leader of a partition. The archive kept an old checkpoint of its group,
/// so a restore returned 700 of 800 records as "verified".
#[test]
fn a_partition_whose_leader_has_no_archive_is_not_verified() {
    Cluster::with_idle_archive().play(async |cluster| {
        let (group, log) = cluster.begin().await;
        cluster.settle(group).await;
        cluster.back_up_as("first").await;
        cluster.restart_leader(group, false).await;
        let written = cluster.node(0).cluster_time();
        cluster.append(group, log, 3).await;
        cluster.pause(LONG).await;

        let restored = cluster.restore_as("copy", None).await;
        assert!(restored.check().is_err(), "{restored:?}");
        assert!(restored.missing[0].contains("any records from 3 on: no node was archiving"), "{restored:?}");

        let copy = &restored.partitions[0];
        assert_eq!((copy.offsets[1], copy.covered.offset), (Offset(3), Offset(3)));
        assert!(copy.covered.time_ms <= written, "{restored:?}");
        let older = cluster.restore_as("older", Some(RestoreLimit::Offset(Offset(3)))).await;
        assert!(older.complete, "it wants no later record: {older:?}");

        // The witnesses remember it.
        for number in [0, 2] {
            cluster.kill(number);
            cluster.settings.archived_beyond = Some(0);
            cluster.start(number).await;
            cluster.settle(group).await;
        }

        cluster.pause(Duration::from_secs(25)).await;
        assert!(!cluster.restore_as("again", None).await.complete);

        cluster.restart_leader(group, true).await;
        cluster.pause(LONG).await;
        let restored = cluster.restore_as("whole", None).await;
        assert!(restored.complete, "{restored:?}");
        assert_eq!(restored.partitions[0].covered.offset, Offset(4));
        assert!(restored.covered_until() > written, "{restored:?}");
    });
}

#[test]
fn an_idle_partition_stays_covered_and_an_outage_of_all_nodes_raises_no_alarm() {
    Cluster::with_idle_archive().play(async |cluster| {
        let (group, _) = cluster.begin().await;
        cluster.pause(LONG).await;
        let idle = cluster.node(0).cluster_time();
        cluster.pause(Duration::from_secs(15)).await;
        let restored = cluster.restore_as("idle", None).await;
        assert!(restored.complete && restored.covered_until() > idle, "{restored:?}");

        // One node outlives the majority. Later it reports before the leader of the partition does.
        cluster.kill(1);
        cluster.kill(2);
        cluster.pause(LONG).await;
        cluster.start(1).await;
        cluster.start(2).await;
        cluster.settle(group).await;

        for name in ["a", "b", "c"] {
            let restored = cluster.restore_as(name, None).await;
            assert!(restored.complete, "{restored:?}");
            cluster.pause(Duration::from_secs(5)).await;
        }
    });
}

#[test]
fn a_report_proves_that_a_lost_checkpoint_has_existed() {
    Cluster::with_idle_archive().play(async |cluster| {
        let (group, log) = cluster.begin().await;
        cluster.back_up_as("first").await;
        cluster.append(group, log, 3).await;
        cluster.pause(LONG).await;

        let store = cluster.store.clone().unwrap();
        for name in store.names().iter().filter(|name| name.contains(&format!("/groups/{group}/"))) {
            store.delete(name).await.unwrap();
        }

        let restored = cluster.restore_as("copy", None).await;
        assert!(restored.missing[0].contains("has lost the newest checkpoint"), "{restored:?}");
    });
}

/// Regression: all nodes lost the store together, so none of them could report that. A restore lacked all later records,
/// and was "verified".
#[test]
fn an_archive_that_ends_long_before_the_loss_of_its_cluster_is_not_verified() {
    Cluster::with_idle_archive().play(async |cluster| {
        let (group, log) = cluster.begin().await;
        cluster.pause(LONG).await;
        let store = cluster.store.clone().unwrap();
        for name in store.names() {
            store.second.put(&name, store.get(&name, u64::MAX).await.unwrap()).await.unwrap();
        }

        store.fall_silent();
        let outage = cluster.node(0).cluster_time();
        cluster.append(group, log, 3).await;
        cluster.pause(2 * LONG).await;
        let restore = |name, options| cluster.restore_from(Arc::clone(&store.second), name, options);

        let restored = restore("copy", Options::default()).await;
        assert_eq!(restored.partitions[0].offsets[1], Offset(3));
        assert!(restored.check().is_err(), "{restored:?}");
        assert!(restored.missing[0].contains("the archive ends 3 min before now"), "{restored:?}");
        let until = Some(RestoreLimit::Offset(Offset(3)));
        let older = restore("older", Options { until, ..Options::default() }).await;
        assert!(older.complete, "it wants no later record: {older:?}");

        let too_early = Options { lost_at: Some(TimestampMs(1)), ..Options::default() };
        let restored = restore("early", too_early).await;
        assert!(restored.missing[0].contains("has run after --lost-at"), "{restored:?}");

        // The same objects remain of a cluster that was lost at the time of the outage.
        for (name, lost_at, is_complete) in
            [("a", outage, true), ("b", cluster.node(0).cluster_time(), false)]
        {
            let restored = restore(name, Options { lost_at, ..Options::default() }).await;
            assert_eq!(restored.complete, is_complete, "{restored:?}");
        }
    });
}

/// Regression: the newest report about any group counted for all groups. So if one node reached the store again shortly before
/// the loss of the cluster, a restore was "verified" without the records that the others had got during the outage.
#[test]
fn a_recent_report_about_one_group_does_not_cover_another() {
    Cluster::with_idle_archive().play(async |cluster| {
        let (group, log) = cluster.begin().await;
        cluster.pause(LONG).await;
        let store = cluster.store.clone().unwrap();
        for name in store.names() {
            store.second.put(&name, store.get(&name, u64::MAX).await.unwrap()).await.unwrap();
        }

        store.fall_silent();
        cluster.append(group, log, 3).await;
        cluster.pause(2 * LONG).await;
        let lost_at = cluster.node(0).cluster_time();
        let of_meta = GroupCoverage { archived: lost_at, ..GroupCoverage::default() };
        let archive = Archive::new(Arc::clone(&store.second), cluster.node(0).archive_id().unwrap());
        archive.store_coverage(NodeId(7), &[(GroupId::META, of_meta)].into()).await.unwrap();

        let options = Options { lost_at, ..Options::default() };
        let restored = cluster.restore_from(Arc::clone(&store.second), "copy", options).await;
        assert!(restored.check().is_err(), "{restored:?}");
    });
}

/// Regression: all nodes lost the store in its first seconds, before their first reports. That looked like the archive of an
/// older release, so a restore was "verified" without the later records.
#[test]
fn an_archive_that_ends_before_its_first_report_is_not_verified() {
    Cluster::with_idle_archive().play(async |cluster| {
        let (group, log) = cluster.begin().await;
        cluster.pause(LONG).await;
        let store = cluster.store.clone().unwrap();
        for name in store.names().iter().filter(|name| !name.contains("coverage")) {
            store.second.put(name, store.get(name, u64::MAX).await.unwrap()).await.unwrap();
        }

        cluster.append(group, log, 3).await;
        cluster.pause(2 * LONG).await;

        let restored = cluster.restore_from(Arc::clone(&store.second), "copy", Options::default()).await;
        assert!(restored.missing[0].contains("min before now"), "{restored:?}");
    });
}
