//! A store whose operations all fail at once. A reader with it has only its cache.

use bytes::Bytes;

use crate::objects::{Answer, ObjectError, ObjectInfo, Objects};

#[derive(Debug)]
pub(super) struct NoStore;

fn not_asked<'a, T: Send + 'a>(object: &str) -> Answer<'a, T> {
    let object = object.to_owned();
    let said = "it is not in the cache".to_owned();
    Box::pin(std::future::ready(Err(ObjectError::Unavailable { object, said })))
}

impl Objects for NoStore {
    fn put<'a>(&'a self, name: &'a str, _: Bytes) -> Answer<'a, ()> {
        not_asked(name)
    }

    fn get<'a>(&'a self, name: &'a str, _: u64) -> Answer<'a, Bytes> {
        not_asked(name)
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Answer<'a, Vec<ObjectInfo>> {
        not_asked(prefix)
    }

    fn delete<'a>(&'a self, name: &'a str) -> Answer<'a, ()> {
        not_asked(name)
    }
}
