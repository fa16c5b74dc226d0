//! Readers and followers, while the log is trimmed, damaged and closed.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_core::Stream as _;
use tidelog_engine::embedded::ids::{LogId, Partition, TimestampMs};
use tidelog_engine::log::ReadError;
use tidelog_engine::storage::Position;
use tidelog_engine::{Error, Log, Retention};
use tidelog_testkit::eventually;

use super::{open, open_in, values};
use crate::concurrency::watched_embedded;
use crate::world::{LOG, batch, embedded_engine, formatted, segment_path};

/// A follower gets records in order as they are appended, from any offset on.
#[test]
fn a_follower_gets_each_record_once() {
    let log = open(&formatted(7));
    log.append(["0", "1"]).unwrap();
    let seen = std::thread::scope(|scope| {
        let follower = scope.spawn(|| {
            let records = log.follow(1).take(60).map(Result::unwrap);
            records.map(|record| (record.offset, record.value.to_vec())).collect::<Vec<_>>()
        });
        for number in 2..61 {
            log.append([number.to_string()]).unwrap();
        }
        follower.join().unwrap()
    });
    let expected: Vec<_> = (1..61_u64).map(|number| (number, number.to_string().into_bytes())).collect();
    assert_eq!(seen, expected);
}

/// Followers that wait when the log is dropped end, and do not keep the directory open.
#[test]
fn followers_end_when_the_log_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let log = Log::open(dir.path(), Retention::All).unwrap();
    let waiting = Arc::new(AtomicUsize::new(0));
    let followers: Vec<_> = (0..4)
        .map(|_| {
            let mut records = log.follow(0);
            let waiting = Arc::clone(&waiting);
            std::thread::spawn(move || {
                waiting.fetch_add(1, Ordering::SeqCst);
                records.next().is_none()
            })
        })
        .collect();

    let mut late = log.follow(0);
    eventually("all followers have started", || waiting.load(Ordering::SeqCst) >= 4);
    drop(log);
    assert!(followers.into_iter().all(|follower| follower.join().unwrap()));
    assert!(matches!(late.try_next(), Err(Error::Closed)));
    assert!(late.next().is_none());
    Log::open(dir.path(), Retention::All).unwrap();
}

/// A reader that has not seen everything when the log is closed says so.
#[test]
fn a_reader_of_a_closed_log_does_not_end_in_silence() {
    let log = open(&formatted(7));
    log.append(["paid"]).unwrap();
    let mut records = log.read(0);
    drop(log);
    assert!(matches!(records.next(), Some(Err(Error::Closed))));
    assert!(records.next().is_none());
}

/// Regression: a follower that had not read everything when the log was closed ended like one that
/// had. Its program took the rest for processed.
#[test]
fn a_follower_that_is_behind_when_the_log_is_closed_says_so() {
    let log = open(&formatted(7));
    log.append(["paid", "sent"]).unwrap();
    let mut behind = log.follow(1);
    let mut done = log.follow(2);
    drop(log);
    assert!(matches!(behind.next(), Some(Err(Error::Closed))));
    assert!(behind.next().is_none() && done.next().is_none());
}

/// Regression: a follower was reading when the log was dropped, and held the log for a moment
/// longer. The program could not open it again.
#[test]
fn a_log_can_be_opened_again_at_once_although_a_follower_reads() {
    let disk = formatted(7);
    let (engine, moments) = watched_embedded(&disk);
    let log = open_in(&engine, Retention::All);
    log.append(["paid"]).unwrap();

    let reading = Arc::new(AtomicUsize::new(0));
    let begun = Arc::clone(&reading);
    *moments.at_open.lock().unwrap() = Some(Box::new(move || {
        begun.store(1, Ordering::SeqCst);
        // The other thread drops the log now.
        for _ in 0..10_000 {
            std::thread::yield_now();
        }
    }));

    let mut records = log.follow(0);
    let follower = std::thread::spawn(move || records.next().unwrap().unwrap().offset);
    // A pause would miss the moment.
    while reading.load(Ordering::SeqCst) == 0 && !follower.is_finished() {
        std::thread::yield_now();
    }

    drop(log);
    let log = open_in(&engine, Retention::All);
    assert_eq!((follower.join().unwrap(), log.end()), (0, 1));
}

/// Regression: a reader also returned records that were appended after it was created, if they were
/// read together with earlier ones.
#[test]
fn a_reader_ends_where_the_log_ended_when_it_was_created() {
    let log = open(&formatted(7));
    log.append(["0", "1"]).unwrap();
    let records = log.read(0);
    log.append(["2"]).unwrap();
    assert_eq!(records.map(|record| record.unwrap().offset).collect::<Vec<_>>(), [0, 1]);
}

/// The records that a follower was to read next are removed. It hears so once and goes on at the
/// oldest.
#[test]
fn a_follower_hears_once_that_records_were_removed() {
    let log = open(&formatted(7));
    let mut records = log.follow(0);
    assert!(records.try_next().unwrap().is_none());
    for number in 0..10 {
        log.append([number.to_string()]).unwrap();
    }

    log.trim(7).unwrap();
    assert!(matches!(records.next(), Some(Err(Error::Trimmed { start: 7 }))));
    let rest: Vec<_> = records.take(3).map(|record| record.unwrap().offset).collect();
    assert_eq!(rest, [7, 8, 9]);
    assert!(matches!(log.read(2).next(), Some(Err(Error::Trimmed { start: 7 }))));
    assert_eq!(log.read(2).filter_map(Result::ok).count(), 3);
}

