//! Finds the dead letters whose last copy compaction has removed.
//!
//! 1. A dead letter is *exposed* if its log may have a gap at its offset. So is one below the log start, if its letter is in a
//!    compacted channel.
//! 2. The search reads the record of each exposed one. If that is gone, it reads the letter.
//! 3. The task of the queue counts those without either as removed.
//!
//! Only a read that finds nothing counts. After a failed one, the next search begins again.
//!
//! Not here: when a search runs (`super::lost`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::Channel;
use tidelog_state::queues::{DeadLetter, Letter};
use tidelog_wire::ids::{GroupId, Offset};

use crate::error::BrokerError;
use crate::queues::jobs::Job;
use crate::queues::pages::Pages;
use crate::queues::{QueueLocation, WorkQueues};
use crate::records::committed::Isolation;

/// Most dead letters that a search checks at once.
const CHECKED_MAX: usize = 256;

/// The queues of the `led` groups that have an exposed dead letter.
pub(super) fn exposed_queues(handle: &NodeHandle, led: &BTreeSet<GroupId>) -> Vec<QueueLocation> {
    let mut all = Vec::<QueueLocation>::new();
    for &group in led {
        let Some(stored) = handle.readers().queues(group) else { continue };
        stored.read(|queues| {
            let with_letters = queues.all().iter().filter(|(_, queue)| !queue.dead_letters.is_empty());
            all.extend(with_letters.map(|(key, _)| QueueLocation { key: *key, group }));
        });
    }
    all.retain(|place| !exposed(handle, *place, Offset::ZERO, 1).is_empty());
    all
}

/// Up to `count` exposed dead letters of a queue, from an offset on. Leaves out the records that only the archive has.
fn exposed(
    handle: &NodeHandle,
    QueueLocation { key, group }: QueueLocation,
    from: Offset,
    count: usize,
) -> Vec<(Offset, DeadLetter)> {
    let (Some(reader), Some(start), Some(stored)) =
        (handle.reader(key.log), handle.log_start(key.log), handle.readers().queues(group))
    else {
        return Vec::new();
    };
    let (catalogue, goal) = (handle.catalogue(), handle.compaction_goal(key.log).unwrap_or_default());
    let (local_start, mut known) = (reader.start(), BTreeMap::new());
    let mut is_compacted = |(log, _): Letter| {
        let compacts = |channel: &Channel| channel.is_live() && catalogue.settings(channel).compacts();
        *known
            .entry(log.generation)
            .or_insert_with(|| catalogue.channel_of(log.generation).is_some_and(compacts))
    };
    stored.read(|queues| {
        let Some(queue) = queues.all().get(&key) else { return Vec::new() };
        let end = start.max(goal.keys).max(queue.progress.source_lost_to).max(from);
        let all = queue.dead_letters.range(from..end).map(|(offset, dead)| (*offset, *dead));
        all.filter(|(offset, dead)| {
            *offset >= local_start || *offset < start && dead.letter.is_some_and(&mut is_compacted)
        })
        .take(count)
        .collect()
    })
}

/// Tells each queue which of its exposed dead letters are lost.
pub(super) async fn tell_queues(queues: WorkQueues<'_>, all: Vec<QueueLocation>) {
    for place in all {
        if let Err(error) = tell_queue(queues, place).await {
            tracing::debug!(log = %place.key.log, %error, "cannot check dead letters now");
        }
    }
}

async fn tell_queue(
    queues: WorkQueues<'_>,
    QueueLocation { key, group }: QueueLocation,
) -> Result<(), BrokerError> {
    let (mut pages, mut from) = (Pages::new(key.log, Isolation::Uncommitted), Offset::ZERO);
    loop {
        let some = exposed(queues.context.open()?, QueueLocation { key, group }, from, CHECKED_MAX);
        let Some(&(last, _)) = some.last() else { return Ok(()) };
        let mut without_record = Vec::new();
        for (offset, dead) in some {
            if Box::pin(pages.decoded(queues, offset)).await?.is_none() {
                without_record.push((offset, dead));
            }
        }
        let lost = Box::pin(without_copy(queues, without_record)).await?;
        if !lost.is_empty() {
            queues.send_job(key, group, Job::Lost(lost));
        }
        from = last.plus(1);
    }
}

/// Those of `all` that have no copy in a letter. A copy in a deleted channel stays, because an operator may restore it.
async fn without_copy(
    queues: WorkQueues<'_>,
    mut all: Vec<(Offset, DeadLetter)>,
) -> Result<Vec<(Offset, DeadLetter)>, BrokerError> {
    let mut unread: Vec<Letter> = all.iter().filter_map(|(_, dead)| copy_of(dead)).collect();
    let mut gone = BTreeSet::<Letter>::new();
    unread.sort_unstable();
    while !unread.is_empty() {
        let letters = queues.read_letters(&unread, false).await?;
        let read = unread.drain(..letters.len()).zip(letters);
        gone.extend(read.filter(|(_, letter)| letter.is_none()).map(|(place, _)| place));
    }
    // After the reads, because they find nothing in a deleted channel.
    let catalogue = queues.context.open()?.catalogue();
    gone.retain(|(log, _)| catalogue.channel_of(log.generation).is_some_and(Channel::is_live));
    all.retain(|(_, dead)| copy_of(dead).is_none_or(|letter| gone.contains(&letter)));
    Ok(all)
}

fn copy_of(dead: &DeadLetter) -> Option<Letter> {
    dead.letter.filter(|_| dead.has_copy)
}
