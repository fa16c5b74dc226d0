//! Takes backups on a schedule, and reports a missed backup.
//!
//! The schedule must survive restarts and failovers without taking a backup twice. So the name of a backup
//! follows from the time at which it is due, and the store shows whether it exists. Each node runs this task,
//! but only the leader of the meta group acts. That raft group replicates the *catalogue*, the metadata of the
//! cluster.
//!
//! 1. If the store has neither the last backup that was due nor a later backup, the leader takes the due
//!    backup, even hours late. It does not make up for older backups.
//! 2. The leader retries a failed attempt after a growing pause.
//! 3. The leader stores its progress in the catalogue. The next leader continues from there, even if the
//!    store is down.
//!
//! Each node reports the backup as missed once the cluster has waited for a whole interval, or for
//! [`GRACE_TICKS`] if an attempt has failed. Only the time of waiting counts, so a new schedule has not missed
//! any backup of the past. Until all nodes support version 3 of the replicated rules (the apply version), the
//! catalogue stores no progress, and only the leader reports.
//!
//! A node that loses the leadership finishes its attempt. If the next leader takes the same backup, only one
//! of the two nodes completes it.
//!
//! Not here: the steps of a backup (`super`), and the deletion of expired backups
//! (`tidelog_node::maintenance`).

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::BoxFuture;
use tidelog_archive::BackupName;
use tidelog_messages::protocol::{EVENT_TEXT_BYTES_MAX, MissedBackup};
use tidelog_node::runtime::{BackupSchedule, NodeHandle};
use tidelog_state::cluster::events::one_line;
use tidelog_state::cluster::scheduled_backups::{AwaitedBackup, ScheduledBackups};
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::versions::SCHEDULE_VERSION;
use tidelog_wire::ids::{GroupId, Term, TimestampMs};

use super::{Options, take};
use crate::client::AdminClient;
use crate::error::OperationError;

/// The names of scheduled backups begin with this.
pub const PREFIX: &str = "scheduled-";
/// Time between two looks at the schedule.
const TICK: Duration = Duration::from_secs(5);
/// Ticks are shorter if an interval would have fewer of them. Only the simulator has such intervals.
const INTERVAL_TICKS_MIN: u32 = 24;
/// How long the leader trusts a listing of the store that has the backup. It then lists again, because somebody
/// may have deleted the backup.
const LISTING_TICKS: u32 = 12;
/// An attempt fails after this time without progress.
const TIMEOUT_TICKS: u32 = 60;
/// Pause after the first failed attempt. It doubles up to [`PAUSE_TICKS_MAX`].
const PAUSE_TICKS: u32 = 2;
const PAUSE_TICKS_MAX: u32 = 180;
/// The cluster has this long to make up for a failed attempt.
const GRACE_TICKS: u32 = 12;

/// Follows the schedule of `node` until the future is dropped. `client` must be an administrator. `seed` is a random number.
/// `date` turns a time into the end of a name, such as `20261226-0200`. Its results must sort by time.
pub async fn run(client: AdminClient, node: NodeHandle, date: fn(TimestampMs) -> String, seed: u64) {
    let mut task = Task {
        client,
        node,
        date,
        random: Rng::with_seed(seed),
        led_in: None,
        backups: None,
        attempts: Attempts::default(),
    };
    loop {
        task.client.sleep(task.ticks(1)).await;
        Box::pin(task.run_pass()).await;
        task.report();
    }
}

/// The task and its memory.
struct Task {
    client: AdminClient,
    node: NodeHandle,
    date: fn(TimestampMs) -> String,
    random: Rng,
    /// The term in which this node has last led the meta group. The next two fields belong to it.
    led_in: Option<Term>,
    /// What the catalogue should have.
    backups: Option<ScheduledBackups>,
    attempts: Attempts,
}

/// The work of a leader for one store and one schedule.
#[derive(Default)]
struct Attempts {
    /// The URL of the store, and the schedule.
    of: Option<(String, BackupSchedule)>,
    /// Until when the last listing counts, by the monotonic clock.
    listing_expires: Duration,
    /// A listing that the store has not answered yet. It blocks a thread, so there is only one.
    listing: Option<BoxFuture<'static, Option<Vec<BackupName>>>>,
    /// When the next attempt may begin, by the same clock.
    next: Duration,
    /// The pause before the next attempt. 0 unless the last attempt has failed.
    pause_ticks: u32,
}

/// When the last backup was due.
fn last_due(now: TimestampMs, schedule: BackupSchedule) -> TimestampMs {
    let ms = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    let late = now.get().saturating_sub(ms(schedule.offset)).rem_euclid(ms(schedule.every).max(1));
    TimestampMs(now.get().saturating_sub(late))
}

impl Task {
    fn name_of(&self, due: TimestampMs) -> String {
        format!("{PREFIX}{}", (self.date)(due))
    }

    fn ticks(&self, count: u32) -> Duration {
        let schedule = self.node.backup_schedule();
        schedule.map_or(TICK, |schedule| TICK.min(schedule.every / INTERVAL_TICKS_MIN)) * count
    }

    /// The term in which this node leads the meta group now, with a current catalogue.
    fn term(&self) -> Option<Term> {
        self.node.status(GroupId::META).filter(|status| status.serves).map(|status| status.term)
    }

    /// Whether the memory of this task is that of the present leader.
    fn leads(&self) -> bool {
        self.led_in.is_some() && self.led_in == self.term()
    }

