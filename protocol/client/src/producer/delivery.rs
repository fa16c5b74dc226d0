//! A caller may drop the result of a record, and must still learn of its failure. So each result goes to two places:
//!
//! 1. to the [`Delivery`] of the record;
//! 2. after a failure, to the [`Failures`] of the producer, which `flush` and `close` return.
//!
//! No flush removes a failure. Otherwise the flush of one task could hide it from another, as the `fsync` of Linux once did.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::{Mutex, MutexGuard};
use tidelog_wire::ids::{Offset, TimestampMs};
use tokio::sync::oneshot;

use crate::error::ClientError;

/// Position of a delivered record. The record is durable on a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordMetadata {
    /// Partition of the record.
    pub partition: u32,
    /// Offset of the record.
    pub offset: Offset,
    /// When the leader appended its batch.
    pub append_time: TimestampMs,
}

/// The result of a record, as a future. It completes when the record is durable or has failed permanently, at the latest after
/// the delivery timeouts of the records before it.
///
/// After an error, [`ClientError::may_have_committed`] says whether the record may still be in the log. Dropping a delivery
/// does not cancel its record, and [`Producer::flush`](crate::Producer::flush) still reports its failure.
#[derive(Debug)]
#[must_use = "the record is only queued: await its delivery, or drop it and check `flush`"]
pub struct Delivery(oneshot::Receiver<Result<RecordMetadata, ClientError>>);

impl Future for Delivery {
    type Output = Result<RecordMetadata, ClientError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|result| result.unwrap_or_else(|_| Err(task_ended())))
    }
}

/// Takes the result of one record. If it is dropped without one, the outcome of the record is unknown.
pub(super) struct Reporter {
    delivery: Option<oneshot::Sender<Result<RecordMetadata, ClientError>>>,
    failures: Arc<Failures>,
}

impl Reporter {
    pub(super) fn new(failures: Arc<Failures>) -> (Self, Delivery) {
        let (sender, receiver) = oneshot::channel();
        (Self { delivery: Some(sender), failures }, Delivery(receiver))
    }

    pub(super) fn report(mut self, result: Result<RecordMetadata, ClientError>) {
        self.send(result);
    }

    fn send(&mut self, result: Result<RecordMetadata, ClientError>) {
        let Some(delivery) = self.delivery.take() else { return };
        if let Err(error) = &result {
            self.failures.add(error);
        }
        // The caller may have dropped its delivery.
        drop(delivery.send(result));
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        if self.delivery.is_some() {
            self.send(Err(task_ended()));
        }
    }
}

/// The failed records of a producer, as one [`ClientError::Undelivered`].
#[derive(Default)]
pub(super) struct Failures(Mutex<Option<ClientError>>);

impl Failures {
    fn add(&self, error: &ClientError) {
        let none_yet = || ClientError::Undelivered { failed: 0, unknown: 0, first: Box::new(error.clone()) };
        if let ClientError::Undelivered { failed, unknown, .. } = self.lock().get_or_insert_with(none_yet) {
            *failed += 1;
            *unknown += u64::from(error.may_have_committed());
        }
    }

    pub(super) fn check(&self) -> Result<(), ClientError> {
        self.lock().clone().map_or(Ok(()), Err)
    }

    pub(super) fn take(&self) -> Option<ClientError> {
        self.lock().take()
    }

    fn lock(&self) -> MutexGuard<'_, Option<ClientError>> {
        self.0.lock()
    }
}

/// The error for a record whose task has panicked, or whose runtime has stopped.
pub(super) fn task_ended() -> ClientError {
    ClientError::MayHaveCommitted {
        what: "the request to append records".to_owned(),
        last: "the producer's task ended".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Outcome;

    /// Regression test. The task of a producer ended with a batch in flight, and the client
    /// reported its records as not sent.
    #[tokio::test]
    async fn a_record_whose_task_has_ended_may_have_committed() {
        let failures = Arc::<Failures>::default();
        let (reporter, delivery) = Reporter::new(Arc::clone(&failures));
        drop(reporter);
        assert_eq!(delivery.await.unwrap_err().outcome(), Outcome::Unknown);
        assert_eq!(failures.check().unwrap_err().outcome(), Outcome::Unknown);
    }
}
