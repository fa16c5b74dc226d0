//! Copies share groups for an import or a restore: their settings, their subscriptions, and the whole state
//! of each queue.
//!
//! A *queue* is the state of a share group for one log, and a *job* is a record in a queue. A *dead letter* is
//! the notice of a job that was given up. No unfinished job may be skipped or removed, even if workers start
//! early or the command is interrupted. So the steps have this order:
//!
//! 1. A channel with queues is created with `retention.finished` off. That setting removes the records that all
//!    share groups have finished. It would remove the jobs of a share group that is not copied yet.
//! 2. After the records, each share group gets its settings, and subscribes at its first unfinished offsets.
//!    So a worker that comes too early skips nothing. An existing share group or subscription stays as it is.
//! 3. Each queue gets its saved state, unless a worker or an operator has used the queue. So the command can
//!    be repeated. A used queue that is ahead of its source is a failure, because it may have skipped
//!    records. So is a used queue that lacks dead letters.
//! 4. The queues that were here before learn where their dead letters are in the copied dead-letter channels.
//! 5. Once all share groups of a channel are copied, the channel gets the `retention.finished` of its source. A
//!    channel with dead letters gets that setting only once a share group names it as its dead-letter channel,
//!    because only then do the nodes spare the letters.
//!
//! The checkpoints of the raft groups are from different moments, so the saved list of subscriptions (in the
//! catalogue) and a saved queue may disagree. In doubt, a queue begins earlier:
//!
//! | the source has | the copy has |
//! |---|---|
//! | a subscription, active or not, and no queue for a log | a queue that begins at the first record |
//! | a queue of a deleted subscription | no such queue. The other queues of the log keep retention away from the records that its filter has skipped |
//! | a queue of a subscription that is newer than the catalogue | no such queue. The command reports a failure |
//!
//! Not here: what a copy lacks of a queue (`super::saved_queue`), and why a backup has the dead letter of
//! each record that a queue has given up (`tidelog_broker`).

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use tidelog_archive::BackupLog;
use tidelog_messages::protocol::{
    ChannelState, QueueInfo, QueueRequest, RequestError, ShareGroupInfo, typed,
};
use tidelog_state::checkpoint::Positions;
use tidelog_state::command::Owner;
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::{DEAD_LETTERS, Queue, QueueKey};
use tidelog_wire::fields::Field as _;
use tidelog_wire::ids::{Generation, LogId, Offset, Partition, QueueId, TimestampMs};

use super::changes::{change_group, configure, repeated};
use super::channel::{HELD, Template, holds_retention};
use super::letters::{copies_by_group, relink, unprotected, with_earlier_copies};
use super::saved_queue::{FittedQueue, Letters};
use super::target::Copies;
use crate::client::AdminClient;
use crate::concurrently::each;
use crate::error::{OperationError, Result};

/// Share groups that are copied at the same time, and queues of one share group.
const GROUPS_AT_ONCE: usize = 16;
const QUEUES_AT_ONCE: usize = 4;
/// Offsets that fit into one request. Further queues of a channel are opened at their first record.
const STARTS_MAX: usize = 2_048;
/// The offset of a log that cannot exist. With any offset, a subscription begins all other logs at their first record.
const NO_START: (LogId, Offset) =
    (LogId { generation: Generation(0), partition: Partition(0) }, Offset::ZERO);
/// A share group whose subscriptions were all deleted subscribes to this name for a moment. That makes it
/// exist.
const NO_CHANNEL: &str = "tidelog-restore";
/// The setting that names the principal for whom the nodes write dead letters. They set it if a request does not.
const PRINCIPAL: &str = "errors.deadletterqueue.principal";

/// Which share groups to copy, and where to.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Scope {
    /// Also the share groups and subscriptions that belong to no channel.
    pub(crate) is_all: bool,
    /// Whether the source is an earlier state of the same cluster.
    pub(crate) is_own: bool,
}

/// The share groups that were copied.
#[derive(Debug, Default, Serialize)]
pub struct CopiedQueues {
    /// Share groups that have their settings, and skip no unfinished record.
    pub share_groups: usize,
    /// Differences from the source that skip no copied record.
    pub queue_notes: Vec<String>,
    /// Whether a share group with a copied queue has a dead-letter channel.
    #[serde(skip)]
    pub(crate) has_letters: bool,
    /// Whether the first unfinished record of such a queue is no longer in its log.
    #[serde(skip)]
    pub(crate) lacks_unfinished: bool,
}

