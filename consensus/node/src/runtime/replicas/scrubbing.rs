//! Scrubs: after the first damage in a log, the whole log is read and verified, so that one repair covers all
//! damage.
//!
//! A repair restarts the replica, and damaged ranges rarely occur alone. So the first damaged range starts a
//! scrub of its log, and the repair waits until the scrub ends. The repair waits for at most one minute. Then
//! it repairs what was found until then, and each further repair waits twice as long as the previous repair.
//!
//! The log marks the damage that a scrub finds, as it does for any read. The next checkpoint stores these
//! marks, which are the damaged offsets. A restart of the node ends the scrub, and the remaining marks start
//! another scrub.
//!
//! # Limits
//! | resource | limit |
//! |---|---|
//! | concurrent scrubs | one |
//! | disk | half of the time, and 128 MiB/s; 4 MiB at a time, on a blocking thread |
//! | scrubs of one log | one per hour, and only for damage that the previous scrub did not see |
//!
//! Damage that no read has found is found by the regular scrubs (`crate::maintenance`). They wait while a
//! scrub of this file runs.
//!
//! Not here: the verification itself (the engine), and the repair (`super::repair`).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tidelog_engine::log::{BadRange, VerifiedPiece};
use tidelog_state::machine::{Catalogue, LogReaders};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::lengths::wide;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{Mutex, oneshot};

use super::Replicas;
use super::error::ReplicaError;
use crate::runtime::executor::Executor;
use crate::runtime::executor::watchdog::{Pace, name_task};
use crate::runtime::snapshots::SnapshotManager;

/// Damaged ranges of a group's logs.
pub(super) type Damage = Vec<(LogId, Range<Offset>)>;

/// How long the first repair waits for the end of a scrub.
const REPAIR_AFTER: Duration = Duration::from_secs(60);
/// Minimum time between two scrubs of one log.
const AGAIN: Duration = Duration::from_secs(3600);
/// Bytes that are verified at once.
const PIECE_BYTES: u64 = 4 << 20;
/// Minimum time for these bytes: 128 MiB/s.
const PIECE_TIME: Duration = Duration::from_micros(31_250);
/// Pause after a failed verification, for example while the replica restarts.
const MISSED_PAUSE: Duration = Duration::from_millis(500);
/// A scrub ends after this number of consecutive failures.
const MISSES_MAX: u32 = 120;

/// The state of a log's scrub.
#[derive(Debug)]
enum Scrub {
    /// The scrub is running, or waits until another one ends.
    Due {
        /// When damage was first seen.
        since: Duration,
        /// The repair does not wait any longer than this.
        repair_at: Duration,
    },
    /// The scrub has ended.
    Done {
        /// The time.
        at: Duration,
        /// All damage of the log at that time.
        found: Vec<Range<Offset>>,
    },
}

/// All scrubs of this node.
#[derive(Debug, Default)]
pub(super) struct Scrubs {
    /// At most one. Returns whether it reached the end of the log.
    task: Option<oneshot::Receiver<(LogId, bool)>>,
    logs: BTreeMap<LogId, Scrub>,
}

impl Scrubs {
    /// Records the result of a scrub that has ended. Returns whether there was one.
    pub(in crate::runtime) fn collect(
        &mut self,
        now: Duration,
        catalogue: &Catalogue,
        readers: &LogReaders,
    ) -> bool {
        let Some(task) = &mut self.task else { return false };
        match task.try_recv() {
            Err(TryRecvError::Empty) => return false,
            Ok((log, true)) => {
                let found = readers.reader(log).map(|reader| reader.file_damage()).unwrap_or_default();
                let channel = catalogue.name_of(log.generation);
                tracing::info!(%log, channel, damaged_ranges = found.len(), "verified the whole log");
                self.logs.insert(log, Scrub::Done { at: now, found });
            }
            Ok((log, false)) => drop(self.logs.remove(&log)),
            Err(TryRecvError::Closed) => {
                tracing::error!("the verification of a log has panicked");
                let due = self.logs.values_mut().filter(|scrub| matches!(scrub, Scrub::Due { .. }));
                due.for_each(|scrub| *scrub = Scrub::Done { at: now, found: Vec::new() });
            }
        }

        self.task = None;
        true
    }

