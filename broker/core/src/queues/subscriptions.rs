//! A share group needs a queue in every log of a channel, and these logs have different leaders. The share
//! group's *coordinator*, the node that answers its requests, asks these leaders to open the queues. This
//! module has both sides of that. It also has the leader's side of describing, resetting and restoring a
//! queue.
//!
//! A subscription becomes active only after every log of its channel has a queue, except for logs whose raft
//! group has lost all replicas. Only then may workers lock records. Each step can be repeated, so the next
//! request completes what a failed request has left undone.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use tidelog_consensus::core::ProposeError;
use tidelog_engine::log::LogReader;
use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{
    Answer, EventKind, Isolation, OffsetSpec, QueueAnswer, QueueStart, QueueStep, TypedRequest, typed,
};
use tidelog_state::cluster::events::quoted;
use tidelog_state::command::{Command, LOGS_PER_ENTRY_MAX, MetaCommand, Owner};
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::Outcome;
use tidelog_state::queues::{
    Progress, Queue, QueueChange, QueueCommand, QueueKey, QueueOpening, QueueRefusal, ShareChange, goal_sum,
};
use tidelog_wire::fields::Field as _;
use tidelog_wire::ids::{GroupId, LogId, Offset, QueueId, TimestampMs};
use tidelog_wire::lengths::wide;

use super::requests::{active, settings_of, tenant_of};
use super::settings::{ShareSettings, Start};
use super::{QueueLocation, WorkQueues};
use crate::error::{BrokerError, invalid_request, not_ready};
use crate::fairness::Share;
use crate::place::{self, read_barrier};

