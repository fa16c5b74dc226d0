//! What a node remembers about the time, in `DATA/time`. So a restart ends no doubt.
//!
//! The nodes also tell each other their memories. A node that has lost the file learns from them.
//!
//! Not here: what follows from a memory (`super::rule`).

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
/// Beyond this number, the oldest corrections are merged.
const CORRECTIONS_MAX: usize = 16;

/// The file has a CRC-32C of the rest, the format in 2 bytes, and these fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::runtime) struct Memory {
    /// A time that the cluster has reached.
    pub(super) reached: Option<TimestampMs>,
    /// How far the clock of the node is ahead of that time after a jump. Otherwise 0.
    pub(super) jump_ms: i64,
    /// During a doubt: the time now, by the earliest time with which records may have been stamped.
    pub(super) doubted: Option<TimestampMs>,
    pub(super) corrections: Corrections,
}

/// The times at which the time of the cluster was put forward, each with its step in ms. Earlier stamps may be too low
/// by that much. The steps fall, because a correction covers all earlier ones that are not larger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Corrections {
    steps: BTreeMap<TimestampMs, i64>,
}

encode_struct! {
    Memory { reached, jump_ms, doubted, corrections }
    Corrections { steps: map CORRECTIONS_MAX }
}

impl Corrections {
    fn step_from(&self, time: TimestampMs) -> i64 {
        self.steps.range(time..).next().map_or(0, |(_, step_ms)| *step_ms)
    }

    pub(super) fn add(&mut self, at: TimestampMs, step_ms: i64) {
        if step_ms <= self.step_from(at) {
            return;
        }
        self.steps.retain(|time, known_ms| *time > at || *known_ms > step_ms);
        self.steps.insert(at, step_ms);
        if self.steps.len() > CORRECTIONS_MAX
            && let Some((_, largest)) = self.steps.pop_first()
            && let Some(mut next) = self.steps.first_entry()
        {
            next.insert(largest);
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        other.steps.iter().for_each(|(at, step_ms)| self.add(*at, *step_ms));
    }

    /// The lowest stamp that a record may have if it was appended at `time` or later.
    pub(super) fn lowest_stamp(&self, time: TimestampMs) -> TimestampMs {
        TimestampMs(time.get().saturating_sub(self.step_from(time)))
    }
}

impl Memory {
    /// Whether more has changed since `saved` than that time has passed.
    pub(in crate::runtime) fn has_news(&self, saved: &Self) -> bool {
        self.jump_ms.abs_diff(saved.jump_ms) > 1_000
            || self.doubted.is_some() != saved.doubted.is_some()
            || self.doubted < saved.doubted
            || self.reached < saved.reached
            || self.corrections != saved.corrections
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
