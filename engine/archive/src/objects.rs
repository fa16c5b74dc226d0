//! The trait for all operations of the archive on an object store.
//!
//! The simulator must be able to make each request to a store fail. So the archive reaches a store only
//! through this small trait.
//!
//! Object names consist of ASCII letters, digits and `-`, `.`, `/`. No name is the folder of another name:
//! `a` and `a/b` never both exist. So a directory can store the objects as files.
//!
//! Not here: what the names mean (`crate::names`), and real stores (`crate::remote`).

pub(crate) mod memory;

use std::fmt;
use std::ops::Range;
use std::pin::Pin;

use bytes::Bytes;
use tidelog_wire::codes::Coded;
use tidelog_wire::lengths::narrow;

use crate::names::PIECE_BYTES;

/// The pending result of an operation.
pub type ObjectFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ObjectError>> + Send + 'a>>;

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectInfo {
    /// The whole name.
    pub name: String,
    /// Length in bytes.
    pub len: u64,
}

/// An object store, or a folder in one.
///
/// Each operation sees the result of all earlier ones, also of other processes. What it returns is durable.
/// After an error, the operation may or may not have been done.
pub trait Objects: fmt::Debug + Send + Sync + 'static {
    /// Stores an object durably. Replaces an object of the same name. Repeating the call is harmless.
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()>;

    /// Reads a whole object. Refuses one that is longer than `bytes_max` before it allocates memory.
    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> ObjectFuture<'a, Bytes>;

    /// Reads a range of a piece. The range is not empty. If the object ends too early, returns fewer bytes or
    /// [`ObjectError::Rejected`]. The result does not prove that the object is durable.
    ///
    /// The default reads the whole object, so it suits only a store in memory.
    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        let object = self.get(name, PIECE_BYTES);
        Box::pin(async move {
            let object = object.await?;
            let end = narrow(range.end).min(object.len());
            Ok(object.slice(narrow(range.start).min(end)..end))
        })
    }

    /// All objects whose names begin with `prefix`, sorted by name. The prefix ends with `/`, or is
    /// empty for all objects.
    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>>;

    /// Removes an object. Succeeds if there is none.
    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()>;

    /// Says that the cluster has archived here. From then on, the directory of a node fails with
    /// [`ObjectError::Vanished`] while it has no archive. Other stores have no mount points, and ignore the call.
    fn expect_archive(&self) {}
}

/// An operation on an object store failed. `object` is the URL of the object, or of the folder to be
/// listed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum ObjectError {
    /// The store knows neither the credentials nor their permission.
    #[error(
        "E1601 {object}: the store denies access: {said}; check the credentials in the environment of this process, and \
         their permission to list, read, write and delete objects"
    )]
    Denied { object: String, said: String },
    /// There is no such bucket, container or directory.
    #[error(
        "E1602 {object}: there is no such bucket, container or directory: {said}; create it, or correct the URL of the \
         archive"
    )]
    NoBucket { object: String, said: String },
    /// The directory exists, but without the archive that this cluster has used there.
    #[error(
        "E1622 {directory} no longer contains the archive that this cluster has used: mount its volume; only if the \
         archive is lost forever, run `mkdir {directory}/clusters` and restart the nodes"
    )]
    Vanished { directory: String },
    /// The object does not exist.
    #[error(
        "E1603 {object} does not exist: check whether someone deleted it, or restore it from another copy"
    )]
    Missing { object: String },
    /// The object is longer than any that the archive writes under this name. It was not read.
    #[error(
        "E1604 {object} has {len} bytes, expected at most {bytes_max}; it was not read: someone replaced it, so restore it \
         from another copy"
    )]
    TooLong { object: String, len: u64, bytes_max: u64 },
    /// The store cannot be reached, or is overloaded. The same operation may succeed later.
    #[error(
        "E1605 {object}: the object store did not answer properly: {said}; it is worth a retry: check the network"
    )]
    Unavailable { object: String, said: String },
    /// The URL of the archive or a setting in the environment is invalid. Nothing was sent.
    #[error("E1606 archive URL `{url}`: {problem}")]
    Url { url: String, problem: String },
    /// The store rejected the request for another reason. A retry would give the same answer.
    #[error(
        "E1607 {object}: the object store rejected the request: {said}; correct the cause that it states"
    )]
    Rejected { object: String, said: String },
    /// The store works, but has failed for this object several times.
    #[error("E1620 {object} cannot be read, although other objects can, so it counts as lost: {said}")]
    Unreadable { object: String, said: String },
    /// The TLS certificate of the store is not accepted. Nothing was sent.
    #[error(
        "E1608 {object}: the certificate of the object store is not trusted: {said}; nothing was sent: check the endpoint, and \
         name the certificate of its authority in SSL_CERT_FILE"
    )]
    Untrusted { object: String, said: String },
}

impl ObjectError {
    /// Whether the same operation may succeed later without any change by an operator.
    #[must_use]
    pub const fn is_worth_a_retry(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }
}
