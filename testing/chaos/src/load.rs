//! The load: idempotent producers for several channels and partitions, and one channel that is
//! deleted and created again.
//!
//! 1. Each *steady* channel has two writers. For one the client chooses the partition, by key if
//!    there is one. The other chooses the partition itself.
//! 2. One channel is *recreated* again and again: created, written to, deleted during the writes,
//!    and created with the same name.
//! 3. If the producer of a writer fails, for example after an outage or a deletion, a new producer
//!    continues as a new writer. So no writer has two producers.
//! 4. The [`Ledger`] stores the outcome of each record, in the order in which its writer sent them.
//!
//! Not here: whether the outcomes are correct (`crate::check`).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};
use tidelog_client::{Client, ClientError, Delivery, NewChannel, NewRecord, Producer, ProducerOptions};
use tidelog_tools::ledger::{Ledger, RecordId};
use tidelog_wire::ids::{Generation, LogId, Partition};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::keys::{CONTROL, MARKER};

/// Channels that exist for the whole run, with their number of partitions.
pub(crate) const STEADY: [(&str, u32); 2] = [("steady-a", 3), ("steady-b", 2)];
/// The channel that is deleted and created again.
pub(crate) const RECREATED: &str = "recreated";
const RECREATED_PARTITIONS: u32 = 2;
/// Interval between two bursts of a writer.
const BURST_EVERY: Duration = Duration::from_millis(20);
/// Most records of a writer with an open outcome. At this limit the writer waits.
const UNDER_WAY_MAX: usize = 4096;
/// Shortest and longest time between creation and deletion of the recreated channel, in
/// milliseconds.
const GENERATION_MS: RangeInclusive<u64> = 1500..=5000;
/// Delivery timeout of a record. Longer than any outage that a fault causes.
const DELIVERY: Duration = Duration::from_secs(40);
/// Pause after an error.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct Load {
    shared: Arc<LoadState>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

#[derive(Debug)]
struct LoadState {
    client: Client,
    ledger: Mutex<Ledger>,
    recreated: Mutex<u64>,
    pauses: Mutex<Pauses>,
    burst: u64,
    is_encrypted: AtomicBool,
    stopping: watch::Receiver<bool>,
}

/// The longest time without an acknowledgement in any log.
#[derive(Debug, Default)]
struct Pauses {
    last: BTreeMap<LogId, Instant>,
    longest: Duration,
}

impl Pauses {
    fn acknowledged(&mut self, log: LogId, now: Instant) {
        if let Some(last) = self.last.insert(log, now) {
            self.longest = self.longest.max(now.duration_since(last));
        }
    }
}

impl Load {
    /// Creates the steady channels and starts the writers.
    ///
    /// # Errors
    /// The errors of creating a channel.
    pub(crate) async fn start(client: Client, burst: u64, mut rng: Rng) -> Result<Self, ClientError> {
        for (name, partitions) in STEADY {
            create(&client, name, partitions).await?;
        }

        let (stop, stopping) = watch::channel(false);
        let shared = Arc::new(LoadState {
            client,
            ledger: Mutex::default(),
            recreated: Mutex::new(0),
            pauses: Mutex::default(),
            burst,
            is_encrypted: AtomicBool::new(false),
            stopping,
        });

        let mut tasks = JoinSet::new();
        for (name, partitions) in STEADY {
            for partitions in [None, Some(partitions)] {
                let shared = Arc::clone(&shared);
                let rng = rng.fork();
                tasks.spawn(async move { shared.write_on(name, partitions, rng).await });
            }
        }

        let recreating = Arc::clone(&shared);
        let rng = rng.fork();
        tasks.spawn(async move { recreating.recreate(rng).await });
        Ok(Self { shared, stop, tasks })
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.shared.ledger()
    }

    /// From now on, each record has the marker that no file may contain.
    pub(crate) fn expect_encryption(&self) {
        self.shared.is_encrypted.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.shared.is_encrypted.load(Ordering::Relaxed)
    }

    /// How often the recreated channel was created.
    pub(crate) fn recreated(&self) -> u64 {
        *self.shared.recreated.lock()
    }

    /// The longest time without an acknowledgement in any log, since the last reset.
    pub(crate) fn longest_pause(&self) -> Duration {
        self.shared.pauses().longest
    }

    pub(crate) fn forget_pauses(&self) {
        self.shared.pauses().longest = Duration::ZERO;
    }

    /// Stops the writers, and waits for the outcome of every record.
    pub(crate) async fn stop(&mut self) {
        self.stop.send_replace(true);
        while self.tasks.join_next().await.is_some() {}
    }
}

/// Creates a channel. Succeeds if it exists, because an earlier answer may have been lost.
async fn create(client: &Client, name: &str, partitions: u32) -> Result<(), ClientError> {
    let new = NewChannel { name: name.to_owned(), partitions, replicas: None, segment_bytes: None };
    let Err(error) = client.admin().create_channel(new).await else { return Ok(()) };
    if client.channel(name).await.is_ok() { Ok(()) } else { Err(error) }
}

