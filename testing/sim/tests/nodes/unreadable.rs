//! Records that a disk refuses to read: a replica gets them from another one, unless the error passes.

use std::path::PathBuf;

use tidelog_engine::storage::read_whole;
use tidelog_engine::storage::sim_disk::{Failure, Fault, Lasting, Operation};
use tidelog_state::logs::LogCommand;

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
    disk(cluster, node).inject(Fault { lasting: Lasting::Always, ..fault });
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

/// Regression: consumers stopped at a bad sector of the leader for as long as its repair took.
#[test]
fn an_intact_replica_leads_until_the_repair_is_done() {
    without_scrubs().with_ordered_messages().play(async |cluster| {
        let (log, segment) = log_with_old_segment(cluster).await;
        let group = cluster.node(0).catalogue().channel("orders").unwrap().groups[0];
        cluster.settle(group).await;
        let cannot_stage = Fault::next(Operation::Write, Failure::Io).on_path("staging/");
        disk(cluster, REFUSING).inject(Fault { lasting: Lasting::Always, ..cannot_stage });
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
