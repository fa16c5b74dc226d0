//! Damaged raft entries after the checkpoint, which other replicas supply (`docs/design/recovery.md`).

use std::path::Path;

use tidelog_consensus::core::HaltReason;
use tidelog_consensus::raft_log::RaftLog;
use tidelog_engine::defects::{Defect, play};
use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation};
use tidelog_engine::storage::{OpenMode, Position, read_whole};
use tidelog_node::runtime::DiscardedState;
use tidelog_wire::ids::{RaftIndex, ReplicaId};

use super::write_once::{LOGS, WrittenLog};
use super::*;

const RAFT_LOG: &str = "/data/raft/sim.log";
const ALL: [usize; 3] = [0, 1, 2];

/// Where a node has the batches of its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BatchStorage {
    Inline,
    ByReference,
}

const BOTH: [BatchStorage; 2] = [BatchStorage::Inline, BatchStorage::ByReference];

fn cluster(stored: BatchStorage) -> Cluster {
    let mut cluster = write_once::cluster(1).with_ordered_messages();
    let settings = &mut cluster.settings;
    settings.write_ahead_bytes = (stored == BatchStorage::ByReference).then_some(1);
    // A checkpoint or a scrub would end the damage without a repair.
    settings.checkpoint_micros = 600_000_000;
    settings.scrub_micros = 36_000_000_000;
    settings.reserve_bytes = 0;
    cluster
}

/// Eight committed appends that no checkpoint covers.
struct Tail {
    written: WrittenLog,
    /// The index of the first one.
    first: u64,
    replicas: Vec<Option<ReplicaId>>,
}

impl Cluster {
    /// Node 1 leads. The nodes in `hung` take no more checkpoints until they restart.
    async fn begin_with_tail(&mut self, hung: &[usize]) -> Tail {
        let written = if self.settings.write_ahead_bytes.is_some() {
            self.begin_writing_once().await
        } else {
            let (group, log) = self.begin().await;
            self.settle(group).await;
            WrittenLog { group, log, end: 3 }
        };
        self.append_tail(written, hung).await
    }

    async fn append_tail(&self, mut written: WrittenLog, hung: &[usize]) -> Tail {
        self.hang_checkpoints(hung);
        let first = self.node(1).applied(written.group).get() + 1;
        for _ in 0..8 {
            self.append_next(&mut written).await;
        }
        self.wait_for_values(&written).await;
        Tail { first, replicas: self.running_replicas(written.group), written }
    }

    /// Damages the append number `nth` of the tail on a node.
    fn damage_append(&self, number: usize, tail: &Tail, nth: u64) {
        self.nodes[number].damage_entry(tail.written.group, RaftIndex(tail.first + nth)).unwrap();
    }

    /// Kills all nodes, and damages the given appends on each.
    fn kill_and_damage(&mut self, tail: &Tail, damage: [&[u64]; 3]) {
        (0..NODES).for_each(|number| self.kill(number));
        for (number, appends) in damage.into_iter().enumerate() {
            let refers = self.needs_references(number, tail.written.group);
            assert_eq!(refers, self.settings.write_ahead_bytes.is_some());
            appends.iter().for_each(|nth| self.damage_append(number, tail, *nth));
        }
    }

    async fn start_these(&mut self, numbers: &[u64]) {
        for number in numbers {
            self.start(*number).await;
        }
    }

    pub(crate) fn repaired_entries(&self, number: usize) -> u64 {
        self.nodes[number].running.as_ref().unwrap().metrics.repaired_entries.get()
    }

    fn halt_reason(&self, number: u64, tail: &Tail) -> Option<HaltReason> {
        self.node(number).status(tail.written.group)?.halted.clone()
    }

    fn awaits_repair(&self, number: u64, tail: &Tail) -> bool {
        matches!(self.halt_reason(number, tail), Some(HaltReason::AwaitsRepair { .. }))
    }

    /// Checks that the same replicas have all records, and commit another one.
    async fn heals(&self, tail: &mut Tail) {
        self.wait_for_values(&tail.written).await;
        self.append_next(&mut tail.written).await;
        self.wait_for_values(&tail.written).await;
        assert_eq!(self.running_replicas(tail.written.group), tail.replicas);
        assert!(self.have_equal_segments());
    }
}

