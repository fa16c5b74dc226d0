//! The leader of the meta group (the raft group that replicates the cluster's metadata) needs the size and
//! the append rate of each log to balance the cluster. This module measures them for the logs of this node,
//! whenever that leader asks.
//!
//! Followers measure too, so a new leader knows its rates at once. Rates come from counters in memory. The
//! sizes of files are read only for logs that have changed, and only now and then.

use std::time::Duration;

use tidelog_engine::log::LogReader;
use tidelog_engine::log::compaction::CompactionProgress;
use tidelog_state::machine::LogReaders;
use tidelog_wire::ids::{LogId, Offset};

use crate::placement::LogReport;

/// Least time between two readings of the file sizes of a log. Meanwhile its appends are added.
const SIZES_EVERY: Duration = Duration::from_secs(15);

/// The last measurement of each open log.
#[derive(Debug, Default)]
pub(in crate::runtime) struct LoadMeter {
    at: Duration,
    /// In the order of the logs, so that a round needs no search.
    logs: Vec<(LogId, LogMeasurement)>,
}

#[derive(Clone, Copy, Debug)]
struct LogMeasurement {
    appended: u64,
    bytes: u64,
    /// When the sizes of the files were read, and the content of the log at that time.
    sized: (Duration, Content),
}

type Content = (Offset, Offset, CompactionProgress);

fn content(reader: &LogReader) -> Content {
    (reader.first_kept(), reader.end(), reader.compacted())
}

impl LoadMeter {
    /// Measures all open logs. It may block.
    pub(super) fn measure(&mut self, readers: &LogReaders, now: Duration) -> Vec<LogReport> {
        let elapsed_ms = u64::try_from(now.saturating_sub(self.at).as_millis()).unwrap_or(u64::MAX);
        let mut last = std::mem::take(&mut self.logs).into_iter().peekable();
        let mut reports = Vec::new();
        self.at = now;
        for reader in readers.all() {
            let log = reader.log();
            let appended = reader.appended_bytes();
            while last.next_if(|(other, _)| *other < log).is_some() {}

            let known = last.next_if(|(other, _)| *other == log);
            // The counter of a log that was opened again begins at zero.
            let before = known.and_then(|(_, known)| Some((known, appended.checked_sub(known.appended)?)));
            let measured = match before {
                Some((LogMeasurement { bytes, sized, .. }, growth))
                    if now.saturating_sub(sized.0) < SIZES_EVERY || sized.1 == content(&reader) =>
                {
                    LogMeasurement { appended, bytes: bytes.saturating_add(growth), sized }
                }
                Some(_) | None => {
                    LogMeasurement { appended, sized: (now, content(&reader)), bytes: reader.file_bytes() }
                }
            };

            let bytes_per_second =
                before.and_then(|(_, growth)| growth.saturating_mul(1_000).checked_div(elapsed_ms));
            reports.push(LogReport { log, bytes: measured.bytes, bytes_per_second });
            self.logs.push((log, measured));
        }
        reports
    }
}
