//! A follower needs a snapshot if its leader no longer has the entries that it lacks (section 7 of the Raft
//! paper, <https://raft.github.io/raft.pdf>).
//!
//! A snapshot may have many large files. So other threads than the raft thread export, fetch and install it:
//!
//! - **Export**: a blocking thread lists the files of the newest checkpoint in a manifest. If that checkpoint
//!   is too old, the export first requests a newer checkpoint. The files are *pinned* (protected from
//!   deletion) until no node has fetched them for a while.
//! - **Fetch**: one at a time for each raft group, on a blocking thread. It waits for the network and writes
//!   to a staging directory. Any connected node may send the files. New snapshot metadata ends an older
//!   fetch. Local files that the snapshot can reuse stay pinned until the snapshot is installed, or until the
//!   core no longer needs it.
//! - **Space** (`space`): what a fetch does if the disk is almost full.
//! - **Installation**: on a blocking thread, with the group's state machine closed. A start continues the
//!   installation if the raft log has an *install mark*, the durable note that an installation has begun. If
//!   the disk prevented the installation, it continues when the replica restarts
//!   (`super::replicas::resuming`).
//! - **Repair** (`repair`): a fetch and an installation for a replica that has all entries but has lost some
//!   segments.
//! - **Descriptions** (`descriptions`): what an export does about a segment without a usable header or
//!   footer.
//! - **Cleanup**: the staged files of a cancelled fetch are removed after a while.
//!
//! When the node ends, the fetches end first, so that no thread accesses the data directory afterwards.
//!
//! Not here: manifests, staging, and the steps of the installation (`tidelog_consensus::snapshot`).

pub(super) mod bandwidth;
mod descriptions;
pub(super) mod repair;
mod space;
mod splits;
pub(super) mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_consensus::core::{
    ExportRequest, Input, Remedy, SnapshotFetch, SnapshotInstallation, StagingOutcome,
};
use tidelog_consensus::raft_log::{RaftLog, RaftLogError};
use tidelog_consensus::snapshot::{
    Exports, FetchStep, Fetcher, SnapshotError, SnapshotPart, SnapshotRequest, StagedSnapshot, TransferEnd,
    are_in_place, build_manifest, discard_staged, finish_repair, install, remove_obsolete_again,
    staged_groups,
};
use tidelog_consensus::transport::{BulkObject, BulkSource, Network, ServeError};
use tidelog_engine::directory::Clock;
use tidelog_engine::replica::{Checkpoint, Engine, Pin};
use tidelog_engine::seeded;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, RaftIndex};
use tokio::sync::oneshot;

use super::executor::{Executor, is_running};
use super::fatal::FatalHook;
use super::replicas::error::ReplicaError;
use super::threads::apply_queue::{ApplyInput, ApplyQueue};
use super::threads::inbox::Inbox;
use crate::metrics::NodeMetrics;
use bandwidth::{Bandwidth, ThrottledObject};
use descriptions::Descriptions;
use transfers::Transfers;

/// How long an export waits for a new checkpoint.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long staged files are kept although no fetch needs them.
const KEPT: Duration = Duration::from_secs(600);
/// Pause before the next attempt, multiplied by the number of rounds without a byte.
const FETCH_PAUSE: Duration = Duration::from_millis(200);

/// Groups whose next checkpoint must be exported: the entry that it must include, and since when
/// the export waits.
type WantedExports = BTreeMap<GroupId, (RaftIndex, Option<Duration>)>;

/// Exports, fetches and installs the snapshots of this node.
pub(super) struct SnapshotManager {
    inbox: Arc<Inbox>,
    apply: Arc<ApplyQueue>,
    pub(super) metrics: Arc<NodeMetrics>,
    pub(super) executor: Arc<dyn Executor>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) transfers: Transfers,
    pub(super) bandwidth: Arc<Bandwidth>,
    fatal: FatalHook,
    /// `None` once the node has ended.
    open: Mutex<Option<SnapshotResources>>,
    fetches: Mutex<BTreeMap<GroupId, Fetch>>,
    wanted_exports: Mutex<WantedExports>,
    /// Groups whose files are being listed for an export.
    exporting: Mutex<BTreeSet<GroupId>>,
    descriptions: Mutex<BTreeMap<GroupId, Descriptions>>,
    tasks: Mutex<Vec<oneshot::Receiver<()>>>,
}

