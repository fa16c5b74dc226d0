//! A malformed batch in a log would stop every reader of that log. So the broker validates each batch before
//! it proposes the batch, in two steps:
//!
//! 1. [`Records::check_batches`] verifies the format: checksum, header, and every record. That may take long,
//!    so it runs outside the network threads, unless the request has only up to 1 MiB of uncompressed
//!    batches. A front-end waits for the result before it reads the next request of a connection. So batches
//!    keep their order.
//! 2. [`validated`] applies the settings of the channel, right before the proposal.
//!
//! A batch that passes is served byte for byte. There are two exceptions: the broker raises a largest
//! timestamp that is too low, and it stamps the append time if the channel asks for that.
//!
//! Only a few threads verify at a time, and each thread verifies one batch after the other. That bounds the
//! memory. Principals and their requests take turns, so no client keeps a thread for itself. Batches that are
//! not verified within the time limit of a request are refused, and the client sends them again. A client
//! that cannot retry (`acks=0`) gets an hour.

use std::time::Duration;

use bytes::Bytes;
use tidelog_state::channels::settings::{EffectiveSettings, Setting};
use tidelog_wire::batch::{
    AnyBatch, Batch, BatchError, BatchHeader, BatchLimits, Codec, HEADER_BYTES, ProducerStamp,
};
use tidelog_wire::ids::{Generation, LogId, TimestampMs};
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::{DECOMPRESSED_BYTES_MAX, MIB};
use tidelog_wire::records::{ControlRecord, HeaderCondition, Summary, verify};

use super::Records;
use crate::error::{BrokerError, not_ready};

/// A network thread verifies uncompressed batches up to this size together. It has just received
/// these bytes, which took about as long.
const INLINE_BYTES_MAX: usize = MIB;
/// After so many bytes of records, a request passes its thread on to the next one.
const TURN_BYTES: usize = 4 * MIB;

/// Longest verification of a request that nobody would send again. Only batches that inflate to terabytes need more.
const UNANSWERED_MAX: Duration = Duration::from_secs(3600);

/// Longest delay of a record: ten years. A time in a smaller unit than milliseconds exceeds it.
const DELAY_MS_MAX: u64 = 3_653 * 24 * 3_600_000;

/// Number of threads that verify batches at a time. Each needs up to twice [`DECOMPRESSED_BYTES_MAX`]
/// of memory.
pub(crate) fn threads(processors: usize) -> usize {
    (processors / 2).clamp(2, 8)
}

/// A batch whose format was verified, or the reason to refuse it.
#[derive(Clone, Debug)]
pub struct CheckedBatch(Result<Box<(Batch, Summary)>, BrokerError>);

/// The rules for a batch. A copy may have what its source has accepted.
#[derive(Clone, Copy, Debug)]
enum Rules {
    Producer,
    /// As `Producer`, but the batch may belong to a transaction.
    Transaction,
    Copy,
    Compacted,
}

impl CheckedBatch {
    /// Lets errors name each record by `number_of` its place in the batch.
    pub(super) fn renumbered(mut self, number_of: impl Fn(u32) -> u32) -> Self {
        if let Ok(found) = &mut self.0 {
            let Summary { keyless, malformed_delivery, .. } = &mut found.1;
            // An error names only the first one.
            keyless.truncate(1);
            for number in keyless.iter_mut().chain(malformed_delivery) {
                *number = number_of(*number);
            }
        }
        self
    }

