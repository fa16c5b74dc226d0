//! One scenario for each row of the decision table for replica starts, named after the row. This
//! test fails for a row without a scenario, and for a scenario without a row.

use std::collections::BTreeSet;

use raft::eraftpb::{Entry, HardState};
use tidelog_wire::ids::{NodeId, RaftIndex, ReplicaId, Term};

use super::super::start::table::{StartAction, TABLE};
use super::super::*;
use super::cluster::{Cluster, GROUP, entry};
use super::starts::{halted, stopped};
use crate::raft_log::{GroupWrite, InstallChange, InstallMark, RaftLog};
use crate::votes::Vote;

macro_rules! scenarios {
    ($($row:ident),+) => {
        const SCENARIOS: &[&str] = &[$(stringify!($row)),+];
        mod of_replicas {
            $(
                #[test]
                fn $row() {
                    super::decided_by(stringify!($row), super::$row());
                }
            )+
        }
    };
}

scenarios! {
    log_whole, log_empty, log_marked, log_damaged, log_emptied, log_begins_late, log_ends_early, log_of_other_term,
    log_lost_durable, log_of_other_replica, state_commit_beyond, state_term_behind, vote_later, vote_other, blank,
    blank_vote_lost
}

#[test]
fn every_row_has_its_scenario() {
    let rows: BTreeSet<_> = TABLE.iter().map(|row| row.name).collect();
    assert_eq!(rows, SCENARIOS.iter().copied().collect());
}

/// Starts node 0 and compares the result with the verdict of the expected row.
fn decided_by(name: &str, mut cluster: Cluster) {
    let found = cluster.machines[0].found(0).unwrap();
    let row = start::row_of(&found);
    assert_eq!(row.name, name);
    if row.verdict == StartAction::Run {
        cluster.start(0);
        assert!(cluster.halts.is_empty());
        let leader = cluster.elect();
        cluster.propose(leader, 100, "after");
        cluster.run_until("applied here too", |cluster| {
            cluster.texts(0).last().is_some_and(|text| text == "after")
        });
        return;
    }

    let verdict = match halted(cluster) {
        HaltReason::InstallUnfinished { .. } => StartAction::FinishInstall,
        HaltReason::DurableEntryMissing { .. } => StartAction::EntryMissing,
        HaltReason::LogBeginsLate { .. } => StartAction::GapBefore,
        HaltReason::HardStateMismatch { .. } => StartAction::StateMismatch,
        HaltReason::VotesAhead { .. } => StartAction::VoteLost,
        HaltReason::LogUnreadable { .. } => StartAction::EntryDamaged,
        HaltReason::OthersLog { .. } => StartAction::KeepApart,
        other @ (HaltReason::LeaderKnowsMore { .. }
        | HaltReason::CommittedConflict { .. }
        | HaltReason::AwaitsRepair { .. }
        | HaltReason::Retired
        | HaltReason::BadMembers { .. }
        | HaltReason::Outside { .. }) => panic!("{other}"),
    };
    assert_eq!(verdict, row.verdict);
}

fn log_whole() -> Cluster {
    stopped()
}

/// A group that was created and never used.
fn log_empty() -> Cluster {
    let mut cluster = Cluster::new(3, 7);
    cluster.crash(0);
    cluster
}

fn log_marked() -> Cluster {
    let cluster = stopped();
    let mark = InstallMark { index: entry(50, 3).index, term: Term(3), digest: 1 };
    let write = GroupWrite { install: InstallChange::Set(mark), ..GroupWrite::new(GROUP) };
    cluster.machines[0].log.write(&[write], true).unwrap();
    cluster
}

/// Another replica of the group was to start here. The node was killed before it cleared the log.
fn log_of_other_replica() -> Cluster {
    let mut cluster = stopped();
    cluster.replace(0, ReplicaId(7));
    let foreign = GroupWrite { replica: Some(ReplicaId(6)), ..GroupWrite::new(GROUP) };
    cluster.machines[0].log.write(&[foreign], true).unwrap();
    cluster
}

