//! One step of a backup: the leader of a raft group saves that group, while appends, removals and splits
//! continue.
//!
//! A backup begins with a *barrier*: the tool holds commits back for a moment, while each leader copies the
//! state of its group. A *lease* in the leader's memory then delays the removal of these records. A *split*
//! gives some logs of a group to a new child group.
//!
//! The leader of a data group:
//! 1. takes the state that the barrier of the backup has copied, or else a checkpoint with every entry that
//!    was committed before the step began,
//! 2. ends the segments that are active in that checkpoint,
//! 3. checks each segment from the log start to the end in the checkpoint against the store, and uploads the
//!    missing or damaged segments,
//! 4. stores the checkpoint in the backup,
//! 5. begins again with a later state if a removal has taken records of the backup (`super::overtaking`). The
//!    backup tool then makes a new barrier. After eight such attempts the backup fails.
//!
//! The step also begins again after a split, because its lease does not bind the leader of the child. The
//! step ends only after the catalogue (the cluster's replicated metadata) has all children of the group. So
//! the tool notices each group that it has not saved.
//!
//! The meta group (the raft group that replicates the catalogue) comes last. So a channel that is deleted
//! meanwhile is not in the backup. A channel that is created meanwhile has no record that was acknowledged
//! before the backup. The leader of the meta group:
//! 1. takes its checkpoint in the same way,
//! 2. reads the checkpoints of the data groups from the store, and checks that the store lists their
//!    segments,
//! 3. reads the key files of its channels back, stores its checkpoint, and then the manifest, which lists the
//!    content of the backup. Only now the backup exists.
//!
//! The step retries each failure that may pass, for as long as its tool asks (`super::backups`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_archive::{Archive, ArchiveError, Backup, BackupLog, BackupName, CheckDepth, ObjectError};
use tidelog_engine::log::LogReader;
use tidelog_engine::replica::{Checkpoint, EntryId, LogCheckpoint};
use tidelog_messages::protocol::{BackupProgress, BackupStep, EventKind};
use tidelog_state::archived::{ArchivedState, UnknownCheckpoint, is_wanted};
use tidelog_state::cluster::GROUPS_MAX;
use tidelog_state::cluster::events::{Cause, Topic, quoted};
use tidelog_state::command::Command;
use tidelog_state::keys::PASSWORDS;
use tidelog_state::logs::LogCommand;
use tidelog_state::machine::LogReaders;
use tidelog_state::mirrors::LogMode;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{GroupId, LogId, Offset, Term, TimestampMs};
use tokio::sync::watch;

use super::keys;
use super::uploading::Uploader;
use crate::maintenance::scheduler::{ANSWER_MAX, PROPOSALS_MAX};
use crate::runtime::{ReplicaError, keys_in};

/// Pause before the second attempt. It doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// States that one step tries to save before their records are removed.
const STATES_MAX: u32 = 8;

/// Why a step did not get further.
#[derive(Debug, thiserror::Error, Coded)]
enum Setback {
    /// The only setback that a retry of the same operation may overcome.
    #[error("{0}")]
    #[code(none)]
    Waiting(String),
    #[error("E1255 the name `{name}` cannot be used for a backup: {why}; choose another one")]
    Name { name: String, why: &'static str },
    #[error(
        "E1256 channel `{channel}`, partition {}: the records {}..{} were only in the archive, which has lost them \
         ({why}): copy the objects back, or save the older records and accept the loss with `tidelog channel trim`",
        log.partition, lost.start, lost.end
    )]
    Lost { channel: String, log: LogId, lost: Range<Offset>, why: String },
    #[error(
        "E1257 the store has lost {what} during the backup: find out what deletes objects, and repeat the backup"
    )]
    Vanished { what: String },
    #[error(
        "E1259 channel `{channel}`, partition {}: all of its replicas are lost, so no backup can have it: delete the \
         channel and restore it, or name the other channels with --channel",
        log.partition
    )]
    Abandoned { channel: String, log: LogId },
    #[error(
        "E1289 {of}: records were removed before the backup could copy them, in each of {STATES_MAX} attempts: pause the \
         trims, or correct what `tidelog health` finds, and repeat the backup"
    )]
    Overtaken { of: String },
    #[error(
        "E1279 a split has moved partitions to raft group {child} during the backup, which does not have that group: repeat the \
         backup with the `tidelog` of this release"
    )]
    Split { child: GroupId },
    #[error(transparent)]
    Checkpoint(#[from] UnknownCheckpoint),
    #[error(transparent)]
    Store(ObjectError),
}

