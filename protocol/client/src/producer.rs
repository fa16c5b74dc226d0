//! A producer for one channel. Assigns records to partitions; each partition has its own task.
//!
//! - A record with a key goes to the same partition as with Kafka's default partitioner. Records
//!   without a key go to one partition until its batch is full, then to the next partition. The
//!   producer skips partitions that are blocked, for example without a leader, unless all are
//!   blocked.
//! - The producer looks for added partitions after each [`ProducerOptions::metadata_max_age`]. Most keys then move to another
//!   partition, as with Kafka's producers.
//! - [`Producer::send`] returns when the record is queued. It waits while
//!   [`ProducerOptions::buffer_bytes`] are queued or in flight. The returned [`Delivery`] tells the
//!   result, and [`Producer::flush`] reports every failure.
//! - Records of one partition keep the order of the calls of `send`. If a record fails permanently,
//!   the producer also fails all later records that are already queued, so that none overtakes it.
//!
//! The module `partition` sends and retries the batches.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tidelog_messages::protocol::ChannelInfo;
use tidelog_wire::batch::Codec;
use tidelog_wire::ids::{Generation, Offset, TimestampMs};
use tidelog_wire::limits::BATCH_BYTES_CAP;
use tidelog_wire::murmur2::partition_of;
use tidelog_wire::records::{BatchBuilder, BuildError, DELIVER_AT, PushOutcome};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::client::Client;
use crate::error::ClientError;
use crate::options::ProducerOptions;

mod delivery;
mod flight;
mod partition;

pub use delivery::{Delivery, RecordMetadata};
use delivery::{Failures, Reporter, task_ended};
pub(crate) use flight::sequence_after;

/// A partition counts as blocked if its oldest batch is in flight for this long.
const HELD_UP: Duration = Duration::from_millis(250);
/// Memory overhead of a record besides its bytes.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// A record to send.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewRecord {
    /// Partition of the record. If `None`, the key determines it.
    pub partition: Option<u32>,
    /// Determines the partition, unless `partition` is set.
    pub key: Option<Bytes>,
    /// The value.
    pub value: Option<Bytes>,
    /// Headers, in order. A node refuses the batch unless their keys are UTF-8.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// Timestamp; the current time if `None`.
    pub timestamp: Option<TimestampMs>,
}

impl NewRecord {
    /// A record that has only a value.
    pub fn value(value: impl Into<Bytes>) -> Self {
        Self { value: Some(value.into()), ..Self::default() }
    }

    /// A record with key and value.
    pub fn keyed(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self { key: Some(key.into()), ..Self::value(value) }
    }

    /// Lets work queues deliver the record at `time` at the earliest. Other consumers see it at once.
    ///
    /// This sets the header [`DELIVER_AT`]. Nodes refuse a time in the future unless the channel has the setting
    /// `delivery.delay.enable`: see [`Admin::settings`](crate::Admin::settings).
    #[must_use]
    pub fn deliver_at(mut self, time: TimestampMs) -> Self {
        self.headers.retain(|(key, _)| key != DELIVER_AT);
        self.headers.push((DELIVER_AT.into(), Some(time.get().max(0).to_string().into())));
        self
    }

    /// As [`NewRecord::deliver_at`], `delay` from now on the clock of this machine.
    #[must_use]
    pub fn deliver_after(self, delay: Duration) -> Self {
        let delay_ms = i64::try_from(delay.as_millis()).unwrap_or(i64::MAX);
        self.deliver_at(TimestampMs(crate::clock::now().get().saturating_add(delay_ms)))
    }

    /// Adds the record to a batch. It gets the time `now` unless it has one.
    pub(crate) fn push_to(
        &self,
        builder: &mut BatchBuilder,
        now: TimestampMs,
    ) -> Result<PushOutcome, BuildError> {
        builder.push(
            self.timestamp.unwrap_or(now),
            self.key.as_deref(),
            self.value.as_deref(),
            &self.headers(),
        )
    }

    fn headers(&self) -> Vec<(&[u8], Option<&[u8]>)> {
        self.headers.iter().map(|(key, value)| (key.as_ref(), value.as_deref())).collect()
    }

    fn bytes(&self) -> usize {
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter().map(|(key, value)| key.len() + length(value));
        length(&self.key) + length(&self.value) + headers.sum::<usize>()
    }
}