/// A replica that was placed here and has no data yet.
fn blank() -> Cluster {
    let mut cluster = stopped();
    cluster.auto_snapshots = true;
    let leader = cluster.elect();
    cluster.replace(0, ReplicaId(7));
    let add = MemberChange { add: vec![(ReplicaId(7), NodeId(0))], ..MemberChange::default() };
    cluster.change(leader, 90, add);
    cluster.settle();
    cluster
}

/// It saw a term that its raft log has lost.
fn blank_vote_lost() -> Cluster {
    let mut cluster = blank();
    let vote = Vote { group: GROUP, replica: ReplicaId(7), term: Term(5), vote: None };
    cluster.machines[0].votes.insert(GROUP, vote);
    cluster
}

fn log_damaged() -> Cluster {
    let cluster = stopped();
    cluster.machines[0].log.damage(GROUP, 4);
    cluster
}

/// A damaged entry that stayed in the raft log would keep it from deleting any of its files. A compaction
/// never drops the last entry.
#[test]
fn damaged_entries_in_the_checkpoint_are_dropped_even_at_the_end_of_the_log() {
    for before_last in [3, 0] {
        let mut cluster = stopped();
        cluster.start(0);
        cluster.run_until("it applies its entries again", |cluster| cluster.texts(0).len() == 10);
        cluster.checkpoint(0);
        cluster.crash(0);

        let damaged = cluster.machines[0].log.last(GROUP) - before_last;
        cluster.machines[0].log.damage(GROUP, damaged);
        cluster.start(0);
        cluster.tick_all();
        cluster.settle();
        assert!(cluster.halts.is_empty(), "{:?}", cluster.halts);
        assert_eq!(cluster.machines[0].log.term_at(GROUP, damaged), None);
        cluster.crash(0);
        decided_by(if before_last == 0 { "log_empty" } else { "log_whole" }, cluster);
    }
}

fn log_emptied() -> Cluster {
    let mut cluster = stopped();
    cluster.machines[0].log.write(&[GroupWrite { clear: true, ..GroupWrite::new(GROUP) }], true).unwrap();
    cluster.machines[0].checkpoint.last_durable = entry(2, 2);
    cluster
}

fn log_begins_late() -> Cluster {
    let cluster = stopped();
    cluster.machines[0].log.compact(GROUP, RaftIndex(4)).unwrap();
    cluster
}

/// Regression: a replica without its checkpoints started blank and kept its id. It could install a snapshot
/// that ended before entries that it had acknowledged, and then elect a leader without them.
#[test]
fn a_replica_that_lost_its_checkpoint_does_not_run() {
    let without_entries = |cluster: &Cluster| {
        let log = &cluster.machines[0].log;
        let hard_state = HardState { term: 2, commit: 8, ..HardState::default() };
        let replica = Some(ReplicaId(1));
        let hard_state = Some(hard_state);
        let write = GroupWrite { clear: true, replica, hard_state, ..GroupWrite::new(GROUP) };
        log.write(&[write], true).unwrap();
    };
    for change in [|_: &Cluster| {}, without_entries] {
        let mut cluster = stopped();
        change(&cluster);
        cluster.machines[0].checkpoint = CheckpointFacts::default();
        let reason = halted(cluster);
        assert!(matches!(reason, HaltReason::LogBeginsLate { .. }), "{reason}");
        assert!(reason.lost_state(), "the cluster replaces it");
    }
}

fn log_ends_early() -> Cluster {
    let mut cluster = stopped();
    let last = cluster.machines[0].log.last(GROUP);
    cluster.machines[0].checkpoint.applied = entry(last + 1, 2);
    cluster.machines[0].checkpoint.last_durable = entry(last + 1, 2);
    cluster
}

