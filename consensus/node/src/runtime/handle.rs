//! The handle to a running node. The broker and maintenance must not depend on the node's threads and queues,
//! so they use only this handle.
//!
//! - [`NodeHandle::submit`] queues a command before it returns. So the commands of one caller are proposed in
//!   the order of its calls. The outcome comes later. An error says whether the command may still be applied.
//! - Callers can watch the catalogue (the cluster's replicated metadata), the statuses of the replicas, and
//!   their applied indexes.
//! - [`NodeHandle::stop`] transfers leadership, takes the last checkpoints and joins the threads.
//!   [`NodeHandle::abandon`] leaves the same state as a killed process.
//!
//! Not here: how a node starts (`super::start`).

mod archive;
pub(super) mod archive_change;
pub(super) mod archived_keys;
mod files;
pub(super) mod letters;
pub(super) mod proposals;
pub(super) mod removable;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use crossbeam_channel::Sender;
use parking_lot::Mutex;
use tidelog_consensus::core::{GroupStatus, Input, ProposeError, Token};
use tidelog_consensus::transport::{Network, TransportError};
use tidelog_engine::directory::Clock;
use tidelog_engine::directory::identity::Identity;
use tidelog_engine::log::LogReader;
use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_engine::seeded;
use tidelog_state::cluster::NodeState;
use tidelog_state::cluster::events::Note;
use tidelog_state::machine::{Catalogue, LogReaders};
use tidelog_wire::ids::{Generation, GroupId, LogId, NodeId, Offset, RaftIndex};
use tokio::sync::{oneshot, watch};

use super::archive_link::ArchiveInUse;
use super::cluster::cluster_time::ClusterTime;
use super::cluster::member_state::{BrokerService, LastConfirmation, LastReadiness, LoadState, PeerViews};
use super::cluster::recent_peers::RecentPeers;
use super::config::{DiscardedState, Reformat};
use super::events::outbox::Outbox;
use super::executor::watchdog::{Pace, Watchdog};
use super::executor::{Executor, Job};
use super::founding::FoundingState;
use super::full_disks::FullDisks;
use super::snapshots::SnapshotManager;
use super::threads::apply_queue::{ApplyInput, ApplyQueue};
use super::threads::inbox::Inbox;
use super::threads::published::PublishedState;
use super::threads::waiters::{Reply, Waiters};
use crate::keys::{KeyStore, Keyring};
use crate::metrics::NodeMetrics;

/// First and longest wait for the answer to a read-index round. Then the round is repeated.
const READ_ROUND: (Duration, Duration) = (Duration::from_millis(150), Duration::from_millis(1_200));
/// Pause before a read is repeated.
const READ_PAUSE: Duration = Duration::from_millis(10);

/// A running node. Clones refer to the same node.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    pub(super) shared: Arc<HandleState>,
}

/// State shared by all handles.
pub(super) struct HandleState {
    pub(super) identity: Identity,
    pub(super) published: Arc<PublishedState>,
    pub(super) inbox: Arc<Inbox>,
    pub(super) recent_peers: Arc<RecentPeers>,
    pub(super) apply: Arc<ApplyQueue>,
    pub(super) waiters: Arc<Waiters>,
    pub(super) readers: LogReaders,
    pub(super) full_disks: Arc<FullDisks>,
    pub(super) metrics: Arc<NodeMetrics>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) time: Arc<ClusterTime>,
    /// The channels that clients have used since the last [`NodeHandle::take_uses`].
    pub(super) uses: Mutex<BTreeSet<Generation>>,
    /// See [`NodeHandle::checked_letters`].
    pub(super) checked_letters: Mutex<BTreeMap<LogId, Arc<letters::CheckedLetters>>>,
    pub(super) archive: watch::Sender<ArchiveInUse>,
    pub(super) keys: KeyStore,
    pub(super) watchdog: Arc<Watchdog>,
    pub(super) outbox: Outbox,
    /// See [`NodeHandle::unrecorded_recoveries`].
    pub(super) unrecorded_recoveries: Mutex<Vec<Note>>,
    pub(super) snapshots: Arc<SnapshotManager>,
    /// See [`NodeHandle::scan_turn`].
    pub(super) scan_turn: Arc<tokio::sync::Mutex<()>>,
    pub(super) executor: Arc<dyn Executor>,
    pub(super) transport: Option<Arc<dyn Network>>,
    pub(super) notes: Vec<String>,
    /// Whether this node has lost replicas. It then starts no replica before it has a new
    /// incarnation.
    pub(super) lost_state: bool,
    /// See [`NodeHandle::is_retired`].
    pub(super) retired: AtomicBool,
    /// Whether the node may have started before its catalogue listed it.
    pub(super) joined: bool,
    pub(super) founding: FoundingState,
    pub(super) reformat: watch::Sender<Option<Reformat>>,
    pub(super) readiness: LastReadiness,
    pub(super) confirmed: LastConfirmation,
    pub(super) peer_views: PeerViews,
    pub(super) load: LoadState,
    pub(super) broker: Mutex<Option<Arc<BrokerService>>>,
    /// Threads and tasks. The call that ends the node takes them.
    pub(super) running: Mutex<Option<ThreadsAndTasks>>,
}

