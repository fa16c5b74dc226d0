//! A queue needs care even while no client uses it: locks expire, delayed records become due, and retention
//! removes records. So each node has a timer that looks at all queues that the node leads.
//!
//! A *dead* record was given up, and waits for its *dead letter*: a notice in another channel, which may have
//! a copy of the record. The channel setting `retention.finished` removes the records that all queues have
//! finished. The setting `delete.unused.ms` deletes a channel that does not count as *used*.
//!
//! | a queue that this node leads | the timer |
//! |---|---|
//! | has locked, dead or delayed records | starts the queue's task, which ends locks, writes letters, and searches for the next delayed records |
//! | has unfinished records below the log start, or dead letters without a copy whose records are below it | lets the task count these records as removed |
//! | has other dead letters whose records are below the log start or may be compacted | searches for those whose record and letter are both [gone](super::letters::lost) |
//! | has dead letters whose records may be gone, or may be removed by `retention.finished` | asks which of these letters still [exist](super::letters::gaps) |
//! | has new records, and its channel has delays or its share group has a filter | lets the task move past the delayed and the filtered records, so that they no longer count as ready |
//! | keeps `retention.finished` from removing records that its filter has skipped | lets the task [check](super::leader::skipped) these records, and counts the channel as used |
//! | has unfinished records or dead letters | counts its channel and the channels of the letters as used |
//! | belongs to a share group with a dead-letter channel | counts the dead-letter channel as used, because the next record may fail |
//! | is in a channel that a mirror copies from another cluster | leaves the queue to the mirror |
//! | belongs to a deleted subscription | deletes the queue |
//!
//! The timer also renews the [reservations](super::workers::reservations) of this node, by which it keeps
//! other nodes from delivering records to a client.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidelog_engine::seeded;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::command::{Command, LOGS_PER_ENTRY_MAX};
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::{Queue, QueueCommand, QueueKey};
use tidelog_wire::ids::{GroupId, TimestampMs};
use tokio::sync::Mutex;

use super::jobs::Job;
use super::leader::serving_term;
use super::leader::skipped::needs_checks;
use super::letters::{gaps, lost};
use super::settings::{DEAD_LETTERS, FILTER};
use super::{WorkQueues, WorkQueuesState};
use crate::effects::Effects;

const TICK: Duration = Duration::from_millis(500);

/// Runs until the broker stops or is dropped.
pub(super) async fn run(shared: Weak<WorkQueuesState>, effects: Effects) {
    let asking = Arc::new(Mutex::new(effects.after(TICK)));
    let searching = Arc::default();
    loop {
        effects.sleep(TICK).await;
        let Some(shared) = shared.upgrade().filter(|shared| !shared.own.is_stopping()) else { return };
        let queues = shared.own();
        let Ok(handle) = queues.context.attached() else { continue };
        let groups = handle.groups().into_iter().filter(|group| *group != GroupId::META);
        let led: Vec<_> =
            groups.filter_map(|group| Some((group, serving_term(handle, group).ok()?))).collect();
        queues.shared.members.advance(handle, &led, effects.now(), queues.context.limits().groups.session);
        queues.shared.table.prune(effects.now());
        queues.shared.table.members().iter().for_each(|member| member.renew(queues, handle));

        let catalogue = handle.catalogue();
        let led = led.into_iter().map(|(group, _)| group).collect::<BTreeSet<_>>();
        led.iter().for_each(|group| look_after(queues, handle, &catalogue, *group));
        follow_logs(queues, handle, &catalogue, &led);
        gaps::ask_leaders(queues, handle, &led, &asking);
        lost::search(queues, handle, &led, &searching);
    }
}

fn look_after(queues: WorkQueues<'_>, handle: &NodeHandle, catalogue: &Catalogue, group: GroupId) {
    let Some(stored) = handle.readers().queues(group) else { return };
    let all: Vec<_> = stored.read(|queues| {
        queues
            .all()
            .iter()
            .map(|(key, queue)| (*key, queue.counts().locked + queue.counts().dead + queue.spans.len() > 0))
            .collect()
    });

    let mut keys = Vec::new();
    for (key, needs_timer) in all {
        if catalogue.has_deleted(key.queue) {
            keys.push(key);
        } else if needs_timer
            && catalogue.mirrored_by(key.log.generation).is_none()
            && !queues.shared.table.running.lock().contains_key(&key)
        {
            queues.send_job(key, group, Job::Look { moves_on: false });
        }
    }

    keys.truncate(LOGS_PER_ENTRY_MAX);
    if !keys.is_empty() {
        // The next tick repeats it if it fails.
        let deleting = handle.submit(group, Command::Queues(QueueCommand::Delete { keys }), TICK);
        queues.context.effects().executor.spawn(Box::pin(async move { drop(deleting.await) }));
    }
}

/// Compares each queue with its log, also one that is not stored yet.
fn follow_logs(queues: WorkQueues<'_>, handle: &NodeHandle, catalogue: &Catalogue, led: &BTreeSet<GroupId>) {
    let subscriptions = catalogue.share_groups().iter().flat_map(|(_, group)| {
        let target = group.settings.get(DEAD_LETTERS).and_then(|name| catalogue.channel(name));
        let has_filter = group.settings.get(FILTER).is_some_and(|text| !text.is_empty());
        group.channels.iter().map(move |(name, subscription)| (name, subscription, target, has_filter))
    });
    let mut used = BTreeSet::new();

    for (name, subscription, target, has_filter) in subscriptions.filter(|(_, one, ..)| one.is_active) {
        let Some(channel) = catalogue.channel(name) else { continue };
        if catalogue.mirrored_by(channel.generation).is_some() {
            used.extend(target.map(|target| target.generation));
            continue;
        }
        for (log, group) in channel.logs().filter(|(_, group)| led.contains(group)) {
            let (Some(reader), Some(start), Some(stored)) =
                (handle.reader(log), handle.log_start(log), handle.readers().queues(group))
            else {
                continue;
            };
            used.extend(target.map(|target| target.generation));

            let key = QueueKey { log, queue: subscription.queue };
            let mut look = |queue: &Queue| {
                let has_new = reader.end() > queue.progress.next;
                let holds_skipped = queue.filters.start().is_some() && needs_checks(catalogue, channel);
                let has_unfinished = has_new || queue.start() < queue.progress.next;
                if has_unfinished || holds_skipped || !queue.dead_letters.is_empty() {
                    used.insert(log.generation);
                }

                let letters = queue.dead_letters.values().filter_map(|dead| dead.letter);
                let copies = queue.records().values().filter_map(|record| record.copy);
                used.extend(letters.chain(copies).map(|(log, _)| log.generation));

                let (first, end) = queue.progress.unseen;
                let lacks_copy = queue.dead_letters.range(..start).any(|(_, dead)| !dead.has_copy);
                (
                    has_new && (has_filter || channel.settings.delays()) || holds_skipped,
                    queue.start() < start || first < end.min(start) || lacks_copy,
                )
            };

            let (moves_on, has_lost) = stored.read(|queues| match queues.all().get(&key) {
                Some(queue) => look(queue),
                None => look(&Queue::at(channel.first_offset(log.partition), TimestampMs::ZERO)),
            });
            if moves_on || has_lost && !queues.shared.table.running.lock().contains_key(&key) {
                queues.send_job(key, group, Job::Look { moves_on });
            }
        }
    }

    if !seeded!(DeleteUnusedJobs) {
        used.into_iter().for_each(|generation| handle.note_use(generation));
    }
}
