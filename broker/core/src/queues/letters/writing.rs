//! A record that a queue has given up is *dead*. It must get a notice, its *letter*, in the dead-letter
//! channel of its share group, the *target*. A failover must neither lose the letter nor write it twice. The
//! queue and the target may be in different raft groups, and a leader may fail at any step. So the queue uses
//! an outbox:
//!
//! 1. An entry of the queue fixes one batch in its *outbox*: the dead records, the target log, a producer id
//!    and a sequence number.
//! 2. The leader appends the batch as an idempotent producer. A new leader sends the same batch, and the
//!    target recognizes the duplicate.
//! 3. Only after the acknowledgement does another entry finish the records. That entry notes where their
//!    letters are.
//!
//! The queue abandons a fixed batch, and fixes a new batch, if the target no longer knows the producer or was
//! replaced, or if the letters no longer fit. A record may then get a second letter.
//!
//! The leader acts for the principal that has chosen the target. Each step checks that this principal may
//! read the records and write to the target. A majority first confirms that this node knows the current
//! permissions and settings.
//!
//! The channel setting `retention.finished` removes finished records, so a letter becomes the only copy of
//! its record. The letter must then have the whole record, or the record stays dead. (A share group can turn
//! these copies off.) With this setting, letters may use the last space of full disks in only two cases:
//!
//! - Retention waits for the oldest dead record. Its letter goes first, because later letters would use up
//!   the space and free none. Only a batch that is already fixed must go before it, because the target may
//!   have that batch.
//! - Dead records keep a queue at its limit of unfinished records. Until they get their letters, the queue
//!   cannot deliver the delayed records for which retention may wait.
//!
//! A backup copies the state of all queues before it reads any log end. So the backup has the letter of each
//! record that it shows as finished.
//!
//! While the target is missing or accepts no batch, the records stay dead. They also stay dead if the letters
//! have copies and the target is compacted. This module finishes a record without a letter only if a majority
//! has confirmed that the share group has no target. An operator can also retry or discard a record whose
//! letter cannot be written.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_engine::seeded;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{ErrorCode, Isolation, Retry, typed};
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::{LETTERS_MAX, Letter, Outbox, QueueKey};
use tidelog_wire::batch::{HEADER_BYTES, ProducerStamp};
use tidelog_wire::ids::{LogId, Offset, Partition, ProducerId, TimestampMs};
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::{BATCH_BYTES_CAP, RECORD_HEADERS_MAX};
use tidelog_wire::records::Record;

use super::notices::{self, DeadRecord, has_copy, notice, only_notice, original, with_copy, without_value};
use super::reports;
use crate::error::BrokerError;
use crate::forwarding::PAYLOAD_BYTES_MAX;
use crate::place;
use crate::queues::WorkQueues;
use crate::queues::pages::Pages;
use crate::queues::settings::{COPIES, DEAD_LETTERS, ShareSettings};

/// More bytes than a record needs besides its key, value and headers, and twice as many as a header needs besides its own.
const FRAMING_BYTES: usize = 24;

/// A dead record, with the earlier letter that has its copy.
pub(in crate::queues) type UnwrittenLetter = (DeadRecord, Option<Letter>);

/// The next change of a queue with dead records.
#[derive(Debug)]
pub(in crate::queues) struct Step {
    /// These records are finished. Each has the place of its letter, and whether that has the whole record.
    pub(in crate::queues) finished: Vec<(Offset, Option<Letter>, bool)>,
    /// The new outbox. `None` if the share group has no target.
    pub(in crate::queues) outbox: Option<Outbox>,
}

impl Step {
    /// The target has the batch of `outbox` at `base`. The `copied` letters have their whole record.
    fn stored(outbox: &Outbox, base: Offset, dead: &[UnwrittenLetter], copied: Vec<bool>) -> Self {
        debug_assert_eq!(copied.len(), dead.len(), "the batch has one letter for each dead record");

        let finished = dead.iter().zip(copied).zip(0..).map(|(((dead, _), has_copy), number)| {
            (dead.offset, Some((outbox.target, base.plus(number))), has_copy)
        });
        let sequence = outbox.sequence + i32::try_from(dead.len()).unwrap_or(0);
        Self {
            finished: finished.collect(),
            outbox: Some(Outbox { sequence, offsets: Vec::new(), ..*outbox }),
        }
    }
}

/// The queue whose letters are written.
struct Origin<'a> {
    queues: WorkQueues<'a>,
    catalogue: &'a Catalogue,
    log: LogId,
    channel: &'a Channel,
    group: &'a str,
    settings: ShareSettings,
    /// Whether its channel has `retention.finished`.
    removes_finished: bool,
    /// Whether full disks wait for the letter of its oldest dead record.
    is_awaited: bool,
}

