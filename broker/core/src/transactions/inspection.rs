//! Operators need to list transactions, and to abort a transaction that holds readers back. This module
//! answers these requests.
//!
//! A list leaves out what its client may not see. The request fails if the list could be incomplete for any
//! other reason.
//!
//! An abort goes through the transaction coordinator (the raft group that decides the transaction), as a
//! timeout does, so it cannot end only a part of a transaction. The abort names the number of the
//! transaction, so a retry never hits the next transaction.
//!
//! Not here: the open transactions of each log ([`super::held`]).

use std::ops::Bound;

use futures_util::future::try_join_all;
use tidelog_consensus::core::{ProposeError, Role};
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{
    Answer, EventKind, TRANSACTIONS_PER_ANSWER_MAX, TransactionAnswer, TransactionInfo, TransactionRequest,
    TransactionStatus, TransactionSummary,
};
use tidelog_state::cluster::events::quoted;
use tidelog_state::groups::coordinator_name;
use tidelog_state::machine::Catalogue;
use tidelog_state::transactions::{Phase, TransactionCommand, TransactionRefusal, TransactionalIdState};
use tidelog_wire::ids::{GroupId, LogId, Offset, ProducerEpoch, TimestampMs};
use tidelog_wire::records::TransactionEnd;

use super::Transactions;
use super::coordinator::TransactionCoordinator;
use super::ends::Cause;
use crate::error::{BrokerError, not_ready};
use crate::place::{self, read_barrier};

/// A producer that a log knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerInfo {
    /// Its id and epoch.
    pub producer: ProducerEpoch,
    /// Sequence of its last record. -1 if the log has only a copied transaction of it.
    pub last_sequence: i32,
    /// Append time of its last batch. -1 if the log has only a copied transaction of it.
    pub last_time: TimestampMs,
    /// First offset of its open transaction.
    pub open_from: Option<Offset>,
}

impl<'a> Transactions<'a> {
    /// The transactional ids whose coordinator this node leads, and that the client may see. Tools ask every node.
    pub async fn list(self) -> Result<Vec<TransactionSummary>, BrokerError> {
        self.context.check_lists()?;
        let statuses = self.context.open()?.group_status();
        let led = statuses.iter().filter(|one| one.role == Role::Leader && one.group != GroupId::META);
        let lists = try_join_all(led.map(|one| self.list_stored(one.group, true, None, usize::MAX))).await?;
        Ok(lists.into_iter().flatten().collect())
    }

    /// Describes a transactional id whose coordinator this node leads. `None` if there is no such id.
    pub async fn describe(self, id: &str) -> Result<Option<TransactionInfo>, BrokerError> {
        let Some((coordinator, group, known)) = self.current(Operation::Describe, id).await? else {
            return Ok(None);
        };
        let joined = known.phase.transaction().map(|(_, joined)| joined.clone()).unwrap_or_default();
        let catalogue = coordinator.node.catalogue();
        let logs = joined.logs.into_keys().filter(|log| self.may_see(&catalogue, *log)).collect();
        let may_see =
            |name: &String| self.context.may(Operation::Describe, ResourceKind::ConsumerGroup, name);
        let consumer_groups = joined.consumers.into_keys().filter(may_see).collect();
        Ok(Some(TransactionInfo { summary: summary(group, id, &known), logs, consumer_groups }))
    }

    /// The idempotent and transactional producers of a log as this replica has applied them, by id.
    /// Needs `read` on its channel.
    pub async fn producers(self, log: LogId) -> Result<Vec<ProducerInfo>, BrokerError> {
        self.context.check_log(Operation::Read, log)?;
        let node = self.context.open()?;
        let is_follower = node.reader(log).is_some() && self.context.led_group(node, log).is_err();
        let (reader, _) = self.context.reader(log, is_follower).await?;
        let table = node.readers().producers(log);
        let table = table.ok_or_else(|| not_ready!("{log:#}"))?;
        let mut open = reader.transactions(|known| known.open().clone());
        let known = table.last_batches().map(|(id, epoch, last)| ProducerInfo {
            producer: ProducerEpoch { id, epoch },
            last_sequence: last.last_sequence,
            last_time: last.append_time,
            open_from: open.remove(&id).map(|open| open.first),
        });

        let mut all: Vec<ProducerInfo> = known.collect();
        all.extend(open.into_iter().map(|(id, open)| ProducerInfo {
            producer: ProducerEpoch { id, epoch: open.epoch },
            last_sequence: -1,
            last_time: TimestampMs(-1),
            open_from: Some(open.first),
        }));
        all.sort_by_key(|one| one.producer);
        Ok(all)
    }

