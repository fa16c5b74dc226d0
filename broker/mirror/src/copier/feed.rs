//! A *feed* is one connection to a broker of the source, which fetches for many partitions.
//!
//! A connection for each partition would not scale, but a shared connection must not let one partition delay
//! the others. The task that copies a partition (its follower) holds a *subscription*, through which it gets
//! the answers.
//!
//! - The feed advances each fetch offset itself. So the next fetch runs while the last answer is being
//!   committed.
//! - The feed stops fetching for a subscription that has [`UNFINISHED_MAX`] answers that its follower has not
//!   stored yet. So a slow log does not hold other logs back.
//! - A fetch that waits for records at the source blocks the connection. When a subscription begins, ends or
//!   pauses, its partition will probably soon need a new fetch. So the feed then lowers the wait to 2 ms, and
//!   doubles it with each fetch up to 500 ms.
//! - Any error for a partition ends its subscription, and a lost connection ends all subscriptions. Their
//!   followers then check the source again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_engine::seeded;
use tidelog_messages::kafka::{
    ApiKey, ErrorCode, FetchPartition, FetchRequest, FetchResponse, ListOffsetsPartition, ListOffsetsRequest,
    ListOffsetsTopic, PartitionData,
};
use tidelog_wire::ids::{Offset, TimestampMs};
use tidelog_wire::limits::KIB;
use tokio::sync::Notify;

use super::Fault;
use super::answer::{Answer, offset};
use super::progress::{ObservedEnd, was_set_back};
use super::session::{Change, Session, Target, Ticket};
use super::upstream::UpstreamContext;
use crate::source::{Connection, Metadata, SourceError};

/// Most answers of a subscription that wait or are being committed.
const UNFINISHED_MAX: usize = 2;
/// Shortest and longest time for which a fetch waits for records, in ms.
const WAIT_MS: (i32, i32) = (2, 500);
/// The number of full responses that fit into the memory of a feed. One subscription holds at most half of them.
const RESPONSES_HELD: usize = 2 * UNFINISHED_MAX;
/// The feed copies an answer that is smaller than one of so many equal parts of its response.
const SHARED_PARTS_MAX: usize = 16;
/// The last version of a fetch that names its topics.
const BY_NAME_VERSION: i16 = 12;
/// The times by which `ListOffsets` means the log start and the high watermark.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

/// What a subscription fetches next.
#[derive(Clone, Debug)]
pub(super) struct NextFetch {
    pub(super) target: Target,
    /// The epoch of the source's leader, or -1.
    pub(super) leader_epoch: i32,
    pub(super) from: Offset,
    /// The leader epoch of the batch before `from`, or -1.
    pub(super) last_epoch: i32,
    pub(super) bytes_max: usize,
    /// The source must have a record at `from`, and the first answer with a batch is the last one.
    pub(super) is_probe: bool,
    /// The first fetch has no other partition.
    pub(super) begins_alone: bool,
}

/// An answer with records or with new bounds.
#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) answer: Answer,
    /// The source's end before this answer, and in it.
    pub(super) before: Option<ObservedEnd>,
    pub(super) seen: ObservedEnd,
    _memory: Arc<MemoryCharge>,
}

/// Why a subscription has ended.
#[derive(Clone, Debug)]
pub(super) enum EndReason {
    /// The source has refused the offset, or ends before it. These are its bounds.
    Outside {
        start: Offset,
        end: Offset,
    },
    /// The source does not continue the epoch of the last batch. The nearest `epoch` that it knows ends at `end`.
    OtherEpoch {
        epoch: i32,
        end: Offset,
        fault: Fault,
    },
    /// This answer has another leader, or another id.
    Moved(Arc<Metadata>),
    /// The source has answered this API with an error for the partition.
    Refused(ApiKey, ErrorCode),
    Failed(Fault),
}

#[derive(Debug, Default)]
pub(super) struct Feed {
    state: Mutex<State>,
    signals: Arc<Signals>,
}

