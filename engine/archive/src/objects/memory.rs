//! An object store in memory, for tests and simulations.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_wire::lengths::wide;

use super::{ObjectError, ObjectFuture, ObjectInfo, Objects};

/// An object store in memory. Clones share the same objects.
#[derive(Clone, Debug, Default)]
pub struct MemoryObjects {
    objects: Arc<Mutex<BTreeMap<String, Bytes>>>,
}

impl MemoryObjects {
    /// An empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn read(&self, name: &str, bytes_max: u64) -> Result<Bytes, ObjectError> {
        let objects = self.objects.lock();
        let content = objects.get(name).ok_or_else(|| ObjectError::Missing { object: name.to_owned() })?;
        let len = wide(content.len());
        if len > bytes_max {
            return Err(ObjectError::TooLong { object: name.to_owned(), len, bytes_max });
        }
        Ok(content.clone())
    }
}

impl Objects for MemoryObjects {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        self.objects.lock().insert(name.to_owned(), content);
        Box::pin(ready(Ok(())))
    }

    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> ObjectFuture<'a, Bytes> {
        Box::pin(ready(self.read(name, bytes_max)))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        let objects = self.objects.lock();
        let from = objects.range(prefix.to_owned()..).take_while(|(name, _)| name.starts_with(prefix));
        let listed = from.map(|(name, content)| ObjectInfo { name: name.clone(), len: wide(content.len()) });
        Box::pin(ready(Ok(listed.collect())))
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.objects.lock().remove(name);
        Box::pin(ready(Ok(())))
    }
}
