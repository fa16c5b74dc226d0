//! The rules on small raft logs. Scenarios with running nodes are in the simulator.

use std::path::Path;
use std::sync::Arc;

use tidelog_consensus::core::{CheckpointFacts, Members};
use tidelog_consensus::raft_log::{SimLog, SimLogOptions};
use tidelog_engine::directory::{NewIdentity, Options};
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_wire::fields::Field;
use tidelog_wire::ids::{ClusterId, Incarnation, TimestampMs};

use super::*;

const GROUP: GroupId = GroupId(1);
const REPLICA: ReplicaId = ReplicaId(1);

/// The files of a replica whose checkpoint ends at entry 1 of term 1.
struct Files {
    engine: Arc<Engine>,
    raft_log: SimLog,
    last_durable: EntryId,
}

const fn id(index: u64, term: u64) -> EntryId {
    EntryId { index: RaftIndex(index), term: Term(term) }
}

fn entry(index: u64, term: u64) -> Entry {
    Entry { index, term, data: format!("{index} of {term}").into(), ..Entry::default() }
}

/// A raft log with these terms from entry 2 on, and with this commit index. Its hard state has the last term.
fn files(terms: &[u64], commit: u64, damaged: &[u64]) -> Files {
    let storage = SimDisk::new(1).storage();
    let identity = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(1) };
    Engine::format(&storage, Path::new("/data"), identity).unwrap();

    let options = Options { reserve_bytes: 0, ..Options::new(TimestampMs(0)) };
    let engine = Engine::open(Arc::clone(&storage), Path::new("/data"), options).unwrap();
    let raft_log =
        SimLog::open(Arc::clone(&storage), Path::new("/data/raft"), SimLogOptions::default()).unwrap();
    let entries = terms.iter().zip(2..).map(|(term, index)| entry(index, *term)).collect();
    let hard_state =
        Some(HardState { term: *terms.last().unwrap(), vote: 2, commit, ..HardState::default() });
    let write = GroupWrite { replica: Some(REPLICA), entries, hard_state, ..GroupWrite::new(GROUP) };

    raft_log.write(&[write], true).unwrap();
    let marks: Vec<u8> = damaged.iter().flat_map(|index| index.to_le_bytes()).collect();
    let file = storage.open(Path::new("/data/raft/entries-1-1"), OpenMode::CreateNew).unwrap();
    file.write_at(Position::ZERO, &[&marks]).unwrap();
    Files { engine, raft_log, last_durable: id(1, 1) }
}

fn running() -> GroupStatus {
    GroupStatus { group: GROUP, replica: REPLICA, ..GroupStatus::default() }
}

impl Files {
    fn start(&self) -> ReplicaStart {
        let members = Members::of_voters((1..=3).map(|id| (ReplicaId(id), NodeId(id - 1))).collect());
        let checkpoint = CheckpointFacts { applied: id(1, 1), last_durable: self.last_durable, members };
        let log = self.raft_log.load(GROUP).unwrap();
        ReplicaStart { group: GROUP, replica: REPLICA, checkpoint, log, vote: None }
    }

    fn damaged(&self) -> Option<DamagedLog> {
        DamagedLog::read(&self.raft_log, &self.start()).unwrap()
    }

    /// Repairs the log from `other`, and returns its terms. `None` if an entry stays missing.
    fn repair_from(&self, other: &Self, status: &GroupStatus) -> Option<Vec<u64>> {
        let mut damaged = self.damaged().unwrap();
        let before = self.start().log.hard_state;
        while let Some(request) = damaged.request() {
            let request = CopyRequest::from_bytes(&request.to_bytes()).unwrap();
            let answer = request.answer(&other.engine, &other.raft_log, Some(status)).unwrap();
            if !damaged.take(&Copies::from_bytes(&answer.to_bytes()).unwrap()) {
                return None;
            }
        }

        self.raft_log.write(&[damaged.repaired(&self.raft_log).unwrap()], true).unwrap();
        let start = self.start();
        assert_eq!((vouch(&start), &start.log.hard_state), (Ok(()), &before));
        let end = start.log.span.map_or(RaftIndex(2), |span| next(span.last));
        let entries = self.raft_log.entries(GROUP, RaftIndex(2), end, u64::MAX).unwrap();
        assert!(entries.iter().all(|found| *found == entry(found.index, found.term)));
        Some(entries.iter().map(|found| found.term).collect())
    }
}

