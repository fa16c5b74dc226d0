//! Measures the process and its directory while nothing is open, and judges whether they grow.
//!
//! The first fifth of the samples is ignored as warm-up. Of the rest, the median of the second half
//! may exceed that of the first half by a tenth plus a fixed amount. Medians are used because a
//! single sample may coincide with a moment of the allocator or the removal of a file. A leak
//! raises all samples.

#![expect(clippy::disallowed_methods, reason = "looks at the process and its files, from outside the engine")]

use std::fs;
use std::path::Path;

use procfs::process::Process;
use serde::Serialize;
use tidelog_wire::lengths::wide;

/// One measurement.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Sample {
    pub(crate) descriptors: u64,
    pub(crate) resident_kib: u64,
    pub(crate) threads: u64,
    pub(crate) disk_kib: u64,
}

/// Result for one quantity.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Trend {
    pub(crate) what: &'static str,
    pub(crate) first_half: u64,
    pub(crate) second_half: u64,
    pub(crate) allowed: u64,
    pub(crate) grows: bool,
}

/// Selects one quantity of a sample.
type Quantity = fn(&Sample) -> u64;

/// Minimum number of samples for a judgement.
pub(crate) const SAMPLES_MIN: usize = 10;

/// Fixed amount by which each median may rise in addition to a tenth.
const SLACK: [(&str, Quantity, u64); 4] = [
    ("open descriptors", |sample| sample.descriptors, 2),
    ("resident KiB", |sample| sample.resident_kib, 4 << 10),
    ("threads", |sample| sample.threads, 1),
    ("KiB on disk", |sample| sample.disk_kib, 8 << 10),
];

impl Sample {
    /// Takes a sample.
    pub(crate) fn take(dir: &Path) -> Self {
        let process = Process::myself();
        let status = process.as_ref().ok().and_then(|process| process.status().ok());
        Self {
            descriptors: process.and_then(|process| process.fd_count()).map_or(0, wide),
            resident_kib: status.as_ref().and_then(|status| status.vmrss).unwrap_or(0),
            threads: status.map_or(0, |status| status.threads),
            disk_kib: bytes_below(dir) >> 10,
        }
    }
}

/// Total length of all files below `dir`.
fn bytes_below(dir: &Path) -> u64 {
    let mut open = vec![dir.to_path_buf()];
    let mut bytes = 0;
    while let Some(dir) = open.pop() {
        let Ok(entries) = fs::read_dir(&dir) else { continue };
        for entry in entries.flatten() {
            match entry.metadata() {
                Ok(found) if found.is_dir() => open.push(entry.path()),
                Ok(found) => bytes += found.len(),
                Err(_) => {}
            }
        }
    }
    bytes
}

/// Judges the samples. Empty if there are fewer than [`SAMPLES_MIN`].
pub(crate) fn trends(samples: &[Sample]) -> Vec<Trend> {
    if samples.len() < SAMPLES_MIN {
        return Vec::new();
    }

    let warm = samples.get(samples.len() / 5..).unwrap_or_default();
    let (first, second) = warm.split_at(warm.len() / 2);
    SLACK
        .iter()
        .map(|(what, of, slack)| {
            let first_half = median(first, *of);
            let second_half = median(second, *of);
            let allowed = first_half + first_half / 10 + slack;
            Trend { what, first_half, second_half, allowed, grows: second_half > allowed }
        })
        .collect()
}

fn median(samples: &[Sample], of: Quantity) -> u64 {
    let mut values: Vec<u64> = samples.iter().map(of).collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or(0)
}
