//! Membership: the catalogue (the cluster's replicated metadata) only says which replicas and members each
//! raft group should have. This task makes that intent real, step by step.
//!
//! In each pass, the task compares the catalogue with the node's replicas and does what [`crate::placement`]
//! returns:
//! 1. It tells the transport the address and incarnation of each node (the transport's directory).
//! 2. It starts the replicas that this node should have, and stops the other replicas.
//! 3. It restarts replicas that a disk error has halted, that is, taken out of service
//!    (`crate::runtime::replicas::resuming`), requests a replacement for replicas that have lost votes or
//!    entries (`super::lost_replicas`), and repairs damaged segments (`crate::runtime::replicas::repair`) and
//!    entries (`super::entry_repairs`).
//! 4. For each group that this node leads, it takes the next step. It transfers the leadership if the node
//!    should not lead: the disk is full (`crate::runtime::full_disks`), an operator keeps leaders off the
//!    node, the links are bad (`super::link_quality`), or some records are unreadable. Otherwise the task
//!    changes members or reports the members to the catalogue. Last, it transfers the leadership to the
//!    preferred leader. That node must have served and kept up for a while, and clients must have had time to
//!    learn its address (`super::recent_starts`).
//! 5. If this node leads the meta group (the raft group that replicates the catalogue), it proposes the next
//!    changes of the intent.
//!
//! Every step can be repeated, and is repeated until it has an effect. So the task stores no answers, and it
//! does not matter which node took the previous step. A group that needs no step is skipped until its status
//! or the catalogue changes.
//!
//! Not here: the registration of this node (`super::register`), and how replicas start and stop
//! (`crate::runtime::replicas`).

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::{GroupStatus, Input, MemberChange, Members, Remedy, Role};
use tidelog_consensus::transport::{Directory, KnownIncarnation, KnownNode, Network, NodeStart};
use tidelog_engine::directory::identity::Identity;
use tidelog_state::cluster::{NodeState, UNBOUND};
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{BootEpoch, GroupId, NodeId, RaftIndex, ReplicaId};
use tokio::sync::{Mutex, mpsc, oneshot};

use super::entry_repairs::EntryRepairs;
use super::lost_replicas::LostReplicas;
use super::meta_requests::ask_leader;
use super::question::Question;
use super::recent_starts::RecentStarts;
use crate::placement::{self, InitialState, Loads, Step};
use crate::runtime::executor::is_running;
use crate::runtime::executor::watchdog::failures::note_attempt;
use crate::runtime::handle::NodeHandle;
use crate::runtime::replicas::Replicas;
use crate::runtime::replicas::error::ReplicaError;
use crate::runtime::replicas::repair::Repairs;
use crate::runtime::replicas::resuming::{HaltAction, HaltedReplicas};

/// Minimum time between two passes.
const PACE: Duration = Duration::from_millis(50);
/// Maximum time between two passes.
const IDLE: Duration = Duration::from_secs(1);
/// Maximum time between two passes while a step must be checked again soon.
const RECHECK: Duration = Duration::from_millis(100);
/// A step for a group that had no effect is repeated after this time.
const AGAIN: Duration = Duration::from_millis(500);
/// How long a preferred leader must have kept up before it gets the leadership.
const KEPT_UP: Duration = Duration::from_secs(5);
/// Groups that are transferred to their preferred leader in one pass.
const HANDED_MAX: usize = 4;
/// Maximum number of concurrent requests to the leader of the meta group.
const ASKS_MAX: usize = 32;
/// Maximum number of reports that are handled at once.
const REPORTS_MAX: usize = 1024;

/// The catalogue, the connected nodes and the loads.
type PlanInput = (Arc<Catalogue>, BTreeSet<NodeId>, Arc<Loads>);

/// The state and the connections of the task.
pub(in crate::runtime) struct Membership {
    pub(in crate::runtime) node: NodeHandle,
    pub(in crate::runtime) replicas: Arc<Mutex<Replicas>>,
    pub(in crate::runtime) transport: Option<Arc<dyn Network>>,
    /// Reports of the apply thread for a meta group that another node leads.
    pub(in crate::runtime) reports: mpsc::Receiver<MetaCommand>,
    pub(in crate::runtime) state: MembershipState,
}