#[derive(Debug, Default)]
struct Signals {
    /// The bytes of the responses that deliveries still refer to.
    held_bytes: AtomicUsize,
    /// There may be something to fetch, or memory for it.
    work: Notify,
}

/// Bytes that count for the memory of a feed until this is dropped.
#[derive(Debug)]
struct MemoryCharge(Arc<Signals>, usize);

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.0.held_bytes.fetch_sub(self.1, Ordering::Relaxed);
        self.0.work.notify_one();
    }
}

#[derive(Debug, Default)]
struct State {
    slots: BTreeMap<Ticket, Slot>,
    last_ticket: Ticket,
    /// The subscriptions whose next fetch the session does not know yet.
    changed: BTreeMap<Ticket, Target>,
    /// The subscriptions that wait for a fetch of their own.
    alone: BTreeSet<Ticket>,
    wait_ms: i32,
    /// When the feed sent the last fetch whose response had all changes.
    heard_at: Option<TimestampMs>,
    /// When the feed sent the last fetch of its session, by the time of the cluster and by the monotonic clock.
    last_fetch: (TimestampMs, Duration),
    closed: Option<EndReason>,
}

#[derive(Debug)]
struct Slot {
    wanted: NextFetch,
    phase: Phase,
    deliveries: VecDeque<Delivery>,
    /// Whether the follower works on a delivery.
    is_busy: bool,
    start: Offset,
    seen: Option<ObservedEnd>,
    filled: Arc<Notify>,
}

#[derive(Debug)]
enum Phase {
    /// The session does not have the partition, or has not answered for it yet.
    Unheard,
    /// A response without the partition means that its bounds are the same.
    Heard,
    Ended(EndReason),
}

impl Slot {
    fn is_ready(&self) -> bool {
        !matches!(self.phase, Phase::Ended(_))
            && self.deliveries.len() + usize::from(self.is_busy) < UNFINISHED_MAX
    }

    fn asked(&self) -> FetchPartition {
        FetchPartition {
            partition: self.wanted.target.partition,
            current_leader_epoch: self.wanted.leader_epoch,
            fetch_offset: i64::try_from(self.wanted.from.get()).unwrap_or(i64::MAX),
            last_fetched_epoch: if seeded!(MirrorTrustsSource) { -1 } else { self.wanted.last_epoch },
            partition_max_bytes: i32::try_from(self.wanted.bytes_max).unwrap_or(i32::MAX),
            ..FetchPartition::default()
        }
    }

    fn seen(&self, heard_at: Option<TimestampMs>) -> Option<ObservedEnd> {
        let is_heard = matches!(self.phase, Phase::Heard);
        self.seen.map(|seen| if is_heard { ObservedEnd { at: seen.at.max(heard_at), ..seen } } else { seen })
    }

    /// An ended subscription stays so.
    fn enter(&mut self, phase: Phase, heard_at: Option<TimestampMs>) {
        if !matches!(self.phase, Phase::Ended(_)) {
            self.seen = self.seen(heard_at);
            self.phase = phase;
        }
    }
}

impl State {
    /// Notes a fetch at the time `at`, and at `now` of the monotonic clock. An idle partition is in no response, so it would keep
    /// the time of a clock that was ahead. Such times go back by the size of the jump, and so keep their age.
    fn note_fetch(&mut self, at: TimestampMs, now: Duration) {
        let (last_at, last_now) = std::mem::replace(&mut self.last_fetch, (at, now));
        if !was_set_back(last_at, at) {
            return;
        }

        let elapsed_ms = i64::try_from(now.saturating_sub(last_now).as_millis()).unwrap_or(i64::MAX);
        let jump_ms = last_at.get().saturating_add(elapsed_ms).saturating_sub(at.get());
        let observed = self.slots.values_mut().filter_map(|slot| slot.seen.as_mut()?.at.as_mut());
        for time in observed.chain(&mut self.heard_at).filter(|time| **time > at) {
            *time = TimestampMs(time.get().saturating_sub(jump_ms));
        }
    }