    /// Aborts the transaction `number` of `id`, and fences its producer. On return, all its logs and consumer groups have
    /// the outcome.
    ///
    /// Fails with [`BrokerError::NotAborted`] if the transaction was committed, or if the coordinator no longer knows its
    /// outcome.
    pub async fn abort(self, id: &str, number: u64) -> Result<(), BrokerError> {
        let deadline = self.context.deadline();
        let not_aborted = || BrokerError::NotAborted { id: quoted(id), number };
        let (coordinator, group, known) =
            self.current(Operation::Write, id).await?.ok_or_else(not_aborted)?;
        if known.phase.open() != Some(number) {
            return match known.phase {
                Phase::Ending { decision, .. }
                    if (decision.number, decision.end) == (number, TransactionEnd::Aborted) =>
                {
                    coordinator.settle(group, id, deadline).await?;
                    let text =
                        format!("asked to abort transaction {number} of {}, which was aborted", quoted(id));
                    self.context.record_repetition(EventKind::Trim, text).await
                }
                // The id no longer has the number of that transaction, so this proves no success.
                Phase::Idle if known.last == Some(TransactionEnd::Aborted) => {
                    let text =
                        format!("asked to abort transaction {number} of {}, which had ended", quoted(id));
                    self.context.record_repetition(EventKind::Trim, text).await?;
                    Err(not_aborted())
                }
                Phase::Idle | Phase::Open { .. } | Phase::Ending { .. } => Err(not_aborted()),
            };
        }

        // An open transaction blocks readers, so its abort is a repair: it is slowed down, but never refused.
        self.context.pace_changes(1).await;
        let time = coordinator.node.stamp(group)?;
        let abort = TransactionCommand::Abort { id: id.to_owned(), number, spare: None, time };
        let (run, open) = coordinator.decide(group, id, abort, Cause::Operator, deadline).await?;

        // The producer may have ended it first. An abort leaves the next run, with nothing open.
        let is_aborted = coordinator.read(group, |state| {
            let now = state.coordinator.get(id);
            now.is_some_and(|now| {
                now.previous == Some(known.producer) && now.last == Some(TransactionEnd::Aborted)
            })
        });

        if run == known.producer || open.is_some() || is_aborted != Some(true) {
            return Err(not_aborted());
        }

        let text = format!("aborted transaction {number} of {}", quoted(id));
        let (recorded, settled) = tokio::join!(
            biased;
            self.context.record_event(EventKind::Trim, text),
            coordinator.settle(group, id, deadline)
        );
        settled.and(recorded)
    }

    /// Answers a request of the native protocol.
    pub(crate) async fn answer(self, request: TransactionRequest) -> Result<Answer, BrokerError> {
        Ok(Answer::Transactions(match request {
            TransactionRequest::List { coordinator, with_idle, after } => {
                self.context.check_lists()?;
                let page =
                    self.list_stored(coordinator, with_idle, after.as_deref(), TRANSACTIONS_PER_ANSWER_MAX);
                TransactionAnswer::Listed(page.await?)
            }
            TransactionRequest::Describe { id } => {
                TransactionAnswer::Described(self.describe(&id).await?.map(Box::new))
            }
            TransactionRequest::Open { group, selection, after } => {
                TransactionAnswer::Open(self.open_in(group, selection, after).await?)
            }
            TransactionRequest::Held => {
                TransactionAnswer::Open(self.held()?.into_iter().take(TRANSACTIONS_PER_ANSWER_MAX).collect())
            }
            TransactionRequest::Abort { id, number } => {
                return self.abort(&id, number).await.map(|()| Answer::Done);
            }
            TransactionRequest::AbortCopied { log, producer } => {
                return self.abort_copied(log, producer).await.map(|()| Answer::Done);
            }
        }))
    }

