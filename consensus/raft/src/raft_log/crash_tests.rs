//! Crashes of the simulated raft log: synced data survives, and unsynced data is lost from the end
//! only.

use std::path::Path;

use proptest::prelude::*;
use raft::eraftpb::Entry;
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_testkit::sized;
use tidelog_wire::ids::{GroupId, RaftIndex};

use super::tests::new_disk;
use super::*;

fn dir() -> &'static Path {
    Path::new("/data/raft")
}

fn open(disk: &SimDisk, options: SimLogOptions) -> Result<SimLog, RaftLogError> {
    SimLog::open(disk.storage(), dir(), options)
}

fn write(index: u64, bytes: usize) -> GroupWrite {
    let entry = Entry { index, term: 1, data: vec![7; bytes].into(), ..Entry::default() };
    GroupWrite { entries: vec![entry], ..GroupWrite::new(GroupId(1)) }
}

fn last(log: &SimLog) -> u64 {
    log.load(GroupId(1)).unwrap().span.map_or(0, |span| span.last.get())
}

/// Appends entries, and syncs those marked in `synced`. Returns the last durable one.
fn append_until_stopped(log: &SimLog, synced: &[bool], first: u64) -> u64 {
    let mut durable = 0;
    for (sync, index) in synced.iter().zip(first..) {
        if log.write(&[write(index, 700)], *sync).is_err() {
            break;
        }
        if *sync {
            durable = index;
        }
        if index % 5 == 0 && (log.compact(GroupId(1), RaftIndex(index / 2)).is_err() || log.purge().is_err())
        {
            break;
        }
    }
    durable
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(60, 300)))]

    /// A power cut at any point, with any outcome for unsynced data. All synced entries must
    /// survive without gaps. Everything that the log has after opening must survive a second power
    /// cut.
    #[test]
    fn a_power_cut_loses_only_what_was_not_synced(
        synced in prop::collection::vec(any::<bool>(), 1..40),
        stop in 1..120_u64,
        seed in any::<u64>(),
        process_only in any::<bool>(),
    ) {
        let options = SimLogOptions::rewriting_at(4096);
        let disk = new_disk();
        disk.stop_at(disk.changes() + stop);
        let durable = match open(&disk, options) {
            Ok(log) => append_until_stopped(&log, &synced, 1),
            Err(_) => 0,
        };
        disk.crash(if process_only { Crash::ProcessOnly } else { Crash::PowerCut { seed } });
        let shown = {
            let log = open(&disk, options).unwrap();
            prop_assert!(last(&log) >= durable, "entry {durable} was synced, the log ends at {}", last(&log));
            last(&log)
        };
        disk.crash(Crash::LoseUnsynced);
        prop_assert_eq!(last(&open(&disk, options).unwrap()), shown);
    }
}

/// A killed process leaves entries in the cache. They must be synced before they are used. The
/// simulator must detect a build without that sync.
#[test]
fn without_the_sync_of_the_recovered_tail_a_second_crash_takes_entries_back() {
    let disk = new_disk();
    let log = open(&disk, SimLogOptions::default()).unwrap();
    log.write(&[write(1, 10)], true).unwrap();
    // The process ends between the write and its sync.
    disk.stop_at(disk.changes() + 1);
    log.write(&[write(2, 10)], true).unwrap_err();
    drop(log);
    disk.crash(Crash::ProcessOnly);
    tidelog_engine::defects::play(Some(tidelog_engine::defects::Defect::SkipRecoveredTailSync));
    assert_eq!(last(&open(&disk, SimLogOptions::default()).unwrap()), 2);

    tidelog_engine::defects::play(None);
    disk.crash(Crash::LoseUnsynced);
    assert_eq!(last(&open(&disk, SimLogOptions::default()).unwrap()), 1);
}

#[test]
fn a_failed_sync_fences_the_log() {
    use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation};
    let disk = new_disk();
    let log = open(&disk, SimLogOptions::default()).unwrap();
    disk.inject(Fault::next(Operation::Sync, Failure::Io));
    assert!(log.write(&[write(1, 10)], true).is_err());
    assert!(log.write(&[write(1, 10)], true).is_err(), "nothing is written after a failed sync");
}

/// The same calls leave the same bytes.
#[test]
fn the_same_calls_leave_the_same_disk() {
    let run = || {
        let disk = new_disk();
        let log = open(&disk, SimLogOptions::rewriting_at(4096)).unwrap();
        append_until_stopped(&log, &[true, false, true, true, false, true], 1);
        (disk.trace(), disk.fingerprint())
    };
    assert_eq!(run(), run());
}