/// With two or three damaged replicas there is no leader, and halted replicas supply the entries.
#[test]
fn replicas_with_different_damaged_entries_repair_each_other() {
    let cases: [[&[u64]; 3]; 3] = [[&[7], &[], &[]], [&[2], &[5], &[]], [&[1, 2], &[0, 6], &[3]]];
    for (stored, damage) in BOTH.into_iter().flat_map(|stored| cases.map(|damage| (stored, damage))) {
        cluster(stored).play(async |cluster| {
            let mut tail = cluster.begin_with_tail(&ALL).await;
            cluster.kill_and_damage(&tail, damage);
            cluster.start_these(&[0, 1, 2]).await;
            cluster.heals(&mut tail).await;

            let repaired = ALL.map(|number| usize::try_from(cluster.repaired_entries(number)).unwrap());
            assert_eq!(repaired, damage.map(<[u64]>::len), "{stored:?}");
            let is_reported = |cluster: &Cluster| {
                let events = cluster.node(0).catalogue().events(None, 1000).0;
                events.iter().any(|event| event.text.starts_with("node 0 repaired the raft log"))
            };
            cluster.wait("an event reports the repair", is_reported).await;
        });
    }
}

impl Cluster {
    /// Makes the append number `nth` of the tail unreadable on a node.
    fn spoil_append(&self, number: usize, tail: &Tail, nth: u64) {
        self.nodes[number].spoil_entry(tail.written.group, RaftIndex(tail.first + nth)).unwrap();
    }
}

/// Regression: a replica with a bad block in its raft log restarted again and again, although the others had the entry.
#[test]
fn replicas_with_different_unreadable_entries_repair_each_other() {
    cluster(BatchStorage::Inline).play(async |cluster| {
        let mut tail = cluster.begin_with_tail(&ALL).await;
        cluster.kill_and_damage(&tail, [&[], &[], &[]]);
        for (number, nth) in [(0, 2), (1, 5), (2, 3)] {
            cluster.spoil_append(number, &tail, nth);
        }
        cluster.start_these(&[0, 1, 2]).await;
        cluster.heals(&mut tail).await;
        assert_eq!(ALL.map(|number| cluster.repaired_entries(number)), [1, 1, 1]);
    });
}

/// Both other nodes answer that they cannot help. With a damaged entry, the replica would give up then.
#[test]
fn a_replica_that_cannot_read_the_only_intact_copy_gives_nothing_up() {
    cluster(BatchStorage::Inline).play(async |cluster| {
        let mut tail = cluster.begin_with_tail(&ALL).await;
        cluster.kill_and_damage(&tail, [&[4], &[4], &[]]);
        cluster.spoil_append(2, &tail, 4);
        cluster.start_these(&[0, 1, 2]).await;
        let all_wait = |cluster: &Cluster| (0..NODES).all(|number| cluster.awaits_repair(number, &tail));
        cluster.throughout(Duration::from_secs(30), "all replicas wait", all_wait).await;

        let disk = &cluster.nodes[2].disk;
        let marks = disk.files().into_iter().find(|path| path.to_string_lossy().contains("/entries-"));
        disk.storage().remove(&marks.unwrap()).unwrap();
        cluster.heals(&mut tail).await;
    });
}

impl Cluster {
    /// Makes the last write of the raft log unreadable on a stopped node. Returns the content of the file.
    fn spoil_raft_log(&self, number: usize) -> Vec<u8> {
        let disk = &self.nodes[number].disk;
        let path = Path::new(RAFT_LOG);
        let content = read_whole(disk, path, u64::MAX).unwrap();
        let end = u64::try_from(content.len()).unwrap();
        disk.spoil(path, end - 1..end).unwrap();
        content
    }

    /// Lets the disk read that `content` again.
    fn end_read_error(&self, number: usize, content: &[u8]) {
        let file = self.nodes[number].disk.storage().open(Path::new(RAFT_LOG), OpenMode::ReadWrite).unwrap();
        file.truncate(0).unwrap();
        file.write_at(Position::ZERO, &[content]).unwrap();
    }

    fn demanded(&self, number: u64) -> Option<DiscardedState> {
        self.node(number).watch_reformat().borrow().as_ref().map(|reformat| reformat.given_up)
    }

    /// Restarts a node as a server does, once the node demands it.
    async fn restart_on_demand(&mut self, number: u64, given_up: DiscardedState) {
        self.wait("the node demands a restart", |cluster| cluster.demanded(number).is_some()).await;
        assert_eq!(self.demanded(number), Some(given_up));
        self.kill(number);
        self.nodes[usize::try_from(number).unwrap()].start = Start::Rejoin { given_up };
        self.start(number).await;
    }
}

