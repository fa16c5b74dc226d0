//! Records that a disk refuses to read: a replica gets them from another one, unless the error passes.

use std::path::PathBuf;

use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, Recurrence};
use tidelog_engine::storage::{Position, read_whole};
use tidelog_messages::protocol::{Answer, HealthRequest, Request};
use tidelog_node::runtime::FoundingPlan;
use tidelog_state::logs::LogCommand;
use tidelog_wire::lengths::wide;

use super::*;

const REFUSING: u64 = 1;
const RECORDS: u64 = 60;
/// Several checks for damage, and the repair that one of them may start.
const SOME_CHECKS: Duration = Duration::from_secs(30);

/// Three nodes that read their segments only for clients.
fn without_scrubs() -> Cluster {
    let mut cluster = Cluster::new(1);
    let settings = &mut cluster.settings;
    settings.scrub_micros = 0;
    settings.checkpoint_bytes = 2_000;
    settings.archived_beyond = None;
    settings.write_ahead_bytes = None;
    cluster
}

fn disk(cluster: &Cluster, node: u64) -> &SimDisk {
    &cluster.nodes[usize::try_from(node).unwrap()].disk
}

/// A log whose first segment is sealed, and covered by checkpoints. Returns the path of that segment too.
async fn log_with_old_segment(cluster: &mut Cluster) -> (LogId, PathBuf) {
    let (group, log) = cluster.begin().await;
    let end = Command::Log { log, command: LogCommand::EndSegment { base: Offset::ZERO } };
    cluster.done(group, end, |outcome| *outcome == Outcome::SegmentEnded).await;
    for value in 3..RECORDS {
        cluster.append(group, log, value).await;
    }
    cluster.wait_for_records(log, RECORDS).await;
    (log, cluster.node(REFUSING).reader(log).unwrap().segment_path(Offset::ZERO))
}

fn reads_first_record(cluster: &Cluster, node: u64, log: LogId) -> bool {
    cluster.node(node).reader(log).is_some_and(|reader| reader.read(Offset::ZERO, 1).is_ok())
}

fn refuse_reads(cluster: &Cluster, node: u64, segment: &std::path::Path) {
    let fault = Fault::next(Operation::Read, Failure::Io).on_path(segment.to_str().unwrap());
    disk(cluster, node).inject(Fault { lasting: Recurrence::Always, ..fault });
}

/// Regression: btrfs reported a flipped bit in an old segment as a read error. Two replicas were intact, but only a regular
/// scrub repaired such records, at its second attempt. Kafka consumers stopped there until then.
#[test]
fn a_bad_sector_is_repaired_after_a_client_has_met_it() {
    without_scrubs().play(async |cluster| {
        let (log, segment) = log_with_old_segment(cluster).await;
        let content = || read_whole(disk(cluster, REFUSING).storage().as_ref(), &segment, 1 << 20).ok();
        let whole = content();
        disk(cluster, REFUSING).spoil(&segment, 150..151).unwrap();
        assert!(!reads_first_record(cluster, REFUSING, log));

        cluster.wait("the segment is as before", |_| content() == whole).await;
        cluster.wait("the log is open", |cluster| reads_first_record(cluster, REFUSING, log)).await;
        assert_eq!(cluster.read_values(REFUSING, log).await, Vec::from_iter(0..RECORDS));
        let repairs = |cluster: &Cluster| cluster.node(REFUSING).metrics().unreadable_repairs.get();
        cluster.wait("the repair is counted", |cluster| repairs(cluster) == 1).await;
    });
}

/// Regression: each replica had lost the first block of another segment. None could list its files in a manifest, so none was
/// repaired, although two replicas had each segment.
#[test]
fn replicas_that_lost_the_headers_of_different_segments_repair_each_other() {
    without_scrubs().play(async |cluster| {
        let (group, log) = cluster.begin().await;
        let reader = cluster.node(0).reader(log).unwrap();
        let mut bases = Vec::new();
        let mut base = Offset::ZERO;
        for _ in 0..3 {
            cluster.append(group, log, 5).await;
            let end = Command::Log { log, command: LogCommand::EndSegment { base } };
            cluster.done(group, end, |outcome| *outcome == Outcome::SegmentEnded).await;
            bases.push(base);
            cluster.pause(Duration::from_secs(1)).await;
            base = reader.end();
        }

        for _ in 0..RECORDS {
            cluster.append(group, log, 6).await;
        }
        cluster.pause(Duration::from_secs(40)).await;
        let values = cluster.read_values(0, log).await;

        let segments: Vec<_> = bases.iter().map(|base| reader.segment_path(*base)).collect();
        let whole: Vec<_> = segments.iter().map(|segment| content(cluster, 0, segment)).collect();
        for ((node, segment), base) in (0..).zip(&segments).zip(&bases) {
            disk(cluster, node).spoil(segment, 0..1).unwrap();
            assert!(cluster.node(node).reader(log).unwrap().read(*base, 1).is_err());
        }

        for ((node, segment), whole) in (0..).zip(&segments).zip(&whole) {
            cluster
                .wait("the segment is as before", |cluster| content(cluster, node, segment) == *whole)
                .await;
        }

        cluster.verdict(0, &[]).await;
        for node in 0..3 {
            assert_eq!(cluster.read_values(node, log).await, values);
        }
    });
}

