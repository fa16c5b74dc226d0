//! Caches compiled schemas and failed lookups, so that a record rarely costs a request to the registry.
//!
//! - A registry that is down must not delay every record. So after one lookup has found the registry down, no
//!   lookup begins for a while, and expired schemas stay in use.
//! - Arbitrary binary records can each seem to name another schema id. [`Lookups`] limits the failed lookups
//!   and the waiting time of each caller, and failures have a cache of their own. So such records neither flood
//!   the registry, nor evict the schemas of other channels.
//!
//! No lock is held during a request. Two callers may therefore fetch the same schema.

use std::sync::Arc;
use std::time::Duration;

use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};

use crate::error::{SchemaError, one_line};
use crate::framing::{FramedPayload, SchemaId};
use crate::limits::{
    CACHE_BYTES_MAX, CACHED_BYTES_MIN, FAILED_LOOKUPS_MAX, FAILURE_AGE_MAX, FAILURES_MAX, SCHEMA_AGE_MAX,
    WAITED_MAX,
};
use crate::registry::{self, FetchError, Registry};
use crate::schema::{DecodedJson, Schema};

/// The schemas of one registry.
#[derive(Debug)]
pub struct Cache<R> {
    registry: R,
    known: Mutex<CacheEntries>,
    /// Parsing needs much more memory than its result, so only one caller parses at a time.
    parsing: Mutex<()>,
}

/// What one caller has spent on lookups. Use a new one for each page of records.
#[derive(Debug, Default)]
pub struct Lookups {
    failed: usize,
    waited: Duration,
}

/// Each entry has the time at which it expires.
#[derive(Debug)]
struct CacheEntries {
    schemas: LruCache<SchemaId, CachedSchema>,
    failures: LruCache<SchemaId, (Duration, SchemaError)>,
    outage: Option<(Duration, String)>,
}

#[derive(Debug)]
struct CachedSchema {
    schema: Arc<Schema>,
    bytes: usize,
    expires: Duration,
}

type LookupResult = Result<Arc<Schema>, SchemaError>;

impl<R: Registry> Cache<R> {
    /// Sends no request.
    pub fn new(registry: R) -> Self {
        let known =
            CacheEntries { schemas: LruCache::unbounded(), failures: LruCache::unbounded(), outage: None };
        Self { registry, known: Mutex::new(known), parsing: Mutex::new(()) }
    }

    /// Decodes a key or a value. `header` is the value of the header that names its schema. Returns `None` if
    /// neither names one. The future computes, so await it where it may block its thread.
    ///
    /// # Errors
    /// There is no JSON, not even of a part of the bytes.
    pub async fn decode(
        &self,
        bytes: &[u8],
        header: Option<&[u8]>,
        lookups: &mut Lookups,
    ) -> Result<Option<DecodedJson>, SchemaError> {
        let Some(framed) = FramedPayload::find(bytes, header)? else { return Ok(None) };
        let found = self.schema(framed.id, lookups).await;
        let expired = || self.known().schemas.get(&framed.id).map(|cached| Arc::clone(&cached.schema));
        let schema = found.or_else(|error| expired().ok_or(error))?;
        schema.decode(framed).map(Some).map_err(|error| error.of(framed.id))
    }

    fn known(&self) -> MutexGuard<'_, CacheEntries> {
        self.known.lock()
    }

    async fn schema(&self, id: SchemaId, lookups: &mut Lookups) -> LookupResult {
        let begun = self.registry.now();
        if let Some(found) = self.known().get(id, begun) {
            return found;
        }
        if lookups.failed >= FAILED_LOOKUPS_MAX || lookups.waited >= WAITED_MAX {
            return Err(SchemaError::NotAsked(id));
        }

        let loaded = registry::fetch(&self.registry, id).await.and_then(|sources| {
            let _turn = self.parsing.lock();
            let unusable = |reason: String| FetchError::Schema(SchemaError::Unusable(id, one_line(&reason)));
            Ok((Schema::compile(&sources).map_err(unusable)?, sources.bytes))
        });
        let now = self.registry.now();
        lookups.waited = lookups.waited.saturating_add(now.saturating_sub(begun));
        lookups.failed += usize::from(loaded.is_err());
        match loaded {
            Ok((schema, bytes)) => Ok(self.known().add_schema(id, schema, bytes, now)),
            Err(error) => Err(self.known().add_failure(id, error, now)),
        }
    }
}

impl CacheEntries {
    fn get(&mut self, id: SchemaId, now: Duration) -> Option<LookupResult> {
        if let Some(cached) = self.schemas.get(&id).filter(|cached| now < cached.expires) {
            return Some(Ok(Arc::clone(&cached.schema)));
        }
        if let Some((_, error)) = self.failures.get(&id).filter(|(expires, _)| now < *expires) {
            return Some(Err(error.clone()));
        }

        let (_, reason) = self.outage.as_ref().filter(|(expires, _)| now < *expires)?;
        Some(Err(SchemaError::Unavailable(id, reason.clone())))
    }

    fn add_schema(&mut self, id: SchemaId, schema: Schema, bytes: usize, now: Duration) -> Arc<Schema> {
        let schema = Arc::new(schema);
        let expires = now.saturating_add(SCHEMA_AGE_MAX);
        self.schemas.put(
            id,
            CachedSchema { schema: Arc::clone(&schema), bytes: bytes.max(CACHED_BYTES_MIN), expires },
        );

        let mut bytes: usize = self.schemas.iter().map(|(_, cached)| cached.bytes).sum();
        while bytes > CACHE_BYTES_MAX
            && let Some((_, evicted)) = self.schemas.pop_lru()
        {
            bytes -= evicted.bytes;
        }
        schema
    }

    fn add_failure(&mut self, id: SchemaId, error: FetchError, now: Duration) -> SchemaError {
        let expires = now.saturating_add(FAILURE_AGE_MAX);
        let error = match error {
            FetchError::Outage(reason) => {
                self.outage = Some((expires, reason.clone()));
                return SchemaError::Unavailable(id, reason);
            }
            FetchError::Schema(error) => error,
        };

        if !matches!(error, SchemaError::Unavailable(..)) {
            // The id no longer stands for the expired schema.
            self.schemas.pop(&id);
        }

        self.failures.put(id, (expires, error.clone()));
        if self.failures.len() > FAILURES_MAX {
            self.failures.pop_lru();
        }
        error
    }
}
