//! A producer needs its batches stored in order, and an acknowledgement only when they are durable. So the
//! broker validates a batch once, and proposes it before the call returns. The answer comes once a quorum has
//! persisted the batch.
//!
//! Batches for one channel and raft group can be proposed together, as a *run*. They then share the checks of
//! permission and leader, their append time, one reservation in the node's queue of appends, and one wait for
//! the outcome. That makes a request with many small batches cheap. Each batch still has its own result.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_consensus::core::{GroupStatus, ProposeError};
use tidelog_engine::seeded;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{Answer, Condition, CopyPurpose, IdempotencyKey, Request, Traffic};
use tidelog_node::runtime::{Admission, NodeHandle, Proposals};
use tidelog_state::command::Command;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_state::transactions::Permit;
use tidelog_state::versions::{OWNERS_VERSION, expects_owners};
use tidelog_wire::batch::{BatchHeader, plain_len};
use tidelog_wire::ids::{Chain, GroupId, LogId, NodeId, Offset, ProducerId, TimestampMs};
use tidelog_wire::lengths::wide;

use super::Records;
use super::batches::CheckedBatch;
use super::budget::Progress;
use super::checks::{BatchSource, Destination};
use super::conditions::Freshness;
use super::encryption::PreEncryptedBatch;
use crate::context::Statuses;
use crate::effects::{BoxedFuture, Deadline, Effects};
use crate::error::{BrokerError, invalid_request, not_ready};
use crate::place;

/// Longest time for which a rejected batch waits for the name of the next leader.
const NEXT_LEADER_WAIT: Duration = Duration::from_millis(100);

/// A batch that a quorum has persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcknowledgedBatch {
    /// Offset of its first record.
    pub base_offset: Offset,
    /// Offset of its last record.
    pub last_offset: Offset,
    /// Chain of the log after the batch.
    pub chain: Chain,
    /// Append time that the leader stamped.
    pub append_time: TimestampMs,
    /// The batch was a retry and is in the log already. Nothing was appended.
    pub duplicate: bool,
}

impl From<AcknowledgedBatch> for Answer {
    fn from(
        AcknowledgedBatch { base_offset, last_offset, chain, append_time, duplicate }: AcknowledgedBatch,
    ) -> Self {
        Self::Produced { base_offset, last_offset, chain, append_time, duplicate }
    }
}

