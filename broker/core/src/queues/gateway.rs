//! An HTTP client knows only one node and keeps no session, but the queues of a channel have leaders on many
//! nodes. So this node does for the client what a native worker does itself:
//!
//! 1. It asks the leaders of the channel for records, one after the other. The first leader that has records
//!    ends the request. So a record that must be delivered without other records, as on its last attempt,
//!    stays alone.
//! 2. No leader waits for records, because only a few requests may be open between two nodes. This node waits
//!    instead, and its own replicas tell it which leaders to ask again.
//! 3. Each record gets a *receipt*, which has everything that its acknowledgement needs. So any node can
//!    forward the acknowledgement.
//!
//! A queue usually confirms the acknowledgement of a record that is already finished, so that a client can
//! repeat it. Two checks keep that from misleading a client. First, a receipt has a checksum over its queue
//! and its channel, so it is valid nowhere else. Second, a release or a rejection first renews the lock,
//! which fails unless the client still has the lock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{
    AcknowledgeType, Acknowledgement, Acknowledgements, ErrorReply, FailureReport, QueueAnswer, QueueRequest,
    Request, Retry, TakeRequest, TakeResult, TakenLog, WORKER_SETTINGS, typed,
};
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::{ChannelUuid, Generation, LogId, NodeId, Offset, Partition, QueueId};
use tidelog_wire::lengths::narrow;
use tidelog_wire::murmur2::murmur2;
use tidelog_wire::records::{Record, Records};

use super::WorkQueues;
use super::requests::{queue_of, settings_of};
use super::subscriptions::check_channel;
use crate::access::quotas::Meter;
use crate::effects::Deadline;
use crate::error::{BrokerError, not_ready};
use crate::forwarding::Forwarder;
use crate::place;
use crate::records::fetch::{NoBudget, ResponseBudget};

/// Most bytes of the records of one request. A single record may be larger.
const BYTES_MAX: u32 = 1 << 20;
/// The memory of an answer for each byte of its jobs: the records, and their encoding as text.
const ANSWER_FACTOR: usize = 3;
/// With less spare memory than this, a take waits for the memory of a whole answer.
const SPARE_BYTES_MIN: usize = 256 << 10;
/// Shortest time between two passes over the leaders. A replica may show work that its leader does not give out.
const PASS_MIN: Duration = Duration::from_millis(20);
/// A request waits at least this long for its quota.
const QUOTA_WAIT_MIN: Duration = Duration::from_secs(10);

/// A locked record.
#[derive(Clone, Debug)]
pub struct LockedJob {
    /// Its log.
    pub log: LogId,
    /// The record.
    pub record: Record,
    /// How often it was delivered, including this time.
    pub deliveries: u32,
    /// How long the lock lasts.
    pub lock_ms: u32,
    /// For [`QueueGateway::acknowledge`], on any node.
    pub receipt: String,
}

/// The queues of one share group in one generation of a channel.
#[derive(Clone, Copy, Debug)]
pub struct QueueGateway<'a> {
    queues: WorkQueues<'a>,
    group: &'a str,
    generation: Generation,
    uuid: ChannelUuid,
    queue: QueueId,
}

