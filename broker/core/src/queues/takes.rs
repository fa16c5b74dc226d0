//! A worker asks for records from many logs, and most of these logs may have no work. Asking the task of
//! every queue would be wasteful. So such a request, a *take*, works in three steps:
//!
//! 1. The stored queues show which logs may have work, and how much. That needs no task and no raft entry.
//! 2. The request divides its limits among these logs, beginning with a random log, and asks their tasks at
//!    the same time.
//! 3. If no log has a record, the request waits: for an append, for a record that becomes due, or for a
//!    task's signal that a lock has ended. If a log seemed to have work but delivered nothing, the request
//!    asks it again only after a change or a pause.
//!
//! Records that have failed come in smaller batches, from one log. On its last attempt, a record must be
//! delivered alone, so that no other record can make it fail. The session of a Kafka client gets such a
//! record only while it holds no other record, and then gets no further record.
//! [Reservations](super::workers::reservations) extend that rule to the other nodes.
//!
//! Some Kafka clients ask one node at a time, and would wait at an idle node while another node has work. So
//! their wait ends early if a replica on this node shows work elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use tidelog_engine::log::LogReader;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{
    AcknowledgeType, Acknowledgements, QUEUE_RECORDS_PER_REQUEST_MAX, Retry, TakeRequest, TakeResult,
    TakenLog,
};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::{Holder, NEVER, Queue, QueueKey, Queues, RecordState, UnfinishedRecord};
use tidelog_wire::ids::{Generation, GroupId, LogId, NodeId, Offset, Partition, RaftIndex, TimestampMs};
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::FETCH_BYTES_MAX;
use tokio::sync::{Notify, watch};

use super::jobs::Job;
use super::packing::{AcquiredRecords, LockRequest, OtherWork};
use super::pending_state::ClockReadings;
use super::requests::{PendingAcknowledgements, queue_of, settings_of};
use super::settings::ShareSettings;
use super::space::Space;
use super::workers::Worker;
use super::workers::reservations::Turn;
use super::{QueueLocation, WorkQueues};
use crate::effects::Deadline;
use crate::error::{BrokerError, not_ready};
use crate::place;
use crate::records::committed::visible_to;
use crate::records::fetch::{ResponseBudget, USUAL_BATCH_BYTES};

/// Most logs from which one request takes records.
const LOGS_MAX: usize = 64;
/// A log without a record is asked again after this time, unless it changes earlier.
const PAUSE: Duration = Duration::from_millis(100);
/// The longest wait of a client that asks nodes in turn: if another node has work, and if this node cannot know that.
const WORK_ELSEWHERE: Duration = Duration::from_millis(5);
const UNKNOWN_ELSEWHERE: Duration = Duration::from_millis(50);
/// A request that waits for a reservation looks again after pauses that grow from the first time to the second.
const RESERVED_PAUSES: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(50));
/// It ends after this time, so that a client which asks one node at a time moves on.
const RESERVED_WAIT: Duration = Duration::from_millis(500);
/// Only a leader announces the end of a lock. So a gateway looks at the queues again after this time.
const GATEWAY_PAUSE: Duration = Duration::from_millis(250);
/// Work at another node counts as unknown once its queue has delivered nothing for this time.
const NEGLECTED_MS: i64 = 60_000;

/// The limits of a request for records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TakeLimits {
    /// Most records. With 0, nothing is locked, and the result only tells whether there is work.
    pub records_max: usize,
    /// Most bytes, at most about 1 MiB. One record may exceed it.
    pub bytes_max: usize,
    /// Longest wait for a record. The limit of this node applies, too.
    pub wait: Duration,
    /// Whether the client asks no other node meanwhile.
    pub asks_in_turn: bool,
}

/// The result of a request for records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TakenRecords {
    /// The logs with locked records or with an error.
    pub logs: Vec<(LogId, Result<AcquiredRecords, BrokerError>)>,
    /// Whether a log has a record that the request has not taken.
    pub has_work: bool,
}

