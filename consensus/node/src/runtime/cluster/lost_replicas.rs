//! A replica that has lost votes or entries must never vote again, so the cluster must replace it. This
//! module handles such replicas on this node.
//!
//! 1. The status of each replica shows the last entry that its files still have (`crate::unsafe_recovery`).
//!    If its raft group has no majority, `tidelog cluster recover` compares that entry with the other
//!    replicas.
//! 2. Each replica requests its replacement, but only after the leader of its group has confirmed a majority
//!    without it. Until then, its files may have the only copy of acknowledged records.
//!
//! Not here: the replica of the meta group, and a node that has lost its whole raft log (`super::register`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::{GroupStatus, HaltReason};
use tidelog_state::cluster::UNBOUND;
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LogId, RaftIndex, ReplicaId};
use tokio::sync::{Mutex, oneshot};

use super::meta_requests::ask_leader;
use crate::runtime::executor::is_running;
use crate::runtime::handle::NodeHandle;
use crate::runtime::replicas::Replicas;

/// Time between two requests for the same replacement.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// Time between two attempts to read the files of a replica.
const READ_AGAIN: Duration = Duration::from_secs(10);
/// Maximum number of concurrent requests.
const ASKS_MAX: usize = 32;

/// What was done for the lost replica of each group.
#[derive(Debug, Default)]
pub(super) struct LostReplicas {
    /// The last reading of its files.
    read: BTreeMap<GroupId, Reading>,
    /// When the last request began.
    asked: BTreeMap<GroupId, Duration>,
    asks: BTreeMap<GroupId, oneshot::Receiver<()>>,
}

/// A reading of the files of a replica.
#[derive(Debug)]
struct Reading {
    replica: ReplicaId,
    at: Duration,
    /// The logs of its group according to the catalogue at that time.
    logs: Vec<LogId>,
}

impl LostReplicas {
    /// Adds what the files have to the status of each lost replica.
    pub(super) async fn publish_remains(&mut self, node: &NodeHandle, replicas: &Mutex<Replicas>) {
        // Only the catalogue knows the logs that were opened after a checkpoint, and a start applies it again.
        let is_behind = |meta: Arc<GroupStatus>| meta.halted.is_none() && meta.applied < meta.committed;
        if node.status(GroupId::META).is_some_and(is_behind) {
            return;
        }

        let is_lost = |status: &&Arc<GroupStatus>| status.halted.as_ref().is_some_and(HaltReason::lost_state);
        for status in node.group_status().iter().filter(is_lost) {
            let group = status.group;
            let replica = status.replica;
            let now = node.clock().now();
            let catalogue = node.catalogue();
            let logs: Vec<LogId> = catalogue.channels().flat_map(|channel| channel.logs_on(group)).collect();
            let is_shown = status.durable.index > RaftIndex::ZERO;
            let suffices = |last: &Reading| {
                last.replica == replica
                    && last.logs == logs
                    && (is_shown || now.saturating_sub(last.at) < READ_AGAIN)
            };

            if self.read.get(&group).is_some_and(suffices) {
                continue;
            }

            self.read.insert(group, Reading { replica, at: now, logs });
            // No other task starts a replica meanwhile.
            let replicas = replicas.lock().await;
            match replicas.remains(group, replica, catalogue, node.needs_rejoin()).await {
                Ok(Some(remains)) if node.status(group).as_ref() == Some(status) => {
                    let durable = remains.last;
                    let committed = remains.committed;
                    node.shared.published.publish([GroupStatus {
                        durable,
                        committed,
                        ..GroupStatus::clone(status)
                    }]);
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(%group, %replica, "cannot read the files of a halted replica: {error}");
                }
            }
        }
    }

    /// Requests the replacements that are due, the one that has waited longest first.
    pub(super) fn replace(
        &mut self,
        node: &NodeHandle,
        catalogue: &Catalogue,
        statuses: &[Arc<GroupStatus>],
    ) {
        self.asks.retain(|_, ask| is_running(ask));
        let now = node.clock().now();
        let mut due = Vec::new();
        for status in statuses.iter().filter(|status| status.group != GroupId::META) {
            let Some(command) = succession(catalogue, status) else { continue };
            let asked = self.asked.get(&status.group).copied();
            if !self.asks.contains_key(&status.group)
                && asked.is_none_or(|at| now.saturating_sub(at) >= ASK_AGAIN)
            {
                due.push((asked, status.group, status.replica, command));
            }
        }

        due.sort_by_key(|(asked, ..)| *asked);
        for (_, group, replica, command) in due.into_iter().take(ASKS_MAX.saturating_sub(self.asks.len())) {
            let asking = node.clone();
            let ask = node.shared.executor.start(async move {
                if asking.may_replace(group, replica).await {
                    let asked = ask_leader(&asking, command).await;
                    tracing::info!(%group, %replica, ?asked, "requested the replacement of a replica that has lost state");
                }
            });
            self.asks.insert(group, ask);
            self.asked.insert(group, now);
        }
    }
}

/// The request to replace a replica of a data group that has lost state. `None` if the catalogue no
/// longer wants the replica, or if it is the only voter, so that no other replica has the data.
#[must_use]
pub(crate) fn succession(catalogue: &Catalogue, status: &GroupStatus) -> Option<MetaCommand> {
    let group = status.group;
    let lost = status.replica;
    status.halted.as_ref().filter(|reason| reason.lost_state())?;
    let placement = catalogue.group(group)?;
    if catalogue.only_voter(group) == Some(lost) {
        return None;
    }

    let named = placement.wanted().any(|(id, replica)| id == lost && replica.incarnation != UNBOUND);
    named.then_some(MetaCommand::ReplaceReplica { group, lost })
}