    /// Whether `log` exists, and the client may see it.
    pub(super) fn may_see(self, catalogue: &Catalogue, log: LogId) -> bool {
        let may = |name| self.context.may(Operation::Describe, ResourceKind::Channel, name);
        place::group_of(catalogue, log).is_ok() && catalogue.name_of(log.generation).is_some_and(may)
    }

    /// The first `count` ids of `group` behind the id `after`.
    async fn list_stored(
        self,
        group: GroupId,
        with_idle: bool,
        after: Option<&str>,
        count: usize,
    ) -> Result<Vec<TransactionSummary>, BrokerError> {
        let node = self.context.open()?;
        if group == GroupId::META || !node.catalogue().may_coordinate(group) {
            return Ok(Vec::new());
        }

        self.context.check_leads(node, group)?;
        read_barrier(node, group, self.context.limits().request).await?;
        let state = node.readers().transactions(group).ok_or(ProposeError::NoLeader { group })?;
        let catalogue = node.catalogue();
        let mut after = after.map(str::to_owned);
        let mut found = Vec::new();

        // In steps, because apply waits for each.
        while found.len() < count {
            let step: Vec<TransactionSummary> = state.read(|state| {
                let from = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                let ids = state.coordinator.ids().range::<str, _>((from, Bound::Unbounded));
                let wanted = ids.filter(|(_, known)| with_idle || known.phase != Phase::Idle);
                wanted
                    .take(TRANSACTIONS_PER_ANSWER_MAX)
                    .map(|(id, known)| summary(group, id, known))
                    .collect()
            });

            let Some(last) = step.last() else { break };
            after = Some(last.id.clone());
            // A raft group that was lost for a while may have ids that have moved since.
            found.extend(step.into_iter().filter(|one| {
                self.context.may(Operation::Describe, ResourceKind::Transaction, &one.id)
                    && catalogue.claim(&coordinator_name(&one.id)).is_none_or(|claim| claim.group == group)
            }));
        }

        found.truncate(count);
        Ok(found)
    }

    /// The coordinator of `id`, which this node leads, and the state of `id` after a read barrier. `None` without such an id.
    async fn current(
        self,
        operation: Operation,
        id: &str,
    ) -> Result<Option<(&'a TransactionCoordinator, GroupId, TransactionalIdState)>, BrokerError> {
        let deadline = self.context.deadline();
        let (coordinator, group) = match self.locate(operation, id, deadline).await {
            Err(BrokerError::Transaction(TransactionRefusal::UnknownProducer)) => return Ok(None),
            located => located?,
        };
        read_barrier(&coordinator.node, group, coordinator.left(deadline)).await?;
        let known = coordinator.read(group, |state| state.coordinator.get(id).cloned());
        Ok(known.ok_or(ProposeError::NoLeader { group })?.map(|known| (coordinator, group, known)))
    }
}

fn summary(group: GroupId, id: &str, known: &TransactionalIdState) -> TransactionSummary {
    let status = match (&known.phase, known.last) {
        (Phase::Open { .. }, _) => TransactionStatus::Open,
        (Phase::Ending { decision, .. }, _) => match decision.end {
            TransactionEnd::Committed => TransactionStatus::Committing,
            TransactionEnd::Aborted => TransactionStatus::Aborting,
        },
        (Phase::Idle, Some(TransactionEnd::Committed)) => TransactionStatus::Committed,
        (Phase::Idle, Some(TransactionEnd::Aborted)) => TransactionStatus::Aborted,
        (Phase::Idle, None) => TransactionStatus::Empty,
    };
    let transaction = known.phase.transaction().map(|(transaction, _)| transaction);
    TransactionSummary {
        id: id.to_owned(),
        producer: known.producer,
        coordinator: group,
        timeout_ms: known.timeout_ms,
        status,
        number: transaction.map(|transaction| transaction.number),
        opened: transaction.map(|transaction| transaction.opened),
    }
}
