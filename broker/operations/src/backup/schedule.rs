//! Takes the backups of a schedule, and notices a missed one.
//!
//! Each node runs this task, and only the leader of the meta group acts. The name of a backup follows from the time at which it
//! is due. So the store says whether it exists, and a new leader needs no state:
//! 1. If the store lacks the last backup that was due, the leader takes it, also hours later. It takes no older one.
//! 2. It repeats a failed attempt after a growing pause.
//! 3. After [`GRACE`], it reports the backup as missed if an attempt has failed, or if the one before is missing too.
//!
//! A node that loses the leadership finishes its attempt. If its successor takes the same backup, only one of them completes it.
//!
//! Not here: the steps of a backup (`super`), and the deletion of expired ones (`tidelog_node::maintenance`).

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::BoxFuture;
use tidelog_archive::BackupName;
use tidelog_messages::protocol::{EVENT_TEXT_BYTES_MAX, MissedBackup};
use tidelog_node::runtime::{BackupSchedule, NodeHandle};
use tidelog_state::cluster::events::one_line;
use tidelog_wire::ids::{GroupId, TimestampMs};

use super::{Options, take};
use crate::client::AdminClient;
use crate::error::OperationError;

/// The names of scheduled backups begin with this.
const PREFIX: &str = "scheduled-";
/// Time between two looks at the schedule.
const TICK: Duration = Duration::from_secs(5);
/// A listing that has the backup counts for this time. Somebody may delete it, or choose another store.
const LISTING_KEPT: Duration = Duration::from_secs(60);
/// An attempt fails after this time without progress.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Pause after the first failed attempt. It doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(900);
/// A leader has this long to catch up before it reports a backup as missed.
const GRACE: Duration = Duration::from_secs(60);

/// Follows the schedule of `node` until the future is dropped. `client` must be an administrator. `seed` is a random number.
/// `date` turns a time into the end of a name, such as `20261226-0200`. Its results must sort by time.
pub async fn run(client: AdminClient, node: NodeHandle, date: fn(TimestampMs) -> String, seed: u64) {
    let mut task = Task {
        client,
        node,
        date,
        random: Rng::with_seed(seed),
        complete: None,
        listed_at: Duration::ZERO,
        listing: None,
        waiting: None,
    };
    loop {
        task.client.sleep(TICK).await;
        Box::pin(task.run_pass()).await;
        task.report();
    }
}

/// The task and its memory. That ends with the leadership.
struct Task {
    client: AdminClient,
    node: NodeHandle,
    date: fn(TimestampMs) -> String,
    random: Rng,
    /// The complete scheduled backups. `None` before the first listing.
    complete: Option<BTreeSet<String>>,
    listed_at: Duration,
    /// A listing that the store has not answered yet. It blocks a thread, so there is only one.
    listing: Option<BoxFuture<'static, Option<Vec<BackupName>>>>,
    waiting: Option<Waiting>,
}

/// The store lacks the last backup that was due.
struct Waiting {
    /// When the first one was due that this node has waited for.
    due: TimestampMs,
    /// Since when it waits, by the monotonic clock.
    since: Duration,
    /// Why the last attempt has failed.
    error: Option<String>,
    next_attempt: Duration,
    pause: Duration,
}

/// The times at which the last two backups were due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Due {
    last: TimestampMs,
    previous: TimestampMs,
}

impl Due {
    fn at(now: TimestampMs, schedule: BackupSchedule) -> Self {
        let ms = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        let every = ms(schedule.every).max(1);
        let late = now.get().saturating_sub(ms(schedule.offset)).rem_euclid(every);
        let last = now.get().saturating_sub(late);
        Self { last: TimestampMs(last), previous: TimestampMs(last.saturating_sub(every)) }
    }
}

impl Task {
    fn name_of(&self, due: TimestampMs) -> String {
        format!("{PREFIX}{}", (self.date)(due))
    }

    /// The schedule, if this node must follow it now.
    fn duty(&self) -> Option<(BackupSchedule, Due)> {
        let leads = self.node.leader(GroupId::META) == Some(self.node.identity().node);
        let schedule = self.node.backup_schedule().filter(|_| leads)?;
        Some((schedule, Due::at(self.node.cluster_time()?, schedule)))
    }

