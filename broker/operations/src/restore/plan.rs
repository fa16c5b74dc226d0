//! Chooses the channels of a restore, and the segments of each log.
//!
//! A backup lists its logs. The newest state of an archive has no such list, and its catalogue (the saved list
//! of channels) may be older than the segments and the other checkpoints. No log may be overlooked, so a
//! restore of everything names each channel with archived records that it does not restore. A channel that is
//! newer than the catalogue is named as missing. A deleted channel and the audit log are named as left out.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use tidelog_archive::{ArchivedSegment, BackupLog, PieceBytes, StoredLog};
use tidelog_state::archived::Extent;
use tidelog_state::audit::is_audit_log;
use tidelog_wire::ids::{Chain, Generation, LogId, Offset, Partition};

use super::RestoreLimit;
use super::coverage::Tail;
use super::report::RestoreReport;
use super::source::Source;
use super::transactions::CheckpointTransactions;
use crate::copy::{SourceKeys, Template};
use crate::error::{OperationError, Result};

/// The channels that the operator wants. The default is all that the cluster had.
#[derive(Debug, Default)]
pub struct ChannelSelection {
    /// Only these, also if they were deleted.
    pub channels: Vec<String>,
    /// Only the one with this generation.
    pub generation: Option<Generation>,
    /// Another name for the one channel.
    pub new_name: Option<String>,
}

/// A channel in the archive.
pub(super) struct SavedChannel {
    pub(super) template: Template,
    pub(super) generation: Generation,
    /// Set by [`Source::find_keys`], if the cluster encrypts.
    pub(super) keys: Option<Arc<SourceKeys>>,
    /// By partition.
    pub(super) logs: Vec<SavedLog>,
}

/// A log in the archive.
pub(super) struct SavedLog {
    pub(super) log: LogId,
    /// One history, in order. It may have gaps.
    pub(super) segments: Vec<ArchivedSegment>,
    /// The log has never had a record below this offset.
    pub(super) first_ever: Offset,
    /// The first offset to restore.
    pub(super) start: Offset,
    /// The end and its chain in the backup, or in the newest checkpoint.
    pub(super) known: Option<(Offset, Chain)>,
    /// Whether the records behind `known` are left out, because they are newer than the backup.
    pub(super) ends_at_known: bool,
    /// Where the log ended when its channel was deleted.
    pub(super) closed_at: Option<Offset>,
    pub(super) tail: Tail,
    pub(super) stored: StoredLog,
    pub(super) recorded: CheckpointTransactions,
}

/// A channel that the archive has a trace of.
#[derive(Default)]
struct ChannelTrace {
    name: Option<String>,
    partitions: u32,
    is_live: bool,
    has_segments: bool,
}

impl ChannelSelection {
    pub(super) const fn is_all(&self) -> bool {
        self.channels.is_empty() && self.generation.is_none()
    }
}

impl SavedLog {
    /// The first offset of the copy, and the chain before it. Without a segment, the log continues at its end.
    pub(super) fn begin(&self) -> (Offset, Chain) {
        let first = self.segments.first().map(|first| (first.base, first.chain_start));
        first.or(self.known).unwrap_or((self.start, Chain::ZERO))
    }

    /// The offsets below the start that `until` may want.
    pub(super) fn removed_before(&self, until: RestoreLimit) -> Option<Range<Offset>> {
        let end = if let RestoreLimit::Offset(offset) = until { offset.min(self.start) } else { self.start };
        Some(self.first_ever..end).filter(|removed| !removed.is_empty())
    }

    /// The offset after the last record that is known to belong to the log.
    pub(super) fn end(&self) -> Offset {
        let last = self.segments.last().filter(|_| !self.ends_at_known).map(|last| last.end);
        last.max(self.known.map(|(end, _)| end)).max(self.closed_at).unwrap_or(self.start)
    }
}

