//! The object store of a run: in memory, and during the phase with faults some of its operations fail.
//!
//! An operation may fail before or after it took effect, as with a lost response. A range of an object may arrive damaged.

use std::future::{Future, ready};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_archive::{MemoryObjects, ObjectError, ObjectFuture, ObjectInfo, Objects};
use tidelog_wire::lengths::{narrow, wide};
use tokio::sync::watch;

use super::scanner::Scanner;
use crate::chance::Chance;
use crate::keys::{MARKER, contains};

/// One of so many operations fails. Reads may have another rate.
const FAILS_ONE_IN: u64 = 12;

/// An object store that all nodes of a run share.
#[derive(Debug)]
pub struct Store {
    objects: MemoryObjects,
    /// Another store, which never fails. Only a cluster setting leads the nodes to it.
    pub second: Arc<dyn Objects>,
    /// The nodes pass the writes to their disks through it as well.
    pub(crate) scanner: Arc<Scanner>,
    chance: Mutex<Chance>,
    read_fails_one_in: u64,
    calm: AtomicBool,
    is_silent: watch::Sender<bool>,
}

/// Whether an operation fails, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Works,
    FailsBefore,
    FailsAfter,
}

impl Store {
    /// An empty store.
    #[must_use]
    pub fn new(chance: Chance) -> Self {
        let calm = Default::default();
        let is_silent = Default::default();
        Self {
            objects: MemoryObjects::new(),
            second: Arc::new(MemoryObjects::new()),
            scanner: Arc::default(),
            chance: Mutex::new(chance),
            read_fails_one_in: FAILS_ONE_IN,
            calm,
            is_silent,
        }
    }

    pub(crate) fn with_failing_reads(self, one_in: u64) -> Self {
        Self { read_fails_one_in: one_in, ..self }
    }

    /// From now on, no operation ends.
    pub fn fall_silent(&self) {
        self.is_silent.send_replace(true);
    }

    /// The operations that wait fail, and later ones end again.
    pub fn end_silence(&self) {
        self.is_silent.send_replace(false);
    }

    /// From now on, all operations work.
    pub fn calm_down(&self) {
        self.calm.store(true, Ordering::Relaxed);
    }

    /// The names of all objects.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let listed = at_once(self.objects.list("")).and_then(Result::ok).unwrap_or_default();
        listed.into_iter().map(|object| object.name).collect()
    }

    /// The objects that contain [`MARKER`].
    #[must_use]
    pub fn marked_objects(&self) -> Vec<String> {
        let content = |name: &str| at_once(self.objects.get(name, u64::MAX))?.ok();
        self.names()
            .into_iter()
            .filter(|name| content(name).is_none_or(|bytes| contains(&bytes, MARKER)))
            .collect()
    }

    /// The first write of its cluster that had [`MARKER`], or that has archived a segment before its key.
    #[must_use]
    pub fn forbidden_write(&self) -> Option<String> {
        self.scanner.check().err().map(|violation| violation.to_string())
    }

    fn fate(&self, fails_one_in: u64) -> Fate {
        let mut chance = self.chance.lock();
        let fails = chance.one_in(fails_one_in) && !self.calm.load(Ordering::Relaxed);
        match (fails, chance.one_in(2)) {
            (false, _) => Fate::Works,
            (true, true) => Fate::FailsBefore,
            (true, false) => Fate::FailsAfter,
        }
    }

    /// No digest covers a range, so its reader must notice a flipped bit, and zeros up to its end.
    fn perhaps_damaged(&self, range: Bytes) -> Bytes {
        if range.is_empty() || self.fate(FAILS_ONE_IN) == Fate::Works {
            return range;
        }

        let mut chance = self.chance.lock();
        let mut bytes = range.to_vec();
        let (_, rest) = bytes.split_at_mut(narrow(chance.draw() % wide(range.len())));
        match rest.first_mut().filter(|_| chance.one_in(2)) {
            Some(first) => *first ^= 1 << (chance.draw() % 8),
            None => rest.fill(0),
        }
        bytes.into()
    }

    /// Carries out an operation with its fate.
    fn carry_out<'a, T: Send + 'a>(
        &self,
        object: &str,
        fails_one_in: u64,
        operation: impl FnOnce() -> ObjectFuture<'a, T>,
    ) -> ObjectFuture<'a, T> {
        let failed = || {
            let object = object.to_owned();
            let said = "a simulated fault".to_owned();
            Box::pin(ready(Err(ObjectError::Unavailable { object, said })))
        };
        match self.fate(fails_one_in) {
            _ if *self.is_silent.borrow() => {
                let mut is_silent = self.is_silent.subscribe();
                let failed = failed();
                Box::pin(async move {
                    drop(is_silent.wait_for(|is_silent| !is_silent).await);
                    failed.await
                })
            }
            Fate::Works => operation(),
            Fate::FailsBefore => failed(),
            Fate::FailsAfter => {
                drop(operation());
                failed()
            }
        }
    }
}

impl Objects for Store {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        self.carry_out(name, FAILS_ONE_IN, || {
            self.scanner.stored(name, &content);
            self.objects.put(name, content)
        })
    }

    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> ObjectFuture<'a, Bytes> {
        self.carry_out(name, self.read_fails_one_in, || self.objects.get(name, bytes_max))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        let answer = self.carry_out(name, self.read_fails_one_in, || self.objects.get_range(name, range));
        Box::pin(async { Ok(self.perhaps_damaged(answer.await?)) })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        self.carry_out(prefix, FAILS_ONE_IN, || self.objects.list(prefix))
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.carry_out(name, FAILS_ONE_IN, || self.objects.delete(name))
    }
}

/// The output of a future that never waits, as those of the store. `None` if it waits.
pub(crate) fn at_once<T>(work: impl Future<Output = T>) -> Option<T> {
    match pin!(work).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}