impl WorkQueues<'_> {
    /// Gives the share group a queue for each log of the name `channel`, now and later, unless it has them.
    ///
    /// Without `starts`, the queues of existing logs begin where the share group's settings say. With them,
    /// the logs that they do not name begin at their first record. So do all logs with `retention.finished`,
    /// which would remove what a queue has skipped.
    pub async fn subscribe(
        self,
        group: &str,
        channel: &str,
        starts: Vec<(LogId, Offset)>,
    ) -> Result<(), BrokerError> {
        self.subscribe_for(group, channel, starts, None).await
    }

    /// As [`WorkQueues::subscribe`]. A new subscription gets the `restored` tenant instead of this client.
    pub(super) async fn subscribe_for(
        self,
        group: &str,
        channel: &str,
        starts: Vec<(LogId, Offset)>,
        restored: Option<Owner>,
    ) -> Result<(), BrokerError> {
        if restored.is_some() {
            self.context.check_cluster(Operation::Alter)?;
        }

        self.coordinate(Operation::Read, group)?;
        self.context.check_channel(Operation::Read, channel)?;
        let before = self.current_catalogue().await?;
        if active(&before, group, channel).is_some() {
            return Ok(());
        }

        let mut checked = settings_of(&before, group);
        // A restore has `starts`, and its channel with delays may be newer than the subscription that it copies.
        checked.orders_by_key &= starts.is_empty();
        check_channel(&before, &checked, channel)?;
        if !before.share_groups().has_subscribed(group) {
            self.check_no_consumers(group).await?;
        }

        let shares = (self.admit_group(&before, group)?, self.admit_subscription(&before, channel)?);
        let own = self.context.limited_client().map_or_else(|| Owner::of_share_group(group), Owner::of);
        let tenant = restored.unwrap_or(own);
        let catalogue =
            self.change(group, ShareChange::Subscribe { channel: channel.to_owned(), tenant }).await?;
        drop(shares);

        let deleted = || not_ready!("share group {}, which was just deleted,", quoted(group));
        let queue = catalogue
            .share_groups()
            .get(group)
            .and_then(|found| found.channels.get(channel))
            .ok_or_else(deleted)?
            .queue;

        let settings = settings_of(&catalogue, group);
        let starts = BTreeMap::from_iter(starts);
        let removes =
            catalogue.channel(channel).is_some_and(|found| catalogue.settings(found).removes_finished());
        let position = match settings.start {
            _ if removes || !starts.is_empty() => OffsetSpec::Earliest,
            Start::Earliest => OffsetSpec::Earliest,
            Start::Latest if settings.isolation == Isolation::Committed => OffsetSpec::Stable,
            Start::Latest => OffsetSpec::Latest,
            Start::Ago(ms) => OffsetSpec::Time(TimestampMs(
                self.context.open()?.append_time().get().saturating_sub(ms).max(0),
            )),
        };

        let logs = place::live(&catalogue, channel).into_iter().flat_map(|found| found.logs());
        let logs = logs.filter(|(_, stored_by)| !catalogue.is_group_lost(*stored_by));
        let start = |log| {
            starts.get(&log).map_or(QueueStart::Position(position), |offset| QueueStart::Offset(*offset))
        };
        let opens = logs.map(|(log, stored_by)| (stored_by, (log, start(log))));
        self.at_leaders(opens, |stored_by, starts| typed::open_queue(queue, stored_by, starts))
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        self.activate(group, channel, queue).await
    }

    /// The last step of a subscription. An unknown outcome gets an audit event too, because the retry may
    /// find nothing left to do.
    async fn activate(self, group: &str, channel: &str, queue: QueueId) -> Result<(), BrokerError> {
        let changed = self.change(group, ShareChange::Activate { channel: channel.to_owned(), queue }).await;
        let verb = match &changed {
            Ok(_) => "subscribed",
            Err(BrokerError::Propose(ProposeError::MayHaveCommitted { .. })) => "may have subscribed",
            Err(error) => return Err(error.clone()),
        };
        let text = format!("{verb} share group {} to channel {}", quoted(group), quoted(channel));
        self.context.record_for_reading(EventKind::Group, text).await;
        changed.map(drop)
    }

    async fn check_no_consumers(self, group: &str) -> Result<(), BrokerError> {
        match self.shared.own().consumer_groups().describe(group).await {
            Ok(None) => Ok(()),
            Ok(Some(_)) => Err(BrokerError::ConsumerGroupExists { name: group.to_owned() }),
            Err(_) => Err(not_ready!("the coordinator of share group {}", quoted(group))),
        }
    }

    /// Checks that the client has a share for the share group, if that is new. Keep the result until it is
    /// stored.
    pub(super) fn admit_group(self, catalogue: &Catalogue, name: &str) -> Result<Option<Share>, BrokerError> {
        let all = catalogue.share_groups();
        let budget = &self.shared.table.groups;
        let amount = all.get(name).is_none().into();
        let sizes = all.iter().map(|(name, _)| (name, 1));
        let admitted = self.context.admit_stored(
            budget,
            Operation::Read,
            ResourceKind::ConsumerGroup,
            amount,
            wide(all.iter().len()),
            sizes,
        );
        admitted.map_err(|_| over_share("share groups"))
    }

    /// A subscription counts for each partition of its channel.
    pub(super) fn admit_subscription(
        self,
        catalogue: &Catalogue,
        channel: &str,
    ) -> Result<Option<Share>, BrokerError> {
        let queues = |name: &str| catalogue.channel(name).map_or(1, |found| u64::from(found.partitions()));
        let sizes = catalogue
            .share_groups()
            .iter()
            .map(|(name, group)| (name, group.channels.keys().map(|name| queues(name)).sum()));
        let budget = &self.shared.table.subscriptions;
        let at_most = u64::from(u32::MAX);
        self.context
            .admit_stored(
                budget,
                Operation::Read,
                ResourceKind::ConsumerGroup,
                queues(channel),
                at_most,
                sizes,
            )
            .map_err(|_| over_share("queues"))
    }

    /// The catalogue with all changes from before the call.
    pub(super) async fn current_catalogue(self) -> Result<Arc<Catalogue>, BrokerError> {
        if !self.context.catch_up_catalogue().await {
            return Err(not_ready!("the list of share groups, which needs a majority,"));
        }
        Ok(self.context.open()?.catalogue())
    }

    /// Changes a share group in the catalogue, and returns the catalogue with the change.
    pub(super) async fn change(
        self,
        group: &str,
        change: ShareChange,
    ) -> Result<Arc<Catalogue>, BrokerError> {
        self.context
            .change_catalogue(MetaCommand::ChangeShareGroup { name: group.to_owned(), change })
            .await?;
        let unknown = |_| ProposeError::MayHaveCommitted { group: GroupId::META }.into();
        self.current_catalogue().await.map_err(unknown)
    }

    /// Sends the leader of each raft group a `request` with its items, as this node itself. Returns their answers.
    pub(super) async fn at_leaders<T, A>(
        self,
        items: impl Iterator<Item = (GroupId, T)>,
        request: impl Fn(GroupId, Vec<T>) -> TypedRequest<A>,
    ) -> Vec<Result<A, BrokerError>> {
        let mut by_group: BTreeMap<GroupId, Vec<T>> = BTreeMap::new();
        items.for_each(|(group, item)| by_group.entry(group).or_default().push(item));

        let send = |request, payload| self.shared.cluster.call(request, payload);
        let calls: Vec<_> =
            by_group.into_iter().map(|(stored_by, items)| request(stored_by, items).call(send)).collect();
        join_all(calls).await.into_iter().map(|answer| answer.map_err(BrokerError::Forwarded)).collect()
    }

    /// Takes a step of a coordinator in the raft group `stored_by`, which this node must lead.
    pub(super) async fn manage(
        self,
        queue: QueueId,
        stored_by: GroupId,
        step: QueueStep,
    ) -> Result<Answer, BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let handle = self.context.open()?;
        self.context.check_leads(handle, stored_by)?;
        read_barrier(handle, stored_by, self.context.limits().request).await?;

        let catalogue = self.current_catalogue().await?;
        let only_checks = matches!(step, QueueStep::CheckReset(_));
        let (wanted, replaces) = match step {
            QueueStep::Describe(logs) => {
                let infos = logs.into_iter().take(LOGS_PER_ENTRY_MAX);
                let infos = infos.filter_map(|log| {
                    self.queue_info(handle, &catalogue, QueueKey { log, queue }, stored_by)
                });
                return Ok(Answer::Queues(QueueAnswer::States(
                    self.with_oldest(handle, infos.collect()).await,
                )));
            }
            QueueStep::Open(starts) => (starts, false),
            // Nothing waits from here to the proposal. So it comes before the entry that lets workers take records.
            QueueStep::Copy(starts) => {
                let copied = starts.into_iter().filter(|(log, _)| catalogue.takes_copied_offsets(*log));
                (copied.map(|(log, at)| (log, QueueStart::Offset(at))).collect(), true)
            }
            QueueStep::Reset(starts) | QueueStep::CheckReset(starts) => {
                (starts.into_iter().map(|(log, at)| (log, QueueStart::Offset(at))).collect(), true)
            }
        };

        if wanted.len() > LOGS_PER_ENTRY_MAX {
            return Err(invalid_request!("more than {LOGS_PER_ENTRY_MAX} logs"));
        }

        let mut starts = Vec::with_capacity(wanted.len());
        for (log, start) in wanted {
            if place::current_group(handle, &catalogue, log)? != stored_by {
                if place::group_since(handle, stored_by, log) != stored_by {
                    return Err(not_ready!("{log:#}, which has moved to another raft group,"));
                }
                return Err(invalid_request!("raft group {stored_by} does not have {log:#}"));
            }

            let not_open = || not_ready!("{log:#}");
            let first = handle.log_start(log).ok_or_else(not_open)?;
            let unseen = match start {
                QueueStart::Position(at) => first..self.records().offset_at(log, at, true).await?,
                QueueStart::Offset(offset) => offset.max(first)..offset.max(first),
            };
            let goal = handle.compaction_goal(log).unwrap_or_default();

            if replaces {
                let key = QueueKey { log, queue };
                let intact_from = first.max(goal.keys);
                let check = |old: &Queue| check_reset(old, log, unseen.end, intact_from);
                let checked = handle
                    .readers()
                    .read_queues(stored_by, log, |queues| queues.all().get(&key).map_or(Ok(()), check));
                checked.ok_or_else(not_open)??;
            }

            let reached = reached(&handle.reader(log).ok_or_else(not_open)?, goal);
            starts.push((log, QueueOpening { unseen, goal_sum: goal_sum(reached) }));
        }

        if only_checks {
            return Ok(Answer::Done);
        }

        let owner = catalogue.share_groups().owner(queue);
        let time = handle.append_time();
        let filter = owner.and_then(|(_, group)| ShareSettings::of(&group.settings).filter);
        let command = Command::Queues(QueueCommand::Open { queue, starts, replaces, time, filter });
        match handle.submit(stored_by, command, self.context.limits().request).await? {
            Outcome::QueuesChanged { .. } => Ok(Answer::Done),
            outcome => Err(BrokerError::of_refusal(&outcome)),
        }
    }

    /// Replaces the queue of `group` in a log that this node leads by an `encoded` [`QueueChange`] that makes a whole one.
    /// Returns `false`, and changes nothing, if a worker or an operator has used the queue.
    pub(super) async fn restore(self, group: &str, log: LogId, encoded: &[u8]) -> Result<bool, BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let handle = self.context.open()?;
        let catalogue = self.current_catalogue().await?;
        let QueueLocation { key, group: stored_by } = self.locate(group, log)?;
        let invalid = |error| invalid_request!("the queue cannot be decoded: {error}");
        let mut change = Box::new(QueueChange::from_bytes(encoded).map_err(invalid)?);
        let Progress { next, accepted, discarded, removed, skipped, filtered, given_up, .. } =
            change.progress;

        if accepted.max(discarded).max(removed).max(skipped).max(filtered) > next.get()
            || i64::try_from(given_up).is_err()
        {
            return Err(invalid_request!("the queue counts more records than it has reached"));
        }

        change.progress.tenant = tenant_of(&catalogue, key);
        for report in change.reports.values_mut() {
            *report = super::letters::reports::restored(handle, log, report.clone());
        }

        let command = Command::Queues(QueueCommand::Restore { key, change });
        match handle.submit(stored_by, command, self.context.limits().request).await? {
            Outcome::QueuesChanged { .. } => {
                self.shared.table.wake(group);
                let text = format!(
                    "restored the queue of share group {} in {}",
                    quoted(group),
                    handle.describe_log(log)
                );
                self.context.record_event(EventKind::Group, text).await?;
                Ok(true)
            }
            outcome if outcome == QueueRefusal::InUse.into() => Ok(false),
            outcome => Err(BrokerError::of_refusal(&outcome)),
        }
    }
}

