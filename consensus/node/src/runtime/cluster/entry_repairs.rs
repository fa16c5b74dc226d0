//! A replica with damaged raft entries stays halted (it takes no part in its raft group) until it has copies
//! of them. This task asks the other nodes for the copies, one replica after the other, and decides when a
//! replica gives up.
//!
//! 1. An attempt asks all connected nodes at once, and repeats that as long as their answers help.
//! 2. If nothing is missing any more, the task repairs the raft log, and the replica restarts.
//! 3. Otherwise the next attempt follows after a pause.
//!
//! A replica gives up, so that the cluster replaces it, if one of these conditions has held for [`PATIENCE`]:
//! - The leader of its raft group confirms a majority without it. That also covers a disk that is too full
//!   for the repair.
//! - All other members answer, and cannot help. That does not count if the disk only refuses to read an
//!   entry, because that entry may be intact.
//!
//! It gives up at once if the catalogue (the cluster's replicated metadata) already lists it as lost.
//! Otherwise the replica waits without a time limit: a node that is down may have the only intact copy.
//!
//! Not here: which copies are right (`crate::entry_repair`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::protocol::EventKind;
use tidelog_wire::fields::Field;
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};
use tokio::sync::{Mutex, oneshot};

use super::question::Question;
use crate::entry_repair::copies::{Copies, CopyRequest};
use crate::entry_repair::{DamagedLog, awaits_repair};
use crate::runtime::executor::is_running;
use crate::runtime::executor::watchdog::{Pace, name_task};
use crate::runtime::handle::NodeHandle;
use crate::runtime::replicas::Replicas;
use crate::runtime::replicas::error::ReplicaError;

/// The shortest and the longest pause between two attempts.
const PAUSE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(4));
/// How long the node waits for the answers to one request.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// How long a repair must look hopeless. Meanwhile the others may elect a leader, whose commit decides about an entry.
const PATIENCE: Duration = Duration::from_secs(3);

/// The task, which runs as long as a replica waits for its repair.
#[derive(Debug, Default)]
pub(super) struct EntryRepairs {
    task: Option<oneshot::Receiver<()>>,
}

impl EntryRepairs {
    /// Starts the task if it is needed and does not run.
    pub(super) fn start_due(&mut self, node: &NodeHandle, replicas: &Arc<Mutex<Replicas>>) {
        self.task.take_if(|task| !is_running(task));
        if self.task.is_none() && !waiting(node).is_empty() {
            let attempts = Attempts {
                node: node.clone(),
                replicas: Arc::clone(replicas),
                hopeless_since: BTreeMap::new(),
            };
            self.task = Some(node.shared.executor.start(attempts.run()));
        }
    }
}

/// The replicas that wait for their repair. A retired node repairs none.
fn waiting(node: &NodeHandle) -> Vec<(GroupId, ReplicaId)> {
    let statuses = node.group_status();
    let waiting = statuses.iter().filter(|status| awaits_repair(status) && !node.is_retired());
    waiting.map(|status| (status.group, status.replica)).collect()
}

/// The state of the task.
struct Attempts {
    node: NodeHandle,
    replicas: Arc<Mutex<Replicas>>,
    hopeless_since: BTreeMap<(GroupId, ReplicaId), Duration>,
}

/// How the requests of one attempt have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FetchOutcome {
    Everything,
    /// All other members have answered, and something is still missing.
    NobodyHelps,
    /// Something is still missing, and a member has not answered.
    Unanswered,
}

impl Attempts {
    async fn run(mut self) {
        name_task("entry repair", Pace::Regular);
        let mut pause = PAUSE.0;
        loop {
            let waiting = waiting(&self.node);
            if waiting.is_empty() {
                return;
            }

            for (group, replica) in waiting {
                if let Err(reason) = self.attempt(group, replica).await {
                    tracing::warn!(%group, %replica, "cannot give up a damaged replica yet: {reason}");
                }
            }
            self.node.shared.executor.sleep(pause).await;
            pause = pause.saturating_mul(2).min(PAUSE.1);
        }
    }

