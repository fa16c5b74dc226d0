//! An idempotent producer, as Kafka's clients have one.
//!
//! - It writes to all partitions of a channel. A request has one batch for each of the partitions that a node leads,
//!   and a connection has up to five requests in flight.
//! - After a failure, it waits for the other batches of the partition, and then goes back to the oldest one.
//! - An acknowledged batch counts for all earlier ones: they are reported as delivered, too.
//! - It keeps its batches and its sequence if the channel is created again.
//! - Some of its batches are damaged on their way, so that a node refuses one and accepts the next.
//! - If a batch takes too long, it gives up all of them, and continues with a new producer id.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use tidelog_broker::{AcknowledgedBatch, BrokerError, ProduceOutcome, ProposeError};
use tidelog_messages::protocol::{ChannelInfo, ChannelState};
use tidelog_wire::batch::{Batch, HEADER_BYTES, ProducerStamp};
use tidelog_wire::ids::{LogId, NodeId, ProducerId};
use xxhash_rust::xxh3::xxh3_64;

use super::batches::{Shape, batch, corrupted};
use super::intruder::NextBatch;
use super::protocol::{Call, Request, Response, Topic, is_gone, leader_in};
use super::{Client, Context};
use crate::chance::Chance;
use crate::coverage::CoverageEvent;
use crate::keys::{CONTROL, contains};
use crate::oracle::acknowledged_durability::BatchPlacement;
use crate::oracle::history::{BatchName, ReadBatch};
use crate::oracle::{Oracles, Violation};
use crate::schedule::Micros;
use crate::settings::Settings;

/// Acknowledgements that each producer must receive after all faults have ended.
const PROGRESS: u64 = 5;
/// Kafka's limit of `max.in.flight.requests.per.connection` for idempotent producers.
const REQUESTS_MAX: usize = 5;
/// The default of librdkafka's `delivery.timeout.ms`.
const DELIVERY_MICROS_MAX: u64 = 300_000_000;
/// Least time between two requests for metadata or an id.
const ASK_MICROS: u64 = 20_000;
/// Longest pause between two batches. A slow producer must not sleep through the time after the faults.
const PAUSE_MICROS_MAX: u64 = 5_000_000;

/// The two ways to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Style {
    /// Retries one batch at a time. New batches go to a new leader while the old one has not answered yet.
    Java,
    /// Retries all batches at once. Changes the leader only when all have their answer.
    Librdkafka,
}

#[derive(Debug)]
pub(super) struct Producer {
    style: Style,
    name: String,
    /// Whether its requests have the id of the channel, and not the name.
    sends_ids: bool,
    id: Option<ProducerId>,
    /// The channel, once the producer has found it.
    topic: Option<Topic>,
    queues: BTreeMap<u32, Queue>,
    /// A response has shown that its metadata is outdated.
    needs_metadata: bool,
    /// When it may ask for metadata or an id again. `None` while it waits for the response.
    may_ask: Option<Micros>,
    /// After a refused delivery time, its records have none until this time.
    delays_from: Micros,
    acknowledged_in_calm: u64,
}

/// The batches for one partition.
#[derive(Debug, Default)]
struct Queue {
    leader: Option<NodeId>,
    next_sequence: i32,
    /// Those that are not delivered yet, oldest first.
    batches: VecDeque<PendingBatch>,
    /// After a failure: nothing is sent before this time, and while a batch is in flight.
    resumes: Option<Micros>,
    /// The log of its last acknowledged batch, when that was made, and when the answer arrived.
    last_stored: Option<(LogId, Micros, Micros)>,
}

#[derive(Debug)]
struct PendingBatch {
    batch: Batch,
    name: BatchName,
    made: Micros,
    state: State,
    /// Whether the outcome of an earlier attempt is unknown.
    may_be_stored: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    New,
    InFlight { node: NodeId, was_oldest: bool },
    Failed,
}