/// What the task remembers between two passes.
#[derive(Default)]
pub(in crate::runtime) struct MembershipState {
    /// The directory that the transport got last.
    known: Option<Directory>,
    /// Led groups that needed no step, with their status at that time.
    settled: BTreeMap<GroupId, Arc<GroupStatus>>,
    /// The catalogue for which `settled` is valid.
    settled_by: Option<Arc<Catalogue>>,
    /// The last step for each group.
    acted: BTreeMap<GroupId, LastStep>,
    /// Since when a group's preferred leader has kept up, if that is another node.
    kept_up: BTreeMap<GroupId, (NodeId, Duration)>,
    recent_starts: RecentStarts,
    /// Whether the next pass must come soon, even if nothing changes.
    recheck_soon: bool,
    /// Running requests to the leader of the meta group.
    asks: Vec<oneshot::Receiver<()>>,
    /// The input of the last plan, if that was empty.
    planned: Option<PlanInput>,
    stopped: HaltedReplicas,
    lost: LostReplicas,
    repairs: Repairs,
    entry_repairs: EntryRepairs,
}

impl MembershipState {
    /// A node gets no leadership back within `leader_delay` after its start.
    pub(in crate::runtime) fn new(leader_delay: Duration) -> Self {
        Self { recent_starts: RecentStarts::new(leader_delay), ..Self::default() }
    }
}

/// A step that this node has taken.
struct LastStep {
    at: Duration,
    step: Discriminant<Step>,
    /// The members of the group at that time.
    members: Members,
}

impl Membership {
    /// Works until the node stops.
    pub(in crate::runtime) async fn run(mut self) {
        let mut catalogue = self.node.watch_catalogue();
        let mut statuses = self.node.watch_statuses();
        let mut stopping = self.node.watch_stopping();
        let executor = Arc::clone(&self.node.shared.executor);
        loop {
            self.state.recheck_soon = false;
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = self.run_pass() => {}
            }

            // The next pass sees all changes that happen meanwhile.
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = executor.sleep(PACE) => {}
            }
            self.state.asks.retain_mut(is_running);

