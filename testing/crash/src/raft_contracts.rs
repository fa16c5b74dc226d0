//! What a node expects of its raft log when the disk fails. Each contract runs on raft-engine and on the log of the simulator,
//! over the same simulated disk. So the simulator cannot promise what a server does not keep.
//!
//! Not here: the contracts on a sound disk (`tidelog_consensus::raft_log`).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use raft::eraftpb::Entry;
use tidelog_consensus::raft_log::{
    EngineLogOptions, GroupWrite, RaftLog, RaftLogError, SimLog, SimLogOptions,
};
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Lasting, Operation, SimDisk};
use tidelog_engine::storage::{create_dir_durably, read_whole, replace_file};
use tidelog_wire::ids::{GroupId, RaftIndex};
use tidelog_wire::lengths::wide;

use crate::raft_files::{self, RecordedLog};

const DIR: &str = "/data/raft";
const GROUP: GroupId = GroupId(1);
/// Several pages.
const ENTRY_BYTES: usize = 14_000;
const OPTIONS: EngineLogOptions = EngineLogOptions {
    file_bytes: 64 << 10,
    purge_bytes: 1 << 20,
    prefill_bytes: 0,
    recovery_threads: 1,
    secret: Some(1),
};

#[derive(Clone, Copy, Debug)]
enum Kind {
    Real,
    Model,
}

struct Opened {
    log: Arc<dyn RaftLog>,
    _files: Option<RecordedLog>,
}

impl Kind {
    const BOTH: [Self; 2] = [Self::Real, Self::Model];

    fn open(self, disk: &SimDisk) -> Option<Opened> {
        Some(match self {
            Self::Real => {
                let files = raft_files::open(&disk.storage(), Path::new(DIR), OPTIONS).ok()?;
                Opened { log: files.log.clone(), _files: Some(files) }
            }
            Self::Model => {
                let log = SimLog::open(disk.storage(), Path::new(DIR), SimLogOptions::default()).ok()?;
                Opened { log: Arc::new(log), _files: None }
            }
        })
    }

    /// A log with three entries on a new disk.
    fn begin(self) -> (SimDisk, Opened) {
        let disk = SimDisk::new(1);
        create_dir_durably(&disk, Path::new("/"), Path::new(DIR)).unwrap();
        let opened = self.open(&disk).unwrap();
        (1..=3).for_each(|index| opened.append(index).unwrap());
        (disk, opened)
    }

    /// Makes a block in the middle of an entry unreadable. The model has its entries in memory, so it gets a mark.
    fn spoil(self, disk: &SimDisk, index: u8) {
        match self {
            Self::Real => {
                let path = Path::new(DIR).join("0000000000000001.raftlog");
                let bytes = read_whole(disk, &path, u64::MAX).unwrap();
                let start = bytes.windows(64).position(|found| found == [index; 64]).unwrap();
                let middle = wide(start + ENTRY_BYTES / 2);
                disk.spoil(&path, middle..middle + 1).unwrap();
            }
            Self::Model => {
                let mark = u64::from(index) | SimLog::UNREADABLE;
                replace_file(disk, &Path::new(DIR).join("entries-1-0"), &mark.to_le_bytes()).unwrap();
            }
        }
    }
}

impl Opened {
    fn append(&self, index: u8) -> Result<(), RaftLogError> {
        let entry =
            Entry { index: index.into(), term: 1, data: vec![index; ENTRY_BYTES].into(), ..Entry::default() };
        self.log.write(&[GroupWrite { entries: vec![entry], ..GroupWrite::new(GROUP) }], true)
    }

    /// Ends the process. raft-engine would sync its files if it were dropped.
    fn kill(self) {
        Box::leak(Box::new(self.log));
    }

