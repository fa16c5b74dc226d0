//! Produce requests with batches for many partitions, on a connection that may have several of them in flight.
//!
//! 1. All batches of a request are verified, and then proposed as fast as the client's share allows ([`super::budget`]).
//! 2. They share one deadline, and one wait for the name of a new leader.
//! 3. If the sequence number of a batch does not fit, the result depends on the batches before it
//!    ([`super::retries`]):
//!
//! | the batch | the log knows its producer | the log does not |
//! |---|---|---|
//! | is the oldest one of its producer | out of order | the producer resumes, if the log may have forgotten it |
//! | comes after a refused one | retry | retry |
//! | neither is known | out of order | retry |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tidelog_consensus::core::ProposeError;
use tidelog_engine::seeded;
use tidelog_state::transactions::{Joined, Permit, TransactionRefusal};
use tidelog_wire::access::Operation;
use tidelog_wire::batch::ProducerStamp;
use tidelog_wire::ids::{LogId, ProducerEpoch, ProducerId};

use super::batches::Checked;
use super::budget::Progress;
use super::produce::Acknowledged;
use super::retries::{Attempt, Order, Retries};
use super::{Records, RecordsHandle, unanswered};
use crate::channels::lookup::ChannelRef;
use crate::effects::{Deadline, Later};
use crate::error::{BrokerError, invalid_request};
use crate::fairness::Share;
use crate::transactions::Protocol;
use crate::transactions::coordinator::Writer;
use crate::transactions::late_batches::{Fate, Fit, Key, LateBatches};

/// The produce requests of one connection.
#[derive(Debug)]
pub struct ProducePipeline {
    handle: RecordsHandle,
    retries: Retries,
    late_batches: LateBatches,
    reuses_sequences: AtomicBool,
    cannot_retry: AtomicBool,
}

/// The transactional id of a request, and its protocol.
#[derive(Clone, Copy, Debug)]
pub struct InTransaction<'a> {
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
    /// The reason if the front-end refuses the batch. Later batches of its producer must not overtake it.
    pub refusal: Option<BrokerError>,
}

impl PartitionBatch<'_> {
    fn attempt(&self) -> Option<Attempt> {
        Attempt::of(self.channel, self.partition, &self.records)
    }
}

/// What became of a [`PartitionBatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Produced {
    /// Its log, if there is one.
    pub log: Option<LogId>,
    /// `None` if the time of the request has passed. The batch may still be committed.
    pub result: Option<Result<Acknowledged, BrokerError>>,
    /// Whether an earlier batch of its producer was refused. After [`BrokerError::OutOfOrderSequence`], the producer
    /// must then simply retry.
    pub is_behind: bool,
}

/// A batch on its way.
struct Pending {
    log: Option<LogId>,
    records: Bytes,
    attempt: Option<Attempt>,
    permit: Option<Permit>,
    result: Later<Option<Result<Acknowledged, BrokerError>>>,
    is_behind: bool,
}

