//! Deletes expired backups, and the archived segments that neither a log nor a backup needs.
//!
//! A backup may begin while segments are being chosen for deletion, and must not lose them. So the order of
//! the steps matters:
//! 1. Read the log start, and check that this node still leads in the same term, and that no split has moved
//!    the log.
//! 2. Choose the segments below the log start that no finished or running backup needs.
//! 3. List the backups again.
//! 4. Delete the chosen segments that still no backup needs.
//!
//! A backup takes a *lease* (a note in memory that the records are needed) on the leader before it copies the
//! state of a raft group, and ends the lease after the store has that copy. So step 2 sees the lease, or step
//! 3 sees the copy, or the backup begins later and has no record below the start.
//!
//! Not here: what a backup keeps (`super::kept_backups`), and how a backup notices a change of leaders
//! (`super::overtaking`).

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_archive::{ArchivedSegment, BackupName};
use tidelog_messages::protocol::{Drill, EVENT_TEXT_BYTES_MAX, EventKind, Holder};
use tidelog_state::cluster::events::one_line;
use tidelog_wire::ids::{GroupId, Offset};

use super::Archiver;
use super::failures::ArchiveStep;
use super::kept_backups::KeptBackups;
use crate::maintenance::scheduler::{LedLog, LedLogs};
use crate::runtime::{Holds, Remover, ReplicaError, note_attempt};

/// Many backups are listed less often: for each this many of their objects, the regular listing skips one
/// more pass.
const OBJECTS_PER_PASS: usize = 500;
/// Backups that one pass deletes.
const DELETIONS_MAX: usize = 16;

impl Archiver {
    /// Deletes expired backups, and the needless segments of the raft groups of `led`. Deletes nothing unless
    /// the store has just listed the backups.
    pub(super) async fn sweep(&mut self, led: &LedLogs) -> Result<(), ReplicaError> {
        if led.groups.is_empty() {
            self.report_unreadable(None);
            return Ok(());
        }
        if !self.may_try(ArchiveStep::Backups) {
            return Ok(());
        }
        if self.node.clock().now() >= self.backups_at {
            let expired = self.expire_backups(led).await;
            note_attempt("archive cleanup", "the backups", expired.as_ref().err());
            if self.note(ArchiveStep::Backups, expired).await?.is_none() {
                return Ok(());
            }
        }

        self.swept.retain(|log, _| led.contains(*log));
        let chosen: Vec<_> = led.logs.iter().filter_map(|led| Some((led.log, self.choose(*led)?))).collect();
        if chosen.is_empty() {
            return Ok(());
        }

        let listed = self.list_backups(led).await;
        if self.note(ArchiveStep::Backups, listed).await?.is_none() {
            return Ok(());
        }

        for (log, segments) in chosen {
            let removed = self.delete(unheld(&self.node.holds_in_archive(log), segments)).await;
            note_attempt("archive cleanup", format_args!("{log:#}"), removed.as_ref().err());
            self.note(ArchiveStep::Expiry(log), removed).await?;
        }
        Ok(())
    }

    /// The segments below the recorded start of a log that nothing holds. `None` if there is none.
    fn choose(&mut self, LedLog { group, term, log }: LedLog) -> Option<Vec<ArchivedSegment>> {
        let start = self.node.readers().archive_start(log)?;
        let is_due = self.swept.get(&log) != Some(&(term, start)) && self.may_try(ArchiveStep::Expiry(log));
        let is_recorded =
            || self.archived.knows(log, term) && self.archived.other_starts(log, start).is_none();
        if !is_due
            || !is_recorded()
            || self.node.status(group)?.term != term
            || self.node.group_of(log) != Some(group)
        {
            return None;
        }

        let old = Some(self.archived.below(log, start)).filter(|old| !old.is_empty())?;
        let holds = self.node.holds_in_archive(log);
        let chosen = Some(unheld(&holds, old)).filter(|chosen| !chosen.is_empty());
        if chosen.is_none() && holds.first(Holder::RunningBackup).is_none() {
            self.swept.insert(log, (term, start));
        }
        chosen
    }

    async fn delete(&self, segments: Vec<ArchivedSegment>) -> Result<(), ReplicaError> {
        for segment in segments {
            self.archive.remove(&segment).await?;
            self.archived.discard(&segment);
        }
        Ok(())
    }

    /// Lists the backups. The leader of the meta group deletes those that have expired.
    async fn expire_backups(&mut self, led: &LedLogs) -> Result<(), ReplicaError> {
        for _ in 0..DELETIONS_MAX {
            let backups = self.list_backups(led).await?;
            let node = &self.node;
            let now = node.clock().now();
            let passes = u32::try_from(1 + backups.objects() / OBJECTS_PER_PASS);
            self.backups_at =
                now.saturating_add(self.config.pause.saturating_mul(passes.unwrap_or(u32::MAX)));

            let expired = backups.expired(now, |ms| node.expired_before(ms));
            let Some((name, why)) = expired.filter(|_| led.groups.contains_key(&GroupId::META)) else {
                break;
            };
            self.archive.remove_backup(&name).await?;
            node.note_event(EventKind::Backup, None, format!("backup `{name}` {why}, and is deleted"));
        }
        Ok(())
    }

    async fn list_backups(&mut self, led: &LedLogs) -> Result<Arc<KeptBackups>, ReplicaError> {
        let before = self.archived.backups().unwrap_or_default();
        let now = self.node.clock().now();
        let catalogue = self.node.catalogue();
        let mut groups = BTreeSet::new();
        for &group in led.groups.keys() {
            // A backup from before a split has these logs in the checkpoint of an ancestor.
            groups.extend(catalogue.ancestors(group).map(|parent| parent.group).chain([group]));
        }

        let known = Arc::clone(&before);
        let archive = self.archive.clone();
        let renewed = async move { Ok(known.renewed(&archive, &groups, now).await?) };
        let backups = Arc::new(self.uploader.blocking(renewed).await?);
        if backups != before {
            self.swept.clear();
        }

        let reported = before.unknown();
        for (name, why) in backups.unknown().into_iter().filter(|(name, _)| !reported.contains_key(name)) {
            tracing::warn!(%name, %why, "a backup cannot be read, so the archive keeps all segments: repair or delete it");
            let text = format!("backup `{name}` cannot be read, so the archive keeps all segments");
            self.node.note_event(EventKind::Backup, None, text);
        }

        self.report_unreadable(backups.unreadable(&before));
        self.archived.set_backups(Arc::clone(&backups));
        Ok(backups)
    }

    /// Tells the health check which backup cannot be read, and why.
    fn report_unreadable(&self, backup: Option<(&BackupName, &String)>) {
        let found = backup.map(|(name, why)| {
            let error = one_line(&format!("backup `{name}` cannot be read: {why}"), EVENT_TEXT_BYTES_MAX);
            (self.node.append_time(), error)
        });
        self.node.archive_state(|state| {
            let since = state.unreadable.as_ref().map(|known| known.time);
            state.unreadable =
                found.map(|(now, error)| Drill { time: since.unwrap_or(now), error: Some(error), log: None });
        });
    }
}

/// Those of the sorted `segments` that have no held record.
fn unheld(holds: &Holds, mut segments: Vec<ArchivedSegment>) -> Vec<ArchivedSegment> {
    let mut held_until = Offset::ZERO;
    segments.retain(|segment| {
        if segment.base >= held_until
            && let Some(hold) = holds.removable(Remover::Archive, segment.base..segment.end).hold
        {
            held_until = hold.offsets.end;
        }
        segment.base >= held_until
    });
    segments
}