impl Setback {
    fn waiting(reason: impl Display) -> Self {
        Self::Waiting(reason.to_string())
    }
}

impl From<ArchiveError> for Setback {
    fn from(error: ArchiveError) -> Self {
        if let ArchiveError::Object(refusal) = &error
            && !error.is_loss()
            && !error.is_worth_a_retry()
        {
            return Self::Store(refusal.clone());
        }
        Self::waiting(error)
    }
}

impl From<ReplicaError> for Setback {
    fn from(error: ReplicaError) -> Self {
        if let ReplicaError::Archive(error) = error { error.into() } else { Self::waiting(error) }
    }
}

/// A running step.
pub(super) struct BackupStepRunner {
    uploader: Uploader,
    /// Held while a backup is completed.
    completing: Arc<tokio::sync::Mutex<()>>,
    step: BackupStep,
    keep_ms: Option<u64>,
    name: BackupName,
    shown: watch::Sender<BackupProgress>,
}

impl BackupStepRunner {
    /// Carries out a step, and shows its progress and its result in `shown`. The end of a backup is an event, which
    /// the audit log gets before the tool hears of a success.
    pub(super) async fn run(
        uploader: Uploader,
        completing: Arc<tokio::sync::Mutex<()>>,
        step: BackupStep,
        keep_ms: Option<u64>,
        cause: Cause,
        shown: watch::Sender<BackupProgress>,
    ) {
        let node = uploader.node.clone();
        let name = quoted(&step.name);
        let lease = (step.group, step.token);
        let ended = match step.name.parse() {
            Ok(name) => Self { uploader, completing, step, keep_ms, name, shown: shown.clone() }.save().await,
            Err(why) => Err(Setback::Name { name: step.name, why }),
        };
        node.leases(|leases, _| leases.end(lease));

        let result = match &ended {
            Ok(BackupProgress::Complete { channels }) if channels.len() == 1 => {
                Some("is complete, with 1 channel".to_owned())
            }
            Ok(BackupProgress::Complete { channels }) => {
                Some(format!("is complete, with {} channels", channels.len()))
            }
            Ok(_) => None,
            Err(error) => Some(format!("failed: {error}")),
        };

        if let Some(result) = result {
            let text = format!("backup {name} {result}");
            if ended.is_ok() && node.catalogue().audits() {
                while !node.record_change(EventKind::Backup, cause.clone(), &text).await {
                    node.executor().sleep(PAUSE_MAX).await;
                }
            } else {
                node.note_request(EventKind::Backup, cause, &text);
            }
        }

        shown.send_replace(ended.unwrap_or_else(|error| BackupProgress::Failed {
            reason: error.to_string(),
            code: error.code(),
        }));
    }

    async fn save(mut self) -> Result<BackupProgress, Setback> {
        let mut overtaken = 0;
        for _ in 0..GROUPS_MAX {
            let saved = Box::pin(self.save_state()).await;
            match saved {
                // This attempt has checked the older segments, and each upload reads its segment back.
                Err(Setback::Overtaken { .. }) if overtaken + 1 < STATES_MAX => {
                    self.step.reads_back = false;
                    overtaken += 1;
                }
                Err(Setback::Split { .. }) if self.step.group != GroupId::META => {}
                ended => return ended,
            }
        }
        Box::pin(self.save_state()).await
    }