/// A follower that waits behind the end of a log that is trimmed to its end goes on waiting, and
/// then reads on.
#[test]
fn a_follower_outlasts_the_removal_of_all_records() {
    let log = open(&formatted(7));
    log.append(["0", "1"]).unwrap();
    let next = std::thread::scope(|scope| {
        let follower = scope.spawn(|| log.follow(2).next().unwrap().unwrap().offset);
        log.trim(2).unwrap();
        log.append(["2"]).unwrap();
        follower.join().unwrap()
    });
    assert_eq!((next, log.start()), (2, 2));
}

/// An offset that the log never reached is an error, not an endless wait: the caller may have
/// opened the wrong log.
#[test]
fn an_offset_above_the_end_is_an_error() {
    let log = open(&formatted(7));
    log.append(["0"]).unwrap();
    for mut records in [log.read(5), log.follow(5)] {
        assert!(matches!(records.next(), Some(Err(Error::Read(ReadError::OutOfRange { .. })))));
        assert!(records.next().is_none());
    }
    assert!(log.read(1).next().is_none());
    assert!(matches!(log.trim(2), Err(Error::Refused(_))));
}

/// Damage costs the records that it hit; reading goes on behind them.
#[test]
fn reading_goes_on_behind_damage() {
    let disk = formatted(7);
    let log = open(&disk);
    for number in 0..3 {
        log.append([number.to_string()]).unwrap();
    }

    drop(log);
    disk.flip_bit(&segment_path(0), Position(80 + 48 + 65), 1).unwrap();
    let log = open(&disk);
    let read: Vec<_> = log.read(0).map(|record| record.map(|record| record.offset)).collect();
    assert!(matches!(read[..], [Err(Error::Read(ReadError::Damaged { .. })), Ok(1), Ok(2)]), "{read:?}");
}

/// Regression: damage reached into records that were written, but not durable yet. The follower
/// continued behind them, above the end of the log, and ended with an error.
#[test]
fn a_follower_outlasts_damage_at_the_end_of_the_log() {
    let disk = formatted(7);
    let log = open(&disk);
    log.append(["0"]).unwrap();
    log.batches().append(&batch(1, 1, 10), TimestampMs(5)).unwrap();
    for position in [80 + 48 + 65, log.bytes() - 1] {
        disk.flip_bit(&segment_path(0), Position(position), 1).unwrap();
    }

    let mut records = log.follow(0);
    let is_damaged = |read| matches!(read, Err(Error::Read(ReadError::Damaged { .. })));
    assert!(is_damaged(records.try_next()));
    assert!(records.try_next().unwrap().is_none());
    log.append(["2"]).unwrap();
    assert!(is_damaged(records.try_next()));
    assert_eq!(records.try_next().unwrap().map(|record| record.offset), Some(2));
}

/// Waiting for a limited time, and not at all.
#[test]
fn a_follower_need_not_wait_for_ever() {
    let log = open(&formatted(7));
    let mut records = log.follow(0);
    assert!(records.try_next().unwrap().is_none());
    assert!(records.next_timeout(Duration::from_millis(1)).unwrap().is_none());
    log.append(["paid"]).unwrap();
    let next = records.next_timeout(Duration::from_secs(600)).unwrap();
    assert_eq!(next.map(|record| record.offset), Some(0));
}

/// Several logs live in one directory.
#[test]
fn two_logs_of_one_directory_are_two_logs() {
    let engine = embedded_engine(&formatted(7));
    let other = LogId { partition: Partition(9), ..LOG };
    let logs = [open_in(&engine, Retention::All), Log::open_in(&engine, other, Retention::All).unwrap()];
    logs[0].append(["paid"]).unwrap();
    logs[1].append(["ordered", "paid"]).unwrap();
    assert_eq!((values(&logs[0], 0).len(), values(&logs[1], 0).len()), (1, 2));
}

#[derive(Default)]
struct Counts(AtomicUsize);

impl Wake for Counts {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

/// An async task is woken by an append, and by the end of the log.
#[test]
fn a_stream_wakes_its_task() {
    let log = open(&formatted(7));
    let mut stream = pin!(log.follow(0).into_stream());
    let counts = Arc::new(Counts::default());
    let waker = Waker::from(Arc::clone(&counts));
    let mut context = Context::from_waker(&waker);
    let mut poll = || stream.as_mut().poll_next(&mut context);
    assert!(poll().is_pending());

    log.append(["paid"]).unwrap();
    assert_eq!(counts.0.load(Ordering::SeqCst), 1);
    assert!(matches!(poll(), Poll::Ready(Some(Ok(record))) if record.offset == 0));
    assert!(poll().is_pending());
    drop(log);
    assert_eq!(counts.0.load(Ordering::SeqCst), 2);
    assert!(matches!(poll(), Poll::Ready(None)));
}