impl Source {
    /// The channels to restore. Notes in `restored` which archived records are not among them. `existing` has
    /// the channels of the archive's cluster, if that still runs.
    pub(super) async fn plan(
        &self,
        wanted: &ChannelSelection,
        until: Option<RestoreLimit>,
        existing: Option<&BTreeSet<Generation>>,
        restored: &mut RestoreReport,
    ) -> Result<Vec<SavedChannel>> {
        let pieces =
            if self.backup.is_some() { PieceBytes::new() } else { self.archive.piece_bytes(None).await? };
        let found = self.found(&pieces);
        let in_backup: BTreeMap<LogId, &BackupLog> =
            self.backup.iter().flat_map(|backup| &backup.logs).map(|log| (log.log, log)).collect();
        let chosen = choose(&found, wanted)?;

        // Then a channel that the catalogue does not know may be the successor of a wanted one.
        let is_outdated = wanted.generation.is_none()
            && self.state.closed_ends.keys().any(|log| chosen.contains(&log.generation));
        let mut channels = Vec::new();
        for (generation, channel) in &found {
            let name =
                wanted.new_name.as_ref().or(channel.name.as_ref()).filter(|_| chosen.contains(generation));
            let Some(name) = name else {
                self.note_other(*generation, channel, wanted.is_all(), is_outdated, restored);
                continue;
            };
            let mut logs = Vec::new();

            for partition in (0..channel.partitions).map(Partition) {
                let log = LogId { generation: *generation, partition };
                let saved = match in_backup.get(&log) {
                    Some(in_backup) => self.of_backup(in_backup).await?,
                    None => self.newest(log, channel.is_live).await?,
                };
                if self.backup.is_none() && until.is_none() {
                    note_unused(name, &saved, &pieces, restored);
                }
                logs.push(saved);
            }

            let is_minted = self.state.catalogue.as_ref().is_some_and(|known| known.was_minted(*generation));
            // No list of channels has the audit log.
            let is_gone = existing.is_some_and(|all| !all.contains(generation)) && !is_audit_log(*generation);
            let is_deleted = is_minted && !channel.is_live || is_gone;
            let has_end = match is_deleted {
                true => shows_end(&logs),
                false => {
                    channel.is_live || logs.iter().any(|log| log.known.is_some() || log.closed_at.is_some())
                }
            };

            if self.backup.is_none() && !has_end {
                restored.missing.push(format!("channel `{name}`: the archive does not know where it ended"));
            }

            if is_deleted {
                let former = channel.name.as_ref().unwrap_or(name);
                restored.deleted.push(format!("`{former}` of generation {generation}"));
            }

            let mut template = Template::new(name.clone(), self.state.catalogue.as_ref(), *generation);
            template.is_mirrored = super::mirrors::link(&self.state, *generation, name).is_some();
            channels.push(SavedChannel { template, generation: *generation, keys: None, logs });
        }
        Ok(channels)
    }

    /// The channels of the backup, or all that a checkpoint or an object shows.
    fn found(&self, pieces: &PieceBytes) -> BTreeMap<Generation, ChannelTrace> {
        let mut found: BTreeMap<Generation, ChannelTrace> = BTreeMap::new();
        let mut add = |log: LogId, name: Option<&str>, is_live: bool| {
            let channel = found.entry(log.generation).or_default();
            channel.partitions = channel.partitions.max(log.partition.get().saturating_add(1));
            channel.name = channel.name.take().or_else(|| name.map(str::to_owned));
            channel.is_live |= is_live;
            channel.has_segments |= self.stored.get(&log).is_some_and(|stored| !stored.segments.is_empty());
        };

        if let Some(backup) = &self.backup {
            backup.logs.iter().for_each(|log| add(log.log, Some(&log.channel), true));
            return found;
        }

        for channel in self.state.channels() {
            channel.logs().for_each(|(log, _)| add(log, Some(&channel.name), true));
        }

        let logs = self.stored.keys().chain(self.state.logs.keys()).chain(pieces.keys().map(|(log, ..)| log));
        for log in logs.chain(self.state.closed_ends.keys()) {
            let name = self.state.catalogue.as_ref().and_then(|catalogue| catalogue.name_of(log.generation));
            add(*log, name, false);
        }
        found
    }

    /// Names a channel that is not restored, unless the operator has left it out.
    fn note_other(
        &self,
        generation: Generation,
        channel: &ChannelTrace,
        is_all: bool,
        is_outdated: bool,
        restored: &mut RestoreReport,
    ) {
        let is_known = self.backup.is_some()
            || self.state.catalogue.as_ref().is_some_and(|catalogue| catalogue.was_minted(generation));
        let how = format!("--generation {generation} --as NAME restores its archived records");
        if is_audit_log(generation) {
            let note = format!("the audit log, because each cluster has its own: {how}");
            restored.left_out.extend((is_all && channel.has_segments).then_some(note));
        } else if !is_known && (is_all || is_outdated) {
            restored
                .missing
                .push(format!("a channel that is newer than the archived list of channels: {how}"));
        } else if is_all && channel.has_segments {
            let name = channel.name.as_deref().unwrap_or("?");
            restored.left_out.push(format!("the deleted channel `{name}`: {how}"));
        }
    }

    async fn of_backup(&self, saved: &BackupLog) -> Result<SavedLog> {
        let BackupLog { log, start, end, chain, segment_end, .. } = *saved;
        let stored = self.stored.get(&log).cloned().unwrap_or_default().for_backup();
        let mut segments =
            self.state.history(&self.archive, stored.segments.clone(), start, Some(segment_end)).await?;
        segments.retain(|segment| segment.end > start && segment.base < end && start < end);
        Ok(SavedLog {
            log,
            segments,
            first_ever: self.first_ever(log),
            start,
            known: Some((end, chain)),
            ends_at_known: true,
            closed_at: None,
            tail: Tail::default(),
            stored,
            recorded: self.recorded(log),
        })
    }