    fn of(bytes: Bytes, rules: Rules) -> Self {
        let is_transactional = BatchHeader::parse(&bytes).is_ok_and(|header| header.is_transactional());
        let batch = match rules {
            Rules::Copy if ControlRecord::of(&bytes).is_some() => {
                AnyBatch::parse(bytes, BatchLimits::CAP).map(Batch::copied)
            }
            Rules::Transaction | Rules::Copy if is_transactional => {
                Batch::parse_transactional(bytes, BatchLimits::CAP)
            }
            Rules::Producer | Rules::Transaction | Rules::Copy => Batch::parse(bytes, BatchLimits::CAP),
            Rules::Compacted => AnyBatch::parse(bytes, BatchLimits::CAP).map(Batch::copied),
        };
        Self(batch.map_err(refusal).and_then(|batch| match verify(&batch, DECOMPRESSED_BYTES_MAX) {
            Ok(Summary { binary_header_key: Some(record), .. })
                if matches!(rules, Rules::Producer | Rules::Transaction) =>
            {
                let reason = format!("record {record} has a header key that is not UTF-8");
                Err(BrokerError::InvalidBatch { reason })
            }
            Ok(summary) => Ok(Box::new((batch, summary))),
            Err(error) => Err(BrokerError::InvalidBatch { reason: error.to_string() }),
        }))
    }

    /// A batch that nobody has verified. Its client may send it again.
    #[must_use]
    pub fn skipped() -> Self {
        Self(Err(not_ready!("the verification of batches")))
    }

    pub(super) const fn refused(error: BrokerError) -> Self {
        Self(Err(error))
    }

    /// The producer and the number of records of a valid batch that belongs to a transaction.
    pub(super) fn transactional(&self) -> Option<(ProducerStamp, u32)> {
        let (batch, _) = &**self.0.as_ref().ok()?;
        Some((batch.producer().filter(|_| batch.header().is_transactional())?, batch.count()))
    }

    /// Whether it is a valid batch that has records of a transaction, or ends one. Refuses a control batch that tidelog
    /// has not written, because no log would know the outcome in it.
    pub(super) fn copies_transaction(&self) -> Result<bool, BrokerError> {
        let Ok((batch, _)) = self.0.as_deref() else { return Ok(false) };
        let header = batch.header();
        if header.is_control() && !(header.is_transactional() && ControlRecord::of(batch.bytes()).is_some()) {
            let reason = "a control batch that tidelog has not written cannot be copied".to_owned();
            return Err(BrokerError::InvalidBatch { reason });
        }
        Ok(header.is_transactional())
    }

    /// What the headers of a valid batch demand of its log.
    pub(super) fn header_condition(&self) -> Option<HeaderCondition> {
        self.0.as_ref().ok()?.1.condition
    }

    /// Whether it is a valid batch with a header key that is not UTF-8.
    pub(super) fn has_binary_header_key(&self) -> bool {
        self.0.as_ref().is_ok_and(|found| found.1.binary_header_key.is_some())
    }

    /// Whether it is a valid batch with records of a producer. Other valid batches end a transaction, or
    /// stand for removed records.
    pub(super) fn has_records(&self) -> bool {
        self.0.as_ref().is_ok_and(|found| found.1.latest.is_some() && !found.0.header().is_control())
    }

    /// Size of the batch, or 0 if it is refused.
    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |found| found.0.bytes().len())
    }
}

/// Lets tests pass bytes where a front-end passes the result of [`Records::check_batches`].
#[cfg(any(test, feature = "test-node"))]
impl From<Bytes> for CheckedBatch {
    fn from(bytes: Bytes) -> Self {
        Self::of(bytes, Rules::Producer)
    }
}

