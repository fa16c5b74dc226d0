//! A consumer may want to start at a point in time, or must check that its position survived a change of the
//! leader (KIP-320). This module searches the history of a log for both: it finds records by time, and the
//! offset at which a leader epoch ends. A consumer whose position is behind the end of its epoch has read
//! records that this log does not have.

use tidelog_engine::log::{LogReader, ReadError};
use tidelog_messages::access::Operation;
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset, TimestampMs};

use super::Records;
use crate::error::{BrokerError, not_ready};

/// Attempts of a search by time while records leave this node.
const SEARCHES_MAX: usize = 4;
/// The epoch of restored and imported records. No leader has it.
const COPIED: LeaderEpoch = LeaderEpoch(0);
/// The highest offset of Kafka's protocol.
const NO_END: Offset = Offset(i64::MAX.unsigned_abs());

impl Records<'_> {
    /// Returns offset and time of the first record at or after `time`, or `None` if every record is older.
    /// With `any_replica`, this node's replica answers, which may lag without [`Records::catch_up`].
    pub async fn record_at_time(
        self,
        log: LogId,
        any_replica: bool,
        time: TimestampMs,
    ) -> Result<Option<(Offset, TimestampMs)>, BrokerError> {
        self.find_record(log, any_replica, Some(time)).await
    }

    /// Returns offset and time of the first record with the largest time, or `None` if the log is
    /// empty. Answers from this replica, which may lag without [`Records::catch_up`].
    pub async fn newest_record(self, log: LogId) -> Result<Option<(Offset, TimestampMs)>, BrokerError> {
        self.find_record(log, true, None).await
    }

    async fn find_record(
        self,
        log: LogId,
        any_replica: bool,
        time: Option<TimestampMs>,
    ) -> Result<Option<(Offset, TimestampMs)>, BrokerError> {
        let mut found = self.search_times(log, any_replica, time).await;
        if let Err(error) = &mut found {
            self.confirm_undecryptable(error, &mut None).await;
        }
        found
    }

    /// Searches the archived records and those on this node, for `time` or else for the largest time.
    async fn search_times(
        self,
        log: LogId,
        any_replica: bool,
        time: Option<TimestampMs>,
    ) -> Result<Option<(Offset, TimestampMs)>, BrokerError> {
        self.context.check_log(Operation::Describe, log)?;
        for _ in 0..SEARCHES_MAX {
            let (reader, _) = self.context.reader(log, any_replica).await?;
            let offsets = self.only_archived(&reader)?;
            let archived = match self.find_archived(&reader, offsets.clone(), time).await {
                // Retention or a trim has removed what the search needed.
                Err(_) if self.only_archived(&reader)? != offsets => continue,
                Ok(Some(found)) if time.is_some() => return Ok(Some(found)),
                archived => archived?,
            };

            let search = move |reader: &LogReader| match time {
                Some(time) => reader.offset_at_time(time),
                None => newest(|time| reader.offset_at_time(time)),
            };
            let here = self.look_up(log, any_replica, search).await?;

            // Neither search has seen records that left this node between them.
            let now = self.only_archived(&self.context.reader(log, any_replica).await?.0)?;
            if now.is_empty() || now.end == offsets.end {
                let is_here = archived.zip(here).is_none_or(|((_, archived), (_, here))| here > archived);
                return Ok(if is_here { here.or(archived) } else { archived });
            }
        }
        Err(not_ready!("the start of {log:#}, which moves,"))
    }

    /// Below this offset, records may be missing.
    pub fn compacted_to(self, log: LogId) -> Result<Offset, BrokerError> {
        Ok(self.context.open()?.compaction_goal(log).unwrap_or_default().keys)
    }

    /// Returns the largest leader epoch up to `epoch` that has records, and the offset after its
    /// last record. If the log has no records of so old epochs, returns `epoch` and the log start.
    /// Only the leader answers. Without [`Records::catch_up`], it may lack records that another replica has served.
    ///
    /// The newest epoch of a mirror's copy has no end, because the source may have more of its records. A consumer from
    /// there would take any end below its position for a truncation.
    pub async fn epoch_end(
        self,
        log: LogId,
        epoch: LeaderEpoch,
    ) -> Result<(LeaderEpoch, Offset), BrokerError> {
        self.context.check_log(Operation::Describe, log)?;
        let (reader, _) = self.context.reader(log, false).await?;
        Ok(if self.may_continue(&reader, epoch) { (epoch, NO_END) } else { reader.epoch_end(epoch) })
    }

    /// Whether a mirror may still bring records of `epoch`.
    fn may_continue(self, reader: &LogReader, epoch: LeaderEpoch) -> bool {
        // The log end is read first, because it may rise meanwhile.
        self.channels().is_mirrored(reader.log()) && reader.end() <= reader.epoch_end(epoch).1
    }

    /// Returns the [end of the epoch](Records::epoch_end) `last` if a consumer at `offset` has read records that this log does
    /// not have. That needs a lost disk or an unsafe recovery, because clients read committed records only.
    pub async fn divergence(
        self,
        log: LogId,
        offset: Offset,
        last: LeaderEpoch,
    ) -> Result<Option<(LeaderEpoch, Offset)>, BrokerError> {
        if self.epoch_end(log, last).await?.1 < offset {
            // Another replica may have told the client of newer records.
            self.catch_up(log).await?;
        }

        let (reader, _) = self.context.reader(log, false).await?;
        Ok((!self.has_history(&reader, offset, last)).then(|| reader.epoch_end(last)))
    }

    /// Runs a lookup that reads from disk. Their number is limited, because each may decompress a
    /// batch.
    pub(super) async fn look_up<T: Send + 'static>(
        self,
        log: LogId,
        any_replica: bool,
        look_up: impl FnOnce(&LogReader) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, BrokerError> {
        self.context.check_log(Operation::Describe, log)?;
        let reader = self.with_keys(self.context.reader(log, any_replica).await?.0)?;
        let turn = self.context.turn(&self.shared.time_lookups, self.context.deadline()).await;
        let turn = turn.ok_or_else(|| not_ready!("a lookup in the log"))?;
        self.read_log(log, move || {
            let found = look_up(&reader);
            // The lookup holds the permit, because it goes on even if the client has gone.
            drop(turn);
            found
        })
        .await
    }

    /// Whether the log has the history of a consumer that is at `offset`, after a batch of the epoch `last`.
    pub(super) fn has_history(self, reader: &LogReader, offset: Offset, last: LeaderEpoch) -> bool {
        if offset > reader.end() && self.may_continue(reader, last) {
            return true;
        }

        let log = reader.log();
        let (found, end) = reader.epoch_end(last);
        // If `last` has no records here, they are lost, with three exceptions. The current epoch cannot have lost any, and some
        // clients name it for all records. Copied records do not keep their epoch. And compaction removes records.
        offset <= end
            && (found == last
                || self.channels().leader_epoch(log) == Some(last)
                || found == COPIED
                || self.compacted_to(log).is_ok_and(|compacted| offset <= compacted))
    }
}

