//! Clients need two things from the archive: old records that the nodes no longer have, and backups. These
//! methods of the handle provide both.
//!
//! Not here: the work on the archive (`crate::maintenance`).

use std::time::Duration;

use tidelog_archive::{ArchiveId, ArchiveReader, BackupName};
use tidelog_engine::replica::EntryId;
use tidelog_messages::protocol::{ArchiveReport, BackupProgress, BackupStep, Drill, HOLD_MAX, MissedBackup};
use tidelog_state::cluster::events::Cause;
use tidelog_state::cluster::events::FailedDrill;
use tidelog_wire::ids::{GroupId, LogId, Offset};
use tokio::sync::oneshot;

use super::NodeHandle;
use crate::runtime::ReplicaError;
use crate::runtime::archive_link::{ArchiveState, BackupRequest, BarrierStates, Leases, Moment};
use crate::runtime::config::BackupSchedule;
use crate::runtime::threads::apply_queue::ApplyInput;

/// How long a request waits for the end of its step.
const ANSWER_AFTER: Duration = Duration::from_millis(500);

impl NodeHandle {
    /// The name of this cluster in an archive. `None` until the node knows the origin of its cluster.
    #[must_use]
    pub fn archive_id(&self) -> Option<ArchiveId> {
        Some(ArchiveId { cluster: self.identity().cluster, origin: self.catalogue().origin()? })
    }

    /// The store that this node archives to. `None` without an archive.
    #[must_use]
    pub fn archive_url(&self) -> Option<String> {
        self.archive_link().map(|link| link.config.url.clone())
    }

    /// Whether this node archives.
    #[must_use]
    pub fn has_archive(&self) -> bool {
        self.shared.archive.borrow().link.is_some()
    }

    /// Reads records that only the archive has. `None` without an archive, and for a moment after the start or a change.
    #[must_use]
    pub fn archive_reader(&self) -> Option<ArchiveReader> {
        self.archive_link()?.reader.get().cloned()
    }

    /// The state of the archive, for the logs that this node leads. `None` without an archive.
    #[must_use]
    pub fn archive_report(&self) -> Option<ArchiveReport> {
        let archive = self.archive_link()?;
        let ArchiveState { failing, passed, unreadable, missed_backup, .. } = archive.state.lock().clone();
        let failed = self.failed_drills().into_iter().max_by_key(|(_, drill)| drill.time);
        let failed = failed.map(|(log, FailedDrill { time, text, .. })| Drill {
            time,
            error: Some(text),
            log: Some(log),
        });

        Some(ArchiveReport {
            url: archive.config.url.clone(),
            lag_seconds: self.shared.metrics.archive_lag_s.get(),
            lag_seconds_max: archive.lag_max.as_secs(),
            failing: failing.map(|(since, error)| (since.seen_from(self.moment()), error)),
            drill: failed.or(unreadable).or(passed),
            missed_backup,
        })
    }

    /// When the cluster takes backups by itself. `None` without an archive or a schedule.
    #[must_use]
    pub fn backup_schedule(&self) -> Option<BackupSchedule> {
        self.archive_link()?.config.backup_schedule
    }

    /// Tells the health check which scheduled backup is overdue, or that none is.
    pub fn report_missed_backup(&self, missed: Option<MissedBackup>) {
        self.archive_state(|state| state.missed_backup = missed);
    }

    /// The backups of which the store lists a manifest. `None` without an archive, and if the listing fails.
    pub async fn complete_backups(&self) -> Option<Vec<BackupName>> {
        let archive = self.archive_link()?.archive.get()?.clone();
        let mut stopping = self.watch_stopping();
        let list = async move {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => Err(ReplicaError::Stopping),
                listed = archive.stored_backups() => Ok(listed?),
            }
        };

