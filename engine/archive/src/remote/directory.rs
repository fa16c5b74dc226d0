//! An object store in a directory, which may be on a network file system. Each object is a file.
//!
//! A directory lacks guarantees that an object store gives, so this module adds them:
//! - **No reader sees half of an object.** An object is written to a `.tmp` file, synced and renamed.
//! - **Two processes may write the same object at once.** The name of a piece or a checkpoint determines its
//!   content, so both write the same bytes to the same positions of the same file. Neither process can damage
//!   the work of the other, and the next writer continues with a file that a crash left. The loser of the
//!   race finds that the object already has its final name. But the manifests of two differently
//!   compacted copies of a segment have one name. So the temporary name of a `.json` object contains the
//!   digest of its content, and the last rename wins.
//! - **Names are durable.** Every directory on the path is synced after a write or a removal, and also after
//!   a read or a listing. The reason is that a writer may have died before it synced the name of an object,
//!   and a node removes its own copy of a segment that it finds here.
//! - **No operation hangs forever.** A network file system may hang, and no call can be cancelled. So an
//!   operation fails after a time limit. Hanging calls can hold only some of the threads that the node also
//!   needs for its own disk.
//!
//! The crate `object_store` has a store for directories too. We do not use it, because it leaves files after
//! a crash, does not sync removals, and syncs only the directories that it creates itself.

mod binding;

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_engine::storage::{
    EntryKind, OpenMode, Position, Storage, WHOLE_FILE, create_dir_durably, is_gone, parent, read_whole,
};
use tidelog_wire::lengths::{narrow, wide};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::digest::Digest;
use crate::objects::{ObjectError, ObjectFuture, ObjectInfo, Objects};
use binding::Binding;

/// Suffix of an object that is being written.
const UNFINISHED: &str = ".tmp";

/// Suffix of the objects whose name does not determine their content: manifests and coverage reports.
const REPLACEABLE: &str = ".json";

/// Attempts to store an object while another process removes it or its directory.
const TRIES: usize = 5;

/// Operations that run at the same time.
const RUNNING_MAX: usize = 32;

/// Time limit for an operation. It allows a piece at 64 KiB/s, as for other stores.
const DONE_WITHIN: Duration = Duration::from_secs(160);

/// A directory with objects.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    storage: Arc<dyn Storage>,
    root: PathBuf,
    running: Arc<Semaphore>,
    /// Only a node has one.
    binding: Option<Arc<Binding>>,
}

impl Directory {
    pub(super) fn new(storage: Arc<dyn Storage>, root: PathBuf) -> Self {
        Self { storage, root, running: Arc::new(Semaphore::new(RUNNING_MAX)), binding: None }
    }

    /// For the node with this data directory: see [`Binding`].
    pub(super) fn bound_to(self, data_dir: &Path) -> Self {
        Self { binding: Some(Arc::new(Binding::new(data_dir))), ..self }
    }

    fn store(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let path = self.root.join(name);
        let unfinished = self.root.join(unfinished_name(name, content));
        for _ in 0..TRIES {
            create_dir_durably(self.storage.as_ref(), &self.root, parent(&path))?;
            match self.write(&unfinished, &path, content) {
                Err(error) if is_gone(&error) => {}
                Err(error) if name.ends_with(REPLACEABLE) => {
                    // The next attempt may have other content, and then would not reuse this file.
                    drop(self.storage.remove(&unfinished));
                    return Err(error);
                }
                written => return written,
            }
            // Another process renamed the file, and the object exists. Or it removed the directory.
            if self.storage.facts(&path).is_ok_and(|facts| facts.len == wide(content.len())) {
                return self.storage.sync_dir(parent(&path));
            }
        }
        Err(io::Error::new(ErrorKind::Interrupted, "another process removes the same objects"))
    }

