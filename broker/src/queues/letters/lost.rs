//! Finds the dead letters that have lost both their record and their letter.
//!
//! 1. The timer looks for dead letters below the start of their log. Only their letters have these jobs.
//! 2. It asks the leader of each log with such letters for its start, one after the other, and then pauses.
//! 3. The task of a queue counts the dead letters before that start as removed.
//! 4. No start shows what [compaction](super::compacted) has removed. So that needs reads, and lengthens the pause.
//!
//! A log start only rises, so an old answer is safe. Without an answer nothing counts. Nor does anything count for a deleted
//! channel, because an operator may restore it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::Channel;
use tidelog_state::queues::QueueKey;
use tidelog_wire::ids::{GroupId, LogId, Offset};
use tidelog_wire::protocol::{Answer, OffsetSpec, Request};
use tokio::sync::Mutex;

use super::compacted::{self, Archived};
use crate::queues::jobs::Job;
use crate::queues::{QueueLocation, WorkQueues};

/// The shortest and the longest pause between two searches of a node.
const PAUSES: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(600));
/// Between these, the pause is so many times as long as the reads.
const REST: u32 = 50;

/// For each log with letters: the queues with only copies there, and the first such letter of each.
type OnlyCopies = BTreeMap<LogId, BTreeMap<(QueueKey, GroupId), Offset>>;

/// Begins a search for the queues of the `led` groups, unless the last one still has the `turn`. That has what the
/// earlier ones have read from the archive.
pub(in crate::queues) fn search(
    queues: WorkQueues<'_>,
    handle: &NodeHandle,
    led: &BTreeSet<GroupId>,
    turn: &Arc<Mutex<BTreeMap<QueueKey, Archived>>>,
) {
    let Ok(mut archived) = Arc::clone(turn).try_lock_owned() else { return };
    let mut exposed = with_dead_letters(handle, led);
    let all = only_copies(handle, &exposed);
    exposed.retain(|place| compacted::is_exposed(handle, *place));
    let keys: BTreeSet<QueueKey> = exposed.iter().map(|place| place.key).collect();
    archived.retain(|key, _| keys.contains(key));
    if all.is_empty() && exposed.is_empty() {
        return;
    }
    let (shared, effects) = (Arc::clone(queues.shared), queues.context.effects().clone());
    queues.context.effects().executor.spawn(Box::pin(async move {
        tell_queues(shared.own(), all).await;
        let begun = effects.now();
        Box::pin(compacted::tell_queues(shared.own(), exposed, &mut archived)).await;
        let took = effects.now().saturating_sub(begun);
        effects.sleep(took.saturating_mul(REST).clamp(PAUSES.0, PAUSES.1)).await;
        drop(archived);
    }));
}

/// The queues of the `led` groups that have dead letters.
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

fn only_copies(handle: &NodeHandle, places: &[QueueLocation]) -> OnlyCopies {
    let (catalogue, mut all) = (handle.catalogue(), OnlyCopies::new());
    for &QueueLocation { key, group } in places {
        let Some(stored) = handle.readers().queues(group) else { continue };
        let start = handle.log_start(key.log).unwrap_or_default();
        stored.read(|queues| {
            let below =
                queues.all().get(&key).into_iter().flat_map(|queue| queue.dead_letters.range(..start));
            for (log, offset) in below.filter_map(|(_, dead)| dead.letter) {
                let first = all.entry(log).or_default().entry((key, group)).or_insert(offset);
                *first = offset.min(*first);
            }
        });
    }
    all.retain(|log, _| catalogue.channel_of(log.generation).is_some_and(Channel::is_live));
    all
}

async fn tell_queues(queues: WorkQueues<'_>, all: OnlyCopies) {
    for (log, firsts) in all {
        let request = Request::OffsetAt { log, at: OffsetSpec::Earliest, any_replica: false };
        let answer = queues.shared.cluster.call(request, Bytes::new()).await;
        let Ok(Answer::Offset { offset: start }) = answer else { continue };
        for ((key, group), first) in firsts {
            if first < start {
                queues.send_job(key, group, Job::LettersStart((log, start)));
            }
        }
    }
}