/// Statistics of a producer for one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionSummary {
    /// Number of the partition.
    pub partition: u32,
    /// Acknowledged records.
    pub records: u64,
    /// Size of their keys, values and headers in bytes.
    pub bytes: u64,
    /// Acknowledged batches.
    pub batches: u64,
    /// Offset of the first acknowledged record.
    pub first_offset: Option<Offset>,
    /// Offset of the last acknowledged record.
    pub last_offset: Option<Offset>,
    /// Retried batches.
    pub retries: u64,
    /// Retried batches that were in the log already.
    pub duplicates: u64,
}

/// Statistics of a producer. They include everything that was acknowledged, even if later records
/// failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerSummary {
    /// Statistics of each partition.
    pub partitions: Vec<PartitionSummary>,
}

impl ProducerSummary {
    fn sum(&self, part: impl Fn(&PartitionSummary) -> u64) -> u64 {
        self.partitions.iter().map(part).sum()
    }

    /// Acknowledged records.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.sum(|partition| partition.records)
    }

    /// Size of the keys, values and headers of acknowledged records, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.sum(|partition| partition.bytes)
    }

    /// Retried batches.
    #[must_use]
    pub fn retries(&self) -> u64 {
        self.sum(|partition| partition.retries)
    }

    /// Retried batches that were in the log already.
    #[must_use]
    pub fn duplicates(&self) -> u64 {
        self.sum(|partition| partition.duplicates)
    }
}

/// An item on its way from [`Producer::send`] to the task of a partition.
enum QueueItem {
    Record(QueuedRecord),
    /// Answered when all earlier records have succeeded or failed.
    Flush(oneshot::Sender<()>),
}

struct QueuedRecord {
    record: NewRecord,
    bytes: usize,
    /// Share of the buffer, released when the record has succeeded or failed.
    permit: OwnedSemaphorePermit,
    reporter: Reporter,
}

/// State that the tasks of a producer share.
struct ProducerState {
    client: Client,
    channel: String,
    options: ProducerOptions,
    /// The channel's own limit for batches, when the producer started.
    batch_bytes_max: Option<usize>,
    /// Current partition for records without a key.
    sticky: AtomicUsize,
    /// By partition. It only grows.
    progress: RwLock<Vec<Progress>>,
    failures: Arc<Failures>,
}

/// What the task of one partition reports.
struct Progress {
    summary: Mutex<PartitionSummary>,
    /// When the oldest batch in flight was closed. `None` if no batch is in flight.
    under_way: Mutex<Option<Instant>>,
}

/// The task of one partition, and its queue. The task ends when the queue is dropped and empty.
struct Outlet {
    queue: mpsc::Sender<QueueItem>,
    task: JoinHandle<()>,
}

/// By partition. `None` once the producer is closed.
type Outlets = RwLock<Option<Vec<Outlet>>>;

impl ProducerState {
    /// The largest batch that the channel accepts.
    fn accepted_bytes_max(&self) -> usize {
        self.batch_bytes_max.unwrap_or_else(|| self.client.cluster.batch_bytes_max())
    }

    /// Whether the options allow zstd for this record, and the channel accepts the result.
    fn fits_compressed(&self, record: &NewRecord) -> bool {
        let mut builder = BatchBuilder::new(Codec::Zstd, self.options.batch_limits(BATCH_BYTES_CAP));
        let key = record.key.as_deref();
        let value = record.value.as_deref();
        self.options.compresses_large
            && builder.push(TimestampMs::ZERO, key, value, &record.headers()).is_ok()
            && builder.build(None).is_ok_and(|batch| batch.into_bytes().len() <= self.accepted_bytes_max())
    }

