//! A producer chooses its batches by itself. But some records must be stored together or not at all, and some only if nobody else
//! has written. An [`Appender`] sends the records of each call as one batch, and waits for its result.
//!
//! Each batch has a producer id and a sequence number, so the appender can repeat it after a lost answer. The log recognizes a
//! repetition before it tests the condition. So a conflict means that another batch has moved the end.
//!
//! | the last batch | the next one gets |
//! |---|---|
//! | is stored | the next sequence number |
//! | has met a conflict | the same sequence number, because a refused batch uses none |
//! | has failed otherwise, or its call was cancelled | a new producer id, so that no log takes it for a repetition |

use bytes::Bytes;
use tidelog_messages::protocol::{Answer, Condition, ErrorCode, ErrorReply, Request};
use tidelog_wire::batch::{Batch, Codec, ProducerStamp};
use tidelog_wire::ids::{LogId, Offset, TimestampMs};
use tidelog_wire::limits::{BATCH_BYTES_CAP, RECORDS_MAX};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};
use tokio::time::Instant;

use crate::client::{Call, Client, log_of};
use crate::clock;
use crate::error::ClientError;
use crate::link::Lane;
use crate::options::DELIVERY_MAX;
use crate::producer::{NewRecord, sequence_after};
use crate::requests::{leader_of, unexpected};

/// Where the records of one append are. They are durable on a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendedRange {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// The offset behind the last record. A further conditional append expects it.
    pub end: Offset,
    /// When the leader appended the records.
    pub append_time: TimestampMs,
}

/// Appends to one partition, atomically and perhaps on a condition.
///
/// It belongs to one generation of its channel. So it never writes to a channel that was deleted and created again.
#[derive(Debug)]
pub struct Appender {
    client: Client,
    channel: String,
    log: LogId,
    /// The stamp of the next batch. `None` if that needs a new producer id.
    next: Option<ProducerStamp>,
}

/// How a node has answered a batch.
enum Verdict {
    Stored(AppendedRange),
    Conflict {
        expected: Offset,
        end: Offset,
    },
    /// The log has forgotten the producer, and lacks the batch.
    UnknownProducer(ClientError),
}

impl Client {
    /// Creates an appender for one partition of a channel. Waits until the channel is active.
    ///
    /// # Errors
    /// [`ClientError::UnknownChannel`], [`ClientError::UnknownPartition`], and those of [`Client::metadata`].
    pub async fn appender(&self, channel: &str, partition: u32) -> Result<Appender, ClientError> {
        let info = self.active_channel(channel).await?;
        Ok(self.appender_of_log(channel, log_of(&info, partition)?))
    }

    /// As [`Client::appender`], for a known log. With [`Consumer::log`](crate::Consumer::log), the appender writes to the
    /// generation that this consumer reads.
    #[must_use]
    pub fn appender_of_log(&self, channel: &str, log: LogId) -> Appender {
        Appender { client: self.clone(), channel: channel.to_owned(), log, next: None }
    }
}

impl Appender {
    /// The log of the partition.
    #[must_use]
    pub const fn log(&self) -> LogId {
        self.log
    }

    /// Appends all records at consecutive offsets, or none. Together they must fit into `max.message.bytes` of the channel.
    ///
    /// The appender retries for [`ClientOptions::request_timeout`](crate::ClientOptions::request_timeout), and stores no record
    /// twice. If you cancel the call, the records may still be stored.
    ///
    /// # Errors
    /// - [`ClientError::MayHaveCommitted`]: the log has all of the records or none, and may still get them.
    /// - [`ClientError::NoBatch`], [`ClientError::Record`], [`ClientError::Refused`], [`ClientError::ChannelChanged`],
    ///   [`ClientError::Timeout`]: nothing was appended.
    pub async fn append(
        &mut self,
        records: impl IntoIterator<Item = NewRecord>,
    ) -> Result<AppendedRange, ClientError> {
        let batch = self.batch_of(records)?;
        self.deliver(&Request::Produce { log: self.log }, &batch).await
    }

