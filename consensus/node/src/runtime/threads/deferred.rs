//! The effects of the core that are executed after its lock is released, and the way to other nodes.
//!
//! Not here: the other effects (`super::raft_thread`).

use std::sync::Arc;

use tidelog_consensus::core::{ExportRequest, FetchSnapshot, Lane, Outgoing};
use tidelog_consensus::transport::Pieces;
use tidelog_wire::ids::{GroupId, NodeId};

use super::apply_queue::ApplyBox;
use super::writer_queue::ToWriter;
use crate::runtime::executor::Executor;

/// The work that remains after the core's lock is released.
pub(super) struct Rest {
    /// Apply, if it got inputs.
    pub(super) apply: Option<Arc<ApplyBox>>,
    pub(super) last: Option<Last>,
}

/// Work that must wait until the runtime has run all tasks that are ready now, because callers wait
/// for their results. With few processors, a thread or node that is woken earlier would take the
/// processor from them.
///
/// The work is done on drop. So it is done even if the task that owns it never runs.
pub(super) struct Last {
    /// Woken for new entries after the messages with the same entries were sent to the followers.
    pub(super) writer: Option<ToWriter>,
    /// Commit notices, sent to the followers after the proposers got their answers.
    pub(super) notices: Vec<Outgoing>,
    pub(super) peers: Arc<dyn Peers>,
}

impl Drop for Last {
    fn drop(&mut self) {
        if let Some(writer) = &self.writer {
            writer.wake();
        }
        self.notices.drain(..).for_each(|notice| send(self.peers.as_ref(), notice));
    }
}

/// Applies the new committed entries. Does the last work after all tasks that are ready now.
pub(super) fn after(executor: &dyn Executor, rest: Rest) {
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

pub(super) fn send(peers: &dyn Peers, Outgoing { to, lane, group, message }: Outgoing) {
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
    fn fetch(&self, fetch: FetchSnapshot);
    /// Releases what the fetch of the group holds, because its snapshot will not be installed.
    fn abandon(&self, group: GroupId);
    /// Starts to export the group's newest checkpoint, so that other nodes can fetch it.
    fn export(&self, request: ExportRequest);
}
