//! A raft entry changes the state of only one raft group, so some node must drive a transaction from one raft
//! group to the next. This module has these steps, for two roles. The leader of the *transaction
//! coordinator*, the raft group that stores the transactional id, decides the transaction and tells the
//! participants. The leader of a *participant*, a raft group with records or offsets of the transaction, asks
//! the coordinator for a *permit* before it stores them. The permit confirms that the transaction is open and
//! includes this log or consumer group.
//!
//! A step may meet a temporary state, such as a previous transaction that is still ending. The step then
//! waits and retries until its deadline. Returning `CONCURRENT_TRANSACTIONS` would be slower, because clients
//! sleep for up to a second after that error.
//!
//! A [`Call`] from another node never waits for a further call. Only a few RPCs to a node can be open, so two
//! nodes could block each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tidelog_consensus::core::ProposeError;
use tidelog_engine::seeded;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::groups::coordinator_name;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_state::transactions::{
    Decision, Permit, Phase, TRANSACTION_LOGS_MAX, Transaction, TransactionCommand, TransactionRefusal,
    TransactionScope, TransactionState, TransactionalIdState,
};
use tidelog_wire::fields::Field as _;
use tidelog_wire::ids::{GroupId, LogId, ProducerEpoch, ProducerId, RaftIndex};
use tidelog_wire::records::TransactionEnd;

use super::calls::{Call, Protocol, Reply};
use super::ends::{Cause, Ends};
use super::late_batches::Exemptions;
use super::late_offsets::LastTransaction;
use super::peers::{self, Peers};
use crate::effects::{Deadline, Effects};
use crate::error::{BrokerError, not_ready};
use crate::place::{self, read_barrier};

/// Longest time for one call. A slow one delays the others in its RPC.
const CALL_MAX: Duration = Duration::from_secs(1);
/// First and longest pause before a step is repeated.
const PAUSE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(50));

/// Carries out the steps of transactions on one node. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct TransactionCoordinator {
    pub(crate) node: NodeHandle,
    pub(super) effects: Effects,
    pub(crate) ends: Arc<Ends>,
    pub(crate) exemptions: Arc<Exemptions>,
    peers: Peers,
}

/// A producer that writes in a transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Writer<'a> {
    pub(crate) id: &'a str,
    pub(crate) producer: ProducerEpoch,
    pub(crate) protocol: Protocol,
}

/// The pauses between the attempts of one step.
struct Backoff(Duration, Deadline);

impl Backoff {
    const fn until(deadline: Deadline) -> Self {
        Self(PAUSE.0, deadline)
    }

    /// Returns whether there is time for another attempt.
    async fn pause(&mut self, coordinator: &TransactionCoordinator) -> bool {
        let effects = &coordinator.effects;
        effects.sleep_until(effects.after(self.0).min(self.1)).await;
        self.0 = self.0.saturating_mul(2).min(PAUSE.1);
        !effects.has_passed(self.1) && !*coordinator.node.watch_stopping().borrow()
    }
}

impl TransactionCoordinator {
    pub(crate) fn new(node: NodeHandle, effects: Effects) -> Self {
        Self { node, effects, ends: Arc::default(), exemptions: Arc::default(), peers: Peers::default() }
    }

    /// Reads the transactions of `group` as this node has applied them.
    pub(super) fn read<T>(&self, group: GroupId, read: impl FnOnce(&TransactionState) -> T) -> Option<T> {
        Some(self.node.readers().transactions(group)?.read(read))
    }

    pub(super) fn left(&self, deadline: Deadline) -> Duration {
        deadline.0.saturating_sub(self.effects.now())
    }

    /// The coordinator of `id`. `None` if no producer has ever used one of the ids with its [`coordinator_name`].
    pub(super) async fn coordinator_group(
        &self,
        id: &str,
        deadline: Deadline,
    ) -> Result<Option<GroupId>, BrokerError> {
        let name = coordinator_name(id);
        let claimed = || self.node.catalogue().claim(&name).map(|claim| claim.group);
        if claimed().is_none() && !self.node.confirm_catalogue(self.left(deadline)).await {
            return Err(not_ready!("the catalogue"));
        }
        Ok(claimed())
    }

