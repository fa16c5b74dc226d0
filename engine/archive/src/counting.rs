//! Reports each download from the archive to a callback.
//!
//! Object stores charge for requests and for bytes, so operators want to see both. This crate has no metrics.
//! So it calls a function of its user with the size of each download.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_wire::lengths::wide;

use crate::archive::Archive;
use crate::objects::{ObjectFuture, ObjectInfo, Objects};

struct CountingStore {
    objects: Arc<dyn Objects>,
    count: Box<dyn Fn(u64) + Send + Sync>,
}

impl Archive {
    /// The same archive, but it calls `count` with the bytes of each object or range that it has downloaded.
    #[must_use]
    pub fn counting(&self, count: impl Fn(u64) + Send + Sync + 'static) -> Self {
        let objects = CountingStore { objects: Arc::clone(&self.objects), count: Box::new(count) };
        Self { objects: Arc::new(objects), names: self.names }
    }
}

impl CountingStore {
    fn counted<'a>(&'a self, download: ObjectFuture<'a, Bytes>) -> ObjectFuture<'a, Bytes> {
        Box::pin(async move { download.await.inspect(|bytes| (self.count)(wide(bytes.len()))) })
    }
}

impl fmt::Debug for CountingStore {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.objects.fmt(out)
    }
}

impl Objects for CountingStore {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        self.objects.put(name, content)
    }

    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> ObjectFuture<'a, Bytes> {
        self.counted(self.objects.get(name, bytes_max))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        self.counted(self.objects.get_range(name, range))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        self.objects.list(prefix)
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.objects.delete(name)
    }

    fn expect_archive(&self) {
        self.objects.expect_archive();
    }
}
