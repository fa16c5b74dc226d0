//! `tidelog backup list`: the backups in an archive, and which of their records it no longer has.
//!
//! It compares the manifests of backups and segments with the names and lengths in the store. It reads no piece,
//! so it does not see changed bytes.

use std::collections::BTreeSet;

use serde::Serialize;
use tidelog_archive::{Absent, Archive, ArchivedSegment, Backup, BackupLog, history_with_gaps};
use tidelog_wire::ids::Partition;

use crate::concurrently::each;
use crate::error::Result;
use crate::output::{Answer, Ranges, row, table};
use crate::times;

/// Manifests of segments that are read at the same time.
const MANIFESTS_AT_ONCE: usize = 32;

#[derive(Debug, Serialize)]
pub(super) struct Listed {
    cluster: String,
    /// The oldest first.
    backups: Vec<ListedBackup>,
    /// Backups without a manifest: they are running, or have failed.
    unfinished: Vec<String>,
    /// Backups whose manifest is damaged.
    damaged: Vec<String>,
}

#[derive(Debug, Serialize)]
struct ListedBackup {
    name: String,
    created: String,
    /// Whether it has only some channels.
    partial: bool,
    /// Groups whose checkpoint is gone.
    missing_checkpoints: usize,
    partitions: Vec<ListedPartition>,
}

#[derive(Debug, Serialize)]
struct ListedPartition {
    channel: String,
    partition: Partition,
    offsets: [u64; 2],
    /// By retention or a trim.
    removed: Ranges,
    missing: Ranges,
}

impl Answer for Listed {
    fn text(&self) -> String {
        let backups = self.backups.iter().map(|backup| {
            let offsets: u64 = backup
                .partitions
                .iter()
                .map(|ListedPartition { offsets: [start, end], .. }| end.saturating_sub(*start))
                .sum();
            let of = if backup.partial { "some channels" } else { "the cluster" };
            row(&[&backup.name, &backup.created, &of, &backup.partitions.len(), &offsets, &backup.state()])
        });
        let others = [(&self.unfinished, "unfinished"), (&self.damaged, "damaged manifest")].into_iter();
        let others = others.flat_map(|(names, state)| {
            names.iter().map(move |name| row(&[name, &"-", &"-", &"-", &"-", &state]))
        });
        let head = ["backup", "created", "of", "partitions", "offsets", "state"];
        let mut text = format!("cluster {}\n{}", self.cluster, table(&head, backups.chain(others)));
        let mut gaps = Vec::new();
        for ListedBackup { name, partitions, .. } in &self.backups {
            let with_gaps =
                partitions.iter().filter(|log| !log.removed.is_empty() || !log.missing.is_empty());
            gaps.extend(
                with_gaps.map(|log| row(&[name, &log.channel, &log.partition, &log.removed, &log.missing])),
            );
        }
        if !gaps.is_empty() {
            text += &format!(
                "\n\n{}",
                table(&["backup", "channel", "partition", "removed by retention", "missing"], gaps)
            );
        }
        text
    }
}

impl ListedBackup {
    fn state(&self) -> &'static str {
        if self.missing_checkpoints > 0 || self.partitions.iter().any(|log| !log.missing.is_empty()) {
            "objects are missing"
        } else if self.partitions.iter().any(|log| !log.removed.is_empty()) {
            "retention has removed records"
        } else {
            "listed in the store"
        }
    }
}

/// The segments with a valid manifest, and with pieces of its length.
async fn whole_segments(archive: &Archive) -> Result<BTreeSet<ArchivedSegment>> {
    let segments = archive.stored_logs().await?.into_values().flat_map(|stored| stored.segments);
    let pieces = archive.piece_bytes(None).await?;
    let check = |segment: ArchivedSegment| {
        let (archive, bytes) =
            (archive.isolating(), pieces.get(&(segment.log, segment.base, segment.chain_end)).copied());
        async move {
            match archive.manifest(&segment).await {
                Err(error) if error.is_loss() => Ok(None),
                manifest => Ok((bytes >= Some(manifest?.len)).then_some(segment)),
            }
        }
    };
    Ok(each(segments, MANIFESTS_AT_ONCE, check).await?.into_iter().flatten().collect())
}

pub(super) async fn list(archive: &Archive) -> Result<Listed> {
    let (mut found, mut unfinished, mut damaged) = (Vec::new(), Vec::new(), Vec::new());
    for name in archive.backups().await? {
        match archive.backup(&name).await {
            Ok(Some(backup)) => found.push((name, backup)),
            Ok(None) => unfinished.push(name.to_string()),
            Err(error) if error.is_loss() => damaged.push(name.to_string()),
            Err(error) => return Err(error.into()),
        }
    }
    found.sort_by_key(|(_, backup)| backup.created);
    let (checkpoints, whole) = (archive.checkpoints().await?, whole_segments(archive).await?);
    // The starts last, so that a removal in between is not shown as a loss.
    let stored = archive.stored_logs().await?;
    let partition = |BackupLog { channel, log, start, end, segment_end, .. }| {
        let stored = stored.get(&log).cloned().unwrap_or_default();
        let segments = history_with_gaps(stored.segments.clone(), segment_end).into_iter();
        let present = segments.filter(|segment| whole.contains(segment));
        let Absent { removed, lost } =
            stored.absent(start..end, present.map(|segment| segment.base..segment.end));
        let (partition, offsets) = (log.partition, [start.get(), end.get()]);
        ListedPartition {
            channel,
            partition,
            offsets,
            removed: Ranges::of(removed),
            missing: Ranges::of(lost),
        }
    };
    let listed = |(name, Backup { created, is_partial, checkpoints: wanted, logs, .. })| {
        let is_listed =
            |wanted| checkpoints.binary_search_by_key(wanted, |of| (of.group, of.term, of.index)).is_ok();
        ListedBackup {
            name: ToString::to_string(&name),
            created: times::rfc3339(created),
            partial: is_partial,
            missing_checkpoints: wanted.iter().filter(|wanted| !is_listed(*wanted)).count(),
            partitions: logs.into_iter().map(partition).collect(),
        }
    };
    let backups = found.into_iter().map(listed).collect();
    Ok(Listed { cluster: archive.id().to_string(), backups, unfinished, damaged })
}
