//! The iterators that read and follow a log, record by record.
//!
//! The log stores batches, but a program wants single records. A reader that follows the log also waits for
//! new records. No reader keeps the log open: see [`Readers`].

use std::time::{Duration, SystemTime};
use std::vec;

use bytes::Bytes;
use tidelog_wire::batch::{Batch, BatchLimits};
use tidelog_wire::ids::{Offset, TimestampMs};
use tidelog_wire::records::{self, RecordsError};

use super::error::Error;
use super::readers::Readers;
use super::wake::ReaderWaker;
use crate::locks::Arc;
use crate::log::{ReadError, Subscription};
use crate::segment::stored::BatchFacts;

/// Bytes read at once, unless a single group is larger.
const READ_BYTES: usize = 1 << 20;

/// A record of a [`Log`](crate::Log).
///
/// Key, value and headers share one buffer with all records that were read together, usually 1 MiB.
/// Copy what you keep for long.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// Its number in the log. The next record has the next number.
    pub offset: u64,
    /// When it was appended, or the time that its [`NewRecord`](crate::NewRecord) had.
    pub time: SystemTime,
    /// Its key, if it has one.
    pub key: Option<Bytes>,
    /// Its value.
    pub value: Bytes,
    /// Its headers, in order.
    pub headers: Vec<(Bytes, Bytes)>,
}

impl From<records::Record> for Record {
    fn from(record: records::Record) -> Self {
        let headers = record.headers.into_iter();
        Self {
            offset: record.offset.get(),
            time: time_of(record.timestamp),
            key: record.key,
            value: record.value.unwrap_or_default(),
            headers: headers.map(|header| (header.key, header.value.unwrap_or_default())).collect(),
        }
    }
}

fn time_of(timestamp: TimestampMs) -> SystemTime {
    let distance = Duration::from_millis(timestamp.get().unsigned_abs());
    let epoch = SystemTime::UNIX_EPOCH;
    let time = if timestamp.get() < 0 { epoch.checked_sub(distance) } else { epoch.checked_add(distance) };
    time.unwrap_or(epoch)
}

/// An iterator over the records of a [`Log`](crate::Log), from [`Log::read`](crate::Log::read) or
/// [`Log::follow`](crate::Log::follow).
///
/// After some errors the iteration continues behind the missing records: see [`Error`].
#[derive(Debug)]
#[must_use = "it reads nothing before it is iterated over"]
pub struct Records {
    log: Arc<Readers>,
    next: Offset,
    /// Where reading ends. `None`: it follows the log.
    end: Option<Offset>,
    batches: vec::IntoIter<Bytes>,
    batch: Option<(Offset, records::Records)>,
    wake: Arc<ReaderWaker>,
    /// Wakes the reader when a record at `next` is durable.
    subscription: Option<Subscription>,
    has_ended: bool,
}

/// What a reader finds.
enum NextItem {
    Item(Result<Record, Error>),
    /// No further record yet.
    Nothing,
    /// There will be no further record.
    End,
}

impl Records {
    pub(super) fn new(log: &Arc<Readers>, from: u64, end: Option<Offset>) -> Self {
        let wake = Arc::default();
        if end.is_none() {
            log.register(&wake);
        }
        Self {
            log: Arc::clone(log),
            next: Offset(from),
            end,
            batches: Vec::new().into_iter(),
            batch: None,
            wake,
            subscription: None,
            has_ended: false,
        }
    }

    /// The next record if there is one now; never waits for an append.
    ///
    /// # Errors
    /// As the items of the iterator. [`Error::Closed`] if a follower has ended.
    pub fn try_next(&mut self) -> Result<Option<Record>, Error> {
        match self.find() {
            NextItem::Item(item) => item.map(Some),
            NextItem::Nothing => Ok(None),
            NextItem::End if self.end.is_some() => Ok(None),
            NextItem::End => Err(Error::Closed),
        }
    }

    /// The next record. Waits for `limit` at most; `None` if there is no further record by then.
    ///
    /// # Errors
    /// As [`Records::try_next`].
    pub fn next_timeout(&mut self, limit: Duration) -> Result<Option<Record>, Error> {
        match self.try_next() {
            Ok(None) if self.end.is_none() => {
                self.subscribe(None);
                if self.wake.sleep(Some(limit)) { self.try_next() } else { Ok(None) }
            }
            found => found,
        }
    }

    /// The same records as an async stream. Each poll may read from the disk for a moment.
    #[cfg(feature = "stream")]
    #[must_use]
    pub fn into_stream(self) -> RecordStream {
        RecordStream(self)
    }

    fn find(&mut self) -> NextItem {
        loop {
            // Checked before each record: the batches that were read together may reach beyond the end.
            if self.has_ended || self.end.is_some_and(|end| self.next >= end) {
                return NextItem::End;
            }
            if let Some(item) = self.next_of_batch() {
                return NextItem::Item(item);
            }
            if let Some(bytes) = self.batches.next() {
                if let Err(error) = self.open_batch(bytes) {
                    return NextItem::Item(Err(error));
                }
                continue;
            }

            let next = self.next;
            match self.log.with(|reader| (reader.read(next, READ_BYTES), reader.end())) {
                Ok((Ok(read), _)) if read.batches.is_empty() => return NextItem::Nothing,
                Ok((Ok(read), _)) => self.batches = read.batches.into_iter(),
                Ok((Err(error), end)) => return NextItem::Item(Err(self.pass(error, end))),
                Err(end) => {
                    self.has_ended = true;
                    // Nothing is missing if a follower has read everything.
                    let is_done = self.end.is_none() && next >= end;
                    return if is_done { NextItem::End } else { NextItem::Item(Err(Error::Closed)) };
                }
            }
        }
    }