/// A share group of the source.
#[derive(Debug, Default)]
struct Group {
    settings: BTreeMap<String, String>,
    /// By the names that the channels have here.
    channels: BTreeMap<String, Vec<LogQueue>>,
    /// The tenants of these subscriptions.
    tenants: BTreeMap<String, Owner>,
    /// The channels in which its queues have no space for the skipped records of a deleted share group.
    unheld: BTreeSet<String>,
    /// Whether it has had subscriptions, and has none left.
    is_emptied: bool,
    /// The subscriptions that it had here before this command. `None` if it did not exist.
    existing: Option<Vec<String>>,
}

/// The queue of a copied log.
#[derive(Debug)]
struct LogQueue {
    log: LogId,
    fitted: FittedQueue,
    /// Whether this is no copy, but the log of the source itself.
    is_original: bool,
    /// Whether its source has `retention.finished`.
    removes_finished: bool,
}

/// The result of copying one share group.
#[derive(Debug, Default)]
struct Outcome {
    failures: Vec<String>,
    notes: Vec<String>,
    /// The channels whose records it still needs, although its queues do not show that.
    waits_in: BTreeSet<String>,
}

/// Copies the share groups of the `copies`. Adds to `failures` what it could not do.
pub(super) async fn set_queues(
    client: &AdminClient,
    catalogue: Option<&Catalogue>,
    positions: &[Positions],
    copies: &Copies,
    backed_up: &[BackupLog],
    scope: Scope,
    failures: &mut Vec<String>,
) -> Result<CopiedQueues> {
    let saved: BTreeMap<&QueueKey, &Queue> =
        positions.iter().flat_map(|positions| &positions.queues).collect();
    let is_unknown = |queue| {
        catalogue.is_none_or(|known| !known.has_deleted(queue) && known.share_groups().owner(queue).is_none())
    };
    let of_groups = saved.keys().filter(|key| ***key != QueueKey::of_forgotten(key.log));
    let unknown = of_groups.filter(|key| is_unknown(key.queue)).filter_map(|key| copies.get(&key.log));
    let mut waiting: BTreeSet<String> = unknown.map(|copy| copy.channel.clone()).collect();

    failures.extend(waiting.iter().map(|name| {
        format!("a share group of channel `{name}` that the saved list of share groups does not have")
    }));

    let Some(catalogue) = catalogue else { return Ok(CopiedQueues::default()) };
    let mut here = if scope.is_own { client.call(typed::metadata(None)).await?.channels } else { Vec::new() };
    here.retain(|channel| channel.state == ChannelState::Active);

    let originals = here.iter().map(|channel| channel.generation).collect();
    let all_copies = with_earlier_copies(client, &saved, copies, backed_up).await;
    let letters = Letters { source: catalogue, copies: &all_copies, originals };
    let mut groups = plan(&saved, positions, copies, &letters, scope, client.clock.wall());
    let mut copied = CopiedQueues::of(&groups, catalogue, copies);
    let mut with_letters = copies_by_group(&saved, &letters, &here);
    let mut to_relink = Vec::new();

    // A source without share groups needs no permission for those of this cluster.
    let is_empty = groups.is_empty() && with_letters.is_empty();
    for found in if is_empty { Vec::new() } else { client.call(typed::share_groups()).await? } {
        to_relink.extend(with_letters.remove_entry(&found.name));
        groups.entry(found.name).and_modify(|group| group.set_existing(found.channels));
    }

    let copy = |(name, group): (String, Group)| {
        let client = client.clone();
        async move { Ok::<_, OperationError>(group.copy(&client, &name, scope).await) }
    };
    for outcome in each(groups, GROUPS_AT_ONCE, copy).await? {
        copied.share_groups += usize::from(outcome.failures.is_empty());
        copied.queue_notes.extend(outcome.notes);
        failures.extend(outcome.failures);
        waiting.extend(outcome.waits_in);
    }

    for (name, copies) in to_relink {
        let failed = Box::pin(relink(client, &name, &copies)).await;
        failures.extend(
            failed.unwrap_or_else(|error| vec![format!("the letters of share group {name}: {error}")]),
        );
    }

    let held = copies.iter().filter(|(from, copy)| {
        holds_retention(catalogue, from.generation) && !(scope.is_own && **from == copy.log)
    });
    let held: BTreeMap<_, _> = held.map(|(from, copy)| (&copy.channel, from.generation)).collect();
    let exposed = Box::pin(unprotected(client, catalogue, &saved, &held)).await;

    for (name, generation) in held {
        let is_waiting = waiting.contains(name) || exposed.contains(name);
        match resume_retention(client, name, catalogue, generation, is_waiting).await {
            Ok(true) if exposed.contains(name) => copied.queue_notes.push(format!(
                "channel `{name}` has `retention.finished` off, because it may have the only copies of jobs and is not the \
                 dead-letter channel of their group: set it once it is, or once these jobs are finished or discarded"
            )),
            Ok(true) if is_waiting => copied.queue_notes.push(format!(
                "channel `{name}` has `retention.finished` off until a repetition finds all its share groups and their letters"
            )),
            Ok(_) => {}
            Err(error) => {
                failures.push(format!("the setting `retention.finished` of channel `{name}`: {error}"));
            }
        }
    }
    Ok(copied)
}

