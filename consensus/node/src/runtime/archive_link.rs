//! Clients reach a node through its handle, but maintenance tasks do the work on the archive. This module has
//! the state that both sides share: requests for backups, their leases, and the health of the archive. A
//! *lease* delays the removal of records that a running backup still needs.
//!
//! Not here: these tasks (`crate::maintenance`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_archive::{Archive, ArchiveReader, BackupName};
use tidelog_engine::replica::{Checkpoint, EntryId};
use tidelog_messages::protocol::{BackupProgress, BackupStep, Drill, HOLD_MAX, MissedBackup};
use tidelog_state::cluster::events::Cause;
use tidelog_wire::ids::{Generation, GroupId, LogId, Offset, TimestampMs};
use tidelog_wire::keys::WrappedKey;
use tokio::sync::{mpsc, oneshot, watch};

use super::ArchiveConfig;

/// Requests for backups that wait for their task. Further callers wait.
const REQUESTS_MAX: usize = 64;
/// The least time that a segment may take from its end into the archive.
const UPLOAD_TIME: Duration = Duration::from_secs(120);
/// Copies of one group's state that wait for their backups, and for how long. A backup whose copy is gone
/// must begin again.
const NOTED_MAX: usize = 8;
const NOTED_KEPT: Duration = Duration::from_secs(3600);

/// A step of a backup and its lease end after this time without a request.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(60);

/// Begins or continues a step of a backup.
#[derive(Debug)]
pub(crate) struct BackupRequest {
    pub(crate) step: BackupStep,
    /// The age at which the backup expires.
    pub(crate) keep_ms: Option<u64>,
    /// Who asks for the backup.
    pub(crate) cause: Cause,
    /// Gets the progress of the step. It is dropped if the step cannot begin now.
    pub(crate) reply: oneshot::Sender<watch::Receiver<BackupProgress>>,
}

/// The archive that a node uses now.
#[derive(Debug)]
pub(crate) struct ArchiveInUse {
    /// `None` without an archive.
    pub(crate) link: Option<Arc<ArchiveLink>>,
    /// The revision of the cluster settings that the node has applied.
    pub(super) revision: u64,
}

/// The state that the handle shares with the tasks of one archive. Another configuration gets a new link and new
/// tasks, so no knowledge about the old store is applied to the new store.
#[derive(Debug)]
pub(crate) struct ArchiveLink {
    pub(crate) config: ArchiveConfig,
    /// Both are set once the node knows the origin of its cluster.
    pub(super) archive: OnceLock<Archive>,
    pub(super) reader: OnceLock<ArchiveReader>,
    pub(super) backups: mpsc::Sender<BackupRequest>,
    /// The tasks take it when they start.
    requests: Mutex<Option<mpsc::Receiver<BackupRequest>>>,
    /// The age that a record may reach before the archive has it.
    pub(super) lag_max: Duration,
    pub(super) state: Mutex<ArchiveState>,
    pub(super) noted: Mutex<BarrierStates>,
    pub(super) leases: Mutex<Leases>,
    /// Set when the tasks start.
    pub(super) contents: OnceLock<Arc<dyn ArchiveContents>>,
}

/// What the tasks have last seen in the store, for the logs that this node leads.
pub(crate) trait ArchiveContents: Debug + Send + Sync {
    /// The offset up to which the archive had all records of a log from `start` on.
    fn safe_until(&self, log: LogId, start: Offset) -> Offset;

    /// The backups that may have records of a log. `None` before the first listing.
    fn backups_of(&self, log: LogId) -> Option<Vec<InBackup>>;
}

/// A backup, and its offsets of one log. `None`: they are unknown.
pub(crate) type InBackup = (BackupName, Option<Range<Offset>>);

/// The backups that run on this node, by group and token. A lease protects the records of a backup from before the
/// copy of the group's state, until the store has that copy.
#[derive(Debug, Default)]
pub(crate) struct Leases(BTreeMap<(GroupId, u64), Lease>);

#[derive(Debug)]
struct Lease {
    begun_at: Duration,
    renewed_at: Duration,
    /// The logs of the backup, and where they end in it. `None`: not known yet.
    ends: Option<BTreeMap<LogId, Offset>>,
}

impl Lease {
    fn is_valid(&self, now: Duration) -> bool {
        now.saturating_sub(self.renewed_at) < ABANDONED_AFTER
    }
}

impl Leases {
    /// Protects all records of the group.
    pub(crate) fn begin(&mut self, of: (GroupId, u64), now: Duration) {
        self.0.retain(|_, lease| lease.is_valid(now));
        self.0.insert(of, Lease { begun_at: now, renewed_at: now, ends: None });
    }

    /// Protects only the records below `ends` from now on.
    pub(crate) fn narrow(&mut self, of: (GroupId, u64), ends: BTreeMap<LogId, Offset>) {
        self.0.entry(of).and_modify(|lease| lease.ends = Some(ends));
    }

    /// Renews the valid leases of a backup, also those of groups that wait for their turn.
    pub(super) fn renew(&mut self, token: u64, now: Duration) {
        self.0.retain(|_, lease| lease.is_valid(now));
        self.0.iter_mut().filter(|((_, of), _)| *of == token).for_each(|(_, lease)| lease.renewed_at = now);
    }

    pub(crate) fn end(&mut self, of: (GroupId, u64)) {
        self.0.remove(&of);
    }

