//! What this node has learnt about the gaps of logs with dead letters. It may have no replica of these logs.
//!
//! `retention.finished` keeps the record of a dead letter until it knows that compaction has spared the letter. An answer
//! counts only while the settings of its channel stay the same, because compaction may have been on meanwhile.
//!
//! Not here: asking the leaders of these logs (`tidelog-broker`).

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::LogId;
use tidelog_wire::protocol::LetterGaps;

use super::NodeHandle;

impl NodeHandle {
    /// Where a log with dead letters may have gaps. `None` if its leader has not answered under the settings in `catalogue`.
    #[must_use]
    pub fn letter_gaps(&self, catalogue: &Catalogue, log: LogId) -> Option<LetterGaps> {
        let (gaps, asked_with) =
            self.shared.letter_gaps.lock().unwrap_or_else(PoisonError::into_inner).get(&log)?.clone();
        // A replica on this node may know a newer goal.
        let compacted_to = gaps.compacted_to.max(self.compaction_goal(log).unwrap_or_default().keys);
        catalogue
            .shares_settings_of(&asked_with, log.generation)
            .then_some(LetterGaps { compacted_to, ..gaps })
    }

    /// Notes the answer of a log's leader. `asked_with` is the catalogue from before the question.
    pub fn note_letter_gaps(&self, log: LogId, gaps: LetterGaps, asked_with: Arc<Catalogue>) {
        self.shared
            .letter_gaps
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(log, (gaps, asked_with));
    }

    /// Forgets the answers for all other logs.
    pub fn retain_letter_gaps(&self, logs: &BTreeSet<LogId>) {
        self.shared
            .letter_gaps
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|log, _| logs.contains(log));
    }
}
