//! A produce request may have batches for many partitions, and a connection may have several requests in
//! flight. The batches of each log must keep their order, and each batch needs its own result.
//!
//! 1. The node verifies all batches of a request. The small batches of one channel and raft group form
//!    *runs*, which are proposed together to save work ([`super::produce`]). The node proposes the runs as
//!    fast as the client's share of the append queue allows ([`super::budget`]). The node refuses a second
//!    batch for the same log in one request, so no batch overtakes another.
//! 2. The batches share one deadline. If their leader has changed, they also share one short wait, so that
//!    the errors can name the new leader.
//! 3. A log refuses the batch of an idempotent producer if its sequence number is not the next one. The
//!    answer then depends on the batches that this connection has refused before ([`super::retries`]):
//!
//! | what the connection knows about the batch | if the log knows the producer | if the log does not know it |
//! |---|---|---|
//! | It is the oldest unacknowledged batch of its producer. | The client gets "out of order". | The node proposes it again. The log accepts it if it may have forgotten the producer. |
//! | It comes after a refused batch. | The client is told to retry. | The client is told to retry. |
//! | The connection knows neither. | The client gets "out of order". | The client is told to retry. |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tidelog_consensus::core::ProposeError;
use tidelog_engine::seeded;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{Condition, IdempotencyKey};
use tidelog_state::transactions::{Permit, TransactionRefusal, TransactionScope};
use tidelog_wire::batch::ProducerStamp;
use tidelog_wire::ids::{Generation, GroupId, LogId, Offset, ProducerEpoch};

use super::batches::CheckedBatch;
use super::budget::Progress;
use super::conditions::Freshness;
use super::produce::{AcknowledgedBatch, Append, SubmittedRun};
use super::retries::{Attempt, Order, Retries};
use super::{Records, RecordsHandle, unanswered};
use crate::channels::lookup::ChannelRef;
use crate::effects::{BoxedFuture, Deadline};
use crate::error::{BrokerError, invalid_request};
use crate::fairness::Share;
use crate::transactions::Protocol;
use crate::transactions::coordinator::Writer;
use crate::transactions::late_batches::{BatchOutcome, Key, LateBatches, SequenceFit};

/// The produce requests of one connection.
#[derive(Debug)]
pub struct ProducePipeline {
    handle: RecordsHandle,
    retries: Retries,
    late_batches: LateBatches,
    reuses_sequences: AtomicBool,
    cannot_retry: AtomicBool,
    key: Option<IdempotencyKey>,
}

/// The transactional id of a request, and its protocol.
#[derive(Clone, Copy, Debug)]
pub struct TransactionContext<'a> {
    /// The transactional id.
    pub id: &'a str,
    /// How the client adds logs to its transactions.
    pub protocol: Protocol,
}

/// The batch of a request for one partition.
#[derive(Clone, Debug)]
pub struct PartitionBatch<'a> {
    /// The channel.
    pub channel: ChannelRef<'a>,
    /// The partition, which may not exist.
    pub partition: i32,
    /// The batch as it has arrived.
    pub records: Bytes,
    /// What must hold for the log to store it.
    pub condition: Option<Condition>,
    /// The reason if the front-end refuses the batch. Later batches of its producer must not overtake it.
    pub refusal: Option<BrokerError>,
}

impl<'a> PartitionBatch<'a> {
    /// A batch without a condition.
    #[must_use]
    pub const fn new(channel: ChannelRef<'a>, partition: i32, records: Bytes) -> Self {
        Self { channel, partition, records, condition: None, refusal: None }
    }

    fn attempt(&self) -> Option<Attempt> {
        Attempt::of(self.channel, self.partition, &self.records)
    }
}

/// What became of a [`PartitionBatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProduceOutcome {
    /// Its log, if there is one.
    pub log: Option<LogId>,
    /// `None` if the time of the request has passed. The batch may still be committed.
    pub result: Option<Result<AcknowledgedBatch, BrokerError>>,
    /// Whether an earlier batch of its producer was refused. After [`BrokerError::OutOfOrderSequence`], the producer
    /// must then simply retry.
    pub is_behind: bool,
}

