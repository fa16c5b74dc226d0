//! The steps of backups that run on this node.
//!
//! A step may take hours, so it runs as a task, and each request for it only returns how far it is. A step
//! ends when its tool stops asking. It has no durable state: a new leader begins it again.
//!
//! Not here: what a step does (`super::saving`).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidelog_wire::ids::GroupId;
use tidelog_wire::protocol::{BackupProgress, BackupStep};
use tokio::sync::{oneshot, watch};

use super::saving::Saving;
use super::uploading::Uploader;
use crate::runtime::handle::NodeHandle;

/// A step ends after this time without a request.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);
/// How long a request waits for the end of its step.
const ANSWER_AFTER: Duration = Duration::from_millis(500);
/// Steps that a node remembers. Further ones wait.
const STEPS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Backups {
    /// By token and group.
    steps: Mutex<BTreeMap<(u64, GroupId), Step>>,
    /// Held while a backup is completed, so that two with the same name cannot both succeed.
    pub(super) completing: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct Step {
    progress: watch::Receiver<BackupProgress>,
    asked_at: Duration,
    /// Dropping it ends the task.
    _task: oneshot::Receiver<()>,
}

impl Backups {
    fn steps(&self) -> MutexGuard<'_, BTreeMap<(u64, GroupId), Step>> {
        self.steps.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the steps whose tools have stopped asking, after each `pause`. Never returns. It runs beside the passes,
    /// because one pass may take hours.
    pub(super) async fn end_abandoned(&self, node: &NodeHandle, pause: Duration) {
        loop {
            node.shared.executor.sleep(pause).await;
            self.forget_abandoned(node.clock().now());
        }
    }

    fn forget_abandoned(&self, now: Duration) {
        self.steps().retain(|_, step| now.saturating_sub(step.asked_at) < ABANDONED_AFTER);
    }

    /// The progress of a step. Begins it if it is new. `None` if there are too many.
    fn watch(&self, uploader: Uploader, step: BackupStep) -> Option<watch::Receiver<BackupProgress>> {
        let (node, key) = (uploader.node.clone(), (step.token, step.group));
        let asked_at = node.clock().now();
        self.forget_abandoned(asked_at);
        let mut steps = self.steps();
        if let Some(known) = steps.get_mut(&key) {
            known.asked_at = asked_at;
            return Some(known.progress.clone());
        }
        if steps.len() >= STEPS_MAX {
            return None;
        }
        let (shown, progress) = watch::channel(BackupProgress::Working { segments: 0, waits_for: None });
        let mut stopping = node.watch_stopping();
        let task = node.shared.executor.start(async move {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => {}
                () = Box::pin(Saving::run(uploader, step, shown)) => {}
            }
        });
        steps.insert(key, Step { progress: progress.clone(), asked_at, _task: task });
        Some(progress)
    }
}

impl NodeHandle {
    /// Begins or continues the part of one group in a backup, and returns how far it is. This node must lead
    /// the group. Repeat the call while the step is working. `None` if the node has no archive.
    pub async fn back_up(&self, step: BackupStep) -> Option<BackupProgress> {
        let shared = self.shared.archive.as_ref()?;
        let snapshots = {
            let running = self.shared.running.lock().unwrap_or_else(PoisonError::into_inner);
            running.as_ref().map(|running| Arc::clone(&running.snapshots))
        };
        let uploader =
            snapshots.and_then(|snapshots| Uploader::new(self.clone(), snapshots, Arc::clone(shared)));
        let Some(mut progress) = uploader.and_then(|uploader| shared.backups.watch(uploader, step)) else {
            self.shared.executor.sleep(ANSWER_AFTER).await;
            let waits_for = Some("the node is starting, stopping, or busy with other backups".to_owned());
            return Some(BackupProgress::Working { segments: 0, waits_for });
        };
        let ended = async {
            drop(progress.wait_for(|progress| !matches!(progress, BackupProgress::Working { .. })).await);
        };
        self.shared.executor.timeout(ANSWER_AFTER, ended).await.unwrap_or_default();
        let now = progress.borrow().clone();
        Some(now)
    }
}