impl<'a> WorkQueues<'a> {
    fn forwarder(self) -> Forwarder<'a> {
        self.records().forwarder()
    }

    /// As [`WorkQueues::subscribe`], on any node. The queues begin at the first record, unless somebody has
    /// set `share.auto.offset.reset`. A new share group gets the [`WORKER_SETTINGS`], but no dead-letter
    /// channel, because the client needs only the permission to read.
    pub async fn subscribe_anywhere(self, group: &str, channel: &str) -> Result<(), ErrorReply> {
        let starts = self.default_starts(group, channel).await.map_err(|error| error.reply())?;
        self.create_for_workers(group, channel).await?;
        let group = group.to_owned();
        let channel = channel.to_owned();
        self.route(QueueRequest::Subscribe { group, channel, starts, tenant: None }).await
    }

    /// Creates a missing share group. The caller has checked the permission to read it, and has a current
    /// catalogue.
    async fn create_for_workers(self, group: &str, channel: &str) -> Result<(), ErrorReply> {
        let catalogue = self.context.open().map_err(|error| error.reply())?.catalogue();
        if catalogue.share_groups().get(group).is_some() {
            return Ok(());
        }
        if Box::pin(self.forwarder().ask(typed::consumer_group(group))).await?.is_some() {
            return Err(BrokerError::ConsumerGroupExists { name: group.to_owned() }.reply());
        }

        // A refused subscription must leave no share group behind, because this client may not be able to
        // delete it.
        drop(self.admit_subscription(&catalogue, channel).map_err(|error| error.reply())?);
        let changes = WORKER_SETTINGS.map(|(name, value)| (name.to_owned(), Some(value.to_owned())));
        self.store_settings(group, changes.into(), true).await.map_err(|error| error.reply())
    }

    async fn default_starts(self, group: &str, channel: &str) -> Result<Vec<(LogId, Offset)>, BrokerError> {
        self.check_group(Operation::Read, group)?;
        self.context.check_channel(Operation::Read, channel)?;
        let catalogue = self.current_catalogue().await?;
        let unknown = || BrokerError::UnknownChannel { name: channel.to_owned() };
        let generation = place::live(&catalogue, channel).ok_or_else(unknown)?.generation;
        let first = LogId { generation, partition: Partition(0) };
        let found = catalogue.share_groups().get(group);
        let has_start = found.is_some_and(|found| found.settings.contains_key("share.auto.offset.reset"));

        if has_start || queue_of(&catalogue, group, first).is_ok() {
            return Ok(Vec::new());
        }
        // The coordinator skips a part of this check for a request with starts.
        check_channel(&catalogue, &settings_of(&catalogue, group), channel)?;
        Ok(vec![(first, Offset::ZERO)])
    }

    /// Finds the queues of `group` for `channel`. Fails unless the share group has subscribed to it.
    pub async fn gateway(self, group: &'a str, channel: &str) -> Result<QueueGateway<'a>, BrokerError> {
        self.check_group(Operation::Read, group)?;
        self.context.check_channel(Operation::Read, channel)?;
        // With an old catalogue, a valid receipt would look like one of other queues.
        let catalogue = self.current_catalogue().await?;
        let unknown = || BrokerError::UnknownChannel { name: channel.to_owned() };
        let found = place::live(&catalogue, channel).ok_or_else(unknown)?;
        let generation = found.generation;
        let uuid = found.uuid;
        let queue = queue_of(&catalogue, group, LogId { generation, partition: Partition(0) })?;
        Ok(QueueGateway { queues: self, group, generation, uuid, queue })
    }

    /// Answers a take that a gateway has sent. The gateway limits their number, and so their memory.
    pub(super) async fn take_forwarded(self, request: TakeRequest) -> Result<QueueAnswer, BrokerError> {
        let request = TakeRequest { wait_ms: 0, ..request };
        let (taken, batches) = Box::pin(self.take_native(&request, &mut NoBudget)).await?;
        Ok(QueueAnswer::TakenWithBatches(taken, batches.into_iter().map(Vec::from).collect()))
    }

    async fn route(self, request: QueueRequest) -> Result<(), ErrorReply> {
        Box::pin(self.forwarder().route(Request::Queues(request), Bytes::new())).await.map(drop)
    }
}

/// Reserves the memory for an answer, and returns how many bytes of jobs fit into it.
async fn reserve(budget: &mut impl ResponseBudget) -> u32 {
    let whole = narrow(BYTES_MAX.into()) * ANSWER_FACTOR;
    let spare = budget.reserve_spare(whole);
    if spare >= SPARE_BYTES_MIN {
        return u32::try_from(spare / ANSWER_FACTOR).map_or(BYTES_MAX, |bytes| bytes.min(BYTES_MAX));
    }
    budget.shrink(0);
    budget.grow(whole).await;
    BYTES_MAX
}

