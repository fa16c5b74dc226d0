//! Reads the archive of a cluster for a restore: the state in the checkpoints of its raft groups, and the
//! stored logs.
//!
//! A checkpoint may be lost. Then an older checkpoint of the same raft group takes its place, and the result
//! says so. A newer checkpoint would have cursors and offsets beyond the point of the backup, so consumers
//! would skip records. If the raft group got its logs from another raft group in a split, the older checkpoint
//! may belong to that raft group.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_archive::{Archive, Backup, BackupName, Coverage, StoredCheckpoint, StoredLog};
use tidelog_engine::replica::EntryId;
use tidelog_state::archived::ArchivedState;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LogId, RaftIndex, Term, TimestampMs};

use super::report::RestoreReport;
use crate::error::{OperationError, Result};

/// The last entries of the checkpoints to read. A backup has up to two of a data group: for its readers, and for its logs.
type Points = BTreeSet<(GroupId, Term, RaftIndex)>;

/// The archive of one cluster.
pub(super) struct Source {
    pub(super) archive: Archive,
    pub(super) state: ArchivedState,
    pub(super) stored: BTreeMap<LogId, StoredLog>,
    /// `None` for the newest state.
    pub(super) backup: Option<Backup>,
    /// What the nodes have reported. Empty for a backup.
    pub(super) coverage: Coverage,
    /// For each raft group, the last entry of the newest checkpoint that the store lists, and of the one that
    /// is read.
    pub(super) listed_at: BTreeMap<GroupId, (Term, RaftIndex)>,
    pub(super) read_at: BTreeMap<GroupId, (Term, RaftIndex)>,
}

impl Source {
    /// Reads the state of a backup, or the newest one. Notes in `restored` what is lost.
    pub(super) async fn open(
        archive: Archive,
        backup: Option<&BackupName>,
        now: TimestampMs,
        restored: &mut RestoreReport,
    ) -> Result<Self> {
        // The reports first. The cluster may still run, and then the store lists their checkpoints or newer ones.
        let coverage = if backup.is_some() { Coverage::new() } else { archive.coverage().await? };
        let checkpoints = archive.checkpoints().await?;
        let stored = archive.stored_logs().await?;
        let mut source = Self {
            archive,
            state: ArchivedState::default(),
            stored,
            backup: None,
            coverage,
            listed_at: BTreeMap::new(),
            read_at: BTreeMap::new(),
        };

        match backup {
            Some(name) => source.read_backup(name, &checkpoints, now, restored).await?,
            None => source.read_newest(&checkpoints, restored).await?,
        }
        Ok(source)
    }

    /// Whether a checkpoint shows a transaction.
    pub(super) fn has_transactions(&self) -> bool {
        self.state.positions.iter().any(|group| group.has_transactions || !group.in_logs.is_empty())
    }

