//! A restart must not make a node trust a clock that has jumped. So the node stores what it knows about the
//! time of the cluster in `DATA/time`.
//!
//! The nodes also send each other the content of this file. So a node that has lost the file learns from the
//! other nodes.
//!
//! Not here: how a node uses the content (`super::rule`).

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use tidelog_engine::storage::{Storage, read_whole, replace_file};
use tidelog_wire::encode_struct;
use tidelog_wire::fields::Field;
use tidelog_wire::ids::TimestampMs;

const FILE: &str = "time";
const FORMAT: u16 = 1;
const FILE_BYTES_MAX: u64 = 1024;
/// Beyond this number, the oldest corrections are summed up.
const CORRECTIONS_MAX: usize = 16;

/// The file has a CRC-32C of the rest, the format in 2 bytes, and these fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::runtime) struct TimeMemory {
    /// A time that the cluster has reached.
    pub(super) reached: Option<TimestampMs>,
    /// How far the clock of the node is ahead of that time after a jump. Otherwise 0.
    pub(super) jump_ms: i64,
    /// During a doubt: the time now, by the earliest time with which records may have been stamped.
    pub(super) doubted: Option<TimestampMs>,
    pub(super) corrections: Corrections,
    /// How many confirmations of operators the time includes.
    pub(super) confirmations: u32,
}

/// The periods that the time of the cluster has skipped: the end of each, and its length in ms. They add to no age.
/// They do not overlap, so a step counts once, however many nodes have made it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Corrections {
    steps: BTreeMap<TimestampMs, i64>,
    /// The periods up to this time count as one that ends here. That only keeps records longer.
    older_end: i64,
    /// Their total length.
    older_ms: i64,
}

encode_struct! {
    TimeMemory { reached, jump_ms, doubted, corrections, confirmations }
    Corrections { steps: map CORRECTIONS_MAX, older_end, older_ms }
}

impl Corrections {
    pub(super) fn add(&mut self, at: TimestampMs, step_ms: i64) {
        self.unite(at.get().saturating_sub(step_ms.max(0)), at.get());
        self.limit();
    }

    fn limit(&mut self) {
        let surplus = self.steps.keys().nth_back(CORRECTIONS_MAX).map(|at| at.get());
        self.sum_up(surplus.unwrap_or(self.older_end));
    }

    /// Keeps only the total length of the periods up to `end`.
    fn sum_up(&mut self, end: i64) {
        self.older_end = self.older_end.max(end);
        let newer = self.steps.split_off(&TimestampMs(self.older_end.saturating_add(1)));
        let older = std::mem::replace(&mut self.steps, newer);
        self.older_ms = older.into_values().fold(self.older_ms, i64::saturating_add);
    }

    /// Adds a period, and merges it with those that it touches.
    fn unite(&mut self, mut start: i64, mut end: i64) {
        self.steps.retain(|at, ms| {
            let from = at.get().saturating_sub(*ms);
            let to = at.get();
            let is_apart = to < start || from > end;
            if !is_apart {
                start = start.min(from);
                end = end.max(to);
            }
            is_apart
        });
        self.steps.insert(TimestampMs(end), end.saturating_sub(start));
    }

    pub(super) fn merge(&mut self, other: &Self) {
        let mut other = other.clone();
        other.sum_up(self.older_end);
        self.sum_up(other.older_end);
        self.older_ms = self.older_ms.max(other.older_ms);
        for (at, step_ms) in other.steps {
            self.unite(at.get().saturating_sub(step_ms.max(0)), at.get());
        }
        self.limit();
    }

    /// The lowest stamp that a record may have if it was appended at `time` or later.
    pub(super) fn lowest_stamp(&self, time: TimestampMs) -> TimestampMs {
        let older_end = TimestampMs(self.older_end);
        self.steps.iter().rev().chain([(&older_end, &self.older_ms)]).fold(time, |time, (at, step_ms)| {
            if time <= *at { TimestampMs(time.get().saturating_sub(*step_ms)) } else { time }
        })
    }
}

impl TimeMemory {
    /// Whether more has changed since `saved` than that time has passed.
    pub(in crate::runtime) fn has_news(&self, saved: &Self) -> bool {
        self.jump_ms.abs_diff(saved.jump_ms) > 1_000
            || self.doubted.is_some() != saved.doubted.is_some()
            || self.doubted < saved.doubted
            || self.reached < saved.reached
            || self.corrections != saved.corrections
            || self.confirmations != saved.confirmations
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let fields = (FORMAT, self.clone()).to_bytes();
        [crc32c::crc32c(&fields).to_le_bytes().as_slice(), &fields].concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (crc, fields) = bytes.split_first_chunk::<4>()?;
        let (format, memory) = <(u16, Self)>::from_bytes(fields).ok()?;
        (u32::from_le_bytes(*crc) == crc32c::crc32c(fields) && format == FORMAT).then_some(memory)
    }

    /// Reads the file in the data directory. The memory is empty if there is no valid one.
    pub(in crate::runtime) fn load(storage: &dyn Storage, data: &Path) -> Self {
        let path = data.join(FILE);
        match read_whole(storage, &path, FILE_BYTES_MAX).map(|bytes| Self::decode(&bytes)) {
            Ok(Some(memory)) => return memory,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            failed => tracing::warn!(
                path = %path.display(), error = ?failed.err(),
                "the file is damaged or unreadable; the node takes the time from the other nodes and the clocks"
            ),
        }
        Self::default()
    }

    /// Replaces the file in the data directory.
    pub(in crate::runtime) fn save(&self, storage: &dyn Storage, data: &Path) -> io::Result<()> {
        replace_file(storage, &data.join(FILE), &self.encode())
    }
}