/// What a replica on this node shows of one queue.
struct QueueView {
    place: QueueLocation,
    /// The log, as the share group sees it.
    reader: LogReader,
    /// The revision of the queue and the end of the log.
    seen: (RaftIndex, Offset),
    /// At most so many records can be delivered now.
    work: u64,
    /// Whether a record that needs a smaller batch may be due.
    has_retries: bool,
    /// Whether a record must be alone, or is.
    has_lone_record: bool,
    /// Whether such a record can be delivered now.
    has_due_lone_record: bool,
    /// Whether it has delivered nothing for a while. Perhaps no member reads its channel any more.
    is_neglected: bool,
    /// When a record becomes due.
    wake: TimestampMs,
}

/// What wakes a request: changes of the queues of its share group, and the reservations of its member.
struct Changes {
    of_group: watch::Receiver<()>,
    of_member: Option<watch::Receiver<()>>,
}

/// One pass over the logs of a request.
struct Survey<'a> {
    handle: &'a NodeHandle,
    catalogue: Arc<Catalogue>,
    settings: ShareSettings,
    unfinished_max: usize,
    now: ClockReadings,
}

/// Who asks the logs of one pass, and for what.
struct TakeContext<'a, 'b> {
    worker: &'a Worker,
    /// What it has from earlier requests.
    company: OtherWork,
    limits: TakeLimits,
    pending: &'a mut PendingAcknowledgements<'b>,
}