#[test]
fn a_copy_counts_only_if_it_is_provably_the_damaged_entry() {
    let repaired = |own: Files, other: Files| own.repair_from(&other, &running());
    // The term of a later entry, or the only possible one at the end. The other log may be shorter, or damaged.
    assert_eq!(repaired(files(&[2, 3, 3], 1, &[3]), files(&[2, 3], 1, &[2])), Some(vec![2, 3, 3]));
    assert_eq!(repaired(files(&[2, 2], 1, &[3]), files(&[2, 2, 2], 1, &[])), Some(vec![2, 2]));

    // Entry 3 may have had term 2 or 3, unless it is committed on both replicas.
    assert_eq!(repaired(files(&[2, 3, 3], 1, &[3]), files(&[2, 2], 1, &[])), None);
    assert_eq!(repaired(files(&[2, 3, 3], 3, &[3]), files(&[2, 2], 2, &[])), None);
    assert_eq!(repaired(files(&[2, 2, 3], 2, &[3]), files(&[2, 2], 3, &[])), None);
    assert_eq!(repaired(files(&[2, 2, 3], 3, &[3]), files(&[2, 2], 3, &[])), Some(vec![2, 2, 3]));
    // The hard state may have got term 3 from a vote, and the last entry may be of term 2.
    assert_eq!(repaired(files(&[2, 3], 1, &[3]), files(&[2, 3], 1, &[])), None);
}

#[test]
fn entries_are_discarded_only_if_a_commit_excludes_them() {
    let repaired = |own: Files, other: Files| own.repair_from(&other, &running());
    let own = || files(&[2, 2, 2, 2], 2, &[4]);
    assert_eq!(repaired(own(), files(&[2, 2], 3, &[])), None, "the third replica may have it");
    assert_eq!(repaired(own(), files(&[2, 2, 3], 3, &[])), None, "term 3 has committed nothing");
    assert_eq!(repaired(own(), files(&[2, 2, 3, 3], 5, &[])), Some(vec![2, 2]));
    assert_eq!(repaired(own(), files(&[2, 3], 3, &[])), Some(vec![2, 2]));
    assert_eq!(repaired(files(&[2, 2], 1, &[2]), files(&[3], 2, &[])), Some(vec![]));

    // The damaged entry may be committed, although the other replica cannot read it either.
    assert_eq!(repaired(own(), files(&[2, 2, 2, 3], 5, &[4])), None);
    // The next start would take the shorter log for a loss.
    assert_eq!(repaired(Files { last_durable: id(5, 2), ..own() }, files(&[2, 3], 3, &[])), None);
}

/// Its commit index may belong to entries that it has lost.
#[test]
fn a_replica_that_has_lost_state_supplies_entries_but_proves_no_commit() {
    let reason = HaltReason::LeaderKnowsMore { group: GROUP, known: RaftIndex(9), last: RaftIndex(4) };
    let lost = GroupStatus::halted(GROUP, REPLICA, reason);
    let own = || files(&[2, 2, 2], 1, &[3]);
    assert_eq!(own().repair_from(&files(&[2, 2], 3, &[]), &lost), Some(vec![2, 2, 2]));
    assert_eq!(own().repair_from(&files(&[2, 3], 3, &[]), &lost), None);
}

#[test]
fn more_damaged_entries_than_one_request_holds_are_repaired() {
    let terms = vec![2; 2 * WANTED_MAX];
    let damaged = (3..400).collect::<Vec<_>>();
    assert_eq!(files(&terms, 1, &damaged).repair_from(&files(&terms, 1, &[]), &running()), Some(terms));
}

#[test]
fn a_replica_that_has_given_up_or_lost_more_is_not_repaired() {
    let own = files(&[2, 2, 2], 1, &[3]);
    let status = closed_status(&own.raft_log, &own.start()).unwrap().unwrap();
    assert!(awaits_repair(&status) && !status.halted.unwrap().lost_state());
    own.raft_log.write(&[own.damaged().unwrap().given_up()], true).unwrap();
    assert!(own.damaged().is_none() && vouch(&own.start()).is_err_and(|reason| reason.lost_state()));

    // Its replacement may be under way, so it does not help if an operator restores the entry.
    let restored = GroupWrite { entries: vec![entry(3, 2), entry(4, 2)], ..GroupWrite::new(GROUP) };
    own.raft_log.write(&[restored], true).unwrap();
    assert!(own.start().log.damaged.is_none());
    assert!(matches!(vouch(&own.start()), Err(HaltReason::LogUnreadable { .. })));

    assert!(files(&[2, 2, 2], 9, &[3]).damaged().is_none(), "its log ends before its commit index");
    let compacted = files(&[2, 2, 2], 1, &[4]);
    compacted.raft_log.compact(GROUP, RaftIndex(3)).unwrap();
    assert!(compacted.damaged().is_none(), "entry 2 is gone");
}
