//! Master keys and key files: wrong keys, damaged files, absent nodes, and password keys.

use std::path::Path;

use tidelog_engine::encryption::{KeyError, key_file};
use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, Recurrence};
use tidelog_engine::storage::{Position, read_whole};
use tidelog_messages::protocol::{AccessRequest, NewChannel};
use tidelog_node::keys::KeysError;
use tidelog_node::runtime::{DiscardedState, StartError};
use tidelog_operations::keys;
use tidelog_sim::keys::{key_files, master_id, master_keys};
use tidelog_tls::scram::{self, ScramHash, ScramKeys};

use super::*;

const WAIT: Duration = Duration::from_secs(5);

impl Cluster {
    /// The master keys in the intact key files of a log on one node.
    fn wrappings(&self, number: usize, log: LogId) -> Vec<u8> {
        let dir = key_file::directory(Path::new("/data"), log.generation);
        let found = key_file::read_all(&self.nodes[number].disk, &dir).unwrap().keys;
        found.iter().filter_map(|key| (0..2).find(|master| master_id(*master) == key.master)).collect()
    }

    /// Whether some node has `secret` in a file below `dir`.
    fn has_secret(&self, dir: &str, secret: &[u8]) -> bool {
        self.nodes.iter().any(|node| {
            let paths = node.disk.files().into_iter().filter(|path| path.starts_with(dir));
            let mut files = paths.map(|path| read_whole(&node.disk, &path, 1 << 30).unwrap());
            files.any(|bytes| bytes.windows(secret.len()).any(|part| part == secret))
        })
    }

    async fn add_login(&self, name: &str) -> ScramKeys {
        let keys = Box::new(scram::user_keys(self.node(0).identity().cluster, name, "sesame"));
        let add = async || {
            let leader = self.node(0).leader(GroupId::META).unwrap_or(NodeId(0));
            let request = AccessRequest::AddUser { name: name.to_owned(), keys: keys.clone() };
            Box::pin(self.broker(usize::try_from(leader.get()).unwrap()).access().answer(request)).await
        };
        self.retried(add).await;
        ScramKeys::of_user(&keys, ScramHash::Sha256).unwrap()
    }
}

#[test]
fn key_files_are_repaired_and_go_with_their_master_key_and_their_channel() {
    Cluster::new(1).with_keys().play(async |cluster| {
        let (_, log) = cluster.begin_encrypted().await;
        cluster.produce_marked(3).await;
        cluster.kill(2);
        for path in key_files(&cluster.nodes[2].disk) {
            cluster.nodes[2].disk.flip_bit(&path, Position(30), 0).unwrap();
            cluster.nodes[1].disk.storage().remove(&path).unwrap();
        }

        cluster.nodes[2].disk.drop_caches();
        let expected = KeyError::MasterKeyMissing { needed: vec![master_id(0)], given: vec![master_id(1)] };
        let error = cluster.refused_start(2, master_keys([1]));
        assert!(matches!(error, StartError::MasterKey(error) if error == expected));
        cluster.start(2).await;
        cluster
            .wait("the files are back", |cluster| (0..3).all(|node| cluster.wrappings(node, log) == [0]))
            .await;
        cluster.rotate_keys(1).await;
        assert!((0..3).all(|node| cluster.wrappings(node, log) == [1, 1]));
        assert_eq!(cluster.read_values(2, log).await, [0, 1, 2, 3]);

        cluster
            .done(GroupId::META, Command::Meta(MetaCommand::DeleteChannels(vec![log.generation])), |_| true)
            .await;
        cluster
            .wait("the files go", |cluster| (0..3).all(|node| cluster.wrappings(node, log).is_empty()))
            .await;
    });
}

