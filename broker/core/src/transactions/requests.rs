//! Transactional producers begin, extend and end their transactions with requests to the transaction
//! coordinator, which is the raft group that stores their transactional id. This module answers these
//! requests. It also finds the coordinator and checks the permissions, for producers and for operators
//! (`super::inspection`).
//!
//! **Late requests of the old protocol (before KIP-890).** An `EndTxn` does not say which transaction it
//! ends, and may arrive during the next transaction. But a client that waits for an answer retries, and a
//! request on an abandoned connection does not. So each connection has a [`TransactionSession`] with the
//! number of the transaction that it has seen, and the coordinator ends only that transaction.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_state::command::MetaCommand;
use tidelog_state::groups::coordinator_name;
use tidelog_state::transactions::{
    EndRule, TRANSACTION_LOGS_MAX, TransactionCommand, TransactionRefusal, TransactionScope,
};
use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::ids::{GroupId, LogId, NodeId, ProducerEpoch};
use tidelog_wire::records::TransactionEnd;

use super::Transactions;
use super::calls::Protocol;
use super::coordinator::TransactionCoordinator;
use super::ends::Cause;
use super::late_offsets::LateOffsets;
use crate::effects::Deadline;
use crate::error::{BrokerError, not_ready};
use crate::place;

/// Most transactional ids that a connection remembers.
const SEEN_MAX: usize = 1024;

/// The open transaction that one connection has seen last, for each transactional id.
#[derive(Debug, Default)]
pub struct TransactionSession {
    seen: Mutex<BTreeMap<String, u64>>,
    pub(crate) offsets: LateOffsets,
}

impl TransactionSession {
    fn note(&self, id: &str, number: u64) {
        let mut seen = self.seen.lock();
        if seen.len() >= SEEN_MAX && !seen.contains_key(id) {
            seen.pop_first();
        }
        seen.insert(id.to_owned(), number);
    }
}

impl<'a> Transactions<'a> {
    /// Whether all nodes support transactions.
    #[must_use]
    pub fn are_supported(self) -> bool {
        self.context.attached().is_ok_and(|handle| handle.catalogue().has_transactions())
    }

    /// The node that coordinates `id`, as far as this node knows.
    pub fn coordinator_of(self, id: &str) -> Result<NodeId, BrokerError> {
        let coordinator = self.check_transaction(Operation::Describe, id)?;
        let group = coordinator.node.catalogue().coordinator_group(&coordinator_name(id));
        group.and_then(|group| place::leader_to_ask(&coordinator.node, group)).ok_or_else(no_coordinator)
    }

    /// Begins a new run (a producer id and epoch) of the producer of `id`, and fences all earlier runs. Their
    /// open transaction is aborted in all logs on return. A producer that continues after an error gives its
    /// last run as `named`.
    pub async fn init(
        self,
        id: &str,
        timeout_ms: i32,
        named: Option<ProducerEpoch>,
    ) -> Result<ProducerEpoch, BrokerError> {
        let coordinator = self.check_transaction(Operation::Write, id)?;
        let deadline = self.context.deadline();
        let max_ms = u32::try_from(self.context.limits().transaction_timeout.as_millis()).unwrap_or(u32::MAX);
        let timeout_ms = u32::try_from(timeout_ms).ok().filter(|ms| (1..=max_ms).contains(ms));
        let timeout_ms = timeout_ms.ok_or(TransactionRefusal::Timeout { max_ms })?;
        let group = claim_coordinator(coordinator, id, deadline).await?;
        self.context.check_leads(&coordinator.node, group)?;

        let is_known = coordinator.read(group, |state| state.coordinator.get(id).is_some()) == Some(true);
        let spare = if is_known { None } else { Some(coordinator.mint(deadline).await?) };
        let owner = self.context.limited_client().cloned();
        let time = coordinator.node.stamp(group)?;
        let init = TransactionCommand::Init { id: id.to_owned(), owner, named, timeout_ms, spare, time };
        let decided = coordinator.decide(group, id, init, Cause::Fenced, deadline).await;
        if matches!(decided, Err(BrokerError::Transaction(TransactionRefusal::TooManyIds))) {
            self.shared.budgets.ids.note_refused(self.context.limited_client().cloned(), 0);
        }

        let (producer, _) = decided?;
        coordinator.settle(group, id, deadline).await.map(|()| producer)
    }

    /// Adds logs to the transaction of an old client, all or none.
    pub async fn add_logs(
        self,
        session: &TransactionSession,
        id: &str,
        producer: ProducerEpoch,
        logs: &[LogId],
    ) -> Result<(), BrokerError> {
        let catalogue = self.check_transaction(Operation::Write, id)?.node.catalogue();
        let mut joined = TransactionScope::default();
        for log in logs {
            self.context.check_log(Operation::Write, *log)?;
            joined.logs.insert(*log, place::group_of(&catalogue, *log)?);
        }
        self.join(session, id, producer, joined).await
    }

