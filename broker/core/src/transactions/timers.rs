//! A producer or a leader may fail in the middle of a transaction, and an open transaction holds readers
//! back. These timers ensure that no transaction can hang.
//!
//! Each replica notes when it first sees a state that must not last, on a monotonic clock. So a failover
//! extends no timeout, and only a restart does. The leader acts once the time has passed, and acts again
//! until the state is gone. In the table, the *coordinator* of a transaction is the raft group that decides
//! it, and a *participant* is a raft group with its records or offsets.
//!
//! | state of the raft group | the timer fires after | its leader then |
//! |---|---|---|
//! | It coordinates an open transaction. | the timeout of the transaction, or 0.5 s if an unsafe recovery has fenced the producer | aborts the transaction |
//! | It has decided a transaction, but not all participants have confirmed that. | 0.5 s | sends the decision to the participants again |
//! | It is a participant of an unfinished transaction. | the timeout of the transaction, and 1 s more | asks the coordinator, and aborts its own part if the coordinator has ended or does not know the transaction |
//! | A backup has told it to hold commits back. | [`HOLD_MAX`] | lets commits continue |
//! | It stores transactional ids. | an hour | counts the hour, which removes the ids that were idle for 7 days |

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_engine::seeded;
use tidelog_messages::protocol::HOLD_MAX;
use tidelog_state::transactions::{Phase, Transaction, TransactionCommand, TransactionState};
use tidelog_wire::ids::GroupId;
use tidelog_wire::records::TransactionEnd;
use tokio::sync::watch;

use super::TransactionsState;
use super::calls::{Call, Reply};
use super::coordinator::TransactionCoordinator;
use super::ends::Cause;
use crate::effects::Effects;

/// An idle transactional id is kept for this many hours, and up to one more.
const IDLE_HOURS: u32 = 7 * 24;
const HOUR: Duration = Duration::from_secs(3600);
/// The timers are checked this often.
const TICK: Duration = Duration::from_millis(500);
/// Longest time for one action. Then it is repeated.
const ATTEMPT_MAX: Duration = Duration::from_secs(2);
/// Most actions that one check begins.
const ACTIONS_MAX: usize = 512;

/// Something in a raft group that must not last. Numbers are those of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TimerKey {
    Open(u64),
    Ending(u64),
    Part(GroupId, u64),
    Hold(u64),
    Hour(u64),
}

/// Runs the timers of all replicas of a node, until its broker stops or is dropped.
pub(super) async fn run(shared: Weak<TransactionsState>, effects: Effects, stopping: watch::Receiver<bool>) {
    let mut due = BTreeMap::new();
    if seeded!(LoseTimersAtStart) {
        effects.sleep(TICK).await;
        let coordinator = shared.upgrade().and_then(|shared| shared.coordinator.get().cloned());
        let found = coordinator.map(|coordinator| advance(&coordinator, &due)).unwrap_or_default();
        due = found.into_keys().map(|timed| (timed, Duration::MAX)).collect();
    }
    loop {
        effects.sleep(TICK).await;
        let Some(shared) = shared.upgrade().filter(|_| !*stopping.borrow()) else { return };
        if let Some(coordinator) = shared.coordinator.get() {
            due = advance(coordinator, &due);
        }
    }
}

/// Begins the actions that are due. Returns when each thing that still exists is due next.
fn advance(
    coordinator: &TransactionCoordinator,
    before: &BTreeMap<(GroupId, TimerKey), Duration>,
) -> BTreeMap<(GroupId, TimerKey), Duration> {
    let node = &coordinator.node;
    let now = coordinator.effects.now();
    let mut after = BTreeMap::new();
    let mut actions = Vec::new();
    for group in node.groups() {
        let leads = node.leader(group) == Some(node.identity().node);
        coordinator.read(group, |state| {
            for (timed, limit, transaction) in timed(state) {
                let due = before.get(&(group, timed)).copied().unwrap_or(now.saturating_add(limit));
                debug_assert!(due < Duration::MAX, "every timer fires at some time, so no transaction hangs");
                if leads && due <= now {
                    actions.push((due, group, timed, transaction.cloned()));
                }
                after.insert((group, timed), due);
            }
        });
    }

    // The actions that have waited longest come first, so that actions which fail again and again starve no
    // others.
    actions.sort_by_key(|(due, ..)| *due);
    for (_, group, timed, transaction) in actions.into_iter().take(ACTIONS_MAX) {
        after.insert((group, timed), now.saturating_add(ATTEMPT_MAX));
        coordinator.effects.executor.spawn(Box::pin(act(coordinator.clone(), group, timed, transaction)));
    }
    after
}

