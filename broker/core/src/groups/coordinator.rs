//! A consumer group is a pure state machine, so something must give it the time, replicate its changes, and
//! deliver its answers. The coordinator does that for all raft groups that this node leads. It has one
//! *shard* for each of these raft groups: the consumer groups that the raft group stores, in memory.
//!
//! One lock guards all shards. The coordinator checks a request and proposes its change while it holds the
//! lock. So the raft log has the changes in the order of their checks. Each command names the raft term of
//! its shard, and the replicas refuse the command in another term. So a deposed coordinator changes nothing.
//! Nothing waits while the lock is held.
//!
//! Two raft groups must never store the same consumer group. So the coordinator first *claims* a new name:
//! the catalogue (the cluster's replicated metadata) records which raft group may store it. Claims expire
//! once an hour, and the coordinator then gives up the claims of consumer groups that are gone.
//! [`Claim`](tidelog_state::groups::Claim) says why that is safe.

pub(crate) mod budget;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_consensus::core::{ProposeError, Role};
use tidelog_engine::seeded;
use tidelog_messages::kafka::ErrorCode;
use tidelog_node::runtime::{Confirmation, NodeHandle, Pace};
use tidelog_state::command::{Command, LOGS_PER_ENTRY_MAX, MetaCommand};
use tidelog_state::groups::{
    ConsumerCommand, ConsumerGroup, ConsumerState, MembershipChange, is_coordinator_name,
};
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_wire::ids::{GroupId, Term};
use tokio::sync::{Notify, oneshot, watch};

use super::ConsumerGroups;
use super::group::Group;
use super::messages::{Answers, Reply, Ticket};
use super::patterns::Patterns;
use super::shard::{HOUR, Output, Shard};
use crate::effects::{Deadline, Effects};
use crate::limits::GroupSettings;
use budget::NODE_MEMBER_BYTES_MAX;

/// The coordinator checks this often which raft groups the node leads.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// It compares the claims with the stored consumer groups this often.
const CLAIMS_EVERY: Duration = Duration::from_secs(10);
/// Longest wait for the meta group. Clients ask again.
const CATALOGUE_MAX: Duration = Duration::from_secs(3);

/// Coordinates the consumer groups of all raft groups that this node leads.
#[derive(Debug)]
pub(crate) struct Coordinator {
    pub(super) node: NodeHandle,
    pub(super) patterns: Patterns,
    effects: Effects,
    settings: GroupSettings,
    /// Longest wait for a quorum.
    timeout: Duration,
    led: Mutex<BTreeMap<GroupId, LedRaftGroup>>,
    /// A deadline is earlier than the running task knows.
    sooner: Arc<Notify>,
    stopping: watch::Receiver<bool>,
}

/// A raft group that this node leads. If it is dropped, its waiting members look for another coordinator.
#[derive(Debug)]
struct LedRaftGroup {
    term: Term,
    shard: Shard,
    /// This node's catalogue is at least as new as that of the last coordinator.
    is_caught_up: bool,
    /// When the claims are compared with the stored consumer groups again.
    claims_due: Duration,
    last_ticket: Ticket,
    waiting: BTreeMap<Ticket, oneshot::Sender<Result<Reply, ErrorCode>>>,
}

/// Whether a request may create its consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MissingGroupPolicy {
    Create,
    Leave,
}

/// A consumer group, and its coordinator group, which this node led a moment ago.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocatedGroup<'a> {
    pub(super) coordinator: &'a Arc<Coordinator>,
    pub(super) group: GroupId,
    pub(super) name: &'a str,
    /// The client that asks.
    client: ConsumerGroups<'a>,
}

impl Coordinator {
    /// Starts to coordinate. The work ends when the coordinator is dropped, or once `stopping` is true.
    pub(crate) fn start(
        node: NodeHandle,
        effects: Effects,
        settings: GroupSettings,
        timeout: Duration,
        stopping: watch::Receiver<bool>,
    ) -> Arc<Self> {
        let patterns = Patterns::new(effects.clone());
        let led = Mutex::default();
        let sooner = Arc::default();
        let coordinator =
            Arc::new(Self { node, patterns, effects, settings, timeout, led, sooner, stopping });
        let watchdog = coordinator.node.watchdog();
        let timers = run(Arc::downgrade(&coordinator));
        coordinator.effects.executor.spawn(watchdog.watch("group timers", Pace::Regular, timers));
        coordinator
    }

