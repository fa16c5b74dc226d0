use futures_util::FutureExt as _;
use tidelog_broker::test_node::LIMITS;
use tidelog_broker::{BoxedFuture, Effects, MemoryLimit, ResponseBudget as _};
use tidelog_wire::ids::NodeId;
use tidelog_wire::limits::BATCH_BYTES_CAP;
use tokio::time::{Instant, timeout};

use super::*;

const STALL: Duration = Duration::from_secs(30);
const LONGEST: Duration = Duration::from_secs(158);
const ADMINISTRATOR: &str = "administrator";

/// A broker without a node.
pub(super) fn broker() -> Broker {
    Broker::new(NodeId(0), LIMITS, BTreeSet::new(), Arc::default(), Effects::system())
}

/// The budget of one protocol on a node with so many MiB.
fn budget_of(mib: u64) -> Arc<TotalBudget> {
    TotalBudget::new(&broker(), "bytes", MemoryLimit::new(mib << 20).response_bytes(2))
}

/// An empty response on a new connection of `user`.
fn response(total: &Arc<TotalBudget>, user: &str) -> ResponseBudget {
    let client = (user != ADMINISTRATOR).then(|| Principal::User(user.to_owned()));
    ResponseBudget::new(ConnectionBudget::new(32 * MIB, total, client.as_ref()))
}

/// A response with a batch of `bytes`, unless that has to wait.
fn batch(total: &Arc<TotalBudget>, user: &str, bytes: usize) -> Option<ResponseBudget> {
    let mut response = response(total, user);
    response.grow(bytes).now_or_never().map(|()| response)
}

/// As many such responses as `user` gets.
fn flood(total: &Arc<TotalBudget>, user: &str, bytes: usize) -> Vec<ResponseBudget> {
    (0..1_000).map_while(|_| batch(total, user, bytes)).collect()
}

/// A batch that has begun to wait.
fn waiting(total: &Arc<TotalBudget>, user: &str, bytes: usize) -> BoxedFuture<ResponseBudget> {
    let mut response = response(total, user);
    let mut granted: BoxedFuture<ResponseBudget> = Box::pin(async move {
        response.grow(bytes).await;
        response
    });
    assert!(granted.as_mut().now_or_never().is_none(), "{bytes} bytes were granted");
    granted
}

/// Regression: each fetch first waited for 1 MiB of the budget. So 32 connections that did not read stopped all consumers.
#[tokio::test]
async fn unread_responses_become_smaller_have_a_limit_and_never_stop_small_batches() {
    let total = budget_of(512);
    let mut unread: Vec<_> = (0..70).map(|_| response(&total, ADMINISTRATOR)).collect();
    let sizes: Vec<usize> = unread.iter_mut().map(|one| one.reserve_spare(2 * MIB)).collect();
    assert!(sizes[0] == 2 * MIB && sizes[69] < MIB / 8, "{sizes:?}");
    assert!(batch(&total, ADMINISTRATOR, MIB / 2).is_some());

    unread.extend(flood(&total, ADMINISTRATOR, 2 * OWN_BYTES));
    let _waiting = waiting(&total, ADMINISTRATOR, 2 * OWN_BYTES);
    assert!(total.bytes.used() <= 64 << 20);
    for user in [ADMINISTRATOR, "bob"] {
        assert!(batch(&total, user, OWN_BYTES).is_some(), "{user}");
        assert!(response(&total, user).reserve_spare(MIB) >= OWN_BYTES, "{user}");
    }

    drop(unread);
    assert!(batch(&total, "bob", BATCH_BYTES_CAP).is_some());
}

/// The reason and the seconds after which the connection of a `response` of 16 MiB is closed. Its client receives one step
/// in each `period` of seconds, but never the last one.
async fn closed(response: ResponseBudget, period: u64) -> (StallReason, u64) {
    let connection = Arc::clone(&response.connection);
    let started = Instant::now();
    let mut chunks = vec![Bytes::from(vec![0_u8; BATCH_BYTES_CAP])];
    drop(response.attach_to(&mut chunks));

    let mut stalled = Box::pin(connection.stalled(STALL, LONGEST));
    for _ in 0..200 {
        if let Ok(stalled) = timeout(Duration::from_secs(period), &mut stalled).await {
            return (stalled, started.elapsed().as_secs());
        }
        if chunks.len() > 1 {
            drop(chunks.remove(0));
        }
    }
    panic!("the connection stays open");
}

