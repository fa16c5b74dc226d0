//! Stops a node so that clients need not wait for an election, and so that the next start is fast. This file
//! also has the leadership transfers.
//!
//! [`NodeHandle::stop`] has these steps:
//! 1. Send the last events, and transfer leadership. The node still takes proposals meanwhile. When it
//!    refuses proposals, its clients can already learn the new leader.
//! 2. Take the last checkpoints, so that the next start is fast.
//! 3. Join the threads, in the order in which work passes through them.
//!
//! Every wait for other nodes has a time limit. [`NodeHandle::abandon`] does only step 3, and leaves the same
//! state as a killed process.
//!
//! Not here: what a handle does while the node runs (`super::handle`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::{GroupStatus, Input, ProposeError, Role};
use tidelog_wire::ids::{GroupId, NodeId, Term};
use tokio::sync::oneshot;

use super::handle::{NodeHandle, ThreadsAndTasks};
use super::threads::apply_queue::ApplyInput;
use super::threads::published::Statuses;

/// How long a stop waits for other nodes to take over leadership.
const HAND_OVER: Duration = Duration::from_secs(2);
/// How long a stop waits for the leaders to report whether their groups need this node, and for its last events.
const ASK_FIRST: Duration = Duration::from_millis(300);
/// Time between two requests for the same transfer. The leader gives up if the transfer target
/// lags.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// Time between two checks for new leaders.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a stop waits for the last checkpoints.
const LAST_CHECKPOINTS: Duration = Duration::from_secs(10);

impl NodeHandle {
    /// Transfers the leadership of `group` from this node to `to`, or without `to` to any suitable
    /// node. Returns once another node leads.
    ///
    /// # Errors
    /// - [`ProposeError::NotLeader`] or [`ProposeError::NoLeader`] if this node does not lead the
    ///   group.
    /// - [`ProposeError::NotReady`] if no other node took over within `within`. This node then
    ///   remains the leader.
    pub async fn transfer(
        &self,
        group: GroupId,
        to: Option<NodeId>,
        within: Duration,
    ) -> Result<(), ProposeError> {
        let here = self.identity().node;
        let leader = self.leader(group);
        if leader != Some(here) {
            return Err(ProposeError::not_leader(group, leader));
        }

        let mut statuses = self.watch_statuses();
        let handed_over = |statuses: &Statuses| {
            let status = statuses.iter().find(|status| status.group == group);
            status.is_none_or(|status| status.leader.is_some_and(|leader| leader != here))
        };
        let executor = &self.shared.executor;
        let attempts = async {
            loop {
                self.shared.inbox.push_input(Input::TransferLeader { group, to });
                if executor.timeout(ASK_AGAIN, statuses.wait_for(handed_over)).await.is_ok() {
                    return;
                }
            }
        };
        executor.timeout(within, attempts).await.map_err(|_| ProposeError::NotReady { group })
    }

    /// Stops the node: transfers leadership, refuses new proposals, takes the last checkpoints and
    /// joins the threads. Every wait for other nodes has a time limit. A second call does nothing.
    ///
    /// Logs which groups refuse writes until the node is back.
    pub async fn stop(&self) {
        let executor = &self.shared.executor;
        let needed = executor.timeout(ASK_FIRST, self.groups_that_need_it());
        let (needed, _) = tokio::join!(biased; needed, executor.timeout(ASK_FIRST, self.note_stop()));
        if let Ok(groups) = needed
            && !groups.is_empty()
        {
            tracing::warn!(
                ?groups,
                "this node is stopping; these groups refuse writes until it is back, because too few \
                 other replicas are up to date"
            );
        }

        self.hand_over().await;
        if self.shared.published.stopping.send_replace(true) {
            return;
        }

        let (done, finished) = oneshot::channel();
        self.shared.apply.push(ApplyInput::Finish(done));
        if executor.timeout(LAST_CHECKPOINTS, finished).await.is_err() {
            tracing::warn!("the last checkpoints took too long; the next start replays the raft log instead");
        }
        self.end().await;
    }

    /// Transfers the leadership of this node's groups. Returns once other nodes lead them, or no
    /// other voter is connected.
    async fn hand_over(&self) {
        let statuses = self.group_status();
        let led = statuses.iter().filter(|status| status.role == Role::Leader);
        let led: Vec<GroupId> = led.map(|status| status.group).collect();
        let mut statuses = self.watch_statuses();
        let mut asked: BTreeMap<GroupId, (Term, Duration)> = BTreeMap::new();
        let handed_over = async {
            loop {
                let open = self.without_another_leader(&led);
                let now = self.clock().now();
                if open.is_empty() {
                    return;
                }

                for status in open.iter().filter(|status| status.role == Role::Leader) {
                    // If all nodes stop, the transfer target may have stopped already. Then this
                    // node leads again, in a new term, and must request a new transfer.
                    let group = status.group;
                    let term = status.term;
                    let is_recent =
                        |(then, at): &(Term, Duration)| *then == term && now.saturating_sub(*at) < ASK_AGAIN;
                    if !asked.get(&group).is_some_and(is_recent) {
                        asked.insert(group, (term, now));
                        self.shared.inbox.push_input(Input::TransferLeader { group, to: None });
                    }
                }

                // The time limit is necessary, because a lost connection may change no status.
                drop(self.shared.executor.timeout(CHECK_INTERVAL, statuses.changed()).await);
            }
        };

        if self.shared.executor.timeout(HAND_OVER, handed_over).await.is_err() {
            tracing::warn!(
                "leadership was not transferred for every group; the other nodes elect leaders after a \
                 timeout"
            );
        }
    }

    /// The groups among `groups` that no other node leads although another voter is connected.
    fn without_another_leader(&self, groups: &[GroupId]) -> Vec<Arc<GroupStatus>> {
        let here = self.identity().node;
        let connected = self.connected_peers();
        let is_open = |status: &&Arc<GroupStatus>| {
            let mut voters = status.members.voters.iter().filter_map(|voter| status.members.node_of(*voter));
            groups.contains(&status.group)
                && status.leader.is_none_or(|leader| leader == here)
                && voters.any(|node| connected.contains(&node))
        };
        self.group_status().iter().filter(is_open).cloned().collect()
    }

    /// Ends the node at once, as if the process had been killed. It transfers no leadership, takes
    /// no checkpoints and drops unfinished work. The data directory can be opened again after all
    /// handles and readers are dropped.
    pub async fn abandon(&self) {
        self.shared.published.stopping.send_replace(true);
        self.end().await;
    }

    /// Stops the transport, and joins the threads in the order in which work passes through them. The log writer, the
    /// log reader and the checkpointer end when all senders of their channels are dropped. Only tasks and threads that
    /// end earlier hold such senders.
    async fn end(&self) {
        if let Some(transport) = self.transport() {
            transport.stop().await;
        }

        let running = self.shared.running.lock().take();
        let Some(ThreadsAndTasks { threads, ending, tasks }) = running else { return };
        let shared = Arc::clone(&self.shared);
        // This continues if the caller stops waiting. Otherwise some threads would keep running.
        let joined = self.shared.executor.start_blocking(async move {
            for task in tasks {
                if task.await.is_err() {
                    tracing::error!("a task of the node has panicked");
                }
            }

            shared.snapshots.close().await;
            shared.inbox.close();
            threads.raft.await;
            drop(ending);
            threads.writer.await;
            threads.log_reader.await;
            shared.apply.close();
            threads.apply.await;
            threads.checkpointer.await;
            shared.waiters.give_up();
        });
        joined.await.unwrap_or_default();
    }
}
