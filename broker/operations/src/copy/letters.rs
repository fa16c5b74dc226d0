//! Reconnects queues with their dead letters if a command copies only the queue's channel, or only the
//! dead-letter channel.
//!
//! A *queue* is the state of a share group for one log. If the share group gives a record up, it writes a
//! *letter* about that record to its dead-letter channel. The queue names each letter by its log and offset in
//! that channel. A copy of that channel has other logs, so the queue must be pointed to them. Only an equal
//! chain (the running hash of a log's history) proves that a log is a copy. Record headers prove nothing,
//! because each writer of the channel can set them.
//!
//! Not here: the dead letters of a queue that the command copies (`super::saved_queue`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_archive::BackupLog;
use tidelog_messages::protocol::{ChannelInfo, OffsetSpec, RequestError, typed};
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::{DEAD_LETTERS, Letter, Queue, QueueKey};
use tidelog_wire::ids::{Generation, LogId, Offset};

use super::changes::repeated;
use super::saved_queue::Letters;
use super::target::{CopiedLog, Copies, Target};
use super::{History, SourceKeys};
use crate::client::AdminClient;

/// Copies that fit into one request. Letters in further copies are reported as missing.
const COPIES_MAX: usize = 1_024;

/// The `copies`, and the logs with letters of their `saved` queues that an earlier command has copied.
pub(super) async fn with_earlier_copies(
    client: &AdminClient,
    saved: &BTreeMap<&QueueKey, &Queue>,
    copies: &Copies,
    backed_up: &[BackupLog],
) -> Copies {
    let copied = saved.iter().filter(|(key, _)| copies.contains_key(&key.log));
    let needed: BTreeSet<LogId> =
        copied.flat_map(|(_, queue)| queue.copies()).map(|(_, (log, _))| log).collect();
    let mut all = copies.clone();
    for source in backed_up {
        if needed.contains(&source.log) && !copies.contains_key(&source.log) {
            all.extend(Box::pin(earlier_copy(client, source)).await.map(|copy| (source.log, copy)));
        }
    }
    all
}

/// The partition with the name and number of `source`, if it has all its records.
async fn earlier_copy(client: &AdminClient, source: &BackupLog) -> Option<CopiedLog> {
    let BackupLog { start, end, chain, .. } = *source;
    let log = client.log(&source.channel, source.log.partition).await.ok()?;
    let keys = SourceKeys::new(&[], client.call(typed::master_keys()).await.ok()?.as_ref()).ok()?;
    let target =
        Target { client: client.clone(), channel: source.channel.clone(), log, is_restore: true, keys };
    target.check_prefix(History { end, chain }).await.ok()?;

    let first =
        client.call_leader(&source.channel, log, typed::offset_at(log, OffsetSpec::Earliest)).await.ok()?;
    (first <= start).then_some(CopiedLog {
        channel: target.channel,
        log,
        offsets: start..end,
        lost: Vec::new(),
        compacted_to: Offset::ZERO,
    })
}

/// The share groups that may have letters in a copied log whose original is not here. Each has the copies for [`relink`].
///
/// `here` is empty unless the source is this cluster. A copy under another name may be deleted soon. So it serves only if
/// the name of its source is taken.
pub(super) fn copies_by_group(
    saved: &BTreeMap<&QueueKey, &Queue>,
    Letters { source, copies, originals }: &Letters<'_>,
    here: &[ChannelInfo],
) -> BTreeMap<String, Vec<(LogId, Letter)>> {
    let is_replaced = |log: &LogId| copies.contains_key(log) && !originals.contains(&log.generation);
    let mut by_name: BTreeMap<Option<&str>, BTreeSet<LogId>> = BTreeMap::new();
    for log in copies.keys().copied().filter(is_replaced) {
        by_name.entry(source.name_of(log.generation)).or_default().insert(log);
    }

    let mut by_group: BTreeMap<String, BTreeSet<LogId>> = BTreeMap::new();
    for (name, group) in source.share_groups().iter() {
        let logs = group.settings.get(DEAD_LETTERS).and_then(|target| by_name.get(&Some(target.as_str())));
        by_group.extend(logs.map(|logs| (name.to_owned(), logs.clone())));
    }

    // A share group may have had another dead-letter channel before.
    for (key, queue) in saved {
        let Some((name, _)) = source.share_groups().owner(key.queue) else { continue };
        for log in queue.copies().map(|(_, (log, _))| log).filter(is_replaced) {
            by_group.entry(name.to_owned()).or_default().insert(log);
        }
    }

    let taken: BTreeSet<&str> = here.iter().map(|channel| channel.name.as_str()).collect();
    let serving = |log: LogId| {
        let copy = copies.get(&log)?;
        taken.contains(source.name_of(log.generation)?).then_some((log, (copy.log, copy.offsets.end)))
    };
    let copies_of = |logs: BTreeSet<LogId>| logs.into_iter().filter_map(serving).take(COPIES_MAX).collect();
    by_group.into_iter().map(|(name, logs)| (name, copies_of(logs))).collect()
}