    fn progress(&self) -> RwLockReadGuard<'_, Vec<Progress>> {
        self.progress.read()
    }

    fn summary(&self, index: usize, change: impl FnOnce(&mut PartitionSummary)) {
        if let Some(progress) = self.progress().get(index) {
            change(&mut progress.summary.lock());
        }
    }

    fn set_under_way(&self, index: usize, since: Option<Instant>) {
        if let Some(progress) = self.progress().get(index) {
            *progress.under_way.lock() = since;
        }
    }

    fn is_held_up(&self, index: usize) -> bool {
        let all = self.progress();
        let Some(progress) = all.get(index) else { return false };
        let since = *progress.under_way.lock();
        since.is_some_and(|since| since.elapsed() > HELD_UP)
    }

    /// Starts a task for each partition of the channel that has none in `outlets`.
    fn add_partitions(self: &Arc<Self>, outlets: &mut Vec<Outlet>, info: &ChannelInfo) {
        let mut progress = self.progress.write();
        for (index, partition) in info.partitions.iter().enumerate().skip(outlets.len()) {
            let number = partition.log.partition.get();
            let summary = PartitionSummary { partition: number, ..PartitionSummary::default() };
            progress.push(Progress { summary: Mutex::new(summary), under_way: Mutex::default() });
            let (queue, queued) = mpsc::channel(self.options.queue_records);
            let task = partition::Task::new(Arc::clone(self), index, partition.log, queued);
            outlets.push(Outlet { queue, task: tokio::spawn(task.run()) });
        }
    }

    /// Adds the new partitions of this `generation` of the channel, until the producer ends.
    async fn follow_partitions(self: Arc<Self>, generation: Generation, outlets: Weak<Outlets>) {
        loop {
            tokio::time::sleep(self.options.metadata_max_age).await;
            // After an error, the known partitions are the best guess. Their own requests report it.
            let Ok(info) = self.client.channel(&self.channel).await else { continue };
            let Some(outlets) = outlets.upgrade().filter(|_| info.generation <= generation) else { return };
            let mut outlets = outlets.write();
            if let Some(outlets) = outlets.as_mut().filter(|_| info.generation == generation) {
                self.add_partitions(outlets, &info);
            }
        }
    }

    /// Directs records without a key to the next partition. Called when a batch of partition `from`
    /// was closed.
    fn move_on(&self, from: usize) {
        let next = (from + 1) % self.progress().len().max(1);
        // Another task may have changed the partition already.
        let _moved = self.sticky.compare_exchange(from, next, Ordering::Relaxed, Ordering::Relaxed);
    }
}

/// Sends records to a channel.
///
/// If you drop the producer, it still sends the queued records. [`Producer::close`] also waits for
/// them.
pub struct Producer {
    shared: Arc<ProducerState>,
    generation: Generation,
    outlets: Arc<Outlets>,
    buffer: Arc<Semaphore>,
    /// Looks for added partitions.
    follower: JoinHandle<()>,
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.follower.abort();
    }
}

impl std::fmt::Debug for Producer {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = out.debug_struct("Producer");
        shown
            .field("channel", &self.shared.channel)
            .field("generation", &self.generation)
            .finish_non_exhaustive()
    }
}

impl Producer {
    pub(crate) fn start(
        client: Client,
        info: &ChannelInfo,
        mut options: ProducerOptions,
    ) -> Result<Self, ClientError> {
        options.check()?;
        let batch_bytes_max = info.batch_bytes_max.and_then(|bytes| usize::try_from(bytes).ok());
        options.batch_bytes =
            options.batch_bytes.min(batch_bytes_max.unwrap_or_else(|| client.cluster.batch_bytes_max()));
        if info.partitions.is_empty() {
            return Err(ClientError::UnknownPartition {
                channel: info.name.clone(),
                partition: 0,
                partitions: 0,
            });
        }

        let shared = Arc::new(ProducerState {
            client,
            channel: info.name.clone(),
            batch_bytes_max,
            sticky: AtomicUsize::new(0),
            progress: RwLock::default(),
            failures: Arc::default(),
            options,
        });

        let mut outlets = Vec::new();
        shared.add_partitions(&mut outlets, info);
        let outlets = Arc::new(RwLock::new(Some(outlets)));
        let following = Arc::clone(&shared).follow_partitions(info.generation, Arc::downgrade(&outlets));
        let follower = tokio::spawn(Box::pin(following));
        let buffer = Arc::new(Semaphore::new(shared.options.buffer_bytes));
        Ok(Self { shared, generation: info.generation, outlets, buffer, follower })
    }

    fn with_outlets<T>(&self, read: impl FnOnce(&[Outlet]) -> T) -> T {
        read(self.outlets.read().as_deref().unwrap_or_default())
    }

    /// Generation of the channel.
    #[must_use]
    pub const fn generation(&self) -> Generation {
        self.generation
    }

