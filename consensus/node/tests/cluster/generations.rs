//! An old generation of a channel never returns, whatever a follower has missed or lost. Each test
//! is named for the failure that it prevents. docs/design/generations.md lists the checks.

use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::logs::LogCommand;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{Generation, GroupId, LogId, Offset, Partition};
use tokio::time::timeout;

use super::nodes::{Cluster, TIMEOUT, batch};

/// The follower that is stopped in these tests.
const AWAY: usize = 2;
/// The group of all logs in these tests.
const GROUP: GroupId = GroupId(1);

/// Three nodes whose raft log is compacted early.
async fn with_small_raft_log() -> Cluster {
    Cluster::bootstrap_with(3, |config| config.tuning.checkpoints.bytes = 2_000).await
}

impl Cluster {
    /// Creates a channel with a log in each of the three groups, and returns the one in [`GROUP`].
    async fn create_in_group(&self, name: &str) -> LogId {
        let LogId { generation, .. } = self.create_channel(name, 3).await;
        let mut logs =
            [0, 1, 2].map(|partition| LogId { generation, partition: Partition(partition) }).into_iter();
        logs.find(|log| self.group_of(*log) == GROUP).expect("each group has one of them")
    }

    async fn append_many(&self, log: LogId, name: &str, count: u64) {
        for number in 0..count {
            let outcome = self.append(log, &format!("{name} {number}")).await;
            assert!(matches!(outcome, Outcome::Appended { .. }), "{outcome:?}");
        }
    }

    /// Deletes a channel. Waits until no running node has its logs, and its name is free.
    async fn delete(&self, generation: Generation) {
        let command = || Command::Meta(MetaCommand::DeleteChannels(vec![generation]));
        self.propose(GroupId::META, command).await;
        self.until("the channel is deleted", || {
            self.handles().iter().all(|node| {
                node.catalogue().channel_of(generation).is_none()
                    && node.readers().logs().iter().all(|log| log.generation != generation)
            })
        })
        .await;
    }

    /// Names of a log's segments on a node's disk.
    fn segments(&self, node: usize, log: LogId) -> Vec<String> {
        let logs = self.data_dir(node).join("logs");
        let dir = logs.join(log.generation.to_string()).join(log.partition.to_string());
        let mut names: Vec<_> =
            OsStorage.list(&dir).unwrap_or_default().into_iter().map(|entry| entry.name).collect();
        names.sort();
        names
    }

    /// Waits until `AWAY` has no files of `log`. Appends to `other` in the meantime, which causes
    /// checkpoints.
    async fn files_go(&self, log: LogId, other: LogId) {
        let gone = async {
            while !self.segments(AWAY, log).is_empty() {
                self.append(other, "and another").await;
            }
        };
        assert!(timeout(TIMEOUT, gone).await.is_ok(), "{:?}", self.segments(AWAY, log));
    }
}

/// A follower has an older generation than the snapshot that it installs. It must stop serving the
/// old one and delete its files.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_removes_an_older_generation_of_the_channel() {
    let mut cluster = with_small_raft_log().await;
    let old = cluster.create_in_group("flights").await;
    cluster.append_many(old, "old", 20).await;
    cluster.caught_up(AWAY, old, Offset(20)).await;
    cluster.kill(AWAY).await;
    cluster.delete(old.generation).await;

    let new = cluster.create_in_group("flights").await;
    assert_ne!(new.generation, old.generation);
    cluster.append_many(new, "new", 7).await;
    cluster.until_compacted(new).await;
    cluster.start(AWAY).await;
    cluster.records(new, &[0, AWAY]).await;
    assert!(cluster.node(AWAY).reader(old).is_none(), "the old generation is served");
    cluster.files_go(old, new).await;
}