    /// As [`Appender::append`], but only if the partition ends at `end`. The first record then gets that offset.
    ///
    /// A consumer that has read all records has the end as its [position](crate::Consumer::position).
    ///
    /// # Errors
    /// - [`ClientError::Conflict`]: nothing was appended. The error names the actual end.
    /// - Those of [`Appender::append`]. After an unknown outcome, read the record at `end` to see whose it is.
    pub async fn append_if(
        &mut self,
        end: Offset,
        records: impl IntoIterator<Item = NewRecord>,
    ) -> Result<AppendedRange, ClientError> {
        let batch = self.batch_of(records)?;
        self.deliver(&Request::ProduceIf { log: self.log, condition: Condition::EndsAt(end) }, &batch).await
    }

    fn batch_of(&self, records: impl IntoIterator<Item = NewRecord>) -> Result<Batch, ClientError> {
        let no_batch = |reason: String| Err(ClientError::NoBatch { reason });
        let own_partition = self.log.partition.get();
        let records_max = u32::try_from(RECORDS_MAX).unwrap_or(u32::MAX);
        let limits = BuilderLimits { batch_bytes_max: BATCH_BYTES_CAP, lone_bytes_max: 0, records_max };
        let mut builder = BatchBuilder::new(Codec::None, limits);

        for (number, record) in records.into_iter().enumerate() {
            if let Some(other) = record.partition.filter(|partition| *partition != own_partition) {
                return no_batch(format!(
                    "record {number} names partition {other}, expected {own_partition}"
                ));
            }
            if record.push_to(&mut builder, clock::now())? == PushOutcome::Full {
                return no_batch(format!(
                    "record {number} exceeds {BATCH_BYTES_CAP} bytes or {RECORDS_MAX} records"
                ));
            }
        }

        if builder.is_empty() {
            return no_batch("there are none".to_owned());
        }
        Ok(builder.build(None)?)
    }

    async fn deliver(&mut self, request: &Request, batch: &Batch) -> Result<AppendedRange, ClientError> {
        // A log may forget a producer after a long time, and would then store a repetition again.
        let deadline = self.client.deadline().min(Instant::now() + DELIVERY_MAX / 6);
        loop {
            // Taken, so that a failure or a cancellation leaves none.
            let stamp = match self.next.take() {
                Some(stamp) => stamp,
                None => {
                    let (id, epoch) = self.client.init_producer(deadline).await?;
                    ProducerStamp { id, epoch, first_sequence: 0 }
                }
            };
            match self.send(request, batch.with_producer(stamp).into_bytes(), deadline).await? {
                Verdict::Stored(appended) => {
                    let first_sequence = sequence_after(stamp.first_sequence, batch.count());
                    self.next = Some(ProducerStamp { first_sequence, ..stamp });
                    return Ok(appended);
                }
                Verdict::Conflict { expected, end } => {
                    self.next = Some(stamp);
                    let partition = self.log.partition.get();
                    return Err(ClientError::Conflict {
                        channel: self.channel.clone(),
                        partition,
                        expected,
                        end,
                    });
                }
                Verdict::UnknownProducer(error) if stamp.first_sequence == 0 => return Err(error),
                Verdict::UnknownProducer(_) => {}
            }
        }
    }

    /// Sends one stamped batch until a node has decided about it.
    async fn send(
        &self,
        request: &Request,
        payload: Bytes,
        deadline: Instant,
    ) -> Result<Verdict, ClientError> {
        let call = Call {
            lane: Lane::Produce,
            payload,
            deadline,
            attempt: self.client.attempt(),
            is_repeatable: true,
            ..self.client.call_of(leader_of(&self.channel, self.log), request)
        };

        let (answered, is_uncertain) = self.client.try_call(&call).await;
        let error = match answered.map(|(node, frame)| (node, frame.answer)) {
            Ok((_, Ok(Answer::Produced { base_offset, last_offset, append_time, .. }))) => {
                return Ok(Verdict::Stored(AppendedRange {
                    base_offset,
                    end: last_offset.plus(1),
                    append_time,
                }));
            }
            Ok((node, _)) => return Err(unexpected(node, request)),
            Err(error) => error,
        };

        match error.reply() {
            // An attempt without an answer may arrive late. It can succeed only if the log has not passed its offset yet.
            Some(&ErrorReply { code: ErrorCode::Conflict { expected, end }, .. })
                if !is_uncertain || end > expected =>
            {
                Ok(Verdict::Conflict { expected, end })
            }
            Some(ErrorReply { code: ErrorCode::UnknownProducer, .. }) if !is_uncertain => {
                Ok(Verdict::UnknownProducer(error))
            }
            Some(_) | None => Err(call.failure(error, is_uncertain)),
        }
    }
}
