//! What the queues of a node need without any client.
//!
//! | a queue that this node leads | the timer |
//! |---|---|
//! | has locked, dead or delayed records | starts its task, which ends locks, writes letters, and searches for the next delayed records |
//! | has unfinished records below the log start | has its task count them |
//! | has new records in a channel with delays | has its task pass the delayed ones, so that they count as such |
//! | has lost its subscription | deletes it |

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use tidelog_consensus::apply::Catalogue;
use tidelog_consensus::entry::queues::{QueueCommand, QueueKey};
use tidelog_consensus::entry::{Command, LOGS_PER_ENTRY_MAX};
use tidelog_consensus::runtime::NodeHandle;
use tidelog_wire::ids::GroupId;

use super::jobs::Job;
use super::leader::serving_term;
use crate::{Broker, Effects, Shared};

const TICK: Duration = Duration::from_millis(500);

/// Runs until the broker stops or is dropped.
pub(crate) async fn run(shared: Weak<Shared>, effects: Effects) {
    loop {
        effects.sleep(TICK).await;
        let Some(broker) = shared.upgrade().map(Broker::of).filter(|broker| !broker.is_stopping()) else {
            return;
        };
        let Ok(handle) = broker.attached() else { continue };
        let groups = handle.groups().into_iter().filter(|group| *group != GroupId::META);
        let led: Vec<_> =
            groups.filter_map(|group| Some((group, serving_term(handle, group).ok()?))).collect();
        broker.shared.share_members.advance(
            handle,
            &led,
            (effects.now(), broker.shared.limits.groups.session),
        );
        broker.shared.queues.prune();
        let (catalogue, led) =
            (handle.catalogue(), led.into_iter().map(|(group, _)| group).collect::<BTreeSet<_>>());
        led.iter().for_each(|group| look_after(&broker, (handle, &catalogue), *group));
        pass_delayed(&broker, (handle, &catalogue), &led);
    }
}

fn look_after(broker: &Broker, (handle, catalogue): (&NodeHandle, &Catalogue), group: GroupId) {
    let Some(stored) = handle.readers().queues(group) else { return };
    let all: Vec<_> = stored.read(|queues| {
        queues
            .all()
            .iter()
            .map(|(key, queue)| {
                (*key, queue.counts().locked + queue.counts().dead + queue.spans.len() > 0, queue.start())
            })
            .collect()
    });
    let mut keys = Vec::new();
    for (key, needs_timer, start) in all {
        if catalogue.has_deleted(key.queue) {
            keys.push(key);
        } else if (needs_timer || handle.log_start(key.log) > Some(start))
            && !broker.shared.queues.running().contains_key(&key)
        {
            broker.send_job(key, group, Job::Look { passes_delayed: false });
        }
    }
    keys.truncate(LOGS_PER_ENTRY_MAX);
    if !keys.is_empty() {
        // The next tick repeats it if it fails.
        let deleting = handle.submit(group, Command::Queues(QueueCommand::Delete { keys }), TICK);
        broker.shared.effects.executor.spawn(Box::pin(async move { drop(deleting.await) }));
    }
}

fn pass_delayed(broker: &Broker, (handle, catalogue): (&NodeHandle, &Catalogue), led: &BTreeSet<GroupId>) {
    let subscriptions = catalogue.share_groups().iter().flat_map(|(_, group)| &group.channels);
    for (name, subscription) in subscriptions.filter(|(_, subscription)| subscription.is_active) {
        let logs = catalogue
            .channel(name)
            .filter(|channel| channel.settings.delays())
            .into_iter()
            .flat_map(|channel| channel.logs());
        for (log, group) in logs.filter(|(_, group)| led.contains(group)) {
            let key = QueueKey { log, queue: subscription.queue };
            let next = handle
                .readers()
                .queues(group)
                .and_then(|stored| stored.read(|queues| Some(queues.all().get(&key)?.progress.next)));
            if handle.reader(log).map(|reader| reader.end()) > next.or(catalogue.first_ever(log)) {
                broker.send_job(key, group, Job::Look { passes_delayed: true });
            }
        }
    }
}