    fn end(&mut self, ticket: Ticket, ended: EndReason) {
        let Some(slot) = self.slots.get_mut(&ticket) else { return };
        slot.enter(Phase::Ended(ended), self.heard_at);
        slot.filled.notify_one();
        self.changed.insert(ticket, slot.wanted.target.clone());
        self.wait_ms = WAIT_MS.0;
    }

    fn next_alone(&mut self) -> Option<Change> {
        let ticket = self.alone.pop_first()?;
        self.slots.get(&ticket).map(|slot| (ticket, slot.wanted.target.clone(), Some(slot.asked())))
    }

    /// `None` if no subscription is ready.
    fn request(&mut self, session: &mut Session) -> Option<FetchRequest> {
        if !self.alone.is_empty() || !self.slots.values().any(Slot::is_ready) {
            return None;
        }

        let mut changed = std::mem::take(&mut self.changed);
        if session.is_new() {
            changed.extend(self.slots.iter().map(|(ticket, slot)| (*ticket, slot.wanted.target.clone())));
        }

        let change = |(ticket, target)| {
            let asked = self.slots.get_mut(&ticket).and_then(|slot| {
                if session.is_new() || !slot.is_ready() {
                    slot.enter(Phase::Unheard, self.heard_at);
                }
                slot.is_ready().then(|| slot.asked())
            });
            (ticket, target, asked)
        };

        let changes = changed.into_iter().map(change).collect();
        let (request, postponed) = session.request(changes);
        self.changed.extend(postponed);
        let max_wait_ms = self.wait_ms;
        self.wait_ms = (max_wait_ms * 2).clamp(WAIT_MS.0, WAIT_MS.1);
        Some(FetchRequest { max_wait_ms, ..request })
    }

    fn deliver(
        &mut self,
        ticket: Ticket,
        answer: Answer,
        at: Option<TimestampMs>,
        memory: Arc<MemoryCharge>,
    ) {
        let Some(slot) = self.slots.get_mut(&ticket) else { return };
        if matches!(slot.phase, Phase::Ended(_)) {
            return;
        }

        slot.enter(Phase::Heard, self.heard_at);
        let seen = ObservedEnd { end: answer.source_end, at };
        let has_batches = !answer.batches.is_empty();
        let before = slot.seen.replace(seen);
        if !has_batches && slot.start == answer.start && before.is_some_and(|before| before.end == seen.end) {
            return;
        }

        slot.start = answer.start;
        slot.wanted.from = answer.next;
        slot.wanted.last_epoch = answer.last_epoch.unwrap_or(slot.wanted.last_epoch);
        slot.deliveries.push_back(Delivery { answer, before, seen, _memory: memory });
        slot.filled.notify_one();
        self.changed.insert(ticket, slot.wanted.target.clone());

        if slot.wanted.is_probe && has_batches {
            self.end(ticket, EndReason::Refused(ApiKey::Fetch, ErrorCode::NONE));
        } else if !slot.is_ready() {
            self.wait_ms = WAIT_MS.0;
        }
    }
}

/// The answers for one partition. The feed forgets the partition when this is dropped.
#[derive(Debug)]
pub(super) struct Subscription {
    feed: Arc<Feed>,
    ticket: Ticket,
    filled: Arc<Notify>,
}

impl Subscription {
    /// Finishes the last delivery, and waits for the next one.
    pub(super) async fn next(&self) -> Result<Delivery, EndReason> {
        loop {
            if let Some(next) = self.take() {
                return next;
            }
            self.filled.notified().await;
        }
    }

