//! Damage in any byte of a raft log that a summary follows.

use std::collections::BTreeMap;
use std::sync::Arc;

use tempfile::TempDir;
use tidelog_engine::directory::NewIdentity;
use tidelog_engine::directory::Options;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{OpenMode, Position, Storage};
use tidelog_wire::ids::{ClusterId, GroupId, Incarnation, NodeId, RaftIndex, ReplicaId, Term, TimestampMs};

use super::*;
use crate::raft_log::tests::{SMALL, append, entry, hard_state};
use crate::raft_log::{
    AbortOnSyncFailure, EngineLog, EngineLogOptions, GroupLog, GroupWrite, RaftLog, RaftLogError,
};

/// A data directory whose raft log has small files.
struct Directory {
    engine: Arc<Engine>,
    raft: PathBuf,
    secret: u64,
    _dir: TempDir,
}

type Files = BTreeMap<String, Vec<u8>>;

impl Directory {
    fn new(secret: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let storage: Arc<dyn Storage> = Arc::new(OsStorage);
        let incarnation = Incarnation(1);
        Engine::format(&storage, &data, NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation })
            .unwrap();
        let engine = Engine::open(storage, &data, Options::new(TimestampMs(1))).unwrap();
        Self { engine, raft: data.join("raft"), secret, _dir: dir }
    }

    fn try_open(&self) -> Result<EngineLog, RaftLogError> {
        let options =
            EngineLogOptions { file_bytes: 600, purge_bytes: 4 << 10, secret: Some(self.secret), ..SMALL };
        EngineLog::open(Arc::new(OsStorage), &self.raft, options, Arc::new(AbortOnSyncFailure))
    }

    /// Opens the log as a start does.
    fn open(&self) -> EngineLog {
        self.try_open().unwrap_or_else(|error| {
            assert!(matches!(error, RaftLogError::Damaged { .. }), "{error}");
            assert!(!begin_after_damage(&self.engine, &self.raft, "a test").unwrap().is_empty(), "{error}");
            self.try_open().unwrap()
        })
    }

    fn files(&self) -> Files {
        let names = OsStorage.list(&self.raft).unwrap().into_iter().map(|found| found.name);
        let read = |name: &str| read_whole(&OsStorage, &self.raft.join(name), 1 << 30).unwrap();
        names.filter(|name| name.contains('.')).map(|name| (name.clone(), read(&name))).collect()
    }

    fn set_files(&self, files: &Files) {
        self.files().keys().for_each(|name| OsStorage.remove(&self.raft.join(name)).unwrap());
        for (name, bytes) in files {
            let file = OsStorage.open(&self.raft.join(name), OpenMode::CreateNew).unwrap();
            file.write_at(Position(0), &[bytes]).unwrap();
        }
    }

    /// Flips one bit in every `step`th byte of `whole` that `is_chosen`, and checks the opened log each time.
    fn flip_each(
        &self,
        whole: &Files,
        step: usize,
        is_chosen: impl Fn(&str, usize) -> bool,
        check: impl Fn(&EngineLog),
    ) {
        let places = whole.iter().flat_map(|(name, bytes)| (0..bytes.len()).map(move |at| (name, at)));
        let chosen: Vec<_> = places.filter(|(name, at)| is_chosen(name, *at)).step_by(step).collect();
        assert!(chosen.len() > 20, "{chosen:?}");
        for (name, at) in chosen {
            println!("byte {at} of {name}");
            let mut flipped = whole.clone();
            flipped.get_mut(name).unwrap()[at] ^= 1 << (at % 8);
            self.set_files(&flipped);
            check(&self.open());
        }
    }
}

/// Writes entries `first..=last` with this term, each in a batch of its own.
fn write(log: &EngineLog, group: u64, (first, last): (u64, u64), term: u64) {
    for index in first..=last {
        let entries = vec![entry(index, term, b"entry")];
        let replica = (index == 1).then_some(ReplicaId(7));
        let hard_state = Some(hard_state(term, 7, first - 1));
        log.write(&[GroupWrite { replica, hard_state, ..append(group, entries) }], true).unwrap();
    }
}

/// Checks that `group` has the values and the end that it had `before`, and no wrong entry.
fn check(log: &EngineLog, group: u64, before: &GroupLog) -> GroupLog {
    let found = log.load(GroupId(group)).unwrap();
    assert_eq!((&found.hard_state, found.replica), (&before.hard_state, before.replica));
    let last = found.span.map(|span| span.last).or(found.damaged.as_ref().map(|(index, _)| *index));
    assert_eq!(last, before.span.map(|span| span.last));
    for index in found.span.into_iter().flat_map(|span| span.first.get()..=span.last.get()).map(RaftIndex) {
        assert_eq!(found.term(index), before.term(index), "entry {index}");
    }
    found
}

/// The newest file of an open log, and the end of its batches.
fn end_of(files: &Files) -> (String, usize) {
    let (name, bytes) = files.iter().rfind(|(name, _)| name.ends_with(".raftlog")).unwrap();
    (name.clone(), bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1)
}

