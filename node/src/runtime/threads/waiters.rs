//! Callers that wait for the result of a proposal or a read, by token.
//!
//! 1. A waiter is registered before its proposal reaches the core, so no answer comes too early.
//! 2. It is removed exactly once: apply answers with an outcome, the core answers with an error, or
//!    the time limit of the caller ends.
//!
//! [`Waiters::admit`] limits the number of waiting appends. Under overload this bounds latency and
//! memory.
//!
//! Not here: the decision about a proposal (`tidelog_consensus::core`).

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tidelog_consensus::core::{Committed, ProposeError, RETRY_MS, Token};
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{GroupId, RaftIndex};
use tidelog_wire::lengths::wide;
use tokio::sync::oneshot;

use crate::mutex::locked;

/// The answer to a waiter.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::runtime) enum Reply {
    /// The command was applied.
    Outcome(Outcome),
    /// The read is possible once this entry is applied.
    ReadIndex(RaftIndex),
    /// The proposal or the read failed.
    Failed(ProposeError),
}

/// A caller's share of the waiting appends. The node drops it at the outcome or the time limit, whatever the caller does.
pub type Reservation = Box<dyn Any + Send>;

/// All waiters of a node.
#[derive(Debug, Default)]
pub(in crate::runtime) struct Waiters {
    next: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    waiting: BTreeMap<Token, (oneshot::Sender<Reply>, Option<Reservation>)>,
    /// Number of outcomes so far.
    outcomes: u64,
    /// When the rate was last measured, and the number of outcomes at that time.
    measured: (Duration, u64),
    per_second: u64,
}

/// This many callers may always wait. One principal gets three quarters, which covers a connection with 256 in flight.
const ALWAYS_MAX: usize = 344;
/// A principal with fewer waiting appends is not refused for their number. One wide request of another can fill the queue.
pub const APPENDS_ASSURED: usize = 16;
/// More may wait if they should get their outcome within this time.
const WAIT_MAX_MS: u64 = 500;
/// Time between two measurements of the rate.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum delay that a refused caller is told to wait. The minimum is [`RETRY_MS`].
const RETRY_MAX_MS: u32 = 1000;

impl State {
    /// How many callers may wait: the number of outcomes in half a second, at the measured rate. So an accepted append
    /// gets its outcome soon, and memory use stays bounded under any load.
    fn capacity(&mut self, now: Duration) -> u64 {
        let (at, outcomes) = self.measured;
        let since = now.saturating_sub(at);
        if since >= CHECK_INTERVAL {
            let ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
            let rate = self.outcomes.saturating_sub(outcomes).saturating_mul(1000).checked_div(ms);
            self.per_second = rate.unwrap_or_default();
            self.measured = (now, self.outcomes);
        }
        (self.per_second.saturating_mul(WAIT_MAX_MS) / 1000).max(wide(ALWAYS_MAX))
    }

    fn admit(&mut self, group: GroupId, now: Duration) -> Result<(), ProposeError> {
        let waiting = wide(self.waiting.len());
        // Administrators have no reservations, and count as one principal.
        let has_few = |state: &Self| {
            state
                .waiting
                .values()
                .filter(|(_, reservation)| reservation.is_none())
                .nth(APPENDS_ASSURED - 1)
                .is_none()
        };
        if waiting < wide(ALWAYS_MAX) || waiting < self.capacity(now) || has_few(self) {
            return Ok(());
        }
        Err(self.busy(group))
    }

    fn busy(&self, group: GroupId) -> ProposeError {
        let half_ms = wide(self.waiting.len()).saturating_mul(500) / self.per_second.max(1);
        let retry_after_ms = u32::try_from(half_ms).unwrap_or(u32::MAX).clamp(RETRY_MS, RETRY_MAX_MS);
        ProposeError::Busy { group, retry_after_ms }
    }
}

impl Waiters {
    /// Checks whether one more append may wait.
    ///
    /// # Errors
    /// [`ProposeError::Busy`]: too many are waiting. The error has the delay before a retry.
    pub(in crate::runtime) fn admit(&self, group: GroupId, now: Duration) -> Result<(), ProposeError> {
        locked(&self.state).admit(group, now)
    }

    /// The error for an append that finds no space.
    pub(in crate::runtime) fn busy(&self, group: GroupId) -> ProposeError {
        locked(&self.state).busy(group)
    }

    /// How many callers may wait at `now`.
    pub(in crate::runtime) fn capacity(&self, now: Duration) -> u64 {
        locked(&self.state).capacity(now)
    }

