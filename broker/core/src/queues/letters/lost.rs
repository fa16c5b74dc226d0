//! When a work queue gives a record up, it writes a *dead letter* to another channel, and remembers both
//! places. If both the record and its copy in the letter are gone, no operator can retry the record, and the
//! queue must count it as lost. This module finds such dead letters.
//!
//! 1. A dead letter is *exposed* if its record is below the log start, or if the log may have a gap at the
//!    record's offset, such as after compaction.
//! 2. The node's timer for queues looks for exposed dead letters that have no copy of the record, or whose
//!    letters are [gone](super::gaps).
//! 3. A search tries to read their records from the log. It then pauses for at least 10 s, to limit the load.
//!    The task of the queue counts the missing records as removed.
//!
//! Neither a record nor a letter ever returns, so an old answer is safe. Without an answer, nothing counts as
//! lost. A letter in a deleted channel does not count as lost either, because an operator may restore that
//! channel.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_messages::protocol::Isolation;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::queues::{DeadLetter, Queue, QueueKey};
use tidelog_wire::ids::{GroupId, Offset};
use tokio::sync::Mutex;

use crate::queues::jobs::Job;
use crate::queues::pages::Pages;
use crate::queues::{QueueLocation, WorkQueues};

/// The shortest and the longest pause between two searches of a node.
const PAUSES: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(600));
/// Between these, the pause is so many times as long as the reads.
const REST: u32 = 50;

/// Begins a search for the queues of the `led` raft groups, unless the last one still has the `turn`. The
/// `turn` holds the records that earlier searches have found in segments that only the archive has. These
/// segments never change.
pub(in crate::queues) fn search(
    queues: WorkQueues<'_>,
    handle: &NodeHandle,
    led: &BTreeSet<GroupId>,
    turn: &Arc<Mutex<BTreeMap<QueueKey, BTreeSet<Offset>>>>,
) {
    let Ok(mut archived) = Arc::clone(turn).try_lock_owned() else { return };
    let all: BTreeMap<_, _> = with_dead_letters(handle, led)
        .into_iter()
        .map(|place| (place.key, (place, without_letter(handle, place))))
        .filter(|(_, (_, exposed))| !exposed.is_empty())
        .collect();
    archived.retain(|key, _| all.contains_key(key));
    if all.is_empty() {
        return;
    }

    let shared = Arc::clone(queues.shared);
    let handle = handle.clone();
    let effects = queues.context.effects().clone();
    queues.context.effects().executor.spawn(Box::pin(async move {
        let begun = effects.now();
        for (key, (place, exposed)) in all {
            let archived = archived.entry(key).or_default();
            Box::pin(tell_queue(shared.own(), &handle, place, exposed, archived)).await;
        }

        let took = effects.now().saturating_sub(begun);
        effects.sleep(took.saturating_mul(REST).clamp(PAUSES.0, PAUSES.1)).await;
        drop(archived);
    }));
}

/// The queues of the `led` raft groups that have dead letters.
pub(super) fn with_dead_letters(handle: &NodeHandle, led: &BTreeSet<GroupId>) -> Vec<QueueLocation> {
    let mut all = Vec::new();
    for &group in led {
        let Some(stored) = handle.readers().queues(group) else { continue };
        stored.read(|queues| {
            let with_letters = queues.all().iter().filter(|(_, queue)| !queue.dead_letters.is_empty());
            all.extend(with_letters.map(|(key, _)| QueueLocation { key: *key, group }));
        });
    }
    all
}

/// Calls `read` with a stored queue, and the offset below which its dead letters are exposed.
pub(super) fn read_exposed(
    handle: &NodeHandle,
    QueueLocation { key, group }: QueueLocation,
    read: impl FnOnce(&Queue, Offset),
) {
    let Some((start, stored)) = handle.log_start(key.log).zip(handle.readers().queues(group)) else { return };
    let end = start.max(handle.compaction_goal(key.log).unwrap_or_default().keys);
    stored.read(|queues| {
        if let Some(queue) = queues.all().get(&key) {
            read(queue, end.max(queue.progress.source_lost_to));
        }
    });
}

/// The exposed dead letters of a queue whose records certainly are in no letter.
fn without_letter(handle: &NodeHandle, place: QueueLocation) -> BTreeMap<Offset, DeadLetter> {
    let catalogue = handle.catalogue();
    let mut known = BTreeMap::new();
    let mut all = BTreeMap::new();
    read_exposed(handle, place, |queue, end| {
        all.extend(queue.dead_letters.range(..end).filter(|(_, dead)| {
            let Some((log, offset)) = dead.copy() else { return true };
            let checked = known.entry(log).or_insert_with(|| handle.checked_letters(&catalogue, log));
            checked.as_ref().is_some_and(|checked| checked.has(offset) == Some(false))
        }));
    });
    all
}

/// Tells a queue which of the `exposed` dead letters have no record. A failed read is repeated in the next search.
async fn tell_queue(
    queues: WorkQueues<'_>,
    handle: &NodeHandle,
    QueueLocation { key, group }: QueueLocation,
    exposed: BTreeMap<Offset, DeadLetter>,
    archived: &mut BTreeSet<Offset>,
) {
    let Some((start, reader)) = handle.log_start(key.log).zip(handle.reader(key.log)) else { return };
    let mut pages = Pages::new(key.log, Isolation::Uncommitted);
    let mut lost = Vec::new();
    let mut skips_archive = false;
    archived.retain(|offset| exposed.contains_key(offset));

    for (offset, dead) in exposed {
        let is_archived = offset < reader.start();
        if offset < start {
            lost.push((offset, dead));
        } else if !(is_archived && (skips_archive || archived.contains(&offset))) {
            match pages.decoded(queues, offset).await {
                Ok(None) => lost.push((offset, dead)),
                Ok(Some(_)) => archived.extend(is_archived.then_some(offset)),
                Err(_) if is_archived => skips_archive = true,
                Err(_) => break,
            }
        }
    }

    if !lost.is_empty() {
        queues.send_job(key, group, Job::Lost(lost));
    }
}