    /// Queues a record. Waits while the buffer is full. Consecutive records of one caller to the
    /// same partition keep their order.
    ///
    /// # Errors
    /// [`ClientError::UnknownPartition`], [`ClientError::Record`], [`ClientError::Closed`]: the
    /// record was not queued.
    pub async fn send(&self, record: NewRecord) -> Result<Delivery, ClientError> {
        // Check before queueing, so that a rejected record does not fail the ones after it.
        self.check(&record)?;
        let queue = self.with_outlets(|outlets| self.route(outlets, &record))?;
        let bytes = record.bytes();
        let wanted = (bytes + RECORD_OVERHEAD_BYTES).min(self.shared.options.buffer_bytes);
        let wanted = u32::try_from(wanted).unwrap_or(u32::MAX);
        let permit = self.buffer.clone().acquire_many_owned(wanted).await.map_err(|_| ClientError::Closed)?;

        // First, so that a cancelled call leaves no record that counts as failed.
        let place = queue.reserve().await.map_err(|_| ClientError::Closed)?;
        let (reporter, delivery) = Reporter::new(Arc::clone(&self.shared.failures));
        place.send(QueueItem::Record(QueuedRecord { record, bytes, permit, reporter }));
        Ok(delivery)
    }

    /// Checks that the record fits into a normal batch, or else into the largest batch that the
    /// channel accepts.
    fn check(&self, record: &NewRecord) -> Result<(), BuildError> {
        let headers = record.headers();
        let shared = &self.shared;
        let fits = |lone_bytes_max| {
            let limits = shared.options.batch_limits(lone_bytes_max);
            limits.check(record.key.as_deref(), record.value.as_deref(), &headers)
        };

        match fits(0) {
            Err(BuildError::RecordTooLarge { .. }) => fits(shared.accepted_bytes_max())
                .or_else(|error| shared.fits_compressed(record).then_some(()).ok_or(error)),
            checked => checked,
        }
    }

    /// The queue of the record's partition.
    fn route(&self, outlets: &[Outlet], record: &NewRecord) -> Result<mpsc::Sender<QueueItem>, ClientError> {
        let count = u32::try_from(outlets.len()).unwrap_or(u32::MAX);
        let chosen = match (record.partition, &record.key) {
            (Some(partition), _) => partition,
            (None, Some(key)) => partition_of(key, count).get(),
            (None, None) => u32::try_from(self.sticky(outlets)).unwrap_or(0),
        };
        let outlet = usize::try_from(chosen).ok().and_then(|index| outlets.get(index));
        outlet.map(|outlet| outlet.queue.clone()).ok_or_else(|| {
            let channel = self.shared.channel.clone();
            ClientError::UnknownPartition { channel, partition: chosen, partitions: count }
        })
    }

    /// Returns the partition for a record without a key.
    fn sticky(&self, outlets: &[Outlet]) -> usize {
        let sticky = self.shared.sticky.load(Ordering::Relaxed);
        let flows = |index: &usize| {
            let has_space = outlets.get(*index).is_some_and(|outlet| outlet.queue.capacity() > 0);
            has_space && !self.shared.is_held_up(*index)
        };
        let found = (sticky..outlets.len()).chain(0..sticky).find(flows).unwrap_or(sticky);
        if found != sticky {
            self.shared.sticky.store(found, Ordering::Relaxed);
        }
        found
    }

    fn queues(&self) -> Vec<mpsc::Sender<QueueItem>> {
        self.with_outlets(|outlets| outlets.iter().map(|outlet| outlet.queue.clone()).collect())
    }

    /// Waits until all queued records have succeeded or failed. Success means that each record of this producer so far is durable.
    ///
    /// # Errors
    /// [`ClientError::Undelivered`] if any record has failed since the start, or since [`Producer::take_failure`]. That includes
    /// failures which a delivery or an earlier flush has reported.
    pub async fn flush(&self) -> Result<(), ClientError> {
        let queues = self.queues();
        let mut ends = Vec::with_capacity(queues.len());
        for queue in queues {
            let (done, end) = oneshot::channel();
            // If the task has ended, the wait below fails.
            drop(queue.send(QueueItem::Flush(done)).await);
            ends.push(end);
        }

        let mut has_ended = false;
        for end in ends {
            has_ended |= end.await.is_err();
        }
        self.verdict(has_ended)
    }

    /// Returns the error that [`Producer::flush`] would return now, and forgets it. Call it when you have dealt with the failed
    /// records, and want to go on with this producer.
    #[must_use]
    pub fn take_failure(&self) -> Option<ClientError> {
        self.shared.failures.take()
    }

    fn verdict(&self, has_task_ended: bool) -> Result<(), ClientError> {
        self.shared.failures.check()?;
        if has_task_ended { Err(task_ended()) } else { Ok(()) }
    }

    /// Returns the statistics so far.
    #[must_use]
    pub fn summary(&self) -> ProducerSummary {
        let read = |progress: &Progress| *progress.summary.lock();
        ProducerSummary { partitions: self.shared.progress().iter().map(read).collect() }
    }

