//! Object stores that are reached over HTTP, with timeouts and retries.
//!
//! The crate `object_store` builds and signs the requests. But its own retries end too early: half of the
//! time within 3 s. And its timeout for a whole request would abort uploads over a slow link, and start them
//! again. So this module turns both off, and has its own rules:
//! 1. An upload may take 30 s, plus the time that its bytes need at 64 KiB/s.
//! 2. Every other request fails if nothing arrives for 30 s.
//! 3. After a temporary failure, the operation is retried for about half a minute. A timeout has already used
//!    up that time, so it gets no retry.
//!
//! Each operation runs as a task of its own. So a read continues while its caller does something else.
//!
//! Not here: the meaning of errors (`super::failure`).

use std::fmt;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_core::Stream;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::{
    BackoffConfig, ClientConfigKey, GetOptions, ObjectStore, ObjectStoreExt as _, RetryConfig,
};
use tidelog_wire::lengths::{narrow, wide};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::failure::{OperationTarget, explain, unusable};
use crate::objects::{ObjectError, ObjectFuture, ObjectInfo, Objects};

/// Longest wait for the next part of an answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// Slowest upload that is not aborted, in bytes per second.
const UPLOAD_BYTES_PER_SECOND: u64 = 64 << 10;

/// Pauses between the attempts of an operation, in milliseconds.
const PAUSES_MS: [u64; 10] = [100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000, 5_000, 5_000];

/// Most objects in one listing.
const LISTED_MAX: usize = 10_000_000;

/// Limit for a whole request inside of `object_store`. Only the limits of this module should apply.
const REQUEST_LIMIT: &str = "1 day";

/// A folder of a bucket. Clones share the connections.
#[derive(Clone)]
pub(super) struct Cloud {
    store: Arc<dyn ObjectStore>,
    /// URL of the bucket, such as `s3://logs`.
    bucket: String,
    /// Empty, or ends with `/`.
    folder: String,
}

/// The store itself may contain credentials.
impl fmt::Debug for Cloud {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Cloud({}/{})", self.bucket, self.folder)
    }
}

/// Settings in addition to those of the environment.
pub(super) type Settings<'a> = &'a [(&'a str, &'a str)];

