//! Embedded logs on a full disk, and the disk reserve.

use std::sync::Arc;

use tidelog_engine::directory::Options;
use tidelog_engine::embedded::{EmbeddedError, Engine, LogConfig};
use tidelog_engine::log::AppendError;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_wire::ids::{LogId, Offset, Partition, TimestampMs};

use crate::world::{CONFIG, LOG, batch, data, embedded_engine, formatted, read_all, read_file, segment_path};

const NOW: TimestampMs = TimestampMs(5);

/// On a full disk appends fail, reads and trims continue, and appends resume without intervention.
#[test]
fn a_full_disk_refuses_writes_and_resumes_by_itself() {
    let disk = formatted(7);
    disk.set_free_bytes(20 << 20);
    let reserve = 8 << 20;
    let options = Options { reserve_bytes: reserve, ..Options::new(NOW) };
    let engine = Engine::open(disk.storage(), data(), options).unwrap();
    assert!(engine.disk_space().reserve_held);

    let (log, _) = engine.open_log(LOG, CONFIG).unwrap();
    let mut acknowledged: usize = 0;
    let refused = loop {
        match log.append_durable(&batch(1, 1, 500_000), NOW) {
            Ok(_) => acknowledged += 1,
            Err(error) => break error,
        }
        assert!(acknowledged < 100);
    };

    assert!(matches!(refused, EmbeddedError::Append(AppendError::DiskFull { .. })), "{refused}");
    assert!(engine.disk_space().refuses_writes);
    assert_eq!(read_all(&log.reader(), Offset(0)).unwrap().len(), acknowledged);
    log.trim(Offset(2)).unwrap();
    disk.set_free_bytes(100 << 20);
    log.append_durable(&batch(2, 1, 10), NOW).unwrap();
    assert!(engine.disk_space().reserve_held, "allocated again");
}

/// Regression: once there was free space, the next append first allocated and synced a new reserve.
/// Concurrent appends waited too.
#[test]
fn an_append_does_not_pay_for_the_reserve() {
    let disk = formatted(7);
    disk.set_free_bytes(20 << 20);
    let engine = with_reserve(&disk);
    let (log, _) = engine.open_log(LOG, CONFIG).unwrap();
    let reserve = data().join("reserve");
    let held = || disk.files().contains(&reserve);

    // The last append that fits uses the reserve.
    while log.append_durable(&batch(1, 1, 900_000), NOW).is_ok() {}
    assert!(!held());
    disk.set_free_bytes(100 << 20);
    disk.note_calls();
    log.append_durable(&batch(2, 1, 10), NOW).unwrap();
    assert!(disk.calls().iter().all(|call| call.path != reserve), "the append does not touch the reserve");

    log.idle().unwrap();
    assert!(held(), "allocated by the idle call");
    assert!(!engine.disk_space().refuses_writes);
}

/// Regression: after a restart an existing complete reserve was ignored. Unless there was free
/// space for two reserves, the node refused appends, and on a full disk it had no reserve to
/// release.
#[test]
fn the_reserve_of_an_earlier_run_is_reused_without_free_space() {
    let disk = formatted(7);
    let open = || {
        let options = Options { reserve_bytes: 8 << 20, ..Options::new(NOW) };
        Engine::open(disk.storage(), data(), options).unwrap()
    };
    assert!(open().disk_space().reserve_held);
    disk.set_free_bytes(2 << 20);
    let space = open().disk_space();
    assert!(space.reserve_held && !space.refuses_writes, "{space:?}");
}

/// Regression: a program was started with another size of the reserve, as after a change of its
/// `Retention`. The existing reserve did not count. Without space for a second one, appends were
/// refused.
#[test]
fn a_reserve_of_another_size_counts_until_there_is_free_space() {
    let disk = formatted(7);
    let open = |reserve_bytes| {
        let options = Options { reserve_bytes, ..Options::new(NOW) };
        Engine::open(disk.storage(), data(), options).unwrap()
    };
    assert!(open(8 << 20).disk_space().reserve_held);

    disk.set_free_bytes(2 << 20);
    let space = open(4 << 20).disk_space();
    assert!(space.reserve_held && !space.refuses_writes, "{space:?}");
    disk.set_free_bytes(100 << 20);
    assert!(open(4 << 20).disk_space().reserve_held);
    assert_eq!(read_file(&disk, &data().join("reserve")).len(), 4 << 20);
}

fn with_reserve(disk: &SimDisk) -> Arc<Engine> {
    let options = Options { reserve_bytes: 4 << 20, ..Options::new(NOW) };
    Engine::open(disk.storage(), data(), options).unwrap()
}

/// Regression: on a full disk an append got the reserve, and the same commit preallocated zeros in
/// it. Other logs appended up to 1 MiB each before they checked the disk. Nothing was left of the
/// reserve for the checkpoint of the trim that should free space.
#[test]
fn the_reserve_is_not_filled_with_zeros_nor_by_logs_that_have_not_asked() {
    let disk = formatted(7);
    disk.set_free_bytes(100 << 20);
    let engine = with_reserve(&disk);
    let config = LogConfig { segment_bytes: 64 << 20, ..CONFIG };
    let (log, _) = engine.open_log(LOG, config).unwrap();
    let (other, _) = engine.open_log(LogId { partition: Partition(4), ..LOG }, config).unwrap();
    log.append_durable(&batch(1, 1, 500_000), NOW).unwrap();
    other.append_durable(&batch(1, 1, 10), NOW).unwrap();
    disk.set_free_bytes(0);
    while engine.disk_space().reserve_held {
        log.append_durable(&batch(2, 1, 500_000), NOW).unwrap();
    }

    let free = engine.disk_space().free_bytes;
    assert!(free > 3 << 20, "{free} bytes are left of the reserve");
    let refused = other.append(&batch(2, 1, 10), NOW);
    assert!(matches!(refused, Err(EmbeddedError::Append(AppendError::DiskFull { .. }))), "{refused:?}");
    log.trim(Offset(1)).unwrap();
}

/// Regression: a full disk truncated the file, but the engine still assumed that the preallocated
/// zeros existed. Until the frames had passed their old end, each sync also wrote a new length.
#[test]
fn after_a_full_disk_zeros_are_written_ahead_again() {
    let disk = formatted(7);
    let engine = embedded_engine(&disk);
    let config = LogConfig { segment_bytes: 64 << 20, ..CONFIG };
    let (log, _) = engine.open_log(LOG, config).unwrap();
    log.append_durable(&batch(1, 1, 400_000), NOW).unwrap();
    disk.set_free_bytes(0);

    let many: Vec<_> = (2..5).map(|number| batch(number, 1, 200_000)).collect();
    assert!(matches!(log.append_many(&many, NOW).unwrap_err().error, AppendError::DiskFull { .. }));
    disk.set_free_bytes(100 << 20);
    log.append_durable(&batch(5, 1, 10), NOW).unwrap();
    let len = read_file(&disk, &segment_path(0)).len();
    assert!(len > 700_000, "{len} bytes, zeros and all");
}