/// Threads, tasks and resources that end with the node.
pub(super) struct ThreadsAndTasks {
    pub(super) threads: Threads,
    /// Dropped once the raft thread has ended: see [`ShutdownSignal`](super::executor::ShutdownSignal).
    pub(super) ending: Sender<Infallible>,
    /// They end by themselves when the node stops.
    pub(super) tasks: Vec<oneshot::Receiver<()>>,
}

/// The threads of a node. Each future ends with its thread.
pub(super) struct Threads {
    pub(super) raft: Job,
    pub(super) writer: Job,
    pub(super) apply: Job,
    pub(super) checkpointer: Job,
    pub(super) log_reader: Job,
}

impl std::fmt::Debug for HandleState {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Node").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// A handle that does not keep the node alive.
#[derive(Clone, Debug)]
pub(super) struct WeakHandle(Weak<HandleState>);

impl WeakHandle {
    pub(super) fn upgrade(&self) -> Option<NodeHandle> {
        self.0.upgrade().map(|shared| NodeHandle { shared })
    }
}

impl NodeHandle {
    /// The identity of this node.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.shared.identity
    }

    pub(super) fn downgrade(&self) -> WeakHandle {
        WeakHandle(Arc::downgrade(&self.shared))
    }

    /// The groups that have a replica on this node.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.shared.published.statuses.borrow().iter().map(|status| status.group).collect()
    }

    /// Waits until the raft core has taken or refused all commands that were submitted before. The future of a refused
    /// one is then ready. Returns false if the core has not answered `within` this time, or takes no input.
    pub async fn barrier(&self, within: Duration) -> bool {
        // The core replies in the order of its inputs, and refuses a read of an unknown group at once.
        let group = GroupId(u64::MAX);
        let Ok(waiting) = self.enter(group, |token| Input::ReadIndex { group, token }) else {
            return false;
        };
        waiting.reply(within).await == Reply::Failed(ProposeError::NotReady { group })
    }

    /// How many appends may wait for their outcome at the moment. It follows the speed of the node.
    #[must_use]
    pub fn appends_max(&self) -> u64 {
        self.shared.waiters.capacity(self.shared.clock.now())
    }

    /// Counts an append that the caller refuses for lack of space. Returns [`ProposeError::Busy`] with the current delay.
    #[must_use]
    pub fn refuse_append(&self, group: GroupId) -> ProposeError {
        self.shared.metrics.proposals_failed.inc();
        self.shared.waiters.busy(group)
    }

    /// Notes that a client uses a channel, so that it is not deleted as unused. Appends are noted
    /// already.
    pub fn note_use(&self, generation: Generation) {
        self.shared.uses.lock().insert(generation);
    }

    /// The channels that clients have used since the last call.
    pub(crate) fn take_uses(&self) -> BTreeSet<Generation> {
        std::mem::take(&mut *self.shared.uses.lock())
    }

    /// Watches the progress of the node's threads and background tasks.
    #[must_use]
    pub fn watchdog(&self) -> &Arc<Watchdog> {
        &self.shared.watchdog
    }

    /// Runs `task` until it ends or the node stops. The stop waits until the task is dropped.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        pace: Pace,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let mut stopping = self.watch_stopping();
        let task = self.watchdog().watch(name, pace, task);
        let mut running = self.shared.running.lock();
        let Some(ThreadsAndTasks { tasks, .. }) = running.as_mut() else { return };
        tasks.push(self.shared.executor.start(async move {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => {}
                () = task => {}
            }
        }));
    }

    /// Requests a checkpoint of every group that has applied entries since its last one. Returns at
    /// once.
    pub fn request_checkpoints(&self) {
        self.shared.apply.push(ApplyInput::CheckpointSoon(self.groups()));
    }

    /// The catalogue, as applied on this node.
    #[must_use]
    pub fn catalogue(&self) -> Arc<Catalogue> {
        Arc::clone(&self.shared.published.catalogue.borrow())
    }

    /// Watches the catalogue. New events, losses and failed drills wake nobody: see [`NodeHandle::watch_events`].
    #[must_use]
    pub fn watch_catalogue(&self) -> watch::Receiver<Arc<Catalogue>> {
        self.shared.published.catalogue.subscribe()
    }

    /// The keys of encryption at rest.
    #[must_use]
    pub fn keyring(&self) -> Keyring<'_> {
        Keyring { node: self, store: &self.shared.keys }
    }

    /// A reader of `log`; `None` if the log is not open on this node.
    #[must_use]
    pub fn reader(&self, log: LogId) -> Option<LogReader> {
        self.shared.readers.reader(log)
    }

    /// The open logs of this node with their replicated state, such as log starts and cursors, and its
    /// consumer groups.
    #[must_use]
    pub fn readers(&self) -> &LogReaders {
        &self.shared.readers
    }

    /// The oldest offset of a log that can be read. It is below the start of the reader if only the archive
    /// has the oldest records. `None` if the log is not open on this node.
    #[must_use]
    pub fn log_start(&self, log: LogId) -> Option<Offset> {
        self.shared.readers.log_start(log)
    }

    /// Up to where the replicas compact a log. `None` if the log is not open on this node.
    #[must_use]
    pub fn compaction_goal(&self, log: LogId) -> Option<CompactionGoal> {
        self.shared.readers.compaction_goal(log)
    }

    /// The latest published status of this node's replica of `group`.
    #[must_use]
    pub fn status(&self, group: GroupId) -> Option<Arc<GroupStatus>> {
        self.shared.published.status(group)
    }

    /// Becomes `Some` if the node cannot continue with its data directory. Then stop the node, and
    /// start it again with [`Start::Rejoin`](super::Start::Rejoin).
    #[must_use]
    pub fn watch_reformat(&self) -> watch::Receiver<Option<Reformat>> {
        self.shared.reformat.subscribe()
    }

    pub(super) fn reformat(&self) -> Option<Reformat> {
        self.shared.reformat.borrow().clone()
    }

    pub(super) fn demand(&self, reformat: Reformat) {
        let how = if reformat.given_up == DiscardedState::Nothing { "" } else { " with a new incarnation" };
        tracing::error!("this node must restart{how}: {}", reformat.why);
        self.shared.reformat.send_replace(Some(reformat));
    }

    /// Whether this node has lost replicas, and starts none before it has a new incarnation.
    pub(crate) fn needs_rejoin(&self) -> bool {
        self.shared.lost_state
    }

    /// Whether this node has learned that the cluster has retired its data directory. It then acknowledges nothing.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.shared.retired.load(Ordering::Acquire)
    }

    /// Whether the catalogue lists this start of the node.
    pub(crate) fn is_registered(&self, catalogue: &Catalogue) -> bool {
        let own = self.identity();
        let known = catalogue.node(own.node).map(|record| (record.incarnation, record.boot_epoch));
        known == Some((own.incarnation, own.boot_epoch)) && !self.is_retired()
    }

    /// Whether the catalogue has no other node.
    pub(super) fn is_alone(&self, catalogue: &Catalogue) -> bool {
        let here = self.identity().node;
        catalogue.members().all(|(node, member)| node == here || member.state == NodeState::Removed)
    }

    /// Whether the other nodes may have retired this directory while its node was down.
    pub(super) fn may_be_retired(&self) -> bool {
        if seeded!(RunRetiredReplicas) {
            return false;
        }
        // Only a registered node confirms its catalogue.
        if self.shared.confirmed.at().is_some() {
            return false;
        }

        let catalogue = self.catalogue();
        !self.is_registered(&catalogue) && !self.is_alone(&catalogue)
    }

    /// The last entry of `group` that this node has applied; 0 if the group has no replica here.
    #[must_use]
    pub fn applied(&self, group: GroupId) -> RaftIndex {
        self.shared.published.watch_applied(group).map_or(RaftIndex::ZERO, |applied| *applied.borrow())
    }

    /// A new token without a waiter.
    pub(super) fn token(&self) -> Token {
        self.shared.waiters.token()
    }

    pub(super) fn push_input(&self, input: Input) {
        self.shared.inbox.push_input(input);
    }

    /// The node that leads `group`, if known.
    #[must_use]
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.shared.published.leader(group)
    }

    /// The latest published status of every replica of this node.
    #[must_use]
    pub fn group_status(&self) -> Arc<Vec<Arc<GroupStatus>>> {
        Arc::clone(&self.shared.published.statuses.borrow())
    }

    /// Watches the statuses of all replicas of this node.
    #[must_use]
    pub fn watch_statuses(&self) -> watch::Receiver<Arc<Vec<Arc<GroupStatus>>>> {
        self.shared.published.statuses.subscribe()
    }

    /// Becomes true when the node begins to stop.
    #[must_use]
    pub fn watch_stopping(&self) -> watch::Receiver<bool> {
        self.shared.published.stopping.subscribe()
    }

    /// Number of proposals and reads that wait for an answer on this node.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.shared.waiters.len()
    }

    /// The metrics of this node.
    #[must_use]
    pub fn metrics(&self) -> Arc<NodeMetrics> {
        Arc::clone(&self.shared.metrics)
    }

    /// The clock that the node was started with.
    #[must_use]
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.shared.clock)
    }

    /// The executor that the node was started with.
    #[must_use]
    pub fn executor(&self) -> Arc<dyn Executor> {
        Arc::clone(&self.shared.executor)
    }

    /// The connections to other nodes; `None` if the node was started without a certificate.
    #[must_use]
    pub fn transport(&self) -> Option<&dyn Network> {
        self.shared.transport.as_deref()
    }

    /// What recovery has found and done at this start, one line each.
    #[must_use]
    pub fn recovery_notes(&self) -> &[String] {
        &self.shared.notes
    }

    /// Why the catalogue does not list this start of the node yet, according to the last attempt.
    #[must_use]
    pub fn unknown_because(&self) -> Option<String> {
        self.shared.published.unknown.borrow().clone()
    }
}

