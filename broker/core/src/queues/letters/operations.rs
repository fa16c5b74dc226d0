//! When a work queue gives a record up, it writes a notice, the *dead letter*, to another channel. Operators
//! need to list, retry and discard such records, and a repeated request must not retry a record twice.
//!
//! So the queue itself lists each record that it has given up, with the place of its letter. A retry removes
//! the record from that list and makes it wait for a worker, both in one raft entry. Readers and writers of
//! the dead-letter channel have no effect on a retry.
//!
//! Not here: writing letters (`super::writing`), and delivering their copies (`super::copies`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_consensus::core::ProposeError;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{
    DEAD_LETTERS_PER_REQUEST_MAX, DeadLetterAction, DeadLetterInfo, EventKind, Isolation, OffsetSpec,
    SettleResult, typed,
};
use tidelog_state::cluster::events::quoted;
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::{DeadLetter, Letter, Queue, RecordState};
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::lengths::{narrow, wide};
use tidelog_wire::records::{Record, Records};

use super::notices::{alone, names, only_notice, reason, report};
use super::reports;
use super::writing::bytes_of;
use crate::error::{BrokerError, not_ready};
use crate::forwarding::PAYLOAD_BYTES_MAX;
use crate::place::log_barrier;
use crate::queues::jobs::{Job, SettleJob};
use crate::queues::pages::Pages;
use crate::queues::{QueueLocation, WorkQueues};

/// Most dead letters of a list with their reports.
const REPORTED_MAX: usize = 256;

