//! To judge a lag, an operator needs two numbers about a position in a log: how many offsets follow it, and
//! how old the first unread record is. This module finds both.
//!
//! 1. Only the leader of a log answers, because a follower may lack records and would report too little.
//! 2. The age comes from the append time in the record's frame, because producers may give records any
//!    timestamp.
//! 3. The leader caches each append time that it has read. So a consumer usually costs at most one read for
//!    each commit, and no read while it hangs or has read everything. A cached time is read again after 30 s if
//!    compaction or an abort may remove its record.
//! 4. If only the archive has the record, the first append time of its segment is used instead. The age is
//!    then too high rather than too low.
//! 5. The lag is 0 if only control batches and aborted batches follow the position. Consumers commit the offset
//!    after their last record, so such batches at the end of a log would otherwise be a permanent lag. If a
//!    record follows too, the lag counts all offsets.
//!
//! An age is unknown while its read takes too long. The read continues, and the next request finds its
//! result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tidelog_archive::ArchiveReader;
use tidelog_engine::log::LogReader;
use tidelog_messages::protocol::{POSITIONS_PER_REQUEST_MAX, ReadPosition, UnreadRecords, typed};
use tidelog_node::runtime::NodeHandle;
use tidelog_wire::batch::BatchHeader;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, ProducerId, TimestampMs};
use tidelog_wire::records::TransactionEnd;
use tokio::sync::Semaphore;

use super::cache::ANSWER_WITHIN;
use crate::error::BrokerError;
use crate::monitoring::Monitoring;
use crate::place;

/// Longest wait for the reads of one request.
const READS_WITHIN: Duration = Duration::from_millis(400);
/// A time is forgotten if nobody has asked for it for so long. One that may change is read again after it.
const KEPT: Duration = Duration::from_secs(30);
/// Most remembered times.
const TIMES_MAX: usize = 250_000;
/// Most control batches and aborted batches that one read passes.
const PASSED_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct AppendTimes {
    known: Arc<Mutex<TimeCache>>,
    /// One thread reads from the disk, and one from the archive. A slow store delays no other age.
    turns: [Arc<Semaphore>; 2],
}

impl Default for AppendTimes {
    fn default() -> Self {
        Self { known: Arc::default(), turns: [1, 1].map(Semaphore::new).map(Arc::new) }
    }
}

#[derive(Debug, Default)]
struct TimeCache {
    times: BTreeMap<(LogId, Offset), TimeCacheEntry>,
    swept: Duration,
}

#[derive(Clone, Copy, Debug)]
struct TimeCacheEntry {
    found: FirstRecord,
    read: Duration,
    asked: Duration,
}

/// The first record at or after an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstRecord {
    Appended(TimestampMs),
    /// Its transaction is open, so it may still be aborted.
    Undecided(TimestampMs),
    /// Compaction and transactions have left none up to this offset.
    NoneBefore(Offset),
    Unreadable,
}

/// The offsets of a log that a consumer group has not read.
#[derive(Clone, Debug)]
struct Backlog {
    reader: LogReader,
    first: Offset,
    end: Offset,
    /// Whether compaction may remove the record at `first`.
    is_compacted: bool,
}

impl TimeCache {
    /// Whether the append time of `backlog` must be read.
    fn is_due(&mut self, backlog: &Backlog, now: Duration) -> bool {
        if backlog.first >= backlog.end {
            return false;
        }

        let has_space = self.times.len() < TIMES_MAX;
        let Some(known) = self.times.get_mut(&backlog.key()) else { return has_space };
        known.asked = now;

        let is_old = now.saturating_sub(known.read) >= KEPT;
        match known.found {
            FirstRecord::Appended(_) => is_old && backlog.is_compacted,
            FirstRecord::NoneBefore(end) => end < backlog.end,
            FirstRecord::Undecided(_) | FirstRecord::Unreadable => is_old,
        }
    }

    fn sweep(&mut self, now: Duration) {
        if now.saturating_sub(self.swept) >= KEPT {
            self.times.retain(|_, known| now.saturating_sub(known.asked) < KEPT);
            self.swept = now;
        }
    }