    /// Finds a consumer group that this node coordinates. If its raft group does not store it, this node's
    /// catalogue may be too old to know where it is. So the meta group decides.
    pub(super) async fn locate<'a>(
        self: &'a Arc<Self>,
        client: ConsumerGroups<'a>,
        name: &'a str,
        missing: MissingGroupPolicy,
    ) -> Result<LocatedGroup<'a>, ErrorCode> {
        let (group, is_certain) = self.find(name)?;
        if is_certain {
            return Ok(LocatedGroup { coordinator: self, group, name, client });
        }
        if missing == MissingGroupPolicy::Create {
            let _share = client.admit_name(&self.node.catalogue(), name)?;
            self.claim(group, vec![name.to_owned()]).await?;
        }
        if !self.node.confirm_catalogue(CATALOGUE_MAX).await {
            return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        }

        match self.find(name)? {
            (_, false) if missing == MissingGroupPolicy::Create => Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
            (group, _) => Ok(LocatedGroup { coordinator: self, group, name, client }),
        }
    }

    /// The coordinator group of `name`, which this node must lead, and whether no newer catalogue names another one.
    fn find(&self, name: &str) -> Result<(GroupId, bool), ErrorCode> {
        let catalogue = self.node.catalogue();
        let group = catalogue.coordinator_group(name).ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
        self.term(group)?;
        let claim = claim_of(&catalogue, group, name);
        self.read_applied(group, |state| {
            (group, state.group(name).is_some() || claim > state.claims_expired())
        })
    }

    async fn claim(&self, group: GroupId, names: Vec<String>) -> Result<(), ErrorCode> {
        let above = self.read_applied(group, ConsumerState::claims_expired)?;
        match self
            .node
            .change_catalogue(MetaCommand::ClaimConsumerGroups { group, above, names }, CATALOGUE_MAX)
            .await
        {
            Ok(Outcome::Refused(Refusal::ClaimsFull { .. })) => Err(ErrorCode::GROUP_MAX_SIZE_REACHED),
            Ok(_) => Ok(()),
            Err(_) => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
        }
    }

    /// The term in which this node leads `group` and has applied all earlier entries.
    fn term(&self, group: GroupId) -> Result<Term, ErrorCode> {
        match self.node.status(group).filter(|status| status.role == Role::Leader && !*self.stopping.borrow())
        {
            Some(status) if status.serves => Ok(status.term),
            Some(_) => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
            None => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    /// Reads the consumer groups of `group` as this node has applied them.
    pub(super) fn read_applied<T>(
        &self,
        group: GroupId,
        read: impl FnOnce(&ConsumerState) -> T,
    ) -> Result<T, ErrorCode> {
        Ok(self.node.readers().consumer_groups(group).ok_or(ErrorCode::NOT_COORDINATOR)?.read(read))
    }

    /// Reads the shard of `group`.
    pub(super) fn read_shard<T>(
        self: &Arc<Self>,
        group: GroupId,
        read: impl FnOnce(&Shard) -> T,
    ) -> Result<T, ErrorCode> {
        self.change(group, |led, _, _| Ok(read(&led.shard)))
    }

    /// Changes the shard of `group` in the current term, which is loaded first if necessary.
    fn change<T>(
        self: &Arc<Self>,
        group: GroupId,
        change: impl FnOnce(&mut LedRaftGroup, Duration, &mut Output) -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        let mut all = self.led.lock();
        let term = self.term(group)?;
        let mut out = Output::default();
        if all.get(&group).is_none_or(|led| led.term != term) {
            let shard =
                self.read_applied(group, |state| {
                    let stored = state.groups().map(|(name, stored)| (name, &stored.membership));
                    let stored = stored.filter(|_| !seeded!(ForgetMembers));
                    let shard = Shard::load(self.settings, self.effects.now(), stored, &mut out);
                    debug_assert!(
                        state.groups().all(|(name, known)| known.membership.members.is_empty()
                            || shard.group(name).is_some()),
                        "a new coordinator continues each stored consumer group that has members"
                    );
                    shard
                })?;
            let claims_due = Duration::ZERO;
            let waiting = BTreeMap::new();
            all.insert(
                group,
                LedRaftGroup { term, shard, is_caught_up: false, claims_due, last_ticket: 0, waiting },
            );
        }

        let led = all.get_mut(&group).ok_or(ErrorCode::NOT_COORDINATOR)?;
        self.carry_out(group, led, out, change)
    }

    /// Changes the shard of `group` if it is still the one of `term`.
    fn resume(
        self: &Arc<Self>,
        group: GroupId,
        term: Term,
        change: impl FnOnce(&mut Shard, Duration, &mut Output),
    ) {
        if let Some(led) = self.led.lock().get_mut(&group).filter(|led| led.term == term) {
            self.carry_out(group, led, Output::default(), |led, now, out| change(&mut led.shard, now, out));
        }
    }

    /// Changes a shard at the current time. Then sends its answers and proposes its writes.
    fn carry_out<T>(
        self: &Arc<Self>,
        group: GroupId,
        led: &mut LedRaftGroup,
        mut out: Output,
        change: impl FnOnce(&mut LedRaftGroup, Duration, &mut Output) -> T,
    ) -> T {
        let term = led.term;
        let before = led.shard.deadline();
        let result = change(led, self.effects.now(), &mut out);
        for (ticket, reply) in out.answers {
            debug_assert!(led.waiting.contains_key(&ticket), "each request of a member gets one answer");
            if let Some(waiting) = led.waiting.remove(&ticket) {
                // The client may be gone.
                drop(waiting.send(reply));
            }
        }

        for (name, change) in out.writes {
            self.save(group, term, name, change);
        }
        if led.shard.deadline().is_some_and(|after| before.is_none_or(|before| after < before)) {
            self.sooner.notify_one();
        }
        result
    }

    /// Proposes a change of the members of `name`. The shard of `term` gets the result.
    fn save(self: &Arc<Self>, group: GroupId, term: Term, name: String, change: MembershipChange) {
        let claim = claim_of(&self.node.catalogue(), group, &name);
        let proposed =
            self.propose(group, term, ConsumerCommand::SetMembers { name: name.clone(), claim, change });
        let coordinator = Arc::downgrade(self);
        self.effects.executor.spawn(Box::pin(async move {
            let result = code_of(&proposed.await, ErrorCode::COORDINATOR_NOT_AVAILABLE);
            let Some(coordinator) = coordinator.upgrade() else { return };
            coordinator.resume(group, term, |shard, now, out| shard.saved(now, &name, result, out));
        }));
    }

    /// Proposes a command before it returns.
    fn propose(
        &self,
        group: GroupId,
        term: Term,
        command: ConsumerCommand,
    ) -> impl Future<Output = Result<Outcome, ProposeError>> + use<> {
        self.node.submit(group, Command::Consumers { term, command }, self.timeout)
    }

    fn spawn<F: Future<Output = ()> + Send + 'static>(self: &Arc<Self>, work: impl FnOnce(Arc<Self>) -> F) {
        self.effects.executor.spawn(Box::pin(work(Arc::clone(self))));
    }

    /// The raft groups that this node leads, and that may store consumer groups.
    pub(super) fn led_groups(&self) -> Vec<GroupId> {
        let statuses = self.node.group_status();
        let led =
            statuses.iter().filter(|status| status.role == Role::Leader && status.group != GroupId::META);
        led.map(|status| status.group).collect()
    }

    /// Does what is due, and returns when the next thing is.
    fn advance(self: &Arc<Self>) -> Deadline {
        // A shard stays for its whole term. One that is loaded again could miss a write that is under way.
        let is_current = |group: GroupId, term: Term| {
            self.node.status(group).is_some_and(|status| status.role == Role::Leader && status.term == term)
        };
        self.led.lock().retain(|group, led| is_current(*group, led.term));

        let deadlines = self.led_groups().into_iter().filter_map(|group| {
            let advanced = self.change(group, |led, now, out| {
                led.shard.advance(now, out);
                if let Some(repeated) = led.shard.end_hour(now) {
                    self.count_hour(group, led.term, repeated)?;
                }
                if led.claims_due <= now {
                    led.claims_due = now.saturating_add(CLAIMS_EVERY);
                    self.spawn(move |coordinator| async move { coordinator.update_claims(group).await });
                }
                Ok(led.shard.deadline())
            });
            advanced.ok().flatten().map(Deadline)
        });
        deadlines.fold(self.effects.after(CHECK_EVERY), Deadline::min)
    }

    /// Proposes to count one more hour, which deletes consumer groups that were not in use for too long.
    fn count_hour(
        &self,
        group: GroupId,
        term: Term,
        mut repeated: BTreeSet<String>,
    ) -> Result<(), ErrorCode> {
        let (hour, is_empty) =
            self.read_applied(group, |state| (state.hour(), state.groups().next().is_none()))?;
        let claims_expired = self.node.catalogue().claims_of(group).map(|(_, number)| number).max();
        // No member can connect to a node that is cut off, so every consumer group would seem unused.
        if is_empty && claims_expired.is_none() || self.node.confirmation() == Confirmation::Missing {
            return Ok(());
        }

        let catalogue = self.node.catalogue();
        self.read_applied(group, |state| {
            let copied = state.groups().filter(|(_, stored)| super::copies::is_mirrored(&catalogue, stored));
            repeated.extend(copied.map(|(name, _)| name.to_owned()));
        })?;

        // One more hour, because a consumer group may have been active at any time of its last one.
        let hours = self.settings.offsets_kept.as_secs().div_ceil(HOUR.as_secs()).saturating_add(1);
        let command = ConsumerCommand::Age {
            hour: hour.saturating_add(1),
            hours_kept: u32::try_from(hours).unwrap_or(u32::MAX),
            active: repeated.into_iter().take(LOGS_PER_ENTRY_MAX).collect(),
            claims_expired: claims_expired.unwrap_or(0),
        };

        let counted = self.propose(group, term, command);
        self.effects.executor.spawn(Box::pin(async move {
            if let Err(error) = counted.await {
                tracing::debug!(%error, "an hour of consumer groups was not counted; the next one will be");
            }
        }));
        Ok(())
    }

    /// Gives up the expired claims of consumer groups that are gone. Also claims the stored groups that the
    /// catalogue does not know, which happens after an unsafe recovery of the meta group. The next call
    /// repeats what fails.
    async fn update_claims(&self, group: GroupId) {
        let catalogue = self.node.catalogue();
        let found = self.read_applied(group, |state| {
            let is_gone = |(name, number): &(&str, u64)| {
                *number <= state.claims_expired() && state.group(name).is_none() && !is_coordinator_name(name)
            };
            let gone =
                catalogue.claims_of(group).filter(is_gone).map(|(name, number)| (name.to_owned(), number));
            let unclaimed = state.groups().filter(|(name, _)| catalogue.claim(name).is_none());
            (gone.collect::<Vec<_>>(), unclaimed.map(|(name, _)| name.to_owned()).collect::<Vec<_>>())
        });

        let (gone, unclaimed) = found.unwrap_or_default();
        if !unclaimed.is_empty() && self.claim(group, unclaimed).await.is_err() {
            return;
        }

        for claims in gone.chunks(LOGS_PER_ENTRY_MAX) {
            let command = MetaCommand::ForgetConsumerGroups { claims: claims.to_vec() };
            if self.node.change_catalogue(command, CATALOGUE_MAX).await.is_err() {
                return;
            }
        }
    }

    async fn stopped(&self) {
        // An error means that the broker was dropped.
        drop(self.stopping.clone().wait_for(|stopping| *stopping).await);
    }
}