/// Regression: a node with a bad block in its raft log never started again. Here only that node and a stopped one have
/// the last record, so it must neither vote nor give up its files before the other one is back.
#[test]
fn a_node_with_an_unreadable_raft_log_joins_again_once_the_others_have_its_data() {
    for stored in BOTH {
        cluster(stored).play(async |cluster| {
            let mut tail = cluster.begin_with_tail(&[]).await;
            let group = tail.written.group;
            cluster.kill(2);
            cluster.append_next(&mut tail.written).await;
            cluster.kill(0);
            cluster.kill(1);
            cluster.spoil_raft_log(0);
            cluster.start_these(&[0, 2]).await;

            let waits =
                |cluster: &Cluster| cluster.demanded(0).is_none() && cluster.node(2).leader(group).is_none();
            cluster.throughout(Duration::from_secs(20), "the group waits for node 1", waits).await;

            cluster.start(1).await;
            cluster.restart_on_demand(0, DiscardedState::Promises).await;
            cluster.append_next(&mut tail.written).await;
            cluster.wait_for_values(&tail.written).await;
            cluster.wait("a replica runs", |cluster| cluster.running_replica(0, group).is_some()).await;
            assert_ne!(cluster.running_replica(0, group), tail.replicas[0]);
        });
    }
}

/// Regression: the read error passed, and the raft log turned out to be damaged. The node went on waiting for the error to pass.
#[test]
fn a_node_that_can_read_its_raft_log_again_restarts_although_that_is_damaged() {
    cluster(BOTH[0]).play(async |cluster| {
        let tail = cluster.begin_with_tail(&ALL).await;
        cluster.kill_and_damage(&tail, [&[], &[], &[]]);
        let mut content = cluster.spoil_raft_log(0);
        cluster.start_these(&[0]).await;

        content[2] ^= 1;
        cluster.end_read_error(0, &content);
        cluster.restart_on_demand(0, DiscardedState::Nothing).await;
    });
}

/// A fault of a storage network hits all nodes. No node may give up its raft log, or change a segment.
#[test]
fn nodes_that_all_cannot_read_their_raft_logs_continue_unharmed_after_the_error() {
    for stored in BOTH {
        cluster(stored).play(async |cluster| {
            let mut tail = cluster.begin_with_tail(&ALL).await;
            cluster.kill_and_damage(&tail, [&[], &[], &[]]);
            let contents = ALL.map(|number| cluster.spoil_raft_log(number));
            let segments =
                |cluster: &Cluster| cluster.nodes[0].disk.fingerprint_of(&|path| path.starts_with(LOGS));
            let before = segments(cluster);
            cluster.start_these(&[0, 1, 2]).await;

            let all_wait = |cluster: &Cluster| (0..NODES).all(|number| cluster.demanded(number).is_none());
            cluster.throughout(Duration::from_secs(40), "all nodes wait", all_wait).await;
            assert_eq!(segments(cluster), before, "{stored:?}");
            assert!(cluster.node(0).reader(tail.written.log).is_none(), "the log stays closed");

            ALL.iter().for_each(|number| cluster.end_read_error(*number, &contents[*number]));
            let all_read = |cluster: &Cluster| (0..NODES).all(|number| cluster.demanded(number).is_some());
            cluster.wait("all nodes have read their raft logs", all_read).await;
            for number in 0..NODES {
                cluster.restart_on_demand(number, DiscardedState::Nothing).await;
            }
            cluster.heals(&mut tail).await;
        });
    }
}

/// Opening a log cuts all frames behind a damaged one. Here that includes the only intact copy of a batch.
#[test]
fn a_frame_between_two_damaged_ones_stays_for_the_replicas_that_need_it() {
    for defect in [None, Some(Defect::OpenLogsBeforeRepair)] {
        play(defect);
        cluster(BatchStorage::ByReference).play(async |cluster| {
            let tail = cluster.begin_with_tail(&ALL).await;
            cluster.kill_and_damage(&tail, [&[1, 5], &[3], &[3]]);
            cluster.start_these(&[0, 1, 2]).await;
            cluster.pause(TIMEOUT).await;
            let runs = cluster.running_replicas(tail.written.group) == tail.replicas;
            assert_eq!(runs, defect.is_none(), "{defect:?}");
        });
    }
    play(None);
}