    /// The next record of the batch that is being read.
    fn next_of_batch(&mut self) -> Option<Result<Record, Error>> {
        let (end, records) = self.batch.as_mut()?;
        // The first batch may begin below the requested offset.
        match records.find(|record| record.as_ref().map_or(true, |record| record.offset >= self.next)) {
            Some(Ok(record)) => {
                self.next = record.offset.plus(1);
                Some(Ok(record.into()))
            }
            Some(Err(source)) => {
                let offset = self.next.get();
                let next = end.get();
                self.next = *end;
                self.batch = None;
                Some(Err(Error::Decode { offset, next, source }))
            }
            None => {
                self.batch = None;
                None
            }
        }
    }

    fn open_batch(&mut self, bytes: Bytes) -> Result<(), Error> {
        let end = BatchFacts::decode(&bytes).map_or(self.next.plus(1), |batch| batch.end());
        let bytes = self.log.keys.plain(bytes).map_err(|source| {
            self.has_ended = true;
            Error::Decrypt { offset: self.next.get(), next: end.get(), source }
        })?;

        // The engine has verified the checksums, but a newer release may have written the batch.
        let batch = Batch::parse(bytes, BatchLimits::CAP).map_err(RecordsError::from);
        match batch.and_then(|batch| records::Records::of(&batch)) {
            Ok(records) => {
                self.batch = Some((end, records));
                Ok(())
            }
            Err(source) => {
                let offset = self.next.get();
                self.next = end;
                Err(Error::Decode { offset, next: end.get(), source })
            }
        }
    }

    /// Moves behind what `error` says is missing, or ends the iteration. `end` is the end of the
    /// log.
    fn pass(&mut self, error: ReadError, end: Offset) -> Error {
        match &error {
            ReadError::OutOfRange { start, .. } if self.next < *start => {
                self.next = *start;
                return Error::Trimmed { start: start.get() };
            }
            // The range may reach into records that are not durable yet.
            ReadError::Damaged { range, .. } | ReadError::Unreadable { range, .. } => {
                self.next = range.end.min(end);
            }
            ReadError::OutOfRange { .. }
            | ReadError::Io { .. }
            | ReadError::InsideBatch { .. }
            | ReadError::Reopened { .. }
            | ReadError::Unusable(_)
            | ReadError::Key { .. }
            | ReadError::Removed { .. } => self.has_ended = true,
        }
        error.into()
    }

    /// Wakes this reader, and `task` if there is one, once [`Records::find`] finds more.
    fn subscribe(&mut self, task: Option<std::task::Waker>) {
        let wait = self.wake.arm(task);
        self.subscription = self.log.subscribe(self.next, &self.wake, wait);
        if self.subscription.is_none() {
            self.wake.wake(wait);
        }
    }
}

impl Iterator for Records {
    type Item = Result<Record, Error>;

    /// The next record. A follower waits for it, and ends when the log is closed.
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.find() {
                NextItem::Item(item) => return Some(item),
                NextItem::End => return None,
                NextItem::Nothing if self.end.is_some() => return None,
                NextItem::Nothing => {
                    self.subscribe(None);
                    self.wake.sleep(None);
                }
            }
        }
    }
}

/// The records of a [`Log`](crate::Log) as an async stream: see [`Records::into_stream`].
#[cfg(feature = "stream")]
#[derive(Debug)]
pub struct RecordStream(Records);

#[cfg(feature = "stream")]
impl futures_core::Stream for RecordStream {
    type Item = Result<Record, Error>;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Self::Item>> {
        match self.0.find() {
            NextItem::Item(item) => std::task::Poll::Ready(Some(item)),
            NextItem::End => std::task::Poll::Ready(None),
            NextItem::Nothing if self.0.end.is_some() => std::task::Poll::Ready(None),
            NextItem::Nothing => {
                self.0.subscribe(Some(context.waker().clone()));
                std::task::Poll::Pending
            }
        }
    }
}

#[cfg(all(test, not(feature = "interleave")))]
mod tests {
    use super::*;
    use crate::{Log, Retention};

    /// Regression: a batch that this release cannot parse was skipped silently. If no other batch
    /// followed, the reader read it again and again.
    #[test]
    fn a_batch_that_cannot_be_parsed_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let log = Log::open(dir.path(), Retention::All).unwrap();
        log.append(["paid"]).unwrap();
        let mut records = log.read(0);
        records.batches = vec![Bytes::from_static(b"of a newer release")].into_iter();
        assert!(matches!(records.next(), Some(Err(Error::Decode { offset: 0, next: 1, .. }))));
        assert!(records.next().is_none());
    }
}