/// The connections that snapshots need.
#[derive(Clone)]
struct SnapshotResources {
    engine: Arc<Engine>,
    raft_log: Arc<dyn RaftLog>,
    exports: Arc<Exports>,
    /// `None` before the transport has started, and for a node without peers.
    transport: Option<Arc<dyn Network>>,
}

/// The fetch of one group.
#[derive(Default)]
struct Fetch {
    /// The newest snapshot metadata. A fetch of any other snapshot ends.
    wanted: Option<SnapshotFetch>,
    /// Locked by the running fetch, so that no two fetches write the same staging files.
    staging_lock: Arc<tokio::sync::Mutex<()>>,
    /// Keeps the files that the staged snapshot uses in place.
    pinned: Option<Pin>,
    /// Since when the staged files are not needed. Set by the first cleanup that notices it.
    idle_since: Option<Duration>,
    /// Number of failed repairs since the last successful one.
    failed_repairs: usize,
}

/// Why a replica fetches a snapshot.
enum Purpose {
    /// It lacks entries that its leader no longer has.
    CatchUp,
    /// These records are damaged here, so the fetch uses no local data for them.
    Repair(Vec<(LogId, Range<Offset>)>),
}

/// The connections of a [`SnapshotManager`] to the rest of the node.
pub(super) struct SnapshotWiring {
    pub(super) inbox: Arc<Inbox>,
    pub(super) apply: Arc<ApplyQueue>,
    pub(super) metrics: Arc<NodeMetrics>,
    pub(super) executor: Arc<dyn Executor>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) fatal: FatalHook,
}

impl SnapshotManager {
    pub(super) fn new(engine: Arc<Engine>, raft_log: Arc<dyn RaftLog>, wiring: SnapshotWiring) -> Arc<Self> {
        let SnapshotWiring { inbox, apply, metrics, executor, clock, fatal } = wiring;
        let exports = Exports::new(Arc::clone(engine.storage()), engine.dir());
        // The cleanup must know the files that an earlier run has staged.
        let staged = staged_groups(engine.storage().as_ref(), engine.dir());
        let fetches = staged.into_iter().map(|group| (group, Fetch::default())).collect();
        let open = SnapshotResources { engine, raft_log, exports: Arc::new(exports), transport: None };
        Arc::new(Self {
            inbox,
            apply,
            metrics,
            executor,
            clock,
            transfers: Transfers::default(),
            bandwidth: Arc::default(),
            fatal,
            open: Mutex::new(Some(open)),
            fetches: Mutex::new(fetches),
            wanted_exports: Mutex::default(),
            exporting: Mutex::default(),
            descriptions: Mutex::default(),
            tasks: Mutex::default(),
        })
    }

    /// Sets the transport once it has started.
    pub(super) fn connect(&self, transport: Arc<dyn Network>) {
        if let Some(open) = &mut *self.open.lock() {
            open.transport = Some(transport);
        }
    }

    fn files(&self) -> Option<SnapshotResources> {
        self.open.lock().clone()
    }

    /// The engine and the raft log. `None` once the node has ended.
    pub(super) fn open_files(&self) -> Option<(Arc<Engine>, Arc<dyn RaftLog>)> {
        self.files().map(|open| (open.engine, open.raft_log))
    }

    /// Whether the node has ended. Then no thread may access its files.
    pub(super) fn is_closed(&self) -> bool {
        self.open.lock().is_none()
    }

