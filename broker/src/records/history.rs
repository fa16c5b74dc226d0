//! Lookups in the history of a log: records by time, and ends of leader epochs.
//!
//! Leader epochs never fall within a log, and each batch carries its own. So a binary search over
//! the offsets finds where an epoch ends, without an index that could disagree with the log.

use std::sync::Arc;

use tidelog_engine::log::{LogReader, ReadError};
use tidelog_wire::access::Operation;
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset, TimestampMs};

use crate::{Broker, BrokerError};

/// Attempts of a search by time while records leave this node.
const SEARCHES_MAX: usize = 4;

impl Broker {
    /// Returns offset and time of the first record at or after `time`, or `None` if every record is
    /// older. With `any_replica`, this one may lag without [`Broker::catch_up`].
    pub async fn record_at_time(
        &self,
        log: LogId,
        any_replica: bool,
        time: TimestampMs,
    ) -> Result<Option<(Offset, TimestampMs)>, BrokerError> {
        self.find_record(log, any_replica, Some(time)).await
    }

    /// Returns offset and time of the first record with the largest time, or `None` if the log is
    /// empty. Answers from this replica, which may lag without [`Broker::catch_up`].
    pub async fn newest_record(&self, log: LogId) -> Result<Option<(Offset, TimestampMs)>, BrokerError> {
        self.find_record(log, true, None).await
    }

    /// Searches the archived records and those on this node, for `time` or else for the largest time.
    async fn find_record(
        &self,
        log: LogId,
        any_replica: bool,
        time: Option<TimestampMs>,
    ) -> Result<Option<(Offset, TimestampMs)>, BrokerError> {
        self.check_log(Operation::Describe, log)?;
        for _ in 0..SEARCHES_MAX {
            let (reader, _) = self.reader(log, any_replica).await?;
            let offsets = self.only_archived(&reader);
            let archived = match self.find_archived(&reader, offsets.clone(), time).await {
                // Retention or a trim has removed what the search needed.
                Err(_) if self.only_archived(&reader) != offsets => continue,
                Ok(Some(found)) if time.is_some() => return Ok(Some(found)),
                archived => archived?,
            };
            let search = move |reader: &LogReader| match time {
                Some(time) => reader.offset_at_time(time),
                None => newest(|time| reader.offset_at_time(time)),
            };
            let here = self.look_up(log, any_replica, search).await?;
            // Neither search has seen records that left this node between them.
            let now = self.only_archived(&reader);
            if now.is_empty() || now.end == offsets.end {
                let is_here = archived.zip(here).is_none_or(|((_, archived), (_, here))| here > archived);
                return Ok(if is_here { here.or(archived) } else { archived });
            }
        }
        Err(BrokerError::NotReady { what: format!("the start of log {log}, which moves,") })
    }

    /// Below this offset, records may be missing.
    pub fn compacted_to(&self, log: LogId) -> Result<Offset, BrokerError> {
        Ok(self.open()?.compaction_goal(log).unwrap_or_default().keys)
    }

    /// Returns the largest leader epoch up to `epoch` that has records, and the offset after its
    /// last record. If the log has no records of so old epochs, returns `epoch` and the log start.
    /// Only the leader answers.
    pub async fn epoch_end(
        &self,
        log: LogId,
        epoch: LeaderEpoch,
    ) -> Result<(LeaderEpoch, Offset), BrokerError> {
        self.look_up(log, false, move |reader| {
            epoch_end(reader.start(), reader.end(), epoch, |offset| epoch_at(reader, offset))
        })
        .await
    }

    /// Runs a lookup that reads from disk. Their number is limited, because each may decompress a
    /// batch.
    pub(super) async fn look_up<T: Send + 'static>(
        &self,
        log: LogId,
        any_replica: bool,
        look_up: impl FnOnce(&LogReader) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, BrokerError> {
        self.check_log(Operation::Describe, log)?;
        let (reader, _) = self.reader(log, any_replica).await?;
        let turn = Arc::clone(&self.shared.time_lookups).acquire_owned();
        let Ok(Ok(turn)) = self.shared.effects.timeout(self.shared.limits.request, turn).await else {
            return Err(BrokerError::NotReady { what: "a lookup in the log".to_owned() });
        };
        self.read_log(log, move || {
            let found = look_up(&reader);
            // The lookup holds the permit, because it goes on even if the client has gone.
            drop(turn);
            found
        })
        .await
    }
}