    fn take(&self) -> Option<Result<Delivery, EndReason>> {
        let state = &mut *self.feed.state.lock();
        let slot = state.slots.get_mut(&self.ticket)?;
        let was_ready = slot.is_ready();
        let delivery = slot.deliveries.pop_front();
        slot.is_busy = delivery.is_some();
        if !was_ready && slot.is_ready() {
            state.changed.insert(self.ticket, slot.wanted.target.clone());
            self.feed.signals.work.notify_one();
        }

        match (delivery, &slot.phase) {
            (None, Phase::Ended(ended)) => Some(Err(ended.clone())),
            (delivery, _) => delivery.map(Ok),
        }
    }

    /// The latest knowledge of the source's end.
    pub(super) fn seen(&self) -> Option<ObservedEnd> {
        let state = self.feed.state.lock();
        state.slots.get(&self.ticket)?.seen(state.heard_at)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.feed.state.lock();
        state.alone.remove(&self.ticket);
        if let Some(slot) = state.slots.remove(&self.ticket) {
            state.changed.insert(self.ticket, slot.wanted.target);
        }
    }
}

impl Feed {
    pub(super) fn subscribe(self: &Arc<Self>, wanted: NextFetch) -> Subscription {
        let mut state = self.state.lock();
        let filled = Arc::new(Notify::new());
        state.last_ticket += 1;

        let ticket = state.last_ticket;
        let phase = state.closed.clone().map_or(Phase::Unheard, Phase::Ended);
        state.changed.insert(ticket, wanted.target.clone());
        state.alone.extend(wanted.begins_alone.then_some(ticket));
        state.wait_ms = WAIT_MS.0;

        let deliveries = VecDeque::new();
        let start = Offset::ZERO;
        let slot = Slot {
            wanted,
            phase,
            deliveries,
            is_busy: false,
            start,
            seen: None,
            filled: Arc::clone(&filled),
        };

        state.slots.insert(ticket, slot);
        self.signals.work.notify_one();
        Subscription { feed: Arc::clone(self), ticket, filled }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state.lock().closed.is_some()
    }

    /// Ends the subscriptions for which `has_moved` holds.
    pub(super) fn dismiss(&self, news: &Arc<Metadata>, has_moved: impl Fn(&NextFetch) -> bool) {
        let mut state = self.state.lock();
        let moved = state.slots.iter().filter(|(_, slot)| has_moved(&slot.wanted));
        for ticket in moved.map(|(ticket, _)| *ticket).collect::<Vec<_>>() {
            state.end(ticket, EndReason::Moved(Arc::clone(news)));
        }
    }

    /// Ends all subscriptions, also later ones.
    fn close(&self, ended: EndReason) {
        let mut state = self.state.lock();
        for ticket in state.slots.keys().copied().collect::<Vec<_>>() {
            state.end(ticket, ended.clone());
        }
        state.closed = Some(ended);
    }

    /// Fetches from the broker at `address` until the connection fails.
    pub(super) async fn run(self: Arc<Self>, shared: Arc<UpstreamContext>, address: String, has_ids: bool) {
        let Err(error) = self.fetch_all(&shared, &address, has_ids).await;
        tracing::debug!("{error}");
        self.close(EndReason::Failed(error.into()));
    }

    async fn fetch_all(
        &self,
        shared: &UpstreamContext,
        address: &str,
        has_ids: bool,
    ) -> Result<Infallible, SourceError> {
        let client = shared.client();
        let memory = shared.memory();
        let mut connection = shared.wait_for_broker(Box::pin(client.connect(Some(address)))).await?;
        if !has_ids {
            connection.limit_version(ApiKey::Fetch, BY_NAME_VERSION);
        }

        let mut session = Session::default();
        loop {
            let part = memory.bytes() / RESPONSES_HELD;
            if self.signals.held_bytes.load(Ordering::Relaxed) > part * (RESPONSES_HELD - 1) {
                self.signals.work.notified().await;
                continue;
            }

            let max_bytes = i32::try_from(part.max(16 * KIB).min(shared.burst_bytes())).unwrap_or(i32::MAX);
            let limited = |request| FetchRequest { min_bytes: 1, max_bytes, ..request };
            let alone = self.state.lock().next_alone();
            if let Some(change) = alone {
                let ticket = change.0;
                let mut none = Session::none();
                let request = limited(none.request(vec![change]).0);
                let fetched = self.fetch(shared, &mut connection, &mut none, request).await;
                self.end_alone(ticket, fetched.as_ref().err());
                fetched?;
                continue;
            }

            let request = self.state.lock().request(&mut session);
            match request {
                Some(request) => self.fetch(shared, &mut connection, &mut session, limited(request)).await?,
                None => self.signals.work.notified().await,
            }
        }
    }

