//! What a node expects of its raft log when the disk fails. Each contract runs on raft-engine and on the log of the simulator,
//! over the same simulated disk. So the simulator cannot promise what a server does not keep.
//!
//! Not here: the contracts on a sound disk (`tidelog_consensus::raft_log`).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft::eraftpb::Entry;
use tidelog_consensus::raft_log::{
    EngineLogOptions, GroupWrite, RaftLog, RaftLogError, SimLog, SimLogOptions,
};
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, Recurrence, SimDisk};
use tidelog_engine::storage::{OpenMode, Position, Storage, create_dir_durably, read_whole, replace_file};
use tidelog_wire::ids::{GroupId, RaftIndex};
use tidelog_wire::lengths::wide;

use crate::raft_files::{self, RecordedLog};

const DIR: &str = "/data/raft";
const GROUP: GroupId = GroupId(1);
/// Several pages.
const ENTRY_BYTES: usize = 14_000;
const BLOCK_BYTES: usize = 4096;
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

struct OpenedLog {
    log: Arc<dyn RaftLog>,
    _files: Option<RecordedLog>,
}

impl Kind {
    const BOTH: [Self; 2] = [Self::Real, Self::Model];

    fn open(self, disk: &SimDisk) -> Result<OpenedLog, String> {
        Ok(match self {
            Self::Real => {
                let files = raft_files::open(&disk.storage(), Path::new(DIR), OPTIONS)
                    .map_err(|error| error.to_string())?;
                OpenedLog { log: files.log.clone(), _files: Some(files) }
            }
            Self::Model => {
                let log = SimLog::open(disk.storage(), Path::new(DIR), SimLogOptions::default())
                    .map_err(|error| error.to_string())?;
                OpenedLog { log: Arc::new(log), _files: None }
            }
        })
    }

    /// A log with three entries on a new disk.
    fn begin(self) -> (SimDisk, OpenedLog) {
        let disk = SimDisk::new(1);
        create_dir_durably(&disk, Path::new("/"), Path::new(DIR)).unwrap();
        let opened = self.open(&disk).unwrap();
        (1..=3).for_each(|index| opened.append(index).unwrap());
        (disk, opened)
    }

    /// The first file of the log.
    fn path(self) -> PathBuf {
        Path::new(DIR).join(match self {
            Self::Real => "0000000000000001.raftlog",
            Self::Model => "sim.log",
        })
    }

    fn bytes(self, disk: &SimDisk) -> Vec<u8> {
        read_whole(disk, &self.path(), u64::MAX).unwrap()
    }

    /// Where the data of an entry begins in that file.
    fn start_of(self, disk: &SimDisk, index: u8) -> u64 {
        wide(self.bytes(disk).windows(64).position(|found| found == [index; 64]).unwrap())
    }

    /// Makes a block in the middle of an entry unreadable. The model has its entries in memory, so it gets a mark.
    fn spoil(self, disk: &SimDisk, index: u8) {
        match self {
            Self::Real => {
                let middle = self.start_of(disk, index) + wide(ENTRY_BYTES / 2);
                disk.spoil(&self.path(), middle..middle + 1).unwrap();
            }
            Self::Model => {
                let mark = u64::from(index) | SimLog::UNREADABLE;
                replace_file(disk, &Path::new(DIR).join("entries-1-0"), &mark.to_le_bytes()).unwrap();
            }
        }
    }
}

impl OpenedLog {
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
        disk.inject(Fault { lasting: Recurrence::Always, ..Fault::next(Operation::Read, Failure::Io) });
        assert!(kind.open(&disk).is_err(), "{kind:?}");

        disk.clear_faults();
        assert_eq!(kind.open(&disk).unwrap().last(), 3, "{kind:?}");
    }
}