/// A batch on its way.
struct PendingBatch {
    records: Bytes,
    attempt: Option<Attempt>,
    group: Option<GroupId>,
    permit: Option<Box<Permit>>,
    expected_end: Option<Offset>,
    produced: ProduceOutcome,
}

/// The batches of a request as runs, in the order of their first batches.
#[derive(Default)]
struct Runs {
    all: Vec<Run>,
    /// The channel and raft group of the last batch, and its run. A request with one run needs no map.
    last: Option<((Generation, GroupId), usize)>,
    /// The newest run of each other channel and raft group.
    others: BTreeMap<(Generation, GroupId), usize>,
}

#[derive(Default)]
struct Run {
    /// Where its batches are in the request.
    places: Vec<usize>,
    appends: Vec<Append>,
    /// The bytes of its verified batches. `None` if it has none, and so needs no space.
    bytes: Option<usize>,
}

impl Runs {
    /// Adds the batch at this `place` of its request. It has `bytes` if it is verified.
    fn add(
        &mut self,
        progress: &Progress,
        place: usize,
        group: GroupId,
        append: Append,
        bytes: Option<usize>,
    ) {
        let takes =
            |run: &Run| progress.is_one_run(run.places.len() + 1, run.bytes.into_iter().chain(bytes).sum());
        let key = (append.log.generation, group);
        self.others.extend(self.last.take_if(|(last, _)| *last != key));

        let (_, newest) =
            self.last.get_or_insert_with(|| (key, self.others.get(&key).copied().unwrap_or(self.all.len())));
        if !self.all.get(*newest).is_some_and(takes) {
            *newest = self.all.len();
            self.all.push(Run::default());
        }

        let Some(run) = self.all.get_mut(*newest) else { return };
        run.places.push(place);
        run.appends.push(append);
        run.bytes = run.bytes.into_iter().chain(bytes).reduce(|sum, more| sum + more);
    }
}

/// A run after its proposal: the places of its batches, and their results to come.
type ProposedRun = (Vec<usize>, Results);

enum Results {
    Submitted(SubmittedRun),
    /// The result for a client that cannot retry. It has no deadline.
    Unanswered(BoxedFuture<Result<AcknowledgedBatch, BrokerError>>),
    /// The run has found no space in time.
    Late,
}

impl Records<'_> {
    /// Begins the appends of a connection of this client.
    #[must_use]
    pub fn pipeline(self) -> Arc<ProducePipeline> {
        self.pipeline_with(None)
    }

    /// A pipeline with a `key` is for the one request of that key.
    pub(super) fn pipeline_with(self, key: Option<IdempotencyKey>) -> Arc<ProducePipeline> {
        let retries = Default::default();
        let late_batches = Default::default();
        let reuses_sequences = Default::default();
        let cannot_retry = Default::default();
        let handle = self.to_handle();
        Arc::new(ProducePipeline { handle, retries, late_batches, reuses_sequences, cannot_retry, key })
    }
}

