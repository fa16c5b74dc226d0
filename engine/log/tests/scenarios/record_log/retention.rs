//! What a log keeps, and what it occupies on the disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tidelog_engine::directory::{Clock, Options};
use tidelog_engine::embedded::Engine;
use tidelog_engine::embedded::ids::TimestampMs;
use tidelog_engine::storage::Position;
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, Recurrence, SimDisk};
use tidelog_engine::{Error, Log, Retention};

use super::{open_in, values};
use crate::world::{LOG, data, embedded_engine, formatted, log_files, options, segment_path};

/// Bytes of the log's files, with the zeros ahead of the last frame.
fn disk_bytes(disk: &SimDisk) -> u64 {
    log_files(disk).iter().map(|(_, content)| u64::try_from(content.0.len()).unwrap()).sum()
}

/// A log that keeps a megabyte always has the newest megabyte, and never occupies more than one and
/// a half.
#[test]
fn a_log_keeps_the_newest_bytes_and_little_more() {
    const KEPT: u64 = 1_000_000;
    let disk = formatted(7);
    let mut log = open_in(&embedded_engine(&disk), Retention::Bytes(KEPT));
    for number in 0..600_u64 {
        log.append(vec![format!("{number:01000}"); 10]).unwrap();
        assert!(disk_bytes(&disk) <= KEPT * 3 / 2 + 11_000, "{} bytes after {number}", disk_bytes(&disk));
        if number >= 100 {
            assert!(log.bytes() >= KEPT, "{} bytes after {number}", log.bytes());
            assert!(log.start() <= log.end() - 970, "{}..{}", log.start(), log.end());
        }
        if number % 150 == 149 {
            drop(log);
            disk.crash(Crash::LoseUnsynced);
            log = open_in(&embedded_engine(&disk), Retention::Bytes(KEPT));
        }
    }

    assert_eq!(
        log.read(log.start()).map(Result::unwrap).count(),
        usize::try_from(log.end() - log.start()).unwrap()
    );

    // The next program keeps less.
    drop(log);
    let log = open_in(&embedded_engine(&disk), Retention::Bytes(300_000));
    assert!((300_000..600_000).contains(&log.bytes()), "{} bytes", log.bytes());
}

/// Nothing is removed from a log that keeps all.
#[test]
fn a_log_that_keeps_all_is_trimmed_by_hand_only() {
    let disk = formatted(7);
    let log = open_in(&embedded_engine(&disk), Retention::All);
    for _ in 0..50 {
        log.append([vec![b'x'; 1_000]]).unwrap();
    }
    assert_eq!((log.start(), log.end()), (0, 50));
    log.trim(50).unwrap();
    assert_eq!((log.start(), log.end(), log.read(50).count()), (50, 50, 0));
    assert!(log.bytes() < 100);
}

/// Old records could not be removed. The append says so, appends nothing, and works once the disk
/// does.
#[test]
fn an_append_that_cannot_remove_old_records_appends_nothing() {
    let disk = formatted(7);
    let log = open_in(&embedded_engine(&disk), Retention::Bytes(1));
    let append = || log.append([vec![b'x'; 50_000]]);
    append().unwrap();
    append().unwrap();
    disk.inject(Fault {
        lasting: Recurrence::Always,
        ..Fault::next(Operation::Create, Failure::Io).on_path("checkpoints")
    });

    let mut appended = 2;
    let mut refused = 0;
    for _ in 0..6 {
        match append() {
            Ok(_) => appended += 1,
            Err(Error::Refused(_)) => refused += 1,
            Err(error) => panic!("{error}"),
        }
    }

    assert!(refused > 0);
    assert_eq!(log.end(), appended);
    disk.clear_faults();
    append().unwrap();
    assert!(log.start() > 0);
}

/// Regression: while old records could not be removed, the log could not even be opened for reading.
#[test]
fn a_log_whose_old_records_cannot_be_removed_can_be_read() {
    let disk = formatted(7);
    let log = open_in(&embedded_engine(&disk), Retention::Bytes(1_000_000));
    for _ in 0..9 {
        log.append([vec![b'x'; 100_000]]).unwrap();
    }

    drop(log);
    disk.inject(Fault {
        lasting: Recurrence::Always,
        ..Fault::next(Operation::Create, Failure::Io).on_path("checkpoints")
    });

    let log = open_in(&embedded_engine(&disk), Retention::Bytes(1));
    assert_eq!(log.read(0).map(Result::unwrap).count(), 9);
    assert!(matches!(log.append(["new"]), Err(Error::Refused(_))));
    disk.clear_faults();
    assert_eq!(log.append(["new"]).unwrap(), 9);
    assert!(log.start() > 0);
}

/// Shows the milliseconds that it was set to.
#[derive(Debug, Default)]
struct SetClock(AtomicI64);

impl Clock for SetClock {
    fn now(&self) -> Duration {
        Duration::from_micros(1_000 * u64::try_from(self.0.load(Ordering::SeqCst)).unwrap())
    }

    fn wall(&self) -> TimestampMs {
        TimestampMs(self.0.load(Ordering::SeqCst))
    }
}

impl SetClock {
    fn set(&self, minute: i64) {
        self.0.store(60_000 * minute, Ordering::SeqCst);
    }
}

const HOUR: Duration = Duration::from_secs(3_600);

fn keeping_an_hour(disk: &SimDisk, clock: &Arc<SetClock>) -> Log {
    keeping(disk, clock, Retention::Age(HOUR))
}

