//! Copies share groups: their settings, their subscriptions, and the first unfinished offset of each queue.
//!
//! 1. A channel with queues is created with `retention.finished` off. Otherwise one group could remove the records of
//!    another one that is not back yet.
//! 2. After the records, each group gets its settings, and subscribes with its offsets. A group or a subscription that
//!    exists stays as it is, so the command can be repeated.
//! 3. The command reads the queues back. One that begins too late is a failure, because it may have skipped records.
//! 4. Once all groups of a channel are back, it gets the `retention.finished` of its source.
//!
//! The checkpoints of the raft groups are of different moments. In doubt, a queue begins earlier:
//!
//! | the source has | the queue begins |
//! |---|---|
//! | an offset outside of the copied log | at the nearest end of that log |
//! | a subscription, active or not, and no offset for a log | at the first record |
//! | an offset of a deleted subscription | nowhere |
//! | an offset of a subscription that is newer than the catalogue | nowhere. That is a failure |
//!
//! Not here: why a backup has the dead letter of each record that it has given up (`tidelog_broker`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::Serialize;
use tidelog_client::{Client, ClientError, DEAD_LETTER_CHANNEL, QueueInfo};
use tidelog_consensus::apply::{Catalogue, Positions};
use tidelog_consensus::entry::queues::QueueKey;
use tidelog_wire::ids::{Generation, LogId, Offset, Partition, QueueId, TimestampMs};

use super::changes::{configure, repeated};
use super::channel::{HELD, Template, holds_retention};
use super::target::Copies;
use crate::concurrently::each;
use crate::error::{CliError, Result};

/// Share groups that are copied at the same time.
const AT_ONCE: usize = 16;
/// Offsets that fit into one request. Further queues of a channel are opened at their first record, and then moved.
const STARTS_MAX: usize = 2_048;
/// The offset of a log that cannot exist. With any offset, a subscription begins all other logs at their first record.
const NO_START: (LogId, Offset) =
    (LogId { generation: Generation(0), partition: Partition(0) }, Offset::ZERO);

/// Which share groups to copy, and where to.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::commands) struct Scope {
    /// Also the groups and subscriptions that belong to no channel.
    pub(in crate::commands) is_all: bool,
    /// Whether the source is an earlier state of the same cluster.
    pub(in crate::commands) is_own: bool,
}

/// The share groups that were copied.
#[derive(Debug, Default, Serialize)]
pub(in crate::commands) struct CopiedQueues {
    /// Share groups that have their settings, and skip no unfinished record.
    pub(in crate::commands) share_groups: usize,
    /// Differences from the source that skip no copied record.
    pub(in crate::commands) queue_notes: Vec<String>,
    /// Whether a group with a copied queue has a dead-letter channel.
    #[serde(skip)]
    pub(in crate::commands) has_letters: bool,
    /// Whether the first unfinished record of such a queue is no longer in its log.
    #[serde(skip)]
    pub(in crate::commands) lacks_unfinished: bool,
}

/// A share group of the source.
#[derive(Debug, Default)]
struct Group {
    settings: BTreeMap<String, String>,
    /// By the names that the channels have here.
    channels: BTreeMap<String, Vec<Start>>,
    /// The subscriptions that it had here before this command. `None` if it did not exist.
    existing: Option<Vec<String>>,
}

/// Where the queue of a copied log begins.
#[derive(Clone, Debug)]
struct Start {
    log: LogId,
    /// The first unfinished offset in the source.
    saved: Option<Offset>,
    /// The offsets of the copy.
    copied: Range<Offset>,
    /// Whether this is no copy, but the log of the source itself.
    is_original: bool,
}

/// What has become of one group.
#[derive(Debug, Default)]
struct Outcome {
    failures: Vec<String>,
    notes: Vec<String>,
    /// The channels whose records it still needs, although its queues do not show that.
    waits_in: BTreeSet<String>,
}

impl Start {
    fn offset(&self) -> Offset {
        self.saved.unwrap_or_default().max(self.copied.start).min(self.copied.end)
    }
}

