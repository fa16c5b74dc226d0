//! Operators need to see how many records of a queue are ready, locked by a worker or given up, and why a
//! queue is stuck. This module describes the queues that this node leads, from their applied state.

use std::collections::BTreeSet;

use tidelog_messages::protocol::{QueueInfo, StuckCause};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::{FILTERS_MAX, NEVER, Queue, QueueKey, Queues};
use tidelog_wire::ids::{Generation, GroupId, Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use super::WorkQueues;
use super::requests::tenant_of;
use super::settings::ShareSettings;
use super::space::Space;
use super::table::TaskHandle;
use crate::records::committed::visible_to;

/// A queue, with what monitoring needs beside its description.
#[derive(Debug)]
pub(crate) struct QueueState {
    pub(crate) info: QueueInfo,
    /// The cause of [`QueueInfo::trouble`].
    pub(crate) cause: Option<StuckCause>,
    /// The first offset that it has not reached.
    pub(crate) next: Offset,
    /// So many of the ready offsets wait for the end of an open transaction.
    pub(crate) held_back: u64,
    /// Most locks that its share group allows.
    pub(crate) locks_max: u64,
    /// Whether `retention.finished` waits for one of its dead letters.
    pub(crate) holds_retention: bool,
}

impl WorkQueues<'_> {
    /// The applied state of a queue, without its oldest record and the channels of its letters. `None` if its
    /// log is not open here, or if this node does not know its share group.
    pub(crate) fn queue_state(
        self,
        handle: &NodeHandle,
        catalogue: &Catalogue,
        key: QueueKey,
        group: GroupId,
    ) -> Option<QueueState> {
        let settings = ShareSettings::of(&catalogue.share_groups().owner(key.queue)?.1.settings);
        let reader = handle.reader(key.log)?;
        let visible_end = reader.seeing(visible_to(settings.isolation)).end();
        let end = reader.end();
        let log_start = handle.log_start(key.log)?;
        let of_task = |running: &TaskHandle| (running.last_error.clone(), running.unclaimed);
        let (last_error, unclaimed) =
            self.shared.table.running.lock().get(&key).map(of_task).unwrap_or_default();
        let alone = self.context.limits().unfinished_records;
        let info = |queue: &Queue, all: &Queues| {
            let counts = queue.counts();
            let progress = queue.progress;
            let max = Space::of(Some(queue), tenant_of(catalogue, key), all, alone).records_max;
            let limit = reached_limit(queue, &settings, max, alone);
            let (cause, trouble) = last_error.clone().or(limit.map(|text| (StuckCause::Full, text))).unzip();
            let info = QueueInfo {
                log: key.log,
                start: queue.start(),
                ready: end.get().saturating_sub(progress.next.max(log_start).get()),
                locked: wide(counts.locked),
                waiting: wide(queue.records().len() - counts.locked - counts.dead),
                delayed: queue.delayed(),
                dead: wide(counts.dead),
                dead_letters: wide(queue.dead_letters.len()),
                accepted: progress.accepted,
                given_up: progress.given_up,
                discarded: progress.discarded,
                skipped: progress.filtered,
                unclaimed: unclaimed.filter(|_| unclaimed == queue.filters.start()),
                removed_at: progress.removed_at,
                removed: progress.removed.saturating_add(log_start.get().saturating_sub(progress.next.get())),
                oldest: None,
                delivered_at: progress.delivered_at,
                due: Some(progress.wake).filter(|wake| *wake != NEVER),
                trouble,
                letter_channels: Vec::new(),
            };

            let held_back = end.get().saturating_sub(visible_end.get()).min(info.ready);
            let holds_retention = handle.first_without_copy(catalogue, key, queue, log_start).is_some();
            let next = progress.next;
            let locks_max = wide(settings.locks_max);
            QueueState { info, cause, next, held_back, locks_max, holds_retention }
        };

        let first = || catalogue.first_ever(key.log).unwrap_or_default();
        handle.readers().read_queues(group, key.log, |queues| match queues.all().get(&key) {
            Some(queue) => info(queue, queues),
            None => info(&Queue::at(first(), TimestampMs::ZERO), queues),
        })
    }

    /// The description in [`WorkQueues::queue_state`], with the channels of its letters. That reads all its dead letters.
    pub(super) fn queue_info(
        self,
        handle: &NodeHandle,
        catalogue: &Catalogue,
        key: QueueKey,
        group: GroupId,
    ) -> Option<QueueInfo> {
        let info = self.queue_state(handle, catalogue, key, group)?.info;
        let found = handle
            .readers()
            .read_queues(group, key.log, |queues| queues.all().get(&key).map(letter_channels))?;
        Some(QueueInfo { letter_channels: found.unwrap_or_default(), ..info })
    }

    /// Adds the time of each queue's oldest record. That reads one batch of each queue with unfinished records.
    pub(crate) async fn with_oldest(self, handle: &NodeHandle, mut queues: Vec<QueueInfo>) -> Vec<QueueInfo> {
        let Some(turn) = self.context.turn(self.records().time_lookups(), self.context.deadline()).await
        else {
            return queues;
        };
        let handle = handle.clone();
        let without = queues.clone();
        let reading = self.context.effects().blocking(async move {
            for queue in queues.iter_mut().filter(|queue| queue.unfinished() > 0) {
                let reader = handle.reader(queue.log);
                queue.oldest = reader
                    .and_then(|reader| reader.append_time_from(queue.start.max(reader.start())).ok()?);
            }
            drop(turn);
            queues
        });
        reading.await.unwrap_or(without)
    }
}

/// Why a queue takes no new record. It may have `max` unfinished ones, and `alone` without the other queues.
fn reached_limit(queue: &Queue, settings: &ShareSettings, max: usize, alone: usize) -> Option<String> {
    if !queue.can_apply(settings.filter.as_ref()) {
        return Some(format!(
            "it has delayed records under {FILTERS_MAX} filters, the limit, and takes no new record: set `share.filter` back, \
             or wait for these records"
        ));
    }
    (queue.records().len() >= max).then(|| match max == alone {
        true => format!("it has {max} unfinished records, the limit, and delivers only retries"),
        false => "its tenant has its share of the unfinished records of the raft group, so it delivers only retries".to_owned(),
    })
}

/// The channels with letters of a queue. A share group may have had other dead-letter channels before its
/// current one.
fn letter_channels(queue: &Queue) -> Vec<Generation> {
    let of_dead = queue.dead_letters.values().filter_map(|dead| dead.letter);
    let of_retried = queue.records().values().filter_map(|record| record.copy);
    let mut all = BTreeSet::new();
    all.extend(of_dead.chain(of_retried).map(|(log, _)| log.generation));
    all.into_iter().collect()
}
