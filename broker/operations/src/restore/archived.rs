//! Copies logs from the archive into partitions, segment by segment.
//!
//! A partition may have records already: from an interrupted restore, or because it belongs to an unrelated
//! channel. The restore must not mix two histories. So it appends only after the partition's chain (the running
//! hash of its history) has proven that the partition is a copy of the same log.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tidelog_archive::{Archive, Manifest, MissingOffsets, salvage};
use tidelog_messages::protocol::{ChannelInfo, OffsetSpec, typed};
use tidelog_wire::ids::{LogId, Offset};

use super::coverage::ReadLog;
use super::plan::{SavedChannel, SavedLog};
use super::reading::ReadProgress;
use super::report::RestoredLog;
use super::{RestoreLimit, Scratch};
use crate::Progress;
use crate::client::AdminClient;
use crate::copy::{self, ReplicaSelection, Target, TargetChannel, WINDOW, chain_text, copy_batches};
use crate::error::{OperationError, Result};
use crate::ranges::Ranges;

/// What all partitions of a restore share.
pub(super) struct Copier {
    pub(super) client: AdminClient,
    pub(super) archive: Archive,
    /// Whether it is the archive of the client's cluster.
    pub(super) is_own: bool,
    pub(super) until: Option<RestoreLimit>,
    pub(super) scratch: Scratch,
    pub(super) progress: Arc<dyn Progress>,
}

/// A partition, and the log that it gets.
pub(super) struct Partition {
    pub(super) target: Target,
    info: Arc<ChannelInfo>,
    saved: SavedLog,
    /// Its start and its end before this command.
    found_start: Offset,
    resumed_at: Offset,
    is_mirrored: bool,
}

/// One pass over the segments of a log.
struct Pass {
    reading: ReadProgress,
    /// Why objects are lost.
    losses: Vec<String>,
    /// Compaction has removed records from the segments in favour of newer records below this offset.
    compacted_to: Offset,
    /// The end of the copy before the ends of its open transactions.
    copied_end: Offset,
}

impl Pass {
    /// What the copy of `saved` lacks besides lost offsets.
    fn shortcomings(&self, saved: &SavedLog) -> Vec<String> {
        let Self { reading, compacted_to, copied_end, .. } = self;
        let mut missing = Vec::new();
        if let Some(Range { start, end }) = &reading.split {
            missing.push(format!("the records {start}..{end}: their batch reaches beyond --until, and is copied only as a whole"));
        }

        let open = saved.recorded.transactions.oldest().filter(|_| saved.ends_at_known);
        if compacted_to > copied_end {
            missing.push(format!("values that newer ones have replaced: the archive has segments that are compacted up to {compacted_to}"));
        } else if let Some(first) = open.filter(|first| first < compacted_to) {
            missing.push(format!("the abort of the transaction that was open from {first} on: the archive has segments that are compacted up to {compacted_to}"));
        }
        if reading.is_other_history {
            missing.push("the records after an unsafe recovery: the archived segments have another history than the checkpoint".to_owned());
        }
        missing
    }
}

impl Partition {
    pub(super) fn has_records(&self) -> bool {
        self.resumed_at != self.saved.begin().0
    }

    /// Whether it has records, although its source has none. Then no chain shows that it is a copy.
    pub(super) fn is_unproven(&self) -> bool {
        self.has_records() && self.saved.segments.is_empty()
    }

    /// The offsets before its start that its source had not removed. An earlier restore may have lost them.
    fn lost_before_start(&self) -> Option<Range<Offset>> {
        let source_start = self.saved.start.max(self.saved.stored.start());
        Some(source_start..self.found_start).filter(|lost| !lost.is_empty())
    }
}