impl Records<'_> {
    /// Whether the client may append to `log` on this node. If not, do not verify its batch: pass
    /// [`CheckedBatch::skipped`] to the append, which tells the reason.
    pub(super) fn takes_batches(self, log: LogId) -> bool {
        self.context.check_log(Operation::Write, log).is_ok()
            && self.context.attached().is_ok_and(|handle| self.context.led_group(handle, log).is_ok())
    }

    /// Appends one record batch to `log`. It comes from [`Records::check_batches`].
    ///
    /// The batch is proposed **before this function returns**, so that batches are appended in the
    /// order of the calls. The future completes within the request limit.
    ///
    /// The future fails with [`BrokerError`]. Except for [`ProposeError::MayHaveCommitted`] and
    /// [`BrokerError::RetryUnverified`], nothing was appended.
    pub fn produce(
        self,
        log: LogId,
        batch: impl Into<CheckedBatch>,
    ) -> BoxedFuture<Result<AcknowledgedBatch, BrokerError>> {
        self.acknowledge(self.submit_run(&mut Progress::single(), [Append::single(log, batch.into())]))
    }

    /// As [`Records::produce`], for a batch that is not verified yet. It may have a condition, and its cluster may encrypt.
    async fn produce_unverified(
        self,
        log: LogId,
        batch: Bytes,
        condition: Option<Condition>,
    ) -> BoxedFuture<Result<AcknowledgedBatch, BrokerError>> {
        let checked = self.check_native(log, batch.clone()).await;
        let expected_end = self.expected_end(log, &checked, condition, &mut Freshness::default()).await;
        let mut run = [Append::single(log, checked).with_condition(expected_end)];
        if self.encrypts() {
            self.prepare_encryption(&mut run, batch.len(), self.context.deadline()).await;
        }

        let result = self.acknowledge(self.submit_run(&mut Progress::single(), run));
        let handle = self.to_handle();
        Box::pin(async move {
            let mut result = result.await;
            handle.records().confirm_plain_attempt(log, &batch, None, &mut result);
            result
        })
    }

    /// Verifies and proposes the batch of a native `Produce`, `ProduceIf` or `Copy`. Complete each call before the next one.
    /// The returned future is that of [`Records::produce`].
    #[expect(clippy::wildcard_enum_match_arm, reason = "other requests have no batch")]
    pub async fn append(
        self,
        request: &Request,
        batch: Bytes,
    ) -> BoxedFuture<Result<AcknowledgedBatch, BrokerError>> {
        match *request {
            Request::Produce { log } if self.encrypts() && self.takes_batches(log) => {
                Box::pin(self.produce_unverified(log, batch, None)).await
            }
            Request::ProduceIf { log, condition } => {
                Box::pin(self.produce_unverified(log, batch, Some(condition))).await
            }
            Request::Produce { log } => self.produce(log, self.check_native(log, batch).await),
            Request::Copy { log, base, chain, after, purpose } => {
                let has_gaps = after.is_some();
                let source = match purpose {
                    CopyPurpose::Restore => BatchSource::Restore { has_gaps },
                    CopyPurpose::Import => BatchSource::Import { has_gaps },
                };
                let batch = Box::pin(self.check_stored_copy(log, batch, source)).await;
                self.acknowledge(self.submit(&mut Progress::single(), [(log, batch)], |to, log, batch| {
                    let (batch, records) = self.stored_copy(to, batch, source, has_gaps)?;
                    let command =
                        Command::Copy { log, append_time: to.append_time, base, chain, after, batch };
                    Ok(PreparedBatch { command, records, plain: None })
                }))
            }
            _ => {
                Box::pin(std::future::ready(Err(invalid_request!("{} has no batch", request.description()))))
            }
        }
    }

    /// The result of a run of one batch, with the next leader in its error.
    fn acknowledge(self, submitted: SubmittedRun) -> BoxedFuture<Result<AcknowledgedBatch, BrokerError>> {
        let handle = self.to_handle();
        Box::pin(async move {
            let records = handle.records();
            match records.appended_alone(submitted).await {
                Ok(acknowledged) => Ok(acknowledged),
                Err(error) => Err(records.with_next_leader(error, records.next_leader_deadline()).await),
            }
        })
    }

    /// As [`Records::appended`], for a run of one batch and within the request limit.
    pub(super) async fn appended_alone(
        self,
        submitted: SubmittedRun,
    ) -> Result<AcknowledgedBatch, BrokerError> {
        let group = submitted.proposals.as_ref().map_or(GroupId::META, |(group, _)| *group);
        let result = self.appended(submitted, self.context.deadline()).await.pop().flatten();
        result.unwrap_or_else(|| Err(ProposeError::MayHaveCommitted { group }.into()))
    }

    /// Waits for the outcomes of a run, confirms its duplicates, and counts its batches. Returns one result for each, in order.
    pub(super) async fn appended(self, submitted: SubmittedRun, deadline: Deadline) -> Vec<ResultInTime> {
        let SubmittedRun { batches, at, proposals } = submitted;
        let effects = self.context.effects();
        let outcomes = match proposals {
            Some((_, proposals)) => proposals.outcomes(deadline.0.saturating_sub(effects.now())).await,
            None => Vec::new(),
        };
        let mut outcomes = outcomes.into_iter();
        let took = effects.now().saturating_sub(at);
        let mut retries = Vec::new();
        let result = |(place, batch)| match batch {
            Ok(proposed) => {
                let result = self.counted(&proposed, outcomes.next().flatten()?, took);
                if let Ok(AcknowledgedBatch { duplicate: true, .. })
                | Err(BrokerError::OutOfOrderSequence { .. }) = result
                {
                    retries.push((place, proposed, result.clone()));
                }
                Some(result)
            }
            Err(error) => Some(Err(error)),
        };

        let mut results: Vec<_> = batches.into_iter().enumerate().map(result).collect();
        for (place, ProposedBatch { log, plain, .. }, applied) in retries {
            let judged = match plain {
                Some(batch) => Box::pin(self.judge_retry(log, batch, applied, deadline)).await,
                None => applied,
            };
            self.context.counts().append_duplicates.inc_by(u64::from(judged.is_ok()));
            if let Some(result) = results.get_mut(place) {
                *result = Some(judged);
            }
        }
        results
    }

    fn counted(
        self,
        &ProposedBatch { log, records, bytes, .. }: &ProposedBatch,
        outcome: Result<Outcome, ProposeError>,
        took: Duration,
    ) -> Result<AcknowledgedBatch, BrokerError> {
        if matches!(outcome, Ok(Outcome::Refused(Refusal::Mode { .. }))) {
            place::check_writable(&self.context.attached()?.catalogue(), log.generation)?;
            return Err(not_ready!("{log:#}, which is just becoming writable or read-only,"));
        }
        if matches!(outcome, Ok(Outcome::Refused(Refusal::StaleKey { .. }))) {
            // After this error, the node repeats the batch of a client that cannot retry.
            let group = self.context.led_group(self.context.attached()?, log)?;
            return Err(ProposeError::NotReady { group }.into());
        }

        let result = outcome.map_err(Into::into).and_then(|outcome| acknowledged(log, &outcome));
        #[cfg(feature = "traces")]
        self.trace_append(log, records, wide(bytes), took, &result);
        if let Ok(acknowledged) = &result {
            self.count_append(log, acknowledged, records, wide(bytes));
            self.context.counts().append_latency.observe(took);
        } else if let Err(error) = &result {
            self.note_full_table(error);
        }
        result
    }

    /// Lets `tidelog health` name a principal that has used up its share of a replicated table.
    pub(super) fn note_full_table(self, error: &BrokerError) {
        let (budget, stored) = match *error {
            BrokerError::TooManyProducers { active, .. } => (&self.shared.budgets.producers, active),
            BrokerError::TooManyKeys { kept, .. } => (&self.shared.budgets.keys, kept),
            _ => return,
        };
        budget.note_refused(self.context.principal.clone(), stored);
    }

    /// Duplicates are counted later, once they are confirmed.
    fn count_append(self, log: LogId, acknowledged: &AcknowledgedBatch, records_in: u64, bytes_in: u64) {
        let counts = self.context.counts();
        if acknowledged.duplicate {
            return;
        }
        counts.appends.inc();
        counts.append_records.inc_by(records_in);
        counts.append_bytes.inc_by(bytes_in);
        self.shared.traffic.count(log.generation, Traffic { records_in, bytes_in, ..Traffic::default() });
    }

    pub(super) fn next_leader_deadline(self) -> Deadline {
        self.context.effects().after(NEXT_LEADER_WAIT)
    }

    /// Replaces "no leader" by the name of the next leader, if that is known by the `deadline`. The client then
    /// goes there at once instead of polling all nodes.
    pub(super) async fn with_next_leader(self, error: BrokerError, deadline: Deadline) -> BrokerError {
        let BrokerError::Propose(ProposeError::NoLeader { group } | ProposeError::Superseded { group }) =
            error
        else {
            return error;
        };
        let Ok(handle) = self.context.attached() else { return error };
        let effects = self.context.effects();
        let here = self.context.node();
        let leader = next_leader(effects, deadline, here, group, handle.watch_statuses()).await;
        leader.map_or(error, |leader| ProposeError::NotLeader { group, leader }.into())
    }

    /// Proposes the batches of producers as one run. All must have the same channel and raft group.
    pub(super) fn submit_run(
        self,
        progress: &mut Progress,
        appends: impl IntoIterator<Item = Append>,
    ) -> SubmittedRun {
        let appends = appends.into_iter().map(|append| (append.log, append));
        self.submit(progress, appends, |to, log, append| {
            let Append { group, batch, resuming, permit, key, expected_end, encrypted, .. } = append;
            if group.is_some_and(|group| group != to.group) {
                return Err(ProposeError::NoLeader { group: to.group }.into());
            }

            let source = if key.is_some() { BatchSource::Repeatable } else { BatchSource::Producer };
            let batch = self.permitted(to, batch, source)?;
            let plain = batch.producer().map(|_| batch.bytes().clone());
            let records = u64::from(batch.count());
            let batch = to.encryptor.stored(batch, encrypted)?;
            let handle = self.context.attached()?;
            let append_time = to.append_time;
            let owner = self.context.owner;
            let resumes = resuming.map(|producer| handle.catalogue().inherits(log.generation, producer));
            let is_met_now = |end: &Offset| {
                seeded!(ConditionAtProposal)
                    && handle.readers().reader(log).is_some_and(|read| read.end() == *end)
            };

            if let Some(end) = expected_end.filter(|end| !is_met_now(end)) {
                debug_assert!(permit.is_none(), "a batch of a transaction has no condition");
                let key = key.as_deref().copied();
                let command = Command::AppendIf { log, append_time, owner, end, key, resumes, batch };
                return Ok(PreparedBatch { command, records, plain });
            }
            if let Some(key) = key {
                let command = Command::AppendOnce { log, append_time, owner, key: *key, batch };
                return Ok(PreparedBatch { command, records, plain });
            }

            let command = match (permit, resumes) {
                (Some(permit), resumes) => {
                    Command::AppendInTransaction { log, append_time, owner, permit, resumes, batch }
                }
                (None, resumes) if self.has_owner(handle, to.group, &batch)? => {
                    Command::AppendAs { log, append_time, owner, resumes, batch }
                }
                (None, Some(inherited)) => Command::Resume { log, append_time, inherited, batch },
                (None, None) => Command::Append { log, append_time, batch },
            };
            Ok(PreparedBatch { command, records, plain })
        })
    }

    /// Whether the entry of a batch names its owner, the principal that has sent it. That is so if it has an
    /// idempotent producer, and its raft group knows owners.
    ///
    /// Without an owner, the batch could make the batch of another principal count as a duplicate. So it is
    /// refused until the raft group knows owners, unless a node with apply version 1 prevents that. An
    /// administrator need not wait: it may write any bytes anyway.
    fn has_owner(self, handle: &NodeHandle, group: GroupId, batch: &[u8]) -> Result<bool, ProposeError> {
        if !BatchHeader::parse(batch).is_ok_and(|header| header.producer_id >= 0) {
            return Ok(false);
        }
        if handle.readers().apply_version(group) >= OWNERS_VERSION {
            return Ok(true);
        }

        let must_wait = expects_owners(&handle.catalogue(), group)
            && !self.context.may(Operation::Alter, ResourceKind::Cluster, "");
        if must_wait { Err(ProposeError::NotReady { group }) } else { Ok(false) }
    }

    /// Proposes a run. `prepare` checks a batch, and makes its command.
    fn submit<B>(
        self,
        progress: &mut Progress,
        run: impl IntoIterator<Item = (LogId, B)>,
        prepare: impl Fn(&Destination, LogId, B) -> Result<PreparedBatch, BrokerError>,
    ) -> SubmittedRun {
        let at = self.context.effects().now();
        let mut run = run.into_iter().peekable();
        let to = match run.peek().map(|(log, _)| self.destination(*log)) {
            Some(Ok(to)) => to,
            Some(Err(error)) => {
                return SubmittedRun { batches: vec![Err(error); run.count()], at, proposals: None };
            }
            None => return SubmittedRun { batches: Vec::new(), at, proposals: None },
        };

        let mut commands = Vec::with_capacity(run.size_hint().0);
        let check = |(log, batch)| {
            let PreparedBatch { command, records, plain } = prepare(&to, log, batch)?;
            let bytes = command.batch().map_or(0, |(_, batch)| plain_len(batch));
            commands.push(command);
            Ok(ProposedBatch { log, records, bytes, plain })
        };

        let mut batches: Vec<_> = run.map(check).collect();
        let bytes = batches.iter().flatten().map(|proposed| proposed.bytes).sum();
        let proposals = (!commands.is_empty()).then(|| self.propose(progress, to.group, commands, bytes));
        let proposals = proposals.transpose().unwrap_or_else(|error| {
            batches.iter_mut().filter(|batch| batch.is_ok()).for_each(|batch| *batch = Err(error.clone()));
            None
        });
        SubmittedRun { batches, at, proposals: proposals.map(|proposals| (to.group, proposals)) }
    }

    pub(super) fn propose(
        self,
        progress: &mut Progress,
        group: GroupId,
        commands: Vec<Command>,
        bytes: usize,
    ) -> Result<Proposals, BrokerError> {
        let handle = self.context.open()?;
        let reservation = self.reserve(handle, progress, group, commands.len(), bytes)?;
        let reservation = reservation.map(|reserved| (reserved, self.context.limits().request));
        Ok(handle.submit_all(&mut progress.admission, reservation, group, commands))
    }

    /// Appends a batch of dead letters. See [`QueueRequest::WriteLetters`](tidelog_messages::protocol::QueueRequest).
    pub(crate) async fn write_letters(
        self,
        log: LogId,
        batch: Bytes,
        frees_space: bool,
        exceeds_limit: bool,
    ) -> Result<AcknowledgedBatch, BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        self.context.led_group(self.context.open()?, log)?;
        let batch = self.check_batches(vec![batch]).await.pop().unwrap_or_else(CheckedBatch::skipped);
        let mut progress = Progress::single();
        if frees_space {
            progress.admission = Admission::FreesSpace;
        }

        let submitted = self.submit(&mut progress, [(log, batch)], |to, log, batch| {
            let batch = self.permitted(to, batch, BatchSource::Letters { exceeds_limit })?;
            let records = u64::from(batch.count());
            let batch = to.encryptor.stored(batch, None)?;
            let append_time = to.append_time;
            let owner = self.context.owner;
            let command = Command::AppendAs { log, append_time, owner, resumes: None, batch };
            Ok(PreparedBatch { command, records, plain: None })
        });
        self.shared.serve(&self.context.for_caller(None, None, None)).appended_alone(submitted).await
    }
}