impl Records<'_> {
    /// Verifies the batches of one request for [`Records::produce`]. Returns a result for each, in order.
    pub async fn check_batches(self, batches: Vec<Bytes>) -> Vec<CheckedBatch> {
        self.check_all(batches, Rules::Producer, self.context.limits().request).await
    }

    /// As [`Records::check_batches`], for the batch of a native client. It is skipped if this node would refuse it anyway.
    pub(super) async fn check_native(self, log: LogId, batch: Bytes) -> CheckedBatch {
        let batches = if self.takes_batches(log) { vec![batch] } else { Vec::new() };
        let checked = self.check_batches(batches).await.pop().unwrap_or_else(CheckedBatch::skipped);
        self.check_no_early_delivery(log.generation, &checked)
            .map_or_else(CheckedBatch::refused, |()| checked)
    }

    /// Refuses a record that asks for a delay, if the queues of its channel would deliver it at once.
    ///
    /// Kafka's protocol has no such rule: its applications and mirrors pass on headers that they do not know.
    pub(super) fn check_no_early_delivery(
        self,
        generation: Generation,
        checked: &CheckedBatch,
    ) -> Result<(), BrokerError> {
        let latest = checked.0.as_ref().ok().and_then(|found| found.1.latest_delivery);
        let Some(time) = latest.filter(|time| *time > self.context.time()) else { return Ok(()) };
        let catalogue = self.context.open()?.catalogue();
        match catalogue.channel_of(generation) {
            Some(channel) if !catalogue.settings(channel).delays() => Err(BrokerError::NoDelays { time }),
            Some(_) | None => Ok(()),
        }
    }

    /// As [`Records::check_batches`], for a client that cannot retry.
    pub(super) async fn check_unanswered(self, batches: Vec<Bytes>) -> Vec<CheckedBatch> {
        self.check_all(batches, Rules::Producer, UNANSWERED_MAX).await
    }

    /// As [`Records::check_batches`], for a request with a transactional id.
    pub(super) async fn check_transactional(self, batches: Vec<Bytes>) -> Vec<CheckedBatch> {
        self.check_all(batches, Rules::Transaction, self.context.limits().request).await
    }

    /// Verifies a batch for an import or a restore. In a compacted log, it may lack records.
    pub(crate) async fn check_copy(self, batch: Bytes, is_compacted: bool) -> CheckedBatch {
        let rules = if is_compacted { Rules::Compacted } else { Rules::Copy };
        let mut checked = self.check_all(vec![batch], rules, self.context.limits().request).await;
        checked.pop().unwrap_or_else(CheckedBatch::skipped)
    }

    async fn check_all(self, batches: Vec<Bytes>, rules: Rules, within: Duration) -> Vec<CheckedBatch> {
        if is_cheap(&batches) {
            return batches.into_iter().map(|bytes| CheckedBatch::of(bytes, rules)).collect();
        }
        // Boxed, so that a connection need not keep space for its state.
        Box::pin(self.check_on_threads(batches, rules, within)).await
    }

    async fn check_on_threads(
        self,
        batches: Vec<Bytes>,
        rules: Rules,
        within: Duration,
    ) -> Vec<CheckedBatch> {
        let count = batches.len();
        let mut checked = Vec::with_capacity(count);
        let mut rest = batches.into_iter();
        let effects = self.context.effects();
        let deadline = effects.after(within);

        // A client without permission gets no thread. The append tells it the reason.
        while checked.len() < count && self.context.may_write() && !effects.has_passed(deadline) {
            let Some(thread) = self.context.turn(&self.shared.batch_checks, deadline).await else { break };
            let turn = effects.blocking(async move {
                let done = take_turn(&mut rest, rules);
                drop(thread);
                (done, rest)
            });
            let Ok((done, left)) = turn.await else { break };
            checked.extend(done);
            rest = left;
        }

        checked.resize_with(count, CheckedBatch::skipped);
        checked
    }
}

fn is_cheap(batches: &[Bytes]) -> bool {
    let is_compressed = |bytes: &Bytes| {
        BatchHeader::parse(bytes).and_then(|header| header.codec()).is_ok_and(|codec| codec != Codec::None)
    };
    // An empty batch takes time, too.
    let bytes: usize = batches.iter().map(|batch| batch.len().max(HEADER_BYTES)).sum();
    bytes <= INLINE_BYTES_MAX && !batches.iter().any(is_compressed)
}

/// Verifies batches until they had [`TURN_BYTES`], or until one is refused: its cost is unknown.
fn take_turn(batches: &mut impl Iterator<Item = Bytes>, rules: Rules) -> Vec<CheckedBatch> {
    let mut done = Vec::new();
    let mut left = TURN_BYTES;
    while left > 0
        && let Some(bytes) = batches.next()
    {
        let checked = CheckedBatch::of(bytes, rules);
        left = checked.0.as_ref().map_or(0, |found| left.saturating_sub(found.1.bytes));
        done.push(checked);
    }
    done
}