    /// Ends all fetches, then releases all files and connections.
    pub(super) async fn close(&self) {
        drop(self.open.lock().take());
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in tasks {
            if task.await.is_err() {
                tracing::error!("a snapshot task has panicked");
            }
        }
        self.fetches.lock().clear();
    }

    /// Ends unused exports, repeats requests for checkpoints, and removes the staged files of
    /// cancelled fetches. Called about every second.
    pub(super) fn expire(self: &Arc<Self>, now: Duration) {
        let Some(open) = self.files() else { return };
        let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        for (group, snapshot) in open.exports.expire(now_ms) {
            self.inbox.push_input(Input::SnapshotWithdrawn { group, snapshot });
        }
        self.tasks.lock().retain_mut(is_running);
        self.remind(now);
        self.sweep(now);
        self.ask_for_descriptions(now);
    }

    /// Ends old exports, because the disk is full.
    pub(super) fn expire_old(&self) {
        for (group, snapshot) in self.files().map(|open| open.exports.expire_old()).unwrap_or_default() {
            self.inbox.push_input(Input::SnapshotWithdrawn { group, snapshot });
        }
    }

    /// Finishes the installation of a snapshot if the group's raft log has an install mark. Then
    /// checks that the newest checkpoint is readable, if there is one. The group's state machine
    /// must be closed.
    pub(super) fn finish(&self, group: GroupId) -> Result<(), ReplicaError> {
        let SnapshotResources { engine, raft_log, .. } = self.files().ok_or(ReplicaError::Stopping)?;
        let finished =
            finish_install(&engine, raft_log.as_ref(), group).map_err(|error| self.end_if_fatal(error))?;
        if finished {
            self.metrics.snapshots_installed.inc();
            tracing::info!(%group, "finished the installation of a snapshot");
        }
        engine.load_checkpoint(group)?;
        Ok(())
    }

    /// Starts to install a staged snapshot. The group's state machine must be closed. Apply gets
    /// the result. After an error the install mark stays, and the installation is retried.
    pub(super) fn begin_install(self: &Arc<Self>, install: SnapshotInstallation) {
        self.spawn(move |snapshots| async move {
            let installed = snapshots.apply.while_syncing(|| snapshots.install(&install));
            snapshots.apply.push(ApplyInput::Installed(install, installed));
        });
    }

    fn install(&self, install: &SnapshotInstallation) -> Result<(), ReplicaError> {
        let group = install.group;
        let index = install.mark.index;
        let SnapshotResources { engine, raft_log, .. } = self.files().ok_or(ReplicaError::Stopping)?;
        let before = logs_named(&engine, group);
        switch(&engine, raft_log.as_ref(), install, &before).map_err(|error| self.end_if_fatal(error))?;
        self.release_fetch(group);
        self.metrics.snapshots_installed.inc();
        self.transfers.finish(group, None);
        tracing::info!(%group, %index, "installed a snapshot");
        Ok(())
    }

    /// Runs `work` where it may block its thread. [`SnapshotManager::close`] waits for it.
    fn spawn<F>(self: &Arc<Self>, work: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let task = self.executor.start_blocking(work(Arc::clone(self)));
        self.tasks.lock().push(task);
    }

    /// Like `spawn`, and returns the result.
    pub(super) async fn run<T, F>(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<Self>) -> F,
    ) -> Result<T, ReplicaError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ReplicaError>> + Send + 'static,
    {
        let (done, result) = oneshot::channel();
        let work = work(Arc::clone(self));
        // The caller may no longer wait.
        self.spawn(|_| async move { drop(done.send(work.await)) });
        // There is no result if the runtime is stopping or if the work panicked.
        result.await.unwrap_or(Err(ReplicaError::Stopping))
    }

    /// Ends the process if `error` leaves the content of the disk unknown. Otherwise returns it.
    fn end_if_fatal(&self, error: SnapshotError) -> SnapshotError {
        if error.leaves_disk_unknown() {
            self.fatal.end(&error.to_string());
        }
        error
    }
}

