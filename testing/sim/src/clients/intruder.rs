//! A second principal that may write to all channels, and misuses that. It takes part in the runs with tiny tables.
//!
//! - It sends batches with the id and the next sequence number of another client's producer, or with a higher epoch.
//! - It uses ever new producer ids and transactional ids, so that the tables fill.
//! - It also takes new transactional ids as the principal of the other clients, which evicts theirs.
//! - It gives the sequence numbers of its batches to other records, and retries batches with other times.
//!
//! It expects only that a log tells its retries from its other records. The checkers of the other clients must hold all the same.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidelog_broker::{BrokerError, ProduceOutcome};
use tidelog_messages::access::{Acl, Operation, Principal, Resource, ResourceKind};
use tidelog_messages::protocol::AccessRequest;
use tidelog_state::machine::TableSizes;
use tidelog_wire::batch::{Batch, BatchLimits, ProducerStamp};
use tidelog_wire::ids::{LogId, NodeId, Offset, ProducerId};
use tidelog_wire::records::Records;

use super::batches::{Shape, forged, reusing};
use super::protocol::{Call, ClientId, Request, Response, Topic, TransactionRequest};
use super::{Client, Context};
use crate::chance::Chance;
use crate::coverage::CoverageEvent;
use crate::oracle::Violation;

/// Above the ids of all other clients.
pub(super) const INTRUDER: ClientId = ClientId(1_000);
/// Its user, and the beginning of its own transactional ids.
const NAME: &str = "intruder";
/// Most requests in one flood.
const FLOOD_MAX: u64 = 24;

/// The sizes of the tables in the run of `seed`. The share that the intruder leaves is enough for the other clients.
pub(crate) fn table_sizes(seed: u64) -> TableSizes {
    let mut chance = Chance::new(seed).fork(INTRUDER.0);
    if !chance.one_in(5) {
        return TableSizes::REAL;
    }

    let mut tiny = || chance.pick(&[1, 2, 4]).unwrap_or(1);
    let producers_kept = tiny();
    let former_ids_kept = 8 * tiny();
    let finished_kept = tiny();
    TableSizes {
        producers_kept,
        producers_max: 64,
        group_producers_max: 1_024,
        id_bytes_max: 6_400,
        former_ids_kept,
        finished_kept,
        keys_max: 16,
    }
}

pub(super) fn principal() -> Principal {
    Principal::User(NAME.to_owned())
}

/// Whether a node serves this call with the permissions of the intruder.
pub(super) fn is_its_own(call: &Call) -> bool {
    let is_own_id = matches!(&call.request, Request::Transaction(TransactionRequest::Init { id, .. }) if id.starts_with(NAME));
    is_own_id || call.client == INTRUDER && matches!(call.request, Request::Produce { .. })
}

/// What anybody can guess of the next batch of a producer.
#[derive(Clone, Debug)]
pub(super) struct NextBatch {
    pub(super) topic: Topic,
    pub(super) partition: u32,
    pub(super) leader: Option<NodeId>,
    pub(super) stamp: ProducerStamp,
}

#[derive(Debug)]
pub(super) struct Intruder {
    /// The permissions that it does not have yet.
    missing: Vec<ResourceKind>,
    /// The node to which a response has referred it last.
    leader: Option<NodeId>,
    /// The batches that logs have appended for it, by their base offsets.
    stored: BTreeMap<(LogId, Offset), Content>,
}

/// The key and the value of each record in a batch.
type Content = Vec<(Option<Bytes>, Option<Bytes>)>;

fn content_of(batch: &Bytes) -> Option<Content> {
    let records = Records::of(Batch::parse(batch.clone(), BatchLimits::CAP).ok()?).ok()?;
    records.map(|record| record.ok().map(|record| (record.key, record.value))).collect()
}

impl Client for Intruder {
    fn wake(&mut self, context: &mut Context<'_>) -> u64 {
        if context.is_idle() && !context.calm {
            if let Some(&kind) = self.missing.last() {
                let resource = Resource { kind, name: "*".to_owned() };
                let acl = Acl::allow(principal(), resource, [Operation::Write].into_iter().collect());
                context.send(self.leader, Request::Access(AccessRequest::Allow(acl)));
            } else if context.settings.transactions.clients > 0 && context.chance.one_in(2) {
                self.take_ids(context);
            } else if let Some(next) = context.next_batch.clone() {
                let send = if context.chance.one_in(4) { reuse } else { write };
                send(&next, context);
            }
        }
        context.chance.between(20_000, 300_000)
    }

