//! The configuration of a simulated node, as far as cluster settings change it.
//!
//! | key | values |
//! |---|---|
//! | `archive.url` | [`STORE`] and [`ALIAS`] name the store of the run, [`SECOND`] another one. Any other store is unreachable |
//! | `archive.segment_minutes` | a number. A minute lasts a second |
//! | `schemas.registry` | any text. It has no effect |

use std::future::{Future, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_archive::{ObjectError, ObjectFuture, ObjectInfo, Objects};
use tidelog_broker::{LocalSettings, Section};
use tidelog_messages::protocol::{UsedSetting, ValueSource};
use tidelog_node::runtime::ArchiveConfig;
use tidelog_state::cluster::settings::{Values, section_of};

use super::store::Store;

/// The URL of the store of the run.
pub const STORE: &str = "memory";
/// Another URL of the same store, as after a copy of all objects.
pub const ALIAS: &str = "alias";
/// The URL of [`Store::second`].
pub const SECOND: &str = "second";

/// The key with the URL.
pub const URL: &str = "archive.url";
pub(crate) const SEGMENT_AGE: &str = "archive.segment_minutes";
pub(crate) const REGISTRY: &str = "schemas.registry";
/// Each key with its default.
const KEYS: [(&str, &str); 3] = [(SEGMENT_AGE, "2"), (URL, ""), (REGISTRY, "")];

/// The file of a node.
#[derive(Debug)]
pub(crate) struct Configuration {
    /// Whether it names the store of the run.
    pub(crate) has_archive: bool,
    /// The archive, if the cluster sets nothing else.
    pub(crate) usual: ArchiveConfig,
    pub(crate) store: Arc<Store>,
}

impl Configuration {
    fn used(&self, key: &str, over: &Values) -> UsedSetting {
        let default = KEYS.iter().find(|(known, _)| *known == key).map_or("", |(_, default)| default);
        let (value, source) = match (over.get(key), self.file().get(key)) {
            (Some(value), _) => (value.clone(), ValueSource::Cluster),
            (None, Some(value)) => (value.clone(), ValueSource::File),
            (None, None) => (default.to_owned(), ValueSource::Default),
        };
        UsedSetting { key: key.to_owned(), value, source }
    }

    fn segment_age(&self, over: &Values) -> Result<Duration, String> {
        self.used(SEGMENT_AGE, over).value.parse().map(Duration::from_secs).map_err(|error| error.to_string())
    }
}

impl LocalSettings for Configuration {
    fn file(&self) -> Values {
        self.has_archive.then(|| (URL.to_owned(), STORE.to_owned())).into_iter().collect()
    }

    fn check_key(&self, key: &str) -> Result<(), String> {
        if KEYS.iter().any(|(known, _)| *known == key) { Ok(()) } else { Err(format!("unknown key `{key}`")) }
    }

    fn resolve(&self, section: Section, over: &Values) -> Result<Vec<UsedSetting>, String> {
        self.segment_age(over)?;
        let keys = KEYS.iter().filter(|(key, _)| section_of(key) == section.name());
        Ok(keys.map(|(key, _)| self.used(key, over)).collect())
    }

    fn try_service<'a>(
        &'a self,
        _: Section,
        _: &'a Values,
    ) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>> {
        Box::pin(ready(Ok(())))
    }

    fn check_secret<'a>(
        &'a self,
        _: Section,
        _: &'a Values,
    ) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>> {
        Box::pin(ready(Ok(())))
    }

    fn open_store(&self, over: &Values) -> Result<Option<Arc<dyn Objects>>, String> {
        Ok(Some(match self.used(URL, over).value.as_str() {
            "" => return Ok(None),
            STORE | ALIAS => Arc::<Store>::clone(&self.store),
            SECOND => Arc::clone(&self.store.second),
            _ => Arc::new(UnreachableStore),
        }))
    }

    fn archive(&self, over: &Values) -> Result<Option<ArchiveConfig>, String> {
        let url = self.used(URL, over).value;
        let segment_age = self.segment_age(over)?;
        Ok(self.open_store(over)?.map(|objects| ArchiveConfig {
            url,
            objects,
            segment_age,
            ..self.usual.clone()
        }))
    }

    fn activate(&self, _: Section, _: &Values) -> Result<(), String> {
        Ok(())
    }

    fn switch_off(&self, _: Section) {}
}

#[derive(Debug)]
struct UnreachableStore;

fn refused<'a, T: Send + 'a>(name: &str) -> ObjectFuture<'a, T> {
    Box::pin(ready(Err(ObjectError::Unavailable { object: name.to_owned(), said: "no route".to_owned() })))
}

impl Objects for UnreachableStore {
    fn put<'a>(&'a self, name: &'a str, _: Bytes) -> ObjectFuture<'a, ()> {
        refused(name)
    }

    fn get<'a>(&'a self, name: &'a str, _: u64) -> ObjectFuture<'a, Bytes> {
        refused(name)
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        refused(prefix)
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        refused(name)
    }
}