/// A dead-letter channel that the queue may use.
struct Target<'a> {
    channel: &'a Channel,
    /// The bytes for the letters of one batch.
    space: usize,
    /// The same for a letter that has a batch of its own.
    space_alone: usize,
}

/// Takes the next step for the stored `outbox`. `dead` are the records of its batch if it has one, and else the oldest dead
/// ones. `is_awaited`: full disks wait for the letter of the oldest one. Fails with the reason for people.
pub(in crate::queues) async fn advance(
    queues: WorkQueues<'_>,
    key: QueueKey,
    outbox: Option<Outbox>,
    dead: Vec<UnwrittenLetter>,
    is_awaited: bool,
) -> Result<Step, String> {
    let handle = queues.context.open().map_err(|error| error.to_string())?;
    if !handle.confirm_catalogue(queues.context.limits().request).await {
        return Err("no majority confirms the settings of the group".to_owned());
    }

    let catalogue = &handle.catalogue();
    let found = catalogue.share_groups().owner(key.queue).zip(catalogue.channel_of(key.log.generation));
    let ((group, stored), channel) = found.ok_or("the queue is being deleted")?;
    let mut settings = ShareSettings::of(&stored.settings);
    let removes_finished = catalogue.settings(channel).removes_finished();
    settings.copies_records |= removes_finished && !stored.settings.contains_key(COPIES);

    let origin =
        Origin { queues, catalogue, log: key.log, channel, group, settings, removes_finished, is_awaited };
    match outbox {
        Some(outbox) if !outbox.offsets.is_empty() => origin.send(outbox, &dead).await,
        outbox => origin.fix(outbox, &dead).await,
    }
}