    async fn save_state(&self) -> Result<BackupProgress, Setback> {
        let node = &self.uploader.node;
        let group = self.step.group;
        self.retry(|| own_backup(&self.uploader.archive, &self.name, self.step.token)).await?;
        if let Some(noted) = node.noted(|noted| noted.take(self.step.token, group)).flatten() {
            return self.save_group(&noted).await;
        }

        node.leases(|leases, now| leases.begin((group, self.step.token), now));
        let index = self
            .retry(|| async { node.read_index(group, ANSWER_MAX).await.map_err(Setback::waiting) })
            .await?;
        let checkpoint = self
            .retry(|| async {
                node.wait_applied(group, index, ANSWER_MAX).await.map_err(Setback::waiting)?;
                let newest = self.uploader.newest_checkpoint(group).await?;
                newest.filter(|newest| newest.applied.index >= index).ok_or_else(|| self.needs_checkpoint())
            })
            .await?;

        if group == GroupId::META {
            self.complete(&checkpoint).await
        } else {
            self.save_group(&checkpoint).await
        }
    }

    /// Repeats `attempt` until it succeeds, or until that is hopeless.
    async fn retry<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, Setback>
    where
        F: Future<Output = Result<T, Setback>>,
    {
        let mut pause = PAUSE;
        loop {
            match Box::pin(attempt()).await {
                Err(Setback::Waiting(reason)) => self.show(0, Some(reason)),
                ended => return ended,
            }
            self.uploader.node.executor().sleep(pause).await;
            pause = pause.saturating_mul(2).min(PAUSE_MAX);
        }
    }

    fn show(&self, verified: u64, reason: Option<String>) {
        self.shown.send_modify(|progress| {
            if let BackupProgress::Working { segments, waits_for } = progress {
                *segments = segments.saturating_add(verified);
                *waits_for = reason;
            }
        });
    }

    fn request_checkpoint(&self) {
        self.uploader.node.request_checkpoint(self.step.group);
    }

    fn needs_checkpoint(&self) -> Setback {
        self.request_checkpoint();
        Setback::waiting(format_args!("raft group {} is writing a checkpoint", self.step.group))
    }

    async fn save_group(&self, checkpoint: &Checkpoint) -> Result<BackupProgress, Setback> {
        let node = &self.uploader.node;
        let at = checkpoint.applied;
        // The catalogue must know every log of the checkpoint.
        let no_catalogue = || Setback::waiting("the meta group does not answer");
        self.retry(|| async {
            node.confirm_catalogue(ANSWER_MAX).await.then_some(()).ok_or_else(no_catalogue)
        })
        .await?;

        let logs: Vec<&LogCheckpoint> =
            checkpoint.logs.iter().filter(|log| self.name_of(log.log).is_some()).collect();
        let ends = logs.iter().map(|log| (log.log, log.state.end)).collect();
        node.leases(|leases, _| leases.narrow((self.step.group, self.step.token), ends));

        let active: Vec<_> =
            logs.iter().copied().filter(|log| log.state.sealed_end() < log.state.end).collect();
        for some in active.chunks(PROPOSALS_MAX) {
            self.retry(|| self.end_segments(some)).await?;
        }

        let mut state = ArchivedState::default();
        state.add_decoded(self.step.group, checkpoint.clone())?;
        let left = Mutex::new(logs.iter());
        let next = || left.lock().next().map(|log| (log.log, log.state.end));
        let work = || async {
            while let Some((log, end)) = next() {
                let at = watch::Sender::new(Offset::ZERO);
                let failed = node.catalogue().failed_drill(log).map(|drill| drill.time);
                self.retry(|| self.save_log(&state, log, &at, end)).await?;
                if let Some(failed) = failed.filter(|_| self.step.reads_back) {
                    self.retry(|| self.note_read_back(log, failed)).await?;
                }
            }
            Ok::<(), Setback>(())
        };

        tokio::try_join!(work(), work(), work())?;
        self.retry(|| async {
            let archive = self.uploader.archive.clone();
            let name = self.name.clone();
            let checkpoint = checkpoint.clone();
            let store = async move { Ok(store_twice(&archive, &name, &checkpoint).await?) };
            Ok(self.uploader.blocking(store).await?)
        })
        .await?;
        self.retry(|| self.check_kept(&state, at.term)).await?;
        Ok(BackupProgress::Saved { term: at.term, index: at.index })
    }