    fn hears(&mut self, call: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        if let Response::Produced(results) = &response {
            let is_full =
                |one: &ProduceOutcome| matches!(one.result, Some(Err(BrokerError::TooManyProducers { .. })));
            let is_stored = |one: &ProduceOutcome| matches!(one.result, Some(Ok(_)));
            context.coverage.add(CoverageEvent::ProducersFull, u64::from(results.iter().any(is_full)));
            context.coverage.add(CoverageEvent::Forged, u64::from(results.iter().any(is_stored)));

            if let Request::Produce { batches, .. } = &call.request {
                for ((_, batch), produced) in batches.iter().zip(results) {
                    self.check_answer(batch, produced, context)?;
                }
            }
        } else if matches!(response, Response::Done) {
            self.missing.pop();
        } else if !matches!(response, Response::Run(_)) {
            self.leader = response.leader();
        }
        Ok(())
    }
}

impl Intruder {
    pub(super) fn new() -> Self {
        Self {
            missing: vec![ResourceKind::Transaction, ResourceKind::Channel],
            leader: None,
            stored: BTreeMap::new(),
        }
    }

    /// Checks the answer to a batch against the batch that the log has appended at the same place.
    fn check_answer(
        &mut self,
        batch: &Bytes,
        produced: &ProduceOutcome,
        context: &mut Context<'_>,
    ) -> Result<(), Violation> {
        let (Some(log), Some(result), Some(sent)) = (produced.log, &produced.result, content_of(batch))
        else {
            return Ok(());
        };
        match result {
            Ok(acknowledged) if acknowledged.duplicate => {
                let base = acknowledged.base_offset;
                let differs = self.stored.get(&(log, base)).is_some_and(|stored| *stored != sent);
                if differs && !context.oracles.log_start.may_be_removed(log, base) {
                    let seen = format!("log {log}: {acknowledged:?}, but it has other records there");
                    return Err(Violation::of("a delivered batch is stored", seen));
                }
            }
            Ok(acknowledged) => {
                self.stored.insert((log, acknowledged.base_offset), sent);
            }
            Err(error @ BrokerError::OtherRecords { offset, .. }) => {
                context.coverage.note(CoverageEvent::OtherRecordsRefused);
                let stored = self.stored.range((log, Offset::ZERO)..=(log, *offset)).next_back();
                let is_retry = stored.is_some_and(|((_, base), stored)| {
                    *stored == sent && *offset < base.plus(tidelog_wire::lengths::wide(stored.len()))
                });
                if is_retry {
                    return Err(Violation::of("a true retry is never refused", error.to_string()));
                }
            }
            Err(_) => {}
        }
        Ok(())
    }

    fn take_ids(&self, context: &mut Context<'_>) {
        let prefix = if context.chance.one_in(3) { NAME } else { "job" };
        for _ in 0..context.chance.between(1, FLOOD_MAX / 2) {
            let id = format!("{prefix}-{:0240x}", context.chance.draw());
            let init = TransactionRequest::Init { id, timeout_ms: 1_000, named: None };
            context.send(self.leader, Request::Transaction(init));
        }
    }
}

/// Forges the next batch of a producer, or floods its partition with new ones.
fn write(next: &NextBatch, context: &mut Context<'_>) {
    let first = ProducerStamp { first_sequence: 0, ..next.stamp };
    let stamps = match context.chance.below(3) {
        // A repetition lets it resume.
        0 => vec![next.stamp; 2],
        1 => vec![ProducerStamp { epoch: i16::from(context.chance.one_in(2)), ..first }],
        // The cluster gives out some of these ids later.
        _ => (0..context.chance.between(1, FLOOD_MAX))
            .map(|_| ProducerStamp {
                id: ProducerId(first.id.get() + context.chance.below(200).cast_signed()),
                ..first
            })
            .collect(),
    };
    for stamp in stamps {
        let Some(batch) = forged(stamp, Shape::of(context), context.chance) else { continue };
        let batches = vec![(next.partition, batch.into_bytes())];
        context.send(next.leader, Request::Produce { topic: next.topic.clone(), batches });
    }
}

/// Sends a first batch, its retry, and other records with its sequence numbers.
fn reuse(next: &NextBatch, context: &mut Context<'_>) {
    let id = ProducerId(next.stamp.id.get() + context.chance.below(200).cast_signed());
    let stamp = ProducerStamp { id, epoch: 0, first_sequence: 0 };
    for batch in reusing(stamp, Shape::of(context), context.chance).into_iter().flatten() {
        let batches = vec![(next.partition, batch.into_bytes())];
        context.send(next.leader, Request::Produce { topic: next.topic.clone(), batches });
    }
}