    /// Records which logs are damaged. Starts the next due scrub, unless one is running.
    pub(super) fn begin<'a>(
        &mut self,
        executor: &dyn Executor,
        now: Duration,
        damaged: impl Iterator<Item = &'a (LogId, Range<Offset>)>,
        catalogue: &Catalogue,
        readers: &LogReaders,
        replicas: &Arc<Mutex<Replicas>>,
    ) {
        self.note(now, damaged);
        if self.task.is_some() {
            return;
        }

        let due = self.logs.iter().find(|(_, scrub)| matches!(scrub, Scrub::Due { .. }));
        let Some((log, _)) = due else { return };
        let log = *log;
        let readers = readers.clone();
        let replicas = Arc::clone(replicas);
        let channel = catalogue.name_of(log.generation);
        tracing::info!(%log, channel, "the log is damaged; verifying all of it");
        self.task = Some(executor.start(async move {
            name_task("scrubbing", Pace::OnDemand);
            let (snapshots, turn) = {
                let replicas = replicas.lock().await;
                (Arc::clone(&replicas.snapshots), Arc::clone(&replicas.scan_turn))
            };
            let _turn = turn.lock().await;
            (log, scrub(&snapshots, &readers, log).await)
        }));
    }

    /// Makes a scrub due for each damaged log, unless one ended within the last hour or has seen
    /// all damage.
    fn note<'a>(&mut self, now: Duration, damaged: impl Iterator<Item = &'a (LogId, Range<Offset>)>) {
        let is_late = |at: Duration| now.saturating_sub(at) >= AGAIN;
        let due = || Scrub::Due { since: now, repair_at: now.saturating_add(REPAIR_AFTER) };
        let mut kept: Vec<LogId> = Vec::new();
        for (log, range) in damaged {
            kept.push(*log);
            let scrub = self.logs.entry(*log).or_insert_with(due);
            if let Scrub::Done { at, found } = scrub
                && is_late(*at)
                && !found.iter().any(|known| known.start <= range.start && range.end <= known.end)
            {
                *scrub = due();
            }
        }

        self.logs.retain(|log, scrub| match scrub {
            Scrub::Due { .. } => true,
            Scrub::Done { at, .. } => kept.contains(log) || !is_late(*at),
        });
    }

    /// Whether the repair of `damage` must wait for a scrub.
    pub(super) fn holds_back(&self, now: Duration, damage: &[(LogId, Range<Offset>)]) -> bool {
        let until = damage.iter().filter_map(|(log, _)| match self.logs.get(log)? {
            Scrub::Due { repair_at, .. } => Some(*repair_at),
            Scrub::Done { .. } => None,
        });
        until.min().is_some_and(|until| now < until)
    }

    /// Records that `damage` is being repaired. If a scrub of its logs continues, the next repair
    /// waits twice as long.
    pub(super) fn repairing(&mut self, now: Duration, damage: &[(LogId, Range<Offset>)]) {
        for (log, _) in damage {
            if let Some(Scrub::Due { since, repair_at }) = self.logs.get_mut(log) {
                *repair_at = now.saturating_add(now.saturating_sub(*since).max(REPAIR_AFTER));
            }
        }
    }
}

/// Verifies a log up to its current end. Returns whether that end was reached.
async fn scrub(snapshots: &Arc<SnapshotManager>, readers: &LogReaders, log: LogId) -> bool {
    let executor = &snapshots.executor;
    let clock = &snapshots.clock;
    let mut next = Offset::ZERO;
    let mut end = None;
    let mut misses = 0;

    while misses < MISSES_MAX {
        // While the replica restarts, its log is closed. Then the log is shorter until its last
        // entries are applied again.
        let Some(reader) = readers.reader(log) else {
            misses += 1;
            executor.sleep(MISSED_PAUSE).await;
            continue;
        };
        if next >= *end.get_or_insert_with(|| reader.end()) {
            return true;
        }

        let begun = clock.now();
        let known = reader.file_damage();
        let verified = snapshots.run(move |snapshots| async move {
            // After the node has ended, no file may be accessed.
            let open = (!snapshots.is_closed()).then_some(reader).ok_or(ReplicaError::Stopping)?;
            Ok(open.scrub(next, PIECE_BYTES).ok())
        });

        match verified.await {
            Ok(Some(piece)) if piece.next > next => {
                let metrics = &snapshots.metrics;
                metrics.scrubbed_bytes.inc_by(piece.bytes);
                metrics.scrub_damage.inc_by(wide(new_damage(&known, &piece).count()));
                next = piece.next;
                misses = 0;
            }
            Ok(_) => {
                misses += 1;
                executor.sleep(MISSED_PAUSE).await;
            }
            Err(_) => return false,
        }

        let took = clock.now().saturating_sub(begun);
        executor.sleep(took.max(PIECE_TIME.saturating_sub(took))).await;
    }
    false
}

/// The bad ranges of a piece that were not among the `known` damage before.
pub(crate) fn new_damage<'a>(
    known: &'a [Range<Offset>],
    piece: &'a VerifiedPiece,
) -> impl Iterator<Item = &'a BadRange> {
    let covers = |bad: &BadRange, known: &Range<Offset>| {
        known.start <= bad.offsets.start && bad.offsets.end <= known.end
    };
    piece.bad.iter().filter(move |bad| !known.iter().any(|known| covers(bad, known)))
}

#[cfg(test)]
mod tests;