    /// Clears the failure of the restore drill of `log` from the time `failed`. A backup decrypts nothing, so
    /// an encrypted log gets a new drill.
    async fn note_read_back(&self, log: LogId, failed: TimestampMs) -> Result<(), Setback> {
        let Uploader { node, archive, archived, .. } = &self.uploader;
        if keys::store_of_channel(node, archive, log.generation).await?.is_empty() {
            let name = quoted(&self.step.name);
            let of = node.describe_log(log);
            let text = format!("backup {name} read back {of}, whose restore drill had failed");
            node.note(Topic::Verified { log, failed }, &text);
        } else {
            node.archive_state(|state| state.repeats_drills = true);
            archived.ask();
        }
        Ok(())
    }

    /// Checks that `state` and the catalogue have each split that this node has applied.
    fn check_splits(&self, state: &ArchivedState) -> Result<(), Setback> {
        let node = &self.uploader.node;
        let group = self.step.group;
        let splits = node.readers().splits(group).unwrap_or_default();
        let Some(child) = splits.all().last().map(|split| split.plan.child) else { return Ok(()) };
        if node.catalogue().group(child).is_none() {
            return Err(Setback::waiting(format_args!(
                "raft group {group} reports its split to the meta group"
            )));
        }
        if state.splits.contains_key(&child) { Ok(()) } else { Err(Setback::Split { child }) }
    }

    /// Checks that no removal has overtaken the backup of `state`, which the store has now.
    async fn check_kept(&self, state: &ArchivedState, term: Term) -> Result<(), Setback> {
        let node = &self.uploader.node;
        let lease @ (group, _) = (self.step.group, self.step.token);
        let index = node.read_index(group, ANSWER_MAX).await.map_err(Setback::waiting)?;
        node.wait_applied(group, index, ANSWER_MAX).await.map_err(Setback::waiting)?;
        if node.leader(group) != Some(node.identity().node) {
            return Err(Setback::waiting(format_args!("another node leads raft group {group}")));
        }

        self.check_splits(state)?;
        for log in state.logs.keys() {
            if self.name_of(*log).is_some()
                && self.uploader.is_overtaken(state, term, lease, *log, self.check()).await?
            {
                return Err(Setback::Overtaken { of: node.describe_log(*log) });
            }
        }
        Ok(())
    }

    /// The name of a log's channel. `None` if the backup leaves it out, or it is deleted.
    fn name_of(&self, log: LogId) -> Option<String> {
        let catalogue = self.uploader.node.catalogue();
        let channel = catalogue.channel_of(log.generation)?;
        (channel.is_live() && is_wanted(&catalogue, channel, &self.step.channels))
            .then(|| channel.name.clone())
    }

    async fn end_segments(&self, logs: &[&LogCheckpoint]) -> Result<(), Setback> {
        let node = &self.uploader.node;
        let group = self.step.group;
        if node.is_out_of_space(group) {
            return Err(Setback::waiting(format_args!(
                "the disks of raft group {group} are too full to end a segment"
            )));
        }

        let end = |log: &&LogCheckpoint| Command::Log {
            log: log.log,
            command: LogCommand::EndSegment { base: log.state.active_base },
        };
        let proposed: Vec<_> = logs.iter().map(|log| node.submit(group, end(log), ANSWER_MAX)).collect();
        for outcome in proposed {
            outcome.await.map_err(Setback::waiting)?;
        }
        Ok(())
    }