/// Regression: the model cut its file at a flipped bit, and so lost acknowledged entries without a word.
#[test]
fn a_start_reports_a_flipped_bit_before_two_synced_writes_and_cuts_nothing() {
    for kind in Kind::BOTH {
        // In the bytes before the first entry, in its data, and behind it.
        for distance in [-24, -1, 100, 14_001] {
            let (disk, opened) = kind.begin();
            opened.append(4).unwrap();
            opened.kill();
            let position = kind.start_of(&disk, 1).checked_add_signed(distance).unwrap();
            disk.flip_bit(&kind.path(), Position(position), 0).unwrap();

            let report = match kind.open(&disk) {
                Ok(opened) => opened.log.load(GROUP).unwrap().damaged.map(|(_, error)| error),
                Err(error) => Some(error),
            };
            assert!(report.is_some_and(|report| report.contains("E1102")), "{kind:?}, {distance}");
            assert!(kind.start_of(&disk, 4) > position, "{kind:?}, {distance}");
        }
    }
}

/// Each block in turn, also those of the last write, which may have been acknowledged.
#[test]
fn a_start_takes_no_bad_block_for_a_torn_tail_or_for_lost_data() {
    for kind in Kind::BOTH {
        for position in (0..3 * ENTRY_BYTES).step_by(BLOCK_BYTES) {
            let (disk, opened) = kind.begin();
            opened.kill();
            let block: Vec<u8> = kind.bytes(&disk).into_iter().skip(position).take(BLOCK_BYTES).collect();
            disk.spoil(&kind.path(), wide(position)..wide(position + 1)).unwrap();

            match kind.open(&disk) {
                Ok(opened) => {
                    let loaded = opened.log.load(GROUP).unwrap();
                    assert_eq!(loaded.span.unwrap().last, RaftIndex(3), "{kind:?}, {position}");
                    loaded.check_readable_after(RaftIndex::ZERO).unwrap_err();
                }
                Err(error) => assert!(error.contains("E1109"), "{kind:?}, {position}: {error}"),
            }

            // The error passes.
            let file = disk.open(&kind.path(), OpenMode::ReadWrite).unwrap();
            if block.len() < BLOCK_BYTES {
                file.truncate(wide(position)).unwrap();
            }
            file.write_at(Position(wide(position)), &[&block]).unwrap();
            assert_eq!(kind.open(&disk).unwrap().last(), 3, "{kind:?}, {position}");
        }
    }
}

/// Regression: raft-engine read ahead into the block, and the node did not start. The model allocates no such space.
#[test]
fn a_bad_block_behind_the_end_of_the_log_costs_nothing() {
    let (disk, opened) = Kind::Real.begin();
    opened.kill();
    let unused = Kind::Real.start_of(&disk, 3) + wide(ENTRY_BYTES + BLOCK_BYTES);
    assert!(unused < wide(Kind::Real.bytes(&disk).len()));
    disk.spoil(&Kind::Real.path(), unused..unused + 1).unwrap();
    assert_eq!(Kind::Real.open(&disk).unwrap().last(), 3);
}

/// Regression: a bad block in an entry prevented the start, although a repair needs only that entry.
#[test]
fn a_log_opens_with_an_unreadable_entry_and_gets_rid_of_the_block_after_the_repair() {
    let (disk, opened) = Kind::Real.begin();
    opened.kill();
    Kind::Real.spoil(&disk, 2);
    let opened = Kind::Real.open(&disk).unwrap();
    opened.log.purge().unwrap();
    assert_eq!(opened.log.load(GROUP).unwrap().damaged.map(|(index, _)| index), Some(RaftIndex(2)));

    (2..=3).for_each(|index| opened.append(index).unwrap());
    opened.log.purge().unwrap();
    opened.kill();
    disk.crash(Crash::LoseUnsynced);
    assert!(disk.files().iter().all(|path| read_whole(&disk, path, u64::MAX).is_ok()));
    assert_eq!(Kind::Real.open(&disk).unwrap().last(), 3);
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