impl LoadState {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    fn pauses(&self) -> MutexGuard<'_, Pauses> {
        self.pauses.lock()
    }

    fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Waits for `pause`, or until the load stops.
    async fn pause(&self, pause: Duration) {
        let mut stopping = self.stopping.clone();
        drop(tokio::time::timeout(pause, stopping.wait_for(|stopping| *stopping)).await);
    }

    /// Writes to a steady channel. Starts a new producer after each failure.
    async fn write_on(self: Arc<Self>, channel: &'static str, partitions: Option<u32>, mut rng: Rng) {
        while !self.is_stopping() {
            match self.client.producer(channel, options()).await {
                Ok(producer) => self.write(producer, partitions, rng.fork(), &AtomicBool::new(false)).await,
                Err(_) => self.pause(PAUSE).await,
            }
        }
    }

    /// Creates and deletes the recreated channel in a loop.
    async fn recreate(self: Arc<Self>, mut rng: Rng) {
        while !self.is_stopping() {
            if create(&self.client, RECREATED, RECREATED_PARTITIONS).await.is_err() {
                self.pause(PAUSE).await;
                continue;
            }

            let Ok(producer) = self.client.producer(RECREATED, options()).await else { continue };
            *self.recreated.lock() += 1;
            let generation = producer.generation();
            let over = AtomicBool::new(false);
            let writing = self.write(producer, Some(RECREATED_PARTITIONS), rng.fork(), &over);
            let exists_for = Duration::from_millis(rng.u64(GENERATION_MS));
            let living = async {
                self.pause(exists_for).await;
                if !self.is_stopping() {
                    self.delete(generation).await;
                }
                over.store(true, Ordering::Relaxed);
            };
            tokio::join!(writing, living);
        }
    }

    /// Deletes a generation. Retries until the generation is certainly gone.
    async fn delete(&self, generation: Generation) {
        self.ledger().deleted(generation);
        while !self.is_stopping() {
            let deleted = self.client.admin().delete_channel(RECREATED, Some(generation)).await;
            let over = match deleted {
                Ok(_) => true,
                Err(_) => match self.client.channel(RECREATED).await {
                    Ok(info) => info.generation > generation,
                    Err(error) => matches!(error, ClientError::UnknownChannel { .. }),
                },
            };

            if over {
                return;
            }
            self.pause(PAUSE).await;
        }
    }

    /// Writes bursts until the load stops, `over` is set, or a record fails. Each record goes to a
    /// random one of the `partitions`. Without that number the client chooses, by key if there is one.
    async fn write(&self, producer: Producer, partitions: Option<u32>, mut rng: Rng, over: &AtomicBool) {
        let generation = producer.generation();
        let writer = self.ledger().add_writer(generation);
        let (under_way, outcomes) = mpsc::channel(UNDER_WAY_MAX);
        let failed = AtomicBool::new(false);
        let ended = || self.is_stopping() || over.load(Ordering::Relaxed) || failed.load(Ordering::Relaxed);
        let sending = async {
            let mut pace = tokio::time::interval(BURST_EVERY);
            pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
            'bursts: while !ended() {
                pace.tick().await;
                for _ in 0..self.burst {
                    let written = self.ledger().send(writer);
                    let partition = partitions.map(|partitions| rng.u32(..partitions));
                    let marker = if self.is_encrypted.load(Ordering::Relaxed) { MARKER } else { CONTROL };
                    let headers = vec![(marker.into(), None)];
                    let record =
                        NewRecord { partition, headers, ..self.ledger().record(written, generation) };
                    let Ok(delivery) = producer.send(record).await else {
                        self.ledger().refused(written);
                        break 'bursts;
                    };

                    if under_way.send((written, delivery)).await.is_err() {
                        break 'bursts;
                    }
                }
            }

            drop(under_way);
            // The ledger gets the outcome of each record.
            drop(producer.close().await);
        };
        tokio::join!(sending, self.take_outcomes(generation, outcomes, &failed));
    }

    async fn take_outcomes(
        &self,
        generation: Generation,
        mut outcomes: mpsc::Receiver<(RecordId, Delivery)>,
        failed: &AtomicBool,
    ) {
        while let Some((written, delivery)) = outcomes.recv().await {
            let outcome = delivery.await;
            self.ledger().delivered(written, generation, &outcome);
            match outcome {
                Ok(delivered) => {
                    let log = LogId { generation, partition: Partition(delivered.partition) };
                    self.pauses().acknowledged(log, Instant::now());
                }
                Err(_) => failed.store(true, Ordering::Relaxed),
            }
        }
    }
}

fn options() -> ProducerOptions {
    ProducerOptions { queue_records: 1024, delivery_timeout: DELIVERY, ..ProducerOptions::default() }
}
