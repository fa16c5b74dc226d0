//! Memory that a replica uses for its log.

use std::sync::Arc;

use raft::eraftpb::{ConfState, Entry, HardState};
use raft::{GetEntriesContext, Storage as _};
use tidelog_engine::defects::{Defect, assert_caught};
use tidelog_wire::ids::{RaftIndex, Term};

use super::super::EntryId;
use super::super::store::ReplicaStore;
use super::cluster::{Cluster, GROUP};
use super::mem_log::MemLog;
use crate::core::store::terms::Terms;
use crate::raft_log::{GroupWrite, RaftLog as _};

/// Regression: each replica kept the newest 16 MiB of every group in memory, although all followers
/// had them. A node with hundreds of busy groups would have used gibibytes for nothing.
#[test]
fn only_entries_that_a_follower_lacks_stay_in_memory() {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    let held = |cluster: &Cluster| [0, 1, 2].map(|node| cluster.status(node).tail_bytes);
    let write = |cluster: &mut Cluster, numbers: std::ops::Range<u64>| {
        for number in numbers {
            cluster.propose(leader, number, &"y".repeat(200));
            cluster.settle();
        }
    };

    write(&mut cluster, 0..50);
    cluster.tick_all();
    assert_eq!(held(&cluster), [0; 3]);

    let away = (leader + 1) % 3;
    cluster.isolate(away, true);
    write(&mut cluster, 50..60);
    assert!(cluster.status(leader).tail_bytes > 10 * 200, "{:?}", held(&cluster));
    assert_eq!(cluster.status((leader + 2) % 3).tail_bytes, 0, "a follower sends to nobody");

    // It stays away for a while.
    cluster.run_until("it is given up", |cluster| cluster.status(leader).tail_bytes == 0);
    cluster.isolate(away, false);
    cluster.run_until("it has everything", |cluster| cluster.texts(away).len() == 60);
}

/// Regression: a node started with entries to apply, and received more. raft's search for
/// membership changes saw only the entries on disk. So the node campaigned with the old members.
#[test]
fn a_read_that_starts_on_disk_continues_in_memory() {
    let log = MemLog::default();
    let entries: Vec<Entry> = (1..=5).map(|index| Entry { index, term: 1, ..Entry::default() }).collect();
    log.write(&[GroupWrite { entries: entries.clone(), ..GroupWrite::new(GROUP) }], true).unwrap();

    let terms = Terms::new(EntryId::default());
    let mut store =
        ReplicaStore::new(GROUP, Arc::new(log), ConfState::default(), HardState::default(), terms);
    store.append(&entries).unwrap();
    store.tail.evict(3, 0);
    assert_eq!(store.tail.first(), 4);

    let read = |low, high| store.entries(low, high, None, GetEntriesContext::empty(false)).unwrap();
    assert_eq!(read(1, 6), entries);
    assert_eq!(read(2, 5), entries[1..4]);
    assert_eq!(read(1, 4), entries[..3]);
}

#[test]
fn a_read_that_ends_on_disk_is_caught() {
    assert_caught(Defect::SearchOnlyOldEntries, a_read_that_starts_on_disk_continues_in_memory);
}

/// Otherwise raft would take entries that this replica does not have for durable.
#[test]
fn new_entries_leave_no_gap() {
    let entry = |index| Entry { index, term: 1, ..Entry::default() };
    let terms = Terms::new(EntryId { index: RaftIndex(3), term: Term(1) });
    let log = Arc::new(MemLog::default());
    let mut store = ReplicaStore::new(GROUP, log, ConfState::default(), HardState::default(), terms);
    store.append(&[entry(4), entry(5)]).unwrap();
    for wrong in [3, 7] {
        let reason = store.append(&[entry(wrong)]).unwrap_err();
        assert!(reason.to_string().contains("E1271") && !reason.lost_state(), "{reason}");
    }

    store.append(&[entry(5), entry(6)]).unwrap();
    assert_eq!(store.last_index().unwrap(), 6);
}