impl Queue {
    /// The batch that may go to `node` now.
    fn next(&mut self, style: Style, node: NodeId, now: Micros) -> Option<Bytes> {
        let place = self.batches.iter().position(|batch| !matches!(batch.state, State::InFlight { .. }))?;
        let nodes = self.batches.iter().filter_map(|batch| match batch.state {
            State::InFlight { node, .. } => Some(node),
            State::New | State::Failed => None,
        });
        let in_flight: Vec<NodeId> = nodes.collect();
        if self.resumes.is_some_and(|resumes| now < resumes || !in_flight.is_empty()) {
            return None;
        }

        self.resumes = None;
        let next = self.batches.get_mut(place)?;
        let must_wait = match style {
            Style::Java => next.state == State::Failed && place > 0,
            Style::Librdkafka => in_flight.iter().any(|other| *other != node),
        };
        (!must_wait).then(|| {
            next.state = State::InFlight { node, was_oldest: place == 0 };
            next.batch.bytes().clone()
        })
    }
}

impl Client for Producer {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        let timeout = delivery_timeout(context.settings);
        let mut oldest = self.queues.values().filter_map(|queue| queue.batches.front());
        if oldest.any(|oldest| oldest.made.after(timeout) <= context.now) {
            self.give_up(context);
        }

        let is_lost = self.id.is_none() || self.needs_metadata;
        if is_lost && self.may_ask.take_if(|time| *time <= context.now).is_some() {
            let metadata = Request::Metadata { name: self.name.clone() };
            context.send(None, if self.id.is_none() { Request::InitProducer } else { metadata });
        }
        if let (Some(id), Some(topic)) = (self.id, self.topic.clone()) {
            if !context.calm || self.acknowledged_in_calm < PROGRESS {
                self.make(id, context);
            }
            self.send(&topic, context);
            if let Some((&partition, queue)) = self.queues.first_key_value() {
                let stamp = ProducerStamp { id, epoch: 0, first_sequence: queue.next_sequence };
                *context.next_batch = Some(NextBatch { topic, partition, leader: queue.leader, stamp });
            }
        }
        context.chance.duration(context.settings.pause_micros).min(PAUSE_MICROS_MAX)
    }

    fn hears(&mut self, call: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        let Request::Produce { batches, .. } = &call.request else {
            self.may_ask = Some(context.now.after(ASK_MICROS));
            if let Response::Producer(id) = response {
                context.oracles.delivery.new_producer(id)?;
                self.id = Some(id);
            } else if let Response::Channel(Some(channel)) = response {
                self.update(&channel);
            }
            return Ok(());
        };

        let results = if let Response::Produced(results) = response { results } else { Vec::new() };
        let mut results = results.into_iter();
        batches
            .iter()
            .try_for_each(|(partition, bytes)| self.settle(*partition, bytes, results.next(), context))
    }

    fn waiting(&self) -> Option<String> {
        let name = &self.name;
        let acknowledged = self.acknowledged_in_calm;
        if acknowledged < PROGRESS {
            return Some(format!(
                "a producer of {name} received only {acknowledged} of {PROGRESS} acknowledgements"
            ));
        }

        let (partition, first) =
            self.queues.iter().find_map(|(at, queue)| Some((at, queue.batches.front()?)))?;
        Some(format!("a producer waits for the acknowledgement of {:?} in {name}/{partition}", first.name))
    }
}

impl Producer {
    pub(super) fn new(name: String, settings: &Settings, chance: &mut Chance) -> Self {
        Self {
            style: if chance.one_in(2) { Style::Java } else { Style::Librdkafka },
            name,
            sends_ids: chance.one_in(2),
            id: None,
            topic: None,
            queues: (0..settings.partitions).map(|partition| (partition, Queue::default())).collect(),
            needs_metadata: true,
            may_ask: Some(Micros(0)),
            delays_from: Micros(0),
            acknowledged_in_calm: 0,
        }
    }

    /// Gives up all batches. Earlier attempts may still append them, but there are no new ones.
    fn give_up(&mut self, context: &mut Context<'_>) {
        self.queues.values_mut().for_each(|queue| *queue = Queue::default());
        self.id = None;
        self.needs_metadata = true;
        context.coverage.note(CoverageEvent::GivenUp);
    }

    /// A delivery time is beyond the retention of the channel, at least by the time of the leader.
    fn give_up_delays(&mut self, context: &mut Context<'_>) {
        self.give_up(context);
        self.delays_from = context.now.after(2_000_000);
        context.coverage.note(CoverageEvent::DelayRefused);
    }

