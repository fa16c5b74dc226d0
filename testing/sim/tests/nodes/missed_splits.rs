//! A voter is away while its raft group splits, and returns after the others have compacted their raft logs.

use tidelog_consensus::raft_log::RaftLog;
use tidelog_engine::defects::{Defect, assert_caught};
use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, Recurrence};
use tidelog_state::cluster::Replication;
use tidelog_state::splits::SplitPlan;
use tidelog_wire::ids::RaftIndex;

use super::write_once::WrittenLog;
use super::*;

/// Returns the parent, which node 1 leads, the plan that takes its only log, and the records that the child must have.
async fn begin(cluster: &mut Cluster) -> (GroupId, SplitPlan, WrittenLog) {
    let (parent, log) = cluster.begin().await;
    cluster.settle(parent).await;
    let child = cluster.node(0).catalogue().next_group();
    let plan = SplitPlan { child, replication: Replication::Auto, logs: [log].into() };
    (parent, plan, WrittenLog { group: child, log, end: 3 })
}

/// Lets nodes 0 and 1 compact all entries that they have now, and the next one. Returns the last of those that they have.
async fn compact(cluster: &Cluster, group: GroupId) -> RaftIndex {
    let status = |number| cluster.node(number).status(group).unwrap();
    let last = status(1).last;
    let deadline = cluster.now() + TIMEOUT;
    while status(0).first.min(status(1).first).get() <= last.get() + 2 {
        assert!(cluster.now() < deadline, "the raft logs are not compacted");
        cluster.done(group, Command::Checkpoint, |_| true).await;
        cluster.pause(Duration::from_millis(100)).await;
    }
    last
}

async fn note(cluster: &Cluster, command: MetaCommand) {
    cluster.done(GroupId::META, Command::Meta(command), |outcome| *outcome == Outcome::Noted).await;
}

/// The disk refuses this operation on the files of `group` in `folder`, until its faults are cleared.
pub(super) fn refuse(node: &SimNode, operation: Operation, folder: &str, group: GroupId) {
    let fault = Fault::next(operation, Failure::Io).on_path(&format!("{folder}/{group}/"));
    node.disk.inject(Fault { lasting: Recurrence::Always, ..fault });
}

/// Starts node 2, which gets a snapshot of the `parent` and none of its `child`.
async fn return_to_snapshot(cluster: &mut Cluster, parent: GroupId, child: GroupId) {
    let compacted = compact(cluster, parent).await;
    refuse(&cluster.nodes[2], Operation::Create, "staging", child);
    cluster.start(2).await;
    let applied = |cluster: &Cluster| cluster.node(2).status(parent).map(|status| status.applied);
    cluster.wait("node 2 has the snapshot", |cluster| applied(cluster) > Some(compacted)).await;
}

/// The child has one voter with its records, and needs the vote of a blank one.
#[test]
fn a_voter_misses_the_split_and_another_one_loses_its_disk() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (parent, plan, mut written) = begin(cluster).await;
        cluster.kill(2);
        note(cluster, MetaCommand::PlanSplit { group: parent, plan }).await;
        cluster.append_next(&mut written).await;
        compact(cluster, parent).await;

        cluster.kill(0);
        cluster.nodes[0].disk = SimDisk::new(1);
        cluster.nodes[0].start = Start::Join;
        cluster.cut_power(1, Crash::LoseUnsynced);
        cluster.start(1).await;
        cluster.start(2).await;
        cluster.append_next(&mut written).await;
        cluster.start(0).await;
        cluster.wait_for_values(&written).await;
    });
}

#[test]
fn a_voter_with_the_entry_of_a_split_keeps_the_records_when_it_takes_a_later_snapshot() {
    return_with_entry(async |cluster, parent, child| return_to_snapshot(cluster, parent, child).await);
}

/// Regression: the start could not read the checkpoints of the parent. So the replica counted as blank, and skipped its split.
#[test]
fn such_a_voter_also_keeps_them_if_its_start_could_not_read_the_checkpoints() {
    return_with_entry(async |cluster, parent, child| {
        let compacted = compact(cluster, parent).await;
        refuse(&cluster.nodes[2], Operation::Read, "checkpoints", parent);
        cluster.start(2).await;
        cluster.nodes[2].disk.clear_faults();
        refuse(&cluster.nodes[2], Operation::Create, "staging", child);
        let applied = |cluster: &Cluster| cluster.node(2).status(parent).map(|status| status.applied);
        cluster.wait("node 2 has the snapshot", |cluster| applied(cluster) > Some(compacted)).await;
    });
}

/// Kills node 2 when it has the entry of a split. After its `restart`, it must have the first checkpoint of the child.
fn return_with_entry(restart: impl AsyncFnOnce(&mut Cluster, GroupId, GroupId)) {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (parent, plan, mut written) = begin(cluster).await;
        kill_with_entry(cluster, parent, plan).await;
        cluster.append_next(&mut written).await;
        restart(cluster, parent, written.group).await;
        expect_child(cluster, &written).await;
    });
}

/// Node 2 stores the entry of the split, and does not learn that it is committed.
async fn kill_with_entry(cluster: &mut Cluster, parent: GroupId, plan: SplitPlan) {
    // Its answer is lost, so no heartbeat will tell it.
    cluster.links.cut(NodeId(2), NodeId(1));
    for node in &cluster.nodes[..2] {
        cluster.processes.hang(node.running.as_ref().unwrap().process.number, "log-writer", 200_000);
    }

    let last = |cluster: &Cluster| {
        cluster.nodes[2].raft_log().unwrap().load(parent).unwrap().span.map(|span| span.last)
    };
    let before = last(cluster);
    let leader = cluster.node(1);
    cluster.test.spawn(Box::pin(async move {
        leader.submit(parent, Command::Split(plan), TIMEOUT).await.unwrap();
    }));
    cluster.wait("node 2 has the entry", |cluster| last(cluster) > before).await;
    cluster.kill(2);
    cluster.links.join();
}

