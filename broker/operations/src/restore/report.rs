//! The result of a restore, which tells the operator what is back and what is missing.
//!
//! A restore counts as complete only if nothing is known to be missing.

use std::ops::Range;

use serde::Serialize;
use tidelog_archive::{ArchiveId, BackupName};
use tidelog_wire::ids::{LogId, NodeId, Offset, TimestampMs};

use super::coverage::CoverageEnd;
use super::transactions::EndedTransactions;
use crate::copy::{CopiedLog, CopiedPositions, RestoredAccess};
use crate::error::{OperationError, Result};
use crate::ranges::Ranges;

/// What a restore has done, and what it lacks.
#[derive(Debug, Default, Serialize)]
#[expect(missing_docs, reason = "the names explain the other fields")]
pub struct RestoreReport {
    pub cluster: String,
    pub backup: Option<String>,
    pub complete: bool,
    pub partitions: Vec<RestoredLog>,
    /// What is missing besides the lost offsets of the partitions, and why those are lost.
    pub missing: Vec<String>,
    /// Archived records that do not belong to the restored state.
    pub left_out: Vec<String>,
    /// The restored channels that had been deleted. Another channel may have the same name now.
    pub deleted: Vec<String>,
    /// The restored mirrors. Their channels are not writable, and their transactions are still open.
    pub paused_mirrors: Vec<String>,
    /// `None` if the archive shows no transaction.
    pub transactions: Option<Transactions>,
    /// Why a record may be finished in its queue, and yet have no letter in the dead-letter channel.
    pub may_lack_dead_letters: Option<&'static str>,
    /// Why a reader may continue behind records whose results are not restored.
    pub may_lack_results: Option<&'static str>,
    #[serde(flatten)]
    pub positions: CopiedPositions,
    #[serde(flatten)]
    pub access: RestoredAccess,
}

/// The open transactions that the restore has ended, and why others may be restored only in part.
#[derive(Debug, Serialize)]
#[expect(missing_docs, reason = "the names explain the other fields")]
pub struct Transactions {
    #[serde(flatten)]
    pub ended: EndedTransactions,
    pub may_be_torn: Option<&'static str>,
}

/// A restored partition.
#[derive(Debug, Serialize)]
#[expect(missing_docs, reason = "the names explain the other fields")]
pub struct RestoredLog {
    pub channel: String,
    pub partition: u32,
    /// Its log in the archive.
    #[serde(serialize_with = "as_text")]
    pub from: LogId,
    /// Its log here.
    #[serde(serialize_with = "as_text")]
    pub log: LogId,
    /// First offset and end.
    pub offsets: [Offset; 2],
    /// Chain at the end, on all compared nodes. It is that of the archive, unless records are lost or newly encrypted.
    pub chain: String,
    pub compared: Vec<NodeId>,
    pub covered: CoverageEnd,
    /// Offsets that the cluster had, and the archive cannot deliver.
    pub lost: Ranges,
    /// Offsets that retention or a trim has removed since. For a backup: only from the copy, during the restore.
    /// With `--until`, also those that it had removed before.
    pub removed: Ranges,
    /// Whether records behind the end of the archive would belong to it.
    #[serde(skip)]
    pub(super) wants_newest: bool,
    /// `None` if the command has read no batch of a transaction.
    #[serde(skip)]
    pub(super) ended: Option<EndedTransactions>,
    /// See [`CopiedLog::lost`].
    #[serde(skip)]
    pub(super) lacking: Vec<Range<Offset>>,
    /// See [`CopiedLog::compacted_to`].
    #[serde(skip)]
    pub(super) compacted_to: Offset,
}

fn as_text<S: serde::Serializer>(log: &LogId, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(log)
}

impl RestoredLog {
    /// Where the cursors and commits of its source go.
    pub(super) fn position(&self) -> (LogId, CopiedLog) {
        let Self { log, offsets: [start, end], compacted_to, .. } = *self;
        let channel = self.channel.clone();
        let lost = self.lacking.clone();
        (self.from, CopiedLog { channel, log, offsets: start..end, lost, compacted_to })
    }
}

