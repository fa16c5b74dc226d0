//! A long read or a write to another log would delay every worker that waits for a round. So the leader of a
//! queue runs such work in background tasks, and each result returns as a job of a later round.
//!
//! The tasks search for delayed records, read them ahead, read retried records from their dead letters, and
//! write dead letters. They end when the leader drops the pending state that started them.
//!
//! Not here: the check of skipped records (`super::skipped`), which starts its task in the same way.

use tidelog_node::runtime::NodeHandle;
use tidelog_state::queues::{FilterHistory, LETTERS_MAX, RecordState};
use tidelog_wire::ids::Offset;
use tokio::sync::SemaphorePermit;

use super::{CACHED_MIN, QueueLeader, TICK, Task};
use crate::error::{BrokerError, not_ready};
use crate::queues::ahead::AHEAD_BYTES_MAX;
use crate::queues::delays::Search;
use crate::queues::jobs::Job;
use crate::queues::letters::copies;
use crate::queues::letters::notices::DeadRecord;
use crate::queues::letters::writing::{self, Step};
use crate::queues::pages::Access;
use crate::queues::pending_state::ClockReadings;
use crate::queues::settings::ShareSettings;

impl Task {
    /// Waits for a turn to read much of the log, from `start` on.
    pub(super) async fn turn_to_scan(&self, start: Option<Offset>) -> Option<SemaphorePermit<'_>> {
        let reader = self.shared.own.attached().ok().and_then(|handle| handle.reader(self.key.log));
        let is_local = reader.is_some_and(|reader| start >= Some(reader.start()));
        let table = &self.shared.table;
        if is_local { &table.searches } else { &table.archive_searches }.acquire().await.ok()
    }
}

impl QueueLeader {
    /// Runs `work` beside the rounds of this pending state, and passes its result on as a job. After a failure, it pauses first.
    pub(super) fn spawn(&self, work: impl Future<Output = Job> + Send + 'static) {
        let inbox = self.task.inbox.clone();
        let effects = self.task.shared.own.effects().clone();
        let mut alive = self.alive.subscribe();
        self.task.shared.own.effects().executor.spawn(Box::pin(async move {
            let job = tokio::select! {
                biased;
                _ = alive.changed() => return,
                job = work => job,
            };
            if matches!(
                job,
                Job::Searched(_, Err(_)) | Job::Copied(_, Err(_)) | Job::DeadLettersWritten(_, Err(_))
            ) {
                effects.sleep(TICK).await;
            }
            drop(inbox.send(job).await);
        }));
    }

    pub(super) fn begin_search(&mut self, now: ClockReadings) {
        let Some(search) = self.state.delays.begin_search(&self.state.queue, now.wall) else { return };
        let task = self.task.clone();
        let number = self.number;
        let settings = self.state.settings.clone();
        let filters = self.state.queue.filters.clone();
        self.spawn(async move {
            Job::Searched(number, Box::pin(read_spans(&task, &settings, &filters, search)).await)
        });
    }

    pub(super) fn begin_read_ahead(&mut self, now: ClockReadings) {
        let cached_max = self.task.shared.own.limits().delayed_cached.max(CACHED_MIN);
        let bytes_max = AHEAD_BYTES_MAX / cached_max * self.state.delays.capacity;
        let Some(mut pass) = self.ahead.begin(&self.state.delays, now.wall, bytes_max) else { return };
        let task = self.task.clone();
        let number = self.number;
        let isolation = self.state.settings.isolation;
        self.spawn(async move {
            let _turn = task.turn_to_scan(pass.start()).await;
            Box::pin(pass.read(task.shared.own(), task.key.log, isolation)).await;
            Job::ReadAhead(number, Box::new(pass))
        });
    }

    pub(super) fn begin_copies(&mut self, now: ClockReadings) {
        let Some(wanted) = self.copies.begin(now.clock, |offset| self.state.is_deliverable(offset, now))
        else {
            return;
        };
        let Task { shared, key, .. } = self.task.clone();
        let number = self.number;
        let tenant = self.state.queue.progress.tenant;
        self.spawn(async move {
            Job::Copied(number, Box::pin(copies::read(shared.own(), key.log, tenant, wanted)).await)
        });
    }

