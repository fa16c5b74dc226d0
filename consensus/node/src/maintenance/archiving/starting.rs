//! An operator can give a running node another archive. This module starts the archiving tasks for each
//! archive, and ends them when the node gets the next archive.
//!
//! The tasks keep no state that a new leader would need. So new tasks continue as after a leader change.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_engine::storage::Storage;
use tokio::sync::mpsc;

use super::archived_logs::ArchivedLogs;
use super::backups::Backups;
use super::coverage::Reporter;
use super::uploading::Uploader;
use super::{Archiver, mount_point};
use crate::maintenance::scheduler::Scheduler;
use crate::runtime::{ArchiveLink, BackupRequest, NodeHandle, Pace};

/// Pause between two looks whether the node has applied the cluster settings.
const PAUSE: Duration = Duration::from_millis(50);

/// An archive whose tasks run.
#[derive(Clone)]
pub(in crate::maintenance) struct RunningArchive {
    pub(in crate::maintenance) link: Arc<ArchiveLink>,
    pub(in crate::maintenance) archived: Arc<ArchivedLogs>,
}

/// The archives of a node, one after the other.
pub(in crate::maintenance) struct Archives {
    scheduler: Scheduler,
    storage: Arc<dyn Storage>,
    /// The directory for pieces that clients read.
    cache: PathBuf,
    state: Mutex<ArchivesState>,
}

#[derive(Default)]
struct ArchivesState {
    running: Option<RunningArchive>,
    /// The number of archives so far.
    started: u32,
}

impl Archives {
    pub(in crate::maintenance) fn start(
        scheduler: &Scheduler,
        storage: Arc<dyn Storage>,
        cache: PathBuf,
    ) -> Arc<Self> {
        let archives =
            Arc::new(Self { scheduler: scheduler.clone(), storage, cache, state: Mutex::default() });
        let following = Arc::clone(&archives);
        let mut changes = scheduler.node.watch_archive();
        archives.current();
        scheduler.node.spawn("changes of the archive", Pace::OnDemand, async move {
            while changes.changed().await.is_ok() {
                following.current();
            }
        });
        archives
    }

    /// The archive that the node uses now. Starts its tasks if it is new.
    pub(in crate::maintenance) fn current(self: &Arc<Self>) -> Option<RunningArchive> {
        let mut state = self.state.lock();
        let Some(link) = self.scheduler.node.archive_link() else {
            state.running = None;
            return None;
        };
        let archived = Arc::new(ArchivedLogs::default());

        if let Some(requests) = link.serve(Arc::<ArchivedLogs>::clone(&archived)) {
            let running = RunningArchive { link: Arc::clone(&link), archived };
            let passes = Arc::clone(self).run(running.clone(), requests, state.started);
            // It may wait long for a slow store. The lag of the archive shows that.
            spawn_until_replaced(&self.scheduler.node, link, "archiving", Pace::OnDemand, passes);
            *state = ArchivesState { running: Some(running), started: state.started.saturating_add(1) };
        }
        state.running.clone()
    }

    /// The passes and the backups begin when the node knows the origin of its cluster, because that names the archive.
    async fn run(
        self: Arc<Self>,
        running: RunningArchive,
        requests: mpsc::Receiver<BackupRequest>,
        predecessors: u32,
    ) {
        let RunningArchive { link, archived } = running;
        let node = &self.scheduler.node;
        drop(node.watch_catalogue().wait_for(|catalogue| catalogue.origin().is_some()).await);
        // The cluster may have another archive than the file of this node.
        while !node.has_applied_settings(&node.catalogue()) {
            node.executor().sleep(PAUSE).await;
        }

        mount_point::ask_cluster(&self.scheduler, &link.config).await;
        let Some(uploader) = Uploader::new(node.clone(), Arc::clone(&link), archived) else { return };
        link.set_archive(uploader.archive.clone());

        let reporter = Reporter::new(self.scheduler.clone(), uploader.clone());
        node.spawn("coverage", Pace::OnDemand, Box::pin(reporter.run(Arc::clone(&link))));
        // A task of their own, because one pass may take hours.
        spawn_until_replaced(
            node,
            link,
            "backups",
            Pace::Regular,
            Backups::new(uploader.clone()).run(requests),
        );
        uploader.open_reader(Arc::clone(&self.storage), self.cache.clone(), predecessors).await;
        Archiver::new(self.scheduler.clone(), uploader).run().await;
    }
}

fn spawn_until_replaced(
    node: &NodeHandle,
    link: Arc<ArchiveLink>,
    name: &'static str,
    pace: Pace,
    task: impl Future<Output = ()> + Send + 'static,
) {
    let watching = node.clone();
    let task = Box::pin(task);
    node.spawn(name, pace, async move {
        tokio::select! {
            biased;
            () = watching.archive_replaced(&link) => {}
            () = task => {}
        }
    });
}
