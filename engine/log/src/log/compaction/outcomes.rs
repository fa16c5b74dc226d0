//! Tells a compaction whether each transactional batch was committed or aborted.
//!
//! An aborted record must not replace a committed record with the same key. So compaction decides about a
//! batch only after its outcome is proven.
//!
//! The log lists only its newest aborts. At an older batch, the compaction stops and searches the later
//! control batches, each of which commits or aborts a transaction. The search reads a limited number of bytes
//! in each step, so the caller can still pause the compaction.

use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::{Offset, ProducerId};
use tidelog_wire::lengths::narrow;
use tidelog_wire::records::TransactionEnd;

use super::CompactionStep;
use crate::log::error::ReadError;
use crate::log::reading::reader::LogReader;
use crate::transactions::Outcomes;

/// Whether a batch belongs to a transaction, and how that transaction has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// It has no records of a transaction.
    Outside,
    /// It has records of a transaction that has ended in this way.
    Ended(TransactionEnd),
}

/// The outcomes that a run knows, and the batch for which it searches.
#[derive(Debug)]
pub(super) struct Lookup {
    reader: LogReader,
    known: Outcomes,
    wanted: Option<(ProducerId, Offset)>,
}

impl Lookup {
    pub(super) fn new(reader: LogReader) -> Self {
        Self { known: reader.outcomes(), reader, wanted: None }
    }

    /// The role of the verified batch at offset `base`. `None` if [`Lookup::search`] must find it first.
    pub(super) fn role(&mut self, base: Offset, batch: &[u8]) -> Option<Role> {
        let header = BatchHeader::parse(batch).ok();
        let Some(header) = header.filter(|header| header.is_transactional() && !header.is_control()) else {
            return Some(Role::Outside);
        };
        let producer = ProducerId(header.producer_id);
        let end = self.known.of(producer, base);
        self.wanted = end.is_none().then_some((producer, base));
        end.map(Role::Ended)
    }

    /// Searches about `bytes_max` bytes. `None` if the run needs no search.
    pub(super) fn search(&mut self, bytes_max: u64) -> Result<Option<CompactionStep>, ReadError> {
        let Some((producer, base)) = self.wanted else { return Ok(None) };
        if !self.known.reaches(base) {
            self.known = Outcomes::search(base);
        }

        let from = self.known.next();
        let end = self.reader.end();
        self.reader.search_outcomes(&mut self.known, narrow(bytes_max))?;
        if self.known.of(producer, base).is_some() {
            self.wanted = None;
        } else if self.known.reaches(base) && (self.known.next() >= end || self.known.next() == from) {
            // The transaction is open. No correct leader proposes such a goal.
            return Ok(Some(CompactionStep::Waiting));
        }
        Ok(Some(CompactionStep::Working { read: bytes_max, written: 0 }))
    }
}