    /// Sends the queued records, waits for them, and returns the statistics. Returns at the latest
    /// after the delivery timeout.
    ///
    /// # Errors
    /// As [`Producer::flush`].
    pub async fn close(self) -> Result<ProducerSummary, ClientError> {
        let outlets = self.outlets.write().take();
        // Drops all queues first, so that the tasks end at the same time.
        let tasks: Vec<_> = outlets.into_iter().flatten().map(|outlet| outlet.task).collect();
        let mut has_panicked = false;
        for task in tasks {
            has_panicked |= task.await.is_err();
        }
        self.verdict(has_panicked).map(|()| self.summary())
    }
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::{ErrorCode, Retry};
    use tidelog_testkit::eventually_async;

    use super::*;
    use crate::tests::fake::{CHANNEL, FakeCluster, Fault, refusal};
    use crate::{ClientOptions, Outcome};

    /// Regression test. One partition had no leader and never filled its batch, so all records
    /// without a key went to it. They failed one after the other, although all other partitions
    /// worked.
    #[tokio::test]
    async fn records_without_a_key_skip_a_partition_without_a_leader() {
        let cluster = FakeCluster::start().await;
        cluster.with(|state| state.orphan = true);
        let client = Client::new(cluster.profile.clone(), ClientOptions::default()).unwrap();
        let producer = client.producer(CHANNEL, ProducerOptions::default()).await.unwrap();
        let record = NewRecord { partition: Some(1), ..NewRecord::value("held up") };
        let _held_up = producer.send(record).await.unwrap();
        eventually_async("the partition is held up", async || producer.shared.is_held_up(1)).await;
        for _ in 0..10 {
            let delivery = producer.send(NewRecord::value("flows")).await.unwrap();
            assert_eq!(delivery.await.unwrap().partition, 0);
        }
    }
    /// Regression test. The node rejected one batch permanently. The producer reported the later
    /// batches as possibly appended, although the node had rejected them too and its answers were
    /// about to arrive.
    #[tokio::test]
    async fn batches_after_a_rejected_one_are_reported_as_not_appended() {
        let cluster = FakeCluster::start().await;
        let client = Client::new(cluster.profile.clone(), ClientOptions::default()).unwrap();
        let options = ProducerOptions { batch_records: 1, ..ProducerOptions::default() };
        let producer = client.producer(CHANNEL, options).await.unwrap();

        // The producer sends several batches at once only after the first acknowledgement.
        producer.send(NewRecord::value("first")).await.unwrap().await.unwrap();
        let refused = refusal(ErrorCode::InvalidBatch, Retry::Never);
        cluster.with(|state| {
            state.withheld.send_replace(true);
            state.faults.push_back(Fault::Refuse(refused));
        });

        let mut deliveries = Vec::new();
        for _ in 0..4 {
            deliveries.push(producer.send(NewRecord::value("behind")).await.unwrap());
        }

        let queue = producer.queues().pop().unwrap();
        eventually_async("the queue is empty", async || queue.capacity() == queue.max_capacity()).await;
        cluster.with(|state| state.withheld.send_replace(false));
        for delivery in deliveries {
            let error = delivery.await.unwrap_err();
            assert_eq!(error.outcome(), Outcome::NotCommitted, "{error}");
        }
        assert_eq!(cluster.values(), ["first"]);
    }

    /// Regression test. A producer read the partitions only once. So after an operator had added some, it sent keys to other
    /// partitions than all newer producers, for as long as it ran.
    #[tokio::test]
    async fn a_running_producer_uses_added_partitions() {
        let cluster = FakeCluster::start().await;
        let client = Client::new(cluster.profile.clone(), ClientOptions::default()).unwrap();
        let metadata_max_age = Duration::from_millis(100);
        let options = ProducerOptions { metadata_max_age, ..ProducerOptions::default() };
        let producer = client.producer(CHANNEL, options).await.unwrap();
        let mut keys = (0_u8..).map(|byte| vec![byte]);
        let key = keys.find(|key| partition_of(key, 2).get() == 1).unwrap();
        let record = NewRecord::keyed(key, "paid");
        let first = producer.send(record.clone()).await.unwrap().await.unwrap();
        assert_eq!(first.partition, 0);

        cluster.with(|state| state.orphan = true);

        eventually_async("the producer knows the partition", async || producer.queues().len() == 2).await;
        let _held_up = producer.send(record).await.unwrap();
        eventually_async("the key has moved", async || producer.shared.is_held_up(1)).await;
    }
}