    /// Proposes a command to the coordinator of `id`, which this node leads. Returns the current producer and the open
    /// transaction. Waits while the last transaction ends, and while a backup holds commits back.
    pub(super) async fn change(
        &self,
        group: GroupId,
        id: &str,
        mut command: TransactionCommand,
        deadline: Deadline,
    ) -> Result<(ProducerEpoch, Option<u64>), BrokerError> {
        if seeded!(FinishBeforeDecision) {
            Box::pin(self.finish_early(group, id, &command)).await;
        }

        let mut backoff = Backoff::until(deadline);
        loop {
            if let TransactionCommand::End { producer, end: TransactionEnd::Committed, .. } = command {
                Box::pin(self.abort_if_lost(group, id, producer, deadline)).await?;
            }

            let error = match self.propose(group, command.clone(), deadline).await? {
                Outcome::Transactional { producer, open } => return Ok((producer, open)),
                Outcome::Refused(refusal) => BrokerError::from(&refusal),
                outcome => return Err(BrokerError::unexpected(&outcome)),
            };

            match error {
                BrokerError::Transaction(TransactionRefusal::NeedsProducerId) => {
                    command = command.with_spare(self.mint(deadline).await?);
                }
                BrokerError::Transaction(TransactionRefusal::Ending) => {
                    self.settle(group, id, deadline).await?;
                }
                BrokerError::Transaction(TransactionRefusal::Held) | BrokerError::NotReady { .. } => {}
                error => return Err(error),
            }

            if !backoff.pause(self).await {
                return Err(error);
            }
        }
    }

    /// Aborts the open transaction of `producer` if one of its participants is lost. Its commit is then fenced. A commit
    /// that is earlier in the raft log stays. Fails if this node cannot tell.
    async fn abort_if_lost(
        &self,
        coordinator_group: GroupId,
        id: &str,
        producer: ProducerEpoch,
        deadline: Deadline,
    ) -> Result<(), BrokerError> {
        // A new leader may not have applied every `Join` yet.
        if !self.node.status(coordinator_group).is_some_and(|status| status.serves) {
            read_barrier(&self.node, coordinator_group, self.left(deadline)).await?;
        }

        let open = self.read(coordinator_group, |state| {
            let phase = &state.coordinator.get(id).filter(|known| known.producer == producer)?.phase;
            Some((phase.open()?, phase.transaction()?.1.clone()))
        });
        let Some((number, joined)) = open.ok_or(ProposeError::NoLeader { group: coordinator_group })? else {
            return Ok(());
        };
        let others = || {
            let of_logs = joined.logs.iter().map(|(log, group)| place::group_since(&self.node, *group, *log));
            let all = of_logs.chain(joined.consumers.values().copied());
            all.filter(|group| *group != coordinator_group).collect::<BTreeSet<_>>()
        };

        // A raft group is not lost while a replica here has its leader. So most commits need no current
        // catalogue.
        let is_alive =
            |group: &GroupId| self.node.status(*group).is_some_and(|status| status.leader.is_some());
        if !others().iter().all(is_alive) && !self.node.confirm_catalogue(self.left(deadline)).await {
            return Err(not_ready!("the catalogue"));
        }

        let Some(lost) = others().into_iter().find(|group| self.is_lost(*group)) else { return Ok(()) };
        let spare = Some(self.mint(deadline).await?);
        let time = self.node.stamp(coordinator_group)?;
        let abort = TransactionCommand::Abort { id: id.to_owned(), number, spare, time };
        match self.propose(coordinator_group, abort, deadline).await? {
            Outcome::Transactional { .. } => {
                tracing::warn!(?id, number, group = %lost, "a transaction cannot commit, because a participant is lost");
                self.ends.count(Cause::Lost);
                self.settle(coordinator_group, id, deadline).await
            }
            outcome => Err(BrokerError::of_refusal(&outcome)),
        }
    }

    /// Whether the catalogue of this node says that all replicas of `group` are gone.
    fn is_lost(&self, group: GroupId) -> bool {
        let catalogue = self.node.catalogue();
        catalogue.is_group_lost(group) || catalogue.is_group_abandoned(group)
    }

    /// As [`TransactionCoordinator::change`], for a command that may decide the open transaction. Counts the decision.
    pub(super) async fn decide(
        &self,
        group: GroupId,
        id: &str,
        command: TransactionCommand,
        cause: Cause,
        deadline: Deadline,
    ) -> Result<(ProducerEpoch, Option<u64>), BrokerError> {
        let before = self.read(group, |state| state.coordinator.get(id)?.phase.open()).flatten();
        let (producer, open) = self.change(group, id, command, deadline).await?;
        if before.is_some() && before != open {
            self.ends.count(cause);
        }
        Ok((producer, open))
    }