/// The result of a batch. `None` if its time has passed: it may still be committed.
pub(super) type ResultInTime = Option<Result<AcknowledgedBatch, BrokerError>>;

/// The batch of a producer, before its proposal.
#[derive(Clone)]
pub(super) struct Append {
    pub(super) log: LogId,
    /// The raft group for which its run was formed and its permit given. Neither is valid in the child of a split.
    pub(super) group: Option<GroupId>,
    pub(super) batch: CheckedBatch,
    /// The batch is the oldest one that this producer still waits for. If the log may have forgotten the producer, it
    /// continues with this batch.
    pub(super) resuming: Option<ProducerId>,
    /// The transaction coordinator's confirmation that the transaction includes this log. A batch of a
    /// transaction needs it.
    pub(super) permit: Option<Box<Permit>>,
    /// The idempotency key of its request. Such a batch has no producer.
    pub(super) key: Option<Box<IdempotencyKey>>,
    /// The batch is stored only if its log ends here.
    pub(super) expected_end: Option<Offset>,
    /// From [`Records::prepare_encryption`].
    pub(super) encrypted: Option<Box<PreEncryptedBatch>>,
}

impl Append {
    /// A batch that needs nothing besides its log.
    pub(super) const fn single(log: LogId, batch: CheckedBatch) -> Self {
        Self {
            log,
            group: None,
            batch,
            resuming: None,
            permit: None,
            key: None,
            expected_end: None,
            encrypted: None,
        }
    }

