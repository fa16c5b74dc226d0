//! Replica starts: which ones are accepted, and how a halted replica behaves. The decision table is
//! tested in [`rows`](super::rows).

use tidelog_wire::ids::ReplicaId;

use super::super::*;
use super::cluster::{Cluster, GROUP, entry};
use crate::raft_log::{GroupWrite, RaftLog};

/// A cluster with ten committed records, in which node 0 is stopped.
pub(super) fn stopped() -> Cluster {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    for number in 0..10 {
        cluster.propose(leader, number, "kept");
        cluster.settle();
    }
    cluster.run_until("applied by all", |cluster| (0..3).all(|node| cluster.texts(node).len() == 10));
    cluster.crash(0);
    cluster
}

pub(super) fn halted(mut cluster: Cluster) -> HaltReason {
    cluster.start(0);
    assert_eq!(cluster.status(0).role, Role::Halted);
    cluster.halts.remove(0).reason
}

#[test]
fn a_durable_entry_replaced_by_a_later_term_is_no_evidence() {
    let mut cluster = stopped();
    let last = cluster.machines[0].log.last(GROUP);
    let term = cluster.machines[0].log.term_at(GROUP, last).unwrap();
    cluster.machines[0].checkpoint.last_durable = entry(last + 3, term - 1);
    cluster.start(0);
    assert!(cluster.halts.is_empty());
}

/// Only a restart finds all damage, and other replicas may then supply the entries.
#[test]
fn a_damaged_entry_that_a_running_replica_has_not_applied_restarts_it() {
    let mut cluster = stopped();
    cluster.start(0);
    cluster.input(0, Input::Stop { group: GROUP });

    let machine = &mut cluster.machines[0];
    machine.applied.clear();
    let intact = machine.found(0).unwrap();
    machine.log.damage(GROUP, intact.checkpoint.applied.index.get() + 1);
    cluster.input(0, Input::Start(Box::new(intact)));

    cluster.run_until("it halts", |cluster| !cluster.halts.is_empty());
    let reason = &cluster.halts[0].reason;
    assert!(matches!(reason, HaltReason::Outside { remedy: Remedy::Restart, .. }), "{reason}");
    assert!(reason.to_string().contains("E1102") && !reason.lost_state(), "{reason}");
}

#[test]
fn members_that_contradict_are_refused() {
    let mut cluster = stopped();
    cluster.machines[0].checkpoint.members.learners = vec![ReplicaId(2)];
    assert!(matches!(halted(cluster), HaltReason::BadMembers { .. }));
}

/// Two voters became one. The remaining voter was killed before it had synced the commit of that
/// change, so it still needs the removed replica's vote. That replica's checkpoint no longer lists
/// it.
///
/// Regression: the removed voter did not vote, so the group could elect no leader.
#[test]
fn a_removed_replica_still_votes_after_a_restart_for_members_that_missed_the_removal() {
    let mut cluster = stopped();
    cluster.machines[0].checkpoint.members.voters = vec![ReplicaId(2), ReplicaId(3)];
    cluster.start(0);
    assert_eq!(cluster.status(0).role, Role::Removed);
    (1..3).for_each(|node| cluster.crash(node));
    cluster.start(1);
    cluster.run_until("elected by itself and the removed one", |cluster| cluster.leader() == Some(1));
    assert_ne!(cluster.status(0).role, Role::Leader);
}

#[test]
fn a_halted_replica_neither_votes_nor_acknowledges_and_the_others_go_on() {
    let mut cluster = stopped();
    cluster.machines[0].log.write(&[GroupWrite { clear: true, ..GroupWrite::new(GROUP) }], true).unwrap();
    cluster.start(0);
    let leader = cluster.elect();
    cluster.propose(leader, 100, "without it");
    cluster.run_until("acknowledged", |cluster| cluster.acked.contains_key(&Token(100)));
    assert!(cluster.machines[0].persists.is_empty() && cluster.texts(0).is_empty());
    cluster.input(0, Input::Propose { group: GROUP, token: Token(101), entry: Proposal::default() });
    assert_eq!(cluster.replies[&Token(101)], Answer::Failed(ProposeError::NotReady { group: GROUP }));
}

#[test]
fn a_log_compacted_below_the_checkpoint_starts_with_its_first_entry_as_base() {
    let mut cluster = stopped();
    let term = cluster.machines[0].log.term_at(GROUP, 8).unwrap();
    cluster.machines[0].checkpoint.applied = entry(8, term);
    cluster.machines[0].log.compact(GROUP, tidelog_wire::ids::RaftIndex(4)).unwrap();
    cluster.start(0);
    assert!(cluster.halts.is_empty());
    assert_eq!(cluster.status(0).first.get(), 5);
    cluster.run_until("caught up", |cluster| cluster.status(0).applied == cluster.status(1).applied);
}

#[test]
fn settings_out_of_range_are_named() {
    let log: std::sync::Arc<dyn RaftLog> = std::sync::Arc::new(super::mem_log::MemLog::default());
    let config = CoreConfig {
        boot: tidelog_wire::ids::BootEpoch(1),
        groups: Vec::new(),
        ticks: Ticks { election_min: 1, ..Ticks::default() },
        limits: CoreLimits::default(),
        seed: 0,
        routed_log: |_| None,
    };
    assert!(matches!(NodeCore::new(config, &log), Err(CoreError::BadSetting { found: 1, .. })));
}