/// For the effects of the core. Nothing here blocks the raft thread.
impl SnapshotManager {
    /// Starts to fetch a snapshot into staging. The raft thread gets the result.
    pub(super) fn begin_fetch(self: &Arc<Self>, offer: SnapshotFetch) {
        let mut fetches = self.fetches.lock();
        let fetch = fetches.entry(offer.group).or_default();
        fetch.wanted = Some(offer);
        fetch.idle_since = None;
        drop(fetches);
        self.spawn(move |snapshots| async move { snapshots.fetch_now(offer).await });
    }

    /// Releases what the fetch of the group holds, because its snapshot will not be installed.
    pub(super) fn abandon(&self, group: GroupId) {
        if seeded!(KeepCancelledFetch) {
            return;
        }
        self.release_fetch(group);
    }

    /// Starts an export. The raft thread gets the snapshot metadata.
    pub(super) fn begin_export(self: &Arc<Self>, request: ExportRequest) {
        self.spawn(move |snapshots| async move { snapshots.export(request) });
    }
}

impl BulkSource for SnapshotManager {
    fn open(&self, peer: NodeId, request: Bytes) -> Result<Box<dyn BulkObject>, ServeError> {
        let SnapshotResources { engine, exports, .. } = self.files().ok_or(ReplicaError::Stopping)?;
        let SnapshotRequest { group, digest, part } = SnapshotRequest::decode(&request)?;
        let bandwidth = Arc::clone(&self.bandwidth);
        let clock = Arc::clone(&self.clock);
        if let SnapshotPart::Copy { log, at } = part
            && let Some(copy) = engine.serve_copy(log, at)?
        {
            return Ok(Box::new(ThrottledObject { object: Box::new(copy), group, bandwidth, clock }));
        }
        if part == SnapshotPart::Newest {
            self.offer_newest(group, RaftIndex(digest))?;
        }
        Ok(Box::new(ThrottledObject { object: exports.open(peer, request)?, group, bandwidth, clock }))
    }
}

/// The logs in the group's newest checkpoint.
pub(super) fn logs_named(engine: &Engine, group: GroupId) -> Vec<LogId> {
    let loaded = engine.load_checkpoint(group).ok().flatten();
    loaded.map(|loaded| loaded.newest.logs.iter().map(|log| log.log).collect()).unwrap_or_default()
}

/// Installs a snapshot, with the disk reserve if necessary. Removes the logs that the snapshot no
/// longer has.
fn switch(
    engine: &Arc<Engine>,
    raft_log: &dyn RaftLog,
    request: &SnapshotInstallation,
    before: &[LogId],
) -> Result<Checkpoint, SnapshotError> {
    let is_full = |error: &SnapshotError| matches!(error, SnapshotError::RaftLog(RaftLogError::Full { .. }));
    let _pin = splits::keep_files(engine, request.group, request.mark.digest)?;
    let attempt = || install(engine, raft_log, request);
    let checkpoint = engine.with_reserve(attempt, is_full)?;
    remove_deleted(engine, &checkpoint, before);
    Ok(checkpoint)
}

/// Removes the logs of `before` that are not in the checkpoint.
fn remove_deleted(engine: &Engine, checkpoint: &Checkpoint, before: &[LogId]) {
    let stays = |log: &LogId| checkpoint.logs.iter().any(|kept| kept.log == *log);
    for log in before.iter().filter(|log| !stays(log)) {
        if let Err(error) = engine.remove_log_of(checkpoint.group, *log) {
            tracing::warn!(%log, "cannot remove the files of a deleted log: {error}");
        }
    }
}

