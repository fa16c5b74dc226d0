//! When a work queue gives a record up, it writes a *dead letter* to another channel. The reader of the
//! letter needs to know which record that was, and why it was given up. So each letter has headers with these
//! facts, the *notice*. If the share group copies records and the record fits, the letter also has its key,
//! value and headers. The notice follows the record's own headers. This module builds and reads letters.
//!
//! The first six headers of a notice are the headers of KIP-1191. The notice has a header with the record's
//! time only if the letter has the whole record. So that header shows whether the letter can replace the
//! record.

use bytes::Bytes;
use tidelog_messages::protocol::FailureReport;
use tidelog_state::channels::Channel;
use tidelog_state::queues::Failure;
use tidelog_wire::batch::{AnyBatch, BatchLimits, Codec};
use tidelog_wire::ids::{LeaderEpoch, Offset, Partition, TimestampMs};
use tidelog_wire::limits::BATCH_BYTES_CAP;
use tidelog_wire::records::{BatchBuilder, BuilderLimits, DELIVER_AT, PushOutcome, Record, RecordHeader};

/// Precedes the name of each header of a notice.
const PREFIX: &str = "__dlq.errors.";
/// The header with the time of the record.
const TIME: &str = "timestamp";
/// Stands between the node's reason and that of the worker.
const SEPARATOR: &str = ": ";

/// A record that waits for its letter.
#[derive(Clone, Debug)]
pub(in crate::queues) struct DeadRecord {
    pub(in crate::queues) offset: Offset,
    pub(in crate::queues) deliveries: u32,
    pub(in crate::queues) failure: Failure,
    pub(in crate::queues) report: Option<FailureReport>,
}

/// How the last delivery has failed, for people.
pub(in crate::queues) const fn reason(failure: Failure) -> &'static str {
    match failure {
        Failure::Rejected => "the worker rejected the record",
        Failure::Released => "the worker released the record in its last delivery",
        Failure::Expired => "the lock expired in the last delivery",
        Failure::SessionEnded => "the session of the worker ended in the last delivery",
    }
}

/// The notice for a record of `group` in this partition.
pub(in crate::queues) fn notice(
    group: &str,
    channel: &Channel,
    partition: Partition,
    dead: &DeadRecord,
) -> Vec<RecordHeader> {
    let FailureReport { message, exit_code, output } = dead.report.clone().unwrap_or_default();
    let separator = if message.is_empty() { "" } else { SEPARATOR };
    let always = [
        ("topic", channel.name.clone()),
        ("partition", partition.to_string()),
        ("offset", dead.offset.to_string()),
        ("group", group.to_owned()),
        ("delivery.count", dead.deliveries.to_string()),
        ("message", format!("{}{separator}{message}", reason(dead.failure))),
        ("topic.id", channel.uuid.to_string()),
    ];

    let reported = exit_code.map(|code| ("exit.code", code.to_string())).into_iter();
    let reported = reported.chain((!output.is_empty()).then_some(("output", output)));
    always.into_iter().chain(reported).map(|(name, value)| header(name, value)).collect()
}

/// The letter with the whole `record`.
pub(in crate::queues) fn with_copy(mut record: Record, notice: &[RecordHeader]) -> Record {
    // The target may refuse such headers, and the notice of an earlier letter would hide the new one.
    record.headers.retain(|header| {
        std::str::from_utf8(&header.key).is_ok_and(|key| key != DELIVER_AT) && !is_of_notice(header)
    });
    record.headers.extend_from_slice(notice);
    record.headers.push(header(TIME, record.timestamp.get().to_string()));
    record
}

/// A letter without its value.
pub(in crate::queues) fn without_value(mut letter: Record) -> Record {
    letter.headers.retain(|header| name(header) != Some(TIME.as_bytes()));
    Record { value: None, ..letter }
}

/// A letter without anything of its record.
pub(in crate::queues) fn only_notice(letter: Record) -> Record {
    let mut letter = without_value(letter);
    letter.headers.retain(is_of_notice);
    Record { key: None, ..letter }
}

/// Whether a letter has its whole record.
pub(in crate::queues) fn has_copy(letter: &Record) -> bool {
    text(letter, TIME).is_some()
}

/// Whether it is a letter for this record. After an unsafe recovery, its offset may have another one.
pub(in crate::queues) fn names(letter: &Record, partition: Partition, offset: Offset) -> bool {
    text(letter, "partition") == Some(&partition.to_string())
        && text(letter, "offset") == Some(&offset.to_string())
}

/// The record at this `place`, if the letter has all of it.
pub(in crate::queues) fn original(
    mut letter: Record,
    partition: Partition,
    offset: Offset,
) -> Option<Record> {
    let timestamp =
        TimestampMs(text(&letter, TIME).filter(|_| names(&letter, partition, offset))?.parse().ok()?);
    letter.headers.retain(|header| !is_of_notice(header));
    Some(Record { offset, timestamp, ..letter })
}

/// What the worker has reported, if anything.
pub(in crate::queues) fn report(letter: &Record) -> Option<FailureReport> {
    let message =
        text(letter, "message")?.split_once(SEPARATOR).map_or("", |(_, message)| message).to_owned();
    let exit_code = text(letter, "exit.code").and_then(|code| code.parse().ok());
    let report =
        FailureReport { message, exit_code, output: text(letter, "output").unwrap_or_default().to_owned() };
    (report != FailureReport::default()).then(|| report.shortened())
}

/// A builder for batches of any size.
pub(in crate::queues) fn builder() -> BatchBuilder {
    BatchBuilder::new(
        Codec::None,
        BuilderLimits { batch_bytes_max: BATCH_BYTES_CAP, ..BuilderLimits::default() },
    )
}

/// Adds a record to a batch. Returns whether it has fitted.
pub(in crate::queues) fn push(batch: &mut BatchBuilder, time: TimestampMs, record: &Record) -> bool {
    let headers: Vec<_> =
        record.headers.iter().map(|header| (header.key.as_ref(), header.value.as_deref())).collect();
    batch.push(time, record.key.as_deref(), record.value.as_deref(), &headers) == Ok(PushOutcome::Taken)
}

/// A batch that has only this record, at its offset. `None` if no batch is large enough.
pub(in crate::queues) fn alone(record: &Record) -> Option<AnyBatch> {
    let mut batch = builder();
    let batch = push(&mut batch, record.timestamp, record).then(|| batch.build(None))?.ok()?;
    AnyBatch::parse(batch.stamped_bytes(record.offset, LeaderEpoch::ZERO), BatchLimits::CAP).ok()
}

fn header(name: &str, value: String) -> RecordHeader {
    RecordHeader { key: format!("{PREFIX}{name}").into(), value: Some(Bytes::from(value)) }
}

fn name(header: &RecordHeader) -> Option<&[u8]> {
    header.key.strip_prefix(PREFIX.as_bytes())
}

fn is_of_notice(header: &RecordHeader) -> bool {
    name(header).is_some()
}

fn text<'a>(letter: &'a Record, wanted: &str) -> Option<&'a str> {
    let header = letter.headers.iter().rfind(|header| name(header) == Some(wanted.as_bytes()))?;
    std::str::from_utf8(header.value.as_deref()?).ok()
}