/// Regression: consumers stopped at a bad sector of the leader for as long as its repair took.
#[test]
fn an_intact_replica_leads_until_the_repair_is_done() {
    without_scrubs().with_ordered_messages().play(async |cluster| {
        let (log, segment) = log_with_old_segment(cluster).await;
        let group = cluster.node(0).catalogue().channel("orders").unwrap().groups[0];
        cluster.settle(group).await;
        let cannot_stage = Fault::next(Operation::Write, Failure::Io).on_path("staging/");
        disk(cluster, REFUSING).inject(Fault { lasting: Recurrence::Always, ..cannot_stage });
        disk(cluster, REFUSING).spoil(&segment, 150..151).unwrap();
        assert!(!reads_first_record(cluster, REFUSING, log));

        let leader = |cluster: &Cluster| cluster.node(0).leader(group).map(NodeId::get);
        let another_leads = |cluster: &Cluster| leader(cluster).is_some_and(|node| node != REFUSING);
        cluster.wait("an intact replica leads", another_leads).await;
        cluster.throughout(SOME_CHECKS, "the group does not return", another_leads).await;

        disk(cluster, REFUSING).clear_faults();
        cluster.wait("the repaired node leads again", |cluster| leader(cluster) == Some(REFUSING)).await;
    });
}

#[test]
fn a_read_error_that_has_passed_costs_no_repair() {
    without_scrubs().play(async |cluster| {
        let (log, segment) = log_with_old_segment(cluster).await;
        let repairs = || cluster.node(REFUSING).metrics().snapshots_installed.get();
        let before = repairs();
        refuse_reads(cluster, REFUSING, &segment);
        assert!(!reads_first_record(cluster, REFUSING, log));
        disk(cluster, REFUSING).clear_faults();

        cluster.pause(SOME_CHECKS).await;
        assert_eq!(repairs(), before);
        assert_eq!(cluster.node(REFUSING).readers().refused_logs(), []);
    });
}

/// No replica can repair another one while their common storage is away. None may give its own records up.
#[test]
fn records_that_all_disks_have_refused_are_served_when_the_error_passes() {
    without_scrubs().play(async |cluster| {
        let (log, segment) = log_with_old_segment(cluster).await;
        for node in 0..NODES {
            refuse_reads(cluster, node, &segment);
            assert!(!reads_first_record(cluster, node, log));
        }
        cluster.pause(SOME_CHECKS).await;

        for node in 0..NODES {
            disk(cluster, node).clear_faults();
            assert!(reads_first_record(cluster, node, log));
        }
        for node in 0..NODES {
            assert_eq!(cluster.read_values(node, log).await, Vec::from_iter(0..RECORDS));
        }
    });
}

/// A log whose active segment has three blocks, all covered by checkpoints. Returns the path of that segment too.
async fn log_with_idle_segment(cluster: &mut Cluster) -> (GroupId, LogId, PathBuf) {
    let (group, log) = cluster.begin().await;
    let reader = cluster.node(0).reader(log).unwrap();
    while reader.appended_bytes() < 10_000 {
        cluster.append(group, log, 5).await;
    }
    cluster.pause(Duration::from_secs(40)).await;
    assert_eq!(reader.segment_end(Offset::ZERO), reader.end());
    (group, log, reader.segment_path(Offset::ZERO))
}

fn content(cluster: &Cluster, node: u64, segment: &std::path::Path) -> Vec<u8> {
    read_whole(disk(cluster, node), segment, 1 << 20).unwrap_or_default()
}

