//! Runs the steps of backups on this node. A *step* saves one raft group, and the backup tool requests it
//! from the leader.
//!
//! A step may take hours, which is too long for one request. So the step runs as a task, and each request
//! only returns its progress. A step is cancelled if the tool has not asked for a minute. A step has no
//! durable state: a new leader begins it again.
//!
//! Not here: what a step does (`super::saving`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_messages::protocol::{BackupProgress, BackupStep, EventKind};
use tidelog_state::cluster::events::{Cause, quoted};
use tidelog_wire::ids::GroupId;
use tokio::sync::{Mutex, mpsc, oneshot, watch};

use super::saving::BackupStepRunner;
use super::uploading::Uploader;
use crate::runtime::{ABANDONED_AFTER, BackupRequest};

/// Steps that a node remembers. Further ones wait.
const STEPS_MAX: usize = 4096;

/// The task and its memory.
pub(super) struct Backups {
    uploader: Uploader,
    /// By token and group.
    steps: BTreeMap<(u64, GroupId), Step>,
    /// Held while a backup is completed, so that two with the same name cannot both succeed.
    completing: Arc<Mutex<()>>,
}

struct Step {
    /// The name of the backup, and who asked for it.
    name: String,
    cause: Cause,
    progress: watch::Receiver<BackupProgress>,
    asked_at: Duration,
    /// Dropping it ends the task.
    _task: oneshot::Receiver<()>,
}

impl Backups {
    pub(super) fn new(uploader: Uploader) -> Self {
        Self { uploader, steps: BTreeMap::new(), completing: Arc::default() }
    }

    /// Answers `requests`, and ends the steps whose tools have stopped asking. Dropping the future ends all steps.
    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<BackupRequest>) {
        let clock = self.uploader.node.clock();
        let executor = self.uploader.node.executor();
        loop {
            let request = executor.timeout(self.uploader.config.pause, requests.recv()).await;
            let now = clock.now();
            self.end_abandoned(now);
            self.uploader.node.noted(|noted| noted.expire(now));
            match request {
                Ok(Some(BackupRequest { step, keep_ms, cause, reply })) => {
                    // The caller may have stopped waiting. It asks again.
                    drop(self.watch(step, keep_ms, cause, now).map(|progress| reply.send(progress)));
                }
                Ok(None) => return,
                Err(_) => {}
            }
        }
    }

    fn end_abandoned(&mut self, now: Duration) {
        let abandoned =
            self.steps.extract_if(.., |_, step| now.saturating_sub(step.asked_at) >= ABANDONED_AFTER);
        for ((_, group), Step { name, cause, progress, .. }) in abandoned {
            if let BackupProgress::Working { waits_for, .. } = &*progress.borrow() {
                let reason = waits_for.as_ref().map(|reason| format!("; it waited for this: {reason}"));
                let name = quoted(&name);
                let reason = reason.unwrap_or_default();
                let text = format!("backup {name} was abandoned in raft group {group} on this node{reason}");
                self.uploader.node.note_request(EventKind::Backup, cause, &text);
            }
        }
    }

    /// The progress of a step. Begins it if it is new. `None` if there are too many.
    fn watch(
        &mut self,
        step: BackupStep,
        keep_ms: Option<u64>,
        cause: Cause,
        asked_at: Duration,
    ) -> Option<watch::Receiver<BackupProgress>> {
        let key = (step.token, step.group);
        if let Some(known) = self.steps.get_mut(&key) {
            known.asked_at = asked_at;
            return Some(known.progress.clone());
        }
        if self.steps.len() >= STEPS_MAX {
            return None;
        }

        let (shown, progress) = watch::channel(BackupProgress::Working { segments: 0, waits_for: None });
        let name = step.name.clone();
        let saving = BackupStepRunner::run(
            self.uploader.clone(),
            Arc::clone(&self.completing),
            step,
            keep_ms,
            cause.clone(),
            shown,
        );

        let task = self.uploader.node.executor().start(Box::pin(saving));
        self.steps.insert(key, Step { name, cause, progress: progress.clone(), asked_at, _task: task });
        Some(progress)
    }
}