    async fn attempt(&mut self, group: GroupId, replica: ReplicaId) -> Result<(), ReplicaError> {
        let since = self.hopeless_since.remove(&(group, replica));
        let damaged = self.replicas.lock().await.damaged_log(group, replica).await;
        let Some(mut damaged) = damaged else { return Ok(()) };
        if self.node.catalogue().is_lost(group, replica) {
            return self.give_up(Arc::new(damaged)).await;
        }

        let fetched = self.fetch(&mut damaged).await;
        let damaged = Arc::new(damaged);
        if fetched == FetchOutcome::Everything {
            match self.repair(&damaged).await {
                Ok(()) => return Ok(()),
                Err(reason) => {
                    tracing::warn!(%group, %replica, "cannot repair damaged entries yet: {reason}");
                }
            }
        }

        let is_lost = fetched == FetchOutcome::NobodyHelps && !damaged.has_refusals();
        if !is_lost && !self.node.may_replace(group, replica).await {
            return Ok(());
        }

        let now = self.node.clock().now();
        let since = since.unwrap_or(now);
        if now.saturating_sub(since) >= PATIENCE {
            return self.give_up(damaged).await;
        }
        self.hopeless_since.insert((group, replica), since);
        Ok(())
    }

    async fn fetch(&self, damaged: &mut DamagedLog) -> FetchOutcome {
        while let Some(request) = damaged.request() {
            let mut silent: BTreeSet<NodeId> = damaged.nodes();
            silent.remove(&self.node.identity().node);
            let asked = self.node.ask_peers(Question::Copies(request), |peer, answer: Copies| {
                silent.remove(&peer);
                damaged.take(&answer).then_some(())
            });
            let helped = self.node.shared.executor.timeout(ANSWER_MAX, asked).await;
            if helped != Ok(Some(())) {
                return if silent.is_empty() { FetchOutcome::NobodyHelps } else { FetchOutcome::Unanswered };
            }
        }
        FetchOutcome::Everything
    }

    async fn repair(&self, damaged: &Arc<DamagedLog>) -> Result<(), ReplicaError> {
        let replicas = self.replicas.lock().await;
        if replicas.rewrite(Arc::clone(damaged), DamagedLog::repaired).await? {
            let (group, _) = damaged.replica();
            let (copied, discarded) = damaged.counts();
            self.node.shared.metrics.repaired_entries.inc_by(copied);
            self.node.shared.metrics.unreadable_repairs.inc_by(u64::from(damaged.has_refusals()));
            self.node.shared.metrics.discarded_entries.inc_by(discarded);
            self.report(&format!(
                "repaired the raft log of raft group {group}: damaged entries copied from other nodes: \
                 {copied}; uncommitted entries discarded: {discarded}"
            ));
        }
        Ok(())
    }

    async fn give_up(&self, damaged: Arc<DamagedLog>) -> Result<(), ReplicaError> {
        let (group, _) = damaged.replica();
        let replicas = self.replicas.lock().await;
        if replicas.rewrite(damaged, |damaged, _| Ok(damaged.given_up())).await? {
            self.report(&format!("cannot repair the raft log of raft group {group}, so its replica is lost"));
        }
        Ok(())
    }

    fn report(&self, what: &str) {
        let text = format!("node {} {what}", self.node.identity().node);
        tracing::warn!("{text}");
        self.node.note_event(EventKind::Repair, None, text);
    }
}

impl NodeHandle {
    /// The answer to [`Question::Copies`]. Empty if the disk refuses a read.
    pub(super) async fn answer_copies(&self, request: CopyRequest) -> Bytes {
        let status = self.status(request.group());
        let answer =
            self.with_files(move |engine, raft_log| request.answer(engine, raft_log, status.as_deref()));
        answer.await.ok().and_then(Result::ok).map(|copies| copies.to_bytes()).unwrap_or_default()
    }
}