/// Node 2 has made the first checkpoint of the child itself, and then gets all its records.
async fn expect_child(cluster: &Cluster, written: &WrittenLog) {
    let has_child = cluster.nodes[2]
        .checkpoints(true)
        .get(&written.group)
        .is_some_and(|first| !first.members.voters.is_empty());
    assert!(has_child, "node 2 needs a snapshot to get its own records back");
    cluster.nodes[2].disk.clear_faults();
    cluster.wait_for_values(written).await;
}

/// The snapshot lacks the log of the child, as it lacks a deleted one. And the replica applies the split without its old records.
#[test]
fn a_voter_that_drops_obsolete_records_of_the_parent_keeps_those_of_the_child() {
    let mut cluster = Cluster::new(1).with_ordered_messages();
    cluster.prepare_small_disks();
    cluster.play(async |cluster| {
        let (parent, plan, mut written) = begin(cluster).await;
        let history = cluster.create_log_in(parent).await;
        // Enough for a hole.
        while written.end < 100 {
            cluster.append(parent, written.log, written.end).await;
            written.end += 1;
        }

        cluster.fill(parent, history).await;
        cluster.settle(parent).await;
        kill_with_entry(cluster, parent, plan).await;
        cluster.append_next(&mut written).await;
        cluster.replace_records(parent, history).await;

        refuse(&cluster.nodes[2], Operation::Create, "staging", written.group);
        cluster.start_without_links(history).await;
        cluster.nodes[2].disk.set_free_bytes(100 << 10);
        cluster.links.join();
        cluster.wait("node 2 has the snapshot", |cluster| cluster.has_caught_up(history)).await;

        let moved = cluster.node(2).reader(written.log).expect("the child runs");
        assert_eq!(moved.verify(Offset::ZERO, u64::MAX).unwrap().bad, []);
        expect_child(cluster, &written).await;
    });
}

#[test]
fn these_scenarios_catch_their_defects() {
    assert_caught(Defect::BlankVoterAbstains, a_voter_misses_the_split_and_another_one_loses_its_disk);
    assert_caught(
        Defect::SnapshotSkipsSplit,
        a_voter_with_the_entry_of_a_split_keeps_the_records_when_it_takes_a_later_snapshot,
    );
}

/// Regression: the snapshot of the parent deleted the segments of the child, long before the node had them again.
#[test]
fn a_voter_that_misses_the_split_keeps_its_segments_until_the_child_has_a_snapshot() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (parent, plan, mut written) = begin(cluster).await;
        compact(cluster, parent).await;
        let segments =
            |cluster: &Cluster| cluster.nodes[2].disk.fingerprint_of(&|path| path.starts_with("/data/logs"));
        let before = segments(cluster);
        cluster.kill(2);
        note(cluster, MetaCommand::PlanSplit { group: parent, plan }).await;
        cluster.append_next(&mut written).await;
        return_to_snapshot(cluster, parent, written.group).await;
        compact(cluster, parent).await;
        cluster
            .throughout(Duration::from_secs(10), "the segments stay", |cluster| segments(cluster) == before)
            .await;
        cluster.nodes[2].disk.clear_faults();
        cluster.wait_for_values(&written).await;
    });
}

/// Regression: a voter whose disk refused one read of the first checkpoint started blank. If all did, no voter had the records.
#[test]
fn a_child_waits_until_its_first_checkpoint_can_be_read() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (parent, plan, mut written) = begin(cluster).await;
        cluster.nodes.iter().for_each(|node| refuse(node, Operation::Read, "checkpoints", written.group));
        note(cluster, MetaCommand::PlanSplit { group: parent, plan }).await;

        let waits =
            |cluster: &Cluster| cluster.handles().iter().all(|node| node.status(written.group).is_none());
        cluster.throughout(Duration::from_secs(3), "no replica starts", waits).await;
        assert!(cluster.nodes.iter().all(|node| node.checkpoints(true).contains_key(&written.group)));
        cluster.nodes.iter().for_each(|node| node.disk.clear_faults());
        cluster.append_next(&mut written).await;
        cluster.wait_for_values(&written).await;
    });
}

/// Regression: a first voter never started if it was to leave by then. So one more failure cost the child its majority.
#[test]
fn a_first_voter_starts_although_it_is_to_leave() {
    Cluster::new(1).with_ordered_messages().play(async |cluster| {
        let (parent, plan, mut written) = begin(cluster).await;
        let child = written.group;
        let replica = cluster.running_replica(2, parent).unwrap();
        refuse(&cluster.nodes[2], Operation::Read, "checkpoints", child);
        note(cluster, MetaCommand::PlanSplit { group: parent, plan }).await;
        cluster.append_next(&mut written).await;
        cluster.wait("the split ends", |cluster| !cluster.node(2).catalogue().is_splitting(parent)).await;
        cluster.kill(0);
        cluster.wait("the child has no leader", |cluster| cluster.node(1).leader(child).is_none()).await;
        note(cluster, MetaCommand::RetireReplica { group: child, replica }).await;

        let leaves =
            |cluster: &Cluster| cluster.node(2).catalogue().group(child).unwrap().on(NodeId(2)).is_none();
        cluster.wait("node 2 knows that it leaves", leaves).await;
        assert!(cluster.node(2).status(child).is_none());

        cluster.nodes[2].disk.clear_faults();
        cluster.wait("node 2 votes", |cluster| cluster.node(1).leader(child).is_some()).await;
    });
}