#[test]
fn replicas_wait_for_the_node_that_has_the_only_intact_copy() {
    for stored in BOTH {
        cluster(stored).play(async |cluster| {
            let mut tail = cluster.begin_with_tail(&ALL).await;
            cluster.kill_and_damage(&tail, [&[4], &[4], &[]]);
            cluster.start_these(&[0, 1]).await;
            let both_wait =
                |cluster: &Cluster| [0, 1].iter().all(|number| cluster.awaits_repair(*number, &tail));
            cluster.throughout(Duration::from_secs(20), "both replicas wait", both_wait).await;
            cluster.cut_power(0, Crash::PowerCut { seed: 1 });
            cluster.start_these(&[0, 2]).await;
            cluster.heals(&mut tail).await;
        });
    }
}

/// Only an operator can continue such a group. No replica may come back afterwards, or lose more frames.
#[test]
fn replicas_give_up_for_good_if_no_node_has_an_intact_copy() {
    for stored in BOTH {
        cluster(stored).play(async |cluster| {
            let tail = cluster.begin_with_tail(&ALL).await;
            cluster.kill_and_damage(&tail, [&[4], &[4], &[4]]);
            let segments =
                |cluster: &Cluster| cluster.nodes[0].disk.fingerprint_of(&|path| path.starts_with(LOGS));
            let before = segments(cluster);
            cluster.start_these(&[0, 1, 2]).await;

            let is_lost = |cluster: &Cluster, number| {
                cluster.halt_reason(number, &tail).is_some_and(|why| why.lost_state())
            };
            cluster
                .wait("all have given up", |cluster| (0..NODES).all(|number| is_lost(cluster, number)))
                .await;
            assert_eq!(segments(cluster), before, "{stored:?}");

            cluster.cut_power(0, Crash::LoseUnsynced);
            cluster.start(0).await;
            assert!(is_lost(cluster, 0), "{stored:?}");
            // Only frames that were written ahead are synced.
            assert!(stored == BatchStorage::Inline || segments(cluster) == before);
        });
    }
}

/// Regression: a replica gave up, and its node deleted the logs that no checkpoint had yet. No other replica could
/// apply their entries either.
#[test]
fn a_replica_that_gives_up_keeps_the_logs_that_are_newer_than_its_checkpoint() {
    for restarts_node in [true, false] {
        cluster(BatchStorage::Inline).play(async |cluster| {
            cluster.start_these(&[0, 1, 2]).await;
            // A new cluster raises its apply version, which takes a checkpoint.
            cluster.pause(Duration::from_secs(10)).await;

            let (group, log) = cluster.create_channel().await;
            cluster.wait_for_records(log, 0).await;
            cluster.pause(Duration::from_secs(10)).await;

            let mut tail = cluster.append_tail(WrittenLog { group, log, end: 0 }, &[1, 2]).await;
            let checkpoints = cluster.nodes[0].checkpoints(false);
            assert!(checkpoints[&group].logs.iter().all(|known| known.log != log));
            if restarts_node {
                cluster.kill_and_damage(&tail, [&[4], &[4], &[4]]);
                cluster.start_these(&[0, 1, 2]).await;
            } else {
                ALL.iter().for_each(|number| cluster.damage_append(*number, &tail, 4));
                cluster.nodes[0].disk.inject(Fault::next(Operation::Write, Failure::Io).on_path("logs/"));
                cluster.append_next(&mut tail.written).await;
                // Without a majority of the others, nothing replaces the replica.
                cluster.kill(2);
                cluster.start(2).await;
            }

            let is_lost =
                |cluster: &Cluster| cluster.halt_reason(0, &tail).is_some_and(|why| why.lost_state());
            cluster.wait("the replica has given up", is_lost).await;

            let covered = |cluster: &Cluster| cluster.nodes[0].checkpoints(false)[&GroupId::META].applied;
            let before = covered(cluster);
            cluster.done(GroupId::META, Command::Meta(MetaCommand::MintProducer), |_| true).await;

            let has_checkpoint = |cluster: &Cluster| {
                cluster.node(0).request_checkpoints();
                covered(cluster) > before
            };
            cluster.wait("another group takes a checkpoint", has_checkpoint).await;

            let has_log =
                |cluster: &Cluster| cluster.nodes[0].disk.files().iter().any(|path| path.starts_with(LOGS));
            cluster.throughout(Duration::from_secs(5), "the log stays", has_log).await;
        });
    }
}