/// Regression: two nodes had a bad block at the end of their active segment. Each retry wrote to that block again, so the
/// partition stayed down.
#[test]
fn a_majority_whose_active_segments_end_in_bad_blocks_continues() {
    without_scrubs().play(async |cluster| {
        let (group, log, segment) = log_with_idle_segment(cluster).await;
        let whole = content(cluster, 0, &segment);
        let length = wide(whole.len());
        for node in [1, 2] {
            disk(cluster, node).spoil(&segment, length - 1..length).unwrap();
        }

        cluster.append(group, log, 6).await;
        cluster.append(group, log, 7).await;

        for node in [1, 2] {
            let is_whole = |cluster: &Cluster| content(cluster, node, &segment).starts_with(&whole);
            cluster.wait("the segment is as before", is_whole).await;
        }

        cluster.verdict(0, &[]).await;
        let values = cluster.read_values(0, log).await;
        assert_eq!(values.last(), Some(&7));
        for node in [1, 2] {
            assert_eq!(cluster.read_values(node, log).await, values);
        }
    });
}

/// Regression: a replica failed at the same write after each restart. Between the two, the verdict was healthy and allowed to
/// stop another node.
#[test]
fn a_replica_that_fails_after_each_restart_never_counts_as_in_sync() {
    without_scrubs().with_ordered_messages().play(async |cluster| {
        let (group, log, segment) = log_with_idle_segment(cluster).await;
        cluster.settle(group).await;
        let fault = Fault::next(Operation::Write, Failure::Io).on_path(segment.to_str().unwrap());
        disk(cluster, 2).inject(Fault { lasting: Recurrence::Always, ..fault });
        cluster.append(group, log, 6).await;
        let is_halted = |cluster: &Cluster| cluster.node(2).status(group).map(|one| one.halted.is_some());
        cluster.wait("the replica halts", |cluster| is_halted(cluster) == Some(true)).await;

        let mut statuses = cluster.node(2).watch_statuses();
        let broker = cluster.broker(2);
        let end = cluster.now() + SOME_CHECKS;
        let mut seen_running = 0;
        while cluster.now() < end {
            statuses.changed().await.unwrap();
            seen_running += u32::from(is_halted(cluster) == Some(false));
            let Ok(Answer::Report(report)) = broker.answer(Request::Health(HealthRequest::Report)).await
            else {
                panic!("no report")
            };
            assert!(report.replicas.iter().all(|one| one.group != group || one.halted.is_some()));
        }
        assert!(seen_running > 0, "the test has seen no restart");

        disk(cluster, 2).clear_faults();
        cluster.pause(Duration::from_secs(60)).await;
        cluster.verdict(0, &[]).await;
    });
}

/// Regression: a follower met a bad block when it sealed a segment. It only logged that, and the verdict stayed healthy.
#[test]
fn damage_that_only_the_seal_of_a_segment_meets_is_repaired() {
    for is_readable in [false, true] {
        without_scrubs().play(async |cluster| {
            let (group, log, segment) = log_with_idle_segment(cluster).await;
            let whole = content(cluster, 2, &segment);
            cluster.kill(2);
            match is_readable {
                true => disk(cluster, 2).flip_bit(&segment, Position(5_000), 0).unwrap(),
                false => disk(cluster, 2).spoil(&segment, 5_000..5_001).unwrap(),
            }

            cluster.start(2).await;
            cluster.settle(group).await;

            let end = Command::Log { log, command: LogCommand::EndSegment { base: Offset::ZERO } };
            cluster.done(group, end, |outcome| *outcome == Outcome::SegmentEnded).await;
            cluster.append(group, log, 6).await;

            let is_whole = |cluster: &Cluster| content(cluster, 2, &segment).starts_with(&whole);
            cluster.wait("the segment is as before", is_whole).await;
        });
    }
}

/// Kills a node, and makes the first block of its files below `path` unreadable.
fn kill_and_spoil(cluster: &mut Cluster, node: u64, path: &str) {
    cluster.kill(node);
    let path = PathBuf::from(tidelog_sim::node::DATA).join(path);
    let mut files = disk(cluster, node).files();
    files.retain(|file| file.starts_with(&path));
    assert!(!files.is_empty(), "{} has no file", path.display());
    for file in files {
        disk(cluster, node).spoil(&file, 0..1).unwrap();
    }
}

/// Regression: one unreadable block in `votes` kept a node from starting, although its raft log has the same votes.
#[test]
fn a_node_with_a_bad_block_in_its_votes_starts_with_its_replicas() {
    without_scrubs().play(async |cluster| {
        let (group, log) = cluster.begin().await;
        cluster.settle(group).await;
        let replica = |cluster: &Cluster| cluster.node(REFUSING).status(group).unwrap().replica;
        let before = replica(cluster);
        kill_and_spoil(cluster, REFUSING, "votes");
        cluster.start(REFUSING).await;

        cluster.append(group, log, 3).await;
        cluster.wait_for_records(log, 4).await;
        assert_eq!(replica(cluster), before);
    });
}

