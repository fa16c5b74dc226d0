//! The state of a cluster, as the checkpoints in its archive describe it. A backup and a restore read it in
//! the same way.
//!
//! The raft groups take their checkpoints at different moments, so the checkpoints can disagree. A checkpoint
//! of a data group (a raft group with logs) may have logs that the catalogue (the cluster's metadata) does
//! not know yet, and the catalogue may have logs that no checkpoint has.
//!
//! A restored consumer must not be ahead of the results that it has written. So a backup has two checkpoints
//! of each data group. The positions of readers (cursors, offsets of consumer groups, work queues) come from
//! the earlier checkpoint, and the logs from the later checkpoint.
//!
//! A split moves logs to a new raft group, which continues the raft indexes of the old raft group. So if the
//! checkpoints of several raft groups have a log, the checkpoint with the highest index counts.
//!
//! Not here: writing the checkpoints (`tidelog_node::maintenance`), and the objects (`tidelog-archive`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidelog_archive::{Archive, ArchiveError, ArchivedSegment, BackupLog, Inclusion, Manifest, StoredLog};
use tidelog_engine::replica::{Checkpoint, LogCheckpoint, LogState};
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{Chain, GroupId, LeaderEpoch, LogId, Offset, RaftIndex};

use crate::audit::is_audit_log;
use crate::channels::Channel;
use crate::checkpoint::data::Positions;
use crate::machine::catalogue::Catalogue;
use crate::splits::{Split, split_checkpoint, splits_in};

/// Folder of the data directory for pieces of archived segments.
pub const ARCHIVE_CACHE: &str = "cache";

/// A checkpoint has its digest, but this version cannot read it.
#[derive(Clone, Debug, thiserror::Error, Coded)]
#[error(
    "E1258 the archived checkpoint of raft group {group} cannot be read: {why}; nothing was changed: use the release \
     that wrote it"
)]
pub struct UnknownCheckpoint {
    group: GroupId,
    why: String,
}

/// The contents of the checkpoints of all raft groups.
#[derive(Debug, Default)]
pub struct ArchivedState {
    /// `None` without a checkpoint of the meta group.
    pub catalogue: Option<Catalogue>,
    /// Cursors and consumer groups, of each data group.
    pub positions: Vec<Positions>,
    /// The index of each data group in `positions`.
    groups: BTreeMap<GroupId, usize>,
    /// The logs in the checkpoints of the data groups.
    pub logs: BTreeMap<LogId, Extent>,
    /// For the same logs: the last entry and the raft group of the checkpoint that counts.
    owners: BTreeMap<LogId, (RaftIndex, GroupId)>,
    /// The splits in the checkpoints of the data groups, by child, each with its parent.
    pub splits: BTreeMap<GroupId, (GroupId, Split)>,
    /// The ends of the logs of recently deleted channels.
    pub closed_ends: BTreeMap<LogId, Offset>,
    /// The leader epochs of each log with their first offsets. The last one is that of the checkpoint, at the end.
    epochs: BTreeMap<LogId, Vec<(LeaderEpoch, Offset)>>,
}

/// The offsets of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// The first offset that neither retention nor a trim has removed.
    pub start: Offset,
    /// The log start. It is above `start` if full disks have left a gap in the archive.
    pub log_start: Offset,
    /// Next offset after the last record.
    pub end: Offset,
    /// Chain at `end`.
    pub chain: Chain,
}

impl Extent {
    fn of(log: LogId, state: &LogState, positions: Option<&Positions>) -> Self {
        let marks = positions.and_then(|positions| positions.marks.get(&log));
        let log_start = marks.and_then(|marks| marks.archived_from).unwrap_or(state.start);
        let start = marks.and_then(|marks| marks.before_gap).unwrap_or(log_start);
        Self { start, log_start, end: state.end, chain: state.chain }
    }
}

impl ArchivedState {
    /// Adds a checkpoint of a group. A second checkpoint of a data group must not be older than the first. It
    /// updates the logs, but not the positions of readers.
    ///
    /// # Errors
    /// [`UnknownCheckpoint`]: nothing was added.
    pub fn add(&mut self, group: GroupId, checkpoint: &Bytes) -> Result<(), UnknownCheckpoint> {
        let unknown = |why: String| UnknownCheckpoint { group, why };
        self.add_decoded(group, Checkpoint::decode(checkpoint).map_err(|fault| unknown(fault.to_string()))?)
    }