    fn unread(&self, backlog: &Backlog, now: TimestampMs) -> UnreadRecords {
        let end = backlog.end;
        let records = backlog.end.get().saturating_sub(backlog.first.get());
        let (records, seconds) = match self.times.get(&backlog.key()).map(|known| known.found) {
            _ if records == 0 => (0, Some(0)),
            Some(FirstRecord::NoneBefore(before)) if before >= end => (0, Some(0)),
            Some(FirstRecord::Appended(time) | FirstRecord::Undecided(time)) => {
                (records, Some(u64::try_from(now.get().saturating_sub(time.get()) / 1_000).unwrap_or(0)))
            }
            Some(FirstRecord::NoneBefore(_) | FirstRecord::Unreadable) | None => (records, None),
        };
        UnreadRecords { end, records, seconds }
    }
}

impl Backlog {
    fn key(&self) -> (LogId, Offset) {
        (self.reader.log(), self.first)
    }

    fn is_archived(&self) -> bool {
        self.first < self.reader.start()
    }

    /// May block on files.
    async fn read(&self, archive: Option<&ArchiveReader>) -> Option<FirstRecord> {
        if self.is_archived() {
            let archive = archive?.before(&self.reader).ok()?;
            let begun = archive.segment_begun(self.reader.log(), self.first).await;
            return begun.ok().map(FirstRecord::Appended);
        }

        let (first, is_decided) = self.first_record()?;
        let time = if first < self.end { self.reader.append_time_from(first).ok()? } else { None };
        let found = if is_decided { FirstRecord::Appended } else { FirstRecord::Undecided };
        Some(time.map_or(FirstRecord::NoneBefore(self.end), found))
    }

    /// Passes control batches and aborted batches. Returns the offset behind them, and whether it is stable.
    fn first_record(&self) -> Option<(Offset, bool)> {
        let stable = self.reader.stable_end();
        let outcomes = self.reader.outcomes();
        let mut at = self.first;
        let is_no_record = |header: BatchHeader| {
            let producer = ProducerId(header.producer_id);
            let base = Offset(header.base_offset.cast_unsigned());
            header.is_control()
                || header.is_transactional() && outcomes.of(producer, base) == Some(TransactionEnd::Aborted)
        };

        for _ in 0..PASSED_MAX {
            if at >= self.end {
                break;
            }

            let read = self.reader.read(at, 1).ok()?;
            if !read.batches.iter().all(|batch| BatchHeader::parse(batch).is_ok_and(is_no_record)) {
                break;
            }
            at = read.next;
        }
        Some((at, at < stable))
    }
}