    fn write(&self, unfinished: &Path, path: &Path, content: &[u8]) -> io::Result<()> {
        let file = match self.storage.open(unfinished, OpenMode::CreateNew) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                let file = self.storage.open(unfinished, OpenMode::ReadWrite)?;
                // Its sync may have failed. Writes to the pages that this has left could be lost: see `write_again`.
                file.sync()?;
                file.drop_cached(WHOLE_FILE);
                file
            }
            created => created?,
        };

        file.write_at(Position::ZERO, &[content])?;
        file.truncate(wide(content.len()))?;
        file.sync()?;
        drop(file);
        self.storage.rename(unfinished, path)?;
        self.storage.sync_dir(parent(path))
    }

    /// Makes the names in `dir` and above durable.
    fn settle(&self, dir: &Path) -> io::Result<()> {
        for dir in dir.ancestors().take_while(|dir| dir.starts_with(&self.root)) {
            unless_gone(self.storage.sync_dir(dir))?;
        }
        Ok(())
    }

    /// Fails unless the root is a directory.
    fn check_root(&self) -> io::Result<()> {
        self.storage.list(&self.root).map(drop)
    }

    fn files(&self, prefix: &str) -> io::Result<Vec<ObjectInfo>> {
        let mut found = Vec::new();
        let mut folders = vec![prefix.to_owned()];
        while let Some(folder) = folders.pop() {
            let entries = match self.storage.list(&self.root.join(&folder)) {
                Err(error) if is_gone(&error) => continue,
                entries => entries?,
            };
            for entry in entries {
                let name = format!("{folder}{}", entry.name);
                match entry.kind {
                    EntryKind::Directory => folders.push(format!("{name}/")),
                    EntryKind::File if !name.ends_with(UNFINISHED) => {
                        match self.storage.facts(&self.root.join(&name)) {
                            Err(error) if is_gone(&error) => {}
                            facts => found.push(ObjectInfo { name, len: facts?.len }),
                        }
                    }
                    EntryKind::File | EntryKind::Other => {}
                }
            }
            self.settle(&self.root.join(&folder))?;
        }

        // A missing folder is empty, but a missing root is an error, also if it vanished during the listing.
        self.check_root()?;
        found.sort();
        Ok(found)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.check_root()?;
        let path = self.root.join(name);
        for path in [&path, &self.root.join(format!("{name}{UNFINISHED}"))] {
            unless_gone(self.storage.remove(path))?;
        }

        // Removes directories that are empty now. One with files cannot be removed.
        let mut dir = parent(&path);
        while dir != self.root && dir.starts_with(&self.root) {
            match self.storage.remove_dir(dir) {
                Err(error) if !is_gone(&error) => break,
                Ok(()) | Err(_) => dir = parent(dir),
            }
        }
        unless_gone(self.storage.sync_dir(dir))
    }

    /// Runs an operation. Its result counts only if the archive is in place before and after it.
    fn checked<T>(&self, object: &str, operation: impl FnOnce() -> io::Result<T>) -> Result<T, ObjectError> {
        let explain = |error: io::Error| self.explain(object.to_owned(), &error);
        let check = || -> Result<(), ObjectError> {
            if let Some(binding) = &self.binding
                && binding.has_vanished(self.storage.as_ref(), &self.root).map_err(explain)?
            {
                return Err(ObjectError::Vanished { directory: self.root.display().to_string() });
            }
            Ok(())
        };

        check()?;
        let done = operation().map_err(explain);
        check().and(done)
    }

    /// Runs a file operation on a thread that may block.
    fn run<T: Send + 'static>(
        &self,
        name: &str,
        operation: impl FnOnce(&Self, &str) -> io::Result<T> + Send + 'static,
    ) -> ObjectFuture<'static, T> {
        let directory = self.clone();
        let name = name.to_owned();
        Box::pin(async move {
            let object = format!("file://{}", directory.root.join(&name).display());
            let unavailable = |said: String| ObjectError::Unavailable { object: object.clone(), said };
            let work = async {
                // The semaphore is never closed. The thread holds the permit, because it outlives the time limit.
                let permit = Arc::clone(&directory.running).acquire_owned().await;
                let object = object.clone();
                spawn_blocking(move || {
                    let done = directory.checked(&object, || operation(&directory, &name));
                    drop(permit);
                    done
                })
                .await
            };

            let ended =
                timeout(DONE_WITHIN, work).await.map_err(|_| unavailable("no answer in time".to_owned()))?;
            // The runtime ends, or there was a panic.
            ended.map_err(|error| unavailable(error.to_string()))?
        })
    }

    fn explain(&self, object: String, error: &io::Error) -> ObjectError {
        let said = error.to_string();
        if let Err(missing) = self.check_root()
            && is_gone(&missing)
        {
            return ObjectError::NoBucket { object: format!("file://{}", self.root.display()), said };
        }
        if is_gone(error) || error.kind() == ErrorKind::IsADirectory {
            return ObjectError::Missing { object };
        }
        if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) {
            return ObjectError::Denied { object, said };
        }
        ObjectError::Unavailable { object, said }
    }
}

/// The temporary name of an object. Only writers of the same content share it.
fn unfinished_name(name: &str, content: &[u8]) -> String {
    if name.ends_with(REPLACEABLE) {
        format!("{name}.{}{UNFINISHED}", Digest::of(content).half())
    } else {
        format!("{name}{UNFINISHED}")
    }
}

/// A path that is gone is no error.
fn unless_gone(done: io::Result<()>) -> io::Result<()> {
    done.or_else(|error| if is_gone(&error) { Ok(()) } else { Err(error) })
}

impl Objects for Directory {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> ObjectFuture<'a, ()> {
        self.run(name, move |directory, name| directory.store(name, &content))
    }

    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> ObjectFuture<'a, Bytes> {
        let read = self.run(name, move |directory, name| {
            let path = directory.root.join(name);
            match read_whole(directory.storage.as_ref(), &path, bytes_max) {
                Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                    Ok(Err(directory.storage.facts(&path)?.len))
                }
                read => {
                    let read = Bytes::from(read?);
                    directory.settle(parent(&path))?;
                    Ok(Ok(read))
                }
            }
        });
        Box::pin(async move {
            let object = || format!("file://{}", self.root.join(name).display());
            read.await?.map_err(|len| ObjectError::TooLong { object: object(), len, bytes_max })
        })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        self.run(name, move |directory, name| {
            let file = directory.storage.open(&directory.root.join(name), OpenMode::Read)?;
            let len = range.end.min(file.len()?).saturating_sub(range.start);
            Ok(file.read(Position(range.start), narrow(len))?.into())
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        self.run(prefix, Self::files)
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.run(name, Self::remove)
    }

    fn expect_archive(&self) {
        if let Some(binding) = &self.binding {
            binding.expect_archive();
        }
    }
}

#[cfg(test)]
mod tests;