fn log_of_other_term() -> Cluster {
    let mut cluster = stopped();
    let term = cluster.machines[0].log.term_at(GROUP, 8).unwrap();
    cluster.machines[0].checkpoint.applied = entry(8, term + 1);
    cluster
}

fn log_lost_durable() -> Cluster {
    let mut cluster = stopped();
    let last = cluster.machines[0].log.last(GROUP);
    let term = cluster.machines[0].log.term_at(GROUP, last).unwrap();
    cluster.machines[0].checkpoint.last_durable = entry(last + 3, term);
    cluster
}

/// The log lost its end, but the hard state still has the commit index.
fn state_commit_beyond() -> Cluster {
    let cluster = stopped();
    assert!(cluster.machines[0].found(0).unwrap().log.hard_state.commit > 5);
    cluster.machines[0].log.lose_from(GROUP, 5);
    cluster
}

fn state_term_behind() -> Cluster {
    let cluster = stopped();
    let last = cluster.machines[0].log.last(GROUP);
    let entries = vec![Entry { index: last + 1, term: 1000, ..Entry::default() }];
    let hard_state = HardState { term: 999, ..HardState::default() };
    let write = GroupWrite { entries, hard_state: Some(hard_state), ..GroupWrite::new(GROUP) };
    cluster.machines[0].log.write(&[write], true).unwrap();
    cluster
}

/// A lost log looks like one that never existed. Only the votes file and the checkpoint show the
/// loss.
fn vote_later() -> Cluster {
    let cluster = stopped();
    cluster.machines[0].log.write(&[GroupWrite { clear: true, ..GroupWrite::new(GROUP) }], true).unwrap();
    cluster
}

fn vote_other() -> Cluster {
    let mut cluster = stopped();
    let state = cluster.machines[0].found(0).unwrap().log.hard_state;
    let other = ReplicaId(if state.vote == 1 { 2 } else { 1 });
    let vote = Vote { group: GROUP, replica: ReplicaId(1), term: Term(state.term), vote: Some(other) };
    cluster.machines[0].votes.insert(GROUP, vote);
    cluster
}

/// Regression: the raft log was quarantined, and the group's pair in the votes file was damaged.
/// With both lost no vote was known. The replica ran, and could have voted twice in one term.
#[test]
fn a_replica_that_applied_entries_and_knows_no_term_does_not_run() {
    let mut cluster = stopped();
    cluster.machines[0].log.write(&[GroupWrite { clear: true, ..GroupWrite::new(GROUP) }], true).unwrap();
    cluster.machines[0].votes.remove(&GROUP);
    cluster.machines[0].checkpoint.applied = entry(8, 2);
    cluster.machines[0].checkpoint.last_durable = entry(8, 2);
    assert_eq!(start::row_of(&cluster.machines[0].found(0).unwrap()).name, "state_term_behind");
    assert!(matches!(halted(cluster), HaltReason::HardStateMismatch { field: "term", .. }));
}

/// `docs/design/recovery.md` shows exactly the rows of the code.
#[test]
fn the_documentation_shows_the_same_rows() {
    let any = |all: bool, shown: String| if all { "any".to_owned() } else { shown };
    let rows: Vec<String> = TABLE
        .iter()
        .map(|row| {
            let state = any(row.state.len() == 3, format!("{:?}", row.state));
            let voted = any(row.voted.len() == 3, format!("{:?}", row.voted));
            format!("| {} | {:?} | {state} | {voted} | {:?} |", row.name, row.join, row.verdict)
        })
        .collect();

    let text = include_str!("../../../../../docs/design/recovery.md");
    let is_row =
        |line: &&str| ["| log_", "| state_", "| vote_", "| blank"].iter().any(|name| line.starts_with(name));
    let shown: Vec<&str> = text.lines().filter(is_row).collect();
    assert_eq!(shown, rows, "as they should be:\n{}", rows.join("\n"));
}
