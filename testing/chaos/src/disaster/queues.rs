//! Work queues that are in use during backups, and what a restore makes of them.
//!
//! 1. One share group subscribes behind the first jobs, and never works. Then the channel gets another partition.
//! 2. While backups run, the workers of a second group accept, release and reject jobs. Some jobs are delayed.
//! 3. The last jobs stay locked, wait for a retry, or are due only later.
//! 4. After the loss of all nodes, each group works off each restored copy of the channel ([`check`]).
//!
//! The [`super::model`] has none of this, because its steps never overlap.

mod check;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fastrand::Rng;
use tidelog_client::{
    AcknowledgeType, Client, DEAD_LETTER_CHANNEL, NewRecord, Producer, ProducerOptions, QueueInfo, Worker,
    WorkerOptions,
};
use tidelog_wire::ids::TimestampMs;

use super::kafka::retry;
use super::world::World;
use crate::error::Result;
use crate::keys::MARKER;

const CHANNEL: &str = "jobs";
const LETTERS: &str = "letters";
const PARTITIONS: u32 = 3;
/// The group that works, and the one that does not.
const BUSY: &str = "senders";
const IDLE: &str = "auditors";
/// The settings of [`BUSY`]. No lock expires during the test.
const SETTINGS: [(&str, &str); 3] = [
    ("errors.deadletterqueue.copy.record.enable", "true"),
    (DEAD_LETTER_CHANNEL, LETTERS),
    ("share.record.lock.duration.ms", "3600000"),
];
const BACKUPS: usize = 2;
/// A delay that does not end during the test.
const NEVER_MS: u32 = 3_600_000;
/// A release with such a back-off.
const POSTPONE: AcknowledgeType = AcknowledgeType::Release { delay_ms: Some(NEVER_MS) };
/// Delays of the last jobs. A restore ends before some of them.
const LAST_DELAYS_MS: [u32; 4] = [4_000, 8_000, 12_000, NEVER_MS];
/// Longest wait of a worker for a job.
const WAIT: Duration = Duration::from_millis(100);

/// The partition and the offset of a job.
type JobId = (u32, u64);

/// What has become of a job. Times are phases: `2n - 1` while backup `n` runs, and `2n` after it.
#[derive(Clone, Copy, Debug, Default)]
struct Fate {
    /// When its append was confirmed.
    appended: Option<usize>,
    /// Its delivery time in milliseconds since 1970, if it is delayed.
    due: Option<i64>,
    /// Whether it is not due during the test.
    is_far: bool,
    /// When a worker began to accept or reject it.
    ended: Option<usize>,
    is_rejected: bool,
    /// When its accept was confirmed.
    accepted: Option<usize>,
    /// When its [`POSTPONE`] was confirmed.
    postponed: Option<usize>,
}

/// What has happened in the lost cluster.
#[derive(Debug)]
pub(super) struct Jobs {
    fates: BTreeMap<JobId, Fate>,
    /// The first unfinished offset of [`BUSY`] in each partition: before each backup, and at the end.
    starts: Vec<Vec<u64>>,
    /// The same for [`IDLE`].
    idle_starts: Vec<u64>,
}

/// What the workers share with the operator.
struct Shop {
    client: Client,
    producer: Producer,
    fates: RefCell<BTreeMap<JobId, Fate>>,
    phase: Cell<usize>,
    is_over: Cell<bool>,
}

#[expect(clippy::disallowed_methods, reason = "delivery times are times of the wall clock")]
fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

