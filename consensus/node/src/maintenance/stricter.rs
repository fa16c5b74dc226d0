//! Shows which records new limits would no longer keep. It proposes nothing.
//!
//! Only the limits that get stricter count. Age and number count single records, because retention ends segments until it
//! can remove them. Open transactions and running backups only delay a removal, so they save no record here.

use tidelog_engine::log::{Limit, LogReader, OldSegments, ReadError};
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{Offset, TimestampMs};

use super::limits::Limits;
use crate::runtime::{NodeHandle, Remover};

/// The limits of a channel that a change makes stricter, with their new values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StricterLimits {
    /// `retention.ms`.
    pub age_ms: Option<u64>,
    bytes: Option<u64>,
    records: Option<u64>,
    finished: bool,
}

impl StricterLimits {
    /// Compares a channel in its catalogue before and after a change.
    #[must_use]
    pub fn between(before: (&Catalogue, &Channel), after: (&Catalogue, &Channel)) -> Self {
        let old = Limits::of(before.0, before.1);
        let new = Limits::of(after.0, after.1);
        let lower = |old: Option<u64>, new: Option<u64>| new.filter(|new| old.is_none_or(|old| *new < old));
        Self {
            age_ms: lower(old.age_ms, new.age_ms),
            bytes: lower(old.bytes, new.bytes),
            records: lower(old.records, new.records),
            finished: new.finished && !old.finished,
        }
    }

    /// Whether the limits may remove more of the records that only the archive has than [`StricterLimits::first_kept`] shows.
    #[must_use]
    pub const fn needs_archive(&self) -> bool {
        self.age_ms.is_some() || self.bytes.is_some()
    }

    /// The first offset that the limits keep now, in a log that `node` leads. It may be below the log start. May block on files.
    ///
    /// # Errors
    /// As [`LogReader::append_time_from`].
    pub fn first_kept(&self, node: &NodeHandle, reader: &LogReader) -> Result<Offset, ReadError> {
        let holds = node.holds(reader);
        let end = reader.end();
        let since = self.age_ms.map(|ms| TimestampMs(node.append_time().get().saturating_sub_unsigned(ms)));
        let by_age = since.map(|since| first_since(reader, since)).transpose()?.flatten();
        let by_size =
            self.bytes.and_then(|bytes| OldSegments::default().first_kept(reader, Limit::Bytes(bytes)));
        let offsets = self.records.map(|records| holds.gaps.offsets_with(records, end));
        let by_number = offsets.map(|offsets| Offset(end.get().saturating_sub(offsets)));
        let finished = self.finished.then(|| holds.removable(Remover::Finished, Offset::ZERO..end).end);
        Ok([by_age, by_size, by_number, finished].into_iter().flatten().max().unwrap_or_default())
    }
}

/// The offset after the last record that was appended before `time`. `None` if this node has no such record.
fn first_since(reader: &LogReader, time: TimestampMs) -> Result<Option<Offset>, ReadError> {
    let is_older =
        |offset| reader.append_time_from(offset).map(|found| found.is_some_and(|found| found < time));
    let mut old = reader.start();
    let mut young = reader.end();
    if old >= young || !is_older(old)? {
        return Ok(None);
    }
    // Append times never fall within a log.
    while young.get() - old.get() > 1 {
        let middle = Offset(old.get().midpoint(young.get()));
        if is_older(middle)? {
            old = middle;
        } else {
            young = middle;
        }
    }
    Ok(Some(young))
}