impl ProducePipeline {
    const fn records(&self) -> Records<'_> {
        self.handle.records()
    }

    /// Notes that the client never skips a sequence number within an epoch, and never commits after a failed send. It then
    /// need not repeat its first batch after an abort.
    pub fn client_reuses_sequences(&self) {
        self.reuses_sequences.store(true, Ordering::Relaxed);
    }

    /// Notes that the client takes no answers, so a refusal would lose its records. All its batches then wait for space,
    /// without a deadline.
    pub fn client_cannot_retry(&self) {
        self.cannot_retry.store(true, Ordering::Relaxed);
    }

    /// Whether the client has sent a request that takes no answer.
    pub fn cannot_retry(&self) -> bool {
        self.cannot_retry.load(Ordering::Relaxed)
    }

    /// Sends `records` to the leader, if this node has refused them because it does not lead. If the leader acknowledges
    /// them, changes their result and returns true. Only for a Kafka client that cannot retry.
    pub async fn forward(&self, produced: &mut ProduceOutcome, records: Bytes) -> bool {
        let (Some(log), Some(Err(BrokerError::Propose(error)))) = (produced.log, &produced.result) else {
            return false;
        };
        if !matches!(
            error,
            ProposeError::NotLeader { .. } | ProposeError::NoLeader { .. } | ProposeError::Superseded { .. }
        ) {
            return false;
        }

        let Some(acknowledged) = unanswered::forward(self.records(), log, records).boxed().await else {
            return false;
        };
        produced.result = Some(Ok(acknowledged));
        true
    }

    /// Waits up to 10 s while a split moves the log of one of these batches. Call it before [`ProducePipeline::produce`] if
    /// refused batches are forwarded: this node may lead the child, and the next batch would then overtake them.
    pub async fn await_splits(&self, batches: &[PartitionBatch<'_>]) {
        let logs = self.routes(batches).into_iter().filter_map(|route| match route {
            Route::Verify(log, _) | Route::Skip(log, _) => Some(log),
            Route::Refuse(..) => None,
        });
        let logs: Vec<_> = logs.collect();
        unanswered::await_splits(self.records(), logs).boxed().await;
    }

    fn progress(&self, batches: usize) -> Progress {
        Progress::new(batches, self.cannot_retry())
    }

    /// Verifies and proposes the batches of a request. The returned future gives a result for each, in order, after
    /// `within` at the latest. The limit of the node applies, too.
    ///
    /// The call itself waits for space in the client's share of the node's queue.
    /// Complete each call before the next one, and the returned futures in the same order.
    /// Before the first batch of a transaction in a log, it waits for the transaction coordinator. So later batches
    /// of the connection wait, too.
    pub async fn produce(
        self: &Arc<Self>,
        transaction: Option<TransactionContext<'_>>,
        batches: Vec<PartitionBatch<'_>>,
        within: Duration,
    ) -> BoxedFuture<Vec<ProduceOutcome>> {
        let records = self.records();
        let deadline = records.context.effects().after(within).min(records.context.deadline());
        let routes = self.routes(&batches);
        let verified =
            || batches.iter().zip(&routes).filter_map(|(batch, route)| Some((route.to_verify()?, batch)));
        let to_verify = verified().map(|(_, batch)| batch.records.clone()).collect();
        let (checked, (mut permits, shares)) = match transaction {
            None if self.cannot_retry() => (records.check_unanswered(to_verify).await, Default::default()),
            None => (records.check_batches(to_verify).await, Default::default()),
            Some(transaction) => {
                let checked = records.check_transactional(to_verify).await;
                let stamps = verified().zip(&checked).filter_map(|((log, batch), checked)| {
                    Some((log, batch.attempt()?.stream(), checked.transactional()?))
                });
                let stamps = stamps.collect();
                // Boxed, so that other requests need not keep space for its state.
                (checked, Box::pin(self.permits(transaction, stamps, deadline)).await)
            }
        };

        let mut checked = checked.into_iter();
        let mut progress = self.progress(batches.len());
        let mut pending = Vec::with_capacity(batches.len());
        let mut runs = Runs::default();
        let mut freshness = if self.cannot_retry() { Freshness::Awaited } else { Freshness::Unchecked };

        for (batch, route) in batches.into_iter().zip(routes) {
            let checked = route.to_verify().and_then(|_| checked.next());
            let attempt = batch.attempt();
            let (log, target) = match route {
                Route::Verify(log, group) | Route::Skip(log, group) => (
                    Some(log),
                    permits.remove(&log).transpose().map(|permit| (log, group, permit.map(Box::new))),
                ),
                Route::Refuse(log, error) => (log, Err(error)),
            };

            if let (Some(_), Some(attempt)) = (transaction, attempt)
                && !matches!(
                    target,
                    Ok((_, _, Some(_))) | Err(BrokerError::Transaction(TransactionRefusal::FollowsAbort))
                )
                && records.context.may_write()
            {
                self.late_batches.unchecked(attempt.stream(), attempt.epoch, attempt.sequence);
            }

            let produced = ProduceOutcome { log, result: None, is_behind: false };
            let mut next = PendingBatch {
                records: batch.records,
                attempt,
                group: None,
                permit: None,
                expected_end: None,
                produced,
            };

            match target {
                Ok((log, group, permit)) => {
                    let bytes = checked.as_ref().map(CheckedBatch::len);
                    let checked = checked.unwrap_or_else(CheckedBatch::skipped);
                    let expected_end =
                        records.expected_end(log, &checked, batch.condition, &mut freshness).await;
                    let append = Append {
                        group: Some(group),
                        permit: permit.clone(),
                        key: self.key.map(Box::new),
                        ..Append::single(log, checked).with_condition(expected_end)
                    };
                    next = PendingBatch {
                        group: Some(group),
                        permit,
                        expected_end: append.expected_end,
                        ..next
                    };
                    runs.add(&progress, pending.len(), group, append, bytes);
                }
                Err(error) => next.produced.result = Some(Err(error)),
            }
            pending.push(next);
        }

        let mut in_flight = Vec::with_capacity(runs.all.len());
        let to_encrypt = records.encrypts().then(|| runs.all.iter().filter_map(|run| run.bytes).sum());
        for mut run in runs.all {
            if let Some(bytes) = to_encrypt {
                records.prepare_encryption(&mut run.appends, bytes, deadline).await;
            }
            in_flight.push(self.propose(&mut progress, run, deadline).await);
        }

        let protocol = transaction.map(|transaction| transaction.protocol);
        let completed = Arc::clone(self).complete(pending, in_flight, protocol, deadline);
        Box::pin(completed.inspect(|_| drop(shares)))
    }

    /// A permit (the transaction coordinator's confirmation that the transaction includes the log) or a
    /// refusal for each transactional batch of a request. All of them must have the same producer. Keep the
    /// shares until the batches are applied.
    async fn permits(
        &self,
        TransactionContext { id, protocol }: TransactionContext<'_>,
        stamps: Vec<(LogId, Key, (ProducerStamp, u32))>,
        deadline: Deadline,
    ) -> (BTreeMap<LogId, Result<Permit, BrokerError>>, Vec<Share>) {
        let run = |stamp: &ProducerStamp| ProducerEpoch { id: stamp.id, epoch: stamp.epoch };
        let Some(producer) = stamps.first().map(|(_, _, (stamp, _))| run(stamp)) else {
            return Default::default();
        };
        let context = self.records().context;
        let transactions = self.records().transactions();
        let group_of = |log| context.attached().and_then(|handle| context.led_group(handle, log));
        let mut groups: BTreeMap<_, _> = stamps.iter().map(|(log, ..)| (*log, group_of(*log))).collect();
        let led = groups.iter().filter_map(|(log, group)| Some((*log, *group.as_ref().ok()?)));
        let led = TransactionScope { logs: led.collect(), ..TransactionScope::default() };
        let admitted = transactions.check_transaction(Operation::Write, id).and_then(|coordinator| {
            Ok((coordinator, transactions.admit_write(coordinator, producer.id, &led)?))
        });
        let (coordinator, shares) = match admitted {
            Ok(admitted) => admitted,
            Err(error) => {
                return (groups.into_keys().map(|log| (log, Err(error.clone()))).collect(), Vec::new());
            }
        };

        let mut permits = coordinator.permits(Writer { id, producer, protocol }, led.logs, deadline).await;
        for (log, key, (stamp, count)) in stamps {
            let group = match groups.remove(&log) {
                Some(Ok(group)) => group,
                Some(Err(error)) => {
                    permits.insert(log, Err(error));
                    continue;
                }
                None => continue,
            };

            let Some(Ok(permit)) = permits.get(&log) else { continue };
            // The check refuses the batch if the time has passed.
            context.effects().by(deadline, self.late_batches.settled(key)).await;

            let fit = || SequenceFit::of(&coordinator.node, log, context.owner, &stamp, count);
            let is_exempt = || {
                self.reuses_sequences.load(Ordering::Relaxed)
                    && coordinator.exemptions.claim(&coordinator.node, group, log, permit)
            };
            let checked = match run(&stamp) == producer {
                true => self.late_batches.check(key, permit, stamp.first_sequence, fit, is_exempt),
                // A retry of an older epoch may share the request with a new batch. Alone, it gets its own answer.
                false => Err(TransactionRefusal::Finished),
            };

            if let Err(refusal) = checked {
                permits.insert(log, Err(refusal.into()));
            }
        }
        (permits, shares)
    }

    /// Makes all checks that do not need the records of a batch. The checks of a channel are made once for
    /// its consecutive batches.
    fn routes(&self, batches: &[PartitionBatch<'_>]) -> Vec<Route> {
        let records = self.records();
        let mut seen = BTreeSet::new();
        let mut routes = Vec::with_capacity(batches.len());
        let has_several = batches.len() > 1;
        for batches in batches.chunk_by(|one, next| one.channel == next.channel) {
            let Some(first) = batches.first() else { continue };
            let channel = records.channels().find_channel(first.channel, Operation::Write);
            let mut may_write = None;
            let mut route = |batch: &PartitionBatch<'_>| {
                let channel = channel.as_ref().map_err(Clone::clone)?;
                let log = channel.log(batch.partition)?;
                let (group, leader) = channel.group_and_leader(log)?;
                Ok(if has_several && !seen.insert(log) {
                    Route::Refuse(Some(log), invalid_request!("a partition appears twice in the request"))
                } else if let Some(refusal) = &batch.refusal {
                    Route::Refuse(Some(log), refusal.clone())
                } else if *may_write
                    .get_or_insert_with(|| records.context.check_log(Operation::Write, log).is_ok())
                    && leader == Some(records.context.node())
                {
                    Route::Verify(log, group)
                } else {
                    Route::Skip(log, group)
                })
            };

            routes.extend(
                batches.iter().map(|batch| route(batch).unwrap_or_else(|error| Route::Refuse(None, error))),
            );
        }
        routes
    }

    /// Waits for space, and proposes the run.
    async fn propose(&self, progress: &mut Progress, run: Run, deadline: Deadline) -> ProposedRun {
        let Run { places, appends, bytes } = run;
        let records = self.records();
        if let Some(bytes) = bytes
            && !records.wait_for_space(progress, bytes, deadline).await
        {
            return (places, Results::Late);
        }
        if let (true, Ok(node)) = (progress.has_no_timeout(), records.context.attached()) {
            let mut progress = progress.clone();
            let within = records.context.limits().request;
            let key = appends.first().and_then(|first| unanswered::AppliedKey::of(node, first));
            let barrier = move || async move {
                node.barrier(within).await && key.is_some_and(|key| key.is_newest(node))
            };
            let propose = move || {
                let submitted = records.submit_run(&mut progress, appends.clone());
                let handle = records.to_handle();
                async move { handle.records().appended_alone(submitted).await }.boxed()
            };
            let taken = unanswered::append(records.context.effects(), propose, barrier);
            return (places, Results::Unanswered(taken.boxed().await));
        }
        (places, Results::Submitted(records.submit_run(progress, appends)))
    }

    async fn complete(
        self: Arc<Self>,
        mut batches: Vec<PendingBatch>,
        runs: Vec<ProposedRun>,
        protocol: Option<Protocol>,
        deadline: Deadline,
    ) -> Vec<ProduceOutcome> {
        let is_refused = |(_, batch): &(usize, &PendingBatch)| batch.produced.result.is_some();
        let refused: Vec<_> = batches.iter().enumerate().filter(is_refused).map(|(place, _)| place).collect();
        // No partition waits for the second outcome of another one before it resumes.
        let mut progress = self.progress(batches.len());
        let mut resumed = Vec::new();

        for run in runs {
            for place in self.take_results(run, &mut batches, deadline).await {
                if let Some(batch) = batches.get_mut(place)
                    && self.settle(batch, protocol)
                {
                    resumed.extend(Box::pin(self.resume(place, batch, &mut progress, deadline)).await);
                }
            }
        }

        for place in refused {
            if let Some(batch) = batches.get_mut(place) {
                self.settle(batch, protocol);
            }
        }

        for run in resumed {
            self.take_results(run, &mut batches, deadline).await;
        }

        let mut leader_by = None;
        for PendingBatch { attempt, produced, .. } in &mut batches {
            match &mut produced.result {
                Some(Ok(_)) => attempt.iter().for_each(|attempt| self.retries.acknowledged(*attempt)),
                Some(Err(error)) => {
                    let leader_by = *leader_by.get_or_insert_with(|| self.records().next_leader_deadline());
                    *error = Box::pin(self.records().with_next_leader(error.clone(), leader_by)).await;
                }
                None => {}
            }
        }
        batches.into_iter().map(|batch| batch.produced).collect()
    }

    /// Waits for the results of a run, and stores them in its `batches`. Returns their places.
    async fn take_results(
        &self,
        run: ProposedRun,
        batches: &mut [PendingBatch],
        deadline: Deadline,
    ) -> Vec<usize> {
        let (places, results) = run;
        let results = match results {
            Results::Submitted(submitted) => self.records().appended(submitted, deadline).await,
            Results::Unanswered(result) => vec![Some(result.await)],
            Results::Late => vec![None; places.len()],
        };

        for (place, result) in places.iter().zip(results) {
            if let Some(batch) = batches.get_mut(*place) {
                batch.produced.result = result;
                if let ProduceOutcome { log: Some(log), result: Some(result @ Err(_)), .. } =
                    &mut batch.produced
                {
                    let transaction =
                        batch.group.zip(batch.permit.as_ref().map(|permit| &permit.transaction));
                    self.records().confirm_plain_attempt(*log, &batch.records, transaction, result);
                }
            }
        }
        places
    }

    /// Notes the result of an idempotent producer's batch. Returns whether the producer may resume with it.
    fn settle(&self, batch: &mut PendingBatch, protocol: Option<Protocol>) -> bool {
        let (Some(attempt), ProduceOutcome { result, is_behind, .. }) = (batch.attempt, &mut batch.produced)
        else {
            return false;
        };
        if batch.permit.is_some() {
            let fate = match result {
                Some(Ok(AcknowledgedBatch { duplicate: false, .. })) => BatchOutcome::Appended,
                Some(Ok(_)) => BatchOutcome::Duplicate,
                Some(Err(_)) | None => BatchOutcome::Unacknowledged,
            };
            self.late_batches.settle(attempt.stream(), attempt.sequence, fate);
        }

        let is_refused = !matches!(result, Some(Ok(_)));
        let order = is_refused.then(|| self.retries.refused(attempt, self.records().context.may_write()));
        let order = if seeded!(ResumeWithAnyBatch) { order.map(|_| Order::Oldest) } else { order };
        *is_behind = order == Some(Order::Behind);

        let Some(Err(BrokerError::UnknownProducer { producer, found })) = *result else { return false };
        // Each of its transactions has a new epoch, and so begins at sequence 0.
        if protocol == Some(Protocol::New) {
            *result = Some(Err(BrokerError::OutOfOrderSequence { producer, found }));
            return false;
        }
        order == Some(Order::Oldest)
    }

    /// Proposes a batch again, as the oldest one of its producer.
    async fn resume(
        &self,
        place: usize,
        batch: &mut PendingBatch,
        progress: &mut Progress,
        deadline: Deadline,
    ) -> Option<ProposedRun> {
        let log = batch.produced.log?;
        let resuming = batch.attempt.map(|attempt| attempt.producer);
        let checked = self.records().check_transactional(vec![batch.records.clone()]).await.pop()?;
        let bytes = Some(checked.len());
        let group = batch.group;
        let permit = batch.permit.take();
        let appends = vec![Append {
            group,
            resuming,
            permit,
            expected_end: batch.expected_end,
            ..Append::single(log, checked)
        }];
        Some(self.propose(progress, Run { places: vec![place], appends, bytes }, deadline).await)
    }
}

/// What happens to a batch. Only one that may be appended is worth its verification.
enum Route {
    Verify(LogId, GroupId),
    /// The broker refuses it, and tells the reason.
    Skip(LogId, GroupId),
    Refuse(Option<LogId>, BrokerError),
}

impl Route {
    const fn to_verify(&self) -> Option<LogId> {
        if let Self::Verify(log, _) = self { Some(*log) } else { None }
    }
}
