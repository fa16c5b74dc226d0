//! A second principal that may write to all channels, and misuses that. It takes part in the runs with tiny tables.
//!
//! - It sends batches with the id and the next sequence number of another client's producer, or with a higher epoch.
//! - It uses ever new producer ids and transactional ids, so that the tables fill.
//! - It also takes new transactional ids as the principal of the other clients, which evicts theirs.
//!
//! It expects nothing. The checkers of the other clients must hold all the same.

use tidelog_broker::{BrokerError, Produced};
use tidelog_messages::access::{Acl, Operation, Principal, Resource, ResourceKind};
use tidelog_messages::protocol::AccessRequest;
use tidelog_state::machine::TableSizes;
use tidelog_wire::batch::ProducerStamp;
use tidelog_wire::ids::{NodeId, ProducerId};

use super::batches::{Shape, forged};
use super::protocol::{Call, ClientId, Request, Response, Topic, TransactionRequest};
use super::{Client, Context};
use crate::chance::Chance;
use crate::coverage::Seen;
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
    let (producers_kept, former_ids_kept, finished_kept) = (tiny(), 8 * tiny(), tiny());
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
                write(&next, context);
            }
        }
        context.chance.between(20_000, 300_000)
    }

    fn hears(&mut self, _: &Call, response: Response, context: &mut Context<'_>) -> Result<(), Violation> {
        if let Response::Produced(results) = &response {
            let is_full =
                |one: &Produced| matches!(one.result, Some(Err(BrokerError::TooManyProducers { .. })));
            let is_stored = |one: &Produced| matches!(one.result, Some(Ok(_)));
            context.coverage.add(Seen::ProducersFull, u64::from(results.iter().any(is_full)));
            context.coverage.add(Seen::Forged, u64::from(results.iter().any(is_stored)));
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
        Self { missing: vec![ResourceKind::Transaction, ResourceKind::Channel], leader: None }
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