impl RestoreReport {
    pub(super) fn new(cluster: ArchiveId, backup: Option<&BackupName>) -> Self {
        Self { cluster: cluster.to_string(), backup: backup.map(ToString::to_string), ..Self::default() }
    }

    pub(super) fn add(&mut self, log: RestoredLog, missing: Vec<String>) {
        let place = format!("channel `{}`, partition {}", log.channel, log.partition);
        self.missing.extend(missing.into_iter().map(|what| format!("{place}: {what}")));
        self.partitions.push(log);
    }

    /// Notes that a restore with `--until` has failed if it has found only removed records.
    pub(super) fn check_until(&mut self) {
        let is_empty = |&RestoredLog { offsets: [start, end], .. }: &RestoredLog| start == end;
        if self.partitions.iter().all(is_empty) && self.partitions.iter().any(|log| !log.removed.is_empty()) {
            let what = "all records before --until: retention or a trim has removed them; an older backup may have them, \
                        see `tidelog backup list`";
            self.missing.push(what.to_owned());
        }
    }

    pub(super) fn set_positions(&mut self, positions: CopiedPositions) {
        self.missing.extend(positions.failed_groups.iter().cloned());
        self.positions = positions;
    }

    pub(super) fn set_access(&mut self, access: RestoredAccess) {
        self.missing.extend(access.failed_access.iter().cloned());
        self.access = access;
    }

    pub(super) fn set_quotas(&mut self, restored: RestoredAccess) {
        self.missing.extend(restored.failed_access.iter().cloned());
        self.access.failed_access.extend(restored.failed_access);
        self.access.removed_access.extend(restored.removed_access);
        self.access.quotas = restored.quotas;
    }

    /// Decides whether the restore is complete. `why_torn` is why even a complete one may have torn a transaction,
    /// or separated a record from its dead letter or its result.
    pub(super) fn finish(&mut self, has_transactions: bool, why_torn: Option<&'static str>) {
        self.partitions.sort_by_key(|log| log.from);
        let gaps = self.gaps();
        let others = self.missing.len();
        self.complete = gaps == 0 && others == 0;

        let ended =
            self.partitions.iter().filter_map(|log| log.ended).reduce(|sum, more| EndedTransactions {
                committed: sum.committed + more.committed,
                aborted: sum.aborted + more.aborted,
            });

        // Users, permissions and quotas are no part of a transaction.
        let lacks_data = gaps > 0 || others > self.access.failed_access.len();
        let may_be_torn = why_torn.or(lacks_data.then_some("the restore is not complete"));
        let queues = &self.positions.queues;
        let removed =
            queues.lacks_unfinished.then_some("records that were unfinished are no longer in the archive");
        self.may_lack_dead_letters = may_be_torn.or(removed).filter(|_| queues.has_letters);

        let readers = self.positions.cursors + self.positions.consumer_groups + queues.share_groups;
        self.may_lack_results = may_be_torn.filter(|_| readers > 0);
        let ended = ended.or(has_transactions.then(EndedTransactions::default));
        self.transactions = ended.map(|ended| Transactions { ended, may_be_torn });
    }

    /// The time up to which all restored partitions are covered. `None` if that is unknown for one of them.
    #[must_use]
    pub fn covered_until(&self) -> Option<TimestampMs> {
        self.partitions.iter().map(|log| log.covered.time_ms).min().flatten()
    }

    fn gaps(&self) -> usize {
        self.partitions.iter().map(|log| log.lost.len()).sum()
    }

    /// Checks that the restore is complete.
    ///
    /// # Errors
    /// [`OperationError::PartlyRestored`]: everything else is restored.
    pub fn check(&self) -> Result<()> {
        let gaps = self.gaps();
        let others = self.missing.len();
        if self.complete { Ok(()) } else { Err(OperationError::PartlyRestored { gaps, others }) }
    }
}