    async fn run_pass(&mut self) {
        let Some((schedule, due)) = self.duty() else {
            self.complete = None;
            self.waiting = None;
            return;
        };
        let name = self.name_of(due.last);
        if !self.is_missing(&name).await {
            self.waiting = None;
            return;
        }
        let now = self.client.now();
        let first = Waiting { due: due.last, since: now, error: None, next_attempt: now, pause: PAUSE };
        if now < self.waiting.get_or_insert(first).next_attempt {
            return;
        }
        match self.attempt(name.clone(), schedule).await {
            Ok(()) => {
                self.complete.get_or_insert_default().insert(name);
                self.waiting = None;
            }
            Err(error) => self.note_failure(&error.to_string()),
        }
    }

    /// Whether the store is known to lack the backup. During an outage the last listing counts.
    async fn is_missing(&mut self, name: &str) -> bool {
        let is_fresh = self.client.now().saturating_sub(self.listed_at) < LISTING_KEPT;
        if is_fresh && self.complete.as_ref().is_some_and(|complete| complete.contains(name)) {
            return false;
        }
        if let Some(names) = self.list().await {
            self.listed_at = self.client.now();
            let names = names.iter().map(ToString::to_string);
            self.complete = Some(names.filter(|name| name.starts_with(PREFIX)).collect());
        }
        self.complete.as_ref().is_some_and(|complete| !complete.contains(name))
    }

    /// The complete backups. `None` if the store fails, or has not answered yet.
    async fn list(&mut self) -> Option<Vec<BackupName>> {
        let node = self.node.clone();
        let listing =
            self.listing.get_or_insert_with(|| Box::pin(async move { node.complete_backups().await }));
        let listed = self.client.executor.timeout(TICK, listing).await.ok()?;
        self.listing = None;
        listed
    }

    /// Takes a backup, and keeps the report current meanwhile.
    async fn attempt(&mut self, name: String, schedule: BackupSchedule) -> Result<(), OperationError> {
        let options = Options {
            name,
            channels: Vec::new(),
            // A backup must outlive the next one, which may be late.
            keep: schedule.keep.map(|keep| keep.max(schedule.every.saturating_mul(2))),
            reads_back: schedule.reads_back,
            timeout: TIMEOUT,
            seed: self.random.u64(..),
        };
        let client = self.client.clone();
        let mut taking = Box::pin(take(&client, options, &()));
        loop {
            match client.executor.timeout(TICK, &mut taking).await {
                Ok(taken) => return taken.map(drop),
                Err(_) => self.report(),
            }
        }
    }

    fn note_failure(&mut self, error: &str) {
        let Some(waiting) = &mut self.waiting else { return };
        waiting.error = Some(one_line(error, EVENT_TEXT_BYTES_MAX));
        waiting.next_attempt = self.client.now().saturating_add(waiting.pause);
        waiting.pause = waiting.pause.saturating_mul(2).min(PAUSE_MAX);
    }

    fn report(&self) {
        self.node.report_missed_backup(self.missed());
    }

    fn missed(&self) -> Option<MissedBackup> {
        let (schedule, due) = self.duty()?;
        let waiting = self.waiting.as_ref()?;
        let waited = self.client.now().saturating_sub(waiting.since);
        let newest = self.complete.as_ref()?.range(..self.name_of(due.last)).next_back();
        let has_skipped =
            newest.map_or(waited >= schedule.every, |newest| *newest < self.name_of(due.previous));
        let is_missed = waited >= GRACE && (waiting.error.is_some() || has_skipped);
        is_missed.then(|| MissedBackup {
            due: waiting.due,
            newest: newest.cloned(),
            error: waiting.error.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_are_due_at_fixed_times_of_the_day() {
        const HOUR: i64 = 3_600_000;
        let due = |now: i64, hours: u64| {
            let every = Duration::from_secs(hours * 3600);
            let offset = Duration::from_secs(2 * 3600);
            let due =
                Due::at(TimestampMs(now), BackupSchedule { every, offset, keep: None, reads_back: true });
            [due.previous, due.last].map(|time| time.get() / HOUR)
        };
        assert_eq!(due(50 * HOUR - 1, 24), [2, 26]);
        assert_eq!(due(50 * HOUR, 24), [26, 50]);
        assert_eq!(due(63 * HOUR, 6), [56, 62]);
    }
}
