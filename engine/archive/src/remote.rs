//! Opens a real object store by its URL: S3 or a compatible server, Azure Blob Storage, Google Cloud Storage,
//! or a directory.
//!
//! The URL selects the store, and environment variables give the credentials:
//!
//! | URL | settings in the environment |
//! |---|---|
//! | `s3://BUCKET/FOLDER` | `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_REGION`; for other servers `AWS_ENDPOINT`, and `AWS_ALLOW_HTTP=true` without TLS |
//! | `az://CONTAINER/FOLDER` | `AZURE_STORAGE_ACCOUNT_NAME`, `AZURE_STORAGE_ACCOUNT_KEY` |
//! | `gs://BUCKET/FOLDER` | `GOOGLE_APPLICATION_CREDENTIALS` |
//! | `file:///PATH` | none; the directory must exist. All nodes must see the same one |
//!
//! `SSL_CERT_FILE` and `SSL_CERT_DIR` replace the certificate authorities of the system. The crate
//! `object_store` accepts many more settings, and also the roles of cloud machines. The URL never contains
//! credentials.
//!
//! Not here: verification. The archive reads back what it stores.

mod address;
#[cfg(feature = "cloud")]
mod cloud;
mod directory;
#[cfg(feature = "cloud")]
mod failure;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_wire::lengths::wide;

use crate::objects::{ObjectError, Objects};
use address::{Address, Location};
#[cfg(feature = "cloud")]
use cloud::Cloud;
use directory::Directory;

/// Opens the object store or the folder at `url`. Accesses neither: see
/// [`Archive::check`](crate::Archive::check). Its operations need a tokio runtime.
///
/// # Errors
/// [`ObjectError::Url`]: the URL or a setting in the environment is invalid, or this build lacks the
/// feature `cloud`.
pub fn open(url: &str) -> Result<Arc<dyn Objects>, ObjectError> {
    let address = Address::parse(url)?;
    match address.place {
        Location::Directory(path) => Ok(in_directory(Arc::new(OsStorage), path)),
        #[cfg(feature = "cloud")]
        Location::S3 { bucket } => Ok(Arc::new(Cloud::s3(&[], &bucket, address.folder)?)),
        #[cfg(feature = "cloud")]
        Location::Azure { container } => Ok(Arc::new(Cloud::azure(&[], &container, address.folder)?)),
        #[cfg(feature = "cloud")]
        Location::Google { bucket } => Ok(Arc::new(Cloud::google(&[], &bucket, address.folder)?)),
        #[cfg(not(feature = "cloud"))]
        Location::S3 { .. } | Location::Azure { .. } | Location::Google { .. } => {
            let problem = "this program has no cloud stores, as that of the demo; `cargo build` makes one that has them";
            Err(ObjectError::Url { url: url.to_owned(), problem: problem.to_owned() })
        }
    }
}

/// As [`open`], for the node with this data directory. If the node has used an archive in a directory, operations fail
/// with [`ObjectError::Vanished`] while an empty mount point is in its place.
///
/// # Errors
/// Those of [`open`].
pub fn open_for_node(url: &str, data_dir: &Path) -> Result<Arc<dyn Objects>, ObjectError> {
    let Location::Directory(root) = Address::parse(url)?.place else { return open(url) };
    Ok(Arc::new(Directory::new(Arc::new(OsStorage), root).bound_to(data_dir)))
}

/// Checks only the form of `url`. The error omits a part that may be secret.
///
/// # Errors
/// [`ObjectError::Url`].
pub fn check_url(url: &str) -> Result<(), ObjectError> {
    Address::parse(url).map(drop)
}

/// Folder of the objects of [`probe`]. It belongs to no cluster.
const PROBES: &str = "probes/";

/// Checks that this process can store, read, list and delete objects at `url`. `random` keeps the object of this call
/// apart from those of other processes. On success the store is as before.
///
/// # Errors
/// The first operation that failed. If the store refuses the deletion, the object stays in `probes/`.
pub async fn probe(url: &str, random: u64) -> Result<(), ObjectError> {
    probe_objects(open(url)?.as_ref(), url, random).await
}

/// As [`probe`], for a store that is open. `url` names it in errors.
///
/// # Errors
/// Those of [`probe`].
pub async fn probe_objects(objects: &dyn Objects, url: &str, random: u64) -> Result<(), ObjectError> {
    let name = format!("{PROBES}{random:016x}");
    let content = Bytes::from_static(b"tidelog tests this store. You can delete this object.\n");
    let wrong = |said: &str| ObjectError::Rejected {
        object: format!("{}/{name}", url.trim_end_matches('/')),
        said: said.to_owned(),
    };
    let is_listed =
        async || Ok::<_, ObjectError>(objects.list(PROBES).await?.iter().any(|object| object.name == name));

    objects.put(&name, content.clone()).await?;
    let read = async {
        if objects.get(&name, wide(content.len())).await? != content {
            return Err(wrong("it returns other bytes than it got"));
        }
        if is_listed().await? { Ok(()) } else { Err(wrong("it does not list an object that it has stored")) }
    };
    read.await.and(objects.delete(&name).await)?;
    if is_listed().await? { Err(wrong("it lists an object that it has deleted")) } else { Ok(()) }
}

/// The name of the object by which one node shows the others that they reach the same store. `token` is a random number.
#[must_use]
pub fn shared_probe(token: u64) -> String {
    format!("{PROBES}{token:016x}")
}

/// The objects below the directory `root` on any storage. The directory must exist.
pub fn in_directory(storage: Arc<dyn Storage>, root: PathBuf) -> Arc<dyn Objects> {
    Arc::new(Directory::new(storage, root))
}