    /// The last index of a log that has all entries from 1 on, unchanged.
    fn last(&self) -> u8 {
        let loaded = self.log.load(GROUP).unwrap();
        assert_eq!(loaded.damaged, None);
        let last = loaded.span.unwrap().last.get();
        let entries = self.log.entries(GROUP, RaftIndex(1), RaftIndex(last + 1), u64::MAX).unwrap();
        assert!((1..).zip(&entries).all(|(index, entry)| entry.data == vec![index; ENTRY_BYTES]));
        u8::try_from(entries.len()).unwrap()
    }
}

/// Regression: the model wrote its tail again at a start, and raft-engine did not. After a failed sync and a restart, a server
/// acknowledged entries behind a hole, and lost them in the next power cut.
#[test]
fn what_a_start_has_found_or_acknowledged_survives_the_next_power_cut() {
    for kind in Kind::BOTH {
        for crash in [Crash::FailedSyncs, Crash::ProcessOnly, Crash::PowerCut { seed: 7 }] {
            for operations in 0..12 {
                let (disk, opened) = kind.begin();
                disk.stop_at(disk.changes() + operations);
                // raft-engine panics at a failed sync.
                let is_acknowledged = |index: &u8| {
                    catch_unwind(AssertUnwindSafe(|| opened.append(*index).is_ok())).unwrap_or(false)
                };
                let acknowledged = (4..=7).take_while(is_acknowledged).last().unwrap_or(3);
                opened.kill();
                disk.crash(crash);

                let opened = kind.open(&disk).unwrap();
                let found = opened.last();
                assert!(found >= acknowledged, "{kind:?}, {crash:?} after {operations}");
                opened.append(found + 1).unwrap();
                opened.kill();
                disk.crash(Crash::LoseUnsynced);

                assert_eq!(
                    kind.open(&disk).unwrap().last(),
                    found + 1,
                    "{kind:?}, {crash:?} after {operations}"
                );
            }
        }
    }
}

#[test]
fn a_start_that_cannot_read_fails_and_cuts_nothing() {
    for kind in Kind::BOTH {
        let (disk, opened) = kind.begin();
        drop(opened);
        disk.inject(Fault { lasting: Lasting::Always, ..Fault::next(Operation::Read, Failure::Io) });
        assert!(kind.open(&disk).is_none(), "{kind:?}");

        disk.clear_faults();
        assert_eq!(kind.open(&disk).unwrap().last(), 3, "{kind:?}");
    }
}

#[test]
fn an_unreadable_entry_is_damaged_but_not_lost_and_a_write_replaces_it() {
    for kind in Kind::BOTH {
        let (disk, opened) = kind.begin();
        kind.spoil(&disk, 2);

        let read = opened.log.entries(GROUP, RaftIndex(2), RaftIndex(3), 0);
        assert!(matches!(read, Err(RaftLogError::Io { .. })), "{kind:?}");
        let loaded = opened.log.load(GROUP).unwrap();
        assert_eq!(loaded.damaged.as_ref().map(|(index, _)| index.get()), Some(2), "{kind:?}");
        loaded.check_readable_after(RaftIndex(1)).unwrap_err();
        loaded.check_readable_after(RaftIndex(2)).unwrap();

        (2..=3).for_each(|index| opened.append(index).unwrap());
        assert_eq!(opened.last(), 3, "{kind:?}");
    }
}

#[test]
fn a_write_to_a_full_disk_changes_nothing_and_may_be_repeated() {
    for kind in Kind::BOTH {
        let (disk, opened) = kind.begin();
        disk.set_free_bytes(100);
        let refused = (4..=20).find_map(|index| Some((index, opened.append(index).err()?)));
        let (index, error) = refused.unwrap();
        assert!(matches!(error, RaftLogError::Full { .. }), "{kind:?}: {error}");
        assert_eq!(opened.last(), index - 1, "{kind:?}");

        disk.set_free_bytes(1 << 30);
        opened.append(index).unwrap();
        opened.kill();
        disk.crash(Crash::LoseUnsynced);
        assert_eq!(kind.open(&disk).unwrap().last(), index, "{kind:?}");
    }
}