// Linearizable reads: the index that a read needs, and the wait until it is applied.
impl NodeHandle {
    /// The index that this node must have applied before it reads. The read then sees everything
    /// that was acknowledged before this call.
    ///
    /// # Errors
    /// [`ProposeError`]. A read never changes anything.
    pub async fn read_index(&self, group: GroupId, within: Duration) -> Result<RaftIndex, ProposeError> {
        let attempts = async {
            let mut round = READ_ROUND.0;
            loop {
                let waiting = self.enter(group, |token| Input::ReadIndex { group, token })?;
                match waiting.reply(round).await {
                    Reply::ReadIndex(index) => return Ok(index),
                    // The round may be lost, or the network may need longer.
                    Reply::Failed(ProposeError::MayHaveCommitted { .. }) => {
                        round = round.saturating_mul(2).min(READ_ROUND.1);
                        self.shared.executor.sleep(READ_PAUSE).await;
                    }
                    // The leader may be new: try again.
                    Reply::Failed(
                        ProposeError::NotReady { .. }
                        | ProposeError::Busy { .. }
                        | ProposeError::Superseded { .. }
                        | ProposeError::NoLeader { .. },
                    )
                    | Reply::Outcome(_) => self.shared.executor.sleep(READ_PAUSE).await,
                    Reply::Failed(
                        error @ (ProposeError::NotLeader { .. }
                        | ProposeError::TooLarge { .. }
                        | ProposeError::Members { .. }
                        | ProposeError::DiskFull { .. }
                        | ProposeError::Stopping),
                    ) => return Err(error),
                }
            }
        };
        let read = self.shared.executor.timeout(within, attempts);
        read.await.unwrap_or(Err(ProposeError::NotReady { group }))
    }

