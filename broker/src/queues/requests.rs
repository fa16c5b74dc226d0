//! The entry for requests about work queues, and the requests that the leader of one log answers.
//!
//! Work needs the permission to read both the group and the channel, as in Kafka.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::apply::Catalogue;
use tidelog_consensus::core::ProposeError;
use tidelog_consensus::entry::TEXT_BYTES_MAX;
use tidelog_consensus::entry::events::quoted;
use tidelog_consensus::entry::queues::QueueKey;
use tidelog_wire::access::{Operation, ResourceKind};
use tidelog_wire::ids::{GroupId, LogId, Offset, QueueId};
use tidelog_wire::lengths::wide;
use tidelog_wire::protocol::{Acknowledgement, EventKind, QUEUE_RECORDS_PER_REQUEST_MAX};
use tokio::sync::oneshot;

use super::jobs::{Answering, Job};
use super::settings::ShareSettings;
use super::workers::Worker;
use crate::{Broker, BrokerError, Later, place};

/// The work queues and share groups, for one client.
#[derive(Clone, Copy, Debug)]
pub struct WorkQueues<'a> {
    pub(super) client: &'a Broker,
}

impl Broker {
    /// The requests about work queues, with the permissions of this broker's client.
    #[must_use]
    pub const fn queues(&self) -> WorkQueues<'_> {
        WorkQueues { client: self }
    }
}

impl WorkQueues<'_> {
    /// Begins a session for a member of `group`. Its locks end when it is dropped.
    pub fn session(self, group: &str) -> Result<Worker, BrokerError> {
        self.check_group(Operation::Read, group)?;
        Worker::session(self.client)
    }

    /// How long the locks of `group` last.
    pub fn lock_duration(self, group: &str) -> Result<Duration, BrokerError> {
        self.check_group(Operation::Read, group)?;
        Ok(settings_of(&self.client.attached()?.catalogue(), group).lock)
    }

    /// Ends or renews locks of `worker` in one log: all or none. A finished record is no error.
    ///
    /// The request is queued **before this function returns**, so a take that follows shares its entry. The future
    /// completes once a quorum has the change. It fails with [`BrokerError::LockLost`] if the worker lacks a lock.
    pub fn acknowledge(
        self,
        (group, worker): (&str, &Worker),
        log: LogId,
        mut acknowledgements: Vec<Acknowledgement>,
    ) -> Later<Result<(), BrokerError>> {
        acknowledgements.sort_unstable_by_key(|one| one.first);
        let sent = self.locate(group, log).and_then(|found| {
            check_ranges(&acknowledgements)?;
            Ok(self.ask(found, |to| Job::Acknowledge(worker.holder, acknowledgements, to)))
        });
        let own = self.client.own();
        Box::pin(async move {
            match sent {
                Ok(answer) => answer.await,
                Err(error) => Err(own.queues().confirmed(error).await),
            }
        })
    }

    /// Makes finished records of one log waiting ones, with no deliveries and failures. Returns those below the log start.
    pub async fn retry(
        self,
        group: &str,
        log: LogId,
        offsets: Vec<Offset>,
    ) -> Result<Vec<Offset>, BrokerError> {
        let found = match self.locate(group, log) {
            Ok(found) => found,
            Err(error) => return Err(self.confirmed(error).await),
        };
        if offsets.len() > QUEUE_RECORDS_PER_REQUEST_MAX {
            let reason =
                format!("{} offsets, at most {QUEUE_RECORDS_PER_REQUEST_MAX} are allowed", offsets.len());
            return Err(BrokerError::InvalidRequest { reason });
        }
        let handle = self.client.open()?;
        let start = handle.log_start(log).unwrap_or_default();
        let (missing, kept): (BTreeSet<_>, BTreeSet<_>) =
            offsets.into_iter().partition(|offset| *offset < start);
        let text = format!(
            "retried {} records of share group {} in {}",
            kept.len(),
            quoted(group),
            handle.describe_log(log)
        );
        if !kept.is_empty() {
            self.ask(found, |to| Job::Retry(kept, to)).await?;
            self.client.note_event(EventKind::Group, text);
        }
        Ok(missing.into_iter().collect())
    }

    /// Checks the name of a group, and whether the client may do this with the group.
    pub(super) fn check_group(self, operation: Operation, name: &str) -> Result<(), BrokerError> {
        if name.is_empty() || name.len() > TEXT_BYTES_MAX {
            let reason =
                format!("the name of a share group has 1 to {TEXT_BYTES_MAX} bytes, not {}", name.len());
            return Err(BrokerError::InvalidRequest { reason });
        }
        self.client.check(operation, ResourceKind::ConsumerGroup, name)
    }

    /// Finds the queue of `group` for a log that this node leads.
    fn locate(self, group: &str, log: LogId) -> Result<(QueueKey, GroupId), BrokerError> {
        self.check_group(Operation::Read, group)?;
        self.client.check_log(Operation::Read, log)?;
        let handle = self.client.open()?;
        let stored_by = self.client.led_group(handle, log)?;
        Ok((QueueKey { log, queue: queue_of(&handle.catalogue(), group, log)? }, stored_by))
    }

    /// Sends a job to the task of a queue.
    pub(super) fn ask<T: Send + 'static>(
        self,
        (key, group): (QueueKey, GroupId),
        job: impl FnOnce(Answering<T>) -> Job,
    ) -> Later<Result<T, BrokerError>> {
        let (to, answer) = oneshot::channel();
        self.client.send_job(key, group, job(to));
        // The task has ended with the node, perhaps during its entry.
        Box::pin(async move { answer.await.unwrap_or(Err(ProposeError::MayHaveCommitted { group }.into())) })
    }

    /// Returns `error`. A missing subscription stays one only if a majority confirms it, because this node may lag.
    pub(super) async fn confirmed(self, error: BrokerError) -> BrokerError {
        let BrokerError::NotSubscribed { group, channel } = &error else { return error };
        let is_missing = |catalogue: Arc<Catalogue>| active(&catalogue, group, channel).is_none();
        if self.client.catch_up_catalogue().await
            && self.client.attached().is_ok_and(|handle| is_missing(handle.catalogue()))
        {
            return error;
        }
        BrokerError::NotReady { what: format!("the subscription of share group {}", quoted(group)) }
    }
}

/// The settings of a group, or the defaults if there is none.
pub(super) fn settings_of(catalogue: &Catalogue, group: &str) -> ShareSettings {
    ShareSettings::of(catalogue.share_groups().get(group).map_or(&[].into(), |group| &group.settings))
}

/// The queues of `group` for a channel name, if workers may use them.
pub(super) fn active(catalogue: &Catalogue, group: &str, channel: &str) -> Option<QueueId> {
    let subscription = catalogue.share_groups().get(group)?.channels.get(channel)?;
    subscription.is_active.then_some(subscription.queue)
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
    let reason = format!(
        "acknowledged ranges must not be empty or overlap, and have at most {QUEUE_RECORDS_PER_REQUEST_MAX} offsets"
    );
    Err(BrokerError::InvalidRequest { reason })
}