    /// Adds the consumer group `name` to the transaction of an old client. Claims no new name:
    /// `ConsumerGroups::add_to_transaction` does both.
    pub(crate) async fn add_consumer_group(
        self,
        session: &TransactionSession,
        id: &str,
        producer: ProducerEpoch,
        name: &str,
    ) -> Result<(), BrokerError> {
        let node = &self.check_transaction(Operation::Write, id)?.node;
        self.context.check(Operation::Read, ResourceKind::ConsumerGroup, name)?;
        if name.is_empty() || name.len() > TEXT_BYTES_MAX {
            let reason =
                format!("the consumer group has {} bytes, allowed are 1 to {TEXT_BYTES_MAX}", name.len());
            return Err(BrokerError::InvalidRequest { reason });
        }

        let not_ready = || not_ready!("the coordinator of the consumer group");
        // With an old catalogue, the transaction could name another raft group than the one that gets the offsets.
        let is_current = node.catalogue().claim(name).is_some()
            || node.confirm_catalogue(self.context.limits().request).await;
        let group = node.catalogue().coordinator_group(name).filter(|_| is_current).ok_or_else(not_ready)?;
        let joined =
            TransactionScope { consumers: [(name.to_owned(), group)].into(), ..TransactionScope::default() };
        self.join(session, id, producer, joined).await
    }

    /// Commits or aborts the open transaction. On return, all its logs and consumer groups have the outcome. Returns the
    /// run with which the producer continues.
    ///
    /// After [`TransactionRefusal::Ending`] or an error of a proposal, the outcome is unknown until a repetition succeeds.
    pub async fn end(
        self,
        session: &TransactionSession,
        id: &str,
        producer: ProducerEpoch,
        end: TransactionEnd,
        protocol: Protocol,
    ) -> Result<ProducerEpoch, BrokerError> {
        let deadline = self.context.deadline();
        let (coordinator, group) = self.locate(Operation::Write, id, deadline).await?;
        let rule = match protocol {
            Protocol::Old => EndRule::ByNumber(session.seen.lock().get(id).copied()),
            Protocol::New => EndRule::ByEpoch,
        };
        let time = coordinator.node.stamp(group)?;
        let command = TransactionCommand::End { id: id.to_owned(), producer, end, rule, spare: None, time };
        let cause = if end == TransactionEnd::Committed { Cause::Commit } else { Cause::Abort };
        let ended = coordinator.decide(group, id, command, cause, deadline).await;

        if let Err(BrokerError::Transaction(TransactionRefusal::OtherOpen { open })) = ended {
            session.note(id, open);
        }

        let (producer, _) = ended?;
        coordinator.settle(group, id, deadline).await.map(|()| producer)
    }

    async fn join(
        self,
        session: &TransactionSession,
        id: &str,
        producer: ProducerEpoch,
        joined: TransactionScope,
    ) -> Result<(), BrokerError> {
        if joined.count() > TRANSACTION_LOGS_MAX {
            return Err(TransactionRefusal::TooLarge.into());
        }

        let deadline = self.context.deadline();
        let (coordinator, group) = self.locate(Operation::Write, id, deadline).await?;
        let time = coordinator.node.stamp(group)?;
        let join = TransactionCommand::Join { id: id.to_owned(), producer, joined, time };
        let (_, open) = coordinator.change(group, id, join, deadline).await?;
        open.into_iter().for_each(|open| session.note(id, open));
        Ok(())
    }

    /// The coordinator of `id`, which this node leads.
    pub(super) async fn locate(
        self,
        operation: Operation,
        id: &str,
        deadline: Deadline,
    ) -> Result<(&'a TransactionCoordinator, GroupId), BrokerError> {
        let coordinator = self.check_transaction(operation, id)?;
        let group =
            coordinator.coordinator_group(id, deadline).await?.ok_or(TransactionRefusal::UnknownProducer)?;
        self.context.check_leads(&coordinator.node, group)?;
        Ok((coordinator, group))
    }

    /// Checks a transactional id, and whether the client may do this with it. Returns the coordinator.
    pub(crate) fn check_transaction(
        self,
        operation: Operation,
        id: &str,
    ) -> Result<&'a TransactionCoordinator, BrokerError> {
        self.context.check(operation, ResourceKind::Transaction, id)?;
        if id.is_empty() || id.len() > TEXT_BYTES_MAX {
            let reason =
                format!("the transactional id has {} bytes, allowed are 1 to {TEXT_BYTES_MAX}", id.len());
            return Err(BrokerError::InvalidRequest { reason });
        }

        let coordinator =
            self.context.open()?.catalogue().has_transactions().then(|| self.shared.coordinator.get());
        let not_ready = || not_ready!("the support for transactions, which needs all nodes upgraded,");
        coordinator.flatten().ok_or_else(not_ready)
    }
}

/// The coordinator of `id`. Has the catalogue choose one if there is none.
async fn claim_coordinator(
    coordinator: &TransactionCoordinator,
    id: &str,
    deadline: Deadline,
) -> Result<GroupId, BrokerError> {
    let node = &coordinator.node;
    let name = coordinator_name(id);
    let catalogue = node.catalogue();
    if catalogue.claim(&name).is_none() {
        let group = catalogue.coordinator_group(&name).ok_or_else(no_coordinator)?;
        let claim = MetaCommand::ClaimConsumerGroups { group, above: 0, names: vec![name] };
        // The catalogue keeps an earlier claim, so only the next read tells the result.
        drop(node.change_catalogue(claim, coordinator.left(deadline)).await);
    }
    coordinator.coordinator_group(id, deadline).await?.ok_or_else(no_coordinator)
}

fn no_coordinator() -> BrokerError {
    not_ready!("the coordinator of the transactional id")
}
