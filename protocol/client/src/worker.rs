//! A worker of a share group: locks records of one channel, and acknowledges each.
//!
//! 1. [`Client::worker`] creates the group with safe settings if it is new, and subscribes it to the channel.
//! 2. [`Worker::take`] locks records at one node, and never more than the caller asks for. See `taking`.
//! 3. [`Worker::acknowledge`] ends or renews locks. It returns once the log's leader has confirmed that a quorum has
//!    the change.
//!
//! A lock belongs to a token, and not to a connection or a node. So it survives a failover, and the worker repeats an
//! acknowledgement at the new leader. A repetition is harmless: it cannot touch a later lock, which has another token.
//!
//! The worker does not renew locks by itself. If a job may take longer than [`Job::lock`], call [`Worker::renew`].
//!
//! Not here: what operators do with groups (`queues`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_messages::protocol::{
    AcknowledgeType, Acknowledgement, Acknowledgements, Answer, ErrorCode, FailureReport, QueueRequest,
    Request,
};
use tidelog_wire::ids::{LogId, Offset};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::admin::ITEMS_PER_REQUEST_MAX;
use crate::client::Client;
use crate::error::ClientError;
use crate::options::WorkerOptions;
use crate::requests::{leader_of, unexpected};

mod job;
mod taking;

pub use job::Job;
use taking::Taker;

/// Takes and acknowledges the records of one channel for one share group.
///
/// Cheap to clone. Clones acknowledge at the same time, also during a take. They take one after the other: for
/// parallel takes, call [`Client::worker`] again.
///
/// ```no_run
/// # async fn example(client: tidelog_client::Client) -> Result<(), tidelog_client::ClientError> {
/// let worker = client.worker("mails", tidelog_client::WorkerOptions::new("senders")).await?;
/// loop {
///     let jobs = worker.take(10).await?;
///     for job in &jobs {
///         println!("delivery {}: {:?}", job.deliveries, job.record.value);
///     }
///     worker.accept(&jobs).await?;
/// }
/// # }
/// ```
///
/// That loop waits for two commits in each turn. If jobs are short, accept them with the next take:
///
/// ```no_run
/// # async fn example(worker: tidelog_client::Worker) -> Result<(), tidelog_client::ClientError> {
/// let mut jobs = Vec::new();
/// loop {
///     let (accepted, taken) = worker.accept_and_take(&jobs, 10).await;
///     if let Err(error) = accepted {
///         eprintln!("the last jobs may be delivered again: {error}");
///     }
///     jobs = taken?;
///     for job in &jobs {
///         println!("{:?}", job.record.value);
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Worker {
    subscription: Arc<Subscription>,
    taker: Arc<Mutex<Taker>>,
}

/// What all requests of a worker have in common.
#[derive(Debug)]
struct Subscription {
    client: Client,
    channel: String,
    options: WorkerOptions,
    /// Each take has a receiver, until the caller has its records or they are back in their queue.
    takes: watch::Sender<()>,
}

impl Client {
    /// Creates a worker for a channel. Creates its group as [`Admin::create_share_group`](crate::Admin::create_share_group) does, and subscribes it.
    ///
    /// # Errors
    /// Those of [`Client::active_channel`], [`Admin::create_share_group`](crate::Admin::create_share_group) and [`Admin::subscribe`](crate::Admin::subscribe). A repeated call
    /// completes the work.
    pub async fn worker(&self, channel: &str, options: WorkerOptions) -> Result<Worker, ClientError> {
        let info = self.active_channel(channel).await?;
        Box::pin(self.admin().create_share_group(&options.group, &options.settings)).await?;
        self.admin().subscribe(&options.group, channel, &[]).await?;
        let channel = channel.to_owned();
        let takes = watch::Sender::new(());
        let subscription = Arc::new(Subscription { client: self.clone(), channel, options, takes });
        let taker = Arc::new(Mutex::new(Taker::new(subscription.clone(), &info)));
        Ok(Worker { subscription, taker })
    }
}

impl Worker {
    /// Waits for records, locks 1 to `records_max` of them, and returns them.
    ///
    /// If you cancel the call, a task returns the records that it has locked meanwhile. That counts as a delivery, but
    /// not as a failure. [`Worker::take_within`] bounds the wait without that cost.
    ///
    /// # Errors
    /// You may call it again after each of them. Records whose answer was lost or invalid come back when their locks
    /// expire.
    /// - [`ClientError::Timeout`]: no partition has had a leader for the client's `request_timeout`.
    /// - [`ClientError::UnknownChannel`]: the channel was deleted. If it is created again, the worker continues there.
    /// - [`ClientError::Refused`]: for example, the group was deleted, or a permission is missing.
    /// - [`ClientError::BadBatch`], [`ClientError::BadRecords`], [`ClientError::WrongRecords`]: the answer is invalid.
    /// - [`ClientError::Option`]: `records_max` is 0.
    pub async fn take(&self, records_max: u32) -> Result<Vec<Job>, ClientError> {
        self.taker.lock().await.take(records_max, None).await
    }