/// Regression: nothing took the memory of unread responses back for up to 158 s, and the fetches of others failed. A native
/// client that never acknowledged the end of a response kept it for ever.
#[tokio::test(start_paused = true)]
async fn an_unread_response_closes_its_connection_and_sooner_if_its_memory_is_wanted() {
    for (period, waiter, expected) in [
        (1_000, None, (StallReason::Overdue, 159)),
        (1, None, (StallReason::Overdue, 159)),
        (1_000, Some("eve"), (StallReason::Unread, 4)),
        (1_000, Some("bob"), (StallReason::Unread, 4)),
        // It reads fast enough until only the last step is left, after 126 s.
        (2, Some("eve"), (StallReason::Unread, 130)),
    ] {
        let total = budget_of(512);
        let mut unread = flood(&total, "eve", BATCH_BYTES_CAP);
        let queued = waiter.map(|user| waiting(&total, user, BATCH_BYTES_CAP));
        let (stalled, seconds) = closed(unread.remove(0), period).await;
        // A step and a tick at the same virtual time have no order.
        assert!(stalled == expected.0 && seconds.abs_diff(expected.1) <= 1, "{stalled:?} after {seconds} s");
        assert!(queued.is_none_or(|granted| granted.now_or_never().is_some()), "{waiter:?}");
    }
}

/// Regression: fetches with a large `fetch.min.bytes` kept their memory for their whole wait, while others had none.
#[tokio::test]
async fn a_fetch_that_waits_for_more_records_learns_that_its_memory_is_wanted() {
    let total = budget_of(512);
    let mut polls = flood(&total, "shop", MIB);
    let mut small = batch(&total, "shop", OWN_BYTES).unwrap();
    let mut wanted = Box::pin(polls[0].wanted());
    assert!(wanted.as_mut().now_or_never().is_none());
    let _waiting = waiting(&total, "shop", MIB);
    assert!(wanted.now_or_never().is_some());
    assert!(small.wanted().now_or_never().is_none(), "its end would free nothing");
}

/// Regression: while a batch waited for the share of its own user, no other user got a batch above 1 MiB.
#[tokio::test]
async fn a_user_that_waits_for_its_own_share_takes_nothing_from_others() {
    let total = budget_of(512);
    let _unread = flood(&total, "eve", BATCH_BYTES_CAP);
    let spare = response(&total, "bob").reserve_spare(2 * MIB);
    let _waiting = waiting(&total, "eve", BATCH_BYTES_CAP);
    assert_eq!(response(&total, "bob").reserve_spare(2 * MIB), spare);
    assert_eq!(response(&total, "eve").reserve_spare(2 * MIB), OWN_BYTES);
    let mut large = batch(&total, "bob", 8 * MIB).unwrap();
    assert!(large.wanted().now_or_never().is_none());
}

#[tokio::test]
async fn on_the_smallest_node_a_busy_user_does_not_starve_the_largest_batch_of_another_one() {
    let total = budget_of(256);
    let mut busy = flood(&total, "shop", MIB);
    let large = waiting(&total, "bob", BATCH_BYTES_CAP);
    busy.pop();
    assert!(batch(&total, "shop", MIB).is_none(), "the freed memory is for the large batch");
    assert!(batch(&total, "carol", MIB).is_some());
    busy.truncate(20);
    assert_eq!(large.now_or_never().map(|large| large.bytes), Some(BATCH_BYTES_CAP));
    assert!(batch(&total, "shop", MIB).is_some());
}