impl Monitoring<'_> {
    /// Asks the leaders what lies behind `positions`. Those without an answer are missing in the result.
    pub(super) async fn unread(
        self,
        handle: &NodeHandle,
        mut positions: Vec<ReadPosition>,
    ) -> BTreeMap<ReadPosition, UnreadRecords> {
        positions.sort_unstable();
        positions.dedup();
        let catalogue = handle.catalogue();
        let effects = self.context.effects();
        let mut leaders = BTreeMap::new();
        let mut by_node = BTreeMap::<NodeId, Vec<ReadPosition>>::new();

        for position in positions {
            let Ok(group) = place::current_group(handle, &catalogue, position.log) else { continue };
            for node in leaders.entry(group).or_insert_with(|| possible_leaders(handle, group)) {
                by_node.entry(*node).or_default().push(position);
            }
        }

        let deadline = effects.after(ANSWER_WITHIN);
        let ask = |(node, positions): (NodeId, Vec<ReadPosition>)| async move {
            let mut found = Vec::new();
            for chunk in positions.chunks(POSITIONS_PER_REQUEST_MAX) {
                let asked = self.forwarder().ask_node(node, typed::node_unread(chunk.to_vec()));
                let Some(Ok(answers)) = effects.by(deadline, asked).await else { break };
                found.extend(chunk.iter().zip(answers).filter_map(|(at, unread)| Some((*at, unread?))));
            }
            found
        };
        join_all(by_node.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// What lies behind each position, in the logs that this node leads.
    pub(super) async fn unread_here(
        self,
        handle: &NodeHandle,
        positions: &[ReadPosition],
    ) -> Result<Vec<Option<UnreadRecords>>, BrokerError> {
        if positions.len() > POSITIONS_PER_REQUEST_MAX {
            let reason =
                format!("{} positions, at most {POSITIONS_PER_REQUEST_MAX} are allowed", positions.len());
            return Err(BrokerError::InvalidRequest { reason });
        }
        Ok(self.unread_with(handle, positions, usize::MAX).await)
    }

    /// As [`Monitoring::unread_here`]. Of the times that it does not remember, it reads only the first `reads_max` on the disk,
    /// and as many in the archive.
    pub(super) async fn unread_with(
        self,
        handle: &NodeHandle,
        positions: &[ReadPosition],
        reads_max: usize,
    ) -> Vec<Option<UnreadRecords>> {
        let catalogue = handle.catalogue();
        let led = self.served_groups(handle);
        let backlog = |ReadPosition { log, committed }: &ReadPosition| {
            place::current_group(handle, &catalogue, *log).ok().filter(|group| led.contains(group))?;
            let (reader, marks) = handle.readers().reader_with_marks(*log)?;
            let first = committed.unwrap_or(Offset::ZERO).max(marks.log_start(&reader));
            // A consumer group with a commit beyond the end is stuck, or skips records. It has no lag that
            // could be 0.
            let end = Some(reader.end()).filter(|end| first <= *end)?;
            Some(Backlog { first, end, is_compacted: first < marks.goal().keys, reader })
        };

        let backlogs: Vec<Option<Backlog>> = positions.iter().map(backlog).collect();
        let AppendTimes { known, turns: [disk, archive] } = &self.shared.usage.append_times;
        let now = self.context.effects().now();
        let (mut archived, mut local): (Vec<_>, Vec<_>) = {
            let mut known = known.lock();
            let due = backlogs.iter().flatten().filter(|backlog| known.is_due(backlog, now));
            due.cloned().partition(Backlog::is_archived)
        };

        archived.truncate(reads_max);
        local.truncate(reads_max);
        let reads = async { tokio::join!(self.read_times(disk, local), self.read_times(archive, archived)) };
        self.context.effects().by(self.context.effects().after(READS_WITHIN), reads).await;

        let mut known = known.lock();
        let time = handle.append_time();
        known.sweep(now);
        backlogs.iter().map(|backlog| Some(known.unread(backlog.as_ref()?, time))).collect()
    }

    /// Reads and remembers append times. Once it has its turn, it goes on if the caller stops waiting.
    async fn read_times(self, turn: &Arc<Semaphore>, backlogs: Vec<Backlog>) {
        if backlogs.is_empty() {
            return;
        }

        let Ok(turn) = Arc::clone(turn).acquire_owned().await else { return };
        let archive = self.context.attached().ok().and_then(|handle| handle.archive_reader());
        let known = Arc::clone(&self.shared.usage.append_times.known);
        let now = self.context.effects().now();
        let read = self.context.effects().blocking(async move {
            for backlog in backlogs {
                // The request before this one may have read it.
                if known.lock().is_due(&backlog, now) {
                    let found = backlog.read(archive.as_ref()).await.unwrap_or(FirstRecord::Unreadable);
                    known.lock().times.insert(backlog.key(), TimeCacheEntry { found, read: now, asked: now });
                }
            }
            drop(turn);
        });
        read.await.unwrap_or_default();
    }
}

/// The leader of `group`. A node without a replica does not know it, and gets all nodes that have one.
fn possible_leaders(handle: &NodeHandle, group: GroupId) -> Vec<NodeId> {
    if let Some(leader) = handle.leader(group) {
        return vec![leader];
    }

    let catalogue = handle.catalogue();
    let replicas = catalogue.group(group).into_iter().flat_map(|placement| placement.replicas.values());
    replicas.map(|replica| replica.node).collect()
}
