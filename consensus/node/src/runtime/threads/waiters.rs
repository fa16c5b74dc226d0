//! The answer to a proposal or a read arrives later, on another thread. This table finds the waiting caller
//! by the *token* that identifies the request. A waiter has consecutive tokens, and wakes once for all of
//! them.
//!
//! 1. A waiter is registered before its proposals reach the core, so no answer comes too early.
//! 2. For each token, apply answers with an outcome, or the core with an error. The answer to a
//!    [bundle](super::bundler) contains an answer for each of its appends.
//! 3. The waiter is removed exactly once: with its last answer, when its caller stops waiting, or when the
//!    node ends.
//!
//! [`Waiters::admit`] limits the number of waiting appends. Under overload this bounds latency and memory.
//!
//! Not here: the decision about a proposal (`tidelog_consensus::core`).

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_consensus::core::{CommittedEntry, ProposeError, RETRY_MS, Token};
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{GroupId, RaftIndex};
use tidelog_wire::lengths::{narrow, wide};
use tokio::sync::oneshot;

/// The answer to a waiter.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    state: Mutex<WaiterTable>,
}

#[derive(Debug, Default)]
struct WaiterTable {
    /// By their first token.
    waiting: BTreeMap<Token, Waiter>,
    /// The bundles that have no answer.
    bundles: BTreeMap<Token, Bundle>,
    /// Number of tokens without an answer.
    open: usize,
    /// Number of outcomes so far.
    outcomes: u64,
    /// When the rate was last measured, and the number of outcomes at that time.
    measured: (Duration, u64),
    per_second: u64,
}

#[derive(Debug)]
struct Bundle {
    group: GroupId,
    /// The tokens of its appends. Their waiters may have left.
    tokens: Vec<Token>,
}

#[derive(Debug)]
struct Waiter {
    /// One for each token.
    replies: Vec<Option<Reply>>,
    /// Number of replies that are missing.
    open: usize,
    caller: oneshot::Sender<Vec<Option<Reply>>>,
    reservation: Option<Reservation>,
}

impl Waiter {
    /// Call it without the lock, because the caller may send its next proposal at once.
    fn wake(self) {
        drop(self.reservation);
        // An error means that the caller no longer waits.
        drop(self.caller.send(self.replies));
    }
}

/// This many appends may always wait. One principal gets three quarters, which covers a connection with 256 in flight.
const ALWAYS_MAX: usize = 344;
/// A principal with fewer waiting appends is not refused for their number. One wide request of another can fill the queue.
pub const APPENDS_ASSURED: usize = 16;
/// More may wait if they should get their outcome within this time.
const WAIT_MAX_MS: u64 = 500;
/// Time between two measurements of the rate.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum delay that a refused caller is told to wait. The minimum is [`RETRY_MS`].
const RETRY_MAX_MS: u32 = 1000;

