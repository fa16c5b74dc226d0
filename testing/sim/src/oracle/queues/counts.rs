//! **No job vanishes**: each offset that a queue has reached is unfinished, delayed, a dead letter, or in one of its counts.
//!
//! The ledger knows which records are jobs, and why each one has ended. That bounds the counts `accepted`, `discarded`,
//! `filtered` and `skipped`. The sum then leaves one place for a job that the log has lost: `removed`.

use std::collections::BTreeMap;
use std::ops::Range;

use tidelog_state::queues::{Progress, QueueChange, Span};
use tidelog_wire::ids::Offset;

/// The counts of one queue, and what the ledger expects of them.
#[derive(Debug, Default)]
pub(super) struct Counts {
    /// That of its last change.
    pub(super) progress: Option<Progress>,
    pub(super) spans: BTreeMap<Offset, Span>,
    /// Earlier records are older than the queue, or compaction had reached them when it was opened.
    pub(super) jobs_from: Offset,
    /// The number of jobs that it has reached.
    pub(super) jobs: u64,
    pub(super) accepted: Bounds,
    pub(super) discarded: Bounds,
    pub(super) filtered: Bounds,
    /// The offsets before its first one that the log still has.
    pub(super) unseen: Range<Offset>,
    /// So many of those `retention.finished` has removed since the last change of a setting.
    pub(super) unseen_removed: u64,
}

/// The possible values of a count. A record may have several reasons to end.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bounds {
    min: u64,
    max: u64,
}

impl Bounds {
    /// A record ends, for a reason that `belongs` to this count, or for another one.
    pub(super) fn add(&mut self, belongs: bool, has_other_reason: bool) {
        self.min += u64::from(belongs && !has_other_reason);
        self.max += u64::from(belongs);
    }

    /// Whether the value is possible. Later values begin from it.
    fn admits(&mut self, value: u64) -> bool {
        let Self { min, max } = std::mem::replace(self, Self { min: value, max: value });
        (min..=max).contains(&value)
    }
}

impl Counts {
    /// The log starts at `start` now.
    pub(super) fn trimmed(&mut self, start: Offset, is_by_finished: bool) {
        let first = start.min(self.unseen.end).max(self.unseen.start);
        let before = std::mem::replace(&mut self.unseen.start, first);
        self.unseen_removed += if is_by_finished { first.get() - before.get() } else { 0 };
    }

    /// Whether `removed` has the unseen records. The queue counts them a moment after their removal.
    pub(super) fn has_unseen(&self) -> bool {
        let (next, skipped) = self
            .progress
            .map_or((self.unseen.end, self.unseen.end.get()), |progress| (progress.next, progress.skipped));
        skipped + self.jobs + self.unseen_removed <= next.get()
    }

    /// An entry leaves `kept` unfinished records and dead letters. The log has lost nothing from `intact_from` on. Returns
    /// what is wrong with its counts.
    pub(super) fn problem(&mut self, change: &QueueChange, kept: u64, intact_from: Offset) -> Option<String> {
        for (start, span) in &change.spans {
            match span {
                Some(span) => self.spans.insert(*start, *span),
                None => self.spans.remove(start),
            };
        }

        let progress = *self.progress.insert(change.progress);
        let Progress { next, accepted, discarded, removed, skipped, filtered, .. } = progress;
        let delayed: u64 = self.spans.values().map(|span| span.count).sum();
        let expected = (self.accepted, self.discarded, self.filtered);
        let jobs = self.jobs;
        let problem = if kept + delayed + accepted + discarded + removed + skipped + filtered != next.get() {
            format!("{kept} kept and {delayed} delayed records do not complete the sum")
        } else if !self.accepted.admits(accepted)
            || !self.discarded.admits(discarded)
            || !self.filtered.admits(filtered)
        {
            format!("the accepted, discarded and filtered records are {expected:?}")
        } else if skipped + jobs > next.get() {
            format!("it has reached {jobs} jobs, so it counts one as skipped")
        } else if removed > intact_from.get() {
            format!("the log has lost no record from {intact_from} on")
        } else {
            return None;
        };
        Some(format!("{problem}: {progress:?}"))
    }
}
