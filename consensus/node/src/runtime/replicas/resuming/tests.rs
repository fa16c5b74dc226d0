//! When halted replicas are restarted.

use tidelog_consensus::core::Remedy;
use tidelog_wire::ids::RaftIndex;

use super::*;

const GROUP: GroupId = GroupId(4);

fn stopped(reason: HaltReason) -> Vec<Arc<GroupStatus>> {
    vec![Arc::new(GroupStatus::halted(GROUP, ReplicaId(7), reason))]
}

fn outside(remedy: Remedy) -> HaltReason {
    HaltReason::Outside { group: GROUP, remedy, message: "E1262 the disk refuses".to_owned() }
}

/// Regression: the disk was full when a node started, and the installation of a snapshot could not
/// finish. The replica stayed halted until the node was restarted.
#[test]
fn a_replica_halted_by_its_disk_is_restarted_with_growing_pauses() {
    let switch = HaltReason::InstallUnfinished { group: GROUP, index: RaftIndex(9) };
    for reason in [switch, outside(Remedy::Restart)] {
        let statuses = stopped(reason);
        let mut stopped = HaltedReplicas::default();
        let tries: Vec<u64> = (0..400)
            .filter(|second| !stopped.due(&statuses, Duration::from_secs(*second)).is_empty())
            .collect();
        assert_eq!(tries, [1, 3, 7, 15, 31, 63, 123, 183, 243, 303, 363]);
    }
}

/// A restart repeats a bug that the entries cause. Then the replica stays halted until the cluster can
/// replace it.
#[test]
fn a_replica_halted_by_a_bug_is_restarted_once() {
    let statuses = stopped(outside(Remedy::RestartOnce));
    let mut stopped = HaltedReplicas::default();
    let helped: Vec<_> =
        (0..1_000).flat_map(|second| stopped.due(&statuses, Duration::from_secs(second))).collect();
    assert_eq!(helped.first(), Some(&(GROUP, ReplicaId(7), HaltAction::Restart)));
    assert!(
        helped.len() > 5 && helped[1..].iter().all(|(.., help)| *help == HaltAction::Replace),
        "{helped:?}"
    );
}

/// Regression: if staged files were missing when a snapshot was installed, the replica stayed halted
/// permanently, although the other nodes had the data for a new one.
#[test]
fn a_replica_that_a_restart_cannot_help_is_not_restarted() {
    let entry = tidelog_consensus::core::EntryId::default();
    let conflict = HaltReason::CommittedConflict { group: GROUP, sent: entry, held: entry };
    for reason in [conflict, outside(Remedy::Replace)] {
        let statuses = stopped(reason);
        let mut stopped = HaltedReplicas::default();
        assert!((0..400).all(|second| stopped.due(&statuses, Duration::from_secs(second)).is_empty()));
    }
}
