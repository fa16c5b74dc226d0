//! A client such as an HTTP client may send an append to any node, but the leaders of its partitions may be
//! on other nodes. This module takes the batches of one request to their leaders.
//!
//! 1. Each leader gets all its batches in one message, and proposes them like the batches of a Kafka
//!    producer.
//! 2. If a batch was certainly not appended, this node sends it again for up to 3 s, to the leader that the
//!    error names.
//!
//! These messages have their own limit of open requests to each node. So they do not delay the forwarded
//! requests of the web console, and a slow node does not delay the appends to other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tidelog_consensus::core::ProposeError;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{
    Answer, AppendRequest, AppendedPart, Condition, ErrorReply, IdempotencyKey, Retry, typed,
};
use tidelog_state::channels::Channel;
use tidelog_state::command::Command;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{Generation, LogId, NodeId, Offset, Partition};

use super::Records;
use super::budget::Progress;
use super::pipeline::{PartitionBatch, ProduceOutcome};
use super::produce::AcknowledgedBatch;
use crate::channels::lookup::ChannelRef;
use crate::error::{BrokerError, not_ready};
use crate::fairness::FairSemaphore;
use crate::forwarding::{PAUSE, RETRIES_MAX, is_worth_repeating};
use crate::place;

/// Most messages that are open to one node.
const OPEN_MAX: usize = 8;

/// The batch for a partition. An empty one reserves the idempotency key there.
pub(super) type Part = (Partition, Bytes);
pub(super) type PartResult = Result<AppendedPart, ErrorReply>;
type ProposalResult = Result<AppendedPart, BrokerError>;

/// What decides whether a log stores its part of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub(super) key: Option<IdempotencyKey>,
    pub(super) expected_end: Option<Offset>,
}

/// The turns for messages to each member.
#[derive(Debug, Default)]
pub(super) struct Turns(Mutex<BTreeMap<NodeId, Arc<FairSemaphore>>>);

impl Turns {
    fn to(&self, node: NodeId) -> Arc<FairSemaphore> {
        Arc::clone(self.0.lock().entry(node).or_insert_with(|| Arc::new(FairSemaphore::new(OPEN_MAX))))
    }
}

