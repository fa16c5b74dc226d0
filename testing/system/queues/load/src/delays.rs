//! The producer and the workers of `queue-delays`.
//!
//! Not here: the checks. `test_delays.py` derives each delivery time from the number in the value, and not from the header.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::try_join_all;
use serde::Deserialize;
use tidelog_client::{ClientError, NewRecord, Worker, WorkerOptions};
use tidelog_wire::ids::TimestampMs;

use crate::{Result, native};

const VALUE_BYTES: usize = 100;
/// Every run has the same random order.
const SEED: u64 = 1;
/// A worker without a record notices after this time that it is to stop.
const WAIT: Duration = Duration::from_secs(5);

/// When records become due. They have numbers in the order of these times.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Schedule {
    records: u32,
    /// Records per second.
    rate: i64,
    start_ms: i64,
    /// Whether the log has the records in the order of their numbers.
    is_ascending: bool,
}

pub(crate) async fn fill(profile: &Path, channel: &str, schedule: Schedule) -> Result<()> {
    let mut numbers: Vec<u32> = (0..schedule.records).collect();
    if !schedule.is_ascending {
        fastrand::Rng::with_seed(SEED).shuffle(&mut numbers);
    }

    let record = |number: u32| {
        let due = TimestampMs(schedule.start_ms + i64::from(number) * 1_000 / schedule.rate);
        NewRecord::value(crate::numbered(number.into(), VALUE_BYTES)).deliver_at(due)
    };
    native::store(profile, channel, numbers.into_iter().map(record)).await
}

/// Runs workers until standard input ends. Prints `null` once the group has subscribed. Then prints a line for
/// each take: `[numbers, time of arrival, whether the accept is confirmed]`.
pub(crate) async fn work(
    profile: &Path,
    channel: &str,
    group: &str,
    workers: usize,
    fetch: u32,
) -> Result<()> {
    let stop = Arc::new(AtomicBool::new(false));
    let mut tasks = Vec::new();
    for _ in 0..workers {
        let worker = native::connect(profile)?.worker(channel, WorkerOptions::new(group)).await?;
        tasks.push(accept_all(worker, fetch, Arc::clone(&stop)));
    }

    println!("null");
    std::thread::spawn(move || {
        drop(std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));
        stop.store(true, Ordering::Relaxed);
    });
    try_join_all(tasks).await.map(drop)
}

async fn accept_all(worker: Worker, fetch: u32, stop: Arc<AtomicBool>) -> Result<()> {
    while !stop.load(Ordering::Relaxed) {
        let jobs = match worker.take_within(fetch, WAIT).await {
            Ok(jobs) if jobs.is_empty() => continue,
            Ok(jobs) => jobs,
            // A slow failover shows as lateness.
            Err(error @ ClientError::Timeout { .. }) => {
                eprintln!("a take has failed: {error}");
                continue;
            }
            Err(error) => return Err(error.into()),
        };

        let arrived_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
        let numbers = jobs.iter().map(|job| crate::number_of(native::value_of(job), VALUE_BYTES));
        let numbers = numbers.collect::<Result<Vec<_>>>()?;
        let accepted =
            worker.accept(&jobs).await.inspect_err(|error| eprintln!("an accept has failed: {error}"));
        println!("[{numbers:?}, {arrived_ms}, {}]", accepted.is_ok());
    }
    Ok(())
}
