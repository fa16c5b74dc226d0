//! Compares the content of a log with what was appended and acknowledged.
//!
//! Does not rely on the engine. If a batch cannot be read, its frame is searched on the disk. If
//! the frame is complete and in its correct place, the engine should have read it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tidelog_engine::log::{LogReader, ReadError};
use tidelog_engine::segment::LogTag;
use tidelog_engine::segment::frame::{FRAME_HEADER_BYTES, FrameHeader, PREFIX_BYTES};
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{Position, read_whole};
use tidelog_wire::batch::{Batch, BatchLimits};
use tidelog_wire::ids::{LogId, Offset};

use super::outcome::{Outcome, Outcomes};
use super::world::{CLUSTER, batch, log_dir};

/// Whether the fault destroys durable data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
    /// No: everything acknowledged must be readable.
    None,
    /// Yes: the lost range must be reported, and nothing else may be lost.
    Destroys,
}

/// Which deviations are allowed at present.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tolerance {
    pub(crate) harm: Harm,
    /// The disk is not repaired yet.
    pub(crate) disk_is_bad: bool,
    /// The fault affected the checkpoints that record where logs start.
    pub(crate) start_may_fall: bool,
    /// The log was opened read-only, up to the unreadable part.
    pub(crate) end_may_be_low: bool,
}

impl Tolerance {
    fn may_lose(self) -> bool {
        self.disk_is_bad || self.harm == Harm::Destroys
    }
}

/// One generation of a log. Batches are identified by their numbers.
#[derive(Debug)]
pub(crate) struct Promise {
    pub(crate) log: LogId,
    /// The possible batches at each base offset.
    sent: BTreeMap<u64, BTreeSet<u64>>,
    /// Appended but not acknowledged as durable. A crash may lose these.
    written: BTreeMap<u64, u64>,
    kept: BTreeMap<u64, u64>,
    start_asked: u64,
    start_kept: u64,
}

impl Promise {
    pub(crate) fn new(log: LogId) -> Self {
        Self {
            log,
            sent: BTreeMap::new(),
            written: BTreeMap::new(),
            kept: BTreeMap::new(),
            start_asked: 0,
            start_kept: 0,
        }
    }

    /// Records that batch `number` will be appended at `base`.
    pub(crate) fn sends(&mut self, base: Offset, number: u64) {
        self.sent.entry(base.get()).or_default().insert(number);
    }

    /// Records that the append succeeded.
    pub(crate) fn wrote(&mut self, base: Offset, number: u64) {
        self.written.insert(base.get(), number);
    }

    /// Records that everything appended so far is acknowledged as durable.
    pub(crate) fn keeps_all(&mut self) {
        self.kept.append(&mut self.written);
    }

    /// Records that the log was reopened. Data without a durable acknowledgement may be lost.
    pub(crate) fn reopens(&mut self) {
        self.written.clear();
    }

    pub(crate) fn asks_start(&mut self, to: u64) {
        self.start_asked = self.start_asked.max(to);
    }

    pub(crate) fn keeps_start(&mut self, to: u64) {
        self.start_kept = self.start_kept.max(to);
    }