/// Finds the largest time by a binary search with `at`, which returns the first record at or after
/// a time.
fn newest<E>(
    at: impl Fn(TimestampMs) -> Result<Option<(Offset, TimestampMs)>, E>,
) -> Result<Option<(Offset, TimestampMs)>, E> {
    let Some(mut found) = at(TimestampMs(i64::MIN))? else { return Ok(None) };
    let mut step = 1_i64;
    let mut too_late = i64::MAX;
    loop {
        let known = found.1.get();
        if known >= too_late.saturating_sub(1) {
            return Ok(Some(found));
        }

        // First the steps double. Once a time is too late, they halve the rest.
        let half = too_late.saturating_sub(known) / 2;
        let next = known.saturating_add(step.min(half).max(1));
        match at(TimestampMs(next))? {
            Some(later) => {
                found = later;
                step = step.saturating_mul(2);
            }
            None => {
                too_late = next;
                step = i64::MAX;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    /// Finds what a walk over all records finds, also if times fall.
    #[test]
    fn the_newest_record_is_the_first_one_with_the_largest_time() {
        for times in [&[][..], &[5], &[1, 9, 3, 9, 2], &[-1, -1], &[i64::MAX - 1, 4], &[0, 1_700_000_000_000]]
        {
            let at = |time: TimestampMs| -> Result<_, Infallible> {
                let mut records = (0..).map(Offset).zip(times.iter().copied().map(TimestampMs));
                Ok(records.find(|(_, own)| *own >= time))
            };
            let largest = times.iter().copied().max().map(TimestampMs);
            let expected = largest.and_then(|largest| at(largest).unwrap());
            assert_eq!(newest(at).unwrap(), expected, "{times:?}");
        }
    }
}
