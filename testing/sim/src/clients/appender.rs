//! A condition must hold beside all other writers and features. So this client appends conditionally to the logs of the others.
//!
//! It has one batch in flight, and repeats that after a lost answer. It treats sequence numbers as the Rust client does:
//!
//! | the last batch | the next one for that log gets |
//! |---|---|
//! | is stored | the next sequence number |
//! | is refused, and no attempt can still store it | the same sequence number |
//! | may still be stored | a new producer id |
//!
//! Half of its batches have their condition in headers. It enables these in a channel only after some time, so a leader may get
//! them before its catalogue has the setting.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::{
    AcknowledgedBatch, BoxedFuture, Broker, BrokerError, ChannelRef, PartitionBatch, ProduceOutcome,
    ProducePipeline, ProposeError, Setting, SettingChange,
};
use tidelog_messages::protocol::{self, ChannelInfo, Condition};
use tidelog_wire::batch::{Batch, ProducerStamp};
use tidelog_wire::ids::{ChannelUuid, LogId, NodeId, ProducerId};
use xxhash_rust::xxh3::xxh3_64;

use super::batches::{Shape, conditional};
use super::producer::{delivery_timeout, record};
use super::protocol::{Call, ClientId, Request, Response, is_gone, leader_in};
use super::{Client, Context};
use crate::coverage::CoverageEvent;
use crate::oracle::Violation;
use crate::oracle::broker::conditions::Terms;
use crate::oracle::history::BatchName;

pub(super) const APPENDER: ClientId = ClientId(998);

/// A conditional batch on its way to a node.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    channel: ChannelUuid,
    pub(crate) batch: Batch,
    pub(crate) condition: Condition,
    pub(crate) terms: Terms,
    /// Otherwise it takes the way of a Kafka client, on which a forgotten producer resumes.
    is_native: bool,
}

impl Attempt {
    /// Proposes the batch. The returned future gives the response.
    pub(super) async fn execute(
        &self,
        broker: &Broker,
        pipeline: &Arc<ProducePipeline>,
    ) -> BoxedFuture<Response> {
        let log = self.terms.expectation.log;
        let records = self.batch.bytes().clone();
        if self.is_native {
            let request = protocol::Request::ProduceIf { log, condition: self.condition };
            let result = broker.records().append(&request, records).await;
            return Box::pin(async move {
                let result = Some(result.await);
                Response::Produced(vec![ProduceOutcome { log: Some(log), result, is_behind: false }])
            });
        }

        let plain =
            PartitionBatch::new(ChannelRef::Uuid(self.channel), log.partition.get().cast_signed(), records);
        let batch = PartitionBatch { condition: Some(self.condition), ..plain };
        let produced = pipeline.produce(None, vec![batch], Duration::MAX).await;
        Box::pin(async move { Response::Produced(produced.await) })
    }
}

#[derive(Debug, Default)]
pub(super) struct Appender {
    id: Option<ProducerId>,
    /// The next sequence number in each log.
    sequences: BTreeMap<LogId, i32>,
    /// The logs in which a conflict has left that number unused.
    conflicts: BTreeSet<LogId>,
    pending: Option<PendingAppend>,
    /// A log has stored one of its conditional batches after the faults.
    is_done: bool,
}

#[derive(Debug)]
struct PendingAppend {
    attempt: Attempt,
    name: BatchName,
    leader: Option<NodeId>,
    /// Whether the outcome of an earlier attempt is unknown.
    may_be_stored: bool,
}

impl Client for Appender {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if context.is_idle() && !self.is_done {
            if let Some(old) = self.pending.take_if(|old| old.attempt.terms.known_until <= context.now) {
                self.give_up(&old);
            }
            match (&self.pending, self.id) {
                (Some(pending), _) => {
                    context.send(pending.leader, Request::AppendIf(pending.attempt.clone()));
                }
                (None, Some(_)) => context.find_any_channel(),
                (None, None) => context.send(None, Request::InitProducer),
            }
        }
        // The workers of queues must keep up, so it is slower than a producer.
        let pause = if self.pending.is_some() || context.calm { 0 } else { context.settings.pause_micros };
        context.chance.between(20_000, 80_000) + pause
    }

    fn hears(&mut self, call: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        if matches!(call.request, Request::AppendIf(_)) {
            let produced = if let Response::Produced(mut all) = response { all.pop() } else { None };
            return self.settle(produced.and_then(|produced| produced.result), context);
        }
        if let Response::Producer(id) = response {
            context.oracles.delivery.new_producer(id)?;
            self.id = Some(id);
        } else if let Response::Channel(Some(channel)) = response {
            let is_enabled = context.oracles.conditions.tests_headers(channel.generation);
            if !is_enabled && !context.calm && context.chance.one_in(6) {
                let change = SettingChange::Set("true".to_owned());
                let changes = [(Setting::ConditionalAppend.name().to_owned(), change)].into();
                context.send(None, Request::Configure { name: channel.name, changes });
            } else if let Some(pending) = self.make(&channel, is_enabled, context) {
                context.send(pending.leader, Request::AppendIf(pending.attempt.clone()));
                self.pending = Some(pending);
            }
        }
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        (!self.is_done).then(|| format!("no conditional append succeeds: {:?}", self.pending))
    }
}