impl Records<'_> {
    /// Begins the appends of a connection of this client.
    #[must_use]
    pub fn pipeline(self) -> Arc<ProducePipeline> {
        let (retries, late_batches, reuses_sequences, cannot_retry) = Default::default();
        let handle = self.to_handle();
        Arc::new(ProducePipeline { handle, retries, late_batches, reuses_sequences, cannot_retry })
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
    /// them, changes their result and returns true. Only for a client that cannot retry.
    pub async fn forward(&self, produced: &mut Produced, records: Bytes) -> bool {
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
        transaction: Option<InTransaction<'_>>,
        batches: Vec<PartitionBatch<'_>>,
        within: Duration,
    ) -> Later<Vec<Produced>> {
        let records = self.records();
        let deadline = records.context.effects().after(within).min(records.context.deadline());
        let mut seen = BTreeSet::new();
        let routes: Vec<Route> = batches.iter().map(|batch| self.route(batch, &mut seen)).collect();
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
                (checked, self.permits(transaction, stamps, deadline).await)
            }
        };
        let (mut checked, mut progress) = (checked.into_iter(), self.progress(batches.len()));
        let mut pending = Vec::with_capacity(batches.len());
        for (batch, route) in batches.into_iter().zip(routes) {
            let checked = route.to_verify().and_then(|_| checked.next());
            let (log, permit) = match route {
                Route::Verify(log) | Route::Skip(log) => {
                    (Some(log), permits.remove(&log).transpose().map(|permit| (log, permit)))
                }
                Route::Refuse(log, error) => (log, Err(error)),
            };
            let attempt = batch.attempt();
            if let (Some(_), Some(attempt)) = (transaction, attempt)
                && !matches!(
                    permit,
                    Ok((_, Some(_))) | Err(BrokerError::Transaction(TransactionRefusal::FollowsAbort))
                )
                && records.context.may_write()
            {
                self.late_batches.unchecked(attempt.stream(), attempt.epoch, attempt.sequence);
            }
            let (permit, result): (_, Later<_>) = match permit {
                Ok((log, permit)) => {
                    (permit.clone(), self.propose(&mut progress, log, checked, None, permit, deadline).await)
                }
                Err(error) => (None, Box::pin(std::future::ready(Some(Err(error))))),
            };
            pending.push(Pending { log, records: batch.records, attempt, permit, result, is_behind: false });
        }
        let protocol = transaction.map(|transaction| transaction.protocol);
        let completed = Arc::clone(self).complete(pending, protocol, deadline);
        Box::pin(completed.inspect(|_| drop(shares)))
    }

    /// A permit or a refusal for each transactional batch of a request. All of them must have the same producer.
    /// Keep the shares until the batches are applied.
    async fn permits(
        &self,
        InTransaction { id, protocol }: InTransaction<'_>,
        stamps: Vec<(LogId, Key, (ProducerStamp, u32))>,
        deadline: Deadline,
    ) -> (BTreeMap<LogId, Result<Permit, BrokerError>>, Vec<Share>) {
        let run = |stamp: &ProducerStamp| ProducerEpoch { id: stamp.id, epoch: stamp.epoch };
        let Some(producer) = stamps.first().map(|(_, _, (stamp, _))| run(stamp)) else {
            return Default::default();
        };
        let (context, transactions) = (self.records().context, self.records().transactions());
        let group_of = |log| context.attached().and_then(|handle| context.led_group(handle, log));
        let mut groups: BTreeMap<_, _> = stamps.iter().map(|(log, ..)| (*log, group_of(*log))).collect();
        let led = groups.iter().filter_map(|(log, group)| Some((*log, *group.as_ref().ok()?)));
        let led = Joined { logs: led.collect(), ..Joined::default() };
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
            let fit = || Fit::of(&coordinator.node, log, context.owner, &stamp, count);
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

    /// Makes all checks that do not need the records of a batch. `seen` has the earlier logs of the request.
    fn route(&self, batch: &PartitionBatch<'_>, seen: &mut BTreeSet<LogId>) -> Route {
        let log = self.records().channels().find_log(batch.channel, batch.partition, Operation::Write);
        match (log, &batch.refusal) {
            (Err(error), _) => Route::Refuse(None, error),
            (Ok(log), _) if !seen.insert(log) => {
                Route::Refuse(Some(log), invalid_request!("a partition appears twice in the request"))
            }
            (Ok(log), Some(refusal)) => Route::Refuse(Some(log), refusal.clone()),
            (Ok(log), None) if self.records().takes_batches(log) => Route::Verify(log),
            (Ok(log), None) => Route::Skip(log),
        }
    }

    /// Waits for space, and proposes the batch. The result is `None` if the deadline comes first.
    async fn propose(
        &self,
        progress: &mut Progress,
        log: LogId,
        batch: Option<Checked>,
        resuming: Option<ProducerId>,
        permit: Option<Permit>,
        deadline: Deadline,
    ) -> Later<Option<Result<Acknowledged, BrokerError>>> {
        if let Some(batch) = &batch
            && !self.records().wait_for_space(progress, batch.len(), deadline).await
        {
            return Box::pin(std::future::ready(None));
        }
        let (records, batch) = (self.records(), batch.unwrap_or_else(Checked::skipped));
        if let (true, Ok(node)) = (progress.has_no_timeout(), records.context.attached()) {
            let (mut progress, within) = (progress.clone(), records.context.limits().request);
            let propose = move || {
                let submitted =
                    records.submit_batch(&mut progress, log, batch.clone(), resuming, permit.clone());
                let handle = records.to_handle();
                async move { handle.records().appended(log, submitted).await }.boxed()
            };
            let taken = unanswered::append(records.context.effects(), propose, move || node.barrier(within));
            return taken.boxed().await.map(Some).boxed();
        }
        let (submitted, handle) =
            (records.submit_batch(progress, log, batch, resuming, permit), records.to_handle());
        Box::pin(async move {
            handle.context.effects().by(deadline, handle.records().appended(log, submitted)).await
        })
    }

    async fn complete(
        self: Arc<Self>,
        mut batches: Vec<Pending>,
        protocol: Option<Protocol>,
        deadline: Deadline,
    ) -> Vec<Produced> {
        // No partition waits for the outcome of another one before it resumes.
        let mut progress = self.progress(batches.len());
        for batch in &mut batches {
            self.settle(batch, &mut progress, protocol, deadline).await;
        }
        let (mut produced, mut leader_by) = (Vec::with_capacity(batches.len()), None);
        for Pending { log, attempt, result, is_behind, .. } in batches {
            let result = match result.await {
                Some(Ok(acknowledged)) => {
                    attempt.into_iter().for_each(|attempt| self.retries.acknowledged(attempt));
                    Some(Ok(acknowledged))
                }
                Some(Err(error)) => {
                    let leader_by = *leader_by.get_or_insert_with(|| self.records().next_leader_deadline());
                    Some(Err(self.records().with_next_leader(error, leader_by).await))
                }
                None => None,
            };
            produced.push(Produced { log, result, is_behind });
        }
        produced
    }

    /// Waits for the result of an idempotent producer's batch. Proposes it again if the producer may resume with it.
    async fn settle(
        &self,
        batch: &mut Pending,
        progress: &mut Progress,
        protocol: Option<Protocol>,
        deadline: Deadline,
    ) {
        let Some(attempt) = batch.attempt else { return };
        let result = batch.result.as_mut().await;
        if batch.permit.is_some() {
            let fate = match result {
                Some(Ok(Acknowledged { duplicate: false, .. })) => Fate::Appended,
                Some(Ok(_)) => Fate::Duplicate,
                Some(Err(_)) | None => Fate::Unacknowledged,
            };
            self.late_batches.settle(attempt.stream(), attempt.sequence, fate);
        }
        let is_refused = !matches!(result, Some(Ok(_)));
        let order = is_refused.then(|| self.retries.refused(attempt, self.records().context.may_write()));
        let order = if seeded!(ResumeWithAnyBatch) { order.map(|_| Order::Oldest) } else { order };
        batch.is_behind = order == Some(Order::Behind);
        batch.result = match (result, order, batch.log) {
            // Each of its transactions has a new epoch, and so begins at sequence 0.
            (Some(Err(BrokerError::UnknownProducer { producer, found })), _, _)
                if protocol == Some(Protocol::New) =>
            {
                Box::pin(std::future::ready(Some(Err(BrokerError::OutOfOrderSequence { producer, found }))))
            }
            (Some(Err(BrokerError::UnknownProducer { .. })), Some(Order::Oldest), Some(log)) => {
                let checked = self.records().check_transactional(vec![batch.records.clone()]).await.pop();
                self.propose(progress, log, checked, Some(attempt.producer), batch.permit.take(), deadline)
                    .await
            }
            (result, _, _) => Box::pin(std::future::ready(result)),
        };
    }
}

/// What happens to a batch. Only one that may be appended is worth its verification.
enum Route {
    Verify(LogId),
    /// The broker refuses it, and tells the reason.
    Skip(LogId),
    Refuse(Option<LogId>, BrokerError),
}

impl Route {
    const fn to_verify(&self) -> Option<LogId> {
        if let Self::Verify(log) = self { Some(*log) } else { None }
    }
}