impl Copier {
    /// Creates a channel, unless it exists. Returns its partitions, and the settings in which it differs from its
    /// source. An empty channel gets those of the source: a client may have created it.
    pub(super) async fn create(&self, channel: SavedChannel) -> Result<(Vec<Partition>, Vec<String>)> {
        let SavedChannel { template, keys, logs, .. } = channel;
        let client = &self.client;
        let template = template.for_cluster(client).await?;
        let TargetChannel { generation, is_new } =
            copy::create(client, &template, logs.iter().map(SavedLog::begin).collect()).await?;
        let info = client.channel(&template.name).await?;
        let mut partitions = Vec::new();

        for saved in logs {
            let log = LogId { generation, partition: saved.log.partition };
            let target = Target {
                client: client.clone(),
                channel: template.name.clone(),
                log,
                is_restore: true,
                keys: keys.clone(),
            };

            let (begin, _) = saved.begin();
            let found = if is_new { begin..begin } else { existing(&target, &saved).await? };
            partitions.push(Partition {
                target,
                info: Arc::clone(&info),
                saved,
                found_start: found.start,
                resumed_at: found.end,
                is_mirrored: template.is_mirrored,
            });
        }

        let is_empty = !partitions.iter().any(Partition::has_records);
        let is_copy = !(self.is_own && partitions.iter().any(|one| one.saved.log == one.target.log));
        let differences =
            if is_new { Vec::new() } else { template.compare(client, is_empty, is_copy).await? };
        Ok((partitions, differences))
    }

    /// Copies the archived records after those that the partition has already. Also returns what is missing.
    pub(super) async fn copy(&self, partition: &Partition) -> Result<(RestoredLog, Vec<String>)> {
        let Partition { target, info, saved, found_start, resumed_at, .. } = partition;
        let pass = match Box::pin(self.pass(partition, true)).await {
            // Behind a lost object, the partition has other chains than the archive.
            Err(OperationError::SourceMismatch { .. }) => Box::pin(self.pass(partition, false)).await?,
            Ok(pass) if pass.reading.needs_skipped() => Box::pin(self.pass(partition, false)).await?,
            pass => pass?,
        };

        let reading = &pass.reading;
        let mut missing = pass.losses.clone();
        let end = reading.history.end;
        let channel = target.channel.clone();
        let number = target.log.partition.get();
        if *resumed_at > end && (self.until.is_some() || saved.ends_at_known) {
            return Err(OperationError::BeyondUntil { channel, partition: number });
        }

        let (compared, chain) =
            target.prove_with(Arc::clone(info), reading.history, ReplicaSelection::All).await?;
        let first = saved.start.max(saved.begin().0).min(end);
        let is_empty = *found_start == end && *resumed_at == end;
        let start = if is_empty {
            end
        } else {
            self.client.call_leader(&channel, target.log, typed::trim(target.log, first)).await?.min(end)
        };

        // The cluster of the archive may still run, and its retention may have removed segments meanwhile, but
        // none of a backup.
        let now = if missing.is_empty() || saved.ends_at_known {
            None
        } else {
            Some(self.archive.stored_log(saved.log).await?)
        };
        let MissingOffsets { mut removed, lost } = now
            .as_ref()
            .unwrap_or(&saved.stored)
            .absent(saved.start..reading.wanted_end(saved), reading.present.clone());

        if lost.is_empty() {
            missing.clear();
        } else if reading.aborted_at_gaps > 0 {
            let count = reading.aborted_at_gaps;
            missing.push(format!(
                "the outcomes of {count} transactions that were open before lost records: they are aborted"
            ));
        }
        if start > first && *found_start > first {
            missing.push(format!(
                "the records {first}..{start}, which this channel does not have: restore them with --as"
            ));
        } else if start > first {
            removed.push(first..start);
        }

        if let Some(older) = self.until.and_then(|until| saved.removed_before(until)) {
            removed.insert(0, older);
        }

        missing.extend(pass.shortcomings(saved));
        let first_lost = lost.first().map(|lost| lost.start);
        let read = ReadLog { saved, reading, until: self.until, end: pass.copied_end, first_lost };
        missing.extend(read.unknown_records());

        let lacking = partition.lost_before_start().into_iter().chain(lost.iter().cloned()).collect();
        let from = saved.log;
        let log = target.log;
        let offsets = [start, end];
        let chain = chain_text(chain);
        let lost = Ranges::of(lost);
        let removed = Ranges::of(removed);
        let compacted_to = pass.compacted_to;
        let partition = number;
        let ended = reading.transactions.has_any().then_some(reading.transactions.ended);
        let log = RestoredLog {
            channel,
            partition,
            from,
            log,
            offsets,
            chain,
            compared,
            covered: read.covered(),
            wants_newest: read.wants_newest(),
            lost,
            removed,
            ended,
            lacking,
            compacted_to,
        };
        Ok((log, missing))
    }