            let idle = if self.state.recheck_soon { RECHECK } else { IDLE };
            // Reports come before changes: only this branch handles them, but each pass sees all
            // changes.
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                Some(report) = self.reports.recv() => self.pass_on(report),
                changed = catalogue.changed() => if changed.is_err() { return },
                changed = statuses.changed() => if changed.is_err() { return },
                () = executor.sleep(idle) => {}
            }
        }
    }

    async fn run_pass(&mut self) {
        let catalogue = self.node.catalogue();
        let statuses = self.node.group_status();
        self.update_transport(&catalogue);
        self.state.recent_starts.observe(&catalogue, self.node.clock().now());
        if self.node.is_retired() {
            return self.node.halt_retired_replicas();
        }

        self.report_full_disk();
        self.state.lost.publish_remains(&self.node, &self.replicas).await;
        if self.node.needs_rejoin() {
            return;
        }

        self.state.recheck_soon |= self.change_replicas().await;
        self.finish_splits().await;
        self.resume_stopped().await;
        self.state.entry_repairs.start_due(&self.node, &self.replicas);
        self.state.lost.replace(&self.node, &catalogue, &statuses);

        let now = self.node.clock().now();
        let readers = &self.node.shared.readers;
        self.state.repairs.start_due(
            self.node.shared.executor.as_ref(),
            now,
            &catalogue,
            readers,
            &statuses,
            &self.replicas,
        );
        self.node.shared.peer_views.known().unreadable.clone_from(&self.state.repairs.unreadable);
        self.lead(&catalogue, &statuses);

        // The steps for these groups become due by time alone.
        let halted = statuses.iter().any(|status| status.halted.is_some());
        self.state.recheck_soon |= halted || !self.state.kept_up.is_empty();
        self.plan().await;
    }

    fn update_transport(&mut self, catalogue: &Catalogue) {
        let Some(transport) = &self.transport else { return };
        let applied = self.node.applied(GroupId::META);
        let directory = directory(self.node.identity(), applied, catalogue);
        let Some(before) = self.state.known.replace(directory.clone()) else {
            transport.know(directory);
            return;
        };
        let first_named = before.named_at == RaftIndex::ZERO && directory.named_at > RaftIndex::ZERO;

        // The index rises with every entry. A new index alone does not matter to the transport.
        let same = before.nodes == directory.nodes
            && before.origin == directory.origin
            && before.revoked == directory.revoked;
        if !same || first_named || before.index == RaftIndex::ZERO {
            transport.know(directory);
        } else {
            self.state.known = Some(before);
        }
        if first_named && self.node.shared.joined {
            transport.introduce_anew();
        }
    }

    fn report_full_disk(&self) {
        if let Some(transport) = &self.transport
            && let Some(fullness) = self.node.shared.full_disks.due_notice()
        {
            transport.report_full_disk(fullness);
        }
    }

    /// Returns whether a replica waits for a checkpoint of its parent.
    async fn change_replicas(&self) -> bool {
        // Read the statuses with the lock held: another task may be replacing a replica.
        let replicas = self.replicas.lock().await;
        let catalogue = self.node.catalogue();
        let statuses = self.node.group_status();
        let identity = self.node.identity();
        let running: BTreeMap<GroupId, ReplicaId> =
            statuses.iter().map(|status| (status.group, status.replica)).collect();
        let changes = placement::local(&catalogue, identity.node, identity.incarnation, &running);
        let mut awaits_split = false;

        for (group, replica, start_as) in changes.start {
            // A recovery has made this replica the only voter. Its first report cancels the replacement.
            let is_only_voter = |status: Arc<GroupStatus>| {
                status.members.voters == [status.replica] && catalogue.is_lost(group, status.replica)
            };
            if self.node.status(group).is_some_and(is_only_voter) {
                continue;
            }

            let genesis = catalogue.group(group).filter(|_| start_as == InitialState::Genesis);
            let begun = match replicas.claim_logs(&catalogue, group).await {
                Ok(()) => replicas.begin(group, replica, genesis).await,
                refused => refused,
            };
            note_attempt("membership", format_args!("raft group {group}"), begun.as_ref().err());

            match begun {
                Ok(()) => {}
                Err(ReplicaError::AwaitsSplit { .. }) => awaits_split = true,
                Err(reason) => tracing::warn!(%group, %replica, "cannot start a replica yet: {reason}"),
            }
        }

        for group in changes.stop {
            let ended = replicas.end(group).await;
            note_attempt("membership", format_args!("raft group {group}"), ended.as_ref().err());
            if let Err(reason) = ended {
                tracing::warn!(%group, "cannot stop a replica yet: {reason}");
            }
        }
        awaits_split
    }

    /// Lets the voters that have missed a split vote in its child, and removes the files of children that run elsewhere.
    async fn finish_splits(&self) {
        // A catalogue from before this start may list a replica that has left and forgotten its votes.
        if self.node.may_be_retired() {
            return;
        }

        let replicas = self.replicas.lock().await;
        let catalogue = self.node.catalogue();
        for (group, placement) in catalogue.groups().filter(|(group, _)| catalogue.parent(*group).is_some()) {
            if let Some(status) = self.node.status(group) {
                let is_first = placement.genesis.iter().any(|(first, _)| *first == status.replica);
                if is_first
                    && status.members.voters.is_empty()
                    && placement.replicas.contains_key(&status.replica)
                {
                    self.node.push_input(Input::FirstVoter { group, replica: status.replica });
                }
            } else if let Err(reason) = replicas.start_leaving_voter(&catalogue, group).await {
                tracing::debug!(%group, "cannot start a voter that leaves yet: {reason}");
            } else if let Err(reason) = replicas.discard_unstarted(&catalogue, group).await {
                tracing::debug!(%group, "cannot remove the files of a split yet: {reason}");
            }
        }
    }

    async fn resume_stopped(&mut self) {
        let replicas = self.replicas.lock().await;
        let due = self.state.stopped.due(&self.node.group_status(), self.node.clock().now());
        for (group, replica, help) in due {
            match help {
                HaltAction::Restart => _ = replicas.resume(group, replica).await,
                HaltAction::RestartOrReplace => {
                    if replicas.resume(group, replica).await == Some(Remedy::RestartForAWhile) {
                        self.give_up(group, replica).await;
                    }
                }
                HaltAction::Replace => self.give_up(group, replica).await,
            }
        }
    }

    /// Lets the cluster replace a replica that restarts have not helped, if its group works without it.
    async fn give_up(&self, group: GroupId, replica: ReplicaId) {
        if !self.node.may_replace(group, replica).await {
            return;
        }

        let shown = self.node.status(group).filter(|status| status.replica == replica);
        if let Some(reason) = shown.and_then(|status| status.halted.clone()) {
            let status = GroupStatus::halted(group, replica, reason.replaceable());
            self.node.shared.published.publish([status]);
        }
    }

    /// Whether `step` is due. Then it counts as taken. A member change has several steps. Each is
    /// due as soon as the group shows the result of the previous one.
    fn take_step(&mut self, status: &GroupStatus, step: &Step) -> bool {
        let now = self.node.clock().now();
        let step = discriminant(step);
        let is_waiting = |acted: &LastStep| {
            acted.step == step && acted.members == status.members && now.saturating_sub(acted.at) < AGAIN
        };
        let due = !self.state.acted.get(&status.group).is_some_and(is_waiting);
        if due {
            let members = status.members.clone();
            self.state.acted.insert(status.group, LastStep { at: now, step, members });
        }

        // If the step has no effect, nothing else starts the next pass.
        self.state.recheck_soon = true;
        due
    }

    /// Sends reports of the apply thread to the leader of the meta group, within the limit for
    /// requests. Skips those that the catalogue no longer needs.
    fn pass_on(&mut self, first: MetaCommand) {
        let catalogue = self.node.catalogue();
        let free = ASKS_MAX.saturating_sub(self.state.asks.len());
        let behind = std::iter::from_fn(|| self.reports.try_recv().ok());
        let waiting = std::iter::once(first).chain(behind).take(REPORTS_MAX);
        let awaited: Vec<_> = waiting.filter(|report| catalogue.awaits(report)).take(free).collect();
        awaited.into_iter().for_each(|report| self.ask(report));
    }

    fn ask(&mut self, command: MetaCommand) {
        if self.state.asks.len() >= ASKS_MAX {
            return;
        }

        let node = self.node.clone();
        self.state.asks.push(self.node.shared.executor.start(async move {
            let asked = ask_leader(&node, command).await;
            tracing::debug!(?asked, "sent a request to the leader of the meta group");
        }));
    }

    /// Proposes a member change. The group may need a new voter for its majority at once. So the leader
    /// first asks the node of each whether the replica still runs: the last message of a replica may be
    /// older than the loss of its disk.
    fn change_members(&mut self, status: &GroupStatus, change: MemberChange) {
        if self.state.asks.len() >= ASKS_MAX {
            return;
        }

        let group = status.group;
        let node = self.node.clone();
        let on_node = |replica: &ReplicaId| (status.members.node_of(*replica), *replica);
        let promoted: Vec<_> = change.promote.iter().map(on_node).collect();
        self.state.asks.push(self.node.shared.executor.start(async move {
            for (on, replica) in promoted {
                let Some(on) = on else { return };
                let answer = node.ask(on, Question::Runs((group, replica)), AGAIN).await;
                if answer != Some(true) {
                    tracing::info!(%group, %replica, %on, ?answer, "not yet a voter: it does not run");
                    return;
                }
            }
            node.push_input(Input::ChangeMembers { group, token: node.token(), change });
        }));
    }

    fn lead(&mut self, catalogue: &Arc<Catalogue>, statuses: &[Arc<GroupStatus>]) {
        if self.state.settled_by.as_ref().is_none_or(|by| !Arc::ptr_eq(by, catalogue)) {
            self.state.settled.clear();
            self.state.settled_by = Some(Arc::clone(catalogue));
        }

        let leads = |group: &GroupId| {
            let found = statuses.binary_search_by_key(group, |status| status.group).ok();
            found.and_then(|at| statuses.get(at)).is_some_and(|status| status.role == Role::Leader)
        };
        self.state.kept_up.retain(|group, _| leads(group));

        let mut handed = 0;
        let mut preferred = None;
        let knows_poor_links = self.node.knows_poor_links();
        for status in statuses.iter().filter(|status| status.role == Role::Leader && status.serves) {
            let group = status.group;
            if let Some(to) = self.node.shared.full_disks.transfer_target(status) {
                if self.take_step(status, &Step::HandOver(to)) {
                    tracing::warn!(%group, %to, "the disk of this node is full: transferring leadership");
                    self.node.push_input(Input::TransferLeader { group, to: Some(to) });
                }
                continue;
            }
            if catalogue.balance().without_leaders.contains(&self.node.identity().node) {
                let preferred = preferred.get_or_insert_with(|| placement::preferred_leaders(catalogue));
                if let Some(to) = self.drain_target(catalogue, status, preferred.get(&group).copied()) {
                    if self.take_step(status, &Step::HandOver(to)) {
                        tracing::info!(%group, %to, "leaders are kept off this node: transferring leadership");
                        self.node.push_input(Input::TransferLeader { group, to: Some(to) });
                    }
                    continue;
                }
            }

            if let Some(to) = knows_poor_links.then(|| self.better_linked(catalogue, status)).flatten() {
                if self.take_step(status, &Step::HandOver(to)) {
                    tracing::warn!(%group, %to, "the links of this node are bad: transferring leadership");
                    self.node.push_input(Input::TransferLeader { group, to: Some(to) });
                }
                continue;
            }
            if let Some(to) = self.intact_successor(catalogue, status) {
                if self.take_step(status, &Step::HandOver(to)) {
                    tracing::warn!(%group, %to, "this node cannot read some records: transferring leadership");
                    self.node.push_input(Input::TransferLeader { group, to: Some(to) });
                }
                continue;
            }

            if self.state.settled.get(&group).is_some_and(|then| Arc::ptr_eq(then, status)) {
                continue;
            }

            let step =
                placement::next_step(catalogue, status, |node| self.node.would_hand_back(node, status));
            let is_due = !matches!(step, Step::Wait | Step::Settled) && self.take_step(status, &step);
            match step {
                Step::Change(change) if is_due => self.change_members(status, change),
                Step::HandOver(to) if is_due => {
                    self.node.push_input(Input::TransferLeader { group, to: Some(to) });
                }
                Step::Report(report) if is_due => self.ask(report),
                Step::Change(_) | Step::HandOver(_) | Step::Report(_) | Step::Wait => {}
                Step::Settled => {
                    let preferred = preferred.get_or_insert_with(|| placement::preferred_leaders(catalogue));
                    if !self.prefers_another(preferred.get(&group).copied(), status, &mut handed) {
                        self.state.settled.insert(group, Arc::clone(status));
                    }
                }
            }
        }
    }

    /// Whether another node should lead the group. Transfers the leadership once that node has kept
    /// up for a while.
    fn prefers_another(
        &mut self,
        preferred: Option<NodeId>,
        status: &GroupStatus,
        handed: &mut usize,
    ) -> bool {
        let group = status.group;
        let here = self.node.identity().node;
        let preferred = preferred.filter(|node| *node != here);
        let shared = &self.node.shared;
        let serves = |node| !shared.full_disks.is_full(node) && shared.peer_views.serves(node) != Some(false);
        let is_intact = |node| shared.peer_views.is_intact(node, group) != Some(false);
        let is_able = |node: &NodeId| {
            serves(*node) && is_intact(*node) && !self.node.has_worse_links(*node, here, group)
        };
        let keeps_up = preferred.filter(is_able).filter(|node| {
            let mut peers = status.peers.iter();
            peers.any(|peer| peer.node == *node && peer.active && peer.caught_up && !peer.learner)
        });
        let Some(node) = keeps_up else {
            self.state.kept_up.remove(&group);
            return preferred.is_some();
        };
        let now = self.node.clock().now();
        let since = self.state.kept_up.entry(group).or_insert((node, now));

        if since.0 != node {
            *since = (node, now);
        }
        if now.saturating_sub(since.1) >= KEPT_UP
            && !self.state.recent_starts.contains(node, now)
            && *handed < HANDED_MAX
            && self.take_step(status, &Step::HandOver(node))
        {
            *handed = handed.saturating_add(1);
            self.state.kept_up.remove(&group);
            tracing::info!(%group, to = %node, "transferring leadership to the preferred node");
            self.node.push_input(Input::TransferLeader { group, to: Some(node) });
        }
        true
    }

    /// Proposes the next changes of the intent, if this node leads the meta group.
    async fn plan(&mut self) {
        let leads = self.node.status(GroupId::META).is_some_and(|meta| meta.serves);
        let catalogue = self.node.catalogue();
        let alive = self.node.connected();
        let loads = self.node.loads();
        let is_same = |then: &PlanInput| {
            Arc::ptr_eq(&then.0, &catalogue) && then.1 == alive && Arc::ptr_eq(&then.2, &loads)
        };
        self.state.planned = self.state.planned.take().filter(is_same);
        if !leads || self.state.planned.is_some() {
            return;
        }

        let mut commands = placement::plan(&catalogue, &alive);
        let input = (catalogue, alive, loads);
        if placement::needs_loads(&commands) {
            let (catalogue, alive, loads) = input.clone();
            let planning = async move { placement::plan_by_load(&catalogue, &alive, &loads) };
            commands = self.node.shared.executor.start_blocking(planning).await.unwrap_or_default();
        }

        self.state.planned = commands.is_empty().then_some(input);
        self.node.propose_placement(commands).await;
    }

    /// The node that should lead the group because an operator keeps leaders off this one, if any can.
    fn drain_target(
        &self,
        catalogue: &Catalogue,
        status: &GroupStatus,
        preferred: Option<NodeId>,
    ) -> Option<NodeId> {
        self.successors(catalogue, status).max_by_key(|node| Some(*node) == preferred)
    }

    /// The node that should lead the group because the links of this one are bad.
    fn better_linked(&self, catalogue: &Catalogue, status: &GroupStatus) -> Option<NodeId> {
        let is_intact = |node| self.node.shared.peer_views.is_intact(node, status.group) != Some(false);
        self.successors(catalogue, status)
            .find(|node| is_intact(*node) && self.node.has_much_better_links(*node, status.group))
    }

    /// The node that should lead the group because this one cannot read some of its records.
    fn intact_successor(&self, catalogue: &Catalogue, status: &GroupStatus) -> Option<NodeId> {
        let group = status.group;
        let here = self.node.identity().node;
        self.state.repairs.unreadable.get(&group)?;
        let is_intact = |node| self.node.shared.peer_views.is_intact(node, group) == Some(true);
        self.successors(catalogue, status)
            .find(|node| is_intact(*node) && !self.node.has_worse_links(*node, here, group))
    }

    /// The nodes that can lead the group at once, and would keep it.
    fn successors<'a>(
        &'a self,
        catalogue: &'a Catalogue,
        status: &'a GroupStatus,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let able = status.peers.iter().filter(|peer| {
            peer.active
                && peer.caught_up
                && !peer.learner
                && catalogue.group(status.group).is_some_and(|placement| placement.is_voter(peer.replica))
                && !catalogue.balance().without_leaders.contains(&peer.node)
                && !self.node.would_hand_back(peer.node, status)
        });
        able.map(|peer| peer.node)
    }
}