/// Finishes the installations that a crash has interrupted. Returns whether one is still
/// unfinished. Then its replica does not start, and `notes` has the reason.
///
/// No checkpoint names the files that an unfinished installation has put in place. So the next
/// checkpoint of any group would delete them. To prevent that, the engine keeps the files of all
/// logs that are not open.
pub(super) fn finish_installs(
    engine: &Arc<Engine>,
    raft_log: &dyn RaftLog,
    groups: &[GroupId],
    notes: &mut Vec<String>,
) -> bool {
    engine.hold_unopened(!seeded!(DeleteFilesOfOtherInstall));
    let mut unfinished = false;
    for group in groups {
        match finish_install(engine, raft_log, *group) {
            Ok(true) => notes.push(format!("raft group {group}: finished the installation of a snapshot")),
            Ok(false) => {}
            Err(error) => {
                unfinished = true;
                notes.push(error.to_string());
            }
        }
    }
    unfinished
}

/// Finishes the installation of one group, if there is one. Returns whether there was. The group's
/// state machine must be closed.
fn finish_install(
    engine: &Arc<Engine>,
    raft_log: &dyn RaftLog,
    group: GroupId,
) -> Result<bool, SnapshotError> {
    let unread = if seeded!(EndAfterRefusedRead) { SnapshotError::RaftLog } else { SnapshotError::Unread };
    let log = raft_log.load(group).map_err(unread)?;
    let before = logs_named(engine, group);
    let Some(mark) = log.install else {
        let repaired = finish_repair(engine, group)?;
        if let Some(checkpoint) = &repaired {
            remove_deleted(engine, checkpoint, &before);
        }
        remove_obsolete_again(engine, group);
        return Ok(repaired.is_some());
    };
    let request = SnapshotInstallation { group, mark, hard_state: log.hard_state };
    switch(engine, raft_log, &request, &before).map(|_| true)
}

// Exports the newest checkpoint for followers. If it is too old, requests a newer one first.
//
// A snapshot must include its receiver as a member. So the core names an entry that the checkpoint
// must include. If the newest checkpoint is older, a new one is requested, and exported as soon as
// it is durable. The request is repeated about every second and dropped after 30 s. If a follower
// still needs the snapshot, the core requests it again.
impl SnapshotManager {
    /// Exports the group's newest checkpoint, or requests a newer one.
    fn export(self: &Arc<Self>, request: ExportRequest) {
        let ExportRequest { group, at_least } = request;
        // The core repeats its request every few seconds. Listing thousands of files takes longer.
        if !self.exporting.lock().insert(group) {
            return;
        }

        let offered = self.offer(group, at_least);
        self.exporting.lock().remove(&group);
        match offered {
            Ok(true) => drop(self.wanted_exports.lock().remove(&group)),
            Ok(false) => {
                self.wanted_exports.lock().insert(group, (at_least, None));
                self.apply.push(ApplyInput::CheckpointSoon(vec![group]));
            }
            Err(reason) => {
                tracing::warn!(%group, "a follower needs a snapshot, but none can be exported: {reason}");
            }
        }
    }

    /// Exports the group's newest checkpoint for a peer that has requested it. If it is not new
    /// enough, requests a newer one and returns an error.
    fn offer_newest(&self, group: GroupId, at_least: RaftIndex) -> Result<(), ReplicaError> {
        if !self.offer(group, at_least)? {
            self.apply.push(ApplyInput::CheckpointSoon(vec![group]));
            return Err(unavailable(group, "a newer checkpoint is being written"));
        }
        Ok(())
    }

    /// Called when a checkpoint of the group is durable. Exports it if an export waits for it.
    pub(in crate::runtime) fn checkpointed(self: &Arc<Self>, group: GroupId) {
        let wanted = self.wanted_exports.lock().remove(&group);
        if let Some((at_least, _)) = wanted {
            self.spawn(move |snapshots| async move { snapshots.export(ExportRequest { group, at_least }) });
        }
    }

    /// Repeats the requests for checkpoints, and drops those that have waited too long.
    fn remind(&self, now: Duration) {
        let mut wanted = self.wanted_exports.lock();
        wanted.retain(|_, (_, since)| now.saturating_sub(*since.get_or_insert(now)) < EXPORT_TIMEOUT);
        if !wanted.is_empty() {
            self.apply.push(ApplyInput::CheckpointSoon(wanted.keys().copied().collect()));
        }
    }