    /// Makes sure that the store has the records of a log from `at` to `end`. Moves `at` on with each segment.
    async fn save_log(
        &self,
        state: &ArchivedState,
        log: LogId,
        at: &watch::Sender<Offset>,
        end: Offset,
    ) -> Result<(), Setback> {
        self.check_splits(state)?;
        let node = &self.uploader.node;
        let check = self.check();
        let Some(channel) = self.name_of(log) else { return Ok(()) };
        let waiting = |what: &str| {
            Setback::waiting(format_args!("channel `{channel}`, partition {}: {what}", log.partition))
        };
        let (Some(reader), Some(start)) = (node.reader(log), node.log_start(log)) else {
            return Err(waiting("the log is not open"));
        };
        let reached = || start.max(*at.borrow());

        self.check_archived(state, &reader, reached(), at, end).await?;
        let sealed = if reached() < end { self.uploader.sealed(log).await? } else { Vec::new() };
        let first = sealed.partition_point(|base| *base <= reached()).saturating_sub(1);
        for base in sealed.into_iter().skip(first).take_while(|base| *base < end) {
            let secured = self.uploader.secure(log, base, check).await;
            let is_unfit = matches!(
                secured,
                Ok(None)
                    | Err(ReplicaError::Archive(
                        ArchiveError::Unfit { .. } | ArchiveError::Unreadable { .. }
                    ))
            );
            if is_unfit && let Some(text) = damage_before_start(node.readers(), &reader, base) {
                return Err(waiting(&text));
            }

            let Some(copied) = secured?.filter(|_| base <= reached()) else {
                // The repair needs a checkpoint of another node that is as new as the one here.
                if reader.file_damage().iter().any(|bad| bad.end > base && bad.start < end) {
                    return Err(waiting("a damaged segment waits for its repair"));
                }
                self.request_checkpoint();
                return Err(waiting("a segment is being sealed, compacted or removed"));
            };
            if copied.segment.end > reached() {
                at.send_replace(copied.segment.end);
                self.show(1, None);
            }
        }

        if reached() < end {
            // A segment is sealed once a checkpoint has synced it.
            return Err(self.needs_checkpoint());
        }
        // Retention may have removed records since the checkpoint, and the newest state must not show them as lost.
        let start = node.readers().archive_start(log).unwrap_or_default();
        Ok(self.uploader.archive.record_start(log, start, &[]).await?)
    }

    /// Checks the records between `from` and `end` that only the archive has. Moves `at` on with each segment.
    async fn check_archived(
        &self,
        state: &ArchivedState,
        reader: &LogReader,
        mut from: Offset,
        at: &watch::Sender<Offset>,
        end: Offset,
    ) -> Result<(), Setback> {
        let log = reader.log();
        let local = reader.start();
        if from >= local.min(end) {
            return Ok(());
        }

        let chain = reader.chain_at(local).map_err(Setback::waiting)?;
        let archive = &self.uploader.archive;
        let all = archive.all_segments(log).await?;
        let history = state.history(archive, all, from, Some((local, chain))).await?;
        let first = history.partition_point(|segment| segment.end <= from);
        let mut segments = history.into_iter().skip(first);

        while from < local.min(end) {
            let next = segments.next();
            let Some(segment) = next.filter(|segment| segment.base <= from) else {
                return Err(self.lost(log, from..next.map_or(local, |next| next.base), "no manifest"));
            };
            match self.uploader.verify(segment, self.check()).await {
                Err(ReplicaError::Archive(loss)) if loss.is_loss() => {
                    return Err(self.lost(log, from..segment.end, loss));
                }
                verified => drop(verified?),
            }

            from = segment.end;
            at.send_replace(from);
            self.show(1, None);
        }
        Ok(())
    }

