//! A batch in flight, and the callers that wait for its records.

use std::sync::Arc;

use tidelog_messages::protocol::{AnswerFrame, Retry};
use tidelog_wire::batch::Batch;
use tidelog_wire::ids::{Offset, TimestampMs};
use tidelog_wire::records::{BatchBuilder, PushOutcome};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use super::{QueueItem, QueuedRecord, RecordMetadata, Reporter};
use crate::clock;
use crate::error::ClientError;
use crate::link::{AnswerReceiver, Link};

/// Callers that wait for the result of a batch.
pub(super) struct Waiters {
    reporters: Vec<Reporter>,
    flushes: Vec<oneshot::Sender<()>>,
    /// Share of the producer's buffer, released with the result.
    permit: Option<OwnedSemaphorePermit>,
    /// Size of the records in bytes.
    pub(super) bytes: u64,
}

impl Waiters {
    const fn new() -> Self {
        Self { reporters: Vec::new(), flushes: Vec::new(), permit: None, bytes: 0 }
    }

    pub(super) fn flush(&mut self, done: oneshot::Sender<()>) {
        self.flushes.push(done);
    }

    /// Reports the position of each record to its caller.
    pub(super) fn deliver(self, partition: u32, base: Offset, append_time: TimestampMs) {
        for (number, reporter) in (0..).zip(self.reporters) {
            reporter.report(Ok(RecordMetadata { partition, offset: base.plus(number), append_time }));
        }
        finish(self.flushes);
    }

    /// Reports the error to the caller of each record.
    pub(super) fn fail(self, error: &ClientError) {
        for reporter in self.reporters {
            reporter.report(Err(error.clone()));
        }
        finish(self.flushes);
    }
}

pub(super) fn finish(flushes: Vec<oneshot::Sender<()>>) {
    for done in flushes {
        // The caller may have stopped waiting.
        let _told = done.send(());
    }
}

/// The batch that currently collects records.
pub(super) struct OpenBatch {
    pub(super) builder: BatchBuilder,
    pub(super) waiters: Waiters,
    pub(super) since: Instant,
    /// A caller waits for a flush, so close the batch without lingering.
    pub(super) skip_linger: bool,
}

impl OpenBatch {
    pub(super) fn new(builder: BatchBuilder) -> Self {
        Self { builder, waiters: Waiters::new(), since: Instant::now(), skip_linger: false }
    }

    /// Adds a record. Returns it if the batch is full. Fails it if it cannot be sent.
    pub(super) fn take(&mut self, queued: QueuedRecord) -> Option<QueuedRecord> {
        match queued.record.push_to(&mut self.builder, clock::now()) {
            Ok(PushOutcome::Full) => Some(queued),
            Ok(PushOutcome::Taken) => {
                let QueuedRecord { bytes, permit, reporter, record: _ } = queued;
                self.waiters.bytes += u64::try_from(bytes).unwrap_or(u64::MAX);
                self.waiters.reporters.push(reporter);
                match &mut self.waiters.permit {
                    Some(whole) => whole.merge(permit),
                    none @ None => *none = Some(permit),
                }
                None
            }
            Err(error) => {
                queued.reporter.report(Err(error.into()));
                None
            }
        }
    }
}

/// A sent batch that waits for its answer.
pub(super) struct Attempt {
    pub(super) link: Arc<Link>,
    pub(super) awaited: AnswerReceiver,
    pub(super) until: Instant,
}

/// A closed batch. The task sends it until it is acknowledged or its deadline passes.
pub(super) struct Flight {
    pub(super) batch: Batch,
    pub(super) waiters: Waiters,
    /// When the batch was closed.
    pub(super) since: Instant,
    /// When the producer gives up.
    pub(super) deadline: Instant,
    pub(super) attempt: Option<Attempt>,
    /// Whether the batch was sent at least once.
    pub(super) sent: bool,
    /// Whether the outcome of an earlier attempt is unknown.
    pub(super) uncertain: bool,
}

impl Flight {
    /// Whether the batch may be in the log.
    pub(super) const fn is_open(&self) -> bool {
        self.uncertain || self.attempt.is_some()
    }

    /// Fails the records of this batch. `cause` is the error of the batch itself.
    pub(super) fn fail(self, cause: &ClientError) {
        let error = if self.is_open() { may_have(cause) } else { cause.clone() };
        self.waiters.fail(&error);
    }

    /// Waits for the answer of the current attempt, which says whether the batch is in the log.
    pub(super) async fn settle(&mut self) {
        let Some(Attempt { awaited, until, .. }) = self.attempt.take() else { return };
        let answer = tokio::time::timeout_at(until.min(self.deadline), awaited).await;
        let is_refused = |frame: &AnswerFrame| {
            let reply = frame.answer.as_ref().err();
            reply.is_some_and(|reply| !matches!(reply.retry, Retry::MayHaveCommitted))
        };
        self.uncertain |= !matches!(&answer, Ok(Ok(Ok(frame))) if is_refused(frame));
    }

    /// Fails the records of this batch because an earlier batch failed with `cause`.
    pub(super) fn fail_after_earlier(self, cause: &ClientError) {
        let error = if self.is_open() { may_have(cause) } else { earlier_failed(cause) };
        self.waiters.fail(&error);
    }
}

/// Fails a queued record because an earlier one failed. Completes a flush.
pub(super) fn refuse(queued: QueueItem, cause: &ClientError) {
    match queued {
        QueueItem::Record(record) => record.reporter.report(Err(earlier_failed(cause))),
        QueueItem::Flush(done) => finish(vec![done]),
    }
}

pub(super) fn earlier_failed(cause: &ClientError) -> ClientError {
    ClientError::EarlierFailed { cause: cause.reason() }
}

fn may_have(cause: &ClientError) -> ClientError {
    ClientError::MayHaveCommitted { what: "the request to append records".to_owned(), last: cause.reason() }
}

/// Sequence number after a batch. 0 follows `i32::MAX`.
pub(crate) fn sequence_after(first: i32, count: u32) -> i32 {
    let next = (i64::from(first) + i64::from(count)) & i64::from(i32::MAX);
    i32::try_from(next).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_wrap_to_zero() {
        assert_eq!(sequence_after(0, 10), 10);
        assert_eq!(sequence_after(i32::MAX, 1), 0);
        assert_eq!(sequence_after(i32::MAX - 1, 3), 1);
    }
}