impl Records<'_> {
    /// Returns a result for each part, in any order. Repeats a part for 3 s while no node can take it.
    pub(super) async fn relay(
        self,
        generation: Generation,
        terms: Terms,
        parts: &[Part],
    ) -> Vec<(Partition, PartResult)> {
        let effects = self.context.effects();
        let deadline = effects.after(RETRIES_MAX);
        let mut done = Vec::with_capacity(parts.len());
        let mut open: Vec<(Option<NodeId>, Part)> = parts.iter().map(|part| (None, part.clone())).collect();

        // This node gets the parts without a known leader. It changes in each round, because another node may
        // know the leader.
        let mut guess = self.context.node();
        loop {
            let mut by_node: BTreeMap<NodeId, Vec<Part>> = BTreeMap::new();
            for (named, part) in std::mem::take(&mut open) {
                let leader = named.or_else(|| self.likely_leader(LogId { generation, partition: part.0 }));
                by_node.entry(leader.unwrap_or(guess)).or_default().push(part);
            }

            let mut sent = Vec::with_capacity(by_node.len());
            for (node, parts) in &by_node {
                sent.push(self.send_parts(*node, generation, terms, parts));
            }

            let answers = join_all(sent).await;
            let may_repeat = !effects.has_passed(deadline) && !self.context.is_stopping();
            for (parts, answer) in by_node.into_values().zip(answers) {
                let results = answer.unwrap_or_else(|error| vec![Err(error); parts.len()]);
                for (part, result) in parts.into_iter().zip(results) {
                    match result {
                        Err(error) if may_repeat && passes_soon(&error) => open.push((error.leader(), part)),
                        result => done.push((part.0, result)),
                    }
                }
            }

            if open.is_empty() {
                return done;
            }
            effects.sleep(PAUSE).await;
            let connected = self.context.connected();
            guess = *connected.iter().find(|other| **other > guess).or(connected.first()).unwrap_or(&guess);
        }
    }

    fn likely_leader(self, log: LogId) -> Option<NodeId> {
        let handle = self.context.handle()?;
        place::leader_to_ask(handle, place::current_group(handle, &handle.catalogue(), log).ok()?)
    }

    /// Returns a result for each part in order, or an error for all.
    async fn send_parts(
        self,
        node: NodeId,
        generation: Generation,
        terms: Terms,
        parts: &[Part],
    ) -> Result<Vec<PartResult>, ErrorReply> {
        if node == self.context.node() {
            return Box::pin(self.append_parts(generation, terms, parts))
                .await
                .map_err(|error| error.reply());
        }

        let turns = self.shared.relaying.to(node);
        let deadline = self.context.effects().after(RETRIES_MAX);
        let turn = self.context.turn(&turns, deadline).await;
        let _turn = turn.ok_or_else(|| not_ready!("the connection to node {node}").reply())?;
        let batches = parts.iter().map(|(partition, batch)| (*partition, batch.to_vec())).collect();
        let Terms { key, expected_end } = terms;
        let request = typed::append(AppendRequest { generation, key, expected_end, batches });
        let results = self.forwarder().ask_at_once(node, request).await?;

        if results.len() != parts.len() {
            return Err(
                BrokerError::NoAnswer { node, what: "the forwarded request to append records" }.reply()
            );
        }
        Ok(results)
    }

    /// Answers the message of another node.
    pub(crate) async fn answer_append(self, request: AppendRequest) -> Result<Answer, BrokerError> {
        let AppendRequest { generation, key, expected_end, batches } = request;
        let parts: Vec<Part> =
            batches.into_iter().map(|(partition, batch)| (partition, batch.into())).collect();
        let channel = self.context.open()?.catalogue().channel_of(generation).map(Channel::partitions);
        // The sender has found the partitions in its catalogue.
        if channel.is_some_and(|known| parts.iter().any(|(partition, _)| partition.get() >= known)) {
            return Err(not_ready!("a partition that node {} does not know yet", self.context.node()));
        }
        self.append_parts(generation, Terms { key, expected_end }, &parts).await.map(Answer::Appended)
    }

    /// Appends the parts on this node.
    async fn append_parts(
        self,
        generation: Generation,
        terms: Terms,
        parts: &[Part],
    ) -> Result<Vec<PartResult>, BrokerError> {
        let first = LogId { generation, partition: Partition(0) };
        self.context.check_log(Operation::Write, first)?;
        let stored = match terms.key {
            Some(key) => Some(self.stored_key(first, key).await?),
            None => None,
        };
        let mut results = self.propose_parts(first, Terms { key: stored, ..terms }, parts).await?;
        let is_reused = |result: &ProposalResult| matches!(result, Err(BrokerError::KeyReused { .. }));

        if results.iter().any(is_reused) {
            Box::pin(self.repeat_as_first_attempt(first, terms, parts, &mut results)).await;
        }
        Ok(results.into_iter().map(|result| result.map_err(|error| error.reply())).collect())
    }

    /// If encryption was enabled between two attempts, a log has the plain hash of the request and gets the keyed one. With a leader
    /// that lags, it is the reverse. Repeats such parts with the hash that their log has, which reveals nothing new.
    async fn repeat_as_first_attempt(
        self,
        first: LogId,
        terms: Terms,
        parts: &[Part],
        results: &mut [ProposalResult],
    ) {
        let Some(key) = terms.key else { return };
        self.context.catch_up_catalogue().await;
        let keyed = self.stored_key(first, key).await.unwrap_or(key);
        for key in [key, keyed] {
            let refusal = Err(BrokerError::KeyReused { content: key.content });
            let refused =
                parts.iter().cloned().zip(results.iter_mut()).filter(|(_, result)| **result == refusal);
            let (parts, slots): (Vec<_>, Vec<_>) = refused.unzip();
            let repeated = self.propose_parts(first, Terms { key: Some(key), ..terms }, &parts).await;

            for (slot, result) in
                slots.into_iter().zip(repeated.unwrap_or_else(|error| vec![Err(error); parts.len()]))
            {
                *slot = result;
            }
        }
    }

    /// `first` is partition 0 of their channel.
    async fn propose_parts(
        self,
        first: LogId,
        terms: Terms,
        parts: &[Part],
    ) -> Result<Vec<ProposalResult>, BrokerError> {
        if let (Some(key), [(_, batch)]) = (terms.key, parts)
            && batch.is_empty()
        {
            return Ok(vec![self.propose_key(first, key).await]);
        }

        let catalogue = self.context.open()?.catalogue();
        let channel =
            catalogue.channel_of(first.generation).ok_or_else(|| place::unknown(&catalogue, first))?;
        let batch = |(partition, records): &Part| PartitionBatch {
            channel: ChannelRef::Uuid(channel.uuid),
            partition: partition.get().cast_signed(),
            records: records.clone(),
            condition: terms.expected_end.map(Condition::EndsAt),
            refusal: None,
        };

        let batches = parts.iter().map(batch).collect();
        let produced =
            self.pipeline_with(terms.key).produce(None, batches, self.context.limits().request).await.await;
        let late = || {
            Err(BrokerError::NoAnswer {
                node: self.context.node(),
                what: "the forwarded request to append records",
            })
        };
        let result = |ProduceOutcome { result, .. }| {
            let AcknowledgedBatch { base_offset, duplicate, .. } = result.unwrap_or_else(late)?;
            Ok(AppendedPart::Stored { base_offset, duplicate })
        };
        Ok(produced.into_iter().map(result).collect())
    }

    async fn propose_key(self, log: LogId, key: IdempotencyKey) -> Result<AppendedPart, BrokerError> {
        let group = self.context.led_group(self.context.open()?, log)?;
        let command = Command::ReserveKey { log, owner: self.context.owner, key };
        let proposed =
            self.propose(&mut Progress::single(), group, vec![command], size_of::<IdempotencyKey>())?;
        let outcome = proposed.outcomes(self.context.limits().request).await.pop().flatten();

        match outcome.unwrap_or(Err(ProposeError::MayHaveCommitted { group }))? {
            Outcome::KeyReserved { partitions } => Ok(AppendedPart::Reserved { partitions }),
            outcome => {
                Err(BrokerError::of_outcome(log, &outcome)).inspect_err(|error| self.note_full_table(error))
            }
        }
    }
}

/// Whether nothing was done, and the cause may be gone within the time for repetitions.
fn passes_soon(error: &ErrorReply) -> bool {
    let lasts = matches!(error.retry, Retry::Here { after_ms } if Duration::from_millis(after_ms.into()) >= RETRIES_MAX);
    is_worth_repeating(error) && !lasts
}