/// Copies the share groups of the `copies`. Adds to `failures` what it could not do.
pub(super) async fn set_queues(
    client: &Client,
    (catalogue, positions): (Option<&Catalogue>, &[Positions]),
    (copies, scope): (&Copies, Scope),
    failures: &mut Vec<String>,
) -> Result<CopiedQueues> {
    let saved: BTreeMap<QueueKey, Offset> =
        positions.iter().flat_map(|positions| positions.queues.clone()).collect();
    let is_unknown = |queue| {
        catalogue.is_none_or(|known| !known.has_deleted(queue) && known.share_groups().owner(queue).is_none())
    };
    let unknown = saved.keys().filter(|key| is_unknown(key.queue)).filter_map(|key| copies.get(&key.log));
    let mut waiting: BTreeSet<String> = unknown.map(|copy| copy.channel.clone()).collect();
    failures.extend(waiting.iter().map(|name| {
        format!("a share group of channel `{name}` that the saved list of share groups does not have")
    }));
    let Some(catalogue) = catalogue else { return Ok(CopiedQueues::default()) };
    let mut groups = plan(catalogue, &saved, copies, scope);
    // A cluster of an older release knows no share groups, and may get a source without any.
    for found in if groups.is_empty() { Vec::new() } else { client.share_groups().await? } {
        groups.entry(found.name).and_modify(|group| group.existing = Some(found.channels));
    }
    let mut copied = CopiedQueues::of(&groups, catalogue, copies);
    let copy = |(name, group): (String, Group)| {
        let client = client.clone();
        async move { Ok::<_, CliError>(group.copy(&client, &name, scope).await) }
    };
    for outcome in each(groups, AT_ONCE, copy).await? {
        copied.share_groups += usize::from(outcome.failures.is_empty());
        copied.queue_notes.extend(outcome.notes);
        failures.extend(outcome.failures);
        waiting.extend(outcome.waits_in);
    }
    let held = copies.iter().filter(|(from, copy)| {
        holds_retention(catalogue, from.generation) && !(scope.is_own && **from == copy.log)
    });
    let held: BTreeMap<_, _> = held.map(|(from, copy)| (&copy.channel, from.generation)).collect();
    for (name, generation) in held {
        let is_waiting = waiting.contains(name);
        match resume_retention(client, name, (catalogue, generation), is_waiting).await {
            Ok(true) if is_waiting => copied.queue_notes.push(format!(
                "channel `{name}` has `retention.finished` off until a repetition finds all its share groups"
            )),
            Ok(_) => {}
            Err(error) => {
                failures.push(format!("the setting `retention.finished` of channel `{name}`: {error}"));
            }
        }
    }
    Ok(copied)
}

/// The groups to copy, by name.
fn plan(
    catalogue: &Catalogue,
    saved: &BTreeMap<QueueKey, Offset>,
    copies: &Copies,
    scope: Scope,
) -> BTreeMap<String, Group> {
    let (all, mut groups) = (catalogue.share_groups(), BTreeMap::<String, Group>::new());
    for (name, group) in all.iter().filter(|_| scope.is_all) {
        let is_absent = |name: &&String| catalogue.channel(name).is_none_or(|channel| !channel.is_live());
        let channels = group.channels.keys().filter(is_absent).map(|name| (name.clone(), Vec::new()));
        groups.insert(
            name.to_owned(),
            Group { settings: group.settings.clone(), channels: channels.collect(), existing: None },
        );
    }
    for (&log, copy) in copies {
        // A log that is newer than the catalogue has no name there, but may have queues.
        let stored =
            saved.range(QueueKey { log, queue: QueueId::ZERO }..=QueueKey { log, queue: QueueId(u64::MAX) });
        let named = catalogue.name_of(log.generation).into_iter().flat_map(|name| all.of_channel(name));
        for queue in named.chain(stored.map(|(key, _)| key.queue)).collect::<BTreeSet<_>>() {
            let Some((name, source)) = all.owner(queue) else { continue };
            let new = || Group { settings: source.settings.clone(), ..Group::default() };
            let group = groups.entry(name.to_owned()).or_insert_with(new);
            group.channels.entry(copy.channel.clone()).or_default().push(Start {
                log: copy.log,
                saved: saved.get(&QueueKey { log, queue }).copied(),
                copied: copy.offsets.clone(),
                is_original: scope.is_own && log == copy.log,
            });
        }
    }
    groups
}

impl CopiedQueues {
    /// What is known before the `groups` are copied.
    fn of(groups: &BTreeMap<String, Group>, catalogue: &Catalogue, copies: &Copies) -> Self {
        let has_target =
            |group: &&Group| group.settings.get(DEAD_LETTER_CHANNEL).is_some_and(|name| !name.is_empty());
        let lettering =
            || groups.values().filter(has_target).flat_map(|group| group.channels.values().flatten());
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
            lacks_unfinished: lettering()
                .any(|start| start.saved.is_some_and(|saved| saved < start.copied.start)),
        }
    }
}

impl Group {
    async fn copy(self, client: &Client, name: &str, scope: Scope) -> Outcome {
        let mut outcome = Outcome::default();
        if let Err(error) = self.try_copy(client, name, scope, &mut outcome).await {
            outcome.failures.push(format!("share group {name}: {error}"));
            outcome.waits_in.extend(self.channels.into_keys());
        }
        outcome
    }