    /// As [`Worker::take`], but returns no job if none has arrived after `wait`. The call always awaits a node that
    /// may be locking records for it.
    ///
    /// An empty result does not prove that the queues are empty: [`Admin::share_group`](crate::Admin::share_group) tells that.
    ///
    /// # Errors
    /// As [`Worker::take`].
    pub async fn take_within(&self, records_max: u32, wait: Duration) -> Result<Vec<Job>, ClientError> {
        let deadline = Instant::now().checked_add(wait);
        self.taker.lock().await.take(records_max, deadline).await
    }

    /// Accepts jobs, and locks up to `records_max` next ones. Returns the results of [`Worker::accept`] and of the take.
    ///
    /// Both usually share one request and one commit. The call does not wait for records, so it may return none. Only without
    /// `jobs` does it wait, as [`Worker::take`] does.
    pub async fn accept_and_take(
        &self,
        jobs: &[Job],
        records_max: u32,
    ) -> (Result<(), ClientError>, Result<Vec<Job>, ClientError>) {
        if jobs.is_empty() {
            return (Ok(()), self.take(records_max).await);
        }

        let accepts = requests_of(jobs, AcknowledgeType::Accept);
        // The accept must not wait for another take of this worker.
        let Ok(mut taker) = self.taker.try_lock() else { return (self.accept(jobs).await, Ok(Vec::new())) };
        let Some(node) = taker.node_for(&accepts).filter(|_| records_max > 0) else {
            return tokio::join!(
                Box::pin(self.accept(jobs)),
                Box::pin(taker.take(records_max, Some(Instant::now())))
            );
        };

        let (is_accepted, taken) = taker.take_at(node, records_max, accepts).await;
        drop(taker);
        (if is_accepted { Ok(()) } else { Box::pin(self.accept(jobs)).await }, taken)
    }

    /// Waits until the records of slow or cancelled takes are back in their queues. Call it before the program ends.
    /// Otherwise their locks expire, which counts as a failure.
    ///
    /// Without an answer of the nodes, this takes up to twice the client's `request_timeout`.
    pub async fn close(&self) {
        self.subscription.takes.closed().await;
    }

    /// Acknowledges jobs, with one request for each log and take. On return a quorum has the change.
    ///
    /// A request changes all its records or none. After an error, other requests may have succeeded. You may repeat
    /// the call.
    ///
    /// # Errors
    /// - [`ClientError::LockLost`]: a lock has expired, so another worker may get the record.
    /// - [`ClientError::ChannelChanged`], [`ClientError::UnknownChannel`]: the channel was deleted.
    /// - [`ClientError::Timeout`], [`ClientError::MayHaveCommitted`], [`ClientError::Refused`].
    pub async fn acknowledge(&self, jobs: &[Job], kind: AcknowledgeType) -> Result<(), ClientError> {
        self.subscription.acknowledge(jobs, kind, None).await
    }

    /// As [`Worker::acknowledge`], for a release or a reject. If that gives a record up, its dead letter has the `report`.
    ///
    /// # Errors
    /// As [`Worker::acknowledge`].
    pub async fn fail(
        &self,
        jobs: &[Job],
        kind: AcknowledgeType,
        report: FailureReport,
    ) -> Result<(), ClientError> {
        self.subscription.acknowledge(jobs, kind, Some(report.shortened())).await
    }

    /// Finishes jobs. After `Ok`, their records are never delivered again.
    ///
    /// # Errors
    /// As [`Worker::acknowledge`].
    pub async fn accept(&self, jobs: &[Job]) -> Result<(), ClientError> {
        self.acknowledge(jobs, AcknowledgeType::Accept).await
    }

    /// Reports that jobs have failed. They are delivered again after the group's back-off, or given up at its limit.
    ///
    /// # Errors
    /// As [`Worker::acknowledge`].
    pub async fn release(&self, jobs: &[Job]) -> Result<(), ClientError> {
        self.acknowledge(jobs, AcknowledgeType::Release { delay_ms: None }).await
    }

    /// As [`Worker::release`], with `delay` instead of the back-off. At most 7 days count.
    ///
    /// # Errors
    /// As [`Worker::acknowledge`].
    pub async fn release_after(&self, jobs: &[Job], delay: Duration) -> Result<(), ClientError> {
        let delay_ms = Some(u32::try_from(delay.as_millis()).unwrap_or(u32::MAX));
        self.acknowledge(jobs, AcknowledgeType::Release { delay_ms }).await
    }

    /// Gives up jobs that can never succeed. They become dead letters.
    ///
    /// # Errors
    /// As [`Worker::acknowledge`].
    pub async fn reject(&self, jobs: &[Job]) -> Result<(), ClientError> {
        self.acknowledge(jobs, AcknowledgeType::Reject).await
    }

    /// Lets the locks of jobs begin again.
    ///
    /// # Errors
    /// As [`Worker::acknowledge`].
    pub async fn renew(&self, jobs: &[Job]) -> Result<(), ClientError> {
        self.acknowledge(jobs, AcknowledgeType::Renew).await
    }
}

