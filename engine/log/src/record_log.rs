//! One log of records in one directory: what most programs need.
//!
//! [`Log`] adds to a [`BatchLog`] what a program would otherwise write itself: it builds one batch from the
//! records of each append, takes the time from the operating system, removes old records, lets readers wait,
//! and writes an end mark when it is dropped. The mark proves to recovery that the last append was synced.

#[cfg(feature = "encryption")]
mod encrypted;
pub(crate) mod error;
mod keys;
mod readers;
pub(crate) mod reading;
pub(crate) mod retention;
mod wake;

use std::path::Path;
use std::time::{Duration, SystemTime};

use tidelog_wire::batch::{Batch, Codec};
use tidelog_wire::ids::{Generation, LogId, Offset, Partition, TimestampMs};
use tidelog_wire::limits::{BATCH_BYTES_CAP, RECORDS_MAX};
use tidelog_wire::records::{BatchBuilder, BuildError, BuilderLimits, PushOutcome};

use crate::clock::{Clock as _, SystemClock};
use crate::data_directory::{NewIdentity, Options};
use crate::directory::error::OpenError;
use crate::embedded::{BatchLog, Engine};
use crate::encryption::NoKeys;
use crate::locks::Arc;
use crate::log::{AppendedBatch, OldSegments};
use crate::report::RecoveryReport;
use crate::storage::os::OsStorage;
use error::Error;
use keys::LogKeys;
use readers::Readers;
use reading::Records;
use retention::{Cleaner, Retention};

/// The only log of a directory that [`Log::open`] created.
const ONLY_LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

/// A durable log of records in one directory. It can be used from any number of threads, by
/// reference or in an [`Arc`].
///
/// ```
/// # let directory = tempfile::tempdir()?;
/// # let path = directory.path().join("orders");
/// use tidelog_engine::{Log, Retention};
///
/// let log = Log::open(path, Retention::All)?;
/// let first = log.append(["paid", "sent"])?;
/// let follower = log.follow(first);
/// let thread = std::thread::spawn(move || follower.take(3).collect::<Result<Vec<_>, _>>());
/// log.append(["delivered"])?;
/// let records = thread.join().expect("the follower does not panic")?;
/// assert_eq!(records[2].value, "delivered");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Log {
    log: BatchLog,
    cleaner: Cleaner,
    recovery: RecoveryReport,
    readers: Arc<Readers>,
    codec: Codec,
}

/// A record to append, for [`Log::append_records`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewRecord<'a> {
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// Its value.
    pub value: &'a [u8],
    /// Its headers.
    pub headers: &'a [(&'a [u8], &'a [u8])],
    /// Its time, in whole milliseconds. `None`: the time of the append.
    pub time: Option<SystemTime>,
}

impl Log {
    /// Opens the log in the directory `dir`, and recovers it after a crash. Creates both if needed.
    ///
    /// The directory belongs to this log until it is dropped: no other process can open it
    /// meanwhile, and this one cannot open it twice.
    ///
    /// # Errors
    /// - [`Error::Open`], [`Error::Refused`]: the log is not open, and no record was changed.
    /// - [`Error::Key`]: the log is encrypted. No file was changed.
    pub fn open(dir: impl AsRef<Path>, retention: Retention) -> Result<Self, Error> {
        let dir = dir.as_ref();
        keys::check_plain(&OsStorage, dir, ONLY_LOG)?;
        Self::open_in(&open_engine(dir, retention)?, ONLY_LOG, retention)
    }

    /// Opens one of several logs of an engine, or creates it. Records get the time of
    /// [`Options::clock`], which [`Retention::Age`] needs too.
    ///
    /// # Errors
    /// As [`Log::open`].
    pub fn open_in(engine: &Arc<Engine>, id: LogId, retention: Retention) -> Result<Self, Error> {
        keys::check_plain(engine.storage().as_ref(), engine.dir(), id)?;
        let (log, _) = engine.open_log(id, retention.config())?;
        Ok(Self::new(log, id, retention, Box::new(NoKeys)))
    }

    fn new(log: BatchLog, id: LogId, retention: Retention, keys: Box<dyn LogKeys>) -> Self {
        let readers = Arc::new(Readers::new(&log, keys));
        let cleaner = Cleaner::new(retention);
        let recovery = log.engine().report();
        let log = Self { log, cleaner, recovery, readers, codec: Codec::None };
        // The records can be read nevertheless, and the next append tries again.
        if let Err(error) = log.cleaner.enforce(&log.log, log.now()) {
            tracing::warn!(log = %id, %error, "cannot remove old records yet");
        }
        log
    }

    /// Compresses the groups that are appended from now on. Each codec is a cargo feature; appends
    /// with a codec that is not compiled in fail.
    #[must_use]
    pub fn with_codec(mut self, codec: Codec) -> Self {
        self.codec = codec;
        self
    }

