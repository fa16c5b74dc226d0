//! Retention sees only the segments on the nodes, but the oldest records of a log may be only in the archive.
//! This step removes such records once the settings of their channel no longer keep them.
//!
//! As long as all records of a log are on the nodes, retention decides by their segments
//! (`crate::maintenance::retention`). Here the same limits count for the archived segments below the local
//! segments, the oldest first. The proposal names an offset, so the log start rises on all replicas.
//!
//! Whatever has raised the log start, the leader records the new start in the archive. Then `super::sweeping`
//! removes the objects below that start.
//!
//! After an unsafe recovery, the archive may have two histories of a log. The limits count only the history
//! that continues, without a gap, in the records on the nodes. They also count the archived segments below
//! the first readable offset, which a gap separates from that history.

use tidelog_archive::ArchivedSegment;
use tidelog_state::channels::settings::Setting;
use tidelog_state::logs::LogCommand;
use tidelog_wire::ids::Offset;

use super::Archiver;
use super::archived_logs::SegmentDetails;
use crate::maintenance::limits::{Limits, Removal, remover};
use crate::maintenance::removals::{Place, ProposedRemoval};
use crate::maintenance::scheduler::LedLog;
use crate::runtime::ReplicaError;

impl Archiver {
    /// Raises the start of a log beyond its expired records, and records it in the archive.
    pub(super) async fn expire(&mut self, led: LedLog) -> Result<(), ReplicaError> {
        self.raise_start(led).await?;
        let LedLog { group, term, log } = led;
        // A closed log has no start here. The one of its reader may be above records that only the archive has.
        let start = self.node.readers().archive_start(log);
        let start = start.filter(|start| *start > Offset::ZERO || self.archived.knows(log, term));
        let (Some(start), Some(reader)) = (start, self.node.reader(log)) else { return Ok(()) };
        self.learn(led).await?;

        if let Some(replaced) = self.archived.other_starts(log, start) {
            // An unsafe recovery that rebuilds the checkpoints forgets the log start. The archive still knows it.
            if let Some(recorded) =
                replaced.last().filter(|recorded| (start.plus(1)..=reader.start()).contains(recorded))
            {
                self.scheduler.propose(group, log, LogCommand::SetLogStart { start: *recorded }).await;
                return Ok(());
            }
            self.archive.record_start(log, start, &replaced).await?;
            self.archived.set_start(log, start);
        }
        Ok(())
    }

    /// Raises the start of a log whose oldest archived records have expired.
    async fn raise_start(&mut self, led: LedLog) -> Result<(), ReplicaError> {
        let LedLog { group, log, .. } = led;
        let start = self.node.log_start(log);
        let first = self.node.readers().archive_start(log);
        let (Some(reader), Some(start), Some(first)) = (self.node.reader(log), start, first) else {
            return Ok(());
        };
        let local = reader.start();
        let end = reader.end();

        if first >= local {
            return Ok(());
        }

        self.learn(led).await?;
        let Some(readable) = self.before(&reader, start).await? else { return Ok(()) };
        let catalogue = self.node.catalogue();
        let Some(channel) = catalogue.channel_of(log.generation) else { return Ok(()) };
        let limits = Limits::of(&catalogue, channel);
        let mut old = self.archived.below(log, start);
        old.extend(readable.into_iter().filter(|segment| segment.end > start));
        old.retain(|segment| segment.end > first);

        let on_nodes = self.scheduler.with_segments(log, |segments| segments.bytes_below(&reader, end));
        let finished = limits.finished.then_some((local, Setting::RetentionFinished));
        let gaps = self.node.holds(&reader).gaps;
        let mut in_offsets = limits;
        in_offsets.records = limits.records.map(|records| gaps.offsets_with(records, end));

        let targets = [self.first_kept(&old, in_offsets, on_nodes, end).await?, finished];
        let holds = self.node.holds(&reader);
        let allowed = |(wanted, setting): (Offset, Setting)| {
            let removable = holds.removable(remover(setting), first..wanted).end;
            Some((old.iter().map(|segment| segment.end).filter(|end| *end <= removable).max()?, setting))
        };
        let Some((to, setting)) = targets.into_iter().flatten().filter_map(allowed).max() else {
            return Ok(());
        };
        let mut bytes = 0_u64;

        for segment in old.iter().filter(|segment| segment.end <= to) {
            bytes = bytes.saturating_add(self.details(segment).await?.bytes);
        }

        // The limits may have changed a moment ago.
        let Some(catalogue) = self.scheduler.current_catalogue().await else { return Ok(()) };
        let removal = Removal { from: first, to, setting, bytes };
        let is_current = |now| Limits::of(&catalogue, now) == limits;
        if removal.is_allowed(&self.node, log) && catalogue.channel_of(log.generation).is_some_and(is_current)
        {
            let raised = self.scheduler.propose(group, log, LogCommand::SetLogStart { start: to }).await;
            let proposed = ProposedRemoval { log, place: Place::Archive, removal };
            self.scheduler.removals.note(&self.node, proposed, raised.as_ref());
        }
        Ok(())
    }

    /// The first offset that `limits` keep, and the setting that keeps no older one. `old` are the archived
    /// segments below the records on the nodes, in order, and `on_nodes` are the bytes of the others.
    async fn first_kept(
        &mut self,
        old: &[ArchivedSegment],
        limits: Limits,
        on_nodes: u64,
        end: Offset,
    ) -> Result<Option<(Offset, Setting)>, ReplicaError> {
        let mut kept = None;
        if let Some(records) = limits.records {
            let boundary = Offset(end.get().saturating_sub(records));
            let expired = old.iter().take_while(|segment| segment.end <= boundary);
            kept = expired.last().map(|segment| (segment.end, Setting::RetentionRecords));
        }
        if let Some(since) = limits.age_ms.and_then(|age_ms| self.node.expired_before(age_ms)) {
            for segment in old {
                match self.details(segment).await?.appended {
                    Some(appended) if appended >= since => break,
                    Some(_) => kept = kept.max(Some((segment.end, Setting::RetentionMs))),
                    None => {}
                }
            }
        }

        if let Some(bytes) = limits.bytes {
            let mut sum = on_nodes;
            let mut counted_from = end;
            for segment in old.iter().rev() {
                if sum >= bytes {
                    kept = kept.max(Some((segment.end, Setting::RetentionBytes)));
                    break;
                }
                // No record may count twice, so a segment that overlaps does not count.
                if segment.end <= counted_from {
                    sum = sum.saturating_add(self.details(segment).await?.bytes);
                }
                counted_from = segment.base;
            }
        }
        Ok(kept)
    }

    async fn details(&mut self, segment: &ArchivedSegment) -> Result<SegmentDetails, ReplicaError> {
        if let Some(known) = self.details.get(segment) {
            return Ok(*known);
        }

        let details = match self.archive.manifest(segment).await {
            Ok(manifest) => SegmentDetails { bytes: manifest.len, appended: Some(manifest.appended.last) },
            Err(error) if error.is_loss() => SegmentDetails { bytes: 0, appended: None },
            Err(error) => return Err(error.into()),
        };
        self.details.insert(*segment, details);
        Ok(details)
    }
}