impl Appender {
    /// Makes a batch for a random log of a channel. `is_enabled`: the channel tests headers.
    fn make(
        &self,
        channel: &ChannelInfo,
        is_enabled: bool,
        context: &mut Context<'_>,
    ) -> Option<PendingAppend> {
        let (log, leader) = context.any_log(Some(channel))?;
        let expectation = context.expectation(log);
        let is_in_headers = context.chance.one_in(2) && (is_enabled || !context.calm);
        let mut shape = Shape::of(context);
        shape.expected = is_in_headers.then_some(expectation.expected);

        let name = BatchName { producer: self.id?, sequence: self.sequences.get(&log).copied().unwrap_or(0) };
        let stamp = ProducerStamp { id: name.producer, epoch: 0, first_sequence: name.sequence };
        let batch = conditional(stamp, shape, context.chance)?;

        let terms = Terms {
            expectation,
            content: xxh3_64(batch.chain_input()),
            is_binding: is_enabled || !is_in_headers,
            known_until: context.now.after(delivery_timeout(context.settings)),
        };

        let condition =
            if is_in_headers { Condition::InHeaders } else { Condition::EndsAt(expectation.expected) };
        let is_native = context.chance.one_in(if is_in_headers { 4 } else { 2 });
        let attempt = Attempt { channel: channel.uuid, batch, condition, terms, is_native };
        Some(PendingAppend { attempt, name, leader, may_be_stored: false })
    }

    /// Takes the result of an attempt. There is none if the connection has ended, or the time of the request.
    fn settle(
        &mut self,
        result: Option<Result<AcknowledgedBatch, BrokerError>>,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        let Some(mut pending) = self.pending.take() else { return Ok(()) };
        let terms = pending.attempt.terms;
        let seen = |error: &BrokerError| format!("{:?}, {terms:?}: {error}", pending.name);
        // Many runs lose few answers, so the client drops some itself.
        match result.filter(|_| context.calm || !context.chance.one_in(6)) {
            Some(Ok(acknowledged)) => return self.stored(&pending, &acknowledged, context),
            Some(Err(BrokerError::Conflict { expected, end, .. })) => {
                self.conflicts.insert(terms.expectation.log);
                // A late attempt can succeed only if the log has not passed its offset yet.
                if end < expected || !terms.is_binding {
                    self.give_up(&pending);
                }
            }
            Some(Err(BrokerError::UnknownProducer { .. })) if pending.attempt.is_native => self.forget_id(),
            Some(Err(
                error @ (BrokerError::OutOfOrderSequence { .. } | BrokerError::OtherRecords { .. }),
            )) => {
                return Err(Violation::of("a refused batch uses no sequence number", seen(&error)));
            }
            Some(Err(BrokerError::TooManyProducers { .. })) => {
                self.is_done = context.calm;
                self.give_up(&pending);
            }
            // The second one comes until all nodes are upgraded.
            Some(Err(BrokerError::InvalidDeliveryTime { .. } | BrokerError::InvalidRequest { .. })) => {
                self.give_up(&pending);
            }
            Some(Err(error)) if is_gone(&error) => self.give_up(&pending),
            None
            | Some(Err(
                BrokerError::Propose(ProposeError::MayHaveCommitted { .. })
                | BrokerError::RetryUnverified { .. },
            )) => {
                pending.may_be_stored = true;
                pending.leader.take_if(|_| context.chance.one_in(2));
                self.pending = Some(pending);
            }
            Some(Err(BrokerError::UnknownProducer { .. })) => self.pending = Some(pending),
            Some(Err(error @ (BrokerError::Propose(_) | BrokerError::NotReady { .. }))) => {
                self.pending = Some(PendingAppend { leader: leader_in(&error), ..pending });
            }
            Some(Err(error)) => {
                return Err(Violation::of("valid batches for active channels are appended", seen(&error)));
            }
        }
        Ok(())
    }

    fn stored(
        &mut self,
        pending: &PendingAppend,
        acknowledged: &AcknowledgedBatch,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        let PendingAppend { attempt: Attempt { batch, terms, .. }, name, .. } = pending;
        let log = terms.expectation.log;
        context.oracles.conditions.succeeded(terms, acknowledged.base_offset)?;
        context.oracles.delivery.delivered(log, *name, terms.content)?;
        self.sequences.insert(log, name.sequence + batch.count().cast_signed());
        self.is_done = context.calm && terms.is_binding;

        for (seen, has_happened) in [
            (CoverageEvent::ConditionMet, terms.is_binding),
            (CoverageEvent::ConditionRepeated, terms.is_binding && acknowledged.duplicate),
            (CoverageEvent::SequenceReused, self.conflicts.remove(&log)),
            (CoverageEvent::HeaderIgnored, acknowledged.base_offset != terms.expectation.expected),
        ] {
            context.coverage.add(seen, u64::from(has_happened));
        }
        record(log, *name, terms.content, acknowledged, context.oracles)
    }

    /// Sends a batch no more. If an attempt may store it, no other batch gets its sequence number.
    fn give_up(&mut self, pending: &PendingAppend) {
        if pending.may_be_stored {
            self.forget_id();
        }
    }

    fn forget_id(&mut self) {
        self.id = None;
        self.sequences.clear();
        self.conflicts.clear();
    }
}