impl WorkQueues<'_> {
    /// Up to `count` dead letters of `group` in a log that this node leads, from an offset on. Includes the records that wait
    /// for their letter. With `with_reports`, it reads the letters in the channels that the client may read.
    pub async fn dead_letters(
        self,
        group: &str,
        log: LogId,
        from: Offset,
        count: u32,
        with_reports: bool,
    ) -> Result<Vec<DeadLetterInfo>, BrokerError> {
        let place = self.locate_current(group, log).await?;
        let count =
            narrow(count.into()).min(if with_reports { REPORTED_MAX } else { DEAD_LETTERS_PER_REQUEST_MAX });
        let mut listed = self.read_queue(place, |queue| listed(queue, from, count))?;
        let node = self.context.open()?;
        for info in &mut listed {
            info.report = info.report.take().map(|stored| reports::original(node, log, stored));
        }

        let catalogue = node.catalogue();
        let may_read = |(log, _): &Letter| {
            catalogue
                .name_of(log.generation)
                .is_some_and(|name| self.context.may(Operation::Read, ResourceKind::Channel, name))
        };
        let mut unread: Vec<_> = listed
            .iter_mut()
            .filter(|_| with_reports)
            .filter_map(|info| Some((info.letter.filter(may_read)?, info)))
            .collect();
        let own = self.shared.own();
        let deadline = self.context.deadline();

        while !unread.is_empty() {
            let places: Vec<Letter> = unread.iter().map(|(letter, _)| *letter).collect();
            let late = || not_ready!("the dead-letter channel");
            let letters = own
                .context
                .effects()
                .by(deadline, own.read_letters(&places, false))
                .await
                .ok_or_else(late)??;

            for ((_, info), letter) in unread.drain(..letters.len()).zip(letters) {
                if let Some(letter) = letter.filter(|letter| names(letter, log.partition, info.offset)) {
                    info.written_at = Some(letter.timestamp);
                    info.report = report(&letter);
                }
            }
        }
        Ok(listed)
    }

    /// Retries or discards the dead letters of `group` with these offsets, in a log that this node leads. To
    /// discard them, the client also needs `delete` on the share group.
    pub async fn settle(
        self,
        group: &str,
        log: LogId,
        offsets: Vec<Offset>,
        action: DeadLetterAction,
    ) -> Result<SettleResult, BrokerError> {
        if action == DeadLetterAction::Discard {
            self.check_group(Operation::Delete, group)?;
        }

        let place = self.locate_current(group, log).await?;
        if offsets.len() > DEAD_LETTERS_PER_REQUEST_MAX {
            let reason =
                format!("{} offsets, at most {DEAD_LETTERS_PER_REQUEST_MAX} are allowed", offsets.len());
            return Err(BrokerError::InvalidRequest { reason });
        }

        let handle = self.context.open()?;
        let offsets = BTreeSet::from_iter(offsets);
        let mut starts = BTreeMap::new();
        let start = handle.log_start(log).filter(|_| action == DeadLetterAction::Retry).unwrap_or_default();
        let goal =
            handle.compaction_goal(log).filter(|_| action == DeadLetterAction::Retry).unwrap_or_default();
        let own = self.shared.own();
        let mut pages = Pages::new(log, Isolation::Uncommitted);
        let mut compacted = BTreeSet::new();

        for &offset in offsets.range(start..goal.keys.max(start)) {
            compacted.extend(pages.decoded(own, offset).await?.is_none().then_some(offset));
        }

        let with_letters = self.read_queue(place, |queue| {
            offsets
                .range(..start)
                .chain(&compacted)
                .filter_map(|offset| Some(queue.dead_letters.get(offset)?.letter?.0))
                .collect::<BTreeSet<_>>()
        })?;

        for log in with_letters {
            starts.insert(log, own.first_letter(log).await?);
        }

        self.context.admit_changes(1).await?;
        let settled =
            self.ask(place, |to| Job::Settle(SettleJob { offsets, action, starts, compacted }, to)).await;
        let of = format!("share group {} in {}", quoted(group), handle.describe_log(log));
        self.record_settling(action, &of, settled.as_ref()).await?;
        settled
    }

    async fn record_settling(
        self,
        action: DeadLetterAction,
        of: &str,
        settled: Result<&SettleResult, &BrokerError>,
    ) -> Result<(), BrokerError> {
        let (verb, past) =
            if action == DeadLetterAction::Retry { ("retry", "retried") } else { ("discard", "discarded") };
        match settled.map(|settled| settled.done.len()) {
            Ok(0) => {
                let text = format!("asked to {verb} dead letters of {of}, which changed nothing");
                self.context.record_repetition(EventKind::Group, text).await
            }
            Ok(count) => {
                self.context
                    .record_event(EventKind::Group, format!("{past} {count} dead letters of {of}"))
                    .await
            }
            Err(BrokerError::Propose(ProposeError::MayHaveCommitted { .. })) => {
                self.context
                    .record_event(EventKind::Group, format!("may have {past} dead letters of {of}"))
                    .await
            }
            Err(_) => Ok(()),
        }
    }

    /// Answers `QueueRequest::Relink`. The client vouches that the `copies` are true, so it must be an administrator.
    pub(in crate::queues) async fn relink(
        self,
        group: &str,
        log: LogId,
        copies: Vec<(LogId, Letter)>,
    ) -> Result<u64, BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let handle = self.context.open()?;
        let catalogue = self.current_catalogue().await?;
        let place = self.locate_current(group, log).await?;
        let copies: BTreeMap<_, _> = copies
            .into_iter()
            .filter(|(from, _)| is_deleted(&catalogue, *from))
            .filter_map(|(from, (copy, end))| Some((from, (copy, catalogue.first_offset(copy)?..end))))
            .collect();
        let has_copies = !copies.is_empty();

        self.ask(place, |to| Job::Relink(copies, to)).await?;
        if has_copies {
            let of = format!("share group {} in {}", quoted(group), handle.describe_log(log));
            self.context
                .record_event(EventKind::Group, format!("linked restored dead letters to {of}"))
                .await?;
        }

        let compacted_to = handle.compaction_goal(log).unwrap_or_default().keys;
        let intact_from = handle.log_start(log).unwrap_or_default().max(compacted_to);
        let is_lost =
            |(offset, (of, _)): &(Offset, Letter)| *offset < intact_from && is_deleted(&catalogue, *of);
        self.read_queue(place, |queue| wide(queue.copies().filter(is_lost).count()))
    }

    /// Finds a queue that this node leads, and waits until it has all earlier changes.
    async fn locate_current(self, group: &str, log: LogId) -> Result<QueueLocation, BrokerError> {
        let place = match self.locate(group, log) {
            Ok(place) => place,
            Err(error) => return Err(self.confirmed(error).await),
        };
        log_barrier(self.context.open()?, place.group, log, self.context.limits().request).await?;
        Ok(place)
    }

    /// What `read` returns for a stored queue, or the default for one that is not stored.
    fn read_queue<T: Default>(
        self,
        QueueLocation { key, group }: QueueLocation,
        read: impl FnOnce(&Queue) -> T,
    ) -> Result<T, BrokerError> {
        let found = self
            .context
            .open()?
            .readers()
            .read_queues(group, key.log, |queues| queues.all().get(&key).map(read));
        Ok(found.ok_or_else(|| not_ready!("{:#}", key.log))?.unwrap_or_default())
    }

    /// Answers `QueueRequest::ReadLetters`: at least the first letter, and more up to 2 MiB.
    pub(in crate::queues) async fn stored_letters(
        self,
        log: LogId,
        offsets: Vec<Offset>,
        with_records: bool,
    ) -> Result<Vec<Option<Vec<u8>>>, BrokerError> {
        let mut letters = Vec::new();
        let mut bytes = 0;
        self.context.check_cluster(Operation::Alter)?;

        let handle = self.context.open()?;
        log_barrier(handle, self.context.led_group(handle, log)?, log, self.context.limits().request).await?;
        let end = handle.reader(log).ok_or_else(|| not_ready!("{log:#}"))?.end();
        let mut pages = Pages::new(log, Isolation::Uncommitted);
        for offset in offsets.into_iter().take(DEAD_LETTERS_PER_REQUEST_MAX) {
            let letter = if offset < end { pages.decoded(self, offset).await? } else { None };
            bytes += letter.as_ref().map_or(0, bytes_of);
            if bytes > PAYLOAD_BYTES_MAX && !letters.is_empty() {
                break;
            }

            let letter = letter.map(|letter| if with_records { letter } else { only_notice(letter) });
            letters.push(letter.as_ref().and_then(alone).map(|batch| batch.bytes().to_vec()));
        }
        Ok(letters)
    }

    /// Reads at least the first of these letters. `None` stands for one that is gone.
    pub(in crate::queues) async fn read_letters(
        self,
        places: &[Letter],
        with_records: bool,
    ) -> Result<Vec<Option<Record>>, BrokerError> {
        let Some(&(log, _)) = places.first() else { return Ok(Vec::new()) };
        let offsets: Vec<Offset> =
            places.iter().take_while(|(of, _)| *of == log).map(|(_, offset)| *offset).collect();
        let asked = offsets.len();
        if is_deleted(&self.context.open()?.catalogue(), log) {
            return Ok(vec![None; asked]);
        }

        let request = typed::read_letters(log, offsets, with_records);
        let invalid = |reason: String| BrokerError::ReadFailed { log, reason };
        let decode = |bytes: Vec<u8>| {
            let batch = AnyBatch::parse(bytes.into(), BatchLimits::CAP)
                .map_err(|error| invalid(error.to_string()))?;
            Records::of(batch)
                .and_then(|mut records| records.next().transpose())
                .map_err(|error| invalid(error.to_string()))
        };

        let letters = self.shared.ask(request).await?;
        if !(1..=asked).contains(&letters.len()) {
            return Err(invalid("its leader has not answered with letters".to_owned()));
        }
        letters.into_iter().map(|letter| letter.map_or(Ok(None), decode)).collect()
    }

    /// No letter below this offset of `log` exists any more.
    async fn first_letter(self, log: LogId) -> Result<Offset, BrokerError> {
        if is_deleted(&self.context.open()?.catalogue(), log) {
            return Ok(Offset(u64::MAX));
        }
        self.shared.ask(typed::offset_at(log, OffsetSpec::Earliest)).await
    }
}

fn is_deleted(catalogue: &Catalogue, log: LogId) -> bool {
    catalogue.was_minted(log.generation)
        && catalogue.channel_of(log.generation).is_none_or(|channel| !channel.is_live())
}

/// The first dead letters and dead records of a queue from an offset on.
fn listed(queue: &Queue, from: Offset, count: usize) -> Vec<DeadLetterInfo> {
    let unwritten = queue.records().range(from..).filter_map(|(offset, record)| {
        let RecordState::Dead(failure) = record.state else { return None };
        Some((*offset, DeadLetter { deliveries: record.deliveries, failure, letter: None, has_copy: false }))
    });
    let written = queue.dead_letters.range(from..).map(|(offset, dead)| (*offset, *dead));
    let all: BTreeMap<_, _> = unwritten.take(count).chain(written.take(count)).collect();
    let info = |(offset, DeadLetter { deliveries, failure, letter, .. })| DeadLetterInfo {
        offset,
        deliveries,
        reason: reason(failure).to_owned(),
        letter,
        written_at: None,
        report: queue.reports.get(&offset).cloned(),
    };
    all.into_iter().take(count).map(info).collect()
}