    pub(super) fn begin_letters(&mut self, handle: &NodeHandle) {
        let queue = &self.state.queue;
        if queue.counts().dead == 0 {
            self.letter_error = None;
        }
        if self.letters_round.is_some() || queue.counts().dead == 0 {
            return;
        }

        let dead = |offset: &Offset| {
            let record = queue.records().get(offset)?;
            let RecordState::Dead(failure) = record.state else { return None };
            let report = queue.reports.get(offset).cloned();
            Some((
                DeadRecord { offset: *offset, deliveries: record.deliveries, failure, report },
                record.copy,
            ))
        };

        let oldest = queue.records().iter().find(|(_, record)| matches!(record.state, RecordState::Dead(_)));
        let is_awaited = self.removes_finished
            && oldest.is_some_and(|(offset, _)| handle.is_awaited_by_full_disks(self.task.key.log, *offset));
        // Retention may wait for a delayed record, or for another queue of the tenant. Neither goes on before a letter does.
        let is_blocking = self.removes_finished
            && queue.records().len() >= self.state.space.records_max
            && oldest.map(|(offset, _)| offset) == queue.records().keys().next();
        let dead = match queue.outbox.as_ref().filter(|outbox| !outbox.offsets.is_empty()) {
            Some(outbox) => outbox.offsets.iter().filter_map(dead).collect(),
            None => {
                // After a failure, the next records get their turn: only these may be too large.
                let takes_turns = self.letter_error.is_some() && !is_awaited;
                let from = if takes_turns { self.letters_next } else { Offset::ZERO };
                let some = |from| {
                    queue
                        .records()
                        .range(from..)
                        .filter_map(|(offset, _)| dead(offset))
                        .take(LETTERS_MAX)
                        .collect()
                };

                let some = Some::<Vec<_>>(some(from))
                    .filter(|found| !found.is_empty())
                    .unwrap_or_else(|| some(Offset::ZERO));
                self.letters_next = some.last().map_or(Offset::ZERO, |(dead, _)| dead.offset.plus(1));
                some
            }
        };

        let Task { shared, key, .. } = self.task.clone();
        let number = self.round;
        let outbox = queue.outbox.clone();
        self.letters_round = Some(number);

        let is_awaited = is_awaited || is_blocking;
        self.spawn(async move {
            Job::DeadLettersWritten(
                number,
                Box::pin(writing::advance(shared.own(), key, outbox, dead, is_awaited)).await,
            )
        });
    }

    pub(super) fn end_letters(&mut self, result: Result<Step, String>) {
        let log = self.task.key.log;
        let channel = self.task.shared.own.attached().ok().and_then(|handle| handle.channel_name(log));
        let group = &self.share_group;
        let last_error = result.as_ref().err().cloned();
        if let (None, Some(reason)) =
            (std::mem::replace(&mut self.letter_error, last_error), &self.letter_error)
        {
            tracing::warn!(%log, channel, group, "dead letters wait: {reason}");
        }

        self.letters_round = None;
        let Ok(Step { finished, outbox }) = result else { return };
        finished.iter().for_each(|&(offset, letter, has_copy)| self.state.give_up(offset, letter, has_copy));
        match outbox {
            Some(outbox) => self.state.set_outbox(outbox),
            None => {
                let offsets: Vec<u64> = finished.iter().map(|(offset, ..)| offset.get()).collect();
                tracing::warn!(%log, channel, group, ?offsets, "records are given up, and their share group has no dead-letter channel");
            }
        }
    }
}

/// Reads the spans of a search. Fails unless all that it needs can be read.
async fn read_spans(
    task: &Task,
    settings: &ShareSettings,
    filters: &FilterHistory,
    mut search: Search,
) -> Result<Box<Search>, BrokerError> {
    let queues = task.shared.own();
    let log = task.key.log;
    let _turn = task.turn_to_scan(search.start()).await;
    while let Some((mut from, end)) = search.next_span() {
        while from < end {
            let page = queues.read_page(log, settings.isolation, from, Access::Sequential).await?;
            if page.next <= from {
                return Err(not_ready!("offset {from} of {log:#}"));
            }

            let records = page.records.iter().map(|(record, _)| record).filter(|record| record.offset < end);
            records
                .filter(|record| !filters.has_skipped(record))
                .filter_map(|record| Some((record.deliver_at?, record.offset)))
                .for_each(|due| search.note(due));
            from = page.next;
        }
    }
    Ok(Box::new(search))
}
