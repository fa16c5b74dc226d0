//! A search should move only matching records over the network. So the leader of a log examines a part of the
//! log itself, forward or backward:
//!
//! 1. It reads batches as a consumer does. So the archive, compaction, transactions and permissions need no
//!    code here.
//! 2. It decompresses and filters the batches on a thread that may block. It repeats both steps until it
//!    reaches a limit.
//!
//! A log can only be read forward. So a backward scan guesses a *window* of offsets that one read covers, and
//! examines the window in reverse. The window grows over offsets without records, and shrinks if the read
//! ends early.
//!
//! A hostile producer could write records that are expensive to examine, so everything has a limit: the bytes
//! that are decompressed and returned, the time, and the scans that run at once.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{Isolation, Scan, ScanItem, ScanResult, SearchGap};
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::{Offset, TimestampMs};
use tidelog_wire::lengths::narrow;
use tidelog_wire::limits::{KIB, MIB};
use tidelog_wire::records::{BorrowedRecord, Records as BatchRecords, RecordsError};

use super::error::SearchError;
use super::matcher::{self, Match, Matcher};
use crate::effects::{Deadline, Effects};
use crate::error::{BrokerError, not_ready};
use crate::fairness::FairPermit;
use crate::records::Records;
use crate::records::fetch::{FetchLimits, FetchedBatches, LogFetch, NoBudget, range_of};

/// Scans that run at once. Each holds one read, and one decompressed batch.
pub(crate) const SCANS_MAX: usize = 4;
/// Most bytes of the items of a scan or a page, unless there is only one.
pub(super) const PAGE_BYTES_MAX: usize = 2 * MIB;
/// Bytes of the first read, and of the later ones. A read has at least one batch, even a larger one.
const FIRST_READ_BYTES: usize = 64 * KIB;
const READ_BYTES: usize = MIB;
const READS_MAX: usize = 256;
/// A scan ends with the batch that exceeds these decompressed bytes, or after this time.
const FIRST_SCAN_BYTES: usize = MIB;
const SCAN_BYTES: usize = 16 * MIB;
const TIME_MAX: Duration = Duration::from_millis(250);
/// Most records of a batch that one scan examines, and how many between two looks at the clock.
const BATCH_RECORDS_MAX: usize = 1 << 16;
const CLOCK_EVERY: usize = 32;

impl Records<'_> {
    /// Examines at least one offset, or fails. It ends before offsets that it cannot read, and the next scan reports them.
    pub(crate) async fn scan(self, scan: Scan) -> Result<ScanResult, BrokerError> {
        let log = scan.log;
        let asked = scan.offsets.clone();
        let effects = self.context.effects();
        self.context.check_log(Operation::Read, log)?;
        matcher::check(&scan.filter)?;

        let local_start = self.context.reader(log, false).await?.0.start();
        let rest = Box::pin(self.first_in_time(&scan)).await?..asked.end;
        let turn = self.context.turn(&self.shared.scans, self.context.deadline()).await;
        let mut scanner = Box::new(Scanner {
            _turn: turn.ok_or_else(|| not_ready!("a thread for a search"))?,
            matcher: Matcher::new(scan.filter.clone(), self.decoder_for(&scan.filter)),
            found: ScanResult { items: Vec::new(), rest, time: None },
            window: u64::from(scan.count).max(1),
            work_left: if scan.is_first { FIRST_SCAN_BYTES } else { SCAN_BYTES },
            bytes: 0,
            effects: effects.clone(),
            deadline: effects.after(TIME_MAX),
            scan,
        });

        for round in 0..READS_MAX {
            if scanner.is_over() {
                break;
            }

            let from = scanner.next_read(local_start);
            let bytes_max = if round == 0 { FIRST_READ_BYTES } else { READ_BYTES };
            let result = match Box::pin(self.read_for(&scanner.scan, from, bytes_max)).await {
                // The outcome of a transaction is not proven yet, or a trim has just moved the log start.
                Ok(fetched) if fetched.next_offset <= from => break,
                Ok(fetched) => {
                    let added =
                        effects.blocking(async move { (scanner.add(from, fetched).await, scanner) }).await;
                    let result;
                    (result, scanner) =
                        added.map_err(|error| BrokerError::ReadFailed { log, reason: error.to_string() })?;
                    result
                }
                Err(error) => scanner.skip(from, error),
            };

            match result {
                Err(error) if scanner.found.rest == asked => return Err(error),
                Err(_) => break,
                Ok(()) => {}
            }
        }

        if scanner.found.rest == asked && !asked.is_empty() {
            return Err(not_ready!("the next batch of {log:#}"));
        }
        Ok(scanner.found)
    }

    /// The offset before which all records of the scan are known to be too old.
    async fn first_in_time(self, scan: &Scan) -> Result<Offset, BrokerError> {
        let Range { start, end } = scan.offsets;
        let Some(since) = scan.filter.since.filter(|_| scan.is_first) else { return Ok(start) };
        let (reader, _) = self.context.reader(scan.log, false).await?;
        let known_end = reader.end();
        let found =
            self.record_at_time(scan.log, false, since).await?.map_or(known_end, |(offset, _)| offset);

        // The lookup says nothing about removed and damaged records.
        let unknown =
            reader.damage().into_iter().chain(std::iter::once(Offset::ZERO..self.start_of(&reader)?));
        let first =
            unknown.filter(|range| range.end > start).fold(found, |first, range| first.min(range.start));
        Ok(first.min(end).max(start))
    }

    async fn read_for(
        self,
        scan: &Scan,
        offset: Offset,
        bytes_max: usize,
    ) -> Result<FetchedBatches, BrokerError> {
        let isolation = if scan.filter.uncommitted { Isolation::Uncommitted } else { Isolation::Committed };
        let fetch = LogFetch { log: scan.log, offset, bytes_max, any_replica: false, isolation };
        let limits = FetchLimits { bytes_min: 1, bytes_max, wait: Duration::ZERO };
        // The limit of scans bounds the memory already.
        let fetched = self.read_logs(&[fetch], limits, &mut NoBudget).await.pop();
        fetched.unwrap_or_else(|| Err(BrokerError::Unexpected { outcome: "no log".to_owned() }))
    }
}