    /// A new token. No other waiter of this process has had it.
    pub(in crate::runtime) fn token(&self) -> Token {
        Token(self.next.fetch_add(1, Ordering::Relaxed))
    }

    /// Registers a waiter.
    pub(in crate::runtime) fn enter(
        &self,
        reservation: Option<Reservation>,
    ) -> (Token, oneshot::Receiver<Reply>) {
        let token = self.token();
        let (sender, reply) = oneshot::channel();
        locked(&self.state).waiting.insert(token, (sender, reservation));
        (token, reply)
    }

    /// Answers the waiter of `token`, if there is still one.
    pub(super) fn complete(&self, token: Token, reply: Reply) {
        let waiter = locked(&self.state).waiting.remove(&token);
        if let Some((waiter, _)) = waiter {
            // An error means that the caller no longer waits.
            drop(waiter.send(reply));
        }
    }

    /// Answers the waiters of these outcomes. Takes the lock only once and releases it before the
    /// first answer, because a caller may send its next proposal at once.
    pub(super) fn complete_outcomes(&self, outcomes: Vec<(Token, Outcome)>) {
        let mut state = locked(&self.state);
        state.outcomes += u64::try_from(outcomes.len()).unwrap_or(u64::MAX);
        let waiting = outcomes
            .into_iter()
            .map(|(token, outcome)| (state.waiting.remove(&token).map(|(waiter, _)| waiter), outcome));
        let waiting: Vec<_> = waiting.collect();
        drop(state);
        for (waiter, outcome) in waiting {
            // An error means that the caller no longer waits.
            drop(waiter.map(|waiter| waiter.send(Reply::Outcome(outcome))));
        }
    }

    /// Fails the proposals of committed entries that this replica does not apply. Only the other
    /// replicas know their outcomes.
    pub(super) fn release(&self, group: GroupId, entries: &[Committed]) {
        for token in entries.iter().filter_map(|committed| committed.token) {
            self.complete(token, Reply::Failed(ProposeError::MayHaveCommitted { group }));
        }
    }

    /// Number of waiters.
    pub(in crate::runtime) fn len(&self) -> usize {
        locked(&self.state).waiting.len()
    }

    /// Removes a waiter. Returns whether it was still registered.
    pub(in crate::runtime) fn leave(&self, token: Token) -> bool {
        locked(&self.state).waiting.remove(&token).is_some()
    }

    /// Removes all waiters. Each caller gets [`ProposeError::MayHaveCommitted`] for its group.
    pub(in crate::runtime) fn give_up(&self) {
        locked(&self.state).waiting.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);

    /// Requests `count` appends at `now`, and returns the accepted ones.
    fn flood(waiters: &Waiters, now: Duration, count: usize) -> Vec<oneshot::Receiver<Reply>> {
        let mut taken = Vec::new();
        for _ in 0..count {
            match waiters.admit(GROUP, now) {
                Ok(()) => taken.push(waiters.enter(None).1),
                Err(error) => assert!(matches!(error, ProposeError::Busy { .. }), "{error}"),
            }
        }
        taken
    }

    fn serve(waiters: &Waiters, count: usize) {
        for _ in 0..count {
            let next = locked(&waiters.state).waiting.keys().next().copied().unwrap();
            waiters.complete_outcomes(vec![(next, Outcome::ProducersExpired)]);
        }
    }

    /// Under overload, only as many appends wait as finish in half a second. The others are refused
    /// with a delay for the retry. Without overload, no append is refused.
    #[test]
    fn at_most_half_a_second_of_appends_waits() {
        let waiters = Waiters::default();
        let mut kept = flood(&waiters, Duration::ZERO, 10_000);
        assert_eq!(kept.len(), ALWAYS_MAX, "the rate is still unknown");
        // Every 100 ms there are 200 outcomes and 2,000 new requests.
        for step in 1..50 {
            serve(&waiters, 200);
            kept.extend(flood(&waiters, Duration::from_millis(100 * step), 2_000));
            assert!(locked(&waiters.state).waiting.len() <= 1_000, "at step {step}");
        }
        assert_eq!(locked(&waiters.state).waiting.len(), 1_000);
        let refused = waiters.admit(GROUP, Duration::from_millis(4_950)).unwrap_err();
        assert_eq!(refused, ProposeError::Busy { group: GROUP, retry_after_ms: 250 });
        serve(&waiters, 900);
        assert_eq!(flood(&waiters, Duration::from_secs(60), 100).len(), 100);
    }
}
