//! Operators need to configure, list, describe, reset and delete share groups. This module answers these
//! requests. It also passes the other native requests about queues to their modules.
//!
//! Describing, resetting and deleting depend on the members, so only the share group's *coordinator* answers
//! them: the node that gets the heartbeats of the members. Any node can configure and list share groups.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::ListedGroup;
use tidelog_messages::protocol::{
    Acknowledgements, Answer, ConsumerMemberInfo, EventKind, QueueAnswer, QueueInfo, QueueRequest, Retry,
    SettingInfo, ShareGroupInfo, ShareGroupSummary, as_cause, typed,
};
use tidelog_state::channels::settings::Settings;
use tidelog_state::cluster::events::{listed, quoted};
use tidelog_state::command::Owner;
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::ShareChange;
use tidelog_wire::ids::{Generation, GroupId, LogId, Offset};

use super::WorkQueues;
use super::requests::{active, queue_of, settings_of};
use super::settings::{self, COPIES, DEAD_LETTERS, PRINCIPAL, ShareSettings};
use super::subscriptions::check_channel;
use super::workers::Worker;
use crate::error::{BrokerError, invalid_request, not_ready};
use crate::place;

/// The new starts of queues by channel, each with the raft group of its log.
type Starts = BTreeMap<Generation, Vec<(GroupId, (LogId, Offset))>>;