/// A scan in progress.
struct Scanner {
    scan: Scan,
    matcher: Matcher,
    found: ScanResult,
    /// The offsets of the next backward read.
    window: u64,
    /// Decompressed bytes that it may still examine. 0 also after any other limit.
    work_left: usize,
    /// The size of the items.
    bytes: usize,
    effects: Effects,
    deadline: Deadline,
    /// The scanner has it, because its thread goes on if the client has gone.
    _turn: FairPermit,
}

impl Scanner {
    fn is_over(&self) -> bool {
        let is_late = self.found.rest != self.scan.offsets && self.effects.has_passed(self.deadline);
        self.found.rest.is_empty() || self.work_left == 0 || is_late
    }

    /// A window reaches into the archive only if this node has none of the remaining records.
    fn next_read(&self, local_start: Offset) -> Offset {
        let Range { start, end } = self.found.rest;
        let lowest = if local_start < end { start.max(local_start) } else { start };
        if self.scan.backward { Offset(end.get().saturating_sub(self.window)).max(lowest) } else { start }
    }

    /// Moves behind `offsets`, in the direction of the scan.
    fn pass(&mut self, offsets: &Range<Offset>) {
        let rest = &mut self.found.rest;
        if self.scan.backward {
            rest.end = offsets.start.max(rest.start).min(rest.end);
        } else {
            rest.start = offsets.end.min(rest.end).max(rest.start);
        }
    }

    /// Adds an item and passes its offsets, unless it does not fit.
    fn push(&mut self, offsets: &Range<Offset>, item: ScanItem) {
        self.bytes += item.size();
        let fits = self.bytes <= narrow(self.scan.bytes_max.into()).min(PAGE_BYTES_MAX);
        // A gap may still grow, so it does not complete the count.
        let is_last = matches!(item, ScanItem::Record(_))
            && self.found.items.len() + 1 >= narrow(self.scan.count.into());
        if fits || self.found.items.is_empty() {
            self.found.items.push(item);
            self.pass(offsets);
        }
        if !fits || is_last {
            self.work_left = 0;
        }
    }

    /// Gaps with the same error code and no match between them become one.
    fn push_gap(&mut self, offsets: &Range<Offset>, error: ErrorText) {
        let start = offsets.start.max(self.found.rest.start);
        let end = offsets.end.min(self.found.rest.end);
        let count = end.get().saturating_sub(start.get());
        let ErrorText { code, message: reason } = error;
        match self.found.items.last_mut() {
            Some(ScanItem::Gap(last)) if last.code == code => {
                last.start = last.start.min(start);
                last.end = last.end.max(end);
                last.count += count;
                self.pass(offsets);
            }
            _ => {
                let gap = SearchGap { partition: self.scan.log.partition, start, end, count, reason, code };
                self.push(offsets, ScanItem::Gap(gap));
            }
        }
    }