/// Those of the `held` copies whose letters `retention.finished` could remove. The nodes spare only a channel
/// that a share group with queues names, and a copy may have another name or come before its group. In doubt,
/// a copy is among them.
pub(super) async fn unprotected(
    client: &AdminClient,
    source: &Catalogue,
    saved: &BTreeMap<&QueueKey, &Queue>,
    held: &BTreeMap<&String, Generation>,
) -> BTreeSet<String> {
    let groups = source.share_groups();
    let mut owners = BTreeMap::<Generation, BTreeSet<&str>>::new();
    for (key, queue) in saved {
        let Some((group, _)) = groups.owner(key.queue) else { continue };
        for (_, (log, _)) in queue.copies() {
            owners.entry(log.generation).or_default().insert(group);
        }
    }

    let mut found = BTreeSet::new();
    for (&name, &generation) in held {
        let channel = source.channel_of(generation);
        let Some(channel) = channel.filter(|channel| source.settings(channel).removes_finished()) else {
            continue;
        };
        let mut owners = owners.remove(&generation).unwrap_or_default();
        owners.extend(groups.with_target(&channel.name));

        let mut is_safe = owners.is_empty();
        for group in owners {
            is_safe = is_safe || protects(client, group, name).await;
        }
        if !is_safe {
            found.insert(name.clone());
        }
    }
    found
}

/// Whether `group` certainly has queues here, and this dead-letter channel.
async fn protects(client: &AdminClient, group: &str, channel: &str) -> bool {
    let Ok(Some(found)) = client.call(typed::share_group(group)).await else { return false };
    let is_target = found.settings.iter().any(|own| own.name == DEAD_LETTERS && own.value == channel);
    is_target && !(found.queues.is_empty() && found.unknown.is_empty())
}

/// Points the letters of all queues of `group` to the `copies`. Returns the failures.
pub(super) async fn relink(
    client: &AdminClient,
    group: &str,
    copies: &[(LogId, Letter)],
) -> Result<Vec<String>, RequestError> {
    let Some(found) = client.call(typed::share_group(group)).await? else { return Ok(Vec::new()) };
    let mut failures = Vec::new();
    for channel in client.call(typed::metadata(None)).await?.channels {
        let place = |log: LogId| {
            format!("share group {group}, channel `{}`, partition {}", channel.name, log.partition)
        };
        let unknown = found.unknown.iter().filter(|log| log.generation == channel.generation);
        failures
            .extend(unknown.map(|log| format!("{}: the leader has not confirmed its queue", place(*log))));

        for queue in found.queues.iter().filter(|queue| queue.log.generation == channel.generation) {
            if queue.dead_letters == 0 && queue.unfinished() == queue.ready {
                continue;
            }

            let left = repeated(client, || {
                client.call_leader(
                    &channel.name,
                    queue.log,
                    typed::relink_letters(group, queue.log, copies.to_vec()),
                )
            })
            .await?;
            failures.extend((left > 0).then(|| {
                format!(
                    "{}: {left} dead letters still depend on a deleted channel, and a retry would drop them. Restore that \
                     under its own name and up to its end, or restore their channel with --as and retry them there",
                    place(queue.log)
                )
            }));
        }
    }
    Ok(failures)
}