    /// Returns once this node has applied entry `index` of `group`.
    ///
    /// # Errors
    /// - [`ProposeError::NotReady`]: the entry was not applied within `within`, or this node has no
    ///   running replica of the group.
    /// - [`ProposeError::Stopping`]: the node is stopping.
    pub async fn wait_applied(
        &self,
        group: GroupId,
        index: RaftIndex,
        within: Duration,
    ) -> Result<(), ProposeError> {
        let mut applied =
            self.shared.published.watch_applied(group).ok_or(ProposeError::NotReady { group })?;
        let has_applied = async {
            tokio::select! {
                biased;
                reached = applied.wait_for(|applied| *applied >= index) => reached.is_ok(),
                () = self.halted(group) => false,
            }
        };
        match self.shared.executor.timeout(within, has_applied).await {
            Ok(true) => Ok(()),
            Ok(false) if self.shared.published.is_stopping() => Err(ProposeError::Stopping),
            Ok(false) | Err(_) => Err(ProposeError::NotReady { group }),
        }
    }

    /// Returns once this node's replica of `group` is halted. It then applies nothing more.
    async fn halted(&self, group: GroupId) {
        let mut statuses = self.watch_statuses();
        let halted = |status: &Arc<GroupStatus>| status.group == group && status.halted.is_some();
        // An error means that the node has ended, and all its replicas with it.
        drop(statuses.wait_for(|shown| shown.iter().any(halted)).await);
    }
}

// Measures the round-trip time to another node.
impl NodeHandle {
    /// Sends `payload` to another node and back. Returns the round-trip time.
    ///
    /// # Errors
    /// [`TransportError`]: the payload did not come back.
    pub async fn echo(
        &self,
        peer: NodeId,
        payload: &[u8],
        within: Duration,
    ) -> Result<Duration, TransportError> {
        let transport = self.transport().ok_or(TransportError::UnknownNode { node: peer })?;
        let begun = self.shared.clock.now();
        transport.echo(peer, payload, within).await?;
        Ok(self.shared.clock.now().saturating_sub(begun))
    }
}
