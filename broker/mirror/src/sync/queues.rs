//! Copies share groups (KIP-932), so that their workers can continue after a *promotion*, which makes the
//! copies writable.
//!
//! The mirror copies the settings of each share group, and the first unfinished offset of each *queue*, which
//! is the state of a share group for one partition. After a promotion, workers get every record from that
//! offset on, including records that were finished out of order at the source. A share group that also works on
//! channels outside of the mirror keeps its own settings.
//!
//! A mirrored log delivers nothing to workers. So its queues have no progress of their own that a copied
//! offset could undo.
//!
//! Not here: when an offset may be stored (`positions`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidelog_messages::kafka::DescribeConfigsResourceResult;
use tidelog_messages::protocol::{
    Answer, ErrorReply, MirrorProblem, MirrorSpec, QueueRequest, Request, Retry, typed,
};
use tidelog_state::cluster::events::quoted;
use tidelog_state::queues::DEAD_LETTERS;
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::{GroupId, LogId, Offset};

use super::Round;
use super::groups::Position;
use super::positions::{Changes, StoredPositions};
use super::problem::{Problem, Problems};
use super::settings::BUILT_IN;
use crate::Mirrors;
use crate::source::{Client, SourceError};

/// The setting that names the principal for whom the nodes write dead letters.
const PRINCIPAL: &str = "errors.deadletterqueue.principal";

type Starts = BTreeMap<GroupId, Vec<(LogId, Offset)>>;
type SettingChanges = BTreeMap<String, Option<String>>;

/// Where the queues of a share group begin in this cluster.
pub(super) async fn starts(mirrors: &Mirrors, group: &str) -> Result<StoredPositions, ErrorReply> {
    if !mirrors.catalogue().share_groups().has_subscribed(group) {
        return Ok(StoredPositions::new());
    }

    let Some(found) = mirrors.broker.ask(typed::share_group(group)).await? else {
        return Ok(StoredPositions::new());
    };
    let at =
        |start: Offset| Some(Position { offset: i64::try_from(start.get()).ok()?, metadata: String::new() });
    Ok(found.queues.iter().map(|queue| (queue.log, at(queue.start))).collect())
}

/// Fails if the share group has locked or dead records in `channels`. No lock expires in a mirrored log, and
/// a queue with one cannot move.
pub(super) async fn check_idle(
    mirrors: &Mirrors,
    group: &str,
    channels: &BTreeSet<String>,
) -> Result<(), MirrorProblem> {
    let found = mirrors.broker.ask(typed::share_group(group)).await.map_err(MirrorProblem::of)?;
    let Some(found) = found else { return Ok(()) };
    let busy = found.queues.iter().filter(|queue| queue.locked + queue.dead > 0).map(|queue| &queue.log);
    let catalogue = mirrors.catalogue();
    if busy
        .chain(&found.unknown)
        .filter_map(|log| catalogue.name_of(log.generation))
        .any(|name| channels.contains(name))
    {
        let result = "it may still work on a channel to adopt; stop its workers in this cluster, and wait until their locks expire";
        return Err(MirrorProblem::of(Problem::Group { group: group.to_owned(), result }));
    }
    Ok(())
}

/// Moves the queues of a share group, and subscribes it where necessary.
pub(super) async fn store(mirrors: &Mirrors, group: &str, changes: &Changes) -> Result<(), ErrorReply> {
    let catalogue = mirrors.catalogue();
    let mut by_channel: BTreeMap<&str, Starts> = BTreeMap::new();
    for (log, position) in changes {
        let (Some(channel), Some(position)) = (catalogue.channel_of(log.generation), position) else {
            continue;
        };
        let (Some(stored_by), Ok(start)) = (channel.group(log.partition), u64::try_from(position.offset))
        else {
            continue;
        };
        by_channel
            .entry(&channel.name)
            .or_default()
            .entry(stored_by)
            .or_default()
            .push((*log, Offset(start)));
    }

    for (channel, by_group) in by_channel {
        let active = || {
            let found = *mirrors.catalogue().share_groups().get(group)?.channels.get(channel)?;
            found.is_active.then_some(found.queue)
        };
        if active().is_none() {
            let starts = by_group.values().flatten().copied().collect();
            let group = group.to_owned();
            let channel = channel.to_owned();
            call(mirrors, QueueRequest::Subscribe { group, channel, starts, tenant: None }).await?;
            mirrors.broker.catch_up_catalogue().await;
        }

        // A worker may have subscribed first, with other offsets.
        let queue = active()
            .ok_or_else(|| crate::refused(ErrorText::plain("its new subscription is not known yet")))?;
        for (stored_by, starts) in by_group {
            mirrors.broker.ask(typed::copy_queue_starts(queue, stored_by, starts)).await?;
        }
    }
    Ok(())
}