/// Checks that a channel with `settings` may store the batch. `batch_bytes_max` is the size limit for the
/// batch.
///
/// The records get the time `append_time` if the channel asks for that. This changes the batch.
pub(super) fn validated(
    checked: CheckedBatch,
    batch_bytes_max: usize,
    settings: &EffectiveSettings<'_>,
    append_time: TimestampMs,
) -> Result<Batch, BrokerError> {
    let (mut batch, Summary { earliest, latest, keyless, latest_delivery, malformed_delivery, .. }) =
        *checked.0?;
    batch.header().total_bytes(BatchLimits { batch_bytes_max }).map_err(refusal)?;
    // Compaction keeps the last record of each key, so each record needs one.
    if !keyless.is_empty() && settings.compacts() {
        return Err(BrokerError::KeyMissing { records: keyless });
    }
    if settings.delays() {
        check_delivery(latest_delivery, malformed_delivery, append_time, settings)?;
    }

    if settings.stamps_append_time() {
        batch = batch.with_append_time(append_time);
    } else {
        let past = earliest.filter(|time| *time < append_time);
        let future = latest.filter(|time| *time > append_time);
        check_time(past, append_time, settings, Setting::TimestampBeforeMaxMs)?;
        check_time(future, append_time, settings, Setting::TimestampAfterMaxMs)?;
        if let Some(latest) = latest.filter(|latest| *latest > batch.max_timestamp()) {
            // Lookups by time skip batches by their headers.
            batch = batch.with_max_timestamp(latest);
        }
    }
    Ok(batch)
}

/// Refuses a delivery time that is malformed, or so late that retention would remove its record first.
fn check_delivery(
    latest: Option<TimestampMs>,
    malformed: Option<u32>,
    now: TimestampMs,
    settings: &EffectiveSettings<'_>,
) -> Result<(), BrokerError> {
    let kept_ms = settings.limit(Setting::RetentionMs).filter(|_| settings.deletes());
    let max_ms = kept_ms.unwrap_or(DELAY_MS_MAX).min(DELAY_MS_MAX);
    let reason = match (malformed, latest) {
        (Some(record), _) => format!("that of record {record} is not a number of 1 to 18 digits"),
        (None, Some(time)) if time.get() > now.get().saturating_add_unsigned(max_ms) => {
            format!(
                "{time} is more than {max_ms} ms after the leader's time {now}, which `retention.ms` and ten years limit"
            )
        }
        (None, _) => return Ok(()),
    };
    Err(BrokerError::InvalidDeliveryTime { reason })
}