fn over_share(what: &str) -> BrokerError {
    invalid_request!("the client has its share of the {what} of the cluster: delete unused groups")
}

/// The part of `goal` that this replica has carried out. The rest may still remove records that a new queue could deliver.
fn reached(reader: &LogReader, goal: CompactionGoal) -> CompactionGoal {
    let done = reader.compacted();
    let start = reader.start();
    CompactionGoal {
        keys: goal.keys.min(done.keys.max(start)),
        tombstones: goal.tombstones.min(done.tombstones.max(start)),
    }
}

/// Checks that a reset to `start` forgets no job that it cannot deliver again. The log may lack records below `intact_from`.
fn check_reset(queue: &Queue, log: LogId, start: Offset, intact_from: Offset) -> Result<(), BrokerError> {
    let intact_from = intact_from.max(queue.progress.source_lost_to);
    let has_retried = queue.records().range(..intact_from).any(|(_, record)| record.copy.is_some());
    let first_dead = queue.dead_letters.range(start..).next().map(|(offset, _)| *offset);
    let reason = if has_retried {
        format!("a reset would drop retried records that {log:#} may no longer have: let workers finish them")
    } else if first_dead.is_some_and(|offset| offset < intact_from) {
        format!(
            "a reset would drop dead letters below offset {intact_from}, up to which {log:#} is compacted: retry or \
             discard them first"
        )
    } else {
        return Ok(());
    };
    Err(BrokerError::InvalidRequest { reason })
}

/// Checks that a share group with these settings can subscribe to the name `channel`.
pub(super) fn check_channel(
    catalogue: &Catalogue,
    settings: &ShareSettings,
    channel: &str,
) -> Result<(), BrokerError> {
    let reason = if settings.dead_letters.as_deref() == Some(channel) {
        "it would get the group's own dead letters again and again: use another group for it"
    } else if settings.orders_by_key
        && catalogue.channel(channel).is_some_and(|found| found.settings.delays())
    {
        "delayed records cannot keep the order of their keys: set `share.order` to `none`"
    } else {
        return Ok(());
    };
    Err(invalid_request!("the share group cannot work on channel `{channel}`, because {reason}"))
}