    /// Appends a group of records and returns the offset of the first one. Later records have the
    /// following offsets.
    ///
    /// On return the group is on the disk. A crash leaves the whole group or nothing of it. Threads
    /// that append at the same time share one sync. A group has at most 16 MiB and 1,048,576
    /// records. An empty group appends nothing and returns [`Log::end`].
    ///
    /// # Errors
    /// - [`Error::GroupTooLarge`], [`Error::Encode`], [`Error::Key`], [`Error::Refused`]: nothing was appended.
    /// - [`Error::InDoubt`]: the group may or may not be in the log.
    pub fn append<R: AsRef<[u8]>>(&self, group: impl IntoIterator<Item = R>) -> Result<u64, Error> {
        self.commit(self.group_of_values(group)?, None)
    }

    /// Appends a group of records with keys, headers or times of their own: see [`Log::append`].
    ///
    /// # Errors
    /// As [`Log::append`].
    pub fn append_records(&self, group: &[NewRecord<'_>]) -> Result<u64, Error> {
        self.commit(self.group_of_records(group)?, None)
    }

    /// As [`Log::append`], but only if the log ends at the offset `end`. So no other thread has appended since the caller
    /// has read up to there.
    ///
    /// ```
    /// # let directory = tempfile::tempdir()?;
    /// use tidelog_engine::{Error, Log, Retention};
    ///
    /// let log = Log::open(directory.path().join("account"), Retention::All)?;
    /// let end = log.end();
    /// log.append_if(end, ["withdraw 70"])?;
    /// assert!(matches!(log.append_if(end, ["withdraw 50"]), Err(Error::Conflict { end: 1, .. })));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// - [`Error::Conflict`]: nothing was appended. [`Log::read`] now returns the records up to the end that it names.
    /// - Those of [`Log::append`].
    pub fn append_if<R: AsRef<[u8]>>(
        &self,
        end: u64,
        group: impl IntoIterator<Item = R>,
    ) -> Result<u64, Error> {
        self.commit(self.group_of_values(group)?, Some(Offset(end)))
    }

    /// As [`Log::append_if`], for records with keys, headers or times of their own.
    ///
    /// # Errors
    /// As [`Log::append_if`].
    pub fn append_records_if(&self, end: u64, group: &[NewRecord<'_>]) -> Result<u64, Error> {
        self.commit(self.group_of_records(group)?, Some(Offset(end)))
    }

    fn group_of_values<R: AsRef<[u8]>>(&self, values: impl IntoIterator<Item = R>) -> Result<Group, Error> {
        let mut group = self.new_group();
        for value in values {
            group.push(&NewRecord { value: value.as_ref(), ..NewRecord::default() })?;
        }
        Ok(group)
    }

    fn group_of_records(&self, records: &[NewRecord<'_>]) -> Result<Group, Error> {
        let mut group = self.new_group();
        records.iter().try_for_each(|record| group.push(record))?;
        Ok(group)
    }

    fn new_group(&self) -> Group {
        let limits =
            BuilderLimits { batch_bytes_max: BATCH_BYTES_CAP, lone_bytes_max: 0, records_max: records_max() };
        Group { batch: BatchBuilder::new(self.codec, limits), now: self.now() }
    }

    fn commit(&self, Group { batch, .. }: Group, expected_end: Option<Offset>) -> Result<u64, Error> {
        if batch.is_empty() {
            let end = self.end();
            return match expected_end.map(Offset::get) {
                Some(expected) if expected != end => Err(Error::Conflict { expected, end }),
                Some(_) | None => Ok(end),
            };
        }

        let batch = self.readers.keys.stored(batch.build(None)?)?;
        // The caller's iterator may have taken long, so the group is younger than its records.
        let now = self.now();
        self.cleaner.enforce(&self.log, now)?;

        let appended = match expected_end {
            Some(expected) => self.append_durable_if(expected, &batch, now)?,
            None => self.log.append_durable(&batch, now).map_err(Error::of_append)?,
        };
        Ok(appended.base_offset.get())
    }

    fn append_durable_if(
        &self,
        expected: Offset,
        batch: &Batch,
        now: TimestampMs,
    ) -> Result<AppendedBatch, Error> {
        match self.log.append_if(expected, batch, now).map_err(Error::of_append)? {
            Ok(appended) => {
                self.log.sync().map_err(Error::InDoubt)?;
                Ok(appended)
            }
            Err(end) => {
                // The caller will read the records of the winner, and readers see only durable ones.
                self.log.sync()?;
                Err(Error::Conflict { expected: expected.get(), end: end.get() })
            }
        }
    }

    /// Reads the records from offset `from` up to the present end of the log.
    ///
    /// The first item is an error if `from` lies outside the log. If the records at `from` were
    /// removed, that is [`Error::Trimmed`], and the oldest record follows.
    pub fn read(&self, from: u64) -> Records {
        let end = self.end();
        // An offset above the end is read too: that gives the error.
        let end = if from > end { from.saturating_add(1) } else { end };
        Records::new(&self.readers, from, Some(Offset(end)))
    }

    /// Reads the records from offset `from`, and then waits for new ones. Ends when the log is
    /// closed or dropped. If records were left to read by then, the last item is
    /// [`Error::Closed`].
    ///
    /// Use [`Records::try_next`] or [`Records::next_timeout`] to wait not at all or not for ever.
    /// Errors as for [`Log::read`].
    pub fn follow(&self, from: u64) -> Records {
        Records::new(&self.readers, from, None)
    }

    /// Removes the records before offset `to`. Frees the space of whole segment files only.
    ///
    /// # Errors
    /// [`Error::Refused`]: no record was removed.
    pub fn trim(&self, to: u64) -> Result<(), Error> {
        Ok(self.log.trim(Offset(to))?)
    }

    /// Removes the records that the [`Retention`] of the log no longer keeps, as each append does. If
    /// nothing is due, it does not use the disk.
    ///
    /// # Errors
    /// [`Error::Refused`]: no record was removed.
    pub fn expire(&self) -> Result<(), Error> {
        Ok(self.cleaner.enforce(&self.log, self.now())?)
    }

    /// Bytes of the segment files, which hold the records. Asks the system for the size of each
    /// file.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        OldSegments::default().bytes_below(&self.log.reader(), Offset(u64::MAX))
    }

    /// The offset of the oldest record.
    #[must_use]
    pub fn start(&self) -> u64 {
        self.log.reader().start().get()
    }

    /// The offset behind the newest record, which the next one gets.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.log.reader().end().get()
    }

    /// What opening the log found: torn writes, damage, and what became of them.
    #[must_use]
    pub fn recovery(&self) -> &RecoveryReport {
        &self.recovery
    }

    /// The engine, for more logs in the same directory and for metrics.
    #[must_use]
    pub fn engine(&self) -> &Arc<Engine> {
        self.log.engine()
    }

    /// The same log, for batches of your own. It neither encrypts nor decrypts them.
    #[must_use]
    pub fn batches(&self) -> &BatchLog {
        &self.log
    }

    /// Closes the log, as dropping it does, and reports errors.
    ///
    /// # Errors
    /// [`Error::Refused`]: the end mark was not written. All acknowledged groups are on the disk.
    /// Only damage of the very last one would not be noticed: recovery would take it for a write
    /// that a crash tore.
    pub fn close(self) -> Result<(), Error> {
        self.finish()
    }

    fn now(&self) -> TimestampMs {
        self.log.engine().core.now()
    }

    fn finish(&self) -> Result<(), Error> {
        if self.readers.close() {
            self.log.idle()?;
        }
        Ok(())
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        if let Err(error) = self.finish() {
            tracing::warn!(%error, "dropped a log without an end mark; its records are on the disk");
        }
    }
}

fn open_engine(dir: &Path, retention: Retention) -> Result<Arc<Engine>, OpenError> {
    // The program may change its working directory later.
    let dir = std::path::absolute(dir).map_err(|source| OpenError::Io {
        path: dir.to_path_buf(),
        action: "find the directory",
        source,
    })?;
    let clock = SystemClock::default();
    let options = Options {
        clock: Some(Arc::new(clock)),
        reserve_bytes: retention.reserve_bytes(),
        quarantine: retention.quarantine(),
        ..Options::new(clock.wall())
    };
    Engine::open_or_format(Arc::new(OsStorage), &dir, NewIdentity::random(), options)
}

/// The records of one append.
struct Group {
    batch: BatchBuilder,
    now: TimestampMs,
}

impl Group {
    fn push(&mut self, record: &NewRecord<'_>) -> Result<(), Error> {
        let time = record.time.map_or(self.now, timestamp_of);
        let headers: Vec<_> = record.headers.iter().map(|(key, value)| (*key, Some(*value))).collect();
        match self.batch.push(time, record.key, Some(record.value), &headers) {
            Ok(PushOutcome::Taken) => Ok(()),
            Ok(PushOutcome::Full) | Err(BuildError::RecordTooLarge { .. }) => Err(Error::GroupTooLarge {
                records: self.batch.count().saturating_add(1),
                bytes_max: BATCH_BYTES_CAP,
                records_max: records_max(),
            }),
            Err(error) => Err(error.into()),
        }
    }
}

fn records_max() -> u32 {
    u32::try_from(RECORDS_MAX).unwrap_or(u32::MAX)
}

/// Milliseconds since 1970, limited to some 146 million years around it, so that times of one group
/// are never too far apart.
fn timestamp_of(time: SystemTime) -> TimestampMs {
    let ms = |distance: Duration| i64::try_from(distance.as_millis()).unwrap_or(i64::MAX).min(i64::MAX / 2);
    TimestampMs(match time.duration_since(SystemTime::UNIX_EPOCH) {
        Ok(since) => ms(since),
        Err(before) => ms(before.duration()).saturating_neg(),
    })
}