    /// Exports the newest checkpoint. Returns false if it does not include the entry `at_least`.
    fn offer(&self, group: GroupId, at_least: RaftIndex) -> Result<bool, ReplicaError> {
        let Some(SnapshotResources { engine, exports, .. }) = self.files() else { return Ok(true) };
        let loaded = engine.load_checkpoint(group)?;
        let checkpoint = loaded.ok_or_else(|| unavailable(group, "there is no checkpoint"))?.newest;
        if checkpoint.applied.index < at_least {
            return Ok(false);
        }

        // From now on, a trim cannot delete a file that is about to be listed.
        let pin = engine.pin_checkpoint(&checkpoint);
        let cluster = engine.identity().cluster;
        let borrowed = self.borrowed_descriptions(group);
        let build =
            || build_manifest(engine.storage().as_ref(), engine.dir(), cluster, &checkpoint, &borrowed);
        let mut examined = BTreeSet::new();
        let manifest = loop {
            match build() {
                // Its frames may be whole, and only the header, the index or the footer damaged.
                Err(SnapshotError::NotExportable { log, base, .. })
                    if examined.insert((log, base)) && engine.inspect_again(log, base) => {}
                Err(error @ SnapshotError::NotExportable { log, base, .. }) => {
                    self.want_description(group, log, base);
                    return Err(error.into());
                }
                built => break built?,
            }
        };

        let offer = exports.offer(manifest, Arc::new(pin));
        let offer = offer.ok_or_else(|| unavailable(group, "the limit for exported snapshots is reached"))?;
        tracing::info!(%group, snapshot = %offer.snapshot, "exported a snapshot");
        self.metrics.snapshots_offered.inc();
        self.inbox.push_input(Input::SnapshotExported { group, offer });
        Ok(true)
    }
}

fn unavailable(group: GroupId, reason: &'static str) -> ReplicaError {
    SnapshotError::Unavailable { group, reason }.into()
}

// Removes the staged files of a cancelled fetch, after ten minutes. Until then, the next fetch can
// reuse them, even after a restart.
//
// Files that an installation needs are never removed. Before the installation ends, they are
// pinned. After a crash, the install mark in the raft log protects them.
impl SnapshotManager {
    /// Removes staged files that were not needed for a long time.
    fn sweep(self: &Arc<Self>, now: Duration) {
        let mut due = Vec::new();
        for (group, fetch) in self.fetches.lock().iter_mut() {
            if fetch.wanted.is_some() || fetch.pinned.is_some() {
                fetch.idle_since = None;
            } else if now.saturating_sub(*fetch.idle_since.get_or_insert(now)) >= KEPT {
                fetch.idle_since = None;
                due.push(*group);
            }
        }
        for group in due {
            self.spawn(move |snapshots| async move { snapshots.discard(group).await });
        }
    }

    async fn discard(&self, group: GroupId) {
        let staging_lock = self.fetches.lock().get(&group).map(|fetch| Arc::clone(&fetch.staging_lock));
        let Some(staging_lock) = staging_lock else { return };
        // Locked until the files are removed, so that a new fetch waits.
        let _guard = staging_lock.lock().await;
        let Some(SnapshotResources { engine, raft_log, .. }) = self.files() else { return };
        if !staged_groups(engine.storage().as_ref(), engine.dir()).contains(&group) {
            return;
        }

        let unmarked = match raft_log.load(group).map_err(ReplicaError::from) {
            Ok(log) => log.install.is_none(),
            // The raft log of a removed replica may stay damaged.
            Err(error) => {
                error.remedy() == Remedy::Replace && matches!(engine.oldest_checkpoint(group), Ok(None))
            }
        };

        let is_idle = |fetch: &Fetch| fetch.wanted.is_none() && fetch.pinned.is_none();
        if !unmarked || !self.fetches.lock().get(&group).is_some_and(is_idle) {
            return;
        }

        match discard_staged(engine.storage(), engine.dir(), group) {
            Ok(()) => tracing::info!(%group, "removed the staged files of a cancelled snapshot"),
            Err(error) => {
                tracing::warn!(%group, "cannot remove the staged files of a cancelled snapshot: {error}");
            }
        }
    }
}

