//! Tests of the votes that a start copies to the votes file, and of files that earlier replicas
//! have left.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use raft::eraftpb::HardState;
use tidelog_consensus::core::{CheckpointFacts, Members, ReplicaStart};
use tidelog_consensus::raft_log::{GroupLog, GroupWrite, RaftLog, SimLog, SimLogOptions};
use tidelog_consensus::votes::{RecoveredVotes, Vote};
use tidelog_engine::defects::{Defect, assert_caught};
use tidelog_engine::directory::Options;
use tidelog_engine::replica::{Engine, EntryId};
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_state::checkpoint::genesis_checkpoint;
use tidelog_state::machine::Machines;
use tidelog_wire::ids::{GroupId, Incarnation, NodeId, RaftIndex, ReplicaId, Term, TimestampMs};

use super::recover::{Disk, GroupStart, votes_behind};
use crate::runtime::one_log::{GROUP, machines_with_a_batch};

/// Regression test. After a crash between the two syncs of a vote, the votes file had the term but
/// not the vote. No start copied the vote. If the raft log had lost its end afterwards, the replica
/// could have voted a second time in that term.
#[test]
fn a_vote_that_the_votes_file_lacks_is_copied_from_the_raft_log() {
    let group = GroupId(3);
    let vote = |term, vote| Vote { group, replica: ReplicaId(1), term: Term(term), vote };
    let copied = |known: Option<Vote>| {
        let entry = EntryId { index: RaftIndex(1), term: Term(1) };
        let checkpoint = CheckpointFacts { applied: entry, last_durable: entry, members: Members::default() };
        let hard_state = HardState { term: 5, vote: 2, ..HardState::default() };
        let log = GroupLog { hard_state, ..GroupLog::default() };
        votes_behind(&[ReplicaStart { group, replica: ReplicaId(1), checkpoint, log, vote: known }])
    };

    let written = vec![vote(5, Some(ReplicaId(2)))];
    assert_eq!(copied(None), written);
    assert_eq!(copied(Some(vote(4, Some(ReplicaId(3))))), written);
    assert_eq!(copied(Some(vote(5, None))), written);
    assert_eq!(copied(Some(vote(5, Some(ReplicaId(2))))), []);
    assert_eq!(copied(Some(vote(6, None))), []);
}

/// Regression test. A node removed a replica that was no longer needed. The id of the replica
/// stayed in the raft log, and its term in the votes file. The next start halted the replica
/// permanently, because its raft log seemed to have lost entries.
#[test]
fn the_id_and_votes_of_a_removed_replica_are_no_evidence_of_a_loss() {
    let disk = SimDisk::new(1);
    let (engine, mut machines) = machines_with_a_batch(&disk);
    let group = GroupId(9);
    let replica = ReplicaId(6);
    assert!(machines.catalogue().members().next().is_some() && machines.catalogue().group(group).is_none());

    let raft_log = SimLog::open(disk.storage(), Path::new("/data/raft"), SimLogOptions::default()).unwrap();
    let ended = GroupWrite { clear: true, replica: Some(replica), ..GroupWrite::new(group) };
    raft_log.write(&[ended], true).unwrap();
    let votes = BTreeMap::from([(group, Vote { group, replica, term: Term(4), vote: None })]);
    let votes = RecoveredVotes { votes, damage: Vec::new() };
    let disk = Disk { engine: &engine, raft_log: &raft_log, votes_file: &votes, identity: engine.identity() };
    assert!(matches!(disk.find(&mut machines, group), GroupStart::Nothing));
}

/// Regression test. A node had joined again with a new incarnation. It did not get back one of its
/// earlier groups, but still had a checkpoint of that group. When the catalogue listed the new
/// incarnation, each start took this checkpoint as evidence of a lost replica. So the node gave up
/// its new votes and entries again.
#[test]
fn files_of_an_older_incarnation_are_no_evidence_against_the_new_one() {
    let sim = SimDisk::new(1);
    let (engine, machines) = machines_with_a_batch(&sim);
    drop((machines, engine));

    let data = Path::new("/data");
    let meta = data.join("checkpoints").join(GroupId::META.to_string());
    for found in sim.storage().list(&meta).unwrap() {
        sim.storage().remove(&meta.join(&found.name)).unwrap();
    }

    Engine::renew(sim.storage().as_ref(), data, Incarnation(2)).unwrap();
    let raft_log = SimLog::open(sim.storage(), &data.join("raft"), SimLogOptions::default()).unwrap();
    let find = |engine: &Arc<Engine>| {
        let mut machines = Machines::open(Arc::clone(engine), &[]).unwrap();
        let votes = RecoveredVotes::default();
        let disk = Disk { engine, raft_log: &raft_log, votes_file: &votes, identity: engine.identity() };
        drop(disk.find(&mut machines, GroupId::META));
        disk.find(&mut machines, GROUP)
    };

    let options = || Options { reserve_bytes: 0, ..Options::new(TimestampMs(0)) };
    let engine = Engine::open(sim.storage(), data, options()).unwrap();
    assert!(matches!(find(&engine), GroupStart::Nothing), "the node has no catalogue yet");

    // The catalogue now lists the node, and no replica of the group on it.
    let named = GroupWrite { clear: true, replica: Some(ReplicaId(1)), ..GroupWrite::new(GroupId::META) };
    raft_log.write(&[named], true).unwrap();
    engine.write_checkpoint(&genesis_checkpoint(GroupId::META, &[NodeId(0)], &[GROUP])).unwrap();
    drop(engine);
    let engine = Engine::open(sim.storage(), data, options()).unwrap();
    assert!(matches!(find(&engine), GroupStart::Nothing), "the new incarnation has lost nothing");
}

/// Regression test. The raft log was lost, and this release could not open the catalogue. An empty
/// catalogue was taken for that of a new incarnation, so the node later continued under its old
/// replica ids without their votes and entries.
#[test]
fn a_catalogue_that_cannot_be_opened_hides_no_loss() {
    let sim = SimDisk::new(1);
    let (engine, machines) = machines_with_a_batch(&sim);
    drop(machines);

    let raft_log = SimLog::open(sim.storage(), Path::new("/data/raft"), SimLogOptions::default()).unwrap();
    let votes = RecoveredVotes::default();
    let disk = Disk { engine: &engine, raft_log: &raft_log, votes_file: &votes, identity: engine.identity() };
    let mut machines = Machines::open(Arc::clone(&engine), &[]).unwrap().knowing(0);
    for group in [GroupId::META, GROUP] {
        assert!(matches!(disk.find(&mut machines, group), GroupStart::Forgotten(ReplicaId(1), _)), "{group}");
    }
}

#[test]
fn a_hidden_loss_is_caught() {
    assert_caught(Defect::MistakeLossForOldFiles, a_catalogue_that_cannot_be_opened_hides_no_loss);
}