    /// The failure of a backup that cannot read records. It also asks for a drill, so that the health shows the loss.
    fn lost(&self, log: LogId, lost: Range<Offset>, why: impl Display) -> Setback {
        let node = &self.uploader.node;
        let is_kept = node.log_start(log).is_some_and(|start| start <= lost.start);
        let Some(channel) = self.name_of(log).filter(|_| is_kept) else {
            return Setback::waiting(format_args!("retention is removing records of {log:#}"));
        };

        node.doubt_archive(log, lost.start);
        Setback::Lost { channel, log, lost, why: why.to_string() }
    }

    const fn check(&self) -> CheckDepth {
        if self.step.reads_back { CheckDepth::Contents } else { CheckDepth::Lengths }
    }

    async fn complete(&self, catalogue: &Checkpoint) -> Result<BackupProgress, Setback> {
        let _only = self.completing.lock().await;
        let backup = self
            .retry(|| async {
                let archive = self.uploader.archive.clone();
                let name = self.name.clone();
                let step = self.step.clone();
                let catalogue = catalogue.clone();
                let now = self.uploader.node.append_time();
                let keep_ms = self.keep_ms;
                self.uploader
                    .blocking(
                        async move { Ok(complete(&archive, &name, &step, &catalogue, now, keep_ms).await) },
                    )
                    .await?
            })
            .await?;

        let mut channels = BTreeMap::new();
        for BackupLog { channel, log, end, .. } in backup.logs {
            channels.entry((channel, log.generation)).or_insert_with(Vec::new).push(end);
        }

        let channels =
            channels.into_iter().map(|((name, generation), ends)| (name, generation, ends)).collect();
        Ok(BackupProgress::Complete { channels })
    }
}

/// Stores a checkpoint in the backup, and as the newest one of its group. So the newest state in the archive
/// stays at least as new, if somebody deletes the backup.
async fn store_twice(
    archive: &Archive,
    name: &BackupName,
    checkpoint: &Checkpoint,
) -> Result<(), ArchiveError> {
    let group = checkpoint.group;
    let at = checkpoint.applied;
    let bytes = checkpoint.encode();
    archive.store_checkpoint(None, group, at, bytes.clone()).await?;
    archive.store_checkpoint(Some(name), group, at, bytes).await
}

/// The manifest, if an earlier request with this token has completed the backup.
async fn own_backup(archive: &Archive, name: &BackupName, token: u64) -> Result<Option<Backup>, Setback> {
    let taken = || Setback::Name { name: name.to_string(), why: "there is one with this name" };
    match archive.backup(name).await {
        Ok(Some(other)) if other.token != token => Err(taken()),
        Err(error) if error.is_loss() => Err(taken()),
        found => Ok(found?),
    }
}

/// Refuses a `wanted` channel with a partition that no group could save. It would look empty in the backup.
fn check_replicas_left(state: &ArchivedState, wanted: &[String]) -> Result<(), Setback> {
    let is_abandoned = |group| state.catalogue.as_ref().is_some_and(|known| known.is_group_abandoned(group));
    for channel in state.wanted_channels(wanted) {
        if let Some((log, _)) = channel.logs().find(|(_, group)| is_abandoned(*group)) {
            return Err(Setback::Abandoned { channel: channel.name.clone(), log });
        }
    }
    Ok(())
}

/// Refuses a log that had left its parent, if no child is saved with it. It would look empty in the backup.
fn check_children(state: &ArchivedState, logs: &[BackupLog]) -> Result<(), Setback> {
    let mut unsaved = logs.iter().filter(|saved| !state.logs.contains_key(&saved.log));
    let moved = unsaved
        .find_map(|saved| state.splits.values().rfind(|(_, split)| split.plan.logs.contains(&saved.log)));
    moved.map_or(Ok(()), |(_, split)| Err(Setback::Split { child: split.plan.child }))
}