impl WorkQueues<'_> {
    /// Locks records of `group` for `worker`, in logs that this node leads. Returns once a quorum has the locks. `budget`
    /// covers the records on return. The `pending` acknowledgements share the entries of the first locks, and wait for nothing.
    ///
    /// Returns without records when the time is over, the node stops, or one of the logs has an error. If the caller stops
    /// waiting, records may stay locked until their locks end.
    pub async fn take(
        self,
        group: &str,
        worker: &Worker,
        logs: &[LogId],
        limits: TakeLimits,
        mut pending: PendingAcknowledgements<'_>,
        budget: &mut impl ResponseBudget,
    ) -> Result<TakenRecords, BrokerError> {
        let effects = self.context.effects();
        let mut deadline = effects.after(limits.wait.min(self.context.limits().fetch_wait));
        let mut asked: BTreeMap<LogId, ((RaftIndex, Offset), Deadline)> = BTreeMap::new();
        let mut pause = RESERVED_PAUSES.0;
        loop {
            self.check_group(Operation::Read, group)?;
            let handle = self.context.open()?;
            let changes = self.changes(group, worker);
            let catalogue = handle.catalogue();
            let now = self.queue_clocks(handle);
            let settings = settings_of(&catalogue, group);
            let unfinished_max = self.context.limits().unfinished_records;
            let survey = Survey { handle, catalogue, settings, unfinished_max, now };
            let (mut looks, mut taken) = self.look_at(&survey, group, logs).await;

            asked.retain(|_, (_, until)| !effects.has_passed(*until));
            let is_new =
                |look: &&QueueView| asked.get(&look.place.key.log).is_none_or(|(seen, _)| *seen != look.seen);
            let mut busy: Vec<&QueueView> =
                looks.iter().filter(|look| look.work > 0).filter(is_new).collect();
            if busy.len() > 1 {
                let first = usize::try_from(self.random_token()?).unwrap_or_default() % busy.len();
                busy.rotate_left(first);
            }

            let company = survey.company(&looks, worker.holder, &pending);
            let mut is_idle = true;
            let mut until = deadline;
            match self.agree(worker, company, &mut busy, &mut pending).await {
                Some((company, _turn)) if !busy.is_empty() => {
                    is_idle = false;
                    let asking = TakeContext { worker, company, limits, pending: &mut pending };
                    for look in self.take_from(&busy, asking, budget, &mut taken).await? {
                        asked.insert(look.place.key.log, (look.seen, effects.after(PAUSE)));
                    }

                    if let (Some(member), OtherWork::Nothing, Some((log, Err(_)))) =
                        (worker.member(), company, taken.logs.last())
                    {
                        member.pause(*log, effects.now());
                    }
                }
                Some(_) => {}
                None if company.is_none() => until = effects.after(PAUSE),
                None => {
                    deadline = deadline.min(effects.after(RESERVED_WAIT));
                    until = effects.after(pause);
                    pause = RESERVED_PAUSES.1.min(pause * 2);
                }
            }

            pending.send();
            if is_idle && limits.asks_in_turn {
                let (others, wait) = survey.elsewhere(group);
                deadline = wait.map_or(deadline, |wait| deadline.min(effects.after(wait)));
                looks.extend(others);
            }
            if taken.has_work || !taken.logs.is_empty() || effects.has_passed(deadline) {
                return Ok(taken);
            }
            if is_idle {
                let until = asked.values().map(|(_, until)| *until).fold(deadline.min(until), Deadline::min);
                self.wait(&looks, now, until, changes).await;
                if self.context.is_stopping() {
                    return Ok(taken);
                }
            }
        }
    }

    /// What `worker` may get beside its `company` here and its records on other nodes. `None` if it has to wait. Puts a log
    /// with a record that must be alone first.
    async fn agree<'w>(
        self,
        worker: &'w Worker,
        company: Option<OtherWork>,
        busy: &mut [&QueueView],
        pending: &mut PendingAcknowledgements<'_>,
    ) -> Option<(OtherWork, Option<Turn<'w>>)> {
        let company = company?;
        let Some(member) = worker.member() else { return Some((company, None)) };
        let may_reserve = |look: &&QueueView| {
            look.has_due_lone_record && !member.is_paused(look.place.key.log, self.context.effects().now())
        };
        let Some(lone) = busy.iter().position(may_reserve) else {
            return Some((OtherWork::EarlierRecords, Some(member.share(self)?)));
        };

        busy.swap(0, lone);
        pending.send();
        // Few requests get here, so the others need no memory for it.
        let turn = Box::pin(member.reserve(self, company == OtherWork::Nothing)).await?;
        Some((company, Some(turn)))
    }

    /// As [`WorkQueues::take`], for a native worker and all logs of one channel that this node leads. Returns the batches
    /// beside their description.
    pub async fn take_native(
        self,
        request: &TakeRequest,
        budget: &mut impl ResponseBudget,
    ) -> Result<(TakeResult, Vec<Bytes>), BrokerError> {
        let TakeRequest { group, generation, records_max, bytes_max, wait_ms, acknowledgements } = request;
        let mut pending = self.pending();
        let acknowledge = |Acknowledgements { log, holder, ranges }: &Acknowledgements| {
            self.acknowledge_with_take(
                group,
                &Worker::with_token(*holder),
                *log,
                ranges.clone(),
                &mut pending,
            )
        };

        let acknowledging: Vec<_> = acknowledgements.iter().take(LOGS_MAX).map(acknowledge).collect();
        let first = LogId { generation: *generation, partition: Partition(0) };
        let lock = self.lock_duration(group)?;
        self.context.check_log(Operation::Read, first)?;

        let handle = self.context.open()?;
        let catalogue = handle.catalogue();
        place::group_of(&catalogue, first)?;

        let all = catalogue.channel_of(*generation).into_iter().flat_map(|channel| channel.logs());
        let logs: Vec<LogId> = all
            .filter(|(log, group)| {
                handle.leader(handle.readers().after_splits(*group, *log)) == Some(self.context.node())
            })
            .map(|(log, _)| log)
            .collect();

        let size = |number: &u32| usize::try_from(*number).unwrap_or(usize::MAX);
        let wait = Duration::from_millis((*wait_ms).into());
        let limits = TakeLimits {
            records_max: size(records_max),
            bytes_max: size(bytes_max),
            wait,
            asks_in_turn: false,
        };

        let holder = self.random_token()?;
        let found = self.take(group, &Worker::with_token(holder), &logs, limits, pending, budget).await?;
        let is_acknowledged =
            join_all(acknowledging).await.into_iter().flatten().count() == acknowledgements.len();
        let lock_ms = u32::try_from(lock.as_millis()).unwrap_or(u32::MAX);
        let mut taken = TakeResult {
            holder,
            lock_ms,
            has_work: found.has_work,
            is_acknowledged,
            ..TakeResult::default()
        };
        let mut batches = Vec::new();
        let mut failed = None;

        for (log, result) in found.logs {
            match result {
                Ok(acquired) => {
                    let bytes = u32::try_from(acquired.bytes()).unwrap_or(u32::MAX);
                    taken.logs.push(TakenLog { log, bytes, acquired: acquired.ranges });
                    taken.jobs_max = taken.jobs_max.or(acquired.jobs_max.map(u32::from));
                    batches.extend(acquired.batches);
                }
                // The worker asks all nodes anyway.
                Err(error) => {
                    failed = failed.or(Some(error).filter(|error| error.reply().retry == Retry::Never));
                }
            }
        }
        failed.filter(|_| batches.is_empty() && !taken.has_work).map_or(Ok((taken, batches)), Err)
    }

    /// Looks at the queues of `logs`. Also returns the errors of those that this node cannot serve.
    async fn look_at(
        self,
        survey: &Survey<'_>,
        group: &str,
        logs: &[LogId],
    ) -> (Vec<QueueView>, TakenRecords) {
        let mut looks = Vec::with_capacity(logs.len());
        let mut failed = TakenRecords::default();
        for logs in logs.chunk_by(|one, next| one.generation == next.generation) {
            let Some(&first) = logs.first() else { continue };
            let queue = match self
                .context
                .check_log(Operation::Read, first)
                .and_then(|()| queue_of(&survey.catalogue, group, first))
            {
                Ok(queue) => Ok(queue),
                Err(error) => Err(self.confirmed(error).await),
            };

            if queue.is_ok() {
                survey.handle.note_use(first.generation);
                self.context.note_fetch(first.generation);
            }

            for &log in logs {
                let look = queue.clone().and_then(|queue| {
                    let stored_by = place::current_group(survey.handle, &survey.catalogue, log)?;
                    self.context.check_leads(survey.handle, stored_by)?;
                    survey.look(QueueKey { log, queue }, stored_by).ok_or_else(|| not_ready!("{log:#}"))
                });
                match look {
                    Ok(look) => looks.push(look),
                    Err(error) => failed.logs.push((log, Err(error))),
                }
            }
        }
        (looks, failed)
    }

    /// Asks the first of the `busy` logs for records, and adds them to `taken`. Returns the logs that were asked.
    async fn take_from<'a>(
        self,
        busy: &[&'a QueueView],
        TakeContext { worker, company, limits, pending }: TakeContext<'_, '_>,
        budget: &mut impl ResponseBudget,
        taken: &mut TakenRecords,
    ) -> Result<Vec<&'a QueueView>, BrokerError> {
        let is_probe = limits.records_max == 0;
        let effects = self.context.effects();
        let bytes_max = if is_probe { 0 } else { limits.bytes_max.min(USUAL_BATCH_BYTES) };
        let bytes_max = budget.reserve_spare(bytes_max).min(bytes_max);
        let parts = divide(busy, if is_probe { LOGS_MAX } else { limits.records_max });
        let records = parts.iter().map(|(_, records)| records).sum::<usize>();
        let is_alone = is_probe || parts.len() == 1;
        let ask = |look: &QueueView, (records_max, bytes_max), is_alone, first: Option<(_, _)>| {
            worker.note(look.place.key, look.place.group);
            let company = if is_alone { company } else { OtherWork::OtherLogs };
            let ask = LockRequest { holder: worker.holder, records_max, bytes_max, company };
            self.ask(look.place, |to| match first {
                Some((_, first)) => Job::AcknowledgeAndTake(first, ask, to),
                None => Job::Take(ask, to),
            })
        };

        let asking: Vec<_> = parts
            .iter()
            .map(|(look, own)| {
                let first = pending.waiting.remove(&look.place.key);
                ask(look, (*own, bytes_max * own / records), is_alone, first)
            })
            .collect();

        pending.send();
        let results = join_all(asking).await;
        let mut bytes = 0;
        let mut large = None;
        for (place, ((look, _), result)) in parts.iter().zip(results).enumerate() {
            bytes += result.as_ref().map_or(0, AcquiredRecords::bytes);
            match result {
                Ok(AcquiredRecords { needs: Some(needs), .. }) => {
                    large = large.or(Some((*look, needs, place == 0)));
                }
                Ok(acquired) if acquired.batches.is_empty() => {}
                result => taken.logs.push((look.place.key.log, result)),
            }
        }

        taken.has_work = is_probe && large.is_some();
        // The first log may exceed the limit beside others. So a large record does not starve behind small ones.
        let fits = |needs: usize, is_first: bool| {
            bytes == 0 || bytes + needs <= if is_first { FETCH_BYTES_MAX } else { bytes_max }
        };

        if let Some((look, needs, _)) =
            large.filter(|(_, needs, is_first)| !is_probe && fits(*needs, *is_first))
        {
            budget.shrink(bytes);
            let growing = budget.grow(bytes + needs);
            let grown = if bytes == 0 {
                effects.by(self.context.deadline(), growing).await
            } else {
                growing.now_or_never()
            };
            let result = match grown {
                Some(()) => ask(look, (1, needs), bytes == 0, None).await,
                None if bytes == 0 => return Err(not_ready!("memory for the response")),
                None => Ok(AcquiredRecords::default()),
            };

            bytes += result.as_ref().map_or(0, AcquiredRecords::bytes);
            if !result.as_ref().is_ok_and(|acquired| acquired.batches.is_empty()) {
                taken.logs.push((look.place.key.log, result));
            }
        }

        budget.shrink(bytes);
        for (log, acquired) in
            taken.logs.iter().filter_map(|(log, result)| Some((*log, result.as_ref().ok()?)))
        {
            self.records().count_fetched(log, &acquired.batches);
        }
        Ok(parts.into_iter().map(|(look, _)| look).collect())
    }

    fn changes(self, group: &str, worker: &Worker) -> Changes {
        let of_group = self.shared.table.watch(group);
        Changes { of_group, of_member: worker.member().map(|one| one.changed.subscribe()) }
    }

    /// Completes once one of the queues may have work, or at the deadline.
    async fn wait(
        self,
        looks: &[QueueView],
        now: ClockReadings,
        deadline: Deadline,
        Changes { mut of_group, of_member }: Changes,
    ) {
        let effects = self.context.effects();
        let appended = Arc::new(Notify::new());
        let subscribe = |look: &QueueView| {
            let appended = Arc::clone(&appended);
            look.reader.on_advance(look.seen.1, Box::new(move || appended.notify_one()))
        };
        let _subscriptions: Vec<_> = looks.iter().map(subscribe).collect();
        let wake =
            looks.iter().map(|look| look.wake).filter(|wake| *wake != NEVER && !now.has_reached(*wake)).min();
        let left = |wake: TimestampMs| match now.agreed {
            Some(agreed) => Duration::from_millis(wake.get().abs_diff(agreed.get())),
            None => PAUSE,
        };
        let until = wake.map_or(deadline, |wake| deadline.min(effects.after(left(wake))));

        tokio::select! {
            biased;
            () = appended.notified() => {}
            _ = of_group.changed() => {}
            Some(_) = async { Some(of_member?.changed().await) } => {}
            () = effects.sleep_until(until) => {}
            () = self.context.stopped() => {}
        }
    }
}