impl LocatedGroup<'_> {
    /// The topics as this node knows them.
    pub(super) fn catalogue(self) -> Arc<Catalogue> {
        self.coordinator.node.catalogue()
    }

    /// Completes once this node knows all changes of topics from before the call. Clients name topics, and offsets
    /// belong to generations. With an old catalogue, a change would be for a deleted topic and have no effect.
    pub(super) async fn with_current_topics(self) -> Result<Self, ErrorCode> {
        let is_confirmed = self.coordinator.node.confirm_catalogue(CATALOGUE_MAX).await;
        if is_confirmed { Ok(self) } else { Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) }
    }

    /// Completes once this node knows all topics that the last coordinator has assigned. Otherwise it would take
    /// their partitions for deleted, free them, and give them to a second member a moment later.
    pub(super) async fn catch_up(self) -> Result<(), ErrorCode> {
        let Self { coordinator, group, .. } = self;
        let (term, is_caught_up) = coordinator.change(group, |led, _, _| Ok((led.term, led.is_caught_up)))?;
        if is_caught_up {
            return Ok(());
        }

        let is_confirmed = coordinator.node.confirm_catalogue(CATALOGUE_MAX).await;
        coordinator.change(group, |led, _, _| {
            led.is_caught_up |= is_confirmed && led.term == term;
            if led.is_caught_up { Ok(()) } else { Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) }
        })
    }

    /// Checks a request against the members, or reads them. See [`Shard::check`].
    pub(super) fn check<T>(
        self,
        check: impl FnOnce(&mut Group, Duration) -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        self.coordinator
            .change(self.group, |led, now, _| led.shard.check(self.name, |group| check(group, now)))
    }

    /// Reads the stored consumer group, after every change that was acknowledged before the call.
    pub(super) async fn read<T>(
        self,
        read: impl FnOnce(Option<&ConsumerGroup>) -> T,
    ) -> Result<T, ErrorCode> {
        if seeded!(ReadOffsetsUnconfirmed) {
            return self.coordinator.read_applied(self.group, |state| read(state.group(self.name)));
        }
        self.confirm().await?;
        self.coordinator.read_applied(self.group, |state| read(state.group(self.name)))
    }

    /// Completes once a quorum has confirmed that this node still leads, and all earlier entries are applied.
    async fn confirm(self) -> Result<Term, ErrorCode> {
        let Coordinator { node, timeout, .. } = &**self.coordinator;
        let group = self.group;
        let index = node.read_index(group, *timeout).await.map_err(of_proposal)?;
        node.wait_applied(group, index, *timeout).await.map_err(of_proposal)?;
        self.coordinator.term(group)
    }

    /// What `count` finds in the consumer group, or the default if it has no members here.
    pub(super) fn held<T: Default>(self, count: impl FnOnce(&Group) -> T) -> T {
        self.coordinator
            .led
            .lock()
            .get(&self.group)
            .and_then(|led| led.shard.group(self.name))
            .map(count)
            .unwrap_or_default()
    }

    /// Passes a request to the consumer group, which must answer its ticket. Returns that answer once the
    /// changes before it are durable. `bytes` is what the group has to keep of the request, beyond what that
    /// replaces.
    pub(super) async fn ask(
        self,
        bytes: usize,
        request: impl FnOnce(&mut Group, Duration, Ticket, &mut Answers),
    ) -> Result<Reply, ErrorCode> {
        let Self { coordinator, group, name, client } = self;
        let (held, share) = {
            let all = coordinator.led.lock();
            let shards = all.values().map(|led| &led.shard);
            (shards.clone().map(Shard::bytes).sum::<usize>(), client.admit_members_of_node(shards, bytes)?)
        };
        let answer = coordinator.change(group, |led, now, out| {
            let has_space =
                held.saturating_add(bytes) <= NODE_MEMBER_BYTES_MAX && led.shard.has_space(name, bytes);
            if bytes > 0 && !has_space {
                return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
            }

            let of_group =
                coordinator.read_applied(group, |state| client.admit_group(state, &led.shard, name))??;
            let _shares = [share, of_group, client.admit_members(&led.shard, bytes)?];
            let epoch = coordinator.read_applied(group, |state| match state.group(name) {
                Some(stored) => Ok(stored.membership.epoch),
                None if state.takes_another_group() => Ok(0),
                None => Err(ErrorCode::GROUP_MAX_SIZE_REACHED),
            })??;

            led.last_ticket += 1;
            let ticket = led.last_ticket;
            led.shard.change(now, name, epoch, out, |group, out| request(group, now, ticket, out))?;
            let (sender, receiver) = oneshot::channel();
            led.waiting.insert(ticket, sender);
            Ok(receiver)
        })?;

        tokio::select! {
            biased;
            reply = answer => reply.unwrap_or(Err(ErrorCode::NOT_COORDINATOR)),
            () = coordinator.stopped() => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    /// Changes the stored offsets, unless `check` refuses that. The arguments of `command` are the applied
    /// state of the consumer group, whether no other change is under way, and the claim for its name. It
    /// returns `None` if there is nothing to change.
    pub(super) async fn commit(
        self,
        check: impl FnOnce(&mut Group, Duration) -> Result<(), ErrorCode>,
        command: impl FnOnce(Option<&ConsumerGroup>, bool, u64) -> Option<ConsumerCommand>,
    ) -> Result<(), ErrorCode> {
        let Self { coordinator, group, name, client } = self;
        let (term, proposed, _shares) =
            coordinator.change(group, |LedRaftGroup { term, shard, .. }, now, _| {
                shard.check(name, |group| check(group, now))?;
                if shard.is_emptying(name) {
                    return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
                }

                let is_settled = shard.is_settled(name);
                let claim = claim_of(&self.catalogue(), group, name);
                let (is_stored, command, shares) = coordinator.read_applied(group, |state| {
                    let command = command(state.group(name), is_settled, claim);
                    let shares = command.as_ref().map(|command| client.admit_offsets(state, shard, command));
                    shares.transpose().map(|shares| (state.group(name).is_some(), command, shares))
                })??;
                if command.is_none() && is_stored {
                    shard.note_repeated(name);
                }

                let propose =
                    |command| (shard.begin_commit(name), coordinator.propose(group, *term, command));
                Ok((*term, command.map(propose), shares))
            })?;

        let Some((number, proposed)) = proposed else {
            // A deposed leader may have offsets that the new one has changed.
            return if self.confirm().await? == term { Ok(()) } else { Err(ErrorCode::NOT_COORDINATOR) };
        };
        let mut settle = CommitGuard { located: self, term, number, is_decided: false };
        if seeded!(AckCommitEarly) {
            return Ok(());
        }

        let result = proposed.await;
        settle.is_decided = !matches!(result, Err(ProposeError::MayHaveCommitted { .. }));
        code_of(&result, ErrorCode::INVALID_COMMIT_OFFSET_SIZE)
    }
}

/// Reports the end of a commit, also if the client is gone before.
struct CommitGuard<'a> {
    located: LocatedGroup<'a>,
    term: Term,
    number: u64,
    is_decided: bool,
}

