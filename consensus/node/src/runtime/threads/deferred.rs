//! Some effects of the raft core take too long to run under its lock, or should wait until proposers have
//! their answers. This file executes these effects after the lock is released. It also has the trait through
//! which the core's messages reach other nodes.
//!
//! Not here: the other effects (`super::raft_thread`).

use std::sync::Arc;

use tidelog_consensus::core::{ExportRequest, Lane, OutgoingMessage, SnapshotFetch};
use tidelog_consensus::transport::Pieces;
use tidelog_wire::ids::{GroupId, NodeId};

use super::apply_queue::ApplyQueue;
use super::writer_queue::WriterSender;
use crate::runtime::executor::Executor;

/// The work that remains after the core's lock is released.
pub(super) struct DeferredWork {
    /// Apply, if it got inputs.
    pub(super) apply: Option<Arc<ApplyQueue>>,
    pub(super) last: Option<FinalWork>,
}

/// Work that must wait until the runtime has run all tasks that are ready now, because callers wait
/// for their results. With few processors, a thread or node that is woken earlier would take the
/// processor from them.
///
/// The work is done on drop. So it is done even if the task that owns it never runs.
pub(super) struct FinalWork {
    /// Woken for new entries after the messages with the same entries were sent to the followers.
    pub(super) writer: Option<WriterSender>,
    /// Commit notices, sent to the followers after the proposers got their answers.
    pub(super) notices: Vec<OutgoingMessage>,
    pub(super) peers: Arc<dyn Peers>,
}

impl Drop for FinalWork {
    fn drop(&mut self) {
        if let Some(writer) = &self.writer {
            writer.wake();
        }
        self.notices.drain(..).for_each(|notice| send(self.peers.as_ref(), notice));
    }
}

/// Applies the new committed entries. Does the last work after all tasks that are ready now.
pub(super) fn after(executor: &dyn Executor, rest: DeferredWork) {
    if let Some(apply) = rest.apply {
        apply.work_here();
    }

    let Some(last) = rest.last else { return };
    if executor.defers_work() {
        executor.spawn(Box::pin(async move {
            let last = last;
            tokio::task::yield_now().await;
            drop(last);
        }));
    }
}

pub(super) fn send(peers: &dyn Peers, OutgoingMessage { to, lane, group, message }: OutgoingMessage) {
    match Pieces::of(message) {
        Ok(message) => peers.send(to, lane, group, message),
        Err(error) => tracing::error!("a message could not be encoded: {error}; report this as a bug"),
    }
}

/// Sends messages to other nodes. Never blocks, and drops what cannot be sent.
pub(in crate::runtime) trait Peers: Send + Sync + 'static {
    /// Sends an encoded message.
    fn send(&self, to: NodeId, lane: Lane, group: GroupId, message: Pieces);
    /// Starts to fetch a snapshot into staging. The raft thread gets the result.
    fn fetch(&self, fetch: SnapshotFetch);
    /// Releases what the fetch of the group holds, because its snapshot will not be installed.
    fn abandon(&self, group: GroupId);
    /// Starts to export the group's newest checkpoint, so that other nodes can fetch it.
    fn export(&self, request: ExportRequest);
}