impl<'a> WorkQueues<'a> {
    /// The leaders whose queues in a channel may have work, as the replicas on this node show it, or with `all` every leader.
    /// `None` stands for the unknown ones. The future completes when that may have changed.
    pub(super) fn leaders_with_work(
        self,
        group: &str,
        generation: Generation,
        all: bool,
    ) -> Result<(BTreeSet<Option<NodeId>>, BoxFuture<'a, ()>), BrokerError> {
        let handle = self.context.open()?;
        let first = LogId { generation, partition: Partition(0) };
        let changes = Changes { of_group: self.shared.table.watch(group), of_member: None };
        let catalogue = handle.catalogue();
        let now = self.queue_clocks(handle);
        let queue = queue_of(&catalogue, group, first)?;
        let settings = settings_of(&catalogue, group);
        let unfinished_max = self.context.limits().unfinished_records;
        let survey = Survey { handle, catalogue, settings, unfinished_max, now };
        let mut groups = BTreeSet::new();
        let mut looks = Vec::new();

        for (log, listed) in
            survey.catalogue.channel_of(generation).into_iter().flat_map(|found| found.logs())
        {
            let stored_by = handle.readers().after_splits(listed, log);
            let look = survey.look(QueueKey { log, queue }, stored_by);
            groups.extend((all || look.as_ref().is_none_or(|look| look.work > 0)).then_some(stored_by));
            looks.extend(look);
        }

        let leaders = groups.into_iter().map(|stored_by| place::known_leader(handle, stored_by)).collect();
        let until = self.context.effects().after(GATEWAY_PAUSE);
        Ok((leaders, Box::pin(async move { self.wait(&looks, now, until, changes).await })))
    }
}