impl Drop for CommitGuard<'_> {
    fn drop(&mut self) {
        let LocatedGroup { coordinator, group, name, .. } = self.located;
        coordinator.resume(group, self.term, |shard, _, _| shard.settle(name, self.number, self.is_decided));
    }
}

async fn run(coordinator: Weak<Coordinator>) {
    while let Some(current) = coordinator.upgrade().filter(|current| !*current.stopping.borrow()) {
        let next = current.advance();
        let effects = current.effects.clone();
        let sooner = Arc::clone(&current.sooner);
        // The coordinator ends when its last user is gone.
        drop(current);
        effects.timeout_at(next, sooner.notified()).await.unwrap_or_default();
    }
}

/// The number of the claim of `group` for a name, or 0.
fn claim_of(catalogue: &Catalogue, group: GroupId, name: &str) -> u64 {
    catalogue.claim(name).filter(|claim| claim.group == group).map_or(0, |claim| claim.number)
}

/// What a client learns from a proposal. `too_large` is the code for a limit.
fn code_of(result: &Result<Outcome, ProposeError>, too_large: ErrorCode) -> Result<(), ErrorCode> {
    match result {
        Ok(Outcome::ConsumersChanged) => Ok(()),
        Ok(Outcome::Refused(Refusal::ConsumersFull { .. })) | Err(ProposeError::TooLarge { .. }) => {
            Err(too_large)
        }
        Ok(Outcome::Refused(Refusal::NotCoordinator)) => Err(ErrorCode::NOT_COORDINATOR),
        // The next attempt asks the transaction coordinator again.
        Ok(Outcome::Refused(Refusal::Transaction { .. } | Refusal::ApplyVersionTooLow { .. })) => {
            Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
        }
        Ok(outcome) => {
            tracing::warn!(?outcome, "a raft group has not changed its consumer groups");
            Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)
        }
        Err(error) => Err(of_proposal(*error)),
    }
}

/// Clients retry after each of these codes.
const fn of_proposal(error: ProposeError) -> ErrorCode {
    match error {
        ProposeError::NotLeader { .. }
        | ProposeError::NoLeader { .. }
        | ProposeError::Superseded { .. }
        | ProposeError::Stopping => ErrorCode::NOT_COORDINATOR,
        ProposeError::NotReady { .. } => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        _ => ErrorCode::COORDINATOR_NOT_AVAILABLE,
    }
}