impl WaiterTable {
    fn assert_consistent(&self) {
        debug_assert!(self.waiting.len() <= self.open, "a waiter is removed with its last answer");
        debug_assert!(self.open == 0 || !self.waiting.is_empty(), "each open token belongs to a waiter");
    }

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
        let waiting = wide(self.open);
        // Administrators have no reservations, and count as one principal.
        let has_few = |state: &Self| {
            let unreserved = state.waiting.values().filter(|waiter| waiter.reservation.is_none());
            unreserved.take(APPENDS_ASSURED).map(|waiter| waiter.open).sum::<usize>() < APPENDS_ASSURED
        };
        if waiting < wide(ALWAYS_MAX) || waiting < self.capacity(now) || has_few(self) {
            return Ok(());
        }
        Err(self.busy(group))
    }

    /// Stores the answer to a proposal or to a bundle. Adds the waiters that have all answers now to `complete`.
    fn answer(&mut self, token: Token, reply: Reply, complete: &mut Vec<Waiter>) {
        match (self.bundles.remove(&token).map(|bundle| bundle.tokens), reply) {
            (None, reply) => complete.extend(self.answer_one(token, reply)),
            (Some(tokens), Reply::Outcome(Outcome::Bundled(outcomes))) => {
                debug_assert_eq!(tokens.len(), outcomes.len(), "one outcome for each append");
                for (token, outcome) in tokens.into_iter().zip(outcomes) {
                    complete.extend(self.answer_one(token, Reply::Outcome(outcome)));
                }
            }
            (Some(tokens), for_all) => {
                complete
                    .extend(tokens.into_iter().filter_map(|token| self.answer_one(token, for_all.clone())));
            }
        }
    }

    /// Stores the first answer to `token`. Returns its waiter if that has all answers now.
    fn answer_one(&mut self, token: Token, reply: Reply) -> Option<Waiter> {
        let (&first, waiter) = self.waiting.range_mut(..=token).next_back()?;
        let place = waiter.replies.get_mut(narrow(token.0 - first.0)).filter(|place| place.is_none())?;
        *place = Some(reply);
        waiter.open -= 1;
        self.open -= 1;
        if waiter.open == 0 { self.waiting.remove(&first) } else { None }
    }

    fn busy(&self, group: GroupId) -> ProposeError {
        let half_ms = wide(self.open).saturating_mul(500) / self.per_second.max(1);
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
        self.state.lock().admit(group, now)
    }

    /// The error for an append that finds no space.
    pub(in crate::runtime) fn busy(&self, group: GroupId) -> ProposeError {
        self.state.lock().busy(group)
    }

    /// How many callers may wait at `now`.
    pub(in crate::runtime) fn capacity(&self, now: Duration) -> u64 {
        self.state.lock().capacity(now)
    }

    /// A new token. No other waiter of this process has had it.
    pub(in crate::runtime) fn token(&self) -> Token {
        Token(self.next.fetch_add(1, Ordering::Relaxed))
    }

    /// Registers a waiter for `count` new tokens, and returns the first one.
    pub(in crate::runtime) fn enter(
        &self,
        count: usize,
        reservation: Option<Reservation>,
    ) -> (Token, oneshot::Receiver<Vec<Option<Reply>>>) {
        let first = Token(self.next.fetch_add(wide(count.max(1)), Ordering::Relaxed));
        let (caller, replies) = oneshot::channel();
        let waiter = Waiter { replies: vec![None; count], open: count, caller, reservation };
        if count == 0 {
            waiter.wake();
        } else {
            let mut state = self.state.lock();
            state.assert_consistent();
            state.open += count;
            state.waiting.insert(first, waiter);
        }
        (first, replies)
    }

    /// A new token for the entry that has the proposals of these `tokens`, in this order.
    pub(super) fn bundle(&self, group: GroupId, tokens: Vec<Token>) -> Token {
        let token = self.token();
        self.state.lock().bundles.insert(token, Bundle { group, tokens });
        token
    }

    /// Removes the bundles that all callers have left, and returns their tokens.
    pub(super) fn take_abandoned_bundles(&self) -> Vec<(GroupId, Token)> {
        let WaiterTable { waiting, bundles, .. } = &mut *self.state.lock();
        let is_awaited = |token: &Token| {
            let nearest = waiting.range(..=token).next_back();
            nearest.is_some_and(|(first, waiter)| narrow(token.0 - first.0) < waiter.replies.len())
        };
        let abandoned = bundles.extract_if(.., |_, bundle| !bundle.tokens.iter().any(is_awaited));
        abandoned.map(|(token, bundle)| (bundle.group, token)).collect()
    }

    /// Answers `token`, if somebody still waits for it.
    pub(in crate::runtime) fn complete(&self, token: Token, reply: Reply) {
        let mut complete = Vec::new();
        self.state.lock().answer(token, reply, &mut complete);
        complete.into_iter().for_each(Waiter::wake);
    }

    /// Answers the tokens of these outcomes. Takes the lock only once.
    pub(super) fn complete_outcomes(&self, outcomes: Vec<(Token, Outcome)>) {
        let mut state = self.state.lock();
        let mut complete = Vec::new();
        for (token, outcome) in outcomes {
            state.outcomes += wide(outcome.parts().len());
            state.answer(token, Reply::Outcome(outcome), &mut complete);
        }
        drop(state);
        complete.into_iter().for_each(Waiter::wake);
    }

    /// Fails the proposals of committed entries that this replica does not apply. Only the other
    /// replicas know their outcomes.
    pub(super) fn release(&self, group: GroupId, entries: &[CommittedEntry]) {
        for token in entries.iter().filter_map(|committed| committed.token) {
            self.complete(token, Reply::Failed(ProposeError::MayHaveCommitted { group }));
        }
    }

    /// Number of tokens without an answer.
    pub(in crate::runtime) fn len(&self) -> usize {
        self.state.lock().open
    }

    /// The answers of the waiter whose first token is `first`. `None` if it is removed.
    pub(in crate::runtime) fn replies_so_far(&self, first: Token) -> Option<Vec<Option<Reply>>> {
        self.state.lock().waiting.get(&first).map(|waiter| waiter.replies.clone())
    }

    /// Removes the waiter whose first token is `first`. Returns its tokens without an answer.
    pub(in crate::runtime) fn leave(&self, first: Token) -> Vec<Token> {
        let mut state = self.state.lock();
        let Some(waiter) = state.waiting.remove(&first) else { return Vec::new() };
        state.open -= waiter.open;
        state.assert_consistent();
        drop(state);
        let missing = (first.0..).zip(&waiter.replies).filter(|(_, reply)| reply.is_none());
        missing.map(|(token, _)| Token(token)).collect()
    }

    /// Removes all waiters. Each caller gets [`ProposeError::MayHaveCommitted`] for its group.
    pub(in crate::runtime) fn give_up(&self) {
        let mut state = self.state.lock();
        state.waiting.clear();
        state.bundles.clear();
        state.open = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const GROUP: GroupId = GroupId(1);

    /// Requests `count` appends at `now`, and returns the accepted ones.
    fn flood(waiters: &Waiters, now: Duration, count: usize) -> Vec<oneshot::Receiver<Vec<Option<Reply>>>> {
        let mut taken = Vec::new();
        for _ in 0..count {
            match waiters.admit(GROUP, now) {
                Ok(()) => taken.push(waiters.enter(1, None).1),
                Err(error) => assert!(matches!(error, ProposeError::Busy { .. }), "{error}"),
            }
        }
        taken
    }

    fn serve(waiters: &Waiters, count: usize) {
        for _ in 0..count {
            let next = waiters.state.lock().waiting.keys().next().copied().unwrap();
            waiters.complete_outcomes(vec![(next, Outcome::ProducersExpired)]);
        }
    }

    #[test]
    fn a_waiter_wakes_once_with_its_answers_in_order_and_then_frees_its_reservation() {
        let waiters = Waiters::default();
        let reserved = Arc::new(());
        let (first, mut replies) = waiters.enter(3, Some(Box::new(Arc::clone(&reserved))));
        let token = |place| Token(first.0 + place);
        let without_waiter = waiters.token();
        waiters.complete(token(2), Reply::Failed(ProposeError::Stopping));
        waiters.complete_outcomes(
            [token(0), token(2), without_waiter].map(|token| (token, Outcome::Noted)).into(),
        );
        assert!(replies.try_recv().is_err());
        assert_eq!((waiters.len(), Arc::strong_count(&reserved)), (1, 2));

        waiters.complete_outcomes(vec![(token(1), Outcome::LogsOpened)]);
        let expected = [
            Reply::Outcome(Outcome::Noted),
            Reply::Outcome(Outcome::LogsOpened),
            Reply::Failed(ProposeError::Stopping),
        ];
        assert_eq!(replies.try_recv().unwrap(), expected.map(Some));
        assert_eq!((waiters.len(), Arc::strong_count(&reserved)), (0, 1));
    }

    #[test]
    fn a_waiter_that_leaves_names_the_tokens_without_an_answer() {
        let waiters = Waiters::default();
        let (first, _replies) = waiters.enter(3, None);
        let _other = waiters.enter(2, None);
        waiters.complete(Token(first.0 + 1), Reply::Failed(ProposeError::Stopping));
        assert_eq!(
            waiters.replies_so_far(first).unwrap(),
            [None, Some(Reply::Failed(ProposeError::Stopping)), None]
        );
        assert_eq!(waiters.leave(first), [first, Token(first.0 + 2)]);
        assert_eq!((waiters.leave(first), waiters.len()), (Vec::new(), 2));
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
            assert!(waiters.state.lock().waiting.len() <= 1_000, "at step {step}");
        }

        assert_eq!(waiters.state.lock().waiting.len(), 1_000);
        let refused = waiters.admit(GROUP, Duration::from_millis(4_950)).unwrap_err();
        assert_eq!(refused, ProposeError::Busy { group: GROUP, retry_after_ms: 250 });
        serve(&waiters, 900);
        assert_eq!(flood(&waiters, Duration::from_secs(60), 100).len(), 100);
    }
}
