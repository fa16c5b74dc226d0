use std::pin::Pin;

use tidelog_wire::limits::MIB;
use tokio::time::{Instant, timeout};

use super::*;
use crate::session::budget::tests::broker;

const STALL: Duration = Duration::from_secs(30);

fn connection(node: &Arc<RequestBudget>, user: &str) -> ConnectionRequests {
    ConnectionRequests::new(node, Principal::User(user.to_owned()), 32 * MIB)
}

/// The result of `future`, unless it has to wait.
async fn at_once<T>(future: impl Future<Output = T>) -> Option<T> {
    timeout(Duration::from_millis(1), future).await.ok()
}

/// A request that has begun to wait.
async fn waiting(of: &ConnectionRequests, bytes: usize) -> Pin<Box<impl Future<Output = RequestShare>>> {
    let mut take = Box::pin(of.take(bytes, true));
    assert!(at_once(&mut take).await.is_none(), "{bytes} bytes were granted");
    take
}

/// Story: a user without any right sent all but the last byte of a large request on each of its
/// connections. The node kept 31 MiB for each.
#[tokio::test(start_paused = true)]
async fn one_user_gets_half_of_the_budget_and_all_users_get_no_more_than_all() {
    let node = RequestBudget::new(&broker(), 8 * MIB);
    let [eve, eve_again, bob, carol] = ["eve", "eve", "bob", "carol"].map(|user| connection(&node, user));
    let first = eve.take(4 * MIB, true).await;
    let second = waiting(&eve_again, MIB).await;
    let owner = Some(Principal::User("eve".to_owned()));
    assert_eq!(node.at_limit(), Some(LimitUsage { owner, used: 5 << 20, max: 4 << 20 }));

    let other = at_once(bob.take(4 * MIB, true)).await.expect("the queue of another user is not in the way");
    let third = waiting(&carol, MIB).await;
    drop(waiting(&carol, 2 * MIB).await);
    drop(first);
    drop((at_once(second).await.unwrap(), at_once(third).await.unwrap(), other));
    let state = node.state();
    assert_eq!((state.used, state.used_by.len(), state.waiting.len()), (0, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn small_requests_wait_only_for_their_own_connection() {
    let node = RequestBudget::new(&broker(), 8 * MIB);
    let [large, small, other] = [(); 3].map(|()| connection(&node, "eve"));
    let all = large.take(4 * MIB, true).await;
    let _queued = waiting(&large, MIB).await;
    let first = at_once(small.take(SMALL_BYTES_MAX, true)).await.unwrap();
    let _second = at_once(small.take(SMALL_BYTES_MAX, true)).await.unwrap();

    // Otherwise many small requests would be a way around the budget.
    let third = waiting(&small, SMALL_BYTES_MAX).await;
    assert!(at_once(other.take(SMALL_BYTES_MAX, true)).await.is_some());
    drop(first);

    let _third = at_once(third).await.unwrap();
    // A producer with many small requests in flight uses the budget while it has space.
    drop(all);
    assert!(at_once(small.take(SMALL_BYTES_MAX, true)).await.is_some());
}

/// Regression: the reserves had no common limit, so ten thousand connections could hold more than a GiB. Then one user
/// could take all of that limit, and the heartbeats of all clients waited for large requests.
#[tokio::test(start_paused = true)]
async fn small_requests_on_many_connections_have_a_limit_and_leave_space_for_other_users() {
    let node = RequestBudget::new(&broker(), 8 * MIB);
    let flood: Vec<_> = (0..200).map(|_| connection(&node, "eve")).collect();
    let mut held = Vec::new();
    for one in &flood {
        held.extend(at_once(one.take(SMALL_BYTES_MAX, true)).await);
    }

    assert_eq!(
        held.len() * SMALL_BYTES_MAX,
        3 * MIB / 2 + 4 * MIB,
        "her share of the reserves, and of the budget"
    );

    let [bob, eve] = ["bob", "eve"].map(|user| connection(&node, user));
    let _rest_of_budget = bob.take(4 * MIB, true).await;
    assert!(at_once(bob.take(SMALL_BYTES_MAX, true)).await.is_some());
    assert!(at_once(eve.take(OWN_BYTES, true)).await.is_some(), "all clients may have one principal");
}

#[tokio::test(start_paused = true)]
async fn a_smaller_request_overtakes_but_no_request_starves() {
    let node = RequestBudget::new(&broker(), 8 * MIB);
    let [busy, large] = [(); 2].map(|()| connection(&node, "shop"));
    let mut held = busy.take(MIB, true).await;
    let mut queued = waiting(&large, 4 * MIB).await;
    let mut overtaken = 0;

    // The busy connection always has a request in the budget.
    while let Some(next) = at_once(busy.take(MIB, true)).await {
        held = next;
        overtaken += 1;
        assert!(overtaken < 100, "the large request starves");
    }

    drop(held);
    assert!(overtaken > 0 && at_once(&mut queued).await.is_some());
}

/// The reason and the seconds after which `holder` is closed, while its request of 4 MiB receives
/// `rate` bytes each second. `None` if it is still open after 100 s.
async fn closed(
    holder: &ConnectionRequests,
    share: &RequestShare,
    rate: usize,
) -> Option<(StallReason, u64)> {
    let started = Instant::now();
    let mut stalled = Box::pin(holder.stalled(STALL));
    for second in 0..100 {
        share.note_missing((4 * MIB).saturating_sub(rate * second).max(1));
        if let Ok(stalled) = timeout(Duration::from_secs(1), &mut stalled).await {
            return Some((stalled, started.elapsed().as_secs()));
        }
    }
    None
}

/// Story: a byte now and then kept an unfinished request in memory without end.
#[tokio::test(start_paused = true)]
async fn a_trickling_holder_is_closed_and_sooner_if_its_memory_is_wanted() {
    let incomplete = |seconds| Some((StallReason::Incomplete, seconds));
    for (rate, waiter, expected) in [
        (1, None, incomplete(31)),
        (1, Some("eve"), incomplete(4)),
        (32 << 10, None, None),
        (32 << 10, Some("eve"), incomplete(4)),
        // Steady progress does not let it keep the others waiting.
        (128 << 10, Some("eve"), incomplete(31)),
        // A user who has its half cannot have slow clients of other users closed.
        (32 << 10, Some("bob"), None),
    ] {
        let node = RequestBudget::new(&broker(), 8 * MIB);
        let [holder, bob] = ["eve", "bob"].map(|user| connection(&node, user));
        let share = holder.take(4 * MIB, true).await;
        let _half = bob.take(4 * MIB, true).await;
        let other = connection(&node, waiter.unwrap_or_default());
        let _queued = if waiter.is_some() { Some(waiting(&other, MIB).await) } else { None };
        assert_eq!(closed(&holder, &share, rate).await, expected, "{rate} bytes/s, {waiter:?} waits");
    }
}

/// A complete request stays in memory, too, for example behind many fetches that wait for records.
#[tokio::test(start_paused = true)]
async fn a_complete_request_is_given_up_only_if_its_memory_is_wanted() {
    let node = RequestBudget::new(&broker(), 8 * MIB);
    let [holder, bob, carol] = ["eve", "bob", "carol"].map(|user| connection(&node, user));
    let share = holder.take(4 * MIB, true).await;
    let _half = bob.take(4 * MIB, true).await;
    share.note_missing(0);
    assert!(timeout(10 * STALL, holder.stalled(STALL)).await.is_err());
    let _queued = waiting(&carol, MIB).await;
    assert_eq!(timeout(STALL, holder.stalled(STALL)).await, Ok(StallReason::Unanswered));
}

/// Story: two users without any right took the whole budget, and all producers waited.
#[tokio::test(start_paused = true)]
async fn clients_that_may_not_write_have_shares_of_one_small_part() {
    let node = RequestBudget::new(&broker(), 8 * MIB);
    let [eve, mallory, reader, bob, carol] =
        ["eve", "mallory", "reader", "bob", "carol"].map(|user| connection(&node, user));
    let held = eve.take(4 * MIB, false).await;
    let _other = at_once(mallory.take(4 * MIB, false)).await.expect("one reader does not stop another one");
    let mut fetch = Box::pin(reader.take(2 * SMALL_BYTES_MAX, false));
    assert!(at_once(&mut fetch).await.is_none());

    let _half = at_once(bob.take(4 * MIB, true)).await.unwrap();
    let _rest = at_once(carol.take(2 * MIB, true)).await.unwrap();
    assert_eq!(closed(&eve, &held, 1).await, Some((StallReason::Incomplete, 4)));
    drop(held);
    assert!(at_once(fetch).await.is_some());
}

/// Story: a connection waited for memory long after its client had left, and kept its place.
#[tokio::test(start_paused = true)]
async fn the_wait_for_memory_ends() {
    let node = RequestBudget::new(&broker(), 8 * MIB);
    let [holder, late] = [(); 2].map(|()| connection(&node, "shop"));
    let _half = holder.take(4 * MIB, true).await;
    let started = Instant::now();
    assert_eq!(late.take_in_time(MIB, true, STALL).await.err(), Some(StallReason::Waiting));
    assert_eq!((started.elapsed().as_secs(), node.state().waiting.len()), (90, 0));
}