impl QueueGateway<'_> {
    /// Locks up to `count` records, within the quota of `meter`. `budget` then has the memory for an answer with them.
    /// Returns none after `wait`, or when the node stops.
    ///
    /// Without a record, it fails if it could not ask the leader of a partition. If the caller stops waiting, records may
    /// stay locked until their locks end.
    pub async fn take(
        self,
        count: u32,
        wait: Duration,
        meter: &Meter,
        budget: &mut impl ResponseBudget,
    ) -> Result<Vec<LockedJob>, BrokerError> {
        let context = self.queues.context;
        let effects = self.queues.context.effects();
        let deadline = effects.after(wait);
        let quota_wait = wait.max(QUOTA_WAIT_MIN);
        let quota_deadline = effects.after(quota_wait);
        let mut asks_all = true;

        loop {
            let next_pass = effects.after(PASS_MIN);
            let (leaders, changed) = self.queues.leaders_with_work(self.group, self.generation, asks_all)?;
            let mut leaders = Vec::from_iter(leaders);
            let first = narrow(self.queues.random_token()? >> 32).checked_rem(leaders.len()).unwrap_or(0);
            leaders.rotate_left(first);

            let mut outcome = Ok(Vec::new());
            for leader in leaders {
                match Box::pin(self.take_at(leader, count, meter, budget, (quota_deadline, quota_wait))).await
                {
                    Ok(jobs) if jobs.is_empty() => {}
                    Ok(jobs) => return Ok(jobs),
                    Err(error) => outcome = Err(error),
                }
                budget.shrink(0);
            }

            let is_final = outcome.as_ref().is_err_and(|error| error.reply().retry == Retry::Never);
            if is_final || effects.has_passed(deadline) {
                return outcome;
            }

            effects.by(deadline, changed).await;
            effects.sleep_until(next_pass).await;
            if context.is_stopping() {
                return outcome;
            }
            // A replica may lag, so only the leaders can say that there is no work.
            asks_all = outcome.is_err() || effects.has_passed(deadline);
        }
    }

    async fn take_at(
        self,
        leader: Option<NodeId>,
        records_max: u32,
        meter: &Meter,
        budget: &mut impl ResponseBudget,
        (quota_deadline, quota_wait): (Deadline, Duration),
    ) -> Result<Vec<LockedJob>, BrokerError> {
        let context = self.queues.context;
        let effects = self.queues.context.effects();
        let leader = leader.ok_or_else(|| not_ready!("a partition without a leader"))?;
        let late = || BrokerError::OverQuota { node: context.node(), seconds: quota_wait.as_secs() };
        let until = quota_deadline.max(effects.after(PASS_MIN));
        let mut admitted = effects.by(until, meter.admit_page()).await.ok_or_else(late)?;
        let allowed =
            admitted.as_ref().and_then(|admitted| u32::try_from(meter.fetch_bytes_max(admitted)).ok());
        let reserved =
            effects.by(until, reserve(budget)).await.ok_or_else(|| not_ready!("memory for jobs"))?;
        let request = typed::forwarded_take(TakeRequest {
            group: self.group.to_owned(),
            generation: self.generation,
            records_max,
            bytes_max: allowed.unwrap_or(BYTES_MAX).min(reserved),
            wait_ms: 0,
            acknowledgements: Vec::new(),
        });

        let (taken, batches) =
            self.queues.forwarder().ask_node(leader, request).await.map_err(BrokerError::Forwarded)?;
        let payload = Bytes::from(batches.concat());
        admitted.iter_mut().for_each(|admitted| meter.settle_fetch(admitted, None, payload.len()));
        self.jobs_of(&taken, payload)
    }

    fn jobs_of(self, taken: &TakeResult, mut payload: Bytes) -> Result<Vec<LockedJob>, BrokerError> {
        let mut jobs = Vec::new();
        for &TakenLog { log, bytes, ref acquired } in &taken.logs {
            let failed = |error: &dyn ToString| BrokerError::ReadFailed { log, reason: error.to_string() };
            let mut batches = payload.split_to(narrow(bytes.into()).min(payload.len()));
            while let Some(batch) =
                AnyBatch::take_first(&mut batches, BatchLimits::CAP).map_err(|error| failed(&error))?
            {
                for record in Records::of(&batch).map_err(|error| failed(&error))? {
                    let record = record.map_err(|error| failed(&error))?;
                    // A very large record comes with the others of its batch.
                    let range =
                        acquired.iter().find(|range| (range.first..=range.last).contains(&record.offset));
                    let Some(range) = range else { continue };
                    let receipt = self.receipt(log.partition, record.offset, taken.holder);
                    jobs.push(LockedJob {
                        log,
                        record,
                        deliveries: range.deliveries,
                        lock_ms: taken.lock_ms,
                        receipt,
                    });
                }
            }
        }
        Ok(jobs)
    }

    /// Ends or renews the locks of these `receipts`. Returns the places of those that a quorum has not confirmed, with the
    /// reason. The receipts of one take in one partition succeed or fail together.
    ///
    /// The error is the place of a receipt that these queues did not give out. Nothing was done then.
    pub async fn acknowledge(
        self,
        receipts: &[String],
        kind: AcknowledgeType,
        report: Option<FailureReport>,
    ) -> Result<BTreeMap<usize, ErrorReply>, usize> {
        let mut takes: BTreeMap<(Partition, u64), (BTreeSet<Offset>, Vec<usize>)> = BTreeMap::new();
        for (place, receipt) in receipts.iter().enumerate() {
            let (partition, offset, holder) = self.parse(receipt).ok_or(place)?;
            let (offsets, places) = takes.entry((partition, holder)).or_default();
            offsets.insert(offset);
            places.push(place);
        }

        let report = report.map(FailureReport::shortened);
        let mut sent = Vec::new();
        for (take, (offsets, _)) in &takes {
            sent.push(self.acknowledge_take(*take, offsets, kind, report.clone()));
        }

        let results = join_all(sent).await;
        let mut failed = BTreeMap::new();
        for ((_, places), result) in takes.values().zip(results) {
            failed.extend(places.iter().filter_map(|place| Some((*place, result.clone().err()?))));
        }
        Ok(failed)
    }

    async fn acknowledge_take(
        self,
        (partition, holder): (Partition, u64),
        offsets: &BTreeSet<Offset>,
        kind: AcknowledgeType,
        report: Option<FailureReport>,
    ) -> Result<(), ErrorReply> {
        let request = |kind, report| {
            let ranges = offsets.iter().map(|&first| Acknowledgement { first, last: first, kind }).collect();
            let log = LogId { generation: self.generation, partition };
            let records = Acknowledgements { log, holder, ranges };
            QueueRequest::Acknowledge { group: self.group.to_owned(), records, report }
        };
        if !matches!(kind, AcknowledgeType::Accept | AcknowledgeType::Renew) {
            self.queues.route(request(AcknowledgeType::Renew, None)).await?;
        }
        self.queues.route(request(kind, report)).await
    }

    /// The checksum only finds mistakes. The random `holder` is what protects a lock.
    fn receipt(self, partition: Partition, offset: Offset, holder: u64) -> String {
        let lock = format!("{partition}-{offset}-{holder:016x}");
        let checksum = murmur2(format!("{} {} {lock}", self.uuid, self.queue).as_bytes());
        format!("{lock}-{checksum:08x}")
    }

    fn parse(self, receipt: &str) -> Option<(Partition, Offset, u64)> {
        let mut parts = receipt.split('-');
        let partition = Partition(parts.next()?.parse().ok()?);
        let offset = Offset(parts.next()?.parse().ok()?);
        let holder = u64::from_str_radix(parts.next()?, 16).ok()?;
        (self.receipt(partition, offset, holder) == receipt).then_some((partition, offset, holder))
    }
}