/// The segments of the other nodes still have the batch of a reference. Of an inline entry, nothing shows the content.
#[test]
fn a_compacted_entry_comes_from_a_segment_or_the_replica_is_replaced() {
    for stored in BOTH {
        cluster(stored).play(async |cluster| {
            let mut tail = cluster.begin_with_tail(&[0]).await;
            let group = tail.written.group;
            let index = RaftIndex(tail.first + 2);
            cluster.kill(0);
            cluster.damage_append(0, &tail, 2);

            let has_entry =
                |node: &SimNode| node.raft_log().unwrap().load(group).unwrap().term(index).is_some();
            while cluster.nodes[1..].iter().any(has_entry) {
                assert!(tail.written.end < 200, "the other nodes keep the entry");
                cluster.append_next(&mut tail.written).await;
                cluster.handles().iter().for_each(NodeHandle::request_checkpoints);
                cluster.pause(Duration::from_millis(500)).await;
            }

            cluster.start(0).await;
            cluster.wait_for_values(&tail.written).await;
            cluster.wait("a replica runs", |cluster| cluster.running_replicas(group)[0].is_some()).await;
            let is_same = cluster.running_replicas(group) == tail.replicas;
            assert_eq!(is_same, stored == BatchStorage::ByReference, "{stored:?}");
        });
    }
}

/// The other nodes have another entry at that index.
#[test]
fn a_damaged_entry_of_a_replaced_leader_is_discarded() {
    let defects = [None, Some(Defect::RepairByIndexAlone)];
    for (stored, defect) in BOTH.into_iter().flat_map(|stored| defects.map(|defect| (stored, defect))) {
        play(defect);
        cluster(stored).play(async |cluster| {
            let mut tail = cluster.begin_with_tail(&[1]).await;
            let WrittenLog { group, log, .. } = tail.written;
            let stale = RaftIndex(cluster.node(1).applied(group).get() + 1);
            cluster.cut(1, 0);
            cluster.cut(1, 2);

            let append = Command::Append { log, append_time: TimestampMs(1), batch: batch(900) };
            assert!(cluster.node(1).submit(group, append, Duration::from_secs(2)).await.is_err());
            cluster.kill(1);
            cluster.nodes[1].damage_entry(group, stale).unwrap();
            cluster.append_next(&mut tail.written).await;
            cluster.links.join();
            cluster.start(1).await;

            cluster.wait_for_values(&tail.written).await;
            cluster.wait("a replica runs", |cluster| cluster.running_replicas(group)[1].is_some()).await;
            let discarded = cluster.nodes[1].running.as_ref().unwrap().metrics.discarded_entries.get();
            let is_same = cluster.running_replicas(group) == tail.replicas;
            assert_eq!(
                (is_same, discarded > 0),
                (defect.is_none(), defect.is_none()),
                "{stored:?}, {defect:?}"
            );
        });
    }
    play(None);
}

/// The group has no majority without the replica, so it must not give up.
#[test]
fn a_repair_waits_for_disk_space_and_then_survives_a_power_cut() {
    cluster(BatchStorage::ByReference).play(async |cluster| {
        let mut tail = cluster.begin_with_tail(&ALL).await;
        let group = tail.written.group;
        cluster.kill_and_damage(&tail, [&[2], &[], &[]]);
        cluster.start(0).await;
        cluster.nodes[0].disk.set_free_bytes(0);
        cluster.start(1).await;

        let waits = |cluster: &Cluster| cluster.awaits_repair(0, &tail);
        cluster.throughout(Duration::from_secs(20), "the replica waits", waits).await;

        cluster.nodes[0].disk.set_free_bytes(1 << 40);
        cluster.wait("the entry is repaired", |cluster| cluster.repaired_entries(0) == 1).await;
        cluster.kill(1);
        cluster.cut_power(0, Crash::LoseUnsynced);
        cluster.start(0).await;
        assert_eq!(cluster.running_replica(0, group), tail.replicas[0], "it needs no other node any more");
        cluster.start_these(&[1, 2]).await;
        cluster.heals(&mut tail).await;
    });
}

/// A disk error restarts the replica, which then reads its entries again.
#[test]
fn a_running_node_repairs_its_entries() {
    cluster(BatchStorage::Inline).play(async |cluster| {
        let mut tail = cluster.begin_with_tail(&[]).await;
        cluster.damage_append(0, &tail, 2);
        cluster.nodes[0].disk.inject(Fault::next(Operation::Write, Failure::Io).on_path("logs/"));
        cluster.append_next(&mut tail.written).await;
        cluster.heals(&mut tail).await;
        assert_eq!(cluster.repaired_entries(0), 1);
    });
}