    /// Why this state may have only a part of a transaction. `None` for a backup whose checkpoints were all taken while it
    /// held commits back.
    pub(super) fn why_torn(&self) -> Option<&'static str> {
        let Some(backup) = &self.backup else {
            return Some("without --backup, each partition and the committed offsets end at another time");
        };
        if !self.state.positions.iter().all(|group| group.holds.contains(&backup.token)) {
            return Some("nothing proves that this backup has held commits back");
        }
        backup.is_partial.then_some("the backup has only some channels")
    }

    async fn read_newest(
        &mut self,
        checkpoints: &[StoredCheckpoint],
        restored: &mut RestoreReport,
    ) -> Result<()> {
        let mut points = points_of(checkpoints);
        points.insert((GroupId::META, Term::default(), RaftIndex::ZERO));
        // The manifest of a backup also proves that a checkpoint has existed.
        for name in self.archive.backups().await? {
            let known = match self.archive.backup(&name).await {
                Err(error) if error.is_loss() => None,
                known => known?,
            };
            points.extend(known.into_iter().flat_map(|backup| backup.checkpoints));
        }

        let points = newest(&points, 1);
        self.listed_at = points.iter().map(|(group, term, index)| (*group, (*term, *index))).collect();
        self.read(&points, checkpoints, restored).await?;
        self.read_unknown_groups(&points, checkpoints, restored).await
    }

    async fn read_backup(
        &mut self,
        name: &BackupName,
        checkpoints: &[StoredCheckpoint],
        now: TimestampMs,
        restored: &mut RestoreReport,
    ) -> Result<()> {
        let why = match self.archive.backup(name).await {
            Ok(Some(backup)) => {
                let points = backup.checkpoints.iter().copied().collect();
                self.backup = Some(backup);
                return self.read(&points, checkpoints, restored).await;
            }
            Ok(None) => "its manifest is lost, or was never written".to_owned(),
            Err(error) if error.is_loss() => error.to_string(),
            Err(error) => return Err(error.into()),
        };

        // A backup gets the checkpoint of the meta group right before its manifest.
        let points = points_of(checkpoints.iter().filter(|stored| stored.backup.as_ref() == Some(name)));
        let points = newest(&points, 2);
        if !has_group(&points, GroupId::META) {
            return Err(OperationError::NoBackup { name: name.to_string() });
        }

        restored.missing.push(format!("the proof that backup {name} is complete: {why}"));
        self.read(&points, checkpoints, restored).await?;
        self.read_unknown_groups(&points, checkpoints, restored).await?;

        let logs = self.state.backup_logs(&self.archive, &self.stored, &[]).await?;
        self.backup = Some(Backup {
            created: now,
            keep_ms: None,
            token: 0,
            is_partial: false,
            checkpoints: Vec::new(),
            logs,
        });
        Ok(())
    }

    /// Reads the checkpoint at each point, or else the newest one before.
    async fn read(
        &mut self,
        points: &Points,
        checkpoints: &[StoredCheckpoint],
        restored: &mut RestoreReport,
    ) -> Result<()> {
        for (group, term, index) in points {
            let up_to = EntryId { term: *term, index: *index };
            let found = self.archive.checkpoint_up_to(checkpoints, *group, up_to).await?;
            let why =
                found.loss.map_or("the archive lacks its checkpoint".to_owned(), |loss| loss.to_string());
            let what = contents_of(*group);

            match found.whole {
                Some((at, bytes)) => {
                    self.state.add(*group, &bytes)?;
                    self.read_at.insert(*group, (at.term, at.index));
                    if (at.term, at.index) < (*term, *index) {
                        restored.missing.push(format!(
                            "the last changes of {what}, so an older state is restored: {why}"
                        ));
                    }
                }
                None => {
                    self.read_ancestor(*group, checkpoints).await?;
                    self.state.add_lost(*group);
                    restored.missing.push(format!("{what}: {why}"));
                }
            }
        }
        restored.missing.dedup();
        Ok(())
    }

    /// Reads what the logs of `child` had before their split, if a checkpoint of an ancestor is that old.
    async fn read_ancestor(&mut self, child: GroupId, checkpoints: &[StoredCheckpoint]) -> Result<()> {
        let mut group = child;
        while let Some((parent, entry)) =
            self.state.splits.get(&group).map(|(parent, split)| (*parent, split.entry))
        {
            let before = EntryId { index: RaftIndex(entry.index.get().saturating_sub(1)), ..entry };
            if let Some((_, bytes)) = self.archive.checkpoint_up_to(checkpoints, parent, before).await?.whole
            {
                return Ok(self.state.add_from_ancestor(child, &bytes)?);
            }
            group = parent;
        }
        Ok(())
    }

    /// Notes the raft groups of which the archive has no trace: those of the catalogue, and children that are
    /// newer.
    async fn read_unknown_groups(
        &mut self,
        points: &Points,
        checkpoints: &[StoredCheckpoint],
        restored: &mut RestoreReport,
    ) -> Result<()> {
        let catalogue = self.state.catalogue.as_ref();
        let mut groups = catalogue.map(Catalogue::groups_in_use).unwrap_or_default();
        groups.extend(
            self.state
                .splits
                .keys()
                .filter(|child| catalogue.is_none_or(|known| known.group(**child).is_none())),
        );
        groups.retain(|group| !has_group(points, *group));
        for group in groups {
            self.read_ancestor(group, checkpoints).await?;
            restored.missing.push(format!("{}: the archive has no checkpoint of it", contents_of(group)));
        }
        Ok(())
    }
}

fn points_of<'a>(checkpoints: impl IntoIterator<Item = &'a StoredCheckpoint>) -> Points {
    checkpoints.into_iter().map(|stored| (stored.group, stored.term, stored.index)).collect()
}

/// The newest `count` points of each raft group.
fn newest(points: &Points, count: usize) -> Points {
    let sorted: Vec<_> = points.iter().copied().collect();
    sorted
        .chunk_by(|a, b| a.0 == b.0)
        .flat_map(|of_group| of_group.iter().rev().take(count))
        .copied()
        .collect()
}

fn has_group(points: &Points, group: GroupId) -> bool {
    points.iter().any(|(of, ..)| *of == group)
}

pub(super) fn contents_of(group: GroupId) -> String {
    if group == GroupId::META {
        "the list of channels, their settings, users and permissions".to_owned()
    } else {
        format!("the cursors, consumer groups and ends of partitions in raft group {group}")
    }
}
