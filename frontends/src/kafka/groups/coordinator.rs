//! Connects the groups with time, raft and the requests that wait.
//!
//! One lock guards the [`Registry`]. Nothing waits while it is held. Commits are proposed after it is
//! released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tidelog_consensus::apply::Catalogue;
use tidelog_consensus::core::ProposeError;
use tidelog_consensus::entry::ConsumerCommand;
use tidelog_wire::access::Operation;
use tidelog_wire::kafka::ErrorCode;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::GroupSettings;
use super::access::check_group;
use super::group::{Answers, Group};
use super::messages::{Reply, Ticket};
use super::patterns::Patterns;
use super::registry::{HOUR, Missing, Registry};
use tidelog_broker::{Broker, BrokerError, ConsumerHome};

/// The coordinator looks this often whether the node still leads its groups.
const LOOK: Duration = Duration::from_secs(1);

/// The consumer groups that this node coordinates. See the documentation of the module.
#[derive(Debug)]
pub(in crate::kafka) struct GroupCoordinator {
    pub(super) broker: Arc<Broker>,
    pub(super) patterns: Patterns,
    settings: GroupSettings,
    started: Instant,
    state: Mutex<State>,
    /// A deadline is earlier than the running task knows.
    sooner: Arc<Notify>,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) registry: Registry,
    waiting: BTreeMap<Ticket, oneshot::Sender<Reply>>,
}