/// A bit flipped in the header or the items of an old batch. The node gave up its whole raft log, although
/// checkpoints covered these entries.
#[test]
fn damage_before_a_summary_costs_no_vote_and_no_later_entry() {
    let dir = Directory::new(1);
    let log = dir.open();
    write(&log, 1, (1, 2), 1);
    write(&log, 2, (1, 5), 1);

    // If this batch is lost, the older entries 3 to 5 must not return.
    write(&log, 2, (3, 3), 2);
    write(&log, 3, (1, 3), 1);

    let (last_file, end) = end_of(&dir.files());
    log.confirm_entries().unwrap();
    write(&log, 3, (4, 4), 1);

    let before = [1, 2, 3].map(|group| log.load(GroupId(group)).unwrap());
    drop(log);
    let is_covered = |name: &str, at| (name, at) < (last_file.as_str(), end);
    dir.flip_each(&dir.files(), 7, is_covered, |log| {
        check(log, 1, &before[0]);
        check(log, 2, &before[1]);
        assert!(
            check(log, 3, &before[2]).term(RaftIndex(4)).is_some(),
            "the entry after the summary is there"
        );
    });
}

/// raft-engine cuts a damaged batch of its newest `.rewrite` file. The log then ended before its checkpoint.
#[test]
fn a_log_whose_rewritten_entries_are_lost_knows_its_end_and_continues_there() {
    let dir = Directory::new(1);
    let log = dir.open();
    for (round, entries) in [(1, 2), (3, 4)].into_iter().enumerate() {
        write(&log, 1, entries, 1);
        let first = 1 + 60 * u64::try_from(round).unwrap();
        write(&log, 2, (first, first + 59), 1);
        log.confirm_entries().unwrap();
        log.compact(GroupId(2), RaftIndex(first + 59)).unwrap();
        log.purge().unwrap();
    }

    let before = log.load(GroupId(1)).unwrap();
    drop(log);
    dir.flip_each(
        &dir.files(),
        5,
        |name, _| name.ends_with(".rewrite"),
        |log| {
            check(log, 1, &before);
            // Another summary must not hide the loss.
            log.confirm_entries().unwrap();
            check(log, 1, &before);
            write(log, 1, (5, 5), 1);
            assert_eq!(log.load(GroupId(1)).unwrap().span.map(|span| span.last), Some(RaftIndex(5)));
        },
    );
}

/// raft-engine cut the batch that had replaced entries 3 to 5. The old ones returned, and the summary had a commit
/// index that included them.
#[test]
fn replaced_entries_never_return() {
    let dir = Directory::new(1);
    let log = dir.open();
    for (first, entries, term) in [(1, (1, 5), 1), (61, (3, 5), 2)] {
        write(&log, 1, entries, term);
        write(&log, 2, (first, first + 59), 1);
        log.compact(GroupId(2), RaftIndex(first + 59)).unwrap();
        log.purge().unwrap();
    }

    log.confirm_entries().unwrap();
    let before = log.load(GroupId(1)).unwrap();
    drop(log);

    let is_rewritten = |name: &str, _| name.ends_with(".rewrite");
    dir.flip_each(&dir.files(), 5, is_rewritten, |log| match log.load(GroupId(1)) {
        Ok(_) => drop(check(log, 1, &before)),
        Err(error) => assert!(matches!(error, RaftLogError::Damaged { .. }), "{error}"),
    });
}

/// Each write of a batch must see the overwrites of those before it.
#[test]
fn several_overwrites_in_one_batch_are_no_damage() {
    let dir = Directory::new(1);
    let log = dir.open();
    write(&log, 1, (1, 5), 1);
    write(&log, 1, (4, 5), 2);
    let entries =
        |first: u64, term| append(1, (first..=5).map(|index| entry(index, term, b"entry")).collect());
    log.write(&[entries(3, 3), entries(5, 4)], true).unwrap();
    assert_eq!(log.load(GroupId(1)).unwrap().term(RaftIndex(4)), Some(Term(3)));
}

/// Without a summary, nothing shows which votes the damaged batch had.
#[test]
fn damage_after_the_last_summary_changes_nothing() {
    let dir = Directory::new(1);
    let log = dir.open();
    write(&log, 1, (1, 3), 1);
    log.confirm_entries().unwrap();
    write(&log, 1, (4, 30), 1);
    drop(log);

    let mut flipped = dir.files();
    *flipped.values_mut().nth_back(1).unwrap().last_mut().unwrap() ^= 1;
    dir.set_files(&flipped);
    assert!(matches!(dir.try_open(), Err(RaftLogError::Damaged { .. })));
    assert!(begin_after_damage(&dir.engine, &dir.raft, "a test").unwrap().is_empty());
    assert_eq!(dir.files(), flipped);
}

/// A client may store the raft log of another node as a record. If a kill tears the batch of that record, the
/// summary in it must not replace the state of this node.
#[test]
fn a_summary_inside_a_torn_record_proves_nothing() {
    let other = Directory::new(2);
    let dir = Directory::new(1);
    other.open().confirm_entries().unwrap();

    let record = other.files().into_values().next().unwrap();
    let log = dir.open();
    write(&log, 1, (1, 1), 1);

    let before = log.load(GroupId(1)).unwrap();
    log.write(&[append(1, vec![entry(2, 1, &record)])], true).unwrap();
    drop(log);

    let mut torn = dir.files();
    // The batches in the record have the same file number.
    let first = torn.get_mut("0000000000000001.raftlog").unwrap();
    first.truncate(first.len() - 4);
    torn.retain(|name, _| name.starts_with("0000000000000001."));
    dir.set_files(&torn);
    assert_eq!(dir.try_open().unwrap().load(GroupId(1)).unwrap(), before);
}