/// The same through the entries, which all exist.
#[tokio::test(flavor = "multi_thread")]
async fn replay_removes_an_older_generation_of_the_channel() {
    let mut cluster = Cluster::bootstrap(3).await;
    let old = cluster.create_in_group("flights").await;
    cluster.append_many(old, "old", 20).await;
    cluster.caught_up(AWAY, old, Offset(20)).await;
    cluster.kill(AWAY).await;
    cluster.delete(old.generation).await;

    let new = cluster.create_in_group("flights").await;
    cluster.append_many(new, "new", 7).await;
    cluster.start(AWAY).await;
    assert_eq!(cluster.records(new, &[0, AWAY]).await.len(), 7);
    assert!(cluster.node(AWAY).reader(old).is_none(), "the old generation is served");
}

/// A writer to the old generation gets an error, and its records do not appear in the new one.
#[tokio::test(flavor = "multi_thread")]
async fn a_record_for_an_older_generation_does_not_appear_in_the_newer_one() {
    let cluster = Cluster::bootstrap_with(1, |config| config.data_groups = 1).await;
    let old = cluster.create_channel("flights", 1).await;
    cluster.append_many(old, "old", 3).await;

    let group = cluster.group_of(old);
    cluster.delete(old.generation).await;
    let new = cluster.create_channel("flights", 1).await;
    let late =
        || Command::Append { log: old, append_time: tidelog_wire::ids::TimestampMs(1), batch: batch("late") };
    let outcome = cluster.propose(group, late).await;
    assert!(matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    cluster.append_many(new, "new", 2).await;
    assert_eq!(cluster.records(new, &[0]).await, ["new 0", "new 1"]);
}

/// A log was purged while a follower was stopped. The follower still has the records on disk, but
/// must not serve them.
#[tokio::test(flavor = "multi_thread")]
async fn records_purged_while_a_follower_was_away_do_not_return() {
    let mut cluster = with_small_raft_log().await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append_many(log, "old", 30).await;
    cluster.caught_up(AWAY, log, Offset(30)).await;
    cluster.kill(AWAY).await;

    let group = cluster.group_of(log);
    let purged = cluster
        .propose(group, || Command::Log { log, command: LogCommand::SetLogStart { start: Offset(30) } })
        .await;
    assert!(matches!(purged, Outcome::LogStartSet { .. }), "{purged:?}");

    cluster.until_compacted(log).await;
    cluster.start(AWAY).await;
    let values = cluster.records(log, &[0, AWAY]).await;
    assert!(values.iter().all(|value| value.starts_with("filler")), "{values:?}");
    let reader = cluster.node(AWAY).reader(log).unwrap();
    assert_eq!(reader.start(), Offset(30));
    assert!(reader.read(Offset(29), 1 << 20).is_err(), "a purged record is served");
}

/// A follower lost its segments and kept its raft log. It must refuse reads of the missing records
/// by name. It keeps its replica id, and gets the segments from the other nodes, because no entry
/// writes them again.
///
/// Regression: such a replica stayed damaged until an operator stopped the node and repaired it.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_without_its_segments_refuses_reads_and_gets_them_back() {
    let mut cluster = with_small_raft_log().await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append_many(log, "old", 60).await;
    cluster.caught_up(AWAY, log, Offset(60)).await;

    let replica = cluster.status(AWAY, cluster.group_of(log)).await.replica;
    cluster.stop(AWAY).await;
    cluster.lose_segments(AWAY);
    // While the node is alone, no other node repairs it.
    for node in 0..AWAY {
        cluster.kill(node).await;
    }

    cluster.start(AWAY).await;
    let refused = cluster.node(AWAY).reader(log).unwrap().read(Offset(3), 1 << 20);
    assert!(refused.is_err(), "they were lost");
    for node in 0..AWAY {
        cluster.start(node).await;
    }

    cluster.append(log, "meanwhile").await;
    assert_eq!(cluster.records(log, &[0, AWAY]).await.len(), 61);
    assert_eq!(cluster.status(AWAY, cluster.group_of(log)).await.replica, replica, "it forgot no promise");
    // The same after a restart.
    cluster.kill(AWAY).await;
    cluster.start(AWAY).await;
    assert_eq!(cluster.records(log, &[0, AWAY]).await.len(), 61);
}