// Fetches a snapshot into staging. Any connected node may send the files.
impl SnapshotManager {
    /// Whether the snapshot with this metadata is still needed.
    fn is_wanted(&self, offer: &SnapshotFetch) -> bool {
        let fetches = self.fetches.lock();
        fetches.get(&offer.group).is_some_and(|fetch| fetch.wanted.as_ref() == Some(offer))
            && self.open.lock().is_some()
    }

    /// Fetches a snapshot, unless newer metadata has arrived. The core gets the result.
    async fn fetch_now(&self, offer: SnapshotFetch) {
        let staging_lock = self.fetches.lock().get(&offer.group).map(|fetch| Arc::clone(&fetch.staging_lock));
        let Some(staging_lock) = staging_lock else { return };
        let _guard = staging_lock.lock().await;
        let result = match self.is_wanted(&offer) {
            true => self.fetch_with_reserve(offer).await,
            false => return,
        };
        let SnapshotFetch { group, snapshot, digest, .. } = offer;
        let check = |staged| self.check_splits(group, digest).map(|()| staged);
        let staged = match result.and_then(|staged| staged.map(check).transpose()) {
            Ok(Some((staged, pin))) => {
                let StagedSnapshot { fetched_bytes, file_bytes, .. } = staged;
                tracing::info!(%group, %snapshot, fetched_bytes, file_bytes, "staged a snapshot");
                let reused = file_bytes.saturating_add(offer.manifest_bytes).saturating_sub(fetched_bytes);
                self.metrics.snapshot_bytes_reused.inc_by(reused);
                if let Some(fetch) = self.fetches.lock().get_mut(&group) {
                    fetch.pinned = Some(pin);
                }
                StagingOutcome::Ready
            }
            Ok(None) => return,
            Err(reason) => {
                tracing::warn!(%group, %snapshot, "cannot fetch a snapshot: {reason}");
                StagingOutcome::Failed
            }
        };
        self.inbox.push_input(Input::SnapshotStaged { group, snapshot, result: staged });
    }

    /// As [`Self::fetch_all`]. If a write finds the disk full, releases the disk reserve and continues.
    async fn fetch_with_reserve(
        &self,
        offer: SnapshotFetch,
    ) -> Result<Option<(StagedSnapshot, Pin)>, SnapshotError> {
        let release = || self.files().is_some_and(|open| open.engine.release_reserve());
        match self.fetch_all(offer, &Purpose::CatchUp).await {
            Err(error) if error.is_full() && release() => self.fetch_all(offer, &Purpose::CatchUp).await,
            fetched => fetched,
        }
    }

    /// Releases the fetch of the group. Its snapshot was installed, or is no longer needed.
    pub(in crate::runtime) fn release_fetch(&self, group: GroupId) {
        if let Some(fetch) = self.fetches.lock().get_mut(&group) {
            fetch.pinned = None;
            fetch.wanted = None;
        }
    }

    /// Forgets that there was a fetch, and its lock. Only for a seeded defect.
    pub(in crate::runtime) fn forget_fetch(&self, group: GroupId) {
        self.fetches.lock().remove(&group);
    }

    /// Fetches until all files are staged, or in place and pinned. Returns `None` if the snapshot is no
    /// longer needed.
    async fn fetch_all(
        &self,
        offer: SnapshotFetch,
        purpose: &Purpose,
    ) -> Result<Option<(StagedSnapshot, Pin)>, SnapshotError> {
        // No checkpoint names the files of a former replica. The next checkpoint of any group may delete
        // them before they are pinned, and compaction may replace them. Then they are fetched.
        while let Some(staged) = self.fetch_files(offer, purpose).await? {
            let Some(SnapshotResources { engine, .. }) = self.files() else { break };
            if let Some(pin) = engine.pin_existing(staged.reused.clone())
                && are_in_place(&engine, &staged)?
            {
                return Ok(Some((staged, pin)));
            }
        }
        Ok(None)
    }

