//! Snapshots in the core: metadata, staging, installation.

use tidelog_wire::ids::{RaftIndex, Term};

use super::super::*;
use super::cluster::{Cluster, GROUP, entry};

/// A leader that has compacted entries which a stopped follower needs.
fn left_behind() -> (Cluster, usize, usize) {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    cluster.settle();
    let lagging = (leader + 1) % 3;
    cluster.crash(lagging);
    cluster.propose_all(leader, 0..40, "while it slept");
    cluster.settle();
    assert_eq!(cluster.acked.len(), 40);

    let newest = EntryId {
        index: RaftIndex(30),
        term: Term(cluster.machines[leader].log.term_at(GROUP, 30).unwrap()),
    };
    cluster.input(
        leader,
        Input::Checkpointed { group: GROUP, newest, compact_to: RaftIndex(20), spare_bytes: u64::MAX },
    );
    cluster.start(lagging);
    (cluster, leader, lagging)
}

fn offer(cluster: &mut Cluster, leader: usize) {
    offer_as(cluster, leader, 0xfeed);
}

fn offer_as(cluster: &mut Cluster, leader: usize, digest: u64) {
    cluster
        .run_until("an export is asked for", |cluster| !cluster.machines[leader].effects.exports.is_empty());
    let term = Term(cluster.machines[leader].log.term_at(GROUP, 30).unwrap());
    let offer = SnapshotMetadata {
        snapshot: EntryId { index: RaftIndex(30), term },
        digest,
        manifest_bytes: 1_234,
        members: super::cluster::genesis(3).members,
    };
    cluster.input(leader, Input::SnapshotExported { group: GROUP, offer });
}

#[test]
fn a_follower_that_needs_compacted_entries_gets_a_snapshot() {
    let (mut cluster, leader, lagging) = left_behind();
    offer(&mut cluster, leader);
    cluster.run_until("the offer arrives", |cluster| !cluster.machines[lagging].effects.fetches.is_empty());
    let fetch = cluster.machines[lagging].effects.fetches[0];
    assert_eq!((fetch.digest, fetch.manifest_bytes, fetch.snapshot.index), (0xfeed, 1_234, RaftIndex(30)));
    assert_eq!(cluster.status(lagging).snapshot, SnapshotPhase::Fetching);

    let staged =
        Input::SnapshotStaged { group: GROUP, snapshot: fetch.snapshot, result: StagingOutcome::Ready };
    cluster.input(lagging, staged);
    assert_eq!(cluster.status(lagging).snapshot, SnapshotPhase::Installing);
    // Nothing is acknowledged or applied before the installation is reported.
    cluster.run_for(100);
    assert_eq!(cluster.status(lagging).role, Role::Follower);

    let seen = cluster
        .status(leader)
        .peers
        .iter()
        .find(|peer| peer.replica.get() == u64::try_from(lagging).unwrap() + 1)
        .unwrap()
        .matched;
    assert!(seen < RaftIndex(30));

    cluster.install(lagging);
    cluster
        .run_until("caught up", |cluster| cluster.status(lagging).applied == cluster.status(leader).applied);
    assert_eq!(cluster.status(lagging).first, RaftIndex(31));
    assert!(
        cluster.halts.is_empty()
            && cluster
                .refusals
                .iter()
                .all(|refused| matches!(refused.reason, MessageRefusal::NotTaking { .. }))
    );
}

#[test]
fn a_failed_fetch_is_retried() {
    let (mut cluster, leader, lagging) = left_behind();
    offer(&mut cluster, leader);
    cluster.run_until("the offer arrives", |cluster| !cluster.machines[lagging].effects.fetches.is_empty());
    let fetch = cluster.machines[lagging].effects.fetches.remove(0);
    let failed =
        Input::SnapshotStaged { group: GROUP, snapshot: fetch.snapshot, result: StagingOutcome::Failed };
    cluster.input(lagging, failed);
    cluster.run_until("offered again", |cluster| !cluster.machines[lagging].effects.fetches.is_empty());
}

#[test]
fn a_follower_that_restarts_before_the_installation_has_its_old_state() {
    let (mut cluster, leader, lagging) = left_behind();
    offer(&mut cluster, leader);
    cluster.run_until("the offer arrives", |cluster| !cluster.machines[lagging].effects.fetches.is_empty());

    let fetch = cluster.machines[lagging].effects.fetches.remove(0);
    cluster.auto_persist = false;
    let staged =
        Input::SnapshotStaged { group: GROUP, snapshot: fetch.snapshot, result: StagingOutcome::Ready };
    cluster.input(lagging, staged);
    cluster.crash(lagging);
    cluster.auto_persist = true;
    cluster.machines[lagging].effects = Effects::default();
    cluster.start(lagging);
    assert!(cluster.halts.is_empty());
    cluster.run_until("offered again", |cluster| !cluster.machines[lagging].effects.fetches.is_empty());
}

#[test]
fn a_follower_that_restarts_after_the_install_mark_must_finish_the_installation() {
    let (mut cluster, leader, lagging) = left_behind();
    offer(&mut cluster, leader);
    cluster.run_until("the offer arrives", |cluster| !cluster.machines[lagging].effects.fetches.is_empty());
    let fetch = cluster.machines[lagging].effects.fetches.remove(0);
    let staged =
        Input::SnapshotStaged { group: GROUP, snapshot: fetch.snapshot, result: StagingOutcome::Ready };
    cluster.input(lagging, staged);
    cluster.crash(lagging);
    cluster.start(lagging);
    assert!(matches!(cluster.halts[0].reason, HaltReason::InstallUnfinished { .. }));
}

