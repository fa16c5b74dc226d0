//! Lets the nodes of a run follow a schedule of backups, with the task of the server and an interval of some seconds.
//!
//! The run watches the store for their manifests. After the faults, a backup must be complete that was due only then, and no
//! node may report a missed one. Then the tasks end, so that the cluster can come to rest.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_broker::Broker;
use tidelog_node::runtime::{Executor as _, NodeHandle};
use tidelog_operations::AdminClient;
use tidelog_operations::backup::schedule;
use tidelog_wire::ids::TimestampMs;
use tokio::sync::watch;

use super::CompleteBackup;
use crate::coverage::CoverageEvent;
use crate::node::{NodeProcess, SimNode};
use crate::oracle::backups::Period;
use crate::schedule::Micros;
use crate::world::{Event, World};

/// Time between two looks at the nodes and the store.
const LOOK_MICROS: u64 = 50_000;

/// The scheduled backups of a run.
#[derive(Debug, Default)]
pub(super) struct ScheduledBackups {
    has_ended: watch::Sender<bool>,
    /// The times of the cluster, each with the last look before a node had it. No backup begins before it is due.
    reached: BTreeMap<TimestampMs, Micros>,
    looked_at: Micros,
    /// By the time at which they were due.
    complete: BTreeMap<TimestampMs, CompleteBackup>,
}

impl ScheduledBackups {
    /// Starts the task on the process that runs on `node` now.
    pub(super) fn start_on(&self, node: &SimNode, seed: u64) {
        let Some(NodeProcess { process, broker, handle: Some(handle), .. }) = &node.running else { return };
        let executor = Arc::new(process.clone());
        let clock = Arc::new(process.clone());
        let client = AdminClient::new(Arc::<Broker>::clone(broker), executor, clock);
        let task = schedule::run(client, handle.clone(), |due| format!("{:015}", due.get()), seed);
        let mut has_ended = self.has_ended.subscribe();
        let mut stopping = handle.watch_stopping();
        process.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                _ = has_ended.wait_for(|has_ended| *has_ended) => {}
                _ = stopping.wait_for(|stopping| *stopping) => {}
                () = task => {}
            }
        }));
    }

    pub(super) fn has_ended(&self) -> bool {
        *self.has_ended.borrow()
    }

    /// The first and the last one that began during the faults, which end at `calm_since`.
    pub(super) fn to_restore(&self, calm_since: Micros) -> Vec<CompleteBackup> {
        let mut during = self.complete.values().filter(|backup| backup.period.began < calm_since).cloned();
        during.next().into_iter().chain(during.next_back()).collect()
    }
}

/// The name of the scheduled backup whose manifest this object is, and when it was due.
fn manifest_of(object: &str) -> Option<(&str, TimestampMs)> {
    let (_, name) = object.strip_suffix("/manifest.json")?.rsplit_once('/')?;
    Some((name, TimestampMs(name.strip_prefix("scheduled-")?.parse().ok()?)))
}

impl World {
    /// Notes the scheduled backups that are complete by now.
    pub(crate) fn watch_scheduled_backups(&mut self) {
        let Some(scheduled) = self.backups.as_mut().and_then(|backups| backups.scheduled.as_mut()) else {
            return;
        };
        let now = self.schedule.now();
        let handles = Vec::from_iter(self.nodes.values().filter_map(SimNode::handle));
        let before = std::mem::replace(&mut scheduled.looked_at, now);

        if let Some(time) = handles.iter().filter_map(|node| node.cluster_time()).max()
            && scheduled.reached.range(time..).next().is_none()
        {
            scheduled.reached.insert(time, before);
        }

        let cluster = handles.iter().find_map(|node| node.archive_id());
        for (name, due) in self.store.names().iter().filter_map(|object| manifest_of(object)) {
            let Some(cluster) = cluster.filter(|_| !scheduled.complete.contains_key(&due)) else { continue };
            let began = scheduled.reached.range(due..).next().map_or(before, |(_, look)| *look);
            let period = Period { began, ended: now };
            scheduled
                .complete
                .insert(due, CompleteBackup { name: name.to_owned(), cluster, period, masters: 0 });
            self.trace.words(now, "backup", &format!("{name}: complete"));
            self.coverage.note(CoverageEvent::ScheduledBackupTaken);
        }

        let misses =
            |node: &&NodeHandle| node.archive_report().is_some_and(|own| own.missed_backup.is_some());
        let is_late = |backup: &CompleteBackup| self.calm && backup.period.began >= self.calm_since;
        if scheduled.complete.values().any(is_late) && !handles.iter().any(misses) {
            scheduled.has_ended.send_replace(true);
        } else {
            self.schedule.after(LOOK_MICROS, Event::ScheduledBackups);
        }
    }
}