    /// As [`ArchivedState::add`].
    ///
    /// # Errors
    /// [`UnknownCheckpoint`].
    pub fn add_decoded(&mut self, group: GroupId, checkpoint: Checkpoint) -> Result<(), UnknownCheckpoint> {
        let unknown = |why: String| UnknownCheckpoint { group, why };
        let splits = splits_in(&checkpoint).into_iter().filter(|split| split.plan.child > group);
        self.splits.extend(splits.map(|split| (split.plan.child, (group, split))));

        let Checkpoint { mut logs, state, applied, .. } = checkpoint;
        if group == GroupId::META {
            self.catalogue = Some(Catalogue::decode(&state).map_err(|fault| unknown(fault.to_string()))?);
            return Ok(());
        }

        let positions = Positions::decode(&state).map_err(|fault| unknown(fault.to_string()))?;
        let own = (applied.index, group);
        let mut outdated = BTreeSet::new();
        logs.retain(|log| {
            let owner = self.owners.entry(log.log).or_insert(own);
            if owner.1 != group {
                outdated.insert(own.min(*owner).1);
            }
            *owner = own.max(*owner);
            owner.1 == group
        });
        self.logs.extend(logs.iter().map(|log| (log.log, Extent::of(log.log, &log.state, Some(&positions)))));
        self.closed_ends.extend(&positions.closed_ends);

        let copies = positions
            .marks
            .iter()
            .filter(|(_, marks)| marks.mirror.is_copy && marks.mirror.cutover.is_none());
        let copies: BTreeSet<LogId> = copies.map(|(log, _)| *log).collect();
        match self.groups.get(&group).and_then(|index| self.positions.get_mut(*index)) {
            Some(first) => first.advance_logs(positions),
            None => self.add_first(group, positions),
        }

        for group in outdated {
            if let Some(positions) = self.groups.get(&group).and_then(|index| self.positions.get_mut(*index))
            {
                positions.retain_logs(|log| self.owners.get(&log).is_some_and(|(_, owner)| *owner == group));
            }
        }

        let term = i32::try_from(applied.term.get()).unwrap_or(i32::MAX);
        for LogCheckpoint { log, config, mut state, .. } in logs {
            // A mirror continues with the epochs of its source, which are below those of this raft group.
            let next = if copies.contains(&log) {
                state.epochs.last().map_or(LeaderEpoch::ZERO, |(last, _)| *last)
            } else {
                LeaderEpoch(config.epoch_base.saturating_add(term))
            };
            state.epochs.push((next, state.end));
            self.epochs.insert(log, state.epochs);
        }
        Ok(())
    }

    /// In place of a checkpoint of the child `group`, adds its logs from the checkpoint of an ancestor that still had them.
    ///
    /// # Errors
    /// [`UnknownCheckpoint`].
    pub fn add_from_ancestor(&mut self, group: GroupId, checkpoint: &Bytes) -> Result<(), UnknownCheckpoint> {
        let unknown = |why: String| UnknownCheckpoint { group, why };
        let Some((_, split)) = self.splits.get(&group) else { return Ok(()) };
        let mut ancestor = Checkpoint::decode(checkpoint).map_err(|fault| unknown(fault.to_string()))?;
        let child = split_checkpoint(&mut ancestor, split).map_err(|fault| unknown(fault.to_string()))?;
        self.add_decoded(group, child)
    }

    /// Notes that a checkpoint of a raft group is lost. If it was the first one, the group has no readers.
    pub fn add_lost(&mut self, group: GroupId) {
        if group != GroupId::META && !self.groups.contains_key(&group) {
            self.add_first(group, Positions::default());
        }
    }

    fn add_first(&mut self, group: GroupId, positions: Positions) {
        self.groups.insert(group, self.positions.len());
        self.positions.push(positions);
    }

    /// The channels that nobody has deleted.
    pub fn channels(&self) -> impl Iterator<Item = &Channel> {
        self.catalogue.iter().flat_map(Catalogue::channels).filter(|channel| channel.is_live())
    }

    /// The channels of a backup for which [`is_wanted`] holds.
    pub fn wanted_channels<'a>(&'a self, wanted: &'a [String]) -> impl Iterator<Item = &'a Channel> {
        self.channels().filter(move |channel| {
            self.catalogue.as_ref().is_some_and(|catalogue| is_wanted(catalogue, channel, wanted))
        })
    }

    /// The offsets of a log. If only the catalogue knows it, it has no records yet.
    #[must_use]
    pub fn extent(&self, log: LogId) -> Option<Extent> {
        let channel = self.catalogue.as_ref().and_then(|catalogue| catalogue.channel_of(log.generation));
        let begin = || Some(Extent::of(log, &channel?.begin(log.partition), None));
        self.logs.get(&log).copied().or_else(begin)
    }

    /// The last raft group that is known to have had a log. The child of a split has a higher id than its
    /// parent.
    #[must_use]
    pub fn group_of(&self, log: LogId) -> Option<GroupId> {
        let channel = self.catalogue.as_ref().and_then(|catalogue| catalogue.channel_of(log.generation));
        let listed =
            channel.filter(|channel| channel.is_live()).and_then(|channel| channel.group(log.partition));
        let child = || {
            let mut splits = self.splits.iter();
            splits.rfind(|(_, (_, split))| split.plan.logs.contains(&log)).map(|(child, _)| *child)
        };
        listed.max(self.owners.get(&log).map(|(_, owner)| *owner).or_else(child))
    }