/// The share groups to copy, by name.
fn plan(
    saved: &BTreeMap<&QueueKey, &Queue>,
    positions: &[Positions],
    copies: &Copies,
    letters: &Letters<'_>,
    scope: Scope,
    now: TimestampMs,
) -> BTreeMap<String, Group> {
    let catalogue = letters.source;
    let all = catalogue.share_groups();
    let mut groups = BTreeMap::<String, Group>::new();
    for (name, group) in all.iter().filter(|_| scope.is_all) {
        let is_absent = |name: &str| catalogue.channel(name).is_none_or(|channel| !channel.is_live());
        let absent = || group.channels.iter().filter(|(name, _)| is_absent(name));
        let channels = absent().map(|(name, _)| (name.clone(), Vec::new())).collect();
        let tenants = absent().map(|(name, subscription)| (name.clone(), subscription.tenant)).collect();
        let settings = group.settings.clone();
        let is_emptied = group.has_subscribed && group.channels.is_empty();
        groups.insert(name.to_owned(), Group { settings, channels, tenants, is_emptied, ..Group::default() });
    }

    for (&log, copy) in copies {
        // A log that is newer than the catalogue has no name there, but may have queues.
        let key = |queue| QueueKey { log, queue };
        let channel = catalogue.channel_of(log.generation);
        let removes_finished = channel.is_some_and(|channel| catalogue.settings(channel).removes_finished());
        let marks = positions.iter().find_map(|positions| positions.marks.get(&log));
        let goal = marks.map(|marks| marks.goal).unwrap_or_default();
        let is_original = scope.is_own && log == copy.log;
        let stored = saved.range::<QueueKey, _>(key(QueueId::ZERO)..=key(QueueId(u64::MAX)));
        let named = catalogue.name_of(log.generation).into_iter().flat_map(|name| all.of_channel(name));

        for queue in named.chain(stored.clone().map(|(key, _)| key.queue)).collect::<BTreeSet<_>>() {
            let Some((name, source)) = all.owner(queue) else { continue };
            let new = || Group { settings: source.settings.clone(), ..Group::default() };
            let group = groups.entry(name.to_owned()).or_insert_with(new);
            let subscription = source.channels.values().find(|found| found.queue == queue);
            group.tenants.extend(subscription.map(|found| (copy.channel.clone(), found.tenant)));

            let mut fitted = FittedQueue::new(saved.get(&key(queue)).copied(), &copy.offsets, letters, now);
            let is_former =
                |key: QueueKey| catalogue.has_deleted(key.queue) || key == QueueKey::of_forgotten(log);
            for (_, deleted) in stored.clone().filter(|(key, _)| is_former(***key)) {
                if !fitted.queue.hold_skipped(&deleted.filters, deleted.progress.next) {
                    group.unheld.insert(copy.channel.clone());
                }
            }

            if !is_original {
                fitted.note_gaps(goal, copy);
            }

            let queues = group.channels.entry(copy.channel.clone()).or_default();
            queues.push(LogQueue { log: copy.log, fitted, is_original, removes_finished });
        }
    }
    groups
}

impl LogQueue {
    /// Where the queue begins until it has its state. `retention.finished` goes on in an original log, and must not pass a
    /// skipped record meanwhile.
    fn first_needed(&self) -> Offset {
        let skipped = self.fitted.queue.filters.start().filter(|_| self.is_original || self.removes_finished);
        skipped.into_iter().fold(self.fitted.start, Offset::min)
    }