impl<'a> Origin<'a> {
    /// Checks that `channel` can take the letters, and that their principal may move the records there.
    fn target(&self, channel: &'a Channel) -> Result<Target<'a>, String> {
        let name = &channel.name;
        let settings = self.catalogue.settings(channel);
        if self.settings.copies_records && settings.compacts() {
            return Err(format!(
                "the dead-letter channel `{name}` is compacted, so letters with one key would replace each other: run \
                 `tidelog channel configure {name} --set cleanup.policy=delete`"
            ));
        }

        let actor = self
            .settings
            .letters_for
            .clone()
            .map(|principal| self.queues.context.for_caller(Some(principal), None, None));
        let actor = actor.filter(|_| !seeded!(LettersWithoutRights));
        let may = |operation, name| actor.as_ref().is_none_or(|actor| actor.may_unattended(operation, name));
        let denied = [(Operation::Read, &self.channel.name), (Operation::Write, name)]
            .into_iter()
            .find(|(operation, name)| !may(*operation, name));

        if let Some(((operation, denied), principal)) = denied.zip(self.settings.letters_for.as_ref()) {
            let operation = operation.name();
            return Err(format!(
                "the letters are written for {principal}, which lacks `{operation}` on channel `{denied}`: allow that, or set \
                 `{DEAD_LETTERS}` of the group again as a principal that has it"
            ));
        }

        let limit = self.queues.records().batch_bytes_max(&settings);
        let space = limit.min(PAYLOAD_BYTES_MAX).saturating_sub(HEADER_BYTES);
        // The creator of a channel chooses its limit, too.
        let may_choose_limit =
            may(Operation::AlterConfigs, name) || actor.as_ref().is_some_and(|actor| actor.may_create(name));
        let alone = if self.needs_copy() && may_choose_limit { BATCH_BYTES_CAP } else { limit };
        Ok(Target { channel, space, space_alone: alone.saturating_sub(HEADER_BYTES) })
    }

    const fn needs_copy(&self) -> bool {
        self.removes_finished && self.settings.copies_records
    }

    /// The partition of `channel` for a new producer of letters.
    fn partition_in(&self, channel: &Channel) -> Partition {
        Partition(self.log.partition.get() % channel.partitions().max(1))
    }

    /// Whether the letters compete for the last space on the disks of `channel`. Fails if they must leave it to others.
    fn is_space_scarce(&self, channel: &Channel) -> Result<bool, String> {
        let handle = self.queues.context.attached().map_err(|error| error.to_string())?;
        let group = channel.group(self.partition_in(channel));
        let is_scarce = self.removes_finished && group.is_some_and(|group| handle.has_full_disks(group));
        if is_scarce && !self.is_awaited {
            return Err(format!(
                "the disks of `{}` are full, and no letter would free space yet: retention waits for an earlier record, or the \
                 dead ones are in the newest segment",
                channel.name
            ));
        }
        Ok(is_scarce)
    }

    /// Chooses the next batch: as many letters as fit, and at least one.
    async fn fix(&self, last: Option<Outbox>, dead: &[UnwrittenLetter]) -> Result<Step, String> {
        let Some(name) = &self.settings.dead_letters else {
            return Ok(Step {
                finished: dead.iter().map(|(dead, _)| (dead.offset, None, false)).collect(),
                outbox: None,
            });
        };

        let missing = || {
            format!(
                "the dead-letter channel `{name}` does not exist: create it with `tidelog channel create {name}`"
            )
        };
        let target = self.target(place::live(self.catalogue, name).ok_or_else(missing)?)?;
        let is_scarce = self.is_space_scarce(target.channel)?;
        let channel = target.channel;
        let _turn = self.queues.shared.table.letter_turn(target.channel.generation).await;
        let mut pages = Pages::new(self.log, Isolation::Uncommitted);
        let mut space = target.space;
        let mut offsets = Vec::new();

        for (dead, copy) in dead.iter().take(LETTERS_MAX) {
            let letter = match self.letter(&mut pages, &target, dead, *copy).await? {
                Some(letter) => letter,
                None if is_scarce => break,
                None => continue,
            };
            if bytes_of(&letter) > space && !offsets.is_empty() {
                break;
            }

            space = space.saturating_sub(bytes_of(&letter));
            offsets.push(dead.offset);
        }

        if let Some((first, _)) = dead.first().filter(|_| offsets.is_empty()) {
            return Err(format!(
                "the record at offset {} does not fit into a batch of `{name}`, so its channel keeps it: raise \
                 `max.message.bytes` of `{name}`, or retry or discard the record",
                first.offset
            ));
        }

        let usable = |last: &Outbox| {
            last.target.generation == channel.generation
                && last.producer != ProducerId::ZERO
                && last.sequence < i32::MAX / 2
        };
        let outbox = match last.filter(usable) {
            Some(last) => Outbox { offsets, ..last },
            None => {
                let partition = self.partition_in(channel);
                let producer =
                    self.queues.channels().init_producer().await.map_err(|error| error.to_string())?;
                Outbox {
                    target: LogId { generation: channel.generation, partition },
                    producer,
                    sequence: 0,
                    offsets,
                }
            }
        };
        Ok(Step { finished: Vec::new(), outbox: Some(outbox) })
    }

    /// Appends the batch of `outbox`. Gives the batch up if the target cannot have it, so that the next step fixes another.
    async fn send(&self, outbox: Outbox, dead: &[UnwrittenLetter]) -> Result<Step, String> {
        let Outbox { target: log, producer, sequence, .. } = outbox;
        let unfixed = Outbox { producer: ProducerId::ZERO, offsets: Vec::new(), ..outbox };
        let abandoned = Step { finished: Vec::new(), outbox: Some(unfixed) };
        let Some(channel) = self.catalogue.channel_of(log.generation).filter(|channel| channel.is_live())
        else {
            return Ok(abandoned);
        };
        let is_replaced = self.settings.dead_letters.as_ref() != Some(&channel.name);
        let target = match self.target(channel) {
            Err(_) if is_replaced => return Ok(abandoned),
            target => target?,
        };
        let _turn = self.queues.shared.table.letter_turn(channel.generation).await;
        let stamp = ProducerStamp { id: producer, epoch: 0, first_sequence: sequence };
        let Some((batch, copied)) = self.batch(dead, &target, stamp).await? else { return Ok(abandoned) };
        let frees_space = self.is_awaited;
        let exceeds_limit = target.space_alone + HEADER_BYTES == BATCH_BYTES_CAP;
        let request = typed::write_letters(log, frees_space, exceeds_limit, batch);
        let cluster = Arc::clone(&self.queues.shared.cluster);
        let sending = async move { request.call(|request, batch| cluster.call(request, batch)).await };

        if seeded!(FinishWithoutLetter) {
            self.queues.context.effects().executor.spawn(Box::pin(async move { drop(sending.await) }));
            return Ok(Step::stored(&outbox, Offset::ZERO, dead, copied));
        }

        let error = match sending.await {
            Ok((base_offset, duplicate)) => {
                let copied =
                    if duplicate { self.stored_copies(log, base_offset, copied).await? } else { copied };
                return Ok(Step::stored(&outbox, base_offset, dead, copied));
            }
            Err(error) => error,
        };

        if seeded!(NewSequenceForLetter) {
            return Ok(abandoned);
        }

        let is_forgotten = matches!(
            error.code,
            ErrorCode::UnknownProducer | ErrorCode::OutOfOrderSequence | ErrorCode::ProducerFenced
        );
        if is_forgotten || is_replaced && error.retry == Retry::Never {
            return Ok(abandoned);
        }
        Err(format!("the dead-letter channel `{}` takes no letter: {error}", channel.name))
    }

    /// Which letters of an earlier attempt have a copy. The log or the settings may have changed since then, so `copied`, which
    /// describes the repetition, counts only for letters that are gone.
    async fn stored_copies(
        &self,
        log: LogId,
        base: Offset,
        mut copied: Vec<bool>,
    ) -> Result<Vec<bool>, String> {
        let mut read = 0;
        while read < copied.len() {
            let places: Vec<Letter> =
                (read..copied.len()).map(|number| (log, base.plus(wide(number)))).collect();
            let letters = Box::pin(self.queues.read_letters(&places, true)).await;
            let letters = letters.map_err(|error| format!("cannot read a stored letter: {error}"))?;
            for (copied, letter) in copied.iter_mut().skip(read).zip(&letters) {
                *copied = letter.as_ref().map_or(*copied, has_copy);
            }
            read += letters.len();
        }
        Ok(copied)
    }

    /// The batch with one letter for each record, and which of them have a copy. `None` if they no longer fit.
    async fn batch(
        &self,
        dead: &[UnwrittenLetter],
        target: &Target<'_>,
        stamp: ProducerStamp,
    ) -> Result<Option<(Bytes, Vec<bool>)>, String> {
        let mut builder = notices::builder();
        let mut pages = Pages::new(self.log, Isolation::Uncommitted);
        let time = self.queues.context.attached().map_err(|error| error.to_string())?.append_time();
        let mut copied = Vec::new();
        for (dead, copy) in dead {
            match self.letter(&mut pages, target, dead, *copy).await? {
                Some(letter) if notices::push(&mut builder, time, &letter) => copied.push(has_copy(&letter)),
                _ => return Ok(None),
            }
        }

        let batch = builder.build(Some(stamp)).map_err(|error| error.to_string())?.into_bytes();
        Ok((copied.len() == 1 || batch.len() <= target.space_alone + HEADER_BYTES).then_some((batch, copied)))
    }

    /// The letter for a record. One that is too large loses its value, or else everything. `None` if it must not.
    async fn letter(
        &self,
        pages: &mut Pages,
        target: &Target<'_>,
        dead: &DeadRecord,
        copy: Option<Letter>,
    ) -> Result<Option<Record>, String> {
        let node = self.queues.context.attached().map_err(|error| error.to_string())?;
        if let Some(stored) = &dead.report {
            Box::pin(reports::confirm_key(node, self.log, stored))
                .await
                .map_err(|error| error.to_string())?;
        }

        let report = dead.report.clone().map(|stored| reports::original(node, self.log, stored));
        let headers = notice(self.group, self.channel, self.log.partition, &DeadRecord { report, ..*dead });
        let Some(record) = self.record(pages, dead, copy).await.map_err(|error| error.to_string())? else {
            return Ok(Some(Record {
                offset: dead.offset,
                timestamp: TimestampMs::ZERO,
                key: None,
                value: None,
                headers,
            }));
        };

        let fits = |letter: &Record| {
            bytes_of(letter) <= target.space_alone && letter.headers.len() <= RECORD_HEADERS_MAX
        };
        let letter = with_copy(record, &headers);
        if fits(&letter) || self.needs_copy() {
            return Ok(Some(letter).filter(fits));
        }

        let letter = without_value(letter);
        Ok(Some(if fits(&letter) { letter } else { only_notice(letter) }))
    }

    /// The record for a letter. `None` if the share group copies none, or if neither the log nor an earlier
    /// letter has it.
    async fn record(
        &self,
        pages: &mut Pages,
        dead: &DeadRecord,
        copy: Option<Letter>,
    ) -> Result<Option<Record>, BrokerError> {
        if !self.settings.copies_records {
            return Ok(None);
        }
        match (pages.decoded(self.queues, dead.offset).await?, copy) {
            (None, Some(copy)) => {
                let letter = self.queues.read_letters(&[copy], true).await?.pop().flatten();
                Ok(letter.and_then(|letter| original(letter, self.log.partition, dead.offset)))
            }
            (record, _) => Ok(record),
        }
    }
}

/// At least the bytes of a letter in its batch.
pub(in crate::queues) fn bytes_of(record: &Record) -> usize {
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let header =
        |key: usize, value: usize| key + value + if key.max(value) < 8_192 { 4 } else { FRAMING_BYTES / 2 };
    let headers = record.headers.iter().map(|one| header(one.key.len(), length(&one.value)));
    FRAMING_BYTES + length(&record.key) + length(&record.value) + headers.sum::<usize>()
}