#[tokio::test]
async fn a_smaller_batch_overtakes_but_none_starves_and_one_that_gives_up_keeps_nothing() {
    let total = budget_of(256);
    let held = flood(&total, "shop", BATCH_BYTES_CAP);
    let large = waiting(&total, "shop", BATCH_BYTES_CAP);
    let overtaken = (0..100).take_while(|_| batch(&total, "shop", MIB / 8).is_some()).count();
    assert!((1..100).contains(&overtaken), "{overtaken}");

    let granted_too_late = waiting(&total, "shop", BATCH_BYTES_CAP);
    drop(waiting(&total, "shop", BATCH_BYTES_CAP));
    drop(held);
    assert!(large.now_or_never().is_some());
    drop(granted_too_late);
    let queue = total.queue();
    assert_eq!((total.bytes.used(), queue.lines.len(), queue.wanted_from.len()), (0, 0, 0));
}

#[tokio::test]
async fn the_steps_of_a_response_have_its_bytes_and_the_last_one_keeps_its_budget() {
    let total = budget_of(512);
    for sizes in [[10, 3 * STEP_BYTES, 0], [STEP_BYTES, 1, 0], [STEP_BYTES - 1, STEP_BYTES + 1, 7]] {
        let chunk = |(value, size): (u8, usize)| Bytes::from(vec![value; size]);
        let mut chunks: Vec<Bytes> = [1, 2, 3].into_iter().zip(sizes).map(chunk).collect();
        let whole = chunks.concat();
        let response = batch(&total, "shop", whole.len()).unwrap();
        let connection = Arc::clone(&response.connection);
        drop(response.attach_to(&mut chunks));
        assert!(chunks.concat() == whole && chunks.iter().all(|chunk| !chunk.is_empty()), "{sizes:?}");

        let last = chunks.pop();
        drop(chunks);
        assert_eq!(total.bytes.used(), wide(whole.len() - OWN_BYTES));
        drop(last);
        let held = connection.held();
        assert_eq!((total.bytes.used(), held.delivered, held.sending.len()), (0, wide(whole.len()), 0));
    }
}

/// Regression: ten event streams of one user read nothing. Each took the whole budget for 3 s in turn, so the read of another
/// user failed after 10 s.
#[tokio::test]
async fn a_principal_waits_for_only_one_large_batch_of_another_one() {
    let total = budget_of(256);
    let large = 30 * MIB;
    let first = batch(&total, "eve", large).unwrap();
    let wait = |user| {
        let mut response = response(&total, user);
        Box::pin(async move {
            response.grow(large).await;
            response
        })
    };

    let mut waiting = ["eve", "eve", "eve", "bob"].map(wait);
    assert!(waiting.iter_mut().all(|wait| wait.now_or_never().is_none()));
    let [of_eve, .., of_bob] = &mut waiting;

    drop(first);
    drop(of_eve.now_or_never().expect("the oldest batch goes first"));

    assert!(of_bob.now_or_never().is_some());
}

/// Regression: two such users took turns with each other, and a third one waited for all of their batches.
#[tokio::test]
async fn a_principal_waits_for_only_one_large_batch_of_each_other_one() {
    let total = budget_of(256);
    let large = 30 * MIB;
    let first = batch(&total, "eve", large).unwrap();
    let wait = |user| {
        let mut response = response(&total, user);
        Box::pin(async move {
            response.grow(large).await;
            response
        })
    };

    let mut waiting = ["eve", "mallory", "eve", "mallory", "bob"].map(wait);
    assert!(waiting.iter_mut().all(|wait| wait.now_or_never().is_none()));
    let [of_eve, of_mallory, .., of_bob] = &mut waiting;

    drop(first);
    drop(of_eve.now_or_never().expect("the oldest batch goes first"));
    drop(of_mallory.now_or_never().expect("the next principal follows"));

    assert!(of_bob.now_or_never().is_some());
}

/// Regression: an answer with jobs was larger than its reservation, and no budget counted the rest.
#[tokio::test]
async fn an_answer_beyond_the_share_counts_until_it_is_sent() {
    let total = budget_of(256);
    let mut answer = response(&total, "eve");
    answer.overdraw(100 * MIB);
    assert!(batch(&total, "eve", MIB).is_none());
    drop(answer);
    assert!(batch(&total, "eve", MIB).is_some());
}