    async fn run_pass(&mut self) {
        let Some(term) = self.term() else { return };
        if self.led_in.replace(term) != Some(term) {
            self.backups = self.node.catalogue().scheduled_backups().cloned();
            self.attempts = Attempts::default();
        }

        let of = self.node.archive_url().zip(self.node.backup_schedule());
        if self.attempts.of != of {
            self.attempts = Attempts { of, ..Attempts::default() };
        }

        match (self.node.backup_schedule(), self.node.cluster_time()) {
            (Some(schedule), Some(now)) => self.catch_up(schedule, now).await,
            (Some(_), None) => {}
            (None, _) => self.backups = None,
        }
        self.tell_cluster().await;
    }

    /// Makes one attempt, unless the store is known to have the last backup. During an outage the last listing counts.
    async fn catch_up(&mut self, schedule: BackupSchedule, now: TimestampMs) {
        let due = last_due(now, schedule);
        let name = self.name_of(due);
        let has_it = |backups: &ScheduledBackups| backups.newest.as_ref() >= Some(&name);
        if self.client.now() >= self.attempts.listing_expires || !self.backups.as_ref().is_some_and(has_it) {
            self.list(now).await;
        }

        let Some(backups) = &mut self.backups else {
            // A store that never answers must miss backups too.
            self.backups = Some(ScheduledBackups::default());
            return;
        };

        if has_it(backups) {
            backups.awaited = None;
            (self.attempts.next, self.attempts.pause_ticks) = Default::default();
            return;
        }

        let awaited = backups.awaited.get_or_insert(AwaitedBackup { due, since: now, error: String::new() });
        // The time may have been set back.
        awaited.since = awaited.since.min(now);
        if self.client.now() < self.attempts.next {
            return;
        }

        self.tell_cluster().await;
        match self.attempt(name.clone(), schedule).await {
            Ok(()) => {
                self.backups = Some(ScheduledBackups { newest: Some(name), awaited: None });
                self.attempts = Attempts::default();
            }
            Err(error) => self.note_failure(&error.to_string()),
        }
    }

    /// Finds the newest backup, unless the store fails or has not answered yet.
    async fn list(&mut self, now: TimestampMs) {
        let node = self.node.clone();
        let within = self.ticks(1);
        let listing = self
            .attempts
            .listing
            .get_or_insert_with(|| Box::pin(async move { node.complete_backups().await }));
        let Ok(listed) = self.client.executor.timeout(within, listing).await else { return };
        self.attempts.listing = None;

        let Some(names) = listed else { return };
        self.attempts.listing_expires = self.client.now().saturating_add(self.ticks(LISTING_TICKS));
        // A name from a clock that was ahead must not stand in for the backups until then.
        let latest = self.name_of(now);
        let names = names.iter().map(ToString::to_string);
        let newest = names.filter(|name| name.starts_with(PREFIX) && *name <= latest).max();
        self.backups.get_or_insert_default().newest = newest;
    }

    /// Takes a backup, and keeps the report current meanwhile.
    async fn attempt(&mut self, name: String, schedule: BackupSchedule) -> Result<(), OperationError> {
        let options = Options {
            name,
            channels: Vec::new(),
            // A backup must outlive the next one, which may be late.
            keep: schedule.keep.map(|keep| keep.max(schedule.every.saturating_mul(2))),
            reads_back: schedule.reads_back,
            timeout: self.ticks(TIMEOUT_TICKS),
            seed: self.random.u64(..),
        };

        let client = self.client.clone();
        let mut taking = Box::pin(take(&client, options, &()));
        loop {
            match client.executor.timeout(self.ticks(1), &mut taking).await {
                Ok(taken) => return taken.map(drop),
                Err(_) => self.report(),
            }
        }
    }

    fn note_failure(&mut self, error: &str) {
        if let Some(awaited) = self.backups.as_mut().and_then(|backups| backups.awaited.as_mut()) {
            awaited.error = one_line(error, EVENT_TEXT_BYTES_MAX);
        }
        self.attempts.pause_ticks = (self.attempts.pause_ticks * 2).clamp(PAUSE_TICKS, PAUSE_TICKS_MAX);
        self.attempts.next = self.client.now().saturating_add(self.ticks(self.attempts.pause_ticks));
    }

    /// Brings the catalogue up to date. The next pass makes up for a failure.
    fn tell_cluster(&self) -> impl Future<Output = ()> + use<> {
        let command = Command::Meta(MetaCommand::ReportBackups(self.backups.clone()));
        let is_needed = self.leads()
            && self.node.catalogue().scheduled_backups() != self.backups.as_ref()
            && self.node.readers().apply_version(GroupId::META) >= SCHEDULE_VERSION;
        let submitted = is_needed.then(|| self.node.submit(GroupId::META, command, self.ticks(1)));
        async move {
            if let Some(submitted) = submitted {
                drop(submitted.await);
            }
        }
    }

    fn report(&self) {
        self.node.report_missed_backup(self.missed());
    }

    fn missed(&self) -> Option<MissedBackup> {
        let schedule = self.node.backup_schedule()?;
        let catalogue = self.node.catalogue();
        let backups = if self.leads() { self.backups.as_ref() } else { catalogue.scheduled_backups() }?;
        let AwaitedBackup { due, since, error } = backups.awaited.clone()?;
        let waited_ms = self.node.cluster_time()?.get().saturating_sub(since.get());
        let error = Some(error).filter(|error| !error.is_empty());
        let limit = if error.is_some() { self.ticks(GRACE_TICKS) } else { schedule.every };
        let is_missed = Duration::from_millis(waited_ms.try_into().ok()?) >= limit;
        is_missed.then(|| MissedBackup { due, newest: backups.newest.clone(), error })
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
            last_due(TimestampMs(now), BackupSchedule { every, offset, keep: None, reads_back: true }).get()
                / HOUR
        };

        assert_eq!(due(50 * HOUR - 1, 24), 26);
        assert_eq!(due(50 * HOUR, 24), 50);
        assert_eq!(due(63 * HOUR, 6), 62);
    }
}
