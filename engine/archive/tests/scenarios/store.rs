//! A store that dies after some operations, or lets other tasks run before each of them.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use bytes::Bytes;
use tidelog_archive::{MemoryObjects, ObjectError, ObjectFuture, ObjectInfo, Objects};

/// What the caller sees of the last operation before the store dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastOutcome {
    /// The operation was not done.
    Refused,
    /// The operation was done, but the answer was lost.
    Unanswered,
}

#[derive(Debug)]
struct Plan {
    /// Operations until the store dies.
    left: usize,
    last: LastOutcome,
    /// Names of the objects that were stored.
    stored: Vec<String>,
    /// Names of the objects that were read.
    read: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct TestStore {
    objects: MemoryObjects,
    plan: Mutex<Plan>,
    yields: bool,
    /// While it is set, no download of a range ends.
    pub(crate) holds_ranges: AtomicBool,
    /// While it is set, each range arrives with a wrong bit.
    pub(crate) damages_ranges: AtomicBool,
}

impl TestStore {
    /// Access to `objects` that ends after `operations`.
    pub(crate) fn dying(objects: &MemoryObjects, operations: usize, last: LastOutcome) -> Self {
        let plan = Mutex::new(Plan { left: operations, last, stored: Vec::new(), read: Vec::new() });
        Self {
            objects: objects.clone(),
            plan,
            yields: false,
            holds_ranges: false.into(),
            damages_ranges: false.into(),
        }
    }

    pub(crate) fn healthy(objects: &MemoryObjects) -> Self {
        Self::dying(objects, usize::MAX, LastOutcome::Refused)
    }

    /// Access to `objects` where each operation first lets other tasks run.
    pub(crate) fn yielding(objects: &MemoryObjects) -> Self {
        Self { yields: true, ..Self::healthy(objects) }
    }

    /// Names of the objects that were stored through this access.
    pub(crate) fn stored(&self) -> Vec<String> {
        self.plan.lock().unwrap().stored.clone()
    }

    /// Names of the objects that were read since the last call.
    pub(crate) fn take_read(&self) -> Vec<String> {
        std::mem::take(&mut self.plan.lock().unwrap().read)
    }

    /// The store works for `operations` from now on.
    pub(crate) fn die_after(&self, operations: usize) {
        self.plan.lock().unwrap().left = operations + 1;
    }

    async fn run<T>(
        &self,
        operation: impl Future<Output = Result<T, ObjectError>>,
    ) -> Result<T, ObjectError> {
        let mut waits = self.yields;
        std::future::poll_fn(|_| if std::mem::take(&mut waits) { Poll::Pending } else { Poll::Ready(()) })
            .await;

        let died = ObjectError::Unavailable { object: "all".to_owned(), said: "the store died".to_owned() };
        let (left, last) = {
            let mut plan = self.plan.lock().unwrap();
            let left = plan.left;
            plan.left = left.saturating_sub(1);
            (left, plan.last)
        };

        match (left, last) {
            (0, _) | (1, LastOutcome::Refused) => Err(died),
            (1, LastOutcome::Unanswered) => operation.await.and(Err(died)),
            _ => operation.await,
        }
    }
}

impl Objects for TestStore {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        Box::pin(self.run(async move {
            self.plan.lock().unwrap().stored.push(name.to_owned());
            self.objects.put(name, content).await
        }))
    }

    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> ObjectFuture<'a, Bytes> {
        self.plan.lock().unwrap().read.push(name.to_owned());
        Box::pin(self.run(async move { self.objects.get(name, bytes_max).await }))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        self.plan.lock().unwrap().read.push(name.to_owned());
        Box::pin(self.run(async move {
            let is_held = || self.holds_ranges.load(Ordering::Relaxed);
            std::future::poll_fn(|_| if is_held() { Poll::Pending } else { Poll::Ready(()) }).await;
            let mut bytes = self.objects.get_range(name, range).await?.to_vec();
            if self.damages_ranges.load(Ordering::Relaxed) {
                let middle = bytes.len() / 2;
                bytes[middle] ^= 4;
            }
            Ok(bytes.into())
        }))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        Box::pin(self.run(async move { self.objects.list(prefix).await }))
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        Box::pin(self.run(async move { self.objects.delete(name).await }))
    }
}
