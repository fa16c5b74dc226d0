//! Connects the handle of a node with the tasks that work on its archive.
//!
//! Not here: these tasks (`crate::maintenance`).

use std::sync::OnceLock;

use tidelog_archive::ArchiveReader;
use tidelog_wire::protocol::{BackupProgress, BackupStep};
use tokio::sync::{mpsc, oneshot, watch};

/// Requests for backups that wait for their task. Further callers wait.
const REQUESTS_MAX: usize = 64;

/// Begins or continues a step of a backup.
#[derive(Debug)]
pub(crate) struct BackupRequest {
    pub(crate) step: BackupStep,
    /// Gets the progress of the step. It is dropped if the step cannot begin now.
    pub(crate) reply: oneshot::Sender<watch::Receiver<BackupProgress>>,
}

/// The handle's end.
#[derive(Debug)]
pub(crate) struct ArchiveLink {
    pub(super) url: String,
    /// Set once the node knows the origin of its cluster.
    pub(super) reader: OnceLock<ArchiveReader>,
    pub(super) backups: mpsc::Sender<BackupRequest>,
}

impl ArchiveLink {
    /// The link to the store at `url`, and the requests for backups that it passes on.
    pub(crate) fn new(url: String) -> (Self, mpsc::Receiver<BackupRequest>) {
        let (backups, requests) = mpsc::channel(REQUESTS_MAX);
        (Self { url, reader: OnceLock::new(), backups }, requests)
    }
}