/// Divides the records of a request among the first logs that have work. Retries need the whole request.
fn divide<'a>(busy: &[&'a QueueView], records_max: usize) -> Vec<(&'a QueueView, usize)> {
    let logs_max = if busy.first().is_some_and(|first| first.has_retries) { 1 } else { LOGS_MAX };
    let mut left = records_max.min(QUEUE_RECORDS_PER_REQUEST_MAX);
    let part = |look: &&'a QueueView| {
        // The only log gets all, because it may have more by the time of its round.
        let own =
            if busy.len() == 1 { left } else { usize::try_from(look.work).unwrap_or(usize::MAX).min(left) };
        left -= own;
        (own > 0).then_some((*look, own))
    };
    busy.iter().take(logs_max).map_while(part).collect()
}

impl Survey<'_> {
    /// `None` if this node has no replica of the log.
    fn look(&self, key: QueueKey, group: GroupId) -> Option<QueueView> {
        let reader = self.handle.reader(key.log)?.seeing(visible_to(self.settings.isolation));
        let end = reader.end();
        let is_mirrored = self.catalogue.mirrored_by(key.log.generation).is_some();
        let look = |queue: &Queue, all: &Queues| {
            let counts = queue.counts();
            let progress = queue.progress;
            let has_space = queue.records().len()
                < Space::of(Some(queue), progress.tenant, all, self.unfinished_max).records_max;
            let is_always_alone = self.settings.batch_max(0).is_some();
            let waiting = queue.records().len() - counts.locked - counts.dead;
            let is_due = self.now.has_reached(progress.wake) && (has_space || waiting > 0);
            let new = if has_space { end.get().saturating_sub(progress.next.get()) } else { 0 };
            let old = if !is_due {
                0
            } else if queue.spans.is_empty() {
                wide(waiting).max(1)
            } else {
                u64::MAX
            };

            let may_deliver = counts.locked < self.settings.locks_max && !is_mirrored;
            let work = if may_deliver { new.saturating_add(old) } else { 0 };
            let is_due_alone = |record: &UnfinishedRecord| {
                record.batch_max == Some(1)
                    && matches!(record.state, RecordState::Waiting(due) if self.now.has_reached(due))
            };
            QueueView {
                place: QueueLocation { key, group },
                reader,
                seen: (queue.revision, end),
                work,
                has_retries: is_always_alone || is_due && counts.retries > 0,
                has_lone_record: is_always_alone || counts.alone > 0,
                has_due_lone_record: is_always_alone
                    || is_due && counts.alone > 0 && queue.records().values().any(is_due_alone),
                is_neglected: progress.delivered_at.get().saturating_add(NEGLECTED_MS) < self.now.wall.get(),
                wake: progress.wake,
            }
        };

        let first = || self.catalogue.first_ever(key.log).unwrap_or_default();
        self.handle.readers().read_queues(group, key.log, |queues| match queues.all().get(&key) {
            Some(queue) => look(queue, queues),
            None => look(&Queue::at(first(), self.now.wall), queues),
        })
    }

    /// What `holder` has in these queues after its `pending` acknowledgements. `None` if that is a record that must stay
    /// alone. Kafka's Java client may fetch again before its program has seen the last records.
    fn company(
        &self,
        looks: &[QueueView],
        holder: Holder,
        pending: &PendingAcknowledgements<'_>,
    ) -> Option<OtherWork> {
        let mut company = OtherWork::Nothing;
        if matches!(holder, Holder::Worker(_)) {
            return Some(company);
        } else if !looks.iter().any(|look| look.has_lone_record) {
            // The same round may make such a record. The next pass then finds out what the session holds.
            return Some(OtherWork::EarlierRecords);
        }

        for QueueView { place: QueueLocation { key, group }, .. } in looks {
            let ranges = pending.waiting.get(key).map_or(&[][..], |(_, job)| &job.ranges);
            let stays = |offset: Offset| {
                let range = ranges.get(ranges.partition_point(|range| range.last < offset));
                range.is_none_or(|range| range.first > offset || range.kind == AcknowledgeType::Renew)
            };
            let holds_lone = self.handle.readers().read_queues(*group, key.log, |queues| {
                let records = queues.all().get(key).into_iter().flat_map(Queue::records);
                let held = records.filter(|(offset, record)| {
                    record.state == RecordState::Locked(holder) && stays(**offset)
                });
                held.map(|(_, record)| record.batch_max == Some(1)).max()
            })?;

            match holds_lone {
                Some(true) => return None,
                Some(false) => company = OtherWork::EarlierRecords,
                None => {}
            }
        }
        Some(company)
    }

    /// The queues of `group` that other nodes lead, as far as this node has replicas. Also the longest wait that they allow.
    fn elsewhere(&self, group: &str) -> (Vec<QueueView>, Option<Duration>) {
        let mut looks = Vec::new();
        let mut wait = None;
        let here = Some(self.handle.identity().node);
        for (name, subscription) in
            self.catalogue.share_groups().get(group).iter().flat_map(|group| &group.channels)
        {
            let logs = self
                .catalogue
                .channel(name)
                .filter(|_| subscription.is_active)
                .into_iter()
                .flat_map(|channel| channel.logs());
            for (log, stored_by) in logs.filter(|(_, stored_by)| self.handle.leader(*stored_by) != here) {
                match self.look(QueueKey { log, queue: subscription.queue }, stored_by) {
                    Some(look) if look.work > 0 && look.is_neglected => wait = Some(UNKNOWN_ELSEWHERE),
                    Some(look) if look.work > 0 => return (Vec::new(), Some(WORK_ELSEWHERE)),
                    Some(look) => looks.push(look),
                    None => wait = Some(UNKNOWN_ELSEWHERE),
                }
            }
        }
        (looks, wait)
    }
}