impl Cloud {
    /// A folder of an S3 bucket.
    pub(super) fn s3(settings: Settings<'_>, bucket: &str, folder: String) -> Result<Self, ObjectError> {
        let url = format!("s3://{bucket}");
        let mut builder = AmazonS3Builder::from_env();
        for (key, value) in settings {
            let key: AmazonS3ConfigKey = key.parse().map_err(|error| unusable(&url, &error))?;
            builder = builder.with_config(key, *value);
        }

        let builder = builder
            .with_bucket_name(bucket)
            // Not every server deletes in batches, and the answer to a batch has no status for its objects.
            .with_disable_bulk_delete(true)
            .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), REQUEST_LIMIT)
            .with_retry(no_retries());
        Self::new(url, folder, || Ok(Arc::new(builder.build()?)))
    }

    /// A folder of an Azure container.
    pub(super) fn azure(
        settings: Settings<'_>,
        container: &str,
        folder: String,
    ) -> Result<Self, ObjectError> {
        let url = format!("az://{container}");
        let mut builder = MicrosoftAzureBuilder::from_env();
        for (key, value) in settings {
            let key: AzureConfigKey = key.parse().map_err(|error| unusable(&url, &error))?;
            builder = builder.with_config(key, *value);
        }

        let builder = builder
            .with_container_name(container)
            .with_config(AzureConfigKey::Client(ClientConfigKey::Timeout), REQUEST_LIMIT)
            .with_retry(no_retries());
        Self::new(url, folder, || Ok(Arc::new(builder.build()?)))
    }

    /// A folder of a Google Cloud Storage bucket.
    pub(super) fn google(settings: Settings<'_>, bucket: &str, folder: String) -> Result<Self, ObjectError> {
        let url = format!("gs://{bucket}");
        let mut builder = GoogleCloudStorageBuilder::from_env();
        for (key, value) in settings {
            let key: GoogleConfigKey = key.parse().map_err(|error| unusable(&url, &error))?;
            builder = builder.with_config(key, *value);
        }

        let builder = builder
            .with_bucket_name(bucket)
            // Batches use Google's JSON API. Not every server has it, and its errors have another format.
            .with_disable_bulk_delete(true)
            .with_config(GoogleConfigKey::Client(ClientConfigKey::Timeout), REQUEST_LIMIT)
            .with_retry(no_retries());
        Self::new(url, folder, || Ok(Arc::new(builder.build()?)))
    }

    fn new(
        bucket: String,
        folder: String,
        build: impl FnOnce() -> object_store::Result<Arc<dyn ObjectStore>>,
    ) -> Result<Self, ObjectError> {
        // The HTTP client uses the cryptography of the process, also for plain HTTP. If another part of
        // this process has already chosen one, that stays.
        #[expect(
            deprecated,
            reason = "for its lack of post-quantum algorithms; ring is our only cryptography library"
        )]
        let provider = rustls::crypto::ring::default_provider();
        provider.install_default().unwrap_or_default();
        let store = build().map_err(|error| unusable(&bucket, &error))?;
        Ok(Self { store, bucket, folder })
    }

    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}{name}", self.folder))
    }

    fn url(&self, name: &str) -> String {
        format!("{}/{}{name}", self.bucket, self.folder)
    }

    fn explained(&self, name: &str, needs: OperationTarget, error: &object_store::Error) -> ObjectError {
        explain(error, needs, self.url(name), &self.bucket)
    }

    /// Runs an operation as a task, and repeats it after failures that may pass. Dropping the answer
    /// cancels the task.
    fn run<T, F>(
        &self,
        name: &str,
        attempt: impl Fn(Self, String) -> F + Send + 'static,
    ) -> ObjectFuture<'static, T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ObjectError>> + Send + 'static,
    {
        let cloud = self.clone();
        let name = name.to_owned();
        let url = self.url(&name);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let began = Instant::now();
            for pause in PAUSES_MS {
                match attempt(cloud.clone(), name.clone()).await {
                    Err(error) if error.is_worth_a_retry() && began.elapsed() < ANSWER_WITHIN => {
                        tracing::debug!(%error, pause_ms = pause, "an operation on the archive is repeated");
                        tokio::time::sleep(Duration::from_millis(pause)).await;
                    }
                    answer => return answer,
                }
            }
            attempt(cloud, name).await
        });
        Box::pin(async move {
            match task.join_next().await {
                Some(Ok(answer)) => answer,
                // The runtime ends, or there was a panic.
                Some(Err(_)) | None => Err(ObjectError::Unavailable {
                    object: url,
                    said: "the operation was cancelled".to_owned(),
                }),
            }
        })
    }

    async fn put_once(self, name: String, content: Bytes) -> Result<(), ObjectError> {
        let seconds = wide(content.len()) / UPLOAD_BYTES_PER_SECOND;
        let limit = ANSWER_WITHIN.saturating_add(Duration::from_secs(seconds));
        let path = self.path(&name);
        let stored = timeout(limit, self.store.put(&path, content.into())).await;
        let stored = stored.map_err(|_| silent(self.url(&name)))?;
        stored.map(drop).map_err(|error| self.explained(&name, OperationTarget::Bucket, &error))
    }

    /// Reads a range, or else the whole object.
    async fn get_once(
        self,
        name: String,
        range: Option<Range<u64>>,
        bytes_max: u64,
    ) -> Result<Bytes, ObjectError> {
        let path = self.path(&name);
        let options = GetOptions::default().with_range(range);
        let found = timeout(ANSWER_WITHIN, self.store.get_opts(&path, options)).await;
        let found = found.map_err(|_| silent(self.url(&name)))?;
        let found = found.map_err(|error| self.explained(&name, OperationTarget::Object, &error))?;
        let len = found.range.end.saturating_sub(found.range.start);
        if len > bytes_max {
            return Err(ObjectError::TooLong { object: self.url(&name), len, bytes_max });
        }

        let mut content = BytesMut::with_capacity(narrow(len));
        let mut parts = found.into_stream();
        while let Some(part) = self.next(&name, OperationTarget::Object, &mut parts).await? {
            content.extend_from_slice(&part);
            if wide(content.len()) > len {
                break;
            }
        }

        if wide(content.len()) != len {
            let said = format!("it sent {} bytes instead of {len}", content.len());
            return Err(ObjectError::Unavailable { object: self.url(&name), said });
        }
        Ok(content.freeze())
    }

    async fn list_once(self, prefix: String) -> Result<Vec<ObjectInfo>, ObjectError> {
        let folder = self.path(&prefix);
        let mut listed = Vec::new();
        let mut objects = self.store.list(Some(&folder).filter(|folder| !folder.as_ref().is_empty()));
        while let Some(object) = self.next(&prefix, OperationTarget::Bucket, &mut objects).await? {
            if listed.len() >= LISTED_MAX {
                let said = format!("it lists more than {LISTED_MAX} objects");
                return Err(ObjectError::Rejected { object: self.url(&prefix), said });
            }
            if let Some(name) = object.location.as_ref().strip_prefix(&self.folder) {
                listed.push(ObjectInfo { name: name.to_owned(), len: object.size });
            }
        }

        listed.sort();
        Ok(listed)
    }

    async fn delete_once(self, name: String) -> Result<(), ObjectError> {
        let path = self.path(&name);
        let deleted = timeout(ANSWER_WITHIN, self.store.delete(&path)).await;
        let deleted = deleted.map_err(|_| silent(self.url(&name)))?;
        let deleted = deleted.map_err(|error| self.explained(&name, OperationTarget::Object, &error));
        if matches!(deleted, Err(ObjectError::Missing { .. })) { Ok(()) } else { deleted }
    }

    /// The next part of an answer, or `None` at its end.
    async fn next<T>(
        &self,
        name: &str,
        needs: OperationTarget,
        parts: &mut Parts<T>,
    ) -> Result<Option<T>, ObjectError> {
        let next = timeout(ANSWER_WITHIN, poll_fn(|context| parts.as_mut().poll_next(context))).await;
        let next = next.map_err(|_| silent(self.url(name)))?;
        next.transpose().map_err(|error| self.explained(name, needs, &error))
    }
}

type Parts<T> = Pin<Box<dyn Stream<Item = object_store::Result<T>> + Send>>;

impl Objects for Cloud {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        self.run(name, move |cloud, name| cloud.put_once(name, content.clone()))
    }

    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> ObjectFuture<'a, Bytes> {
        self.run(name, move |cloud, name| cloud.get_once(name, None, bytes_max))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        let bytes_max = range.end.saturating_sub(range.start);
        self.run(name, move |cloud, name| cloud.get_once(name, Some(range.clone()), bytes_max))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        self.run(prefix, Self::list_once)
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.run(name, Self::delete_once)
    }
}

/// `object_store` itself repeats nothing.
fn no_retries() -> RetryConfig {
    RetryConfig { backoff: BackoffConfig::default(), max_retries: 0, retry_timeout: ANSWER_WITHIN }
}

fn silent(object: String) -> ObjectError {
    ObjectError::Unavailable { object, said: "no answer in time".to_owned() }
}

#[cfg(test)]
mod tests;