    /// Whether the lease has lasted since it began.
    pub(crate) fn is_valid(&self, of: (GroupId, u64), now: Duration) -> bool {
        self.0.get(&of).is_some_and(|lease| lease.is_valid(now))
    }

    /// Whether a backup may have copied the positions of the group's readers, but not its logs yet.
    pub(super) fn is_in_barrier(&self, group: GroupId, now: Duration) -> bool {
        self.of(group).any(|lease| lease.ends.is_none() && now.saturating_sub(lease.begun_at) < HOLD_MAX)
    }

    fn of(&self, group: GroupId) -> impl Iterator<Item = &Lease> {
        self.0.range((group, 0)..=(group, u64::MAX)).map(|(_, lease)| lease)
    }

    /// The offset below which running backups need the records of a log.
    pub(super) fn needed_until(&self, group: GroupId, log: LogId, now: Duration) -> Option<Offset> {
        let end = |lease: &Lease| {
            lease.ends.as_ref().map_or(Some(Offset(u64::MAX)), |ends| ends.get(&log).copied())
        };
        self.of(group).filter(|lease| lease.is_valid(now)).filter_map(end).max()
    }
}

/// The states that the barriers of backups have copied: for each group the oldest first, with token and time.
#[derive(Debug, Default)]
pub(crate) struct BarrierStates(BTreeMap<GroupId, VecDeque<(u64, Duration, Checkpoint)>>);

impl BarrierStates {
    /// Keeps `state`, unless the backup has one already: a repeated request may arrive after the barrier has ended.
    pub(super) fn keep(&mut self, token: u64, now: Duration, state: Checkpoint) -> EntryId {
        let kept = self.0.entry(state.group).or_default();
        let at = state.applied;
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

/// A reading of both clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) monotonic: Duration,
    pub(crate) wall: TimestampMs,
}

impl Moment {
    /// The clocks are read one after the other. A smaller difference does not show that one was set.
    const STEP_MIN_MS: u64 = 2000;

    /// When this was, by the wall clock of `now`. The result changes only if that clock is set.
    pub(crate) fn seen_from(self, now: Self) -> TimestampMs {
        let passed = now.monotonic.saturating_sub(self.monotonic).as_millis().try_into().unwrap_or(0);
        let derived = now.wall.get().saturating_sub(passed);
        if derived.abs_diff(self.wall.get()) < Self::STEP_MIN_MS { self.wall } else { TimestampMs(derived) }
    }
}

/// What the tasks and the handle tell each other.
#[derive(Clone, Debug, Default)]
pub(crate) struct ArchiveState {
    /// Since when archiving fails, and the last error.
    pub(crate) failing: Option<(Moment, String)>,
    /// The last drill that succeeded. The catalogue has those that failed.
    pub(crate) passed: Option<Drill>,
    /// A backup that cannot be read, as a failed drill of no log.
    pub(crate) unreadable: Option<Drill>,
    /// The last record that a client could not read. It waits for a drill.
    pub(crate) doubted: Option<(LogId, Offset)>,
    /// Whether a backup has read records back whose drill had failed. Only a drill can show that they decrypt.
    pub(crate) repeats_drills: bool,
    /// The scheduled backup that is overdue.
    pub(super) missed_backup: Option<MissedBackup>,
    /// The key files that an unfinished check has read back, and when it has read the last one.
    pub(super) keys_read: BTreeSet<(Generation, WrappedKey)>,
    pub(super) keys_read_at: Duration,
}

impl ArchiveLink {
    pub(crate) fn new(config: ArchiveConfig) -> Arc<Self> {
        let (backups, requests) = mpsc::channel(REQUESTS_MAX);
        let lag_max = config.segment_age.saturating_add(UPLOAD_TIME.max(config.segment_age / 4));
        let requests = Mutex::new(Some(requests));
        let archive = Default::default();
        let reader = Default::default();
        let state = Default::default();
        let noted = Default::default();
        let leases = Default::default();
        let contents = Default::default();
        Arc::new(Self { config, archive, reader, backups, requests, lag_max, state, noted, leases, contents })
    }

    /// Keeps the failure of the store in the health report if the URL is unchanged, and only other settings
    /// of the archive change.
    pub(super) fn inherit_failure(&self, before: &Self) {
        if before.config.url == self.config.url {
            let failing = before.state.lock().failing.clone();
            self.state.lock().failing = failing;
        }
    }

    /// Lets the handle know what the archive has. Returns the requests for backups, but only to the first caller.
    pub(crate) fn serve(&self, contents: Arc<dyn ArchiveContents>) -> Option<mpsc::Receiver<BackupRequest>> {
        self.contents.get_or_init(|| contents);
        self.requests.lock().take()
    }

    /// Lets the handle use the store.
    pub(crate) fn set_archive(&self, archive: Archive) {
        self.archive.get_or_init(|| archive);
    }

    /// Lets clients read from the archive.
    pub(crate) fn set_reader(&self, reader: ArchiveReader) {
        self.reader.get_or_init(|| reader);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: each report derived the start of a failure from both clocks, so it moved by a millisecond.
    #[test]
    fn a_past_moment_moves_only_if_the_wall_clock_is_set() {
        let at =
            |monotonic, wall| Moment { monotonic: Duration::from_millis(monotonic), wall: TimestampMs(wall) };
        let start = at(100, 50_000);
        assert_eq!(start.seen_from(at(600, 50_501)), TimestampMs(50_000));
        assert_eq!(start.seen_from(at(600, 90_500)), TimestampMs(90_000));
    }
}