    /// A response for only one partition shows which one the connection cannot carry.
    fn end_alone(&self, ticket: Ticket, error: Option<&SourceError>) {
        let state = &mut *self.state.lock();
        let Some(slot) = state.slots.get_mut(&ticket) else { return };
        slot.enter(Phase::Unheard, state.heard_at);
        if let Some(SourceError::Malformed { found, .. }) = error {
            let fault =
                Fault::BadBatch { offset: slot.wanted.from, problem: format!("the broker sent {found}") };
            state.end(ticket, EndReason::Failed(fault));
        }
    }

    /// Sends one fetch, hands out its answers, and pauses for the rate and the source's quota.
    async fn fetch(
        &self,
        shared: &UpstreamContext,
        connection: &mut Connection,
        session: &mut Session,
        request: FetchRequest,
    ) -> Result<(), SourceError> {
        // Only a time that has certainly come. With one that is ahead, a failover would state too small a loss.
        let at = shared.mirrors.handle.cluster_time();
        if let Some(at) = at {
            self.state.lock().note_fetch(at, shared.mirrors.effects().now());
        }

        let is_incremental = !session.is_new();
        let response = shared.wait_for_broker(Box::pin(connection.ask(request))).await?;
        let FetchResponse { error_code, throttle_time_ms, .. } = response;
        if error_code != ErrorCode::NONE && is_incremental {
            session.reset();
            return Ok(());
        }

        shared.client().check(ApiKey::Fetch, "all partitions", error_code)?;
        let answers = session.answers(response);
        let bytes = answers.iter().flat_map(|(_, data)| &data.records.0).map(Bytes::len).sum();
        let outside = self.hand_out(answers, at, bytes);

        // A throttled response is empty, whatever has changed.
        if is_incremental && !session.is_new() && throttle_time_ms <= 0 {
            self.state.lock().heard_at = at;
        }
        if !outside.is_empty() {
            Box::pin(self.tell_bounds(connection, &outside)).await?;
        }

        shared.pause(bytes, Duration::from_millis(u64::try_from(throttle_time_ms).unwrap_or(0))).await;
        Ok(())
    }

    /// Returns the subscriptions whose offset is outside of the source's log.
    fn hand_out(
        &self,
        answers: Vec<(Ticket, PartitionData)>,
        at: Option<TimestampMs>,
        bytes: usize,
    ) -> Vec<(Ticket, NextFetch)> {
        let memory = self.hold(bytes);
        let mut outside = Vec::new();
        for (ticket, data) in answers {
            let size: usize = data.records.0.iter().map(Bytes::len).sum();
            let state = &mut *self.state.lock();
            let Some(slot) = state.slots.get_mut(&ticket) else { continue };
            let NextFetch { from, last_epoch, is_probe, .. } = slot.wanted;
            if ![ErrorCode::NONE, ErrorCode::OFFSET_OUT_OF_RANGE].contains(&data.error_code) {
                state.end(ticket, EndReason::Refused(ApiKey::Fetch, data.error_code));
            } else if data.diverging_epoch.end_offset >= 0 {
                let epoch = data.diverging_epoch.epoch;
                let end = data.diverging_epoch.end_offset;
                let evidence = format!(
                    "its leader epoch {epoch} ends at offset {end}, and the copy ends in epoch {last_epoch}"
                );
                let fault = Fault::Diverged { end: from, evidence };
                state.end(ticket, EndReason::OtherEpoch { epoch, end: offset(end), fault });
            } else if data.error_code != ErrorCode::NONE
                || data.high_watermark < 0
                || offset(data.high_watermark) < from.plus(is_probe.into())
            {
                slot.enter(Phase::Unheard, state.heard_at);
                outside.push((ticket, slot.wanted.clone()));
            } else {
                let (mut answer, fault) = Answer::read(data, from, size == bytes);
                // The small part of a slow log must not keep a large response in memory.
                let memory = if answer.batches.len() < bytes / SHARED_PARTS_MAX {
                    answer.batches = Bytes::copy_from_slice(&answer.batches);
                    self.hold(answer.batches.len())
                } else {
                    Arc::clone(&memory)
                };

                state.deliver(ticket, answer, at, memory);
                if let Some(fault) = fault {
                    state.end(ticket, EndReason::Failed(fault));
                }
            }
        }
        outside
    }