/// Regression: if the disk could read no checkpoint of a group, its replica stayed halted for good. With wrong bytes
/// in the same files, the cluster replaced it within seconds.
#[test]
fn a_replica_whose_checkpoints_stay_unreadable_is_replaced() {
    for is_meta in [false, true] {
        without_scrubs().play(async |cluster| {
            let (log, _) = log_with_old_segment(cluster).await;
            let data_group = cluster.node(0).catalogue().channel("orders").unwrap().groups[0];
            let group = if is_meta { GroupId::META } else { data_group };
            kill_and_spoil(cluster, REFUSING, &format!("checkpoints/{group}"));
            cluster.start(REFUSING).await;

            cluster.pause(SOME_CHECKS).await;
            cluster.verdict(0, &[]).await;
            assert_eq!(cluster.read_values(REFUSING, log).await, Vec::from_iter(0..RECORDS));
        });
    }
}

/// No replica may give itself up while the common storage of all nodes is away.
#[test]
fn checkpoints_that_all_disks_have_refused_are_used_when_the_error_passes() {
    without_scrubs().play(async |cluster| {
        let (log, _) = log_with_old_segment(cluster).await;
        let group = cluster.node(0).catalogue().channel("orders").unwrap().groups[0];
        let replicas = |cluster: &Cluster| {
            Vec::from_iter((0..NODES).map(|node| cluster.node(node).status(group).unwrap().replica))
        };
        let before = replicas(cluster);
        for node in 0..NODES {
            cluster.kill(node);
            refuse_reads(cluster, node, &PathBuf::from(format!("checkpoints/{group}")));
        }

        for node in 0..NODES {
            cluster.start(node).await;
        }
        cluster.pause(SOME_CHECKS).await;
        let reason = cluster.node(0).status(group).unwrap().halted.clone().unwrap().to_string();
        assert!(reason.contains("os error 5"), "{reason}");

        for node in 0..NODES {
            disk(cluster, node).clear_faults();
        }
        cluster.wait_for_records(log, RECORDS).await;
        cluster.verdict(0, &[]).await;
        assert_eq!(replicas(cluster), before);
    });
}

/// Regression: a read of the newest record passed a bad block on its way there. The node only logged that.
#[test]
fn a_bad_block_that_a_read_only_passes_is_repaired() {
    without_scrubs().play(async |cluster| {
        let (group, log, segment) = log_with_idle_segment(cluster).await;
        let whole = content(cluster, 2, &segment);
        cluster.kill(2);
        disk(cluster, 2).spoil(&segment, 5_000..5_001).unwrap();
        cluster.start(2).await;
        cluster.settle(group).await;

        let reader = cluster.node(2).reader(log).unwrap();
        reader.read(Offset(reader.end().get() - 1), 1).unwrap();

        let is_whole = |cluster: &Cluster| content(cluster, 2, &segment).starts_with(&whole);
        cluster.wait("the segment is as before", is_whole).await;
    });
}

/// Regression: a new replica waited for records that no other replica could read. The verdict took it for an intact copy.
#[test]
fn a_new_replica_is_empty_until_it_has_its_first_snapshot() {
    without_scrubs().play(async |cluster| {
        let (log, segment) = log_with_old_segment(cluster).await;
        let group = cluster.node(0).catalogue().channel("orders").unwrap().groups[0];
        let is_empty = |cluster: &Cluster, number| {
            let node = cluster.node(number);
            node.status(group).map(|status| node.is_empty_replica(&status))
        };
        cluster.kill(2);
        cluster.nodes[2].disk = SimDisk::new(2);

        let hosts = cluster.nodes.iter().map(|node| node.id).collect();
        cluster.nodes[2].start = Start::ByRule(FoundingPlan { hosts, ..FoundingPlan::default() });
        for node in [0, 1] {
            refuse_reads(cluster, node, &segment);
        }

        cluster.start(2).await;
        cluster.wait("the new replica is empty", |cluster| is_empty(cluster, 2) == Some(true)).await;
        assert_eq!(is_empty(cluster, 0), Some(false));

        for node in [0, 1] {
            disk(cluster, node).clear_faults();
        }
        cluster.wait_for_records(log, RECORDS).await;
        cluster.wait("the new replica has records", |cluster| is_empty(cluster, 2) == Some(false)).await;
    });
}
