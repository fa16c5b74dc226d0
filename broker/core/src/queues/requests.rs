//! Each request about a work queue must pass a permission check, and find its queue. This module has these
//! common steps, and the requests that the leader of one log answers.
//!
//! A worker needs the permission to read both the share group and the channel, as in Kafka.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::ProposeError;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{
    AcknowledgeType, Acknowledgement, FailureReport, QUEUE_RECORDS_PER_REQUEST_MAX,
};
use tidelog_state::cluster::events::quoted;
use tidelog_state::command::Owner;
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::QueueKey;
use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::ids::{GroupId, LogId, QueueId};
use tidelog_wire::lengths::wide;
use tokio::sync::oneshot;

use super::jobs::{AcknowledgeJob, AnswerSender, Job};
use super::letters::reports;
use super::settings::ShareSettings;
use super::workers::Worker;
use super::{QueueLocation, WorkQueues};
use crate::effects::BoxedFuture;
use crate::error::{BrokerError, invalid_request, not_ready};
use crate::place;

/// Acknowledgements that wait for a take, to share its entries. Dropping this sends those that are left.
#[derive(Debug)]
pub struct PendingAcknowledgements<'a> {
    queues: WorkQueues<'a>,
    pub(super) waiting: BTreeMap<QueueKey, (GroupId, AcknowledgeJob)>,
}

impl PendingAcknowledgements<'_> {
    /// Sends them to their queues.
    pub(super) fn send(&mut self) {
        for (key, (group, job)) in std::mem::take(&mut self.waiting) {
            self.queues.send_job(key, group, Job::Acknowledge(job));
        }
    }
}

impl Drop for PendingAcknowledgements<'_> {
    fn drop(&mut self) {
        self.send();
    }
}

impl<'a> WorkQueues<'a> {
    /// An empty list for [`WorkQueues::acknowledge_with_take`].
    #[must_use]
    pub const fn pending(self) -> PendingAcknowledgements<'a> {
        PendingAcknowledgements { queues: self, waiting: BTreeMap::new() }
    }

    /// Begins a session for a `member` of `group`, which has the same id on all nodes. Its locks end when it is dropped.
    pub fn session(self, group: &str, member: &str) -> Result<Worker, BrokerError> {
        self.check_group(Operation::Read, group)?;
        Worker::session(self, group, member)
    }

    /// How long the locks of `group` last.
    pub fn lock_duration(self, group: &str) -> Result<Duration, BrokerError> {
        self.check_group(Operation::Read, group)?;
        Ok(settings_of(&self.context.attached()?.catalogue(), group).lock)
    }

    /// Ends or renews locks of `worker` in one log: all or none. A finished record is no error.
    ///
    /// The request is queued **before this function returns**. The future completes once a quorum has the change. It fails
    /// with [`BrokerError::LockLost`] if the worker lacks a lock. The records that it gives up get the `report`.
    pub fn acknowledge(
        self,
        group: &str,
        worker: &Worker,
        log: LogId,
        ranges: Vec<Acknowledgement>,
        report: Option<FailureReport>,
    ) -> BoxedFuture<Result<(), BrokerError>> {
        let mut pending = self.pending();
        let result = self.acknowledge_with_take(group, worker, log, ranges, &mut pending);
        let report = report
            .zip(self.context.attached().ok())
            .map(|(report, node)| Box::new(reports::stored(node, log, report)));
        pending.waiting.values_mut().for_each(|(_, job)| job.report.clone_from(&report));
        result
    }

    /// As [`WorkQueues::acknowledge`], but the request waits in `pending` for [`WorkQueues::take`].
    pub fn acknowledge_with_take(
        self,
        group: &str,
        worker: &Worker,
        log: LogId,
        mut ranges: Vec<Acknowledgement>,
        pending: &mut PendingAcknowledgements<'_>,
    ) -> BoxedFuture<Result<(), BrokerError>> {
        ranges.sort_unstable_by_key(|one| one.first);
        match self.locate(group, log).and_then(|found| check_ranges(&ranges).map(|()| found)) {
            Ok(QueueLocation { key, group: stored_by }) => {
                if ranges.iter().any(|range| range.kind != AcknowledgeType::Renew) {
                    worker.member().iter().for_each(|member| member.has_acknowledged(self));
                }

                let (to, answer) = oneshot::channel();
                let job = AcknowledgeJob { holder: worker.holder, ranges, report: None, to };
                if let Some((_, earlier)) = pending.waiting.insert(key, (stored_by, job)) {
                    self.send_job(key, stored_by, Job::Acknowledge(earlier));
                }
                answered(answer, stored_by)
            }
            Err(error) => {
                let shared = Arc::clone(self.shared);
                Box::pin(async move { Err(shared.own().confirmed(error).await) })
            }
        }
    }

    /// Checks the name of a share group, and whether the client may do this with the group.
    pub(super) fn check_group(self, operation: Operation, name: &str) -> Result<(), BrokerError> {
        if name.is_empty() || name.len() > TEXT_BYTES_MAX {
            let reason =
                format!("the name of a share group has 1 to {TEXT_BYTES_MAX} bytes, not {}", name.len());
            return Err(BrokerError::InvalidRequest { reason });
        }
        self.context.check(operation, ResourceKind::ConsumerGroup, name)
    }

    /// Finds the queue of `group` for a log that this node leads.
    pub(super) fn locate(self, group: &str, log: LogId) -> Result<QueueLocation, BrokerError> {
        self.check_group(Operation::Read, group)?;
        self.context.check_log(Operation::Read, log)?;
        let handle = self.context.open()?;
        let stored_by = self.context.led_group(handle, log)?;
        Ok(QueueLocation {
            key: QueueKey { log, queue: queue_of(&handle.catalogue(), group, log)? },
            group: stored_by,
        })
    }

    /// Sends a job to the task of a queue.
    pub(super) fn ask<T: Send + 'static>(
        self,
        QueueLocation { key, group }: QueueLocation,
        job: impl FnOnce(AnswerSender<T>) -> Job,
    ) -> BoxedFuture<Result<T, BrokerError>> {
        let (to, answer) = oneshot::channel();
        self.send_job(key, group, job(to));
        answered(answer, group)
    }

    /// Returns `error`. Reports a missing subscription only if a majority confirms it, because this node may
    /// lag.
    pub(super) async fn confirmed(self, error: BrokerError) -> BrokerError {
        let BrokerError::NotSubscribed { group, channel } = &error else { return error };
        let is_missing = |catalogue: Arc<Catalogue>| active(&catalogue, group, channel).is_none();
        if self.context.catch_up_catalogue().await
            && self.context.attached().is_ok_and(|handle| is_missing(handle.catalogue()))
        {
            return error;
        }
        not_ready!("the subscription of share group {}", quoted(group))
    }
}