    /// Whether `queue` is a later state of this one. A queue that was deleted or reset has begun to count again.
    fn is_continued_by(&self, queue: &QueueInfo) -> bool {
        let progress = &self.fitted.queue.progress;
        self.is_original
            && queue.log == self.log
            && queue.accepted >= progress.accepted
            && queue.given_up >= progress.given_up
    }
}

impl CopiedQueues {
    /// What is known before the `groups` are copied.
    fn of(groups: &BTreeMap<String, Group>, catalogue: &Catalogue, copies: &Copies) -> Self {
        let lettering = || {
            groups
                .values()
                .filter(|group| group.has_target())
                .flat_map(|group| group.channels.values().flatten())
        };

        let without_settings =
            copies.iter().filter(|(from, _)| catalogue.channel_of(from.generation).is_none());
        let mut names: BTreeSet<&String> = without_settings.map(|(_, copy)| &copy.channel).collect();
        names.retain(|name| groups.values().any(|group| group.channels.contains_key(*name)));

        let note = |name| {
            format!(
                "channel `{name}` is without its settings: if it had delayed records, its queues deliver them at once"
            )
        };
        Self {
            share_groups: 0,
            queue_notes: names.into_iter().map(note).collect(),
            has_letters: lettering().next().is_some(),
            lacks_unfinished: lettering().any(|saved| saved.fitted.removed.is_some()),
        }
    }
}

impl Group {
    /// Notes its subscriptions here. They keep their queues in original logs, unless the source has finished jobs there.
    fn set_existing(&mut self, channels: Vec<String>) {
        for (_, queues) in self.channels.iter_mut().filter(|(name, _)| channels.contains(name)) {
            queues.retain(|LogQueue { fitted, is_original, .. }| {
                !is_original || fitted.queue.progress.accepted > 0 || fitted.queue.progress.given_up > 0
            });
        }
        self.existing = Some(channels);
    }

    fn has_target(&self) -> bool {
        self.settings.get(DEAD_LETTERS).is_some_and(|name| !name.is_empty())
    }

    async fn copy(self, client: &AdminClient, name: &str, scope: Scope) -> Outcome {
        let mut outcome = Outcome { waits_in: self.unheld.clone(), ..Outcome::default() };
        if let Err(error) = self.try_copy(client, name, scope, &mut outcome).await {
            outcome.failures.push(format!("share group {name}: {error}"));
            outcome.waits_in.extend(self.channels.into_keys());
        }
        outcome
    }

    async fn try_copy(
        &self,
        client: &AdminClient,
        name: &str,
        scope: Scope,
        outcome: &mut Outcome,
    ) -> Result<(), RequestError> {
        // The settings first, so that no worker gives up a record without its dead letter.
        if self.existing.is_none() && !self.settings.is_empty() {
            let group = name.to_owned();
            let set = self.settings.clone().into_iter().collect();
            change_group(client, QueueRequest::Configure { group, set, reset: Vec::new(), only_new: false })
                .await?;
        }
        if self.is_emptied && self.existing.iter().flatten().all(|channel| channel == NO_CHANNEL) {
            subscribe(client, name, NO_CHANNEL, vec![NO_START], None).await?;
            let group = name.to_owned();
            let channel = Some(NO_CHANNEL.to_owned());
            change_group(client, QueueRequest::Delete { group, channel }).await?;
        }

        let mut used = BTreeMap::new();
        for (channel, queues) in &self.channels {
            let tenant = self.tenants.get(channel).map(|tenant| tenant.0);
            match Box::pin(copy_queues(client, name, channel, tenant, queues)).await {
                Ok(logs) => _ = used.insert(channel, logs),
                Err(error) => outcome.fail(name, channel, &error.to_string()),
            }
        }

        let Some(found) = client.call(typed::share_group(name)).await? else {
            if outcome.failures.is_empty() {
                outcome.failures.push(format!("share group {name}: somebody has deleted it meanwhile"));
            }
            outcome.waits_in.extend(self.channels.keys().cloned());
            return Ok(());
        };

        self.compare_settings(name, &found, scope, outcome);
        for (channel, queues) in &self.channels {
            let Some(used) = used.get(channel) else { continue };
            let (mut kept, replaced): (Vec<_>, Vec<_>) =
                queues.iter().partition(|saved| used.contains(&saved.log));
            kept.retain(|saved| !found.queues.iter().any(|queue| saved.is_continued_by(queue)));
            Box::pin(outcome.check_used(client, name, channel, &kept, &found.queues)).await;
            outcome.note_losses(name, channel, &replaced);
        }
        Ok(())
    }

