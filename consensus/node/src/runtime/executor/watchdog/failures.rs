//! A task whose step fails at each attempt wakes regularly, so it misses no deadline, but it makes no
//! progress. This module finds such series of failures.
//!
//! A task reports each attempt of a step whose failure the health report would not show otherwise. One
//! success ends a series of failures. A series is not shown once its next attempt is overdue, because its log
//! may be deleted or have another leader.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use tidelog_messages::protocol::EVENT_TEXT_BYTES_MAX;
use tidelog_state::cluster::events::one_line;

use super::{StallCause, WatchedTask};

/// The task that fails because of what a client has sent, and not because of the node.
pub const BATCH_COMPACTION: &str = "compaction of a batch";

/// A series is shown once it has lasted this long, and has [`ATTEMPTS_MIN`].
const LASTING: Duration = Duration::from_secs(120);
const ATTEMPTS_MIN: u32 = 3;
/// An attempt is overdue after twice the longest pause of its series, and this time.
const SLACK: Duration = Duration::from_secs(10);
/// After this time without an attempt, a failure begins a new series.
const KEPT: Duration = Duration::from_secs(3 * 3600);
/// Most series of one task. Those with an overdue attempt make way for a new one.
const SERIES_MAX: usize = 64;

/// The series of each task, by their subjects.
#[derive(Debug, Default)]
pub(super) struct Failures(BTreeMap<&'static str, BTreeMap<String, Series>>);

#[derive(Debug, Default)]
struct Series {
    first: Duration,
    last: Duration,
    longest_pause: Duration,
    attempts: u32,
    error: String,
}

impl Series {
    fn is_overdue(&self, now: Duration) -> bool {
        let pause =
            if self.attempts < ATTEMPTS_MIN { self.longest_pause.max(LASTING) } else { self.longest_pause };
        now.saturating_sub(self.last) > pause.saturating_mul(2).saturating_add(SLACK)
    }

    fn stall(&self, now: Duration) -> Option<StallCause> {
        let time = self.last.saturating_sub(self.first);
        (time >= LASTING && self.attempts >= ATTEMPTS_MIN && !self.is_overdue(now))
            .then(|| StallCause::Failing(time, self.error.clone()))
    }
}

impl Failures {
    pub(super) fn stalls(&self, now: Duration) -> impl Iterator<Item = (&'static str, StallCause)> {
        self.0.iter().filter_map(move |(task, all)| {
            Some((*task, all.values().filter_map(|one| one.stall(now)).max()?))
        })
    }

    fn add(&mut self, task: &'static str, subject: String, error: String, now: Duration) {
        let all = self.0.entry(task).or_default();
        let is_full = all.len() >= SERIES_MAX && !all.contains_key(&subject);
        all.retain(|_, one| if is_full { !one.is_overdue(now) } else { now.saturating_sub(one.last) < KEPT });
        if is_full && all.len() >= SERIES_MAX {
            return;
        }

        let series =
            all.entry(subject).or_insert_with(|| Series { first: now, last: now, ..Series::default() });
        series.longest_pause = series.longest_pause.max(now.saturating_sub(series.last));
        series.last = now;
        series.attempts = series.attempts.saturating_add(1);
        series.error = error;
    }
}

/// Tells the watchdog of the calling task how an attempt has ended. `subject` tells the steps of one `task` apart.
pub fn note_attempt(task: &'static str, subject: impl Display, error: Option<impl Display>) {
    let Some(current) = WatchedTask::current() else { return };
    let watchdog = &current.watchdog;
    if let Some(error) = error {
        let now = watchdog.clock.now();
        let error = one_line(&format!("{subject}: {error}"), EVENT_TEXT_BYTES_MAX);
        watchdog.known.lock().failures.add(task, subject.to_string(), error, now);
        return;
    }

    let mut known = watchdog.known.lock();
    if let Some(all) = known.failures.0.get_mut(task).filter(|all| !all.is_empty()) {
        all.remove(&subject.to_string());
    }
}