    async fn fetch_files(
        &self,
        offer: SnapshotFetch,
        purpose: &Purpose,
    ) -> Result<Option<StagedSnapshot>, SnapshotError> {
        let Some(SnapshotResources { engine, transport: Some(transport), .. }) = self.files() else {
            return Ok(None);
        };
        let cluster = engine.identity().cluster;
        let storage = Arc::clone(engine.storage());
        let mut fetcher =
            Fetcher::new(storage, engine.dir(), cluster, offer).map_err(|error| self.end_if_fatal(error))?;
        let damaged = match purpose {
            Purpose::CatchUp => Vec::new(),
            Purpose::Repair(damaged) => damaged.clone(),
        };
        let _shown = self.transfers.begin(offer.group, damaged.first().map(|(log, _)| *log), offer.from);

        fetcher.distrust(damaged);
        if let Ok(Some(own)) = engine.load_checkpoint(offer.group) {
            fetcher.continue_from(own.newest);
        }

        drop(engine);
        let mut has_space = false;
        while self.is_wanted(&offer) {
            if !has_space && let Some(needed) = fetcher.missing_bytes() {
                let Some(SnapshotResources { engine, .. }) = self.files() else { break };
                space::find(&engine, &offer, purpose, needed)?;
                has_space = true;
            }

            self.transfers.advance(offer.group, fetcher.progress());
            if fetcher.settle_file().map_err(|error| self.end_if_fatal(error))? {
                continue;
            }

            let connected: Vec<_> = transport.connected().iter().map(|peer| peer.node).collect();
            fetcher.ask_also(&connected);
            match fetcher.next_step().map_err(|error| self.end_if_fatal(error))? {
                FetchStep::Staged(staged) => return Ok(Some(staged)),
                FetchStep::Ask { from, request, position, attempt } => {
                    self.executor.sleep(FETCH_PAUSE.saturating_mul(attempt)).await;
                    let how = self
                        .transfer(&mut fetcher, transport.as_ref(), &offer, from, request, position)
                        .await?;
                    fetcher.ended(how).map_err(|error| self.end_if_fatal(error))?;
                }
            }
        }
        Ok(None)
    }

    /// Runs one transfer until it ends. If the snapshot is no longer needed, ends the transfer at
    /// once, so that its slot is free.
    async fn transfer(
        &self,
        fetcher: &mut Fetcher,
        transport: &dyn Network,
        offer: &SnapshotFetch,
        from: NodeId,
        request: Bytes,
        position: u64,
    ) -> Result<TransferEnd, SnapshotError> {
        let mut transfer = match transport.fetch(from, request, position).await {
            Ok(transfer) => transfer,
            Err(error) => return Ok(TransferEnd::Broken(error.to_string())),
        };
        while self.is_wanted(offer) {
            match transfer.next().await {
                Ok(Some(bytes)) => {
                    let count = u64::try_from(bytes.len()).unwrap_or(0);
                    self.metrics.snapshot_bytes_fetched.inc_by(count);
                    fetcher.arrived(&bytes).map_err(|error| self.end_if_fatal(error))?;
                    self.transfers.arrived(offer.group, from, count);
                    self.transfers.advance(offer.group, fetcher.progress());
                }
                Ok(None) => return Ok(TransferEnd::Complete),
                Err(error) => return Ok(TransferEnd::Broken(error.to_string())),
            }
        }
        Ok(TransferEnd::Broken("replaced by a newer snapshot, or this node is stopping".to_owned()))
    }
}

#[cfg(test)]
mod tests;
