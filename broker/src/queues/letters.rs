//! Dead letters: each record that is given up is written to the group's dead-letter channel, once.
//!
//! 1. An entry of the queue fixes one batch in its *outbox*: the dead records, the target log, a producer id and a sequence.
//! 2. The leader appends the batch as an idempotent producer. A new leader sends the same one, and the target knows it.
//! 3. Only after the acknowledgement does an entry finish the records.
//!
//! A backup notes all queues before any log end. So it has the letter of each record that it shows as finished.
//!
//! While the target is missing, is compacted or takes no batch, the records stay dead. A record is finished without a letter only if
//! a majority has confirmed that the group has no target.

use bytes::Bytes;
use tidelog_consensus::apply::Catalogue;
use tidelog_consensus::apply::catalogue::channel::Channel;
#[cfg(feature = "defects")]
use tidelog_consensus::defects::{Defect, plays};
use tidelog_consensus::entry::Setting;
use tidelog_consensus::entry::queues::{Failure, LETTERS_MAX, Outbox, QueueKey};
use tidelog_wire::batch::{Codec, HEADER_BYTES, ProducerStamp};
use tidelog_wire::ids::{LogId, Offset, Partition, ProducerId};
use tidelog_wire::limits::{BATCH_BYTES_CAP, RECORD_HEADERS_MAX};
use tidelog_wire::protocol::{ErrorCode, Request, Retry};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, DELIVER_AT, Pushed, Record, Records, with_records};

use super::pages::{Access, Found, Pages};
use super::settings::ShareSettings;
use crate::requests::forwarding::PAYLOAD_BYTES_MAX;
use crate::{Broker, Isolation};

/// More bytes than a record needs besides its key, value and headers, and than a header needs besides its own.
const FRAMING_BYTES: usize = 24;

/// A record that waits for its letter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dead {
    pub(super) offset: Offset,
    pub(super) deliveries: u32,
    pub(super) failure: Failure,
}

/// The next change of a queue with dead records.
#[derive(Debug)]
pub(super) struct Step {
    /// These records are finished.
    pub(super) finished: Vec<Offset>,
    /// The new outbox. `None` if the group has no target.
    pub(super) outbox: Option<Outbox>,
}

/// The queue whose letters are written.
struct Origin<'a> {
    broker: &'a Broker,
    log: LogId,
    channel: &'a Channel,
    group: &'a str,
    settings: ShareSettings,
}

/// Takes the next step for the stored `outbox`. `dead` are the records of its batch if it has one, and else the oldest dead
/// ones. Fails with the reason for people.
pub(super) async fn advance(
    broker: &Broker,
    key: QueueKey,
    outbox: Option<Outbox>,
    dead: Vec<Dead>,
) -> Result<Step, String> {
    let handle = broker.open().map_err(|error| error.to_string())?;
    let is_fixed = outbox.as_ref().is_some_and(|outbox| !outbox.offsets.is_empty());
    if !is_fixed && !handle.confirm_catalogue(broker.shared.limits.request).await {
        return Err("no majority confirms the settings of the group".to_owned());
    }
    let catalogue = handle.catalogue();
    let found = catalogue.share_groups().owner(key.queue).zip(catalogue.channel_of(key.log.generation));
    let ((group, stored), channel) = found.ok_or("the queue is being deleted")?;
    let origin =
        Origin { broker, log: key.log, channel, group, settings: ShareSettings::of(&stored.settings) };
    match outbox {
        Some(outbox) if is_fixed => origin.send(&catalogue, outbox, &dead).await,
        outbox => origin.fix(&catalogue, outbox, &dead).await,
    }
}