/// Refuses the `time` of a record if it is further from `now` than `setting` allows.
fn check_time(
    time: Option<TimestampMs>,
    now: TimestampMs,
    settings: &EffectiveSettings<'_>,
    setting: Setting,
) -> Result<(), BrokerError> {
    match time.zip(settings.limit(setting)) {
        Some((time, max_ms)) if time.get().abs_diff(now.get()) > max_ms => {
            Err(BrokerError::InvalidTimestamp { time, now, setting: setting.name(), max_ms })
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns a batch unchanged.
pub(super) fn unchanged(checked: CheckedBatch) -> Result<Batch, BrokerError> {
    let (batch, _) = *checked.0?;
    Ok(batch)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "every other fault names the rule that it breaks")]
pub(super) fn refusal(error: BatchError) -> BrokerError {
    match error {
        BatchError::TooLarge { bytes, max } => {
            BrokerError::BatchTooLarge { bytes: wide(bytes), max: wide(max) }
        }
        BatchError::Crc { .. } => BrokerError::CorruptBatch { reason: error.to_string() },
        other => BrokerError::InvalidBatch { reason: other.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

    use super::*;
    use crate::test_node::{LIMITS, TestNode, batch_of};
    use crate::{Limits, Principal};

    /// A small batch that decompresses to 3 MiB.
    fn inflating() -> Bytes {
        let limits = BuilderLimits { batch_bytes_max: 4 * MIB, ..BuilderLimits::default() };
        let mut builder = BatchBuilder::new(Codec::Lz4, limits);
        assert_eq!(builder.push(TimestampMs(0), None, Some(&vec![0; 3 * MIB]), &[]), Ok(PushOutcome::Taken));
        builder.build(None).unwrap().into_bytes()
    }

    /// A request of some megabytes can hold terabytes of records.
    #[test]
    fn a_turn_ends_after_some_megabytes_and_after_a_refusal() {
        let large = inflating();
        let junk = Bytes::from_static(b"junk");
        let mut batches = [large.clone(), large.clone(), junk, large].into_iter();
        let turns = [(); 4].map(|()| take_turn(&mut batches, Rules::Producer).len());
        assert_eq!(turns, [2, 1, 1, 0]);
    }

    #[tokio::test]
    async fn only_compressed_batches_of_writers_wait_for_a_thread() {
        let (_node, broker) = TestNode::start_with_broker().await;
        let all = broker.records().batch_checks().block().await;
        let large = inflating();
        let small = batch_of(&["x"]);
        let sizes = |checked: Vec<CheckedBatch>| checked.iter().map(CheckedBatch::len).collect::<Vec<_>>();
        let request = vec![large.clone(), large.clone(), small.clone(), large.clone()];
        let mut waiting = Box::pin(broker.records().check_batches(request.clone()));
        let eve = broker.serve_as(Principal::User("eve".to_owned()));

        tokio::select! {
            biased;
            _ = &mut waiting => panic!("the network thread has decompressed a batch"),
            checked = broker.records().check_batches(vec![small.clone()]) => assert_eq!(sizes(checked), [small.len()]),
        }
        assert_eq!(sizes(eve.records().check_batches(vec![large]).await), [0]);
        drop(all);
        assert_eq!(sizes(waiting.await), request.iter().map(Bytes::len).collect::<Vec<_>>());
    }

    #[test]
    fn many_empty_batches_are_not_cheap() {
        assert!(is_cheap(&vec![Bytes::new(); 1_000]));
        assert!(!is_cheap(&vec![Bytes::new(); 50_000]));
    }

    /// Story: one request with small batches that inflate kept the threads busy for hours.
    #[tokio::test]
    async fn batches_beyond_the_request_limit_may_be_sent_again() {
        let node = TestNode::start().await;
        // The time ends before a turn, or during the wait for a thread.
        for (millis, is_busy) in [(0, false), (50, true)] {
            let broker = node.broker(Limits { request: Duration::from_millis(millis), ..LIMITS });
            let _busy = if is_busy { Some(broker.records().batch_checks().block().await) } else { None };
            let checked = broker.records().check_batches(vec![inflating()]).await;
            assert!(matches!(checked[..], [CheckedBatch(Err(BrokerError::NotReady { .. }))]), "{millis} ms");
        }
    }

    /// Regression: the request limit ended the verification of batches with `acks=0`, and nobody sent them again.
    #[tokio::test]
    async fn batches_that_nobody_would_send_again_are_verified_beyond_the_request_limit() {
        let node = TestNode::start().await;
        let broker = node.broker(Limits { request: Duration::ZERO, ..LIMITS });
        assert!(broker.records().check_unanswered(vec![inflating()]).await[0].has_records());
    }

    /// Story: the node acknowledged a header key that is not UTF-8, and kafka-python stopped there.
    #[tokio::test]
    async fn only_a_copy_may_have_a_header_key_that_is_no_text() {
        let (_node, broker) = TestNode::start_with_broker().await;
        for (key, is_text) in [("größe".as_bytes(), true), (&[0xff][..], false)] {
            let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
            assert_eq!(builder.push(TimestampMs(0), None, None, &[(key, None)]), Ok(PushOutcome::Taken));
            let batch = builder.build(None).unwrap().into_bytes();
            assert_eq!(broker.records().check_batches(vec![batch.clone()]).await[0].0.is_ok(), is_text);
            for is_compacted in [false, true] {
                assert_eq!(broker.records().check_copy(batch.clone(), is_compacted).await.len(), batch.len());
            }
        }
    }
}
