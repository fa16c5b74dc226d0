//! Connects the handle of a node with the tasks that work on its archive.
//!
//! Not here: these tasks (`crate::maintenance`).

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use tidelog_archive::ArchiveReader;
use tidelog_engine::replica::{Checkpoint, EntryId};
use tidelog_wire::ids::{GroupId, LogId, Offset, TimestampMs};
use tidelog_wire::protocol::{BackupProgress, BackupStep, Drill};
use tokio::sync::{mpsc, oneshot, watch};

/// Requests for backups that wait for their task. Further callers wait.
const REQUESTS_MAX: usize = 64;
/// The least time that a segment may take from its end into the archive.
const UPLOAD_TIME: Duration = Duration::from_secs(120);
/// Copies of one group's state that wait for their backups, and for how long. A backup without its copy cuts again.
const NOTED_MAX: usize = 4;
const NOTED_KEPT: Duration = Duration::from_secs(3600);

/// Begins or continues a step of a backup.
#[derive(Debug)]
pub(crate) struct BackupRequest {
    pub(crate) step: BackupStep,
    /// Who asks for the backup.
    pub(crate) actor: Option<String>,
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
    /// The age that a record may reach before the archive has it.
    pub(super) lag_max: Duration,
    pub(super) state: Mutex<ArchiveState>,
    pub(super) noted: Mutex<Noted>,
}

/// The states that the cuts of backups have copied: for each group the oldest first, with token and time.
#[derive(Debug, Default)]
pub(crate) struct Noted(BTreeMap<GroupId, VecDeque<(u64, Duration, Checkpoint)>>);

impl Noted {
    /// Keeps `state`, unless the backup has one already: a repeated request may arrive after the cut has ended.
    pub(super) fn keep(&mut self, token: u64, now: Duration, state: Checkpoint) -> EntryId {
        let (kept, at) = (self.0.entry(state.group).or_default(), state.applied);
        if let Some((.., first)) = kept.iter().find(|(of, ..)| *of == token) {
            return first.applied;
        }
        if kept.len() >= NOTED_MAX {
            kept.pop_front();
        }
        kept.push_back((token, now, state));
        at
    }

    pub(crate) fn take(&mut self, token: u64, group: GroupId) -> Option<Checkpoint> {
        let kept = self.0.get_mut(&group)?;
        let (.., state) = kept.remove(kept.iter().position(|(of, ..)| *of == token)?)?;
        Some(state)
    }

    pub(crate) fn expire(&mut self, now: Duration) {
        for kept in self.0.values_mut() {
            kept.retain(|(_, at, _)| now.saturating_sub(*at) < NOTED_KEPT);
        }
    }
}

/// What the tasks and the handle tell each other.
#[derive(Clone, Debug, Default)]
pub(crate) struct ArchiveState {
    /// Since when archiving fails, and the last error.
    pub(crate) failing: Option<(TimestampMs, String)>,
    /// The last drill that succeeded. The catalogue has those that failed.
    pub(crate) passed: Option<Drill>,
    /// The last record that a client could not read. It waits for a drill.
    pub(crate) doubted: Option<(LogId, Offset)>,
}

impl ArchiveLink {
    /// The link to the store at `url`, and the requests for backups that it passes on. Segments end at
    /// `segment_age`.
    pub(crate) fn new(url: String, segment_age: Duration) -> (Self, mpsc::Receiver<BackupRequest>) {
        let (backups, requests) = mpsc::channel(REQUESTS_MAX);
        let lag_max = segment_age.saturating_add(UPLOAD_TIME.max(segment_age / 4));
        let (state, noted) = Default::default();
        (Self { url, reader: OnceLock::new(), backups, lag_max, state, noted }, requests)
    }
}
