//! Threads that use a `Log`: it removes old records, and its followers end when it is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use shuttle::thread;
use tidelog_engine::directory::{Clock, Options};
use tidelog_engine::embedded::Engine;
use tidelog_engine::{Error, Log, Retention};
use tidelog_wire::ids::TimestampMs;

use crate::stage::{NOW, disk, embedded};
use crate::world::{LOG, data};

const HOUR_MS: i64 = 3_600_000;

/// Shows the milliseconds that it was set to.
#[derive(Debug, Default)]
struct SetClock(AtomicI64);

impl Clock for SetClock {
    fn now(&self) -> Duration {
        Duration::from_micros(0)
    }

    fn wall(&self) -> TimestampMs {
        TimestampMs(self.0.load(Ordering::SeqCst))
    }
}

/// All records are older than the log keeps them when two threads append. One of the threads removes
/// the old records, but never the new one of the other.
///
/// Regression: `Retention::Age` compared the newest append time with the limit, and then read the end of the
/// log. A record that another thread appended and acknowledged in between was removed with the old ones.
pub(crate) fn appends_and_retention() {
    let disk = disk();
    let clock = Arc::new(SetClock::default());
    let lent: Arc<dyn Clock> = Arc::<SetClock>::clone(&clock);
    let options = Options { reserve_bytes: 0, clock: Some(lent), ..Options::new(NOW) };
    let engine = Engine::open(disk.storage(), data(), options).unwrap();
    let log = Arc::new(Log::open_in(&engine, LOG, Retention::Age(Duration::from_secs(3_600))).unwrap());
    log.append(["old"]).unwrap();
    clock.0.store(100 * HOUR_MS, Ordering::SeqCst);

    let threads: Vec<_> = (0..2)
        .map(|_| {
            let log = Arc::clone(&log);
            thread::spawn(move || log.append(["new"]).unwrap())
        })
        .collect();

    for thread in threads {
        let offset = thread.join().unwrap();
        assert!(log.start() <= offset, "record {offset} was removed at once");
    }
}

/// A log is dropped while two threads follow it. Each reads everything or hears that it did not. The
/// log can be opened again at once.
pub(crate) fn dropped_while_followed() {
    let disk = disk();
    let engine = embedded(&disk);
    let log = Log::open_in(&engine, LOG, Retention::All).unwrap();
    let followers: Vec<_> = (0..2)
        .map(|_| {
            let records = log.follow(0);
            thread::spawn(move || {
                let mut read = 0;
                for record in records {
                    match record {
                        Ok(record) => {
                            assert_eq!(record.offset, read);
                            read += 1;
                        }
                        Err(Error::Closed) => return None,
                        Err(error) => panic!("{error}"),
                    }
                }
                Some(read)
            })
        })
        .collect();

    for value in ["paid", "sent"] {
        log.append([value]).unwrap();
    }

    drop(log);
    let log = Log::open_in(&engine, LOG, Retention::All).unwrap();
    assert_eq!(log.end(), 2);
    for follower in followers {
        assert!(follower.join().unwrap().is_none_or(|read| read == 2));
    }
}