/// Finds the largest time by a binary search with `at`, which returns the first record at or after
/// a time.
fn newest<E>(
    at: impl Fn(TimestampMs) -> Result<Option<(Offset, TimestampMs)>, E>,
) -> Result<Option<(Offset, TimestampMs)>, E> {
    let Some(mut found) = at(TimestampMs(i64::MIN))? else { return Ok(None) };
    let (mut step, mut too_late) = (1_i64, i64::MAX);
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

/// Finds the end of `epoch` in `start..end`. `epoch_at` returns the leader epoch of the batch with an
/// offset, or of the next one, and its first offset. Removed records may have been of `epoch`, so it ends
/// where the next batch begins.
fn epoch_end<E>(
    start: Offset,
    end: Offset,
    epoch: LeaderEpoch,
    epoch_at: impl Fn(Offset) -> Result<(LeaderEpoch, Offset), E>,
) -> Result<(LeaderEpoch, Offset), E> {
    let (mut known, mut newer) = (start.get(), end.get());
    // Every record below `known` is of `epoch` or older, every record from `newer` on is newer.
    while known < newer {
        let middle = known + (newer - known) / 2;
        if epoch_at(Offset(middle))?.0 > epoch { newer = middle } else { known = middle + 1 }
    }
    let last = known.checked_sub(1).filter(|last| *last >= start.get());
    let found = last.map(|last| epoch_at(Offset(last))).transpose()?;
    let next = if known < end.get() { epoch_at(Offset(known))?.1 } else { end };
    Ok((found.map_or(epoch, |(found, _)| found), next.max(Offset(known))))
}

fn epoch_at(reader: &LogReader, offset: Offset) -> Result<(LeaderEpoch, Offset), ReadError> {
    let read = reader.read(offset, 1)?;
    let header = read.batches.first().and_then(|batch| BatchHeader::parse(batch).ok());
    // Only the end of a restored log may have no batch. The engine has verified all others.
    let found = header.map(|header| (header.leader_epoch, u64::try_from(header.base_offset).unwrap_or(0)));
    Ok(found.map_or((LeaderEpoch(0), read.next), |(epoch, base)| (LeaderEpoch(epoch), Offset(base))))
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

    /// Regression: after a compaction, Kafka clients were told that records they had read were lost.
    #[test]
    fn an_epoch_ends_where_the_next_one_begins() {
        // Offsets 10 to 17.
        let epochs = [2, 2, 5, 5, 5, 7, 7, 9];
        let at = |offset: Offset| -> Result<_, Infallible> {
            Ok((LeaderEpoch(epochs[usize::try_from(offset.get() - 10).unwrap()]), offset))
        };
        let end = |epoch| epoch_end(Offset(10), Offset(18), LeaderEpoch(epoch), at).unwrap();
        assert_eq!(end(1), (LeaderEpoch(1), Offset(10)), "older than the log");
        assert_eq!(end(2), (LeaderEpoch(2), Offset(12)));
        assert_eq!(end(6), (LeaderEpoch(5), Offset(15)), "an epoch without records");
        assert_eq!(end(9), (LeaderEpoch(9), Offset(18)));
        // The records at 12 to 14 were removed.
        let compacted =
            |offset: Offset| at(if (12..15).contains(&offset.get()) { Offset(15) } else { offset });
        let found = epoch_end(Offset(10), Offset(18), LeaderEpoch(5), compacted).unwrap();
        assert_eq!(found, (LeaderEpoch(2), Offset(15)), "a client at offset 15 has lost nothing");
        let empty = epoch_end(Offset(3), Offset(3), LeaderEpoch(4), at).unwrap();
        assert_eq!(empty, (LeaderEpoch(4), Offset(3)));
    }
}
