//! Followers that need entries which their leader has on disk only.

use std::io::ErrorKind;
use std::sync::Arc;

use raft::eraftpb::Entry;
use tidelog_wire::ids::{NodeId, RaftIndex};

use super::super::*;
use super::cluster::{Cluster, GROUP, entry};
use crate::raft_log::{RaftLog, RaftLogError};

/// The entries of a read, as the raft log returns them.
type Read = Result<Vec<Entry>, Arc<RaftLogError>>;

impl Cluster {
    /// The oldest read that a node requested, and its result.
    fn log_read(&mut self, node: usize) -> Option<(LogRead, Read)> {
        let machine = &mut self.machines[node];
        let reads = &mut machine.effects.log_reads;
        let read = (!reads.is_empty()).then(|| reads.remove(0))?;
        let found = machine.log.entries(read.group, read.low, read.high, read.bytes_max);
        Some((read, found.map_err(Arc::new)))
    }

    /// Executes the oldest read of a node. `false` if there was none.
    pub(super) fn read_log(&mut self, node: usize) -> bool {
        let Some((read, found)) = self.log_read(node) else { return false };
        self.input(node, Input::LogRead { read, found });
        true
    }

    /// Returns cluster, leader, and a stopped follower that lacks 100 entries. The leader has them
    /// on disk only.
    fn with_lagging_follower() -> (Self, usize, usize) {
        let mut cluster = Self::new(3, 7);
        cluster.limits.tail_bytes_kept = 0;
        cluster.limits.read_bytes_per_tick_max = 2_000;
        cluster.limits.message_bytes_max = 1_000;
        for node in 0..3 {
            cluster.crash(node);
            cluster.start(node);
        }

        let leader = cluster.elect();
        let lagging = (leader + 1) % 3;
        cluster.crash(lagging);
        for number in 0..100 {
            cluster.propose(leader, number, &"y".repeat(200));
            cluster.settle();
        }

        assert_eq!(cluster.acked.len(), 100);
        assert_eq!(cluster.status(leader).tail_bytes, 0, "all is durable and applied, nothing is kept");
        (cluster, leader, lagging)
    }
}

#[test]
fn a_lagging_follower_catches_up_from_the_raft_log_within_the_budget() {
    let (mut cluster, leader, lagging) = Cluster::with_lagging_follower();
    cluster.start(lagging);
    let mut most = 0;
    let mut had = 0;
    cluster.run_until("caught up", |cluster| {
        let has = cluster.texts(lagging).len();
        most = most.max(has - std::mem::replace(&mut had, has));
        has == 100
    });
    assert!(most < 50, "{most} entries in one tick are more than the budget");
    assert_eq!(cluster.status(leader).role, Role::Leader);
}

/// Regression: the budget was fixed. Under a higher load, a follower that had paused once fell back until it needed a snapshot.
#[test]
fn a_lagging_follower_catches_up_while_the_load_exceeds_the_budget() {
    let (mut cluster, leader, lagging) = Cluster::with_lagging_follower();
    cluster.start(lagging);
    for tick in 10..70 {
        cluster.tick_all();
        for number in tick * 20..(tick + 1) * 20 {
            cluster.propose(leader, number, &"y".repeat(200));
            cluster.settle();
        }
    }

    let lag = cluster.acked.len() - cluster.texts(lagging).len();
    assert!(lag < 20, "{lag}");
}

/// Regression: the core executed these reads itself. While a follower that had been away for an
/// hour caught up, all heartbeats and appends of all groups waited for the leader's disk.
#[test]
fn reading_entries_for_a_lagging_follower_blocks_nothing_else() {
    let (mut cluster, leader, lagging) = Cluster::with_lagging_follower();
    cluster.auto_log_reads = false;
    cluster.start(lagging);
    for number in 1_000..1_050 {
        cluster.tick_all();
        cluster.propose(leader, number, "meanwhile");
        cluster.settle();
    }

    assert_eq!(cluster.acked.len(), 150);
    assert_eq!(cluster.status(leader).role, Role::Leader);
    assert_eq!(cluster.texts(lagging).len(), 0);
    assert_eq!(cluster.machines[leader].effects.log_reads.len(), 1, "the same is asked for once");
    cluster.auto_log_reads = true;
    cluster.read_log(leader);
    cluster.run_until("caught up", |cluster| cluster.texts(lagging).len() == 150);
}