    async fn newest(&self, log: LogId, is_live: bool) -> Result<SavedLog> {
        let mut stored = self.stored.get(&log).cloned().unwrap_or_default();
        let extent = self.state.extent(log);
        let closed_at = self.state.closed_ends.get(&log).copied();
        let needed = stored.start().max(extent.unwrap_or_default().start);
        let mut segments = self.state.history(&self.archive, stored.segments.clone(), needed, None).await?;

        // A recorded start beyond the end may be that of a discarded history.
        let end = segments.last().map(|last| last.end).max(extent.map(|extent| extent.end)).max(closed_at);
        stored.starts.retain(|start| end.is_none_or(|end| *start <= end));

        // No checkpoint has a closed log. A catalogue from before the deletion has only its first offset.
        let start = match extent {
            Some(extent) if closed_at.is_none() => extent.start,
            Some(_) | None => stored.start().max(extent.unwrap_or_default().start),
        };
        let known = extent.filter(|extent| extent.end >= start).map(|Extent { end, chain, .. }| (end, chain));

        // Older segments are there only for backups, and have gaps between them.
        segments.retain(|segment| segment.end > start.max(stored.start()));
        let recorded = self.recorded(log);
        let first_ever = self.first_ever(log);
        Ok(SavedLog {
            log,
            segments,
            first_ever,
            start,
            known,
            ends_at_known: false,
            closed_at,
            tail: self.tail(log, is_live),
            stored,
            recorded,
        })
    }

    fn first_ever(&self, log: LogId) -> Offset {
        self.state.catalogue.as_ref().and_then(|catalogue| catalogue.first_ever(log)).unwrap_or_default()
    }

    fn recorded(&self, log: LogId) -> CheckpointTransactions {
        let transactions = self.state.positions.iter().find_map(|group| group.in_logs.get(&log));
        CheckpointTransactions {
            end: self.state.logs.get(&log).map_or(Offset::ZERO, |extent| extent.end),
            transactions: transactions.cloned().unwrap_or_default(),
            is_used: self.has_transactions(),
        }
    }
}

/// Whether the archive shows where the `logs` of a deleted channel ended. A checkpoint in which one of them is
/// still open is older than the deletion.
fn shows_end(logs: &[SavedLog]) -> bool {
    logs.iter().any(|log| log.closed_at.is_some())
        && logs.iter().all(|log| log.closed_at.is_some() || log.known.is_none() && log.segments.is_empty())
}

/// The generations that the operator wants.
fn choose(
    found: &BTreeMap<Generation, ChannelTrace>,
    wanted: &ChannelSelection,
) -> Result<BTreeSet<Generation>> {
    if wanted.is_all() {
        return Ok(found
            .iter()
            .filter(|(generation, channel)| channel.is_live && !is_audit_log(**generation))
            .map(|(generation, _)| *generation)
            .collect());
    }
    if let Some(generation) = wanted.generation.filter(|_| wanted.channels.is_empty()) {
        let has_name =
            found.get(&generation).is_some_and(|channel| channel.name.is_some() || wanted.new_name.is_some());
        let unknown = || OperationError::NotArchived { channel: format!("of generation {generation}") };
        return has_name.then(|| [generation].into()).ok_or_else(unknown);
    }

    let one = |name: &String| {
        let named = found.iter().filter(|(generation, channel)| {
            channel.name.as_ref() == Some(name)
                && (channel.is_live || channel.has_segments)
                && wanted.generation.is_none_or(|wanted| wanted == **generation)
        });
        match named.map(|(generation, _)| *generation).collect::<Vec<_>>().as_slice() {
            [] => Err(OperationError::NotArchived { channel: format!("`{name}`") }),
            [only] => Ok(*only),
            several => {
                let generations: Vec<String> = several.iter().map(ToString::to_string).collect();
                Err(OperationError::SeveralArchived {
                    channel: name.clone(),
                    generations: generations.join(", "),
                })
            }
        }
    };
    wanted.channels.iter().map(one).collect()
}

/// Names the archived records of a log that are not in its chosen history.
fn note_unused(channel: &str, saved: &SavedLog, pieces: &PieceBytes, restored: &mut RestoreReport) {
    let log = saved.log;
    let place = format!("channel `{channel}`, partition {}", saved.log.partition);
    let others = saved.stored.segments.iter().filter(|other| {
        other.end > saved.start.max(saved.stored.start()) && saved.segments.binary_search(other).is_err()
    });
    restored.left_out.extend(others.map(|ArchivedSegment { base, end, .. }| {
        format!(
            "{place}: a segment {base}..{end} of a history that an unsafe recovery has ended, or of a replica that \
             divided the same records differently"
        )
    }));

    let has_manifest = |base, chain| {
        saved.stored.segments.iter().any(|segment| (segment.base, segment.chain_end) == (base, chain))
    };
    let mut newer = pieces.range((log, saved.end(), Chain::ZERO)..).take_while(|((of, ..), _)| *of == log);
    if let Some(((_, base, _), _)) = newer.find(|((_, base, chain), _)| !has_manifest(*base, *chain)) {
        restored
            .missing
            .push(format!("{place}: the records from {base} on; their segment has pieces, but no manifest"));
    }
}