impl GroupCoordinator {
    /// Starts to coordinate the groups whose offsets this node leads. Call it inside a tokio runtime.
    /// The work ends when the coordinator is dropped, or after [`Broker::begin_stop`].
    pub(in crate::kafka) fn start(broker: Arc<Broker>, settings: GroupSettings) -> Arc<Self> {
        let state = State { registry: Registry::new(settings), waiting: BTreeMap::new() };
        let coordinator = Arc::new(Self {
            broker,
            patterns: Patterns::default(),
            settings,
            started: Instant::now(),
            state: Mutex::new(state),
            sooner: Arc::default(),
        });
        tokio::spawn(run(Arc::downgrade(&coordinator)));
        coordinator
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state at the current time, and sends the answers that follow from it.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut State, Duration, &mut Answers) -> T) -> T {
        let mut state = self.lock();
        let before = state.registry.deadline();
        let mut answers = Answers::new();
        let result = change(&mut state, self.started.elapsed(), &mut answers);
        for (ticket, reply) in answers {
            if let Some(waiting) = state.waiting.remove(&ticket) {
                // An error means that the client is gone.
                drop(waiting.send(reply));
            }
        }
        let after = state.registry.deadline();
        if after.is_some_and(|after| before.is_none_or(|before| after < before)) {
            self.sooner.notify_one();
        }
        result
    }

    /// The home of a group that this node coordinates. Fails if the client may not do this with the group.
    pub(super) fn home(
        &self,
        client: &Broker,
        operation: Operation,
        name: &str,
    ) -> Result<ConsumerHome, ErrorCode> {
        check_group(client, operation, name)?;
        self.broker.consumer_home(name).map_err(|error| of_broker(&error))
    }

    /// The topics as this node knows them.
    pub(super) fn catalogue(&self) -> Result<Arc<Catalogue>, ErrorCode> {
        self.broker.consumer_catalogue().map_err(|error| of_broker(&error))
    }

    /// The newest epoch of the group that committed offsets.
    pub(super) fn committed_epoch(&self, home: ConsumerHome, name: &str) -> Result<Option<i32>, ErrorCode> {
        let epoch = self.broker.read_applied_consumers(home, |state| Some(state.group(name)?.group_epoch));
        epoch.map_err(|error| of_broker(&error))
    }

    /// Passes a request to its group, and waits for the answer. `bytes` is what the group has to keep of it.
    pub(super) async fn ask(
        &self,
        home: ConsumerHome,
        name: &str,
        bytes: usize,
        request: impl FnOnce(&mut Group, Duration, Ticket, &mut Answers) -> Result<(), ErrorCode>,
    ) -> Result<Reply, ErrorCode> {
        let group = (home, name, Missing::Create(self.committed_epoch(home, name)?));
        let answer = self.change(|state, now, out| {
            if !state.registry.has_space(bytes) {
                return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
            }
            let ticket = state.registry.ticket();
            let (sender, receiver) = oneshot::channel();
            state.waiting.insert(ticket, sender);
            let asked = state.registry.change(now, group, out, |group, out| request(group, now, ticket, out));
            let asked = asked.flatten();
            if asked.is_err() {
                state.waiting.remove(&ticket);
            }
            asked.map(|()| receiver)
        })?;
        tokio::select! {
            biased;
            reply = answer => reply.map_err(|_| ErrorCode::NOT_COORDINATOR),
            () = self.broker.stopped() => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    /// Does what is due, and returns when the next thing is.
    fn look(&self) -> Instant {
        let homes = self.broker.consumer_homes();
        let (hours, deadline) = self.change(|state, now, out| {
            let hours = state.registry.lead(now, &homes, out);
            state.registry.advance(now, out);
            let deadline = state.registry.deadline().unwrap_or(Duration::MAX);
            (hours, deadline.min(now.saturating_add(LOOK)))
        });
        for (home, repeated) in hours {
            self.count_hour(home, &repeated);
        }
        self.started + deadline
    }

    /// Proposes to count one more hour, which deletes groups that were not in use for too long.
    fn count_hour(&self, home: ConsumerHome, repeated: &BTreeSet<String>) {
        let stored = self.broker.read_applied_consumers(home, |state| {
            (state.hour(), state.groups().map(|(name, _)| name.to_owned()).collect::<Vec<_>>())
        });
        let Ok((hour, mut active)) = stored else { return };
        // No member can connect to a node that is cut off, so every group would seem unused.
        if active.is_empty() || self.broker.is_cut_off() {
            return;
        }
        let state = self.lock();
        active.retain(|name| {
            let has_members = state.registry.group(home, name).is_some_and(|group| group.members() > 0);
            has_members || repeated.contains(name)
        });
        drop(state);
        // One more hour, because a group may have been active at any time of its last one.
        let hours = self.settings.offsets_kept.as_secs().div_ceil(HOUR.as_secs()).saturating_add(1);
        let hours_kept = u32::try_from(hours).unwrap_or(u32::MAX);
        let command = ConsumerCommand::Age { hour: hour.saturating_add(1), hours_kept, active };
        let counted = self.broker.change_consumers(home, command);
        tokio::spawn(async move {
            if let Err(error) = counted.await {
                tracing::debug!(%error, "an hour of consumer groups was not counted; the next one will be");
            }
        });
    }
}

async fn run(coordinator: Weak<GroupCoordinator>) {
    loop {
        let Some(current) = coordinator.upgrade() else { return };
        let next = current.look();
        if current.broker.is_stopping() {
            return;
        }
        let (sooner, stopped) = (Arc::clone(&current.sooner), current.broker.stopped());
        // The coordinator ends when its last user is gone.
        drop(current);
        tokio::select! {
            () = tokio::time::sleep_until(next) => {}
            () = sooner.notified() => {}
            () = stopped => {}
        }
    }
}

/// What a member learns from an error of the broker.
#[expect(clippy::wildcard_enum_match_arm, reason = "clients retry after every other error, too")]
pub(super) const fn of_broker(error: &BrokerError) -> ErrorCode {
    match error {
        BrokerError::Propose(
            ProposeError::NotLeader { .. }
            | ProposeError::NoLeader { .. }
            | ProposeError::Superseded { .. }
            | ProposeError::Stopping,
        ) => ErrorCode::NOT_COORDINATOR,
        BrokerError::NotReady { .. } | BrokerError::Propose(ProposeError::NotReady { .. }) => {
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        }
        BrokerError::Propose(ProposeError::TooLarge { .. }) => ErrorCode::INVALID_COMMIT_OFFSET_SIZE,
        _ => ErrorCode::COORDINATOR_NOT_AVAILABLE,
    }
}