/// The error for entries that were compacted before the read.
fn compacted() -> Arc<RaftLogError> {
    Arc::new(RaftLogError::Compacted { group: GROUP, asked: RaftIndex(2), first: RaftIndex(51) })
}

/// A leader whose read for the returned follower is requested but not executed yet.
fn asked() -> (Cluster, usize, LogRead, Vec<Entry>) {
    let (mut cluster, leader, lagging) = Cluster::with_lagging_follower();
    cluster.auto_log_reads = false;
    cluster.start(lagging);
    cluster
        .run_until("entries are asked for", |cluster| !cluster.machines[leader].effects.log_reads.is_empty());
    let (read, found) = cluster.log_read(leader).unwrap();
    (cluster, leader, read, found.unwrap())
}

#[test]
fn entries_compacted_during_a_read_are_sent_as_a_snapshot() {
    for in_time in [true, false] {
        let (mut cluster, leader, read, entries) = asked();
        let newest = entry(60, 2);
        let compact_to = RaftIndex(50);
        cluster
            .input(leader, Input::Checkpointed { group: GROUP, newest, compact_to, spare_bytes: u64::MAX });
        let found = if in_time { Ok(entries) } else { Err(compacted()) };
        cluster.input(leader, Input::LogRead { read, found });
        assert_eq!(cluster.machines[leader].effects.exports.len(), 1, "a snapshot is wanted at once");
        assert!(cluster.halts.is_empty(), "{:?}", cluster.halts);
    }
}

#[test]
fn a_leader_halts_if_its_log_returns_wrong_entries() {
    let spoil: [fn(&mut Vec<Entry>); 3] =
        [Vec::clear, |entries| entries[1].term += 1, |entries| entries[1].index += 1];
    for spoil in spoil {
        let (mut cluster, leader, read, mut entries) = asked();
        spoil(&mut entries);
        cluster.wire.clear();
        cluster.input(leader, Input::LogRead { read, found: Ok(entries) });
        assert!(matches!(cluster.halts[0].reason, HaltReason::LogUnreadable { .. }));
        let sent = cluster.wire.iter().filter(|(_, sent)| !sent.message.entries.is_empty());
        assert_eq!(sent.count(), 0, "nothing of it left");
    }
}

/// Regression: the cluster replaced a healthy replica because its disk refused one read. Later the replica
/// restarted again and again at a bad block, although it had applied these entries.
#[test]
fn a_refused_read_is_no_loss_and_the_follower_gets_a_snapshot() {
    let (mut cluster, leader, read, _) = asked();
    let refused = RaftLogError::Io { path: "raft".into(), action: "read", source: ErrorKind::Other.into() };
    cluster.input(leader, Input::LogRead { read, found: Err(Arc::new(refused)) });
    assert!(cluster.halts.is_empty(), "{:?}", cluster.halts);
    assert_eq!(cluster.machines[leader].effects.exports.len(), 1);
}

/// The leader lost and regained leadership between request and result. The old result, even an
/// error, says nothing about the current log.
#[test]
fn the_result_of_a_read_from_an_earlier_term_is_dropped() {
    let (mut cluster, leader, read, _) = asked();
    cluster.isolate(leader, true);
    cluster.run_until("it steps down", |cluster| cluster.status(leader).role != Role::Leader);
    cluster.isolate(leader, false);
    while cluster.leader() != Some(leader) {
        cluster.run_until("somebody leads", |cluster| cluster.leader().is_some());
        let to = Some(NodeId(u64::try_from(leader).unwrap()));
        let leads = cluster.leader().unwrap();
        cluster.input(leads, Input::TransferLeader { group: GROUP, to });
        cluster.tick_all();
        cluster.settle();
    }

    assert!(cluster.status(leader).term > read.term);
    cluster.input(leader, Input::LogRead { read, found: Err(compacted()) });
    assert!(cluster.halts.is_empty(), "{:?}", cluster.halts);
}

#[test]
fn a_log_that_cannot_be_read_halts_the_replica_and_not_the_node() {
    let (mut cluster, leader, lagging) = Cluster::with_lagging_follower();
    cluster.machines[leader].log.break_reads(GROUP);
    cluster.start(lagging);
    cluster.run_until("halted", |cluster| !cluster.halts.is_empty());
    assert!(matches!(cluster.halts[0].reason, HaltReason::LogUnreadable { .. }));
    assert_eq!(cluster.status(leader).role, Role::Halted);
    cluster.run_until("the others go on", |cluster| cluster.leader().is_some());
}
