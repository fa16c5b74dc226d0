//! Distinguishes one unreadable object from an outage of the whole store.
//!
//! A disk may fail for one file, and a bucket may refuse one object that a lifecycle rule has moved away. The
//! error looks like an outage, but waiting does not help.
//!
//! So this module repeats the read. After each attempt it also reads the marker of the archive, which is a
//! small object of its own. If only the requested object fails each time, that object counts as lost. The
//! caller can then continue without it, instead of waiting for the store forever.

use std::sync::Arc;

use bytes::Bytes;

use crate::archive::Archive;
use crate::objects::{ObjectError, ObjectFuture, ObjectInfo, Objects};

/// Attempts to read an object, each with all retries of the store's client.
const ATTEMPTS: u32 = 3;
/// Longest marker that is read.
const MARKER_BYTES_MAX: u64 = 4096;

#[derive(Debug)]
struct IsolatingStore {
    objects: Arc<dyn Objects>,
    marker: String,
}

impl Archive {
    /// The same archive, but an object that alone cannot be read fails with [`ObjectError::Unreadable`], which is a
    /// loss. Use it where one such object must not stop all other work.
    #[must_use]
    pub fn isolating(&self) -> Self {
        let objects = IsolatingStore { objects: Arc::clone(&self.objects), marker: self.names.marker() };
        Self { objects: Arc::new(objects), names: self.names }
    }
}

/// Whether the store has said what it has under a name.
const fn is_answer(read: &Result<Bytes, ObjectError>) -> bool {
    matches!(read, Ok(_) | Err(ObjectError::Missing { .. } | ObjectError::TooLong { .. }))
}

impl Objects for IsolatingStore {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        self.objects.put(name, content)
    }

    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> ObjectFuture<'a, Bytes> {
        Box::pin(async move {
            let mut said = String::new();
            for _ in 0..ATTEMPTS {
                let read = self.objects.get(name, bytes_max).await;
                if is_answer(&read) || !is_answer(&self.objects.get(&self.marker, MARKER_BYTES_MAX).await) {
                    return read;
                }
                said = read.err().map(|error| error.to_string()).unwrap_or_default();
            }
            Err(ObjectError::Unreadable { object: name.to_owned(), said })
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        self.objects.list(prefix)
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.objects.delete(name)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// Has no objects, and denies the names that begin with this text.
    #[derive(Debug)]
    struct DenyingStore(&'static str);

    impl Objects for DenyingStore {
        fn put<'a>(&'a self, _: &'a str, _: Bytes) -> ObjectFuture<'a, ()> {
            unreachable!()
        }

        fn get<'a>(&'a self, name: &'a str, _: u64) -> ObjectFuture<'a, Bytes> {
            let object = name.to_owned();
            let said = String::new();
            let is_denied = name.starts_with(self.0);
            let error = if is_denied {
                ObjectError::Denied { object, said }
            } else {
                ObjectError::Missing { object }
            };
            Box::pin(std::future::ready(Err(error)))
        }

        fn list<'a>(&'a self, _: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
            unreachable!()
        }

        fn delete<'a>(&'a self, _: &'a str) -> ObjectFuture<'a, ()> {
            unreachable!()
        }
    }

    /// Regression: one piece that the store refused ended every restore, of all channels.
    #[test]
    fn only_an_object_that_fails_alone_is_lost() {
        let read = |denied| {
            let store =
                IsolatingStore { objects: Arc::new(DenyingStore(denied)), marker: "marker".to_owned() };
            crate::ArchiveError::from(store.get("piece", 1).now_or_never().unwrap().unwrap_err())
        };
        assert!(read("piece").is_loss());
        assert!(!read("").is_loss(), "wrong credentials cost no record");
    }
}
