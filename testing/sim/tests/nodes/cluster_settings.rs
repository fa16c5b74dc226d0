//! Changes of the archive by cluster settings, while only the archive has some records.

use tidelog_archive::Objects as _;
use tidelog_messages::protocol::{ClusterConfig, ErrorReply, FindingKind, typed};
use tidelog_sim::environment::configuration::{SECOND, STORE, URL};
use tidelog_state::cluster::settings::SettingsChange;
use tidelog_state::versions::TEST_APPLY_VERSION;

use super::*;

impl Cluster {
    fn with_cluster_settings() -> Self {
        let mut cluster = Self::new(1).with_archive();
        cluster.settings.has_cluster_settings = true;
        cluster
    }

    /// Begins with a log whose three records only the archive has.
    async fn begin_with_old_records(&mut self) -> (GroupId, LogId) {
        let (group, log) = self.begin().await;
        self.settle(group).await;
        self.leave_to_archive(log).await;
        (group, log)
    }

    async fn set_archive(&self, url: &str) -> Result<ClusterConfig, ErrorReply> {
        let set = vec![(URL.to_owned(), url.to_owned())];
        self.broker(0).ask(typed::change_cluster_config(set, Vec::new())).await
    }

    async fn expect_refusal(&self, url: &str, code: &str) {
        let refusal = self.set_archive(url).await.unwrap_err().message;
        assert!(refusal.starts_with(code), "{refusal}");
        assert!(self.archives_to(STORE) && self.node(0).catalogue().cluster_settings().set().is_empty());
    }

    fn archives_to(&self, url: &str) -> bool {
        self.handles()
            .iter()
            .all(|node| node.archive_reader().and(node.archive_url()).as_deref() == Some(url))
    }

    /// Copies the objects with such names into the second store.
    async fn copy_objects(&self, is_copied: fn(&str) -> bool) {
        let store = self.store.as_ref().unwrap();
        for name in store.names().iter().filter(|name| is_copied(name)) {
            store.second.put(name, store.get(name, u64::MAX).await.unwrap()).await.unwrap();
        }
    }

    fn local_start(&self, log: LogId) -> Offset {
        self.node(1).reader(log).unwrap().start()
    }
}

#[test]
fn the_archive_moves_only_to_a_store_that_has_the_old_records() {
    Cluster::with_cluster_settings().play(async |cluster| {
        let (group, log) = cluster.begin_with_old_records().await;
        cluster.expect_refusal("unreachable", "E2801").await;
        cluster.expect_refusal("", "E2802").await;
        cluster.expect_refusal(SECOND, "E2802").await;
        cluster.copy_objects(|name| name.ends_with(".json")).await;
        cluster.expect_refusal(SECOND, "E2802").await;

        cluster.copy_objects(|_| true).await;
        cluster.set_archive(SECOND).await.unwrap();
        cluster.wait("all nodes use the second store", |cluster| cluster.archives_to(SECOND)).await;
        cluster.append(group, log, 3).await;
        cluster.wait("the new record is only there", |cluster| cluster.local_start(log) == Offset(4)).await;
        for offset in [0, 3] {
            cluster.node(2).archive_reader().unwrap().read(log, Offset(offset), 1).await.unwrap();
        }

        let reverted = cluster.broker(1).ask(typed::revert_cluster_config()).await.unwrap_err().message;
        assert!(reverted.starts_with("E2802") && reverted.contains("0..4"), "{reverted}");

        cluster.kill(2);
        cluster.start(2).await;
        cluster.wait("the setting overrides the file again", |cluster| cluster.archives_to(SECOND)).await;
    });
}

#[test]
fn no_record_leaves_the_nodes_during_a_trial_and_an_abandoned_trial_ends() {
    Cluster::with_cluster_settings().play(async |cluster| {
        let (group, log) = cluster.begin_with_old_records().await;
        let revision = cluster.node(0).catalogue().cluster_settings().revision();
        let begin = MetaCommand::ChangeSettings(SettingsChange::BeginTrial { token: 1, revision });
        cluster.done(GroupId::META, Command::Meta(begin), |outcome| *outcome == Outcome::Noted).await;
        cluster.append(group, log, 3).await;
        cluster.pause(Duration::from_secs(12)).await;
        assert_eq!(cluster.local_start(log), Offset(3));
        cluster.wait("removals continue", |cluster| cluster.local_start(log) == Offset(4)).await;
    });
}

#[test]
fn a_node_that_is_down_prevents_no_change_and_applies_it_later() {
    Cluster::with_cluster_settings().play(async |cluster| {
        let (group, log) = cluster.begin().await;
        cluster.kill(2);
        cluster.pause(Duration::from_secs(5)).await;
        cluster.append(group, log, 3).await;
        assert_eq!(cluster.set_archive(SECOND).await.unwrap().unanswered, [NodeId(2)]);
        cluster.start(2).await;
        cluster.wait("all nodes use the second store", |cluster| cluster.archives_to(SECOND)).await;
    });
}

/// Regression: a node without `archive.url` archived nothing, and the verdict was healthy.
#[test]
fn a_node_without_the_archive_is_a_finding_until_the_upgrade_gives_it_one() {
    Cluster::with_cluster_settings().play(async |cluster| {
        cluster.nodes[2].lacks_archive = true;
        cluster.nodes[2].apply_version_max = 2;
        for number in 0..NODES {
            cluster.start(number).await;
        }

        cluster.create_channel().await;
        cluster.pause(Duration::from_secs(3)).await;
        let health = cluster.broker(0).ask(typed::health()).await.unwrap();
        let found = health.findings.iter().find(|finding| finding.kind == FindingKind::SettingsDiffer);
        assert_eq!(found.unwrap().nodes, [NodeId(2)]);

        cluster.kill(2);
        cluster.nodes[2].apply_version_max = TEST_APPLY_VERSION;
        cluster.start(2).await;
        cluster.wait("all nodes archive", |cluster| cluster.archives_to(STORE)).await;
    });
}

/// Regression: an administrator had replaced a value from the file of a lost node. `unset` brought that value back, although
/// no file had it any more.
#[test]
fn unset_brings_back_no_value_of_a_removed_node() {
    Cluster::with_cluster_settings().play(async |cluster| {
        cluster.nodes[0].lacks_archive = true;
        cluster.nodes[1].lacks_archive = true;
        let (group, _) = cluster.begin().await;
        cluster.wait("all nodes archive", |cluster| cluster.archives_to(STORE)).await;
        cluster.settle(group).await;
        cluster.set_archive(SECOND).await.unwrap();

        cluster.kill(2);
        let node = &mut cluster.nodes[2];
        node.disk = SimDisk::new(2);
        node.start = Start::Join;
        node.lacks_archive = true;
        cluster.start(2).await;
        cluster.wait("the new node has joined", |cluster| cluster.archives_to(SECOND)).await;
        cluster.settle(group).await;

        let unset = typed::change_cluster_config(Vec::new(), vec![URL.to_owned()]);
        let refusal = cluster.broker(0).ask(unset).await.unwrap_err().message;
        assert!(refusal.starts_with("E2806") && refusal.contains(STORE), "{refusal}");
        cluster.broker(0).ask(typed::revert_cluster_config()).await.unwrap();
        cluster.wait("a revert still undoes the change", |cluster| cluster.archives_to(STORE)).await;
    });
}