fn keeping(disk: &SimDisk, clock: &Arc<SetClock>, retention: Retention) -> Log {
    let lent: Arc<dyn Clock> = Arc::<SetClock>::clone(clock);
    let engine = Engine::open(disk.storage(), data(), Options { clock: Some(lent), ..options() }).unwrap();
    Log::open_in(&engine, LOG, retention).unwrap()
}

#[test]
fn the_strictest_of_several_limits_decides_also_without_appends() {
    let disk = formatted(7);
    let clock = Arc::new(SetClock::default());
    let retention = Retention::Several { age: Some(HOUR), bytes: Some(1_000_000), records: Some(80) };
    let log = keeping(&disk, &clock, retention);
    for _ in 0..200 {
        log.append(["small"]).unwrap();
    }

    assert!((80..=101).contains(&(log.end() - log.start())), "the number: from {}", log.start());
    for _ in 0..40 {
        log.append([vec![b'x'; 100_000]]).unwrap();
    }
    assert!((1_000_000..1_500_000).contains(&log.bytes()), "the size: {} bytes", log.bytes());

    clock.set(59);
    log.expire().unwrap();
    assert!(log.bytes() >= 1_000_000);
    clock.set(75);
    log.expire().unwrap();
    assert_eq!((log.start(), log.end()), (240, 240), "the age");
}

/// A log that keeps an hour has every record of the last hour, and none that is older than an hour
/// and a quarter, however little is appended.
#[test]
fn a_log_keeps_records_up_to_an_age() {
    let disk = formatted(7);
    let clock = Arc::new(SetClock::default());
    let log = keeping_an_hour(&disk, &clock);
    for minute in 0..300_i64 {
        clock.set(minute);
        log.append([minute.to_string()]).unwrap();
        let oldest: i64 = values(&log, log.start())[0].1.parse().unwrap();
        assert!(oldest <= (minute - 60).max(0), "{oldest} at {minute}");
        assert!(oldest >= minute - 75, "{oldest} at {minute}");
    }

    // After a day without appends everything is old.
    clock.set(2_000);
    log.append(["the only one"]).unwrap();
    assert_eq!(values(&log, log.start()), [(300, "the only one".to_owned())]);
    drop(log);
    let log = keeping_an_hour(&disk, &clock);
    assert_eq!((log.start(), log.end()), (300, 301));
}

/// Regression: the header of one segment was damaged. The age of the segment before it was unknown
/// then, and it was kept forever, together with all later ones.
#[test]
fn a_damaged_header_does_not_stop_the_removal_of_old_records() {
    let disk = formatted(7);
    let clock = Arc::new(SetClock::default());
    let log = keeping_an_hour(&disk, &clock);
    for number in 0..30 {
        clock.set(10 * number);
        log.append([number.to_string()]).unwrap();
        if number == 2 {
            disk.flip_bit(&segment_path(1), Position(56), 1).unwrap();
        }
    }
    assert!(log.start() > 15, "{}", log.start());
}

/// Regression: a group got the time at which its first record was requested from the program. If the
/// program was slow, the next append took the group for old and removed it.
#[test]
fn the_age_of_a_group_begins_with_its_append() {
    let disk = formatted(7);
    let clock = Arc::new(SetClock::default());
    let log = keeping_an_hour(&disk, &clock);
    let slow = std::iter::once_with(|| {
        clock.set(200);
        "slow"
    });
    log.append(slow).unwrap();
    clock.set(201);
    log.append(["next"]).unwrap();
    assert_eq!((log.start(), log.end()), (0, 2));
}

/// Regression: the newest segment was unreadable for the moment, and everything before it was old.
/// The log could not be opened, because its records could not be removed.
#[test]
fn nothing_is_removed_from_a_log_with_an_unreadable_end() {
    let disk = formatted(7);
    let clock = Arc::new(SetClock::default());
    let log = keeping_an_hour(&disk, &clock);
    for minute in [0, 10] {
        clock.set(minute);
        log.append([minute.to_string()]).unwrap();
    }

    drop(log);
    clock.set(2_000);
    let newest = segment_path(1);
    disk.inject(Fault {
        lasting: Recurrence::Always,
        ..Fault::next(Operation::Open, Failure::Io).on_path(newest.to_str().unwrap())
    });

    let log = keeping_an_hour(&disk, &clock);
    assert_eq!(values(&log, 0), [(0, "0".to_owned())]);
    assert!(matches!(log.append(["new"]), Err(Error::Refused(_))));
}

/// A log that keeps 80 records always has them, and never more than a quarter above, whatever their size.
#[test]
fn a_log_keeps_the_newest_records_and_little_more() {
    let disk = formatted(7);
    let mut log = open_in(&embedded_engine(&disk), Retention::Records(80));
    for number in 0..400_u64 {
        log.append([number.to_string()]).unwrap();
        let kept = log.end() - log.start();
        assert!((80.min(number + 1)..=101).contains(&kept), "{kept} records after {number}");
        if number % 90 == 89 {
            drop(log);
            disk.crash(Crash::LoseUnsynced);
            log = open_in(&embedded_engine(&disk), Retention::Records(80));
        }
    }
    assert_eq!(values(&log, 399), [(399, "399".to_owned())]);
}

/// Regression: the age of a segment was that of the next one. So records that came before a pause lived
/// longer by the length of the pause.
#[test]
fn records_before_a_pause_expire_by_their_own_age() {
    let disk = formatted(7);
    let clock = Arc::new(SetClock::default());
    let log = keeping_an_hour(&disk, &clock);
    log.append(["before"]).unwrap();
    clock.set(50);
    log.append(["after"]).unwrap();
    clock.set(70);
    log.append(["later"]).unwrap();
    assert_eq!(log.start(), 1);
}