    /// Reports the settings of the source that differ from the settings of the share group in this cluster.
    fn compare_settings(&self, name: &str, found: &ShareGroupInfo, scope: Scope, outcome: &mut Outcome) {
        let own = found.settings.iter().filter(|setting| setting.is_set);
        let own: BTreeMap<_, _> = own.map(|setting| (&setting.name, &setting.value)).collect();
        let line =
            |setting| format!("share group {name} existed, and keeps its own setting instead of {setting}");
        let lines = if scope.is_own { &mut outcome.notes } else { &mut outcome.failures };
        let reset =
            own.keys().filter(|setting| !self.settings.contains_key(**setting) && **setting != PRINCIPAL);
        lines.extend(reset.map(|setting| line(format!("the default of {setting}"))));

        let set = self.settings.iter().filter(|(setting, value)| own.get(setting) != Some(value));
        let (principal, others): (Vec<_>, Vec<_>) = set.partition(|(setting, _)| *setting == PRINCIPAL);
        let line = |(setting, value)| line(format!("{setting}={value}"));
        lines.extend(others.into_iter().map(line));
        // Another principal skips no record: if it lacks a permission, the letters wait.
        outcome.notes.extend(principal.into_iter().filter(|_| self.has_target()).map(line));
    }
}

async fn subscribe(
    client: &AdminClient,
    group: &str,
    channel: &str,
    starts: Vec<(LogId, Offset)>,
    tenant: Option<u64>,
) -> Result<(), RequestError> {
    let group = group.to_owned();
    let channel = channel.to_owned();
    change_group(client, QueueRequest::Subscribe { group, channel, starts, tenant }).await
}

/// Subscribes a share group to a channel, and gives the copied logs their `queues`. Returns the logs whose
/// queues are in use.
async fn copy_queues(
    client: &AdminClient,
    group: &str,
    channel: &str,
    tenant: Option<u64>,
    queues: &[LogQueue],
) -> Result<BTreeSet<LogId>> {
    let mut starts: Vec<_> =
        queues.iter().take(STARTS_MAX).map(|saved| (saved.log, saved.first_needed())).collect();
    starts.extend(starts.is_empty().then_some(NO_START));
    subscribe(client, group, channel, starts, tenant).await?;

    let restore = |place: usize| {
        let copy = queues.get(place);
        let copy = copy.map(|saved| (saved.log, saved.fitted.queue.clone().into_change().to_bytes()));
        let client = client.clone();
        let group = group.to_owned();
        let channel = channel.to_owned();
        async move {
            let Some((log, encoded)) = copy else { return Ok::<_, RequestError>(None) };
            let is_replaced = repeated(&client, || {
                client.call_leader(&channel, log, typed::restore_queue(&group, log, encoded.clone()))
            })
            .await?;
            Ok((!is_replaced).then_some(log))
        }
    };
    Ok(each(0..queues.len(), QUEUES_AT_ONCE, restore).await?.into_iter().flatten().collect())
}

/// Checks that a queue in use, which begins at `found`, delivers or lists each job that its source has not finished.
async fn check_kept(
    client: &AdminClient,
    group: &str,
    channel: &str,
    saved: &LogQueue,
    found: Offset,
) -> Result<()> {
    let partition = saved.log.partition.get();
    let expected = saved.fitted.start;
    if found > expected {
        return Err(OperationError::QueueAhead { partition, found, expected });
    }

    let mut lacking = saved.fitted.given_up_below(found);
    let mut from = Offset::ZERO;
    while let Some(first) = lacking.range(from..).next().copied() {
        let listed = client
            .call_leader(channel, saved.log, typed::dead_letters(group, saved.log, first, u32::MAX, false))
            .await?;
        let Some(last) = listed.last() else { break };
        from = last.offset.plus(1);
        for dead in &listed {
            lacking.remove(&dead.offset);
        }
    }

    let count = lacking.len();
    lacking
        .first()
        .map_or(Ok(()), |&first| Err(OperationError::QueueLacksLetters { partition, count, first }))
}

impl Outcome {
    fn fail(&mut self, group: &str, channel: &str, why: &str) {
        self.failures.push(format!("share group {group}, channel `{channel}`: {why}"));
        self.waits_in.insert(channel.to_owned());
    }