impl<'a> WorkQueues<'a> {
    /// Answers a request of the native protocol. The takes of clients use [`WorkQueues::take_native`] instead.
    pub fn answer(self, request: QueueRequest, payload: Bytes) -> BoxFuture<'a, Result<Answer, BrokerError>> {
        // On the heap, because some requests cause others.
        Box::pin(self.dispatch(request, payload))
    }

    async fn dispatch(self, request: QueueRequest, payload: Bytes) -> Result<Answer, BrokerError> {
        let done = |()| Answer::Done;
        Ok(Answer::Queues(match request {
            QueueRequest::Configure { group, set, reset, only_new } => {
                let reset = reset.into_iter().map(|name| (name, None));
                let changes = reset.chain(set.into_iter().map(|(name, value)| (name, Some(value))));
                return self.configure(&group, changes.collect(), only_new).await.map(done);
            }
            QueueRequest::Subscribe { group, channel, starts, tenant } => {
                return self.subscribe_for(&group, &channel, starts, tenant.map(Owner)).await.map(done);
            }
            QueueRequest::Acknowledge { group, records, report } => {
                let Acknowledgements { log, holder, ranges } = records;
                let worker = Worker::with_token(holder);
                return self.acknowledge(&group, &worker, log, ranges, report).await.map(done);
            }
            QueueRequest::Reset { group, starts } => return self.reset(&group, starts).await.map(done),
            QueueRequest::Delete { group, channel } => {
                return self.delete(&group, channel.as_deref()).await.map(|_| Answer::Done);
            }
            QueueRequest::List => QueueAnswer::Listed(self.list().await?),
            QueueRequest::Describe { group } => {
                QueueAnswer::Described(self.describe(&group).await?.map(Box::new))
            }
            QueueRequest::Settle { group, log, offsets, action } => {
                QueueAnswer::Settled(self.settle(&group, log, offsets, action).await?)
            }
            QueueRequest::DeadLetters { group, log, from, count, with_reports } => {
                QueueAnswer::DeadLetters(self.dead_letters(&group, log, from, count, with_reports).await?)
            }
            QueueRequest::Manage { queue, stored_by, step } => {
                return self.manage(queue, stored_by, step).await;
            }
            QueueRequest::Restore { group, log } => {
                QueueAnswer::Restored(self.restore(&group, log, &payload).await?)
            }
            QueueRequest::Relink { group, log, copies } => {
                QueueAnswer::Relinked(self.relink(&group, log, copies).await?)
            }
            QueueRequest::WriteLetters { log, frees_space, exceeds_limit } => {
                let written = self.records().write_letters(log, payload, frees_space, exceeds_limit).await;
                return written.map(Answer::from);
            }
            QueueRequest::ReadLetters { log, offsets, with_records } => {
                QueueAnswer::Letters(self.stored_letters(log, offsets, with_records).await?)
            }
            QueueRequest::CheckLetters { log, known, offsets } => {
                self.check_letters(log, known, offsets).await?
            }
            QueueRequest::Reserve(reservation) => QueueAnswer::Reserved(self.note_reservation(&reservation)?),
            QueueRequest::Take(request) => self.take_forwarded(request).await?,
        }))
    }

    /// All settings of a share group as this node knows them, also before it exists.
    pub fn settings(self, group: &str) -> Result<Vec<SettingInfo>, BrokerError> {
        self.check_group(Operation::DescribeConfigs, group)?;
        Ok(settings::describe(&stored_settings(&self.context.open()?.catalogue(), group)))
    }

    /// Checks what [`WorkQueues::configure`] would change. To decide where dead letters go, the client needs
    /// `read` on all channels of the share group, and `write` on the target.
    pub async fn check_settings(
        self,
        group: &str,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Result<(), BrokerError> {
        self.check_group(Operation::AlterConfigs, group)?;
        changes.iter().try_for_each(|(name, value)| settings::check(name, value.as_deref()))?;
        let catalogue = self.current_catalogue().await?;
        let mut after = stored_settings(&catalogue, group);
        after.retain(|name, _| !changes.contains_key(name));
        after.extend(changes.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))));

        let mut settings = ShareSettings::of(&after);
        Box::pin(self.check_old_target(&catalogue, group, settings.dead_letters.as_deref())).await?;
        let mut channels =
            catalogue.share_groups().get(group).into_iter().flat_map(|found| found.channels.keys());
        let old_target = settings_of(&catalogue, group).dead_letters;

        if moves_letters(changes) && (old_target.is_some() || settings.dead_letters.is_some()) {
            settings
                .dead_letters
                .iter()
                .try_for_each(|target| self.context.check_channel(Operation::Write, target))?;
            channels.clone().try_for_each(|channel| self.context.check_channel(Operation::Read, channel))?;
            if let Some(target) =
                settings.dead_letters.as_ref().filter(|_| self.named_principal(changes).is_none())
            {
                let reads = channels.clone().map(|channel| (Operation::Read, channel));
                self.check_unattended(reads.chain([(Operation::Write, target)]))?;
            }
        }

        let new_target = settings.dead_letters.as_ref().filter(|new| old_target.as_ref() != Some(*new));
        new_target.into_iter().try_for_each(|target| self.check_new_target(&catalogue, target))?;
        // A channel with delays may be newer than the order. That must not stand in the way of other changes.
        settings.orders_by_key &= changes.contains_key("share.order");
        channels.try_for_each(|channel| check_channel(&catalogue, &settings, channel))
    }

    /// The principal for whom an administrator lets the nodes write the letters.
    fn named_principal(self, changes: &BTreeMap<String, Option<String>>) -> Option<String> {
        let is_administrator = self.context.may(Operation::Alter, ResourceKind::Cluster, "");
        changes.get(PRINCIPAL).cloned().flatten().filter(|name| is_administrator && !name.is_empty())
    }

    /// The nodes write letters without the client's token and connection. It learns now if they would have to wait for ever.
    fn check_unattended<'b>(
        self,
        mut needed: impl Iterator<Item = (Operation, &'b String)>,
    ) -> Result<(), BrokerError> {
        let Some(client) = self.context.limited_client() else { return Ok(()) };
        let actor = self.context.for_caller(Some(client.clone()), None, None);
        let Some((operation, channel)) =
            needed.find(|(operation, name)| !actor.may_unattended(*operation, name))
        else {
            return Ok(());
        };
        Err(invalid_request!(
            "whether {client} may {} channel `{channel}` depends on its roles or its address, which the nodes do not know when \
             they write dead letters: let an administrator set `{PRINCIPAL}` to a role or a user that may",
            operation.name()
        ))
    }

    /// A dead-letter channel keeps its finished records. So only a client that could cause that in another way may choose one
    /// with `retention.finished`. A missing channel would get the defaults for its name.
    fn check_new_target(self, catalogue: &Catalogue, target: &str) -> Result<(), BrokerError> {
        let none = Settings::default();
        let own = place::live(catalogue, target).map_or(&none, |found| &found.settings);
        let may_choose_settings = self.context.may(Operation::AlterConfigs, ResourceKind::Channel, target)
            || self.context.may_create(target);
        if may_choose_settings || !catalogue.settings_with(target, own).removes_finished() {
            return Ok(());
        }
        self.context.check_channel(Operation::Read, target)
    }

    /// `retention.finished` spares a channel only while it is a dead-letter channel. So it must stay one while it may have
    /// the only copy of a job.
    async fn check_old_target(
        self,
        catalogue: &Catalogue,
        group: &str,
        new: Option<&str>,
    ) -> Result<(), BrokerError> {
        let old = settings_of(catalogue, group).dead_letters.filter(|old| new != Some(old.as_str()));
        let old = old.and_then(|old| catalogue.channel(&old));
        let Some(old) = old.filter(|old| old.is_live() && catalogue.settings(old).removes_finished()) else {
            return Ok(());
        };
        let names: Vec<String> = catalogue
            .share_groups()
            .get(group)
            .iter()
            .flat_map(|found| found.channels.keys().cloned())
            .collect();

        let (queues, unknown) = self.states(catalogue, group, logs_of(catalogue, &names)).await;
        // A retried record may be read from its letter, and the letter of a dead one may be on its way.
        let may_need_letters =
            |queue: &QueueInfo| [queue.dead_letters, queue.locked, queue.waiting, queue.dead] != [0; 4];
        if unknown.is_empty() && !queues.iter().any(may_need_letters) {
            return Ok(());
        }

        Err(invalid_request!(
            "channel `{}` may have the only copies of jobs, and `retention.finished` could remove them after this change: \
                 set `retention.finished=false` on that channel, or repeat this when the group has no dead letters and no \
                 locked, waiting or dead records",
            old.name
        ))
    }

    /// Sets settings of a share group, or with `None` resets them. With `only_new`, an existing group stays
    /// as it is, and then the permission to read it is enough.
    ///
    /// After a change of where dead letters go, they are written for this client. Only an administrator can
    /// name another principal.
    pub async fn configure(
        self,
        group: &str,
        changes: BTreeMap<String, Option<String>>,
        only_new: bool,
    ) -> Result<(), BrokerError> {
        if only_new {
            self.check_group(Operation::Read, group)?;
            if self.current_catalogue().await?.share_groups().get(group).is_some() {
                return Ok(());
            }
        }
        self.check_settings(group, &changes).await?;
        self.store_settings(group, changes, only_new).await
    }

    /// As [`WorkQueues::configure`], for changes that the client may make.
    pub(super) async fn store_settings(
        self,
        group: &str,
        mut changes: BTreeMap<String, Option<String>>,
        only_new: bool,
    ) -> Result<(), BrokerError> {
        if !only_new {
            self.context.admit_changes(1).await?;
        }

        let before = self.context.open()?.catalogue();
        let _share = self.admit_group(&before, group)?;
        if moves_letters(&changes) {
            let principal = self.named_principal(&changes).or_else(|| self.context.actor());
            // A batch for the old channel may still wait, and needs a principal.
            let had_target = settings_of(&before, group).dead_letters.is_some();
            let keeps_target = changes
                .get(DEAD_LETTERS)
                .is_none_or(|name| name.as_ref().is_some_and(|name| !name.is_empty()));
            changes.insert(PRINCIPAL.to_owned(), principal.filter(|_| keeps_target || had_target));
        }

        let text = listed(
            changes.iter().map(|(name, value)| format!("{name}={}", value.as_deref().unwrap_or("(default)"))),
        );
        let after = self.change(group, ShareChange::Configure { changes, only_new }).await?;
        if stored_settings(&before, group) != stored_settings(&after, group) {
            let text = format!("configured share group {}: {text}", quoted(group));
            match only_new {
                true => self.context.record_for_reading(EventKind::Group, text).await,
                false => self.context.record_event(EventKind::Group, text).await?,
            }
        } else if !only_new {
            let text = format!("asked for settings that share group {} had: {text}", quoted(group));
            self.context.record_repetition(EventKind::Group, text).await?;
        }
        Ok(())
    }

    /// The share groups that the client may see, by name.
    pub async fn list(self) -> Result<Vec<ShareGroupSummary>, BrokerError> {
        self.context.check_lists()?;
        let catalogue = self.current_catalogue().await?;
        let visible =
            catalogue.share_groups().iter().filter(|(name, _)| self.consumer_groups().may_see(name));
        Ok(visible
            .map(|(name, _)| ShareGroupSummary {
                name: name.to_owned(),
                channels: self.visible_channels(&catalogue, name),
            })
            .collect())
    }

    /// The share groups that have ever subscribed, that this node coordinates and the client may see. Kafka's
    /// tools ask every node.
    pub fn coordinated(self) -> Result<Vec<ListedGroup>, BrokerError> {
        self.context.check_lists()?;
        let handle = self.context.open()?;
        let catalogue = handle.catalogue();
        let here = Some(self.context.node());
        let is_listed = |name: &&str| {
            catalogue.share_groups().has_subscribed(name)
                && catalogue.coordinator_group(name).is_some_and(|group| handle.leader(group) == here)
                && self.consumer_groups().may_see(name)
        };
        let group = |name: &str| ListedGroup {
            group_id: name.to_owned(),
            protocol_type: "share".to_owned(),
            group_state: if self.shared.members.count(name) > 0 { "Stable" } else { "Empty" }.to_owned(),
            group_type: "Share".to_owned(),
        };
        Ok(catalogue.share_groups().iter().map(|(name, _)| name).filter(is_listed).map(group).collect())
    }

    /// Whether a share group that has ever subscribed has this name, as far as this node knows. `false` without a permission to see it.
    #[must_use]
    pub fn exists(self, group: &str) -> bool {
        self.context.may(Operation::Describe, ResourceKind::ConsumerGroup, group)
            && self
                .context
                .attached()
                .is_ok_and(|handle| handle.catalogue().share_groups().has_subscribed(group))
    }

    /// The subscribed names that the client may see.
    fn visible_channels(self, catalogue: &Catalogue, group: &str) -> Vec<String> {
        let names = catalogue.share_groups().get(group).into_iter().flat_map(|found| found.channels.keys());
        names.filter(|name| self.may_see_channel(name)).cloned().collect()
    }

    /// Describes a share group with its queues. `None` if there is no such group.
    pub async fn describe(self, group: &str) -> Result<Option<ShareGroupInfo>, BrokerError> {
        self.coordinate(Operation::Describe, group)?;
        let catalogue = self.current_catalogue().await?;
        if catalogue.share_groups().get(group).is_none() {
            return Ok(None);
        }

        let members = self.await_members(group).await?.into_iter().map(|(member, _)| ConsumerMemberInfo {
            id: member.member_id,
            instance: None,
            client: member.client_id,
            host: member.client_host.trim_start_matches('/').to_owned(),
        });

        let members = members.collect();
        let channels = self.visible_channels(&catalogue, group);
        let (queues, unknown) = self.states(&catalogue, group, logs_of(&catalogue, &channels)).await;
        let settings = match self.settings(group) {
            Err(BrokerError::Denied { .. }) => Vec::new(),
            settings => settings?,
        };
        Ok(Some(ShareGroupInfo { channels, settings, members, queues, unknown }))
    }

    /// The states of the share group's queues in `logs`, and the logs whose leaders have not told them.
    async fn states(
        self,
        catalogue: &Catalogue,
        group: &str,
        mut logs: BTreeSet<LogId>,
    ) -> (Vec<QueueInfo>, Vec<LogId>) {
        logs.retain(|log| queue_of(catalogue, group, *log).is_ok());
        let all = Vec::from_iter(logs.iter().copied());
        let mut queues = Vec::new();
        let asking = all.chunk_by(|one, next| one.generation == next.generation).filter_map(|logs| {
            let queue = queue_of(catalogue, group, *logs.first()?).ok()?;
            let placed: Vec<_> =
                logs.iter().filter_map(|log| Some((place::group_of(catalogue, *log).ok()?, *log))).collect();
            Some(self.at_leaders(placed.into_iter(), move |stored_by, logs| {
                typed::queue_states(queue, stored_by, logs)
            }))
        });

        let answers = futures_util::future::join_all(asking.collect::<Vec<_>>()).await;
        for found in answers.into_iter().flatten().flatten() {
            queues.extend(found.into_iter().filter(|queue| logs.remove(&queue.log)));
        }
        queues.sort_unstable_by_key(|queue| queue.log);
        (queues, logs.into_iter().collect())
    }

    /// Fails if the share group has members, or locked or dead records in `logs`. Returns its queues there.
    async fn check_unused(
        self,
        catalogue: &Catalogue,
        group: &str,
        logs: BTreeSet<LogId>,
    ) -> Result<Vec<QueueInfo>, BrokerError> {
        let has_members = catalogue.share_groups().has_subscribed(group) && !self.members(group)?.is_empty();
        let (queues, mut unknown) = self.states(catalogue, group, logs).await;
        if has_members || queues.iter().any(|queue| queue.locked + queue.dead > 0) {
            return Err(BrokerError::QueuesInUse { group: group.to_owned() });
        }
        unknown.retain(|log| {
            place::group_of(catalogue, *log).is_ok_and(|stored_by| !catalogue.is_group_lost(stored_by))
        });
        unknown.first().map_or(Ok(queues), |log| Err(not_ready!("the queue of {log:#}")))
    }

    /// Whether a reset to `start` would forget a dead letter.
    async fn forgets_dead_letters(self, group: &str, log: LogId, start: Offset) -> Result<bool, BrokerError> {
        let found = self.shared.ask(typed::dead_letters(group, log, start, 1, false)).await?;
        Ok(!found.is_empty())
    }

    /// Lets queues begin again at these offsets, or at the nearest ones in their logs. Subscribes the share
    /// group where necessary. To forget dead letters, the client needs `delete` on the group.
    ///
    /// The queues are in several raft groups, so a reset is not atomic. It checks all queues before it changes one. A
    /// failure after a change is [`BrokerError::PartlyReset`]. After any other error, no queue is reset.
    pub async fn reset(self, group: &str, starts: Vec<(LogId, Offset)>) -> Result<(), BrokerError> {
        self.coordinate(Operation::Read, group)?;
        let catalogue = self.current_catalogue().await?;
        let starts = BTreeMap::from_iter(starts);
        let mut by_channel = Starts::new();
        for (&log, &start) in &starts {
            self.context.check_log(Operation::Read, log)?;
            by_channel
                .entry(log.generation)
                .or_default()
                .push((place::group_of(&catalogue, log)?, (log, start)));
        }

        let mut forgetting = BTreeSet::new();
        for QueueInfo { log, dead_letters, .. } in
            self.check_unused(&catalogue, group, starts.keys().copied().collect()).await?
        {
            let start = starts.get(&log).copied().unwrap_or_default();
            if dead_letters > 0 && self.forgets_dead_letters(group, log, start).await? {
                self.check_group(Operation::Delete, group)?;
                forgetting.insert(log.generation);
            }
        }

        for (&generation, starts) in &by_channel {
            let name = catalogue.name_of(generation).unwrap_or_default();
            if let Some(queue) = active(&catalogue, group, name) {
                let check = |stored_by, starts| typed::check_queue_reset(queue, stored_by, starts);
                let answers = self.at_leaders(starts.iter().copied(), check).await;
                answers.into_iter().collect::<Result<(), _>>()?;
            } else {
                check_channel(&catalogue, &settings_of(&catalogue, group), name)?;
            }
        }

        self.context.admit_changes(by_channel.len()).await?;
        let mut is_changed = false;
        let applied =
            Box::pin(self.apply_reset(&catalogue, group, by_channel, &forgetting, &mut is_changed)).await;
        match applied {
            Err(cause) if is_changed => {
                Err(BrokerError::PartlyReset { group: group.to_owned(), cause: as_cause(&cause.to_string()) })
            }
            applied => applied,
        }
    }

    /// Carries out a checked reset, which forgets dead letters in the channels `forgetting`. Sets `is_changed` once a
    /// queue may be new or reset.
    async fn apply_reset(
        self,
        catalogue: &Catalogue,
        group: &str,
        by_channel: Starts,
        forgetting: &BTreeSet<Generation>,
        is_changed: &mut bool,
    ) -> Result<(), BrokerError> {
        // Subscriptions come first, because a limit may refuse one.
        for &generation in by_channel.keys() {
            let name = catalogue.name_of(generation).unwrap_or_default();
            if active(catalogue, group, name).is_none() {
                self.subscribe(group, name, Vec::new()).await?;
                *is_changed = true;
            }
        }
        for (generation, starts) in by_channel {
            let (name, Some((_, (first, _)))) =
                (catalogue.name_of(generation).unwrap_or_default(), starts.first())
            else {
                continue;
            };
            let queue = queue_of(&self.context.open()?.catalogue(), group, *first)?;
            let moves = listed(
                starts.iter().map(|(_, (log, offset))| format!("{name}/{} to {offset}", log.partition)),
            );
            let reset = |stored_by, starts| typed::reset_queue(queue, stored_by, starts);
            let answers = self.at_leaders(starts.into_iter(), reset).await;

            if answers.iter().any(may_have_changed) {
                *is_changed = true;
                let verb = if answers.iter().all(Result::is_ok) { "reset" } else { "may have reset" };
                let forgotten = if forgetting.contains(&generation) {
                    "; it forgot its dead letters from there on"
                } else {
                    ""
                };
                self.context
                    .record_event(
                        EventKind::Group,
                        format!("{verb} share group {}: {moves}{forgotten}", quoted(group)),
                    )
                    .await?;
            }
            answers.into_iter().try_for_each(|answer| answer.map(drop))?;
        }
        Ok(())
    }

    /// Deletes the share group's queues for one channel name, or the whole group. Returns whether there was
    /// anything to delete.
    pub async fn delete(self, group: &str, channel: Option<&str>) -> Result<bool, BrokerError> {
        self.coordinate(Operation::Delete, group)?;
        channel.into_iter().try_for_each(|name| self.context.check_channel(Operation::Read, name))?;
        let catalogue = self.current_catalogue().await?;
        let part =
            channel.map(|name| format!("the queues for channel {} of ", quoted(name))).unwrap_or_default();
        let nothing_left = || {
            let text = format!("asked to delete {part}share group {}, but found nothing", quoted(group));
            self.context.record_repetition(EventKind::Group, text)
        };
        let Some(found) = catalogue.share_groups().get(group) else {
            return nothing_left().await.map(|()| false);
        };
        let chosen = found.channels.iter().filter(|(name, _)| channel.is_none_or(|channel| channel == *name));
        let (names, queues): (Vec<_>, Vec<_>) =
            chosen.map(|(name, subscription)| (name.clone(), subscription.queue)).unzip();

        if channel.is_some() && queues.is_empty() {
            return nothing_left().await.map(|()| false);
        }

        self.check_unused(&catalogue, group, logs_of(&catalogue, &names)).await?;
        self.context.admit_changes(1).await?;
        self.change(group, ShareChange::Delete { queues, with_group: channel.is_none() }).await?;
        self.context
            .record_event(EventKind::Group, format!("deleted {part}share group {}", quoted(group)))
            .await?;
        Ok(true)
    }
}

fn may_have_changed(answer: &Result<(), BrokerError>) -> bool {
    answer.as_ref().err().is_none_or(|error| error.reply().retry == Retry::MayHaveCommitted)
}

fn moves_letters(changes: &BTreeMap<String, Option<String>>) -> bool {
    [DEAD_LETTERS, COPIES, PRINCIPAL].into_iter().any(|name| changes.contains_key(name))
}

fn stored_settings(catalogue: &Catalogue, group: &str) -> BTreeMap<String, String> {
    catalogue.share_groups().get(group).map(|found| found.settings.clone()).unwrap_or_default()
}

fn logs_of(catalogue: &Catalogue, names: &[String]) -> BTreeSet<LogId> {
    let channels =
        names.iter().filter_map(|name| catalogue.channel(name)).filter(|channel| channel.is_live());
    channels.flat_map(|channel| channel.logs().map(|(log, _)| log)).collect()
}