    /// Copies all segments, and ends the open transactions. With `skips`, it does not download the segments that the
    /// partition has already. Then it is unfinished if [`ReadProgress::needs_skipped`].
    async fn pass(&self, partition: &Partition, skips: bool) -> Result<Pass> {
        let Partition { target, saved, resumed_at, .. } = partition;
        let reading = ReadProgress::new(saved, self.until);
        let zero = Offset::ZERO;
        let mut pass = Pass { reading, losses: Vec::new(), compacted_to: zero, copied_end: zero };
        let backup_end = || saved.recorded.transactions.oldest().unwrap_or_else(|| saved.end());
        let as_of = if saved.ends_at_known { backup_end() } else { Offset(u64::MAX) };

        for segment in &saved.segments {
            self.progress.advance(u64::from(skips));
            if !pass.reading.wants_more() {
                continue;
            }

            let manifest = match self.archive.manifest_as_of(segment, as_of).await {
                Err(loss) if loss.is_loss() => {
                    pass.losses.push(loss.to_string());
                    continue;
                }
                manifest => manifest?,
            };

            if manifest.frames.is_some() && pass.reading.stopped_at.is_none() {
                pass.compacted_to = pass.compacted_to.max(manifest.compacted_to);
            }
            if !(skips && segment.end < *resumed_at && pass.reading.skip(&manifest)) {
                pass = self.copy_segment(partition, manifest, pass).await?;
            }
        }

        if pass.reading.needs_skipped() {
            return Ok(pass);
        }

        pass.copied_end = pass.reading.history.end;
        // In the original log, the transaction coordinators end the open transactions. In a mirrored log, the
        // source does.
        if !(partition.is_mirrored || self.is_own && saved.log == target.log) {
            let ends = pass.reading.end_transactions(Offset(u64::MAX));
            for window in ends.chunks(WINDOW) {
                target.copy_window(window, *resumed_at).await?;
            }
        }
        if *resumed_at > pass.reading.history.end {
            target.check_prefix(pass.reading.history).await?;
        }
        Ok(pass)
    }

    async fn copy_segment(&self, partition: &Partition, manifest: Manifest, mut pass: Pass) -> Result<Pass> {
        let Scratch { storage, dir, next_number } = &self.scratch;
        let path =
            dir.join(format!("tidelog-restore-{:016x}.seg", next_number.fetch_add(1, Ordering::Relaxed)));
        let lost = salvage(&self.archive, &manifest, storage.as_ref(), &path).await?;
        pass.losses.extend(lost.iter().map(ToString::to_string));

        let storage = Arc::clone(storage);
        let cluster = self.archive.cluster();
        let read = move |steps| {
            let read = pass.reading.read(storage.as_ref(), cluster, &manifest, &path, &steps);
            storage.remove(&path).map_err(|source| OperationError::NotRemoved { path, source })?;
            read.map(|()| pass)
        };
        Ok(copy_batches(&partition.target, partition.resumed_at, |_| {}, read).await?.1)
    }
}

/// The offsets of a partition that exists. Refuses one that starts below the archived records: the restore would trim
/// it, and it may have the only copy.
async fn existing(target: &Target, saved: &SavedLog) -> Result<Range<Offset>> {
    let found = target
        .client
        .call_leader(&target.channel, target.log, typed::offset_at(target.log, OffsetSpec::Earliest))
        .await?;
    let (expected, _) = saved.begin();

    if found < expected {
        let channel = target.channel.clone();
        let partition = target.log.partition.get();
        return Err(OperationError::OlderRecords { channel, partition, found, expected });
    }
    Ok(found..target.end().await?)
}