    /// Adds the result of [`Records::expected_end`]. After an error, the proposal refuses the batch.
    pub(super) fn with_condition(self, expected_end: Result<Option<Offset>, BrokerError>) -> Self {
        match expected_end {
            Ok(expected_end) => Self { expected_end, ..self },
            Err(error) => Self { batch: CheckedBatch::refused(error), ..self },
        }
    }
}

/// A run whose batches are proposed or refused.
pub(super) struct SubmittedRun {
    batches: Vec<Result<ProposedBatch, BrokerError>>,
    at: Duration,
    /// The proposals of the batches that have passed their checks, if there are any.
    proposals: Option<(GroupId, Proposals)>,
}

/// A batch that has passed all checks.
struct PreparedBatch {
    command: Command,
    records: u64,
    /// The batch before its encryption, if a duplicate must have the same records: see [`super::duplicates`].
    plain: Option<Bytes>,
}

#[derive(Clone)]
struct ProposedBatch {
    log: LogId,
    records: u64,
    bytes: usize,
    /// As in [`PreparedBatch`].
    plain: Option<Bytes>,
}

/// The other node that leads `group`, or that takes over by the `deadline`.
async fn next_leader(
    effects: &Effects,
    deadline: Deadline,
    here: NodeId,
    group: GroupId,
    mut statuses: Statuses,
) -> Option<NodeId> {
    let known = |statuses: &Statuses| leader_in(&statuses.borrow(), group);
    let before = known(&statuses);
    // Another node may have taken over between the rejection and this call.
    if before.is_none_or(|leader| leader == here) && !effects.has_passed(deadline) {
        let changed = statuses.wait_for(|now| {
            let leader = leader_in(now, group);
            leader.is_some() && leader != before
        });
        // After the timeout the old answer is still true.
        drop(effects.timeout_at(deadline, changed).await);
    }
    known(&statuses).filter(|leader| *leader != here)
}