#[test]
fn the_leader_keeps_the_entries_after_a_snapshot_while_it_is_fetched() {
    let (mut cluster, leader, lagging) = left_behind();
    offer(&mut cluster, leader);
    cluster.run_until("the offer arrives", |cluster| !cluster.machines[lagging].effects.fetches.is_empty());
    cluster.tick_all();
    cluster.input(
        leader,
        Input::Checkpointed {
            group: GROUP,
            newest: entry(40, 2),
            compact_to: RaftIndex(40),
            spare_bytes: u64::MAX,
        },
    );
    assert_eq!(cluster.status(leader).first, RaftIndex(31));
}

/// The installation clears the raft log and writes the hard state from its start. A term that rose
/// in the meantime would be in the votes file but not in the log. The next start would report lost
/// state.
#[test]
fn no_term_rises_during_the_installation_of_a_snapshot() {
    let (mut cluster, leader, lagging) = left_behind();
    offer(&mut cluster, leader);
    cluster.run_until("the offer arrives", |cluster| !cluster.machines[lagging].effects.fetches.is_empty());

    let fetch = cluster.machines[lagging].effects.fetches[0];
    let staged =
        Input::SnapshotStaged { group: GROUP, snapshot: fetch.snapshot, result: StagingOutcome::Ready };
    cluster.input(lagging, staged);

    let before = cluster.status(lagging);
    cluster.input(leader, Input::TransferLeader { group: GROUP, to: None });
    cluster.run_for(200);
    assert!(cluster.leader().is_some_and(|new| new != leader), "with a new term");
    assert_eq!(cluster.status(lagging).term, before.term);
    assert!(cluster.machines[lagging].persists.is_empty());

    cluster.install(lagging);
    cluster.elect();
    cluster.crash(lagging);
    cluster.start(lagging);
    assert!(cluster.halts.is_empty(), "{:?}", cluster.halts);
}

/// Transfers leadership to the other running node, and returns that node.
fn another_leads(cluster: &mut Cluster, leader: usize, lagging: usize) -> usize {
    cluster.input(leader, Input::TransferLeader { group: GROUP, to: None });
    let other = 3 - leader - lagging;
    cluster.run_until("another leads", |cluster| cluster.leader() == Some(other));
    other
}

/// While its snapshot was fetched, the follower caught up by the log. It may have generations that
/// are newer than the snapshot. The core must drop the snapshot and release its files.
///
/// Regression: these files stayed pinned, and the staging directory was never deleted.
#[test]
fn a_follower_that_holds_a_newer_generation_than_the_snapshot_names_keeps_it() {
    let (mut cluster, leader, lagging) = left_behind();
    offer(&mut cluster, leader);
    cluster.run_until("the offer arrives", |cluster| !cluster.machines[lagging].effects.fetches.is_empty());

    let fetch = cluster.machines[lagging].effects.fetches.remove(0);
    // The new leader has compacted nothing, so it sends entries.
    let new = another_leads(&mut cluster, leader, lagging);
    cluster.run_until("caught up by the log", |cluster| {
        cluster.status(lagging).applied == cluster.status(new).applied
    });

    let staged =
        Input::SnapshotStaged { group: GROUP, snapshot: fetch.snapshot, result: StagingOutcome::Ready };
    let before = cluster.status(lagging).applied;
    cluster.input(lagging, staged);
    let status = cluster.status(lagging);
    assert_eq!((status.snapshot, status.applied), (SnapshotPhase::None, before));
    assert!(cluster.machines[lagging].effects.installs.is_empty());
    assert_eq!(cluster.machines[lagging].effects.abandoned, [GROUP]);
}

/// The leader changes while a follower fetches its snapshot. The follower could no longer install
/// that snapshot, so it must continue with the new leader's one at once.
#[test]
fn a_newer_leaders_snapshot_replaces_the_older_one() {
    let (mut cluster, leader, lagging) = left_behind();
    let other = 3 - leader - lagging;
    let newest = entry(30, cluster.machines[leader].log.term_at(GROUP, 30).unwrap());
    cluster.input(
        other,
        Input::Checkpointed { group: GROUP, newest, compact_to: RaftIndex(20), spare_bytes: u64::MAX },
    );
    offer(&mut cluster, leader);
    cluster.run_until("the offer arrives", |cluster| !cluster.machines[lagging].effects.fetches.is_empty());

    let first = cluster.machines[lagging].effects.fetches.remove(0);
    let new = another_leads(&mut cluster, leader, lagging);
    offer_as(&mut cluster, new, 0xbeef);
    cluster.run_until("the newer offer", |cluster| !cluster.machines[lagging].effects.fetches.is_empty());

    let second = cluster.machines[lagging].effects.fetches.remove(0);
    assert_eq!((first.digest, second.digest), (0xfeed, 0xbeef));
    let staged =
        Input::SnapshotStaged { group: GROUP, snapshot: second.snapshot, result: StagingOutcome::Ready };
    cluster.input(lagging, staged);
    assert_eq!(cluster.status(lagging).snapshot, SnapshotPhase::Installing);
}