    /// Reads the whole log and returns the results. Everything that was read must stay readable.
    ///
    /// While the disk is faulty, a read may fail with the unreadable range, but it must never
    /// return wrong data.
    pub(crate) fn check(
        &mut self,
        reader: &LogReader,
        disk: &SimDisk,
        now: Tolerance,
    ) -> Result<Outcomes, String> {
        let mut told = Outcomes::new();
        let start = reader.start().get();
        if start > self.start_asked {
            return Err(format!("{}: the start rose to {start} by itself", self.log));
        }
        if start < self.start_kept && !now.start_may_fall {
            return Err(format!("{}: the start fell from {} to {start}", self.log, self.start_kept));
        }

        let mut read = BTreeMap::new();
        let mut missing: Vec<Range<Offset>> = Vec::new();
        let mut at = reader.start();
        while at < reader.end() {
            match reader.read(at, 3_000) {
                Ok(found) if found.next > at => {
                    for bytes in &found.batches {
                        let (base, number) = self.recognise(bytes)?;
                        read.insert(base, number);
                    }
                    at = found.next;
                }
                Ok(_) => return Err(format!("{}: a read at {at} makes no progress", self.log)),
                Err(ReadError::Damaged { range, .. }) if now.may_lose() && range.end > at => {
                    told.insert(Outcome::Damaged);
                    at = range.end;
                    missing.push(range);
                }
                Err(ReadError::Unreadable { range, .. }) if now.disk_is_bad && range.end > at => {
                    told.insert(Outcome::ReadFailed);
                    at = range.end;
                    missing.push(range);
                }
                Err(ReadError::Io { .. }) if now.disk_is_bad => {
                    told.insert(Outcome::ReadFailed);
                    return Ok(told);
                }
                Err(error) => return Err(format!("reading at {at}: {error}")),
            }
        }

        for (base, number) in self.kept.range(start..) {
            let is_missing = missing.iter().any(|range| range.contains(&Offset(*base)));
            match read.get(base) {
                Some(found) if found == number => {}
                Some(found) => return Err(format!("{}: batch {number} became {found}", self.log)),
                None if now.end_may_be_low && *base >= reader.end().get() => {}
                None if !is_missing => {
                    return Err(format!("{}: batch {number} at {base} is lost without an error", self.log));
                }
                None if !now.disk_is_bad && self.is_intact(disk, *base, *number) => {
                    return Err(format!(
                        "{}: batch {number} at {base} is intact on disk but was not read; missing: {missing:?}",
                        self.log
                    ));
                }
                None => {}
            }
        }

        if !now.disk_is_bad {
            self.kept.clear();
        }
        self.kept.append(&mut read);
        Ok(told)
    }

    /// Returns the offset and number of a batch, or an error if it was never appended here.
    fn recognise(&self, bytes: &bytes::Bytes) -> Result<(u64, u64), String> {
        let wrong = |what: &str| format!("{}: wrong data: {what}", self.log);
        let found =
            Batch::parse(bytes.clone(), BatchLimits::CAP).map_err(|error| wrong(&error.to_string()))?;
        let base = found.base_offset().ok_or_else(|| wrong("a negative offset"))?.get();
        let sent = self.sent.get(&base).ok_or_else(|| wrong(&format!("nothing was appended at {base}")))?;
        let same = |number: &u64| batch(*number).bytes().get(16..) == bytes.get(16..);
        let number = sent.iter().copied().find(same);
        number
            .map(|number| (base, number))
            .ok_or_else(|| wrong(&format!("not one of the batches appended at {base}")))
    }

    /// Whether the frame of a batch is complete in a file of this log.
    fn is_intact(&self, disk: &SimDisk, base: u64, number: u64) -> bool {
        let tag = LogTag::of(CLUSTER, self.log);
        let body = batch(number).bytes()[16..].to_vec();
        let files = disk.files().into_iter().filter(|path| path.starts_with(log_dir(self.log)));
        files.into_iter().any(|path| {
            let Ok(bytes) = read_whole(disk.storage().as_ref(), &path, 1 << 30) else { return false };
            let Some(at) = bytes.windows(body.len()).position(|window| window == body) else { return false };
            let Some(frame) = at.checked_sub(16 + FRAME_HEADER_BYTES) else { return false };
            let prefix = &bytes[frame + FRAME_HEADER_BYTES..][..PREFIX_BYTES];
            let position = Position(u64::try_from(frame).unwrap());
            prefix[..8] == base.to_be_bytes()
                && FrameHeader::decode(&bytes[frame..])
                    .is_ok_and(|header| header.verify(position, prefix, tag).is_ok())
        })
    }
}