fn leader_in(statuses: &[Arc<GroupStatus>], group: GroupId) -> Option<NodeId> {
    statuses.iter().find(|status| status.group == group)?.leader
}

fn acknowledged(log: LogId, outcome: &Outcome) -> Result<AcknowledgedBatch, BrokerError> {
    if let Outcome::Appended { base_offset, last_offset, chain, append_time, duplicate } = *outcome {
        Ok(AcknowledgedBatch { base_offset, last_offset, chain, append_time, duplicate })
    } else {
        Err(BrokerError::of_outcome(log, outcome))
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;
    use tokio::time::Instant;

    use super::*;
    use crate::test_node::{GROUP, status};

    async fn ask(statuses: Statuses) -> Option<NodeId> {
        let effects = Effects::paused();
        next_leader(&effects, effects.after(NEXT_LEADER_WAIT), NodeId(0), GROUP, statuses).await
    }

    fn led_by(leader: Option<u64>) -> Arc<Vec<Arc<GroupStatus>>> {
        Arc::new(vec![Arc::new(GroupStatus { leader: leader.map(NodeId), ..status(GROUP) })])
    }

    /// Story: a client that was rejected because there was no leader asked all nodes every 50 ms
    /// until one of them knew a leader.
    #[tokio::test(start_paused = true)]
    async fn a_batch_that_finds_no_leader_is_told_of_the_next_one_when_it_is_known() {
        let shown = watch::Sender::new(led_by(None));
        let asked = tokio::spawn(ask(shown.subscribe()));
        tokio::task::yield_now().await;

        let started = Instant::now();
        shown.send_replace(led_by(Some(7)));
        assert_eq!(asked.await.unwrap(), Some(NodeId(7)));
        assert_eq!(started.elapsed(), Duration::ZERO, "at once");

        // Nobody takes over, or this node leads again: the client hears that soon, too.
        shown.send_replace(led_by(None));
        assert_eq!(ask(shown.subscribe()).await, None);
        assert_eq!(started.elapsed(), NEXT_LEADER_WAIT);

        let asked = tokio::spawn(ask(shown.subscribe()));
        tokio::task::yield_now().await;
        shown.send_replace(led_by(Some(0)));
        assert_eq!(asked.await.unwrap(), None);
        assert_eq!(started.elapsed(), NEXT_LEADER_WAIT);
    }

    /// Story: during a hand-over the old leader rejects batches without a name. When the answer was
    /// looked at, the successor was known already, and the broker waited for the leader after it:
    /// 100 ms for nothing, the slowest write of a transfer.
    #[tokio::test(start_paused = true)]
    async fn a_batch_refused_just_before_somebody_took_over_is_sent_there_at_once() {
        let shown = watch::Sender::new(led_by(Some(7)));
        let started = Instant::now();
        assert_eq!(ask(shown.subscribe()).await, Some(NodeId(7)));
        assert_eq!(started.elapsed(), Duration::ZERO, "at once");
    }
}