    fn update(&mut self, channel: &ChannelInfo) {
        // The node may not know the newest generation yet.
        let is_old = matches!(self.topic, Some(Topic::Id(_, known)) if known > channel.generation);
        if is_old || channel.state != ChannelState::Active {
            return;
        }

        let by_id = Topic::Id(channel.uuid, channel.generation);
        self.topic = Some(if self.sends_ids { by_id } else { Topic::Name(channel.name.clone()) });
        self.needs_metadata = false;
        for (queue, partition) in self.queues.values_mut().zip(&channel.partitions) {
            queue.leader = partition.leader;
        }
    }

    /// Makes a batch for one partition, or sometimes for all.
    fn make(&mut self, producer: ProducerId, context: &mut Context<'_>) {
        let settings = context.settings;
        let is_for_all = context.chance.one_in(5);
        let chosen = context.chance.below(settings.partitions.into());
        let mut shape = Shape::of(context);
        shape.due_near.take_if(|_| context.now < self.delays_from);

        for (partition, queue) in &mut self.queues {
            if queue.batches.len() >= settings.in_flight || !is_for_all && u64::from(*partition) != chosen {
                continue;
            }

            let sequence = queue.next_sequence;
            let Some(batch) = batch(producer, sequence, shape, context.chance) else { continue };
            queue.next_sequence += batch.count().cast_signed();
            let name = BatchName { producer, sequence };
            let made = context.now;
            queue.batches.push_back(PendingBatch {
                batch,
                name,
                made,
                state: State::New,
                may_be_stored: false,
            });
        }
    }

    /// Fills the connection to each leader with requests.
    fn send(&mut self, topic: &Topic, context: &mut Context<'_>) {
        let mut by_leader: BTreeMap<NodeId, Vec<(u32, &mut Queue)>> = BTreeMap::new();
        for (partition, queue) in self.queues.iter_mut().filter(|(_, queue)| !queue.batches.is_empty()) {
            let leader = *queue.leader.get_or_insert_with(|| context.any_node());
            by_leader.entry(leader).or_default().push((*partition, queue));
        }
        for (node, mut queues) in by_leader {
            for _ in context.connections.waiting(context.id, node)..REQUESTS_MAX {
                let next = queues
                    .iter_mut()
                    .map(|(at, queue)| Some((*at, queue.next(self.style, node, context.now)?)));
                let mut batches: Vec<_> = next.flatten().collect();
                if !context.calm && context.chance.one_in(context.settings.corrupt_request_one_in) {
                    batches.first_mut().into_iter().for_each(|(_, bytes)| *bytes = corrupted(bytes));
                }
                if batches.is_empty() {
                    break;
                }

                context.coverage.add(CoverageEvent::WideProduce, u64::from(batches.len() > 1));
                context.send(Some(node), Request::Produce { topic: topic.clone(), batches });
            }
        }
    }

