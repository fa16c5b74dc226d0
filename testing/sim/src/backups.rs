//! Takes backups during the faults of a run, and restores them at its end. Both use the code of the command line.
//!
//! 1. A [`Tool`] takes one backup after the other. A backup may fail, and one that runs when the faults end may finish.
//!    In some runs, the nodes also follow a schedule (`scheduled`).
//! 2. After the run, each complete backup is restored into a new cluster ([`restore`]).
//! 3. The checker compares what that cluster serves with the history of the old one (`crate::oracle::backups`).

mod new_cluster;
mod scheduled;
mod tool;

use std::sync::Arc;
use std::time::Duration;

use tidelog_archive::{Archive, ArchiveId};
use tidelog_node::runtime::Executor;
use tidelog_operations::OperationError;
use tidelog_operations::backup::{self, BackupSummary, Options};
use tokio::sync::oneshot;

use crate::chance::Chance;
use crate::coverage::CoverageEvent;
use crate::environment::processes::Processes;
use crate::environment::store::Store;
use crate::node::{Report, SimNode};
use crate::oracle::Violation;
use crate::oracle::backups::{COMPLETE, Period};
use crate::schedule::Micros;
use crate::settings::Settings;
use crate::world::{Event, World};
pub use new_cluster::{RestoredCluster, RestoredLog, restore};
use scheduled::ScheduledBackups;
pub use tool::Tool;

/// Time between two looks at a running backup.
const LOOK_MICROS: u64 = 20_000;
/// A backup fails after this time without progress.
const TIMEOUT: Duration = Duration::from_secs(8);

/// The backups of a run.
#[derive(Debug)]
pub(crate) struct Backups {
    pub(crate) tool: Arc<Tool>,
    /// `None` in a run without a schedule.
    scheduled: Option<ScheduledBackups>,
    chance: Chance,
    /// Whether the pause before the next one has begun.
    has_paused: bool,
    running: Option<RunningBackup>,
    complete: Vec<CompleteBackup>,
}

#[derive(Debug)]
struct RunningBackup {
    name: String,
    began: Micros,
    /// The number of the master keys so far.
    masters: u8,
    result: oneshot::Receiver<Result<BackupSummary, OperationError>>,
}

#[derive(Clone, Debug)]
struct CompleteBackup {
    name: String,
    cluster: ArchiveId,
    period: Period,
    masters: u8,
}

impl Backups {
    /// `None` for a run without backups.
    pub(crate) fn of(settings: &Settings, processes: &Arc<Processes<Report>>) -> Option<Self> {
        let mut chance = Chance::new(settings.seed).fork(573);
        (settings.backups.count > 0).then(|| {
            let tool =
                Tool::new(processes.begin(Arc::default()), chance.fork(1), chance.between(500, 20_000));
            let scheduled = settings.backups.schedule.map(|_| ScheduledBackups::default());
            Self { tool, scheduled, chance, has_paused: false, running: None, complete: Vec::new() }
        })
    }

    /// Call it when a node has started.
    pub(crate) fn add(&mut self, node: &SimNode) {
        self.tool.add(node);
        if let Some(scheduled) = &self.scheduled {
            scheduled.start_on(node, self.chance.draw());
        }
    }

    /// At the end of a run: describes the backup that still runs.
    pub(crate) fn waiting(&self) -> Option<String> {
        if self.scheduled.as_ref().is_some_and(|scheduled| !scheduled.has_ended()) {
            return Some("the schedule of backups has not caught up".to_owned());
        }
        self.running.as_ref().map(|running| format!("{} has not ended", running.name))
    }

    /// When the oldest backup began that is complete, or may become so.
    pub(crate) fn first_began(&self) -> Option<Micros> {
        if self.scheduled.is_some() {
            return Some(Micros(0));
        }
        self.complete.first().map(|first| first.period.began).or_else(|| Some(self.running.as_ref()?.began))
    }

    fn begin(&mut self, now: Micros, masters: u8) {
        let name = format!("backup-{}", now.0);
        let reads_back = !self.chance.one_in(4);
        let seed = self.chance.draw();
        let options = Options {
            name: name.clone(),
            channels: Vec::new(),
            keep: None,
            reads_back,
            timeout: TIMEOUT,
            seed,
        };

        let client = self.tool.client();
        let executor: &dyn Executor = &self.tool.process;
        let result = executor.start(async move { backup::take(&client, options, &()).await });
        self.running = Some(RunningBackup { name, began: now, masters, result });
    }
}

impl World {
    /// Notes the end of the running backup, or begins the next one.
    pub(crate) fn tend_backups(&mut self) {
        let (Some(backups), now) = (&mut self.backups, self.schedule.now()) else { return };
        if let Some(RunningBackup { name, began, masters, result }) = &mut backups.running {
            let Ok(result) = result.try_recv() else {
                return self.schedule.after(LOOK_MICROS, Event::Backup);
            };
            self.trace.words(now, "backup", &format!("{name}: {result:?}"));
            self.coverage.note(if result.is_ok() {
                CoverageEvent::BackupTaken
            } else {
                CoverageEvent::BackupFailed
            });

            let name = name.clone();
            let period = Period { began: *began, ended: now };
            backups.complete.extend(result.map(|BackupSummary { cluster, .. }| CompleteBackup {
                name,
                cluster,
                period,
                masters: *masters,
            }));
            backups.running = None;
        }

        if self.calm || backups.complete.len() >= self.settings.backups.count {
            return;
        }
        if std::mem::take(&mut backups.has_paused) {
            backups.begin(now, self.settings.encryption.masters.end);
            return self.schedule.after(LOOK_MICROS, Event::Backup);
        }

        backups.has_paused = true;
        self.schedule.after(backups.chance.below(self.settings.backups.pause_micros), Event::Backup);
    }

    /// Restores each complete backup, and checks it.
    pub(crate) fn restore_backups(&mut self) -> Result<(), Violation> {
        let Some(Backups { complete, scheduled, .. }) = &self.backups else { return Ok(()) };
        let mut complete = complete.clone();
        complete.extend(scheduled.iter().flat_map(|scheduled| scheduled.to_restore(self.calm_since)));
        for CompleteBackup { name, cluster, period, masters } in complete {
            let named =
                |Violation { property, seen }| Violation::of(property, format!("{name}, {period:?}: {seen}"));
            let archive = Archive::new(Arc::<Store>::clone(&self.store), cluster);
            let restored =
                restore(archive, &name, &self.settings).map_err(|why| named(Violation::of(COMPLETE, why)))?;
            let ends: Vec<_> = restored.logs.iter().map(|(id, log)| (id, &log.offsets)).collect();
            self.trace.words(self.schedule.now(), "restored", &format!("{name}: {ends:?}"));
            self.oracles.check_restored(period, &restored, &mut self.coverage).map_err(named)?;

            let is_older = (1..=self.settings.encryption.masters.start).contains(&masters);
            self.coverage.add(CoverageEvent::RestoredAfterRetire, u64::from(is_older));
        }
        Ok(())
    }
}