    /// The archived segments of a log that belong to this state, in order and perhaps with gaps. They lead to the
    /// offset and chain `end` of a backup, or else to the newest record. The caller needs no record below `start`.
    ///
    /// An unsafe recovery leaves the segments that it has discarded in the archive. So a backup, its listing and a
    /// restore all choose their segments here.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn history(
        &self,
        archive: &Archive,
        segments: Vec<ArchivedSegment>,
        start: Offset,
        end: Option<(Offset, Chain)>,
    ) -> Result<Vec<ArchivedSegment>, ArchiveError> {
        let known = segments.first().and_then(|first| self.logs.get(&first.log));
        let judge = |manifest: Option<&Manifest>| match manifest {
            Some(manifest) if self.contradicts(manifest, end.is_some()) => Inclusion::Skip,
            Some(manifest) if self.proves(manifest) => Inclusion::Proven,
            Some(_) | None => Inclusion::Take,
        };
        archive.history(segments, start, end, known.map(|known| (known.end, known.chain)), judge).await
    }

    /// Whether the checkpoint ends behind a segment, and has its leader epoch at its last offset.
    fn proves(&self, Manifest { segment, last_epoch, .. }: &Manifest) -> bool {
        let Some(epochs) = self.epochs.get(&segment.log) else { return false };
        let ends_behind = epochs.last().is_some_and(|(_, end)| segment.end < *end);
        let own = epochs.iter().rfind(|(_, from)| *from < segment.end).map(|(epoch, _)| epoch);
        ends_behind && *last_epoch > LeaderEpoch::ZERO && own == Some(last_epoch)
    }

    /// Whether the log had a higher leader epoch at the last offset of a segment. For a backup, an epoch that began
    /// after it contradicts, too.
    fn contradicts(&self, Manifest { segment, last_epoch, .. }: &Manifest, is_backup: bool) -> bool {
        let Some(epochs) = self.epochs.get(&segment.log).filter(|_| *last_epoch > LeaderEpoch::ZERO) else {
            return false;
        };
        let is_older = epochs.iter().any(|(epoch, from)| *from < segment.end && epoch > last_epoch);
        is_older
            || is_backup
                && epochs.last().is_some_and(|(epoch, end)| segment.end <= *end && last_epoch > epoch)
    }

    /// Leaves out the segments that reach beyond the `end` of a backup in a discarded history. Their names do not show
    /// the chain at `end`.
    async fn without_discarded(
        &self,
        archive: &Archive,
        segments: Vec<ArchivedSegment>,
        end: Offset,
    ) -> Result<Vec<ArchivedSegment>, ArchiveError> {
        let mut kept = Vec::new();
        for segment in segments {
            let is_discarded = segment.end > end
                && match archive.manifest(&segment).await {
                    Err(error) if error.is_loss() => false,
                    manifest => self.contradicts(&manifest?, true),
                };
            kept.extend((!is_discarded).then_some(segment));
        }
        Ok(kept)
    }

    /// The logs of a backup of this state, with the channels `wanted`, or with all if that is empty.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn backup_logs(
        &self,
        archive: &Archive,
        stored: &BTreeMap<LogId, StoredLog>,
        wanted: &[String],
    ) -> Result<Vec<BackupLog>, ArchiveError> {
        let channels: Vec<&Channel> = self.wanted_channels(wanted).collect();
        let mut logs = Vec::new();
        for channel in channels {
            for log in channel.logs().map(|(log, _)| log).collect::<Vec<_>>() {
                let Extent { start, end, chain, .. } = self.extent(log).unwrap_or_default();
                let mut last = stored.get(&log).map(|stored| stored.segments.clone()).unwrap_or_default();
                last.retain(|segment| segment.base < end && segment.end >= end);
                last.retain(|segment| segment.end > end || segment.chain_end == chain);
                let last = self.without_discarded(archive, last, end).await?;
                let segment_end = archive.newest_end(&last).await?.unwrap_or((end, chain));
                logs.push(BackupLog { channel: channel.name.clone(), log, start, end, chain, segment_end });
            }
        }
        Ok(logs)
    }
}

/// Whether a backup of the channels `wanted` includes `channel`. An empty list stands for all channels,
/// except for an audit log that has lost a raft group. That loss must not prevent the backup of the other
/// channels.
#[must_use]
pub fn is_wanted(catalogue: &Catalogue, channel: &Channel, wanted: &[String]) -> bool {
    if !wanted.is_empty() {
        return wanted.contains(&channel.name);
    }

    let is_abandoned = || channel.groups.iter().any(|group| catalogue.is_group_abandoned(*group));
    !(is_audit_log(channel.generation) && is_abandoned())
}