impl Origin<'_> {
    /// Chooses the next batch: as many letters as fit with their whole records, and at least one.
    async fn fix(&self, catalogue: &Catalogue, last: Option<Outbox>, dead: &[Dead]) -> Result<Step, String> {
        let Some(name) = &self.settings.dead_letters else {
            return Ok(Step { finished: dead.iter().map(|dead| dead.offset).collect(), outbox: None });
        };
        let missing = || {
            format!(
                "the dead-letter channel `{name}` does not exist: create it with `tidelog channel create {name}`"
            )
        };
        let channel = catalogue.channel(name).filter(|channel| channel.is_live()).ok_or_else(missing)?;
        let would_replace = self.settings.copies_records && catalogue.settings(channel).compacts();
        if would_replace {
            return Err(format!(
                "the dead-letter channel `{name}` is compacted, so letters with one key would replace each other: run \
                 `tidelog channel configure {name} --set cleanup.policy=delete`"
            ));
        }
        let _turn = self.broker.shared.queues.letter_turn(channel.generation).await;
        let (mut pages, mut space, mut offsets) = (self.pages(), self.space(catalogue, channel), Vec::new());
        for dead in dead.iter().take(LETTERS_MAX) {
            let bytes =
                self.notice_bytes(dead) + self.copy(&mut pages, dead).await?.as_ref().map_or(0, bytes_of);
            if bytes > space && !offsets.is_empty() {
                break;
            }
            space = space.saturating_sub(bytes);
            offsets.push(dead.offset);
        }
        let usable = |last: &Outbox| {
            last.target.generation == channel.generation
                && last.producer != ProducerId::ZERO
                && last.sequence < i32::MAX / 2
        };
        let outbox = match last.filter(usable) {
            Some(last) => Outbox { offsets, ..last },
            None => {
                let partition = Partition(self.log.partition.get() % channel.partitions().max(1));
                let producer = self.broker.init_producer().await.map_err(|error| error.to_string())?;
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
    async fn send(&self, catalogue: &Catalogue, outbox: Outbox, dead: &[Dead]) -> Result<Step, String> {
        let Outbox { target, producer, sequence, .. } = outbox;
        let unfixed = Outbox { producer: ProducerId::ZERO, offsets: Vec::new(), ..outbox };
        let abandoned = Step { finished: Vec::new(), outbox: Some(unfixed) };
        let channel = match catalogue.channel_of(target.generation).filter(|channel| channel.is_live()) {
            Some(channel) => channel,
            None if catalogue.was_minted(target.generation) => return Ok(abandoned),
            None => return Err("this node does not know the dead-letter channel yet".to_owned()),
        };
        let turn = self.broker.shared.queues.letter_turn(channel.generation).await;
        let stamp = ProducerStamp { id: producer, epoch: 0, first_sequence: sequence };
        let batch = self.batch(dead, self.space(catalogue, channel), stamp).await?;
        let next = Outbox {
            sequence: sequence + i32::try_from(dead.len()).unwrap_or(0),
            offsets: Vec::new(),
            ..outbox
        };
        let stored = Step { finished: outbox.offsets, outbox: Some(next) };
        #[cfg(feature = "defects")]
        if plays(Defect::FinishWithoutLetter) {
            let own = self.broker.own();
            let sending = async move { drop(own.call(Request::Produce { log: target }, batch).await) };
            self.broker.shared.effects.executor.spawn(Box::pin(sending));
            return Ok(stored);
        }
        let sent = Box::pin(self.broker.call(Request::Produce { log: target }, batch)).await;
        drop(turn);
        let Err(error) = sent else { return Ok(stored) };
        #[cfg(feature = "defects")]
        if plays(Defect::NewSequenceForLetter) {
            return Ok(abandoned);
        }
        let is_forgotten = matches!(
            error.code,
            ErrorCode::UnknownProducer | ErrorCode::OutOfOrderSequence | ErrorCode::ProducerFenced
        );
        let is_replaced =
            error.retry == Retry::Never && self.settings.dead_letters.as_ref() != Some(&channel.name);
        if is_forgotten || is_replaced {
            return Ok(abandoned);
        }
        Err(format!("the dead-letter channel `{}` takes no letter: {error}", channel.name))
    }

    /// One letter for each record. A record for which there is no `space` loses its value, or else everything.
    async fn batch(&self, dead: &[Dead], space: usize, stamp: ProducerStamp) -> Result<Bytes, String> {
        let mut space = space.saturating_sub(dead.iter().map(|dead| self.notice_bytes(dead)).sum());
        let limits = BuilderLimits { batch_bytes_max: BATCH_BYTES_CAP, ..BuilderLimits::default() };
        let (mut builder, mut pages) = (BatchBuilder::new(Codec::None, limits), self.pages());
        let time = self.broker.attached().map_err(|error| error.to_string())?.append_time();
        for dead in dead {
            let copy = self.copy(&mut pages, dead).await?;
            let copy =
                copy.map(|copy| if bytes_of(&copy) > space { Record { value: None, ..copy } } else { copy });
            let copy = copy.filter(|copy| bytes_of(copy) <= space);
            space -= copy.as_ref().map_or(0, bytes_of);
            let notice = self.notice(dead);
            let own = copy
                .iter()
                .flat_map(|copy| &copy.headers)
                .map(|header| (header.key.as_ref(), header.value.as_deref()));
            let own = own.take(RECORD_HEADERS_MAX - notice.len());
            let headers: Vec<_> = own
                .chain(notice.iter().map(|(key, value)| (key.as_bytes(), Some(value.as_bytes()))))
                .collect();
            let (key, value) =
                copy.as_ref().map_or((None, None), |copy| (copy.key.as_deref(), copy.value.as_deref()));
            if builder.push(time, key, value, &headers).map_err(|error| error.to_string())? != Pushed::Taken {
                return Err("a dead letter does not fit into its batch: this is a bug, report it".to_owned());
            }
        }
        Ok(builder.build(Some(stamp)).map_err(|error| error.to_string())?.into_bytes())
    }

    fn pages(&self) -> Pages {
        Pages::new(self.log, Isolation::Uncommitted)
    }

    /// The bytes for the records of one batch of `target`.
    fn space(&self, catalogue: &Catalogue, target: &Channel) -> usize {
        let own = catalogue
            .settings(target)
            .limit(Setting::MaxMessageBytes)
            .and_then(|max| usize::try_from(max).ok());
        own.unwrap_or(self.broker.shared.limits.batch_bytes)
            .min(PAYLOAD_BYTES_MAX)
            .saturating_sub(HEADER_BYTES)
    }

    /// The record for a letter. `None` if the group copies none, or if the log has lost it.
    async fn copy(&self, pages: &mut Pages, dead: &Dead) -> Result<Option<Record>, String> {
        if !self.settings.copies_records {
            return Ok(None);
        }
        pages.end_round(&self.broker.shared.queues.pages);
        let batch = match pages
            .find(self.broker, dead.offset, Access::Single)
            .await
            .map_err(|error| error.to_string())?
        {
            Found::Record(record, batch) => with_records(batch, &[&record.bytes]),
            Found::Nothing(_) => return Ok(None),
            Found::Later | Found::Spent => {
                return Err("the archive is slow to return a dead record".to_owned());
            }
        };
        let record = Records::of(batch).and_then(|mut records| records.next().transpose());
        let mut record = record.map_err(|error| error.to_string())?;
        // The target may refuse such headers, and the notice of an earlier letter would hide the new one.
        let is_kept = |key: &[u8]| {
            std::str::from_utf8(key).is_ok_and(|key| key != DELIVER_AT && !key.starts_with("__dlq.errors."))
        };
        record.iter_mut().for_each(|record| record.headers.retain(|header| is_kept(&header.key)));
        Ok(record)
    }

    /// The headers that say which record was given up, and why. All but the last are those of KIP-1191.
    fn notice(&self, dead: &Dead) -> [(&'static str, String); 7] {
        let message = match dead.failure {
            Failure::Rejected => "the worker rejected the record",
            Failure::Released => "the worker released the record in its last delivery",
            Failure::Expired => "the lock expired in the last delivery",
            Failure::SessionEnded => "the session of the worker ended in the last delivery",
        };
        [
            ("__dlq.errors.topic", self.channel.name.clone()),
            ("__dlq.errors.partition", self.log.partition.to_string()),
            ("__dlq.errors.offset", dead.offset.to_string()),
            ("__dlq.errors.group", self.group.to_owned()),
            ("__dlq.errors.delivery.count", dead.deliveries.to_string()),
            ("__dlq.errors.message", message.to_owned()),
            ("__dlq.errors.topic.id", self.channel.uuid.to_string()),
        ]
    }

    fn notice_bytes(&self, dead: &Dead) -> usize {
        FRAMING_BYTES
            + self.notice(dead).iter().map(|(key, value)| key.len() + value.len() + 4).sum::<usize>()
    }
}

/// At least the bytes that the copy of a record adds to its letter.
fn bytes_of(record: &Record) -> usize {
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers =
        record.headers.iter().map(|header| header.key.len() + length(&header.value) + FRAMING_BYTES / 2);
    length(&record.key) + length(&record.value) + headers.sum::<usize>()
}