    /// Turns the error of a read at `from` into a gap, if it names the offsets.
    fn skip(&mut self, from: Offset, error: BrokerError) -> Result<(), BrokerError> {
        let (lost, reason) = match &error {
            BrokerError::OffsetOutOfRange { start, .. } if from < *start => {
                (Offset::ZERO..*start, ErrorText::of(&SearchError::Removed))
            }
            // Damage behind `from` can hide the outcome of a transaction. The offsets before it are then unread too.
            BrokerError::DamagedRange { start, end, .. }
            | BrokerError::UnreadableRange { start, end, .. }
                if self.scan.skips_damage && from < *end =>
            {
                (from.min(*start)..*end, ErrorText::of(&error))
            }
            _ => return Err(error),
        };
        if self.scan.backward && lost.end < self.found.rest.end {
            self.window = self.found.rest.end.get() - lost.end.get();
        } else {
            self.push_gap(&lost, reason);
        }
        Ok(())
    }

    /// Examines the batches of a read at `from`, as far as the limits allow.
    async fn add(&mut self, from: Offset, fetched: FetchedBatches) -> Result<(), BrokerError> {
        let FetchedBatches { mut batches, next_offset, .. } = fetched;
        let end = self.found.rest.end;
        batches.retain(|batch| range_of(batch).is_none_or(|(first, _)| first < end));
        if self.scan.backward {
            if next_offset < end {
                let covered = next_offset.get() - from.get();
                self.window = (covered - covered / 4).min(end.get() - next_offset.get());
                return Ok(());
            }
            if batches.iter().map(Bytes::len).sum::<usize>() < READ_BYTES / 3 {
                self.window = self.window.saturating_mul(3);
            }
            batches.reverse();
        }

        for bytes in batches {
            let (first, after) = range_of(&bytes).unwrap_or((from, next_offset));
            if let Err(reason) = self.add_batch(bytes, first..after).await {
                let reason = format!("the batch at offset {first} cannot be decoded: {reason}");
                let error = BrokerError::ReadFailed { log: self.scan.log, reason };
                if !self.scan.skips_damage {
                    return Err(error);
                }
                self.push_gap(&(first..after), ErrorText::of(&error));
            }
            if self.is_over() {
                return Ok(());
            }
        }

        // Offsets around the batches may have no records.
        self.pass(&(from..next_offset));
        Ok(())
    }

    /// Passes all `offsets` of the batch, or ends the scan.
    async fn add_batch(&mut self, bytes: Bytes, offsets: Range<Offset>) -> Result<(), String> {
        let batch = AnyBatch::parse(bytes, BatchLimits::CAP).map_err(|error| error.to_string())?;
        let mut work = batch.bytes().len();
        let newest = batch.max_timestamp();
        let has_records = !batch.is_control() && batch.count() > 0;
        if has_records {
            self.found.time = Some(newest);
        }
        if has_records && newest >= self.scan.filter.since.unwrap_or(TimestampMs(i64::MIN)) {
            let records = BatchRecords::of(&batch).map_err(|error| error.to_string())?;
            work = work.max(records.bytes());
            if self.matcher.may_match(records.body()) {
                let next = self.next_records(&records).map_err(|error| error.to_string())?;
                for (number, record) in (1..).zip(next) {
                    self.examine(record).await;
                    if self.work_left == 0
                        || number == BATCH_RECORDS_MAX
                        || number % CLOCK_EVERY == 0 && self.is_over()
                    {
                        self.work_left = 0;
                        return Ok(());
                    }
                }
            }
        }

        self.pass(&offsets);
        self.work_left = self.work_left.saturating_sub(work);
        Ok(())
    }

    /// The next records of a batch, in the direction of the scan.
    fn next_records<'a>(
        &self,
        records: &'a BatchRecords,
    ) -> Result<VecDeque<BorrowedRecord<'a>>, RecordsError> {
        let mut next = VecDeque::new();
        for record in records.borrowed() {
            let record = record?;
            if record.offset < self.found.rest.start {
                continue;
            }
            if record.offset >= self.found.rest.end || !self.scan.backward && next.len() == BATCH_RECORDS_MAX
            {
                break;
            }
            if self.scan.backward {
                next.truncate(BATCH_RECORDS_MAX - 1);
                next.push_front(record);
            } else {
                next.push_back(record);
            }
        }
        Ok(next)
    }

    async fn examine(&mut self, record: BorrowedRecord<'_>) {
        let offsets = record.offset..record.offset.plus(1);
        // Backward, the newest time of the batch is the safer guess for the records that are left.
        if !self.scan.backward {
            self.found.time = Some(record.timestamp);
        }
        match self.matcher.test(record).await {
            Match::No => self.pass(&offsets),
            Match::Unknown(reason) => self.push_gap(&offsets, reason),
            Match::Yes => {
                let bytes_max = narrow(self.scan.record_bytes_max.into());
                let found = self.matcher.found(self.scan.log.partition, record, bytes_max).await;
                self.push(&offsets, ScanItem::Record(Box::new(found)));
            }
        }
    }
}