fn settings() -> Vec<(String, String)> {
    SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

/// The queues of a group in one channel, by partition.
pub(super) async fn queues_of(client: &Client, group: &str, channel: &str) -> Result<Vec<QueueInfo>> {
    retry("describes a share group", async || {
        let info = client.channel(channel).await.map_err(|error| error.to_string())?;
        let found = client.admin().share_group(group).await.map_err(|error| error.to_string())?;
        let mut queues = found.map(|found| found.queues).unwrap_or_default();
        queues.retain(|queue| queue.log.generation == info.generation);
        if queues.len() == info.partitions.len() {
            Ok(queues)
        } else {
            Err(format!("{group} has {queues:?}"))
        }
    })
    .await
}

impl Shop {
    async fn append(&self, partition: u32, delay_ms: Option<u32>) -> Result<()> {
        let due = delay_ms.map(|delay| now_ms() + i64::from(delay));
        let record = NewRecord { partition: Some(partition), ..NewRecord::value(MARKER) };
        let record = due.map_or(record.clone(), |due| record.deliver_at(TimestampMs(due)));
        let offset = self.producer.send(record).await?.await?.offset;

        // A worker may have been faster.
        let mut fates = self.fates.borrow_mut();
        let fate = fates.entry((partition, offset.get())).or_default();
        fate.appended = Some(self.phase.get());
        fate.due = due;
        fate.is_far = delay_ms == Some(NEVER_MS);
        Ok(())
    }

    /// Appends jobs. Only partition 0 has delayed ones, so that the others advance steadily.
    async fn supply(&self, mut rng: Rng) -> Result<()> {
        while !self.is_over.get() {
            let partition = rng.u32(..PARTITIONS);
            self.append(partition, (partition == 0 && rng.bool()).then(|| rng.u32(..300))).await?;
        }
        Ok(())
    }

    async fn work(&self, mut rng: Rng) -> Result<()> {
        let worker = self.client.worker(CHANNEL, WorkerOptions::new(BUSY)).await?;
        while !self.is_over.get() {
            let jobs = worker.take_within(8, WAIT).await?;
            let kind = match rng.u8(..4) {
                0 if jobs.iter().all(|job| job.deliveries == 1) => {
                    AcknowledgeType::Release { delay_ms: None }
                }
                0 | 1 => AcknowledgeType::Accept,
                _ => AcknowledgeType::Reject,
            };
            self.acknowledge(&worker, &jobs, kind).await?;
        }
        Ok(())
    }

    async fn acknowledge(
        &self,
        worker: &Worker,
        jobs: &[tidelog_client::Job],
        kind: AcknowledgeType,
    ) -> Result<()> {
        let note = |change: &dyn Fn(&mut Fate, Option<usize>)| {
            for job in jobs {
                let place = (job.log.partition.get(), job.record.offset.get());
                change(self.fates.borrow_mut().entry(place).or_default(), Some(self.phase.get()));
            }
        };

        if matches!(kind, AcknowledgeType::Accept | AcknowledgeType::Reject) {
            note(&|fate, now| (fate.ended, fate.is_rejected) = (now, kind == AcknowledgeType::Reject));
        }

        worker.acknowledge(jobs, kind).await?;
        if kind == AcknowledgeType::Accept {
            note(&|fate, now| fate.accepted = now);
        } else if kind == POSTPONE {
            note(&|fate, now| fate.postponed = now);
        }
        Ok(())
    }

    async fn starts(&self, group: &str) -> Result<Vec<u64>> {
        Ok(queues_of(&self.client, group, CHANNEL).await?.iter().map(|queue| queue.start.get()).collect())
    }

    /// Waits until the partitions without delays have finished more than `before`.
    async fn progress(&self, before: &[u64]) -> Result<Vec<u64>> {
        retry("finishes jobs", async || {
            let starts = self.starts(BUSY).await.map_err(|error| error.to_string())?;
            let has_grown = starts.iter().zip(before).skip(1).all(|(now, before)| now > before);
            if has_grown { Ok(starts) } else { Err(format!("the queues stay at {starts:?}")) }
        })
        .await
    }

    /// Leaves jobs in each unfinished state, with finished ones between them.
    async fn leave_unfinished(&self, rng: &mut Rng) -> Result<()> {
        let worker = self.client.worker(CHANNEL, WorkerOptions::new(BUSY)).await?;
        for kind in [AcknowledgeType::Renew, AcknowledgeType::Accept, POSTPONE, AcknowledgeType::Reject] {
            self.append(rng.u32(..PARTITIONS), None).await?;
            let take = async || {
                let jobs = worker.take_within(1, WAIT).await.map_err(|error| error.to_string())?;
                if jobs.is_empty() { Err("no job".to_owned()) } else { Ok(jobs) }
            };
            self.acknowledge(&worker, &retry("delivers a job", take).await?, kind).await?;
        }

        for delay in LAST_DELAYS_MS {
            self.append(rng.u32(..PARTITIONS), Some(delay)).await?;
        }
        // So the queues pass the delayed jobs.
        worker.take_within(2, WAIT).await?;
        self.append(rng.u32(..PARTITIONS), None).await
    }
}

impl World<'_> {
    /// Takes backups while workers run, and leaves unfinished jobs for a later backup.
    pub(super) async fn work_on_jobs(&mut self) -> Result<Jobs> {
        self.create(CHANNEL, PARTITIONS - 1, &[("delivery.delay.enable", "true")]).await?;
        self.create(LETTERS, PARTITIONS, &[]).await?;
        let client = self.site.client.clone();
        let producer = client.producer(CHANNEL, ProducerOptions::default()).await?;
        let fates = Default::default();
        let phase = Default::default();
        let is_over = Default::default();
        let mut shop = Shop { client: client.clone(), producer, fates, phase, is_over };
        let configure = async || client.admin().configure_share_group(BUSY, settings(), Vec::new()).await;

        retry("configures a share group", configure).await?;
        retry("subscribes", async || client.admin().subscribe(BUSY, CHANNEL, &[]).await).await?;
        for partition in [0, 1, 1] {
            shop.append(partition, None).await?;
        }

        retry("subscribes", async || client.admin().subscribe(IDLE, CHANNEL, &[]).await).await?;
        let add = async || match client
            .admin()
            .configure_channel(CHANNEL, Some(PARTITIONS), Vec::new(), Vec::new())
            .await
        {
            Err(_) if client.channel(CHANNEL).await.is_ok_and(|it| it.partitions.len() > 2) => Ok(()),
            done => done,
        };

        retry("adds a partition", add).await?;
        // A producer may learn the partitions from a node that is behind.
        let knows_all = async || match client.producer(CHANNEL, ProducerOptions::default()).await {
            Ok(producer) if producer.summary().partitions.len() > 2 => Ok(producer),
            other => Err(format!("{other:?}")),
        };
        shop.producer = retry("opens new logs", knows_all).await?;

        let idle_starts = shop.starts(IDLE).await?;
        let [a, b] = [(); 2].map(|()| Box::pin(shop.work(self.rng.fork())));
        let supply = Box::pin(shop.supply(self.rng.fork()));
        let (mut starts, ..) = tokio::try_join!(Box::pin(self.back_up_jobs(&shop)), supply, a, b)?;
        Box::pin(shop.leave_unfinished(&mut self.rng)).await?;
        starts.push(shop.starts(BUSY).await?);
        self.history
            .note(&format!("the queues of {BUSY} began at {starts:?}, those of {IDLE} at {idle_starts:?}"));
        Ok(Jobs { fates: shop.fates.take(), starts, idle_starts })
    }

    /// Returns the first unfinished offsets before each backup.
    async fn back_up_jobs(&mut self, shop: &Shop) -> Result<Vec<Vec<u64>>> {
        let mut all = Vec::new();
        let mut starts = shop.starts(BUSY).await?;
        for number in 1..=BACKUPS {
            starts = shop.progress(&starts).await?;
            all.push(starts.clone());
            shop.phase.set(2 * number - 1);
            let name = format!("jobs-{number}");
            self.must_back_up(&["--name", &name, "--channel", CHANNEL, "--channel", LETTERS]).await?;
            shop.phase.set(2 * number);
        }

        shop.is_over.set(true);
        Ok(all)
    }
}
