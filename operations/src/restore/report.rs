//! The result of a restore. It is complete only if nothing is known to be missing.

use serde::Serialize;
use tidelog_archive::{ArchiveId, BackupName};
use tidelog_wire::ids::{LogId, NodeId, Offset};

use super::transactions::Ended;
use crate::commands::copying::{Copied, Positioned, RestoredAccess};
use crate::error::{CliError, Result};
use crate::output::{Answer, Ranges, row, table};

#[derive(Debug, Default, Serialize)]
pub(super) struct Restored {
    cluster: String,
    backup: Option<String>,
    complete: bool,
    pub(super) partitions: Vec<RestoredLog>,
    /// What is missing besides the lost offsets of the partitions, and why those are lost.
    pub(super) missing: Vec<String>,
    /// Archived records that do not belong to the restored state.
    pub(super) left_out: Vec<String>,
    /// `None` if the archive shows no transaction.
    transactions: Option<Transactions>,
    /// Why a record may be finished in its queue, and yet have no letter in the dead-letter channel.
    may_lack_dead_letters: Option<&'static str>,
    /// Why a reader may continue behind records whose results are not restored.
    may_lack_results: Option<&'static str>,
    #[serde(flatten)]
    positions: Positioned,
    #[serde(flatten)]
    access: RestoredAccess,
}

/// The open transactions that the restore has ended, and why others may be restored only in part.
#[derive(Debug, Serialize)]
struct Transactions {
    #[serde(flatten)]
    ended: Ended,
    may_be_torn: Option<&'static str>,
}

/// A restored partition.
#[derive(Debug, Serialize)]
pub(super) struct RestoredLog {
    pub(super) channel: String,
    pub(super) partition: u32,
    /// Its log in the archive.
    #[serde(serialize_with = "as_text")]
    pub(super) from: LogId,
    /// Its log here.
    #[serde(serialize_with = "as_text")]
    pub(super) log: LogId,
    /// First offset and end.
    pub(super) offsets: [Offset; 2],
    /// Chain at the end, on all compared nodes. It is that of the archive, unless records before it are lost.
    pub(super) chain: String,
    pub(super) compared: Vec<NodeId>,
    /// Offsets that the cluster had, and the archive cannot deliver.
    pub(super) lost: Ranges,
    /// Offsets that retention or a trim has removed since. For a backup: only from the copy, during the restore.
    /// With `--until`, also those that it had removed before.
    pub(super) removed: Ranges,
    /// `None` if the command has read no batch of a transaction.
    #[serde(skip)]
    pub(super) ended: Option<Ended>,
}

fn as_text<S: serde::Serializer>(log: &LogId, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(log)
}

impl RestoredLog {
    /// Where the cursors and commits of its source go.
    pub(super) fn position(&self) -> (LogId, Copied) {
        let [start, end] = self.offsets;
        let (channel, lost_to) = (self.channel.clone(), self.lost.last_end_up_to(end));
        (self.from, Copied { channel, log: self.log, offsets: start..end, lost_to })
    }
}

impl Restored {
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

    pub(super) fn set_positions(&mut self, positions: Positioned) {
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
    pub(super) fn finish(&mut self, has_transactions: bool, why_torn: Option<&'static str>) -> Result<()> {
        self.partitions.sort_by_key(|log| log.from);
        let (gaps, others) = (self.partitions.iter().map(|log| log.lost.len()).sum(), self.missing.len());
        self.complete = gaps == 0 && others == 0;
        let ended = self.partitions.iter().filter_map(|log| log.ended).reduce(|sum, more| Ended {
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
        let ended = ended.or(has_transactions.then(Ended::default));
        self.transactions = ended.map(|ended| Transactions { ended, may_be_torn });
        if self.complete { Ok(()) } else { Err(CliError::PartlyRestored { gaps, others }) }
    }
}

impl Answer for Restored {
    fn text(&self) -> String {
        let rows = self.partitions.iter().map(|log| {
            let ([start, end], compared) = (log.offsets, log.compared.len());
            row(&[&log.channel, &log.partition, &start, &end, &log.chain, &compared, &log.removed, &log.lost])
        });
        let head =
            ["channel", "partition", "start", "end", "chain", "replicas", "removed by retention", "lost"];
        let point =
            self.backup.as_ref().map_or("the newest state".to_owned(), |name| format!("backup {name}"));
        let mut lines = vec![format!("{point} of cluster {}", self.cluster), table(&head, rows)];
        lines.extend(self.left_out.iter().map(|what| format!("left out: {what}")));
        lines.extend(self.access.removed_access.iter().map(|what| {
            format!("left out: {what}, as far as somebody has removed that since an earlier restore")
        }));
        lines.extend(self.missing.iter().map(|what| format!("missing: {what}")));
        if let Some(Transactions { ended: Ended { committed, aborted }, may_be_torn }) = &self.transactions {
            lines.push(format!("open transactions, by partition: {committed} committed, {aborted} aborted"));
            lines.push(
                may_be_torn
                    .map_or("each transaction is restored completely or not at all".to_owned(), |why| {
                        format!("TRANSACTIONS MAY BE TORN: {why}")
                    }),
            );
        }
        lines.extend(self.may_lack_dead_letters.map(|why| format!("DEAD LETTERS MAY BE MISSING: {why}")));
        lines
            .extend(self.may_lack_results.map(|why| format!("READERS MAY BE AHEAD OF THEIR RESULTS: {why}")));
        lines.extend(self.positions.queues.queue_notes.iter().map(|note| format!("note: {note}")));
        let share_groups = self.positions.queues.share_groups;
        let (Positioned { cursors, consumer_groups, .. }, RestoredAccess { users, rules, .. }) =
            (&self.positions, &self.access);
        let verdict =
            if self.complete { "restored, and verified by chain" } else { "NOT COMPLETE; restored the rest" };
        lines.push(format!(
            "{verdict}; also {cursors} cursors, {consumer_groups} consumer groups, {share_groups} share groups, {users} users and {rules} permissions"
        ));
        if self.access.quotas > 0 {
            lines.push(format!("{} quotas are in effect again", self.access.quotas));
        }
        if self.access.revocations > 0 {
            lines.push(format!("{} certificates are revoked again", self.access.revocations));
        }
        lines.join("\n")
    }
}