/// What the transport of the node `identity` must know, from the catalogue at entry `index` of the
/// meta group.
#[must_use]
pub fn directory(identity: Identity, index: RaftIndex, catalogue: &Catalogue) -> Directory {
    let named =
        catalogue.member(identity.node).is_some_and(|known| known.incarnation == identity.incarnation);
    let known = |(id, known): (NodeId, &tidelog_state::cluster::Node)| {
        let registration = match (known.state, known.incarnation, &known.record) {
            (NodeState::Removed, incarnation, _) => KnownIncarnation::Removed(incarnation),
            (_, UNBOUND, _) => KnownIncarnation::Unbound,
            // A founder that has not registered yet. Every start has a higher boot epoch.
            (_, incarnation, None) => {
                KnownIncarnation::Bound(NodeStart { incarnation, boot_epoch: BootEpoch::ZERO, session: 0 })
            }
            (_, incarnation, Some(record)) => {
                let boot_epoch = record.boot_epoch;
                let session = record.session;
                KnownIncarnation::Bound(NodeStart { incarnation, boot_epoch, session })
            }
        };
        let address = known.record.as_ref().and_then(|record| record.peer.parse().ok());
        (id, KnownNode { address, registration })
    };
    Directory {
        origin: catalogue.origin(),
        index,
        named_at: if named { index } else { RaftIndex::ZERO },
        nodes: catalogue.members().map(known).collect(),
        revoked: Arc::clone(catalogue.revoked()),
    }
}