    pub(super) fn propose(
        &self,
        group: GroupId,
        command: TransactionCommand,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Outcome, ProposeError>> + use<> {
        self.node.submit(group, Command::Transactions(command), self.left(deadline))
    }

    pub(super) async fn mint(&self, deadline: Deadline) -> Result<ProducerId, BrokerError> {
        match self.node.change_catalogue(MetaCommand::MintProducer, self.left(deadline)).await {
            Ok(Outcome::ProducerMinted(producer)) => Ok(producer),
            Ok(Outcome::Refused(refusal)) => Err((&refusal).into()),
            // The error would name the leader of the meta group, which is not where the client has to go.
            Ok(_) | Err(_) => Err(not_ready!("a new producer id")),
        }
    }

    /// Completes once all participants have finished the decided transaction of `id`, if it has one. The caller has
    /// seen the decision applied on this node.
    pub(super) async fn settle(
        &self,
        coordinator_group: GroupId,
        id: &str,
        deadline: Deadline,
    ) -> Result<(), BrokerError> {
        let ending = self.read(coordinator_group, |state| match &state.coordinator.get(id)?.phase {
            Phase::Ending { joined, decision, .. } => Some((joined.clone(), *decision)),
            Phase::Idle | Phase::Open { .. } => None,
        });
        let Some((joined, decision)) = ending.ok_or(ProposeError::NoLeader { group: coordinator_group })?
        else {
            return Ok(());
        };

        if seeded!(DoneBeforeFinish) {
            let done = TransactionCommand::Done { id: id.to_owned(), number: decision.number };
            drop(self.propose(coordinator_group, done, deadline).await);
        }

        self.finish_everywhere(joined, decision, deadline).await?;
        // The next command of this producer follows in the same raft log, so nobody waits.
        let done = TransactionCommand::Done { id: id.to_owned(), number: decision.number };
        let done = self.propose(coordinator_group, done, self.effects.after(CALL_MAX));
        self.effects.executor.spawn(Box::pin(async move { drop(done.await) }));
        Ok(())
    }

    /// Has the raft groups in `joined` apply the decision, then the groups to which they have given its logs,
    /// and so on. Each round has higher ids for its logs, so this ends. A later split needs nothing: its
    /// child inherits the result.
    async fn finish_everywhere(
        &self,
        mut joined: TransactionScope,
        decision: Decision,
        deadline: Deadline,
    ) -> Result<(), BrokerError> {
        // The entry of the decision has finished the coordinator, but only if it had joined under its own id.
        let mut finished = Some(decision.coordinator);
        let mut is_complete = true;
        while joined.count() > 0 {
            let mut calls = Vec::new();
            for group in joined.participants() {
                let logs = joined.logs.iter().filter(|(_, of)| **of == group).map(|(log, _)| *log).collect();
                calls.push(self.finish_in(
                    group,
                    logs,
                    (finished != Some(group)).then_some(decision),
                    deadline,
                ));
            }

            let moved = join_all(calls).await;
            is_complete &= moved.iter().all(Option::is_some);
            joined = TransactionScope {
                logs: moved.into_iter().flatten().flatten().collect(),
                ..TransactionScope::default()
            };
            finished = None;
            if seeded!(FinishOnlyInParent) {
                break;
            }
        }
        if is_complete { Ok(()) } else { Err(TransactionRefusal::Ending.into()) }
    }

    /// Has `group` apply the decision, if there is one. Returns the new raft groups of the `logs` that have
    /// left it, or `None` without an answer.
    async fn finish_in(
        &self,
        group: GroupId,
        logs: BTreeSet<LogId>,
        decision: Option<Decision>,
        deadline: Deadline,
    ) -> Option<BTreeMap<LogId, GroupId>> {
        let Some(decision) = decision else { return Some(self.moved(group, logs)) };
        match self.call(group, &Call::Finish { decision, logs: logs.clone() }, deadline).await {
            Some(Reply::Finished { moved }) if moved.values().all(|child| *child > group) => Some(moved),
            // A lost raft group has nothing left to finish. The call has confirmed the catalogue, which has
            // its children.
            Some(Reply::Past) => Some(self.moved(group, logs)),
            _ => None,
        }
    }

    /// The new raft groups of the `logs` that have left `group`, as far as this node knows.
    fn moved(&self, group: GroupId, logs: BTreeSet<LogId>) -> BTreeMap<LogId, GroupId> {
        let placed = logs.into_iter().map(|log| (log, place::group_since(&self.node, group, log)));
        let moved: BTreeMap<LogId, GroupId> = placed.filter(|(_, now)| *now != group).collect();
        debug_assert!(
            moved.values().all(|child| *child > group),
            "a split gives a log to a raft group with a higher id"
        );
        moved
    }

    /// Has the participants finish a transaction that is not decided yet. Only for a seeded defect.
    async fn finish_early(&self, coordinator_group: GroupId, id: &str, command: &TransactionCommand) {
        let TransactionCommand::End { end, time, .. } = command else { return };
        let open = self.read(coordinator_group, |state| {
            let (transaction, joined) = state.coordinator.get(id)?.phase.transaction()?;
            Some((
                joined.participants(),
                Call::Finish { decision: transaction.decision(*end, *time), logs: BTreeSet::new() },
            ))
        });

        let Some((participants, call)) = open.flatten() else { return };
        for group in participants {
            self.call(group, &call, self.effects.after(CALL_MAX)).await;
        }
    }

    /// Whether this node leads the coordinator of the transaction that `decision` names, and has it as an open one.
    fn is_still_open(&self, decision: &Decision) -> bool {
        let serves = self.node.status(decision.coordinator).is_some_and(|status| status.serves);
        let is_open = self.read(decision.coordinator, |state| {
            state.coordinator.busy().any(|known| known.phase.open() == Some(decision.number))
        });
        serves && is_open == Some(true)
    }

    /// Has the leader of `group` answer a call. `None` if none has by the deadline. A lost raft group is
    /// [`Reply::Past`].
    pub(super) async fn call(&self, group: GroupId, call: &Call, deadline: Deadline) -> Option<Reply> {
        debug_assert!(
            !matches!(call, Call::Finish { decision, .. } if self.is_still_open(decision)),
            "a participant finishes a transaction only after its coordinator has decided it"
        );

        let mut backoff = Backoff::until(deadline);
        let mut named = None;
        loop {
            // An older catalogue may not know that a recovery has continued the raft group.
            if self.is_lost(group)
                && self.node.confirm_catalogue(self.left(deadline)).await
                && self.is_lost(group)
            {
                return Some(Reply::Past);
            }

            let reply = match named.take().or_else(|| place::leader_to_ask(&self.node, group)) {
                Some(here) if here == self.node.identity().node => self.serve(group, call.clone()).await,
                Some(to) => {
                    let sent = self.peers.send(&self.node, to, group, call);
                    let until = self.effects.after(2 * CALL_MAX).min(deadline);
                    self.effects.by(until, sent).await.unwrap_or(Reply::Retry(None))
                }
                None => Reply::Retry(None),
            };

            let Reply::Retry(leader) = reply else { return Some(reply) };
            named = leader;
            if !backoff.pause(self).await {
                return None;
            }
        }
    }

    /// Answers an RPC of another node. The answer is empty if the request is malformed.
    pub(crate) async fn answer(&self, request: &[u8]) -> Bytes {
        let Some(calls) = peers::decode(request) else { return Bytes::new() };
        join_all(calls.into_iter().map(|(group, call)| self.serve(group, call))).await.to_bytes()
    }

    async fn serve(&self, group: GroupId, call: Call) -> Reply {
        let leader = self.node.leader(group);
        let deadline = self.effects.after(CALL_MAX);
        if leader != Some(self.node.identity().node) {
            return Reply::Retry(leader);
        }

        let reply = match call {
            Call::Enter { id, producer, protocol, wanted, confirms } => {
                self.enter(group, Writer { id: &id, producer, protocol }, &wanted, confirms, deadline).await
            }
            Call::Finish { decision, logs } => {
                let outcome = self.propose(group, TransactionCommand::Finish(decision), deadline).await;
                (outcome == Ok(Outcome::TransactionsChanged))
                    .then(|| Reply::Finished { moved: self.moved(group, logs) })
            }
            Call::Overdue { id, number } => self.overdue(group, id, number, deadline).await,
            Call::Abandon(producer) => self.abandon(group, producer, deadline).await,
        };
        reply.unwrap_or(Reply::Retry(None))
    }

    /// A positive answer needs no read barrier, because the participant checks it again. A refusal does.
    async fn enter(
        &self,
        group: GroupId,
        writer: Writer<'_>,
        wanted: &TransactionScope,
        confirms: bool,
        deadline: Deadline,
    ) -> Option<Reply> {
        let look_up =
            || self.read(group, |state| entered(state.coordinator.get(writer.id), writer.producer, wanted));
        let known = look_up()?;
        let has_joined = matches!(&known, Reply::Entered { missing, .. } if missing.is_empty());
        if has_joined && !confirms {
            return Some(known);
        }
        if has_joined || writer.protocol == Protocol::Old {
            read_barrier(&self.node, group, self.left(deadline)).await.ok()?;
            return look_up();
        }

        let id = writer.id.to_owned();
        let producer = writer.producer;
        let time = self.node.stamp(group).ok()?;
        let join = TransactionCommand::Join { id, producer, joined: wanted.clone(), time };
        match self.propose(group, join, deadline).await.ok()? {
            Outcome::Transactional { .. } => look_up(),
            Outcome::Refused(Refusal::Transaction { reason: refusal })
                if refusal != TransactionRefusal::Ending =>
            {
                Some(Reply::Refused(refusal))
            }
            _ => None,
        }
    }

    async fn abandon(&self, group: GroupId, producer: ProducerId, deadline: Deadline) -> Option<Reply> {
        read_barrier(&self.node, group, self.left(deadline)).await.ok()?;
        let found = self.read(group, |state| {
            let mut busy = state.coordinator.busy().filter_map(|known| known.phase.transaction());
            busy.find(|(busy, _)| busy.producer.id == producer)
                .map(|(busy, _)| (busy.id.clone(), busy.number))
        })?;
        let Some((id, number)) = found else { return Some(Reply::Past) };
        self.overdue(group, id, number, deadline).await
    }

    async fn overdue(&self, group: GroupId, id: String, number: u64, deadline: Deadline) -> Option<Reply> {
        read_barrier(&self.node, group, self.left(deadline)).await.ok()?;
        let is_open = self.read(group, |state| {
            let phase = &state.coordinator.get(&id)?.phase;
            (phase.transaction()?.0.number == number).then(|| phase.open().is_some())
        })?;

        if is_open == Some(true) {
            // The timer of the coordinator repeats this if necessary, and finishes the abort.
            let time = self.node.stamp(group).ok()?;
            let abort = TransactionCommand::Abort { id, number, spare: None, time };
            if matches!(self.propose(group, abort, deadline).await, Ok(Outcome::Transactional { .. })) {
                self.ends.count(Cause::Timeout);
            }
        }
        Some(if is_open.is_some() { Reply::Pending } else { Reply::Past })
    }

    /// The permits of `writer` for logs that this node leads, each with its raft group. Asks the coordinator once, and only
    /// for the logs in which the transaction has no records yet.
    pub(crate) async fn permits(
        &self,
        writer: Writer<'_>,
        logs: BTreeMap<LogId, GroupId>,
        deadline: Deadline,
    ) -> BTreeMap<LogId, Result<Permit, BrokerError>> {
        let log_count = logs.len();
        let mut permits = BTreeMap::new();
        let mut wanted = TransactionScope::default();
        for (log, group) in logs {
            let known = self.read(group, |state| {
                let part = state.participant.parts().get(&writer.producer.id)?;
                let transaction = &part.transaction;
                let follows_abort = part.logs.get(&log)?.is_some();
                let permit = || Permit {
                    transaction: transaction.clone(),
                    follows_abort,
                    confirmed_at: RaftIndex::ZERO,
                };
                (transaction.producer == writer.producer && transaction.id == writer.id).then(permit)
            });
            match known.flatten() {
                Some(permit) => drop(permits.insert(log, Ok(permit))),
                None => drop(wanted.logs.insert(log, group)),
            }
        }

        if wanted.logs.is_empty() {
            return permits;
        }

        let asked = self.ask_coordinator(writer, &wanted, deadline).await;
        for (log, group) in wanted.logs {
            let permit = asked.as_ref().map_err(Clone::clone).and_then(|entered| {
                if entered.missing.contains(&log) {
                    return Err(TransactionRefusal::NotJoined.into());
                }
                Ok(Permit { follows_abort: entered.aborted_in.contains(&log), ..entered.permit(group) })
            });
            permits.insert(log, permit);
        }

        debug_assert_eq!(permits.len(), log_count, "each log gets a permit or an error");
        permits
    }

    /// The permit of `writer` for the consumer group `name`, which `group` stores.
    pub(crate) async fn permit_for_offsets(
        &self,
        writer: Writer<'_>,
        name: &str,
        group: GroupId,
        deadline: Deadline,
    ) -> Result<Permit, BrokerError> {
        let wanted =
            TransactionScope { consumers: [(name.to_owned(), group)].into(), ..TransactionScope::default() };
        Ok(self.ask_coordinator(writer, &wanted, deadline).await?.permit(group))
    }

    /// The last transaction that `group` has finished for the producer of `open`.
    pub(crate) fn last_finished(&self, group: GroupId, open: &Transaction) -> LastTransaction {
        let before_all = Transaction { number: 0, ..open.clone() };
        let last = self.read(group, |state| match state.participant.last_finished(open.producer.id) {
            Some(number) => LastTransaction::Number(number),
            None if state.participant.may_have_forgotten(&before_all) => LastTransaction::Unknown,
            None => LastTransaction::Never,
        });
        last.unwrap_or(LastTransaction::Unknown)
    }

    async fn ask_coordinator(
        &self,
        writer: Writer<'_>,
        wanted: &TransactionScope,
        deadline: Deadline,
    ) -> Result<CoordinatorAnswer, BrokerError> {
        if wanted.count() > TRANSACTION_LOGS_MAX {
            return Err(TransactionRefusal::TooLarge.into());
        }

        let coordinator_group =
            self.coordinator_group(writer.id, deadline).await?.ok_or(TransactionRefusal::UnknownProducer)?;
        let participants = wanted.participants();
        let mut confirmed_at = BTreeMap::new();
        loop {
            let Writer { id, producer, protocol } = writer;
            let confirms = !confirmed_at.is_empty();
            let call =
                Call::Enter { id: id.to_owned(), producer, protocol, wanted: wanted.clone(), confirms };
            let (transaction, missing, aborted_in) = match self.call(coordinator_group, &call, deadline).await
            {
                Some(Reply::Entered { transaction, missing, aborted_in }) => {
                    (transaction, missing, aborted_in)
                }
                Some(Reply::Refused(refusal)) => return Err(refusal.into()),
                Some(Reply::Past) => return Err(TransactionRefusal::UnknownProducer.into()),
                _ => {
                    return Err(not_ready!(
                        "raft group {coordinator_group}, which coordinates the transaction,"
                    ));
                }
            };

            let may_have_forgotten = |group: &GroupId| {
                self.read(*group, |state| state.participant.may_have_forgotten(&transaction)) == Some(true)
            };
            if confirms || !participants.iter().any(may_have_forgotten) {
                return Ok(CoordinatorAnswer { transaction, missing, aborted_in, confirmed_at });
            }
            confirmed_at = participants.iter().map(|group| (*group, self.node.applied(*group))).collect();
        }
    }
}

/// The answer of a coordinator, and for each participant the entry that it had applied before a confirmed question.
struct CoordinatorAnswer {
    transaction: Transaction,
    missing: BTreeSet<LogId>,
    aborted_in: BTreeSet<LogId>,
    confirmed_at: BTreeMap<GroupId, RaftIndex>,
}

impl CoordinatorAnswer {
    fn permit(&self, group: GroupId) -> Permit {
        let confirmed_at = self.confirmed_at.get(&group).copied().unwrap_or_default();
        Permit { transaction: self.transaction.clone(), follows_abort: false, confirmed_at }
    }
}

/// What the state of an id says about the `wanted` logs and consumer groups.
fn entered(
    known: Option<&TransactionalIdState>,
    producer: ProducerEpoch,
    wanted: &TransactionScope,
) -> Reply {
    let Some(known) = known else { return Reply::Refused(TransactionRefusal::UnknownProducer) };
    if let Err(refusal) = known.check(producer) {
        return Reply::Refused(refusal);
    }
    match &known.phase {
        Phase::Open { transaction, joined }
            if wanted.consumers.iter().all(|(name, group)| joined.consumers.get(name) == Some(group)) =>
        {
            let logs = wanted.logs.keys().copied();
            Reply::Entered {
                transaction: Transaction::clone(transaction),
                missing: logs.clone().filter(|log| !joined.logs.contains_key(log)).collect(),
                aborted_in: logs.filter(|log| known.follows_abort(*log)).collect(),
            }
        }
        _ => Reply::Refused(TransactionRefusal::NotJoined),
    }
}
