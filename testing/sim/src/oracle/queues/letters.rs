//! **One dead letter for each record that is given up**: only a dead record gets one, and a channel never gets a second.
//!
//! The ledger checks that a record has its letter before it is finished. If the dead-letter channel is created again, the
//! new one may get a letter that the deleted one had.

use bytes::Bytes;
use tidelog_consensus::entry::queues::RecordState;
use tidelog_wire::ids::{Generation, LogId, Offset, Partition};
use tidelog_wire::records::Record;

use super::records::{Log, header};
use super::{LETTERS, Others, Queues};
use crate::coverage::Seen;
use crate::oracle::compaction::records;
use crate::oracle::{Result, Violation, holds};
use crate::settings::{DEAD_LETTERS, Letters};

impl Queues {
    /// Whether the nodes write this log themselves.
    pub(crate) fn has_letters(&self, log: LogId) -> bool {
        self.channels.get(&log.generation).is_some_and(|(name, _)| name == DEAD_LETTERS)
    }

    /// The dead-letter channel `target` has appended a batch.
    ///
    /// # Errors
    /// A letter is not the first one for a dead record, or describes it wrongly.
    pub(crate) fn lettered(&mut self, target: Generation, batch: &Bytes, others: Others<'_>) -> Result<()> {
        for letter in records(batch) {
            let is_right = self.note_letter(target, &letter, others);
            let problem = is_right.map_or(Some("it names no record of a queue"), Result::err);
            problem
                .map_or(Ok(()), |problem| Err(Violation::of(LETTERS, format!("{problem}: {letter:?}"))))?;
            self.seen.note(Seen::LetterWritten);
        }
        holds(LETTERS, !records(batch).is_empty(), || "a batch of letters has no readable record".to_owned())
    }

    fn note_letter(
        &mut self,
        target: Generation,
        letter: &Record,
        (transactions, compaction): Others<'_>,
    ) -> Option<Result<(), &'static str>> {
        let text = |key: &str| header(letter, &format!("__dlq.errors.{key}"));
        let source = (text("topic")?.to_owned(), text("topic.id")?.to_owned());
        let (generation, _) = self.channels.iter().find(|(_, channel)| **channel == source)?;
        let id = LogId { generation: *generation, partition: Partition(text("partition")?.parse().ok()?) };
        let (group, offset) = (self.groups.get(text("group")?)?, Offset(text("offset")?.parse().ok()?));
        let log = Log { id, written: self.logs.get(&id)?, transactions, compaction };
        let ledger = self.ledgers.get_mut(&id)?.get_mut(&group.name)?;
        let (history, record) = (ledger.histories.get_mut(&offset)?, log.record(offset)?);
        let state = ledger.unfinished.get(&offset).map(|record| record.state);
        let is_bare = letter.key.is_none() && letter.value.is_none();
        let has_content = match group.letters {
            Letters::None => false,
            Letters::Notices => is_bare,
            Letters::Copies => {
                (&letter.key, &letter.value) == (&record.key, &record.value)
                    || is_bare && log.may_lack(offset)
            }
        };
        Some(if !history.letters.insert(target) {
            Err("the record has a letter in this channel")
        } else if !history.is_given_up && !matches!(state, Some(RecordState::Dead(_))) {
            Err("the record is not dead")
        } else if !has_content || text("delivery.count")?.parse() != Ok(history.locks.len()) {
            Err("the record had another content or count")
        } else {
            Ok(())
        })
    }
}
