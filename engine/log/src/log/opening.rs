//! Opens logs, and invalidates the handles of a log when it is removed.
//!
//! Two writers would destroy a log. So a log is first reserved for one thread, then recovered, and then given
//! its writer. If two threads open the same log, one thread gets an error.
//!
//! A node may have to open thousands of logs. Logs are independent, so each thread takes the next log and
//! recovers it alone. Opening mostly waits for the disk, so more threads than processors are useful as long
//! as the device handles parallel requests. With one thread, everything runs on the caller's thread in the
//! given order, which makes simulated starts repeatable.
//!
//! Not here: what recovery decides about a log (`crate::log::recovery`).

use std::collections::VecDeque;

use tidelog_wire::ids::{LogId, Offset};

use super::error::LogError;
use super::recovery::actions::{RecoveredLog, RecoveredState};
use super::recovery::report::LogRecovery;
use super::sessions::{Removal, Reservation, SessionEnd};
use super::shared::{SharedLog, View};
use super::writing::writer::LogWriter;
use crate::checkpoint::LogConfig;
use crate::data_directory::DataDirectory;
use crate::locks::Arc;

/// The writer of an opened log, and the report of its recovery.
pub type OpenedLog = Result<(LogWriter, LogRecovery), LogError>;

impl DataDirectory {
    /// Opens a log with the files and the state that `recover` returns.
    pub(crate) fn start_log(
        &self,
        log: LogId,
        config: LogConfig,
        recover: impl FnOnce() -> Result<RecoveredLog, LogError>,
    ) -> OpenedLog {
        let opened = self.reserve(log, config).and_then(|reserved| {
            self.core.retention.opened(log);
            let started = self.give_writer(log, config, recover()?);
            drop(reserved);
            Ok(started)
        });
        self.core.tally.log_done(opened.as_ref().map_or(0, |(writer, _)| writer.segments()));
        opened
    }

    /// Reserves a log. Fails if it is already open, since two writers would both write to it.
    fn reserve(&self, log: LogId, config: LogConfig) -> Result<Reservation<'_>, LogError> {
        let min = LogConfig::SEGMENT_BYTES_MIN;
        let max = LogConfig::SEGMENT_BYTES_MAX;
        if !(min..=max).contains(&config.segment_bytes) {
            return Err(LogError::SegmentBytes { log, found: config.segment_bytes, min, max });
        }
        self.core.sessions.reserve(log).ok_or(LogError::AlreadyOpen { log })
    }

    fn give_writer(
        &self,
        log: LogId,
        config: LogConfig,
        recovered: RecoveredLog,
    ) -> (LogWriter, LogRecovery) {
        let dir_made = !recovered.segments.is_empty();
        let RecoveredState { start, end, chain, append_time, epochs } = recovered.standing;
        let segments = recovered.segments;
        let segment_bytes = config.segment_bytes;
        let view = View {
            start,
            end,
            durable_end: end,
            chain,
            epochs,
            segments,
            segment_bytes,
            appended_bytes: 0,
            ended: None,
            transactions: Default::default(),
        };

        let shared = Arc::new(SharedLog::new(Arc::clone(&self.core), log, view, recovered.damage));
        shared.note_unread(&recovered.report.unread);
        if recovered.report.read_only.is_some() {
            shared.fence();
        }

        self.core.sessions.opened(log, shared.session, &shared);
        if !recovered.trimmed.is_empty() {
            self.core.retention.release_files(log, &recovered.trimmed);
            self.core.unlink_unnamed_of(log);
        }

        let writer = LogWriter {
            shared,
            config,
            active: recovered.active,
            append_time,
            replay: recovered.replay,
            ahead: VecDeque::new(),
            dir_made,
            next_start: Offset::ZERO,
            planned: Vec::new(),
            done: Vec::new(),
        };
        self.core.reporter.log_recovered(&recovered.report);
        (writer, recovered.report)
    }

    /// Ends the handles of a log. No thread can open it before the guard is dropped.
    pub(crate) fn begin_removal(&self, log: LogId) -> Result<Removal<'_>, LogError> {
        let removal = self.core.sessions.remove(log).ok_or(LogError::AlreadyOpen { log })?;
        if let Some(latest) = &removal.latest {
            latest.end(SessionEnd::Removed);
        }
        self.core.open_files.close_log(log);
        Ok(removal)
    }
}