    fn hold(&self, bytes: usize) -> Arc<MemoryCharge> {
        self.signals.held_bytes.fetch_add(bytes, Ordering::Relaxed);
        Arc::new(MemoryCharge(Arc::clone(&self.signals), bytes))
    }

    /// Kafka's refusal of an offset does not say on which side of the log it is.
    async fn tell_bounds(
        &self,
        connection: &mut Connection,
        outside: &[(Ticket, NextFetch)],
    ) -> Result<(), SourceError> {
        let starts = list_offsets(connection, outside, EARLIEST).await?;
        let ends = list_offsets(connection, outside, LATEST).await?;
        let mut state = self.state.lock();
        for ((ticket, _), bounds) in outside.iter().zip(starts.into_iter().zip(ends)) {
            let ended = match bounds {
                (Ok(start), Ok(end)) => EndReason::Outside { start, end },
                (Err(code), _) | (_, Err(code)) => EndReason::Refused(ApiKey::ListOffsets, code),
            };
            state.end(*ticket, ended);
        }
        Ok(())
    }
}

/// One result for each of the `partitions`, in their order.
async fn list_offsets(
    connection: &mut Connection,
    partitions: &[(Ticket, NextFetch)],
    timestamp: i64,
) -> Result<Vec<Result<Offset, ErrorCode>>, SourceError> {
    let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (_, NextFetch { target, leader_epoch, .. }) in partitions {
        let partition_index = target.partition;
        let current_leader_epoch = *leader_epoch;
        let asked = ListOffsetsPartition { partition_index, current_leader_epoch, timestamp };
        topics.entry(&target.topic).or_default().push(asked);
    }

    let mut request = ListOffsetsRequest { timeout_ms: 10_000, ..ListOffsetsRequest::default() };
    for (name, partitions) in topics {
        request.topics.push(ListOffsetsTopic { name: name.to_owned(), partitions });
    }

    let response = connection.ask(request).await?;
    let mut found = BTreeMap::new();
    for topic in &response.topics {
        found.extend(topic.partitions.iter().map(|one| ((topic.name.as_str(), one.partition_index), one)));
    }

    let results = partitions.iter().map(|(_, NextFetch { target, .. })| {
        match found.get(&(&*target.topic, target.partition)) {
            Some(one) if one.error_code != ErrorCode::NONE => Err(one.error_code),
            Some(one) if one.offset >= 0 => Ok(offset(one.offset)),
            Some(_) | None => Err(ErrorCode::OFFSET_NOT_AVAILABLE),
        }
    });
    Ok(results.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_of_a_clock_that_was_ahead_keeps_its_age() {
        let mut state = State::default();
        state.note_fetch(TimestampMs(601_000), Duration::from_secs(1));
        state.heard_at = Some(TimestampMs(601_000));

        state.note_fetch(TimestampMs(9_000), Duration::from_secs(9));

        assert_eq!(state.heard_at, Some(TimestampMs(1_000)));
    }
}