impl Subscription {
    async fn acknowledge(
        self: &Arc<Self>,
        jobs: &[Job],
        kind: AcknowledgeType,
        report: Option<FailureReport>,
    ) -> Result<(), ClientError> {
        let mut requests = requests_of(jobs, kind);
        let Some(own) = requests.pop() else { return Ok(()) };
        let mut others = JoinSet::new();
        for request in requests {
            let subscription = self.clone();
            let report = report.clone();
            others.spawn(async move { subscription.send(request, kind, report).await });
        }

        let result = self.send(own, kind, report).await;
        others.join_all().await.into_iter().fold(result, Result::and)
    }

    async fn send(
        &self,
        records: Acknowledgements,
        kind: AcknowledgeType,
        report: Option<FailureReport>,
    ) -> Result<(), ClientError> {
        let log = records.log;
        let group = self.options.group.clone();
        let request = Request::Queues(QueueRequest::Acknowledge { group, records, report });
        let call = self.client.call_of(leader_of(&self.channel, log), &request);
        match self.client.try_call(&call).await {
            (Ok((_, frame)), _) if matches!(frame.answer, Ok(Answer::Done)) => Ok(()),
            (Ok((node, _)), _) => Err(unexpected(node, &request)),
            (Err(ClientError::Refused { node, reply, .. }), is_repeated)
                if reply.code == ErrorCode::LockLost =>
            {
                // An earlier attempt may have ended the lock. If the lock has expired instead, the records come back, too.
                // A repeated accept or reject succeeds, so for them this answer is certain.
                let gives_back = matches!(kind, AcknowledgeType::Release { .. } | AcknowledgeType::Return);
                if is_repeated && gives_back { Ok(()) } else { Err(ClientError::LockLost { node, reply }) }
            }
            (Err(error), is_uncertain) => Err(call.failure(error, is_uncertain)),
        }
    }
}

/// Merges jobs, in any order and with repetitions, into as few ranges and requests as possible.
fn requests_of(jobs: &[Job], kind: AcknowledgeType) -> Vec<Acknowledgements> {
    let mut locks: BTreeMap<(LogId, u64), BTreeSet<Offset>> = BTreeMap::new();
    for job in jobs {
        locks.entry((job.log, job.token)).or_default().insert(job.record.offset);
    }

    let mut requests = Vec::new();
    for ((log, holder), offsets) in locks {
        let mut ranges: Vec<Acknowledgement> = Vec::new();
        for offset in offsets {
            match ranges.last_mut() {
                Some(range) if range.last.plus(1) == offset => range.last = offset,
                _ => ranges.push(Acknowledgement { first: offset, last: offset, kind }),
            }
        }

        let request = |ranges: &[Acknowledgement]| Acknowledgements { log, holder, ranges: ranges.to_vec() };
        requests.extend(ranges.chunks(ITEMS_PER_REQUEST_MAX).map(request));
    }
    requests
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use tidelog_messages::protocol::{Frame, FrameLimits, encode_request};
    use tidelog_wire::ids::{Generation, Partition, TimestampMs};
    use tidelog_wire::records::Record;

    use super::*;

    fn job(partition: u32, token: u64, offset: u64) -> Job {
        let offset = Offset(offset);
        let timestamp = TimestampMs::ZERO;
        let record = Record { offset, timestamp, key: None, value: None, headers: Vec::new() };
        let log = LogId { generation: Generation(1), partition: Partition(partition) };
        Job { record, log, deliveries: 1, token, jobs_max: None, lock: Duration::ZERO }
    }

    #[test]
    fn neighbours_of_one_log_and_one_take_become_one_range() {
        let jobs = [job(0, 7, 5), job(1, 7, 6), job(0, 7, 4), job(0, 8, 6), job(0, 7, 5), job(0, 7, 9)];
        let shown = |request: Acknowledgements| {
            let ranges = request.ranges.iter().map(|range| (range.first.get(), range.last.get()));
            (request.log.partition.get(), request.holder, ranges.collect::<Vec<_>>())
        };
        let requests: Vec<_> = requests_of(&jobs, AcknowledgeType::Accept).into_iter().map(shown).collect();
        assert_eq!(requests, [(0, 7, vec![(4, 5), (9, 9)]), (0, 8, vec![(6, 6)]), (1, 7, vec![(6, 6)])]);
    }

    #[test]
    fn scattered_jobs_make_requests_that_a_node_accepts() {
        let jobs: Vec<_> = (0..10_000).map(|number| job(0, u64::MAX, (1 << 62) + 2 * number)).collect();
        for records in requests_of(&jobs, AcknowledgeType::Release { delay_ms: Some(u32::MAX) }) {
            let report =
                FailureReport { message: "m".repeat(999), exit_code: Some(1), output: "o".repeat(9_999) };
            let request = QueueRequest::Acknowledge {
                group: "g".repeat(255),
                records,
                report: Some(report.shortened()),
            };
            let mut bytes = BytesMut::new();
            encode_request(1, &Request::Queues(request), 0, &mut bytes).unwrap();
            assert!(Frame::take(&mut bytes, FrameLimits::REQUESTS).unwrap().is_some());
        }
    }
}