    async fn try_copy(
        &self,
        client: &Client,
        name: &str,
        scope: Scope,
        outcome: &mut Outcome,
    ) -> Result<(), ClientError> {
        // The settings first, so that no worker gives up a record without its dead letter.
        if self.existing.is_none() && !self.settings.is_empty() {
            let set = || self.settings.clone().into_iter().collect();
            repeated(|| client.configure_share_group(name, set(), Vec::new())).await?;
        }
        for (channel, starts) in &self.channels {
            let mut starts: Vec<_> =
                starts.iter().take(STARTS_MAX).map(|start| (start.log, start.offset())).collect();
            starts.extend(starts.is_empty().then_some(NO_START));
            if let Err(error) = repeated(|| client.subscribe(name, channel, &starts)).await {
                outcome.fail(name, channel, &error.to_string());
            }
        }
        let Some(found) = client.share_group(name).await? else {
            if outcome.failures.is_empty() {
                outcome.failures.push(format!("share group {name}: somebody has deleted it meanwhile"));
            }
            outcome.waits_in.extend(self.channels.keys().cloned());
            return Ok(());
        };
        let own = found.settings.into_iter().filter(|setting| setting.is_set);
        let differences = self.differences(&own.map(|setting| (setting.name, setting.value)).collect());
        let lines = if scope.is_own { &mut outcome.notes } else { &mut outcome.failures };
        let line =
            |setting| format!("share group {name} existed, and keeps its own setting instead of {setting}");
        lines.extend(differences.into_iter().map(line));
        let queues: BTreeMap<LogId, QueueInfo> =
            found.queues.into_iter().map(|queue| (queue.log, queue)).collect();
        for (channel, starts) in &self.channels {
            if !outcome.waits_in.contains(channel) {
                let is_new = !self.existing.as_ref().is_some_and(|existing| existing.contains(channel));
                outcome.check(client, (name, channel), (starts, is_new), &queues).await;
            }
        }
        Ok(())
    }

    /// The settings of the source that differ from those of the group here.
    fn differences(&self, own: &BTreeMap<String, String>) -> Vec<String> {
        let set = self.settings.iter().filter(|(setting, value)| own.get(*setting) != Some(value));
        let reset = own.keys().filter(|setting| !self.settings.contains_key(*setting));
        let set = set.map(|(setting, value)| format!("{setting}={value}"));
        set.chain(reset.map(|setting| format!("the default of {setting}"))).collect()
    }
}

impl Outcome {
    fn fail(&mut self, group: &str, channel: &str, why: &str) {
        self.failures.push(format!("share group {group}, channel `{channel}`: {why}"));
        self.waits_in.insert(channel.to_owned());
    }

    /// Compares the `queues` of a group in one channel with their `starts`. Moves them if the subscription `is_new`, or if
    /// nobody has used them. An operator may have set others back on purpose.
    async fn check(
        &mut self,
        client: &Client,
        (group, channel): (&str, &str),
        (starts, is_new): (&[Start], bool),
        queues: &BTreeMap<LogId, QueueInfo>,
    ) {
        let (mut unused, mut early) = (Vec::new(), Vec::new());
        for start in starts.iter().filter(|start| !start.is_original) {
            let (partition, expected) = (start.log.partition.get(), start.offset());
            if let Some(saved) = start.saved.filter(|saved| *saved < start.copied.start) {
                self.notes.push(format!(
                    "share group {group} does not get the jobs {saved}..{expected} of channel `{channel}`, partition \
                     {partition}: its saved position is before them, but they are removed or lost"
                ));
            }
            let Some(queue) = queues.get(&start.log) else {
                self.fail(
                    group,
                    channel,
                    &format!("the leader of partition {partition} has not confirmed its queue"),
                );
                continue;
            };
            let found = queue.start.max(start.copied.start);
            if found > expected {
                self.fail(group, channel, &CliError::QueueAhead { partition, found, expected }.to_string());
            } else if found < expected && (is_new || queue.delivered_at == TimestampMs::ZERO) {
                // A queue has no time until it is stored. Its subscription is older than the channel then.
                unused.push((start.log, expected));
            } else if found < expected {
                early.push(partition);
            }
        }
        let mut why = "it had these queues already".to_owned();
        if !unused.is_empty()
            && let Err(error) = client.reset_queues(group, &unused).await
        {
            early.extend(unused.iter().map(|(log, _)| log.partition.get()));
            why = error.to_string();
        }
        if !early.is_empty() {
            let partitions = early.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            self.notes.push(format!(
                "share group {group} repeats finished records of channel `{channel}`, partitions {partitions}: {why}"
            ));
        }
    }
}

/// Gives a channel that has [`HELD`] the setting of its source, unless it `is_waiting`. Returns whether it had to change.
async fn resume_retention(
    client: &Client,
    name: &str,
    (catalogue, generation): (&Catalogue, Generation),
    is_waiting: bool,
) -> Result<bool, ClientError> {
    let template = Template::new(name.to_owned(), Some(catalogue), generation).for_cluster(client).await?;
    let wanted = template.own_value(HELD.0);
    if wanted.as_deref() == Some(HELD.1) {
        return Ok(false);
    }
    let own = client.settings(name).await?;
    let is_held = own.iter().any(|own| own.is_set && (own.name.as_str(), own.value.as_str()) == HELD);
    if is_held && !is_waiting {
        let reset = Vec::from_iter(wanted.is_none().then(|| HELD.0.to_owned()));
        configure(client, name, &Vec::from_iter(wanted.map(|value| (HELD.0.to_owned(), value))), &reset)
            .await?;
    }
    Ok(is_held)
}
