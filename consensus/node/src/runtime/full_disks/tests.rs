//! Which full disks make a leader refuse appends, and which node leads instead.

use tidelog_consensus::core::{HaltReason, PeerStatus, Role};
use tidelog_wire::ids::{RaftIndex, TimestampMs};

use super::*;

const FULL: Fullness = Fullness::Full { letter_bytes: 0 };

#[derive(Debug, Default)]
struct ManualClock(Mutex<Duration>);

impl ManualClock {
    fn pass(&self, time: Duration) {
        *self.0.lock() += time;
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Duration {
        *self.0.lock()
    }

    fn wall(&self) -> TimestampMs {
        TimestampMs(0)
    }
}

/// The state of node 0, which leads a group with this number of voters.
fn leader_of(voters: u64) -> (FullDisks, Arc<ManualClock>, GroupStatus) {
    let clock = Arc::new(ManualClock::default());
    let disks = FullDisks::new(NodeId(0), Arc::<ManualClock>::clone(&clock));
    let members = Members::of_voters((0..voters).map(|node| (ReplicaId(node + 1), NodeId(node))).collect());
    let peers = members.replicas.iter().map(|(replica, node)| PeerStatus {
        replica: *replica,
        node: *node,
        matched: RaftIndex(9),
        active: true,
        learner: false,
        caught_up: true,
    });

    let group = GroupId(1);
    let nothing = HaltReason::InstallUnfinished { group, index: RaftIndex(0) };
    let status = GroupStatus {
        role: Role::Leader,
        leader: Some(NodeId(0)),
        peers: peers.collect(),
        members: members.clone(),
        halted: None,
        ..GroupStatus::halted(group, ReplicaId(1), nothing)
    };
    (disks, clock, status)
}

#[test]
fn appends_are_refused_only_while_no_majority_has_free_disk_space() {
    let (disks, clock, status) = leader_of(5);
    for node in [1, 2] {
        disks.peer_is_full(NodeId(node), FULL);
        assert!(!disks.refuses(Some(&status)), "three of five are enough");
    }

    clock.pass(NOTICE_VALID / 2);
    disks.peer_is_full(NodeId(3), FULL);
    assert!(disks.refuses(Some(&status)));

    let followed = GroupStatus { leader: Some(NodeId(4)), ..status.clone() };
    assert!(!disks.refuses(Some(&followed)), "only the leader refuses appends");
    // The notices of two nodes have expired.
    clock.pass(NOTICE_VALID / 2);
    assert!(!disks.refuses(Some(&status)));
    assert!(disks.is_full(NodeId(3)) && !disks.is_full(NodeId(1)));
}

#[test]
fn a_leader_with_a_full_disk_transfers_to_a_voter_with_free_space() {
    let (disks, _, status) = leader_of(3);
    assert_eq!(disks.transfer_target(&status), None);
    assert!(disks.set_full(Some(FULL)) && !disks.set_full(Some(FULL)), "it is a change only once");
    assert!(disks.refuses(Some(&status)), "the leader could not apply them");
    assert_eq!(disks.transfer_target(&status), Some(NodeId(1)));
    disks.peer_is_full(NodeId(1), FULL);
    assert_eq!(disks.transfer_target(&status), None, "only one of three has free disk space");
    assert!(disks.set_full(None));
    assert!(!disks.refuses(Some(&status)) && disks.transfer_target(&status).is_none());
}

#[test]
fn notices_are_repeated_while_the_disk_is_full() {
    let (disks, clock, _) = leader_of(1);
    assert!(disks.due_notice().is_none());
    disks.set_full(Some(FULL));
    assert!(disks.due_notice() == Some(FULL) && disks.due_notice().is_none());
    clock.pass(NOTICE_INTERVAL);
    assert!(disks.due_notice() == Some(FULL));
    clock.pass(NOTICE_INTERVAL);
    disks.set_full(None);
    assert!(disks.due_notice().is_none());
}

/// Regression: the offset commits of one tenant used up the reserve of a full disk. Then no transaction ended, no trim
/// worked, and the node could not start.
#[test]
fn positions_of_readers_get_only_a_part_of_the_reserve() {
    let (disks, _, status) = leader_of(1);
    let admitted = |bytes: usize| (0..100).filter(|_| disks.admits_state(Some(&status), bytes)).count();
    for _ in 0..2 {
        assert_eq!(admitted(400_000), 100);
        disks.set_full(Some(FULL));
        assert_eq!((admitted(400_000), admitted(100)), (3, 100));
        disks.set_full(None);
    }
}

#[test]
fn letters_that_no_measurement_shows_yet_get_a_quarter_of_the_space_unless_they_are_one_batch() {
    let (disks, clock, status) = leader_of(1);
    let admitted = |bytes: usize| (0..100).filter(|_| disks.admits_letters(Some(&status), bytes)).count();
    disks.set_full(Some(Fullness::Full { letter_bytes: 20_000_000 }));
    assert_eq!((admitted(20_000_000), admitted(16_000_000), admitted(100)), (0, 1, 0));
    clock.pass(LETTERS_MEASURED);
    assert_eq!(admitted(1_000_000), 4);
}

/// Regression: a leader compared a letter only with its own free space. The letter could take the last bytes of its followers,
/// which then applied no trim.
#[test]
fn a_letter_must_fit_on_a_majority() {
    let (disks, _, status) = leader_of(3);
    disks.peer_is_full(NodeId(1), Fullness::Full { letter_bytes: 1_000_000 });
    disks.peer_is_full(NodeId(2), Fullness::Full { letter_bytes: 3_000_000 });
    assert!(!disks.admits_letters(Some(&status), 4_000_000));
    assert!(disks.admits_letters(Some(&status), 2_000_000));
}

#[test]
fn discards_get_only_a_part_of_an_exhausted_disk() {
    let (disks, _, _) = leader_of(1);
    for _ in 0..2 {
        disks.set_full(Some(Fullness::Exhausted));
        assert_eq!((0..100).filter(|_| disks.admits_settling(100_000)).count(), 10);
        disks.set_full(None);
    }
}

#[test]
fn a_leader_with_space_stops_its_queues_when_a_majority_is_exhausted() {
    let (disks, _, status) = leader_of(3);
    disks.peer_is_full(NodeId(1), Fullness::Exhausted);
    disks.peer_is_full(NodeId(2), FULL);
    assert!(disks.refuses(Some(&status)) && !disks.is_exhausted(Some(&status)));
    disks.peer_is_full(NodeId(2), Fullness::Exhausted);
    assert!(disks.is_exhausted(Some(&status)));
}
