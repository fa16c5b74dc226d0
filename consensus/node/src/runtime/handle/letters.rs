//! A work queue that gives up on a job writes a dead letter to another log. Retention may remove the job's
//! record only if that letter still exists. But this node may have no replica of the letter's log. So this
//! module remembers what the leaders of these logs have answered.
//!
//! A letter counts as the copy of a job only once the leader of its log has shown that the letter exists.
//! Until then, the setting `retention.finished`, which removes finished jobs, keeps the job's record. An
//! answer counts only while the settings of the letter's channel stay the same, because compaction may have
//! been on meanwhile.
//!
//! A letter below its log start has *expired*, and keeps no record. Otherwise a retention limit on the
//! letters could fill the disks with the records of their jobs.
//!
//! Not here: asking these leaders, and counting the jobs that have lost both copies (`tidelog-broker`).

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_messages::protocol::LetterGaps;
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::{Queue, QueueKey};
use tidelog_wire::ids::{LogId, Offset};

use super::NodeHandle;

/// The answers about one log.
#[derive(Debug)]
pub struct CheckedLetters {
    /// The last answer.
    pub gaps: LetterGaps,
    /// Whether the letters exist that the leader has read since it has reached its compaction goal.
    read: BTreeMap<Offset, bool>,
    /// Whether compaction may remove any letter later.
    is_compacted: bool,
    asked_with: Arc<Catalogue>,
}

impl CheckedLetters {
    /// Whether the log has a letter that was written at `offset`. `None` if its leader has yet to read it.
    #[must_use]
    pub fn has(&self, offset: Offset) -> Option<bool> {
        if (self.gaps.log_start..self.gaps.end).contains(&offset) {
            return self.read.get(&offset).copied();
        }
        Some(offset >= self.gaps.log_start)
    }

    fn frees_record(&self, offset: Offset) -> bool {
        offset < self.gaps.log_start || !self.is_compacted && self.has(offset) == Some(true)
    }
}

impl NodeHandle {
    /// What the leader of a log with letters has shown under the settings in `catalogue`.
    #[must_use]
    pub fn checked_letters(&self, catalogue: &Catalogue, log: LogId) -> Option<Arc<CheckedLetters>> {
        let checked = self.shared.checked_letters.lock().get(&log).cloned();
        checked.filter(|checked| catalogue.shares_settings_of(&checked.asked_with, log.generation))
    }

    /// Notes the answer of a log's leader. `asked_with` is the catalogue from before the question.
    pub fn note_checked_letters(
        &self,
        asked_with: Arc<Catalogue>,
        log: LogId,
        gaps: LetterGaps,
        mut read: BTreeMap<Offset, bool>,
    ) {
        let Some(channel) = asked_with.channel_of(log.generation) else { return };
        let is_compacted = asked_with.settings(channel).compacts();
        if let Some(earlier) = self.checked_letters(&asked_with, log)
            && earlier.gaps.reached == gaps.reached
        {
            read.append(&mut earlier.read.clone());
        }

        let checked = CheckedLetters { gaps, read, is_compacted, asked_with };
        self.shared.checked_letters.lock().insert(log, Arc::new(checked));
    }

    /// Forgets the answers about the logs that are no longer needed.
    pub fn retain_checked_letters(&self, is_needed: impl Fn(&LogId) -> bool) {
        self.shared.checked_letters.lock().retain(|log, _| is_needed(log));
    }

    /// The first dead letter of a queue from `log_start` on whose record `retention.finished` must keep.
    #[must_use]
    pub fn first_without_copy(
        &self,
        catalogue: &Catalogue,
        key: QueueKey,
        queue: &Queue,
        log_start: Offset,
    ) -> Option<Offset> {
        if !catalogue.needs_copies(key) {
            return None;
        }

        let mut known = BTreeMap::new();
        let holding = queue.dead_letters.range(log_start..).find(|(_, dead)| {
            let Some((log, offset)) = dead.copy() else { return true };
            let checked = known.entry(log).or_insert_with(|| self.checked_letters(catalogue, log));
            !checked.as_ref().is_some_and(|checked| checked.frees_record(offset))
        });
        holding.map(|(offset, _)| *offset)
    }
}