#[test]
fn a_master_key_stays_until_a_node_that_missed_the_rotation_is_back() {
    Cluster::new(1).with_keys().play(async |cluster| {
        let (_, log) = cluster.begin_encrypted().await;
        cluster.produce_marked(3).await;
        let node = cluster.node(0);
        let rotate = async || node.keyring().rotate(master_id(1), node.cause(None), WAIT).await;
        let reload =
            |cluster: &Cluster, keys| cluster.node(2).keyring().replace_master_keys(master_keys(keys));
        assert_eq!(
            reload(cluster, 1..2),
            Err(KeysError::NodeNeedsKey { node: NodeId(2), master: master_id(0) })
        );

        reload(cluster, 0..1).unwrap();
        assert_eq!(rotate().await, Err(KeysError::NodeLacksKey { node: NodeId(2), master: master_id(1) }));
        reload(cluster, 0..2).unwrap();
        rotate().await.unwrap();
        cluster.kill(2);

        let has_rotated = |node: &NodeHandle| node.keyring().report().completed == 2;
        cluster.wait("the others rotate", |cluster| cluster.handles().iter().all(has_rotated)).await;
        let retired = node.keyring().retire(master_id(0), node.cause(None), WAIT).await;
        assert_eq!(retired, Err(KeysError::NoAnswer { node: NodeId(2) }));
        cluster.produce_marked(4).await;
        cluster.start(2).await;
        cluster.retire_key(0).await;
        reload(cluster, 1..2).unwrap();
        cluster.cut_power(2, Crash::LoseUnsynced);
        cluster.nodes[2].master_keys = Some(master_keys([1]));
        cluster.start(2).await;
        assert_eq!(cluster.read_values(2, log).await, [0, 1, 2, 3, 4]);
    });
}

/// Regression: a node that had not checked its files yet was said to need the key.
#[test]
fn a_retirement_waits_for_a_node_that_has_just_started() {
    // An answer that is late by seconds would count as none.
    Cluster::new(1).with_ordered_messages().with_keys().play(async |cluster| {
        let (group, _) = cluster.begin_encrypted().await;
        cluster.rotate_keys(1).await;
        cluster.settle(group).await;

        let follower = (cluster.node(0).leader(GroupId::META).unwrap().get() + 1) % NODES;
        cluster.kill(follower);
        let disk = cluster.nodes[usize::try_from(follower).unwrap()].disk.clone();
        disk.inject(Fault {
            lasting: Recurrence::Always,
            ..Fault::next(Operation::Sync, Failure::Io).on_path(".key")
        });
        cluster.start(follower).await;

        let reaches_all = |number| cluster.links.members_of(NodeId(number)).len() == 3;
        cluster.wait("it is connected", |_| (0..NODES).all(reaches_all)).await;
        let repaired = cluster.now() + WAIT;
        let clock = cluster.test.clone();
        cluster.test.spawn(Box::pin(async move {
            clock.sleep(WAIT).await;
            disk.clear_faults();
        }));
        Box::pin(keys::retire(&cluster.admin(), master_id(0))).await.unwrap();
        assert!(cluster.now() >= repaired, "it has not waited for the node");
    });
}

#[test]
fn a_node_joins_only_with_the_master_key() {
    Cluster::new(1).with_keys().play(async |cluster| {
        let (_, log) = cluster.begin_encrypted().await;
        cluster.nodes.push(SimNode::new(NodeId(3), SimDisk::new(3), Start::Join));
        cluster.nodes[3].master_keys = Some(master_keys([1]));
        cluster.start(3).await;

        let says_why =
            |cluster: &Cluster| cluster.node(3).unknown_because().is_some_and(|why| why.contains("E1901"));
        cluster.wait("the node names the key", says_why).await;
        assert!(cluster.node(0).catalogue().member(NodeId(3)).is_none());
        cluster.node(3).keyring().replace_master_keys(master_keys([0])).unwrap();
        cluster.wait("it has the key file", |cluster| cluster.wrappings(3, log) == [0]).await;
        cluster.kill(3);
        cluster.refused_start(3, master_keys([]));
    });
}

