//! An object store whose operations all fail at once.
//!
//! A reader that uses this store can only return what its cache has, and never waits for a download.

use bytes::Bytes;

use crate::objects::{ObjectError, ObjectFuture, ObjectInfo, Objects};

#[derive(Debug)]
pub(super) struct NoStore;

fn not_asked<'a, T: Send + 'a>(object: &str) -> ObjectFuture<'a, T> {
    let object = object.to_owned();
    let said = "it is not in the cache".to_owned();
    Box::pin(std::future::ready(Err(ObjectError::Unavailable { object, said })))
}

impl Objects for NoStore {
    fn put<'a>(&'a self, name: &'a str, _: Bytes) -> ObjectFuture<'a, ()> {
        not_asked(name)
    }

    fn get<'a>(&'a self, name: &'a str, _: u64) -> ObjectFuture<'a, Bytes> {
        not_asked(name)
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        not_asked(prefix)
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        not_asked(name)
    }
}