    /// Reports the queues that the command has left alone. It is a failure if one may lack jobs of its source.
    async fn check_used(
        &mut self,
        client: &AdminClient,
        group: &str,
        channel: &str,
        kept: &[&LogQueue],
        here: &[QueueInfo],
    ) {
        let mut partitions = Vec::new();
        for saved in kept {
            let partition = saved.log.partition.get();
            let Some(start) = here.iter().find(|queue| queue.log == saved.log).map(|queue| queue.start)
            else {
                let why = format!("the leader of partition {partition} has not confirmed its queue");
                self.fail(group, channel, &why);
                continue;
            };

            if let Some(skipped) = saved.fitted.queue.filters.start().filter(|first| *first < start) {
                self.waits_in.extend(saved.removes_finished.then(|| channel.to_owned()));
                self.notes.push(format!(
                    "share group {group} may no longer keep the records that it has skipped in channel `{channel}`, partition \
                     {partition}, unless an earlier run has restored it: reset it to offset {skipped} before you set \
                     `retention.finished`"
                ));
            }

            match check_kept(client, group, channel, saved, start).await {
                Ok(()) => partitions.push(partition.to_string()),
                Err(error) => self.fail(group, channel, &error.to_string()),
            }
        }
        if !partitions.is_empty() {
            self.notes.push(format!(
                "share group {group} keeps the queues that it has used in channel `{channel}`, partitions {}: they repeat \
                 finished jobs, unless an earlier run has restored them",
                partitions.join(", ")
            ));
        }
    }

    /// Notes what the `replaced` queues lack of their sources. It is a failure if the source could retry that.
    fn note_losses(&mut self, group: &str, channel: &str, replaced: &[&LogQueue]) {
        for LogQueue { log, fitted, .. } in replaced {
            self.notes.extend(fitted.removed.iter().map(|removed| {
                format!(
                    "share group {group} does not get its unfinished jobs {}..{} of channel `{channel}`, partition {}: \
                     the copy begins behind them, so they count as removed",
                    removed.start, removed.end, log.partition
                )
            }));
        }

        let sum = |count: fn(&FittedQueue) -> usize| {
            replaced.iter().map(|saved| count(&saved.fitted)).sum::<usize>()
        };
        let counted = [
            (sum(|fitted| fitted.unwritten), "given-up jobs had no dead letter yet, and are delivered again"),
            (
                sum(|fitted| fitted.without_letter),
                "dead letters are without their letters, which this command has not copied: you can retry them while \
                 the channel has their records",
            ),
            (
                sum(|fitted| fitted.gone),
                "dead letters count as removed, because this command has copied neither their records nor their letters",
            ),
        ];

        let note = |(count, what)| format!("share group {group}, channel `{channel}`: {count} {what}");
        self.notes.extend(counted.into_iter().filter(|(count, _)| *count > 0).map(note));
        let dropped = sum(|fitted| fitted.dropped.len());
        if dropped > 0 {
            let why = format!(
                "{dropped} dead letters need their letters, which are not restored: repeat the command with their \
                 dead-letter channel before a worker starts"
            );
            self.fail(group, channel, &why);
        }

        // Retention would remove the only records of those dead letters.
        if replaced.iter().any(|saved| saved.removes_finished && saved.fitted.without_letter > 0) {
            self.waits_in.insert(channel.to_owned());
        }
    }
}

/// Gives a channel that has [`HELD`] the setting of its source, unless it `is_waiting`. Returns whether it had to change.
async fn resume_retention(
    client: &AdminClient,
    name: &str,
    catalogue: &Catalogue,
    generation: Generation,
    is_waiting: bool,
) -> Result<bool, RequestError> {
    let template = Template::new(name.to_owned(), Some(catalogue), generation).for_cluster(client).await?;
    let wanted = template.own_value(HELD.0);
    if wanted.as_deref() == Some(HELD.1) {
        return Ok(false);
    }

    let own = client.call(typed::settings(name)).await?;
    let is_held = own.iter().any(|own| own.is_set && (own.name.as_str(), own.value.as_str()) == HELD);
    if is_held && !is_waiting {
        let reset = Vec::from_iter(wanted.is_none().then(|| HELD.0.to_owned()));
        configure(client, name, &Vec::from_iter(wanted.map(|value| (HELD.0.to_owned(), value))), &reset)
            .await?;
    }
    Ok(is_held)
}