#[test]
fn password_keys_are_encrypted_and_logins_continue() {
    Cluster::new(1).with_keys().play(async |cluster| {
        cluster.begin().await;
        let alice = cluster.add_login("alice").await;
        let knows = |cluster: &Cluster, name: &str, keys: &ScramKeys| {
            cluster.broker(0).access().scram_keys(name, ScramHash::Sha256).as_ref() == Some(keys)
        };
        cluster.wait("alice can log in", |cluster| knows(cluster, "alice", &alice)).await;

        let mut ended = cluster.broker(0).access().login_ended("alice".to_owned(), alice.clone());
        cluster.node(0).request_checkpoints();
        cluster
            .wait("a plain checkpoint", |cluster| cluster.has_secret("/data/checkpoints", &alice.server_key))
            .await;
        cluster.enable_keys().await;
        assert!(!cluster.has_secret("/data/checkpoints", &alice.server_key));

        let bob = cluster.add_login("bob").await;
        cluster.rotate_keys(1).await;
        cluster.add_login("bob").await;
        assert!(
            !cluster.has_secret("/data/raft", &bob.server_key)
                && !cluster.has_secret("/data/checkpoints", &bob.stored_key)
        );
        assert!(knows(cluster, "alice", &alice) && knows(cluster, "bob", &bob));
        assert!(cluster.broker(0).access().scram_keys("carol", ScramHash::Sha256).is_none());
        assert!(ended.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    });
}

/// Regression: a member that was down looked like an unfinished rotation. So a new one to the same master key was
/// accepted, and added no key.
#[test]
fn a_rotation_to_the_current_master_key_adds_a_key_or_fails() {
    Cluster::new(1).with_keys().play(async |cluster| {
        let (_, log) = cluster.begin_encrypted().await;
        cluster.kill(2);
        let node = cluster.node(0);
        let rotated = node.keyring().rotate(master_id(0), node.cause(None), WAIT).await;
        assert_eq!(rotated, Err(KeysError::NoAnswer { node: NodeId(2) }));
        cluster.start(2).await;
        cluster.rotate_keys(0).await;
        assert_eq!(cluster.wrappings(2, log), [0, 0]);
    });
}

/// Regression: the first node of a rolling restart with `encryption.required` enabled at once. The others had no master
/// key yet, and stopped serving.
#[test]
fn a_running_cluster_that_requires_encryption_serves_until_all_members_have_the_key() {
    Cluster::new(1).play(async |cluster| {
        let (_, log) = cluster.begin().await;
        cluster.settings.encryption.masters = 0..1;
        cluster.settings.encryption.from_start = true;
        for number in 0..2 {
            cluster.kill(number);
            cluster.start(number).await;
            let serves =
                |cluster: &Cluster| matches!(cluster.node(number).keyring().append_key(log), Ok(None));
            cluster.wait("the node takes plain records", serves).await;
            cluster.pause(Duration::from_secs(1)).await;
            assert!(cluster.handles().iter().all(|node| node.catalogue().master_key().is_none()));
        }

        cluster.kill(2);
        cluster.start(2).await;
        cluster
            .wait("the log encrypts", |cluster| cluster.node(0).catalogue().plain_end(log).is_some())
            .await;
        cluster.produce_marked(3).await;
        assert!(cluster.marked().is_empty());
    });
}

/// Regression: the first records of the audit log were encrypted, but older than the mark of their log. So `keys status` listed
/// plain records in a cluster that never had any.
#[test]
fn a_new_log_takes_its_first_record_only_after_its_mark() {
    Cluster::new(1).with_keys().play(async |cluster| {
        cluster.begin_encrypted().await;
        let name = "young".to_owned();
        let new = NewChannel { name, partitions: 1, replicas: None, segment_bytes: None };
        let look = async {
            loop {
                cluster.pause(Duration::from_micros(100)).await;
                let catalogue = cluster.node(0).catalogue();
                let Some((log, _)) = catalogue.channel("young").and_then(|young| young.logs().next()) else {
                    continue;
                };
                for node in cluster.handles().iter().filter(|node| node.reader(log).is_some()) {
                    let takes_records = node.keyring().append_key(log).is_ok();
                    assert!(!takes_records || node.readers().log_key(log).is_some());
                }

                if let Some(plain_end) = catalogue.plain_end(log) {
                    return plain_end;
                }
            }
        };

        let broker = cluster.broker(0);
        let (created, plain_end) = tokio::join!(biased; broker.channels().create_channel(new), look);
        created.unwrap();
        assert_eq!(plain_end, Offset::ZERO);
    });
}

/// Regression: a node that restarts because it can read its raft log again does not join, so nothing checked its master keys.
#[test]
fn a_restart_that_gives_nothing_up_checks_the_master_keys() {
    Cluster::new(1).with_keys().play(async |cluster| {
        cluster.begin_encrypted().await;
        cluster.produce_marked(3).await;
        cluster.kill(2);
        cluster.nodes[2].start = Start::Rejoin { given_up: DiscardedState::Nothing };

        let error = cluster.refused_start(2, master_keys([1]));

        assert!(matches!(error, StartError::MasterKey(KeyError::MasterKeyMissing { .. })), "{error}");
    });
}