fn answered<T: Send + 'static>(
    answer: oneshot::Receiver<Result<T, BrokerError>>,
    group: GroupId,
) -> BoxedFuture<Result<T, BrokerError>> {
    // The task has ended with the node, perhaps during its entry.
    Box::pin(async move { answer.await.unwrap_or(Err(ProposeError::MayHaveCommitted { group }.into())) })
}

/// The settings of a share group, or the defaults if there is none.
pub(super) fn settings_of(catalogue: &Catalogue, group: &str) -> ShareSettings {
    ShareSettings::of(catalogue.share_groups().get(group).map_or(&[].into(), |group| &group.settings))
}

/// The queues of `group` for a channel name, if workers may use them.
pub(super) fn active(catalogue: &Catalogue, group: &str, channel: &str) -> Option<QueueId> {
    let subscription = catalogue.share_groups().get(group)?.channels.get(channel)?;
    subscription.is_active.then_some(subscription.queue)
}

/// The tenant whose share a queue uses.
pub(super) fn tenant_of(catalogue: &Catalogue, key: QueueKey) -> Owner {
    let channel = catalogue.name_of(key.log.generation);
    channel.and_then(|channel| catalogue.share_groups().tenant(key.queue, channel)).unwrap_or(Owner::NODES)
}

/// The queues of `group` for the channel of `log`.
pub(super) fn queue_of(catalogue: &Catalogue, group: &str, log: LogId) -> Result<QueueId, BrokerError> {
    let channel = &catalogue.channel_of(log.generation).ok_or_else(|| place::unknown(catalogue, log))?.name;
    active(catalogue, group, channel)
        .ok_or_else(|| BrokerError::NotSubscribed { group: group.to_owned(), channel: channel.clone() })
}

/// Checks ranges that are sorted by their first offset. Two types for one record could confirm an accept that has no effect.
fn check_ranges(ranges: &[Acknowledgement]) -> Result<(), BrokerError> {
    let count = |one: &Acknowledgement| one.last.get().checked_sub(one.first.get())?.checked_add(1);
    let total = ranges.iter().try_fold(0_u64, |total, one| total.checked_add(count(one)?));
    if total.is_some_and(|total| total <= wide(QUEUE_RECORDS_PER_REQUEST_MAX))
        && ranges.is_sorted_by(|one, next| one.last < next.first)
    {
        return Ok(());
    }

    Err(invalid_request!(
        "acknowledged ranges must not be empty or overlap, and have at most {QUEUE_RECORDS_PER_REQUEST_MAX} offsets"
    ))
}