/// Checks the parts of all groups against the store, and stores the catalogue and the manifest.
async fn complete(
    archive: &Archive,
    name: &BackupName,
    step: &BackupStep,
    catalogue: &Checkpoint,
    created: TimestampMs,
    keep_ms: Option<u64>,
) -> Result<Backup, Setback> {
    if let Some(backup) = own_backup(archive, name, step.token).await? {
        return Ok(backup);
    }

    let mut state = ArchivedState::default();
    let at = catalogue.applied;
    state.add_decoded(GroupId::META, catalogue.clone())?;
    check_replicas_left(&state, &step.channels)?;

    let listed = archive.checkpoints_of(name).await?;
    for (group, term, index) in step.saved.iter().copied() {
        let saved =
            listed.iter().filter(|stored| (stored.group, stored.at()) == (group, EntryId { index, term }));
        let found = archive.newest_whole(&saved.cloned().collect::<Vec<_>>()).await?.whole;
        let (_, bytes) = found
            .ok_or_else(|| Setback::Vanished { what: format!("the checkpoint of raft group {group}") })?;
        state.add(group, &bytes)?;
    }

    let mut stored = archive.stored_logs().await?;
    let logs = state.backup_logs(archive, &stored, &step.channels).await?;
    check_children(&state, &logs)?;
    for BackupLog { channel, log, end, segment_end, .. } in &logs {
        let stored = stored.remove(log).unwrap_or_default().for_backup();
        let start = state.extent(*log).unwrap_or_default().log_start;
        let present = state.history(archive, stored.segments.clone(), start, Some(*segment_end)).await?;
        let absent = stored.absent(start..*end, present.iter().map(|segment| segment.base..segment.end));
        if let Some(Range { start, end }) = absent.lost.first() {
            let what =
                format!("the records {start}..{end} of channel `{channel}`, partition {}", log.partition);
            return Err(Setback::Vanished { what });
        }
    }

    let saved: BTreeSet<_> = logs.iter().map(|log| log.log.generation).chain([PASSWORDS]).collect();
    let mut keys = state.catalogue.as_ref().map(keys_in).unwrap_or_default();
    keys.retain(|(generation, _)| saved.contains(generation));
    archive.isolating().store_keys(&keys).await?;

    let checkpoints =
        std::iter::once((GroupId::META, at.term, at.index)).chain(step.saved.iter().copied()).collect();
    let backup = Backup {
        created,
        keep_ms,
        token: step.token,
        is_partial: !step.channels.is_empty(),
        checkpoints,
        logs,
    };

    store_twice(archive, name, catalogue).await?;
    archive.store_backup(name, &backup).await?;
    Ok(backup)
}

/// What an operator can do if the segment at `base` is damaged before the log start. No read fails then, so the health check
/// does not report it.
fn damage_before_start(readers: &LogReaders, reader: &LogReader, base: Offset) -> Option<String> {
    let log = reader.log();
    let start = reader.start();
    let end = reader.segment_end(base);
    let is_damaged = reader.file_damage().iter().any(|bad| base < bad.end && bad.end <= start);
    // A trim may have just removed the segment, and not yet its damage.
    if !is_damaged || end <= start {
        return None;
    }

    let repair = "its oldest segment is damaged before the log start, and the archive takes only whole segments. If no other replica \
                  repairs it, stop the node and try `tidelog segment repair --apply DATA_DIR`, with `--from COPY` if you have an intact copy";
    // A trim would also delete older records that only the archive has.
    if readers.archive_start(log) != Some(start) {
        return Some(repair.to_owned());
    }

    // Nobody can save the records of an open transaction yet, and it may still commit.
    if reader.stable_end() < end {
        return Some(format!("{repair}. Otherwise repeat the backup when the open transaction has ended"));
    }

    // A mirrored log refuses a trim, and follows those of its source.
    let deletion = if readers.mode(log) == Some(LogMode::Mirrored) {
        "wait until the source deletes them".to_owned()
    } else {
        format!("delete them: `tidelog channel trim CHANNEL --partition {} --to {end}`", log.partition)
    };
    Some(format!("{repair}. Otherwise save the records {start}..{end}, and then {deletion}"))
}