        let listed = self.run_blocking(Box::pin(list)).await;
        let complete = listed.ok()?.into_iter().filter(|(_, stored)| stored.manifest_bytes.is_some());
        Some(complete.map(|(name, _)| name).collect())
    }

    /// Asks for a restore drill of a record that a client or a backup could not read. Does nothing unless this node leads the
    /// log, and knows of no failed drill of it.
    pub fn doubt_archive(&self, log: LogId, offset: Offset) {
        let leads = self.group_of(log).is_some_and(|group| self.leader(group) == Some(self.identity().node));
        if leads && self.failed_drills().iter().all(|(failed, _)| *failed != log) {
            self.archive_state(|state| state.doubted = Some((log, offset)));
        }
    }

    pub(crate) fn moment(&self) -> Moment {
        Moment { monotonic: self.shared.clock.now(), wall: self.shared.clock.wall() }
    }

    /// Reads or changes the state of the archive. `None` without an archive.
    pub(crate) fn archive_state<T>(&self, visit: impl FnOnce(&mut ArchiveState) -> T) -> Option<T> {
        self.archive_link().map(|link| visit(&mut link.state.lock()))
    }

    /// The failed drills of the logs that this node leads, unless a trim or retention has removed their records.
    pub(crate) fn failed_drills(&self) -> Vec<(LogId, FailedDrill)> {
        let catalogue = self.catalogue();
        let here = self.identity().node;
        let counts = |(log, drill): &(LogId, &FailedDrill)| {
            self.group_of(*log).is_some_and(|group| self.leader(group) == Some(here))
                && self.log_start(*log).is_none_or(|start| start < drill.records.end)
        };
        catalogue.failed_drills().filter(counts).map(|(log, drill)| (log, drill.clone())).collect()
    }

    /// Reads or changes the leases of running backups, at the time of the monotonic clock. `None` without an archive.
    pub(crate) fn leases<T>(&self, visit: impl FnOnce(&mut Leases, Duration) -> T) -> Option<T> {
        self.archive_link().map(|link| visit(&mut link.leases.lock(), self.clock().now()))
    }

    /// Copies the state of `group`, as this node has applied it, and returns its last entry. The step of the backup
    /// `token` saves this copy. `None` without an archive or a running replica, and if apply takes too long.
    pub async fn note_for_backup(&self, token: u64, group: GroupId) -> Option<EntryId> {
        self.leases(|leases, now| leases.begin((group, token), now));
        let (done, copied) = oneshot::channel();
        self.shared.apply.push(ApplyInput::Note(group, done));
        let state = self.shared.executor.timeout(HOLD_MAX, copied).await.ok()?.ok()??;
        self.noted(|noted| noted.keep(token, self.clock().now(), state))
    }

    /// Reads or changes the copies for backups. `None` without an archive.
    pub(crate) fn noted<T>(&self, visit: impl FnOnce(&mut BarrierStates) -> T) -> Option<T> {
        self.archive_link().map(|link| visit(&mut link.noted.lock()))
    }

    /// Begins or continues the part of one group in a backup, and returns how far it is. This node must lead
    /// the group. Repeat the call while the step is working. `None` if the node has no archive. `cause` is
    /// for the event of the result. If the step completes the backup, that expires at the age `keep_ms`.
    pub async fn back_up(
        &self,
        step: BackupStep,
        keep_ms: Option<u64>,
        cause: Option<Cause>,
    ) -> Option<BackupProgress> {
        let cause = cause.unwrap_or_else(|| self.cause(None));
        self.leases(|leases, now| leases.renew(step.token, now));
        let archive = self.archive_link()?;
        let executor = &self.shared.executor;
        let (reply, replied) = oneshot::channel();
        let begun = async {
            archive.backups.send(BackupRequest { step, keep_ms, cause, reply }).await.ok()?;
            replied.await.ok()
        };
        let Ok(Some(mut progress)) = executor.timeout(ANSWER_AFTER, begun).await else {
            executor.sleep(ANSWER_AFTER).await;
            let waits_for = Some("the node is starting, stopping, or busy with other backups".to_owned());
            return Some(BackupProgress::Working { segments: 0, waits_for });
        };
        let ended = async {
            drop(progress.wait_for(|progress| !matches!(progress, BackupProgress::Working { .. })).await);
        };

        executor.timeout(ANSWER_AFTER, ended).await.unwrap_or_default();
        let now = progress.borrow().clone();
        Some(now)
    }
}
