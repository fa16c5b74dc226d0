//! One round of `queue-speed`. Both systems run this loop, so both follow the same pattern.
//!
//! 1. Each worker does one step that is not measured, so that its connections are open.
//! 2. All workers repeat their step until the time is over. They stop earlier if the backlog could run out.
//! 3. Both systems deliver the oldest record first. So the workers must have got the numbers from 0 on, each once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::try_join_all;
use serde::Deserialize;

use crate::Result;

/// Size of a value. It begins with the number of its record.
const VALUE_BYTES: usize = 1_024;
/// Longest wait for an answer or a state.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(30);

/// The parameters of a round.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Round {
    pub(crate) workers: usize,
    /// The workers share so many clients.
    pub(crate) connections: usize,
    /// Records in each step.
    pub(crate) fetch: u32,
    /// Whether a worker sends its acknowledgements together with its next fetch, as Kafka's share consumers do.
    #[serde(default)]
    overlaps: bool,
    seconds: f64,
    /// The workers ask for at most so many records.
    backlog: u64,
}

/// A worker, or a producer.
pub(crate) trait Stepper: Send + 'static {
    /// Gets up to `records`, and returns their numbers. Meanwhile it does what [`Stepper::finish`] does.
    fn step(&mut self, records: u32) -> impl Future<Output = Result<Vec<u64>>> + Send;

    /// Acknowledges the records of the last step, and waits for the confirmation.
    fn finish(&mut self) -> impl Future<Output = Result<()>> + Send;
}

/// The result of a round.
pub(crate) struct RoundResult {
    /// Records per second.
    pub(crate) rate: f64,
    /// Also those of the steps that were not measured.
    numbers: Vec<u64>,
}

impl Round {
    pub(crate) async fn run(self, mut workers: Vec<impl Stepper>) -> Result<RoundResult> {
        let Self { fetch, overlaps, seconds, backlog, .. } = self;
        let first = workers.len() as u64 * u64::from(fetch);
        if backlog < 2 * first {
            return Err(format!("the backlog has {backlog} records; this round needs {}", 2 * first).into());
        }

        let mut numbers = try_join_all(workers.iter_mut().map(|worker| worker.step(fetch))).await?.concat();
        try_join_all(workers.iter_mut().map(Stepper::finish)).await?;
        let asked = Arc::new(AtomicU64::new(first));
        let start = Instant::now();
        let tasks = workers.into_iter().map(|mut worker| {
            let asked = Arc::clone(&asked);
            tokio::spawn(async move {
                let mut numbers = Vec::new();
                let records = u64::from(fetch);
                while start.elapsed().as_secs_f64() < seconds
                    && asked.fetch_add(records, Ordering::Relaxed) + records <= backlog
                {
                    let got = worker.step(fetch).await?;
                    if got.is_empty() {
                        return Err("a fetch got no record, although the backlog should have some".into());
                    }
                    numbers.extend(got);
                    if !overlaps {
                        worker.finish().await?;
                    }
                }

                worker.finish().await?;
                Result::Ok((numbers, start.elapsed()))
            })
        });

        let before = numbers.len();
        let mut elapsed = Duration::ZERO;
        for result in try_join_all(tasks).await? {
            let (own, ended) = result?;
            numbers.extend(own);
            elapsed = elapsed.max(ended);
        }
        Ok(RoundResult { rate: (numbers.len() - before) as f64 / elapsed.as_secs_f64(), numbers })
    }
}

impl RoundResult {
    /// The number of records. Fails unless they are the first ones of the backlog, each once.
    pub(crate) fn each_once(&mut self) -> Result<u64> {
        self.numbers.sort_unstable();
        match (0..).zip(&self.numbers).find(|(expected, found)| expected != *found) {
            Some((expected, found)) if *found < expected => {
                Err(format!("record {found} was delivered twice").into())
            }
            Some((expected, found)) => {
                Err(format!("record {expected} was not delivered, but record {found} was").into())
            }
            None => Ok(self.numbers.len() as u64),
        }
    }
}

/// Waits until the server's own count of `finished` records is `expected`.
pub(crate) async fn confirm(expected: u64, mut finished: impl AsyncFnMut() -> Result<u64>) -> Result<()> {
    let start = Instant::now();
    loop {
        match finished().await? {
            found if found == expected => return Ok(()),
            found if start.elapsed() > WAIT_MAX => {
                return Err(
                    format!("the server has confirmed {expected} records, but finished {found}").into()
                );
            }
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// The value of a record of the backlog.
pub(crate) fn value(number: u64) -> Bytes {
    crate::numbered(number, VALUE_BYTES)
}

/// The number in such a value.
pub(crate) fn number(value: &[u8]) -> Result<u64> {
    crate::number_of(value, VALUE_BYTES)
}