    /// Takes the result of one batch. There is none if the connection has ended.
    fn settle(
        &mut self,
        partition: u32,
        bytes: &Bytes,
        produced: Option<ProduceOutcome>,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        let Some(queue) = self.queues.get_mut(&partition) else { return Ok(()) };
        // It may be delivered already, or given up.
        let is_it =
            |pending: &PendingBatch| pending.batch.bytes().get(..HEADER_BYTES) == bytes.get(..HEADER_BYTES);
        let Some(place) = queue.batches.iter().position(is_it) else {
            return Ok(());
        };
        let (log, result) = produced.map_or((None, None), |produced| (produced.log, produced.result));
        let unknown = |error: &BrokerError| {
            matches!(
                error,
                BrokerError::Propose(ProposeError::MayHaveCommitted { .. })
                    | BrokerError::RetryUnverified { .. }
            )
        };

        let error = match (log, result) {
            (Some(log), Some(Ok(acknowledged))) => {
                // An encrypted run ends only after records that must be encrypted.
                self.acknowledged_in_calm += u64::from(context.calm && !contains(bytes, CONTROL));
                return queue.delivered(place, log, &acknowledged, context);
            }
            (_, result) => result.and_then(Result::err).filter(|error| !unknown(error)),
        };

        let Some(pending) = queue.batches.get_mut(place) else { return Ok(()) };
        let was_oldest = matches!(pending.state, State::InFlight { was_oldest: true, .. });
        pending.state = State::Failed;
        pending.may_be_stored |= error.is_none();
        queue.resumes = Some(context.now.after(context.chance.between(1_000, 30_000)));

        let last_stored = queue.last_stored.filter(|(stored_in, ..)| Some(*stored_in) == log);
        let seen = || format!("log {log:?}, {:?}: {error:?}", pending.name);
        match &error {
            // A late batch for the old generation of the channel has begun the sequence in the new one.
            Some(BrokerError::OutOfOrderSequence { .. })
                if was_oldest
                    && last_stored != queue.last_stored
                    && context.oracles.delivery.has_repeated(pending.name.producer) =>
            {
                self.give_up(context);
            }
            Some(BrokerError::OutOfOrderSequence { .. }) if was_oldest => {
                return Err(Violation::of("a refused batch is never overtaken", seen()));
            }
            // The producer would resume, and could store a batch twice.
            Some(BrokerError::UnknownProducer { .. })
                if last_stored.is_some_and(|(_, made, heard)| {
                    made.after(delivery_timeout(context.settings)) > context.now && pending.made > heard
                }) =>
            {
                return Err(Violation::of("a log remembers a producer while it may retry", seen()));
            }
            Some(BrokerError::OutOfOrderSequence { .. } | BrokerError::UnknownProducer { .. }) => {
                context.coverage.note(CoverageEvent::OutOfOrder);
            }
            Some(BrokerError::CorruptBatch { .. }) if pending.batch.bytes() != bytes => {
                context.coverage.note(CoverageEvent::CorruptRefused);
            }
            Some(BrokerError::TooManyProducers { .. }) => context.coverage.note(CoverageEvent::ProducersFull),
            Some(BrokerError::InvalidDeliveryTime { .. }) if context.settings.kept.age_ms.is_some() => {
                self.give_up_delays(context);
            }
            Some(error) if is_gone(error) => {
                context.coverage.note(CoverageEvent::ClosedRefused);
                self.needs_metadata = true;
            }
            None | Some(BrokerError::Propose(_) | BrokerError::NotReady { .. }) => {
                queue.leader = error.as_ref().and_then(leader_in);
                self.needs_metadata = true;
            }
            Some(_) => return Err(Violation::of("valid batches for active channels are appended", seen())),
        }
        Ok(())
    }
}

impl Queue {
    /// The batch at `place` is acknowledged. The producer reports it as delivered, and all earlier ones.
    fn delivered(
        &mut self,
        place: usize,
        log: LogId,
        acknowledged: &AcknowledgedBatch,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        let delivered: Vec<PendingBatch> = self.batches.drain(..=place).collect();
        for pending in &delivered {
            context.oracles.delivery.delivered(log, pending.name, xxh3_64(pending.batch.chain_input()))?;
        }

        let Some(PendingBatch { batch, name, made, may_be_stored, .. }) = delivered.last() else {
            return Ok(());
        };
        if acknowledged.duplicate && !may_be_stored {
            let seen =
                format!("log {log}: all earlier attempts of {name:?} had failed, but {acknowledged:?}");
            return Err(Violation::of("a permanently failed batch is never committed", seen));
        }

        self.last_stored = Some((log, *made, context.now));
        context.coverage.add(CoverageEvent::Duplicate, u64::from(acknowledged.duplicate));
        record(log, *name, xxh3_64(batch.chain_input()), acknowledged, context.oracles)
    }
}

/// A producer gives a batch up after this time, well before a log may forget the producer.
pub(super) fn delivery_timeout(settings: &Settings) -> u64 {
    (settings.expiry_micros / 2).min(DELIVERY_MICROS_MAX)
}

/// Reports an acknowledged batch to all checkers that use acknowledgements.
pub(super) fn record(
    log: LogId,
    name: BatchName,
    content: u64,
    acknowledged: &AcknowledgedBatch,
    oracles: &mut Oracles,
) -> Result<(), Violation> {
    let first = acknowledged.base_offset;
    let last = acknowledged.last_offset;
    let read =
        ReadBatch { first, last, name: Some(name), step: None, content, hash: content, is_whole: true };
    oracles.exactly_once.stands(log, &read)?;
    oracles.chain_agreement.is(log, last.plus(1), acknowledged.chain, || "an acknowledgement".to_owned())?;
    oracles.high_watermark.told(log, last.plus(1));
    oracles.acknowledged_durability.acknowledged(
        log,
        name,
        BatchPlacement { first, last, content },
        &oracles.history,
    )
}