/// Everything that has a timer, with its limit.
fn timed(state: &TransactionState) -> impl Iterator<Item = (TimerKey, Duration, Option<&Transaction>)> {
    let timeout = |transaction: &Transaction| Duration::from_millis(transaction.timeout_ms.into());
    let busy = state.coordinator.busy().filter_map(move |known| match &known.phase {
        Phase::Open { transaction, .. } => {
            // No producer gets the last epoch. An unsafe recovery sets it, so nobody can end this transaction.
            let limit = if known.producer.epoch == i16::MAX { TICK } else { timeout(transaction) };
            Some((TimerKey::Open(transaction.number), limit, Some(&**transaction)))
        }
        Phase::Ending { transaction, .. } => {
            Some((TimerKey::Ending(transaction.number), TICK, Some(&**transaction)))
        }
        Phase::Idle => None,
    });

    let parts = state.participant.parts().values().map(move |part| {
        let transaction = &part.transaction;
        (
            TimerKey::Part(transaction.coordinator, transaction.number),
            timeout(transaction) + 2 * TICK,
            Some(transaction),
        )
    });

    let holds = state.coordinator.holds().iter().map(|token| (TimerKey::Hold(*token), HOLD_MAX, None));
    let hour =
        (!state.coordinator.ids().is_empty()).then(|| (TimerKey::Hour(state.coordinator.hour()), HOUR, None));
    busy.chain(parts).chain(holds).chain(hour)
}

/// A failure needs no handling, because the timer fires again.
async fn act(
    coordinator: TransactionCoordinator,
    group: GroupId,
    timed: TimerKey,
    transaction: Option<Transaction>,
) {
    let Ok(time) = coordinator.node.stamp(group) else { return };
    let deadline = coordinator.effects.after(ATTEMPT_MAX);
    let command = match (timed, transaction) {
        (TimerKey::Open(number), Some(Transaction { id, timeout_ms, .. })) => {
            let abort = TransactionCommand::Abort { id: id.clone(), number, spare: None, time };
            if coordinator.decide(group, &id, abort, Cause::Timeout, deadline).await.is_ok() {
                tracing::info!(transactional_id = ?id, timeout_ms, "a transaction has timed out");
                drop(coordinator.settle(group, &id, deadline).await);
            }
            return;
        }
        (TimerKey::Ending(_), _) if seeded!(ForgetEnding) => return,
        (TimerKey::Part(..), Some(transaction)) if seeded!(AbortWithoutAsking) => {
            TransactionCommand::Finish(transaction.decision(TransactionEnd::Aborted, time))
        }
        (TimerKey::Ending(_), Some(Transaction { id, .. })) => {
            return drop(coordinator.settle(group, &id, deadline).await);
        }
        (TimerKey::Part(coordinator_group, number), Some(transaction)) => {
            // A recovery gives the meta group as the coordinator of transactions whose coordinator it does
            // not know. Their real coordinator must abort them too, or it would acknowledge a later commit.
            let (coordinators, call) = match coordinator_group {
                GroupId::META if !coordinator.node.confirm_catalogue(ATTEMPT_MAX).await => return,
                GroupId::META => (
                    coordinator.node.catalogue().transaction_coordinators(),
                    Call::Abandon(transaction.producer.id),
                ),
                coordinator_group => {
                    ([coordinator_group].into(), Call::Overdue { id: transaction.id.clone(), number })
                }
            };

            let replies = join_all(
                coordinators
                    .into_iter()
                    .map(|coordinator_group| coordinator.call(coordinator_group, &call, deadline)),
            )
            .await;

            if replies.iter().any(|reply| *reply != Some(Reply::Past)) {
                return;
            }
            TransactionCommand::Finish(transaction.decision(TransactionEnd::Aborted, time))
        }
        (TimerKey::Hold(token), _) => TransactionCommand::Release { token },
        (TimerKey::Hour(hour), _) => {
            TransactionCommand::Age { hour: hour.saturating_add(1), hours_kept: IDLE_HOURS }
        }
        (_, None) => return,
    };
    drop(coordinator.propose(group, command, deadline).await);
}