/// Copies the settings of these share groups. One that also works on other channels keeps its own.
pub(super) async fn configure(round: &Round<'_>, groups: &[String], problems: &mut Problems) {
    let mirrors = round.mirrors;
    let catalogue = round.mirrors.catalogue();
    for (group, changes) in read(mirrors, round.client, &round.mirror.spec, groups, problems).await {
        let has_others = catalogue.share_groups().get(&group).is_some_and(|found| {
            let mut channels = found.channels.keys().filter_map(|name| catalogue.channel(name));
            channels.any(|channel| catalogue.mirrored_by(channel.generation) != Some(round.name))
        });
        if has_others {
            let result =
                "it keeps its settings, because it also works on channels that the mirror does not follow";
            problems.warn(Problem::Group { group, result });
        } else if let Err(error) = mirrors.broker.queues().configure(&group, changes, false).await {
            problems
                .fail(Problem::not_stored(format!("the settings of share group {}", quoted(&group)), error));
        }
    }
}

/// The share groups whose settings differ from those of the source, with the values that this cluster accepts.
pub(crate) async fn read(
    mirrors: &Mirrors,
    client: &Client,
    spec: &MirrorSpec,
    groups: &[String],
    problems: &mut Problems,
) -> Vec<(String, SettingChanges)> {
    let found = match client.settings(Client::GROUP, groups).await {
        Err(SourceError::Unsupported { .. }) => return Vec::new(),
        found => problems.check(found).unwrap_or_default(),
    };
    let mut all = Vec::new();

    for (group, configs) in found {
        let Some(configs) = problems.check(configs) else { continue };
        let changes = differences(mirrors, spec, &group, configs, problems).await;
        all.extend((!changes.is_empty()).then_some((group, changes)));
    }
    all
}

async fn differences(
    mirrors: &Mirrors,
    spec: &MirrorSpec,
    group: &str,
    configs: Vec<DescribeConfigsResourceResult>,
    problems: &mut Problems,
) -> SettingChanges {
    let queues = mirrors.broker.queues();
    let mut changes = SettingChanges::new();
    let Some(own) = problems.check(queues.settings(group)) else { return changes };
    let value_of = |name: &str| configs.iter().find(|config| config.name == name)?.value.clone();

    // Otherwise a user of the source could have the nodes write to any channel of this cluster.
    let has_target =
        value_of(DEAD_LETTERS).is_some_and(|target| !target.is_empty() && spec.has_topic(&target));
    let principal = value_of(PRINCIPAL).filter(|_| has_target);
    for DescribeConfigsResourceResult { name, value, config_source, .. } in configs {
        let Some(value) = value.filter(|_| name != PRINCIPAL || has_target) else { continue };
        match own.iter().find(|setting| setting.name == name) {
            Some(setting) if setting.value == value || !setting.is_enforced => continue,
            None if config_source == BUILT_IN || !name.starts_with("share.") => continue,
            Some(_) | None => {}
        }

        let subject = format!("share group {}", quoted(group));
        let setting = format!("{name}={value}");
        if name == DEAD_LETTERS && !value.is_empty() && !has_target {
            let result = "is left out, because the mirror does not copy that topic".to_owned();
            problems.warn(Problem::Setting { subject, setting, result });
            continue;
        }

        let change = SettingChanges::from([(name, Some(value))]);
        match queues.check_settings(group, &change).await {
            Ok(()) => changes.extend(change),
            Err(error) if error.reply().retry != Retry::Never => problems.fail(error),
            Err(error) => {
                problems.warn(Problem::Setting {
                    subject,
                    setting,
                    result: format!("is left out ({error})"),
                });
            }
        }
    }

    // A change without it would name the nodes themselves.
    if principal.is_some() && !changes.is_empty() {
        changes.insert(PRINCIPAL.to_owned(), principal);
    }
    changes
}

async fn call(mirrors: &Mirrors, request: QueueRequest) -> Result<Answer, ErrorReply> {
    Box::pin(mirrors.broker.call(Request::Queues(request), Bytes::new())).await
}
