//! Syncs a long write (a *batch*) of the raft log while it is still being written, so that it is durable
//! sooner.
//!
//! raft-engine, the library that stores the raft log, writes a whole batch into the page cache and then syncs
//! it, so the disk is idle during the write. For 10 MiB of large record batches, the write takes as long as the
//! sync. So whenever [`PIECE_BYTES`] are written, a thread syncs what the file has so far.
//!
//! No promise relies on these early syncs: raft-engine still syncs every batch, through a file handle of its
//! own. raft-engine's sync also reports the write errors that an early sync has met, because Linux reports
//! them to each open handle.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded};
use tidelog_engine::storage::{File, OpenMode, Storage};

/// Bytes that are written between two early syncs of a batch.
pub(super) const PIECE_BYTES: usize = 1 << 20;

/// Requests for the thread that syncs. At most one waits, and its sync covers all that is written until
/// then.
pub(super) type Requests = Sender<Arc<dyn File>>;

/// Starts the thread that syncs. It ends when all requesters are gone.
///
/// # Errors
/// The system has no free thread.
pub(super) fn start() -> io::Result<Requests> {
    let (requests, due): (_, Receiver<Arc<dyn File>>) = bounded(1);
    let sync_all = move || due.iter().for_each(|file| file.sync().unwrap_or_default());
    thread::Builder::new().name("early-syncs".to_owned()).spawn(sync_all)?;
    Ok(requests)
}

/// Requests early syncs of one file.
pub(super) struct EarlySyncs {
    pub(super) storage: Arc<dyn Storage>,
    pub(super) path: PathBuf,
    pub(super) requests: Requests,
    /// Opened by the first request. Most files get short batches only.
    pub(super) file: Option<Arc<dyn File>>,
}

impl EarlySyncs {
    /// Requests a sync, unless one already waits or the process has no free file descriptor.
    pub(super) fn request(&mut self) {
        if self.file.is_none() {
            self.file = self.storage.open(&self.path, OpenMode::Read).ok();
        }
        if let Some(file) = &self.file {
            self.requests.try_send(Arc::clone(file)).unwrap_or_default();
        }
    }
}
