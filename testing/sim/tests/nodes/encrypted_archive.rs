//! Key files in the archive, drills that decrypt, and ciphertext from clients.

use tidelog_archive::Objects as _;
use tidelog_broker::{Broker, BrokerError};
use tidelog_engine::encryption::SystemEntropy;
use tidelog_messages::access::{Acl, Operation, Principal};
use tidelog_messages::protocol::{AccessRequest, CopyKeysRequest, CopyPurpose, Request};
use tidelog_operations::{backup, keys};
use tidelog_sim::keys::{master_id, master_keys};
use tidelog_wire::batch::{AnyBatch, BatchLimits};

use super::*;
use crate::encryption::marked_batch;

impl Cluster {
    /// Returns a log whose only record is encrypted, and in the backup `first`.
    async fn begin_with_encrypted_backup(&mut self) -> LogId {
        let (_, log) = self.begin_encrypted().await;
        let first = self.produce_marked(3).await;
        self.settled_leader(log).await.channels().trim(log, first).await.unwrap();
        self.back_up_as("first").await;
        log
    }

    /// The broker that leads `log` after the cluster has spread its leaders.
    async fn settled_leader(&self, log: LogId) -> Arc<Broker> {
        self.pause(Duration::from_secs(3)).await;
        let group = self.node(0).catalogue().channel_of(log.generation).unwrap().group(log.partition);
        let leader = self.node(0).leader(group.unwrap()).unwrap();
        self.broker(usize::try_from(leader.get()).unwrap())
    }

    pub(crate) async fn back_up_as(&self, name: &str) {
        let name = name.to_owned();
        let seed = self.processes.now().0;
        let options = backup::Options {
            name,
            channels: Vec::new(),
            keep: None,
            reads_back: true,
            timeout: TIMEOUT,
            seed,
        };
        Box::pin(backup::take(&self.admin(), options, &())).await.unwrap();
    }

    fn archived_key_files(&self, log: LogId) -> Vec<String> {
        let mut names = self.store.as_ref().unwrap().names();
        names.retain(|name| name.contains(&format!("/keys/{}/", log.generation)));
        names
    }

    async fn lose_key_files(&self, log: LogId, master: u8) {
        for name in self.archived_key_files(log) {
            if name.contains(&master_id(master).to_string()) {
                self.store.as_ref().unwrap().delete(&name).await.unwrap();
            }
        }
    }
}

#[test]
fn a_drill_fails_if_only_a_retired_master_key_opens_the_archive() {
    Cluster::new(1).with_keys().with_archive().play(async |cluster| {
        let log = Box::pin(cluster.begin_with_encrypted_backup()).await;
        cluster.rotate_keys(1).await;
        cluster.retire_key(0).await;

        let failure = |cluster: &Cluster| cluster.node(1).catalogue().failed_drill(log).cloned();
        let drills =
            |cluster: &Cluster| cluster.handles().iter().map(|node| node.metrics().drills.get()).sum::<u64>();
        let before = drills(cluster);
        cluster.wait("a drill passes", |cluster| drills(cluster) > before + 1).await;
        assert!(failure(cluster).is_none());

        cluster.lose_key_files(log, 1).await;
        cluster.wait("a drill fails", |cluster| failure(cluster).is_some()).await;
        assert!(failure(cluster).unwrap().text.contains("E1902"));
        cluster.wait("the next one finds new files", |cluster| failure(cluster).is_none()).await;
    });
}

#[test]
fn a_segment_and_a_backup_bring_a_lost_key_file_back_first() {
    let mut cluster = Cluster::new(1).with_keys().with_archive();
    cluster.settings.drill_micros = 86_400_000_000;
    cluster.play(async |cluster| {
        let log = Box::pin(cluster.begin_with_encrypted_backup()).await;
        cluster.pause(Duration::from_secs(1)).await;
        cluster.lose_key_files(log, 0).await;

        let piece = format!("/pieces/{log}/{:020}", cluster.produce_marked(4).await.get());
        let has_piece = |cluster: &Cluster| {
            cluster.store.as_ref().unwrap().names().iter().any(|name| name.contains(&piece))
        };
        cluster.wait("the upload begins", has_piece).await;
        assert_eq!(cluster.archived_key_files(log).len(), 1);

        cluster.lose_key_files(log, 0).await;
        cluster.back_up_as("second").await;
        assert_eq!(cluster.archived_key_files(log).len(), 1);
    });
}

#[test]
fn only_an_administrator_has_foreign_ciphertext_decrypted() {
    Cluster::new(1).with_keys().play(async |cluster| {
        let (_, log) = cluster.begin_encrypted().await;
        let admin = cluster.settled_leader(log).await;
        let thief = Principal::User("thief".to_owned());
        let masters = master_keys([0]);
        let rule = Acl::allow(
            thief.clone(),
            "channel:*".parse().unwrap(),
            [Operation::Read, Operation::Write].into(),
        );

        Box::pin(admin.call(Request::Access(AccessRequest::Allow(rule)), Bytes::new())).await.unwrap();
        assert!(admin.catch_up_catalogue().await);
        let thief = admin.serve_as(thief);
        let key = masters.new_key(master_id(0), 0, &SystemEntropy).unwrap();
        let plain = AnyBatch::parse(marked_batch(7), BatchLimits::CAP).unwrap();
        let stolen = masters.open(&key).unwrap().encrypt_computed(&plain).into_bytes();
        let chain = thief.records().chain_at(log, Offset(3)).await.unwrap();
        let purpose = CopyPurpose::Restore;
        let copy = Request::Copy { log, base: Offset(3), chain, after: None, purpose };
        let adopt = Request::CopyKeys(CopyKeysRequest::Adopt { generation: log.generation, keys: vec![key] });

        assert!(matches!(thief.answer(adopt.clone()).await, Err(BrokerError::Denied { .. })));
        let foreign = admin.records().append(&copy, stolen.clone()).await.await;
        assert!(matches!(foreign, Err(BrokerError::InvalidBatch { .. })), "{foreign:?}");
        admin.answer(adopt).await.unwrap();
        for (request, batch) in
            [(&copy, &stolen), (&Request::Produce { log }, &stolen), (&copy, plain.bytes())]
        {
            thief.records().append(request, batch.clone()).await.await.unwrap_err();
        }

        admin.records().append(&copy, stolen).await.await.unwrap();
        assert_eq!(cluster.read_values(2, log).await, [0, 1, 2, 7]);
        assert!(cluster.marked().is_empty());
    });
}

/// Regression: the plain records of a channel left `keys status` with its deletion, although the archive kept them.
#[test]
fn the_status_lists_the_plain_archive_of_a_deleted_channel() {
    Cluster::new(1).with_keys().with_archive().play(async |cluster| {
        let (_, log) = cluster.begin_encrypted().await;
        cluster.back_up_as("first").await;
        let delete = Command::Meta(MetaCommand::DeleteChannels(vec![log.generation]));
        cluster.done(GroupId::META, delete, |_| true).await;
        let is_gone = |cluster: &Cluster| cluster.node(0).catalogue().channel_of(log.generation).is_none();
        cluster.wait("the channel is gone", is_gone).await;
        let status = cluster.retried(async || Box::pin(keys::status(&cluster.admin())).await).await;
        let name = format!("orders (deleted, generation {})", log.generation);
        assert!(status.plain_channels.iter().any(|channel| channel.name == name), "{status:?}");
    });
}
